//! Serves publishers over pipes, with paused time. The packets are written by hand, from the standard.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use overlay_cluster::devices::DeviceGrant;
use overlay_cluster::tokens::{AccessRole, AccessToken, TokenTable};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::access_control::{AccessControl, CallerTrust};
use overlay_transport::authentication::{Authenticator, TokenAuthority};
use overlay_transport::connector::{Caller, Connection};
use overlay_transport::credential::token_hash;
use overlay_transport::principal::Principal;
use overlay_transport::refusals::{Refusals, WriteDetails};
use parking_lot::{Mutex, RwLock};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::link::PACKET_BYTES_MAX;
use super::source::RETRY_TIME;
use super::{Intake, listener};
use crate::air::devices::{DeviceMessage, DeviceService};

const SECRET: &str = "ovl_secret";
const COMMIT_TIME: Duration = Duration::from_secs(1);
const ACCEPTED: [u8; 4] = [0x20, 2, 0, 0];
const PING: [u8; 2] = [0xC0, 0];

/// Commits after [`COMMIT_TIME`], unless a topic names a failure.
#[derive(Default)]
struct FakeNode {
    batches: Mutex<Vec<Vec<DeviceMessage>>>,
}

impl DeviceService for FakeNode {
    fn write<'a>(
        &'a self,
        messages: &'a [DeviceMessage],
        _: &'a Principal,
        _: &'a mut WriteDetails,
    ) -> BoxFuture<'a, Result<Vec<(usize, Failure)>, Failure>> {
        Box::pin(async move {
            sleep(COMMIT_TIME).await;
            for (topic, reason) in
                [("denied", Reason::Forbidden), ("down", Reason::NoMajority), ("revoked", Reason::AccessToken)]
            {
                if messages.iter().any(|message| message.topic == topic) {
                    return Err(Failure::new(reason, topic));
                }
            }
            self.batches.lock().push(messages.to_vec());
            Ok(Vec::new())
        })
    }
}

#[async_trait]
impl TokenAuthority for FakeNode {
    async fn wait_until_synchronized(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn confirm(&self, _: &AccessToken) -> Result<(), Failure> {
        Ok(())
    }
}

#[async_trait]
impl CallerTrust for FakeNode {
    async fn check_host(&self, _: IpAddr) -> Result<(), Failure> {
        Ok(())
    }

    async fn is_local_owner(&self, _: &Caller) -> bool {
        false
    }
}

/// A listener for one publisher at a time.
struct Fixture {
    node: Arc<FakeNode>,
    access: Arc<AccessControl>,
    connections: mpsc::UnboundedSender<Connection>,
}

impl Fixture {
    fn new() -> Fixture {
        let node = Arc::new(FakeNode::default());
        let mut tokens = TokenTable::default();
        tokens.merge([token()]);
        let tokens = Arc::new(RwLock::new(tokens));
        let access = Arc::new(AccessControl {
            key: Default::default(),
            authenticator: None,
            line_authenticator: Authenticator { tokens, authority: node.clone(), unix_time: || Duration::ZERO },
            is_for_devices: true,
            trust: node.clone(),
            sites: Default::default(),
            unix_time: Arc::new(|| Duration::from_secs(100)),
            frontend_rejection: crate::rejection,
            received_writes: Arc::default(),
            refusals: Arc::new(Refusals::new("A".into())),
        });
        let (connections, mut receiver) = mpsc::unbounded_channel::<Connection>();
        let incoming = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok).boxed();
        let intake = Intake { devices: node.clone(), access: Arc::clone(&access) };
        let (_, serving) = listener::divide(incoming, intake, 1, std::future::pending());
        tokio::spawn(serving);
        Fixture { node, access, connections }
    }

    async fn send(&self, bytes: &[u8]) -> DuplexStream {
        let (mut client, server) = duplex(4096);
        assert!(self.connections.send(Connection::new(server)).is_ok());
        client.write_all(bytes).await.unwrap();
        client
    }

    /// Connects, sends `packets` and hangs up. Returns the responses after CONNACK.
    async fn exchange(&self, packets: &[Vec<u8>]) -> Vec<u8> {
        let mut client = self.send(&[connect(60), packets.concat()].concat()).await;
        client.shutdown().await.unwrap();
        read_all(client).await.strip_prefix(&ACCEPTED).unwrap().to_vec()
    }

    fn batches(&self) -> Vec<Vec<String>> {
        let batches = self.node.batches.lock();
        batches.iter().map(|batch| batch.iter().map(|message| message.topic.clone()).collect()).collect()
    }

    fn refusals(&self) -> Vec<String> {
        let report = self.access.refusals.report(&TokenTable::default(), Duration::ZERO);
        report.refusals.into_iter().map(|refusal| refusal.reason).collect()
    }
}

fn token() -> AccessToken {
    AccessToken {
        is_revoked: false,
        hash: token_hash(SECRET),
        name: "garden".into(),
        team: "green".into(),
        role: AccessRole::Append,
        created_s: 0,
        expires_s: None,
        tables: Default::default(),
        person: None,
        is_for_sensors: false,
        device: Some(DeviceGrant { table: "air".into(), site: None, mapping: Some("tasmota".into()) }),
    }
}

fn packet(first_byte: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![first_byte];
    let mut length = body.len();
    while length >= 0x80 {
        bytes.push(length as u8 | 0x80);
        length >>= 7;
    }
    bytes.push(length as u8);
    [&bytes[..], body].concat()
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes()[..], text.as_bytes()].concat()
}

fn connect(keep_alive_s: u8) -> Vec<u8> {
    packet(0x10, &[string("MQTT"), vec![4, 0x82, 0, keep_alive_s], string(""), string(SECRET)].concat())
}

/// Returns a message with QoS 1, whose packet has `bytes` after its fixed header.
fn publish(topic: &str, id: u8, bytes: usize) -> Vec<u8> {
    let mut body = [string(topic), vec![0, id]].concat();
    body.resize(bytes, b'1');
    packet(0x32, &body)
}

fn acknowledgements(ids: &[u8]) -> Vec<u8> {
    ids.iter().flat_map(|id| [0x40, 2, 0, *id]).collect()
}

async fn read_all(mut client: DuplexStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    client.read_to_end(&mut bytes).await.unwrap();
    bytes
}

#[tokio::test(start_paused = true)]
async fn pipelined_messages_are_one_batch_and_pings_do_not_wait_for_its_commit() {
    let fixture = Fixture::new();
    let started = Instant::now();
    let mut client = fixture.send(&[connect(60), publish("a", 1, 9), publish("b", 2, 9), PING.into()].concat()).await;
    let mut responses = [0; 6];
    client.read_exact(&mut responses).await.unwrap();
    assert_eq!(responses, [0x20, 2, 0, 0, 0xD0, 0]);
    assert!(started.elapsed() < COMMIT_TIME);
    assert_eq!(client.read_u8().await.unwrap(), 0x40);
    assert_eq!(fixture.batches(), [["a", "b"]]);
    let batch = fixture.node.batches.lock().remove(0);
    assert_eq!([batch[0].received_ns, batch[1].received_ns], [Some(100_000_000_000), Some(100_000_001_000)]);
}

#[tokio::test(start_paused = true)]
async fn all_messages_of_a_publisher_that_hangs_up_are_written_in_bounded_batches() {
    let fixture = Fixture::new();
    drop(fixture.send(&[connect(60), publish("a", 1, 6).repeat(2000)].concat()).await);
    sleep(10 * COMMIT_TIME).await;
    let sizes: Vec<usize> = fixture.batches().iter().map(Vec::len).collect();
    assert_eq!(sizes.iter().sum::<usize>(), 2000);
    assert!(sizes.iter().all(|size| *size <= 512), "{sizes:?}");
    assert!(fixture.refusals().is_empty());
}

#[tokio::test(start_paused = true)]
async fn oversized_message_is_cut_and_acknowledged_in_order() {
    let fixture = Fixture::new();
    let longest_topic = "t".repeat(u16::MAX.into());
    let oversized = publish(&longest_topic, 2, PACKET_BYTES_MAX + 1);
    let responses = fixture.exchange(&[publish("a", 1, PACKET_BYTES_MAX), oversized, publish("b", 3, 9)]).await;
    assert_eq!(responses, acknowledgements(&[1, 2, 3]));
    assert_eq!(fixture.batches().concat(), ["a", longest_topic.as_str(), "b"]);
    let batches = fixture.node.batches.lock();
    let sizes: Vec<usize> = batches.iter().flatten().map(|message| message.topic.len() + message.body.len()).collect();
    // The topic's length and the identifier have 4 bytes, and the long packets have a fixed header of 4.
    assert_eq!(sizes, [PACKET_BYTES_MAX - 4, PACKET_BYTES_MAX - 8, 5]);
}

#[tokio::test(start_paused = true)]
async fn empty_message_is_only_acknowledged() {
    let fixture = Fixture::new();
    assert_eq!(fixture.exchange(&[publish("a", 1, 5), publish("b", 2, 6)]).await, acknowledgements(&[1, 2]));
    assert_eq!(fixture.batches(), [["b"]]);
}

#[tokio::test(start_paused = true)]
async fn permanent_failure_of_a_batch_refuses_only_its_cause() {
    let fixture = Fixture::new();
    let responses = fixture.exchange(&[publish("a", 1, 20), publish("denied", 2, 20), publish("b", 3, 20)]).await;
    assert_eq!(responses, acknowledgements(&[1, 2, 3]));
    assert_eq!(fixture.batches(), [["a"], ["b"]]);
    assert_eq!(fixture.refusals(), ["FORBIDDEN"]);
}

#[tokio::test(start_paused = true)]
async fn lasting_temporary_failure_closes_the_connection_without_an_acknowledgement() {
    let fixture = Fixture::new();
    let started = Instant::now();
    assert!(fixture.exchange(&[publish("down", 1, 20)]).await.is_empty());
    assert!((RETRY_TIME..2 * RETRY_TIME).contains(&started.elapsed()));
    assert_eq!(fixture.refusals(), ["NO_MAJORITY"]);
}

#[tokio::test(start_paused = true)]
async fn revoked_token_closes_the_connection_without_an_acknowledgement() {
    let fixture = Fixture::new();
    let started = Instant::now();
    assert_eq!(read_all(fixture.send(&[connect(60), publish("revoked", 1, 20)].concat()).await).await, ACCEPTED);
    assert!(started.elapsed() < RETRY_TIME);
    assert_eq!(fixture.refusals(), ["ACCESS_TOKEN"]);
}

#[tokio::test(start_paused = true)]
async fn revoked_token_loses_a_connection_without_readings() {
    let fixture = Fixture::new();
    let started = Instant::now();
    let mut client = fixture.send(&connect(0)).await;
    assert_eq!(client.read_u32().await.unwrap().to_be_bytes(), ACCEPTED);
    fixture.access.line_authenticator.tokens.write().merge([AccessToken { is_revoked: true, ..token() }]);
    assert!(read_all(client).await.is_empty());
    assert_eq!(started.elapsed().as_secs(), 15);
    assert_eq!(fixture.refusals(), ["ACCESS_TOKEN"]);
}

#[tokio::test(start_paused = true)]
async fn silent_connections_are_closed() {
    let fixture = Fixture::new();
    let stalled = [connect(10), vec![0x30, 9, 0]].concat();
    for (bytes, seconds) in [(vec![0x10], 5), (connect(10), 15), (connect(0), 7200), (stalled, 15)] {
        let started = Instant::now();
        read_all(fixture.send(&bytes).await).await;
        assert_eq!(started.elapsed().as_secs(), seconds);
    }
    assert_eq!(fixture.refusals(), ["MALFORMED", "REQUEST_TIME"]);
}

#[tokio::test(start_paused = true)]
async fn publisher_that_reads_no_responses_is_closed() {
    let fixture = Fixture::new();
    let mut client = fixture.send(&connect(60)).await;
    assert!(client.write_all(&PING.repeat(32 << 10)).await.is_err());
    assert_eq!(fixture.refusals(), ["REQUESTS"]);
}

#[tokio::test(start_paused = true)]
async fn publishers_and_their_first_packets_are_limited() {
    let fixture = Fixture::new();
    // The length is 4,097.
    assert!(read_all(fixture.send(&[0x10, 0x81, 0x20]).await).await.is_empty());
    let mut first = fixture.send(&connect(60)).await;
    assert_eq!(first.read_u32().await.unwrap().to_be_bytes(), ACCEPTED);
    assert_eq!(read_all(fixture.send(&connect(60)).await).await, [0x20, 2, 0, 3]);
    assert_eq!(fixture.refusals(), ["REQUESTS", "MALFORMED"]);
    read_all(first).await;
    assert!(fixture.exchange(&[]).await.is_empty());
}

//! Serves a connection after its handshake.
//!
//! One batch of messages is written while the next is collected, so pings are answered and times of arrival stay
//! accurate during a slow write. If the other end hangs up, the messages that have arrived are written first.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use rumqttc::mqttbytes::QoS;
use rumqttc::mqttbytes::v4::{Packet, PubAck, PubComp, PubRec, Publish, SubAck, SubscribeReasonCode, UnsubAck};
use tokio::time::{Instant, sleep_until};

use super::backlog::Backlog;
use super::link::Link;
use super::source::Source;
use crate::air::devices::DeviceMessage;
use crate::lines::next_arrival_ns;

/// The size from which a batch takes no more messages.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// The size with which a message counts besides its topic and body, which limits a batch to 512 messages.
const MESSAGE_OVERHEAD_BYTES: usize = 128;
/// The interval at which a broker is pinged, and at which the token of any connection is checked.
pub const PING_INTERVAL: Duration = Duration::from_secs(15);

/// The other end of a connection.
#[derive(Clone, Copy, PartialEq)]
pub enum Peer {
    Publisher,
    Broker,
}

/// Messages that are written as one request.
#[derive(Default)]
struct Batch {
    messages: Vec<DeviceMessage>,
    /// Includes those of skipped messages, to keep their order.
    acknowledgements: Vec<Packet>,
    bytes: usize,
    /// Makes a node that shuts down wait for the batch.
    guard: Option<Arc<()>>,
}

struct Session<'a> {
    link: &'a mut Link,
    source: &'a Source,
    peer: Peer,
    backlog: &'a mut Backlog,
    /// The time since which the peer has awaited no response. It is unset until its first packet, which may be slow.
    idle_since: Option<Instant>,
    waiting: Batch,
    last_activity: Instant,
    last_arrival_ns: i64,
    /// Set once no more packets are taken.
    outcome: Option<Result<(), Failure>>,
}

/// Takes messages until the other end disconnects, or sends no packet for `idle_max`.
///
/// # Errors
/// Fails if the other end breaks the protocol or loses its token, or a batch cannot be written. The caller records it.
pub async fn run(
    link: &mut Link,
    source: &Source,
    peer: Peer,
    backlog: &mut Backlog,
    idle_max: Duration,
) -> Result<(), Failure> {
    let last_activity = Instant::now();
    let mut session = Session {
        link,
        source,
        peer,
        backlog,
        idle_since: None,
        waiting: Batch::default(),
        last_activity,
        last_arrival_ns: 0,
        outcome: None,
    };
    let mut next_ping = last_activity + PING_INTERVAL;
    let mut writing: Fuse<BoxFuture<Result<Vec<Packet>, Failure>>> = Fuse::terminated();
    let mut writing_bytes = 0;
    let mut has_responded = false;
    loop {
        has_responded |= session.take_packets();
        if writing.is_terminated() {
            writing_bytes = session.waiting.bytes;
            if writing_bytes > 0 {
                writing = write(source, std::mem::take(&mut session.waiting)).boxed().fuse();
                // More packets may be buffered. They must be taken before the end of the stream is read.
                continue;
            }
            if let Some(outcome) = session.outcome.take() {
                return outcome;
            }
            if session.link.has_partial_packet() {
                session.end_wait();
            } else if has_responded {
                session.idle_since.get_or_insert_with(Instant::now);
            }
        }
        let is_within_limit = session.link.reserve(writing_bytes + session.waiting.bytes);
        let has_room = writing.is_terminated() || (is_within_limit && session.waiting.bytes < BATCH_BYTES_MAX);
        let may_read = has_room && session.outcome.is_none();
        tokio::select! {
            biased;
            written = &mut writing => session.acknowledge(&written?),
            () = sleep_until(next_ping) => {
                // Only readings reach the Leader's check, so a revoked token could otherwise keep every slot.
                source.check_token()?;
                if peer == Peer::Broker {
                    session.link.queue(&Packet::PingReq);
                }
                next_ping = Instant::now() + PING_INTERVAL;
            }
            transferred = session.link.transfer(may_read) => transferred.unwrap_or_else(|_| session.end()),
            () = sleep_until(session.last_activity + idle_max), if may_read => session.end(),
        }
    }
}

/// Writes a batch, and returns its acknowledgements.
async fn write(source: &Source, batch: Batch) -> Result<Vec<Packet>, Failure> {
    if !batch.messages.is_empty() {
        source.store(&batch.messages).await?;
    }
    drop(batch.guard);
    Ok(batch.acknowledgements)
}

impl Session<'_> {
    /// Handles the packets that have arrived, until the batch is full. Returns whether there were any.
    fn take_packets(&mut self) -> bool {
        let mut has_packets = false;
        while self.outcome.is_none() && self.waiting.bytes < BATCH_BYTES_MAX {
            match self.link.next_packet() {
                Ok(Some(packet)) => self.handle(packet),
                Ok(None) => break,
                Err(failure) => self.outcome = Some(Err(failure)),
            }
            self.last_activity = Instant::now();
            has_packets = true;
        }
        has_packets
    }

    fn end_wait(&mut self) {
        let wait = self.idle_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        self.backlog.receive(wait, Instant::now());
        if self.peer == Peer::Broker {
            self.backlog.check_silence(self.source.now(), Instant::now());
        }
    }

    fn handle(&mut self, packet: Packet) {
        self.end_wait();
        let is_refusal = |ack: &SubAck| ack.return_codes.contains(&SubscribeReasonCode::Failure);
        match (packet, self.peer) {
            (Packet::Publish(publish), _) => self.add(publish),
            (Packet::PubRel(release), _) => self.link.queue(&Packet::PubComp(PubComp::new(release.pkid))),
            (Packet::Disconnect, _) => self.outcome = Some(Ok(())),
            (Packet::PingReq, Peer::Publisher) => self.link.queue(&Packet::PingResp),
            (Packet::Subscribe(request), Peer::Publisher) => {
                let codes = vec![SubscribeReasonCode::Success(QoS::AtMostOnce); request.filters.len()];
                self.link.queue(&Packet::SubAck(SubAck::new(request.pkid, codes)));
            }
            (Packet::Unsubscribe(request), Peer::Publisher) => {
                self.link.queue(&Packet::UnsubAck(UnsubAck::new(request.pkid)));
            }
            (Packet::SubAck(ack), Peer::Broker) if is_refusal(&ack) => {
                self.fail(Reason::Forbidden, "the topic filter was refused; check it and the user's permissions");
            }
            (Packet::SubAck(_) | Packet::PingResp, Peer::Broker) => {}
            _ => self.fail(Reason::Malformed, "an MQTT packet of an unexpected type arrived"),
        }
    }

    fn add(&mut self, publish: Publish) {
        match publish.qos {
            QoS::AtMostOnce => {}
            QoS::AtLeastOnce => self.waiting.acknowledgements.push(Packet::PubAck(PubAck::new(publish.pkid))),
            QoS::ExactlyOnce => self.waiting.acknowledgements.push(Packet::PubRec(PubRec::new(publish.pkid))),
        }
        self.waiting.bytes += MESSAGE_OVERHEAD_BYTES;
        self.waiting.guard.get_or_insert_with(|| self.source.intake.access.received_writes.hold());
        // An empty message only clears a retained one.
        if publish.payload.is_empty() {
            return;
        }
        // A broker sets the flag only on an old message that it replays to a new subscriber (MQTT 3.1.1, 3.3.1.3).
        let is_replayed = (publish.retain && self.peer == Peer::Broker) || self.backlog.may_be_old(Instant::now());
        self.waiting.bytes += publish.topic.len() + publish.payload.len();
        let now_ns = i64::try_from(self.source.now().as_nanos()).unwrap_or(i64::MAX);
        self.last_arrival_ns = next_arrival_ns(self.last_arrival_ns, now_ns);
        let received_ns = Some(self.last_arrival_ns);
        // The payload shares a larger buffer, which the batch does not count.
        let body = Bytes::copy_from_slice(&publish.payload);
        self.waiting.messages.push(DeviceMessage { topic: publish.topic, body, received_ns, is_replayed });
    }

    fn acknowledge(&mut self, acknowledgements: &[Packet]) {
        acknowledgements.iter().for_each(|packet| self.link.queue(packet));
        // The other end may have been waiting for these.
        self.last_activity = Instant::now();
    }

    /// Stops after the other end has hung up or fallen silent.
    fn end(&mut self) {
        self.outcome = Some(Ok(()));
        if self.link.has_partial_packet() {
            self.fail(Reason::Malformed, "the connection ended or stalled within an MQTT packet");
        }
    }

    fn fail(&mut self, reason: Reason, message: &str) {
        self.outcome = Some(Err(Failure::new(reason, message)));
    }
}

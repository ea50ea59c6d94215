//! Accepts MQTT publishers on the port for devices, and passes its other connections on.
//!
//! A publisher that has presented a token leaves the node's connection limiter for a limit of its own. Publishers thus
//! cannot displace nodes or clients, and strangers cannot displace publishers.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use overlay_cluster::devices::{HOME_ASSISTANT, LINE_PROTOCOL};
use overlay_cluster::tokens::AccessRole;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_transport::connector::{Connection, Incoming};
use overlay_transport::credential::{TOKEN_PREFIX, token_hash};
use overlay_transport::listener::{MQTT_CONNECT, PREFACE_TIMEOUT};
use overlay_transport::principal::Principal;
use overlay_transport::refusals::Sender;
use rumqttc::mqttbytes::FixedHeader;
use rumqttc::mqttbytes::v4::{ConnAck, Connect, ConnectReturnCode, Login, Packet};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::backlog::Backlog;
use super::link::{Link, length_bytes, malformed};
use super::session::{self, Peer};
use super::source::{Intake, Source};
use crate::air::http::request_repair;

/// The protocol's name and level in CONNECT. The two versions differ in nothing else that matters here.
const VERSION_3_1_1: &[u8] = b"\x00\x04MQTT\x04";
const VERSION_3_1: &[u8] = b"\x00\x06MQIsdp\x03";
/// The first byte of a TLS connection (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 22;
/// The time without a packet after which a publisher is disconnected, whatever its keep-alive.
const IDLE_MAX: Duration = Duration::from_secs(2 * 3600);

type Queue = mpsc::UnboundedSender<Connection>;

/// Divides the connections of a port by their first byte. Returns those that are not MQTT, and a future that serves up
/// to `publishers_max` of the others until `closed` completes.
pub fn divide(
    mut incoming: Incoming,
    intake: Intake,
    publishers_max: usize,
    closed: impl Future<Output = ()> + Send + 'static,
) -> (Incoming, impl Future<Output = ()> + Send + 'static) {
    // The connection limiter bounds this queue and the tasks without a slot.
    let (others, mut receiver) = mpsc::unbounded_channel::<Connection>();
    let slots = Arc::new(Semaphore::new(publishers_max));
    let serving = async move {
        let mut tasks = JoinSet::new();
        let mut closed = pin!(closed);
        loop {
            tokio::select! {
                () = &mut closed => return,
                Some(_) = tasks.join_next() => {}
                Some(accepted) = incoming.next() => {
                    let Ok(connection) = accepted else { continue };
                    tasks.spawn(dispatch(connection, intake.clone(), Arc::clone(&slots), others.clone()));
                }
            }
        }
    };
    (stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok).boxed(), serving)
}

async fn dispatch(mut connection: Connection, intake: Intake, slots: Arc<Semaphore>, http: Queue) {
    let sender = Sender { token: None, address: connection.caller().host.map(|host| host.to_canonical()) };
    let source = Source { intake, caller: Principal::Anonymous, sender };
    // The port's listener limits the time until the first byte. Sending fails only while the node stops.
    match connection.peek().await {
        Ok(MQTT_CONNECT) => Box::pin(serve_publisher(connection, source, &slots)).await,
        Ok(TLS_HANDSHAKE) => {
            let message = "the port for devices has no TLS; use mqtt:// or http://";
            source.refuse(Failure::new(Reason::Malformed, message), String::new());
        }
        Ok(_) => {
            let mut connection = connection.with_no_request_callback(move || {
                let message = "the connection had no valid HTTP request; check the device's protocol, and that its path \
                               starts with /device or /write";
                source.refuse(Failure::new(Reason::Malformed, message), String::new());
            });
            if request_repair::repair(&mut connection).await.is_ok() {
                drop(http.send(connection));
            }
        }
        Err(_) => {}
    }
}

async fn serve_publisher(connection: Connection, mut source: Source, slots: &Semaphore) {
    let lease = connection.caller().lease.clone();
    let mut link = Link::new(connection);
    let outcome = match (handshake(&mut link, &mut source).await, slots.try_acquire()) {
        (Ok(idle_max), Ok(_slot)) => {
            if let Some(lease) = lease {
                lease.release_slot();
            }
            link.queue(&Packet::ConnAck(ConnAck::new(ConnectReturnCode::Success, false)));
            session::run(&mut link, &source, Peer::Publisher, &mut Backlog::default(), idle_max).await
        }
        (Ok(_), Err(_)) => {
            let message =
                "the node has its maximum of MQTT publishers; raise `ulimit -Hn` to 16384, or use another node";
            Err(reject(&mut link, Failure::new(Reason::RequestBufferFull, message)))
        }
        (Err(failure), _) => Err(failure),
    };
    if let Err(failure) = outcome {
        source.refuse(failure, String::new());
    }
    link.close().await;
}

/// Reads CONNECT and identifies `source`. Returns how long the publisher may be silent.
async fn handshake(link: &mut Link, source: &mut Source) -> Result<Duration, Failure> {
    let Ok(frame) = timeout(PREFACE_TIMEOUT, link.first_frame()).await else {
        let message = format!("the MQTT CONNECT packet did not arrive within {} s", PREFACE_TIMEOUT.as_secs());
        return Err(Failure::new(Reason::RequestTime, message));
    };
    let frame = frame?;
    let body = &frame[1 + length_bytes(&frame)..];
    let Some(rest) = body.strip_prefix(VERSION_3_1_1).or(body.strip_prefix(VERSION_3_1)) else {
        link.queue(&Packet::ConnAck(ConnAck::new(ConnectReturnCode::RefusedProtocolVersion, false)));
        return Err(Failure::new(Reason::Malformed, "the version of MQTT is not supported; use 3.1.1 or 3.1"));
    };
    // The codec knows only 3.1.1, and skips the two bytes that stand for the fixed header.
    let packet = [&[MQTT_CONNECT, 0][..], VERSION_3_1_1, rest].concat();
    let connect = Connect::read(FixedHeader::new(MQTT_CONNECT, 1, packet.len() - 2), packet.into());
    let Connect { login, keep_alive, .. } = connect.map_err(malformed)?;
    authenticate(source, login).await.map_err(|failure| reject(link, failure))?;
    // The keep-alive is in seconds, and a server allows half as much again (MQTT 3.1.1, 3.1.2.10).
    let idle_max = Duration::from_millis(u64::from(keep_alive) * 1500);
    Ok(if keep_alive == 0 { IDLE_MAX } else { idle_max.min(IDLE_MAX) })
}

async fn authenticate(source: &mut Source, login: Option<Login>) -> Result<(), Failure> {
    let Login { username, password } = login.unwrap_or_else(|| Login::new("", ""));
    let secret = if password.starts_with(TOKEN_PREFIX) { password } else { username };
    if !secret.starts_with(TOKEN_PREFIX) {
        return Err(Failure::new(Reason::AccessToken, "the MQTT password must be a token from `overlay device add`"));
    }
    let authenticator = &source.intake.access.line_authenticator;
    let verified = authenticator.verify(Some(&secret)).await;
    // The table also has revoked and expired tokens.
    source.sender.token = authenticator.tokens.read().get(&token_hash(&secret)).map(|token| token.name.clone());
    let token = verified?;
    let kind = token.device.as_ref().map_or(LINE_PROTOCOL, |grant| grant.kind());
    if token.role != AccessRole::Append || [LINE_PROTOCOL, HOME_ASSISTANT].contains(&kind) {
        let message = "MQTT needs a token from `overlay device add`, for a kind of device that has a mapping";
        return Err(Failure::new(Reason::Forbidden, message));
    }
    source.caller = Principal::Token(token);
    Ok(())
}

/// Queues the CONNACK for a failure, and returns that.
fn reject(link: &mut Link, failure: Failure) -> Failure {
    let code = match failure.kind {
        FailureKind::Unauthenticated => ConnectReturnCode::BadUserNamePassword,
        FailureKind::PermissionDenied => ConnectReturnCode::NotAuthorized,
        _ => ConnectReturnCode::ServiceUnavailable,
    };
    link.queue(&Packet::ConnAck(ConnAck::new(code, false)));
    failure
}

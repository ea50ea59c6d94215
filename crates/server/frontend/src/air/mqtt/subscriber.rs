//! Subscribes to a broker in a persistent session, which any node of the cluster can resume.
//!
//! No message quotes the broker's URL, because it contains the password.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use overlay_cluster::devices::Subscription;
use overlay_cluster::tokens::AccessToken;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_transport::connector::{Connection, Connector, Tcp};
use overlay_transport::principal::Principal;
use overlay_transport::public_hosts::resolve_public;
use overlay_transport::refusals::Sender;
use overlay_transport::tls::TlsClient;
use percent_encoding::percent_decode_str;
use rumqttc::mqttbytes::QoS;
use rumqttc::mqttbytes::v4::{Connect, ConnectReturnCode, Login, Packet, Subscribe};
use tokio::time::{Instant, sleep, timeout};
use url::Url;
use xxhash_rust::xxh3::xxh3_64;

use super::backlog::Backlog;
use super::link::{Link, malformed};
use super::session::{self, PING_INTERVAL, Peer};
use super::source::{Intake, Source};

/// The time limit for connecting, including TLS and the broker's CONNACK.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The keep-alive that the broker is told. It allows for a lost ping.
const KEEP_ALIVE_S: u16 = 3 * PING_INTERVAL.as_secs() as u16;
/// The pause before connecting again. It doubles until a connection has outlasted the maximum, which is short because
/// a broker drops the messages with QoS 0 meanwhile.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Writes the messages of a subscription, and connects again after every failure, which it records.
pub async fn subscribe(intake: &Intake, subscription: &Subscription, is_connected: &AtomicBool) -> Infallible {
    let sender = Sender { token: Some(subscription.token_name.clone()), address: None };
    let mut source = Source { intake: intake.clone(), caller: Principal::Anonymous, sender };
    let mut pause = RETRY_PAUSE_MIN;
    let mut backlog = Backlog::default();
    loop {
        // The first pause gives a new device the time to get its token.
        sleep(pause).await;
        let started = Instant::now();
        let Err(mut failure) = receive(&mut source, subscription, &mut backlog, is_connected).await;
        is_connected.store(false, Ordering::Relaxed);
        failure.message.insert_str(0, "the subscription failed: ");
        source.refuse(failure, String::new());
        pause = if started.elapsed() > RETRY_PAUSE_MAX { RETRY_PAUSE_MIN } else { RETRY_PAUSE_MAX.min(2 * pause) };
    }
}

/// Makes the broker discard the session of a subscription, for which it would otherwise keep queueing messages.
/// Fails if the broker is unreachable or refuses the connection.
pub async fn end_session(intake: &Intake, subscription: &Subscription) -> Result<(), Failure> {
    let tokens = tokens_of(intake, subscription);
    let Some(oldest) = tokens.first() else { return Ok(()) };
    let request = Connect { clean_session: true, ..connect_request(subscription, oldest) };
    let (mut link, _) = connect(subscription, request).await?;
    link.queue(&Packet::Disconnect);
    link.close().await;
    Ok(())
}

/// Serves one connection.
async fn receive(
    source: &mut Source,
    subscription: &Subscription,
    backlog: &mut Backlog,
    is_connected: &AtomicBool,
) -> Result<Infallible, Failure> {
    let tokens = tokens_of(&source.intake, subscription);
    let now_s = source.now().as_secs();
    let Some(token) = tokens.iter().rfind(|token| token.invalid_state(now_s).is_none()) else {
        return Err(Failure::new(Reason::AccessToken, "the device has no valid token; remove it, and add it again"));
    };
    source.caller = Principal::Token(token.clone());
    let (mut link, is_resumed) = connect(subscription, connect_request(subscription, &tokens[0])).await?;
    is_connected.store(true, Ordering::Relaxed);
    backlog.connect(is_resumed, Instant::now());
    // Even a resumed session may lack the filter, if its first connection ended early.
    link.queue(&Packet::Subscribe(Subscribe { pkid: 1, ..Subscribe::new(&subscription.topic, QoS::AtLeastOnce) }));
    let outcome =
        session::run(&mut link, source, Peer::Broker, backlog, Duration::from_secs(KEEP_ALIVE_S.into())).await;
    link.close().await;
    outcome?;
    Err(unavailable("the broker closed the connection or stopped responding"))
}

/// Returns the tokens that have the subscription's name, including revoked ones, the oldest first.
fn tokens_of(intake: &Intake, subscription: &Subscription) -> Vec<AccessToken> {
    let mut tokens = intake.access.line_authenticator.tokens.read().to_vec();
    tokens.retain(|token| token.name == subscription.token_name && token.device.is_some());
    tokens.sort_by_key(|token| token.created_s);
    tokens
}

/// Names the session after the first token of the device, which is the same on all nodes and random for each cluster.
/// Every broker must accept an ID of 23 letters and digits (MQTT 3.1.1, 3.1.3.1).
fn connect_request(subscription: &Subscription, oldest: &AccessToken) -> Connect {
    let id = xxh3_64(format!("{} {}", oldest.hash, subscription.topic).as_bytes());
    Connect { keep_alive: KEEP_ALIVE_S, clean_session: false, ..Connect::new(format!("overlay{id:016x}")) }
}

/// Sends `request` with the subscription's credentials, and waits until the broker has accepted it. Also returns whether
/// the broker has resumed a session.
async fn connect(subscription: &Subscription, mut request: Connect) -> Result<(Link, bool), Failure> {
    let url = Url::parse(&subscription.url).map_err(|error| unavailable(format!("its URL is invalid: {error}")))?;
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    request.login = Some(Login::new(decode(url.username()), decode(url.password().unwrap_or_default())));
    let handshake = async {
        let mut link = Link::new(dial(&url, subscription.is_public_only).await?);
        link.queue(&Packet::Connect(request));
        let mut frame = link.first_frame().await?;
        let Packet::ConnAck(ack) = Packet::read(&mut frame, usize::MAX).map_err(malformed)? else {
            return Err(unavailable("the server is not an MQTT broker; check the port"));
        };
        match ack.code {
            ConnectReturnCode::Success => Ok((link, ack.session_present)),
            ConnectReturnCode::BadUserNamePassword | ConnectReturnCode::NotAuthorized => {
                Err(Failure::new(Reason::Forbidden, "the broker refused the user name or the password"))
            }
            code => Err(unavailable(format!("the broker refused the connection with return code {}", code as u8))),
        }
    };
    let outcome = timeout(CONNECT_TIMEOUT, handshake).await;
    outcome.map_err(|_| unavailable(format!("the broker did not respond within {} s", CONNECT_TIMEOUT.as_secs())))?
}

async fn dial(url: &Url, is_public_only: bool) -> Result<Connection, Failure> {
    let uses_tls = url.scheme() == "mqtts";
    let default_port = if uses_tls { 8883 } else { 1883 };
    let host = url.host_str().unwrap_or_default();
    let port = url.port().unwrap_or(default_port);
    let mut address = format!("{host}:{port}");
    if is_public_only {
        let checked = resolve_public(host, port).await.map_err(|error| unavailable(error.to_string()))?;
        // TLS needs the name. If that leads elsewhere by now, the server gets only a handshake that it cannot complete.
        if !uses_tls {
            address = checked.first().map(ToString::to_string).unwrap_or_default();
        }
    }
    let connecting = if uses_tls {
        let client = TlsClient::new(None).map_err(|error| unavailable(error.to_string()))?;
        client.without_alpn().connect(address.clone())
    } else {
        Tcp.connect(address.clone())
    };
    connecting.await.map_err(|error| unavailable(format!("cannot connect to {address}: {error}")))
}

fn unavailable(message: impl Into<String>) -> Failure {
    Failure::without_reason(FailureKind::Unavailable, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_administrators_subscription_reaches_the_own_host() {
        let broker = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("mqtt://localhost:{}", broker.local_addr().unwrap().port())).unwrap();
        assert!(dial(&url, true).await.is_err());
        assert!(dial(&url, false).await.is_ok());
    }
}

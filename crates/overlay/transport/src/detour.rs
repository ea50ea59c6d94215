//! Connects to a node that cannot be dialled, for example because of a firewall.
//!
//! A firewall drops packets silently, so waiting for the failure of a dial would take seconds. As in Happy Eyeballs
//! (RFC 8305), the dial only gets a head start, and then races against a *detour*.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::connector::{Connection, Connector, SharedConnector};
use crate::credential::Credential;
use crate::upgrade::{RELAYS_MAX, Upgrade};

/// The time for which a dial is awaited before each attempt of the detour (RFC 8305, 5).
const HEAD_START: Duration = Duration::from_millis(250);
/// How long an address that has needed the detour gets no head start.
const MEMORY: Duration = Duration::from_secs(60);

/// Dials an address, and takes a detour if that fails or is slow. If both fail, it reports the error of the dial.
#[derive(Clone)]
pub struct DirectFirst {
    direct: SharedConnector,
    detour: SharedConnector,
    silent_addresses: SilentAddresses,
}

/// The addresses whose dials have recently lost despite a head start. Clones share them. They belong to members, because
/// a detour leads nowhere else.
#[derive(Clone, Default)]
pub struct SilentAddresses(Arc<Mutex<BTreeMap<String, Instant>>>);

impl SilentAddresses {
    fn contains(&self, address: &str) -> bool {
        self.0.lock().get(address).is_some_and(|since| since.elapsed() < MEMORY)
    }

    fn insert(&self, address: String) {
        let mut addresses = self.0.lock();
        addresses.retain(|_, since| since.elapsed() < MEMORY);
        addresses.entry(address).or_insert_with(Instant::now);
    }
}

impl DirectFirst {
    pub fn new(direct: SharedConnector, detour: SharedConnector, silent_addresses: SilentAddresses) -> DirectFirst {
        DirectFirst { direct, detour, silent_addresses }
    }

    /// Creates a connector whose detour leads through the member at `relay`, and from there along the cluster's links.
    pub fn through(direct: SharedConnector, relay: String, credential: Credential) -> DirectFirst {
        let detour = ThroughMember { direct: Arc::clone(&direct), relay, credential };
        DirectFirst::new(direct, Arc::new(detour), SilentAddresses::default())
    }

    /// Like [`DirectFirst::through`] with the roles swapped, for an address that only the member at `relay` can vouch for.
    pub fn relay_first(direct: SharedConnector, relay: String, credential: Credential) -> DirectFirst {
        let through = DirectFirst::through(direct, relay, credential);
        DirectFirst::new(through.detour, through.direct, through.silent_addresses)
    }

    async fn race(self, address: String) -> io::Result<Connection> {
        let mut head_start = if self.silent_addresses.contains(&address) { Duration::ZERO } else { HEAD_START };
        let mut dial = self.direct.connect(address.clone());
        loop {
            match timeout(head_start, &mut dial).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => return self.detour.connect(address).await.or(Err(error)),
                Err(_) => {}
            }
            match select(&mut dial, self.detour.connect(address.clone())).await {
                Either::Left((Ok(connection), _)) => return Ok(connection),
                Either::Left((Err(error), detour)) => return detour.await.or(Err(error)),
                Either::Right((Ok(connection), _)) => {
                    self.silent_addresses.insert(address);
                    return Ok(connection);
                }
                Either::Right((Err(_), _)) => head_start = HEAD_START,
            }
        }
    }
}

impl Connector for DirectFirst {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        Box::pin(self.clone().race(address))
    }

    fn is_encrypted(&self) -> bool {
        self.direct.is_encrypted()
    }
}

/// Requests every connection from one member.
struct ThroughMember {
    direct: SharedConnector,
    relay: String,
    credential: Credential,
}

impl Connector for ThroughMember {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let dial = self.direct.connect(self.relay.clone());
        let credential = self.credential.clone();
        Box::pin(async move { Upgrade::Relay { address, relays: RELAYS_MAX }.request(dial.await?, &credential).await })
    }

    fn is_encrypted(&self) -> bool {
        self.direct.is_encrypted()
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    /// Connects, or fails with `error`, after a time in milliseconds. Its connections yield the byte `name`.
    struct Scripted {
        name: &'static [u8],
        delay_ms: u64,
        error: Option<ErrorKind>,
    }

    impl Connector for Scripted {
        fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Connection>> {
            let Scripted { name, delay_ms, error } = *self;
            Box::pin(async move {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                match error {
                    Some(kind) => Err(kind.into()),
                    None => Ok(Connection::new(tokio::io::join(name, tokio::io::sink()))),
                }
            })
        }
    }

    type Script = (u64, Option<ErrorKind>);

    fn connector(direct: Script, detour: Script) -> DirectFirst {
        let scripted = |name, (delay_ms, error): Script| Arc::new(Scripted { name, delay_ms, error });
        DirectFirst::new(scripted(b"d", direct), scripted(b"r", detour), SilentAddresses::default())
    }

    /// Returns the name of the winner or the error, and the time in milliseconds.
    async fn connect(connector: &DirectFirst) -> (Result<u8, ErrorKind>, u128) {
        let start = Instant::now();
        let outcome = async { connector.connect("a:1".to_owned()).await?.peek().await }.await;
        (outcome.map_err(|error| error.kind()), start.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn takes_the_detour_only_if_the_dial_fails_or_is_slow() {
        let refused = ErrorKind::ConnectionRefused;
        let no_route = Some(ErrorKind::Other);
        for (direct, detour, expected) in [
            ((200, None), (1, None), (Ok(b'd'), 200)),
            ((300, None), (100, None), (Ok(b'd'), 300)),
            ((9_000, None), (100, None), (Ok(b'r'), 350)),
            ((900, None), (10, no_route), (Ok(b'd'), 900)),
            ((10, Some(refused)), (100, None), (Ok(b'r'), 110)),
            ((300, Some(refused)), (100, None), (Ok(b'r'), 350)),
            ((10, Some(refused)), (10, no_route), (Err(refused), 20)),
        ] {
            assert_eq!(connect(&connector(direct, detour)).await, expected, "{direct:?}, {detour:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_address_gets_no_head_start_for_a_minute() {
        let connector = connector((9_000, None), (100, None));
        assert_eq!(connect(&connector).await.1, 350);
        assert_eq!(connect(&connector).await.1, 100);
        tokio::time::advance(MEMORY).await;
        assert_eq!(connect(&connector).await.1, 350);
    }
}

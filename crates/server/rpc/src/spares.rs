//! Lets a node call a neighbour that accepts no connections.
//!
//! That neighbour notices that it is not called. It dials *spares*: connections on which the two ends swap their roles.
//! The node takes one whenever it cannot dial, and the neighbour then opens the next.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use overlay_core::NodeId;
use overlay_membership::Membership;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::{Connection, Connector};
use overlay_transport::upgrade::Upgrade;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::dialer::Dialer;

/// The number of spares on one link. Replacing one takes three round trips, and a forwarded query needs two in a row.
const SPARES_MAX: usize = 2;
/// The time within which a spare is opened.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay after a spare has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval at which a node checks that its spares work. It allows for opening one, and for the neighbour's calls.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The spares that this node's neighbours have opened.
pub(crate) struct Spares {
    key: ClusterKey,
    by_neighbor: Mutex<BTreeMap<NodeId, Stock>>,
    has_arrived: Notify,
}

pub(crate) struct Spare {
    pub connection: Connection,
    /// The key with which it was opened. Whoever has only a retired key must not be called with the new one.
    pub key: Vec<u8>,
}

#[derive(Default)]
struct Stock {
    /// The newest is last. It is the most likely to work after an outage.
    spares: VecDeque<Spare>,
    /// The time by which the last one that was taken should have been replaced.
    replaced_by: Option<Instant>,
}

impl Spares {
    pub fn new(key: ClusterKey) -> Spares {
        Spares { key, by_neighbor: Mutex::default(), has_arrived: Notify::new() }
    }

    /// Adds a spare, and closes the oldest beyond [`SPARES_MAX`] and those of former neighbours.
    pub fn insert(&self, from: NodeId, spare: Spare, is_neighbor: impl Fn(&NodeId) -> bool) {
        let mut by_neighbor = self.by_neighbor.lock();
        let spares = &mut by_neighbor.entry(from).or_default().spares;
        if spares.len() == SPARES_MAX {
            spares.pop_front();
        }
        spares.push_back(spare);
        by_neighbor.retain(|id, _| is_neighbor(id));
        self.has_arrived.notify_waiters();
    }

    /// Takes a spare of a neighbour. It waits only if one is being replaced, so that a dead neighbour fails at once.
    pub async fn take(&self, neighbor: &NodeId) -> io::Result<Connection> {
        loop {
            let mut arrival = pin!(self.has_arrived.notified());
            arrival.as_mut().enable();
            let replaced_by = match self.by_neighbor.lock().get_mut(neighbor).map(|stock| stock.take(&self.key)) {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(replaced_by)) => replaced_by,
                None => None,
            };
            let Some(deadline) = replaced_by.filter(|deadline| Instant::now() < *deadline) else {
                return Err(io::Error::other(format!("{neighbor} has opened no spare connection")));
            };
            let _ = timeout_at(deadline, arrival).await;
        }
    }
}

impl Stock {
    /// Takes the newest spare that is still open and has an accepted key, or else returns `replaced_by`.
    fn take(&mut self, cluster_key: &ClusterKey) -> Result<Connection, Option<Instant>> {
        while let Some(Spare { mut connection, key }) = self.spares.pop_back() {
            // The other end sends nothing before the first request.
            let is_open = connection.peek().now_or_never().is_none();
            self.replaced_by = is_open.then(|| Instant::now() + OPEN_TIMEOUT);
            if is_open && cluster_key.accepts(&key) {
                return Ok(connection);
            }
        }
        Err(self.replaced_by)
    }
}

/// Connects with the spares of one neighbour, whatever the address.
pub(crate) struct SpareConnector {
    pub spares: Arc<Spares>,
    pub neighbor: NodeId,
}

impl Connector for SpareConnector {
    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Connection>> {
        let spares = Arc::clone(&self.spares);
        let neighbor = self.neighbor.clone();
        Box::pin(async move { spares.take(&neighbor).await })
    }
}

/// Opens spares for a neighbour after each notification of `is_uncalled`, for as long as it uses them and calls.
pub(crate) async fn provide(dialer: &Dialer, neighbor: &NodeId, is_uncalled: &Notify) -> Infallible {
    loop {
        is_uncalled.notified().await;
        let is_used = AtomicBool::new(false);
        tokio::select! {
            biased;
            () = wait_until_useless(&dialer.membership, neighbor, &is_used) => {}
            _ = join_all((0..SPARES_MAX).map(|_| replace_when_taken(dialer, neighbor, &is_used))) => {}
        }
        dialer.membership.set_reversed(neighbor, false);
        // This notification is older than the last check.
        let _ = is_uncalled.notified().now_or_never();
    }
}

/// Returns when the neighbour dials by itself, or when the spares may have been cut.
async fn wait_until_useless(membership: &Membership, neighbor: &NodeId, is_used: &AtomicBool) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if !is_used.load(Ordering::Relaxed) || !membership.is_called_by(neighbor) {
            return;
        }
    }
}

/// Keeps one spare open, and has this node serve each that the neighbour takes.
async fn replace_when_taken(dialer: &Dialer, neighbor: &NodeId, is_used: &AtomicBool) -> Infallible {
    loop {
        match open_until_taken(dialer, neighbor).await {
            Ok(connection) => {
                if !is_used.swap(true, Ordering::Relaxed) {
                    tracing::info!(%neighbor, "the neighbour cannot dial this node, and uses its connections instead");
                    dialer.membership.set_reversed(neighbor, true);
                }
                // This fails only if the node has stopped serving.
                let _ = dialer.reversed.send(connection).await;
            }
            Err(error) => {
                tracing::debug!(%neighbor, %error, "a spare connection failed");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn open_until_taken(dialer: &Dialer, neighbor: &NodeId) -> io::Result<Connection> {
    let address = dialer.membership.dial_address(neighbor).ok_or(io::ErrorKind::NotFound)?;
    let open = async {
        let connection = dialer.routes.checked(Arc::clone(&dialer.routes.direct), neighbor).connect(address).await?;
        let upgrade = Upgrade::Reverse { from: dialer.membership.me().clone() };
        upgrade.request(connection, &dialer.routes.key.clone().into()).await
    };
    let mut connection = timeout(OPEN_TIMEOUT, open).await??;
    connection.peek().await?;
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use overlay_transport::cluster_key::KeyStep;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    fn key(digit: &str) -> ClusterKey {
        ClusterKey::parse(&digit.repeat(64)).unwrap()
    }

    /// Adds a spare of a node, where only B is a neighbour, and returns its other end.
    fn open(spares: &Spares, from: &str) -> DuplexStream {
        let (near, far) = duplex(16);
        spares.insert(from.into(), Spare { connection: Connection::new(near), key: vec![b'a'; 64] }, |id| {
            id.as_str() == "B"
        });
        far
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_the_newest_spares_of_neighbours_and_skips_closed_ones() {
        let spares = Spares::new(key("a"));
        let mut stranger = open(&spares, "X");
        let mut ends = Vec::from_iter((0..=SPARES_MAX).map(|_| open(&spares, "B")));
        assert_eq!(stranger.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(ends[0].read(&mut [0]).await.unwrap(), 0);
        ends.truncate(2);
        spares.take(&"B".into()).await.unwrap().write_u8(7).await.unwrap();
        assert_eq!(ends[1].read_u8().await.unwrap(), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn spare_ends_with_its_key() {
        let spares = Spares::new(key("a"));
        let _ends = [open(&spares, "B"), open(&spares, "B")];
        spares.key.rotate(KeyStep::Use, &key("b"));
        assert!(spares.take(&"B".into()).await.is_ok());
        spares.key.rotate(KeyStep::RetireOld, &key("b"));
        assert!(spares.take(&"B".into()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn waits_only_for_a_replacement() {
        let spares = Spares::new(key("a"));
        let neighbor = "B".into();
        let start = Instant::now();
        assert!(spares.take(&neighbor).await.is_err());
        let _first = open(&spares, "B");
        spares.take(&neighbor).await.unwrap();
        let (taken, _second) = tokio::join!(biased; spares.take(&neighbor), async { open(&spares, "B") });
        assert!(taken.is_ok() && start.elapsed().is_zero());
        assert!(spares.take(&neighbor).await.is_err());
        assert_eq!(start.elapsed(), OPEN_TIMEOUT);
    }
}

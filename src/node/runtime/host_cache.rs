//! This node's part in the cache that the processes of its host share ([`overlay_host::cache`]): answers, where it
//! leads, and scans, where it holds rows.
//!
//! Nobody waits for an entry to be written but who has asked the same.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use overlay_core::{PartitionId, Team};
use overlay_engine::exchange::scan_cache::{RecordingRoom, ScanCache, ScanRecording};
use overlay_engine::message::ZoneScan;
use overlay_host::{CacheKey, CacheLimits, CacheReader, CacheWriter, HostFolder};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::os;
use crate::config::Config;
use crate::node::fingerprint;
use crate::rpc::cached_scan;

/// Entries that are being written; further ones are not kept. Writing takes no turn, and holds their rows.
const INSERTS_MAX: usize = 4;
/// The cache takes at most one in so many bytes of what the machine or its container has.
const MEMORY_SHARE: u64 = 4;

/// Another build, or another cluster, may answer otherwise.
fn name(config: &Config) -> String {
    let built = std::env::current_exe().and_then(std::fs::metadata).and_then(|program| program.modified());
    let built = built.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    format!("{}-{}-{}", env!("CARGO_PKG_VERSION"), built.as_secs(), fingerprint(config))
}

/// What the cache of this host may take.
pub(crate) fn bytes_max(config: &Config) -> u64 {
    os::memory_available().map_or(u64::MAX, |available| available / MEMORY_SHARE).min(config.host_cache.bytes_max)
}

/// What is asked, and for which team: no team waits for another one's share.
type FlightKey = (CacheKey, Option<Team>);

/// The cache of the nodes of this configuration that run here; see [`CacheReader::open`].
pub fn open(config: &Config) -> io::Result<CacheReader> {
    CacheReader::open(&HostFolder::open(&config.state_dir)?, &name(config))
}

/// See the module.
pub(crate) struct HostCache {
    pub writer: CacheWriter,
    inserts: Arc<Semaphore>,
    /// Bytes of rows that are held for entries to come: as many as can be written at once.
    recorded: Arc<Semaphore>,
    /// At most one for each query that runs, or entry that is written.
    flights: Mutex<BTreeMap<FlightKey, watch::Sender<()>>>,
    hits: AtomicU64,
    misses: AtomicU64,
}

/// Single flight: while it lives, others who want this key wait instead of computing the same.
pub(crate) struct FlightGuard {
    cache: Arc<HostCache>,
    key: FlightKey,
}

impl Drop for FlightGuard {
    fn drop(&mut self) {
        self.cache.flights.lock().remove(&self.key);
    }
}

impl HostCache {
    /// `None` if it is turned off, or cannot be had; a node answers the same without.
    pub fn join(config: &Config) -> Option<Arc<HostCache>> {
        let bytes_max = Some(bytes_max(config)).filter(|bytes| *bytes > 0)?;
        let limits = CacheLimits { bytes_max, ttl: Duration::from_millis(config.host_cache.ttl_ms) };
        let joined =
            HostFolder::create(&config.state_dir).and_then(|folder| CacheWriter::join(folder, &name(config), limits));
        let writer = joined.inspect_err(|error| tracing::warn!(%error, "going on without the host's cache")).ok()?;
        let recorded = Arc::new(Semaphore::new(writer.entry_bytes_max() as usize * INSERTS_MAX));
        let (flights, hits, misses) = Default::default();
        Some(Arc::new(HostCache {
            writer,
            inserts: Arc::new(Semaphore::new(INSERTS_MAX)),
            recorded,
            flights,
            hits,
            misses,
        }))
    }

    /// This node's hits and misses.
    pub fn lookups(&self) -> (u64, u64) {
        (self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }

    /// The entry, if it is there.
    pub fn look_up(&self, key: &CacheKey) -> Option<Bytes> {
        let found = self.writer.get(key);
        (if found.is_some() { &self.hits } else { &self.misses }).fetch_add(1, Ordering::Relaxed);
        found
    }

    /// To be asked before a lookup: the guard, if nobody is at this key; else `None`, once that one is done or the
    /// patience is over.
    pub async fn fly(self: &Arc<Self>, key: FlightKey, patience: Duration) -> Option<FlightGuard> {
        let mut landed = match self.flights.lock().entry(key.clone()) {
            Entry::Occupied(flight) => flight.get().subscribe(),
            Entry::Vacant(place) => {
                place.insert(watch::Sender::new(()));
                return Some(FlightGuard { cache: Arc::clone(self), key });
            }
        };
        // Nothing is ever sent: the sender's end is the word.
        let _ = tokio::time::timeout(patience, landed.changed()).await;
        None
    }

    /// Writes an entry in the background; the flight ends when it can be found.
    pub fn insert(
        self: Arc<Self>,
        key: CacheKey,
        flight: Option<FlightGuard>,
        encode: impl FnOnce() -> Option<Vec<Bytes>> + Send + 'static,
    ) {
        let Ok(permit) = Arc::clone(&self.inserts).try_acquire_owned() else { return };
        tokio::task::spawn_blocking(move || {
            if let Some(Err(error)) = encode().map(|content| self.writer.insert(&key, &content)) {
                tracing::debug!(%error, "an entry of the host's cache could not be written");
            }
            drop((permit, flight));
        });
    }
}

impl ScanCache for HostCache {
    fn get(&self, partitions: &[PartitionId], scan: &ZoneScan) -> Option<ScanRecording> {
        cached_scan::decode(self.look_up(&cached_scan::key(partitions, scan)?)?)
    }

    fn keep(self: Arc<Self>, partitions: &[PartitionId], scan: &ZoneScan, recording: ScanRecording) {
        if let Some(key) = cached_scan::key(partitions, scan) {
            self.insert(key, None, || Some(cached_scan::encode(recording)));
        }
    }

    fn room(&self) -> RecordingRoom {
        RecordingRoom::new(Arc::clone(&self.recorded), self.writer.entry_bytes_max() as usize)
    }
}

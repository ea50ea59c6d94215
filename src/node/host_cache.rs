//! This node's part in the cache that the processes of its host share ([`overlay_host::cache`]): answers, where it
//! leads, and scans, where it holds rows.
//!
//! Nobody waits for an entry to be written but who has asked the same.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use overlay_host::{CacheKey, CacheLimits, CacheReader, CacheWriter, HostFolder};
use overlay_ingest::PartitionId;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::{fingerprint, os};
use crate::config::Config;
use crate::engine::exchange::scan_cache::{ScanCache, ScanRecording};
use crate::engine::message::ZoneScan;
use crate::transport::cached_scan;

/// Entries that are being written; further ones are not kept. Writing takes no turn, and holds their rows.
const INSERTS_MAX: usize = 4;
/// The cache takes at most one in so many bytes of what the machine or its container has.
const MEMORY_SHARE: u64 = 4;

/// Another program, or another cluster, may answer otherwise.
fn name(config: &Config) -> String {
    format!("{}-{}", env!("CARGO_PKG_VERSION"), fingerprint(config))
}

/// The cache of the nodes of this configuration that run here; see [`CacheReader::open`].
pub fn open(config: &Config) -> io::Result<CacheReader> {
    CacheReader::open(&HostFolder::open(&config.state_dir)?, &name(config))
}

/// See the module.
pub(super) struct HostCache {
    pub writer: CacheWriter,
    inserts: Arc<Semaphore>,
    /// At most one for each query that runs, or entry that is written.
    flights: Mutex<BTreeMap<CacheKey, watch::Sender<()>>>,
    hits: AtomicU64,
    misses: AtomicU64,
}

/// Single flight: while it lives, others who want this key wait instead of computing the same.
pub(super) struct FlightGuard {
    cache: Arc<HostCache>,
    key: CacheKey,
}

impl Drop for FlightGuard {
    fn drop(&mut self) {
        self.cache.flights.lock().remove(&self.key);
    }
}

impl HostCache {
    /// `None` if it is turned off, or cannot be had; a node answers the same without.
    pub fn join(config: &Config) -> Option<Arc<HostCache>> {
        let wanted = Some(config.host_cache.bytes_max).filter(|bytes| *bytes > 0)?;
        let bytes_max = os::memory_available().map_or(wanted, |available| wanted.min(available / MEMORY_SHARE));
        let limits = CacheLimits { bytes_max, ttl: Duration::from_millis(config.host_cache.ttl_ms) };
        let joined =
            HostFolder::create(&config.state_dir).and_then(|folder| CacheWriter::join(folder, &name(config), limits));
        let writer = joined.inspect_err(|error| tracing::warn!(%error, "going on without the host's cache")).ok()?;
        let (flights, hits, misses) = Default::default();
        Some(Arc::new(HostCache { writer, inserts: Arc::new(Semaphore::new(INSERTS_MAX)), flights, hits, misses }))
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
    pub async fn fly(self: &Arc<Self>, key: CacheKey, patience: Duration) -> Option<FlightGuard> {
        let mut landed = match self.flights.lock().entry(key) {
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

    fn entry_bytes_max(&self) -> u64 {
        self.writer.entry_bytes_max()
    }
}

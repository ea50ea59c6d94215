//! This node's access to the cache that the processes of its host share ([`overlay_host::cache`]). The Leader caches
//! query results, and nodes that store data cache scans.
//!
//! Only identical queries wait for an entry to be written.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use overlay_config::Config;
use overlay_core::{PartitionId, Team};
use overlay_engine::exchange::scan_cache::{RecordingReservation, ScanCache, ScanRecording};
use overlay_engine::message::ZoneScan;
use overlay_host::os;
use overlay_host::{CacheKey, CacheLimits, CacheReader, CacheWriter, HostDirectory};
use overlay_rpc::cached_scan;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::fingerprint;

/// The maximum number of concurrent inserts; further entries are dropped. Inserts bypass the CPU pool and hold their
/// rows in memory.
const INSERTS_MAX: usize = 4;
/// The cache uses at most the memory of the machine or container divided by this number.
const MEMORY_DIVISOR: u64 = 4;

/// Returns the cache's name. It identifies the build and the cluster, because another build or cluster may produce
/// different results.
fn cache_name(config: &Config) -> String {
    let modified_at = std::env::current_exe().and_then(std::fs::metadata).and_then(|program| program.modified());
    let build_time = modified_at.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    format!("{}-{}-{}", env!("CARGO_PKG_VERSION"), build_time.as_secs(), fingerprint(config))
}

/// Returns the size limit of this host's cache.
pub(crate) fn bytes_max(config: &Config) -> u64 {
    os::memory_available().map_or(u64::MAX, |available| available / MEMORY_DIVISOR).min(config.host_cache.bytes_max)
}

/// A cache key and a team. The team is included so that no team waits on another team's CPU share.
type FlightKey = (CacheKey, Option<Team>);

/// Opens the cache of this configuration's local nodes; see [`CacheReader::open`].
pub fn open(config: &Config) -> io::Result<CacheReader> {
    CacheReader::open(&HostDirectory::open(&config.state_dir)?, &cache_name(config))
}

/// A node's handle to the host cache.
pub(crate) struct HostCache {
    pub writer: CacheWriter,
    insert_permits: Arc<Semaphore>,
    /// The budget for rows recorded for future entries, in bytes: enough for [`INSERTS_MAX`] entries of maximum size.
    recording_budget: Arc<Semaphore>,
    /// The keys being computed. At most one per running query or pending insert.
    flights: Mutex<BTreeMap<FlightKey, watch::Sender<()>>>,
    hits: AtomicU64,
    misses: AtomicU64,
}

/// A single-flight guard. While it exists, other requests for its key wait instead of repeating the computation.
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
    /// Attaches to the cache. Returns `None` if it is disabled or unavailable, which does not affect results.
    pub fn join(config: &Config) -> Option<Arc<HostCache>> {
        let bytes_max = bytes_max(config);
        if bytes_max == 0 {
            // An earlier run may have used the cache.
            if let Ok(dir) = HostDirectory::open(&config.state_dir) {
                overlay_host::cache::remove_leftovers(&dir);
            }
            return None;
        }
        let limits = CacheLimits { bytes_max, ttl: Duration::from_millis(config.host_cache.ttl_ms) };
        let join_result = HostDirectory::create(&config.state_dir)
            .and_then(|dir| CacheWriter::join(dir, &cache_name(config), limits));
        let writer = match join_result {
            Ok(writer) => writer,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                tracing::info!(%error, "host_cache has no effect on this system");
                return None;
            }
            Err(error) => {
                tracing::warn!(%error, "cannot open the host cache; continuing without it");
                return None;
            }
        };
        let recording_budget = Arc::new(Semaphore::new(writer.entry_bytes_max() as usize * INSERTS_MAX));
        let insert_permits = Arc::new(Semaphore::new(INSERTS_MAX));
        Some(Arc::new(HostCache {
            writer,
            insert_permits,
            recording_budget,
            flights: Default::default(),
            hits: Default::default(),
            misses: Default::default(),
        }))
    }

    /// Returns this node's hit and miss counts.
    pub fn hits_and_misses(&self) -> (u64, u64) {
        (self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }

    /// Returns the entry for a key, if there is one.
    pub fn look_up(&self, key: &CacheKey) -> Option<Bytes> {
        let entry = self.writer.get(key);
        (if entry.is_some() { &self.hits } else { &self.misses }).fetch_add(1, Ordering::Relaxed);
        entry
    }

    /// Claims a key before a lookup. Returns a guard if no other request is computing the key. Otherwise waits for that
    /// request, for at most `timeout`, and returns `None`.
    pub async fn begin_flight(self: &Arc<Self>, key: FlightKey, timeout: Duration) -> Option<FlightGuard> {
        let mut finished = match self.flights.lock().entry(key.clone()) {
            Entry::Occupied(flight) => flight.get().subscribe(),
            Entry::Vacant(slot) => {
                slot.insert(watch::Sender::new(()));
                return Some(FlightGuard { cache: Arc::clone(self), key });
            }
        };
        // No value is ever sent; dropping the sender signals completion.
        let _ = tokio::time::timeout(timeout, finished.changed()).await;
        None
    }

    /// Writes an entry in the background, and releases `flight` once the entry is visible.
    pub fn insert(
        self: Arc<Self>,
        key: CacheKey,
        flight: Option<FlightGuard>,
        encode: impl FnOnce() -> Option<Vec<Bytes>> + Send + 'static,
    ) {
        let Ok(permit) = Arc::clone(&self.insert_permits).try_acquire_owned() else { return };
        tokio::task::spawn_blocking(move || {
            if let Some(Err(error)) = encode().map(|content| self.writer.insert(&key, &content)) {
                tracing::debug!(%error, "cannot write an entry to the host cache");
            }
            drop((permit, flight));
        });
    }
}

impl ScanCache for HostCache {
    fn get(&self, partitions: &[PartitionId], scan: &ZoneScan) -> Option<ScanRecording> {
        cached_scan::decode(self.look_up(&cached_scan::key(partitions, scan)?)?)
    }

    fn insert(self: Arc<Self>, partitions: &[PartitionId], scan: &ZoneScan, recording: ScanRecording) {
        if let Some(key) = cached_scan::key(partitions, scan) {
            self.insert(key, None, || Some(cached_scan::encode(recording)));
        }
    }

    fn reservation(&self) -> RecordingReservation {
        RecordingReservation::new(Arc::clone(&self.recording_budget), self.writer.entry_bytes_max() as usize)
    }
}

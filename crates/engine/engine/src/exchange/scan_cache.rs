//! Records and replays scans. If this node or another on the same host has run a scan before, its results are sent
//! again without reading any rows. The reader accepts them zone by zone, as usual.
//!
//! A scan is cached only if it returned every zone of its partitions.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use overlay_core::PartitionId;
use overlay_core::api::response::NodeWork;
use tokio::sync::Semaphore;

use crate::message::{ScanMessage, ZoneAccess, ZoneResult, ZoneScan};

/// The zone results of a scan, grouped by message.
pub type ScanRecording = Vec<Vec<ZoneResult>>;

/// A store for scan recordings. Implemented by the node.
pub trait ScanCache: Send + Sync {
    /// Returns the recording of `scan` over exactly these partitions.
    fn get(&self, partitions: &[PartitionId], scan: &ZoneScan) -> Option<ScanRecording>;

    /// Stores a recording asynchronously, if the cache has capacity.
    fn insert(self: Arc<Self>, partitions: &[PartitionId], scan: &ZoneScan, recording: ScanRecording);

    /// Returns an empty memory reservation for a new recording.
    fn reservation(&self) -> RecordingReservation;
}

/// The memory reserved for a recording that is not yet known to be complete. Released on drop.
pub struct RecordingReservation {
    /// The byte budget shared by all recordings on the node.
    budget: Arc<Semaphore>,
    reserved_bytes: usize,
    bytes_max: usize,
}

impl RecordingReservation {
    /// Creates an empty reservation that can grow to `bytes_max`.
    pub fn new(budget: Arc<Semaphore>, bytes_max: usize) -> RecordingReservation {
        RecordingReservation { budget, reserved_bytes: 0, bytes_max }
    }

    /// Reserves `bytes` more. If this returns `false`, the caller must abandon the recording.
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        let permits = u32::try_from(bytes).ok().filter(|_| self.reserved_bytes + bytes <= self.bytes_max);
        let Some(permit) = permits.and_then(|permits| self.budget.try_acquire_many(permits).ok()) else { return false };
        permit.forget();
        self.reserved_bytes += bytes;
        true
    }
}

impl Drop for RecordingReservation {
    fn drop(&mut self) {
        self.budget.add_permits(self.reserved_bytes);
    }
}

/// Replays a recording on behalf of the node in `work`, which is charged for the bytes sent.
pub fn replay(mut recording: ScanRecording, mut work: NodeWork) -> BoxStream<'static, ScanMessage> {
    for result in recording.iter_mut().flatten() {
        (result.node, result.access) = (work.node.clone(), ZoneAccess::Cache);
        (result.cpu, result.bytes_scanned) = (Duration::ZERO, 0);
        work.bytes_sent += result.payload.bytes_sent();
    }
    let done = ScanMessage::Done { work, skipped: Vec::new(), load: None };
    stream::iter(recording.into_iter().map(ScanMessage::Zones).chain([done])).boxed()
}

/// Passes `messages` through and caches them if the scan completes successfully.
pub fn record(
    messages: BoxStream<'static, ScanMessage>,
    cache: Arc<dyn ScanCache>,
    partitions: Vec<PartitionId>,
    scan: Arc<ZoneScan>,
) -> BoxStream<'static, ScanMessage> {
    let mut recording = Some((ScanRecording::new(), cache.reservation()));
    let observe = move |message: &ScanMessage| match (message, recording.take()) {
        (ScanMessage::Zones(zones), Some((mut recorded, mut reservation))) => {
            let bytes = zones.iter().map(|zone| zone.payload.bytes_sent() as usize + size_of::<ZoneResult>()).sum();
            recorded.push(zones.clone());
            recording = reservation.try_grow(bytes).then_some((recorded, reservation));
        }
        (ScanMessage::Done { skipped, .. }, Some((recorded, _))) if skipped.is_empty() => {
            Arc::clone(&cache).insert(&partitions, &scan, recorded);
        }
        _ => {}
    };
    messages.inspect(observe).boxed()
}

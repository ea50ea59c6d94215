//! Scans that were done before, by this node or another of its host: what they gave is sent again, and no row is looked
//! at. The reader accepts it zone by zone like anything else.
//!
//! Only a scan that answered for every zone of its partitions is kept.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use overlay_core::PartitionId;
use overlay_core::api::response::NodeWork;
use tokio::sync::Semaphore;

use crate::message::{How, ScanMessage, ZoneAnswer, ZoneScan};

/// The zones of each message of a scan.
pub type ScanRecording = Vec<Vec<ZoneAnswer>>;

/// Where they are kept. Implemented in `node`.
pub trait ScanCache: Send + Sync {
    /// What just these partitions gave.
    fn get(&self, partitions: &[PartitionId], scan: &ZoneScan) -> Option<ScanRecording>;

    /// Keeps it, soon, if there is room.
    fn keep(self: Arc<Self>, partitions: &[PartitionId], scan: &ZoneScan, recording: ScanRecording);

    /// For one more recording.
    fn room(&self) -> RecordingRoom;
}

/// Memory for rows that are held until it is known whether they are all. It is given back when this is dropped.
pub struct RecordingRoom {
    /// Bytes, of all recordings of a node.
    shared: Arc<Semaphore>,
    taken: usize,
    bytes_max: usize,
}

impl RecordingRoom {
    /// Nothing is taken yet.
    pub fn new(shared: Arc<Semaphore>, bytes_max: usize) -> RecordingRoom {
        RecordingRoom { shared, taken: 0, bytes_max }
    }

    /// Whether there are so many bytes more; if not, the recording is to be given up.
    pub fn take(&mut self, bytes: usize) -> bool {
        let wanted = u32::try_from(bytes).ok().filter(|_| self.taken + bytes <= self.bytes_max);
        let Some(permit) = wanted.and_then(|wanted| self.shared.try_acquire_many(wanted).ok()) else { return false };
        permit.forget();
        self.taken += bytes;
        true
    }
}

impl Drop for RecordingRoom {
    fn drop(&mut self) {
        self.shared.add_permits(self.taken);
    }
}

/// The messages once more, as those of the node whose account `work` is; it is billed for sending them.
pub fn replay(mut recording: ScanRecording, mut work: NodeWork) -> BoxStream<'static, ScanMessage> {
    for answer in recording.iter_mut().flatten() {
        (answer.node, answer.how) = (work.node.clone(), How::Cache);
        (answer.cpu, answer.bytes_scanned) = (Duration::ZERO, 0);
        work.bytes_sent += answer.payload.bytes_sent();
    }
    let done = ScanMessage::Done { work, skipped: Vec::new(), load: None };
    stream::iter(recording.into_iter().map(ScanMessage::Zones).chain([done])).boxed()
}

/// The same messages, which are kept if they end well.
pub fn record(
    messages: BoxStream<'static, ScanMessage>,
    cache: Arc<dyn ScanCache>,
    partitions: Vec<PartitionId>,
    scan: Arc<ZoneScan>,
) -> BoxStream<'static, ScanMessage> {
    let mut recording = Some((ScanRecording::new(), cache.room()));
    let note = move |message: &ScanMessage| match (message, recording.take()) {
        (ScanMessage::Zones(zones), Some((mut so_far, mut room))) => {
            let bytes = zones.iter().map(|zone| zone.payload.bytes_sent() as usize + size_of::<ZoneAnswer>()).sum();
            so_far.push(zones.clone());
            recording = room.take(bytes).then_some((so_far, room));
        }
        (ScanMessage::Done { skipped, .. }, Some((whole, _))) if skipped.is_empty() => {
            Arc::clone(&cache).keep(&partitions, &scan, whole);
        }
        _ => {}
    };
    messages.inspect(note).boxed()
}

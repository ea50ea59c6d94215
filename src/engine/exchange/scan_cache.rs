//! Scans that were done before, by this node or another of its host: what they gave is sent again, and no row is looked
//! at. The reader accepts it zone by zone like anything else.
//!
//! Only a scan that answered for every zone of its partitions is kept.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use overlay_ingest::PartitionId;

use crate::api::answer::NodeWork;
use crate::engine::message::{How, ScanMessage, ZoneAnswer, ZoneScan};

/// The zones of each message of a scan.
pub type ScanRecording = Vec<Vec<ZoneAnswer>>;

/// Where they are kept. Implemented in `node`.
pub trait ScanCache: Send + Sync {
    /// What just these partitions gave.
    fn get(&self, partitions: &[PartitionId], scan: &ZoneScan) -> Option<ScanRecording>;

    /// Keeps it, soon, if there is room.
    fn keep(self: Arc<Self>, partitions: &[PartitionId], scan: &ZoneScan, recording: ScanRecording);

    /// More is not kept of one scan.
    fn entry_bytes_max(&self) -> u64;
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
    let (mut recording, mut bytes) = (Some(ScanRecording::new()), 0);
    let note = move |message: &ScanMessage| match (message, recording.take()) {
        (ScanMessage::Zones(zones), Some(mut so_far)) => {
            bytes += zones.iter().map(|zone| zone.payload.bytes_sent() + size_of::<ZoneAnswer>() as u64).sum::<u64>();
            so_far.push(zones.clone());
            recording = (bytes <= cache.entry_bytes_max()).then_some(so_far);
        }
        (ScanMessage::Done { skipped, .. }, Some(whole)) if skipped.is_empty() => {
            Arc::clone(&cache).keep(&partitions, &scan, whole);
        }
        _ => {}
    };
    messages.inspect(note).boxed()
}

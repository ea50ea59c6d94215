//! Records when each scan of a query was requested and when its messages arrived, so that a client can watch it run.

use overlay_cluster::routing::path::Path;
use overlay_core::api::response::NodeWork;
use overlay_core::api::snapshot::Shuffle;
use overlay_core::moment::Moment;
use parking_lot::Mutex;

/// The maximum number of scans recorded per query.
pub const SCANS_MAX: usize = 128;

/// The maximum number of shuffles recorded per query: all pairs of six nodes.
pub const SHUFFLES_MAX: usize = 30;

/// The scans of one query, in the order of their requests. A retry is a new scan.
#[derive(Debug, Default)]
pub struct Timeline {
    spans: Mutex<Vec<ScanSpan>>,
    shuffles: Mutex<Vec<Shuffle>>,
}

/// One scan on one node, timed by the reader's clock.
#[derive(Debug, Clone)]
pub struct ScanSpan {
    pub requested_at: Moment,
    pub last_message_at: Moment,
    /// The work reported so far.
    pub work: NodeWork,
}

impl Timeline {
    /// Adds a scan at the end of `path` and returns its index, or `None` if the timeline is full.
    pub fn begin(&self, path: &Path, now: Moment) -> Option<usize> {
        let mut spans = self.spans.lock();
        (spans.len() < SCANS_MAX).then(|| {
            let work = NodeWork::new(path.destination().clone(), path.nodes().to_vec());
            spans.push(ScanSpan { requested_at: now, last_message_at: now, work });
            spans.len() - 1
        })
    }

    /// Records a message of a scan, with the node's total work if the message changed it.
    pub fn record(&self, index: usize, total: Option<&NodeWork>, now: Moment) {
        let span = &mut self.spans.lock()[index];
        span.last_message_at = now;
        if let Some(total) = total {
            let work = &mut span.work;
            (work.cpu, work.rows_scanned) = (total.cpu, total.rows_scanned);
            (work.bytes_scanned, work.bytes_sent) = (total.bytes_scanned, total.bytes_sent);
        }
    }

    /// Records the bytes that one node has sent to another so far. Only the largest shuffles are retained.
    pub fn record_shuffle(&self, shuffle: Shuffle) {
        let mut shuffles = self.shuffles.lock();
        shuffles.retain(|other| (&other.from, &other.to) != (&shuffle.from, &shuffle.to));
        let position = shuffles.partition_point(|other| other.bytes >= shuffle.bytes);
        shuffles.insert(position, shuffle);
        shuffles.truncate(SHUFFLES_MAX);
    }

    /// Returns the shuffles so far, largest first.
    pub fn shuffles(&self) -> Vec<Shuffle> {
        self.shuffles.lock().clone()
    }

    /// Returns the scans so far.
    pub fn spans(&self) -> Vec<ScanSpan> {
        self.spans.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retains_the_latest_totals_of_the_largest_shuffles() {
        let timeline = Timeline::default();
        for (node, bytes) in (0..=30).zip(0..).chain([(30, 99)]) {
            timeline.record_shuffle(Shuffle { from: "A".into(), to: format!("N{node}").as_str().into(), bytes });
        }
        assert!(timeline.shuffles().iter().map(|shuffle| shuffle.bytes).eq((1..30).chain([99]).rev()));
    }
}

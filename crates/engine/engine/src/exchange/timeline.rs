//! Records when each scan of a query was requested and how it ended, so that a client can watch it run.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_cluster::routing::path::Path;
use overlay_core::NodeId;
use overlay_core::api::response::NodeWork;
use overlay_core::api::snapshot::{CoverageDetail, ScanOutcome, Shuffle};
use overlay_core::moment::Moment;
use parking_lot::Mutex;

/// The maximum number of scans recorded per query.
pub const SCANS_MAX: usize = 128;

/// The maximum number of shuffles recorded per query: all pairs of six nodes.
pub const SHUFFLES_MAX: usize = 30;

/// The maximum number of missing partitions recorded per query.
pub const GAPS_MAX: usize = 20;

/// The maximum length of the cause of a scan's failure. The Leader retains the timelines of many queries.
const CAUSE_CHARS_MAX: usize = 200;

/// The scans of one query, in the order of their requests. A retry is a new scan.
#[derive(Debug, Default)]
pub struct Timeline {
    spans: Mutex<Vec<ScanSpan>>,
    shuffles: Mutex<Vec<Shuffle>>,
    failed_read: Mutex<Option<CoverageDetail>>,
}

/// One scan on one node, timed by the reader's clock.
#[derive(Debug, Clone)]
pub struct ScanSpan {
    pub requested_at: Moment,
    /// The time at which the scan ended, or of its latest message if it is running.
    pub updated_at: Moment,
    /// The work reported so far.
    pub work: NodeWork,
    /// Whether any results have arrived.
    pub has_responded: bool,
    pub outcome: ScanOutcome,
    /// Set if the scan failed or timed out.
    pub fault: Option<ScanFault>,
    /// The indices of the scans that requested this one's missing partitions again.
    pub replaced_by: Vec<usize>,
}

/// The place and the cause of a scan's failure.
#[derive(Debug, Clone)]
pub struct ScanFault {
    /// The scan's route, up to the node at fault.
    pub route: Vec<NodeId>,
    pub cause: String,
}

impl Timeline {
    /// Adds a scan at the end of `path` and returns its index, or `None` if the timeline is full.
    pub fn begin(&self, path: &Path, now: Moment) -> Option<usize> {
        let mut spans = self.spans.lock();
        (spans.len() < SCANS_MAX).then(|| {
            let work = NodeWork::new(path.destination().clone(), path.nodes().to_vec());
            spans.push(ScanSpan {
                requested_at: now,
                updated_at: now,
                work,
                has_responded: false,
                outcome: ScanOutcome::Running,
                fault: None,
                replaced_by: Vec::new(),
            });
            spans.len() - 1
        })
    }

    /// Records a message of a scan, with the node's total work.
    pub fn record(&self, index: usize, total: &NodeWork, now: Moment) {
        let span = &mut self.spans.lock()[index];
        span.updated_at = now;
        span.has_responded = true;
        let work = &mut span.work;
        (work.cpu, work.rows_scanned) = (total.cpu, total.rows_scanned);
        (work.bytes_scanned, work.bytes_sent) = (total.bytes_scanned, total.bytes_sent);
    }

    /// Records that a scan was answered or cancelled, unless it has ended already.
    pub fn end(&self, index: usize, outcome: ScanOutcome, now: Moment) {
        let span = &mut self.spans.lock()[index];
        if span.outcome == ScanOutcome::Running {
            span.outcome = outcome;
            span.updated_at = now;
        }
    }

    /// Records that a scan failed or timed out at the last node of `route`, unless it has an earlier fault. This
    /// overrides an answer, which may turn out to be corrupt.
    pub fn fail(&self, index: usize, outcome: ScanOutcome, route: &[NodeId], cause: &str, now: Moment) {
        let span = &mut self.spans.lock()[index];
        if span.fault.is_none() {
            span.fault =
                Some(ScanFault { route: route.to_vec(), cause: cause.chars().take(CAUSE_CHARS_MAX).collect() });
            span.outcome = outcome;
            span.updated_at = now;
        }
    }

    /// Returns whether a scan has yet to end.
    pub fn is_running(&self, index: usize) -> bool {
        self.spans.lock()[index].outcome == ScanOutcome::Running
    }

    /// Records that the scan `retry` requests partitions that the scan `index` did not deliver.
    pub fn record_retry(&self, index: usize, retry: usize) {
        let replaced_by = &mut self.spans.lock()[index].replaced_by;
        if !replaced_by.contains(&retry) {
            replaced_by.push(retry);
        }
    }

    /// Names each node at fault in a scan that was retried, with the longest time that such a scan took. Returns `None`
    /// if no scan was retried.
    pub fn describe_retries(&self) -> Option<String> {
        let mut waits = BTreeMap::<NodeId, Duration>::new();
        for span in self.spans.lock().iter().filter(|span| !span.replaced_by.is_empty()) {
            let Some(node) = span.fault.as_ref().and_then(|fault| fault.route.last()) else { continue };
            let wait = waits.entry(node.clone()).or_default();
            *wait = span.updated_at.since(span.requested_at).max(*wait);
        }
        if waits.is_empty() {
            return None;
        }
        let failures = waits.iter().map(|(node, wait)| format!("at {node} after {:.3} s", wait.as_secs_f64()));
        Some(format!("scans that failed {}", failures.collect::<Vec<_>>().join(", ")))
    }

    /// Records the coverage of a leaf that fails for missing partitions. Only the first is retained.
    pub fn record_failed_read(&self, coverage: CoverageDetail) {
        self.failed_read.lock().get_or_insert(coverage);
    }

    /// Returns the coverage of the first leaf that failed for missing partitions.
    pub fn failed_read(&self) -> Option<CoverageDetail> {
        self.failed_read.lock().clone()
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
    fn describes_the_longest_retried_scan_of_each_node() {
        let at = |ms| Moment::after(Duration::from_millis(ms));
        let timeline = Timeline::default();
        let begin = |node: &str| timeline.begin(&Path::single(node.into()), at(100)).unwrap();
        let fail = |node: &str, ms| {
            let index = begin(node);
            timeline.fail(index, ScanOutcome::TimedOut, &["A".into(), node.into()], "silent", at(ms));
            index
        };
        fail("F", 900);
        assert_eq!(timeline.describe_retries(), None);
        for (node, ms) in [("D", 5100), ("D", 300), ("C", 102)] {
            let failed = fail(node, ms);
            timeline.record_retry(failed, begin("E"));
        }
        let expected = "scans that failed at C after 0.002 s, at D after 5.000 s";
        assert_eq!(timeline.describe_retries().as_deref(), Some(expected));
    }

    #[test]
    fn retains_the_latest_totals_of_the_largest_shuffles() {
        let timeline = Timeline::default();
        for (node, bytes) in (0..=30).zip(0..).chain([(30, 99)]) {
            timeline.record_shuffle(Shuffle { from: "A".into(), to: format!("N{node}").as_str().into(), bytes });
        }
        assert!(timeline.shuffles().iter().map(|shuffle| shuffle.bytes).eq((1..30).chain([99]).rev()));
    }
}

//! Records a reader's scans in the query's timeline. Nothing here affects the result or the retries.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_cluster::routing::assignment::ScanOrder;
use overlay_core::api::response::{MissingPartition, NodeWork};
use overlay_core::api::snapshot::{CoverageDetail, ScanOutcome};
use overlay_core::moment::Moment;
use overlay_core::{NodeId, PartitionId};
use overlay_scheduler::cancellation::CancelReason;

use super::{LeafSpec, OVERDUE, QueryContext, UnreadPartition};
use crate::exchange::coverage::PartitionOutcome;
use crate::exchange::timeline::{GAPS_MAX, Timeline};
use crate::message::BranchFailure;

/// The scans of one reader. Within an attempt, a scan is identified by its route.
pub(super) struct Progress {
    context: Arc<QueryContext>,
    /// The index in the timeline of each scan of the current attempt.
    scans: BTreeMap<Vec<NodeId>, usize>,
    /// For each partition that awaits a retry, the index of the scan that did not deliver it.
    missed: BTreeMap<PartitionId, usize>,
}

impl Progress {
    pub fn new(context: Arc<QueryContext>) -> Progress {
        Progress { context, scans: BTreeMap::new(), missed: BTreeMap::new() }
    }

    /// Adds a scan, and links it to the scans that it replaces.
    pub fn begin(&mut self, order: &ScanOrder, now: Moment) {
        let timeline = &self.context.coverage.timeline;
        let Some(index) = timeline.begin(&order.path, now) else { return };
        self.scans.insert(order.path.nodes().to_vec(), index);
        for replaced in order.partitions.iter().filter_map(|id| self.missed.remove(id)) {
            timeline.record_retry(replaced, index);
        }
    }

    /// Records the total work of the scan on `route`.
    pub fn record(&self, route: &[NodeId], total: &NodeWork) {
        if let Some(index) = self.scans.get(route) {
            self.timeline().record(*index, total, self.now());
        }
    }

    /// Records that the scan on `route` has sent its final message.
    pub fn answer(&self, route: &[NodeId]) {
        if let Some(index) = self.scans.get(route) {
            self.timeline().end(*index, ScanOutcome::Answered, self.now());
        }
    }

    /// Fails the scan of the node at fault, and those on `routes`, which were to deliver the branch's partitions. A
    /// scan that was answered before its branch failed is unaffected.
    pub fn fail_branch<'a>(&self, failure: &'a BranchFailure, routes: impl Iterator<Item = &'a [NodeId]>) {
        let outcome = if failure.is_timeout { ScanOutcome::TimedOut } else { ScanOutcome::Failed };
        let own_route = failure.partitions.is_empty().then_some(failure.route.as_slice());
        for index in routes.chain(own_route).filter_map(|route| self.scans.get(route)) {
            if self.timeline().is_running(*index) {
                self.timeline().fail(*index, outcome, &failure.route, &failure.message, self.now());
            }
        }
    }

    /// Records that the scan on `route` has ended without delivering a partition.
    pub fn miss(&mut self, id: PartitionId, route: &[NodeId], cause: &str) {
        if let Some(&index) = self.scans.get(route) {
            self.timeline().fail(index, ScanOutcome::Failed, route, cause, self.now());
            self.missed.insert(id, index);
        }
    }

    /// Ends the current attempt. Scans that are still running are cancelled, or time out if the deadline has passed.
    pub fn stop(&mut self) {
        let is_overdue = self.context.cancel_token.reason() == Some(CancelReason::Deadline);
        for (route, index) in std::mem::take(&mut self.scans) {
            if is_overdue && self.timeline().is_running(index) {
                self.timeline().fail(index, ScanOutcome::TimedOut, &route, OVERDUE, self.now());
            } else {
                self.timeline().end(index, ScanOutcome::Cancelled, self.now());
            }
        }
    }

    /// Records the coverage of a leaf that fails because it has not received the partitions in `missing`.
    pub fn fail_read(&self, spec: &LeafSpec, missing: &[UnreadPartition]) {
        let pruned = self.context.coverage.leaves().get(&spec.scan.leaf).map_or(0, |report| {
            report.outcomes.values().filter(|outcome| **outcome == PartitionOutcome::Pruned).count()
        });
        let gaps = missing.iter().take(GAPS_MAX).map(|UnreadPartition { id, dates, gap }| MissingPartition {
            date: dates.clone(),
            partition: id.to_string(),
            node: gap.node.clone(),
            route: gap.route.clone(),
            code: gap.code.name().to_owned(),
            message: gap.message.clone(),
        });
        self.timeline().record_failed_read(CoverageDetail {
            partitions: (spec.partitions.len() + pruned) as u64,
            answered: spec.partitions.len().saturating_sub(missing.len()) as u64,
            pruned: pruned as u64,
            not_needed: 0,
            missing: missing.len() as u64,
            gaps: gaps.collect(),
        });
    }

    fn timeline(&self) -> &Timeline {
        &self.context.coverage.timeline
    }

    fn now(&self) -> Moment {
        (self.context.relay.clock)()
    }
}

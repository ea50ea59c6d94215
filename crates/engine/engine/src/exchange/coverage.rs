//! Records the outcome of every partition in each leaf: answered, pruned, not needed or missing.
//!
//! The caller that runs a plan (the Leader, `--local` or a test) supplies the sink and uses it to check that the result
//! is complete. The sink has no effect on forwarding or retries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_cluster::routing::TableId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::response::NodeWork;
use overlay_core::{Date, NodeId, PartitionId};
use parking_lot::Mutex;

use super::timeline::Timeline;
use crate::message::{BranchFailure, ZoneAccess};

/// The outcome of one partition in one leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartitionOutcome {
    /// Every zone was accepted. `rows` was counted from the batches during the scan.
    Answered { rows: u64, access: ZoneAccess },
    /// The partition contributed rows, and the query finished without its remaining zones. Valid only if the leaf may
    /// stop early.
    PartlyRead,
    /// The partition's statistics show that no row can match.
    Pruned,
    /// The query finished before it needed this partition.
    NotNeeded,
    /// Some or all of the partition's zones were not received.
    Missing(Gap),
}

/// The reason that a partition is missing, as reported by the last attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The node from which the partition was requested, or the last node that stored it.
    pub node: Option<NodeId>,
    /// The route from the reader to that node, as far as it is known.
    pub route: Vec<NodeId>,
    pub code: FailureKind,
    pub message: String,
}

impl Gap {
    /// Creates the gap caused by a failed branch.
    pub fn from_failure(failure: &BranchFailure) -> Gap {
        let BranchFailure { node, route, code, message, .. } = failure;
        Gap { node: Some(node.clone()), route: route.clone(), code: *code, message: message.clone() }
    }
}

/// The way in which a leaf's execution ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeafEnd {
    /// Planned, but never executed.
    NotExecuted,
    /// Every assigned partition has an outcome.
    Completed,
    /// The consumer stopped reading before the end.
    Dropped,
}

/// The coverage and resource usage of one leaf.
#[derive(Debug, Clone)]
pub struct LeafReport {
    /// The table that the leaf reads.
    pub table_id: TableId,
    /// Whether the leaf is below a limit, fetch or join that can finish early. Only such a leaf may leave data unread.
    pub may_stop_early: bool,
    pub end: LeafEnd,
    pub outcomes: BTreeMap<PartitionId, PartitionOutcome>,
    pub work: Vec<NodeWork>,
}

/// Collects the reports of a query's leaves.
#[derive(Debug, Default)]
pub struct CoverageSink {
    /// The progress of the scans, which can be read while they run.
    pub timeline: Arc<Timeline>,
    leaves: Mutex<BTreeMap<u32, LeafReport>>,
    /// For each leaf, the days that match its filter but are assigned to no node.
    unassigned_days: Mutex<BTreeMap<u32, BTreeSet<Date>>>,
    /// For each leaf that has completed, the partitions that it scanned without finding a row, in ascending order.
    empty_partitions: Mutex<BTreeMap<u32, Vec<PartitionId>>>,
}

impl CoverageSink {
    /// Records that a planned leaf needs `days`, which have no partitions.
    pub fn record_unassigned_days(&self, leaf: u32, days: BTreeSet<Date>) {
        if !days.is_empty() {
            self.unassigned_days.lock().insert(leaf, days);
        }
    }

    /// Returns the unassigned days that the leaves of the final plan need.
    pub fn unassigned_days(&self) -> BTreeSet<(TableId, Date)> {
        let unassigned = self.unassigned_days.lock();
        if unassigned.is_empty() {
            return BTreeSet::new();
        }
        let leaves = self.leaves.lock();
        unassigned
            .iter()
            .filter_map(|(leaf, days)| Some((leaves.get(leaf)?.table_id, days)))
            .flat_map(|(table_id, days)| days.iter().map(move |date| (table_id, *date)))
            .collect()
    }

    /// Registers a leaf of the final plan before execution. `pruned` lists the partitions excluded by statistics.
    pub fn register_leaf(&self, leaf: u32, table_id: TableId, may_stop_early: bool, pruned: &[PartitionId]) {
        let outcomes = pruned.iter().map(|id| (*id, PartitionOutcome::Pruned)).collect();
        let report = LeafReport { table_id, may_stop_early, end: LeafEnd::NotExecuted, outcomes, work: Vec::new() };
        self.leaves.lock().insert(leaf, report);
    }

    /// Records the end of a leaf's execution. Gaps from earlier executions of the same leaf are retained.
    pub fn finish_leaf(
        &self,
        leaf: u32,
        end: LeafEnd,
        mut outcomes: BTreeMap<PartitionId, PartitionOutcome>,
        work: Vec<NodeWork>,
    ) {
        let mut leaves = self.leaves.lock();
        let Some(report) = leaves.get_mut(&leaf) else { return };
        report.end = if report.end == LeafEnd::Dropped { LeafEnd::Dropped } else { end };
        // The common case, in which merging need not search for each partition.
        if report.outcomes.values().all(|outcome| *outcome == PartitionOutcome::Pruned) && !report.may_stop_early {
            report.outcomes.append(&mut outcomes);
        }
        for (id, outcome) in outcomes {
            let keep_existing = match report.outcomes.get(&id) {
                Some(PartitionOutcome::Missing(_)) => true,
                // An earlier execution may have returned rows of this partition.
                Some(_) => report.may_stop_early && outcome == PartitionOutcome::NotNeeded,
                None => false,
            };
            if !keep_existing {
                report.outcomes.insert(id, outcome);
            }
        }
        report.work.extend(work);
    }

    /// Records the partitions that a leaf has scanned completely without finding a row, in ascending order.
    pub fn record_empty_partitions(&self, leaf: u32, ids: Vec<PartitionId>) {
        self.empty_partitions.lock().insert(leaf, ids);
    }

    /// Returns the partitions that are known to have contributed no row to any leaf.
    pub fn partitions_without_rows(&self) -> BTreeSet<PartitionId> {
        let empty_partitions = self.empty_partitions.lock();
        let mut verdicts = BTreeMap::new();
        for (leaf, report) in self.leaves.lock().iter() {
            let empty = empty_partitions.get(leaf).map_or(&[][..], Vec::as_slice);
            for (id, outcome) in &report.outcomes {
                let is_empty = *outcome == PartitionOutcome::Pruned || empty.binary_search(id).is_ok();
                *verdicts.entry(*id).or_insert(true) &= is_empty;
            }
        }
        verdicts.into_iter().filter_map(|(id, is_empty)| is_empty.then_some(id)).collect()
    }

    /// Returns whether any leaf continued despite a missing partition.
    pub fn has_gaps(&self) -> bool {
        let is_missing = |outcome: &PartitionOutcome| matches!(outcome, PartitionOutcome::Missing(_));
        self.leaves.lock().values().any(|leaf| leaf.outcomes.values().any(is_missing))
    }

    /// Returns the tables that the leaves of the final plan read.
    pub fn table_ids(&self) -> BTreeSet<TableId> {
        self.leaves.lock().values().map(|leaf| leaf.table_id).collect()
    }

    /// Returns the current reports by leaf id.
    pub fn leaves(&self) -> BTreeMap<u32, LeafReport> {
        self.leaves.lock().clone()
    }

    /// Returns the work that nodes performed for the finished leaves.
    pub fn work(&self) -> Vec<NodeWork> {
        self.leaves.lock().values().flat_map(|leaf| leaf.work.iter().cloned()).collect()
    }
}

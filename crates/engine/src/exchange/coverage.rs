//! What became of every partition of a leaf's table: answered, pruned, not needed or missing.
//!
//! The sink is passed in, so that whoever runs a plan (the Leader, `--local`, a test) can judge the answer by it. It
//! decides nothing about forwarding or retry.

use std::collections::{BTreeMap, BTreeSet};

use overlay_cluster::routing::DatasetId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::response::NodeWork;
use overlay_core::{Date, NodeId, PartitionId};
use parking_lot::Mutex;

use crate::message::{BranchFailure, How};

/// What became of one partition in one leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartitionOutcome {
    /// Every zone was accepted; the rows were counted from the batches when they were scanned.
    Answered { rows: u64, how: How },
    /// It contributed rows, and the query finished without its remaining zones. Valid only if the leaf may stop early.
    PartlyRead,
    /// Its statistics show that no row can match.
    Pruned,
    /// The query had all it needed before.
    NotNeeded,
    /// Nobody gave all of it.
    Missing(Gap),
}

/// Why a partition is missing, in the words of the last that tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The node that was asked for it, or that last held it.
    pub node: Option<NodeId>,
    /// From the reader to that node, as far as it was known.
    pub route: Vec<NodeId>,
    pub code: FailureKind,
    pub message: String,
}

impl Gap {
    /// The gap that a failed branch left.
    pub fn from_failure(failure: &BranchFailure) -> Gap {
        Gap {
            node: Some(failure.node.clone()),
            route: failure.route.clone(),
            code: failure.code,
            message: failure.message.clone(),
        }
    }
}

/// How a leaf came to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeafEnd {
    /// Planned, but never executed.
    NotExecuted,
    /// Every assigned partition has an outcome.
    Ended,
    /// Whoever read it stopped reading.
    Dropped,
}

/// What one leaf of the plan did.
#[derive(Debug, Clone)]
pub struct LeafReport {
    /// Whose table it reads.
    pub dataset: DatasetId,
    /// Below a limit, a fetch or a join that can be satisfied early: only then may it leave something unread.
    pub may_stop: bool,
    pub end: LeafEnd,
    pub outcomes: BTreeMap<PartitionId, PartitionOutcome>,
    pub work: Vec<NodeWork>,
}

/// Collects the reports of a query's leaves.
#[derive(Debug, Default)]
pub struct CoverageSink {
    leaves: Mutex<BTreeMap<u32, LeafReport>>,
    /// The days that a leaf would read if there were partitions of them.
    lacking: Mutex<BTreeMap<u32, BTreeSet<Date>>>,
}

impl CoverageSink {
    /// A leaf was planned that would read these days, of which there are no partitions.
    pub fn lacks(&self, leaf: u32, days: BTreeSet<Date>) {
        if !days.is_empty() {
            self.lacking.lock().insert(leaf, days);
        }
    }

    /// The days that the leaves of the final plan lack.
    pub fn lacking(&self) -> BTreeSet<(DatasetId, Date)> {
        let lacking = self.lacking.lock();
        if lacking.is_empty() {
            return BTreeSet::new();
        }
        let leaves = self.leaves.lock();
        lacking
            .iter()
            .filter_map(|(leaf, days)| Some((leaves.get(leaf)?.dataset, days)))
            .flat_map(|(dataset, days)| days.iter().map(move |date| (dataset, *date)))
            .collect()
    }

    /// A leaf of the final plan, before anything runs; `pruned` are the partitions its statistics ruled out.
    pub fn planned(&self, leaf: u32, dataset: DatasetId, may_stop: bool, pruned: &[PartitionId]) {
        let outcomes = pruned.iter().map(|id| (*id, PartitionOutcome::Pruned)).collect();
        let report = LeafReport { dataset, may_stop, end: LeafEnd::NotExecuted, outcomes, work: Vec::new() };
        self.leaves.lock().insert(leaf, report);
    }

    /// A leaf came to its end. A gap from an earlier execution of the same leaf is kept.
    pub fn ended(
        &self,
        leaf: u32,
        end: LeafEnd,
        outcomes: BTreeMap<PartitionId, PartitionOutcome>,
        work: Vec<NodeWork>,
    ) {
        let mut leaves = self.leaves.lock();
        let Some(report) = leaves.get_mut(&leaf) else { return };
        report.end = if report.end == LeafEnd::Dropped { LeafEnd::Dropped } else { end };
        for (id, outcome) in outcomes {
            let keeps_known = match report.outcomes.get(&id) {
                Some(PartitionOutcome::Missing(_)) => true,
                // An earlier execution may have returned rows of this partition.
                Some(_) => report.may_stop && outcome == PartitionOutcome::NotNeeded,
                None => false,
            };
            if !keeps_known {
                report.outcomes.insert(id, outcome);
            }
        }
        report.work.extend(work);
    }

    /// Whether any leaf has gone on over a missing partition.
    pub fn has_gaps(&self) -> bool {
        let leaves = self.leaves.lock();
        leaves
            .values()
            .any(|leaf| leaf.outcomes.values().any(|outcome| matches!(outcome, PartitionOutcome::Missing(_))))
    }

    /// Returns the datasets that the leaves of the final plan read.
    pub fn datasets(&self) -> BTreeSet<DatasetId> {
        self.leaves.lock().values().map(|leaf| leaf.dataset).collect()
    }

    /// The reports so far, by leaf.
    pub fn leaves(&self) -> BTreeMap<u32, LeafReport> {
        self.leaves.lock().clone()
    }

    /// What nodes did for the leaves that have ended.
    pub fn work(&self) -> Vec<NodeWork> {
        self.leaves.lock().values().flat_map(|leaf| leaf.work.iter().cloned()).collect()
    }
}

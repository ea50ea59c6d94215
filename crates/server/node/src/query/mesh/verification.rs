//! Checks the workers' reports against each other and against the assignment.
//!
//! The coverage check of the tree is not enough. It takes a partition without an outcome for one that a join did not
//! need, and it accepts a partition twice.

use std::collections::BTreeMap;

use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::coverage::PartitionOutcome;

use super::messages::{ReadPartition, Report};
use super::stages::Assignment;

/// Returns the outcomes of each distributed leaf, given the report of each worker.
///
/// # Errors
/// `COVERAGE_VIOLATION` if a report is missing, if it omits, repeats or adds a partition, or if a stream
/// ended with other rows than its producer sent.
pub fn verify(
    workers: &[NodeId],
    assignment: &Assignment,
    reports: &[Report],
) -> Result<BTreeMap<u32, BTreeMap<PartitionId, PartitionOutcome>>, Failure> {
    let mut leaves: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (worker, node) in workers.iter().enumerate() {
        let violation = |problem: String| {
            Failure::new(Reason::CoverageViolation, format!("COVERAGE_VIOLATION: {node} {problem}")).with_node(node)
        };
        let report = reports.get(worker).ok_or_else(|| violation("has not reported".to_owned()))?;
        for (stream, rows) in &report.received {
            if reports.get(stream.worker).and_then(|producer| producer.sent.get(stream)) != Some(rows) {
                return Err(violation(format!("did not receive the rows that stage {} sent", stream.stage)));
            }
        }
        let mut reported: Vec<_> = report.partitions.iter().map(|partition| (partition.leaf, partition.id)).collect();
        reported.sort_unstable();
        let assigned = assignment.iter().flat_map(|(leaf, readers)| {
            readers.iter().filter(|(_, reader)| **reader == worker).map(|(id, _)| (*leaf, *id))
        });
        if !assigned.eq(reported) {
            return Err(violation("has not accounted for exactly the partitions that it was assigned".to_owned()));
        }
        for ReadPartition { leaf, id, outcome } in &report.partitions {
            leaves.entry(*leaf).or_default().insert(*id, outcome.clone());
        }
    }
    Ok(leaves)
}

#[cfg(test)]
mod tests {
    use super::super::messages::StreamId;
    use super::*;

    #[test]
    fn rejects_lost_and_repeated_rows() {
        let id = PartitionId { date: "20200810".parse().unwrap(), digest: 1 };
        let read = ReadPartition { leaf: 0, id, outcome: PartitionOutcome::PartlyRead };
        let stream = StreamId { stage: 1, worker: 0, output: 1 };
        let is_accepted = |change: &dyn Fn(&mut Vec<Report>)| {
            let producer = Report { partitions: vec![read.clone()], sent: [(stream, 7)].into(), ..Report::default() };
            let mut reports = vec![producer, Report { received: [(stream, 7)].into(), ..Report::default() }];
            change(&mut reports);
            verify(&["A".into(), "B".into()], &[(0, [(id, 0)].into())].into(), &reports).is_ok()
        };
        assert!(is_accepted(&|_| {}));
        assert!(is_accepted(&|reports| reports[1].received.clear()), "a consumer may stop early");
        assert!(!is_accepted(&|reports| reports.truncate(1)));
        assert!(!is_accepted(&|reports| reports[0].partitions.push(read.clone())));
        assert!(!is_accepted(&|reports| reports[0].partitions.clear()));
        assert!(!is_accepted(&|reports| reports[1].partitions = std::mem::take(&mut reports[0].partitions)));
        assert!(!is_accepted(&|reports| reports[0].sent.clear()));
        assert!(!is_accepted(&|reports| reports[1].received = [(stream, 6)].into()));
    }
}

//! Verifies that a result accounts for all data.
//!
//! In every leaf, every partition of the pinned table must have an outcome that the plan allows. A partition that is
//! not accounted for fails the query.

use std::collections::BTreeMap;

use overlay_cluster::routing::TableId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::response::{CoverageSummary, MissingPartition, NodeWork};
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_core::table::Granularity;
use overlay_core::{NodeId, PartitionId, TableSchema};
use overlay_engine::exchange::coverage::{CoverageSink, Gap, LeafEnd, LeafReport, PartitionOutcome};

/// Verifies and summarizes the coverage of a query that finished without error.
///
/// `tables` is the query's catalog snapshot, indexed by [`TableId`]. `unreported_nodes` lists the members whose
/// partitions are unknown. Tables that the plan does not scan are ignored.
pub fn verify(
    sink: &CoverageSink,
    tables: &[PinnedTable],
    manifest_version: u128,
    unreported_nodes: Vec<NodeId>,
) -> Result<(CoverageSummary, Vec<NodeWork>), Failure> {
    let leaves = sink.leaves();
    // A partition counts with its worst outcome in any leaf. From worst to best: missing, answered, not needed, pruned.
    // The outcomes of a table are in the order of its partitions.
    let mut worst_outcomes: BTreeMap<TableId, Vec<&PartitionOutcome>> = BTreeMap::new();
    let mut work: Vec<NodeWork> = Vec::new();
    for (leaf, report) in &leaves {
        let worst = worst_outcomes.entry(report.table_id).or_default();
        let mut in_order = report.outcomes.iter();
        for (index, id) in partition_ids(report.table_id, tables).enumerate() {
            // A complete report needs no search.
            let next = in_order.next().filter(|(next_id, _)| **next_id == id).map(|(_, outcome)| outcome);
            let outcome = checked_outcome(*leaf, report, &id, next.or_else(|| report.outcomes.get(&id)))?;
            match worst.get_mut(index) {
                Some(current) if severity(outcome) > severity(current) => *current = outcome,
                Some(_) => {}
                None => worst.push(outcome),
            }
        }
        for node_work in &report.work {
            match work.iter_mut().find(|total| total.node == node_work.node && total.route == node_work.route) {
                Some(total) => {
                    total.cpu = total.cpu.saturating_add(node_work.cpu);
                    total.rows_scanned = total.rows_scanned.saturating_add(node_work.rows_scanned);
                    total.bytes_scanned = total.bytes_scanned.saturating_add(node_work.bytes_scanned);
                    total.bytes_sent = total.bytes_sent.saturating_add(node_work.bytes_sent);
                }
                None => work.push(node_work.clone()),
            }
        }
    }
    // A plan without leaves reads nothing. Report the partitions of the first table as not needed.
    if worst_outcomes.is_empty() {
        worst_outcomes.insert(TableId::default(), Vec::new());
    }
    let mut summary = CoverageSummary {
        manifest_version: format!("{manifest_version:032x}"),
        unannounced_nodes: unreported_nodes,
        ..CoverageSummary::default()
    };
    let tables_read =
        worst_outcomes.iter().filter_map(|(table_id, outcomes)| Some((table_id.get_in(tables)?, outcomes)));
    for (table, outcomes) in tables_read {
        for (index, partition) in table.partitions.iter().enumerate() {
            summary.partitions += 1;
            match outcomes.get(index) {
                Some(PartitionOutcome::Answered { .. } | PartitionOutcome::PartlyRead) => summary.answered += 1,
                Some(PartitionOutcome::Pruned) => summary.pruned += 1,
                Some(PartitionOutcome::Missing(gap)) => {
                    summary.gaps.push(missing_partition(partition, &table.schema, gap))
                }
                Some(PartitionOutcome::NotNeeded) | None => summary.not_needed += 1,
            }
        }
    }
    Ok((summary, work))
}

/// Returns the ids of a table's pinned partitions.
fn partition_ids(table_id: TableId, tables: &[PinnedTable]) -> impl Iterator<Item = PartitionId> {
    table_id.get_in(tables).into_iter().flat_map(|table| table.partitions.iter().map(|partition| partition.id))
}

/// Converts a gap to the form reported to clients. A month is written `YYYY-MM` and a year `YYYY`.
fn missing_partition(partition: &PinnedPartition, schema: &TableSchema, gap: &Gap) -> MissingPartition {
    let PinnedPartition { id, stats } = partition;
    let mut date = id.span_label(stats.as_ref(), schema);
    date.truncate(match schema.granularity.filter(|_| id.span(stats.as_ref(), schema).is_none()) {
        Some(Granularity::Year) => "YYYY".len(),
        Some(Granularity::Month) => "YYYY-MM".len(),
        _ => date.len(),
    });
    MissingPartition {
        date,
        partition: id.to_string(),
        node: gap.node.clone(),
        route: gap.route.clone(),
        code: gap.code.name().to_owned(),
        message: gap.message.clone(),
    }
}

fn checked_outcome<'a>(
    leaf: u32,
    report: &LeafReport,
    id: &PartitionId,
    outcome: Option<&'a PartitionOutcome>,
) -> Result<&'a PartitionOutcome, Failure> {
    if let Some(outcome) = outcome
        && (report.may_stop_early || !matches!(outcome, PartitionOutcome::NotNeeded | PartitionOutcome::PartlyRead))
    {
        return Ok(outcome);
    }
    if report.may_stop_early {
        return Ok(&PartitionOutcome::NotNeeded);
    }
    let leaf_state = match report.end {
        LeafEnd::NotExecuted => "was never executed",
        LeafEnd::Dropped => "was dropped before it finished",
        LeafEnd::Completed => "finished without reading all partitions",
    };
    let message = format!("COVERAGE_VIOLATION: leaf {leaf} {leaf_state}: partition {id} is not accounted for");
    Err(Failure::new(Reason::CoverageViolation, message))
}

fn severity(outcome: &PartitionOutcome) -> u8 {
    match outcome {
        PartitionOutcome::Pruned => 0,
        PartitionOutcome::NotNeeded => 1,
        PartitionOutcome::Answered { .. } | PartitionOutcome::PartlyRead => 2,
        PartitionOutcome::Missing(_) => 3,
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::Date;
    use overlay_core::api::reason::FailureKind;
    use overlay_engine::message::ZoneAccess;

    use super::*;

    fn id(day: u8) -> PartitionId {
        PartitionId { date: Date::new(2020, 8, day).unwrap(), digest: 0 }
    }

    const SECOND_TABLE: TableId = TableId(1);

    fn table(days: &[u8]) -> PinnedTable {
        PinnedTable::new(
            "observations",
            overlay_core::observations::table(),
            days.iter().map(|day| PinnedPartition { id: id(*day), stats: None }).collect(),
            [],
        )
    }

    fn answered(rows: u64) -> PartitionOutcome {
        PartitionOutcome::Answered { rows, access: ZoneAccess::Scanned }
    }

    fn check(
        may_stop: bool,
        end: Option<LeafEnd>,
        outcomes: &[(u8, PartitionOutcome)],
        expected: Result<(u64, u64, u64), &str>,
    ) {
        let sink = CoverageSink::default();
        sink.register_leaf(0, SECOND_TABLE, may_stop, &[id(3)]);
        if let Some(end) = end {
            let outcomes = outcomes.iter().map(|(day, outcome)| (id(*day), outcome.clone())).collect();
            sink.finish_leaf(0, end, outcomes, Vec::new());
        }
        // The first table is not read, so it is not counted.
        let verified = verify(&sink, &[table(&[4]), table(&[1, 2, 3])], 7, Vec::new());
        match (verified, expected) {
            (Ok((summary, _)), Ok((answered, pruned, not_needed))) => {
                assert_eq!((summary.answered, summary.pruned, summary.not_needed), (answered, pruned, not_needed));
            }
            (Err(failure), Err(expected_text)) => assert!(failure.message.contains(expected_text), "{failure}"),
            (verified, expected) => panic!("{verified:?}, expected {expected:?}"),
        }
    }

    #[test]
    fn every_partition_needs_an_outcome_that_the_plan_allows() {
        let both_answered = [(1, answered(5)), (2, answered(6))];
        check(false, Some(LeafEnd::Completed), &both_answered, Ok((2, 1, 0)));
        check(false, None, &[], Err("was never executed"));
        let partly_read = [(1, PartitionOutcome::PartlyRead)];
        check(true, Some(LeafEnd::Dropped), &partly_read, Ok((1, 1, 1)));
        check(false, Some(LeafEnd::Dropped), &partly_read, Err("was dropped before it finished: partition 20200801"));
        check(true, None, &[], Ok((0, 1, 2)));
        check(
            false,
            Some(LeafEnd::Dropped),
            &both_answered[..1],
            Err("was dropped before it finished: partition 20200802"),
        );
        check(true, Some(LeafEnd::Dropped), &both_answered[..1], Ok((1, 1, 1)));
        check(false, Some(LeafEnd::Completed), &both_answered[..1], Err("finished without reading all partitions"));
        check(
            false,
            Some(LeafEnd::Completed),
            &[(1, answered(5)), (2, PartitionOutcome::NotNeeded)],
            Err("finished without reading all partitions"),
        );
    }

    #[test]
    fn gap_in_one_leaf_makes_result_incomplete() {
        let gap = Gap { node: None, route: Vec::new(), code: FailureKind::Unavailable, message: "gone".into() };
        let sink = CoverageSink::default();
        for (leaf, outcome) in [(0, answered(1)), (1, PartitionOutcome::Missing(gap)), (2, answered(1))] {
            sink.register_leaf(leaf, SECOND_TABLE, false, &[]);
            sink.finish_leaf(leaf, LeafEnd::Completed, BTreeMap::from([(id(1), outcome)]), Vec::new());
        }
        let (summary, _) = verify(&sink, &[table(&[]), table(&[1])], 7, Vec::new()).unwrap();
        assert_eq!(summary.gaps.len(), 1);
        assert!(!summary.is_complete());
    }
}

//! Lets a log be closed although a partition that it updates is unavailable, so that the table can take further writes.
//!
//! The updates within the times of such partitions are *deferred*. They stay in the copies of the closed log, and the
//! table has a gap until the partitions return. Late rows within those times fail meanwhile, so applying the updates
//! later reverts no write. All times here are Unix seconds.

use std::time::Duration;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use arrow::error::ArrowError;
use overlay_cluster::tables::TablePartition;
use overlay_core::TableSchema;
use overlay_core::stats::{Bounds, unix_seconds};

use super::classify::check_teams;
use super::key_index::{ALL_TIMES, contains, keys, overlap};
use crate::write::writer::TableWriter;

/// How long a flush waits for a node that is up to serve a partition, as after a restart.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the partitions of a table that overlap one of `times`, and that cannot be rewritten now.
pub fn unavailable_partitions(writer: &TableWriter, table: &str, times: &[Bounds<i64>]) -> Vec<TablePartition> {
    let catalog = writer.current_catalog();
    let Some(version) = catalog.current_version(table) else { return Vec::new() };
    let teams_down = writer.node.membership.placement().teams_down();
    let mut unavailable = Vec::new();
    for partition in version.partitions.iter() {
        let own = partition_times(&version.schema, partition);
        if times.iter().any(|times| overlap(*times, own))
            && (!writer.has_intact_partition(&partition.metadata.id)
                || check_teams(&teams_down, [own.min].iter()).is_err())
        {
            unavailable.push(partition.clone());
        }
    }
    unavailable
}

/// Returns the times within which updates with these `times` must be deferred, if there are any.
pub async fn times_to_defer(
    writer: &TableWriter,
    table: &str,
    schema: &TableSchema,
    times: &[Bounds<i64>],
) -> Option<Bounds<i64>> {
    let membership = &writer.node.membership;
    let deadline = tokio::time::Instant::now() + LOAD_TIMEOUT;
    let mut changes = membership.changes();
    loop {
        let unavailable = unavailable_partitions(writer, table, times);
        let may_be_loading = |partition: &TablePartition| {
            let nodes = membership.placement().last_replica_nodes(&partition.metadata.id);
            nodes.is_empty() || nodes.iter().any(|node| writer.logs.can_reach(node))
        };
        let is_expected = unavailable.iter().any(may_be_loading) && tokio::time::Instant::now() < deadline;
        if !is_expected || !matches!(tokio::time::timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
            let times = unavailable.iter().map(|partition| partition_times(schema, partition));
            return times.reduce(Bounds::hull);
        }
    }
}

pub fn partition_times(schema: &TableSchema, partition: &TablePartition) -> Bounds<i64> {
    partition.metadata.stats.as_ref().and_then(|stats| stats.time_bounds(schema)).unwrap_or(ALL_TIMES)
}

/// Converts a time from the unit of the time column.
pub fn to_seconds(schema: &TableSchema, time: i64) -> i64 {
    schema.time_column().map_or(time, |column| unix_seconds(time, &schema.columns[column].data_type))
}

/// Returns which rows are within `times`.
pub fn are_within(schema: &TableSchema, rows: &RecordBatch, times: Bounds<i64>) -> BooleanBuffer {
    keys(schema, rows).iter().map(|(_, time)| contains(times, to_seconds(schema, *time))).collect()
}

/// Returns the rows within `times`, and the others.
pub fn split(
    schema: &TableSchema,
    rows: &RecordBatch,
    times: Bounds<i64>,
) -> Result<(RecordBatch, RecordBatch), ArrowError> {
    let is_within = are_within(schema, rows, times);
    let others = filter_record_batch(rows, &BooleanArray::new(!&is_within, None))?;
    Ok((filter_record_batch(rows, &BooleanArray::new(is_within, None))?, others))
}

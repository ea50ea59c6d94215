//! Records the times of logged rows, and presents the logs whose rows are missing as partitions that have no replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, TimeUnit};
use overlay_cluster::routing::TableId;
use overlay_cluster::tables::{ClosedLog, TableLog};
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_core::stats::{Bounds, ColumnStats, PartitionStats};
use overlay_core::{Date, PartitionId, TableSchema};
use overlay_membership::catalog_snapshot::CatalogSnapshot;
use overlay_storage::log::{Changes, Label};

use super::deferral::to_seconds;
use super::key_index::{ALL_TIMES, time_bounds_of_rows};

/// Returns the label of a record, given the Unix times in seconds of the earlier records of its segment.
pub fn label(schema: &TableSchema, changes: &Changes, earlier_s: Option<Bounds<i64>>) -> Label {
    let parts = [&changes.inserted, &changes.updated].into_iter().filter(|rows| rows.num_rows() > 0);
    let times = parts.map(|rows| time_bounds_of_rows(schema, rows)).reduce(Bounds::hull).unwrap_or(ALL_TIMES);
    let record_s = Bounds { min: to_seconds(schema, times.min), max: to_seconds(schema, times.max) };
    Label { record_s, segment_s: record_s.hull(earlier_s.unwrap_or(record_s)) }
}

/// Returns the id under which a missing log is listed. The sides of a conflict may share a log.
pub fn log_partition(table_id: TableId, log: &TableLog) -> PartitionId {
    PartitionId { date: Date::NONE, digest: u128::from(table_id.0) << 64 | u128::from(log.id) }
}

/// Returns the state of one of the gaps in `catalog`. That of a side of a conflict covers all times.
pub fn state(catalog: &CatalogSnapshot, table_id: TableId, log: &TableLog) -> ClosedLog {
    let entry = catalog.imported().entry(catalog.table_name(table_id));
    entry.and_then(|entry| entry.closed_log(log.id)).cloned().unwrap_or_else(|| ClosedLog::unread(log))
}

/// Adds a partition to `tables` for each missing log. If it is one of the `gaps` and has known times, queries of other
/// times prune it. Also sets [`PinnedTable::lost`] for the tables in `lost`.
pub fn add_to_tables(
    tables: &mut Arc<Vec<PinnedTable>>,
    missing_logs: &BTreeMap<PartitionId, (TableId, TableLog)>,
    gaps: &BTreeMap<PartitionId, ClosedLog>,
    lost: &BTreeMap<String, BTreeSet<PartitionId>>,
) {
    for (&id, (table_id, _)) in missing_logs {
        let table = &mut Arc::make_mut(tables)[table_id.0 as usize];
        let lost_s = gaps.get(&id).and_then(|gap| gap.lost_s);
        if lost_s.is_some() && lost.contains_key(&*table.name) {
            table.lost.push(id);
        }
        let stats = lost_s.and_then(|times| time_stats(&table.schema, times));
        let partitions = Arc::make_mut(&mut table.partitions);
        partitions.insert(partitions.partition_point(|other| other.id < id), PinnedPartition { id, stats });
    }
    for (name, ids) in lost {
        if let Some(table) = Arc::make_mut(tables).iter_mut().find(|table| *table.name == **name) {
            table.lost.extend(ids);
        }
    }
}

/// Returns statistics with only these times. They count one row, because an empty partition is not read.
fn time_stats(schema: &TableSchema, times_s: Bounds<i64>) -> Option<PartitionStats> {
    let column = schema.time_column()?;
    let per_second: i64 = match schema.columns[column].data_type {
        DataType::Timestamp(TimeUnit::Second, _) => 1,
        DataType::Timestamp(TimeUnit::Millisecond, _) => 1_000,
        DataType::Timestamp(TimeUnit::Microsecond, _) => 1_000_000,
        DataType::Timestamp(TimeUnit::Nanosecond, _) => 1_000_000_000,
        _ => return None,
    };
    let min = times_s.min.checked_mul(per_second)?;
    let max = times_s.max.checked_mul(per_second)?.checked_add(per_second - 1)?;
    Some(PartitionStats::from_columns(1, [(column, ColumnStats::Integers(Bounds { min, max }))]))
}

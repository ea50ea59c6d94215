//! Divides the restore of a table into writes, and recognizes a table that an earlier run has restored.

use std::collections::BTreeSet;

use overlay_cluster::tables::TableEntry;
use overlay_cluster::tables::compaction::RESTORING_PREFIX;
use overlay_core::{Date, DateRange, PartitionId, Team};
use xxhash_rust::xxh3::Xxh3;

use crate::archive::{Partition, Table};

/// The size of the rows as CSV at which a write is ended. The Leader holds at most 16 GiB of uploads, for an hour.
const BATCH_CSV_BYTES: u64 = 4 << 30;

/// Returns whether `entry` has exactly the partitions of `table`, apart from any rows that have expired. If it has been
/// compacted since, only the number of rows and the newest time can be compared.
pub fn is_restored(table: &Table, entry: &TableEntry) -> bool {
    let Some(version) = entry.current() else { return false };
    let limit_s = entry.retention.map(|retention| retention.limit_s(entry.expiry.unix_ms));
    // A partition that has lost some rows has another id, but still has its newest row.
    let identify = |id: PartitionId, newest_s: Option<i64>| match limit_s.zip(newest_s) {
        Some((limit_s, newest_s)) if id.date.unix_seconds() < limit_s => {
            (newest_s >= limit_s).then_some((None, newest_s))
        }
        _ => Some((Some(id), 0)),
    };
    let actual = version
        .partitions
        .iter()
        .filter_map(|partition| identify(partition.metadata.id, partition.newest_unix_s(&version.schema)));
    let expected = table.partitions.iter().filter_map(|partition| identify(partition.id, partition.newest_unix_s));
    let rows = table.partitions.iter().map(|partition| partition.rows).fold(0, u64::saturating_add);
    let newest_s = version.partitions.iter().filter_map(|partition| partition.newest_unix_s(&version.schema)).max();
    let is_compacted_copy = version.partitions.iter().any(|partition| partition.is_compacted)
        && newest_s == table.partitions.iter().filter_map(|partition| partition.newest_unix_s).max()
        && (version.rows() == rows || (limit_s.is_some() && version.rows() < rows));
    version.schema == table.schema
        && (entry.retention.is_none() || entry.retention == table.retention)
        && (is_compacted_copy || BTreeSet::from_iter(actual) == BTreeSet::from_iter(expected))
}

/// Returns a name that depends on the table's content, so that the rows of two snapshots are never mixed.
pub fn staging_name(table: &Table) -> String {
    let mut hash = Xxh3::new();
    hash.update(table.name.as_bytes());
    hash.update(table.schema.json().as_bytes());
    table.partitions.iter().for_each(|partition| hash.update(&partition.id.digest.to_le_bytes()));
    format!("{RESTORING_PREFIX}{:016x}", hash.digest())
}

/// The partitions of one write.
pub struct Batch {
    pub team: Option<Team>,
    pub partitions: Vec<PartitionId>,
    csv_bytes: u64,
}

/// Divides a table into writes. Partitions whose dates overlap stay together, because the Leader would otherwise merge
/// them.
pub fn batches(table: &Table) -> Vec<Batch> {
    let mut batches: Vec<Batch> = Vec::new();
    let dates = |partition: &Partition| {
        let from = partition.id.date;
        DateRange { from, to: partition.newest_unix_s.and_then(Date::from_unix_seconds).unwrap_or(from).max(from) }
    };
    let groups = DateRange::join_overlapping(table.partitions.iter().map(dates));
    let group_of = |partition: &Partition| groups.partition_point(|group| group.to < partition.id.date);
    for day in table.partitions.chunk_by(|a, b| group_of(a) == group_of(b)) {
        let team = &day[0].team;
        let ids = day.iter().map(|partition| partition.id);
        let csv_bytes = day.iter().map(|partition| partition.csv_bytes).fold(0, u64::saturating_add);
        let has_room = |batch: &Batch| batch.csv_bytes.saturating_add(csv_bytes) <= BATCH_CSV_BYTES;
        match batches.iter_mut().find(|batch| batch.team == *team && has_room(batch)) {
            Some(batch) => {
                batch.partitions.extend(ids);
                batch.csv_bytes += csv_bytes;
            }
            None => batches.push(Batch { team: team.clone(), partitions: ids.collect(), csv_bytes }),
        }
    }
    // The last write registers the table's files, which are remembered until its newest row expires.
    batches.sort_by_key(|batch| batch.partitions.last().copied());
    batches
}

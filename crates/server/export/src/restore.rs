//! Divides the restore of a table into writes, and decides what to do with a table that exists.

use std::collections::BTreeSet;

use overlay_cluster::tables::names::RESTORING_PREFIX;
use overlay_cluster::tables::names::{INSTRUMENTS_PREFIX, is_object_name};
use overlay_cluster::tables::{Change, ChangeKind, TableEntry};
use overlay_core::network::Network;
use overlay_core::public_list::PublicList;
use overlay_core::{Date, DateRange, PartitionId, Team};
use xxhash_rust::xxh3::Xxh3;

use crate::snapshot::{Partition, Table};

/// The size of the rows as CSV at which a write is ended. The Leader holds at most 16 GiB of uploads, for an hour.
const BATCH_CSV_BYTES: u64 = 4 << 30;

/// The steps of a restore, in order. No reading is visible before the statuses of its site, whenever it is interrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    PublicLists,
    SupportingTables,
    /// A write before this step would create new bindings for the device's keys.
    Instruments,
    /// These include the tables of sites.
    OtherTables,
    TablesWithSites,
    Networks,
    /// An alert runs as soon as it exists, and would report its table as missing.
    OtherObjects,
}

impl Step {
    /// Returns the step that restores `table`.
    pub fn of(table: &Table) -> Step {
        if table.object::<PublicList>().is_some() {
            Step::PublicLists
        } else if table.is_supporting() {
            Step::SupportingTables
        } else if table.name.starts_with(INSTRUMENTS_PREFIX) {
            Step::Instruments
        } else if table.object::<Network>().is_some() {
            Step::Networks
        } else if is_object_name(&table.name) {
            Step::OtherObjects
        } else if table.schema.sites_table().is_some() {
            Step::TablesWithSites
        } else {
            Step::OtherTables
        }
    }
}

/// The relation of an existing table to the table of the same name in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// It has the snapshot's rows, or an earlier restore has given it them.
    Restored,
    /// It is the table that was backed up, with later changes. Merging would bring back the rows that those deleted.
    Later,
    /// It has begun without the snapshot's rows, which are to be merged into it.
    Separate,
}

/// Compares a table of a snapshot with the `entry` of its name, which must have its history.
pub fn relation(table: &Table, entry: &TableEntry) -> Relation {
    let changes = &entry.history.changes;
    let is_undone = |change: &Change| changes.iter().any(|later| later.undoes == Some(change.version));
    let removal = changes.iter().rfind(|change| change.rows.is_none() && !is_undone(change));
    let removal_version = removal.map_or(0, |removal| removal.version);

    // A deletion makes a table forget its sources, but the history keeps them.
    let deletions =
        changes.iter().filter(|change| change.version > removal_version && change.kind == ChangeKind::Delete);
    let mut sources = entry.sources.iter().chain(deletions.flat_map(|change| &change.removed_sources));
    let digest = source_digest(table);
    if sources.any(|source| source.digest == digest) || is_restored(table, entry) {
        return Relation::Restored;
    }
    let (stamp, version) = &table.last_change;
    if entry.clock.includes(stamp) && removal_version < *version { Relation::Later } else { Relation::Separate }
}

/// Returns whether `entry` has exactly the partitions of `table`, apart from any rows that have expired. If it has been
/// compacted since, only the number of rows and the newest time can be compared.
fn is_restored(table: &Table, entry: &TableEntry) -> bool {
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
    let rows = table.rows();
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
    format!("{RESTORING_PREFIX}{:016x}", source_digest(table))
}

/// Returns the digest under which a restored table lists the snapshot among its imported files.
pub fn source_digest(table: &Table) -> u64 {
    let mut hash = Xxh3::new();
    hash.update(table.name.as_bytes());
    hash.update(table.schema.json().as_bytes());
    table.partitions.iter().for_each(|partition| hash.update(&partition.id.digest.to_le_bytes()));
    hash.digest()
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

//! Decides whether a cluster may add to the snapshots of an archive.
//!
//! A snapshot of a new node would become the one that is restored, and pruning would delete the real ones. Names, row
//! counts and clocks cannot distinguish such a node from one whose owner has deleted rows, but version vectors can.

use std::collections::BTreeSet;

use overlay_cluster::tables::names::RESTORING_PREFIX;
use overlay_cluster::tables::{ChangeKind, Origin, TableEntry};
use overlay_core::plural::plural;
use overlay_output::table::format_count;

use crate::ExportError;
use crate::archive::Archive;
use crate::restore::source_digest;
use crate::snapshot::{Snapshot, Table};

/// Fails unless the cluster continues `previous`, the latest intact snapshot with rows. `entries` must include
/// histories and tombstones.
pub async fn check(
    archive: &Archive,
    previous: Option<&Snapshot>,
    entries: &[(String, TableEntry)],
) -> Result<(), ExportError> {
    let location = archive.location();
    let Some(previous) = previous else {
        if archive.has_corrupt_snapshot().await? && !shares_partition(archive, entries).await {
            let error = ExportError::new(format!("{location} has a corrupt snapshot, which may be another node's"));
            return Err(error.hint("keep its files, and choose another location"));
        }
        return Ok(());
    };
    for table in &previous.tables {
        // A restore loads supporting tables before their readings.
        if table.rows() == 0
            || table.is_supporting()
            || entries.iter().any(|(name, entry)| continues(name, entry, table))
        {
            continue;
        }
        let rows = plural(format_count(table.rows()), "row");
        let message = format!(
            "{location} has a backup of table {} with {rows}, which this node has neither made nor restored, so no \
             snapshot was added",
            table.name
        );
        let hint = "if this node replaces another, run `overlay restore` first; otherwise choose another location";
        return Err(ExportError::new(message).hint(hint));
    }
    Ok(())
}

/// Returns whether the entry `name` has the rows of `table`, or has had them.
fn continues(name: &str, entry: &TableEntry, table: &Table) -> bool {
    // The restore of a staging table has not ended.
    if name.starts_with(RESTORING_PREFIX) && name != table.name {
        return false;
    }
    if name == table.name {
        // The files of a configured table have no version vector.
        let is_configured = entry.origin == Origin::Configured && !entry.current_partitions().is_empty();
        if is_configured || entry.origin == Origin::Adopted || entry.clock.includes(&table.last_change.0) {
            return true;
        }
        let ids = BTreeSet::from_iter(entry.current_partitions().iter().map(|partition| partition.metadata.id));
        if table.partitions.iter().all(|partition| ids.contains(&partition.id)) {
            return true;
        }
    }
    // A restore does not count if all its rows have expired, as they do on a node whose clock is far ahead.
    let changes = entry.history.changes.iter().filter(|change| change.kind != ChangeKind::Retention);
    let mut sources = entry.sources.iter().chain(changes.flat_map(|change| &change.removed_sources));
    let digest = source_digest(table);
    sources.any(|source| source.digest == digest)
}

async fn shares_partition(archive: &Archive, entries: &[(String, TableEntry)]) -> bool {
    let ids = Vec::from_iter(entries.iter().flat_map(|(_, entry)| entry.partitions()).map(|it| it.metadata.id));
    for id in ids {
        if archive.has_partition(id).await {
            return true;
        }
    }
    false
}

//! Lets a single node go on changing a table although the only file of one of its partitions is damaged.
//!
//! Such a partition stays in its table, where queries report it as missing, until a change needs its rows. It is then
//! replaced by a gap with the same times. A backup can repair it in either state.

use overlay_cluster::tables::{ChangeKind, TableCatalog, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::stats::Bounds;
use overlay_core::{PartitionId, site_edits};

use crate::write::adoption::Target;
use crate::write::transaction::{Change, Plan, Transaction};
use crate::write::writer::TableWriter;

/// Replaces the [lost](TableWriter::is_lost) partitions that overlap one of `times_s`, in Unix seconds, by gaps. Returns
/// whether there were any.
pub async fn replace_by_gaps(writer: &TableWriter, table: &str, times_s: &[Bounds<i64>]) -> Result<bool, Failure> {
    let catalog = writer.current_catalog();
    let Some(version) = catalog.current_version(table) else { return Ok(false) };
    let lost = lost_within(writer, version, times_s);
    // A repair merges the rows by their key. Abandoning a gap in the statuses would show indoor air as outdoor.
    if lost.is_empty() || !version.schema.has_unique_key || describes_sites(&catalog, table) {
        return Ok(false);
    }
    for id in lost {
        // This future is large, and is rarely needed.
        Box::pin(replace(writer, table, id)).await?;
    }
    Ok(true)
}

/// Returns whether a table holds the site edits of a network, or is a declared table of sites.
pub fn describes_sites(catalog: &TableCatalog, table: &str) -> bool {
    let mut versions = catalog.existing_tables().into_iter().filter_map(|(_, entry)| entry.current());
    table.ends_with(site_edits::SUFFIX) || versions.any(|version| version.schema.sites_table() == Some(table))
}

fn lost_within(writer: &TableWriter, version: &TableVersion, times_s: &[Bounds<i64>]) -> Vec<PartitionId> {
    let mut lost = Vec::new();
    for partition in &version.partitions {
        if let Some(own) = partition.metadata.stats.as_ref().and_then(|stats| stats.time_bounds(&version.schema))
            && times_s.iter().any(|times| times.min <= own.max && own.min <= times.max)
            && writer.is_lost(&partition.metadata.id)
        {
            lost.push(partition.metadata.id);
        }
    }
    lost
}

async fn replace(writer: &TableWriter, table: &str, id: PartitionId) -> Result<(), Failure> {
    let change = Change { kind: Some(ChangeKind::Live), ..Change::automatic(writer, table, Target::Entry)? };
    let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
    let plan = Plan::new(|catalog, author| catalog.replace_by_gap(table, id, author));
    transaction.commit(plan.deleting(format!("partition {id} is damaged, and becomes a gap"))).await.map(drop)
}

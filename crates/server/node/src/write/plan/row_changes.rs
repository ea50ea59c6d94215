//! Plans the partitions that result from removing some rows of a table and adding others, in one change.

use std::collections::BTreeSet;

use overlay_cluster::tables::{PartitionWrite, TablePartition, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::{DateRange, PartitionId};

use super::rewriter::{Rewriter, count_rows};

/// Rows to remove from a table and to add to it, as partitions that this node can read.
#[derive(Default)]
pub struct RowChange {
    /// Each of these rows removes the row with its key or, in a table without a key, one equal row.
    pub removed: Vec<TablePartition>,
    /// Whether all existing rows are removed instead. They are then not read, and may have another schema.
    pub removes_all: bool,
    /// These rows are written afterwards. Each updates the row with its key, if there is one.
    pub added: Vec<TablePartition>,
    /// Whether two of the `added` partitions may have a key in common. The later one wins.
    pub may_repeat_keys: bool,
    /// Partitions of the table that are known to have none of the `removed` rows.
    pub without_removed: BTreeSet<PartitionId>,
    /// Partitions of the table that are known to have none of the `added` keys, and should stay as they are.
    pub without_added: BTreeSet<PartitionId>,
}

/// Applies `change` to `version`. Returns a write with all partitions of the next version, and the number of rows
/// that were found and removed. A partition is rewritten only if it loses or updates a row, or is small and absorbs
/// added ones.
pub async fn change_rows(
    rewriter: &Rewriter<'_>,
    version: &TableVersion,
    change: RowChange,
) -> Result<(PartitionWrite, u64), Failure> {
    let RowChange { removed, removes_all, added, may_repeat_keys, without_removed, mut without_added } = change;
    let schema = rewriter.schema;
    let columns = if schema.has_unique_key { schema.sort_columns() } else { (0..schema.columns.len()).collect() };
    let mut write = PartitionWrite { is_complete: true, ..PartitionWrite::new(schema.clone()) };
    let mut removed_rows = 0;
    let stored = version.partitions.iter().map(|old| old.dates(&version.schema));
    let incoming = removed.iter().chain(&added).map(|new| new.dates(schema));
    for dates in DateRange::join_overlapping(stored.chain(incoming)) {
        let within_dates = |partitions: &[TablePartition]| -> Vec<TablePartition> {
            let is_within = |other: &&TablePartition| (dates.from..=dates.to).contains(&other.metadata.id.date);
            partitions.iter().filter(is_within).cloned().collect()
        };
        let existing = version.partitions_in(dates);
        let kept = if removes_all { &[][..] } else { existing };
        let (mut partitions, candidates): (Vec<_>, Vec<_>) =
            kept.iter().cloned().partition(|old| without_removed.contains(&old.metadata.id));
        let removed = rewriter.combine_incoming(version, &candidates, within_dates(&removed)).await?;
        partitions.extend(rewriter.subtract(&columns, &candidates, &removed).await?);
        removed_rows += count_rows(existing) - count_rows(&partitions);

        let mut added = within_dates(&added);
        if !may_repeat_keys || !added.windows(2).any(|pair| rewriter.share_range(&pair[0], &pair[1])) {
            added = rewriter.combine_incoming(version, &partitions, added).await?;
            without_added.extend(added.iter().map(|new| new.metadata.id));
        }
        for partition in added {
            write.written += rewriter.append(&mut partitions, partition, &without_added).await?;
        }
        let team = existing.first().and_then(|old| old.team.as_ref());
        write.partitions.extend(partitions.into_iter().map(|new| match version.find(&new) {
            Some(_) => new,
            None => TablePartition { team: team.cloned(), ..new },
        }));
    }
    Ok((write, removed_rows))
}

//! Plans the partitions that result from reverting one change. [`overlay_cluster::tables::undo`] has the other rules.
//!
//! This is a three-way comparison of the versions before and after the change with the current one. The rows that the
//! change added are removed, and those that it removed are added; an update counts as both. Dates on which two of the
//! versions have the same partitions are not read.
//!
//! The undo is refused if it *overlaps* a later change:
//!
//! - With a key, if a row that the change touched is now neither as the change left it nor as it was before.
//! - Without one, if a row that the change added is gone, because it may have been updated.

use overlay_cluster::tables::undo::{RevertedColumns, Undo};
use overlay_cluster::tables::{TablePartition, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::{agree, plural};
use overlay_core::row_counts::RowCounts;
use overlay_core::{DateRange, TableSchema};
use overlay_storage::reverting::{ColumnMapping, describe_first_row, with_origin};
use overlay_transport::principal::Principal;

use super::rewriter::{Rewriter, count_rows, ids};
use crate::write::transaction::{Plan, Transaction};

/// The state of one comparison.
struct Comparison<'a> {
    undo: &'a Undo<'a>,
    /// Works with the columns of the result.
    rewriter: &'a Rewriter<'a>,
    /// Distinguishes the restored partitions from all others.
    origin: u128,
    written: RowCounts,
    /// The rows of the change that were changed again.
    overlap: Vec<TablePartition>,
}

/// Plans reverting the change that created `version`. The table's log must be empty.
pub async fn plan<'a>(
    transaction: &Transaction<'a>,
    version: Option<u32>,
    caller: &Principal,
) -> Result<Plan<'a>, Failure> {
    let writer = transaction.writer;
    let undo = transaction.catalog().find_undo(transaction.table(), version);
    let undo = undo.map_err(|error| writer.rejection_failure(&error))?;
    let written = RowCounts { inserted: undo.change.deleted, updated: undo.change.updated, unchanged: 0 };
    let current = match undo.current {
        Some(current) if !undo.is_latest() => current,
        _ => {
            let result = undo.before.clone().map(|before| (before.schema, before.partitions));
            return plan_result(transaction, &undo, result, written);
        }
    };
    let columns = undo.columns(&current.schema).map_err(|error| writer.rejection_failure(&error))?;
    let team = caller.billed_team(None);
    let rewriter = Rewriter::by_key(&transaction.workspace, &columns.schema, team.as_ref());
    let as_current = Rewriter::by_key(&transaction.workspace, &current.schema, team.as_ref());
    let origin = transaction.id().0.into();
    let mut comparison = Comparison { undo: &undo, rewriter: &rewriter, origin, written, overlap: Vec::new() };
    let partitions = comparison.revert(&columns, &as_current).await?;
    comparison.check_overlap().await?;

    // Undoing the creation of a table leaves only the later rows.
    if undo.before.is_none() && partitions.is_empty() {
        return plan_result(transaction, &undo, None, comparison.written);
    }
    if columns.schema == current.schema && ids(&partitions) == ids(&current.partitions) {
        return Err(comparison.refusal("later changes have left nothing of it to revert"));
    }
    plan_result(transaction, &undo, Some((columns.schema.clone(), partitions)), comparison.written)
}

/// Plans making `result` the next version, or removing the table if it is `None`.
fn plan_result<'a>(
    transaction: &Transaction<'a>,
    undo: &Undo<'_>,
    result: Option<(TableSchema, Vec<TablePartition>)>,
    written: RowCounts,
) -> Result<Plan<'a>, Failure> {
    let writer = transaction.writer;
    let all = result.iter().flat_map(|(_, partitions)| partitions);
    let new = ids(all.filter(|new| undo.current.is_none_or(|current| current.find(new).is_none())));
    if let Some(id) = new.iter().find(|id| writer.partition_metadata(id).is_none()) {
        let message = format!("nothing was changed: no reachable node has the earlier rows of {}", id.date_label());
        return Err(writer.node.fail(Reason::ReplicaUnavailable, message));
    }
    let name = transaction.table();
    let version = undo.change.version;
    let plan = Plan::new(move |catalog, author| {
        // A write to another table may have dropped the change from the history, and released its partitions.
        let undo = catalog.find_undo(name, Some(version))?;
        catalog.undo(&undo, result.clone(), written, author)
    });
    Ok(plan.replicating(new))
}

impl Comparison<'_> {
    /// Returns the partitions of the result. `as_current` works with the current columns.
    async fn revert(
        &mut self,
        columns: &RevertedColumns,
        as_current: &Rewriter<'_>,
    ) -> Result<Vec<TablePartition>, Failure> {
        let Comparison { undo, rewriter, .. } = *self;
        let versions = [undo.before.as_ref(), undo.after.as_ref(), undo.current];
        let sources = columns.sources.clone().filter(|_| !rewriter.schema.extends(as_current.schema));
        let mapping = sources.map(|sources| ColumnMapping {
            current: as_current.schema.clone(),
            earlier: rewriter.schema.clone(),
            sources,
        });
        let is_narrower = |version: Option<&TableVersion>| {
            columns.sources.is_none() && version.is_some_and(|version| !rewriter.schema.extends(&version.schema))
        };
        let dates = versions.iter().flatten().flat_map(|it| it.partitions.iter().map(|old| old.dates(&it.schema)));
        let groups = DateRange::join_overlapping(dates);
        let mut result = Vec::new();
        for dates in groups {
            let [mut before, mut after, mut current] =
                versions.map(|version| version.map_or_else(Vec::new, |version| version.partitions_in(dates).to_vec()));
            if ids(&before) == ids(&after) && mapping.is_none() {
                result.extend(current);
                continue;
            }
            if is_narrower(undo.before.as_ref()) {
                rewriter.widen(&mut before).await?;
            }
            if is_narrower(undo.after.as_ref()) {
                rewriter.widen(&mut after).await?;
            }
            if ids(&after) == ids(&current) {
                result.extend(before);
                continue;
            }
            if let Some(mapping) = &mapping {
                let later = as_current.subtract(&all_columns(as_current), &current, &after).await?;
                if later.is_empty() && count_rows(&current) == count_rows(&after) {
                    result.extend(before);
                    continue;
                }
                if !columns.has_layout_of(as_current.schema) {
                    return Err(self.refusal("rows were written later, and the table had another key or time column"));
                }
                self.check_no_loss(mapping, &later).await?;
                after = self.convert(mapping, after).await?;
                current = self.convert(mapping, current).await?;
            }
            result.extend(self.revert_rows(&before, &after, &current).await?);
        }
        Ok(result)
    }

    /// Reverts the change in partitions that have the same columns.
    async fn revert_rows(
        &mut self,
        before: &[TablePartition],
        after: &[TablePartition],
        current: &[TablePartition],
    ) -> Result<Vec<TablePartition>, Failure> {
        let Comparison { rewriter, origin, .. } = *self;
        let values = &all_columns(rewriter);
        let added = rewriter.subtract(values, after, before).await?;
        let removed = rewriter.subtract(values, before, after).await?;
        let mut kept = rewriter.subtract(values, current, &added).await?;
        let missing = if count_rows(&kept) + count_rows(&added) == count_rows(current) {
            Vec::new()
        } else {
            rewriter.subtract(values, &added, current).await?
        };
        if !rewriter.schema.has_unique_key {
            self.overlap.extend(missing);
            for partition in removed {
                let replica = rewriter.transform(&partition, move |replica| with_origin(&replica, origin)).await?;
                let restored = rewriter.store(&partition, replica).await?;
                kept.push(TablePartition { team: partition.team, ..restored });
            }
            return Ok(kept);
        }

        let key = &rewriter.match_columns;
        let vacant = rewriter.subtract(key, &removed, &kept).await?;
        // Leave out the rows that are already as they were.
        let restored = match count_rows(&vacant) == count_rows(&removed) {
            true => removed.clone(),
            false => rewriter.subtract(values, &removed, &kept).await?,
        };
        // A row that the change updated may have been deleted since.
        let restorable = rewriter.subtract(key, &vacant, &missing).await?;
        self.overlap.extend(rewriter.subtract(key, &restored, &restorable).await?);
        // A row that it inserted may be gone, but must not have other values.
        let inserted = rewriter.subtract(key, &missing, &removed).await?;
        let gone = rewriter.subtract(key, &inserted, &kept).await?;
        self.overlap.extend(rewriter.subtract(key, &inserted, &gone).await?);

        let updated_back = count_rows(&missing) - count_rows(&inserted);
        let inserted_again = (count_rows(&removed) - count_rows(&restored)).saturating_sub(updated_back);
        self.written.updated = self.written.updated.saturating_sub(updated_back);
        self.written.inserted = self.written.inserted.saturating_sub(inserted_again);
        kept.extend(restored);
        Ok(kept)
    }

    /// Fails if the rows that were written `later` have a value that the earlier columns cannot hold.
    async fn check_no_loss(&self, mapping: &ColumnMapping, later: &[TablePartition]) -> Result<(), Failure> {
        for partition in later {
            let mapping = mapping.clone();
            if let Some(value) = self.rewriter.transform(partition, move |replica| mapping.first_loss(&replica)).await?
            {
                return Err(self.refusal(&format!("a later write has {value}, which the earlier columns cannot hold")));
            }
        }
        Ok(())
    }

    async fn convert(
        &self,
        mapping: &ColumnMapping,
        mut partitions: Vec<TablePartition>,
    ) -> Result<Vec<TablePartition>, Failure> {
        for partition in &mut partitions {
            let mapping = mapping.clone();
            let converted = self.rewriter.transform(partition, move |replica| mapping.convert(replica)).await?;
            let converted = converted.map_err(|reason| self.refusal(&reason))?;
            if converted.id() != partition.metadata.id {
                partition.metadata = self.rewriter.store(partition, converted).await?.metadata;
            }
        }
        Ok(partitions)
    }

    async fn check_overlap(&self) -> Result<(), Failure> {
        let Some(first) = self.overlap.first() else { return Ok(()) };
        let example = self.rewriter.transform(first, move |replica| describe_first_row(&replica)).await?;
        let count = count_rows(&self.overlap);
        let earlier = self.undo.before.as_ref().map(|before| format!("\"{}@{}\"", self.undo.name, before.number));
        Err(self.refusal(&format!(
            "{} that it touched {} changed again later, such as ({example}); undo the later changes first, or correct \
             the rows with SQL{}",
            plural(count, "row"),
            agree(count, "was", "were"),
            earlier.map_or(String::new(), |table| format!(" from {table}"))
        )))
    }

    fn refusal(&self, reason: &str) -> Failure {
        self.rewriter.writer.rejection_failure(&self.undo.refusal(reason))
    }
}

fn all_columns(rewriter: &Rewriter<'_>) -> Vec<usize> {
    (0..rewriter.schema.columns.len()).collect()
}

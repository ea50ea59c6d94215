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

use std::collections::BTreeSet;

use overlay_cluster::tables::undo::{RevertedColumns, Undo};
use overlay_cluster::tables::{Author, TableCatalog, TablePartition, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::{agree, plural};
use overlay_core::row_counts::RowCounts;
use overlay_core::{DateRange, PartitionId, TableSchema};
use overlay_storage::reverting::{ColumnMapping, describe_first_row, with_origin};
use overlay_transport::principal::Principal;

use super::rewriter::{Rewriter, count_rows};
use crate::write::writer::{Plan, TableWriter};

/// The state of one comparison.
struct Comparison<'a> {
    writer: &'a TableWriter,
    undo: &'a Undo<'a>,
    /// Works with the columns of the result.
    rewriter: &'a Rewriter<'a>,
    /// Distinguishes the restored partitions from all others.
    origin: u128,
    written: RowCounts,
    /// The rows of the change that were changed again.
    overlap: Vec<TablePartition>,
}

impl TableWriter {
    /// Plans reverting the change that created `version`. The table's log must be empty.
    pub(crate) async fn plan_undo(
        &self,
        catalog: &TableCatalog,
        name: &str,
        version: Option<u32>,
        author: &Author,
        caller: &Principal,
    ) -> Result<Plan, Failure> {
        let undo = catalog.find_undo(name, version).map_err(|error| self.rejection_failure(&error))?;
        let written = RowCounts { inserted: undo.change.deleted, updated: undo.change.updated, unchanged: 0 };
        let Some(current) = undo.current.filter(|_| !undo.is_latest()) else {
            let result = undo.before.clone().map(|before| (before.schema, before.partitions));
            return self.propose_undo(catalog, &undo, result, written, author);
        };
        let columns = undo.columns(&current.schema).map_err(|error| self.rejection_failure(&error))?;
        let team = caller.billed_team(None);
        let rewriter = Rewriter::by_key(&columns.schema, &self.transfers.uploads, team.as_ref());
        let as_current = Rewriter::by_key(&current.schema, &self.transfers.uploads, team.as_ref());
        let origin = author.change.0.into();
        let mut comparison =
            Comparison { writer: self, undo: &undo, rewriter: &rewriter, origin, written, overlap: Vec::new() };
        let partitions = comparison.revert(&columns, &as_current).await?;
        comparison.check_overlap().await?;
        let written = comparison.written;

        // Undoing the creation of a table leaves only the later rows.
        let result = (undo.before.is_some() || !partitions.is_empty()).then(|| (columns.schema.clone(), partitions));
        let is_same = |(schema, partitions): &(TableSchema, Vec<TablePartition>)| {
            *schema == current.schema && ids(partitions) == ids(&current.partitions)
        };
        if result.as_ref().is_some_and(is_same) {
            return Err(self.rejection_failure(&undo.refusal("later changes have left nothing of it to revert")));
        }
        let plan = self.propose_undo(catalog, &undo, result, written, author)?;
        rewriter.finish(&plan.1);
        as_current.finish(&plan.1);
        Ok(plan)
    }

    fn propose_undo(
        &self,
        catalog: &TableCatalog,
        undo: &Undo<'_>,
        result: Option<(TableSchema, Vec<TablePartition>)>,
        written: RowCounts,
        author: &Author,
    ) -> Result<Plan, Failure> {
        let all = result.iter().flat_map(|(_, partitions)| partitions);
        let new = ids(all.filter(|new| undo.current.is_none_or(|current| current.find(new).is_none())));
        if let Some(id) = new.iter().find(|id| self.partition_metadata(id).is_none()) {
            let message = format!("nothing was changed: no reachable node has the earlier rows of {}", id.date_label());
            return Err(self.node.fail(Reason::ReplicaUnavailable, message));
        }
        Ok((catalog.undo(undo, result, written, author).map_err(|error| self.rejection_failure(&error))?, new))
    }
}

impl Comparison<'_> {
    /// Returns the partitions of the result. `as_current` works with the current columns.
    async fn revert(
        &mut self,
        columns: &RevertedColumns,
        as_current: &Rewriter<'_>,
    ) -> Result<Vec<TablePartition>, Failure> {
        let Comparison { writer, undo, rewriter, .. } = *self;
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
                writer.widen(rewriter, &mut before).await?;
            }
            if is_narrower(undo.after.as_ref()) {
                writer.widen(rewriter, &mut after).await?;
            }
            if ids(&after) == ids(&current) {
                result.extend(before);
                continue;
            }
            if let Some(mapping) = &mapping {
                let later = writer.subtract(as_current, &all_columns(as_current), &current, &after).await?;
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
        let Comparison { writer, rewriter, origin, .. } = *self;
        let values = &all_columns(rewriter);
        let added = writer.subtract(rewriter, values, after, before).await?;
        let removed = writer.subtract(rewriter, values, before, after).await?;
        let mut kept = writer.subtract(rewriter, values, current, &added).await?;
        let missing = match count_rows(&kept) + count_rows(&added) == count_rows(current) {
            true => Vec::new(),
            false => writer.subtract(rewriter, values, &added, current).await?,
        };
        if !rewriter.schema.has_unique_key {
            self.overlap.extend(missing);
            for partition in removed {
                let replica = writer.read(partition.metadata.id).await?;
                let replica = writer.compute(rewriter, &partition, move || with_origin(&replica, origin)).await?;
                let restored = writer.store(rewriter, &partition, replica).await?;
                kept.push(TablePartition { team: partition.team, ..restored });
            }
            return Ok(kept);
        }

        let key = &rewriter.match_columns;
        let vacant = writer.subtract(rewriter, key, &removed, &kept).await?;
        // Leave out the rows that are already as they were.
        let restored = match count_rows(&vacant) == count_rows(&removed) {
            true => removed.clone(),
            false => writer.subtract(rewriter, values, &removed, &kept).await?,
        };
        // A row that the change updated may have been deleted since.
        let restorable = writer.subtract(rewriter, key, &vacant, &missing).await?;
        self.overlap.extend(writer.subtract(rewriter, key, &restored, &restorable).await?);
        // A row that it inserted may be gone, but must not have other values.
        let inserted = writer.subtract(rewriter, key, &missing, &removed).await?;
        let gone = writer.subtract(rewriter, key, &inserted, &kept).await?;
        self.overlap.extend(writer.subtract(rewriter, key, &inserted, &gone).await?);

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
            let replica = self.writer.read(partition.metadata.id).await?;
            let mapping = mapping.clone();
            if let Some(value) =
                self.writer.compute(self.rewriter, partition, move || mapping.first_loss(&replica)).await?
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
            let replica = self.writer.read(partition.metadata.id).await?;
            let mapping = mapping.clone();
            let converted = self.writer.compute(self.rewriter, partition, move || mapping.convert(replica)).await?;
            let converted = converted.map_err(|reason| self.refusal(&reason))?;
            if converted.id() != partition.metadata.id {
                partition.metadata = self.writer.store(self.rewriter, partition, converted).await?.metadata;
            }
        }
        Ok(partitions)
    }

    async fn check_overlap(&self) -> Result<(), Failure> {
        let Some(first) = self.overlap.first() else { return Ok(()) };
        let replica = self.writer.read(first.metadata.id).await?;
        let example = self.writer.compute(self.rewriter, first, move || describe_first_row(&replica)).await?;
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
        self.writer.rejection_failure(&self.undo.refusal(reason))
    }
}

fn all_columns(rewriter: &Rewriter<'_>) -> Vec<usize> {
    (0..rewriter.schema.columns.len()).collect()
}

fn ids<'a>(partitions: impl IntoIterator<Item = &'a TablePartition>) -> BTreeSet<PartitionId> {
    partitions.into_iter().map(|partition| partition.metadata.id).collect()
}

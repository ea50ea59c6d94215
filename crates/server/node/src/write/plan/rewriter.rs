//! The operations on partitions from which writes are planned: adding, subtracting, trimming, widening and combining.
//!
//! A time range may have several partitions, as in a size-tiered log-structured merge tree (O'Neil et al., 1996).
//! Incoming rows *absorb* the small partitions of their range, and any that are no larger than they have become. Other
//! partitions are rewritten only if one of their rows is updated. A small append is therefore cheap however large the
//! table is, and a range has a logarithmic number of partitions that are not full.
//!
//! A compacted partition spans several ranges, and is a partition of each of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_cluster::tables::compaction::{batches, output_count, single_size_max};
use overlay_cluster::tables::{TablePartition, TableVersion};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::memory;
use overlay_core::row_counts::RowCounts;
use overlay_core::upsert::UnstatedColumns;
use overlay_core::{PartitionId, TableSchema, Team};
use overlay_storage::compaction::Compaction;
use overlay_storage::upsert::{self, Upsert, Upserted};
use overlay_storage::widening::widen;
use overlay_storage::{Error, PARTITION_BYTES_MAX, PARTITION_ROWS_MAX, PartitionReplica};

use crate::replicas::uploads::to_failure;
use crate::write::workspace::Workspace;
use crate::write::writer::TableWriter;

/// The number of rows up to which a partition is absorbed by an import. Rewriting it takes about 0.1 s.
pub const SMALL_PARTITION_ROWS: u64 = 1 << 17;
/// The same for a flush, which recurs for years. The files and syncs of a further partition cost about as many bytes.
pub const TINY_PARTITION_ROWS: u64 = 1 << 12;
/// Incoming rows also absorb a small partition of up to this many times their number. A range therefore has at most
/// four small partitions.
const TIER_FACTOR: u64 = 4;
/// The maximum number of values after absorbing, counting the nulls in columns that the older rows lack.
const ABSORBED_CELLS_MAX: u64 = 32 << 20;

/// A method of a compaction that takes one input and its number.
type CompactionStep = fn(&mut Compaction, usize, &PartitionReplica) -> Result<(), Error>;

/// Computes partitions of one schema, and stores them in a workspace.
pub struct Rewriter<'a> {
    pub writer: &'a TableWriter,
    pub schema: &'a TableSchema,
    /// See [`Upsert::new`].
    pub match_columns: Vec<usize>,
    pub unstated: UnstatedColumns,
    /// See [`Upsert::with_fixed_columns`].
    pub fixed_columns: Vec<usize>,
    /// The number of rows up to which a partition is absorbed, however few arrive.
    pub always_absorbed_rows: u64,
    workspace: &'a Workspace<'a>,
    /// The team to bill, instead of that of each partition.
    billed_team: Option<&'a Team>,
}

impl<'a> Rewriter<'a> {
    /// Matches rows by their unique key, or not at all if there is none.
    pub fn by_key(
        workspace: &'a Workspace<'a>,
        schema: &'a TableSchema,
        billed_team: Option<&'a Team>,
    ) -> Rewriter<'a> {
        let match_columns = if schema.has_unique_key { schema.sort_columns() } else { Vec::new() };
        let unstated = UnstatedColumns::default();
        Rewriter {
            writer: workspace.writer,
            schema,
            match_columns,
            unstated,
            fixed_columns: Vec::new(),
            always_absorbed_rows: SMALL_PARTITION_ROWS,
            workspace,
            billed_team,
        }
    }

    /// Returns whether two partitions have a time range in common. A table without a time column has one range.
    pub fn share_range(&self, existing: &TablePartition, incoming: &TablePartition) -> bool {
        let starts = |partition: &TablePartition| {
            let times = partition.metadata.stats.as_ref()?.time_bounds(self.schema)?;
            Some((self.schema.granularity?.start(times.min)?, self.schema.granularity?.start(times.max)?))
        };
        starts(existing).zip(starts(incoming)).is_none_or(|(a, b)| a.0 <= b.1 && b.0 <= a.1)
    }

    /// Returns `false` if the statistics prove that no rows of the partitions agree in `columns`.
    pub fn may_match(&self, columns: &[usize], existing: &TablePartition, incoming: &TablePartition) -> bool {
        let stats = existing.metadata.stats.as_ref().zip(incoming.metadata.stats.as_ref());
        !columns.is_empty() && stats.is_none_or(|(a, b)| a.may_overlap(b, self.schema, columns))
    }

    /// Rewrites the partitions that have narrower types than the table.
    pub async fn widen(&self, partitions: &mut [TablePartition]) -> Result<(), Failure> {
        for partition in partitions {
            let schema = self.schema.clone();
            let step = move |replica: PartitionReplica| {
                if schema.extends(replica.schema()) { Ok(None) } else { widen(&replica, &schema).map(Some) }
            };
            if let Some(widened) = self.transform(partition, step).await? {
                *partition = self.supersede(partition, partition, widened).await?;
            }
        }
        Ok(())
    }

    /// Returns the rows of a partition that are not older than `limit_s`, if there are any.
    pub async fn trim(&self, partition: &TablePartition, limit_s: i64) -> Result<Option<TablePartition>, Failure> {
        if partition.ends_before(self.schema, limit_s) {
            return Ok(None);
        }
        if !partition.has_rows_before(self.schema, limit_s) {
            return Ok(Some(partition.clone()));
        }
        match self.transform(partition, move |replica| upsert::trim(replica, limit_s)).await? {
            Some(rows) => self.supersede(partition, partition, rows).await.map(Some),
            None => Ok(None),
        }
    }

    /// Removes from `partitions` one row for each row of `known` that is equal in `columns`, and returns what remains.
    pub async fn subtract(
        &self,
        columns: &[usize],
        partitions: &[TablePartition],
        known: &[TablePartition],
    ) -> Result<Vec<TablePartition>, Failure> {
        let mut partitions = partitions.to_vec();
        let is_in = |list: &[TablePartition], id| list.iter().any(|other| other.metadata.id == id);
        let unshared = Vec::from_iter(known.iter().filter(|known| !is_in(&partitions, known.metadata.id)));
        partitions.retain(|partition| !is_in(known, partition.metadata.id));
        for known in unshared {
            let (candidates, others): (Vec<_>, Vec<_>) =
                partitions.into_iter().partition(|partition| self.may_match(columns, partition, known));
            partitions = others;
            if candidates.is_empty() {
                continue;
            }
            let _slot = self.writer.rewrite_slot(known.rows() + count_rows(&candidates)).await;
            let mut upsert = self.start_upsert(columns, known).await?;
            for candidate in candidates {
                if upsert.is_exhausted() {
                    partitions.push(candidate);
                    continue;
                }
                let (replica, remainder);
                replica = self.writer.read(candidate.metadata.id).await?;
                (remainder, upsert) = self.compute(known, move || Ok((upsert.subtract(replica)?, upsert))).await?;
                match remainder {
                    Some(rows) if rows.id() == candidate.metadata.id => partitions.push(candidate),
                    Some(rows) => {
                        let remainder = self.store(known, rows).await?;
                        let TablePartition { team, is_compacted, .. } = candidate;
                        partitions.push(TablePartition { team, is_compacted, ..remainder });
                    }
                    None => {}
                }
            }
        }
        Ok(partitions)
    }

    /// Returns the rows of `partitions` that [`Self::subtract`] removes.
    pub async fn intersect(
        &self,
        columns: &[usize],
        partitions: &[TablePartition],
        known: &[TablePartition],
    ) -> Result<Vec<TablePartition>, Failure> {
        self.subtract(columns, partitions, &self.subtract(columns, partitions, known).await?).await
    }

    /// Upserts `incoming` into the partitions of its date. `untouched` are
    /// partitions that have none of its rows and are not absorbed, such as those that arrive together with it.
    pub async fn append(
        &self,
        partitions: &mut Vec<TablePartition>,
        incoming: TablePartition,
        untouched: &BTreeSet<PartitionId>,
    ) -> Result<RowCounts, Failure> {
        if partitions.iter().any(|existing| existing.metadata.id == incoming.metadata.id) {
            return Ok(RowCounts { unchanged: incoming.rows(), ..RowCounts::default() });
        }
        partitions.sort_by_key(|partition| (partition.rows(), partition.metadata.id));
        let is_in_range = |existing: &TablePartition| self.share_range(existing, &incoming);
        let mut candidates: Vec<usize> = (0..partitions.len()).collect();
        candidates
            .retain(|index| is_in_range(&partitions[*index]) && !untouched.contains(&partitions[*index].metadata.id));
        let ascending = candidates.iter().map(|index| &partitions[*index]);
        let count = absorbed_count(self.schema, self.always_absorbed_rows, &incoming, ascending);
        let absorbed = candidates[..count].to_vec();
        let mut updated = candidates[count..].to_vec();
        updated.retain(|index| self.may_match(&self.match_columns, &partitions[*index], &incoming));
        if absorbed.is_empty() && updated.is_empty() {
            let counts = RowCounts { inserted: incoming.rows(), ..RowCounts::default() };
            partitions.push(incoming);
            return Ok(counts);
        }

        let team = incoming.team.clone().or_else(|| partitions[0].team.clone());
        let existing_rows: u64 = absorbed.iter().chain(&updated).map(|index| partitions[*index].rows()).sum();
        let _slot = self.writer.rewrite_slot(incoming.rows() + existing_rows).await;
        let mut upsert = self.start_upsert(&self.match_columns, &incoming).await?;
        for index in updated {
            if upsert.is_exhausted() {
                break;
            }
            let (replica, replacement);
            replica = self.writer.read(partitions[index].metadata.id).await?;
            (replacement, upsert) = self.compute(&incoming, move || Ok((upsert.update(&replica)?, upsert))).await?;
            if let Some(replacement) = replacement {
                partitions[index] = self.supersede(&partitions[index], &incoming, replacement).await?;
            }
        }
        for index in &absorbed {
            let replica = self.writer.read(partitions[*index].metadata.id).await?;
            upsert = self.compute(&incoming, move || upsert.absorb(&replica).map(|()| upsert)).await?;
        }
        let counts = upsert.counts();
        let merged = match self.compute(&incoming, move || upsert.finish()).await? {
            Upserted::Existing => return Ok(counts),
            Upserted::Incoming => incoming,
            Upserted::New(replica) => self.store(&incoming, *replica).await?,
        };
        absorbed.iter().rev().for_each(|index| self.workspace.discard(&partitions.remove(*index).metadata.id));
        partitions.push(TablePartition { team, ..merged });
        Ok(counts)
    }

    /// Reads `incoming`, whose rows are then matched by `columns`. The caller has a [slot](TableWriter::rewrite_slot).
    pub async fn start_upsert(&self, columns: &[usize], incoming: &TablePartition) -> Result<Upsert, Failure> {
        let schema = self.schema.clone();
        let columns = columns.to_vec();
        let replica = self.writer.read(incoming.metadata.id).await?;
        let upsert = self.compute(incoming, move || Upsert::new(&schema, replica, columns)).await?;
        Ok(upsert.keeping(self.unstated.clone()).with_fixed_columns(self.fixed_columns.clone()))
    }

    /// Combines the incoming partitions if one of `existing`, the partitions of `version` for their dates, is
    /// compacted. Each of them would otherwise read and rewrite that partition.
    pub async fn combine_incoming(
        &self,
        version: &TableVersion,
        existing: &[TablePartition],
        incoming: Vec<TablePartition>,
    ) -> Result<Vec<TablePartition>, Failure> {
        if !existing.iter().any(|partition| partition.is_merged(&version.schema)) {
            return Ok(incoming);
        }
        // A write recognizes these by their ids.
        let is_stored = |new: &TablePartition| existing.iter().any(|old| old.metadata.id == new.metadata.id);
        let (mut partitions, new): (Vec<_>, Vec<_>) = incoming.into_iter().partition(is_stored);
        partitions.extend(self.combine(new).await?);
        Ok(partitions)
    }

    /// Combines small partitions that have no key in common. They must be within one year and one team's dates.
    pub async fn combine(&self, mut partitions: Vec<TablePartition>) -> Result<Vec<TablePartition>, Failure> {
        partitions.sort_by_key(|partition| partition.metadata.id);
        let mut combined = Vec::new();
        for batch in batches(partitions, single_size_max()) {
            combined.extend(if batch.len() > 1 { self.rewrite(&batch).await? } else { batch });
        }
        Ok(combined)
    }

    /// Stores the rows of `inputs`, which must not be empty, with the uploads as partitions that are cut by series.
    pub async fn rewrite(&self, inputs: &[TablePartition]) -> Result<Vec<TablePartition>, Failure> {
        let _slot = self.writer.rewrite_slot(count_rows(inputs)).await;
        let first = &inputs[0];
        let count = output_count(inputs);
        let mut compaction = Compaction::new(self.schema, inputs.len(), count).map_err(to_failure)?;
        if count > 1 {
            compaction = self.visit(inputs, compaction, Compaction::sample).await?;
        }
        // A table without a key can receive the same partitions again, in a later change.
        let origin = first.metadata.id.digest ^ (u128::from(first.stamp.as_ref().map_or(0, |it| it.counter)) << 64);
        let mut outputs = Vec::new();
        for _ in 0..count {
            compaction = self.visit(inputs, compaction, Compaction::collect).await?;
            let replica;
            (replica, compaction) =
                self.compute(first, move || Ok((compaction.finish_output(origin)?, compaction))).await?;
            if let Some(replica) = replica {
                let output = self.store(first, replica).await?;
                outputs.push(TablePartition { team: first.team.clone(), is_compacted: true, ..output });
            }
        }
        if count_rows(&outputs) != count_rows(inputs) {
            let message = format!("the partitions from {} on have duplicate keys", first.metadata.id.date_label());
            return Err(self.writer.node.fail(Reason::Corrupt, message));
        }
        Ok(outputs)
    }

    /// Passes each input to `step`.
    async fn visit(
        &self,
        inputs: &[TablePartition],
        mut compaction: Compaction,
        step: CompactionStep,
    ) -> Result<Compaction, Failure> {
        for (index, input) in inputs.iter().enumerate() {
            let replica = self.writer.read(input.metadata.id).await?;
            let work = move || step(&mut compaction, index, &replica).map(|()| compaction);
            compaction = self.compute(input, work).await?;
        }
        Ok(compaction)
    }

    /// Stores a partition that was computed for `incoming` with the uploads.
    pub async fn store(&self, incoming: &TablePartition, replica: PartitionReplica) -> Result<TablePartition, Failure> {
        let uploads = Arc::clone(&self.writer.transfers.uploads);
        self.workspace.hold_computed(replica.id());
        let metadata = self.compute(incoming, move || Ok(uploads.insert(&replica))).await?;
        metadata.map(TablePartition::new).map_err(|failure| self.writer.redirect_if_full(failure))
    }

    /// Stores the rows that replace those of `old`.
    async fn supersede(
        &self,
        old: &TablePartition,
        incoming: &TablePartition,
        replica: PartitionReplica,
    ) -> Result<TablePartition, Failure> {
        let new = self.store(incoming, replica).await?;
        self.workspace.discard(&old.metadata.id);
        Ok(TablePartition { team: old.team.clone(), is_compacted: old.is_compacted, ..new })
    }

    /// Runs one step of the work for `incoming` on a blocking thread, and bills it.
    pub async fn compute<T: Send + 'static>(
        &self,
        incoming: &TablePartition,
        step: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Failure> {
        let work = self.writer.transfers.threads.run_blocking(step);
        let team = self.billed_team.or(incoming.team.as_ref());
        let outcome = self.writer.billing.run_write_job(&incoming.metadata.id, team, work).await;
        outcome.map_err(|error| self.writer.node.fail(Reason::ShuttingDown, error.to_string()))?.map_err(to_failure)
    }

    /// Reads a partition, and passes it to `step` as [`Self::compute`] does.
    pub async fn transform<T: Send + 'static>(
        &self,
        partition: &TablePartition,
        step: impl FnOnce(PartitionReplica) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Failure> {
        let _slot = self.writer.rewrite_slot(partition.rows()).await;
        let replica = self.writer.read(partition.metadata.id).await?;
        self.compute(partition, move || step(replica)).await
    }
}

/// Returns the ids of `partitions`.
pub fn ids<'a>(partitions: impl IntoIterator<Item = &'a TablePartition>) -> BTreeSet<PartitionId> {
    partitions.into_iter().map(|partition| partition.metadata.id).collect()
}

pub fn count_rows(partitions: &[TablePartition]) -> u64 {
    partitions.iter().map(TablePartition::rows).sum()
}

/// Returns how many partitions `incoming` absorbs, given those of its time range in ascending size. The result stays
/// within half of the limits of a partition, so that partitions of about the intended size are left alone.
fn absorbed_count<'a>(
    schema: &TableSchema,
    always_absorbed_rows: u64,
    incoming: &TablePartition,
    ascending: impl Iterator<Item = &'a TablePartition>,
) -> usize {
    let mut rows = incoming.rows();
    let mut bytes = incoming.metadata.csv_bytes;
    let is_absorbed = |existing: &&TablePartition| {
        let is_small = existing.rows() <= absorbed_rows_max(rows, always_absorbed_rows);
        (rows, bytes) = (rows + existing.rows(), bytes + existing.metadata.csv_bytes);
        let cells = rows * schema.columns.len() as u64;
        is_small
            && cells <= memory::scaled_u64(ABSORBED_CELLS_MAX)
            && rows <= PARTITION_ROWS_MAX as u64 / 2
            && bytes <= PARTITION_BYTES_MAX as u64
    };
    ascending.take_while(is_absorbed).count()
}

/// Returns the number of rows in the largest partition that `rows` incoming rows absorb.
fn absorbed_rows_max(rows: u64, always_absorbed_rows: u64) -> u64 {
    (rows * TIER_FACTOR).min(SMALL_PARTITION_ROWS).max(always_absorbed_rows).max(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_month_of_hourly_flushes_leaves_few_small_partitions_and_rewrites_each_row_a_few_times() {
        for flushed in [300, 900, 4000, 30_000] {
            let mut descending: Vec<u64> = Vec::new();
            let mut written = 0;
            for _ in 0..720 {
                let mut rows = flushed;
                while let Some(last) = descending.pop_if(|last| *last <= absorbed_rows_max(rows, TINY_PARTITION_ROWS)) {
                    rows += last;
                }
                descending.push(rows);
                written += rows;
                assert!(descending.iter().filter(|rows| **rows <= SMALL_PARTITION_ROWS).count() <= 4);
            }
            assert!(written < 20 * 720 * flushed, "{written} rows for flushes of {flushed}");
        }
    }
}

//! Compacts tables on the Leader, one job at a time. [`overlay_cluster::tables::compaction`] has the rules.
//!
//! A job computes its outputs without the write lock, in steps that are scheduled and billed like those of a write. It
//! then commits them if its inputs are still current. A job keeps no state, so another Leader simply starts it again.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::compaction::{SINGLE_SIZE_MAX, batches, output_count};
use overlay_cluster::tables::{CompactionJob, TableCatalog, TablePartition, TableVersion};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_runtime::periodic;
use overlay_storage::PartitionReplica;
use overlay_storage::compaction::Compaction;
use tokio::time::Instant;

use crate::replicas::uploads::to_failure;
use crate::write::plan::rewriter::{Rewriter, count_rows};
use crate::write::writer::TableWriter;

/// The interval between checks. A check reads only the catalog in memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long the inputs of a job must be unchanged, so that a range is not rewritten while it is being filled.
const QUIET_PERIOD: Duration = Duration::from_secs(60);
/// The delay after a job has failed.
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// A method that takes one input and its number.
type Step = fn(&mut Compaction, usize, &PartitionReplica) -> Result<(), overlay_storage::Error>;

/// Compacts tables whenever this node leads, until it stops.
pub async fn compact_tables(writer: Arc<TableWriter>) -> Infallible {
    let mut checks = periodic(CHECK_INTERVAL);
    let mut last_final = writer.node.membership.catalog().current();
    let mut start_times: BTreeMap<Vec<PartitionId>, Instant> = BTreeMap::new();
    loop {
        checks.tick().await;
        writer.update_last_final(&mut last_final);
        let previous = std::mem::take(&mut start_times);
        let first_start = Instant::now() + QUIET_PERIOD;
        for job in writer.compaction_jobs() {
            let inputs: Vec<PartitionId> = job.inputs.iter().map(|input| input.metadata.id).collect();
            let mut start = previous.get(&inputs).copied().unwrap_or(first_start);
            if start <= Instant::now()
                && writer.may_compact(&job, &mut last_final)
                && let Err(error) = writer.compact(&job).await
            {
                tracing::warn!(table = job.table, %error, "cannot compact partitions; the Leader will try again");
                start = Instant::now() + RETRY_DELAY;
            }
            start_times.insert(inputs, start);
        }
    }
}

impl TableWriter {
    /// Returns the jobs of all tables if this node leads.
    fn compaction_jobs(&self) -> Vec<CompactionJob> {
        let membership = &self.node.membership;
        if !membership.is_leader() {
            return Vec::new();
        }
        let catalog = membership.catalog().current();
        let teams = membership.config().team_ranges();
        catalog.iter().flat_map(|(name, _)| catalog.compaction_jobs(name, &teams)).collect()
    }

    /// Remembers the catalog if no other side of a split can contradict it, and returns whether that is so.
    fn update_last_final(&self, last_final: &mut Arc<TableCatalog>) -> bool {
        let is_final = self.node.membership.catalog().is_final();
        if is_final {
            *last_final = self.node.membership.catalog().current();
        }
        is_final
    }

    /// Returns whether a job is still needed and can do no harm.
    fn may_compact(&self, job: &CompactionJob, last_final: &mut Arc<TableCatalog>) -> bool {
        let membership = &self.node.membership;
        let catalog = membership.catalog().current();
        let Some(current) = catalog.current_version(&job.table) else { return false };
        let Some(placement) = membership.placement().current() else { return false };
        let is_final = self.update_last_final(last_final);
        // Once the inputs are deleted, their replicas on an absent member no longer protect the rows.
        let is_replicated = |input: &TablePartition| {
            let id = &input.metadata.id;
            let Some(placed) = placement.replica_nodes.get(id).filter(|placed| !placed.is_empty()) else {
                return false;
            };
            membership.placement().is_held_by_all(id, placed)
                && (!is_final || placed.len() >= membership.placement().replicas_required(&placed[0]))
        };
        // Rewriter the sides of a split drops older versions and can end in a conflict, so compaction must not be the
        // only change of its side.
        let has_written = last_final.current_version(&job.table).is_none_or(|last| last.number != current.number);
        membership.is_leader()
            && membership.check_majority().is_ok()
            && membership.placement().full_members().is_empty()
            && (is_final || has_written)
            && job.applies_to(current)
            && job.inputs.iter().all(is_replicated)
    }

    async fn compact(&self, job: &CompactionJob) -> Result<(), Failure> {
        let rewriter = Rewriter::by_key(&job.schema, &self.transfers.uploads, None);
        let outputs = self.rewrite(&rewriter, &job.inputs).await?;
        let ids: BTreeSet<PartitionId> = outputs.iter().map(|output| output.metadata.id).collect();

        let _guard = self.write_lock.lock().await;
        let Some((catalog, author)) = self.begin_write(self.new_change_id()?).await? else { return Ok(()) };
        let proposal = catalog.compact(job, &outputs, &author).map_err(|error| self.rejection_failure(&error))?;
        // A write may have changed the inputs in the meantime, and a full disk may have deleted the outputs.
        let has_outputs = ids.iter().all(|id| self.partition_metadata(id).is_some());
        let Some(proposal) = proposal.filter(|_| has_outputs) else { return Ok(()) };
        rewriter.finish(&ids);
        self.apply(&catalog, (proposal, ids)).await?;
        self.discard_uploads(&catalog, &[]);
        let rows = count_rows(&outputs);
        tracing::info!(table = job.table, inputs = job.inputs.len(), outputs = outputs.len(), rows, "compacted");
        Ok(())
    }

    /// Combines the incoming partitions if one of `existing`, the partitions of `version` for their dates, is
    /// compacted. Each of them would otherwise read and rewrite that partition.
    pub(crate) async fn combine_incoming(
        &self,
        rewriter: &Rewriter<'_>,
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
        partitions.extend(self.combine(rewriter, new).await?);
        Ok(partitions)
    }

    /// Merges small partitions that have no key in common. They must be within one year and one team's dates.
    pub(crate) async fn combine(
        &self,
        rewriter: &Rewriter<'_>,
        mut partitions: Vec<TablePartition>,
    ) -> Result<Vec<TablePartition>, Failure> {
        partitions.sort_by_key(|partition| partition.metadata.id);
        let mut combined = Vec::new();
        for batch in batches(partitions, SINGLE_SIZE_MAX) {
            combined.extend(if batch.len() > 1 { self.rewrite(rewriter, &batch).await? } else { batch });
        }
        Ok(combined)
    }

    /// Stores the rows of `inputs`, which must not be empty, with the uploads as partitions that are cut by series.
    async fn rewrite(
        &self,
        rewriter: &Rewriter<'_>,
        inputs: &[TablePartition],
    ) -> Result<Vec<TablePartition>, Failure> {
        let first = &inputs[0];
        let count = output_count(inputs);
        let mut compaction = Compaction::new(rewriter.schema, inputs.len(), count).map_err(to_failure)?;
        if count > 1 {
            compaction = self.visit(rewriter, inputs, compaction, Compaction::sample).await?;
        }
        // A table without a key can receive the same partitions again, in a later change.
        let origin = first.metadata.id.digest ^ (u128::from(first.stamp.as_ref().map_or(0, |it| it.counter)) << 64);
        let mut outputs = Vec::new();
        for _ in 0..count {
            compaction = self.visit(rewriter, inputs, compaction, Compaction::collect).await?;
            let replica;
            (replica, compaction) =
                self.compute(rewriter, first, move || Ok((compaction.finish_output(origin)?, compaction))).await?;
            if let Some(replica) = replica {
                let output = self.store(rewriter, first, replica).await?;
                outputs.push(TablePartition { team: first.team.clone(), is_compacted: true, ..output });
            }
        }
        if count_rows(&outputs) != count_rows(inputs) {
            let message = format!("the partitions from {} on have duplicate keys", first.metadata.id.date_label());
            return Err(self.node.fail(Reason::Corrupt, message));
        }
        Ok(outputs)
    }

    /// Passes each input to `step`.
    async fn visit(
        &self,
        rewriter: &Rewriter<'_>,
        inputs: &[TablePartition],
        mut compaction: Compaction,
        step: Step,
    ) -> Result<Compaction, Failure> {
        for (index, input) in inputs.iter().enumerate() {
            let replica = self.read(input.metadata.id).await?;
            let work = move || step(&mut compaction, index, &replica).map(|()| compaction);
            compaction = self.compute(rewriter, input, work).await?;
        }
        Ok(compaction)
    }
}

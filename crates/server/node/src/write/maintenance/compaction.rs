//! Compacts tables on the Leader, one job at a time. [`overlay_cluster::tables::compaction`] has the rules.
//!
//! A job computes its outputs before its transaction begins, so it does not hold up the writes to its own table either. It
//! then commits them if its inputs are still current. A job keeps no state, so another Leader simply starts it again.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::compaction::{DueJobs, output_count};
use overlay_cluster::tables::{CompactionJob, TableCatalog, TablePartition};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_membership::Membership;
use overlay_runtime::periodic;
use tokio::time::Instant;

use crate::air::write::privacy::Purpose;
use crate::write::adoption::Target;
use crate::write::plan::rewriter::{Rewriter, count_rows, ids};
use crate::write::queues::changed_meanwhile;
use crate::write::transaction::{Change, Plan, Transaction};
use crate::write::workspace::Workspace;
use crate::write::writer::TableWriter;

/// The interval between checks. A check examines only the tables that have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which the inputs of a job must be unchanged, so that a range is not rewritten while it is being filled.
const QUIET_PERIOD: Duration = Duration::from_secs(60);
/// The delay after a job has failed.
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// Compacts tables whenever this node leads, until it stops.
pub async fn compact_tables(writer: Arc<TableWriter>) -> Infallible {
    let mut checks = periodic(CHECK_INTERVAL);
    let membership = &writer.node.membership;
    let mut last_final = membership.catalog().current();
    let mut start_times: BTreeMap<Vec<PartitionId>, Instant> = BTreeMap::new();
    let teams = membership.config().team_ranges();
    let mut due = DueJobs::default();
    loop {
        checks.tick().await;
        update_last_final(membership, &mut last_final);
        if membership.is_leader() {
            due.update(membership.catalog().current(), &teams);
        } else {
            due = DueJobs::default();
        }
        let previous = std::mem::take(&mut start_times);
        let first_start = Instant::now() + QUIET_PERIOD;
        for job in due.jobs() {
            let Some(job) = &without_lost_inputs(&writer, job) else { continue };
            let inputs: Vec<PartitionId> = job.inputs.iter().map(|input| input.metadata.id).collect();
            let mut start = previous.get(&inputs).copied().unwrap_or(first_start);
            if start <= Instant::now()
                && may_compact(membership, job, &mut last_final)
                && let Err(error) = compact(&writer, job).await
            {
                tracing::warn!(table = job.table, %error, "cannot compact partitions; the Leader will try again");
                start = Instant::now() + RETRY_DELAY;
            }
            start_times.insert(inputs, start);
        }
    }
}

/// Returns a job without its lost inputs, unless the others would not become fewer partitions.
fn without_lost_inputs(writer: &TableWriter, job: &CompactionJob) -> Option<CompactionJob> {
    let mut rest = job.clone();
    rest.inputs.retain(|input| !writer.is_lost(&input.metadata.id));
    (rest.inputs.len() == job.inputs.len() || rest.inputs.len() > output_count(&rest.inputs)).then_some(rest)
}

/// Remembers the catalog if no other side of a split can contradict it, and returns whether that is so.
fn update_last_final(membership: &Membership, last_final: &mut Arc<TableCatalog>) -> bool {
    let is_final = membership.catalog().is_final();
    if is_final {
        *last_final = membership.catalog().current();
    }
    is_final
}

/// Returns whether a job is still needed and can do no harm.
fn may_compact(membership: &Membership, job: &CompactionJob, last_final: &mut Arc<TableCatalog>) -> bool {
    let catalog = membership.catalog().current();
    let Some(current) = catalog.current_version(&job.table) else { return false };
    let Some(placement) = membership.placement().current() else { return false };
    let is_final = update_last_final(membership, last_final);
    // Once the inputs are deleted, their replicas on an absent member no longer protect the rows.
    let is_replicated = |input: &TablePartition| {
        let id = &input.metadata.id;
        let Some(placed) = placement.replica_nodes.get(id).filter(|placed| !placed.is_empty()) else {
            return false;
        };
        membership.placement().is_held_by_all(id, placed)
            && (!is_final || placed.len() >= membership.placement().replicas_required(&placed[0]))
    };
    // A table that changed on both sides of a split must be merged, so compaction must not be the only change of its
    // side.
    let has_written = last_final.current_version(&job.table).is_none_or(|last| last.number != current.number);
    membership.is_leader()
        && membership.check_majority().is_ok()
        && membership.placement().full_members().is_empty()
        && (is_final || has_written)
        && job.applies_to(current)
        && job.inputs.iter().all(is_replicated)
}

async fn compact(writer: &TableWriter, job: &CompactionJob) -> Result<(), Failure> {
    let workspace = Workspace::new(writer);
    let outputs = Rewriter::by_key(&workspace, &job.schema, None).rewrite(&job.inputs).await?;
    let change = Change::automatic(writer, &job.table, Target::Entry)?;
    let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
    // A write may have changed the inputs in the meantime, and a full disk may have deleted the outputs.
    let has_inputs = transaction.version()?.is_some_and(|version| job.applies_to(version));
    let has_outputs = outputs.iter().all(|output| writer.partition_metadata(&output.metadata.id).is_some());
    if !has_inputs || !has_outputs {
        return Ok(());
    }
    let plan = Plan::new(|catalog, author| {
        catalog.compact(job, &outputs, author)?.ok_or_else(|| changed_meanwhile(&job.table))
    });
    transaction.commit(plan.replicating(ids(&outputs)).with_purpose(Purpose::KeepStatuses)).await?;
    let rows = count_rows(&outputs);
    tracing::info!(table = job.table, inputs = job.inputs.len(), outputs = outputs.len(), rows, "compacted");
    Ok(())
}

//! Repairs damaged files on the Leader, or reports them. `docs/design/unattended.md#damage` explains the design.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::{ClosedLog, CompactionJob, TableEntry, TablePartition, describe_times};
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_engine::storage::store::MemoryPartition;
use overlay_runtime::periodic;
use overlay_runtime::problems::{PROBLEMS_PER_KIND_MAX, ProblemKind};
use overlay_storage::PartitionReplica;
use overlay_storage::rows::concat_rows;
use tokio::time::Instant;

use super::commits::add_returned_rows;
use super::deferral::partition_times;
use super::key_index::ALL_TIMES;
use super::lookup::PartitionLoader;
use super::tail::Tails;
use crate::air::write::privacy::Purpose;
use crate::write::adoption::Target;
use crate::write::maintenance::lost_partitions::describes_sites;
use crate::write::plan::rewriter::{Rewriter, ids};
use crate::write::queues::changed_meanwhile;
use crate::write::transaction::{Change, Plan, Transaction};
use crate::write::writer::{JobSize, TableWriter};

/// The interval between checks. A check reads only memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a repair has failed.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The time for which repaired damage is reported, as the first sign of a failing disk.
const REPORT_TIME: Duration = Duration::from_secs(3600);
const REMEDY: &str = "Replace the card or disk if this happens again.";

/// Watches the tables for damage until the node stops.
pub async fn watch(loader: &PartitionLoader, tails: &Tails) -> Infallible {
    let writer = &*loader.writer;
    let membership = &writer.node.membership;
    let mut next_repair_at = Instant::now();
    let mut known_recoveries = 0;
    let mut reported_until = Instant::now();
    let mut checks = periodic(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        let catalog = membership.catalog().current();
        let has_damaged_files = writer.transfers.data.as_ref().is_some_and(|data| data.replicas().has_quarantined());
        let mut tables = if membership.is_leader() { catalog.existing_tables() } else { Vec::new() };
        tables.retain(|(_, entry)| has_damaged_files || entry.gaps().next().is_some());
        let mut reported = BTreeSet::new();
        let mut skippable = BTreeMap::new();
        for &(name, entry) in &tables {
            let mut lost = ids(entry.current_partitions());
            lost.retain(|id| writer.is_lost(id));
            let subjects = report(writer, name, entry, &lost);
            if !subjects.is_empty() && !describes_sites(&catalog, name) {
                skippable.insert(name.to_owned(), lost);
            }
            reported.extend(subjects);
        }
        let recoveries = membership.state_dir().disk().recoveries().len();
        if recoveries > known_recoveries {
            known_recoveries = recoveries;
            reported_until = Instant::now() + REPORT_TIME;
            let message = "The node has found a damaged file, and has continued from another copy if there was one.";
            writer.node.problems().raise(ProblemKind::Damage, "", message, REMEDY);
        }
        if Instant::now() < reported_until {
            reported.insert(String::new());
        }
        tails.set_lost(skippable);
        writer.node.problems().retain(ProblemKind::Damage, |subject| reported.contains(subject));

        if Instant::now() < next_repair_at {
            continue;
        }
        let mut outcome = Ok(());
        for (name, entry) in tables {
            outcome = outcome.and(Box::pin(repair(loader, name, entry)).await);
        }
        if let Err(error) = outcome {
            tracing::warn!(%error, "cannot read or repair a partition; the Leader will try again");
            next_repair_at = Instant::now() + RETRY_DELAY;
        }
    }
}

/// Raises a problem for each of the latest `lost` partitions and gaps from damage, and returns their subjects.
fn report(writer: &TableWriter, name: &str, entry: &TableEntry, lost: &BTreeSet<PartitionId>) -> Vec<String> {
    let Some(version) = entry.current() else { return Vec::new() };
    let restore = "The next scheduled backup restores the rows if it has them, and Repair in the console does so now. \
        For another backup, run `overlay restore BACKUP --repair`.";
    let abandon = format!("To accept the loss and remove the mark, run `overlay table resolve {name} --abandon-log`.");
    let mut losses = Vec::new();
    for closed in &entry.closed_logs {
        let step = if closed.partition.is_some() { restore } else { abandon.as_str() };
        // No node will return with the rows of such a gap.
        if closed.lost_s.is_some() || (closed.is_gap && closed.log.nodes.is_empty()) {
            losses.push((closed.lost_s.unwrap_or(ALL_TIMES), step));
        }
    }
    for partition in version.partitions.iter().filter(|partition| lost.contains(&partition.metadata.id)) {
        losses.push((partition_times(&version.schema, partition), restore));
    }
    losses.sort_by_key(|(times, _)| times.max);
    let mut subjects = Vec::new();
    if losses.len() > PROBLEMS_PER_KIND_MAX / 2 {
        // The subject changes with the count, so that new damage to an old file causes a message too.
        let subject = format!("{name} at {} different times", losses.len());
        let message = format!("Damaged files have lost rows of table {subject}. Only the latest are listed.");
        writer.node.problems().raise(ProblemKind::Damage, &subject, message, "Replace the card or disk.");
        subjects.push(subject);
    }
    for (times, step) in losses.into_iter().rev().take(PROBLEMS_PER_KIND_MAX / 2) {
        let subject = if times == ALL_TIMES { name.to_owned() } else { format!("{name} {}", describe_times(times)) };
        let message = format!(
            "A damaged file has lost rows of table {subject}. Results that need them are marked as incomplete. New \
             readings are still stored."
        );
        writer.node.problems().raise(ProblemKind::Damage, &subject, message, format!("{REMEDY} {step}"));
        subjects.push(subject);
    }
    subjects
}

/// Restores the damaged partitions of a table whose rows are in memory, or have been uploaded from a backup.
async fn repair(loader: &PartitionLoader, name: &str, entry: &TableEntry) -> Result<(), Failure> {
    let writer = &*loader.writer;
    for partition in entry.current_partitions() {
        if writer.is_only_file_damaged(&partition.metadata.id)
            && let Some(rows) = loader.resident(&partition.metadata.id)
        {
            rewrite(writer, name, partition, rows).await?;
        }
    }
    for closed in &entry.closed_logs {
        if let Some(id) = closed.partition
            && writer.has_intact_partition(&id)
        {
            fill_gap(writer, name, closed, id).await?;
        }
    }
    Ok(())
}

/// Replaces a partition by one with its `rows`, as a compaction does. It has the same id if it has the same bytes.
async fn rewrite(
    writer: &TableWriter,
    name: &str,
    damaged: &TablePartition,
    rows: Arc<MemoryPartition>,
) -> Result<(), Failure> {
    let job = CompactionJob { table: name.to_owned(), schema: rows.schema.clone(), inputs: vec![damaged.clone()] };
    let change = Change::automatic(writer, name, Target::Entry)?;
    let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
    let slot = writer.rewrite_slot(damaged.rows()).await;
    let replica = writer.run_job(None, JobSize::Large, move || encode(&rows)).await?;
    let stored = Rewriter::by_key(&transaction.workspace, &job.schema, None).store(damaged, replica).await?;
    drop(slot);
    // Otherwise replica maintenance copies the upload.
    if stored.metadata.id != damaged.metadata.id {
        let outputs = [TablePartition { metadata: stored.metadata, ..damaged.clone() }];
        let plan = Plan::new(|catalog, author| {
            catalog.compact(&job, &outputs, author)?.ok_or_else(|| changed_meanwhile(name))
        });
        transaction.commit(plan.replicating(ids(&outputs)).with_purpose(Purpose::KeepStatuses)).await?;
    }
    let message = format!("partition {} was damaged; recovered it without loss from memory", damaged.metadata.id);
    writer.node.membership.state_dir().disk().report_recovery(message);
    Ok(())
}

fn encode(partition: &MemoryPartition) -> Result<PartitionReplica, overlay_storage::Error> {
    let schema = &partition.schema;
    let columns = Vec::from_iter(0..schema.columns.len());
    let mut batches = Vec::new();
    for zone in &partition.zones {
        batches.push(zone.rows.select(&columns, None)?);
    }
    PartitionReplica::from_rows(schema, &concat_rows(schema, &batches)?, partition.id.digest)
}

/// Ends the gap that stands for the partition `id`. Values that were written since the loss remain.
async fn fill_gap(writer: &TableWriter, name: &str, closed: &ClosedLog, id: PartitionId) -> Result<(), Failure> {
    let replica = writer.read(id).await?;
    let rows = writer.run_job(None, JobSize::Large, move || replica.rows()).await?;
    let pause = writer.queues.pause(name).await?;
    let next = closed.after_reading(&[], Some(closed.end()));
    add_returned_rows(writer, name, closed, &next, vec![rows], pause.log()).await
}

//! Drops the changes that are older than `history_hours`, or that are in the way of writes on full disks.
//! [`crate::replicas::garbage`] then deletes their files. [`overlay_cluster::tables::limits`] has the rules.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::limits::FREED_BYTES_MIN;
use overlay_cluster::tables::{TableCatalog, TableEntry, TablePartition, TruncationReason};
use overlay_core::api::failure::Failure;
use overlay_membership::Membership;
use overlay_runtime::periodic;
use tokio::time::Instant;

use super::history_checkpoints::Checkpoints;
use super::history_clock::HistoryClock;
use crate::write::adoption::Target;
use crate::write::plan::rewriter::ids;
use crate::write::queues::changed_meanwhile;
use crate::write::transaction::{Change, Plan, Transaction};
use crate::write::writer::TableWriter;

/// The interval between checks. A check reads only the catalog in memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of checks that are skipped after one that had work, so that a feed causes few additional commits.
const CHECKS_SKIPPED: usize = 11;
/// The time for which the disks must be full before history is dropped. Another program often fills them only briefly,
/// and one write that is too large makes a disk count as full for a minute.
const FULL_DISK_GRACE: Duration = Duration::from_secs(75);
/// The assumed ratio of a partition's size as CSV to that of its file, if this node has no replica of it.
const COMPRESSION_RATIO: u64 = 8;
/// The timeout for the deletion of a purge's files. A query that still reads them delays it.
const DELETION_TIMEOUT: Duration = Duration::from_secs(5);
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The changes to drop.
#[derive(Clone, Copy)]
enum Excess<'a> {
    /// Those that are too old by the checkpoints, or at this Unix time in milliseconds.
    Expired(&'a Checkpoints, Option<u64>),
    /// Those that [`TableCatalog::history_to_displace`] chooses.
    Displaced,
}

/// Drops old history whenever this node leads, until it stops.
pub async fn expire_histories(writer: Arc<TableWriter>) -> Infallible {
    let membership = &writer.node.membership;
    let mut clock = HistoryClock::load(membership);
    let mut checks = periodic(CHECK_INTERVAL);
    let mut skipped = 0;
    let mut full_since = None;
    loop {
        checks.tick().await;
        // Every node observes both, because any may become the Leader.
        let corroborated_ms = writer.devices.clocks().corroborated_ms();
        let reading = clock.check(membership, corroborated_ms);
        full_since = are_disks_full(&writer).then(|| full_since.unwrap_or_else(Instant::now));
        if !membership.is_leader() {
            continue;
        }
        let catalog = membership.catalog().current();
        if full_since.is_some_and(|since| since.elapsed() >= FULL_DISK_GRACE)
            && let Some((name, _)) = catalog.history_to_displace(|partition| file_bytes(&writer, partition))
        {
            if let Err(error) = truncate_history(&writer, name, Excess::Displaced).await {
                tracing::warn!(table = name, %error, "cannot drop history to free space; the Leader will try again");
            }
            continue;
        }
        if skipped > 0 && !reading.has_checkpoint_expired {
            skipped -= 1;
            continue;
        }
        // Otherwise this could be the only change of its side of a split, and force a merge.
        if !membership.catalog().is_final() {
            continue;
        }
        if !writer.devices.clocks().is_trusted() {
            continue;
        }
        let excess = Excess::Expired(clock.checkpoints(), reading.trusted_ms);
        for (name, _) in catalog.iter() {
            if droppable_changes(&writer, &catalog, name, excess) == 0 {
                continue;
            }
            skipped = CHECKS_SKIPPED;
            if let Err(error) = truncate_history(&writer, name, excess).await {
                tracing::warn!(table = name, %error, "cannot drop old history; the Leader will try again");
                break;
            }
        }
    }
}

/// Returns whether full disks prevent writes.
fn are_disks_full(writer: &TableWriter) -> bool {
    let membership = &writer.node.membership;
    // A single node attempts a write even if its disk is full.
    let is_full_alone = membership.topology().members.len() == 1 && !membership.placement().full_members().is_empty();
    is_full_alone || writer.check_disk_space(&[], 0).is_err()
}

/// Returns the size of a partition's file, or an estimate.
fn file_bytes(writer: &TableWriter, partition: &TablePartition) -> u64 {
    let id = &partition.metadata.id;
    let replica = writer.transfers.data.as_ref().and_then(|data| data.replicas().get(id));
    let exact = replica.and_then(|replica| Some(replica.manifest().entry(id)?.file_bytes));
    exact.unwrap_or(partition.metadata.csv_bytes / COMPRESSION_RATIO)
}

/// Returns whether removing a table is the remedy for full disks, so that no history may keep its files.
pub fn is_removal_for_space(writer: &TableWriter, catalog: &TableCatalog, name: &str) -> bool {
    if !are_disks_full(writer) {
        return false;
    }
    let partitions = catalog.entries(name).iter().flat_map(|entry| entry.partitions());
    let sizes: BTreeMap<_, _> = partitions.map(|it| (it.metadata.id, file_bytes(writer, it))).collect();
    sizes.values().sum::<u64>() >= FREED_BYTES_MIN
}

/// Returns how many of a table's oldest changes should be dropped.
fn droppable_changes(writer: &TableWriter, catalog: &TableCatalog, name: &str, excess: Excess<'_>) -> usize {
    match excess {
        Excess::Expired(checkpoints, None) => checkpoints.expired_changes(catalog, name),
        Excess::Expired(checkpoints, Some(unix_ms)) => {
            let limit_ms = unix_ms.saturating_sub(writer.node.membership.config().history_hours * 3_600_000);
            let changes = catalog.latest(name).into_iter().flat_map(|entry| &entry.history.changes);
            let count = changes.take_while(|change| change.ended_at <= limit_ms).count();
            count.max(checkpoints.expired_changes(catalog, name))
        }
        Excess::Displaced => match catalog.history_to_displace(|partition| file_bytes(writer, partition)) {
            Some((chosen, count)) if chosen == name => count,
            _ => 0,
        },
    }
}

async fn truncate_history(writer: &TableWriter, name: &str, excess: Excess<'_>) -> Result<(), Failure> {
    let change = Change::automatic(writer, name, Target::Entry)?;
    let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
    // As with retention, the clock of one node must not destroy data.
    let confirmed_ms = writer.node.membership.confirmed_unix_ms().await?;
    let (excess, reason) = match excess {
        Excess::Expired(checkpoints, trusted_ms) => {
            (Excess::Expired(checkpoints, trusted_ms.map(|unix_ms| unix_ms.min(confirmed_ms))), TruncationReason::Age)
        }
        Excess::Displaced if are_disks_full(writer) => (excess, TruncationReason::FullDisk),
        Excess::Displaced => return Ok(()),
    };
    let changes = droppable_changes(writer, transaction.catalog(), name, excess);
    if changes == 0 {
        return Ok(());
    }
    let plan = Plan::new(|catalog, author| {
        // A write to another table may have dropped some of them since.
        match droppable_changes(writer, catalog, name, excess) {
            0 => Err(changed_meanwhile(name)),
            count => Ok(catalog.truncate_history(name, count, reason, author)),
        }
    });
    transaction.commit(plan).await?;
    tracing::info!(table = name, changes, ?reason, "dropped the oldest history");
    Ok(())
}

/// Waits briefly until no reachable node has the partitions that a table has dropped since it had the entries `before`.
pub async fn wait_until_deleted(membership: &Membership, before: &[Arc<TableEntry>]) {
    let dropped = &ids(before.iter().flat_map(|entry| entry.partitions()))
        - &membership.catalog().current().referenced_partitions();
    let is_stored = || {
        membership.with_announcements(|nodes| {
            let reachable = nodes.iter().filter(|node| nodes.is_reachable(&node.origin));
            let mut files = reachable.flat_map(|node| node.loaded_partitions.iter().chain(node.stored_replicas.iter()));
            files.any(|id| dropped.contains(id))
        })
    };
    let deletion = async {
        while is_stored() {
            tokio::time::sleep(DELETION_POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(DELETION_TIMEOUT, deletion).await;
}

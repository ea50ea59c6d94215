//! Drops the changes that are older than `history_hours`, or that are in the way of writes on full disks.
//! [`crate::replicas::garbage`] then deletes their files.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::{History, TableCatalog, TableEntry, TruncationReason};
use overlay_core::api::failure::Failure;
use overlay_membership::Membership;
use overlay_runtime::periodic;

use crate::write::adoption::Target;
use crate::write::plan::rewriter::ids;
use crate::write::queues::changed_meanwhile;
use crate::write::transaction::{Change, Plan, Transaction};
use crate::write::writer::TableWriter;

/// The interval between checks. A check reads only the catalog in memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of checks that are skipped after one that had work, so that a feed causes few additional commits.
const CHECKS_SKIPPED: usize = 11;
/// How long a purge waits for its files to be deleted. A query that still reads them delays that.
const DELETION_TIMEOUT: Duration = Duration::from_secs(5);
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Drops old history whenever this node leads, until it stops.
pub async fn expire_histories(writer: Arc<TableWriter>) -> Infallible {
    let membership = &writer.node.membership;
    let mut checks = periodic(CHECK_INTERVAL);
    let mut skipped = 0;
    loop {
        checks.tick().await;
        if !membership.is_leader() {
            continue;
        }
        // A single node attempts a write even if its disk is full.
        let is_full_alone =
            membership.topology().members.len() == 1 && !membership.placement().full_members().is_empty();
        let reason = if is_full_alone || writer.check_disk_space(&[], 0).is_err() {
            TruncationReason::FullDisk
        } else if skipped > 0 {
            skipped -= 1;
            continue;
        } else if membership.catalog().is_final() {
            // Otherwise this could be the only change of its side of a split, and cause a conflict.
            TruncationReason::Age
        } else {
            continue;
        };
        let catalog = membership.catalog().current();
        for (name, _) in catalog.iter() {
            if droppable_changes(membership, &catalog, name, reason, membership.unix_ms()) == 0 {
                continue;
            }
            skipped = CHECKS_SKIPPED;
            if let Err(error) = truncate_history(&writer, name, reason).await {
                tracing::warn!(table = name, %error, "cannot drop old history; the Leader will try again");
                break;
            }
        }
    }
}

/// Returns how many of a table's oldest changes should be dropped for `reason`.
fn droppable_changes(
    membership: &Membership,
    catalog: &TableCatalog,
    name: &str,
    reason: TruncationReason,
    unix_ms: u64,
) -> usize {
    let Some(history @ History { changes, .. }) = catalog.latest(name).map(|entry| &entry.history) else {
        return 0;
    };
    if reason == TruncationReason::FullDisk {
        return if history.partitions().next().is_some() { changes.len().div_ceil(2) } else { 0 };
    }
    let limit_ms = unix_ms.saturating_sub(membership.config().history_hours * 3_600_000);
    changes.iter().take_while(|change| change.ended_at <= limit_ms).count()
}

async fn truncate_history(writer: &TableWriter, name: &str, reason: TruncationReason) -> Result<(), Failure> {
    let membership = &writer.node.membership;
    let change = Change::automatic(writer, name, Target::Entry)?;
    let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
    // As with retention, the clock of one node must not destroy data.
    let unix_ms = membership.confirmed_unix_ms().await?;
    let changes = droppable_changes(membership, transaction.catalog(), name, reason, unix_ms);
    if changes == 0 {
        return Ok(());
    }
    let plan = Plan::new(|catalog, author| {
        // A write to another table may have dropped some of them since.
        match droppable_changes(membership, catalog, name, reason, unix_ms) {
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

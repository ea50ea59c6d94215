//! Applies the retention periods of tables on the Leader. `overlay_cluster::tables::expiry` has the rules.
//!
//! Rows are dropped only by a time that a majority of the voters has confirmed. This node's clock only decides when to
//! ask them.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::{ExpiryStep, TableEntry};
use overlay_core::api::failure::Failure;
use overlay_core::stats::Bounds;
use overlay_runtime::periodic;
use tokio::time::Instant;

use super::lost_partitions::replace_by_gaps;
use crate::write::adoption::Target;
use crate::write::plan::expiry::{Pass, plan_pass};
use crate::write::transaction::{Change, Plan, Transaction};
use crate::write::writer::TableWriter;

/// The interval between checks. A check reads only the catalog in memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the Leader compares its clock with the majority's, and retries a table that failed.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);

/// The state of the checks during one [`ROUND_INTERVAL`].
struct Round {
    started: Instant,
    /// The confirmed time minus this node's.
    clock_offset_ms: Option<i64>,
    failed_tables: BTreeSet<String>,
}

/// Drops expired rows whenever this node leads, until it stops. Each check first reviews the clocks of the devices.
pub async fn apply_retention(writer: Arc<TableWriter>) -> Infallible {
    let mut checks = periodic(CHECK_INTERVAL);
    loop {
        let mut round = Round { started: Instant::now(), clock_offset_ms: None, failed_tables: BTreeSet::new() };
        while round.started.elapsed() < ROUND_INTERVAL {
            checks.tick().await;
            writer.devices.check();
            check_tables(&writer, &mut round).await;
        }
    }
}

async fn check_tables(writer: &TableWriter, round: &mut Round) {
    let membership = &writer.node.membership;
    let catalog = membership.catalog().current();
    writer.expiry_clock.forget_removed(&catalog);
    for (name, _) in catalog.iter() {
        let Some(entry) = catalog.entry(name).filter(|entry| entry.retention.is_some()) else {
            continue;
        };
        // Every node measures this, because any may become the Leader.
        let elapsed = writer.expiry_clock.time_since_pass(name, entry);
        if !membership.is_leader() || round.failed_tables.contains(name) || !writer.devices.clocks().is_trusted() {
            continue;
        }
        if round.clock_offset_ms.is_none() {
            let Ok(confirmed_ms) = membership.confirmed_unix_ms().await else { return };
            round.clock_offset_ms = Some(confirmed_ms.wrapping_sub(membership.unix_ms()).cast_signed());
        }
        let estimate_ms = membership.unix_ms().saturating_add_signed(round.clock_offset_ms.unwrap_or(0));
        if entry.expiry_step(estimate_ms, elapsed).is_none() {
            continue;
        }
        round.clock_offset_ms = None;
        if let Err(error) = expire(writer, name).await {
            tracing::warn!(table = name, %error, "cannot drop expired rows; the Leader will try again");
            round.failed_tables.insert(name.to_owned());
        }
    }
}

async fn expire(writer: &TableWriter, name: &str) -> Result<(), Failure> {
    // The version before the pass should have the logged rows, but a flush may need the space that the pass frees.
    let _pause = writer.queues.pause(name).await.ok();
    let change = Change::automatic(writer, name, Target::NotConfigured)?;
    let Some(transaction) = Transaction::begin(writer, change).await? else { return Ok(()) };
    // Another write may have changed the table in the meantime.
    let Some(entry @ TableEntry { retention: Some(retention), .. }) = transaction.catalog().entry(name) else {
        return Ok(());
    };
    let unix_ms = writer.node.membership.confirmed_unix_ms().await?;
    match entry.expiry_step(unix_ms, writer.expiry_clock.time_since_pass(name, entry)) {
        None => Ok(()),
        Some(ExpiryStep::Pass) => {
            let expired = Bounds { min: i64::MIN, max: retention.limit_s(unix_ms) - 1 };
            let Pass { plan, failure } = plan_pass(&transaction, *retention, unix_ms).await?;
            transaction.commit(plan).await?;
            // A lost partition cannot be trimmed, and would make every pass fail.
            replace_by_gaps(writer, name, &[expired]).await?;
            failure.map_or(Ok(()), Err)
        }
        Some(ExpiryStep::Pause) => {
            tracing::warn!(
                table = name,
                hours_since_last_pass = unix_ms.saturating_sub(entry.expiry.unix_ms) / 3_600_000,
                hint = format!("if the clocks are right, run `overlay table retain {name} {retention}`"),
                "retention is paused: the clock has advanced further than the elapsed time explains"
            );
            transaction.commit(Plan::infallible(|catalog, author| catalog.pause_expiry(name, author))).await.map(drop)
        }
    }
}

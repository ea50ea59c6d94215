//! Applies the retention periods of tables on the Leader. [`overlay_cluster::tables::retention`] has the rules.
//!
//! Expiry is an ordinary write, and replica maintenance later deletes the files. Rows are dropped or rejected only by
//! a time that a majority of the members has confirmed. This node's clock only decides when to ask them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::{Author, ExpiryStep, Retention, TableCatalog, TableEntry};
use overlay_core::api::failure::Failure;
use overlay_runtime::periodic;
use tokio::time::Instant;

use crate::write::plan::rewriter::Rewriter;
use crate::write::writer::{Plan, TableWriter, log_deletion};

/// The interval between checks. A check reads only the catalog in memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which the Leader compares its clock with the majority's, and retries a table that failed.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);

/// For each table with a retention period, the Unix time of its last pass and when this process learned of it.
pub type LastPasses = BTreeMap<String, (u64, Instant)>;

/// The state of the checks during one [`ROUND_INTERVAL`].
struct Round {
    started: Instant,
    /// The confirmed time minus this node's.
    clock_offset_ms: Option<i64>,
    failed_tables: BTreeSet<String>,
}

/// Drops expired rows whenever this node leads, until it stops.
pub async fn apply_retention(writer: Arc<TableWriter>) -> Infallible {
    let mut checks = periodic(CHECK_INTERVAL);
    loop {
        let mut round = Round { started: Instant::now(), clock_offset_ms: None, failed_tables: BTreeSet::new() };
        while round.started.elapsed() < ROUND_INTERVAL {
            checks.tick().await;
            writer.check_retention(&mut round).await;
        }
    }
}

impl TableWriter {
    async fn check_retention(&self, round: &mut Round) {
        let membership = &self.node.membership;
        let catalog = membership.catalog().current();
        self.last_passes.lock().retain(|name, _| !catalog.is_absent(name));
        for (name, _) in catalog.iter() {
            let Some(entry) = catalog.entry(name).filter(|entry| entry.retention.is_some()) else {
                continue;
            };
            // Every node measures this, because any may become the Leader.
            let elapsed = self.time_since_pass(name, entry);
            if !membership.is_leader() || round.failed_tables.contains(name) {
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
            if let Err(error) = self.expire(name).await {
                tracing::warn!(table = name, %error, "cannot drop expired rows; the Leader will try again");
                round.failed_tables.insert(name.to_owned());
            }
        }
    }

    /// Returns the time that has certainly passed since the table's last pass, by the monotonic clock.
    fn time_since_pass(&self, name: &str, entry: &TableEntry) -> Duration {
        let latest = (entry.expiry.unix_ms, Instant::now());
        let mut passes = self.last_passes.lock();
        let known = passes.entry(name.to_owned()).or_insert(latest);
        if known.0 != latest.0 {
            *known = latest;
        }
        known.1.elapsed()
    }

    /// Returns the Unix time in seconds before which incoming rows have expired, if the table has a retention period.
    pub(crate) async fn incoming_limit_s(&self, name: &str, entry: Option<&TableEntry>) -> Option<i64> {
        let entry = entry?;
        let retention = entry.retention?;
        let confirmed_ms = self.node.membership.confirmed_unix_ms().await.ok();
        Some(retention.limit_s(entry.plausible_unix_ms(confirmed_ms, self.time_since_pass(name, entry))))
    }

    async fn expire(&self, name: &str) -> Result<(), Failure> {
        // The version before the pass should have the logged rows, but a flush may need the space that the pass frees.
        let _pause = self.queues.pause(name).await.ok();
        let _guard = self.write_lock.lock().await;
        let Some((catalog, author)) = self.begin_write(self.new_change_id()?).await? else { return Ok(()) };
        // Another write may have changed the table in the meantime.
        let Ok(Some(entry @ TableEntry { retention: Some(retention), .. })) = catalog.get(name) else {
            return Ok(());
        };
        let unix_ms = self.node.membership.confirmed_unix_ms().await?;
        let (plan, trimming) = match entry.expiry_step(unix_ms, self.time_since_pass(name, entry)) {
            None => return Ok(()),
            Some(ExpiryStep::Pass) => self.plan_pass(&catalog, name, *retention, unix_ms, &author).await?,
            Some(ExpiryStep::Pause) => {
                tracing::warn!(
                    table = name,
                    hours_since_last_pass = unix_ms.saturating_sub(entry.expiry.unix_ms) / 3_600_000,
                    hint = format!("if the clocks are right, run `overlay table retain {name} {retention}`"),
                    "retention is paused: the clock has advanced further than the elapsed time explains"
                );
                ((catalog.pause_expiry(name, &author), BTreeSet::new()), Ok(()))
            }
        };
        self.apply(&catalog, plan).await?;
        self.acknowledge(author.change).await?;
        self.discard_uploads(&catalog, &[]);
        trimming
    }

    /// Plans `overlay table retain`. The operator vouches for the time, so this also ends a pause.
    pub(crate) async fn plan_retention(
        &self,
        catalog: &TableCatalog,
        name: &str,
        retention: Option<Retention>,
        author: &Author,
    ) -> Result<Plan, Failure> {
        let proposal = catalog.retain(name, retention, author).map_err(|error| self.rejection_failure(&error))?;
        let Some(retention) = retention else { return Ok((proposal, BTreeSet::new())) };
        let unix_ms = self.node.membership.confirmed_unix_ms().await?;
        // The command reports the rows that remain, and the next check tries them again.
        Ok(self.plan_pass(catalog, name, retention, unix_ms, author).await?.0)
    }

    /// Plans dropping the expired rows. A partition that cannot be rewritten is kept, and the failure
    /// is returned with the plan, so that a lost file or a full disk does not keep the other partitions from expiring.
    async fn plan_pass(
        &self,
        catalog: &TableCatalog,
        name: &str,
        retention: Retention,
        unix_ms: u64,
        author: &Author,
    ) -> Result<(Plan, Result<(), Failure>), Failure> {
        self.check_not_hidden(catalog, name)?;
        let entry = catalog.get_existing(name).map_err(|error| self.rejection_failure(&error))?;
        let limit_s = retention.limit_s(unix_ms);
        let mut remainders = BTreeMap::new();
        let mut computed = BTreeSet::new();
        let mut trimming = Ok(());
        if let Some(version) = entry.current() {
            let rewriter = Rewriter::by_key(&version.schema, &self.transfers.uploads, None);
            for partition in &version.partitions {
                let id = partition.metadata.id;
                if !partition.has_rows_before(&version.schema, limit_s) {
                    continue;
                }
                match self.trim(&rewriter, partition, limit_s).await {
                    Ok(remainder) => {
                        computed.extend(remainder.iter().map(|remainder| remainder.metadata.id));
                        remainders.insert(id, remainder.map(|remainder| remainder.metadata));
                    }
                    Err(failure) => trimming = Err(failure),
                }
            }
            rewriter.finish(&computed);
        }
        let proposal = catalog.expire(name, retention, unix_ms, &remainders, author);
        if !remainders.is_empty() {
            log_deletion(catalog, &proposal, name, &format!("expired after the retention period of {retention}"));
        }
        Ok(((proposal, computed), trimming))
    }
}

//! Determines the time by which rows expire. `overlay_cluster::tables::expiry` has the rules.
//!
//! Rows are dropped or rejected only by a time that a majority of the voters has confirmed, and that the time since the
//! table's last pass of expiry makes plausible.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_cluster::tables::history::format_time;
use overlay_cluster::tables::{Retention, TableCatalog, TableEntry};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_membership::Membership;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The difference up to which a person's clock confirms the cluster's.
const CALLER_TOLERANCE_MS: u64 = 10 * 60_000;

#[derive(Default)]
pub struct ExpiryClock {
    /// For each table with a retention period, the Unix time of its last pass and when this process learned of it.
    last_passes: Mutex<BTreeMap<String, (u64, Instant)>>,
}

impl ExpiryClock {
    /// Returns the time that has certainly passed since the table's last pass, by the monotonic clock.
    pub fn time_since_pass(&self, name: &str, entry: &TableEntry) -> Duration {
        let latest = (entry.expiry.unix_ms, Instant::now());
        let mut passes = self.last_passes.lock();
        let known = passes.entry(name.to_owned()).or_insert(latest);
        if known.0 != latest.0 {
            *known = latest;
        }
        known.1.elapsed()
    }

    /// Returns the Unix time in seconds before which incoming rows have expired, if the table has a retention period.
    pub async fn incoming_limit_s(
        &self,
        membership: &Membership,
        name: &str,
        entry: Option<&TableEntry>,
    ) -> Option<i64> {
        let entry = entry?;
        let retention = entry.retention?;
        let confirmed_ms = membership.confirmed_unix_ms().await.ok();
        Some(retention.limit_s(entry.plausible_unix_ms(confirmed_ms, self.time_since_pass(name, entry))))
    }

    /// Forgets the tables that `catalog` does not have.
    pub fn forget_removed(&self, catalog: &TableCatalog) {
        self.last_passes.lock().retain(|name, _| !catalog.is_absent(name));
    }
}

/// Returns the period of a table whose retention is paused, if the clock of the person who resumes it confirms the time.
pub async fn period_to_resume(membership: &Membership, table: &str, caller_unix_ms: u64) -> Result<Retention, Failure> {
    let unix_ms = membership.confirmed_unix_ms().await?;
    let period = membership.catalog().current().entry(table).and_then(|entry| entry.paused_retention());
    let message = match period {
        Some(period) if unix_ms.abs_diff(caller_unix_ms) <= CALLER_TOLERANCE_MS => return Ok(period),
        Some(_) => format!(
            "nothing was deleted: Overlay's time is {}, and your device has another; correct the wrong clock first",
            format_time(unix_ms)
        ),
        None => format!("the retention of \"{table:.64}\" is not paused"),
    };
    Err(Failure::new(Reason::InvalidTableRequest, message))
}

//! Compares the sites of large networks after each change, so that a statement on one site reads only that site.
//!
//! It runs ordinary statements, which cache their verdicts as any other does. Skipping one costs only time.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use overlay_air_quality::comparing_statements;
use overlay_air_rules::DAY_S;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_frontend::json_rows;
use overlay_runtime::environment::Threads;
use overlay_runtime::periodic;
use overlay_transport::services::ClientService;
use tokio::time::{Instant, sleep};

use crate::query::runner::QueryRunner;
use crate::query::service::VERDICTS_CLIENT;

/// The interval at which a node looks for changes. It waits for one without any, because they come in series.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The times that the statements run after a change, unless they succeed. Memory or a member may be missing for a moment.
const ATTEMPTS_MAX: u32 = 3;
/// The time limit of a statement. The next one continues from the days that it has cached.
const QUERY_TIMEOUT: Duration = Duration::from_secs(600);
/// In the long run, the statements take one in this many seconds, even if their verdicts do not fit in the cache.
const SECONDS_PER_BUSY_SECOND: u32 = 20;
/// The time whose share they may take at once, which lets them follow several edits in a row.
const BURST_PERIOD: Duration = Duration::from_secs(3600);
/// The days before the present one whose changes are not worth writing the file, because every flush affects them.
const LIVE_DAYS: i64 = 2;

/// Follows the catalog whenever this node leads, until it stops.
pub(crate) async fn compare_in_advance(
    runner: Arc<QueryRunner>,
    queries: Arc<dyn ClientService>,
    threads: Threads,
) -> Infallible {
    let mut shutdown = runner.node.shutdown.subscribe();
    // A node that stops would otherwise wait for the statement.
    tokio::select! {
        never = follow_catalog(&runner, &queries, threads) => match never {},
        _ = shutdown.wait_for(Option::is_some) => {}
    }
    std::future::pending().await
}

async fn follow_catalog(runner: &Arc<QueryRunner>, queries: &Arc<dyn ClientService>, threads: Threads) -> Infallible {
    let membership = &runner.node.membership;
    let mut checks = periodic(CHECK_INTERVAL);
    // A strong reference would keep the files of replaced partitions.
    let mut seen = Weak::new();
    let mut attempts_left = 0;
    let mut budget = Budget { paid_at: Instant::now() };
    loop {
        checks.tick().await;
        if !membership.is_leader() {
            continue;
        }
        let previous = std::mem::replace(&mut seen, Arc::downgrade(&membership.catalog().snapshot()));
        if !seen.ptr_eq(&previous) {
            attempts_left = ATTEMPTS_MAX;
        } else if attempts_left > 0 {
            let started = Instant::now();
            attempts_left = if compare(runner, queries).await { 0 } else { attempts_left - 1 };
            let today = (membership.unix_ms() / 1000) as i64 / DAY_S;
            let runner = Arc::clone(runner);
            let _ = threads.run_blocking(move || runner.compared.save(today - LIVE_DAYS)).await;
            sleep(budget.charge(started, Instant::now())).await;
        }
    }
}

/// Runs the statements, and returns whether all have succeeded.
async fn compare(runner: &QueryRunner, queries: &Arc<dyn ClientService>) -> bool {
    let uses = runner.relay.summaries.compared_uses();
    let statements = comparing_statements(runner.node.membership.catalog().snapshot().tables());
    let mut is_complete = true;
    for sql in statements {
        let spec = QuerySpec { time_left: Some(QUERY_TIMEOUT), ..QuerySpec::new(QueryKind::Sql(sql)) };
        is_complete &= json_rows::select(queries, spec, VERDICTS_CLIENT).await.is_ok();
    }
    // The results that no statement has used are those of earlier versions and of removed tables.
    if is_complete {
        *runner.compared.obsolete_uses.lock() = uses;
    }
    is_complete
}

/// Limits the share of the time that the statements take.
struct Budget {
    /// The time by which the earlier statements are within their share.
    paid_at: Instant,
}

impl Budget {
    /// Records some work, and returns the pause that must follow it.
    fn charge(&mut self, started: Instant, ended: Instant) -> Duration {
        self.paid_at = self.paid_at.max(started) + (ended - started) * SECONDS_PER_BUSY_SECOND;
        self.paid_at.saturating_duration_since(ended + BURST_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_beyond_a_burst_takes_a_twentieth_of_the_time() {
        let minute = Duration::from_secs(60);
        let mut budget = Budget { paid_at: Instant::now() };
        // Idle time does not add to the burst.
        let mut now = budget.paid_at + 1000 * minute;
        let pauses = [(); 6].map(|()| {
            let pause = budget.charge(now, now + minute);
            now += minute + pause;
            pause.as_secs() / 60
        });
        assert_eq!(pauses, [0, 0, 0, 16, 19, 19]);
    }
}

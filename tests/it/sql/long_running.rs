//! Endless statements do not take resources from other queries.

use std::time::{Duration, Instant};

use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use serde_json::json;

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, WAIT_TIMEOUT, wait_until};
use crate::support::oracle::OracleQuery;

/// Each statement processes pairs of rows for minutes. The first counts them all; the other two evaluate an expensive
/// predicate on each pair and keep none.
const ENDLESS_STATEMENTS: [&str; 3] = [
    "SELECT count(*) FROM observations a, observations b, observations c, observations d",
    "SELECT a.aqi FROM observations a JOIN observations b ON levenshtein(a.site_name, b.site_name) > 999",
    "SELECT count(*) FROM observations a WHERE EXISTS (SELECT 1 FROM observations b WHERE \
     levenshtein(a.site_name, b.site_name) > 999)",
];

/// The metric `cpu_slots_busy` is the number of time slices in use.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn endless_statements_do_not_block_other_queries() {
    let limits = json!({ "threads": 2 });
    let cluster =
        Cluster::start(Setup { topology: TestTopology::Embedded, limits, sites: 40, ..Setup::default() }).await;
    // Start more statements than there are planning threads.
    let time_left = Some(Duration::from_secs(3));
    let spawn_endless = |statement: &&str| cluster.spawn_query(QuerySpec { time_left, ..sql(statement) });
    let tasks: Vec<_> = ENDLESS_STATEMENTS.iter().cycle().take(9).map(spawn_endless).collect();
    wait_until("the statements are running", async || match cluster.metrics().await.active_requests {
        running @ 0..4 => Err(format!("{running}")),
        _ => Ok(()),
    })
    .await;
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(1) {
        let query = OracleQuery { parameter: Some("OZONE"), ..OracleQuery::default() };
        for spec in [range(&query), sql("SELECT parameter, max(aqi) FROM observations GROUP BY parameter")] {
            let result = cluster.spawn_query(QuerySpec { time_left: Some(WAIT_TIMEOUT), ..spec }).await;
            assert!(!result.expect("the task does not panic").expect("a concurrent query succeeds").rows.is_empty());
        }
    }
    for result in tasks {
        let failure = result.await.expect("the task does not panic").err().expect("an endless statement times out");
        // The deadline error comes from the Leader, not from the client's own timeout.
        assert_eq!((failure.kind, failure.node.is_some()), (FailureKind::DeadlineExceeded, true), "{failure}");
    }
    let cleanup_start = Instant::now();
    wait_until("their threads are free", async || match cluster.metrics().await {
        metrics if metrics.plan_tasks + metrics.cpu_slots_busy == 0 => Ok(()),
        metrics => Err(format!("{} tasks, {} time slices", metrics.plan_tasks, metrics.cpu_slots_busy)),
    })
    .await;
    assert!(cleanup_start.elapsed() < Duration::from_secs(10), "{:?}", cleanup_start.elapsed());
}

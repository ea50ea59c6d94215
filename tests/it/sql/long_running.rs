//! Statements that compute for ever take nothing from anybody but themselves.

use std::time::{Duration, Instant};

use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use serde_json::json;

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Graph, PATIENCE, Setup, until};
use crate::support::oracle::Question;

/// Each looks at pairs for minutes: one hands all of them on to be counted, two ask each pair something that takes a
/// while and keep none.
const ENDLESS: [&str; 3] = [
    "SELECT count(*) FROM observations a, observations b, observations c, observations d",
    "SELECT a.aqi FROM observations a JOIN observations b ON levenshtein(a.site_name, b.site_name) > 999",
    "SELECT count(*) FROM observations a WHERE EXISTS (SELECT 1 FROM observations b WHERE \
     levenshtein(a.site_name, b.site_name) > 999)",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_asks_for_ever_keeps_no_thread_from_others() {
    let limits = json!({ "threads": 2 });
    let cluster = Cluster::start(Setup { graph: Graph::Embedded, limits, sites: 40, ..Setup::default() }).await;
    // More than there are threads for plans.
    let time_left = Some(Duration::from_secs(3));
    let endless = |text: &&str| cluster.ask_later(QuerySpec { time_left, ..sql(text) });
    let asked: Vec<_> = ENDLESS.iter().cycle().take(9).map(endless).collect();
    until("they run", async || match cluster.metrics().await.active_requests {
        running @ 0..4 => Err(format!("{running}")),
        _ => Ok(()),
    })
    .await;
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(1) {
        let question = Question { parameter: Some("OZONE"), ..Question::default() };
        for spec in [range(&question), sql("SELECT parameter, max(aqi) FROM observations GROUP BY parameter")] {
            let answer = cluster.ask_later(QuerySpec { time_left: Some(PATIENCE), ..spec }).await;
            assert!(!answer.expect("no panic").expect("answered beside them").rows.is_empty());
        }
    }
    for answer in asked {
        let failure = answer.await.expect("no panic").err().expect("they have no end");
        // The Leader says so, and not the client for want of an answer.
        assert_eq!((failure.kind, failure.node.is_some()), (FailureKind::DeadlineExceeded, true), "{failure}");
    }
    let left = Instant::now();
    until("their threads are free", async || match cluster.metrics().await {
        metrics if metrics.plan_tasks + metrics.turns_given == 0 => Ok(()),
        metrics => Err(format!("{} tasks, {} turns", metrics.plan_tasks, metrics.turns_given)),
    })
    .await;
    assert!(left.elapsed() < Duration::from_secs(10), "{:?}", left.elapsed());
}

//! All queries end through one cleanup path. These tests end queries in every possible way at random moments, then
//! check each node's metrics for leaked resources.

use std::time::Duration;

use fastrand::Rng;
use futures::future::join_all;
use overlay_client::Client;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::request::QuerySpec;
use overlay_scheduler::share::{Flow, Share};
use serde_json::json;

use crate::support::client::{collect_result, range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, WAIT_TIMEOUT, wait_until};
use crate::support::oracle::OracleQuery;

/// The minimum number of cancelled queries. About five in eight are cancelled; the rest end in other ways.
const CANCELLATIONS_MIN: usize = 500;
const QUERY_COUNT: usize = 900;
/// The number of concurrent clients. It exceeds `CONCURRENT_MAX`, so some queries end while queued.
const CLIENT_COUNT: usize = 10;
const CONCURRENT_MAX: u32 = 6;

/// Starts six nodes with little result memory, so that results wait for memory and spill.
async fn start_cluster() -> Cluster {
    let limits = json!({ "threads": 1, "concurrent_max": CONCURRENT_MAX, "team_concurrent_max": CONCURRENT_MAX, "idle_s": 1,
        "result_ttl_s": 1, "result_bytes_max": "1MiB" });
    Cluster::start(Setup { topology: TestTopology::SixNodes, limits, sites: 10, ..Setup::default() }).await
}

/// Returns a random query; some are slow and some are fast.
fn random_query(rng: &mut Rng) -> QuerySpec {
    let statements = [
        "SELECT parameter, site_name, avg(concentration) FROM observations GROUP BY parameter, site_name",
        "SELECT a.* FROM observations a JOIN observations b ON a.site_name = b.site_name LIMIT 20000",
        "SELECT * FROM observations ORDER BY concentration DESC",
        "SELECT * FROM observations LIMIT 1000",
    ];
    match rng.usize(0..6) {
        0 => range(&OracleQuery::default()),
        1 => range(&OracleQuery { parameter: Some("OZONE"), min: Some(20.0), ..OracleQuery::default() }),
        index => sql(statements[index - 2]),
    }
}

/// Runs one query and ends it at a random moment. Returns how it ended:
///
/// - `cancelled`: the client cancelled it.
/// - `gone`: the client disconnected, with `cancel_on_disconnect` set.
/// - `deadline`: its deadline passed.
/// - `left`: the client abandoned it, so the idle timeout applies.
/// - `read`: the client read the whole result.
async fn run_and_end_query(client: Client, seed: u64) -> &'static str {
    let mut rng = Rng::with_seed(seed);
    let max_delay_us = if rng.bool() { 3_000 } else { 60_000 };
    let delay = Duration::from_micros(rng.u64(0..max_delay_us));
    let other_modes = ["gone", "deadline", "left", "read"];
    let end_mode = if rng.usize(0..8) < 5 { "cancelled" } else { other_modes[rng.usize(..other_modes.len())] };
    let spec = QuerySpec {
        cancel_on_disconnect: end_mode == "gone",
        allow_partial: rng.bool(),
        encoding: if rng.bool() { "json" } else { "arrow_ipc" },
        time_left: Some(if end_mode == "deadline" { delay + Duration::from_millis(1) } else { WAIT_TIMEOUT }),
        ..random_query(&mut rng)
    };
    if end_mode == "read" {
        // Some fail, because memory is scarce.
        let _ = collect_result(&client, spec).await;
        return end_mode;
    }
    let Ok(mut result) = client.open(spec).await else { return end_mode };
    let is_reading = rng.bool();
    let reading = async {
        while is_reading && result.next().await.is_some_and(|batch| batch.is_ok()) {}
        std::future::pending::<()>().await;
    };
    let read_timeout = if end_mode == "deadline" { delay + Duration::from_millis(20) } else { delay };
    let _ = tokio::time::timeout(read_timeout, reading).await;
    if end_mode == "cancelled" || result.footer().is_some() {
        result.cancel().await;
    }
    // Disconnect, so that any remaining query is cleaned up by `cancel_on_disconnect` or the idle timeout.
    drop((result, client));
    end_mode
}

fn resources_in_use(metrics: &Metrics) -> [(&'static str, u64); 11] {
    [
        ("permits", u64::from(metrics.active_requests)),
        ("queue", u64::from(metrics.queue_size)),
        ("results", u64::from(metrics.results)),
        ("bytes in memory", metrics.result_bytes),
        ("bytes on disk", metrics.result_disk_bytes),
        ("bytes reserved", metrics.result_bytes_reserved),
        ("tasks", metrics.plan_tasks),
        ("time slices granted", metrics.cpu_slots_busy),
        ("time slices waiting", metrics.cpu_jobs_waiting),
        ("scans", metrics.scans_running),
        ("queries in flows", metrics.flows.iter().map(|flow| u64::from(flow.active + flow.queued)).sum()),
    ]
}

/// Waits until the given nodes report no resources in use.
async fn wait_until_idle(cluster: &Cluster, nodes: &[&str]) {
    for node in nodes {
        let client = cluster.client_of(node);
        wait_until(&format!("nothing is left on {node}"), async || {
            let metrics = client.metrics(WAIT_TIMEOUT).await.map_err(|failure| failure.to_string())?;
            let leaked: Vec<_> = resources_in_use(&metrics).into_iter().filter(|(_, count)| *count > 0).collect();
            if leaked.is_empty() { Ok(()) } else { Err(format!("{leaked:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn random_cancellations_leak_no_resources() {
    let seed = std::env::var("OVERLAY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(5);
    println!("OVERLAY_SEED={seed}");
    let cluster = start_cluster().await;
    let mut end_modes: Vec<&str> = Vec::new();
    for round in 0..QUERY_COUNT / CLIENT_COUNT {
        let seed_of = |n| seed * 1_000_003 + (round * CLIENT_COUNT + n) as u64;
        let queries = (0..CLIENT_COUNT).map(|n| run_and_end_query(cluster.client(), seed_of(n)));
        end_modes.extend(join_all(queries).await);
    }
    for (end_mode, min) in [
        ("cancelled", CANCELLATIONS_MIN),
        ("gone", QUERY_COUNT / 20),
        ("deadline", QUERY_COUNT / 20),
        ("left", QUERY_COUNT / 20),
        ("read", 1),
    ] {
        let count = end_modes.iter().filter(|other| **other == end_mode).count();
        assert!(count >= min, "{count} of {QUERY_COUNT} queries were {end_mode}");
    }
    wait_until_idle(&cluster, &["A", "B", "C", "D", "E", "F"]).await;
    // No permit has leaked: the maximum number of concurrent queries all succeed.
    let queries: Vec<_> =
        (0..CONCURRENT_MAX).map(|_| cluster.spawn_query(sql("SELECT count(*) FROM observations"))).collect();
    for result in queries {
        let result = result.await.expect("the task does not panic").expect("the query succeeds");
        assert_eq!(result.rows, [cluster.oracle.rows.len().to_string()]);
    }
}

/// A cancellation reaches every node on the route, including one where the scan would wait forever for a time slice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_reaches_waiting_remote_scans() {
    let limits = json!({ "threads": 1 });
    let cluster = Cluster::start(Setup { topology: TestTopology::SixNodes, limits, ..Setup::default() }).await;
    // Holding F's only time slice blocks its scans, but F still accepts requests.
    let share = Share { flow: Flow(None), client: 0, query: QueryId(0), weight: 1 };
    let time_slice = cluster.node("F").pool().time_slice(&share).await;
    let running_scans =
        async |node: &str| cluster.client_of(node).metrics(WAIT_TIMEOUT).await.map(|metrics| metrics.scans_running);
    let wait_for_scanning = async |expected: bool| {
        for node in ["E", "F"] {
            wait_until(&format!("{node} scans: {expected}"), async || match running_scans(node).await {
                Ok(count) if (count > 0) == expected => Ok(()),
                other => Err(format!("{other:?}")),
            })
            .await;
        }
    };
    for cancel_explicitly in [true, false] {
        let spec = QuerySpec { cancel_on_disconnect: !cancel_explicitly, ..range(&OracleQuery::default()) };
        let client = cluster.client();
        let mut result = client.open(spec).await.expect("the query is admitted");
        wait_for_scanning(true).await;
        if cancel_explicitly {
            result.cancel().await;
        }
        drop((result, client));
        wait_for_scanning(false).await;
    }
    drop(time_slice);
    wait_until_idle(&cluster, &["A", "B", "C", "D", "E", "F"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn killed_and_draining_nodes_leak_no_resources() {
    let limits = json!({ "threads": 1, "idle_s": 1, "result_ttl_s": 1 });
    let mut cluster = Cluster::start(Setup { topology: TestTopology::FiveNodes, limits, ..Setup::default() }).await;
    let spec = || QuerySpec { time_left: Some(Duration::from_secs(8)), ..sql("SELECT * FROM observations") };
    let frozen = cluster.freeze("D");
    let queries: Vec<_> = (0..20).map(|_| cluster.spawn_query(spec())).collect();
    wait_until("the queries are running", async || match cluster.metrics().await.active_requests {
        20 => Ok(()),
        running => Err(format!("{running}")),
    })
    .await;
    drop(frozen);
    cluster.kill("D");
    for result in queries {
        // Queries whose rows arrived before the kill succeed; the others fail.
        let _ = result.await.expect("the task does not panic");
    }
    wait_until_idle(&cluster, &["A", "B", "C", "E"]).await;
    let queries: Vec<_> = (0..20).map(|_| cluster.spawn_query(QuerySpec { allow_partial: true, ..spec() })).collect();
    cluster.drain("C").await;
    for result in queries {
        let _ = result.await.expect("the task does not panic");
    }
    wait_until_idle(&cluster, &["A", "B", "E"]).await;
}

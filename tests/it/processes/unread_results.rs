//! Results that clients never fetch are evicted in favor of results that are being read, and memory stays within the
//! budget.

use futures::{StreamExt, stream};
use overlay_client::Client;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::request::QuerySpec;
use serde_json::json;

use crate::support::client::{collect_result, range};
use crate::support::cluster::WAIT_TIMEOUT;
use crate::support::oracle::{Oracle, OracleQuery};
use crate::support::program::{TestSandbox, proc_status_bytes};
use crate::support::rows::assert_same;

const UNREAD_RESULTS: usize = 100;
const FETCHED_RESULTS: usize = 20;
/// The number of concurrent readers. Their results and those of the running queries exactly fill the budget.
const CONCURRENT_READERS: usize = 4;
/// The number of concurrent queries. Each may hold a complete result that cannot be evicted yet.
const CONCURRENT_QUERIES: u64 = 8;
/// The approximate Arrow size of a row with all columns.
const ROW_BYTES: u64 = 90;
/// The allowance for other memory: messages in flight, plans, and freed memory that the allocator retains.
const OVERHEAD_BYTES: u64 = 160 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
#[cfg_attr(target_os = "linux", ignore = "long")]
async fn unread_results_are_evicted_for_active_readers() {
    let sandbox = TestSandbox::new("embedded.json");
    sandbox.generate();
    let oracle = Oracle::read(&sandbox.dataset_dir());
    let result_bytes = oracle.rows.len() as u64 * ROW_BYTES;
    let budget = result_bytes * (CONCURRENT_QUERIES + CONCURRENT_READERS as u64);
    sandbox.edit_config(|config| {
        config["limits"]["result_bytes_max"] = json!(budget);
        config["limits"]["result_disk_bytes_max"] = json!(0);
        config["limits"]["concurrent_max"] = json!(CONCURRENT_QUERIES);
        config["limits"]["team_concurrent_max"] = json!(CONCURRENT_QUERIES);
    });
    sandbox.ingest();
    let up = sandbox.up(&[]);
    let address = sandbox.address("A");
    let expected = oracle.expected_rows(&OracleQuery::default());
    let full_scan = || QuerySpec { encoding: "arrow_ipc", ..range(&OracleQuery::default()) };
    let warm_up_result = collect_result(&Client::new(&address), full_scan()).await.expect("the query succeeds");
    assert_same(&warm_up_result.rows, &expected, "before");
    let metrics = async || -> Metrics {
        Client::new(&address).metrics(WAIT_TIMEOUT).await.expect("the node returns its metrics")
    };
    let bytes_per_result = metrics().await.result_bytes;
    assert!(
        (result_bytes / 2..=result_bytes * 11 / 10).contains(&bytes_per_result),
        "a result takes {bytes_per_result}, not {result_bytes}"
    );
    let memory_before = proc_status_bytes(sandbox.pid("A"), "VmHWM");

    let mut idle_clients = Vec::new();
    for _ in 0..UNREAD_RESULTS {
        let client = Client::new(&address);
        client.node().submit(full_scan(), "never fetches", Some(WAIT_TIMEOUT)).await.expect("the queue has capacity");
        idle_clients.push(client);
    }
    let run_query = async |n: usize| {
        let spec = QuerySpec { encoding: if n.is_multiple_of(2) { "arrow_ipc" } else { "json" }, ..full_scan() };
        collect_result(&Client::new(&address), spec).await
    };
    let results: Vec<_> =
        stream::iter((0..FETCHED_RESULTS).map(run_query)).buffered(CONCURRENT_READERS).collect().await;
    for (n, result) in results.into_iter().enumerate() {
        let result = result.unwrap_or_else(|error| panic!("reader {n}: {error:?}"));
        assert_same(&result.rows, &expected, "a fetched result");
    }
    let final_metrics = metrics().await;
    let memory_after = proc_status_bytes(sandbox.pid("A"), "VmHWM");
    println!(
        "{} rows, {bytes_per_result} bytes each; budget {budget}, peak {}; {} results left; memory {memory_before} → {memory_after}",
        expected.len(),
        final_metrics.result_bytes_peak,
        final_metrics.results
    );
    assert!(final_metrics.result_bytes_peak <= budget && final_metrics.result_bytes <= budget, "{final_metrics:?}");
    assert!(final_metrics.result_bytes_peak > budget / 2, "the budget was needed: {final_metrics:?}");
    assert!((final_metrics.results as usize) < UNREAD_RESULTS, "results were evicted: {final_metrics:?}");
    assert_eq!(final_metrics.queries_refused, 0, "{final_metrics:?}");
    assert!(
        memory_after < memory_before + budget + OVERHEAD_BYTES,
        "memory grew from {memory_before} to {memory_after} with a budget of {budget}"
    );
    drop(idle_clients);
    up.terminate().assert_exit(0, &[]);
}

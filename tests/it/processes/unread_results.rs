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
use crate::support::program::{TestSandbox, memory};
use crate::support::rows::assert_same;

const UNREAD: usize = 100;
const READ: usize = 20;
/// The number of concurrent readers. Their results and those of the running queries exactly fill the budget.
const READING: usize = 4;
/// The number of concurrent queries. Each may hold a complete result that cannot be evicted yet.
const RUNNING: u64 = 8;
/// The approximate Arrow size of a row with all columns.
const ROW_BYTES: u64 = 90;
/// The allowance for other memory: messages in flight, plans, and freed memory that the allocator retains.
const OTHER_BYTES: u64 = 160 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
async fn unread_results_are_evicted_for_active_readers() {
    let sandbox = TestSandbox::new("embedded.json");
    sandbox.generate();
    let oracle = Oracle::read(&sandbox.dataset_dir());
    let result_bytes = oracle.rows.len() as u64 * ROW_BYTES;
    let budget = result_bytes * (RUNNING + READING as u64);
    sandbox.edit_config(|config| {
        config["limits"]["result_bytes_max"] = json!(budget);
        config["limits"]["result_disk_bytes_max"] = json!(0);
        config["limits"]["concurrent_max"] = json!(RUNNING);
        config["limits"]["team_concurrent_max"] = json!(RUNNING);
    });
    sandbox.ingest();
    let up = sandbox.up(&[]);
    let address = sandbox.address("A");
    let expected = oracle.expected_rows(&OracleQuery::default());
    let all = || QuerySpec { encoding: "arrow_ipc", ..range(&OracleQuery::default()) };
    let warm = collect_result(&Client::new(&address), all()).await.expect("the query succeeds");
    assert_same(&warm.rows, &expected, "before");
    let metrics = async || -> Metrics { Client::new(&address).metrics(WAIT_TIMEOUT).await.expect("metrics") };
    let bytes_per_result = metrics().await.result_bytes;
    assert!(
        (result_bytes / 2..=result_bytes * 11 / 10).contains(&bytes_per_result),
        "a result takes {bytes_per_result}, not {result_bytes}"
    );
    let before = memory(sandbox.pid("A"), "VmHWM");

    let mut unread = Vec::new();
    for _ in 0..UNREAD {
        let client = Client::new(&address);
        client.node().submit(all(), "never fetches", Some(WAIT_TIMEOUT)).await.expect("the queue has capacity");
        unread.push(client);
    }
    let run_query = async |n: usize| {
        let spec = QuerySpec { encoding: if n.is_multiple_of(2) { "arrow_ipc" } else { "json" }, ..all() };
        collect_result(&Client::new(&address), spec).await
    };
    let results: Vec<_> = stream::iter((0..READ).map(run_query)).buffered(READING).collect().await;
    for (n, result) in results.into_iter().enumerate() {
        let result = result.unwrap_or_else(|error| panic!("reader {n}: {error:?}"));
        assert_same(&result.rows, &expected, "a fetched result");
    }
    let end = metrics().await;
    let after = memory(sandbox.pid("A"), "VmHWM");
    println!(
        "{} rows, {bytes_per_result} bytes each; budget {budget}, peak {}; {} results left; memory {before} → {after}",
        expected.len(),
        end.result_bytes_peak,
        end.results
    );
    assert!(end.result_bytes_peak <= budget && end.result_bytes <= budget, "{end:?}");
    assert!(end.result_bytes_peak > budget / 2, "the budget was needed: {end:?}");
    assert!((end.results as usize) < UNREAD, "results were evicted: {end:?}");
    assert_eq!(end.queries_refused, 0, "{end:?}");
    assert!(after < before + budget + OTHER_BYTES, "memory grew from {before} to {after} with a budget of {budget}");
    drop(unread);
    up.terminate().assert_exit(0, &[]);
}

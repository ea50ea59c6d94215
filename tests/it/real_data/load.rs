//! Load tests: ten reference queries and ninety point queries run concurrently, all correct, none rejected and within
//! every limit. Also, a hundred results that are never fetched do not block twenty that are.

use std::time::{Duration, Instant};

use fastrand::Rng;
use overlay_client::Client;
use overlay_core::api::request::{QueryKind, QuerySpec, RangeFilter};
use serde_json::Value;

use super::{REFERENCE_QUERY, assert_reference_result, lock_real_data, real_dataset_dir};
use crate::support::client::spec;
use crate::support::csv_text::{self, FULL_AQS_ID, PARAMETER, UTC, assert_same, join_row, parse_result};
use crate::support::program::{ProcessOutput, eventually, proc_status_bytes};

const REFERENCE_COUNT: usize = 10;
const POINT_COUNT: usize = 90;

/// Samples rows from the dataset's CSV files.
fn sample_rows(seed: u64) -> Vec<Vec<String>> {
    let mut rng = Rng::with_seed(seed);
    let days = csv_text::days(&real_dataset_dir());
    // Use only a few days, to avoid reading all 188 MB. Include the first and last day of each team.
    let mut sampled_days: Vec<&str> = vec!["20200810", "20200820", "20200821", "20200924"];
    sampled_days.extend((0..5).map(|_| days[rng.usize(..days.len())].as_str()));
    let rows: Vec<_> = sampled_days.iter().map(|day| csv_text::rows_of_day(&real_dataset_dir(), day)).collect();
    (0..POINT_COUNT)
        .map(|_| {
            let day = &rows[rng.usize(..rows.len())];
            day[rng.usize(..day.len())].clone()
        })
        .collect()
}

#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn hundred_concurrent_queries_are_correct() {
    let real_data = lock_real_data();
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let points = sample_rows(seed);
    let sandbox = real_data.sandbox("one_host.json");
    let up = sandbox.up(&[]);
    let start = Instant::now();
    let run_point = |row: &Vec<String>| -> ProcessOutput {
        let sql = format!(
            "SELECT * FROM observations WHERE full_aqs_id = '{}' AND parameter = '{}' AND utc = TIMESTAMP '{}'",
            row[FULL_AQS_ID],
            row[PARAMETER],
            row[UTC].trim_end_matches('Z').replace('T', " "),
        );
        sandbox.run(&["sql", &sql, "--timeout", "300", "--format", "csv"])
    };
    std::thread::scope(|scope| {
        let run_reference = || sandbox.run(&[&REFERENCE_QUERY[..], &["--timeout", "300", "--format", "csv"]].concat());
        let reference_threads: Vec<_> = (0..REFERENCE_COUNT).map(|_| scope.spawn(run_reference)).collect();
        let point_threads: Vec<_> = points.iter().map(|row| (row, scope.spawn(move || run_point(row)))).collect();
        for (row, thread) in point_threads {
            let output = thread.join().unwrap();
            output.assert_exit(0, &["1 row in"]);
            assert_same(&parse_result(&output.stdout_text()), &[join_row(row.clone())], "a point query");
        }
        for thread in reference_threads {
            let output = thread.join().unwrap();
            output.assert_exit(0, &["225,521 rows in"]);
            assert_reference_result(&output.stdout_text(), "a reference query");
        }
    });
    println!("{REFERENCE_COUNT} reference and {POINT_COUNT} point queries in {:?}", start.elapsed());

    let metrics = eventually("the Leader is idle", || {
        let stdout = sandbox.run_expecting(&["metrics", "--format", "json"], 0, &[]);
        let metrics: Value = serde_json::from_str(&stdout).unwrap();
        (metrics["active_requests"] == 0 && metrics["results"] == 0).then_some(metrics)
    });
    let metric = |name: &str| metrics[name].as_u64().unwrap_or_else(|| panic!("{name}: {metrics}"));
    assert!(metric("queue_peak") <= metric("queue_capacity"), "{metrics}");
    assert!((1..=metric("max_capacity")).contains(&metric("active_peak")), "{metrics}");
    assert!((1..=metric("result_bytes_max")).contains(&metric("result_bytes_peak")), "{metrics}");
    assert_eq!((metric("queries_refused"), metric("queue_size"), metric("result_bytes")), (0, 0, 0), "{metrics}");
    assert_eq!(metric("queries_admitted"), (REFERENCE_COUNT + POINT_COUNT) as u64, "{metrics}");
    up.terminate().assert_exit(0, &[]);
}

const UNREAD_COUNT: usize = 100;
const READ_COUNT: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the real dataset in datasets/2020-fire"]
async fn hundred_unread_results_do_not_block_twenty_readers() {
    let real_data = lock_real_data();
    let sandbox = real_data.sandbox("one_host.json");
    let up = sandbox.up(&[]);
    let address = sandbox.address("A");
    let time_left = Some(Duration::from_secs(300));
    let filter = RangeFilter { parameter: Some("PM2.5".into()), min: Some(5.0), max: Some(35.0), ..Default::default() };
    let memory_before = proc_status_bytes(sandbox.pid("A"), "VmHWM");
    let start = Instant::now();
    let mut idle_clients = Vec::new();
    for _ in 0..UNREAD_COUNT {
        let client = Client::new(&address);
        let spec = QuerySpec { time_left, ..spec(QueryKind::Range(filter.clone())) };
        client.node().submit(spec, "never fetches", None).await.expect("the queue has capacity");
        idle_clients.push(client);
    }
    std::thread::scope(|scope| {
        let run_query = || sandbox.run(&[&REFERENCE_QUERY[..], &["--timeout", "300", "--format", "csv"]].concat());
        let threads: Vec<_> = (0..READ_COUNT).map(|_| scope.spawn(run_query)).collect();
        for output in threads.into_iter().map(|thread| thread.join().unwrap()) {
            output.assert_exit(0, &["225,521 rows in"]);
            assert_reference_result(&output.stdout_text(), "a fetched result");
        }
    });
    let metrics = Client::new(&address).metrics(Duration::from_secs(60)).await.expect("the node returns its metrics");
    let memory_after = proc_status_bytes(sandbox.pid("A"), "VmHWM");
    println!(
        "{UNREAD_COUNT} unread and {READ_COUNT} read in {:?}; result bytes peak {} of {}; the Leader's memory {memory_before} → {memory_after}",
        start.elapsed(),
        metrics.result_bytes_peak,
        metrics.result_bytes_max,
    );
    assert!(metrics.result_bytes_peak <= metrics.result_bytes_max, "{metrics:?}");
    assert!(memory_after < memory_before + metrics.result_bytes_max + (512 << 20), "{memory_before} → {memory_after}");
    up.terminate().assert_exit(0, &[]);
}

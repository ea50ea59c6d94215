//! Results that exceed the result memory spill to disk. They read back unchanged, and their files are removed
//! afterwards.

use std::fs;
use std::path::PathBuf;

use fastrand::Rng;
use futures::StreamExt;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use serde_json::{Value, json};

use crate::queries::chunks::decode_rows;
use crate::support::client::{collect_result, range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, WAIT_TIMEOUT, wait_until};
use crate::support::oracle::OracleQuery;

/// The memory limit for results. The results in this file are several times larger.
const MEMORY_BYTES: u64 = 128 << 10;
/// Selects all rows in an order that does not depend on which node responds first.
const ALL_ROWS_SQL: &str =
    "SELECT * FROM observations ORDER BY parameter, site_name, utc, concentration, latitude, longitude";

async fn start_embedded(limits: Value) -> Cluster {
    let strategies = json!({ "chunking_strategy": "fixed", "chunk_size": 150 });
    let mut merged_limits = json!({ "threads": 1, "result_bytes_max": MEMORY_BYTES });
    for (key, value) in limits.as_object().expect("the limits are a JSON object") {
        merged_limits[key] = value.clone();
    }
    Cluster::start(Setup { topology: TestTopology::Embedded, strategies, limits: merged_limits, ..Setup::default() })
        .await
}

/// Runs a query to its end without reading it.
async fn run_to_completion(cluster: &Cluster, spec: QuerySpec) -> (QueryId, u64) {
    let client = cluster.client();
    let reply = client
        .node()
        .submit(QuerySpec { wait_for_totals: true, ..spec }, "test", Some(WAIT_TIMEOUT))
        .await
        .expect("the query completes");
    assert_eq!(reply.state, QueryState::Ready);
    (reply.id, reply.total_chunks.expect("a finished query reports its totals"))
}

/// Returns A's spill directory.
fn spill_dir(cluster: &Cluster) -> PathBuf {
    let state = fs::read_dir(cluster.dir().join("state")).expect("the state directory is readable");
    let dirs: Vec<PathBuf> =
        state.map(|entry| entry.expect("the directory entry is readable").path().join("A/spool")).collect();
    dirs.into_iter().find(|dir| dir.is_dir()).expect("A has created its spill directory")
}

fn spill_files(cluster: &Cluster) -> Vec<PathBuf> {
    let entries = fs::read_dir(spill_dir(cluster)).expect("the directory exists");
    entries.map(|entry| entry.expect("the directory entry is readable").path()).collect()
}

/// Waits until no result remains in memory or on disk.
async fn wait_until_empty(cluster: &Cluster) {
    wait_until("all results are released", async || {
        let metrics = cluster.metrics().await;
        let usage = (metrics.results, metrics.result_bytes, metrics.result_disk_bytes, spill_files(cluster).len());
        if usage == (0, 0, 0, 0) { Ok(()) } else { Err(format!("{usage:?}")) }
    })
    .await;
}

#[tokio::test]
#[ignore = "long"]
async fn spilled_result_is_byte_identical() {
    let limited = start_embedded(json!({})).await;
    let unlimited = start_embedded(json!({ "result_bytes_max": "64MiB" })).await;
    for encoding in ["json", "arrow_ipc"] {
        let spec = || QuerySpec { encoding, ..sql(ALL_ROWS_SQL) };
        let (id, total) = run_to_completion(&limited, spec()).await;
        let (unlimited_id, unlimited_total) = run_to_completion(&unlimited, spec()).await;
        assert_eq!(total, unlimited_total);
        let metrics = limited.metrics().await;
        assert!(metrics.result_bytes <= MEMORY_BYTES && metrics.result_disk_bytes > MEMORY_BYTES, "{metrics:?}");
        assert_eq!((unlimited.metrics().await.result_disk_bytes, metrics.result_disk_bytes_max), (0, 4 << 30));
        // Windows has no permission bits.
        #[cfg(unix)]
        for file in spill_files(&limited).iter().chain([&spill_dir(&limited)]) {
            use std::os::unix::fs::PermissionsExt;
            assert_eq!(
                fs::metadata(file).expect("the spill file exists").permissions().mode() & 0o077,
                0,
                "{}",
                file.display()
            );
        }
        let mut rng = Rng::with_seed(11);
        let mut order: Vec<u64> = (0..total).chain(0..total / 3).collect();
        rng.shuffle(&mut order);
        for index in order {
            let from_disk =
                limited.client().node().chunk(id, index, None, None).await.expect("the chunk can be fetched");
            let from_memory = unlimited
                .client()
                .node()
                .chunk(unlimited_id, index, None, None)
                .await
                .expect("the chunk can be fetched");
            // Arrow dictionaries may list their values in a different order.
            let same_bytes = from_disk.data == from_memory.data && from_disk.chunks == from_memory.chunks;
            assert!(same_bytes || encoding == "arrow_ipc", "the bytes of chunk {index}");
            assert_eq!(
                decode_rows(&from_disk, encoding),
                decode_rows(&from_memory, encoding),
                "chunk {index} as {encoding}"
            );
        }
        // Acknowledging chunks while reading frees their disk space.
        let client = limited.client();
        for index in 0..total {
            client.node().chunk(id, index, index.checked_sub(1), None).await.expect("the chunk can be fetched");
        }
        client.node().stream(id, total, Some(total - 1)).await.expect("the stream opens").next().await;
        assert_eq!(limited.metrics().await.result_disk_bytes, 0);
        client.node().cancel(id).await.expect("the query exists");
        wait_until_empty(&limited).await;
    }
    let result = collect_result(&limited.client(), sql(ALL_ROWS_SQL)).await.expect("the query succeeds");
    assert_eq!(result.rows, limited.oracle.expected_rows(&OracleQuery::default()));
}

#[tokio::test]
async fn full_memory_and_disk_fail_query_and_name_both_limits() {
    let cluster = start_embedded(json!({ "result_disk_bytes_max": 64 << 10 })).await;
    let failure = collect_result(&cluster.client(), sql(ALL_ROWS_SQL))
        .await
        .map(|result| result.rows.len())
        .expect_err("the result exceeds both limits");
    assert_eq!((failure.kind, failure.reason_code()), (FailureKind::ResourceExhausted, "RESULT_BYTES"), "{failure:?}");
    for setting in ["limits.result_bytes_max", "limits.result_disk_bytes_max"] {
        assert!(failure.message.contains(setting), "{failure}");
    }
    let small_result = collect_result(&cluster.client(), sql("SELECT * FROM observations LIMIT 300"))
        .await
        .expect("the query succeeds");
    assert_eq!(small_result.rows.len(), 300);
    let metrics = cluster.metrics().await;
    assert!(metrics.result_disk_bytes_peak <= 64 << 10 && metrics.result_bytes_peak <= MEMORY_BYTES, "{metrics:?}");
}

#[tokio::test]
async fn disk_failure_affects_only_queries_that_spill() {
    let cluster = start_embedded(json!({})).await;
    // A range result is stored zone by zone, so its first chunks are in memory.
    let (id, total) = run_to_completion(&cluster, range(&OracleQuery::default())).await;
    for file in spill_files(&cluster) {
        let length = fs::metadata(&file).expect("the spill file exists").len();
        fs::File::options()
            .write(true)
            .open(&file)
            .and_then(|file| file.set_len(length - 9))
            .expect("the file is truncated");
    }
    let failure =
        cluster.client().node().chunk(id, total - 1, None, None).await.expect_err("the spill file is corrupt");
    assert_eq!((failure.kind, failure.reason_code()), (FailureKind::DataLoss, "SPILL_CORRUPT"), "{failure:?}");
    cluster.client().node().chunk(id, 0, None, None).await.expect("chunks in memory are unaffected");
    cluster.client().node().cancel(id).await.expect("the query exists");
    wait_until_empty(&cluster).await;

    let dir = spill_dir(&cluster);
    fs::remove_dir(&dir).expect("the spill directory is empty");
    fs::write(&dir, "in the way").expect("the write succeeds");
    let failure = collect_result(&cluster.client(), sql(ALL_ROWS_SQL))
        .await
        .map(|result| result.rows.len())
        .expect_err("the spill directory is missing");
    assert_eq!((failure.kind, failure.reason_code()), (FailureKind::Internal, "SPILL_IO"), "{failure:?}");
    assert!(failure.message.contains("limits.result_disk_bytes_max"), "{failure}");
    let small_result = collect_result(&cluster.client(), sql("SELECT * FROM observations LIMIT 300"))
        .await
        .expect("the query succeeds");
    assert_eq!(small_result.rows.len(), 300);
    wait_until("the disk space is released", async || match cluster.metrics().await.result_disk_bytes {
        0 => Ok(()),
        bytes => Err(format!("{bytes} bytes")),
    })
    .await;
}

#[tokio::test]
async fn leftover_spill_files_are_removed_at_start() {
    let mut cluster = start_embedded(json!({})).await;
    run_to_completion(&cluster, sql(ALL_ROWS_SQL)).await;
    let dir = spill_dir(&cluster);
    assert!(!spill_files(&cluster).is_empty());
    cluster.kill("A");
    // Simulate a file left by a process that could not clean up.
    fs::create_dir_all(&dir).expect("the directory is created");
    fs::write(dir.join("left.rows"), "rows").expect("the write succeeds");
    cluster.start_node(&"A".into()).await;
    cluster.wait_until_complete().await;
    assert!(spill_files(&cluster).is_empty(), "{:?}", spill_files(&cluster));
    assert_eq!(cluster.metrics().await.result_disk_bytes, 0);
    let result = collect_result(&cluster.client(), sql(ALL_ROWS_SQL)).await.expect("the query succeeds");
    assert_eq!(result.rows.len(), cluster.oracle.rows.len());
}

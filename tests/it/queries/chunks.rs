//! Tests reading results by chunk, in any order, until they are acknowledged, cancelled, evicted or expired. Also tests
//! admission and deadlines.

use std::time::Duration;

use futures::StreamExt;
use overlay_columnar::encoding;
use overlay_columnar::encoding::schema::decode_schema;
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_transport::chunk_message::ChunkMessage;
use serde_json::{Value, json};

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, wait_until};
use crate::support::oracle::OracleQuery;
use crate::support::rows::{assert_same, row_strings};

/// Starts one node with the given limits and chunks of 150 rows.
async fn start_embedded(limits: Value) -> Cluster {
    start(TestTopology::Embedded, limits).await
}

/// Starts a Leader with the given limits, and a worker. While the worker is frozen, scans start but make no progress.
async fn start_pair(limits: Value) -> Cluster {
    start(TestTopology::Pair, limits).await
}

async fn start(topology: TestTopology, limits: Value) -> Cluster {
    let strategies = json!({ "chunking_strategy": "fixed", "chunk_size": 150 });
    let mut merged_limits = json!({ "threads": 1 });
    for (key, value) in limits.as_object().expect("the limits are a JSON object") {
        merged_limits[key] = value.clone();
    }
    Cluster::start(Setup { topology, strategies, limits: merged_limits, ..Setup::default() }).await
}

async fn submit(cluster: &Cluster, spec: QuerySpec) -> Result<QueryId, Failure> {
    Ok(cluster.client().node().submit(spec, "test", None).await?.id)
}

/// Returns a query for all rows.
fn full_scan() -> QuerySpec {
    range(&OracleQuery::default())
}

/// Runs a query to completion without reading it. Returns its id and chunk count.
async fn run_to_completion(cluster: &Cluster, spec: QuerySpec) -> (QueryId, u64) {
    let reply = cluster
        .client()
        .node()
        .submit(QuerySpec { wait_for_totals: true, ..spec }, "test", None)
        .await
        .expect("the query is accepted");
    assert_eq!(reply.state, QueryState::Ready);
    assert!(reply.total_records.is_some());
    (reply.id, reply.total_chunks.expect("a finished query reports its totals"))
}

async fn fetch_chunk(cluster: &Cluster, id: QueryId, index: u64) -> Result<ChunkMessage, Failure> {
    cluster.client().node().chunk(id, index, None, None).await
}

/// Verifies and decodes a self-contained chunk message.
pub fn decode_rows(message: &ChunkMessage, encoding: &str) -> Vec<String> {
    assert_eq!(message.data.checksum(), message.checksum);
    let schema = decode_schema(&message.schema).expect("every chunk includes the schema");
    let encoding = encoding::by_name(encoding).expect("the encoding exists");
    encoding
        .decode(&message.data.to_contiguous(), &message.chunks, &schema)
        .expect("the chunk decodes")
        .iter()
        .flat_map(row_strings)
        .collect()
}

#[track_caller]
fn assert_failure<T: std::fmt::Debug>(result: Result<T, Failure>, kind: FailureKind, reason: &str) {
    let failure = result.expect_err("the call fails");
    assert_eq!((failure.kind, failure.reason_code()), (kind, reason), "{failure:?}");
}

#[tokio::test]
async fn chunks_are_read_in_any_order_and_twice() {
    let cluster = start_embedded(json!({})).await;
    let query = OracleQuery { parameter: Some("OZONE"), ..OracleQuery::default() };
    for encoding in ["arrow_ipc", "packed", "json"] {
        let (id, total) = run_to_completion(&cluster, QuerySpec { encoding, ..range(&query) }).await;
        assert!(total > 4, "{total} chunks");
        let mut chunks_read: Vec<(u64, Vec<String>)> = Vec::new();
        for index in [2, 0, total - 1, 2].into_iter().chain((0..total).rev()) {
            let message = fetch_chunk(&cluster, id, index).await.expect("the chunk can be fetched");
            let [meta] = message.chunks.as_slice() else { panic!("expected exactly one chunk") };
            assert_eq!((meta.index, meta.is_last), (index, index == total - 1));
            assert_eq!((message.total_chunks, message.footer.is_some()), (Some(total), meta.is_last));
            let rows = decode_rows(&message, encoding);
            assert_eq!((rows.len() as u64, rows.len() == 150 || meta.is_last), (meta.rows, true));
            match chunks_read.iter().find(|(read_index, _)| *read_index == index) {
                Some((_, first_read)) => assert_eq!(*first_read, rows, "chunk {index} is the same at every read"),
                None => chunks_read.push((index, rows)),
            }
        }
        let mut all_rows: Vec<String> = chunks_read.into_iter().flat_map(|(_, rows)| rows).collect();
        all_rows.sort();
        assert_same(&all_rows, &cluster.oracle.expected_rows(&query), encoding);
        assert_failure(fetch_chunk(&cluster, id, total).await, FailureKind::OutOfRange, "CHUNK_OUT_OF_RANGE");
        assert_failure(fetch_chunk(&cluster, id, u64::MAX).await, FailureKind::OutOfRange, "CHUNK_OUT_OF_RANGE");
    }
    assert_failure(fetch_chunk(&cluster, QueryId(5), 0).await, FailureKind::NotFound, "unknown");
    assert_failure(cluster.client().node().cancel(QueryId(5)).await, FailureKind::NotFound, "unknown");
    assert_failure(cluster.client().node().query_status(QueryId(5)).await, FailureKind::NotFound, "unknown");
}

#[tokio::test]
async fn empty_result_has_one_chunk_with_schema() {
    let cluster = start_embedded(json!({})).await;
    for encoding in ["arrow_ipc", "packed", "json"] {
        let query = OracleQuery { parameter: Some("RADON"), columns: &["utc", "aqi"], ..OracleQuery::default() };
        let (id, total) = run_to_completion(&cluster, QuerySpec { encoding, ..range(&query) }).await;
        let message = fetch_chunk(&cluster, id, 0).await.expect("the chunk can be fetched");
        assert_eq!((total, message.chunks[0].is_last, message.chunks[0].rows), (1, true, 0));
        assert_eq!(decode_schema(&message.schema).expect("the schema decodes").fields().len(), 2);
        assert!(decode_rows(&message, encoding).is_empty());
    }
}

#[tokio::test]
async fn acknowledged_and_cancelled_chunks_free_their_memory() {
    let cluster = start_embedded(json!({})).await;
    let client = cluster.client();
    let (id, total) = run_to_completion(&cluster, full_scan()).await;
    let before_ack = cluster.metrics().await;
    assert!(before_ack.results == 1 && before_ack.result_bytes > 0, "{before_ack:?}");
    client.node().chunk(id, 3, Some(2), None).await.expect("the chunk can be fetched");
    assert_failure(fetch_chunk(&cluster, id, 2).await, FailureKind::NotFound, "acknowledged");
    fetch_chunk(&cluster, id, 3).await.expect("reading alone acknowledges nothing");
    let after_ack = cluster.metrics().await;
    assert!(
        after_ack.result_bytes < before_ack.result_bytes,
        "{} of {}",
        after_ack.result_bytes,
        before_ack.result_bytes
    );
    assert_eq!(client.node().cancel(id).await, Ok(QueryState::Ready));
    assert_failure(fetch_chunk(&cluster, id, total - 1).await, FailureKind::NotFound, "cancelled");
    let after_cancel = cluster.metrics().await;
    assert_eq!((after_cancel.results, after_cancel.result_bytes, after_cancel.active_requests), (0, 0, 0));
    assert!(after_cancel.result_bytes_peak <= after_cancel.result_bytes_max);
}

#[tokio::test]
async fn stream_can_start_at_any_chunk() {
    let cluster = start_embedded(json!({})).await;
    let client = cluster.client();
    let (id, total) = run_to_completion(&cluster, full_scan()).await;
    for from in [0, 3, total - 1, 5] {
        let mut stream = client.node().stream(id, from, None).await.expect("the stream opens");
        let mut next = from;
        let mut footer = None;
        while let Some(message) = stream.next().await {
            let message = message.expect("the stream yields a message");
            for meta in &message.chunks {
                assert_eq!((meta.index, meta.is_last), (next, next == total - 1));
                next += 1;
            }
            footer = message.footer;
        }
        assert_eq!(
            (next, footer.expect("the result ends with a footer").rows),
            (total, cluster.oracle.rows.len() as u64)
        );
    }
    // With all chunks acknowledged, only the footer remains.
    let mut stream = client.node().stream(id, total, Some(total - 1)).await.expect("the stream opens");
    let message = stream.next().await.expect("the stream yields a message").expect("the result ends with a footer");
    assert!(message.chunks.is_empty() && message.footer.is_some() && stream.next().await.is_none());
    let mut past_end_stream = client.node().stream(id, total + 1, None).await.expect("the stream opens");
    assert_failure(
        past_end_stream.next().await.expect("the stream yields a message"),
        FailureKind::OutOfRange,
        "CHUNK_OUT_OF_RANGE",
    );
}

#[tokio::test]
async fn reports_totals_once_known() {
    let cluster = start_pair(json!({})).await;
    let client = cluster.client();
    let query = OracleQuery { parameter: Some("CO"), ..OracleQuery::default() };
    let expected = cluster.oracle.expected_rows(&query).len() as u64;
    let reply = client
        .node()
        .submit(QuerySpec { wait_for_totals: true, ..range(&query) }, "test", None)
        .await
        .expect("the query completes");
    assert_eq!((reply.total_records, reply.total_chunks), (Some(expected), Some(expected.div_ceil(150).max(1))));
    assert_eq!(reply.hops, ["A".into(), "B".into()]);
    let status = client.node().query_status(reply.id).await.expect("the query has a status");
    assert_eq!((status.state, status.total_records, status.partial), (QueryState::Ready, Some(expected), false));
    // With `wait_for_totals`, the submit call returns the query's failure.
    let outcome = client
        .node()
        .submit(QuerySpec { wait_for_totals: true, ..sql("SELECT x FROM observations") }, "test", None)
        .await;
    assert_failure(outcome, FailureKind::InvalidArgument, "QUERY");
    let frozen = cluster.freeze("B");
    let id = submit(&cluster, full_scan()).await.expect("the query is accepted");
    let running = client.node().query_status(id).await.expect("the query has a status");
    assert_eq!((running.total_chunks, running.total_records), (None, None));
    drop(frozen);
    wait_for_state(&cluster, id, QueryState::Ready).await;
}

#[tokio::test]
async fn full_store_evicts_finished_results_then_rejects() {
    const STORE_BYTES: u64 = 400 << 10;
    let cluster = start_embedded(json!({ "result_bytes_max": STORE_BYTES, "result_disk_bytes_max": 0 })).await;
    // Arrow rows are larger than packed ones, so a few results fill the store.
    let query = OracleQuery { parameter: Some("PM2.5"), ..OracleQuery::default() };
    let query = || QuerySpec { encoding: "arrow_ipc", ..range(&query) };
    let mut ids = Vec::new();
    for _ in 0..12 {
        ids.push(run_to_completion(&cluster, query()).await.0);
        let metrics = cluster.metrics().await;
        assert!(metrics.result_bytes_peak <= STORE_BYTES, "{metrics:?}");
    }
    // The least recently read result was evicted first, and the newest remains.
    assert_failure(fetch_chunk(&cluster, ids[0], 0).await, FailureKind::NotFound, "evicted");
    fetch_chunk(&cluster, ids[11], 0).await.expect("the newest result is still stored");
    let text = "SELECT a.*, b.utc AS other FROM observations a, (SELECT utc FROM observations LIMIT 20) b";
    let outcome = cluster.query(sql(text)).await.map(|result| result.rows.len());
    assert_failure(outcome, FailureKind::ResourceExhausted, "RESULT_BYTES");
    run_to_completion(&cluster, query()).await;
    assert!(cluster.metrics().await.result_bytes_peak <= STORE_BYTES);
}

/// Reads complete results in an endless loop, without acknowledging them.
async fn read_without_acknowledging(cluster: &Cluster, spec: &QuerySpec) {
    loop {
        // The query may be rejected, because the team is above its share.
        let spec = QuerySpec { wait_for_totals: true, ..spec.clone() };
        if let Ok(reply) = cluster.client().node().submit(spec, "test", None).await {
            let mut index = 0;
            while fetch_chunk(cluster, reply.id, index).await.is_ok() {
                index += 1;
            }
        }
    }
}

/// One team keeps the result store full by never acknowledging its large results. Another team still receives all of
/// its small results.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn unacknowledged_results_do_not_starve_another_team() {
    const STORE_BYTES: u64 = 400 << 10;
    const QUERIES: usize = 200;
    let limits = json!({ "threads": 1, "result_bytes_max": STORE_BYTES, "result_disk_bytes_max": STORE_BYTES });
    let cluster = Cluster::start(Setup { limits, ..Setup::default() }).await;
    let for_team = |team: &str, query: &OracleQuery| QuerySpec { team: Some(Team::from(team)), ..range(query) };
    let large_query = QuerySpec { encoding: "arrow_ipc", ..for_team("green", &OracleQuery::default()) };
    let small_query =
        OracleQuery { parameter: Some("PM2.5"), dates: Some(("2020-08-15", "2020-08-15")), ..OracleQuery::default() };
    let expected = cluster.oracle.expected_rows(&small_query);
    let mut completed = 0;
    let small_queries = async {
        while completed < QUERIES {
            let result = cluster
                .query(for_team("pink", &small_query))
                .await
                .unwrap_or_else(|failure| panic!("{completed}: {failure}"));
            assert_same(&result.rows, &expected, "a small result");
            completed += 1;
        }
    };
    tokio::select! {
        () = small_queries => {}
        _ = futures::future::join_all((0..4).map(|_| read_without_acknowledging(&cluster, &large_query))) => {}
    }
    let metrics = cluster.metrics().await;
    assert!(metrics.result_bytes_peak > STORE_BYTES / 2, "the store was never under pressure: {metrics:?}");
}

/// Waits until the result store is empty, without accessing any result.
async fn wait_until_empty(cluster: &Cluster) {
    wait_until("no result is left", async || {
        let metrics = cluster.metrics().await;
        if metrics.results == 0 { Ok(()) } else { Err(format!("{metrics:?}")) }
    })
    .await;
    assert_eq!(cluster.metrics().await.result_bytes, 0);
}

#[tokio::test]
async fn read_result_expires_and_unread_result_is_abandoned() {
    let cluster = start_pair(json!({ "result_ttl_s": 3, "idle_s": 1 })).await;
    let (id, _) = run_to_completion(&cluster, full_scan()).await;
    fetch_chunk(&cluster, id, 0).await.expect("the chunk can be fetched");
    wait_until_empty(&cluster).await;
    assert_failure(fetch_chunk(&cluster, id, 0).await, FailureKind::NotFound, "expired");
    let (unread_id, _) = run_to_completion(&cluster, full_scan()).await;
    wait_until_empty(&cluster).await;
    assert_failure(fetch_chunk(&cluster, unread_id, 0).await, FailureKind::NotFound, "abandoned");
    // A query that waited for a frozen node would fail by itself once the link has timed out.
    let endless = sql("SELECT max(a.aqi + b.aqi * c.aqi) FROM observations a, observations b, observations c");
    let running = submit(&cluster, endless).await.expect("the query is accepted");
    wait_until("the query is abandoned", async || {
        let metrics = cluster.metrics().await;
        if metrics.active_requests == 0 { Ok(()) } else { Err(format!("{metrics:?}")) }
    })
    .await;
    assert_failure(fetch_chunk(&cluster, running, 0).await, FailureKind::NotFound, "abandoned");
}

async fn wait_for_state(cluster: &Cluster, id: QueryId, state: QueryState) {
    wait_until(&format!("the query is {state}"), async || match cluster.client().node().query_status(id).await {
        Ok(status) if status.state == state => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test]
async fn full_queue_rejects_and_cancel_starts_next_query() {
    let cluster = start_pair(json!({ "concurrent_max": 1, "team_concurrent_max": 1, "queue_capacity": 1 })).await;
    let frozen = cluster.freeze("B");
    let first = submit(&cluster, full_scan()).await.expect("the query is accepted");
    wait_for_state(&cluster, first, QueryState::Running).await;
    let second = submit(&cluster, full_scan()).await.expect("the query is queued");
    wait_for_state(&cluster, second, QueryState::Accepted).await;
    let rejected = submit(&cluster, full_scan()).await.expect_err("the queue is full");
    assert_eq!((rejected.kind, rejected.reason_code()), (FailureKind::ResourceExhausted, "QUEUE_FULL"));
    assert!(rejected.retry_after.is_some_and(|after| after > Duration::ZERO), "{rejected:?}");
    let metrics = cluster.metrics().await;
    assert_eq!((metrics.queue_size, metrics.queue_peak, metrics.queries_refused), (1, 1, 1));
    assert_eq!(cluster.client().node().cancel(first).await, Ok(QueryState::Running));
    assert_failure(fetch_chunk(&cluster, first, 0).await, FailureKind::Cancelled, "CANCELLED");
    wait_for_state(&cluster, second, QueryState::Running).await;
    drop(frozen);
    wait_for_state(&cluster, second, QueryState::Ready).await;
    let result = cluster.query(sql("SELECT count(*) FROM observations")).await.expect("the node still serves queries");
    assert_eq!(result.rows, [cluster.oracle.rows.len().to_string()]);
    assert_eq!(cluster.metrics().await.active_peak, 1);
}

#[tokio::test]
async fn deadline_ends_queued_and_running_queries() {
    let cluster = start_pair(json!({ "concurrent_max": 1, "team_concurrent_max": 1 })).await;
    let frozen = cluster.freeze("B");
    let with_timeout = |seconds| QuerySpec { time_left: Some(Duration::from_secs(seconds)), ..full_scan() };
    let running = submit(&cluster, with_timeout(2)).await.expect("the query is accepted");
    let queued = submit(&cluster, with_timeout(1)).await.expect("the query is accepted");
    for id in [queued, running] {
        assert_failure(fetch_chunk(&cluster, id, 0).await, FailureKind::DeadlineExceeded, "DEADLINE");
        wait_for_state(&cluster, id, QueryState::Expired).await;
    }
    let partial =
        submit(&cluster, QuerySpec { allow_partial: true, ..with_timeout(1) }).await.expect("the query is accepted");
    wait_for_state(&cluster, partial, QueryState::Partial).await;
    let message = fetch_chunk(&cluster, partial, 0).await.expect("an empty chunk is returned");
    let footer = message.footer.expect("the last chunk has a footer");
    assert_eq!((footer.rows, footer.coverage.gaps.len(), message.partial), (0, 12, true));
    drop(frozen);
    cluster.wait_until_complete().await;
    let result = cluster.query(sql("SELECT count(*) FROM observations")).await.expect("the permit is free again");
    assert_eq!(result.rows, [cluster.oracle.rows.len().to_string()]);
}

#[tokio::test]
async fn disconnect_cancels_query_only_if_requested() {
    let cluster = start_pair(json!({})).await;
    let _frozen = cluster.freeze("B");
    for (cancel_on_disconnect, state) in [(true, QueryState::Cancelled), (false, QueryState::Running)] {
        let client = cluster.client();
        let id =
            submit(&cluster, QuerySpec { cancel_on_disconnect, ..full_scan() }).await.expect("the query is accepted");
        wait_for_state(&cluster, id, QueryState::Running).await;
        let mut stream = client.node().stream(id, 0, None).await.expect("the stream opens");
        let first_poll = tokio::time::timeout(Duration::from_millis(50), stream.next()).await;
        assert!(first_poll.is_err(), "no chunk is available yet");
        drop(stream);
        drop(client);
        wait_for_state(&cluster, id, state).await;
        if state == QueryState::Running {
            cluster.client().node().cancel(id).await.expect("cancellation succeeds");
        }
    }
    assert_eq!(cluster.metrics().await.active_requests, 0);
}

/// Returns the table 60 times, which is more than can be in flight to a client.
const REPEATED_TABLE_SQL: &str = "SELECT observations.* FROM observations \
    CROSS JOIN (VALUES (1), (2), (3), (4), (5), (6)) AS some (n) \
    CROSS JOIN (VALUES (1), (2), (3), (4), (5), (6), (7), (8), (9), (10)) AS times (n)";

/// The time a slow reader takes per message. Any long delay works, because a slower reader never gets larger chunks.
const SLOW_READ_DELAY: Duration = Duration::from_millis(300);

/// For a large result, adaptive chunks start at 1,000 rows, and return to that size when the reader is slow.
#[tokio::test]
async fn adaptive_chunks_grow_for_fast_reader_and_shrink_for_slow_one() {
    // Use Arrow, so that only part of the result is in flight when the reader slows down.
    let limits = json!({ "threads": 1, "chunk_rows_max": 8_192 });
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, limits, ..Setup::default() }).await;
    let large_query = QuerySpec { encoding: "arrow_ipc", ..sql(REPEATED_TABLE_SQL) };
    let id = submit(&cluster, large_query).await.expect("the query is accepted");
    wait_for_state(&cluster, id, QueryState::Ready).await;
    let client = cluster.client();
    let mut stream = client.node().stream(id, 0, None).await.expect("the stream opens");
    let mut largest = 0;
    let mut rows = 0;
    let mut has_shrunk = false;
    while let Some(message) = stream.next().await {
        let message = message.expect("the stream yields a message");
        let sizes: Vec<u64> = message.chunks.iter().map(|chunk| chunk.rows).collect();
        rows += sizes.iter().sum::<u64>();
        largest = sizes.iter().copied().max().unwrap_or(0).max(largest);
        // The final chunk may have fewer rows.
        has_shrunk |= largest > 1_000 && message.footer.is_none() && sizes.iter().all(|rows| *rows == 1_000);
        if largest > 1_000 && !has_shrunk {
            tokio::time::sleep(SLOW_READ_DELAY).await;
        }
    }
    assert_eq!(rows, 60 * cluster.oracle.rows.len() as u64);
    assert!(largest > 1_000 && has_shrunk, "largest chunk: {largest} rows; shrank again: {has_shrunk}");
}

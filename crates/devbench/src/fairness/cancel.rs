//! The `cancel` scenario: measures how long nodes take to release a query that is cancelled at a random moment.
//!
//! A few scans are opened and then cancelled together, either explicitly or by disconnecting like a killed client. All
//! nodes are then polled until none has a queued or running query, plan task, stored result, reservation, scan or CPU
//! job. The reported time ends with that poll, so it is an upper bound.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures::future::join_all;
use overlay::cli::support::request::SendOptions;
use overlay_bench::record::{Record, Status};
use overlay_client::Client;
use overlay_core::Team;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::query_id::QueryId;
use overlay_core::lengths::to_u32;

use super::measures::MODEST_TEAM;
use super::scenarios::Scenarios;
use crate::nodes::Nodes;

/// Maximum time to wait for the release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between polls. Measurements may be too high by this much.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const CONCURRENT_SCANS_MAX: usize = 6;

/// Runs `trial_count` trials. `scan_time` is the approximate time per scan when several run concurrently.
pub async fn run(nodes: &Nodes, scenarios: &Scenarios, trial_count: usize, scan_time: Duration) -> Vec<Record> {
    let mut random = Rng::with_seed(scenarios.seed);
    let client = Client::new(&nodes.leader);
    let name: Arc<str> = format!("{}/cancel", scenarios.label).into();
    let started = Instant::now();
    let micros = |time: Instant| time.duration_since(started).as_micros() as i64;
    let options = SendOptions {
        deadline: Duration::from_secs(5),
        retry: false,
        encoding: overlay_core::api::request::DEFAULT_ENCODING,
    };
    let mut records = Vec::new();
    // Wait until earlier queries have been released.
    wait_until_idle(nodes).await;
    for _ in 0..trial_count {
        let opened = join_all((0..random.usize(1..=CONCURRENT_SCANS_MAX)).map(|_| {
            let spec = scenarios.scan.spec(Some(Team::from(MODEST_TEAM)), options);
            client.open(spec)
        }));
        let mut readers: Vec<_> = opened.await.into_iter().flatten().collect();
        let is_explicit = random.bool();
        let delay = scan_time.mul_f64(random.f64() * readers.len().max(1) as f64);
        read_for(&mut readers, delay).await;
        let cancelled_at = Instant::now();
        let query_count = to_u32(readers.len());
        // Disconnecting from a finished query does not cancel it, and its result is retained by design.
        let to_cancel = readers.iter_mut().filter(|reader| is_explicit || reader.footer().is_some());
        join_all(to_cancel.map(|reader| reader.cancel())).await;
        let ids: Vec<QueryId> = readers.iter().map(|reader| reader.id()).collect();
        drop(readers);
        release_finished(&client, &ids).await;
        let is_released = wait_until_idle(nodes).await;
        records.push(Record {
            run: Arc::clone(&name),
            team: MODEST_TEAM.into(),
            kind: if is_explicit { "cancelled" } else { "gone" }.into(),
            due_us: micros(cancelled_at),
            start_us: micros(cancelled_at),
            end_us: micros(Instant::now()),
            run_us: 0,
            rows: 0,
            bytes: 0,
            attempts: query_count,
            status: if is_released { Status::Ok } else { Status::Failed },
        });
    }
    records
}

/// Reads the results for `duration`, as their clients would.
async fn read_for(readers: &mut [overlay_client::ResultReader], duration: Duration) {
    let reading = join_all(readers.iter_mut().map(async |reader| while let Some(Ok(_)) = reader.count_next().await {}));
    // Queries that finish earlier stay in the trial; their results must be released too.
    let _ = tokio::time::timeout(duration, reading).await;
}

/// Releases the queries that had already succeeded when the client disconnected, because their last chunk was in
/// flight. Their results are retained by design and would distort the measurement.
async fn release_finished(client: &Client, ids: &[QueryId]) {
    for id in ids {
        if client.node().query_status(*id).await.is_ok_and(|status| status.state.has_ended()) {
            let _ = client.node().cancel(*id).await;
        }
    }
}

/// Waits until all nodes are idle. Returns `false` on timeout.
async fn wait_until_idle(nodes: &Nodes) -> bool {
    let started = Instant::now();
    while started.elapsed() < RELEASE_TIMEOUT {
        let responses = join_all(nodes.clients.iter().map(|client| client.metrics(CALL_TIMEOUT))).await;
        if responses.iter().all(|response| response.as_ref().is_ok_and(is_idle)) {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

/// Returns whether a node has no queries, result bytes or work. `turns_given` and `turns_waiting` count the CPU time
/// slices that are running and queued.
fn is_idle(metrics: &Metrics) -> bool {
    let queries = metrics.active_requests + metrics.queue_size + metrics.results;
    let bytes = metrics.result_bytes + metrics.result_disk_bytes + metrics.result_bytes_reserved;
    let work = metrics.scans_running + metrics.plan_tasks + metrics.turns_given + metrics.turns_waiting;
    queries == 0 && bytes == 0 && work == 0
}

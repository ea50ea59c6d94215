//! Tests the fairness strategies through the client API: over a hundred concurrent queries, switching strategy while
//! queries wait, and a small query competing with large ones. The tests stall queries by holding the node's only time
//! slice, so they do not depend on timing.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use overlay_client::Client;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::QuerySpec;
use overlay_core::api::response::QueryState;
use overlay_core::api::snapshot::StrategyChange;
use overlay_core::moment::Moment;
use overlay_scheduler::cpu_pool::{CpuPool, TimeSlice};
use overlay_scheduler::executor::{Job, ScanPool};
use overlay_scheduler::share::{Flow, Share};
use serde_json::{Value, json};

use crate::support::client::{range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, WAIT_TIMEOUT, wait_until};
use crate::support::oracle::OracleQuery;

fn share(flow: &str, query: u128, weight: u32) -> Share {
    Share { flow: Flow(Some(flow.into())), client: 1, query: QueryId(query), weight }
}

/// Starts one node. With one thread, it has a single time slice.
async fn start_embedded(strategy: &str, limits: Value) -> Cluster {
    let strategies = json!({ "fairness_strategy": strategy });
    Cluster::start(Setup { topology: TestTopology::Embedded, strategies, limits, days: 3, ..Setup::default() }).await
}

/// Takes the node's only time slice. While it is held, admitted queries cannot finish.
async fn hold_time_slice(cluster: &Cluster) -> TimeSlice {
    cluster.node("A").pool().time_slice(&share("held", 0, 1)).await
}

/// Assigns a query to the team `all`, or to no team.
fn with_team(has_team: bool, spec: QuerySpec) -> QuerySpec {
    QuerySpec { team: has_team.then(|| "all".into()), ..spec }
}

async fn submit(client: &Client, spec: QuerySpec) -> Result<QueryId, Failure> {
    client.node().submit(spec, client.id(), None).await.map(|submitted| submitted.id)
}

async fn count_running(client: &Client, ids: &[QueryId]) -> usize {
    let mut running = 0;
    for id in ids {
        running +=
            usize::from(client.node().query_status(*id).await.expect("the query exists").state == QueryState::Running);
    }
    running
}

/// Submits 110 queries of the team `all`, then 60 without a team, to a stalled node. Checks how many of each are
/// running.
async fn check_running(strategy: &str, expected: (usize, usize)) {
    let cluster = start_embedded(strategy, json!({ "threads": 1 })).await;
    let time_slice = hold_time_slice(&cluster).await;
    let clients: Vec<Client> = (0..10).map(|_| cluster.client()).collect();
    let mut team_queries = Vec::new();
    let mut teamless_queries = Vec::new();
    for n in 0..170 {
        let has_team = n < 110;
        let id = submit(&clients[n % 10], with_team(has_team, sql("SELECT count(*) FROM observations"))).await;
        if has_team { &mut team_queries } else { &mut teamless_queries }.push(id.expect("the queue has capacity"));
    }
    let running =
        (count_running(&clients[0], &team_queries).await, count_running(&clients[1], &teamless_queries).await);
    assert_eq!(running, expected, "{strategy}");
    let metrics = cluster.metrics().await;
    assert_eq!(metrics.fairness_strategy, strategy);
    let total_running = running.0 + running.1;
    assert_eq!((metrics.active_requests as usize, metrics.queue_size as usize), (total_running, 170 - total_running));
    drop(time_slice);
    for id in team_queries.iter().chain(&teamless_queries) {
        wait_until("every query succeeds", async || {
            let status = clients[0].node().query_status(*id).await.expect("the query exists");
            if status.state == QueryState::Ready { Ok(()) } else { Err(format!("{strategy}: {status:?}")) }
        })
        .await;
    }
    let metrics = cluster.metrics().await;
    assert_eq!((metrics.active_requests, metrics.queue_size, metrics.queries_refused), (0, 0, 0), "{strategy}");
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_admits_expected_shares() {
    check_running("strict", (60, 40)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn weighted_admits_expected_shares() {
    check_running("weighted", (100, 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hybrid_admits_expected_shares() {
    check_running("hybrid", (80, 20)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fair_queue_admits_expected_shares() {
    // Each flow may run two queries, which is enough to keep the only core busy. It may run two more for clients that
    // have no running query.
    check_running("fair_queue", (4, 4)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fifo_lets_one_team_take_all_slots() {
    check_running("fifo", (100, 0)).await;
}

/// If one team fills the queue, a query of another flow displaces that team's newest query, which gets a retry delay.
#[tokio::test(flavor = "multi_thread")]
async fn full_queue_is_shared_between_flows() {
    let limits = json!({ "threads": 1, "concurrent_max": 2, "team_concurrent_max": 1, "queue_capacity": 4 });
    let cluster = start_embedded("fair_queue", limits).await;
    let time_slice = hold_time_slice(&cluster).await;
    let client = cluster.client();
    let count_query = || sql("SELECT count(*) FROM observations");
    let mut ids = Vec::new();
    for _ in 0..5 {
        ids.push(submit(&client, with_team(true, count_query())).await.expect("the queue has capacity"));
    }
    let rejection = submit(&client, with_team(true, count_query())).await.expect_err("the team has filled the queue");
    assert_eq!((rejection.kind, rejection.reason_code()), (FailureKind::ResourceExhausted, "QUEUE_FULL"));
    assert!(rejection.retry_after.is_some_and(|after| after > Duration::ZERO), "{rejection:?}");
    // The first query runs immediately. The next two are queued, and each displaces a query of `all`.
    for displaced_index in [None, Some(4), Some(3)] {
        submit(&client, with_team(false, count_query())).await.expect("another flow gets a queue slot");
        let displaced = match displaced_index {
            Some(displaced_index) => read_failure(&client, ids[displaced_index]).await,
            None => continue,
        };
        assert_eq!((displaced.kind, displaced.reason_code()), (FailureKind::ResourceExhausted, "DISPLACED"));
        assert!(displaced.retry_after.is_some_and(|after| after > Duration::ZERO), "{displaced:?}");
    }
    drop(time_slice);
}

async fn read_failure(client: &Client, id: QueryId) -> Failure {
    client.node().chunk(id, 0, None, None).await.expect_err("the query was displaced")
}

async fn set_strategy(cluster: &Cluster, strategy: &str) -> Result<String, Failure> {
    let change = StrategyChange { fairness: Some(strategy.to_owned()), ..StrategyChange::default() };
    Ok(cluster.client().node().control(change, WAIT_TIMEOUT).await?.fairness)
}

/// Every query succeeds although the strategy changes while queries are queued and running.
#[tokio::test(flavor = "multi_thread")]
async fn switching_strategy_drops_no_query() {
    let cluster =
        start_embedded("strict", json!({ "threads": 1, "concurrent_max": 10, "team_concurrent_max": 6 })).await;
    let time_slice = hold_time_slice(&cluster).await;
    let first_query = cluster.spawn_query(with_team(true, range(&OracleQuery::default())));
    let mut results: Vec<_> =
        (0..60).map(|n| cluster.spawn_query(with_team(n % 3 > 0, range(&OracleQuery::default())))).collect();
    results.push(first_query);
    wait_until("all are admitted", async || {
        let metrics = cluster.metrics().await;
        let running = metrics.active_requests;
        let waiting = metrics.queue_size;
        if running == 10 && waiting == 51 { Ok(()) } else { Err(format!("{running} run and {waiting} wait")) }
    })
    .await;
    drop(time_slice);
    for name in ["weighted", "fair_queue", "fifo", "hybrid", "strict", "fair_queue"] {
        let time_slice = hold_time_slice(&cluster).await;
        assert_eq!(set_strategy(&cluster, name).await.expect("the strategy exists"), name);
        assert_eq!(cluster.metrics().await.fairness_strategy, name);
        drop(time_slice);
    }
    let rejected = set_strategy(&cluster, "unfair").await.expect_err("there is no such strategy");
    assert_eq!((rejected.kind, rejected.reason_code()), (FailureKind::InvalidArgument, "STRATEGY"), "{rejected}");
    for result in results {
        let result = result.await.expect("the task does not panic").expect("the query succeeds");
        assert_eq!(result.rows.len(), cluster.oracle.rows.len());
    }
}

/// A query without a team arrives after thirty identical queries of one team, and is among the first to finish.
#[tokio::test(flavor = "multi_thread")]
async fn late_query_of_another_flow_finishes_early() {
    let cluster = start_embedded("fair_queue", json!({ "threads": 1 })).await;
    let time_slice = hold_time_slice(&cluster).await;
    let finish_order = Arc::new(Mutex::new(Vec::new()));
    let wait_for_accepted = async |count: u32| {
        wait_until("the queries are running or queued", async || {
            let metrics = cluster.metrics().await;
            let accepted = metrics.active_requests + metrics.queue_size;
            if accepted == count { Ok(()) } else { Err(format!("{accepted} of {count} run or wait")) }
        })
        .await;
    };
    let submit_query = |has_team: bool| {
        let finish_order = Arc::clone(&finish_order);
        let client = cluster.client();
        tokio::spawn(async move {
            // With `wait_for_totals`, the call returns when the query finishes, so the time to read the result is
            // excluded.
            let spec = QuerySpec { wait_for_totals: true, ..with_team(has_team, range(&OracleQuery::default())) };
            submit(&client, spec).await.expect("the query succeeds");
            finish_order.lock().expect("the task does not panic").push(has_team);
        })
    };
    let mut tasks: Vec<_> = (0..30).map(|_| submit_query(true)).collect();
    wait_for_accepted(30).await;
    tasks.push(submit_query(false));
    wait_for_accepted(31).await;
    drop(time_slice);
    for task in tasks {
        task.await.expect("the task does not panic");
    }
    let finish_order = finish_order.lock().expect("the task does not panic");
    let rank = finish_order.iter().position(|team| !team).expect("the query finished") + 1;
    assert!(rank <= 10, "the query finished at position {rank} of 31");
}

/// A worker schedules scans in its own time slices, and the Leader charges their cost to the query's team.
#[tokio::test(flavor = "multi_thread")]
async fn scans_are_scheduled_on_worker_and_charged_to_team() {
    for strategy in ["fair_queue", "strict"] {
        let strategies = json!({ "fairness_strategy": strategy });
        let setup =
            Setup { topology: TestTopology::Pair, strategies, limits: json!({ "threads": 1 }), ..Setup::default() };
        let cluster = Cluster::start(Setup { days: 3, ..setup }).await;
        let time_slice = cluster.node("B").pool().time_slice(&share("held", 0, 1)).await;
        let task = cluster.spawn_query(with_team(true, range(&OracleQuery::default())));
        wait_until("zones wait at the worker", async || match cluster.node("B").pool().load() {
            (1, waiting) if waiting > 0 => Ok(()),
            load => Err(format!("granted and waiting time slices: {load:?}")),
        })
        .await;
        drop(time_slice);
        let result = task.await.expect("the task does not panic").expect("the query succeeds");
        assert_eq!(result.rows.len(), cluster.oracle.rows.len());
        let work = result.footer.work.iter().find(|work| work.node.as_str() == "B").expect("B scanned");
        assert!(work.bytes_sent > 0 && work.cpu > Duration::ZERO, "{work:?}");
        let flows = cluster.node("A").admission().flows;
        let charged = flows[&Flow(Some("all".into()))].cpu_charged;
        // The charge covers B's CPU time and bytes, plus about as many bytes sent to the client.
        let min_charge = work.cpu + Duration::from_nanos(work.bytes_sent);
        assert!(charged >= min_charge, "{charged:?} charged, {min_charge:?} measured at B");
        assert_eq!(flows.len(), 1, "no other flow is charged");
    }
}

/// A pool that records the query id of each job, in execution order.
struct RecordingPool {
    pool: CpuPool,
    order: Arc<Mutex<Vec<u128>>>,
}

impl RecordingPool {
    fn spawn(&self, share: &Share, job: Job) {
        let order = Arc::clone(&self.order);
        let query = share.query.0;
        let recorded = Box::new(move || {
            order.lock().expect("the task does not panic").push(query);
            job();
        });
        self.pool.spawn(share, recorded);
    }
}

/// Ten large queries and then one small query each queue eight zones, the most that a scan may queue. With fair shares
/// (weight 1), the small query's last zone is among the first twenty to run. In FIFO order (weight 0), it runs last.
#[test]
fn small_query_zones_interleave_with_large_queries() {
    for (weight, bound) in [(1, 20), (0, 88)] {
        let clock: overlay_scheduler::executor::Clock = Arc::new(|| Moment::START);
        let pool =
            RecordingPool { pool: CpuPool::new(1, clock).expect("the pool starts its thread"), order: Arc::default() };
        let (release, wait) = std::sync::mpsc::channel::<()>();
        pool.spawn(
            &share("held", 99, weight),
            Box::new(move || assert!(wait.recv().is_err(), "the sender is dropped")),
        );
        for large_query in 1..=10 {
            (0..8).for_each(|_| pool.spawn(&share("giants", large_query, weight), Box::new(|| {})));
        }
        (0..8).for_each(|_| pool.spawn(&share("small", 0, weight), Box::new(|| {})));
        drop(release);
        while pool.pool.load() != (0, 0) {
            std::thread::yield_now();
        }
        let order = pool.order.lock().expect("the task does not panic");
        let mut counts: BTreeMap<u128, usize> = BTreeMap::new();
        order.iter().for_each(|query| *counts.entry(*query).or_default() += 1);
        assert_eq!((order.len(), counts[&0]), (89, 8));
        let last_position = order.iter().rposition(|query| *query == 0).expect("the small query ran") + 1;
        match weight {
            0 => assert!(last_position > bound, "{last_position} of {order:?}"),
            _ => assert!(last_position <= bound, "{last_position} of {order:?}"),
        }
    }
}

/// One team's endless joins occupy the only time slice whenever they compute. Another flow's queries still finish, and
/// each flow is charged for its own work.
#[tokio::test(flavor = "multi_thread")]
async fn endless_joins_do_not_starve_another_flow() {
    let cluster = start_embedded("fair_queue", json!({ "threads": 1 })).await;
    let client = cluster.client();
    let endless_joins = [
        "SELECT count(*) FROM observations a JOIN observations b ON a.parameter = b.parameter \
         JOIN observations c ON b.parameter = c.parameter",
        "SELECT count(*) FROM observations a, observations b, observations c WHERE a.aqi + b.aqi + c.aqi < 0",
    ];
    let mut large_queries = Vec::new();
    for n in 0..4 {
        large_queries
            .push(submit(&client, with_team(true, sql(endless_joins[n % 2]))).await.expect("the queue has capacity"));
    }
    let charged = |flow: Option<&str>| {
        let flows = cluster.node("A").admission().flows;
        flows.get(&Flow(flow.map(Into::into))).map_or(Duration::ZERO, |flow| flow.cpu_charged)
    };
    wait_until("the joins compute", async || match charged(Some("all")) {
        Duration::ZERO => Err("nothing is charged".to_owned()),
        _ => Ok(()),
    })
    .await;
    for _ in 0..10 {
        let id =
            submit(&client, with_team(false, sql("SELECT parameter, count(*) FROM observations GROUP BY parameter")))
                .await;
        let id = id.expect("the queue has capacity");
        wait_until("a small query ends", async || {
            let status = client.node().query_status(id).await.expect("the query exists");
            if status.state == QueryState::Ready { Ok(()) } else { Err(format!("{status:?}")) }
        })
        .await;
    }
    // The scheduler admits two queries per core, and more once it has measured how long they take.
    assert!(count_running(&client, &large_queries).await >= 2, "the joins are still running");
    // CPU time is charged only when an operator yields, so the joins' charge is not meaningful yet.
    assert!(charged(None) > Duration::ZERO, "the small queries are charged to their own flow");
    for id in large_queries {
        client.node().cancel(id).await.expect("the query exists");
    }
}

/// Returns the CPU time of the calling thread.
fn thread_cpu_time() -> Duration {
    overlay_host::os::thread_usage().expect("the system measures threads").cpu
}

/// A node with a full queue rejects 2,000 queries. Each rejection takes at most 1 ms of CPU time in the client and the
/// node together, and no resources are retained.
#[tokio::test(flavor = "current_thread")]
#[ignore = "long"]
async fn rejection_is_cheap_and_retains_nothing() {
    const REJECTIONS: u32 = 2_000;
    let limits = json!({ "threads": 1, "concurrent_max": 1, "team_concurrent_max": 1, "queue_capacity": 2 });
    let cluster = start_embedded("fair_queue", limits).await;
    let time_slice = hold_time_slice(&cluster).await;
    let client = cluster.client();
    let count_query = || with_team(true, sql("SELECT count(*) FROM observations"));
    for _ in 0..3 {
        submit(&client, count_query()).await.expect("one runs and two wait");
    }
    let before = (cluster.metrics().await, thread_cpu_time());
    for _ in 0..REJECTIONS {
        let rejected = submit(&client, count_query()).await.expect_err("the queue is full");
        assert_eq!(rejected.reason_code(), "QUEUE_FULL");
    }
    let cpu_per_rejection = (thread_cpu_time() - before.1) / REJECTIONS;
    let after = cluster.metrics().await;
    println!("a rejection takes {cpu_per_rejection:?} in client and node together");
    assert!(cpu_per_rejection <= Duration::from_millis(1), "{cpu_per_rejection:?}");
    assert_eq!(after.queries_refused, before.0.queries_refused + u64::from(REJECTIONS));
    let resources = |metrics: &overlay_core::api::metrics::Metrics| {
        (metrics.active_requests, metrics.queue_size, metrics.results, metrics.result_bytes)
    };
    assert_eq!(resources(&after), resources(&before.0));
    drop(time_slice);
}

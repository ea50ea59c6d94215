//! Tests the `capacity` strategy on real nodes. A busy node reports its load in scan responses, is assigned less work,
//! and regains its share once it is idle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use overlay_cluster::routing::Load;
use overlay_cluster::routing::assignment::ScanOrder;
use overlay_cluster::routing::path::Path;
use overlay_core::api::query_id::QueryId;
use overlay_core::{NodeId, NodeInstance};
use overlay_engine::exchange::scan_relay::RemoteScan;
use overlay_engine::message::{ScanMessage, ScanRequest, ZoneScan};
use overlay_rpc::peer_link::{PeerLink, PeerLinks};
use overlay_scheduler::executor::ScanPool;
use overlay_scheduler::share::{Flow, Share};
use overlay_transport::connector::Tcp;
use serde_json::json;

use crate::support::client::range;
use crate::support::cluster::{Cluster, Setup, TestTopology, wait_until};
use crate::support::oracle::OracleQuery;

/// The number of jobs queued on the busy node; far more than a query has partitions.
const QUEUED_JOBS: usize = 500;

/// Returns a query that has to scan its zones.
fn scanning_query() -> OracleQuery {
    OracleQuery { min: Some(1.0), ..OracleQuery::default() }
}

/// Runs one query and returns the number of rows that each node scanned.
async fn rows_scanned_by_node(cluster: &Cluster) -> BTreeMap<NodeId, u64> {
    let result = cluster.query(range(&scanning_query())).await.expect("the query succeeds");
    assert_eq!(result.rows, cluster.oracle.expected_rows(&scanning_query()));
    let mut rows = BTreeMap::new();
    for work in &result.footer.work {
        *rows.entry(work.node.clone()).or_default() += work.rows_scanned;
    }
    rows
}

/// Returns the load that a node reports at the end of a scan.
async fn load_in_reply(cluster: &Cluster, id: &str) -> Load {
    let target = NodeId::from(id);
    let address = cluster.node(id).address().to_owned();
    let links = PeerLinks::default();
    links.insert(target.clone(), PeerLink::new(Arc::new(Tcp), Arc::new(move || Some(address.clone())), cluster.key()));
    let path = Path::try_from(vec![NodeId::from("A"), target.clone()]).expect("the path is valid");
    let request = ScanRequest {
        query: QueryId(9),
        attempt: 0,
        team: None,
        client: 1,
        weight: 1,
        time_left: Duration::from_secs(30),
        hops: vec!["A".into()],
        leader: NodeInstance { id: "A".into(), incarnation: 1 },
        orders: vec![ScanOrder { path, partitions: cluster.node(id).store().ids().into_iter().take(1).collect() }],
        zones: Default::default(),
        branch_concurrency: 1,
        scan: Arc::new(ZoneScan::new(overlay_core::observations::table(), vec![0])),
        limit: None,
    };
    let mut messages = links.scan(&target, request).await.expect("the scan starts");
    while let Some(message) = messages.next().await {
        if let ScanMessage::Done { load, .. } = message.expect("the link does not fail") {
            return load.expect("the response includes the node's load");
        }
    }
    panic!("the scan ended without a Done message");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_node_is_assigned_less_until_idle() {
    let strategies = json!({ "forwarding_strategy": "capacity", "async_forwarding": true });
    let setup = Setup { topology: TestTopology::FiveNodes, strategies, replicas: json!(2), ..Setup::default() };
    let cluster = Cluster::start(setup).await;
    let busy_node = NodeId::from("C");
    let total_rows: u64 = rows_scanned_by_node(&cluster).await.values().sum();
    let scanned_by_c = async || rows_scanned_by_node(&cluster).await.get(&busy_node).copied().unwrap_or(0);
    wait_until("C scans its share", async || match scanned_by_c().await {
        rows if rows >= total_rows / 8 => Ok(()),
        rows => Err(format!("{rows} of {total_rows} rows")),
    })
    .await;

    let pool = cluster.node("C").pool().clone();
    let busy = Arc::new(AtomicBool::new(true));
    let share = Share { flow: Flow(Some("busy".into())), client: 1, query: QueryId(1), weight: 1 };
    // Each job requeues itself, which lets query zones run in between, so C is slow but not dead.
    fn spawn_busy_job(pool: &overlay_scheduler::cpu_pool::CpuPool, share: &Share, busy: &Arc<AtomicBool>) {
        let next_pool = pool.clone();
        let next_share = share.clone();
        let still_busy = Arc::clone(busy);
        pool.spawn(
            share,
            Box::new(move || {
                // The sleep simulates work by occupying one of C's threads; it is not used for synchronization.
                std::thread::sleep(Duration::from_micros(200));
                if still_busy.load(Ordering::Relaxed) {
                    spawn_busy_job(&next_pool, &next_share, &still_busy);
                }
            }),
        );
    }
    (0..QUEUED_JOBS).for_each(|_| spawn_busy_job(&pool, &share, &busy));
    let load = load_in_reply(&cluster, "C").await;
    assert!(load.queued as usize >= QUEUED_JOBS / 2 && load.capacity == 1 && load.service_ms > 0.0, "{load:?}");
    assert!((load_in_reply(&cluster, "D").await.queued as usize) < QUEUED_JOBS / 2, "D has nothing to do");
    wait_until("C is assigned little work", async || match scanned_by_c().await {
        rows if rows <= total_rows / 50 => Ok(()),
        rows => Err(format!("{rows} of {total_rows} rows")),
    })
    .await;
    busy.store(false, Ordering::Relaxed);
    wait_until("C scans its share again", async || match scanned_by_c().await {
        rows if rows >= total_rows / 8 => Ok(()),
        rows => Err(format!("{rows} of {total_rows} rows")),
    })
    .await;
}

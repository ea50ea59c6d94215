//! Stalled, partially read streams must not block another stream on the same connection.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use overlay_cluster::routing::assignment::ScanOrder;
use overlay_cluster::routing::path::Path;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::request::QuerySpec;
use overlay_core::{NodeId, NodeInstance};
use overlay_engine::exchange::scan_relay::RemoteScan;
use overlay_engine::message::{ScanMessage, ScanRequest, ZonePayload, ZoneScan};
use overlay_ingest::observations;
use overlay_rpc::peer_link::{PeerLink, PeerLinks};
use overlay_storage::Layout;
use overlay_transport::connector::Tcp;
use serde_json::json;

use crate::support::client::{collect_result, range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, WAIT_TIMEOUT, ingest};
use crate::support::oracle::OracleQuery;
use crate::support::rows::assert_same;

const STALLED_STREAMS: usize = 20;
/// The flow-control window of a stream. A larger stream stalls when it is not read.
const STREAM_WINDOW_BYTES: usize = 4 << 20;

/// Starts a cluster with just enough data to fill a stream's window. Its zones are larger than in other tests, because
/// large zones are faster to send.
async fn start_large(topology: TestTopology) -> Cluster {
    let mut cluster = Cluster::prepare(&Setup { topology, sites: 160, ..Setup::default() });
    ingest(&cluster.dataset_dir(), Layout::default());
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.wait_until_complete().await;
    cluster
}

/// Returns every row three times, which exceeds a stream's window.
const TRIPLED_TABLE_SQL: &str =
    "SELECT observations.* FROM observations CROSS JOIN (VALUES (1), (2), (3)) AS times (n)";

/// Longer than a test takes on a busy machine; a blocked stream never finishes.
const TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn stalled_results_do_not_block_other_streams() {
    tokio::time::timeout(TIMEOUT, check_stalled_results()).await.expect("the test does not hang");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn stalled_scans_do_not_block_other_streams() {
    tokio::time::timeout(TIMEOUT, check_stalled_scans()).await.expect("the test does not hang");
}

async fn check_stalled_results() {
    let cluster = start_large(TestTopology::Embedded).await;
    let client = cluster.client();
    let large_query = QuerySpec { wait_for_totals: true, encoding: "arrow_ipc", ..sql(TRIPLED_TABLE_SQL) };
    let id = client.node().submit(large_query, "test", None).await.expect("the query is accepted").id;
    let mut bytes = 0;
    let mut full_stream = client.node().stream(id, 0, None).await.expect("the stream opens");
    while let Some(message) = full_stream.next().await {
        bytes += message.expect("the stream yields a message").data.len();
    }
    assert!(bytes > STREAM_WINDOW_BYTES + (1 << 20), "{bytes} bytes fit into a window");

    let mut stalled_streams = Vec::new();
    for _ in 0..STALLED_STREAMS {
        let mut stream = client.node().stream(id, 0, None).await.expect("the stream opens");
        stream.next().await.expect("the stream yields a message").expect("the message is not an error");
        stalled_streams.push(stream);
    }
    let complete_result = collect_result(&client, range(&OracleQuery::default())).await.expect("the query succeeds");
    assert_same(
        &complete_result.rows,
        &cluster.oracle.expected_rows(&OracleQuery::default()),
        "the stream that is read",
    );
    // A stalled stream can still be read to its end.
    let mut resumed_stream = stalled_streams.swap_remove(STALLED_STREAMS / 2);
    let mut footer = None;
    while let Some(message) = resumed_stream.next().await {
        footer = message.expect("the stream yields a message").footer;
    }
    assert_eq!(footer.expect("the stream ends with a footer").rows, 3 * complete_result.footer.rows);
}

async fn check_stalled_scans() {
    let cluster = start_large(TestTopology::Pair).await;
    let worker = cluster.node("B");
    let worker_id = NodeId::from("B");
    let address = worker.address().to_owned();
    let links = PeerLinks::default();
    links.insert(
        worker_id.clone(),
        PeerLink::new(Arc::new(Tcp), Arc::new(move || Some(address.clone())), cluster.key()),
    );
    let path = Path::try_from(vec![NodeId::from("A"), worker_id.clone()]).expect("the path is valid");
    // Repeat every column, so that the scan exceeds a stream's window.
    let projection = std::iter::repeat_n(0..observations().fields().len(), 16).flatten().collect();
    let request = ScanRequest {
        query: QueryId(7),
        attempt: 0,
        team: None,
        client: 1,
        weight: 1,
        time_left: Duration::from_secs(120),
        hops: vec!["A".into()],
        leader: NodeInstance { id: "A".into(), incarnation: 1 },
        orders: vec![ScanOrder { path, partitions: worker.store().ids() }],
        zones: Default::default(),
        branch_concurrency: 1,
        scan: Arc::new(ZoneScan::new(overlay_core::observations::table(), projection)),
        limit: None,
    };
    let mut stalled_streams = Vec::new();
    for _ in 0..STALLED_STREAMS {
        let mut stream = links.scan(&worker_id, request.clone()).await.expect("the stream opens");
        stream.next().await.expect("the stream yields a message").expect("the message is not an error");
        stalled_streams.push(stream);
    }
    let full_scan = async {
        let mut rows = 0;
        let mut bytes = 0;
        let mut done = false;
        let mut stream = links.scan(&worker_id, request.clone()).await.expect("the stream opens");
        while let Some(message) = stream.next().await {
            match message.expect("the link does not fail") {
                ScanMessage::Zones(zone_results) => {
                    rows += zone_results.iter().map(|zone| zone.rows).sum::<u64>();
                    bytes += zone_results
                        .iter()
                        .map(|zone| match &zone.payload {
                            ZonePayload::Packed { bytes, .. } => bytes.len(),
                            _ => 0,
                        })
                        .sum::<usize>();
                }
                ScanMessage::Failed(failure) => panic!("{failure:?}"),
                ScanMessage::Done { .. } => done = true,
            }
        }
        assert!(done, "the scan ended without a Done message");
        (rows, bytes)
    };
    let (rows, bytes) = full_scan.await;
    assert_eq!(rows, cluster.oracle.rows.len() as u64);
    assert!(bytes > STREAM_WINDOW_BYTES + (1 << 20), "{bytes} bytes fit into a window");
    // The node still serves queries over its own links while the scans are stalled.
    let selective_query = OracleQuery { parameter: Some("OZONE"), min: Some(40.0), ..OracleQuery::default() };
    let result =
        cluster.query(QuerySpec { encoding: "json", ..range(&selective_query) }).await.expect("the query succeeds");
    assert_same(&result.rows, &cluster.oracle.expected_rows(&selective_query), "a concurrent query");
    assert!(cluster.status("B").await.state == "ready" && json!(cluster.metrics().await)["is_healthy"] == true);
    drop(stalled_streams);
    crate::support::cluster::wait_until("dropping the streams ends the scans", async || {
        let running =
            cluster.client_of("B").metrics(WAIT_TIMEOUT).await.expect("the node returns its metrics").scans_running;
        if running == 0 { Ok(()) } else { Err(format!("{running} scans")) }
    })
    .await;
}

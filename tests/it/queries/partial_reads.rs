//! Stalled, partially read streams must not block another stream on the same connection.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use overlay::rpc::peer_link::{PeerLink, PeerLinks};
use overlay_cluster::routing::assignment::Order;
use overlay_cluster::routing::path::Path;
use overlay_core::NodeId;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::request::QuerySpec;
use overlay_engine::exchange::scan_relay::RemoteScan;
use overlay_engine::message::{NodeInstance, ScanMessage, ScanRequest, ZonePayload, ZoneScan};
use overlay_ingest::{Layout, observations};
use overlay_transport::connector::Tcp;
use serde_json::json;

use crate::support::client::{collect_result, range, sql};
use crate::support::cluster::{Cluster, Setup, TestTopology, WAIT_TIMEOUT, ingest};
use crate::support::oracle::OracleQuery;
use crate::support::rows::assert_same;

const HALF_READ: usize = 20;
/// The flow-control window of a stream. A larger stream stalls when it is not read.
const STREAM_WINDOW_BYTES: usize = 4 << 20;

/// Starts a cluster with larger zones than other tests, which are faster to send, and with no more data than needed.
async fn start_large(graph: TestTopology) -> Cluster {
    let mut cluster = Cluster::prepare(&Setup { graph, sites: 160, ..Setup::default() });
    ingest(&cluster.dataset_dir(), Layout::default());
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.wait_until_complete().await;
    cluster
}

/// Returns every row three times, which exceeds a stream's window.
const THREE_TIMES: &str = "SELECT observations.* FROM observations CROSS JOIN (VALUES (1), (2), (3)) AS times (n)";

/// Longer than a test takes on a busy machine; a blocked stream never finishes.
const TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_results_do_not_block_other_streams() {
    tokio::time::timeout(TIMEOUT, check_stalled_results()).await.expect("the test does not hang");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_scans_do_not_block_other_streams() {
    tokio::time::timeout(TIMEOUT, check_stalled_scans()).await.expect("the test does not hang");
}

async fn check_stalled_results() {
    let cluster = start_large(TestTopology::Embedded).await;
    let client = cluster.client();
    let large = QuerySpec { wait: true, encoding: "arrow_ipc", ..sql(THREE_TIMES) };
    let id = client.node().submit(large, "test", None).await.expect("submitted").id;
    let mut bytes = 0;
    let mut whole = client.node().stream(id, 0, None).await.expect("a stream");
    while let Some(message) = whole.next().await {
        bytes += message.expect("a message").data.len();
    }
    assert!(bytes > STREAM_WINDOW_BYTES + (1 << 20), "{bytes} bytes fit into a window");

    let mut half_read = Vec::new();
    for _ in 0..HALF_READ {
        let mut stream = client.node().stream(id, 0, None).await.expect("a stream");
        stream.next().await.expect("a message").expect("the message is not an error");
        half_read.push(stream);
    }
    let complete = collect_result(&client, range(&OracleQuery::default())).await.expect("the query succeeds");
    assert_same(&complete.rows, &cluster.oracle.expected_rows(&OracleQuery::default()), "the stream that is read");
    // A stalled stream can still be read to its end.
    let mut rest = half_read.swap_remove(HALF_READ / 2);
    let mut last = None;
    while let Some(message) = rest.next().await {
        last = message.expect("a message").footer;
    }
    assert_eq!(last.expect("the end").rows, 3 * complete.footer.rows);
}

async fn check_stalled_scans() {
    let cluster = start_large(TestTopology::Pair).await;
    let worker = cluster.node("B");
    let next = NodeId::from("B");
    let address = worker.address().to_owned();
    let links = PeerLinks::default();
    links.insert(next.clone(), PeerLink::new(Arc::new(Tcp), Arc::new(move || Some(address.clone())), cluster.key()));
    let path = Path::try_from(vec![NodeId::from("A"), next.clone()]).expect("a path");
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
        orders: vec![Order { path, partitions: worker.store().ids() }],
        zones: Default::default(),
        in_flight: 1,
        scan: Arc::new(ZoneScan { projection, ..ZoneScan::default() }),
        limit: None,
    };
    let mut half_read = Vec::new();
    for _ in 0..HALF_READ {
        let mut stream = links.scan(&next, request.clone()).await.expect("a stream");
        stream.next().await.expect("a message").expect("the message is not an error");
        half_read.push(stream);
    }
    let complete = async {
        let (mut rows, mut bytes, mut done) = (0, 0, false);
        let mut stream = links.scan(&next, request.clone()).await.expect("a stream");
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
    let (rows, bytes) = complete.await;
    assert_eq!(rows, cluster.oracle.rows.len() as u64);
    assert!(bytes > STREAM_WINDOW_BYTES + (1 << 20), "{bytes} bytes fit into a window");
    // The node still serves queries over its own links while the scans are stalled.
    let few = OracleQuery { parameter: Some("OZONE"), min: Some(40.0), ..OracleQuery::default() };
    let result = cluster.query(QuerySpec { encoding: "json", ..range(&few) }).await.expect("the query succeeds");
    assert_same(&result.rows, &cluster.oracle.expected_rows(&few), "a concurrent query");
    assert!(cluster.status("B").await.state == "ready" && json!(cluster.metrics().await)["is_healthy"] == true);
    drop(half_read);
    crate::support::cluster::wait_until("dropping the streams ends the scans", async || {
        let running = cluster.client_of("B").metrics(WAIT_TIMEOUT).await.expect("metrics").scans_running;
        if running == 0 { Ok(()) } else { Err(format!("{running} scans")) }
    })
    .await;
}

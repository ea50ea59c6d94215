//! Tests the limits on requests that are never finished and responses that are never read.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use overlay_core::api::request::QuerySpec;
use serde_json::json;
use tonic::{Code, Streaming};

use super::protobuf::Message;
use super::raw::{call, channel, open, small_window_channel, unfinished_call};
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Setup, TestTopology};

/// A connection buffers at most 20 MiB of unfinished requests, and other clients are still served.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_requests_are_bounded() {
    const CALL_COUNT: usize = 250;
    const REQUEST_BYTES: usize = 90 << 10;
    // All calls time out after 30 s; this test is about those that are rejected immediately.
    const REJECTION_TIMEOUT: Duration = Duration::from_secs(20);
    let cluster = Cluster::start(Setup { topology: TestTopology::Embedded, ..Setup::default() }).await;
    let channel = channel(cluster.node("A").address());
    // Pad the request with field 99, which the node does not know and ignores.
    let message = Message::new().bytes(99, vec![b'x'; REQUEST_BYTES]).0;
    let mut calls: FuturesUnordered<_> =
        (0..CALL_COUNT).map(|_| unfinished_call(&channel, "Overlay/GetStatus", message.clone())).collect();
    let first_status = tokio::time::timeout(REJECTION_TIMEOUT, calls.next())
        .await
        .expect("some calls are rejected")
        .expect("there are calls");
    assert_eq!(first_status.code(), Code::ResourceExhausted, "{first_status:?}");
    assert_eq!(cluster.query(sql("SELECT 1")).await.expect("other clients are still served").rows, ["1"]);
}

/// A client that responds to keepalive pings but reads no data is disconnected before the 25 s timeout for silent
/// connections. A client that keeps reading is unaffected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn unread_responses_are_bounded() {
    const UNREAD_CALLS: usize = 60;
    const TRIPLED_TABLE_SQL: &str =
        "SELECT observations.* FROM observations CROSS JOIN (VALUES (1), (2), (3)) AS times (n)";
    let strategies = json!({ "chunking_strategy": "fixed", "chunk_size": 65_536 });
    let cluster =
        Cluster::start(Setup { topology: TestTopology::Embedded, sites: 160, strategies, ..Setup::default() }).await;
    let large_query = QuerySpec { wait_for_totals: true, encoding: "json", ..sql(TRIPLED_TABLE_SQL) };
    let result = cluster.client().node().submit(large_query, "test", None).await.expect("the query is accepted");
    let request = Message::new().bytes(1, result.id.to_string()).0;
    let address = cluster.node("A").address();

    let stalled_channel = small_window_channel(address);
    let reading_channel = channel(address);
    let pending_calls = (0..UNREAD_CALLS).map(|_| open(&stalled_channel, "Overlay/GetChunk", request.clone()));
    let wait_for_close = async {
        // On a busy machine, the connection may be closed before all calls have responses.
        let mut replies: Vec<Streaming<Vec<u8>>> = match futures::future::try_join_all(pending_calls).await {
            Ok(replies) => replies,
            Err(status) => return status,
        };
        // The connection's window is full, so the last reply ends only when the connection closes.
        let last = replies.last_mut().expect("not empty").next().await;
        last.expect("the stream does not end normally").expect_err("the node closes the connection")
    };
    let keep_reading = async {
        loop {
            call(&reading_channel, "Overlay/GetChunk", request.clone()).await.expect("a reading client gets the chunk");
        }
    };
    tokio::select! {
        status = wait_for_close => assert_ne!(status.code(), Code::Ok, "{status:?}"),
        () = keep_reading => {}
        () = tokio::time::sleep(Duration::from_secs(25)) => panic!("the connection is still open"),
    }
    // Use a new connection, because the old channel may not have noticed that it was closed.
    call(&channel(address), "Overlay/GetChunk", request)
        .await
        .expect("the result is still available after reconnecting");
}

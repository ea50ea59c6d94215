//! Requests whose ends never come, and answers that nobody reads.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use overlay_core::api::request::QuerySpec;
use serde_json::json;
use tonic::{Code, Streaming};

use super::protobuf::Message;
use super::raw::{call, call_without_end, channel, narrow_channel, open};
use crate::support::client::sql;
use crate::support::cluster::{Cluster, Graph, Setup};

/// A connection holds 20 MiB of them and no more, and others are served meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_never_end_have_a_bound() {
    const CALLS: usize = 250;
    const BYTES: usize = 90 << 10;
    // All are given up after 30 s; this is about those that are refused at once.
    const SOON: Duration = Duration::from_secs(20);
    let cluster = Cluster::start(Setup { graph: Graph::Embedded, ..Setup::default() }).await;
    let channel = channel(cluster.node("A").address());
    // A field that nobody knows.
    let message = Message::new().bytes(99, vec![b'x'; BYTES]).0;
    let mut calls: FuturesUnordered<_> =
        (0..CALLS).map(|_| call_without_end(&channel, "Overlay/GetStatus", message.clone())).collect();
    let first = tokio::time::timeout(SOON, calls.next()).await.expect("some are refused").expect("there are calls");
    assert_eq!(first.code(), Code::ResourceExhausted, "{first:?}");
    assert_eq!(cluster.ask(sql("SELECT 1")).await.expect("others are served").rows, ["1"]);
}

/// A connection that answers every probe, but reads nothing, is closed before the probes of others who are silent would
/// end it (after 25 s). Whoever reads meanwhile gets everything.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_that_nobody_reads_have_a_bound() {
    const UNREAD: usize = 60;
    const THREE_TIMES: &str = "SELECT observations.* FROM observations CROSS JOIN (VALUES (1), (2), (3)) AS times (n)";
    let strategies = json!({ "chunking_strategy": "fixed", "chunk_size": 65_536 });
    let cluster = Cluster::start(Setup { graph: Graph::Embedded, sites: 160, strategies, ..Setup::default() }).await;
    let large = QuerySpec { wait: true, encoding: "json", ..sql(THREE_TIMES) };
    let result = cluster.client().node().submit(large, "test", None).await.expect("submitted");
    let request = Message::new().bytes(1, result.id.to_string()).0;
    let address = cluster.node("A").address();

    let (unread, read) = (narrow_channel(address), channel(address));
    let opening = (0..UNREAD).map(|_| open(&unread, "Overlay/GetChunk", request.clone()));
    let closed = async {
        // On a busy machine it may be closed before all are answered.
        let mut replies: Vec<Streaming<Vec<u8>>> = match futures::future::try_join_all(opening).await {
            Ok(replies) => replies,
            Err(closed) => return closed,
        };
        // There is room for nothing more on the connection: the last reply ends only with it.
        let last = replies.last_mut().expect("there are some").next().await;
        last.expect("no end").expect_err("a connection that is closed")
    };
    let reading = async {
        loop {
            call(&read, "Overlay/GetChunk", request.clone()).await.expect("who reads has the chunk");
        }
    };
    tokio::select! {
        status = closed => assert_ne!(status.code(), Code::Ok, "{status:?}"),
        () = reading => {}
        () = tokio::time::sleep(Duration::from_secs(25)) => panic!("it is still open"),
    }
    // Over a connection of its own: the closed one may not know it yet.
    call(&channel(address), "Overlay/GetChunk", request).await.expect("the result is there for who comes back");
}

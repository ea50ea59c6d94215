//! Measures the bytes that the Leader receives for an aggregation. They must scale with the groups, not with the rows.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use overlay_client::Client;
use overlay_node::Node;
use overlay_runtime::environment::Environment;
use overlay_transport::connector::{Connection, Connector};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;

use super::lock_real_data;
use crate::support::client::{collect_result, sql};

/// The number of the Leader's neighbors, each of which sends every group at most once.
const LEADER_LINKS: usize = 2;
const PARTITIONS: usize = 43;

/// A connector that counts the bytes read from its connections.
struct CountingConnector(Arc<AtomicUsize>);
struct CountingReader(OwnedReadHalf, Arc<AtomicUsize>);

impl Connector for CountingConnector {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let bytes = Arc::clone(&self.0);
        Box::pin(async move {
            let (read_half, write_half) = TcpStream::connect(address).await?.into_split();
            Ok(Connection::new(tokio::io::join(CountingReader(read_half, bytes), write_half)))
        })
    }
}

impl AsyncRead for CountingReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(cx, buffer))?;
        self.1.fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

/// The target is 32 bytes per group, aggregate and link, plus 4 KiB per partition.
#[test]
#[ignore = "needs the real dataset in datasets/2020-fire"]
fn leader_traffic_scales_with_groups() {
    let real_data = lock_real_data();
    let sandbox = real_data.sandbox_with_config("one_host.json", |config| config["unix_sockets"] = false.into());
    let runtime = tokio::runtime::Runtime::new().expect("the runtime can be created");
    let bytes = Arc::<AtomicUsize>::default();
    let environment =
        Environment { connector: Arc::new(CountingConnector(Arc::clone(&bytes))), ..Environment::system() };
    let leader =
        runtime.block_on(Node::start(Arc::new(sandbox.config()), &"A".into(), environment)).expect("the Leader starts");
    let _workers = ["B", "C", "D", "E", "F"].map(|id| sandbox.start(&["node", "--id", id]));
    sandbox.wait_until_ready();
    let mut over_bound = Vec::new();
    for (keys, aggregates, parameter) in [
        ("parameter", &["count(*)", "avg(concentration)"][..], "parameter"),
        ("full_aqs_id", &["max(concentration)"], "'PM2.5'"),
        ("date_trunc('hour', utc)", &["avg(aqi)"], "parameter"),
        ("full_aqs_id, site_name", &["avg(concentration)"], "'OZONE'"),
        ("parameter, full_aqs_id", &["avg(concentration)"], "parameter"),
        ("date_trunc('day', utc)", &["count(DISTINCT full_aqs_id)"], "parameter"),
    ] {
        let condition = format!("parameter = {parameter} AND concentration >= 0.5");
        let statement =
            format!("SELECT {keys}, {} FROM observations WHERE {condition} GROUP BY {keys}", aggregates.join(", "));
        let before = bytes.load(Ordering::Relaxed);
        let result = runtime.block_on(async { collect_result(&Client::new(leader.address()), sql(&statement)).await });
        let received = bytes.load(Ordering::Relaxed) - before;
        let groups = result.expect("the query succeeds").rows.len();
        let bound = 32 * groups * aggregates.len() * LEADER_LINKS + (4 << 10) * PARTITIONS;
        println!("by {keys}: {groups} groups, {received} bytes, target {bound}");
        // Distinct values must be transferred: three bytes per site and day, plus the site ids from each node.
        let bound = if statement.contains("DISTINCT") { 3 * bound } else { bound };
        assert!(received > groups, "the traffic uses the counted connections");
        over_bound.extend((received > bound).then_some(statement));
    }
    assert!(over_bound.is_empty(), "{over_bound:?}");
}

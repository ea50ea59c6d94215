//! What a grouping costs the links of the Leader, counted at its sockets: it goes by the groups, and not by the rows.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use overlay::node::Node;
use overlay::node::runtime::environment::Environment;
use overlay_client::Client;
use overlay_transport::connector::{Connection, Connector};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;

use super::real;
use crate::support::client::{read, sql};

const LINKS: usize = 2;
const PARTITIONS: usize = 43;

/// Connections of which it is counted what they read.
struct Counting(Arc<AtomicUsize>);
struct Counted(OwnedReadHalf, Arc<AtomicUsize>);

impl Connector for Counting {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let bytes = Arc::clone(&self.0);
        Box::pin(async move {
            let (from, to) = TcpStream::connect(address).await?.into_split();
            Ok(Connection::new(tokio::io::join(Counted(from, bytes), to)))
        })
    }
}

impl AsyncRead for Counted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(cx, buffer))?;
        self.1.fetch_add(buffer.filled().len() - before, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

#[test]
#[ignore = "needs the real data set in datasets/2020-fire"]
fn bytes_into_the_leader_go_by_the_groups() {
    let real = real();
    let place = real.place_and("one_host.json", |config| config["unix_sockets"] = false.into());
    let (runtime, bytes) = (tokio::runtime::Runtime::new().expect("a runtime"), Arc::<AtomicUsize>::default());
    let environment = Environment { connector: Arc::new(Counting(Arc::clone(&bytes))), ..Environment::system() };
    let leader = runtime.block_on(Node::start(Arc::new(place.config()), &"A".into(), environment)).expect("started");
    let _others = ["B", "C", "D", "E", "F"].map(|id| place.start(&["node", "--id", id]));
    place.check_ready();
    let mut beyond = Vec::new();
    for (keys, totals, parameter) in [
        ("parameter", &["count(*)", "avg(concentration)"][..], "parameter"),
        ("full_aqs_id", &["max(concentration)"], "'PM2.5'"),
        ("date_trunc('hour', utc)", &["avg(aqi)"], "parameter"),
        ("full_aqs_id, site_name", &["avg(concentration)"], "'OZONE'"),
        ("parameter, full_aqs_id", &["avg(concentration)"], "parameter"),
        ("date_trunc('day', utc)", &["count(DISTINCT full_aqs_id)"], "parameter"),
    ] {
        let condition = format!("parameter = {parameter} AND concentration >= 0.5");
        let text = format!("SELECT {keys}, {} FROM observations WHERE {condition} GROUP BY {keys}", totals.join(", "));
        let before = bytes.load(Ordering::Relaxed);
        let answer = runtime.block_on(async { read(&Client::new(leader.address()), sql(&text)).await });
        let (came, groups) = (bytes.load(Ordering::Relaxed) - before, answer.expect("answered").rows.len());
        let bound = 32 * groups * totals.len() * LINKS + (4 << 10) * PARTITIONS;
        println!("by {keys}: {groups} groups, {came} bytes, to reach {bound}");
        // Values that are counted once have to travel: three bytes for each site and day, and from each holder their names.
        let bound = if text.contains("DISTINCT") { 3 * bound } else { bound };
        assert!(came > groups, "they come over these connections");
        beyond.extend((came > bound).then_some(text));
    }
    assert!(beyond.is_empty(), "{beyond:?}");
}

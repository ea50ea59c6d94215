//! Measures the bytes that an append to a large table writes and sends on the simulated cluster.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fs, io};

use futures::future::BoxFuture;
use overlay_client::tables::UploadCount;
use overlay_cluster::consensus::WriteMode;
use overlay_cluster::tables::ChangeId;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_runtime::environment::Environment;
use overlay_storage::{Layout, PartitionDir};
use overlay_transport::connector::{Connection, Connector};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;
use turmoil::net::TcpStream;

use crate::support::cluster::ingest;
use crate::writes::simulated_table::{DAYS, table_write};
use crate::writes::simulation::{Write, WriteSimulation, run_for, template_cluster};

/// Bytes that each node has sent to other nodes, by host.
type Traffic = Arc<Mutex<BTreeMap<String, usize>>>;

/// The simulated network, counting both directions of the connections that one host opens.
struct CountingNetwork {
    host: &'static str,
    traffic: Traffic,
}

impl Connector for CountingNetwork {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Connection>> {
        let hosts = [self.host, &address[..1]].map(str::to_owned);
        let traffic = Arc::clone(&self.traffic);
        Box::pin(async move {
            Ok(Connection::new(CountingStream { inner: TcpStream::connect(address).await?, hosts, traffic }))
        })
    }
}

struct CountingStream {
    inner: TcpStream,
    /// The local and the remote host.
    hosts: [String; 2],
    traffic: Traffic,
}

impl CountingStream {
    fn count(&self, sender_index: usize, bytes: usize) {
        *self.traffic.lock().entry(self.hosts[sender_index].clone()).or_default() += bytes;
    }
}

impl AsyncRead for CountingStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        Pin::new(&mut self.inner).poll_read(cx, buffer).map_ok(|()| self.count(1, buffer.filled().len() - before))
    }
}

impl AsyncWrite for CountingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes).map(|written| written.inspect(|bytes| self.count(0, *bytes)))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

/// Compaction leaves a table with this prefix alone. It would otherwise merge the days during the measurement.
const TABLE: &str = "restoring_fire";

/// An append has two costs, each limited to 64 KiB:
///
/// - The most bytes that any one node sends, including the partition and three seconds of heartbeats.
/// - The bytes that all six nodes write to disk, excluding the partition's Parquet files. Each stores the proposal and
///   the commit in both copies of its journal.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
#[cfg_attr(target_os = "linux", ignore = "long")]
fn append_to_a_large_table_costs_at_most_64_kib_per_node() {
    let template = template_cluster();
    let state_dir = tempfile::tempdir().unwrap();
    let days = std::env::var("OVERLAY_PARTITIONS").map_or(200, |days| days.parse().unwrap());
    let root = state_dir.path().join("large");
    let from = "20200801".parse().unwrap();
    generate(&root, &GenerateOptions { days, sites: 1, from, ..GenerateOptions::default() }).unwrap();
    ingest(&root, Layout::default());
    let world = WriteSimulation::new(&template, state_dir.path(), 0, WriteMode::Majority, &Arc::default());
    let traffic = Traffic::default();
    let client = world.clone();
    let mut sim = world.start_with(|host, environment| Environment {
        connector: Arc::new(CountingNetwork { host, traffic: Arc::clone(&traffic) }),
        ..environment
    });
    sim.host("n", || async { Ok(()) });
    run_for(&mut sim, 2_000);
    sim.client("loader", async move {
        let cache = Arc::new(PartitionDir::open(root.join(".overlay"))?);
        let table_write = table_write(TABLE, &cache, ChangeId(1));
        client.client(0).write_table(&cache, table_write, &UploadCount::default()).await?;
        while fs::read_dir(client.directory("a").join("uploads"))?.next().is_some() {
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    });
    sim.run().unwrap();
    run_for(&mut sim, 2_000);
    // The simulation runs on this thread and has no sockets, so the thread writes nothing but the nodes' files.
    let bytes_written = || -> usize {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).unwrap()
    };
    for (step, day) in (2..).zip(DAYS) {
        let write = Write::Add { name: TABLE, key: (day, 0), value: 0, replace: false };
        let client = world.clone();
        // The file is written four times: as the upload, as the merged partition, and as its two replicas.
        let parquet_bytes = 4 * world.table.cache(&world.uploads, ((day, 0), 0), ChangeId(step)).manifest().partitions
            [0]
        .file_bytes as usize;
        traffic.lock().clear();
        let before = bytes_written();
        sim.client(format!("client{step}"), async move {
            Ok(write.send(&client.client(0), &client, ChangeId(step)).await.map(drop)?)
        });
        sim.run().unwrap();
        run_for(&mut sim, 3_000);
        let written = bytes_written() - before;
        let sent = traffic.lock().clone();
        println!("{days} partitions: all nodes wrote {written} bytes ({parquet_bytes} of Parquet), and sent {sent:?}");
        assert!(*sent.values().max().unwrap() <= 64 << 10);
        assert!(written - parquet_bytes <= 64 << 10);
    }
}

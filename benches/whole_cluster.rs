//! Measures queries on a chain of a Leader, a team leader and two workers, all in this process and connected over TCP.
//! Reports the latency of a count and of a single row, and result rows per second.

use std::time::Duration;

use criterion::{BenchmarkId, Criterion, Throughput};
use overlay_client::Client;
use overlay_core::api::request::{QueryKind, QuerySpec, RangeFilter};
use overlay_node::Node;
use overlay_node::runtime::environment::Environment;

fn spec(query: QueryKind) -> QuerySpec {
    QuerySpec { time_left: Some(Duration::from_secs(60)), cancel_on_disconnect: true, ..QuerySpec::new(query) }
}

async fn count_rows(client: &Client, query: QueryKind) -> u64 {
    let mut reader = client.open(spec(query)).await.expect("the Leader admits the query");
    let mut rows = 0;
    while let Some(batch) = reader.next().await {
        rows += batch.expect("the query succeeds").num_rows() as u64;
    }
    assert!(reader.footer().is_some(), "a complete result has a footer");
    rows
}

async fn wait_until_ready(client: &Client) {
    for _ in 0..2_000 {
        if let Ok(status) = client.status(Duration::from_secs(5)).await
            && status.unannounced_nodes.is_empty()
            && !status.partitions.is_empty()
            && status.partitions.iter().all(|partition| !partition.replica_nodes.is_empty())
        {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the nodes did not become ready");
}

pub fn bench(criterion: &mut Criterion) {
    let runtime = tokio::runtime::Runtime::new().expect("the runtime can be started");
    let mut group = criterion.benchmark_group("whole cluster");
    group.sample_size(20);
    for data in super::data::datasets() {
        let directory = tempfile::tempdir().expect("the temporary directory is writable");
        let config = data.config(directory.path(), 3);
        let nodes: Vec<Node> = runtime.block_on(async {
            let mut nodes = Vec::new();
            for id in config.processes.keys() {
                nodes.push(Node::start(config.clone(), id, Environment::system()).await.expect("the node starts"));
            }
            nodes
        });
        let leader = nodes.first().expect("the Leader is the first node").address();
        let client = runtime.block_on(async { Client::new(leader) });
        runtime.block_on(wait_until_ready(&client));

        let condition = "FROM observations WHERE parameter = 'PM2.5' AND concentration BETWEEN 5 AND 35";
        let sql = |text: String| QueryKind::Sql(text);
        for (name, text) in
            [("count", format!("SELECT count(*) {condition}")), ("one row", format!("SELECT * {condition} LIMIT 1"))]
        {
            group.throughput(Throughput::Elements(1));
            group.bench_function(BenchmarkId::new(name, data.name), |bencher| {
                bencher.iter(|| runtime.block_on(count_rows(&client, sql(text.clone()))));
            });
        }
        let range = RangeFilter {
            parameter: Some("PM2.5".to_owned()),
            min: Some(5.0),
            max: Some(35.0),
            ..RangeFilter::default()
        };
        let rows = runtime.block_on(count_rows(&client, QueryKind::Range(range.clone())));
        group.throughput(Throughput::Elements(rows));
        group.bench_function(BenchmarkId::new("rows", data.name), |bencher| {
            bencher.iter(|| runtime.block_on(count_rows(&client, QueryKind::Range(range.clone()))));
        });
        runtime.block_on(async move { drop(nodes) });
    }
    group.finish();
}

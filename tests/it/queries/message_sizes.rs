//! Reads results with a gRPC client that has the default 4 MiB message limit, as clients in other languages do. Strings
//! of any length that ingestion accepts must still arrive.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use fastrand::Rng;
use futures::StreamExt;
use overlay_storage::Layout;
use serde_json::json;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::support::cluster::{Cluster, Setup, TestTopology, ingest};

/// The fields of `proto/overlay.proto` that this test needs; the rest are skipped.
#[derive(Clone, PartialEq, prost::Message)]
struct QueryRequest {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeQuery>,
    #[prost(string, optional, tag = "2")]
    sql: Option<String>,
    #[prost(int32, tag = "4")]
    encoding: i32,
    #[prost(bool, tag = "9")]
    wait: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeQuery {}

#[derive(Clone, PartialEq, prost::Message)]
struct QueryReply {
    #[prost(string, tag = "1")]
    query_id: String,
    #[prost(uint64, optional, tag = "3")]
    total_chunks: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ChunkRequest {
    #[prost(string, tag = "1")]
    query_id: String,
    #[prost(uint64, tag = "2")]
    chunk_index: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ChunkReply {
    #[prost(uint64, tag = "7")]
    rows: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ChunkBatch {
    #[prost(message, repeated, tag = "1")]
    chunks: Vec<ChunkMeta>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ChunkMeta {
    #[prost(uint64, tag = "2")]
    rows: u64,
}

/// The encodings and their wire numbers.
const ENCODINGS: [(i32, &str); 3] = [(0, "arrow_ipc"), (1, "json"), (2, "packed")];

/// A gRPC client with default settings.
struct DefaultClient(Channel);

impl DefaultClient {
    fn new(cluster: &Cluster) -> DefaultClient {
        let address = format!("http://{}", cluster.node("A").address());
        DefaultClient(Endpoint::from_shared(address).expect("the address is valid").connect_lazy())
    }

    async fn grpc(&self) -> Grpc<Channel> {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await.expect("the node is listening");
        grpc
    }

    /// Streams a result and returns its row count.
    async fn count_streamed(&self, request: QueryRequest) -> Result<u64, Status> {
        let path = PathAndQuery::from_static("/overlay.v1.Overlay/Ask");
        let codec = ProstCodec::<QueryRequest, ChunkBatch>::default();
        let mut messages = self.grpc().await.server_streaming(Request::new(request), path, codec).await?.into_inner();
        let mut rows = 0;
        while let Some(message) = messages.next().await {
            rows += message?.chunks.iter().map(|chunk| chunk.rows).sum::<u64>();
        }
        Ok(rows)
    }

    /// Fetches a result chunk by chunk and returns its row count.
    async fn count_by_chunk(&self, request: QueryRequest) -> Result<u64, Status> {
        let query_path = "/overlay.v1.Overlay/Query";
        let chunk_path = "/overlay.v1.Overlay/GetChunk";
        let request = Request::new(QueryRequest { wait: true, ..request });
        let codec = ProstCodec::<QueryRequest, QueryReply>::default();
        let reply = self.grpc().await.unary(request, PathAndQuery::from_static(query_path), codec).await?.into_inner();
        let mut rows = 0;
        for chunk_index in 0..reply.total_chunks.expect("a finished query reports its totals") {
            let request = Request::new(ChunkRequest { query_id: reply.query_id.clone(), chunk_index });
            let codec = ProstCodec::<ChunkRequest, ChunkReply>::default();
            let chunk = self.grpc().await.unary(request, PathAndQuery::from_static(chunk_path), codec).await?;
            rows += chunk.into_inner().rows;
        }
        Ok(rows)
    }
}

fn full_scan_request(encoding: i32) -> QueryRequest {
    QueryRequest { range: Some(RangeQuery {}), encoding, ..QueryRequest::default() }
}

fn sql(text: &str, encoding: i32) -> QueryRequest {
    QueryRequest { sql: Some(text.to_owned()), encoding, ..QueryRequest::default() }
}

/// Adds rows with site names of all accepted lengths to the first hour. They share one zone, and together exceed the
/// size limit for messages between nodes.
fn add_long_names(root: &Path, rng: &mut Rng) {
    let hour_file = root.join("data/20200815/20200815-01.csv");
    let mut text = fs::read_to_string(&hour_file).expect("the file of the first hour is readable");
    for site in 0..400 {
        let length = match site {
            0..24 => rng.usize(700_000..=1 << 20),
            24..60 => rng.usize(..60_000),
            _ => rng.usize(..200),
        };
        // JSON escapes the backslash as two bytes.
        let letter = ["x", "é", "\\"][rng.usize(..3)];
        let name = format!("{site} {}", letter.repeat(length.saturating_sub(4) / letter.len()));
        let _ = writeln!(
            text,
            r#""41.7","-124.2","2020-08-15T01:00","PM2.5","17.3","UG/M3","18.0","62","2","{name}","Agency","06099{site:04}","84006099{site:04}""#
        );
    }
    fs::write(hour_file, text).expect("the write succeeds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_strings_reach_client_with_default_limits() {
    let seed = std::env::var("OVERLAY_SEED").ok().map(|seed| seed.parse().expect("a number"));
    let seed = seed.unwrap_or_else(|| fastrand::u64(..));
    println!("replay with OVERLAY_SEED={seed}");
    let mut cluster = Cluster::prepare(&Setup { topology: TestTopology::Pair, days: 2, sites: 4, ..Setup::default() });
    add_long_names(&cluster.dataset_dir(), &mut Rng::with_seed(seed));
    ingest(&cluster.dataset_dir(), Layout::default());
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.wait_until_complete().await;
    let expected = cluster.oracle.rows.len() as u64 + 400;
    for (strategy, chunk_size, fetch_by_chunk) in
        [("adaptive", 200, false), ("fixed", 1, false), ("fixed", 65_536, true)]
    {
        let strategies = json!({ "forwarding_strategy": "parallel", "async_forwarding": true,
            "chunking_strategy": strategy, "fairness_strategy": "strict", "chunk_size": chunk_size });
        cluster.restart_leader(strategies).await;
        let client = DefaultClient::new(&cluster);
        for (encoding, name) in ENCODINGS {
            let rows = match fetch_by_chunk {
                false => client.count_streamed(full_scan_request(encoding)).await,
                true => client.count_by_chunk(full_scan_request(encoding)).await,
            };
            assert_eq!(rows.map_err(|error| error.to_string()), Ok(expected), "{strategy} {chunk_size} {name}");
        }
    }
    // SQL can build values that exceed any message limit.
    let client = DefaultClient::new(&cluster);
    for (encoding, name) in ENCODINGS {
        let longest = client.count_streamed(sql("SELECT max(length(site_name)) FROM observations", encoding)).await;
        assert_eq!(longest.expect("the length query succeeds"), 1, "{name}");
        let concat_sql = "SELECT concat(site_name, '!') AS name, utc FROM observations ORDER BY name";
        assert_eq!(
            client
                .count_streamed(sql(concat_sql, encoding))
                .await
                .expect("long strings arrive without dictionary encoding"),
            expected,
            "{name}"
        );
        for aggregate in ["string_agg(site_name, ',')", "array_agg(site_name)"] {
            let statement = format!("SELECT 1 AS one, {aggregate} AS names FROM observations");
            let rejected = client
                .count_streamed(sql(&statement, encoding))
                .await
                .expect_err("the value is larger than any message");
            assert_eq!(rejected.code(), Code::InvalidArgument, "{rejected}");
            assert!(rejected.message().contains("column names; the limit is 3145728"), "{rejected}");
        }
    }
}

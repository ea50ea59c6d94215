//! Answers as a client of another language gets them: its gRPC library refuses messages above 4 MiB, and so does this
//! one's as long as nobody tells it otherwise. Texts of all lengths that ingest takes arrive all the same.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use fastrand::Rng;
use futures::StreamExt;
use overlay_ingest::Layout;
use serde_json::json;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::support::cluster::{Cluster, Graph, Setup, ingest};

/// Of `proto/overlay.proto` what is needed here; the rest is skipped.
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
    uid: String,
    #[prost(uint64, optional, tag = "3")]
    total_chunks: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ChunkRequest {
    #[prost(string, tag = "1")]
    uid: String,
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

/// The encodings by their numbers on the wire.
const ENCODINGS: [(i32, &str); 3] = [(0, "arrow_ipc"), (1, "json"), (2, "packed")];

/// A client that was told nothing.
struct Plain(Channel);

impl Plain {
    fn new(cluster: &Cluster) -> Plain {
        let address = format!("http://{}", cluster.node("A").address());
        Plain(Endpoint::from_shared(address).expect("an address").connect_lazy())
    }

    async fn grpc(&self) -> Grpc<Channel> {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await.expect("it listens");
        grpc
    }

    /// The rows of a whole answer.
    async fn ask(&self, request: QueryRequest) -> Result<u64, Status> {
        let path = PathAndQuery::from_static("/overlay.v1.Overlay/Ask");
        let codec = ProstCodec::<QueryRequest, ChunkBatch>::default();
        let mut messages = self.grpc().await.server_streaming(Request::new(request), path, codec).await?.into_inner();
        let mut rows = 0;
        while let Some(message) = messages.next().await {
            rows += message?.chunks.iter().map(|chunk| chunk.rows).sum::<u64>();
        }
        Ok(rows)
    }

    /// The same chunk by chunk.
    async fn get(&self, request: QueryRequest) -> Result<u64, Status> {
        let (query, chunk) = ("/overlay.v1.Overlay/Query", "/overlay.v1.Overlay/GetChunk");
        let request = Request::new(QueryRequest { wait: true, ..request });
        let codec = ProstCodec::<QueryRequest, QueryReply>::default();
        let reply = self.grpc().await.unary(request, PathAndQuery::from_static(query), codec).await?.into_inner();
        let mut rows = 0;
        for chunk_index in 0..reply.total_chunks.expect("it was waited for") {
            let request = Request::new(ChunkRequest { uid: reply.uid.clone(), chunk_index });
            let codec = ProstCodec::<ChunkRequest, ChunkReply>::default();
            let chunk = self.grpc().await.unary(request, PathAndQuery::from_static(chunk), codec).await?;
            rows += chunk.into_inner().rows;
        }
        Ok(rows)
    }
}

fn everything(encoding: i32) -> QueryRequest {
    QueryRequest { range: Some(RangeQuery {}), encoding, ..QueryRequest::default() }
}

fn sql(text: &str, encoding: i32) -> QueryRequest {
    QueryRequest { sql: Some(text.to_owned()), encoding, ..QueryRequest::default() }
}

/// More rows in the first hour, with names of sites of any length that ingest takes: together more than a message
/// between nodes may have, and in one zone.
fn add_long_names(root: &Path, random: &mut Rng) {
    let hour = root.join("data/20200815/20200815-01.csv");
    let mut text = fs::read_to_string(&hour).expect("the first hour");
    for site in 0..400 {
        let length = match site {
            0..24 => random.usize(700_000..=1 << 20),
            24..60 => random.usize(..60_000),
            _ => random.usize(..200),
        };
        // JSON writes the last of them in two bytes.
        let letter = ["x", "é", "\\"][random.usize(..3)];
        let name = format!("{site} {}", letter.repeat(length.saturating_sub(4) / letter.len()));
        let _ = writeln!(
            text,
            r#""41.7","-124.2","2020-08-15T01:00","PM2.5","17.3","UG/M3","18.0","62","2","{name}","Agency","06099{site:04}","84006099{site:04}""#
        );
    }
    fs::write(hour, text).expect("written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn texts_of_any_length_reach_a_client_that_was_told_nothing() {
    let seed = std::env::var("OVERLAY_SEED").ok().map(|seed| seed.parse().expect("a number"));
    let seed = seed.unwrap_or_else(|| fastrand::u64(..));
    println!("replay with OVERLAY_SEED={seed}");
    let mut cluster = Cluster::prepare(&Setup { graph: Graph::Pair, days: 2, sites: 4, ..Setup::default() });
    add_long_names(&cluster.data_set(), &mut Rng::with_seed(seed));
    ingest(&cluster.data_set(), Layout::default());
    for id in cluster.ids() {
        cluster.start_node(&id).await;
    }
    cluster.until_complete().await;
    let expected = cluster.oracle.rows.len() as u64 + 400;
    for (strategy, chunk_size, one_by_one) in [("adaptive", 200, false), ("fixed", 1, false), ("fixed", 65_536, true)] {
        let strategies = json!({ "forwarding_strategy": "parallel", "async_forwarding": true,
            "chunking_strategy": strategy, "fairness_strategy": "strict", "chunk_size": chunk_size });
        cluster.restart_leader(strategies).await;
        let client = Plain::new(&cluster);
        for (encoding, name) in ENCODINGS {
            let rows = match one_by_one {
                false => client.ask(everything(encoding)).await,
                true => client.get(everything(encoding)).await,
            };
            assert_eq!(rows.map_err(|error| error.to_string()), Ok(expected), "{strategy} {chunk_size} {name}");
        }
    }
    // What SQL makes of them can be larger than anything.
    let client = Plain::new(&cluster);
    for (encoding, name) in ENCODINGS {
        let longest = client.ask(sql("SELECT max(length(site_name)) FROM observations", encoding)).await;
        assert_eq!(longest.expect("a number"), 1, "{name}");
        let again = "SELECT concat(site_name, '!') AS name, utc FROM observations ORDER BY name";
        assert_eq!(client.ask(sql(again, encoding)).await.expect("texts that no dictionary has"), expected, "{name}");
        for one in ["string_agg(site_name, ',')", "array_agg(site_name)"] {
            let text = format!("SELECT 1 AS one, {one} AS names FROM observations");
            let refused = client.ask(sql(&text, encoding)).await.expect_err("it is larger than any message");
            assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
            assert!(refused.message().contains("column names; at most 3145728"), "{refused}");
        }
    }
}

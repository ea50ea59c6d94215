//! The tables `system.nodes`, `system.partitions` and `system.queries`. Their rows are collected when a statement
//! scans them.

use std::sync::{Arc, Weak};

use arrow::array::RecordBatch;
use arrow::datatypes::DataType::{self, Boolean, Float64, Int64, Utf8};
use arrow::datatypes::{Field, Schema, SchemaRef, TimeUnit};
use arrow::json::ReaderBuilder;
use async_trait::async_trait;
use datafusion::catalog::streaming::StreamingTable;
use datafusion::catalog::{SchemaProvider, TableProvider};
use datafusion::common::exec_datafusion_err;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::PartitionStream;
use futures::stream;
use overlay_core::NodeId;
use overlay_core::api::snapshot::{NodeSnapshot, QuerySummary};
use overlay_core::api::status::PartitionStatus;
use overlay_core::ids::join_ids;
use overlay_results::query_log::TEXT_BYTES_MAX;
use serde_json::{Value, json};

use super::Monitor;

const NAMES: [&str; 3] = ["nodes", "partitions", "queries"];

/// The `system` schema. The reference is weak because the monitor owns the planner.
#[derive(Debug)]
pub(crate) struct SystemTables(pub Weak<Monitor>);

#[async_trait]
impl SchemaProvider for SystemTables {
    fn table_names(&self) -> Vec<String> {
        NAMES.map(str::to_owned).into()
    }

    fn table_exist(&self, name: &str) -> bool {
        NAMES.contains(&name)
    }

    async fn table(&self, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let (kind, empty) = match name {
            "nodes" => (Kind::Nodes, nodes(&[], None)?),
            "partitions" => (Kind::Partitions, partitions(&[])?),
            "queries" => (Kind::Queries, queries(&[])?),
            _ => return Ok(None),
        };
        let rows = SystemRows { monitor: Weak::clone(&self.0), kind, schema: empty.schema() };
        Ok(Some(Arc::new(StreamingTable::try_new(empty.schema(), vec![Arc::new(rows)])?)))
    }
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Nodes,
    Partitions,
    Queries,
}

/// The rows of one table.
#[derive(Debug)]
struct SystemRows {
    monitor: Weak<Monitor>,
    kind: Kind,
    schema: SchemaRef,
}

impl PartitionStream for SystemRows {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let rows = stream::once(collect(Weak::clone(&self.monitor), self.kind));
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), rows))
    }
}

async fn collect(monitor: Weak<Monitor>, kind: Kind) -> Result<RecordBatch> {
    let stopped = || exec_datafusion_err!("the node is shutting down");
    let monitor = monitor.upgrade().ok_or_else(stopped)?;
    match kind {
        Kind::Nodes => {
            // A snapshot calls other nodes, and the SQL threads cannot do I/O.
            let task = monitor.io_runtime.clone().spawn(async move { monitor.own_snapshot().await });
            let snapshot = task.await.map_err(|_| stopped())?;
            nodes(&snapshot.nodes, Some(&snapshot.leader))
        }
        Kind::Partitions => partitions(&monitor.view.partitions()),
        Kind::Queries => queries(&monitor.recent_queries(usize::MAX, TEXT_BYTES_MAX)),
    }
}

/// A column's name and type, and its value for a row.
type Column<'a, T> = (&'a str, DataType, &'a dyn Fn(&T) -> Value);

fn nodes(rows: &[NodeSnapshot], leader: Option<&NodeId>) -> Result<RecordBatch> {
    let columns: &[Column<NodeSnapshot>] = &[
        ("id", Utf8, &|node| json!(node.id)),
        ("role", Utf8, &|node| json!(node.role)),
        ("is_leader", Boolean, &|node| json!(Some(&node.id) == leader)),
        ("team", Utf8, &|node| json!(node.team)),
        ("address", Utf8, &|node| json!(node.address)),
        ("state", Utf8, &|node| json!(node.state)),
        ("liveness", Utf8, &|node| json!(node.liveness)),
        ("partitions", Int64, &|node| json!(node.partitions)),
        ("row_count", Int64, &|node| json!(node.rows)),
        ("cores", Int64, &|node| json!(node.cores)),
        ("active", Int64, &|node| json!(node.metrics.as_ref().map(|metrics| metrics.active))),
        ("queued", Int64, &|node| json!(node.metrics.as_ref().map(|metrics| metrics.queued))),
        ("cpu_ms", Int64, &|node| json!(node.metrics.as_ref().map(|metrics| metrics.cpu_ms))),
        ("memory_bytes", Int64, &|node| json!(node.metrics.as_ref().map(|metrics| metrics.memory_bytes))),
        ("data_bytes", Int64, &|node| json!(node.metrics.as_ref().map(|metrics| metrics.data_bytes))),
        ("uptime_ms", Int64, &|node| json!(node.metrics.as_ref().map(|metrics| metrics.uptime_ms))),
    ];
    batch(rows, columns)
}

fn partitions(rows: &[PartitionStatus]) -> Result<RecordBatch> {
    let columns: &[Column<PartitionStatus>] = &[
        ("table_name", Utf8, &|partition| json!(partition.table)),
        ("id", Utf8, &|partition| json!(partition.partition)),
        ("date", Utf8, &|partition| json!(partition.date)),
        ("team", Utf8, &|partition| json!(partition.team)),
        ("row_count", Int64, &|partition| json!(partition.rows)),
        ("replicas", Int64, &|partition| json!(partition.replica_nodes.len())),
        ("stored_on", Utf8, &|partition| json!(join_ids(&partition.replica_nodes, " "))),
        ("placed_on", Utf8, &|partition| json!(join_ids(&partition.target_nodes, " "))),
    ];
    batch(rows, columns)
}

fn queries(rows: &[QuerySummary]) -> Result<RecordBatch> {
    let routes = |query: &QuerySummary| query.routes.iter().map(|route| join_ids(route, " → ")).collect::<Vec<_>>();
    let instant = DataType::Timestamp(TimeUnit::Millisecond, Some("UTC".into()));
    let columns: &[Column<QuerySummary>] = &[
        ("id", Utf8, &|query| json!(query.id)),
        ("state", Utf8, &|query| json!(query.state)),
        ("team", Utf8, &|query| json!(query.team)),
        ("statement", Utf8, &|query| json!(query.statement)),
        ("submitted", instant, &|query| json!(query.submitted_ms as i64)),
        ("queued_ms", Float64, &|query| json!(query.queued_ms)),
        ("elapsed_ms", Float64, &|query| json!(query.elapsed_ms)),
        ("row_count", Int64, &|query| json!(query.rows)),
        ("rows_scanned", Int64, &|query| json!(query.rows_scanned)),
        ("cached", Boolean, &|query| json!(query.cached)),
        ("routes", Utf8, &|query| json!(routes(query).join(", "))),
        ("error", Utf8, &|query| json!(query.error)),
    ];
    batch(rows, columns)
}

fn batch<T>(rows: &[T], columns: &[Column<T>]) -> Result<RecordBatch> {
    let fields = columns.iter().map(|(name, data_type, _)| Field::new(*name, data_type.clone(), true));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let object = |row| Value::Object(columns.iter().map(|(name, _, value)| ((*name).to_owned(), value(row))).collect());
    let mut decoder = ReaderBuilder::new(Arc::clone(&schema)).with_batch_size(rows.len().max(1)).build_decoder()?;
    decoder.serialize(&rows.iter().map(object).collect::<Vec<_>>())?;
    Ok(decoder.flush()?.unwrap_or_else(|| RecordBatch::new_empty(schema)))
}

//! Workloads against a real cluster: a Leader, team leaders and workers in separate processes, queried with the
//! standard client.
//!
//! The client is already connected, and the nodes have been warmed up with other queries. The time runs from sending
//! the query until the footer confirms that the result is complete. It includes decoding every column of every row,
//! with strings dictionary-encoded.

use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use overlay::cli::support::{self, format_cells};
use overlay::cli::{CliError, Exit};
use overlay_client::Client;
use overlay_config::Config;
use overlay_core::api::request::{QueryKind, QuerySpec, RangeFilter};
use overlay_node::query::local::LocalQueryEngine;
use tokio::runtime::Runtime;

use super::arguments::BenchPoint;
use super::configuration::{EngineTopology, configuration};
use super::ingest::{BenchDataset, elapsed_ms, sum_tenths};
use super::report::WorkloadResult;
use super::warm::{statements, warm_up_ranges};
use crate::nodes::{Nodes, threads_cpu_time};
use crate::run_directory::RunDirectory;

const DEADLINE: Duration = Duration::from_secs(60);

/// A running cluster and a client connected to it.
pub struct RemoteCluster {
    nodes: Nodes,
    client: Client,
    runtime: Runtime,
}

impl RemoteCluster {
    pub fn start(dataset: &BenchDataset, run_dir: &RunDirectory) -> Result<RemoteCluster, CliError> {
        let runtime = support::io_runtime()?;
        let configuration = configuration(dataset, run_dir, EngineTopology::OneHost);
        let nodes = runtime.block_on(Nodes::start(&configuration, run_dir.path()))?;
        // The client connects on the runtime in which it is created.
        let client = runtime.block_on(async { nodes.client() });
        Ok(RemoteCluster { nodes, client, runtime })
    }

    /// Fetches all columns of the rows in the range.
    pub fn rows(&self, range: &RangeFilter) -> Result<WorkloadResult, CliError> {
        for warm_up in warm_up_ranges(range) {
            self.query(QueryKind::Range(warm_up))?;
        }
        let (result, batches) = self.measure(QueryKind::Range(range.clone()))?;
        Ok(WorkloadResult { tenths: Some(batches.iter().map(sum_tenths).sum()), ..result })
    }

    /// Runs a statement, substituting `literal` for `{literal}`.
    pub fn sql(&self, sql: &str, literal: f64) -> Result<WorkloadResult, CliError> {
        let [warm_ups @ .., query] = statements(sql, literal);
        for warm_up in warm_ups {
            self.query(warm_up)?;
        }
        Ok(self.measure(query)?.0)
    }

    /// Fetches one row by site, parameter and hour.
    pub fn point(&self, point: &BenchPoint) -> Result<WorkloadResult, CliError> {
        let query_at = |hour: &str| {
            let [site, parameter] = [&point.site, &point.parameter].map(|text| text.replace('\'', "''"));
            let utc = hour.replace('\'', "''");
            QueryKind::Sql(format!(
                "SELECT * FROM observations WHERE full_aqs_id = '{site}' AND parameter = '{parameter}' AND utc = '{utc}'"
            ))
        };
        for hour in ["2020-09-01T05:00:00", "2020-09-02T06:00:00", "2020-08-16T07:00:00"] {
            self.query(query_at(hour))?;
        }
        Ok(self.measure(query_at(&point.utc))?.0)
    }

    /// Runs a query and returns its elapsed time, CPU time and result.
    fn measure(&self, query: QueryKind) -> Result<(WorkloadResult, Vec<RecordBatch>), CliError> {
        let cpu = || (self.nodes.threads_cpu_time(), threads_cpu_time(std::process::id()));
        let (nodes_before, client_before) = cpu();
        let start = Instant::now();
        let batches = self.query(query)?;
        let ms = elapsed_ms(start);
        let (nodes_after, client_after) = cpu();
        let cpu_ms = |before: Option<Duration>, after: Option<Duration>| {
            Some((after?.saturating_sub(before?)).as_secs_f64() * 1e3)
        };
        let result = WorkloadResult {
            ms,
            rows: batches.iter().map(|batch| batch.num_rows() as u64).sum(),
            nodes_cpu_ms: cpu_ms(nodes_before, nodes_after),
            client_cpu_ms: cpu_ms(client_before, client_after),
            ..WorkloadResult::default()
        };
        Ok((result, batches))
    }

    /// Stops the nodes.
    pub fn stop(self) -> Result<(), CliError> {
        drop(self.nodes);
        Ok(())
    }

    fn query(&self, query: QueryKind) -> Result<Vec<RecordBatch>, CliError> {
        self.runtime.block_on(fetch(&self.client, query))
    }
}

/// Runs a query and returns the complete, decoded result.
pub async fn fetch(client: &Client, query: QueryKind) -> Result<Vec<RecordBatch>, CliError> {
    let spec = QuerySpec { time_left: Some(DEADLINE), cancel_on_disconnect: true, ..QuerySpec::new(query) };
    let to_cli_error = |failure| CliError::from_failure(&failure, client.address());
    let mut reader = client.open(spec).await.map_err(to_cli_error)?;
    let mut batches = Vec::new();
    while let Some(batch) = reader.next().await {
        batches.push(batch.map_err(to_cli_error)?);
    }
    match reader.footer() {
        Some(_) => Ok(batches),
        None => Err(CliError::new(Exit::FAILED, "the result ended without a footer")),
    }
}

/// Returns the key of an existing row, as the default for `--point`.
pub fn default_point(config: &Config) -> Result<BenchPoint, CliError> {
    let engine = LocalQueryEngine::open(config).map_err(|error| CliError::from_error(Exit::FAILED, &error))?;
    let columns = ["full_aqs_id", "parameter", "utc"].map(str::to_owned).to_vec();
    let query = QueryKind::Range(RangeFilter { columns, ..RangeFilter::default() });
    let mut first_batch = None;
    let execution = engine.query(&query, Some(1), DEADLINE, |_, batch| {
        first_batch = first_batch.take().or(batch);
        Ok(())
    });
    support::io_runtime()?.block_on(execution).map_err(|failure| CliError::from_failure(&failure, "this process"))?;
    let empty_error = || CliError::new(Exit::FAILED, "the dataset has no rows");
    let batch = first_batch.filter(|batch| batch.num_rows() > 0).ok_or_else(empty_error)?;
    let format_error = |error| CliError::with_cause(Exit::FAILED, "cannot format the default point", &error);
    let mut row = format_cells(&batch).map_err(format_error)?.into_iter().flatten();
    match (row.next(), row.next(), row.next()) {
        (Some(site), Some(parameter), Some(utc)) => Ok(BenchPoint { site, parameter, utc }),
        _ => Err(empty_error()),
    }
}

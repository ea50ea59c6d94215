//! The report of the engine benchmark, as a table or a JSON object.

use std::path::PathBuf;

use overlay::cli::support::{TextTable, format_count};
use overlay::cli::{CliError, Exit};
use serde::Serialize;
use serde_json::{Map, Value};

use super::arguments::BenchEngineArgs;

/// The names of all workloads, in execution order.
pub const WORKLOADS: [&str; 11] = [
    "csv_to_memory",
    "csv_to_parquet",
    "cold_count",
    "warm_count",
    "warm_count_scan",
    "warm_rows",
    "warm_sql",
    "remote_rows",
    "remote_point",
    "remote_sql",
    "resident_bytes_per_row",
];

/// The timing and result summary of one workload.
#[derive(Debug, Clone, Default, Serialize)]
pub struct WorkloadResult {
    /// Elapsed time in milliseconds.
    pub ms: f64,
    pub rows: u64,
    /// The sum of the concentrations in rounded tenths, a checksum of the returned rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenths: Option<i64>,
    /// The directory of the Parquet files that were written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<PathBuf>,
    /// Total CPU time of all nodes in milliseconds, if nodes were involved and the platform reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes_cpu_ms: Option<f64>,
    /// CPU time of the client in milliseconds, under the same conditions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_cpu_ms: Option<f64>,
}

/// The results collected so far.
#[derive(Debug, Default)]
pub struct EngineReport {
    workloads: Vec<(&'static str, WorkloadResult)>,
    /// One result per statement, run in-process.
    pub warm_sql: Vec<WorkloadResult>,
    /// One result per statement, run on six nodes.
    pub remote_sql: Vec<WorkloadResult>,
    /// `None` if the workload was not selected or the platform does not report resident memory.
    pub resident_bytes_per_row: Option<f64>,
}

impl EngineReport {
    pub fn add(&mut self, name: &'static str, result: WorkloadResult) {
        self.workloads.push((name, result));
    }

    /// Adds the result only if it was selected. Some workloads always run because others depend on them.
    pub fn add_if(&mut self, is_selected: bool, name: &'static str, result: WorkloadResult) {
        if is_selected {
            self.add(name, result);
        }
    }

    pub fn print(&self, arguments: &BenchEngineArgs) -> Result<(), CliError> {
        if arguments.json {
            println!("{}", self.to_json()?);
            return Ok(());
        }
        let range = &arguments.range;
        println!("{} from {} to {}, one run per workload", range.parameter, range.min, range.max);
        let mut table = TextTable::new(&["workload", ">ms", ">rows", ">nodes cpu ms", ">client cpu ms"]);
        let format_ms = |ms: Option<f64>| ms.map_or_else(String::new, |ms| format!("{ms:.3}"));
        for (name, result) in &self.workloads {
            table.add_row(vec![
                (*name).to_owned(),
                format!("{:.3}", result.ms),
                format_count(result.rows),
                format_ms(result.nodes_cpu_ms),
                format_ms(result.client_cpu_ms),
            ]);
        }
        for (name, statements) in self.sql_results() {
            for (number, result) in (1..).zip(statements) {
                let cells = [format!("{name} {number}"), format!("{:.3}", result.ms), format_count(result.rows)];
                table.add_row(cells.into_iter().chain([String::new(), String::new()]).collect());
            }
        }
        print!("{}", table.render());
        if let Some(bytes) = self.resident_bytes_per_row {
            println!("{bytes:.1} resident bytes per row");
        }
        Ok(())
    }

    fn sql_results(&self) -> [(&str, &[WorkloadResult]); 2] {
        [("warm_sql", &self.warm_sql), ("remote_sql", &self.remote_sql)]
    }

    fn to_json(&self) -> Result<String, CliError> {
        let to_cli_error = |error: serde_json::Error| {
            CliError::with_cause(Exit::FAILED, "cannot serialize the output as JSON", &error)
        };
        let mut object = Map::new();
        for (name, result) in &self.workloads {
            object.insert((*name).to_owned(), serde_json::to_value(result).map_err(to_cli_error)?);
        }
        for (name, statements) in self.sql_results().into_iter().filter(|(_, statements)| !statements.is_empty()) {
            object.insert(name.to_owned(), serde_json::to_value(statements).map_err(to_cli_error)?);
        }
        if let Some(bytes) = self.resident_bytes_per_row {
            object.insert("resident_bytes_per_row".to_owned(), Value::from((bytes * 10.0).round() / 10.0));
        }
        serde_json::to_string(&object).map_err(to_cli_error)
    }
}

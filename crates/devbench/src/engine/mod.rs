//! `overlay-devbench engine`: measures ingest and query performance on this machine.
//!
//! Each workload runs once and reports its time and a summary of its result, so that a script can verify the results
//! and compare other engines (see `benches/peers.py`). The workloads run the same code as nodes and clients.
//!
//! - `ingest`, `cold`, `warm`, `remote` and `memory` implement the workloads.
//! - `arguments`, `configuration` and `report` handle the options, node setup and output.
//! - [`host`] is a separate benchmark of Unix sockets and the host cache.
//!
//! A run leaves no process or directory behind, except that `--json` keeps the Parquet files for inspection until the
//! next run.

mod arguments;
mod cold;
mod configuration;
pub mod host;
mod ingest;
mod memory;
mod remote;
mod report;
mod warm;

use configuration::{EngineTopology, configuration};
use ingest::BenchDataset;
use overlay::cli::{CliError, Exit};
use overlay_config::Config;
use overlay_engine::message::ScanPath;
use report::EngineReport;

use crate::run_directory::RunDirectory;

pub use arguments::BenchEngineArgs;

/// Runs the selected workloads in dependency order and prints the report.
pub fn run(arguments: &BenchEngineArgs) -> Result<Exit, CliError> {
    let is_selected = |name: &str| arguments.only.is_empty() || arguments.only.iter().any(|selected| selected == name);
    if let Some(unknown) = arguments.only.iter().find(|name| !report::WORKLOADS.contains(&name.as_str())) {
        return Err(CliError::new(Exit::USAGE, format!("unknown workload {unknown:?}"))
            .hint(format!("available workloads: {}", report::WORKLOADS.join(", "))));
    }
    let dataset = BenchDataset::open(&arguments.dataset)?;
    let run_dir = RunDirectory::create(arguments.json)?;
    let range = arguments.range.filter();
    let config_json = configuration(&dataset, &run_dir, EngineTopology::Single { holds_data: true });
    let config = Config::parse(config_json.to_string(), "the benchmark configuration")
        .map_err(|error| CliError::from_error(Exit::FAILED, &error))?;
    let mut report = EngineReport::default();

    if is_selected("csv_to_memory") {
        report.add("csv_to_memory", warm::csv_to_memory(&config)?);
    }
    // The workloads below read the cache that this one writes.
    let ingest_result = ingest::csv_to_parquet(&dataset, &run_dir.cache())?;
    report.add_if(is_selected("csv_to_parquet"), "csv_to_parquet", ingest_result);
    if is_selected("cold_count") {
        let sql = warm::count_sql(&config.default_dataset().table, &range);
        report.add("cold_count", cold::count(&config_json, &run_dir, &sql)?);
    }

    if ["warm_count", "warm_count_scan", "warm_rows", "warm_sql"].iter().any(|name| is_selected(name)) {
        let warm_data = warm::WarmData::open(&config)?;
        for (name, path) in [("warm_count", ScanPath::Any), ("warm_count_scan", ScanPath::NoIndex)] {
            if is_selected(name) {
                report.add(name, warm_data.count(&range, path)?);
            }
        }
        if is_selected("warm_rows") {
            report.add("warm_rows", warm_data.rows(&range)?);
        }
        if is_selected("warm_sql") {
            report.warm_sql =
                arguments.sql.iter().map(|sql| warm_data.sql(sql, arguments.literal)).collect::<Result<Vec<_>, _>>()?;
        }
    }
    if is_selected("remote_rows") || is_selected("remote_point") || is_selected("remote_sql") {
        let point = match &arguments.point {
            Some(point) => point.clone(),
            None => remote::default_point(&config)?,
        };
        let cluster = remote::RemoteCluster::start(&dataset, &run_dir)?;
        if is_selected("remote_rows") {
            report.add("remote_rows", cluster.rows(&range)?);
        }
        if is_selected("remote_point") {
            report.add("remote_point", cluster.point(&point)?);
        }
        if is_selected("remote_sql") {
            report.remote_sql =
                arguments.sql.iter().map(|sql| cluster.sql(sql, arguments.literal)).collect::<Result<Vec<_>, _>>()?;
        }
        cluster.stop()?;
    }
    if is_selected("resident_bytes_per_row") {
        report.resident_bytes_per_row = memory::bytes_per_row(&dataset, &run_dir)?;
    }
    report.print(arguments)?;
    Ok(Exit::OK)
}

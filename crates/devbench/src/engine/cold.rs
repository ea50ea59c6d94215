//! The `cold_count` workload: runs `overlay sql --local` on the Parquet cache.
//!
//! The time covers the whole process: its start, loading the cache, the query and its exit.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Instant;

use overlay::cli::{CliError, Exit};
use serde_json::Value;

use super::ingest::elapsed_ms;
use super::report::WorkloadResult;
use crate::nodes::overlay_program;
use crate::run_directory::RunDirectory;

/// Runs `sql`, which must return a single count, in a new process.
pub fn count(configuration: &Value, run_dir: &RunDirectory, sql: &str) -> Result<WorkloadResult, CliError> {
    let to_cli_error =
        |error: std::io::Error| CliError::with_cause(Exit::FAILED, "cannot run `overlay sql --local`", &error);
    let config_path = run_dir.path().join("local.json");
    fs::write(&config_path, configuration.to_string()).map_err(to_cli_error)?;
    let mut command = Command::new(overlay_program()?);
    command.args(["sql", "--local", "--format", "csv", "--config"]).arg(&config_path).arg(sql);
    command.current_dir(run_dir.path()).stdin(Stdio::null());

    let start = Instant::now();
    let output = command.output().map_err(to_cli_error)?;
    let ms = elapsed_ms(start);

    // The first line is the CSV header.
    match String::from_utf8_lossy(&output.stdout).lines().nth(1).and_then(|count| count.parse().ok()) {
        Some(rows) if output.status.success() => Ok(WorkloadResult { ms, rows, ..WorkloadResult::default() }),
        _ => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let message = format!("`overlay sql --local` returned no count ({}): {}", output.status, stderr.trim());
            Err(CliError::new(Exit::FAILED, message))
        }
    }
}

//! The `csv_to_parquet` workload, which reads all CSV files of the dataset on all cores, and helpers shared by the
//! workloads.

use std::path::{Path, PathBuf};
use std::time::Instant;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Float64Type;
use overlay::cli::{CliError, Exit};
use overlay_core::{Date, DateRange};
use overlay_ingest::run::{RunOptions, run};
use overlay_ingest::schema::Layout;
use overlay_ingest::{Dataset, progress};

use super::report::WorkloadResult;

/// The dataset under test.
pub struct BenchDataset {
    /// An absolute path, because the nodes run in another directory.
    pub root: PathBuf,
    pub name: String,
    /// The dates that have files, in ascending order. Never empty.
    pub dates: Vec<Date>,
}

impl BenchDataset {
    pub fn open(root: &Path) -> Result<BenchDataset, CliError> {
        let root = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
        let dataset = open_dataset(&root)?;
        let dates: Vec<Date> = dataset.dates(DateRange::ALL).collect();
        if dates.is_empty() {
            return Err(CliError::new(Exit::USAGE, format!("{} contains no CSV files for any day", root.display())));
        }
        Ok(BenchDataset { root, name: dataset.name, dates })
    }
}

fn open_dataset(root: &Path) -> Result<Dataset, CliError> {
    Dataset::open(root).map_err(|error| data_error(&error))
}

/// Converts an ingest error, preserving its hint.
fn data_error(error: &overlay_ingest::Error) -> CliError {
    let cli_error = CliError::from_error(Exit::FAILED, error);
    match error.hint() {
        Some(hint) => cli_error.hint(hint),
        None => cli_error,
    }
}

/// Converts all CSV files to the Parquet cache. The time includes syncing the files and directory, and committing the
/// manifest.
pub fn csv_to_parquet(bench_dataset: &BenchDataset, cache: &Path) -> Result<WorkloadResult, CliError> {
    let start = Instant::now();
    let dataset = open_dataset(&bench_dataset.root)?;
    let options = RunOptions { cache: cache.to_owned(), range: DateRange::ALL, layout: Layout::default(), force: true };
    let outcome = run(&dataset, &options, &progress::NoProgress).map_err(|error| data_error(&error))?;
    let ms = elapsed_ms(start);
    let rows = outcome.manifest.partitions.iter().map(|entry| entry.rows).sum();
    Ok(WorkloadResult { ms, rows, path: Some(cache.to_owned()), ..WorkloadResult::default() })
}

/// Returns the milliseconds elapsed since `start`.
pub fn elapsed_ms(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1e3
}

/// Returns the sum of the concentrations in rounded tenths, as a checksum. Returns 0 if the batch lacks that column.
pub fn sum_tenths(batch: &RecordBatch) -> i64 {
    let column = batch.column_by_name("concentration").and_then(|column| column.as_primitive_opt::<Float64Type>());
    column.map_or(0, |column| column.iter().flatten().map(|value| (value * 10.0).round() as i64).sum())
}

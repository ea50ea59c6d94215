//! The workloads that read CSV: all files of the data set, on all cores.

use std::path::{Path, PathBuf};
use std::time::Instant;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Float64Type;
use overlay::cli::{CliError, Exit};
use overlay_core::{Date, DateRange};
use overlay_ingest::run::{RunOptions, run};
use overlay_ingest::schema::Layout;
use overlay_ingest::{Dataset, progress};

use super::report::WorkloadFigures;

/// The data set of a run.
pub struct Days {
    /// Absolute, because nodes run in another folder.
    pub root: PathBuf,
    pub name: String,
    /// Ascending; at least one.
    pub dates: Vec<Date>,
}

impl Days {
    pub fn open(root: &Path) -> Result<Days, CliError> {
        let root = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
        let dataset = open(&root)?;
        let dates: Vec<Date> = dataset.dates(DateRange::ALL).collect();
        if dates.is_empty() {
            return Err(CliError::new(Exit::USAGE, format!("{} has no day with CSV files", root.display())));
        }
        Ok(Days { root, name: dataset.name, dates })
    }
}

fn open(root: &Path) -> Result<Dataset, CliError> {
    Dataset::open(root).map_err(|error| data_error(&error))
}

/// An error of the data set, with its hint.
fn data_error(error: &overlay_ingest::Error) -> CliError {
    let shown = CliError::of(Exit::FAILED, error);
    match error.hint() {
        Some(hint) => shown.hint(hint),
        None => shown,
    }
}

/// All CSV files to the Parquet cache, every file and the folder synced, the manifest committed.
pub fn csv_to_parquet(days: &Days, cache: &Path) -> Result<WorkloadFigures, CliError> {
    let start = Instant::now();
    let dataset = open(&days.root)?;
    let options = RunOptions { cache: cache.to_owned(), range: DateRange::ALL, layout: Layout::default(), force: true };
    let outcome = run(&dataset, &options, &progress::Silent).map_err(|error| data_error(&error))?;
    let ms = millis(start);
    let rows = outcome.manifest.partitions.iter().map(|entry| entry.rows).sum();
    Ok(WorkloadFigures { ms, rows, path: Some(cache.to_owned()), ..WorkloadFigures::default() })
}

/// Milliseconds since then.
pub fn millis(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1e3
}

/// The sum of concentration times 10, each rounded; 0 for rows without that column.
pub fn tenths(batch: &RecordBatch) -> i64 {
    let column = batch.column_by_name("concentration").and_then(|column| column.as_primitive_opt::<Float64Type>());
    column.map_or(0, |column| column.iter().flatten().map(|value| (value * 10.0).round() as i64).sum())
}

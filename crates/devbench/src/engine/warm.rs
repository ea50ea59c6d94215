//! In-process workloads over loaded data.
//!
//! They time the part of `overlay sql --local` and `overlay query --local` between loading the data and formatting the
//! result. A query through a node also pays for admission, encoding and transport; see [`super::remote`].
//!
//! Before each measured query one with other bounds runs, so that allocators and code are warm, as the other engines
//! are after their first round. No answer is kept between queries, so nothing of it is found again, nor is a plan.

use std::time::{Duration, Instant};

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use overlay::cli::{CliError, Exit, support};
use overlay::config::Config;
use overlay::node::query::local::LocalOverlay;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::{Ask, RangeFilter};
use tokio::runtime::Runtime;

use super::ingest::{millis, tenths};
use super::report::WorkloadFigures;

const DEADLINE: Duration = Duration::from_secs(60);

/// The data set in this process.
pub struct WarmData {
    local: LocalOverlay,
    table: String,
    runtime: Runtime,
}

/// Runs the `csv_to_memory` workload: loads the dataset as `--local` does when there is no cache.
///
/// The cache of `config` must not exist yet.
pub fn csv_to_memory(config: &Config) -> Result<WorkloadFigures, CliError> {
    let start = Instant::now();
    let data = WarmData::open(config)?;
    let ms = millis(start);
    let all = RangeFilter { columns: vec!["concentration".to_owned()], ..RangeFilter::default() };
    Ok(figures_of(ms, &data.ask(&Ask::Range(all))?))
}

impl WarmData {
    pub fn open(config: &Config) -> Result<WarmData, CliError> {
        let local = LocalOverlay::open(config).map_err(|error| CliError::of(Exit::FAILED, &error))?;
        Ok(WarmData { local, table: config.dataset().table.clone(), runtime: support::computing_runtime()? })
    }

    /// Computes `count(argument)` over the range.
    pub fn count(&self, range: &RangeFilter, argument: &str) -> Result<WorkloadFigures, CliError> {
        let ask = |range: &RangeFilter| Ask::Sql(count_sql(argument, &self.table, range));
        let count = |ask: &Ask| -> Result<u64, CliError> {
            let batches = self.ask(ask)?;
            let counted = batches.first().and_then(|batch| batch.column(0).as_primitive_opt::<Int64Type>());
            let counted = counted.filter(|counted| counted.len() == 1).map(|counted| counted.value(0));
            let counted = counted.and_then(|counted| u64::try_from(counted).ok());
            counted.ok_or_else(|| CliError::new(Exit::FAILED, "a count came without a number"))
        };
        for other in others(range) {
            count(&ask(&other))?;
        }
        let ask = ask(range);
        let start = Instant::now();
        let rows = count(&ask)?;
        Ok(WorkloadFigures { ms: millis(start), rows, ..WorkloadFigures::default() })
    }

    /// Fetches every column of the matching rows. Strings are dictionary-encoded.
    pub fn rows(&self, range: &RangeFilter) -> Result<WorkloadFigures, CliError> {
        let rows = |range: &RangeFilter| self.ask(&Ask::Range(range.clone()));
        for other in others(range) {
            rows(&other)?;
        }
        let start = Instant::now();
        let batches = rows(range)?;
        Ok(figures_of(millis(start), &batches))
    }

    /// A statement to its rows, with this number for `{literal}`, planning included.
    pub fn sql(&self, sql: &str, literal: f64) -> Result<WorkloadFigures, CliError> {
        let [others @ .., ask] = statements(sql, literal);
        for other in others {
            self.ask(&other)?;
        }
        let start = Instant::now();
        let batches = self.ask(&ask)?;
        let (ms, rows) = (millis(start), batches.iter().map(|batch| batch.num_rows() as u64).sum());
        Ok(WorkloadFigures { ms, rows, ..WorkloadFigures::default() })
    }

    fn ask(&self, ask: &Ask) -> Result<Vec<RecordBatch>, CliError> {
        let mut batches = Vec::new();
        let answered = self.local.answer(ask, None, DEADLINE, |_, batch| {
            batches.extend(batch);
            Ok::<(), Failure>(())
        });
        match self.runtime.block_on(answered) {
            Ok(_) => Ok(batches),
            Err(failure) => Err(CliError::from_failure(&failure, "this process")),
        }
    }
}

fn figures_of(ms: f64, batches: &[RecordBatch]) -> WorkloadFigures {
    WorkloadFigures {
        ms,
        rows: batches.iter().map(|batch| batch.num_rows() as u64).sum(),
        tenths: Some(batches.iter().map(tenths).sum()),
        ..WorkloadFigures::default()
    }
}

/// Two statements to warm up with, then the one with this literal. Plans are kept by their text, so each has another,
/// also where there is no number to be changed.
pub fn statements(sql: &str, literal: f64) -> [Ask; 3] {
    [literal + 0.7, literal + 0.3, literal]
        .map(|literal| Ask::Sql(format!("{}\n-- {literal}", sql.replace("{literal}", &literal.to_string()))))
}

/// Ranges of the same parameter with other bounds.
pub fn others(range: &RangeFilter) -> Vec<RangeFilter> {
    let moved = |by: f64| RangeFilter {
        min: range.min.map(|min| min + by),
        max: range.max.map(|max| max + 3.0 * by),
        ..range.clone()
    };
    vec![moved(1.0), moved(0.5), moved(0.3)]
}

/// Returns the statement that computes `count(argument)` over the range.
pub fn count_sql(argument: &str, table: &str, range: &RangeFilter) -> String {
    let parameter = range.parameter.as_deref().unwrap_or_default().replace('\'', "''");
    let (min, max) = (range.min.unwrap_or(f64::MIN), range.max.unwrap_or(f64::MAX));
    format!(
        "SELECT count({argument}) FROM {table} WHERE parameter = '{parameter}' AND concentration BETWEEN {min} AND {max}"
    )
}

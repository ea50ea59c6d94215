//! In-process workloads over loaded data.
//!
//! They time the part of `overlay sql --local` and `overlay query --local` between loading the data and formatting the
//! result. A query through a node also pays for admission, encoding and transport; see [`super::remote`].
//!
//! Queries with other bounds run before each measurement, so that allocators and code are warm, as in other engines
//! after their first round. The measured query reuses no cached result or plan.

use std::time::{Duration, Instant};

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use overlay::cli::{CliError, Exit, support};
use overlay_config::Config;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::{QueryKind, RangeFilter};
use overlay_engine::message::ScanPath;
use overlay_node::query::local::LocalQueryEngine;
use tokio::runtime::Runtime;

use super::ingest::{elapsed_ms, sum_tenths};
use super::report::WorkloadResult;

const DEADLINE: Duration = Duration::from_secs(60);

/// The dataset, loaded into this process.
pub struct WarmData {
    engine: LocalQueryEngine,
    table: String,
    runtime: Runtime,
}

/// Runs the `csv_to_memory` workload: loads the dataset as `--local` does when there is no cache.
///
/// The cache of `config` must not exist yet.
pub fn csv_to_memory(config: &Config) -> Result<WorkloadResult, CliError> {
    let start = Instant::now();
    let data = WarmData::open(config)?;
    let ms = elapsed_ms(start);
    let all_rows = RangeFilter { columns: vec!["concentration".to_owned()], ..RangeFilter::default() };
    Ok(summarize_batches(ms, &data.query(&QueryKind::Range(all_rows))?))
}

impl WarmData {
    pub fn open(config: &Config) -> Result<WarmData, CliError> {
        let engine = LocalQueryEngine::open(config).map_err(|error| CliError::from_error(Exit::FAILED, &error))?;
        Ok(WarmData { engine, table: config.default_dataset().table.clone(), runtime: support::compute_runtime()? })
    }

    /// Counts the rows in the range. Users cannot select [`ScanPath::NoIndex`], so its time serves only to detect
    /// regressions of the scan loop and must not be published.
    pub fn count(&self, range: &RangeFilter, path: ScanPath) -> Result<WorkloadResult, CliError> {
        let query_for = |range: &RangeFilter| QueryKind::Sql(count_sql(&self.table, range));
        let count = |query: &QueryKind| -> Result<u64, CliError> {
            let batches = self.query_with(path, query)?;
            let column = batches.first().and_then(|batch| batch.column(0).as_primitive_opt::<Int64Type>());
            let value = column.filter(|value| value.len() == 1).map(|value| value.value(0));
            let value = value.and_then(|value| u64::try_from(value).ok());
            value.ok_or_else(|| CliError::new(Exit::FAILED, "the count query did not return a single number"))
        };
        for warm_up in warm_up_ranges(range) {
            count(&query_for(&warm_up))?;
        }
        let query = query_for(range);
        let start = Instant::now();
        let rows = count(&query)?;
        Ok(WorkloadResult { ms: elapsed_ms(start), rows, ..WorkloadResult::default() })
    }

    /// Fetches every column of the matching rows. Strings are dictionary-encoded.
    pub fn rows(&self, range: &RangeFilter) -> Result<WorkloadResult, CliError> {
        let rows = |range: &RangeFilter| self.query(&QueryKind::Range(range.clone()));
        for warm_up in warm_up_ranges(range) {
            rows(&warm_up)?;
        }
        let start = Instant::now();
        let batches = rows(range)?;
        Ok(summarize_batches(elapsed_ms(start), &batches))
    }

    /// Runs a statement, substituting `literal` for `{literal}`. The time includes planning.
    pub fn sql(&self, sql: &str, literal: f64) -> Result<WorkloadResult, CliError> {
        let [warm_ups @ .., query] = statements(sql, literal);
        for warm_up in warm_ups {
            self.query(&warm_up)?;
        }
        let start = Instant::now();
        let batches = self.query(&query)?;
        let ms = elapsed_ms(start);
        let rows = batches.iter().map(|batch| batch.num_rows() as u64).sum();
        Ok(WorkloadResult { ms, rows, ..WorkloadResult::default() })
    }

    fn query(&self, query: &QueryKind) -> Result<Vec<RecordBatch>, CliError> {
        self.query_with(ScanPath::Any, query)
    }

    fn query_with(&self, path: ScanPath, query: &QueryKind) -> Result<Vec<RecordBatch>, CliError> {
        let mut batches = Vec::new();
        let execution = self.engine.query_with(path, query, Default::default(), DEADLINE, |_, batch| {
            batches.extend(batch);
            Ok::<(), Failure>(())
        });
        match self.runtime.block_on(execution) {
            Ok(_) => Ok(batches),
            Err(failure) => Err(CliError::from_failure(&failure, "this process")),
        }
    }
}

fn summarize_batches(ms: f64, batches: &[RecordBatch]) -> WorkloadResult {
    WorkloadResult {
        ms,
        rows: batches.iter().map(|batch| batch.num_rows() as u64).sum(),
        tenths: Some(batches.iter().map(sum_tenths).sum()),
        ..WorkloadResult::default()
    }
}

/// Returns two warm-up statements followed by the one to measure. Plans are cached by SQL text, so a trailing comment
/// makes each unique even if it has no `{literal}`.
pub fn statements(sql: &str, literal: f64) -> [QueryKind; 3] {
    [literal + 0.7, literal + 0.3, literal]
        .map(|literal| QueryKind::Sql(format!("{}\n-- {literal}", sql.replace("{literal}", &literal.to_string()))))
}

/// Returns warm-up ranges: the same parameter with shifted bounds.
pub fn warm_up_ranges(range: &RangeFilter) -> Vec<RangeFilter> {
    let shifted = |offset: f64| RangeFilter {
        min: range.min.map(|min| min + offset),
        max: range.max.map(|max| max + 3.0 * offset),
        ..range.clone()
    };
    vec![shifted(1.0), shifted(0.5), shifted(0.3)]
}

/// Returns the statement that counts the rows in the range.
pub fn count_sql(table: &str, range: &RangeFilter) -> String {
    let parameter = range.parameter.as_deref().unwrap_or_default().replace('\'', "''");
    let min = range.min.unwrap_or(f64::MIN);
    let max = range.max.unwrap_or(f64::MAX);
    format!("SELECT count(*) FROM {table} WHERE parameter = '{parameter}' AND concentration BETWEEN {min} AND {max}")
}

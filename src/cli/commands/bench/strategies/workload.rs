//! Checks and measures the queries under one variant.
//!
//! Latency is measured with one client, because under load it is mostly time in the queue, which hides the effects of
//! chunking and encoding. Throughput and shares are measured under load, because fairness acts only on a queue.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use overlay_bench::breakdown::failure_counts;
use overlay_bench::record::{Record, Status};
use overlay_bench::rounds::Round;
use overlay_bench::schedule::{Pace, Timing, WeightedChoice};
use overlay_bench::summary::summarize;
use overlay_client::{Client, row_digests};
use overlay_core::Team;
use serde::Serialize;
use tokio::sync::watch;

use super::variant::Variant;
use crate::cli::commands::bench::load::generator::{self, LoadRun, RequestSource};
use crate::cli::commands::bench::load::request::{MixQuery, SendOptions};
use crate::cli::error::{CliError, Exit, to_cli_error};

/// Each team, and the number of requests that it keeps outstanding under load. Green has enough to use half of the
/// Leader's permits, but gets a fifth in the order of arrival.
pub const TEAMS: [(&str, usize); 2] = [("green", 2), ("pink", 8)];
/// The limits of the Leader, as in the labs. Under the shipped limits, no request of this load would wait.
pub const CONCURRENT_MAX: usize = 4;
pub const TEAM_CONCURRENT_MAX: usize = 3;

const DEADLINE: Duration = Duration::from_secs(60);
const QUERIES_PER_PERIOD: u32 = 25;
const DEFAULT_PERIOD_MIN: Duration = Duration::from_secs(1);
const DEFAULT_PERIOD_MAX: Duration = Duration::from_secs(5);

/// The queries, each with its result under the baseline.
pub struct Workload {
    queries: Vec<(Arc<MixQuery>, ResultDigest)>,
}

/// A query as the report shows it.
#[derive(Debug, Serialize)]
pub struct QueryDescription {
    pub text: Arc<str>,
    pub rows: u64,
    /// Whether only the number of rows is compared, because `--limit` may select any of the matching rows.
    pub is_only_counted: bool,
}

impl Workload {
    /// Runs each query under `baseline`, which must be in effect.
    pub async fn new(client: &Client, queries: Vec<MixQuery>, baseline: &Variant) -> Result<Workload, CliError> {
        let mut workload = Workload { queries: Vec::new() };
        for query in queries {
            let digest = fetch_digest(client, &query, baseline).await?;
            workload.queries.push((Arc::new(MixQuery { expected_rows: Some(digest.rows), ..query }), digest));
        }
        Ok(workload)
    }

    /// Describes the queries.
    pub fn describe(&self) -> Vec<QueryDescription> {
        let descriptions = self.queries.iter().map(|(query, digest)| QueryDescription {
            text: Arc::clone(&query.name),
            rows: digest.rows,
            is_only_counted: query.limit.is_some(),
        });
        descriptions.collect()
    }

    /// Fails unless each query returns the rows of the baseline, in any order.
    pub async fn check(&self, client: &Client, variant: &Variant) -> Result<(), CliError> {
        for (query, expected) in &self.queries {
            let found = fetch_digest(client, query, variant).await?;
            let is_equal = if query.limit.is_some() { found.rows == expected.rows } else { found == *expected };
            if !is_equal {
                let message = format!(
                    "the result of {:?} differs under {variant}: its {} rows are not the {} of the first run",
                    query.name, found.rows, expected.rows
                );
                let hint = "a query must be repeatable: avoid now(), random(), and LIMIT without a complete ORDER BY";
                return Err(CliError::new(Exit::FAILED, message).hint(hint));
            }
        }
        Ok(())
    }

    /// Runs one client for a third of `period`, and then all [`TEAMS`] for `period`. By default, a slow variant gets a
    /// longer period of load, so that enough queries finish to state shares.
    pub async fn measure(
        &self,
        client: &Client,
        variant: &Variant,
        period: Option<Duration>,
        seed: u64,
    ) -> Result<Round, CliError> {
        let alone =
            self.run(client, variant, &[(TEAMS[0].0, 1)], period.unwrap_or(DEFAULT_PERIOD_MIN) / 3, seed).await?;
        let latency = Duration::from_secs_f64(summarize(alone.iter()).p50_ms / 1e3);
        let period = period.unwrap_or((latency * QUERIES_PER_PERIOD).clamp(DEFAULT_PERIOD_MIN, DEFAULT_PERIOD_MAX));
        let loaded = self.run(client, variant, &TEAMS, period, seed).await?;
        Ok(Round::new(&alone, &loaded, period))
    }

    /// Runs a closed loop for each team. Fails unless every request returns the expected number of rows.
    async fn run(
        &self,
        client: &Client,
        variant: &Variant,
        teams: &[(&str, usize)],
        until: Duration,
        seed: u64,
    ) -> Result<Vec<Record>, CliError> {
        let sources = teams.iter().enumerate().map(|(index, &(team, concurrency))| RequestSource {
            client: index,
            timing: Timing { pace: Pace::Closed { concurrency, requests: None }, from: Duration::ZERO, until },
            teams: WeightedChoice::single(Some(Team::from(team))),
            queries: WeightedChoice::new(self.queries.iter().map(|(query, _)| (Arc::clone(query), 1.0)).collect()),
            options: send_options(variant),
            outstanding_max: concurrency,
        });
        let run =
            LoadRun { name: "load".into(), sources: sources.collect(), warm_up: Duration::ZERO, grace: DEADLINE, seed };
        let stats = Arc::default();
        let (_, never_stopped) = watch::channel(false);
        let records = generator::run_until(run, client, &stats, never_stopped).await;
        let failed = records.iter().filter(|record| record.status != Status::Ok).count();
        if failed == 0 {
            return Ok(records);
        }
        let mut message = format!("{failed} of {} requests failed under {variant}", records.len());
        for failure in failure_counts(&stats.snapshot()) {
            message += &format!("\n  {} {}: {}", failure.count, failure.status, failure.message);
        }
        Err(CliError::new(Exit::FAILED, message))
    }
}

fn send_options(variant: &Variant) -> SendOptions {
    SendOptions { deadline: DEADLINE, retry: true, encoding: variant.encoding }
}

async fn fetch_digest(client: &Client, query: &MixQuery, variant: &Variant) -> Result<ResultDigest, CliError> {
    let mut reader = client.open(query.spec(None, send_options(variant))).await.map_err(to_cli_error(client))?;
    let mut digest = ResultDigest::default();
    while let Some(batch) = reader.next().await {
        digest
            .add(&batch.map_err(to_cli_error(client))?)
            .map_err(CliError::context(format!("cannot compare the rows of {:?}", query.name)))?;
    }
    reader.cancel().await;
    Ok(digest)
}

/// A digest of a result that depends neither on the order of its rows nor on its chunks.
#[derive(Debug, Default, PartialEq, Eq)]
struct ResultDigest {
    rows: u64,
    sum: u128,
}

impl ResultDigest {
    fn add(&mut self, batch: &RecordBatch) -> Result<(), ArrowError> {
        let mut columns = Vec::new();
        for column in batch.columns() {
            // The last digits of a sum depend on the order in which the nodes respond.
            let is_double = *column.data_type() == DataType::Float64;
            columns.push(("", if is_double { cast(column, &DataType::Float32)? } else { Arc::clone(column) }));
        }
        for digest in row_digests(&RecordBatch::try_from_iter(columns)?)? {
            self.rows += 1;
            self.sum = self.sum.wrapping_add(digest);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::Float64Array;

    use super::*;

    fn digest(chunks: &[&[f64]]) -> ResultDigest {
        let mut digest = ResultDigest::default();
        for values in chunks {
            let column = Arc::new(Float64Array::from(values.to_vec()));
            digest.add(&RecordBatch::try_from_iter([("value", column as _)]).unwrap()).unwrap();
        }
        digest
    }

    #[test]
    fn digest_ignores_only_order_chunks_and_rounding() {
        let expected = digest(&[&[0.3, 2.0, 2.0]]);
        assert_eq!(digest(&[&[2.0], &[], &[2.0, 0.1 + 0.2]]), expected);
        assert_ne!(digest(&[&[0.3, 2.0, 2.00001]]), expected);
        assert_ne!(digest(&[&[0.3, 5.0, 5.0]]), expected);
        assert_ne!(digest(&[&[0.3, 0.3, 2.0]]), expected);
    }
}

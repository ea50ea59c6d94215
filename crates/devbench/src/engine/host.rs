//! `overlay-devbench host`: measures the benefit of Unix sockets and of the host cache, each against a baseline without
//! it.
//!
//! Three six-node clusters run side by side and are queried in turn, so that machine noise affects all of them equally.
//! Each round queries a different range, and every result is compared with the one received over TCP.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use clap::Args;
use futures::future::try_join_all;
use overlay::cli::support::{self, TextTable, format_bytes, format_count};
use overlay::cli::{CliError, Exit};
use overlay_client::Client;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_host::CacheReader;
use overlay_node::runtime::host_cache;
use serde_json::{Value, json};

use super::arguments::BenchRange;
use super::configuration::{EngineTopology, configuration};
use super::ingest::{self, BenchDataset, elapsed_ms, sum_tenths};
use super::remote::fetch;
use crate::nodes::Nodes;
use crate::run_directory::RunDirectory;

/// The cache size, small enough that the load test evicts constantly.
const CACHE_BYTES: u64 = 64 << 20;
const CLIENT_COUNT: u64 = 20;
/// Number of distinct ranges in the load test.
const RANGE_COUNT: u32 = 60;
/// Time for newly started nodes to finish writing their replicas.
const SETTLE_DELAY: Duration = Duration::from_secs(3);
/// Pause before each measurement, so that the previous one finishes writing its cache entries.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug, Args)]
pub struct BenchHostArgs {
    /// Directory of the dataset
    #[arg(long, value_name = "DIR")]
    dataset: PathBuf,
    /// Number of measurements per variant
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Duration of the final load test, in which 20 clients query more data than fits in the cache
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(..=3_600))]
    duration: u64,
}

/// One client for each of the three clusters, and the host cache of the third.
struct HostBench {
    tcp: Client,
    sockets: Client,
    cached: Client,
    cache: CacheReader,
}

/// The latencies of each variant in milliseconds, one per round.
#[derive(Default)]
struct RoundTimes(Vec<(&'static str, Vec<f64>)>);

/// Runs the benchmark and prints a table.
pub fn run(arguments: &BenchHostArgs) -> Result<Exit, CliError> {
    let dataset = BenchDataset::open(&arguments.dataset)?;
    let run_dir = RunDirectory::create(false)?;
    ingest::csv_to_parquet(&dataset, &run_dir.cache())?;
    let start = async |name: &str, key: &str, value: Value| {
        let mut config = configuration(&dataset, &run_dir, EngineTopology::OneHost);
        config["state_dir"] = json!(run_dir.path().join(name).join("state"));
        config[key] = value;
        Nodes::start(&config, &run_dir.path().join(name)).await
    };
    support::io_runtime()?.block_on(async {
        let tcp = start("tcp", "unix_sockets", json!(false)).await?;
        let sockets = start("sockets", "unix_sockets", json!(true)).await?;
        let cached = start("cached", "host_cache", json!({ "bytes_max": CACHE_BYTES })).await?;
        let cache = host_cache::open(&cached.config);
        let cache = cache.map_err(|error| CliError::with_cause(Exit::FAILED, "cannot open the host cache", &error))?;
        let bench = HostBench { tcp: tcp.client(), sockets: sockets.client(), cached: cached.client(), cache };
        tokio::time::sleep(SETTLE_DELAY).await;
        bench.round(0, &mut RoundTimes::default()).await?;
        let mut times = RoundTimes::default();
        for round in 1..=arguments.rounds {
            bench.round(round, &mut times).await?;
        }
        print!("PM2.5 from 5 to about 35, all columns, {} rounds\n{}", arguments.rounds, times.render());
        bench.run_load_test(Duration::from_secs(arguments.duration)).await
    })
}

fn range_query(max: f64) -> QueryKind {
    QueryKind::Range(BenchRange { parameter: "PM2.5".to_owned(), min: 5.0, max }.filter())
}

/// Returns the row count and concentration sum, which are used to compare results.
fn totals(batches: &[RecordBatch]) -> (usize, i64) {
    (batches.iter().map(RecordBatch::num_rows).sum(), batches.iter().map(sum_tenths).sum())
}

fn check_totals(batches: &[RecordBatch], expected: (usize, i64)) -> Result<(), CliError> {
    match totals(batches) {
        actual if actual == expected => Ok(()),
        actual => Err(CliError::new(
            Exit::FAILED,
            format!("wrong result: row count and sum are {actual:?}, but {expected:?} over TCP"),
        )),
    }
}

impl HostBench {
    async fn round(&self, round: u32, times: &mut RoundTimes) -> Result<(), CliError> {
        let max = 35.0 + f64::from(round) / 100.0;
        let expected = totals(&times.measure("fetched over TCP", fetch(&self.tcp, range_query(max))).await?);
        let variants = [
            ("fetched over Unix sockets", &self.sockets),
            ("fetched, cache miss", &self.cached),
            ("fetched, cache hit", &self.cached),
        ];
        for (name, client) in variants {
            check_totals(&times.measure(name, fetch(client, range_query(max))).await?, expected)?;
        }
        let cache_miss_error = || {
            CliError::new(Exit::FAILED, format!("a result is too large for a cache of {}", format_bytes(CACHE_BYTES)))
        };
        check_totals(
            &times
                .measure("read from the cache and decoded", self.read_from_cache(max))
                .await
                .ok_or_else(cache_miss_error)?,
            expected,
        )?;
        let spec = QuerySpec::new(range_query(max));
        for (name, age_max) in
            [("cache lookup, one call", Duration::ZERO), ("cache lookup, no call", Duration::from_secs(1))]
        {
            times
                .measure(name, self.cached.cached_result(&self.cache, &spec, age_max))
                .await
                .ok_or_else(cache_miss_error)?;
        }
        let leader = self.cached.node();
        let to_cli_error = |failure| CliError::from_failure(&failure, self.cached.address());
        for (name, leader_label) in [
            ("submit to ready, cache miss", "  Leader time, cache miss"),
            ("submit to ready, cache hit", "  Leader time, cache hit"),
        ] {
            let spec = QuerySpec { wait_for_totals: true, ..QuerySpec::new(range_query(max + 0.005)) };
            let id = times.measure(name, leader.submit(spec, "bench", None)).await.map_err(to_cli_error)?.id;
            if let Some(footer) = leader.query_status(id).await.map_err(to_cli_error)?.footer {
                times.add(leader_label, footer.elapsed.as_secs_f64() * 1e3);
            }
            leader.cancel(id).await.map_err(to_cli_error)?;
        }
        Ok(())
    }

    /// Reads a result directly from the host cache, as `overlay query` does.
    async fn read_from_cache(&self, max: f64) -> Option<Vec<RecordBatch>> {
        let cached = self.cached.cached_result(&self.cache, &QuerySpec::new(range_query(max)), Duration::ZERO).await?;
        cached.rows.iter().map(|slice| slice.to_batch().ok()).collect()
    }

    async fn run_load_test(&self, duration: Duration) -> Result<Exit, CliError> {
        let mut ranges = Vec::new();
        for max in (0..RANGE_COUNT).map(|step| 6.0 + f64::from(step)) {
            ranges.push((max, totals(&fetch(&self.tcp, range_query(max)).await?)));
        }
        let started = Instant::now();
        let ranges = &ranges;
        let clients = (0..CLIENT_COUNT).map(|seed| async move {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut results = 0;
            let mut bytes_peak = 0;
            while started.elapsed() < duration {
                let (max, expected) = ranges[random.usize(..ranges.len())];
                match if random.bool() { self.read_from_cache(max).await } else { None } {
                    Some(batches) => check_totals(&batches, expected)?,
                    None => check_totals(&fetch(&self.cached, range_query(max)).await?, expected)?,
                }
                results += 1;
                bytes_peak = self.cache.report().entries.iter().map(|entry| entry.bytes).sum::<u64>().max(bytes_peak);
            }
            Ok::<_, CliError>((results, bytes_peak))
        });
        let per_client = try_join_all(clients).await?.into_iter();
        let (results, peak) =
            per_client.fold((0, 0), |total: (u64, u64), client| (total.0 + client.0, total.1.max(client.1)));
        let report = self.cache.report();
        let [results, hits, misses, evictions] =
            [results, report.hits, report.misses, report.evictions].map(format_count);
        println!("\n{CLIENT_COUNT} clients for {} s: {results} results, all correct", duration.as_secs());
        println!(
            "{hits} hits, {misses} misses, {evictions} evictions; peak size {} of {}",
            format_bytes(peak),
            format_bytes(CACHE_BYTES)
        );
        Ok(if peak <= CACHE_BYTES { Exit::OK } else { Exit::FAILED })
    }
}

impl RoundTimes {
    async fn measure<T>(&mut self, name: &'static str, work: impl Future<Output = T>) -> T {
        tokio::time::sleep(PAUSE).await;
        let start = Instant::now();
        let output = work.await;
        self.add(name, elapsed_ms(start));
        output
    }

    fn add(&mut self, name: &'static str, ms: f64) {
        match self.0.iter_mut().find(|(existing, _)| *existing == name) {
            Some((_, samples)) => samples.push(ms),
            None => self.0.push((name, vec![ms])),
        }
    }

    fn render(self) -> String {
        let mut table = TextTable::new(&["", ">median ms", ">min", ">max"]);
        for (name, mut ms) in self.0 {
            ms.sort_by(f64::total_cmp);
            let cells = [ms.len() / 2, 0, ms.len() - 1].map(|index| format!("{:.2}", ms[index]));
            table.add_row([name.to_owned()].into_iter().chain(cells).collect());
        }
        table.render()
    }
}

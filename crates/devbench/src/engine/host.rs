//! `overlay-devbench host`: what Unix sockets and the host's cache gain, each beside the same without it.
//!
//! Three overlays of six processes run side by side and are asked in turn, so that a machine that slows down slows down
//! all. Each round asks for another range, and every answer is compared with the one that came over TCP.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use clap::Args;
use futures::future::try_join_all;
use overlay::cli::support::{self, TextTable, bytes, grouped};
use overlay::cli::{CliError, Exit};
use overlay::node::runtime::host_cache;
use overlay_client::Client;
use overlay_core::api::request::{Ask, QuerySpec};
use overlay_host::CacheReader;
use serde_json::{Value, json};

use super::arguments::BenchRange;
use super::configuration::{EngineNodes, configuration};
use super::ingest::{self, Days, millis, tenths};
use super::remote::fetch;
use crate::nodes::Nodes;
use crate::run_directory::Folder;

/// Small enough for the load to evict all the time.
const CACHE_BYTES: u64 = 64 << 20;
const CLIENTS: u64 = 20;
/// Different ranges of the load.
const RANGES: u32 = 60;
/// Until nodes that were just started have written their copies.
const SETTLING: Duration = Duration::from_secs(3);
/// Before each measurement, for entries that the one before is still writing.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug, Args)]
pub struct BenchHostArgs {
    /// The data set's folder
    #[arg(long, value_name = "DIR")]
    dataset: PathBuf,
    /// How often each way is measured
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Afterwards 20 clients ask for more than the cache holds, for so long
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(..=3_600))]
    duration: u64,
}

/// Clients of the three.
struct HostBench {
    tcp: Client,
    sockets: Client,
    cached: Client,
    cache: CacheReader,
}

/// Milliseconds of each round, by what was measured.
#[derive(Default)]
struct RoundTimes(Vec<(&'static str, Vec<f64>)>);

/// Measures, and prints a table.
pub fn run(arguments: &BenchHostArgs) -> Result<Exit, CliError> {
    let (days, folder) = (Days::open(&arguments.dataset)?, Folder::make(false)?);
    ingest::csv_to_parquet(&days, &folder.cache())?;
    let start = async |name: &str, key: &str, value: Value| {
        let mut text = configuration(&days, &folder, EngineNodes::OneHost);
        text["state_dir"] = json!(folder.path().join(name).join("state"));
        text[key] = value;
        Nodes::start(&text, &folder.path().join(name)).await
    };
    support::runtime()?.block_on(async {
        let tcp = start("tcp", "unix_sockets", json!(false)).await?;
        let sockets = start("sockets", "unix_sockets", json!(true)).await?;
        let cached = start("cached", "host_cache", json!({ "bytes_max": CACHE_BYTES })).await?;
        let cache = host_cache::open(&cached.config);
        let cache = cache.map_err(|error| CliError::caused(Exit::FAILED, "there is no host cache", &error))?;
        let bench = HostBench { tcp: tcp.client(), sockets: sockets.client(), cached: cached.client(), cache };
        tokio::time::sleep(SETTLING).await;
        bench.round(0, &mut RoundTimes::default()).await?;
        let mut times = RoundTimes::default();
        for round in 1..=arguments.rounds {
            bench.round(round, &mut times).await?;
        }
        print!("PM2.5 from 5 to about 35, every column, {} rounds\n{}", arguments.rounds, times.render());
        bench.load(Duration::from_secs(arguments.duration)).await
    })
}

fn up_to(max: f64) -> Ask {
    Ask::Range(BenchRange { parameter: "PM2.5".to_owned(), min: 5.0, max }.filter())
}

/// By which answers are told apart.
fn totals(batches: &[RecordBatch]) -> (usize, i64) {
    (batches.iter().map(RecordBatch::num_rows).sum(), batches.iter().map(tenths).sum())
}

fn check(batches: &[RecordBatch], expected: (usize, i64)) -> Result<(), CliError> {
    match totals(batches) {
        found if found == expected => Ok(()),
        found => Err(CliError::new(Exit::FAILED, format!("rows and their sum are {found:?}, over TCP {expected:?}"))),
    }
}

impl HostBench {
    async fn round(&self, round: u32, times: &mut RoundTimes) -> Result<(), CliError> {
        let max = 35.0 + f64::from(round) / 100.0;
        let expected = totals(&times.take("fetched over TCP", fetch(&self.tcp, up_to(max))).await?);
        let ways = [
            ("fetched over Unix sockets", &self.sockets),
            ("fetched, a miss", &self.cached),
            ("fetched, a hit", &self.cached),
        ];
        for (name, client) in ways {
            check(&times.take(name, fetch(client, up_to(max))).await?, expected)?;
        }
        let missed =
            || CliError::new(Exit::FAILED, format!("an answer is too large for a cache of {}", bytes(CACHE_BYTES)));
        check(&times.take("read in place and decoded", self.in_place(max)).await.ok_or_else(missed)?, expected)?;
        let spec = QuerySpec::of(up_to(max));
        for (name, age_max) in
            [("found in place, one call", Duration::ZERO), ("found in place, no call", Duration::from_secs(1))]
        {
            times.take(name, self.cached.cached(&self.cache, &spec, age_max)).await.ok_or_else(missed)?;
        }
        let (leader, failed) = (self.cached.node(), |failure| CliError::from_failure(&failure, self.cached.address()));
        for (name, inside) in [
            ("submit to ready, a miss", "  of a miss at the Leader"),
            ("submit to ready, a hit", "  of a hit at the Leader"),
        ] {
            let spec = QuerySpec { wait: true, ..QuerySpec::of(up_to(max + 0.005)) };
            let id = times.take(name, leader.submit(spec, "bench", None)).await.map_err(failed)?.id;
            if let Some(footer) = leader.query_status(id).await.map_err(failed)?.footer {
                times.add(inside, footer.elapsed.as_secs_f64() * 1e3);
            }
            leader.cancel(id).await.map_err(failed)?;
        }
        Ok(())
    }

    /// As `overlay query` does it.
    async fn in_place(&self, max: f64) -> Option<Vec<RecordBatch>> {
        let found = self.cached.cached(&self.cache, &QuerySpec::of(up_to(max)), Duration::ZERO).await?;
        found.rows.iter().map(|slice| slice.to_batch().ok()).collect()
    }

    async fn load(&self, duration: Duration) -> Result<Exit, CliError> {
        let mut ranges = Vec::new();
        for max in (0..RANGES).map(|step| 6.0 + f64::from(step)) {
            ranges.push((max, totals(&fetch(&self.tcp, up_to(max)).await?)));
        }
        let (begun, ranges) = (Instant::now(), &ranges);
        let clients = (0..CLIENTS).map(|seed| async move {
            let (mut random, mut answers, mut bytes_peak) = (fastrand::Rng::with_seed(seed), 0, 0);
            while begun.elapsed() < duration {
                let (max, expected) = ranges[random.usize(..ranges.len())];
                match if random.bool() { self.in_place(max).await } else { None } {
                    Some(batches) => check(&batches, expected)?,
                    None => check(&fetch(&self.cached, up_to(max)).await?, expected)?,
                }
                answers += 1;
                bytes_peak = self.cache.report().entries.iter().map(|entry| entry.bytes).sum::<u64>().max(bytes_peak);
            }
            Ok::<_, CliError>((answers, bytes_peak))
        });
        let seen = try_join_all(clients).await?.into_iter();
        let (answers, peak) = seen.fold((0, 0), |all: (u64, u64), one| (all.0 + one.0, all.1.max(one.1)));
        let report = self.cache.report();
        let [answers, hits, misses, evictions] = [answers, report.hits, report.misses, report.evictions].map(grouped);
        println!("\n{CLIENTS} clients for {} s: {answers} answers, all right", duration.as_secs());
        println!(
            "{hits} hits, {misses} misses, {evictions} evictions; at most {} of {}",
            bytes(peak),
            bytes(CACHE_BYTES)
        );
        Ok(if peak <= CACHE_BYTES { Exit::OK } else { Exit::FAILED })
    }
}

impl RoundTimes {
    async fn take<T>(&mut self, name: &'static str, work: impl Future<Output = T>) -> T {
        tokio::time::sleep(PAUSE).await;
        let start = Instant::now();
        let done = work.await;
        self.add(name, millis(start));
        done
    }

    fn add(&mut self, name: &'static str, ms: f64) {
        match self.0.iter_mut().find(|(known, _)| *known == name) {
            Some((_, all)) => all.push(ms),
            None => self.0.push((name, vec![ms])),
        }
    }

    fn render(self) -> String {
        let mut table = TextTable::new(&["", ">median ms", ">least", ">greatest"]);
        for (name, mut ms) in self.0 {
            ms.sort_by(f64::total_cmp);
            let figures = [ms.len() / 2, 0, ms.len() - 1].map(|place| format!("{:.2}", ms[place]));
            table.row([name.to_owned()].into_iter().chain(figures).collect());
        }
        table.render()
    }
}

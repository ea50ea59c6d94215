//! Load testing against a running Leader. Latency is measured from each request's due time to its last chunk.
//!
//! - [`arguments`]: the command-line arguments.
//! - [`plan`]: turns them into sources of requests.
//! - [`request`]: sends one request and checks its result.
//! - [`generator`]: sends requests according to an [`overlay_bench::schedule`] and keeps a
//!   [record](overlay_bench::record) of each.
//! - [`live`]: shows progress during the run.
//! - [`machine`]: measures CPU usage.
//! - [`report`]: presents the metrics from [`overlay_bench::summary`].
//! - [`compare`](mod@compare): compares two reports.
//!
//! Invariant: every request that was due has exactly one record, however it ended.

mod arguments;
mod compare;
pub mod generator;
mod live;
pub mod machine;
mod plan;
mod report;
pub mod request;

use std::fs;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use generator::{LoadRun, StopSignal};
use live::LiveDisplay;
use overlay_bench::breakdown::{Breakdown, failure_counts};
use overlay_bench::live_stats::LiveStats;
use overlay_bench::record::{self, Record, Status};
use overlay_bench::schedule::WeightedChoice;
use overlay_client::Client;
use overlay_core::Team;
use overlay_host::os;
use overlay_output::table::terminal_width;
use plan::{DEFAULT_CONCURRENCY, DEFAULT_DURATION_S, DEFAULT_REQUESTS};
use report::LoadReport;
use request::{MixQuery, SendOptions, send};
use serde_json::{Map, Value, json};
use tokio::sync::watch;

use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::interrupt::{Interrupt, interrupted_error};
use crate::cli::target;

pub use arguments::{LoadArgs, parse_positive, parse_queries, parse_team};
pub use compare::CompareArgs;
pub use compare::run as compare;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `overlay bench` without a subcommand.
pub fn run(global: &GlobalArgs, arguments: &LoadArgs) -> Result<Exit, CliError> {
    let run = plan::load_run(arguments)?;
    // Use one thread, so that the generator takes as little of the machine as possible.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(CliError::context("cannot start the async runtime"))?;
    let client = target::leader_client(global, &runtime)?;
    // The first interrupt stops the run and allows unlimited time to finish. A second one exits without a report.
    let interrupt = Interrupt::listen(Duration::MAX)?;
    runtime.block_on(async {
        let (stop_sender, stop) = watch::channel(false);
        let mut measuring = pin!(measure(global, arguments, run, &client, stop));
        tokio::select! {
            result = &mut measuring => return result,
            () = interrupt.wait() => stop_sender.send_replace(true),
        };
        measuring.await
    })
}

async fn measure(
    global: &GlobalArgs,
    arguments: &LoadArgs,
    mut run: LoadRun,
    client: &Client,
    mut stop: StopSignal,
) -> Result<Exit, CliError> {
    for source in &mut run.sources {
        for query in source.queries.items_mut().filter(|query| query.expected_rows.is_none() && !query.allow_partial) {
            let row_count = tokio::select! {
                result = expected_rows(client, query, &source.teams, source.options) => result?,
                _ = stop.wait_for(|stopped| *stopped) => return Err(interrupted_error()),
            };
            Arc::make_mut(query).expected_rows = Some(row_count);
        }
    }
    let mut settings = settings(arguments, client.address(), &run);
    // A snapshot could be older than a switch of strategy. A restricted token may run queries, but not read the metrics.
    if let Ok(metrics) = client.metrics(STATUS_TIMEOUT).await {
        settings.insert("forwarding".to_owned(), json!(metrics.forwarding_strategy));
        settings.insert("chunking".to_owned(), json!(metrics.chunking_strategy));
        settings.insert("fairness".to_owned(), json!(metrics.fairness_strategy));
    }

    let stats = Arc::new(LiveStats::default());
    let meter = machine::CpuMeter::start();
    let records = run_load(arguments, run, client, &stats, &stop).await;
    let is_interrupted = *stop.borrow();
    if is_interrupted && records.is_empty() {
        return Err(interrupted_error());
    }
    if !is_interrupted && records.iter().all(|record| record.due_us < 0) {
        let error = CliError::new(Exit::USAGE, "no request was due after the warm-up, so nothing was measured");
        return Err(error.hint("make the run longer, or pass --warm-up 0"));
    }
    let mut metadata = run_metadata(arguments.seed);
    if is_interrupted {
        metadata.insert("interrupted".to_owned(), json!(true));
    }
    let report = LoadReport {
        metadata,
        settings,
        nodes: node_metrics(client).await,
        config: read_config(global),
        statistics: Breakdown::from_records(&records),
        generator_cores: meter.cores_used(),
        failures: failure_counts(&stats.snapshot()),
    };
    let text = report.render(terminal_width(&console::Term::stdout()));
    let json =
        serde_json::to_string_pretty(&report).map_err(CliError::context("cannot serialize the report as JSON"))?;
    write_reports(arguments, &report.render(None), &json, &records)?;
    println!("{}", if arguments.json { &json } else { &text });
    if is_interrupted {
        eprintln!("interrupted: the report covers only the requests sent so far");
        return Ok(Exit::INTERRUPTED);
    }
    let summary = &report.statistics.all;
    // Rejections are a valid response to overload. A wrong or missing result is a failure of the system under test.
    let passed = summary.ok > 0 && summary.wrong + summary.failed == 0;
    Ok(if passed { Exit::OK } else { Exit::FAILED })
}

/// Determines a query's expected row count from one complete result.
async fn expected_rows(
    client: &Client,
    query: &MixQuery,
    teams: &WeightedChoice<Option<Team>>,
    options: SendOptions,
) -> Result<u64, CliError> {
    let team = teams.items().next().cloned().flatten();
    let spec = query.spec(team.clone(), options);
    // Open the query directly first, so that an invalid query is reported as `overlay query` would report it.
    let opened = client.open_with_retry(spec, |_, _| ()).await;
    let mut reader = opened.map_err(to_cli_error(client))?;
    reader.cancel().await;
    let outcome = send(client, query, team, SendOptions { retry: true, ..options }).await;
    match outcome.status {
        Status::Ok => Ok(outcome.rows),
        status => {
            let cause = outcome.error.unwrap_or_else(|| status.name().to_owned());
            Err(CliError::new(Exit::FAILED, format!("cannot get a complete result for {:?}: {cause}", query.name))
                .hint("specify the expected row count with --expect, or check `overlay status`"))
        }
    }
}

/// Runs the warm-up and then the measured requests.
async fn run_load(
    arguments: &LoadArgs,
    run: LoadRun,
    client: &Client,
    stats: &Arc<LiveStats>,
    stop: &StopSignal,
) -> Vec<Record> {
    if let Some(warm_up) = plan::separate_warm_up(arguments, &run) {
        generator::run_until(warm_up, client, &Arc::default(), stop.clone()).await;
        if *stop.borrow() {
            return Vec::new();
        }
    }
    let interval = Duration::from_secs_f64(arguments.update_interval);
    let _live = LiveDisplay::start(client.clone(), Arc::clone(stats), interval);
    generator::run_until(run, client, stats, stop.clone()).await
}

/// Returns the metadata of a run: version, build, system, cores, command line, seed and time.
fn run_metadata(seed: u64) -> Map<String, Value> {
    let command: Vec<String> = std::env::args().skip(1).collect();
    Map::from_iter([
        ("version".to_owned(), json!(env!("CARGO_PKG_VERSION"))),
        ("build".to_owned(), json!(if cfg!(debug_assertions) { "debug" } else { "optimised" })),
        ("system".to_owned(), json!(format!("{} {}", std::env::consts::OS, std::env::consts::ARCH))),
        ("cores".to_owned(), json!(machine::cores())),
        ("command".to_owned(), json!(format!("overlay {}", command.join(" ")))),
        ("seed".to_owned(), json!(seed)),
        ("at".to_owned(), json!(os::unix_time().as_secs())),
    ])
}

fn settings(arguments: &LoadArgs, leader: &str, run: &LoadRun) -> Map<String, Value> {
    let mut settings = Map::new();
    let mut add = |name: &str, value: Value| settings.insert(name.to_owned(), value);
    add("leader", json!(leader));
    match (&arguments.workload, arguments.rate) {
        (Some(path), _) => {
            add("workload", json!(path.display().to_string()));
        }
        (None, Some(rate)) => {
            add("rate", json!(rate));
            add("duration_s", json!(arguments.duration.unwrap_or(DEFAULT_DURATION_S)));
        }
        (None, None) => {
            add("requests", json!(arguments.requests.unwrap_or(DEFAULT_REQUESTS)));
            add("concurrency", json!(arguments.concurrency.unwrap_or(DEFAULT_CONCURRENCY)));
        }
    }
    add("warm_up_s", json!(arguments.warm_up));
    add("timeout_s", json!(arguments.timeout));
    add("retry", json!(arguments.retry));
    add("encoding", json!(arguments.encoding));
    add("teams", json!(arguments.teams.iter().cloned().collect::<std::collections::BTreeMap<_, _>>()));
    let queries = run.sources.iter().flat_map(|source| source.queries.items());
    let queries = queries.map(|query| (query.name.to_string(), json!(query.expected_rows)));
    add("queries and their rows", Value::Object(queries.collect()));
    settings
}

/// Returns the configuration file if it was used to find the Leader, and null otherwise.
fn read_config(global: &GlobalArgs) -> Value {
    let bytes = if global.leader.is_empty() { fs::read(&global.config).ok() } else { None };
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Returns each node's metrics after the run, including its strategies. Omits nodes that do not respond.
async fn node_metrics(client: &Client) -> Map<String, Value> {
    let Ok(status) = client.status(STATUS_TIMEOUT).await else { return Map::new() };
    let requests = status.members.iter().map(|member| async {
        let metrics = client.for_node(&member.address).metrics(STATUS_TIMEOUT).await.ok()?;
        Some((member.process_id.to_string(), serde_json::to_value(metrics).ok()?))
    });
    futures::future::join_all(requests).await.into_iter().flatten().collect()
}

/// Writes the text and JSON reports and, if requested, the record of every request.
fn write_reports(arguments: &LoadArgs, text: &str, json: &str, records: &[Record]) -> Result<(), CliError> {
    let write_error = |path: &Path, error: &std::io::Error| {
        CliError::with_cause(Exit::FAILED, format!("cannot write {}", path.display()), error)
    };
    let dir = &arguments.output_dir;
    fs::create_dir_all(dir).map_err(|error| write_error(dir, &error))?;
    let seconds = os::unix_time().as_secs();
    for (extension, content) in [("txt", text), ("json", json)] {
        let path = dir.join(format!("bench-{seconds}-{}.{extension}", std::process::id()));
        fs::write(&path, content).map_err(|error| write_error(&path, &error))?;
        eprintln!("report: {}", path.display());
    }
    let Some(path) = &arguments.raw else { return Ok(()) };
    let result = fs::File::create(path).and_then(|file| record::write(records, file));
    result.map_err(|error| write_error(path, &error))
}

//! `overlay-devbench fairness`: measures the Leader's fairness and overload guarantees as clients see them, and
//! compares the results with those of FIFO scheduling.
//!
//! Each strategy gets fresh nodes on the same generated data. Loads are multiples of the peak throughput of those
//! nodes. The peak is measured again before the scenarios that depend on it most.
//!
//! - [`scenarios`] defines the loads. [`cancel`], [`costly_sql`], [`hostile_clients`], [`protocols`] and
//!   [`slow_reader`] implement those that need special clients.
//! - [`data`] and [`mod@configuration`] set up the dataset and nodes.
//! - [`measures`] and [`shares`] compute the metrics.
//! - [`goals`] and [`goal_table`] compare them with their targets.
//!
//! A scenario that could not run has no metrics, and missed goals are always shown. The load generator shares the cores
//! with the nodes, so its CPU usage is printed below the table.

mod cancel;
mod configuration;
mod costly_sql;
mod data;
mod goal_table;
mod goals;
mod hostile_clients;
mod measures;
mod protocols;
mod raw_calls;
mod scenarios;
mod shares;
#[cfg(test)]
mod simulated;
mod slow_reader;
#[cfg(test)]
mod test_records;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use configuration::{FairnessTopology, configuration, parse_strategy};
use data::GeneratedData;
use goals::{MemoryUsage, StrategyMetrics};
use measures::{
    CONSERVATION_RUNS, ComparedStrategy, Costs, GROUPING, GROUPING_BASELINE, OVERLOAD_PEAKS, PEAK_GROUPING, PEAK_SCAN,
    PROTOCOLS, Runs,
};
use overlay::cli::support::generator::{self, LoadRun};
use overlay::cli::support::machine::{self, CpuMeter};
use overlay::cli::support::request::{MixQuery, SendOptions, send};
use overlay::cli::support::{key_in, query_as_strings, run_metadata};
use overlay::cli::{CliError, Exit};
use overlay_bench::live_stats::LiveStats;
use overlay_bench::record::{self, Record};
use overlay_client::Client;
use overlay_core::api::request::QueryKind;
use overlay_core::api::snapshot::StrategyChange;
use overlay_node::runtime::os;
use scenarios::{PhaseDurations, Scenarios};
use serde_json::{Map, Value, json};

use super::nodes::Nodes;

/// Label suffix of the six-node run.
const SIX_NODES_SUFFIX: &str = "-six";
/// The valid values of `--only`.
const SCENARIOS: [&str; 11] = [
    "equal_10x",
    "equal_100x",
    "grouping",
    "weights",
    "protocols",
    "overload",
    "slow_reader",
    "strangers",
    "costly_sql",
    "conservation",
    "cancel",
];
/// The baseline strategy.
const FIFO: &str = "fifo";
/// Timeout for switching the strategy.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of distinct small queries, so that the benchmark does not measure a single cached result.
const SMALL_QUERY_COUNT: usize = 16;

#[derive(Debug, Args)]
pub struct FairnessArgs {
    /// Print one JSON object instead of the table
    #[arg(long)]
    pub json: bool,
    /// Write every request to this CSV file, with its run, team, kind, times in microseconds, rows and status
    #[arg(long, value_name = "FILE")]
    pub raw: Option<PathBuf>,
    /// Recompute the metrics from a file written by --raw, without running anything
    #[arg(long, value_name = "FILE", conflicts_with_all = ["raw", "quick", "only", "alone", "six", "strategy", "sites", "parameter"])]
    pub from: Option<PathBuf>,
    /// Halve the duration of the runs, for a rough estimate
    #[arg(long)]
    pub quick: bool,
    /// Run only these scenarios, named by their JSON keys
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Skip the comparison with first come, first served
    #[arg(long)]
    pub alone: bool,
    /// Also measure the six nodes of configs/one_host.json
    #[arg(long)]
    pub six: bool,
    /// The fairness strategy to measure
    #[arg(long, value_name = "NAME", default_value = "fair_queue")]
    pub strategy: String,
    /// Number of sites in the generated dataset; more make scans longer, and the default produces a million rows
    #[arg(long, value_name = "N", default_value_t = 1200)]
    pub sites: u32,
    /// The parameter that scans query
    #[arg(long, value_name = "NAME", default_value = "OZONE")]
    pub parameter: String,
    /// Random seed for the data, arrivals and cancellations
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
}

/// The measurements of one strategy on one cluster shape.
struct StrategyOutcome {
    label: String,
    records: Vec<Record>,
    memory: Option<MemoryUsage>,
    /// The average number of cores used by the generator and by the nodes.
    cores_used: Option<(f64, f64)>,
}

/// Runs the benchmark, or recomputes its metrics with `--from`.
pub fn run(arguments: &FairnessArgs) -> Result<Exit, CliError> {
    if let Some(path) = &arguments.from {
        return recompute(path, arguments.json);
    }
    // Use one thread, so that the generator takes as little CPU as possible.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::with_cause(Exit::FAILED, "cannot start the runtime", &error))?;
    runtime.block_on(async {
        tokio::select! {
            outcome = measure(arguments) => outcome,
            // Dropping the future stops the nodes and removes the directory.
            _ = os::shutdown_signal() => Err(CliError::new(Exit::INTERRUPTED, "interrupted")),
        }
    })
}

async fn measure(arguments: &FairnessArgs) -> Result<Exit, CliError> {
    let started = Instant::now();
    let under_test = parse_strategy(&arguments.strategy)?;
    validate_scenarios(&arguments.only)?;
    eprintln!("generating data …");
    let data = GeneratedData::create(arguments.sites, arguments.seed)?;
    let primary = measure_strategy(arguments, &data, FairnessTopology::Embedded, under_test, under_test).await?;
    let baseline = if under_test == FIFO || arguments.alone {
        None
    } else {
        Some(measure_strategy(arguments, &data, FairnessTopology::Embedded, FIFO, FIFO).await?)
    };
    let six_nodes = if arguments.six {
        Some(
            measure_strategy(
                arguments,
                &data,
                FairnessTopology::SixNodes,
                under_test,
                &format!("{under_test}{SIX_NODES_SUFFIX}"),
            )
            .await?,
        )
    } else {
        None
    };

    let outcomes: Vec<StrategyOutcome> = [Some(primary), baseline, six_nodes].into_iter().flatten().collect();
    let (costs, columns) = report_columns(&outcomes)?;
    let mut metadata = run_metadata(arguments.seed);
    metadata.insert("strategy".to_owned(), json!(under_test));
    metadata.insert("rows".to_owned(), json!(data.rows));
    metadata.insert("sites".to_owned(), json!(arguments.sites));
    metadata.insert("seconds".to_owned(), json!(started.elapsed().as_secs_f64()));
    metadata.insert("quick".to_owned(), json!(arguments.quick));
    if let Some(path) = &arguments.raw {
        write_raw(path, &outcomes)?;
    }
    print_report(arguments.json, &columns, costs, &outcomes, metadata);
    Ok(Exit::OK)
}

fn validate_scenarios(names: &[String]) -> Result<(), CliError> {
    match names.iter().find(|name| !SCENARIOS.contains(&name.as_str())) {
        Some(name) => Err(CliError::new(Exit::USAGE, format!("unknown scenario {name:?}"))
            .hint(format!("available scenarios: {}", SCENARIOS.join(", ")))),
        None => Ok(()),
    }
}

/// Prints the metrics of a `--raw` file. Memory usage is omitted, because the file does not record it.
fn recompute(path: &Path, json: bool) -> Result<Exit, CliError> {
    let text = std::fs::read_to_string(path);
    let text =
        text.map_err(|error| CliError::with_cause(Exit::USAGE, format!("cannot read {}", path.display()), &error))?;
    let records = record::read(&text).map_err(|reason| {
        CliError::new(Exit::USAGE, format!("{}: {reason}", path.display()))
            .hint("specify a file that was written by --raw")
    })?;
    let outcomes = group_by_strategy(records);
    let (costs, columns) = report_columns(&outcomes)?;
    print_report(json, &columns, costs, &outcomes, Map::new());
    Ok(Exit::OK)
}

/// Groups records by the strategy in their run name, in order of first appearance.
fn group_by_strategy(records: Vec<Record>) -> Vec<StrategyOutcome> {
    let mut outcomes: Vec<StrategyOutcome> = Vec::new();
    for record in records {
        let label = record.run.split('/').next().unwrap_or_default();
        match outcomes.iter_mut().find(|outcome| outcome.label == label) {
            Some(outcome) => outcome.records.push(record),
            None => {
                let label = label.to_owned();
                outcomes.push(StrategyOutcome { label, records: vec![record], memory: None, cores_used: None });
            }
        }
    }
    outcomes
}

/// Returns the query costs of the strategy under test, and the metrics of every strategy, starting with that one.
fn report_columns(outcomes: &[StrategyOutcome]) -> Result<(Costs, Vec<(String, StrategyMetrics)>), CliError> {
    let costs = |outcome: &StrategyOutcome| {
        let measured_costs = Runs::for_strategy(&outcome.label, &outcome.records).costs();
        measured_costs.ok_or_else(|| CliError::new(Exit::FAILED, format!("{}: no query succeeded", outcome.label)))
    };
    let first = outcomes.first().ok_or_else(|| CliError::new(Exit::USAGE, "the file contains no requests"))?;
    let primary_costs = costs(first)?;
    let mut columns = Vec::new();
    for outcome in outcomes {
        // Strategies on the same cluster shape share one set of costs; the six-node run has its own.
        let costs = if outcome.label.ends_with(SIX_NODES_SUFFIX) { costs(outcome)? } else { primary_costs };
        let runs = Runs::for_strategy(&outcome.label, &outcome.records);
        columns.push((outcome.label.clone(), StrategyMetrics::compute(&runs, costs, outcome.memory)));
    }
    Ok((primary_costs, columns))
}

fn print_report(
    json: bool,
    columns: &[(String, StrategyMetrics)],
    costs: Costs,
    outcomes: &[StrategyOutcome],
    metadata: Map<String, Value>,
) {
    if json {
        println!("{}", to_json(columns, costs, outcomes, metadata));
    } else {
        print_table(columns, costs, outcomes, &metadata);
    }
}

/// Runs all selected scenarios with one strategy on fresh nodes.
async fn measure_strategy(
    arguments: &FairnessArgs,
    data: &GeneratedData,
    shape: FairnessTopology,
    strategy: &str,
    label: &str,
) -> Result<StrategyOutcome, CliError> {
    let start = async |label: &str| {
        let directory = data.directory().join(label);
        Nodes::start(&configuration(data, shape, strategy, &directory), &directory).await
    };
    let nodes = start(label).await?;
    let meter = CpuMeter::start(nodes.pids());
    let (scan, small_queries) = prepare_queries(&nodes.leader, &arguments.parameter).await?;
    // The FIFO baseline does not need full precision.
    let durations = if arguments.quick || strategy == FIFO { PhaseDurations::QUICK } else { PhaseDurations::FULL };
    let scenarios = Scenarios { label: label.to_owned(), scan, small_queries, durations, seed: arguments.seed };
    let mut records = Vec::new();
    records.extend(run_load(&nodes, scenarios.peak_small()).await);
    records.extend(run_load(&nodes, scenarios.peak_scan(PEAK_SCAN)).await);
    let costs = Runs::for_strategy(label, &records)
        .costs()
        .ok_or_else(|| CliError::new(Exit::FAILED, format!("{label}: no query succeeded")))?;
    let is_selected = |key: &str| arguments.only.is_empty() || arguments.only.iter().any(|name| name == key);
    if is_selected("equal_10x") || is_selected("equal_100x") {
        records.extend(run_load(&nodes, scenarios.modest_team_alone(costs)).await);
    }
    // The speed of a shared machine drifts, which changes the effective load factor and could push the modest team
    // above its share. Measure the peak again before each run.
    for (name, factor) in [("equal_10x", 10.0), ("equal_100x", 100.0)].into_iter().filter(|(name, _)| is_selected(name))
    {
        let current_costs =
            remeasure_costs(&nodes, &scenarios, &format!("peak_before_{name}"), costs, &mut records).await;
        records.extend(run_load(&nodes, scenarios.equal_teams(name, factor, current_costs)).await);
    }
    if is_selected(GROUPING) {
        records.extend(run_grouping(&nodes, &scenarios, costs).await);
    }
    if is_selected("weights") {
        records.extend(run_load(&nodes, scenarios.weights(costs)).await);
    }
    if is_selected(PROTOCOLS) {
        records.extend(protocols::run(&nodes, &scenarios, &arguments.parameter).await);
    }
    if is_selected("overload") {
        let current_costs = remeasure_costs(&nodes, &scenarios, OVERLOAD_PEAKS[0], costs, &mut records).await;
        records.extend(run_load(&nodes, scenarios.overload(current_costs)).await);
        records.extend(run_load(&nodes, scenarios.peak_scan(OVERLOAD_PEAKS[1])).await);
    }
    if is_selected("slow_reader") {
        records.extend(run_load(&nodes, scenarios.bystanders("slow_reader_without", costs)).await);
    }
    if strategy != FIFO && is_selected("conservation") {
        records.extend(run_conservation(&nodes, &scenarios, strategy, costs).await?);
    }
    let mut memory = None;
    if is_selected("slow_reader") {
        let run = scenarios.bystanders("slow_reader", costs);
        match slow_reader::run_during(&nodes, run_load(&nodes, run)).await {
            Ok((new_records, resident)) => {
                records.extend(new_records);
                memory = resident;
            }
            Err(reason) => eprintln!("  skipped slow_reader, because the slow reader failed: {reason}"),
        }
    }
    if is_selected("strangers") {
        records.extend(hostile_clients::run(&nodes, &scenarios, costs).await);
    }
    if is_selected("costly_sql") {
        records.extend(run_load(&nodes, scenarios.bystanders("costly_sql_without", costs)).await);
        match costly_sql::run_during(&nodes, run_load(&nodes, scenarios.bystanders("costly_sql", costs))).await {
            Ok(new_records) => records.extend(new_records),
            Err(reason) => eprintln!("  skipped costly_sql, because a costly statement ended unexpectedly: {reason}"),
        }
    }
    let cores_used = meter.cores_used();
    if !is_selected("cancel") {
        return Ok(StrategyOutcome { label: label.to_owned(), records, memory, cores_used });
    }
    // A query opened at the very end of a run is never read, and its result stays until it is abandoned. Restart the
    // nodes, so that the cancel scenario sees no leftovers.
    drop(nodes);
    let nodes = start(&format!("{label}-cancel")).await?;
    eprintln!("{label}/cancel …");
    let scan_time = Duration::from_secs_f64(costs.scan);
    records.extend(cancel::run(&nodes, &scenarios, durations.cancel_count, scan_time).await);
    Ok(StrategyOutcome { label: label.to_owned(), records, memory, cores_used })
}

/// Runs point queries alone, and then next to a team that sends `GROUP BY` queries at ten times its share. A share is
/// half of the peak rate.
async fn run_grouping(nodes: &Nodes, scenarios: &Scenarios, costs: Costs) -> Vec<Record> {
    let scenarios = Scenarios { scan: Arc::new(data::grouping()), ..scenarios.clone() };
    let mut records = run_load(nodes, scenarios.point_queries(GROUPING_BASELINE, None)).await;
    let costs = remeasure_costs(nodes, &scenarios, PEAK_GROUPING, costs, &mut records).await;
    records.extend(run_load(nodes, scenarios.point_queries(GROUPING, Some(10.0 * 0.5 / costs.scan))).await);
    records
}

/// Alternates between `strategy` and FIFO on the same nodes, so that only the strategy differs and machine noise
/// affects both.
async fn run_conservation(
    nodes: &Nodes,
    scenarios: &Scenarios,
    strategy: &str,
    costs: Costs,
) -> Result<Vec<Record>, CliError> {
    let leader = Client::new(&nodes.leader).with_key(key_in(&nodes.config.state_dir));
    let mut records = Vec::new();
    let order = CONSERVATION_RUNS
        .iter()
        .map(|(name, compared)| (Some(*name), *compared))
        .chain([(None, ComparedStrategy::UnderTest)]);
    for (name, compared) in order {
        let active = if compared == ComparedStrategy::Fifo { FIFO } else { strategy };
        let change = StrategyChange { fairness: Some(active.to_owned()), ..StrategyChange::default() };
        let switched = leader.node().control(change, CONTROL_TIMEOUT).await;
        switched.map_err(|failure| CliError::from_failure(&failure, leader.address()))?;
        if let Some(name) = name {
            records.extend(run_load(nodes, scenarios.saturated(name, costs)).await);
        }
    }
    Ok(records)
}

/// Measures the peak scan rate again in a run called `name`, and returns the updated costs. Returns `before` if no scan
/// succeeded.
async fn remeasure_costs(
    nodes: &Nodes,
    scenarios: &Scenarios,
    name: &str,
    before: Costs,
    records: &mut Vec<Record>,
) -> Costs {
    let new_records = run_load(nodes, scenarios.peak_scan(name)).await;
    let peak = Runs::for_strategy(&scenarios.label, &new_records).peak_throughput(name);
    records.extend(new_records);
    Costs { scan: peak.map_or(before.scan, |peak| 1.0 / peak), ..before }
}

async fn run_load(nodes: &Nodes, run: LoadRun) -> Vec<Record> {
    eprintln!("{} …", run.name);
    let stats = Arc::new(LiveStats::default());
    let records = generator::run(run, &nodes.leader, &stats).await;
    for ((status, message), count) in &stats.snapshot().failures {
        // Rejections and timeouts are expected in most scenarios; report only other failures.
        if *status != "refused" && *status != "expired" {
            eprintln!("  {count} {status}: {message}");
        }
    }
    wait_until_idle(nodes).await;
    records
}

/// Waits until the Leader has no running or queued queries, so that the next run starts on idle nodes.
async fn wait_until_idle(nodes: &Nodes) {
    const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
    let started = Instant::now();
    let client = Client::new(&nodes.leader);
    while started.elapsed() < IDLE_TIMEOUT {
        let response = client.metrics(Duration::from_secs(1)).await;
        if response.is_ok_and(|metrics| metrics.active_requests == 0 && metrics.queue_size == 0) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Builds the scan and the small queries, and runs each once to determine its expected row count.
async fn prepare_queries(leader: &str, parameter: &str) -> Result<(Arc<MixQuery>, Vec<Arc<MixQuery>>), CliError> {
    let client = Client::new(leader);
    let points = QueryKind::Sql(format!(
        "SELECT full_aqs_id, parameter, utc FROM observations WHERE parameter = 'PM2.5' LIMIT {SMALL_QUERY_COUNT}"
    ));
    let points = query_as_strings(&client, points).await?;
    let small_queries = points.iter().filter_map(|row| match &row[..] {
        [site, parameter, utc] => Some(data::point(site, parameter, utc)),
        _ => None,
    });
    let mut queries = Vec::new();
    for mut query in std::iter::once(data::scan(parameter)).chain(small_queries) {
        let options = SendOptions {
            deadline: Duration::from_secs(60),
            retry: true,
            encoding: overlay_core::api::request::DEFAULT_ENCODING,
        };
        let outcome = send(&client, &query, None, options).await;
        if outcome.status != record::Status::Ok || outcome.rows == 0 {
            let reason = outcome.error.unwrap_or_else(|| "it returns no rows".to_owned());
            return Err(CliError::new(Exit::FAILED, format!("cannot measure the query {:?}: {reason}", query.name)));
        }
        query.expected_rows = Some(outcome.rows);
        queries.push(Arc::new(query));
    }
    let small_queries = queries.split_off(1);
    let scan = queries.pop().filter(|_| !small_queries.is_empty());
    let scan =
        scan.ok_or_else(|| CliError::new(Exit::FAILED, "the generated dataset has no rows for point queries"))?;
    Ok((scan, small_queries))
}

fn write_raw(path: &Path, outcomes: &[StrategyOutcome]) -> Result<(), CliError> {
    let records: Vec<Record> = outcomes.iter().flat_map(|outcome| outcome.records.iter().cloned()).collect();
    let result = std::fs::File::create(path).and_then(|file| record::write(&records, file));
    result.map_err(|error| CliError::with_cause(Exit::FAILED, format!("cannot write {}", path.display()), &error))
}

/// Serializes the report. The first strategy's metrics are at the top level, and the others are nested under their
/// names.
fn to_json(
    columns: &[(String, StrategyMetrics)],
    costs: Costs,
    outcomes: &[StrategyOutcome],
    metadata: Map<String, Value>,
) -> String {
    let mut object = columns[0].1.to_json();
    for (label, measured) in &columns[1..] {
        let key = if label.ends_with(SIX_NODES_SUFFIX) { "six" } else { label };
        object.insert(key.to_owned(), Value::Object(measured.to_json()));
    }
    object.insert("peak".to_owned(), json!({ "scans_s": 1.0 / costs.scan, "smalls_s": 1.0 / costs.small }));
    let cores_by_strategy = outcomes.iter().filter_map(|outcome| {
        let (generator, nodes) = outcome.cores_used?;
        Some((outcome.label.clone(), json!({ "generator": generator, "nodes": nodes })))
    });
    object.insert("cores_used".to_owned(), Value::Object(cores_by_strategy.collect()));
    object.insert("about".to_owned(), Value::Object(metadata));
    serde_json::to_string_pretty(&object).unwrap_or_default()
}

fn print_table(
    columns: &[(String, StrategyMetrics)],
    costs: Costs,
    outcomes: &[StrategyOutcome],
    metadata: &Map<String, Value>,
) {
    let mut out = std::io::stdout();
    let columns: Vec<_> = columns.iter().map(|(label, measured)| (label.as_str(), measured.goals())).collect();
    // Ignore write errors, such as a closed pipe.
    let _ = write!(out, "{}", goal_table::render(&columns));
    let [scan_rate, small_query_rate] = [1.0 / costs.scan, 1.0 / costs.small];
    let _ = writeln!(
        out,
        "\npeak: {scan_rate:.1} scans/s or {small_query_rate:.0} small queries/s; {} cores",
        machine::cores()
    );
    for outcome in outcomes {
        if let Some((generator, nodes)) = outcome.cores_used {
            let _ = writeln!(
                out,
                "{}: cores used: {generator:.2} by the generator, {nodes:.2} by the nodes",
                outcome.label
            );
        }
    }
    if let Some(seconds) = metadata.get("seconds").and_then(Value::as_f64) {
        let _ = writeln!(out, "{seconds:.0} s in total");
    }
}

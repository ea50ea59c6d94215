//! `overlay bench strategies`: runs one workload under every strategy and encoding, on a temporary cluster.
//!
//! Each [`variant`] differs from the shipped configuration in one choice. [`workload`] checks and measures it, and
//! [`report`] presents the figures. Every round visits all variants in a new random order, so that a busy moment of the
//! machine widens the spread instead of slowing one strategy.

mod report;
mod variant;
mod workload;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use overlay_bench::rounds::{Figures, Round};
use overlay_client::Client;
use overlay_core::Date;
use overlay_core::time_zone::TimeZone;
use overlay_host::os;
use overlay_ingest::Dataset;
use report::{Comparison, Row};
use serde_json::{Value, json};
use variant::{Kind, Variant};
use workload::{CONCURRENT_MAX, TEAM_CONCURRENT_MAX, Workload};

use super::load::request::MixQuery;
use super::load::{machine, parse_positive, parse_queries};
use crate::cli::arguments::GlobalArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::interrupt::interrupted_error;
use crate::cli::json::to_json;
use crate::cli::sandbox::Sandbox;
use crate::cli::spawn::Lifetime;
use crate::cli::{page, target};

/// Reads every partition. Of the 2020 fire season it returns 13,102 rows, which a debug build delivers several times per
/// second even as JSON.
const DEFAULT_QUERY: &str = "PM2.5 25 35";
const GENERATED_DAYS: u32 = 24;
const GENERATED_SITES: u32 = 300;
/// The longest period of load. All requests of a period are kept in memory.
const PERIOD_S_MAX: f64 = 60.0;

#[derive(Debug, Args)]
pub struct StrategiesArgs {
    /// The kinds of strategies to compare [default: all]
    #[arg(value_enum, value_name = "KIND")]
    kinds: Vec<Kind>,
    /// A directory of AirNow files, as for overlay-ingest; it is only read [default: 24 generated days]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Arguments for `overlay query`; may be repeated [default: "PM2.5 25 35"]
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    query: Vec<String>,
    /// SQL query on the table `observations`; may be repeated
    #[arg(long, value_name = "STATEMENT")]
    sql: Vec<String>,
    /// How often each strategy is measured
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of the load on each strategy in each round, at most 60 [default: 1 to 5, by its latency]
    #[arg(long, value_name = "SECONDS", value_parser = parse_period)]
    duration: Option<Duration>,
    /// Also write an HTML page with charts
    #[arg(short, long, value_name = "FILE", value_parser = page::parse_html_path)]
    output: Option<PathBuf>,
    /// Print the figures as JSON
    #[arg(long)]
    json: bool,
    /// Random seed for the generated data, and for the order of strategies and queries
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
}

/// Runs the comparison. However it ends, the nodes are stopped and their directory is removed.
pub fn run(global: &GlobalArgs, arguments: &StrategiesArgs) -> Result<Exit, CliError> {
    if !global.leader.is_empty() {
        return Err(CliError::new(Exit::USAGE, "--leader does not apply, because the comparison starts its own nodes")
            .hint("to measure a running cluster, use `overlay bench` without `strategies`"));
    }
    let mut ranges = arguments.query.clone();
    if ranges.is_empty() && arguments.sql.is_empty() {
        ranges.push(DEFAULT_QUERY.to_owned());
    }
    let queries = parse_queries(&ranges, &arguments.sql, TimeZone::default(), None)?;
    let dataset_root = arguments.data.as_deref().map(find_dataset).transpose()?;
    let mut sandbox = Sandbox::new(Lifetime::TiedToParent)?;
    let outcome = target::io_runtime()?.block_on(async {
        tokio::select! {
            biased;
            _ = os::shutdown_or_hangup_signal() => Err(interrupted_error()),
            outcome = compare(arguments, &mut sandbox, dataset_root, queries) => outcome,
        }
    });
    // Figures from fewer nodes would mislead, and a node's own error says more than that of a failed query.
    sandbox.check_alive()?;
    // This restores the working directory, to which the output is relative.
    drop(sandbox);
    let comparison = outcome?;
    if arguments.json {
        println!("{}", to_json(&comparison)?);
    } else {
        print!("{}", comparison.text());
    }
    if let Some(path) = &arguments.output {
        page::write(path, &comparison.page())?;
        eprintln!("wrote {}", path.display());
    }
    Ok(Exit::OK)
}

async fn compare(
    arguments: &StrategiesArgs,
    sandbox: &mut Sandbox,
    dataset_root: Option<PathBuf>,
    queries: Vec<MixQuery>,
) -> Result<Comparison, CliError> {
    eprintln!("preparing the data and starting six nodes");
    match dataset_root {
        Some(root) => sandbox.use_dataset(root),
        None => drop(sandbox.generate(GENERATED_DAYS, GENERATED_SITES, arguments.seed).await?),
    }
    let data = sandbox.ingest().await?;
    let teams = team_dates(&data.dates)?;
    sandbox.configure(|config| {
        config["teams"] = teams;
        config["limits"]["concurrent_max"] = json!(CONCURRENT_MAX);
        config["limits"]["team_concurrent_max"] = json!(TEAM_CONCURRENT_MAX);
    })?;
    sandbox.start().await?;

    let client = sandbox.client()?;
    let baseline = Variant::in_effect(&client).await?;
    let workload = Workload::new(&client, queries, &baseline).await?;
    let mut choices = Vec::new();
    for &kind in Kind::value_variants() {
        if arguments.kinds.is_empty() || arguments.kinds.contains(&kind) {
            choices.extend(kind.strategies().into_iter().map(|name| (kind, name, baseline.with(kind, name))));
        }
    }
    // The baseline is a choice of every kind, but is measured once.
    let mut rounds = choices.iter().map(|(_, _, variant)| (variant.clone(), Vec::new())).collect();
    measure(arguments, &client, &workload, &mut rounds).await?;

    let mut rows = Vec::new();
    for (kind, strategy, variant) in choices {
        let figures = Figures::from_rounds(&rounds[&variant]);
        rows.push(Row { kind, strategy, is_default: variant == baseline, figures });
    }
    Ok(Comparison {
        data: arguments.data.as_ref().map_or("generated data".to_owned(), |root| root.display().to_string()),
        table_rows: data.rows,
        queries: workload.describe(),
        rounds: arguments.rounds,
        cores: machine::cores(),
        is_optimised: !cfg!(debug_assertions),
        rows,
    })
}

/// Checks each variant of `rounds`, and fills in its measurements.
async fn measure(
    arguments: &StrategiesArgs,
    client: &Client,
    workload: &Workload,
    rounds: &mut BTreeMap<Variant, Vec<Round>>,
) -> Result<(), CliError> {
    let style = ProgressStyle::with_template("{bar:20} {wide_msg}").expect("the template is valid");
    let steps = rounds.len() as u64 * u64::from(arguments.rounds);
    let progress = ProgressBar::new(steps).with_style(style).with_finish(ProgressFinish::AndClear);
    let mut random = fastrand::Rng::with_seed(arguments.seed);
    let mut order = Vec::from_iter(rounds);
    for round in 1..=arguments.rounds {
        random.shuffle(&mut order);
        for (variant, measured) in &mut order {
            let message = format!("round {round} of {}: {variant}", arguments.rounds);
            if progress.is_hidden() {
                eprintln!("{message}");
            }
            progress.set_message(message);
            variant.apply(client).await?;
            if round == 1 {
                workload.check(client, variant).await?;
            }
            measured.push(workload.measure(client, variant, arguments.duration, arguments.seed).await?);
            progress.inc(1);
        }
    }
    Ok(())
}

/// Returns the absolute path of a dataset, because the sandbox changes the working directory.
fn find_dataset(root: &Path) -> Result<PathBuf, CliError> {
    Dataset::open(root).map_err(|error| {
        CliError::from_error(Exit::USAGE, &error).hint("omit --data to compare the strategies on generated data")
    })?;
    std::path::absolute(root).map_err(CliError::failed)
}

/// Gives green the first quarter of the days and pink the others, about as the shipped configuration does.
fn team_dates(dates: &[Date]) -> Result<Value, CliError> {
    let [first, .., last] = dates else {
        return Err(CliError::new(Exit::USAGE, "--data has rows for fewer than two days, and each team needs one"));
    };
    let green_last = dates[(dates.len() - 1) / 4];
    Ok(json!({
        "green": { "from": first.to_string(), "to": green_last.to_string(), "weight": 1 },
        "pink": { "from": green_last.next().to_string(), "to": last.to_string(), "weight": 1 },
    }))
}

fn parse_period(text: &str) -> Result<Duration, String> {
    let seconds = parse_positive(text)?;
    if seconds > PERIOD_S_MAX {
        return Err(format!("expected at most {PERIOD_S_MAX} seconds; for a longer run, raise --rounds"));
    }
    Ok(Duration::from_secs_f64(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_team_gets_a_day() {
        let dates: [Date; 2] = ["2024-02-28", "2024-03-05"].map(|text| text.parse().unwrap());
        let teams = team_dates(&dates).unwrap();
        assert_eq!(teams["green"], json!({ "from": "2024-02-28", "to": "2024-02-28", "weight": 1 }));
        assert_eq!(teams["pink"], json!({ "from": "2024-02-29", "to": "2024-03-05", "weight": 1 }));
        assert_eq!(team_dates(&dates[..1]).unwrap_err().exit, Exit::USAGE);
    }

    #[test]
    fn period_is_bounded() {
        assert_eq!(parse_period("60"), Ok(Duration::from_secs(60)));
        assert!(parse_period("60.1").is_err());
    }
}

//! Turns the arguments, or the [workload file](overlay_bench::workload) that they name, into a run of the generator.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use overlay_bench::schedule::{Pace, Timing, WeightedChoice};
use overlay_bench::workload::{REQUESTS_MAX, Workload};
use overlay_core::Team;
use overlay_output::table::format_count;

use super::generator::{LoadRun, RequestSource};
use super::request::{MixQuery, SendOptions};
use super::{LoadArgs, parse_queries};
use crate::cli::error::{CliError, Exit};

pub const DEFAULT_REQUESTS: u64 = 100;
pub const DEFAULT_CONCURRENCY: u64 = 10;
pub const DEFAULT_DURATION_S: f64 = 10.0;
/// How long after the last deadline to wait for results, unless the workload states its own grace period.
const GRACE: Duration = Duration::from_secs(5);

/// Returns the measured run. Queries have an expected row count only if the user has specified one.
pub fn load_run(arguments: &LoadArgs) -> Result<LoadRun, CliError> {
    match &arguments.workload {
        Some(path) => from_workload(arguments, path),
        None => from_options(arguments),
    }
}

/// Returns the run that precedes `run`, if that is limited by its number of requests and so cannot contain its warm-up.
pub fn separate_warm_up(arguments: &LoadArgs, run: &LoadRun) -> Option<LoadRun> {
    let until = Duration::from_secs_f64(arguments.warm_up);
    if until == run.warm_up {
        return None;
    }
    let mut warm_up = run.clone();
    for source in &mut warm_up.sources {
        source.timing.until = until;
        if let Pace::Closed { requests, .. } = &mut source.timing.pace {
            *requests = None;
        }
    }
    Some(warm_up)
}

fn from_options(arguments: &LoadArgs) -> Result<LoadRun, CliError> {
    let Some(rate) = arguments.rate else {
        let concurrency = arguments.concurrency.unwrap_or(DEFAULT_CONCURRENCY) as usize;
        let pace = Pace::Closed { concurrency, requests: Some(arguments.requests.unwrap_or(DEFAULT_REQUESTS)) };
        let timing = Timing { pace, from: Duration::ZERO, until: Duration::MAX };
        let source = source(arguments, timing, arguments.queries()?);
        return Ok(LoadRun { warm_up: Duration::ZERO, ..run(arguments, vec![source]) });
    };
    let seconds = arguments.warm_up + arguments.duration.unwrap_or(DEFAULT_DURATION_S);
    if rate * seconds > REQUESTS_MAX as f64 {
        let max = format_count(REQUESTS_MAX);
        return Err(CliError::new(Exit::USAGE, format!("the run would exceed the limit of {max} requests"))
            .hint("use a lower --rate or a shorter --duration, or split the load into several runs"));
    }
    let timing = Timing { pace: Pace::Poisson { rate }, from: Duration::ZERO, until: Duration::from_secs_f64(seconds) };
    Ok(run(arguments, vec![source(arguments, timing, arguments.queries()?)]))
}

fn from_workload(arguments: &LoadArgs, path: &Path) -> Result<LoadRun, CliError> {
    let invalid = |reason: String| {
        CliError::new(Exit::USAGE, format!("cannot read {} as a workload: {reason}", path.display()))
            .hint("docs/teach/load.md describes the format")
    };
    let text = std::fs::read_to_string(path).map_err(|error| invalid(error.to_string()))?;
    let workload = Workload::parse(&text).map_err(invalid)?;
    let mut sources = Vec::new();
    for (index, entry) in workload.sources.iter().enumerate() {
        let mut queries = parse_queries(&entry.query, &entry.sql, arguments.time_zone, entry.expect)?;
        if let Some(kind) = &entry.kind {
            queries.iter_mut().for_each(|query| query.name = kind.as_str().into());
        }
        let mut source = source(arguments, entry.timing(), queries);
        source.client = entry.client.unwrap_or(index);
        source.teams = WeightedChoice::single(entry.team.as_deref().map(Team::from));
        source.options.deadline = entry.timeout_s.map_or(source.options.deadline, Duration::from_secs_f64);
        sources.push(source);
    }
    let run = run(arguments, sources);
    Ok(LoadRun { grace: workload.grace_s.map_or(run.grace, Duration::from_secs_f64), ..run })
}

fn source(arguments: &LoadArgs, timing: Timing, queries: Vec<MixQuery>) -> RequestSource {
    let deadline = Duration::from_secs_f64(arguments.timeout);
    RequestSource {
        client: 0,
        timing,
        teams: arguments.team_mix(),
        queries: WeightedChoice::new(queries.into_iter().map(|query| (Arc::new(query), 1.0)).collect()),
        options: SendOptions { deadline, retry: arguments.retry, encoding: arguments.encoding },
        outstanding_max: match timing.pace {
            Pace::Closed { concurrency, .. } => concurrency.max(arguments.outstanding as usize),
            _ => arguments.outstanding as usize,
        },
    }
}

fn run(arguments: &LoadArgs, sources: Vec<RequestSource>) -> LoadRun {
    let deadline = sources.iter().map(|source| source.options.deadline).max().unwrap_or_default();
    let warm_up = Duration::from_secs_f64(arguments.warm_up);
    LoadRun { name: "load".into(), sources, warm_up, grace: deadline + GRACE, seed: arguments.seed }
}

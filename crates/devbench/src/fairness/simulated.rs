//! Tests the metrics against a simulated server in virtual time. Computed from request records alone, they must accept
//! a fair scheduler and detect FIFO.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use overlay::cli::support::generator::LoadRun;
use overlay::cli::support::request::MixQuery;
use overlay_bench::record::{self, Record, Status};
use overlay_bench::schedule::{Pace, Schedule, Timing};
use overlay_core::Team;

use super::goals::Goal;
use super::measures::{CONSERVATION_RUNS, ComparedStrategy, Costs, PEAK_SCAN, SMALL, WEIGHTED_TEAMS};
use super::scenarios::{PhaseDurations, Scenarios};
use super::{FIFO, data, group_by_strategy, report_columns};

const STEP_US: i64 = 250;
const QUEUE_MAX: usize = 200;
const SCAN_US: f64 = 40_000.0;
const SMALL_US: f64 = 250.0;
/// The simulated network round-trip time.
const ROUND_TRIP_US: i64 = 400;

/// All teams of the scenarios.
const TEAMS: [&str; 5] = ["modest", "greedy", "light", "middle", "heavy"];

struct SimJob {
    record: Record,
    /// Index into [`TEAMS`].
    team: usize,
    /// Index into the run's sources.
    source: usize,
    remaining_us: f64,
    started: Option<i64>,
}

/// Simulates a run on one server. If `fair`, time slices go to teams by weight, and within a team to small queries
/// first. Otherwise jobs run in FIFO order. A full queue rejects requests.
fn simulate(run: &LoadRun, fair: bool) -> Vec<Record> {
    let timings: Vec<Timing> = run.sources.iter().map(|source| source.timing).collect();
    let mut random = fastrand::Rng::with_seed(run.seed);
    let warm_up = run.warm_up.as_micros() as i64;
    let arrivals = |(source, timing): (usize, &Timing)| {
        Schedule::new(*timing, run.seed, source).map(move |due| (due.as_micros() as i64, source))
    };
    let mut due: Vec<(i64, usize)> = timings.iter().enumerate().flat_map(arrivals).collect();
    due.sort_unstable();
    let mut due = VecDeque::from(due);
    // The pending arrivals of closed-loop sources, also in time order.
    let mut closed_loop_due = VecDeque::new();
    for (source, timing) in timings.iter().enumerate() {
        if let Pace::Closed { concurrency, .. } = timing.pace {
            (0..concurrency).for_each(|_| closed_loop_due.push_back((0, source)));
        }
    }
    let end = timings.iter().map(|timing| timing.until).max().unwrap_or_default() + run.grace;
    let mut waiting: Vec<SimJob> = Vec::new();
    let mut finished = Vec::new();
    let mut served = [0.0; TEAMS.len()];
    for now in (0..end.as_micros() as i64).step_by(STEP_US as usize) {
        let is_due = |(at, _): &mut (i64, usize)| *at <= now;
        while let Some((at, index)) = due.pop_front_if(is_due).or_else(|| closed_loop_due.pop_front_if(is_due)) {
            let source = &run.sources[index];
            let team = source.teams.choose(&mut random).as_ref().map_or("none", Team::as_str).to_owned();
            let kind = Arc::clone(&source.queries.choose(&mut random).name);
            let record = Record {
                run: Arc::clone(&run.name),
                team: team.as_str().into(),
                due_us: at - warm_up,
                start_us: at - warm_up,
                end_us: at - warm_up + ROUND_TRIP_US,
                run_us: 0,
                rows: 1,
                bytes: 1,
                attempts: 1,
                status: Status::Rejected,
                kind,
            };
            let team = TEAMS.iter().position(|name| *name == team).expect("TEAMS lists every team of the scenarios");
            let team_jobs = waiting.iter().filter(|job| job.team == team).count();
            let is_full = if fair { team_jobs >= QUEUE_MAX } else { waiting.len() >= QUEUE_MAX };
            if is_full {
                finished.push(record);
                continue;
            }
            let remaining_us = if &*record.kind == SMALL { SMALL_US } else { SCAN_US };
            waiting.push(SimJob { record, team, source: index, remaining_us, started: None });
        }
        let next = if fair { pick_fair(&waiting, &mut served) } else { (!waiting.is_empty()).then_some(0) };
        let Some(next) = next else { continue };
        let job = &mut waiting[next];
        job.remaining_us -= STEP_US as f64;
        let started = *job.started.get_or_insert(now);
        if job.remaining_us <= 0.0 {
            let SimJob { mut record, source, .. } = waiting.remove(next);
            record.end_us = now + STEP_US - warm_up + ROUND_TRIP_US;
            record.run_us = (now + STEP_US - started) as u64;
            record.status = Status::Ok;
            finished.push(record);
            let timing = &timings[source];
            if matches!(timing.pace, Pace::Closed { .. }) && now < timing.until.as_micros() as i64 {
                closed_loop_due.push_back((now + STEP_US, source));
            }
        }
    }
    finished.extend(waiting.into_iter().map(|job| Record {
        end_us: end.as_micros() as i64 - warm_up,
        status: Status::Unfinished,
        ..job.record
    }));
    finished.sort_by_key(|record| record.due_us);
    finished
}

/// Picks a job of the team with the least weighted service: a small query if there is one, or else the oldest.
fn pick_fair(waiting: &[SimJob], served: &mut [f64; TEAMS.len()]) -> Option<usize> {
    let weight =
        |team: usize| WEIGHTED_TEAMS.iter().find(|(name, _)| *name == TEAMS[team]).map_or(1.0, |(_, weight)| *weight);
    let active: Vec<usize> = (0..TEAMS.len()).filter(|team| waiting.iter().any(|job| job.team == *team)).collect();
    let team = *active.iter().min_by(|a, b| served[**a].total_cmp(&served[**b]))?;
    served[team] += STEP_US as f64 / weight(team);
    // Idle teams do not accumulate credit.
    let min_served = active.iter().map(|team| served[*team]).fold(f64::INFINITY, f64::min);
    for idle in (0..TEAMS.len()).filter(|team| !active.contains(team)) {
        served[idle] = served[idle].max(min_served);
    }
    let team_jobs = || waiting.iter().enumerate().filter(|(_, job)| job.team == team).map(|(index, _)| index);
    team_jobs().find(|index| &*waiting[*index].record.kind == SMALL).or_else(|| team_jobs().next())
}

fn all_runs(label: &str, fair: bool) -> Vec<Record> {
    let point = MixQuery { expected_rows: Some(1), ..data::point("840", "PM2.5", "2020-08-10T01:00:00") };
    let scenarios = Scenarios {
        label: label.to_owned(),
        scan: Arc::new(data::scan("OZONE")),
        small_queries: vec![Arc::new(point)],
        durations: PhaseDurations { run: Duration::from_secs(4), ..PhaseDurations::QUICK },
        seed: 11,
    };
    let costs = Costs { scan: SCAN_US / 1e6, small: SMALL_US / 1e6 };
    let runs = [
        scenarios.peak_scan(PEAK_SCAN),
        scenarios.peak_small(),
        scenarios.modest_team_alone(costs),
        scenarios.equal_teams("equal_10x", 10.0, costs),
        scenarios.equal_teams("equal_100x", 100.0, costs),
        scenarios.weights(costs),
        scenarios.bystanders("slow_reader_without", costs),
        scenarios.bystanders("slow_reader", costs),
        scenarios.bystanders("costly_sql_without", costs),
        scenarios.bystanders("costly_sql", costs),
    ];
    let conservation = CONSERVATION_RUNS.iter().filter(|_| fair).flat_map(|(name, strategy)| {
        simulate(&scenarios.saturated(name, costs), *strategy == ComparedStrategy::UnderTest)
    });
    runs.iter().flat_map(|run| simulate(run, fair)).chain(conservation).collect()
}

/// The report depends only on the records, both for a single strategy and for comparisons between strategies.
#[test]
fn raw_file_reproduces_the_report() {
    let records: Vec<Record> = [all_runs("fair", true), all_runs(FIFO, false)].concat();
    let render_report = |outcomes: &[super::StrategyOutcome]| {
        let (costs, columns) = report_columns(outcomes).unwrap();
        super::to_json(&columns, costs, outcomes, serde_json::Map::new())
    };
    let mut file = Vec::new();
    record::write(&records, &mut file).unwrap();
    let reloaded = group_by_strategy(record::read(&String::from_utf8(file).unwrap()).unwrap());
    let measured = render_report(&group_by_strategy(records));
    assert_eq!(render_report(&reloaded), measured);
    for key in ["equal_10x", "equal_100x", "weights", "slow_reader", "costly_sql", "conservation", FIFO] {
        assert!(measured.contains(&format!("{key:?}: {{")), "{key} is not in {measured}");
    }
    // Guard against a vacuous comparison: changing the records must change the report.
    let mut modified = reloaded;
    let first_small =
        modified[0].records.iter().position(|record| &*record.kind == SMALL && record.is_measured()).unwrap();
    modified[0].records.iter_mut().skip(first_small).for_each(|record| record.end_us += 50_000);
    assert_ne!(render_report(&modified), measured);
}

#[test]
fn fair_scheduler_meets_goals_and_fifo_misses_them() {
    let mut file = Vec::new();
    let records: Vec<Record> = [all_runs("fair", true), all_runs(FIFO, false)].concat();
    record::write(&records, &mut file).unwrap();
    let outcomes = group_by_strategy(record::read(&String::from_utf8(file).unwrap()).unwrap());
    let (costs, columns) = report_columns(&outcomes).unwrap();
    assert!((costs.scan / (SCAN_US / 1e6) - 1.0).abs() < 0.03, "{costs:?}");
    let goals: Vec<(&str, Vec<Goal>)> =
        columns.iter().map(|(label, measured)| (label.as_str(), measured.goals())).collect();
    let table = super::goal_table::render(&goals);
    let met_goals =
        |column: usize| goals[column].1.iter().filter(|goal| goal.is_met()).map(|goal| (goal.scenario, goal.key));
    assert_eq!(met_goals(0).count(), goals[0].1.len(), "the fair scheduler meets all goals\n{table}");
    let missed_by_fifo = [
        ("equal_10x", "jain_1s"),
        ("equal_10x", "min_max_share"),
        ("equal_10x", "victim_small_p99_ms"),
        ("equal_10x", "victim_scan_p99_ratio"),
        ("equal_100x", "jain_1s"),
        ("equal_100x", "min_max_share"),
        ("equal_100x", "victim_small_p99_ms"),
        ("equal_100x", "victim_scan_p99_ratio"),
        ("weights", "max_share_error"),
    ];
    for missed in missed_by_fifo {
        assert!(!met_goals(1).any(|met| met == missed), "FIFO unexpectedly meets {missed:?}\n{table}");
    }
}

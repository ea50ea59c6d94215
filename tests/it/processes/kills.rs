//! Kills or gracefully stops nodes in turn, including the Leader, while clients run queries, and reports statistics.
//!
//! This takes minutes, so it is not part of `cargo test`; see CONTRIBUTING.md.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::csv_text::{self, PARAMETER, concentration};
use crate::support::program::{Process, TestSandbox, eventually};

/// How long a graceful shutdown may take.
const SHUTDOWN_MAX: Duration = Duration::from_secs(25);
const SQL: &str = "SELECT parameter, count(*) AS readings FROM observations GROUP BY parameter ORDER BY parameter";

/// Returns the value of an environment variable, or `default`.
fn env_or_default(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

/// The outcome, start time and duration of one query.
struct Outcome {
    kind: &'static str,
    stderr: String,
    start: Instant,
    elapsed: Duration,
}

/// The expected results of the range query (`rows`) and of [`SQL`] (`groups`).
struct Expectation {
    rows: Vec<String>,
    groups: String,
}

impl Expectation {
    fn new(sandbox: &TestSandbox) -> Expectation {
        let predicate = |row: &[String]| {
            row[PARAMETER] == "PM2.5" && concentration(row).is_some_and(|value| (5.0..=35.0).contains(&value))
        };
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        let root = sandbox.dataset_dir();
        for row in csv_text::days(&root).iter().flat_map(|day| csv_text::rows_of_day(&root, day)) {
            *counts.entry(row[PARAMETER].clone()).or_default() += 1;
        }
        let groups = counts.iter().map(|(parameter, count)| format!("{parameter},{count}\n")).collect::<String>();
        Expectation {
            rows: csv_text::select(&sandbox.dataset_dir(), predicate),
            groups: format!("parameter,readings\n{groups}"),
        }
    }

    fn run_query(&self, sandbox: &TestSandbox, client: usize, round: usize) -> Outcome {
        let file = format!("answer-{client}.csv");
        let start = Instant::now();
        let writes_file = round.is_multiple_of(2);
        let output = match writes_file {
            true => sandbox.run(&["query", "PM2.5", "5", "35", "--timeout", "30", "-o", &file]),
            false => sandbox.run(&["sql", SQL, "--timeout", "30", "--format", "csv"]),
        };
        let elapsed = start.elapsed();
        let is_correct = || match writes_file {
            true => {
                let result = std::fs::read_to_string(sandbox.path(&file)).expect("the output file exists");
                csv_text::parse_result(&result) == self.rows
            }
            false => output.stdout_text() == self.groups,
        };
        let kind = match output.code {
            Some(0) if is_correct() => "right",
            Some(0) => "WRONG",
            _ => "failed with an error",
        };
        Outcome { kind, stderr: output.stderr.clone(), start, elapsed }
    }
}

/// Prints the count of each kind of outcome and the latency percentiles. Returns the counts.
fn report(label: &str, outcomes: &[&Outcome]) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    for outcome in outcomes {
        *counts.entry(outcome.kind).or_default() += 1;
    }
    let mut durations: Vec<Duration> = outcomes.iter().map(|outcome| outcome.elapsed).collect();
    durations.sort();
    let percentile =
        |percent: usize| durations.get((durations.len() * percent / 100).min(durations.len().saturating_sub(1)));
    println!(
        "{} queries {label}: {counts:?}; median {:?}, p99 {:?}, longest {:?}",
        durations.len(),
        percentile(50),
        percentile(99),
        percentile(100)
    );
    counts
}

/// Kills and restarts nodes while clients run queries. Environment variables configure the run:
///
/// - `OVERLAY_KILLS`: the number of kills.
/// - `OVERLAY_KILLED`: the nodes to kill in turn, separated by commas; `A+F` kills both together.
/// - `OVERLAY_CLIENTS`: the number of concurrent clients.
/// - `OVERLAY_SIGNAL`: `TERM` stops the nodes gracefully instead.
#[test]
#[ignore = "takes minutes"]
fn killed_one_after_the_other() {
    let kills: usize = env_or_default("OVERLAY_KILLS", "25").parse().expect("a number");
    let victims: Vec<String> = env_or_default("OVERLAY_KILLED", "B,C,D,E,F").split(',').map(str::to_owned).collect();
    let clients: usize = env_or_default("OVERLAY_CLIENTS", "4").parse().expect("a number");
    let is_graceful = env_or_default("OVERLAY_SIGNAL", "KILL") == "TERM";
    let sandbox = TestSandbox::with_data_and_config("one_host.json", |config| {
        config["replicas"] = json!(2);
        config["repair_after_s"] = json!(1);
    });
    let expected = Expectation::new(&sandbox);
    let mut nodes: BTreeMap<String, Process> =
        ["A", "B", "C", "D", "E", "F"].map(|id| (id.to_owned(), sandbox.start(&["node", "--id", id]))).into();
    sandbox.wait_until_ready();
    let is_finished = AtomicBool::new(false);
    let seed: u64 = env_or_default("OVERLAY_SEED", "1").parse().expect("a number");
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut killed_at = Vec::new();
    let outcomes: Vec<Outcome> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..clients)
            .map(|client| {
                let sandbox = &sandbox;
                let expected = &expected;
                let is_finished = &is_finished;
                scope.spawn(move || {
                    let rounds = (0..).take_while(|_| !is_finished.load(Ordering::Relaxed));
                    rounds.map(|round| expected.run_query(sandbox, client, round)).collect::<Vec<_>>()
                })
            })
            .collect();
        // The sleeps define when a node is killed and for how long it is down. They are not used for synchronization.
        for round in 0..kills {
            let ids = victims[round % victims.len()].split('+').map(str::to_owned);
            std::thread::sleep(Duration::from_millis(rng.u64(500..3_000)));
            killed_at.push(Instant::now());
            for id in ids.clone() {
                let node = nodes.remove(&id).expect("the node is running");
                if is_graceful {
                    let output = node.terminate();
                    assert!(output.code == Some(0) && killed_at[round].elapsed() < SHUTDOWN_MAX, "{output}");
                } else {
                    sandbox.kill(&id);
                }
            }
            std::thread::sleep(Duration::from_millis(rng.u64(0..9_000)));
            nodes.extend(ids.map(|id| (id.clone(), sandbox.start(&["node", "--id", &id]))));
            // With two replicas, only one node may be down at a time.
            eventually("the node is back", || (sandbox.run(&["status"]).code == Some(0)).then_some(()));
        }
        is_finished.store(true, Ordering::Relaxed);
        threads.into_iter().flat_map(|client| client.join().expect("the task does not panic")).collect()
    });
    for outcome in outcomes.iter().filter(|outcome| outcome.kind != "right") {
        println!("{}: {}", outcome.kind, outcome.stderr.trim());
    }
    println!("{kills} times {} {}", if is_graceful { "stopped" } else { "killed" }, victims.join(" "));
    let overlaps_kill =
        |outcome: &&Outcome| killed_at.iter().any(|at| (outcome.start..outcome.start + outcome.elapsed).contains(at));
    report("running during a kill", &outcomes.iter().filter(overlaps_kill).collect::<Vec<_>>());
    let counts = report("in total", &outcomes.iter().collect::<Vec<_>>());
    assert!(!counts.contains_key("WRONG"));
    assert!(counts["right"] * 100 >= outcomes.len() * 95, "{counts:?}");
}

//! Nodes killed, or ended in order, one after the other while clients ask, the Leader too: what comes of it, in figures.
//!
//! It takes minutes, so it is a command of CONTRIBUTING.md and not part of `cargo test`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::csv_text::{self, PARAMETER, concentration};
use crate::support::program::{Place, Process, eventually};

/// How long a node may take to end that was asked to.
const END_MAX: Duration = Duration::from_secs(25);
const SQL: &str = "SELECT parameter, count(*) AS readings FROM observations GROUP BY parameter ORDER BY parameter";

/// What a variable says, or else this.
fn setting(name: &str, or: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| or.to_owned())
}

/// An answer: what it was, when it was asked for, and how long it took.
struct Outcome {
    kind: &'static str,
    words: String,
    begun: Instant,
    took: Duration,
}

struct Expectation {
    rows: Vec<String>,
    groups: String,
}

impl Expectation {
    fn of(place: &Place) -> Expectation {
        let wanted = |row: &[String]| {
            row[PARAMETER] == "PM2.5" && concentration(row).is_some_and(|value| (5.0..=35.0).contains(&value))
        };
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        let root = place.data_set();
        for row in csv_text::days(&root).iter().flat_map(|day| csv_text::rows_of_day(&root, day)) {
            *counts.entry(row[PARAMETER].clone()).or_default() += 1;
        }
        let groups = counts.iter().map(|(parameter, count)| format!("{parameter},{count}\n")).collect::<String>();
        Expectation {
            rows: csv_text::select(&place.data_set(), wanted),
            groups: format!("parameter,readings\n{groups}"),
        }
    }

    fn ask(&self, place: &Place, client: usize, round: usize) -> Outcome {
        let (file, begun) = (format!("answer-{client}.csv"), Instant::now());
        let is_file = round.is_multiple_of(2);
        let ended = match is_file {
            true => place.run(&["query", "PM2.5", "5", "35", "--timeout", "30", "-o", &file]),
            false => place.run(&["sql", SQL, "--timeout", "30", "--format", "csv"]),
        };
        let took = begun.elapsed();
        let is_right = || match is_file {
            true => {
                let answer = std::fs::read_to_string(place.path(&file)).expect("it was written");
                csv_text::answer(&answer) == self.rows
            }
            false => ended.text() == self.groups,
        };
        let kind = match ended.code {
            Some(0) if is_right() => "right",
            Some(0) => "WRONG",
            _ => "refused or broken off, in words",
        };
        Outcome { kind, words: ended.stderr.clone(), begun, took }
    }
}

/// How many came to each end, and how long they took.
fn report(what: &str, outcomes: &[&Outcome]) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    for outcome in outcomes {
        *counts.entry(outcome.kind).or_default() += 1;
    }
    let mut took: Vec<Duration> = outcomes.iter().map(|outcome| outcome.took).collect();
    took.sort();
    let at = |percent: usize| took.get((took.len() * percent / 100).min(took.len().saturating_sub(1)));
    println!("{} queries {what}: {counts:?}; median {:?}, p99 {:?}, longest {:?}", took.len(), at(50), at(99), at(100));
    counts
}

/// `OVERLAY_KILLS` nodes in turn, of `OVERLAY_KILLED` (`A+F`: these together), while `OVERLAY_CLIENTS` ask. With `OVERLAY_SIGNAL=TERM` they are
/// asked to end.
#[test]
#[ignore = "takes minutes"]
fn killed_one_after_the_other() {
    let kills: usize = setting("OVERLAY_KILLS", "25").parse().expect("a number");
    let killed: Vec<String> = setting("OVERLAY_KILLED", "B,C,D,E,F").split(',').map(str::to_owned).collect();
    let clients: usize = setting("OVERLAY_CLIENTS", "4").parse().expect("a number");
    let is_asked = setting("OVERLAY_SIGNAL", "KILL") == "TERM";
    let place = Place::with_data_and("one_host.json", |config| {
        config["replicas"] = json!(2);
        config["repair_after_s"] = json!(1);
    });
    let expected = Expectation::of(&place);
    let mut nodes: BTreeMap<String, Process> =
        ["A", "B", "C", "D", "E", "F"].map(|id| (id.to_owned(), place.start(&["node", "--id", id]))).into();
    place.check_ready();
    let is_over = AtomicBool::new(false);
    let mut random = fastrand::Rng::with_seed(1);
    let mut killed_at = Vec::new();
    let outcomes: Vec<Outcome> = std::thread::scope(|scope| {
        let asking: Vec<_> = (0..clients)
            .map(|client| {
                let (place, expected, is_over) = (&place, &expected, &is_over);
                scope.spawn(move || {
                    let rounds = (0..).take_while(|_| !is_over.load(Ordering::Relaxed));
                    rounds.map(|round| expected.ask(place, client, round)).collect::<Vec<_>>()
                })
            })
            .collect();
        // The pauses are the load: when something is killed, and for how long it is away. Nothing is waited for with
        // them.
        for round in 0..kills {
            let ids = killed[round % killed.len()].split('+').map(str::to_owned);
            std::thread::sleep(Duration::from_millis(random.u64(500..3_000)));
            killed_at.push(Instant::now());
            for id in ids.clone() {
                let node = nodes.remove(&id).expect("it runs");
                if is_asked {
                    let ended = node.terminate();
                    assert!(ended.code == Some(0) && killed_at[round].elapsed() < END_MAX, "{ended}");
                } else {
                    place.kill(&id);
                }
            }
            std::thread::sleep(Duration::from_millis(random.u64(0..9_000)));
            nodes.extend(ids.map(|id| (id.clone(), place.start(&["node", "--id", &id]))));
            // With two copies only one may be away.
            eventually("it is back", || (place.run(&["status"]).code == Some(0)).then_some(()));
        }
        is_over.store(true, Ordering::Relaxed);
        asking.into_iter().flat_map(|client| client.join().expect("no panic")).collect()
    });
    for outcome in outcomes.iter().filter(|outcome| outcome.kind != "right") {
        println!("{}: {}", outcome.kind, outcome.words.trim());
    }
    println!("{kills} times {} {}", if is_asked { "ended" } else { "killed" }, killed.join(" "));
    let was_met =
        |outcome: &&Outcome| killed_at.iter().any(|at| (outcome.begun..outcome.begun + outcome.took).contains(at));
    report("under way then", &outcomes.iter().filter(was_met).collect::<Vec<_>>());
    let counts = report("in all", &outcomes.iter().collect::<Vec<_>>());
    assert!(!counts.contains_key("WRONG"));
    assert!(counts["right"] * 100 >= outcomes.len() * 95, "{counts:?}");
}

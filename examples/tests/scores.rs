//! Runs the example programs, and scores strategies that are poor or violate their contract.

use std::process::{Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use overlay_cluster::routing::forwarding::{Forwarding, HopCandidate};
use overlay_examples::{Scores, Table, chunking, fairness, forwarding};
use overlay_scheduler::chunking::{Chunking, ChunkingInput};
use overlay_scheduler::fairness::{Account, Fairness, FairnessLimits, Flow};

const FORWARDING: &str = env!("CARGO_BIN_EXE_forwarding");
const CHUNKING: &str = env!("CARGO_BIN_EXE_chunking");
const FAIRNESS: &str = env!("CARGO_BIN_EXE_fairness");

fn run(program: &str, arguments: &[&str]) -> Output {
    Command::new(program).args(arguments).output().unwrap()
}

/// Returns a program's output without the last line, which names the seed.
fn tables(program: &str, seed: &str) -> String {
    let output = run(program, &["--seed", seed]);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().rsplit_once("\n\n").unwrap().0.to_owned()
}

#[test]
fn scores_depend_only_on_the_seed() {
    for (program, rows) in [(FORWARDING, ["  capacity ", "* fewest_jobs "]), (CHUNKING, ["  adaptive ", "* doubling "])]
    {
        let [first, again, other] = ["1", "1", "2"].map(|seed| tables(program, seed));
        assert!(rows.iter().all(|row| first.contains(row)), "{first}");
        assert_eq!(first, again);
        assert_ne!(first, other);
    }
}

/// The documentation has the output of another run with the seed 1, so this also checks that the scores are repeatable.
#[test]
fn documentation_shows_the_actual_fairness_scores() {
    let is_documented = |seed| include_str!("../../docs/teach/strategies.md").contains(&tables(FAIRNESS, seed));
    assert!(is_documented("1"), "{}", tables(FAIRNESS, "1"));
    assert!(!is_documented("2"));
}

#[test]
fn rejects_an_invalid_seed() {
    let output = run(CHUNKING, &["--seed", "one"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8(output.stderr).unwrap().contains("`--seed one`"));
}

/// Always chooses the first replica, and keeps at most `hops_max` hops.
struct FirstReplica {
    hops_max: usize,
    in_flight: usize,
}

impl Forwarding for FirstReplica {
    fn name(&self) -> &'static str {
        "bad"
    }

    fn choose_replica<'a>(&self, _: u64, candidates: &'a [HopCandidate]) -> &'a HopCandidate {
        &candidates[0]
    }

    fn order(&self, _: u64, next_hops: &mut Vec<HopCandidate>) {
        next_hops.truncate(self.hops_max);
    }

    fn in_flight(&self, _: bool) -> usize {
        self.in_flight
    }
}

struct Rows(fn() -> usize);

impl Chunking for Rows {
    fn name(&self) -> &'static str {
        "bad"
    }

    fn next_rows(&self, input: &ChunkingInput) -> usize {
        self.0().min(input.chunk_rows_max)
    }
}

struct StartsIf(fn(&Flow, &Account) -> bool);

impl Fairness for StartsIf {
    fn name(&self) -> &'static str {
        "bad"
    }

    fn may_start(&self, flow: &Flow, _: u64, account: &Account, _: &FairnessLimits) -> bool {
        self.0(flow, account)
    }
}

/// Asserts that the strategy `bad` has at least `factor` times the value of a built-in one.
#[track_caller]
fn assert_worse(table: &Table, heading: &str, factor: f64, built_in: &str) {
    assert!(table.value("bad", heading).unwrap() > factor * table.value(built_in, heading).unwrap(), "{table}");
}

#[test]
fn poor_strategies_score_worse() {
    let tables = forwarding::score(|| Box::new(FirstReplica { hops_max: 9, in_flight: 9 }), 1).unwrap();
    assert_worse(&tables[0], "p99 (ms)", 2.0, "capacity");
    let sequential = forwarding::score(|| Box::new(FirstReplica { hops_max: 9, in_flight: 1 }), 1).unwrap();
    assert_worse(&sequential[2], "p99 (ms)", 1.3, "round_robin");
    let tables = chunking::score(|| Box::new(Rows(|| 20)), 1).unwrap();
    assert_worse(&tables[1], "all rows (ms)", 5.0, "fixed");
    let tables = chunking::score(|| Box::new(Rows(|| usize::MAX)), 1).unwrap();
    assert_worse(&tables[1], "first rows (ms)", 5.0, "adaptive");
    let tables = fairness::score(|| Box::new(StartsIf(|_, account| account.total_running() < 1)), 1).unwrap();
    assert_worse(&tables[0], "green p99 (ms)", 10.0, "fair_queue");
}

#[test]
fn contract_violations_are_reported() {
    #[track_caller]
    fn check(scores: Scores, rule: &str) {
        let violation = scores.unwrap_err();
        assert!(violation.contains(rule), "{violation}");
    }
    static CALLS: AtomicUsize = AtomicUsize::new(1);

    check(forwarding::score(|| Box::new(FirstReplica { hops_max: 1, in_flight: 1 }), 1), "`order`");
    check(forwarding::score(|| Box::new(FirstReplica { hops_max: 9, in_flight: 0 }), 1), "`in_flight`");
    check(chunking::score(|| Box::new(Rows(|| 0)), 1), "returned 0");
    check(chunking::score(|| Box::new(Rows(|| CALLS.fetch_add(1, Ordering::Relaxed))), 1), "deterministic");
    check(fairness::score(|| Box::new(StartsIf(|_, _| true)), 1), "`concurrent_max`");
    check(fairness::score(|| Box::new(StartsIf(|_, _| false)), 1), "idle node");
    let skips_one = || Box::new(StartsIf(|_, account| matches!(account.total_running(), 0 | 2))) as _;
    check(fairness::score(skips_one, 1), "one fewer running");
    // A quota passes the checks on fresh accounts. Only the simulation finds that it starves a team.
    let quota = || {
        Box::new(StartsIf(|flow, account| {
            account.total_running() < 4 && account.charged(flow) < Duration::from_secs(1)
        })) as _
    };
    check(fairness::score(quota, 1), "stay in the queue");
}

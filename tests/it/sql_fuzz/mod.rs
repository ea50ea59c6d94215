//! A differential SQL fuzzer. It generates statements from a seed and applies five checks to their results:
//!
//! - [`checks::check_with_oracle`] compares [`postgresql`] statements with PostgreSQL and [`duckdb`] ones with DuckDB,
//!   in a random session time zone, with the rows on six nodes.
//! - [`checks::RuleCheck`] plans the same statement with and without the optional optimizer rules.
//! - [`checks::check_with_duckdb`] compares with DuckDB, which finds errors that occur under every plan.
//! - [`checks::check_identity`] verifies that the counts for a condition, its negation and its NULLs add up, as do
//!   those of the days.
//! - [`checks::check_distributed`] compares `--local` with one to six nodes with replicas, and again while one of them
//!   dies.
//!
//! A failing statement is minimized ([`shrink`]) before it is reported.
//!
//! The last four checks share a grammar in which every statement has exactly one correct result, in both Overlay and
//! DuckDB:
//!
//! - There is no integer division (DuckDB returns a fraction), and no cast from float to integer without `floor` (one
//!   system rounds, the other truncates).
//! - The position of NULLs is explicit in every sort, and a limit follows an order on all columns.
//! - Summed floats have few binary digits, so the order of addition does not matter.
//! - The table's narrow integers are wide in DuckDB, as they are in our expressions.
//! - `tests/ask_oracle.py` translates `SIMILAR TO`.

mod aggregates;
mod checks;
mod choices;
mod conditions;
mod data;
mod distributed;
mod duckdb;
mod engine;
mod identities;
mod oracles;
mod postgresql;
mod queries;
mod report;
mod results;
mod scope;
mod selects;
mod shrink;
mod sources;
mod stored;
mod subqueries;
mod times;
mod values;
mod windows;

use std::iter::StepBy;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use crate::engine::scan_paths::engine;
use checks::{RuleCheck, check_distributed, check_identity, check_with_duckdb, check_with_oracle};
use engine::{EngineUnderTest, LocalEngine};
use oracles::SqlOracle;
use report::Report;
use results::ComparableResult;

/// The number of statements in a run.
const STATEMENTS_MAX: u64 = 10_000;

/// Runs the four checks that share a grammar on the statements of these seeds. The DuckDB check runs only if
/// `with_duckdb` is set.
fn run_checks(seeds: impl Iterator<Item = u64>, with_duckdb: bool) -> Report {
    let days = data::days();
    let engine_under_test = Rc::new(EngineUnderTest::new(&days));
    let engine = engine();
    let rules = RuleCheck::new(Rc::clone(&engine_under_test), &engine.rules());
    let mut duckdb = with_duckdb.then(|| SqlOracle::duckdb_without_zones(&days));
    let (local, mut distributed) = (LocalEngine::new(&days), EngineUnderTest::new(&days));
    let check_count = 5 + usize::from(with_duckdb);
    Report::collect(seeds, check_count, shrink_time(), &mut |seed, check, choices| match (check, &mut duckdb) {
        (0, _) => rules.check(choices, 0),
        (1, _) => rules.check(choices, 1 + seed as usize % (rules.count() - 1)),
        (2 | 3, _) => {
            let all_reachable = distributed.distribute_randomly(&days, seed, check == 3);
            check_distributed(choices, &local, &distributed, all_reachable)
        }
        (4, Some(duckdb)) => check_with_duckdb(choices, &engine_under_test, duckdb),
        _ => check_identity(choices, &engine_under_test),
    })
}

/// Runs each statement once on six nodes. Every fifth is compared with DuckDB, and the others with PostgreSQL.
fn compare_with_oracles(seeds: impl Iterator<Item = u64>) -> Report {
    let days = data::transition_days();
    let (mut postgresql, mut duckdb) = (SqlOracle::postgresql(&days), SqlOracle::duckdb(&days));
    let mut engine_under_test = EngineUnderTest::on_six_nodes(&days);
    Report::collect(seeds, 1, shrink_time(), &mut |seed, _, choices| match seed % 5 {
        0 => check_with_oracle(&duckdb::statement(choices), &mut engine_under_test, &mut duckdb),
        _ => check_with_oracle(&postgresql::statement(choices), &mut engine_under_test, &mut postgresql),
    })
}

#[test]
fn results_are_independent_of_rules_and_distribution() {
    let report = run_checks(0..150, false);
    report.print_and_assert();
    assert!(report.correct > 620, "only {} of 750 checks were conclusive", report.correct);
}

#[test]
#[ignore = "runs 10,000 statements; needs a Python with duckdb"]
fn ten_thousand_statements() {
    let (report, count) = run_in_parallel(|seeds| run_checks(seeds, true));
    report.print_and_assert();
    assert!(report.correct * 2 > count, "only {} checks were conclusive for {count} statements", report.correct);
}

#[test]
#[ignore = "runs 10,000 statements; needs PostgreSQL and a Python with psycopg, duckdb and pytz"]
fn results_match_postgresql_and_duckdb() {
    let (report, count) = run_in_parallel(compare_with_oracles);
    report.print_and_assert();
    // Some correlated subqueries and combinations of ordered aggregates are not supported.
    let unsupported = report.unsupported.len();
    assert!(unsupported <= 5 + count / 50, "{unsupported} of {count} statements are unsupported");
    assert!(report.correct + 5 >= count * 9 / 10, "only {} of {count} statements were compared", report.correct);
}

/// Divides a run among all cores, and returns its report and its number of statements.
///
/// `OVERLAY_SEED` is the seed of the run, 1 by default. `OVERLAY_STATEMENTS` selects statements by number, such as `37`
/// or `0..500`.
fn run_in_parallel(check_seeds: fn(StepBy<Range<u64>>) -> Report) -> (Report, usize) {
    let run_seed = std::env::var("OVERLAY_SEED").map_or(1, |seed| parse_number(&seed));
    let selection = std::env::var("OVERLAY_STATEMENTS").unwrap_or_else(|_| format!("0..{STATEMENTS_MAX}"));
    let (first, end) = match selection.split_once("..") {
        Some((first, end)) => (parse_number(first), parse_number(end)),
        None => (parse_number(&selection), parse_number(&selection) + 1),
    };
    assert!(first < end && end <= STATEMENTS_MAX, "a run has the statements 0..{STATEMENTS_MAX}, not {selection}");
    let (seeds, count) = (run_seed * STATEMENTS_MAX + first..run_seed * STATEMENTS_MAX + end, (end - first) as usize);
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(count);
    let mut report = Report::default();
    std::thread::scope(|scope| {
        let spawn_worker = |thread| {
            let seeds = (seeds.start + thread as u64..seeds.end).step_by(threads);
            scope.spawn(move || check_seeds(seeds))
        };
        let workers: Vec<_> = (0..threads).map(spawn_worker).collect();
        workers
            .into_iter()
            .for_each(|thread_handle| report.merge(thread_handle.join().expect("the thread does not panic")));
    });
    (report, count)
}

/// Returns the time for shrinking the failures of a run: `OVERLAY_SHRINK_S` seconds, 30 by default.
fn shrink_time() -> Duration {
    Duration::from_secs(std::env::var("OVERLAY_SHRINK_S").map_or(30, |seconds| parse_number(&seconds)))
}

fn parse_number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("not a number: {text}"))
}

/// Prints the results of Overlay and both oracles for the statements in `OVERLAY_SQL`, one per line. A statement may be
/// preceded by `SET TIME ZONE 'name'; `, as in a failure report.
#[test]
#[ignore = "shows the results of both oracles and ours for given statements; needs both oracles"]
fn print_all_results() {
    let days = data::transition_days();
    let (mut engine_under_test, mut oracles) =
        (EngineUnderTest::on_six_nodes(&days), [SqlOracle::postgresql(&days), SqlOracle::duckdb(&days)]);
    for line in std::env::var("OVERLAY_SQL").expect("a statement in OVERLAY_SQL").lines() {
        let zone_and_sql = line.trim().strip_prefix("SET TIME ZONE '").and_then(|rest| rest.split_once("'; "));
        let (zone, sql) = zone_and_sql.unwrap_or(("UTC", line));
        let actual = engine_under_test.query_in_zone(zone, sql);
        println!("{line}\n    Overlay: {}", summarize(&actual));
        for oracle in &mut oracles {
            let expected = oracle.query(zone, sql);
            println!("    {}: {}", oracle.name, summarize(&expected));
            if let (Ok(expected), Ok(actual)) = (expected, &actual) {
                let difference = expected.difference(actual, sql.to_uppercase().contains("ORDER BY"));
                println!("        {}", difference.as_deref().unwrap_or("no difference"));
            }
        }
    }
}

fn summarize(result: &Result<ComparableResult, String>) -> String {
    match result {
        Ok(result) => format!("{} rows {:?}", result.rows.len(), &result.rows[..result.rows.len().min(3)]),
        Err(error) => error.clone(),
    }
}

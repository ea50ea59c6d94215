//! A differential SQL fuzzer. It generates statements from a seed and applies five checks to their results:
//!
//! - [`checks::check_with_oracle`] compares [`postgresql`] statements with PostgreSQL and [`duckdb`] ones with DuckDB,
//!   in a random session time zone, with the rows on six nodes. For [`time_series`], PostgreSQL gets an equivalent.
//! - [`checks::RuleCheck`] plans the same statement with and without the optional optimizer rules.
//! - [`checks::check_with_duckdb`] compares with DuckDB, which finds errors that occur under every plan.
//! - [`checks::check_identity`] verifies that the counts for a condition, its negation and its NULLs add up, as do
//!   those of the days.
//! - [`checks::check_distributed`] compares `--local` with one to six nodes with replicas, and again while one of them
//!   dies.
//!
//! `mesh` also runs the statements on real nodes with the mesh exchange.
//!
//! A failing statement is minimized ([`shrink`]) before it is reported.
//!
//! Every check runs on observations and on random schemas. For each random schema, the plans of simple statements must
//! also use the fast paths.
//!
//! The last four checks share a grammar in which every statement has exactly one correct result, in both Overlay and
//! DuckDB:
//!
//! - There is no integer division (DuckDB returns a fraction), and no cast from float to integer without `floor` (one
//!   system rounds, the other truncates).
//! - The position of NULLs is explicit in every sort, and a limit follows an order on all columns.
//! - Summed floats have few binary digits, so the order of addition does not matter.
//! - The table's narrow numbers are wide in DuckDB, as they are in our expressions.
//! - `tests/ask_oracle.py` translates `SIMILAR TO`.

mod aggregates;
mod checks;
mod choices;
mod conditions;
mod data;
pub mod distributed;
mod duckdb;
mod engine;
mod identities;
mod mesh;
mod mixed_numbers;
mod nesting;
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
mod time_series;
mod times;
mod values;
mod windows;

use std::rc::Rc;
use std::time::Duration;

use crate::engine::scan_paths::planner;
use crate::support::stored_table::StoredTable;
use checks::{RuleCheck, check_distributed, check_identity, check_with_duckdb, check_with_oracle};
use engine::{EngineUnderTest, LocalEngine};
use oracles::SqlOracle;
use queries::Statement;
use report::Report;
use results::ComparableResult;
use scope::ColumnNames;

/// The number of statements in a run.
const STATEMENTS_MAX: u64 = 10_000;

/// The number of consecutive seeds that share a random schema.
const STATEMENTS_PER_SCHEMA: u64 = 20;

/// The tables of a run.
#[derive(Clone, Copy)]
enum Schemas {
    Observations,
    Random,
}

/// The seeds that run on one table.
struct Round<'a> {
    table: &'a StoredTable,
    names: ColumnNames,
    seeds: &'a [u64],
    shrink_time: Duration,
}

/// Runs the statements of `seeds` on `observations`, or on the random tables that derive from it.
fn for_each_table(
    schemas: Schemas,
    observations: &StoredTable,
    seeds: &[u64],
    mut run: impl FnMut(Round) -> Report,
) -> Report {
    if let Schemas::Observations = schemas {
        return run(Round { table: observations, names: ColumnNames::default(), seeds, shrink_time: shrink_time() });
    }
    let mut report = Report::default();
    for seeds in seeds.chunk_by(|a, b| a / STATEMENTS_PER_SCHEMA == b / STATEMENTS_PER_SCHEMA) {
        let table_seed = seeds[0] / STATEMENTS_PER_SCHEMA;
        let (table, names) = data::random_table(observations, table_seed);
        let columns = &table.schema.columns;
        EngineUnderTest::new(&table).assert_fast_paths(&columns[seeds[0] as usize % columns.len()]);
        let shrink_time = shrink_time().saturating_sub(report.shrink_time);
        let outcome = run(Round { table: &table, names, seeds, shrink_time });
        if !outcome.wrong.is_empty() {
            let columns = Vec::from_iter(columns.iter().map(|column| format!("{} {}", column.name, column.data_type)));
            println!("OVERLAY_TABLE={table_seed}: {}", columns.join(", "));
        }
        report.merge(outcome);
    }
    report
}

/// Runs the four checks that share a grammar on the statements of these seeds. The DuckDB check runs only if
/// `with_duckdb` is set.
fn run_checks(schemas: Schemas, seeds: &[u64], with_duckdb: bool) -> Report {
    let planner = planner();
    let mut duckdb = with_duckdb.then(SqlOracle::duckdb_without_time_zones);
    for_each_table(schemas, &data::days(), seeds, |Round { table, names, seeds, shrink_time }| {
        let engine_under_test = Rc::new(EngineUnderTest::new(table));
        let rules = RuleCheck::new(Rc::clone(&engine_under_test), &planner.rules());
        duckdb.iter_mut().for_each(|duckdb| duckdb.load(table));
        let local = LocalEngine::new(table);
        let mut distributed = EngineUnderTest::new(table);
        let check_count = 5 + usize::from(with_duckdb);
        Report::collect(seeds.iter().copied(), check_count, shrink_time, &mut |seed, check, choices| {
            choices.names = names.clone();
            match (check, &mut duckdb) {
                (0, _) => rules.check(choices, 0),
                (1, _) => rules.check(choices, 1 + seed as usize % (rules.count() - 1)),
                (2 | 3, _) => {
                    let all_reachable = distributed.distribute_randomly(table, seed, check == 3);
                    check_distributed(choices, &local, &distributed, all_reachable)
                }
                (4, Some(duckdb)) => check_with_duckdb(choices, &engine_under_test, duckdb),
                _ => check_identity(choices, &engine_under_test),
            }
        })
    })
}

/// Runs each statement once on six nodes. Every fifth is compared with DuckDB, and the others with PostgreSQL. One in
/// `time_series_period` is about time series, and one in ten mixes numeric types.
fn compare_with_oracles(schemas: Schemas, seeds: &[u64], time_series_period: u64) -> Report {
    let mut postgresql = SqlOracle::postgresql();
    let mut duckdb = SqlOracle::duckdb();
    for_each_table(schemas, &data::transition_days(), seeds, |Round { table, names, seeds, shrink_time }| {
        postgresql.load(table);
        duckdb.load(table);
        let mut engine_under_test = EngineUnderTest::on_six_nodes(table);
        Report::collect(seeds.iter().copied(), 1, shrink_time, &mut |seed, _, choices| {
            choices.names = names.clone();
            let (statement, oracle) = match seed % 5 {
                _ if (seed + 1) % time_series_period == 0 => (time_series::statement(choices), &mut postgresql),
                _ if seed % 10 == 1 => (mixed_numbers::statement(choices), &mut postgresql),
                0 => (duckdb::statement(choices), &mut duckdb),
                _ => (postgresql::statement(choices), &mut postgresql),
            };
            let reference = statement.reference.as_ref().map(|sql| names.translate(sql));
            let statement = Statement { sql: names.translate(&statement.sql), reference, ..statement };
            check_with_oracle(&statement, &mut engine_under_test, oracle)
        })
    })
}

#[test]
#[ignore = "long"]
fn results_are_independent_of_rules_and_distribution() {
    let report = run_checks(Schemas::Observations, &Vec::from_iter(0..150), false);
    report.print_and_assert();
    assert!(report.correct > 620, "only {} of 750 checks were conclusive", report.correct);
}

#[test]
#[ignore = "long"]
fn results_on_random_schemas_are_independent_of_rules_and_distribution() {
    let report = run_checks(Schemas::Random, &Vec::from_iter((0..120).step_by(5)), false);
    report.print_and_assert();
    assert!(report.correct > 95, "only {} of 120 checks were conclusive", report.correct);
}

#[test]
#[ignore = "runs 10,000 statements; needs a Python with duckdb"]
fn ten_thousand_statements_on_observations() {
    assert_checks_pass(Schemas::Observations);
}

#[test]
#[ignore = "runs 10,000 statements; needs a Python with duckdb"]
fn ten_thousand_statements_on_random_schemas() {
    assert_checks_pass(Schemas::Random);
}

fn assert_checks_pass(schemas: Schemas) {
    let (report, count) = run_in_parallel(|seeds| run_checks(schemas, seeds, true));
    report.print_and_assert();
    assert!(report.correct * 2 > count, "only {} checks were conclusive for {count} statements", report.correct);
}

#[test]
#[ignore = "runs 10,000 statements; needs PostgreSQL and a Python with psycopg, duckdb and pytz"]
fn results_match_postgresql_and_duckdb_on_observations() {
    assert_oracles_agree(Schemas::Observations, 10);
}

#[test]
#[ignore = "runs 10,000 statements; needs PostgreSQL and a Python with psycopg, duckdb and pytz"]
fn results_match_postgresql_and_duckdb_on_random_schemas() {
    assert_oracles_agree(Schemas::Random, 10);
}

#[test]
#[ignore = "runs 10,000 statements; needs PostgreSQL and a Python with psycopg, duckdb and pytz"]
fn time_series_match_postgresql() {
    assert_oracles_agree(Schemas::Observations, 1);
    assert_oracles_agree(Schemas::Random, 1);
}

fn assert_oracles_agree(schemas: Schemas, time_series_period: u64) {
    let (report, count) = run_in_parallel(|seeds| compare_with_oracles(schemas, seeds, time_series_period));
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
fn run_in_parallel(check_seeds: impl Fn(&[u64]) -> Report + Sync) -> (Report, usize) {
    let run_seed = std::env::var("OVERLAY_SEED").map_or(1, |seed| parse_number(&seed));
    let selection = std::env::var("OVERLAY_STATEMENTS").unwrap_or_else(|_| format!("0..{STATEMENTS_MAX}"));
    let (first, end) = match selection.split_once("..") {
        Some((first, end)) => (parse_number(first), parse_number(end)),
        None => (parse_number(&selection), parse_number(&selection) + 1),
    };
    assert!(first < end && end <= STATEMENTS_MAX, "a run has the statements 0..{STATEMENTS_MAX}, not {selection}");
    let seeds = run_seed * STATEMENTS_MAX + first..run_seed * STATEMENTS_MAX + end;
    let count = (end - first) as usize;
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(count);
    let mut report = Report::default();
    std::thread::scope(|scope| {
        let spawn_worker = |thread| {
            // The seeds of a random schema stay together, so that it is generated once.
            let is_own = |seed: &u64| (seed / STATEMENTS_PER_SCHEMA) as usize % threads == thread;
            let seeds = Vec::from_iter(seeds.clone().filter(is_own));
            let check_seeds = &check_seeds;
            scope.spawn(move || if seeds.is_empty() { Report::default() } else { check_seeds(&seeds) })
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
/// preceded by `SET TIME ZONE 'name'; `, as in a failure report. `OVERLAY_TABLE` selects a random table.
#[test]
#[ignore = "shows the results of both oracles and ours for given statements; needs both oracles"]
fn print_all_results() {
    let mut table = data::transition_days();
    if let Ok(seed) = std::env::var("OVERLAY_TABLE") {
        (table, _) = data::random_table(&table, parse_number(&seed));
    }
    let mut engine_under_test = EngineUnderTest::on_six_nodes(&table);
    let mut oracles = [SqlOracle::postgresql(), SqlOracle::duckdb()];
    oracles.iter_mut().for_each(|oracle| oracle.load(&table));
    for line in std::env::var("OVERLAY_SQL").expect("a statement in OVERLAY_SQL").lines() {
        let time_zone_and_sql = line.trim().strip_prefix("SET TIME ZONE '").and_then(|rest| rest.split_once("'; "));
        let (time_zone, sql) = time_zone_and_sql.unwrap_or(("UTC", line));
        let actual = engine_under_test.query_in_time_zone(time_zone, sql);
        println!("{line}\n    Overlay: {}", summarize(&actual));
        for oracle in &mut oracles {
            let expected = oracle.query(time_zone, sql);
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

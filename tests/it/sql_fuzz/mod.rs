//! A machine that looks for wrong answers. From a seed it writes statements of every form, and five judges say what is
//! wrong with their answers:
//!
//! - [`checks::by_oracle`]: PostgreSQL for [`postgresql`] statements and DuckDB for [`duckdb`] ones, in a random session
//!   time zone, with the rows on six nodes;
//! - [`checks::Rules`]: the same statement planned with and without the optimizer rules that can be left out;
//! - [`checks::by_duckdb`]: DuckDB, which sees what is wrong however it is planned;
//! - [`checks::by_sum`]: a condition, its opposite and its NULLs add up, and so do days;
//! - [`checks::by_holders`]: `--local` beside one to six holders, with replicas, and again while one of them dies.
//!
//! A statement that fails is made small ([`shrink`]) before it is told.
//!
//! The other judges' statements are written so that both systems mean the same and there is one answer. So they have no division of whole
//! numbers (DuckDB gives a fraction) and no float cast to a whole number without `floor` (one rounds, one cuts); they
//! say where NULLs are sorted and order by all columns before a limit; they add up floats of few binary digits only,
//! which no order of adding changes; and the narrow whole numbers of the table are wide in DuckDB, as they are in our
//! expressions. `SIMILAR TO` is translated in `tests/ask_oracle.py`.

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
use checks::{Rules, by_duckdb, by_holders, by_oracle, by_sum};
use engine::{Local, Ours};
use oracles::SqlOracle;
use report::Report;
use results::Answer;

/// Statements of a run.
const STATEMENTS_MAX: u64 = 10_000;

/// Puts the statements of these seeds before all judges of the shared grammar; before DuckDB if it is there.
fn examine(seeds: impl Iterator<Item = u64>, with_duckdb: bool) -> Report {
    let days = data::days();
    let ours = Rc::new(Ours::new(&days));
    let engine = engine();
    let rules = Rules::new(Rc::clone(&ours), &engine.rules());
    let mut duckdb = with_duckdb.then(|| SqlOracle::duckdb_without_zones(&days));
    let (local, mut spread) = (Local::new(&days), Ours::new(&days));
    let checks = 5 + usize::from(with_duckdb);
    Report::of(seeds, checks, shrink_time(), &mut |seed, check, choices| match (check, &mut duckdb) {
        (0, _) => rules.judge(choices, 0),
        (1, _) => rules.judge(choices, 1 + seed as usize % (rules.count() - 1)),
        (2 | 3, _) => {
            let is_whole = spread.spread(&days, seed, check == 3);
            by_holders(choices, &local, &spread, is_whole)
        }
        (4, Some(duckdb)) => by_duckdb(choices, &ours, duckdb),
        _ => by_sum(choices, &ours),
    })
}

/// Runs each statement once on six nodes. DuckDB judges every fifth one, and PostgreSQL the others.
fn compare_with_oracles(seeds: impl Iterator<Item = u64>) -> Report {
    let days = data::transition_days();
    let (mut postgresql, mut duckdb) = (SqlOracle::postgresql(&days), SqlOracle::duckdb(&days));
    let mut ours = Ours::on_six_nodes(&days);
    Report::of(seeds, 1, shrink_time(), &mut |seed, _, choices| match seed % 5 {
        0 => by_oracle(&duckdb::statement(choices), &mut ours, &mut duckdb),
        _ => by_oracle(&postgresql::statement(choices), &mut ours, &mut postgresql),
    })
}

#[test]
fn no_optimizer_rule_and_no_holder_changes_an_answer_and_parts_add_up() {
    let report = examine(0..150, false);
    report.check();
    assert!(report.right > 620, "of 750 only {} could be judged", report.right);
}

#[test]
#[ignore = "asks 10,000 statements; needs a Python with duckdb"]
fn ten_thousand_statements() {
    let (report, count) = run(|seeds| examine(seeds, true));
    report.check();
    assert!(report.right * 2 > count, "of {count} only {} could be judged", report.right);
}

#[test]
#[ignore = "runs 10,000 statements; needs PostgreSQL and a Python with psycopg, duckdb and pytz"]
fn results_match_postgresql_and_duckdb() {
    let (report, count) = run(compare_with_oracles);
    report.check();
    // Some correlated subqueries and combinations of ordered aggregates are not supported.
    let unsupported = report.unsupported.len();
    assert!(unsupported <= 5 + count / 50, "{unsupported} of {count} statements are unsupported");
    assert!(report.right + 5 >= count * 9 / 10, "only {} of {count} statements were compared", report.right);
}

/// Divides a run among all cores, and returns its report and its number of statements.
///
/// `OVERLAY_SEED` is the seed of the run, 1 by default. `OVERLAY_STATEMENTS`, such as `37` or `0..500`, selects a part.
fn run(examine: fn(StepBy<Range<u64>>) -> Report) -> (Report, usize) {
    let run = std::env::var("OVERLAY_SEED").map_or(1, |seed| number(&seed));
    let asked = std::env::var("OVERLAY_STATEMENTS").unwrap_or_else(|_| format!("0..{STATEMENTS_MAX}"));
    let (first, end) = match asked.split_once("..") {
        Some((first, end)) => (number(first), number(end)),
        None => (number(&asked), number(&asked) + 1),
    };
    assert!(first < end && end <= STATEMENTS_MAX, "a run has the statements 0..{STATEMENTS_MAX}, not {asked}");
    let (seeds, count) = (run * STATEMENTS_MAX + first..run * STATEMENTS_MAX + end, (end - first) as usize);
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(count);
    let mut report = Report::default();
    std::thread::scope(|scope| {
        let start = |thread| {
            let seeds = (seeds.start + thread as u64..seeds.end).step_by(threads);
            scope.spawn(move || examine(seeds))
        };
        let running: Vec<_> = (0..threads).map(start).collect();
        running.into_iter().for_each(|one| report.add(one.join().expect("it reports")));
    });
    (report, count)
}

/// Returns the time for shrinking the failures of a run: `OVERLAY_SHRINK_S` seconds, 30 by default.
fn shrink_time() -> Duration {
    Duration::from_secs(std::env::var("OVERLAY_SHRINK_S").map_or(30, |seconds| number(&seconds)))
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("not a number: {text}"))
}

/// `OVERLAY_SQL` has one statement per line, each optionally preceded by `SET TIME ZONE 'name'; ` as in a report.
#[test]
#[ignore = "shows the results of both oracles and ours for given statements; needs both oracles"]
fn all_answers() {
    let days = data::transition_days();
    let (mut ours, mut oracles) = (Ours::on_six_nodes(&days), [SqlOracle::postgresql(&days), SqlOracle::duckdb(&days)]);
    for line in std::env::var("OVERLAY_SQL").expect("a statement in OVERLAY_SQL").lines() {
        let zoned = line.trim().strip_prefix("SET TIME ZONE '").and_then(|rest| rest.split_once("'; "));
        let (zone, sql) = zoned.unwrap_or(("UTC", line));
        let given = ours.answer_in(zone, sql);
        println!("{line}\n    Overlay: {}", shown(&given));
        for oracle in &mut oracles {
            let right = oracle.answer(zone, sql);
            println!("    {}: {}", oracle.name, shown(&right));
            if let (Ok(right), Ok(given)) = (right, &given) {
                let difference = right.difference(given, sql.to_uppercase().contains("ORDER BY"));
                println!("        {}", difference.as_deref().unwrap_or("no difference"));
            }
        }
    }
}

fn shown(answer: &Result<Answer, String>) -> String {
    match answer {
        Ok(answer) => format!("{} rows {:?}", answer.rows.len(), &answer.rows[..answer.rows.len().min(3)]),
        Err(error) => error.clone(),
    }
}

//! A machine that looks for wrong answers. From a seed it writes statements of every form, and four judges say what is
//! wrong with their answers:
//!
//! - [`judges::Rules`]: the same statement planned with and without the optimizer rules that can be left out;
//! - [`judges::by_duckdb`]: DuckDB, which sees what is wrong however it is planned;
//! - [`judges::by_sum`]: a condition, its opposite and its NULLs add up, and so do days;
//! - [`judges::by_holders`]: `--local` beside one to six holders, with replicas, and again while one of them dies.
//!
//! A statement that fails is made small ([`shrink`]) before it is told.
//!
//! Statements are written so that both systems mean the same and there is one answer. So they have no division of whole
//! numbers (DuckDB gives a fraction) and no float cast to a whole number without `floor` (one rounds, one cuts); they
//! say where NULLs are sorted and order by all columns before a limit; they add up floats of few binary digits only,
//! which no order of adding changes; and the narrow whole numbers of the table are wide in DuckDB, as they are in our
//! expressions. `SIMILAR TO` is translated in `tests/ask_duckdb.py`.

mod aggregates;
mod answers;
mod choices;
mod conditions;
mod data;
mod duckdb;
mod judges;
mod kinds;
mod ours;
mod queries;
mod report;
mod selects;
mod shrink;
mod sources;
mod spread;
mod stored;
mod subqueries;
mod sums;
mod values;
mod windows;

use std::rc::Rc;

use answers::Answer;
use duckdb::DuckDb;
use judges::{Rules, by_duckdb, by_holders, by_sum};
use ours::{Local, Ours};
use report::Report;

use crate::scan_paths::engine;

/// Statements of a run.
const STATEMENTS_MAX: u64 = 10_000;

/// Puts the statements of these seeds before all judges; before DuckDB if it is there.
fn examine(seeds: impl Iterator<Item = u64>, with_duckdb: bool) -> Report {
    let days = data::days();
    let ours = Rc::new(Ours::new(&days));
    let engine = engine();
    let rules = Rules::new(Rc::clone(&ours), &engine.rules());
    let mut duckdb = with_duckdb.then(|| DuckDb::start(&days));
    let (mut report, mut spread) = (Report::default(), Ours::new(&days));
    let local = Local::new(&days);
    for seed in seeds {
        if let Some(duckdb) = &mut duckdb {
            report.take(seed, &mut |choices| by_duckdb(choices, &ours, duckdb));
        }
        let alone = 1 + seed as usize % (rules.count() - 1);
        report.take(seed, &mut |choices| rules.judge(choices, 0));
        report.take(seed, &mut |choices| rules.judge(choices, alone));
        for loses_one in [false, true] {
            report.take(seed, &mut |choices| {
                let is_whole = spread.spread(&days, seed, loses_one);
                by_holders(choices, &local, &spread, is_whole)
            });
        }
        report.take(seed, &mut |choices| by_sum(choices, &ours));
    }
    report
}

#[test]
fn no_optimizer_rule_and_no_holder_changes_an_answer_and_parts_add_up() {
    let report = examine(0..150, false);
    report.check();
    assert!(report.right > 620, "of 750 only {} could be judged", report.right);
}

/// `OVERLAY_SEED` is the seed of the run, 1 if not given. `OVERLAY_STATEMENTS`, such as `37` or `0..500`, are those of
/// it that are asked.
#[test]
#[ignore = "asks 10,000 statements; needs a Python with duckdb"]
fn ten_thousand_statements() {
    let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("not a number: {text}"));
    let run = std::env::var("OVERLAY_SEED").map_or(1, |seed| number(&seed));
    let asked = std::env::var("OVERLAY_STATEMENTS").unwrap_or_else(|_| format!("0..{STATEMENTS_MAX}"));
    let (first, end) = match asked.split_once("..") {
        Some((first, end)) => (number(first), number(end)),
        None => (number(&asked), number(&asked) + 1),
    };
    assert!(first < end && end <= STATEMENTS_MAX, "a run has the statements 0..{STATEMENTS_MAX}, not {asked}");
    let seeds = run * STATEMENTS_MAX + first..run * STATEMENTS_MAX + end;
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let mut report = Report::default();
    std::thread::scope(|scope| {
        let start = |thread| {
            let seeds = seeds.clone().skip(thread).step_by(threads);
            scope.spawn(move || examine(seeds, true))
        };
        let running: Vec<_> = (0..threads).map(start).collect();
        running.into_iter().for_each(|one| report.add(one.join().expect("it reports")));
    });
    report.check();
    assert!(report.right as u64 * 2 > end - first, "of {} only {} could be judged", end - first, report.right);
}

/// For looking closer: `OVERLAY_SQL` is a statement, or several in lines.
#[test]
#[ignore = "shows what DuckDB and we answer to a given statement; needs a Python with duckdb"]
fn both_answers() {
    let days = data::days();
    let (ours, mut duckdb) = (Ours::new(&days), DuckDb::start(&days));
    for sql in std::env::var("OVERLAY_SQL").expect("a statement in OVERLAY_SQL").lines() {
        let (right, given) = (duckdb.answer(sql), ours.answer(sql));
        let difference = match (&right, &given) {
            (Ok(right), Ok(given)) => right.difference(given, sql.to_uppercase().contains("ORDER BY")),
            _ => None,
        };
        println!("{sql}\n    DuckDB {}\n    ours   {}", shown(right.as_ref()), shown(given.as_deref()));
        println!("    {}", difference.as_deref().unwrap_or("no difference"));
    }
}

fn shown(answer: Result<&Answer, &String>) -> String {
    match answer {
        Ok(answer) => format!("{} rows {:?}", answer.rows.len(), &answer.rows[..answer.rows.len().min(3)]),
        Err(error) => error.clone(),
    }
}

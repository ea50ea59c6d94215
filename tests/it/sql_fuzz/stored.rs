//! DuckDB's answers to 300 statements, kept so that no Python is needed: a line for each, with the seed that makes the
//! statement again.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use super::choices::Choices;
use super::data::{days, to_csv};
use super::engine::Ours;
use super::oracles::SqlOracle;
use super::queries::statement;
use super::results::Answer;

const STATEMENTS: usize = 300;
const ANEW: &str = "if what is generated was changed, make the answers anew: \
     OVERLAY_PYTHON=PYTHON cargo test --test it generated::stored::make -- --ignored";

/// What is kept of an answer.
fn line(seed: u64, sql: &str, answer: &Answer, in_order: bool) -> String {
    let statement = xxh3_64(sql.as_bytes()) >> 32;
    format!("{seed} {statement:08x} {} {:016x}", answer.rows.len(), answer.digest(in_order))
}

fn file() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/sql_fuzz/expected.txt")
}

fn digest_of_rows() -> String {
    format!("rows {:016x}", xxh3_64(to_csv(&days()).as_bytes()))
}

#[test]
fn answers_are_those_that_duckdb_gave() {
    let ours = Ours::new(&days());
    let stored = std::fs::read_to_string(file()).expect("it is kept with the source");
    let mut lines = stored.lines();
    assert_eq!(lines.next(), Some(digest_of_rows().as_str()), "the rows are others; {ANEW}");
    let (mut asked, mut wrong) = (0, Vec::new());
    for expected in lines {
        let seed: u64 = expected.split(' ').next().and_then(|seed| seed.parse().ok()).expect("a seed comes first");
        let made = statement(&mut Choices::seeded(seed));
        let given = match ours.answer(&made.sql) {
            Ok(answer) => line(seed, &made.sql, &answer, made.in_order),
            Err(error) => error,
        };
        if given != expected {
            wrong.push(format!("{}\n    {expected} is right\n    {given}", made.sql));
        }
        asked += 1;
    }
    assert_eq!(asked, STATEMENTS);
    let count = wrong.len();
    assert!(wrong.is_empty(), "{count} answers differ from DuckDB's; {ANEW}\n{}", wrong.join("\n"));
}

#[test]
#[ignore = "writes DuckDB's answers into the source; needs a Python with duckdb"]
fn make() {
    let days = days();
    let mut duckdb = SqlOracle::duckdb_without_zones(&days);
    let mut text = digest_of_rows() + "\n";
    let answered = (0..).filter_map(|seed| {
        let made = statement(&mut Choices::seeded(seed));
        let answer = duckdb.answer(made.zone, &made.sql).ok()?.without_time_types();
        Some(line(seed, &made.sql, &answer, made.in_order))
    });
    for line in answered.take(STATEMENTS) {
        writeln!(text, "{line}").expect("a text takes it");
    }
    std::fs::write(file(), text).expect("written");
}

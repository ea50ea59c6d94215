//! Compares with DuckDB's stored results for 300 statements, so that Python is not needed. Each line of `expected.txt`
//! has the seed that regenerates its statement.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use super::choices::Choices;
use super::data::{days, to_csv};
use super::engine::EngineUnderTest;
use super::oracles::SqlOracle;
use super::queries::statement;
use super::results::ComparableResult;

const STATEMENT_COUNT: usize = 300;
const REGENERATE_HINT: &str = "if the generator has changed, regenerate the results: OVERLAY_PYTHON=PYTHON cargo test --test it \
     sql_fuzz::stored::regenerate -- --ignored";

/// Formats the stored line: seed, statement hash, row count and result digest.
fn format_line(seed: u64, sql: &str, result: &ComparableResult, in_order: bool) -> String {
    let statement_hash = xxh3_64(sql.as_bytes()) >> 32;
    format!("{seed} {statement_hash:08x} {} {:016x}", result.rows.len(), result.digest(in_order))
}

fn expected_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/sql_fuzz/expected.txt")
}

fn test_data_digest() -> String {
    format!("rows {:016x}", xxh3_64(to_csv(&days()).as_bytes()))
}

#[test]
#[ignore = "long"]
fn results_match_stored_duckdb_results() {
    let engine = EngineUnderTest::new(&days());
    let stored = std::fs::read_to_string(expected_path()).expect("expected.txt is in the repository");
    let mut lines = stored.lines();
    assert_eq!(lines.next(), Some(test_data_digest().as_str()), "the test data has changed; {REGENERATE_HINT}");
    let mut checked = 0;
    let mut mismatches = Vec::new();
    for expected in lines {
        let seed: u64 = expected.split(' ').next().and_then(|seed| seed.parse().ok()).expect("a seed comes first");
        let generated = statement(&mut Choices::seeded(seed));
        let actual = match engine.query(&generated.sql) {
            Ok(result) => format_line(seed, &generated.sql, &result, generated.is_ordered),
            Err(error) => error,
        };
        if actual != expected {
            mismatches.push(format!("{}\n    expected {expected}\n    got      {actual}", generated.sql));
        }
        checked += 1;
    }
    assert_eq!(checked, STATEMENT_COUNT);
    let count = mismatches.len();
    assert!(
        mismatches.is_empty(),
        "{count} results differ from DuckDB's; {REGENERATE_HINT}\n{}",
        mismatches.join("\n")
    );
}

#[test]
#[ignore = "rewrites expected.txt with DuckDB's results; needs a Python with duckdb"]
fn regenerate() {
    let mut duckdb = SqlOracle::duckdb_without_time_zones();
    duckdb.load(&days());
    let mut text = test_data_digest() + "\n";
    let lines = (0..).filter_map(|seed| {
        let generated = statement(&mut Choices::seeded(seed));
        let result = duckdb.query(generated.time_zone, &generated.sql).ok()?.without_time_types();
        Some(format_line(seed, &generated.sql, &result, generated.is_ordered))
    });
    for line in lines.take(STATEMENT_COUNT) {
        writeln!(text, "{line}").expect("writing to a string cannot fail");
    }
    std::fs::write(expected_path(), text).expect("the write succeeds");
}

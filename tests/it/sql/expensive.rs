//! Short statements that would exhaust the machine are rejected with an explanation before they can do so.

use std::process::Command;

use datafusion::sql::sqlparser::keywords::ALL_KEYWORDS;
use overlay_engine::message::ScanPath;
use overlay_engine::planning::sql_policy::parse;
use overlay_engine::planning::sql_rejection::{SQL_BYTES_MAX, SQL_OPERATORS_MAX};
use overlay_ingest::observations;

use crate::engine::scan_paths::SingleNodeFixture;

/// Builds a chain of `levels` CTEs, each of which refers to the previous one twice.
fn chain(levels: usize, first: &str, each: &str) -> String {
    let next = |level: usize| each.replace("PREVIOUS", &format!("c{}", level - 1));
    let tables = (1..=levels).map(|level| format!(", c{level} AS ({})", next(level)));
    format!("WITH c0 AS ({first}){} SELECT count(*) FROM c{levels} WHERE x > 0", tables.collect::<String>())
}

#[tokio::test]
async fn rejects_short_statements_that_expand_hugely() {
    let node = SingleNodeFixture::new(1);
    let sums = "SELECT aqi AS x FROM observations";
    let texts = "SELECT site_name AS x FROM observations";
    let long = "x".repeat(60_000);
    let thousand = "(SELECT site_name AS x FROM observations ORDER BY utc LIMIT 1000)";
    let cube = |count: usize| {
        let columns = ["aqi", "utc", "parameter", "unit", "category", "agency", "site_name"];
        format!("SELECT count(*) FROM observations GROUP BY CUBE ({})", columns[..count].join(", "))
    };
    for (sql, pattern) in [
        (chain(5, sums, "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x GROUP BY a.x"), ""),
        (
            chain(7, sums, "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x GROUP BY a.x"),
            "references 128 tables",
        ),
        (chain(6, "SELECT 1 AS x", "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x"), ""),
        (chain(7, "SELECT 1 AS x", "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x"), "references 128 tables"),
        (
            format!(
                "SELECT {}aqi > 1{} FROM observations LIMIT 1",
                "(".repeat(5),
                ") BETWEEN false AND true".repeat(5)
            ),
            "",
        ),
        (
            format!(
                "SELECT {}aqi > 1{} FROM observations LIMIT 1",
                "(".repeat(14),
                ") BETWEEN false AND true".repeat(14)
            ),
            "would be duplicated",
        ),
        (chain(60, sums, "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x GROUP BY a.x"), "tables after WITH"),
        (chain(5, sums, "SELECT x - x + 1 AS x FROM PREVIOUS"), ""),
        (chain(30, sums, "SELECT x - x + 1 AS x FROM PREVIOUS"), "too complex after its subqueries are inlined"),
        (chain(3, texts, "SELECT x || x AS x FROM PREVIOUS").replace("x > 0", "length(x) > 0"), ""),
        (
            chain(30, texts, "SELECT x || x AS x FROM PREVIOUS").replace("x > 0", "length(x) > 0"),
            "too complex after its subqueries are inlined",
        ),
        (cube(6), ""),
        (cube(7), "has 128 grouping sets"),
        (format!("SELECT max(length(replace(site_name, '', '{}'))) FROM observations", "x".repeat(30)), ""),
        (
            format!("SELECT max(length(replace(site_name, '', '{}'))) FROM observations", "x".repeat(60_000)),
            "replace could produce",
        ),
        (
            format!("SELECT length(replace('{0}', 'x', '{0}'))", "x".repeat(20_000)),
            "replace could produce 400040001 bytes",
        ),
        (format!("SELECT length('{0}' || '{0}')", "x".repeat(30_000)), ""),
        // In a filter, the limit applies per row, regardless of the batch size.
        (
            format!(
                "SELECT count(*) FROM observations WHERE length(replace(site_name, '', '{}')) > 5",
                "x".repeat(15_000)
            ),
            "",
        ),
        // Functions that the planner or optimizer substitutes for the written ones.
        (format!("SELECT max(length(concat(x, '{long}', 'y'))) FROM {thousand}"), "concat could produce"),
        (format!("SELECT max(length(concat_ws('', x, '{long}', 'y'))) FROM {thousand}"), "concat could produce"),
        (format!("SELECT max(length(OVERLAY(x PLACING '{long}' FROM 1))) FROM {thousand}"), "overlay could produce"),
    ] {
        match (node.query(&sql, ScanPath::Any).await, pattern) {
            (Ok(_), "") => {}
            (Err(refused), words) if !words.is_empty() && refused.contains(words) => {}
            (answer, _) => panic!("{sql:.300}: expected {pattern:?}, got {answer:?}"),
        }
    }
}

/// Builds a statement that repeats `word` `times` times in a position where it may nest.
fn shape(shape: usize, word: &str, times: usize) -> String {
    let repeated = |each: &str| each.repeat(times);
    match shape {
        0 => format!("{}1", repeated(&format!("{word} "))),
        1 => format!("SELECT {}1", repeated(&format!("{word} "))),
        2 => format!("SELECT a{} FROM t", repeated(&format!(" {word} a"))),
        3 => format!("SELECT a FROM t{}", repeated(&format!(" {word} t"))),
        4 => format!("SELECT a FROM t WHERE {}a", repeated(&format!("a {word} "))),
        _ => format!("{}SELECT 1", repeated(&format!("{word} SELECT "))),
    }
}

/// The SQL policy limits nesting, and the parser has enough stack for that limit, so no keyword in any position can
/// crash the process.
#[test]
fn no_keyword_overflows_parser_stack() {
    let child = ["sql::expensive::parse_every_keyword_in_every_position", "--exact", "--ignored", "--nocapture"];
    let output = Command::new(std::env::current_exe().expect("the test binary's path"))
        .args(child)
        .output()
        .expect("the child process starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}: {printed}{}", output.status, String::from_utf8_lossy(&output.stderr));
    assert!(printed.contains("1 passed"), "{printed}");
}

#[test]
#[ignore = "runs in a child process, which it might crash"]
fn parse_every_keyword_in_every_position() {
    let is_counted =
        |sql: &str| parse(sql, &observations()).is_err_and(|error| error.to_string().contains("operators"));
    let (mut counted, mut plain) = (0, 0);
    for word in ALL_KEYWORDS {
        for shape_index in 0..6 {
            // Repeat the keyword as often as the policy allows.
            if is_counted(&shape(shape_index, word, SQL_OPERATORS_MAX + 1)) {
                counted += 1;
                let _ = parse(&shape(shape_index, word, SQL_OPERATORS_MAX), &observations());
            } else {
                plain += 1;
                let each = shape(shape_index, word, 2).len() - shape(shape_index, word, 1).len();
                let _ = parse(&shape(shape_index, word, (SQL_BYTES_MAX - 100) / each), &observations());
            }
        }
    }
    println!("{counted} counted, {plain} not");
    assert!(counted > 5 * ALL_KEYWORDS.len() && plain > 0);
}

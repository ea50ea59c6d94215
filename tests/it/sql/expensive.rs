//! Short statements that would exhaust the machine are rejected with an explanation before they can do so.

use std::process::Command;

use datafusion::sql::sqlparser::keywords::ALL_KEYWORDS;
use overlay_engine::message::ScanPath;
use overlay_sql::policy::parse;
use overlay_sql::rejection::{SQL_BYTES_MAX, SQL_OPERATORS_MAX};

use crate::engine::scan_paths::SingleNodeFixture;

/// Builds a chain of `levels` CTEs, each of which refers to the previous one twice.
fn cte_chain(levels: usize, base_query: &str, step_query: &str) -> String {
    let next = |level: usize| step_query.replace("PREVIOUS", &format!("c{}", level - 1));
    let tables = (1..=levels).map(|level| format!(", c{level} AS ({})", next(level)));
    format!("WITH c0 AS ({base_query}){} SELECT count(*) FROM c{levels} WHERE x > 0", tables.collect::<String>())
}

/// Each case is a statement and a fragment of its expected error. An empty fragment means that it must succeed.
#[tokio::test]
async fn rejects_short_statements_that_expand_hugely() {
    let node = SingleNodeFixture::new(1);
    let numbers_query = "SELECT aqi AS x FROM observations";
    let strings_query = "SELECT site_name AS x FROM observations";
    let long_string = "x".repeat(60_000);
    let thousand_rows = "(SELECT site_name AS x FROM observations ORDER BY utc LIMIT 1000)";
    let cube = |count: usize| {
        let columns = ["aqi", "utc", "parameter", "unit", "category", "agency", "site_name"];
        format!("SELECT count(*) FROM observations GROUP BY CUBE ({})", columns[..count].join(", "))
    };
    for (sql, pattern) in [
        (cte_chain(5, numbers_query, "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x GROUP BY a.x"), ""),
        (
            cte_chain(7, numbers_query, "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x GROUP BY a.x"),
            "references 128 tables",
        ),
        (cte_chain(6, "SELECT 1 AS x", "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x"), ""),
        (
            cte_chain(7, "SELECT 1 AS x", "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x"),
            "references 128 tables",
        ),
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
        (
            cte_chain(60, numbers_query, "SELECT a.x FROM PREVIOUS a JOIN PREVIOUS b ON a.x = b.x GROUP BY a.x"),
            "tables after WITH",
        ),
        (cte_chain(5, numbers_query, "SELECT x - x + 1 AS x FROM PREVIOUS"), ""),
        (
            cte_chain(30, numbers_query, "SELECT x - x + 1 AS x FROM PREVIOUS"),
            "too complex after its subqueries are inlined",
        ),
        (cte_chain(3, strings_query, "SELECT x || x AS x FROM PREVIOUS").replace("x > 0", "length(x) > 0"), ""),
        (
            cte_chain(30, strings_query, "SELECT x || x AS x FROM PREVIOUS").replace("x > 0", "length(x) > 0"),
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
        // The limit also applies to functions that the planner or optimizer substitutes for those in the statement.
        (format!("SELECT max(length(concat(x, '{long_string}', 'y'))) FROM {thousand_rows}"), "concat could produce"),
        (
            format!("SELECT max(length(concat_ws('', x, '{long_string}', 'y'))) FROM {thousand_rows}"),
            "concat could produce",
        ),
        (
            format!("SELECT max(length(OVERLAY(x PLACING '{long_string}' FROM 1))) FROM {thousand_rows}"),
            "overlay could produce",
        ),
    ] {
        match (node.query(&sql, ScanPath::Any).await, pattern) {
            (Ok(_), "") => {}
            (Err(error), fragment) if !fragment.is_empty() && error.contains(fragment) => {}
            (outcome, _) => panic!("{sql:.300}: expected {pattern:?}, got {outcome:?}"),
        }
    }
}

/// Builds a statement that repeats `keyword` `times` times. `shape`, from 0 to 5, selects where in the statement.
fn nested_statement(shape: usize, keyword: &str, times: usize) -> String {
    let repeated = |fragment: &str| fragment.repeat(times);
    match shape {
        0 => format!("{}1", repeated(&format!("{keyword} "))),
        1 => format!("SELECT {}1", repeated(&format!("{keyword} "))),
        2 => format!("SELECT a{} FROM t", repeated(&format!(" {keyword} a"))),
        3 => format!("SELECT a FROM t{}", repeated(&format!(" {keyword} t"))),
        4 => format!("SELECT a FROM t WHERE {}a", repeated(&format!("a {keyword} "))),
        _ => format!("{}SELECT 1", repeated(&format!("{keyword} SELECT "))),
    }
}

/// The SQL policy limits nesting, and the parser has enough stack for that limit, so no keyword in any position can
/// crash the process.
#[test]
#[ignore = "parses thousands of statements of the maximum size"]
fn no_keyword_overflows_parser_stack() {
    let child_arguments =
        ["sql::expensive::parse_every_keyword_in_every_position", "--exact", "--ignored", "--nocapture"];
    let output = Command::new(std::env::current_exe().expect("the test binary's path"))
        .args(child_arguments)
        .output()
        .expect("the child process starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}: {stdout}{}", output.status, String::from_utf8_lossy(&output.stderr));
    assert!(stdout.contains("1 passed"), "{stdout}");
}

#[test]
#[ignore = "runs in a child process, which it might crash"]
fn parse_every_keyword_in_every_position() {
    let hits_operator_limit = |sql: &str| parse(sql, &[]).is_err_and(|error| error.to_string().contains("operators"));
    let mut limited_count = 0;
    let mut unlimited_count = 0;
    for keyword in ALL_KEYWORDS {
        for shape_index in 0..6 {
            // Repeat the keyword as often as the policy allows.
            if hits_operator_limit(&nested_statement(shape_index, keyword, SQL_OPERATORS_MAX + 1)) {
                limited_count += 1;
                let _ = parse(&nested_statement(shape_index, keyword, SQL_OPERATORS_MAX), &[]);
            } else {
                unlimited_count += 1;
                let bytes_per_repeat =
                    nested_statement(shape_index, keyword, 2).len() - nested_statement(shape_index, keyword, 1).len();
                let _ = parse(&nested_statement(shape_index, keyword, (SQL_BYTES_MAX - 100) / bytes_per_repeat), &[]);
            }
        }
    }
    println!("{limited_count} statements hit the operator limit, {unlimited_count} do not");
    assert!(limited_count > 5 * ALL_KEYWORDS.len() && unlimited_count > 0);
}

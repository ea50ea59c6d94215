//! Generates a column whose rows come from different numeric types, and a statement that depends on its fractions.
//!
//! The other generators keep integers and floats apart. The values here are small multiples of a quarter, so they are
//! exact in whichever common type a system chooses.

use super::choices::Choices;
use super::queries::Statement;

const INTEGER_TYPES: [&str; 3] = ["INTEGER", "SMALLINT", "BIGINT"];
const FRACTIONAL_TYPES: [&str; 3] = ["DOUBLE PRECISION", "REAL", "NUMERIC(8, 2)"];

/// The column `n` has the numbers from 0 to 11.
const ROWS: &str = "(SELECT DISTINCT abs(aqi % 12) AS n FROM observations WHERE aqi IS NOT NULL) AS t";

pub fn statement(choices: &mut Choices) -> Statement {
    let rows = mixed_rows(choices);
    let select = choices.pick(&[
        "SELECT v, rank() OVER (ORDER BY v) FROM m",
        "SELECT v, dense_rank() OVER (ORDER BY v + 1 DESC) FROM m",
        "SELECT v, count(*) OVER (ORDER BY v RANGE 1 PRECEDING) FROM m",
        "SELECT v, count(*) OVER (PARTITION BY v) FROM m",
        "SELECT v, lag(v, 1, 0) OVER (ORDER BY v) FROM m",
        "SELECT v, v / 2, v * 3, floor(v) FROM m",
        "SELECT v, v > '1.25', v IN (1, 1.5) FROM m",
        "SELECT min(v), sum(v), count(DISTINCT v) FROM m",
        "SELECT k, (SELECT v FROM m WHERE v <= k ORDER BY v DESC LIMIT 1) FROM (VALUES (1::int), (2::int)) AS u(k)",
    ]);
    Statement::new("mixed numbers", "UTC", format!("WITH m AS ({rows}) {select}"))
}

/// Generates a query with one column, `v`.
fn mixed_rows(choices: &mut Choices) -> String {
    let mut first = format!("CAST(n AS {})", choices.pick(&INTEGER_TYPES));
    let mut second = format!("CAST(n * 0.25 AS {})", choices.pick(&FRACTIONAL_TYPES));
    if choices.one_in(3) {
        std::mem::swap(&mut first, &mut second);
    }
    let value = match choices.below(5) {
        0 => format!("CASE WHEN n < 3 THEN {first} ELSE {second} END"),
        1 => format!("coalesce(CASE WHEN n < 3 THEN {first} END, {second})"),
        2 => format!("least({first}, {second})"),
        _ => {
            let operator = choices.pick(&["UNION ALL", "UNION"]);
            return format!("SELECT {first} AS v FROM {ROWS} {operator} SELECT {second} FROM {ROWS}");
        }
    };
    format!("SELECT {value} AS v FROM {ROWS}")
}

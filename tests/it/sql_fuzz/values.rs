//! Generates expressions of a given kind.

use super::choices::Choices;
use super::conditions::condition;
use super::scope::{Column, Kind};
use super::times;

/// Generates an expression that is safe next to any operator: a column, a literal, a call or a parenthesized
/// expression.
pub fn value(choices: &mut Choices, scope: &[Column], kind: Kind, depth: usize) -> String {
    choices.part(|choices| {
        if depth == 0 || choices.below(5) < 3 {
            return simple_value(choices, scope, kind);
        }
        if choices.one_in(3) {
            generic_expression(choices, scope, kind, depth - 1)
        } else {
            typed_expression(choices, scope, kind, depth - 1)
        }
    })
}

/// Generates a column of this kind, or derives a value from another column if there is none. Occasionally generates a
/// literal.
pub fn simple_value(choices: &mut Choices, scope: &[Column], kind: Kind) -> String {
    let candidates: Vec<&Column> = scope.iter().filter(|column| column.kind == kind).collect();
    if choices.one_in(10) {
        return literal(choices, kind);
    }
    if !candidates.is_empty() {
        return candidates[choices.below(candidates.len())].text.clone();
    }
    let mut first_of_kind = |kind: Kind| {
        let other = scope.iter().find(|column| column.kind == kind);
        other.map_or_else(|| literal(choices, kind), |column| column.text.clone())
    };
    match kind {
        Kind::Date => format!("CAST({} AS DATE)", first_of_kind(Kind::Time)),
        Kind::Boolean => format!("({} > 50)", first_of_kind(Kind::Integer)),
        Kind::Interval => format!("({} - TIMESTAMP '2020-08-30 09:00:00')", first_of_kind(Kind::Time)),
        Kind::InexactFloat => format!("({} / 3.0)", first_of_kind(Kind::ExactFloat)),
        _ => literal(choices, kind),
    }
}

pub fn literal(choices: &mut Choices, kind: Kind) -> String {
    let text = match kind {
        Kind::Time if choices.is_postgresql => return times::timestamp_literal(choices),
        Kind::Date if choices.is_postgresql => return times::date_literal(choices),
        Kind::Integer => choices.pick(&["0", "1", "-1", "2", "50", "100", "127", "128", "300", "32767", "40000"]),
        Kind::ExactFloat | Kind::InexactFloat => {
            choices.pick(&["0.0", "-0.0", "1.5", "-0.25", "35.5", "0", "2.0", "-7"])
        }
        Kind::Text => {
            choices.pick(&["'CO'", "'PM2.5'", "''", "'NO2'", "'reno'", "'O''Neil'", "'Reno '", "'x'", "'S_1'"])
        }
        Kind::Boolean => choices.pick(&["TRUE", "FALSE", "CAST(NULL AS BOOLEAN)"]),
        Kind::Time => choices.pick(&[
            "TIMESTAMP '2020-08-31 00:00:00'",
            "TIMESTAMP '2020-08-31 09:00:00'",
            "TIMESTAMP '2020-09-01 23:00:00'",
            "TIMESTAMP '1969-12-31 23:59:59'",
        ]),
        Kind::Date => choices.pick(&["DATE '2020-08-31'", "DATE '2020-09-01'", "DATE '2020-02-29'"]),
        Kind::Interval => choices.pick(&[
            "INTERVAL '1 day'",
            "INTERVAL '24 hours'",
            "INTERVAL '25 hours'",
            "INTERVAL '0 hours'",
            "INTERVAL '-1 hour'",
            "INTERVAL '90 minutes'",
            "INTERVAL '1 day 6 hours'",
            "INTERVAL '2 days'",
        ]),
    };
    text.to_owned()
}

/// Generates an expression form that exists for every kind. Its conditions have no subqueries, which cannot be planned
/// outside WHERE.
fn generic_expression(choices: &mut Choices, scope: &[Column], kind: Kind, depth: usize) -> String {
    let first = value(choices, scope, kind, depth);
    let second = value(choices, scope, kind, depth);
    match choices.below(6) {
        0 => format!("coalesce({first}, {second})"),
        1 => format!("nullif({first}, {second})"),
        2 => format!("CASE WHEN {} THEN {first} ELSE {second} END", condition(choices, scope, 0)),
        3 => format!("CASE WHEN {} THEN {first} END", condition(choices, scope, 0)),
        4 => {
            let operand_kind = choices.pick(&[&Kind::Integer, &Kind::ExactFloat, &Kind::Text]);
            let operand = simple_value(choices, scope, *operand_kind);
            let whens = choices.list(1, 3, |choices| (literal(choices, *operand_kind), value(choices, scope, kind, 0)));
            let whens: String = whens.iter().map(|(when, then)| format!(" WHEN {when} THEN {then}")).collect();
            format!("CASE {operand}{whens} ELSE {first} END")
        }
        _ if matches!(kind, Kind::Interval | Kind::Boolean) => format!("coalesce({first}, {second})"),
        _ => format!("{}({first}, {second})", choices.pick(&["greatest", "least"])),
    }
}

/// Generates an expression that is specific to this kind.
fn typed_expression(choices: &mut Choices, scope: &[Column], kind: Kind, depth: usize) -> String {
    if choices.is_postgresql
        && (matches!(kind, Kind::Time | Kind::Date) || choices.one_in(3))
        && let Some(expression) = times::expression(choices, scope, kind, depth)
    {
        return expression;
    }
    let mut operand = |kind: Kind, choices: &mut Choices| value(choices, scope, kind, depth);
    match kind {
        Kind::Integer => integer_expression(choices, &mut operand),
        Kind::ExactFloat => {
            let first = operand(kind, choices);
            let second = operand(kind, choices);
            match choices.below(7) {
                0..3 => format!("({first} {} {second})", choices.pick(&["+", "-"])),
                3 => format!("({first} * {})", literal(choices, Kind::Integer)),
                4 => format!("CAST({} AS DOUBLE PRECISION)", operand(Kind::Integer, choices)),
                5 => format!("(- {first})"),
                // PostgreSQL rounds a double half to even; DuckDB and Overlay round it away from zero.
                _ if choices.is_postgresql => format!("{}({first})", choices.pick(&["abs", "ceil", "floor"])),
                _ => format!("{}({first})", choices.pick(&["abs", "ceil", "floor", "round"])),
            }
        }
        Kind::InexactFloat => {
            let first = operand(Kind::ExactFloat, choices);
            let second = operand(Kind::ExactFloat, choices);
            match choices.below(4) {
                0 => format!("({first} / NULLIF({second}, 0))"),
                1 => format!("sqrt(abs({first}))"),
                2 => format!("ln(abs({first}) + 1)"),
                _ => format!("(({first} + 0.1) * {second})"),
            }
        }
        Kind::Text => text_expression(choices, &mut operand),
        Kind::Boolean => format!("({})", condition(choices, scope, 0)),
        Kind::Time => match choices.below(4) {
            0 | 1 => {
                format!("({} {} {})", operand(kind, choices), choices.pick(&["+", "-"]), interval_literal(choices))
            }
            2 => format!(
                "date_trunc('{}', {})",
                choices.pick(&["day", "hour", "month", "week", "year"]),
                operand(kind, choices)
            ),
            _ => format!(
                "({} {} {})",
                operand(Kind::Date, choices),
                choices.pick(&["+", "-"]),
                interval_literal(choices)
            ),
        },
        Kind::Date => match choices.below(4) {
            0..3 => format!("CAST({} AS DATE)", operand(Kind::Time, choices)),
            _ => format!(
                "({} {} {})",
                operand(kind, choices),
                choices.pick(&["+", "-"]),
                choices.pick(&["1", "2", "30"])
            ),
        },
        Kind::Interval => format!("({} - {})", operand(Kind::Time, choices), operand(Kind::Time, choices)),
    }
}

fn integer_expression(choices: &mut Choices, operand: &mut dyn FnMut(Kind, &mut Choices) -> String) -> String {
    let first = operand(Kind::Integer, choices);
    match choices.below(14) {
        0..3 => format!("({first} {} {})", choices.pick(&["+", "-", "*"]), operand(Kind::Integer, choices)),
        3 => format!("({first} % {})", choices.pick(&["2", "7", "100"])),
        4 => format!("(- {first})"),
        5 => format!("abs({first})"),
        6 => format!("length({})", operand(Kind::Text, choices)),
        7 => {
            format!(
                "CAST(extract({} FROM {}) AS BIGINT)",
                choices.pick(&["hour", "day", "month", "dow", "doy"]),
                operand(Kind::Time, choices)
            )
        }
        8 => format!(
            "CAST(extract({} FROM {}) AS BIGINT)",
            choices.pick(&["day", "year", "week"]),
            operand(Kind::Date, choices)
        ),
        9 => format!("({} - {})", operand(Kind::Date, choices), operand(Kind::Date, choices)),
        10 => format!("CAST({} AS INTEGER)", operand(Kind::Boolean, choices)),
        11 => format!("({first} {})", choices.pick(&["& 6", "| 8"])),
        12 => format!("strpos({}, {})", operand(Kind::Text, choices), choices.pick(&["'O'", "'e'", "''"])),
        _ => format!("CAST(floor({}) AS BIGINT)", operand(Kind::ExactFloat, choices)),
    }
}

fn text_expression(choices: &mut Choices, operand: &mut dyn FnMut(Kind, &mut Choices) -> String) -> String {
    let first = operand(Kind::Text, choices);
    match choices.below(10) {
        0 => format!("upper({first})"),
        1 => format!("lower({first})"),
        2 => format!("substr({first}, {}, {})", choices.pick(&["1", "2", "3"]), choices.pick(&["1", "2", "4"])),
        3 => format!("({first} || {})", operand(Kind::Text, choices)),
        4 => format!("trim({first})"),
        5 => format!("replace({first}, {}, 'y')", choices.pick(&["'O'", "'2'", "'e'"])),
        6 => format!("{}({first}, {})", choices.pick(&["left", "right"]), choices.pick(&["1", "3"])),
        7 => format!("concat({first}, {})", operand(Kind::Text, choices)),
        8 => format!("reverse({first})"),
        _ => format!("CAST({} AS VARCHAR)", operand(Kind::Integer, choices)),
    }
}

/// Generates an interval to add to a time.
fn interval_literal(choices: &mut Choices) -> &'static str {
    choices.pick(&[
        "INTERVAL '7 hours'",
        "INTERVAL '1 day'",
        "INTERVAL '36 hours'",
        "INTERVAL '1 month'",
        "INTERVAL '1 day 2 hours'",
        "INTERVAL '30 minutes'",
    ])
}

/// Generates a constant to compare with a value of this kind. Times are often plain strings.
pub fn comparand(choices: &mut Choices, kind: Kind) -> String {
    let strings: &[&str] = match kind {
        Kind::Time | Kind::Date if choices.is_postgresql => return times::constant(choices),
        Kind::Time => &["'2020-08-31'", "'2020-08-31 09:00:00'", "'2020-09-01T23:00:00'"],
        Kind::Date => &["'2020-08-31'", "'2020-09-01'"],
        _ => return literal(choices, kind),
    };
    if choices.one_in(3) { choices.pick(strings).to_owned() } else { literal(choices, kind) }
}

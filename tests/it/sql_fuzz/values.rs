//! Expressions that give a value of a wanted kind.

use super::choices::Choices;
use super::conditions::condition;
use super::scope::{Column, Kind};
use super::times;

/// An expression that can stand beside any operator: a name, a literal, a call, or in parentheses.
pub fn value(choices: &mut Choices, scope: &[Column], kind: Kind, depth: usize) -> String {
    choices.part(|choices| {
        if depth == 0 || choices.below(5) < 3 {
            return simple(choices, scope, kind);
        }
        if choices.once_in(3) { any(choices, scope, kind, depth - 1) } else { own(choices, scope, kind, depth - 1) }
    })
}

/// A column, or what is nearest to one where there is none of the kind; now and then a literal.
pub fn simple(choices: &mut Choices, scope: &[Column], kind: Kind) -> String {
    let fitting: Vec<&Column> = scope.iter().filter(|column| column.kind == kind).collect();
    if choices.once_in(10) {
        return literal(choices, kind);
    }
    if !fitting.is_empty() {
        return fitting[choices.below(fitting.len())].text.clone();
    }
    let mut of = |kind: Kind| {
        let other = scope.iter().find(|column| column.kind == kind);
        other.map_or_else(|| literal(choices, kind), |column| column.text.clone())
    };
    match kind {
        Kind::Date => format!("CAST({} AS DATE)", of(Kind::Time)),
        Kind::Truth => format!("({} > 50)", of(Kind::Whole)),
        Kind::Span => format!("({} - TIMESTAMP '2020-08-30 09:00:00')", of(Kind::Time)),
        Kind::Rounded => format!("({} / 3.0)", of(Kind::Exact)),
        _ => literal(choices, kind),
    }
}

pub fn literal(choices: &mut Choices, kind: Kind) -> String {
    let text = match kind {
        Kind::Time if choices.is_postgresql => return times::timestamp_literal(choices),
        Kind::Date if choices.is_postgresql => return times::date_literal(choices),
        Kind::Whole => choices.of(&["0", "1", "-1", "2", "50", "100", "127", "128", "300", "32767", "40000"]),
        Kind::Exact | Kind::Rounded => choices.of(&["0.0", "-0.0", "1.5", "-0.25", "35.5", "0", "2.0", "-7"]),
        Kind::Text => choices.of(&["'CO'", "'PM2.5'", "''", "'NO2'", "'reno'", "'O''Neil'", "'Reno '", "'x'", "'S_1'"]),
        Kind::Truth => choices.of(&["TRUE", "FALSE", "CAST(NULL AS BOOLEAN)"]),
        Kind::Time => choices.of(&[
            "TIMESTAMP '2020-08-31 00:00:00'",
            "TIMESTAMP '2020-08-31 09:00:00'",
            "TIMESTAMP '2020-09-01 23:00:00'",
            "TIMESTAMP '1969-12-31 23:59:59'",
        ]),
        Kind::Date => choices.of(&["DATE '2020-08-31'", "DATE '2020-09-01'", "DATE '2020-02-29'"]),
        Kind::Span => choices.of(&[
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

/// What there is for every kind. Conditions in here are without subqueries: those have no plan outside of WHERE.
fn any(choices: &mut Choices, scope: &[Column], kind: Kind, depth: usize) -> String {
    let first = value(choices, scope, kind, depth);
    let second = value(choices, scope, kind, depth);
    match choices.below(6) {
        0 => format!("coalesce({first}, {second})"),
        1 => format!("nullif({first}, {second})"),
        2 => format!("CASE WHEN {} THEN {first} ELSE {second} END", condition(choices, scope, 0)),
        3 => format!("CASE WHEN {} THEN {first} END", condition(choices, scope, 0)),
        4 => {
            let of = choices.of(&[&Kind::Whole, &Kind::Exact, &Kind::Text]);
            let operand = simple(choices, scope, *of);
            let whens = choices.list(1, 3, |choices| (literal(choices, *of), value(choices, scope, kind, 0)));
            let whens: String = whens.iter().map(|(when, then)| format!(" WHEN {when} THEN {then}")).collect();
            format!("CASE {operand}{whens} ELSE {first} END")
        }
        _ if matches!(kind, Kind::Span | Kind::Truth) => format!("coalesce({first}, {second})"),
        _ => format!("{}({first}, {second})", choices.of(&["greatest", "least"])),
    }
}

/// What there is for this kind only.
fn own(choices: &mut Choices, scope: &[Column], kind: Kind, depth: usize) -> String {
    if choices.is_postgresql
        && (matches!(kind, Kind::Time | Kind::Date) || choices.once_in(3))
        && let Some(expression) = times::expression(choices, scope, kind, depth)
    {
        return expression;
    }
    let mut part = |kind: Kind, choices: &mut Choices| value(choices, scope, kind, depth);
    match kind {
        Kind::Whole => whole(choices, &mut part),
        Kind::Exact => {
            let (first, second) = (part(kind, choices), part(kind, choices));
            match choices.below(7) {
                0..3 => format!("({first} {} {second})", choices.of(&["+", "-"])),
                3 => format!("({first} * {})", literal(choices, Kind::Whole)),
                4 => format!("CAST({} AS DOUBLE PRECISION)", part(Kind::Whole, choices)),
                5 => format!("(- {first})"),
                // PostgreSQL rounds a double half to even; DuckDB and Overlay round it away from zero.
                _ if choices.is_postgresql => format!("{}({first})", choices.of(&["abs", "ceil", "floor"])),
                _ => format!("{}({first})", choices.of(&["abs", "ceil", "floor", "round"])),
            }
        }
        Kind::Rounded => {
            let (first, second) = (part(Kind::Exact, choices), part(Kind::Exact, choices));
            match choices.below(4) {
                0 => format!("({first} / NULLIF({second}, 0))"),
                1 => format!("sqrt(abs({first}))"),
                2 => format!("ln(abs({first}) + 1)"),
                _ => format!("(({first} + 0.1) * {second})"),
            }
        }
        Kind::Text => text(choices, &mut part),
        Kind::Truth => format!("({})", condition(choices, scope, 0)),
        Kind::Time => match choices.below(4) {
            0 | 1 => format!("({} {} {})", part(kind, choices), choices.of(&["+", "-"]), step(choices)),
            2 => format!(
                "date_trunc('{}', {})",
                choices.of(&["day", "hour", "month", "week", "year"]),
                part(kind, choices)
            ),
            _ => format!("({} {} {})", part(Kind::Date, choices), choices.of(&["+", "-"]), step(choices)),
        },
        Kind::Date => match choices.below(4) {
            0..3 => format!("CAST({} AS DATE)", part(Kind::Time, choices)),
            _ => format!("({} {} {})", part(kind, choices), choices.of(&["+", "-"]), choices.of(&["1", "2", "30"])),
        },
        Kind::Span => format!("({} - {})", part(Kind::Time, choices), part(Kind::Time, choices)),
    }
}

fn whole(choices: &mut Choices, part: &mut dyn FnMut(Kind, &mut Choices) -> String) -> String {
    let first = part(Kind::Whole, choices);
    match choices.below(14) {
        0..3 => format!("({first} {} {})", choices.of(&["+", "-", "*"]), part(Kind::Whole, choices)),
        3 => format!("({first} % {})", choices.of(&["2", "7", "100"])),
        4 => format!("(- {first})"),
        5 => format!("abs({first})"),
        6 => format!("length({})", part(Kind::Text, choices)),
        7 => {
            format!(
                "CAST(extract({} FROM {}) AS BIGINT)",
                choices.of(&["hour", "day", "month", "dow", "doy"]),
                part(Kind::Time, choices)
            )
        }
        8 => format!(
            "CAST(extract({} FROM {}) AS BIGINT)",
            choices.of(&["day", "year", "week"]),
            part(Kind::Date, choices)
        ),
        9 => format!("({} - {})", part(Kind::Date, choices), part(Kind::Date, choices)),
        10 => format!("CAST({} AS INTEGER)", part(Kind::Truth, choices)),
        11 => format!("({first} {})", choices.of(&["& 6", "| 8"])),
        12 => format!("strpos({}, {})", part(Kind::Text, choices), choices.of(&["'O'", "'e'", "''"])),
        _ => format!("CAST(floor({}) AS BIGINT)", part(Kind::Exact, choices)),
    }
}

fn text(choices: &mut Choices, part: &mut dyn FnMut(Kind, &mut Choices) -> String) -> String {
    let first = part(Kind::Text, choices);
    match choices.below(10) {
        0 => format!("upper({first})"),
        1 => format!("lower({first})"),
        2 => format!("substr({first}, {}, {})", choices.of(&["1", "2", "3"]), choices.of(&["1", "2", "4"])),
        3 => format!("({first} || {})", part(Kind::Text, choices)),
        4 => format!("trim({first})"),
        5 => format!("replace({first}, {}, 'y')", choices.of(&["'O'", "'2'", "'e'"])),
        6 => format!("{}({first}, {})", choices.of(&["left", "right"]), choices.of(&["1", "3"])),
        7 => format!("concat({first}, {})", part(Kind::Text, choices)),
        8 => format!("reverse({first})"),
        _ => format!("CAST({} AS VARCHAR)", part(Kind::Whole, choices)),
    }
}

/// What is added to a time.
fn step(choices: &mut Choices) -> &'static str {
    choices.of(&[
        "INTERVAL '7 hours'",
        "INTERVAL '1 day'",
        "INTERVAL '36 hours'",
        "INTERVAL '1 month'",
        "INTERVAL '1 day 2 hours'",
        "INTERVAL '30 minutes'",
    ])
}

/// What a value of this kind is compared with: times are often given as mere text.
pub fn compared(choices: &mut Choices, kind: Kind) -> String {
    let texts: &[&str] = match kind {
        Kind::Time | Kind::Date if choices.is_postgresql => return times::constant(choices),
        Kind::Time => &["'2020-08-31'", "'2020-08-31 09:00:00'", "'2020-09-01T23:00:00'"],
        Kind::Date => &["'2020-08-31'", "'2020-09-01'"],
        _ => return literal(choices, kind),
    };
    if choices.once_in(3) { choices.of(texts).to_owned() } else { literal(choices, kind) }
}

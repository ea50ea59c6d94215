//! Conditions of every form. They are written without parentheses of their own, so that it shows what binds tighter.

use super::choices::Choices;
use super::scope::{Column, KEYS, Kind, any_kind, key_kind};
use super::values::{compared, literal, simple, value};
use super::{subqueries, times};

/// Conditions joined by AND or, so that something is left, more often by OR.
pub fn condition(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    let joined = choices.of(&[" AND ", " OR ", " OR "]);
    choices.list(1, 3, |choices| term(choices, scope, depth)).join(joined)
}

fn term(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    if depth == 0 {
        return test(choices, scope, 0);
    }
    match choices.below(14) {
        0..8 => test(choices, scope, depth - 1),
        8 => format!("NOT {}", test(choices, scope, depth - 1)),
        9 => format!("({})", condition(choices, scope, depth - 1)),
        10 => format!("NOT ({})", condition(choices, scope, depth - 1)),
        11 => {
            let known = choices.of(&["TRUE", "NOT TRUE", "FALSE", "NOT FALSE", "UNKNOWN", "NOT UNKNOWN"]);
            format!("({}) IS {known}", condition(choices, scope, depth - 1))
        }
        12 => format!(
            "({}) {} ({})",
            condition(choices, scope, depth - 1),
            choices.of(&["=", "<>", "IS DISTINCT FROM", "IS NOT DISTINCT FROM"]),
            condition(choices, scope, depth - 1)
        ),
        _ => subqueries::condition(choices, scope),
    }
}

/// A comparison of values.
fn test(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    // What is there, so that there is something to say of it; else anything.
    let there = scope[choices.below(scope.len())].kind;
    let kind = match choices.below(8) {
        0..6 => there,
        6 => any_kind(choices),
        _ => Kind::Span,
    };
    let not = |choices: &mut Choices| choices.of(&["", "NOT "]);
    if choices.is_postgresql && choices.once_in(8) {
        return if choices.once_in(2) { times::comparison(choices, scope, depth) } else { quantified(choices, scope) };
    }
    match choices.below(10) {
        0..4 => {
            let operator = choices.of(&["=", "<", ">", "<=", ">=", "<>", "<>"]);
            let first = value(choices, scope, kind, depth);
            let other = if choices.once_in(3) { value(choices, scope, kind, depth) } else { compared(choices, kind) };
            format!("{first} {operator} {other}")
        }
        4 => {
            let first = value(choices, scope, kind, depth);
            format!("{first} IS {}DISTINCT FROM {}", not(choices), value(choices, scope, kind, depth))
        }
        5 => format!("{} IS {}NULL", value(choices, scope, kind, depth), not(choices)),
        6 => {
            let first = value(choices, scope, kind, depth);
            format!("{first} {}BETWEEN {} AND {}", not(choices), compared(choices, kind), compared(choices, kind))
        }
        7 | 8 => {
            let kind = if KEYS.contains(&kind) { kind } else { key_kind(choices) };
            let first = value(choices, scope, kind, depth);
            let mut list = choices.list(1, 5, |choices| compared(choices, kind));
            if choices.once_in(3) {
                list.push("NULL".to_owned());
            }
            format!("{first} {}IN ({})", not(choices), list.join(", "))
        }
        _ => {
            let first =
                if depth == 0 { simple(choices, scope, Kind::Text) } else { value(choices, scope, Kind::Text, depth) };
            let (operator, pattern) = pattern(choices);
            format!("{first} {}{operator} {pattern}", not(choices))
        }
    }
}

/// Compares a value with the elements of an array.
fn quantified(choices: &mut Choices, scope: &[Column]) -> String {
    let kind = key_kind(choices);
    let (first, operator) =
        (simple(choices, scope, kind), choices.of(&["= ANY", "= ANY", "<> ALL", "> ANY", "<= ALL"]));
    let mut list = choices.list(1, 4, |choices| literal(choices, kind));
    if choices.once_in(5) {
        list.push("NULL".to_owned());
    }
    format!("{first} {operator} (ARRAY[{}])", list.join(", "))
}

fn pattern(choices: &mut Choices) -> (&'static str, &'static str) {
    match choices.below(3) {
        0 => ("LIKE", choices.of(&["'PM%'", "'%O%'", "'_O%'", "'CO'", "'%'", "''", "'%.5'", "'reno_'"])),
        1 => ("ILIKE", choices.of(&["'pm%'", "'%o%'", "'RENO'", "'RENO_'"])),
        _ => (
            "SIMILAR TO",
            choices.of(&[
                "'PM%'",
                "'O'",
                "'(CO|NO)_?'",
                "'%O'",
                "'[A-P]%'",
                "'PM_.5'",
                "'_+'",
                "'CO|PM10'",
                "'(0|8)*%'",
            ]),
        ),
    }
}

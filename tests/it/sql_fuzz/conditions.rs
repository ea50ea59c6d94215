//! Generates conditions. They have no enclosing parentheses, so that operator precedence is tested.

use super::choices::Choices;
use super::scope::{Column, KEY_KINDS, Kind, any_kind, key_kind};
use super::values::{comparand, literal, simple_value, value};
use super::{subqueries, times};

/// Generates terms joined by AND or OR. OR is more frequent, so that some rows match.
pub fn condition(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    let connective = choices.pick(&[" AND ", " OR ", " OR "]);
    choices.list(1, 3, |choices| term(choices, scope, depth)).join(connective)
}

fn term(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    if depth == 0 {
        return comparison(choices, scope, 0);
    }
    match choices.below(14) {
        0..8 => comparison(choices, scope, depth - 1),
        8 => format!("NOT {}", comparison(choices, scope, depth - 1)),
        9 => format!("({})", condition(choices, scope, depth - 1)),
        10 => format!("NOT ({})", condition(choices, scope, depth - 1)),
        11 => {
            let truth_value = choices.pick(&["TRUE", "NOT TRUE", "FALSE", "NOT FALSE", "UNKNOWN", "NOT UNKNOWN"]);
            format!("({}) IS {truth_value}", condition(choices, scope, depth - 1))
        }
        12 => format!(
            "({}) {} ({})",
            condition(choices, scope, depth - 1),
            choices.pick(&["=", "<>", "IS DISTINCT FROM", "IS NOT DISTINCT FROM"]),
            condition(choices, scope, depth - 1)
        ),
        _ => subqueries::condition(choices, scope),
    }
}

/// Generates a comparison of values.
fn comparison(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    // Prefer the kind of a column in scope, so that the comparison depends on the data.
    let column_kind = scope[choices.below(scope.len())].kind;
    let kind = match choices.below(8) {
        0..6 => column_kind,
        6 => any_kind(choices),
        _ => Kind::Interval,
    };
    let maybe_not = |choices: &mut Choices| choices.pick(&["", "NOT "]);
    if choices.is_postgresql && choices.one_in(8) {
        return if choices.one_in(2) {
            times::comparison(choices, scope, depth)
        } else {
            quantified_comparison(choices, scope)
        };
    }
    match choices.below(10) {
        0..4 => {
            let operator = choices.pick(&["=", "<", ">", "<=", ">=", "<>", "<>"]);
            let left = value(choices, scope, kind, depth);
            let right = if choices.one_in(3) { value(choices, scope, kind, depth) } else { comparand(choices, kind) };
            format!("{left} {operator} {right}")
        }
        4 => {
            let left = value(choices, scope, kind, depth);
            format!("{left} IS {}DISTINCT FROM {}", maybe_not(choices), value(choices, scope, kind, depth))
        }
        5 => format!("{} IS {}NULL", value(choices, scope, kind, depth), maybe_not(choices)),
        6 => {
            let left = value(choices, scope, kind, depth);
            format!(
                "{left} {}BETWEEN {} AND {}",
                maybe_not(choices),
                comparand(choices, kind),
                comparand(choices, kind)
            )
        }
        7 | 8 => {
            let kind = if KEY_KINDS.contains(&kind) { kind } else { key_kind(choices) };
            let left = value(choices, scope, kind, depth);
            let mut list = choices.list(1, 5, |choices| comparand(choices, kind));
            if choices.one_in(3) {
                list.push("NULL".to_owned());
            }
            format!("{left} {}IN ({})", maybe_not(choices), list.join(", "))
        }
        _ => {
            let left = if depth == 0 {
                simple_value(choices, scope, Kind::Text)
            } else {
                value(choices, scope, Kind::Text, depth)
            };
            let (operator, pattern) = pattern(choices);
            format!("{left} {}{operator} {pattern}", maybe_not(choices))
        }
    }
}

/// Compares a value with the elements of an array.
fn quantified_comparison(choices: &mut Choices, scope: &[Column]) -> String {
    let kind = key_kind(choices);
    let left = simple_value(choices, scope, kind);
    let operator = choices.pick(&["= ANY", "= ANY", "<> ALL", "> ANY", "<= ALL"]);
    let mut list = choices.list(1, 4, |choices| literal(choices, kind));
    if choices.one_in(5) {
        list.push("NULL".to_owned());
    }
    format!("{left} {operator} (ARRAY[{}])", list.join(", "))
}

fn pattern(choices: &mut Choices) -> (&'static str, &'static str) {
    match choices.below(3) {
        0 => ("LIKE", choices.pick(&["'PM%'", "'%O%'", "'_O%'", "'CO'", "'%'", "''", "'%.5'", "'reno_'"])),
        1 => ("ILIKE", choices.pick(&["'pm%'", "'%o%'", "'RENO'", "'RENO_'"])),
        _ => (
            "SIMILAR TO",
            choices.pick(&[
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

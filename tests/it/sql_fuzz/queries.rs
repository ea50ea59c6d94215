//! Generates complete queries: a SELECT or a set operation, with optional ORDER BY, OFFSET and LIMIT.

use super::choices::Choices;
use super::results::TOLERANCE;
use super::scope::{Kind, any_kind, key_kind};
use super::selects::{select, select_from};
use super::sources::cte_self_join;

/// A generated statement.
pub struct Statement {
    pub sql: String,
    /// The equivalent statement for an oracle that lacks a feature of `sql`.
    pub reference: Option<String>,
    /// Whether the row order is fully specified.
    pub is_ordered: bool,
    /// The session time zone.
    pub time_zone: &'static str,
    /// The feature under test, by which the report groups failures.
    pub topic: &'static str,
    /// The relative error that is allowed in floats.
    pub tolerance: f64,
}

impl Statement {
    /// Returns a statement whose rows come in any order.
    pub fn new(topic: &'static str, time_zone: &'static str, sql: String) -> Statement {
        Statement { sql, reference: None, is_ordered: false, time_zone, topic, tolerance: TOLERANCE }
    }
}

pub fn statement(choices: &mut Choices) -> Statement {
    let kinds = choices.list(1, 4, any_kind);
    let body = if choices.one_in(10) { with_cte(choices, &kinds) } else { body(choices, &kinds, 2) };
    let tail = order_and_limit(choices, &kinds);
    Statement {
        is_ordered: !tail.is_empty(),
        ..Statement::new("query", "UTC", choices.names.translate(&(body + &tail)))
    }
}

/// Generates a SELECT from a common table expression that is referenced twice.
fn with_cte(choices: &mut Choices, kinds: &[Kind]) -> String {
    let cte_kinds = choices.list(1, 3, key_kind);
    let query = query(choices, &cte_kinds, 1);
    let self_join = cte_self_join(choices, &cte_kinds);
    format!("WITH c AS ({query}) {}", select_from(choices, &self_join, kinds, 1))
}

/// Generates a subquery with the columns x1, x2 and so on.
pub fn query(choices: &mut Choices, kinds: &[Kind], depth: usize) -> String {
    choices.part(|choices| {
        let body = body(choices, kinds, depth);
        if choices.one_in(3) { body + &order_and_limit(choices, kinds) } else { body }
    })
}

fn body(choices: &mut Choices, kinds: &[Kind], depth: usize) -> String {
    choices.part(|choices| {
        if depth == 0 || kinds.contains(&Kind::Interval) || kinds.contains(&Kind::InexactFloat) || !choices.one_in(5) {
            return select(choices, kinds, depth);
        }
        let operator = choices.pick(&["UNION ALL", "UNION", "INTERSECT", "EXCEPT", "INTERSECT ALL", "EXCEPT ALL"]);
        let first = body(choices, kinds, 0);
        let second = body(choices, kinds, depth - 1);
        // Parenthesize a set operation on the right: they are left-associative, and INTERSECT binds tighter.
        let is_select = !["UNION", "INTERSECT", "EXCEPT"].iter().any(|word| second.contains(word));
        if is_select { format!("{first} {operator} {second}") } else { format!("{first} {operator} ({second})") }
    })
}

/// Optionally generates ORDER BY and LIMIT. It orders by all columns, inexact ones last, so that a limit selects the
/// same rows in every system.
fn order_and_limit(choices: &mut Choices, kinds: &[Kind]) -> String {
    if !choices.one_in(2) {
        return String::new();
    }
    let mut order: Vec<usize> = (0..kinds.len()).collect();
    let first = choices.below(kinds.len());
    order.rotate_left(first);
    order.sort_by_key(|index| matches!(kinds[*index], Kind::InexactFloat | Kind::Interval));
    let keys: Vec<String> = order
        .iter()
        .map(|index| {
            format!(
                "x{}{}",
                index + 1,
                choices.pick(&[" NULLS LAST", " DESC NULLS LAST", " NULLS FIRST", " DESC NULLS FIRST"])
            )
        })
        .collect();
    let limit = match choices.below(8) {
        0..3 => String::new(),
        3 if choices.is_postgresql => {
            let offset = choices.pick(&["", " OFFSET 1 ROW"]);
            let count = choices.pick(&["FIRST 3 ROWS", "NEXT 30 ROWS", "FIRST ROW"]);
            format!("{offset} FETCH {count} ONLY")
        }
        3..6 => format!(" LIMIT {}", choices.pick(&["1", "3", "10", "30", "100"])),
        6 => format!(" LIMIT {} OFFSET 1", choices.pick(&["1", "5", "40"])),
        _ => " OFFSET 2".to_owned(),
    };
    format!(" ORDER BY {}{limit}", keys.join(", "))
}

//! Generates one SELECT: plain, distinct or grouped, with window functions over rows or groups.

use super::aggregates::aggregate;
use super::choices::Choices;
use super::conditions::condition;
use super::scope::{Column, Kind, key_kind};
use super::sources::{Source, source};
use super::values::value;
use super::windows::window;

/// Generates a SELECT whose columns have the given kinds and are named x1, x2 and so on.
pub fn select(choices: &mut Choices, kinds: &[Kind], depth: usize) -> String {
    choices.part(|choices| {
        let from = source(choices, depth);
        select_from(choices, &from, kinds, depth)
    })
}

pub fn select_from(choices: &mut Choices, from: &Source, kinds: &[Kind], depth: usize) -> String {
    choices.part(|choices| {
        let filter = match choices.one_in(2) {
            true => format!(" WHERE {}", condition(choices, &from.columns, depth.max(1))),
            false => String::new(),
        };
        if choices.below(5) < 3 {
            let distinct = if choices.one_in(4) { "DISTINCT " } else { "" };
            let items = select_list(choices, &from.columns, &from.unique_key, kinds);
            let qualify_clause = match !choices.is_postgresql && choices.one_in(12) {
                true => format!(" QUALIFY {} <= 3", window(choices, &from.columns, &from.unique_key, Kind::Integer)),
                false => String::new(),
            };
            format!("SELECT {distinct}{items} FROM {}{filter}{qualify_clause}", from.text)
        } else {
            grouped_select(choices, from, &filter, kinds)
        }
    })
}

fn select_list(choices: &mut Choices, scope: &[Column], unique_key: &[String], kinds: &[Kind]) -> String {
    let item = |(index, kind): (usize, &Kind)| {
        let text = choices.part(|choices| {
            if choices.one_in(5) { window(choices, scope, unique_key, *kind) } else { value(choices, scope, *kind, 2) }
        });
        format!("{text} AS x{}", index + 1)
    };
    kinds.iter().enumerate().map(item).collect::<Vec<_>>().join(", ")
}

fn grouped_select(choices: &mut Choices, from: &Source, filter: &str, kinds: &[Kind]) -> String {
    let keys_min = if choices.one_in(4) { 0 } else { 1 };
    let mut keys: Vec<Column> =
        choices.list(keys_min, 3, |choices| grouping_key(choices, &from.columns)).into_iter().flatten().collect();
    keys.sort_by(|left, right| left.text.cmp(&right.text));
    keys.dedup_by(|left, right| left.text == right.text);
    let names: Vec<String> = keys.iter().map(|key| key.text.clone()).collect();
    let sets = if keys.is_empty() { String::new() } else { grouping_sets(choices, &names) };
    let group = if keys.is_empty() { String::new() } else { format!(" GROUP BY {sets}") };
    // Generate an aggregate for each column, so that a value of its kind is in scope.
    let aggregates: Vec<Column> = kinds.iter().map(|kind| aggregate(choices, &from.columns, *kind)).collect();
    let scope: Vec<Column> = aggregates.into_iter().chain(keys).collect();
    let having = match !names.is_empty() && choices.one_in(4) {
        // Some dialects require an aggregate or key in HAVING, not only literals.
        true => format!(" HAVING count(*) > {} AND ({})", choices.below(2), condition(choices, &scope, 0)),
        false => String::new(),
    };
    // With several grouping sets, two rows may have the same keys.
    let unique_key = if sets == names.join(", ") { names } else { Vec::new() };
    format!("SELECT {} FROM {}{filter}{group}{having}", select_list(choices, &scope, &unique_key, kinds), from.text)
}

/// Generates a column or an expression on one. A literal would be read as a column position.
pub fn grouping_key(choices: &mut Choices, scope: &[Column]) -> Option<Column> {
    let kind = key_kind(choices);
    let candidates: Vec<&Column> = scope.iter().filter(|column| column.kind == kind).collect();
    let column = candidates.get(choices.below(candidates.len().max(1)))?;
    let name = &column.text;
    let (text, kind) = match (kind, choices.below(4)) {
        (Kind::Time, 0) => (format!("CAST({name} AS DATE)"), Kind::Date),
        (Kind::Time, 1) => (format!("date_trunc('day', {name})"), Kind::Time),
        (Kind::Time, 2) => (format!("CAST(extract(hour FROM {name}) AS BIGINT)"), Kind::Integer),
        (Kind::ExactFloat, 0) => (format!("ceil({name})"), kind),
        (Kind::Integer, 3) => (format!("({name} % 7)"), kind),
        (Kind::Text, 3) => (format!("upper({name})"), kind),
        _ => (name.clone(), kind),
    };
    Some(Column { text, kind })
}

fn grouping_sets(choices: &mut Choices, keys: &[String]) -> String {
    let all_keys = keys.join(", ");
    match choices.below(8) {
        0..4 => all_keys,
        4 => format!("ROLLUP ({all_keys})"),
        5 => format!("CUBE ({all_keys})"),
        _ => {
            let sets = choices.list(1, 3, |choices| {
                let subset: Vec<&str> = keys.iter().filter(|_| choices.below(2) == 0).map(String::as_str).collect();
                format!("({})", subset.join(", "))
            });
            // The first set contains every key, so that all of them can be selected.
            format!("GROUPING SETS (({all_keys}), {})", sets.join(", "))
        }
    }
}

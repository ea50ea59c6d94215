//! Generates FROM clauses: the table, a subquery, or joins of them.

use super::choices::Choices;
use super::conditions::condition;
use super::queries::query;
use super::scope::{Column, Kind, columns_of, key_kind};

/// The columns that identify a row of the table.
const IDENTITY: [&str; 3] = ["full_aqs_id", "parameter", "utc"];

pub struct Source {
    pub text: String,
    pub columns: Vec<Column>,
    /// Columns that identify a row; empty if no such columns are known.
    pub identity: Vec<String>,
}

pub fn source(choices: &mut Choices, depth: usize) -> Source {
    choices.part(|choices| {
        if depth == 0 {
            return table(choices);
        }
        match choices.below(8) {
            0..4 => table(choices),
            4 => {
                let mut kinds = choices.list(1, 3, key_kind);
                if choices.once_in(3) {
                    kinds.push(Kind::Interval);
                }
                derived(choices, &kinds, depth - 1)
            }
            5 => joined_tables(choices),
            6 => joined_queries(choices, depth - 1),
            _ => three_tables(choices),
        }
    })
}

fn table(choices: &mut Choices) -> Source {
    let alias = choices.name('t');
    let identity = IDENTITY.map(|name| format!("{alias}.{name}")).to_vec();
    Source { text: format!("observations AS {alias}"), columns: columns_of(&alias), identity }
}

/// Generates a self-join of the common table expression `c`.
pub fn cte_self_join(choices: &mut Choices, kinds: &[Kind]) -> Source {
    let [left, right] = [0; 2].map(|_| {
        let alias = choices.name('c');
        Source { text: format!("c AS {alias}"), columns: columns_of_query(&alias, kinds), identity: Vec::new() }
    });
    joined(&left, choices.pick(&JOINS), &right, &format!("ON {} = {}", left.columns[0].text, right.columns[0].text))
}

fn columns_of_query(alias: &str, kinds: &[Kind]) -> Vec<Column> {
    let column = |(at, kind): (usize, &Kind)| Column { text: format!("{alias}.x{}", at + 1), kind: *kind };
    kinds.iter().enumerate().map(column).collect()
}

fn derived(choices: &mut Choices, kinds: &[Kind], depth: usize) -> Source {
    let text = query(choices, kinds, depth);
    let alias = choices.name('q');
    let columns = columns_of_query(&alias, kinds);
    Source { text: format!("({text}) AS {alias}"), columns, identity: Vec::new() }
}

fn joined(left: &Source, join: &str, right: &Source, on: &str) -> Source {
    let columns = left.columns.iter().chain(&right.columns).cloned().collect();
    let is_known = !left.identity.is_empty() && !right.identity.is_empty();
    let identity = left.identity.iter().chain(&right.identity).filter(|_| is_known).cloned().collect();
    Source { text: format!("{} {join} {} {on}", left.text, right.text), columns, identity }
}

/// Joins with USING, after which the join columns are referenced without a qualifier.
fn joined_using(left: &Source, join: &str, right: &Source, names: &[&str]) -> Source {
    let mut all = joined(left, join, right, &format!("USING ({})", names.join(", ")));
    let is_merged = |column: &str| column.rsplit('.').next().is_some_and(|name| names.contains(&name));
    let merged = left.columns.iter().filter(|column| is_merged(&column.text)).map(|column| Column {
        text: column.text.rsplit('.').next().unwrap_or_default().to_owned(),
        kind: column.kind,
    });
    let merged: Vec<Column> = merged.collect();
    all.columns.retain(|column| !is_merged(&column.text));
    all.columns.splice(0..0, merged);
    all
}

const JOINS: [&str; 4] = ["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"];

/// Joins the table with itself on at least two keys, to keep the result small.
fn joined_tables(choices: &mut Choices) -> Source {
    let (left, right) = (table(choices), table(choices));
    let join = choices.pick(&JOINS);
    let names: &[&str] =
        [&["full_aqs_id", "utc"][..], &["parameter", "utc"], &IDENTITY, &["site_name", "utc", "aqi"]][choices.below(4)];
    if choices.once_in(2) {
        return joined_using(&left, join, &right, names);
    }
    let side = |source: &Source| source.text.rsplit(' ').next().unwrap_or_default().to_owned();
    let (a, b) = (side(&left), side(&right));
    let mut on: Vec<String> = names.iter().map(|name| format!("{a}.{name} = {b}.{name}")).collect();
    if choices.once_in(2) {
        let both: Vec<Column> = left.columns.iter().chain(&right.columns).cloned().collect();
        on.push(format!("({})", condition(choices, &both, 0)));
    }
    joined(&left, join, &right, &format!("ON {}", on.join(" AND ")))
}

/// Joins three tables on the full key, with ON or with USING, which keeps the names unambiguous.
fn three_tables(choices: &mut Choices) -> Source {
    let [first, second, third] = [0; 3].map(|_| table(choices));
    let by_name = choices.once_in(2);
    let mut all = first;
    for next in [second, third] {
        let join = choices.pick(&JOINS);
        if by_name {
            all = joined_using(&all, join, &next, &IDENTITY);
        } else {
            let on: Vec<String> = all.identity.iter().zip(&next.identity).map(|(a, b)| format!("{a} = {b}")).collect();
            all = joined(&all, join, &next, &format!("ON {}", on.join(" AND ")));
        }
    }
    all
}

/// Joins two subqueries whose first columns have the same names and kinds.
fn joined_queries(choices: &mut Choices, depth: usize) -> Source {
    let kinds = choices.list(1, 2, key_kind);
    let both = [0, 1].map(|_| {
        let kinds: Vec<Kind> = kinds.iter().copied().chain([key_kind(choices)]).collect();
        limited_subquery(choices, &kinds, depth)
    });
    let [left, right] = both;
    match choices.below(4) {
        0 => {
            let on = format!("ON {} = {}", left.columns[0].text, right.columns[0].text);
            joined(&left, choices.pick(&JOINS), &right, &on)
        }
        1 => joined(&left, "CROSS JOIN", &right, ""),
        _ => {
            let names: Vec<String> = (1..=kinds.len()).map(|at| format!("x{at}")).collect();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            joined_using(&left, choices.pick(&JOINS), &right, &names)
        }
    }
}

/// Generates a subquery limited to 20 rows, so that a cross join stays small.
fn limited_subquery(choices: &mut Choices, kinds: &[Kind], depth: usize) -> Source {
    let mut limited = derived(choices, kinds, depth);
    let order: Vec<String> = (1..=kinds.len()).map(|at| format!("{at} NULLS LAST")).collect();
    let alias = choices.name('q');
    limited.text = format!("(SELECT * FROM {} ORDER BY {} LIMIT 20) AS {alias}", limited.text, order.join(", "));
    limited.columns = columns_of_query(&alias, kinds);
    limited
}

//! Generates FROM clauses: the table, a subquery, or joins of them.

use super::choices::Choices;
use super::conditions::condition;
use super::queries::query;
use super::scope::{Column, Kind, columns_of, key_kind};

/// The columns that identify a row of the table.
const PRIMARY_KEY: [&str; 3] = ["full_aqs_id", "parameter", "utc"];

/// A FROM clause and the columns that it brings into scope.
pub struct Source {
    pub text: String,
    pub columns: Vec<Column>,
    /// Columns that identify a row; empty if no such columns are known.
    pub unique_key: Vec<String>,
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
                if choices.one_in(3) {
                    kinds.push(Kind::Interval);
                }
                derived_table(choices, &kinds, depth - 1)
            }
            5 => joined_tables(choices),
            6 => joined_queries(choices, depth - 1),
            _ => three_tables(choices),
        }
    })
}

fn table(choices: &mut Choices) -> Source {
    let alias = choices.unique_alias('t');
    let unique_key = PRIMARY_KEY.map(|name| format!("{alias}.{name}")).to_vec();
    Source { text: format!("observations AS {alias}"), columns: columns_of(choices, &alias), unique_key }
}

/// Generates a self-join of the common table expression `c`.
pub fn cte_self_join(choices: &mut Choices, kinds: &[Kind]) -> Source {
    let [left, right] = [0; 2].map(|_| {
        let alias = choices.unique_alias('c');
        Source { text: format!("c AS {alias}"), columns: columns_of_query(&alias, kinds), unique_key: Vec::new() }
    });
    join_sources(
        &left,
        choices.pick(&JOINS),
        &right,
        &format!("ON {} = {}", left.columns[0].text, right.columns[0].text),
    )
}

fn columns_of_query(alias: &str, kinds: &[Kind]) -> Vec<Column> {
    let column = |(index, kind): (usize, &Kind)| Column { text: format!("{alias}.x{}", index + 1), kind: *kind };
    kinds.iter().enumerate().map(column).collect()
}

fn derived_table(choices: &mut Choices, kinds: &[Kind], depth: usize) -> Source {
    let text = query(choices, kinds, depth);
    let alias = choices.unique_alias('q');
    let columns = columns_of_query(&alias, kinds);
    Source { text: format!("({text}) AS {alias}"), columns, unique_key: Vec::new() }
}

fn join_sources(left: &Source, join: &str, right: &Source, on: &str) -> Source {
    let columns = left.columns.iter().chain(&right.columns).cloned().collect();
    let has_unique_key = !left.unique_key.is_empty() && !right.unique_key.is_empty();
    let unique_key = left.unique_key.iter().chain(&right.unique_key).filter(|_| has_unique_key).cloned().collect();
    Source { text: format!("{} {join} {} {on}", left.text, right.text), columns, unique_key }
}

/// Joins with USING, after which the join columns are referenced without a qualifier.
fn join_using(left: &Source, join: &str, right: &Source, names: &[&str]) -> Source {
    let mut result = join_sources(left, join, right, &format!("USING ({})", names.join(", ")));
    let is_merged = |column: &str| column.rsplit('.').next().is_some_and(|name| names.contains(&name));
    let merged = left.columns.iter().filter(|column| is_merged(&column.text)).map(|column| Column {
        text: column.text.rsplit('.').next().unwrap_or_default().to_owned(),
        kind: column.kind,
    });
    let merged: Vec<Column> = merged.collect();
    result.columns.retain(|column| !is_merged(&column.text));
    result.columns.splice(0..0, merged);
    result
}

const JOINS: [&str; 4] = ["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"];

/// Joins the table with itself on at least two keys, to keep the result small.
fn joined_tables(choices: &mut Choices) -> Source {
    let left = table(choices);
    let right = table(choices);
    let join = choices.pick(&JOINS);
    let names: &[&str] =
        [&["full_aqs_id", "utc"][..], &["parameter", "utc"], &PRIMARY_KEY, &["site_name", "utc", "aqi"]]
            [choices.below(4)];
    if choices.one_in(2) {
        return join_using(&left, join, &right, names);
    }
    let alias_of = |source: &Source| source.text.rsplit(' ').next().unwrap_or_default().to_owned();
    let a = alias_of(&left);
    let b = alias_of(&right);
    let mut on: Vec<String> = names.iter().map(|name| format!("{a}.{name} = {b}.{name}")).collect();
    if choices.one_in(2) {
        let scope: Vec<Column> = left.columns.iter().chain(&right.columns).cloned().collect();
        on.push(format!("({})", condition(choices, &scope, 0)));
    }
    join_sources(&left, join, &right, &format!("ON {}", on.join(" AND ")))
}

/// Joins three tables on the full key, with ON or with USING, which keeps the names unambiguous.
fn three_tables(choices: &mut Choices) -> Source {
    let [first, second, third] = [0; 3].map(|_| table(choices));
    let has_using_clause = choices.one_in(2);
    let mut result = first;
    for next in [second, third] {
        let join = choices.pick(&JOINS);
        if has_using_clause {
            result = join_using(&result, join, &next, &PRIMARY_KEY);
        } else {
            let on: Vec<String> =
                result.unique_key.iter().zip(&next.unique_key).map(|(a, b)| format!("{a} = {b}")).collect();
            result = join_sources(&result, join, &next, &format!("ON {}", on.join(" AND ")));
        }
    }
    result
}

/// Joins two subqueries whose first columns have the same names and kinds.
fn joined_queries(choices: &mut Choices, depth: usize) -> Source {
    let kinds = choices.list(1, 2, key_kind);
    let subqueries = [0, 1].map(|_| {
        let kinds: Vec<Kind> = kinds.iter().copied().chain([key_kind(choices)]).collect();
        limited_subquery(choices, &kinds, depth)
    });
    let [left, right] = subqueries;
    match choices.below(4) {
        0 => {
            let on = format!("ON {} = {}", left.columns[0].text, right.columns[0].text);
            join_sources(&left, choices.pick(&JOINS), &right, &on)
        }
        1 => join_sources(&left, "CROSS JOIN", &right, ""),
        _ => {
            let names: Vec<String> = (1..=kinds.len()).map(|position| format!("x{position}")).collect();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            join_using(&left, choices.pick(&JOINS), &right, &names)
        }
    }
}

/// Generates a subquery limited to 20 rows, so that a cross join stays small.
fn limited_subquery(choices: &mut Choices, kinds: &[Kind], depth: usize) -> Source {
    let mut limited = derived_table(choices, kinds, depth);
    let order: Vec<String> = (1..=kinds.len()).map(|position| format!("{position} NULLS LAST")).collect();
    let alias = choices.unique_alias('q');
    limited.text = format!("(SELECT * FROM {} ORDER BY {} LIMIT 20) AS {alias}", limited.text, order.join(", "));
    limited.columns = columns_of_query(&alias, kinds);
    limited
}

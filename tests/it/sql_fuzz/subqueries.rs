//! Generates conditions with correlated or uncorrelated subqueries.

use super::choices::Choices;
use super::conditions;
use super::scope::{Column, Kind, columns_of, key_kind};
use super::values::{simple_value, value};

pub fn condition(choices: &mut Choices, scope: &[Column]) -> String {
    let alias = choices.unique_alias('s');
    let inner_scope = columns_of(choices, &alias);
    let negation = choices.pick(&["", "NOT "]);
    let kind = key_kind(choices);
    match choices.below(5) {
        0 => {
            let outer = value(choices, scope, kind, 0);
            let selected = value(choices, &inner_scope, kind, 1);
            let correlation = if choices.one_in(3) { correlate(choices, scope, &inner_scope) } else { None };
            format!(
                "{outer} {negation}IN (SELECT {selected} FROM observations AS {alias}{})",
                where_clause(choices, &inner_scope, correlation)
            )
        }
        1 => {
            let correlation = correlate(choices, scope, &inner_scope);
            format!(
                "{negation}EXISTS (SELECT 1 FROM observations AS {alias}{})",
                where_clause(choices, &inner_scope, correlation)
            )
        }
        2 => {
            let outer = value(choices, scope, kind, 0);
            let operator = choices.pick(&["=", "<", ">="]);
            let selected = format!("{}({})", choices.pick(&["max", "min"]), simple_value(choices, &inner_scope, kind));
            let correlation = if choices.one_in(2) { correlate(choices, scope, &inner_scope) } else { None };
            format!(
                "{outer} {operator} (SELECT {selected} FROM observations AS {alias}{})",
                where_clause(choices, &inner_scope, correlation)
            )
        }
        3 => {
            let selected = format!("{}({})", choices.pick(&["max", "min"]), simple_value(choices, &inner_scope, kind));
            let correlation = correlate(choices, scope, &inner_scope);
            let prefix = if choices.one_in(2) {
                format!("{} {negation}IN", value(choices, scope, kind, 0))
            } else {
                format!("{negation}EXISTS")
            };
            format!(
                "{prefix} (SELECT {selected} FROM observations AS {alias}{})",
                where_clause(choices, &inner_scope, correlation)
            )
        }
        _ => {
            let outer = value(choices, scope, kind, 0);
            let operator = choices.pick(&["= ANY", "> ALL", "<> ALL", "<= ANY"]);
            let selected = simple_value(choices, &inner_scope, kind);
            format!(
                "{outer} {operator} (SELECT {selected} FROM observations AS {alias}{})",
                where_clause(choices, &inner_scope, None)
            )
        }
    }
}

/// Generates the predicate that correlates a subquery with the outer row.
fn correlate(choices: &mut Choices, scope: &[Column], inner: &[Column]) -> Option<String> {
    let kind = [Kind::Text, Kind::Time, Kind::Integer][choices.below(3)];
    let outer: Vec<&Column> = scope.iter().filter(|column| column.kind == kind && !column.text.contains('(')).collect();
    let outer = outer.get(choices.below(outer.len().max(1)))?;
    let inner: Vec<&Column> = inner.iter().filter(|column| column.kind == kind).collect();
    Some(format!("{} = {}", inner[choices.below(inner.len())].text, outer.text))
}

fn where_clause(choices: &mut Choices, inner: &[Column], correlation: Option<String>) -> String {
    let local_condition = choices.one_in(2).then(|| format!("({})", conditions::condition(choices, inner, 0)));
    let conjuncts: Vec<String> = correlation.into_iter().chain(local_condition).collect();
    if conjuncts.is_empty() { String::new() } else { format!(" WHERE {}", conjuncts.join(" AND ")) }
}

//! Generates conditions with correlated or uncorrelated subqueries.

use super::choices::Choices;
use super::conditions;
use super::scope::{Column, Kind, columns_of, key_kind};
use super::values::{simple, value};

pub fn condition(choices: &mut Choices, scope: &[Column]) -> String {
    let alias = choices.name('s');
    let inner = columns_of(&alias);
    let not = choices.pick(&["", "NOT "]);
    let kind = key_kind(choices);
    match choices.below(5) {
        0 => {
            let (outer, selected) = (value(choices, scope, kind, 0), value(choices, &inner, kind, 1));
            let correlation = if choices.once_in(3) { correlate(choices, scope, &inner) } else { None };
            format!(
                "{outer} {not}IN (SELECT {selected} FROM observations AS {alias}{})",
                filter(choices, &inner, correlation)
            )
        }
        1 => {
            let correlation = correlate(choices, scope, &inner);
            format!("{not}EXISTS (SELECT 1 FROM observations AS {alias}{})", filter(choices, &inner, correlation))
        }
        2 => {
            let outer = value(choices, scope, kind, 0);
            let operator = choices.pick(&["=", "<", ">="]);
            let selected = format!("{}({})", choices.pick(&["max", "min"]), simple(choices, &inner, kind));
            let correlation = if choices.once_in(2) { correlate(choices, scope, &inner) } else { None };
            format!(
                "{outer} {operator} (SELECT {selected} FROM observations AS {alias}{})",
                filter(choices, &inner, correlation)
            )
        }
        3 => {
            let selected = format!("{}({})", choices.pick(&["max", "min"]), simple(choices, &inner, kind));
            let correlation = correlate(choices, scope, &inner);
            let prefix = if choices.once_in(2) {
                format!("{} {not}IN", value(choices, scope, kind, 0))
            } else {
                format!("{not}EXISTS")
            };
            format!("{prefix} (SELECT {selected} FROM observations AS {alias}{})", filter(choices, &inner, correlation))
        }
        _ => {
            let outer = value(choices, scope, kind, 0);
            let operator = choices.pick(&["= ANY", "> ALL", "<> ALL", "<= ANY"]);
            let selected = simple(choices, &inner, kind);
            format!(
                "{outer} {operator} (SELECT {selected} FROM observations AS {alias}{})",
                filter(choices, &inner, None)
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

fn filter(choices: &mut Choices, inner: &[Column], correlation: Option<String>) -> String {
    let own = choices.once_in(2).then(|| format!("({})", conditions::condition(choices, inner, 0)));
    let all: Vec<String> = correlation.into_iter().chain(own).collect();
    if all.is_empty() { String::new() } else { format!(" WHERE {}", all.join(" AND ")) }
}

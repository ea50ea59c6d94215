//! Conditions that ask the table a second time, alone or about the row at hand.

use super::choices::Choices;
use super::conditions;
use super::scope::{Column, Kind, columns_of, key_kind};
use super::values::{simple, value};

pub fn condition(choices: &mut Choices, scope: &[Column]) -> String {
    let alias = choices.name('s');
    let inner = columns_of(&alias);
    let not = choices.of(&["", "NOT "]);
    let kind = key_kind(choices);
    match choices.below(5) {
        0 => {
            let (outer, found) = (value(choices, scope, kind, 0), value(choices, &inner, kind, 1));
            let tied = if choices.once_in(3) { tie(choices, scope, &inner) } else { None };
            format!("{outer} {not}IN (SELECT {found} FROM observations AS {alias}{})", filter(choices, &inner, tied))
        }
        1 => {
            let tied = tie(choices, scope, &inner);
            format!("{not}EXISTS (SELECT 1 FROM observations AS {alias}{})", filter(choices, &inner, tied))
        }
        2 => {
            let outer = value(choices, scope, kind, 0);
            let operator = choices.of(&["=", "<", ">="]);
            let found = format!("{}({})", choices.of(&["max", "min"]), simple(choices, &inner, kind));
            let tied = if choices.once_in(2) { tie(choices, scope, &inner) } else { None };
            format!("{outer} {operator} (SELECT {found} FROM observations AS {alias}{})", filter(choices, &inner, tied))
        }
        3 => {
            let found = format!("{}({})", choices.of(&["max", "min"]), simple(choices, &inner, kind));
            let tied = tie(choices, scope, &inner);
            let asked = if choices.once_in(2) {
                format!("{} {not}IN", value(choices, scope, kind, 0))
            } else {
                format!("{not}EXISTS")
            };
            format!("{asked} (SELECT {found} FROM observations AS {alias}{})", filter(choices, &inner, tied))
        }
        _ => {
            let outer = value(choices, scope, kind, 0);
            let operator = choices.of(&["= ANY", "> ALL", "<> ALL", "<= ANY"]);
            let found = simple(choices, &inner, kind);
            format!("{outer} {operator} (SELECT {found} FROM observations AS {alias}{})", filter(choices, &inner, None))
        }
    }
}

/// What ties a row of the subquery to one outside.
fn tie(choices: &mut Choices, scope: &[Column], inner: &[Column]) -> Option<String> {
    let kind = [Kind::Text, Kind::Time, Kind::Whole][choices.below(3)];
    let outer: Vec<&Column> = scope.iter().filter(|column| column.kind == kind && !column.text.contains('(')).collect();
    let outer = outer.get(choices.below(outer.len().max(1)))?;
    let inner: Vec<&Column> = inner.iter().filter(|column| column.kind == kind).collect();
    Some(format!("{} = {}", inner[choices.below(inner.len())].text, outer.text))
}

fn filter(choices: &mut Choices, inner: &[Column], tied: Option<String>) -> String {
    let own = choices.once_in(2).then(|| format!("({})", conditions::condition(choices, inner, 0)));
    let all: Vec<String> = tied.into_iter().chain(own).collect();
    if all.is_empty() { String::new() } else { format!(" WHERE {}", all.join(" AND ")) }
}

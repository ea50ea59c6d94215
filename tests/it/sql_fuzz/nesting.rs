//! Generates stacks of operators, in which the optimizer applies what it knows about one operator to another: unique
//! keys, orders, limits and correlations.
//!
//! Every subquery has the same [`COLUMNS`], so any operator can read any other. Values repeat and are often NULL.

use super::choices::Choices;
use super::conditions::condition;
use super::postgresql::DIRECTIONS;
use super::queries::Statement;
use super::scope::{Column, Kind};

const COLUMNS: [(&str, Kind); 4] =
    [("x1", Kind::Text), ("x2", Kind::Integer), ("x3", Kind::ExactFloat), ("x4", Kind::Time)];

pub fn statement(choices: &mut Choices) -> Statement {
    let depth = [1, 1, 2, 2, 3][choices.below(5)];
    let from = format!("FROM ({}) AS q", query(choices, depth, None));
    let form = choices.below(5);
    let sql = match form {
        0 => format!("SELECT * {from}"),
        1 => format!("SELECT DISTINCT {} {from}", keys(choices, "q")),
        2 => format!("SELECT count(*) {from} GROUP BY {}", keys(choices, "q")),
        3 => format!("SELECT {} AS x0 {from} ORDER BY 1{}", key(choices, "q"), choices.pick(&DIRECTIONS)),
        _ => format!("SELECT * {from} ORDER BY {}", total_order(choices, "q")),
    };
    Statement { is_ordered: form > 2, ..Statement::new("nesting", "UTC", sql) }
}

/// Generates `depth` operators above a scan, which is correlated with the table `outer`.
fn query(choices: &mut Choices, depth: usize, outer: Option<&str>) -> String {
    choices.part(|choices| {
        let q = &choices.unique_alias('q');
        if depth == 0 {
            return scan(choices, q, outer);
        }
        let from = &format!("FROM ({}) AS {q}", query(choices, depth - 1, outer));
        // Several of the later operators are rejected above a correlation, so they are rare there.
        let operators = if outer.is_some() && !choices.one_in(4) { 8 } else { 15 };
        match choices.below(operators) {
            0 => format!("SELECT * {from} WHERE {}", filter(choices, q)),
            1 => format!("SELECT DISTINCT {} {from}", with_integer(q, &format!("{q}.x2 % 2"))),
            2 | 3 => grouping(choices, q, from),
            4 | 5 => format!("SELECT {} {from}", with_integer(q, &window(choices, q))),
            6 | 7 => join(choices, q, from),
            8 | 9 => page(choices, q, from),
            10 => unnest(choices, q, from),
            11 => {
                let operator = choices.pick(&["UNION ALL", "UNION", "EXCEPT", "INTERSECT ALL"]);
                format!("({}) {operator} SELECT * {from}", second_input(choices, None))
            }
            _ => correlated(choices, q, from),
        }
    })
}

fn second_input(choices: &mut Choices, outer: Option<&str>) -> String {
    let depth = choices.below(5).div_ceil(3);
    query(choices, depth, outer)
}

/// Selects about 20 rows, so that several joins stay small.
fn scan(choices: &mut Choices, t: &str, outer: Option<&str>) -> String {
    let mut values = [
        format!("nullif({t}.agency, '50%')"),
        format!("{t}.{}", choices.pick(&["category", "aqi % 5"])),
        format!("{t}.concentration"),
        format!("{t}.utc"),
    ];
    let mut filter = format!("{t}.parameter = '{}' AND {t}.utc < '2020-10-10'", choices.pick(&["CO", "NO2"]));
    if let Some(outer) = outer {
        let correlations = choices.list(1, 2, |choices| {
            let index = choices.below(values.len());
            let operator = if choices.one_in(24) { choices.pick(&["<", "<>", "IS NOT DISTINCT FROM"]) } else { "=" };
            format!(" AND {} {operator} {outer}.{}", values[index], COLUMNS[index].0)
        });
        filter += &correlations.concat();
        if choices.one_in(4) {
            values[1] = format!("rank() OVER (ORDER BY {t}.utc DESC)");
        }
    }
    format!("SELECT {} FROM observations AS {t} WHERE {filter}", select_list(|index, _| values[index].clone()))
}

fn filter(choices: &mut Choices, q: &str) -> String {
    if !choices.one_in(3) {
        return condition(choices, &COLUMNS.map(|(name, kind)| Column { text: format!("{q}.{name}"), kind }), 0);
    }
    let lists = choices.list(2, 3, |choices| {
        format!(
            "{q}.x2 {} ({})",
            choices.pick(&["IN", "NOT IN"]),
            choices.pick(&["1, 2", "0, 3, 4, 5", "1", "2, NULL"])
        )
    });
    format!("{}({})", choices.pick(&["", "NOT "]), lists.join(choices.pick(&[" AND ", " OR "])))
}

fn grouping(choices: &mut Choices, q: &str, from: &str) -> String {
    let keys: &[&str] = [&["x1"][..], &["x2"], &["x4"], &["x1", "x2"], &[]][choices.below(5)];
    let items = select_list(|_, name| match name {
        _ if keys.contains(&name) => format!("{q}.{name}"),
        "x2" => "count(*)".to_owned(),
        _ => format!("max({q}.{name})"),
    });
    let group = match keys.join(", ") {
        keys if keys.is_empty() => keys,
        keys if choices.one_in(6) => format!(" GROUP BY ROLLUP ({keys})"),
        keys => format!(" GROUP BY {keys}"),
    };
    let having = if choices.one_in(5) { choices.pick(&[" HAVING count(*) > 1", " HAVING count(*) < 3"]) } else { "" };
    format!("SELECT {items} {from}{group}{having}")
}

fn window(choices: &mut Choices, q: &str) -> String {
    let partition = if choices.one_in(2) { format!("PARTITION BY {}", key(choices, q)) } else { String::new() };
    match choices.below(4) {
        0 => format!("count(*) OVER ({partition})"),
        1 => format!("{} OVER ({partition} ORDER BY {})", choices.pick(&["count(*)", "rank()"]), keys(choices, q)),
        2 => format!("row_number() OVER ({partition} ORDER BY {})", total_order(choices, q)),
        _ => {
            let order = total_order(choices, q);
            format!("max({q}.x2) OVER ({partition} ORDER BY {order} ROWS BETWEEN CURRENT ROW AND 1 FOLLOWING)")
        }
    }
}

/// Joins one or two more inputs, by keys with either rule for NULL.
fn join(choices: &mut Choices, q: &str, from: &str) -> String {
    let mut tables = vec![q.to_owned()];
    let joins = choices.list(1, 2, |choices| {
        let alias = choices.unique_alias('j');
        let join = if choices.one_in(12) { "RIGHT JOIN" } else { choices.pick(&["JOIN", "JOIN", "LEFT JOIN"]) };
        let other = &tables[choices.below(tables.len())];
        let on = choices.list(1, 2, |choices| equality(choices, other, &alias)).join(" AND ");
        let input = if choices.one_in(3) { second_input(choices, None) } else { query(choices, 0, None) };
        tables.push(alias.clone());
        format!(" {join} ({input}) AS {alias} ON {on}")
    });
    let filter = if choices.one_in(4) { format!(" WHERE {}", equality(choices, q, &tables[1])) } else { String::new() };
    let items = select_list(|_, name| format!("{}.{name}", tables[choices.below(tables.len())]));
    format!("SELECT {items} {from}{}{filter}", joins.concat())
}

fn equality(choices: &mut Choices, left: &str, right: &str) -> String {
    let name = choices.pick(&["x1", "x2", "x3"]);
    format!("{left}.{name} {} {right}.{name}", choices.pick(&["=", "IS NOT DISTINCT FROM"]))
}

fn page(choices: &mut Choices, q: &str, from: &str) -> String {
    let limit = choices.pick(&["LIMIT 12", "LIMIT 5 OFFSET 3", "LIMIT 2 OFFSET 2", "OFFSET 1", "LIMIT 1"]);
    if choices.one_in(2) {
        return format!("SELECT * {from} ORDER BY {} {limit}", total_order(choices, q));
    }
    // A unique key allows a short order, which a later sort may extend.
    let key = choices.pick(&["x4", "x2"]);
    let items = select_list(|_, name| if name == key { format!("{q}.{name}") } else { format!("min({q}.{name})") });
    let page = format!("SELECT {items} {from} GROUP BY {q}.{key} ORDER BY {key} {limit}");
    let window = match choices.below(4) {
        0 | 1 => return page,
        2 => format!("ORDER BY {q}.{key}, {q}.x1"),
        _ => format!("{} BY CAST({q}.x4 AS TIME)", choices.pick(&["ORDER", "PARTITION"])),
    };
    format!("SELECT {} FROM ({page}) AS {q}", with_integer(q, &format!("count(*) OVER ({window})")))
}

fn unnest(choices: &mut Choices, q: &str, from: &str) -> String {
    if choices.one_in(2) {
        return format!("SELECT {} {from}", with_integer(q, &format!("generate_series(0, {q}.x2 % 3)")));
    }
    let values = choices.pick(&["generate_series(1, 2)", "unnest(array_agg(x2))"]);
    format!("SELECT {q}.x1, {values} AS x2, min({q}.x3) AS x3, min({q}.x4) AS x4 {from} GROUP BY {q}.x1")
}

fn correlated(choices: &mut Choices, q: &str, from: &str) -> String {
    let s = &choices.unique_alias('s');
    let inner = second_input(choices, Some(q));
    let negation = choices.pick(&["", "NOT "]);
    match choices.below(6) {
        0 => format!("SELECT * {from} WHERE {negation}EXISTS ({inner})"),
        1 => format!("SELECT * {from} WHERE {q}.x2 {negation}IN (SELECT {s}.x2 FROM ({inner}) AS {s})"),
        2 => {
            let scalar = format!("(SELECT {}({s}.x2) FROM ({inner}) AS {s})", choices.pick(&["count", "max"]));
            format!("SELECT {} {from}", with_integer(q, &scalar))
        }
        _ => {
            let join = choices.pick(&["JOIN", "LEFT JOIN"]);
            let on = if choices.one_in(3) { format!("{s}.x2 <= 1") } else { "TRUE".to_owned() };
            let items = select_list(|_, name| format!("{}.{name}", choices.pick(&[s.as_str(), s, q])));
            format!("SELECT {items} {from} {join} LATERAL ({inner}) AS {s} ON {on}")
        }
    }
}

/// Generates a column, or a cast or function of one, which may or may not preserve its order.
fn key(choices: &mut Choices, q: &str) -> String {
    // The oracles hold the decimals of a random table as floats, whose ties round differently.
    let is_float = choices.names.0.is_empty();
    let rounded = if is_float { "CAST(@.x3 AS BIGINT)" } else { "CAST(CAST(@.x3 AS DOUBLE PRECISION) AS BIGINT)" };
    let key = match choices.one_in(2) {
        false => choices.pick(&["@.x4", "@.x4", "@.x1", "@.x2"]),
        true => choices.pick(&[
            "CAST(@.x4 AS TIME)",
            "CAST(@.x4 AS DATE)",
            "CAST(CAST(@.x4 AS TIMESTAMP) AS TIME)",
            "CAST(@.x2 AS TEXT)",
            "CAST(@.x2 AS DOUBLE PRECISION)",
            rounded,
            "(- @.x3)",
            "abs(@.x2)",
            "(@.x2 > 1 OR NULL)",
        ]),
    };
    key.replace('@', q)
}

fn keys(choices: &mut Choices, q: &str) -> String {
    choices.list(1, 2, |choices| key(choices, q)).join(", ")
}

/// Generates sort keys in which only equal rows tie.
fn total_order(choices: &mut Choices, q: &str) -> String {
    let first = key(choices, q);
    let others = COLUMNS.map(|(name, _)| format!("{q}.{name}")).into_iter().filter(|column| *column != first);
    let keys = std::iter::once(first.clone()).chain(others);
    Vec::from_iter(keys.map(|key| if choices.one_in(3) { key + choices.pick(&DIRECTIONS) } else { key })).join(", ")
}

/// Returns the columns of `q` with another value for the integer.
fn with_integer(q: &str, value: &str) -> String {
    select_list(|_, name| if name == "x2" { value.to_owned() } else { format!("{q}.{name}") })
}

/// Returns a select list, given the value for each index and name of [`COLUMNS`].
fn select_list(mut value: impl FnMut(usize, &str) -> String) -> String {
    let items = COLUMNS.iter().enumerate().map(|(index, (name, _))| format!("{} AS {name}", value(index, name)));
    Vec::from_iter(items).join(", ")
}

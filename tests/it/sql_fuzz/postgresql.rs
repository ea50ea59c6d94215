//! Generates statements for comparison with PostgreSQL. Most cover one topic, so that they are cheap and their failures
//! are easy to read.

use super::choices::Choices;
use super::conditions::condition;
use super::queries::{Statement, statement as any_query};
use super::scope::{Column, Kind, any_kind, columns_of, key_kind};
use super::selects::{grouping_key, select_from};
use super::sources::Source;
use super::values::value;
use super::{nesting, times};

const TABLE: &str = "observations AS t";
pub const DIRECTIONS: [&str; 4] = ["", " DESC", " NULLS FIRST", " DESC NULLS LAST"];
/// Identifies a row of the table.
const ROW_ORDER: &str = "t.utc, t.full_aqs_id, t.parameter";

pub fn statement(choices: &mut Choices) -> Statement {
    choices.is_postgresql = true;
    let time_zone = times::time_zone_name(choices);
    let scope = columns_of(choices, "t");
    let (topic, sql) = match choices.below(28) {
        0..5 => ("time expression", time_expression(choices, &scope)),
        5..8 => ("local-day filter", local_time_filter(choices)),
        8 | 9 => ("local grouping", local_time_grouping(choices, &scope)),
        10 => ("aggregate", aggregate(choices, &scope)),
        11 if choices.one_in(2) => ("rank division", rank_division(choices, &scope)),
        11 => {
            return Statement {
                tolerance: 1e-6,
                ..Statement::new("statistics", time_zone, statistics(choices, &scope))
            };
        }
        12 => ("generate_series", series(choices)),
        13 => return Statement { time_zone, ..distinct_on(choices, &scope) },
        20.. => return Statement { time_zone, ..nesting::statement(choices) },
        _ => return Statement { time_zone, ..any_query(choices) },
    };
    Statement::new(topic, time_zone, sql)
}

fn time_expression(choices: &mut Choices, scope: &[Column]) -> String {
    let kinds =
        [Kind::Time, Kind::Time, Kind::Time, Kind::Date, Kind::Boolean, Kind::Text, Kind::ExactFloat, Kind::Integer];
    let expression = match choices.below(kinds.len() + 2) {
        index if index < kinds.len() => times::expression(choices, scope, kinds[index], 2),
        _ if choices.one_in(2) => times::expression(choices, scope, Kind::InexactFloat, 2),
        _ if choices.one_in(2) => Some(format!("CAST({} AS TIME)", value(choices, scope, Kind::Time, 2))),
        _ => Some(format!("{} - {}", value(choices, scope, Kind::Time, 2), value(choices, scope, Kind::Time, 2))),
    };
    format!("SELECT t.utc, {} AS x1 FROM {TABLE}", expression.expect("these kinds have time expressions"))
}

fn local_time_filter(choices: &mut Choices) -> String {
    let filters = choices.list(1, 2, |choices| times::local_filter(choices, "t.utc"));
    let filter = filters.join(choices.pick(&[" AND ", " AND ", " OR "]));
    let filter = if choices.one_in(8) { format!("NOT ({filter})") } else { filter };
    // A count alone can be computed from the statistics of a partition.
    let items = choices.pick(&["t.utc", "count(*)", "count(*), min(t.utc), max(t.utc)"]);
    format!("SELECT {items} FROM {TABLE} WHERE {filter}")
}

/// Generates a grouping by local date or time. Such keys are pushed down to the workers.
fn local_time_grouping(choices: &mut Choices, scope: &[Column]) -> String {
    let key = match choices.one_in(2) {
        true => {
            let kind = [Kind::Time, Kind::Date, Kind::ExactFloat][choices.below(3)];
            times::expression(choices, scope, kind, 1).expect("these kinds have time expressions")
        }
        false => times::local_value(choices, "t.utc").text,
    };
    let local_value = times::local_value(choices, "t.utc").text;
    let aggregate = if choices.one_in(3) { format!("max({local_value})") } else { "sum(t.concentration)".to_owned() };
    let filter = match choices.one_in(3) {
        true => format!(" WHERE {}", times::local_filter(choices, "t.utc")),
        false => String::new(),
    };
    format!("SELECT {key} AS x1, count(*), {aggregate} FROM {TABLE}{filter} GROUP BY 1")
}

/// Generates ordered `string_agg`, and aggregates whose argument fails on rows that `FILTER` excludes.
fn aggregate(choices: &mut Choices, scope: &[Column]) -> String {
    let text = choices.pick(&["t.unit", "t.site_name", "t.parameter", "upper(t.agency)", "nullif(t.parameter, 'CO')"]);
    let call = |choices: &mut Choices| match choices.below(5) {
        0 => format!("string_agg({text}, ';' ORDER BY {text}{})", choices.pick(&DIRECTIONS)),
        1 => format!("string_agg(DISTINCT {text}, ';' ORDER BY {text}{})", choices.pick(&DIRECTIONS)),
        2 => {
            let first = format!("{}{}", random_column(choices, scope), choices.pick(&DIRECTIONS));
            format!("string_agg({text}, ',' ORDER BY {first}, {ROW_ORDER}){}", optional_filter_clause(choices, scope))
        }
        3 => {
            format!(
                "{}(100 / t.category) FILTER (WHERE t.category <> 0)",
                choices.pick(&["sum", "max", "avg", "count"])
            )
        }
        _ => format!("{}(ln(t.concentration)) FILTER (WHERE t.concentration > 0)", choices.pick(&["max", "avg"])),
    };
    // Two different orders in one query may be rejected as unsupported, so they are rare.
    let calls_max = 1 + usize::from(choices.one_in(3));
    let calls = choices.list(1, calls_max, call);
    grouped_query(choices, scope, &calls.join(", "))
}

/// Generates a two-argument statistical aggregate. It appears only in the select list: its value has rounding errors,
/// so ordering or grouping by it could differ between systems.
fn statistics(choices: &mut Choices, scope: &[Column]) -> String {
    let function = choices.pick(&[
        "corr",
        "covar_pop",
        "covar_samp",
        "regr_slope",
        "regr_intercept",
        "regr_r2",
        "regr_count",
        "regr_avgx",
        "regr_avgy",
        "regr_sxx",
        "regr_sxy",
        "regr_syy",
    ]);
    let y = choices.pick(&["t.concentration", "t.aqi", "t.latitude"]);
    // The large offset tests numerical stability: a formula that subtracts sums of squares would exceed the tolerance.
    let x = choices.pick(&["t.raw_concentration", "t.category", "t.longitude", "t.raw_concentration + 1000000"]);
    let call = format!("{function}({y}, {x}){}", optional_filter_clause(choices, scope));
    grouped_query(choices, scope, &call)
}

fn grouped_query(choices: &mut Choices, scope: &[Column], aggregates: &str) -> String {
    let key = match choices.below(4) {
        0 => return format!("SELECT {aggregates} FROM {TABLE}"),
        1 => times::local_value(choices, "t.utc").text,
        _ => random_column(choices, scope).to_owned(),
    };
    format!("SELECT {key} AS x1, {aggregates} FROM {TABLE} GROUP BY 1")
}

/// Generates a division that involves a rank or row number, to check its result type and rounding.
fn rank_division(choices: &mut Choices, scope: &[Column]) -> String {
    let partition =
        if choices.one_in(2) { format!("PARTITION BY {} ", random_column(choices, scope)) } else { String::new() };
    let order = format!("{partition}ORDER BY {}{}", random_column(choices, scope), choices.pick(&DIRECTIONS));
    let rank = match choices.one_in(2) {
        true => format!("{} OVER ({order}, {ROW_ORDER})", choices.pick(&["row_number()", "ntile(7)"])),
        false => format!("{} OVER ({order})", choices.pick(&["rank()", "dense_rank()", "count(*)"])),
    };
    let quotient = match choices.below(4) {
        0 => format!("{rank} / {}", choices.pick(&["2", "24", "-3", "2.0"])),
        1 => format!("({rank} - 5) {} 3", choices.pick(&["/", "%"])),
        2 => format!("100 * {rank} / count(*) OVER ({partition})"),
        _ => format!("t.aqi / {rank}"),
    };
    format!("SELECT {ROW_ORDER}, {quotient} AS x1 FROM {TABLE}")
}

fn series(choices: &mut Choices) -> String {
    let text = format!("{} AS g(x1)", times::series(choices));
    match choices.below(4) {
        0 | 1 => format!("SELECT g.x1 FROM {text}"),
        2 => {
            let time = choices.pick(&["t.utc", "date_trunc('day', t.utc)", "t.utc::date"]);
            format!("SELECT g.x1, count(t.utc) FROM {text} LEFT JOIN {TABLE} ON {time} = g.x1 GROUP BY 1")
        }
        _ => {
            let columns = vec![Column { text: "g.x1".to_owned(), kind: Kind::Time }];
            let kinds = choices.list(1, 2, any_kind);
            select_from(choices, &Source { text, columns, unique_key: Vec::new() }, &kinds, 0)
        }
    }
}

/// Generates a `DISTINCT ON` query. Its `ORDER BY` may be absent, or may list a prefix of the keys, permute or repeat
/// them, or add other expressions.
fn distinct_on(choices: &mut Choices, scope: &[Column]) -> Statement {
    let key_or_column = |choices: &mut Choices| grouping_key(choices, scope).unwrap_or_else(|| scope[0].clone()).text;
    let mut keys = choices.list(1, 3, key_or_column);
    let key_list = keys.join(", ");
    let first = choices.below(keys.len());
    keys.rotate_left(first);
    // Columns other than the keys have deterministic values only if the order is total.
    let is_total_order = !choices.one_in(3);
    let mut items: Vec<String> = keys.iter().filter(|_| !choices.one_in(4)).cloned().collect();
    if is_total_order {
        items.extend(choices.list(1, 2, |choices| {
            let kind = key_kind(choices);
            value(choices, scope, kind, 1)
        }));
    } else if items.is_empty() {
        items.push(keys[0].clone());
    }
    let ordered_key_count = if is_total_order { keys.len() } else { choices.below(keys.len() + 1) };
    let mut order = keys[..ordered_key_count].to_vec();
    if is_total_order {
        order.extend(choices.list(0, 2, key_or_column));
        order.extend(ROW_ORDER.split(", ").map(str::to_owned));
    }
    let term = |expression: &String| {
        let name = match (items.iter().position(|item| item == expression), choices.below(3)) {
            (Some(index), 1) => format!("x{}", index + 1),
            (Some(index), 2) => (index + 1).to_string(),
            _ => expression.clone(),
        };
        name + choices.pick(&DIRECTIONS)
    };
    let order: Vec<String> = order.iter().map(term).collect();
    let items: Vec<String> =
        items.iter().enumerate().map(|(index, item)| format!("{item} AS x{}", index + 1)).collect();
    let mut sql = format!("SELECT DISTINCT ON ({key_list}) {} FROM {TABLE}", items.join(", "));
    if choices.one_in(4) {
        sql += &format!(" WHERE {}", condition(choices, scope, 0));
    }
    if !order.is_empty() {
        sql += &format!(" ORDER BY {}", order.join(", "));
    }
    let in_order = ordered_key_count == keys.len();
    let is_nested = choices.one_in(5);
    if in_order {
        sql += choices.pick(&["", "", " LIMIT 3", " OFFSET 1 FETCH FIRST 2 ROWS ONLY"]);
    }
    let sql = if is_nested { format!("SELECT q.x1, count(*) FROM ({sql}) AS q GROUP BY 1") } else { sql };
    Statement { is_ordered: in_order && !is_nested, ..Statement::new("DISTINCT ON", "UTC", sql) }
}

fn random_column<'a>(choices: &mut Choices, scope: &'a [Column]) -> &'a str {
    &scope[choices.below(scope.len())].text
}

fn optional_filter_clause(choices: &mut Choices, scope: &[Column]) -> String {
    if choices.one_in(4) { format!(" FILTER (WHERE {})", condition(choices, scope, 0)) } else { String::new() }
}

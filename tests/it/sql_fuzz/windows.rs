//! Generates window functions whose result does not depend on the order of ties. Functions of individual rows get a
//! total order, and are omitted if no columns are known to identify a row.

use super::choices::Choices;
use super::scope::{Column, Kind};
use super::values::simple;

/// Generates a window function call. `identity` lists columns that identify an input row, or is empty if there are
/// none.
pub fn window(choices: &mut Choices, scope: &[Column], identity: &[String], kind: Kind) -> String {
    let partition = match choices.once_in(2) {
        true => format!("PARTITION BY {}", any_column(choices, scope)),
        false => String::new(),
    };
    if !identity.is_empty() && choices.once_in(2) {
        let total = format!("{partition} ORDER BY {}", in_order(choices, identity));
        over_rows(choices, scope, &total, kind)
    } else {
        over_peers(choices, scope, &partition, kind)
    }
}

fn over_rows(choices: &mut Choices, scope: &[Column], total: &str, kind: Kind) -> String {
    let argument = simple(choices, scope, if kind == Kind::Rounded { Kind::Exact } else { kind });
    let frame =
        choices.pick(&[" ROWS BETWEEN 2 PRECEDING AND CURRENT ROW", " ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING", ""]);
    match (kind, choices.below(4)) {
        (Kind::Interval, _) => {
            let time = simple(choices, scope, Kind::Time);
            format!("({time} - lag({time}) OVER ({total}))")
        }
        (Kind::Rounded, _) => format!("avg({argument}) OVER ({total}{frame})"),
        (Kind::Integer, 0) => format!("row_number() OVER ({total})"),
        (Kind::Integer | Kind::Exact, 1) => format!("sum({argument}) OVER ({total}{frame})"),
        (_, 0 | 1) => format!("{}({argument}) OVER ({total}{frame})", choices.pick(&["first_value", "last_value"])),
        (_, _) => {
            format!("{}({argument}{}) OVER ({total})", choices.pick(&["lag", "lead"]), choices.pick(&["", ", 2"]))
        }
    }
}

fn over_peers(choices: &mut Choices, scope: &[Column], partition: &str, kind: Kind) -> String {
    let order = format!("{partition} ORDER BY {}", any_column(choices, scope));
    let peers = match choices.below(4) {
        0 => partition.to_owned(),
        1 => format!("{order} NULLS LAST"),
        2 => format!("{order} DESC NULLS FIRST"),
        _ => by_distance(choices, scope, partition),
    };
    match (kind, choices.below(3)) {
        (Kind::Integer, 0) => format!("count(*) OVER ({peers})"),
        (Kind::Integer, 1) => format!("{}() OVER ({order} DESC NULLS LAST)", choices.pick(&["rank", "dense_rank"])),
        (Kind::Integer | Kind::Exact, _) => format!("sum({}) OVER ({peers})", simple(choices, scope, kind)),
        (Kind::Rounded, 0) => {
            format!("{}() OVER ({order} NULLS LAST)", choices.pick(&["percent_rank", "cume_dist"]))
        }
        (Kind::Rounded, _) => format!("avg({}) OVER ({peers})", simple(choices, scope, Kind::Exact)),
        (Kind::Boolean, _) => format!("(count(*) OVER ({peers}) > 9)"),
        (Kind::Interval, _) => {
            let time = simple(choices, scope, Kind::Time);
            format!("({time} - min({time}) OVER ({peers}))")
        }
        (_, _) => format!("{}({}) OVER ({peers})", choices.pick(&["max", "min"]), simple(choices, scope, kind)),
    }
}

/// Generates a RANGE frame of all rows within a fixed distance of the current one.
fn by_distance(choices: &mut Choices, scope: &[Column], partition: &str) -> String {
    let measured = scope.iter().find(|column| matches!(column.kind, Kind::Integer | Kind::Exact | Kind::Time));
    let Some(column) = measured else { return partition.to_owned() };
    let distance = if column.kind == Kind::Time { "INTERVAL '8 hours'" } else { "10" };
    let direction = choices.pick(&["NULLS LAST", "NULLS FIRST", "DESC NULLS LAST"]);
    let end = if choices.once_in(2) { format!("{distance} FOLLOWING") } else { "CURRENT ROW".to_owned() };
    format!("{partition} ORDER BY {} {direction} RANGE BETWEEN {distance} PRECEDING AND {end}", column.text)
}

fn any_column(choices: &mut Choices, scope: &[Column]) -> String {
    scope[choices.below(scope.len())].text.clone()
}

fn in_order(choices: &mut Choices, identity: &[String]) -> String {
    let direction = choices.pick(&[" NULLS LAST", " DESC NULLS FIRST"]);
    let keys: Vec<String> = identity.iter().map(|key| format!("{key}{direction}")).collect();
    keys.join(", ")
}

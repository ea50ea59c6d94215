//! Generates window functions with deterministic results. Functions that depend on row position, such as `lag`, need a
//! total order, so they are generated only if the input has a unique key.

use super::choices::Choices;
use super::scope::{Column, Kind};
use super::values::simple_value;

/// Generates a window function call. `unique_key` lists columns that identify an input row, or is empty if there are
/// none.
pub fn window(choices: &mut Choices, scope: &[Column], unique_key: &[String], kind: Kind) -> String {
    let partition = match choices.one_in(2) {
        true => format!("PARTITION BY {}", any_column(choices, scope)),
        false => String::new(),
    };
    if !unique_key.is_empty() && choices.one_in(2) {
        let total_order = format!("{partition} ORDER BY {}", order_by_keys(choices, unique_key));
        row_window(choices, scope, &total_order, kind)
    } else {
        peer_window(choices, scope, &partition, kind)
    }
}

/// Generates a window function whose result depends on the position of each row, so it needs a total order.
fn row_window(choices: &mut Choices, scope: &[Column], total_order: &str, kind: Kind) -> String {
    let argument = simple_value(choices, scope, if kind == Kind::InexactFloat { Kind::ExactFloat } else { kind });
    let frame =
        choices.pick(&[" ROWS BETWEEN 2 PRECEDING AND CURRENT ROW", " ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING", ""]);
    match (kind, choices.below(4)) {
        (Kind::Interval, _) => {
            let time = simple_value(choices, scope, Kind::Time);
            format!("({time} - lag({time}) OVER ({total_order}))")
        }
        (Kind::InexactFloat, _) => format!("avg({argument}) OVER ({total_order}{frame})"),
        (Kind::Integer, 0) => format!("row_number() OVER ({total_order})"),
        (Kind::Integer | Kind::ExactFloat, 1) => format!("sum({argument}) OVER ({total_order}{frame})"),
        (_, 0 | 1) => {
            format!("{}({argument}) OVER ({total_order}{frame})", choices.pick(&["first_value", "last_value"]))
        }
        (_, _) => {
            format!("{}({argument}{}) OVER ({total_order})", choices.pick(&["lag", "lead"]), choices.pick(&["", ", 2"]))
        }
    }
}

/// Generates a window function that has the same result for all rows that tie in the order.
fn peer_window(choices: &mut Choices, scope: &[Column], partition: &str, kind: Kind) -> String {
    let order = format!("{partition} ORDER BY {}", any_column(choices, scope));
    let window_spec = match choices.below(4) {
        0 => partition.to_owned(),
        1 => format!("{order} NULLS LAST"),
        2 => format!("{order} DESC NULLS FIRST"),
        _ => range_frame(choices, scope, partition),
    };
    match (kind, choices.below(3)) {
        (Kind::Integer, 0) => format!("count(*) OVER ({window_spec})"),
        (Kind::Integer, 1) => format!("{}() OVER ({order} DESC NULLS LAST)", choices.pick(&["rank", "dense_rank"])),
        (Kind::Integer | Kind::ExactFloat, _) => {
            format!("sum({}) OVER ({window_spec})", simple_value(choices, scope, kind))
        }
        (Kind::InexactFloat, 0) => {
            format!("{}() OVER ({order} NULLS LAST)", choices.pick(&["percent_rank", "cume_dist"]))
        }
        (Kind::InexactFloat, _) => {
            format!("avg({}) OVER ({window_spec})", simple_value(choices, scope, Kind::ExactFloat))
        }
        (Kind::Boolean, _) => format!("(count(*) OVER ({window_spec}) > 9)"),
        (Kind::Interval, _) => {
            let time = simple_value(choices, scope, Kind::Time);
            format!("({time} - min({time}) OVER ({window_spec}))")
        }
        (_, _) => {
            format!("{}({}) OVER ({window_spec})", choices.pick(&["max", "min"]), simple_value(choices, scope, kind))
        }
    }
}

/// Generates a RANGE frame of all rows within a fixed distance of the current one.
fn range_frame(choices: &mut Choices, scope: &[Column], partition: &str) -> String {
    let order_column = scope.iter().find(|column| matches!(column.kind, Kind::Integer | Kind::ExactFloat | Kind::Time));
    let Some(column) = order_column else { return partition.to_owned() };
    let distance = if column.kind == Kind::Time { "INTERVAL '8 hours'" } else { "10" };
    let direction = choices.pick(&["NULLS LAST", "NULLS FIRST", "DESC NULLS LAST"]);
    let end = if choices.one_in(2) { format!("{distance} FOLLOWING") } else { "CURRENT ROW".to_owned() };
    format!("{partition} ORDER BY {} {direction} RANGE BETWEEN {distance} PRECEDING AND {end}", column.text)
}

fn any_column(choices: &mut Choices, scope: &[Column]) -> String {
    scope[choices.below(scope.len())].text.clone()
}

fn order_by_keys(choices: &mut Choices, unique_key: &[String]) -> String {
    let direction = choices.pick(&[" NULLS LAST", " DESC NULLS FIRST"]);
    let keys: Vec<String> = unique_key.iter().map(|key| format!("{key}{direction}")).collect();
    keys.join(", ")
}

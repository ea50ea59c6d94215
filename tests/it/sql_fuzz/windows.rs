//! Windows whose answer does not depend on how ties are ordered. What looks at single rows has them in total order, and
//! is left out where no columns are known to tell all rows apart.

use super::choices::Choices;
use super::scope::{Column, Kind};
use super::values::simple;

/// `identity` names one row of what is selected from; it is empty if nothing does.
pub fn window(choices: &mut Choices, scope: &[Column], identity: &[String], kind: Kind) -> String {
    let partition = match choices.once_in(2) {
        true => format!("PARTITION BY {}", one(choices, scope)),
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
        choices.of(&[" ROWS BETWEEN 2 PRECEDING AND CURRENT ROW", " ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING", ""]);
    match (kind, choices.below(4)) {
        (Kind::Span, _) => {
            let time = simple(choices, scope, Kind::Time);
            format!("({time} - lag({time}) OVER ({total}))")
        }
        (Kind::Rounded, _) => format!("avg({argument}) OVER ({total}{frame})"),
        (Kind::Whole, 0) => format!("row_number() OVER ({total})"),
        (Kind::Whole | Kind::Exact, 1) => format!("sum({argument}) OVER ({total}{frame})"),
        (_, 0 | 1) => format!("{}({argument}) OVER ({total}{frame})", choices.of(&["first_value", "last_value"])),
        (_, _) => format!("{}({argument}{}) OVER ({total})", choices.of(&["lag", "lead"]), choices.of(&["", ", 2"])),
    }
}

fn over_peers(choices: &mut Choices, scope: &[Column], partition: &str, kind: Kind) -> String {
    let order = format!("{partition} ORDER BY {}", one(choices, scope));
    let peers = match choices.below(4) {
        0 => partition.to_owned(),
        1 => format!("{order} NULLS LAST"),
        2 => format!("{order} DESC NULLS FIRST"),
        _ => by_distance(choices, scope, partition),
    };
    match (kind, choices.below(3)) {
        (Kind::Whole, 0) => format!("count(*) OVER ({peers})"),
        (Kind::Whole, 1) => format!("{}() OVER ({order} DESC NULLS LAST)", choices.of(&["rank", "dense_rank"])),
        (Kind::Whole | Kind::Exact, _) => format!("sum({}) OVER ({peers})", simple(choices, scope, kind)),
        (Kind::Rounded, 0) => {
            format!("{}() OVER ({order} NULLS LAST)", choices.of(&["percent_rank", "cume_dist"]))
        }
        (Kind::Rounded, _) => format!("avg({}) OVER ({peers})", simple(choices, scope, Kind::Exact)),
        (Kind::Truth, _) => format!("(count(*) OVER ({peers}) > 9)"),
        (Kind::Span, _) => {
            let time = simple(choices, scope, Kind::Time);
            format!("({time} - min({time}) OVER ({peers}))")
        }
        (_, _) => format!("{}({}) OVER ({peers})", choices.of(&["max", "min"]), simple(choices, scope, kind)),
    }
}

/// All rows not further from this one than so much.
fn by_distance(choices: &mut Choices, scope: &[Column], partition: &str) -> String {
    let measured = scope.iter().find(|column| matches!(column.kind, Kind::Whole | Kind::Exact | Kind::Time));
    let Some(column) = measured else { return partition.to_owned() };
    let distance = if column.kind == Kind::Time { "INTERVAL '8 hours'" } else { "10" };
    let direction = choices.of(&["NULLS LAST", "NULLS FIRST", "DESC NULLS LAST"]);
    let end = if choices.once_in(2) { format!("{distance} FOLLOWING") } else { "CURRENT ROW".to_owned() };
    format!("{partition} ORDER BY {} {direction} RANGE BETWEEN {distance} PRECEDING AND {end}", column.text)
}

fn one(choices: &mut Choices, scope: &[Column]) -> String {
    scope[choices.below(scope.len())].text.clone()
}

fn in_order(choices: &mut Choices, identity: &[String]) -> String {
    let direction = choices.of(&[" NULLS LAST", " DESC NULLS FIRST"]);
    let keys: Vec<String> = identity.iter().map(|key| format!("{key}{direction}")).collect();
    keys.join(", ")
}

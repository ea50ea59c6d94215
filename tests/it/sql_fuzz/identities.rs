//! Generates identities that hold for any data: a condition is true, false or NULL for each row (ternary logic
//! partitioning), each row belongs to one day, and a limit caps the row count.

use super::choices::Choices;
use super::conditions::condition;
use super::scope::{columns_of, key_kind};
use super::selects::select;
use super::sources::{Source, source};

/// Statements whose results must satisfy `total = sum(parts)`.
pub struct SumIdentity {
    pub total: String,
    pub parts: Vec<String>,
}

pub fn sum_identity(choices: &mut Choices) -> SumIdentity {
    match choices.below(3) {
        0 => ternary_partition(choices),
        1 => split_by_day(choices),
        _ => limit_identity(choices),
    }
}

fn ternary_partition(choices: &mut Choices) -> SumIdentity {
    let Source { text, columns, .. } = source(choices, 1);
    let condition = condition(choices, &columns, 2);
    let count = format!("SELECT count(*) AS n FROM {text}");
    let parts = [format!("({condition})"), format!("NOT ({condition})"), format!("({condition}) IS NULL")];
    SumIdentity { parts: parts.iter().map(|part| format!("{count} WHERE {part}")).collect(), total: count }
}

/// Splits by day. Days are partitions, so this tests pruning by time.
fn split_by_day(choices: &mut Choices) -> SumIdentity {
    let scope = columns_of(choices, "t");
    let condition = condition(choices, &scope, 2);
    let value = choices.pick(&["count(*)", "count(t.aqi)", "coalesce(sum(t.concentration), 0)"]);
    let select = format!("SELECT {value} AS n FROM observations AS t WHERE ({condition})");
    let day_boundaries = ["2020-08-31", "2020-09-01 00:00:00", "2020-09-02"].map(|day| format!("TIMESTAMP '{day}'"));
    let mut parts = vec![
        format!("{select} AND t.utc < {}", day_boundaries[0]),
        format!("{select} AND t.utc >= {}", day_boundaries[2]),
    ];
    let between = |pair: &[String]| format!("{select} AND t.utc >= {} AND {} > t.utc", pair[0], pair[1]);
    parts.extend(day_boundaries.windows(2).map(between));
    SumIdentity { total: select, parts }
}

/// Checks only the row count of a limit, because it may return any rows.
fn limit_identity(choices: &mut Choices) -> SumIdentity {
    let kinds = choices.list(1, 3, key_kind);
    let query = select(choices, &kinds, 1);
    let limit = choices.pick(&["1", "7", "200"]);
    let total = format!("SELECT least(count(*), {limit}) AS n FROM ({query}) AS q");
    SumIdentity { total, parts: vec![format!("SELECT count(*) AS n FROM ({query} LIMIT {limit}) AS q")] }
}

//! What must add up, whatever the data: every row makes a condition true, false or neither, lies in one day, and is
//! within a limit or not.

use super::choices::Choices;
use super::conditions::condition;
use super::scope::{columns_of, key_kind};
use super::selects::select;
use super::sources::{Source, source};

/// Counts that add up to the first.
pub struct Sum {
    pub whole: String,
    pub parts: Vec<String>,
}

pub fn sum(choices: &mut Choices) -> Sum {
    match choices.below(3) {
        0 => three_ways(choices),
        1 => by_day(choices),
        _ => limited(choices),
    }
}

fn three_ways(choices: &mut Choices) -> Sum {
    let Source { text, columns, .. } = source(choices, 1);
    let condition = condition(choices, &columns, 2);
    let count = format!("SELECT count(*) AS n FROM {text}");
    let parts = [format!("({condition})"), format!("NOT ({condition})"), format!("({condition}) IS NULL")];
    Sum { parts: parts.iter().map(|part| format!("{count} WHERE {part}")).collect(), whole: count }
}

/// Days are partitions: what is read of them depends on what is said of the time.
fn by_day(choices: &mut Choices) -> Sum {
    let condition = condition(choices, &columns_of("t"), 2);
    let value = choices.of(&["count(*)", "count(t.aqi)", "coalesce(sum(t.concentration), 0)"]);
    let select = format!("SELECT {value} AS n FROM observations AS t WHERE ({condition})");
    let edges = ["2020-08-31", "2020-09-01 00:00:00", "2020-09-02"].map(|day| format!("TIMESTAMP '{day}'"));
    let mut parts = vec![format!("{select} AND t.utc < {}", edges[0]), format!("{select} AND t.utc >= {}", edges[2])];
    let between = |pair: &[String]| format!("{select} AND t.utc >= {} AND {} > t.utc", pair[0], pair[1]);
    parts.extend(edges.windows(2).map(between));
    Sum { whole: select, parts }
}

/// Any rows will do, as long as there are so many.
fn limited(choices: &mut Choices) -> Sum {
    let kinds = choices.list(1, 3, key_kind);
    let (query, limit) = (select(choices, &kinds, 1), choices.of(&["1", "7", "200"]));
    let whole = format!("SELECT least(count(*), {limit}) AS n FROM ({query}) AS q");
    Sum { whole, parts: vec![format!("SELECT count(*) AS n FROM ({query} LIMIT {limit}) AS q")] }
}

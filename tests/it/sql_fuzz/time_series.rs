//! Generates gap filling, `first`, `last` and searches for the nearest row, each with an equivalent in plain PostgreSQL.
//!
//! The equivalent of gap filling shares no step with Overlay's: it samples the range every quarter of an hour to find
//! the buckets, and searches the groups for the neighbours of each row.

use super::choices::Choices;
use super::queries::Statement;
use super::times::time_zone_name;

const TABLE: &str = "observations AS t";
const SERIES: [&str; 2] = ["t.full_aqs_id", "t.parameter"];

/// Consecutive days around daylight-saving transitions. Some have no rows.
const DAYS: [[&str; 3]; 5] = [
    ["2020-03-07", "2020-03-08", "2020-03-09"],
    ["2020-10-31", "2020-11-01", "2020-11-02"],
    ["2020-10-02", "2020-10-03", "2020-10-04"],
    ["2020-10-24", "2020-10-25", "2020-10-26"],
    ["2020-03-28", "2020-03-29", "2020-03-30"],
];

/// An expression in Overlay, and its equivalent in PostgreSQL.
type Pair = (String, String);

pub fn statement(choices: &mut Choices) -> Statement {
    let time_zone = time_zone_name(choices);
    let statement = match choices.below(8) {
        0..6 => gap_filling(choices),
        6 => first_and_last(choices),
        _ => nearest_row(choices),
    };
    Statement { time_zone, ..statement }
}

fn keys(choices: &mut Choices) -> &'static [&'static str] {
    let keys: [&[&str]; 7] =
        [&[], &SERIES, &SERIES, &["t.parameter"], &["t.category"], &["t.site_name"], &["t.aqi > 50", "t.full_aqs_id"]];
    choices.pick(&keys)
}

fn row_filter(choices: &mut Choices) -> &'static str {
    choices.pick(&["true", "true", "t.aqi > 40", "t.parameter = 'PM2.5'", "t.concentration IS NULL", "t.aqi <> t.aqi"])
}

/// Generates `first` or `last` of `value`. Its result is unique within a group of `keys`.
fn selector(choices: &mut Choices, value: &str, keys: &[&str]) -> Pair {
    let (name, direction) = [("first", ""), ("last", " DESC")][choices.below(2)];
    let time = choices.pick(&["t.utc", "t.utc", "CASE WHEN t.aqi IS NOT NULL THEN t.utc END"]);
    let ties = SERIES.join(", ");
    let order = if keys == SERIES { String::new() } else { format!(" ORDER BY {ties}") };
    let (filter, condition) =
        [("", "true"), (" FILTER (WHERE t.category > 0)", "t.category > 0")][choices.below(4) / 3];
    (
        format!("{name}({value}, {time}{order}){filter}"),
        format!(
            "(array_agg({value} ORDER BY {time}{direction}, {ties}) FILTER (WHERE {time} IS NOT NULL AND {condition}))[1]"
        ),
    )
}

fn first_and_last(choices: &mut Choices) -> Statement {
    let keys = keys(choices);
    let calls = choices.list(1, 3, |choices| {
        let value = choices.pick(&["t.concentration", "t.aqi", "t.site_name", "t.utc", "t.aqi > 50"]);
        selector(choices, value, keys)
    });
    let day = choices.one_in(2).then_some("t.utc::date");
    let keys = Vec::from_iter(keys.iter().copied().chain(day));
    let group = if keys.is_empty() { String::new() } else { format!(" GROUP BY {}", keys.join(", ")) };
    let filter = row_filter(choices);
    let query = |calls: Vec<String>| {
        let items = Vec::from_iter(keys.iter().map(ToString::to_string).chain(calls));
        format!("SELECT {} FROM {TABLE} WHERE {filter}{group}", items.join(", "))
    };
    let (ours, theirs) = calls.into_iter().unzip();
    Statement { reference: Some(query(theirs)), ..Statement::new("first and last", "UTC", query(ours)) }
}

/// The buckets of a statement.
struct Buckets {
    width: &'static str,
    /// The SQL type of the times.
    time_type: &'static str,
    time_zone: Option<&'static str>,
}

impl Buckets {
    fn generate(choices: &mut Choices) -> Buckets {
        let time_type = choices.pick(&["timestamptz", "timestamptz", "timestamptz", "timestamp", "date"]);
        let width = match time_type == "date" || choices.one_in(3) {
            true => choices.pick(&["1 day", "1 day", "2 days", "1 week", "1 month"]),
            false => choices.pick(&["1 hour", "1 hour", "30 minutes", "45 minutes", "2 hours", "6 hours", "24 hours"]),
        };
        let time_zone = (time_type == "timestamptz" && !choices.one_in(3)).then(|| time_zone_name(choices));
        Buckets { width, time_type, time_zone }
    }

    fn is_whole_days(&self) -> bool {
        !self.width.contains("hour") && !self.width.contains("minute")
    }

    /// Returns the bucket of `time` in PostgreSQL.
    fn of(&self, time: &str) -> String {
        let Buckets { width, time_type, time_zone } = self;
        let bin = |local: String| match *width {
            "1 month" => format!("date_trunc('month', {local})"),
            _ => format!("date_bin('{width}', {local}, TIMESTAMP '2000-01-03')"),
        };
        if *time_type != "timestamptz" {
            return format!("{}::{time_type}", bin(format!("({time})::timestamp")));
        }
        let zone = format!("AT TIME ZONE '{}'", time_zone.unwrap_or("UTC"));
        let local = bin(format!("({time}) {zone}"));
        let start = format!("({local} {zone})");
        if self.is_whole_days() {
            // A day starts at the first of two midnights.
            let earlier = format!("({start} - INTERVAL '1 hour')");
            return format!("CASE WHEN {earlier} {zone} = {local} THEN {earlier} ELSE {start} END");
        }
        format!("CASE WHEN {start} > {time} THEN date_bin('{width}', {time}, {start}) ELSE {start} END")
    }

    /// Generates the start and the finish, as string literals.
    fn range(&self, choices: &mut Choices) -> [String; 2] {
        let first = choices.below(DAYS.len());
        let is_long = self.is_whole_days() && choices.one_in(3);
        let days = match is_long {
            true => [DAYS[0][choices.below(3)], DAYS[1][choices.below(3)]],
            false => [DAYS[first][choices.below(2)], DAYS[first][1 + choices.below(2)]],
        };
        days.map(|day| match self.time_type {
            "date" => format!("'{day}'"),
            _ => format!("'{day} {}'", choices.pick(&["00:00", "01:30", "02:00", "07:15", "09:00+00", "23:45"])),
        })
    }
}

fn gap_filling(choices: &mut Choices) -> Statement {
    let buckets = Buckets::generate(choices);
    let Buckets { width, time_type, .. } = buckets;
    let [start, finish] = buckets.range(choices);
    // The time of a random table has either type.
    let is_instant = time_type == "timestamptz" && choices.names.0.is_empty();
    let mut time = if is_instant { "t.utc".to_owned() } else { format!("t.utc::{time_type}") };
    if choices.one_in(8) {
        time = format!("CASE WHEN t.category IS NOT NULL THEN {time} END");
    }
    let zone = buckets.time_zone.map_or(String::new(), |name| format!(", '{name}'"));
    let (arguments, range, lower, upper) = match choices.below(6) {
        0 => (format!("{zone}, {start}, {finish}"), "true".to_owned(), ">=", "<"),
        1 => (format!("{zone}, finish => {finish}"), format!("{start} <= {time}"), ">=", "<"),
        2 => (zone, format!("{time} BETWEEN {start} AND {finish}"), ">=", "<="),
        _ => {
            // Only for dates does a strict lower bound exclude a whole sample.
            let lower = if time_type == "date" { choices.pick(&[">=", ">"]) } else { ">=" };
            let upper = choices.pick(&["<", "<="]);
            (
                zone,
                format!("{time} {lower} {start} AND {time} > '2019-01-01' AND {time} {upper} {finish}"),
                lower,
                upper,
            )
        }
    };
    let rows = format!("FROM {TABLE} WHERE {range} AND {}", row_filter(choices));
    let keys = keys(choices);
    let is_integer = choices.one_in(3);
    let column = if is_integer { "t.aqi" } else { "t.concentration" };
    let (value, their_value) = match choices.below(4) {
        0 | 1 => selector(choices, column, keys),
        2 if is_integer => ("count(*)".to_owned(), "count(*)".to_owned()),
        2 => (format!("avg({column})"), format!("avg({column})")),
        _ => (format!("max({column})"), format!("max({column})")),
    };
    let fills = choices.list(1, 3, |choices| fill(choices, &value, is_integer, time_type));

    let key_names = Vec::from_iter((1..=keys.len()).map(|number| format!("k{number}")));
    let named_keys = String::from_iter(keys.iter().zip(&key_names).map(|(key, name)| format!(", {key} AS {name}")));
    let key_list = String::from_iter(key_names.iter().map(|name| format!(", {name}")));
    let same_series = String::from_iter(key_names.iter().map(|k| format!(" AND a.{k} IS NOT DISTINCT FROM r.{k}")));
    let named = |(index, item): (usize, &String)| format!(", {item} AS x{}", index + 1);
    let items = String::from_iter(fills.iter().map(|fill| &fill.0).enumerate().map(named));
    let their_items = String::from_iter(fills.iter().map(|fill| &fill.1).enumerate().map(named));
    let (having, their_having) = match choices.below(8) {
        0..6 => (String::new(), "true".to_owned()),
        6 => (format!(" HAVING {value} IS NULL"), "r.v IS NULL".to_owned()),
        _ => (format!(" HAVING {} > 10.01", fills[0].0), format!("{} > 10.01", fills[0].1)),
    };
    let ours = format!(
        "SELECT time_bucket_gapfill('{width}', {time}{arguments}) AS b{named_keys}{items} {rows} GROUP BY b{key_list}{having}"
    );
    let sample_type = if time_type == "date" { "timestamp" } else { time_type };
    let series =
        if keys.is_empty() { "SELECT".to_owned() } else { format!("SELECT DISTINCT {} FROM a", &key_list[2..]) };
    let neighbour = |name: &str, condition: &str, direction: &str| {
        format!(
            "LEFT JOIN LATERAL (SELECT a.b, a.v FROM a WHERE {condition}{same_series} ORDER BY a.b {direction} LIMIT 1) \
             AS {name} ON true"
        )
    };
    let theirs = format!(
        "WITH a AS (SELECT {} AS b{named_keys}, {their_value} AS v {rows} GROUP BY b{key_list}), \
         grid AS (SELECT DISTINCT {} AS b FROM generate_series({start}::{sample_type}, {finish}::{sample_type}, \
           '15 minutes') AS g WHERE g::{time_type} {lower} {start} AND g::{time_type} {upper} {finish}), \
         r AS (SELECT a.*, true AS is_real FROM a UNION ALL \
           SELECT r.*, NULL, false FROM (SELECT * FROM grid, ({series}) AS s) AS r \
           WHERE NOT EXISTS (SELECT FROM a WHERE a.b = r.b{same_series})) \
         SELECT r.b{key_list}{their_items} FROM r {} {} {} WHERE {their_having}",
        buckets.of(&time),
        buckets.of("g"),
        neighbour("p", "a.b < r.b", "DESC"),
        neighbour("known", "a.b < r.b AND a.v IS NOT NULL", "DESC"),
        neighbour("n", "a.b > r.b", "ASC"),
    );

    let key_filter = if keys.is_empty() { "1 = 0" } else { "k1 IS NOT NULL" };
    let tail = match choices.below(12) {
        0..6 => String::new(),
        6 => format!(" WHERE b > {start}"),
        7 => format!(" WHERE {key_filter}"),
        8 => " WHERE x1 IS NOT NULL AND (SELECT count(*) FROM observations) < 0 OR x1 > 5.01".to_owned(),
        9 => " WHERE (SELECT count(*) FROM observations) < 0".to_owned(),
        _ => format!(" ORDER BY b DESC{key_list}{}", choices.pick(&["", " LIMIT 7", " LIMIT 20 OFFSET 3"])),
    };
    let [ours, theirs] = [ours, theirs].map(|query| format!("SELECT * FROM ({query}) AS q{tail}"));
    Statement {
        reference: Some(theirs),
        is_ordered: tail.contains("ORDER"),
        ..Statement::new("gap filling", "UTC", ours)
    }
}

/// Generates a filled `value`. In PostgreSQL, `r` is the row, `p` and `n` are the previous and next groups, and `known` is
/// the previous group with a value.
fn fill(choices: &mut Choices, value: &str, is_integer: bool, time_type: &str) -> Pair {
    let unless_real = |filled: &str| format!("CASE WHEN r.is_real THEN r.v ELSE {filled} END");
    let line = |[x0, y0, x1, y1]: [&str; 4]| {
        let [x, x0, x1] = ["r.b", x0, x1].map(|time| format!("extract(epoch FROM {time})"));
        let y = format!("(({y0})::numeric * ({x1} - {x}) + ({y1})::numeric * ({x} - {x0})) / ({x1} - {x0})");
        unless_real(&if is_integer { format!("round({y})") } else { y })
    };
    let previous_or = |default: &str| format!("CASE WHEN p.b IS NULL THEN {default} ELSE p.v END");
    match choices.below(9) {
        0 => (value.to_owned(), "r.v".to_owned()),
        1 => (format!("coalesce({value}, 0)"), "coalesce(r.v, 0)".to_owned()),
        2 | 3 => (format!("locf({value})"), unless_real("p.v")),
        4 => (format!("locf({value}, treat_null_as_missing => true)"), "coalesce(r.v, known.v)".to_owned()),
        5 => {
            let default = "(SELECT min(category) FROM observations)";
            (format!("locf({value}, {default})"), unless_real(&previous_or(default)))
        }
        6 | 7 => (format!("interpolate({value})"), line(["p.b", "p.v", "n.b", "n.v"])),
        _ => {
            let [x0, x1] = [("p", "2020-01-01"), ("n", "2021-01-01")]
                .map(|(side, default)| format!("coalesce({side}.b, '{default}'::{time_type})"));
            (
                format!("interpolate({value}, ('2020-01-01', 7), next => (SELECT (DATE '2021-01-01', -90)))"),
                line([&x0, &previous_or("7"), &x1, "CASE WHEN n.b IS NULL THEN -90 ELSE n.v END"]),
            )
        }
    }
}

/// Generates a subquery that selects the nearest earlier or later row. PostgreSQL runs it as it is.
fn nearest_row(choices: &mut Choices) -> Statement {
    let (operator, direction, far_end) = [
        ("<", " DESC", "o.utc >= t.utc - INTERVAL '3 hours'"),
        ("<=", " DESC", "t.utc - INTERVAL '1 day' < o.utc"),
        (">", "", "o.utc <= t.utc + INTERVAL '3 hours'"),
        (">=", " NULLS FIRST", "o.utc < t.utc + INTERVAL '1 day'"),
    ][choices.below(4)];
    let keys = choices.pick(&[
        "o.full_aqs_id = t.full_aqs_id AND o.parameter = t.parameter",
        "o.category = t.category",
        "o.category IS NOT DISTINCT FROM t.category",
        "o.parameter = 'CO'",
    ]);
    let filter = choices.pick(&["true", far_end, "o.aqi > 50", "t.aqi > 50"]);
    let value = choices.pick(&["o.concentration", "o.site_name", "coalesce(o.aqi, 0) - t.aqi", "1"]);
    let subquery = format!(
        "(SELECT {value} AS x1 FROM observations AS o WHERE {keys} AND o.utc {operator} t.utc AND {filter} \
         ORDER BY o.utc{direction}, o.full_aqs_id DESC, o.parameter LIMIT 1)"
    );
    let filter = row_filter(choices);
    let sql = match choices.below(6) {
        0 => format!("SELECT t.utc, {subquery} FROM {TABLE} WHERE {filter}"),
        1 => format!("SELECT t.utc, t.aqi FROM {TABLE} WHERE {filter} AND {subquery} IS NOT NULL"),
        2 => format!("SELECT t.parameter, count({subquery}) FROM {TABLE} WHERE {filter} GROUP BY 1"),
        3 => format!("SELECT t.utc, n.x1 FROM {TABLE}, LATERAL {subquery} AS n WHERE {filter}"),
        _ => {
            let join = choices.pick(&["LEFT JOIN", "JOIN"]);
            let on = choices.pick(&["true", "t.category > 1 OR n.x1 IS NULL"]);
            format!("SELECT t.utc, n.x1 FROM {TABLE} {join} LATERAL {subquery} AS n ON {on} WHERE {filter}")
        }
    };
    Statement::new("nearest row", "UTC", sql)
}

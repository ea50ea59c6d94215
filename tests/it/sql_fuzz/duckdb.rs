//! Generates statements with DuckDB's own functions and syntax, for comparison with DuckDB.
//!
//! Their arguments stay simple, because DuckDB's casts and arithmetic on instants sometimes differ from PostgreSQL's.

use super::choices::Choices;
use super::queries::Statement;
use super::times::time_zone_name;

pub fn statement(choices: &mut Choices) -> Statement {
    let time_zone = time_zone_name(choices);
    let (topic, sql) = match choices.below(10) {
        0..4 => ("time function", time_function(choices)),
        4 | 5 => ("aggregate", aggregate(choices)),
        6..9 => ("ASOF JOIN", asof_join(choices)),
        _ => ("PIVOT", pivot(choices)),
    };
    Statement::new(topic, time_zone, sql)
}

fn time_function(choices: &mut Choices) -> String {
    let call = match choices.below(8) {
        0 | 1 => format!("{}({})", choices.pick(&["hour", "day", "month", "year", "dayname"]), time_or_date(choices)),
        2 | 3 => {
            let format = choices.pick(&["%Y-%m-%d", "%H:%M", "%Y-%m-%d %H:%M:%S", "%a %d %b %y", "%A %B %j", "%I %p"]);
            format!("strftime({}, '{format}')", time_or_date(choices))
        }
        4..7 => time_bucket(choices),
        _ => time(choices),
    };
    match choices.below(5) {
        0 | 1 => format!("SELECT t.utc, {call} AS x1 FROM observations AS t"),
        2 | 3 => format!("SELECT {call} AS x1, count(*), sum(t.concentration) FROM observations AS t GROUP BY 1"),
        _ => {
            let field = choices.pick(&["hour", "day", "month"]);
            let operator = choices.pick(&["=", "<", ">="]);
            let filter = format!("{field}({}) {operator} {}", time(choices), choices.pick(&["1", "2", "3", "8", "11"]));
            format!("SELECT t.utc, {call} AS x1 FROM observations AS t WHERE {filter}")
        }
    }
}

fn time_bucket(choices: &mut Choices) -> String {
    let width = choices.pick(&["'1 day'", "6 HOUR", "'45 minutes'", "1 DAY", "'1 week'", "'1 month'", "3 MONTH"]);
    let arguments = match choices.below(8) {
        0..5 => time(choices),
        // DuckDB aligns short buckets to standard time all year. `datetime_functions.slt` covers summer time.
        5 if matches!(width, "6 HOUR" | "'45 minutes'") => {
            format!("t.utc, '{}'", choices.pick(&["Asia/Kolkata", "UTC"]))
        }
        // Not Havana: DuckDB puts the first of its two midnights on 1 November into the bucket of the day before.
        5 => format!("t.utc, '{}'", choices.pick(&["America/Los_Angeles", "Europe/Berlin", "Asia/Kolkata", "UTC"])),
        6 => format!("{}, TIMESTAMP '2020-01-01 02:00:00'", wall_clock(choices)),
        _ => "CAST(t.utc AS DATE)".to_owned(),
    };
    format!("time_bucket(INTERVAL {width}, {arguments})")
}

fn time(choices: &mut Choices) -> String {
    match choices.below(6) {
        0 | 1 => "t.utc".to_owned(),
        2 | 3 => wall_clock(choices),
        4 => {
            format!(
                "(t.utc {} INTERVAL {})",
                choices.pick(&["+", "-"]),
                choices.pick(&["3 HOUR", "90 MINUTE", "2 HOURS"])
            )
        }
        _ => {
            // If the column has no time zone, `AT TIME ZONE` returns an instant. A day after that may be a time that
            // occurs twice, of which DuckDB can take the first, whereas PostgreSQL takes the second.
            let start = format!("CAST({} AS TIMESTAMP)", wall_clock(choices));
            format!("({start} + INTERVAL {})", choices.pick(&["3 HOUR", "1 DAY", "1 MONTH"]))
        }
    }
}

fn wall_clock(choices: &mut Choices) -> String {
    match choices.one_in(3) {
        true => "CAST(t.utc AS TIMESTAMP)".to_owned(),
        false => format!("(t.utc AT TIME ZONE '{}')", time_zone_name(choices)),
    }
}

fn time_or_date(choices: &mut Choices) -> String {
    let time = time(choices);
    if choices.one_in(5) { format!("CAST({time} AS DATE)") } else { time }
}

fn aggregate(choices: &mut Choices) -> String {
    let call = |choices: &mut Choices| {
        let function = choices.pick(&["arg_max", "arg_min"]);
        let number = choices.pick(&["t.concentration", "t.aqi", "t.raw_concentration"]);
        let call = match choices.below(4) {
            // Within a series `utc` is unique, so there are no ties.
            0 | 1 => format!("{function}({}, t.utc)", choices.pick(&[number, "t.site_name", "t.utc", "t.category"])),
            // Tied rows have the same result.
            2 => format!("{function}({number} * 2, {number})"),
            _ => format!("quantile_cont({number}, {})", choices.pick(&["0.5", "0.98", "0.25", "0", "1"])),
        };
        call + choices.pick(&["", "", "", " FILTER (WHERE t.category > 0)"])
    };
    let calls = choices.list(1, 2, call).join(", ");
    let series = "t.full_aqs_id, t.parameter";
    match choices.below(3) {
        0 => format!("SELECT {series}, {calls} FROM observations AS t GROUP BY 1, 2"),
        1 => format!("SELECT {series}, t.utc::date, {calls} FROM observations AS t GROUP BY 1, 2, 3"),
        _ => format!("SELECT {calls} FROM observations AS t WHERE {}", series_filter(choices)),
    }
}

/// The right side has at most one row for each key and time, so there are no ties.
fn asof_join(choices: &mut Choices) -> String {
    let series = series_filter(choices);
    let (right, keys): (String, &[&str]) = match choices.below(4) {
        0 => ("observations".to_owned(), &["full_aqs_id", "parameter"]),
        1 => (
            filtered_table(choices.pick(&["t.aqi > 50", "t.concentration IS NOT NULL"])),
            &["full_aqs_id", "parameter"],
        ),
        2 => (filtered_table(choices.pick(&["t.parameter = 'CO'", "t.parameter = 'PM2.5'"])), &["full_aqs_id"]),
        _ => (filtered_table(&series), [&[][..], &["category"]][choices.below(2)]),
    };
    let constraint = if choices.one_in(5) {
        format!("USING ({})", [keys, &["utc"]].concat().join(", "))
    } else {
        let time = choices.pick(&["a.utc", "a.utc", "a.utc - INTERVAL 3 HOUR", "CASE WHEN a.aqi > 0 THEN a.utc END"]);
        let (first, second) = if choices.one_in(3) { ("b.utc", time) } else { (time, "b.utc") };
        let mut terms: Vec<String> = keys.iter().map(|key| format!("a.{key} = b.{key}")).collect();
        terms.insert(
            choices.below(keys.len() + 1),
            format!("{first} {} {second}", choices.pick(&[">=", ">", "<=", "<"])),
        );
        format!("ON {}", terms.join(" AND "))
    };
    let items = choices.pick(&[
        "a.utc AS x1, b.utc AS x2",
        "a.utc, a.parameter, a.concentration - b.concentration AS x1, b.site_name",
        "count(*), count(b.aqi), sum(b.concentration)",
    ]);
    let join = choices.pick(&["ASOF JOIN", "ASOF LEFT JOIN"]);
    // A condition on the right side must not change which row is the nearest.
    let filter = choices.pick(&["", "", " WHERE b.aqi > 50", " WHERE a.parameter = 'CO'", " WHERE b.aqi IS NULL"]);
    format!("SELECT {items} FROM observations AS a {join} {right} AS b {constraint}{filter}")
}

fn filtered_table(condition: &str) -> String {
    format!("(SELECT * FROM observations AS t WHERE {condition})")
}

fn series_filter(choices: &mut Choices) -> String {
    let parameter = choices.pick(&["PM2.5", "CO", "RADON"]);
    let site = choices.below(3);
    format!("t.parameter = '{parameter}' AND t.aqs_id = '06000000{site}'")
}

fn pivot(choices: &mut Choices) -> String {
    let keys = choices.pick(&["t.site_name, ", "", "t.utc::date AS x1, ", "t.agency, hour(t.utc) AS x1, ", "t.aqi, "]);
    let (column, values) = match choices.one_in(3) {
        true => ("category", choices.pick(&["1", "0, 1, 2", "3 AS high, 99 AS absent"])),
        false => ("parameter", choices.pick(&["'CO'", "'PM2.5', 'OZONE'", "'PM2.5' AS fine, 'RADON', 'CO'"])),
    };
    let aggregates = choices.pick(&[
        "sum(concentration)",
        "avg(concentration)",
        "count(concentration)",
        "max(concentration) AS highest, count(*) AS n",
    ]);
    let source = format!("(SELECT {keys}t.{column}, t.concentration FROM observations AS t)");
    format!("SELECT * FROM {source} PIVOT ({aggregates} FOR {column} IN ({values}))")
}

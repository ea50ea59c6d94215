//! PostgreSQL's date and time expressions.
//!
//! A value of [`Kind::Time`] is an instant or a wall-clock value. The generator does not track which: the two mix
//! freely, and the oracle decides the type of the result.

use super::choices::Choices;
use super::scope::{Column, Kind};
use super::values::{simple_value, value};

/// Time zones with edge cases: Havana changes its offset at midnight, Lord Howe changes it by 30 minutes, and Kolkata
/// is 5:30 ahead of UTC. Repeated entries in these lists are chosen more often.
const TIME_ZONES: [&str; 7] = [
    "UTC",
    "America/Los_Angeles",
    "America/Havana",
    "Europe/Berlin",
    "Asia/Kolkata",
    "Australia/Lord_Howe",
    "America/Los_Angeles",
];

/// The days on which these time zones change to or from daylight saving time, adjacent days, and a leap day.
const DATES: [&str; 11] = [
    "2020-03-08",
    "2020-11-01",
    "2020-03-08",
    "2020-11-01",
    "2020-03-07",
    "2020-03-09",
    "2020-10-31",
    "2020-11-02",
    "2020-10-25",
    "2020-10-04",
    "2020-02-29",
];

/// Midnight, skipped and repeated local times, the US transitions in UTC, and a fraction of a second.
const CLOCK_TIMES: [&str; 10] = [
    "00:00:00",
    "01:30:00",
    "02:30:00",
    "00:30:00",
    "01:00:00",
    "02:00:00",
    "03:00:00",
    "09:00:00",
    "10:00:00",
    "23:59:59.5",
];

const INTEGER_FIELDS: [&str; 11] =
    ["hour", "day", "month", "year", "minute", "dow", "isodow", "doy", "week", "quarter", "isoyear"];

/// Generates a date or time expression of this kind. Returns `None` for a kind that has none.
pub fn expression(choices: &mut Choices, scope: &[Column], kind: Kind, depth: usize) -> Option<String> {
    let time = |choices: &mut Choices| value(choices, scope, Kind::Time, depth);
    let date = |choices: &mut Choices| value(choices, scope, Kind::Date, depth);
    Some(match kind {
        Kind::Time => timestamp(choices, scope, depth),
        Kind::Date => match choices.below(7) {
            0..3 => format!("CAST({} AS DATE)", time(choices)),
            3 => format!("({} AT TIME ZONE {})::date", time(choices), time_zone(choices, scope)),
            4 => format!("({} {} {})", date(choices), sign(choices), choices.pick(&["1", "2", "30"])),
            5 => format!("({} + CAST({} % 40 AS INTEGER))", date(choices), simple_value(choices, scope, Kind::Integer)),
            _ => format!("CAST(CAST({} AS TEXT) AS DATE)", time_or_date(choices, scope, depth)),
        },
        Kind::Integer => match choices.below(6) {
            0..3 => format!("CAST(extract({} FROM {}) AS INTEGER)", choices.pick(&INTEGER_FIELDS), time(choices)),
            3 => format!("({} - {})", date(choices), date(choices)),
            4 => format!("({} / {})", simple_value(choices, scope, Kind::Integer), choices.pick(&["2", "7", "-3"])),
            _ => format!("extract({} FROM {})::int", choices.pick(&["day", "dow", "doy", "week"]), date(choices)),
        },
        Kind::ExactFloat => extract_field(choices, scope, depth),
        Kind::InexactFloat => {
            format!("({} / {})", extract_field(choices, scope, depth), choices.pick(&["24", "7", "3600"]))
        }
        Kind::Text => match choices.below(5) {
            0 | 1 => format!("CAST({} AS TEXT)", time_or_date(choices, scope, depth)),
            2 => format!("('at ' || {})", time_or_date(choices, scope, depth)),
            3 => format!("CAST(CAST({} AS TIME) AS TEXT)", time(choices)),
            _ => format!("CAST({} - {} AS TEXT)", time(choices), time(choices)),
        },
        Kind::Boolean => format!("({})", comparison(choices, scope, depth)),
        Kind::Interval => return None,
    })
}

fn timestamp(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    let time = |choices: &mut Choices| value(choices, scope, Kind::Time, depth);
    let temporal = |choices: &mut Choices| time_or_date(choices, scope, depth);
    let unit =
        |choices: &mut Choices| choices.pick(&["day", "hour", "day", "month", "week", "quarter", "year", "minute"]);
    let timestamp_type = |choices: &mut Choices| choices.pick(&["TIMESTAMP", "TIMESTAMPTZ"]);
    match choices.below(20) {
        0..4 => format!("({} AT TIME ZONE {})", time(choices), time_zone(choices, scope)),
        4..7 => format!("({} {} {})", temporal(choices), sign(choices), interval(choices)),
        7 | 8 => format!("date_trunc('{}', {})", unit(choices), temporal(choices)),
        9 => format!("date_trunc('{}', {}, {})", unit(choices), time(choices), time_zone(choices, scope)),
        10 | 11 => format!("CAST({} AS {})", temporal(choices), timestamp_type(choices)),
        12 => {
            let stride = choices.pick(&["1 day", "6 hours", "45 minutes", "7 days"]);
            format!("date_bin(INTERVAL '{stride}', {}, {})", time(choices), timestamp_literal(choices))
        }
        13 => format!("to_timestamp(extract(epoch FROM {}))", time(choices)),
        14 => {
            // The Unix times of the two US daylight-saving transitions of 2020, the second with an extra half second.
            let epoch = choices.pick(&["1583661600", "1604221200.5"]);
            format!("to_timestamp({epoch} - {} % 500 * 60)", simple_value(choices, scope, Kind::Integer))
        }
        15 => format!("CAST(CAST({} AS TEXT) AS {})", temporal(choices), timestamp_type(choices)),
        16 => format!("({} + CAST({} AS TIME))", value(choices, scope, Kind::Date, depth), time(choices)),
        17 => {
            let step = match choices.one_in(2) {
                true => format!("({} - {})", simple_value(choices, scope, Kind::Time), timestamp_literal(choices)),
                false => format!("{} % 30 * {}", simple_value(choices, scope, Kind::Integer), interval(choices)),
            };
            format!("({} + {step})", time(choices))
        }
        18 => {
            let function = choices.pick(&["coalesce", "greatest", "least"]);
            format!("{function}({}, {})", time(choices), operand(choices, scope, depth))
        }
        _ => {
            let condition = simple_value(choices, scope, Kind::Boolean);
            format!("CASE WHEN {condition} THEN {} ELSE {} END", operand(choices, scope, depth), time(choices))
        }
    }
}

/// Extracts a field. Its value is a multiple of 0.5.
fn extract_field(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    let time = value(choices, scope, Kind::Time, depth);
    let (field, source) = match choices.below(6) {
        0..3 => (choices.pick(&INTEGER_FIELDS), time),
        3 => (choices.pick(&["epoch", "second", "epoch", "milliseconds"]), time),
        4 => (choices.pick(&["epoch", "day", "year"]), value(choices, scope, Kind::Date, depth)),
        _ => {
            let difference = format!("{time} - {}", value(choices, scope, Kind::Time, depth));
            (choices.pick(&["epoch", "day", "hour", "minute"]), difference)
        }
    };
    if choices.one_in(3) {
        format!("date_part('{field}', {source})")
    } else {
        format!("extract({field} FROM {source})")
    }
}

/// Compares dates, instants and wall-clock values with each other, or two times of day.
pub fn comparison(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    if choices.one_in(8) {
        let time = value(choices, scope, Kind::Time, depth);
        let time_of_day = choices.pick(&CLOCK_TIMES);
        return format!("CAST({time} AS TIME) {} {}'{time_of_day}'", operator(choices), choices.pick(&["TIME ", ""]));
    }
    let first = time_or_date(choices, scope, depth);
    compare(choices, &first, |choices| operand(choices, scope, 0))
}

/// Generates the local day, time or hour of `utc`, in the forms that the engine turns into ranges of `utc`.
pub fn local_value(choices: &mut Choices, utc: &str) -> Column {
    let time_zone = time_zone_name(choices);
    let time = if choices.one_in(2) { format!("({utc} AT TIME ZONE '{time_zone}')") } else { utc.to_owned() };
    let (text, kind) = match choices.below(10) {
        0..3 => (format!("{time}::date"), Kind::Date),
        3 | 4 => {
            (format!("date_trunc('{}', {time})", choices.pick(&["day", "day", "hour", "month", "week"])), Kind::Time)
        }
        5 => (format!("date_trunc('day', {utc}, '{time_zone}')"), Kind::Time),
        6 => (format!("{time}::timestamp"), Kind::Time),
        7 => (format!("extract({} FROM {time})", choices.pick(&["hour", "day", "year"])), Kind::ExactFloat),
        _ => (time, Kind::Time),
    };
    Column { text, kind }
}

/// Compares a [`local_value`] with constants at and near the boundaries of local days.
pub fn local_filter(choices: &mut Choices, utc: &str) -> String {
    let Column { text, kind } = local_value(choices, utc);
    compare(choices, &text, |choices| match (kind, choices.below(12)) {
        (Kind::ExactFloat, _) => choices.pick(&["1", "2", "0", "8", "23", "2020", "1.5"]).to_owned(),
        (_, 0..10) => constant(choices),
        (_, 10) => format!("{} {} {}", date_literal(choices), sign(choices), interval(choices)),
        _ => choices.pick(&["'9999-12-31'", "DATE '9999-12-31'", "TIMESTAMP '0001-01-02 00:00:00'"]).to_owned(),
    })
}

fn compare(choices: &mut Choices, first: &str, mut other: impl FnMut(&mut Choices) -> String) -> String {
    let negation = choices.pick(&["", "", "NOT "]);
    match choices.below(10) {
        0..5 => format!("{first} {} {}", operator(choices), other(choices)),
        5 => format!("{} {} {first}", other(choices), operator(choices)),
        6 | 7 => format!("{first} {negation}BETWEEN {} AND {}", other(choices), other(choices)),
        8 => format!("{first} {negation}IN ({})", choices.list(1, 4, other).join(", ")),
        _ => format!("{first} IS {negation}DISTINCT FROM {}", other(choices)),
    }
}

/// Generates a call of `generate_series` that crosses a transition.
pub fn series(choices: &mut Choices) -> String {
    let (first, last, step) = match choices.below(5) {
        0 => ("2020-01-31", "2020-12-31", choices.pick(&["1 month", "7 days", "1 month 1 day"])),
        choice => {
            let [first, last] = if choice < 3 { ["2020-03-06", "2020-03-10"] } else { ["2020-10-30", "2020-11-03"] };
            (first, last, choices.pick(&["1 day", "1 hour", "24 hours", "90 minutes"]))
        }
    };
    let (first, last, sign) = if choices.one_in(5) { (last, first, "-") } else { (first, last, "") };
    let mut bound = |date: &str| match choices.below(5) {
        0 => format!("DATE '{date}'"),
        1 | 2 => format!("TIMESTAMP '{date} {}'", choices.pick(&CLOCK_TIMES)),
        _ => format!("TIMESTAMPTZ '{date} {}'", choices.pick(&CLOCK_TIMES)),
    };
    format!("generate_series({}, {}, INTERVAL '{sign}{step}')", bound(first), bound(last))
}

pub fn timestamp_literal(choices: &mut Choices) -> String {
    match choices.one_in(2) {
        true => format!("TIMESTAMPTZ {}", timestamp_string(choices)),
        false => format!("TIMESTAMP '{} {}'", choices.pick(&DATES), choices.pick(&CLOCK_TIMES)),
    }
}

pub fn date_literal(choices: &mut Choices) -> String {
    format!("DATE '{}'", choices.pick(&DATES))
}

/// Generates a literal of any date or timestamp type, or a string that takes the type of the other operand.
pub fn constant(choices: &mut Choices) -> String {
    match choices.below(7) {
        0 | 1 => date_literal(choices),
        2 | 3 => format!("'{}'", choices.pick(&DATES)),
        4 | 5 => timestamp_literal(choices),
        _ => timestamp_string(choices),
    }
}

fn timestamp_string(choices: &mut Choices) -> String {
    let offset = choices.pick(&["", "", "", "Z", "-08", "+05:30", " America/Los_Angeles"]);
    format!("'{} {}{offset}'", choices.pick(&DATES), choices.pick(&CLOCK_TIMES))
}

fn time_or_date(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    let kind = if choices.one_in(4) { Kind::Date } else { Kind::Time };
    value(choices, scope, kind, depth)
}

fn operand(choices: &mut Choices, scope: &[Column], depth: usize) -> String {
    if choices.one_in(2) { time_or_date(choices, scope, depth) } else { constant(choices) }
}

pub fn time_zone_name(choices: &mut Choices) -> &'static str {
    choices.pick(&TIME_ZONES)
}

/// Generates a constant time zone, or one that depends on the row.
fn time_zone(choices: &mut Choices, scope: &[Column]) -> String {
    let first = time_zone_name(choices);
    if !choices.one_in(5) {
        return format!("'{first}'");
    }
    format!(
        "CASE WHEN {} THEN '{first}' ELSE '{}' END",
        simple_value(choices, scope, Kind::Boolean),
        time_zone_name(choices)
    )
}

fn interval(choices: &mut Choices) -> String {
    let lengths =
        ["1 day", "1 hour", "24 hours", "1 month", "30 minutes", "1 day 2 hours", "7 days", "8 months", "1 year"];
    format!("INTERVAL '{}'", choices.pick(&lengths))
}

fn operator(choices: &mut Choices) -> &'static str {
    choices.pick(&["=", "<", ">", "<=", ">=", "=", "<>"])
}

fn sign(choices: &mut Choices) -> &'static str {
    choices.pick(&["+", "-"])
}

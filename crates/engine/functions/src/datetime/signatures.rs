//! Argument and result types of the date and time functions.
//!
//! Each type rule maps the argument types of a call to the coerced argument types and the result type. It returns
//! `None` for an invalid call.

use arrow::datatypes::DataType::{self, Boolean, Date32, Duration, Float64, Int64, Interval, Null, Timestamp, Utf8};
use arrow::datatypes::{IntervalUnit, TimeUnit};

/// PostgreSQL's `timestamp`: a wall-clock time.
pub const TIMESTAMP: DataType = Timestamp(TimeUnit::Microsecond, None);
pub const INTERVAL: DataType = Interval(IntervalUnit::MonthDayNano);

/// The coerced argument types and the result type, or `None` for an invalid call.
pub type CallTypes = Option<(Vec<DataType>, DataType)>;

/// Returns PostgreSQL's `timestamptz`: an instant. Within a plan every instant is labelled UTC.
pub fn timestamptz() -> DataType {
    Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

/// Returns whether the type is a `timestamptz` of any unit.
pub fn is_instant(data_type: &DataType) -> bool {
    matches!(data_type, Timestamp(_, Some(_)))
}

/// Returns whether the type is a string, plain or in a dictionary.
pub fn is_string(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => values.is_string(),
        plain => plain.is_string(),
    }
}

/// Returns the type that holds the same kind of values in microseconds.
pub fn in_micros(data_type: &DataType) -> DataType {
    match data_type {
        Timestamp(_, label) => Timestamp(TimeUnit::Microsecond, label.clone()),
        Date32 => TIMESTAMP,
        DataType::Time32(_) | DataType::Time64(_) => DataType::Time64(TimeUnit::Microsecond),
        Duration(_) => Duration(TimeUnit::Microsecond),
        other => other.clone(),
    }
}

/// Returns the type in which PostgreSQL compares dates and timestamps: `timestamptz` if any input has that type,
/// otherwise `timestamp` if any has that type, otherwise `date`. Returns `None` if no input is a date or timestamp.
pub fn common_type<'a>(types: impl IntoIterator<Item = &'a DataType>) -> Option<DataType> {
    let times = types.into_iter().filter(|data_type| matches!(data_type, Timestamp(..) | Date32 | DataType::Date64));
    times.cloned().reduce(|left, right| match (left, right) {
        (left, right) if left == right => left,
        (left, right) if is_instant(&left) || is_instant(&right) => timestamptz(),
        _ => TIMESTAMP,
    })
}

/// Coerces a time argument. Timestamps keep their type; dates and strings become `timestamptz`, as in PostgreSQL.
fn coerce_time(data_type: &DataType) -> Option<DataType> {
    match data_type {
        Timestamp(..) => Some(data_type.clone()),
        Date32 | DataType::Date64 | Null => Some(timestamptz()),
        other => is_string(other).then(timestamptz),
    }
}

fn coerce_instant(data_type: &DataType) -> Option<DataType> {
    coerce_time(data_type).map(|time| if is_instant(&time) { time } else { timestamptz() })
}

/// Like [`coerce_time`], but coerces a date to `timestamp`, so that its calendar fields do not depend on a time zone.
fn coerce_calendar_time(data_type: &DataType) -> Option<DataType> {
    if matches!(data_type, Date32 | DataType::Date64) { Some(TIMESTAMP) } else { coerce_time(data_type) }
}

/// Returns the common type of two times, in microseconds.
fn common_time(left: &DataType, right: &DataType) -> Option<DataType> {
    coerce_time(left).and(coerce_time(right))?;
    Some(if matches!(common_type([left, right]), Some(Timestamp(_, None))) { TIMESTAMP } else { timestamptz() })
}

fn coerce_string(data_type: &DataType) -> Option<DataType> {
    (is_string(data_type) || *data_type == Null).then_some(Utf8)
}

fn coerce_interval(data_type: &DataType) -> Option<DataType> {
    match data_type {
        Duration(_) => Some(data_type.clone()),
        Interval(_) => Some(INTERVAL),
        other => coerce_string(other).map(|_| INTERVAL),
    }
}

/// Coerces the value from which a field is extracted.
fn coerce_field_source(data_type: &DataType) -> Option<DataType> {
    let is_interval_or_time_of_day =
        matches!(data_type, Interval(_) | Duration(_) | DataType::Time32(_) | DataType::Time64(_));
    if is_interval_or_time_of_day { Some(data_type.clone()) } else { coerce_calendar_time(data_type) }
}

pub fn timezone(types: &[DataType]) -> CallTypes {
    let [time_zone, value] = types else { return None };
    let value @ Timestamp(unit, _) = coerce_time(value)? else { return None };
    let result = Timestamp(unit, (!is_instant(&value)).then(|| "UTC".into()));
    Some((vec![coerce_string(time_zone).or_else(|| coerce_interval(time_zone))?, value], result))
}

pub fn date_part(types: &[DataType]) -> CallTypes {
    match types {
        [field, value] => Some((vec![coerce_string(field)?, coerce_field_source(value)?], Float64)),
        [field, value, time_zone] => {
            Some((vec![coerce_string(field)?, coerce_instant(value)?, coerce_string(time_zone)?], Float64))
        }
        _ => None,
    }
}

/// `hour(value)` and the other single-field functions.
pub fn named_field(types: &[DataType]) -> CallTypes {
    let [value] = types else { return None };
    Some((vec![coerce_field_source(value)?], Float64))
}

pub fn date_trunc(types: &[DataType]) -> CallTypes {
    match types {
        [unit, value @ (DataType::Time32(_) | DataType::Time64(_))] => {
            Some((vec![coerce_string(unit)?, value.clone()], value.clone()))
        }
        [unit, value] => Some((vec![coerce_string(unit)?, coerce_time(value)?], coerce_time(value)?)),
        [unit, value, time_zone] => Some((
            vec![coerce_string(unit)?, coerce_instant(value)?, coerce_string(time_zone)?],
            coerce_instant(value)?,
        )),
        _ => None,
    }
}

pub fn date_bin(types: &[DataType]) -> CallTypes {
    let ([width, value] | [width, value, _]) = types else { return None };
    let result = common_time(value, types.last()?)?;
    // Preserve the input type if possible, because a column of timestamps is evaluated once per distinct value.
    let keeps_type = matches!(value, Timestamp(..)) && is_instant(value) == is_instant(&result);
    let args = [coerce_interval(width)?, if keeps_type { value.clone() } else { result.clone() }, result.clone()];
    Some((args[..types.len()].to_vec(), result))
}

/// `time_bucket(width, time [, origin | offset | time_zone])` and `time_bucket(width, time [, time_zone], origin, offset)`.
/// In the second form, a NULL origin or offset stands for the default.
pub fn time_bucket(types: &[DataType]) -> CallTypes {
    match types {
        [width, value, time_zone, origin, offset] => {
            let origin = coerce_time(origin).map(|_| timestamptz())?;
            let time_zone = coerce_string(time_zone)?;
            Some((
                vec![coerce_interval(width)?, coerce_instant(value)?, time_zone, origin, coerce_interval(offset)?],
                timestamptz(),
            ))
        }
        [width, value, origin, offset] => {
            // A string or NULL takes the type of the time.
            let origin = if coerce_string(origin).is_some() { value } else { origin };
            let origin = if *origin == Date32 { Date32 } else { coerce_time(origin)? };
            let (mut args, result) = time_bucket(&[width.clone(), value.clone(), origin])?;
            args.push(coerce_interval(offset)?);
            Some((args, result))
        }
        [_, value, _] if value.is_integer() => {
            types.iter().all(|number| number.is_integer() || *number == Null).then(|| (vec![Int64; 3], Int64))
        }
        [width, value] if value.is_integer() && (width.is_integer() || *width == Null) => {
            Some((vec![Int64, Int64], Int64))
        }
        [width, value, time_zone] if is_string(time_zone) => {
            Some((vec![coerce_interval(width)?, coerce_instant(value)?, Utf8], timestamptz()))
        }
        [width, Date32] | [width, Date32, Date32] => {
            Some(([coerce_interval(width)?, Date32, Date32][..types.len()].to_vec(), Date32))
        }
        [_, _, Interval(_) | Duration(_)] => {
            time_bucket(&types[..2]).map(|(args, result)| ([args, vec![INTERVAL]].concat(), result))
        }
        _ => date_bin(types),
    }
}

/// `time_bucket_gapfill(width, time, start, finish [, time_zone])`, which is replaced before types are coerced.
pub fn time_bucket_gapfill(types: &[DataType]) -> CallTypes {
    let [width, value, _, _, time_zone @ ..] = types else { return None };
    let args = [width.clone(), value.clone(), Utf8];
    Some((types.to_vec(), time_bucket(args.get(..2 + time_zone.len())?)?.1))
}

/// `interpolate(value, …)`, which is replaced before types are coerced.
pub fn interpolate(types: &[DataType]) -> CallTypes {
    let value = types.first().filter(|value| value.is_numeric() || **value == Null)?;
    Some((types.to_vec(), if value.is_integer() { Int64 } else { Float64 }))
}

pub fn interpolate_between(types: &[DataType]) -> CallTypes {
    let [time, _, first, _, second] = types else { return None };
    let value = if first.is_integer() && second.is_integer() { Int64 } else { Float64 };
    Some((vec![time.clone(), time.clone(), value.clone(), time.clone(), value.clone()], value))
}

pub fn date_diff(types: &[DataType]) -> CallTypes {
    let ([unit, first, last] | [unit, first, last, Utf8]) = types else { return None };
    coerce_time(first).and(coerce_time(last))?;
    let time =
        if common_type([first, last]).is_some_and(|time| !is_instant(&time)) { TIMESTAMP } else { timestamptz() };
    Some(([coerce_string(unit)?, time.clone(), time, Utf8][..types.len()].to_vec(), Int64))
}

pub fn age(types: &[DataType]) -> CallTypes {
    let [first, second] = types else { return None };
    Some((vec![common_time(first, second)?; 2], INTERVAL))
}

/// Coerces `count` fields of a time or an interval. They are floats, because `extract` returns floats.
fn coerce_fields(types: &[DataType], count: usize) -> Option<Vec<DataType>> {
    let is_number = |data_type: &DataType| data_type.is_numeric() || coerce_string(data_type).is_some();
    (types.len() == count && types.iter().all(is_number)).then(|| vec![Float64; count])
}

pub fn make_interval(types: &[DataType]) -> CallTypes {
    Some((coerce_fields(types, 7)?, INTERVAL))
}

pub fn make_timestamp(types: &[DataType]) -> CallTypes {
    Some((coerce_fields(types, 6)?, TIMESTAMP))
}

pub fn make_timestamptz(types: &[DataType]) -> CallTypes {
    let mut args = coerce_fields(types.get(..6)?, 6)?;
    match &types[6..] {
        [] => {}
        [time_zone] => args.push(coerce_string(time_zone)?),
        _ => return None,
    }
    Some((args, timestamptz()))
}

pub fn add_interval(types: &[DataType]) -> CallTypes {
    let [value, added, _, _] = types else { return None };
    Some((vec![coerce_instant(value)?, coerce_interval(added)?, Boolean, Utf8], coerce_instant(value)?))
}

pub fn to_timestamp(types: &[DataType]) -> CallTypes {
    let args = match types {
        [seconds] if seconds.is_numeric() || *seconds == Null => vec![Float64],
        [value] => vec![coerce_time(value).map(|_| timestamptz())?],
        [_, ..] => types.iter().map(coerce_string).collect::<Option<_>>()?,
        [] => return None,
    };
    Some((args, timestamptz()))
}

pub fn in_microseconds(types: &[DataType]) -> CallTypes {
    let [value] = types else { return None };
    coerce_calendar_time(value).map(|time| (vec![time.clone()], in_micros(&time)))
}

pub fn timestamp_from_text(types: &[DataType]) -> CallTypes {
    match types {
        [_, _] => Some((vec![Utf8, Boolean], TIMESTAMP)),
        [_, _, _] => Some((vec![Utf8, Boolean, Utf8], timestamptz())),
        _ => None,
    }
}

pub fn interval_from_text(types: &[DataType]) -> CallTypes {
    (types.len() == 2).then(|| (vec![Utf8, Boolean], INTERVAL))
}

pub fn to_text(types: &[DataType]) -> CallTypes {
    match types {
        [Float64] => Some((vec![Float64], Utf8)),
        [value] => Some((vec![coerce_field_source(value)?], Utf8)),
        [value, _] => Some((vec![coerce_instant(value)?, Utf8], Utf8)),
        _ => None,
    }
}

/// `dayname(time)` and `monthname(time)`.
pub fn day_or_month_name(types: &[DataType]) -> CallTypes {
    let [value] = types else { return None };
    Some((vec![coerce_calendar_time(value)?], Utf8))
}

/// `strftime(time, format)`. DuckDB accepts the arguments in either order.
pub fn strftime(types: &[DataType]) -> CallTypes {
    match types {
        [value, format] if is_string(format) => Some((vec![coerce_calendar_time(value)?, Utf8], Utf8)),
        [format, value] => Some((vec![coerce_string(format)?, coerce_calendar_time(value)?], Utf8)),
        _ => None,
    }
}

/// `date(value)`, which is equivalent to a cast.
pub fn date(types: &[DataType]) -> CallTypes {
    let [value] = types else { return None };
    coerce_time(value).map(|_| (vec![Date32], Date32))
}

pub fn generate_series(types: &[DataType]) -> CallTypes {
    let is_integer = |data_type: &DataType| data_type.is_integer() || *data_type == Null;
    match types {
        [_, _] | [_, _, _] if types.iter().all(is_integer) => Some((vec![Int64; types.len()], list_of(Int64))),
        [first, last, step] | [first, last, step, Utf8] => {
            let time = common_time(first, last)?;
            Some(([time.clone(), time.clone(), coerce_interval(step)?, Utf8][..types.len()].to_vec(), list_of(time)))
        }
        _ => None,
    }
}

pub fn hours(types: &[DataType]) -> CallTypes {
    let [from, to] = types else { return None };
    Some((vec![coerce_instant(from)?, coerce_instant(to)?], list_of(Timestamp(TimeUnit::Second, Some("UTC".into())))))
}

fn list_of(item: DataType) -> DataType {
    DataType::new_list(item, true)
}

//! The buckets of `time_bucket`, and the list of them that `time_bucket_gapfill` fills.
//!
//! Times are microseconds since 1970-01-01 00:00. An integer time and its width are treated as microseconds too.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Float64Type, Int64Type, TimestampMicrosecondType};
use datafusion::common::{Result, ScalarValue, internal_datafusion_err};
use datafusion::logical_expr::{ColumnarValue, Operator};
use overlay_columnar::ordered;

use super::calendar::{CalendarInterval, DAY, check_range};
use super::kernels::{in_microseconds, micros_or_integers, negated, read_intervals, read_time_zones, to_array};
use super::time_zone_rules::TimeZoneRules;
use crate::{sql_err, sql_error};

/// DuckDB's and TimescaleDB's default origin of `time_bucket`: Monday, 2000-01-03.
const ORIGIN: i64 = 10_959 * DAY;

/// The maximum number of buckets that are filled in one series: nearly two years by the minute.
pub const BUCKETS_MAX: usize = 1_000_000;

/// The buckets of one width on the wall clock of one time zone.
#[derive(Debug, Clone, Copy)]
pub(super) struct Buckets {
    width: CalendarInterval,
    origin: i64,
    time_zone: TimeZoneRules,
}

impl Buckets {
    pub fn of_times(width: CalendarInterval, time_zone: TimeZoneRules) -> Buckets {
        Buckets { width, origin: ORIGIN, time_zone }
    }

    pub fn of_integers(width: i64) -> Buckets {
        let width = CalendarInterval { micros: width, ..CalendarInterval::default() };
        Buckets { width, origin: 0, time_zone: TimeZoneRules::UTC }
    }

    /// Reads the constant arguments of a call. Returns `None` if one is NULL.
    fn from_constants(width: &ScalarValue, time_zone: Option<&ScalarValue>) -> Result<Option<Buckets>> {
        if let ScalarValue::Int64(width) = width {
            return Ok(width.map(Buckets::of_integers));
        }
        let args = std::iter::once(width).chain(time_zone).map(ScalarValue::to_array).collect::<Result<Vec<_>>>()?;
        let arguments = read_intervals(&args[0])?[0].zip(read_time_zones(&args, 1)?[0]);
        Ok(arguments.map(|(width, time_zone)| Buckets::of_times(width, time_zone)))
    }

    /// Returns the start of the bucket that contains `time`.
    pub fn start(self, time: i64) -> Result<i64> {
        let Buckets { width, origin, time_zone } = self;
        self.start_instant(width.bucket(time_zone.to_local(check_range(Some(time))?), origin)?, time)
    }

    /// Like [`Buckets::start`], for buckets that are aligned to the instant `origin`, and then moved by `offset` on the
    /// wall clock.
    pub fn shifted_start(self, time: i64, origin: Option<i64>, offset: CalendarInterval) -> Result<i64> {
        let origin = origin.map_or(self.origin, |origin| self.time_zone.to_local(origin));
        let local = negated(offset).add_to(self.time_zone.to_local(time), TimeZoneRules::UTC)?;
        self.start_instant(offset.add_to(self.width.bucket(local, origin)?, TimeZoneRules::UTC)?, time)
    }

    /// Converts `local`, the start of the bucket of `time` on the wall clock, to an instant.
    fn start_instant(self, local: i64, time: i64) -> Result<i64> {
        let Buckets { width, time_zone, .. } = self;
        let start = if width.micros == 0 { time_zone.to_first_instant(local) } else { time_zone.to_instant(local) };
        // A repeated or skipped start can lie after the time. TimescaleDB then steps back by whole widths.
        if start > time && width.months == 0 { width.bucket(time, start) } else { Ok(start) }
    }

    /// Returns the start of the bucket that contains `time`, and a later time before which the bucket does not change.
    fn span(self, time: i64) -> Result<(i64, i64)> {
        let Buckets { width, origin, time_zone } = self;
        let after = |start: i64| width.add_to(start, TimeZoneRules::UTC).unwrap_or(time);
        let start = self.start(time)?;
        if let TimeZoneRules::Fixed(offset) = time_zone {
            return Ok((start, (after(start + offset) - offset).max(time + 1)));
        }
        let offset = time_zone.offset_at(time);
        // No time zone has two transitions within a day.
        let mut end = (after(width.bucket(time + offset, origin)?) - offset).clamp(time + 1, time + DAY);
        if after(start) > time {
            end = end.min(after(start));
        }
        if time_zone.offset_at(end - 1) != offset {
            let mut before = time;
            while before + 1 < end {
                let middle = before.midpoint(end);
                if time_zone.offset_at(middle) == offset { before = middle } else { end = middle }
            }
        }
        Ok((start, end))
    }
}

/// Evaluates `time_bucket` once for each run of ascending times in one bucket. Returns `None` unless the arguments are
/// a constant width, timestamps without NULLs and an optional constant time zone.
pub(super) fn of_column(args: &[ColumnarValue], result: &DataType) -> Result<Option<ArrayRef>> {
    use ColumnarValue::{Array, Scalar};
    let (buckets, times) = match (args, result) {
        ([Scalar(width), Array(times)], DataType::Timestamp(..)) => (Buckets::from_constants(width, None)?, times),
        ([Scalar(width), Array(times), Scalar(time_zone @ ScalarValue::Utf8(_))], _) => {
            (Buckets::from_constants(width, Some(time_zone))?, times)
        }
        _ => return Ok(None),
    };
    let Some(buckets) = buckets.filter(|_| times.null_count() == 0) else { return Ok(None) };
    let times = in_microseconds(std::slice::from_ref(times), result)?;
    let mut starts = times.as_primitive::<TimestampMicrosecondType>().values().to_vec();
    let mut start = 0;
    let mut known = 0..0;
    for time in &mut starts {
        if !known.contains(time) {
            known.start = *time;
            (start, known.end) = buckets.span(*time)?;
        }
        *time = start;
    }
    Ok(Some(Arc::new(TimestampMicrosecondArray::from(starts).with_data_type(result.clone()))))
}

/// Returns, in ascending order and as `data_type`, the bucket of every time that satisfies all `bounds`.
///
/// A bound is one of `<`, `<=`, `>` and `>=` with its right operand. There must be a lower and an upper one.
///
/// # Errors
/// Fails if an argument is NULL or invalid, or if there are more than [`BUCKETS_MAX`] buckets.
pub fn between(
    width: &ScalarValue,
    time_zone: &ScalarValue,
    bounds: &[(Operator, ScalarValue)],
    data_type: &DataType,
) -> Result<ArrayRef> {
    let null = || {
        sql_error!(
            InvalidParameterValue,
            "the width, time zone, start and finish of time_bucket_gapfill cannot be NULL"
        )
    };
    let buckets = Buckets::from_constants(width, Some(time_zone))?.ok_or_else(null)?;
    let unit = if *data_type == DataType::Date32 { DAY } else { 1 };
    let mut range = i64::MIN..i64::MAX;
    for (op, bound) in bounds {
        let bound = check_range(Some(micros_or_integers(&bound.to_array()?)?[0].ok_or_else(null)?))?;
        let bound = bound + i64::from(matches!(op, Operator::Gt | Operator::LtEq));
        let bound = bound + (-bound).rem_euclid(unit);
        match op {
            Operator::Gt | Operator::GtEq => range.start = range.start.max(bound),
            _ => range.end = range.end.min(bound),
        }
    }
    let too_many = || {
        sql_err!(
            ProgramLimitExceeded,
            "time_bucket_gapfill exceeds the limit of {BUCKETS_MAX} buckets per series; use a larger width or a \
             shorter range"
        )
    };
    let mut starts = Vec::new();
    while range.start < range.end {
        // A bucket can have several spans.
        if starts.len() > 2 * BUCKETS_MAX {
            return too_many();
        }
        let (start, end) = buckets.span(range.start)?;
        starts.push(start);
        range.start = end + (-end).rem_euclid(unit);
    }
    starts.sort();
    starts.dedup();
    match data_type {
        _ if starts.len() > BUCKETS_MAX => too_many(),
        DataType::Int64 => Ok(Arc::new(Int64Array::from(starts))),
        _ => to_array(starts.into_iter().map(Some).collect(), data_type),
    }
}

/// `interpolate_between(x, x0, y0, x1, y1)`: the value at `x` on the line through two points, or `y0` if `x` is `x0` or
/// NULL. Integers are rounded half away from zero.
pub(super) fn interpolate(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let times = |index: usize| ordered::keys(&args[index]).ok_or_else(|| internal_datafusion_err!("invalid bucket"));
    let [x, x0, x1] = [times(0)?, times(1)?, times(3)?];
    let is_known = |row: usize| x.is_null(row) || x0.is_valid(row) && x0.value(row) == x.value(row);
    // The distance from the first point to `x`, and to the second point.
    let distances = |row: usize| {
        let from_first = |times: &Int64Array| i128::from(times.value(row)) - i128::from(x0.value(row));
        let has_points = args[1..].iter().all(|arg| arg.is_valid(row)) && from_first(&x1) != 0;
        has_points.then(|| (from_first(&x), from_first(&x1)))
    };
    if *result == DataType::Int64 {
        let [y0, y1] = [2, 4].map(|index| args[index].as_primitive::<Int64Type>());
        let value = |row: usize| {
            let (part, whole) = distances(row)?;
            let first = i128::from(y0.value(row)).checked_mul(whole - part)?;
            let sum = first.checked_add(i128::from(y1.value(row)).checked_mul(part)?)?;
            i64::try_from(sum.checked_add(sum.signum() * (whole.abs() / 2))? / whole).ok()
        };
        let values = y0.iter().enumerate().map(|(row, own)| if is_known(row) { own } else { value(row) });
        return Ok(Arc::new(values.collect::<Int64Array>()));
    }
    let [y0, y1] = [2, 4].map(|index| args[index].as_primitive::<Float64Type>());
    let value = |row: usize| {
        let (part, whole) = distances(row)?;
        Some(y0.value(row) + (y1.value(row) - y0.value(row)) * (part as f64 / whole as f64))
    };
    let values = y0.iter().enumerate().map(|(row, own)| if is_known(row) { own } else { value(row) });
    Ok(Arc::new(values.collect::<Float64Array>()))
}

#[cfg(test)]
mod tests {
    use super::super::calendar::{HOUR, MINUTE, SECOND};
    use super::*;

    /// The transitions, in Unix seconds, include some at midnight and one of half an hour.
    #[test]
    fn bucket_is_constant_within_its_span() {
        let transitions = [
            ("America/Los_Angeles", 1_583_661_600),
            ("America/Los_Angeles", 1_604_221_200),
            ("America/Havana", 1_583_643_600),
            ("America/Havana", 1_604_206_800),
            ("Australia/Lord_Howe", 1_586_012_400),
        ];
        let widths =
            [(0, 0, 45 * MINUTE), (0, 0, HOUR), (0, 0, 2 * HOUR), (0, 0, DAY), (0, 1, 0), (0, 7, 0), (1, 0, 0)];
        for (name, transition) in transitions {
            for (months, days, micros) in widths {
                let buckets = Buckets::of_times(CalendarInterval { months, days, micros }, name.parse().unwrap());
                let mut span = (0, 0);
                for time in (-600..600).map(|step| transition * SECOND + step * 5 * MINUTE) {
                    if time >= span.1 {
                        span = buckets.span(time).unwrap();
                    }
                    assert_eq!(span.0, buckets.start(time).unwrap(), "{buckets:?} at {time}");
                }
            }
        }
    }
}

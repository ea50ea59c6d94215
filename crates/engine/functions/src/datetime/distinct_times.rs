//! Evaluates a function once for each distinct time of a batch.
//!
//! A batch of hourly readings has at most 24 distinct times. Applying the calendar to every row would cost more than
//! the rest of a query that groups by hour or day. Irregular times are represented by the start of their local hour or
//! day, if the function cannot tell the difference.

use arrow::array::{Array, ArrayRef, Int64Array, UInt16Array};
use arrow::compute::take;
use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::Result;
use datafusion::logical_expr::ColumnarValue;
use num_integer::Integer;
use overlay_columnar::dictionary_column::CodeAssigner;
use overlay_columnar::ordered;
use overlay_columnar::vectorized::vectorized;

use super::calendar::{DAY, HOUR, MINUTE, SECOND, TimeField};
use super::time_zone_rules::TimeZoneRules;

/// The minimum number of rows per distinct time for which deduplication is used.
const ROWS_PER_TIME_MIN: usize = 4;

/// The minimum number of rows per period. It is lower, because periods are found without hashing.
const ROWS_PER_PERIOD_MIN: usize = 2;

/// The days from 1970 within which times are rounded. No unit of time overflows there.
const ROUNDED_DAYS_MAX: i64 = 100_000;

/// An integer below this is the mantissa of its sum with it. A quotient of such integers never rounds up to an integer.
const EXACT_SPAN: f64 = (1_u64 << 52) as f64;

/// The local minutes, hours or days within which a function is constant.
#[derive(Clone, Copy)]
pub struct Resolution {
    seconds: i64,
    time_zone: TimeZoneRules,
}

impl Resolution {
    /// Returns the resolution of the named field of a local time, or `None` if it is finer than a minute.
    pub fn new(field: &str, time_zone: &str) -> Option<Resolution> {
        let micros = match field.parse().ok()? {
            TimeField::SubDay(unit @ (MINUTE | HOUR)) => unit,
            TimeField::SubDay(_) | TimeField::Epoch | TimeField::Julian => return None,
            _ => DAY,
        };
        Some(Resolution { seconds: micros / SECOND, time_zone: time_zone.parse().ok()? })
    }

    /// Returns the resolution of `date_trunc` or `date_part`, if its unit and time zone are constants.
    pub(super) fn of_field(args: &[ColumnarValue]) -> Option<Resolution> {
        fn text(value: &ColumnarValue) -> Option<&str> {
            if let ColumnarValue::Scalar(text) = value { text.try_as_str()? } else { None }
        }
        Resolution::new(text(args.first()?)?, args.get(2).map_or(Some("UTC"), text)?)
    }

    /// Returns the start of each period from the first time to the last, and the period of each time. Returns `None`
    /// unless `times` are timestamps without NULLs, if there are too many periods, or if the UTC offset changes within one.
    pub fn periods(self, times: &ArrayRef) -> Option<(ArrayRef, Vec<u16>)> {
        let data_type = times.data_type();
        let DataType::Timestamp(unit, _) = data_type else { return None };
        let times = ordered::keys(times).filter(|times| times.null_count() == 0)?;
        let times = times.values();
        let second = match unit {
            TimeUnit::Second => 1,
            TimeUnit::Millisecond => 1_000,
            TimeUnit::Microsecond => SECOND,
            TimeUnit::Nanosecond => 1_000 * SECOND,
        };
        let (first, last) = ordered::bounds(times)?;
        let [first_day, last_day] = [first, last].map(|time| time.div_euclid(second * (DAY / SECOND)));
        if first_day < -ROUNDED_DAYS_MAX || last_day > ROUNDED_DAYS_MAX || last_day - first_day > times.len() as i64 {
            return None;
        }
        // No time zone has two transitions within a day.
        let offset_s = |seconds: i64| self.time_zone.offset_at(seconds * SECOND) / SECOND;
        let offsets = Vec::from_iter((first_day - 1..=last_day + 2).map(|day| offset_s(day * (DAY / SECOND))));
        // Periods of one length must fit the local time under each offset.
        let width_s = offsets.iter().fold(self.seconds, |width, offset| width.gcd(&(offset - offsets[0])));
        let width = width_s * second;
        let start = first - (first + offsets[0] * second).rem_euclid(width);
        let span = last.checked_sub(start).filter(|span| *span < EXACT_SPAN as i64)?;
        let count = span / width + 1;
        if count > (times.len() / ROWS_PER_PERIOD_MIN).min(usize::from(u16::MAX)) as i64 {
            return None;
        }
        let starts = Int64Array::from_iter_values((0..count).map(|period| start + period * width));
        let is_steady = |start: &i64| offset_s(start / second) == offset_s(start / second + width_s - 1);
        if offsets.iter().any(|offset| *offset != offsets[0]) && !starts.values().iter().all(is_steady) {
            return None;
        }
        let mut periods = vec![0; times.len()];
        vectorized(
            #[inline(always)]
            || {
                for (period, time) in periods.iter_mut().zip(&times[..]) {
                    // Unlike conversions and a division of integers, these steps vectorize.
                    let offset = f64::from_bits(EXACT_SPAN.to_bits() | (time - start) as u64) - EXACT_SPAN;
                    *period = ((offset / width as f64).floor() + EXACT_SPAN).to_bits() as u16;
                }
            },
        );
        Some((ordered::from_keys(&starts, data_type).ok()?, periods))
    }
}

/// Applies a row-wise function. Deduplicates only if the arguments are constants and one column of timestamps
/// without NULLs. `resolution` is the part of a time that the function depends on.
pub(super) fn evaluate(
    args: &[ColumnarValue],
    resolution: Option<Resolution>,
    function: impl Fn(&[ColumnarValue]) -> Result<ArrayRef>,
) -> Result<ArrayRef> {
    let mut columns = args.iter().enumerate().filter_map(|(index, value)| match value {
        ColumnarValue::Array(array) => Some((index, array)),
        ColumnarValue::Scalar(_) => None,
    });
    if let (Some((index, column)), None) = (columns.next(), columns.next())
        && let periods = resolution.and_then(|resolution| resolution.periods(column))
        && let Some((times, positions)) = periods.or_else(|| distinct_times(column))
    {
        let mut args = args.to_vec();
        args[index] = ColumnarValue::Array(times);
        return Ok(take(&function(&args)?, &UInt16Array::from(positions), None)?);
    }
    function(args)
}

/// Returns the distinct times, and for each row the position of its time among them; `None` if there are too many.
fn distinct_times(column: &ArrayRef) -> Option<(ArrayRef, Vec<u16>)> {
    let is_eligible = matches!(column.data_type(), DataType::Timestamp(..)) && column.null_count() == 0;
    let times = is_eligible.then(|| ordered::keys(column))??;
    let mut distinct = CodeAssigner::new((times.len() / ROWS_PER_TIME_MIN).min(usize::from(u16::MAX)));
    let mut positions = Vec::with_capacity(times.len());
    for time in times.values() {
        positions.push(distinct.code(*time as u64)?);
    }
    let values = Int64Array::from_iter_values(distinct.values().iter().map(|bits| *bits as i64));
    Some((ordered::from_keys(&values, column.data_type()).ok()?, positions))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use arrow::array::{TimestampMicrosecondArray, TimestampMillisecondArray};

    use super::*;

    #[test]
    fn rounding_never_changes_a_field() {
        // These move by half an hour, and moved back across midnight.
        for name in ["UTC", "Asia/Kathmandu", "Australia/Lord_Howe", "America/St_Johns"] {
            let time_zone: TimeZoneRules = name.parse().unwrap();
            let times = TimestampMicrosecondArray::from_iter_values(
                (0..200_000).map(|step| 13_149 * DAY + step * 157 * SECOND),
            );
            for (field, micros) in [(TimeField::Day, DAY), (TimeField::Offset, DAY), (TimeField::SubDay(HOUR), HOUR)] {
                let resolution = Resolution { seconds: micros / SECOND, time_zone };
                let results =
                    |time: i64| (field.extract_from_time(time, time_zone).ok(), field.truncate(time, time_zone).ok());
                let mut rounded_batches = 0;
                for times in (0..40).map(|batch| times.slice(batch * 5000, 5000)) {
                    let Some((starts, positions)) = resolution.periods(&(Arc::new(times.clone()) as _)) else {
                        continue;
                    };
                    let starts = ordered::keys(&starts).unwrap();
                    let rounded = positions.iter().map(|period| results(starts.value(*period as usize)));
                    assert!(times.values().iter().copied().map(results).eq(rounded), "{name} {field:?}");
                    rounded_batches += 1;
                }
                // Newfoundland changed its clocks at 00:01.
                assert!(rounded_batches == 40 || name == "America/St_Johns" && rounded_batches >= 36, "{name}");
            }
        }
    }

    #[test]
    fn evaluates_each_distinct_time_once_if_there_are_few() {
        for (distinct, expected) in [(25, 25), (26, 100)] {
            let times: ArrayRef =
                Arc::new(TimestampMillisecondArray::from_iter_values((0..100).map(|row| row % distinct)));
            let evaluated_rows = Cell::new(0);
            let identity =
                |args: &[ColumnarValue]| args[0].to_array(1).inspect(|times| evaluated_rows.set(times.len()));
            assert_eq!(&evaluate(&[ColumnarValue::Array(Arc::clone(&times))], None, identity).unwrap(), &times);
            assert_eq!(evaluated_rows.get(), expected);
        }
    }
}

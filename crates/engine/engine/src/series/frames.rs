//! Computes common window aggregates over a whole series at once.
//!
//! DataFusion calls an accumulator for each row, with freshly sliced arrays. This module covers counts, extremes, sums
//! and means of floats, sums of integers and the matches of an ASOF join, over `ROWS` frames and over `RANGE` frames of
//! integers and timestamps. It uses the two-stacks algorithm of [`overlay_functions::sliding_window`], which never
//! subtracts.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array, PrimitiveArray, RecordBatch, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute::take;
use arrow::datatypes::{ArrowPrimitiveType, DataType, Float64Type};
use datafusion::common::cast::as_boolean_array;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{WindowFrameBound, WindowFrameUnits};
use datafusion::physical_expr::window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr, WindowExpr};
use overlay_columnar::ordered;
use overlay_columnar::text::values::unit_nanos;
use overlay_core::lengths::to_u32;
use overlay_functions::{checked_sum, last_where};

/// Evaluates `function` on the sorted rows of one series. Returns `None` if this module does not cover it.
///
/// The planner has moved any `FILTER` of these functions into their argument; see
/// [`overlay_sql::semantics::aggregate_filters`].
pub fn evaluate(function: &dyn WindowExpr, series: &RecordBatch) -> Result<Option<ArrayRef>> {
    let any = function.as_any();
    let sliding = any.downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr);
    let aggregate = sliding.or_else(|| any.downcast_ref().map(PlainAggregateWindowExpr::get_aggregate_expr));
    let Some(aggregate) = aggregate.filter(|aggregate| !aggregate.is_distinct()) else { return Ok(None) };
    let name = aggregate.fun().name();
    if name == last_where::NAME
        && let Some(frames) = frames(function, series)?
        && let [values, conditions] = &function.evaluate_args(series)?[..]
    {
        let last_rows = Vec::from_iter(last_where::last_rows(as_boolean_array(conditions)?));
        let last_row = |frame: &Range<usize>| last_rows[frame.end.checked_sub(1)?].map(to_u32);
        return Ok(Some(take(values, &UInt32Array::from_iter(frames.iter().map(last_row)), None)?));
    }
    let result_type = aggregate.field().data_type().clone();
    let is_covered = match name {
        "count" => true,
        "min" | "max" => ordered::always_has_keys(&result_type),
        "sum" | checked_sum::NAME if result_type == DataType::Int64 => true,
        "sum" | "moving_sum" | "avg" | "moving_avg" => result_type == DataType::Float64,
        _ => false,
    };
    if !is_covered || function.expressions().len() != 1 {
        return Ok(None);
    }
    let Some(frames) = frames(function, series)? else { return Ok(None) };
    let values = function.evaluate_args(series)?.remove(0);
    let nulls = values.logical_nulls();
    let counts = counts(&frames, nulls.as_ref());
    if name == "count" {
        return Ok(Some(Arc::new(Int64Array::from(counts))));
    }
    let has_values = NullBuffer::new(ordered::collect_mask(&counts, |count| count > 0));
    let has_values = Some(has_values).filter(|nulls| nulls.null_count() > 0);
    if let Some(values) = values.as_primitive_opt::<Float64Type>() {
        // These are the first and last floats in the total order.
        let first = f64::from_bits(u64::MAX);
        let last = f64::from_bits(u64::MAX >> 1);
        let mut results = match name {
            "min" => slide(&frames, values, last, |a, b| std::cmp::min_by(a, b, f64::total_cmp)),
            "max" => slide(&frames, values, first, |a, b| std::cmp::max_by(a, b, f64::total_cmp)),
            _ => slide(&frames, values, 0.0, |a, b| a + b),
        };
        if name.ends_with("avg") {
            results.iter_mut().zip(&counts).for_each(|(sum, count)| *sum /= *count as f64);
        }
        return Ok(Some(Arc::new(Float64Array::new(results.into(), has_values))));
    }
    let Some(keys) = ordered::keys(&values) else { return Ok(None) };
    let results = match name {
        "min" => slide(&frames, &keys, i64::MAX, i64::min),
        "max" => slide(&frames, &keys, i64::MIN, i64::max),
        // DataFusion reports a sum that overflows.
        _ if keys.iter().flatten().map(|key| u128::from(key.unsigned_abs())).sum::<u128>() >> 63 > 0 => {
            return Ok(None);
        }
        _ => slide(&frames, &keys, 0, |a, b| a + b),
    };
    Ok(Some(ordered::from_keys(&Int64Array::new(results.into(), has_values), &result_type)?))
}

/// Returns the number of non-null values in each frame.
fn counts(frames: &[Range<usize>], nulls: Option<&NullBuffer>) -> Vec<i64> {
    let Some(nulls) = nulls else { return frames.iter().map(|frame| frame.len() as i64).collect() };
    let mut valid_before = Vec::with_capacity(nulls.len() + 1);
    let total = nulls.iter().fold(0, |count, is_valid| {
        valid_before.push(count);
        count + i64::from(is_valid)
    });
    valid_before.push(total);
    frames.iter().map(|frame| valid_before[frame.end] - valid_before[frame.start]).collect()
}

/// Combines the values of each frame, with `identity` in place of nulls. Neither end of the frames may decrease.
fn slide<T: ArrowPrimitiveType>(
    frames: &[Range<usize>],
    values: &PrimitiveArray<T>,
    identity: T::Native,
    combine: impl Fn(T::Native, T::Native) -> T::Native,
) -> Vec<T::Native> {
    let mut values: Vec<T::Native> = match values.nulls() {
        None => values.values().to_vec(),
        Some(_) => values.iter().map(|value| value.unwrap_or(identity)).collect(),
    };
    // Each value before `middle` has been combined with its successors up to `middle`. `back` covers `middle..end`.
    let mut middle = 0;
    let mut end = 0;
    let mut back = identity;
    let result = |frame: &Range<usize>| {
        if frame.start > middle {
            values[frame.start..frame.end].iter_mut().rfold(identity, |later, value| {
                *value = combine(*value, later);
                *value
            });
            (middle, end, back) = (frame.end, frame.end, identity);
        }
        back = values[end..frame.end].iter().fold(back, |back, value| combine(back, *value));
        end = frame.end;
        if frame.start < middle { combine(values[frame.start], back) } else { back }
    };
    frames.iter().map(result).collect()
}

/// Returns the rows in the frame of each row, or `None` for an unsupported frame.
fn frames(function: &dyn WindowExpr, series: &RecordBatch) -> Result<Option<Vec<Range<usize>>>> {
    let frame = function.get_window_frame();
    let rows = series.num_rows();
    let offsets = |key_type| offset(&frame.start_bound, key_type).zip(offset(&frame.end_bound, key_type));
    if frame.units == WindowFrameUnits::Rows {
        let position = |row: usize, offset: i64| (row as i64).saturating_add(offset).clamp(0, rows as i64) as usize;
        return Ok(offsets(&DataType::Int64).map(|(before, after)| {
            let frame = |row| position(row, before)..position(row + 1, after).max(position(row, before));
            (0..rows).map(frame).collect()
        }));
    }
    let order = function.order_by_columns(series)?;
    let ([key], WindowFrameUnits::Range) = (order.as_slice(), frame.units) else { return Ok(None) };
    let is_ascending = key.values.null_count() == 0 && !key.options.is_some_and(|options| options.descending);
    let (Some((before, after)), Some(keys), true) =
        (offsets(key.values.data_type()), ordered::keys(&key.values), is_ascending)
    else {
        return Ok(None);
    };
    let keys = keys.values();
    let mut start = 0;
    let mut end = 0;
    let frame = |key: &i64| {
        let low = if before == i64::MIN { i128::MIN } else { i128::from(*key) + i128::from(before) };
        let high = if after == i64::MAX { i128::MAX } else { i128::from(*key) + i128::from(after) };
        start += keys[start..].iter().take_while(|other| i128::from(**other) < low).count();
        end += keys[end..].iter().take_while(|other| i128::from(**other) <= high).count();
        start..end.max(start)
    };
    Ok(Some(keys.iter().map(frame).collect()))
}

/// Returns the signed distance of a bound from the current row, in units of `key_type`. An unbounded end is `i64::MIN`
/// or `i64::MAX`. Returns `None` if the distance is not a constant whole number.
fn offset(bound: &WindowFrameBound, key_type: &DataType) -> Option<i64> {
    let (distance, sign) = match bound {
        WindowFrameBound::CurrentRow => return Some(0),
        WindowFrameBound::Preceding(distance) if distance.is_null() => return Some(i64::MIN),
        WindowFrameBound::Following(distance) if distance.is_null() => return Some(i64::MAX),
        WindowFrameBound::Preceding(distance) => (distance, -1),
        WindowFrameBound::Following(distance) => (distance, 1),
    };
    let distance = match (distance, key_type) {
        (ScalarValue::UInt64(Some(distance)), DataType::Int64) => i64::try_from(*distance).ok()?,
        (ScalarValue::Int64(Some(distance)), DataType::Int64) => *distance,
        (ScalarValue::IntervalMonthDayNano(Some(interval)), DataType::Timestamp(unit, zone)) => {
            let has_equal_days = zone.as_deref().is_none_or(|zone| zone == "UTC");
            if interval.months != 0 || (interval.days != 0 && !has_equal_days) {
                return None;
            }
            let nanos = i64::from(interval.days).checked_mul(86_400_000_000_000)?.checked_add(interval.nanoseconds)?;
            let unit_nanos = unit_nanos(*unit);
            (nanos % unit_nanos == 0).then_some(nanos / unit_nanos)?
        }
        _ => return None,
    };
    (0..i64::MAX).contains(&distance).then(|| sign * distance)
}

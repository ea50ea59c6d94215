//! `nowcast(raw_concentration) OVER (PARTITION BY full_aqs_id, parameter ORDER BY utc)`: the weighted average that
//! AirNow uses to report hourly particulate matter.
//!
//! The average covers the last 12 hours. Each hour has `w` times the weight of the following hour, where `w` is the
//! minimum concentration divided by the maximum, but at least 0.5. The result is truncated to the precision that the
//! index uses (EPA, "Technical Assistance Document for the Reporting of Daily Air Quality" and "PM NowCast"). Hours are
//! identified by timestamp, so an hour without a row is missing. Two of the last three hours must be present.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, TimeUnit, TimestampSecondType, i256};
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::WindowUDF;
use overlay_core::aqi::{Parameter, Pollutant};
use overlay_functions::sql_err;

use super::window::{self, Arguments};

/// The SQL name of the function.
pub const NAME: &str = "nowcast";

/// The length of the window in hours, including the current hour.
pub const WINDOW_HOURS: usize = 12;
const HOUR_SECONDS: i64 = 3600;

/// Returns the function, for registration in a session.
pub fn function() -> Arc<WindowUDF> {
    window::function(NAME, Arguments::Coerced(coerce_types), DataType::Float64, evaluate_all)
}

/// The arguments are the concentration, followed by the time and the parameter, which the planner adds from the window
/// definition.
fn coerce_types(arg_types: &[DataType]) -> Result<Vec<DataType>> {
    let is_concentration = |data_type: &DataType| data_type.is_numeric() || data_type.is_null();
    match arg_types {
        [concentration] if is_concentration(concentration) => Ok(vec![DataType::Float64]),
        [concentration, _, _] if is_concentration(concentration) => {
            let time = DataType::Timestamp(TimeUnit::Second, Some("UTC".into()));
            Ok(vec![DataType::Float64, time, DataType::Utf8])
        }
        _ => sql_err!(
            UndefinedFunction,
            "invalid arguments; use nowcast(raw_concentration) OVER (PARTITION BY full_aqs_id, parameter ORDER \
             BY utc)"
        ),
    }
}

fn evaluate_all(values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
    let [concentration, time, parameter] = values else {
        return internal_err!("{NAME} was called with {} arguments", values.len());
    };
    if rows == 0 {
        return Ok(Arc::new(Float64Array::from(Vec::<f64>::new())));
    }
    // All rows have the same parameter, because the window is partitioned by it.
    let parameter = cast(parameter, &DataType::Utf8)?;
    let parameter = parameter.as_string::<i32>().iter().next().flatten();
    let Some(digits) = parameter.map(decimal_places).transpose()? else {
        return Ok(Arc::new(Float64Array::new_null(rows)));
    };
    let times = time.as_primitive::<TimestampSecondType>();
    let concentrations = concentration.as_primitive::<Float64Type>();
    // Rows with a NULL time sort to one end and have no preceding hours.
    let timestamps = (0..rows).map(|row| times.is_valid(row).then(|| times.value(row)));
    let timestamps: Vec<Option<i64>> = timestamps.collect();
    let nowcast_at = |row: usize| -> Result<Option<f64>> {
        let Some(now) = timestamps[row] else { return Ok(None) };
        let mut recent = [None; WINDOW_HOURS];
        for earlier_row in (0..=row).rev().take(WINDOW_HOURS) {
            let Some(earlier_time) = timestamps[earlier_row] else { break };
            let Ok(hours_ago) = usize::try_from((now - earlier_time) / HOUR_SECONDS) else { break };
            let Some(slot) = recent.get_mut(hours_ago) else { break };
            *slot = concentrations.is_valid(earlier_row).then(|| concentrations.value(earlier_row));
        }
        Ok(nowcast(&recent, digits))
    };
    let is_within_one_hour =
        |pair: &[Option<i64>]| matches!(pair, [Some(previous), Some(next)] if next - previous < HOUR_SECONDS);
    if timestamps.windows(2).any(is_within_one_hour) {
        return sql_err!(
            InvalidParameterValue,
            "{NAME} requires at most one row per hour in each partition; use OVER (PARTITION BY full_aqs_id, \
             parameter ORDER BY utc), or for sub-hourly readings the view TABLE_hourly with OVER (PARTITION BY \
             monitor_id, parameter ORDER BY utc)"
        );
    }
    Ok(Arc::new((0..rows).map(nowcast_at).collect::<Result<Float64Array>>()?))
}

/// Returns the number of decimal places to keep for a particulate parameter. Fails for any other parameter.
fn decimal_places(parameter: &str) -> Result<u32> {
    match Parameter::from_name(parameter) {
        Some(Parameter::Pollutant(Pollutant::Pm25)) => Ok(1),
        Some(Parameter::Pollutant(Pollutant::Pm10)) => Ok(0),
        Some(Parameter::Pollutant(Pollutant::Ozone)) => sql_err!(
            InvalidParameterValue,
            "{NAME} supports only PM2.5 and PM10; add WHERE parameter = 'PM2.5', or read the ozone NowCast from \
             column `concentration`"
        ),
        _ => sql_err!(
            InvalidParameterValue,
            "{NAME} supports only PM2.5 and PM10, not {parameter}; add WHERE parameter = 'PM2.5'"
        ),
    }
}

/// Computes the NowCast of hourly concentrations, ordered from newest to oldest.
pub fn nowcast(hours: &[Option<f64>; WINDOW_HOURS], digits: u32) -> Option<f64> {
    if hours.iter().take(3).flatten().count() < 2 {
        return None;
    }
    let present = || hours.iter().flatten().copied();
    let min = present().min_by(f64::total_cmp)?;
    let max = present().max_by(f64::total_cmp)?;
    if max <= 0.0 {
        return Some(0.0);
    }
    let weight = (min / max).max(0.5);
    let mut sum = 0.0;
    let mut weights = 0.0;
    for (hours_ago, value) in
        hours.iter().enumerate().filter_map(|(hours_ago, value)| Some((hours_ago as i32, (*value)?)))
    {
        sum += value * weight.powi(hours_ago);
        weights += weight.powi(hours_ago);
    }
    let mean: f64 = sum / weights;
    if mean.is_nan() {
        return None;
    }
    if mean <= 0.0 {
        return Some(0.0);
    }
    let scale = 10f64.powi(digits as i32);
    let scaled = mean * scale;
    let nearest = (mean * scale).round();
    // Near a truncation boundary, use exact arithmetic so that rounding errors cannot change the result.
    let is_below = (scaled - nearest).abs() < 1e-6 && is_mean_below(hours, (min, max), nearest / scale);
    Some(if (scaled - nearest).abs() < 1e-6 { nearest - f64::from(u8::from(is_below)) } else { scaled.floor() } / scale)
}

/// Returns whether the weighted mean is less than `value`, using integer arithmetic. With weight `p/q`, this holds if
/// the sum of `(c - value) * p^i * q^(n-i)` is negative.
fn is_mean_below(hours: &[Option<f64>; WINDOW_HOURS], (min, max): (f64, f64), value: f64) -> bool {
    /// Concentrations have at most two decimal places.
    const HUNDREDTHS_PER_UNIT: f64 = 100.0;
    let to_hundredths = |value: f64| {
        let units = (value * HUNDREDTHS_PER_UNIT).round();
        ((units - value * HUNDREDTHS_PER_UNIT).abs() < 1e-6 && units.abs() < 1e7).then_some(units as i64)
    };
    let compare_exactly = || {
        let (p, q) = match (to_hundredths(min)?, to_hundredths(max)?) {
            (min, max) if 2 * min <= max => (1, 2),
            (min, max) => {
                let divisor = gcd(min, max);
                (min / divisor, max / divisor)
            }
        };
        let powers = |base: i64| {
            let mut powers = [i256::ONE; WINDOW_HOURS];
            (1..WINDOW_HOURS).try_for_each(|exponent| {
                powers[exponent] = powers[exponent - 1].checked_mul(i256::from(base))?;
                Some(())
            })?;
            Some(powers)
        };
        let p_powers = powers(p)?;
        let q_powers = powers(q)?;
        let value = to_hundredths(value)?;
        let mut sum = i256::ZERO;
        for (hours_ago, hour) in hours.iter().enumerate() {
            let Some(hour) = hour else { continue };
            let weight = p_powers[hours_ago].checked_mul(q_powers[WINDOW_HOURS - 1 - hours_ago])?;
            sum = sum.checked_add(weight.checked_mul(i256::from(to_hundredths(*hour)? - value))?)?;
        }
        Some(sum.cmp(&i256::ZERO) == Ordering::Less)
    };
    // If the inputs have more digits than any instrument reports, treat a mean this close to `value` as equal to it.
    compare_exactly().unwrap_or(false)
}

fn gcd(a: i64, b: i64) -> i64 {
    if b == 0 { a.max(1) } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(hours: &[Option<f64>], expected: Option<f64>) {
        let mut all = [None; WINDOW_HOURS];
        all[..hours.len()].copy_from_slice(hours);
        assert_eq!(nowcast(&all, 1), expected, "{hours:?}");
    }

    fn padded(newest: &[Option<f64>], value: f64) -> Vec<Option<f64>> {
        let mut hours = newest.to_vec();
        hours.resize(WINDOW_HOURS, Some(value));
        hours
    }

    #[test]
    fn computes_weighted_mean_of_twelve_hours() {
        let published = [13.0, 16.0, 10.0, 21.0, 74.0, 64.0, 53.0, 82.0, 90.0, 75.0, 80.0, 50.0];
        check(&published.map(Some), Some(17.4));
        for value in [10.0, 17.3, 0.1, 8.2, 35.4, 55.5] {
            check(&padded(&[], value), Some(value));
        }
        // The exact mean is 34.99995.
        check(&padded(&[Some(34.9), Some(35.1)], 35.0), Some(34.9));
        check(&padded(&[None, Some(20.0)], 10.0), Some(15.0));
        check(&padded(&[Some(20.0), None], 10.0), Some(16.6));
        check(&padded(&[Some(20.0), None, None], 9.0), None);
        check(&[Some(20.0), Some(10.0)], Some(16.6));
        check(&padded(&[Some(-0.4), Some(-0.3)], 4.0), Some(0.7));
        check(&padded(&[Some(5.0), Some(-1.0)], 5.0), Some(3.4));
        check(&padded(&[], -2.0), Some(0.0));
        check(&[Some(-5.0), Some(-5.0), Some(0.1)], Some(0.0));
        check(&padded(&[], 0.0), Some(0.0));
        check(&padded(&[Some(71.0)], 0.0), Some(35.5));
        check(&padded(&[], 12.06), Some(12.0));
    }
}

//! `nowcast(raw_concentration) OVER (PARTITION BY full_aqs_id, parameter ORDER BY utc)`: the mean by which AirNow
//! judges particles hour by hour.
//!
//! Of the last 12 hours, each with `w` times the weight of the next, where `w` is the least hour over the greatest, and
//! at least one half; cut to the digits of the index (EPA, "Technical Assistance Document for the Reporting of Daily
//! Air Quality", and "PM NowCast"). Hours are counted by their time: one without a row is missing. Two of the last
//! three must be there.

use std::cmp::Ordering;
use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, TimeUnit, TimestampSecondType, i256};
use datafusion::common::{Result, exec_err, internal_err, plan_err};
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{LimitEffect, PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl};
use datafusion::physical_expr::PhysicalExpr;
use overlay_ingest::airnow::air_quality::{Parameter, Pollutant};

/// What it is called.
pub const NAME: &str = "nowcast";

/// How far it looks back, the hour itself among them.
const HOURS: usize = 12;
const HOUR_SECONDS: i64 = 3600;

/// For the registry of a session.
pub fn function() -> Arc<WindowUDF> {
    static FUNCTION: LazyLock<Arc<WindowUDF>> = LazyLock::new(|| {
        let signature = Signature::user_defined(Volatility::Immutable);
        Arc::new(WindowUDF::from(NowCast { signature }))
    });
    Arc::clone(&FUNCTION)
}

/// Takes a concentration, and behind it the time and the parameter of its row, which planning adds from the window.
#[derive(Debug, PartialEq, Eq, Hash)]
struct NowCast {
    signature: Signature,
}

impl WindowUDFImpl for NowCast {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let is_concentration = |given: &DataType| given.is_numeric() || given.is_null();
        match given {
            [concentration] if is_concentration(concentration) => Ok(vec![DataType::Float64]),
            [concentration, _, _] if is_concentration(concentration) => {
                let time = DataType::Timestamp(TimeUnit::Second, Some("UTC".into()));
                Ok(vec![DataType::Float64, time, DataType::Utf8])
            }
            _ => plan_err!("write nowcast(raw_concentration) OVER (PARTITION BY full_aqs_id, parameter ORDER BY utc)"),
        }
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(args.name(), DataType::Float64, true)))
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(Evaluator))
    }

    fn limit_effect(&self, _: &[Arc<dyn PhysicalExpr>]) -> LimitEffect {
        LimitEffect::Unknown
    }
}

#[derive(Debug)]
struct Evaluator;

impl PartitionEvaluator for Evaluator {
    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        let [concentration, time, parameter] = values else {
            return internal_err!("{NAME} was given {} columns", values.len());
        };
        if rows == 0 {
            return Ok(Arc::new(Float64Array::from(Vec::<f64>::new())));
        }
        // One for all rows, because the window is divided by it.
        let parameter = cast(parameter, &DataType::Utf8)?;
        let parameter = parameter.as_string::<i32>().iter().next().flatten();
        let Some(digits) = parameter.map(digits_of).transpose()? else {
            return Ok(Arc::new(Float64Array::new_null(rows)));
        };
        let (times, concentrations) =
            (time.as_primitive::<TimestampSecondType>(), concentration.as_primitive::<Float64Type>());
        // Rows without a time stand together at one end, and have no hours before them.
        let hours = (0..rows).map(|row| times.is_valid(row).then(|| times.value(row)));
        let hours: Vec<Option<i64>> = hours.collect();
        let at = |row: usize| -> Result<Option<f64>> {
            let Some(now) = hours[row] else { return Ok(None) };
            let mut last = [None; HOURS];
            for before in (0..=row).rev().take(HOURS) {
                let Some(then) = hours[before] else { break };
                let Ok(ago) = usize::try_from((now - then) / HOUR_SECONDS) else { break };
                let Some(place) = last.get_mut(ago) else { break };
                *place = concentrations.is_valid(before).then(|| concentrations.value(before));
            }
            Ok(nowcast(&last, digits))
        };
        let is_close = |pair: &[Option<i64>]| matches!(pair, [Some(one), Some(next)] if next - one < HOUR_SECONDS);
        if hours.windows(2).any(is_close) {
            return exec_err!(
                "{NAME} wants one row for an hour, and there are several: write OVER (PARTITION BY full_aqs_id, parameter ORDER BY utc)"
            );
        }
        Ok(Arc::new((0..rows).map(at).collect::<Result<Float64Array>>()?))
    }
}

/// Digits behind the point that are kept of particles; for everything else why there is no such mean.
fn digits_of(parameter: &str) -> Result<u32> {
    match Parameter::named(parameter) {
        Some(Parameter::Pollutant(Pollutant::Pm25)) => Ok(1),
        Some(Parameter::Pollutant(Pollutant::Pm10)) => Ok(0),
        Some(Parameter::Pollutant(Pollutant::Ozone)) => exec_err!(
            "{NAME} is for PM2.5 and PM10: that of ozone is a regression over two weeks of each site since 2019, which `concentration` has; \
             ask WHERE parameter = 'PM2.5'"
        ),
        _ => exec_err!("{NAME} is for PM2.5 and PM10, not for {parameter}; ask WHERE parameter = 'PM2.5'"),
    }
}

/// Of hours, the newest first.
fn nowcast(hours: &[Option<f64>; HOURS], digits: u32) -> Option<f64> {
    if hours.iter().take(3).flatten().count() < 2 {
        return None;
    }
    let present = || hours.iter().flatten().copied();
    let (least, greatest) = (present().min_by(f64::total_cmp)?, present().max_by(f64::total_cmp)?);
    if greatest <= 0.0 {
        return Some(0.0);
    }
    let weight = (least / greatest).max(0.5);
    let (mut sum, mut weights) = (0.0, 0.0);
    for (ago, value) in hours.iter().enumerate().filter_map(|(ago, value)| Some((ago as i32, (*value)?))) {
        sum += value * weight.powi(ago);
        weights += weight.powi(ago);
    }
    let mean: f64 = sum / weights;
    if mean.is_nan() {
        return None;
    }
    if mean <= 0.0 {
        return Some(0.0);
    }
    let steps = 10f64.powi(digits as i32);
    let (scaled, nearest) = (mean * steps, (mean * steps).round());
    // What was rounded on the way must not decide to which side of a step the mean falls.
    let is_below = (scaled - nearest).abs() < 1e-6 && is_below(hours, (least, greatest), nearest / steps);
    Some(if (scaled - nearest).abs() < 1e-6 { nearest - f64::from(u8::from(is_below)) } else { scaled.floor() } / steps)
}

/// Whether the mean is less than this value, in whole numbers: with a weight of p/q, it is where the sum of (c - value)
/// p^i q^(n-i) is below zero.
fn is_below(hours: &[Option<f64>; HOURS], (least, greatest): (f64, f64), value: f64) -> bool {
    /// Concentrations have one decimal, or two.
    const UNITS: f64 = 100.0;
    let in_units = |value: f64| {
        let units = (value * UNITS).round();
        ((units - value * UNITS).abs() < 1e-6 && units.abs() < 1e7).then_some(units as i64)
    };
    let exact = || {
        let (p, q) = match (in_units(least)?, in_units(greatest)?) {
            (least, greatest) if 2 * least <= greatest => (1, 2),
            (least, greatest) => {
                let divisor = greatest_divisor(least, greatest);
                (least / divisor, greatest / divisor)
            }
        };
        let powers = |of: i64| {
            let mut powers = [i256::ONE; HOURS];
            (1..HOURS).try_for_each(|place| {
                powers[place] = powers[place - 1].checked_mul(i256::from(of))?;
                Some(())
            })?;
            Some(powers)
        };
        let (of_p, of_q, value) = (powers(p)?, powers(q)?, in_units(value)?);
        let mut sum = i256::ZERO;
        for (ago, hour) in hours.iter().enumerate() {
            let Some(hour) = hour else { continue };
            let weight = of_p[ago].checked_mul(of_q[HOURS - 1 - ago])?;
            sum = sum.checked_add(weight.checked_mul(i256::from(in_units(*hour)? - value))?)?;
        }
        Some(sum.cmp(&i256::ZERO) == Ordering::Less)
    };
    // Values with more digits than any instrument gives: as near as that, they are taken for equal.
    exact().unwrap_or(false)
}

fn greatest_divisor(a: i64, b: i64) -> i64 {
    if b == 0 { a.max(1) } else { greatest_divisor(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(hours: &[Option<f64>], expected: Option<f64>) {
        let mut all = [None; HOURS];
        all[..hours.len()].copy_from_slice(hours);
        assert_eq!(nowcast(&all, 1), expected, "{hours:?}");
    }

    fn then(newest: &[Option<f64>], value: f64) -> Vec<Option<f64>> {
        let mut hours = newest.to_vec();
        hours.resize(HOURS, Some(value));
        hours
    }

    #[test]
    fn the_mean_of_twelve_hours() {
        let published = [13.0, 16.0, 10.0, 21.0, 74.0, 64.0, 53.0, 82.0, 90.0, 75.0, 80.0, 50.0];
        check(&published.map(Some), Some(17.4));
        for value in [10.0, 17.3, 0.1, 8.2, 35.4, 55.5] {
            check(&then(&[], value), Some(value));
        }
        // 34.99995
        check(&then(&[Some(34.9), Some(35.1)], 35.0), Some(34.9));
        check(&then(&[None, Some(20.0)], 10.0), Some(15.0));
        check(&then(&[Some(20.0), None], 10.0), Some(16.6));
        check(&then(&[Some(20.0), None, None], 9.0), None);
        check(&[Some(20.0), Some(10.0)], Some(16.6));
        check(&then(&[Some(-0.4), Some(-0.3)], 4.0), Some(0.7));
        check(&then(&[Some(5.0), Some(-1.0)], 5.0), Some(3.4));
        check(&then(&[], -2.0), Some(0.0));
        check(&[Some(-5.0), Some(-5.0), Some(0.1)], Some(0.0));
        check(&then(&[], 0.0), Some(0.0));
        check(&then(&[Some(71.0)], 0.0), Some(35.5));
        check(&then(&[], 12.06), Some(12.0));
    }
}

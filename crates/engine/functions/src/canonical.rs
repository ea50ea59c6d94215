//! Functions that convert equal values to one canonical representation.
//!
//! DataFusion sorts and hashes some values by their representation, so equal values can be treated as different.
//! Examples are -0.0 and 0.0, and intervals of one day and of 24 hours. These functions are invisible in column names,
//! which show only the argument.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, StringArray, make_array};
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit,
};
use arrow::error::ArrowError;
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, ScalarUDF};
use overlay_columnar::float_order::canonical_floats;
use overlay_columnar::text::values::as_intervals;

use crate::sql_error;
use crate::strict::{self, Notation};

const DAY_NANOS: i128 = 86_400_000_000_000;
/// The length of a month in comparisons, as in PostgreSQL and DuckDB.
const MONTH_DAYS: i128 = 30;

/// A canonical representation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CanonicalForm {
    /// For floats: removes the sign of zero and of NaN.
    PositiveZero,
    /// For intervals and durations: whole days plus the remaining time.
    Days,
    /// For intervals and durations: the length in nanoseconds.
    Nanos,
    /// For floats: the nearest integer, with ties rounded to even.
    Integer,
    /// For floats: a string of the first 15 significant digits, which PostgreSQL uses to cast to a decimal.
    Digits,
}

const ALL: [CanonicalForm; 5] = [
    CanonicalForm::PositiveZero,
    CanonicalForm::Days,
    CanonicalForm::Nanos,
    CanonicalForm::Integer,
    CanonicalForm::Digits,
];

static FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 5]> = LazyLock::new(|| {
    ALL.map(|canonical| {
        let return_type = move |[argument]: [&DataType; 1]| canonical.return_type(argument);
        strict::function(canonical.name(), Notation::Hidden, None, return_type, move |[values]| canonical.apply(values))
    })
});

/// Returns the functions, for registration in a session.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    FUNCTIONS.iter().cloned()
}

impl CanonicalForm {
    /// Wraps `expr` in a conversion to this representation.
    pub fn wrap(self, expr: Expr) -> Expr {
        FUNCTIONS[self as usize].call(vec![expr])
    }

    /// Removes this conversion from `expr`. Returns any other expression unchanged.
    pub fn strip(self, expr: Expr) -> Expr {
        match expr {
            Expr::ScalarFunction(mut call) if call.func == FUNCTIONS[self as usize] && call.args.len() == 1 => {
                call.args.swap_remove(0)
            }
            other => other,
        }
    }

    /// Returns whether `expr` is a conversion to this representation.
    pub fn is_applied_to(self, expr: &Expr) -> bool {
        matches!(expr, Expr::ScalarFunction(call) if call.func == FUNCTIONS[self as usize])
    }

    fn name(self) -> &'static str {
        match self {
            CanonicalForm::PositiveZero => "positive_zero",
            CanonicalForm::Days => "interval_days",
            CanonicalForm::Nanos => "interval_nanos",
            CanonicalForm::Integer => "nearest_whole",
            CanonicalForm::Digits => "significant_digits",
        }
    }

    fn return_type(self, argument: &DataType) -> DataType {
        match self {
            CanonicalForm::PositiveZero => argument.clone(),
            CanonicalForm::Days => DataType::Interval(IntervalUnit::MonthDayNano),
            CanonicalForm::Nanos => DataType::Int64,
            CanonicalForm::Integer => DataType::Float64,
            CanonicalForm::Digits => DataType::Utf8,
        }
    }

    fn apply(self, values: &dyn Array) -> Result<ArrayRef> {
        Ok(match self {
            CanonicalForm::PositiveZero => canonical_floats(&make_array(values.to_data())),
            CanonicalForm::Days => {
                Arc::new(as_intervals(values)?.try_unary::<_, IntervalMonthDayNanoType, _>(normalize_to_days)?)
            }
            CanonicalForm::Nanos => Arc::new(as_intervals(values)?.try_unary::<_, Int64Type, _>(interval_to_nanos)?),
            CanonicalForm::Integer => {
                let floats = cast(values, &DataType::Float64)?;
                let floats = floats.as_primitive::<Float64Type>();
                Arc::new(floats.unary::<_, Float64Type>(f64::round_ties_even))
            }
            CanonicalForm::Digits => {
                let digits = if values.data_type() == &DataType::Float64 { f64::DIGITS } else { f32::DIGITS };
                let floats = cast(values, &DataType::Float64)?;
                let floats = floats.as_primitive::<Float64Type>().iter();
                Arc::new(
                    floats
                        .map(|value| value.map(|value| format_significant_digits(value, digits)))
                        .collect::<StringArray>(),
                )
            }
        })
    }
}

/// Formats the first `digits` significant digits without an exponent, which Arrow's cast to a decimal requires.
fn format_significant_digits(value: f64, digits: u32) -> String {
    // That cast also fails on more than 76 fractional digits.
    if value.abs() < 1e-60 {
        return "0".to_owned();
    }
    format!("{value:.*e}", digits as usize - 1).parse().unwrap_or(value).to_string()
}

fn total_nanos(interval: IntervalMonthDayNano) -> i128 {
    let days = i128::from(interval.months) * MONTH_DAYS + i128::from(interval.days);
    days * DAY_NANOS + i128::from(interval.nanoseconds)
}

/// Returns the length of an interval in nanoseconds. Fails beyond 292 years.
pub fn interval_to_nanos(interval: IntervalMonthDayNano) -> std::result::Result<i64, ArrowError> {
    i64::try_from(total_nanos(interval)).map_err(|_| {
        sql_error!(DatetimeFieldOverflow, "interval out of range: window functions support at most 292 years").into()
    })
}

/// Normalizes an interval to days and time with the same sign. Normalized intervals sort by length.
fn normalize_to_days(interval: IntervalMonthDayNano) -> std::result::Result<IntervalMonthDayNano, ArrowError> {
    let days = i32::try_from(total_nanos(interval) / DAY_NANOS);
    let days = days.map_err(|_| sql_error!(DatetimeFieldOverflow, "interval out of range"))?;
    Ok(IntervalMonthDayNano::new(0, days, (total_nanos(interval) % DAY_NANOS) as i64))
}

#[cfg(test)]
mod tests {
    use arrow::array::Float64Array;

    use super::*;

    #[test]
    fn day_is_24_hours_and_month_is_30_days() {
        let check = |months, days, nanos, expected: Option<i64>| {
            let length = interval_to_nanos(IntervalMonthDayNano::new(months, days, nanos)).ok();
            assert_eq!(length, expected, "{months} {days} {nanos}");
        };
        let hour = 3_600_000_000_000;
        check(0, 1, 0, Some(24 * hour));
        check(1, -30, 5, Some(5));
        check(0, -1, 25 * hour, Some(hour));
        check(12 * 300, 0, 0, None);
    }

    #[test]
    fn normalizes_duration_to_whole_days() {
        let days = |nanos| normalize_to_days(IntervalMonthDayNano::new(0, 0, nanos)).unwrap();
        let hour = 3_600_000_000_000;
        assert_eq!(days(95 * hour), IntervalMonthDayNano::new(0, 3, 23 * hour));
        assert_eq!(days(-25 * hour), IntervalMonthDayNano::new(0, -1, -hour));
    }

    #[test]
    fn changes_only_negative_zero() {
        let values = Float64Array::from(vec![Some(-0.0), Some(0.0), None, Some(-1.5), Some(f64::NEG_INFINITY)]);
        let changed = CanonicalForm::PositiveZero.apply(&values).unwrap();
        let bits = |values: &Float64Array| values.iter().map(|value| value.map(f64::to_bits)).collect::<Vec<_>>();
        let expected = Float64Array::from(vec![Some(0.0), Some(0.0), None, Some(-1.5), Some(f64::NEG_INFINITY)]);
        assert_eq!(bits(changed.as_primitive()), bits(&expected));
    }
}

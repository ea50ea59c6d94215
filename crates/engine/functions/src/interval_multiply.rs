//! Multiplication and division of intervals by numbers, as in `3 * INTERVAL '1 hour'`.
//!
//! DataFusion 55 cannot infer a type for such a product, so it is rewritten during SQL planning, before its type is
//! needed.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::try_binary;
use arrow::datatypes::{DataType, Float64Type, IntervalMonthDayNano, IntervalMonthDayNanoType};
use arrow::error::ArrowError;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{ExprSchemable, ScalarUDF, cast, lit};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use crate::canonical::CanonicalForm;
use crate::datetime::signatures::INTERVAL;
use crate::sql_error;
use crate::strict::{self, Notation};

const DAY_SECONDS: f64 = 86_400.0;

/// Returns the function, for registration in a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        strict::function(
            "interval_times",
            Notation::Call,
            Some([INTERVAL, DataType::Float64]),
            |_| INTERVAL,
            multiply_arrays,
        )
    });
    Arc::clone(&FUNCTION)
}

/// Plans the product or quotient of an interval and a number.
#[derive(Debug)]
pub struct IntervalMultiplyPlanner;

impl ExprPlanner for IntervalMultiplyPlanner {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(expr.op, BinaryOperator::Multiply | BinaryOperator::Divide) {
            return Ok(PlannerResult::Original(expr));
        }
        let is_interval = |data_type: &DataType| matches!(data_type, DataType::Interval(_) | DataType::Duration(_));
        let left = expr.left.get_type(schema)?;
        let right = expr.right.get_type(schema)?;
        let (interval, interval_type, factor) = match expr.op {
            BinaryOperator::Divide if is_interval(&left) && right.is_numeric() => {
                (expr.left, left, lit(1.0) / cast(expr.right, DataType::Float64))
            }
            BinaryOperator::Multiply if is_interval(&left) && right.is_numeric() => (expr.left, left, expr.right),
            BinaryOperator::Multiply if is_interval(&right) && left.is_numeric() => (expr.right, right, expr.left),
            _ => return Ok(PlannerResult::Original(expr)),
        };
        let is_duration = matches!(interval_type, DataType::Duration(_));
        let args = vec![if is_duration { CanonicalForm::Days.wrap(interval) } else { interval }, factor];
        Ok(PlannerResult::Planned(function().call(args)))
    }
}

/// Multiplies as PostgreSQL does: a fraction of a month becomes days, at 30 a month, and a fraction of a day becomes
/// time. The result is rounded to microseconds.
fn multiply_interval(
    interval: IntervalMonthDayNano,
    factor: f64,
) -> std::result::Result<IntervalMonthDayNano, ArrowError> {
    let to_millionths = |value: f64| (value * 1e6).round() / 1e6;
    // Division is multiplication by the reciprocal, so the product may fall just short of an integer.
    let months = to_millionths(f64::from(interval.months) * factor * 1e6) / 1e6;
    let days = to_millionths(f64::from(interval.days) * factor * 1e6) / 1e6;
    let month_days = to_millionths(months.fract() * 30.0);
    let seconds = to_millionths((days.fract() + month_days.fract()) * DAY_SECONDS);
    let days = days.trunc() + month_days.trunc() + (seconds / DAY_SECONDS).trunc();
    let micros = ((interval.nanoseconds / 1000) as f64 * factor + seconds % DAY_SECONDS * 1e6).round_ties_even();
    let fits = months.abs() <= f64::from(i32::MAX) && days.abs() <= f64::from(i32::MAX) && micros.abs() < 9e15;
    match fits {
        true => Ok(IntervalMonthDayNano::new(months as i32, days as i32, micros as i64 * 1000)),
        false => Err(sql_error!(DatetimeFieldOverflow, "interval out of range when multiplied by {factor}").into()),
    }
}

fn multiply_arrays([intervals, factors]: [&ArrayRef; 2]) -> Result<ArrayRef> {
    let intervals = intervals.as_primitive::<IntervalMonthDayNanoType>();
    let factors = factors.as_primitive::<Float64Type>();
    Ok(Arc::new(try_binary::<_, _, _, IntervalMonthDayNanoType>(intervals, factors, multiply_interval)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiplies_each_interval_field() {
        let check = |(months, days, nanos), factor, expected: Option<(i32, i32, i64)>| {
            let actual = multiply_interval(IntervalMonthDayNano::new(months, days, nanos), factor).ok();
            assert_eq!(actual.map(|interval| (interval.months, interval.days, interval.nanoseconds)), expected);
        };
        check((0, 0, 3_600_000_000_000), -7.0, Some((0, 0, -25_200_000_000_000)));
        check((1, 2, 3000), 2.0, Some((2, 4, 6000)));
        check((0, 1, 0), 1.5, Some((0, 1, 43_200_000_000_000)));
        check((1, 0, 0), 0.5, Some((0, 15, 0)));
        check((0, 0, i64::MAX), 2.0, None);
        check((0, 1, 0), f64::NAN, None);
    }
}

//! Rewrites conditions on local days, months and years to ranges of the time column.
//!
//! Partition bounds cannot evaluate `(utc AT TIME ZONE z)::date = d`, whereas `utc >= a AND utc < b` prunes partitions
//! and uses the fast scan. Each supported function is non-decreasing, so `f(x) >= c` is equivalent to `x >= t` for some
//! threshold `t`, and the other comparisons follow from that. A condition with no such threshold is left unchanged.

use arrow::datatypes::{DataType, TimeUnit};
use chrono::NaiveDate;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::utils::disjunction;
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, lit};
use overlay_functions::datetime::calendar::{DAY, HOUR, SECOND, TimeField, check_range, midnight};
use overlay_functions::datetime::signatures::is_instant;
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;

use crate::semantics::session_time::literal_str;
use crate::walk::Walk;

/// The longest `IN` list that becomes ranges. A longer one is faster as a hash lookup.
pub const IN_LIST_LEN_MAX: usize = 64;

/// Rewrites the time conditions in a simplified table filter to ranges.
pub fn to_time_ranges(filter: Expr, columns: &DFSchema) -> Result<Expr> {
    let ranges = filter.transform_up(|expr| {
        let range = match &expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => comparison_to_range(left, *op, right, columns)
                .or_else(|| comparison_to_range(right, op.swap()?, left, columns)),
            Expr::InList(list) if !list.negated && list.list.len() <= IN_LIST_LEN_MAX => {
                let ranges =
                    list.list.iter().map(|value| comparison_to_range(&list.expr, Operator::Eq, value, columns));
                ranges.collect::<Option<Vec<_>>>().and_then(disjunction)
            }
            _ => None,
        };
        Ok(range.map_or(Transformed::no(expr), Transformed::yes))
    });
    ranges.data()
}

fn comparison_to_range(value: &Expr, op: Operator, constant: &Expr, columns: &DFSchema) -> Option<Expr> {
    // `value = constant` holds where `time` is in `start..end`.
    let (time, start, end) = match (value, constant.as_literal()?) {
        (Expr::Column(_), _) => return None,
        (_, ScalarValue::Date32(Some(days))) => (value, i64::from(*days).checked_mul(DAY)?, None),
        (_, ScalarValue::TimestampSecond(Some(seconds), _)) => (value, seconds.checked_mul(SECOND)?, None),
        (_, ScalarValue::TimestampMillisecond(Some(millis), _)) => (value, millis.checked_mul(1000)?, None),
        (_, ScalarValue::TimestampMicrosecond(Some(micros), _)) => (value, *micros, None),
        (Expr::ScalarFunction(call), ScalarValue::Float64(Some(year))) if call.name() == "date_part" => {
            let [field, time, time_zone @ ..] = call.args.as_slice() else { return None };
            let is_year = literal_str(field)?.parse().ok() == Some(TimeField::Year) && year.fract() == 0.0;
            let start_of = |year: f64| {
                parse_time_zone_argument(time_zone)?.threshold(midnight(NaiveDate::from_ymd_opt(year as i32, 1, 1)?))
            };
            (is_year.then_some(time)?, start_of(*year)?, Some(start_of(year + 1.0)?))
        }
        _ => return None,
    };
    let end = end.unwrap_or(check_range(Some(start)).ok()? + 1);
    let at_or_after = |bound| threshold(time, bound, columns).map(|(column, bound)| column.clone().gt_eq(bound));
    let before = |bound| threshold(time, bound, columns).map(|(column, bound)| column.clone().lt(bound));
    match op {
        Operator::Eq => Some(at_or_after(start)?.and(before(end)?)),
        Operator::NotEq => Some(before(start)?.or(at_or_after(end)?)),
        Operator::Lt => before(start),
        Operator::LtEq => before(end),
        Operator::Gt => at_or_after(end),
        Operator::GtEq => at_or_after(start),
        _ => None,
    }
}

/// Solves `time >= bound` for the column inside `time`, and returns the two sides of the equivalent `column >=
/// constant`. `bound` is in microseconds.
fn threshold<'a>(time: &'a Expr, bound: i64, columns: &DFSchema) -> Option<(&'a Expr, Expr)> {
    let round_up = |unit: i64| bound + (-bound).rem_euclid(unit);
    let type_of = |expr: &Expr| expr.get_type(columns).ok();
    let is_utc = |label: &Option<_>| label.as_deref().is_none_or(|label: &str| label == "UTC");
    let (inner, bound) = match time {
        Expr::Column(_) => {
            let in_units = |unit: i64| round_up(unit) / unit;
            let constant = match type_of(time)? {
                DataType::Date32 => ScalarValue::Date32(Some(in_units(DAY).try_into().ok()?)),
                DataType::Timestamp(TimeUnit::Second, label) => {
                    ScalarValue::TimestampSecond(Some(in_units(SECOND)), label)
                }
                DataType::Timestamp(TimeUnit::Millisecond, label) => {
                    ScalarValue::TimestampMillisecond(Some(in_units(SECOND / 1000)), label)
                }
                DataType::Timestamp(TimeUnit::Microsecond, label) => {
                    ScalarValue::TimestampMicrosecond(Some(bound), label)
                }
                DataType::Timestamp(TimeUnit::Nanosecond, label) => {
                    ScalarValue::TimestampNanosecond(Some(bound.checked_mul(1000)?), label)
                }
                _ => return None,
            };
            return Some((time, lit(constant)));
        }
        Expr::Cast(Cast { expr, field }) => match (type_of(expr)?, field.data_type()) {
            (DataType::Timestamp(_, from), DataType::Date32) if is_utc(&from) => (&**expr, round_up(DAY)),
            (DataType::Date32, DataType::Timestamp(_, to)) if is_utc(to) => (&**expr, bound),
            (DataType::Timestamp(coarse, from), DataType::Timestamp(fine, to))
                if coarse <= *fine && is_utc(&from) && is_utc(to) =>
            {
                (&**expr, bound)
            }
            _ => return None,
        },
        Expr::ScalarFunction(call) => match (call.name(), call.args.as_slice()) {
            ("opaque" | "in_microseconds", [inner, ..]) => (inner, bound),
            ("timezone", [time_zone, inner]) => match literal_str(time_zone)?.parse().ok()? {
                TimeZoneRules::UTC => (inner, bound),
                time_zone if is_instant(&type_of(inner)?) => (inner, time_zone.threshold(bound)?),
                _ => return None,
            },
            ("date_trunc", [unit, inner, time_zone @ ..]) => (
                inner,
                truncation_threshold(literal_str(unit)?.parse().ok()?, bound, parse_time_zone_argument(time_zone)?)?,
            ),
            _ => return None,
        },
        _ => return None,
    };
    threshold(inner, bound, columns)
}

/// Returns the earliest instant `t` for which `date_trunc(unit, t) >= bound`.
fn truncation_threshold(unit: TimeField, bound: i64, time_zone: TimeZoneRules) -> Option<i64> {
    // Adding this step to the start of one unit always lands inside the next unit.
    let step = match unit {
        TimeField::SubDay(length) if time_zone == TimeZoneRules::UTC => length,
        TimeField::Day => 36 * HOUR,
        TimeField::Week => 10 * DAY,
        TimeField::Month => 45 * DAY,
        TimeField::Quarter => 135 * DAY,
        TimeField::Year => 540 * DAY,
        _ => return None,
    };
    let start = unit.truncate(bound, time_zone).ok()?;
    let start = if start >= bound { start } else { unit.truncate(start + step, time_zone).ok()? };
    time_zone.threshold(time_zone.to_local(start))
}

/// Parses a function's optional time zone argument, which defaults to UTC.
fn parse_time_zone_argument(argument: &[Expr]) -> Option<TimeZoneRules> {
    argument.first().map_or(Some(TimeZoneRules::UTC), |time_zone| literal_str(time_zone)?.parse().ok())
}

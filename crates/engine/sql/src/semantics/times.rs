//! Assigns types to date and time expressions during planning.
//!
//! - `TIMESTAMP` and `TIMESTAMPTZ` have microsecond precision, as in PostgreSQL. DataFusion's nanosecond timestamps
//!   overflow in 2262.
//! - A date is promoted to a timestamp before an interval is added. DataFusion 55 keeps the date and drops the hours
//!   (datafusion#19527). Likewise, a coarser timestamp is promoted if the interval may have a fraction of a second.
//! - The difference of two dates is a number of days, but DataFusion 55 computes its bounds as a duration and then
//!   fails to compare them. The difference is therefore hidden from the optimizer.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr, TypePlanner};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator, cast};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, TimezoneInfo};
use overlay_functions::datetime::call;
use overlay_functions::datetime::signatures::{INTERVAL, in_micros};
use overlay_functions::opaque::opaque;

use super::common_types;
use super::session_time::literal_str;

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Plans timestamp types, `EXTRACT`, and sums of times and intervals.
#[derive(Debug)]
pub struct TimePlanner;

impl TypePlanner for TimePlanner {
    fn plan_type_field(&self, sql_type: &ast::DataType) -> Result<Option<FieldRef>> {
        let (precision, is_instant) = match sql_type {
            ast::DataType::Timestamp(precision, time_zone) => {
                (precision, matches!(time_zone, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone))
            }
            ast::DataType::Datetime(precision) => (precision, false),
            _ => return Ok(None),
        };
        let unit = match precision {
            Some(0) => TimeUnit::Second,
            Some(3) => TimeUnit::Millisecond,
            None | Some(6..) => TimeUnit::Microsecond,
            Some(_) => return Ok(None),
        };
        Ok(Some(Arc::new(Field::new("", DataType::Timestamp(unit, is_instant.then(|| "UTC".into())), true))))
    }
}

impl ExprPlanner for TimePlanner {
    fn plan_extract(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        call("extract", args).map(PlannerResult::Planned)
    }

    fn plan_binary_op(&self, expr: RawBinaryExpr, columns: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::{Eq, Minus, NotEq, Plus, StringConcat};
        // DataFusion takes the type of a `CASE` from its first branch.
        let unify_case = |operand: Expr| match operand {
            Expr::Case(_) => common_types::rewrite(operand, columns).map(|typed| typed.data),
            other => Ok(other),
        };
        let op = expr.op;
        let mut left = unify_case(expr.left)?;
        let mut right = unify_case(expr.right)?;
        let (Ok(left_type), Ok(right_type)) = (left.get_type(columns), right.get_type(columns)) else {
            return Ok(PlannerResult::Original(RawBinaryExpr { op, left, right }));
        };
        // DataFusion cannot infer the type of a string literal in these positions.
        if literal_str(&right).is_some() {
            match (&op, &left_type) {
                (Plus, DataType::Timestamp(..)) | (_, DataType::Interval(_) | DataType::Duration(_))
                    if op != StringConcat =>
                {
                    right = cast(right, INTERVAL);
                }
                (Minus, DataType::Timestamp(..)) => right = cast(right, in_micros(&left_type)),
                // The date may later be promoted to an instant, so the literal's time of day must be kept.
                (Minus, DataType::Date32) if literal_str(&right).is_some_and(|text| text.contains(':')) => {}
                (Minus, DataType::Date32) | (Eq | NotEq, DataType::Boolean) => right = cast(right, left_type),
                _ => {}
            }
        }
        let is_interval = matches!(right_type, DataType::Interval(_) | DataType::Duration(_));
        if is_interval && !matches!(op, Minus | StringConcat) && literal_str(&left).is_some() {
            left = cast(left, INTERVAL);
        }
        if matches!(op, Plus | Minus) {
            left = promote_for_interval(left, &right, columns)?;
            right = promote_for_interval(right, &left, columns)?;
        }
        Ok(PlannerResult::Original(RawBinaryExpr { op, left, right }))
    }
}

/// Promotes a date or timestamp to a type precise enough for the added interval. Uses a function instead of a cast,
/// because [`common_types`] may later promote a date column to an instant.
fn promote_for_interval(expr: Expr, addend: &Expr, columns: &DFSchema) -> Result<Expr> {
    let types = (expr.get_type(columns), addend.get_type(columns));
    let (Ok(expr_type), Ok(DataType::Interval(_) | DataType::Duration(_))) = types else { return Ok(expr) };
    let is_whole_seconds = matches!(addend, Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _)
        if interval.nanoseconds % NANOS_PER_SECOND == 0);
    match expr_type {
        DataType::Timestamp(TimeUnit::Second | TimeUnit::Millisecond, _) if is_whole_seconds => Ok(expr),
        DataType::Date32 | DataType::Date64 | DataType::Timestamp(TimeUnit::Second | TimeUnit::Millisecond, _) => {
            call("in_microseconds", vec![expr])
        }
        _ => Ok(expr),
    }
}

/// Hides the difference of two dates from the optimizer. Runs after type coercion.
pub fn hide_date_difference(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let is_date = |expr: &Expr| expr.get_type(columns).is_ok_and(|data_type| data_type == DataType::Date32);
    let is_date_difference = matches!(&expr, Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right })
        if is_date(left) && is_date(right));
    Ok(if is_date_difference { Transformed::yes(opaque(expr, [])) } else { Transformed::no(expr) })
}

//! Offsets of `RANGE` frames over dates and times.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue, plan_err};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::{Expr, ExprSchemable, WindowFrameBound, WindowFrameUnits};

use crate::engine::functions::datetime::signatures::is_instant;

/// Rejects a number as the distance between times. DataFusion 55 reads it as months. Runs before type coercion.
pub fn check_units(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    if let Expr::WindowFunction(window) = &expr
        && let Some(number) = offsets(&window.params, columns, DataType::is_temporal)
            .find_map(|offset| offset.try_as_str().flatten().filter(|text| text.trim().parse::<f64>().is_ok()))
    {
        return plan_err!("RANGE over dates or times needs a unit; write INTERVAL '{number} hours', or use ROWS");
    }
    Ok(Transformed::no(expr))
}

/// Rejects days and months as the distance between instants. DataFusion would count them in UTC, and the session is in
/// another zone. Runs after type coercion.
pub fn check_local_days(window: &WindowFunctionParams, columns: &DFSchema) -> Result<()> {
    let has_days = |offset: &ScalarValue| matches!(offset, ScalarValue::IntervalMonthDayNano(Some(interval)) if interval.months != 0 || interval.days != 0);
    if offsets(window, columns, is_instant).any(has_days) {
        return plan_err!(
            "RANGE with days or months over instants is supported only in UTC; write '24 hours', or ORDER BY utc::timestamp"
        );
    }
    Ok(())
}

/// Returns the offsets of a `RANGE` frame whose sort key has such a type.
fn offsets<'a>(
    window: &'a WindowFunctionParams,
    columns: &DFSchema,
    is_meant: fn(&DataType) -> bool,
) -> impl Iterator<Item = &'a ScalarValue> + use<'a> {
    let (frame, key) = (&window.window_frame, window.order_by.first());
    let is_meant = frame.units == WindowFrameUnits::Range
        && key.is_some_and(|key| key.expr.get_type(columns).is_ok_and(|data_type| is_meant(&data_type)));
    [&frame.start_bound, &frame.end_bound].into_iter().filter_map(move |bound| match bound {
        WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset) if is_meant => Some(offset),
        _ => None,
    })
}

//! Offsets of `RANGE` frames over dates, times and intervals.
//!
//! DataFusion 55 has three limitations here. It reads a number without a unit as months. It computes frame bounds in
//! the type of the sort key, which drops the hours if the key is a date. It does not support ranges over times of day
//! or intervals.

use std::sync::Arc;

use arrow::datatypes::DataType::{self, Date32, Date64, Duration, Interval, Time32, Time64, Timestamp};
use arrow::datatypes::TimeUnit;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::{Expr, ExprSchemable, WindowFrame, WindowFrameBound, WindowFrameUnits, cast};
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec, WindowExpr};
use datafusion::physical_plan::{ExecutionPlan, InputOrderMode};
use overlay_functions::canonical::interval_to_nanos;
use overlay_functions::datetime::call;
use overlay_functions::datetime::signatures::{is_instant, is_string};
use overlay_functions::datetime::text::parse_interval;
use overlay_functions::sql_err;

use crate::walk::Walk;

/// Parses the offsets and casts the sort key to a type precise enough for them. Runs before type coercion, and before
/// [`super::intervals::rewrite_windows`] converts an interval key to nanoseconds.
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::WindowFunction(window) = &mut expr else { return Ok(Transformed::no(expr)) };
    let WindowFunctionParams { window_frame: frame, order_by, .. } = &mut window.params;
    let Some(key) = order_by.first_mut().map(|key| &mut key.expr) else { return Ok(Transformed::no(expr)) };
    let key_type = key.get_type(columns)?;
    // DataFusion would accept the offset, which has no meaning for these types.
    if has_range_offset(frame) && (is_string(&key_type) || key_type == DataType::Boolean) {
        return sql_err!(
            FeatureNotSupported,
            "RANGE with an offset requires a number or a time in ORDER BY; use ROWS or GROUPS"
        );
    }
    if frame.units != WindowFrameUnits::Range || !key_type.is_temporal() {
        return Ok(Transformed::no(expr));
    }
    let mut needs_finer_key = false;
    for bound in [&mut frame.start_bound, &mut frame.end_bound] {
        let (WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset)) = bound else { continue };
        let Some(text) = offset.try_as_str().flatten() else { continue };
        if text.trim().parse::<f64>().is_ok() {
            return sql_err!(
                InvalidDatetimeFormat,
                "RANGE over dates or times needs a unit; write INTERVAL '{text} hours', or use ROWS"
            );
        }
        let interval = parse_interval(text)?;
        if interval.months < 0 || interval.days < 0 || interval.nanoseconds < 0 {
            return sql_err!(
                InvalidPrecedingOrFollowingSize,
                "the offset of a RANGE frame must not be negative; swap PRECEDING and FOLLOWING"
            );
        }
        needs_finer_key |= match key_type {
            Date32 | Date64 => interval.nanoseconds != 0,
            Timestamp(TimeUnit::Second, _) => interval.nanoseconds % 1_000_000_000 != 0,
            Timestamp(TimeUnit::Millisecond, _) => interval.nanoseconds % 1_000_000 != 0,
            _ => false,
        };
        *offset = match key_type {
            Time32(_) | Time64(_) | Duration(_) | Interval(_) => ScalarValue::Int64(Some(interval_to_nanos(interval)?)),
            _ => ScalarValue::IntervalMonthDayNano(Some(interval)),
        };
    }
    if needs_finer_key {
        *key = call("in_microseconds", vec![std::mem::take(key)])?;
    } else if matches!(key_type, Time32(_) | Time64(_)) {
        *key = cast(cast(std::mem::take(key), Time64(TimeUnit::Nanosecond)), DataType::Int64);
    }
    Ok(Transformed::yes(expr))
}

/// Returns whether a bound of the frame is computed from the sort key.
pub(super) fn has_range_offset(frame: &WindowFrame) -> bool {
    frame.units == WindowFrameUnits::Range && (has_offset(&frame.start_bound) || has_offset(&frame.end_bound))
}

fn has_offset(bound: &WindowFrameBound) -> bool {
    matches!(bound, WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset) if !offset.is_null())
}

/// Computes a window on whole partitions if a frame ends before the current row and its key may be NULL. The frame of
/// such a row consists of all NULL rows, but the streaming operator stops at the end of a batch (datafusion#25860).
pub fn wait_for_null_peers(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let replace = |plan: Arc<dyn ExecutionPlan>| {
        let Some(window) = plan.downcast_ref::<BoundedWindowAggExec>() else { return Ok(Transformed::no(plan)) };
        let is_affected = |function: &Arc<dyn WindowExpr>| {
            let frame = function.get_window_frame();
            frame.units == WindowFrameUnits::Range
                && matches!(frame.end_bound, WindowFrameBound::Preceding(_))
                && function.order_by().iter().any(|key| key.expr.nullable(&window.input().schema()).unwrap_or(true))
        };
        if window.input_order_mode != InputOrderMode::Sorted || !window.window_expr().iter().any(is_affected) {
            return Ok(Transformed::no(plan));
        }
        let is_partitioned = !window.partition_keys().is_empty();
        let whole = WindowAggExec::try_new(window.window_expr().to_vec(), Arc::clone(window.input()), is_partitioned)?;
        Ok(Transformed::yes(Arc::new(whole) as _))
    };
    plan.transform_up(replace).data()
}

/// Rejects frame offsets in days or months over instants. Called for sessions outside UTC, because DataFusion would
/// count the days in UTC.
pub fn check_local_days(window: &WindowFunctionParams, columns: &DFSchema) -> Result<()> {
    let has_days = |bound: &WindowFrameBound| match bound {
        WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset) => {
            matches!(offset, ScalarValue::IntervalMonthDayNano(Some(n)) if n.months != 0 || n.days != 0)
        }
        WindowFrameBound::CurrentRow => false,
    };
    if let Some(key) = window.order_by.first()
        && (has_days(&window.window_frame.start_bound) || has_days(&window.window_frame.end_bound))
        && is_instant(&key.expr.get_type(columns)?)
    {
        return sql_err!(
            FeatureNotSupported,
            "RANGE with an offset in days or months over TIMESTAMPTZ is supported only in UTC; write '24 hours', \
                 or ORDER BY utc::timestamp"
        );
    }
    Ok(())
}

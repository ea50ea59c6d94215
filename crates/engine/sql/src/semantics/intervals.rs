//! Compares intervals by their length.
//!
//! DataFusion 55 compares months, then days, then time (datafusion#8468), so it considers 48 hours less than one day.
//! Wherever intervals are compared, sorted or grouped, they are therefore normalized with [`CanonicalForm::Days`].
//! Intervals that are added to a time are not normalized, because a calendar day is not always 24 hours.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{BinaryExpr, Distinct, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, cast, lit};
use overlay_functions::canonical::CanonicalForm;

use super::range_frames::has_range_offset;

/// Functions that compare their arguments.
const COMPARING_FUNCTIONS: [&str; 3] = ["nullif", "greatest", "least"];
/// Aggregates that compare their arguments.
const COMPARING_AGGREGATES: [&str; 4] = ["min", "max", "mode", "percentile_disc"];

/// Normalizes the intervals that `expr` compares.
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let mut compared: Vec<&mut Expr> = Vec::new();
    match &mut expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if op.supports_propagation() => {
            compared.extend([left.as_mut(), right.as_mut()])
        }
        Expr::Between(between) => compared.extend([&mut *between.expr, &mut *between.low, &mut *between.high]),
        Expr::InList(list) => compared.extend(std::iter::once(&mut *list.expr).chain(&mut list.list)),
        Expr::Case(case) if case.expr.is_some() => {
            compared.extend(case.expr.as_deref_mut());
            compared.extend(case.when_then_expr.iter_mut().map(|(when, _)| when.as_mut()));
        }
        Expr::ScalarFunction(call) if COMPARING_FUNCTIONS.contains(&call.name()) => compared.extend(&mut call.args),
        Expr::AggregateFunction(call) => {
            if call.params.distinct || COMPARING_AGGREGATES.contains(&call.func.name()) {
                compared.extend(&mut call.params.args);
            }
            compared.extend(call.params.order_by.iter_mut().map(|key| &mut key.expr));
        }
        Expr::WindowFunction(call) => {
            let WindowFunctionParams { args, partition_by, order_by, distinct, .. } = &mut call.params;
            if *distinct || COMPARING_AGGREGATES.contains(&call.fun.name()) {
                compared.extend(args);
            }
            compared.extend(partition_by.iter_mut().chain(order_by.iter_mut().map(|key| &mut key.expr)));
        }
        _ => {}
    }
    let is_changed = normalize(compared, columns);
    Ok(Transformed::new_transformed(expr, is_changed))
}

/// Converts window sort keys to wide integers. DataFusion does not support RANGE frames over intervals, and computes
/// frame bounds in the key's type, which small integers could overflow.
pub fn rewrite_windows(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::WindowFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    let mut is_changed = false;
    let has_range_offset = has_range_offset(&call.params.window_frame);
    for key in &mut call.params.order_by {
        let widen: fn(Expr) -> Expr = match key.expr.get_type(columns)? {
            DataType::Duration(_) | DataType::Interval(_) => |length| CanonicalForm::Nanos.wrap(length),
            DataType::UInt64 if has_range_offset => |large| cast(large, DataType::Decimal128(21, 0)),
            DataType::UInt64 => continue,
            small if small.is_integer() && small != DataType::Int64 => |small| cast(small, DataType::Int64),
            _ => continue,
        };
        key.expr = widen(std::mem::replace(&mut key.expr, lit(0_i64)));
        is_changed = true;
    }
    Ok(Transformed::new_transformed(Expr::WindowFunction(call), is_changed))
}

/// Normalizes intervals in the keys of ORDER BY, GROUP BY, DISTINCT and joins.
pub fn rewrite_keys(mut plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let is_changed = match &mut plan {
        LogicalPlan::Sort(sort) => normalize(sort.expr.iter_mut().map(|key| &mut key.expr), sort.input.schema()),
        LogicalPlan::Aggregate(aggregate) => {
            if normalize_outputs(&mut aggregate.group_expr, aggregate.input.schema()) {
                return plan.recompute_schema().map(Transformed::yes);
            }
            false
        }
        LogicalPlan::Distinct(Distinct::All(input)) => {
            let mut columns: Vec<Expr> = input.schema().columns().into_iter().map(Expr::Column).collect();
            let is_changed = normalize_outputs(&mut columns, input.schema());
            if is_changed {
                *input = Arc::new(LogicalPlanBuilder::from(Arc::clone(input)).project(columns)?.build()?);
            }
            is_changed
        }
        LogicalPlan::Join(join) => {
            let (left, right): (Vec<_>, Vec<_>) = join.on.iter_mut().map(|(left, right)| (left, right)).unzip();
            normalize(left, join.left.schema()) | normalize(right, join.right.schema())
        }
        _ => false,
    };
    Ok(Transformed::new_transformed(plan, is_changed))
}

/// Converts each interval among `exprs` to its canonical form, and returns whether any changed.
fn normalize<'a>(exprs: impl IntoIterator<Item = &'a mut Expr>, columns: &DFSchema) -> bool {
    let mut is_changed = false;
    for expr in exprs {
        if matches!(expr.get_type(columns), Ok(DataType::Interval(_))) && !CanonicalForm::Days.is_applied_to(expr) {
            *expr = CanonicalForm::Days.wrap(std::mem::take(expr));
            is_changed = true;
        }
    }
    is_changed
}

/// Like [`normalize`], but preserves the names of the expressions, which are output columns.
fn normalize_outputs(exprs: &mut [Expr], columns: &DFSchema) -> bool {
    let mut is_changed = false;
    for expr in exprs {
        let name = NamePreserver::new_for_projection().save(expr);
        is_changed |= normalize([&mut *expr], columns);
        *expr = name.restore(std::mem::take(expr));
    }
    is_changed
}

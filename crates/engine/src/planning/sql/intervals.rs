//! Compares intervals by their length.
//!
//! DataFusion 55 compares months, then days, then time (datafusion#8468), so it considers 48 hours less than one day.
//! Wherever intervals are compared, sorted or grouped, they are therefore normalized with [`Canonical::Days`].
//! Intervals that are added to a time are not normalized, because a calendar day is not always 24 hours.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{AggregateFunctionParams, Sort, WindowFunctionParams};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{BinaryExpr, Distinct, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, cast, lit};

use crate::functions::canonical::Canonical;

/// Functions that compare their arguments.
const COMPARING: [&str; 3] = ["nullif", "greatest", "least"];
/// Aggregates that compare their arguments.
const COMPARING_AGGREGATES: [&str; 4] = ["min", "max", "mode", "percentile_disc"];

/// Normalizes the intervals that `expr` compares.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let mut normalizer = IntervalNormalizer { columns, is_changed: false };
    let expr = match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if op.supports_propagation() => Expr::BinaryExpr(BinaryExpr {
            left: normalizer.normalize_boxed(*left),
            op,
            right: normalizer.normalize_boxed(*right),
        }),
        Expr::Between(mut between) => {
            between.expr = normalizer.normalize_boxed(*between.expr);
            between.low = normalizer.normalize_boxed(*between.low);
            between.high = normalizer.normalize_boxed(*between.high);
            Expr::Between(between)
        }
        Expr::InList(mut list) => {
            list.expr = normalizer.normalize_boxed(*list.expr);
            list.list = normalizer.normalize_all(list.list);
            Expr::InList(list)
        }
        Expr::Case(mut case) if case.expr.is_some() => {
            case.expr = case.expr.map(|expr| normalizer.normalize_boxed(*expr));
            case.when_then_expr =
                case.when_then_expr.into_iter().map(|(when, then)| (normalizer.normalize_boxed(*when), then)).collect();
            Expr::Case(case)
        }
        Expr::ScalarFunction(mut call) if COMPARING.contains(&call.name()) => {
            call.args = normalizer.normalize_all(call.args);
            Expr::ScalarFunction(call)
        }
        Expr::AggregateFunction(mut call) => {
            let AggregateFunctionParams { args, distinct, order_by, .. } = &mut call.params;
            if *distinct || COMPARING_AGGREGATES.contains(&call.func.name()) {
                *args = normalizer.normalize_all(std::mem::take(args));
            }
            *order_by = normalizer.normalize_sort_keys(std::mem::take(order_by));
            Expr::AggregateFunction(call)
        }
        Expr::WindowFunction(mut call) => {
            let WindowFunctionParams { args, partition_by, order_by, distinct, .. } = &mut call.params;
            if *distinct || COMPARING_AGGREGATES.contains(&call.fun.name()) {
                *args = normalizer.normalize_all(std::mem::take(args));
            }
            *partition_by = normalizer.normalize_all(std::mem::take(partition_by));
            *order_by = normalizer.normalize_sort_keys(std::mem::take(order_by));
            Expr::WindowFunction(call)
        }
        other => return Ok(Transformed::no(other)),
    };
    Ok(Transformed::new_transformed(expr, normalizer.is_changed))
}

/// Converts window sort keys to 64-bit integers. DataFusion does not support RANGE frames over intervals, and computes
/// frame bounds in the key's type, which small integers could overflow.
pub fn rewrite_windows(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::WindowFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    let mut is_changed = false;
    for key in &mut call.params.order_by {
        let as_range: fn(Expr) -> Expr = match key.expr.get_type(columns)? {
            DataType::Duration(_) | DataType::Interval(_) => |length| Canonical::Nanos.wrap(length),
            small if small.is_integer() && small != DataType::Int64 => |small| cast(small, DataType::Int64),
            _ => continue,
        };
        key.expr = as_range(std::mem::replace(&mut key.expr, lit(0_i64)));
        is_changed = true;
    }
    Ok(Transformed::new_transformed(Expr::WindowFunction(call), is_changed))
}

/// Normalizes intervals in the keys of ORDER BY, GROUP BY, DISTINCT and joins.
pub fn rewrite_keys(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(mut sort) => {
            let mut normalizer = IntervalNormalizer { columns: sort.input.schema(), is_changed: false };
            sort.expr = normalizer.normalize_sort_keys(sort.expr);
            let is_changed = normalizer.is_changed;
            Ok(Transformed::new_transformed(LogicalPlan::Sort(sort), is_changed))
        }
        LogicalPlan::Aggregate(mut aggregate) => {
            let mut normalizer = IntervalNormalizer { columns: aggregate.input.schema(), is_changed: false };
            aggregate.group_expr = normalizer.normalize_outputs(aggregate.group_expr);
            match normalizer.is_changed {
                true => LogicalPlan::Aggregate(aggregate).recompute_schema().map(Transformed::yes),
                false => Ok(Transformed::no(LogicalPlan::Aggregate(aggregate))),
            }
        }
        LogicalPlan::Distinct(Distinct::All(input)) => {
            let mut normalizer = IntervalNormalizer { columns: input.schema(), is_changed: false };
            let columns =
                normalizer.normalize_outputs(input.schema().columns().into_iter().map(Expr::Column).collect());
            if !normalizer.is_changed {
                return Ok(Transformed::no(LogicalPlan::Distinct(Distinct::All(input))));
            }
            let input = LogicalPlanBuilder::from(input).project(columns)?.build()?;
            Ok(Transformed::yes(LogicalPlan::Distinct(Distinct::All(Arc::new(input)))))
        }
        LogicalPlan::Join(mut join) => {
            let mut is_changed = false;
            let mut normalize_key = |key: Expr, side: &LogicalPlan| {
                let mut normalizer = IntervalNormalizer { columns: side.schema(), is_changed: false };
                let key = normalizer.normalize(key);
                is_changed |= normalizer.is_changed;
                key
            };
            let keys = std::mem::take(&mut join.on).into_iter();
            join.on = keys
                .map(|(left, right)| (normalize_key(left, &join.left), normalize_key(right, &join.right)))
                .collect();
            Ok(Transformed::new_transformed(LogicalPlan::Join(join), is_changed))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Normalizes interval expressions and records whether any changed.
struct IntervalNormalizer<'a> {
    columns: &'a DFSchema,
    is_changed: bool,
}

impl IntervalNormalizer<'_> {
    fn normalize(&mut self, expr: Expr) -> Expr {
        let is_interval = expr.get_type(self.columns).is_ok_and(|data_type| matches!(data_type, DataType::Interval(_)));
        if !is_interval || Canonical::Days.is_applied_to(&expr) {
            return expr;
        }
        self.is_changed = true;
        Canonical::Days.wrap(expr)
    }

    fn normalize_boxed(&mut self, expr: Expr) -> Box<Expr> {
        Box::new(self.normalize(expr))
    }

    fn normalize_all(&mut self, exprs: Vec<Expr>) -> Vec<Expr> {
        exprs.into_iter().map(|expr| self.normalize(expr)).collect()
    }

    fn normalize_sort_keys(&mut self, normalize_sort_keys: Vec<Sort>) -> Vec<Sort> {
        normalize_sort_keys.into_iter().map(|key| Sort { expr: self.normalize(key.expr), ..key }).collect()
    }

    /// Normalizes output expressions, preserving their names.
    fn normalize_outputs(&mut self, exprs: Vec<Expr>) -> Vec<Expr> {
        let preserver = NamePreserver::new_for_projection();
        let name = |expr: Expr| {
            let name = preserver.save(&expr);
            name.restore(self.normalize(expr))
        };
        exprs.into_iter().map(name).collect()
    }
}

//! Intervals compared by their length.
//!
//! DataFusion 55 compares months, then days, then time (datafusion#8468): to it 48 hours are less than a day. So
//! wherever intervals are compared, sorted or grouped, their length in days and time stands in their place:
//! [`Canonical::Days`]. Where they are added to a time they stay as they are, because a day is not always 24 hours
//! there.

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
/// Aggregates that do.
const COMPARING_AGGREGATES: [&str; 4] = ["min", "max", "mode", "percentile_disc"];

/// Puts lengths in the place of intervals that this expression compares.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let mut lengths = LengthRewriter { columns, is_changed: false };
    let expr = match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if op.supports_propagation() => {
            Expr::BinaryExpr(BinaryExpr { left: lengths.boxed(*left), op, right: lengths.boxed(*right) })
        }
        Expr::Between(mut between) => {
            between.expr = lengths.boxed(*between.expr);
            between.low = lengths.boxed(*between.low);
            between.high = lengths.boxed(*between.high);
            Expr::Between(between)
        }
        Expr::InList(mut list) => {
            list.expr = lengths.boxed(*list.expr);
            list.list = lengths.all(list.list);
            Expr::InList(list)
        }
        Expr::Case(mut case) if case.expr.is_some() => {
            case.expr = case.expr.map(|expr| lengths.boxed(*expr));
            case.when_then_expr =
                case.when_then_expr.into_iter().map(|(when, then)| (lengths.boxed(*when), then)).collect();
            Expr::Case(case)
        }
        Expr::ScalarFunction(mut call) if COMPARING.contains(&call.name()) => {
            call.args = lengths.all(call.args);
            Expr::ScalarFunction(call)
        }
        Expr::AggregateFunction(mut call) => {
            let AggregateFunctionParams { args, distinct, order_by, .. } = &mut call.params;
            if *distinct || COMPARING_AGGREGATES.contains(&call.func.name()) {
                *args = lengths.all(std::mem::take(args));
            }
            *order_by = lengths.keys(std::mem::take(order_by));
            Expr::AggregateFunction(call)
        }
        Expr::WindowFunction(mut call) => {
            let WindowFunctionParams { args, partition_by, order_by, distinct, .. } = &mut call.params;
            if *distinct || COMPARING_AGGREGATES.contains(&call.fun.name()) {
                *args = lengths.all(std::mem::take(args));
            }
            *partition_by = lengths.all(std::mem::take(partition_by));
            *order_by = lengths.keys(std::mem::take(order_by));
            Expr::WindowFunction(call)
        }
        other => return Ok(Transformed::no(other)),
    };
    Ok(Transformed::new_transformed(expr, lengths.is_changed))
}

/// Puts numbers in the place of the lengths that a window is ordered by, because it knows no range of those; and gives
/// small integers 64 bits, because it computes the ends of a range in their type.
pub fn rewrite_windows(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::WindowFunction(mut call) = expr else { return Ok(Transformed::no(expr)) };
    let mut is_changed = false;
    for key in &mut call.params.order_by {
        let as_range: fn(Expr) -> Expr = match key.expr.get_type(columns)? {
            DataType::Duration(_) | DataType::Interval(_) => |length| Canonical::Nanos.of(length),
            small if small.is_integer() && small != DataType::Int64 => |small| cast(small, DataType::Int64),
            _ => continue,
        };
        key.expr = as_range(std::mem::replace(&mut key.expr, lit(0_i64)));
        is_changed = true;
    }
    Ok(Transformed::new_transformed(Expr::WindowFunction(call), is_changed))
}

/// The same for the keys of whole plan nodes: ORDER BY, GROUP BY, DISTINCT and what a join compares.
pub fn rewrite_keys(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(mut sort) => {
            let mut lengths = LengthRewriter { columns: sort.input.schema(), is_changed: false };
            sort.expr = lengths.keys(sort.expr);
            let is_changed = lengths.is_changed;
            Ok(Transformed::new_transformed(LogicalPlan::Sort(sort), is_changed))
        }
        LogicalPlan::Aggregate(mut aggregate) => {
            let mut lengths = LengthRewriter { columns: aggregate.input.schema(), is_changed: false };
            aggregate.group_expr = lengths.named(aggregate.group_expr);
            match lengths.is_changed {
                true => LogicalPlan::Aggregate(aggregate).recompute_schema().map(Transformed::yes),
                false => Ok(Transformed::no(LogicalPlan::Aggregate(aggregate))),
            }
        }
        LogicalPlan::Distinct(Distinct::All(input)) => {
            let mut lengths = LengthRewriter { columns: input.schema(), is_changed: false };
            let columns = lengths.named(input.schema().columns().into_iter().map(Expr::Column).collect());
            if !lengths.is_changed {
                return Ok(Transformed::no(LogicalPlan::Distinct(Distinct::All(input))));
            }
            let input = LogicalPlanBuilder::from(input).project(columns)?.build()?;
            Ok(Transformed::yes(LogicalPlan::Distinct(Distinct::All(Arc::new(input)))))
        }
        LogicalPlan::Join(mut join) => {
            let mut is_changed = false;
            let mut length = |key: Expr, side: &LogicalPlan| {
                let mut lengths = LengthRewriter { columns: side.schema(), is_changed: false };
                let key = lengths.one(key);
                is_changed |= lengths.is_changed;
                key
            };
            let keys = std::mem::take(&mut join.on).into_iter();
            join.on = keys.map(|(left, right)| (length(left, &join.left), length(right, &join.right))).collect();
            Ok(Transformed::new_transformed(LogicalPlan::Join(join), is_changed))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Puts the length in the place of each interval that it is given.
struct LengthRewriter<'a> {
    columns: &'a DFSchema,
    is_changed: bool,
}

impl LengthRewriter<'_> {
    fn one(&mut self, expr: Expr) -> Expr {
        let is_interval = expr.get_type(self.columns).is_ok_and(|data_type| matches!(data_type, DataType::Interval(_)));
        if !is_interval || Canonical::Days.is_form_of(&expr) {
            return expr;
        }
        self.is_changed = true;
        Canonical::Days.of(expr)
    }

    fn boxed(&mut self, expr: Expr) -> Box<Expr> {
        Box::new(self.one(expr))
    }

    fn all(&mut self, exprs: Vec<Expr>) -> Vec<Expr> {
        exprs.into_iter().map(|expr| self.one(expr)).collect()
    }

    fn keys(&mut self, keys: Vec<Sort>) -> Vec<Sort> {
        keys.into_iter().map(|key| Sort { expr: self.one(key.expr), ..key }).collect()
    }

    /// Of expressions that give a node its columns: each keeps its name.
    fn named(&mut self, exprs: Vec<Expr>) -> Vec<Expr> {
        let preserver = NamePreserver::new_for_projection();
        let name = |expr: Expr| {
            let name = preserver.save(&expr);
            name.restore(self.one(expr))
        };
        exprs.into_iter().map(name).collect()
    }
}

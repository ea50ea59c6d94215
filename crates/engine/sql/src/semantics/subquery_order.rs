//! Keeps the order of a subquery, a WITH query or a view where PostgreSQL does, and removes it elsewhere.
//!
//! The order passes through projections, filters and limits. It is observed by the result of the statement, by a limit,
//! by windows without ORDER BY, and by aggregates such as `string_agg`. DataFusion may reorder rows between any two
//! operators, so the sort keys are passed up as hidden columns, and the observer sorts by them.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, Result, internal_err};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{
    Expr, LogicalPlan, Projection, Sort, SortExpr, SubqueryAlias, WindowFrameUnits, WindowFunctionDefinition,
};

use crate::analysis::map_named_expressions;
use crate::walk::{PlanWalk, Walk, any_expr, any_node};

/// The prefix of the hidden columns. The invisible U+2063 keeps them distinct from other columns.
const KEY_PREFIX: &str = "\u{2063}order_";

/// The aggregates whose result depends on the order of their input.
const ORDERED_AGGREGATES: [&str; 7] =
    ["array_agg", "string_agg", "first", "last", "first_value", "last_value", "nth_value"];

/// The window functions for which all rows are peers unless the window itself has an order.
const RANKS: [&str; 4] = ["rank", "dense_rank", "percent_rank", "cume_dist"];

/// Rewrites the lowered plan of a statement.
pub fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    if matches!(plan, LogicalPlan::Explain(_) | LogicalPlan::Analyze(_)) {
        return plan.map_children(|query| rewrite(query).map(Transformed::yes)).data();
    }
    if !any_node(&plan, |node| Ok(matches!(node, LogicalPlan::Sort(_))))? {
        return Ok(plan);
    }
    let plan = plan.transform_up_deep(rewrite_node)?.data;
    if is_sorted(&plan) && !ends_with_sort(&plan) { sort_last(plan) } else { Ok(plan) }
}

/// Lets one node observe the order of its input, or removes that order.
fn rewrite_node(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !plan.inputs().into_iter().any(is_sorted) {
        return Ok(Transformed::no(plan));
    }
    let has_ordered_aggregate = matches!(plan, LogicalPlan::Aggregate(_)) && any_expr(&plan, is_ordered_aggregate)?;
    let rewritten = match plan {
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) => {
            return Ok(Transformed::no(plan));
        }
        LogicalPlan::Limit(limit) if can_be_limited(&limit.input) => {
            return Ok(Transformed::no(LogicalPlan::Limit(limit)));
        }
        LogicalPlan::Limit(_) => plan.map_children(|input| sort_last(input).map(Transformed::yes))?.data,
        LogicalPlan::Aggregate(mut aggregate) if has_ordered_aggregate => {
            let (input, keys) = expose_keys(Arc::unwrap_or_clone(aggregate.input))?;
            aggregate.input = Arc::new(input);
            order_calls(LogicalPlan::Aggregate(aggregate), &keys)?
        }
        LogicalPlan::Window(mut window) if window.window_expr.iter().all(has_no_order) => {
            let columns = window.schema.columns();
            let (input, keys) = expose_keys(Arc::unwrap_or_clone(window.input))?;
            window.input = Arc::new(input);
            let numbered = order_calls(LogicalPlan::Window(window), &keys)?;
            project(columns, sort(keys, numbered))?
        }
        other => other.map_children(without_sort)?.data,
    };
    Ok(Transformed::yes(rewritten))
}

/// Returns whether `plan` has an order that a join above it would lose. Exposed keys are sorted by further up.
pub(crate) fn has_implicit_order(plan: &LogicalPlan) -> bool {
    is_sorted(plan) && !plan.schema().fields().iter().any(|field| field.name().starts_with(KEY_PREFIX))
}

/// Returns whether the rows of `plan` have the order of an ORDER BY.
fn is_sorted(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{Filter, Limit, Projection, Sort, SubqueryAlias};
    match plan {
        Sort(_) => true,
        Projection(_) | SubqueryAlias(_) | Filter(_) | Limit(_) => plan.inputs().into_iter().all(is_sorted),
        _ => false,
    }
}

/// Returns whether nothing is computed after the sort, so that DataFusion has no reason to repartition its rows.
fn ends_with_sort(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Sort(_) => true,
        LogicalPlan::Projection(projection) => {
            projection.expr.iter().all(is_column) && ends_with_sort(&projection.input)
        }
        LogicalPlan::SubqueryAlias(alias) => ends_with_sort(&alias.input),
        LogicalPlan::Limit(limit) => ends_with_sort(&limit.input),
        _ => false,
    }
}

/// Returns whether a limit takes the first rows of `plan`. Decorrelation needs the two clauses of one SELECT.
fn can_be_limited(plan: &LogicalPlan) -> bool {
    let below_projection = match plan {
        LogicalPlan::Projection(projection) => projection.input.as_ref(),
        other => other,
    };
    ends_with_sort(plan) && (matches!(below_projection, LogicalPlan::Sort(_)) || plan.all_out_ref_exprs().is_empty())
}

fn is_column(expr: &Expr) -> bool {
    match expr {
        Expr::Alias(alias) => is_column(&alias.expr),
        other => matches!(other, Expr::Column(_)),
    }
}

/// Removes the sort that determines the order of `plan`, unless a limit depends on it.
fn without_sort(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(sort) => Ok(Transformed::yes(Arc::unwrap_or_clone(sort.input))),
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) => {
            plan.map_children(without_sort)
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Moves the sort of a sorted plan above its other nodes.
fn sort_last(plan: LogicalPlan) -> Result<LogicalPlan> {
    let columns = plan.schema().columns();
    let (input, keys) = expose_keys(plan)?;
    project(columns, sort(keys, input))
}

/// Replaces the sort of a sorted plan with further output columns, and returns the keys that restore the order.
pub(crate) fn expose_keys(plan: LogicalPlan) -> Result<(LogicalPlan, Vec<SortExpr>)> {
    match plan {
        LogicalPlan::Sort(sort) if sort.expr.iter().all(is_hidden_key) => {
            Ok((Arc::unwrap_or_clone(sort.input), sort.expr))
        }
        LogicalPlan::Sort(sort) => {
            let mut values: Vec<Expr> = sort.input.schema().columns().into_iter().map(Expr::Column).collect();
            let mut keys = Vec::new();
            for (index, key) in sort.expr.iter().enumerate() {
                let name = format!("{KEY_PREFIX}{index}");
                values.push(key.expr.clone().unalias().alias(name.as_str()));
                keys.push(key.with_expr(Expr::Column(Column::from_name(name))));
            }
            Ok((LogicalPlan::Projection(Projection::try_new(values, sort.input)?), keys))
        }
        LogicalPlan::Projection(projection) => {
            let (input, keys) = expose_keys(Arc::unwrap_or_clone(projection.input))?;
            let mut values = projection.expr;
            values.extend(keys.iter().map(|key| key.expr.clone()));
            Ok((LogicalPlan::Projection(Projection::try_new(values, Arc::new(input))?), keys))
        }
        LogicalPlan::SubqueryAlias(subquery) => {
            let (input, mut keys) = expose_keys(Arc::unwrap_or_clone(subquery.input))?;
            for key in &mut keys {
                if let Expr::Column(column) = &mut key.expr {
                    column.relation = Some(subquery.alias.clone());
                }
            }
            Ok((LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(Arc::new(input), subquery.alias)?), keys))
        }
        LogicalPlan::Filter(mut filter) => {
            let (input, keys) = expose_keys(Arc::unwrap_or_clone(filter.input))?;
            filter.input = Arc::new(input);
            Ok((LogicalPlan::Filter(filter), keys))
        }
        LogicalPlan::Limit(mut limit) => {
            let (input, keys) = expose_keys(Arc::unwrap_or_clone(limit.input))?;
            limit.input = Arc::new(sort(keys.clone(), input));
            Ok((LogicalPlan::Limit(limit), keys))
        }
        other => internal_err!("{} has no order", other.display()),
    }
}

fn is_hidden_key(key: &SortExpr) -> bool {
    key.expr.try_as_col().is_some_and(|column| column.name.starts_with(KEY_PREFIX))
}

pub(crate) fn sort(keys: Vec<SortExpr>, input: LogicalPlan) -> LogicalPlan {
    LogicalPlan::Sort(Sort { expr: keys, input: Arc::new(input), fetch: None })
}

pub(crate) fn project(columns: Vec<Column>, input: LogicalPlan) -> Result<LogicalPlan> {
    let values = columns.into_iter().map(Expr::Column).collect();
    Projection::try_new(values, Arc::new(input)).map(LogicalPlan::Projection)
}

/// Adds `keys` to each call of an aggregate or window node that depends on the order of its input.
fn order_calls(plan: LogicalPlan, keys: &[SortExpr]) -> Result<LogicalPlan> {
    map_named_expressions(plan, |expr| with_order(expr, keys))?.data.recompute_schema()
}

/// Adds `keys` to each call in `expr` that depends on the order of its input.
pub(crate) fn with_order(expr: Expr, keys: &[SortExpr]) -> Result<Transformed<Expr>> {
    let add_keys = |mut expr: Expr| {
        let is_ordered = is_ordered_aggregate(&expr);
        match &mut expr {
            Expr::AggregateFunction(call) if is_ordered => call.params.order_by = keys.to_vec(),
            Expr::WindowFunction(call) if is_ordered_window(call) => call.params.order_by = keys.to_vec(),
            _ => return Ok(Transformed::no(expr)),
        }
        Ok(Transformed::yes(expr))
    };
    expr.transform_up(add_keys)
}

/// Returns whether `expr` is an aggregate call that takes its rows in the order of their arrival.
fn is_ordered_aggregate(expr: &Expr) -> bool {
    let Expr::AggregateFunction(call) = expr else { return false };
    let name = call.func.name();
    let has_time_argument = matches!(name, "first" | "last") && call.params.args.len() > 1;
    ORDERED_AGGREGATES.contains(&name) && call.params.order_by.is_empty() && !call.params.distinct && !has_time_argument
}

/// Returns whether a window function has no ORDER BY, and its result depends on the order of its input.
fn is_ordered_window(call: &WindowFunction) -> bool {
    let frame = &call.params.window_frame;
    let has_all_rows = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
    let name = call.fun.name();
    let depends_on_order = match &call.fun {
        WindowFunctionDefinition::WindowUDF(_) => !RANKS.contains(&name),
        WindowFunctionDefinition::AggregateUDF(_) => !has_all_rows || ORDERED_AGGREGATES.contains(&name),
    };
    depends_on_order && call.params.order_by.is_empty() && frame.units == WindowFrameUnits::Rows
}

fn has_no_order(function: &Expr) -> bool {
    match function {
        Expr::Alias(alias) => has_no_order(&alias.expr),
        Expr::WindowFunction(call) => call.params.order_by.is_empty(),
        _ => false,
    }
}

//! Preserves `ORDER BY` on a running minimum or maximum.
//!
//! DataFusion 55 assumes that `max(x) OVER (ORDER BY t)` is sorted because it never decreases, and omits a sort on it.
//! But the value is NULL until the first non-NULL `x`, regardless of where the sort places NULLs. A window partitioned
//! by such a value and by other keys can also fail, because the ordering that it relied on does not hold.
//!
//! Any key derived from a window function is therefore made opaque to the optimizer, which forces the sort. The keys of
//! a window are first projected as columns. Otherwise the optimizer could extract common subexpressions, and keys that
//! were equal would no longer match.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, Result};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Window};
use overlay_functions::opaque::opaque;

/// The name prefix of the projected window keys, followed by an index.
const KEY_PREFIX: &str = "__running_";

/// Makes sort keys and window keys opaque if they derive from a window function.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(mut sort) => {
            let mut is_changed = false;
            for key in sort.expr.iter_mut().filter(|key| uses_window_result(&key.expr, &sort.input)) {
                key.expr = opaque(std::mem::take(&mut key.expr), []);
                is_changed = true;
            }
            Ok(Transformed::new_transformed(LogicalPlan::Sort(sort), is_changed))
        }
        LogicalPlan::Window(window) => hide_keys(window),
        other => Ok(Transformed::no(other)),
    }
}

/// Projects the affected keys as opaque columns below the window, and removes those columns above it.
fn hide_keys(window: Window) -> Result<Transformed<LogicalPlan>> {
    let Window { input, mut window_expr, schema } = window;
    let mut hidden_keys: Vec<Expr> = Vec::new();
    for expr in &mut window_expr {
        let name = NamePreserver::new_for_projection().save(expr);
        let Some(function) = as_window_function(expr) else { continue };
        // If one key is affected, hide all of them: the window could still rely on the ordering of the others.
        if !window_keys(function).any(|key| uses_window_result(key, &input)) {
            continue;
        }
        for key in window_keys(function) {
            let index = hidden_keys.iter().position(|existing| existing == key).unwrap_or(hidden_keys.len());
            let column = Expr::Column(Column::new_unqualified(format!("{KEY_PREFIX}{index}")));
            let key = std::mem::replace(key, column);
            if index == hidden_keys.len() {
                hidden_keys.push(key);
            }
        }
        *expr = name.restore(std::mem::take(expr));
    }
    if hidden_keys.is_empty() {
        return Ok(Transformed::no(LogicalPlan::Window(Window { input, window_expr, schema })));
    }
    let columns = input.schema().columns().into_iter().map(Expr::Column);
    let keys =
        hidden_keys.into_iter().enumerate().map(|(index, key)| opaque(key, []).alias(format!("{KEY_PREFIX}{index}")));
    let keyed_input = LogicalPlanBuilder::from(input).project(columns.chain(keys))?.build()?;
    let window = LogicalPlan::Window(Window::try_new(window_expr, Arc::new(keyed_input))?);
    let columns = schema.columns().into_iter().map(Expr::Column);
    Ok(Transformed::yes(LogicalPlanBuilder::from(window).project(columns)?.build()?))
}

fn as_window_function(expr: &mut Expr) -> Option<&mut WindowFunction> {
    match expr {
        Expr::WindowFunction(function) => Some(function),
        Expr::Alias(alias) => as_window_function(&mut alias.expr),
        _ => None,
    }
}

fn window_keys(function: &mut WindowFunction) -> impl Iterator<Item = &mut Expr> {
    let params = &mut function.params;
    params.partition_by.iter_mut().chain(params.order_by.iter_mut().map(|key| &mut key.expr))
}

fn uses_window_result(key: &Expr, input: &Arc<LogicalPlan>) -> bool {
    key.column_refs().into_iter().any(|column| derives_from_window(input, column))
}

/// Returns whether `column` is computed by a window in `plan`, directly or indirectly.
fn derives_from_window(plan: &LogicalPlan, column: &Column) -> bool {
    let Some(index) = plan.schema().maybe_index_of_column(column) else { return false };
    match plan {
        LogicalPlan::Window(window) => {
            !window.input.schema().has_column(column) || derives_from_window(&window.input, column)
        }
        LogicalPlan::Projection(projection) => {
            let sources = projection.expr.get(index).map(Expr::column_refs).unwrap_or_default();
            sources.into_iter().any(|column| derives_from_window(&projection.input, column))
        }
        LogicalPlan::SubqueryAlias(alias) => {
            let column = Column::from(alias.input.schema().qualified_field(index));
            derives_from_window(&alias.input, &column)
        }
        other => other.inputs().into_iter().any(|input| derives_from_window(input, column)),
    }
}

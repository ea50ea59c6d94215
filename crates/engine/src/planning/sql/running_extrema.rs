//! `ORDER BY` a running minimum or maximum.
//!
//! DataFusion 55 takes the values of `max(x) OVER (ORDER BY t)` for sorted, because they only grow, and leaves out a
//! sort by them. But they are NULL until the first `x` that is not, whatever place the sort has for NULL. And a window
//! that is divided by such values and by others may find that the order which it counted on is not there, and fail. So
//! a key that comes out of a window is hidden, and sorted by. That of a window becomes a column first, because the
//! optimizer may take apart what is computed in several keys, and then some are no more the same.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, Result};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Window};

use crate::functions::opaque::opaque;

/// What such a key of a window is called, with its number.
const KEY: &str = "__running_";

/// Hides such keys of a sort and of a window.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(mut sort) => {
            let mut is_changed = false;
            for key in &mut sort.expr {
                is_changed |= hide(&mut key.expr, &sort.input);
            }
            Ok(Transformed::new_transformed(LogicalPlan::Sort(sort), is_changed))
        }
        LogicalPlan::Window(window) => hide_keys(window),
        other => Ok(Transformed::no(other)),
    }
}

/// Makes columns of the keys that come out of a window, below it, and takes them away again above.
fn hide_keys(window: Window) -> Result<Transformed<LogicalPlan>> {
    let Window { input, mut window_expr, schema } = window;
    let mut hidden: Vec<Expr> = Vec::new();
    for expr in &mut window_expr {
        let name = NamePreserver::new_for_projection().save(expr);
        let Some(function) = function(expr) else { continue };
        // With one of them all: the window could still count on the order of the others.
        if !keys(function).any(|key| is_running(key, &input)) {
            continue;
        }
        for key in keys(function) {
            let place = hidden.iter().position(|known| known == key).unwrap_or(hidden.len());
            let column = Expr::Column(Column::new_unqualified(format!("{KEY}{place}")));
            let key = std::mem::replace(key, column);
            if place == hidden.len() {
                hidden.push(key);
            }
        }
        *expr = name.restore(std::mem::take(expr));
    }
    if hidden.is_empty() {
        return Ok(Transformed::no(LogicalPlan::Window(Window { input, window_expr, schema })));
    }
    let columns = input.schema().columns().into_iter().map(Expr::Column);
    let keys = hidden.into_iter().enumerate().map(|(place, key)| opaque(key, []).alias(format!("{KEY}{place}")));
    let below = LogicalPlanBuilder::from(input).project(columns.chain(keys))?.build()?;
    let window = LogicalPlan::Window(Window::try_new(window_expr, Arc::new(below))?);
    let columns = schema.columns().into_iter().map(Expr::Column);
    Ok(Transformed::yes(LogicalPlanBuilder::from(window).project(columns)?.build()?))
}

fn function(expr: &mut Expr) -> Option<&mut WindowFunction> {
    match expr {
        Expr::WindowFunction(function) => Some(function),
        Expr::Alias(alias) => function(&mut alias.expr),
        _ => None,
    }
}

fn keys(function: &mut WindowFunction) -> impl Iterator<Item = &mut Expr> {
    let params = &mut function.params;
    params.partition_by.iter_mut().chain(params.order_by.iter_mut().map(|key| &mut key.expr))
}

/// Hides a key that comes out of a window, and says whether it is one.
fn hide(key: &mut Expr, input: &Arc<LogicalPlan>) -> bool {
    let is_running = is_running(key, input);
    if is_running {
        *key = opaque(std::mem::take(key), []);
    }
    is_running
}

fn is_running(key: &Expr, input: &Arc<LogicalPlan>) -> bool {
    key.column_refs().into_iter().any(|column| is_of_window(input, column))
}

/// Whether a window below computes this column, or something that it is made of.
fn is_of_window(plan: &LogicalPlan, column: &Column) -> bool {
    let Some(place) = plan.schema().maybe_index_of_column(column) else { return false };
    match plan {
        LogicalPlan::Window(window) => !window.input.schema().has_column(column) || is_of_window(&window.input, column),
        LogicalPlan::Projection(projection) => {
            let made_of = projection.expr.get(place).map(Expr::column_refs).unwrap_or_default();
            made_of.into_iter().any(|column| is_of_window(&projection.input, column))
        }
        LogicalPlan::SubqueryAlias(alias) => {
            let column = Column::from(alias.input.schema().qualified_field(place));
            is_of_window(&alias.input, &column)
        }
        other => other.inputs().into_iter().any(|input| is_of_window(input, column)),
    }
}

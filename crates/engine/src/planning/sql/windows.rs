//! Windows that are computed together have the same keys.
//!
//! DataFusion computes all windows of a node over rows that are sorted once, and relies on their keys being the same.
//! What is written out here may change the keys of one and not of another. So they are put together anew.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::expr::Sort;
use datafusion::logical_expr::utils::generate_sort_key;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Window};

/// Keys of a sort, and of each whether it divides the rows.
type Keys = Vec<(Sort, bool)>;

/// A node for each set of keys. The columns stay as they were.
pub fn regroup(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Window(window) = plan else { return Ok(Transformed::no(plan)) };
    let mut groups: Vec<(Keys, Vec<Expr>)> = Vec::new();
    for function in &window.window_expr {
        let keys = keys(function)?;
        match groups.iter_mut().find(|(known, _)| *known == keys) {
            Some((_, functions)) => functions.push(function.clone()),
            None => groups.push((keys, vec![function.clone()])),
        }
    }
    if groups.len() < 2 {
        return Ok(Transformed::no(LogicalPlan::Window(window)));
    }
    let columns = window.schema.columns().into_iter().map(Expr::Column);
    let stacked = groups.into_iter().try_fold(window.input, |input, (_, functions)| {
        Ok::<_, datafusion::error::DataFusionError>(Arc::new(LogicalPlan::Window(Window::try_new(functions, input)?)))
    })?;
    Ok(Transformed::yes(LogicalPlanBuilder::from(stacked).project(columns)?.build()?))
}

/// What the rows have to be sorted by.
fn keys(function: &Expr) -> Result<Keys> {
    match function {
        Expr::WindowFunction(function) => generate_sort_key(&function.params.partition_by, &function.params.order_by),
        Expr::Alias(alias) => keys(&alias.expr),
        other => internal_err!("{other} is no window function"),
    }
}

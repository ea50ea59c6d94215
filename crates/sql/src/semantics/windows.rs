//! Regroups window functions so that all functions in one plan node have the same sort keys.
//!
//! DataFusion sorts the input of a window node once and assumes that all its functions share the keys. Our rewrites may
//! change the keys of some functions but not others.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::expr::Sort;
use datafusion::logical_expr::utils::generate_sort_key;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Window};

use crate::limits::bounded_rules::Rule;
use crate::walk::PlanWalk;

/// Sort keys, each with a flag that is true for a PARTITION BY key.
type WindowSortKeys = Vec<(Sort, bool)>;

/// Guards the rule that extracts common subexpressions, which may replace equal keys in different ways.
pub fn guard(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    let rewritten = rule.apply(plan)?;
    match rewritten.transformed {
        true => rewritten.map_data(|plan| Ok(plan.transform_up_deep(regroup)?.data)),
        false => Ok(rewritten),
    }
}

/// Splits a window node into one node per distinct set of keys. The output columns are unchanged.
pub fn regroup(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Window(window) = plan else { return Ok(Transformed::no(plan)) };
    let mut groups: Vec<(WindowSortKeys, Vec<Expr>)> = Vec::new();
    for function in &window.window_expr {
        let keys = required_sort_keys(function)?;
        match groups.iter_mut().find(|(existing, _)| *existing == keys) {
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

/// Returns the sort keys that a window function requires.
fn required_sort_keys(function: &Expr) -> Result<WindowSortKeys> {
    match function {
        Expr::WindowFunction(function) => generate_sort_key(&function.params.partition_by, &function.params.order_by),
        Expr::Alias(alias) => required_sort_keys(&alias.expr),
        other => internal_err!("{other} is not a window function"),
    }
}

//! Regroups window functions so that all functions in one plan node have the same sort keys.
//!
//! DataFusion sorts the input of a window node once and assumes that all its functions share the keys. Our rewrites may
//! change the keys of some functions but not others.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result, internal_err};
use datafusion::logical_expr::expr::Sort;
use datafusion::logical_expr::utils::generate_sort_key;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Window};

use super::negative_zero;
use crate::analysis::map_named_expressions;
use crate::limits::bounded_rules::Rule;
use crate::walk::{PlanWalk, Walk};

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

/// Computes some keys in a projection below their window node. The output columns are unchanged.
///
/// To tell whether an input is sorted by an expression, DataFusion 55 computes the range of its values. That fails for
/// keys such as `abs(x) > 1` and `sqrt(x * 2)`, and the plan is then rejected as unsorted.
pub fn project_keys(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Window(window) = &plan else { return Ok(Transformed::no(plan)) };
    let mut keys: Vec<Expr> = Vec::new();
    for function in &window.window_expr {
        for (key, _) in required_sort_keys(function)? {
            let may_fail = key.expr.exists(|part| needs_range(part, window.input.schema()))?;
            if may_fail && key.expr.any_column_refs() && !keys.contains(&key.expr) {
                keys.push(key.expr);
            }
        }
    }
    if keys.is_empty() {
        return Ok(Transformed::no(plan));
    }
    let outputs: Vec<Expr> = window.schema.columns().into_iter().map(Expr::Column).collect();
    let mut inputs: Vec<Expr> = window.input.schema().columns().into_iter().map(Expr::Column).collect();
    inputs.extend(keys.iter().enumerate().map(|(index, key)| key.clone().alias(key_name(index))));
    let input = LogicalPlanBuilder::from(Arc::clone(&window.input)).project(inputs)?.build()?;
    let input = negative_zero::rewrite_results(input)?.data;
    let replaced = map_named_expressions(plan, |function| {
        function.transform_down(|expr| match keys.iter().position(|key| *key == expr) {
            Some(index) => Ok(Transformed::yes(Expr::Column(Column::from_name(key_name(index))))),
            None => Ok(Transformed::no(expr)),
        })
    })?;
    let LogicalPlan::Window(Window { window_expr: functions, .. }) = replaced.data else {
        return internal_err!("a window node has changed its kind");
    };
    let window = LogicalPlan::Window(Window::try_new(functions, Arc::new(input))?);
    let output = LogicalPlanBuilder::from(regroup(window)?.data).project(outputs)?.build()?;
    Ok(Transformed::yes(negative_zero::rewrite_results(output)?.data))
}

/// Returns whether `part` of a key is a condition, a negation or a function of a number.
fn needs_range(part: &Expr, columns: &DFSchema) -> Result<bool> {
    Ok(match part {
        Expr::BinaryExpr(_) => part.get_type(columns)? == arrow::datatypes::DataType::Boolean,
        Expr::Between(_) | Expr::InList(_) | Expr::Negative(_) => true,
        Expr::ScalarFunction(call) if !call.args.is_empty() => call.args[0].get_type(columns)?.is_numeric(),
        _ => false,
    })
}

/// Returns the name of a projected key. The invisible U+2063 keeps it distinct from names that users write.
fn key_name(index: usize) -> String {
    format!("\u{2063}key{index}")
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

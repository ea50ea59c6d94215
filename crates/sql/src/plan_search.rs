//! Searches of a logical plan that include its subqueries.

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};

/// Returns whether `test` holds for any node of the plan or of its subqueries.
pub fn any_node(plan: &LogicalPlan, test: impl Fn(&LogicalPlan) -> Result<bool>) -> Result<bool> {
    Ok(plan.apply_with_subqueries(|node| test(node).map(stop_if))? == TreeNodeRecursion::Stop)
}

/// Returns whether `test` holds for any part of an expression of this node. Inputs are not searched.
pub fn any_expr(node: &LogicalPlan, test: impl Fn(&Expr) -> bool) -> Result<bool> {
    Ok(node.apply_expressions(|expr| expr.exists(|part| Ok(test(part))).map(stop_if))? == TreeNodeRecursion::Stop)
}

fn stop_if(is_found: bool) -> TreeNodeRecursion {
    if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue }
}

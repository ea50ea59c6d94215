//! An order that depends on nothing but the rows: the same question over the same data gives the same answer to the
//! last byte, for who reads it in parts.
//!
//! Rows that are equal in what a statement orders by, or come without an order, follow each other as their other
//! columns say. Which rows a LIMIT without an order takes is decided by it, too.

use datafusion::common::Column;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, SortExpr};

/// The same rows in such an order.
pub fn in_fixed_order(plan: LogicalPlan) -> Result<LogicalPlan> {
    match plan {
        LogicalPlan::Explain(_) | LogicalPlan::Analyze(_) => Ok(plan),
        LogicalPlan::Sort(mut sort) => {
            sort.expr.extend(by_all_columns(&sort.input));
            Ok(LogicalPlan::Sort(sort))
        }
        // What stands above an order keeps it.
        LogicalPlan::Limit(_) => below(plan),
        LogicalPlan::Projection(_) if is_ordered(&plan) => below(plan),
        other => {
            let order = by_all_columns(&other);
            if order.is_empty() { Ok(other) } else { LogicalPlanBuilder::from(other).sort(order)?.build() }
        }
    }
}

fn below(plan: LogicalPlan) -> Result<LogicalPlan> {
    let ordered =
        plan.map_children(|input| Ok(Transformed::new(in_fixed_order(input)?, true, TreeNodeRecursion::Continue)))?;
    Ok(ordered.data)
}

fn is_ordered(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Sort(_) => true,
        LogicalPlan::Limit(limit) => is_ordered(&limit.input),
        LogicalPlan::Projection(projection) => is_ordered(&projection.input),
        _ => false,
    }
}

/// Lists and their like have no order.
fn by_all_columns(plan: &LogicalPlan) -> Vec<SortExpr> {
    let columns = plan.schema().iter().filter(|(_, field)| !field.data_type().is_nested());
    columns.map(|(table, field)| Expr::Column(Column::from((table, field))).sort(true, false)).collect()
}

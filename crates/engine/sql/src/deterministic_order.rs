//! Gives a result a total order that depends only on its rows. Repeating a query on the same data then returns
//! identical bytes, so a client can read the result in parts.
//!
//! Ties in ORDER BY, and the rows of an unordered statement, are sorted by all columns. This order also determines
//! which rows a LIMIT without ORDER BY returns.

use datafusion::common::Column;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, SortExpr};

use crate::walk::Walk;

/// Adds the sort keys that make the order of `plan` deterministic.
pub fn with_deterministic_order(plan: LogicalPlan) -> Result<LogicalPlan> {
    match plan {
        LogicalPlan::Explain(_) | LogicalPlan::Analyze(_) => Ok(plan),
        LogicalPlan::Sort(mut sort) => {
            sort.expr.extend(sort_keys_for_all_columns(&sort.input));
            Ok(LogicalPlan::Sort(sort))
        }
        // These nodes preserve the order of their input.
        LogicalPlan::Limit(_) => with_ordered_inputs(plan),
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) if is_ordered(&plan) => with_ordered_inputs(plan),
        other => {
            let order = sort_keys_for_all_columns(&other);
            if order.is_empty() { Ok(other) } else { LogicalPlanBuilder::from(other).sort(order)?.build() }
        }
    }
}

fn with_ordered_inputs(plan: LogicalPlan) -> Result<LogicalPlan> {
    let ordered = plan.map_children(|input| {
        Ok(Transformed::new(with_deterministic_order(input)?, true, TreeNodeRecursion::Continue))
    })?;
    Ok(ordered.data)
}

fn is_ordered(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Sort(_) => true,
        LogicalPlan::Limit(limit) => is_ordered(&limit.input),
        LogicalPlan::Projection(projection) => is_ordered(&projection.input),
        LogicalPlan::SubqueryAlias(alias) => is_ordered(&alias.input),
        _ => false,
    }
}

/// Returns an ascending sort key for each column, except those of nested types such as lists, which have no order.
fn sort_keys_for_all_columns(plan: &LogicalPlan) -> Vec<SortExpr> {
    let columns = plan.schema().iter().filter(|(_, field)| !field.data_type().is_nested());
    columns.map(|(table, field)| Expr::Column(Column::from((table, field))).sort(true, false)).collect()
}

//! Replaces the placeholder nodes for syntax that DataFusion 55 cannot plan. Runs before the plan is analyzed.

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;

use super::{asof_join, dependent_join, distinct_on, gap_fill, lateral, quantified, row_values, whole_rows};
use crate::walk::{PlanWalk, any_node};

/// Lowers gap filling, ASOF JOIN, DISTINCT ON, LATERAL, ANY, ALL and correlated subqueries in a plan and its subqueries.
pub fn lower(plan: LogicalPlan) -> Result<LogicalPlan> {
    // This comes first, because it relies on the order in which DataFusion stacks the nodes of a SELECT.
    let lowered = plan.transform_up_deep(|plan| whole_rows::lower(plan)?.transform_data(gap_fill::lower))?;
    let lowered = lowered.transform_data(|plan| {
        plan.transform_down_up_deep(asof_join::filter_left_side, |plan| {
            distinct_on::lower(plan)?.transform_data(asof_join::lower)?.transform_data(lateral::lower)
        })
    })?;
    // Another walk, because the previous one moves expressions into new nodes.
    let lowered = lowered.transform_data(lower_subqueries)?;
    if !lowered.transformed {
        return Ok(lowered.data);
    }
    // Columns may have become nullable.
    Ok(lowered.data.transform_up_deep(|plan| plan.recompute_schema().map(Transformed::yes))?.data)
}

fn lower_subqueries(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !any_node(&plan, |node| Ok(matches!(node, LogicalPlan::Subquery(_))))? {
        return Ok(Transformed::no(plan));
    }
    let reduced = plan.transform_up_deep(|node| row_values::lower(node)?.transform_data(quantified::lower))?;
    reduced.transform_data(dependent_join::lower)
}

//! Replaces the placeholder nodes for syntax that DataFusion 55 cannot plan. Runs before the plan is analyzed.

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;

use super::{asof_join, distinct_on, quantified};
use crate::walk::PlanWalk;

/// Lowers ASOF JOIN, DISTINCT ON, ANY and ALL in a plan and its subqueries.
pub fn lower(plan: LogicalPlan) -> Result<LogicalPlan> {
    let lowered = plan.transform_down_up_deep(asof_join::filter_left_side, |plan| {
        distinct_on::lower(plan)?.transform_data(asof_join::lower)
    })?;
    // A second walk, because the first one moves expressions into new nodes.
    let lowered = lowered.transform_data(|plan| plan.transform_up_deep(quantified::lower))?;
    if !lowered.transformed {
        return Ok(lowered.data);
    }
    // Columns may have become nullable.
    Ok(lowered.data.transform_up_deep(|plan| plan.recompute_schema().map(Transformed::yes))?.data)
}

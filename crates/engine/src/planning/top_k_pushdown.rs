//! The first rows of an order are found by those who hold them.
//!
//! For `ORDER BY concentration DESC LIMIT 10` no zone has more than ten rows to give. The sort stays where it is, and
//! finds the ten among those of all zones. Rows that are equal in the order are any of them, as without this.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;

use super::leaf::OverlayScanExec;
use crate::message::{ColumnOrder, PartialStage, TopRows};

/// More than half of a zone's rows are not worth looking for the first ones.
const COUNT_MAX: usize = 4096;

/// To run before DataFusion's rules put anything between a sort and its leaf.
pub fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let rewritten = plan.transform_down(|plan| {
        let Some(sort) = plan.downcast_ref::<SortExec>() else { return Ok(Transformed::no(plan)) };
        let Some(count) = sort.fetch().filter(|count| *count <= COUNT_MAX) else {
            return Ok(Transformed::no(plan));
        };
        let order: Vec<&PhysicalSortExpr> = sort.expr().iter().collect();
        let columns = order.iter().map(|order| Arc::clone(&order.expr)).collect();
        Ok(match first_rows(sort.input(), columns, &order, count)? {
            Some(input) => Transformed::yes(replace_children_if_necessary(plan, vec![input])?),
            None => Transformed::no(plan),
        })
    });
    rewritten.data()
}

/// The plan, its leaf giving the first rows in this order; `columns` are what it is ordered by. `None` if that is no
/// column of a leaf.
fn first_rows(
    plan: &Arc<dyn ExecutionPlan>,
    columns: Vec<Arc<dyn PhysicalExpr>>,
    order: &[&PhysicalSortExpr],
    count: usize,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let places = columns.iter().map(|expr| expr.downcast_ref::<Column>().map(Column::index));
    let Some(places) = places.collect::<Option<Vec<usize>>>() else { return Ok(None) };
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        let below = places.iter().map(|place| Arc::clone(&projection.expr()[*place].expr)).collect();
        let input = first_rows(projection.input(), below, order, count)?;
        return input.map(|input| replace_children_if_necessary(Arc::clone(plan), vec![input])).transpose();
    }
    let Some(leaf) = plan.downcast_ref::<OverlayScanExec>().filter(|leaf| leaf.takes_stage()) else { return Ok(None) };
    let order = places.iter().zip(order).map(|(place, order)| ColumnOrder {
        column: leaf.projection()[*place],
        descending: order.options.descending,
        nulls_first: order.options.nulls_first,
    });
    Ok(Some(Arc::new(leaf.with_stage(PartialStage::Top(TopRows { count, order: order.collect() }))?)))
}

//! `INTERSECT ALL` and `EXCEPT ALL` count how often a row is there.
//!
//! DataFusion 55 plans both as joins that keep or drop all copies of a row together (datafusion#12955). So the copies
//! of each side are numbered, and the number takes part in the comparison: the third copy on the left meets the third
//! on the right.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, NullEquality, Result};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{
    Distinct, Expr, ExprFunctionExt, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Projection, col,
};

use super::running_extrema;

/// The names of the numbers; no column of a table is called so.
const LEFT: &str = "copy of the left row";
const RIGHT: &str = "copy of the right row";

/// Numbers the copies of rows on both sides of such a join.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    // Nothing else of SQL is planned as a join of this kind that takes NULL for equal. Without ALL the left side has no
    // copies.
    let is_counting = |join: &Join| {
        matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
            && join.null_equality == NullEquality::NullEqualsNull
            && !matches!(join.left.as_ref(), LogicalPlan::Distinct(Distinct::All(_)))
    };
    let mut join = match plan {
        LogicalPlan::Join(join) if is_counting(&join) => join,
        other => return Ok(Transformed::no(other)),
    };
    let columns = join.left.schema().columns();
    let left = numbered(join.left, LEFT)?;
    let right = numbered(join.right, RIGHT)?;
    join.on.push((col(Column::from_name(LEFT)), col(Column::from_name(RIGHT))));
    let join = Join::try_new(
        left,
        right,
        join.on,
        join.filter,
        join.join_type,
        join.join_constraint,
        join.null_equality,
        join.null_aware,
    )?;
    let columns = columns.into_iter().map(Expr::Column).collect();
    let rows = Projection::try_new(columns, Arc::new(LogicalPlan::Join(join)))?;
    Ok(Transformed::yes(LogicalPlan::Projection(rows)))
}

/// The rows with the number of each among its equals.
fn numbered(rows: Arc<LogicalPlan>, name: &str) -> Result<Arc<LogicalPlan>> {
    let columns = rows.schema().columns().into_iter().map(Expr::Column).collect();
    let number = row_number().partition_by(columns).build()?.alias(name);
    Ok(Arc::new(running_extrema::rewrite(LogicalPlanBuilder::from(rows).window(vec![number])?.build()?)?.data))
}

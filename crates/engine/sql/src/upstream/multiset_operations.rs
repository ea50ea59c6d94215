//! Makes `INTERSECT ALL` and `EXCEPT ALL` count duplicate rows.
//!
//! DataFusion 55 plans both as joins that keep or drop all duplicates of a row together (datafusion#12955). This
//! rewrite numbers the duplicates on each side and adds the number to the join key, so the third duplicate on the left
//! matches only the third on the right.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, NullEquality, Result};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{
    Distinct, Expr, ExprFunctionExt, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Projection, col,
};

use super::running_extrema;

/// The names of the row-number columns, chosen not to collide with any table column.
const LEFT_ROW_NUMBER: &str = "copy of the left row";
const RIGHT_ROW_NUMBER: &str = "copy of the right row";

/// Numbers the duplicate rows on both sides of a join that implements `INTERSECT ALL` or `EXCEPT ALL`.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    // Only set operations are planned as semi or anti joins in which NULL equals NULL. Without ALL, the left side is
    // already distinct.
    let is_multiset_operation = |join: &Join| {
        matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
            && join.null_equality == NullEquality::NullEqualsNull
            && !matches!(join.left.as_ref(), LogicalPlan::Distinct(Distinct::All(_)))
    };
    let mut join = match plan {
        LogicalPlan::Join(join) if is_multiset_operation(&join) => join,
        other => return Ok(Transformed::no(other)),
    };
    let columns = join.left.schema().columns();
    let left = number_duplicates(join.left, LEFT_ROW_NUMBER)?;
    let right = number_duplicates(join.right, RIGHT_ROW_NUMBER)?;
    join.on.push((col(Column::from_name(LEFT_ROW_NUMBER)), col(Column::from_name(RIGHT_ROW_NUMBER))));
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
    let projection = Projection::try_new(columns, Arc::new(LogicalPlan::Join(join)))?;
    Ok(Transformed::yes(LogicalPlan::Projection(projection)))
}

/// Adds a column `name` that numbers each row among its duplicates.
fn number_duplicates(input: Arc<LogicalPlan>, name: &str) -> Result<Arc<LogicalPlan>> {
    let columns = input.schema().columns().into_iter().map(Expr::Column).collect();
    let number = row_number().partition_by(columns).build()?.alias(name);
    Ok(Arc::new(running_extrema::rewrite(LogicalPlanBuilder::from(input).window(vec![number])?.build()?)?.data))
}

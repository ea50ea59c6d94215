//! Orders the columns of `SELECT *` over a join with USING or NATURAL: first the shared columns, then the others of the
//! left side, then those of the right side.
//!
//! DataFusion 55 leaves a shared column at its place in one of the tables. [`mark`] puts such joins in parentheses with
//! a special alias, and [`SharedColumnsFirst`] plans them with a projection, over which DataFusion expands `*`.

use std::sync::Arc;

use datafusion::common::{Column, JoinConstraint as Planned, JoinType, Result};
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};
use datafusion::sql::sqlparser::ast::{Join, JoinConstraint, JoinOperator, TableFactor, TableWithJoins};

use crate::syntax::column_scope::tables_of;
use crate::syntax::subqueries::table_alias;

/// The alias of a marked join. The invisible U+2063 keeps it distinct from user aliases.
const MARKER: &str = "\u{2063}using";

/// Returns whether an item of FROM has a join with USING or NATURAL.
pub fn has_shared_columns(from: &TableWithJoins) -> bool {
    let is_shared = |join: &Join| matches!(constraint(join), Some(JoinConstraint::Using(_) | JoinConstraint::Natural));
    from.joins.iter().any(is_shared) || tables_of(from).filter_map(nested_join).any(has_shared_columns)
}

/// Marks an item of FROM, if it has shared columns.
pub fn mark(from: TableWithJoins) -> TableWithJoins {
    if !has_shared_columns(&from) {
        return from;
    }
    let relation = TableFactor::NestedJoin { table_with_joins: Box::new(from), alias: Some(table_alias(MARKER)) };
    TableWithJoins { relation, joins: Vec::new() }
}

/// Plans the joins that [`mark`] has marked.
#[derive(Debug)]
pub struct SharedColumnsFirst;

impl RelationPlanner for SharedColumnsFirst {
    fn plan_relation(&self, table: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        let from = match table {
            TableFactor::NestedJoin { table_with_joins, alias: Some(alias) } if alias.name.value == MARKER => {
                table_with_joins
            }
            other => return Ok(RelationPlanning::Original(Box::new(other))),
        };
        let joined = context.plan(TableFactor::NestedJoin { table_with_joins: from.clone(), alias: None })?;
        let columns = ordered_columns(&from.relation, &from.joins, &joined).into_iter().map(Expr::Column).collect();
        let ordered = LogicalPlan::Projection(Projection::try_new(columns, Arc::new(joined))?);
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(ordered, None))))
    }
}

/// Returns all columns of `plan`, which joins `first` with `joins`. Both sides of a shared column are adjacent.
fn ordered_columns(first: &TableFactor, joins: &[Join], plan: &LogicalPlan) -> Vec<Column> {
    let Some((last, earlier)) = joins.split_last() else {
        return match nested_join(first) {
            Some(nested) => ordered_columns(&nested.relation, &nested.joins, plan),
            None => plan.schema().columns(),
        };
    };
    let LogicalPlan::Join(join) = plan else { return plan.schema().columns() };
    if !matches!(join.join_type, JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full) {
        return plan.schema().columns();
    }
    let mut columns = ordered_columns(first, earlier, &join.left);
    columns.extend(ordered_columns(&last.relation, &[], &join.right));
    if join.join_constraint == Planned::Using {
        let keys = join.on.iter().filter_map(|(left, _)| left.try_as_col());
        let mut shared: Vec<&str> = keys.map(|column| column.name.as_str()).collect();
        if matches!(constraint(last), Some(JoinConstraint::Natural)) {
            shared.sort_by_key(|name| columns.iter().position(|column| column.name == *name));
        }
        columns.sort_by_key(|column| shared.iter().position(|name| column.name == *name).unwrap_or(usize::MAX));
    }
    columns
}

fn nested_join(table: &TableFactor) -> Option<&TableWithJoins> {
    match table {
        TableFactor::NestedJoin { table_with_joins, alias: None } => Some(table_with_joins.as_ref()),
        _ => None,
    }
}

fn constraint(join: &Join) -> Option<&JoinConstraint> {
    use JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
    match &join.join_operator {
        Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on) | FullOuter(on) => Some(on),
        _ => None,
    }
}

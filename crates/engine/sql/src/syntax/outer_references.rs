//! Finds and redirects the references of a subquery to the queries around it.
//!
//! A reference has only a column name, and means the innermost query that has this column. DataFusion's own list of a
//! subquery's references omits those of nested subqueries, and includes those that a `LATERAL` join resolves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, ExprSchema, Result};
use datafusion::logical_expr::{Expr, Join, LogicalPlan, Subquery};

use crate::analysis::map_named_expressions;
use crate::walk::{PlanWalk, Walk};

/// Returns the subquery that `expr` evaluates.
pub fn subquery_of(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(test) => Some(&test.subquery),
        Expr::InSubquery(test) => Some(&test.subquery),
        Expr::SetComparison(test) => Some(&test.subquery),
        _ => None,
    }
}

/// Returns whether the right side of `join` may refer to its left side.
pub fn is_lateral(join: &Join) -> bool {
    match join.right.as_ref() {
        LogicalPlan::SubqueryAlias(right) => matches!(right.input.as_ref(), LogicalPlan::Subquery(_)),
        right => matches!(right, LogicalPlan::Subquery(_)),
    }
}

/// Returns the columns of enclosing queries that `plan` refers to, at any depth.
pub fn outer_columns(plan: &LogicalPlan) -> Result<BTreeSet<Column>> {
    let mut columns = BTreeSet::new();
    plan.apply_exprs(|expr| {
        expr.apply(|part| {
            if let Expr::OuterReferenceColumn(_, column) = part {
                columns.insert(column.clone());
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    columns.extend(nested_outer_columns(plan)?);
    let inputs = match plan {
        LogicalPlan::Join(join) if is_lateral(join) => vec![join.left.as_ref()],
        _ => plan.inputs(),
    };
    for input in inputs {
        columns.extend(outer_columns(input)?);
    }
    Ok(columns)
}

/// Returns the columns that the subqueries of one node refer to, and that this node does not supply.
pub fn nested_outer_columns(node: &LogicalPlan) -> Result<BTreeSet<Column>> {
    let mut columns = BTreeSet::new();
    node.apply_exprs(|expr| {
        expr.apply(|part| {
            if let Some(subquery) = subquery_of(part) {
                columns.extend(outer_columns(&subquery.subquery)?);
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    columns.retain(|column| !is_in_scope(node, column));
    if let LogicalPlan::Join(join) = node
        && is_lateral(join)
    {
        let left = join.left.schema();
        columns.extend(outer_columns(&join.right)?.into_iter().filter(|column| !left.has_column(column)));
    }
    Ok(columns)
}

/// Returns whether `node` supplies `column` to the subqueries in its expressions.
fn is_in_scope(node: &LogicalPlan, column: &Column) -> bool {
    // ORDER BY also sees the columns that are not selected.
    if let LogicalPlan::Sort(sort) = node
        && let LogicalPlan::Projection(select) = sort.input.as_ref()
        && select.input.schema().has_column(column)
    {
        return true;
    }
    node.inputs().iter().any(|input| input.schema().has_column(column))
}

/// Makes the references of `plan` to each key of `targets` refer to its value instead.
pub fn redirect(plan: LogicalPlan, targets: &BTreeMap<Column, Column>) -> Result<LogicalPlan> {
    let node = map_named_expressions(redirect_nested(plan, targets)?, |expr| {
        expr.transform_up(|part| {
            if let Expr::OuterReferenceColumn(field, column) = &part
                && let Some(target) = targets.get(column)
            {
                return Ok(Transformed::yes(Expr::OuterReferenceColumn(Arc::clone(field), target.clone())));
            }
            Ok(Transformed::no(part))
        })
    })?;
    match node.data {
        LogicalPlan::Join(mut join) if is_lateral(&join) => {
            join.right = Arc::new(redirect_lateral(&join, targets)?);
            join.left = Arc::new(redirect(Arc::unwrap_or_clone(join.left), targets)?);
            Ok(LogicalPlan::Join(join))
        }
        other => other.map_children(|input| redirect(input, targets).map(Transformed::yes)).data(),
    }
}

/// Applies [`redirect`] to the subqueries in the expressions of one node.
pub fn redirect_nested(node: LogicalPlan, targets: &BTreeMap<Column, Column>) -> Result<LogicalPlan> {
    let mut visible = targets.clone();
    visible.retain(|column, _| !is_in_scope(&node, column));
    node.map_subplans(|subquery| redirect(subquery, &visible).map(Transformed::yes)).data()
}

/// Returns the right side of a `LATERAL` join after [`redirect`].
pub fn redirect_lateral(join: &Join, targets: &BTreeMap<Column, Column>) -> Result<LogicalPlan> {
    let mut visible = targets.clone();
    visible.retain(|column, _| !join.left.schema().has_column(column));
    redirect(join.right.as_ref().clone(), &visible)
}

/// Returns an expression over `input` as a subquery has to write it.
pub fn as_outer_value(expr: Expr, input: &DFSchema) -> Result<Expr> {
    let replaced = expr.transform_up(|part| match part {
        Expr::Column(column) => {
            let field = Arc::clone(input.field_from_column(&column)?);
            Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
        }
        other => Ok(Transformed::no(other)),
    });
    replaced.data()
}

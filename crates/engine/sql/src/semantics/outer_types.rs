//! Propagates changed column types into correlated subqueries.
//!
//! An outer reference records the type that the column had when the statement was first planned. A later rewrite may
//! change that type, as for the sum of a date and an interval. The reference must then be updated, or the subquery
//! would compare mismatched types.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::{Expr, Join, LogicalPlan, Subquery, SubqueryAlias};

use crate::walk::{PlanWalk, Walk};

/// Updates the outer references in this node's subqueries to the types in `columns`.
pub fn refresh(plan: LogicalPlan, columns: &DFSchema) -> Result<Transformed<LogicalPlan>> {
    let refreshed = match plan {
        LogicalPlan::Join(join) => refresh_lateral(join)?.update_data(LogicalPlan::Join),
        other => Transformed::no(other),
    };
    refreshed.transform_data(|plan| refresh_expressions(plan, columns))
}

/// Updates the right side of `join`, if it is `LATERAL`, to the types of the left side.
fn refresh_lateral(join: Join) -> Result<Transformed<Join>> {
    let LogicalPlan::SubqueryAlias(right) = join.right.as_ref() else { return Ok(Transformed::no(join)) };
    let LogicalPlan::Subquery(subquery) = right.input.as_ref() else { return Ok(Transformed::no(join)) };
    let refreshed = refresh_subquery(subquery.clone(), join.left.schema())?;
    if !refreshed.transformed {
        return Ok(Transformed::no(join));
    }
    let right = SubqueryAlias::try_new(Arc::new(LogicalPlan::Subquery(refreshed.data)), right.alias.clone())?;
    Ok(Transformed::yes(Join { right: Arc::new(LogicalPlan::SubqueryAlias(right)), ..join }))
}

fn refresh_expressions(plan: LogicalPlan, columns: &DFSchema) -> Result<Transformed<LogicalPlan>> {
    plan.map_exprs(|expr| {
        expr.transform_up(|expr| {
            let (subquery, wrap): (Subquery, Box<dyn FnOnce(Subquery) -> Expr>) = match expr {
                Expr::ScalarSubquery(subquery) => (subquery, Box::new(Expr::ScalarSubquery)),
                Expr::Exists(Exists { subquery, negated }) => {
                    (subquery, Box::new(move |subquery| Expr::Exists(Exists { subquery, negated })))
                }
                Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
                    (subquery, Box::new(move |subquery| Expr::InSubquery(InSubquery { expr, subquery, negated })))
                }
                other => return Ok(Transformed::no(other)),
            };
            Ok(refresh_subquery(subquery, columns)?.update_data(wrap))
        })
    })
}

fn refresh_subquery(subquery: Subquery, columns: &DFSchema) -> Result<Transformed<Subquery>> {
    if subquery.outer_ref_columns.is_empty() {
        return Ok(Transformed::no(subquery));
    }
    let refreshed = subquery.subquery.as_ref().clone().transform_up_deep(|node| {
        let node = node.map_exprs(|expr| expr.transform_up(|expr| with_current_type(expr, columns)))?;
        if node.transformed { node.map_data(LogicalPlan::recompute_schema) } else { Ok(node) }
    })?;
    let outer = subquery.outer_ref_columns.into_iter().map(|column| Ok(with_current_type(column, columns)?.data));
    let outer_ref_columns = outer.collect::<Result<Vec<_>>>()?;
    let subquery = Subquery { subquery: Arc::new(refreshed.data), outer_ref_columns, ..subquery };
    Ok(Transformed::new_transformed(subquery, refreshed.transformed))
}

fn with_current_type(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::OuterReferenceColumn(field, column) = &expr else { return Ok(Transformed::no(expr)) };
    match columns.qualified_field_from_column(column) {
        Ok((_, current)) if current.data_type() != field.data_type() => {
            Ok(Transformed::yes(Expr::OuterReferenceColumn(Arc::clone(current), column.clone())))
        }
        _ => Ok(Transformed::no(expr)),
    }
}

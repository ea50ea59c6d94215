//! Columns of a query as its subqueries see them.
//!
//! A subquery keeps the type that a column outside had when the statement was planned. Where the column got another
//! since, as the sum of a date and an interval does, the subquery has to hear of it, or unlike types are compared.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::{Expr, LogicalPlan, Subquery};

/// Tells the subqueries of this node the types of its columns.
pub fn refresh(plan: LogicalPlan, columns: &DFSchema) -> Result<Transformed<LogicalPlan>> {
    plan.map_expressions(|expr| {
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
    let told = subquery.subquery.as_ref().clone().transform_up_with_subqueries(|node| {
        let node = node.map_expressions(|expr| expr.transform_up(|expr| typed(expr, columns)))?;
        if node.transformed { node.map_data(LogicalPlan::recompute_schema) } else { Ok(node) }
    })?;
    let outer = subquery.outer_ref_columns.into_iter().map(|column| Ok(typed(column, columns)?.data));
    let outer_ref_columns = outer.collect::<Result<Vec<_>>>()?;
    let subquery = Subquery { subquery: Arc::new(told.data), outer_ref_columns, ..subquery };
    Ok(Transformed::new_transformed(subquery, told.transformed))
}

fn typed(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::OuterReferenceColumn(field, column) = &expr else { return Ok(Transformed::no(expr)) };
    match columns.qualified_field_from_column(column) {
        Ok((_, now)) if now.data_type() != field.data_type() => {
            Ok(Transformed::yes(Expr::OuterReferenceColumn(Arc::clone(now), column.clone())))
        }
        _ => Ok(Transformed::no(expr)),
    }
}

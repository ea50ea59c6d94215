//! Supports aggregate subqueries that are correlated by an expression, as in `WHERE b.utc::date = a.utc::date`.
//!
//! DataFusion 55 decorrelates such a subquery into a join with a grouped aggregate. For a cast, it groups by the uncast
//! column, which yields several rows per date, and it rejects other expressions. The expression is therefore projected
//! as a column first.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{BinaryExpr, Expr, Filter, LogicalPlan, LogicalPlanBuilder, Operator, ident};

/// Rewrites the correlated filters below an aggregate. Runs after type coercion, which may add casts.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(plan, LogicalPlan::Aggregate(_)) {
        return Ok(Transformed::no(plan));
    }
    let mut count = 0;
    plan.transform_up(|node| match &node {
        LogicalPlan::Filter(filter) if filter.predicate.contains_outer() => {
            Ok(with_key_columns(filter, &mut count)?.map_or(Transformed::no(node), Transformed::yes))
        }
        _ => Ok(Transformed::no(node)),
    })
}

/// Projects the computed keys of the filter's correlated equalities as columns. Returns `None` if there is no such key.
/// `count` numbers the new columns.
fn with_key_columns(filter: &Filter, count: &mut usize) -> Result<Option<LogicalPlan>> {
    let is_outer = |side: &Expr| side.contains_outer() && !side.any_column_refs();
    let is_computed =
        |side: &Expr| !matches!(side, Expr::Column(_)) && side.any_column_refs() && !side.contains_outer();
    let (mut conditions, mut keys) = (split_conjunction_owned(filter.predicate.clone()), Vec::new());
    for condition in &mut conditions {
        let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = condition else { continue };
        let (inner, outer) = if is_outer(left) { (right, left) } else { (left, right) };
        if is_computed(inner) && is_outer(outer) {
            *count += 1;
            let name = format!("__correlated_key_{count}");
            keys.push(std::mem::replace(inner.as_mut(), ident(&name)).alias(name));
        }
    }
    let Some(predicate) = conjunction(conditions).filter(|_| !keys.is_empty()) else { return Ok(None) };
    let columns = || filter.input.schema().columns().into_iter().map(Expr::Column);
    let with_keys = LogicalPlanBuilder::from(Arc::clone(&filter.input)).project(columns().chain(keys))?;
    with_keys.filter(predicate)?.project(columns())?.build().map(Some)
}

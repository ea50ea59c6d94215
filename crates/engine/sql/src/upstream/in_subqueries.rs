//! Implements three-valued logic for `x IN (SELECT …)` inside a larger condition.
//!
//! As a top-level condition, DataFusion 55 evaluates it correctly, except for some forms of NOT IN. Under OR or NOT it
//! becomes a mark join, whose mark is false where SQL requires NULL (datafusion#21309). `x NOT IN (…) OR y` then
//! returns extra rows. This module computes the NULL case explicitly: the result is NULL if no value matches, and
//! either the subquery returns a NULL, or `x` is NULL and the subquery is not empty.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, lit, when,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::joins::HashJoinExec;
use overlay_functions::opaque::opaque;

use crate::walk::Walk;

/// Rewrites the `IN` subqueries in the predicate of a filter.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
    let columns = Arc::clone(filter.input.schema());
    let mut is_changed = false;
    let conditions = split_conjunction_owned(filter.predicate).into_iter().map(|condition| {
        let condition = push_down_not(condition);
        if matches!(&condition, Expr::InSubquery(test) if is_supported_at_top_level(test)) {
            return Ok(condition);
        }
        let rewritten = expand_condition(condition, &columns)?;
        is_changed |= rewritten.transformed;
        Ok(rewritten.data)
    });
    let conditions = conditions.collect::<Result<Vec<_>>>()?;
    filter.predicate = conjunction(conditions).unwrap_or_else(|| lit(true));
    Ok(Transformed::new_transformed(LogicalPlan::Filter(filter), is_changed))
}

/// Makes the join of a NOT IN read its subquery as one stream. Otherwise, the last stream to finish may miss that
/// another has just found a NULL (datafusion#25076).
pub fn probe_in_one_stream(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let merge = |plan: Arc<dyn ExecutionPlan>| match plan.downcast_ref::<HashJoinExec>() {
        Some(join) if join.null_aware && join.right().properties().partitioning.partition_count() > 1 => {
            let values = Arc::new(CoalescePartitionsExec::new(Arc::clone(join.right())));
            let inputs = vec![Arc::clone(join.left()), values];
            replace_children_if_necessary(plan, inputs).map(Transformed::yes)
        }
        _ => Ok(Transformed::no(plan)),
    };
    Ok(plan.transform_up(merge)?.data)
}

/// Rewrites `NOT (x IN (…))` as `x NOT IN (…)`.
fn push_down_not(condition: Expr) -> Expr {
    let Expr::Not(inner) = condition else { return condition };
    match *inner {
        Expr::InSubquery(test) => Expr::InSubquery(InSubquery { negated: !test.negated, ..test }),
        other => Expr::Not(Box::new(other)),
    }
}

/// Returns whether DataFusion evaluates `test` correctly as a top-level condition. For NOT IN, the subquery must be
/// uncorrelated, and the value must be a column: DataFusion overlooks a NULL that is computed (datafusion#25024).
fn is_supported_at_top_level(test: &InSubquery) -> bool {
    let value = if let Expr::Cast(cast) = test.expr.as_ref() { &cast.expr } else { &test.expr };
    !test.negated || (test.subquery.outer_ref_columns.is_empty() && matches!(**value, Expr::Column(_)))
}

fn expand_condition(condition: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
            let left = expand_condition(*left, columns)?;
            let right = expand_condition(*right, columns)?;
            let is_changed = left.transformed || right.transformed;
            let combined = BinaryExpr::new(Box::new(left.data), op, Box::new(right.data));
            Ok(Transformed::new_transformed(Expr::BinaryExpr(combined), is_changed))
        }
        // A filter treats NULL like false, as long as the test is not negated.
        Expr::InSubquery(InSubquery { negated: false, .. }) => Ok(Transformed::no(condition)),
        other => other.transform_up(|expr| match expr {
            Expr::InSubquery(test) => {
                let may_be_null = may_be_null(&test, columns)?;
                // An enclosing negation could produce a correlated NOT IN, which no join can evaluate.
                let is_correlated = !test.subquery.outer_ref_columns.is_empty();
                match may_be_null || test.negated || is_correlated {
                    true => as_case_expression(test, may_be_null).map(Transformed::yes),
                    false => Ok(Transformed::no(Expr::InSubquery(test))),
                }
            }
            other => Ok(Transformed::no(other)),
        }),
    }
}

fn may_be_null(test: &InSubquery, columns: &DFSchema) -> Result<bool> {
    let values = test.subquery.subquery.schema();
    Ok(test.expr.nullable(columns)? || values.fields().iter().any(|field| field.is_nullable()))
}

/// Builds a CASE expression that tests for a matching value and, if `may_be_null`, for NULLs.
fn as_case_expression(test: InSubquery, may_be_null: bool) -> Result<Expr> {
    let InSubquery { expr, subquery, negated } = test;
    let exists = |plan: LogicalPlan| -> Result<Expr> {
        // An uncorrelated EXISTS joins each outer row with every row of the subquery, so limit the subquery to one row.
        let plan = match subquery.outer_ref_columns.is_empty() {
            true => LogicalPlanBuilder::from(plan).limit(0, Some(1))?.build()?,
            false => plan,
        };
        let subquery = Subquery { subquery: Arc::new(plan), ..subquery.clone() };
        Ok(Expr::Exists(Exists { subquery, negated: false }))
    };
    let values = Arc::clone(&subquery.subquery);
    let is_in = Expr::InSubquery(InSubquery { expr: expr.clone(), subquery: subquery.clone(), negated: false });
    let mut cases = when(is_in, lit(!negated));
    if may_be_null {
        let value = values.schema().columns().into_iter().next().map_or_else(|| lit(true), Expr::Column);
        let nulls = LogicalPlanBuilder::from(Arc::clone(&values)).filter(value.is_null())?.build()?;
        let is_unknown = exists(nulls)?.or(expr.is_null().and(exists(values.as_ref().clone())?));
        cases = cases.when(is_unknown, lit(ScalarValue::Boolean(None)));
    }
    // Hide the CASE, or the optimizer would simplify it back to the original condition.
    Ok(opaque(cases.otherwise(lit(negated))?, []))
}

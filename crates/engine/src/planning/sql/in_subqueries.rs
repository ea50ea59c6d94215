//! `x IN (SELECT …)` inside a larger condition, where it may be neither true nor false.
//!
//! As a condition of its own DataFusion 55 answers it right, but for some forms of NOT IN. Beside an OR or below a NOT
//! it becomes a join that marks rows, and the mark says false where SQL says NULL (datafusion#21309): `x NOT IN (…) OR
//! y` then takes rows that it should not. So NULL is worked out there: it is the answer if no value is equal and either
//! a value of the subquery is NULL, or `x` is and there are any.
//!
//! Where the value had to be cast to the type of `x`, it has the name of the column that it is made of, and a subquery
//! that names this column outside as well cannot be planned. So it gets a name of its own.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, lit, when,
};

use crate::functions::opaque::opaque;

/// Writes out such conditions of a filter.
pub fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
    let columns = Arc::clone(filter.input.schema());
    let mut is_changed = false;
    let conditions = split_conjunction_owned(filter.predicate).into_iter().map(|condition| {
        let condition = turned(condition);
        if matches!(&condition, Expr::InSubquery(question) if is_answered_right(question)) {
            return Ok(condition);
        }
        let written = write_out(condition, &columns)?;
        is_changed |= written.transformed;
        Ok(written.data)
    });
    let conditions = conditions.collect::<Result<Vec<_>>>()?;
    filter.predicate = conjunction(conditions).unwrap_or_else(|| lit(true));
    Ok(Transformed::new_transformed(LogicalPlan::Filter(filter), is_changed))
}

/// Names the value of a subquery that looks outside after the cast that it is. To run when operands have their types.
pub fn name_value(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::InSubquery(mut question) = expr else { return Ok(Transformed::no(expr)) };
    let cast = match question.subquery.subquery.as_ref() {
        LogicalPlan::Projection(projection) if !question.subquery.outer_ref_columns.is_empty() => {
            projection.expr.first().filter(|value| matches!(value, Expr::Cast(_))).cloned().zip(Some(&projection.input))
        }
        _ => None,
    };
    let Some((value, input)) = cast else { return Ok(Transformed::no(Expr::InSubquery(question))) };
    let name = value.to_string();
    let plan = LogicalPlanBuilder::from(Arc::clone(input)).project([value.alias(name)])?.build()?;
    question.subquery.subquery = Arc::new(plan);
    Ok(Transformed::yes(Expr::InSubquery(question)))
}

/// `NOT (x IN (…))` as `x NOT IN (…)`.
fn turned(condition: Expr) -> Expr {
    match condition {
        Expr::Not(inner) => match *inner {
            Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
                Expr::InSubquery(InSubquery { expr, subquery, negated: !negated })
            }
            other => Expr::Not(Box::new(other)),
        },
        other => other,
    }
}

/// Whether it is as a condition of its own. NOT IN is so over a column and a subquery that does not look outside.
fn is_answered_right(question: &InSubquery) -> bool {
    !question.negated || (question.subquery.outer_ref_columns.is_empty() && question.expr.any_column_refs())
}

fn write_out(condition: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
            let (left, right) = (write_out(*left, columns)?, write_out(*right, columns)?);
            let is_changed = left.transformed || right.transformed;
            let both = BinaryExpr::new(Box::new(left.data), op, Box::new(right.data));
            Ok(Transformed::new_transformed(Expr::BinaryExpr(both), is_changed))
        }
        // To a filter NULL is as good as false, as long as nothing turns it around.
        Expr::InSubquery(InSubquery { negated: false, .. }) => Ok(Transformed::no(condition)),
        other => other.transform_up(|expr| match expr {
            Expr::InSubquery(question) => {
                let may_be_null = may_be_null(&question, columns)?;
                // What stands around it may be turned around, and then NOT IN looks outside, which no join can.
                let looks_outside = !question.subquery.outer_ref_columns.is_empty();
                match may_be_null || question.negated || looks_outside {
                    true => by_cases(question, may_be_null).map(Transformed::yes),
                    false => Ok(Transformed::no(Expr::InSubquery(question))),
                }
            }
            other => Ok(Transformed::no(other)),
        }),
    }
}

fn may_be_null(question: &InSubquery, columns: &DFSchema) -> Result<bool> {
    let values = question.subquery.subquery.schema();
    Ok(question.expr.nullable(columns)? || values.fields().iter().any(|field| field.is_nullable()))
}

/// The answer worked out from whether there is an equal value, and from the NULLs where there may be any.
fn by_cases(question: InSubquery, may_be_null: bool) -> Result<Expr> {
    let InSubquery { expr, subquery, negated } = question;
    let exists = |plan: LogicalPlan| -> Result<Expr> {
        // Every row is compared with all that there are, and one is enough.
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
    // Else it is simplified into the condition that it stands for.
    Ok(opaque(cases.otherwise(lit(negated))?, []))
}

//! Implements comparisons with `ANY`, `SOME` and `ALL`, with PostgreSQL's handling of NULL.
//!
//! Over an array, DataFusion 55 calls array functions, which are not allowed here and ignore NULL elements. An array
//! literal is therefore expanded to `IN` or to single comparisons, which can also prune partitions.
//!
//! Over a subquery, DataFusion compares every row with every value, and only in WHERE and HAVING. An uncorrelated
//! subquery is therefore reduced to scalar subqueries. So are `IN`, `EXISTS` and correlated comparisons where DataFusion
//! cannot join them.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result, ScalarValue};
use datafusion::functions_aggregate::expr_fn::{bool_or, count, max, min};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison, SetQuantifier};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Expr, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, binary_expr, lit, scalar_subquery,
};
use datafusion::sql::sqlparser::ast::{self, ArrayElemTypeDef, BinaryOperator, Value};

use super::outer_references::{as_outer_value, outer_columns, subquery_of};
use super::subqueries::combine_balanced;
use crate::analysis::map_named_expressions;
use crate::ast_walk;
use crate::parameter_types::ARRAY_SUFFIX;
use crate::rejection::SqlRejection;
use crate::upstream::correlation;
use crate::walk::{Walk, any_expr};

/// Returns how many copies of an operand of `expr` the rewrites in this module make, at most.
pub fn operand_copy_count(expr: &ast::Expr) -> u64 {
    match split_comparison(expr) {
        Some((_, _, ast::Expr::Subquery(_), _)) => 4,
        Some((_, op, array, is_any)) if !is_membership(op, is_any) => {
            array_elements(array).map_or(1, |elements| elements.len().max(1) as u64)
        }
        _ => 1,
    }
}

/// Returns the left operand, the operator, the right operand, and whether the quantifier is ANY.
fn split_comparison(expr: &ast::Expr) -> Option<(&ast::Expr, &BinaryOperator, &ast::Expr, bool)> {
    match expr {
        ast::Expr::AnyOp { left, compare_op, right, .. } => Some((left, compare_op, right, true)),
        ast::Expr::AllOp { left, compare_op, right } => Some((left, compare_op, right, false)),
        _ => None,
    }
}

/// Tests for `= ANY` and `<> ALL`, which are `IN` and `NOT IN`.
fn is_membership(op: &BinaryOperator, is_any: bool) -> bool {
    *op == if is_any { BinaryOperator::Eq } else { BinaryOperator::NotEq }
}

/// Rewrites a comparison with an array, and a test for membership in a subquery.
pub fn rewrite(expr: &mut ast::Expr) -> Result<(), SqlRejection> {
    let Some((left, op, right, is_any)) = split_comparison(expr) else { return Ok(()) };
    let is_membership = is_membership(op, is_any);
    let negated = !is_any;
    let left = Box::new(ast::Expr::Nested(Box::new(left.clone())));
    if let ast::Expr::Subquery(subquery) = right {
        if is_membership {
            *expr = ast::Expr::InSubquery { expr: left, subquery: subquery.clone(), negated };
        }
        return Ok(());
    }
    let alternative = "use a subquery, ARRAY[a, b] or '{a,b}' of one dimension";
    let list =
        array_elements(right).ok_or_else(|| SqlRejection::unsupported("this operand of ANY or ALL", alternative))?;
    if is_membership && !list.is_empty() {
        *expr = ast::Expr::InList { expr: left, list, negated };
        return Ok(());
    }
    if list.len() > 1 && calls_random(&left) {
        return Err(SqlRejection::unsupported("random() before ANY or ALL", "compute the value in a subquery"));
    }
    let compare = |element| {
        let right = Box::new(ast::Expr::Nested(Box::new(element)));
        ast::Expr::BinaryOp { left: left.clone(), op: op.clone(), right }
    };
    let connective = if is_any { BinaryOperator::Or } else { BinaryOperator::And };
    let combined = combine_balanced(list.into_iter().map(compare).collect(), &connective);
    *expr = combined.unwrap_or_else(|| ast::Expr::value(Value::Boolean(!is_any)));
    Ok(())
}

/// Returns whether `expr` has a different value each time that it is evaluated.
pub(super) fn calls_random(expr: &ast::Expr) -> bool {
    ast_walk::any_expr(expr, |expr| match expr {
        ast::Expr::Function(call) => ["random", "rand", "uuid"].contains(&&*call.name.to_string().to_lowercase()),
        _ => false,
    })
}

/// Returns the elements of an array literal. A NULL array compares like an array of one NULL.
pub(crate) fn array_elements(array: &ast::Expr) -> Option<Vec<ast::Expr>> {
    match array {
        ast::Expr::Nested(inner) => array_elements(inner),
        ast::Expr::Array(array) => Some(array.elem.clone()),
        ast::Expr::Value(value) => match &value.value {
            Value::Null => Some(vec![array.clone()]),
            Value::Placeholder(name) => {
                Some(vec![ast::Expr::value(Value::Placeholder(format!("{name}{ARRAY_SUFFIX}")))])
            }
            Value::SingleQuotedString(text) => Some(parse_array(text)?.into_iter().map(ast::Expr::value).collect()),
            _ => None,
        },
        ast::Expr::Cast { kind, expr, data_type, array: false, format: None } => {
            let ast::DataType::Array(ArrayElemTypeDef::SquareBracket(data_type, _)) = data_type else { return None };
            let cast = |element| ast::Expr::Cast {
                kind: kind.clone(),
                expr: Box::new(element),
                data_type: data_type.as_ref().clone(),
                array: false,
                format: None,
            };
            Some(array_elements(expr)?.into_iter().map(cast).collect())
        }
        _ => None,
    }
}

/// Parses PostgreSQL's text format for a one-dimensional array, such as `{a, "b c", NULL}`.
pub(crate) fn parse_array(text: &str) -> Option<Vec<Value>> {
    let mut rest = text.trim().strip_prefix('{')?.strip_suffix('}')?.trim();
    let mut values = Vec::new();
    while !rest.is_empty() {
        if !values.is_empty() {
            rest = rest.strip_prefix(',')?.trim_start();
        }
        if let Some(quoted) = rest.strip_prefix('"') {
            let mut value = String::new();
            let mut chars = quoted.chars();
            loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => value.push(chars.next()?),
                    other => value.push(other),
                }
            }
            values.push(Value::SingleQuotedString(value));
            rest = chars.as_str().trim_start();
        } else {
            let (value, after) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
            values.push(match value.trim_end() {
                value if value.is_empty() || value.contains(['{', '}', '"', '\\']) => return None,
                value if value.eq_ignore_ascii_case("null") => Value::Null,
                value => Value::SingleQuotedString(value.to_owned()),
            });
            rest = after;
        }
    }
    Some(values)
}

/// Reduces the ANY, ALL, IN and EXISTS subqueries of a plan node to scalar subqueries, unless they become semi joins.
pub fn lower(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !any_expr(&plan, |expr| subquery_of(expr).is_some())? {
        return Ok(Transformed::no(plan));
    }
    let input = merge_schema(&plan.inputs());
    map_named_expressions(plan.clone(), |expr| {
        expr.transform_up(|expr| {
            if !is_reducible(&plan, &expr)? {
                return Ok(Transformed::no(expr));
            }
            match expr {
                Expr::SetComparison(comparison) => compare_with_extremes(comparison).map(Transformed::yes),
                Expr::InSubquery(test) => lower_in_subquery(test, &input).map(Transformed::yes),
                Expr::Exists(test) => lower_exists(test).map(Transformed::yes),
                other => Ok(Transformed::no(other)),
            }
        })
    })
}

fn is_reducible(node: &LogicalPlan, expr: &Expr) -> Result<bool> {
    let Some(subquery) = subquery_of(expr) else { return Ok(false) };
    let is_correlated = !outer_columns(&subquery.subquery)?.is_empty();
    Ok(match (expr, node) {
        (Expr::ScalarSubquery(_), _) => false,
        (Expr::SetComparison(_), _) if !is_correlated => true,
        (_, LogicalPlan::Filter(_)) => is_correlated && !correlation::can_join(node, expr),
        (_, LogicalPlan::Join(_)) => is_correlated,
        (_, LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) | LogicalPlan::Sort(_)) => {
            true
        }
        _ => false,
    })
}

fn lower_exists(Exists { subquery, negated }: Exists) -> Result<Expr> {
    let is_correlated = !outer_columns(&subquery.subquery)?.is_empty();
    let rows = LogicalPlanBuilder::from(subquery.subquery);
    let count = row_count(if is_correlated { rows } else { rows.limit(0, Some(1))? })?;
    Ok(if negated { count.eq(lit(0_i64)) } else { count.gt(lit(0_i64)) })
}

/// Returns a scalar subquery that counts `rows`.
pub(super) fn row_count(rows: LogicalPlanBuilder) -> Result<Expr> {
    aggregate_subquery(rows.project([lit(true).alias("__value")])?.alias("__values")?, count(lit(1_i64)))
}

/// Rewrites a comparison to use the subquery's minimum and maximum. `x < ANY (values)` holds if it holds for either of
/// them, and `x < ALL (values)` if it holds for both.
fn compare_with_extremes(SetComparison { expr, subquery, op, quantifier }: SetComparison) -> Result<Expr> {
    let compare = |extreme: fn(Expr) -> Expr| -> Result<Expr> {
        Ok(binary_expr(
            expr.as_ref().clone(),
            op,
            aggregate_subquery(subquery_values(&subquery)?, extreme(value_column()))?,
        ))
    };
    let is_any = quantifier == SetQuantifier::Any;
    let outcome = match (op, is_any) {
        (Operator::Gt | Operator::GtEq, true) | (Operator::Lt | Operator::LtEq, false) => compare(min)?,
        (Operator::Lt | Operator::LtEq, true) | (Operator::Gt | Operator::GtEq, false) => compare(max)?,
        (Operator::NotEq, true) => compare(min)?.or(compare(max)?),
        (Operator::Eq, false) => compare(min)?.and(compare(max)?),
        _ => return Ok(Expr::SetComparison(SetComparison { expr, subquery, op, quantifier })),
    };
    Ok(if is_any { with_any_semantics(outcome, &subquery)? } else { !with_any_semantics(!outcome, &subquery)? })
}

/// Rewrites `x IN (values)` with a correlated scalar subquery, which DataFusion turns into a hash join.
fn lower_in_subquery(InSubquery { expr, subquery, negated }: InSubquery, input: &DFSchema) -> Result<Expr> {
    let outcome = if is_ungrouped_aggregate(&subquery.subquery) {
        // DataFusion cannot decorrelate a condition on an ungrouped aggregate.
        (*expr).eq(aggregate_subquery(subquery_values(&subquery)?, max(value_column()))?)
    } else {
        let outer = as_outer_value(expr.as_ref().clone(), input)?;
        let is_found =
            aggregate_subquery(subquery_values(&subquery)?.filter(value_column().eq(outer))?, max(value_column()))?
                .is_not_null();
        is_found.or(expr.is_null().and(null_boolean()))
    };
    let is_in = with_any_semantics(outcome, &subquery)?;
    Ok(if negated { !is_in } else { is_in })
}

/// Returns whether the plan is an ungrouped aggregate. `LogicalPlan::max_rows` is unsuitable here, because it reports
/// zero rows for a `SELECT` without `FROM`.
fn is_ungrouped_aggregate(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{Aggregate, Distinct, Filter, Limit, Projection, Sort, SubqueryAlias};
    match plan {
        Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        Projection(_) | SubqueryAlias(_) | Filter(_) | Sort(_) | Limit(_) | Distinct(_) => {
            plan.inputs().into_iter().all(is_ungrouped_aggregate)
        }
        _ => false,
    }
}

/// Applies the NULL rules of ANY to `outcome`, the result of comparing with the non-NULL values. False becomes NULL if
/// the subquery contains a NULL, and an empty subquery always yields false.
fn with_any_semantics(outcome: Expr, subquery: &Subquery) -> Result<Expr> {
    let has_null = aggregate_subquery(subquery_values(subquery)?, bool_or(value_column().is_null()))?;
    Ok(outcome.or(has_null.clone().and(null_boolean())).and(has_null.is_not_null()))
}

/// Renames the subquery's column to [`value_column`], which cannot collide with an outer column.
pub(super) fn subquery_values(subquery: &Subquery) -> Result<LogicalPlanBuilder> {
    let column = subquery.subquery.schema().columns().into_iter().take(1);
    let column = column.map(|column| Expr::Column(column).alias("__value"));
    LogicalPlanBuilder::from(Arc::clone(&subquery.subquery)).project(column)?.alias("__values")
}

pub(super) fn value_column() -> Expr {
    Expr::Column(Column::new(Some("__values"), "__value"))
}

pub(super) fn aggregate_subquery(values: LogicalPlanBuilder, aggregate: Expr) -> Result<Expr> {
    let aggregated = values.aggregate(Vec::<Expr>::new(), [aggregate])?;
    // DataFusion joins the column to the outer rows, which may have an aggregate of the same name.
    let mut selected = Vec::new();
    for column in aggregated.schema().columns() {
        let name = format!("__{}", column.name);
        selected.push(Expr::Column(column).alias(name));
    }
    Ok(scalar_subquery(Arc::new(aggregated.project(selected)?.build()?)))
}

fn null_boolean() -> Expr {
    lit(ScalarValue::Boolean(None))
}

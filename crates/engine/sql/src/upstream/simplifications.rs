//! Replaces expressions that DataFusion 55 would simplify incorrectly with equivalent ones that it leaves alone.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, LogicalPlan, Operator, case, lit, when};
use overlay_functions::opaque::opaque;

use crate::policy::is_regex;
use crate::semantics::session_time::literal_str;
use crate::walk::Walk;

/// Rewrites one expression. Runs before type coercion.
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let type_of = |expr: &Expr| expr.get_type(columns).unwrap_or(DataType::Null);
    let matches_all = |pattern: &Expr| literal_str(pattern) == Some(".*");
    match &mut expr {
        // This pattern would become IS NOT NULL, which is false for NULL (datafusion#24380).
        Expr::BinaryExpr(BinaryExpr { op, right, .. }) if is_regex(*op) && matches_all(right) => **right = lit(".?"),
        Expr::ScalarFunction(call) if call.name() == "regexp_like" && call.args.get(1).is_some_and(matches_all) => {
            call.args[1] = lit(".?");
        }
        // A decimal modulo 1 would become 0 (datafusion#25961).
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Modulo, right }) if type_of(left).is_decimal() => {
            let column = left.column_refs().into_iter().min().cloned().map(Expr::Column);
            **right = opaque(std::mem::take(right), column);
        }
        // A decimal times 0 would become that 0, which has another precision and scale than the product.
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Multiply, right })
            if type_of(left).is_decimal() || type_of(right).is_decimal() =>
        {
            let (factor, other) = if may_become_zero(right) { (right, left) } else { (left, right) };
            let column = other.column_refs().into_iter().min().cloned().map(Expr::Column);
            if column.is_none() || !may_become_zero(factor) {
                return Ok(Transformed::no(expr));
            }
            **factor = opaque(std::mem::take(factor), column);
        }
        // The result would be converted to the type of the tested value (datafusion#26498).
        Expr::ScalarFunction(call) if call.name() == "nvl2" && call.args.len() == 3 => {
            expr = when(call.args.remove(0).is_not_null(), call.args.remove(0)).otherwise(call.args.remove(0))?;
        }
        // A searched CASE would become AND and OR, which do not guard a division (datafusion#25143).
        Expr::Case(searched) if searched.expr.is_none() => {
            let mut results = searched.when_then_expr.iter().map(|(_, then)| then).chain(&searched.else_expr);
            if !results.any(|result| divides(result) && type_of(result) == DataType::Boolean) {
                return Ok(Transformed::no(expr));
            }
            searched.expr = Some(Box::new(lit(true)));
        }
        // A subquery without rows is NULL even if its column cannot be (datafusion#24516). CASE declares this.
        Expr::ScalarSubquery(scalar)
            if scalar.subquery.schema().fields().iter().all(|field| !field.is_nullable())
                && !always_has_row(&scalar.subquery) =>
        {
            expr = case(lit(true)).when(lit(true), expr).end()?;
        }
        _ => return Ok(Transformed::no(expr)),
    }
    Ok(Transformed::yes(expr))
}

/// Returns whether constant folding may turn `expr` into a literal 0.
fn may_become_zero(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) if value.data_type().is_numeric() => {
            matches!(value.cast_to(&DataType::Float64), Ok(ScalarValue::Float64(Some(0.0))))
        }
        Expr::Cast(Cast { expr, .. }) | Expr::Negative(expr) => may_become_zero(expr),
        Expr::BinaryExpr(_) | Expr::ScalarFunction(_) => !expr.any_column_refs() && !expr.contains_outer(),
        _ => false,
    }
}

fn divides(expr: &Expr) -> bool {
    let is_division =
        |part: &Expr| Ok(matches!(part, Expr::BinaryExpr(BinaryExpr { op: Operator::Divide | Operator::Modulo, .. })));
    expr.exists(is_division).unwrap_or(true)
}

fn always_has_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => always_has_row(&projection.input),
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::EmptyRelation(empty) => empty.produce_one_row,
        _ => false,
    }
}

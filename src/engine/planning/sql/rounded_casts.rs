//! A float becomes the nearest whole number, halves the even one, as in PostgreSQL and DuckDB. DataFusion 55 cuts off
//! what stands behind the point.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::functions::math::expr_fn::round;
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, TryCast};

use crate::engine::functions::canonical::Canonical;

/// Rounds what is cast.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let is_cut = |value: &Expr| {
        value.get_type(columns).is_ok_and(|data_type| data_type.is_floating()) && !Canonical::Whole.is_form_of(value)
    };
    let rounded = |value: Box<Expr>| {
        // In PostgreSQL `extract` is a `numeric`, whose halves are rounded away from zero.
        let value = if is_extracted(&value, columns) { round(vec![*value]) } else { *value };
        Box::new(Canonical::Whole.of(value))
    };
    Ok(match expr {
        Expr::Cast(Cast { expr, field }) if field.data_type().is_integer() && is_cut(&expr) => {
            Transformed::yes(Expr::Cast(Cast { expr: rounded(expr), field }))
        }
        Expr::TryCast(TryCast { expr, field }) if field.data_type().is_integer() && is_cut(&expr) => {
            Transformed::yes(Expr::TryCast(TryCast { expr: rounded(expr), field }))
        }
        other => Transformed::no(other),
    })
}

/// Returns whether the value is arithmetic on `extract`, integers and literals.
fn is_extracted(value: &Expr, columns: &DFSchema) -> bool {
    let is_exact = |operand: &Expr| match operand {
        Expr::Cast(cast) => cast.expr.get_type(columns).is_ok_and(|data_type| data_type.is_integer()),
        other => matches!(other, Expr::Literal(..)) || is_extracted(other, columns),
    };
    match value {
        Expr::ScalarFunction(call) => call.name() == "extract",
        Expr::BinaryExpr(BinaryExpr { left, right, .. }) => match is_extracted(left, columns) {
            true => is_exact(right),
            false => {
                is_extracted(right, columns) && matches!(**left, Expr::Literal(..) | Expr::Cast(_)) && is_exact(left)
            }
        },
        _ => false,
    }
}

//! Casts between numeric types round as in PostgreSQL.
//!
//! | From | To | PostgreSQL | DataFusion 55 |
//! |---|---|---|---|
//! | float | integer | nearest, ties to even | truncates |
//! | decimal | integer | nearest, ties away from zero | truncates |
//! | float | decimal | rounds the first 15 significant digits | multiplies in binary: 1.005 becomes 1.00 |
//! | decimal | float | nearest | divides in binary, which rounds twice |
//! | decimal | shorter decimal | nearest | drops the cast in a comparison with a constant |

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::functions::math::expr_fn::round;
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, TryCast, cast};
use overlay_functions::canonical::CanonicalForm;
use overlay_functions::opaque::opaque;

/// The largest scale at which DataFusion's cast to a float is correct. Up to this scale, the unscaled value of a
/// decimal below 9e9 is exact as a float, so only the division rounds.
const EXACT_DIVISION_SCALE_MAX: i8 = 6;

/// Rounds the operand of a numeric cast as PostgreSQL would.
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let (Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field })) = &mut expr else {
        return Ok(Transformed::no(expr));
    };
    let to = field.data_type();
    if let Ok(DataType::Decimal128(_, from) | DataType::Decimal256(_, from)) = value.get_type(columns)
        && matches!(to, DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) if *scale < from)
    {
        return Ok(Transformed::yes(opaque(expr, [])));
    }
    let prepare: fn(Expr) -> Expr = match value.get_type(columns) {
        Ok(from) if from.is_floating() && to.is_integer() && !CanonicalForm::Integer.is_applied_to(value) => {
            match derives_from_extract(value, columns) {
                // In PostgreSQL, `extract` returns a `numeric`, which rounds ties away from zero.
                true => |value| CanonicalForm::Integer.wrap(round(vec![value])),
                false => |value| CanonicalForm::Integer.wrap(value),
            }
        }
        Ok(from) if from.is_floating() && to.is_decimal() => |value| CanonicalForm::Digits.wrap(value),
        Ok(DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale)) if scale > 0 && to.is_integer() => {
            |value| round(vec![value])
        }
        Ok(DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale))
            if scale > EXACT_DIVISION_SCALE_MAX && to.is_floating() =>
        {
            |value| cast(value, DataType::Utf8)
        }
        _ => return Ok(Transformed::no(expr)),
    };
    **value = prepare(std::mem::take(value));
    Ok(Transformed::yes(expr))
}

/// Returns whether the value is arithmetic on `extract`, integers and literals.
fn derives_from_extract(value: &Expr, columns: &DFSchema) -> bool {
    let is_exact = |operand: &Expr| match operand {
        Expr::Cast(cast) => cast.expr.get_type(columns).is_ok_and(|data_type| data_type.is_integer()),
        other => matches!(other, Expr::Literal(..)) || derives_from_extract(other, columns),
    };
    match value {
        Expr::ScalarFunction(call) => call.name() == "extract",
        Expr::BinaryExpr(BinaryExpr { left, right, .. }) => match derives_from_extract(left, columns) {
            true => is_exact(right),
            false => {
                derives_from_extract(right, columns)
                    && matches!(**left, Expr::Literal(..) | Expr::Cast(_))
                    && is_exact(left)
            }
        },
        _ => false,
    }
}

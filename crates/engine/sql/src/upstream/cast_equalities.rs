//! Prevents the optimizer from inferring that `x` is constant from `CAST(x AS T) = constant`.
//!
//! DataFusion 55 makes this inference and then removes a sort by `x` (datafusion#25523), so `WHERE utc::date =
//! '2020-09-01' ORDER BY utc` returns rows in arbitrary order. A cast that can map different values to the same result
//! is therefore hidden from the optimizer. For an injective cast, the inference is valid.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, TryCast};
use overlay_functions::opaque::opaque;

/// Moves the constant of a comparison to the right side.
///
/// DataFusion 55 does this too, but only for literals, and misses constants that are folded later, such as a date cast
/// from a string. When it then simplifies `day >= '…' AND '…' < day`, it keeps the wrong one of the two conditions
/// (datafusion#24763).
pub fn move_constant_right(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = expr else { return Ok(Transformed::no(expr)) };
    let should_swap = op.supports_propagation() && !left.any_column_refs() && right.any_column_refs();
    Ok(match op.swap().filter(|_| should_swap) {
        Some(op) => Transformed::yes(Expr::BinaryExpr(BinaryExpr { left: right, op, right: left })),
        None => Transformed::no(Expr::BinaryExpr(BinaryExpr { left, op, right })),
    })
}

/// Hides a non-injective cast that is compared with a constant.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::Eq | Operator::IsNotDistinctFrom), right }) = expr
    else {
        return Ok(Transformed::no(expr));
    };
    let is_cast = |side: &Expr| matches!(side, Expr::Cast(_) | Expr::TryCast(_)) && side.any_column_refs();
    // An outer reference does not count as a column in a subquery, but it is not a constant either.
    let is_constant = |side: &Expr| !side.any_column_refs() && !side.contains_outer();
    let (value, constant) = match (is_cast(&left), is_cast(&right)) {
        (true, false) if is_constant(&right) => (*left, *right),
        (false, true) if is_constant(&left) => (*right, *left),
        _ => return Ok(Transformed::no(Expr::BinaryExpr(BinaryExpr { left, op, right }))),
    };
    if is_injective(&value, columns)? {
        return Ok(Transformed::no(Expr::BinaryExpr(BinaryExpr::new(Box::new(value), op, Box::new(constant)))));
    }
    let hidden = BinaryExpr::new(Box::new(opaque(value, [])), op, Box::new(constant));
    Ok(Transformed::yes(Expr::BinaryExpr(hidden)))
}

/// Returns whether the cast maps different values to different results.
fn is_injective(expr: &Expr, columns: &DFSchema) -> Result<bool> {
    let (Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })) = expr else { return Ok(false) };
    let from = expr.get_type(columns)?;
    let to = field.data_type();
    let values = match &from {
        DataType::Dictionary(_, values) => values.as_ref(),
        plain => plain,
    };
    Ok(match (values, to) {
        (from, to) if from.is_string() && to.is_string() => true,
        (from, to) if from.is_integer() && to.is_integer() => from.primitive_width() <= to.primitive_width(),
        (from, DataType::Float64) if from.is_integer() => from.primitive_width() < Some(8),
        (from, to) if from.is_integer() => to.is_decimal(),
        (DataType::Float32, DataType::Float64) | (DataType::Date32, DataType::Timestamp(..)) => true,
        (DataType::Timestamp(from, _), DataType::Timestamp(to, _)) => from <= to,
        _ => false,
    })
}

//! `CAST(x AS T) = constant`, without the conclusion that `x` is constant.
//!
//! DataFusion 55 draws it, and then leaves out a sort by `x` (datafusion#25523): `WHERE utc::date = '2020-09-01' ORDER
//! BY utc` comes in any order. A cast that makes different values equal is hidden from the optimizer. Where it keeps them
//! apart the conclusion holds.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, TryCast};

use crate::functions::opaque::opaque;

/// Puts the constant of a comparison on its right. DataFusion 55 does so itself, but too early for a constant that it
/// still has to compute, as a day from its text; and of `day >= '…' AND '…' < day` it then keeps the wrong half
/// (datafusion#24763).
pub fn to_the_right(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = expr else { return Ok(Transformed::no(expr)) };
    let is_turned = op.supports_propagation() && !left.any_column_refs() && right.any_column_refs();
    Ok(match op.swap().filter(|_| is_turned) {
        Some(op) => Transformed::yes(Expr::BinaryExpr(BinaryExpr { left: right, op, right: left })),
        None => Transformed::no(Expr::BinaryExpr(BinaryExpr { left, op, right })),
    })
}

/// Writes out such a comparison.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::Eq | Operator::IsNotDistinctFrom), right }) = expr
    else {
        return Ok(Transformed::no(expr));
    };
    let is_cast = |side: &Expr| matches!(side, Expr::Cast(_) | Expr::TryCast(_)) && side.any_column_refs();
    // A column of the query outside is none to its subquery, and yet no constant.
    let is_constant = |side: &Expr| !side.any_column_refs() && !side.contains_outer();
    let (value, constant) = match (is_cast(&left), is_cast(&right)) {
        (true, false) if is_constant(&right) => (*left, *right),
        (false, true) if is_constant(&left) => (*right, *left),
        _ => return Ok(Transformed::no(Expr::BinaryExpr(BinaryExpr { left, op, right }))),
    };
    if keeps_apart(&value, columns)? {
        return Ok(Transformed::no(Expr::BinaryExpr(BinaryExpr::new(Box::new(value), op, Box::new(constant)))));
    }
    let hidden = BinaryExpr::new(Box::new(opaque(value, [])), op, Box::new(constant));
    Ok(Transformed::yes(Expr::BinaryExpr(hidden)))
}

/// Whether different values stay different in this cast.
fn keeps_apart(expr: &Expr, columns: &DFSchema) -> Result<bool> {
    let (Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })) = expr else { return Ok(false) };
    let (from, to) = (expr.get_type(columns)?, field.data_type());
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

//! Computes with 32-bit floats as `double precision`, and with unsigned integers as `bigint`.
//!
//! A result should not depend on how compactly a column is stored. DataFusion 55 computes in the operand's type, so the
//! product of a `Float32` and an integer has seven digits. It combines a `UInt64` with a signed integer as a decimal, so
//! their quotient keeps its fraction.

use arrow::datatypes::DataType::{Float32, Float64, Int64, UInt64};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr, ExprSchemable, cast};
use datafusion::sql::sqlparser::ast::BinaryOperator;

/// The functions and aggregates that return one of their arguments, or its exact absolute value.
const EXACT_FUNCTIONS: [&str; 19] = [
    "abs",
    "any_value",
    "arg_max",
    "arg_min",
    "coalesce",
    "first",
    "first_value",
    "greatest",
    "last",
    "last_value",
    "least",
    "max",
    "min",
    "nth_value",
    "nullif",
    "nvl",
    "opaque",
    "single_row",
    crate::upstream::cast_labels::NAME,
];

/// Widens the operands of arithmetic while the statement is planned, because the planner checks operand types itself.
#[derive(Debug)]
pub struct WideOperands;

impl ExprPlanner for WideOperands {
    fn plan_binary_op(&self, expr: RawBinaryExpr, columns: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::{BitwiseAnd, BitwiseOr, Divide, Minus, Modulo, Multiply, Plus};
        let (Plus | Minus | Multiply | Divide | Modulo | BitwiseAnd | BitwiseOr, Ok(left_type), Ok(right_type)) =
            (&expr.op, expr.left.get_type(columns), expr.right.get_type(columns))
        else {
            return Ok(PlannerResult::Original(expr));
        };
        let RawBinaryExpr { op, left, right } = expr;
        // The remainder of a hash fits, even if the hash does not.
        if op == Modulo && left_type == UInt64 && right_type.is_signed_integer() {
            return Ok(PlannerResult::Planned(cast(left % right, Int64)));
        }
        let are_integers = left_type.is_integer() && right_type.is_integer();
        let widen = |operand, data_type| match data_type {
            Float32 => cast(operand, Float64),
            UInt64 if are_integers => cast(operand, Int64),
            _ => operand,
        };
        Ok(PlannerResult::Original(RawBinaryExpr { op, left: widen(left, left_type), right: widen(right, right_type) }))
    }
}

/// Widens the arguments of a call that would round its result to 32 bits.
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let is_narrow = |expr: &Expr| expr.get_type(columns).is_ok_and(|data_type| data_type == Float32);
    let is_rounded = |name: &str| !EXACT_FUNCTIONS.contains(&name) && is_narrow(&expr);
    let is_rounded = match &expr {
        Expr::ScalarFunction(call) => call.args.iter().any(is_narrow) && is_rounded(call.name()),
        Expr::AggregateFunction(call) => call.params.args.iter().any(is_narrow) && is_rounded(call.func.name()),
        _ => false,
    };
    let operands: Vec<&mut Expr> = match &mut expr {
        Expr::ScalarFunction(call) if is_rounded => call.args.iter_mut().filter(|arg| is_narrow(arg)).collect(),
        Expr::AggregateFunction(call) if is_rounded => {
            let keys = call.params.order_by.iter_mut().map(|key| &mut key.expr);
            call.params.args.iter_mut().chain(keys).filter(|arg| is_narrow(arg)).collect()
        }
        _ => return Ok(Transformed::no(expr)),
    };
    for operand in operands {
        *operand = cast(std::mem::take(operand), Float64);
    }
    Ok(Transformed::yes(expr))
}

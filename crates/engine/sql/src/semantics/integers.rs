//! Makes integer arithmetic either exact or an error.
//!
//! Columns may have as few as 8 bits, and DataFusion 55 computes in the operand type and wraps on overflow (datafusion#17539,
//! #21318), so `aqi * aqi` is negative for 200. Operands are therefore widened to 64 bits. If the column types and
//! constants prove that the result fits, DataFusion's operator is used. Otherwise, a [`CheckedOperator`] fails on
//! overflow. Likewise, sums use DataFusion's function for small values and [`exact_sum`] for large ones.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::config::ConfigOptions;
use datafusion::logical_expr::{
    AggregateUDF, BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, WindowFunctionDefinition, cast, lit,
};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercion;
use overlay_functions::checked_arithmetic::CheckedOperator;
use overlay_functions::checked_sum::{SUMMED_TYPE, exact_sum};

use crate::analysis::{input_columns, map_named_expressions};
use crate::walk::Walk;

/// The largest magnitude that can be summed in 64 bits over the maximum of 2^32 rows.
const SUMMAND_MAX: u128 = 1 << 31;

/// The largest decimal precision that can be summed in 128 bits over 2^32 rows.
const SUMMAND_DIGITS_MAX: u8 = 28;

/// Replaces an integer operator, negation or sum with an overflow-safe equivalent.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match CheckedOperator::from_operator(op) {
            Some(checked) if is_integer(&left, columns) && is_integer(&right, columns) => {
                build_operation(checked, *left, *right, columns)
            }
            _ => Ok(Transformed::no(Expr::BinaryExpr(BinaryExpr { left, op, right }))),
        },
        // The optimizer would also mistake a negation for a bitwise NOT (datafusion#24668).
        Expr::Negative(inner) if is_integer(&inner, columns) && !matches!(*inner, Expr::Literal(..)) => {
            Ok(Transformed::yes(build_operation(CheckedOperator::Subtract, lit(0_i64), *inner, columns)?.data))
        }
        // `abs` computes in its argument's type, in which the minimum value cannot be negated.
        Expr::ScalarFunction(mut call)
            if call.name() == "abs" && call.args.iter().all(|arg| needs_widening(arg, columns)) =>
        {
            call.args = call.args.into_iter().map(|arg| cast(arg, DataType::Int64)).collect();
            Ok(Transformed::yes(Expr::ScalarFunction(call)))
        }
        Expr::AggregateFunction(mut call) => {
            let changed = rewrite_sum(&mut call.func, &mut call.params.args, columns)?;
            Ok(Transformed::new_transformed(Expr::AggregateFunction(call), changed))
        }
        Expr::WindowFunction(mut call) => {
            let changed = match &mut call.fun {
                WindowFunctionDefinition::AggregateUDF(function) => {
                    rewrite_sum(function, &mut call.params.args, columns)?
                }
                WindowFunctionDefinition::WindowUDF(_) => false,
            };
            Ok(Transformed::new_transformed(Expr::WindowFunction(call), changed))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Makes the sums of unsigned integers in a node signed before the nodes above it are coerced.
///
/// A `UNION` or a `CASE` would combine their `UInt64` with a signed integer as a decimal, whose quotients keep their fraction.
pub fn rewrite_unsigned_sums(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let calls = match &plan {
        LogicalPlan::Aggregate(node) => &node.aggr_expr,
        LogicalPlan::Window(node) => &node.window_expr,
        _ => return Ok(Transformed::no(plan)),
    };
    // The calls are the last columns of either node.
    let mut results = calls.iter().rev().zip(plan.schema().fields().iter().rev());
    if !results.any(|(call, field)| *field.data_type() == DataType::UInt64 && is_sum(call)) {
        return Ok(Transformed::no(plan));
    }
    // Until then, an argument has the type of its first branch.
    let typed = TypeCoercion::new().analyze(plan, &ConfigOptions::default())?;
    let columns = input_columns(&typed)?;
    let rewrite_call = |expr| if is_sum(&expr) { rewrite(expr, &columns) } else { Ok(Transformed::no(expr)) };
    Ok(Transformed::yes(map_named_expressions(typed, |call| call.transform_up(rewrite_call))?.data))
}

fn is_sum(expr: &Expr) -> bool {
    match expr {
        Expr::Alias(alias) => is_sum(&alias.expr),
        Expr::AggregateFunction(call) => call.func.name() == "sum",
        Expr::WindowFunction(call) => call.fun.name() == "sum",
        _ => false,
    }
}

/// Builds a 64-bit operation, using DataFusion's unchecked operator if overflow is impossible.
fn build_operation(checked: CheckedOperator, left: Expr, right: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let left_max = magnitude_bound(&left, columns)?;
    let right_max = magnitude_bound(&right, columns)?;
    let result_max = match checked {
        CheckedOperator::Add | CheckedOperator::Subtract => left_max.saturating_add(right_max),
        CheckedOperator::Multiply => left_max.saturating_mul(right_max),
        // DataFusion already reports an error for the only quotient that overflows.
        CheckedOperator::Divide | CheckedOperator::Modulo => left_max.min(i64::MAX as u128),
        CheckedOperator::ShiftLeft => u128::MAX,
    };
    let are_both_int64 =
        [&left, &right].into_iter().all(|side| side.get_type(columns).is_ok_and(|t| t == DataType::Int64));
    let left = widen(left, columns)?;
    let right = widen(right, columns)?;
    Ok(match result_max <= i64::MAX as u128 {
        true => {
            let unchecked = Expr::BinaryExpr(BinaryExpr::new(Box::new(left), checked.operator(), Box::new(right)));
            Transformed::new_transformed(unchecked, !are_both_int64)
        }
        false => Transformed::yes(checked.function().call(vec![left, right])),
    })
}

/// Replaces a sum of potentially large integers or decimals with an exact sum. Returns whether it did.
fn rewrite_sum(function: &mut Arc<AggregateUDF>, args: &mut [Expr], columns: &DFSchema) -> Result<bool> {
    let [value] = args else { return Ok(false) };
    if function.name() != "sum" {
        return Ok(false);
    }
    let sum_type = match value.get_type(columns)? {
        DataType::Decimal128(digits, scale) if digits > SUMMAND_DIGITS_MAX => DataType::Decimal256(digits, scale),
        integer if integer.is_integer() && magnitude_bound(value, columns)? > SUMMAND_MAX => SUMMED_TYPE,
        // The sum of any unsigned integers would be a `UInt64`.
        DataType::UInt64 => {
            *value = cast(std::mem::take(value), DataType::Int64);
            return Ok(true);
        }
        _ => return Ok(false),
    };
    *function = exact_sum();
    *value = cast(std::mem::replace(value, lit(0_i64)), sum_type);
    Ok(true)
}

fn is_integer(expr: &Expr, columns: &DFSchema) -> bool {
    expr.get_type(columns).is_ok_and(|data_type| data_type.is_integer())
}

fn needs_widening(expr: &Expr, columns: &DFSchema) -> bool {
    is_integer(expr, columns) && !expr.get_type(columns).is_ok_and(|data_type| data_type == DataType::Int64)
}

fn widen(expr: Expr, columns: &DFSchema) -> Result<Expr> {
    Ok(match expr.get_type(columns)? {
        DataType::Int64 => expr,
        _ => cast(expr, DataType::Int64),
    })
}

/// Returns an upper bound on the absolute value of `expr`.
fn magnitude_bound(expr: &Expr, columns: &DFSchema) -> Result<u128> {
    Ok(match expr {
        Expr::Literal(value, _) => match value.cast_to(&DataType::Decimal128(38, 0)) {
            Ok(ScalarValue::Decimal128(value, ..)) => value.map_or(0, i128::unsigned_abs),
            _ => u128::MAX,
        },
        Expr::Alias(alias) => magnitude_bound(&alias.expr, columns)?,
        Expr::Negative(inner) => magnitude_bound(inner, columns)?,
        Expr::Cast(cast) if is_integer(&cast.expr, columns) => magnitude_bound(&cast.expr, columns)?,
        Expr::Case(case) => {
            let results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
            results
                .map(|result| magnitude_bound(result, columns))
                .try_fold(0, |max, next| next.map(|next| next.max(max)))?
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let left = magnitude_bound(left, columns)?;
            let right = magnitude_bound(right, columns)?;
            match op {
                Operator::Plus | Operator::Minus => left.saturating_add(right),
                Operator::Multiply => left.saturating_mul(right),
                Operator::Divide => left,
                Operator::Modulo => left.min(right),
                _ => 1 << 64,
            }
        }
        other => match other.get_type(columns)? {
            DataType::Null => 0,
            DataType::Int8 | DataType::UInt8 => 1 << 8,
            DataType::Int16 | DataType::UInt16 => 1 << 16,
            DataType::Int32 | DataType::UInt32 => 1 << 32,
            _ => 1 << 64,
        },
    })
}

//! Arithmetic with integers: exact, or an error.
//!
//! Columns have 8 and 16 bits, and DataFusion 55 computes in the type of its operands and wraps (datafusion#17539,
//! #21318): `aqi * aqi` of 200 is negative. So operands become 64 bits wide. Where the types of the columns and the
//! constants show that the result fits into them, DataFusion's own operator computes it; elsewhere [`exact`] does,
//! which fails instead of wrapping. Sums go the same way: DataFusion's own where the values are small, else
//! [`exact_sum`].

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    AggregateUDF, BinaryExpr, Expr, ExprSchemable, Operator, WindowFunctionDefinition, cast, lit,
};

use crate::functions::checked_arithmetic::Exact;
use crate::functions::checked_sum::{SUMMED_TYPE, exact_sum};

/// Values up to this can be summed in 64 bits over as many rows as there can be, 2^32.
const SUMMED_MAX: u128 = 1 << 31;

/// Decimals of up to this many digits can be summed in 128 bits over as many rows.
const SUMMED_DIGITS_MAX: u8 = 28;

/// Puts exact arithmetic in the place of an operator, a negation, or a sum over integers.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match Exact::of(op) {
            Some(exact) if is_integer(&left, columns) && is_integer(&right, columns) => {
                compute(exact, *left, *right, columns)
            }
            _ => Ok(Transformed::no(Expr::BinaryExpr(BinaryExpr { left, op, right }))),
        },
        Expr::Negative(inner) if is_integer(&inner, columns) && !matches!(*inner, Expr::Literal(..)) => {
            match greatest(&inner, columns)? <= i64::MAX as u128 {
                true => Ok(Transformed::yes(Expr::Negative(Box::new(wide(*inner, columns)?)))),
                false => compute(Exact::Subtract, lit(0_i64), *inner, columns),
            }
        }
        // It computes in the type of its argument, of which the least has no opposite.
        Expr::ScalarFunction(mut call)
            if call.name() == "abs" && call.args.iter().all(|arg| is_narrow(arg, columns)) =>
        {
            call.args = call.args.into_iter().map(|arg| cast(arg, DataType::Int64)).collect();
            Ok(Transformed::yes(Expr::ScalarFunction(call)))
        }
        Expr::AggregateFunction(mut call) => {
            let changed = aggregate(&mut call.func, &mut call.params.args, columns)?;
            Ok(Transformed::new_transformed(Expr::AggregateFunction(call), changed))
        }
        Expr::WindowFunction(mut call) => {
            let changed = match &mut call.fun {
                WindowFunctionDefinition::AggregateUDF(function) => {
                    aggregate(function, &mut call.params.args, columns)?
                }
                WindowFunctionDefinition::WindowUDF(_) => false,
            };
            Ok(Transformed::new_transformed(Expr::WindowFunction(call), changed))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// The operator over 64 bits: DataFusion's own if the result fits whatever the values are.
fn compute(exact: Exact, left: Expr, right: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let (most_left, most_right) = (greatest(&left, columns)?, greatest(&right, columns)?);
    let most = match exact {
        Exact::Add | Exact::Subtract => most_left.saturating_add(most_right),
        Exact::Multiply => most_left.saturating_mul(most_right),
        // The only quotient that does not fit is an error in DataFusion as well.
        Exact::Divide | Exact::Modulo => most_left.min(i64::MAX as u128),
        Exact::ShiftLeft => u128::MAX,
    };
    let is_wide = [&left, &right].into_iter().all(|side| side.get_type(columns).is_ok_and(|t| t == DataType::Int64));
    let (left, right) = (wide(left, columns)?, wide(right, columns)?);
    Ok(match most <= i64::MAX as u128 {
        true => {
            let own = Expr::BinaryExpr(BinaryExpr::new(Box::new(left), exact.operator(), Box::new(right)));
            Transformed::new_transformed(own, !is_wide)
        }
        false => Transformed::yes(Expr::ScalarFunction(ScalarFunction::new_udf(exact.function(), vec![left, right]))),
    })
}

/// Gives a sum over integers or decimals that may be large an exact one; says whether it did.
fn aggregate(function: &mut Arc<AggregateUDF>, args: &mut [Expr], columns: &DFSchema) -> Result<bool> {
    let [value] = args else { return Ok(false) };
    if function.name() != "sum" {
        return Ok(false);
    }
    let summed = match value.get_type(columns)? {
        DataType::Decimal128(digits, scale) if digits > SUMMED_DIGITS_MAX => DataType::Decimal256(digits, scale),
        integer if integer.is_integer() && greatest(value, columns)? > SUMMED_MAX => SUMMED_TYPE,
        _ => return Ok(false),
    };
    *function = exact_sum();
    *value = cast(std::mem::replace(value, lit(0_i64)), summed);
    Ok(true)
}

fn is_integer(expr: &Expr, columns: &DFSchema) -> bool {
    expr.get_type(columns).is_ok_and(|data_type| data_type.is_integer())
}

fn is_narrow(expr: &Expr, columns: &DFSchema) -> bool {
    is_integer(expr, columns) && !expr.get_type(columns).is_ok_and(|data_type| data_type == DataType::Int64)
}

fn wide(expr: Expr, columns: &DFSchema) -> Result<Expr> {
    Ok(match expr.get_type(columns)? {
        DataType::Int64 => expr,
        _ => cast(expr, DataType::Int64),
    })
}

/// No value of the expression is farther from 0 than this.
fn greatest(expr: &Expr, columns: &DFSchema) -> Result<u128> {
    Ok(match expr {
        Expr::Literal(value, _) => match value.cast_to(&DataType::Decimal128(38, 0)) {
            Ok(ScalarValue::Decimal128(value, ..)) => value.map_or(0, i128::unsigned_abs),
            _ => u128::MAX,
        },
        Expr::Alias(alias) => greatest(&alias.expr, columns)?,
        Expr::Negative(inner) => greatest(inner, columns)?,
        Expr::Cast(cast) if is_integer(&cast.expr, columns) => greatest(&cast.expr, columns)?,
        Expr::Case(case) => {
            let results = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
            results.map(|result| greatest(result, columns)).try_fold(0, |most, next| next.map(|next| next.max(most)))?
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let (left, right) = (greatest(left, columns)?, greatest(right, columns)?);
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

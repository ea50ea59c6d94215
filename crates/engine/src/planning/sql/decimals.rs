//! Quotients and averages of decimals have at least 20 fractional digits.
//!
//! PostgreSQL chooses a scale for each value that keeps 16 significant digits. An Arrow column has one scale, and
//! DataFusion 55 adds four digits to that of the input: `1::numeric(5, 0) / 3` is 0.3333. Twenty fractional digits keep
//! 16 significant ones down to 0.00001, and leave 18 of the 38 for the integer part. A larger result is an error.
//!
//! A product has the sum of its operands' scales, which would then leave no integer digits. It is rounded likewise.

use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator, binary_expr, cast};
use datafusion::sql::sqlparser::ast::BinaryOperator;

/// The minimum scale of a rounded result.
const SCALE_MIN: i8 = 20;
/// The number of digits added to the input's scale, if the precision allows.
const SIGNIFICANT_DIGITS: i8 = 16;
/// The digits that DataFusion adds to the scale of an average.
const AVERAGE_DIGITS: i8 = 4;

/// Rewrites operators while the statement is planned, because the planner rejects a product whose scale exceeds 38.
#[derive(Debug)]
pub struct DecimalOperators;

impl ExprPlanner for DecimalOperators {
    fn plan_binary_op(&self, expr: RawBinaryExpr, columns: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let planned = match expr.op {
            BinaryOperator::Divide => rounded(&expr.left, Operator::Divide, &expr.right, columns),
            BinaryOperator::Multiply => rounded(&expr.left, Operator::Multiply, &expr.right, columns),
            _ => None,
        };
        Ok(planned.map_or(PlannerResult::Original(expr), PlannerResult::Planned))
    }
}

/// Rewrites averages, and operators whose operand types have changed since planning. The rewrite is idempotent.
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let args = match &mut expr {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::Divide | Operator::Multiply), right }) => {
            return Ok(rounded(left, *op, right, columns).map_or(Transformed::no(expr), Transformed::yes));
        }
        Expr::AggregateFunction(call) if matches!(call.func.name(), "avg" | "median") => &mut call.params.args,
        Expr::WindowFunction(call) if matches!(call.fun.name(), "avg" | "median") => &mut call.params.args,
        _ => return Ok(Transformed::no(expr)),
    };
    let [value] = args.as_mut_slice() else { return Ok(Transformed::no(expr)) };
    let Some(digits) = DecimalDigits::from_expr(value, columns).filter(|digits| digits.is_decimal) else {
        return Ok(Transformed::no(expr));
    };
    let scale = result_scale(digits.scale.saturating_add(SIGNIFICANT_DIGITS), digits.integer) - AVERAGE_DIGITS;
    if scale <= digits.scale {
        return Ok(Transformed::no(expr));
    }
    *value = cast(std::mem::take(value), if digits.is_wide { wide(scale) } else { narrow(scale) });
    Ok(Transformed::yes(expr))
}

/// The digits of a decimal or integer type.
struct DecimalDigits {
    integer: i16,
    scale: i8,
    is_decimal: bool,
    /// Whether the type has 256 bits.
    is_wide: bool,
}

impl DecimalDigits {
    fn from_expr(expr: &Expr, columns: &DFSchema) -> Option<DecimalDigits> {
        let data_type = expr.get_type(columns).ok()?;
        let (precision, scale) = match data_type {
            DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale) => (precision, scale),
            ref integer if integer.is_integer() => (20, 0),
            _ => return None,
        };
        let (integer, is_wide) =
            (i16::from(precision) - i16::from(scale), matches!(data_type, DataType::Decimal256(..)));
        Some(DecimalDigits { integer, scale, is_decimal: data_type.is_decimal(), is_wide })
    }
}

/// Returns the quotient or product computed in 256 bits and rounded, or `None` if DataFusion's result is already
/// correct.
fn rounded(left: &Expr, op: Operator, right: &Expr, columns: &DFSchema) -> Option<Expr> {
    let second = DecimalDigits::from_expr(right, columns)?;
    let first = DecimalDigits::from_expr(left, columns).filter(|first| first.is_decimal || second.is_decimal)?;
    let computed = |scale| binary_expr(cast(left.clone(), wide(scale)), op, cast(right.clone(), wide(second.scale)));
    let is_quotient = op == Operator::Divide;
    if first.is_wide || second.is_wide {
        return (is_quotient && first.scale < SCALE_MIN).then(|| computed(SCALE_MIN));
    }
    let finer = first.scale.max(second.scale);
    if is_quotient {
        let scale = result_scale(finer + SIGNIFICANT_DIGITS, first.integer + i16::from(second.scale)).max(first.scale);
        return Some(cast(computed(scale), narrow(scale)));
    }
    let exact = first.scale + second.scale;
    let scale = result_scale(exact, first.integer + second.integer).max(finer);
    (scale < exact).then(|| cast(computed(first.scale), narrow(scale)))
}

/// Returns the largest scale up to `desired` that leaves space for the `integer` digits, but at least [`SCALE_MIN`].
fn result_scale(desired: i8, integer: i16) -> i8 {
    let available = i16::from(DECIMAL128_MAX_PRECISION) - integer.max(0);
    desired.min(i8::try_from(available).unwrap_or(0)).max(SCALE_MIN)
}

fn narrow(scale: i8) -> DataType {
    DataType::Decimal128(DECIMAL128_MAX_PRECISION, scale)
}

fn wide(scale: i8) -> DataType {
    DataType::Decimal256(DECIMAL256_MAX_PRECISION, scale)
}

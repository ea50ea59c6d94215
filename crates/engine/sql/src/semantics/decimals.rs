//! Gives quotients and averages of decimals at least 20 fractional digits.
//!
//! PostgreSQL chooses a scale for each value that keeps 16 significant digits. An Arrow column has a single scale, and
//! DataFusion 55 adds four digits to the input's scale: `1::numeric(5, 0) / 3` is 0.3333. Twenty fractional digits keep
//! 16 significant digits down to 0.00001, and leave 18 of the 38 for the integer part. A larger result is an error.
//!
//! The scale of a product is the sum of its operands' scales, so multiplying two such quotients would leave no integer
//! digits. Products are therefore rounded too.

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
            BinaryOperator::Divide => rounded_operation(&expr.left, Operator::Divide, &expr.right, columns),
            BinaryOperator::Multiply => rounded_operation(&expr.left, Operator::Multiply, &expr.right, columns),
            _ => None,
        };
        Ok(planned.map_or(PlannerResult::Original(expr), PlannerResult::Planned))
    }
}

/// Rewrites averages, and operators whose operand types have changed since planning. The rewrite is idempotent.
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let args = match &mut expr {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::Divide | Operator::Multiply), right }) => {
            return Ok(rounded_operation(left, *op, right, columns).map_or(Transformed::no(expr), Transformed::yes));
        }
        Expr::AggregateFunction(call) if matches!(call.func.name(), "avg" | "median") => &mut call.params.args,
        Expr::WindowFunction(call) if matches!(call.fun.name(), "avg" | "median") => &mut call.params.args,
        _ => return Ok(Transformed::no(expr)),
    };
    let [value] = args.as_mut_slice() else { return Ok(Transformed::no(expr)) };
    let Some(digits) = DecimalDigits::from_expr(value, columns).filter(|digits| digits.is_decimal) else {
        return Ok(Transformed::no(expr));
    };
    let scale = result_scale(digits.scale.saturating_add(SIGNIFICANT_DIGITS), digits.integer_digits) - AVERAGE_DIGITS;
    if scale <= digits.scale {
        return Ok(Transformed::no(expr));
    }
    *value = cast(std::mem::take(value), if digits.is_wide { decimal256(scale) } else { decimal128(scale) });
    Ok(Transformed::yes(expr))
}

/// The digits of a decimal or integer type.
struct DecimalDigits {
    integer_digits: i16,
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
        let integer_digits = i16::from(precision) - i16::from(scale);
        let is_wide = matches!(data_type, DataType::Decimal256(..));
        Some(DecimalDigits { integer_digits, scale, is_decimal: data_type.is_decimal(), is_wide })
    }
}

/// Returns the quotient or product computed in 256 bits and rounded, or `None` if DataFusion's result is already
/// correct.
fn rounded_operation(left: &Expr, op: Operator, right: &Expr, columns: &DFSchema) -> Option<Expr> {
    let right_digits = DecimalDigits::from_expr(right, columns)?;
    let left_digits = DecimalDigits::from_expr(left, columns)
        .filter(|left_digits| left_digits.is_decimal || right_digits.is_decimal)?;
    let wide_operation = |scale| {
        binary_expr(cast(left.clone(), decimal256(scale)), op, cast(right.clone(), decimal256(right_digits.scale)))
    };
    let is_quotient = op == Operator::Divide;
    if left_digits.is_wide || right_digits.is_wide {
        return (is_quotient && left_digits.scale < SCALE_MIN).then(|| wide_operation(SCALE_MIN));
    }
    let max_scale = left_digits.scale.max(right_digits.scale);
    if is_quotient {
        let scale =
            result_scale(max_scale + SIGNIFICANT_DIGITS, left_digits.integer_digits + i16::from(right_digits.scale))
                .max(left_digits.scale);
        return Some(cast(wide_operation(scale), decimal128(scale)));
    }
    let exact_scale = left_digits.scale + right_digits.scale;
    let scale = result_scale(exact_scale, left_digits.integer_digits + right_digits.integer_digits).max(max_scale);
    (scale < exact_scale).then(|| cast(wide_operation(left_digits.scale), decimal128(scale)))
}

/// Returns the largest scale up to `desired` that leaves space for the `integer` digits, but at least [`SCALE_MIN`].
fn result_scale(desired: i8, integer: i16) -> i8 {
    let available = i16::from(DECIMAL128_MAX_PRECISION) - integer.max(0);
    desired.min(i8::try_from(available).unwrap_or(0)).max(SCALE_MIN)
}

fn decimal128(scale: i8) -> DataType {
    DataType::Decimal128(DECIMAL128_MAX_PRECISION, scale)
}

fn decimal256(scale: i8) -> DataType {
    DataType::Decimal256(DECIMAL256_MAX_PRECISION, scale)
}

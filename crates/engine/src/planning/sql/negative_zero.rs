//! Ensures that no value in a query is -0.0.
//!
//! In SQL, -0.0 equals 0. DataFusion 55 respects this only in comparisons; NULLIF, IN, CASE, `count(DISTINCT)`, ORDER
//! BY and joins treat the two as different. `overlay_ingest::rows` never stores -0.0, so it can only be computed, as by
//! `ceil(-0.4)` or `-1 * 0.0`. This rewrite normalizes the result of each outermost arithmetic expression.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator, lit};

use super::cast_labels;
use crate::functions::canonical::CanonicalForm;

/// Functions that return a negative zero only if an argument is one.
const ZERO_PRESERVING_FUNCTIONS: [&str; 11] = [
    "coalesce",
    "date_part",
    "nullif",
    "nvl",
    "nvl2",
    "greatest",
    "least",
    "abs",
    "opaque",
    "positive_zero",
    cast_labels::NAME,
];
/// Aggregates whose result does not depend on the sign of a zero.
const SIGN_INSENSITIVE_AGGREGATES: [&str; 3] = ["sum", "avg", "count"];

/// Normalizes any negative zero that the expression may compute.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let is_float = |expr: &Expr| expr.get_type(columns).is_ok_and(|data_type| data_type.is_floating());
    let strip = |expr: Box<Expr>| Box::new(CanonicalForm::PositiveZero.strip(*expr));
    Ok(match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if is_arithmetic(op) && (is_float(&left) || is_float(&right)) =>
        {
            let may_have_negative_zero =
                [&left, &right].into_iter().any(|side| CanonicalForm::PositiveZero.is_applied_to(side));
            let result = Expr::BinaryExpr(BinaryExpr::new(strip(left), op, strip(right)));
            match may_have_negative_zero || !matches!(op, Operator::Plus | Operator::Minus) {
                true => Transformed::yes(CanonicalForm::PositiveZero.wrap(result)),
                // The sum or difference of two positive zeros is never negative.
                false => Transformed::no(result),
            }
        }
        // DataFusion compares with a constant correctly, and removing the wrapper lets statistics decide the
        // comparison.
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if op.supports_propagation()
                && (is_constant(&left) || is_constant(&right))
                && !may_be_negative_nan(&left)?
                && !may_be_negative_nan(&right)? =>
        {
            Transformed::yes(Expr::BinaryExpr(BinaryExpr::new(strip(left), op, strip(right))))
        }
        Expr::Literal(ScalarValue::Float64(Some(value)), _) if value == 0.0 && value.is_sign_negative() => {
            Transformed::yes(lit(0.0))
        }
        Expr::Negative(inner) if is_float(&inner) => {
            Transformed::yes(CanonicalForm::PositiveZero.wrap(Expr::Negative(strip(inner))))
        }
        Expr::Cast(cast) if may_round_to_zero(&cast.expr, cast.field.data_type(), columns) => {
            Transformed::yes(CanonicalForm::PositiveZero.wrap(Expr::Cast(cast)))
        }
        Expr::ScalarFunction(call) if !ZERO_PRESERVING_FUNCTIONS.contains(&call.name()) => {
            let call = Expr::ScalarFunction(call);
            match is_float(&call) {
                true => Transformed::yes(CanonicalForm::PositiveZero.wrap(call)),
                false => Transformed::no(call),
            }
        }
        Expr::AggregateFunction(mut call)
            if !call.params.distinct && SIGN_INSENSITIVE_AGGREGATES.contains(&call.func.name()) =>
        {
            call.params.args = call.params.args.into_iter().map(|arg| CanonicalForm::PositiveZero.strip(arg)).collect();
            Transformed::yes(Expr::AggregateFunction(call))
        }
        other => Transformed::no(other),
    })
}

fn is_arithmetic(op: Operator) -> bool {
    matches!(op, Operator::Plus | Operator::Minus | Operator::Multiply | Operator::Divide | Operator::Modulo)
}

/// Returns whether the expression divides by a variable or negates. On x86, 0.0 / 0.0 is a NaN with its sign bit set,
/// which Arrow orders below all numbers.
fn may_be_negative_nan(expr: &Expr) -> Result<bool> {
    expr.exists(|node| {
        Ok(match node {
            Expr::BinaryExpr(BinaryExpr { op: Operator::Divide | Operator::Modulo, right, .. }) => !is_constant(right),
            Expr::Negative(inner) => !is_constant(inner),
            _ => false,
        })
    })
}

fn is_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(..) => true,
        Expr::Cast(cast) => is_constant(&cast.expr),
        _ => false,
    }
}

/// Returns whether a cast may produce -0.0, as a cast from a string or to a narrower float can.
fn may_round_to_zero(expr: &Expr, to: &DataType, columns: &DFSchema) -> bool {
    let is_exact = |from: DataType| match from.is_floating() {
        true => from.primitive_width() <= to.primitive_width(),
        false => from.is_numeric() || from.is_null() || from == DataType::Boolean,
    };
    to.is_floating() && !expr.get_type(columns).is_ok_and(is_exact)
}

//! No value of a query is -0.0.
//!
//! In SQL it equals 0, but DataFusion 55 knows that only where it compares: in NULLIF, IN, CASE, `count(DISTINCT)`,
//! ORDER BY and joins the two are different values. The files have none, ingest stores none, so it can only be
//! computed: by `ceil(-0.4)` or `-1 * 0.0`. There the sign is taken off, at the end of each piece of arithmetic.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator, lit};

use super::cast_labels;
use crate::functions::canonical::Canonical;

/// Functions that return no negative zero unless they are given one.
const PASSING_ON: [&str; 11] = [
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
/// Aggregates to whose result the sign of a zero makes no difference.
const SUMMING: [&str; 3] = ["sum", "avg", "count"];

/// Takes the sign off the zeros that this expression may compute.
pub fn rewrite(expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let is_float = |expr: &Expr| expr.get_type(columns).is_ok_and(|data_type| data_type.is_floating());
    let bare = |expr: Box<Expr>| Box::new(Canonical::Zero.strip(*expr));
    Ok(match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if is_arithmetic(op) && (is_float(&left) || is_float(&right)) =>
        {
            let is_open = [&left, &right].into_iter().any(|side| Canonical::Zero.is_form_of(side));
            let computed = Expr::BinaryExpr(BinaryExpr::new(bare(left), op, bare(right)));
            match is_open || !matches!(op, Operator::Plus | Operator::Minus) {
                true => Transformed::yes(Canonical::Zero.of(computed)),
                // Of two zeros without a sign neither the sum nor the difference has one.
                false => Transformed::no(computed),
            }
        }
        // DataFusion compares with a constant as SQL does, and bounds can decide it if nothing is in the way.
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if op.supports_propagation() && (is_constant(&left) || is_constant(&right)) =>
        {
            Transformed::yes(Expr::BinaryExpr(BinaryExpr::new(bare(left), op, bare(right))))
        }
        Expr::Literal(ScalarValue::Float64(Some(value)), _) if value == 0.0 && value.is_sign_negative() => {
            Transformed::yes(lit(0.0))
        }
        Expr::Negative(inner) if is_float(&inner) => Transformed::yes(Canonical::Zero.of(Expr::Negative(bare(inner)))),
        Expr::Cast(cast) if may_round_to_zero(&cast.expr, cast.field.data_type(), columns) => {
            Transformed::yes(Canonical::Zero.of(Expr::Cast(cast)))
        }
        Expr::ScalarFunction(call) if !PASSING_ON.contains(&call.name()) => {
            let call = Expr::ScalarFunction(call);
            match is_float(&call) {
                true => Transformed::yes(Canonical::Zero.of(call)),
                false => Transformed::no(call),
            }
        }
        Expr::AggregateFunction(mut call) if !call.params.distinct && SUMMING.contains(&call.func.name()) => {
            call.params.args = call.params.args.into_iter().map(|arg| Canonical::Zero.strip(arg)).collect();
            Transformed::yes(Expr::AggregateFunction(call))
        }
        other => Transformed::no(other),
    })
}

fn is_arithmetic(op: Operator) -> bool {
    matches!(op, Operator::Plus | Operator::Minus | Operator::Multiply | Operator::Divide | Operator::Modulo)
}

fn is_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(..) => true,
        Expr::Cast(cast) => is_constant(&cast.expr),
        _ => false,
    }
}

/// Whether a cast gives a float that may be -0.0: from a text, or to fewer bits.
fn may_round_to_zero(expr: &Expr, to: &DataType, columns: &DFSchema) -> bool {
    let is_exact = |from: DataType| match from.is_floating() {
        true => from.primitive_width() <= to.primitive_width(),
        false => from.is_numeric() || from.is_null() || from == DataType::Boolean,
    };
    to.is_floating() && !expr.get_type(columns).is_ok_and(is_exact)
}

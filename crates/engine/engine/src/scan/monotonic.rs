//! The allow-list of operands that may be compared with the bounds of a zone or a partition.
//!
//! DataFusion 55 takes `f(min)` and `f(max)` for the bounds of `f(x)` if `f` is a negation or almost any cast. That
//! holds only if `f` is monotonic, which the time of day of a timestamp and the truth value of an integer are not.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, lit};
use datafusion::physical_expr::utils::collect_columns;

/// Returns a condition that `predicate` implies, and that tests only monotonic functions of columns.
pub(super) fn prunable_part(predicate: &Arc<dyn PhysicalExpr>, schema: &Schema) -> Arc<dyn PhysicalExpr> {
    if let Some(binary) = predicate.downcast_ref::<BinaryExpr>()
        && matches!(binary.op(), Operator::And | Operator::Or)
    {
        let left = prunable_part(binary.left(), schema);
        let right = prunable_part(binary.right(), schema);
        return Arc::new(BinaryExpr::new(left, *binary.op(), right));
    }
    let is_prunable = predicate.children().into_iter().all(|operand| is_monotonic(operand, schema));
    if is_prunable { Arc::clone(predicate) } else { lit(true) }
}

/// Returns whether `operand` is a constant or a non-decreasing function of a column.
fn is_monotonic(operand: &Arc<dyn PhysicalExpr>, schema: &Schema) -> bool {
    if operand.is::<Column>() || collect_columns(operand).is_empty() {
        return true;
    }
    let Some(cast) = operand.downcast_ref::<CastExpr>() else { return false };
    let Ok(from) = cast.expr().data_type(schema) else { return false };
    preserves_order(&from, cast.cast_type()) && is_monotonic(cast.expr(), schema)
}

/// Returns whether `a <= b` implies `CAST(a) <= CAST(b)` wherever both casts succeed.
fn preserves_order(from: &DataType, to: &DataType) -> bool {
    use DataType::{Date32, Dictionary, Float32, Float64, Timestamp};
    // The clock of another time zone may be set back.
    let is_utc = |zone: &Option<Arc<str>>| zone.as_deref().is_none_or(|name| name == "UTC");
    match (from, to) {
        (Dictionary(_, values), _) => preserves_order(values, to),
        (_, Dictionary(_, values)) => preserves_order(from, values),
        (Float32, Float64) => true,
        (Timestamp(_, zone), Date32) | (Date32, Timestamp(_, zone)) => is_utc(zone),
        (Timestamp(from_unit, from_zone), Timestamp(unit, zone)) => {
            from_unit == unit && is_utc(from_zone) && is_utc(zone)
        }
        _ if from.is_integer() || from.is_decimal() => to.is_numeric(),
        _ => from == to || (from.is_string() && to.is_string()),
    }
}

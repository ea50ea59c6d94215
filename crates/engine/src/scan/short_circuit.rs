//! Short-circuit evaluation, for conditions that guard each other: in `aqi > 0 AND 100 / aqi > 1` nobody means to
//! divide by 0.
//!
//! DataFusion evaluates both sides for all rows, unless the left one leaves few of them. Where that fails, the sides
//! are evaluated one after the other, each for the rows that those before it leave open; one that still fails comes
//! last. A condition that fails in every order fails.

use std::sync::Arc;

use arrow::array::{Array, AsArray, BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::{not, take_record_batch};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, NotExpr};
use overlay_core::lengths::in_32_bits;

/// AND within OR within AND: how deeply conditions are taken apart. Each level may evaluate what is in it twice.
const DEPTH_MAX: usize = 4;

/// For each row whether it meets the condition.
pub fn evaluate(condition: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<BooleanArray> {
    evaluate_within(condition, rows, DEPTH_MAX)
}

fn evaluate_within(condition: &Arc<dyn PhysicalExpr>, rows: &RecordBatch, depth: usize) -> Result<BooleanArray> {
    let error = match evaluate_whole(condition, rows) {
        Ok(values) => return Ok(values),
        Err(error) => error,
    };
    if depth == 0 {
        return Err(error);
    }
    if let Some(inner) = condition.downcast_ref::<NotExpr>() {
        return Ok(not(&evaluate_within(inner.arg(), rows, depth - 1)?)?);
    }
    let Some(operator) = condition.downcast_ref::<BinaryExpr>().map(|binary| *binary.op()) else { return Err(error) };
    // The value of one side that decides, whatever the others are.
    let deciding = match operator {
        Operator::And => false,
        Operator::Or => true,
        _ => return Err(error),
    };
    let mut values = vec![Some(!deciding); rows.num_rows()];
    let mut sides = Vec::new();
    collect_sides(condition, operator, &mut sides);
    for is_last in [false, true] {
        let mut failed = Vec::new();
        for side in sides {
            let open: UInt32Array =
                (0..values.len()).filter(|row| values[*row] != Some(deciding)).map(in_32_bits).collect();
            match evaluate_within(side, &take_record_batch(rows, &open)?, depth - 1) {
                Ok(found) => {
                    for (row, value) in open.values().iter().zip(found.iter()) {
                        let known = &mut values[*row as usize];
                        *known = joined(*known, value, deciding);
                    }
                }
                Err(_) if is_last => return Err(error),
                Err(_) => failed.push(side),
            }
        }
        sides = failed;
    }
    Ok(values.into())
}

fn evaluate_whole(condition: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<BooleanArray> {
    let values = condition.evaluate(rows)?.into_array(rows.num_rows())?;
    let message = || DataFusionError::Plan(format!("a predicate must be boolean, not {}", values.data_type()));
    values.as_boolean_opt().cloned().ok_or_else(message)
}

/// What stands between the same operators.
fn collect_sides<'a>(
    condition: &'a Arc<dyn PhysicalExpr>,
    operator: Operator,
    sides: &mut Vec<&'a Arc<dyn PhysicalExpr>>,
) {
    match condition.downcast_ref::<BinaryExpr>() {
        Some(binary) if *binary.op() == operator => {
            collect_sides(binary.left(), operator, sides);
            collect_sides(binary.right(), operator, sides);
        }
        _ => sides.push(condition),
    }
}

fn joined(left: Option<bool>, right: Option<bool>, deciding: bool) -> Option<bool> {
    match (left, right) {
        (Some(value), _) | (_, Some(value)) if value == deciding => Some(deciding),
        (Some(_), Some(_)) => Some(!deciding),
        _ => None,
    }
}

//! Short-circuit evaluation for conditions that guard each other, so that `aqi > 0 AND 100 / aqi > 1` does not divide
//! by zero.
//!
//! DataFusion evaluates both operands on all rows, unless the left one is very selective. If that fails, the operands
//! are evaluated one at a time, each on the rows that are still undecided. An operand that fails again is retried last.
//! If it still fails, the error is returned.

use std::sync::Arc;

use arrow::array::{Array, AsArray, BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::{not, take_record_batch};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, NotExpr};
use overlay_core::lengths::to_u32;

/// The maximum depth to which nested AND, OR and NOT are decomposed. Each level may evaluate its operands twice.
const DEPTH_MAX: usize = 4;

/// Evaluates the condition on each row.
pub fn evaluate(condition: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<BooleanArray> {
    evaluate_to_depth(condition, rows, DEPTH_MAX)
}

fn evaluate_to_depth(condition: &Arc<dyn PhysicalExpr>, rows: &RecordBatch, depth: usize) -> Result<BooleanArray> {
    let error = match evaluate_whole(condition, rows) {
        Ok(values) => return Ok(values),
        Err(error) => error,
    };
    if depth == 0 {
        return Err(error);
    }
    if let Some(inner) = condition.downcast_ref::<NotExpr>() {
        return Ok(not(&evaluate_to_depth(inner.arg(), rows, depth - 1)?)?);
    }
    let Some(operator) = condition.downcast_ref::<BinaryExpr>().map(|binary| *binary.op()) else { return Err(error) };
    // The operand value that determines the result regardless of the other operands.
    let deciding_value = match operator {
        Operator::And => false,
        Operator::Or => true,
        _ => return Err(error),
    };
    let mut values = vec![Some(!deciding_value); rows.num_rows()];
    let mut operands = Vec::new();
    collect_operands(condition, operator, &mut operands);
    for is_retry in [false, true] {
        let mut failed = Vec::new();
        for operand in operands {
            let undecided_rows: UInt32Array =
                (0..values.len()).filter(|row| values[*row] != Some(deciding_value)).map(to_u32).collect();
            match evaluate_to_depth(operand, &take_record_batch(rows, &undecided_rows)?, depth - 1) {
                Ok(operand_values) => {
                    for (row, value) in undecided_rows.values().iter().zip(operand_values.iter()) {
                        let current = &mut values[*row as usize];
                        *current = combine(*current, value, deciding_value);
                    }
                }
                Err(_) if is_retry => return Err(error),
                Err(_) => failed.push(operand),
            }
        }
        operands = failed;
    }
    Ok(values.into())
}

fn evaluate_whole(condition: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<BooleanArray> {
    let values = condition.evaluate(rows)?.into_array(rows.num_rows())?;
    let type_error = || DataFusionError::Plan(format!("predicate must be of type BOOLEAN, not {}", values.data_type()));
    values.as_boolean_opt().cloned().ok_or_else(type_error)
}

/// Flattens a chain of `operator` into its operands.
fn collect_operands<'a>(
    condition: &'a Arc<dyn PhysicalExpr>,
    operator: Operator,
    operands: &mut Vec<&'a Arc<dyn PhysicalExpr>>,
) {
    match condition.downcast_ref::<BinaryExpr>() {
        Some(binary) if *binary.op() == operator => {
            collect_operands(binary.left(), operator, operands);
            collect_operands(binary.right(), operator, operands);
        }
        _ => operands.push(condition),
    }
}

fn combine(left: Option<bool>, right: Option<bool>, deciding_value: bool) -> Option<bool> {
    match (left, right) {
        (Some(value), _) | (_, Some(value)) if value == deciding_value => Some(deciding_value),
        (Some(_), Some(_)) => Some(!deciding_value),
        _ => None,
    }
}

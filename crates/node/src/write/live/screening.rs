//! Removes the rows that a table would reject from points that would change its columns. Such rows then neither create
//! the table, nor add or widen a column.

use arrow::array::{Array, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use overlay_core::TableSchema;
use overlay_core::table::TableDefinition;

use super::classify::reject_expired;
use super::key_index;
use super::points::fit;
use super::widening::{WiderColumns, add_wider_columns};
use crate::write::queues::Screening;

/// Returns whether some value of `points` needs a wider column.
pub fn needs_widening(table: &TableSchema, points: &RecordBatch) -> bool {
    let mut wider = WiderColumns::new();
    add_wider_columns(table, points, &mut wider);
    !wider.is_empty()
}

/// Tries `points` on the schema that has been `extended` for them. If some are rejected, returns the others without the
/// columns in which they have no value. Rows expire before the Unix time `expired_before_s`.
pub fn screen(
    extended: &TableSchema,
    points: &RecordBatch,
    expired_before_s: Option<i64>,
) -> Option<(RecordBatch, Screening)> {
    let mut wider = WiderColumns::new();
    add_wider_columns(extended, points, &mut wider);
    let mut definition = TableDefinition::clone(extended);
    for (index, column) in wider {
        definition.columns[index] = column;
    }
    let schema = TableSchema::new(definition).ok()?;
    let mut rejected = Vec::new();
    let fitted = fit(&schema, points.clone(), &mut rejected).ok()?;
    let mut keys = key_index::keys(&schema, &fitted.rows);
    let positions = reject_expired(&schema, fitted, &mut keys, expired_before_s, &mut rejected).ok()?.positions;
    if rejected.is_empty() {
        return None;
    }
    let kept = take_record_batch(points, &UInt32Array::from(positions.clone())).ok()?;
    let used = (0..kept.num_columns()).filter(|index| kept.column(*index).logical_null_count() < kept.num_rows());
    Some((kept.project(&Vec::from_iter(used)).ok()?, Screening { positions, rejected }))
}

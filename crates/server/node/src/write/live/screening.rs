//! Removes the rows that a table would reject from points that would change its columns. Such rows then neither create
//! the table, nor add or widen a column.
//!
//! [`screen`] finds the rows that are invalid by themselves. `table_task::trial` finds those that other rows exclude.

use arrow::array::{Array, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::table::TableDefinition;
use overlay_transport::services::RejectedRows;
use rustc_hash::FxHashSet;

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

/// Tries `points` on the schema that has been `extended` for them, and [removes](remove_rejected) those that it rejects.
/// Rows expire before the Unix time `expired_before_s`.
pub fn screen(
    extended: &TableSchema,
    points: &RecordBatch,
    expired_before_s: Option<i64>,
) -> Option<(RecordBatch, Screening)> {
    let mut wider = WiderColumns::new();
    add_wider_columns(extended, points, &mut wider);
    let schema = widened_schema(extended, wider)?;
    let mut rejected = Vec::new();
    let fitted = fit(&schema, points.clone(), &mut rejected).ok()?;
    let mut keys = key_index::keys(&schema, &fitted.rows);
    reject_expired(&schema, fitted, &mut keys, expired_before_s, &mut rejected).ok()?;
    remove_rejected(points, rejected)
}

/// Returns `schema` with the `wider` columns, if that is valid.
pub fn widened_schema(schema: &TableSchema, wider: WiderColumns) -> Option<TableSchema> {
    let mut definition = TableDefinition::clone(schema);
    for (index, column) in wider {
        definition.columns[index] = column;
    }
    TableSchema::new(definition).ok()
}

/// Returns the other points without the columns in which they have no value, or `None` if none is rejected.
pub fn remove_rejected(points: &RecordBatch, rejected: Vec<RejectedRows>) -> Option<(RecordBatch, Screening)> {
    if rejected.is_empty() {
        return None;
    }
    let removed: FxHashSet<u32> = rejected.iter().flat_map(|group| &group.rows).copied().collect();
    let positions: Vec<u32> = (0..to_u32(points.num_rows())).filter(|row| !removed.contains(row)).collect();
    let kept = take_record_batch(points, &UInt32Array::from(positions.clone())).ok()?;
    let used = (0..kept.num_columns()).filter(|index| kept.column(*index).logical_null_count() < kept.num_rows());
    Some((kept.project(&Vec::from_iter(used)).ok()?, Screening { positions, rejected }))
}

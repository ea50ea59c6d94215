//! Chooses the in-memory encoding of each column of a batch: run-end, dictionary, packed or plain.

use std::cell::OnceCell;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array, make_array};
use arrow::compute::{partition, take};
use overlay_core::TableSchema;

use arrow::error::ArrowError;
use overlay_core::lengths::to_u32;

use super::{SharedRows, StoredColumn};
use crate::dictionary_column::{CACHED_VALUES_MAX, DictionaryColumn};
use crate::packed_column::PackedColumn;

/// The minimum average run length for which run-end encoding is worthwhile.
pub(crate) const ROWS_PER_RUN_MIN: usize = 3;

/// Applies run-end encoding to the tags if their runs are long enough, and dictionary encoding to other
/// columns with few distinct values. Packs the rest if possible.
pub(crate) fn compact(table: &TableSchema, batch: &RecordBatch) -> Result<SharedRows, ArrowError> {
    let (run_columns, run_starts) =
        find_runs(table, batch).unwrap_or_else(|| (Vec::new(), UInt32Array::from(Vec::<u32>::new())));
    let run_ends = match run_starts.is_empty() {
        true => Vec::new(),
        false => run_starts.values().iter().skip(1).copied().chain([to_u32(batch.num_rows())]).collect(),
    };
    let every_row = OnceCell::new();
    let every_row = || every_row.get_or_init(|| UInt32Array::from_iter_values(0..to_u32(batch.num_rows())));
    let columns = batch.columns().iter().enumerate().map(|(index, column)| {
        if run_columns.contains(&index) {
            return Ok(StoredColumn::ByRun(copy_rows(column, &run_starts)?));
        }
        encode_by_row(column, || copy_rows(column, every_row()))
    });
    let columns = columns.collect::<Result<Vec<_>, ArrowError>>()?;
    Ok(SharedRows { columns, run_ends, run_sharers: 1 })
}

/// Chooses among the encodings that have one entry per row. `copy` returns the column in buffers that may be retained.
pub(super) fn encode_by_row(
    column: &ArrayRef,
    copy: impl FnOnce() -> Result<ArrayRef, ArrowError>,
) -> Result<StoredColumn, ArrowError> {
    let coded = match DictionaryColumn::encode(column) {
        Some(coded) if coded.value_count() <= CACHED_VALUES_MAX => return Ok(StoredColumn::Coded(coded)),
        coded => coded,
    };
    let copy = copy()?;
    Ok(match (coded, PackedColumn::encode(&copy)) {
        (Some(coded), Some(packed)) if coded.memory_bytes() < packed.memory_bytes() => StoredColumn::Coded(coded),
        (_, Some(packed)) => StoredColumn::Packed(packed),
        (coded, None) => coded.map_or(StoredColumn::ByRow(copy), StoredColumn::Coded),
    })
}

/// Copies the given rows of a column, and its dictionary, into new buffers. A decoder's buffers may be twice as large
/// as their contents, and would be retained for as long as the partition is in memory.
fn copy_rows(column: &ArrayRef, rows: &UInt32Array) -> Result<ArrayRef, ArrowError> {
    let taken = take(column, rows, None)?;
    let Some(dictionary) = taken.as_any_dictionary_opt() else { return Ok(taken) };
    let values = dictionary.values();
    let values = take(values, &UInt32Array::from_iter_values(0..to_u32(values.len())), None)?;
    Ok(dictionary.with_values(values))
}

/// Returns the indices of the tags and the first row of each run, or `None` if run-end encoding is not worthwhile. A
/// new run starts wherever one of the tags changes.
fn find_runs(table: &TableSchema, batch: &RecordBatch) -> Option<(Vec<usize>, UInt32Array)> {
    let tags: Vec<usize> = (0..batch.num_columns()).filter(|column| table.is_tag(*column)).collect();
    // Equal keys imply equal strings. Floats are compared by total order, so -0.0 and +0.0 remain distinct.
    let values = |column: &usize| match batch.column(*column).as_any_dictionary_opt() {
        Some(strings) => make_array(strings.keys().to_data()),
        None => Arc::clone(batch.column(*column)),
    };
    let runs = partition(&tags.iter().map(values).collect::<Vec<_>>()).ok()?;
    let is_worthwhile = !runs.is_empty() && runs.len() * ROWS_PER_RUN_MIN <= batch.num_rows();
    is_worthwhile.then(|| (tags, runs.ranges().iter().map(|rows| to_u32(rows.start)).collect()))
}

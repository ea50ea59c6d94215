//! Chooses the in-memory encoding of each column of a batch: run-end, dictionary or plain.

use std::cell::OnceCell;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array, downcast_dictionary_array};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, Float64Type};
use arrow::error::ArrowError;
use overlay_core::lengths::to_u32;

use super::{SharedRows, StoredColumn};
use crate::dictionary_column::DictionaryColumn;

/// Returns whether a column is a candidate for run-end encoding: it is non-nullable and not a timestamp.
///
/// Such columns describe the site and parameter, so they are constant over a site's day. A new run starts wherever one
/// of them changes.
pub fn is_run_candidate(field: &Field) -> bool {
    !field.is_nullable() && !matches!(field.data_type(), DataType::Timestamp(..))
}

/// The minimum average run length for which run-end encoding is worthwhile.
pub(crate) const ROWS_PER_RUN_MIN: usize = 3;

/// Applies run-end encoding if the batch has suitable columns and long enough runs, and dictionary encoding to other
/// columns with few distinct values.
pub(crate) fn compact(batch: &RecordBatch) -> Result<SharedRows, ArrowError> {
    let (run_columns, run_starts) =
        find_runs(batch).unwrap_or_else(|| (Vec::new(), UInt32Array::from(Vec::<u32>::new())));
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
        Ok(match DictionaryColumn::encode(column) {
            Some(coded) => StoredColumn::Coded(coded),
            None => StoredColumn::ByRow(copy_rows(column, every_row())?),
        })
    });
    let columns = columns.collect::<Result<Vec<_>, ArrowError>>()?;
    Ok(SharedRows { schema: batch.schema(), columns, run_ends })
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

/// Returns the indices of the columns to run-end encode and the first row of each run, or `None` if that is not
/// worthwhile.
fn find_runs(batch: &RecordBatch) -> Option<(Vec<usize>, UInt32Array)> {
    let schema = batch.schema();
    let fields = schema.fields().iter().enumerate();
    let run_columns: Vec<usize> = fields.filter(|(_, field)| is_run_candidate(field)).map(|(index, _)| index).collect();
    if run_columns.is_empty() {
        return None;
    }
    let rows = u32::try_from(batch.num_rows()).ok()?;
    // Whether each row differs from the previous one.
    let mut is_run_start = vec![false; batch.num_rows()];
    *is_run_start.first_mut()? = true;
    for index in &run_columns {
        mark_changes(batch.column(*index), &mut is_run_start)?;
    }
    let run_starts: Vec<u32> = (0..rows).filter(|row| is_run_start[*row as usize]).collect();
    if run_starts.len() * ROWS_PER_RUN_MIN > batch.num_rows() {
        return None;
    }
    Some((run_columns, UInt32Array::from(run_starts)))
}

/// Marks each row whose value differs from the previous row's. Returns `None` if the column has nulls or an unsupported
/// type.
fn mark_changes(column: &ArrayRef, is_run_start: &mut [bool]) -> Option<()> {
    if column.null_count() > 0 {
        return None;
    }
    fn mark<T: PartialEq>(values: &[T], is_run_start: &mut [bool]) {
        for (pair, is_start) in values.windows(2).zip(&mut is_run_start[1..]) {
            *is_start |= pair[0] != pair[1];
        }
    }
    if column.data_type() == &DataType::Float64 {
        // Compare bit patterns, so that -0.0 and +0.0 remain distinct.
        let bits: Vec<u64> =
            column.as_primitive::<Float64Type>().values().iter().map(|value| value.to_bits()).collect();
        mark(&bits, is_run_start);
        return Some(());
    }
    downcast_dictionary_array!(
        column => {
            mark(column.keys().values(), is_run_start);
            Some(())
        },
        _ => None
    )
}

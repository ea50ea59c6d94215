//! Measures each row of a batch and splits the batch by size.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::Field;
use arrow::error::ArrowError;

use super::arrow_bytes::key_bytes;
use super::{EXTRA_PORTION_BYTES, ROW_BYTES_MAX, Size};
use crate::encoding::Encoding;

/// The encoded size of each row of a batch.
pub(super) struct SizedRows {
    rows: usize,
    /// The fixed overhead per portion, in bytes.
    frame: u64,
    /// The fixed bytes per row.
    per_row: u64,
    variable_columns: Vec<VaryingSize>,
}

/// The sizes of a column whose values vary in size.
enum VaryingSize {
    ByRow(Vec<u64>),
    /// Dictionary values, each counted once per portion.
    Shared {
        keys: Vec<usize>,
        bytes: Vec<u64>,
        /// For each value, the number of the last portion in which it was counted.
        last_counted_in: Vec<u32>,
    },
}

/// A range of rows and its size bound.
pub(super) struct SizedRange {
    pub rows: Range<usize>,
    pub size: Size,
}

impl SizedRows {
    pub fn new(batch: &RecordBatch, encoding: &dyn Encoding) -> Result<SizedRows, ArrowError> {
        let mut per_row = encoding.row_bytes(&batch.schema());
        let mut variable_columns = Vec::new();
        for (field, values) in batch.schema().fields().iter().zip(batch.columns()) {
            if let Some(bytes) = encoding.fixed_bytes(field.data_type()) {
                per_row += bytes;
                continue;
            }
            match values.as_any_dictionary_opt().filter(|_| !encoding.repeats_strings()) {
                None => variable_columns.push(VaryingSize::ByRow(encoding.value_bytes(field, values)?)),
                Some(dictionary) => {
                    per_row += key_bytes(dictionary.keys().data_type());
                    if dictionary.values().is_empty() {
                        continue;
                    }
                    let plain_field = Arc::new(Field::new(field.name(), dictionary.values().data_type().clone(), true));
                    let bytes = encoding.value_bytes(&plain_field, dictionary.values())?;
                    let last_counted_in = vec![0; bytes.len()];
                    variable_columns.push(VaryingSize::Shared {
                        keys: dictionary.normalized_keys(),
                        bytes,
                        last_counted_in,
                    });
                }
            }
        }
        let frame = encoding.portion_bytes(&batch.schema());
        Ok(SizedRows { rows: batch.num_rows(), frame, per_row, variable_columns })
    }

    /// Adds a row to the portion with the given number. Returns two counts of variable-width bytes: those that the row
    /// adds to the portion, and those that it would need if it shared no values with other rows.
    fn add(&mut self, row: usize, portion: u32) -> (u64, u64) {
        let mut added = 0;
        let mut standalone = 0;
        for column in &mut self.variable_columns {
            match column {
                VaryingSize::ByRow(bytes) => {
                    added += bytes[row];
                    standalone += bytes[row];
                }
                VaryingSize::Shared { keys, bytes, last_counted_in } => {
                    let key = keys[row];
                    standalone += bytes[key];
                    if last_counted_in[key] != portion {
                        last_counted_in[key] = portion;
                        added += bytes[key];
                    }
                }
            }
        }
        (added, standalone)
    }

    /// Splits the rows into portions. The size limit of a portion is the larger of `bytes_max` and the size of its
    /// first row plus [`EXTRA_PORTION_BYTES`].
    pub fn split(mut self, bytes_max: u64) -> Vec<SizedRange> {
        let frame = self.frame;
        let per_row = self.per_row;
        let mut portions: Vec<SizedRange> = Vec::new();
        let mut current: u32 = 1;
        // The state of the current portion.
        let mut start = 0;
        let mut variable_total = 0;
        let mut variable_row_max = 0;
        let mut first_row_bytes = 0;
        let sized_range = |rows: Range<usize>, variable_total, variable_row_max| SizedRange {
            rows,
            size: Size::Rows { frame, per_row, variable_total, variable_row_max },
        };
        for row in 0..self.rows {
            let (mut added, standalone) = self.add(row, current);
            let bytes = (row + 1 - start) as u64 * per_row + variable_total + added;
            let is_full = bytes > bytes_max && bytes - first_row_bytes > EXTRA_PORTION_BYTES;
            // A row that may exceed the message limit gets its own portion, so that it can be measured exactly.
            let may_be_oversized = frame + first_row_bytes.max(standalone + per_row) > ROW_BYTES_MAX;
            if row > start && (is_full || may_be_oversized) {
                portions.push(sized_range(start..row, variable_total, variable_row_max));
                current += 1;
                (start, variable_total, variable_row_max) = (row, 0, 0);
                added = self.add(row, current).0;
            }
            if row == start {
                first_row_bytes = added + per_row;
            }
            variable_total += added;
            variable_row_max = variable_row_max.max(standalone);
        }
        portions.push(sized_range(start..self.rows, variable_total, variable_row_max));
        portions
    }
}

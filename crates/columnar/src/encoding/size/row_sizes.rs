//! Rows whose bytes are known one by one, and how they are divided.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::Field;
use arrow::error::ArrowError;

use super::arrow_bytes::key_bytes;
use super::{BESIDE_ROW_BYTES, ROW_BYTES_MAX, Size};
use crate::encoding::Encoding;

/// Rows whose bytes are known one by one.
pub(super) struct SizedRows {
    rows: usize,
    /// Of a part.
    frame: u64,
    /// Of every row.
    each: u64,
    varied: Vec<VaryingSize>,
}

/// What is not the same in every row of a column.
enum VaryingSize {
    ByRow(Vec<u64>),
    /// Texts of a dictionary, each counted once a part.
    Shared {
        keys: Vec<usize>,
        bytes: Vec<u64>,
        /// For each the number of the last part that has it.
        counted: Vec<u32>,
    },
}

/// Some rows, one after the other.
pub(super) struct SizedPart {
    pub rows: Range<usize>,
    pub size: Size,
}

impl SizedRows {
    pub fn new(batch: &RecordBatch, encoding: &dyn Encoding) -> Result<SizedRows, ArrowError> {
        let (mut each, mut varied) = (encoding.row_bytes(&batch.schema()), Vec::new());
        for (field, values) in batch.schema().fields().iter().zip(batch.columns()) {
            if let Some(bytes) = encoding.fixed_bytes(field.data_type()) {
                each += bytes;
                continue;
            }
            match values.as_any_dictionary_opt().filter(|_| !encoding.repeats_texts()) {
                None => varied.push(VaryingSize::ByRow(encoding.value_bytes(field, values)?)),
                Some(dictionary) => {
                    each += key_bytes(dictionary.keys().data_type());
                    if dictionary.values().is_empty() {
                        continue;
                    }
                    let plain = Arc::new(Field::new(field.name(), dictionary.values().data_type().clone(), true));
                    let bytes = encoding.value_bytes(&plain, dictionary.values())?;
                    let counted = vec![0; bytes.len()];
                    varied.push(VaryingSize::Shared { keys: dictionary.normalized_keys(), bytes, counted });
                }
            }
        }
        Ok(SizedRows { rows: batch.num_rows(), frame: encoding.portion_bytes(&batch.schema()), each, varied })
    }

    /// What a row adds to the part of this number beyond what each has, and what it would take alone.
    fn add(&mut self, row: usize, part: u32) -> (u64, u64) {
        let (mut added, mut alone) = (0, 0);
        for varied in &mut self.varied {
            match varied {
                VaryingSize::ByRow(bytes) => {
                    added += bytes[row];
                    alone += bytes[row];
                }
                VaryingSize::Shared { keys, bytes, counted } => {
                    let key = keys[row];
                    alone += bytes[key];
                    if counted[key] != part {
                        counted[key] = part;
                        added += bytes[key];
                    }
                }
            }
        }
        (added, alone)
    }

    /// None of them has more bytes, unless its first row leaves less than [`BESIDE_ROW_BYTES`]: then it has these
    /// beside.
    pub fn parts(mut self, bytes_max: u64) -> Vec<SizedPart> {
        let (frame, each) = (self.frame, self.each);
        let (mut parts, mut number): (Vec<SizedPart>, u32) = (Vec::new(), 1);
        // Of the part that is open.
        let (mut start, mut others, mut others_of_row, mut first) = (0, 0, 0, 0);
        let close = |rows: Range<usize>, others, others_of_row| SizedPart {
            rows,
            size: Size::Rows { frame, each, others, others_of_row },
        };
        for row in 0..self.rows {
            let (mut added, alone) = self.add(row, number);
            let bytes = (row + 1 - start) as u64 * each + others + added;
            let is_too_much = bytes > bytes_max && bytes - first > BESIDE_ROW_BYTES;
            // One that may be too large for a message is to be looked at alone.
            let is_giant = frame + first.max(alone + each) > ROW_BYTES_MAX;
            if row > start && (is_too_much || is_giant) {
                parts.push(close(start..row, others, others_of_row));
                number += 1;
                (start, others, others_of_row) = (row, 0, 0);
                added = self.add(row, number).0;
            }
            if row == start {
                first = added + each;
            }
            others += added;
            others_of_row = others_of_row.max(alone);
        }
        parts.push(close(start..self.rows, others, others_of_row));
        parts
    }
}

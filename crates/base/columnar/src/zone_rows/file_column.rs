//! Converts the columns that were read from a partition's file to runs and codes, without decoding them.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, DictionaryArray, Int32Array};
use arrow::buffer::{BooleanBuffer, NullBuffer, ScalarBuffer};
use arrow::compute::take;
use arrow::error::ArrowError;
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::table::dictionary_type;

use super::compact::ROWS_PER_RUN_MIN;
use super::{SharedRows, StoredColumn, ZoneRows};
use crate::dictionary_column::DictionaryColumn;
use crate::ordered::{collect_mask, pack_bits};

/// A column as a file stores it. Cheap to clone.
#[derive(Debug, Clone)]
pub enum FileColumn {
    /// One value per row, in the table's type.
    Plain(ArrayRef),
    /// Distinct values in any order, and an index for each row. The index of a null is the number of values. The values
    /// of a dictionary type are its strings.
    Indexed { values: ArrayRef, indices: ScalarBuffer<u16> },
}

impl ZoneRows {
    /// Combines some leading columns of `table`, each with `rows` rows. Selecting a column that is `None` is an error.
    ///
    /// # Errors
    /// Fails if an index is out of range.
    pub fn from_file(table: &TableSchema, columns: &[Option<FileColumn>], rows: usize) -> Result<ZoneRows, ArrowError> {
        let tags = columns.iter().enumerate().filter_map(|(index, column)| match column {
            Some(FileColumn::Indexed { indices, .. }) if table.is_tag(index) => Some(indices.as_ref()),
            _ => None,
        });
        let run_ends = find_run_ends(tags.collect(), rows);
        let store = |(index, column): (usize, &Option<FileColumn>)| {
            let (values, indices) = match column {
                None => return Ok(StoredColumn::NotRead),
                Some(FileColumn::Plain(values)) => return Ok(StoredColumn::ByRow(Arc::clone(values))),
                Some(FileColumn::Indexed { values, indices }) => (values, indices),
            };
            let look_up = |indices: Vec<i32>| {
                let nulls = NullBuffer::new(collect_mask(&indices, |index| index as usize != values.len()));
                let indices = Int32Array::new(indices.into(), Some(nulls).filter(|nulls| nulls.null_count() > 0));
                match table.columns[index].data_type == dictionary_type() {
                    true => Ok(Arc::new(DictionaryArray::try_new(indices, Arc::clone(values))?) as ArrayRef),
                    false => take(values, &indices, None),
                }
            };
            if table.is_tag(index) && !run_ends.is_empty() {
                return look_up(run_ends.iter().map(|end| indices[*end as usize - 1].into()).collect())
                    .map(StoredColumn::ByRun);
            }
            match DictionaryColumn::from_indices(values, indices) {
                Some(coded) => Ok(StoredColumn::Coded(coded)),
                None => look_up(indices.iter().copied().map(i32::from).collect()).map(StoredColumn::ByRow),
            }
        };
        let columns = columns.iter().enumerate().map(store).collect::<Result<_, _>>()?;
        Ok(ZoneRows::new(Arc::clone(table.arrow()), SharedRows { columns, run_ends, run_sharers: 1 }, rows))
    }
}

/// Returns the end of each range of rows in which no tag changes. Returns none if there is no tag or they are too short.
fn find_run_ends(tags: Vec<&[u16]>, rows: usize) -> Vec<u32> {
    if tags.is_empty() || rows == 0 {
        return Vec::new();
    }
    // Comparing into bytes vectorizes.
    let mut is_last = vec![0_u8; rows.next_multiple_of(64)];
    for indices in tags {
        let neighbors = indices.iter().zip(&indices[1..]);
        is_last.iter_mut().zip(neighbors).for_each(|(is_last, (index, next))| *is_last |= u8::from(index != next));
    }
    is_last[rows - 1] = 1;
    let is_last = BooleanBuffer::new(is_last.as_chunks().0.iter().map(pack_bits).collect(), 0, rows);
    let is_worthwhile = is_last.count_set_bits() * ROWS_PER_RUN_MIN <= rows;
    if is_worthwhile { is_last.set_indices().map(|row| to_u32(row + 1)).collect() } else { Vec::new() }
}

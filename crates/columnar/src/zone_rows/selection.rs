//! Extracts the selected rows of a zone from its encoded columns.

use std::cell::OnceCell;

use arrow::array::{ArrayRef, UInt32Array, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::error::ArrowError;
use overlay_core::lengths::to_u32;

use super::{StoredColumn, ZoneRows};
use crate::dictionary_column::DictionaryColumn;
use crate::encoding::row_block::DictionaryCodes;

/// The selected rows of a zone, with lazily computed indices that all columns share.
pub(super) struct Selection<'a> {
    zone: &'a ZoneRows,
    /// The number of selected rows.
    pub count: usize,
    /// The selected rows, or `None` if all are selected.
    mask: Option<&'a BooleanBuffer>,
    /// The partition row index of each selected row. Used only if there is a mask.
    indices: OnceCell<UInt32Array>,
    runs: OnceCell<UInt32Array>,
}

impl<'a> Selection<'a> {
    pub fn new(zone: &'a ZoneRows, selected: Option<&'a BooleanBuffer>) -> Selection<'a> {
        let count = selected.map_or(zone.rows, BooleanBuffer::count_set_bits);
        let mask = selected.filter(|_| count < zone.rows);
        Selection { zone, count, mask, indices: OnceCell::new(), runs: OnceCell::new() }
    }

    pub fn column(&self, column: usize) -> Result<ArrayRef, ArrowError> {
        let zone = self.zone;
        let Some(stored) = zone.shared.columns.get(column) else {
            return Ok(new_null_array(zone.schema.field(column).data_type(), self.count));
        };
        match stored {
            StoredColumn::NotRead => {
                Err(ArrowError::ComputeError("cannot select a column that was not loaded".to_owned()))
            }
            StoredColumn::ByRow(values) => match self.mask {
                Some(mask) => take(values, self.indices(mask), None),
                None => Ok(values.slice(zone.start, zone.rows)),
            },
            StoredColumn::Coded(coded) => Ok(match self.mask {
                Some(mask) => coded.take(self.indices(mask).values()),
                None => coded.slice(zone.start..zone.start + zone.rows),
            }),
            StoredColumn::Packed(packed) => Ok(match self.mask {
                Some(mask) => packed.take(self.indices(mask).values()),
                None => packed.slice(zone.start..zone.start + zone.rows),
            }),
            StoredColumn::ByRun(values) => take(values, self.runs.get_or_init(|| self.run_indices()), None),
        }
    }

    /// Returns the codes of the selected rows without decoding them.
    pub fn dictionary_codes(&self, coded: &DictionaryColumn) -> DictionaryCodes {
        let zone = self.zone;
        let codes = match self.mask {
            Some(mask) => coded.codes_at(self.indices(mask).values()),
            None => coded.codes(zone.start..zone.start + zone.rows),
        };
        DictionaryCodes { dictionary: coded.dictionary(), codes }
    }

    pub fn indices(&self, mask: &BooleanBuffer) -> &UInt32Array {
        self.indices.get_or_init(|| {
            let mut indices = Vec::with_capacity(self.count);
            for (first, mut word) in (self.zone.start as u32..).step_by(64).zip(mask.bit_chunks().iter_padded()) {
                // With a known length, there is no check of the capacity for each row.
                indices.extend((0..word.count_ones()).map(|_| {
                    let row = first + word.trailing_zeros();
                    word &= word - 1;
                    row
                }));
            }
            UInt32Array::from(indices)
        })
    }

    /// Returns the indices of the runs that contain selected rows, and the number of selected rows in each.
    pub fn selected_runs(&self) -> (Vec<u32>, Vec<u32>) {
        let runs = self.zone.runs();
        let Some(mask) = self.mask else {
            let runs = runs.zip(self.zone.run_ranges()).filter(|(_, rows)| !rows.is_empty());
            return runs.map(|(run, rows)| (to_u32(run), to_u32(rows.len()))).unzip();
        };
        let mut selected = Vec::new();
        let mut counts = Vec::new();
        let mut indices = self.indices(mask).values().as_ref();
        let ends = &self.zone.shared.run_ends;
        let mut run = runs.start;
        while let Some(first) = indices.first() {
            // The next selected row is usually either in the next run or far ahead, so try one step before a binary
            // search.
            if ends[run] <= *first {
                run += 1;
            }
            if ends[run] <= *first {
                run += ends[run..].partition_point(|end| *end <= *first);
            }
            let candidates = &indices[..indices.len().min((ends[run] - first) as usize)];
            let count = candidates.partition_point(|index| *index < ends[run]);
            selected.push(run as u32);
            counts.push(to_u32(count));
            indices = &indices[count..];
        }
        (selected, counts)
    }

    /// Returns the run index of each selected row.
    fn run_indices(&self) -> UInt32Array {
        let mut runs: Vec<u32> = Vec::with_capacity(self.count);
        let (selected, counts) = self.selected_runs();
        selected.into_iter().zip(counts).for_each(|(run, count)| runs.extend(std::iter::repeat_n(run, count as usize)));
        UInt32Array::from(runs)
    }
}

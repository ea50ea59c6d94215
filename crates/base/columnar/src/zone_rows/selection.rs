//! Extracts the selected rows of a zone from its encoded columns.

use std::cell::OnceCell;
use std::ops::Range;

use arrow::array::{Array, ArrayRef, BooleanBufferBuilder, UInt32Array, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{concat, take};
use arrow::error::ArrowError;
use overlay_core::lengths::to_u32;

use super::{StoredColumn, ZoneRows};
use crate::dictionary_column::{DictionaryColumn, Rows};
use crate::encoding::row_block::DictionaryCodes;

/// The average length from which ranges of selected rows are copied as a whole.
const RANGE_ROWS_MIN: usize = 24;

/// The selected rows of a zone, with lazily computed indices that all columns share.
pub(super) struct Selection<'a> {
    zone: &'a ZoneRows,
    /// The number of selected rows.
    pub count: usize,
    /// The selected rows, or `None` if all are selected or `rows` was given.
    mask: Option<&'a BooleanBuffer>,
    rows: OnceCell<Rows>,
    runs: OnceCell<UInt32Array>,
}

impl<'a> Selection<'a> {
    pub fn new(zone: &'a ZoneRows, selected: Option<&'a BooleanBuffer>) -> Selection<'a> {
        let count = selected.map_or(zone.rows, BooleanBuffer::count_set_bits);
        let mask = selected.filter(|_| count < zone.rows);
        Selection { zone, count, mask, rows: OnceCell::new(), runs: OnceCell::new() }
    }

    /// Selects ascending ranges of the zone's rows, which are numbered within the partition.
    pub fn of_ranges(zone: &'a ZoneRows, ranges: Vec<Range<usize>>) -> Selection<'a> {
        let count: usize = ranges.iter().map(Range::len).sum();
        let rows = if count > ranges.len() * RANGE_ROWS_MIN {
            Rows::Ranges(ranges)
        } else {
            Rows::Indices(UInt32Array::from_iter_values(ranges.into_iter().flatten().map(to_u32)))
        };
        Selection { zone, count, mask: None, rows: OnceCell::from(rows), runs: OnceCell::new() }
    }

    pub fn column(&self, column: usize) -> Result<ArrayRef, ArrowError> {
        let zone = self.zone;
        let Some(stored) = zone.shared.columns.get(column) else {
            return Ok(new_null_array(zone.schema.field(column).data_type(), self.count));
        };
        match (stored, self.rows()) {
            (StoredColumn::NotRead, _) => {
                Err(ArrowError::ComputeError("cannot select a column that was not loaded".to_owned()))
            }
            (StoredColumn::ByRow(values), Rows::Indices(indices)) => take(values, indices, None),
            (StoredColumn::ByRow(values), Rows::Ranges(_)) if self.count == zone.rows => {
                Ok(values.slice(zone.start, zone.rows))
            }
            (StoredColumn::ByRow(values), Rows::Ranges(ranges)) if values.data_type().is_primitive() => {
                let slices = Vec::from_iter(ranges.iter().map(|range| values.slice(range.start, range.len())));
                concat(&Vec::from_iter(slices.iter().map(AsRef::as_ref)))
            }
            (StoredColumn::ByRow(values), Rows::Ranges(ranges)) => {
                take(values, &UInt32Array::from_iter_values(ranges.iter().cloned().flatten().map(to_u32)), None)
            }
            (StoredColumn::Coded(coded), _) if self.count == zone.rows => {
                Ok(coded.slice(zone.start..zone.start + zone.rows))
            }
            (StoredColumn::Coded(coded), rows) => Ok(coded.take(rows)),
            (StoredColumn::Packed(packed), rows) => Ok(packed.take(rows)),
            (StoredColumn::ByRun(values), _) => take(values, self.runs.get_or_init(|| self.run_indices()), None),
        }
    }

    /// Returns the codes of the selected rows without decoding them.
    pub fn dictionary_codes(&self, coded: &DictionaryColumn) -> DictionaryCodes {
        DictionaryCodes { dictionary: coded.dictionary(), codes: coded.codes_at(self.rows()) }
    }

    /// Returns the selected rows, numbered within the partition. A condition on tags selects long ranges.
    pub fn rows(&self) -> &Rows {
        let first_row = self.zone.start;
        self.rows.get_or_init(|| {
            let Some(mask) = self.mask else { return Rows::Ranges(vec![first_row..first_row + self.count; 1]) };
            let ranges_max = self.count / RANGE_ROWS_MIN;
            let mut ranges = Vec::new();
            let mut rows = 0;
            for (start, end) in mask.set_slices() {
                rows += end - start;
                ranges.push(first_row + start..first_row + end);
                // Give up early, as for a condition on fields. The first range may be the end of a run.
                if ranges.len() > ranges_max.min(rows / RANGE_ROWS_MIN + 2) {
                    return Rows::Indices(self.indices(mask));
                }
            }
            if ranges.is_empty() { Rows::Indices(self.indices(mask)) } else { Rows::Ranges(ranges) }
        })
    }

    fn indices(&self, mask: &BooleanBuffer) -> UInt32Array {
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
    }

    /// Returns a mask of the zone with those selected rows whose bit is set in `passed`.
    pub fn narrow(&self, passed: &BooleanBuffer) -> BooleanBuffer {
        let ZoneRows { start, rows: len, .. } = *self.zone;
        let mut mask = BooleanBufferBuilder::new(len);
        match self.rows() {
            Rows::Indices(rows) => {
                mask.append_n(len, false);
                passed.set_indices().for_each(|index| mask.set_bit(rows.value(index) as usize - start, true));
            }
            Rows::Ranges(ranges) => {
                let mut offset = 0;
                for range in ranges {
                    mask.append_n(range.start - start - mask.len(), false);
                    mask.append_buffer(&passed.slice(offset, range.len()));
                    offset += range.len();
                }
                mask.append_n(len - mask.len(), false);
            }
        }
        mask.finish()
    }

    /// Returns the indices of the runs that contain selected rows, and the number of selected rows in each.
    pub fn selected_runs(&self) -> (Vec<u32>, Vec<u32>) {
        let ends = &self.zone.shared.run_ends;
        let mut run = self.zone.runs().start;
        let mut run_of = |row: u32| {
            // The next selected row is usually either in the next run or far ahead, so try one step before a binary
            // search.
            if ends[run] <= row {
                run += 1;
            }
            if ends[run] <= row {
                run += ends[run..].partition_point(|end| *end <= row);
            }
            (run as u32, ends[run])
        };
        let mut selected = Vec::new();
        let mut counts = Vec::new();
        let mut add = |run: u32, count: u32| match counts.last_mut().filter(|_| selected.last() == Some(&run)) {
            Some(last) => *last += count,
            None => {
                selected.push(run);
                counts.push(count);
            }
        };
        match self.rows() {
            Rows::Indices(indices) => {
                let mut indices = indices.values().as_ref();
                while let Some(first) = indices.first() {
                    let (run, end) = run_of(*first);
                    let count = indices[..indices.len().min((end - first) as usize)].partition_point(|row| *row < end);
                    add(run, to_u32(count));
                    indices = &indices[count..];
                }
            }
            Rows::Ranges(ranges) => {
                for mut rows in ranges.iter().map(|range| to_u32(range.start)..to_u32(range.end)) {
                    while !rows.is_empty() {
                        let (run, end) = run_of(rows.start);
                        add(run, end.min(rows.end) - rows.start);
                        rows.start = end;
                    }
                }
            }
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

//! The rows of a zone that leave it: which, of which runs, and their columns.

use std::cell::OnceCell;

use arrow::array::{ArrayRef, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::error::ArrowError;
use overlay_core::lengths::in_32_bits;

use super::{HeldColumn, ZoneRows};
use crate::dictionary_column::DictionaryColumn;
use crate::encoding::row_block::DictionaryCodes;

/// The rows of a zone that leave it, and what several columns need to know of them.
pub(super) struct Selection<'a> {
    zone: &'a ZoneRows,
    pub count: usize,
    /// Which rows; `None`: all.
    mask: Option<&'a BooleanBuffer>,
    /// Their places in the partition, if not all leave.
    places: OnceCell<UInt32Array>,
    runs: OnceCell<UInt32Array>,
}

impl<'a> Selection<'a> {
    pub fn new(zone: &'a ZoneRows, kept: Option<&'a BooleanBuffer>) -> Selection<'a> {
        let count = kept.map_or(zone.rows, BooleanBuffer::count_set_bits);
        let mask = kept.filter(|_| count < zone.rows);
        Selection { zone, count, mask, places: OnceCell::new(), runs: OnceCell::new() }
    }

    pub fn column(&self, column: &HeldColumn) -> Result<ArrayRef, ArrowError> {
        let zone = self.zone;
        match column {
            HeldColumn::NotRead => Err(ArrowError::ComputeError("a column that was not read".to_owned())),
            HeldColumn::ByRow(values) => match self.mask {
                Some(mask) => take(values, self.places(mask), None),
                None => Ok(values.slice(zone.start, zone.rows)),
            },
            HeldColumn::Coded(coded) => Ok(match self.mask {
                Some(mask) => coded.take(self.places(mask).values()),
                None => coded.slice(zone.start..zone.start + zone.rows),
            }),
            HeldColumn::ByRun(values) => take(values, self.runs.get_or_init(|| self.run_of_row()), None),
        }
    }

    /// The rows of a column in codes, as they are.
    pub fn placed(&self, coded: &DictionaryColumn) -> DictionaryCodes {
        let zone = self.zone;
        let places = match self.mask {
            Some(mask) => coded.codes_at(self.places(mask).values()),
            None => coded.codes(zone.start..zone.start + zone.rows),
        };
        DictionaryCodes { table: coded.table(), places }
    }

    fn places(&self, mask: &BooleanBuffer) -> &UInt32Array {
        self.places.get_or_init(|| {
            let mut places = Vec::with_capacity(self.count);
            places.extend(mask.set_indices().map(|place| (self.zone.start + place) as u32));
            UInt32Array::from(places)
        })
    }

    /// The runs of which some row leaves, and how many.
    pub fn runs_left(&self) -> (Vec<u32>, Vec<u32>) {
        let runs = self.zone.runs();
        let Some(mask) = self.mask else {
            return (
                runs.map(in_32_bits).collect(),
                self.zone.rows_of_runs().map(|rows| in_32_bits(rows.len())).collect(),
            );
        };
        let (mut left, mut counts) = (Vec::new(), Vec::new());
        let mut places = self.places(mask).values().as_ref();
        let ends = &self.zone.kept.run_ends;
        let mut run = runs.start;
        while let Some(first) = places.first() {
            // The next run of which some leaves is the next one, or far away.
            if ends[run] <= *first {
                run += 1;
            }
            if ends[run] <= *first {
                run += ends[run..].partition_point(|end| *end <= *first);
            }
            let count = places.iter().take_while(|place| **place < ends[run]).count();
            left.push(run as u32);
            counts.push(in_32_bits(count));
            places = &places[count..];
        }
        (left, counts)
    }

    /// For each row that leaves the number of its run.
    fn run_of_row(&self) -> UInt32Array {
        let mut runs: Vec<u32> = Vec::with_capacity(self.count);
        let numbered = (self.zone.runs().start as u32..).zip(self.zone.rows_of_runs());
        match self.mask {
            None => numbered.for_each(|(run, rows)| runs.extend(std::iter::repeat_n(run, rows.len()))),
            Some(mask) => {
                let mut places = self.places(mask).values().iter().peekable();
                for (run, rows) in numbered {
                    let end = (self.zone.start + rows.end) as u32;
                    while places.next_if(|place| **place < end).is_some() {
                        runs.push(run);
                    }
                }
            }
        }
        UInt32Array::from(runs)
    }
}

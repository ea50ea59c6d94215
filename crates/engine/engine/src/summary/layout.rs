//! Divides rows into series and segments.

use std::collections::BTreeSet;
use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, make_comparator};
use arrow::buffer::BooleanBuffer;
use arrow::compute::SortOptions;
use arrow::compute::kernels::cmp::distinct;
use arrow::datatypes::{DataType, TimeUnit};
use datafusion::error::Result;
use overlay_core::TableSchema;

use super::rows::Rows;
use crate::aggregation::encode_as_integers;
use crate::segment::{HOUR_S, Resolution, is_series_column};

/// The segments of consecutive zones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// The first row of each segment in the partition, followed by the end of the last.
    pub offsets: Vec<u32>,
    /// The first row of each *run*: the rows of one zone that have equal tags, and thus ascend in time.
    pub run_starts: Vec<u32>,
}

impl Layout {
    /// Returns the number of segments.
    pub fn len(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Returns the rows of a segment.
    pub fn rows(&self, segment: usize) -> Range<usize> {
        self.offsets[segment] as usize..self.offsets[segment + 1] as usize
    }

    /// Returns the segments of each run.
    pub fn runs(&self) -> Vec<Range<usize>> {
        let starts = self.run_starts.iter().map(|row| self.offsets.partition_point(|offset| offset < row));
        ranges_between(starts.collect(), self.len())
    }

    pub fn memory_bytes(&self) -> usize {
        (self.offsets.capacity() + self.run_starts.capacity()) * size_of::<u32>()
    }
}

/// Returns the range from each of `starts` to the next, or to `end`. They may be in any order, and may repeat.
pub(super) fn ranges_between(mut starts: Vec<usize>, end: usize) -> Vec<Range<usize>> {
    starts.push(end);
    starts.sort();
    starts.dedup();
    starts.windows(2).map(|pair| pair[0]..pair[1]).collect()
}

pub(super) fn time_column(table: &TableSchema) -> usize {
    table.time_column().expect("only tables with a time column are summarized")
}

/// Returns the units of the time column in a second.
pub(crate) fn ticks_per_second(table: &TableSchema) -> i64 {
    ticks_of(&table.columns[time_column(table)].data_type)
}

/// Returns the units of a timestamp in a second.
pub(crate) fn ticks_of(data_type: &DataType) -> i64 {
    match data_type {
        DataType::Timestamp(TimeUnit::Millisecond, _) => 1_000,
        DataType::Timestamp(TimeUnit::Microsecond, _) => 1_000_000,
        DataType::Timestamp(TimeUnit::Nanosecond, _) => 1_000_000_000,
        _ => 1,
    }
}

/// Returns the columns that [`runs`] and [`segment_starts`] need.
pub(super) fn dividing_columns(table: &TableSchema) -> BTreeSet<usize> {
    (0..table.columns.len()).filter(|column| is_series_column(table, *column)).chain([time_column(table)]).collect()
}

/// Divides the ranges of `rows` where one of the tags that were read changes.
pub(super) fn runs(rows: &Rows, table: &TableSchema) -> Result<Vec<Range<usize>>> {
    let mut starts = Vec::from_iter(rows.ranges.iter().map(|range| range.start));
    for (_, values) in rows.columns.iter().filter(|(column, _)| is_series_column(table, **column)) {
        starts.extend(changes(values)?.set_indices().map(|row| row + 1));
    }
    Ok(ranges_between(starts, rows.len()))
}

/// Returns the first row of each segment of `runs`, in ascending order.
pub(super) fn segment_starts(
    rows: &Rows,
    runs: &[Range<usize>],
    resolution: Resolution,
    table: &TableSchema,
) -> Result<Vec<usize>> {
    let times = encode_as_integers(&rows.columns[&time_column(table)])?;
    let mut starts = Vec::new();
    for run in runs {
        starts.push(run.start);
        if resolution == Resolution::Hour {
            add_period_starts(times.values(), run, 0, HOUR_S * ticks_per_second(table), &mut starts);
        }
    }
    Ok(starts)
}

/// Appends the rows of `run` that are the first after a time that is `phase` past a multiple of `period`.
pub(super) fn add_period_starts(times: &[i64], run: &Range<usize>, phase: i64, period: i64, starts: &mut Vec<usize>) {
    let mut end = period_end(times[run.start], phase, period);
    for (row, time) in run.clone().zip(&times[run.clone()]).skip(1) {
        if *time >= end {
            starts.push(row);
            end = period_end(*time, phase, period);
        }
    }
}

/// Returns the first time after `time` that is `phase` past a multiple of `period`.
#[inline]
pub(super) fn period_end(time: i64, phase: i64, period: i64) -> i64 {
    time.saturating_add(period - time.saturating_sub(phase).rem_euclid(period))
}

/// Returns for each value but the last whether the next one differs. There must be at least one value.
pub(crate) fn changes(values: &ArrayRef) -> Result<BooleanBuffer> {
    let values: &dyn Array = values.as_any_dictionary_opt().map_or(values, |strings| strings.keys());
    let count = values.len() - 1;
    if values.data_type().is_nested() {
        let compare = make_comparator(values, values, SortOptions::default())?;
        return Ok(BooleanBuffer::collect_bool(count, |row| compare(row, row + 1).is_ne()));
    }
    Ok(distinct(&values.slice(0, count), &values.slice(1, count))?.values().clone())
}

//! Adds the missing buckets of each series to the result of a grouping.
//!
//! The rows of a series must be adjacent. A grouping by series produces them so, and [`FilledAggregate`] then fills each
//! series as soon as it is grouped. Other plans sort by the keys first; see [`super::sorted_gap_fill`].

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, Int64Array, RecordBatch, UInt32Array, new_null_array};
use arrow::buffer::NullBuffer;
use arrow::compute::{partition, take};
use arrow::datatypes::SchemaRef;
use datafusion::common::{DataFusionError, Result, ScalarValue, internal_err};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use overlay_columnar::array_size::batch_bytes;
use overlay_columnar::ordered;
use overlay_core::lengths::to_u32;
use overlay_functions::datetime::buckets;
use overlay_functions::sql_err;
use overlay_sql::syntax::gap_fill::Fill;

use super::aggregate::SeriesAggregate;
use super::buffer::{Pass, pack};
use super::{Batches, SeriesOperation, concat_next, flatten};
use crate::aggregation::encode_as_integers;
use crate::batches::{BATCH_ROWS, batch_of};

/// The maximum number of series times the number of buckets: a year by the hour for 11,000 series.
const ROWS_MAX: usize = 100_000_000;

/// The working memory per output row, besides 4 bytes per column: two copies of its bucket, and its position.
const ROW_BYTES: usize = 32;

/// The position of a row that does not exist.
const NO_ROW: u32 = u32::MAX;

/// The sort key of a NULL bucket. No time is this late.
const NO_BUCKET: i64 = i64::MAX;

/// Describes the rows to add; see [`overlay_sql::syntax::gap_fill::GapFill`].
#[derive(Debug)]
pub struct GapFiller {
    pub fills: Vec<Fill>,
    /// The index of the column of the buckets.
    pub bucket: usize,
    /// The width, the time zone and the bounds. A subquery among them has its value only during execution.
    pub constants: Vec<Arc<dyn PhysicalExpr>>,
    /// For each bound, how a time must compare with it.
    pub operators: Vec<Operator>,
    pub schema: SchemaRef,
    /// The keys of all buckets in ascending order. They are listed on first use, so that planning stays cheap.
    pub buckets: OnceLock<Result<Int64Array, Arc<DataFusionError>>>,
}

impl GapFiller {
    /// Returns the indices of the columns that identify a series.
    pub fn keys(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.fills.len()).filter(|column| self.fills[*column] == Fill::Key)
    }

    /// Returns the rows of each series in `rows`, where they are adjacent.
    pub fn find_series(&self, rows: &RecordBatch) -> Result<Vec<Range<usize>>> {
        let keys: Vec<ArrayRef> = self.keys().map(|column| Arc::clone(rows.column(column))).collect();
        Ok(if keys.is_empty() { std::iter::once(0..rows.num_rows()).collect() } else { partition(&keys)?.ranges() })
    }

    /// Returns the keys of all buckets.
    ///
    /// # Errors
    /// Fails if the arguments are invalid, or if there are too many buckets for `series_count` series.
    pub fn checked_buckets(&self, series_count: usize) -> Result<Int64Array> {
        let buckets = self
            .buckets
            .get_or_init(|| self.list_buckets().map_err(Arc::new))
            .clone()
            .map_err(DataFusionError::Shared)?;
        if series_count.saturating_mul(buckets.len()) > ROWS_MAX {
            return sql_err!(
                ProgramLimitExceeded,
                "time_bucket_gapfill exceeds the limit of {ROWS_MAX} rows with {} buckets for each of at least \
                 {series_count} series; use a larger width, a shorter range or fewer series",
                buckets.len()
            );
        }
        Ok(buckets)
    }

    fn list_buckets(&self) -> Result<Int64Array> {
        let row = batch_of(Vec::new(), 1)?;
        let mut values = Vec::new();
        for constant in &self.constants {
            values.push(ScalarValue::try_from_array(&constant.evaluate(&row)?.into_array(1)?, 0)?);
        }
        let [width, time_zone, bounds @ ..] = values.as_slice() else {
            return internal_err!("time_bucket_gapfill lacks its width");
        };
        let bounds: Vec<_> = self.operators.iter().copied().zip(bounds.iter().cloned()).collect();
        let data_type = self.schema.field(self.bucket).data_type();
        Ok(encode_as_integers(&buckets::between(width, time_zone, &bounds, data_type)?)?)
    }

    /// Returns the rows of whole `series` together with the missing ones. `memory` is resized to cover `rows` too.
    pub fn fill(
        self: Arc<Self>,
        rows: RecordBatch,
        series: Vec<Range<usize>>,
        buckets: Int64Array,
        memory: MemoryReservation,
    ) -> Result<Batches> {
        let rows_max = |rows: &Range<usize>| rows.len() + buckets.len();
        let longest = series.iter().map(rows_max).max().unwrap_or(0);
        let unit_rows = longest.max(BATCH_ROWS).min(series.iter().map(rows_max).sum());
        memory.try_resize(batch_bytes(&rows) as usize + unit_rows * (ROW_BYTES + 4 * self.fills.len()))?;
        let times = encode_as_integers(rows.column(self.bucket))?;
        let units = pack(series.iter().map(rows_max), BATCH_ROWS);
        Ok(flatten(units.into_iter().map(move |unit| {
            let _keep_reserved = &memory;
            let mut layout = Layout::default();
            series[unit].iter().for_each(|series| layout.add_series(series.clone(), &times, buckets.values()));
            Ok(Arc::clone(&self).batches(layout, rows.clone()))
        })))
    }

    fn batches(self: Arc<Self>, layout: Layout, rows: RecordBatch) -> impl Iterator<Item = Result<RecordBatch>> + Send {
        let sources = self.fills.iter().zip(rows.columns()).map(|(fill, values)| layout.sources(*fill, values));
        let sources: Vec<Vec<u32>> = sources.collect();
        (0..layout.times.len()).step_by(BATCH_ROWS).map(move |start| {
            let part = start..layout.times.len().min(start + BATCH_ROWS);
            let column = |(index, values): (usize, &ArrayRef)| {
                if index == self.bucket {
                    let times = &layout.times[part.clone()];
                    let times = Int64Array::new(times.to_vec().into(), nulls(times, NO_BUCKET));
                    return ordered::from_keys(&times, values.data_type());
                }
                let sources = &sources[index][part.clone()];
                let positions = sources.iter().map(|row| if *row == NO_ROW { 0 } else { *row }).collect();
                match values.is_empty() {
                    true => Ok(new_null_array(values.data_type(), sources.len())),
                    false => take(values, &UInt32Array::new(positions, nulls(sources, NO_ROW)), None),
                }
            };
            let columns = rows.columns().iter().enumerate().map(column).collect::<Result<_, _>>()?;
            Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
        })
    }
}

/// Marks the occurrences of `null` as NULL.
fn nulls<T: Copy + PartialEq>(values: &[T], null: T) -> Option<NullBuffer> {
    Some(NullBuffer::new(ordered::collect_mask(values, |value| value != null))).filter(|nulls| nulls.null_count() > 0)
}

impl fmt::Display for GapFiller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "gapfill=[{}]", self.schema.field(self.bucket).name())
    }
}

/// The output rows of consecutive series.
#[derive(Default)]
struct Layout {
    /// The bucket of each output row.
    times: Vec<i64>,
    /// The input row of each output row, or [`NO_ROW`] for an added one.
    rows: Vec<u32>,
    /// The ranges of output rows within which values are carried, each with an input row that has their keys.
    runs: Vec<(Range<usize>, u32)>,
}

impl Layout {
    /// Merges the input rows of one series, in any order, with all `buckets`.
    fn add_series(&mut self, series: Range<usize>, times: &Int64Array, mut buckets: &[i64]) {
        let time = |row: usize| if times.is_valid(row) { times.value(row) } else { NO_BUCKET };
        let mut sorted: Vec<(i64, u32)> = series.clone().map(|row| (time(row), to_u32(row))).collect();
        sorted.sort_unstable();
        // The group of the rows without a time has no neighbours.
        let timeless = sorted.pop_if(|(time, _)| *time == NO_BUCKET);
        let start = self.times.len();
        for (time, row) in sorted {
            while let [bucket, later @ ..] = buckets
                && *bucket <= time
            {
                if *bucket < time {
                    self.push(*bucket, NO_ROW);
                }
                buckets = later;
            }
            self.push(time, row);
        }
        buckets.iter().for_each(|bucket| self.push(*bucket, NO_ROW));
        self.runs.push((start..self.times.len(), to_u32(series.start)));
        if let Some((time, row)) = timeless {
            self.runs.push((self.times.len()..self.times.len() + 1, row));
            self.push(time, row);
        }
    }

    fn push(&mut self, time: i64, row: u32) {
        self.times.push(time);
        self.rows.push(row);
    }

    /// Returns, for each output row, the row of `values` that it takes.
    fn sources(&self, fill: Fill, values: &ArrayRef) -> Vec<u32> {
        let mut sources = self.rows.clone();
        let skipped = values.logical_nulls().filter(|_| fill == Fill::PreviousNotNull);
        for (rows, key_row) in &self.runs {
            let run = &mut sources[rows.clone()];
            let mut carried = NO_ROW;
            let carry = |row: &mut u32| {
                if *row != NO_ROW && skipped.as_ref().is_none_or(|nulls| nulls.is_valid(*row as usize)) {
                    carried = *row;
                }
                *row = carried;
            };
            match fill {
                Fill::Key => run.fill(*key_row),
                Fill::Previous | Fill::PreviousNotNull => run.iter_mut().for_each(carry),
                Fill::Next => run.iter_mut().rev().for_each(carry),
                Fill::Bucket | Fill::Null => {}
            }
        }
        sources
    }
}

/// A grouping by series and bucket, whose result is projected and filled.
#[derive(Debug)]
pub(super) struct FilledAggregate {
    pub aggregate: SeriesAggregate,
    /// The columns of each projection, from the lowest to the highest.
    pub projections: Vec<Vec<Arc<dyn PhysicalExpr>>>,
    pub filler: Arc<GapFiller>,
}

impl fmt::Display for FilledAggregate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.filler, self.aggregate)
    }
}

impl SeriesOperation for FilledAggregate {
    fn compute(self: Arc<Self>, pass: Pass, memory: MemoryReservation) -> Result<Batches> {
        let buckets = self.filler.checked_buckets(pass.keys().first().map_or(1, |key| key.len()))?;
        let mut units = pass.decode(0, &memory)?.into_units();
        Ok(flatten(std::iter::from_fn(move || {
            let groups = units.by_ref().map(|unit| self.aggregate.group(&unit, pass.keys(), &memory.new_empty()));
            Some(concat_next(groups)?.and_then(|groups| {
                let rows = self.projections.iter().try_fold(groups, |rows, columns| project(&rows, columns))?;
                let series = self.filler.find_series(&rows)?;
                Arc::clone(&self.filler).fill(rows, series, buckets.clone(), memory.new_empty())
            }))
        })))
    }
}

fn project(rows: &RecordBatch, columns: &[Arc<dyn PhysicalExpr>]) -> Result<RecordBatch> {
    let columns = columns.iter().map(|column| column.evaluate(rows)?.into_array(rows.num_rows()));
    batch_of(columns.collect::<Result<_>>()?, rows.num_rows())
}

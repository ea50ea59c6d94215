//! Reduces each series to fewer rows with a function that an extension supplies.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, NullArray, RecordBatch, UInt32Array};
use arrow::compute::{FilterBuilder, concat_batches, take, take_record_batch};
use arrow::datatypes::{Schema, SchemaRef, UInt32Type};
use datafusion::common::{Result, internal_err};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_plan::ExecutionPlan;
use overlay_core::lengths::to_u32;
use overlay_core::stats::unix_seconds;

use super::buffer::{Pass, SeriesInput, SeriesRows, pack};
use super::window::sort_by_keys;
use super::{Batches, LookupTarget, SeriesExec, SeriesOperation, flatten};
use crate::aggregation::encode_as_integers;
use crate::batches::{BATCH_ROWS, batch_of, new_batch, split_into_batches};

/// The memory that a reducer and its output may use per input row.
const ROW_BYTES: usize = 160;

/// The most rows of several units that are reduced without yielding, which takes some milliseconds.
const AT_ONCE_ROWS_MAX: usize = 4 * BATCH_ROWS;

/// The rows that are reduced together, if they can be divided. The working memory then stays in the CPU's cache.
const UNIT_ROWS: usize = 2048;

/// The shortest period of a long series that is reduced by itself, in multiples of the margins that are reduced twice.
const PERIOD_MARGINS_MIN: i64 = 16;

/// Computes a few output rows per input row at most.
pub trait Reducer: fmt::Debug + Send + Sync {
    /// Reduces consecutive series. Each input has the same series, and there is at least one input. The
    /// result may omit the columns that `output` lacks.
    fn reduce(&self, inputs: &[Arguments], output: &Schema) -> Result<Reduced>;

    /// Estimates the bytes that [`Self::reduce`] needs beyond the 160 that are reserved for each input row. It is only
    /// asked about a series that is longer than a batch.
    fn extra_bytes(&self, _inputs: &[Arguments]) -> usize {
        0
    }
}

/// The rows that one input has of some series.
pub struct Arguments {
    pub columns: Vec<ArrayRef>,
    /// The rows of each series, in time order. A range is empty only if another input has rows of its series.
    pub series: Vec<Range<usize>>,
    /// The number of rows in the earlier inputs.
    pub first_row: usize,
}

/// Maps the spellings of a string to one of them.
pub type Normalizer = fn(&str) -> String;

/// The output of a [`Reducer`].
pub struct Reduced {
    /// For each output row, the input row from which its other columns are copied, counted across all inputs.
    pub rows: UInt32Array,
    /// The computed columns by name.
    pub columns: Vec<(&'static str, ArrayRef)>,
}

/// A [`Reducer`] with its inputs and its output.
#[derive(Debug)]
pub struct SeriesReduction {
    pub reducer: Arc<dyn Reducer>,
    pub inputs: Vec<ReductionInput>,
    pub schema: SchemaRef,
    pub lookups: Vec<Arc<dyn LookupTarget>>,
    /// `None` if an output row may depend on its whole series.
    pub margins: Option<Margins>,
}

/// The seconds before and after the row that an output row copies, outside of which no row affects it.
#[derive(Debug, Clone, Copy)]
pub struct Margins {
    pub before_s: i64,
    pub after_s: i64,
}

/// The rows of one input that are reduced together, in time order within each series.
struct Unit {
    rows: SeriesRows,
    /// The rows from which output may be copied. The others are the margins of a period.
    own: Range<usize>,
}

/// The use that a reduction makes of the rows of one plan.
#[derive(Debug)]
pub struct ReductionInput {
    /// The columns that identify a series. They have the same types in all inputs.
    pub keys: Vec<(usize, Option<Normalizer>)>,
    /// The index of the time column.
    pub time: usize,
    pub arguments: Vec<Arc<dyn PhysicalExpr>>,
    /// For each output column, its expression over an input row, or `None` if the reducer computes it.
    pub copied: Vec<Option<Arc<dyn PhysicalExpr>>>,
}

impl ReductionInput {
    fn describe(&self, schema: SchemaRef) -> SeriesInput {
        let mut description = SeriesInput::unchanged(schema);
        for (index, (column, normalizer)) in self.keys.iter().enumerate() {
            description.keys.push((*column, *column));
            description.normalizers.extend(normalizer.map(|normalizer| (index, normalizer)));
        }
        description.is_read.fill(true);
        description
    }

    fn sort(&self, mut rows: SeriesRows) -> Result<SeriesRows> {
        let times = encode_as_integers(rows.batch.column(self.time))?;
        if let Some(indices) = sort_by_keys(&rows, times.values()) {
            rows.batch = take_record_batch(&rows.batch, &UInt32Array::from(indices))?;
        }
        Ok(rows)
    }

    fn unix_seconds(&self, rows: &SeriesRows) -> Result<Vec<i64>> {
        let times = rows.batch.column(self.time);
        let data_type = times.data_type();
        Ok(encode_as_integers(times)?.values().iter().map(|time| unix_seconds(*time, data_type)).collect())
    }
}

impl Reduced {
    /// Returns the output that is copied from the input rows in `own`, which are counted from `first_row`.
    fn copied_from(&self, first_row: usize, own: &Range<usize>) -> Result<Reduced> {
        let range = to_u32(first_row + own.start)..to_u32(first_row + own.end);
        let is_selected = BooleanArray::from_unary(&self.rows, |row| range.contains(&row));
        let selection = FilterBuilder::new(&is_selected).optimize().build();
        let mut columns = Vec::with_capacity(self.columns.len());
        for (name, column) in &self.columns {
            columns.push((*name, selection.filter(column)?));
        }
        let first_row = to_u32(first_row);
        let rows = selection.filter(&self.rows)?.as_primitive::<UInt32Type>().unary(|row| row - first_row);
        Ok(Reduced { rows, columns })
    }
}

impl SeriesReduction {
    /// Returns the operator, given a plan for each of [`Self::inputs`] and [`Self::lookups`].
    pub fn into_plan(
        self,
        inputs: Vec<Arc<dyn ExecutionPlan>>,
        lookups: Vec<Arc<dyn ExecutionPlan>>,
        threads: usize,
    ) -> Arc<dyn ExecutionPlan> {
        let mut sources = Vec::new();
        for (plan, input) in inputs.into_iter().zip(&self.inputs) {
            let description = input.describe(plan.schema());
            sources.push((plan, description));
        }
        let schema = Arc::clone(&self.schema);
        let mut plan = SeriesExec::new(sources, Arc::new(self), schema, threads);
        plan.children.extend(lookups);
        Arc::new(plan)
    }

    /// Sorts some series, given their rows in each input, and divides a long one into periods.
    fn units(&self, series: Vec<SeriesRows>) -> Result<Vec<Vec<Unit>>> {
        let sorted =
            self.inputs.iter().zip(series).map(|(input, rows)| input.sort(rows)).collect::<Result<Vec<_>>>()?;
        let is_long = matches!(series_lengths(&sorted)[..], [length] if length > UNIT_ROWS);
        let (true, Some(Margins { before_s, after_s })) = (is_long, self.margins) else {
            return Ok(vec![sorted.into_iter().map(|rows| Unit { own: 0..rows.batch.num_rows(), rows }).collect()]);
        };
        let times = self.inputs.iter().zip(&sorted).map(|(input, rows)| input.unix_seconds(rows));
        let times = times.collect::<Result<Vec<_>>>()?;
        let mut units = Vec::new();
        let mut from = i64::MIN;
        while let Some(first) = nth_time_from(&times, from, 0) {
            let shortest = first.saturating_add(PERIOD_MARGINS_MIN * (before_s + after_s));
            let last = nth_time_from(&times, from, UNIT_ROWS).map_or(i64::MAX, |time| time.max(shortest));
            let mut unit = Vec::new();
            for (rows, times) in sorted.iter().zip(&times) {
                let own = rows_between(times, first, last);
                let all = rows_between(times, first.saturating_sub(before_s), last.saturating_add(after_s));
                let batch = rows.batch.slice(all.start, all.len());
                let rows = SeriesRows { batch, first: rows.first, offsets: vec![0, all.len()] };
                unit.push(Unit { rows, own: own.start - all.start..own.end - all.start });
            }
            units.push(unit);
            let Some(next) = last.checked_add(1) else { break };
            from = next;
        }
        Ok(units)
    }

    /// Reduces one unit of each input.
    fn evaluate(&self, units: &[Unit], memory: &MemoryReservation) -> Result<RecordBatch> {
        let lengths = series_lengths(units.iter().map(|unit| &unit.rows));
        let working_memory = memory.new_empty();
        working_memory.try_grow(lengths.iter().max().unwrap_or(&0) * ROW_BYTES)?;
        let mut arguments = Vec::new();
        let mut row_count = 0;
        for (input, Unit { rows, .. }) in self.inputs.iter().zip(units) {
            let columns = input.arguments.iter().map(|expr| evaluate(expr, &rows.batch)).collect::<Result<_>>()?;
            let series = rows.ranges().zip(&lengths).filter(|(_, length)| **length > 0).map(|(rows, _)| rows);
            arguments.push(Arguments { columns, series: series.collect(), first_row: row_count });
            row_count += rows.batch.num_rows();
        }
        if row_count > BATCH_ROWS {
            working_memory.try_grow(self.reducer.extra_bytes(&arguments))?;
        }
        let reduced = self.reducer.reduce(&arguments, &self.schema)?;
        if units[0].own.len() == row_count {
            return self.output(&self.inputs[0], &units[0].rows.batch, &reduced);
        }
        let mut outputs = Vec::new();
        for ((input, unit), Arguments { first_row, .. }) in self.inputs.iter().zip(units).zip(arguments) {
            outputs.push(self.output(input, &unit.rows.batch, &reduced.copied_from(first_row, &unit.own)?)?);
        }
        Ok(concat_batches(&self.schema, &outputs)?)
    }

    /// Completes `reduced` with the columns that are copied from the `sorted` rows of `input`.
    fn output(&self, input: &ReductionInput, sorted: &RecordBatch, reduced: &Reduced) -> Result<RecordBatch> {
        let mut used = vec![Arc::new(NullArray::new(reduced.rows.len())) as ArrayRef; sorted.num_columns()];
        for column in input.copied.iter().flatten().flat_map(collect_columns).map(|column| column.index()) {
            if used[column].data_type().is_null() {
                used[column] = take(sorted.column(column), &reduced.rows, None)?;
            }
        }
        let rows = batch_of(used, reduced.rows.len())?;
        let columns = input.copied.iter().zip(self.schema.fields()).map(|(copied, field)| {
            match (copied, reduced.columns.iter().find(|(name, _)| name == field.name())) {
                (Some(expr), _) => evaluate(expr, &rows),
                (None, Some((_, column))) => Ok(Arc::clone(column)),
                (None, None) => internal_err!("{self} does not compute {}", field.name()),
            }
        });
        Ok(new_batch(&self.schema, columns.collect::<Result<_>>()?, rows.num_rows())?)
    }
}

fn evaluate(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    expr.evaluate(rows)?.into_array(rows.num_rows())
}

/// Returns the earliest time that one of the ascending `inputs` has after `skipped` others that are not before `from`.
fn nth_time_from(inputs: &[Vec<i64>], from: i64, skipped: usize) -> Option<i64> {
    inputs.iter().filter_map(|times| times.get(times.partition_point(|time| *time < from) + skipped)).min().copied()
}

fn rows_between(times: &[i64], first: i64, last: i64) -> Range<usize> {
    times.partition_point(|time| *time < first)..times.partition_point(|time| *time <= last)
}

/// Returns the number of rows that each series has in all `inputs` together.
fn series_lengths<'a>(inputs: impl IntoIterator<Item = &'a SeriesRows>) -> Vec<usize> {
    let mut lengths = Vec::new();
    for input in inputs {
        lengths.resize(input.ranges().len(), 0);
        lengths.iter_mut().zip(input.ranges()).for_each(|(length, rows)| *length += rows.len());
    }
    lengths
}

impl fmt::Display for SeriesReduction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reduce={:?}", self.reducer)
    }
}

impl SeriesOperation for SeriesReduction {
    fn lookups(&self) -> &[Arc<dyn LookupTarget>] {
        &self.lookups
    }

    fn may_spill(&self) -> bool {
        true
    }

    fn compute(self: Arc<Self>, pass: Pass, memory: MemoryReservation) -> Result<Batches> {
        let inputs = (0..self.inputs.len()).map(|input| pass.decode(input, &memory)).collect::<Result<Vec<_>>>()?;
        let lengths = series_lengths(&inputs);
        let mut units = Vec::new();
        for series in pack(lengths.iter().copied(), UNIT_ROWS) {
            if lengths[series.clone()].iter().any(|length| *length > 0) {
                units.extend(self.units(inputs.iter().map(|input| input.slice(series.clone())).collect())?);
            }
        }
        if units.len() > 1 && lengths.iter().sum::<usize>() > AT_ONCE_ROWS_MAX {
            let results = units.into_iter().map(move |unit| self.evaluate(&unit, &memory).map(split_into_batches));
            return Ok(flatten(results));
        }
        // A statement may have dozens of passes that wait for their consumers, and these then hold only their results.
        let results = units.into_iter().map(|unit| self.evaluate(&unit, &memory)).collect::<Result<Vec<_>>>()?;
        let result_bytes: usize = results.iter().map(RecordBatch::get_array_memory_size).sum();
        memory.resize(result_bytes.min(memory.size()));
        Ok(Box::new(results.into_iter().flat_map(move |result| {
            let _reserved = &memory;
            split_into_batches(result)
        })))
    }
}

//! Reduces each series to fewer rows with a function that an extension supplies.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::{concat_batches, filter, take_record_batch};
use arrow::datatypes::SchemaRef;
use datafusion::common::{Result, internal_err};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::ExecutionPlan;
use overlay_columnar::ordered;
use overlay_core::lengths::to_u32;

use super::buffer::{Pass, SeriesInput, SeriesRows, pack};
use super::window::sort_by_keys;
use super::{Batches, SeriesExec, SeriesOperation, flatten};
use crate::batches::{BATCH_ROWS, split_into_batches};

/// The memory that a reducer and its output may use per input row.
const ROW_BYTES: usize = 160;

/// The most rows of several series that are reduced without yielding, which takes some milliseconds.
const AT_ONCE_ROWS_MAX: usize = 4 * BATCH_ROWS;

/// Computes a few output rows per input row at most.
pub trait Reducer: fmt::Debug + Send + Sync {
    /// Reduces consecutive series. Each input has the same series, and there is at least one input.
    fn reduce(&self, inputs: &[Arguments]) -> Result<Reduced>;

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

/// Holds the rows of a small table for the expressions of a reduction.
pub trait LookupTarget: fmt::Debug + Send + Sync {
    /// Receives all rows before any expression is evaluated. It is called again if a statement scans the view again.
    fn load(&self, rows: &RecordBatch) -> Result<()>;
}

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

    fn sort(&self, rows: &SeriesRows) -> Result<RecordBatch> {
        let Some(times) = ordered::keys(rows.batch.column(self.time)) else { return internal_err!("invalid time") };
        match sort_by_keys(rows, times.values()) {
            Some(indices) => Ok(take_record_batch(&rows.batch, &UInt32Array::from(indices))?),
            None => Ok(rows.batch.clone()),
        }
    }
}

impl Reduced {
    /// Returns the output that is copied from the input rows in `range`, which it numbers from 0.
    fn copied_from(&self, range: Range<u32>) -> Result<Reduced> {
        let is_selected = BooleanArray::from_unary(&self.rows, |row| range.contains(&row));
        let selected = self.rows.values().iter().filter(|row| range.contains(row));
        let mut columns = Vec::with_capacity(self.columns.len());
        for (name, column) in &self.columns {
            columns.push((*name, filter(column, &is_selected)?));
        }
        Ok(Reduced { rows: selected.map(|row| row - range.start).collect(), columns })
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

    /// Reduces the series of `unit`, which has their rows in each input.
    fn evaluate(&self, unit: &[SeriesRows], memory: &MemoryReservation) -> Result<RecordBatch> {
        let lengths = series_lengths(unit);
        let mut batches = Vec::new();
        let mut arguments = Vec::new();
        let mut row_count = 0;
        for (input, rows) in self.inputs.iter().zip(unit) {
            let sorted = input.sort(rows)?;
            let columns = input.arguments.iter().map(|expr| evaluate(expr, &sorted)).collect::<Result<_>>()?;
            let series = rows.ranges().zip(&lengths).filter(|(_, length)| **length > 0).map(|(rows, _)| rows);
            arguments.push(Arguments { columns, series: series.collect(), first_row: row_count });
            row_count += sorted.num_rows();
            batches.push(sorted);
        }
        let extra_memory = memory.new_empty();
        if row_count > BATCH_ROWS {
            extra_memory.try_grow(self.reducer.extra_bytes(&arguments))?;
        }
        let reduced = self.reducer.reduce(&arguments)?;
        if let [only] = &self.inputs[..] {
            return self.output(only, &batches[0], &reduced);
        }
        let mut outputs = Vec::new();
        for ((input, batch), Arguments { first_row, .. }) in self.inputs.iter().zip(&batches).zip(arguments) {
            let of_input = reduced.copied_from(to_u32(first_row)..to_u32(first_row + batch.num_rows()))?;
            outputs.push(self.output(input, batch, &of_input)?);
        }
        Ok(concat_batches(&self.schema, &outputs)?)
    }

    /// Completes `reduced` with the columns that are copied from the `sorted` rows of `input`.
    fn output(&self, input: &ReductionInput, sorted: &RecordBatch, reduced: &Reduced) -> Result<RecordBatch> {
        let rows = take_record_batch(sorted, &reduced.rows)?;
        let columns = input.copied.iter().zip(self.schema.fields()).map(|(copied, field)| {
            match (copied, reduced.columns.iter().find(|(name, _)| name == field.name())) {
                (Some(expr), _) => evaluate(expr, &rows),
                (None, Some((_, column))) => Ok(Arc::clone(column)),
                (None, None) => internal_err!("{self} does not compute {}", field.name()),
            }
        });
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        Ok(RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns.collect::<Result<_>>()?, &options)?)
    }
}

fn evaluate(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    expr.evaluate(rows)?.into_array(rows.num_rows())
}

/// Returns the number of rows that each series has in all `inputs` together.
fn series_lengths(inputs: &[SeriesRows]) -> Vec<usize> {
    let mut lengths = vec![0; inputs[0].ranges().len()];
    for input in inputs {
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
    fn load(&self, lookup: usize, rows: &RecordBatch) -> Result<()> {
        self.lookups[lookup].load(rows)
    }

    fn may_spill(&self) -> bool {
        true
    }

    fn compute(self: Arc<Self>, pass: Pass, memory: MemoryReservation) -> Result<Batches> {
        let inputs = (0..self.inputs.len()).map(|input| pass.decode(input, &memory)).collect::<Result<Vec<_>>>()?;
        let lengths = series_lengths(&inputs);
        memory.try_grow(lengths.iter().max().unwrap_or(&0) * ROW_BYTES)?;
        let mut units = Vec::new();
        for series in pack(lengths.iter().copied(), BATCH_ROWS) {
            if lengths[series.clone()].iter().any(|length| *length > 0) {
                units.push(Vec::from_iter(inputs.iter().map(|input| input.slice(series.clone()))));
            }
        }
        if pass.series.len() > 1 && lengths.iter().sum::<usize>() > AT_ONCE_ROWS_MAX {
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

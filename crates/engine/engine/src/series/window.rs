//! Computes window functions whose partitions are series.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::{LexicographicalComparator, SortColumn, concat, lexsort_to_indices, take_record_batch};
use arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_expr::window::WindowExpr;
use overlay_columnar::ordered;
use overlay_core::lengths::to_u32;

use super::buffer::{Pass, SeriesRows};
use super::{Batches, SeriesOperation, flatten, frames};
use crate::batches::split_into_batches;

/// The memory reserved per row and function. DataFusion's general evaluation holds one 64-byte scalar per row.
const RESULT_BYTES: usize = 80;

/// Window functions with the same partition keys and order.
#[derive(Debug)]
pub struct SeriesWindow {
    /// At least one function.
    pub functions: Vec<Arc<dyn WindowExpr>>,
    /// The input's columns, then one for each function.
    pub schema: SchemaRef,
}

impl fmt::Display for SeriesWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.functions.iter().map(|function| function.name()).collect();
        write!(f, "wdw=[{}]", names.join(", "))
    }
}

impl SeriesOperation for SeriesWindow {
    fn compute(self: Arc<Self>, pass: Pass, memory: MemoryReservation) -> Result<Batches> {
        // A query that runs out of memory can be repeated with spilling only until it has returned a row.
        memory.new_empty().try_grow(pass.longest_series() * (self.functions.len() + 1) * RESULT_BYTES)?;
        let rows = pass.decode(0, &memory)?;
        let longest = rows.ranges().map(|rows| rows.len()).max().unwrap_or(0);
        memory.try_grow(longest * self.functions.len() * RESULT_BYTES)?;
        Ok(flatten(rows.into_units().map(move |unit| {
            let _keep_reserved = &memory;
            self.evaluate(&unit).map(split_into_batches)
        })))
    }
}

impl SeriesWindow {
    fn evaluate(&self, unit: &SeriesRows) -> Result<RecordBatch> {
        let rows = match sort_indices(unit, &self.functions[0].order_by_columns(&unit.batch)?)? {
            Some(indices) => take_record_batch(&unit.batch, &indices)?,
            None => unit.batch.clone(),
        };
        let mut columns = rows.columns().to_vec();
        for function in &self.functions {
            let evaluate = |series: RecordBatch| match frames::evaluate(function.as_ref(), &series)? {
                Some(values) => Ok(values),
                None => function.evaluate(&series),
            };
            let series = unit.ranges().filter(|series| !series.is_empty());
            let results = series.map(|series| evaluate(rows.slice(series.start, series.len())));
            let results = results.collect::<Result<Vec<ArrayRef>>>()?;
            columns.push(concat(&results.iter().map(AsRef::as_ref).collect::<Vec<_>>())?);
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }
}

/// Returns the row order that sorts each series by `order`, or `None` if the rows are already in that order.
fn sort_indices(unit: &SeriesRows, order: &[SortColumn]) -> Result<Option<UInt32Array>> {
    let Some((first, others)) = order.split_first() else { return Ok(None) };
    let Some(keys) = (first.values.null_count() == 0).then(|| ordered::keys(&first.values)).flatten() else {
        let mut indices = Vec::with_capacity(unit.batch.num_rows());
        for rows in unit.ranges() {
            let slice = |key: &SortColumn| SortColumn { values: key.values.slice(rows.start, rows.len()), ..*key };
            let sorted = lexsort_to_indices(&order.iter().map(slice).collect::<Vec<_>>(), None)?;
            indices.extend(sorted.values().iter().map(|row| to_u32(rows.start) + row));
        }
        return Ok(Some(indices.into()));
    };
    let keys = if first.options.is_some_and(|options| options.descending) { keys.unary(|key| !key) } else { keys };
    let keys = keys.values();
    let indices = sort_by_keys(unit, keys);
    if others.is_empty() {
        return Ok(indices.map(UInt32Array::from));
    }
    let others = LexicographicalComparator::try_new(others)?;
    let mut indices = indices.unwrap_or_else(|| (0..to_u32(keys.len())).collect());
    for rows in unit.ranges() {
        let ties = indices[rows].chunk_by_mut(|a, b| keys[*a as usize] == keys[*b as usize]);
        ties.for_each(|ties| ties.sort_by(|a, b| others.compare(*a as usize, *b as usize)));
    }
    Ok(Some(indices.into()))
}

/// Returns the row order that sorts each series by `keys`, or `None` if the rows are already in that order.
pub fn sort_by_keys(unit: &SeriesRows, keys: &[i64]) -> Option<Vec<u32>> {
    if unit.ranges().all(|rows| keys[rows].is_sorted()) {
        return None;
    }
    let mut pairs: Vec<(i64, u32)> = keys.iter().copied().zip(0..).collect();
    // The stable sort takes linear time for reversed rows, and merges sorted ranges.
    unit.ranges().for_each(|rows| pairs[rows].sort_by_key(|(key, _)| *key));
    Some(pairs.iter().map(|(_, row)| *row).collect())
}

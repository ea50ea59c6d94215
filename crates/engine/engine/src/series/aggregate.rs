//! Computes groupings whose keys include those of a series, with any aggregate function.
//!
//! No group spans two series, so its state is freed as soon as its series is done.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::{filter, take};
use arrow::datatypes::{Float64Type, SchemaRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::{GroupsAccumulatorAdapter, PhysicalExpr};
use datafusion::physical_plan::aggregates::group_values::new_group_values;
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use overlay_columnar::ordered;
use overlay_core::lengths::to_u32;

use super::buffer::{Pass, SeriesRows};
use super::reduce::Reducer;
use super::{Batches, SeriesOperation, flatten};
use crate::aggregation::float_sums::FloatSums;
use crate::batches::{schema_of, split_into_batches};

/// A grouping by the keys of a series and any further expressions.
#[derive(Debug)]
pub struct SeriesAggregate {
    pub keys: Vec<GroupKey>,
    pub calls: Vec<AggregateCall>,
    /// The keys, followed by the aggregates.
    pub schema: SchemaRef,
}

/// One expression of `GROUP BY`.
#[derive(Debug)]
pub enum GroupKey {
    /// The key of the series with this index.
    Series(usize),
    Other(Arc<dyn PhysicalExpr>),
}

/// An aggregate function and the expressions that it reads.
#[derive(Debug)]
pub struct AggregateCall {
    pub function: Arc<AggregateFunctionExpr>,
    /// The arguments, followed by the sort keys.
    pub operands: Vec<Arc<dyn PhysicalExpr>>,
    pub filter: Option<Arc<dyn PhysicalExpr>>,
}

impl fmt::Display for SeriesAggregate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.schema.fields().iter().map(|field| field.name().as_str()).collect();
        let (keys, aggregates) = names.split_at(self.keys.len());
        write!(f, "gby=[{}], aggr=[{}]", keys.join(", "), aggregates.join(", "))
    }
}

impl SeriesOperation for SeriesAggregate {
    fn compute(self: Arc<Self>, pass: Pass, memory: MemoryReservation) -> Result<Batches> {
        if self.has_one_row_per_series() {
            if let Some(rows) = self.deciding_rows(&pass, &memory.new_empty())? {
                return Ok(self.reduce(std::iter::once(Ok(rows)), pass, memory));
            }
            return Ok(self.reduce(pass.decode_in_parts(memory.new_empty()), pass, memory));
        }
        let units = pass.decode(0, &memory)?.into_units();
        Ok(flatten(units.map(move |unit| self.group(&unit, pass.keys(), &memory.new_empty()).map(split_into_batches))))
    }

    fn has_one_row_per_series(&self) -> bool {
        self.keys.iter().all(|key| matches!(key, GroupKey::Series(_)))
    }
}

impl SeriesAggregate {
    /// Returns a few rows of a long series that determine every aggregate, as its last partition does for the latest
    /// reading.
    fn deciding_rows(&self, pass: &Pass, memory: &MemoryReservation) -> Result<Option<SeriesRows>> {
        let Some(orders @ [order]) = self.calls.first().map(|call| call.function.order_bys()) else { return Ok(None) };
        if self.calls.iter().any(|call| call.function.order_bys() != orders) {
            return Ok(None);
        }
        let Some((rows, next_rank)) = pass.decode_leading(order, memory).transpose()? else { return Ok(None) };
        for call in &self.calls {
            let (operands, mask) = call.evaluate(&rows.batch)?;
            let mut reducer = Reducer::new(&call.function, &operands)?;
            reducer.add(&select(&operands, mask.as_ref(), &(0..rows.batch.num_rows()))?)?;
            if !reducer.is_decided_before(next_rank) {
                return Ok(None);
            }
        }
        Ok(Some(rows))
    }

    /// Computes one row per series. A long series is read in parts, so it need not fit in memory.
    fn reduce(
        self: Arc<Self>,
        parts: impl ExactSizeIterator<Item = Result<SeriesRows>> + Send + 'static,
        pass: Pass,
        memory: MemoryReservation,
    ) -> Batches {
        let mut parts_left = parts.len();
        let mut reducers = Vec::<Reducer>::new();
        Box::new(parts.map(move |part| {
            let part = part?;
            parts_left -= 1;
            let operands = self.calls.iter().map(|call| call.evaluate(&part.batch)).collect::<Result<Vec<_>>>()?;
            let mut numbers = Vec::new();
            let mut results = vec![Vec::new(); self.calls.len()];
            for (number, rows) in (part.first..).zip(part.ranges()).filter(|(_, rows)| !rows.is_empty()) {
                if reducers.is_empty() {
                    let calls = self.calls.iter().zip(&operands);
                    reducers = calls
                        .map(|(call, (operands, _))| Reducer::new(&call.function, operands))
                        .collect::<Result<_>>()?;
                }
                for (reducer, (operands, mask)) in reducers.iter_mut().zip(&operands) {
                    reducer.add(&select(operands, mask.as_ref(), &rows)?)?;
                }
                memory.try_resize(reducers.iter().map(Reducer::memory_bytes).sum())?;
                if parts_left == 0 {
                    numbers.push(to_u32(number));
                    for ((reducer, call), results) in reducers.iter_mut().zip(&self.calls).zip(&mut results) {
                        results.push(reducer.finish(&call.function)?);
                    }
                }
            }
            if numbers.is_empty() {
                return Ok(RecordBatch::new_empty(Arc::clone(&self.schema)));
            }
            let results = results.into_iter().map(ScalarValue::iter_to_array).collect::<Result<_>>()?;
            self.output(pass.keys(), &numbers.into(), Vec::new(), results)
        }))
    }

    /// Groups the rows of each series by the further keys.
    pub fn group(
        &self,
        unit: &SeriesRows,
        series_keys: &[ArrayRef],
        memory: &MemoryReservation,
    ) -> Result<RecordBatch> {
        let evaluate = |key: &GroupKey| match key {
            GroupKey::Series(_) => None,
            GroupKey::Other(expr) => {
                Some(expr.evaluate(&unit.batch).and_then(|key| key.into_array(unit.batch.num_rows())))
            }
        };
        let keys = self.keys.iter().filter_map(evaluate).collect::<Result<Vec<_>>>()?;
        let Groups { of_rows, first_rows, series } = Groups::find(unit, &keys)?;
        let first_rows = UInt32Array::from(first_rows);
        let count = series.len();
        let keys = keys.iter().map(|key| take(key, &first_rows, None)).collect::<Result<_, _>>()?;
        let aggregate = |call: &AggregateCall| {
            let (operands, mask) = call.evaluate(&unit.batch)?;
            if let Some(mut sums) = FloatSums::new(&call.function)
                && let [operand] = operands.as_slice()
                && let Some(values) = operand.as_primitive_opt::<Float64Type>()
            {
                sums.add(values, &of_rows, mask.as_ref(), count);
                return Ok(sums.finish());
            }
            let function = Arc::clone(&call.function);
            let mut accumulator: Box<dyn GroupsAccumulator> = match function.groups_accumulator_supported() {
                true => function.create_groups_accumulator()?,
                false => Box::new(GroupsAccumulatorAdapter::new(move || function.create_accumulator())),
            };
            accumulator.update_batch(&operands, &of_rows, mask.as_ref(), count)?;
            memory.try_grow(accumulator.size())?;
            accumulator.evaluate(EmitTo::All)
        };
        self.output(series_keys, &series.into(), keys, self.calls.iter().map(aggregate).collect::<Result<_>>()?)
    }

    /// Builds the result from the number of each group's series, its further keys and its aggregates.
    fn output(
        &self,
        series_keys: &[ArrayRef],
        series: &UInt32Array,
        other_keys: Vec<ArrayRef>,
        aggregates: Vec<ArrayRef>,
    ) -> Result<RecordBatch> {
        let mut other_keys = other_keys.into_iter();
        let keys = self.keys.iter().filter_map(|key| match key {
            GroupKey::Series(index) => Some(take(&series_keys[*index], series, None)),
            GroupKey::Other(_) => other_keys.next().map(Ok),
        });
        let columns = keys.chain(aggregates.into_iter().map(Ok)).collect::<Result<_, _>>()?;
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }
}

impl AggregateCall {
    /// Returns the operands and the filter's result for each row.
    fn evaluate(&self, rows: &RecordBatch) -> Result<(Vec<ArrayRef>, Option<BooleanArray>)> {
        let evaluate = |expr: &Arc<dyn PhysicalExpr>| expr.evaluate(rows)?.into_array(rows.num_rows());
        let mask = self.mask(rows)?;
        Ok((self.operands.iter().map(evaluate).collect::<Result<_>>()?, mask))
    }

    /// Returns the filter's result for each row.
    pub(crate) fn mask(&self, rows: &RecordBatch) -> Result<Option<BooleanArray>> {
        let Some(filter) = &self.filter else { return Ok(None) };
        let mask = filter.evaluate(rows)?.into_array(rows.num_rows())?;
        Ok(Some(datafusion::common::cast::as_boolean_array(&mask)?.clone()))
    }
}

/// Returns the values of `operands` in those `rows` that pass the filter `mask`.
fn select(operands: &[ArrayRef], mask: Option<&BooleanArray>, rows: &Range<usize>) -> Result<Vec<ArrayRef>> {
    let mask = mask.map(|mask| mask.slice(rows.start, rows.len())).filter(|mask| mask.true_count() < mask.len());
    let select = |operand: &ArrayRef| {
        let operand = operand.slice(rows.start, rows.len());
        mask.as_ref().map_or_else(|| Ok(Arc::clone(&operand)), |mask| filter(&operand, mask))
    };
    Ok(operands.iter().map(select).collect::<Result<_, _>>()?)
}

/// The groups of a unit, numbered in order of first appearance.
#[derive(Default)]
struct Groups {
    /// The group of each row.
    of_rows: Vec<usize>,
    /// The first row of each group.
    first_rows: Vec<u32>,
    /// The number of each group's series.
    series: Vec<u32>,
}

impl Groups {
    fn find(unit: &SeriesRows, keys: &[ArrayRef]) -> Result<Groups> {
        let mut groups = Groups { of_rows: Vec::with_capacity(unit.batch.num_rows()), ..Groups::default() };
        let numbers = match keys {
            [key] if key.null_count() == 0 => ordered::keys(key),
            _ => None,
        };
        let mut in_series = Vec::new();
        let schema = schema_of(keys.iter().map(|key| key.data_type().clone()));
        for (series, rows) in (unit.first..).zip(unit.ranges()).filter(|(_, rows)| !rows.is_empty()) {
            match numbers.as_ref().map(|numbers| &numbers.values()[rows.clone()]) {
                // Times, and the buckets that they fall in, usually ascend and then need no hashing.
                Some(numbers) if numbers.is_sorted() => {
                    let mut group = 0;
                    in_series = vec![0];
                    in_series.extend(numbers.windows(2).map(|pair| {
                        group += usize::from(pair[0] != pair[1]);
                        group
                    }));
                }
                _ => {
                    let keys: Vec<ArrayRef> = keys.iter().map(|key| key.slice(rows.start, rows.len())).collect();
                    new_group_values(Arc::clone(&schema), &GroupOrdering::None)?.intern(&keys, &mut in_series)?;
                }
            }
            let before = groups.series.len();
            let count = in_series.iter().max().map_or(0, |last| last + 1);
            groups.first_rows.resize(before + count, 0);
            groups.series.resize(before + count, to_u32(series));
            for (row, group) in rows.zip(&in_series).rev() {
                groups.first_rows[before + group] = row as u32;
            }
            groups.of_rows.extend(in_series.iter().map(|group| before + group));
        }
        Ok(groups)
    }
}

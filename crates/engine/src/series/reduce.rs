//! Reduces the rows of one series to the value of an aggregate function.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{HashMap, Result, ScalarValue, internal_err};
use datafusion::logical_expr::Accumulator;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;

use overlay_columnar::ordered;

/// The maximum number of distinct values in a histogram. A larger one would not fit in the CPU's cache.
const HISTOGRAM_VALUES_MAX: usize = 1 << 15;

/// The state of one aggregate function for one series.
pub enum Reducer {
    General(Box<dyn Accumulator>),
    /// `first_value` with one sort key. Only the first row of each batch in that order reaches the accumulator, which
    /// would compare all rows through dynamic calls.
    First {
        accumulator: Box<dyn Accumulator>,
        is_descending: bool,
        ignores_nulls: bool,
    },
    /// `median`, or `percentile_cont` at a fraction, of floats.
    Quantile {
        fraction: Option<f64>,
        values: Multiset,
    },
}

impl Reducer {
    pub fn new(function: &AggregateFunctionExpr) -> Result<Reducer> {
        let is_descending = function.order_bys().first().is_some_and(|key| key.options.descending);
        let is_of_floats = *function.field().data_type() == DataType::Float64 && !function.is_distinct();
        Ok(match function.fun().name() {
            "median" if is_of_floats => Reducer::Quantile { fraction: None, values: Multiset::default() },
            "percentile_cont" if is_of_floats => {
                Reducer::Quantile { fraction: Some(ascending_fraction(function)?), values: Multiset::default() }
            }
            "first_value" if function.order_bys().len() == 1 => {
                let (accumulator, ignores_nulls) = (function.create_accumulator()?, function.ignore_nulls());
                Reducer::First { accumulator, is_descending, ignores_nulls }
            }
            _ => Reducer::General(function.create_accumulator()?),
        })
    }

    /// Adds rows, given as the function's arguments and sort keys.
    pub fn add(&mut self, operands: &[ArrayRef]) -> Result<()> {
        match self {
            Reducer::General(accumulator) => accumulator.update_batch(operands),
            Reducer::First { accumulator, is_descending, ignores_nulls } => {
                let (values, order) = (&operands[0], &operands[operands.len() - 1]);
                let keys = ordered::keys(order).filter(|keys| keys.null_count() == 0);
                let Some(keys) = keys else { return accumulator.update_batch(operands) };
                let nulls = values.logical_nulls().filter(|_| *ignores_nulls);
                let rank = |row: &usize| if *is_descending { !keys.value(*row) } else { keys.value(*row) };
                let first = match nulls {
                    Some(nulls) => nulls.valid_indices().min_by_key(rank),
                    None => (0..keys.len()).min_by_key(rank),
                };
                let Some(row) = first else { return Ok(()) };
                accumulator.update_batch(&operands.iter().map(|operand| operand.slice(row, 1)).collect::<Vec<_>>())
            }
            Reducer::Quantile { values, .. } => {
                let floats = arrow::compute::cast(&operands[0], &DataType::Float64)?;
                let floats = floats.as_primitive::<Float64Type>();
                match floats.nulls() {
                    Some(nulls) => {
                        nulls.valid_slices().for_each(|(start, end)| values.add(&floats.values()[start..end]))
                    }
                    None => values.add(floats.values()),
                }
                Ok(())
            }
        }
    }

    /// Returns the size of the state in bytes.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Reducer::General(accumulator) | Reducer::First { accumulator, .. } => accumulator.size(),
            Reducer::Quantile { values, .. } => values.counts.capacity() * 20 + values.list.capacity() * 8,
        }
    }

    /// Returns the function's value.
    pub fn finish(self) -> Result<ScalarValue> {
        let (fraction, values) = match self {
            Reducer::General(mut accumulator) | Reducer::First { mut accumulator, .. } => {
                return accumulator.evaluate();
            }
            Reducer::Quantile { fraction, values } => (fraction, values),
        };
        let Some(last) = values.len.checked_sub(1) else { return Ok(ScalarValue::Float64(None)) };
        let position = fraction.unwrap_or(0.5) * last as f64;
        let (low, high) = values.adjacent((position as usize).min(last));
        Ok(ScalarValue::from(match (fraction, position.fract()) {
            (_, 0.0) => low,
            (None, _) => low.midpoint(high),
            (Some(_), weight) => low + (high - low) * weight,
        }))
    }
}

/// Returns the fraction of `percentile_cont` in ascending order, which is its value for the inputs 0 and 1. DataFusion
/// does not expose the direction of `WITHIN GROUP`.
fn ascending_fraction(function: &AggregateFunctionExpr) -> Result<f64> {
    let mut accumulator = function.create_accumulator()?;
    accumulator.update_batch(&[Arc::new(Float64Array::from(vec![0.0, 1.0]))])?;
    match accumulator.evaluate()? {
        ScalarValue::Float64(Some(fraction)) => Ok(fraction),
        other => internal_err!("percentile_cont of two floats returned {other:?}"),
    }
}

/// Floats in no order. Measurements repeat, so they are counted as long as there are few distinct ones.
#[derive(Default)]
pub struct Multiset {
    len: usize,
    /// The number of occurrences of each bit pattern. Empty if `list` is in use.
    counts: HashMap<u64, usize>,
    list: Vec<f64>,
}

impl Multiset {
    fn add(&mut self, values: &[f64]) {
        self.len += values.len();
        for values in values.chunks(1024) {
            if !self.list.is_empty() {
                self.list.extend_from_slice(values);
                continue;
            }
            values.iter().for_each(|value| *self.counts.entry(value.to_bits()).or_default() += 1);
            if self.counts.len() > HISTOGRAM_VALUES_MAX {
                let counts = std::mem::take(&mut self.counts).into_iter();
                self.list = counts.flat_map(|(bits, count)| std::iter::repeat_n(f64::from_bits(bits), count)).collect();
            }
        }
    }

    /// Returns the value at `index` in ascending order, and its successor or, if it has none, itself.
    fn adjacent(mut self, index: usize) -> (f64, f64) {
        if !self.list.is_empty() {
            let (_, low, larger) = self.list.select_nth_unstable_by(index, f64::total_cmp);
            return (*low, larger.iter().copied().min_by(f64::total_cmp).unwrap_or(*low));
        }
        let mut counts: Vec<_> = self.counts.into_iter().map(|(bits, count)| (f64::from_bits(bits), count)).collect();
        counts.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
        (1..counts.len()).for_each(|value| counts[value].1 += counts[value - 1].1);
        let at = |index: usize| counts[counts.partition_point(|(_, end)| *end <= index).min(counts.len() - 1)].0;
        (at(index), at(index + 1))
    }
}

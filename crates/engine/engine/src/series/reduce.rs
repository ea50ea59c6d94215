//! Reduces the rows of one series to the value of an aggregate function.

use std::mem::replace;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{HashMap, Result, ScalarValue, internal_err};
use datafusion::logical_expr::Accumulator;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;

use overlay_columnar::ordered;

use crate::aggregation::encode_as_integers;

/// The maximum number of distinct values in a histogram. A larger one would not fit in the CPU's cache.
const HISTOGRAM_VALUES_MAX: usize = 1 << 15;

/// The number of values up to which selecting from a list is faster than counting them.
const LIST_VALUES_MAX: usize = 1 << 17;

/// The state of one aggregate function for one series.
pub enum Reducer {
    General(Box<dyn Accumulator>),
    /// `first_value` with one [`ordered`] sort key. DataFusion would compare all rows through dynamic calls.
    First {
        /// The rank and the value of the first row so far.
        best: (Option<i128>, ScalarValue),
        order: SortOptions,
        ignores_nulls: bool,
    },
    /// `median`, or `percentile_cont` at a fraction, of floats.
    Quantile {
        fraction: Option<f64>,
        values: Multiset,
    },
}

impl Reducer {
    /// Creates an empty state for operands with the types of `operands`.
    pub fn new(function: &AggregateFunctionExpr, operands: &[ArrayRef]) -> Result<Reducer> {
        let is_of_floats = *function.field().data_type() == DataType::Float64 && !function.is_distinct();
        Ok(match function.fun().name() {
            "median" if is_of_floats => Reducer::Quantile { fraction: None, values: Multiset::default() },
            "percentile_cont" if is_of_floats => {
                Reducer::Quantile { fraction: Some(ascending_fraction(function)?), values: Multiset::default() }
            }
            "first_value"
                if let ([key], [_, keys]) = (function.order_bys(), operands)
                    && ordered::always_has_keys(keys.data_type()) =>
            {
                let best = (None, ScalarValue::try_from(function.field().data_type())?);
                Reducer::First { best, order: key.options, ignores_nulls: function.ignore_nulls() }
            }
            _ => Reducer::General(function.create_accumulator()?),
        })
    }

    /// Adds rows, given as the function's arguments and sort keys.
    pub fn add(&mut self, operands: &[ArrayRef]) -> Result<()> {
        match self {
            Reducer::General(accumulator) => accumulator.update_batch(operands),
            Reducer::First { best, order, ignores_nulls } => {
                let values = &operands[0];
                let keys = encode_as_integers(&operands[1])?;
                let flip = if order.descending { -1 } else { 0 };
                let rank = |row: usize| match keys.is_valid(row) {
                    true => i128::from(keys.value(row) ^ flip),
                    false if order.nulls_first => i128::MIN,
                    false => i128::MAX,
                };
                let first = match values.logical_nulls().filter(|_| *ignores_nulls) {
                    // Times ascend.
                    nulls if keys.null_count() == 0 && keys.values().is_sorted_by(|a, b| a < b) => {
                        let mut rows =
                            (0..keys.len()).filter(|row| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(*row)));
                        if order.descending { rows.next_back() } else { rows.next() }
                    }
                    Some(nulls) => nulls.valid_indices().min_by_key(|row| rank(*row)),
                    None => (0..keys.len()).min_by_key(|row| rank(*row)),
                };
                if let Some(row) = first.filter(|row| best.0.is_none_or(|best| rank(*row) < best)) {
                    *best = (Some(rank(row)), ScalarValue::try_from_array(values, row)?.compacted());
                }
                Ok(())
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

    /// Returns whether no row can change the result whose sort key, inverted if descending, is at least `rank`.
    pub fn is_decided_before(&self, rank: i64) -> bool {
        matches!(self, Reducer::First { best: (Some(best), _), .. } if *best < i128::from(rank))
    }

    /// Returns the size of the state in bytes.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Reducer::General(accumulator) => accumulator.size(),
            Reducer::First { best: (_, value), .. } => value.size(),
            Reducer::Quantile { values, .. } => values.counts.capacity() * 20 + values.list.capacity() * 8,
        }
    }

    /// Returns the value of `function`, and empties the state for the next series.
    pub fn finish(&mut self, function: &AggregateFunctionExpr) -> Result<ScalarValue> {
        let (fraction, values) = match self {
            Reducer::General(accumulator) => return replace(accumulator, function.create_accumulator()?).evaluate(),
            Reducer::First { best, .. } => {
                return Ok(replace(best, (None, ScalarValue::try_from(function.field().data_type())?)).1);
            }
            Reducer::Quantile { fraction, values } => (*fraction, std::mem::take(values)),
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

/// Floats in no order. Measurements repeat, so many of them are counted as long as there are few distinct ones.
#[derive(Default)]
pub struct Multiset {
    len: usize,
    /// The number of occurrences of each bit pattern. Empty if `list` is in use.
    counts: HashMap<u64, usize>,
    list: Vec<f64>,
    /// Whether counting has been abandoned.
    has_many_distinct: bool,
}

impl Multiset {
    fn add(&mut self, values: &[f64]) {
        self.len += values.len();
        if self.len <= LIST_VALUES_MAX || self.has_many_distinct {
            return self.list.extend_from_slice(values);
        }
        let earlier = std::mem::take(&mut self.list);
        for values in earlier.chunks(1024).chain(values.chunks(1024)) {
            if self.has_many_distinct {
                self.list.extend_from_slice(values);
                continue;
            }
            values.iter().for_each(|value| *self.counts.entry(value.to_bits()).or_default() += 1);
            if self.counts.len() > HISTOGRAM_VALUES_MAX {
                let counts = std::mem::take(&mut self.counts).into_iter();
                self.list = counts.flat_map(|(bits, count)| std::iter::repeat_n(f64::from_bits(bits), count)).collect();
                self.has_many_distinct = true;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_adjacent_values_in_every_representation() {
        let mut random = fastrand::Rng::with_seed(9);
        for (len, distinct) in [(100, 10), (LIST_VALUES_MAX * 2, 1000), (LIST_VALUES_MAX * 2, HISTOGRAM_VALUES_MAX * 4)]
        {
            let mut values = Vec::from_iter((0..len).map(|_| random.usize(..distinct) as f64));
            let mut set = Multiset::default();
            values.chunks(50_000).for_each(|values| set.add(values));
            assert_eq!(set.list.is_empty(), distinct == 1000);
            values.sort_by(f64::total_cmp);
            let index = values.partition_point(|value| *value < values[len / 2]) - 1;
            assert_eq!(set.adjacent(index), (values[index], values[index + 1]));
        }
    }
}

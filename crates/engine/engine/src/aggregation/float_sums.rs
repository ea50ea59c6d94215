//! Computes sums and means of floats from rows exactly as the scanning nodes do, so that a result does not depend on
//! whether it was pushed down.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Float64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::DataType;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;

use super::exact_float_sum::{ExactFloatSum, all_parts, all_tenths};

/// The sum or mean of each group.
pub(crate) struct FloatSums {
    is_mean: bool,
    totals: Vec<Total>,
}

/// An [`ExactFloatSum`] with a count in place of its padding.
#[derive(Clone, Copy, Default)]
struct Total {
    units: i128,
    inexact: f64,
    count: i64,
}

impl Total {
    fn sum(&self) -> ExactFloatSum {
        ExactFloatSum { units: self.units, inexact: self.inexact }
    }

    #[inline]
    fn add(&mut self, units: i128) {
        self.count += 1;
        match self.units.checked_add(units) {
            Some(units) => self.units = units,
            None => self.inexact += ExactFloatSum { units, inexact: 0.0 }.sum(),
        }
    }
}

impl FloatSums {
    /// Returns `None` unless `function` is a sum or mean of all floats of a group.
    pub fn new(function: &AggregateFunctionExpr) -> Option<FloatSums> {
        let name = function.fun().name();
        let is_float = *function.field().data_type() == DataType::Float64;
        let is_supported = matches!(name, "sum" | "avg") && is_float && !function.is_distinct();
        is_supported.then(|| FloatSums { is_mean: name == "avg", totals: Vec::new() })
    }

    /// Adds the values that pass `mask` to their `groups`, which are below `count`.
    pub fn add(&mut self, values: &Float64Array, groups: &[usize], mask: Option<&BooleanArray>, count: usize) {
        self.totals.resize(count, Total::default());
        let totals = self.totals.as_mut_slice();
        let passed =
            mask.and_then(|mask| NullBuffer::union(mask.nulls(), Some(&NullBuffer::new(mask.values().clone()))));
        let mut floats = Cow::<[f64]>::Borrowed(values.values());
        if let Some(included) = NullBuffer::union(values.nulls(), passed.as_ref()) {
            for row in (!included.inner()).set_indices() {
                floats.to_mut()[row] = 0.0;
                totals[groups[row]].count -= 1;
            }
        }
        if let Some(tenths) = all_tenths(&floats) {
            tenths.zip(groups).for_each(|(tenths, group)| totals[*group].add(ExactFloatSum::from_tenths(tenths).units));
            return;
        }
        let (units, inexact) = all_parts(&floats);
        units.iter().zip(groups).for_each(|(units, group)| totals[*group].add(*units));
        inexact.iter().flatten().zip(groups).for_each(|(inexact, group)| totals[*group].inexact += inexact);
    }

    /// Returns the result of each group, which is NULL if it has no value.
    pub fn finish(self) -> ArrayRef {
        let FloatSums { is_mean, totals } = self;
        let results = totals.iter().map(|total| total.sum().mean(if is_mean { total.count.max(1) } else { 1 }));
        let has_values = NullBuffer::new(BooleanBuffer::collect_bool(totals.len(), |group| totals[group].count > 0));
        Arc::new(Float64Array::new(results.collect(), Some(has_values).filter(|nulls| nulls.null_count() > 0)))
    }

    pub fn memory_bytes(&self) -> usize {
        self.totals.capacity() * size_of::<Total>()
    }
}

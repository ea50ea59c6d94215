//! Computes the states of groups from the statistics of their segments. They equal those from the rows.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CaseExpr, CastExpr, Column};
use overlay_columnar::float_order::order_key;
use overlay_core::TableSchema;
use overlay_core::stats::{ColumnStats, PartitionStats};

use super::groups::push_sums;
use super::periods::as_constant;
use crate::aggregation::exact_float_sum::{EXACT_UPPER_BOUND, ExactFloatSum};
use crate::aggregation::merge::from_halves;
use crate::aggregation::{BoundState, StateKind, encode_as_integers};
use crate::range_predicate::{RangePredicate, Term};
use crate::segment::{Measure, SegmentStage};
use crate::summary::{Columns, counts, integers};

/// The magnitude up to which the `FILTER` of an aggregate must pass all floats. Segments rarely cross a bound that only
/// excludes infinity and NaN.
const FILTERED_MAGNITUDE_MIN: f64 = 1e300;

/// A state that depends on one column.
pub(super) struct SegmentState {
    bound: BoundState,
    column: usize,
    /// The measure whose extreme is taken, or else [`Measure::Count`].
    measure: Measure,
    /// Whether integers are summed as floats.
    is_converted: bool,
    /// The keys of the values that count, unless all do.
    filter: Option<RangeInclusive<i64>>,
}

/// Ranges of consecutive segments, each of which belongs to one group.
pub(super) struct Spans {
    pub ranges: Vec<Range<usize>>,
    pub groups: Vec<u32>,
    pub group_count: usize,
}

impl SegmentState {
    /// Returns `None` if the statistics of segments do not determine the state.
    pub fn new(bound: &BoundState, table: &TableSchema) -> Option<SegmentState> {
        let time = table.time_column()?;
        let mut state = SegmentState {
            bound: bound.clone(),
            column: time,
            measure: Measure::Count,
            is_converted: false,
            filter: None,
        };
        let Some(mut argument) = bound.arguments.first() else { return Some(state) };
        let mut tested = None;
        if let Some(case) = argument.downcast_ref::<CaseExpr>() {
            let (None, [(condition, value)], None) = (case.expr(), case.when_then_expr(), case.else_expr()) else {
                return None;
            };
            argument = value;
            if as_constant(condition) != Some(&ScalarValue::Boolean(Some(true))) {
                tested = Some(state.set_filter(condition, table)?);
            }
        }
        let cast = argument.downcast_ref::<CastExpr>();
        let column = cast.map_or(argument, CastExpr::expr).downcast_ref::<Column>()?.index();
        match (&table.columns[column].data_type, cast.map(CastExpr::cast_type)) {
            (_, None) | (DataType::Float32, Some(DataType::Float64)) => {}
            (from, Some(DataType::Int64)) if from.is_signed_integer() => {}
            (from, Some(DataType::Float64)) if from.is_integer() && bound.kind == StateKind::Sum => {
                state.is_converted = true;
            }
            _ => return None,
        }
        state.column = tested.unwrap_or(column);
        state.measure = match bound.kind {
            StateKind::Max if column == time && state.column != time => Measure::LastTime,
            _ if column != state.column => return None,
            StateKind::Count | StateKind::Sum => Measure::Count,
            StateKind::Min if column == time => Measure::First,
            StateKind::Min => Measure::Min,
            StateKind::Max => Measure::Max,
            StateKind::Moments => return None,
        };
        Some(state)
    }

    /// Accepts the condition that a column is not NULL or is finite, and returns that column.
    fn set_filter(&mut self, condition: &Arc<dyn PhysicalExpr>, table: &TableSchema) -> Option<usize> {
        let predicate = RangePredicate::from_expr(condition, table.arrow())?;
        let [Term::Number { column, low, high }] = predicate.terms[..] else { return None };
        if (low, high) == (i64::MIN, i64::MAX) {
            return Some(column);
        }
        self.filter = Some(low..=high);
        let is_wide = low <= order_key(-FILTERED_MAGNITUDE_MIN) && high >= order_key(FILTERED_MAGNITUDE_MIN);
        (is_wide && table.columns[column].data_type.is_floating()).then_some(column)
    }

    /// Adds the statistics and boundaries that the state needs.
    pub fn add_to(&self, stage: &mut SegmentStage) {
        stage.statistics.insert(self.measure.of(self.column));
        if self.bound.kind == StateKind::Sum {
            stage
                .statistics
                .extend([Measure::SumHigh, Measure::SumLow, Measure::SumInexact].map(|it| it.of(self.column)));
        }
        if let Some(keys) = &self.filter {
            stage.statistics.insert(Measure::Min.of(self.column));
            let boundaries = stage.boundaries.values.entry(self.column).or_default();
            boundaries.thresholds.insert(*keys.start());
            boundaries.thresholds.extend(keys.end().checked_add(1));
        }
    }

    /// Returns `false` if a partition may have integers that would be rounded when they are summed as floats.
    pub fn is_exact_in(&self, stats: &PartitionStats) -> bool {
        if !self.is_converted {
            return true;
        }
        let Some(ColumnStats::Integers(bounds)) = stats.column(self.column) else { return false };
        bounds.min.unsigned_abs().max(bounds.max.unsigned_abs()) < EXACT_UPPER_BOUND as u64
    }

    /// Appends the columns of the state to `output`.
    pub fn compute(&self, segments: &Columns, spans: &Spans, output: &mut Vec<ArrayRef>) -> Result<()> {
        let filtered =
            self.filter.as_ref().map(|keys| spans.within(keys, integers(segments, Measure::Min.of(self.column))));
        let spans = filtered.as_ref().unwrap_or(spans);
        if self.measure != Measure::Count {
            let keys = encode_as_integers(&segments[&self.measure.of(self.column)])?;
            let is_min = self.bound.kind == StateKind::Min;
            let extremes = spans.fold(|best: Option<i64>, at| match best {
                _ if keys.is_null(at) => best,
                None => Some(keys.value(at)),
                Some(best) if is_min => Some(best.min(keys.value(at))),
                Some(best) => Some(best.max(keys.value(at))),
            });
            output.push(Arc::new(Int64Array::from(extremes)));
            return Ok(());
        }
        let counts = counts(segments, self.column);
        let totals = spans.fold(|total: i64, at| total + i64::from(counts[at]));
        if self.bound.kind == StateKind::Count {
            output.push(Arc::new(Int64Array::from(totals)));
            return Ok(());
        }
        let [high, low] = [Measure::SumHigh, Measure::SumLow].map(|it| integers(segments, it.of(self.column)));
        let mut sums = spans.fold(|sum: i128, at| sum + from_halves(high[at], low[at]));
        if self.is_converted {
            sums.iter_mut().for_each(|sum| *sum *= ExactFloatSum::from_tenths(10).units);
        }
        let inexact = segments[&Measure::SumInexact.of(self.column)].as_primitive::<Float64Type>().values();
        let has_remainders = inexact.iter().fold(0, |bits, sum| bits | sum.to_bits()) != 0;
        let remainders = has_remainders.then(|| spans.fold(|sum: f64, at| sum + inexact[at]));
        push_sums(output, &self.bound, totals, sums, remainders);
        Ok(())
    }
}

impl Spans {
    /// Returns the total of each group. `add` takes a total and the index of a segment.
    fn fold<T: Copy + Default>(&self, add: impl Fn(T, usize) -> T) -> Vec<T> {
        let mut totals = vec![T::default(); self.group_count];
        for (range, group) in self.ranges.iter().zip(&self.groups) {
            let total = &mut totals[*group as usize];
            *total = range.clone().fold(*total, &add);
        }
        totals
    }

    /// Returns the same groups with only the segments whose minimum is among `keys`.
    fn within(&self, keys: &RangeInclusive<i64>, minima: &[i64]) -> Spans {
        let mut spans = Spans { ranges: Vec::new(), groups: Vec::new(), group_count: self.group_count };
        for (range, group) in self.ranges.iter().zip(&self.groups) {
            spans.ranges.extend(range.clone().filter(|at| keys.contains(&minima[*at])).map(|at| at..at + 1));
            spans.groups.resize(spans.ranges.len(), *group);
        }
        spans
    }
}

//! Sliding-window aggregation of float sums, averages and any other [`WindowSummary`].
//!
//! DataFusion 55 subtracts rows that leave the window from a running total, which accumulates rounding errors: a sum of
//! zeros can be slightly positive, and the deviation of equal values can be NaN. This module uses the two-stacks
//! algorithm, which never subtracts. New rows are pushed on the back stack. Old rows are popped from the front stack,
//! where each entry summarizes itself and all newer entries of that stack. A step takes amortized constant time
//! regardless of the window length.

use std::fmt;
use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, ReversedUDAF, Signature, Volatility};

/// An aggregate over a sliding window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MovingAggregate {
    Sum,
    Average,
}

const ALL: [MovingAggregate; 2] = [MovingAggregate::Sum, MovingAggregate::Average];

static FUNCTIONS: LazyLock<[Arc<AggregateUDF>; 2]> = LazyLock::new(|| {
    ALL.map(|aggregate| {
        let signature = Signature::exact(vec![DataType::Float64], Volatility::Immutable);
        Arc::new(AggregateUDF::from(MovingFunction { aggregate, signature }))
    })
});

impl MovingAggregate {
    /// Returns the replacement for the DataFusion function with this name, if there is one.
    pub fn from_name(name: &str) -> Option<MovingAggregate> {
        Some(match name {
            "sum" => MovingAggregate::Sum,
            "avg" => MovingAggregate::Average,
            _ => return None,
        })
    }

    /// Returns the aggregate function.
    pub fn function(self) -> Arc<AggregateUDF> {
        Arc::clone(&FUNCTIONS[self as usize])
    }

    /// Returns the final value, or `None` if the window has no values.
    fn result(self, total: RunningSum) -> Option<f64> {
        (total.count > 0).then(|| if self == MovingAggregate::Sum { total.sum } else { total.sum / total.count as f64 })
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct MovingFunction {
    aggregate: MovingAggregate,
    signature: Signature,
}

impl AggregateUDFImpl for MovingFunction {
    fn name(&self) -> &str {
        match self.aggregate {
            MovingAggregate::Sum => "moving_sum",
            MovingAggregate::Average => "moving_avg",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let aggregate = self.aggregate;
        Ok(Box::new(SlidingAccumulator::new(move |total| ScalarValue::Float64(aggregate.result(total)))))
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }
}

/// A partial aggregate of consecutive rows. The default value summarizes zero rows.
pub trait WindowSummary: Copy + Default + fmt::Debug + Send + Sync + 'static {
    /// Returns a summary for each row that the aggregate does not ignore, given the aggregate's arguments.
    fn from_rows(values: &[ArrayRef]) -> impl Iterator<Item = Self>;

    /// Combines two summaries.
    fn combine(self, other: Self) -> Self;
}

#[derive(Debug, Clone, Copy, Default)]
struct RunningSum {
    count: u64,
    sum: f64,
}

impl WindowSummary for RunningSum {
    fn from_rows(values: &[ArrayRef]) -> impl Iterator<Item = RunningSum> {
        values[0].as_primitive::<Float64Type>().iter().flatten().map(|sum| RunningSum { count: 1, sum })
    }

    fn combine(self, other: RunningSum) -> RunningSum {
        RunningSum { count: self.count + other.count, sum: self.sum + other.sum }
    }
}

/// An accumulator that stores the rows of a sliding window in two stacks.
pub struct SlidingAccumulator<S> {
    finalize: Box<dyn Fn(S) -> ScalarValue + Send + Sync>,
    /// The back stack of individual rows, with the newest on top.
    back: Vec<S>,
    back_summary: S,
    /// The front stack, with the oldest row on top. Each entry summarizes its row and the newer rows below it.
    front: Vec<S>,
}

impl<S: WindowSummary> SlidingAccumulator<S> {
    /// Creates an empty window. `finalize` computes the window's value from its summary.
    pub fn new(finalize: impl Fn(S) -> ScalarValue + Send + Sync + 'static) -> SlidingAccumulator<S> {
        SlidingAccumulator {
            finalize: Box::new(finalize),
            back: Vec::new(),
            back_summary: S::default(),
            front: Vec::new(),
        }
    }

    fn remove_oldest(&mut self) {
        if self.front.is_empty() {
            let mut summary = S::default();
            for row in self.back.drain(..).rev() {
                summary = row.combine(summary);
                self.front.push(summary);
            }
            self.back_summary = S::default();
        }
        self.front.pop();
    }
}

impl<S> fmt::Debug for SlidingAccumulator<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SlidingAccumulator").finish_non_exhaustive()
    }
}

impl<S: WindowSummary> Accumulator for SlidingAccumulator<S> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in S::from_rows(values) {
            self.back.push(row);
            self.back_summary = self.back_summary.combine(row);
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        S::from_rows(values).for_each(|_| self.remove_oldest());
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let oldest = self.front.last().copied().unwrap_or_default();
        Ok((self.finalize)(oldest.combine(self.back_summary)))
    }

    fn size(&self) -> usize {
        size_of_val(self) + (self.back.capacity() + self.front.capacity()) * size_of::<S>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("sliding window accumulators do not support partial states")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("sliding window accumulators do not support partial states")
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::Float64Array;

    use super::*;

    #[test]
    fn matches_direct_computation_on_random_windows() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let values: Vec<Option<f64>> =
                (0..60).map(|_| (random.u8(..5) > 0).then(|| f64::from(random.i32(-99..99)) / 10.0)).collect();
            for aggregate in ALL {
                let mut window = SlidingAccumulator::new(move |total| ScalarValue::Float64(aggregate.result(total)));
                let mut from = 0;
                let mut to = 0;
                while to < values.len() {
                    let next_from = random.usize(from..=to);
                    let next_to = random.usize(to + 1..=values.len());
                    let slice = |range: &[Option<f64>]| [Arc::new(Float64Array::from(range.to_vec())) as ArrayRef];
                    window.update_batch(&slice(&values[to..next_to])).unwrap();
                    window.retract_batch(&slice(&values[from..next_from])).unwrap();
                    (from, to) = (next_from, next_to);
                    let present: Vec<f64> = values[from..to].iter().flatten().copied().collect();
                    let count = present.len() as f64;
                    let mean = present.iter().sum::<f64>() / count;
                    let expected = match aggregate {
                        _ if present.is_empty() => None,
                        MovingAggregate::Sum => Some(mean * count),
                        MovingAggregate::Average => Some(mean),
                    };
                    let ScalarValue::Float64(actual) = window.evaluate().unwrap() else {
                        panic!("expected a Float64 result")
                    };
                    let is_same = match (actual, expected) {
                        (Some(actual), Some(expected)) => (actual - expected).abs() < 1e-9,
                        (actual, expected) => actual == expected,
                    };
                    assert!(is_same, "seed {seed}, {aggregate:?} of {present:?}: {actual:?}, not {expected:?}");
                }
            }
        }
    }
}

//! Sliding-window aggregation: sums and means of floats, and any other [`WindowSummary`], over a window that moves.
//!
//! DataFusion 55 takes away what leaves the window from what it has added up, and keeps what was rounded: the sum of
//! zeros is a little more than 0, and the deviation of equal values is no number. Here nothing is taken away. The
//! window is a queue of two stacks (the two-stacks algorithm): what came is on one, and what leaves is taken from the
//! other, on which each value lies with what it and those behind it come to. So a step costs the same, however long the
//! window is.

use std::fmt;
use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, ReversedUDAF, Signature, Volatility};

/// What is computed of the values of a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Moving {
    Sum,
    Average,
}

const ALL: [Moving; 2] = [Moving::Sum, Moving::Average];

static FUNCTIONS: LazyLock<[Arc<AggregateUDF>; 2]> = LazyLock::new(|| {
    ALL.map(|moving| {
        let signature = Signature::exact(vec![DataType::Float64], Volatility::Immutable);
        Arc::new(AggregateUDF::from(MovingFunction { moving, signature }))
    })
});

impl Moving {
    /// The one that stands for DataFusion's function of this name.
    pub fn of(name: &str) -> Option<Moving> {
        Some(match name {
            "sum" => Moving::Sum,
            "avg" => Moving::Average,
            _ => return None,
        })
    }

    /// The function.
    pub fn function(self) -> Arc<AggregateUDF> {
        Arc::clone(&FUNCTIONS[self as usize])
    }

    /// None where there are too few values.
    fn result(self, total: RunningSum) -> Option<f64> {
        (total.count > 0).then(|| if self == Moving::Sum { total.sum } else { total.sum / total.count as f64 })
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct MovingFunction {
    moving: Moving,
    signature: Signature,
}

impl AggregateUDFImpl for MovingFunction {
    fn name(&self) -> &str {
        match self.moving {
            Moving::Sum => "moving_sum",
            Moving::Average => "moving_avg",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let moving = self.moving;
        Ok(Box::new(MovingValues::new(move |total| ScalarValue::Float64(moving.result(total)))))
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }
}

/// A partial aggregate of consecutive rows. The default is that of no rows.
pub trait WindowSummary: Copy + Default + fmt::Debug + Send + Sync + 'static {
    /// Returns the summary of each row that counts, given the arguments of the aggregate.
    fn of_rows(values: &[ArrayRef]) -> impl Iterator<Item = Self>;

    /// Returns the summary of the rows of both.
    fn joined(self, other: Self) -> Self;
}

#[derive(Debug, Clone, Copy, Default)]
struct RunningSum {
    count: u64,
    sum: f64,
}

impl WindowSummary for RunningSum {
    fn of_rows(values: &[ArrayRef]) -> impl Iterator<Item = RunningSum> {
        values[0].as_primitive::<Float64Type>().iter().flatten().map(|sum| RunningSum { count: 1, sum })
    }

    fn joined(self, other: RunningSum) -> RunningSum {
        RunningSum { count: self.count + other.count, sum: self.sum + other.sum }
    }
}

/// The values of a window, from the oldest to the newest.
pub struct MovingValues<S> {
    result: Box<dyn Fn(S) -> ScalarValue + Send + Sync>,
    /// The newest last.
    came: Vec<S>,
    all_that_came: S,
    /// The oldest last: each value together with all that are newer and lie below it.
    leaving: Vec<S>,
}

impl<S: WindowSummary> MovingValues<S> {
    /// Creates an empty window whose value is `result` of its summary.
    pub fn new(result: impl Fn(S) -> ScalarValue + Send + Sync + 'static) -> MovingValues<S> {
        MovingValues { result: Box::new(result), came: Vec::new(), all_that_came: S::default(), leaving: Vec::new() }
    }

    fn remove_oldest(&mut self) {
        if self.leaving.is_empty() {
            let mut together = S::default();
            for row in self.came.drain(..).rev() {
                together = row.joined(together);
                self.leaving.push(together);
            }
            self.all_that_came = S::default();
        }
        self.leaving.pop();
    }
}

impl<S> fmt::Debug for MovingValues<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MovingValues").finish_non_exhaustive()
    }
}

impl<S: WindowSummary> Accumulator for MovingValues<S> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in S::of_rows(values) {
            self.came.push(row);
            self.all_that_came = self.all_that_came.joined(row);
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        S::of_rows(values).for_each(|_| self.remove_oldest());
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let oldest = self.leaving.last().copied().unwrap_or_default();
        Ok((self.result)(oldest.joined(self.all_that_came)))
    }

    fn size(&self) -> usize {
        size_of_val(self) + (self.came.capacity() + self.leaving.capacity()) * size_of::<S>()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window is computed in one place")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window is computed in one place")
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::Float64Array;

    use super::*;

    #[test]
    fn a_window_comes_to_what_its_values_do() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let values: Vec<Option<f64>> =
                (0..60).map(|_| (random.u8(..5) > 0).then(|| f64::from(random.i32(-99..99)) / 10.0)).collect();
            for moving in ALL {
                let mut window = MovingValues::new(move |total| ScalarValue::Float64(moving.result(total)));
                let (mut from, mut to) = (0, 0);
                while to < values.len() {
                    let (next_from, next_to) = (random.usize(from..=to), random.usize(to + 1..=values.len()));
                    let slice = |range: &[Option<f64>]| [Arc::new(Float64Array::from(range.to_vec())) as ArrayRef];
                    window.update_batch(&slice(&values[to..next_to])).unwrap();
                    window.retract_batch(&slice(&values[from..next_from])).unwrap();
                    (from, to) = (next_from, next_to);
                    let present: Vec<f64> = values[from..to].iter().flatten().copied().collect();
                    let count = present.len() as f64;
                    let mean = present.iter().sum::<f64>() / count;
                    let expected = match moving {
                        _ if present.is_empty() => None,
                        Moving::Sum => Some(mean * count),
                        Moving::Average => Some(mean),
                    };
                    let ScalarValue::Float64(found) = window.evaluate().unwrap() else { panic!("a float") };
                    let is_same = match (found, expected) {
                        (Some(found), Some(expected)) => (found - expected).abs() < 1e-9,
                        (found, expected) => found == expected,
                    };
                    assert!(is_same, "seed {seed}, {moving:?} of {present:?}: {found:?}, not {expected:?}");
                }
            }
        }
    }
}

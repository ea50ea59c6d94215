//! Wrappers that replace the final step of a DataFusion accumulator and leave accumulation unchanged.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Accumulator, EmitTo, GroupsAccumulator};

/// Computes the result of one group.
pub type FinalizeFn = Arc<dyn Fn(&mut dyn Accumulator) -> Result<ScalarValue> + Send + Sync>;
/// Computes the results of the selected groups and removes them from the accumulator.
pub type FinalizeGroupsFn = Arc<dyn Fn(&mut dyn GroupsAccumulator, EmitTo) -> Result<ArrayRef> + Send + Sync>;

/// An [`Accumulator`] with a custom final step. Only the first argument is accumulated; any others are constants for
/// the final step.
pub struct FinalizedAccumulator {
    pub inner: Box<dyn Accumulator>,
    pub finalize: FinalizeFn,
}

/// A [`GroupsAccumulator`] with a custom final step.
pub struct FinalizedGroupsAccumulator {
    pub inner: Box<dyn GroupsAccumulator>,
    pub finalize: FinalizeGroupsFn,
}

impl fmt::Debug for FinalizedAccumulator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FinalizedAccumulator").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl Accumulator for FinalizedAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.update_batch(&values[..1])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        (self.finalize)(&mut *self.inner)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.inner.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.retract_batch(&values[..1])
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }
}

impl GroupsAccumulator for FinalizedGroupsAccumulator {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.inner.update_batch(values, group_indices, filter, total_num_groups)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        (self.finalize)(&mut *self.inner, emit_to)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.inner.state(emit_to)
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        self.inner.merge_batch(values, group_indices, total_num_groups)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        self.inner.convert_to_state(values, filter)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.inner.size()
    }
}

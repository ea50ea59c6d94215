//! An accumulator of DataFusion's that collects as it always does, and gives its result our way.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Accumulator, EmitTo, GroupsAccumulator};

/// Gives the result of one group.
pub type End = Arc<dyn Fn(&mut dyn Accumulator) -> Result<ScalarValue> + Send + Sync>;
/// Gives the results of these groups, and forgets them.
pub type GroupsEnd = Arc<dyn Fn(&mut dyn GroupsAccumulator, EmitTo) -> Result<ArrayRef> + Send + Sync>;

/// For one group. Collects the first argument; further ones are constants for the end.
pub struct OwnEnd {
    pub collected: Box<dyn Accumulator>,
    pub end: End,
}

/// For many groups.
pub struct OwnGroupsEnd {
    pub collected: Box<dyn GroupsAccumulator>,
    pub end: GroupsEnd,
}

impl fmt::Debug for OwnEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnEnd").field("collected", &self.collected).finish_non_exhaustive()
    }
}

impl Accumulator for OwnEnd {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.collected.update_batch(&values[..1])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        (self.end)(&mut *self.collected)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.collected.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.collected.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.collected.merge_batch(states)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.collected.retract_batch(&values[..1])
    }

    fn supports_retract_batch(&self) -> bool {
        self.collected.supports_retract_batch()
    }
}

impl GroupsAccumulator for OwnGroupsEnd {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.collected.update_batch(values, group_indices, filter, total_num_groups)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        (self.end)(&mut *self.collected, emit_to)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.collected.state(emit_to)
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        self.collected.merge_batch(values, group_indices, total_num_groups)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        self.collected.convert_to_state(values, filter)
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.collected.size()
    }
}

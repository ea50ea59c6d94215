//! An executable query plan and the partitions that it reads.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, StringArray};
use arrow::datatypes::SchemaRef;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::joins::{
    CrossJoinExec, HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec, SymmetricHashJoinExec,
};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::union::{InterleaveExec, UnionExec};
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use overlay_columnar::RowSlice;
use overlay_columnar::plain_strings::cast_to_schema;
use overlay_core::PartitionId;
use overlay_core::api::snapshot::PlanOperator;
use overlay_scheduler::meter::Meter;

use super::leaf::OverlayScanExec;
use super::outline::outline;
use super::sql::limits::UNREACHABLE_LIMIT;
use crate::exchange::leaf_reader::QueryContext;
use crate::execution::scheduled_plan::{PlanScheduling, with_scheduling, without_scheduling};
use crate::series::SeriesExec;

/// A physical plan that is ready to execute.
pub struct QueryPlan {
    /// The result schema: the plan's schema with user-facing column names. A spilling plan has that of the first plan.
    pub(super) schema: SchemaRef,
    pub(super) plan: Arc<dyn ExecutionPlan>,
    pub(super) task_context: Arc<TaskContext>,
    /// The query's meter, which records failed memory reservations.
    pub(super) meter: Arc<Meter>,
    /// Whether the plan came from the fast path. Such a plan computes too little to need time slices.
    pub(super) is_fast_path: bool,
    /// Whether the plan is an EXPLAIN ANALYZE.
    pub(super) is_explain_analyze: bool,
    /// Whether the result stays valid while the data is unchanged. This is false for `now()`, `random()` and EXPLAIN.
    pub is_repeatable: bool,
    /// An upper bound on the result's row count: the rows of the unpruned partitions, capped at the limit. `None` for
    /// SQL queries, and if statistics are missing.
    pub rows_estimate: Option<u64>,
    /// The partitions that the leaves read, after pruning.
    pub partitions: Vec<PartitionId>,
}

impl QueryPlan {
    /// Returns the result schema.
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    /// Describes the first operators of the plan. Call this before [`QueryPlan::enable_scheduling`] adds its own.
    pub fn outline(&self) -> Vec<PlanOperator> {
        outline(&*self.plan)
    }

    /// Returns whether the plan is a single leaf, which forwards rows without any computation.
    pub fn is_pass_through(&self) -> bool {
        self.plan.is::<OverlayScanExec>()
    }

    /// Makes the plan run in metered time slices, unless it only forwards rows. If this returns `false`, the plan is
    /// unchanged and the caller must meter it.
    pub fn enable_scheduling(&mut self, scheduling: &PlanScheduling) -> Result<bool> {
        if self.is_fast_path || self.is_pass_through() {
            return Ok(false);
        }
        self.plan = with_scheduling(Arc::clone(&self.plan), scheduling)?;
        Ok(true)
    }

    /// Returns whether `error` means that the plan ran out of memory, so that a spilling plan may succeed.
    pub fn is_out_of_memory(&self, error: &DataFusionError) -> bool {
        matches!(error.find_root(), DataFusionError::ResourcesExhausted(_))
            && self.meter.last_allocation_error().is_some()
    }

    /// Starts the plan on the current runtime.
    ///
    /// A plan that is a single leaf returns rows in the encoding in which they arrived. Set `packed` if the rows will
    /// be forwarded as blocks, so that local rows are encoded during the scan.
    pub fn execute(&self, packed: bool) -> Result<BoxStream<'static, Result<RowSlice>>> {
        if let Some(leaf) = self.plan.downcast_ref::<OverlayScanExec>() {
            return Ok(leaf.row_slices(packed));
        }
        let batches = execute_stream(Arc::clone(&self.plan), Arc::clone(&self.task_context))?;
        let (meter, can_spill) =
            (Arc::clone(&self.meter), self.task_context.runtime_env().disk_manager.tmp_files_enabled());
        // A sort that runs out of memory tries to spill and reports only that it cannot. Restore the original error.
        let batches = batches.map_err(move |error| match (error.find_root(), meter.last_allocation_error()) {
            (DataFusionError::ResourcesExhausted(_), Some(message)) if !can_spill => {
                DataFusionError::ResourcesExhausted(message)
            }
            _ => error,
        });
        if self.is_explain_analyze {
            return Ok(batches.map(|batch| Ok(clean_explain_output(&batch?)?.into())).boxed());
        }
        if self.schema == self.plan.schema() {
            return Ok(batches.map_ok(RowSlice::from).boxed());
        }
        let schema = Arc::clone(&self.schema);
        Ok(batches.map(move |batch| Ok(cast_to_schema(&batch?, &schema)?.into())).boxed())
    }
}

/// Removes the `CooperativeExec` that DataFusion inserts above a lone leaf, so that rows can be forwarded in the blocks
/// in which they arrived.
pub(super) fn unwrap_lone_leaf(plan: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    let input = plan.downcast_ref::<CooperativeExec>().map(CooperativeExec::input);
    input.filter(|input| input.is::<OverlayScanExec>()).cloned().unwrap_or(plan)
}

/// Removes the scheduling wrappers from the output of EXPLAIN ANALYZE.
fn clean_explain_output(analysis: &RecordBatch) -> Result<RecordBatch> {
    let columns = analysis.columns().iter().map(|column| match column.as_string_opt::<i32>() {
        Some(strings) => {
            Arc::new(strings.iter().map(|text| text.map(without_scheduling)).collect::<StringArray>()) as ArrayRef
        }
        None => Arc::clone(column),
    });
    Ok(RecordBatch::try_new(analysis.schema(), columns.collect())?)
}

/// The reasons why a subtree may be read only partly, or not at all.
#[derive(Clone, Copy, Default)]
pub(super) struct EarlyStopCauses {
    /// An ancestor has a limit, and no operator in between consumes its whole input first, as a sort does.
    limit: bool,
    /// The subtree is an input of a join, or of a union below a limit. The other input can make it unnecessary.
    branch: bool,
}

/// Registers every leaf of the final plan with the coverage sink.
pub(super) fn register_leaves(
    plan: &Arc<dyn ExecutionPlan>,
    context: &QueryContext,
    mut may_stop: EarlyStopCauses,
    on_leaf: &mut dyn FnMut(&OverlayScanExec),
) -> Result<()> {
    if let Some(leaf) = plan.downcast_ref::<OverlayScanExec>() {
        let leaf_may_stop = may_stop.limit || may_stop.branch || leaf.fetch().is_some();
        context.coverage.register_leaf(leaf.leaf_id(), leaf.dataset(), leaf_may_stop, leaf.pruned_partitions());
        on_leaf(leaf);
    }
    if plan.is::<SortExec>() || plan.is::<SeriesExec>() {
        may_stop.limit = false;
    } else {
        may_stop.limit |= plan.fetch().is_some_and(|fetch| fetch < UNREACHABLE_LIMIT as usize);
    }
    may_stop.branch |= may_stop.limit && (plan.is::<UnionExec>() || plan.is::<InterleaveExec>());
    may_stop.branch |= plan.is::<HashJoinExec>()
        || plan.is::<NestedLoopJoinExec>()
        || plan.is::<SortMergeJoinExec>()
        || plan.is::<SymmetricHashJoinExec>()
        || plan.is::<CrossJoinExec>();
    for child in plan.children() {
        register_leaves(child, context, may_stop, on_leaf)?;
    }
    Ok(())
}

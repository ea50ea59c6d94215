//! A plan that is ready to run: what it will read, and its rows.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, RecordBatchOptions, StringArray};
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
use overlay_core::PartitionId;
use overlay_scheduler::meter::Meter;

use super::hash_window::HashWindowExec;
use super::leaf::OverlayScanExec;
use super::sql::limits::EVERY_ROW;
use crate::exchange::leaf_reader::QueryContext;
use crate::execution::scheduled_plan::{PlanScheduling, in_turns, without_scheduling};

/// A plan, ready to run.
pub struct QueryPlan {
    /// Of the answer: that of the plan, with names for people.
    pub(super) schema: SchemaRef,
    pub(super) plan: Arc<dyn ExecutionPlan>,
    pub(super) task: Arc<TaskContext>,
    /// Knows what memory the plan did not get.
    pub(super) meter: Arc<Meter>,
    /// It came the short way: nothing that it computes itself is worth a turn.
    pub(super) is_short: bool,
    /// It tells of another plan, which it carries out.
    pub(super) is_analysis: bool,
    /// Whether its answer is right for as long as the data are the same: not with `now()`, `random()` or EXPLAIN.
    pub is_repeatable: bool,
    /// Rows of the unpruned partitions, cut at the limit, where that is the size of the answer; else `None`.
    pub rows_estimate: Option<u64>,
    /// The partitions that some leaf reads, after pruning.
    pub partitions: Vec<PartitionId>,
}

impl QueryPlan {
    /// The schema of the answer.
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    /// Whether it computes nothing: it is nothing but a leaf, and rows leave it as they come.
    pub fn passes_rows_on(&self) -> bool {
        self.plan.is::<OverlayScanExec>()
    }

    /// Lets what the plan computes be computed in turns, and told to their meter, where it is more than passing rows
    /// on. Gives whether that is so; if not, whoever reads the plan is to meter it.
    pub fn take_turns(&mut self, taking: &PlanScheduling) -> Result<bool> {
        if self.is_short || self.passes_rows_on() {
            return Ok(false);
        }
        self.plan = in_turns(Arc::clone(&self.plan), taking)?;
        Ok(true)
    }

    /// Starts the plan on the current runtime. A plan that is nothing but a leaf gives its rows as they came; if they
    /// are wanted `packed`, because they go on so, this node's own are packed where they are scanned.
    pub fn execute(&self, packed: bool) -> Result<BoxStream<'static, Result<RowSlice>>> {
        if let Some(leaf) = self.plan.downcast_ref::<OverlayScanExec>() {
            return Ok(leaf.arrivals(packed));
        }
        let batches = execute_stream(Arc::clone(&self.plan), Arc::clone(&self.task))?;
        let meter = Arc::clone(&self.meter);
        // A sort that is refused memory tries to spill, and tells only that it cannot.
        let batches = batches.map_err(move |error| match (error.find_root(), meter.last_refusal()) {
            (DataFusionError::ResourcesExhausted(_), Some(words)) => DataFusionError::ResourcesExhausted(words),
            _ => error,
        });
        if self.is_analysis {
            return Ok(batches.map(|batch| Ok(readable(&batch?)?.into())).boxed());
        }
        if self.schema == self.plan.schema() {
            return Ok(batches.map_ok(RowSlice::from).boxed());
        }
        let schema = Arc::clone(&self.schema);
        let named = move |batch: RecordBatch| {
            let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
            let named = RecordBatch::try_new_with_options(Arc::clone(&schema), batch.columns().to_vec(), &options)?;
            Ok(RowSlice::from(named))
        };
        Ok(batches.map(move |batch| batch.and_then(&named)).boxed())
    }
}

/// A plan that is nothing but a leaf, without what the planner puts above every one so that operators pause: then its rows
/// go on in the blocks that they came in.
pub(super) fn bare_leaf(plan: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    let below = plan.downcast_ref::<CooperativeExec>().map(CooperativeExec::input);
    below.filter(|below| below.is::<OverlayScanExec>()).cloned().unwrap_or(plan)
}

/// The rows of EXPLAIN ANALYZE without the operators that only we put between those of the statement.
fn readable(analysis: &RecordBatch) -> Result<RecordBatch> {
    let columns = analysis.columns().iter().map(|column| match column.as_string_opt::<i32>() {
        Some(texts) => {
            Arc::new(texts.iter().map(|text| text.map(without_scheduling)).collect::<StringArray>()) as ArrayRef
        }
        None => Arc::clone(column),
    });
    Ok(RecordBatch::try_new(analysis.schema(), columns.collect())?)
}

/// Whether what is below may end early, or never begin: for a limit, unless something between reads all of it first;
/// as a branch, always, because one side of a join may show that the other is not needed, and one part of a union may
/// have all rows of a limit.
#[derive(Clone, Copy, Default)]
pub(super) struct MayStop {
    limit: bool,
    branch: bool,
}

/// Tells the coverage sink about every leaf of the final plan.
pub(super) fn register_leaves(
    plan: &Arc<dyn ExecutionPlan>,
    context: &QueryContext,
    mut may_stop: MayStop,
    each: &mut dyn FnMut(&OverlayScanExec),
) -> Result<()> {
    if let Some(leaf) = plan.downcast_ref::<OverlayScanExec>() {
        let may = may_stop.limit || may_stop.branch || leaf.fetch().is_some();
        context.sink.planned(leaf.leaf(), leaf.dataset(), may, leaf.pruned());
        each(leaf);
    }
    if plan.is::<SortExec>() || plan.is::<HashWindowExec>() {
        may_stop.limit = false;
    } else {
        may_stop.limit |= plan.fetch().is_some_and(|fetch| fetch < EVERY_ROW as usize);
    }
    may_stop.branch |= may_stop.limit && (plan.is::<UnionExec>() || plan.is::<InterleaveExec>());
    may_stop.branch |= plan.is::<HashJoinExec>()
        || plan.is::<NestedLoopJoinExec>()
        || plan.is::<SortMergeJoinExec>()
        || plan.is::<SymmetricHashJoinExec>()
        || plan.is::<CrossJoinExec>();
    for child in plan.children() {
        register_leaves(child, context, may_stop, each)?;
    }
    Ok(())
}

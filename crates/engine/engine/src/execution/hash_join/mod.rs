//! `SharedHashJoinExec`, a hash join on integers, times and dictionary strings whose threads share one build side.
//!
//! DataFusion repartitions both sides of a large join, which copies every row, and it hashes a whole dictionary for each
//! batch. Here all keys become integers, and rows are copied only into the result. This is the no-partitioning join of
//! Blanas, Li and Patel (SIGMOD 2011).
//!
//! - `strings` numbers the strings of dictionaries.
//! - `index` finds rows by their keys.
//! - `build` reads and prepares the build side.
//! - `probe` joins the other side with it.

mod build;
mod index;
mod probe;
mod strings;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{JoinSide, JoinType, NullEquality, Result, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::joins::utils::build_join_schema;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::statistics::{StatisticsArgs, StatisticsContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{TryFutureExt, TryStreamExt, stream};
use overlay_core::table::dictionary_type;
use overlay_sql::walk::Walk;
use parking_lot::Mutex;

use self::build::{Collected, Task};
use self::probe::{JoinSpec, Probe};
use crate::execution::packed_sort::is_reference;

/// The assumed number of rows that are indexed in the time that a row takes in a repartitioned join. One thread builds
/// the index, so with more threads than this, sides of equal size are still repartitioned.
const INDEXED_PER_REPARTITIONED_ROW: usize = 8;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Keeps the joins that [`optimize`] will replace from being repartitioned. Must run after the sides are chosen, and
/// before exchanges are inserted.
pub fn share_build_sides(plan: Plan, options: &ConfigOptions) -> Result<Plan> {
    let threads = options.execution.target_partitions;
    let rewritten = plan.transform_up(|plan| {
        let Some(join) = plan.downcast_ref::<HashJoinExec>() else { return Ok(Transformed::no(plan)) };
        if *join.partition_mode() != PartitionMode::Partitioned || spec_of(join).is_none() {
            return Ok(Transformed::no(plan));
        }
        let (build_rows, probe_rows) = estimate_rows(join.left()).zip(estimate_rows(join.right())).unwrap_or((1, 1));
        if build_rows.saturating_mul(threads) > probe_rows.saturating_mul(INDEXED_PER_REPARTITIONED_ROW) {
            return Ok(Transformed::no(plan));
        }
        join.builder().with_partition_mode(PartitionMode::CollectLeft).build_exec().map(Transformed::yes)
    });
    rewritten.data()
}

/// Replaces the eligible joins of a parallel plan. Must run last, because the operator declares no requirements.
pub fn optimize(plan: Plan, options: &ConfigOptions) -> Result<Plan> {
    if options.execution.target_partitions == 1 {
        return Ok(plan);
    }
    plan.transform_up(|plan| Ok(replacement(&plan).map_or(Transformed::no(plan), Transformed::yes))).data()
}

fn estimate_rows(plan: &Plan) -> Option<usize> {
    let statistics = StatisticsContext::new().compute(plan.as_ref(), &StatisticsArgs::new()).ok()?;
    statistics.num_rows.get_value().copied()
}

fn replacement(plan: &Plan) -> Option<Plan> {
    let join = plan.downcast_ref::<HashJoinExec>()?;
    if *join.partition_mode() != PartitionMode::CollectLeft {
        return None;
    }
    let sides = [Arc::clone(join.left()), Arc::clone(join.right())];
    Some(Arc::new(SharedHashJoinExec::new(sides, Arc::new(spec_of(join)?), Arc::clone(plan.properties()))))
}

/// Describes `join`, or returns `None` if the operator cannot compute it.
fn spec_of(join: &HashJoinExec) -> Option<JoinSpec> {
    let join_type = *join.join_type();
    let is_supported = (join_type == JoinType::Inner || (join_type == JoinType::Right && join.filter().is_none()))
        && join.null_equality() == NullEquality::NullEqualsNothing
        && join.fetch().is_none()
        // The matches of a row are not in the order of the build side.
        && join.left().properties().output_ordering().is_none();
    if !is_supported || join.children().into_iter().any(is_reference) {
        return None;
    }
    let build = join.left().schema();
    let probe = join.right().schema();
    for (build_key, probe_key) in join.on() {
        let data_type = probe_key.data_type(&probe).ok()?;
        let is_key = data_type.is_integer()
            || matches!(data_type, DataType::Date32 | DataType::Timestamp(..))
            || data_type == dictionary_type();
        if !is_key || build_key.data_type(&build).ok()? != data_type {
            return None;
        }
    }
    let (build_keys, probe_keys) = join.on().iter().cloned().unzip();
    let (_, mut columns) = build_join_schema(&build, &probe, &join_type);
    if let Some(projection) = &join.projection {
        columns = projection.iter().map(|column| columns[*column].clone()).collect();
    }
    Some(JoinSpec { join_type, build_keys, probe_keys, filter: join.filter().cloned(), columns, schema: join.schema() })
}

/// Joins each partition of its second input with all rows of its first.
pub struct SharedHashJoinExec {
    sides: [Plan; 2],
    spec: Arc<JoinSpec>,
    properties: Arc<PlanProperties>,
    /// The build side of the current execution and the number of outputs that have not yet started, while there are any.
    pending: Mutex<Option<(Task<Collected>, usize)>>,
    metrics: ExecutionPlanMetricsSet,
}

impl SharedHashJoinExec {
    fn new(sides: [Plan; 2], spec: Arc<JoinSpec>, properties: Arc<PlanProperties>) -> SharedHashJoinExec {
        let metrics = ExecutionPlanMetricsSet::new();
        SharedHashJoinExec { sides, spec, properties, pending: Mutex::default(), metrics }
    }

    fn build_side(&self, context: Arc<TaskContext>) -> Task<Collected> {
        let mut pending = self.pending.lock();
        let (collected, outputs) = pending.take().unwrap_or_else(|| {
            let operands = self.spec.filter.iter().flat_map(|filter| filter.column_indices());
            let columns = self.spec.columns.iter().chain(operands).filter(|column| column.side == JoinSide::Left);
            let needed = columns.map(|column| column.index).collect();
            let work = build::collect(Arc::clone(&self.sides[0]), self.spec.build_keys.clone(), needed, context);
            (build::task(work), self.properties.partitioning.partition_count())
        });
        *pending = (outputs > 1).then(|| (collected.clone(), outputs - 1));
        collected
    }
}

impl fmt::Debug for SharedHashJoinExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedHashJoinExec").field("sides", &self.sides).finish_non_exhaustive()
    }
}

impl DisplayAs for SharedHashJoinExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.spec.build_keys.iter().zip(&self.spec.probe_keys);
        let keys: Vec<String> = keys.map(|(build, probe)| format!("({build}, {probe})")).collect();
        write!(f, "SharedHashJoinExec: join_type={}, on=[{}]", self.spec.join_type, keys.join(", "))?;
        self.spec.filter.iter().try_for_each(|filter| write!(f, ", filter={}", filter.expression()))
    }
}

impl ExecutionPlan for SharedHashJoinExec {
    fn name(&self) -> &str {
        "SharedHashJoinExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        self.sides.iter().collect()
    }

    fn apply_expressions(&self, _: &mut dyn FnMut(&Expr) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let Ok(sides) = <[Plan; 2]>::try_from(children) else { return internal_err!("a join needs two inputs") };
        Ok(Arc::new(SharedHashJoinExec::new(sides, Arc::clone(&self.spec), Arc::clone(&self.properties))))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.sides[1].execute(partition, Arc::clone(&context))?;
        let spec = Arc::clone(&self.spec);
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let batches = build::finish(self.build_side(context))
            .map_ok(move |side| stream::try_unfold(Probe::new(spec, side, input), Probe::next_batch))
            .try_flatten_stream()
            .inspect_ok(move |batch| metrics.record_output(batch.num_rows()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

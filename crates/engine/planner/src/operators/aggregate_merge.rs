//! `AggregateMergeExec`, which merges the partial aggregates from a leaf into one row per group.

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::Statistics;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::execution_plan::EmissionType;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use overlay_engine::aggregation::merge::{FinalAggregate, GroupMerger, ResultColumn};
use overlay_engine::execution::unary_operator::{single_partition, unary_operator};

/// The number of states that take about a millisecond to merge.
const ROWS_PER_YIELD: usize = 1 << 16;

/// Merges the partial states of a single-partition input.
#[derive(Debug)]
pub struct AggregateMergeExec {
    input: Arc<dyn ExecutionPlan>,
    key_count: usize,
    /// The number of additional input keys that come from aggregates such as `count(DISTINCT x)`.
    extra_key_count: usize,
    /// The aggregate columns of the output.
    totals: Vec<ResultColumn>,
    /// The output schema: the keys, followed by the aggregates.
    schema: SchemaRef,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl AggregateMergeExec {
    /// Creates the operator. `input` produces the partial states for the aggregate columns `totals`, grouped by
    /// `key_count` keys and `extra_key_count` extra keys. `schema` is the output schema.
    pub fn new(
        input: Arc<dyn ExecutionPlan>,
        key_count: usize,
        extra_key_count: usize,
        totals: Vec<ResultColumn>,
        schema: SchemaRef,
    ) -> AggregateMergeExec {
        let properties = single_partition(&schema, EmissionType::Final);
        let metrics = ExecutionPlanMetricsSet::new();
        AggregateMergeExec { input, key_count, extra_key_count, totals, schema, properties, metrics }
    }

    /// Returns the number of leading output columns that are keys.
    pub(crate) fn key_count(&self) -> usize {
        self.key_count
    }
}

impl DisplayAs for AggregateMergeExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.schema.fields().iter().map(|field| field.name().as_str()).collect();
        let (keys, aggregates) = names.split_at(self.key_count);
        write!(f, "AggregateMergeExec: gby=[{}], aggr=[{}]", keys.join(", "), aggregates.join(", "))
    }
}

impl ExecutionPlan for AggregateMergeExec {
    unary_operator!("AggregateMergeExec", |this, input| {
        let AggregateMergeExec { key_count, extra_key_count, totals, schema, .. } = this;
        AggregateMergeExec::new(input, *key_count, *extra_key_count, totals.clone(), Arc::clone(schema))
    });

    /// Requires a single partition, because each partition would contain only part of every group.
    fn required_input_distribution(&self) -> Vec<Distribution> {
        vec![Distribution::SinglePartition]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let states = self.totals.iter().filter_map(|column| match column {
            ResultColumn::State(aggregate) => Some(*aggregate),
            ResultColumn::Values(..) => None,
        });
        let key_count = self.key_count;
        let totals = self.totals.clone();
        let state_schema = self.input.schema();
        let mut merger =
            GroupMerger::new(&state_schema, key_count + self.extra_key_count, &states.collect::<Vec<FinalAggregate>>());
        let reservation = MemoryConsumer::new(self.name()).register(context.memory_pool());
        let mut input = self.input.execute(partition, Arc::clone(&context))?;
        let schema = Arc::clone(&self.schema);
        let rows_max = context.session_config().batch_size().max(1);
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let merge_future = async move {
            let mut rows_since_yield = 0;
            while let Some(batch) = input.try_next().await? {
                // Below a `JoinPushdownExec`, nothing else ends the time slice while the scan keeps up.
                rows_since_yield += batch.num_rows();
                if rows_since_yield > ROWS_PER_YIELD {
                    rows_since_yield = 0;
                    tokio::task::yield_now().await;
                }
                let _timer = metrics.elapsed_compute().timer();
                reservation.try_resize(merger.memory_bytes(batch.num_rows()))?;
                merger.add(&batch)?;
            }
            reservation.try_resize(merger.memory_bytes(0) + merger.roll_up_bytes(key_count, &totals))?;
            let merger = {
                let _timer = metrics.elapsed_compute().timer();
                merger.roll_up(key_count, &totals)?
            };
            reservation.resize(merger.memory_bytes(0));
            // Produce batches lazily, so that the plan can yield between them.
            let starts = (0..merger.len()).step_by(rows_max);
            let batches = starts.map(move |start| {
                let _keep_reserved = &reservation;
                let _timer = metrics.elapsed_compute().timer();
                let groups = start..merger.len().min(start + rows_max);
                metrics.record_output(groups.len());
                Ok(merger.rows(groups, &schema)?)
            });
            Ok::<_, DataFusionError>(stream::iter(batches))
        };
        let batches = stream::once(merge_future).try_flatten().boxed();
        Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn child_stats_requests(&self, _: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(None)]
    }

    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let rows = match inputs.first() {
            _ if self.key_count == 0 => Precision::Exact(1),
            Some(input) => input.num_rows.to_inexact(),
            None => Precision::Absent,
        };
        Ok(Arc::new(Statistics { num_rows: rows, ..Statistics::new_unknown(&self.schema) }))
    }
}

//! `GapFillExec`, which fills the gaps of rows that are sorted by series.
//!
//! It holds one series at a time, so it also suits the mesh and a plan that spills. Elsewhere,
//! [`super::planner`] merges it with its aggregate where possible, and nothing is sorted.

use std::fmt;
use std::sync::Arc;

use arrow::compute::concat_batches;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, OrderingRequirements, PhysicalExpr, PhysicalSortExpr};
use datafusion::physical_plan::execution_plan::EmissionType;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use overlay_columnar::array_size::batch_bytes;

use super::gap_fill::GapFiller;
use crate::execution::unary_operator::{single_partition, unary_operator};
use crate::execution::window_memory::whole_partitions;

/// Fills the gaps of a single-partition input that is sorted by its keys.
#[derive(Debug)]
pub struct GapFillExec {
    pub(crate) input: Arc<dyn ExecutionPlan>,
    pub(crate) filler: Arc<GapFiller>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl GapFillExec {
    /// Creates an operator that applies `filler` to each series of `input`.
    pub fn new(input: Arc<dyn ExecutionPlan>, filler: Arc<GapFiller>) -> GapFillExec {
        let properties = single_partition(&filler.schema, EmissionType::Final);
        GapFillExec { input, filler, properties, metrics: ExecutionPlanMetricsSet::new() }
    }

    fn keys(&self) -> Vec<Arc<dyn PhysicalExpr>> {
        let schema = self.input.schema();
        self.filler.keys().map(|index| Arc::new(Column::new(schema.field(index).name(), index)) as _).collect()
    }
}

impl DisplayAs for GapFillExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GapFillExec: {}", self.filler)
    }
}

impl ExecutionPlan for GapFillExec {
    unary_operator!("GapFillExec", |this, input| GapFillExec::new(input, Arc::clone(&this.filler)));

    fn required_input_distribution(&self) -> Vec<Distribution> {
        vec![Distribution::SinglePartition]
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![LexOrdering::new(self.keys().into_iter().map(PhysicalSortExpr::new_default)).map(Into::into)]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let held = Arc::new(MemoryConsumer::new(self.name()).register(context.memory_pool()));
        let input = self.input.execute(partition, context)?.map({
            let held = Arc::clone(&held);
            // Concatenating the batches of a series copies them.
            move |batch| batch.and_then(|batch| held.try_grow(2 * batch_bytes(&batch) as usize).map(|()| batch))
        });
        let keys = self.keys();
        let mut groups = whole_partitions(input.boxed(), keys.clone());
        if keys.is_empty() {
            // The only series exists even without rows.
            groups = stream::once(groups.try_concat()).boxed();
        }
        let filler = Arc::clone(&self.filler);
        let input_schema = self.input.schema();
        let mut series_count = 0;
        let filled = groups.map(move |batches| {
            let rows = concat_batches(&input_schema, &batches?)?;
            let series = filler.find_series(&rows)?;
            series_count += series.len();
            let buckets = filler.checked_buckets(series_count)?;
            Arc::clone(&filler).fill(rows, series, buckets, held.split(held.size())).map(stream::iter)
        });
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let output = filled.try_flatten().inspect_ok(move |batch| metrics.record_output(batch.num_rows()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), output)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

//! `GapFillExec`, which fills the gaps of rows that are sorted by series, and the planner that creates it.
//!
//! It holds one series at a time, so it also suits the mesh and a plan that spills. Elsewhere,
//! [`crate::series::planner`] merges it with its aggregate where possible, and nothing is sorted.

use std::fmt;
use std::sync::{Arc, OnceLock};

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::{Field, Schema};
use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, Result, ScalarValue, internal_err};
use datafusion::execution::context::QueryPlanner;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{Expr, LogicalPlan, UserDefinedLogicalNode};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{
    LexOrdering, OrderingRequirements, PhysicalExpr, PhysicalSortExpr, create_physical_expr,
};
use datafusion::physical_plan::execution_plan::EmissionType;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, PlanProperties};
use datafusion::physical_planner::{DefaultPhysicalPlanner, ExtensionPlanner, PhysicalPlanner};
use futures::{StreamExt, TryStreamExt, stream};
use overlay_columnar::array_size::batch_bytes;
use overlay_sql::syntax::gap_fill::{Fill, GapFill};

use super::unary_operator::{single_partition, unary_operator};
use crate::execution::window_memory::whole_partitions;
use crate::series::gap_fill::GapFiller;

/// DataFusion's planner, extended to plan [`GapFill`].
#[derive(Debug)]
pub(super) struct GapFillPlanner;

#[async_trait]
impl QueryPlanner for GapFillPlanner {
    async fn create_physical_plan(&self, plan: &LogicalPlan, session: &dyn Session) -> Result<Arc<dyn ExecutionPlan>> {
        let planner = DefaultPhysicalPlanner::with_extension_planners(vec![Arc::new(GapFillPlanner)]);
        planner.create_physical_plan(plan, session).await
    }
}

#[async_trait]
impl ExtensionPlanner for GapFillPlanner {
    async fn plan_extension(
        &self,
        _: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _: &[&LogicalPlan],
        inputs: &[Arc<dyn ExecutionPlan>],
        session: &dyn Session,
        context: &PhysicalPlanningContext,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let (Some(gaps), [input]) = (node.as_any().downcast_ref::<GapFill>(), inputs) else { return Ok(None) };
        let evaluate = |constant: &Expr| {
            let constant = create_physical_expr(constant, &DFSchema::empty(), session.execution_props(), context)?;
            let value = constant.evaluate(&RecordBatch::new_empty(Arc::new(Schema::empty())))?;
            ScalarValue::try_from_array(&value.into_array(1)?, 0)
        };
        let constants = gaps.constants.iter().map(evaluate).collect::<Result<Vec<_>>>()?;
        let bucket = gaps.fills.iter().position(|fill| *fill == Fill::Bucket);
        let (Some(bucket), [width, time_zone, bounds @ ..]) = (bucket, constants.as_slice()) else {
            return internal_err!("time_bucket_gapfill lacks its bucket or its width");
        };
        let input_schema = input.schema();
        let fields = node.schema().fields().iter().zip(input_schema.fields());
        let fields = fields.map(|(named, typed)| Field::clone(named).with_data_type(typed.data_type().clone()));
        let filler = GapFiller {
            fills: gaps.fills.clone(),
            bucket,
            width: width.clone(),
            time_zone: time_zone.clone(),
            bounds: gaps.operators.iter().copied().zip(bounds.iter().cloned()).collect(),
            schema: Arc::new(Schema::new_with_metadata(fields.collect::<Vec<_>>(), node.schema().metadata().clone())),
            buckets: OnceLock::new(),
        };
        Ok(Some(Arc::new(GapFillExec::new(Arc::clone(input), Arc::new(filler)))))
    }
}

/// Fills the gaps of a single-partition input that is sorted by its keys.
#[derive(Debug)]
pub(crate) struct GapFillExec {
    pub input: Arc<dyn ExecutionPlan>,
    pub filler: Arc<GapFiller>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl GapFillExec {
    fn new(input: Arc<dyn ExecutionPlan>, filler: Arc<GapFiller>) -> GapFillExec {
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

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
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

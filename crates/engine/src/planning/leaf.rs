//! `OverlayScanExec`: the only way to read observations.
//!
//! The plan node names partitions, columns, a predicate and a limit; never data. It runs on any node that can reach
//! the holders: partitions in the own store are scanned there, others by `Scan`.

use std::fmt;
use std::sync::{Arc, OnceLock};

use arrow::datatypes::SchemaRef;
use datafusion::common::Statistics;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use overlay_cluster::routing::assignment::{FailedPaths, Order};
use overlay_cluster::routing::{DatasetId, EXCHANGE};
use overlay_columnar::RowSlice;
use overlay_core::api::response::NodeWork;
use overlay_core::plural::plural;
use overlay_core::{NodeId, PartitionId};

use super::estimate::{LeafRequest, leaf_statistics};
use crate::aggregation::{OpenAggregate, PartialAggregate};
use crate::exchange::leaf_reader::{LeafSpec, PinnedPartition, QueryContext, Reader};
use crate::message::{PartialStage, ScanPath, ZoneScan};
use crate::range_predicate::RangePredicate;
use crate::storage::count_index;

/// A scan of the table wherever it lies.
#[derive(Debug)]
pub struct OverlayScanExec {
    context: Arc<QueryContext>,
    spec: LeafSpec,
    predicate: Option<Arc<dyn PhysicalExpr>>,
    /// Partitions that the statistics ruled out.
    pruned: Vec<PartitionId>,
    properties: Arc<PlanProperties>,
    /// Made when the planner first asks.
    statistics: OnceLock<Arc<Statistics>>,
    /// Why what stands above it is not computed by the holders; for EXPLAIN.
    why_rows: OnceLock<String>,
    metrics: ExecutionPlanMetricsSet,
}

impl OverlayScanExec {
    /// `spec.scan.predicate` is `predicate` as it is sent.
    pub fn new(
        context: Arc<QueryContext>,
        spec: LeafSpec,
        predicate: Option<Arc<dyn PhysicalExpr>>,
        pruned: Vec<PartitionId>,
    ) -> OverlayScanExec {
        let properties = PlanProperties::new(
            EquivalenceProperties::new(Arc::clone(&spec.schema)),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        let metrics = ExecutionPlanMetricsSet::new();
        let (properties, statistics) = (Arc::new(properties), OnceLock::new());
        OverlayScanExec { context, spec, predicate, pruned, properties, statistics, why_rows: OnceLock::new(), metrics }
    }

    /// The rows with the bytes that they came in; for a plan that is nothing but this leaf. `packed`: those of this
    /// node in blocks as well.
    pub fn arrivals(&self, packed: bool) -> BoxStream<'static, Result<RowSlice>> {
        let reader = Reader::new(Arc::clone(&self.context), self.spec.clone());
        read(if packed { reader.packing() } else { reader }).boxed()
    }

    /// The same leaf, whose holders carry out a part of the plan.
    ///
    /// # Errors
    /// For a stage that holders would refuse.
    pub fn with_stage(&self, stage: PartialStage) -> Result<OverlayScanExec> {
        let schema = match &stage {
            PartialStage::Aggregate(aggregate) => self.open(aggregate)?.schema,
            PartialStage::Top(_) => Arc::clone(&self.spec.schema),
        };
        let scan = ZoneScan { stage: Some(Arc::new(stage)), ..self.spec.scan.as_ref().clone() };
        let spec = LeafSpec { schema, scan: Arc::new(scan), ..self.spec.clone() };
        Ok(OverlayScanExec::new(Arc::clone(&self.context), spec, self.predicate.clone(), self.pruned.clone()))
    }

    /// The aggregate as holders would read it; fails if they would refuse it.
    pub fn open(&self, aggregate: &PartialAggregate) -> Result<OpenAggregate> {
        aggregate.open(&self.context.relay.functions, self.table_schema())
    }

    /// Whether holders may be given a part of the plan: they have none yet, all rows are wanted, and of each some
    /// column. A mere count needs no look at rows.
    pub fn takes_stage(&self) -> bool {
        let gives_all =
            self.spec.limit.is_none() && self.spec.scan.stage.is_none() && !self.spec.scan.projection.is_empty();
        gives_all && self.context.scan_path != ScanPath::Reference
    }

    /// Notes why it has no stage although something is computed of its rows. The first reason stays.
    pub fn sends_rows_because(&self, why: String) {
        self.why_rows.get_or_init(|| why);
    }

    /// The columns of the table that are read, by position.
    pub fn projection(&self) -> &[usize] {
        &self.spec.scan.projection
    }

    /// All columns of the table.
    pub fn table_schema(&self) -> &SchemaRef {
        &self.context.relay.schema
    }

    /// Whose table is read.
    pub fn dataset(&self) -> DatasetId {
        self.spec.dataset
    }

    /// Which scan of the plan this is.
    pub fn leaf(&self) -> u32 {
        self.spec.scan.leaf
    }

    /// The partitions that are read.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.spec.partitions.iter().map(|partition| partition.id)
    }

    /// The same with what is known of them.
    pub fn pinned(&self) -> &[PinnedPartition] {
        &self.spec.partitions
    }

    /// The partitions that the statistics ruled out.
    pub fn pruned(&self) -> &[PartitionId] {
        &self.pruned
    }

    /// How a zone that its bounds leave open is decided.
    fn path_name(&self, predicate: &Arc<dyn PhysicalExpr>) -> &'static str {
        let schema = &self.context.relay.schema;
        let reference = self.context.scan_path == ScanPath::Reference;
        match RangePredicate::of(predicate, schema).filter(|_| !reference) {
            None => "datafusion",
            Some(conjunction) => {
                let counted =
                    count_index::columns_of(schema).map_or_else(Vec::new, |(texts, numbers)| vec![texts, numbers]);
                let is_counted = conjunction.terms.iter().all(|term| counted.contains(&term.column()));
                let may_count = self.context.scan_path == ScanPath::Any && self.spec.scan.projection.is_empty();
                if is_counted && may_count { "index" } else { "comparisons" }
            }
        }
    }

    /// What each node did for this leaf, or, before it is read, how many partitions each would be asked for now.
    fn nodes(&self) -> Vec<String> {
        let report = self.context.sink.leaves().remove(&self.spec.scan.leaf);
        let work = report.map_or_else(Vec::new, |report| report.work);
        if work.is_empty() {
            let wanted: Vec<PartitionId> = self.partitions().collect();
            let orders = self.context.assignment(&wanted, &FailedPaths::default()).orders;
            let order = |order: &Order| {
                let nodes = order.path.nodes();
                format!("{}: {}", nodes.last().map_or("", NodeId::as_str), order.partitions.len())
            };
            return orders.iter().map(order).collect();
        }
        let of_node = |work: &NodeWork| {
            let NodeWork { node, cpu, rows_scanned, bytes_scanned, bytes_sent, .. } = work;
            format!(
                "{node}: {}, {bytes_scanned} bytes in {cpu:.1?}, {bytes_sent} bytes sent",
                plural(rows_scanned, "row")
            )
        };
        work.iter().map(of_node).collect()
    }

    /// What it will give, at a guess.
    pub fn expected(&self) -> &Arc<Statistics> {
        self.statistics.get_or_init(|| {
            let schema = &self.context.relay.schema;
            let conjunction = self.predicate.as_ref().map(|predicate| RangePredicate::of(predicate, schema));
            let asked = match &conjunction {
                None => LeafRequest::Everything,
                Some(Some(conjunction)) => LeafRequest::Rows(conjunction),
                Some(None) => LeafRequest::SomeRows,
            };
            let LeafSpec { partitions, scan, limit, .. } = &self.spec;
            let of_rows = leaf_statistics(partitions, &asked, schema, &scan.projection, *limit);
            Arc::new(match scan.stage {
                None => of_rows,
                // There are no more than there were.
                Some(_) => {
                    Statistics { num_rows: of_rows.num_rows.to_inexact(), ..Statistics::new_unknown(&self.spec.schema) }
                }
            })
        })
    }

    /// Rows of the partitions that are read, where all are known.
    pub fn rows_estimate(&self) -> Option<u64> {
        self.spec.partitions.iter().map(|partition| partition.stats.as_ref().map(|stats| stats.rows)).sum()
    }
}

fn read(reader: Reader) -> impl Stream<Item = Result<RowSlice>> + Send + 'static {
    stream::unfold(reader, |mut reader| async move {
        let arrived = reader.next().await?;
        Some((arrived.map_err(|error| DataFusionError::External(Box::new(error))), reader))
    })
}

impl DisplayAs for OverlayScanExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = self.table_schema().fields();
        let columns = self.spec.scan.projection.iter().map(|column| table[*column].name().as_str()).collect::<Vec<_>>();
        let partitions = self.spec.partitions.len();
        write!(
            f,
            "OverlayScanExec: leaf={}, partitions={partitions} of {}, columns=[{}]",
            self.spec.scan.leaf,
            partitions + self.pruned.len(),
            columns.join(", ")
        )?;
        match self.spec.scan.stage.as_deref() {
            None => self.why_rows.get().map_or(Ok(()), |why| write!(f, ", sends rows because {why}"))?,
            Some(PartialStage::Aggregate(_)) => f.write_str(", stage=partial aggregate")?,
            Some(PartialStage::Top(top)) => write!(f, ", stage=top {}", top.count)?,
        }
        if self.spec.dataset != DatasetId::default() {
            write!(f, ", dataset={}", self.spec.dataset.0)?;
        }
        if let Some(predicate) = &self.predicate {
            write!(f, ", predicate={predicate}, path={}", self.path_name(predicate))?;
        }
        if let Some(limit) = self.spec.limit {
            write!(f, ", limit={limit}")?;
        }
        write!(f, ", exchange={EXCHANGE}, nodes=[{}]", self.nodes().join("; "))
    }
}

impl ExecutionPlan for OverlayScanExec {
    fn name(&self) -> &str {
        "OverlayScanExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        match &self.predicate {
            Some(predicate) => f(predicate),
            None => Ok(TreeNodeRecursion::Continue),
        }
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        if children.is_empty() { Ok(self) } else { Err(DataFusionError::Internal("a scan has no children".into())) }
    }

    fn execute(&self, partition: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        if partition != 0 {
            return Err(DataFusionError::Internal(format!("a scan has one partition, not {partition}")));
        }
        let reader = Reader::new(Arc::clone(&self.context), self.spec.clone());
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let batches = read(reader).inspect_ok(move |arrived| metrics.record_output(arrived.rows()));
        let batches = batches.map(|arrived| Ok(arrived?.to_batch()?));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn statistics_from_inputs(&self, _: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        Ok(Arc::clone(self.expected()))
    }

    fn fetch(&self) -> Option<usize> {
        self.spec.limit.and_then(|limit| usize::try_from(limit).ok())
    }

    fn supports_limit_pushdown(&self) -> bool {
        false
    }

    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.spec.schema)
    }
}

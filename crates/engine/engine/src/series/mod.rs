//! Computes windows, groupings and joins one series at a time.
//!
//! A partition is sorted by series and time, so the rows of a series form one range in each partition. `SeriesExec`
//! first lists these ranges for every series. It hashes one key per range instead of one per row, and leaves rows that
//! this node stores where they are. Its threads then take a few series each, decode them and compute their result.
//! The rows of a series usually arrive in time order, in which case nothing is sorted.
//!
//! Invariant: a result does not depend on the order or encoding of the input. Both affect only the speed.
//!
//! - `planner` replaces DataFusion's operators.
//! - `buffer` lists and decodes the series.
//! - `window` (with `frames`), `aggregate` (with `reduce`) and `join` compute the results.
//! - `gap_fill` adds the missing buckets to a grouping, and `sorted_gap_fill` to sorted rows.
//! - `reduction` computes the views of an extension, and `spill` keeps their input on disk while memory is short.

mod aggregate;
mod buffer;
mod frames;
pub mod gap_fill;
mod join;
pub mod planner;
mod reduce;
pub mod reduction;
pub mod sorted_gap_fill;
mod spill;
mod window;

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DataFusionError, Result, Statistics};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, Partitioning, PlanProperties,
};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, TryFutureExt, TryStreamExt, stream};
use parking_lot::Mutex;

use crate::batches::BATCH_ROWS;
pub use aggregate::AggregateCall;
use buffer::{Pass, SeriesBuffer, SeriesInput};

const NAME: &str = "SeriesExec";

/// Lazily computed batches. The plan can yield after each, so a long computation inserts empty ones.
pub(crate) type Batches = Box<dyn Iterator<Item = Result<RecordBatch>> + Send>;

/// A computation whose result for a series depends only on the rows of that series.
trait SeriesOperation: fmt::Debug + fmt::Display + Send + Sync {
    /// Returns the result for the series of one pass. `memory` is empty, and must cover the pass's working memory.
    fn compute(self: Arc<Self>, pass: Pass, memory: MemoryReservation) -> Result<Batches>;

    /// Returns the receivers of the children that follow the inputs. They are loaded before any input is read.
    fn lookups(&self) -> &[Arc<dyn LookupTarget>] {
        &[]
    }

    /// Returns whether the input may be kept on disk. Other operations are replaced if they run out of memory.
    fn may_spill(&self) -> bool {
        false
    }

    /// Returns whether each series yields one row, and each batch is computed from one part of a pass.
    fn has_one_row_per_series(&self) -> bool {
        false
    }
}

/// Holds the rows of a small table for the expressions of a reduction.
pub trait LookupTarget: fmt::Debug + Send + Sync {
    /// Receives all rows before any expression is evaluated. It is called again if a statement scans the view again.
    fn load(&self, rows: &RecordBatch) -> Result<()>;

    /// Returns whether the rows are instead passed in any number of batches, so that they need not fit in memory.
    fn is_incremental(&self) -> bool {
        false
    }

    /// Returns the memory to reserve for each row until all are loaded. A table of bounded size needs none.
    fn row_bytes(&self) -> usize {
        0
    }
}

type SharedBuffer = Shared<BoxFuture<'static, Result<Arc<SeriesBuffer>, Arc<DataFusionError>>>>;

/// Applies a computation to each series of its inputs. It reads all input first, and declares no output order.
#[derive(Debug)]
pub struct SeriesExec {
    /// One per input, followed by the lookups; see [`SeriesOperation::lookups`].
    children: Vec<Arc<dyn ExecutionPlan>>,
    inputs: Arc<[SeriesInput]>,
    operation: Arc<dyn SeriesOperation>,
    properties: Arc<PlanProperties>,
    /// The buffer and the number of partitions that have not yet started, while there are any.
    pending: Mutex<Option<(SharedBuffer, usize)>>,
    metrics: ExecutionPlanMetricsSet,
}

impl SeriesExec {
    fn new(
        sources: Vec<(Arc<dyn ExecutionPlan>, SeriesInput)>,
        operation: Arc<dyn SeriesOperation>,
        schema: SchemaRef,
        threads: usize,
    ) -> SeriesExec {
        let (children, inputs): (Vec<_>, Vec<_>) = sources.into_iter().unzip();
        let equivalences = EquivalenceProperties::new(schema);
        let partitioning = Partitioning::UnknownPartitioning(threads);
        let properties = PlanProperties::new(equivalences, partitioning, EmissionType::Final, Boundedness::Bounded);
        SeriesExec {
            children,
            inputs: inputs.into(),
            operation,
            properties: Arc::new(properties),
            pending: Default::default(),
            metrics: Default::default(),
        }
    }

    /// Returns the buffer that all partitions of one execution share. It is freed when the last of them ends.
    fn buffer(&self, context: &Arc<TaskContext>) -> SharedBuffer {
        let mut pending = self.pending.lock();
        let (buffer, partitions) = pending.take().unwrap_or_else(|| {
            let threads = self.properties.partitioning.partition_count();
            let mut children = self.children.clone();
            let lookups = children.split_off(self.inputs.len());
            let inputs = Arc::clone(&self.inputs);
            let operation = Arc::clone(&self.operation);
            let context = Arc::clone(context);
            let read = async move {
                for (lookup, target) in lookups.iter().zip(operation.lookups()) {
                    load(lookup.execute(0, Arc::clone(&context))?, target.as_ref(), &context).await?;
                }
                SeriesBuffer::read(children, inputs, context, threads, operation.may_spill()).await
            };
            (read.map_ok(Arc::new).map_err(Arc::new).boxed().shared(), threads)
        });
        *pending = (partitions > 1).then(|| (buffer.clone(), partitions - 1));
        buffer
    }
}

impl DisplayAs for SeriesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{NAME}: {}", self.operation)?;
        self.inputs.iter().try_for_each(|input| write!(f, ", {input}"))
    }
}

impl ExecutionPlan for SeriesExec {
    fn name(&self) -> &str {
        NAME
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.children.iter().collect()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        let sources = children.iter().cloned().zip(self.inputs.iter().cloned()).collect();
        let threads = self.properties.partitioning.partition_count();
        Ok(Arc::new(SeriesExec {
            children,
            ..SeriesExec::new(sources, Arc::clone(&self.operation), self.schema(), threads)
        }))
    }

    fn required_input_distribution(&self) -> Vec<Distribution> {
        vec![Distribution::SinglePartition; self.children.len()]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let memory = MemoryConsumer::new(NAME).register(context.memory_pool());
        let operation = Arc::clone(&self.operation);
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let output = self.buffer(&context).map_err(DataFusionError::Shared).map_ok(move |buffer| {
            let batches_per_step = if operation.has_one_row_per_series() { buffer.parts_per_step() } else { 1 };
            let mut batches = std::iter::from_fn(move || buffer.next_pass()).flat_map(move |pass| {
                let batches = Arc::clone(&operation).compute(pass, memory.new_empty());
                batches.unwrap_or_else(|error| Box::new(std::iter::once(Err(error))))
            });
            stream::iter(std::iter::from_fn(move || {
                let _timer = metrics.elapsed_compute().timer();
                Some(
                    concat_next(batches.by_ref().take(batches_per_step))?
                        .inspect(|batch| metrics.record_output(batch.num_rows())),
                )
            }))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(output).try_flatten())))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn child_stats_requests(&self, _: Option<usize>) -> Vec<ChildStats> {
        self.children.iter().map(|_| ChildStats::At(None)).collect()
    }

    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let num_rows = inputs.first().map_or(Precision::Absent, |input| input.num_rows.to_inexact());
        Ok(Arc::new(Statistics { num_rows, ..Statistics::new_unknown(&self.schema()) }))
    }
}

async fn load(mut rows: SendableRecordBatchStream, target: &dyn LookupTarget, context: &TaskContext) -> Result<()> {
    if target.is_incremental() {
        while let Some(batch) = rows.try_next().await? {
            target.load(&batch)?;
        }
        return Ok(());
    }
    let memory = MemoryConsumer::new(NAME).register(context.memory_pool());
    let mut batches = Vec::new();
    while let Some(batch) = rows.try_next().await? {
        memory.try_grow(batch.num_rows() * target.row_bytes())?;
        batches.push(batch);
    }
    let all = concat_batches(&rows.schema(), &batches)?;
    drop(batches);
    target.load(&all)
}

/// Concatenates batches until they have [`BATCH_ROWS`] rows. Scheduling and delivering a batch of one row would take as
/// long as computing it.
fn concat_next(mut batches: impl Iterator<Item = Result<RecordBatch>>) -> Option<Result<RecordBatch>> {
    Some(batches.next()?.and_then(|first| {
        let schema = first.schema();
        let mut rows = first.num_rows();
        let mut taken = vec![first];
        while rows < BATCH_ROWS
            && let Some(batch) = batches.next().transpose()?
        {
            rows += batch.num_rows();
            taken.push(batch);
        }
        Ok(if taken.len() == 1 { taken.remove(0) } else { concat_batches(&schema, &taken)? })
    }))
}

/// Returns the batches of each result in turn, or its error.
fn flatten<I: Iterator<Item = Result<RecordBatch>> + Send + 'static>(
    results: impl Iterator<Item = Result<I>> + Send + 'static,
) -> Batches {
    Box::new(results.flat_map(|result| {
        let (batches, error) = result.map_or_else(|error| (None, Some(Err(error))), |batches| (Some(batches), None));
        batches.into_iter().flatten().chain(error)
    }))
}

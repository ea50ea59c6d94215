//! `HashWindowExec`, which computes `lag`, `lead` and ranks per series without sorting all rows.
//!
//! DataFusion sorts by the string partition key and then evaluates these functions one row at a time. This operator
//! partitions rows by hashing, sorts each window partition separately, and passes it whole to DataFusion's functions,
//! as for an unbounded window. Like a sort, it buffers all rows and fails if the memory pool is exhausted.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::{SortColumn, concat, concat_batches, lexsort_to_indices, partition, take, take_record_batch};
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::utils::memory::get_record_batch_memory_size;
use datafusion::common::{HashMap, Result, resources_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::window::{StandardWindowExpr, WindowExpr};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowUDFExpr};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, InputDistributionRequirements, PlanProperties,
};
use futures::{TryStreamExt, stream};

use super::leaf::OverlayScanExec;
use super::unary_operator::unary_operator;

/// The supported functions. They ignore the frame and are fast for any number of rows.
const FUNCTIONS: [&str; 5] = ["lag", "lead", "row_number", "rank", "dense_rank"];

/// The bookkeeping bytes reserved per row, for the row indices that are used during partitioning and sorting.
const ROW_BYTES: usize = 24;

/// Replaces eligible windows. Must run after join selection and before DataFusion inserts sorts below windows.
pub fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let rewritten = plan.transform_up(|plan| {
        let replacement = plan.downcast_ref::<BoundedWindowAggExec>().and_then(|window| {
            Some(HashWindowExec::new(Arc::clone(window.input()), Arc::new(HashedWindow::try_from_window(window)?)))
        });
        Ok(replacement.map_or(Transformed::no(plan), |hashed| Transformed::yes(Arc::new(hashed) as _)))
    });
    rewritten.data()
}

/// Returns whether a table that `plan` reads has a column `name` that divides its rows into many series.
fn identifies_series(plan: &Arc<dyn ExecutionPlan>, name: &str) -> bool {
    let Some(leaf) = plan.downcast_ref::<OverlayScanExec>() else {
        return plan.children().into_iter().any(|child| identifies_series(child, name));
    };
    let table = leaf.table();
    let mut stats = leaf.pinned_partitions().iter().filter_map(|partition| partition.stats.as_ref());
    let mut columns = table.series_key.last().into_iter().chain(&table.series_labels);
    // The statistics list a column's strings only if there are few.
    columns
        .find(|column| table.columns[**column].name == name)
        .is_some_and(|column| stats.all(|stats| stats.strings(*column).is_none()))
}

/// The window functions to compute and their partition keys.
#[derive(Debug)]
struct HashedWindow {
    /// The functions. There is at least one, and all have the same keys and order.
    functions: Vec<Arc<dyn WindowExpr>>,
    /// The indices of the partition key columns, which are string views.
    keys: Vec<usize>,
    /// The bytes per row for the arguments, sort keys and results.
    computed_bytes: usize,
    /// The input's columns, then one for each function.
    schema: SchemaRef,
}

impl HashedWindow {
    fn try_from_window(window: &BoundedWindowAggExec) -> Option<HashedWindow> {
        let (functions, schema) = (window.window_expr(), window.schema());
        let first = functions.first()?;
        for function in functions {
            let function_expr = function.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr();
            let name = function_expr.as_any().downcast_ref::<WindowUDFExpr>()?.fun().name();
            let has_same_window =
                function.partition_by() == first.partition_by() && function.order_by() == first.order_by();
            if !has_same_window || !FUNCTIONS.contains(&name) {
                return None;
            }
        }
        let keys = first.partition_by().iter().map(|key| Some(key.downcast_ref::<Column>()?.index()));
        let keys: Vec<usize> = keys.collect::<Option<_>>()?;
        let are_string_views = keys.iter().all(|key| schema.field(*key).data_type() == &DataType::Utf8View);
        // Dictionary columns are not supported, because every output batch would carry the dictionaries of all table
        // partitions.
        let has_dictionary = schema.fields().iter().any(|field| matches!(field.data_type(), DataType::Dictionary(..)));
        // Require a key that identifies the series. A window partition is computed without yielding, and with other keys
        // a single partition could contain most of the rows.
        let is_by_series = keys.iter().any(|key| identifies_series(window.input(), schema.field(*key).name()));
        let order = first.order_by().iter().map(|key| Arc::clone(&key.expr));
        let operands = functions.iter().flat_map(|function| function.expressions()).chain(order);
        let widths = operands.map(|operand| operand.data_type(&schema).ok()?.primitive_width());
        let computed_bytes = widths.sum::<Option<usize>>()? + functions.len() * size_of::<u64>();
        let is_eligible = are_string_views && !has_dictionary && is_by_series && !first.order_by().is_empty();
        is_eligible.then(|| HashedWindow { functions: functions.to_vec(), keys, computed_bytes, schema })
    }

    /// Returns the row indices of each window partition. The rows of a series are adjacent in a partition, so the key is
    /// hashed only once per run of equal keys.
    fn partition_rows(&self, rows: &RecordBatch, memory: &MemoryReservation) -> Result<Vec<Vec<u32>>> {
        /// The bytes for a partition's index list and hash entry, in tables that may be half empty.
        const PARTITION_BYTES: usize = 160;
        if u32::try_from(rows.num_rows()).is_err() {
            return resources_err!("too many input rows for a window function: {}", rows.num_rows());
        }
        let keys: Vec<ArrayRef> = self.keys.iter().map(|key| Arc::clone(rows.column(*key))).collect();
        let mut partition_indices: HashMap<Vec<Option<&str>>, usize> = HashMap::default();
        let mut partitions: Vec<Vec<u32>> = Vec::new();
        for run in partition(&keys)?.ranges() {
            let strings = keys.iter().map(|key| key.is_valid(run.start).then(|| key.as_string_view().value(run.start)));
            let index = *partition_indices.entry(strings.collect()).or_insert(partitions.len());
            if index == partitions.len() {
                memory.try_grow(PARTITION_BYTES + keys.len() * size_of::<&str>())?;
                partitions.push(Vec::new());
            }
            partitions[index].extend(run.start as u32..run.end as u32);
        }
        Ok(partitions)
    }

    /// Sorts the rows of each window partition and appends the results of the functions.
    fn evaluate(&self, rows: &RecordBatch, order: &[SortColumn], partitions: Vec<Vec<u32>>) -> Result<RecordBatch> {
        let (mut indices, mut spans) = (Vec::new(), Vec::new());
        for row_indices in partitions {
            let row_indices = UInt32Array::from(row_indices);
            let order =
                order.iter().map(|key| Ok(SortColumn { values: take(&key.values, &row_indices, None)?, ..*key }));
            let sorted = lexsort_to_indices(&order.collect::<Result<Vec<_>>>()?, None)?;
            spans.push((indices.len(), row_indices.len()));
            indices.extend(sorted.values().iter().map(|row| row_indices.value(*row as usize)));
        }
        let sorted = take_record_batch(rows, &UInt32Array::from(indices))?;
        let mut columns = sorted.columns().to_vec();
        for function in &self.functions {
            let results = spans.iter().map(|(start, count)| function.evaluate(&sorted.slice(*start, *count)));
            let results = results.collect::<Result<Vec<_>>>()?;
            columns.push(concat(&results.iter().map(AsRef::as_ref).collect::<Vec<_>>())?);
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }

    /// Buffers the input and then computes output batches lazily, so that the plan can yield between them.
    async fn execute(
        self: Arc<Self>,
        mut input: SendableRecordBatchStream,
        memory: MemoryReservation,
        batch_rows: usize,
        metrics: BaselineMetrics,
    ) -> Result<impl futures::Stream<Item = Result<RecordBatch>>> {
        let mut batches = Vec::new();
        while let Some(batch) = input.try_next().await? {
            memory.try_grow(
                2 * get_record_batch_memory_size(&batch) + batch.num_rows() * (ROW_BYTES + self.computed_bytes),
            )?;
            batches.push(batch);
        }
        let timer = metrics.elapsed_compute().timer();
        let rows = concat_batches(&input.schema(), &batches)?;
        drop(batches);
        let order = self.functions[0].order_by_columns(&rows)?;
        let mut partitions = self.partition_rows(&rows, &memory)?.into_iter();
        drop(timer);
        let results = std::iter::from_fn(move || {
            let (_keep_reserved, _timer) = (&memory, metrics.elapsed_compute().timer());
            let (mut batch_partitions, mut row_count) = (Vec::new(), 0);
            while row_count < batch_rows / 2
                && let Some(row_indices) = partitions.next()
            {
                row_count += row_indices.len();
                batch_partitions.push(row_indices);
            }
            metrics.record_output(row_count);
            (row_count > 0).then(|| self.evaluate(&rows, &order, batch_partitions))
        });
        // Copy the rows, because a consumer that retains a slice is charged for the whole underlying buffer.
        let split_into_batches = move |rows: RecordBatch| {
            stream::iter((0..rows.num_rows()).step_by(batch_rows).map(move |start| {
                let indices = start as u32..rows.num_rows().min(start + batch_rows) as u32;
                compact_string_views(&take_record_batch(&rows, &UInt32Array::from_iter_values(indices))?)
            }))
        };
        Ok(stream::iter(results).map_ok(split_into_batches).try_flatten())
    }
}

/// Compacts string views so that they do not keep the strings of other rows alive. Skips columns in which many rows
/// share a long string, because compacting would copy it for each row without reserving the memory.
fn compact_string_views(rows: &RecordBatch) -> Result<RecordBatch> {
    let compact = |column: &ArrayRef| match column.as_string_view_opt() {
        Some(strings) if strings.total_buffer_bytes_used() < strings.get_buffer_memory_size() => Arc::new(strings.gc()),
        _ => Arc::clone(column),
    };
    Ok(RecordBatch::try_new(rows.schema(), rows.columns().iter().map(compact).collect())?)
}

/// A hash-partitioned window operator. It declares no output ordering.
#[derive(Debug)]
pub struct HashWindowExec {
    input: Arc<dyn ExecutionPlan>,
    window: Arc<HashedWindow>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl HashWindowExec {
    fn new(input: Arc<dyn ExecutionPlan>, window: Arc<HashedWindow>) -> HashWindowExec {
        let properties = PlanProperties::new(
            EquivalenceProperties::new(Arc::clone(&window.schema)),
            input.properties().output_partitioning().clone(),
            EmissionType::Final,
            Boundedness::Bounded,
        );
        HashWindowExec { input, window, properties: Arc::new(properties), metrics: ExecutionPlanMetricsSet::new() }
    }
}

impl DisplayAs for HashWindowExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.window.functions.iter().map(|function| function.name()).collect();
        write!(f, "HashWindowExec: wdw=[{}]", names.join(", "))
    }
}

impl ExecutionPlan for HashWindowExec {
    unary_operator!("HashWindowExec", |this, input| HashWindowExec::new(input, Arc::clone(&this.window)));

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        let keys = self.window.functions[0].partition_by().to_vec();
        InputDistributionRequirements::new(vec![Distribution::KeyPartitioned(keys)])
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let memory = MemoryConsumer::new(self.name()).register(context.memory_pool());
        let batch_rows = context.session_config().batch_size().max(2);
        let (input, metrics) =
            (self.input.execute(partition, context)?, BaselineMetrics::new(&self.metrics, partition));
        let output = Arc::clone(&self.window).execute(input, memory, batch_rows, metrics);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(output).try_flatten())))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

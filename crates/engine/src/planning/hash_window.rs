//! `HashWindowExec`: `lag`, `lead` and ranks over the rows of each site, without a sort of all rows.
//!
//! DataFusion sorts by the text that divides the rows, and then computes these functions a row at a time. Here rows are
//! divided by hashing, each part is sorted for itself, and DataFusion's functions are given a whole part at once, as they
//! are beside a window without bounds. Like the sort it holds all rows, and fails if its pool has no room for them.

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
use overlay_ingest::schema::SITE_COLUMNS;

use super::unary_operator::unary_operator;

/// Those that know no frame, and take a moment for any number of rows.
const FUNCTIONS: [&str; 5] = ["lag", "lead", "row_number", "rank", "dense_rank"];

/// Reserved for each row, beside its values: its places in its run, its part and its order.
const ROW_BYTES: usize = 24;

/// To run once joins have chosen their sides, and before DataFusion's rules put sorts below windows.
pub fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let rewritten = plan.transform_up(|plan| {
        let hashed = plan.downcast_ref::<BoundedWindowAggExec>().and_then(|window| {
            Some(HashWindowExec::new(Arc::clone(window.input()), Arc::new(HashedWindow::of(window)?)))
        });
        Ok(hashed.map_or(Transformed::no(plan), |hashed| Transformed::yes(Arc::new(hashed) as _)))
    });
    rewritten.data()
}

/// What is computed.
#[derive(Debug)]
struct HashedWindow {
    /// At least one, all with the same keys and order.
    functions: Vec<Arc<dyn WindowExpr>>,
    /// The columns that divide the rows, which are views of texts.
    keys: Vec<usize>,
    /// Of what is computed for each row: arguments, order and results.
    computed_bytes: usize,
    /// The input's columns, then one for each function.
    schema: SchemaRef,
}

impl HashedWindow {
    fn of(window: &BoundedWindowAggExec) -> Option<HashedWindow> {
        let (functions, schema) = (window.window_expr(), window.schema());
        let first = functions.first()?;
        for function in functions {
            let called = function.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr();
            let name = called.as_any().downcast_ref::<WindowUDFExpr>()?.fun().name();
            let is_alike = function.partition_by() == first.partition_by() && function.order_by() == first.order_by();
            if !is_alike || !FUNCTIONS.contains(&name) {
                return None;
            }
        }
        let keys = first.partition_by().iter().map(|key| Some(key.downcast_ref::<Column>()?.index()));
        let keys: Vec<usize> = keys.collect::<Option<_>>()?;
        let are_texts = keys.iter().all(|key| schema.field(*key).data_type() == &DataType::Utf8View);
        // Each batch would have those of all days.
        let has_dictionary = schema.fields().iter().any(|field| matches!(field.data_type(), DataType::Dictionary(..)));
        // A part is computed without a pause, and those of other texts may be most of all rows.
        let is_by_site = keys.iter().any(|key| SITE_COLUMNS.contains(&schema.field(*key).name().as_str()));
        let order = first.order_by().iter().map(|by| Arc::clone(&by.expr));
        let operands = functions.iter().flat_map(|function| function.expressions()).chain(order);
        let widths = operands.map(|operand| operand.data_type(&schema).ok()?.primitive_width());
        let computed_bytes = widths.sum::<Option<usize>>()? + functions.len() * size_of::<u64>();
        let fits = are_texts && !has_dictionary && is_by_site && !first.order_by().is_empty();
        fits.then(|| HashedWindow { functions: functions.to_vec(), keys, computed_bytes, schema })
    }

    /// The places of the rows that have the same keys. Those of a site and day come together, and are hashed once.
    fn parts(&self, rows: &RecordBatch, memory: &MemoryReservation) -> Result<Vec<Vec<u32>>> {
        /// Its list and its entry, in tables that may be half empty.
        const PART_BYTES: usize = 160;
        if u32::try_from(rows.num_rows()).is_err() {
            return resources_err!("a window cannot have {} rows", rows.num_rows());
        }
        let keys: Vec<ArrayRef> = self.keys.iter().map(|key| Arc::clone(rows.column(*key))).collect();
        let mut places: HashMap<Vec<Option<&str>>, usize> = HashMap::default();
        let mut parts: Vec<Vec<u32>> = Vec::new();
        for run in partition(&keys)?.ranges() {
            let texts = keys.iter().map(|key| key.is_valid(run.start).then(|| key.as_string_view().value(run.start)));
            let place = *places.entry(texts.collect()).or_insert(parts.len());
            if place == parts.len() {
                memory.try_grow(PART_BYTES + keys.len() * size_of::<&str>())?;
                parts.push(Vec::new());
            }
            parts[place].extend(run.start as u32..run.end as u32);
        }
        Ok(parts)
    }

    /// The rows of these parts, each in its order, with what the functions come to.
    fn computed(&self, rows: &RecordBatch, order: &[SortColumn], parts: Vec<Vec<u32>>) -> Result<RecordBatch> {
        let (mut places, mut spans) = (Vec::new(), Vec::new());
        for part in parts {
            let part = UInt32Array::from(part);
            let order = order.iter().map(|by| Ok(SortColumn { values: take(&by.values, &part, None)?, ..*by }));
            let sorted = lexsort_to_indices(&order.collect::<Result<Vec<_>>>()?, None)?;
            spans.push((places.len(), part.len()));
            places.extend(sorted.values().iter().map(|row| part.value(*row as usize)));
        }
        let sorted = take_record_batch(rows, &UInt32Array::from(places))?;
        let mut columns = sorted.columns().to_vec();
        for function in &self.functions {
            let of_parts = spans.iter().map(|(start, count)| function.evaluate(&sorted.slice(*start, *count)));
            let of_parts = of_parts.collect::<Result<Vec<_>>>()?;
            columns.push(concat(&of_parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())?);
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }

    /// Reads all rows; each batch of the answer is computed when it is asked for, so that the plan can pause in between.
    async fn answer(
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
        let until_divided = metrics.elapsed_compute().timer();
        let rows = concat_batches(&input.schema(), &batches)?;
        drop(batches);
        let order = self.functions[0].order_by_columns(&rows)?;
        let mut parts = self.parts(&rows, &memory)?.into_iter();
        drop(until_divided);
        let computed = std::iter::from_fn(move || {
            let (_held_until_the_last_is_gone, _until_made) = (&memory, metrics.elapsed_compute().timer());
            let (mut some, mut count) = (Vec::new(), 0);
            while count < batch_rows / 2
                && let Some(part) = parts.next()
            {
                count += part.len();
                some.push(part);
            }
            metrics.record_output(count);
            (count > 0).then(|| self.computed(&rows, &order, some))
        });
        // Copies: who keeps a slice is charged for all that it is a part of.
        let in_batches = move |rows: RecordBatch| {
            stream::iter((0..rows.num_rows()).step_by(batch_rows).map(move |start| {
                let places = start as u32..rows.num_rows().min(start + batch_rows) as u32;
                with_own_texts(&take_record_batch(&rows, &UInt32Array::from_iter_values(places))?)
            }))
        };
        Ok(stream::iter(computed).map_ok(in_batches).try_flatten())
    }
}

/// The same rows without the texts of others, which views keep alive. Not where rows share long texts: each would get a
/// copy, for which nothing was reserved.
fn with_own_texts(rows: &RecordBatch) -> Result<RecordBatch> {
    let own = |column: &ArrayRef| match column.as_string_view_opt() {
        Some(texts) if texts.total_buffer_bytes_used() < texts.get_buffer_memory_size() => Arc::new(texts.gc()),
        _ => Arc::clone(column),
    };
    Ok(RecordBatch::try_new(rows.schema(), rows.columns().iter().map(own).collect())?)
}

/// Claims no order of its rows.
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
        let answer = Arc::clone(&self.window).answer(input, memory, batch_rows, metrics);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(answer).try_flatten())))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

//! Reserves the memory that DataFusion's window operators hold, and limits it to one window partition.
//!
//! Those operators reserve nothing. `WindowAggExec`, which computes frames that extend to the end of a partition, also
//! collects its whole input. That input is sorted by partition, so a spilling plan runs it on a few partitions at a time.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue, internal_datafusion_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{WindowFrameBound, WindowFrameUnits};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::window::WindowExpr;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use overlay_columnar::array_size::batch_bytes;
use parking_lot::Mutex;

use crate::batches::split_into_batches;
use crate::execution::stream_adapter::{Batches, from_streams};
use crate::execution::unary_operator::unary_operator;

/// The size of a function's result for one row: a string view, or a wide number.
const RESULT_BYTES: usize = 16;

/// Makes an operator of an optimized plan reserve its memory, if it is a window. The result rows are unchanged.
pub fn with_window_reservation(plan: Arc<dyn ExecutionPlan>) -> Transformed<Arc<dyn ExecutionPlan>> {
    match window_functions(&plan) {
        [] => Transformed::no(plan),
        _ => Transformed::yes(Arc::new(WindowExec::new(&plan, Arc::clone(plan.children()[0])))),
    }
}

/// Returns the functions of a window operator, and none for any other operator.
pub fn window_functions(plan: &Arc<dyn ExecutionPlan>) -> &[Arc<dyn WindowExpr>] {
    let bounded = plan.downcast_ref().map(BoundedWindowAggExec::window_expr);
    bounded.or_else(|| plan.downcast_ref().map(WindowAggExec::window_expr)).unwrap_or_default()
}

/// Runs copies of `window` on the rows of `input`, and is displayed as `window`.
#[derive(Debug)]
struct WindowExec {
    window: Arc<dyn ExecutionPlan>,
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl WindowExec {
    fn new(window: &Arc<dyn ExecutionPlan>, input: Arc<dyn ExecutionPlan>) -> WindowExec {
        let properties = Arc::clone(window.properties());
        let window = Arc::clone(window);
        WindowExec { window, input, properties, metrics: ExecutionPlanMetricsSet::new() }
    }
}

impl DisplayAs for WindowExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.window.fmt_as(format, f)
    }
}

impl ExecutionPlan for WindowExec {
    unary_operator!("WindowExec", |this, input| WindowExec::new(&this.window, input));

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let window = Arc::clone(&self.window);
        let functions = window_functions(&self.window);
        let memory = MemoryConsumer::new(window.name()).register(context.memory_pool());
        let held = Arc::new(Mutex::new(HeldRows::new(functions, memory)));
        let input = self.input.execute(partition, Arc::clone(&context))?.map({
            let held = Arc::clone(&held);
            move |batch| batch.and_then(|batch| held.lock().add_input(&batch).map(|()| batch))
        });
        // A first plan must run out of memory before its first row, because it cannot be replaced afterwards.
        let is_spilling = context.runtime_env().disk_manager.tmp_files_enabled();
        let split_keys = if is_spilling { functions[0].partition_by().to_vec() } else { Vec::new() };
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let compute_time = metrics.elapsed_compute().clone();
        let run = move |rows: Batches| -> Result<_> {
            let rows = Mutex::new(Some(rows));
            let source = from_streams(window.children()[0].properties(), move |_| {
                rows.lock().take().ok_or_else(|| internal_datafusion_err!("a window read its input twice"))
            });
            let copy = replace_children_if_necessary(Arc::clone(&window), vec![source])?;
            let compute_time = compute_time.clone();
            let mut recorded_nanos = 0;
            Ok(copy.execute(partition, Arc::clone(&context))?.inspect(move |_| {
                let nanos = copy.metrics().and_then(|metrics| metrics.elapsed_compute()).unwrap_or(0);
                compute_time.add_duration(Duration::from_nanos(nanos.saturating_sub(recorded_nanos) as u64));
                recorded_nanos = nanos;
            }))
        };
        let output = match self.window.is::<WindowAggExec>() {
            false => run(input.boxed())?.boxed(),
            true => whole_partitions(input.boxed(), split_keys)
                .map(move |batches| run(stream::iter(batches?).map(Ok).boxed()))
                .try_flatten()
                .map_ok(|rows| stream::iter(split_into_batches(rows)))
                .try_flatten()
                .boxed(),
        };
        let output = output.inspect_ok(move |batch| {
            metrics.record_output(batch.num_rows());
            held.lock().add_output(batch.num_rows());
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), output)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

/// The rows that a window operator has read and may still hold. It emits one row for each, in the same order.
struct HeldRows {
    memory: MemoryReservation,
    /// The rows and reserved bytes of each input batch, oldest first.
    batches: VecDeque<(usize, usize)>,
    /// The number of rows in `batches` that have been emitted.
    emitted_rows: usize,
    /// The number of emitted rows that a `ROWS` frame can still include.
    preceding_rows: usize,
    /// The number of rows in `batches` that are known to precede the last partition.
    closed_rows: usize,
    partition_by: Vec<Arc<dyn PhysicalExpr>>,
    result_bytes_per_row: usize,
}

impl HeldRows {
    fn new(functions: &[Arc<dyn WindowExpr>], memory: MemoryReservation) -> HeldRows {
        let mut preceding_rows = 0;
        let mut result_bytes_per_row = 0;
        for frame in functions.iter().map(|function| function.get_window_frame()) {
            if let (WindowFrameUnits::Rows, WindowFrameBound::Preceding(ScalarValue::UInt64(Some(rows)))) =
                (frame.units, &frame.start_bound)
            {
                preceding_rows = preceding_rows.max(usize::try_from(*rows).unwrap_or(usize::MAX));
            }
            // Unless all rows have the same frame, DataFusion collects a scalar for each before it builds the array.
            let is_constant = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
            result_bytes_per_row += RESULT_BYTES + if is_constant { 0 } else { size_of::<ScalarValue>() };
        }
        HeldRows {
            memory,
            batches: VecDeque::new(),
            emitted_rows: 0,
            preceding_rows,
            closed_rows: 0,
            partition_by: functions[0].partition_by().to_vec(),
            result_bytes_per_row,
        }
    }

    fn add_input(&mut self, batch: &RecordBatch) -> Result<()> {
        // The operator concatenates its batches, so it has two copies of each.
        let bytes = 2 * batch_bytes(batch) as usize + batch.num_rows() * self.result_bytes_per_row;
        self.memory.try_grow(bytes)?;
        if self.preceding_rows > 0
            && batch.num_rows() > 0
            && last_partition_start(&self.partition_by, None, batch)?.is_some()
        {
            self.closed_rows = self.batches.iter().map(|(rows, _)| rows).sum();
        }
        self.batches.push_back((batch.num_rows(), bytes));
        Ok(())
    }

    fn add_output(&mut self, rows: usize) {
        self.emitted_rows += rows;
        let mut unneeded_rows =
            self.emitted_rows.saturating_sub(self.preceding_rows).max(self.closed_rows.min(self.emitted_rows));
        while let Some((rows, bytes)) = self.batches.pop_front_if(|(rows, _)| *rows <= unneeded_rows) {
            unneeded_rows -= rows;
            self.emitted_rows -= rows;
            self.closed_rows = self.closed_rows.saturating_sub(rows);
            self.memory.shrink(bytes);
        }
    }
}

/// Divides rows, among which equal `keys` are adjacent, into groups of batches that no value of the keys spans.
pub(crate) fn whole_partitions(
    input: Batches,
    keys: Vec<Arc<dyn PhysicalExpr>>,
) -> BoxStream<'static, Result<Vec<RecordBatch>>> {
    let groups = stream::try_unfold((input.fuse(), keys, Vec::new()), async |(mut input, keys, mut group)| {
        while let Some(batch) = input.try_next().await? {
            if batch.num_rows() == 0 {
                continue;
            }
            let Some(start) = last_partition_start(&keys, group.last(), &batch)? else {
                group.push(batch);
                continue;
            };
            group.push(batch.slice(0, start));
            return Ok(Some((group, (input, keys, vec![batch.slice(start, batch.num_rows() - start)]))));
        }
        Ok((!group.is_empty()).then(|| (group, (input, keys, Vec::new()))))
    });
    groups.boxed()
}

/// Returns the last row of `batch` whose keys differ from those of the row before it. Both batches must have rows.
fn last_partition_start(
    keys: &[Arc<dyn PhysicalExpr>],
    previous: Option<&RecordBatch>,
    batch: &RecordBatch,
) -> Result<Option<usize>> {
    if keys.is_empty() {
        return Ok(None);
    }
    let row_before = previous.map_or_else(|| batch.slice(0, 1), |rows| rows.slice(rows.num_rows() - 1, 1));
    let evaluate = |key: &Arc<dyn PhysicalExpr>| {
        let [before, values] = [&row_before, batch].map(|rows| key.evaluate(rows)?.into_array(rows.num_rows()));
        Ok(arrow::compute::concat(&[&before?, &values?])?)
    };
    let partitions = arrow::compute::partition(&keys.iter().map(evaluate).collect::<Result<Vec<_>>>()?)?;
    Ok(partitions.ranges().last().and_then(|rows| rows.start.checked_sub(1)))
}

//! Runs the operators of a plan in time slices that are charged to its query.
//!
//! DataFusion polls operators on various tasks: joins and aggregates on the consumer's task, and repartitioned inputs
//! on tasks that it spawns. Every operator is therefore wrapped in a [`ScheduledExec`]. The first wrapper that a task
//! polls acquires a time slice, and releases it when the poll returns a batch or has to wait. Wrappers below it see
//! that the thread already holds a slice and forward the poll. Under contention, a plan thus gets no more than its
//! share of the CPU on any task, and all of its CPU time is charged.
//!
//! DataFusion's operators keep polling their inputs while rows are available, so a join with a huge output below an
//! aggregate could run for hours in one poll. The wrappers make each operator boundary a yield point. Once the slice
//! has lasted long enough ([`TIME_SLICE`] or [`CONTENDED_TIME_SLICE`]), they return `Pending`. This frees the thread
//! for other queries, and lets an abandoned plan be dropped. There are no such yield points inside an operator.
//! However, a selective join evaluates its condition frequently, and [`super::yielding_join`] calls
//! [`PlanScheduling::pause`] there.
//!
//! An operator that still does not yield, such as a large sort, keeps its slice until it finishes. Meanwhile,
//! [`overlay_scheduler::cpu_pool`] adds a slot for other queries. The same plan must not take that slot too, or it
//! could eventually occupy every planning thread. A plan therefore holds at most as many slices at a time as the pool
//! has threads.
//!
//! Invariant: a stream holds a time slice only while it is being polled.

use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{RecordBatchStream, SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt};
use overlay_core::moment::Moment;
use overlay_scheduler::cancellation::CancelToken;
use overlay_scheduler::cpu_pool::{CpuPool, TimeSlice};
use overlay_scheduler::executor::{Clock, ScanPool};
use overlay_scheduler::meter::{Meter, Usage};
use overlay_scheduler::share::Share;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::yielding_join::with_yielding_condition;
use crate::scan::plan_slice;

const NAME: &str = "ScheduledExec";

/// The scheduling state of one plan: its CPU share and the meter that is charged for its CPU time.
#[derive(Clone)]
pub struct PlanScheduling {
    pub pool: CpuPool,
    pub share: Share,
    pub meter: Arc<Meter>,
    /// Signalled when the plan's result is no longer needed.
    pub cancel_token: CancelToken,
    /// Measures CPU time; see [`Clock`].
    work_clock: Clock,
    /// The total CPU time of the plan's slices, in nanoseconds.
    cpu_nanos: Arc<AtomicU64>,
    /// One permit for each slice that the plan may hold concurrently.
    concurrency: Arc<Semaphore>,
}

impl PlanScheduling {
    /// Creates the scheduling state for one plan.
    pub fn new(
        pool: CpuPool,
        share: Share,
        meter: Arc<Meter>,
        cancel_token: CancelToken,
        work_clock: Clock,
    ) -> PlanScheduling {
        let concurrency = Arc::new(Semaphore::new(pool.threads()));
        PlanScheduling { pool, share, meter, cancel_token, work_clock, cpu_nanos: Arc::default(), concurrency }
    }

    /// Returns how long the plan may currently run before it yields.
    fn slice_duration(&self) -> Duration {
        let is_long = Duration::from_nanos(self.cpu_nanos.load(Ordering::Relaxed)) > LONG_PLAN_THRESHOLD;
        if is_long { LONG_PLAN_TIME_SLICE } else { TIME_SLICE }
    }

    /// Acquires a concurrency permit and then a time slice. Returns `None` if the semaphore is closed.
    async fn acquire_slice(self) -> Option<(TimeSlice, OwnedSemaphorePermit)> {
        let permit = self.concurrency.acquire_owned().await.ok()?;
        Some((self.pool.long_time_slice(&self.share).await, permit))
    }

    /// Yields from inside a long poll. If this thread's slice has expired, releases it and blocks until the plan's next
    /// slice.
    ///
    /// Returns immediately if the thread holds no slice. Tokio moves its other tasks to another thread while this one
    /// is blocked, so the call also does nothing on a single-threaded runtime.
    pub fn pause(&self) {
        if !ACTIVE_SLICE.with_borrow(|active| active.as_ref().is_some_and(|active| self.is_slice_expired(active))) {
            return;
        }
        let Ok(runtime) = Handle::try_current() else { return };
        if runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
            return;
        }
        let Some(permit) = self.end_slice() else { return };
        let slice = tokio::task::block_in_place(|| runtime.block_on(self.pool.long_time_slice(&self.share)));
        self.begin_slice(slice, permit);
    }

    fn is_slice_expired(&self, active: &ActiveSlice) -> bool {
        // No slice is shorter than this. Reading the CPU time, which is at most the elapsed time, takes a system call.
        if active.slice.elapsed() <= CONTENDED_TIME_SLICE {
            return false;
        }
        let elapsed = (self.work_clock)().since(active.started);
        elapsed > self.slice_duration() || elapsed > CONTENDED_TIME_SLICE && self.pool.is_other_query_next(&self.share)
    }

    /// Starts a time slice on this thread.
    fn begin_slice(&self, slice: TimeSlice, permit: OwnedSemaphorePermit) {
        let started = (self.work_clock)();
        ACTIVE_SLICE.set(Some(ActiveSlice { started, slice, permit }));
        plan_slice::begin();
    }

    /// Releases this thread's time slice and charges the CPU time used.
    fn end_slice(&self) -> Option<OwnedSemaphorePermit> {
        let ActiveSlice { started, slice, permit } = ACTIVE_SLICE.take()?;
        drop(slice);
        let cpu = (self.work_clock)().since(started);
        self.cpu_nanos.fetch_add(u64::try_from(cpu.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        self.meter.add(Usage { cpu: cpu.saturating_sub(plan_slice::end()), ..Usage::default() });
        Some(permit)
    }
}

impl fmt::Debug for PlanScheduling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlanScheduling").field("share", &self.share).finish_non_exhaustive()
    }
}

/// Wraps every operator of `plan` so that it runs in time slices. The result rows are unchanged.
pub fn with_scheduling(plan: Arc<dyn ExecutionPlan>, scheduling: &PlanScheduling) -> Result<Arc<dyn ExecutionPlan>> {
    let children: Result<Vec<_>> =
        plan.children().into_iter().map(|child| with_scheduling(Arc::clone(child), scheduling)).collect();
    schedule_operator(replace_children_if_necessary(plan, children?)?, scheduling)
}

/// Like [`with_scheduling`], for one operator without its inputs.
pub fn schedule_operator(plan: Arc<dyn ExecutionPlan>, scheduling: &PlanScheduling) -> Result<Arc<dyn ExecutionPlan>> {
    let input = with_yielding_condition(plan, scheduling)?;
    Ok(Arc::new(ScheduledExec { input, scheduling: scheduling.clone() }))
}

/// Removes the [`ScheduledExec`] lines from DataFusion's indented display of a plan, and unindents their children.
pub fn without_scheduling(displayed: &str) -> String {
    let mut removed_depths: Vec<usize> = Vec::new();
    let mut lines = String::with_capacity(displayed.len());
    for line in displayed.lines() {
        let operator = line.trim_start();
        let depth = line.len() - operator.len();
        removed_depths.truncate(removed_depths.partition_point(|removed_depth| *removed_depth < depth));
        if operator.starts_with(NAME) {
            removed_depths.push(depth);
            continue;
        }
        lines.extend([&line[(2 * removed_depths.len()).min(depth)..], "\n"]);
    }
    lines
}

/// How long a plan runs before it yields if no other query is waiting.
///
/// Most plans finish within one slice, which matters because each yield costs a wait for the next. With slices of 10
/// ms, a query that groups a million rows by hour spent a tenth of its time waiting. A higher value delays
/// cancellation.
const TIME_SLICE: Duration = Duration::from_millis(100);
/// The slice duration while another query is next in line. It is short because even a small query needs several slices,
/// and may wait this long for each.
const CONTENDED_TIME_SLICE: Duration = Duration::from_millis(3);
/// The slice duration once a plan has used more than [`LONG_PLAN_THRESHOLD`], regardless of contention.
const LONG_PLAN_TIME_SLICE: Duration = CONTENDED_TIME_SLICE;
/// The CPU time after which a plan counts as long: a few times the total CPU time of grouping a million rows.
const LONG_PLAN_THRESHOLD: Duration = Duration::from_millis(250);

thread_local! {
    /// The time slice that this thread currently holds.
    static ACTIVE_SLICE: RefCell<Option<ActiveSlice>> = const { RefCell::new(None) };
}

/// A time slice that a thread is running in.
struct ActiveSlice {
    /// The start of the slice on the work clock.
    started: Moment,
    slice: TimeSlice,
    permit: OwnedSemaphorePermit,
}

/// Runs an operator in time slices. The wrapper is transparent: properties and downcasts refer to the wrapped operator.
#[derive(Debug)]
struct ScheduledExec {
    input: Arc<dyn ExecutionPlan>,
    scheduling: PlanScheduling,
}

impl DisplayAs for ScheduledExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAME)
    }
}

impl ExecutionPlan for ScheduledExec {
    fn name(&self) -> &str {
        NAME
    }

    fn downcast_delegate(&self) -> Option<&dyn ExecutionPlan> {
        Some(&*self.input)
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        match <[Arc<dyn ExecutionPlan>; 1]>::try_from(children) {
            Ok([input]) => Ok(Arc::new(ScheduledExec { input, scheduling: self.scheduling.clone() })),
            Err(children) => Err(DataFusionError::Internal(format!(
                "ScheduledExec requires exactly one child, got {}",
                children.len()
            ))),
        }
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let rows = self.input.execute(partition, context)?;
        Ok(Box::pin(ScheduledStream { rows, scheduling: self.scheduling.clone(), pending_slice: None }))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.input.metrics()
    }

    fn fetch(&self) -> Option<usize> {
        self.input.fetch()
    }
}

/// The output stream of a [`ScheduledExec`].
struct ScheduledStream {
    rows: SendableRecordBatchStream,
    scheduling: PlanScheduling,
    /// The pending request for a time slice, or `None` while the stream has no active consumer.
    pending_slice: Option<BoxFuture<'static, Option<(TimeSlice, OwnedSemaphorePermit)>>>,
}

impl Stream for ScheduledStream {
    type Item = Result<RecordBatch>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let expiry = ACTIVE_SLICE.with_borrow(|active| active.as_ref().map(|it| self.scheduling.is_slice_expired(it)));
        if let Some(is_expired) = expiry {
            // The stream is now polled within a slice, so drop any request from an earlier poll outside of one.
            self.pending_slice = None;
            if is_expired {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            return self.rows.poll_next_unpin(context);
        }
        let mut pending_slice =
            self.pending_slice.take().unwrap_or_else(|| self.scheduling.clone().acquire_slice().boxed());
        let Poll::Ready(granted) = pending_slice.as_mut().poll(context) else {
            self.pending_slice = Some(pending_slice);
            return Poll::Pending;
        };
        let (slice, permit) = granted.expect("the semaphore of a plan is never closed");
        let ScheduledStream { rows, scheduling, .. } = &mut *self;
        scheduling.begin_slice(slice, permit);
        let _guard = EndSliceOnDrop(scheduling);
        rows.poll_next_unpin(context)
    }
}

impl RecordBatchStream for ScheduledStream {
    fn schema(&self) -> SchemaRef {
        self.rows.schema()
    }
}

/// Ends this thread's time slice on drop, including during a panic.
struct EndSliceOnDrop<'a>(&'a PlanScheduling);

impl Drop for EndSliceOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end_slice();
    }
}

#[cfg(test)]
#[path = "scheduled_plan_tests.rs"]
mod tests;

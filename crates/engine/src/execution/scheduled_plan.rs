//! Plans take turns: what the operators of a plan compute, they compute in turns of their query's.
//!
//! DataFusion polls an operator on whatever task it likes: joins and aggregates in the task that asks for rows, what is
//! repartitioned in tasks of its own. So each operator stands behind a [`ScheduledExec`]. The one that is polled first
//! in a task waits for a turn, computes in it, and hands it back with the rows, or as soon as it has to wait for some;
//! those below it see that their thread is in a turn and pass the poll on. So a plan computes no more than its share
//! while others want the cores, wherever DataFusion runs it, and all that it takes is charged.
//!
//! DataFusion's operators ask each other for rows for as long as there are any, so a join with few rows in and many out
//! below an aggregate would compute for hours in one poll. Here each pair of operators is a place to pause: whoever
//! asks for rows when the turn has lasted for long enough ([`PIECE`], or [`PIECE_IF_WANTED`]) is told to come back, and
//! the thread is free for others, or for good if nobody waits for the plan any more. Inside one operator there is no
//! such place. But joins that look at many pairs and keep few ask their condition all the while, and
//! [`super::yielding_join`] lets them pause there: [`PlanScheduling::pause`].
//!
//! What still does not yield, such as a large sort, keeps its turn for as long as it computes; [`overlay_scheduler::cpu_pool`]
//! lends the others one for it meanwhile. That one must not go to another task of the same plan, and so on until every
//! thread for plans computes for it: a plan has no more turns at a time than the pool has threads.
//!
//! Invariant: no turn is held by a stream that is not being polled.

use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::common::Statistics;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{RecordBatchStream, SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt};
use overlay_core::moment::Moment;
use overlay_scheduler::cancellation::Stop;
use overlay_scheduler::cpu_pool::{CpuPool, Turn};
use overlay_scheduler::executor::{Clock, ScanPool};
use overlay_scheduler::meter::{Meter, Usage};
use overlay_scheduler::share::Share;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::yielding_join::yielding;

const NAME: &str = "ScheduledExec";

/// Whose turns a plan takes, and who is told what was computed in them.
#[derive(Clone)]
pub struct PlanScheduling {
    pub pool: CpuPool,
    pub share: Share,
    pub meter: Arc<Meter>,
    /// Raised when nobody waits for the plan any more.
    pub stop: Stop,
    /// Tells what was computed; see [`Clock`].
    work_clock: Clock,
    /// What all of its turns took, in nanoseconds.
    taken: Arc<AtomicU64>,
    /// One permit for each turn that the plan may have at the same time.
    at_once: Arc<Semaphore>,
}

impl PlanScheduling {
    /// For one plan.
    pub fn new(pool: CpuPool, share: Share, meter: Arc<Meter>, stop: Stop, work_clock: Clock) -> PlanScheduling {
        let at_once = Arc::new(Semaphore::new(pool.width()));
        PlanScheduling { pool, share, meter, stop, work_clock, taken: Arc::default(), at_once }
    }

    /// How long it may compute now before it pauses.
    fn piece(&self) -> Duration {
        let is_long = Duration::from_nanos(self.taken.load(Ordering::Relaxed)) > PLAN_IS_LONG;
        if is_long { PIECE_OF_LONG } else { PIECE }
    }

    /// A turn, with the plan's permit to have one more. None once the semaphore is closed.
    async fn next(self) -> Option<(Turn, OwnedSemaphorePermit)> {
        let permit = self.at_once.acquire_owned().await.ok()?;
        Some((self.pool.long_turn(&self.share).await, permit))
    }

    /// A place to pause for what computes inside of one poll: if this thread's turn has lasted long enough, it is given
    /// back, and the thread waits for the plan's next one. Returns at once outside of a turn. The runtime goes on with
    /// another thread meanwhile; on one that has no other, nothing is waited for.
    pub fn pause(&self) {
        let since = COMPUTING.with_borrow(|computing| computing.as_ref().map(|computing| computing.since));
        if !since.is_some_and(|since| self.is_piece_over(since)) {
            return;
        }
        let Ok(runtime) = Handle::try_current() else { return };
        if runtime.runtime_flavor() != RuntimeFlavor::MultiThread {
            return;
        }
        let Some(permit) = self.end_turn() else { return };
        let turn = tokio::task::block_in_place(|| runtime.block_on(self.pool.long_turn(&self.share)));
        self.begin_turn(turn, permit);
    }

    fn is_piece_over(&self, since: Moment) -> bool {
        let computed = (self.work_clock)().since(since);
        computed > self.piece() || computed > PIECE_IF_WANTED && self.pool.is_wanted_by_another(&self.share)
    }

    /// This thread computes in that turn from now on.
    fn begin_turn(&self, turn: Turn, permit: OwnedSemaphorePermit) {
        let since = (self.work_clock)();
        COMPUTING.set(Some(Computing { since, turn, permit }));
    }

    /// Gives this thread's turn back, and tells what was computed in it.
    fn end_turn(&self) -> Option<OwnedSemaphorePermit> {
        let Computing { since, turn, permit } = COMPUTING.take()?;
        drop(turn);
        let cpu = (self.work_clock)().since(since);
        self.taken.fetch_add(u64::try_from(cpu.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        self.meter.add(Usage { cpu, ..Usage::default() });
        Some(permit)
    }
}

impl fmt::Debug for PlanScheduling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlanScheduling").field("share", &self.share).finish_non_exhaustive()
    }
}

/// The plan with each of its operators in turns. It gives the same rows.
pub fn in_turns(plan: Arc<dyn ExecutionPlan>, taking: &PlanScheduling) -> Result<Arc<dyn ExecutionPlan>> {
    let children: Result<Vec<_>> =
        plan.children().into_iter().map(|child| in_turns(Arc::clone(child), taking)).collect();
    let input = yielding(replace_children_if_necessary(plan, children?)?, taking)?;
    Ok(Arc::new(ScheduledExec { input, taking: taking.clone() }))
}

/// What DataFusion says of a plan in turns, as it would say it of the plan itself: an operator a line, each below the
/// one that reads it.
pub fn without_scheduling(said: &str) -> String {
    let mut left_out: Vec<usize> = Vec::new();
    let mut lines = String::with_capacity(said.len());
    for line in said.lines() {
        let operator = line.trim_start();
        let depth = line.len() - operator.len();
        left_out.truncate(left_out.partition_point(|above| *above < depth));
        if operator.starts_with(NAME) {
            left_out.push(depth);
            continue;
        }
        lines.extend([&line[(2 * left_out.len()).min(depth)..], "\n"]);
    }
    lines
}

/// How long a plan computes before it pauses, while nobody else comes before it. Longer than most plans take in all: a
/// pause costs a wait for the next turn, and with 10 ms a tenth of the time of a query that groups a million rows by
/// the hour. Higher: who is cancelled computes on for longer.
const PIECE: Duration = Duration::from_millis(100);
/// The same while another query comes next: what a small one waits for, several times before it is done.
const PIECE_IF_WANTED: Duration = Duration::from_millis(3);
/// The same of a plan that has computed for longer than [`PLAN_IS_LONG`] in all, whoever waits.
const PIECE_OF_LONG: Duration = PIECE_IF_WANTED;
/// A few times what a group by over a million rows takes of all cores.
const PLAN_IS_LONG: Duration = Duration::from_millis(250);

thread_local! {
    /// The turn in which this thread computes now.
    static COMPUTING: RefCell<Option<Computing>> = const { RefCell::new(None) };
}

/// A turn that a thread computes in.
struct Computing {
    /// When it began, by the clock of work.
    since: Moment,
    turn: Turn,
    permit: OwnedSemaphorePermit,
}

/// An operator that computes in turns; to everybody else it is that operator.
#[derive(Debug)]
struct ScheduledExec {
    input: Arc<dyn ExecutionPlan>,
    taking: PlanScheduling,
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
            Ok([input]) => Ok(Arc::new(ScheduledExec { input, taking: self.taking.clone() })),
            Err(children) => Err(DataFusionError::Internal(format!("turns have one child, not {}", children.len()))),
        }
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let rows = self.input.execute(partition, context)?;
        Ok(Box::pin(ScheduledStream { rows, taking: self.taking.clone(), awaited: None }))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.input.metrics()
    }

    fn statistics_from_inputs(&self, _: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        Ok(Arc::new(Statistics::new_unknown(&self.schema())))
    }

    fn fetch(&self) -> Option<usize> {
        self.input.fetch()
    }
}

/// The rows of an operator.
struct ScheduledStream {
    rows: SendableRecordBatchStream,
    taking: PlanScheduling,
    /// The turn that is waited for. None while nobody asks for rows.
    awaited: Option<BoxFuture<'static, Option<(Turn, OwnedSemaphorePermit)>>>,
}

impl Stream for ScheduledStream {
    type Item = Result<RecordBatch>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(since) = COMPUTING.with_borrow(|computing| computing.as_ref().map(|computing| computing.since)) {
            // Who asked before from a task of its own does not any more.
            self.awaited = None;
            if self.taking.is_piece_over(since) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            return self.rows.poll_next_unpin(context);
        }
        let mut awaited = self.awaited.take().unwrap_or_else(|| self.taking.clone().next().boxed());
        let Poll::Ready(given) = awaited.as_mut().poll(context) else {
            self.awaited = Some(awaited);
            return Poll::Pending;
        };
        let (turn, permit) = given.expect("the semaphore of a plan is never closed");
        let ScheduledStream { rows, taking, .. } = &mut *self;
        taking.begin_turn(turn, permit);
        let _until_it_is_polled = EndTurnOnDrop(taking);
        rows.poll_next_unpin(context)
    }
}

impl RecordBatchStream for ScheduledStream {
    fn schema(&self) -> SchemaRef {
        self.rows.schema()
    }
}

/// Ends this thread's turn, be it by a panic.
struct EndTurnOnDrop<'a>(&'a PlanScheduling);

impl Drop for EndTurnOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end_turn();
    }
}

#[cfg(test)]
#[path = "scheduled_plan_tests.rs"]
mod tests;

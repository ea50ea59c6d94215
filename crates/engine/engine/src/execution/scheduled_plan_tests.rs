use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::time::Duration;

use arrow::array::Int64Array;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::physical_expr::expressions::col;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{Partitioning, execute_stream};
use futures::{TryStreamExt, stream};
use overlay_core::api::query_id::QueryId;
use overlay_scheduler::share::Flow;

use super::*;

/// The simulated duration of one poll of a source. The total is too short for the pool to add a slot.
const TICK: Duration = Duration::from_micros(10);

/// A source of one-row batches that returns `Pending` once before each batch. It records the number of active time
/// slices at each poll, and the order in which sources produce batches.
#[derive(Debug)]
struct Source {
    name: &'static str,
    batches: usize,
    recorder: Arc<PollRecorder>,
}

#[derive(Default)]
struct PollRecorder {
    pool: Mutex<Option<CpuPool>>,
    clock: AtomicU32,
    active_slices: Mutex<Vec<usize>>,
    order: Mutex<Vec<&'static str>>,
}

impl fmt::Debug for PollRecorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PollRecorder")
    }
}

impl PollRecorder {
    /// Creates a recorder with a pool of `threads` threads. Only sources advance its clock.
    fn with_threads(threads: usize) -> Arc<PollRecorder> {
        let recorder = Arc::new(PollRecorder::default());
        *recorder.pool.lock().expect("lock is not poisoned") =
            Some(CpuPool::new(threads, recorder.clock()).expect("pool threads start"));
        recorder
    }

    fn clock(self: &Arc<Self>) -> Clock {
        let recorder = Arc::clone(self);
        Arc::new(move || Moment::after(TICK * recorder.clock.load(Ordering::Relaxed)))
    }

    fn pool(&self) -> CpuPool {
        self.pool.lock().expect("lock is not poisoned").clone().expect("pool is initialized")
    }

    fn record_poll(&self) {
        self.clock.fetch_add(1, Ordering::Relaxed);
        self.active_slices.lock().expect("lock is not poisoned").push(self.pool().load().0);
    }
}

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]))
}

impl PartitionStream for Source {
    fn schema(&self) -> &SchemaRef {
        static SCHEMA: std::sync::LazyLock<SchemaRef> = std::sync::LazyLock::new(schema);
        &SCHEMA
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let name = self.name;
        let recorder = Arc::clone(&self.recorder);
        let remaining = AtomicUsize::new(self.batches);
        let mut is_pending = false;
        let batches = stream::poll_fn(move |context| {
            recorder.record_poll();
            is_pending = !is_pending;
            if is_pending {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if remaining.load(Ordering::Relaxed) == 0 {
                return Poll::Ready(None);
            }
            let n = remaining.fetch_sub(1, Ordering::Relaxed) as i64;
            recorder.order.lock().expect("lock is not poisoned").push(name);
            Poll::Ready(Some(Ok(RecordBatch::try_new(schema(), vec![Arc::new(Int64Array::from(vec![n]))])?)))
        });
        Box::pin(RecordBatchStreamAdapter::new(schema(), batches))
    }
}

fn source(name: &'static str, batches: usize, recorder: &Arc<PollRecorder>) -> Arc<dyn ExecutionPlan> {
    let source: Arc<dyn PartitionStream> = Arc::new(Source { name, batches, recorder: Arc::clone(recorder) });
    Arc::new(StreamingTableExec::try_new(schema(), vec![source], None, Vec::new(), false, None).expect("plan is valid"))
}

/// Builds a plan with a source, an operator that polls it on the same task, and two repartitions that spawn their own
/// tasks.
fn plan(name: &'static str, batches: usize, recorder: &Arc<PollRecorder>) -> Arc<dyn ExecutionPlan> {
    let limit = LocalLimitExec::new(source(name, batches, recorder), usize::MAX);
    let round_robin =
        RepartitionExec::try_new(Arc::new(limit), Partitioning::RoundRobinBatch(2)).expect("plan is valid");
    let by_value = Partitioning::Hash(vec![col("n", &schema()).expect("column exists")], 2);
    let hashed = RepartitionExec::try_new(Arc::new(round_robin), by_value).expect("plan is valid");
    Arc::new(CoalescePartitionsExec::new(Arc::new(hashed)))
}

fn scheduling_for(flow: &str, query: u128, recorder: &Arc<PollRecorder>) -> PlanScheduling {
    let share = Share { flow: Flow(Some(flow.into())), client: 1, query: QueryId(query), weight: 1 };
    PlanScheduling::new(recorder.pool(), share, Arc::default(), CancelToken::default(), recorder.clock())
}

async fn count_rows(plan: Arc<dyn ExecutionPlan>) -> usize {
    let batches: Vec<RecordBatch> =
        execute_stream(plan, Arc::default()).expect("plan starts").try_collect().await.expect("plan succeeds");
    batches.iter().map(RecordBatch::num_rows).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_task_runs_in_a_time_slice() {
    for threads in [1, 3] {
        let recorder = PollRecorder::with_threads(threads);
        let scheduling = scheduling_for("a", 1, &recorder);
        let scheduled = with_scheduling(plan("a", 40, &recorder), &scheduling).expect("plan is valid");
        assert!(scheduled.is::<CoalescePartitionsExec>(), "the wrapper is transparent to downcasts");
        assert_eq!(count_rows(scheduled).await, 40);
        let slice_counts = std::mem::take(&mut *recorder.active_slices.lock().expect("lock is not poisoned"));
        assert_eq!(slice_counts.len(), 82, "two polls per batch and two for the end");
        assert!(slice_counts.iter().all(|count| (1..=threads).contains(count)), "{slice_counts:?} of {threads}");
        // Tasks that DataFusion spawned may outlive the plan.
        while scheduling.pool.load() != (0, 0) {
            tokio::task::yield_now().await;
        }
        // Only sources advance the clock. With one thread, a slice cannot include the time of another task.
        let cpu_time = scheduling.meter.take().cpu;
        assert!(cpu_time >= 82 * TICK, "{cpu_time:?}");
        assert!(threads > 1 || cpu_time == 82 * TICK, "{cpu_time:?} is counted twice");
    }
}

/// Runs five identical plans for one team and one for another. The single plan gets every second slice, not every
/// sixth.
#[tokio::test]
async fn divides_time_slices_by_team() {
    let recorder = PollRecorder::with_threads(1);
    let plans = (1..=6).map(|query| {
        let (name, flow) = if query == 6 { ("alone", "b") } else { ("of five", "a") };
        let scheduling = scheduling_for(flow, query, &recorder);
        count_rows(with_scheduling(source(name, 20, &recorder), &scheduling).expect("plan is valid"))
    });
    let blocker = recorder
        .pool()
        .time_slice(&scheduling_for("held", 0, &recorder).share)
        .now_or_never()
        .expect("the pool is idle");
    let mut all_plans = futures::future::join_all(plans);
    assert!((&mut all_plans).now_or_never().is_none(), "all plans wait for a time slice");
    drop(blocker);
    assert_eq!(all_plans.await, [20; 6]);
    let order = recorder.order.lock().expect("lock is not poisoned");
    let last = order.iter().rposition(|name| *name == "alone").expect("the single plan produced batches") + 1;
    assert!(last <= 80, "the last of twenty batches was the {last}th of 120");
}

/// Dropping a plan releases its time slice, whether the plan is running or waiting.
#[tokio::test]
async fn dropped_plan_releases_time_slice() {
    let recorder = PollRecorder::with_threads(1);
    let scheduling = scheduling_for("a", 1, &recorder);
    for steps in 0..20 {
        let scheduled = with_scheduling(plan("a", 40, &recorder), &scheduling).expect("plan is valid");
        let mut batches = execute_stream(scheduled, Arc::default()).expect("plan starts");
        let blocker =
            scheduling.pool.time_slice(&scheduling.share).now_or_never().expect("all time slices were released");
        assert!(batches.next().now_or_never().is_none(), "the plan waits for a time slice");
        drop(blocker);
        for _ in 0..steps {
            tokio::task::yield_now().await;
            let _ = batches.next().now_or_never();
        }
        drop(batches);
        // Tasks that DataFusion spawned are cancelled at their next yield point.
        while scheduling.pool.load() != (0, 0) {
            tokio::task::yield_now().await;
        }
    }
}

/// An operator that runs for long in one poll, such as a join over many pairs, yields its slice early if another query
/// is next.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pause_yields_time_slice_to_waiting_query() {
    let recorder = PollRecorder::with_threads(1);
    let scheduling = scheduling_for("a", 1, &recorder);
    let other_share = scheduling_for("b", 2, &recorder).share;
    let pool = recorder.pool();
    let task = tokio::spawn(async move {
        let (slice, permit) = scheduling.clone().acquire_slice().await.expect("the semaphore is open");
        scheduling.begin_slice(slice, permit);
        scheduling.pause();
        assert_eq!(scheduling.pool.load().0, 1, "the slice has not expired yet");
        while scheduling.pool.load().1 == 0 {
            std::thread::yield_now();
        }
        recorder.clock.fetch_add((2 * CONTENDED_TIME_SLICE).div_duration_f64(TICK) as u32, Ordering::Relaxed);
        scheduling.pause();
        let holds_slice = scheduling.pool.load() == (1, 0);
        holds_slice && scheduling.end_slice().is_some() && scheduling.end_slice().is_none()
    });
    while pool.load().0 == 0 {
        tokio::task::yield_now().await;
    }
    let slice = pool.time_slice(&other_share).await;
    // The paused plan must wait for this slice instead of running concurrently.
    while pool.load() != (1, 1) {
        tokio::task::yield_now().await;
    }
    drop(slice);
    assert!(task.await.expect("task does not panic"), "the plan resumes in a new time slice");
}

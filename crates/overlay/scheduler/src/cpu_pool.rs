//! A thread pool that executes work in the order chosen by [`CpuScheduler`].
//!
//! The pool has one *slot* per thread, and each running piece of work occupies a slot for one *time slice*. Scan jobs
//! run on the pool's threads. Work that runs on other threads, such as planning and chunk encoding, first acquires a
//! [`TimeSlice`]. Both kinds of work together therefore use at most as many cores as the pool has threads.
//!
//! There are two exceptions to this limit:
//! - One additional *express* slice is available for short work of an underserved flow.
//! - A slot is added temporarily for each slice that *overruns*, that is, lasts longer than 10 ms.
//!
//! Each slice is charged its duration, as measured by [`JobRunner`] or the clock. A thread that finishes a job takes
//! the next one itself, so a saturated node needs no wake-ups.
//!
//! Invariants:
//! - Work waits only while all slots are in use.
//! - Dropping a time slice, on any thread, makes its slot available again.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use overlay_core::moment::Moment;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

use crate::cpu_scheduler::{CpuScheduler, QueueEnd, Ticket};
use crate::executor::{Clock, Job, ScanPool};
use crate::guarded_state::GuardedState;
use crate::share::Share;

/// The approximate number of time slices in the moving average, which covers a few scans.
const AVERAGE_WINDOW: u32 = 64;

/// The duration after which a long time slice stops blocking other work. While it continues, the pool adds one slot,
/// and the operating system divides the cores among the running threads.
///
/// The value is well above the duration of the longest job. A lower value would oversubscribe the cores; a higher value
/// would delay short queries behind a plan that does not yield.
const OVERRUN_THRESHOLD: Duration = Duration::from_millis(10);

/// The amount of CPU time by which a flow must trail the others to get an express slice. Busy flows stay level with
/// each other, so only intermittently active flows fall this far behind.
const EXPRESS_LAG_MIN: Duration = Duration::from_millis(5);

/// Runs a job and returns the time to charge to its share. It is called on the pool's threads, so it may read the
/// thread's CPU clock.
pub type JobRunner = Arc<dyn Fn(Job) -> Duration + Send + Sync>;

/// The executor on which jobs run.
#[derive(Debug)]
pub enum Workers {
    /// Dedicated threads.
    Threads(rayon::ThreadPool),
    /// Tasks on a Tokio runtime, interleaved with its other tasks. Used in simulations.
    Tasks { runtime: Handle, thread_count: usize },
}

impl Workers {
    /// Starts `threads` threads named `scan-N`. Each calls `on_start` first.
    pub fn start(
        threads: usize,
        on_start: impl Fn() + Send + Sync + 'static,
    ) -> Result<Workers, rayon::ThreadPoolBuildError> {
        let threads = rayon::ThreadPoolBuilder::new()
            .num_threads(threads)
            .thread_name(|n| format!("scan-{n}"))
            .start_handler(move |_| on_start())
            .build()?;
        Ok(Workers::Threads(threads))
    }

    fn threads(&self) -> usize {
        match self {
            Workers::Threads(threads) => threads.current_num_threads(),
            Workers::Tasks { thread_count, .. } => *thread_count,
        }
    }

    fn spawn(&self, work: impl FnOnce() + Send + 'static) {
        match self {
            Workers::Threads(threads) => threads.spawn_fifo(work),
            Workers::Tasks { runtime, .. } => drop(runtime.spawn(async move { work() })),
        }
    }
}

/// A thread pool with fair scheduling. Cheap to clone.
#[derive(Clone)]
pub struct CpuPool(Arc<Pool>);

struct Pool {
    workers: Workers,
    clock: Clock,
    runner: JobRunner,
    state: GuardedState<PoolState>,
    idle_notification: Notify,
}

#[derive(Default)]
struct PoolState {
    scheduler: CpuScheduler<Work>,
    /// The number of active time slices, excluding the express slice. At most the number of threads plus `extra_slots`.
    active_slices: usize,
    /// The number of slots added to compensate for overrunning slices.
    extra_slots: usize,
    /// The active slices that may overrun. There are at most `active_slices` of them.
    long_slices: Vec<LongSlice>,
    /// Whether the express slice is in use.
    is_express_active: bool,
    /// The id of the most recent long slice.
    last_long_id: u64,
    /// The exponential moving average of slice durations, or `None` until a slice has ended.
    average_duration: Option<Duration>,
    /// Whether a caller has requested a notification when a slot becomes idle.
    notify_when_idle: bool,
}

/// An active time slice that may overrun.
struct LongSlice {
    id: u64,
    started_at: Moment,
    has_extra_slot: bool,
}

enum Work {
    /// A job that runs on a thread of the pool.
    Job(Job),
    /// Work that runs on the caller's thread once it receives a time slice through `sender`.
    External { sender: oneshot::Sender<TimeSlice>, length: SliceLength },
}

/// The expected duration of a time slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SliceLength {
    /// Shorter than a scan job.
    Short,
    /// Possibly longer than `OVERRUN_THRESHOLD`.
    Long,
}

/// Returns a runner that charges each job the time that elapses on `clock`.
pub fn timed_runner(clock: Clock) -> JobRunner {
    Arc::new(move |job| {
        let start = clock();
        job();
        clock().since(start)
    })
}

impl CpuPool {
    /// Creates a pool of `threads` threads named `scan-N`, whose jobs are timed with `clock`.
    pub fn new(threads: usize, clock: Clock) -> Result<CpuPool, rayon::ThreadPoolBuildError> {
        Ok(CpuPool::with_workers(Workers::start(threads, || {})?, timed_runner(Arc::clone(&clock)), clock))
    }

    /// Creates a pool with a custom executor and job runner.
    pub fn with_workers(workers: Workers, runner: JobRunner, clock: Clock) -> CpuPool {
        CpuPool(Arc::new(Pool {
            workers,
            clock,
            runner,
            state: GuardedState::default(),
            idle_notification: Notify::new(),
        }))
    }

    /// Waits for a time slice for work on the caller's thread that is shorter than a scan job.
    ///
    /// The slice reserves a core, so the caller must not wait for another slice or for input while holding it.
    ///
    /// If all slots are in use and the flow has received less service than the running flows, it gets an express slice
    /// and briefly shares the cores with them. There is at most one express slice at a time. It is charged normally, so
    /// a flow is served sooner but does not receive more.
    pub async fn time_slice(&self, share: &Share) -> TimeSlice {
        self.acquire(share, SliceLength::Short).await
    }

    /// Waits for a time slice for work that may run for a long time without yielding. While the slice is held for more
    /// than 10 ms, the pool adds a slot for waiting work.
    pub async fn long_time_slice(&self, share: &Share) -> TimeSlice {
        self.acquire(share, SliceLength::Long).await
    }

    async fn acquire(&self, share: &Share, length: SliceLength) -> TimeSlice {
        let (sender, receiver) = oneshot::channel();
        self.0.push(QueueEnd::Back, share, Work::External { sender, length });
        receiver.await.expect("the pool outlives `self` and never drops a waiting request")
    }

    /// Returns whether the next waiting job belongs to a different query.
    pub fn is_other_query_next(&self, share: &Share) -> bool {
        self.0.state().scheduler.is_other_query_next(share)
    }

    /// Charges the share's flow for CPU time used outside a time slice. This reduces the flow's service while other
    /// flows are waiting.
    pub fn charge(&self, share: &Share, cost: Duration) {
        self.0.state().scheduler.charge(share, cost);
    }

    /// Waits until the share may send data, and charges it `cost`.
    ///
    /// Sending runs on unscheduled threads that use the same cores. This method therefore waits while flows that have
    /// received less service have queued work, and otherwise returns immediately.
    pub async fn wait_to_send(&self, share: &Share, cost: Duration) {
        if self.0.state().scheduler.is_other_flow_next(share) {
            // Use an empty job instead of a `TimeSlice`, which a stalled client would hold indefinitely.
            let (sender, receiver) = oneshot::channel::<()>();
            self.resume(share, Box::new(move || drop(sender)));
            let _scheduled = receiver.await;
        }
        self.charge(share, cost);
    }

    /// Returns the moving average of slice durations, or `None` until a slice has ended.
    pub fn average_slice_duration(&self) -> Option<Duration> {
        self.0.state().average_duration
    }

    /// Returns whether a slot is free.
    pub fn is_idle(&self) -> bool {
        self.0.state().active_slices < self.0.workers.threads()
    }

    /// Requests that one [`CpuPool::wait_idle`] call completes when a slot next becomes free. With
    /// `include_already_idle`, a slot that is already free also counts; use this if the pool was busy when last
    /// checked.
    pub fn request_idle_notification(&self, include_already_idle: bool) {
        let mut state = self.0.state();
        if include_already_idle && state.active_slices < self.0.workers.threads() {
            self.0.idle_notification.notify_one();
        } else {
            state.notify_when_idle = true;
        }
    }

    /// Waits for the notification requested with [`CpuPool::request_idle_notification`].
    pub async fn wait_idle(&self) {
        self.0.idle_notification.notified().await;
    }

    /// Adds a slot for each overrunning time slice if work is waiting. Call this several times per second. The same
    /// check also runs whenever work arrives.
    pub fn add_slots_for_long_jobs(&self) {
        let mut state = self.0.state();
        self.0.add_extra_slots(&mut state);
        self.0.start_all(state);
    }

    /// Returns the number of active time slices and the number of waiting jobs.
    pub fn load(&self) -> (usize, usize) {
        let state = self.0.state();
        (state.active_slices, state.scheduler.queued_jobs())
    }
}

impl ScanPool for CpuPool {
    fn spawn(&self, share: &Share, job: Job) {
        self.0.push(QueueEnd::Back, share, Work::Job(job));
    }

    fn resume(&self, share: &Share, continuation: Job) {
        self.0.push(QueueEnd::Front, share, Work::Job(continuation));
    }

    fn threads(&self) -> usize {
        self.0.workers.threads()
    }
}

impl Pool {
    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock()
    }

    fn push(self: &Arc<Self>, end: QueueEnd, share: &Share, work: Work) {
        let mut state = self.state();
        state.scheduler.push_at(end, share, work);
        self.add_extra_slots(&mut state);
        self.grant_express(&mut state);
        self.start_all(state);
    }

    fn threads(&self) -> usize {
        self.workers.threads()
    }

    /// Adds a slot for each newly overrunning slice, if work is waiting for one.
    fn add_extra_slots(&self, state: &mut PoolState) {
        if state.long_slices.is_empty()
            || state.scheduler.queued_jobs() == 0
            || state.active_slices < self.threads() + state.extra_slots
        {
            return;
        }
        let now = (self.clock)();
        let has_overrun =
            |slice: &&mut LongSlice| !slice.has_extra_slot && now.since(slice.started_at) > OVERRUN_THRESHOLD;
        for slice in state.long_slices.iter_mut().filter(has_overrun) {
            slice.has_extra_slot = true;
            state.extra_slots += 1;
        }
    }

    /// Grants the express slice if all slots are in use and the next work is short and belongs to an underserved flow.
    fn grant_express(self: &Arc<Self>, state: &mut PoolState) {
        let is_short = |work: &Work| matches!(work, Work::External { length: SliceLength::Short, .. });
        while !state.is_express_active && state.active_slices >= self.threads() + state.extra_slots {
            let Some((ticket, work)) = state.scheduler.dispatch_if_lagging(EXPRESS_LAG_MIN, is_short) else { return };
            if let Work::External { sender, .. } = work {
                state.is_express_active = self.grant(state, ticket, sender, SliceKind::Express);
            }
        }
    }

    /// Sends a time slice to a waiting caller. Returns false if the caller has stopped waiting.
    fn grant(
        self: &Arc<Self>,
        state: &mut PoolState,
        ticket: Ticket,
        sender: oneshot::Sender<TimeSlice>,
        kind: SliceKind,
    ) -> bool {
        let granted_at = (self.clock)();
        let slice = TimeSlice { pool: Arc::clone(self), ticket: Some(ticket), granted_at, kind };
        let Err(mut undelivered) = sender.send(slice) else { return true };
        // Take the ticket so that dropping the slice does not re-enter the pool while it is locked.
        if let Some(ticket) = undelivered.ticket.take() {
            state.scheduler.complete(ticket, Duration::ZERO);
        }
        false
    }

    /// Dispatches waiting work until all slots are in use.
    fn start_all(self: &Arc<Self>, mut state: MutexGuard<'_, PoolState>) {
        let mut jobs = Vec::new();
        while state.active_slices < self.threads() + state.extra_slots && state.scheduler.queued_jobs() > 0 {
            state.active_slices += 1;
            jobs.extend(self.next_job(&mut state));
        }
        drop(state);
        for (ticket, job) in jobs {
            let pool = Arc::clone(self);
            self.workers.spawn(move || pool.run(ticket, job));
        }
    }

    /// Runs jobs on this thread until none is available.
    fn run(self: Arc<Self>, mut ticket: Ticket, mut job: Job) {
        loop {
            // Scan jobs report their own panics. The thread continues with the next job regardless.
            let guarded_job = Box::new(move || {
                let _ = catch_unwind(AssertUnwindSafe(job));
            });
            let elapsed = (self.runner)(guarded_job);
            match self.complete(ticket, elapsed, SliceKind::Regular) {
                Some(next) => (ticket, job) = next,
                None => return,
            }
        }
    }

    /// Ends a time slice and charges it. Returns the job that takes over its slot, if any.
    fn complete(self: &Arc<Self>, ticket: Ticket, elapsed: Duration, kind: SliceKind) -> Option<(Ticket, Job)> {
        let mut state = self.state();
        state.scheduler.complete(ticket, elapsed);
        state.average_duration = Some(
            state
                .average_duration
                .map_or(elapsed, |average| (average * (AVERAGE_WINDOW - 1) + elapsed) / AVERAGE_WINDOW),
        );
        match kind {
            SliceKind::Regular => {}
            SliceKind::Express => {
                state.is_express_active = false;
                self.grant_express(&mut state);
                return None;
            }
            SliceKind::Long(id) => {
                if state.unregister_long(id) {
                    // An extra slot has already replaced this one, so do not reuse it.
                    self.release_slot(&mut state);
                    return None;
                }
            }
        }
        self.next_job(&mut state)
    }

    /// Passes a slot to the next waiting work. A pool job is returned to the caller, and external work receives a time
    /// slice. If no work is waiting, the slot is released.
    fn next_job(self: &Arc<Self>, state: &mut PoolState) -> Option<(Ticket, Job)> {
        while let Some((ticket, work)) = state.scheduler.dispatch() {
            match work {
                Work::Job(job) => return Some((ticket, job)),
                Work::External { sender, length } => {
                    let kind = match length {
                        SliceLength::Long => SliceKind::Long(state.register_long((self.clock)())),
                        SliceLength::Short => SliceKind::Regular,
                    };
                    if self.grant(state, ticket, sender, kind) {
                        return None;
                    }
                    // The caller has stopped waiting.
                    if let SliceKind::Long(id) = kind {
                        state.unregister_long(id);
                    }
                }
            }
        }
        self.release_slot(state);
        None
    }

    /// Releases a slot and sends the idle notification if one was requested.
    fn release_slot(&self, state: &mut PoolState) {
        state.active_slices -= 1;
        if std::mem::take(&mut state.notify_when_idle) {
            self.idle_notification.notify_one();
        }
    }
}

impl PoolState {
    /// Registers a long slice and returns its id.
    fn register_long(&mut self, started_at: Moment) -> u64 {
        self.last_long_id += 1;
        self.long_slices.push(LongSlice { id: self.last_long_id, started_at, has_extra_slot: false });
        self.last_long_id
    }

    /// Unregisters a long slice. Returns whether an extra slot was added for it.
    fn unregister_long(&mut self, id: u64) -> bool {
        let Some(index) = self.long_slices.iter().position(|slice| slice.id == id) else { return false };
        let had_extra_slot = self.long_slices.swap_remove(index).has_extra_slot;
        self.extra_slots -= usize::from(had_extra_slot);
        had_extra_slot
    }
}

/// A permit to use one core. When it is dropped, the elapsed time is charged to the share that acquired it.
pub struct TimeSlice {
    pool: Arc<Pool>,
    /// `None` once the slice has been returned to the scheduler.
    ticket: Option<Ticket>,
    granted_at: Moment,
    kind: SliceKind,
}

/// The kind of slot that a time slice occupies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SliceKind {
    /// A regular slot. There is one per thread.
    Regular,
    /// A regular slot whose slice may overrun, with the id of the slice.
    Long(u64),
    /// The express slot, in addition to the regular ones.
    Express,
}

impl TimeSlice {
    /// Returns the time since the slice was granted.
    pub fn elapsed(&self) -> Duration {
        (self.pool.clock)().since(self.granted_at)
    }
}

impl Drop for TimeSlice {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket.take() else { return };
        // If the lock is poisoned, the slice cannot be returned, and a second panic would abort the process without a
        // message.
        if std::thread::panicking() && self.pool.state.lock_unless_poisoned().is_none() {
            return;
        }
        if let Some((ticket, job)) = self.pool.complete(ticket, self.elapsed(), self.kind) {
            let pool = Arc::clone(&self.pool);
            self.pool.workers.spawn(move || pool.run(ticket, job));
        }
    }
}

#[cfg(test)]
#[path = "cpu_pool_tests.rs"]
mod tests;

//! The threads of a node, shared by [`CpuScheduler`]: zones are scanned on them, and whoever makes a plan or encodes
//! chunks on a thread of its own takes a turn meanwhile, so that all of it together keeps `threads` cores busy and no
//! more.
//!
//! The order is [`CpuScheduler`]' to say. Here it is carried out: at most `threads` turns at the same time, and for a
//! moment one beside them for what is short, each charged the time that it took, as [`Perform`] or the clock passed in
//! say. A thread that is done takes the next job itself, so a full node wakes nobody.
//!
//! Invariant: work waits only while all turns are given; a turn that is dropped, wherever that happens, is given again.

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

/// About how many turns the average is over: a few scans.
const AVERAGED: u32 = 64;

/// Whoever holds a turn for so long does not keep the others from theirs any more: as long as it goes on, one turn more
/// is given, and the system divides the cores among those that compute. A good deal more than the longest job takes.
/// Lower: more at a time than there are cores. Higher: small queries wait so long behind a plan that does not yield.
const OVERRUN: Duration = Duration::from_millis(10);

/// Who was served so much less than the others need not wait for the end of their jobs with what is short. A good part
/// of what [`crate::cpu_scheduler`] grants a flow to take up at once, so that it is one that comes now and then.
const BEHIND: Duration = Duration::from_millis(5);

/// Does a job, and says how long that kept its thread at work: what the job's share is charged. On the pool's threads,
/// so it may ask the system about the thread that it runs on.
pub type Perform = Arc<dyn Fn(Job) -> Duration + Send + Sync>;

/// Who carries work out, so much at a time.
#[derive(Debug)]
pub enum Workers {
    /// Threads of their own.
    Threads(rayon::ThreadPool),
    /// Tasks of a runtime, in turn with everything else that it does: what a simulation has.
    Tasks { runtime: Handle, width: usize },
}

impl Workers {
    /// So many threads named `scan-N`, and what each begins with.
    pub fn start(
        threads: usize,
        begin: impl Fn() + Send + Sync + 'static,
    ) -> Result<Workers, rayon::ThreadPoolBuildError> {
        let threads = rayon::ThreadPoolBuilder::new()
            .num_threads(threads)
            .thread_name(|n| format!("scan-{n}"))
            .start_handler(move |_| begin())
            .build()?;
        Ok(Workers::Threads(threads))
    }

    fn width(&self) -> usize {
        match self {
            Workers::Threads(threads) => threads.current_num_threads(),
            Workers::Tasks { width, .. } => *width,
        }
    }

    fn spawn(&self, work: impl FnOnce() + Send + 'static) {
        match self {
            Workers::Threads(threads) => threads.spawn_fifo(work),
            Workers::Tasks { runtime, .. } => drop(runtime.spawn(async move { work() })),
        }
    }
}

/// A pool of threads whose work takes turns. Cheap to clone.
#[derive(Clone)]
pub struct CpuPool(Arc<Pool>);

struct Pool {
    workers: Workers,
    clock: Clock,
    perform: Perform,
    state: GuardedState<PoolState>,
    idle: Notify,
}

struct PoolState {
    turns: CpuScheduler<Work>,
    /// Turns that are given, at most as many as there are threads and were lent; that beside them not counted.
    given: usize,
    /// Turns given in place of those that are held for too long.
    lent: usize,
    /// The turns that may be held for too long, at most as many as were given.
    long: Vec<LongTurn>,
    /// Whether a turn is given beside those, to what is short.
    is_beside: bool,
    /// Of the last of those.
    number: u64,
    /// What a turn took, the last ones counting most; none before the first.
    average: Option<Duration>,
    /// Whether somebody wants to be told when one is left over.
    is_idleness_wanted: bool,
}

/// A turn that may be held for too long.
struct LongTurn {
    number: u64,
    since: Moment,
    is_lent: bool,
}

enum Work {
    /// Runs on a thread of the pool.
    Job(Job),
    /// Runs elsewhere; wants to be told.
    Elsewhere { tell: oneshot::Sender<Turn>, length: Length },
}

/// What is known of the time that a turn is held for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Length {
    /// Less than a job's.
    Short,
    /// It may be held for too long.
    Long,
}

/// Does jobs and charges the time that passes on the clock meanwhile.
pub fn charged_by(clock: Clock) -> Perform {
    Arc::new(move |job| {
        let start = clock();
        job();
        clock().since(start)
    })
}

impl CpuPool {
    /// A pool of `threads` threads named `scan-N`, charged by the clock.
    pub fn new(threads: usize, clock: Clock) -> Result<CpuPool, rayon::ThreadPoolBuildError> {
        Ok(CpuPool::over(Workers::start(threads, || {})?, charged_by(Arc::clone(&clock)), clock))
    }

    /// The same where the caller says who does the jobs, and how they are done and charged.
    pub fn over(workers: Workers, perform: Perform, clock: Clock) -> CpuPool {
        let state = PoolState {
            turns: CpuScheduler::default(),
            given: 0,
            lent: 0,
            long: Vec::new(),
            is_beside: false,
            number: 0,
            average: None,
            is_idleness_wanted: false,
        };
        let state = GuardedState::new(state);
        CpuPool(Arc::new(Pool { workers, clock, perform, state, idle: Notify::new() }))
    }

    /// Waits for a turn to compute on a thread of the caller's, for less than a job takes. Whoever has one must not
    /// wait for another turn, nor for rows to arrive: the turn is a core that is kept free.
    ///
    /// If all turns are given, and the flow was served less than those that have them, one more is: its thread and
    /// theirs share the cores for that moment. One such turn at a time, and it is charged as any other, so that nobody
    /// gets more by it, only sooner.
    pub async fn turn(&self, share: &Share) -> Turn {
        self.turn_elsewhere(share, Length::Short).await
    }

    /// The same for work that may take long without a pause. While it holds the turn for more than 10 ms, another is
    /// lent to those that wait.
    pub async fn long_turn(&self, share: &Share) -> Turn {
        self.turn_elsewhere(share, Length::Long).await
    }

    async fn turn_elsewhere(&self, share: &Share, length: Length) -> Turn {
        let (tell, receiver) = oneshot::channel();
        self.0.push(QueueEnd::Back, share, Work::Elsewhere { tell, length });
        receiver.await.expect("a turn is sent or still waits in the pool, which lives as long as `self`")
    }

    /// Whether another query waits, and comes next.
    pub fn is_wanted_by_another(&self, share: &Share) -> bool {
        self.0.state().turns.is_for_another(share)
    }

    /// The share's flow kept a core busy for so long without a turn: what it gets of turns is so much less, as long as
    /// others want some.
    pub fn charge(&self, share: &Share, cost: Duration) {
        self.0.state().turns.charge(share, cost);
    }

    /// Waits until the share may send what costs so much, and charges it. Sending is done by threads that take no turns,
    /// on the same cores; so it waits while flows that were served less have work here, and else not at all.
    pub async fn turn_to_send(&self, share: &Share, cost: Duration) {
        if self.0.state().turns.is_for_another_flow(share) {
            // Not a `Turn`, which a reader that stops would hold.
            let (tell, told) = oneshot::channel::<()>();
            self.resume(share, Box::new(move || drop(tell)));
            let _has_come = told.await;
        }
        self.charge(share, cost);
    }

    /// What a turn takes on average, the last ones counting most; none before the first.
    pub fn average(&self) -> Option<Duration> {
        self.0.state().average
    }

    /// Whether a turn is left over.
    pub fn is_idle(&self) -> bool {
        self.0.state().given < self.0.workers.width()
    }

    /// The next turn that is left over ends one [`CpuPool::idled`]. With `even_now` so does one that is left over now:
    /// for who last saw none.
    pub fn want_idleness(&self, even_now: bool) {
        let mut state = self.0.state();
        if even_now && state.given < self.0.workers.width() {
            self.0.idle.notify_one();
        } else {
            state.is_idleness_wanted = true;
        }
    }

    /// Waits until a turn was left over after somebody wanted to know.
    pub async fn idled(&self) {
        self.0.idle.notified().await;
    }

    /// Gives a turn more for each that is held for too long, if any work waits; to be called a few times a second. What
    /// arrives does the same.
    pub fn lend(&self) {
        let mut state = self.0.state();
        self.0.lend_overrun(&mut state);
        self.0.start_all(state);
    }

    /// Turns that are given, and work that waits for one.
    pub fn load(&self) -> (usize, usize) {
        let state = self.0.state();
        (state.given, state.turns.waiting())
    }
}

impl ScanPool for CpuPool {
    fn spawn(&self, share: &Share, job: Job) {
        self.0.push(QueueEnd::Back, share, Work::Job(job));
    }

    fn resume(&self, share: &Share, rest: Job) {
        self.0.push(QueueEnd::Front, share, Work::Job(rest));
    }

    fn width(&self) -> usize {
        self.0.workers.width()
    }
}

impl Pool {
    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock()
    }

    fn push(self: &Arc<Self>, end: QueueEnd, share: &Share, work: Work) {
        let mut state = self.state();
        state.turns.push_at(end, share, work);
        self.lend_overrun(&mut state);
        self.give_beside(&mut state);
        self.start_all(state);
    }

    fn width(&self) -> usize {
        self.workers.width()
    }

    /// Marks the turns that are held for too long while work waits.
    fn lend_overrun(&self, state: &mut PoolState) {
        if state.long.is_empty() || state.turns.waiting() == 0 || state.given < self.width() + state.lent {
            return;
        }
        let now = (self.clock)();
        let overrun = |held: &&mut LongTurn| !held.is_lent && now.since(held.since) > OVERRUN;
        for held in state.long.iter_mut().filter(overrun) {
            held.is_lent = true;
            state.lent += 1;
        }
    }

    /// Gives a turn beside the others, if what is short waits in vain and comes first.
    fn give_beside(self: &Arc<Self>, state: &mut PoolState) {
        let is_short = |work: &Work| matches!(work, Work::Elsewhere { length: Length::Short, .. });
        while !state.is_beside && state.given >= self.width() + state.lent {
            let Some((ticket, work)) = state.turns.give_if_behind(BEHIND, is_short) else { return };
            if let Work::Elsewhere { tell, .. } = work {
                state.is_beside = self.tell(state, ticket, tell, TurnKind::Beside);
            }
        }
    }

    /// Gives a turn to somebody who waits for it elsewhere. False if nobody does any more.
    fn tell(
        self: &Arc<Self>,
        state: &mut PoolState,
        ticket: Ticket,
        tell: oneshot::Sender<Turn>,
        place: TurnKind,
    ) -> bool {
        let start = (self.clock)();
        let turn = Turn { pool: Arc::clone(self), ticket: Some(ticket), start, place };
        let Err(mut unwanted) = tell.send(turn) else { return true };
        // Taken out, so that dropping the turn does not come back here.
        if let Some(ticket) = unwanted.ticket.take() {
            state.turns.done(ticket, Duration::ZERO);
        }
        false
    }

    /// Gives turns as long as there are some, and work that waits.
    fn start_all(self: &Arc<Self>, mut state: MutexGuard<'_, PoolState>) {
        let mut jobs = Vec::new();
        while state.given < self.width() + state.lent && state.turns.waiting() > 0 {
            state.given += 1;
            jobs.extend(self.next_job(&mut state));
        }
        drop(state);
        for (ticket, job) in jobs {
            let pool = Arc::clone(self);
            self.workers.spawn(move || pool.run(ticket, job));
        }
    }

    /// Does jobs as long as there are any.
    fn run(self: Arc<Self>, mut ticket: Ticket, mut job: Job) {
        loop {
            // A scan job reports its own panics; whatever it did, the thread goes on with the next.
            let quiet = Box::new(move || {
                let _ = catch_unwind(AssertUnwindSafe(job));
            });
            let took = (self.perform)(quiet);
            match self.done(ticket, took, TurnKind::Usual) {
                Some(next) => (ticket, job) = next,
                None => return,
            }
        }
    }

    /// A turn has ended; gives the job that it goes to, if it goes to one.
    fn done(self: &Arc<Self>, ticket: Ticket, took: Duration, place: TurnKind) -> Option<(Ticket, Job)> {
        let mut state = self.state();
        state.turns.done(ticket, took);
        state.average = Some(state.average.map_or(took, |average| (average * (AVERAGED - 1) + took) / AVERAGED));
        match place {
            TurnKind::Usual => {}
            TurnKind::Beside => {
                state.is_beside = false;
                self.give_beside(&mut state);
                return None;
            }
            TurnKind::Long(number) => {
                if state.hand_in(number) {
                    // Another was given in its place long ago.
                    self.leave_over(&mut state);
                    return None;
                }
            }
        }
        self.next_job(&mut state)
    }

    /// Passes one turn on: to a job, which is given to the caller, or to somebody who waits for it elsewhere. If nobody
    /// wants it, it is free.
    fn next_job(self: &Arc<Self>, state: &mut PoolState) -> Option<(Ticket, Job)> {
        while let Some((ticket, work)) = state.turns.give() {
            match work {
                Work::Job(job) => return Some((ticket, job)),
                Work::Elsewhere { tell, length } => {
                    let place = match length {
                        Length::Long => TurnKind::Long(state.note_long((self.clock)())),
                        Length::Short => TurnKind::Usual,
                    };
                    if self.tell(state, ticket, tell, place) {
                        return None;
                    }
                    // Whoever asked is gone.
                    if let TurnKind::Long(number) = place {
                        state.hand_in(number);
                    }
                }
            }
        }
        self.leave_over(state);
        None
    }

    /// A turn is passed on to nobody.
    fn leave_over(&self, state: &mut PoolState) {
        state.given -= 1;
        if std::mem::take(&mut state.is_idleness_wanted) {
            self.idle.notify_one();
        }
    }
}

impl PoolState {
    /// A turn is given that may be held for too long; gives its number.
    fn note_long(&mut self, since: Moment) -> u64 {
        self.number += 1;
        self.long.push(LongTurn { number: self.number, since, is_lent: false });
        self.number
    }

    /// A turn comes back. True if another was lent in its place.
    fn hand_in(&mut self, number: u64) -> bool {
        let Some(at) = self.long.iter().position(|held| held.number == number) else { return false };
        let is_lent = self.long.swap_remove(at).is_lent;
        self.lent -= usize::from(is_lent);
        is_lent
    }
}

/// The right to keep one core busy, until it is dropped; then the time is charged to the share that it was given to.
pub struct Turn {
    pool: Arc<Pool>,
    /// None once it was handed back.
    ticket: Option<Ticket>,
    start: Moment,
    place: TurnKind,
}

/// Which of the turns one is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TurnKind {
    /// One of as many as there are threads.
    Usual,
    /// The same, and it may be held for too long; with its number among those.
    Long(u64),
    /// One more than those.
    Beside,
}

impl Turn {
    /// How long it has been held.
    pub fn elapsed(&self) -> Duration {
        (self.pool.clock)().since(self.start)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket.take() else { return };
        // After a failed invariant there is nobody to give it to, and a second panic would end the process without a
        // word.
        if std::thread::panicking() && self.pool.state.lock_if_sound().is_none() {
            return;
        }
        if let Some((ticket, job)) = self.pool.done(ticket, self.elapsed(), self.place) {
            let pool = Arc::clone(&self.pool);
            self.pool.workers.spawn(move || pool.run(ticket, job));
        }
    }
}

#[cfg(test)]
#[path = "cpu_pool_tests.rs"]
mod tests;

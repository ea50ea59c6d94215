//! The threads that SQL is planned and computed on.
//!
//! They are not those of range queries, so that nobody's SQL can keep these waiting. What SQL computes pauses every few
//! milliseconds, and ends when nobody waits for it; but one call of a function on long texts, or of a sort, may go on
//! for much longer, and nothing can take a thread back from it. So a small task looks a few times a second whether any
//! thread is left. If none is, others take their place, up to a bound. Those that were lost end with the node, or when
//! they have come back and have nothing left to do.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use overlay_core::moment::Moment;
use overlay_scheduler::executor::Clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;

use super::environment::Threads;
use super::threads::SideRuntime;

/// So long no thread took up a task that needs none. Lower: threads are replaced that are only busy. Higher: SQL waits.
const LOST_AFTER: Duration = Duration::from_secs(1);

/// How often the threads are replaced before some have to come back. Each time is one more that computes for nobody.
const REPLACED_MAX: usize = 8;

/// Threads for SQL, replaced when they are lost.
pub struct SqlThreads {
    threads: Threads,
    width: usize,
    clock: Clock,
    state: Mutex<SqlThreadsState>,
    lost: AtomicU64,
}

struct SqlThreadsState {
    current: SideRuntime,
    asked: LivenessProbe,
    /// With threads that did not answer, the last one lost at the end.
    replaced: Vec<SideRuntime>,
}

/// A question to the threads, and whether one has answered.
struct LivenessProbe {
    since: Moment,
    is_answered: Arc<AtomicBool>,
}

impl LivenessProbe {
    fn ask(runtime: &SideRuntime, now: Moment) -> LivenessProbe {
        let is_answered = Arc::new(AtomicBool::new(false));
        let answer = Arc::clone(&is_answered);
        runtime.handle().spawn(async move { answer.store(true, Ordering::Relaxed) });
        LivenessProbe { since: now, is_answered }
    }
}

impl SqlThreads {
    /// Starts so many threads, with the minimum of [`SideRuntime::for_plans`].
    pub fn start(threads: Threads, width: usize, clock: Clock) -> io::Result<SqlThreads> {
        let current = threads.plans(width)?;
        let asked = LivenessProbe::ask(&current, clock());
        let state = Mutex::new(SqlThreadsState { current, asked, replaced: Vec::new() });
        Ok(SqlThreads { threads, width, clock, state, lost: AtomicU64::new(0) })
    }

    fn state(&self) -> MutexGuard<'_, SqlThreadsState> {
        self.state.lock()
    }

    /// What the next query's tasks are spawned with.
    pub fn handle(&self) -> Handle {
        self.state().current.handle().clone()
    }

    /// Tasks that have not ended, those on lost threads included.
    pub fn tasks(&self) -> usize {
        let state = self.state();
        let runtimes = state.replaced.iter().chain([&state.current]);
        runtimes.map(|runtime| runtime.handle().metrics().num_alive_tasks()).sum()
    }

    /// How often all threads were lost to statements that did not end, since the start.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Replaces the threads if none of them is left; to be called a few times a second.
    pub fn look(&self) {
        let now = (self.clock)();
        let mut state = self.state();
        state.replaced.retain(|runtime| runtime.handle().metrics().num_alive_tasks() > 0);
        if state.asked.is_answered.load(Ordering::Relaxed) {
            state.asked = LivenessProbe::ask(&state.current, now);
            return;
        }
        if now.since(state.asked.since) < LOST_AFTER || state.replaced.len() >= REPLACED_MAX {
            return;
        }
        match self.threads.plans(self.width) {
            Ok(fresh) => {
                tracing::warn!("no thread for SQL has answered for {LOST_AFTER:?}; others take their place");
                self.lost.fetch_add(1, Ordering::Relaxed);
                state.asked = LivenessProbe::ask(&fresh, now);
                let lost = std::mem::replace(&mut state.current, fresh);
                state.replaced.push(lost);
            }
            // It is tried again in a moment.
            Err(error) => tracing::warn!("no threads for SQL can be started: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Threads that are kept busy, until the sender is dropped.
    fn keep_all_busy(threads: &SqlThreads) -> mpsc::Sender<()> {
        let (keep, kept) = mpsc::channel::<()>();
        let kept = Arc::new(Mutex::new(kept));
        let handle = threads.handle();
        for _ in 0..handle.metrics().num_workers() {
            let kept = Arc::clone(&kept);
            // Whoever has the lock waits for the sender, the others for the lock: none of them yields.
            handle.spawn(async move { kept.lock().recv().is_err() });
        }
        keep
    }

    fn answers(threads: &SqlThreads) -> bool {
        let (tell, told) = mpsc::channel();
        threads.handle().spawn(async move { tell.send(()) });
        told.recv_timeout(Duration::from_secs(20)).is_ok()
    }

    #[test]
    fn lost_threads_are_replaced_up_to_a_bound() {
        let now = Arc::new(AtomicU64::new(0));
        let clock: Clock = {
            let now = Arc::clone(&now);
            Arc::new(move || Moment::after(Duration::from_millis(now.load(Ordering::Relaxed))))
        };
        let threads = SqlThreads::start(Threads::Own, 1, clock).unwrap();
        let mut kept = Vec::new();
        for lost in 1..=REPLACED_MAX as u64 {
            assert!(answers(&threads));
            kept.push(keep_all_busy(&threads));
            while threads.lost() < lost {
                threads.look();
                now.fetch_add(100, Ordering::Relaxed);
                std::thread::yield_now();
            }
        }
        assert!(answers(&threads));
        kept.push(keep_all_busy(&threads));
        for _ in 0..100 {
            threads.look();
            now.fetch_add(100, Ordering::Relaxed);
        }
        assert_eq!(threads.lost(), REPLACED_MAX as u64, "no more than that");
        // Those that come back make room, and the last ones are left.
        drop(kept);
        while !threads.state().replaced.is_empty() {
            threads.look();
            std::thread::yield_now();
        }
        assert!(answers(&threads));
    }
}

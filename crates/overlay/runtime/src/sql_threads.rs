//! The threads on which SQL is planned and executed.
//!
//! They are separate from those of range queries, so that SQL cannot delay range queries. SQL execution yields every
//! few milliseconds and stops when it is abandoned. However, a single function call on long strings, or a sort, can run
//! for much longer and cannot be interrupted.
//!
//! A small probe task therefore checks several times per second whether any thread still responds. If none does, a new
//! runtime replaces the blocked one, up to a limit. Replaced threads exit when they have finished their tasks, or with
//! the node.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use overlay_core::moment::Moment;
use overlay_scheduler::executor::Clock;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::environment::Threads;
use super::threads::BackgroundRuntime;

/// How long a probe may stay unscheduled before the threads count as blocked. A lower value replaces threads that are
/// merely busy; a higher one delays SQL.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

/// The maximum number of replaced runtimes that may still be running. Each uses CPU time for abandoned work.
const REPLACED_MAX: usize = 8;

/// The threads for SQL, which are replaced when all are blocked.
pub struct SqlThreads {
    threads: Threads,
    thread_count: usize,
    clock: Clock,
    state: Mutex<SqlThreadsState>,
    replacements: AtomicU64,
}

struct SqlThreadsState {
    current: BackgroundRuntime,
    probe: LivenessProbe,
    /// The runtimes that stopped responding, oldest first.
    replaced: Vec<BackgroundRuntime>,
}

/// A trivial task that shows whether any thread is responsive.
struct LivenessProbe {
    spawned_at: Moment,
    has_run: Arc<AtomicBool>,
}

impl LivenessProbe {
    fn spawn(runtime: &BackgroundRuntime, now: Moment) -> LivenessProbe {
        let has_run = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_run);
        runtime.handle().spawn(async move { flag.store(true, Ordering::Relaxed) });
        LivenessProbe { spawned_at: now, has_run }
    }
}

impl SqlThreads {
    /// Starts `thread_count` threads, subject to the minimum of [`BackgroundRuntime::for_plans`].
    pub fn start(threads: Threads, thread_count: usize, clock: Clock) -> io::Result<SqlThreads> {
        let current = threads.plan_runtime(thread_count)?;
        let probe = LivenessProbe::spawn(&current, clock());
        let state = Mutex::new(SqlThreadsState { current, probe, replaced: Vec::new() });
        Ok(SqlThreads { threads, thread_count, clock, state, replacements: AtomicU64::new(0) })
    }

    /// Returns the runtime for the next query's tasks.
    pub fn handle(&self) -> Handle {
        self.state.lock().current.handle().clone()
    }

    /// Returns the number of unfinished tasks, including those on replaced runtimes.
    pub fn task_count(&self) -> usize {
        let state = self.state.lock();
        let runtimes = state.replaced.iter().chain([&state.current]);
        runtimes.map(|runtime| runtime.handle().metrics().num_alive_tasks()).sum()
    }

    /// Returns how many times all threads were blocked and replaced since the start.
    pub fn replacement_count(&self) -> u64 {
        self.replacements.load(Ordering::Relaxed)
    }

    /// Replaces the threads if all are blocked. Must be called several times per second.
    pub fn replace_blocked_threads(&self) {
        let now = (self.clock)();
        let mut state = self.state.lock();
        state.replaced.retain(|runtime| runtime.handle().metrics().num_alive_tasks() > 0);
        if state.probe.has_run.load(Ordering::Relaxed) {
            // Threads without a task are not blocked, and a probe would wake them.
            if state.current.handle().metrics().num_alive_tasks() > 0 {
                state.probe = LivenessProbe::spawn(&state.current, now);
            }
            return;
        }
        if now.since(state.probe.spawned_at) < BLOCKED_AFTER || state.replaced.len() >= REPLACED_MAX {
            return;
        }
        match self.threads.plan_runtime(self.thread_count) {
            Ok(replacement) => {
                tracing::warn!("all SQL threads have been blocked for {BLOCKED_AFTER:?}; starting replacements");
                self.replacements.fetch_add(1, Ordering::Relaxed);
                state.probe = LivenessProbe::spawn(&replacement, now);
                let blocked = std::mem::replace(&mut state.current, replacement);
                state.replaced.push(blocked);
            }
            // The next call retries.
            Err(error) => tracing::warn!("cannot start replacement SQL threads: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Blocks all threads until the returned sender is dropped.
    fn keep_all_busy(threads: &SqlThreads) -> mpsc::Sender<()> {
        let (sender, receiver) = mpsc::channel::<()>();
        let receiver = Arc::new(Mutex::new(receiver));
        let handle = threads.handle();
        for _ in 0..handle.metrics().num_workers() {
            let receiver = Arc::clone(&receiver);
            // One task waits for the sender and the others wait for the lock, so none yields.
            handle.spawn(async move { receiver.lock().recv().is_err() });
        }
        sender
    }

    fn is_responsive(threads: &SqlThreads) -> bool {
        let (sender, receiver) = mpsc::channel();
        threads.handle().spawn(async move { sender.send(()) });
        receiver.recv_timeout(Duration::from_secs(20)).is_ok()
    }

    #[test]
    fn replaces_blocked_threads_up_to_limit() {
        let now = Arc::new(AtomicU64::new(0));
        let clock: Clock = {
            let now = Arc::clone(&now);
            Arc::new(move || Moment::after(Duration::from_millis(now.load(Ordering::Relaxed))))
        };
        let threads = SqlThreads::start(Threads::Dedicated, 1, clock).unwrap();
        let mut blockers = Vec::new();
        for expected_count in 1..=REPLACED_MAX as u64 {
            assert!(is_responsive(&threads));
            blockers.push(keep_all_busy(&threads));
            while threads.replacement_count() < expected_count {
                threads.replace_blocked_threads();
                now.fetch_add(100, Ordering::Relaxed);
                std::thread::yield_now();
            }
        }
        assert!(is_responsive(&threads));
        blockers.push(keep_all_busy(&threads));
        for _ in 0..100 {
            threads.replace_blocked_threads();
            now.fetch_add(100, Ordering::Relaxed);
        }
        assert_eq!(threads.replacement_count(), REPLACED_MAX as u64, "the limit is not exceeded");
        // Once unblocked, the replaced runtimes are dropped and only the current one remains.
        drop(blockers);
        while !threads.state.lock().replaced.is_empty() {
            threads.replace_blocked_threads();
            std::thread::yield_now();
        }
        assert!(is_responsive(&threads));
    }
}

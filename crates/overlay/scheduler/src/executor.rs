//! The interface through which the engine runs scan jobs.
//!
//! The engine never chooses threads itself. A node passes in its [`crate::cpu_pool`], and a simulation runs jobs inline
//! so that each seed produces one deterministic history.

use std::sync::Arc;

use overlay_core::moment::Moment;

use crate::share::Share;

/// A unit of CPU work. A job must not block, so capacity for its output is reserved before it starts. It should take
/// about a millisecond, because it cannot be preempted.
pub type Job = Box<dyn FnOnce() + Send>;

/// Runs scan jobs.
pub trait ScanPool: Send + Sync {
    /// Runs the job on a thread of the pool's choice, immediately or when `share` is next scheduled.
    fn spawn(&self, share: &Share, job: Job);

    /// Runs the continuation of a job that has yielded. It precedes the other jobs of its query, which may become
    /// unnecessary once it finishes.
    fn resume(&self, share: &Share, continuation: Job);

    /// Returns the number of jobs that can run concurrently. A query keeps a small multiple of this in flight.
    fn threads(&self) -> usize;
}

/// A pool that runs each job immediately on the caller's thread.
pub struct InlinePool;

impl ScanPool for InlinePool {
    fn spawn(&self, _: &Share, job: Job) {
        job();
    }

    fn resume(&self, _: &Share, continuation: Job) {
        continuation();
    }

    fn threads(&self) -> usize {
        1
    }
}

/// A source of monotonic time. It is passed in so that simulations can substitute their own.
///
/// A *work clock* returns the CPU time of the calling thread, so only readings from the same thread are comparable.
pub type Clock = Arc<dyn Fn() -> Moment + Send + Sync>;

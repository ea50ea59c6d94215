//! A mutex for state that cannot be trusted after a panic.
//!
//! The query registry, the scheduler and the membership assert their invariants while holding their lock. A failed
//! assertion is a bug and leaves the state unreliable. The lock is then poisoned and every later user panics too,
//! including the node's own tasks, so the node exits and is restarted.
//!
//! All other locks come from `parking_lot` and are never poisoned, because their data is consistent between any two
//! statements.

use std::sync::{Mutex, MutexGuard};

/// A mutex that remains unusable after a panic.
#[derive(Debug, Default)]
pub struct GuardedState<T>(Mutex<T>);

impl<T> GuardedState<T> {
    /// Wraps `state` in a new mutex.
    pub fn new(state: T) -> GuardedState<T> {
        GuardedState(Mutex::new(state))
    }

    /// Acquires the lock.
    ///
    /// # Panics
    /// Panics if a thread has panicked while holding the lock.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().expect(
            "the lock is poisoned by a failed invariant, so the node must exit; see the first panic for the cause",
        )
    }

    /// Acquires the lock, or returns `None` if it is poisoned. Use this in cleanup code that may run during unwinding.
    pub fn lock_unless_poisoned(&self) -> Option<MutexGuard<'_, T>> {
        self.0.lock().ok()
    }
}

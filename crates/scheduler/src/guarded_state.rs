//! State that is wrong once somebody panicked while changing it.
//!
//! The registry of queries, the scheduler and the membership assert their invariants under their lock. One that fails
//! is a fault of ours, and nothing that such state says afterwards may be believed: who comes next panics too, among
//! them the node's own tasks, so that the node ends and is started anew. All other locks are parking_lot's, which know
//! no poison: what they hold is whole between any two statements.

use std::sync::{Mutex, MutexGuard};

/// A lock that stays shut after a panic.
#[derive(Debug, Default)]
pub struct GuardedState<T>(Mutex<T>);

impl<T> GuardedState<T> {
    /// State that is as it should be.
    pub fn new(state: T) -> GuardedState<T> {
        GuardedState(Mutex::new(state))
    }

    /// Waits for the lock. Panics if an invariant failed before.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().expect("an invariant failed before, and the node ends: the first panic says which")
    }

    /// The same for who cleans up, maybe after that panic: `None` if an invariant failed before, and nothing is left to
    /// be cleaned.
    pub fn lock_if_sound(&self) -> Option<MutexGuard<'_, T>> {
        self.0.lock().ok()
    }
}

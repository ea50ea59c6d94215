//! Collects the small records that arrive together for different logs, so that they share one sync.
//!
//! No timer is involved. One thread appends all waiting records, and then those that have arrived meanwhile.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use overlay_runtime::environment::Threads;
use overlay_storage::log::{Append, Appended, LogStore};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A larger record has its own sync, so that it is neither written twice nor delays the others.
const SHARED_RECORD_BYTES_MAX: usize = 64 << 10;
/// The maximum number of records that share a sync. Each has an open file.
const SHARED_RECORDS_MAX: usize = 256;

/// The records that wait for a sync. A log has at most one, because its writer waits for each.
#[derive(Default)]
pub struct SharedAppends(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: Vec<(Append, oneshot::Sender<Appended>)>,
    has_thread: bool,
}

impl SharedAppends {
    /// Appends a record to a copy in `store`, and makes it durable. Returns `None` if the process is exiting.
    pub async fn append(self: &Arc<Self>, store: &Arc<LogStore>, threads: Threads, append: Append) -> Option<Appended> {
        let store = Arc::clone(store);
        if append.record.len() > SHARED_RECORD_BYTES_MAX {
            return threads.run_blocking(move || store.append(&[append])).await.ok()?.pop();
        }
        let (reply, mut outcome) = oneshot::channel();
        self.0.lock().waiting.push((append, reply));
        // The tasks of a request's other tables are ready to run.
        tokio::task::yield_now().await;
        let needs_thread = self.0.lock().claim_thread();
        if needs_thread {
            let appends = Arc::clone(self);
            // The thread continues without this task.
            tokio::select! {
                biased;
                _ = threads.run_blocking(move || appends.append_waiting(&store)) => {}
                outcome = &mut outcome => return outcome.ok(),
            }
        }
        outcome.await.ok()
    }

    fn append_waiting(&self, store: &LogStore) {
        loop {
            let mut state = self.0.lock();
            let count = state.waiting.len().min(SHARED_RECORDS_MAX);
            if count == 0 {
                state.has_thread = false;
                return;
            }
            let (appends, replies): (Vec<_>, Vec<_>) = state.waiting.drain(..count).unzip();
            drop(state);
            // A panic must fail these appends, and not leave all later ones without a thread.
            let outcomes = catch_unwind(AssertUnwindSafe(|| store.append(&appends))).unwrap_or_default();
            for (reply, outcome) in replies.into_iter().zip(outcomes) {
                // The caller may have been cancelled.
                let _ = reply.send(outcome);
            }
        }
    }
}

impl State {
    /// Returns whether the caller must start the thread.
    fn claim_thread(&mut self) -> bool {
        let is_needed = !self.has_thread && !self.waiting.is_empty();
        self.has_thread |= is_needed;
        is_needed
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use overlay_storage::disk::{Disk, FileChange};

    use super::*;

    #[tokio::test]
    async fn records_that_arrive_together_share_a_sync_up_to_the_limits() {
        let dir = tempfile::tempdir().unwrap();
        let syncs = Arc::new(AtomicUsize::new(0));
        let gate = Arc::clone(&syncs);
        let disk = Disk::gated(move |change, path| {
            gate.fetch_add(usize::from(change == FileChange::Sync && path.is_file()), Ordering::Relaxed);
            Ok(())
        });
        let store = Arc::new(LogStore::open(dir.path().to_owned(), &disk).unwrap());
        (0..=SHARED_RECORDS_MAX as u64).for_each(|log| store.create(log, b"{}").unwrap());
        let appends = Arc::new(SharedAppends::default());
        let cases = [(SHARED_RECORDS_MAX, 1, 1), (SHARED_RECORDS_MAX + 1, 1, 2), (3, SHARED_RECORD_BYTES_MAX + 1, 3)];
        for (logs, bytes, expected) in cases {
            let append = |log| Append { log, segment: 0, record: vec![0; bytes].into() };
            let outcomes = join_all((0..logs as u64).map(|log| appends.append(&store, Threads::Shared, append(log))));
            assert!(outcomes.await.iter().all(|outcome| matches!(outcome, Some(Ok(true)))));
            assert_eq!(syncs.swap(0, Ordering::Relaxed), expected, "{logs} records of {bytes} bytes");
        }
    }
}

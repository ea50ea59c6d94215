//! Syncs files on background threads, so that parsing continues while they wait for the disk.
//!
//! A sync takes between 1 and 100 ms and uses no CPU. Concurrent syncs also let the file system commit its journal once
//! for all of them.
//!
//! Invariant: when [`with_background_sync`] succeeds, every submitted file is durable and has its final name.

use std::panic::resume_unwind;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use overlay_storage::Error;
use overlay_storage::locked_dir::UnsyncedFile;
use parking_lot::Mutex;

/// The number of sync threads.
const SYNC_THREADS: usize = 4;

/// The maximum number of open files that may wait for a sync thread. Senders block when the queue is full.
const QUEUED_FILES_MAX: usize = 16;

/// The queue of written files that still need to be synced and renamed.
pub(crate) struct SyncQueue(SyncSender<UnsyncedFile>);

impl SyncQueue {
    pub(crate) fn send(&self, file: UnsyncedFile) {
        self.0.send(file).expect("the receiver outlives the sender");
    }
}

/// Runs `work` and finishes every file that it submits. Returns the error of `work` if it fails, otherwise the first
/// error of a file.
pub(crate) fn with_background_sync<T>(work: impl FnOnce(&SyncQueue) -> Result<T, Error>) -> Result<T, Error> {
    let (sender, receiver) = sync_channel(QUEUED_FILES_MAX);
    let receiver = Mutex::new(receiver);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..SYNC_THREADS).map(|_| scope.spawn(|| finish_all(&receiver))).collect();
        // The sender is dropped when `work` returns, which stops the threads.
        let work_result = work(&SyncQueue(sender));
        let results = threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        let sync_result = results.fold(Ok(()), Result::and);
        work_result.and_then(|value| sync_result.map(|()| value))
    })
}

fn finish_all(receiver: &Mutex<Receiver<UnsyncedFile>>) -> Result<(), Error> {
    let mut result = Ok(());
    loop {
        let file = receiver.lock().recv();
        let Ok(file) = file else { return result };
        // One failure fails the run, but keep draining the queue so that senders do not block.
        result = result.and(file.finish());
    }
}

//! The queue of each table on the Leader. A queue exists while its table has requests or an open log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use overlay_cluster::consensus::Attempt;
use overlay_cluster::tables::TableCatalog;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::lengths::to_u32;
use overlay_core::{TableSchema, Team};
use overlay_transport::services::{RejectedRows, RowOutcome};
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// The maximum size of the rows in all queues.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The share of one table, so that one which is paused leaves room for the others.
const TABLE_BYTES_MAX: usize = QUEUED_BYTES_MAX / 4;
/// The size with which the smallest request counts, which limits their number to 4,096 per table.
const REQUEST_BYTES_MIN: usize = 4 << 10;
/// How long a request waits for room. Most devices never retry, so waiting is better than rejecting.
const ROOM_TIMEOUT: Duration = Duration::from_secs(20);

/// The sending end of a table's queue, and its share of the room.
type Sender = (UnboundedSender<Request>, Arc<Semaphore>);

/// The queues of all tables.
pub struct Queues {
    senders: Mutex<BTreeMap<String, Sender>>,
    new_queues: UnboundedSender<Queue>,
    /// One permit for each byte. A flush needs none, because its caller is an admitted query or a call of a client.
    room: Arc<Semaphore>,
}

/// The receiving end of a table's queue.
pub struct Queue {
    pub table: String,
    pub requests: UnboundedReceiver<Request>,
}

/// Rows to add to one table.
#[derive(Clone)]
pub struct RowWrite {
    pub table: String,
    pub rows: RecordBatch,
    /// The schema for which an upload was converted, or `None` for points. An upload is declined unless all its rows can
    /// enter the log, because only the ordinary write path counts the rows that it updates.
    pub upload_schema: Option<TableSchema>,
    /// The hashes of the access tokens of all clients that have sent the rows. Empty for the cluster key.
    pub token_hashes: Vec<String>,
    pub billed_team: Option<Team>,
    /// If set, the rows are written only if this is the counter of the table's last change.
    pub last_change: Option<u64>,
}

pub enum Request {
    Write(QueuedWrite),
    /// Moves all logged rows into partitions, and replies with the id of the log that stays open. If `resume` is given,
    /// the queue then waits until its sender is dropped, or another Leader has opened a log.
    Flush {
        reply: oneshot::Sender<Result<Option<u64>, Failure>>,
        resume: Option<oneshot::Receiver<()>>,
    },
}

pub struct QueuedWrite {
    pub write: RowWrite,
    pub attempt: Attempt,
    /// Set if `write` has only some rows of the request.
    screening: Option<Box<Screening>>,
    reply: oneshot::Sender<Result<RowOutcome, Failure>>,
    room: [OwnedSemaphorePermit; 2],
}

/// The rows that were removed from a request before its table was changed.
pub struct Screening {
    /// The position in the request of each remaining row.
    pub positions: Vec<u32>,
    pub rejected: Vec<RejectedRows>,
}

/// While [`Pause::check`] succeeds, a table's log is empty and stays so. Its holder may add keys to the table's partitions.
pub struct Pause {
    table: String,
    log: Option<u64>,
    resume: oneshot::Sender<()>,
}

impl Queues {
    /// Creates the queues, and the receiver of each new one, which must be given a task.
    pub fn new() -> (Queues, UnboundedReceiver<Queue>) {
        let (new_queues, receiver) = mpsc::unbounded_channel();
        let room = Arc::new(Semaphore::new(QUEUED_BYTES_MAX));
        (Queues { senders: Mutex::default(), new_queues, room }, receiver)
    }

    /// Queues a write and waits for its outcome.
    ///
    /// # Errors
    /// `UPLOADS` if the queues stay full.
    pub async fn write(&self, write: RowWrite, attempt: Attempt) -> Result<RowOutcome, Failure> {
        let bytes = to_u32(size_of_rows(&write.rows).clamp(REQUEST_BYTES_MIN, TABLE_BYTES_MAX));
        let table = write.table.clone();
        let acquire = async {
            let own_room = self.send(&table, None).acquire_many_owned(bytes).await.ok()?;
            Some([own_room, Arc::clone(&self.room).acquire_many_owned(bytes).await.ok()?])
        };
        let Ok(Some(room)) = tokio::time::timeout(ROOM_TIMEOUT, acquire).await else {
            let message = format!("too many rows are waiting to be written to table {table:?}, or to all tables");
            let retry_after = Some(Duration::from_secs(5));
            return Err(Failure { retry_after, ..Failure::new(Reason::TooManyUploads, message) });
        };
        let (reply, outcome) = oneshot::channel();
        self.send(&table, Some(Request::Write(QueuedWrite { write, attempt, screening: None, reply, room })));
        outcome.await.map_err(|_| Failure::new(Reason::OutcomeUnknown, "the node stopped during the write"))?
    }

    /// Moves the rows that were acknowledged before the call into the table's partitions.
    pub async fn flush(&self, table: &str) -> Result<(), Failure> {
        self.request_flush(table, None).await.map(drop)
    }

    /// Flushes a table and holds its queue. The caller must not have begun a transaction yet.
    pub async fn pause(&self, table: &str) -> Result<Pause, Failure> {
        let (sender, resume) = oneshot::channel();
        let log = self.request_flush(table, Some(resume)).await?;
        Ok(Pause { table: table.to_owned(), log, resume: sender })
    }

    /// Pauses a table, so that the version before its removal has all its rows. Returns `None` if the log cannot be
    /// flushed for a lasting reason, such as a full disk or lost copies, which the removal may be meant to remedy.
    pub async fn pause_for_removal(&self, name: &str) -> Result<Option<Pause>, Failure> {
        use Reason::{NoMajority, NotSynchronized, NotTheLeader, OutcomeUnknown, ShuttingDown};
        let transient = [NoMajority, NotSynchronized, NotTheLeader, ShuttingDown];
        match self.pause(name).await {
            Err(failure) if failure.reason.is_some_and(|reason| transient.contains(&reason)) => Err(failure),
            Err(failure) if failure.reason == Some(OutcomeUnknown) => Err(changed_meanwhile(name)),
            outcome => Ok(outcome.ok()),
        }
    }

    async fn request_flush(&self, table: &str, resume: Option<oneshot::Receiver<()>>) -> Result<Option<u64>, Failure> {
        let (reply, outcome) = oneshot::channel();
        self.send(table, Some(Request::Flush { reply, resume }));
        outcome.await.map_err(|_| Failure::new(Reason::ShuttingDown, "the node is shutting down"))?
    }

    /// Creates a table's queue unless it has one.
    pub fn start(&self, table: &str) {
        self.send(table, None);
    }

    /// Sends a request to a queue, which is created if necessary. Returns the room of that queue.
    fn send(&self, table: &str, request: Option<Request>) -> Arc<Semaphore> {
        let mut senders = self.senders.lock();
        // Sending fails only while the node stops. The request is then dropped, which its caller notices.
        let (sender, room) = senders.entry(table.to_owned()).or_insert_with(|| {
            let (sender, requests) = mpsc::unbounded_channel();
            let _ = self.new_queues.send(Queue { table: table.to_owned(), requests });
            (sender, Arc::new(Semaphore::new(TABLE_BYTES_MAX)))
        });
        let _ = request.map(|request| sender.send(request));
        Arc::clone(room)
    }

    /// Removes a queue if it is empty, and returns whether it was.
    pub fn remove_if_empty(&self, queue: &Queue) -> bool {
        let mut senders = self.senders.lock();
        queue.requests.is_empty() && senders.remove(&queue.table).is_some()
    }
}

impl QueuedWrite {
    /// Returns the size with which the write counts.
    pub fn bytes(&self) -> usize {
        self.room[0].num_permits()
    }

    /// Replaces the rows with those that a screening of them has kept.
    pub fn keep(&mut self, rows: RecordBatch, mut screening: Screening) {
        if let Some(earlier) = self.screening.take() {
            for row in &mut screening.positions {
                *row = earlier.positions[*row as usize];
            }
            earlier.complete(&mut screening.rejected);
        }
        self.write.rows = rows;
        self.screening = Some(Box::new(screening));
    }

    pub fn reply(self, mut outcome: Result<RowOutcome, Failure>) {
        if let Some(screening) = self.screening
            && let Ok(RowOutcome { is_declined: false, rejected }) = &mut outcome
        {
            screening.complete(rejected);
        }
        // The client may have disconnected.
        let _ = self.reply.send(outcome);
    }
}

impl Screening {
    /// Converts the rejections among the remaining rows to those of the whole request.
    fn complete(self, rejected: &mut Vec<RejectedRows>) {
        for row in rejected.iter_mut().flat_map(|group| &mut group.rows) {
            *row = self.positions[*row as usize];
        }
        rejected.extend(self.rejected);
    }
}

impl Pause {
    /// Returns the id of the table's log, which is empty, if it has one.
    pub fn log(&self) -> Option<u64> {
        self.log
    }

    /// Fails if another Leader has opened a log since the pause began.
    pub fn check(&self, catalog: &TableCatalog) -> Result<(), Failure> {
        // The queue has resumed to recover that log, and may have closed it already.
        if self.resume.is_closed() {
            return Err(changed_meanwhile(&self.table));
        }
        check_no_other_log(catalog, &self.table, self.log)
    }
}

fn size_of_rows(rows: &RecordBatch) -> usize {
    match rows.get_array_memory_size() {
        small @ ..=REQUEST_BYTES_MIN => small,
        // The columns of a decoded record share one buffer, which that size counts for each.
        _ => rows.columns().iter().map(|column| column.to_data().get_slice_memory_size().unwrap_or(0)).sum(),
    }
}

/// Fails if the table has a log other than `own`, whose keys this node does not know.
pub fn check_no_other_log(catalog: &TableCatalog, table: &str, own: Option<u64>) -> Result<(), Failure> {
    match catalog.entry(table).and_then(|entry| entry.log.as_ref()) {
        Some(log) if Some(log.id) != own => Err(changed_meanwhile(table)),
        _ => Ok(()),
    }
}

/// Returns the failure for a step that was planned against an earlier state of the table. The write is repeated.
pub fn changed_meanwhile(table: &str) -> Failure {
    Failure::new(Reason::NotSynchronized, format!("table {table:?} changed during the write; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::Schema;
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rejects_writes_once_a_table_or_all_queues_stay_full() {
        let (queues, mut new_queues) = Queues::new();
        let rows = RecordBatch::new_empty(Arc::new(Schema::empty()));
        let write = |table: usize| RowWrite {
            table: table.to_string(),
            rows: rows.clone(),
            upload_schema: None,
            token_hashes: Vec::new(),
            billed_team: None,
            last_change: None,
        };
        let capacity = TABLE_BYTES_MAX / REQUEST_BYTES_MIN;
        let tables = [capacity + 1, capacity, capacity, capacity, 1].into_iter().enumerate();
        let writes = tables.flat_map(|(table, count)| std::iter::repeat_n(table, count));
        let attempt = Attempt { sender: "A".into(), term: 1 };
        let writes = join_all(writes.map(async |table| {
            queues.write(write(table), attempt.clone()).await.map_err(|failure| (table, failure.reason))
        }));
        let serve_late = async {
            tokio::time::sleep(2 * ROOM_TIMEOUT).await;
            while let Ok(mut queue) = new_queues.try_recv() {
                while let Ok(Request::Write(queued)) = queue.requests.try_recv() {
                    queued.reply(Ok(RowOutcome::default()));
                }
            }
        };
        // Tokio's budget would otherwise reorder the writes.
        let (outcomes, ()) = tokio::join!(tokio::task::unconstrained(writes), serve_late);
        let failures: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
        assert_eq!(failures, [(0, Some(Reason::TooManyUploads)), (4, Some(Reason::TooManyUploads))]);
    }
}

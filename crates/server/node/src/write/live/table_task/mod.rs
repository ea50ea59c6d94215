//! Serves the queue of one table on the Leader, and owns its log.
//!
//! - `group` commits the waiting requests together.
//! - `columns` adds and widens the columns that a group needs, after `trial` has removed its rejected rows.
//! - `flushing` moves the logged rows into partitions.
//! - `recovery` reads the logs of earlier Leaders, and the further copies of closed logs.
//!
//! The task never repeats a step. After a failure it closes the log, and the write is repeated from its beginning.

mod columns;
mod flushing;
mod group;
mod recovery;
mod trial;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tables::{ClosedLog, Retention, TableCatalog, TableLog};
use overlay_cluster::tokens::AccessRole;
use overlay_core::api::failure::Failure;
use overlay_core::{NodeId, TableSchema, Team};
use overlay_runtime::periodic;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::write::live::key_index::KeyIndex;
use crate::write::live::lookup::PartitionLoader;
use crate::write::live::tail::{Segment, Tails};
use crate::write::live::widening::WiderColumns;
use crate::write::live::{CHECK_INTERVAL, LiveTables, propagate_panic};
use crate::write::maintenance::reconciler::Reconciler;
use crate::write::queues::{Queue, QueuedWrite, Request, check_no_other_log};
use crate::write::writer::TableWriter;

/// A log is flushed and closed after this long without a write.
const IDLE_TIME_MAX: Duration = Duration::from_secs(600);
/// The interval at which an idle log is checked, in case a brief change of the cluster was not signalled.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const OPERATION: &str = "rows are written";

/// A queued write, and the role of its sender.
type Authorized = (QueuedWrite, AccessRole);

pub struct TableTask {
    writer: Arc<TableWriter>,
    reconciler: Arc<Reconciler>,
    tails: Arc<Tails>,
    loader: Arc<PartitionLoader>,
    queue: Queue,
    cluster_changes: watch::Receiver<()>,
    log: Option<OpenLog>,
    /// The logs of other sides of a conflict, whose tails are held for queries.
    side_logs: Vec<u64>,
    /// The failure of the last recovery, which stands until `next_recovery_at`.
    recovery_failure: Option<Failure>,
    next_recovery_at: Instant,
    /// The damaged copies of gaps, by log and node. They are read again once their node has been away.
    damaged_copies: BTreeSet<(u64, NodeId)>,
    /// When closed logs are read again after a failure, and the delay after the next one.
    next_reading_at: Instant,
    reading_delay: Duration,
    /// The table's keys and when they were indexed. Without an open log, other Leaders may add keys, so it is dropped.
    index: Option<(KeyIndex, Instant)>,
    /// Has at most one task.
    background_flush: JoinSet<Result<(), Failure>>,
    next_flush_at: Instant,
    /// The retention period, the Unix time in seconds at which it begins, and when that was determined.
    expiry: Option<(Retention, i64, Instant)>,
    /// The team that wrote the most in the last group. It is billed for the work that the requests share.
    billed_team: Option<Team>,
    /// The last type that each column could not get. Trying again would read the table, so that waits for a pause.
    refused_types: WiderColumns,
}

/// A log whose unflushed rows are all in the tail.
struct OpenLog {
    /// Its state in the catalog.
    entry: TableLog,
    /// The schema of all its records. Giving a million rows a thousand null columns would take gigabytes.
    schema: TableSchema,
    /// The unflushed segments that have rows, in order.
    segments: Vec<Segment>,
    /// The segment that takes the next record, or `None` if the log can only be closed.
    current: Option<u64>,
    last_write_at: Instant,
    /// The result of reading its copies, or `None` if this task opened the log.
    recovered: Option<ClosedLog>,
}

impl OpenLog {
    fn current_segment(&self) -> Option<&Segment> {
        self.segments.last().filter(|last| Some(last.number) == self.current)
    }

    /// Returns its state once all its segments are flushed.
    fn closed(&self) -> ClosedLog {
        // The writer has every acknowledged record, so it needs none of the copies.
        let mut closed = self.recovered.clone().unwrap_or_else(|| {
            let end = self.segments.last().map_or((0, 0), |last| (last.number, last.bytes as u64));
            ClosedLog::unread(&self.entry).after_reading(&self.entry.nodes, Some(end))
        });
        // An earlier Leader may have flushed some of it since the recovery.
        closed.advance((self.entry.first_segment, 0));
        closed
    }
}

impl TableTask {
    pub fn new(tables: &LiveTables, queue: Queue) -> TableTask {
        TableTask {
            writer: Arc::clone(&tables.writer),
            reconciler: Arc::clone(&tables.reconciler),
            tails: Arc::clone(&tables.tails),
            loader: Arc::clone(&tables.loader),
            queue,
            cluster_changes: tables.cluster_changed.subscribe(),
            log: None,
            side_logs: Vec::new(),
            recovery_failure: None,
            next_recovery_at: Instant::now(),
            damaged_copies: BTreeSet::new(),
            next_reading_at: Instant::now(),
            reading_delay: CHECK_INTERVAL,
            index: None,
            background_flush: JoinSet::new(),
            next_flush_at: Instant::now(),
            expiry: None,
            billed_team: None,
            refused_types: WiderColumns::new(),
        }
    }

    /// Serves requests until the table has neither a request nor a log.
    pub async fn run(mut self) {
        let mut checks = periodic(CHECK_INTERVAL);
        let mut is_idle = false;
        let mut next = self.queue.requests.try_recv().ok();
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.background_flush.join_next() => drop(self.end_flush(propagate_panic(ended))),
                _ = checks.tick() => {
                    self.maintain().await;
                    let idle_time = self.idle_time();
                    is_idle = idle_time.is_some();
                    // Otherwise a slow check would be followed by the next one, and never by a request.
                    checks.reset_after(idle_time.unwrap_or(CHECK_INTERVAL));
                }
                Ok(()) = self.cluster_changes.changed(), if is_idle => {
                    is_idle = false;
                    checks.reset_immediately();
                }
                () = std::future::ready(()), if next.is_some() => {}
                request = self.queue.requests.recv() => next = request,
            }
            if is_idle && next.is_some() {
                is_idle = false;
                checks.reset();
            }
            match next.take() {
                Some(Request::Write(first)) => {
                    let group;
                    (group, next) = self.take_group(first);
                    self.write_group(group).await;
                }
                Some(Request::Flush { reply, resume }) => {
                    let outcome = if resume.is_some() { self.flush_or_close().await } else { self.flush_all().await };
                    let resume = resume.filter(|_| outcome.is_ok());
                    let _ = reply.send(outcome.map(|()| self.log.as_ref().map(|log| log.entry.id)));
                    if let Some(resume) = resume {
                        self.wait_while_paused(resume).await;
                        self.index = None;
                        self.refused_types.clear();
                    }
                }
                None => {}
            }
            if self.log.is_none() {
                self.index = None;
                let is_waiting = Instant::now() < self.next_recovery_at.max(self.next_reading_at);
                let has_logs = !self.side_logs.is_empty() || !self.damaged_copies.is_empty();
                let is_needed = next.is_some() || has_logs || is_waiting;
                if !is_needed && self.writer.queues.remove_if_empty(&self.queue) {
                    return;
                }
            }
        }
    }

    /// Waits until the holder of a pause has finished, or can no longer commit because another Leader has opened a log.
    ///
    /// The holder's own query may then be waiting for this task to recover that log.
    async fn wait_while_paused(&self, mut resume: oneshot::Receiver<()>) {
        let own_log = self.log.as_ref().map(|log| log.entry.id);
        let mut changes = self.writer.node.membership.changes();
        while check_no_other_log(&self.catalog(), &self.queue.table, own_log).is_ok() {
            tokio::select! {
                biased;
                _ = &mut resume => return,
                _ = changes.changed() => {}
            }
        }
    }

    /// Reads the logs of earlier Leaders, closes a log that is idle or on the wrong nodes, and flushes an old segment.
    async fn maintain(&mut self) {
        if let Err(error) = self.follow_catalog().await {
            // Queries and writes report it.
            tracing::debug!(table = self.queue.table, %error, "cannot recover the log");
        }
        self.read_closed_logs().await;
        let Some(log) = &self.log else { return };
        let is_idle = log.last_write_at.elapsed() >= IDLE_TIME_MAX;
        if is_idle || !self.writer.node.membership.placement().suits_log(&log.entry.nodes) {
            self.stop_appending();
        }
        self.flush_if_due();
    }

    /// Returns how long the next check can wait, unless a request arrives or the cluster changes. Returns `None` if
    /// the table has work left.
    fn idle_time(&self) -> Option<Duration> {
        let log = self.log.as_ref()?;
        let current = log.current?;
        let catalog = self.catalog();
        let [entry] = catalog.entries(&self.queue.table) else { return None };
        let has_unread_copies = entry.closed_logs.iter().any(|closed| !closed.log.nodes.is_empty());
        let has_other_logs = entry.log.as_ref() != Some(&log.entry) || has_unread_copies || !self.side_logs.is_empty();
        let needs_flush = log.segments.iter().any(|segment| segment.number != current || self.fill(segment) >= 1);
        if has_other_logs || needs_flush || !self.background_flush.is_empty() {
            return None;
        }
        let until_close = IDLE_TIME_MAX.saturating_sub(log.last_write_at.elapsed());
        let until_flush = log.segments.first().map_or(Duration::MAX, Segment::time_until_flush);
        Some(until_close.min(until_flush).clamp(CHECK_INTERVAL, IDLE_CHECK_INTERVAL))
    }

    fn stop_appending(&mut self) {
        self.log.iter_mut().for_each(|log| log.current = None);
    }

    fn catalog(&self) -> Arc<TableCatalog> {
        self.writer.current_catalog()
    }
}

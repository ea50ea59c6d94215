//! Serves the queue of one table on the Leader, and owns its log.
//!
//! The requests that wait are committed as one *group*, with one record and one sync. A group starts as soon as the
//! previous one has ended, so a single writer never waits for a timer.
//!
//! The task never repeats a step. After a failure it closes the log, and the write is repeated from its beginning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use overlay_cluster::consensus::Attempt;
use overlay_cluster::tables::{ClosedLog, Retention, TableCatalog, TableLog, TableVersion, describe_gap};
use overlay_cluster::tokens::AccessRole;
use overlay_columnar::ordered;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::lengths::to_u32;
use overlay_core::{NodeId, TableSchema, Team};
use overlay_membership::context::CONFIRMATION_TIMEOUT;
use overlay_runtime::periodic;
use overlay_storage::log::encode_record;
use overlay_storage::rows::sort_rows;
use overlay_transport::services::{RejectedRows, RowOutcome};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::classify::{Classifier, Decision, SERIES_MAX};
use super::commits::{self, Flush};
use super::key_index::{self, KeyIndex};
use super::points::{FittedRows, extended_schema, is_keyed_by_time};
use super::tail::{Segment, Tails};
use super::widening::{WiderColumns, add_wider_columns};
use super::{CELLS_MAX, CHECK_INTERVAL, LiveTables, cell_count, check_last_change, convert, propagate_panic};
use crate::write::fence::Fence;
use crate::write::maintenance::reconciler::Reconciler;
use crate::write::permissions::{authorize, check_views_unaffected};
use crate::write::queues::{Queue, QueuedWrite, Request, RowWrite, changed_meanwhile, check_no_other_log};
use crate::write::writer::{JobSize, TableWriter};

/// The size of the requests at which a group is complete.
const GROUP_BYTES_MAX: usize = 4 << 20;
/// The number of values that take as long to classify as a request by itself.
const REQUEST_COST_CELLS: usize = 256;
/// A segment is flushed at this many rows, which is the intended size of a partition.
const FLUSH_ROWS: usize = 1 << 20;
/// A segment is flushed at this size, which bounds the time of a recovery.
const FLUSH_BYTES_MAX: usize = 48 << 20;
/// The sizes at which the segments of all tables are flushed add up to at most this. One segment of a table may be
/// flushing while the next fills, and each may have twice that size.
const ALL_FLUSH_BYTES_MAX: usize = 128 << 20;
/// A segment is flushed at this age, and an empty log is closed after this long without a write.
const FLUSH_AGE: Duration = Duration::from_secs(600);
const FLUSH_RETRY_DELAY: Duration = Duration::from_secs(5);
/// A failed recovery is repeated after ten times its duration, but at most after this long.
const RECOVERY_DELAY_MAX: Duration = Duration::from_secs(30);
/// The maximum number of series in the key indexes of all tables, at about 50 bytes each. A table that exceeds its
/// share starts a new index.
const INDEXED_SERIES_MAX: usize = 8 << 20;
/// The number of bytes of a segment for which the key index holds one key in each generation.
const BYTES_PER_RECENT_KEY: usize = 128;
/// The period to which [`SERIES_MAX`] applies.
const SERIES_PERIOD: Duration = Duration::from_secs(3600);
/// How long the start of the retention period is reused, because confirming the time takes a round trip.
const EXPIRY_LIFETIME: Duration = Duration::from_secs(60);
const OPERATION: &str = "rows are written";

/// A queued write, and whether its sender may change stored values.
type Authorized = (QueuedWrite, bool);

pub struct TableTask {
    writer: Arc<TableWriter>,
    reconciler: Arc<Reconciler>,
    tails: Arc<Tails>,
    queue: Queue,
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
    /// What was read of its copies, if another task has written it.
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
            queue,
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
        let mut next = self.queue.requests.try_recv().ok();
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.background_flush.join_next() => drop(self.end_flush(propagate_panic(ended))),
                _ = checks.tick() => {
                    self.maintain().await;
                    // Otherwise a slow check would be followed by the next one, and never by a request.
                    checks.reset();
                }
                () = std::future::ready(()), if next.is_some() => {}
                request = self.queue.requests.recv() => next = request,
            }
            match next.take() {
                Some(Request::Write(first)) => {
                    let group;
                    (group, next) = self.take_group(first);
                    self.write_group(group).await;
                }
                Some(Request::Flush { reply, resume }) => {
                    let outcome = self.flush_all().await;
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

    /// Returns the writes at the head of the queue that fit in one record, and the request that follows them.
    fn take_group(&mut self, first: QueuedWrite) -> (Vec<QueuedWrite>, Option<Request>) {
        let catalog = self.catalog();
        let mut columns = catalog.current_version(&self.queue.table).map_or(0, |version| version.schema.columns.len());
        columns = columns.max(first.write.rows.num_columns());
        let mut rows = first.write.rows.num_rows();
        let mut bytes = first.bytes();
        let mut group = vec![first];
        loop {
            let queued = match self.queue.requests.try_recv() {
                Ok(Request::Write(queued)) => queued,
                other => return (group, other.ok()),
            };
            columns = columns.max(queued.write.rows.num_columns());
            rows += queued.write.rows.num_rows();
            bytes += queued.bytes();
            if bytes > GROUP_BYTES_MAX || rows * columns > CELLS_MAX {
                return (group, Some(Request::Write(queued)));
            }
            group.push(queued);
        }
    }

    /// Writes a group, and replies to each of its requests.
    async fn write_group(&mut self, mut group: Vec<QueuedWrite>) {
        self.billed_team =
            group.iter().max_by_key(|queued| queued.bytes()).and_then(|queued| queued.write.billed_team.clone());
        if let Err(failure) = self.prepare().await {
            return group.drain(..).for_each(|queued| queued.reply(Err(failure.clone())));
        }
        let (group, attempts) = self.reject_abandoned(group);
        Fence::Attempts(attempts).around(self.write_prepared(group)).await;
    }

    /// Replies to the requests that their senders have abandoned. Returns the others, and their distinct attempts.
    ///
    /// This suffices for appending to an open log: this task has served the queue since it was opened, and another
    /// Leader would have sealed it. Every other effect is a transaction, which checks the attempts again.
    fn reject_abandoned(&self, group: Vec<QueuedWrite>) -> (Vec<QueuedWrite>, Vec<Attempt>) {
        let mut current = Vec::with_capacity(group.len());
        let mut attempts = Vec::new();
        for queued in group {
            if let Err(failure) = check_last_change(&self.writer, &queued.write) {
                queued.reply(Err(failure));
                continue;
            }
            if !attempts.contains(&queued.attempt) {
                if let Err(failure) = self.writer.node.membership.check_attempt(&queued.attempt) {
                    queued.reply(Err(failure));
                    continue;
                }
                attempts.push(queued.attempt.clone());
            }
            current.push(queued);
        }
        (current, attempts)
    }

    /// Like [`TableTask::write_group`], after [`TableTask::prepare`].
    async fn write_prepared(&mut self, group: Vec<QueuedWrite>) {
        let mut group = self.extend_schema(group).await;
        self.widen_for(&mut group).await;
        if group.is_empty() {
            return;
        }
        let decisions = match self.log_new_rows(group.iter().map(|(queued, _)| queued.write.clone()).collect()).await {
            Ok(decisions) => decisions,
            Err(failure) => {
                // The index may have keys that the table lacks, and the copies may differ.
                self.stop_appending();
                return group.into_iter().for_each(|(queued, _)| queued.reply(Err(failure.clone())));
            }
        };
        let mut waiting = Vec::new();
        let mut late = Vec::new();
        for ((queued, may_overwrite), Decision { outcome, late_rows, failure }) in group.into_iter().zip(decisions) {
            if let Some(failure) = failure {
                queued.reply(Err(failure));
            } else if let Some(rows) = late_rows {
                waiting.push((queued, outcome));
                late.push((rows, may_overwrite));
            } else {
                queued.reply(Ok(outcome));
            }
        }
        if !late.is_empty() {
            let merged = self.upsert_late_rows(late).await;
            for (position, (queued, mut outcome)) in waiting.into_iter().enumerate() {
                outcome.rejected.extend(merged.iter().flat_map(|rejected| rejected[position].clone()));
                queued.reply(merged.as_ref().map(|_| outcome).map_err(Failure::clone));
            }
        }
        self.flush_if_due();
    }

    /// Waits until this node may acknowledge writes, and the table has either no log or one with room.
    async fn prepare(&mut self) -> Result<(), Failure> {
        let node = Arc::clone(&self.writer.node);
        node.ensure_leader(OPERATION)?;
        // A new index needs a catalog without a pending proposal. Otherwise the lease suffices.
        if self.index.is_none() || node.membership.confirm_current(CONFIRMATION_TIMEOUT).await.is_err() {
            node.ensure_writable(OPERATION).await?;
        }
        self.reconciler.reconcile(&self.queue.table).await?;
        self.follow_catalog().await?;
        let Some(log) = &self.log else { return Ok(()) };
        if self.index.as_ref().is_some_and(|(index, created_at)| {
            let has_old_count = index.written_series() >= SERIES_MAX / 2 && created_at.elapsed() >= SERIES_PERIOD;
            has_old_count || index.series() > INDEXED_SERIES_MAX / self.tails.count().max(1)
        }) {
            self.flush_all().await?;
            self.index = None;
            return node.ensure_writable(OPERATION).await;
        }
        if log.current.is_none() {
            return self.flush_all().await;
        }
        if log.current_segment().is_some_and(|segment| self.fill(segment) >= 2) {
            self.finish_background_flush().await?;
            // The segments before the current one are left from a flush that failed.
            if self.log.as_ref().is_some_and(|log| log.segments.len() > 1) {
                return self.flush_all().await;
            }
            self.flush_if_due();
        }
        Ok(())
    }

    /// Creates or extends the table for a group. Replies to the requests that cannot be written, and returns the others.
    async fn extend_schema(&mut self, group: Vec<QueuedWrite>) -> Vec<Authorized> {
        let catalog = self.catalog();
        let base = catalog.current_version(&self.queue.table).map(|version| &version.schema);
        let mut schema = base.cloned();
        let mut authorized = Vec::new();
        for queued in group {
            let RowWrite { rows, upload_schema, .. } = &queued.write;
            let caller = match authorize(&self.writer.node, queued.write.token_hash.as_deref(), &queued.write.table) {
                Ok(caller) => caller,
                Err(failure) => {
                    queued.reply(Err(failure));
                    continue;
                }
            };
            if let Err(failure) = check_views_unaffected(&self.writer.node, &catalog, &caller, &self.queue.table) {
                // After a denial of the whole request, a collector would repeat it instead of sending newer lines.
                let all =
                    RejectedRows { rows: (0..to_u32(rows.num_rows())).collect(), reason: failure.message.clone() };
                let is_upload = upload_schema.is_some();
                queued.reply(if is_upload {
                    Err(failure)
                } else {
                    Ok(RowOutcome { is_declined: false, rejected: vec![all] })
                });
                continue;
            }
            if upload_schema.is_none() {
                match extended_schema(schema.as_ref(), rows) {
                    Ok(extended) => schema = Some(extended),
                    Err(reason) => {
                        let rejected = vec![RejectedRows { rows: (0..to_u32(rows.num_rows())).collect(), reason }];
                        queued.reply(Ok(RowOutcome { is_declined: false, rejected }));
                        continue;
                    }
                }
            } else if !base.is_some_and(is_keyed_by_time) {
                queued.reply(Ok(RowOutcome::DECLINED));
                continue;
            }
            authorized.push((queued, caller.role() >= AccessRole::Write));
        }
        // The group was formed before the table had these columns.
        let mut cells = 0;
        let columns = schema.as_ref().map_or(0, |schema| schema.columns.len());
        let is_excess = |(queued, _): &mut Authorized| {
            cells += queued.write.rows.num_rows() * columns;
            cells > CELLS_MAX
        };
        authorized.extract_if(.., is_excess).for_each(|(queued, _)| queued.reply(Ok(RowOutcome::DECLINED)));
        if let Err(failure) = self.change_schema(base, schema).await {
            authorized.drain(..).for_each(|(queued, _)| queued.reply(Err(failure.clone())));
        }
        authorized
    }

    /// Commits `schema` if it differs from the table's, which is `base`. Closes a log that has another one.
    async fn change_schema(&mut self, base: Option<&TableSchema>, schema: Option<TableSchema>) -> Result<(), Failure> {
        let Some(schema) = schema else { return Ok(()) };
        if self.log.as_ref().is_some_and(|log| log.schema != schema) {
            self.stop_appending();
            self.flush_all().await?;
        }
        if Some(&schema) == base {
            Ok(())
        } else {
            commits::commit_schema(&self.writer, &self.queue.table, base, schema).await
        }
    }

    /// Widens the columns that are too narrow for a group. If that fails for now, so do the requests that need it.
    async fn widen_for(&mut self, group: &mut Vec<Authorized>) {
        let Some(schema) = self.catalog().current_version(&self.queue.table).map(|version| version.schema.clone())
        else {
            return;
        };
        let wider_columns = |requests: &[Authorized]| {
            let mut columns = WiderColumns::new();
            for (queued, _) in requests.iter().filter(|(queued, _)| queued.write.upload_schema.is_none()) {
                add_wider_columns(&schema, &queued.write.rows, &mut columns);
            }
            columns
        };
        let mut columns = wider_columns(group.as_slice());
        columns.retain(|index, column| self.refused_types.get(index) != Some(&*column));
        if columns.is_empty() {
            return;
        }
        // This future is large and rarely needed.
        if let Err(failure) = Box::pin(self.widen(schema.clone(), columns)).await {
            let affected = group.extract_if(.., |request| !wider_columns(std::slice::from_ref(request)).is_empty());
            affected.for_each(|(queued, _)| queued.reply(Err(failure.clone())));
        }
    }

    /// Closes the log, and commits those of `columns` that change no stored value.
    async fn widen(&mut self, mut schema: TableSchema, columns: WiderColumns) -> Result<(), Failure> {
        self.stop_appending();
        self.flush_all().await?;
        // Its times are in the unit of the time column.
        self.index = None;
        let table = &self.queue.table;
        let mut attempts = vec![columns];
        while let Some(columns) = attempts.pop() {
            match commits::widen_columns(&self.writer, table, &schema, &columns, self.billed_team.clone()).await {
                Ok(widened) => schema = widened,
                Err(failure) if failure.kind != FailureKind::InvalidArgument => return Err(failure),
                Err(_) if columns.len() > 1 => {
                    attempts.extend(columns.into_iter().map(|one| WiderColumns::from([one])))
                }
                Err(failure) => {
                    tracing::warn!(table, error = %failure, "cannot widen a column; rejecting the lines that need it");
                    self.refused_types.extend(columns);
                }
            }
        }
        Ok(())
    }

    /// Decides on the rows of a group, and makes those with new keys durable and visible.
    async fn log_new_rows(&mut self, writes: Vec<RowWrite>) -> Result<Vec<Decision>, Failure> {
        let writer = Arc::clone(&self.writer);
        let name = self.queue.table.clone();
        let catalog = self.catalog();
        let entry = catalog.get_existing(&name).map_err(|_| changed_meanwhile(&name))?;
        let version = entry.current().filter(|version| is_keyed_by_time(&version.schema));
        let version = version.ok_or_else(|| changed_meanwhile(&name))?;
        let listed_log = entry.log.as_ref().map(|log| (log.id, &version.schema));
        if listed_log != self.log.as_ref().map(|log| (log.entry.id, &log.schema)) {
            return Err(changed_meanwhile(&name));
        }
        let schema = version.schema.clone();
        let is_current = |(period, _, at): &(Retention, i64, Instant)| {
            Some(*period) == entry.retention && at.elapsed() < EXPIRY_LIFETIME
        };
        if !self.expiry.as_ref().is_some_and(is_current) {
            let limit_s = writer.incoming_limit_s(&name, Some(entry)).await;
            self.expiry = entry.retention.zip(limit_s).map(|(period, limit_s)| (period, limit_s, Instant::now()));
        }
        let segment = self.log.as_ref().and_then(OpenLog::current_segment).cloned();
        let classifier = Classifier {
            schema: schema.clone(),
            expired_before_s: self.expiry.map(|(_, limit_s, _)| limit_s),
            teams_down: writer.node.membership.placement().teams_down(),
            time_ranges: segment.iter().flat_map(Segment::time_range_starts).collect(),
        };
        let (index, created_at) = self.index.take().unwrap_or_else(|| (KeyIndex::new(version), Instant::now()));
        let mut index = self.cover_times(index, version, &writes).await?;
        let keys_max = self.flush_bytes() / BYTES_PER_RECENT_KEY;
        let cells = writes.iter().map(|write| REQUEST_COST_CELLS + cell_count(&write.rows)).sum();
        let decide = move || {
            index.limit_recent_keys(keys_max);
            let (decisions, rows) = classifier.decide(&mut index, writes)?;
            let record = (rows.num_rows() > 0).then(|| encode_record(&rows)).transpose()?;
            Ok((index, decisions, record.map(|record| (rows, record))))
        };
        let (index, decisions, new_rows) =
            writer.run_job(self.billed_team.as_ref(), JobSize::Cells(cells), decide).await?;
        self.index = Some((index, created_at));
        let Some((rows, record)) = new_rows else { return Ok(decisions) };

        if self.log.is_none() {
            let id = writer.new_change_id()?.0;
            // Queries must find the tail as soon as the catalog lists the log.
            self.tails.publish(id, Vec::new());
            let entry = commits::open_log(&writer, &name, id, &entry.stamp).await;
            let entry = entry.inspect_err(|_| self.tails.remove(id))?;
            self.log = Some(OpenLog {
                entry,
                schema,
                segments: Vec::new(),
                current: Some(0),
                last_write_at: Instant::now(),
                recovered: None,
            });
        }
        self.append(rows, record).await?;
        Ok(decisions)
    }

    /// Extends the index to the earliest time of `writes`, as far as it can.
    async fn cover_times(
        &self,
        mut index: KeyIndex,
        version: &TableVersion,
        writes: &[RowWrite],
    ) -> Result<KeyIndex, Failure> {
        let schema = &version.schema;
        let earliest_time = |write: &RowWrite| {
            let column = write.upload_schema.as_ref().map_or(Some(0), |schema| schema.time_column())?;
            let times = convert(write.rows.columns().get(column)?, &schema.columns[schema.time_column()?].data_type);
            Some(ordered::key_bounds(&times.ok()?)?.0)
        };
        let earliest = writes.iter().filter_map(earliest_time).min();
        let Some(extension) = earliest.and_then(|time| index.plan_extension(version, time)) else { return Ok(index) };
        for id in &extension.partitions {
            // The rows then count as late, and merging them reports the failure if they need this partition.
            let Ok(replica) = self.writer.read(*id).await else { return Ok(index) };
            let schema = schema.clone();
            let add = move || {
                index.add_stored(&key_index::keys(&schema, &replica.rows()?));
                Ok(index)
            };
            index = self.writer.run_job(self.billed_team.as_ref(), JobSize::Large, add).await?;
        }
        index.extend(&extension);
        Ok(index)
    }

    /// Appends the record of sorted rows to all copies of the log, and then publishes the rows.
    async fn append(&mut self, rows: RecordBatch, record: Vec<u8>) -> Result<(), Failure> {
        let writer = &self.writer;
        let Some((number, log)) = self.log.as_mut().and_then(|log| Some((log.current?, log))) else {
            return Err(changed_meanwhile(&self.queue.table));
        };
        let mut segment = log.current_segment().cloned().unwrap_or_else(|| Segment::new(number));
        segment.bytes += record.len();
        let cells = segment.cells_to_add(&rows);
        let schema = log.schema.clone();
        let tails = Arc::clone(&self.tails);
        let add = move || Ok(tails.add_rows(&mut segment, &schema, &rows).map(|()| segment)?);
        // The run is built while the disks work.
        let (appended, segment) = futures::join!(
            writer.logs.append(&log.entry, number, record.into()),
            writer.run_job(self.billed_team.as_ref(), JobSize::Cells(cells), add)
        );
        let segment = appended.and(segment).map_err(|failure| {
            tracing::warn!(table = self.queue.table, error = %failure, "cannot append to the log; replacing it");
            writer.node.membership.unknown_outcome(&failure.message)
        })?;
        log.segments.retain(|other| other.number != number);
        log.segments.push(segment);
        log.last_write_at = Instant::now();
        self.tails.publish(log.entry.id, log.segments.clone());
        Ok(())
    }

    /// Writes the late rows of some requests as one change. Returns the rows of each that may not overwrite a value.
    async fn upsert_late_rows(&mut self, late: Vec<(FittedRows, bool)>) -> Result<Vec<Option<RejectedRows>>, Failure> {
        self.flush_all().await?;
        let name = &self.queue.table;
        let catalog = self.catalog();
        let version = catalog.current_version(name).ok_or_else(|| changed_meanwhile(name))?;
        let mut points = Vec::new();
        let mut rejected = Vec::new();
        for (rows, may_overwrite) in late {
            if rows.rows.schema_ref() != version.schema.arrow() {
                return Err(changed_meanwhile(name));
            }
            if may_overwrite && rows.labels.is_empty() {
                points.push(rows.rows);
                rejected.push(None);
                continue;
            }
            let columns = if may_overwrite { rows.labels.clone() } else { (0..rows.rows.num_columns()).collect() };
            let overwrites =
                commits::find_overwrites(&self.writer, version, &rows.rows, &columns, self.billed_team.as_ref())
                    .await?;
            rejected.push(rows.rejection(&overwrites, || match may_overwrite {
                true => rows.label_conflict(),
                false => "an append token cannot change a stored value; use a token with the role write".to_owned(),
            }));
            points.push(
                rows.select(&!&overwrites).map_err(|error| Failure::new(Reason::InvalidRows, error.to_string()))?.rows,
            );
        }
        if points.iter().any(|rows| rows.num_rows() > 0) {
            let own_log = self.log.as_ref().map(|log| log.entry.id);
            commits::upsert_points(&self.writer, name, &version.schema, points, own_log, self.billed_team.clone())
                .await?;
        }
        Ok(rejected)
    }

    /// Drops the rows that the catalog has, and recovers the logs that this task does not know.
    async fn follow_catalog(&mut self) -> Result<(), Failure> {
        self.drop_flushed();
        self.drop_incomplete();
        let catalog = self.catalog();
        let is_conflict = catalog.is_in_conflict(&self.queue.table);
        for entry in catalog.entries(&self.queue.table) {
            let Some((log, version)) = entry.log.as_ref().zip(entry.current()) else { continue };
            if self.side_logs.contains(&log.id) || self.log.as_ref().is_some_and(|own| own.entry.id == log.id) {
                continue;
            }
            self.writer.node.ensure_leader(OPERATION)?;
            let started = Instant::now();
            if let Some(failure) = self.recovery_failure.clone().filter(|_| started < self.next_recovery_at) {
                return Err(failure);
            }
            let (segments, closed) = self.recover(log, &version.schema).await.inspect_err(|failure| {
                self.recovery_failure = Some(failure.clone());
                self.next_recovery_at = Instant::now() + RECOVERY_DELAY_MAX.min(10 * started.elapsed());
            })?;
            if closed.is_gap {
                self.tails.mark_gap(log.id);
            }
            self.tails.publish(log.id, segments.clone());
            if is_conflict || self.log.is_some() {
                self.side_logs.push(log.id);
            } else {
                let schema = version.schema.clone();
                self.log = Some(OpenLog {
                    entry: log.clone(),
                    schema,
                    segments,
                    current: None,
                    last_write_at: started,
                    recovered: Some(closed),
                });
            }
            self.drop_flushed();
        }
        Ok(())
    }

    /// Seals a log, and reads its unflushed rows. Also returns the state in which it can be closed.
    async fn recover(&mut self, log: &TableLog, schema: &TableSchema) -> Result<(Vec<Segment>, ClosedLog), Failure> {
        let name = &self.queue.table;
        let content = self.writer.logs.read(name, log).await;
        let closed = content.closing(log);
        let mut by_segment: BTreeMap<u64, (Vec<RecordBatch>, u64)> = BTreeMap::new();
        for ((number, end), rows) in content.records {
            let (batches, bytes) = by_segment.entry(number).or_default();
            batches.push(rows);
            *bytes = end.max(*bytes);
        }
        let mut segments = Vec::new();
        for (number, (batches, bytes)) in by_segment {
            let tails = Arc::clone(&self.tails);
            let schema = schema.clone();
            let mut segment = Segment::new(number);
            segment.bytes = bytes as usize;
            let add = move || {
                tails.add_rows(&mut segment, &schema, &sort_rows(&schema, &batches)?)?;
                // The log does not record when its rows arrived.
                segment.arrival_ms = segment.arrival_ms.map(|(_, last)| (0, last));
                Ok(segment)
            };
            segments.push(self.writer.run_job(None, JobSize::Large, add).await?);
        }
        tracing::info!(table = name, rows = segments.iter().map(Segment::rows).sum::<usize>(), "recovered the log");
        if closed.is_gap {
            tracing::warn!("{}", describe_gap(name, &log.nodes));
            self.damaged_copies.extend(content.nodes.into_iter().map(|node| (log.id, node)));
        }
        Ok((segments, closed))
    }

    /// Reads the copies of closed logs that have become reachable.
    async fn read_closed_logs(&mut self) {
        let writer = Arc::clone(&self.writer);
        let membership = &writer.node.membership;
        let catalog = self.catalog();
        let Some(entry) = catalog.entry(&self.queue.table).filter(|_| membership.is_leader()) else {
            return self.damaged_copies.clear();
        };
        self.damaged_copies.retain(|(id, node)| {
            entry.log.iter().chain(entry.gaps()).any(|log| log.id == *id) && writer.logs.can_reach(node)
        });
        for closed in &entry.closed_logs {
            let log = TableLog { nodes: self.readable_nodes(&closed.log), ..closed.log.clone() };
            if log.nodes.is_empty() || Instant::now() < self.next_reading_at || membership.check_majority().is_err() {
                continue;
            }
            if let Err(error) = self.read_closed_log(closed, &log).await {
                tracing::warn!(table = self.queue.table, %error, "cannot add the rows of an earlier log; trying again");
                self.next_reading_at = Instant::now() + self.reading_delay;
                self.reading_delay = RECOVERY_DELAY_MAX.min(2 * self.reading_delay);
            } else {
                self.reading_delay = CHECK_INTERVAL;
            }
        }
    }

    /// Reads the copies of `closed` on the nodes of `log`, and adds the rows that the table lacks.
    async fn read_closed_log(&mut self, closed: &ClosedLog, log: &TableLog) -> Result<(), Failure> {
        let name = self.queue.table.clone();
        let content = self.writer.logs.read(&name, log).await;
        let next = closed.after_reading(&content.nodes, content.end);
        let is_longer = content.last_position().is_some_and(|last| last > closed.end());
        let records = closed.needed_records(content.records);
        if is_longer && records.is_empty() {
            tracing::warn!(table = name, "ignoring the last record of a longer copy; it was probably not acknowledged");
        }
        let rows: usize = records.iter().map(RecordBatch::num_rows).sum();
        if !records.is_empty() {
            // The tail may have the same keys, and the index will lack the others.
            self.flush_all().await?;
            self.index = None;
        }
        if !records.is_empty() || next != *closed {
            let own_log = self.log.as_ref().map(|log| log.entry.id);
            commits::add_returned_rows(&self.writer, &name, closed, &next, records, own_log).await?;
            tracing::info!(table = name, rows, has_gap = next.is_gap, "read further copies of an earlier log");
        }
        let has_read_all = content.nodes.len() == log.nodes.len();
        if next.is_gap {
            self.damaged_copies.extend(content.nodes.into_iter().map(|node| (log.id, node)));
        }
        if has_read_all {
            return Ok(());
        }
        Err(self.writer.node.fail(Reason::ReplicaUnavailable, "one of its copies cannot be read"))
    }

    /// Drops a log that was recovered without an intact copy, if another copy can be read before it is closed.
    fn drop_incomplete(&mut self) {
        let Some(log) = &self.log else { return };
        let has_gap = log.recovered.as_ref().is_some_and(|closed| closed.is_gap);
        if has_gap && self.background_flush.is_empty() && !self.readable_nodes(&log.entry).is_empty() {
            self.tails.remove(log.entry.id);
            self.log = None;
        }
    }

    /// Returns the nodes of a log that are reachable, and whose copies are not known to be damaged.
    fn readable_nodes(&self, log: &TableLog) -> Vec<NodeId> {
        let mut nodes = log.nodes.clone();
        nodes.retain(|node| self.writer.logs.can_reach(node) && !self.damaged_copies.contains(&(log.id, node.clone())));
        nodes
    }

    /// Drops the segments that were flushed, and the log if it was closed or this node no longer leads.
    fn drop_flushed(&mut self) {
        let catalog = self.catalog();
        let is_leader = self.writer.node.membership.is_leader();
        if !is_leader || !catalog.is_in_conflict(&self.queue.table) {
            self.side_logs.drain(..).for_each(|log| self.tails.remove(log));
        }
        let Some(log) = &mut self.log else { return };
        let listed = catalog.entries(&self.queue.table).iter().filter_map(|entry| entry.log_with_id(log.entry.id));
        match listed.max_by_key(|listed| listed.first_segment).filter(|_| is_leader) {
            Some(listed) if *listed == log.entry => {}
            Some(listed) => {
                log.entry = listed.clone();
                log.segments.retain(|segment| segment.number >= listed.first_segment);
                self.tails.publish(listed.id, log.segments.clone());
            }
            None => {
                self.tails.remove(log.entry.id);
                self.log = None;
                self.index = None;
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
        let is_idle = log.last_write_at.elapsed() >= FLUSH_AGE;
        if is_idle || !self.writer.node.membership.placement().suits_log(&log.entry.nodes) {
            self.stop_appending();
        }
        self.flush_if_due();
    }

    fn stop_appending(&mut self) {
        self.log.iter_mut().for_each(|log| log.current = None);
    }

    /// Starts flushing in the background, if that is due and no flush is running.
    fn flush_if_due(&mut self) {
        let Some(log) = &self.log else { return };
        let is_due = |oldest: &Segment| {
            Some(oldest.number) != log.current || self.fill(oldest) >= 1 || oldest.created_at.elapsed() >= FLUSH_AGE
        };
        if self.background_flush.is_empty()
            && Instant::now() >= self.next_flush_at
            && (log.current.is_none() || log.segments.first().is_some_and(is_due))
        {
            self.start_flush();
        }
    }

    /// Starts flushing all segments. Further records go to a new one.
    fn start_flush(&mut self) {
        let catalog = self.catalog();
        if catalog.is_in_conflict(&self.queue.table) {
            return;
        }
        let Some(log) = &mut self.log else { return };
        let closes_log = log.current.is_none();
        let mut segments = log.segments.clone();
        // A retry leaves the current segment open, so that failures do not create more and more of them.
        if closes_log || segments.len() == 1 && log.current_segment().is_some() {
            log.current = log.current.map(|number| number + 1);
        } else {
            segments.retain(|segment| Some(segment.number) != log.current);
        }
        self.background_flush.spawn(commits::flush(
            Arc::clone(&self.writer),
            Flush {
                table: self.queue.table.clone(),
                schema: log.schema.clone(),
                log: log.entry.clone(),
                segments,
                closed: closes_log.then(|| log.closed()),
                billed_team: self.billed_team.clone(),
            },
        ));
    }

    fn end_flush(&mut self, outcome: Option<Result<(), Failure>>) -> Result<(), Failure> {
        self.drop_flushed();
        outcome.unwrap_or(Ok(())).inspect_err(|failure| {
            tracing::warn!(table = self.queue.table, error = %failure, "cannot flush the log; its rows remain readable");
            self.next_flush_at = Instant::now() + FLUSH_RETRY_DELAY;
        })
    }

    async fn finish_background_flush(&mut self) -> Result<(), Failure> {
        let ended = self.background_flush.join_next().await;
        self.end_flush(ended.and_then(propagate_panic))
    }

    /// Moves all logged rows into partitions, and closes the log if it takes no more records. Does nothing during a
    /// conflict, whose resolution reads the logs itself.
    async fn flush_all(&mut self) -> Result<(), Failure> {
        self.finish_background_flush().await?;
        self.follow_catalog().await?;
        while self.log.as_ref().is_some_and(|log| log.current.is_none() || !log.segments.is_empty()) {
            self.start_flush();
            if self.background_flush.is_empty() {
                break;
            }
            self.finish_background_flush().await?;
        }
        Ok(())
    }

    /// Returns the size of a segment as a multiple of that at which it is flushed, rounded down.
    fn fill(&self, segment: &Segment) -> usize {
        (segment.bytes / self.flush_bytes()).max(segment.rows() / FLUSH_ROWS)
    }

    fn flush_bytes(&self) -> usize {
        FLUSH_BYTES_MAX.min(ALL_FLUSH_BYTES_MAX / self.tails.count().max(1))
    }

    fn catalog(&self) -> Arc<TableCatalog> {
        self.writer.node.membership.catalog().current()
    }
}

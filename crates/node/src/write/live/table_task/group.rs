//! Commits the waiting requests of a table as one *group*, with one record and one sync.
//!
//! A group starts as soon as the previous one has ended, so a single writer never waits for a timer.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use overlay_cluster::consensus::Attempt;
use overlay_cluster::tables::{Retention, TableVersion};
use overlay_columnar::ordered;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_membership::context::CONFIRMATION_TIMEOUT;
use overlay_storage::log::encode_record;
use overlay_transport::services::RejectedRows;
use tokio::time::Instant;

use super::{OPERATION, OpenLog, TableTask};
use crate::write::fence::Fence;
use crate::write::live::classify::{Classifier, Decision, SERIES_MAX};
use crate::write::live::commits;
use crate::write::live::key_index::{self, KeyIndex};
use crate::write::live::points::{FittedRows, is_keyed_by_time};
use crate::write::live::tail::Segment;
use crate::write::live::{CELLS_MAX, cell_count, check_last_change, convert};
use crate::write::queues::{QueuedWrite, Request, RowWrite, changed_meanwhile};
use crate::write::writer::JobSize;

/// The size of the requests at which a group is complete.
const GROUP_BYTES_MAX: usize = 4 << 20;
/// The number of values that take as long to classify as a request by itself.
const REQUEST_COST_CELLS: usize = 256;
/// The maximum number of series in the key indexes of all tables, at about 50 bytes each. A table that exceeds its
/// share starts a new index.
const INDEXED_SERIES_MAX: usize = 8 << 20;
/// The number of bytes of a segment for which the key index holds one key in each generation.
const BYTES_PER_RECENT_KEY: usize = 128;
/// The period to which [`SERIES_MAX`] applies.
const SERIES_PERIOD: Duration = Duration::from_secs(3600);
/// How long the start of the retention period is reused, because confirming the time takes a round trip.
const EXPIRY_LIFETIME: Duration = Duration::from_secs(60);

impl TableTask {
    /// Returns the writes at the head of the queue that fit in one record, and the request that follows them.
    pub(super) fn take_group(&mut self, first: QueuedWrite) -> (Vec<QueuedWrite>, Option<Request>) {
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
    pub(super) async fn write_group(&mut self, mut group: Vec<QueuedWrite>) {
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
}

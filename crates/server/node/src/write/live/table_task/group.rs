//! Commits the waiting requests of a table as one *group*, with one record and one sync.
//!
//! A group starts as soon as the previous one has ended, so a single writer never waits for a timer.

use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::consensus::{Attempt, WriteMode};
use overlay_cluster::tables::{ClosedLog, Retention, Stamp, TableVersion};
use overlay_cluster::tokens::AccessRole;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_membership::context::CONFIRMATION_TIMEOUT;
use overlay_storage::log::Changes;
use overlay_storage::points::{self, Points};
use tokio::time::Instant;

use super::{Authorized, OPERATION, OpenLog, TableTask};
use crate::air::write::privacy::review_live_rows;
use crate::replicas::logs::HORIZON_LEAD_S;
use crate::write::fence::Fence;
use crate::write::live::classify::{Access, Classifier, Decision, SERIES_MAX, upsert_fields};
use crate::write::live::commits;
use crate::write::live::deferral::partition_times;
use crate::write::live::gaps;
use crate::write::live::key_index::{KeyIndex, time_bounds};
use crate::write::live::lookup::WantedKeys;
use crate::write::live::points::is_keyed_by_time;
use crate::write::live::tail::{Segment, sorted_rows};
use crate::write::live::widening::widen_rows;
use crate::write::live::{CELLS_MAX, cell_count, check_last_change, invalid_rows};
use crate::write::maintenance::lost_partitions::replace_by_gaps;
use crate::write::queues::{QueuedWrite, Request, RowWrite, changed_meanwhile};
use crate::write::transaction::take_precautions;
use crate::write::writer::JobSize;

/// The size of the requests at which a group is complete.
const GROUP_BYTES_MAX: usize = 4 << 20;
/// The number of values that take as long to classify as a request by itself.
const REQUEST_COST_CELLS: usize = 256;
/// The maximum number of series in the key indexes of all tables, at about 20 bytes each. A table that exceeds its
/// share starts a new index.
const INDEXED_SERIES_MAX: usize = 8 << 20;
/// The period to which [`SERIES_MAX`] applies.
const SERIES_PERIOD: Duration = Duration::from_secs(3600);
/// How long the start of the retention period is reused, because confirming the time takes a round trip.
const EXPIRY_LIFETIME: Duration = Duration::from_secs(60);

/// The changes of a group and their record, or `None` if it changes nothing.
pub(super) type Record = Option<(Changes, Vec<u8>)>;

fn to_record(schema: &TableSchema, changes: Changes) -> Result<Record, overlay_storage::Error> {
    if changes.is_empty() {
        return Ok(None);
    }
    let bytes = changes.encode(schema)?;
    Ok(Some((changes, bytes)))
}

/// Returns the cost of classifying some requests, as a number of values.
pub(super) fn cost_cells(writes: &[(RowWrite, Access)]) -> usize {
    writes.iter().map(|(write, _)| REQUEST_COST_CELLS + cell_count(&write.rows)).sum()
}

pub(super) fn access((queued, role): &Authorized) -> Access {
    match &queued.write {
        RowWrite { upload_schema: Some(_), .. } => Access::Upload,
        _ if *role == AccessRole::Caretaker => Access::Insert,
        _ if *role < AccessRole::Write => Access::Append,
        RowWrite { last_change: Some(_), .. } => Access::Delayed,
        _ => Access::Overwrite,
    }
}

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
        let writes = group.iter().map(|request| (request.0.write.clone(), access(request))).collect();
        let decisions = match self.log_rows(writes).await {
            Ok(decisions) => decisions,
            Err(failure) => {
                // The index may have keys that the table lacks, and the copies may differ.
                self.stop_appending();
                return group.into_iter().for_each(|(queued, _)| queued.reply(Err(failure.clone())));
            }
        };
        for ((queued, _), Decision { outcome, failure, .. }) in group.into_iter().zip(decisions) {
            queued.reply(failure.map_or(Ok(outcome), Err));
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
            let has_old_count = index.series() >= SERIES_MAX / 2 && created_at.elapsed() >= SERIES_PERIOD;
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
                return self.flush_or_close().await;
            }
            self.flush_if_due();
        }
        Ok(())
    }

    /// Decides on the rows of a group, and makes their changes durable and visible.
    async fn log_rows(&mut self, writes: Vec<(RowWrite, Access)>) -> Result<Vec<Decision>, Failure> {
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
        let mut classifier = Classifier {
            schema: schema.clone(),
            expired_before_s: self.expiry.map(|(_, limit_s, _)| limit_s),
            teams_down: writer.node.membership.placement().teams_down(),
            time_ranges: segment.iter().flat_map(Segment::time_range_starts).collect(),
            catalog: Arc::clone(&catalog),
        };
        let (mut index, created_at) = self.index.take().unwrap_or_else(|| (KeyIndex::new(version), Instant::now()));
        let cells = cost_cells(&writes);
        let decide = move || {
            let decisions = writes.into_iter().map(|(write, access)| classifier.decide(&mut index, write, access));
            let decisions = decisions.collect::<Result<Vec<_>, _>>()?;
            if decisions.iter().any(Decision::has_late_rows) {
                return Ok((index, decisions, None));
            }
            let rows = Vec::from_iter(decisions.iter().map(|decision| decision.rows.rows.clone()));
            let changes = Changes::inserting(upsert_fields(&classifier.schema, &rows)?);
            Ok((index, decisions, Some(to_record(&classifier.schema, changes)?)))
        };
        let (index, decisions, record) =
            writer.run_job(self.billed_team.as_ref(), JobSize::Cells(cells), decide).await?;
        self.index = Some((index, created_at));
        let (decisions, record) = match record {
            Some(record) => (decisions, record),
            // This future is large, and most groups do not need it.
            None => {
                Box::pin(self.apply_to_stored(schema.clone(), version, &entry.closed_logs, decisions, cells)).await?
            }
        };
        let Some((changes, record)) = record else {
            // The rows may repeat a recovered record that the other side of a split has given up. The merge would drop
            // this side if it had only flushed, and opening a log counts as a write.
            let may_be_merged = writer.node.membership.write_mode() == WriteMode::Available;
            if may_be_merged && self.log.is_none() && decisions.iter().any(Decision::has_accepted_rows) {
                Box::pin(self.open_log(schema, Some(&entry.stamp))).await?;
            }
            return Ok(decisions);
        };
        self.withdraw_private_sites(&schema, &changes).await?;

        if self.log.is_none() {
            Box::pin(self.open_log(schema, Some(&entry.stamp))).await?;
        }
        if let Some((id, horizon_s)) = self.next_horizon(&changes) {
            // A flush that fails is logged and repeated, and need not fail this write.
            let _ = self.finish_background_flush().await;
            Box::pin(commits::move_horizon(&writer, &name, id, horizon_s)).await?;
            self.drop_flushed();
        }
        self.append(changes, record).await?;
        Ok(decisions)
    }

    /// Returns the id of the log and its new horizon, if `changes` pass the present one or that is needlessly far ahead.
    fn next_horizon(&self, changes: &Changes) -> Option<(u64, i64)> {
        let log = self.log.as_ref()?;
        let horizon_s = log.entry.horizon_s?;
        let mut newest_s = gaps::label(&log.schema, changes, None).record_s.max;
        for times in log.segments.iter().filter_map(|segment| segment.times_s) {
            newest_s = newest_s.max(times.max);
        }
        let now_s = (self.writer.node.membership.unix_ms() / 1000).cast_signed();
        let next_s = newest_s.max(now_s).saturating_add(HORIZON_LEAD_S);
        let must_move = newest_s > horizon_s || horizon_s > next_s.saturating_add(HORIZON_LEAD_S);
        must_move.then_some((log.entry.id, next_s))
    }

    /// Takes the sites that the written rows call private off their public lists.
    async fn withdraw_private_sites(&mut self, schema: &TableSchema, changes: &Changes) -> Result<(), Failure> {
        let table = &self.queue.table;
        for precautions in review_live_rows(&self.catalog(), table, schema, &changes.results()).map_err(invalid_rows)? {
            // The rows themselves hide the sites, and a device would not send them again.
            if let Err(error) = Box::pin(take_precautions(&self.writer, precautions)).await {
                tracing::warn!(%table, %error, "cannot take a private site off the public list");
            }
        }
        Ok(())
    }

    /// Opens a log for the table, whose last change must still be `base`. Without one, the table is created too.
    pub(super) async fn open_log(&mut self, schema: TableSchema, base: Option<&Stamp>) -> Result<(), Failure> {
        let id = self.writer.new_change_id()?.0;
        // Queries must find the tail as soon as the catalog lists the log.
        self.tails.publish(id, Vec::new());
        let entry = match base {
            Some(base) => commits::open_log(&self.writer, &self.queue.table, id, base).await,
            None => commits::create_table(&self.writer, &self.queue.table, &schema, id).await,
        };
        let entry = entry.inspect_err(|_| self.tails.remove(id))?;
        self.log = Some(OpenLog {
            entry,
            schema,
            segments: Vec::new(),
            current: Some(0),
            last_write_at: Instant::now(),
            recovered: None,
        });
        Ok(())
    }

    /// Looks up the keys of a group's late rows, and applies the group to the rows that have them.
    ///
    /// `schema` is that of the group's rows. In a trial, it has more or wider columns than `version`.
    pub(super) async fn apply_to_stored(
        &self,
        schema: TableSchema,
        version: &TableVersion,
        closed_logs: &[ClosedLog],
        mut decisions: Vec<Decision>,
        cells: usize,
    ) -> Result<(Vec<Decision>, Record), Failure> {
        let writer = &self.writer;
        let team = self.billed_team.as_ref();
        let stored_schema = version.schema.clone();
        let needs_conversion = schema != stored_schema;
        for times in closed_logs.iter().filter_map(|closed| closed.deferred_s) {
            let message = format!("table {:?} has updates that wait for an unavailable partition", self.queue.table);
            let failure = writer.node.fail(Reason::ReplicaUnavailable, message);
            for decision in &mut decisions {
                decision.fail_within(&schema, times, &failure).map_err(invalid_rows)?;
            }
        }
        let mut late = Vec::new();
        for decision in decisions.iter().filter(|decision| decision.has_late_rows()) {
            late.push(decision.rows.select(&decision.is_late).map_err(invalid_rows)?.rows);
        }
        let size = JobSize::Cells(late.iter().map(cell_count).sum());
        let table = stored_schema.clone();
        let keys_of = if needs_conversion { WantedKeys::narrowed } else { WantedKeys::new };
        let wanted = Arc::new(writer.run_job(team, size, move || Ok(keys_of(&table, &late)?)).await?);

        let mut stored = Vec::new();
        for partition in &version.partitions {
            let positions = wanted.within(time_bounds(&stored_schema, partition.metadata.stats.as_ref()));
            if positions.is_empty() {
                continue;
            }
            match self.loader.load(partition.metadata.id, &stored_schema, team).await {
                Ok(partition) => {
                    let size = JobSize::Cells(positions.len() * REQUEST_COST_CELLS);
                    let wanted = Arc::clone(&wanted);
                    let find = move || Ok(wanted.find_in_partition(&partition, &positions)?);
                    stored.extend(writer.run_job(team, size, find).await?);
                }
                Err(failure) => {
                    let times = partition_times(&stored_schema, partition);
                    if replace_by_gaps(writer, &self.queue.table, &[times]).await? {
                        return Err(changed_meanwhile(&self.queue.table));
                    }
                    for decision in &mut decisions {
                        decision.fail_within(&schema, times, &failure).map_err(invalid_rows)?;
                    }
                }
            }
        }

        // A flush may already have put some of these into `version`. They are still the newest state of their keys.
        let runs = sorted_rows(self.log.as_ref().map_or(&[][..], |log| log.segments.as_slice()));
        let apply = move || {
            for run in &runs {
                stored.extend(wanted.find_in_run(run)?);
            }
            if needs_conversion {
                for rows in &mut stored {
                    *rows = widen_rows(rows, &stored_schema, &schema)?;
                }
            }
            let to_points = |it: &Decision| Points { rows: it.rows.rows.clone(), rule: it.conflict_rule() };
            let (changes, conflicts) =
                points::apply(&schema, &stored, &Vec::from_iter(decisions.iter().map(to_points)))?;
            for (decision, is_conflict) in decisions.iter_mut().zip(&conflicts) {
                decision.reject_conflicts(is_conflict);
            }
            Ok((decisions, to_record(&schema, changes)?))
        };
        writer.run_job(team, JobSize::Cells(cells), apply).await
    }

    /// Appends a record to all copies of the log, and then publishes its changes.
    async fn append(&mut self, changes: Changes, record: Vec<u8>) -> Result<(), Failure> {
        let writer = &self.writer;
        let Some((number, log)) = self.log.as_mut().and_then(|log| Some((log.current?, log))) else {
            return Err(changed_meanwhile(&self.queue.table));
        };
        let mut segment = log.current_segment().cloned().unwrap_or_else(|| Segment::new(number));
        let label = gaps::label(&log.schema, &changes, segment.times_s);
        let record = label.prepend_to(&record, segment.bytes);
        segment.times_s = Some(label.segment_s);
        segment.bytes += record.len();
        let cells = segment.cells_to_add(&changes);
        let schema = log.schema.clone();
        let tails = Arc::clone(&self.tails);
        let add = move || Ok(tails.add(&mut segment, &schema, &changes).map(|()| segment)?);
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
}

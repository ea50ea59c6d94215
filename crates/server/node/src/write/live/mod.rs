//! Small writes: a queue, a replicated log and a queryable tail for each table. `docs/design/live_data.md` explains the
//! design.
//!
//! This module is the entrance. It passes rows to the Leader, repeats them across a failover, and queues them there.
//! The rows come from [`super::entry`]: line protocol, the messages of devices, and small uploads. The Leader then:
//!
//! 1. Takes all waiting requests of a table as one group, and fits the columns to its rows.
//! 2. Finds the stored rows that have the same keys, and applies the group to them ([`overlay_storage::points`]).
//! 3. Appends the changes to the log (`crate::replicas::logs`) and to the tail.
//! 4. Later flushes the tail to partitions, in a transaction like that of an import.
//!
//! The modules are:
//!
//! - `table_task` serves one queue: its modules commit groups, change columns, and flush and recover the log.
//! - `points` fits rows without a schema to a table, and `classify` decides which of them are accepted.
//! - `screening` keeps rejected rows from changing the columns.
//! - `precision` rounds the times of points to microseconds.
//! - `targets` finds the column of each tag and field, and `widening` the types that their values need.
//! - `key_index` recognises the keys that a table does not have yet, and `lookup` finds the rows with the others.
//! - `tail` holds the logged rows in memory, and adds them to the snapshots of queries. `tiers` merges its runs.
//! - `patches` gives queries copies of the partitions whose rows the tail has updated.
//! - `returned_rows` merges the rows of a copy that was unreachable when its log was closed.
//! - `commits` makes the changes of the catalog, and `deferral` sets aside the updates that it cannot flush.
//! - `gaps` shows missing logs to queries, and `damage` repairs and reports damaged files.
//! - `refusals` reports the tables that keep refusing rows.
//!
//! Invariant: every key of a table is in one partition or in one run of its tail, so queries never merge rows.

mod classify;
mod commits;
mod damage;
mod deferral;
pub(crate) mod gaps;
mod key_index;
pub(crate) mod lookup;
mod patches;
mod points;
mod precision;
mod refusals;
mod returned_rows;
pub(crate) mod screening;
mod table_task;
pub(crate) mod tail;
pub(crate) mod targets;
mod tiers;
mod widening;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use overlay_cluster::consensus::Attempt;
use overlay_cluster::tables::{TableCatalog, TableEntry};
use overlay_cluster::tokens::AccessRole;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::lengths::to_u32;
use overlay_core::moment::Moment;
use overlay_membership::AGREEMENT_TIMEOUT;
use overlay_runtime::change_signal::ChangeSignal;
use overlay_runtime::periodic;
use overlay_storage::log::{decode_records, encode_record};
use overlay_transport::principal::Principal;
pub use overlay_transport::services::RejectedRows;
use overlay_transport::services::{ForwardedRows, RowOutcome};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::lookup::PartitionLoader;
use self::precision::RecentPoints;
use self::refusals::Attempts;
use self::table_task::TableTask;
pub use self::tail::TailMetrics;
use self::tail::Tails;
use super::maintenance::reconciler::Reconciler;
use super::queues::{Queue, RowWrite};
use super::writer::TableWriter;

/// The maximum number of values in a request or a group, counting nulls. It keeps a record within one message.
pub(crate) const CELLS_MAX: usize = 1 << 19;
/// How long a write is repeated: enough for a failover and the recovery of its log.
const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The interval at which logs are checked for work.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which this node's copies of logs are checked while the catalog is unchanged. A delayed call can still
/// create a copy or a segment then.
const IDLE_DELETION_INTERVAL: Duration = Duration::from_secs(30);

/// Serves small writes on every node.
pub struct LiveTables {
    writer: Arc<TableWriter>,
    reconciler: Arc<Reconciler>,
    tails: Arc<Tails>,
    loader: Arc<PartitionLoader>,
    /// Wakes the tasks of idle tables after a change of the catalog, the Leader, or the nodes that can take a log.
    cluster_changed: ChangeSignal,
    recent_points: RecentPoints,
    attempts: Attempts,
}

/// The state of this node when it received a request. It reveals a pause or a change that has happened since.
#[derive(Clone)]
pub struct Arrival {
    pub(crate) attempt: Attempt,
    is_leader: bool,
    pauses: u64,
    at: Moment,
    catalog: Arc<TableCatalog>,
}

impl LiveTables {
    pub(crate) fn new(loader: Arc<PartitionLoader>, reconciler: Arc<Reconciler>, tails: Arc<Tails>) -> LiveTables {
        LiveTables {
            writer: Arc::clone(&loader.writer),
            reconciler,
            tails,
            loader,
            cluster_changed: ChangeSignal::default(),
            recent_points: RecentPoints::default(),
            attempts: Attempts::default(),
        }
    }

    /// Describes a request that arrives now.
    pub(crate) fn arrival(&self) -> Arrival {
        let membership = &self.writer.node.membership;
        let at = self.writer.node.now();
        let start = membership.begin_attempt();
        let catalog = membership.catalog().current();
        Arrival { attempt: start.attempt, is_leader: start.is_leader, pauses: start.pauses, at, catalog }
    }

    /// Adds points to a table, which is created or extended as necessary. Returns when they are durable, with the rows
    /// that were rejected instead. Rows with one key merge their fields.
    ///
    /// The first column of `rows` is the time in nanoseconds. Dictionary columns are tags, and the others are fields. A
    /// name may occur with several types. Without an `arrival`, the rows arrive now. `was_uncertain` is whether an
    /// earlier attempt may have stored them.
    ///
    /// # Errors
    /// After any error, some of the rows may have been stored. Repeating them is safe.
    pub async fn write_points(
        &self,
        table: &str,
        rows: RecordBatch,
        caller: &Principal,
        arrival: Option<&Arrival>,
        was_uncertain: bool,
    ) -> Result<Vec<RejectedRows>, Failure> {
        caller.check_table(table)?;
        let rows = self.in_microseconds(table, rows);
        let mut slice_rows = (CELLS_MAX / (self.column_count(table) + rows.num_columns())).max(1);
        let mut rejected = Vec::new();
        let mut start = 0;
        while start < rows.num_rows() {
            let slice = match slice_rows.min(rows.num_rows() - start) {
                all if all == rows.num_rows() => rows.clone(),
                length => rows.slice(start, length),
            };
            let arrival = arrival.cloned().unwrap_or_else(|| self.arrival());
            let mut is_uncertain = was_uncertain;
            let outcome = self.write(to_write(table, slice, caller), &arrival, &mut is_uncertain).await?;
            // The table has gained columns. The first request of a group is never declined for a single row.
            if outcome.is_declined {
                slice_rows = slice_rows.min(rows.num_rows() - start).div_ceil(2);
                continue;
            }
            for mut part in outcome.rejected {
                part.rows.iter_mut().for_each(|row| *row = row.saturating_add(to_u32(start)));
                rejected.push(part);
            }
            start += slice_rows;
        }
        Ok(rejected)
    }

    /// Makes one attempt to write the points of several requests. `token_hashes` lists their tokens, which have the
    /// team, the role and the tables of `caller`. `arrival` is that of the oldest.
    ///
    /// Declines the points unless each request would have the same effect by itself. An error may concern only one of
    /// the requests, so each must then be repeated with [`LiveTables::write_points`].
    pub(crate) async fn write_combined(
        &self,
        table: &str,
        rows: RecordBatch,
        caller: &Principal,
        token_hashes: &[String],
        arrival: &Arrival,
    ) -> Result<RowOutcome, Failure> {
        let catalog = self.writer.current_catalog();
        let Some(version) = catalog.current_version(table) else { return Ok(RowOutcome::DECLINED) };
        let rows = self.in_microseconds(table, rows);
        // One stored key rejects all of a caretaker's points.
        if caller.role() == AccessRole::Caretaker {
            return Ok(RowOutcome::DECLINED);
        }
        let may_overwrite = caller.role() >= AccessRole::Write;
        if !caller.may_use(table) || !classify::can_combine(&version.schema, &rows, may_overwrite) {
            return Ok(RowOutcome::DECLINED);
        }
        let write = RowWrite { token_hashes: token_hashes.to_vec(), ..to_write(table, rows, caller) };
        self.write_once(write, arrival.attempt.clone(), arrival.is_leader).await
    }

    /// Rounds the times of points, unless their table needs nanoseconds.
    fn in_microseconds(&self, table: &str, points: RecordBatch) -> RecordBatch {
        let catalog = self.writer.current_catalog();
        let schema = catalog.current_version(table).map(|version| &version.schema);
        self.recent_points.in_microseconds(table, schema, points)
    }

    /// Updates the problems of the tables that keep refusing rows.
    pub(crate) fn report_refusals(&self) {
        self.attempts.report(self.writer.node.problems(), Instant::now());
    }

    /// Returns the size and the age of the rows that this node has yet to flush.
    pub fn metrics(&self) -> TailMetrics {
        self.tails.metrics()
    }

    /// Writes through the Leader, and repeats that after a transient failure. Sets `is_uncertain` if an attempt failed
    /// and may have taken effect nonetheless. If it is set already, the first attempt is a repetition too.
    pub(crate) async fn write(
        &self,
        mut write: RowWrite,
        arrival: &Arrival,
        is_uncertain: &mut bool,
    ) -> Result<RowOutcome, Failure> {
        let membership = &self.writer.node.membership;
        let started = Instant::now();
        let mut attempt = arrival.attempt.clone();
        let mut is_leader = arrival.is_leader;
        // Only the success of a later term shows that the Leader will no longer execute an abandoned attempt.
        let mut is_repeated = *is_uncertain;
        let failure = loop {
            if is_repeated {
                tokio::time::sleep(RETRY_PAUSE).await;
                let start = membership.begin_attempt();
                attempt = start.attempt;
                is_leader = start.is_leader;
                // During a pause, the client may have repeated the rows at another node, and deleted them since. That
                // changes the table. The Leader checks it too, because this node may not have caught up yet.
                let is_in_doubt = start.pauses > arrival.pauses
                    && !(arrival.is_leader && Box::pin(self.has_led_since(arrival.at)).await);
                write.last_change = is_in_doubt.then_some(last_change_of(&arrival.catalog, &write.table));
                if let Err(failure) = check_last_change(&self.writer, &write) {
                    break failure;
                }
            }
            let outcome = self.write_once(write.clone(), attempt.clone(), is_leader).await;
            let Err(failure) = outcome else { return outcome };
            *is_uncertain |= may_take_effect(&failure);
            if !is_transient(&failure) || started.elapsed() >= RETRY_TIME || self.writer.node.is_shutting_down() {
                break failure;
            }
            is_repeated = true;
        };
        Err(if *is_uncertain { uncertain(failure) } else { failure })
    }

    async fn write_once(&self, write: RowWrite, attempt: Attempt, is_leader: bool) -> Result<RowOutcome, Failure> {
        let table = write.table.clone();
        self.attempts.begin(&table, Instant::now());
        let outcome = if is_leader {
            self.writer.queues.write(write, attempt).await
        } else {
            // This future is large, and every request would otherwise copy it several times.
            Box::pin(self.forward(write, attempt)).await
        };
        if outcome.as_ref().err().is_none_or(is_senders_fault) {
            self.attempts.end(&table);
        }
        outcome
    }

    /// Catches up after a pause, and returns whether no other node has replaced this one as the Leader since `since`.
    async fn has_led_since(&self, since: Moment) -> bool {
        let membership = &self.writer.node.membership;
        membership.wait_until_synchronized(AGREEMENT_TIMEOUT).await.is_ok()
            && membership.is_leader()
            && membership.check_led_since(since).is_ok()
    }

    /// Passes one attempt to the Leader, and abandons it if its outcome is unknown.
    async fn forward(&self, write: RowWrite, attempt: Attempt) -> Result<RowOutcome, Failure> {
        let RowWrite { table, rows, upload_schema, token_hashes, billed_team, last_change } = write;
        let membership = &self.writer.node.membership;
        let leader = membership.leader().id;
        let path = self.writer.logs.path_to(&leader)?;
        let record = encode_record(&rows).map_err(invalid_rows)?.into();
        let term = attempt.term;
        let request = ForwardedRows {
            path: path.clone(),
            table,
            record,
            upload_schema,
            token_hashes,
            billed_team,
            term,
            last_change,
        };
        let outcome = tokio::select! {
            biased;
            outcome = self.serve_forwarded(request) => outcome,
            failure = self.writer.node.wait_until_broken(&path) => Err(failure),
        };
        let Err(failure) = &outcome else { return outcome };
        if may_take_effect(failure) {
            membership.abandon_attempt(&attempt);
        }
        if failure.reason.is_none() {
            // The connection has failed. An early heartbeat starts the failover up to a second sooner.
            membership.link_notifier(&leader).notify_one();
        }
        outcome
    }

    /// Queues the rows that another node has received, or relays them towards the Leader.
    pub(crate) async fn serve_forwarded(&self, request: ForwardedRows) -> Result<RowOutcome, Failure> {
        if let Some(link) = self.writer.logs.next_link(&request.path)? {
            return link.write_rows(request, RETRY_TIME).await;
        }
        let ForwardedRows { path, table, record, upload_schema, token_hashes, billed_team, term, last_change } =
            request;
        // A path is never empty.
        let attempt = Attempt { sender: path.nodes()[0].clone(), term };
        let rows = decode_records(&record).batches.pop();
        let rows = rows.ok_or_else(|| self.writer.node.fail(Reason::Corrupt, "the forwarded rows are corrupt"))?;
        let write = RowWrite { table, rows, upload_schema, token_hashes, billed_team, last_change };
        self.writer.queues.write(write, attempt).await
    }

    /// Runs the task of each queue, has the logs of earlier Leaders recovered, and deletes flushed logs, until the node
    /// stops.
    pub(crate) async fn run(self: Arc<Self>, mut new_queues: UnboundedReceiver<Queue>) -> Infallible {
        let membership = &self.writer.node.membership;
        let mut tasks = JoinSet::new();
        // Whether a table may have a log to serve, and no task.
        let may_lack_task = AtomicBool::new(true);
        let serve = async {
            loop {
                tokio::select! {
                    biased;
                    Some(ended) = tasks.join_next() => {
                        propagate_panic(ended).unwrap_or_default();
                        may_lack_task.store(true, Ordering::Relaxed);
                    }
                    Some(queue) = new_queues.recv() => {
                        tasks.spawn(TableTask::new(&self, queue).run());
                    }
                    else => std::future::pending().await,
                }
            }
        };
        let maintain = async {
            let mut checks = periodic(CHECK_INTERVAL);
            let mut unlisted_since = Default::default();
            let mut next_deletion_at = Instant::now();
            let mut last_catalog = membership.catalog().current();
            let mut last_roles = None;
            loop {
                checks.tick().await;
                let catalog = membership.catalog().current();
                let placement = membership.placement();
                let roles = membership.is_leader().then(|| (placement.log_candidates(), placement.log_nodes()));
                if !Arc::ptr_eq(&catalog, &last_catalog) || roles != last_roles {
                    last_catalog = Arc::clone(&catalog);
                    last_roles = roles;
                    self.cluster_changed.notify();
                    may_lack_task.store(true, Ordering::Relaxed);
                    next_deletion_at = Instant::now();
                }
                if membership.is_leader() && membership.is_synchronized() && may_lack_task.load(Ordering::Relaxed) {
                    // An unread copy can become reachable at any time.
                    let has_unread_copies = catalog
                        .iter()
                        .flat_map(|(_, entries)| entries)
                        .any(|entry| entry.closed_logs.iter().any(|closed| !closed.log.nodes.is_empty()));
                    may_lack_task.store(has_unread_copies, Ordering::Relaxed);
                    let with_log =
                        catalog.iter().filter(|(_, entries)| entries.iter().any(|entry| self.has_log_to_serve(entry)));
                    with_log.for_each(|(name, _)| self.writer.queues.start(name));
                }
                self.loader.drop_idle();
                if Instant::now() >= next_deletion_at && self.writer.logs.delete_flushed(&mut unlisted_since).await {
                    next_deletion_at = Instant::now() + IDLE_DELETION_INTERVAL;
                }
            }
        };
        tokio::select! {
            biased;
            never = serve => never,
            never = maintain => never,
            never = damage::watch(&self.loader, &self.tails) => never,
            never = self.writer.logs.run_checkpoints() => never,
        }
    }

    /// Returns whether a table has an open log, or a closed one with a copy that can be read now.
    fn has_log_to_serve(&self, entry: &TableEntry) -> bool {
        let mut unread = entry.closed_logs.iter().flat_map(|closed| &closed.log.nodes);
        entry.log.is_some() || unread.any(|node| self.writer.logs.can_reach(node))
    }

    fn column_count(&self, table: &str) -> usize {
        let catalog = self.writer.current_catalog();
        catalog.current_version(table).map_or(0, |version| version.schema.columns.len())
    }
}

fn to_write(table: &str, points: RecordBatch, caller: &Principal) -> RowWrite {
    RowWrite {
        table: table.to_owned(),
        rows: points,
        upload_schema: None,
        token_hashes: Vec::from_iter(caller.token().map(|token| token.hash.clone())),
        billed_team: caller.billed_team(None),
        last_change: None,
    }
}

/// Returns the counter of a table's last change, or 0 if it has none.
fn last_change_of(catalog: &TableCatalog, table: &str) -> u64 {
    catalog.entries(table).iter().map(|entry| entry.stamp.counter).max().unwrap_or(0)
}

/// Fails if the table has changed since [`RowWrite::last_change`].
fn check_last_change(writer: &TableWriter, write: &RowWrite) -> Result<(), Failure> {
    let Some(counter) = write.last_change else { return Ok(()) };
    if counter == last_change_of(&writer.current_catalog(), &write.table) {
        return Ok(());
    }
    let message =
        format!("table {:?} changed while the node that received the write was paused; repeat it", write.table);
    Err(writer.node.fail(Reason::NotSynchronized, message))
}

/// Returns whether a write has failed because of its rows or its token.
fn is_senders_fault(failure: &Failure) -> bool {
    matches!(failure.kind, FailureKind::InvalidArgument | FailureKind::Unauthenticated | FailureKind::PermissionDenied)
        || failure.reason == Some(Reason::CatalogLimit)
}

/// Returns whether another attempt may succeed without the help of an operator.
fn is_transient(failure: &Failure) -> bool {
    use Reason::{NoLink, NotSynchronized, NotTheLeader, OutcomeUnknown, ReplicaUnavailable, ShuttingDown};
    match failure.reason {
        // A relay reports the failure of its connection as unlisted.
        None | Some(Reason::Unlisted) => failure.kind != FailureKind::InvalidArgument,
        Some(reason) => {
            [NotTheLeader, NotSynchronized, OutcomeUnknown, ReplicaUnavailable, NoLink, ShuttingDown].contains(&reason)
        }
    }
}

/// Returns whether the Leader may have executed an attempt that failed, or may still receive it.
pub(crate) fn may_take_effect(failure: &Failure) -> bool {
    failure.reason.is_none_or(|reason| [Reason::OutcomeUnknown, Reason::Timeout, Reason::Unlisted].contains(&reason))
}

/// Converts the failure of a retry, after an earlier attempt that may have taken effect.
pub(crate) fn uncertain(failure: Failure) -> Failure {
    if failure.reason == Some(Reason::OutcomeUnknown) {
        return failure;
    }
    let message = format!("the write was interrupted and may have taken effect; retrying failed: {failure}");
    Failure::new(Reason::OutcomeUnknown, message)
}

/// Returns the output of a task, or `None` if it was aborted.
fn propagate_panic<T>(ended: Result<T, tokio::task::JoinError>) -> Option<T> {
    ended.map_err(|error| error.try_into_panic().map(std::panic::resume_unwind)).ok()
}

/// Like Arrow's `cast`, which copies the metadata of an array even if it has the type already.
fn convert(values: &ArrayRef, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    if values.data_type() == data_type { Ok(Arc::clone(values)) } else { cast(values, data_type) }
}

fn invalid_rows(error: ArrowError) -> Failure {
    Failure::new(Reason::InvalidRows, error.to_string())
}

fn cell_count(rows: &RecordBatch) -> usize {
    rows.num_rows() * rows.num_columns()
}

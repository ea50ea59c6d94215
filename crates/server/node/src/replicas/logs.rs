//! Writes and reads the copies of logs, over the links of the overlay network.
//!
//! A record is acknowledged only when every copy has synced it. Any intact copy therefore suffices for recovery, and
//! sealing one ends the earlier Leader's writes. Copies never diverge, because a log is closed after its first failure.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use bytes::Bytes;
use futures::future::join_all;
use overlay_cluster::consensus::WriteMode;
use overlay_cluster::routing::path::{Path, shortest};
use overlay_cluster::tables::{ClosedLog, EARLIEST_LOST_S, LogPosition, TableLog};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::stats::Bounds;
use overlay_membership::context::NodeContext;
use overlay_rpc::peer_link::{PeerLink, PeerLinks};
use overlay_runtime::environment::Threads;
use overlay_runtime::periodic;
use overlay_storage::log::{Append, LogStore, SyncedLengths, decode_segment};
use overlay_transport::services::{LogCall, LogOperation, LogReply};
use tokio::time::Instant;

use super::shared_appends::SharedAppends;
use super::uploads::to_failure;

/// The size in which a segment is fetched.
const FRAGMENT_BYTES: u64 = 1 << 20;
/// The timeout of one call: the largest record on a slow link. A call to a node that has failed ends sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an empty copy is kept if the catalog never lists its log.
const UNLISTED_RETENTION: Duration = Duration::from_secs(3600);
/// The interval at which segments are synced whose records have shared a sync.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// How far the horizon of a log is set ahead of the clock and of its rows. Moving it costs a change of the catalog.
pub(crate) const HORIZON_LEAD_S: i64 = 86_400;
/// A clock that is further ahead of a table's last change says nothing about the rows in its log.
const OUTAGE_S_MAX: i64 = 31 * 86_400;

/// Serves this node's copies, and calls the nodes that have the others.
pub struct LogReplicas {
    pub node: Arc<NodeContext>,
    pub links: Arc<PeerLinks>,
    pub store: Arc<LogStore>,
    pub threads: Threads,
    pub appends: Arc<SharedAppends>,
}

/// The unflushed content of some copies of a log.
#[derive(Default)]
pub struct LogContent {
    /// The rows of each record, and the position at which it ends. Damaged copies may contribute the same rows twice.
    pub records: Vec<(LogPosition, RecordBatch)>,
    /// The end of the records, if one of the copies is intact.
    pub end: Option<LogPosition>,
    /// The nodes that have responded, even if their copy is damaged or missing.
    pub nodes: Vec<NodeId>,
    /// The Unix times in seconds of the rows that the damaged copies lack, unless an unread copy leaves them open.
    pub lost_s: Option<Bounds<i64>>,
}

impl LogContent {
    /// Returns the state of `log` once it is closed with these records.
    pub fn closing(&self, log: &TableLog) -> ClosedLog {
        ClosedLog { lost_s: self.lost_s, ..ClosedLog::unread(log) }.after_reading(&self.nodes, self.end)
    }

    /// Returns the position at which the last record ends.
    pub fn last_position(&self) -> Option<LogPosition> {
        self.records.iter().map(|(end, _)| *end).max()
    }
}

impl LogReplicas {
    /// Creates an empty copy on each of the log's nodes.
    pub(crate) async fn create(&self, table: &str, log: &TableLog) -> Result<(), Failure> {
        let description = serde_json::to_vec(&(table, log)).expect("a log has only plain values");
        self.call_all(log, 0, LogOperation::Create(description.into())).await
    }

    /// Appends a record to all copies. After a failure, some of them may have it.
    pub(crate) async fn append(&self, log: &TableLog, segment: u64, record: Bytes) -> Result<(), Failure> {
        self.call_all(log, segment, LogOperation::Append(record)).await
    }

    async fn call_all(&self, log: &TableLog, segment: u64, operation: LogOperation) -> Result<(), Failure> {
        let calls = log.nodes.iter().map(|node| self.call(node, log.id, segment, operation.clone()));
        join_all(calls).await.into_iter().try_for_each(|outcome| outcome.map(drop))
    }

    /// Seals the copies of a log that can be reached. Returns the unflushed records of the longest intact one, and
    /// those of damaged ones that go beyond it.
    pub(crate) async fn read(&self, table: &str, log: &TableLog) -> LogContent {
        let mut content = LogContent::default();
        let mut salvaged = Vec::new();
        for node in &log.nodes {
            let copy = match self.read_copy(node, log).await {
                Ok(copy) => copy,
                Err(error) => {
                    tracing::info!(table, %node, %error, "cannot read a copy of the log");
                    continue;
                }
            };
            content.nodes.push(node.clone());
            if copy.end.is_none() {
                tracing::warn!(table, %node, records = copy.records.len(), "a copy of the log is damaged or missing");
                salvaged.extend(copy.records);
                content.lost_s = content.lost_s.or(copy.lost_s);
            } else if copy.end > content.end {
                // A directory that was restored from a backup looks intact, but has only a prefix.
                content.records = copy.records;
                content.end = copy.end;
            }
        }
        salvaged.retain(|(end, _)| Some(*end) > content.end);
        // A later record may update the rows of an earlier one.
        salvaged.sort_by_key(|(end, _)| *end);
        content.records.extend(salvaged);
        if content.end.is_some() {
            content.end = content.end.max(content.last_position());
        } else if content.lost_s.is_none() && self.node.membership.topology().members.len() == 1 {
            let max = log.horizon_s.unwrap_or_else(|| self.estimate_horizon_s(table));
            content.lost_s = Some(Bounds { min: EARLIEST_LOST_S, max });
        }
        content
    }

    /// Returns whether a reachable copy of a missing log may have rows that have not been added.
    pub(crate) async fn may_have_unread_rows(&self, table: &str, gap: &ClosedLog) -> bool {
        let content = self.read(table, &gap.log).await;
        let mut others = gap.log.nodes.iter().filter(|node| *node != self.node.me());
        let has_failed = others.any(|node| self.can_reach(node) && !content.nodes.contains(node));
        // The times of a loss are known only from reading the damaged copy.
        has_failed || content.end.is_some() || (gap.lost_s.is_none() && !content.records.is_empty())
    }

    /// Returns the records of a closed log up to `end`, from this node's copy or else from that of any member.
    pub(crate) async fn read_closed(&self, log: &TableLog, end: LogPosition) -> Result<Vec<RecordBatch>, Failure> {
        let whole = TableLog { first_segment: 0, ..log.clone() };
        let mut records = self.read_copy(self.node.me(), &whole).await?.records;
        // Another copy may have a last record that this node has ignored, so even an empty one is preferred.
        if self.store.get(log.id).is_none() {
            // A closed log no longer names the nodes whose copies have been read.
            let topology = self.node.membership.topology();
            for node in topology.members.keys() {
                match self.read_copy(node, &whole).await {
                    Ok(copy) => records = copy.records,
                    Err(error) => tracing::info!(%node, %error, "cannot read a copy of a closed log"),
                }
                if !records.is_empty() {
                    break;
                }
            }
        }
        Ok(records.into_iter().filter(|(position, _)| *position <= end).map(|(_, rows)| rows).collect())
    }

    /// Estimates the horizon of a log of release 0.2.0, which stored none. The clock may be wrong after a power loss.
    fn estimate_horizon_s(&self, table: &str) -> i64 {
        let membership = &self.node.membership;
        let changed_ms = membership.catalog().current().entry(table).map_or(0, |entry| entry.changed_at);
        let changed_s = (changed_ms / 1000).cast_signed();
        let now_s = (membership.unix_ms() / 1000).cast_signed();
        let latest_s = if now_s - changed_s > OUTAGE_S_MAX { changed_s } else { now_s.max(changed_s) };
        latest_s + HORIZON_LEAD_S
    }

    async fn read_copy(&self, node: &NodeId, log: &TableLog) -> Result<LogContent, Failure> {
        let mut content = LogContent::default();
        let mut has_unknown_loss = false;
        let mut lost = Vec::new();
        let mut is_torn = false;
        let mut ends = BTreeMap::new();
        let sealed = self.call(node, log.id, 0, LogOperation::Seal).await?;
        let synced = SyncedLengths::decode(&sealed.data);
        let unflushed = sealed.segments.into_iter().filter(|number| *number >= log.first_segment);
        for (number, expected) in unflushed.zip(log.first_segment..) {
            let mut bytes = Vec::new();
            loop {
                let fragment =
                    self.call(node, log.id, number, LogOperation::Read { offset: bytes.len() as u64 }).await?;
                if fragment.data.is_empty() {
                    break;
                }
                bytes.extend_from_slice(&fragment.data);
            }
            let synced_bytes = synced.unwrap_or_default().of_segment(number);
            let records = self.threads.run_blocking(move || decode_segment(&bytes, synced_bytes)).await;
            let records = records.map_err(|error| self.node.fail(Reason::Panic, error.to_string()))?;
            // Only the last segment can be torn.
            has_unknown_loss |= (records.is_damaged && records.lost_s.is_none()) || is_torn || number != expected;
            lost.extend(records.lost_s);
            is_torn = records.is_torn;
            // A segment that is too short counts as damaged, which leaves only the missing ones to be found.
            ends.insert(number, synced_bytes);
            content.records.extend(records.ends.into_iter().map(|end| (number, end)).zip(records.batches));
        }
        if has_unknown_loss || !synced.is_some_and(|synced| synced.are_reached(log.first_segment, &ends)) {
            return Ok(content);
        }
        content.lost_s = lost.into_iter().reduce(Bounds::hull);
        if content.lost_s.is_none() {
            content.end = Some(content.last_position().unwrap_or((log.first_segment, 0)));
        }
        Ok(content)
    }

    /// Returns whether all other members have a copy of a log, so that no side of a split lacks its rows.
    pub(crate) fn is_on_all_others(&self, log: &TableLog) -> bool {
        self.node.membership.topology().members.keys().all(|node| node == self.node.me() || log.nodes.contains(node))
    }

    /// Returns whether a call to `node` may succeed.
    pub(crate) fn can_reach(&self, node: &NodeId) -> bool {
        node == self.node.me()
            || self.node.membership.with_announcements(|announcements| announcements.is_reachable(node))
    }

    async fn call(&self, node: &NodeId, log: u64, segment: u64, operation: LogOperation) -> Result<LogReply, Failure> {
        let path = self.path_to(node)?;
        let call = self.serve(LogCall { path: path.clone(), log, segment, operation });
        // Abandoning a local call would not stop it.
        if node == self.node.me() {
            return call.await;
        }
        let outcome = tokio::select! {
            biased;
            outcome = call => outcome,
            failure = self.node.wait_until_broken(&path) => Err(failure),
        };
        outcome.map_err(|failure| {
            self.node.fail(Reason::ReplicaUnavailable, format!("the copy on {node} failed ({})", failure.message))
        })
    }

    /// Applies a call to this node's copy, or relays it.
    pub(crate) async fn serve(&self, call: LogCall) -> Result<LogReply, Failure> {
        if let Some(link) = self.next_link(&call.path)? {
            return link.call_log(call, CALL_TIMEOUT).await;
        }
        let _write = self.node.membership.state_dir().disk().begin_write();
        let LogCall { path: _, log, segment, operation } = call;
        let unusable = || self.node.fail(Reason::ReplicaUnavailable, format!("{} has no usable copy", self.node.me()));
        if let LogOperation::Append(record) = operation {
            let outcome = self.appends.append(&self.store, self.threads, Append { log, segment, record }).await;
            let outcome = outcome.ok_or_else(|| self.node.fail(Reason::ShuttingDown, "the append was interrupted"))?;
            let is_appended = outcome.map_err(|error| self.disk_failure(error))?;
            return is_appended.then(LogReply::default).ok_or_else(unusable);
        }
        let store = Arc::clone(&self.store);
        let is_write = matches!(operation, LogOperation::Create(_));
        let apply = move || -> Result<Option<LogReply>, overlay_storage::Error> {
            let mut reply = LogReply::default();
            match (operation, store.get(log)) {
                (LogOperation::Create(description), _) => store.create(log, &description)?,
                (LogOperation::Seal, Some(copy)) => {
                    reply.segments = copy.seal();
                    store.repair(log)?;
                    reply.data = copy.synced_lengths()?.into();
                }
                (LogOperation::Read { offset }, Some(copy)) => {
                    reply.data = copy.read(segment, offset, FRAGMENT_BYTES)?.into()
                }
                // Without synced lengths, the copy counts as damaged.
                (LogOperation::Seal, None) => {}
                (LogOperation::Append(_), _) | (_, None) => return Ok(None),
            }
            Ok(Some(reply))
        };
        let outcome = self.threads.run_blocking(apply).await;
        let outcome = outcome.map_err(|error| self.node.fail(Reason::ShuttingDown, error.to_string()))?;
        // A sector that cannot be read does not keep the node from storing readings.
        outcome
            .map_err(|error| if is_write { self.disk_failure(error) } else { to_failure(error) })?
            .ok_or_else(unusable)
    }

    fn disk_failure(&self, error: overlay_storage::Error) -> Failure {
        self.node.membership.state_dir().disk().record_failed_write(&error, 0);
        to_failure(error)
    }

    /// Makes checkpoints until the node stops.
    pub(crate) async fn run_checkpoints(&self) -> Infallible {
        let mut checks = periodic(CHECKPOINT_INTERVAL);
        loop {
            checks.tick().await;
            let store = Arc::clone(&self.store);
            if let Ok(Err(error)) = self.threads.run_blocking(move || store.checkpoint()).await {
                let error = self.disk_failure(error);
                tracing::warn!(%error, "cannot sync the logs; the node will try again");
            }
        }
    }

    /// Returns the shortest path to a node, which may be this one.
    pub(crate) fn path_to(&self, node: &NodeId) -> Result<Path, Failure> {
        let me = self.node.me();
        let path = match node == me {
            true => Path::try_from(vec![me.clone()]).ok(),
            false => {
                let graph = self.node.membership.with_announcements(|announcements| announcements.graph());
                shortest(&graph, me, node, &|_| false, &BTreeSet::new())
            }
        };
        path.ok_or_else(|| self.node.fail(Reason::NoLink, format!("{node} is unreachable")))
    }

    /// Returns the link to the next node of a path, or `None` if the path ends here.
    pub(crate) fn next_link(&self, path: &Path) -> Result<Option<PeerLink>, Failure> {
        let me = self.node.me();
        if path.destination() == me {
            return Ok(None);
        }
        let link = path.next_after(me).and_then(|next| self.links.get(next));
        link.map(Some).ok_or_else(|| self.node.fail(Reason::NoLink, format!("{me} has no link on the path {path}")))
    }

    /// Deletes the segments whose rows are in partitions. `unlisted_since` belongs to this method.
    ///
    /// Returns whether it has checked some copies, and nothing is left to do until the catalog changes.
    pub(crate) async fn delete_flushed(&self, unlisted_since: &mut BTreeMap<u64, Instant>) -> bool {
        let membership = &self.node.membership;
        let mut copies = self.store.copies();
        let catalog = membership.catalog().current();
        // After a restart, an unsaved catalog would need the segments again.
        if copies.is_empty() || membership.catalog().lacking_members().contains(self.node.me()) {
            return false;
        }
        for id in catalog.closed_logs_on(self.node.me()) {
            copies.remove(&id);
        }
        let listed: BTreeSet<u64> = catalog.logs().iter().map(|(_, log)| log.id).collect();
        unlisted_since.retain(|id, _| copies.contains_key(id) && !listed.contains(id));
        copies
            .keys()
            .filter(|id| !listed.contains(id))
            .for_each(|id| _ = unlisted_since.entry(*id).or_insert_with(Instant::now));
        let is_old = |(id, since): (&u64, &Instant)| (since.elapsed() >= UNLISTED_RETENTION).then_some(*id);
        let old: BTreeSet<u64> = unlisted_since.iter().filter_map(is_old).collect();
        let store = Arc::clone(&self.store);
        let may_be_merged = membership.write_mode() == WriteMode::Available;
        let is_final = membership.catalog().is_final();
        let member_count = membership.topology().members.len();
        let delete = move || {
            let mut is_done = true;
            let open_logs = BTreeMap::from_iter(catalog.logs().into_iter().map(|(table, log)| (log.id, (table, log))));
            for (id, copy) in copies {
                // The description has no checksum, and a changed bit must not make an open log look closed.
                let description = match open_logs.get(&id) {
                    Some((table, log)) if catalog.entry(table).is_some() => Ok((table.clone(), TableLog::clone(log))),
                    _ => serde_json::from_slice::<(String, TableLog)>(&copy.description),
                };
                // Each side of a split flushes this log, and the merge must tell its rows from their own. A side without
                // a copy may have read one during a brief contact.
                if let Ok((table, log)) = &description
                    && may_be_merged
                    && (log.nodes.len() == member_count || catalog.has_closed_log(table, id))
                    && (!is_final || catalog.is_in_conflict(table))
                {
                    is_done = false;
                    continue;
                }
                let outcome =
                    match description.map_or(Some(0), |(table, log)| catalog.first_needed_segment(&table, &log)) {
                        Some(first_needed) if !(old.contains(&id) && copy.is_empty()) => copy.truncate(first_needed),
                        _ => store.remove(id),
                    };
                if let Err(error) = outcome {
                    tracing::debug!(%error, "cannot delete a flushed log; the node will try again");
                    is_done = false;
                }
            }
            is_done
        };
        // The task fails only if the process is exiting.
        self.threads.run_blocking(delete).await.unwrap_or(false) && unlisted_since.is_empty()
    }
}

//! Executes one `Scan` request on one node: scans local partitions and opens a branch for each next hop.
//!
//! The stream never fails as a whole. A failed partition or branch is reported as a message, so that one failed worker
//! does not discard the rows of the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use datafusion::common::plan_err;
use datafusion::execution::TaskContext;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use overlay_cluster::routing::assignment::{Branch, split};
use overlay_core::api::reason::FailureKind;
use overlay_core::api::response::NodeWork;
use overlay_core::moment::Moment;
use overlay_core::{NodeId, PartitionId};
use overlay_scheduler::cancellation::{CancelReason, CancelToken};
use overlay_scheduler::executor::{Clock, ScanPool};

use super::scan_cache::{self, ScanCache};
use super::state_merge::{self, StateMergeConfig};
use crate::message::{BranchFailure, ScanMessage, ScanRequest, ZoneAccess, ZoneScan};
use crate::scan::evaluation::RowCost;
use crate::scan::predicate::ZoneFilter;
use crate::scan::zone_stage::ZoneStage;
use crate::scan::{CopyBudget, Output, PART_BYTES_MAX, RowBudget, ScanJobs, SummaryScan, ZoneOutcome};
use crate::storage::store::Store;
use crate::summary::Summaries;

/// The time that each hop subtracts from the deadline, so that its report arrives before the caller times out.
pub const HOP_MARGIN: Duration = Duration::from_millis(100);

/// The messages of a scan.
pub type ScanStream = BoxStream<'static, ScanMessage>;

/// The reason that a remote scan ended prematurely.
#[derive(Debug, Clone)]
pub struct RemoteError {
    pub code: FailureKind,
    pub message: String,
    /// See [`BranchFailure::is_timeout`].
    pub is_timeout: bool,
}

impl RemoteError {
    /// Creates an error that is a timeout only if `code` says so.
    pub fn new(code: FailureKind, message: impl Into<String>) -> RemoteError {
        RemoteError { code, message: message.into(), is_timeout: code == FailureKind::DeadlineExceeded }
    }
}

/// Sends a scan request to a neighbor. Implemented by the node's gRPC client. Nothing is sent until the stream is first
/// polled.
pub trait RemoteScan: Send + Sync {
    /// Returns the neighbor's messages. An error in the stream concerns only the link to `next`.
    fn scan(
        &self,
        next: &NodeId,
        request: ScanRequest,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<ScanMessage, RemoteError>>, RemoteError>>;
}

/// Runs scans on this node and relays them to its neighbors.
pub struct ScanRelay {
    pub node_id: NodeId,
    pub store: Arc<Store>,
    pub summaries: Arc<Summaries>,
    pub remote: Arc<dyn RemoteScan>,
    pub pool: Arc<dyn ScanPool>,
    pub clock: Clock,
    /// Measures CPU time, whereas `clock` measures elapsed time.
    pub work_clock: Clock,

    /// The functions that a predicate may call.
    pub functions: Arc<TaskContext>,
    pub cache: Option<Arc<dyn ScanCache>>,
}

impl ScanRelay {
    /// Runs `request`. `output` specifies whether the reader is in this process. The work is cancelled when
    /// `cancel_token` is signalled or the stream is dropped.
    pub fn run(self: &Arc<Self>, mut request: ScanRequest, cancel_token: CancelToken, output: Output) -> ScanStream {
        request.hops.push(self.node_id.clone());
        let deadline = (self.clock)() + request.time_left;
        let partitions = request.orders.iter().flat_map(|order| order.partitions.iter().copied()).collect();
        let split = split(&self.node_id, std::mem::take(&mut request.orders));
        let in_flight = request.branch_concurrency.max(1);
        let run = Arc::new(ScanRun {
            relay: Arc::clone(self),
            row_budget: Arc::new(RowBudget::new(request.limit)),
            request,
            partitions,
            deadline,
            cancel_token: cancel_token.clone(),
            output,
        });

        let mut sources: Vec<BranchSource> = Vec::with_capacity(split.branches.len() + 2);
        if !split.misrouted.is_empty() {
            let partitions = split.misrouted.into_iter().flat_map(|order| order.partitions).collect();
            let message = format!("node {} is not on the requested path", self.node_id);
            let failure = run.failure(FailureKind::Internal, message, partitions, None);
            sources.push(BranchSource::Rejection(Box::new(failure)));
        }
        if !split.local_partitions.is_empty() {
            sources.push(BranchSource::Local(split.local_partitions));
        }
        sources.extend(split.branches.into_iter().map(BranchSource::Branch));
        // The local scan runs concurrently with the branches and does not count against their limit.
        let concurrency = if in_flight == 1 { 1 } else { in_flight.saturating_add(1) };
        let guard = cancel_token.cancel_on_drop();
        // Merge only if several sources feed a remote reader. On the reader's own node, the plan does the merging.
        let state_merge = (sources.len() > 1 && run.has_remote_reader()).then(|| run.state_merge()).flatten();
        let has_one_source = sources.len() == 1;
        let streams = stream::iter(sources).map(move |source| match source {
            BranchSource::Local(partitions) => run.scan_local(partitions),
            BranchSource::Branch(branch) => Arc::clone(&run).forward(branch).flatten_stream().boxed(),
            BranchSource::Rejection(failure) => single_message(*failure),
        });
        // `flatten_unordered` wakes its own task even if every message is ready, which moves the task to another thread.
        let merged = match has_one_source {
            true => streams.flatten().left_stream(),
            false => streams.flatten_unordered(Some(concurrency)).right_stream(),
        };
        let messages = merged
            .inspect(move |_| {
                let _held_until_the_stream_is_dropped = &guard;
            })
            .boxed();
        match state_merge {
            Some(state_merge) => state_merge::merge_partial_states(state_merge, messages),
            None => messages,
        }
    }
}

enum BranchSource {
    Local(Vec<PartitionId>),
    Branch(Branch),
    Rejection(Box<ScanMessage>),
}

/// The state of one running request on one node.
struct ScanRun {
    relay: Arc<ScanRelay>,
    request: ScanRequest,
    /// All requested partitions, both local and downstream.
    partitions: Vec<PartitionId>,
    row_budget: Arc<RowBudget>,
    deadline: Moment,
    cancel_token: CancelToken,
    output: Output,
}

impl ScanRun {
    fn failure(
        &self,
        code: FailureKind,
        message: impl Into<String>,
        partitions: Vec<PartitionId>,
        next_hop: Option<&NodeId>,
    ) -> ScanMessage {
        self.report(RemoteError::new(code, message), partitions, next_hop)
    }

    fn report(&self, error: RemoteError, partitions: Vec<PartitionId>, next_hop: Option<&NodeId>) -> ScanMessage {
        ScanMessage::Failed(self.branch_failure(error, partitions, next_hop))
    }

    fn branch_failure(
        &self,
        error: RemoteError,
        partitions: Vec<PartitionId>,
        next_hop: Option<&NodeId>,
    ) -> BranchFailure {
        let RemoteError { code, message, is_timeout } = error;
        let mut route = self.request.hops.clone();
        route.extend(next_hop.cloned());
        let node = next_hop.unwrap_or(&self.relay.node_id).clone();
        BranchFailure { node, route, code, state: None, message, partitions, load: None, is_timeout }
    }

    fn filter(&self) -> datafusion::error::Result<ZoneFilter> {
        let ZoneScan { table, predicate, projection, scan_path, .. } = self.request.scan.as_ref();
        let predicate = predicate.to_expression(&self.relay.functions, table.arrow())?;
        ZoneFilter::new(predicate, projection.clone(), table, *scan_path)
    }

    fn stage(&self, filter: &ZoneFilter) -> datafusion::error::Result<Option<ZoneStage>> {
        let Some(stage) = &self.request.scan.stage else { return Ok(None) };
        if self.request.scan.projection.is_empty() || self.request.limit.is_some() {
            return plan_err!("a scan with a partial stage must project at least one column and must not have a limit");
        }
        ZoneStage::new(stage, &self.relay.functions, &self.request.scan.table, filter)
    }

    /// Returns the settings for merging the partial aggregates that pass through this node, or `None` if merging cannot
    /// reduce them.
    fn state_merge(&self) -> Option<StateMergeConfig> {
        // An invalid stage is rejected by the node that executes it.
        let Ok(Some(ZoneStage::Groups(groups))) = self.filter().and_then(|filter| self.stage(&filter)) else {
            return None;
        };
        if groups.has_per_partition_groups() {
            return None;
        }
        let time_left = self.deadline.since((self.relay.clock)());
        Some(StateMergeConfig {
            groups: Arc::new(groups),
            pool: Arc::clone(&self.relay.pool),
            share: self.request.share(),
            work_clock: Arc::clone(&self.relay.work_clock),
            partitions: self.partitions.clone(),
            time_left: time_left.saturating_sub(HOP_MARGIN),
        })
    }

    /// Returns an empty work record for this node.
    fn empty_work(&self) -> NodeWork {
        NodeWork::new(self.relay.node_id.clone(), self.request.hops.clone())
    }

    /// Returns whether the reader is on another node.
    fn has_remote_reader(&self) -> bool {
        self.request.hops.len() > 1
    }

    /// Returns the results for local partitions, from the scan cache if possible.
    fn scan_local(self: &Arc<Self>, partitions: Vec<PartitionId>) -> ScanStream {
        let ScanRequest { scan, limit, attempt, .. } = &self.request;
        // A retry bypasses the cache, because it needs only some zones or has rejected the earlier results.
        let is_cacheable =
            self.output == Output::ForPeer && limit.is_none() && *attempt == 0 && self.request.zones.is_empty();
        let Some(cache) = self.relay.cache.clone().filter(|_| is_cacheable) else { return self.scan(partitions) };
        match cache.get(&partitions, scan) {
            Some(recording) => scan_cache::replay(recording, self.empty_work()),
            None => scan_cache::record(self.scan(partitions.clone()), cache, partitions, Arc::clone(scan)),
        }
    }

    fn scan(self: &Arc<Self>, partitions: Vec<PartitionId>) -> ScanStream {
        let (filter, stage) = match self.filter().and_then(|filter| Ok((self.stage(&filter)?, filter))) {
            Ok((stage, filter)) => (Arc::new(filter), stage),
            Err(error) => {
                return single_message(self.failure(FailureKind::Internal, error.to_string(), partitions, None));
            }
        };
        let mut stored = Vec::with_capacity(partitions.len());
        let mut missing = Vec::new();
        for &id in &partitions {
            match self.relay.store.find(&id).and_then(|partition| partition.in_table(&self.request.scan.table)) {
                Some(partition) => stored.push((id, partition, self.request.zones.get(&id).cloned())),
                None => missing.push(id),
            }
        }
        let missing = (!missing.is_empty()).then(|| {
            let message = format!("node {} does not store this version of the partition", self.relay.node_id);
            self.failure(FailureKind::FailedPrecondition, message, missing, None)
        });
        let requested = self.request.scan.stage.as_deref();
        let summary_scan = match SummaryScan::new(&self.relay.summaries, requested, stage.as_ref(), &filter, &stored) {
            Ok(scan) => scan.map(Arc::new),
            Err(error) => {
                return single_message(self.failure(FailureKind::Internal, error.to_string(), partitions, None));
            }
        };
        let jobs = ScanJobs {
            node: self.relay.node_id.clone(),
            pool: Arc::clone(&self.relay.pool),
            share: self.request.share(),
            work_clock: Arc::clone(&self.relay.work_clock),
            filter,
            stage,
            summary_scan,
            needs_only_latest: self.request.scan.needs_only_latest,
            needed_ranges: self.request.scan.predicate.needed_ranges.clone(),
            row_budget: Arc::clone(&self.row_budget),
            copy_budget: CopyBudget::new(self.relay.functions.memory_pool().memory_limit()),
            row_cost: RowCost::default(),
            cancel_token: self.cancel_token.clone(),
            output: self.output,
            part_bytes_max: PART_BYTES_MAX,
        };
        let work = self.empty_work();
        let run = Arc::clone(self);
        let scanned =
            stream::unfold((Some((jobs.run(stored).boxed(), work, Vec::new())), run), |(state, run)| async move {
                let (mut zones, mut work, mut skipped) = state?;
                loop {
                    let outcome = tokio::select! {
                        biased;
                        outcome = zones.next() => outcome,
                        reason = run.cancel_token.cancelled() => {
                            // The reader detects the outstanding zones itself, so no partitions are listed.
                            let message = run.failure(cancellation_kind(reason), reason.to_string(), Vec::new(), None);
                            return Some((message, (None, run)));
                        }
                    };
                    match outcome {
                        Some(ZoneOutcome::Completed(results, cpu)) => {
                            work.cpu += cpu;
                            // Do not count zones decided by their zone map, whose rows were not read. Every part of a
                            // zone repeats the row count, so count only the last.
                            let scanned = results
                                .iter()
                                .filter(|result| result.access == ZoneAccess::Scanned && result.is_last_part);
                            work.rows_scanned += scanned.map(|result| result.rows_scanned).sum::<u64>();
                            work.bytes_scanned += results.iter().map(|result| result.bytes_scanned).sum::<u64>();
                            if run.has_remote_reader() {
                                work.bytes_sent +=
                                    results.iter().map(|result| result.payload.bytes_sent()).sum::<u64>();
                            }
                            return Some((ScanMessage::Zones(results), (Some((zones, work, skipped)), run)));
                        }
                        Some(ZoneOutcome::Skipped(id)) => {
                            if skipped.last() != Some(&id) {
                                skipped.push(id);
                            }
                        }
                        Some(ZoneOutcome::Failed(id, reason)) => {
                            let message = run.failure(FailureKind::Internal, reason, vec![id], None);
                            return Some((message, (Some((zones, work, skipped)), run)));
                        }
                        Some(ZoneOutcome::QueryFailed(code, error)) => {
                            let failure = run.branch_failure(RemoteError::new(code, error.message), Vec::new(), None);
                            let message = ScanMessage::Failed(BranchFailure { state: error.state, ..failure });
                            return Some((message, (None, run)));
                        }
                        None => return Some((ScanMessage::Done { work, skipped, load: None }, (None, run))),
                    }
                }
            });
        stream::iter(missing).chain(scanned).boxed()
    }

    async fn forward(self: Arc<Self>, branch: Branch) -> ScanStream {
        let next = branch.next_hop;
        let partitions: Vec<PartitionId> =
            branch.orders.iter().flat_map(|order| order.partitions.iter().copied()).collect();
        let time_left = self.deadline.since((self.relay.clock)()).saturating_sub(HOP_MARGIN);
        if time_left.is_zero() {
            let message = "deadline exceeded before the request could be forwarded";
            return single_message(self.failure(FailureKind::DeadlineExceeded, message, partitions, Some(&next)));
        }
        if self.request.hops.contains(&next) {
            let message = format!("routing loop: the path returns to node {next}");
            return single_message(self.failure(FailureKind::Internal, message, partitions, Some(&next)));
        }
        let limit = self.row_budget.remaining();
        if limit == Some(0) {
            return single_message(ScanMessage::Done { work: self.empty_work(), skipped: partitions, load: None });
        }
        let zones: BTreeMap<_, _> =
            partitions.iter().filter_map(|id| self.request.zones.get(id).map(|zones| (*id, zones.clone()))).collect();
        let request = ScanRequest { orders: branch.orders, time_left, limit, zones, ..self.request.clone() };
        let opened = tokio::select! {
            biased;
            opened = self.relay.remote.scan(&next, request) => opened,
            reason = self.cancel_token.cancelled() => Err(cancellation_error(reason)),
        };
        match opened {
            Ok(messages) => self.relay_messages(next, partitions, messages),
            Err(error) => single_message(self.report(error, partitions, Some(&next))),
        }
    }

    /// Relays a neighbor's messages without decoding them, until its stream ends or fails or this scan is cancelled.
    fn relay_messages(
        self: Arc<Self>,
        next_hop: NodeId,
        partitions: Vec<PartitionId>,
        messages: BoxStream<'static, Result<ScanMessage, RemoteError>>,
    ) -> ScanStream {
        stream::unfold((Some(messages), self, next_hop, partitions), |(messages, run, next, partitions)| async move {
            let mut messages = messages?;
            let message = tokio::select! {
                biased;
                message = messages.next() => message?,
                reason = run.cancel_token.cancelled() => Err(cancellation_error(reason)),
            };
            Some(match message {
                Ok(message) => {
                    if let ScanMessage::Zones(results) = &message {
                        run.row_budget.take(results.iter().map(|result| result.rows).sum());
                    }
                    (message, (Some(messages), run, next, partitions))
                }
                Err(error) => {
                    let message = run.report(error, partitions.clone(), Some(&next));
                    (message, (None, run, next, partitions))
                }
            })
        })
        .boxed()
    }
}

fn single_message(message: ScanMessage) -> ScanStream {
    stream::iter([message]).boxed()
}

fn cancellation_kind(reason: CancelReason) -> FailureKind {
    match reason {
        CancelReason::Deadline => FailureKind::DeadlineExceeded,
        CancelReason::Cancelled => FailureKind::Unavailable,
    }
}

fn cancellation_error(reason: CancelReason) -> RemoteError {
    RemoteError::new(cancellation_kind(reason), reason.to_string())
}

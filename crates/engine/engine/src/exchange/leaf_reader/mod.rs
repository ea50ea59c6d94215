//! Reads one leaf: assigns its partitions to replicas, runs the scans, accepts their zones and retries missing ones.
//!
//! Each attempt uses one assignment. A retry requests only the outstanding zones, using a replica or path that has not
//! yet failed for that partition. If none remains and none is expected to recover shortly, the reader fails, or with
//! `allow_partial` records the gap and finishes. It never omits data silently.
//!
//! The `query` submodule defines the reader's inputs and errors, and `progress` keeps the query's timeline.

mod progress;
mod query;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{RecordBatch, RecordBatchOptions};

use futures::StreamExt;
use overlay_cluster::routing::assignment::{FailedPaths, ScanOrder};
use overlay_cluster::routing::path::Path;
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::checksum;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::zone_rows::gather::SelectedRows;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::response::NodeWork;
use overlay_core::plural::plural;
use overlay_core::{Link, NodeId, PartitionId};
use overlay_scheduler::cancellation::{CancelReason, CancelToken};
use overlay_scheduler::meter::Usage;

use super::coverage::{Gap, LeafEnd, PartitionOutcome};
use super::partition_map::PartitionMap;
use super::scan_relay::ScanStream;
use super::zone_deduplication::{ZoneDisposition, ZoneTracker};
use crate::batches::new_batch;
use crate::message::{BranchFailure, PartialStage, ScanMessage, ScanRequest, ZoneAccess, ZonePayload, ZoneResult};
use crate::scan::Output;
use crate::segment::Boundaries;
use crate::wire_predicate::WirePredicate;

use progress::Progress;
pub use query::{ClusterStateSource, LeafSpec, QueryContext, ReadError, UnreadPartition};

/// The maximum time to wait for nodes that were cut off by a failed node. They look for another route after one second,
/// and take longer if the first nodes that they contact decline the link.
const RECONNECT_WAIT_MAX: Duration = Duration::from_secs(4);
const RECONNECT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The causes of gaps for which no node has reported a failure.
const INCOMPLETE: &str = "did not return all zones";
const OVERDUE: &str = "did not respond before the deadline";

/// One execution of one leaf.
pub struct LeafReader {
    context: Arc<QueryContext>,
    spec: LeafSpec,
    /// The format of local rows.
    output: Output,
    tracker: ZoneTracker,
    failed_paths: FailedPaths,
    attempt: u32,
    /// The number of zones accepted before the current attempt.
    zones_before_attempt: u64,
    active_scan: Option<ScanStream>,
    /// The path over which each partition was requested in the current attempt.
    paths_by_partition: PartitionMap<Arc<Path>>,
    skipped_partitions: BTreeSet<PartitionId>,
    /// The partitions for which corrupt rows arrived in the current attempt.
    corrupt_partitions: BTreeSet<PartitionId>,
    gaps: BTreeMap<PartitionId, Gap>,
    work: Vec<NodeWork>,
    /// The work reported so far in zone results, for nodes that have not yet sent their final totals.
    provisional_work: BTreeMap<NodeId, NodeWork>,
    progress: Progress,
    ready_rows: VecDeque<LeafRows>,
    /// The time spent waiting for nodes to reconnect.
    reconnect_wait: Duration,
    is_finished: bool,
}

/// Rows that a leaf has accepted.
pub enum LeafRows {
    Slice(RowSlice),
    /// Only after [`LeafReader::with_stored_rows`].
    Stored(SelectedRows),
}

/// The outcome of starting an attempt.
#[derive(PartialEq, Eq)]
enum AttemptStart {
    /// The attempt is running, or nothing is left to do.
    Done,
    /// The missing partitions may become reachable shortly.
    Wait,
}

impl LeafReader {
    /// Creates a reader. No request is sent until [`LeafReader::next`] is first called.
    pub fn new(context: Arc<QueryContext>, spec: LeafSpec) -> LeafReader {
        let expected = spec.partitions.iter().map(|partition| (partition.id, partition.rows()));
        LeafReader {
            tracker: ZoneTracker::new(expected.collect::<Vec<_>>(), spec.limit, context.allow_partial),
            progress: Progress::new(Arc::clone(&context)),
            context,
            spec,
            output: Output::Batches,
            failed_paths: FailedPaths::default(),
            attempt: 0,
            zones_before_attempt: 0,
            active_scan: None,
            paths_by_partition: PartitionMap::from_iter([]),
            skipped_partitions: BTreeSet::new(),
            corrupt_partitions: BTreeSet::new(),
            gaps: BTreeMap::new(),
            work: Vec::new(),
            provisional_work: BTreeMap::new(),
            ready_rows: VecDeque::new(),
            reconnect_wait: Duration::ZERO,
            is_finished: false,
        }
    }

    /// Replaces the predicate by one that selects some of its rows.
    pub fn with_predicate(mut self, predicate: WirePredicate) -> LeafReader {
        Arc::make_mut(&mut self.spec.scan).predicate = predicate;
        self
    }

    /// Replaces the boundaries, if the scan returns segments.
    pub fn with_boundaries(mut self, boundaries: Boundaries) -> LeafReader {
        if let Some(PartialStage::Segments(stage)) =
            Arc::make_mut(&mut self.spec.scan).stage.as_mut().map(Arc::make_mut)
        {
            stage.boundaries = boundaries;
        }
        self
    }

    /// Returns local rows as encoded blocks, like remote rows. Useful if the caller forwards them.
    pub fn with_encoded_rows(mut self) -> LeafReader {
        self.output = Output::Packed;
        self
    }

    /// Scans local partitions for [`Output::Stored`] where possible. The leaf must have no limit.
    pub fn with_stored_rows(mut self) -> LeafReader {
        // Views are released at once, whereas a partial result needs rows to be held until their partition is complete.
        if !self.context.allow_partial {
            self.output = Output::Stored;
        }
        self
    }

    /// Returns the next batch, or `None` once every partition has an outcome.
    pub async fn next(&mut self) -> Option<Result<LeafRows, ReadError>> {
        loop {
            if let Some(rows) = self.ready_rows.pop_front() {
                return Some(Ok(rows));
            }
            if self.is_finished {
                return None;
            }
            if let Err(error) = self.step().await {
                self.active_scan = None;
                self.progress.stop();
                self.is_finished = true;
                return Some(Err(error));
            }
        }
    }

    /// Processes one message, starts the next attempt, or finishes the leaf.
    async fn step(&mut self) -> Result<(), ReadError> {
        if self.tracker.is_limit_reached() {
            return self.finish(None);
        }
        let context = Arc::clone(&self.context);
        let Some(active_scan) = &mut self.active_scan else {
            if self.start_attempt()? == AttemptStart::Wait {
                self.reconnect_wait += RECONNECT_POLL_INTERVAL;
                // The result can be ignored, because the next attempt checks for cancellation.
                let _ = tokio::time::timeout(RECONNECT_POLL_INTERVAL, context.cancel_token.cancelled()).await;
            }
            return Ok(());
        };
        let message = tokio::select! {
            biased;
            reason = context.cancel_token.cancelled() => return self.finish(Some(reason)),
            message = active_scan.next() => message,
        };
        match message {
            Some(ScanMessage::Zones(results)) => {
                // Validate first, so that invalid results are not charged.
                results.iter().try_for_each(|result| self.tracker.classify(result, self.attempt).map(drop))?;
                results.chunk_by(|a, b| a.node == b.node).for_each(|results| self.record_work(results));
                let mut results = results.into_iter();
                while let Some(result) = results.next() {
                    // Most zones of a selective scan have no rows.
                    if result.rows == 0 && matches!(result.payload, ZonePayload::None) {
                        self.tracker.offer(result, None, self.attempt)?.into_iter().for_each(|rows| self.release(rows));
                        continue;
                    }
                    let following_count = result.payload.result_count().saturating_sub(1) as usize;
                    self.accept(std::iter::once(result).chain(results.by_ref().take(following_count)).collect())?;
                }
            }
            Some(ScanMessage::Failed(failure)) => {
                if let Some(load) = failure.load {
                    context.cluster.record_load(&failure.node, load);
                }
                let paths = failure.partitions.iter().filter_map(|id| self.paths_by_partition.get(id));
                self.progress.fail_branch(&failure, paths.map(|path| path.nodes()));
                if failure.code.is_caused_by_query() {
                    let BranchFailure { code, state, message, node, route, .. } = failure;
                    return Err(ReadError::Query { code, state, message, node, route });
                }
                self.record_failure(&failure);
            }
            Some(ScanMessage::Done { work, skipped, load }) => {
                if let Some(load) = load {
                    context.cluster.record_load(&work.node, load);
                }
                self.record_final_work(&work);
                self.progress.record(&work.route, &work);
                self.progress.answer(&work.route);
                if work.rows_scanned > 0 || work.bytes_scanned > 0 || skipped.is_empty() {
                    self.work.push(work);
                }
                self.skipped_partitions.extend(skipped);
            }
            None => self.end_attempt(),
        }
        Ok(())
    }

    fn start_attempt(&mut self) -> Result<AttemptStart, ReadError> {
        let to_done = |()| AttemptStart::Done;
        if let Some(reason) = self.context.cancel_token.reason() {
            return self.finish(Some(reason)).map(to_done);
        }
        let missing = self.tracker.missing();
        if missing.is_empty() {
            return self.finish(None).map(to_done);
        }
        let now = (self.context.relay.clock)();
        let time_left = self.context.deadline.since(now);
        let partitions: Vec<PartitionId> = missing.keys().copied().collect();
        let assignment = self.context.assignment(&self.spec, &partitions, &self.failed_paths);
        for id in &assignment.unassigned {
            self.gaps.entry(*id).or_insert_with(|| no_replica_gap(&*self.context.cluster, id));
        }
        if assignment.orders.is_empty() {
            if self.reconnect_wait < RECONNECT_WAIT_MAX.min(time_left / 2) && self.may_reconnect(&assignment.unassigned)
            {
                return Ok(AttemptStart::Wait);
            }
            return self.finish(None).map(to_done);
        }
        self.context.cluster.record_orders(&assignment.orders);
        let mut paths = Vec::with_capacity(partitions.len());
        for order in &assignment.orders {
            self.progress.begin(order, now);
            let path = Arc::new(order.path.clone());
            paths.extend(order.partitions.iter().map(|id| (*id, Arc::clone(&path))));
        }
        self.paths_by_partition = paths.into_iter().collect();
        let request = ScanRequest {
            query: self.context.query,
            attempt: self.attempt,
            team: self.context.team.clone(),
            client: self.context.client,
            weight: self.context.weight,
            time_left,
            hops: Vec::new(),
            leader: self.context.leader.clone(),
            orders: assignment.orders,
            zones: missing.into_iter().filter(|(_, zones)| !zones.is_empty()).collect(),
            branch_concurrency: assignment.in_flight_max,
            scan: Arc::clone(&self.spec.scan),
            limit: self.tracker.rows_left(),
        };
        // Use a separate token, so that dropping the stream cancels this attempt's jobs but not the query.

        self.active_scan = Some(self.context.relay.run(request, CancelToken::default(), self.output));
        Ok(AttemptStart::Done)
    }

    /// Returns whether any missing partition may become reachable shortly. A query that allows partial results does not
    /// wait.
    fn may_reconnect(&self, missing: &[PartitionId]) -> bool {
        let failed_node = |id: &PartitionId| self.gaps.get(id).and_then(|gap| gap.node.as_ref());
        !self.context.allow_partial && missing.iter().any(|id| self.context.cluster.may_reconnect(id, failed_node(id)))
    }

    /// Meters the work of zone results from one node. A node sends its totals last, so a reader that finishes early never
    /// receives them.
    fn record_work(&mut self, results: &[ZoneResult]) {
        let Some(ZoneResult { node, partition, .. }) = results.first() else { return };
        let route = |id| self.paths_by_partition.get(id).map_or(&[][..], |path| path.nodes());
        let work = self
            .provisional_work
            .entry(node.clone())
            .or_insert_with(|| NodeWork::new(node.clone(), route(partition).to_vec()));
        let mut usage = Usage::default();
        for result in results {
            let links = route(&result.partition).len().saturating_sub(1) as u64;
            // Every part of a zone repeats the number of scanned rows, so count only the last.
            let counts_rows = result.is_last_part && result.access == ZoneAccess::Scanned;
            usage.cpu = usage.cpu.saturating_add(result.cpu);
            usage.bytes_sent += result.payload.bytes_sent() * links;
            usage.rows_scanned += if counts_rows { result.rows_scanned } else { 0 };
            work.bytes_scanned += result.bytes_scanned;
            // Local rows do not cross the network.
            work.bytes_sent += if links > 0 { result.payload.bytes_sent() } else { 0 };
        }
        work.cpu = work.cpu.saturating_add(usage.cpu);
        work.rows_scanned += usage.rows_scanned;
        self.context.meter.add(usage);
        self.progress.record(route(partition), work);
    }

    /// Meters the difference between a node's final totals and the work already reported in its zone results.
    fn record_final_work(&mut self, work: &NodeWork) {
        let metered = self.provisional_work.remove(&work.node);
        let links = work.route.len().saturating_sub(1) as u64;
        let (cpu, sent, rows) = metered.map_or_else(Default::default, |provisional| {
            (provisional.cpu, provisional.bytes_sent, provisional.rows_scanned)
        });
        self.context.meter.add(Usage {
            cpu: work.cpu.saturating_sub(cpu),
            bytes_sent: work.bytes_sent.saturating_sub(sent) * links,
            rows_scanned: work.rows_scanned.saturating_sub(rows),
        });
    }

    /// Accepts zone results that share one payload. Usually there is only one.
    fn accept(&mut self, mut results: Vec<ZoneResult>) -> Result<(), ReadError> {
        let mut is_needed = false;
        for result in &results {
            is_needed |= self.tracker.classify(result, self.attempt)? == ZoneDisposition::Needed;
        }
        if !is_needed {
            return Ok(());
        }
        if let [result] = results.as_mut_slice()
            && let ZonePayload::Stored(rows) = &result.payload
        {
            self.ready_rows.push_back(LeafRows::Stored(rows.clone()));
            self.tracker.offer(results.remove(0), None, self.attempt)?;
            return Ok(());
        }
        // Partial aggregates of several zones in one block have already been merged.
        let is_merged =
            results.len() > 1 && matches!(self.spec.scan.stage.as_deref(), Some(PartialStage::Aggregate(_)));
        if is_merged {
            self.tracker.check_no_overlap(&results, self.attempt)?;
        }
        match self.read_payload(&results) {
            Ok(rows) => {
                let origin = |result: &ZoneResult| (result.node.clone(), result.partition);
                let merged: Vec<_> = results.iter().filter(|_| is_merged).map(origin).collect();
                let mut offset = 0;
                for result in results {
                    // The cast is safe because the row counts sum to the number of rows received.
                    let count = result.rows as usize;
                    let zone_rows = rows.as_ref().filter(|_| count > 0).map(|rows| rows.slice(offset, count));
                    offset += count;
                    for rows in self.tracker.offer(result, zone_rows, self.attempt)? {
                        self.release(rows);
                    }
                }
                self.tracker.check_complete(&merged)?;
            }
            // The zones remain outstanding, so the next attempt requests them again.
            Err(message) => {
                for result in results {
                    let path = self.paths_by_partition.get(&result.partition);
                    let route = path.map_or_else(Vec::new, |path| path.nodes().to_vec());
                    let node = Some(result.node);
                    let code = FailureKind::DataLoss;
                    let message = message.clone();
                    self.corrupt_partitions.insert(result.partition);
                    self.gaps.insert(result.partition, Gap { node, route, code, message });
                }
            }
        }
        Ok(())
    }

    /// Queues rows for the consumer, rejoining zones that arrived in the same block.
    fn release(&mut self, rows: RowSlice) {
        match self.ready_rows.back_mut() {
            Some(LeafRows::Slice(previous)) if let Some(joined) = previous.try_merge(&rows) => *previous = joined,
            _ => self.ready_rows.push_back(LeafRows::Slice(rows)),
        }
    }

    /// Returns the rows of results that share one payload, after verifying the checksum and the row counts in their
    /// headers. Encoded rows stay encoded.
    fn read_payload(&self, results: &[ZoneResult]) -> Result<Option<RowSlice>, String> {
        let [first, rest @ ..] = results else { return Ok(None) };
        let zone_error = |error: String| format!("zone {}: {error}", first.zone);
        let rows = results.iter().try_fold(0_u64, |rows, result| rows.checked_add(result.rows));
        let mismatch = || zone_error("rows do not match the zone header".into());
        let batch = match &first.payload {
            ZonePayload::Batch(batch) => batch.clone(),
            ZonePayload::Packed { result_count: expected, .. } | ZonePayload::Block { result_count: expected, .. } => {
                let has_no_payload = |result: &ZoneResult| matches!(result.payload, ZonePayload::None);
                if results.len() != *expected as usize || !rest.iter().all(has_no_payload) {
                    let actual = plural(results.len(), "zone result");
                    return Err(zone_error(format!("payload is shared by {actual}, expected {expected}")));
                }
                let block = self.block(&first.payload).map_err(zone_error)?;
                if Some(block.rows() as u64) != rows {
                    return Err(mismatch());
                }
                return Ok(Some(block.into()));
            }
            ZonePayload::Stored(_) => return Err(mismatch()),
            ZonePayload::None if first.rows == 0 => return Ok(None),
            ZonePayload::None if self.spec.schema.fields().is_empty() => {
                let options = RecordBatchOptions::new().with_row_count(usize::try_from(first.rows).ok());
                RecordBatch::try_new_with_options(Arc::clone(&self.spec.schema), Vec::new(), &options)
                    .map_err(|error| error.to_string())?
            }
            ZonePayload::None => {
                return Err(zone_error(format!("header reports {} but has no payload", plural(first.rows, "row"))));
            }
        };
        if Some(batch.num_rows() as u64) != rows || batch.schema().fields() != self.spec.schema.fields() {
            return Err(mismatch());
        }
        // Schema metadata may change in transit, so restore the schema that the plan declares.
        new_batch(&self.spec.schema, batch.columns().to_vec(), batch.num_rows())
            .map(|batch| Some(batch.into()))
            .map_err(|error| error.to_string())
    }

    /// Returns the block in a payload. Verifies the checksum and structure of a block from another node.
    fn block(&self, payload: &ZonePayload) -> Result<RowBlock, String> {
        let block = match payload {
            ZonePayload::Packed { bytes, xxh3, .. } if checksum(bytes) != *xxh3 => {
                return Err("checksum mismatch".into());
            }
            ZonePayload::Packed { bytes, .. } => {
                Some(RowBlock::open(bytes.clone(), &self.spec.schema).map_err(|error| error.to_string())?)
            }
            ZonePayload::Block { block, .. } => block.clone().with_schema(&self.spec.schema),
            ZonePayload::None | ZonePayload::Batch(_) | ZonePayload::Stored(_) => None,
        };
        block.ok_or_else(|| "columns do not match the expected schema".into())
    }

    fn record_failure(&mut self, failure: &BranchFailure) {
        for id in &failure.partitions {
            if self.paths_by_partition.get(id).is_some() {
                // Report the node that used up the deadline, not a later one that had no time left.
                if self.gaps.get(id).is_none_or(|gap| gap.code != FailureKind::DeadlineExceeded) {
                    self.gaps.insert(*id, Gap::from_failure(failure));
                }
                self.skipped_partitions.remove(id);
                if failure.code == FailureKind::FailedPrecondition {
                    self.failed_paths.mark_rejected(*id, failure.node.clone());
                }
            }
        }
        if let [.., from, to] = failure.route.as_slice()
            && failure.code == FailureKind::Unavailable
        {
            self.failed_paths.mark_broken(Link::between(from, to));
        }
    }

    fn end_attempt(&mut self) {
        self.active_scan = None;
        self.tracker.end_attempt();
        let missing: Vec<PartitionId> = self.tracker.missing().into_keys().collect();
        // A node may skip a partition because it expects the row limit to be reached. That is not a failure, so the
        // same replica may be used again.
        let was_only_skipped =
            |id: &PartitionId| self.skipped_partitions.contains(id) && !self.corrupt_partitions.contains(id);
        // If the attempt accepted no zone and only skipped partitions, treat those partitions as failed. Otherwise they
        // could be skipped and requested forever.
        let is_stuck =
            self.tracker.accepted_zones() == self.zones_before_attempt && missing.iter().all(was_only_skipped);
        let failed = missing.iter().filter(|id| is_stuck || !was_only_skipped(id));
        let order_of = |id: &PartitionId| {
            Some(ScanOrder { path: Path::clone(self.paths_by_partition.get(id)?), partitions: vec![*id] })
        };
        let failed_orders: Vec<ScanOrder> = failed.filter_map(order_of).collect();
        self.failed_paths.record(&failed_orders);
        for ScanOrder { path, partitions } in &failed_orders {
            for id in partitions {
                let corruption = self.gaps.get(id).filter(|_| self.corrupt_partitions.contains(id));
                self.progress.miss(*id, path.nodes(), corruption.map_or(INCOMPLETE, |gap| gap.message.as_str()));
            }
        }
        self.progress.stop();
        self.zones_before_attempt = self.tracker.accepted_zones();
        self.skipped_partitions.clear();
        self.corrupt_partitions.clear();
        self.attempt += 1;
    }

    fn finish(&mut self, cancel_reason: Option<CancelReason>) -> Result<(), ReadError> {
        self.active_scan = None;
        self.tracker.end_attempt();
        self.progress.stop();
        self.is_finished = true;
        if cancel_reason == Some(CancelReason::Cancelled) {
            return Err(ReadError::Cancelled);
        }
        let satisfied = self.tracker.is_limit_reached();
        let missing: Vec<(PartitionId, Gap)> = match satisfied {
            true => Vec::new(),
            false => self.tracker.missing().into_keys().map(|id| (id, self.gap(&id, cancel_reason))).collect(),
        };
        if !missing.is_empty() && !self.context.allow_partial {
            // A hop's deadline expires slightly before the query's, and is reported in the same way.
            let is_past_deadline = missing.iter().any(|(_, gap)| gap.code == FailureKind::DeadlineExceeded);
            let stats: BTreeMap<_, _> = self.spec.partitions.iter().map(|it| (it.id, it.stats.as_ref())).collect();
            let unread = |(id, gap): (PartitionId, Gap)| {
                let dates = id.span_label(stats.get(&id).copied().flatten(), &self.spec.scan.table);
                UnreadPartition { id, dates, gap }
            };
            let missing: Vec<UnreadPartition> = missing.into_iter().map(unread).collect();
            self.progress.fail_read(&self.spec, &missing);
            return Err(match cancel_reason.is_some() || is_past_deadline {
                true => ReadError::Expired(missing),
                false => ReadError::Missing(missing),
            });
        }
        let mut outcomes = self.read_outcomes();
        if outcomes.len() < self.spec.partitions.len() {
            for partition in &self.spec.partitions {
                outcomes.entry(partition.id).or_insert(PartitionOutcome::NotNeeded);
            }
        }
        outcomes.extend(missing.into_iter().map(|(id, gap)| (id, PartitionOutcome::Missing(gap))));
        let work = self.take_work();
        self.context.coverage.record_empty_partitions(self.spec.scan.leaf, self.tracker.empty_partitions().collect());
        self.context.coverage.finish_leaf(self.spec.scan.leaf, LeafEnd::Completed, outcomes, work);
        Ok(())
    }

    /// Returns the outcomes of the partitions that were read completely or contributed rows.
    fn read_outcomes(&self) -> BTreeMap<PartitionId, PartitionOutcome> {
        let answered = self
            .tracker
            .complete_partitions()
            .map(|(id, rows, access)| (id, PartitionOutcome::Answered { rows, access }));
        answered.chain(self.tracker.partly_read().map(|id| (id, PartitionOutcome::PartlyRead))).collect()
    }

    fn take_work(&mut self) -> Vec<NodeWork> {
        let mut work = std::mem::take(&mut self.work);
        work.extend(std::mem::take(&mut self.provisional_work).into_values());
        work
    }

    fn gap(&self, id: &PartitionId, cancel_reason: Option<CancelReason>) -> Gap {
        if let Some(gap) = self.gaps.get(id) {
            return gap.clone();
        }
        let path = self.paths_by_partition.get(id).map(|path| path.nodes().to_vec()).unwrap_or_default();
        let (code, message) = match cancel_reason {
            Some(_) => (FailureKind::DeadlineExceeded, OVERDUE),
            None => (FailureKind::Unavailable, INCOMPLETE),
        };
        Gap { node: path.last().cloned(), route: path, code, message: message.into() }
    }
}

impl Drop for LeafReader {
    fn drop(&mut self) {
        if !self.is_finished {
            self.progress.stop();
            let outcomes = self.read_outcomes();
            let work = self.take_work();
            self.context.coverage.finish_leaf(self.spec.scan.leaf, LeafEnd::Dropped, outcomes, work);
        }
    }
}

fn no_replica_gap(cluster: &dyn ClusterStateSource, id: &PartitionId) -> Gap {
    let gap = |node, route, message: &str| Gap { node, route, code: FailureKind::Unavailable, message: message.into() };
    let Some((node, route)) = cluster.last_replica_node(id) else {
        return gap(None, Vec::new(), "no reachable node stores the partition");
    };
    // If the node is reachable, it failed to load the partition and has logged the reason. A node that is still marked
    // alive may already be down, so check the link graph too.
    let snapshot = cluster.snapshot();
    let is_reachable = snapshot.nodes.get(&node).is_some_and(|view| view.is_alive)
        && (node == snapshot.reader || snapshot.graph.reachable(&snapshot.reader).contains(&node));
    match is_reachable {
        true => gap(Some(node), route, "the node is reachable but no longer stores the partition"),
        false => gap(Some(node), route, "the node with the last known replica is unreachable"),
    }
}

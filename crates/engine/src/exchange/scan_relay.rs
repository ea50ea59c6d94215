//! One `Scan` at one node: its own partitions from the store, and a branch for each next hop.
//!
//! The stream never fails as a whole. What goes wrong with a partition or a branch is a message in it, so that a dead
//! worker does not take its neighbours' rows along.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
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
use overlay_scheduler::cancellation::{Stop, StopReason};
use overlay_scheduler::executor::{Clock, ScanPool};

use super::scan_cache::{self, ScanCache};
use super::state_merge::{self, StateMerge};
use crate::message::{BranchFailure, How, ScanMessage, ScanRequest, ZoneScan};
use crate::scan::evaluation::RowCost;
use crate::scan::predicate::ZoneFilter;
use crate::scan::zone_stage::ZoneStage;
use crate::scan::{Output, PART_BYTES_MAX, Remaining, ScanJobs, ZoneOutcome};
use crate::storage::store::Store;

/// What each hop keeps for itself of the time left, so that its report arrives before the asker gives up.
pub const HOP_MARGIN: Duration = Duration::from_millis(100);

/// The messages of a scan.
pub type ScanStream = BoxStream<'static, ScanMessage>;

/// Why another node's scan ended without its end.
#[derive(Debug, Clone)]
pub struct RemoteError {
    pub code: FailureKind,
    pub message: String,
}

/// Sends a scan to a neighbour. Implemented in `transport`. Nothing is sent before the stream is first polled.
pub trait RemoteScan: Send + Sync {
    /// The neighbour's messages, then its end. An error in the stream speaks only for the link to `next`.
    fn scan(
        &self,
        next: &NodeId,
        request: ScanRequest,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<ScanMessage, RemoteError>>, RemoteError>>;
}

/// What a node needs to run scans.
pub struct ScanRelay {
    pub me: NodeId,
    pub store: Arc<Store>,
    pub remote: Arc<dyn RemoteScan>,
    pub pool: Arc<dyn ScanPool>,
    pub clock: Clock,
    pub work_clock: Clock,
    /// The table's schema.
    pub schema: SchemaRef,
    /// The functions that a predicate may name.
    pub functions: Arc<TaskContext>,
    pub cache: Option<Arc<dyn ScanCache>>,
}

impl ScanRelay {
    /// Runs the request; `output` says whether the reader is in this process. Work ends when `stop` is raised or the
    /// stream is dropped.
    pub fn run(self: &Arc<Self>, mut request: ScanRequest, stop: Stop, output: Output) -> ScanStream {
        request.hops.push(self.me.clone());
        let deadline = (self.clock)() + request.time_left;
        let partitions = request.orders.iter().flat_map(|order| order.partitions.iter().copied()).collect();
        let split = split(&self.me, std::mem::take(&mut request.orders));
        let in_flight = request.in_flight.max(1);
        let run = Arc::new(ScanRun {
            relay: Arc::clone(self),
            remaining: Arc::new(Remaining::new(request.limit)),
            request,
            partitions,
            deadline,
            stop: stop.clone(),
            output,
        });

        let mut sources: Vec<BranchSource> = Vec::with_capacity(split.branches.len() + 2);
        if !split.stray.is_empty() {
            let partitions = split.stray.into_iter().flat_map(|order| order.partitions).collect();
            let message = format!("{} is not on the path of the order", self.me);
            let failure = run.failure(FailureKind::Internal, message, partitions, None);
            sources.push(BranchSource::Refusal(Box::new(failure)));
        }
        if !split.own.is_empty() {
            sources.push(BranchSource::Own(split.own));
        }
        sources.extend(split.branches.into_iter().map(BranchSource::Branch));
        // Own partitions are beside the branches, not instead of one of them.
        let width = if in_flight == 1 { 1 } else { in_flight.saturating_add(1) };
        let guard = stop.on_drop();
        // What comes from several sides for another node; at the reader itself the plan merges.
        let state_merge = (sources.len() > 1 && run.is_asked_from_afar()).then(|| run.state_merge()).flatten();
        let messages = stream::iter(sources)
            .map(move |source| match source {
                BranchSource::Own(partitions) => run.own(partitions),
                BranchSource::Branch(branch) => run.branch(branch),
                BranchSource::Refusal(failure) => one(*failure),
            })
            .flatten_unordered(Some(width))
            .inspect(move |_| {
                let _held_until_the_stream_is_dropped = &guard;
            })
            .boxed();
        match state_merge {
            Some(state_merge) => state_merge::merged(state_merge, messages),
            None => messages,
        }
    }
}

enum BranchSource {
    Own(Vec<PartitionId>),
    Branch(Branch),
    Refusal(Box<ScanMessage>),
}

/// One request under way at one node.
struct ScanRun {
    relay: Arc<ScanRelay>,
    request: ScanRequest,
    /// What was asked for, from here and from behind.
    partitions: Vec<PartitionId>,
    remaining: Arc<Remaining>,
    deadline: Moment,
    stop: Stop,
    output: Output,
}

impl ScanRun {
    fn failure(
        &self,
        code: FailureKind,
        message: impl Into<String>,
        partitions: Vec<PartitionId>,
        next: Option<&NodeId>,
    ) -> ScanMessage {
        let mut route = self.request.hops.clone();
        route.extend(next.cloned());
        ScanMessage::Failed(BranchFailure {
            node: next.unwrap_or(&self.relay.me).clone(),
            route,
            code,
            message: message.into(),
            partitions,
            load: None,
        })
    }

    fn filter(&self) -> datafusion::error::Result<ZoneFilter> {
        let ZoneScan { predicate, projection, scan_path, .. } = self.request.scan.as_ref();
        let predicate = predicate.to_expression(&self.relay.functions, &self.relay.schema)?;
        ZoneFilter::new(predicate, projection.clone(), &self.relay.schema, *scan_path)
    }

    fn stage(&self) -> datafusion::error::Result<Option<ZoneStage>> {
        let Some(stage) = &self.request.scan.stage else { return Ok(None) };
        if self.request.scan.projection.is_empty() || self.request.limit.is_some() {
            return plan_err!("a partial stage without columns, or with a limit, is not for holders");
        }
        let ScanRelay { functions, schema, .. } = self.relay.as_ref();
        ZoneStage::new(stage, functions, schema).map(Some)
    }

    /// For partial states that come by, if any do that could become fewer.
    fn state_merge(&self) -> Option<StateMerge> {
        // A stage that cannot be is refused where it is carried out.
        let Ok(Some(ZoneStage::Groups(groups))) = self.stage() else { return None };
        if groups.keeps_days_apart() {
            return None;
        }
        let time_left = self.deadline.since((self.relay.clock)());
        Some(StateMerge {
            groups: Arc::new(groups),
            pool: Arc::clone(&self.relay.pool),
            share: self.request.share(),
            work_clock: Arc::clone(&self.relay.work_clock),
            partitions: self.partitions.clone(),
            time_left: time_left.saturating_sub(HOP_MARGIN),
        })
    }

    /// The account of this node, before it did anything.
    fn no_work(&self) -> NodeWork {
        NodeWork {
            node: self.relay.me.clone(),
            route: self.request.hops.clone(),
            cpu: Duration::ZERO,
            rows_scanned: 0,
            bytes_scanned: 0,
            bytes_sent: 0,
        }
    }

    /// Whether the reader is another node.
    fn is_asked_from_afar(&self) -> bool {
        self.request.hops.len() > 1
    }

    /// This node's own partitions.
    fn own(self: &Arc<Self>, partitions: Vec<PartitionId>) -> ScanStream {
        let ScanRequest { scan, limit, attempt, .. } = &self.request;
        // Who asks again wants some zones only, or found fault with what came.
        let is_whole =
            self.output == Output::ForPeer && limit.is_none() && *attempt == 0 && self.request.zones.is_empty();
        let Some(cache) = self.relay.cache.clone().filter(|_| is_whole) else { return self.scan(partitions) };
        match cache.get(&partitions, scan) {
            Some(recording) => scan_cache::replay(recording, self.no_work()),
            None => scan_cache::record(self.scan(partitions.clone()), cache, partitions, Arc::clone(scan)),
        }
    }

    fn scan(self: &Arc<Self>, partitions: Vec<PartitionId>) -> ScanStream {
        let (filter, stage) = match self.filter().and_then(|filter| Ok((filter, self.stage()?))) {
            Ok((filter, stage)) => (Arc::new(filter), stage),
            Err(error) => {
                let failure = self.failure(FailureKind::Internal, error.to_string(), partitions, None);
                return stream::iter([failure]).boxed();
            }
        };
        let mut held = Vec::with_capacity(partitions.len());
        let mut lacking = Vec::new();
        for id in partitions {
            match self.relay.store.find(&id) {
                Some(partition) => held.push((id, partition, self.request.zones.get(&id).cloned())),
                None => lacking.push(id),
            }
        }
        let lacking = (!lacking.is_empty()).then(|| {
            let message = format!("{} does not hold this version of the partition", self.relay.me);
            self.failure(FailureKind::FailedPrecondition, message, lacking, None)
        });
        let jobs = ScanJobs {
            me: self.relay.me.clone(),
            pool: Arc::clone(&self.relay.pool),
            share: self.request.share(),
            work_clock: Arc::clone(&self.relay.work_clock),
            filter,
            stage,
            remaining: Arc::clone(&self.remaining),
            row_cost: RowCost::default(),
            stop: self.stop.clone(),
            output: self.output,
            part_bytes_max: PART_BYTES_MAX,
        };
        let work = self.no_work();
        let run = Arc::clone(self);
        let scanned =
            stream::unfold((Some((jobs.run(held).boxed(), work, Vec::new())), run), |(state, run)| async move {
                let (mut zones, mut work, mut skipped) = state?;
                loop {
                    let outcome = tokio::select! {
                        biased;
                        outcome = zones.next() => outcome,
                        reason = run.stop.raised() => {
                            // What is not answered by now the reader finds missing by itself.
                            let message = run.failure(stop_code(reason), reason.to_string(), Vec::new(), None);
                            return Some((message, (None, run)));
                        }
                    };
                    match outcome {
                        Some(ZoneOutcome::Answered(answers, took)) => {
                            work.cpu += took;
                            // Rows that the zone map decided were counted, but not looked at; every part of a zone says
                            // how many it has.
                            let scanned = answers.iter().filter(|answer| answer.how == How::Scanned && answer.last);
                            work.rows_scanned += scanned.map(|answer| answer.rows_scanned).sum::<u64>();
                            work.bytes_scanned += answers.iter().map(|answer| answer.bytes_scanned).sum::<u64>();
                            if run.is_asked_from_afar() {
                                work.bytes_sent +=
                                    answers.iter().map(|answer| answer.payload.bytes_sent()).sum::<u64>();
                            }
                            return Some((ScanMessage::Zones(answers), (Some((zones, work, skipped)), run)));
                        }
                        Some(ZoneOutcome::Skipped(id)) => {
                            if skipped.last() != Some(&id) {
                                skipped.push(id);
                            }
                        }
                        Some(ZoneOutcome::Failed(id, why)) => {
                            let message = run.failure(FailureKind::Internal, why, vec![id], None);
                            return Some((message, (Some((zones, work, skipped)), run)));
                        }
                        Some(ZoneOutcome::Refused(code, why)) => {
                            let message = run.failure(code, why, Vec::new(), None);
                            return Some((message, (None, run)));
                        }
                        None => return Some((ScanMessage::Done { work, skipped, load: None }, (None, run))),
                    }
                }
            });
        stream::iter(lacking).chain(scanned).boxed()
    }

    /// The partitions that lie behind one neighbour.
    fn branch(self: &Arc<Self>, branch: Branch) -> ScanStream {
        let run = Arc::clone(self);
        async move { run.ask(branch).await }.flatten_stream().boxed()
    }

    async fn ask(self: Arc<Self>, branch: Branch) -> ScanStream {
        let next = branch.next;
        let partitions: Vec<PartitionId> =
            branch.orders.iter().flat_map(|order| order.partitions.iter().copied()).collect();
        let time_left = self.deadline.since((self.relay.clock)()).saturating_sub(HOP_MARGIN);
        if time_left.is_zero() {
            let message = "no time is left to ask";
            return one(self.failure(FailureKind::DeadlineExceeded, message, partitions, Some(&next)));
        }
        if self.request.hops.contains(&next) {
            let message = format!("the path would come back to {next}");
            return one(self.failure(FailureKind::Internal, message, partitions, Some(&next)));
        }
        let limit = self.remaining.left();
        if limit == Some(0) {
            return one(ScanMessage::Done { work: self.no_work(), skipped: partitions, load: None });
        }
        let zones: BTreeMap<_, _> =
            partitions.iter().filter_map(|id| self.request.zones.get(id).map(|zones| (*id, zones.clone()))).collect();
        let request = ScanRequest { orders: branch.orders, time_left, limit, zones, ..self.request.clone() };
        let opened = tokio::select! {
            biased;
            opened = self.relay.remote.scan(&next, request) => opened,
            reason = self.stop.raised() => Err(stopped(reason)),
        };
        match opened {
            Ok(messages) => self.pass_on(next, partitions, messages),
            Err(error) => one(self.failure(error.code, error.message, partitions, Some(&next))),
        }
    }

    /// Passes a neighbour's messages on, undecoded, until its end, its failure, or ours.
    fn pass_on(
        self: Arc<Self>,
        next: NodeId,
        partitions: Vec<PartitionId>,
        messages: BoxStream<'static, Result<ScanMessage, RemoteError>>,
    ) -> ScanStream {
        stream::unfold((Some(messages), self, next, partitions), |(messages, run, next, partitions)| async move {
            let mut messages = messages?;
            let message = tokio::select! {
                biased;
                message = messages.next() => message?,
                reason = run.stop.raised() => Err(stopped(reason)),
            };
            Some(match message {
                Ok(message) => {
                    if let ScanMessage::Zones(answers) = &message {
                        run.remaining.take(answers.iter().map(|answer| answer.rows).sum());
                    }
                    (message, (Some(messages), run, next, partitions))
                }
                Err(error) => {
                    let message = run.failure(error.code, error.message, partitions.clone(), Some(&next));
                    (message, (None, run, next, partitions))
                }
            })
        })
        .boxed()
    }
}

fn one(message: ScanMessage) -> ScanStream {
    stream::iter([message]).boxed()
}

fn stop_code(reason: StopReason) -> FailureKind {
    match reason {
        StopReason::Deadline => FailureKind::DeadlineExceeded,
        StopReason::Cancelled => FailureKind::Unavailable,
    }
}

fn stopped(reason: StopReason) -> RemoteError {
    RemoteError { code: stop_code(reason), message: reason.to_string() }
}

//! Reads one leaf: assigns its partitions, runs the scans, accepts their zones, asks again for what is missing.
//!
//! An attempt is one assignment. Between attempts only unanswered zones are asked for, from a holder or over a path
//! that has not failed for that partition yet; when there is none left, nor one that may come back in a moment, what is
//! missing stays missing: the reader then fails, or with `allow_partial` records it and ends. It never ends normally
//! over a gap in silence.

mod query;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{RecordBatch, RecordBatchOptions};
use futures::StreamExt;
use overlay_cluster::routing::assignment::{FailedPaths, Order};
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::checksum;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::response::NodeWork;
use overlay_core::plural::plural;
use overlay_core::{Link, NodeId, PartitionId};
use overlay_scheduler::cancellation::{Stop, StopReason};
use overlay_scheduler::meter::Usage;

use super::coverage::{Gap, LeafEnd, PartitionOutcome};
use super::scan_relay::ScanStream;
use super::zone_deduplication::{Acceptance, Interest};
use crate::message::{BranchFailure, How, PartialStage, ScanMessage, ScanRequest, ZoneAnswer, ZonePayload};
use crate::scan::Output;

pub use query::{LeafSpec, Overview, PinnedPartition, PinnedTable, QueryContext, ReadError};

/// How long a reader waits for nodes that were behind one that is gone: they look for another way after a second, and
/// more where the first that they ask do not take them.
const RETURN_MAX: Duration = Duration::from_secs(4);
const RETURN_PAUSE: Duration = Duration::from_millis(100);

/// One execution of one leaf.
pub struct Reader {
    context: Arc<QueryContext>,
    spec: LeafSpec,
    /// Whether rows of this node are wanted in blocks as well.
    is_packing: bool,
    acceptance: Acceptance,
    tried: FailedPaths,
    attempt: u32,
    /// Zones accepted before the running attempt.
    zones_before: u64,
    running: Option<ScanStream>,
    /// How each partition of the running attempt was asked for.
    asked: BTreeMap<PartitionId, Order>,
    skipped: BTreeSet<PartitionId>,
    /// Rows of these came damaged in the running attempt.
    damaged: BTreeSet<PartitionId>,
    gaps: BTreeMap<PartitionId, Gap>,
    work: Vec<NodeWork>,
    /// What the answers of the running attempt say of nodes that did not come to their end yet.
    unfinished: BTreeMap<NodeId, NodeWork>,
    released: VecDeque<RowSlice>,
    /// For nodes that may find a way back.
    waited: Duration,
    ended: bool,
}

/// What came of the start of an attempt.
#[derive(PartialEq, Eq)]
enum Start {
    /// It runs, or there is nothing left to do.
    Done,
    /// What is missing may be had in a moment.
    Wait,
}

impl Reader {
    /// Nothing is sent before the first call of [`Reader::next`].
    pub fn new(context: Arc<QueryContext>, spec: LeafSpec) -> Reader {
        let expected = spec.partitions.iter().map(|partition| (partition.id, partition.stats.as_ref().map(|s| s.rows)));
        Reader {
            acceptance: Acceptance::new(expected.collect::<Vec<_>>(), spec.limit, context.allow_partial),
            context,
            spec,
            is_packing: false,
            tried: FailedPaths::default(),
            attempt: 0,
            zones_before: 0,
            running: None,
            asked: BTreeMap::new(),
            skipped: BTreeSet::new(),
            damaged: BTreeSet::new(),
            gaps: BTreeMap::new(),
            work: Vec::new(),
            unfinished: BTreeMap::new(),
            released: VecDeque::new(),
            waited: Duration::ZERO,
            ended: false,
        }
    }

    /// The rows of this node in blocks as well, as those of others come: for who passes them on.
    pub fn packing(mut self) -> Reader {
        self.is_packing = true;
        self
    }

    /// The next batch; `None` when every partition has its outcome.
    pub async fn next(&mut self) -> Option<Result<RowSlice, ReadError>> {
        loop {
            if let Some(arrived) = self.released.pop_front() {
                return Some(Ok(arrived));
            }
            if self.ended {
                return None;
            }
            if let Err(error) = self.step().await {
                self.running = None;
                self.ended = true;
                return Some(Err(error));
            }
        }
    }

    /// Takes one message, or starts the next attempt, or concludes.
    async fn step(&mut self) -> Result<(), ReadError> {
        if self.acceptance.satisfied() {
            return self.conclude(None);
        }
        let context = Arc::clone(&self.context);
        let Some(running) = &mut self.running else {
            if self.start()? == Start::Wait {
                self.waited += RETURN_PAUSE;
                // It is asked for at the next attempt, which also sees the end.
                let _ = tokio::time::timeout(RETURN_PAUSE, context.stop.raised()).await;
            }
            return Ok(());
        };
        let message = tokio::select! {
            biased;
            reason = context.stop.raised() => return self.conclude(Some(reason)),
            message = running.next() => message,
        };
        match message {
            Some(ScanMessage::Zones(answers)) => {
                let mut answers = answers.into_iter();
                while let Some(answer) = answers.next() {
                    let more = match answer.payload {
                        ZonePayload::Packed { answers, .. } | ZonePayload::Block { answers, .. } => {
                            answers.saturating_sub(1) as usize
                        }
                        _ => 0,
                    };
                    self.accept(std::iter::once(answer).chain(answers.by_ref().take(more)).collect())?;
                }
            }
            Some(ScanMessage::Failed(failure)) => {
                if let Some(load) = failure.load {
                    context.overview.replied(&failure.node, load);
                }
                if failure.code.is_of_query() {
                    let BranchFailure { code, message, node, route, .. } = failure;
                    return Err(ReadError::Query { code, message, node, route });
                }
                self.note_failure(&failure);
            }
            Some(ScanMessage::Done { work, skipped, load }) => {
                if let Some(load) = load {
                    context.overview.replied(&work.node, load);
                }
                self.settle(&work);
                if work.rows_scanned > 0 || work.bytes_scanned > 0 || skipped.is_empty() {
                    self.work.push(work);
                }
                self.skipped.extend(skipped);
            }
            None => self.end_attempt(),
        }
        Ok(())
    }

    fn start(&mut self) -> Result<Start, ReadError> {
        let ended = |()| Start::Done;
        if let Some(reason) = self.context.stop.reason() {
            return self.conclude(Some(reason)).map(ended);
        }
        let missing = self.acceptance.missing();
        if missing.is_empty() {
            return self.conclude(None).map(ended);
        }
        let time_left = self.context.deadline.since((self.context.relay.clock)());
        let wanted: Vec<PartitionId> = missing.keys().copied().collect();
        let assignment = self.context.assignment(&wanted, &self.tried);
        for id in &assignment.unassigned {
            self.gaps.entry(*id).or_insert_with(|| no_holder(&*self.context.overview, id));
        }
        if assignment.orders.is_empty() {
            if self.waited < RETURN_MAX.min(time_left / 2) && self.may_return(&assignment.unassigned) {
                return Ok(Start::Wait);
            }
            return self.conclude(None).map(ended);
        }
        self.context.overview.ordered(&assignment.orders);
        self.asked.clear();
        for order in &assignment.orders {
            for id in &order.partitions {
                let single = Order { path: order.path.clone(), partitions: vec![*id] };
                self.asked.insert(*id, single);
            }
        }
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
            in_flight: assignment.in_flight,
            scan: Arc::clone(&self.spec.scan),
            limit: self.acceptance.rows_left(),
        };
        // A flag of its own: dropping this attempt's stream ends this attempt's jobs, not the query.
        let output = if self.is_packing { Output::Packed } else { Output::Batches };
        self.running = Some(self.context.relay.run(request, Stop::default(), output));
        Ok(Start::Done)
    }

    /// Whether some of these may be had in a moment. Who takes what there is does not wait for it.
    fn may_return(&self, missing: &[PartitionId]) -> bool {
        let gone = |id: &PartitionId| self.gaps.get(id).and_then(|gap| gap.node.as_ref());
        !self.context.allow_partial && missing.iter().any(|id| self.context.overview.may_return(id, gone(id)))
    }

    /// Counts an answer's work until its node tells all of its own; a reader that is satisfied early never hears that.
    fn note_work(&mut self, answer: &ZoneAnswer) {
        let asked = self.asked.get(&answer.partition);
        let links = asked.map_or(0, |order| order.path.nodes().len().saturating_sub(1) as u64);
        // Rows are said with every part, and count once.
        let counts = answer.last && answer.how == How::Scanned;
        let spent = Usage {
            cpu: answer.cpu,
            bytes_sent: answer.payload.bytes_sent() * links,
            rows_scanned: if counts { answer.rows_scanned } else { 0 },
        };
        self.context.meter.add(spent);
        let work = self.unfinished.entry(answer.node.clone()).or_insert_with(|| NodeWork {
            node: answer.node.clone(),
            route: asked.map(|order| order.path.nodes().to_vec()).unwrap_or_default(),
            cpu: Duration::ZERO,
            rows_scanned: 0,
            bytes_scanned: 0,
            bytes_sent: 0,
        });
        work.cpu += answer.cpu;
        work.rows_scanned += spent.rows_scanned;
        work.bytes_scanned += answer.bytes_scanned;
        // Rows of this node are sent by nobody.
        work.bytes_sent += if links > 0 { answer.payload.bytes_sent() } else { 0 };
    }

    /// A node has told all of its work: what its answers did not say is metered now.
    fn settle(&mut self, work: &NodeWork) {
        let known = self.unfinished.remove(&work.node);
        let links = work.route.len().saturating_sub(1) as u64;
        let (cpu, sent, rows) =
            known.map_or_else(Default::default, |known| (known.cpu, known.bytes_sent, known.rows_scanned));
        self.context.meter.add(Usage {
            cpu: work.cpu.saturating_sub(cpu),
            bytes_sent: work.bytes_sent.saturating_sub(sent) * links,
            rows_scanned: work.rows_scanned.saturating_sub(rows),
        });
    }

    /// Takes answers that share a payload, most often one.
    fn accept(&mut self, answers: Vec<ZoneAnswer>) -> Result<(), ReadError> {
        let mut is_wanted = false;
        for answer in &answers {
            // What cannot be is not billed.
            is_wanted |= self.acceptance.interest(answer, self.attempt)? == Interest::Wanted;
            self.note_work(answer);
        }
        if !is_wanted {
            return Ok(());
        }
        // Groups of several zones in one block are merged.
        let is_merged =
            answers.len() > 1 && matches!(self.spec.scan.stage.as_deref(), Some(PartialStage::Aggregate(_)));
        if is_merged {
            self.acceptance.check_apart(&answers, self.attempt)?;
        }
        match self.open(&answers) {
            Ok(rows) => {
                let of = |answer: &ZoneAnswer| (answer.node.clone(), answer.partition);
                let merged: Vec<_> = answers.iter().filter(|_| is_merged).map(of).collect();
                let mut at = 0;
                for answer in answers {
                    // Fits: together the answers have as many rows as came.
                    let count = answer.rows as usize;
                    let own = rows.as_ref().filter(|_| count > 0).map(|rows| rows.slice(at, count));
                    at += count;
                    for rows in self.acceptance.offer(answer, own, self.attempt)? {
                        self.release(rows);
                    }
                }
                self.acceptance.check_whole(&merged)?;
            }
            // The zones stay open, so they are asked for again.
            Err(message) => {
                for answer in answers {
                    let order = self.asked.get(&answer.partition);
                    let route = order.map_or_else(Vec::new, |order| order.path.nodes().to_vec());
                    let (node, code, message) = (Some(answer.node), FailureKind::DataLoss, message.clone());
                    self.damaged.insert(answer.partition);
                    self.gaps.insert(answer.partition, Gap { node, route, code, message });
                }
            }
        }
        Ok(())
    }

    /// Zones that came in one block leave together again.
    fn release(&mut self, rows: RowSlice) {
        match self.released.back_mut() {
            Some(before) if let Some(joined) = before.joined(&rows) => *before = joined,
            _ => self.released.push_back(rows),
        }
    }

    /// The rows of answers that share a payload, after its checksum; never more or fewer than their headers say. Packed
    /// rows stay packed.
    fn open(&self, answers: &[ZoneAnswer]) -> Result<Option<RowSlice>, String> {
        let [answer, others @ ..] = answers else { return Ok(None) };
        let wrong = |error: String| format!("zone {}: {error}", answer.zone);
        let rows = answers.iter().try_fold(0_u64, |rows, answer| rows.checked_add(answer.rows));
        let other_rows = || wrong("the rows are not those of its header".into());
        let batch = match &answer.payload {
            ZonePayload::Batch(batch) => batch.clone(),
            ZonePayload::Packed { answers: expected, .. } | ZonePayload::Block { answers: expected, .. } => {
                let is_alone = |answer: &ZoneAnswer| matches!(answer.payload, ZonePayload::None);
                if answers.len() != *expected as usize || !others.iter().all(is_alone) {
                    return Err(wrong(format!(
                        "its rows are shared with {} of {expected}",
                        plural(answers.len(), "answer")
                    )));
                }
                let block = self.block(&answer.payload).map_err(wrong)?;
                if Some(block.rows() as u64) != rows {
                    return Err(other_rows());
                }
                return Ok(Some(block.into()));
            }
            ZonePayload::None if answer.rows == 0 => return Ok(None),
            ZonePayload::None if self.spec.schema.fields().is_empty() => {
                let options = RecordBatchOptions::new().with_row_count(usize::try_from(answer.rows).ok());
                RecordBatch::try_new_with_options(Arc::clone(&self.spec.schema), Vec::new(), &options)
                    .map_err(|error| error.to_string())?
            }
            ZonePayload::None => return Err(wrong(format!("{} without data", plural(answer.rows, "row")))),
        };
        if Some(batch.num_rows() as u64) != rows || batch.schema().fields() != self.spec.schema.fields() {
            return Err(other_rows());
        }
        // Metadata may differ on the way; the plan promised this schema.
        RecordBatch::try_new_with_options(
            Arc::clone(&self.spec.schema),
            batch.columns().to_vec(),
            &RecordBatchOptions::new().with_row_count(Some(batch.num_rows())),
        )
        .map(|batch| Some(batch.into()))
        .map_err(|error| error.to_string())
    }

    /// The block of a payload; one from another node after a look whether it is as it was sent, and readable.
    fn block(&self, payload: &ZonePayload) -> Result<RowBlock, String> {
        let block = match payload {
            ZonePayload::Packed { bytes, xxh3, .. } if checksum(bytes) != *xxh3 => {
                return Err("the checksum does not fit".into());
            }
            ZonePayload::Packed { bytes, .. } => {
                Some(RowBlock::open(bytes.clone(), &self.spec.schema).map_err(|error| error.to_string())?)
            }
            ZonePayload::Block { block, .. } => block.clone().in_schema(&self.spec.schema),
            ZonePayload::None | ZonePayload::Batch(_) => None,
        };
        block.ok_or_else(|| "its columns are others".into())
    }

    fn note_failure(&mut self, failure: &BranchFailure) {
        for id in &failure.partitions {
            if self.asked.contains_key(id) {
                // Who used up the time is told, not the one that later finds none left.
                if self.gaps.get(id).is_none_or(|gap| gap.code != FailureKind::DeadlineExceeded) {
                    self.gaps.insert(*id, Gap::from_failure(failure));
                }
                self.skipped.remove(id);
                if failure.code == FailureKind::FailedPrecondition {
                    self.tried.refused(*id, failure.node.clone());
                }
            }
        }
        if let [.., from, to] = failure.route.as_slice()
            && failure.code == FailureKind::Unavailable
        {
            self.tried.broke(Link::between(from, to));
        }
    }

    fn end_attempt(&mut self) {
        self.running = None;
        self.acceptance.end_attempt();
        let missing: Vec<PartitionId> = self.acceptance.missing().into_keys().collect();
        // Skipped for a limit that then was not reached: nobody failed, so the same holder may be asked again.
        let is_excused = |id: &PartitionId| self.skipped.contains(id) && !self.damaged.contains(id);
        // But where nothing new came and nobody failed, all count: else they were skipped and asked for for ever.
        let stuck = self.acceptance.accepted_zones() == self.zones_before && missing.iter().all(is_excused);
        let unanswered = missing.iter().filter(|id| stuck || !is_excused(id));
        let unanswered: Vec<Order> = unanswered.filter_map(|id| self.asked.get(id).cloned()).collect();
        self.tried.record(&unanswered);
        self.zones_before = self.acceptance.accepted_zones();
        self.skipped.clear();
        self.damaged.clear();
        self.attempt += 1;
    }

    fn conclude(&mut self, stopped: Option<StopReason>) -> Result<(), ReadError> {
        self.running = None;
        self.acceptance.end_attempt();
        self.ended = true;
        if stopped == Some(StopReason::Cancelled) {
            return Err(ReadError::Cancelled);
        }
        let satisfied = self.acceptance.satisfied();
        let missing: Vec<(PartitionId, Gap)> = match satisfied {
            true => Vec::new(),
            false => self.acceptance.missing().into_keys().map(|id| (id, self.gap(&id, stopped))).collect(),
        };
        if !missing.is_empty() && !self.context.allow_partial {
            // The time of a hop is over a little before that of the query, and is the same end.
            let late = missing.iter().any(|(_, gap)| gap.code == FailureKind::DeadlineExceeded);
            return Err(match stopped.is_some() || late {
                true => ReadError::Expired(missing),
                false => ReadError::Missing(missing),
            });
        }
        let mut outcomes = self.read_outcomes();
        for partition in &self.spec.partitions {
            outcomes.entry(partition.id).or_insert(PartitionOutcome::NotNeeded);
        }
        outcomes.extend(missing.into_iter().map(|(id, gap)| (id, PartitionOutcome::Missing(gap))));
        let work = self.all_work();
        self.context.sink.ended(self.spec.scan.leaf, LeafEnd::Ended, outcomes, work);
        Ok(())
    }

    /// Returns the outcomes of the partitions that were read completely or contributed rows.
    fn read_outcomes(&self) -> BTreeMap<PartitionId, PartitionOutcome> {
        let answered = self.acceptance.answered().map(|(id, rows, how)| (id, PartitionOutcome::Answered { rows, how }));
        answered.chain(self.acceptance.partly_read().map(|id| (id, PartitionOutcome::PartlyRead))).collect()
    }

    fn all_work(&mut self) -> Vec<NodeWork> {
        let mut work = std::mem::take(&mut self.work);
        work.extend(std::mem::take(&mut self.unfinished).into_values());
        work
    }

    fn gap(&self, id: &PartitionId, stopped: Option<StopReason>) -> Gap {
        if let Some(gap) = self.gaps.get(id) {
            return gap.clone();
        }
        let path = self.asked.get(id).map(|order| order.path.nodes().to_vec()).unwrap_or_default();
        let (code, message) = match stopped {
            Some(_) => (FailureKind::DeadlineExceeded, "had not answered when the time was over"),
            None => (FailureKind::Unavailable, "did not answer for all of it"),
        };
        Gap { node: path.last().cloned(), route: path, code, message: message.into() }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        if !self.ended {
            let outcomes = self.read_outcomes();
            let work = self.all_work();
            self.context.sink.ended(self.spec.scan.leaf, LeafEnd::Dropped, outcomes, work);
        }
    }
}

fn no_holder(overview: &dyn Overview, id: &PartitionId) -> Gap {
    match overview.last_holder(id) {
        Some((node, route)) => {
            // One that is there had to leave the day out, and says why in its log. One that was heard a moment ago may
            // be gone.
            let snapshot = overview.snapshot();
            let is_there = snapshot.nodes.get(&node).is_some_and(|view| view.alive)
                && (node == snapshot.reader || snapshot.graph.reachable(&snapshot.reader).contains(&node));
            let message =
                if is_there { "is there, but does not hold it" } else { "held it last and cannot be reached" };
            Gap { node: Some(node), route, code: FailureKind::Unavailable, message: message.into() }
        }
        None => Gap {
            node: None,
            route: Vec::new(),
            code: FailureKind::Unavailable,
            message: "no node that can be reached holds it".into(),
        },
    }
}

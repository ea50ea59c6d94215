//! Scans zones that this node holds: small jobs of one zone or a few ([`job`]), on the pool passed in.
//!
//! A query keeps a few jobs in flight for every thread of the pool, so that no query fills the pool's queue. Jobs never
//! block, and where DataFusion evaluates the predicate they give their turn back in between ([`evaluation`]). Their
//! results are taken in the order of the zones. A job that is lost or panics is an error, never the end of the stream.
//! Cancel is noticed between two zones. A zone that its bounds or its index decide is told without a job.

mod block_builder;
pub mod evaluation;
pub mod group_merge;
mod job;
mod parquet_scan;
pub mod predicate;
mod run_predicate;
mod short_circuit;
pub mod zone_groups;
pub mod zone_stage;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::future::Either;
use futures::{Stream, StreamExt, stream};
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::encoding::row_block::message::PackedEncoding;
use overlay_columnar::encoding::{checksum, size};
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::api::reason::FailureKind;
use overlay_core::lengths::in_32_bits;
use overlay_core::{NodeId, PartitionId};
use overlay_scheduler::cancellation::Stop;
use overlay_scheduler::executor::{Clock, ScanPool};
use overlay_scheduler::share::Share;
use tokio::sync::oneshot;

use crate::message::{How, ZoneAnswer, ZonePayload};
use crate::storage::pre_aggregates::PreAggregates;
use crate::storage::store::PartitionStorage;
use crate::storage::zone::Zone;
use evaluation::{Evaluation, RowCost};
use job::{RowRange, Task, Tasks, ZoneLook, Zones};
use predicate::{EvaluationError, Matches, ZoneFilter};
use zone_stage::ZoneStage;

/// A zone's rows leave in parts of about this many bytes at most, so that one message stays far below the size limit
/// of a connection and streams share it in small turns. Only a row that has more is a part that has more.
pub const PART_BYTES_MAX: usize = 1 << 20;

/// Jobs of a scan that wait or run, or whose rows were not taken yet, for every thread of the pool. Fewer: on a busy
/// node the pool is through with them before the query's task, which needs a core as well, has come to queue more, and
/// the query's turns go to others. More: rows of more zones are held beside those that are stored, about 2 MB a job.
const JOBS_PER_THREAD: usize = 8;

/// Why a zone could not be scanned; told, never looked into.
type Error = Box<dyn std::error::Error + Send + Sync>;

/// Rows that may still be handed out, shared by everything that one hop asks for.
#[derive(Debug)]
pub struct Remaining(Option<AtomicU64>);

impl Remaining {
    /// With no limit there is always room.
    pub fn new(limit: Option<u64>) -> Remaining {
        Remaining(limit.map(AtomicU64::new))
    }

    /// Takes up to `wanted` rows; gives the number taken.
    pub fn take(&self, wanted: u64) -> u64 {
        let Some(left) = &self.0 else { return wanted };
        let before = left.fetch_update(Ordering::AcqRel, Ordering::Acquire, |left| Some(left - wanted.min(left)));
        before.unwrap_or_else(|left| left).min(wanted)
    }

    /// What is left, or `None` without a limit.
    pub fn left(&self) -> Option<u64> {
        self.0.as_ref().map(|left| left.load(Ordering::Acquire))
    }

    /// Whether a limit is used up.
    pub fn exhausted(&self) -> bool {
        self.left() == Some(0)
    }
}

/// The form in which rows are wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    /// The reader is in this process.
    Batches,
    /// The rows go on to a client and are not looked at here.
    Packed,
    /// The reader is another node: packed, with checksums.
    ForPeer,
}

impl Output {
    fn is_packed(self) -> bool {
        matches!(self, Output::Packed | Output::ForPeer)
    }
}

/// Everything that the jobs of one scan share.
pub struct ScanJobs {
    pub me: NodeId,
    pub pool: Arc<dyn ScanPool>,
    /// Whose turns the jobs take.
    pub share: Share,
    /// Tells what a job computed; see [`Clock`].
    pub work_clock: Clock,
    pub filter: Arc<ZoneFilter>,
    /// What is done with the rows that match before they leave.
    pub stage: Option<ZoneStage>,
    pub remaining: Arc<Remaining>,
    pub row_cost: RowCost,
    pub stop: Stop,
    pub output: Output,
    /// See [`PART_BYTES_MAX`].
    pub part_bytes_max: usize,
}

/// What came of one zone.
pub enum ZoneOutcome {
    /// One zone that was looked at, in one part or more, and the time that it took; or several that needed no look.
    Answered(Vec<ZoneAnswer>, Duration),
    /// The limit was reached before, or the scan stopped: nothing is known of this zone.
    Skipped(PartitionId),
    /// The zone could not be scanned; another holder may do.
    Failed(PartitionId, String),
    /// The query is at fault, or the engine with it: every holder would end so.
    Refused(FailureKind, String),
}

/// A job in the pool, and who waits for what comes of it.
struct ScanJob {
    jobs: Arc<ScanJobs>,
    task: Task,
    /// `None` if it panicked.
    sender: oneshot::Sender<Option<Vec<ZoneOutcome>>>,
}

impl ScanJob {
    /// Does it, or a part of it: then the pool gets the rest back.
    fn run(mut self) {
        // Nobody waits any more: the query was cancelled while the job stood in the queue.
        if self.sender.is_closed() {
            return;
        }
        let jobs = Arc::clone(&self.jobs);
        let scanned = match catch_unwind(AssertUnwindSafe(|| jobs.prepare(&mut self.task))) {
            Ok(false) => return jobs.pool.resume(&jobs.share, Box::new(|| self.run())),
            Ok(true) => catch_unwind(AssertUnwindSafe(|| jobs.work(self.task))).ok(),
            Err(_) => None,
        };
        // The receiver may be gone by now; then nobody wants the rows.
        let _ = self.sender.send(scanned);
    }
}

impl ScanJobs {
    /// Scans the wanted zones of the partitions; `zones` gives `None` for all zones of one.
    pub fn run(
        self,
        partitions: Vec<(PartitionId, PartitionStorage, Option<Vec<u32>>)>,
    ) -> impl Stream<Item = ZoneOutcome> + Send {
        let in_flight = self.pool.width() * JOBS_PER_THREAD;
        let jobs = Arc::new(self);
        let merging = (jobs.gives_groups() && jobs.output == Output::ForPeer).then(|| {
            let zones = |(id, stored, wanted): &(PartitionId, PartitionStorage, Option<Vec<u32>>)| {
                (*id, wanted.as_ref().map_or_else(|| stored.zone_count(), Vec::len))
            };
            (Arc::clone(&jobs), partitions.iter().map(zones).collect())
        });
        let outcomes = stream::iter(Tasks::new(&jobs, partitions))
            .map(move |task| {
                let asked = task.asked();
                if asked.is_empty() {
                    return Either::Left(std::future::ready(jobs.work(task)));
                }
                if jobs.is_over() {
                    return Either::Left(std::future::ready(asked.into_iter().map(ZoneOutcome::Skipped).collect()));
                }
                let is_tiny = task.is_tiny();
                let lost = move || -> Vec<ZoneOutcome> {
                    let failed = |asked: &PartitionId| ZoneOutcome::Failed(*asked, "a scan job was lost".to_owned());
                    asked.iter().map(failed).collect()
                };
                let (sender, receiver) = oneshot::channel();
                let job = ScanJob { jobs: Arc::clone(&jobs), task, sender };
                match is_tiny {
                    true => job.run(),
                    false => jobs.pool.spawn(&jobs.share, Box::new(|| job.run())),
                }
                Either::Right(async move {
                    match receiver.await {
                        Ok(Some(outcomes)) => outcomes,
                        Ok(None) => vec![ZoneOutcome::Refused(FailureKind::Unknown, "a scan job panicked".to_owned())],
                        Err(_) => lost(),
                    }
                })
            })
            .buffered(in_flight)
            .flat_map(stream::iter);
        match merging {
            Some((jobs, asked)) => Either::Left(group_merge::merged(jobs, asked, outcomes.fuse().boxed())),
            None => Either::Right(outcomes),
        }
    }

    /// Whether nothing more is wanted.
    fn is_over(&self) -> bool {
        self.stop.reason().is_some() || self.remaining.exhausted()
    }

    /// Evaluates the predicate as far as that is for DataFusion to do and there is time. Whether the task is ready to
    /// be done.
    fn prepare(&self, task: &mut Task) -> bool {
        match task {
            Task::Zones(zones) => self.evaluate(zones.looks.iter_mut().filter_map(ZoneLook::evaluation)),
            Task::Read(file) => self.evaluate(self.opened(file)),
        }
    }

    fn evaluate<'a>(&self, zones: impl Iterator<Item = (&'a mut Evaluation, &'a ZoneRows)>) -> bool {
        self.row_cost.evaluate(&self.filter, &self.work_clock, || self.is_over(), zones)
    }

    /// Does what is to be done, on the caller's thread.
    fn work(&self, task: Task) -> Vec<ZoneOutcome> {
        match task {
            Task::Zones(Zones { told: mut outcomes, looks }) => {
                let is_same = |one: &ZoneLook, next: &ZoneLook| one.asked == next.asked;
                for looks in looks.chunk_by(is_same) {
                    match self.shares_blocks() {
                        true => outcomes.extend(self.scan_together(looks)),
                        false => outcomes.extend(looks.iter().map(|look| self.scan_zone(look))),
                    }
                }
                if self.gives_groups() { Self::told_together(outcomes) } else { outcomes }
            }
            Task::Read(file) => self.scan_file(file),
        }
    }

    /// Whether zones that are looked at together leave in one block. A limit is counted zone by zone.
    fn shares_blocks(&self) -> bool {
        self.output.is_packed() && !self.filter.counts_only() && !self.gives_groups() && self.remaining.left().is_none()
    }

    /// Whether partial states leave instead of rows.
    fn gives_groups(&self) -> bool {
        matches!(self.stage, Some(ZoneStage::Groups(_)))
    }

    /// Of the rows that match those that leave, where only the first of an order do.
    fn narrowed(&self, rows: &ZoneRows, matches: Matches) -> datafusion::error::Result<Matches> {
        match &self.stage {
            Some(ZoneStage::Top(top)) => zone_stage::top_matches(top, rows, matches),
            Some(ZoneStage::Groups(_)) | None => Ok(matches),
        }
    }

    /// Whether a count without a look at rows is an answer: no row is wanted, and no limit has to be shared.
    fn may_tell_counts(&self) -> bool {
        self.filter.counts_only() && self.remaining.left().is_none()
    }

    /// The states of all rows of a zone, where they need no look.
    fn pre_aggregated(&self, kept: &PreAggregates) -> Option<RecordBatch> {
        match &self.stage {
            Some(ZoneStage::Groups(groups)) if self.filter.may_use_index() => groups.kept_in(kept),
            _ => None,
        }
    }

    /// What there is to say of a zone, one of so many of its partition, before its rows are looked at.
    fn answer(&self, asked: PartitionId, zone: &Zone, zone_count: usize, how: How) -> ZoneAnswer {
        ZoneAnswer {
            asked,
            // The names come from the zone itself, not from what was asked: the reader compares.
            partition: zone.partition,
            zone: zone.index,
            zone_count: in_32_bits(zone_count),
            part: 0,
            last: true,
            rows: 0,
            rows_scanned: zone.rows.len() as u64,
            bytes_scanned: 0,
            cpu: Duration::ZERO,
            how,
            cut: false,
            node: self.me.clone(),
            payload: ZonePayload::None,
        }
    }

    /// What an error makes of a zone, or of several from this one on.
    fn failed(&self, asked: PartitionId, zone: impl fmt::Display, error: &Error) -> ZoneOutcome {
        match EvaluationError::find(error.as_ref()) {
            Some(failed) => ZoneOutcome::Refused(FailureKind::InvalidArgument, failed.to_string()),
            None => ZoneOutcome::Failed(asked, format!("zone {zone}: {error}")),
        }
    }

    fn scan_zone(&self, look: &ZoneLook) -> ZoneOutcome {
        let (asked, zone) = (look.asked, look.zone);
        if self.is_over() {
            return ZoneOutcome::Skipped(asked);
        }
        let start = (self.work_clock)();
        match self.filter_zone(look) {
            Ok(Some(mut answers)) => {
                let took = look.cpu_before() + (self.work_clock)().since(start);
                if let Some(first) = answers.first_mut() {
                    first.cpu = took;
                }
                ZoneOutcome::Answered(answers, took)
            }
            Ok(None) => ZoneOutcome::Skipped(asked),
            Err(error) => self.failed(asked, zone, &error),
        }
    }

    fn matches(&self, look: &ZoneLook) -> datafusion::error::Result<Matches> {
        let zone_rows = &look.entry().rows;
        match (&look.look, self.filter.resolve(&look.held.typed)) {
            (RowRange::Compare(open), Some(terms)) => self.filter.apply_typed(zone_rows, &terms, open),
            (RowRange::TakeAll, _) => Ok(Matches::all(zone_rows)),
            (RowRange::Evaluate(evaluation), _) => evaluation.matches(&self.filter, zone_rows),
            (RowRange::Compare(_), None) => self.filter.apply(zone_rows),
        }
    }

    fn filter_zone(&self, look: &ZoneLook) -> Result<Option<Vec<ZoneAnswer>>, Error> {
        let entry = look.entry();
        let mut answer = self.answer(look.asked, entry, look.held.zones.len(), How::Scanned);
        answer.bytes_scanned = column_bytes(&entry.rows, self.filter.columns());
        if let (Some(ZoneStage::Groups(groups)), RowRange::TakeAll) = (&self.stage, &look.look) {
            let states = groups.of_all(&entry.rows, look.held.typed.pre_aggregates(look.zone as usize))?;
            return Ok(Some(vec![Self::hand_out_groups(answer, states)]));
        }
        self.hand_out(answer, &entry.rows, &self.narrowed(&entry.rows, self.matches(look)?)?)
    }

    /// The answer with the rows that match, as many as the limit leaves; `None` if it leaves none.
    fn hand_out(
        &self,
        mut answer: ZoneAnswer,
        zone_rows: &ZoneRows,
        matches: &Matches,
    ) -> Result<Option<Vec<ZoneAnswer>>, Error> {
        if let Some(ZoneStage::Groups(groups)) = &self.stage {
            return Ok(Some(vec![Self::hand_out_groups(answer, groups.of(zone_rows, matches)?)]));
        }
        let matched = matches.rows as u64;
        let rows = self.remaining.take(matched);
        if rows == 0 && matched > 0 {
            return Ok(None);
        }
        answer.rows = rows;
        answer.cut = rows < matched;
        if rows == 0 || self.filter.counts_only() {
            return Ok(Some(vec![answer]));
        }
        let batch = self.filter.take(zone_rows, matches, rows as usize)?;
        if !self.output.is_packed() {
            answer.payload = ZonePayload::Batch(batch);
            return Ok(Some(vec![answer]));
        }
        self.in_parts(answer, &batch).map(Some)
    }

    /// The answer with its partial states, which are a zone's rows to all who pass them on. How they leave for another node is for
    /// [`group_merge`] to say.
    fn hand_out_groups(mut answer: ZoneAnswer, states: RecordBatch) -> ZoneAnswer {
        answer.rows = states.num_rows() as u64;
        if answer.rows > 0 {
            answer.payload = ZonePayload::Batch(states);
        }
        answer
    }

    /// The same outcomes in one, as far as they follow each other: states are so small that a message a zone would cost
    /// more than they do.
    fn told_together(outcomes: Vec<ZoneOutcome>) -> Vec<ZoneOutcome> {
        let mut together: Vec<ZoneOutcome> = Vec::new();
        for outcome in outcomes {
            match (together.last_mut(), outcome) {
                (Some(ZoneOutcome::Answered(before, took_before)), ZoneOutcome::Answered(answers, took)) => {
                    before.extend(answers);
                    *took_before += took;
                }
                (_, outcome) => together.push(outcome),
            }
        }
        together
    }

    fn packed(&self, block: RowBlock, answers: u32) -> ZonePayload {
        match self.output {
            Output::ForPeer => {
                let bytes = block.bytes().clone();
                ZonePayload::Packed { xxh3: checksum(&bytes), bytes, answers }
            }
            _ => ZonePayload::Block { block, answers },
        }
    }

    /// The answer with its rows in blocks, in as many parts as their size asks for.
    fn in_parts(&self, answer: ZoneAnswer, batch: &RecordBatch) -> Result<Vec<ZoneAnswer>, Error> {
        let parts = size::parts(batch, &PackedEncoding, self.part_bytes_max as u64)?;
        let last = parts.len() - 1;
        let parts = parts.into_iter().enumerate().map(|(part, rows)| {
            // Of the texts each part has only those of its own rows.
            let block = RowBlock::of_batch(&batch.slice(rows.start, rows.len()))?;
            Ok(ZoneAnswer {
                part: in_32_bits(part),
                last: part == last,
                rows: rows.len() as u64,
                // Billed once, with the first part.
                bytes_scanned: if part == 0 { answer.bytes_scanned } else { 0 },
                cpu: if part == 0 { answer.cpu } else { Duration::ZERO },
                payload: self.packed(block, 1),
                ..answer.clone()
            })
        });
        parts.collect()
    }
}

/// Bytes of the columns' values in the table's types; dictionaries, which many zones share, are left out.
fn column_bytes(rows: &ZoneRows, columns: impl Iterator<Item = usize>) -> u64 {
    let width = |column: usize| {
        let data_type = rows.schema().field(column).data_type();
        match data_type {
            arrow::datatypes::DataType::Dictionary(key, _) => key.primitive_width().unwrap_or(0),
            other => other.primitive_width().unwrap_or(0),
        }
    };
    columns.map(|column| (width(column) * rows.len()) as u64).sum()
}

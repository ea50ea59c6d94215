//! Answers a scan from [summaries](crate::summary): with their segments, or with the states of an aggregate.
//!
//! The zones without a suitable summary are *declined*, and their rows are read afterwards.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::FilterBuilder;
use arrow::datatypes::SchemaRef;
use datafusion::error::Result;
use futures::future::{BoxFuture, lazy};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;
use overlay_core::lengths::to_u32;
use parking_lot::Mutex;

use super::combined_zones::attach;
use super::evaluation::Evaluation;
use super::job::Task;
use super::predicate::ZoneFilter;
use super::zone_groups::periods::Periods;
use super::zone_groups::segments::{SegmentAggregate, may_have_long_segments};
use super::zone_stage::ZoneStage;
use super::{Error, Output, ScanJobs, ScanTarget, ZoneOutcome, charge, plan_slice};
use crate::message::{PartialStage, ZoneAccess, ZoneResult};
use crate::segment::{Measure, Resolution, Statistic};
use crate::storage::store::PartitionStorage;
use crate::storage::zone::Zone;
use crate::summary::{BlockSource, SegmentRequest, Segments, Summaries, end_time_slice};

/// The work at which a job is full, in segments or rows. It takes about a millisecond.
const JOB_WORK_MAX: usize = 1 << 16;

/// The fixed work for a block that is read, and for one that is only reported.
const READ_BLOCK_WORK: usize = 1 << 10;
const EXCLUDED_BLOCK_WORK: usize = 1 << 6;

/// The work for each zone of a cached block. It bounds a job that has to read the rows after all.
const ZONE_WORK: usize = 1 << 7;

/// The zones whose segments are computed from rows together. Each row may be a segment, so this bounds a job's output.
const ROW_ZONES_MAX: usize = 4;

/// The origin of segments.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Summaries,
    Rows,
}

/// The access of one scan to summaries.
pub struct SummaryScan {
    summaries: Arc<Summaries>,
    product: Product,
    declined: Mutex<Vec<ScanTarget>>,
}

enum Product {
    Segments { resolution: Resolution, request: Arc<SegmentRequest>, statistics: Vec<Statistic>, schema: SchemaRef },
    States(Box<SegmentAggregate>),
}

/// The way in which the blocks of one partition are read.
pub(super) struct PartitionPlan {
    pub resolution: Resolution,
    pub request: Arc<SegmentRequest>,
    /// Empty unless the scan aggregates.
    pub periods: Periods,
}

/// The requested zones of one block.
struct BlockScan {
    requested: PartitionId,
    source: BlockSource,
    origin: Origin,
    plan: Arc<PartitionPlan>,
    /// At least one, in ascending order.
    zones: Vec<usize>,
    /// Those of `zones` that may have a matching row.
    candidates: Vec<usize>,
}

/// The blocks of one job.
pub(super) struct SummaryTask {
    pub partitions: Vec<PartitionId>,
    pub runs_inline: bool,
    future: BoxFuture<'static, Vec<ZoneOutcome>>,
    outcomes: Poll<Vec<ZoneOutcome>>,
    cpu: Duration,
}

impl SummaryScan {
    /// Returns `None` unless summaries may answer the `requested` stage, which has been `prepared` for zones.
    ///
    /// # Errors
    /// Fails if a stage of segments does not suit the table.
    pub fn new(
        summaries: &Arc<Summaries>,
        requested: Option<&PartialStage>,
        prepared: Option<&ZoneStage>,
        filter: &ZoneFilter,
        targets: &[ScanTarget],
    ) -> Result<Option<SummaryScan>> {
        let table = filter.table();
        let product = match (requested, prepared) {
            (Some(PartialStage::Segments(stage)), _) => Product::Segments {
                resolution: stage.resolution,
                request: Arc::new(SegmentRequest::new(stage, filter.predicate(), table)?),
                statistics: stage.statistics.iter().copied().collect(),
                schema: stage.schema(table)?,
            },
            (_, Some(ZoneStage::Groups(groups)))
                if filter.may_use_index()
                    && targets.iter().any(|(_, storage, _)| may_have_long_segments(storage.stats(), table))
                    && let Some(aggregate) = SegmentAggregate::new(groups, filter.predicate()) =>
            {
                Product::States(Box::new(aggregate))
            }
            _ => return Ok(None),
        };
        Ok(Some(SummaryScan { summaries: Arc::clone(summaries), product, declined: Mutex::default() }))
    }

    /// Scans `targets`: their summaries, then the rows of the declined zones.
    pub(super) fn run(
        self: Arc<Self>,
        jobs: Arc<ScanJobs>,
        targets: Vec<ScanTarget>,
    ) -> BoxStream<'static, ZoneOutcome> {
        let mut outcomes = Arc::clone(&self).run_tasks(Arc::clone(&jobs), in_time_order(targets), Origin::Summaries);
        if !jobs.is_aggregating() {
            let scan = Arc::clone(&self);
            let jobs = Arc::clone(&jobs);
            let of_rows = lazy(move |_| Arc::clone(&scan).run_tasks(jobs, scan.take_declined(), Origin::Rows));
            outcomes = outcomes.chain(of_rows.flatten_stream()).boxed();
        }
        outcomes.chain(lazy(move |_| ScanJobs::scan_rows(jobs, self.take_declined())).flatten_stream()).boxed()
    }

    fn run_tasks(
        self: Arc<Self>,
        jobs: Arc<ScanJobs>,
        targets: Vec<ScanTarget>,
        origin: Origin,
    ) -> BoxStream<'static, ZoneOutcome> {
        ScanJobs::run_tasks(Arc::clone(&jobs), self.tasks(jobs, targets, origin), false)
    }

    /// Returns the declined zones, once all tasks have finished.
    fn take_declined(&self) -> Vec<ScanTarget> {
        in_time_order(std::mem::take(&mut *self.declined.lock()))
    }

    /// Groups the blocks of `targets` into tasks, in the order of their rows.
    fn tasks(
        self: Arc<Self>,
        jobs: Arc<ScanJobs>,
        targets: Vec<ScanTarget>,
        origin: Origin,
    ) -> impl Iterator<Item = Task> + Send {
        let mut remaining = {
            let scan = Arc::clone(&self);
            let jobs = Arc::clone(&jobs);
            targets.into_iter().flat_map(move |target| scan.blocks(&jobs, target, origin))
        };
        let mut is_small = true;
        std::iter::from_fn(move || {
            let mut blocks = Vec::new();
            let mut work = 0;
            while work < JOB_WORK_MAX
                && let Some(block) = remaining.next()
            {
                work += block.work();
                blocks.push(block);
            }
            if blocks.is_empty() {
                return None;
            }
            is_small &= work < JOB_WORK_MAX;
            let mut partitions = Vec::from_iter(blocks.iter().map(|block| block.requested));
            partitions.dedup();
            Some(Task::Summaries(SummaryTask {
                partitions,
                runs_inline: (is_small && plan_slice::is_active()) || blocks.iter().all(|it| it.candidates.is_empty()),
                future: Arc::clone(&self).read_all(Arc::clone(&jobs), blocks).boxed(),
                outcomes: Poll::Pending,
                cpu: Duration::ZERO,
            }))
        })
    }

    fn blocks(&self, jobs: &ScanJobs, (requested, storage, zone_ids): ScanTarget, origin: Origin) -> Vec<BlockScan> {
        let Some(plan) = self.plan(jobs, &storage).map(Arc::new) else {
            self.declined.lock().push((requested, storage, zone_ids));
            return Vec::new();
        };
        // The usual scan reports a zone that does not exist.
        if let Some(unknown) = zone_ids.iter().flatten().find(|zone| **zone as usize >= storage.zone_count()) {
            self.declined.lock().push((requested, storage.clone(), Some(vec![*unknown])));
        }
        let mut blocks = Vec::new();
        for source in BlockSource::all(&self.summaries, &storage, jobs.filter.table(), plan.resolution) {
            let mut zones = Vec::from_iter(source.zones());
            if let Some(ids) = &zone_ids {
                zones.retain(|zone| ids.contains(&to_u32(*zone)));
            }
            if zones.is_empty() {
                continue;
            }
            let mut candidates = source.candidates(&plan.request, &zones);
            if let PartitionStorage::InMemory(partition) = &storage
                && plan.request.has_other_conditions()
            {
                candidates.retain(|zone| jobs.filter.chosen_rows(&partition.zones[*zone].rows).is_some());
            }
            let block = BlockScan { requested, source, origin, plan: Arc::clone(&plan), zones, candidates };
            match origin {
                Origin::Rows => block.divide(&mut blocks),
                Origin::Summaries if block.source.may_have_summary() => blocks.push(block),
                Origin::Summaries => self.decline(&block),
            }
        }
        blocks
    }

    fn plan(&self, jobs: &ScanJobs, storage: &PartitionStorage) -> Option<PartitionPlan> {
        match &self.product {
            Product::Segments { resolution, request, .. } => Some(PartitionPlan {
                resolution: *resolution,
                request: Arc::clone(request),
                periods: Periods::default(),
            }),
            Product::States(_) if jobs.should_stop() => None,
            Product::States(aggregate) => {
                // The bounds of the zones are faster still.
                if let (Some(ZoneStage::Groups(groups)), PartitionStorage::InMemory(partition)) = (&jobs.stage, storage)
                    && groups.states_from_bounds(&partition.index, partition.stats.rows).is_some()
                {
                    return None;
                }
                aggregate.plan(storage.stats())
            }
        }
    }

    fn decline(&self, block: &BlockScan) {
        let zones = block.zones.iter().map(|zone| to_u32(*zone)).collect();
        self.declined.lock().push((block.requested, block.source.partition().clone(), Some(zones)));
    }

    async fn read_all(self: Arc<Self>, jobs: Arc<ScanJobs>, blocks: Vec<BlockScan>) -> Vec<ZoneOutcome> {
        let mut outcomes = Vec::new();
        for mut block in blocks {
            let messages = match block.read(&jobs).await {
                Ok(Some(segments)) => self.emit(&jobs, &block, segments),
                Ok(None) => {
                    self.decline(&block);
                    continue;
                }
                Err(error) => Err(error.into()),
            };
            match messages {
                Ok(all) => outcomes.extend(all.into_iter().map(|it| ZoneOutcome::Completed(it, Duration::ZERO))),
                Err(error) => outcomes.push(jobs.failure_outcome(block.requested, block.zones[0], &error)),
            }
        }
        outcomes
    }

    /// Returns the results of a block, grouped into messages.
    fn emit(&self, jobs: &ScanJobs, block: &BlockScan, segments: Segments) -> Result<Vec<Vec<ZoneResult>>, Error> {
        let mut results = block.empty_results(jobs, &segments.read_zones);
        if segments.first_rows.is_empty() {
            return Ok(vec![results]);
        }
        let partition = block.source.partition();
        let (mut batch, first_rows) = match &self.product {
            Product::Segments { statistics, schema, .. } => {
                let columns = statistics.iter().map(|statistic| Arc::clone(&segments.columns[statistic])).collect();
                (RecordBatch::try_new(Arc::clone(schema), columns)?, segments.first_rows)
            }
            Product::States(aggregate) => {
                let zone_rows = (jobs.output != Output::Stored).then(|| partition.zone_rows());
                aggregate.states(&segments, &block.plan.periods, zone_rows)?
            }
        };
        if jobs.output == Output::Stored {
            attach(&mut results, batch);
            return Ok(vec![results]);
        }
        let mut start = 0;
        for result in &mut results {
            let zone_end = to_u32(partition.rows_of_zone(result.zone as usize).end);
            let end = first_rows.partition_point(|row| *row < zone_end);
            result.rows = (end - start) as u64;
            start = end;
        }
        let is_packed = jobs.output.is_packed() && !jobs.is_aggregating();
        if is_packed && batch.num_rows() <= JOB_WORK_MAX {
            let shared = RowBlock::from_batch(&batch)?;
            if shared.bytes().len() <= jobs.part_bytes_max {
                results[0].payload = jobs.block_payload(shared, to_u32(results.len()));
                return Ok(vec![results]);
            }
        }
        let mut messages = Vec::new();
        for result in results {
            let rows = batch.slice(0, result.rows as usize);
            batch = batch.slice(rows.num_rows(), batch.num_rows() - rows.num_rows());
            if is_packed && result.rows > 0 {
                messages.push(jobs.pack_in_parts(result, &rows)?);
            } else {
                messages.push(vec![ScanJobs::emit_states(result, rows)]);
            }
        }
        Ok(messages)
    }
}

impl BlockScan {
    /// Appends parts that have at most [`ROW_ZONES_MAX`] candidates each.
    fn divide(mut self, parts: &mut Vec<BlockScan>) {
        while let Some(&next) = self.candidates.get(ROW_ZONES_MAX) {
            parts.push(BlockScan {
                source: self.source.unopened(),
                plan: Arc::clone(&self.plan),
                zones: self.zones.drain(..self.zones.partition_point(|zone| *zone < next)).collect(),
                candidates: self.candidates.drain(..ROW_ZONES_MAX).collect(),
                ..self
            });
        }
        parts.push(self);
    }

    /// Estimates the work; see [`JOB_WORK_MAX`].
    fn work(&self) -> usize {
        if self.candidates.is_empty() {
            return EXCLUDED_BLOCK_WORK;
        }
        let per_zone = match self.source.cached_segments() {
            Some(segments) if self.origin == Origin::Summaries => ZONE_WORK + segments / self.source.zones().len(),
            _ => self.source.partition().zone_rows(),
        };
        READ_BLOCK_WORK + per_zone * self.candidates.len()
    }

    /// Returns the segments that match the predicate, or `None` if the block is declined.
    async fn read(&mut self, jobs: &ScanJobs) -> Result<Option<Segments>> {
        if self.candidates.is_empty() {
            return Ok(Some(Segments::default()));
        }
        let request = &self.plan.request;
        if jobs.is_aggregating() && self.source.would_summarize_other_zones(request, &self.candidates) {
            return Ok(None);
        }
        let segments = match self.origin {
            Origin::Summaries => self.source.read_summary(request, &self.candidates).await?,
            Origin::Rows => Some(self.source.read_rows(request, &self.candidates).await?),
        };
        let Some(mut segments) = segments else { return Ok(None) };
        if request.has_other_conditions() && !segments.first_rows.is_empty() {
            retain_matches(jobs, &mut segments).await?;
        }
        Ok(Some(segments))
    }

    /// Returns results without rows for all zones, as few as the reader accepts.
    fn empty_results(&self, jobs: &ScanJobs, read_zones: &[usize]) -> Vec<ZoneResult> {
        let partition = self.source.partition();
        let rows = ZoneRows::from_columns(jobs.filter.table().arrow(), Vec::new(), 0);
        let empty = Zone { partition: partition.id(), index: 0, rows };
        let unread = if self.candidates.is_empty() { ZoneAccess::ZoneMap } else { ZoneAccess::Index };
        let mut results: Vec<ZoneResult> = Vec::new();
        for zone in &self.zones {
            let access = if read_zones.binary_search(zone).is_ok() { ZoneAccess::Scanned } else { unread };
            let rows_scanned = partition.rows_of_zone(*zone).len() as u64;
            let zone = to_u32(*zone);
            if jobs.output == Output::Stored
                && let Some(last) = results.last_mut()
                && last.access == access
                && last.zone + last.following_zones + 1 == zone
            {
                last.following_zones += 1;
                last.rows_scanned += rows_scanned;
            } else {
                let result = jobs.empty_result(self.requested, &empty, partition.zone_count(), access);
                results.push(ZoneResult { zone, rows_scanned, ..result });
            }
        }
        results
    }
}

/// Sorts targets, because a reader must sort a series whose rows do not arrive in time order.
fn in_time_order(mut targets: Vec<ScanTarget>) -> Vec<ScanTarget> {
    targets.sort_by_cached_key(|(_, storage, zones)| {
        let start = storage.stats().time_bounds(storage.schema()).map(|times| times.min);
        (start, zones.iter().flatten().next().copied())
    });
    targets
}

/// Removes the segments whose first values do not match the predicate.
async fn retain_matches(jobs: &ScanJobs, segments: &mut Segments) -> Result<()> {
    let table = jobs.filter.table();
    let columns = (0..table.columns.len()).map(|it| segments.columns.get(&Measure::First.of(it)).cloned()).collect();
    let rows = ZoneRows::from_columns(table.arrow(), columns, segments.first_rows.len());
    let mut evaluation = Evaluation::new();
    // The task of a cancelled scan is not polled again.
    while !jobs.evaluate(std::iter::once((&mut evaluation, &rows))) || jobs.should_stop() {
        end_time_slice().await;
    }
    let matches = evaluation.matches(&jobs.filter, &rows)?;
    let Some(mask) = matches.mask() else { return Ok(()) };
    segments.first_rows = mask.set_indices().map(|segment| segments.first_rows[segment]).collect();
    let filter = FilterBuilder::new(&BooleanArray::new(mask.clone(), None)).optimize().build();
    for values in segments.columns.values_mut() {
        *values = filter.filter(values.as_ref())?;
    }
    Ok(())
}

impl SummaryTask {
    /// Runs the task for one time slice. Returns whether it has finished or is no longer needed.
    pub fn advance(&mut self, jobs: &ScanJobs) -> bool {
        if jobs.should_stop() {
            return true;
        }
        let start = (jobs.work_clock)();
        self.outcomes = self.future.poll_unpin(&mut Context::from_waker(Waker::noop()));
        let cpu = (jobs.work_clock)().since(start);
        plan_slice::record(cpu);
        self.cpu += cpu;
        self.outcomes.is_ready()
    }

    pub fn finish(self) -> Vec<ZoneOutcome> {
        let Poll::Ready(mut outcomes) = self.outcomes else {
            return self.partitions.into_iter().map(ZoneOutcome::Skipped).collect();
        };
        charge(&mut outcomes, self.cpu);
        outcomes
    }
}

//! In-network aggregation: merges the partial aggregates that pass through a node, so that a link carries each group
//! once regardless of the number of downstream nodes.
//!
//! A merge cannot be undone. A node therefore merges only results that pass the reader's checks ([`ZoneTracker`]):
//! complete, requested partitions without duplicates. It forwards everything else unchanged for the reader to validate.
//! Results are buffered until all downstream nodes finish, the buffer is full or the deadline is near. `Done` messages
//! are buffered too, because the reader expects them after the rows.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use futures::{StreamExt, stream};
use overlay_columnar::encoding::checksum;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_core::PartitionId;
use overlay_scheduler::executor::{Clock, ScanPool};
use overlay_scheduler::share::Share;
use tokio::sync::oneshot;
use tokio::time::{Sleep, sleep};

use super::scan_relay::ScanStream;
use super::zone_deduplication::ZoneTracker;
use crate::message::{ScanMessage, ZonePayload, ZoneResult};
use crate::scan::PART_BYTES_MAX;
use crate::scan::group_merge::with_shared_block;
use crate::scan::zone_groups::ZoneGroups;

/// The maximum number of buffered bytes. A merged block is limited to [`PART_BYTES_MAX`], so more input would not fit
/// in one block.
const BUFFERED_BYTES_MAX: usize = 4 * PART_BYTES_MAX;
/// The maximum number of buffered zones, which are all reported in one message.
const BUFFERED_ZONES_MAX: usize = 1024;

/// The parameters for merging one scan's partial aggregates.
pub(super) struct StateMergeConfig {
    pub groups: Arc<ZoneGroups>,
    pub pool: Arc<dyn ScanPool>,
    pub share: Share,
    pub work_clock: Clock,
    /// The partitions requested from this node.
    pub partitions: Vec<PartitionId>,
    /// The time after which buffering stops.
    pub time_left: Duration,
}

/// The results of zones whose partial aggregates share one block.
type ZoneStates = Vec<ZoneResult>;

struct MergeBuffer {
    config: StateMergeConfig,
    tracker: ZoneTracker,
    messages: ScanStream,
    /// The timer that ends buffering, or `None` once buffering has ended.
    timer: Option<Pin<Box<Sleep>>>,
    buffered: Vec<ZoneStates>,
    done_messages: Vec<ScanMessage>,
    output_queue: VecDeque<ScanMessage>,
}

/// Wraps `messages` in a stream that merges their partial aggregates.
pub(super) fn merge_partial_states(config: StateMergeConfig, messages: ScanStream) -> ScanStream {
    let tracker = ZoneTracker::new(config.partitions.iter().map(|id| (*id, None)), None, false);
    let timer = Some(Box::pin(sleep(config.time_left)));
    let buffered = Vec::new();
    let done_messages = Vec::new();
    let output_queue = VecDeque::new();
    let merger = MergeBuffer {
        config,
        tracker,
        messages: messages.fuse().boxed(),
        timer,
        buffered,
        done_messages,
        output_queue,
    };
    stream::unfold(merger, |mut merger| async move {
        loop {
            if let Some(message) = merger.output_queue.pop_front() {
                return Some((message, merger));
            }
            let Some(timer) = &mut merger.timer else {
                return merger.messages.next().await.map(|message| (message, merger));
            };
            let message = tokio::select! {
                biased;
                message = merger.messages.next() => message,
                () = timer => None,
            };
            match message {
                Some(ScanMessage::Zones(results)) => {
                    merger.buffer(results);
                    if merger.is_full() {
                        merger.flush().await;
                    }
                }
                Some(done @ ScanMessage::Done { .. }) => merger.done_messages.push(done),
                Some(failed @ ScanMessage::Failed(_)) => merger.output_queue.push_back(failed),
                None => {
                    merger.timer = None;
                    merger.flush().await;
                    merger.output_queue.extend(std::mem::take(&mut merger.done_messages));
                }
            }
        }
    })
    .boxed()
}

impl MergeBuffer {
    /// Buffers the results that can be merged, and queues the others for forwarding.
    fn buffer(&mut self, results: Vec<ZoneResult>) {
        let mut unmerged = Vec::new();
        let mut results = results.into_iter();
        while let Some(first) = results.next() {
            let following_count = first.payload.result_count().saturating_sub(1) as usize;
            let block_results: ZoneStates =
                std::iter::once(first).chain(results.by_ref().take(following_count)).collect();
            match self.try_accept(&block_results) {
                true => self.buffered.push(block_results),
                false => unmerged.extend(block_results),
            }
        }
        if !unmerged.is_empty() {
            self.output_queue.push_back(ScanMessage::Zones(unmerged));
        }
    }

    /// Returns whether the results form complete partitions that have not been seen before.
    fn try_accept(&mut self, results: &[ZoneResult]) -> bool {
        // A relay makes only one attempt. The reader detects zones that are sent twice.
        const ATTEMPT: u32 = 0;
        if self.tracker.check_no_overlap(results, ATTEMPT).is_err() {
            return false;
        }
        for result in results {
            let header = ZoneResult { payload: ZonePayload::None, ..result.clone() };
            if self.tracker.offer(header, None, ATTEMPT).is_err() {
                return false;
            }
        }
        let origin = |result: &ZoneResult| (result.node.clone(), result.partition);
        self.tracker.check_complete(&results.iter().map(origin).collect::<Vec<_>>()).is_ok()
    }

    fn is_full(&self) -> bool {
        let bytes: u64 = self.buffered.iter().flatten().map(|result| result.payload.bytes_sent()).sum();
        bytes >= BUFFERED_BYTES_MAX as u64 || self.buffered.iter().map(Vec::len).sum::<usize>() >= BUFFERED_ZONES_MAX
    }

    /// Merges the buffered results on the scan pool, so that the merge is scheduled with the node's other work.
    async fn flush(&mut self) {
        let buffered = std::mem::take(&mut self.buffered);
        if buffered.is_empty() {
            return;
        }
        let groups = Arc::clone(&self.config.groups);
        let clock = Arc::clone(&self.config.work_clock);
        let (sender, receiver) = oneshot::channel();
        let job = move || {
            let start = clock();
            let merged = merged_block(&groups, &buffered);
            let mut results: Vec<ZoneResult> = buffered.into_iter().flatten().collect();
            if let Some(block) = merged {
                results = with_shared_block(&block, results);
            }
            if let Some(first) = results.first_mut() {
                first.cpu += clock().since(start);
            }
            // If the receiver was dropped, the results are no longer needed.
            let _ = sender.send(results);
        };
        self.config.pool.spawn(&self.config.share, Box::new(job));
        // If the job is lost, its zones are lost with it and the reader requests them again.
        self.output_queue.extend(receiver.await.ok().map(ScanMessage::Zones));
    }
}

/// Merges all states into one block. Returns `None` if that removes less than a quarter of the rows or a state is
/// corrupt. The results are then forwarded unchanged, so that the reader detects any corruption.
fn merged_block(groups: &ZoneGroups, buffered: &[ZoneStates]) -> Option<RowBlock> {
    let mut merger = groups.new_merger();
    let mut rows = 0;
    for results in buffered {
        let Some(states) = read_block(results, groups.schema())? else { continue };
        rows += states.rows();
        merger.add(&states.to_batch().ok()?).ok()?;
    }
    if merger.len() * 4 > rows * 3 {
        return None;
    }
    let block = RowBlock::from_batch(&merger.states(groups.schema()).ok()?).ok()?;
    Some(block).filter(|block| block.bytes().len() <= PART_BYTES_MAX)
}

/// Returns the block that the zones share: `Some(None)` if they have no rows, or `None` if the block is corrupt.
fn read_block(results: &[ZoneResult], schema: &SchemaRef) -> Option<Option<RowBlock>> {
    let rows: u64 = results.iter().map(|result| result.rows).sum();
    match &results.first()?.payload {
        ZonePayload::Packed { bytes, xxh3, result_count: count } if *count as usize == results.len() => {
            let block = RowBlock::open(bytes.clone(), schema).ok().filter(|_| checksum(bytes) == *xxh3)?;
            (block.rows() as u64 == rows).then_some(Some(block))
        }
        ZonePayload::None if rows == 0 => Some(None),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{AsArray, Int64Array, RecordBatch};
    use arrow::datatypes::Int64Type;
    use datafusion::execution::TaskContext;
    use overlay_core::Date;
    use overlay_core::api::query_id::QueryId;
    use overlay_core::moment::Moment;
    use overlay_scheduler::executor::InlinePool;
    use overlay_scheduler::share::Flow;

    use super::*;
    use crate::aggregation::{PartialAggregate, PartialState, StateKind};
    use crate::message::ZoneAccess;

    fn partition_id(day: u8) -> PartitionId {
        PartitionId { date: Date::new(2020, 8, day).unwrap(), digest: day.into() }
    }

    /// Returns the result for the first of `zone_count` zones, with a count of `rows` matching rows.
    fn count_message(day: u8, zone_count: u32, rows: i64) -> ScanMessage {
        let states = RecordBatch::try_from_iter([("count_0", Arc::new(Int64Array::from(vec![rows])) as _)]).unwrap();
        let result = ZoneResult {
            requested: partition_id(day),
            partition: partition_id(day),
            zone: 0,
            following_zones: 0,
            zone_count,
            part: 0,
            is_last_part: true,
            rows: 1,
            rows_scanned: 100,
            bytes_scanned: 0,
            cpu: Duration::ZERO,
            access: ZoneAccess::Scanned,
            truncated: false,
            node: "C".into(),
            payload: ZonePayload::None,
        };
        ScanMessage::Zones(with_shared_block(&RowBlock::from_batch(&states).unwrap(), vec![result]))
    }

    /// Incomplete, duplicate and unrequested partitions are forwarded unchanged.
    #[tokio::test]
    async fn merges_only_complete_partitions_once() {
        let table = overlay_core::observations::table();
        let states = vec![PartialState { kind: StateKind::Count, arguments: Vec::new() }];
        let aggregate = PartialAggregate { keys: Vec::new(), extra_keys: 0, states }
            .bind(&TaskContext::default(), table.arrow())
            .unwrap();
        let schema = Arc::clone(&aggregate.schema);
        let config = StateMergeConfig {
            groups: Arc::new(ZoneGroups::new(aggregate, &table).unwrap()),
            pool: Arc::new(InlinePool),
            share: Share { flow: Flow(None), client: 1, query: QueryId(1), weight: 1 },
            work_clock: Arc::new(|| Moment::START),
            partitions: (1..=3).map(partition_id).collect(),
            time_left: Duration::from_secs(60),
        };
        let input = [
            count_message(1, 1, 5),
            count_message(2, 2, 7),
            count_message(3, 1, 9),
            count_message(1, 1, 5),
            count_message(4, 1, 11),
        ];
        let mut output: Vec<(Vec<u8>, i64)> = Vec::new();
        let mut messages = merge_partial_states(config, stream::iter(input).boxed());
        while let Some(message) = messages.next().await {
            let ScanMessage::Zones(results) = message else { panic!("{message:?}") };
            let states =
                read_block(&results, &schema).flatten().expect("the zones share one valid block").to_batch().unwrap();
            let days = results.iter().map(|result| result.partition.date.ymd().2).collect();
            output.push((days, states.column(0).as_primitive::<Int64Type>().value(0)));
        }
        assert_eq!(output, [(vec![2], 7), (vec![1], 5), (vec![4], 11), (vec![1, 3], 14)]);
    }
}

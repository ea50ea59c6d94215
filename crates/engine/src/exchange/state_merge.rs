//! Partial states that come by a node leave it as one: a link carries each group once, however many holders are behind
//! it.
//!
//! What is merged cannot be taken apart again. So a node merges only what it looked through as the reader would
//! ([`Acceptance`]): whole partitions that were asked for, none of them twice. All else it passes on as it came, for the
//! reader to judge. What is merged is held until everybody behind the node is done, or too much is held, or time is
//! short; and so is their word that they are done, which the reader wants after the rows.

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
use super::zone_deduplication::Acceptance;
use crate::message::{ScanMessage, ZoneAnswer, ZonePayload};
use crate::scan::PART_BYTES_MAX;
use crate::scan::group_merge::sharing;
use crate::scan::zone_groups::ZoneGroups;

/// What is held at the most. One merged block has no more than [`PART_BYTES_MAX`], so that more would not become one.
const HELD_BYTES_MAX: usize = 4 * PART_BYTES_MAX;
/// The same in zones, which are told of in one message.
const HELD_ZONES_MAX: usize = 1024;

/// What a node merges with.
pub(super) struct StateMerge {
    pub groups: Arc<ZoneGroups>,
    pub pool: Arc<dyn ScanPool>,
    pub share: Share,
    pub work_clock: Clock,
    /// What the node was asked for.
    pub partitions: Vec<PartitionId>,
    /// After it nothing is held any more.
    pub time_left: Duration,
}

/// The states of some zones in one block, and the zones.
type ZoneStates = Vec<ZoneAnswer>;

struct Merging {
    with: StateMerge,
    accepted: Acceptance,
    messages: ScanStream,
    /// `None` once nothing is held any more.
    until: Option<Pin<Box<Sleep>>>,
    held: Vec<ZoneStates>,
    done: Vec<ScanMessage>,
    ready: VecDeque<ScanMessage>,
}

/// The same messages, with merged states.
pub(super) fn merged(with: StateMerge, messages: ScanStream) -> ScanStream {
    let accepted = Acceptance::new(with.partitions.iter().map(|id| (*id, None)), None, false);
    let until = Some(Box::pin(sleep(with.time_left)));
    let (held, done, ready) = (Vec::new(), Vec::new(), VecDeque::new());
    let merging = Merging { with, accepted, messages: messages.fuse().boxed(), until, held, done, ready };
    stream::unfold(merging, |mut merging| async move {
        loop {
            if let Some(message) = merging.ready.pop_front() {
                return Some((message, merging));
            }
            let Some(until) = &mut merging.until else {
                return merging.messages.next().await.map(|message| (message, merging));
            };
            let message = tokio::select! {
                biased;
                message = merging.messages.next() => message,
                () = until => None,
            };
            match message {
                Some(ScanMessage::Zones(answers)) => {
                    merging.hold(answers);
                    if merging.is_full() {
                        merging.release().await;
                    }
                }
                Some(done @ ScanMessage::Done { .. }) => merging.done.push(done),
                Some(failed @ ScanMessage::Failed(_)) => merging.ready.push_back(failed),
                None => {
                    merging.until = None;
                    merging.release().await;
                    merging.ready.extend(std::mem::take(&mut merging.done));
                }
            }
        }
    })
    .boxed()
}

impl Merging {
    /// Keeps what may be merged; the rest is ready to go on.
    fn hold(&mut self, answers: Vec<ZoneAnswer>) {
        let mut others = Vec::new();
        let mut answers = answers.into_iter();
        while let Some(first) = answers.next() {
            let more = first.payload.answers().saturating_sub(1) as usize;
            let sharing: ZoneStates = std::iter::once(first).chain(answers.by_ref().take(more)).collect();
            match self.accepts(&sharing) {
                true => self.held.push(sharing),
                false => others.extend(sharing),
            }
        }
        if !others.is_empty() {
            self.ready.push_back(ScanMessage::Zones(others));
        }
    }

    /// Whether these are whole partitions that did not come before.
    fn accepts(&mut self, sharing: &[ZoneAnswer]) -> bool {
        // A node asks once, and whoever sends a zone twice is found out by the reader.
        const ATTEMPT: u32 = 0;
        if self.accepted.check_apart(sharing, ATTEMPT).is_err() {
            return false;
        }
        for answer in sharing {
            let header = ZoneAnswer { payload: ZonePayload::None, ..answer.clone() };
            if self.accepted.offer(header, None, ATTEMPT).is_err() {
                return false;
            }
        }
        let of = |answer: &ZoneAnswer| (answer.node.clone(), answer.partition);
        self.accepted.check_whole(&sharing.iter().map(of).collect::<Vec<_>>()).is_ok()
    }

    fn is_full(&self) -> bool {
        let bytes: u64 = self.held.iter().flatten().map(|answer| answer.payload.bytes_sent()).sum();
        bytes >= HELD_BYTES_MAX as u64 || self.held.iter().map(Vec::len).sum::<usize>() >= HELD_ZONES_MAX
    }

    /// Merges what is held, in turn with the node's other work.
    async fn release(&mut self) {
        let held = std::mem::take(&mut self.held);
        if held.is_empty() {
            return;
        }
        let (groups, clock) = (Arc::clone(&self.with.groups), Arc::clone(&self.with.work_clock));
        let (tell, told) = oneshot::channel();
        let job = move || {
            let start = clock();
            let merged = merged_block(&groups, &held);
            let mut answers: Vec<ZoneAnswer> = held.into_iter().flatten().collect();
            if let Some(block) = merged {
                answers = sharing(&block, answers);
            }
            if let Some(first) = answers.first_mut() {
                first.cpu += clock().since(start);
            }
            // The receiver may be gone by now; then nobody wants them.
            let _ = tell.send(answers);
        };
        self.with.pool.spawn(&self.with.share, Box::new(job));
        // A job that is lost takes its zones along, and the reader asks for them again.
        self.ready.extend(told.await.ok().map(ScanMessage::Zones));
    }
}

/// All states as one; `None` where one of them is damaged, which the reader shall see, or it saves little.
fn merged_block(groups: &ZoneGroups, held: &[ZoneStates]) -> Option<RowBlock> {
    let mut merge = groups.merge();
    let mut rows = 0;
    for answers in held {
        let Some(states) = opened(answers, groups.schema())? else { continue };
        rows += states.rows();
        merge.add(&states.to_batch().ok()?).ok()?;
    }
    if merge.len() * 4 > rows * 3 {
        return None;
    }
    let block = RowBlock::of_batch(&merge.states(groups.schema()).ok()?).ok()?;
    Some(block).filter(|block| block.bytes().len() <= PART_BYTES_MAX)
}

/// The block that zones share, `Some(None)` if they have no rows; `None` if it is not as it was sent.
fn opened(answers: &[ZoneAnswer], schema: &SchemaRef) -> Option<Option<RowBlock>> {
    let rows: u64 = answers.iter().map(|answer| answer.rows).sum();
    match &answers.first()?.payload {
        ZonePayload::Packed { bytes, xxh3, answers: count } if *count as usize == answers.len() => {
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
    use arrow::datatypes::{DataType, Field, Int64Type, Schema};
    use datafusion::execution::TaskContext;
    use overlay_core::Date;
    use overlay_core::api::query_id::QueryId;
    use overlay_core::moment::Moment;
    use overlay_scheduler::executor::InlinePool;
    use overlay_scheduler::share::Flow;

    use super::*;
    use crate::aggregation::{PartialAggregate, PartialState, StateKind};
    use crate::message::How;

    fn id(day: u8) -> PartitionId {
        PartitionId { date: Date::new(2020, 8, day).unwrap(), digest: day.into() }
    }

    /// One zone of so many, with so many rows that match.
    fn counted(day: u8, zone_count: u32, rows: i64) -> ScanMessage {
        let states = RecordBatch::try_from_iter([("count0", Arc::new(Int64Array::from(vec![rows])) as _)]).unwrap();
        let answer = ZoneAnswer {
            asked: id(day),
            partition: id(day),
            zone: 0,
            zone_count,
            part: 0,
            last: true,
            rows: 1,
            rows_scanned: 100,
            bytes_scanned: 0,
            cpu: Duration::ZERO,
            how: How::Scanned,
            cut: false,
            node: "C".into(),
            payload: ZonePayload::None,
        };
        ScanMessage::Zones(sharing(&RowBlock::of_batch(&states).unwrap(), vec![answer]))
    }

    /// What could not be taken apart again, or counts twice, goes on as it came.
    #[tokio::test]
    async fn whole_partitions_are_merged_once() {
        let table = Arc::new(Schema::new(vec![Field::new("row", DataType::Int64, false)]));
        let states = vec![PartialState { kind: StateKind::Count, argument: None }];
        let open = PartialAggregate { keys: Vec::new(), further_keys: 0, states }
            .open(&TaskContext::default(), &table)
            .unwrap();
        let schema = Arc::clone(&open.schema);
        let with = StateMerge {
            groups: Arc::new(ZoneGroups::new(open, &table).unwrap()),
            pool: Arc::new(InlinePool),
            share: Share { flow: Flow(None), client: 1, query: QueryId(1), weight: 1 },
            work_clock: Arc::new(|| Moment::START),
            partitions: (1..=3).map(id).collect(),
            time_left: Duration::from_secs(60),
        };
        let came = [counted(1, 1, 5), counted(2, 2, 7), counted(3, 1, 9), counted(1, 1, 5), counted(4, 1, 11)];
        let mut left: Vec<(Vec<u8>, i64)> = Vec::new();
        let mut messages = merged(with, stream::iter(came).boxed());
        while let Some(message) = messages.next().await {
            let ScanMessage::Zones(answers) = message else { panic!("{message:?}") };
            let states = opened(&answers, &schema).flatten().expect("a block for all").to_batch().unwrap();
            let days = answers.iter().map(|answer| answer.partition.date.ymd().2).collect();
            left.push((days, states.column(0).as_primitive::<Int64Type>().value(0)));
        }
        assert_eq!(left, [(vec![2], 7), (vec![1], 5), (vec![4], 11), (vec![1, 3], 14)]);
    }
}

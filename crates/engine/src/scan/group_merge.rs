//! The partial states of a holder's zones as one, where another node reads them: a group is sent once, and not once a
//! zone.
//!
//! A merged state cannot be taken apart again. So it is of whole partitions: of what was asked for of one it has all,
//! or nothing. Its reader takes all of it or refuses it ([`crate::exchange::zone_deduplication`]).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use overlay_columnar::encoding::checksum;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_core::PartitionId;
use overlay_core::lengths::in_32_bits;
use tokio::sync::oneshot;

use super::zone_groups::ZoneGroups;
use super::zone_stage::ZoneStage;
use super::{Error, ScanJobs, ZoneOutcome};
use crate::message::{ZoneAnswer, ZonePayload};

/// States that are held until they are merged, in values. More would be merged better; they take 8 bytes each.
const VALUES_MAX: usize = 1 << 20;

/// Zones that are told of in one message.
const ZONES_MAX: usize = 1024;

/// Holds answers back until they can leave together.
struct GroupMerge {
    jobs: Arc<ScanJobs>,
    zones: BoxStream<'static, ZoneOutcome>,
    /// How many zones of each partition were asked for.
    asked: BTreeMap<PartitionId, usize>,
    /// Of partitions that are not whole yet.
    incomplete: BTreeMap<PartitionId, Vec<ZoneAnswer>>,
    whole: Vec<ZoneAnswer>,
    /// Of all that is held.
    values: usize,
    /// Time that was spent on what is held.
    took: Duration,
    /// Nearly every row was a group of its own: then nothing is held back any more.
    is_in_vain: bool,
    ready: VecDeque<ZoneOutcome>,
}

/// What came of merging some answers.
struct Leaving {
    /// Each a message.
    answers: Vec<Vec<ZoneAnswer>>,
    /// Merging them saved little.
    is_in_vain: bool,
}

fn values_of(answer: &ZoneAnswer) -> usize {
    match &answer.payload {
        ZonePayload::Batch(states) => states.num_rows() * states.num_columns(),
        _ => 0,
    }
}

/// The same outcomes with merged states; `asked` says how many zones of each partition there will be.
pub(super) fn merged(
    jobs: Arc<ScanJobs>,
    asked: BTreeMap<PartitionId, usize>,
    zones: BoxStream<'static, ZoneOutcome>,
) -> impl Stream<Item = ZoneOutcome> + Send {
    let (incomplete, whole, ready) = (BTreeMap::new(), Vec::new(), VecDeque::new());
    let took = Duration::ZERO;
    let merge = GroupMerge { jobs, zones, asked, incomplete, whole, values: 0, took, is_in_vain: false, ready };
    stream::unfold(Some(merge), |merge| async move {
        let mut merge = merge?;
        loop {
            if let Some(outcome) = merge.ready.pop_front() {
                return Some((outcome, Some(merge)));
            }
            match merge.zones.next().await {
                Some(ZoneOutcome::Answered(answers, took)) => {
                    merge.took += took;
                    merge.hold(answers);
                    let is_full = merge.values >= VALUES_MAX || merge.whole.len() >= ZONES_MAX;
                    if merge.is_in_vain || is_full {
                        merge.release().await;
                    }
                    if merge.values >= VALUES_MAX {
                        // A partition with so many groups is not merged.
                        merge.release_incomplete().await;
                    }
                }
                Some(other) => return Some((other, Some(merge))),
                None => {
                    merge.release().await;
                    // Another zone of these failed. It is asked for alone then, so these have to stay apart.
                    merge.release_incomplete().await;
                    let first = merge.ready.pop_front()?;
                    // Its zones are over, so that this comes to an end.
                    return Some((first, Some(merge)));
                }
            }
        }
    })
}

impl GroupMerge {
    fn hold(&mut self, answers: Vec<ZoneAnswer>) {
        if self.is_in_vain {
            self.whole.extend(answers);
            return;
        }
        for answer in answers {
            let id = answer.asked;
            self.values += values_of(&answer);
            let of_partition = self.incomplete.entry(id).or_default();
            of_partition.push(answer);
            if Some(&of_partition.len()) == self.asked.get(&id) {
                self.whole.extend(self.incomplete.remove(&id).into_iter().flatten());
            }
        }
    }

    /// Lets go of zones whose partition is not whole, each for itself, and of all that follow.
    async fn release_incomplete(&mut self) {
        self.is_in_vain = true;
        self.whole = std::mem::take(&mut self.incomplete).into_values().flatten().collect();
        self.release().await;
    }

    /// Lets go of what is whole, in turn with the node's other work.
    async fn release(&mut self) {
        let answers = std::mem::take(&mut self.whole);
        self.values -= self.values.min(answers.iter().map(values_of).sum());
        if answers.is_empty() {
            return;
        }
        let mut partitions: Vec<PartitionId> = answers.iter().map(|answer| answer.asked).collect();
        partitions.dedup();
        let (jobs, may_merge) = (Arc::clone(&self.jobs), !self.is_in_vain);
        let (tell, told) = oneshot::channel();
        let job = move || {
            let start = (jobs.work_clock)();
            let leaving = jobs.packed_states(answers, may_merge);
            // The receiver may be gone by now; then nobody wants them.
            let _ = tell.send((leaving, (jobs.work_clock)().since(start)));
        };
        self.jobs.pool.spawn(&self.jobs.share, Box::new(job));
        match told.await {
            Ok((Ok(leaving), took)) => {
                self.is_in_vain |= leaving.is_in_vain;
                let mut took = std::mem::take(&mut self.took) + took;
                for answers in leaving.answers {
                    self.ready.push_back(ZoneOutcome::Answered(answers, std::mem::take(&mut took)));
                }
            }
            Ok((Err(error), _)) => {
                let failed = |id| ZoneOutcome::Failed(id, format!("its groups cannot be sent: {error}"));
                self.ready.extend(partitions.into_iter().map(failed));
            }
            Err(_) => {
                let lost = |id| ZoneOutcome::Failed(id, "a scan job was lost".to_owned());
                self.ready.extend(partitions.into_iter().map(lost));
            }
        }
    }
}

impl ScanJobs {
    /// Answers with their states as other nodes take them: merged if that is fewer, else each for itself.
    fn packed_states(&self, answers: Vec<ZoneAnswer>, may_merge: bool) -> Result<Leaving, Error> {
        if let Some(ZoneStage::Groups(groups)) = self.stage.as_ref().filter(|_| may_merge)
            && let Some(block) = self.merged_block(groups, &answers)?
        {
            return Ok(Leaving { answers: vec![sharing(&block, answers)], is_in_vain: false });
        }
        // Of a single one nothing can be concluded.
        let is_in_vain = may_merge && answers.iter().filter(|answer| values_of(answer) > 0).nth(1).is_some();
        let mut leaving: Vec<Vec<ZoneAnswer>> = Vec::new();
        let mut bytes = 0;
        for mut answer in answers {
            let parts = match std::mem::replace(&mut answer.payload, ZonePayload::None) {
                ZonePayload::Batch(states) => self.in_parts(answer, &states)?,
                _ => vec![answer],
            };
            let added = parts.iter().map(|part| part.payload.bytes_sent()).sum::<u64>();
            // States are so small that a message for each zone would cost more than they do.
            match leaving.last_mut().filter(|_| bytes + added <= self.part_bytes_max as u64) {
                Some(message) => {
                    message.extend(parts);
                    bytes += added;
                }
                None => {
                    leaving.push(parts);
                    bytes = added;
                }
            }
        }
        Ok(Leaving { answers: leaving, is_in_vain })
    }

    /// All states as one; `None` where that saves little, or is more than a message has.
    fn merged_block(&self, groups: &ZoneGroups, answers: &[ZoneAnswer]) -> Result<Option<RowBlock>, Error> {
        let states = || {
            answers.iter().filter_map(|answer| match &answer.payload {
                ZonePayload::Batch(states) => Some(states),
                _ => None,
            })
        };
        let rows: usize = states().map(|states| states.num_rows()).sum();
        if states().nth(1).is_none() {
            return Ok(None);
        }
        let mut merge = groups.merge();
        for states in states() {
            merge.add(states)?;
        }
        if merge.len() * 4 > rows * 3 {
            return Ok(None);
        }
        let block = RowBlock::of_batch(&merge.states(groups.schema())?)?;
        Ok(Some(block).filter(|block| block.bytes().len() <= self.part_bytes_max))
    }
}

/// The answers with their states in one block for another node, which the first of them has. Whose group is whose is lost,
/// so the groups are counted to the zones as they come: each has more rows than groups.
pub fn sharing(block: &RowBlock, mut answers: Vec<ZoneAnswer>) -> Vec<ZoneAnswer> {
    let mut left = block.rows() as u64;
    for answer in &mut answers {
        answer.payload = ZonePayload::None;
        answer.rows = left.min(answer.rows);
        left -= answer.rows;
    }
    let (bytes, count) = (block.bytes().clone(), in_32_bits(answers.len()));
    if let Some(first) = answers.first_mut() {
        first.payload = ZonePayload::Packed { xxh3: checksum(&bytes), bytes, answers: count };
    }
    answers
}

//! Merges the partial aggregate states of a node's zones before they are sent to another node, so that each group is
//! sent once instead of once per zone.
//!
//! A merged state cannot be split again. It therefore covers whole partitions: it includes either all requested zones
//! of a partition or none. The receiver accepts or rejects it as a unit ([`crate::exchange::zone_deduplication`]).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use overlay_columnar::encoding::checksum;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_core::PartitionId;
use overlay_core::lengths::to_u32;
use tokio::sync::oneshot;

use super::zone_groups::ZoneGroups;
use super::zone_stage::ZoneStage;
use super::{Error, ScanJobs, ZoneOutcome};
use crate::message::{ZonePayload, ZoneResult};

/// The maximum number of state values buffered for merging, at 8 bytes each. A larger buffer would merge more
/// effectively.
const VALUES_MAX: usize = 1 << 20;

/// The number of buffered zone results that triggers a message.
const ZONES_MAX: usize = 1024;

/// Buffers zone results until they can be merged.
struct GroupMerge {
    jobs: Arc<ScanJobs>,
    zones: BoxStream<'static, ZoneOutcome>,
    /// The number of requested zones in each partition.
    zone_counts: BTreeMap<PartitionId, usize>,
    /// The results of partitions that still have outstanding zones.
    incomplete_results: BTreeMap<PartitionId, Vec<ZoneResult>>,
    /// The results of partitions whose requested zones have all been scanned.
    complete_results: Vec<ZoneResult>,
    /// The number of state values in all buffered results.
    buffered_values: usize,
    /// The CPU time spent on the buffered results.
    cpu_time: Duration,
    /// Set when merging has proved ineffective because nearly every row was its own group. Disables buffering.
    is_ineffective: bool,
    ready_outcomes: VecDeque<ZoneOutcome>,
}

/// The outcome of merging and packing a set of zone results.
struct PackedStates {
    /// The zone results, grouped into messages.
    messages: Vec<Vec<ZoneResult>>,
    /// Whether merging saved too little to continue.
    is_ineffective: bool,
}

fn value_count(result: &ZoneResult) -> usize {
    match &result.payload {
        ZonePayload::Batch(states) => states.num_rows() * states.num_columns(),
        _ => 0,
    }
}

/// Wraps a stream of outcomes, merging their states. `zone_counts` is the expected number of zones per partition.
pub(super) fn merge_states(
    jobs: Arc<ScanJobs>,
    zone_counts: BTreeMap<PartitionId, usize>,
    zones: BoxStream<'static, ZoneOutcome>,
) -> impl Stream<Item = ZoneOutcome> + Send {
    let incomplete_results = BTreeMap::new();
    let complete_results = Vec::new();
    let ready_outcomes = VecDeque::new();
    let cpu_time = Duration::ZERO;
    let merge = GroupMerge {
        jobs,
        zones,
        zone_counts,
        incomplete_results,
        complete_results,
        buffered_values: 0,
        cpu_time,
        is_ineffective: false,
        ready_outcomes,
    };
    stream::unfold(Some(merge), |merge| async move {
        let mut merge = merge?;
        loop {
            if let Some(outcome) = merge.ready_outcomes.pop_front() {
                return Some((outcome, Some(merge)));
            }
            match merge.zones.next().await {
                Some(ZoneOutcome::Completed(results, cpu_time)) => {
                    merge.cpu_time += cpu_time;
                    merge.buffer(results);
                    let is_full = merge.buffered_values >= VALUES_MAX || merge.complete_results.len() >= ZONES_MAX;
                    if merge.is_ineffective || is_full {
                        merge.flush().await;
                    }
                    if merge.buffered_values >= VALUES_MAX {
                        // A partition with this many groups is sent unmerged.
                        merge.flush_incomplete().await;
                    }
                }
                Some(other) => return Some((other, Some(merge))),
                None => {
                    merge.flush().await;
                    // A partition is incomplete here if one of its zones failed. That zone will be retried on its own,
                    // so the partition's other zones must stay unmerged.
                    merge.flush_incomplete().await;
                    let first = merge.ready_outcomes.pop_front()?;
                    // The zone stream is fused and exhausted, so this terminates.
                    return Some((first, Some(merge)));
                }
            }
        }
    })
}

impl GroupMerge {
    fn buffer(&mut self, results: Vec<ZoneResult>) {
        if self.is_ineffective {
            self.complete_results.extend(results);
            return;
        }
        for result in results {
            let id = result.requested;
            self.buffered_values += value_count(&result);
            let partition_results = self.incomplete_results.entry(id).or_default();
            partition_results.push(result);
            if Some(&partition_results.len()) == self.zone_counts.get(&id) {
                self.complete_results.extend(self.incomplete_results.remove(&id).into_iter().flatten());
            }
        }
    }

    /// Emits the zones of incomplete partitions unmerged, and disables merging for all later zones.
    async fn flush_incomplete(&mut self) {
        self.is_ineffective = true;
        self.complete_results = std::mem::take(&mut self.incomplete_results).into_values().flatten().collect();
        self.flush().await;
    }

    /// Merges and emits the complete partitions. The work runs on the scan pool, so it is scheduled fairly.
    async fn flush(&mut self) {
        let results = std::mem::take(&mut self.complete_results);
        self.buffered_values -= self.buffered_values.min(results.iter().map(value_count).sum());
        if results.is_empty() {
            return;
        }
        let mut partitions: Vec<PartitionId> = results.iter().map(|result| result.requested).collect();
        partitions.dedup();
        let jobs = Arc::clone(&self.jobs);
        let may_merge = !self.is_ineffective;
        let (sender, receiver) = oneshot::channel();
        let job = move || {
            let start = (jobs.work_clock)();
            let packed = jobs.pack_states(results, may_merge);
            // If the receiver has been dropped, the results are no longer needed.
            let _ = sender.send((packed, (jobs.work_clock)().since(start)));
        };
        self.jobs.pool.spawn(&self.jobs.share, Box::new(job));
        match receiver.await {
            Ok((Ok(packed), pack_time)) => {
                self.is_ineffective |= packed.is_ineffective;
                let mut cpu_time = std::mem::take(&mut self.cpu_time) + pack_time;
                for message in packed.messages {
                    self.ready_outcomes.push_back(ZoneOutcome::Completed(message, std::mem::take(&mut cpu_time)));
                }
            }
            Ok((Err(error), _)) => {
                let failed = |id| ZoneOutcome::Failed(id, format!("failed to encode partial aggregates: {error}"));
                self.ready_outcomes.extend(partitions.into_iter().map(failed));
            }
            Err(_) => {
                let job_dropped = |id| ZoneOutcome::Failed(id, "a scan job was dropped before it finished".to_owned());
                self.ready_outcomes.extend(partitions.into_iter().map(job_dropped));
            }
        }
    }
}

impl ScanJobs {
    /// Encodes the states for another node: merged if that reduces the number of groups enough, otherwise per zone.
    fn pack_states(&self, results: Vec<ZoneResult>, may_merge: bool) -> Result<PackedStates, Error> {
        if let Some(ZoneStage::Groups(groups)) = self.stage.as_ref().filter(|_| may_merge)
            && let Some(block) = self.merged_block(groups, &results)?
        {
            return Ok(PackedStates { messages: vec![with_shared_block(&block, results)], is_ineffective: false });
        }
        // A single non-empty result is no evidence that merging is ineffective.
        let is_ineffective = may_merge && results.iter().filter(|result| value_count(result) > 0).nth(1).is_some();
        let mut messages: Vec<Vec<ZoneResult>> = Vec::new();
        let mut bytes = 0;
        for mut result in results {
            let parts = match std::mem::replace(&mut result.payload, ZonePayload::None) {
                ZonePayload::Batch(states) => self.pack_in_parts(result, &states)?,
                _ => vec![result],
            };
            let part_bytes = parts.iter().map(|part| part.payload.bytes_sent()).sum::<u64>();
            // States are small, so one message per zone would cost more than the states themselves.
            match messages.last_mut().filter(|_| bytes + part_bytes <= self.part_bytes_max as u64) {
                Some(message) => {
                    message.extend(parts);
                    bytes += part_bytes;
                }
                None => {
                    messages.push(parts);
                    bytes = part_bytes;
                }
            }
        }
        Ok(PackedStates { messages, is_ineffective })
    }

    /// Merges all states into one block. Returns `None` if that removes less than a quarter of the rows, or if the
    /// block does not fit in a message.
    fn merged_block(&self, groups: &ZoneGroups, results: &[ZoneResult]) -> Result<Option<RowBlock>, Error> {
        let states = || {
            results.iter().filter_map(|result| match &result.payload {
                ZonePayload::Batch(states) => Some(states),
                _ => None,
            })
        };
        let rows: usize = states().map(|states| states.num_rows()).sum();
        if states().nth(1).is_none() {
            return Ok(None);
        }
        let mut merger = groups.new_merger();
        // A sum that overflows is left for the Leader to report, because the partition is not at fault.
        if states().any(|states| merger.add(states).is_err()) || merger.len() * 4 > rows * 3 {
            return Ok(None);
        }
        let block = RowBlock::from_batch(&merger.states(groups.schema())?)?;
        Ok(Some(block).filter(|block| block.bytes().len() <= self.part_bytes_max))
    }
}

/// Attaches a block of merged states to the first of `results`, for sending to another node.
///
/// Merging loses the association between groups and zones. The block's rows are therefore attributed to the zones in
/// order, each up to its previous row count.
pub fn with_shared_block(block: &RowBlock, mut results: Vec<ZoneResult>) -> Vec<ZoneResult> {
    let mut remaining = block.rows() as u64;
    for result in &mut results {
        result.payload = ZonePayload::None;
        result.rows = remaining.min(result.rows);
        remaining -= result.rows;
    }
    let bytes = block.bytes().clone();
    let count = to_u32(results.len());
    if let Some(first) = results.first_mut() {
        first.payload = ZonePayload::Packed { xxh3: checksum(&bytes), bytes, result_count: count };
    }
    results
}

//! The results of all queries of a Leader, within one budget of bytes in memory and one of bytes on disk.
//!
//! Decides where new rows go, which results make room for others and when an unattended one goes; the caller writes and
//! reads the disk, and decides what an end means for a query (fail it, cancel it, tell its client).
//!
//! A result that grows puts its new rows on disk once it holds more memory than is still free. So a giant that nobody
//! reads takes half of the memory, a second one a quarter, and there is always as much left for a small result as the
//! largest holds. With the disk full, memory is used up, but for a sixteenth that is kept for flows within their share.
//!
//! Where many results leave no room for a small one, rows that are in memory go to disk ([`ResultStore::to_move`]),
//! those of the largest first; the caller writes them. Only when that does not help, finished results are evicted, by
//! the rules of [`eviction`]. A running one never is, nor one with a connected reader, because its client would lose
//! rows it is waiting for: the query that asks for the space fails instead.
//!
//! Readers of parts acknowledge nothing, and none of them knows that it is the last. What they have all read is *spare*:
//! it stays a while for one whose connection broke, but goes before any row goes to disk, and is nobody's cost.
//!
//! Invariants: the bytes accounted are the sum over the results held and never exceed the budget; an id is either held
//! or gone, and why it is gone is remembered for the newest [`TOMBSTONES_MAX`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::size::Portion;
use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;
use overlay_scheduler::share::Flow;

use super::result::{BatchError, ChunkingParams, ResultBuffer};
use super::rows::{RowBuffer, SPOOLED_BYTES};
use super::spill::{SpilledBatch, SpoolSpace};
use super::{ChunkState, GoneReason};

mod entry;
mod eviction;
mod tombstones;

use entry::{RESULT_BYTES, ResultEntry};
use eviction::{EvictionCandidate, FreeSpace, SpaceRequest, TeamUsage};
use tombstones::Tombstones;

/// How many gone results are remembered with the reason: a few minutes of a busy Leader, in 32 KiB.
pub const TOMBSTONES_MAX: usize = 1024;

/// The part of the memory that is kept for flows within their share: others always find room for small results.
const KEPT_PART: u64 = 16;
/// A small result: as long as memory has no room for one, rows go from there to disk.
const SMALL_BYTES: u64 = 64 << 10;
/// Fewer bytes are not worth a file.
const MOVED_BYTES_MIN: u64 = 8 << 10;

/// Limits of a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreLimits {
    /// `result_bytes_max`: bytes of all results together in memory.
    pub bytes_max: u64,
    /// `result_ttl_s`: how long a finished result stays after its last read.
    pub ttl: Duration,
    /// `idle_s`: how long a running, or finished and never read, result stays while nobody attends to it.
    pub idle: Duration,
}

/// Why [`ResultStore::expire`] took a result away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// It was read, or failed, longer ago than its time to live.
    Ttl,
    /// Nobody attended to it; if its query still runs, it should be cancelled.
    Idle,
}

/// A refusal of the store. Nothing was stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Not even evicting every result that may go would make room. The query fails with `RESOURCE_EXHAUSTED`.
    #[error(
        "result needs {needed_bytes} bytes more, but results that run, are being read or are within the share of another \
         team hold {held_bytes} of {bytes_max} bytes (limits.result_bytes_max) and {disk_bytes} of {disk_bytes_max} on \
         disk (limits.result_disk_bytes_max)"
    )]
    OverBudget {
        /// What was to be added.
        needed_bytes: u64,
        /// What is in memory.
        held_bytes: u64,
        /// The budget in memory.
        bytes_max: u64,
        /// What is on disk.
        disk_bytes: u64,
        /// The budget on disk.
        disk_bytes_max: u64,
    },
    /// The result is not here any more: its query should stop.
    #[error("result is gone: {0}")]
    Gone(GoneReason),
    /// The rows are no part of this result.
    #[error(transparent)]
    NotAccepted(#[from] BatchError),
}

/// Where the next rows of a result go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowPlacement {
    /// There is room for them in memory.
    Memory,
    /// The caller writes them, and hands over where: [`ResultStore::append_spooled`]. If the disk has no room after all,
    /// [`ResultStore::append`] still finds what room memory has.
    Disk,
}

/// Rows in memory that are to be written to disk.
#[derive(Debug, Clone)]
pub struct ToMove {
    /// The result that they are of.
    pub id: QueryId,
    /// Where in it they end.
    pub end: u64,
    pub portion: Portion,
}

/// What the store has done and holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Bytes held in memory now.
    pub bytes: u64,
    /// The most bytes ever held in memory.
    pub bytes_peak: u64,
    /// Bytes on disk now.
    pub disk_bytes: u64,
    /// The most bytes ever on disk.
    pub disk_bytes_peak: u64,
    /// Results held now.
    pub results: usize,
    /// Results ever evicted.
    pub evictions: u64,
}

/// The results of all queries.
pub struct ResultStore {
    limits: StoreLimits,
    disk: Arc<SpoolSpace>,
    results: HashMap<QueryId, ResultEntry>,
    /// How many readers are connected, also before there is a result.
    readers: HashMap<QueryId, usize>,
    tombstones: Tombstones,
    bytes: u64,
    bytes_peak: u64,
    /// What each flow holds; none that holds nothing.
    by_flow: BTreeMap<Flow, FreeSpace>,
    evictions: u64,
}

impl ResultStore {
    /// An empty store that has no disk.
    pub fn new(limits: StoreLimits) -> ResultStore {
        ResultStore::with_disk(limits, Arc::default())
    }

    /// An empty store whose results may go to disk as long as there is space.
    pub fn with_disk(limits: StoreLimits, disk: Arc<SpoolSpace>) -> ResultStore {
        ResultStore {
            limits,
            disk,
            results: HashMap::new(),
            readers: HashMap::new(),
            tombstones: Tombstones::new(TOMBSTONES_MAX),
            bytes: 0,
            bytes_peak: 0,
            by_flow: BTreeMap::new(),
            evictions: 0,
        }
    }

    /// Begins the result of a running query of this flow. The id must be new: it is random, so a second use is a
    /// mistake of ours.
    ///
    /// Errors: [`StoreError::OverBudget`].
    pub fn open(
        &mut self,
        id: QueryId,
        flow: &Flow,
        schema: SchemaRef,
        chunking: ChunkingParams,
        now: Moment,
    ) -> Result<(), StoreError> {
        assert!(!self.results.contains_key(&id), "result {id} is opened twice");
        self.make_room(flow, RESULT_BYTES, 0)?;
        let held = ResultEntry::new(ResultBuffer::new(schema, chunking), flow.clone(), now);
        self.account(flow, FreeSpace::default(), held.room());
        self.results.insert(id, held);
        Ok(())
    }

    /// Says where these rows of a running query go, having made room for them there if that took an eviction.
    ///
    /// Errors: as [`StoreError`] says; in each case the query cannot go on.
    pub fn place(&mut self, id: QueryId, arrived: &RowSlice) -> Result<RowPlacement, StoreError> {
        let held = self.results.get(&id).ok_or_else(|| StoreError::Gone(self.tombstones.why(id)))?;
        held.result.accepts(arrived)?;
        let cost = held.result.cost(arrived);
        let (flow, held_after) = (held.flow.clone(), held.bytes().saturating_add(cost));
        self.let_spare_go(cost.saturating_add(held_after.max(self.limits.bytes_max / KEPT_PART)));
        let free_after = self.limits.bytes_max.saturating_sub(self.bytes.saturating_add(cost));
        // What takes no more than its address would there gains nothing on disk.
        let keeps_its_share = cost <= SPOOLED_BYTES || held_after <= free_after;
        if !(keeps_its_share && self.has_room_for(&flow, cost))
            && self.disk.has_room_for(cost)
            && self.has_room_for(&flow, SPOOLED_BYTES)
        {
            return Ok(RowPlacement::Disk);
        }
        self.make_room(&flow, cost, cost)
    }

    /// Adds accepted rows to those in memory; does not count as attention. Hand over compact batches: a slice keeps its
    /// whole parent in memory while only its own rows are counted.
    ///
    /// Errors: as [`StoreError`] says; in each case the query cannot go on.
    pub fn append(&mut self, id: QueryId, portion: impl Into<Portion>) -> Result<(), StoreError> {
        let portion = portion.into();
        let held = self.results.get(&id).ok_or_else(|| StoreError::Gone(self.tombstones.why(id)))?;
        held.result.accepts(&portion.rows)?;
        let cost = held.result.cost(&portion.rows);
        let flow = held.flow.clone();
        self.make_room(&flow, cost, 0)?;
        let appended = self.change(id, |held| held.result.append(portion));
        Ok(appended.expect("only results that have ended are evicted, and this one runs")?)
    }

    /// Adds accepted rows that were written to disk, as [`ResultStore::place`] said.
    ///
    /// Errors: as [`StoreError`] says; in each case the query cannot go on, and the rows on disk are let go.
    pub fn append_spooled(&mut self, id: QueryId, batch: SpilledBatch) -> Result<(), StoreError> {
        let held = self.results.get(&id).ok_or_else(|| StoreError::Gone(self.tombstones.why(id)))?;
        let flow = held.flow.clone();
        self.make_room(&flow, SPOOLED_BYTES, 0)?;
        let appended = self.change(id, |held| held.result.append_spooled(batch));
        Ok(appended.expect("only results that have ended are evicted, and this one runs")?)
    }

    /// Rows that should go from memory to disk before this flow gets more; `None` if there is room for a small result,
    /// or nothing that would help. The caller writes them, hands over where ([`ResultStore::moved`]), and asks again.
    pub fn to_move(&mut self, flow: &Flow) -> Option<ToMove> {
        let kept = self.limits.bytes_max / KEPT_PART;
        self.let_spare_go(kept + SMALL_BYTES.min(kept));
        if self.has_room_for(flow, SMALL_BYTES.min(kept)) {
            return None;
        }
        let large = self.results.iter().filter(|(_, held)| held.bytes() >= MOVED_BYTES_MIN);
        let movable = large.filter_map(|(id, held)| Some((held.bytes(), *id, held.result.movable(MOVED_BYTES_MIN)?)));
        let largest = movable.max_by_key(|(bytes, id, _)| (*bytes, *id));
        let (_, id, (end, rows, size)) = largest?;
        let portion = Portion { rows: rows.clone(), size };
        self.disk.has_room_for(RowBuffer::default().cost(rows)).then_some(ToMove { id, end, portion })
    }

    /// These rows are on disk now. If they were let go meanwhile, so is what was written.
    pub fn moved(&mut self, id: QueryId, end: u64, batch: SpilledBatch) {
        let _gone = self.change(id, |held| held.result.moved(end, batch));
    }

    /// Whether a reader is connected.
    pub fn has_reader(&self, id: QueryId) -> bool {
        self.readers.contains_key(&id)
    }

    /// Somebody is connected who waits for this result or reads it: it stays, until they have gone
    /// ([`ResultStore::reader_went`]).
    pub fn reader_came(&mut self, id: QueryId) {
        *self.readers.entry(id).or_default() += 1;
    }

    /// One of those has gone.
    pub fn reader_went(&mut self, id: QueryId) {
        if let Some(readers) = self.readers.get_mut(&id) {
            *readers -= 1;
            if *readers == 0 {
                self.readers.remove(&id);
            }
        }
    }

    /// Every result held that is not spare, with its bytes in memory.
    pub fn held(&self) -> impl Iterator<Item = (QueryId, u64)> {
        self.results.iter().filter(|(id, held)| !self.is_spare(id, held)).map(|(id, held)| (*id, held.bytes()))
    }

    /// The result is read in parts, so it is spare once all of them were.
    pub fn set_in_parts(&mut self, id: QueryId) {
        self.change(id, |held| held.in_parts = true);
    }

    fn is_spare(&self, id: &QueryId, held: &ResultEntry) -> bool {
        held.has_all_parts_read() && !self.readers.contains_key(id)
    }

    /// Removes spare results, the oldest first, until so many bytes of memory are free; none if all would not be enough.
    fn let_spare_go(&mut self, free: u64) {
        let Some(bytes_max) = self.limits.bytes_max.checked_sub(free).filter(|most| self.bytes > *most) else { return };
        let spare = self.results.iter().filter(|(id, held)| self.is_spare(id, held));
        let mut spare: Vec<_> = spare.map(|(id, held)| (Reverse(held.attended), *id, held.bytes())).collect();
        if self.bytes - spare.iter().map(|(.., bytes)| bytes).sum::<u64>() > bytes_max {
            return;
        }
        spare.sort_unstable();
        while self.bytes > bytes_max
            && let Some((_, id, _)) = spare.pop()
        {
            self.remove(id, GoneReason::Evicted);
        }
    }

    /// Corrects the estimated rows of a running query.
    pub fn set_estimate(&mut self, id: QueryId, rows: u64) {
        self.change(id, |held| held.result.set_estimate(rows));
    }

    /// All rows are there. False if the result is gone.
    pub fn finish(&mut self, id: QueryId, now: Moment) -> bool {
        self.end(id, now, ResultBuffer::finish)
    }

    /// The query failed: frees its rows and keeps the reason. False if the result is gone.
    pub fn fail(&mut self, id: QueryId, reason: &str, now: Moment) -> bool {
        self.end(id, now, |result| result.fail(reason))
    }

    /// The chunk with this index; see [`ResultBuffer::ask`]. Counts as attention, and as a read if it is there.
    pub fn ask(&mut self, id: QueryId, index: u64, now: Moment) -> ChunkState {
        let state = self.change(id, |held| {
            let state = held.result.ask(index, now);
            held.attended = now;
            if matches!(state, ChunkState::Ready(_)) {
                held.read = Some(now);
            }
            state
        });
        state.unwrap_or_else(|| ChunkState::Gone(self.tombstones.why(id)))
    }

    /// The same for who wants to know whether there is one: attention, and no read.
    pub fn look(&mut self, id: QueryId, index: u64, now: Moment) -> ChunkState {
        let state = self.change(id, |held| {
            held.attended = now;
            held.result.look(index, now)
        });
        state.unwrap_or_else(|| ChunkState::Gone(self.tombstones.why(id)))
    }

    /// What was asked for last is encoded, and can be read from now on. Nothing happens if the result is gone.
    pub fn made(&mut self, id: QueryId, now: Moment) {
        let _gone = self.change(id, |held| held.result.made(now));
    }

    /// Somebody still waits for this result. Callers that wait for rows touch it well within `idle`. False if it is
    /// gone.
    pub fn touch(&mut self, id: QueryId, now: Moment) -> bool {
        self.change(id, |held| held.attended = now).is_some()
    }

    /// The client has all chunks up to and including `index`: frees their rows. False if the result is gone.
    pub fn acknowledge_through(&mut self, id: QueryId, index: u64, now: Moment) -> bool {
        let acknowledge = |held: &mut ResultEntry| {
            held.result.acknowledge_through(index);
            held.attended = now;
        };
        self.change(id, acknowledge).is_some()
    }

    /// Fixes all boundaries of a finished result and says how many chunks it has.
    pub fn fix_all(&mut self, id: QueryId) -> Option<u64> {
        self.change(id, |held| held.result.fix_all()).flatten()
    }

    /// Frees a result at once, running or not. False if it was gone already.
    pub fn cancel(&mut self, id: QueryId) -> bool {
        self.remove(id, GoneReason::Cancelled)
    }

    /// Its reader has all of it and does not come again: it goes without a trace, since there are thousands of such a
    /// second, and those that went for other reasons are to be remembered.
    pub fn let_go(&mut self, id: QueryId) {
        if let Some(held) = self.results.remove(&id) {
            self.account(&held.flow, held.room(), FreeSpace::default());
        }
    }

    /// Takes away what has outlived its time and says why, in order of id. To be called about once a second.
    pub fn expire(&mut self, now: Moment) -> Vec<(QueryId, Why)> {
        // What was handed out may be long on its way: it is not spare until its readers have gone.
        for id in self.readers.keys() {
            if let Some(held) = self.results.get_mut(id).filter(|held| held.has_all_parts_read()) {
                held.attended = now;
            }
        }
        let overdue = |(id, held): (&QueryId, &ResultEntry)| held.overdue(&self.limits, now).map(|why| (*id, why));
        let mut gone: Vec<(QueryId, Why)> = self.results.iter().filter_map(overdue).collect();
        gone.sort_by_key(|(id, _)| *id);
        for (id, why) in &gone {
            let reason = match why {
                Why::Ttl => GoneReason::Expired,
                Why::Idle => GoneReason::Abandoned,
            };
            self.remove(*id, reason);
        }
        gone
    }

    /// The result, to look at; or why it is gone.
    pub fn get(&self, id: QueryId) -> Result<&ResultBuffer, GoneReason> {
        self.results.get(&id).map(|held| &held.result).ok_or_else(|| self.tombstones.why(id))
    }

    /// What the store has done and holds.
    pub fn counters(&self) -> StoreCounters {
        StoreCounters {
            bytes: self.bytes,
            bytes_peak: self.bytes_peak,
            disk_bytes: self.disk.bytes(),
            disk_bytes_peak: self.disk.bytes_peak(),
            results: self.results.len(),
            evictions: self.evictions,
        }
    }

    fn end(&mut self, id: QueryId, now: Moment, end: impl FnOnce(&mut ResultBuffer)) -> bool {
        let change = |held: &mut ResultEntry| {
            held.ended.get_or_insert(now);
            end(&mut held.result);
        };
        self.change(id, change).is_some()
    }

    /// The one way to change a result held: keeps the account.
    fn change<R>(&mut self, id: QueryId, change: impl FnOnce(&mut ResultEntry) -> R) -> Option<R> {
        let held = self.results.get_mut(&id)?;
        let (flow, before) = (held.flow.clone(), held.room());
        let answer = change(held);
        let after = held.room();
        if before != after {
            self.account(&flow, before, after);
        }
        Some(answer)
    }

    /// A result of this flow held so much before, and does so much now.
    fn account(&mut self, flow: &Flow, before: FreeSpace, after: FreeSpace) {
        self.bytes = self.bytes + after.memory - before.memory;
        self.bytes_peak = self.bytes_peak.max(self.bytes);
        assert!(self.bytes <= self.limits.bytes_max, "{} bytes of {} held", self.bytes, self.limits.bytes_max);
        let of_flow = self.by_flow.entry(flow.clone()).or_default();
        *of_flow = of_flow.plus(after).minus(before);
        if *of_flow == FreeSpace::default() {
            self.by_flow.remove(flow);
        }
    }

    fn remove(&mut self, id: QueryId, why: GoneReason) -> bool {
        let Some(held) = self.results.remove(&id) else { return false };
        self.account(&held.flow, held.room(), FreeSpace::default());
        self.tombstones.add(id, why);
        true
    }

    /// Whether memory has room for so many bytes more of this flow. The last part of it is for those within their
    /// share.
    fn has_room_for(&self, flow: &Flow, bytes: u64) -> bool {
        let (bytes_max, after) = (self.limits.bytes_max, self.bytes.saturating_add(bytes));
        after <= bytes_max - bytes_max / KEPT_PART || (after <= bytes_max && self.is_within_its_share(flow, bytes))
    }

    fn is_within_its_share(&self, flow: &Flow, more_bytes: u64) -> bool {
        !self.usage(flow, more_bytes).is_above_its_share(flow)
    }

    /// What is used, as if this flow had so many bytes more in memory.
    fn usage(&self, flow: &Flow, bytes: u64) -> TeamUsage {
        let mut by_flow = self.by_flow.clone();
        by_flow.entry(flow.clone()).or_default().memory += bytes;
        let all = FreeSpace { memory: self.limits.bytes_max, disk: self.disk.bytes_max() };
        let free = FreeSpace {
            memory: self.limits.bytes_max.saturating_sub(self.bytes),
            disk: all.disk.saturating_sub(self.disk.bytes()),
        };
        TeamUsage { all, free, by_flow }
    }

    /// Makes room for so many bytes of a flow in memory, or else for so many on disk if that is more than none: by
    /// evicting, but only if it is sure to be enough. What an evicted result had on disk is free at once, unless it is
    /// being read.
    fn make_room(&mut self, flow: &Flow, needed: u64, on_disk: u64) -> Result<RowPlacement, StoreError> {
        if self.has_room_for(flow, needed) {
            return Ok(RowPlacement::Memory);
        }
        let mut usage = self.usage(flow, 0);
        if !self.is_within_its_share(flow, needed) {
            usage.free.memory = usage.free.memory.saturating_sub(self.limits.bytes_max / KEPT_PART);
        }
        let over_budget = |store: &ResultStore| StoreError::OverBudget {
            needed_bytes: needed,
            held_bytes: store.bytes,
            bytes_max: store.limits.bytes_max,
            disk_bytes: store.disk.bytes(),
            disk_bytes_max: store.disk.bytes_max(),
        };
        let may_go = |(id, held): (&QueryId, &ResultEntry)| {
            let stays = held.ended.is_none() || self.readers.contains_key(id);
            (!stays).then(|| EvictionCandidate {
                id: *id,
                flow: held.flow.clone(),
                holds: held.room(),
                worth: held.worth(),
                unread_since: held.unread_since(),
            })
        };
        let candidates = self.results.iter().filter_map(may_go).collect();
        let wanted = SpaceRequest { flow: flow.clone(), room: FreeSpace { memory: needed, disk: on_disk } };
        let victims = eviction::victims(candidates, &wanted, usage).ok_or_else(|| over_budget(self))?;
        for id in victims {
            self.remove(id, GoneReason::Evicted);
            self.evictions += 1;
        }
        if self.has_room_for(flow, needed) {
            return Ok(RowPlacement::Memory);
        }
        match on_disk > 0 && self.disk.has_room_for(on_disk) && self.has_room_for(flow, SPOOLED_BYTES) {
            true => Ok(RowPlacement::Disk),
            // Only where somebody still reads what was evicted from the disk.
            false => Err(over_budget(self)),
        }
    }
}

#[cfg(test)]
mod tests;

//! Stores the results of all queries on a Leader, within one memory budget and one disk budget.
//!
//! The store decides where new rows go, which results to evict and when results expire. The caller performs the disk
//! I/O and decides what a removal means for the query: failing it, cancelling it or notifying its client.
//!
//! A result that has been read completely, and has no reader, is *delivered*. It stays in case a connection broke, is not
//! billed, and is evicted before any rows are spilled. Clients that never acknowledge would otherwise fill the memory, and
//! every later result would pass through the disk.
//!
//! A growing result spills its new rows once it holds more memory than remains free. For example, one huge unread
//! result takes half of the memory and a second takes a quarter, which leaves a quarter for small results. When the
//! disk is full, results may use all memory except a sixteenth, which is reserved for flows within their share.
//!
//! If many results leave no memory for a small one, rows in memory are spilled, starting with the largest result
//! ([`ResultStore::next_spill`]). Only if that does not help are finished results evicted, by the rules in
//! [`eviction`]. Running results and results with a connected reader are never evicted, because a client would lose
//! rows that it is waiting for. The query that needs the space fails instead.
//!
//! A result can be read in *parts*: ranges of chunks that are fetched in parallel. Such readers send no
//! acknowledgements, and none can tell that it is the last. Once it is delivered, such a result stays only briefly.
//!
//! `entry` holds the state of one result, and `tombstones` records why results were removed.
//!
//! Invariants: the accounted bytes equal the sum over the stored results and never exceed the budget. An id is either
//! stored or removed, and the reason is recorded for the last [`TOMBSTONES_MAX`] removals.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::size::Portion;
use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;
use overlay_scheduler::share::Flow;

use super::result::{BatchError, ChunkingParams, ResultBuffer};
use super::rows::{RowBuffer, SPILLED_ENTRY_BYTES};
use super::spill::{SpillBudget, SpilledBatch};
use super::{ChunkState, GoneReason};

mod entry;
mod eviction;
mod tombstones;

use entry::{RESULT_OVERHEAD_BYTES, ResultEntry};
use eviction::{EvictionCandidate, HEADROOM_DIVISOR, SpaceRequest, StoreSpace, StoreUsage};
use tombstones::Tombstones;

/// The number of removal reasons to record: a few minutes' worth on a busy Leader, in 32 KiB.
pub const TOMBSTONES_MAX: usize = 1024;

/// One sixteenth of the memory is reserved for flows within their share, so that their small results always fit.
const RESERVE_DIVISOR: u64 = 16;
/// The size of a small result. Rows are spilled until one fits in memory.
const SMALL_RESULT_BYTES: u64 = 64 << 10;
/// The smallest batch worth spilling.
const SPILL_BYTES_MIN: u64 = 8 << 10;

/// Limits of a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreLimits {
    /// `result_bytes_max`: the memory available to all results together.
    pub bytes_max: u64,
    /// `result_ttl_s`: how long a finished result stays after its last read.
    pub ttl: Duration,
    /// `idle_s`: how long a running result, or a finished but unread one, stays without client activity.
    pub idle: Duration,
}

/// The reason that [`ResultStore::expire`] removed a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryReason {
    /// The time to live has passed since the result was last read or failed.
    Ttl,
    /// The idle timeout passed without client activity. If the query is still running, it should be cancelled.
    Idle,
}

/// The reason that the store rejected an operation. Nothing was stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Evicting every eligible result would not free enough space. The query fails with `RESOURCE_EXHAUSTED`.
    #[error(
        "not enough space for {needed_bytes} more bytes of the result: results that cannot be evicted use \
             {held_bytes} of {bytes_max} bytes of memory (limits.result_bytes_max) and {disk_bytes} of \
             {disk_bytes_max} bytes of disk (limits.result_disk_bytes_max)"
    )]
    OverBudget {
        /// The bytes to be added.
        needed_bytes: u64,
        /// The bytes in memory.
        held_bytes: u64,
        /// The memory budget.
        bytes_max: u64,
        /// The bytes on disk.
        disk_bytes: u64,
        /// The disk budget.
        disk_bytes_max: u64,
    },
    /// The result has been removed, so its query should stop.
    #[error("the result is no longer available: {0}")]
    Gone(GoneReason),
    /// The rows cannot be appended to this result.
    #[error(transparent)]
    NotAccepted(#[from] BatchError),
}

/// Where the next rows of a result go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowPlacement {
    /// The rows fit in memory.
    Memory,
    /// The caller should write the rows to disk and call [`ResultStore::append_spilled`]. If the disk turns out to be
    /// full, [`ResultStore::append`] may still find memory for them.
    Disk,
}

/// In-memory rows that the caller should write to disk.
#[derive(Debug, Clone)]
pub struct SpillCandidate {
    /// The result that contains the rows.
    pub id: QueryId,
    /// The offset after their last row.
    pub end: u64,
    pub portion: Portion,
}

/// A snapshot of the store's usage and statistics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Bytes held in memory now.
    pub bytes: u64,
    /// Peak bytes in memory.
    pub bytes_peak: u64,
    /// Bytes on disk now.
    pub disk_bytes: u64,
    /// Peak bytes on disk.
    pub disk_bytes_peak: u64,
    /// Results held now.
    pub results: usize,
    /// Total results evicted.
    pub evictions: u64,
}

/// The results of all queries.
pub struct ResultStore {
    limits: StoreLimits,
    disk: Arc<SpillBudget>,
    results: BTreeMap<QueryId, ResultEntry>,
    /// The number of connected readers per query, which may not have a result yet.
    readers: BTreeMap<QueryId, usize>,
    tombstones: Tombstones,
    bytes: u64,
    bytes_peak: u64,
    /// The space used by each flow. Flows that use none have no entry.
    by_flow: BTreeMap<Flow, StoreSpace>,
    evictions: u64,
}

impl ResultStore {
    /// Creates a store that never spills.
    pub fn new(limits: StoreLimits) -> ResultStore {
        ResultStore::with_disk(limits, Arc::default())
    }

    /// Creates a store that spills within the `disk` budget.
    pub fn with_disk(limits: StoreLimits, disk: Arc<SpillBudget>) -> ResultStore {
        ResultStore {
            limits,
            disk,
            results: BTreeMap::new(),
            readers: BTreeMap::new(),
            tombstones: Tombstones::new(TOMBSTONES_MAX),
            bytes: 0,
            bytes_peak: 0,
            by_flow: BTreeMap::new(),
            evictions: 0,
        }
    }

    /// Creates the empty result of a running query.
    ///
    /// # Errors
    /// [`StoreError::OverBudget`].
    ///
    /// # Panics
    /// Panics if `id` is in use. Ids are random, so that indicates a bug.
    pub fn open(
        &mut self,
        id: QueryId,
        flow: &Flow,
        schema: SchemaRef,
        chunking: ChunkingParams,
        now: Moment,
    ) -> Result<(), StoreError> {
        assert!(!self.results.contains_key(&id), "result {id} is opened twice");
        self.ensure_space(flow, RESULT_OVERHEAD_BYTES, 0)?;
        let entry = ResultEntry::new(ResultBuffer::new(schema, chunking), flow.clone(), now);
        self.update_usage(flow, StoreSpace::default(), entry.space());
        self.results.insert(id, entry);
        Ok(())
    }

    /// Decides where to store these rows of a running query, evicting other results if necessary.
    ///
    /// # Errors
    /// Any [`StoreError`]; the query cannot continue.
    pub fn choose_placement(&mut self, id: QueryId, rows: &RowSlice) -> Result<RowPlacement, StoreError> {
        let entry = self.results.get(&id).ok_or_else(|| StoreError::Gone(self.tombstones.reason(id)))?;
        entry.result.check_appendable(rows)?;
        let cost = entry.result.append_cost(rows);
        let flow = entry.flow.clone();
        let bytes_after = entry.bytes().saturating_add(cost);
        self.evict_delivered(cost.saturating_add(bytes_after.max(self.limits.bytes_max / RESERVE_DIVISOR)));
        let free_after = self.limits.bytes_max.saturating_sub(self.bytes.saturating_add(cost));
        // Spilling saves nothing if the rows are no larger than the entry that would track them.
        let prefers_memory = cost <= SPILLED_ENTRY_BYTES || bytes_after <= free_after;
        if !(prefers_memory && self.fits_in_memory(&flow, cost))
            && self.disk.has_capacity(cost)
            && self.fits_in_memory(&flow, SPILLED_ENTRY_BYTES)
        {
            return Ok(RowPlacement::Disk);
        }
        self.ensure_space(&flow, cost, cost)
    }

    /// Appends rows in memory. This does not count as client activity. Pass compact batches: a slice keeps its whole
    /// parent in memory, but only its own rows are counted.
    ///
    /// # Errors
    /// Any [`StoreError`]; the query cannot continue.
    pub fn append(&mut self, id: QueryId, portion: impl Into<Portion>) -> Result<(), StoreError> {
        let portion = portion.into();
        let entry = self.results.get(&id).ok_or_else(|| StoreError::Gone(self.tombstones.reason(id)))?;
        entry.result.check_appendable(&portion.rows)?;
        let cost = entry.result.append_cost(&portion.rows);
        let flow = entry.flow.clone();
        self.ensure_space(&flow, cost, 0)?;
        let append_result = self.update(id, |entry| entry.result.append(portion));
        Ok(append_result.expect("a running result is never evicted")?)
    }

    /// Appends rows that were written to disk as directed by [`ResultStore::choose_placement`].
    ///
    /// # Errors
    /// Any [`StoreError`]; the query cannot continue, and the spilled rows are released.
    pub fn append_spilled(&mut self, id: QueryId, batch: SpilledBatch) -> Result<(), StoreError> {
        let entry = self.results.get(&id).ok_or_else(|| StoreError::Gone(self.tombstones.reason(id)))?;
        let flow = entry.flow.clone();
        self.ensure_space(&flow, SPILLED_ENTRY_BYTES, 0)?;
        let append_result = self.update(id, |entry| entry.result.append_spilled(batch));
        Ok(append_result.expect("a running result is never evicted")?)
    }

    /// Returns rows that should be spilled before `flow` stores more. Returns `None` if a small result fits or spilling
    /// would not help.
    ///
    /// The caller writes the rows, calls [`ResultStore::mark_spilled`] and repeats.
    pub fn next_spill(&mut self, flow: &Flow) -> Option<SpillCandidate> {
        let reserve = self.limits.bytes_max / RESERVE_DIVISOR;
        self.evict_delivered(reserve + SMALL_RESULT_BYTES.min(reserve));
        if self.fits_in_memory(flow, SMALL_RESULT_BYTES.min(reserve)) {
            return None;
        }
        let large_results = self.results.iter().filter(|(_, entry)| entry.bytes() >= SPILL_BYTES_MIN);
        let candidates = large_results
            .filter_map(|(id, entry)| Some((entry.bytes(), *id, entry.result.spill_candidate(SPILL_BYTES_MIN)?)));
        let largest = candidates.max_by_key(|(bytes, id, _)| (*bytes, *id));
        let (_, id, (end, rows, size)) = largest?;
        let portion = Portion { rows: rows.clone(), size };
        self.disk.has_capacity(RowBuffer::default().append_cost(rows)).then_some(SpillCandidate { id, end, portion })
    }

    /// Records that the rows ending at `end` are now on disk. If they were freed meanwhile, `batch` is dropped.
    pub fn mark_spilled(&mut self, id: QueryId, end: u64, batch: SpilledBatch) {
        let _ignored = self.update(id, |entry| entry.result.mark_spilled(end, batch));
    }

    /// Returns whether a reader is connected.
    pub fn has_reader(&self, id: QueryId) -> bool {
        self.readers.contains_key(&id)
    }

    /// Registers a client that is waiting for or reading this result. The result is not evicted until
    /// [`ResultStore::remove_reader`].
    pub fn add_reader(&mut self, id: QueryId) {
        *self.readers.entry(id).or_default() += 1;
    }

    /// Unregisters a reader.
    pub fn remove_reader(&mut self, id: QueryId) {
        if let Some(readers) = self.readers.get_mut(&id) {
            *readers -= 1;
            if *readers == 0 {
                self.readers.remove(&id);
            }
        }
    }

    /// Returns the results that are unread or being read, with their bytes in memory. The others are kept only for retries.
    pub fn billable_results(&self) -> impl Iterator<Item = (QueryId, u64)> {
        let pending = self.results.iter().filter(|(id, entry)| !self.is_delivered(id, entry));
        pending.map(|(id, entry)| (*id, entry.bytes()))
    }

    /// Marks a result as read in parts, so that it expires soon after all parts are read.
    pub fn set_in_parts(&mut self, id: QueryId) {
        self.update(id, |entry| entry.in_parts = true);
    }

    fn is_delivered(&self, id: &QueryId, entry: &ResultEntry) -> bool {
        entry.result.is_fully_read() && !self.readers.contains_key(id)
    }

    /// Evicts delivered results, oldest first, until `free_bytes` of memory are free. Evicts none if that target cannot
    /// be reached, or if the store never spills and can therefore wait until it is full.
    fn evict_delivered(&mut self, free_bytes: u64) {
        if self.disk.bytes_max() == 0 {
            return;
        }
        let Some(bytes_max) = self.limits.bytes_max.checked_sub(free_bytes).filter(|allowed| self.bytes > *allowed)
        else {
            return;
        };
        let delivered = self.results.iter().filter(|(id, entry)| self.is_delivered(id, entry));
        let mut delivered: Vec<_> =
            delivered.map(|(id, entry)| (Reverse(entry.last_activity), *id, entry.bytes())).collect();
        if self.bytes - delivered.iter().map(|(.., bytes)| bytes).sum::<u64>() > bytes_max {
            return;
        }
        delivered.sort_unstable();
        let bytes_with_headroom = bytes_max.saturating_sub(self.limits.bytes_max / HEADROOM_DIVISOR);
        while self.bytes > bytes_with_headroom
            && let Some((_, id, _)) = delivered.pop()
        {
            self.remove(id, GoneReason::Evicted);
            self.evictions += 1;
        }
    }

    /// Marks a result as complete. Returns `false` if it has been removed.
    pub fn finish(&mut self, id: QueryId, now: Moment) -> bool {
        self.end(id, now, ResultBuffer::finish)
    }

    /// Marks a result as failed and frees its rows. Returns `false` if it has been removed.
    pub fn fail(&mut self, id: QueryId, reason: &str, now: Moment) -> bool {
        self.end(id, now, |result| result.fail(reason))
    }

    /// Reads a chunk; see [`ResultBuffer::read_chunk`]. Counts as client activity, and as a read if the chunk is
    /// available.
    pub fn read_chunk(&mut self, id: QueryId, index: u64, now: Moment) -> ChunkState {
        let state = self.update(id, |entry| {
            let state = entry.result.read_chunk(index, now);
            entry.last_activity = now;
            if matches!(state, ChunkState::Ready(_)) {
                entry.last_read = Some(now);
            }
            state
        });
        state.unwrap_or_else(|| ChunkState::Gone(self.tombstones.reason(id)))
    }

    /// Checks whether a chunk is available. Counts as client activity but not as a read.
    pub fn peek_chunk(&mut self, id: QueryId, index: u64, now: Moment) -> ChunkState {
        let state = self.update(id, |entry| {
            entry.last_activity = now;
            entry.result.peek_chunk(index, now)
        });
        state.unwrap_or_else(|| ChunkState::Gone(self.tombstones.reason(id)))
    }

    /// Records that the last requested chunks have been encoded. Does nothing if the result has been removed.
    pub fn mark_encoded(&mut self, id: QueryId, now: Moment) {
        let _ignored = self.update(id, |entry| entry.result.mark_encoded(now));
    }

    /// Resets the idle timeout. Callers that wait for rows must call this well within `idle`. Returns `false` if the
    /// result has been removed.
    pub fn touch(&mut self, id: QueryId, now: Moment) -> bool {
        self.update(id, |entry| entry.last_activity = now).is_some()
    }

    /// Frees the rows of all chunks up to and including `index`. Returns `false` if the result has been removed.
    pub fn acknowledge_through(&mut self, id: QueryId, index: u64, now: Moment) -> bool {
        let acknowledge = |entry: &mut ResultEntry| {
            entry.result.acknowledge_through(index);
            entry.last_activity = now;
        };
        self.update(id, acknowledge).is_some()
    }

    /// Fixes all boundaries of a finished result and returns its number of chunks.
    pub fn fix_all_boundaries(&mut self, id: QueryId) -> Option<u64> {
        self.update(id, |entry| entry.result.fix_all_boundaries()).flatten()
    }

    /// Frees a result immediately, even if it is running. Returns `false` if it was already removed.
    pub fn cancel(&mut self, id: QueryId) -> bool {
        self.remove(id, GoneReason::Cancelled)
    }

    /// Removes a result whose client has read all of it and will not return. No tombstone is recorded: this happens
    /// thousands of times per second and would displace the useful ones.
    pub fn release(&mut self, id: QueryId) {
        if let Some(entry) = self.results.remove(&id) {
            self.update_usage(&entry.flow, entry.space(), StoreSpace::default());
        }
    }

    /// Removes the expired results and returns them with their reasons, ordered by id. Call about once per second.
    pub fn expire(&mut self, now: Moment) -> Vec<(QueryId, ExpiryReason)> {
        // Rows may be in transit for a long time, so a result does not count as delivered while readers are connected.
        for id in self.readers.keys() {
            if let Some(entry) = self.results.get_mut(id).filter(|entry| entry.has_all_parts_read()) {
                entry.last_activity = now;
            }
        }
        let overdue =
            |(id, entry): (&QueryId, &ResultEntry)| entry.expiry_reason(&self.limits, now).map(|expiry| (*id, expiry));
        let mut expired: Vec<(QueryId, ExpiryReason)> = self.results.iter().filter_map(overdue).collect();
        expired.sort_by_key(|(id, _)| *id);
        for (id, expiry) in &expired {
            let reason = match expiry {
                ExpiryReason::Ttl => GoneReason::Expired,
                ExpiryReason::Idle => GoneReason::Abandoned,
            };
            self.remove(*id, reason);
        }
        expired
    }

    /// Returns a result, or the reason that it is unavailable.
    pub fn get(&self, id: QueryId) -> Result<&ResultBuffer, GoneReason> {
        self.results.get(&id).map(|entry| &entry.result).ok_or_else(|| self.tombstones.reason(id))
    }

    /// Returns the store's usage and statistics.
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
        let change = |entry: &mut ResultEntry| {
            entry.ended_at.get_or_insert(now);
            end(&mut entry.result);
        };
        self.update(id, change).is_some()
    }

    /// Modifies a stored result and updates the byte counts. All modifications must go through this function.
    fn update<R>(&mut self, id: QueryId, update: impl FnOnce(&mut ResultEntry) -> R) -> Option<R> {
        let entry = self.results.get_mut(&id)?;
        let flow = entry.flow.clone();
        let before = entry.space();
        let output = update(entry);
        let after = entry.space();
        if before != after {
            self.update_usage(&flow, before, after);
        }
        Some(output)
    }

    /// Updates the byte counts after one of `flow`'s results changed in size.
    fn update_usage(&mut self, flow: &Flow, before: StoreSpace, after: StoreSpace) {
        self.bytes = self.bytes + after.memory - before.memory;
        self.bytes_peak = self.bytes_peak.max(self.bytes);
        assert!(
            self.bytes <= self.limits.bytes_max,
            "{} bytes stored exceed the budget of {}",
            self.bytes,
            self.limits.bytes_max
        );
        let flow_usage = self.by_flow.entry(flow.clone()).or_default();
        *flow_usage = flow_usage.saturating_add(after).saturating_sub(before);
        if *flow_usage == StoreSpace::default() {
            self.by_flow.remove(flow);
        }
    }

    fn remove(&mut self, id: QueryId, reason: GoneReason) -> bool {
        let Some(entry) = self.results.remove(&id) else { return false };
        self.update_usage(&entry.flow, entry.space(), StoreSpace::default());
        self.tombstones.add(id, reason);
        true
    }

    /// Returns whether `flow` can add `bytes` in memory. The reserve is available only to flows within their share.
    fn fits_in_memory(&self, flow: &Flow, bytes: u64) -> bool {
        let bytes_max = self.limits.bytes_max;
        let after = self.bytes.saturating_add(bytes);
        after <= bytes_max - bytes_max / RESERVE_DIVISOR || (after <= bytes_max && self.is_within_share(flow, bytes))
    }

    fn is_within_share(&self, flow: &Flow, added_bytes: u64) -> bool {
        !self.usage(flow, added_bytes).exceeds_share(flow)
    }

    /// Returns the usage with `bytes` of memory added to `flow`.
    fn usage(&self, flow: &Flow, bytes: u64) -> StoreUsage {
        let mut by_flow = self.by_flow.clone();
        by_flow.entry(flow.clone()).or_default().memory += bytes;
        let capacity = StoreSpace { memory: self.limits.bytes_max, disk: self.disk.bytes_max() };
        let free = StoreSpace {
            memory: self.limits.bytes_max.saturating_sub(self.bytes),
            disk: capacity.disk.saturating_sub(self.disk.bytes()),
        };
        StoreUsage { capacity, free, reserve: self.limits.bytes_max / RESERVE_DIVISOR, by_flow }
    }

    /// Frees `memory_needed` bytes of memory for a flow, or alternatively `disk_needed` bytes of disk if that is not 0.
    ///
    /// Results are evicted only if that is certain to free enough. An evicted result's disk space is released
    /// immediately, unless it is being read.
    fn ensure_space(&mut self, flow: &Flow, memory_needed: u64, disk_needed: u64) -> Result<RowPlacement, StoreError> {
        if self.fits_in_memory(flow, memory_needed) {
            return Ok(RowPlacement::Memory);
        }
        let usage = self.usage(flow, 0);
        let over_budget = |store: &ResultStore| StoreError::OverBudget {
            needed_bytes: memory_needed,
            held_bytes: store.bytes,
            bytes_max: store.limits.bytes_max,
            disk_bytes: store.disk.bytes(),
            disk_bytes_max: store.disk.bytes_max(),
        };
        let to_candidate = |(id, entry): (&QueryId, &ResultEntry)| {
            let is_protected = entry.ended_at.is_none() || self.readers.contains_key(id);
            (!is_protected).then(|| EvictionCandidate {
                id: *id,
                flow: entry.flow.clone(),
                size: entry.space(),
                progress: entry.progress(),
                unread_since: entry.unread_since(),
            })
        };
        let candidates = self.results.iter().filter_map(to_candidate).collect();
        let request =
            SpaceRequest { flow: flow.clone(), space: StoreSpace { memory: memory_needed, disk: disk_needed } };
        let victims = eviction::select_victims(candidates, &request, usage).ok_or_else(|| over_budget(self))?;
        for id in victims {
            self.remove(id, GoneReason::Evicted);
            self.evictions += 1;
        }
        if self.fits_in_memory(flow, memory_needed) {
            return Ok(RowPlacement::Memory);
        }
        match disk_needed > 0 && self.disk.has_capacity(disk_needed) && self.fits_in_memory(flow, SPILLED_ENTRY_BYTES) {
            true => Ok(RowPlacement::Disk),
            // Happens only if the files of an evicted result are still being read.
            false => Err(over_budget(self)),
        }
    }

    /// Returns whether a client is fetching a result, or is about to.
    pub fn has_active_readers(&self, now: Moment) -> bool {
        self.results.values().any(|entry| entry.has_active_reader(now))
    }
}

#[cfg(test)]
mod tests;

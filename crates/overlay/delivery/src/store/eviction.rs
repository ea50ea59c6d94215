//! Selects the finished results to evict when space is needed.
//!
//! Each flow (the queries billed to one team) is entitled to an equal share of the capacity.
//!
//! - Fully read results are evicted first, because no client loses data.
//! - Other results are evicted only while their flow exceeds its share. A flow within its share therefore loses
//!   nothing, whatever other flows do.
//! - Running results and results with a connected reader are never candidates.
//! - Results that would free very little are skipped, so that one request does not evict many.
//! - If evicting all eligible results would not free enough, none is evicted.
//!
//! This module only computes the selection; [`super`] applies it.

use std::collections::BTreeMap;

use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;
use overlay_scheduler::share::Flow;

use super::entry::ReadProgress;
use crate::rows::SPILLED_ENTRY_BYTES;

/// A victim must free at least 1/16 of the requested space, which limits the victims per request to 16.
const REQUEST_DIVISOR: u64 = 16;
/// A result smaller than 1/10,000 of the capacity is evicted only if fully read. There are never enough such results to
/// fill the store.
const CAPACITY_DIVISOR: u64 = 10_000;

/// Fully read results are evicted until 1/64 of the memory is free, to amortize the search over many results.
pub(super) const HEADROOM_DIVISOR: u64 = 64;

/// An amount of memory and disk space, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StoreSpace {
    pub memory: u64,
    pub disk: u64,
}

impl StoreSpace {
    pub fn saturating_add(self, other: StoreSpace) -> StoreSpace {
        StoreSpace { memory: self.memory.saturating_add(other.memory), disk: self.disk.saturating_add(other.disk) }
    }

    pub fn saturating_sub(self, other: StoreSpace) -> StoreSpace {
        StoreSpace { memory: self.memory.saturating_sub(other.memory), disk: self.disk.saturating_sub(other.disk) }
    }
}

/// A result that has ended and has no connected reader.
#[derive(Debug, Clone)]
pub(super) struct EvictionCandidate {
    pub id: QueryId,
    pub flow: Flow,
    pub size: StoreSpace,
    pub progress: ReadProgress,
    pub unread_since: Moment,
}

/// A flow's request for space. It is satisfied by `space.memory` bytes of memory or, if `space.disk` is not 0, by that
/// many bytes of disk.
#[derive(Debug, Clone)]
pub(super) struct SpaceRequest {
    pub flow: Flow,
    pub space: StoreSpace,
}

/// The store's capacity and usage.
#[derive(Debug, Clone)]
pub(super) struct StoreUsage {
    pub capacity: StoreSpace,
    pub free: StoreSpace,
    /// The bytes of memory that a flow above its share must leave free. Other flows may be using them.
    pub reserve: u64,
    /// The space used by each flow's results, in any state.
    pub by_flow: BTreeMap<Flow, StoreSpace>,
}

impl StoreUsage {
    /// Returns the equal share of each flow that uses or requests space. A lone flow gets half, leaving a share for a
    /// newcomer.
    fn share(&self) -> StoreSpace {
        let flows = self.by_flow.len().max(2) as u64;
        StoreSpace { memory: self.capacity.memory / flows, disk: self.capacity.disk / flows }
    }

    /// Returns whether a flow exceeds its share of memory or disk.
    pub fn exceeds_share(&self, flow: &Flow) -> bool {
        let used = self.by_flow.get(flow).copied().unwrap_or_default();
        let share = self.share();
        used.memory > share.memory || used.disk > share.disk
    }

    /// Returns the free memory that a flow may use.
    fn available_memory(&self, flow: &Flow) -> u64 {
        if self.exceeds_share(flow) { self.free.memory.saturating_sub(self.reserve) } else { self.free.memory }
    }

    fn satisfies(&self, request: &SpaceRequest) -> bool {
        let memory = self.available_memory(&request.flow);
        let fits_on_disk = request.space.disk > 0 && self.free.disk >= request.space.disk;
        memory >= request.space.memory || (fits_on_disk && memory >= SPILLED_ENTRY_BYTES)
    }
}

/// Returns the results to evict, in order, or `None` if eviction cannot free enough space.
pub(super) fn select_victims(
    mut candidates: Vec<EvictionCandidate>,
    request: &SpaceRequest,
    mut usage: StoreUsage,
) -> Option<Vec<QueryId>> {
    // Count the request as used, so that a flow at its share evicts its own results.
    let used = usage.by_flow.entry(request.flow.clone()).or_default();
    *used = used.saturating_add(StoreSpace { memory: request.space.memory, disk: 0 });
    let order = |candidate: &EvictionCandidate| {
        (candidate.progress, !usage.exceeds_share(&candidate.flow), candidate.unread_since, candidate.id)
    };
    candidates.sort_by_cached_key(order);
    let mut evicted = Vec::new();
    for EvictionCandidate { id, flow, size, progress, .. } in candidates {
        let evict_for_headroom = progress == ReadProgress::Read
            && usage.available_memory(&request.flow) < usage.capacity.memory / HEADROOM_DIVISOR;
        if usage.satisfies(request) && !evict_for_headroom {
            break;
        }
        let is_negligible = |bytes: u64, requested: u64, capacity: u64| {
            bytes < requested / REQUEST_DIVISOR
                || (progress != ReadProgress::Read && bytes <= capacity / CAPACITY_DIVISOR)
        };
        let frees_little = is_negligible(size.memory, request.space.memory, usage.capacity.memory)
            && (request.space.disk == 0 || is_negligible(size.disk, request.space.disk, usage.capacity.disk));
        if frees_little || (progress != ReadProgress::Read && !usage.exceeds_share(&flow)) {
            continue;
        }
        usage.free = usage.free.saturating_add(size);
        if let Some(used) = usage.by_flow.get_mut(&flow) {
            *used = used.saturating_sub(size);
        }
        evicted.push(id);
    }
    usage.satisfies(request).then_some(evicted)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn flow(name: char) -> Flow {
        Flow(Some(name.to_string().as_str().into()))
    }

    /// Checks the victims when flow `a` requests `requested` bytes from a store of 1,000.
    ///
    /// In `results`, `b30` is an unread result of flow `b` with 30 bytes. The prefix `r` means fully read, `h` half
    /// read and `!` not evictable. `expected` lists the victims' positions, or is `-` if the request fails.
    fn check(results: &str, requested: u64, expected: &str) {
        let mut candidates = Vec::new();
        let mut by_flow = BTreeMap::<Flow, StoreSpace>::new();
        let mut free = 1_000;
        for (number, result) in results.split_whitespace().enumerate() {
            let kind = result.chars().next().expect("the entry is not empty");
            let rest = result.trim_start_matches(['r', 'h', '!']);
            let (name, bytes) = rest.split_at(1);
            let size = StoreSpace { memory: bytes.parse().expect("the size is a number"), disk: 0 };
            let flow = flow(name.chars().next().expect("the entry names a flow"));
            let used = by_flow.entry(flow.clone()).or_default();
            *used = used.saturating_add(size);
            free -= size.memory;
            let progress = match kind {
                '!' => continue,
                'r' => ReadProgress::Read,
                'h' => ReadProgress::PartlyRead,
                _ => ReadProgress::Unread,
            };
            let unread_since = Moment::after(Duration::from_secs(number as u64));
            candidates.push(EvictionCandidate { id: QueryId(number as u128), flow, size, progress, unread_since });
        }
        let usage = StoreUsage {
            capacity: StoreSpace { memory: 1_000, disk: 0 },
            free: StoreSpace { memory: free, disk: 0 },
            reserve: 0,
            by_flow,
        };
        let request = SpaceRequest { flow: flow('a'), space: StoreSpace { memory: requested, disk: 0 } };
        let evicted = select_victims(candidates, &request, usage).map(|evicted| {
            let numbers: Vec<String> = evicted.iter().map(|id| id.0.to_string()).collect();
            numbers.join(" ")
        });
        assert_eq!(evicted.as_deref().unwrap_or("-"), expected, "{request:?} with {results}");
    }

    #[test]
    fn evicts_fully_read_results_of_any_flow_first() {
        check("b500 rb100 ra100 hb300", 50, "1");
        check("b500 rb100 ra100 hb300", 150, "1 2");
        check("b500 rb100 ra100 hb300", 250, "1 2 0");
    }

    #[test]
    fn evicts_unread_results_only_from_flows_above_share() {
        check("a100 b900", 100, "1");
        check("a100 a200 hb400 b200 a100", 100, "3");
        // After the first eviction, flow `b` is within its share. The request would put flow `a` above its share, so
        // its result is evicted next.
        check("b250 b300 a450", 300, "0 2");
        check("a300 !b700", 100, "-");
        check("a300 !b700", 300, "0");
        check("c200 d200 !b600", 50, "-");
    }

    #[test]
    fn skips_futile_and_negligible_evictions() {
        check("b600 !b400", 700, "-");
        check("b20 b20 b20 b500 !b440", 400, "3");
        check("rb20 rb20 rb500 !b460", 400, "2");
        check("b400 !b400", 100, "");
    }
}

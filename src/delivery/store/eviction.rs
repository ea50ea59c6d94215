//! Which finished results go where room is needed for another.
//!
//! - What was read to its end goes first: nobody loses anything.
//! - Of the others only a flow that holds more than its share loses some, and no more than what is above it. The shares
//!   are equal and add up to all room, so who keeps within its own loses nothing, whatever others do.
//! - What a connected reader waits for stays, and so does what runs: those are no candidates.
//! - What frees next to nothing stays: many would go for one.
//! - If all that may go is not enough, nothing goes.
//!
//! Plain rules over figures; [`super`] knows the results and does it.

use std::collections::BTreeMap;

use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;
use overlay_scheduler::share::Flow;

use super::entry::Worth;
use crate::delivery::rows::SPOOLED_BYTES;

/// A result frees at least this part of what is wanted, or stays: so at most so many go for one.
const PART_OF_WANTED: u64 = 16;
/// One that has less than this part of all room stays unless it was read: of so few bytes there are never enough
/// results to fill it.
const PART_OF_ROOM: u64 = 10_000;

/// Of what was read so much of all memory is freed at once: looking for it takes a while where there are many results.
const PART_AT_ONCE: u64 = 64;

/// Bytes in memory and on disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct FreeSpace {
    pub memory: u64,
    pub disk: u64,
}

impl FreeSpace {
    pub fn plus(self, other: FreeSpace) -> FreeSpace {
        FreeSpace { memory: self.memory.saturating_add(other.memory), disk: self.disk.saturating_add(other.disk) }
    }

    pub fn minus(self, other: FreeSpace) -> FreeSpace {
        FreeSpace { memory: self.memory.saturating_sub(other.memory), disk: self.disk.saturating_sub(other.disk) }
    }
}

/// A result that has ended and that no connected reader waits for.
#[derive(Debug, Clone)]
pub(super) struct EvictionCandidate {
    pub id: QueryId,
    pub flow: Flow,
    pub holds: FreeSpace,
    pub worth: Worth,
    pub unread_since: Moment,
}

/// Who needs room, and how much. One of both is enough: there is nothing to put on disk if that says 0.
#[derive(Debug, Clone)]
pub(super) struct SpaceRequest {
    pub flow: Flow,
    pub room: FreeSpace,
}

/// All room and how it is used.
#[derive(Debug, Clone)]
pub(super) struct TeamUsage {
    pub all: FreeSpace,
    pub free: FreeSpace,
    /// What each flow holds, in whatever state.
    pub by_flow: BTreeMap<Flow, FreeSpace>,
}

impl TeamUsage {
    /// Equal parts for all flows that hold something or want to, and always one for another that may come.
    fn share(&self) -> FreeSpace {
        let flows = self.by_flow.len().max(2) as u64;
        FreeSpace { memory: self.all.memory / flows, disk: self.all.disk / flows }
    }

    /// Whether a flow holds more than its share of either.
    pub fn is_above_its_share(&self, flow: &Flow) -> bool {
        let (holds, share) = (self.by_flow.get(flow).copied().unwrap_or_default(), self.share());
        holds.memory > share.memory || holds.disk > share.disk
    }

    fn has(&self, wanted: &SpaceRequest) -> bool {
        let on_disk = wanted.room.disk > 0 && self.free.disk >= wanted.room.disk;
        self.free.memory >= wanted.room.memory || (on_disk && self.free.memory >= SPOOLED_BYTES)
    }
}

/// The results that go, in this order; `None` if that would not be enough.
pub(super) fn victims(
    mut candidates: Vec<EvictionCandidate>,
    wanted: &SpaceRequest,
    mut usage: TeamUsage,
) -> Option<Vec<QueryId>> {
    // What is wanted counts as held: who is at its share makes room for itself.
    let held = usage.by_flow.entry(wanted.flow.clone()).or_default();
    *held = held.plus(FreeSpace { memory: wanted.room.memory, disk: 0 });
    let order = |one: &EvictionCandidate| (one.worth, !usage.is_above_its_share(&one.flow), one.unread_since, one.id);
    candidates.sort_by_cached_key(order);
    let mut gone = Vec::new();
    for EvictionCandidate { id, flow, holds, worth, .. } in candidates {
        let is_spare = worth == Worth::Read && usage.free.memory < usage.all.memory / PART_AT_ONCE;
        if usage.has(wanted) && !is_spare {
            break;
        }
        let is_little = |holds: u64, wanted: u64, all: u64| {
            holds < wanted / PART_OF_WANTED || (worth != Worth::Read && holds <= all / PART_OF_ROOM)
        };
        let frees_little = is_little(holds.memory, wanted.room.memory, usage.all.memory)
            && (wanted.room.disk == 0 || is_little(holds.disk, wanted.room.disk, usage.all.disk));
        if frees_little || (worth != Worth::Read && !usage.is_above_its_share(&flow)) {
            continue;
        }
        usage.free = usage.free.plus(holds);
        if let Some(held) = usage.by_flow.get_mut(&flow) {
            *held = held.minus(holds);
        }
        gone.push(id);
    }
    usage.has(wanted).then_some(gone)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn flow(name: char) -> Flow {
        Flow(Some(name.to_string().as_str().into()))
    }

    /// Results in a room of 1000 for which `a` wants so much: `b30` is unread and of flow b, with `r` before it was
    /// read to its end, with `h` half, with `!` it must stay. The numbers of those that go, or `-`.
    fn check(results: &str, wanted: u64, expected: &str) {
        let (mut candidates, mut by_flow, mut free) = (Vec::new(), BTreeMap::<Flow, FreeSpace>::new(), 1_000);
        for (number, result) in results.split_whitespace().enumerate() {
            let kind = result.chars().next().expect("a letter");
            let rest = result.trim_start_matches(['r', 'h', '!']);
            let (name, bytes) = rest.split_at(1);
            let holds = FreeSpace { memory: bytes.parse().expect("a number"), disk: 0 };
            let flow = flow(name.chars().next().expect("a letter"));
            let held = by_flow.entry(flow.clone()).or_default();
            *held = held.plus(holds);
            free -= holds.memory;
            let worth = match kind {
                '!' => continue,
                'r' => Worth::Read,
                'h' => Worth::BegunToRead,
                _ => Worth::Unread,
            };
            let unread_since = Moment::after(Duration::from_secs(number as u64));
            candidates.push(EvictionCandidate { id: QueryId(number as u128), flow, holds, worth, unread_since });
        }
        let usage =
            TeamUsage { all: FreeSpace { memory: 1_000, disk: 0 }, free: FreeSpace { memory: free, disk: 0 }, by_flow };
        let wanted = SpaceRequest { flow: flow('a'), room: FreeSpace { memory: wanted, disk: 0 } };
        let gone = victims(candidates, &wanted, usage).map(|gone| {
            let numbers: Vec<String> = gone.iter().map(|id| id.0.to_string()).collect();
            numbers.join(" ")
        });
        assert_eq!(gone.as_deref().unwrap_or("-"), expected, "{wanted:?} beside {results}");
    }

    #[test]
    fn what_was_read_goes_first_whoever_has_it() {
        check("b500 rb100 ra100 hb300", 50, "1");
        check("b500 rb100 ra100 hb300", 150, "1 2");
        check("b500 rb100 ra100 hb300", 250, "1 2 0");
    }

    #[test]
    fn only_who_is_above_its_share_loses_what_was_not_read() {
        check("a100 b900", 100, "1");
        check("a100 a200 hb400 b200 a100", 100, "3");
        // After the first, b is within its share, and a would have more than its own: it makes room for itself.
        check("b250 b300 a450", 300, "0 2");
        check("a300 !b700", 100, "-");
        check("a300 !b700", 300, "0");
        check("c200 d200 !b600", 50, "-");
    }

    #[test]
    fn nobody_goes_in_vain_or_for_next_to_nothing() {
        check("b600 !b400", 700, "-");
        check("b20 b20 b20 b500 !b440", 400, "3");
        check("rb20 rb20 rb500 !b460", 400, "2");
        check("b400 !b400", 100, "");
    }
}

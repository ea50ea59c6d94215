//! The groups of some keys and one more: each is a group of those before and a number of the next key.

use datafusion::common::HashMap;

/// Pairs below both are found by their numbers, such as the sites of each parameter or day. 16 MiB at the most.
const DIRECT_GROUPS: usize = 256;
const DIRECT_IDS: usize = 8192;

const UNSEEN: u32 = u32::MAX;

/// Numbers pairs as they are first seen. Most are found without hashing.
#[derive(Debug, Default)]
pub(super) struct Pairs {
    /// By their numbers.
    pub parts: Vec<(u32, u32)>,
    /// Of each group before, its first pair: the only one where a key follows from the others, as a site's name does.
    first: Vec<u32>,
    direct: Vec<Vec<u32>>,
    hashed: HashMap<(u32, u32), u32>,
}

impl Pairs {
    /// The number of a pair, the next one if it is new.
    #[inline]
    pub fn number(&mut self, group: u32, id: u32) -> u32 {
        let first = slot(&mut self.first, group, UNSEEN);
        let known = if *first == UNSEEN || self.parts[*first as usize].1 == id {
            first
        } else if (group as usize) < DIRECT_GROUPS && (id as usize) < DIRECT_IDS {
            slot(slot(&mut self.direct, group, Vec::new()), id, UNSEEN)
        } else {
            self.hashed.entry((group, id)).or_insert(UNSEEN)
        };
        if *known == UNSEEN {
            *known = self.parts.len() as u32;
            self.parts.push((group, id));
        }
        *known
    }

    /// What they take while so many more are added.
    pub fn memory_bytes(&self, more: usize) -> usize {
        let direct: usize = self.direct.iter().map(Vec::capacity).sum();
        (direct + places_needed(self.first.len(), self.first.capacity(), more)) * 4
            + places_needed(self.parts.len(), self.parts.capacity(), more) * 8
            // An entry, its byte of control, and an eighth that stays free.
            + places_needed(self.hashed.len(), self.hashed.capacity(), more) * 15
    }
}

#[inline]
fn slot<T: Clone>(table: &mut Vec<T>, place: u32, empty: T) -> &mut T {
    let place = place as usize;
    if place >= table.len() {
        table.resize((place + 1).next_multiple_of(64), empty);
    }
    &mut table[place]
}

/// The places of a table while it takes in so many more: one that doubles keeps the old ones until it has moved.
pub(super) fn places_needed(len: usize, capacity: usize, more: usize) -> usize {
    if len + more <= capacity { capacity } else { capacity + (2 * capacity).max(len + more) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_numbered_as_first_seen_wherever_they_are_kept() {
        let (mut pairs, mut expected) = (Pairs::default(), HashMap::new());
        let mut random = fastrand::Rng::with_seed(1);
        let mut around = |bound: usize| random.u32(bound as u32 - 20..bound as u32 + 20);
        for _ in 0..5_000 {
            let (pair, next) = ((around(DIRECT_GROUPS), around(DIRECT_IDS)), expected.len() as u32);
            let number = pairs.number(pair.0, pair.1);
            assert_eq!((number, pairs.parts[number as usize]), (*expected.entry(pair).or_insert(next), pair));
        }
    }
}

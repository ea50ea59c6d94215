//! Assigns group ids for composite keys. Each group is a pair of a parent group (over the preceding keys) and an id of
//! the next key.

use datafusion::common::HashMap;

/// Pairs below both bounds, such as the sites of each parameter or day, are indexed directly. The index takes at most
/// 16 MiB.
const DIRECT_GROUPS: usize = 256;
const DIRECT_IDS: usize = 8192;

const UNSEEN: u32 = u32::MAX;

/// Assigns ids to pairs in order of first appearance. Most lookups need no hashing.
#[derive(Debug, Default)]
pub(super) struct Pairs {
    /// The pairs, indexed by id.
    pub parts: Vec<(u32, u32)>,
    /// The first pair of each parent group. It is the only pair if the key depends functionally on the preceding keys,
    /// as a site's name does.
    first: Vec<u32>,
    direct: Vec<Vec<u32>>,
    hashed: HashMap<(u32, u32), u32>,
}

impl Pairs {
    /// Returns the id of a pair, assigning the next id if the pair is new.
    #[inline]
    pub fn intern(&mut self, group: u32, id: u32) -> u32 {
        let first = slot(&mut self.first, group, UNSEEN);
        let entry = if *first == UNSEEN || self.parts[*first as usize].1 == id {
            first
        } else if (group as usize) < DIRECT_GROUPS && (id as usize) < DIRECT_IDS {
            slot(slot(&mut self.direct, group, Vec::new()), id, UNSEEN)
        } else {
            self.hashed.entry((group, id)).or_insert(UNSEEN)
        };
        if *entry == UNSEEN {
            *entry = self.parts.len() as u32;
            self.parts.push((group, id));
        }
        *entry
    }

    /// Returns the peak memory in bytes while `additional` pairs are added.
    pub fn memory_bytes(&self, additional: usize) -> usize {
        let direct: usize = self.direct.iter().map(Vec::capacity).sum();
        (direct + slots_needed(self.first.len(), self.first.capacity(), additional)) * 4
            + slots_needed(self.parts.len(), self.parts.capacity(), additional) * 8
            // The entry, its control byte, and the eighth of the table that stays free.
            + slots_needed(self.hashed.len(), self.hashed.capacity(), additional) * 15
    }
}

#[inline]
fn slot<T: Clone>(table: &mut Vec<T>, index: u32, empty: T) -> &mut T {
    let index = index as usize;
    if index >= table.len() {
        table.resize((index + 1).next_multiple_of(64), empty);
    }
    &mut table[index]
}

/// Returns the peak number of slots while `additional` elements are added. A table that doubles keeps its old slots
/// until the elements have moved.
pub(super) fn slots_needed(len: usize, capacity: usize, additional: usize) -> usize {
    if len + additional <= capacity { capacity } else { capacity + (2 * capacity).max(len + additional) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assigns_ids_in_order_of_first_appearance() {
        let (mut pairs, mut expected) = (Pairs::default(), HashMap::new());
        let mut random = fastrand::Rng::with_seed(1);
        let mut around = |bound: usize| random.u32(bound as u32 - 20..bound as u32 + 20);
        for _ in 0..5_000 {
            let (pair, next) = ((around(DIRECT_GROUPS), around(DIRECT_IDS)), expected.len() as u32);
            let number = pairs.intern(pair.0, pair.1);
            assert_eq!((number, pairs.parts[number as usize]), (*expected.entry(pair).or_insert(next), pair));
        }
    }
}

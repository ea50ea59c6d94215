//! Assigns group ids for composite keys. Each group is a pair of a parent group (over the preceding keys) and an id of
//! the next key.

use datafusion::common::HashMap;

/// A pair whose group and id are below these bounds is looked up in an array instead of a hash table. This covers
/// common groupings such as by parameter and site. The array takes at most 16 MiB.
const DIRECT_GROUPS_MAX: usize = 256;
const DIRECT_IDS_MAX: usize = 8192;

/// Marks a slot whose pair has no id yet.
const NO_ID: u32 = u32::MAX;

/// Assigns ids to pairs in order of first appearance. Most lookups need no hashing.
#[derive(Debug, Default)]
pub(super) struct PairInterner {
    /// The pairs, indexed by id.
    pub pairs_by_id: Vec<(u32, u32)>,
    /// The id of the first pair of each parent group. There is no second pair if the preceding keys determine this key,
    /// as a site's id determines its name.
    first_pair_ids: Vec<u32>,
    direct_index: Vec<Vec<u32>>,
    hash_index: HashMap<(u32, u32), u32>,
}

impl PairInterner {
    /// Returns the id of a pair, assigning the next id if the pair is new.
    #[inline]
    pub fn intern(&mut self, group: u32, id: u32) -> u32 {
        let first = slot(&mut self.first_pair_ids, group, NO_ID);
        let entry = if *first == NO_ID || self.pairs_by_id[*first as usize].1 == id {
            first
        } else if (group as usize) < DIRECT_GROUPS_MAX && (id as usize) < DIRECT_IDS_MAX {
            slot(slot(&mut self.direct_index, group, Vec::new()), id, NO_ID)
        } else {
            self.hash_index.entry((group, id)).or_insert(NO_ID)
        };
        if *entry == NO_ID {
            *entry = self.pairs_by_id.len() as u32;
            self.pairs_by_id.push((group, id));
        }
        *entry
    }

    /// Returns the peak memory in bytes while `additional` pairs are added.
    pub fn memory_bytes(&self, additional: usize) -> usize {
        let direct_slots: usize = self.direct_index.iter().map(Vec::capacity).sum();
        (direct_slots + slots_needed(self.first_pair_ids.len(), self.first_pair_ids.capacity(), additional)) * 4
            + slots_needed(self.pairs_by_id.len(), self.pairs_by_id.capacity(), additional) * 8
            // 12 bytes per entry and 1 control byte, divided by the maximum load factor of 7/8.
            + slots_needed(self.hash_index.len(), self.hash_index.capacity(), additional) * 15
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
        let mut pairs = PairInterner::default();
        let mut expected = HashMap::new();
        let mut random = fastrand::Rng::with_seed(1);
        let mut random_near = |bound: usize| random.u32(bound as u32 - 20..bound as u32 + 20);
        for _ in 0..5_000 {
            let pair = (random_near(DIRECT_GROUPS_MAX), random_near(DIRECT_IDS_MAX));
            let next = expected.len() as u32;
            let id = pairs.intern(pair.0, pair.1);
            assert_eq!((id, pairs.pairs_by_id[id as usize]), (*expected.entry(pair).or_insert(next), pair));
        }
    }
}

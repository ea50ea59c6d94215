//! Assigns group ids for composite keys. Each group is a pair of a parent group (over the preceding keys) and an id of
//! the next key.

use std::hash::{BuildHasher, RandomState};
use std::hint::black_box;

/// The most slots of the array in which pairs are looked up without hashing. It then takes 16 MiB.
const DIRECT_SLOTS_MAX: usize = 1 << 22;

/// The number of pairs whose slots are read before any is looked up, so that their cache misses overlap.
const PREFETCH_PAIRS: usize = 128;

/// Marks a slot that has no id yet.
pub(super) const NO_ID: u32 = u32::MAX;

/// Assigns ids to pairs in order of first appearance. Most lookups need no hashing.
#[derive(Debug, Default)]
pub(super) struct PairInterner {
    /// The pairs, indexed by id.
    pub pairs_by_id: Vec<(u32, u32)>,
    index: Index,
    /// The number of lookups so far. An array is used only if it has no more slots, so that filling it pays.
    lookups: usize,
}

#[derive(Debug)]
enum Index {
    /// The pair `(group, id)` is in the slot `group * stride + id`.
    Direct { slots: Vec<u32>, stride: usize },
    Hashed {
        /// The id of the first pair of each parent group. There is no second pair if the preceding keys determine this
        /// key, as a site's id determines its name.
        first_ids: Vec<u32>,
        other_ids: PairTable,
    },
}

impl Default for Index {
    fn default() -> Index {
        Index::Hashed { first_ids: Vec::new(), other_ids: PairTable::default() }
    }
}

/// A hash table with linear probing, which tells in advance where a pair belongs.
#[derive(Debug, Default)]
struct PairTable {
    /// Pairs and their ids. A free slot has `NO_ID`. The length is 0 or a power of two.
    slots: Vec<((u32, u32), u32)>,
    len: usize,
    /// Keeps clients from choosing pairs that collide.
    seed: u64,
}

impl PairTable {
    fn capacity(&self) -> usize {
        self.slots.len() / 8 * 5
    }

    /// Returns the first index to probe. It ascends with the hash, so growing writes the slots in order.
    fn home(&self, (group, id): (u32, u32)) -> usize {
        let hash = (((u64::from(group) << 32) | u64::from(id)) ^ self.seed).wrapping_mul(0xff51_afd7_ed55_8ccd);
        let hash = (hash ^ (hash >> 32)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        ((u128::from(hash) * self.slots.len() as u128) >> u64::BITS) as usize
    }

    /// Reads the first slot of each pair. The table must not be empty.
    fn prefetch(&self, groups: &[u32], ids: &[u32]) {
        black_box(groups.iter().zip(ids).fold(0, |bits, (group, id)| bits ^ self.slots[self.home((*group, *id))].1));
    }

    /// Returns the id of `pair`. If that is `NO_ID`, the caller must replace it.
    #[inline]
    fn entry(&mut self, pair: (u32, u32)) -> &mut u32 {
        if self.len == self.capacity() {
            self.grow();
        }
        let mut index = self.home(pair);
        while self.slots[index].1 != NO_ID && self.slots[index].0 != pair {
            index = (index + 1) & (self.slots.len() - 1);
        }
        let slot = &mut self.slots[index];
        self.len += usize::from(slot.1 == NO_ID);
        slot.0 = pair;
        &mut slot.1
    }

    #[inline(never)]
    fn grow(&mut self) {
        let seed = if self.slots.is_empty() { RandomState::new().hash_one(0_u8) } else { self.seed };
        let slots = vec![((0, 0), NO_ID); (2 * self.slots.len()).max(64)];
        for (pair, id) in std::mem::replace(self, PairTable { slots, len: 0, seed }).slots {
            if id != NO_ID {
                *self.entry(pair) = id;
            }
        }
    }
}

impl PairInterner {
    /// Replaces each of `groups` by the id of its pair with the corresponding one of `ids`. New pairs get the next ids.
    /// The counts are exclusive upper bounds, which must not decrease between calls.
    pub fn intern(&mut self, groups: &mut [u32], group_count: usize, ids: &[u32], id_count: usize) {
        self.lookups += groups.len();
        let new_stride = id_count.next_power_of_two();
        let slot_count = group_count.next_power_of_two().saturating_mul(new_stride);
        let is_dense = slot_count <= DIRECT_SLOTS_MAX.min(self.lookups);
        let is_current = match &self.index {
            Index::Direct { slots, stride } => *stride == new_stride && slots.len() == slot_count,
            Index::Hashed { .. } => !is_dense,
        };
        if !is_current {
            self.index = Index::default();
            if is_dense {
                self.index = Index::Direct { slots: vec![NO_ID; slot_count], stride: new_stride };
            }
            let (mut groups, ids): (Vec<u32>, Vec<u32>) = self.pairs_by_id.drain(..).unzip();
            self.look_up(&mut groups, group_count, &ids);
        }
        self.look_up(groups, group_count, ids);
    }

    fn look_up(&mut self, groups: &mut [u32], group_count: usize, ids: &[u32]) {
        let pairs = &mut self.pairs_by_id;
        let assign = |slot: &mut u32, pair: (u32, u32), pairs: &mut Vec<(u32, u32)>| {
            if *slot == NO_ID {
                *slot = pairs.len() as u32;
                pairs.push(pair);
            }
            *slot
        };
        match &mut self.index {
            Index::Direct { slots, stride } => {
                for (group, id) in groups.iter_mut().zip(ids) {
                    *group = assign(&mut slots[*group as usize * *stride + *id as usize], (*group, *id), pairs);
                }
            }
            Index::Hashed { first_ids, other_ids } => {
                first_ids.resize(group_count, NO_ID);
                for (groups, ids) in groups.chunks_mut(PREFETCH_PAIRS).zip(ids.chunks(PREFETCH_PAIRS)) {
                    if other_ids.len > first_ids.len() {
                        other_ids.prefetch(groups, ids);
                    }
                    for (group, id) in groups.iter_mut().zip(ids) {
                        let first = &mut first_ids[*group as usize];
                        let is_first = *first == NO_ID || pairs[*first as usize].1 == *id;
                        let slot = if is_first { first } else { other_ids.entry((*group, *id)) };
                        *group = assign(slot, (*group, *id), pairs);
                    }
                }
            }
        }
    }

    /// Returns the peak memory in bytes while `additional` pairs are added, unless the kind of index changes.
    pub fn memory_bytes(&self, additional: usize) -> usize {
        let index_bytes = match &self.index {
            Index::Direct { slots, .. } => slots.len() * 4,
            Index::Hashed { first_ids, other_ids } => {
                // An entry has 12 bytes, divided by the maximum load factor of 5/8.
                slots_needed(first_ids.len(), first_ids.capacity(), additional) * 4
                    + slots_needed(other_ids.len, other_ids.capacity(), additional) * 20
            }
        };
        index_bytes + slots_needed(self.pairs_by_id.len(), self.pairs_by_id.capacity(), additional) * 8
    }
}

/// Returns the peak number of slots while `additional` elements are added. A table that doubles keeps its old slots
/// until the elements have moved.
pub(super) fn slots_needed(len: usize, capacity: usize, additional: usize) -> usize {
    if len + additional <= capacity { capacity } else { capacity + (2 * capacity).max(len + additional) }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn assigns_ids_in_order_of_first_appearance() {
        let mut pairs = PairInterner::default();
        let mut expected = HashMap::new();
        let mut random = fastrand::Rng::with_seed(1);
        let mut were_direct = Vec::new();
        // The last bounds exceed `DIRECT_SLOTS_MAX`.
        for (group_count, id_count, rows) in
            [(30, 30, 500), (30, 30, 600), (33, 30, 1000), (33, 70, 100), (2048, 2049, 1 << 23)]
        {
            let draw = |_| (random.u32(group_count - 30..group_count), random.u32(id_count - 30..id_count));
            let drawn: Vec<(u32, u32)> = (0..rows.min(2000)).map(draw).collect();
            let (mut groups, ids): (Vec<u32>, Vec<u32>) = drawn.iter().copied().unzip();
            pairs.lookups += rows - drawn.len();
            pairs.intern(&mut groups, group_count as usize, &ids, id_count as usize);
            were_direct.push(matches!(pairs.index, Index::Direct { .. }));
            for (id, pair) in groups.into_iter().zip(drawn) {
                let next = expected.len() as u32;
                assert_eq!((id, pairs.pairs_by_id[id as usize]), (*expected.entry(pair).or_insert(next), pair));
            }
        }
        assert_eq!(were_direct, [false, true, true, false, false]);
    }
}

//! Interns strings as integer IDs and builds canonical Arrow dictionaries.
//!
//! A canonical dictionary is sorted bytewise and has no duplicate or unused values. A partition's dictionaries
//! therefore depend only on its rows, not on the order in which files were read or on how Parquet encoded them.

use arrow::array::StringArray;

use overlay_core::lengths::to_u32;
use xxhash_rust::xxh3::xxh3_64;

const EMPTY: u32 = u32::MAX;

/// Assigns consecutive IDs, starting at 0, to distinct strings.
///
/// This is an open-addressing hash table over one arena. A lookup typically takes one probe and one comparison, and a
/// string equal to the previous one is not even hashed.
pub(crate) struct Interner {
    arena: Vec<u8>,
    /// The end offset of each string in `arena`. Each string starts where the previous one ends.
    ends: Vec<usize>,
    hashes: Vec<u64>,
    /// The hash table of IDs. Its length is a power of two, and it is at most half full.
    table: Vec<u32>,
    last_id: u32,
}

impl Default for Interner {
    fn default() -> Interner {
        Interner { arena: Vec::new(), ends: Vec::new(), hashes: Vec::new(), table: vec![EMPTY; 64], last_id: EMPTY }
    }
}

impl Interner {
    pub(crate) fn intern(&mut self, text: &[u8]) -> u32 {
        if self.last_id != EMPTY && self.text(self.last_id) == text {
            return self.last_id;
        }
        let hash = xxh3_64(text);
        let mask = self.table.len() - 1;
        let mut slot = hash as usize & mask;
        self.last_id = loop {
            match self.table[slot] {
                EMPTY => break self.insert(text, hash, slot),
                id if self.hashes[id as usize] == hash && self.text(id) == text => break id,
                _ => slot = (slot + 1) & mask,
            }
        };
        self.last_id
    }

    fn text(&self, id: u32) -> &[u8] {
        let start = if id == 0 { 0 } else { self.ends[id as usize - 1] };
        &self.arena[start..self.ends[id as usize]]
    }

    fn insert(&mut self, text: &[u8], hash: u64, slot: usize) -> u32 {
        let id = to_u32(self.ends.len());
        self.arena.extend_from_slice(text);
        self.ends.push(self.arena.len());
        self.hashes.push(hash);
        self.table[slot] = id;
        if self.ends.len() * 2 > self.table.len() {
            self.grow();
        }
        id
    }

    fn grow(&mut self) {
        let mask = self.table.len() * 2 - 1;
        self.table = vec![EMPTY; mask + 1];
        for (id, &hash) in self.hashes.iter().enumerate() {
            let mut slot = hash as usize & mask;
            while self.table[slot] != EMPTY {
                slot = (slot + 1) & mask;
            }
            self.table[slot] = id as u32;
        }
    }

    /// Returns the strings in sorted order, and for each ID the index of its string in that order.
    pub(crate) fn sorted_with_ranks(&self) -> (StringArray, Vec<i32>) {
        let mut order: Vec<u32> = (0..to_u32(self.ends.len())).collect();
        order.sort_unstable_by_key(|&id| self.text(id));
        let mut ranks = vec![0; order.len()];
        for (rank, &id) in order.iter().enumerate() {
            ranks[id as usize] = rank as i32;
        }
        let text = |id: &u32| std::str::from_utf8(self.text(*id)).expect("the splitter accepts only valid UTF-8");
        (StringArray::from_iter_values(order.iter().map(text)), ranks)
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::Array;

    use super::*;

    #[test]
    fn equal_strings_share_an_id_and_ranks_are_sorted() {
        let mut interner = Interner::default();
        let strings: Vec<String> = (0..5000).map(|i| format!("{}", (i * 7919) % 1000)).collect();
        let ids: Vec<u32> = strings.iter().map(|text| interner.intern(text.as_bytes())).collect();
        let (values, ranks) = interner.sorted_with_ranks();
        assert_eq!(values.len(), 1000);
        for (text, id) in strings.iter().zip(ids) {
            assert_eq!(values.value(ranks[id as usize] as usize), text);
        }
        assert!((1..values.len()).all(|i| values.value(i - 1) < values.value(i)));
        assert_eq!(Interner::default().sorted_with_ranks().0.len(), 0);
    }
}

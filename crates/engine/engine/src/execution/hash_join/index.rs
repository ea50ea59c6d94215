//! Finds the rows of a join's build side by their keys.
//!
//! Rows are numbered from 1, and 0 means none. A key that contains NULL matches nothing.

use arrow::array::{Array, ArrayRef, Int64Array};
use arrow::buffer::NullBuffer;
use arrow::compute::{max, min};
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use overlay_columnar::ordered;

use super::strings::{RecentIds, StringIds};

/// The most elements of an array for each row. The array is then no larger than a hash table.
const DENSE_RANGE_PER_ROW_MAX: usize = 8;

/// The bytes up to which an array or a hash table may be sparser, because it stays in the CPU's cache.
const SPARSE_BYTES_MAX: usize = 2 << 20;

/// The bytes for each row of such an array. A hash table gets an eighth.
const SPARSE_BYTES_PER_ROW: usize = 1024;

/// The number of batches after which building yields. They take a few milliseconds.
pub(super) const BATCHES_PER_YIELD: usize = 16;

/// 2^64 divided by the golden ratio (Knuth's multiplicative hashing).
const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

/// The rows of a build side by key.
pub(super) struct Index {
    /// The strings of each key column.
    strings: Vec<StringIds>,
    table: Table,
    /// The next row with the same key, for each row. It is empty if the keys are unique.
    pub(super) next: Vec<u32>,
}

/// The first row of each key.
enum Table {
    /// Indexed by the only key minus `least`. The last element is 0, and stands for all keys out of range.
    Dense {
        least: i64,
        rows: Vec<u32>,
    },
    Hashed(HashTable),
}

impl Index {
    /// Indexes `batches` of `width` key columns, which have fewer than 2^31 rows in total.
    ///
    /// # Errors
    /// Fails if `memory` cannot grow by the size of the index.
    pub(super) async fn new(batches: Vec<Vec<ArrayRef>>, width: usize, memory: &MemoryReservation) -> Result<Index> {
        let count: usize = batches.iter().map(|columns| columns[0].len()).sum();
        let mut strings: Vec<StringIds> = (0..width).map(|_| StringIds::default()).collect();
        let mut recent = vec![RecentIds::default(); width];
        let mut least = i64::MAX;
        let mut greatest = i64::MIN;
        for part in batches.chunks(BATCHES_PER_YIELD) {
            for columns in part {
                for (key, column) in columns.iter().enumerate() {
                    let integers = match ordered::keys(column.as_ref()) {
                        Some(integers) => integers,
                        None => strings[key].insert(column, &mut recent[key], memory)?.unary(i64::from),
                    };
                    least = least.min(min(&integers).unwrap_or(least));
                    greatest = greatest.max(max(&integers).unwrap_or(greatest));
                }
            }
            tokio::task::yield_now().await;
        }
        let range = greatest.abs_diff(least);
        let sparse_range_max = (count * SPARSE_BYTES_PER_ROW).min(SPARSE_BYTES_MAX) / size_of::<u32>();
        let table = if width == 1 && range < (count * DENSE_RANGE_PER_ROW_MAX).max(sparse_range_max) as u64 {
            Table::Dense { least, rows: zeros(range as usize + 2, memory)? }
        } else {
            let sparse_slots = (count * SPARSE_BYTES_PER_ROW).min(SPARSE_BYTES_MAX) / 8 / size_of::<Slot>();
            let slots = (count + count / 2 + 1).max(sparse_slots).next_power_of_two();
            Table::Hashed(HashTable { slots: zeros(slots, memory)?, keys: zeros((count + 1) * width, memory)? })
        };
        let mut index = Index { strings, table, next: Vec::new() };
        let mut start = 1;
        for part in batches.chunks(BATCHES_PER_YIELD) {
            for columns in part {
                let keys = index.integers(columns, &mut recent)?;
                let replaced = index.insert(&keys, start);
                if replaced.iter().any(|row| *row != 0) {
                    if index.next.is_empty() {
                        index.next = zeros(count + 1, memory)?;
                    }
                    index.next[start..start + replaced.len()].copy_from_slice(&replaced);
                }
                start += replaced.len();
            }
            tokio::task::yield_now().await;
        }
        Ok(index)
    }

    /// Returns the first match of each row of the key `columns`. `recent` has an element for each column.
    pub(super) fn find(&self, columns: &[ArrayRef], recent: &mut [RecentIds]) -> Result<Vec<u32>> {
        let keys = self.integers(columns, recent)?;
        let mut matches: Vec<u32> = match &self.table {
            Table::Dense { least, rows } => {
                let last = rows.len() as u64 - 1;
                keys[0].values().iter().map(|key| rows[(key.wrapping_sub(*least) as u64).min(last) as usize]).collect()
            }
            Table::Hashed(table) => table.find(&keys),
        };
        if let Some(nulls) = nulls_of(&keys) {
            for row in (!nulls.inner()).set_indices() {
                matches[row] = 0;
            }
        }
        Ok(matches)
    }

    fn integers(&self, columns: &[ArrayRef], recent: &mut [RecentIds]) -> Result<Vec<Int64Array>> {
        let mut keys = Vec::new();
        for (key, column) in columns.iter().enumerate() {
            keys.push(match ordered::keys(column.as_ref()) {
                Some(integers) => integers,
                None => self.strings[key].find(column, &mut recent[key])?.unary(i64::from),
            });
        }
        Ok(keys)
    }

    /// Makes each row, numbered from `start`, the first of its key. Returns the rows that were first before.
    fn insert(&mut self, keys: &[Int64Array], start: usize) -> Vec<u32> {
        let nulls = nulls_of(keys);
        let mut replaced = vec![0; keys[0].len()];
        let valid = (0..replaced.len()).filter(|row| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(*row)));
        match &mut self.table {
            Table::Dense { least, rows } => {
                let values: &[i64] = keys[0].values();
                for row in valid {
                    let first = &mut rows[(values[row] - *least) as usize];
                    replaced[row] = std::mem::replace(first, (start + row) as u32);
                }
            }
            Table::Hashed(table) => {
                let hashes = hashes_of(keys);
                // Loads that do not depend on each other fill the cache concurrently.
                std::hint::black_box(table.home_slots(&hashes));
                for row in valid {
                    let position = table.position(hashes[row], keys, row);
                    replaced[row] = table.slots[position].row;
                    table.slots[position] = Slot { hash: hashes[row], row: (start + row) as u32 };
                    for (key, column) in keys.iter().enumerate() {
                        table.keys[(start + row) * keys.len() + key] = column.values()[row];
                    }
                }
            }
        }
        replaced
    }
}

/// A hash table with linear probing.
struct HashTable {
    /// A power of two of them, of which at least one is empty.
    slots: Vec<Slot>,
    /// The keys, row by row.
    keys: Vec<i64>,
}

#[derive(Clone, Copy, Default)]
struct Slot {
    hash: u32,
    row: u32,
}

impl HashTable {
    /// Returns the first match of each row. Each step is a loop of its own, so that its cache misses overlap.
    fn find(&self, keys: &[Int64Array]) -> Vec<u32> {
        let hashes = hashes_of(keys);
        let mask = self.slots.len() - 1;
        let mut matches = vec![0; hashes.len()];
        for (row, mut slot) in self.home_slots(&hashes).into_iter().enumerate() {
            let mut position = hashes[row] as usize & mask;
            while slot.row != 0 && slot.hash != hashes[row] {
                position = (position + 1) & mask;
                slot = self.slots[position];
            }
            matches[row] = slot.row;
        }
        for (row, found) in matches.iter_mut().enumerate() {
            if *found != 0 && !self.has_key(*found, keys, row) {
                *found = self.slots[self.position(hashes[row], keys, row)].row;
            }
        }
        matches
    }

    fn home_slots(&self, hashes: &[u32]) -> Vec<Slot> {
        hashes.iter().map(|hash| self.slots[*hash as usize & (self.slots.len() - 1)]).collect()
    }

    /// Returns the position of the slot that has the key of `row`, or of the empty one where it belongs.
    fn position(&self, hash: u32, keys: &[Int64Array], row: usize) -> usize {
        let mask = self.slots.len() - 1;
        let mut position = hash as usize & mask;
        loop {
            let slot = self.slots[position];
            if slot.row == 0 || (slot.hash == hash && self.has_key(slot.row, keys, row)) {
                return position;
            }
            position = (position + 1) & mask;
        }
    }

    fn has_key(&self, stored_row: u32, keys: &[Int64Array], row: usize) -> bool {
        let stored = &self.keys[stored_row as usize * keys.len()..];
        keys.iter().zip(stored).all(|(column, stored)| column.values()[row] == *stored)
    }
}

fn hashes_of(keys: &[Int64Array]) -> Vec<u32> {
    let mut hashes = vec![0_u64; keys[0].len()];
    for column in keys {
        for (hash, key) in hashes.iter_mut().zip(column.values().iter()) {
            let product = (*hash ^ *key as u64).wrapping_mul(MULTIPLIER);
            *hash = (product ^ (product >> 32)).wrapping_mul(MULTIPLIER);
        }
    }
    hashes.iter().map(|hash| (hash >> 32) as u32).collect()
}

fn nulls_of(keys: &[Int64Array]) -> Option<NullBuffer> {
    keys.iter().fold(None, |nulls, column| NullBuffer::union(nulls.as_ref(), column.nulls()))
}

fn zeros<T: Clone + Default>(len: usize, memory: &MemoryReservation) -> Result<Vec<T>> {
    memory.try_grow(len * size_of::<T>())?;
    Ok(vec![T::default(); len])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use datafusion::execution::TaskContext;
    use datafusion::execution::memory_pool::MemoryConsumer;

    use super::*;

    #[tokio::test]
    async fn distinguishes_keys_with_equal_hashes() {
        let hashes = hashes_of(&[Int64Array::from_iter_values(0..130_000)]);
        let mut seen = BTreeMap::new();
        let (a, b) = (0_i64..).zip(hashes).find_map(|(key, hash)| Some((seen.insert(hash, key)?, key))).unwrap();
        let column = |keys: Vec<i64>| vec![Arc::new(Int64Array::from(keys)) as ArrayRef];
        let memory = MemoryConsumer::new("test").register(TaskContext::default().memory_pool());
        for (stored, expected) in [(vec![a, i64::MIN], [1, 0]), (vec![a, b, i64::MIN], [1, 2])] {
            let index = Index::new(vec![column(stored)], 1, &memory).await.unwrap();
            assert_eq!(index.find(&column(vec![a, b]), &mut []).unwrap(), expected);
        }
    }
}

//! Counts the distinct numbers or strings of each group exactly.
//!
//! In a set of a million values, nearly every access misses the CPU's caches. The sets therefore use linear probing,
//! which tells in advance where a value belongs. The slots of many values are read before any is inserted, so that the
//! misses overlap. This is the group prefetching of Chen et al., "Improving Hash Join Performance through Prefetching"
//! (2004).
//!
//! Some numbers, such as days, recur in most groups. The first few therefore take one bit per group instead of a slot.
//!
//! States contain seeded hashes, and are valid only within one process.

use std::hash::BuildHasher;
use std::hint::black_box;
use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, LargeBinaryArray};
use arrow::buffer::{Buffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::hash_utils::RandomState;
use datafusion::common::{Result, resources_err};
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use overlay_core::lengths::to_u32;
use overlay_core::table::dictionary_type;

use crate::aggregation::encode_as_integers;

/// The number of values that are prefetched together. Their cache lines fit in the first level.
const PREFETCH_VALUES: usize = 128;

/// The low bits of a string's slot, which hold its offset. The others are those of its hash.
const OFFSET_MASK: u64 = (1 << 36) - 1;

/// The most numbers that get a bit in every group. The bits then take as much memory as an empty set.
const BIT_NUMBERS_MAX: usize = 512;

const LENGTH_BYTES: usize = size_of::<u32>();

/// Keeps clients from choosing values that collide.
static SEED: LazyLock<u64> = LazyLock::new(|| std::hash::RandomState::new().hash_one(0_u8));

/// Returns whether values of this type are counted as strings.
pub(super) fn is_string(data_type: &DataType) -> bool {
    data_type.is_string() || *data_type == dictionary_type()
}

/// A value of a row.
#[derive(Clone, Copy)]
struct Value<'a> {
    /// Identifies a number completely. For a string, the bits of [`OFFSET_MASK`] are 0.
    hash: u64,
    string: Option<&'a [u8]>,
}

impl<'a> Value<'a> {
    /// Applies the finalizer of MurmurHash3. Each step is invertible, so different keys have different hashes.
    #[inline]
    fn of_number(key: i64, seed: u64) -> Value<'a> {
        let mut hash = key as u64 ^ seed;
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        Value { hash: hash ^ (hash >> 33), string: None }
    }

    fn of_string(string: &'a [u8], seed: u64) -> Value<'a> {
        let key = RandomState::with_seed(seed).hash_one(string);
        Value { hash: Value::of_number(key as i64, seed).hash & !OFFSET_MASK, string: Some(string) }
    }

    /// Appends the value to a state: the hash of a number, or a string after its length.
    fn write(self, state: &mut Vec<u8>) {
        match self.string {
            Some(string) => {
                state.extend_from_slice(&to_u32(string.len()).to_le_bytes());
                state.extend_from_slice(string);
            }
            None => state.extend_from_slice(&self.hash.to_le_bytes()),
        }
    }
}

/// Returns the strings that [`Value::write`] has written.
fn read_strings(mut state: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = state.split_first_chunk::<LENGTH_BYTES>()?;
        let (string, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        state = rest;
        Some(string)
    })
}

/// The values of one group, which are either all numbers or all strings.
#[derive(Default)]
struct Set {
    /// A free slot is 0. The length is 0 or a power of two.
    slots: Vec<u64>,
    used_slots: usize,
    /// Whether the set has the number whose hash is 0.
    has_zero: bool,
    /// The strings, as in a state. A slot holds the offset after the length, which is never 0.
    strings: Vec<u8>,
}

impl Set {
    fn len(&self) -> usize {
        self.used_slots + usize::from(self.has_zero)
    }

    fn bytes(&self) -> usize {
        self.slots.capacity() * size_of::<u64>() + self.strings.capacity()
    }

    /// Returns the first index to probe. It ascends with the hash, so growing writes the slots in order.
    fn home(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.slots.len() as u128) >> u64::BITS) as usize
    }

    fn home_slot(&self, hash: u64) -> u64 {
        self.slots.get(self.home(hash)).copied().unwrap_or(0)
    }

    /// Returns the index of the first slot for `hash` that is free or matches.
    fn find(&self, hash: u64, is_match: impl Fn(u64) -> bool) -> usize {
        let mut index = self.home(hash);
        while self.slots[index] != 0 && !is_match(self.slots[index]) {
            index = (index + 1) & (self.slots.len() - 1);
        }
        index
    }

    /// Makes room for `count` further values, so that at most two thirds of the slots are used.
    #[inline]
    fn reserve(&mut self, count: usize) {
        let needed = (3 * (self.used_slots + count)).div_ceil(2);
        if needed > self.slots.len() {
            self.grow(needed.next_power_of_two());
        }
    }

    #[cold]
    fn grow(&mut self, slots: usize) {
        let hash_mask = if self.strings.is_empty() { u64::MAX } else { !OFFSET_MASK };
        for slot in std::mem::replace(&mut self.slots, vec![0; slots]) {
            if slot != 0 {
                let index = self.find(slot & hash_mask, |_| false);
                self.slots[index] = slot;
            }
        }
    }

    fn string(&self, slot: u64) -> Option<&[u8]> {
        read_strings(&self.strings[(slot & OFFSET_MASK) as usize - LENGTH_BYTES..]).next()
    }

    #[inline]
    fn insert_number(&mut self, hash: u64) {
        if hash == 0 {
            self.has_zero = true;
            return;
        }
        self.reserve(1);
        let index = self.find(hash, |slot| slot == hash);
        self.used_slots += usize::from(self.slots[index] == 0);
        self.slots[index] = hash;
    }

    fn insert_string(&mut self, value: Value<'_>) -> Result<()> {
        self.reserve(1);
        let index =
            self.find(value.hash, |slot| slot & !OFFSET_MASK == value.hash && self.string(slot) == value.string);
        if self.slots[index] != 0 {
            return Ok(());
        }
        let offset = (self.strings.len() + LENGTH_BYTES) as u64;
        if offset > OFFSET_MASK {
            return resources_err!("out of memory: the distinct strings of a group exceed 64 GiB; select fewer rows");
        }
        value.write(&mut self.strings);
        self.slots[index] = value.hash | offset;
        self.used_slots += 1;
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        if self.strings.is_empty() { self.len() * size_of::<u64>() } else { self.strings.len() }
    }

    fn write(&self, state: &mut Vec<u8>) {
        if !self.strings.is_empty() {
            return state.extend_from_slice(&self.strings);
        }
        for hash in self.slots.iter().copied().filter(|slot| *slot != 0).chain(self.has_zero.then_some(0)) {
            Value { hash, string: None }.write(state);
        }
    }
}

/// The groups in which each of a few numbers occurs. A number gets a bit when it first occurs, or never.
#[derive(Default)]
struct BitSets {
    /// The hash of the number of each bit.
    hashes: Vec<u64>,
    /// The bit of the first hash with each remainder, or `u16::MAX`.
    bits: Vec<u16>,
    /// For every 64 bits, one word per group.
    words: Vec<Vec<u64>>,
}

impl BitSets {
    /// Records those of `rows` whose key has a bit, and retains the others. `groups` are below `count`.
    fn insert(&mut self, rows: &mut Vec<usize>, keys: &[i64], groups: &[usize], count: usize) {
        const SLOTS: usize = 16 * BIT_NUMBERS_MAX;
        let seed = *SEED;
        self.bits.resize(SLOTS, u16::MAX);
        self.words.iter_mut().for_each(|words| words.resize(count, 0));
        let mut others = Vec::new();
        for run in rows.chunk_by(|row, next| keys[*row] == keys[*next]) {
            let hash = Value::of_number(keys[run[0]], seed).hash;
            let bit = &mut self.bits[hash as usize % SLOTS];
            if self.hashes.len() < BIT_NUMBERS_MAX && *bit == u16::MAX {
                *bit = self.hashes.len() as u16;
                self.hashes.push(hash);
                self.words.resize_with(self.hashes.len().div_ceil(64), || vec![0; count]);
            }
            let bit = usize::from(*bit);
            if self.hashes.get(bit) != Some(&hash) {
                others.extend_from_slice(run);
                continue;
            }
            let words = self.words[bit / 64].as_mut_slice();
            for row in run {
                words[groups[*row]] |= 1 << (bit % 64);
            }
        }
        *rows = others;
    }
}

/// The accumulator of `count(DISTINCT)`. Its state is one `LargeBinary` column.
pub(super) struct DistinctCounts {
    has_strings: bool,
    groups: Vec<Set>,
    /// The numbers that are in none of `groups`. `None` once they have been moved there.
    bit_sets: Option<BitSets>,
    /// The total of the groups' bytes.
    bytes: usize,
}

impl DistinctCounts {
    /// Creates an accumulator for strings, or for a type that always has keys.
    pub(super) fn new(value_type: &DataType) -> DistinctCounts {
        let bit_sets = Some(BitSets::default());
        DistinctCounts { has_strings: is_string(value_type), groups: Vec::new(), bit_sets, bytes: 0 }
    }

    fn move_bits_to_sets(&mut self) {
        let BitSets { hashes, words, .. } = self.bit_sets.take().unwrap_or_default();
        for (hashes, words) in hashes.chunks(64).zip(words) {
            for (set, mut word) in self.groups.iter_mut().zip(words) {
                let bytes = set.bytes();
                while word != 0 {
                    set.insert_number(hashes[word.trailing_zeros() as usize]);
                    word &= word - 1;
                }
                self.bytes += set.bytes() - bytes;
            }
        }
    }

    /// Inserts each value into the set of its group.
    fn insert_all<'a>(&mut self, mut values: impl Iterator<Item = (usize, Value<'a>)>) -> Result<()> {
        let mut chunk: Vec<(usize, Value<'a>)> = Vec::with_capacity(PREFETCH_VALUES);
        loop {
            chunk.clear();
            chunk.extend(values.by_ref().take(PREFETCH_VALUES));
            if chunk.is_empty() {
                return Ok(());
            }
            self.prefetch(&chunk);
            for (group, value) in &chunk {
                let set = &mut self.groups[*group];
                let bytes = set.bytes();
                if self.has_strings {
                    set.insert_string(*value)?;
                } else {
                    set.insert_number(value.hash);
                }
                self.bytes += set.bytes() - bytes;
            }
        }
    }

    fn prefetch(&self, values: &[(usize, Value<'_>)]) {
        for (group, value) in values {
            black_box(self.groups[*group].home_slot(value.hash));
        }
        if self.has_strings {
            for (group, value) in values {
                let set = &self.groups[*group];
                black_box(set.strings.get((set.home_slot(value.hash) & OFFSET_MASK) as usize).copied());
            }
        }
    }

    fn take(&mut self, emit_to: EmitTo) -> Vec<Set> {
        self.move_bits_to_sets();
        let groups = emit_to.take_needed(&mut self.groups);
        self.bytes -= groups.iter().map(Set::bytes).sum::<usize>();
        groups
    }
}

/// Returns the rows that have a value and pass `filter`.
pub(super) fn selected_rows(values: &dyn Array, filter: Option<&BooleanArray>) -> Vec<usize> {
    let mut rows: Vec<usize> = match values.logical_nulls() {
        Some(nulls) => nulls.valid_indices().collect(),
        None => (0..values.len()).collect(),
    };
    if let Some(filter) = filter {
        rows.retain(|row| filter.is_valid(*row) && filter.value(*row));
    }
    rows
}

fn state_of(lengths: Vec<usize>, bytes: Vec<u8>) -> Result<Vec<ArrayRef>> {
    let offsets = OffsetBuffer::from_lengths(lengths);
    Ok(vec![Arc::new(LargeBinaryArray::try_new(offsets, Buffer::from_vec(bytes), None)?)])
}

impl GroupsAccumulator for DistinctCounts {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.groups.resize_with(total_num_groups, Set::default);
        let seed = *SEED;
        if self.has_strings {
            let views = cast(&values[0], &DataType::Utf8View)?;
            let strings = views.as_string_view();
            let rows = selected_rows(values[0].as_ref(), filter).into_iter();
            self.insert_all(rows.map(|row| (group_indices[row], Value::of_string(strings.value(row).as_bytes(), seed))))
        } else {
            let keys = encode_as_integers(values[0].as_ref())?;
            let mut rows = selected_rows(&keys, filter);
            if let Some(bit_sets) = &mut self.bit_sets {
                bit_sets.insert(&mut rows, keys.values(), group_indices, total_num_groups);
                if bit_sets.hashes.len() == BIT_NUMBERS_MAX && rows.len() > keys.len() / 2 {
                    self.move_bits_to_sets();
                }
            }
            let rows = rows.into_iter();
            self.insert_all(rows.map(|row| (group_indices[row], Value::of_number(keys.value(row), seed))))
        }
    }

    fn merge_batch(&mut self, values: &[ArrayRef], group_indices: &[usize], total_num_groups: usize) -> Result<()> {
        self.groups.resize_with(total_num_groups, Set::default);
        self.move_bits_to_sets();
        let states = values[0].as_binary::<i64>();
        if self.has_strings {
            let seed = *SEED;
            return self.insert_all(group_indices.iter().enumerate().flat_map(|(row, group)| {
                read_strings(states.value(row)).map(move |string| (*group, Value::of_string(string, seed)))
            }));
        }
        for (row, group) in group_indices.iter().enumerate() {
            let (hashes, _) = states.value(row).as_chunks::<8>();
            let set = &mut self.groups[*group];
            let bytes = set.bytes();
            // The hashes ascend. In a set that grew with them, they would all be at its start.
            set.reserve(hashes.len());
            for hash in hashes {
                set.insert_number(u64::from_le_bytes(*hash));
            }
            self.bytes += set.bytes() - bytes;
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let bit_sets = if matches!(emit_to, EmitTo::All) { self.bit_sets.take() } else { None };
        let mut counts: Vec<i64> = self.take(emit_to).iter().map(|set| set.len() as i64).collect();
        for words in bit_sets.unwrap_or_default().words {
            counts.iter_mut().zip(words).for_each(|(count, word)| *count += i64::from(word.count_ones()));
        }
        Ok(Arc::new(Int64Array::from(counts)))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let groups = self.take(emit_to);
        let lengths: Vec<usize> = groups.iter().map(Set::state_bytes).collect();
        let mut bytes = Vec::with_capacity(lengths.iter().sum());
        for set in groups {
            set.write(&mut bytes);
        }
        state_of(lengths, bytes)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let mut lengths = vec![0; values[0].len()];
        let mut bytes = Vec::new();
        if self.has_strings {
            let views = cast(&values[0], &DataType::Utf8View)?;
            let strings = views.as_string_view();
            for row in selected_rows(values[0].as_ref(), filter) {
                let string = strings.value(row).as_bytes();
                Value { hash: 0, string: Some(string) }.write(&mut bytes);
                lengths[row] = LENGTH_BYTES + string.len();
            }
        } else {
            let keys = encode_as_integers(values[0].as_ref())?;
            for row in selected_rows(&keys, filter) {
                Value::of_number(keys.value(row), *SEED).write(&mut bytes);
                lengths[row] = size_of::<u64>();
            }
        }
        state_of(lengths, bytes)
    }

    fn size(&self) -> usize {
        let words: usize = self.bit_sets.iter().flat_map(|sets| &sets.words).map(Vec::capacity).sum();
        self.groups.capacity() * size_of::<Set>() + words * size_of::<u64>() + self.bytes
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::StringArray;
    use arrow::datatypes::Int64Type;

    use super::*;

    #[test]
    fn merged_states_count_each_value_once() {
        // The seed is the number whose hash is that of a free slot.
        let numbers = (1..=3000).map(|number| Some(*SEED as i64 ^ number)).chain([Some(*SEED as i64), None]);
        let strings = (1..=3000_usize).map(|number| Some(format!("{number:0width$}", width = number % 30)));
        let strings: ArrayRef = Arc::new(StringArray::from_iter(strings.chain([Some(String::new()), None])));
        let dictionary = cast(&strings, &dictionary_type()).unwrap();
        for values in [Arc::new(Int64Array::from_iter(numbers)) as ArrayRef, strings, dictionary] {
            let mut first = DistinctCounts::new(values.data_type());
            first.update_batch(&[values.slice(1000, 2002)], &[1; 2002], None, 2).unwrap();
            first.update_batch(&[values.slice(2000, 1002)], &[1; 1002], None, 2).unwrap();
            let rows = first.convert_to_state(&[values.slice(0, 2000)], None).unwrap();
            let mut last = DistinctCounts::new(values.data_type());
            last.merge_batch(&first.state(EmitTo::All).unwrap(), &[0, 1], 2).unwrap();
            last.merge_batch(&rows, &[1; 2000], 2).unwrap();
            assert!(last.size() > 3001 * size_of::<u64>());
            let counts = last.evaluate(EmitTo::All).unwrap();
            assert_eq!(counts.as_primitive::<Int64Type>().values().to_vec(), [0, 3001], "{}", values.data_type());
        }
    }

    #[test]
    fn strings_with_equal_hashes_differ() {
        let mut set = Set::default();
        for string in ["", "a", "ab", "b", "a", ""] {
            set.insert_string(Value { hash: !OFFSET_MASK, string: Some(string.as_bytes()) }).unwrap();
        }
        assert_eq!(set.len(), 4);
    }
}

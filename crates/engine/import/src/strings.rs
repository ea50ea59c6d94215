//! Builds and inspects *text columns*: arrays of [`dictionary_type`] whose dictionary has no repeated values.
//!
//! Every string column of a block has this form, so that each distinct value is classified and parsed only once.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, Int32Array, StringArray, UInt32Array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::take;
use arrow::datatypes::Int32Type;
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use overlay_columnar::ordered::collect_mask;
use overlay_core::table::dictionary_type;
use xxhash_rust::xxh3::xxh3_64;

/// The key of a null row, and the content of an unused slot.
const NONE: i32 = -1;

/// Builds a text column of less than 2 GiB. Unlike Arrow's builder, it accepts bytes, validates only the distinct
/// values, and does not hash a value that repeats the previous one.
#[derive(Default)]
pub struct TextBuilder {
    keys: Vec<i32>,
    bytes: Vec<u8>,
    /// The start and end in `bytes` of each distinct value.
    spans: Vec<(u32, u32)>,
    /// A hash table of hashes and keys with linear probing. It is at most half full.
    slots: Vec<(u32, i32)>,
    /// Whether the last value was equal to the one before it.
    is_repeating: bool,
}

impl TextBuilder {
    pub fn with_capacity(rows: usize) -> TextBuilder {
        TextBuilder { keys: Vec::with_capacity(rows), ..TextBuilder::default() }
    }

    /// Returns the key of each row. Keys count up from 0 in order of first appearance.
    pub fn keys(&self) -> &[i32] {
        &self.keys
    }

    pub fn push_null(&mut self) {
        self.keys.push(NONE);
        self.is_repeating = false;
    }

    #[inline]
    pub fn push(&mut self, value: &[u8]) {
        let previous = self.keys.last().copied().unwrap_or(NONE);
        let key = if self.is_repeating && self.value(previous) == value { previous } else { self.intern(value) };
        self.is_repeating = key == previous;
        self.keys.push(key);
    }

    #[inline]
    fn value(&self, key: i32) -> &[u8] {
        let (start, end) = self.spans[key as usize];
        &self.bytes[start as usize..end as usize]
    }

    #[inline]
    fn intern(&mut self, value: &[u8]) -> i32 {
        if self.spans.len() * 2 >= self.slots.len() {
            self.grow();
        }
        let hash = xxh3_64(value) as u32;
        let mask = self.slots.len() - 1;
        let mut slot = hash as usize & mask;
        loop {
            match self.slots[slot] {
                (_, NONE) => break,
                (other, key) if other == hash && self.value(key) == value => return key,
                _ => slot = (slot + 1) & mask,
            }
        }
        let key = self.spans.len() as i32;
        let start = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.spans.push((start as u32, self.bytes.len() as u32));
        self.slots[slot] = (hash, key);
        key
    }

    #[cold]
    fn grow(&mut self) {
        let mut slots = vec![(0, NONE); (self.slots.len() * 4).max(64)];
        let mask = slots.len() - 1;
        for (hash, key) in self.slots.iter().copied().filter(|(_, key)| *key != NONE) {
            let mut slot = hash as usize & mask;
            while slots[slot].1 != NONE {
                slot = (slot + 1) & mask;
            }
            slots[slot] = (hash, key);
        }
        self.slots = slots;
    }

    /// Returns the column. Fails if a value is not UTF-8.
    pub fn finish(mut self) -> Result<ArrayRef, ArrowError> {
        if i32::try_from(self.bytes.len()).is_err() {
            return Err(ArrowError::OffsetOverflowError(self.bytes.len()));
        }
        let nulls = Some(NullBuffer::new(collect_mask(&self.keys, |key| key != NONE))).filter(|n| n.null_count() > 0);
        if nulls.is_some() {
            self.keys.iter_mut().for_each(|key| *key = (*key).max(0));
        }
        self.keys.shrink_to_fit();
        self.bytes.shrink_to_fit();
        let offsets = OffsetBuffer::from_lengths(self.spans.iter().map(|(start, end)| (end - start) as usize));
        let values = StringArray::try_new(offsets, self.bytes.into(), None)?;
        Ok(Arc::new(DictionaryArray::try_new(Int32Array::new(self.keys.into(), nulls), Arc::new(values))?))
    }
}

/// Returns the keys and the distinct values of a text column, or `None` for any other column.
pub fn as_text(column: &dyn Array) -> Option<(&Int32Array, &StringArray)> {
    let dictionary = column.as_dictionary_opt::<Int32Type>()?;
    Some((dictionary.keys(), dictionary.values().as_string_opt()?))
}

/// Builds a text column from strings.
pub fn text_from<'a>(values: impl Iterator<Item = Option<&'a str>>) -> Result<ArrayRef, ArrowError> {
    let mut builder = TextBuilder::with_capacity(values.size_hint().0);
    values.for_each(|value| match value {
        Some(value) => builder.push(value.as_bytes()),
        None => builder.push_null(),
    });
    builder.finish()
}

/// Returns a text column with the same value in every row.
pub fn constant_text(value: &str, rows: usize) -> ArrayRef {
    Arc::new(DictionaryArray::new(Int32Array::from_value(0, rows), Arc::new(StringArray::from(vec![value]))))
}

/// Formats a column of any type as a text column. Numbers and times lose no digits.
pub fn to_text(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    if *column.data_type() == dictionary_type() {
        return Ok(Arc::clone(column));
    }
    let formatter = ArrayFormatter::try_new(column, &FormatOptions::new())?;
    let mut builder = TextBuilder::with_capacity(column.len());
    let mut text = String::new();
    for row in 0..column.len() {
        if column.is_null(row) {
            builder.push_null();
            continue;
        }
        text.clear();
        // Only a time that is outside the calendar cannot be formatted.
        let is_formatted = formatter.value(row).write(&mut text).is_ok();
        builder.push(if is_formatted { text.as_bytes() } else { b"(out of range)" });
    }
    builder.finish()
}

/// Formats one value for a message. Null is an empty string.
pub fn display_value(column: &dyn Array, row: usize) -> String {
    let formatter = ArrayFormatter::try_new(column, &FormatOptions::new());
    formatter.and_then(|formatter| formatter.value(row).try_to_string()).unwrap_or_default()
}

/// Removes the values that no row of a text column uses. Returns other columns unchanged.
pub fn without_unused_values(column: ArrayRef) -> Result<ArrayRef, ArrowError> {
    let Some((keys, values)) = as_text(&column) else { return Ok(column) };
    let mut new_keys = vec![NONE; values.len()];
    let mut used = Vec::new();
    let mut renumber = |key: i32| {
        let new_key = &mut new_keys[key as usize];
        if *new_key == NONE {
            *new_key = used.len() as i32;
            used.push(key as u32);
        }
        *new_key
    };
    let renumbered = keys.iter().map(|key| key.map_or(0, &mut renumber)).collect();
    let keys = Int32Array::new(renumbered, keys.nulls().cloned());
    Ok(Arc::new(DictionaryArray::try_new(keys, take(values, &UInt32Array::from(used), None)?)?))
}

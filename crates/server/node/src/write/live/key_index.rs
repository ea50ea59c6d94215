//! Recognises most keys that a table does not have, so that they need no lookup.
//!
//! Sensors mostly write later times than before, so the newest time of each series suffices. Series are represented by
//! hashes. A collision only makes a new key look old, which is slower but correct.
//!
//! Invariant: each key of the table has a time within `stored_times`, or is not later than the newest of its series.

use std::collections::hash_map::Entry;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Int32Type};
use overlay_cluster::tables::TableVersion;
use overlay_columnar::float_order::canonical_floats;
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::stats::{Bounds, ColumnStats, PartitionStats};
use rustc_hash::FxHashMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::convert;

pub const ALL_TIMES: Bounds<i64> = Bounds { min: i64::MIN, max: i64::MAX };

/// The hash of a row's series, and its time in the unit of the time column.
pub type Key = (u64, i64);

#[derive(Clone)]
pub struct KeyIndex {
    /// The times of the partitions when the index was created, ascending and disjoint.
    stored_times: Vec<Bounds<i64>>,
    /// The newest time of each series that has been written since.
    newest: FxHashMap<u64, i64>,
}

impl KeyIndex {
    /// Creates the index of a table without a tail.
    pub fn new(version: &TableVersion) -> KeyIndex {
        let times = version.partitions.iter().map(|it| time_bounds(&version.schema, it.metadata.stats.as_ref()));
        KeyIndex::with_stored_times(times.collect())
    }

    fn with_stored_times(mut stored_times: Vec<Bounds<i64>>) -> KeyIndex {
        stored_times.sort_by_key(|times| times.min);
        stored_times.dedup_by(|next, previous| {
            let overlaps = next.min <= previous.max;
            if overlaps {
                previous.max = previous.max.max(next.max);
            }
            overlaps
        });
        KeyIndex { stored_times, newest: FxHashMap::default() }
    }

    /// Returns the number of series that were passed to [`KeyIndex::insert`].
    pub fn series(&self) -> usize {
        self.newest.len()
    }

    /// Returns whether the table certainly lacks the key.
    pub fn is_new(&self, (series, time): Key) -> bool {
        let stored = self.stored_times.get(self.stored_times.partition_point(|times| times.max < time));
        stored.is_none_or(|times| time < times.min) && self.newest.get(&series).is_none_or(|newest| time > *newest)
    }

    /// Records a key that is about to be written. Returns `false` instead if its series would exceed `series_max`.
    pub fn insert(&mut self, (series, time): Key, series_max: usize) -> bool {
        let is_full = self.newest.len() >= series_max;
        match self.newest.entry(series) {
            Entry::Vacant(_) if is_full => false,
            entry => {
                let newest = entry.or_insert(time);
                *newest = time.max(*newest);
                true
            }
        }
    }
}

/// Returns the key of each row. A null contributes nothing, so a series keeps its hash when the key gains a column.
pub fn keys(schema: &TableSchema, rows: &RecordBatch) -> Vec<Key> {
    let Some(times) = schema.time_column().and_then(|column| ordered::keys(rows.column(column))) else {
        return vec![(0, i64::MIN); rows.num_rows()];
    };
    let mut keys: Vec<Key> = times.values().iter().map(|time| (0, *time)).collect();
    for index in schema.series_key.iter().filter(|index| **index < rows.num_columns()) {
        let column = rows.column(*index);
        let dictionary = column.as_dictionary_opt::<Int32Type>();
        let values = canonical_floats(dictionary.map_or(column, |dictionary| dictionary.values()));
        // Ignoring a column makes different series look alike, which is safe. So is a value without a string.
        let Ok(strings) = convert(&values, &DataType::Utf8) else { continue };
        let hash_string = |string: &str| xxh3_64_with_seed(string.as_bytes(), *index as u64);
        let hashes: Vec<u64> = strings.as_string::<i32>().iter().map(|string| string.map_or(0, hash_string)).collect();
        for (row, (series, _)) in keys.iter_mut().enumerate().filter(|(row, _)| column.is_valid(*row)) {
            let value = dictionary.map_or(row, |dictionary| dictionary.keys().value(row) as usize);
            *series = series.wrapping_add(hashes[value]);
        }
    }
    keys
}

pub fn hash((series, time): Key) -> u64 {
    series ^ time.cast_unsigned()
}

/// Returns the times that a partition may have, in the unit of the time column.
pub fn time_bounds(schema: &TableSchema, stats: Option<&PartitionStats>) -> Bounds<i64> {
    match stats.zip(schema.time_column()).and_then(|(stats, column)| stats.column(column)) {
        Some(ColumnStats::Integers(bounds)) => *bounds,
        _ => ALL_TIMES,
    }
}

pub fn time_bounds_of_rows(schema: &TableSchema, rows: &RecordBatch) -> Bounds<i64> {
    let bounds = schema.time_column().and_then(|column| ordered::key_bounds(rows.column(column)));
    bounds.map_or(ALL_TIMES, |(min, max)| Bounds { min, max })
}

pub fn contains(times: Bounds<i64>, time: i64) -> bool {
    (times.min..=times.max).contains(&time)
}

pub fn overlap(a: Bounds<i64>, b: Bounds<i64>) -> bool {
    a.min <= b.max && b.min <= a.max
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_new_after_the_last_of_its_series_and_outside_all_partitions() {
        let stored = [(30, 40), (0, 20), (5, 10), (1000, 1000)].map(|(min, max)| Bounds { min, max });
        let mut index = KeyIndex::with_stored_times(stored.into());
        assert!(index.insert((7, 50), 1));
        let times = [15, 25, 40, 50, 51, 1000];
        assert_eq!(times.map(|time| index.is_new((7, time))), [false, false, false, false, true, false]);
        assert_eq!(times.map(|time| index.is_new((8, time))), [false, true, false, true, true, false]);
    }

    #[test]
    fn rejects_further_series_at_the_limit() {
        let mut index = KeyIndex::with_stored_times(Vec::new());
        assert_eq!([1, 4, 2, 5, 1].map(|series| index.insert((series, 1), 2)), [true, true, false, false, true]);
    }
}

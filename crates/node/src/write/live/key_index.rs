//! Recognises the keys that a table certainly does not have, without holding all its keys.
//!
//! Sensors mostly write later times than before, so the newest time of each series suffices. The latest keys are also
//! held individually, because concurrent clients and backlogs deliver rows slightly out of order. Series and keys are
//! represented by hashes. A collision only makes a new key look old, which is slower but correct.
//!
//! Invariant: each key of the table whose time is at least `complete_from` is in `recent_keys`, or is not later than
//! the `until` of its series.

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Int32Type};
use overlay_cluster::tables::{TablePartition, TableVersion};
use overlay_columnar::float_order::canonical_floats;
use overlay_columnar::ordered;
use overlay_core::stats::{Bounds, ColumnStats};
use overlay_core::{PartitionId, TableSchema};
use rustc_hash::{FxHashMap, FxHashSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::convert;

/// The maximum number of stored rows that one index reads. Reading them takes about a second.
const READ_ROWS_MAX: u64 = 4 << 20;

/// The hash of a row's series, and its time in the unit of the time column.
pub type Key = (u64, i64);

pub struct KeyIndex {
    /// The time before which the stored keys are unknown.
    complete_from: i64,
    series: FxHashMap<u64, Series>,
    /// The hashes of the keys that were written last, in two generations with the current one first.
    recent_keys: [FxHashSet<u64>; 2],
    written_series: usize,
    rows_read: u64,
}

struct Series {
    /// The newest time that is not in the recent keys.
    until: i64,
    /// The newest time in each generation of recent keys.
    newest: [i64; 2],
    is_written: bool,
}

impl Default for Series {
    fn default() -> Series {
        Series { until: i64::MIN, newest: [i64::MIN; 2], is_written: false }
    }
}

/// The stored partitions that an index must read to cover earlier times.
pub struct Extension {
    pub partitions: Vec<PartitionId>,
    complete_from: i64,
}

impl KeyIndex {
    /// Creates an index that covers the times after the table's newest row.
    pub fn new(version: &TableVersion) -> KeyIndex {
        let ends = version.partitions.iter().map(|partition| time_bounds(&version.schema, partition).max);
        KeyIndex {
            complete_from: ends.max().map_or(i64::MIN, |newest| newest.saturating_add(1)),
            series: FxHashMap::default(),
            recent_keys: Default::default(),
            written_series: 0,
            rows_read: 0,
        }
    }

    /// Returns the number of series, including those that were only read.
    pub fn series(&self) -> usize {
        self.series.len()
    }

    /// Returns the number of series that were passed to [`KeyIndex::insert`].
    pub fn written_series(&self) -> usize {
        self.written_series
    }

    /// Plans to cover the times from `time` on, as far as [`READ_ROWS_MAX`] allows. Pass the rows of the partitions to
    /// [`KeyIndex::add_stored`], and then the plan to [`KeyIndex::extend`].
    pub fn plan_extension(&mut self, version: &TableVersion, time: i64) -> Option<Extension> {
        if time >= self.complete_from {
            return None;
        }
        let bounded = version.partitions.iter().map(|partition| (time_bounds(&version.schema, partition), partition));
        let mut unknown: Vec<_> = bounded.filter(|(times, _)| times.min < self.complete_from).collect();
        unknown.sort_by_key(|(times, _)| std::cmp::Reverse(times.max));
        let mut extension = Extension { partitions: Vec::new(), complete_from: i64::MIN };
        for (times, partition) in unknown {
            if times.max < time || self.rows_read + partition.rows() > READ_ROWS_MAX {
                extension.complete_from = times.max.saturating_add(1);
                break;
            }
            self.rows_read += partition.rows();
            extension.partitions.push(partition.metadata.id);
        }
        (extension.complete_from < self.complete_from).then_some(extension)
    }

    pub fn add_stored(&mut self, keys: &[Key]) {
        for (series, time) in keys {
            let until = &mut self.series.entry(*series).or_default().until;
            *until = *time.max(until);
        }
    }

    pub fn extend(&mut self, extension: &Extension) {
        self.complete_from = extension.complete_from;
    }

    /// Returns whether the table certainly lacks the key.
    pub fn is_new(&self, (series, time): Key) -> bool {
        let is_recent = || self.recent_keys.iter().any(|keys| keys.contains(&hash((series, time))));
        let is_new_in =
            |known: &Series| time > known.until && (time > known.newest[0].max(known.newest[1]) || !is_recent());
        time >= self.complete_from && self.series.get(&series).is_none_or(is_new_in)
    }

    /// Records a key that is about to be written. Returns `false` instead if its series would exceed `series_max`.
    pub fn insert(&mut self, (series, time): Key, series_max: usize) -> bool {
        if self.written_series >= series_max && !self.series.get(&series).is_some_and(|known| known.is_written) {
            return false;
        }
        let known = self.series.entry(series).or_default();
        self.written_series += usize::from(!known.is_written);
        known.is_written = true;
        known.newest[0] = known.newest[0].max(time);
        self.recent_keys[0].insert(hash((series, time)));
        true
    }

    /// Forgets the older generation of keys once the current one has `keys_max`.
    pub fn limit_recent_keys(&mut self, keys_max: usize) {
        if self.recent_keys[0].len() < keys_max {
            return;
        }
        self.recent_keys.swap(0, 1);
        self.recent_keys[0].clear();
        self.recent_keys[0].shrink_to(keys_max);
        for series in self.series.values_mut() {
            series.until = series.until.max(series.newest[1]);
            series.newest = [i64::MIN, series.newest[0]];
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

fn hash((series, time): Key) -> u64 {
    series ^ time.cast_unsigned()
}

fn time_bounds(schema: &TableSchema, partition: &TablePartition) -> Bounds<i64> {
    match partition.metadata.stats.as_ref().zip(schema.time_column()).and_then(|(stats, column)| stats.column(column)) {
        Some(ColumnStats::Integers(bounds)) => *bounds,
        _ => Bounds { min: i64::MIN, max: i64::MAX },
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use overlay_cluster::routing::KnownPartition;
    use overlay_core::stats::PartitionStats;
    use overlay_core::{Date, observations};

    use super::*;

    /// Describes partitions of `rows` rows each, whose ids are their positions.
    fn version(partitions: &[Vec<Key>], rows: u64) -> TableVersion {
        let describe = |(keys, digest): (&Vec<Key>, u128)| {
            let times = || keys.iter().map(|(_, time)| *time);
            let bounds = ColumnStats::Integers(Bounds { min: times().min().unwrap(), max: times().max().unwrap() });
            let stats = Some(PartitionStats::from_columns(rows, [(observations::TIME_COLUMN, bounds)]));
            let id = PartitionId { date: Date::NONE, digest };
            let metadata = KnownPartition { id, table_id: Default::default(), csv_bytes: 0, stats };
            TablePartition::new(metadata)
        };
        let partitions = partitions.iter().zip(0..).map(describe).collect();
        TableVersion { number: 1, created_at: 0, schema: observations::table(), partitions }
    }

    #[test]
    fn no_existing_key_is_new_and_a_later_time_always_is() {
        for seed in 0..300 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut key = |until: i64| (rng.u64(..4) << 32, until - rng.i64(0..40));
            let stored: Vec<Vec<Key>> = (0..6).map(|n| (0..5).map(|_| key(20 * n)).collect()).collect();
            let version = version(&stored, READ_ROWS_MAX / (1 + seed % 8));
            let mut existing: BTreeSet<Key> = stored.iter().flatten().copied().collect();
            let mut newest = BTreeMap::new();
            let mut index = KeyIndex::new(&version);
            for now in 80..250 {
                let (series, time) = key(now);
                if let Some(extension) = index.plan_extension(&version, time) {
                    extension.partitions.iter().for_each(|id| index.add_stored(&stored[id.digest as usize]));
                    index.extend(&extension);
                }
                let is_new = index.is_new((series, time));
                let newest = newest.entry(series).or_insert(100);
                assert!(existing.insert((series, time)) || !is_new, "seed {seed}: {series} at {time} exists");
                assert!(is_new || time <= *newest, "seed {seed}: {series} at {time} is the newest");
                *newest = time.max(*newest);
                index.insert((series, time), usize::MAX);
                index.limit_recent_keys(10);
                assert!(index.rows_read <= READ_ROWS_MAX && index.recent_keys.iter().all(|keys| keys.len() <= 10));
            }
        }
    }

    #[test]
    fn recent_gap_is_new() {
        let mut index = KeyIndex::new(&version(&[], 0));
        assert!(index.insert((7, 20), 1));
        assert_eq!([10, 20].map(|time| index.is_new((7, time))), [true, false]);
    }

    #[test]
    fn only_written_series_count_towards_the_limit() {
        let mut index = KeyIndex::new(&version(&[], 0));
        index.add_stored(&[(1, 0), (2, 0), (3, 0)]);
        assert_eq!([1, 4, 2, 5, 1].map(|series| index.insert((series, 1), 2)), [true, true, false, false, true]);
    }
}

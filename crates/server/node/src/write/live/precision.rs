//! Rounds the times of points down to microseconds, which every front end and export can carry.
//!
//! Points keep their nanoseconds, and so widen the time column, if rounding is seen to merge two of them.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{
    DataType, Field, Int32Type, Schema, TimeUnit, TimestampMicrosecondType, TimestampNanosecondType,
};
use overlay_columnar::line_protocol::{EARLY_TIME_END_NS, EXACT_TIMES_KEY};
use overlay_core::TableSchema;
use parking_lot::Mutex;

use super::targets::Targets;

/// The number of points in one generation of [`RecentPoints`], which then takes about 2 MiB.
const RECENT_POINTS_MAX: usize = 1 << 16;

/// The exact times of recent points, by a hash of their table, series and microsecond. The first generation is the newer.
#[derive(Default)]
pub struct RecentPoints(Mutex<[HashMap<u64, i64>; 2]>);

impl RecentPoints {
    /// Returns `points` with times in microseconds, unless their table has nanoseconds or needs them.
    pub fn in_microseconds(&self, table: &str, schema: Option<&TableSchema>, points: RecordBatch) -> RecordBatch {
        if points.schema_ref().metadata().contains_key(EXACT_TIMES_KEY) {
            let unmarked = Arc::new(Schema::new(points.schema_ref().fields().clone()));
            return RecordBatch::try_new(unmarked, points.columns().to_vec()).unwrap_or(points);
        }
        if schema.is_some_and(stores_nanoseconds) {
            return points;
        }
        self.rounded(table, schema, &points).unwrap_or(points)
    }

    /// Returns `None` if the points must keep their nanoseconds.
    fn rounded(&self, table: &str, schema: Option<&TableSchema>, points: &RecordBatch) -> Option<RecordBatch> {
        let times = points.columns().first()?.as_primitive_opt::<TimestampNanosecondType>()?;
        // Such a time is probably in another unit, so its last digits may be whole seconds.
        if times.values().iter().any(|time| (0..EARLY_TIME_END_NS).contains(time)) {
            return None;
        }
        let has_nanoseconds = times.values().iter().any(|time| time % 1000 != 0);
        if has_nanoseconds && self.record(&series_hashes(table, schema, points), times.values()) {
            return None;
        }
        let rounded = times.unary::<_, TimestampMicrosecondType>(|time| time.div_euclid(1000)).with_timezone("UTC");
        let mut fields = points.schema_ref().fields().to_vec();
        let data_type = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
        fields[0] = Arc::new(Field::clone(&fields[0]).with_data_type(data_type));
        let mut columns = points.columns().to_vec();
        columns[0] = Arc::new(rounded);
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).ok()
    }

    /// Records points. Returns whether one shares its series and microsecond with a recent point of another time.
    fn record(&self, series: &[u64], times_ns: &[i64]) -> bool {
        let mut generations = self.0.lock();
        for (series, time_ns) in series.iter().zip(times_ns) {
            let key = hash((series, time_ns.div_euclid(1000)));
            if generations.iter().any(|points| points.get(&key).is_some_and(|earlier| earlier != time_ns)) {
                return true;
            }
            if generations[0].len() == RECENT_POINTS_MAX {
                generations.swap(0, 1);
                generations[0].clear();
            }
            generations[0].insert(key, *time_ns);
        }
        false
    }
}

fn stores_nanoseconds(table: &TableSchema) -> bool {
    let Some(time) = table.time_column() else { return false };
    matches!(table.columns[time].data_type, DataType::Timestamp(TimeUnit::Nanosecond, _))
}

/// Returns a hash of the table and the series of each point, which does not depend on the order of the columns.
fn series_hashes(table: &str, schema: Option<&TableSchema>, points: &RecordBatch) -> Vec<u64> {
    let mut hashes = vec![hash(table); points.num_rows()];
    let targets = schema.map(|schema| (schema, Targets::new(schema)));
    for (field, column) in points.schema_ref().fields().iter().zip(points.columns()) {
        // An imported table may store a tag outside its key.
        if let Some((schema, targets)) = &targets
            && targets.find(field).is_some_and(|target| !schema.series_key.contains(&target))
        {
            continue;
        }
        let Some(tags) = column.as_dictionary_opt::<Int32Type>() else { continue };
        let Some(values) = tags.values().as_string_opt::<i32>() else { continue };
        let value_hashes: Vec<u64> = values.iter().map(|value| hash((field.name(), value))).collect();
        for (series, key) in hashes.iter_mut().zip(tags.keys_iter()) {
            *series = series.wrapping_add(key.map_or(0, |key| value_hashes[key]));
        }
    }
    hashes
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, DictionaryArray, TimestampNanosecondArray};

    use super::*;

    const TIME_NS: i64 = 1_730_000_000_123_456_789;

    /// Returns the microseconds of the points, or `None` if they keep their nanoseconds.
    fn rounded(recent: &RecentPoints, points: &[(&str, i64)]) -> Option<Vec<i64>> {
        let times = TimestampNanosecondArray::from_iter_values(points.iter().map(|point| point.1)).with_timezone("UTC");
        let sites: DictionaryArray<Int32Type> = points.iter().map(|point| point.0).collect();
        let columns = [("time", Arc::new(times) as ArrayRef), ("site", Arc::new(sites) as ArrayRef)];
        let points = recent.in_microseconds("air", None, RecordBatch::try_from_iter(columns).unwrap());
        Some(points.column(0).as_primitive_opt::<TimestampMicrosecondType>()?.values().to_vec())
    }

    #[test]
    fn rounds_times_unless_points_would_merge() {
        let recent = RecentPoints::default();
        assert_eq!(rounded(&recent, &[("a", TIME_NS), ("b", TIME_NS + 1)]), Some(vec![TIME_NS / 1000; 2]));
        assert_eq!(rounded(&recent, &[("b", TIME_NS + 1)]), Some(vec![TIME_NS / 1000]));
        assert_eq!(rounded(&recent, &[("a", TIME_NS + 1)]), None);
        assert_eq!(rounded(&recent, &[("c", TIME_NS - 789), ("c", TIME_NS)]), None);
        assert_eq!(rounded(&recent, &[("d", 1_730_000_000)]), None);
    }

    #[test]
    fn remembers_two_generations() {
        let recent = RecentPoints::default();
        let series: Vec<u64> = (0..).take(2 * RECENT_POINTS_MAX).collect();
        assert!(!recent.record(&series, &vec![TIME_NS; series.len()]));
        assert!(recent.record(&[0], &[TIME_NS + 1]));
        assert!(!recent.record(&[u64::MAX, 0], &[TIME_NS, TIME_NS + 1]));
    }
}

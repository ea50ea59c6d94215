//! Computes [`PartitionStats`] from Arrow arrays.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::Int32Type;
use overlay_columnar::float_order::float_from_key;
use overlay_columnar::ordered;
use overlay_core::TableSchema;
use overlay_core::stats::{Bounds, ColumnStats, PartitionStats, STRINGS_MAX};

/// The number of leading columns that have bounds, in addition to the sort columns. Every node stores the statistics of
/// every partition, so they must stay small for wide tables.
const BOUNDED_COLUMNS_MAX: usize = 32;

/// The maximum total length of the listed strings in bytes.
const STRING_BYTES_MAX: usize = 4096;

/// Returns the statistics of a table's rows. A column without a non-null value has no bounds. Distinct strings are
/// listed only for the [leading tag](overlay_core::table::TableDefinition::leading_tag).
pub fn batch_stats(schema: &TableSchema, batch: &RecordBatch) -> PartitionStats {
    let sort_columns = schema.sort_columns();
    let columns = batch.columns().iter().enumerate().map(|(index, column)| match index {
        _ if Some(index) == schema.leading_tag() => distinct_strings(column).map(ColumnStats::Texts),
        _ if index < BOUNDED_COLUMNS_MAX || sort_columns.contains(&index) => bounds(column),
        _ => None,
    });
    PartitionStats::new(batch.num_rows() as u64, columns.collect())
}

fn bounds(column: &ArrayRef) -> Option<ColumnStats> {
    let (min, max) = ordered::key_bounds(column).filter(|(min, max)| min <= max)?;
    if !column.data_type().is_floating() {
        return Some(ColumnStats::Integers(Bounds { min, max }));
    }
    let min = float_from_key(min);
    let max = float_from_key(max);
    // JSON has no NaN or infinity.
    (min.is_finite() && max.is_finite()).then_some(ColumnStats::Floats(Bounds { min, max }))
}

fn distinct_strings(column: &ArrayRef) -> Option<Arc<[String]>> {
    let column = column.as_dictionary_opt::<Int32Type>()?;
    let values = column.values().as_string_opt::<i32>()?;
    // A slice of a batch keeps the whole dictionary.
    let used: BTreeSet<&str> = column.occupancy().set_indices().map(|key| values.value(key)).collect();
    let is_small = used.len() <= STRINGS_MAX && used.iter().map(|text| text.len()).sum::<usize>() <= STRING_BYTES_MAX;
    is_small.then(|| used.into_iter().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use arrow::array::Float64Array;

    use super::*;

    #[test]
    fn bounds_match_a_simple_loop() {
        let seed = std::env::var("OVERLAY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1_048_576);
        let mut random = fastrand::Rng::with_seed(seed);
        for case in 0..5000 {
            let values: Vec<Option<f64>> = (0..random.usize(0..40))
                .map(|_| (random.u8(0..4) > 0).then(|| f64::from(random.i32(-1000..1000)) / 10.0))
                .collect();
            let expected = values.iter().flatten().fold(None, |current: Option<Bounds<f64>>, &value| {
                let Bounds { min, max } = current.unwrap_or(Bounds { min: value, max: value });
                Some(Bounds { min: value.min(min), max: value.max(max) })
            });
            let array: ArrayRef = Arc::new(Float64Array::from(values.clone()));
            assert_eq!(bounds(&array), expected.map(ColumnStats::Floats), "seed {seed}, case {case}: {values:?}");
        }
    }
}

//! Computes [`PartitionStats`] from Arrow arrays.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, PrimitiveArray, RecordBatch};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Float64Type, Int8Type, Int16Type, Int32Type, TimeUnit, TimestampSecondType,
};
use overlay_core::stats::{Bounds, ColumnStats, PARAMETERS_MAX, PartitionStats};

use crate::schema::LOW_CARDINALITY_COLUMNS;

/// Returns the statistics of a batch. A column without a non-null value has no bounds. Distinct strings are listed only
/// for the columns in `LOW_CARDINALITY_COLUMNS`.
pub fn batch_stats(batch: &RecordBatch) -> PartitionStats {
    let schema = batch.schema();
    let columns = schema.fields().iter().zip(batch.columns()).map(|(field, column)| match field.data_type() {
        DataType::Float64 => bounds::<Float64Type, f64>(column).map(ColumnStats::Floats),
        DataType::Int16 => bounds::<Int16Type, i64>(column).map(ColumnStats::Integers),
        DataType::Int8 => bounds::<Int8Type, i64>(column).map(ColumnStats::Integers),
        DataType::Timestamp(TimeUnit::Second, _) => {
            bounds::<TimestampSecondType, i64>(column).map(ColumnStats::Integers)
        }
        DataType::Dictionary(..) if LOW_CARDINALITY_COLUMNS.contains(&field.name().as_str()) => {
            distinct_strings(column).map(ColumnStats::Texts)
        }
        _ => None,
    });
    PartitionStats::new(batch.num_rows() as u64, columns.collect())
}

fn bounds<A: ArrowPrimitiveType<Native: PartialOrd>, T: From<A::Native>>(array: &ArrayRef) -> Option<Bounds<T>> {
    let array: &PrimitiveArray<A> = array.as_primitive();
    let values = array.values();
    let bounds = match array.nulls() {
        None => extend_bounds(values, None),
        Some(nulls) => {
            nulls.valid_slices().fold(None, |bounds, (start, end)| extend_bounds(&values[start..end], bounds))
        }
    }?;
    Some(Bounds { min: bounds.min.into(), max: bounds.max.into() })
}

/// Extends `initial` to cover `values`, which must not contain NaN. Eight independent lanes let the comparisons run in
/// parallel.
fn extend_bounds<T: PartialOrd + Copy>(values: &[T], initial: Option<Bounds<T>>) -> Option<Bounds<T>> {
    let initial = initial.or_else(|| values.first().map(|&first| Bounds { min: first, max: first }))?;
    let (mut min, mut max) = ([initial.min; 8], [initial.max; 8]);
    let widen = |value: T, min: &mut T, max: &mut T| {
        *min = if value < *min { value } else { *min };
        *max = if value > *max { value } else { *max };
    };
    let (groups, rest) = values.as_chunks::<8>();
    for group in groups {
        for ((value, min), max) in group.iter().zip(&mut min).zip(&mut max) {
            widen(*value, min, max);
        }
    }
    for value in rest {
        widen(*value, &mut min[0], &mut max[0]);
    }
    let [mut overall_min, mut overall_max] = [min[0], max[0]];
    for value in min.into_iter().chain(max) {
        widen(value, &mut overall_min, &mut overall_max);
    }
    Some(Bounds { min: overall_min, max: overall_max })
}

fn distinct_strings(array: &ArrayRef) -> Option<Arc<[String]>> {
    let array = array.as_dictionary::<Int32Type>();
    let values = array.values().as_string::<i32>();
    // A canonical dictionary has no unused values (see `crate::airnow::dictionary`), but a slice of a batch keeps all
    // of them.
    let mut used = vec![false; values.len()];
    for &key in array.keys().values() {
        used[key as usize] = true;
    }
    let used: Vec<&str> = (0..values.len()).filter(|&key| used[key]).map(|key| values.value(key)).collect();
    (used.len() <= PARAMETERS_MAX).then(|| used.into_iter().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use arrow::array::Float64Array;

    use super::*;

    #[test]
    fn manifest_keys_match_the_schema() {
        let schema = crate::observations();
        let marker = |index: usize| Some(ColumnStats::Integers(Bounds { min: 0, max: index as i64 }));
        let stats = PartitionStats::new(0, (0..schema.fields().len()).map(marker).collect());
        for (index, field) in schema.fields().iter().enumerate() {
            let key = match field.data_type() {
                _ if field.name() == "parameter" => "parameters",
                DataType::Dictionary(..) => continue,
                _ => field.name(),
            };
            assert_eq!(stats.get(key), marker(index).as_ref(), "{key}");
        }
    }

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
            assert_eq!(bounds::<Float64Type, f64>(&array), expected, "seed {seed}, case {case}: {values:?}");
        }
    }
}

//! Tests the rows of a zone against a [`KeySet`], without decoding them.

use arrow::buffer::BooleanBuffer;

use super::selection::Selection;
use super::{StoredColumn, ZoneRows};
use crate::key_set::KeySet;

/// Copying the code of a row costs about as much as testing this many in place, against ranges and against a bitmap.
const COMPARISONS_PER_COPY: usize = 16;
const LOOKUPS_PER_COPY: usize = 4;

impl ZoneRows {
    /// Returns those of the `candidates` whose value in `column` is in `keys`; see [`KeySet::mask`]. Returns `None` if
    /// the column has no keys or was not loaded. [`ZoneRows::rows_with_codes`] is faster where it applies.
    pub fn rows_in(&self, column: usize, keys: &KeySet, candidates: &BooleanBuffer) -> Option<BooleanBuffer> {
        let Some(StoredColumn::Packed(packed)) = self.shared.columns.get(column) else {
            return self.test_rows(&[column], candidates, |values, _| keys.mask(&values[0]));
        };
        match self.few_candidates(keys, candidates) {
            Some(selection) => Some(selection.narrow(&keys.mask(&packed.take(selection.rows()))?)),
            None => Some(candidates & &packed.mask(self.start..self.start + self.rows, keys)?),
        }
    }

    /// Returns those of the `candidates` that have one of `codes`, or `None` unless the column is [coded](Self::coded).
    pub fn rows_with_codes(&self, column: usize, codes: &KeySet, candidates: &BooleanBuffer) -> Option<BooleanBuffer> {
        let (coded, rows) = self.coded(column)?;
        Some(match self.few_candidates(codes, candidates) {
            Some(selection) => selection.narrow(&codes.mask_of_codes(&coded.codes_at(selection.rows()), 0, 1)),
            None => candidates & &coded.mask(rows, codes),
        })
    }

    /// Selects the candidates if testing only them is faster than testing all rows.
    fn few_candidates<'a>(&'a self, keys: &KeySet, candidates: &'a BooleanBuffer) -> Option<Selection<'a>> {
        let tests_per_copy = if keys.ranges().is_some() { COMPARISONS_PER_COPY } else { LOOKUPS_PER_COPY };
        let selection = Selection::new(self, Some(candidates));
        (selection.count * tests_per_copy <= self.rows).then_some(selection)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Float64Array, Int64Array, RecordBatch};
    use arrow::compute::cast;
    use arrow::datatypes::DataType;

    use super::*;
    use crate::ordered;

    #[test]
    fn finds_keys_in_every_encoding() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..400 {
            let span: i64 = random.choice([9, 60, 250, 65_535, 1 << 19, 1 << 30, 1 << 40]).unwrap();
            let step: i64 = random.choice([1, 1, 1009]).unwrap();
            let base = random.choice([i64::MIN, -70, 0, i64::MAX - span * step]).unwrap();
            let numbers = (0..400).map(|_| (random.u8(..9) > 0).then(|| base + random.i64(0..=span) * step));
            let numbers = Int64Array::from_iter(numbers);
            let floats: Float64Array = numbers.unary(|number| number as f64 / 100.0);
            let column: ArrayRef = match random.u8(..5) {
                0 => cast(&floats, &DataType::Float32).unwrap(),
                1 => Arc::new(floats),
                _ => Arc::new(numbers),
            };
            let values = ordered::keys(&column).unwrap().slice(3, 390);
            let plain = ZoneRows::plain(&RecordBatch::try_from_iter([("key", Arc::clone(&column))]).unwrap());
            let zone = plain.with_columns(vec![(0, column)]).unwrap().slice(3, 390);

            let has_ranges = random.bool();
            let mut ranges = Vec::new();
            for _ in 0..random.usize(0..if has_ranges { 3 } else { 60 }) {
                let [low, high] = [(); 2].map(|()| values.value(random.usize(..390)).wrapping_add(random.i64(-1..=1)));
                ranges.push((low, if has_ranges { high } else { low }));
            }
            let keys = KeySet::from_ranges(ranges.clone()).unwrap();
            let rows_per_candidate: u8 = random.choice([1, 2, 30]).unwrap();
            let candidates = BooleanBuffer::collect_bool(390, |_| random.u8(..rows_per_candidate) == 0);
            let found = match zone.coded(0) {
                Some((coded, _)) => zone.rows_with_codes(0, &coded.codes_in(&keys), &candidates).unwrap(),
                None => zone.rows_in(0, &keys, &candidates).unwrap(),
            };
            for (row, value) in values.iter().enumerate() {
                let is_listed = value.is_some_and(|key| ranges.iter().any(|(low, high)| (*low..=*high).contains(&key)));
                if is_listed || keys.is_exact() {
                    assert_eq!(found.value(row), is_listed && candidates.value(row), "{value:?} in {ranges:?}");
                }
            }
        }
    }
}

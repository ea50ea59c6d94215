//! Reduces each batch of an aggregate without GROUP BY to one value, before it is converted to the aggregate's type.
//!
//! Converting every integer to a decimal, or decoding every string of a dictionary, takes longer than the aggregate.
//! These accumulators also accept the unconverted values, so the planner may omit the cast.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, Int32Array, StringArray};
use arrow::compute::take;
use arrow::datatypes::{ArrowPrimitiveType, DataType, Int32Type, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Accumulator;

/// Lets a sum of decimals without a fraction accept `Int32` and `Int64`.
pub(crate) fn sum(inner: Box<dyn Accumulator>) -> Box<dyn Accumulator> {
    Box::new(BatchTotals { inner, reduction: Reduction::Sum })
}

/// Lets the minimum (`Less`) or maximum (`Greater`) of `Utf8` strings accept dictionaries with `Int32` keys.
pub(crate) fn extreme(inner: Box<dyn Accumulator>, direction: Ordering) -> Box<dyn Accumulator> {
    Box::new(BatchTotals { inner, reduction: Reduction::Extreme(direction, SeenEntries::default()) })
}

#[derive(Debug)]
struct BatchTotals {
    inner: Box<dyn Accumulator>,
    reduction: Reduction,
}

#[derive(Debug)]
enum Reduction {
    Sum,
    Extreme(Ordering, SeenEntries),
}

impl Accumulator for BatchTotals {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let column = &values[0];
        let total = match (&mut self.reduction, column.data_type()) {
            (Reduction::Sum, DataType::Int32) => sum_of::<Int32Type>(column),
            (Reduction::Sum, DataType::Int64) => sum_of::<Int64Type>(column),
            (Reduction::Extreme(direction, _), DataType::Utf8) => extreme_of(column.as_string(), *direction),
            (Reduction::Extreme(direction, seen), DataType::Dictionary(keys, _)) if **keys == DataType::Int32 => {
                extreme_of(seen.add(column)?.as_string(), *direction)
            }
            _ => return self.inner.update_batch(values),
        };
        self.inner.update_batch(&[total])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        self.inner.evaluate()
    }

    fn size(&self) -> usize {
        match &self.reduction {
            Reduction::Sum => self.inner.size(),
            Reduction::Extreme(_, seen) => self.inner.size() + seen.is_seen.capacity(),
        }
    }
}

fn sum_of<T: ArrowPrimitiveType<Native: Into<i128>>>(column: &ArrayRef) -> ArrayRef {
    let values: &[T::Native] = column.as_primitive::<T>().values();
    let mut sum: i128 = values.iter().map(|value| Into::<i128>::into(*value)).sum();
    if let Some(nulls) = column.nulls() {
        for row in (!nulls.inner()).set_indices() {
            sum -= Into::<i128>::into(values[row]);
        }
    }
    let sum = (column.null_count() < column.len()).then_some(sum);
    Arc::new(Decimal128Array::from(vec![sum]).with_data_type(DataType::Decimal128(38, 0)))
}

/// Returns the least or greatest string, or no row if all are NULL. Most are excluded by their first eight bytes.
fn extreme_of(strings: &StringArray, direction: Ordering) -> ArrayRef {
    let flip = if direction == Ordering::Less { u64::MAX } else { 0 };
    let bytes = strings.value_data();
    let mut best: Option<usize> = None;
    let mut best_rank = 0;
    for (row, ends) in strings.value_offsets().windows(2).enumerate() {
        let rank = prefix(&bytes[ends[0] as usize..], (ends[1] - ends[0]) as usize) ^ flip;
        if rank >= best_rank
            && strings.is_valid(row)
            && best.is_none_or(|best| strings.value(row).cmp(strings.value(best)) == direction)
        {
            best = Some(row);
            best_rank = rank;
        }
    }
    Arc::new(strings.slice(best.unwrap_or(0), usize::from(best.is_some())))
}

/// Returns the first eight of `len` bytes as a big-endian number, padded with zeros.
fn prefix(bytes: &[u8], len: usize) -> u64 {
    let mut first = [0; 8];
    match bytes.first_chunk::<8>() {
        Some(chunk) => first = *chunk,
        None => first[..bytes.len()].copy_from_slice(bytes),
    }
    u64::from_be_bytes(first) & !u64::MAX.unbounded_shr(8 * len.min(8) as u32)
}

/// The entries of the latest dictionary that rows have used.
#[derive(Debug, Default)]
struct SeenEntries {
    dictionary: Option<ArrayRef>,
    is_seen: Vec<bool>,
}

impl SeenEntries {
    /// Returns the entries that `column` is the first to use.
    fn add(&mut self, column: &ArrayRef) -> Result<ArrayRef> {
        let column = column.as_dictionary::<Int32Type>();
        let entries = column.values();
        if !self.dictionary.as_ref().is_some_and(|latest| latest.to_data().ptr_eq(&entries.to_data())) {
            self.dictionary = Some(Arc::clone(entries));
            self.is_seen.clear();
            self.is_seen.resize(entries.len(), false);
        }
        let is_seen = self.is_seen.as_mut_slice();
        let mut new_codes: Vec<i32> = Vec::new();
        for (row, code) in column.keys().values().iter().enumerate() {
            // The code of a NULL may be out of range.
            if is_seen.get(*code as usize) == Some(&false) && column.is_valid(row) {
                is_seen[*code as usize] = true;
                new_codes.push(*code);
            }
        }
        Ok(take(entries, &Int32Array::from(new_codes), None)?)
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int32DictionaryArray, Int64Array};
    use arrow::datatypes::Decimal128Type;
    use datafusion::functions_aggregate::min_max::{MaxAccumulator, MinAccumulator};

    use super::*;

    #[test]
    fn sums_beyond_64_bits_without_nulls() {
        let values = vec![7, i64::MAX, i64::MAX];
        let column: ArrayRef = Arc::new(Int64Array::new(values.into(), Some(vec![false, true, true].into())));
        assert_eq!(sum_of::<Int64Type>(&column).as_primitive::<Decimal128Type>().value(0), 2 * i128::from(i64::MAX));
        assert!(sum_of::<Int64Type>(&column.slice(0, 1)).is_null(0));
    }

    #[test]
    fn finds_the_extremes_of_any_slices() {
        let strings = ["é", "abcdefgh2", "-", "abcdefgh10", "abcdefgh", "a\0", "a", "", "-", "a", "b"];
        let strings = strings.map(|string| (string != "-").then_some(string));
        let plain: ArrayRef = Arc::new(StringArray::from(strings.to_vec()));
        let coded: ArrayRef = Arc::new(Int32DictionaryArray::from_iter(strings));
        for column in [plain, coded] {
            for start in 0..strings.len() {
                let mut min = extreme(Box::new(MinAccumulator::try_new(&DataType::Utf8).unwrap()), Ordering::Less);
                let mut max = extreme(Box::new(MaxAccumulator::try_new(&DataType::Utf8).unwrap()), Ordering::Greater);
                for end in start..=strings.len() {
                    let valid = strings[start..end].iter().flatten().copied();
                    for (accumulator, expected) in [(&mut min, valid.clone().min()), (&mut max, valid.max())] {
                        accumulator.update_batch(&[column.slice(start, end - start)]).unwrap();
                        assert_eq!(accumulator.evaluate().unwrap(), ScalarValue::from(expected));
                    }
                }
            }
        }
    }
}

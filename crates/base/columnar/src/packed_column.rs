//! Frame-of-reference encoding, for columns that have too many distinct values for a dictionary.
//!
//! A value is stored as the *code* `(number - base) / step`, in 4, 8, 16, 20, 24 or 32 bits. The number is:
//!
//! | Column | Number |
//! |---|---|
//! | Integers, decimals and times | The value. Whole seconds in a column of microseconds have a step of a million. |
//! | Floats with few decimal places | The value without its decimal point, as in ALP (Afroozeh et al., SIGMOD 2024) |
//! | Dictionary strings | The key |
//!
//! Invariant: decoding is bit-exact and preserves nulls. A column is encoded only if it becomes smaller.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanBufferBuilder, DictionaryArray, Int32Array, Int64Array, StringArray,
};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::{cast, max, min, take};
use arrow::datatypes::{DataType, Float64Type, Int32Type};
use num_integer::Integer;

use crate::dictionary_column::{Codes, Rows};
use crate::float_order::order_key;
use crate::key_set::KeySet;
use crate::ordered::{self, Number, with_number_type};
use crate::vectorized::vectorized;

/// The factors that may turn floats into integers. No sensor resolves more than six decimal places.
const SCALES: [f64; 7] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6];

/// Below this magnitude, sums and differences of two integers are exact as floats.
const EXACT_FLOAT_MAX: f64 = (1_u64 << 52) as f64;

/// How many times as long as the longest of its parts a shared dictionary may be. Some operators process the whole
/// dictionary for every batch.
const SHARED_STRINGS_FACTOR_MAX: usize = 2;

/// One encoded column of a partition.
#[derive(Debug)]
pub(crate) struct PackedColumn {
    /// The lower 16 bits of the codes.
    low: Codes,
    /// The upper bits, if any is set.
    high: Option<Codes>,
    base: i64,
    step: i64,
    /// For floats, the divisor that turns a number into its value.
    scale: Option<f64>,
    /// The type of the values, or of the keys of `strings`.
    data_type: DataType,
    pub strings: Option<ArrayRef>,
    /// The number of columns that have the same `strings`.
    string_sharers: usize,
    pub nulls: Option<NullBuffer>,
}

impl PackedColumn {
    /// Encodes a column. Returns `None` if the type is unsupported or the column would not become smaller.
    pub fn encode(column: &ArrayRef) -> Option<PackedColumn> {
        let strings = column.as_dictionary_opt::<Int32Type>();
        let values: &dyn Array = strings.map_or(column.as_ref(), |strings| strings.keys());
        let (numbers, scale) = match values.data_type() {
            // The keys of these types are not their values.
            DataType::Boolean | DataType::UInt64 => return None,
            DataType::Float32 | DataType::Float64 => scaled_floats(values)?,
            _ => (ordered::keys(values)?, None),
        };
        let base = min(&numbers)?;
        let offsets: Vec<u64> = numbers.iter().map(|number| number.unwrap_or(base).abs_diff(base)).collect();
        let refine = |step: u64, offset: &u64| match step == 1 || offset.is_multiple_of(&step) {
            true => step,
            false => step.gcd(offset),
        };
        let step = offsets.iter().fold(0, refine).max(1);
        // Signed codes convert to floats much faster than unsigned ones.
        let code_max = i32::try_from(max(&numbers)?.abs_diff(base) / step).ok()? as usize;
        let codes: Vec<u64> = if step == 1 { offsets } else { offsets.into_iter().map(|it| it / step).collect() };
        let high = codes.iter().map(|code| (code >> 16) as u16);
        let packed = PackedColumn {
            low: Codes::new(codes.iter().map(|code| *code as u16), code_max),
            high: (code_max >> 16 > 0).then(|| Codes::new(high, code_max >> 16)),
            base,
            step: i64::try_from(step).ok()?,
            scale,
            data_type: values.data_type().clone(),
            strings: strings.map(|strings| Arc::clone(strings.values())),
            string_sharers: 1,
            nulls: values.nulls().cloned(),
        };
        (packed.code_bytes() < values.len() * values.data_type().primitive_width()?).then_some(packed)
    }

    /// Replaces the dictionaries of columns of strings with their sorted union, if they have most strings in common.
    /// A scan then tests and numbers each string once for all of the columns.
    pub fn share_strings(mut columns: Vec<&mut PackedColumn>) -> Option<()> {
        let dictionaries: Vec<ArrayRef> = columns.iter().map(|column| column.strings.clone()).collect::<Option<_>>()?;
        let dictionaries = dictionaries.iter().map(|it| it.as_string_opt::<i32>().filter(|_| it.null_count() == 0));
        let dictionaries: Vec<&StringArray> = dictionaries.collect::<Option<_>>()?;
        let strings_max = SHARED_STRINGS_FACTOR_MAX * dictionaries.iter().map(|it| it.len()).max()?;
        let mut keys = HashMap::<&str, i32>::new();
        for dictionary in &dictionaries {
            keys.extend(dictionary.iter().flatten().map(|string| (string, 0)));
            (keys.len() <= strings_max).then_some(())?;
        }
        let mut union: Vec<&str> = keys.keys().copied().collect();
        union.sort_unstable();
        i32::try_from(union.iter().map(|string| string.len()).sum::<usize>()).ok()?;
        keys.extend(union.iter().copied().zip(0..));
        let union: ArrayRef = Arc::new(StringArray::from_iter_values(union));
        for (column, dictionary) in columns.iter_mut().zip(&dictionaries) {
            let new_keys = Int32Array::from_iter_values(dictionary.iter().flatten().map(|string| keys[string]));
            let rows = column.slice(0..column.low.len());
            let new_keys = take(&new_keys, rows.as_dictionary::<Int32Type>().keys(), None).ok()?;
            let rows =
                DictionaryArray::try_new(new_keys.as_primitive::<Int32Type>().clone(), Arc::clone(&union)).ok()?;
            if let Some(shared) = PackedColumn::encode(&(Arc::new(rows) as ArrayRef)) {
                **column = PackedColumn { string_sharers: dictionaries.len(), ..shared };
            }
        }
        Some(())
    }

    /// Returns the bytes of the codes, the nulls and this column's share of the strings.
    pub fn memory_bytes(&self) -> usize {
        let strings = self.strings.as_ref().map_or(0, |strings| strings.get_buffer_memory_size());
        let nulls = self.nulls.as_ref().map_or(0, |nulls| nulls.buffer().capacity());
        self.code_bytes() + strings.div_ceil(self.string_sharers) + nulls
    }

    fn code_bytes(&self) -> usize {
        self.low.bytes() + self.high.as_ref().map_or(0, Codes::bytes)
    }

    /// Returns the bytes of a decoded value, or `None` for a string.
    pub fn value_bytes(&self) -> Option<usize> {
        self.data_type.primitive_width().filter(|_| self.strings.is_none())
    }

    /// Decodes a range of rows to the column's original type.
    pub fn slice(&self, rows: Range<usize>) -> ArrayRef {
        let nulls = self.nulls.as_ref().map(|nulls| nulls.slice(rows.start, rows.len()));
        self.decode(&self.codes(rows), nulls)
    }

    /// Decodes the given rows to the column's original type.
    pub fn take(&self, rows: &Rows) -> ArrayRef {
        let nulls = self.nulls.as_ref().map(|nulls| match rows {
            Rows::Indices(rows) => {
                BooleanBuffer::collect_bool(rows.len(), |index| nulls.is_valid(rows.value(index) as usize))
            }
            Rows::Ranges(ranges) => {
                let mut bits = BooleanBufferBuilder::new(0);
                ranges.iter().for_each(|range| bits.append_buffer(&nulls.inner().slice(range.start, range.len())));
                bits.finish()
            }
        });
        let nulls = nulls.map(NullBuffer::new);
        self.decode(&join(&self.low.take(rows), self.high.as_ref().map(|high| high.take(rows))), nulls)
    }

    /// Writes the numbers of a range of rows to `output`. `N` must represent the column's type.
    pub fn decode_into<N: Number>(&self, rows: Range<usize>, output: &mut [N]) {
        self.convert(&self.codes(rows), output);
    }

    /// Like [`KeySet::mask`] for a range of rows.
    pub fn mask(&self, rows: Range<usize>, keys: &KeySet) -> Option<BooleanBuffer> {
        let mask = match (self.scale, keys.ranges()) {
            (None, _) => self.mask_of_codes(rows.clone(), keys, self.base, self.step),
            (Some(scale), Some(&[(low, high)])) => {
                let first = self.count_float_codes(scale, |key| key < low);
                let end = self.count_float_codes(scale, |key| key <= high);
                self.mask_of_codes(rows.clone(), &KeySet::between(first, end - 1), 0, 1)
            }
            (Some(_), _) => return keys.mask(&self.slice(rows)),
        };
        Some(match &self.nulls {
            Some(nulls) => &mask & &nulls.inner().slice(rows.start, rows.len()),
            None => mask,
        })
    }

    fn mask_of_codes(&self, rows: Range<usize>, keys: &KeySet, base: i64, step: i64) -> BooleanBuffer {
        match self.high {
            None => self.low.mask(rows, keys, base, step),
            Some(_) => keys.mask_of_codes(&self.codes(rows), base, step),
        }
    }

    /// Returns the first code whose float has a key for which `is_before` is false. Decoding rounds, so it cannot be
    /// inverted, but it never decreases.
    fn count_float_codes(&self, scale: f64, is_before: impl Fn(i64) -> bool) -> i64 {
        let is_double = self.data_type == DataType::Float64;
        let mut start = 0_i64;
        let mut end = 1_i64 << 31;
        while start < end {
            let code = start.midpoint(end);
            let value = to_float(code as i32, self.base, self.step, scale);
            let key = order_key(if is_double { value } else { f64::from(value as f32) });
            if is_before(key) { start = code + 1 } else { end = code }
        }
        start
    }

    /// Returns the key of a row of strings, or `None` if it is null.
    pub fn key(&self, row: usize) -> Option<usize> {
        let code = self.low.get(row) | self.high.as_ref().map_or(0, |high| high.get(row) << 16);
        let is_valid = self.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
        is_valid.then_some(self.base as usize + code * self.step as usize)
    }

    fn codes(&self, rows: Range<usize>) -> Vec<i32> {
        self.low.joined(self.high.as_ref(), rows)
    }

    fn decode(&self, codes: &[i32], nulls: Option<NullBuffer>) -> ArrayRef {
        let nulls = nulls.filter(|nulls| nulls.null_count() > 0);
        let values = with_number_type!(&self.data_type, N => {
            let mut numbers = vec![N::default(); codes.len()];
            self.convert(codes, &mut numbers);
            ordered::from_numbers(numbers, nulls, &self.data_type)
        }, _ => unreachable!("`encode` accepts only ordered types"));
        let Some(strings) = &self.strings else { return values };
        let keys = values.as_primitive::<Int32Type>().clone();
        // SAFETY: every key was taken from an array with this dictionary. Checking takes as long as decoding.
        Arc::new(unsafe { DictionaryArray::new_unchecked(keys, Arc::clone(strings)) })
    }

    fn convert<N: Number>(&self, codes: &[i32], output: &mut [N]) {
        let PackedColumn { base, step, scale, .. } = *self;
        let pairs = output.iter_mut().zip(codes);
        vectorized(
            #[inline(always)]
            || match scale {
                None => {
                    for (number, code) in pairs {
                        *number = N::from_bits(i64::from(*code).wrapping_mul(step).wrapping_add(base) as u64);
                    }
                }
                Some(scale) => {
                    for (number, code) in pairs {
                        let value = to_float(*code, base, step, scale);
                        let is_double = size_of::<N>() == size_of::<f64>();
                        *number =
                            N::from_bits(if is_double { value.to_bits() } else { (value as f32).to_bits().into() });
                    }
                }
            },
        );
    }
}

#[inline(always)]
fn to_float(code: i32, base: i64, step: i64, scale: f64) -> f64 {
    (f64::from(code) * step as f64 + base as f64) / scale
}

fn join(low: &[u16], high: Option<Vec<u16>>) -> Vec<i32> {
    match high {
        None => low.iter().map(|low| i32::from(*low)).collect(),
        Some(high) => low.iter().zip(&high).map(|(low, high)| i32::from(*high) << 16 | i32::from(*low)).collect(),
    }
}

/// Returns the floats times the smallest scale from which all of them can be restored, and that scale.
fn scaled_floats(values: &dyn Array) -> Option<(Int64Array, Option<f64>)> {
    let is_double = *values.data_type() == DataType::Float64;
    let floats = cast(values, &DataType::Float64).ok()?;
    let floats = floats.as_primitive::<Float64Type>();
    let scaled = |value: f64, scale: f64| (value * scale + 0.5_f64.copysign(value)) as i64;
    let is_exact = |value: f64, scale: f64| {
        let restored = scaled(value, scale) as f64 / scale;
        let restored = if is_double { restored } else { f64::from(restored as f32) };
        (value * scale).abs() < EXACT_FLOAT_MAX && restored.to_bits() == value.to_bits()
    };
    let scale = SCALES.into_iter().find(|scale| floats.iter().flatten().all(|value| is_exact(value, *scale)))?;
    Some((floats.unary(|value| scaled(value, scale)), Some(scale)))
}

#[cfg(test)]
mod tests {
    use arrow::array::{Float64Array, UInt32Array};
    use arrow::datatypes::TimeUnit;
    use overlay_core::table::dictionary_type;

    use super::*;

    #[test]
    fn restores_every_value_from_the_fewest_bits() {
        let seed = fastrand::u64(..);
        let mut random = fastrand::Rng::with_seed(seed);
        let rows = 1000;
        for (span, bits) in [(15, 4), (16, 8), (65_535, 16), (65_536, 20), (1 << 20, 24), (i64::from(i32::MAX), 32)] {
            let mut steps = vec![Some(0), Some(1), Some(span)];
            steps.resize_with(rows, || (random.u8(..9) > 0).then(|| random.i64(0..=span)));
            let integers = Int64Array::from_iter(steps.iter().map(|step| step.map(|step| i64::MIN + step * 1_000_000)));
            let floats = Float64Array::from_iter(steps.iter().map(|step| step.map(|step| (step - 7) as f64 / 1e3)));
            let mut columns = vec![cast(&integers, &DataType::Timestamp(TimeUnit::Microsecond, None)).unwrap()];
            columns.extend((bits < 24).then(|| cast(&floats, &DataType::Float32).unwrap()));
            columns.push(Arc::new(floats));
            for column in columns {
                let packed = PackedColumn::encode(&column).unwrap();
                let indices = UInt32Array::from_iter_values((0..50).map(|_| random.u32(..rows as u32)));
                assert_eq!(packed.code_bytes() * 8, rows * bits, "seed {seed}");
                assert_eq!(&packed.slice(3..901), &column.slice(3, 898), "seed {seed}");
                assert_eq!(&packed.take(&Rows::Ranges(vec![3..70, 70..901])), &column.slice(3, 898), "seed {seed}");
                assert_eq!(
                    &take(&column, &indices, None).unwrap(),
                    &packed.take(&Rows::Indices(indices)),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn restores_strings() {
        let strings = StringArray::from_iter((0..900).map(|row| (row % 7 > 0).then(|| format!("s{}", row % 300))));
        let column = cast(&strings, &dictionary_type()).unwrap().slice(1, 800);
        let packed = PackedColumn::encode(&column).unwrap();
        assert_eq!(&packed.slice(0..800), &column);
        assert!((0..800).all(|row| packed.key(row) == column.as_dictionary::<Int32Type>().key(row)));
    }

    #[test]
    fn shares_strings_that_columns_have_in_common() {
        for (shift, is_shared) in [(300, true), (301, false)] {
            let column = |first: usize| {
                let strings = (0..900).map(|row| (row % 7 > 0).then(|| format!("s{}", first + row % 300)));
                cast(&StringArray::from_iter(strings), &dictionary_type()).unwrap()
            };
            let columns = [0, 1, shift].map(column);
            let mut packed = columns.each_ref().map(|column| PackedColumn::encode(column).unwrap());
            let unshared_bytes = packed[0].memory_bytes();
            PackedColumn::share_strings(packed.iter_mut().collect());
            let [first, _, last] = packed.each_ref().map(|column| column.strings.as_ref().unwrap());
            assert_eq!(Arc::ptr_eq(first, last), is_shared);
            assert_eq!(packed[0].memory_bytes() < unshared_bytes, is_shared);
            assert_eq!(packed.map(|column| column.slice(0..900)), columns);
        }
    }

    #[test]
    fn declines_values_that_it_would_change() {
        for value in [-0.0, f64::NAN, f64::INFINITY, 0.123_456_7, 1e300, f64::from(i32::MAX) + 1.0] {
            let column: ArrayRef = Arc::new(Float64Array::from(vec![0.0, 1.0, value]));
            assert!(PackedColumn::encode(&column).is_none(), "{value}");
        }
    }
}

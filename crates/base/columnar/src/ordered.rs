//! Maps the values of every ordered fixed-width type to 64-bit *keys* that sort in the same order.
//!
//! Zone maps, range predicates, dictionary codes, sorting and partial aggregates all work on keys, so one
//! implementation of each serves all of these types:
//!
//! | Type | Key |
//! |---|---|
//! | Signed integers, unsigned integers below 64 bits, dates, times, timestamps, durations | The value |
//! | `UInt64` | The value minus 2^63 |
//! | Floats | [`order_key`] of the value as a 64-bit float |
//! | `Decimal128` | The unscaled value. An array in which one exceeds 64 bits has no keys. |
//! | `Boolean` | 0 or 1 |

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayData, ArrayRef, AsArray, BooleanArray, Decimal128Array, Int64Array, make_array};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, ScalarBuffer};
use arrow::datatypes::{ArrowNativeType, DataType, Decimal128Type};
use arrow::downcast_primitive_array;
use arrow::error::ArrowError;

use crate::float_order::{float_from_key, order_key};
use crate::vectorized::vectorized;

/// The highest precision at which every decimal fits in 64 bits.
const NARROW_PRECISION_MAX: u8 = 18;

/// A machine number with a key that orders it and a bit pattern that identifies it.
pub(crate) trait Number: ArrowNativeType {
    fn key(self) -> i64;
    /// Returns `None` if no value has this key.
    fn from_key(key: i64) -> Option<Self>;
    fn bits(self) -> u64;
    fn from_bits(bits: u64) -> Self;
}

macro_rules! number {
    ($($type:ty),*: $key:expr, $from_key:expr, $bits:expr, $from_bits:expr) => {$(
        impl Number for $type {
            fn key(self) -> i64 {
                $key(self)
            }
            fn from_key(key: i64) -> Option<$type> {
                $from_key(key)
            }
            fn bits(self) -> u64 {
                $bits(self)
            }
            fn from_bits(bits: u64) -> $type {
                $from_bits(bits)
            }
        }
    )*};
}

number!(i64: |value| value, Some, |value| value as u64, |bits| bits as i64);
number!(i8, i16, i32, u8, u16, u32: i64::from, |key| Self::try_from(key).ok(), |value| value as u64, |bits| bits as Self);
number!(u64: |value| value as i64 ^ i64::MIN, |key| Some((key ^ i64::MIN) as u64), |value| value, |bits| bits);
number!(f64: order_key, |key| Some(float_from_key(key)), f64::to_bits, f64::from_bits);
number!(f32: |value| order_key(f64::from(value)), |key| Some(float_from_key(key) as f32),
    |value| u64::from(f32::to_bits(value)), |bits| f32::from_bits(bits as u32));

/// Evaluates `$body` with `$number` as the [`Number`] that represents a data type, or else `$other`.
macro_rules! with_number_type {
    ($data_type:expr, $number:ident => $body:expr, _ => $other:expr) => {
        $crate::ordered::with_number_type!($data_type, $number, $body, $other;
            i8: Int8,
            i16: Int16,
            i32: Int32 | Date32 | Time32(_),
            i64: Int64 | Date64 | Time64(_) | Timestamp(..) | Duration(_) | Decimal128(..),
            u8: UInt8 | Boolean,
            u16: UInt16,
            u32: UInt32,
            u64: UInt64,
            f32: Float32,
            f64: Float64)
    };
    ($data_type:expr, $number:ident, $body:expr, $other:expr; $($type:ty: $pattern:pat),*) => {{
        use arrow::datatypes::DataType::*;
        match $data_type {
            $($pattern => {
                type $number = $type;
                $body
            })*
            _ => $other,
        }
    }};
}
pub(crate) use with_number_type;

/// Returns whether arrays of this type have keys, provided that decimals fit in 64 bits.
pub fn is_ordered(data_type: &DataType) -> bool {
    with_number_type!(data_type, _Number => true, _ => false)
}

/// Returns whether every array of this type has keys.
pub fn always_has_keys(data_type: &DataType) -> bool {
    is_ordered(data_type)
        && !matches!(data_type, DataType::Decimal128(precision, _) if *precision > NARROW_PRECISION_MAX)
}

/// Returns the key of each value, preserving nulls.
pub fn keys(array: &dyn Array) -> Option<Int64Array> {
    if matches!(array.data_type(), DataType::Int64 | DataType::Timestamp(..)) {
        return Some(Int64Array::new(numbers(array)?, array.nulls().cloned()));
    }
    let mut keys = vec![0; array.len()];
    with_number_type!(array.data_type(), N => {
        let numbers = numbers::<N>(array)?;
        vectorized(#[inline(always)] || {
            for (key, number) in keys.iter_mut().zip(&numbers[..]) {
                *key = number.key();
            }
        });
    }, _ => return None);
    Some(Int64Array::new(keys.into(), array.nulls().cloned()))
}

/// Converts keys to values of `data_type`. This is the inverse of [`keys`], except that -0.0 becomes 0.0.
///
/// # Errors
/// Fails if the type is not ordered or a key is out of its range.
pub fn from_keys(keys: &Int64Array, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    fn convert<N: Number>(keys: &Int64Array, data_type: &DataType) -> Option<ArrayRef> {
        let numbers = keys.iter().map(|key| key.map_or(Some(N::default()), N::from_key));
        Some(from_numbers(numbers.collect::<Option<Vec<N>>>()?, keys.nulls().cloned(), data_type))
    }
    with_number_type!(data_type, N => convert::<N>(keys, data_type), _ => None)
        .ok_or_else(|| ArrowError::CastError(format!("a value is out of range for type {data_type}")))
}

/// Returns the smallest and largest key. If all values are null, the first is greater than the second.
pub fn key_bounds(array: &dyn Array) -> Option<(i64, i64)> {
    fn of_numbers<N: Number>(numbers: &[N], nulls: Option<&NullBuffer>) -> (i64, i64) {
        let widen = |bounds, numbers: &[N]| {
            numbers
                .iter()
                .fold(bounds, |(low, high): (i64, i64), number| (low.min(number.key()), high.max(number.key())))
        };
        let empty = (i64::MAX, i64::MIN);
        match nulls {
            None => widen(empty, numbers),
            Some(nulls) => nulls.valid_slices().fold(empty, |bounds, (start, end)| widen(bounds, &numbers[start..end])),
        }
    }
    with_number_type!(array.data_type(), N => Some(of_numbers(&numbers::<N>(array)?, array.nulls())), _ => None)
}

/// Returns the smallest and largest of `keys`, unless there is none.
pub fn bounds(keys: &[i64]) -> Option<(i64, i64)> {
    let mut low = *keys.first()?;
    let mut high = low;
    Some(vectorized(
        #[inline(always)]
        move || {
            for key in keys {
                low = low.min(*key);
                high = high.max(*key);
            }
            (low, high)
        },
    ))
}

/// Returns a bit for each value that is set if it is not null and its key is in `low..=high`.
pub fn values_between(array: &dyn Array, low: i64, high: i64) -> Option<BooleanBuffer> {
    let mask = mask_between(array, low, high)?;
    Some(array.nulls().map_or_else(|| mask.clone(), |nulls| &mask & nulls.inner()))
}

/// Like [`values_between`], but the bits of nulls are arbitrary.
pub fn mask_between(array: &dyn Array, low: i64, high: i64) -> Option<BooleanBuffer> {
    let within = |key: i64| (low <= key) & (key <= high);
    if let Some(flags) = array.as_boolean_opt() {
        let word = |key: i64| if within(key) { u64::MAX } else { 0 };
        let words = flags.values().bit_chunks().iter_padded().map(|bits| bits & word(1) | !bits & word(0));
        return Some(BooleanBuffer::new(Buffer::from_vec(words.collect()), 0, array.len()));
    }
    with_number_type!(array.data_type(), N => Some(collect_mask(&numbers::<N>(array)?, |number| within(number.key()))), _ => None)
}

/// Returns `results[key - low]` for the key of each value in `range`, whether or not it is null. Returns `None` if a key
/// has no result.
pub fn look_up(array: &dyn Array, range: Range<usize>, low: i64, results: &[bool]) -> Option<BooleanBuffer> {
    fn of_numbers<N: Number>(numbers: &[N], low: i64, results: &[bool]) -> Option<BooleanBuffer> {
        // For a key below `low`, the subtraction wraps to an index that is too large.
        let index = |number: N| number.key().wrapping_sub(low) as u64;
        let last = numbers.iter().fold(0_u64, |last, number| last.max(index(*number)));
        if last >= results.len() as u64 {
            return None;
        }
        Some(collect_mask(numbers, |number| results[index(number) as usize]))
    }
    with_number_type!(array.data_type(), N => of_numbers::<N>(&numbers::<N>(array)?[range], low, results), _ => None)
}

/// Computes one bit per value.
pub fn collect_mask<T: Copy>(values: &[T], is_match: impl Fn(T) -> bool) -> BooleanBuffer {
    let mut words = vec![0; values.len().div_ceil(64)];
    set_bits(&mut words, values, is_match);
    BooleanBuffer::new(Buffer::from_vec(words), 0, values.len())
}

/// Sets the bit of each matching value, 64 at a time, so that the inner loop has no branches or bounds checks.
pub(crate) fn set_bits<T: Copy>(words: &mut [u64], values: &[T], is_match: impl Fn(T) -> bool) {
    let (chunks, rest) = values.as_chunks::<64>();
    vectorized(
        #[inline(always)]
        || {
            for (word, chunk) in words.iter_mut().zip(chunks) {
                // Write the results as bytes first, because that loop vectorizes and a loop over bits does not.
                let mut flags = [0_u8; 64];
                for (flag, value) in flags.iter_mut().zip(chunk) {
                    *flag = u8::from(is_match(*value));
                }
                *word |= pack_bits(&flags);
            }
        },
    );
    for (bit, value) in rest.iter().enumerate() {
        words[chunks.len()] |= u64::from(is_match(*value)) << bit;
    }
}

/// Packs 64 bytes, each 0 or 1, into 64 bits. The multiplication moves byte n of each group of eight to bit 56 + n, and
/// its partial products do not overlap.
#[inline]
pub(crate) fn pack_bits(flags: &[u8; 64]) -> u64 {
    let (groups, _) = flags.as_chunks::<8>();
    let byte = |index: usize| (u64::from_le_bytes(groups[index]).wrapping_mul(0x0102_0408_1020_4080) >> 56) as u8;
    u64::from_le_bytes(std::array::from_fn(byte))
}

/// Returns an array's values as the numbers that [`with_number_type`] selects for it. Only booleans and decimals are
/// copied. Returns `None` if a decimal exceeds 64 bits.
pub(crate) fn numbers<N: Number>(array: &dyn Array) -> Option<ScalarBuffer<N>> {
    Some(ScalarBuffer::new(number_buffer(array)?, 0, array.len()))
}

fn number_buffer(array: &dyn Array) -> Option<Buffer> {
    match array.data_type() {
        DataType::Boolean => {
            // The multiplication copies a byte to all eight, of which each then keeps one bit.
            let spread = |byte: u8| u64::from(byte).wrapping_mul(0x0101_0101_0101_0101) & 0x8040_2010_0804_0201;
            let flags = |byte: &u8| ((spread(*byte) + 0x7f7f_7f7f_7f7f_7f7f) >> 7 & 0x0101_0101_0101_0101).to_le();
            let bits = array.as_boolean().values().sliced();
            let words: Vec<u64> = bits[..array.len().div_ceil(8)].iter().map(flags).collect();
            Some(Buffer::from_vec(words))
        }
        DataType::Decimal128(..) => {
            let decimals = array.as_primitive::<Decimal128Type>().values();
            let fits = decimals.iter().fold(true, |fits, decimal| fits & (i128::from(*decimal as i64) == *decimal));
            // The values behind nulls are arbitrary.
            let fits_where_valid =
                || (0..array.len()).all(|row| array.is_null(row) || i64::try_from(decimals[row]).is_ok());
            (fits || fits_where_valid())
                .then(|| Buffer::from_vec(decimals.iter().map(|decimal| *decimal as i64).collect()))
        }
        _ => downcast_primitive_array!(array => Some(array.values().inner().clone()), _ => None),
    }
}

/// Builds an array of `data_type` from the numbers that represent it. This is the inverse of [`numbers`].
pub(crate) fn from_numbers<N: Number>(numbers: Vec<N>, nulls: Option<NullBuffer>, data_type: &DataType) -> ArrayRef {
    from_buffer(numbers.len(), Buffer::from_vec(numbers), nulls, data_type)
}

/// Like [`from_numbers`], given the buffer of `len` numbers.
pub(crate) fn from_buffer(len: usize, buffer: Buffer, nulls: Option<NullBuffer>, data_type: &DataType) -> ArrayRef {
    match data_type {
        DataType::Boolean => Arc::new(BooleanArray::new(collect_mask(&buffer, |byte| byte != 0), nulls)),
        DataType::Decimal128(..) => {
            let decimals = buffer.typed_data::<i64>().iter().map(|unscaled| i128::from(*unscaled)).collect();
            Arc::new(Decimal128Array::new(decimals, nulls).with_data_type(data_type.clone()))
        }
        _ => {
            let data = ArrayData::builder(data_type.clone()).len(len).add_buffer(buffer).nulls(nulls).build();
            make_array(data.expect("the numbers have the width of the type"))
        }
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{Float32Array, UInt64Array};
    use arrow::compute::cast;
    use arrow::datatypes::TimeUnit;

    use super::*;

    #[test]
    fn looks_up_only_keys_that_have_a_result() {
        let values = Int64Array::from(vec![i64::MIN, -2, -1, 1, 0, 2, i64::MAX]);
        let results = [true, false, true];
        assert_eq!(look_up(&values, 2..5, -1, &results), Some(BooleanBuffer::from(vec![true, true, false])));
        for range in [0..1, 1..5, 2..6, 6..7] {
            assert_eq!(look_up(&values, range, -1, &results), None);
        }
    }

    #[test]
    fn keys_preserve_order_and_round_trip() {
        let integers = Int64Array::from(vec![Some(0), None, Some(1), Some(100)]);
        let types = [DataType::Int8, DataType::UInt32, DataType::Date32, DataType::Decimal128(38, 2)];
        let time_type = DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into()));
        let mut arrays: Vec<ArrayRef> =
            types.iter().chain([&time_type]).map(|to| cast(&integers, to).unwrap()).collect();
        arrays.push(Arc::new(BooleanArray::from(vec![Some(true), Some(false), None, Some(true)]).slice(1, 3)));
        arrays.push(Arc::new(UInt64Array::from(vec![0, (1 << 63) - 1, 1 << 63, u64::MAX])));
        arrays.push(Arc::new(Float32Array::from(vec![f32::NEG_INFINITY, -0.1, 0.0, f32::INFINITY, f32::NAN])));
        for array in arrays {
            let keys = keys(&array).unwrap();
            let valid: Vec<i64> = keys.iter().flatten().collect();
            assert!(valid.is_sorted_by(|a, b| a < b), "{array:?}");
            assert_eq!(key_bounds(&array), Some((valid[0], valid[valid.len() - 1])));
            assert_eq!(&from_keys(&keys, array.data_type()).unwrap(), &array);
        }
    }

    #[test]
    fn wide_decimal_has_no_keys() {
        assert_eq!(keys(&Decimal128Array::from(vec![1, 1 << 63])), None);
        assert!(from_keys(&Int64Array::from(vec![128]), &DataType::Int8).is_err());
    }
}

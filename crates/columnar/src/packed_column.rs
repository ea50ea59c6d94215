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

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, Int64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::{cast, max, min};
use arrow::datatypes::{DataType, Float64Type, Int32Type};
use num_integer::Integer;

use crate::dictionary_column::Codes;
use crate::ordered::{self, Number, with_number_type};
use crate::vectorized::vectorized;

/// The factors that may turn floats into integers. No sensor resolves more than six decimal places.
const SCALES: [f64; 7] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6];

/// Below this magnitude, sums and differences of two integers are exact as floats.
const EXACT_FLOAT_MAX: f64 = (1_u64 << 52) as f64;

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
            nulls: values.nulls().cloned(),
        };
        (packed.code_bytes() < values.len() * values.data_type().primitive_width()?).then_some(packed)
    }

    /// Returns the bytes of the codes, the nulls and the strings.
    pub fn memory_bytes(&self) -> usize {
        let strings = self.strings.as_ref().map_or(0, |strings| strings.get_buffer_memory_size());
        self.code_bytes() + strings + self.nulls.as_ref().map_or(0, |nulls| nulls.buffer().capacity())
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

    /// Decodes the rows at the given indices to the column's original type.
    pub fn take(&self, rows: &[u32]) -> ArrayRef {
        let nulls = self.nulls.as_ref().map(|nulls| {
            NullBuffer::new(BooleanBuffer::collect_bool(rows.len(), |index| nulls.is_valid(rows[index] as usize)))
        });
        self.decode(&join(&self.low.take(rows), self.high.as_ref().map(|high| high.take(rows))), nulls)
    }

    /// Writes the numbers of a range of rows to `output`. `N` must represent the column's type.
    pub fn decode_into<N: Number>(&self, rows: Range<usize>, output: &mut [N]) {
        self.convert(&self.codes(rows), output);
    }

    /// Returns the key of a row of strings, or `None` if it is null.
    pub fn key(&self, row: usize) -> Option<usize> {
        let code = self.low.get(row) | self.high.as_ref().map_or(0, |high| high.get(row) << 16);
        let is_valid = self.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
        is_valid.then_some(self.base as usize + code * self.step as usize)
    }

    fn codes(&self, rows: Range<usize>) -> Vec<i32> {
        join(&self.low.slice(rows.clone()), self.high.as_ref().map(|high| high.slice(rows)))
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
                        let value = (f64::from(*code) * step as f64 + base as f64) / scale;
                        let is_double = size_of::<N>() == size_of::<f64>();
                        *number =
                            N::from_bits(if is_double { value.to_bits() } else { (value as f32).to_bits().into() });
                    }
                }
            },
        );
    }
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
    use arrow::array::{Float64Array, StringArray, UInt32Array};
    use arrow::compute::take;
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
                assert_eq!(&packed.take(indices.values()), &take(&column, &indices, None).unwrap(), "seed {seed}");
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
    fn declines_values_that_it_would_change() {
        for value in [-0.0, f64::NAN, f64::INFINITY, 0.123_456_7, 1e300, f64::from(i32::MAX) + 1.0] {
            let column: ArrayRef = Arc::new(Float64Array::from(vec![0.0, 1.0, value]));
            assert!(PackedColumn::encode(&column).is_none(), "{value}");
        }
    }
}

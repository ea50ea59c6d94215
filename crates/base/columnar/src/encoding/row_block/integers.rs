//! Frame-of-reference encoding for integers: each value is stored as a number of steps above the minimum, in as few
//! bytes as the range requires.
//!
//! Layout: minimum (i64), step (i64), width (u8: 0, 1, 2, 4 or 8), then `width` bytes per value, little-endian. With
//! width 0, every value equals the minimum. Decoding uses wrapping arithmetic in the target type, so it cannot fail;
//! the writer must ensure that the values fit their type.

use std::ops::Range;

use super::cursor::Input;

/// An integer type that can be encoded.
pub(super) trait Integer: Copy + Send + Sync + 'static {
    fn widened(self) -> i64;
    /// Truncates `number` to this type.
    fn narrowed(number: i64) -> Self;
    /// Returns `min + step * steps`, wrapping on overflow.
    fn stepped(min: Self, step: Self, steps: Self) -> Self;
}

macro_rules! integer {
    ($($type:ty),*) => {$(
        impl Integer for $type {
            fn widened(self) -> i64 {
                self as i64
            }
            fn narrowed(number: i64) -> $type {
                number as $type
            }
            fn stepped(min: $type, step: $type, steps: $type) -> $type {
                min.wrapping_add(step.wrapping_mul(steps))
            }
        }
    )*};
}
integer!(i8, i16, i32, i64, u8, u16, u32, u64);

/// Encodes a float as its bit pattern.
macro_rules! float_bits {
    ($($type:ty: $bits:ty),*) => {$(
        impl Integer for $type {
            fn widened(self) -> i64 {
                self.to_bits() as i64
            }
            fn narrowed(number: i64) -> $type {
                <$type>::from_bits(number as $bits)
            }
            fn stepped(min: $type, step: $type, steps: $type) -> $type {
                <$type>::from_bits(<$bits>::stepped(min.to_bits(), step.to_bits(), steps.to_bits()))
            }
        }
    )*};
}
float_bits!(f32: u32, f64: u64);

/// Encodes `values`. Values at indices for which `is_skipped` returns true are ignored and decode as the minimum.
pub(super) fn write<T: Integer>(values: &[T], is_skipped: Option<&dyn Fn(usize) -> bool>, out: &mut Vec<u8>) {
    let Some(is_skipped) = is_skipped else { return write_all(values, out) };
    let min = (0..values.len()).filter(|index| !is_skipped(*index)).map(|index| values[index].widened()).min();
    let min = T::narrowed(min.unwrap_or(0));
    let filled = values.iter().enumerate().map(|(index, value)| if is_skipped(index) { min } else { *value });
    write_all(&filled.collect::<Vec<T>>(), out);
}

fn write_all<T: Integer>(values: &[T], out: &mut Vec<u8>) {
    let mut min = i64::MAX;
    let mut max = i64::MIN;
    for value in values {
        min = min.min(value.widened());
        max = max.max(value.widened());
    }
    if values.is_empty() {
        (min, max) = (0, 0);
    }
    // The difference between any two `i64` values fits in a `u64`.
    let offset = |value: &T| value.widened().wrapping_sub(min) as u64;
    let spread = max.wrapping_sub(min) as u64;
    let step = common_step(values.iter().map(offset), spread);
    out.extend_from_slice(&min.to_le_bytes());
    out.extend_from_slice(&step.to_le_bytes());
    match step {
        1 => write_steps(values.iter().map(offset), spread, out),
        _ => write_steps(values.iter().map(|value| offset(value) / step), spread / step, out),
    }
}

/// Encodes values given as `codes` into an ascending `dictionary`. An out-of-bounds code means null and decodes as the
/// minimum. The minimum, maximum and step are computed from the dictionary, which is shorter than `codes`.
pub(super) fn write_codes(dictionary: &[i64], codes: impl ExactSizeIterator<Item = usize> + Clone, out: &mut Vec<u8>) {
    let min = dictionary.first().copied().unwrap_or(0);
    let max = dictionary.last().copied().unwrap_or(0);
    let spread = max.wrapping_sub(min) as u64;
    let mut steps: Vec<u64> = dictionary.iter().map(|number| number.wrapping_sub(min) as u64).collect();
    let mut step = divide(common_step(steps.iter().copied(), spread), &mut steps);
    // The values that are used may have a larger step. Usually the first few codes rule that out.
    let used = codes.clone().map(|code| steps.get(code).copied().unwrap_or(0));
    step *= divide(common_step(used, spread / step), &mut steps);
    out.extend_from_slice(&min.to_le_bytes());
    out.extend_from_slice(&step.to_le_bytes());
    write_steps(codes.map(|code| steps.get(code).copied().unwrap_or(0)), spread / step, out);
}

/// Divides `offsets` by `step`, and returns `step`.
fn divide(step: u64, offsets: &mut [u64]) -> u64 {
    if step > 1 {
        offsets.iter_mut().for_each(|offset| *offset /= step);
    }
    step
}

/// Returns the greatest common divisor of `offsets`, the largest of which is `spread`. For regular timestamps, this is
/// their interval. Returns 1 if the offsets already fit in a byte.
fn common_step(offsets: impl Iterator<Item = u64>, spread: u64) -> u64 {
    if spread <= u64::from(u8::MAX) {
        return 1;
    }
    let mut step = spread;
    for mut offset in offsets {
        while let remainder @ 1.. = offset % step {
            (offset, step) = (step, remainder);
        }
        if step == 1 {
            break;
        }
    }
    step
}

fn write_steps(steps: impl ExactSizeIterator<Item = u64>, steps_max: u64, out: &mut Vec<u8>) {
    match steps_max {
        0 => out.push(0),
        1..=0xff => {
            out.push(1);
            out.extend(steps.map(|steps| steps as u8));
        }
        0x100..=0xffff => {
            out.push(2);
            write_wide(steps.map(|steps| (steps as u16).to_le_bytes()), out);
        }
        0x1_0000..=0xffff_ffff => {
            out.push(4);
            write_wide(steps.map(|steps| (steps as u32).to_le_bytes()), out);
        }
        _ => {
            out.push(8);
            write_wide(steps.map(u64::to_le_bytes), out);
        }
    }
}

/// Appends fixed-width values. Resizing first lets the copy vectorize, which is much faster than growing the vector
/// byte by byte.
fn write_wide<const N: usize>(numbers: impl ExactSizeIterator<Item = [u8; N]>, out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + numbers.len() * N, 0);
    for (slot, number) in out[start..].as_chunks_mut::<N>().0.iter_mut().zip(numbers) {
        *slot = number;
    }
}

/// A view of encoded integers in a block.
#[derive(Clone, Copy)]
pub(super) struct EncodedIntegers<'a> {
    min: i64,
    step: i64,
    width: u8,
    steps: &'a [u8],
    count: usize,
}

impl<'a> EncodedIntegers<'a> {
    /// Parses the next `count` integers from `input` without decoding them.
    pub fn parse(input: &mut Input<'a>, count: usize) -> Result<EncodedIntegers<'a>, String> {
        let min = i64::from_le_bytes(input.read_array()?);
        let step = i64::from_le_bytes(input.read_array()?);
        let [width] = input.read_array()?;
        if ![0, 1, 2, 4, 8].contains(&width) {
            return Err(format!("invalid integer width of {width} bytes; expected 0, 1, 2, 4 or 8"));
        }
        let steps = input
            .read_bytes(count.checked_mul(width.into()).ok_or("the size of an integer column overflows usize")?)?;
        Ok(EncodedIntegers { min, step, width, steps, count })
    }

    /// Returns the number of values.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns a view of the values in `range`.
    ///
    /// # Panics
    /// Panics if the range is out of bounds.
    pub fn slice(&self, range: Range<usize>) -> EncodedIntegers<'a> {
        assert!(range.end <= self.count, "range {range:?} is out of bounds for {} values", self.count);
        let width = usize::from(self.width);
        EncodedIntegers { steps: &self.steps[range.start * width..range.end * width], count: range.len(), ..*self }
    }

    /// Returns a view in which every value is increased by `offset`.
    pub fn shifted(&self, offset: i64) -> EncodedIntegers<'a> {
        EncodedIntegers { min: self.min.wrapping_add(offset), ..*self }
    }

    /// Decodes the values, applies `convert` and appends the results. The compiler fuses decoding and conversion into
    /// one loop.
    pub fn decode_into<T: Integer, U: Clone>(&self, convert: impl Fn(T) -> U, out: &mut Vec<U>) {
        let min = T::narrowed(self.min);
        let step = T::narrowed(self.step);
        let number = |steps: i64| convert(T::stepped(min, step, T::narrowed(steps)));
        match self.width {
            0 => out.extend(std::iter::repeat_n(convert(min), self.count)),
            1 => out.extend(self.steps.iter().map(|steps| number(i64::from(*steps)))),
            2 => out.extend(fixed_width_chunks(self.steps).map(|steps| number(i64::from(u16::from_le_bytes(steps))))),
            4 => out.extend(fixed_width_chunks(self.steps).map(|steps| number(i64::from(u32::from_le_bytes(steps))))),
            _ => out.extend(fixed_width_chunks(self.steps).map(|steps| number(i64::from_le_bytes(steps)))),
        }
    }

    /// Decodes all values.
    pub fn to_vec<T: Integer>(self) -> Vec<T> {
        let mut numbers = Vec::with_capacity(self.count);
        self.decode_into(|number: T| number, &mut numbers);
        numbers
    }
}

fn fixed_width_chunks<const N: usize>(bytes: &[u8]) -> impl ExactSizeIterator<Item = [u8; N]> {
    bytes.as_chunks::<N>().0.iter().copied()
}

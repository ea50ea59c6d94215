//! Assigns small codes to the values of a numeric key.

use arrow::array::Int64Array;
use datafusion::common::HashMap;
use overlay_columnar::ordered;

use super::refine;

/// Numbers that differ by fewer steps than this are their own codes. A step is a power of two.
const DIRECT_CODES_MAX: usize = 64;

/// Numbers that differ by fewer steps than this find their codes in an array.
const INDEXED_STEPS_MAX: u64 = 1 << 11;

/// Returns a code for each number, whether or not it is null, and the exclusive upper bound of the codes.
pub(super) fn number_codes(numbers: &Int64Array) -> (Vec<u32>, usize) {
    let numbers = numbers.values();
    let (first, high) = ordered::bounds(numbers).unwrap_or_default();
    if let Some(shift) = step_bits(numbers, first, high) {
        let steps = numbers.iter().map(move |number| (number.wrapping_sub(first) as u64 >> shift) as u32);
        let step_count = (high.abs_diff(first) >> shift) as usize + 1;
        if step_count <= DIRECT_CODES_MAX {
            return (steps.collect(), step_count);
        }
        let mut codes = vec![0; numbers.len()];
        let count = refine(&mut codes, 1, steps, step_count);
        return (codes, count);
    }
    let mut code_by_value: HashMap<i64, u32> = HashMap::default();
    // Remembers one value per slot. Unlike a comparison with the previous value, this rarely mispredicts a branch.
    let slot_bits = (numbers.len() / 4).clamp(1 << 8, 1 << 13).ilog2();
    let mut recent = vec![(first, 0); 1 << slot_bits];
    code_by_value.insert(first, 0);
    let codes = numbers.iter().map(|number| {
        let slot = &mut recent[((*number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - slot_bits)) as usize];
        if slot.0 != *number {
            let next = code_by_value.len() as u32;
            *slot = (*number, *code_by_value.entry(*number).or_insert(next));
        }
        slot.1
    });
    (codes.collect(), code_by_value.len())
}

/// Returns the logarithm of a step that divides the distances of `numbers`, if few such steps lead from `low` to `high`.
///
/// The keys of rounded floats are far apart, but equal in their low bits.
fn step_bits(numbers: &[i64], low: i64, high: i64) -> Option<u32> {
    let span = high.abs_diff(low);
    if span < INDEXED_STEPS_MAX {
        return Some(0);
    }
    if span >> span.trailing_zeros() >= INDEXED_STEPS_MAX {
        return None;
    }
    let shift = numbers.iter().fold(0, |bits, number| bits | (number ^ low)).trailing_zeros();
    (span >> shift < INDEXED_STEPS_MAX).then_some(shift)
}

#[cfg(test)]
mod tests {
    use overlay_columnar::float_order::order_key;

    use super::*;

    #[test]
    fn numbers_within_few_steps_are_not_hashed() {
        for (numbers, codes, count) in [
            ([7, 7, 7], [0, 0, 0], 1),
            ([62, -1, 0], [63, 0, 1], 64),
            ([63, -1, 63], [0, 1, 0], 2),
            ([2047, 0, 1], [0, 1, 2], 3),
            ([2048, 0, 1], [1, 0, 2], 3),
            ([i64::MAX, i64::MIN, 0], [1, 0, 2], 3),
            ([1 << 62, i64::MIN, 0], [3, 0, 2], 4),
            ([9063.0, 9000.0, 9002.0].map(order_key), [63, 0, 2], 64),
            ([-9063.0, -9000.0, -9002.0].map(order_key), [0, 63, 61], 64),
            ([9063.0, 9000.0, 9002.5].map(order_key), [0, 1, 2], 3),
        ] {
            assert_eq!(number_codes(&Int64Array::from(numbers.to_vec())), (codes.to_vec(), count), "{numbers:?}");
        }
    }
}

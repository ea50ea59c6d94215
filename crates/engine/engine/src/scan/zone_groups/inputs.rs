//! Converts the values of an aggregate's argument to the numbers that are added or compared.
//!
//! For a dictionary-encoded column, this happens once per dictionary instead of once per row.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{Decimal128Type, Float64Type, UInt64Type};
use datafusion::error::Result;
use overlay_columnar::ordered::always_has_keys;

use super::groups::fill_unset;
use crate::aggregation::exact_float_sum::{ExactFloatSum, all_parts, all_tenths};
use crate::aggregation::{BoundState, StateKind, encode_as_integers};

/// The fewest bits for a count that is packed with its sum. They cover twice the usual zone size.
const COUNT_BITS_MIN: u32 = 14;

/// The inputs of one aggregate state, with one entry per value of its argument.
#[derive(Debug)]
pub(super) struct Inputs {
    /// 1 for a value and 0 for a null. `None` if there are no nulls.
    pub is_valid: Option<Vec<u8>>,
    pub numbers: Numbers,
}

/// The numbers that represent the values. That of a null has no effect on the result.
#[derive(Debug)]
pub(super) enum Numbers {
    /// For a count. Moments use no inputs.
    None,
    /// For a minimum or maximum.
    Keys { keys: Vec<i64>, identity: i64 },
    /// For a sum of small multiples of `unit`. Each has a 1 in its low `count_bits`, so that one addition also counts.
    Packed { packed: Vec<i64>, count_bits: u32, unit: i128 },
    /// For any other sum. `inexact` is `None` if it would be all zeros; see [`ExactFloatSum`].
    Wide { units: Vec<i128>, inexact: Option<Vec<f64>> },
    /// For a sum of decimals so large that it may overflow.
    Huge(Vec<i128>),
}

impl Inputs {
    pub fn new(state: &BoundState, values: &ArrayRef) -> Result<Inputs> {
        let numbers = match state.kind {
            StateKind::Count | StateKind::Moments => Numbers::None,
            StateKind::Min | StateKind::Max => {
                let identity = if state.kind == StateKind::Min { i64::MAX } else { i64::MIN };
                Numbers::Keys { keys: keys(values, identity)?, identity }
            }
            StateKind::Sum if values.data_type().is_floating() => float_addends(values),
            // The planner casts small integers to floats, and the scan skips the cast.
            StateKind::Sum if state.is_float => integer_addends(values, ExactFloatSum::from_tenths(10).units)?,
            StateKind::Sum => integer_addends(values, 1)?,
        };
        let is_valid = (values.null_count() > 0).then(|| replace_nulls(vec![1; values.len()], values, 0));
        Ok(Inputs { is_valid, numbers })
    }
}

fn float_addends(values: &ArrayRef) -> Numbers {
    let floats = values.as_primitive::<Float64Type>().values();
    let floats =
        if values.null_count() > 0 { replace_nulls(floats.to_vec(), values, 0.0).into() } else { floats.clone() };
    if let Some(tenths) = all_tenths(&floats) {
        return small_addends(tenths.collect(), values, ExactFloatSum::from_tenths(1).units);
    }
    let (units, inexact) = all_parts(&floats);
    Numbers::Wide { units, inexact }
}

fn integer_addends(values: &ArrayRef, unit: i128) -> Result<Numbers> {
    // The keys of this type are not its values.
    if let Some(unsigned) = values.as_primitive_opt::<UInt64Type>() {
        let units = unsigned.iter().map(|value| i128::from(value.unwrap_or(0)) * unit).collect();
        return Ok(Numbers::Wide { units, inexact: None });
    }
    if let Some(decimals) = values.as_primitive_opt::<Decimal128Type>().filter(|_| !always_has_keys(values.data_type()))
    {
        let units = replace_nulls(decimals.values().to_vec(), values, 0);
        // A zone has fewer than 2^32 rows.
        let is_huge = units.iter().fold(0, |bits, units| bits | units.unsigned_abs()) >> 95 != 0;
        return Ok(if is_huge { Numbers::Huge(units) } else { Numbers::Wide { units, inexact: None } });
    }
    Ok(small_addends(keys(values, 0)?, values, unit))
}

/// Returns the addends for integer multiples of `unit`, which are 0 for a null.
fn small_addends(mut numbers: Vec<i64>, values: &ArrayRef, unit: i128) -> Numbers {
    // A sum needs as many more bits than its values as the count has, and one for its sign.
    let count_bits =
        numbers.iter().fold(0, |bits, number| bits | number.unsigned_abs()).leading_zeros().saturating_sub(1) / 2;
    if count_bits < COUNT_BITS_MIN {
        return Numbers::Wide { units: numbers.into_iter().map(|n| i128::from(n) * unit).collect(), inexact: None };
    }
    numbers.iter_mut().for_each(|number| *number = (*number << count_bits) + 1);
    Numbers::Packed { packed: replace_nulls(numbers, values, 0), count_bits, unit }
}

/// Returns the keys of the values, with `null_key` in place of nulls.
fn keys(values: &ArrayRef, null_key: i64) -> Result<Vec<i64>> {
    Ok(replace_nulls(encode_as_integers(values)?.into_parts().1.into(), values, null_key))
}

/// Replaces the items at the positions where `values` is null.
fn replace_nulls<T: Copy>(mut items: Vec<T>, values: &ArrayRef, replacement: T) -> Vec<T> {
    if let Some(nulls) = values.nulls() {
        fill_unset(&mut items, nulls.inner(), replacement);
    }
    items
}

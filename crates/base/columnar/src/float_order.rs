//! Maps floats to integers that sort in the same order, and gives equal floats the same bits.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{ArrowNativeTypeOp, ArrowPrimitiveType, DataType, Float32Type, Float64Type};

use crate::vectorized::vectorized;

/// Returns an integer key that follows the total order of floats, except that -0.0 and +0.0 have the same key.
#[inline]
pub fn order_key(value: f64) -> i64 {
    // Adding 0.0 turns -0.0 into +0.0 and leaves every other value unchanged.
    let bits = (value + 0.0).to_bits() as i64;
    // For negative floats, a larger bit pattern means a smaller value, so invert all bits except the sign.
    bits ^ (((bits >> 63) as u64) >> 1) as i64
}

/// Returns the float with the given key. This is the inverse of [`order_key`].
pub fn float_from_key(key: i64) -> f64 {
    f64::from_bits((key ^ (((key >> 63) as u64) >> 1) as i64) as u64)
}

/// Removes the sign of zeros, and the sign and payload of NaNs. Returns a column of another type unchanged.
pub fn canonical_floats(column: &ArrayRef) -> ArrayRef {
    fn canonical<T: ArrowPrimitiveType>(column: &ArrayRef, nan: T::Native) -> ArrayRef {
        let floats = column.as_primitive::<T>();
        // Only NaN is unordered, and adding 0.0 changes nothing but -0.0.
        let is_nan = |value: T::Native| value.partial_cmp(&value).is_none();
        let values: &[T::Native] = floats.values();
        let changes = vectorized(
            #[inline(always)]
            move || {
                let mut changes = 0_u64;
                for value in values {
                    changes |= u64::from(is_nan(*value) | value.is_eq(T::Native::ZERO.neg_wrapping()));
                }
                changes != 0
            },
        );
        if !changes {
            return Arc::clone(column);
        }
        Arc::new(floats.unary::<_, T>(|value| if is_nan(value) { nan } else { value.add_wrapping(T::Native::ZERO) }))
    }
    match column.data_type() {
        DataType::Float32 => canonical::<Float32Type>(column, f32::NAN),
        DataType::Float64 => canonical::<Float64Type>(column, f64::NAN),
        _ => Arc::clone(column),
    }
}

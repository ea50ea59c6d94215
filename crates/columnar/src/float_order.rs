//! Maps floats to integers that sort in the same order.

/// Returns an integer key that follows the total order of floats, except that -0.0 and +0.0 have the same key.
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

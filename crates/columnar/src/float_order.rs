//! Floats as integers that sort alike.

/// A float's place in the total order of floats, as an integer; both zeros have the same.
pub fn order_key(value: f64) -> i64 {
    // Adding 0.0 changes nothing but -0.0, to 0.0.
    let bits = (value + 0.0).to_bits() as i64;
    // Among negative floats more bits mean less, so theirs are turned around.
    bits ^ (((bits >> 63) as u64) >> 1) as i64
}

/// The float of this place: the inverse of [`order_key`].
pub fn float_of_key(key: i64) -> f64 {
    f64::from_bits((key ^ (((key >> 63) as u64) >> 1) as i64) as u64)
}

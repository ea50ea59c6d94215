//! Converts temperatures to °C and pressures to hPa. The factors are from NIST Special Publication 811.

/// Returns `value` in the unit of a column, or `None` if `from` is not a unit of the same quantity.
pub fn convert(value: f64, from: &str, to: &str) -> Option<f64> {
    let converted = match (from, to) {
        ("C", "C") | ("hPa", "MILLIBAR") => value,
        ("F", "C") => (value - 32.0) / 1.8,
        ("K", "C") => value - 273.15,
        // Air on the ground has from 300 to 1,100 hPa, so the two cannot be confused.
        ("Pa or hPa", "MILLIBAR") if value < 10_000.0 => value,
        ("Pa" | "Pa or hPa", "MILLIBAR") => value / 100.0,
        ("kPa", "MILLIBAR") => value * 10.0,
        ("mmHg", "MILLIBAR") => value * 1.333_224,
        ("inHg", "MILLIBAR") => value * 33.863_89,
        _ => return None,
    };
    // Otherwise 71.6 °F would be 21.999999999999996 °C.
    Some((converted * 1e4).round() / 1e4)
}

//! Parses decimal numbers.
//!
//! [`parse_number`] parses a complete field. [`parse_short_decimal`] parses the common short format at the start of a
//! longer input, eight bytes at a time.
//!
//! Invariant: both return the same bits as `str::parse`, except that -0 becomes 0. An integer below 2^53 and a power of
//! ten up to 10^15 are both exact in an `f64`, so their quotient is rounded only once. A test verifies this.
//!
//! -0 and 0 compare equal, but they sort, group and print differently. Adding 0 turns -0 into 0 and leaves all other
//! numbers unchanged.

use overlay_storage::sources::Reason;

const POWERS_OF_TEN: [f64; 16] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

/// Parses a decimal number. Fails with `BadNumber` if it is malformed, or `NotFinite` if it is infinite or NaN.
///
/// Plain decimals of up to 15 digits are parsed directly, and all other formats by the standard library.
pub(crate) fn parse_number(text: &[u8]) -> Result<f64, Reason> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > 16 {
        return parse_with_std(text);
    }
    let mut mantissa = 0u64;
    let mut point = None;
    for (index, &byte) in digits.iter().enumerate() {
        match byte {
            b'0'..=b'9' => mantissa = mantissa * 10 + u64::from(byte - b'0'),
            b'.' if point.is_none() && index > 0 => point = Some(index),
            _ => return parse_with_std(text),
        }
    }
    let decimals = point.map_or(0, |point| digits.len() - 1 - point);
    if mantissa >= 1 << 53 || (point.is_some() && decimals == 0) {
        return parse_with_std(text);
    }
    let value = mantissa as f64 / POWERS_OF_TEN[decimals];
    Ok(if negative { -value + 0.0 } else { value })
}

/// Parses a number in any format and checks that it has no fractional part.
pub(crate) fn parse_integer(text: &[u8]) -> Result<f64, Reason> {
    let value = parse_number(text)?;
    if value.fract() == 0.0 { Ok(value) } else { Err(Reason::BadNumber) }
}

/// Parses the remaining float formats that Rust accepts: exponents, a leading plus, many digits, infinities and NaN.
#[cold]
fn parse_with_std(text: &[u8]) -> Result<f64, Reason> {
    let value: f64 = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(Reason::BadNumber)?;
    if value.is_finite() { Ok(value + 0.0) } else { Err(Reason::NotFinite) }
}

/// A decimal of at most seven bytes, as parsed by [`parse_short_decimal`].
#[derive(Clone, Copy)]
pub(crate) struct ShortDecimal {
    negative: bool,
    mantissa: u32,
    decimals: u32,
}

impl ShortDecimal {
    pub(crate) fn value(self) -> f64 {
        let value = f64::from(self.mantissa) / POWERS_OF_TEN[self.decimals as usize];
        if self.negative { -value + 0.0 } else { value }
    }

    /// Returns the value if it was written without a decimal point.
    pub(crate) fn as_integer(self) -> Option<i32> {
        // At most seven digits, so the cast cannot overflow.
        let value = self.mantissa as i32;
        (self.decimals == 0).then_some(if self.negative { -value } else { value })
    }
}

/// Returns a word with `byte` in every position.
const fn splat(byte: u8) -> u64 {
    u64::from_ne_bytes([byte; 8])
}

/// Searches `word` for `byte`. In the result, the lowest set bit is the top bit of the first matching byte, and higher
/// bits are meaningless. Returns 0 if no byte matches.
///
/// The XOR turns matching bytes into zeros, and the standard zero-byte test then finds the first one. Subtracting 1
/// from each byte changes the top bit from clear to set only in a zero byte. The borrow may corrupt the bytes after it.
fn find_byte(word: u64, byte: u8) -> u64 {
    let zeroed = word ^ splat(byte);
    zeroed.wrapping_sub(splat(1)) & !zeroed & splat(0x80)
}

/// Parses the decimal at the start of `text`, which must be terminated by a quote within eight bytes. Also returns the
/// input from that quote on. Returns `None` for any other format; use [`parse_number`] in that case.
///
/// This uses SWAR (SIMD within a register) on one little-endian word. The point is removed by shifting the following
/// bytes down. The digits are then shifted up, so that the last is in the highest byte and zeros precede the first.
/// Finally, groups of two, four and eight digits are summed with one multiplication per step.
#[inline]
pub(crate) fn parse_short_decimal(text: &[u8]) -> Option<(ShortDecimal, &[u8])> {
    let mut word = u64::from_le_bytes(*text.first_chunk()?);
    let quote = find_byte(word, b'"');
    if quote == 0 {
        return None;
    }
    let length = quote.trailing_zeros() / 8;
    let negative = word as u8 == b'-';
    // Treat a leading minus as the digit 0.
    word ^= u64::from(negative) * u64::from(b'-' ^ b'0');
    word &= bytes_below(length);
    let point = find_byte(word, b'.');
    let mut digits = length;
    let mut decimals = 0;
    if point != 0 {
        let point_index = point.trailing_zeros() / 8;
        let before = word & bytes_below(point_index);
        word = before | (word >> 8 & !bytes_below(point_index));
        digits -= 1;
        decimals = digits - point_index;
        // A point needs a digit on either side.
        if decimals == 0 || point_index == u32::from(negative) {
            return None;
        }
    }
    if digits == u32::from(negative) {
        return None;
    }
    let values = (word ^ (splat(b'0') & bytes_below(digits))) << (64 - 8 * digits);
    // A byte above 9 was not a digit: either its top bit is already set, or adding 0x76 sets it.
    if (values | values.wrapping_add(splat(0x76)) & splat(0x80)) & splat(0x80) != 0 {
        return None;
    }
    let pairs = values.wrapping_mul(1 + (10 << 8)) >> 8 & 0x00ff_00ff_00ff_00ff;
    let fours = pairs.wrapping_mul(1 + (100 << 16)) >> 16 & 0x0000_ffff_0000_ffff;
    let mantissa = (fours.wrapping_mul(1 + (10_000 << 32)) >> 32) as u32;
    Some((ShortDecimal { negative, mantissa, decimals }, &text[length as usize..]))
}

/// Returns a mask of the lowest `count` bytes. `count` must be less than 8.
fn bytes_below(count: u32) -> u64 {
    (1 << (8 * count)) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seed() -> u64 {
        std::env::var("OVERLAY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(20_200_810)
    }

    #[test]
    fn number_matches_std_parse() {
        let mut random = fastrand::Rng::with_seed(seed());
        for case in 0..200_000 {
            let mut text = String::new();
            if random.bool() {
                text.push('-');
            }
            for _ in 0..random.usize(0..18) {
                text.push(if random.u8(0..12) == 0 { '.' } else { random.digit(10) });
            }
            let expected = text.parse::<f64>().map(|value| (value + 0.0).to_bits()).map_err(|_| Reason::BadNumber);
            assert_eq!(
                parse_number(text.as_bytes()).map(f64::to_bits),
                expected,
                "seed {}, case {case}: {text}",
                seed()
            );
        }
    }

    /// Returns whether [`parse_short_decimal`] accepts `text`. If so, asserts that it agrees with [`parse_number`] and
    /// [`parse_integer`] and stops at the first quote.
    fn check_short(text: &[u8], context: &str) -> bool {
        let context = format!("{context}: {:?}", String::from_utf8_lossy(text));
        let Some((decimal, rest)) = parse_short_decimal(text) else { return false };
        let length = text.iter().position(|&byte| byte == b'"').expect(&context);
        assert_eq!(rest, &text[length..], "{context}");
        let field = &text[..length];
        assert_eq!(Ok(decimal.value().to_bits()), parse_number(field).map(f64::to_bits), "{context}");
        if let Some(value) = decimal.as_integer() {
            assert_eq!(Ok(f64::from(value)), parse_integer(field), "{context}");
        }
        true
    }

    #[test]
    fn short_decimal_agrees_with_number() {
        let mut random = fastrand::Rng::with_seed(seed());
        let alphabet = b"0123456789012345678901234567890123456789....---\"\"\"\"\"\" +e,/:\0\x01\x80\xb0\xff";
        let mut accepted = 0;
        for case in 0..400_000 {
            let text: Vec<u8> = (0..random.usize(0..14)).map(|_| *random.choice(alphabet).unwrap()).collect();
            accepted += usize::from(check_short(&text, &format!("seed {}, case {case}", seed())));
        }
        assert!(accepted > 10_000, "only {accepted} inputs were in the short format");
    }

    #[test]
    fn short_decimal_accepts_only_common_formats() {
        for text in
            ["0", "62", "17.3", "-999", "-999.0", "-0.0", "-0", "5643.8", "1234567", "-123456", "00.10", "1.23456"]
        {
            for rest in ["\",\"UG/M3\"", "\",\"17.3\",\"", "\"\"\"\"\"\"\"\""] {
                assert!(check_short(format!("{text}{rest}").as_bytes(), "common"), "{text}{rest}");
            }
        }
        for text in
            ["", "-", ".", "-.", ".5", "-.5", "5.", "-5.", "1.2.3", "1-2", "--1", "+1", "1e3", "12345678", "1 ", " 1"]
        {
            assert!(parse_short_decimal(format!("{text}\",\"17.3\",\"").as_bytes()).is_none(), "{text}");
        }
        // An input without a quote, and one shorter than eight bytes.
        assert!(parse_short_decimal(b"12345678").is_none() && parse_short_decimal(b"12\"").is_none());
    }
}

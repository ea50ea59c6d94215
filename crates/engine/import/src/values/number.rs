//! Parses numbers without losing digits. Arrow's decimal parser is not used, because it truncates.

use std::borrow::Cow;

use super::Classes;

/// Every decimal number with this many significant digits survives conversion to `DOUBLE`.
const DOUBLE_DIGITS: usize = 15;

/// A signed number with at least this many digits, such as `+14155550100`, is taken for a telephone number.
const TELEPHONE_DIGITS_MIN: usize = 8;

/// The syntax of a number.
struct Parts<'a> {
    is_negative: bool,
    whole: &'a [u8],
    separator: Option<u8>,
    fraction: &'a [u8],
    exponent: Option<i32>,
}

fn split(text: &str) -> Option<Parts<'_>> {
    fn digits(bytes: &[u8]) -> (&[u8], &[u8]) {
        bytes.split_at(bytes.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(bytes.len()))
    }
    let (whole, rest) = digits(text.strip_prefix(['-', '+']).unwrap_or(text).as_bytes());
    let separator = rest.first().copied().filter(|byte| matches!(byte, b'.' | b','));
    let (fraction, rest) = if separator.is_some() { digits(&rest[1..]) } else { (&[][..], rest) };
    let exponent = match rest {
        [] => None,
        [b'e' | b'E', exponent @ ..] => Some(str::from_utf8(exponent).ok()?.parse().ok()?),
        _ => return None,
    };
    let parts = Parts { is_negative: text.starts_with('-'), whole, separator, fraction, exponent };
    (whole.len() + fraction.len() > 0).then_some(parts)
}

/// Returns the class of a number, or `None` if the text is not one.
pub fn classify(text: &str) -> Option<Classes> {
    let Some(Parts { whole, separator, fraction, exponent, .. }) = split(text) else {
        return is_infinity(text).then_some(Classes::FLOAT);
    };
    let may_overflow = exponent.is_some() || text.len() > 300;
    Some(match separator {
        _ if whole.len() > 1 && whole[0] == b'0' => Classes::CODE,
        _ if may_overflow && parse_double(&text.replace(',', ".")).is_none() => Classes::CODE,
        Some(b'.') => Classes::DECIMAL_POINT,
        Some(_) if fraction.len() == 3 && whole.len() <= 3 && whole != b"0" => Classes::AMBIGUOUS_COMMA,
        Some(_) => Classes::DECIMAL_COMMA,
        None if exponent.is_some() => Classes::FLOAT,
        None if text.starts_with('+') && whole.len() >= TELEPHONE_DIGITS_MIN => Classes::CODE,
        None if whole.len() <= DOUBLE_DIGITS => Classes::INTEGER,
        None if text.parse::<i64>().is_err() => Classes::CODE,
        None if parse_double(text).is_none() => Classes::LONG_INTEGER,
        None => Classes::INTEGER,
    })
}

fn is_infinity(text: &str) -> bool {
    let word = text.strip_prefix(['-', '+']).unwrap_or(text);
    word.eq_ignore_ascii_case("inf") || word.eq_ignore_ascii_case("infinity")
}

/// Rewrites a number with a decimal comma. A point would separate thousands, so it makes the result invalid.
pub fn with_decimal_point(text: &str, has_decimal_comma: bool) -> Cow<'_, str> {
    if has_decimal_comma { text.replace('.', "_").replace(',', ".").into() } else { text.into() }
}

/// Returns the nearest `DOUBLE`, or `None` if the number is out of range or is an integer that would change.
pub fn parse_double(text: &str) -> Option<f64> {
    let value: f64 = text.parse().ok()?;
    let is_changed = match value.abs() {
        f64::INFINITY => !is_infinity(text),
        0.0 => split(text).is_some_and(|parts| parts.whole.iter().chain(parts.fraction).any(|digit| *digit != b'0')),
        1e15.. => text.parse::<i128>().is_ok_and(|integer| integer != value as i128),
        _ => false,
    };
    (!is_changed).then_some(value)
}

/// Returns the nearest `REAL`, with the same exceptions as [`parse_double`].
pub fn parse_real(text: &str) -> Option<f32> {
    let wide = parse_double(text)?;
    let value = text.parse::<f32>().ok()?;
    let is_out_of_range = value.is_infinite() != wide.is_infinite() || (value == 0.0) != (wide == 0.0);
    let is_changed = text.parse::<i128>().is_ok_and(|integer| integer != value as i128);
    (!is_out_of_range && !is_changed).then_some(value)
}

/// Returns the number times 10 to the power of `scale`, or `None` unless that is an integer.
pub fn parse_scaled(text: &str, scale: i32) -> Option<i128> {
    if scale == 0
        && let Ok(integer) = text.parse::<i64>()
    {
        return Some(integer.into());
    }
    let parts = split(text).filter(|parts| parts.separator != Some(b','))?;
    let digits = || parts.whole.iter().chain(parts.fraction);
    let zeros = digits().rev().take_while(|digit| **digit == b'0').count();
    let mut significant = digits().take(parts.whole.len() + parts.fraction.len() - zeros);
    let mantissa = significant.try_fold(0i128, |sum, digit| sum.checked_mul(10)?.checked_add((digit - b'0').into()))?;
    if mantissa == 0 {
        return Some(0);
    }
    let power = i64::from(scale) + i64::from(parts.exponent.unwrap_or(0)) + zeros as i64 - parts.fraction.len() as i64;
    let magnitude = mantissa.checked_mul(10i128.checked_pow(u32::try_from(power).ok()?)?)?;
    Some(if parts.is_negative { -magnitude } else { magnitude })
}

/// Returns whether a decimal without an exponent has the same digits after conversion to `DOUBLE` and back.
pub fn survives_as_double(text: &str) -> bool {
    let trimmed = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text };
    trimmed.len() <= DOUBLE_DIGITS || parse_double(text).is_some_and(|value| value.to_string() == trimmed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scaling_never_rounds() {
        for (text, scale, expected) in [
            ("12.50", 1, Some(125)),
            ("12.55", 1, None),
            ("-1.2e3", 0, Some(-1200)),
            ("1200e-2", 0, Some(12)),
            ("1201e-2", 0, None),
            ("0.000e999", 0, Some(0)),
            ("1e39", 0, None),
            (".5", 2, Some(50)),
            ("1,5", 1, None),
            (".", 0, None),
        ] {
            assert_eq!(parse_scaled(text, scale), expected, "{text}");
        }
    }

    #[test]
    fn floats_keep_integers_and_magnitudes() {
        assert_eq!(parse_double("9007199254740992"), Some(9_007_199_254_740_992.0));
        assert_eq!(["9007199254740993", "1e999", "1e-999"].map(parse_double), [None; 3]);
        assert_eq!(["16777217", "1e39", "1e-60", "0.1"].map(parse_real), [None, None, None, Some(0.1)]);
    }
}

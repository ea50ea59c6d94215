//! Durations in arguments and messages.

use crate::plural::plural;

/// The error of [`parse_duration`].
#[derive(Debug, thiserror::Error)]
#[error("expected a whole number followed by s, m, h or d")]
pub struct InvalidDuration;

/// Parses a duration such as `15m` into seconds.
///
/// # Errors
/// Fails unless the text is a whole number and a unit, and the seconds fit in 32 bits.
pub fn parse_duration(text: &str) -> Result<u32, InvalidDuration> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let units = [("s", 1), ("m", 60), ("min", 60), ("h", 3600), ("d", 86_400)];
    let unit_s = units.into_iter().find_map(|(name, seconds)| (name == unit).then_some(seconds));
    let seconds = number.parse::<u32>().ok().zip(unit_s).and_then(|(number, unit_s)| number.checked_mul(unit_s));
    seconds.ok_or(InvalidDuration)
}

/// Formats a duration, as in `2 h 5 min`.
pub fn format_duration(seconds: u64) -> String {
    let hours = seconds / 3600;
    let minutes = seconds / 60 % 60;
    match (hours, minutes) {
        (0, 0) => format!("{seconds} s"),
        (0, _) => format!("{minutes} min"),
        (48.., _) => plural(hours / 24, "day"),
        (_, 0) => format!("{hours} h"),
        _ => format!("{hours} h {minutes} min"),
    }
}

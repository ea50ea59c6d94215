//! The wording that several reports share.

use overlay_air_rules::month::Month;
use overlay_air_rules::names::unit_symbol;

/// Returns the usual spelling of a unit of the views.
pub fn unit_label(unit: &str) -> &str {
    if unit.is_empty() { "(unit unknown)" } else { unit_symbol(unit) }
}

/// Shortens a time in RFC 3339, in UTC, to its date and minute. An empty one is no limit.
pub fn minute(time: &str) -> String {
    if time.is_empty() {
        return "no limit".to_owned();
    }
    time.get(..16).unwrap_or(time).replace('T', " ")
}

/// Returns the name of a month with its year.
pub(super) fn month_label(month: Month) -> String {
    let (year, _, _) = month.first().ymd();
    format!("{} {year}", month.name())
}

/// Formats a completeness in percent. It is rounded down, because a gap must not look smaller than it is.
pub(super) fn percentage(completeness: f64) -> String {
    if completeness > 0.0 && completeness < 1.0 { "<1%".to_owned() } else { format!("{}%", completeness.floor()) }
}

/// Joins names with commas and a final "and".
pub(super) fn list(names: &[&str]) -> String {
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_never_looks_smaller_than_it_is() {
        assert_eq!([0.0, 0.8, 1.0, 74.9].map(percentage), ["0%", "<1%", "1%", "74%"]);
    }
}

//! The wording that several reports share.

use overlay_air_rules::names::unit_symbol;

/// The caveat of a report that may lack the latest writes.
pub(super) const STALE_NOTICE: &str =
    "The server could not confirm that it has the latest readings, so some may be missing.";

/// The caveat of a report that is not limited to the public list.
pub(super) const INTERNAL_NOTICE: &str =
    "This report is not meant for the public, because it includes sites that are not published.";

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

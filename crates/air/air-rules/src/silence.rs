//! The three meanings of "silent". They differ because a mistake has a different cost for each reader.
//!
//! | Reader | A site is silent after | Reason |
//! |---|---|---|
//! | The present index and the public page | 2 to 4 hours, when its reading is *stale* | Old air must not pass for the present. |
//! | Health | [`is_overdue`] | A false report causes a needless site visit. |
//! | The alert `--silent` | the operator's period; see also [`WRONG_CLOCK_S`] | The operator knows the network. |

use crate::{DAY_S, HOUR_S};

/// The hours after which an agency's reading is stale. An hour is dated by its start, is published up to two hours after
/// its end, and is replaced an hour later. No reading is fresh for longer.
pub const AGENCY_STALE_HOURS: u32 = 4;
/// The hours after which a reading is stale if its sensor reports at most hourly. It can miss one report.
pub const HOURLY_SENSOR_STALE_HOURS: u32 = 3;
/// The hours after which a reading is stale if its sensor reports more often.
pub const SENSOR_STALE_HOURS: u32 = 2;

/// The age at which the console takes a reading for stale if the present index does not cover it, such as a raw one.
pub const UNRATED_READING_STALE_S: i64 = HOUR_S / 2;
/// The age in seconds at which an hourly mean without an index is stale. It is dated by its start and published late.
pub const UNRATED_HOUR_STALE_S: i64 = HOURLY_SENSOR_STALE_HOURS as i64 * HOUR_S;
/// The age in seconds at which a daily value without an index is stale.
pub const UNRATED_DAY_STALE_S: i64 = 3 * DAY_S;

/// The alert also fires for a reading that is further in the future than this, because it would hide any silence.
pub const WRONG_CLOCK_S: i64 = DAY_S;

/// Silence must outlast a restart of a router, and the two hours by which agencies publish late.
const SILENT_HOURS: i64 = 4;
/// A site that reports less often than hourly must also have missed this many readings.
const SILENT_INTERVALS: i64 = 4;

/// Returns whether health lists a sensor that reports every `interval_s`, and has sent nothing for `silence_s`.
pub fn is_overdue(silence_s: i64, interval_s: i64) -> bool {
    silence_s > SILENT_HOURS * HOUR_S && silence_s > SILENT_INTERVALS * interval_s
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sensor_is_overdue_after_four_hours_and_four_intervals() {
        assert!(!is_overdue(4 * HOUR_S, 120));
        assert!(is_overdue(4 * HOUR_S + 1, 120));
        assert!(!is_overdue(4 * DAY_S, DAY_S));
        assert!(is_overdue(4 * DAY_S + 1, DAY_S));
    }
}

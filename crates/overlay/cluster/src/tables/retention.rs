//! The retention period of a table, and the progress of its expiry.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The longest unexplained advance of the clock that does not pause expiry: an outage over a weekend.
const TOLERANCE_MAX: Duration = Duration::from_secs(72 * 3600);

/// The progress of a table's expiry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Expiry {
    /// The confirmed time of the last pass, or 0 if there was none.
    pub unix_ms: u64,
    pub is_paused: bool,
}

/// How long rows are kept, in hours. Written as `90d` or `36h`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Retention(NonZeroU32);

impl Retention {
    /// Returns the period, or `None` for 0.
    pub fn from_hours(hours: u32) -> Option<Retention> {
        NonZeroU32::new(hours).map(Retention)
    }

    /// Returns the length of the period.
    pub fn hours(self) -> u32 {
        self.0.get()
    }

    /// Returns the start of the period that ends at `unix_ms`, in Unix seconds.
    pub fn limit_s(self, unix_ms: u64) -> i64 {
        (unix_ms / 1000).cast_signed() - i64::from(self.hours()) * 3600
    }

    /// Returns how far the clock may advance beyond the time that is known to have elapsed.
    pub fn tolerance(self) -> Duration {
        TOLERANCE_MAX.min(Duration::from_secs(u64::from(self.hours()) * 3600) / 2)
    }
}

impl FromStr for Retention {
    type Err = String;

    fn from_str(text: &str) -> Result<Retention, String> {
        // There is no `m`: mistaking minutes for months would delete a table.
        let in_unit = |unit: char, hours: u32| text.strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(hours);
        in_unit('d', 24).or_else(|| in_unit('h', 1)).and_then(Retention::from_hours).ok_or_else(|| {
            format!("invalid retention period {text:?}; expected days or hours above 0, such as 90d or 36h")
        })
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.hours() {
            hours if hours.is_multiple_of(24) => write!(f, "{}d", hours / 24),
            hours => write!(f, "{hours}h"),
        }
    }
}

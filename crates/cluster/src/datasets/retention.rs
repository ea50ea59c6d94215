//! The retention period of a dataset, and the rule by which its partitions expire.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use overlay_core::TableSchema;
use serde::{Deserialize, Serialize};

use super::entry::{DatasetEntry, DatasetPartition, DatasetVersion};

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

    /// Returns whether the statistics prove that every row of the partition is older than the period.
    pub fn has_expired(self, partition: &DatasetPartition, schema: &TableSchema, unix_ms: u64) -> bool {
        partition.newest_unix_s(schema).is_some_and(|newest| newest < self.limit_s(unix_ms))
    }
}

impl DatasetEntry {
    /// Returns whether any version has a partition that is older than the retention period.
    pub fn has_expired_partitions(&self, unix_ms: u64) -> bool {
        let Some(retention) = self.retention else { return false };
        self.versions.iter().any(|DatasetVersion { schema, partitions, .. }| {
            partitions.iter().any(|partition| retention.has_expired(partition, schema, unix_ms))
        })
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

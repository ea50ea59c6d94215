//! Limits one device's use of shared resources: the columns of a table, the catalog and the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_core::table::COLUMNS_MAX;
use serde::{Deserialize, Serialize};

/// The number of columns that a device may add, besides the standard ones. A weather station has about 40 fields.
pub const OWN_COLUMNS_MAX: usize = 64;
/// The width up to which a table takes such columns. The rest is left for mappings and the operator.
pub const TABLE_COLUMNS_MAX: usize = COLUMNS_MAX / 4 * 3;
pub const NAME_BYTES_MAX: usize = 128;
/// The number of time ranges, usually months, that a device may write further than [`RECENT_DAYS`] from the present.
pub const OLD_PARTITIONS_MAX: usize = 36;
pub const RECENT_DAYS: u64 = 31;
/// The bytes that a device may write at once, as after an outage.
pub const BURST_BYTES: u64 = 64 << 20;
/// The bytes that it may write in a day: about two readings a second from a sensor, and 30 from a gateway.
pub const SENSOR_DAILY_BYTES: u64 = 32 << 20;
pub const GATEWAY_DAILY_BYTES: u64 = 512 << 20;
/// The part of the burst that one site of a gateway may take, so that it cannot silence the others. It returns at the
/// rate of a sensor.
const SITE_BURST_BYTES: u64 = BURST_BYTES / 2;
/// The number of sites whose bytes are counted at a time. Others count only for their gateway.
const SITES_MAX: usize = 256;
/// The size with which a row counts besides its values. It keeps a device below a table's limit on series in an hour.
pub const ROW_OVERHEAD_BYTES: u64 = 128;

/// The limit that a reading would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Excess {
    #[error(
        "a device may add {OWN_COLUMNS_MAX} columns, with names of up to {NAME_BYTES_MAX} bytes, until its table has \
         {TABLE_COLUMNS_MAX}; send the same tags and fields in every reading"
    )]
    Columns,
    #[error(
        "a device may write {OLD_PARTITIONS_MAX} partitions (usually months) that are over {RECENT_DAYS} days from now; \
         check its clock, and import history from files"
    )]
    Partitions,
    #[error(
        "the device may write {daily_mebibytes} MiB a day; send fewer or shorter readings, and import history from files"
    )]
    Bytes { daily_mebibytes: u64 },
}

/// The columns and the partitions that a device has taken. They are never released.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// The name of each column, and whether it is a tag.
    columns: BTreeSet<(String, bool)>,
    /// The start of each time range, in Unix seconds.
    partitions: BTreeSet<i64>,
}

/// The resources that one row requires.
#[derive(Debug, Default)]
pub struct Cost<'a> {
    /// The columns that the table lacks, as in [`Claims`], and the number that it has.
    pub new_columns: Vec<(&'a str, bool)>,
    pub table_columns: usize,
    /// The start of its time range, unless it is recent.
    pub old_partition: Option<i64>,
    pub bytes: u64,
    /// The site, if it shares the budget with others.
    pub site: Option<&'a str>,
}

/// The account of one device. Its bytes are a leaky bucket.
#[derive(Debug, Default)]
pub struct Budget {
    pub claims: Claims,
    used_bytes: u64,
    site_bytes: BTreeMap<String, u64>,
    daily_bytes: u64,
    uptime_s: u64,
}

impl Budget {
    /// Drains the bucket for the time since the last call, at the rate of `daily_bytes`.
    pub fn advance(&mut self, uptime: Duration, daily_bytes: u64) {
        let elapsed_s = uptime.as_secs().saturating_sub(self.uptime_s);
        self.drain(elapsed_s * daily_bytes / 86_400, elapsed_s * SENSOR_DAILY_BYTES / 86_400);
        self.uptime_s = uptime.as_secs();
        self.daily_bytes = daily_bytes;
    }

    /// Charges a row.
    ///
    /// # Errors
    /// Returns the limit that it would exceed, and charges nothing.
    pub fn charge(&mut self, cost: &Cost) -> Result<(), Excess> {
        let Claims { columns, partitions } = &mut self.claims;
        let mut added = BTreeSet::new();
        for (name, is_tag) in &cost.new_columns {
            if name.len() > NAME_BYTES_MAX || cost.table_columns >= TABLE_COLUMNS_MAX {
                return Err(Excess::Columns);
            }
            added.insert(((*name).to_owned(), *is_tag));
        }
        if columns.len() + added.difference(columns).count() > OWN_COLUMNS_MAX {
            return Err(Excess::Columns);
        }
        if partitions.len() >= OLD_PARTITIONS_MAX && cost.old_partition.is_some_and(|it| !partitions.contains(&it)) {
            return Err(Excess::Partitions);
        }
        if self.used_bytes + cost.bytes > BURST_BYTES {
            return Err(Excess::Bytes { daily_mebibytes: self.daily_bytes >> 20 });
        }
        if let Some(site) = cost.site
            && (self.site_bytes.len() < SITES_MAX || self.site_bytes.contains_key(site))
        {
            let used_bytes = self.site_bytes.entry(site.to_owned()).or_default();
            if *used_bytes + cost.bytes > SITE_BURST_BYTES {
                return Err(Excess::Bytes { daily_mebibytes: SENSOR_DAILY_BYTES >> 20 });
            }
            *used_bytes += cost.bytes;
        }
        columns.extend(added);
        partitions.extend(cost.old_partition);
        self.used_bytes += cost.bytes;
        Ok(())
    }

    /// Gives back the bytes of a write that has failed, to every site.
    pub fn refund(&mut self, bytes: u64) {
        self.drain(bytes, bytes);
    }

    fn drain(&mut self, bytes: u64, bytes_per_site: u64) {
        self.used_bytes = self.used_bytes.saturating_sub(bytes);
        self.site_bytes.retain(|_, used_bytes| {
            *used_bytes = used_bytes.saturating_sub(bytes_per_site);
            *used_bytes > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(name: &str, table_columns: usize) -> Cost<'_> {
        Cost { new_columns: vec![(name, false)], table_columns, ..Cost::default() }
    }

    #[test]
    fn limits_columns() {
        let mut budget = Budget::default();
        assert_eq!(budget.charge(&column("a", TABLE_COLUMNS_MAX)), Err(Excess::Columns));
        assert_eq!(budget.charge(&column(&"a".repeat(NAME_BYTES_MAX + 1), 0)), Err(Excess::Columns));
        for number in (0..OWN_COLUMNS_MAX).chain([0]) {
            budget.charge(&column(&format!("{number:NAME_BYTES_MAX$}"), TABLE_COLUMNS_MAX - 1)).unwrap();
        }
        assert_eq!(budget.charge(&column("a", 0)), Err(Excess::Columns));
        budget.charge(&Cost::default()).unwrap();
    }

    #[test]
    fn one_site_leaves_bytes_for_the_others() {
        let mut budget = Budget::default();
        budget.charge(&Cost { bytes: SITE_BURST_BYTES, site: Some("0"), ..Cost::default() }).unwrap();
        for number in 0..=SITES_MAX {
            let site = number.to_string();
            let cost = Cost { bytes: 1, site: Some(site.as_str()), ..Cost::default() };
            assert_eq!(budget.charge(&cost).is_ok(), number > 0);
        }
        assert_eq!(budget.site_bytes.len(), SITES_MAX);
        budget.advance(Duration::from_secs(86_400), GATEWAY_DAILY_BYTES);
        assert!(budget.site_bytes.is_empty());
    }

    #[test]
    fn bytes_return_at_the_daily_rate() {
        for daily_bytes in [SENSOR_DAILY_BYTES, GATEWAY_DAILY_BYTES] {
            let mut budget = Budget::default();
            for (hours, bytes) in [(1000, BURST_BYTES), (1001, daily_bytes / 24)] {
                budget.advance(Duration::from_secs(hours * 3600), daily_bytes);
                budget.charge(&Cost { bytes, ..Cost::default() }).unwrap();
                assert!(budget.charge(&Cost { bytes: 1, ..Cost::default() }).is_err());
            }
        }
    }
}

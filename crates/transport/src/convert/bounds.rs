//! What numbers of a neighbour can be. They are added up, counted with and held against each other, so those that are
//! beyond what there is are refused with their message: it is damaged, or its sender is.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::partition_id::DAY_BYTES_MAX;

use crate::grpc_status::malformed;

/// Rows or bytes of a scan: more than every day of the calendar has at its largest, and still many of them add up.
const SCAN_MAX: u64 = 1 << 53;
/// Bytes of columns of a zone, with room: a row takes less than that many times the least that it has in CSV.
const ZONE_BYTES_MAX: u64 = DAY_BYTES_MAX * 100;
/// What a scan takes of a node's cores: a thousand of them for a day.
const CORE_TIME_MAX: Duration = Duration::from_secs(1_000 * 86_400);
/// Columns of a scan; a table has 13.
const COLUMNS_MAX: u64 = 256;
/// Cores of a node. How many queries run goes by them.
const CORES_MAX: u32 = 1 << 16;

/// Rows and bytes of one partition have the bounds of a day, so that sums over all of them cannot overflow.
pub fn within_a_day(number: u64, what: &str) -> Result<u64, Failure> {
    within(number, DAY_BYTES_MAX, "a partition", what)
}

/// Bytes of a zone in memory.
pub fn of_a_zone(number: u64, what: &str) -> Result<u64, Failure> {
    within(number, ZONE_BYTES_MAX, "a zone", what)
}

/// What one node did for one scan.
pub fn of_a_scan(number: u64, what: &str) -> Result<u64, Failure> {
    within(number, SCAN_MAX, "a scan", what)
}

/// Cores that a node says it has.
pub fn cores(number: u32) -> Result<u32, Failure> {
    within(number.into(), CORES_MAX.into(), "a node", "cores").map(|_| number)
}

/// Time that a scan took of a node's cores.
pub fn core_time(time: Duration) -> Result<Duration, Failure> {
    within(time.as_secs(), CORE_TIME_MAX.as_secs(), "a scan", "seconds of a node's cores").map(|_| time)
}

/// Columns that a scan asks for: each is copied, as often as it is named.
pub fn columns(count: usize) -> Result<(), Failure> {
    within(count as u64, COLUMNS_MAX, "a scan", "columns").map(drop)
}

/// Whether nothing is named more than once.
pub fn each_once<T: Ord + Display>(named: impl IntoIterator<Item = T>, what: &str) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    for one in named {
        if let Some(twice) = seen.replace(one) {
            return Err(malformed(format!("{what} {twice} is named twice")));
        }
    }
    Ok(())
}

fn within(number: u64, max: u64, whose: &str, what: &str) -> Result<u64, Failure> {
    if number > max {
        return Err(malformed(format!("{whose} cannot have {number} {what}; it has {max} at the most")));
    }
    Ok(number)
}

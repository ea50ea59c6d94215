//! Range checks for numbers received from neighbors.
//!
//! These numbers are summed, multiplied and compared. A message with an impossible value is rejected, because either
//! the message is corrupt or its sender is faulty.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use overlay_core::api::failure::Failure;
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::table::COLUMNS_MAX;

use crate::grpc_status::malformed;

/// The maximum row or byte count of a scan. It is more than a table can hold, even with a partition of the maximum size
/// for every date, and small enough that many such counts can be summed without overflow.
const SCAN_SIZE_MAX: u64 = 1 << 53;
/// The maximum size of a zone's columns in bytes. A row in memory is less than 100 times the size of the shortest CSV
/// row.
const ZONE_BYTES_MAX: u64 = DAY_BYTES_MAX * 100;
/// The maximum CPU time of a scan: a thousand cores for one day.
const CPU_TIME_MAX: Duration = Duration::from_secs(1_000 * 86_400);

/// The maximum number of cores of a node. The query concurrency is derived from this count.
const CORES_MAX: u32 = 1 << 16;

/// Checks a partition's row or byte count, so that sums over all partitions cannot overflow.
pub fn check_partition_size(number: u64, quantity: &str) -> Result<u64, Failure> {
    check_max(number, DAY_BYTES_MAX, "a partition", quantity)
}

/// Checks a zone's size in memory.
pub fn check_zone_size(number: u64, quantity: &str) -> Result<u64, Failure> {
    check_max(number, ZONE_BYTES_MAX, "a zone", quantity)
}

/// Checks a row or byte count that a node reports for one scan.
pub fn check_scan_size(number: u64, quantity: &str) -> Result<u64, Failure> {
    check_max(number, SCAN_SIZE_MAX, "a scan", quantity)
}

/// Checks the core count that a node reports.
pub fn check_cores(number: u32) -> Result<u32, Failure> {
    check_max(number.into(), CORES_MAX.into(), "a node", "cores").map(|_| number)
}

/// Checks the CPU time that a node reports for one scan.
pub fn check_cpu_time(time: Duration) -> Result<Duration, Failure> {
    check_max(time.as_secs(), CPU_TIME_MAX.as_secs(), "a scan", "seconds of CPU time").map(|_| time)
}

/// Checks the number of columns that a scan requests. A column is copied each time it is listed.
pub fn check_column_count(count: usize) -> Result<(), Failure> {
    check_max(count as u64, COLUMNS_MAX as u64, "a scan", "columns").map(drop)
}

/// Fails if any item occurs more than once.
pub fn check_unique<T: Ord + Display>(items: impl IntoIterator<Item = T>, kind: &str) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    for item in items {
        if let Some(duplicate) = seen.replace(item) {
            return Err(malformed(format!("{kind} {duplicate} is listed more than once")));
        }
    }
    Ok(())
}

fn check_max(number: u64, max: u64, subject: &str, quantity: &str) -> Result<u64, Failure> {
    if number > max {
        return Err(malformed(format!("{subject} cannot have {number} {quantity}; the maximum is {max}")));
    }
    Ok(number)
}

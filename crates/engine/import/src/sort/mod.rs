//! Sorts the converted rows, which may exceed memory, and writes them as partitions.
//!
//! - `ranges` counts the rows in each time range, chooses the granularity and assigns the ranges to buckets.
//! - `buckets` distributes the rows, then sorts and encodes each bucket by itself.
//! - `missing_marks` watches the rows for numbers such as -999 that probably stand for a missing value.
//! - `repeats` samples them for repeated rows, and for files that have equal times.

pub mod buckets;
pub mod missing_marks;
pub mod ranges;
pub mod repeats;

//! Keeps statistics of the [segments](crate::segment) of each partition, and answers scans from them. See
//! `docs/design/summaries.md`.
//!
//! Invariant: a summary is a function of an immutable partition. A statistic that is not in the cache or in an intact
//! file is computed from the rows, so losing either costs only time.
//!
//! - `rows` reads the rows of a partition, and `measures` computes their statistics.
//! - `layout` divides rows into segments, and `request` selects those of a scan and finds where it needs them split.
//! - `cache` holds the summaries of a node, `block` loads and encodes one, and `reader` answers a scan from it.
//!
//! Long computations are futures that are pending only to end a time slice. They must be polled again without a wake-up.

mod block;
mod cache;
mod layout;
mod measures;
mod reader;
mod request;
mod rows;

pub use block::{BlockSource, ROWS_MIN, may_have_frequent_rows};
pub use cache::{BlockId, ComparedDay, ComparedDayId, Summaries, push_part, take_part};
pub(crate) use layout::{changes, ticks_of, ticks_per_second};
pub(crate) use measures::{Columns, counts, integers};
pub use reader::Segments;
pub use request::SegmentRequest;
pub(crate) use rows::end_time_slice;

#[cfg(test)]
mod tests;

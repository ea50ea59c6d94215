//! Fits a sensor to a reference, and judges the result.
//!
//! - [`statistics`] has least squares, the metrics and the search for a clock shift.
//! - [`targets`] has EPA's targets for those metrics.
//! - [`report`] tests a fit on later hours, and decides whether it may be applied.

pub mod report;
pub mod statistics;
pub mod targets;

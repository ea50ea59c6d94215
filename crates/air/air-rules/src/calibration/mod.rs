//! Fits a sensor to a reference, and judges the result.
//!
//! - [`statistics`] has least squares, the metrics and the search for a clock shift.
//! - [`outliers`] finds the hours that a fit and its test leave out.
//! - [`model`] applies a correction, and [`uncertainty`] gives the result an interval.
//! - [`targets`] has EPA's targets for those metrics.
//! - [`report`] tests a fit on later hours, and decides whether it may be applied.
//! - [`network`] does so each day for all sensors of a make.

pub mod model;
pub mod network;
pub mod outliers;
mod pair;
pub mod report;
pub mod statistics;
pub mod targets;
pub mod uncertainty;

//! Fits a sensor to a reference, and judges the result.

pub mod report;
pub mod statistics;
pub mod targets;

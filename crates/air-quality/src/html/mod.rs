//! Renders reports as HTML pages that need no other file.

pub mod chart;
pub mod monthly;
pub mod page;

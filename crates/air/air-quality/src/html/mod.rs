//! Renders reports as HTML pages that need no other file.

pub mod chart;
pub mod monthly;
mod monthly_quality;
pub mod page;
pub mod trend;
pub mod wind;
pub mod yearly;

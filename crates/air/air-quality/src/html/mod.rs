//! Renders reports as HTML pages that need no other file.

pub mod labels;
pub mod monthly;
mod monthly_quality;
pub mod trend;
pub mod wind;
pub mod yearly;

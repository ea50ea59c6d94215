//! Renders reports as HTML pages, with the frame and the charts of [`overlay_output::html`].

pub mod labels;
pub mod monthly;
mod monthly_quality;
pub mod trend;
pub mod wind;
pub mod yearly;

//! Renders reports as HTML pages, with the frame and the charts of [`overlay_output::html`].
//!
//! [`monthly`] and [`yearly`] each fill an [`outline::Outline`], which orders the page and the terminal's summary.

pub mod labels;
mod map;
pub mod monthly;
mod monthly_quality;
pub mod outline;
mod trend;
mod wind;
pub mod yearly;

//! Air quality as a module on top of the engine, which knows nothing about pollutants or sites.
//!
//! The rules themselves are in [`overlay_air_rules`]. Each module imports only earlier ones:
//!
//! - `sql_text` writes times as SQL.
//! - `functions` has the SQL functions.
//! - [`model`] interprets tables as the sites and readings of a network.
//! - `views` computes its sites, hours, days, present index and health.
//! - [`reserved_names`] recognizes the names of views and supporting tables, which devices may not take.
//! - [`operations`] declares, flags, edits sites, calibrates and reports, for the commands and the console alike.
//! - [`html`] renders their reports.
//! - [`monitoring`] has the statements and the wording of alerts and public pages.
//! - [`feeds`] converts the responses of publishers' services.
//! - `wide` turns the parameters of a result into columns.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod feeds;
mod functions;
pub mod html;
pub mod model;
pub mod monitoring;
pub mod operations;
pub mod reserved_names;
mod sql_text;
mod views;
mod wide;

pub use views::{INDEX_COLUMNS, comparing_statements, extension, health};
pub use wide::WideTable;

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
//! - `import_select` evaluates the statements of presets for the importer.
//! - `range_query` translates the filters of a range query into a query on a table.
//! - `wide` turns the parameters of a result into columns.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod feeds;
mod functions;
pub mod html;
mod import_select;
pub mod model;
pub mod monitoring;
pub mod operations;
mod range_query;
pub mod reserved_names;
mod sql_text;
mod views;
mod wide;

use overlay_core::api::request::QueryKind;
use overlay_core::pinned_table::PinnedTable;
use overlay_core::time_zone::TimeZone;
use overlay_planner::session::{PlanError, Query};

pub use import_select::EnginePlanner;
pub use views::{INDEX_COLUMNS, extension, health};
pub use wide::WideTable;

/// Converts a client's query for the planner. The dates and the hour of a range query are in `time_zone`.
///
/// # Errors
/// [`PlanError::Invalid`] if a range query does not fit `tables`.
pub fn engine_query<'a>(
    kind: &'a QueryKind,
    tables: &[PinnedTable],
    time_zone: TimeZone,
) -> Result<Query<'a>, PlanError> {
    Ok(match kind {
        QueryKind::Sql(sql) => Query::Sql(sql),
        QueryKind::Range(filter) => Query::Table(Box::new(range_query::table_query(filter, tables, time_zone)?)),
    })
}

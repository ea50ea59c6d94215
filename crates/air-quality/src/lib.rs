//! Air quality as a module on top of the engine, which knows nothing about pollutants or sites.
//!
//! - `functions` lists the scalar SQL functions, which `scalar` defines. Their rules are in `indices`, `units`, `names`
//!   and `time_zones`.
//! - `nowcast` is a window function, to which `nowcast_arguments` passes the window's keys.
//! - `views` defines the sites, hours and days of a table. `averaging` computes the latter two by the `daily_rules`.
//!   `series_layout` and `sql_layout` present each kind of table as readings, and `lookups` adds its flags and sites.
//! - `checked_hours` and `checked_days` compute the checked views, which `checked_layout` plans. `site_readings` divides
//!   the rows of a site into series, and `instruments` applies the `checks` and the `calibration_rules` to them.
//! - [`declare`] and [`flag_command`] are the logic of `overlay table declare` and `overlay flag`. `declared_checks` has
//!   the options for checks, and `declared_value` computes a value that is an expression.
//! - `current` defines the present index of each site, from the means of the window function `index_mean`.
//! - [`monitoring`] has the statements of the alert templates and of the public page, whose hours
//!   [`public_hours`] reads.
//! - [`alert_text`] words the instances and the notifications of alerts.
//! - [`health`] lists the sensors to distrust, as a view and an alert template.
//! - [`reserved_names`] recognizes the names of a table's views and flags, which devices may not take.
//! - `site_tables` defines the name, position and status of a site over time, and `site_columns` gives them to readings.
//!   [`site_command`] is the logic of `overlay site`, and finds a site by its name.
//! - [`calibration`] is the logic of `overlay calibrate`, and [`report`] that of `overlay report`.
//! - `import_select` evaluates the statements of presets for the importer.
//! - `range_query` translates the filters of `overlay query` into a query on a table.
//! - `wide` turns the parameters of a result into columns.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod functions;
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
use overlay_planner::extension::Extension;
use overlay_planner::session::{PlanError, Query};
use overlay_sql::extension::SqlExtension;

pub use import_select::EnginePlanner;
pub use views::health;
pub use wide::WideTable;

/// Returns the air-quality functions and views, for [`Planner::new`](overlay_planner::session::Planner::new).
pub fn extension() -> Extension {
    let sql = SqlExtension {
        scalar_functions: functions::functions(),
        window_functions: vec![functions::nowcast::function(), functions::index_mean::function()],
        rewrites: &[functions::nowcast_arguments::rewrite],
        explain_missing_view: Some(views::explain_missing_view),
    };
    Extension { sql, views: &views::VIEWS }
}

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

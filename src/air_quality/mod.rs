//! Air quality as a module on top of the engine, which knows nothing about pollutants or sites.
//!
//! - `functions` and `nowcast` compute the Air Quality Index and the NowCast average in SQL. `nowcast_arguments` passes
//!   a window's keys to the latter.
//! - `range_query` translates the filters of `overlay query` into a query on a table.

mod functions;
mod nowcast;
mod nowcast_arguments;
mod range_query;

use overlay_core::api::request::QueryKind;
use overlay_core::time_zone::TimeZone;
use overlay_engine::exchange::leaf_reader::PinnedTable;
use overlay_engine::planning::extension::Extension;
use overlay_engine::planning::session::{PlanError, Query};

/// Returns the air-quality functions, for [`Engine::new`](overlay_engine::planning::session::Engine::new).
pub fn extension() -> Extension {
    Extension {
        scalar_functions: functions::functions().collect(),
        window_functions: vec![nowcast::function()],
        rewrites: &[nowcast_arguments::rewrite],
    }
}

/// Converts a client's query for the engine. The dates and the hour of a range query are in `zone`.
///
/// # Errors
/// [`PlanError::Invalid`] if a range query does not fit `tables`.
pub fn engine_query<'a>(kind: &'a QueryKind, tables: &[PinnedTable], zone: TimeZone) -> Result<Query<'a>, PlanError> {
    Ok(match kind {
        QueryKind::Sql(sql) => Query::Sql(sql),
        QueryKind::Range(filter) => Query::Table(Box::new(range_query::table_query(filter, tables, zone)?)),
    })
}

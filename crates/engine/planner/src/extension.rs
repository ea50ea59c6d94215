//! The interface through which a subject area, such as air quality, adds SQL functions and views to the planner.

use std::collections::BTreeMap;

use overlay_core::TableSchema;
use overlay_core::api::request::RangeFilter;
use overlay_core::api::sql_state::SqlError;
use overlay_core::pinned_table::PinnedTable;
use overlay_core::time_zone::TimeZone;
use overlay_sql::extension::SqlExtension;

use crate::tables::query_tables::{QueryTable, QueryTables};
use crate::tables::series_view::SeriesView;

/// Additional functions and views. Every node of a cluster must have the same ones.
#[derive(Debug, Clone, Default)]
pub struct Extension {
    pub sql: SqlExtension,
    pub views: &'static [View],
    /// Translates a range query of a table that has a declaration.
    pub range_statement: Option<RangeStatement>,
}

/// Returns the SQL of a range query, whose dates are in the time zone, or a message about a filter that does not fit.
pub type RangeStatement = fn(&RangeFilter, &PinnedTable, TimeZone) -> Result<String, SqlError>;

impl Extension {
    /// Returns whether `name` is `table` or one of its built-in views.
    pub fn is_table_or_view(&self, name: &str, table: &str) -> bool {
        name.strip_prefix(table)
            .is_some_and(|rest| rest.is_empty() || self.views.iter().any(|view| view.suffix == rest))
    }
}

/// The constant arguments of a view, as in `FROM t_daily(hours_min => 9)`, by name.
pub type ViewArguments = BTreeMap<String, String>;

/// The entry of [`ViewArguments`] that the planner adds: the value of `now()` in Unix seconds.
pub const STATEMENT_TIME: &str = "statement time";

/// A family of views.
#[derive(Debug)]
pub struct View {
    /// The text that follows the table's name in the view's name.
    pub suffix: &'static str,
    /// Returns whether a table has this view.
    pub applies_to: fn(&TableSchema) -> bool,
    /// Returns the columns with which the view is listed. Without them, it can be queried but is not listed.
    pub listed_schema: Option<fn() -> TableSchema>,
    /// The names of the optional arguments.
    pub parameters: &'static [&'static str],
    /// Defines the view of a table, or returns a message about an invalid argument or supporting table.
    pub define: fn(&QueryTable, &QueryTables, &ViewArguments) -> Result<ViewDefinition, SqlError>,
}

/// The way in which a view is computed.
pub enum ViewDefinition {
    /// A query of stored tables.
    Sql(String),
    /// A query of other built-in views, none of which may read this one.
    OfViews(String),
    /// The rows of all parts.
    Series { parts: Vec<SeriesView>, schema: TableSchema },
}

impl ViewDefinition {
    /// Returns the query, if the view is defined by one.
    pub(crate) fn sql(&self) -> Option<&str> {
        match self {
            ViewDefinition::Sql(sql) | ViewDefinition::OfViews(sql) => Some(sql),
            ViewDefinition::Series { .. } => None,
        }
    }
}

//! The interface through which a subject area, such as air quality, adds SQL functions and views to the planner.

use overlay_sql::extension::SqlExtension;

use crate::views::built_in::View;

/// Additional functions and views. Every node of a cluster must have the same ones.
#[derive(Debug, Clone, Default)]
pub struct Extension {
    pub sql: SqlExtension,
    pub views: &'static [View],
}

//! The definition of a view. A view is a table without partitions whose schema holds a query.

use serde::{Deserialize, Serialize};

/// The query of a view. The default stands for a built-in view, and occurs only in listings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewQuery {
    /// The text as it was written. It is planned again for each statement that reads the view.
    pub sql: String,
    /// For each column of the view, its name in the result of `sql`. Columns that `*` gains later are thus left out.
    pub columns: Vec<String>,
}

/// Returns the message for a request that needs a table but names a view.
pub fn not_a_table_message(name: &str) -> String {
    format!(
        "{name:?} is a view, which stores no rows; use the table that it reads, or query the view with SELECT instead"
    )
}

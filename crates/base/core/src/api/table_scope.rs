//! The tables to which an access token, and each of its queries, is restricted.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The maximum number of tables in a scope. The largest table of tokens then still fits in one message.
const TABLES_MAX: usize = 16;
/// The maximum length of a table name.
const NAME_BYTES_MAX: usize = 63;

/// Some tables, which need not exist. The default has no names, and includes all tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableScope(BTreeSet<String>);

impl TableScope {
    /// Creates the scope of the named tables, or of all tables if there are no names.
    ///
    /// # Errors
    /// Returns a message if there are too many names, or if one is too long.
    pub fn new(names: Vec<String>) -> Result<TableScope, String> {
        if names.len() > TABLES_MAX {
            return Err(format!("{} tables are named, but the limit is {TABLES_MAX}; use several tokens", names.len()));
        }
        match names.iter().find(|name| name.len() > NAME_BYTES_MAX) {
            Some(name) => Err(format!("the table name {name:.64} is longer than {NAME_BYTES_MAX} bytes")),
            None => Ok(TableScope(names.into_iter().collect())),
        }
    }

    /// Returns whether the scope includes all tables.
    pub fn is_unrestricted(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the scope includes `table`. Versions and sides of a conflict, `NAME@…`, count as `NAME`.
    pub fn includes(&self, table: &str) -> bool {
        self.is_unrestricted() || self.0.contains(table.split_once('@').map_or(table, |(name, _)| name))
    }

    /// Returns the names in ascending order.
    pub fn names(&self) -> Vec<String> {
        self.0.iter().cloned().collect()
    }
}

/// Separates the names by spaces, or writes `*` for all tables.
impl fmt::Display for TableScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_unrestricted() { f.write_str("*") } else { f.write_str(&self.names().join(" ")) }
    }
}

//! The tables from which a network takes its readings. `docs/design/networks.md` explains the model.

use serde::{Deserialize, Serialize};

/// The maximum number of tables that can be added to a network. Every query of its views scans each.
pub const ADDED_TABLES_MAX: usize = 8;

/// A network of several tables. A table alone is a network of its name, and needs no such record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The name of the network, which is that of its first table.
    pub name: String,
    /// The other tables, in order of precedence. A table is in at most one network.
    pub added: Vec<String>,
}

impl Network {
    /// Returns the names of all tables, in order of precedence.
    pub fn tables(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.name).chain(&self.added).map(String::as_str)
    }

    /// Returns whether `table` is one of the tables. Versions and sides of a conflict, `NAME@…`, count as `NAME`.
    pub fn contains(&self, table: &str) -> bool {
        let name = table.split_once('@').map_or(table, |(name, _)| name);
        self.tables().any(|own| own == name)
    }
}

//! The tables from which a network takes its readings, and the rules that it follows.
//! `docs/design/networks.md` explains the model.

use serde::{Deserialize, Serialize};

use crate::jurisdiction::Jurisdiction;

/// The maximum number of tables that can be added to a network. Every query of its views scans each.
pub const ADDED_TABLES_MAX: usize = 8;
/// The number of former tables that a network remembers.
const REMOVED_TABLES_MAX: usize = 2 * ADDED_TABLES_MAX;
/// The maximum length of a network's own limits. Every listing of the catalog has them.
pub const LIMITS_BYTES_MAX: usize = 16 << 10;

/// A network. A table alone is a network of its name, which is stored only if it has rules or former tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The name of the network, which is that of its first table.
    pub name: String,
    /// The other tables, in order of precedence. A table is in at most one network.
    pub added: Vec<String>,
    /// The tables that have left, the latest last. A merge could not otherwise tell them from new ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
    #[serde(default, skip_serializing_if = "Rules::is_empty")]
    pub rules: Rules,
}

/// The settings by which the readings of a network are rated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rules {
    /// The jurisdiction that a user has named.
    pub chosen: Option<Jurisdiction>,
    /// The jurisdiction that an agency's files or an added table have brought.
    pub implied: Option<Jurisdiction>,
    /// The user's own limits, as CSV of at most [`LIMITS_BYTES_MAX`]. Empty if there are none.
    pub limits: String,
}

impl Rules {
    /// Returns the jurisdiction that is in force.
    pub fn jurisdiction(&self) -> Jurisdiction {
        self.chosen.or(self.implied).unwrap_or_default()
    }

    /// Returns whether nothing is set.
    pub fn is_empty(&self) -> bool {
        *self == Rules::default()
    }

    /// Returns these rules, with the choices of `other` where they have none.
    pub fn or_choices_of(self, other: Rules) -> Rules {
        let limits = if self.limits.is_empty() { other.limits } else { self.limits };
        Rules { chosen: self.chosen.or(other.chosen), implied: self.implied, limits }
    }
}

impl Network {
    /// Creates the network of one table, without rules.
    pub fn alone(table: &str) -> Network {
        Network { name: table.to_owned(), added: Vec::new(), removed: Vec::new(), rules: Rules::default() }
    }

    /// Adds a table, unless the network has it.
    pub fn add(&mut self, table: &str) {
        self.removed.retain(|other| other != table);
        if !self.contains(table) {
            self.added.push(table.to_owned());
        }
    }

    /// Removes an added table, and remembers that.
    pub fn remove(&mut self, table: &str) {
        self.added.retain(|other| other != table);
        self.removed.retain(|other| other != table);
        if self.removed.len() >= REMOVED_TABLES_MAX {
            self.removed.remove(0);
        }
        self.removed.push(table.to_owned());
    }

    /// Returns the stored network that applies to `table`. An added table keeps its own for the time after it leaves.
    pub fn find<'a>(stored: &'a [Network], table: &str) -> Option<&'a Network> {
        stored.iter().filter(|network| network.contains(table)).min_by_key(|network| network.is_alone())
    }

    /// Returns whether there is only one table.
    pub fn is_alone(&self) -> bool {
        self.added.is_empty()
    }

    /// Returns the record to store, or `None` if it would state only defaults.
    pub fn into_record(self) -> Option<Network> {
        if self == Network::alone(&self.name) { None } else { Some(self) }
    }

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

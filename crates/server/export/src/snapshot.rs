//! The content of a snapshot: its tables, their partitions, and its omissions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};

use overlay_cluster::tables::names::is_object_name;
use overlay_cluster::tables::objects::Object;
use overlay_cluster::tables::{ClosedLog, LostRows, Retention, Stamp, TableEntry, TablePartition};
use overlay_cluster::tokens::AccessToken;
use overlay_core::network::Network;
use overlay_core::plural::plural;
use overlay_core::public_list::PublicList;
use overlay_core::{PartitionId, TableSchema, Team, supporting};
use overlay_output::table::format_count;
use serde::{Deserialize, Serialize};

use crate::ExportError;

/// The current version of every table in one state of the catalog.
#[derive(Default, Serialize, Deserialize)]
pub struct Snapshot {
    pub tables: Vec<Table>,
    pub omissions: Vec<Omission>,
    /// The access tokens, which have only the hashes of their secrets. `None` unless an administrator made the backup.
    #[serde(default)]
    pub tokens: Option<Vec<AccessToken>>,
}

/// Data that a snapshot could not include. `Display` describes it.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Omission {
    /// All or a part of one table.
    Table { table: String, description: String },
    /// Data that may belong to any table.
    General(String),
}

impl Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Omission::Table { description, .. } | Omission::General(description)) = self;
        f.write_str(description)
    }
}

/// One version of a table, with the settings of its [`TableEntry`].
#[derive(Serialize, Deserialize)]
pub struct Table {
    pub name: String,
    pub schema: TableSchema,
    pub tags: BTreeSet<String>,
    #[serde(rename = "retention_hours")]
    pub retention: Option<Retention>,
    pub sources: BTreeSet<u64>,
    /// The latest change of the table and the number of its version.
    pub last_change: (Stamp, u32),
    /// Sorted by id.
    pub partitions: Vec<Partition>,
    /// The rows that it lacks, other than the latest writes. Release 0.2.0 did not record them.
    #[serde(default)]
    losses: Option<Vec<LostRows>>,
}

/// The part of a [`TablePartition`] that a restore needs.
#[derive(Serialize, Deserialize)]
pub struct Partition {
    pub id: PartitionId,
    pub rows: u64,
    pub csv_bytes: u64,
    /// The time of the newest row.
    pub newest_unix_s: Option<i64>,
    pub team: Option<Team>,
}

impl Snapshot {
    /// Reduces the snapshot to the table `name`, which becomes `new_name`, its table of sites, and the supporting tables
    /// of its network, which become those of `new_network`. Fails if it has no such table.
    pub fn select(&mut self, name: &str, new_name: &str, new_network: &str) -> Result<(), ExportError> {
        let Some(selected) = self.tables.iter().find(|table| table.name == name) else {
            let names = Vec::from_iter(self.tables.iter().map(|table| table.name.as_str())).join(", ");
            let error = ExportError::usage(format!("the snapshot has no table {name:?}; its tables are: {names}"));
            return Err(error.hint("an earlier --snapshot may have it"));
        };
        let network = self.network_name(name);
        let mut new_names = BTreeMap::new();
        for kind in supporting::KINDS {
            let old = kind.table_name(&network);
            if self.tables.iter().all(|table| table.name != old || table.is_supporting()) {
                new_names.insert(old, kind.table_name(new_network));
            }
        }
        new_names.extend(selected.schema.sites_table().map(|sites| (sites.to_owned(), sites.to_owned())));
        new_names.insert(name.to_owned(), new_name.to_owned());

        self.tables.retain(|table| new_names.contains_key(&table.name));
        for table in &mut self.tables {
            let renamed = &new_names[&table.name];
            if table.is_supporting() && table.name != *renamed {
                // No table of another network is a later version of this one.
                table.last_change.1 = 0;
            }
            table.name.clone_from(renamed);
        }
        self.omissions.retain_mut(|omission| {
            let Omission::Table { table, .. } = omission else { return true };
            let Some(renamed) = new_names.get(table) else { return false };
            table.clone_from(renamed);
            true
        });
        Ok(())
    }

    /// Returns the name under which `table` has its supporting tables.
    pub fn network_name(&self, table: &str) -> String {
        self.network_of(table).name
    }

    /// Returns the network that `table` had.
    pub fn network_of(&self, table: &str) -> Network {
        let stored = Vec::from_iter(self.tables.iter().filter_map(Table::object::<Network>));
        Network::find(&stored, table).cloned().unwrap_or_else(|| Network::alone(table))
    }

    /// Returns the public list that the network `name` had.
    pub fn public_list(&self, name: &str) -> PublicList {
        let table = self.tables.iter().find(|table| table.name.strip_prefix(PublicList::PREFIX) == Some(name));
        table.and_then(Table::object).unwrap_or_default()
    }

    /// Returns the names of the entries that decide which sites of the network `name` are public.
    pub fn status_tables(&self, name: &str) -> Vec<String> {
        let mut names = vec![supporting::SITE_EDITS.table_name(name), format!("{}{name}", PublicList::PREFIX)];
        let network = self.network_of(name);
        for table in self.tables.iter().filter(|table| network.contains(&table.name)) {
            names.push(table.name.clone());
            names.extend(table.schema.sites_table().map(str::to_owned));
        }
        names
    }

    /// Returns whether the snapshot lacks all or a part of the table `name`.
    pub fn omits(&self, name: &str) -> bool {
        self.omissions.iter().any(|omission| matches!(omission, Omission::Table { table, .. } if table == name))
    }

    /// Returns the rows that a restore of `table` must mark as lost.
    pub fn losses(&self, table: &Table) -> Vec<LostRows> {
        match &table.losses {
            Some(losses) => losses.clone(),
            None if self.omits(&table.name) => vec![LostRows::default()],
            None => Vec::new(),
        }
    }

    /// Returns whether the snapshot has each of `omissions` too.
    pub fn has_omissions(&self, omissions: &[Omission]) -> bool {
        omissions.iter().all(|omission| self.omissions.contains(omission))
    }

    /// Returns the number of rows of all tables.
    pub fn rows(&self) -> u64 {
        self.tables.iter().map(Table::rows).fold(0, u64::saturating_add)
    }

    /// Formats the numbers of tables, rows and objects.
    pub fn summary(&self) -> String {
        let objects = self.tables.iter().filter(|table| is_object_name(&table.name)).count();
        let tables = plural(self.tables.len() - objects, "table");
        let summary = format!("{tables}, {}", plural(format_count(self.rows()), "row"));
        if objects == 0 { summary } else { format!("{summary}, {}", plural(objects, "setting")) }
    }

    /// Returns the partitions of all tables.
    pub fn partition_ids(&self) -> BTreeSet<PartitionId> {
        self.tables.iter().flat_map(|table| &table.partitions).map(|partition| partition.id).collect()
    }
}

impl Table {
    /// Returns the object that this entry stores, if it is of the kind `T`.
    pub fn object<T: Object>(&self) -> Option<T> {
        self.name.strip_prefix(T::PREFIX)?;
        T::deserialize(self.schema.view.as_ref()?.document.as_ref()?).ok()
    }

    /// Returns whether this has the flags, calibrations or site edits of a network.
    pub fn is_supporting(&self) -> bool {
        supporting::is_supporting(&self.name, &self.schema)
    }

    /// Describes the current version of a table. Returns `None` if it was removed.
    pub fn new(name: &str, entry: &TableEntry) -> Option<Table> {
        let version = entry.current()?;
        let partition = |partition: &TablePartition| Partition {
            id: partition.metadata.id,
            rows: partition.rows(),
            csv_bytes: partition.metadata.csv_bytes,
            newest_unix_s: partition.newest_unix_s(&version.schema),
            team: partition.team.clone(),
        };
        Some(Table {
            name: name.to_owned(),
            schema: version.schema.clone(),
            tags: entry.tags.clone(),
            retention: entry.retention,
            sources: entry.source_digests(),
            last_change: (entry.stamp.clone(), version.number),
            partitions: version.partitions.iter().map(partition).collect(),
            losses: Some(entry.closed_logs.iter().filter(|closed| closed.is_gap).map(ClosedLog::lost_rows).collect()),
        })
    }

    /// Records rows that the table lacks.
    pub(crate) fn add_loss(&mut self, lost: LostRows) {
        self.losses.get_or_insert_default().push(lost);
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.rows).fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selected_table_keeps_only_the_omissions_that_may_concern_it() {
        let column = json!({ "name": "id", "type": "Int64", "nullable": false, "role": "field" });
        let schema = json!({ "columns": [column], "series_key": [0], "has_unique_key": true });
        let table = json!({ "name": "t", "schema": schema, "tags": [], "sources": [], "partitions": [],
            "last_change": [{ "counter": 1, "writer": "A" }, 1] });
        let omissions = json!([
            { "table": "t", "description": "table t" },
            { "table": "t: u", "description": "a part of table t: u" },
            "any recent writes",
        ]);
        let text = json!({ "tables": [table], "omissions": omissions }).to_string();
        let mut snapshot: Snapshot = serde_json::from_str(&text).unwrap();
        snapshot.select("t", "copy", "copy").unwrap();
        let kept = Vec::from_iter(snapshot.omissions.iter().map(Omission::to_string));
        assert_eq!(kept, ["table t", "any recent writes"]);
        assert_eq!(snapshot.losses(&snapshot.tables[0]), [LostRows::default()]);
    }
}

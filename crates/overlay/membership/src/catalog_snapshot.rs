//! A snapshot of the partitions of all tables.
//!
//! Invariant: there is one [`TablePartitions`] per configured table, in configuration order, followed by one per
//! imported table, and then by a hidden one for the partitions that only the history of a table has. All are built from the same announcements. A table's index is therefore valid within
//! one snapshot, and a configured table has the same index in all snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::sync::Arc;

use overlay_cluster::routing::inventory::KnownPartition;
use overlay_cluster::routing::{Announcement, TableId};
use overlay_cluster::tables::{TableCatalog, TableLog, TablePartition, TableVersion};
use overlay_core::api::response::UnassignedDays;
use overlay_core::api::status::HISTORY_SUFFIX;
use overlay_core::network::Network;
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_core::{Date, NodeId, PartitionId, observations};
use xxhash_rust::xxh3::Xxh3;

use super::table_partitions::{ExpectedData, ListedPartition, StoredInventories, TablePartitions};
use super::unassigned_days::UnassignedDaySet;

/// The partitions of all tables at one point in time.
#[derive(Debug, Clone)]
pub struct CatalogSnapshot {
    partitions_by_table: Vec<TablePartitions>,
    tables: Arc<Vec<PinnedTable>>,
    /// The names of the tables. Those of the histories are `NAME@history`.
    names: Vec<String>,
    /// The index of the first history.
    histories_start: usize,
    /// The partitions of the current versions.
    current: BTreeSet<PartitionId>,
    logs: Vec<(TableId, TableLog)>,
    gaps: Vec<(TableId, TableLog)>,
    imported: TableCatalog,
}

impl CatalogSnapshot {
    /// Lists the partitions of each configured table with [`TablePartitions::build`], followed by those of the `imported`
    /// tables.
    pub fn build<'a>(
        expected: &ExpectedData,
        alive: impl IntoIterator<Item = &'a Announcement>,
        stored: &StoredInventories,
        imported: &TableCatalog,
    ) -> CatalogSnapshot {
        let alive: Vec<&Announcement> = alive.into_iter().collect();
        let configured = TableId::enumerate(&expected.tables);
        let build = |(table_id, _)| TablePartitions::build(expected, table_id, alive.iter().copied(), stored);
        let mut partitions_by_table: Vec<TablePartitions> = configured.map(build).collect();
        let mut names = expected.tables.clone();
        let mut versions = vec![None; names.len()];
        // A configured table that was written to or removed is hidden by clearing its name. It cannot be omitted,
        // because the index distinguishes configured tables from imported ones.
        for (name, table_partitions) in
            names.iter_mut().zip(&mut partitions_by_table).filter(|(name, _)| imported.is_adopted(name))
        {
            name.clear();
            table_partitions.unassigned_days = UnassignedDaySet::default();
            // Partitions that have expired or were replaced are no longer placed, so that nodes release them.
            let referenced = imported.referenced_partitions();
            table_partitions.partitions.retain(|id, _| referenced.contains(id));
        }
        let logs_by_name: BTreeMap<String, &TableLog> = imported.logs().into_iter().collect();
        let mut logs = Vec::new();
        let gaps_by_name = imported.gaps();
        let mut gaps = Vec::new();
        let catalog = imported;
        let imported = catalog.tables();
        let mut default_name = expected.tables.first();
        // The empty placeholder table is hidden in the same way.
        if expected.has_only_placeholder_dataset
            && !imported.is_empty()
            && partitions_by_table.iter().all(|table_partitions| table_partitions.partitions.is_empty())
        {
            names.fill(String::new());
            default_name = None;
        }
        let replica_nodes =
            if catalog.iter().next().is_none() { Default::default() } else { stored.replica_nodes_by_partition() };
        let configured_count = names.len();
        for (name, version) in imported {
            // If a configured table has the same name, it takes precedence. The imported one is hidden until it is
            // renamed.
            if names[..configured_count].contains(&name) {
                continue;
            }
            let table_id = TableId(u32::try_from(names.len()).unwrap_or(u32::MAX));
            logs.extend(logs_by_name.get(&name).map(|log| (table_id, TableLog::clone(log))));
            let own_gaps = gaps_by_name.iter().filter(|(table, _)| *table == name);
            gaps.extend(own_gaps.map(|(_, log)| (table_id, TableLog::clone(log))));
            names.push(name);
            versions.push(Some(version));
            partitions_by_table.push(TablePartitions::for_imported_table(
                expected,
                table_id,
                &names,
                version,
                &replica_nodes,
            ));
        }
        let networks: Vec<Network> = catalog.objects();
        let pin_partition =
            |entry: &ListedPartition| PinnedPartition { id: entry.partition.id, stats: entry.partition.stats.clone() };
        let table = |((name, table_partitions), version): ((&String, &TablePartitions), Option<&TableVersion>)| {
            let schema = version.map_or_else(observations::table, |version| version.schema.clone());
            let partitions = table_partitions.partitions.values().map(pin_partition).collect();
            let network = Network::find(&networks, name);
            PinnedTable {
                version: version.map(|version| version.number),
                public_list: catalog.object(network.map_or(name, |network| &network.name)).map(Arc::new),
                network: network.cloned().map(Arc::new),
                is_default: Some(name) == default_name,
                ..PinnedTable::new(name, schema, partitions, table_partitions.unassigned_days.dates())
            }
        };
        let mut tables: Vec<_> = names.iter().zip(&partitions_by_table).zip(versions).map(table).collect();

        let histories_start = names.len();
        let named = names.iter().zip(&partitions_by_table).filter(|(name, _)| !name.is_empty());
        let current: BTreeSet<PartitionId> = named.flat_map(|(_, table)| table.partitions.keys().copied()).collect();
        for (name, version) in earlier_partitions(catalog, &current) {
            let table_id = TableId(u32::try_from(names.len()).unwrap_or(u32::MAX));
            names.push(format!("{name}{HISTORY_SUFFIX}"));
            let listed = TablePartitions::for_imported_table(expected, table_id, &names, &version, &replica_nodes);
            partitions_by_table.push(listed);
            // A view has no partitions, and its schema would make the placeholder look like one.
            let schema = Some(version.schema).filter(|schema| !schema.is_view()).unwrap_or_else(observations::table);
            tables.push(PinnedTable::new("", schema, Vec::new(), []));
        }
        let tables = Arc::new(tables);
        CatalogSnapshot {
            partitions_by_table,
            tables,
            names,
            histories_start,
            current,
            logs,
            gaps,
            imported: catalog.clone(),
        }
    }

    /// Returns the catalog from which the snapshot was built. The snapshot keeps its earlier versions readable.
    pub fn imported(&self) -> &TableCatalog {
        &self.imported
    }

    /// Returns the partitions that only earlier versions have.
    pub fn historic_partitions(&self) -> BTreeSet<PartitionId> {
        let histories = &self.partitions_by_table[self.histories_start..];
        histories.iter().flat_map(|history| history.partitions.keys().copied()).collect()
    }

    /// Returns whether the current version of any table has the partition.
    pub fn is_current(&self, id: &PartitionId) -> bool {
        self.current.contains(id)
    }

    /// Returns the open logs. The rows in them are not among the partitions.
    pub fn logs(&self) -> &[(TableId, TableLog)] {
        &self.logs
    }

    /// Returns the closed logs whose rows may be missing.
    pub fn gaps(&self) -> &[(TableId, TableLog)] {
        &self.gaps
    }

    /// Returns the partitions, indexed by table id.
    pub fn partitions_by_table(&self) -> &[TablePartitions] {
        &self.partitions_by_table
    }

    /// Returns the tables to which a query is pinned, indexed by table id.
    pub fn tables(&self) -> &Arc<Vec<PinnedTable>> {
        &self.tables
    }

    /// Returns the partitions of a configured table as its first version.
    pub fn configured_version(&self, table_id: TableId, created_at: u64) -> TableVersion {
        let entries = table_id
            .get_in(&self.partitions_by_table)
            .into_iter()
            .flat_map(|table_partitions| table_partitions.partitions.values());
        let with_rows = entries.filter(|entry| entry.partition.stats.as_ref().is_none_or(|stats| stats.rows > 0));
        let partition = |entry: &ListedPartition| {
            TablePartition::new(KnownPartition { table_id: TableId::default(), ..entry.partition.clone() })
        };
        TableVersion {
            number: 1,
            created_at,
            schema: observations::table(),
            partitions: with_rows.map(partition).collect(),
        }
    }

    /// Returns the name under which a table is queried, or under which a history is listed.
    pub fn table_name(&self, table_id: TableId) -> &str {
        table_id.get_in(&self.names).map_or("", String::as_str)
    }

    /// Returns a digest of the data, its division between teams and the table names. With a single table that has no
    /// rules, this is the version of its partitions.
    pub fn version(&self) -> u128 {
        if let [only] = self.partitions_by_table.as_slice()
            && self.tables.iter().all(|table| table.network.is_none() && table.public_list.is_none())
        {
            return only.version;
        }
        self.version_of(&TableId::enumerate(&self.partitions_by_table).map(|(table_id, _)| table_id).collect())
    }

    /// Returns a digest of the names and contents of these tables, and of all views, through which a query may have read
    /// them. Version numbers are not part of it: they can start again when a table is removed and re-created.
    pub fn version_of(&self, table_ids: &BTreeSet<TableId>) -> u128 {
        let mut hash = Xxh3::new();
        for table_id in table_ids {
            hash.update(
                &table_id
                    .get_in(&self.partitions_by_table)
                    .map_or(0, |table_partitions| table_partitions.version)
                    .to_be_bytes(),
            );
            hash.update(self.table_name(*table_id).as_bytes());
            hash.update(&[0]);
            // The views of a table depend on its declaration too.
            let declaration = table_id.get_in(&self.tables).and_then(|table| table.schema.declaration.as_ref());
            declaration.iter().for_each(|declaration| hash.update(declaration.to_json().as_bytes()));
        }
        // A network decides which tables the views read, in which order, and by which rules.
        for network in table_ids.iter().filter_map(|table_id| table_id.get_in(&self.tables)?.network.as_deref()) {
            hash.update(serde_json::json!(network).to_string().as_bytes());
        }
        for list in table_ids.iter().filter_map(|table_id| table_id.get_in(&self.tables)?.public_list.as_deref()) {
            list.hash(&mut hash);
        }
        for view in self.tables.iter().filter(|table| table.schema.is_view()) {
            hash.update(view.name.as_bytes());
            hash.update(view.schema.json().as_bytes());
        }
        hash.digest128()
    }

    /// Returns a digest of everything that a result and its footer depend on. Returns `None` while a node has not
    /// reported its partitions, or while the nodes' reports conflict.
    pub fn data_version(&self) -> Option<u128> {
        if !self.unreported_nodes().is_empty()
            || self.partitions_by_table.iter().any(|table_partitions| !table_partitions.conflicts.is_empty())
        {
            return None;
        }
        let mut hash = Xxh3::new();
        hash.update(&self.version().to_be_bytes());
        let version_numbers: Vec<Option<u32>> = self.tables.iter().map(|table| table.version).collect();
        // A statement may read an earlier version, which must fail once that is gone.
        let histories = self.imported.iter().flat_map(|(_, entries)| entries).map(|entry| &entry.history.changes);
        let histories: Vec<_> = histories.map(|changes| (changes.len(), changes.last().map(|last| last.id))).collect();
        hash.update(&serde_json::to_vec(&(version_numbers, histories, self.unassigned_days(|_, _| true))).ok()?);
        Some(hash.digest128())
    }

    /// Returns the configured data nodes whose partition list is unknown, ordered by id. A list covers all datasets.
    pub fn unreported_nodes(&self) -> &[NodeId] {
        self.partitions_by_table.first().map_or(&[], |table_partitions| &table_partitions.unreported_nodes)
    }

    /// Returns all partitions, ordered by table id.
    pub fn entries(&self) -> impl Iterator<Item = &ListedPartition> {
        self.partitions_by_table.iter().flat_map(|table_partitions| table_partitions.partitions.values())
    }

    /// Returns the partition with this id.
    pub fn entry(&self, id: &PartitionId) -> Option<&ListedPartition> {
        self.partitions_by_table.iter().find_map(|table_partitions| table_partitions.entry(id))
    }

    /// Returns the total rows of those partitions that have statistics.
    pub fn total_rows<'a>(&self, partitions: impl IntoIterator<Item = &'a PartitionId>) -> u64 {
        let entries = partitions.into_iter().filter_map(|id| self.entry(id));
        entries.filter_map(|entry| entry.partition.stats.as_ref()).map(|stats| stats.rows).sum()
    }

    /// Returns the unassigned days of all tables that match `filter`.
    pub fn unassigned_days(&self, filter: impl Fn(TableId, &Date) -> bool) -> Vec<UnassignedDays> {
        let days_of = |(table_id, table_partitions): (TableId, &TablePartitions)| {
            table_partitions.unassigned_days.ranges(|date| filter(table_id, date))
        };
        TableId::enumerate(&self.partitions_by_table).flat_map(days_of).collect()
    }
}

/// Returns the partitions in the history of each table that are not `current`, in the form of one version.
fn earlier_partitions<'a>(catalog: &'a TableCatalog, current: &BTreeSet<PartitionId>) -> Vec<(&'a str, TableVersion)> {
    let mut histories = Vec::new();
    for (name, entries) in catalog.iter() {
        let all = entries.iter().flat_map(|entry| entry.history.partitions()).map(|old| (old.metadata.id, old));
        let partitions: BTreeMap<_, _> = all.filter(|(id, _)| !current.contains(id)).collect();
        // The schema only decides whether the table is stored on every node.
        let schema = entries.iter().find_map(|entry| {
            let mut earlier = entry.history.changes.iter().rev().filter_map(|it| it.before.as_ref()?.schema.as_ref());
            entry.current().map(|version| &version.schema).or_else(|| earlier.next())
        });
        if let Some(schema) = schema.filter(|_| !partitions.is_empty()).cloned() {
            let partitions = partitions.into_values().cloned().collect();
            histories.push((name, TableVersion { number: 0, created_at: 0, schema, partitions }));
        }
    }
    histories
}

//! The Leader's list of a table's partitions, with the team of each and the nodes that have its source files.
//!
//! It is built from the announcements of live nodes and the stored last announcements of dead ones. It does not record
//! which nodes currently serve a partition (`routing::assignment`) or how a query handles missing data (coverage).
//!
//! The nodes' reports are merged by these rules:
//!
//! - A node's report counts only for the days of its own team. A day that only other teams report is unassigned
//!   ([`super::unassigned_days`]).
//! - A live node's report overrides a dead node's. Among dead nodes, the latest change wins.
//! - If live nodes report different partition ids for one day, the day is in conflict, and queries that read it must be
//!   rejected. Its entry remains, so that placement does not move data while files are being replaced. The entry has
//!   the id that most nodes report, and lists every live node that reports the day.
//!
//! Invariants: the version depends only on the ids and the teams' date ranges, not on which nodes reported them. A node
//! is `unreported` while its list has been neither received nor stored; a team with such a node may lack partitions.

use std::collections::{BTreeMap, BTreeSet};

use overlay_cluster::routing::inventory::{Inventory, ListVersion, UNLISTED, symmetric_difference};
use overlay_cluster::routing::{Announcement, KnownPartition, TableId};
use overlay_cluster::tables::{TablePartition, TableVersion};
use overlay_core::stats::PartitionStats;
use overlay_core::{Date, DateRange, NodeId, PartitionId, Team};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::unassigned_days::{UnassignedDay, UnassignedDaySet};

/// The size as CSV, in bytes, up to which a table without a time column is stored on every node. Such a table is
/// usually joined with larger ones, and the Leader then reads it locally.
const EVERY_NODE_BYTES_MAX: u64 = 16 << 20;

/// The configuration settings that determine the partitions of each table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpectedData {
    /// The members that hold data, and their teams.
    pub members: BTreeMap<NodeId, Team>,
    /// The date range of each team. Ranges are disjoint.
    pub ranges: BTreeMap<Team, DateRange>,
    /// The names of the configured tables.
    pub tables: Vec<String>,
    /// Whether the only configured table is a placeholder, which is hidden once a table has been imported.
    pub has_only_placeholder_dataset: bool,
    /// Members that joined later. They are not considered missing before their first report.
    pub joined_members: BTreeSet<NodeId>,
}

impl ExpectedData {
    /// Returns the team whose date range contains `date`.
    fn team_of(&self, date: Date) -> Option<&Team> {
        self.ranges.iter().find(|(_, range)| date != Date::NONE && range.contains(date)).map(|(team, _)| team)
    }
}

/// All partitions of a table at one point in time.
#[derive(Debug, Clone, PartialEq)]
pub struct TablePartitions {
    /// A digest of the sorted ids and the teams' date ranges. Equal versions mean the same data, divided between teams
    /// in the same way.
    pub version: u128,
    /// A configured table has one partition per day.
    pub partitions: BTreeMap<PartitionId, ListedPartition>,
    /// Configured data nodes whose partition list is unknown, ordered by id.
    pub unreported_nodes: Vec<NodeId>,
    /// Days for which live nodes report more than one id, with each node's id.
    pub conflicts: BTreeMap<Date, Vec<(NodeId, PartitionId)>>,
    /// Days that exist in the dataset but have no entry in `partitions`.
    pub unassigned_days: UnassignedDaySet,
}

/// One partition.
#[derive(Debug, Clone, PartialEq)]
pub struct ListedPartition {
    pub partition: KnownPartition,
    /// The team that stores the partition, or `None` if it is placed among all nodes.
    pub team: Option<Team>,
    /// Whether every node of the team, or of the cluster, stores the partition.
    pub is_on_every_node: bool,
    /// The nodes, live or dead, that have the partition's files, ordered by id.
    pub source_nodes: Vec<NodeId>,
}

impl TablePartitions {
    /// Returns the partition with this id.
    pub fn entry(&self, id: &PartitionId) -> Option<&ListedPartition> {
        self.partitions.get(id)
    }

    /// Returns the partition of a day in a configured table.
    pub fn day(&self, date: Date) -> Option<&ListedPartition> {
        let ids = PartitionId { date, digest: 0 }..=PartitionId { date, digest: u128::MAX };
        self.partitions.range(ids).next().map(|(_, entry)| entry)
    }

    /// Lists the partitions of a configured table. `alive` holds the latest announcement of each live node, in any
    /// order.
    pub fn build<'a>(
        expected: &ExpectedData,
        table_id: TableId,
        alive: impl IntoIterator<Item = &'a Announcement>,
        stored: &StoredInventories,
    ) -> TablePartitions {
        let alive: BTreeMap<&NodeId, &Announcement> = alive.into_iter().map(|a| (&a.origin, a)).collect();
        let mut unreported_nodes = Vec::new();
        let mut reports_by_date: BTreeMap<Date, Vec<PartitionReport>> = BTreeMap::new();
        let mut foreign_reports: Vec<(&KnownPartition, bool)> = Vec::new();
        for (node, team) in &expected.members {
            let Some(inventory) = inventory_of(alive.get(node).copied(), stored.nodes.get(node)) else {
                unreported_nodes.extend((!expected.joined_members.contains(node)).then(|| node.clone()));
                continue;
            };
            let Some(range) = expected.ranges.get(team) else { continue };
            for partition in inventory.partitions.iter().filter(|partition| partition.table_id == table_id) {
                if !range.contains(partition.id.date) {
                    foreign_reports.push((partition, inventory.is_alive));
                    continue;
                }
                let report = PartitionReport {
                    node,
                    team,
                    partition,
                    is_alive: inventory.is_alive,
                    last_change: inventory.last_change,
                };
                reports_by_date.entry(partition.id.date).or_default().push(report);
            }
        }
        let mut partitions = BTreeMap::new();
        let mut conflicts = BTreeMap::new();
        for (date, reports) in reports_by_date {
            let live: Vec<&PartitionReport> = reports.iter().filter(|report| report.is_alive).collect();
            let live_ids: BTreeSet<PartitionId> = live.iter().map(|report| report.partition.id).collect();
            if live_ids.len() > 1 {
                conflicts.insert(date, live.iter().map(|report| (report.node.clone(), report.partition.id)).collect());
            }
            partitions.insert(date, merge_reports(&reports));
        }
        foreign_reports.sort_by_key(|(_, alive)| !alive);
        let foreign = foreign_reports.iter().map(|(known, _)| *known);
        let unassigned_days = find_unassigned(expected, table_id, foreign, &partitions, &unreported_nodes);
        let partitions = partitions.into_values().map(|entry| (entry.partition.id, entry)).collect();
        TablePartitions {
            version: partitions_digest(&partitions, expected),
            partitions,
            unreported_nodes,
            conflicts,
            unassigned_days,
        }
    }

    /// Lists the partitions of an imported table, which are in the catalog regardless of which nodes
    /// store them.
    ///
    /// `names` are the names of all tables. `replica_nodes` lists the nodes that last stored each partition.
    pub fn for_imported_table(
        expected: &ExpectedData,
        table_id: TableId,
        names: &[String],
        version: &TableVersion,
        replica_nodes: &BTreeMap<PartitionId, Vec<NodeId>>,
    ) -> TablePartitions {
        let is_on_every_node = version.schema.time_column().is_none() && version.csv_bytes() <= EVERY_NODE_BYTES_MAX;
        let entry = |partition: &TablePartition| {
            let id = partition.metadata.id;
            let team = partition.team.as_ref().filter(|team| expected.ranges.contains_key(*team));
            let entry = ListedPartition {
                partition: KnownPartition { table_id, ..partition.metadata.clone() },
                team: team.or_else(|| expected.team_of(id.date)).cloned(),
                is_on_every_node,
                source_nodes: replica_nodes.get(&partition.metadata.id).cloned().unwrap_or_default(),
            };
            (id, entry)
        };
        let partitions = version.partitions.iter().map(entry).collect();
        TablePartitions {
            version: partitions_digest(&partitions, expected),
            partitions,
            unreported_nodes: Vec::new(),
            conflicts: BTreeMap::new(),
            unassigned_days: UnassignedDaySet::new(table_id, names),
        }
    }
}

/// Finds the days that only nodes of other teams report. `foreign` lists those reports, from live nodes first. A day is
/// skipped while a member of its own team has not reported, because that member may have it.
fn find_unassigned<'a>(
    expected: &ExpectedData,
    table_id: TableId,
    foreign: impl Iterator<Item = &'a KnownPartition>,
    partitions: &BTreeMap<Date, ListedPartition>,
    unreported: &[NodeId],
) -> UnassignedDaySet {
    let has_unreported_member = |team: &Team| unreported.iter().any(|node| expected.members.get(node) == Some(team));
    let mut unassigned = UnassignedDaySet::new(table_id, &expected.tables);
    for partition in foreign.filter(|partition| !partitions.contains_key(&partition.id.date)) {
        let date = partition.id.date;
        let team = expected.team_of(date);
        if !team.is_some_and(has_unreported_member) {
            let rows = partition.stats.as_ref().map(|stats| stats.rows);
            unassigned.insert(date, UnassignedDay { team: team.cloned(), rows });
        }
    }
    unassigned
}

/// One node's report of one partition.
struct PartitionReport<'a> {
    node: &'a NodeId,
    team: &'a Team,
    partition: &'a KnownPartition,
    is_alive: bool,
    last_change: u64,
}

/// The partitions that one node reports.
struct NodeInventory<'a> {
    partitions: &'a [KnownPartition],
    is_alive: bool,
    /// The change count of the stored inventories when this list last changed. Compared only between dead nodes.
    last_change: u64,
}

/// Returns a node's partition list, or `None` if it is unknown.
///
/// If a live node's list has not arrived, its stored list is used only if the digest matches. While the node has not
/// listed its files yet, its stored list counts like that of a dead node.
fn inventory_of<'a>(
    announcement: Option<&'a Announcement>,
    stored: Option<&'a StoredNode>,
) -> Option<NodeInventory<'a>> {
    let as_stored = |is_alive| {
        stored.map(|stored| NodeInventory {
            partitions: &stored.inventory.partition_list,
            is_alive,
            last_change: stored.changed,
        })
    };
    match announcement {
        None => as_stored(false),
        Some(announcement) if announcement.partition_list_digest == UNLISTED => as_stored(false),
        Some(Announcement { partition_list: Some(partitions), .. }) => {
            Some(NodeInventory { partitions, is_alive: true, last_change: 0 })
        }
        Some(announcement)
            if stored
                .is_some_and(|stored| stored.inventory.partition_list_digest == announcement.partition_list_digest) =>
        {
            as_stored(true)
        }
        Some(_) => None,
    }
}

/// Merges the reports for one day into its entry. `reports` must not be empty.
fn merge_reports(reports: &[PartitionReport]) -> ListedPartition {
    let live_votes =
        |id: PartitionId| reports.iter().filter(|report| report.is_alive && report.partition.id == id).count();
    let chosen = reports
        .iter()
        .max_by_key(|report| (live_votes(report.partition.id), report.last_change, report.partition.id))
        .expect("every listed day has at least one report");
    let id = chosen.partition.id;
    let agreeing: Vec<&PartitionReport> = reports.iter().filter(|report| report.partition.id == id).collect();
    let stats: Option<&PartitionStats> = agreeing.iter().find_map(|report| report.partition.stats.as_ref());
    // Include dead nodes only if they agree. Otherwise their files must be assumed to be a different partition.
    let source_reports = reports.iter().filter(|report| report.is_alive || report.partition.id == id);
    let source_nodes: BTreeSet<&NodeId> = source_reports.map(|report| report.node).collect();
    ListedPartition {
        partition: KnownPartition { stats: stats.cloned(), ..*chosen.partition },
        team: Some(chosen.team.clone()),
        is_on_every_node: false,
        source_nodes: source_nodes.into_iter().cloned().collect(),
    }
}

fn partitions_digest(partitions: &BTreeMap<PartitionId, ListedPartition>, expected: &ExpectedData) -> u128 {
    let mut text = String::new();
    for entry in partitions.values() {
        text.push_str(&format!("{}\n", entry.partition.id));
    }
    for (team, range) in &expected.ranges {
        text.push_str(&format!("{team} {}..{}\n", range.from.compact(), range.to.compact()));
    }
    xxh3_128(text.as_bytes())
}

/// The last partition list of every node, stored on the Leader's disk so that dead nodes' partitions survive a Leader
/// restart.
///
/// It is valid for one set of datasets, members and date ranges; start with an empty one if those change. It has at
/// most one entry per member, provided that the caller passes only accepted announcements.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredInventories {
    /// The number of changes applied.
    changes: u64,
    nodes: BTreeMap<NodeId, StoredNode>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct StoredNode {
    /// The value of `changes` when this node's list last changed.
    changed: u64,
    #[serde(flatten)]
    inventory: Inventory,
}

/// One change of a [`StoredInventories`], as it is journalled.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredChange {
    /// The node has a new partition list.
    Inventory { node: NodeId, inventory: Inventory },
    /// The node has started or stopped serving partitions. `toggled` is the symmetric difference between the old and
    /// new sets.
    Holds { node: NodeId, toggled: Vec<PartitionId> },
    /// Changes that share one write.
    Several { changes: Vec<StoredChange> },
}

impl StoredInventories {
    /// Replaces a node's inventory by the one that it announces, and returns the change, if there is one. An
    /// announcement whose list has not arrived changes nothing.
    pub fn replace(&mut self, announcement: &Announcement) -> Option<StoredChange> {
        let Announcement { origin, incarnation, sequence, partition_list_digest, loaded_partitions, .. } =
            announcement.clone();
        let change = match self.nodes.get_mut(&origin).map(|node| &mut node.inventory) {
            _ if partition_list_digest == UNLISTED => return None,
            Some(current) if current.partition_list_digest == partition_list_digest => {
                (current.incarnation, current.sequence) = (incarnation, sequence);
                let toggled = Some(symmetric_difference(&loaded_partitions, &current.loaded_partitions))
                    .filter(|toggled| !toggled.is_empty())?;
                StoredChange::Holds { node: origin, toggled }
            }
            _ => {
                let partition_list = announcement.partition_list.as_ref()?.to_vec();
                let loaded_partitions = loaded_partitions.to_vec();
                let inventory =
                    Inventory { incarnation, sequence, partition_list_digest, partition_list, loaded_partitions };
                StoredChange::Inventory { node: origin, inventory }
            }
        };
        self.apply(&change);
        Some(change)
    }

    /// Imports an inventory that another node stored, if its list is newer, and returns the change.
    pub fn import(&mut self, node: NodeId, inventory: Inventory) -> Option<StoredChange> {
        let current_version = self.nodes.get(&node).map(|node| node.inventory.version());
        let change = inventory
            .version()
            .supersedes(current_version.as_ref())
            .then_some(StoredChange::Inventory { node, inventory });
        change.inspect(|change| self.apply(change))
    }

    /// Applies a change that [`StoredInventories::replace`] or [`StoredInventories::import`] returned.
    pub fn apply(&mut self, change: &StoredChange) {
        self.changes += u64::from(!matches!(change, StoredChange::Several { .. }));
        match change {
            StoredChange::Several { changes } => changes.iter().for_each(|change| self.apply(change)),
            StoredChange::Inventory { node, inventory } => {
                self.nodes.insert(node.clone(), StoredNode { changed: self.changes, inventory: inventory.clone() });
            }
            StoredChange::Holds { node, toggled: changed } => {
                if let Some(StoredNode { inventory, .. }) = self.nodes.get_mut(node) {
                    inventory.loaded_partitions = symmetric_difference(changed, &inventory.loaded_partitions);
                }
            }
        }
    }

    /// Returns all inventories, the least recently changed first. Importing them in this order preserves the order of
    /// changes.
    pub fn inventories(&self) -> Vec<(&NodeId, &Inventory)> {
        let mut nodes: Vec<_> = self.nodes.iter().collect();
        nodes.sort_by_key(|(_, node)| node.changed);
        nodes.into_iter().map(|(id, node)| (id, &node.inventory)).collect()
    }

    /// Returns the version of each node's list.
    pub fn list_versions(&self) -> BTreeMap<NodeId, ListVersion> {
        self.nodes.iter().map(|(id, node)| (id.clone(), node.inventory.version())).collect()
    }

    /// Returns a digest of the lists of `members`.
    pub fn lists_digest<'a>(&self, members: impl Iterator<Item = &'a NodeId>) -> u64 {
        let mut hash = Xxh3::new();
        for (id, node) in members.filter_map(|id| self.nodes.get_key_value(id)) {
            hash.update(id.as_str().as_bytes());
            hash.update(&node.inventory.partition_list_digest.to_le_bytes());
        }
        hash.digest()
    }

    /// Returns the number of changes, including those of earlier runs. While this number stays the same, the content
    /// does not change, apart from incarnations and sequence numbers.
    pub fn change_count(&self) -> u64 {
        self.changes
    }

    /// Returns the partitions that a node last reported, or `None` if it never reported.
    pub fn reported_by(&self, node: &NodeId) -> Option<&[KnownPartition]> {
        self.nodes.get(node).map(|node| node.inventory.partition_list.as_slice())
    }

    /// Returns the partitions that a node was serving at its last report.
    pub fn served_by(&self, node: &NodeId) -> &[PartitionId] {
        self.nodes.get(node).map_or(&[], |node| &node.inventory.loaded_partitions)
    }

    /// Returns, for each partition, the nodes that were serving it at their last report, ordered by id.
    pub fn replica_nodes_by_partition(&self) -> BTreeMap<PartitionId, Vec<NodeId>> {
        let mut by_partition: BTreeMap<PartitionId, Vec<NodeId>> = BTreeMap::new();
        for (id, node) in &self.nodes {
            for partition in &node.inventory.loaded_partitions {
                by_partition.entry(*partition).or_default().push(id.clone());
            }
        }
        by_partition
    }

    /// Returns the nodes that were serving a partition at their last report, ordered by id. Errors about missing data
    /// name them.
    pub fn last_replica_nodes(&self, partition: &PartitionId) -> Vec<NodeId> {
        let serving =
            self.nodes.iter().filter(|(_, node)| node.inventory.loaded_partitions.binary_search(partition).is_ok());
        serving.map(|(id, _)| id.clone()).collect()
    }
}

#[cfg(test)]
#[path = "table_partitions_tests.rs"]
mod tests;

//! The Leader's view of all partitions of a data set: which there are, of which team, and who has their files. It is
//! made from what live nodes announce and from what the dead last said, which is stored. Who holds a partition right
//! now is not in it (`routing::assignment`), nor what a query does about what is missing (coverage).
//!
//! A node's word counts for the days of its own team only; what it says of others' only shows which days the data set
//! has that none of their team can hold ([`super::unassigned_days`]). What a live node says beats what a dead one said; of
//! what only dead nodes said, the latest change stands. Two ids said now by live nodes for one day are a conflict:
//! nobody can know which is meant, and queries that touch the day must be refused. Its entry stays, with the id that
//! most nodes say and with all who say one, so that placement does not move data about while files are being replaced.
//!
//! Invariants: the version is a function of the ids and the teams' dates, whoever said them. A node is `unheard` as
//! long as its list is neither here nor stored; until `unheard` is empty for a team, that team's list may lack days.

use std::collections::{BTreeMap, BTreeSet};

use overlay_cluster::datasets::{DatasetPartition, DatasetVersion};
use overlay_cluster::routing::inventory::{Inventory, ListVersion, UNLISTED, toggled};
use overlay_cluster::routing::{Announcement, DatasetId, KnownPartition};
use overlay_core::stats::PartitionStats;
use overlay_core::{Date, DateRange, NodeId, PartitionId, Team};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::unassigned_days::{LeftOut, LeftOutDay};

/// What the configuration says about data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpectedData {
    /// The members that hold data, and their teams.
    pub members: BTreeMap<NodeId, Team>,
    /// The days of each team; disjoint.
    pub ranges: BTreeMap<Team, DateRange>,
    /// What the data sets are called where they are asked.
    pub tables: Vec<String>,
    /// Whether the only configured dataset is a placeholder, which is hidden once a dataset has been added.
    pub has_placeholder: bool,
    /// Those members that joined later: before they speak, nothing is missing.
    pub joined: BTreeSet<NodeId>,
}

impl ExpectedData {
    /// The team that owns the day; of a day that is nobody's the one whose dates are nearest. `None` without teams.
    fn team_near(&self, date: Date) -> Option<&Team> {
        let day = date.days();
        let distance = |range: &DateRange| (range.from.days() - day).max(day - range.to.days()).max(0);
        self.ranges.iter().min_by_key(|(_, range)| distance(range)).map(|(team, _)| team)
    }
}

/// All partitions there are of a data set, as known at one moment.
#[derive(Debug, Clone, PartialEq)]
pub struct Manifest {
    /// Digest of the sorted ids and the teams' dates: equal versions are the same data, cut the same way.
    pub version: u128,
    pub partitions: BTreeMap<Date, ManifestEntry>,
    /// Configured members that hold data whose list is not known, by id.
    pub unheard: Vec<NodeId>,
    /// Days for which live nodes say more than one id, with who says which.
    pub conflicts: BTreeMap<Date, Vec<(NodeId, PartitionId)>>,
    /// Days that the data set has and the partitions lack.
    pub left_out: LeftOut,
}

/// One partition.
#[derive(Debug, Clone, PartialEq)]
pub struct ManifestEntry {
    pub known: KnownPartition,
    pub team: Team,
    /// Who has its files, alive or not, by id.
    pub knowers: Vec<NodeId>,
}

impl Manifest {
    /// The partition of that id.
    pub fn entry(&self, id: &PartitionId) -> Option<&ManifestEntry> {
        self.partitions.get(&id.date).filter(|entry| entry.known.id == *id)
    }

    /// Makes the view of one data set. `alive` are the newest announcements of the nodes that are alive, in any order.
    pub fn build<'a>(
        expected: &ExpectedData,
        dataset: DatasetId,
        alive: impl IntoIterator<Item = &'a Announcement>,
        stored: &StoredManifest,
    ) -> Manifest {
        let alive: BTreeMap<&NodeId, &Announcement> = alive.into_iter().map(|a| (&a.origin, a)).collect();
        let mut unheard = Vec::new();
        let mut said: BTreeMap<Date, Vec<Saying>> = BTreeMap::new();
        let mut of_others: Vec<(&KnownPartition, bool)> = Vec::new();
        for (node, team) in &expected.members {
            let Some(word) = word_of(alive.get(node).copied(), stored.nodes.get(node)) else {
                unheard.extend((!expected.joined.contains(node)).then(|| node.clone()));
                continue;
            };
            let Some(range) = expected.ranges.get(team) else { continue };
            for known in word.known.iter().filter(|known| known.dataset == dataset) {
                if !range.contains(known.id.date) {
                    of_others.push((known, word.alive));
                    continue;
                }
                let saying = Saying { node, team, known, alive: word.alive, changed: word.changed };
                said.entry(known.id.date).or_default().push(saying);
            }
        }
        let mut partitions = BTreeMap::new();
        let mut conflicts = BTreeMap::new();
        for (date, sayings) in said {
            let live: Vec<&Saying> = sayings.iter().filter(|saying| saying.alive).collect();
            let live_ids: BTreeSet<PartitionId> = live.iter().map(|saying| saying.known.id).collect();
            if live_ids.len() > 1 {
                conflicts.insert(date, live.iter().map(|saying| (saying.node.clone(), saying.known.id)).collect());
            }
            partitions.insert(date, entry(&sayings));
        }
        of_others.sort_by_key(|(_, alive)| !alive);
        let of_others = of_others.iter().map(|(known, _)| *known);
        let left_out = left_out(expected, dataset, of_others, &partitions, &unheard);
        Manifest { version: digest_of(&partitions, expected), partitions, unheard, conflicts, left_out }
    }

    /// The view of a data set that was added: what there is of it everybody knows, whoever has the files. `names` are
    /// those of all tables, `holders` who held each partition last.
    pub fn of_added(
        expected: &ExpectedData,
        dataset: DatasetId,
        names: &[String],
        version: &DatasetVersion,
        holders: &BTreeMap<PartitionId, Vec<NodeId>>,
    ) -> Manifest {
        let entry = |partition: &DatasetPartition| {
            let date = partition.known.id.date;
            let team = partition.team.as_ref().filter(|team| expected.ranges.contains_key(*team));
            let entry = ManifestEntry {
                known: KnownPartition { dataset, ..partition.known.clone() },
                team: team.or_else(|| expected.team_near(date))?.clone(),
                knowers: holders.get(&partition.known.id).cloned().unwrap_or_default(),
            };
            Some((date, entry))
        };
        let partitions: BTreeMap<Date, ManifestEntry> = version.partitions.iter().filter_map(entry).collect();
        Manifest {
            version: digest_of(&partitions, expected),
            partitions,
            unheard: Vec::new(),
            conflicts: BTreeMap::new(),
            left_out: LeftOut::of(dataset, names),
        }
    }

    /// The partitions of these days, in order.
    pub fn within(&self, range: DateRange) -> impl Iterator<Item = &ManifestEntry> {
        self.partitions.iter().filter(move |(date, _)| range.contains(**date)).map(|(_, entry)| entry)
    }
}

/// The days that only nodes of other teams have, in whose words they come, the living first. While a member of the
/// day's own team was never heard, it may have it.
fn left_out<'a>(
    expected: &ExpectedData,
    dataset: DatasetId,
    of_others: impl Iterator<Item = &'a KnownPartition>,
    partitions: &BTreeMap<Date, ManifestEntry>,
    unheard: &[NodeId],
) -> LeftOut {
    let may_come = |team: &Team| unheard.iter().any(|node| expected.members.get(node) == Some(team));
    let mut left_out = LeftOut::of(dataset, &expected.tables);
    for known in of_others.filter(|known| !partitions.contains_key(&known.id.date)) {
        let date = known.id.date;
        let team = expected.ranges.iter().find(|(_, range)| range.contains(date)).map(|(team, _)| team);
        if !team.is_some_and(may_come) {
            let rows = known.stats.as_ref().map(|stats| stats.rows);
            left_out.insert(date, LeftOutDay { team: team.cloned(), rows });
        }
    }
    left_out
}

/// One node's word for one day.
struct Saying<'a> {
    node: &'a NodeId,
    team: &'a Team,
    known: &'a KnownPartition,
    alive: bool,
    changed: u64,
}

/// What a node says it knows.
struct Word<'a> {
    known: &'a [KnownPartition],
    alive: bool,
    /// When the word last changed, in the order of the stored manifest; only compared between dead nodes.
    changed: u64,
}

/// `None` if the node's list is not known. A live node whose list has not arrived yet counts with its stored list only
/// if that is the one it means; while it has not listed its files, what it last said stands as if it were dead.
fn word_of<'a>(said: Option<&'a Announcement>, stored: Option<&'a StoredNode>) -> Option<Word<'a>> {
    let as_stored =
        |alive| stored.map(|stored| Word { known: &stored.inventory.known, alive, changed: stored.changed });
    match said {
        None => as_stored(false),
        Some(said) if said.known_digest == UNLISTED => as_stored(false),
        Some(Announcement { known: Some(known), .. }) => Some(Word { known, alive: true, changed: 0 }),
        Some(said) if stored.is_some_and(|stored| stored.inventory.known_digest == said.known_digest) => {
            as_stored(true)
        }
        Some(_) => None,
    }
}

/// The entry of a day; there is at least one saying.
fn entry(sayings: &[Saying]) -> ManifestEntry {
    let live_votes = |id: PartitionId| sayings.iter().filter(|s| s.alive && s.known.id == id).count();
    let chosen = sayings
        .iter()
        .max_by_key(|saying| (live_votes(saying.known.id), saying.changed, saying.known.id))
        .expect("a day is listed because somebody said it");
    let id = chosen.known.id;
    let agreeing: Vec<&Saying> = sayings.iter().filter(|saying| saying.known.id == id).collect();
    let stats: Option<&PartitionStats> = agreeing.iter().find_map(|saying| saying.known.stats.as_ref());
    // Of the dead only those who agree: what they have is another partition for good, as far as anybody can tell.
    let knowers = sayings.iter().filter(|saying| saying.alive || saying.known.id == id);
    let knowers: BTreeSet<&NodeId> = knowers.map(|saying| saying.node).collect();
    ManifestEntry {
        known: KnownPartition { stats: stats.cloned(), ..*chosen.known },
        team: chosen.team.clone(),
        knowers: knowers.into_iter().cloned().collect(),
    }
}

fn digest_of(partitions: &BTreeMap<Date, ManifestEntry>, expected: &ExpectedData) -> u128 {
    let mut text = String::new();
    for entry in partitions.values() {
        text.push_str(&format!("{}\n", entry.known.id));
    }
    for (team, range) in &expected.ranges {
        text.push_str(&format!("{team} {}..{}\n", range.from, range.to));
    }
    xxh3_128(text.as_bytes())
}

/// What every node last said of its partitions, kept on the Leader's disk so that the dead are not forgotten with it.
/// It belongs to certain data sets, members and dates; with others start with an empty one. At most one entry per
/// member is kept by a caller that offers only accepted announcements.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredManifest {
    /// Counts the changes.
    changes: u64,
    nodes: BTreeMap<NodeId, StoredNode>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct StoredNode {
    /// The count of changes when its list last changed.
    changed: u64,
    #[serde(flatten)]
    inventory: Inventory,
}

/// One change of a [`StoredManifest`], as it is journalled.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredChange {
    /// The node has a new partition list.
    Inventory { node: NodeId, inventory: Inventory },
    /// The node has started or stopped serving these partitions.
    Holds { node: NodeId, toggled: Vec<PartitionId> },
}

impl StoredManifest {
    /// Replaces a node's inventory by the one that it announces, and returns the change, if there is one. An
    /// announcement whose list has not arrived changes nothing.
    pub fn replace(&mut self, announcement: &Announcement) -> Option<StoredChange> {
        let Announcement { origin, incarnation, sequence, known_digest, holds, .. } = announcement.clone();
        let change = match self.nodes.get_mut(&origin).map(|node| &mut node.inventory) {
            _ if known_digest == UNLISTED => return None,
            Some(before) if before.known_digest == known_digest => {
                (before.incarnation, before.sequence) = (incarnation, sequence);
                let toggled = Some(toggled(&holds, &before.holds)).filter(|toggled| !toggled.is_empty())?;
                StoredChange::Holds { node: origin, toggled }
            }
            _ => {
                let (known, holds) = (announcement.known.as_ref()?.to_vec(), holds.to_vec());
                let inventory = Inventory { incarnation, sequence, known_digest, known, holds };
                StoredChange::Inventory { node: origin, inventory }
            }
        };
        self.apply(&change);
        Some(change)
    }

    /// Takes an inventory that another node stored if it has a newer list, and returns the change.
    pub fn import(&mut self, node: NodeId, inventory: Inventory) -> Option<StoredChange> {
        let before = self.nodes.get(&node).map(|node| node.inventory.version());
        let change =
            inventory.version().supersedes(before.as_ref()).then_some(StoredChange::Inventory { node, inventory });
        change.inspect(|change| self.apply(change))
    }

    /// Applies a change that [`StoredManifest::replace`] or [`StoredManifest::import`] returned.
    pub fn apply(&mut self, change: &StoredChange) {
        self.changes += 1;
        match change {
            StoredChange::Inventory { node, inventory } => {
                self.nodes.insert(node.clone(), StoredNode { changed: self.changes, inventory: inventory.clone() });
            }
            StoredChange::Holds { node, toggled: changed } => {
                if let Some(StoredNode { inventory, .. }) = self.nodes.get_mut(node) {
                    inventory.holds = toggled(changed, &inventory.holds);
                }
            }
        }
    }

    /// Returns all inventories, the least recently changed first. Importing them in this order preserves it.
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
            hash.update(&node.inventory.known_digest.to_le_bytes());
        }
        hash.digest()
    }

    /// Counts the changes that this process and those before it have seen: as long as it stays, so does what is stored,
    /// but for how often the nodes said it.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// What the node said last that it knows; `None` if it never did.
    pub fn known_by(&self, node: &NodeId) -> Option<&[KnownPartition]> {
        self.nodes.get(node).map(|node| node.inventory.known.as_slice())
    }

    /// What the node held when it was heard last.
    pub fn held_by(&self, node: &NodeId) -> &[PartitionId] {
        self.nodes.get(node).map_or(&[], |node| &node.inventory.holds)
    }

    /// Who held each partition when last heard, by id.
    pub fn last_held(&self) -> BTreeMap<PartitionId, Vec<NodeId>> {
        let mut held: BTreeMap<PartitionId, Vec<NodeId>> = BTreeMap::new();
        for (id, node) in &self.nodes {
            node.inventory.holds.iter().for_each(|partition| held.entry(*partition).or_default().push(id.clone()));
        }
        held
    }

    /// Who held the partition when last heard, by id: to name whose loss made a hole.
    pub fn last_holders(&self, partition: &PartitionId) -> Vec<NodeId> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.inventory.holds.binary_search(partition).is_ok())
            .map(|(id, _)| id.clone())
            .collect()
    }
}

#[cfg(test)]
#[path = "manifest_tests.rs"]
mod tests;

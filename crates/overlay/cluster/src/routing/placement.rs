//! Replica placement by rendezvous hashing with bounded load.
//!
//! The Leader computes the placement and publishes it in its announcement, and each node then loads its partitions. A
//! briefly unreachable member keeps its partitions, so a restart moves no data. A member that the caller marks as
//! *lost* is skipped until it returns.
//!
//! # Algorithm
//!
//! Each member of a team is scored for each date by a hash. The members with the highest scores receive the partition,
//! except those that already store their fair share of the team's bytes. With n replicas, a member exceeds its fair
//! share by less than n partitions.
//!
//! The score depends on the date and not on the digest, so a partition that is ingested again stays on its nodes.
//! Partitions are also processed in the order of a hash of the date, so adding or removing one rarely moves the others.
//!
//! A partition that no team owns is placed among all members in the same way, but is scored by its digest: a table
//! without a time column has the same date in all its partitions.
//!
//! # Failure domains
//!
//! Two members *share fate* if the loss of a single node disconnects both from the Leader. Such a node is a *cut node*
//! (articulation point). For example, with the links Leader-B, B-C and B-D, members C and D share fate because both
//! depend on B.
//!
//! Shared fate divides the members into disjoint groups. Whichever member receives the first replica, a greedy choice
//! therefore finds a second one in another group if there is one. Avoiding shared fate and shared hosts takes priority
//! over balance.
//!
//! The first replica goes to a member that already has the files, if one is available, so that it can serve queries
//! while the others fetch theirs. The other replicas are chosen regardless of which members have the files. Members
//! that joined later thus receive their share, and few replicas move when the membership changes.
//!
//! # Invariants
//!
//! - The same input produces the same placement on every host.
//! - A partition is placed only on members of its team, if it has one, and at most once on each.
//! - A partition is placed on a lost member only if no other member could store it.
//! - A member with a full disk receives a new partition only if no other member could store it.
//! - While the members and the configured partitions are unchanged, every partition stays on its nodes. A write
//!   therefore moves no existing partition.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use overlay_core::{Date, NodeId, PartitionId, Team};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

use super::Graph;
use super::inventory::symmetric_difference;

/// The replication factor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Replicas {
    /// This many replicas (at least 1), or one per member if the team has fewer members.
    Count(u32),
    /// One replica on every member of the team.
    All,
}

/// The properties of a partition that affect its placement.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PartitionToPlace {
    pub id: PartitionId,
    /// The weight of the partition. Unlike the row count, it is known before parsing.
    pub csv_bytes: u64,
    /// The team whose members store the partition, or `None` for all members.
    pub team: Option<Team>,
    /// Whether every eligible member stores the partition, regardless of the replication factor.
    pub is_on_every_member: bool,
    /// The nodes that have the partition's files, whether or not they are alive.
    pub nodes_with_files: Vec<NodeId>,
    /// Whether a live node has the partition, so that other nodes can fetch it.
    pub is_fetchable: bool,
    /// Whether the partition belongs to an imported table. No host has source files for it.
    pub is_imported: bool,
}

/// All inputs that determine a placement.
#[derive(Debug, Clone)]
pub struct PlacementInput {
    /// The node that computes the placement. `incarnation` is that node's incarnation.
    pub leader: NodeId,
    pub incarnation: u64,
    /// The node from which connectivity is analyzed. This is the first node in the succession and not the current
    /// Leader, so that a failover moves no data.
    pub root: NodeId,
    /// The members that store data, whether or not they are alive.
    pub members: BTreeMap<NodeId, Team>,
    /// The members that have been unreachable for so long that their replicas are placed elsewhere.
    pub lost_members: BTreeSet<NodeId>,
    /// The host of each member. A member without an entry is assumed to have its own host.
    pub hosts: BTreeMap<NodeId, String>,
    pub partitions: Vec<PartitionToPlace>,
    /// The configured links, whether or not they are up.
    pub graph: Graph,
    pub replicas: Replicas,
    /// The current placement, which may have been computed by another Leader.
    pub previous_placement: Option<Arc<Placement>>,
    /// The partitions of a write that is waiting for its replicas.
    pub pending_partitions: BTreeSet<PartitionId>,
    /// The members that are unreachable now. Pending partitions avoid them, so that the write gets all its replicas.
    pub unreachable_members: BTreeSet<NodeId>,
    /// The members whose disks are full, each with the partitions that it already stores.
    pub full_members: BTreeMap<NodeId, BTreeSet<PartitionId>>,
}

/// The nodes that should store each partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub leader: NodeId,
    pub incarnation: u64,
    /// A digest of the replica nodes and of the unplaceable and added partitions. Equal versions have equal content,
    /// regardless of which Leader computed them.
    pub version: u64,
    /// The replica nodes of each partition, in order of preference.
    #[serde(rename = "holders")]
    pub replica_nodes: BTreeMap<PartitionId, Vec<NodeId>>,
    /// The partitions that cannot be placed because no member of their team has their files.
    #[serde(rename = "homeless")]
    pub unplaceable_partitions: Vec<PartitionId>,
    /// The partitions of imported tables.
    #[serde(default)]
    pub added: BTreeSet<PartitionId>,
    /// Digest of the input without the partitions of imported tables. Partitions are rebalanced when it changes.
    #[serde(default)]
    pub basis: u64,
}

impl Placement {
    /// Returns the delta between this placement and `base`. The operation is its own inverse, so it both encodes and
    /// decodes a delta. A delta lists new and changed partitions with their new nodes, and removed partitions with
    /// their nodes from `base`.
    pub fn symmetric_diff(&self, base: &Placement) -> Placement {
        let changed = self.replica_nodes.iter().filter(|(id, nodes)| base.replica_nodes.get(id) != Some(nodes));
        let removed = base.replica_nodes.iter().filter(|(id, _)| !self.replica_nodes.contains_key(id));
        Placement {
            leader: self.leader.clone(),
            replica_nodes: changed.chain(removed).map(|(id, nodes)| (*id, nodes.clone())).collect(),
            unplaceable_partitions: symmetric_difference(&self.unplaceable_partitions, &base.unplaceable_partitions),
            added: &self.added ^ &base.added,
            ..*self
        }
    }

    /// Returns the partitions that `node` should store, sorted by id.
    pub fn partitions_on(&self, node: &NodeId) -> Vec<PartitionId> {
        self.replica_nodes.iter().filter(|(_, nodes)| nodes.contains(node)).map(|(id, _)| *id).collect()
    }
}

/// Computes the placement.
pub fn place(input: &PlacementInput) -> Placement {
    let cut_nodes = cut_nodes(input);
    let teams: BTreeSet<Option<&Team>> = input.members.values().map(Some).chain([None]).collect();
    let fair_shares: BTreeMap<_, u64> = teams.into_iter().map(|team| (team, fair_share(input, team))).collect();
    let mut partitions: Vec<&PartitionToPlace> = input.partitions.iter().collect();
    // The sort is stable, so partitions with the same date stay in table order regardless of their digests.
    partitions.sort_by_cached_key(|partition| hash(partition.id.date, ""));
    let basis = input_digest(input);
    let previous = input.previous_placement.as_deref().filter(|previous| previous.basis == basis);
    let previous_nodes =
        |partition: &PartitionToPlace| previous.and_then(|previous| previous.replica_nodes.get(&partition.id));
    // Place new partitions last, when the load from the existing ones is known.
    partitions.sort_by_cached_key(|partition| previous_nodes(partition).is_none());
    let mut bytes_placed: BTreeMap<&NodeId, u64> = BTreeMap::new();
    let mut replica_nodes = BTreeMap::new();
    let mut unplaceable_partitions = Vec::new();
    for partition in partitions {
        let mut eligible_members = eligible_members(input, partition);
        // A member that has the source files can serve the partition without a replica.
        let has_room = |member: &&NodeId| {
            input
                .full_members
                .get(*member)
                .is_none_or(|stored| stored.contains(&partition.id) || partition.nodes_with_files.contains(member))
        };
        if eligible_members.iter().any(has_room) {
            eligible_members.retain(has_room);
        }
        if eligible_members.is_empty() {
            unplaceable_partitions.push(partition.id);
            continue;
        }
        let replica_count = match input.replicas {
            Replicas::Count(count) if !partition.is_on_every_member => {
                eligible_members.len().min(count.max(1) as usize)
            }
            Replicas::Count(_) | Replicas::All => eligible_members.len(),
        };
        let fair_share = fair_shares.get(&partition.team.as_ref()).copied().unwrap_or(0);
        let mut chosen_nodes: Vec<NodeId> = Vec::with_capacity(replica_count);
        let is_avoided = |member: &NodeId| {
            input.unreachable_members.contains(member) && input.pending_partitions.contains(&partition.id)
        };
        let is_valid = |nodes: &&Vec<NodeId>| {
            nodes.len() == replica_count && nodes.iter().all(|id| eligible_members.contains(id) && !is_avoided(id))
        };
        for node in previous_nodes(partition).filter(is_valid).into_iter().flatten() {
            *bytes_placed.entry(node).or_default() += partition.csv_bytes;
            chosen_nodes.push(node.clone());
        }
        // The cut nodes whose loss would disconnect all replicas chosen so far from the Leader.
        let mut shared_cut_nodes: Option<BTreeSet<NodeId>> = None;
        while chosen_nodes.len() < replica_count {
            let best = eligible_members.iter().filter(|member| !chosen_nodes.contains(member)).min_by_key(|member| {
                let shares_fate = shared_cut_nodes
                    .as_ref()
                    .is_some_and(|nodes| !nodes.is_empty() && !nodes.is_disjoint(&cut_nodes[**member]));
                let host = input.hosts.get(**member);
                let shares_host = host.is_some() && chosen_nodes.iter().any(|other| input.hosts.get(other) == host);
                let must_fetch = !partition.nodes_with_files.contains(member);
                let member_bytes = bytes_placed.get(*member).copied().unwrap_or(0);
                // Prefer the least loaded member if all exceed their fair share, which can happen when only some
                // members have the files.
                let excess = if member_bytes < fair_share { 0 } else { member_bytes };
                let score = match partition.team {
                    Some(_) => hash(partition.id.date, member.as_str()),
                    None => xxh3_64_with_seed(member.as_str().as_bytes(), partition.id.digest as u64),
                };
                let first_must_fetch = chosen_nodes.is_empty() && must_fetch;
                (is_avoided(member), shares_fate, shares_host, first_must_fetch, excess, u64::MAX - score, **member)
            });
            let best = *best.expect("an eligible member remains because the replica count is capped");
            shared_cut_nodes = Some(match shared_cut_nodes {
                None => cut_nodes[best].clone(),
                Some(shared) => &shared & &cut_nodes[best],
            });
            *bytes_placed.entry(best).or_default() += partition.csv_bytes;
            chosen_nodes.push(best.clone());
        }
        replica_nodes.insert(partition.id, chosen_nodes);
    }
    unplaceable_partitions.sort();
    let added =
        input.partitions.iter().filter(|partition| partition.is_imported).map(|partition| partition.id).collect();
    Placement {
        leader: input.leader.clone(),
        incarnation: input.incarnation,
        version: content_digest(&replica_nodes, &unplaceable_partitions, &added),
        replica_nodes,
        unplaceable_partitions,
        added,
        basis,
    }
}

/// Computes the digest of the input, without imported tables. The digest may differ between platforms, so a
/// failover to a Leader on another platform can trigger one extra rebalancing.
fn input_digest(input: &PlacementInput) -> u64 {
    let mut hasher = Xxh3::new();
    (&input.root, &input.members, &input.lost_members, &input.hosts, input.replicas).hash(&mut hasher);
    input.graph.links().for_each(|link| link.hash(&mut hasher));
    input
        .partitions
        .iter()
        .filter(|partition| !partition.is_imported)
        .for_each(|partition| partition.hash(&mut hasher));
    hasher.finish()
}

/// Returns the members that may store a partition: the members of its team that are not lost and that have its files or
/// can fetch them. If there are none, returns the team members that have the files, even if they are lost.
fn eligible_members<'a>(input: &'a PlacementInput, partition: &PartitionToPlace) -> BTreeSet<&'a NodeId> {
    let team_members = || {
        input
            .members
            .iter()
            .filter(|(_, team)| partition.team.as_ref().is_none_or(|owner| owner == *team))
            .map(|(member, _)| member)
    };
    let has_files = |member: &&NodeId| partition.nodes_with_files.contains(member);
    let is_available = |member: &&NodeId| !input.lost_members.contains(*member);
    let available_members: BTreeSet<&NodeId> =
        team_members().filter(is_available).filter(|member| partition.is_fetchable || has_files(member)).collect();
    if available_members.is_empty() { team_members().filter(has_files).collect() } else { available_members }
}

/// Returns the team's total bytes times the replication factor, divided by the number of members that are not lost.
/// Without a team, all bytes and all members count.
fn fair_share(input: &PlacementInput, team: Option<&Team>) -> u64 {
    let team_members = || input.members.iter().filter(|(_, other)| team.is_none_or(|team| *other == team));
    let available_count = team_members().filter(|(member, _)| !input.lost_members.contains(*member)).count();
    let member_count = if available_count == 0 { team_members().count().max(1) } else { available_count } as u64;
    let bytes = input
        .partitions
        .iter()
        .filter(|p| team.is_none() || p.team.as_ref() == team)
        .fold(0u64, |sum, p| sum.saturating_add(p.csv_bytes));
    match input.replicas {
        Replicas::All => bytes,
        Replicas::Count(count) => (bytes / member_count).saturating_mul(u64::from(count.max(1)).min(member_count)),
    }
}

/// Returns, for each member, the nodes whose loss disconnects it from the Leader: the member itself and every cut node
/// between them. The Leader's set is empty, because losing the Leader ends the query anyway.
fn cut_nodes(input: &PlacementInput) -> BTreeMap<&NodeId, BTreeSet<NodeId>> {
    let reachable = input.graph.reachable(&input.root);
    let mut cut_nodes_by_member: BTreeMap<&NodeId, BTreeSet<NodeId>> =
        input.members.keys().map(|member| (member, BTreeSet::from([member.clone()]))).collect();
    cut_nodes_by_member.insert(&input.root, BTreeSet::new());
    for failed_node in reachable.iter().filter(|node| **node != input.root) {
        let still_reachable = input.graph.subgraph(&|node| node != failed_node).reachable(&input.root);
        for (member, nodes) in &mut cut_nodes_by_member {
            if reachable.contains(*member) && !still_reachable.contains(*member) {
                nodes.insert(failed_node.clone());
            }
        }
    }
    cut_nodes_by_member
}

fn hash(date: Date, text: &str) -> u64 {
    xxh3_64(&[&date.days().to_le_bytes(), text.as_bytes()].concat())
}

fn content_digest(
    replica_nodes: &BTreeMap<PartitionId, Vec<NodeId>>,
    unplaceable_partitions: &[PartitionId],
    added: &BTreeSet<PartitionId>,
) -> u64 {
    let json = serde_json::to_vec(&(replica_nodes, unplaceable_partitions, added))
        .expect("partition ids serialize as strings");
    xxh3_64(&json)
}

#[cfg(test)]
#[path = "placement_tests.rs"]
mod tests;

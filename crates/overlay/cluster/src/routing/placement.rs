//! Replica placement by rendezvous hashing with bounded load.
//!
//! The Leader computes the placement and publishes it in its announcement, and each node then loads its partitions. A
//! briefly unreachable member keeps its partitions, so a restart moves no data. A member that the caller marks as
//! *lost* is skipped until it returns.
//!
//! # Algorithm
//!
//! 1. Each replica stays where it is, if it can.
//! 2. A lost replica is replaced on the emptiest member. For a new partition, each member of the team is scored by a hash of the date. The highest score wins, among the
//!    members that do not store their fair share of the team's bytes yet. With n replicas, a member exceeds its fair share by
//!    less than n partitions.
//! 3. If the members have changed, those above their fair share pass replicas to the emptiest. A join or a leave
//!    therefore moves about one member's share.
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
//! The first replica goes to a member that already has the files, if one is below its fair share, so that it can serve
//! queries while the others fetch theirs.
//!
//! # Invariants
//!
//! - The same input, including the previous placement, produces the same placement on every host.
//! - A partition is placed only on members of its team, if it has one, and at most once on each.
//! - A partition is placed on a lost member only if no other member could store it.
//! - A member with a full disk receives a new partition only if no other member could store it.
//! - While the members and the configured partitions are unchanged, every partition stays on its nodes. A write
//!   therefore moves no existing partition.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::rc::Rc;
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
    /// The host of each member, or the router that it is behind. A member without an entry is assumed to have its own host.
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
    let basis = input_digest(input);
    let previous = input.previous_placement.as_deref();
    let has_changed = previous.is_some_and(|previous| previous.basis != basis);
    let mut partitions: Vec<&PartitionToPlace> = input.partitions.iter().collect();
    // The sort is stable, so partitions with the same date stay in table order regardless of their digests.
    partitions.sort_by_cached_key(|partition| hash(partition.id.date, ""));
    let mut layout = Layout::new(input);
    let mut placed = Vec::new();
    let mut incomplete = Vec::new();
    let mut unplaceable_partitions = Vec::new();
    for partition in partitions {
        let eligible = layout.eligible_members(partition);
        if eligible.is_empty() {
            unplaceable_partitions.push(partition.id);
            continue;
        }
        let count = match input.replicas {
            Replicas::Count(count) if !partition.is_on_every_member => eligible.len().min(count.max(1) as usize),
            Replicas::Count(_) | Replicas::All => eligible.len(),
        };
        let mut nodes = Vec::with_capacity(count);
        for node in previous.and_then(|previous| previous.replica_nodes.get(&partition.id)).into_iter().flatten() {
            let may_stay = nodes.len() < count && eligible.contains(node) && !layout.is_avoided(partition, node);
            let may_move = has_changed && count < eligible.len();
            if may_stay && !(may_move && layout.has_safer_member(&nodes, node, &eligible)) {
                layout.add(partition, node, &mut nodes);
            }
        }
        if nodes.len() < count {
            incomplete.push((placed.len(), count, eligible));
        }
        placed.push((partition, nodes));
    }
    // New replicas come last, when the load from the existing ones is known.
    for (index, count, eligible) in incomplete {
        let (partition, nodes) = &mut placed[index];
        layout.fill(partition, nodes, count, &eligible);
    }
    if has_changed {
        layout.rebalance(&mut placed);
    }

    unplaceable_partitions.sort();
    let replica_nodes =
        placed.into_iter().map(|(partition, nodes)| (partition.id, nodes.into_iter().cloned().collect())).collect();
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

/// A placement in progress.
struct Layout<'a> {
    input: &'a PlacementInput,
    cut_nodes: BTreeMap<&'a NodeId, BTreeSet<NodeId>>,
    fair_shares: BTreeMap<Option<&'a Team>, u64>,
    bytes_placed: BTreeMap<&'a NodeId, u64>,
    /// All members with their `bytes_placed`, the emptiest first.
    by_load: BTreeSet<(u64, &'a NodeId)>,
    /// The members of each team that are not lost. They are the eligible ones for most partitions.
    available: BTreeMap<Option<&'a Team>, Rc<BTreeSet<&'a NodeId>>>,
}

impl<'a> Layout<'a> {
    fn new(input: &'a PlacementInput) -> Layout<'a> {
        let teams: BTreeSet<Option<&Team>> = input.members.values().map(Some).chain([None]).collect();
        let mut fair_shares = BTreeMap::new();
        let mut available = BTreeMap::new();
        for team in teams {
            fair_shares.insert(team, fair_share(input, team));
            let members = team_members(input, team).filter(|member| !input.lost_members.contains(*member));
            available.insert(team, Rc::new(members.collect()));
        }
        let by_load = input.members.keys().map(|member| (0, member)).collect();
        Layout { input, cut_nodes: cut_nodes(input), fair_shares, bytes_placed: BTreeMap::new(), by_load, available }
    }

    /// Returns the members that may store a partition: the members of its team that are not lost and that have its files or
    /// can fetch them. If there are none, returns the team members that have the files, even if they are lost. A full
    /// member is included only if it needs no space for the partition, or all are full.
    fn eligible_members(&self, partition: &PartitionToPlace) -> Rc<BTreeSet<&'a NodeId>> {
        let input = self.input;
        let has_files = |member: &&NodeId| partition.nodes_with_files.contains(member);
        let mut eligible = self.available.get(&partition.team.as_ref()).cloned().unwrap_or_default();
        if !partition.is_fetchable {
            Rc::make_mut(&mut eligible).retain(has_files);
        }
        if eligible.is_empty() {
            eligible = Rc::new(team_members(input, partition.team.as_ref()).filter(has_files).collect());
        }
        // A member that has the source files can serve the partition without a replica.
        let has_room = |member: &&NodeId| {
            input.full_members.get(*member).is_none_or(|stored| stored.contains(&partition.id) || has_files(member))
        };
        if !input.full_members.is_empty() && eligible.iter().any(has_room) {
            Rc::make_mut(&mut eligible).retain(has_room);
        }
        eligible
    }

    fn set_bytes_on(&mut self, member: &'a NodeId, bytes: u64) {
        let previous = self.bytes_placed.insert(member, bytes).unwrap_or(0);
        self.by_load.remove(&(previous, member));
        self.by_load.insert((bytes, member));
    }

    fn bytes_on(&self, member: &NodeId) -> u64 {
        self.bytes_placed.get(member).copied().unwrap_or(0)
    }

    fn share_for(&self, partition: &PartitionToPlace) -> u64 {
        self.fair_shares.get(&partition.team.as_ref()).copied().unwrap_or(0)
    }

    fn is_avoided(&self, partition: &PartitionToPlace, member: &NodeId) -> bool {
        self.input.unreachable_members.contains(member) && self.input.pending_partitions.contains(&partition.id)
    }

    /// Returns whether the loss of one node would disconnect `member` and all `others`, and whether it shares a host with one.
    fn risk(&self, others: &[&NodeId], member: &NodeId) -> (bool, bool) {
        let cuts_all = |cut: &NodeId| others.iter().all(|other| self.cut_nodes[other].contains(cut));
        let shares_fate = !others.is_empty() && self.cut_nodes[member].iter().any(cuts_all);
        let host = self.input.hosts.get(member);
        (shares_fate, host.is_some() && others.iter().any(|other| self.input.hosts.get(*other) == host))
    }

    fn has_safer_member(&self, others: &[&NodeId], member: &NodeId, eligible: &BTreeSet<&NodeId>) -> bool {
        let risk = self.risk(others, member);
        risk != (false, false) && eligible.iter().any(|next| !others.contains(next) && self.risk(others, next) < risk)
    }

    fn add(&mut self, partition: &PartitionToPlace, member: &'a NodeId, nodes: &mut Vec<&'a NodeId>) {
        self.set_bytes_on(member, self.bytes_on(member) + partition.csv_bytes);
        nodes.push(member);
    }

    /// Adds the best of the `eligible` members to `nodes` until there are `count`.
    fn fill(
        &mut self,
        partition: &PartitionToPlace,
        nodes: &mut Vec<&'a NodeId>,
        count: usize,
        eligible: &BTreeSet<&'a NodeId>,
    ) {
        let mut remaining: BTreeSet<&NodeId> =
            eligible.iter().copied().filter(|member| !nodes.contains(member)).collect();
        // A replica that replaces a lost one goes to the emptiest member, so that nothing else has to move.
        let previous = self.input.previous_placement.as_ref();
        let is_repair = previous.is_some_and(|previous| previous.replica_nodes.contains_key(&partition.id));
        let share = if is_repair { 0 } else { self.share_for(partition) };
        while nodes.len() < count {
            let rank = |member: &&NodeId| {
                // Prefer the least loaded member if all exceed their fair share, which can happen when only some
                // members have the files.
                let excess = Some(self.bytes_on(member)).filter(|bytes| *bytes >= share);
                let first_must_fetch = nodes.is_empty() && !partition.nodes_with_files.contains(member);
                let score = match partition.team {
                    Some(_) => hash(partition.id.date, member.as_str()),
                    None => xxh3_64_with_seed(member.as_str().as_bytes(), partition.id.digest as u64),
                };
                (self.is_avoided(partition, member), self.risk(nodes, member), excess, first_must_fetch, Reverse(score))
            };
            // Ranking is needless once all the others are taken, and would be cubic for a partition on every member.
            let takes_all = !nodes.is_empty() && nodes.len() + remaining.len() == count;
            let best = if takes_all { remaining.first().copied() } else { remaining.iter().copied().min_by_key(rank) };
            let best = best.expect("an eligible member remains because the replica count is capped");
            remaining.remove(best);
            self.add(partition, best, nodes);
        }
    }

    /// Moves replicas from the members above their fair share to the emptiest ones.
    fn rebalance(&mut self, placed: &mut [(&PartitionToPlace, Vec<&'a NodeId>)]) {
        // A member that returns first gets back the files that it still has.
        placed.sort_by_cached_key(|(partition, nodes)| {
            let has_room = |member: &NodeId| self.bytes_on(member) < self.share_for(partition);
            !partition.nodes_with_files.iter().any(|member| has_room(member) && !nodes.contains(&member))
        });
        // The members that stay at their share without the replica give first, and the others only to those that stay
        // within theirs. Otherwise replicas would move in chains.
        for may_undershoot in [false, true] {
            for (partition, nodes) in placed.iter_mut() {
                let share = self.share_for(partition);
                let (donor_bytes_min, receiver_bytes_max) = match may_undershoot {
                    false => (share + partition.csv_bytes, share),
                    true => (share + 1, share.saturating_sub(partition.csv_bytes)),
                };
                for position in 0..nodes.len() {
                    let donor = nodes[position];
                    if self.bytes_on(donor) >= donor_bytes_min
                        && let Some(receiver) = self.receiver(partition, nodes, donor)
                        && self.bytes_on(receiver) <= receiver_bytes_max
                    {
                        self.set_bytes_on(donor, self.bytes_on(donor) - partition.csv_bytes);
                        self.set_bytes_on(receiver, self.bytes_on(receiver) + partition.csv_bytes);
                        nodes[position] = receiver;
                    }
                }
            }
        }
    }

    /// Returns the emptiest member that can take over the replica of `donor`, if that is worth the copy.
    fn receiver(&self, partition: &PartitionToPlace, nodes: &[&NodeId], donor: &NodeId) -> Option<&'a NodeId> {
        if partition.is_on_every_member || self.input.replicas == Replicas::All {
            return None;
        }
        // Across a gap of one partition, the two members would only swap their loads.
        let gap_min = (partition.csv_bytes * 3 / 2).max(self.share_for(partition) / 10);
        let others: Vec<&NodeId> = nodes.iter().copied().filter(|node| *node != donor).collect();
        let eligible = self.eligible_members(partition);
        let is_suitable = |member: &&NodeId| {
            eligible.contains(member)
                && !nodes.contains(member)
                && !self.is_avoided(partition, member)
                && self.risk(&others, member) <= self.risk(&others, donor)
        };
        let emptier = self.by_load.iter().take_while(|(bytes, _)| bytes + gap_min < self.bytes_on(donor));
        emptier.map(|(_, member)| *member).find(is_suitable)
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

/// Iterates over the members of a team, or over all members.
fn team_members<'a>(input: &'a PlacementInput, team: Option<&Team>) -> impl Iterator<Item = &'a NodeId> {
    input.members.iter().filter(move |(_, other)| team.is_none_or(|team| *other == team)).map(|(member, _)| member)
}

/// Returns the team's total bytes times the replication factor, divided by the number of members that are not lost.
/// Without a team, all bytes and all members count.
fn fair_share(input: &PlacementInput, team: Option<&Team>) -> u64 {
    let available_count = team_members(input, team).filter(|member| !input.lost_members.contains(*member)).count();
    let member_count =
        if available_count == 0 { team_members(input, team).count().max(1) } else { available_count } as u64;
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
    // Number the nodes in depth-first order. A parent cuts off each subtree that has no link to a lower number than its own
    // (Hopcroft and Tarjan, 1973).
    let mut numbers: BTreeMap<&NodeId, usize> = BTreeMap::new();
    let mut visits = Vec::new();
    let mut stack = vec![(&input.root, 0)];
    while let Some((node, parent)) = stack.pop() {
        if !numbers.contains_key(node) {
            numbers.insert(node, visits.len());
            stack.extend(input.graph.neighbors(node).map(|next| (next, visits.len())));
            visits.push((node, parent));
        }
    }
    let mut lowest = vec![usize::MAX; visits.len()];
    for (number, (node, parent)) in visits.iter().enumerate().rev() {
        lowest[number] = input.graph.neighbors(node).map(|next| numbers[next]).fold(lowest[number], usize::min);
        lowest[*parent] = lowest[*parent].min(lowest[number]);
    }
    let mut cuts_above = vec![BTreeSet::new(); visits.len()];
    for (number, (_, parent)) in visits.iter().enumerate().filter(|(_, (_, parent))| *parent > 0) {
        cuts_above[number] = cuts_above[*parent].clone();
        if lowest[number] >= *parent {
            cuts_above[number].insert(visits[*parent].0.clone());
        }
    }

    let mut cut_nodes_by_member = BTreeMap::from([(&input.root, BTreeSet::new())]);
    for member in input.members.keys().filter(|member| **member != input.root) {
        let mut nodes = numbers.get(member).map(|number| cuts_above[*number].clone()).unwrap_or_default();
        nodes.insert(member.clone());
        cut_nodes_by_member.insert(member, nodes);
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

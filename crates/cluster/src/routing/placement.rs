//! Where each partition should be, computed by the Leader and carried by its announcement. A member that is silent for
//! a moment keeps its place, so that a restart moves nothing; one that is gone for longer is passed over until it is
//! back. Who that is the caller says; making it so is the work of each node.
//!
//! Rendezvous hashing with bounded load. Each member of the team scores each date by a hash, and the best scores get
//! the partition, unless a member is already at its fair share of the team's bytes. A member thus ends with less than
//! its fair share plus one partition (with n replicas plus n: the last partitions may find all others full). The score
//! depends on the date, not on the digest: a day that is ingested again stays where it is. Partitions are handed out in
//! an order that is also a hash of the date, so a partition more or less shifts the bound only a little for those after
//! it.
//!
//! Replicas: two members *share fate* if one node's loss cuts both off from the Leader. In the tree of cut nodes two
//! members share fate exactly if they hang from the same child of the Leader; so whichever member is taken first, if
//! any two members do not share fate, one is left that does not share the first one's. Picking one replica after the
//! other finds it; it is preferred over balance, as are replicas on different hosts.
//!
//! The first replica goes to a member that has the files, if one is there: the others may have to fetch theirs, and
//! somebody has to answer meanwhile. The others go by the score alone, so that who joined later gets its share of them, and
//! few move when members come and go.
//!
//! While the members and the configured partitions stay the same, every partition keeps its holders. A write therefore
//! moves no partition other than those that it adds.
//!
//! Invariant: the same input gives the same placement, on every host; a partition is held only by members of its team,
//! each at most once, of which none is gone unless nobody else could hold it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use overlay_core::{NodeId, PartitionId, Team};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::Graph;
use super::inventory::toggled;

/// On how many members each partition is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Replicas {
    /// On this many, at least 1, or on all members of the team if they are fewer.
    Count(u32),
    /// On every member of the team.
    All,
}

/// One partition of the manifest, as placement sees it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ToPlace {
    pub id: PartitionId,
    /// Its weight. Known before it is parsed, which rows are not.
    pub csv_bytes: u64,
    pub team: Team,
    /// The nodes that have its files, alive or not.
    pub knowers: Vec<NodeId>,
    /// Whether a node that is alive has it, so that others can fetch it.
    pub is_within_reach: bool,
    /// Whether it is of a data set that was added: then no host has it with its own files.
    pub is_added: bool,
}

/// All that decides a placement.
#[derive(Debug, Clone)]
pub struct PlacementInput {
    /// Who computes it, and in which of its lives.
    pub leader: NodeId,
    pub incarnation: u64,
    /// From where members are reached: the first in succession, whoever leads now, so that nothing moves when another
    /// takes over.
    pub center: NodeId,
    /// The members that hold data, alive or not.
    pub members: BTreeMap<NodeId, Team>,
    /// Those of them that have been away for too long to be waited for.
    pub gone: BTreeSet<NodeId>,
    /// The machine of each member; members without one are taken to be on one of their own.
    pub hosts: BTreeMap<NodeId, String>,
    pub partitions: Vec<ToPlace>,
    /// The links as configured, up or not.
    pub graph: Graph,
    pub replicas: Replicas,
    /// The placement in force, whichever Leader computed it.
    pub previous: Option<Arc<Placement>>,
    /// The partitions of a write that is waiting for its replicas.
    pub pending: BTreeSet<PartitionId>,
    /// The members that are unreachable now. Pending partitions avoid them, so that the write gets all its replicas.
    pub absent: BTreeSet<NodeId>,
}

/// Who should hold what.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub leader: NodeId,
    pub incarnation: u64,
    /// Digest of what follows: equal versions say the same, whoever computed them.
    pub version: u64,
    /// The holders of each partition, in the order of preference.
    pub holders: BTreeMap<PartitionId, Vec<NodeId>>,
    /// Partitions that no member of their team has the files of.
    pub homeless: Vec<PartitionId>,
    /// Those of data sets that were added.
    #[serde(default)]
    pub added: BTreeSet<PartitionId>,
    /// Digest of the input without the partitions of added datasets. Partitions are rebalanced when it changes.
    #[serde(default)]
    pub basis: u64,
}

impl Placement {
    /// Converts the placement to its difference from `base`, or back again. In a difference, an entry of `holders` that
    /// equals the one in `base` stands for its removal.
    pub fn toggled(&self, base: &Placement) -> Placement {
        let changed = self.holders.iter().filter(|(id, holders)| base.holders.get(id) != Some(holders));
        let absent = base.holders.iter().filter(|(id, _)| !self.holders.contains_key(id));
        Placement {
            leader: self.leader.clone(),
            holders: changed.chain(absent).map(|(id, holders)| (*id, holders.clone())).collect(),
            homeless: toggled(&self.homeless, &base.homeless),
            added: &self.added ^ &base.added,
            ..*self
        }
    }

    /// What a node should hold, by id.
    pub fn holds(&self, node: &NodeId) -> Vec<PartitionId> {
        self.holders.iter().filter(|(_, holders)| holders.contains(node)).map(|(id, _)| *id).collect()
    }
}

/// Computes the placement.
pub fn place(input: &PlacementInput) -> Placement {
    let cut_nodes = cut_nodes(input);
    let mut fair_shares: BTreeMap<&Team, u64> = BTreeMap::new();
    for team in input.members.values() {
        fair_shares.entry(team).or_insert_with(|| fair_share(input, team));
    }
    let mut partitions: Vec<&ToPlace> = input.partitions.iter().collect();
    // Days of several data sets stay in the order in which these are named, whatever their digests have become.
    partitions.sort_by_cached_key(|partition| hash(&[partition.id.date.days()], ""));
    let basis = basis(input);
    let previous = input.previous.as_deref().filter(|previous| previous.basis == basis);
    let previous_holders = |partition: &ToPlace| previous.and_then(|previous| previous.holders.get(&partition.id));
    // New partitions come last, when the load of the others is known.
    partitions.sort_by_cached_key(|partition| previous_holders(partition).is_none());
    let mut bytes_held: BTreeMap<&NodeId, u64> = BTreeMap::new();
    let mut holders = BTreeMap::new();
    let mut homeless = Vec::new();
    for partition in partitions {
        let eligible = eligible(input, partition);
        if eligible.is_empty() {
            homeless.push(partition.id);
            continue;
        }
        let wanted = match input.replicas {
            Replicas::All => eligible.len(),
            Replicas::Count(count) => eligible.len().min(count.max(1) as usize),
        };
        let fair_share = fair_shares.get(&partition.team).copied().unwrap_or(0);
        let mut chosen: Vec<NodeId> = Vec::with_capacity(wanted);
        let is_avoided = |member: &NodeId| input.absent.contains(member) && input.pending.contains(&partition.id);
        let is_valid = |holders: &&Vec<NodeId>| {
            holders.len() == wanted && holders.iter().all(|id| eligible.contains(id) && !is_avoided(id))
        };
        for holder in previous_holders(partition).filter(is_valid).into_iter().flatten() {
            *bytes_held.entry(holder).or_default() += partition.csv_bytes;
            chosen.push(holder.clone());
        }
        // The cut nodes that stand between the Leader and every replica chosen so far.
        let mut shared: Option<BTreeSet<NodeId>> = None;
        while chosen.len() < wanted {
            let best = eligible.iter().filter(|member| !chosen.contains(member)).min_by_key(|member| {
                let shares_fate =
                    shared.as_ref().is_some_and(|s| !s.is_empty() && !s.is_disjoint(&cut_nodes[**member]));
                let host = input.hosts.get(**member);
                let shares_host = host.is_some() && chosen.iter().any(|other| input.hosts.get(other) == host);
                let must_fetch = !partition.knowers.contains(member);
                let held = bytes_held.get(*member).copied().unwrap_or(0);
                // Beyond every fair share, which happens where files are not everywhere, the least loaded is best.
                let excess = if held < fair_share { 0 } else { held };
                let score = hash(&[partition.id.date.days()], member.as_str());
                let is_first = chosen.is_empty();
                (
                    is_avoided(member),
                    shares_fate,
                    shares_host,
                    is_first && must_fetch,
                    excess,
                    u64::MAX - score,
                    **member,
                )
            });
            let best = *best.expect("fewer are chosen than are eligible");
            shared = Some(match shared {
                None => cut_nodes[best].clone(),
                Some(shared) => &shared & &cut_nodes[best],
            });
            *bytes_held.entry(best).or_default() += partition.csv_bytes;
            chosen.push(best.clone());
        }
        holders.insert(partition.id, chosen);
    }
    homeless.sort();
    let added = input.partitions.iter().filter(|partition| partition.is_added).map(|partition| partition.id).collect();
    Placement {
        leader: input.leader.clone(),
        incarnation: input.incarnation,
        version: version(&holders, &homeless, &added),
        holders,
        homeless,
        added,
        basis,
    }
}

/// Computes [`Placement::basis`]. Platforms may disagree on it, which costs one rebalancing when the Leader changes.
fn basis(input: &PlacementInput) -> u64 {
    let mut hasher = Xxh3::new();
    (&input.center, &input.members, &input.gone, &input.hosts, input.replicas).hash(&mut hasher);
    input.graph.links().for_each(|link| link.hash(&mut hasher));
    input.partitions.iter().filter(|partition| !partition.is_added).for_each(|partition| partition.hash(&mut hasher));
    hasher.finish()
}

/// Who may hold it: the members of its team that are there, if they have its files or can fetch them. If none is, those
/// that have them all the same: somebody has to be waited for.
fn eligible<'a>(input: &'a PlacementInput, partition: &ToPlace) -> BTreeSet<&'a NodeId> {
    let of_team = || input.members.iter().filter(|(_, team)| **team == partition.team).map(|(member, _)| member);
    let has_files = |member: &&NodeId| partition.knowers.contains(member);
    let is_there = |member: &&NodeId| !input.gone.contains(*member);
    let there: BTreeSet<&NodeId> =
        of_team().filter(is_there).filter(|member| partition.is_within_reach || has_files(member)).collect();
    if there.is_empty() { of_team().filter(has_files).collect() } else { there }
}

/// Bytes of the team times replicas, divided by the members of the team that are there.
fn fair_share(input: &PlacementInput, team: &Team) -> u64 {
    let of_team = || input.members.iter().filter(|(_, other)| *other == team);
    let there = of_team().filter(|(member, _)| !input.gone.contains(*member)).count();
    let members = if there == 0 { of_team().count().max(1) } else { there } as u64;
    let bytes =
        input.partitions.iter().filter(|p| p.team == *team).fold(0u64, |sum, p| sum.saturating_add(p.csv_bytes));
    match input.replicas {
        Replicas::All => bytes,
        Replicas::Count(count) => (bytes / members).saturating_mul(u64::from(count.max(1)).min(members)),
    }
}

/// For each member, the nodes whose loss cuts it off from the Leader: itself, and every cut node on the way. Empty for
/// the Leader, whose own loss ends the query anyway.
fn cut_nodes(input: &PlacementInput) -> BTreeMap<&NodeId, BTreeSet<NodeId>> {
    let reachable = input.graph.reachable(&input.center);
    let mut cut: BTreeMap<&NodeId, BTreeSet<NodeId>> =
        input.members.keys().map(|member| (member, BTreeSet::from([member.clone()]))).collect();
    cut.insert(&input.center, BTreeSet::new());
    for lost in reachable.iter().filter(|node| **node != input.center) {
        let left = input.graph.among(&|node| node != lost).reachable(&input.center);
        for (member, nodes) in &mut cut {
            if reachable.contains(*member) && !left.contains(*member) {
                nodes.insert(lost.clone());
            }
        }
    }
    cut
}

fn hash(numbers: &[i32], text: &str) -> u64 {
    let mut bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    bytes.extend_from_slice(text.as_bytes());
    xxh3_64(&bytes)
}

fn version(
    holders: &BTreeMap<PartitionId, Vec<NodeId>>,
    homeless: &[PartitionId],
    added: &BTreeSet<PartitionId>,
) -> u64 {
    let text = serde_json::to_vec(&(holders, homeless, added)).expect("partition ids are written as text");
    xxh3_64(&text)
}

#[cfg(test)]
#[path = "placement_tests.rs"]
mod tests;

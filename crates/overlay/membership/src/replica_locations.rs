//! The interface to the placement: where replicas belong, and which members have them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::consensus::WriteMode;
use overlay_cluster::routing::{NodeState, Placement, Replicas};
use overlay_core::{DateRange, NodeId, PartitionId, Team};
use tokio::sync::watch;

use crate::Membership;
use crate::member_table::leaving_members;
use crate::placement::update_interval;

/// Reads the placement and the locations of replicas. Each call takes the membership lock; the handle does not hold it.
#[derive(Clone, Copy)]
pub struct PlacementHandle<'a> {
    membership: &'a Membership,
}

impl Membership {
    /// Returns the handle to the placement of partitions.
    pub fn placement(&self) -> PlacementHandle<'_> {
        PlacementHandle { membership: self }
    }
}

impl PlacementHandle<'_> {
    /// Returns the current placement.
    pub fn current(&self) -> Option<Arc<Placement>> {
        self.membership.lock().placer.current().cloned()
    }

    /// Subscribes to changes of the placement.
    pub fn changes(&self) -> watch::Receiver<Option<Arc<Placement>>> {
        self.membership.placement.subscribe()
    }

    /// Returns the least time between two placements, which is zero unless there are many tables.
    pub fn update_interval(&self) -> Duration {
        update_interval(&self.membership.catalog().current())
    }

    /// Returns the live nodes that currently serve a partition.
    pub fn replica_nodes(&self, id: &PartitionId) -> Vec<NodeId> {
        let state = self.membership.lock();
        let serving = state.announcements.iter().filter(|peer| peer.loaded_partitions.binary_search(id).is_ok());
        serving.map(|peer| peer.origin.clone()).collect()
    }

    /// Returns the nodes that last announced a partition, whether or not they are alive.
    pub fn last_replica_nodes(&self, id: &PartitionId) -> Vec<NodeId> {
        self.membership.lock().inventories.stored().last_replica_nodes(id)
    }

    /// Returns whether all of `nodes` serve the partition. Returns false if `nodes` is empty.
    pub fn is_held_by_all(&self, id: &PartitionId, nodes: &[NodeId]) -> bool {
        let serving = self.replica_nodes(id);
        !nodes.is_empty() && nodes.iter().all(|node| serving.contains(node))
    }

    /// Returns whether the partition is placed only on other nodes and all of them serve it. Always false while this
    /// node is leaving, because it keeps its replicas until the Leader has confirmed the handover.
    pub fn is_held_elsewhere(&self, id: &PartitionId) -> bool {
        if self.membership.is_leaving() {
            return false;
        }
        let placed = self.current().and_then(|placement| placement.replica_nodes.get(id).cloned());
        placed.is_some_and(|placed| !placed.contains(&self.membership.me) && self.is_held_by_all(id, &placed))
    }

    /// Returns how many replicas a write waits for, given the live nodes on which its partition is `placed`. That is all of
    /// them, except for a small table that is placed on every node: it needs the usual number, at least two, and at least one
    /// for each voter near the Leader.
    pub fn replicas_awaited(&self, placed: &[&NodeId]) -> usize {
        let state = self.membership.lock();
        let Replicas::Count(count) = self.membership.config.effective_replicas(state.members.nodes()) else {
            return placed.len();
        };
        let near_voter_count =
            placed.iter().filter(|id| **id == &self.membership.me || state.is_near_voter(id)).count();
        placed.len().min(near_voter_count.max(count.max(2) as usize))
    }

    /// Returns how many nodes of `node`'s team must have a partition before one of its replicas may be deleted.
    pub fn replicas_required(&self, node: &NodeId) -> usize {
        let members = self.membership.topology().data_members();
        let joined = self.membership.joined_nodes();
        let leaving: Vec<&NodeId> = leaving_members(&joined).collect();
        let team_members = members.iter().filter(|(id, team)| members.get(node) == Some(team) && !leaving.contains(id));
        match self.membership.config.effective_replicas(&joined) {
            Replicas::Count(count) => team_members.count().min(count as usize),
            // If every member were required, one dead member would prevent any upload from being deleted.
            Replicas::All => team_members.count().min(2),
        }
    }

    /// Returns whether a node that stores the partition may be healthy but cut off behind unreachable nodes, including
    /// `failed_node`. Such a node adopts a link within seconds. If the node itself were down, its reachable neighbours
    /// would have detected it.
    pub fn may_reconnect(&self, id: &PartitionId, failed_node: Option<&NodeId>) -> bool {
        let topology = self.membership.topology();
        let state = self.membership.lock();
        let is_reachable = |node: &NodeId| Some(node) != failed_node && state.announcements.is_reachable(node);
        let is_cut_off =
            |node: &NodeId| *node != self.membership.me && !topology.links.neighbors(node).any(is_reachable);
        self.membership.config.adopt_links
            && state
                .announcements
                .iter()
                .any(|peer| peer.loaded_partitions.binary_search(id).is_ok() && is_cut_off(&peer.origin))
    }

    /// Chooses the nodes for the copies of a new log: this one, and its successors. One of each further failure domain
    /// comes first, and among them the near ones, because each write waits for every copy. Slow nodes come last.
    ///
    /// There are two even if partitions have one replica, and three from five members on, where a majority survives two
    /// failures. In the write mode `available` every member has one, so that any split closes the log, and each side
    /// can recover it.
    pub fn log_nodes(&self) -> Vec<NodeId> {
        let membership = self.membership;
        let joined = membership.joined_nodes();
        let mut others = self.log_candidates();
        others.retain(|node| *node != membership.me);
        let state = membership.lock();
        others.sort_by_cached_key(|node| !state.routes.is_near(node));
        let mut domains = BTreeSet::from([membership.failure_domain(&state, &membership.me)]);
        let mut nodes = vec![membership.me.clone()];
        let mut in_same_domains = Vec::new();
        for node in others {
            if domains.insert(membership.failure_domain(&state, &node)) {
                nodes.push(node);
            } else {
                in_same_domains.push(node);
            }
        }
        nodes.extend(in_same_domains);
        nodes[1..].sort_by_cached_key(|node| state.is_slow(node));
        drop(state);
        if let Replicas::Count(count) = membership.config.effective_replicas(&joined)
            && membership.write_mode() == WriteMode::Majority
        {
            let copies_min = if membership.topology().members.len() >= 5 { 3 } else { 2 };
            nodes.truncate(count.max(copies_min) as usize);
        }
        nodes
    }

    /// Returns whether a log should stay on `nodes`: all can take records, and a new log would have neither more copies nor
    /// fewer slow ones.
    pub fn suits_log(&self, nodes: &[NodeId]) -> bool {
        let candidates = self.log_candidates();
        let best = self.log_nodes();
        let state = self.membership.lock();
        let slow_count = |nodes: &[NodeId]| nodes.iter().filter(|node| state.is_slow(node)).count();
        nodes.iter().all(|node| *node == self.membership.me || candidates.contains(node))
            && nodes.len() >= best.len()
            && slow_count(nodes) <= slow_count(&best)
    }

    /// Returns the members that can take the records of a log, in the order of succession.
    pub fn log_candidates(&self) -> Vec<NodeId> {
        let topology = self.membership.topology();
        let state = self.membership.lock();
        let leaving: Vec<&NodeId> = leaving_members(state.members.nodes()).collect();
        let is_usable = |node: &&NodeId| {
            let announcement = state.announcements.get(node);
            announcement.is_some_and(|peer| !peer.is_disk_full && peer.state != NodeState::Draining)
                && state.announcements.is_reachable(node)
                && !leaving.contains(node)
        };
        topology.succession.iter().filter(is_usable).cloned().collect()
    }

    /// Returns the teams that have no live node which stores data, or fewer than `replicas_min`, with their dates.
    pub fn teams_down(&self) -> Vec<(Team, DateRange)> {
        let members = self.membership.topology().data_members();
        let is_up = |team: &Team| {
            let alive = members.iter().filter(|(node, own)| *own == team && self.membership.is_alive(node));
            alive.count() >= self.membership.config.replicas_min.unwrap_or(1) as usize
        };
        self.membership.config.team_ranges().into_iter().filter(|(team, _)| !is_up(team)).collect()
    }

    /// Returns the live members whose disks are full.
    pub fn full_members(&self) -> BTreeSet<NodeId> {
        self.membership.lock().announcements.full_nodes()
    }

    /// Returns the partitions that are placed on a member, or that it last announced.
    pub fn partitions_attributed_to(&self, id: &NodeId) -> BTreeSet<PartitionId> {
        let state = self.membership.lock();
        let placed = state.placer.current().into_iter().flat_map(|placement| placement.partitions_on(id));
        let announced = state.announcements.get_including_expired(id).into_iter();
        let announced = announced
            .flat_map(|announcement| announcement.loaded_partitions.iter().chain(announcement.stored_replicas.iter()));
        announced.chain(state.inventories.stored().served_by(id)).copied().chain(placed).collect()
    }

    /// Returns the partitions that a live member other than `id` can supply.
    pub fn partitions_available_without(&self, id: &NodeId) -> BTreeSet<PartitionId> {
        let state = self.membership.lock();
        let mut available = BTreeSet::new();
        for announcement in state.announcements.iter().filter(|announcement| announcement.origin != *id) {
            available.extend(announcement.loaded_partitions.iter().chain(announcement.stored_replicas.iter()).copied());
            available.extend(announcement.partition_list.iter().flat_map(|known| known.iter().map(|known| known.id)));
        }
        available
    }

    /// Returns the partitions that other members held when this node learned of its removal.
    pub fn handed_over_partitions(&self) -> BTreeSet<PartitionId> {
        self.membership.lock().members.handed_over.clone()
    }
}

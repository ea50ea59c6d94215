//! Assigns each partition of a query to one replica node and a path to that node.
//!
//! The *reader* is the node that requests a scan. [`assign`] turns its [`Snapshot`] of the cluster into [`ScanOrder`]s,
//! each consisting of a path and the partitions to scan at its end. Every node on a path then uses [`split`] to
//! separate its own work from the orders to forward. A [`Forwarding`] strategy chooses among replicas and sorts the
//! next hops. If links have [costs](super::cost), it prefers the replica from which the rows arrive first.
//! Handling responses and deduplicating zones is left to the caller.
//!
//! A retry is a new assignment of the missing partitions that takes the [`FailedPaths`] into account. Each replica is
//! tried once, and once more over a different path, with untried replicas first. A partition is therefore assigned at
//! most twice per replica, so retries terminate.
//!
//! Invariants:
//! - Each partition is either in exactly one order or in `unassigned`.
//! - Paths use only links of the snapshot that connect live nodes and have not been found broken.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use overlay_core::{Link, NodeId, PartitionId, Role, Team};

use super::cost::Schedule;
use super::forwarding::{Estimate, HopCandidate};
use super::path::shortest;
use super::{Announcements, Forwarding, Graph, LinkCost, Load, NodeState, Path, ScanSize, Topology};

/// The state of one node in a [`Snapshot`].
#[derive(Debug, Clone)]
pub struct NodeView {
    pub team: Option<Team>,
    pub role: Role,
    /// The partitions that the node can scan.
    pub loaded_partitions: Arc<HashSet<PartitionId>>,
    pub load: Load,
    /// Whether the node may scan partitions and forward requests.
    pub is_alive: bool,
}

/// The reader's view of the cluster at one point in time.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The node that requests the scan. It always counts as alive.
    pub reader: NodeId,
    /// The links that are up.
    pub graph: Graph,
    pub nodes: BTreeMap<NodeId, NodeView>,
}

impl Snapshot {
    /// Builds a snapshot from the members' announcements. Draining nodes count as not alive, so they receive no new
    /// work. With `only`, the nodes list no other partitions.
    pub fn new(
        reader: NodeId,
        topology: &Topology,
        announcements: &Announcements,
        only: Option<&[PartitionId]>,
    ) -> Snapshot {
        let nodes = topology.members.iter().map(|(node, member)| {
            let announcement = announcements.get(node);
            let loaded = announcement.map_or(&[][..], |announcement| &announcement.loaded_partitions);
            let loaded: HashSet<PartitionId> = match only {
                Some(only) => only.iter().filter(|id| loaded.binary_search(id).is_ok()).copied().collect(),
                None => loaded.iter().copied().collect(),
            };
            let view = NodeView {
                team: Some(member.team.clone()),
                role: member.role,
                loaded_partitions: Arc::new(loaded),
                load: announcement.map(|announcement| announcement.load).unwrap_or_default(),
                is_alive: announcement.is_some_and(|announcement| announcement.state != NodeState::Draining),
            };
            (node.clone(), view)
        });
        Snapshot { nodes: nodes.collect(), graph: Graph::clone(&announcements.graph()), reader }
    }

    fn is_up(&self, node: &NodeId) -> bool {
        *node == self.reader || self.nodes.get(node).is_some_and(|view| view.is_alive)
    }
}

/// An instruction to scan partitions on the last node of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanOrder {
    /// The path from the reader to the replica node, inclusive. It is forwarded unchanged at every hop.
    pub path: Path,
    /// The partitions to scan, sorted by id.
    pub partitions: Vec<PartitionId>,
}

/// The orders for one attempt of a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// The scan orders in dispatch sequence, which is a depth-first traversal of the tree of paths.
    pub orders: Vec<ScanOrder>,
    /// The maximum number of concurrent requests from each node to its next hops.
    pub in_flight_max: usize,
    /// The partitions for which no live, reachable replica remains to be tried.
    pub unassigned: Vec<PartitionId>,
}

/// The failures of earlier attempts of one scan. At most two paths are stored per partition and replica node.
#[derive(Debug, Clone, Default)]
pub struct FailedPaths {
    paths: HashMap<(PartitionId, NodeId), Vec<Path>>,
    rejected_replicas: HashSet<(PartitionId, NodeId)>,
    broken_links: BTreeSet<Link>,
}

impl FailedPaths {
    /// Records orders that were sent but not completed. Do not record orders that were stopped by a row limit, since
    /// those did not fail.
    pub fn record(&mut self, orders: &[ScanOrder]) {
        for order in orders {
            for partition in &order.partitions {
                let paths = self.paths.entry((*partition, order.path.destination().clone())).or_default();
                paths.push(order.path.clone());
            }
        }
    }

    /// Marks a link as broken, so that no later path of this query uses it.
    pub fn mark_broken(&mut self, link: Link) {
        self.broken_links.insert(link);
    }

    /// Records that `node` reported not having the partition, so that it is not retried over another path.
    pub fn mark_rejected(&mut self, partition: PartitionId, node: NodeId) {
        self.rejected_replicas.insert((partition, node));
    }
}

/// Assigns each partition to one live replica node and a path to it. `query_number` is the query's sequence number on
/// the Leader, which strategies use to rotate their choices.
pub fn assign(
    snapshot: &Snapshot,
    partitions: &[PartitionId],
    forwarding: &dyn Forwarding,
    asynchronous: bool,
    query_number: u64,
    failed_paths: &FailedPaths,
    size: ScanSize,
) -> Assignment {
    let graph = &snapshot.graph;
    let mut schedule = Schedule::new(graph, size);
    let mut routes = Routes::new(snapshot, &failed_paths.broken_links);
    let mut by_path: BTreeMap<Arc<Path>, Vec<PartitionId>> = BTreeMap::new();
    let mut unassigned = Vec::new();

    let live_nodes = snapshot.nodes.iter().filter(|(node, _)| snapshot.is_up(node));
    let mut nodes: Vec<_> =
        live_nodes.map(|(id, view)| LiveNode { id, view, best_path: OnceCell::new(), load: view.load }).collect();
    let mut partitions = partitions.to_vec();
    partitions.sort_unstable();
    partitions.dedup();
    // The loop runs for thousands of partitions in every query, so it reuses its lists.
    let mut options = Vec::new();
    let mut candidates = Vec::new();
    for partition in partitions {
        options.clear();
        for (index, LiveNode { id: node, view, best_path, .. }) in nodes.iter().enumerate() {
            if !view.loaded_partitions.contains(&partition) {
                continue;
            }
            let key = (partition, (*node).clone());
            let (is_retry, path) = match failed_paths.paths.get(&key).map(Vec::as_slice).unwrap_or_default() {
                _ if failed_paths.rejected_replicas.contains(&key) => continue,
                [] => (false, best_path.get_or_init(|| routes.best_path(node).map(Arc::new)).clone()),
                [first] => (true, routes.alternative_path(first).map(Arc::new)),
                _ => continue,
            };
            options.extend(path.map(|path| (is_retry, index, path)));
        }
        if options.iter().any(|(is_retry, ..)| !is_retry) {
            options.retain(|(is_retry, ..)| !is_retry);
        }
        if options.is_empty() {
            unassigned.push(partition);
            continue;
        }
        candidates.clear();
        candidates.extend(options.iter().map(|(_, index, path)| HopCandidate {
            node: nodes[*index].id.clone(),
            load: nodes[*index].load,
            hops: path.hops(),
            cost: forwarding.perceive(LinkCost::of_path(path.nodes(), graph)),
        }));
        let finish = |position: usize| schedule.finish(&options[position].2, candidates[position].load.capacity);
        let position = choose(forwarding, query_number, &candidates, &schedule, finish);
        let (_, index, path) = options.swap_remove(position);
        schedule.add(&path);
        nodes[index].load.queued = nodes[index].load.queued.saturating_add(1);
        by_path.entry(path).or_default().push(partition);
    }
    let orders = by_path
        .into_iter()
        .map(|(path, partitions)| ScanOrder { path: Arc::unwrap_or_clone(path), partitions })
        .collect();
    Assignment {
        orders: in_dispatch_order(snapshot, forwarding, query_number, 0, &snapshot.reader, orders),
        in_flight_max: forwarding.in_flight(asynchronous),
        unassigned,
    }
}

/// Returns the position of the candidate that the strategy chooses. `finish` estimates the arrival from one.
fn choose(
    forwarding: &dyn Forwarding,
    query_number: u64,
    candidates: &[HopCandidate],
    schedule: &Schedule,
    finish: impl Fn(usize) -> Duration,
) -> usize {
    let position_of = |chosen: &HopCandidate| {
        let position = candidates.iter().position(|candidate| candidate.node == chosen.node);
        position.expect("the strategy chooses one of the candidates")
    };
    if candidates.iter().all(|candidate| candidate.cost == candidates[0].cost) {
        return position_of(forwarding.choose_replica(query_number, candidates));
    }
    let mut by_cost = candidates.to_vec();
    by_cost.sort_by_key(|candidate| candidate.cost);
    if by_cost[0].cost == LinkCost::default() {
        // Such a replica could take only a small part of the work, and would fill its link for that.
        by_cost.retain(|candidate| !schedule.is_limited_by_transfer(candidate.cost));
    }
    let mut estimates = Vec::new();
    for equals in by_cost.chunk_by(|a, b| a.cost == b.cost) {
        let candidate = forwarding.choose_replica(query_number, equals).clone();
        estimates.push(Estimate { finish: finish(position_of(&candidate)), candidate });
    }
    position_of(&forwarding.choose_distance(&estimates).candidate)
}

/// A node to which partitions can be assigned.
struct LiveNode<'a> {
    id: &'a NodeId,
    view: &'a NodeView,
    best_path: OnceCell<Option<Arc<Path>>>,
    /// Includes the partitions assigned so far.
    load: Load,
}

/// Sorts the orders of the subtree rooted at `node`, which is `depth` hops from the reader. The node's own order comes
/// first, followed by each branch.
fn in_dispatch_order(
    snapshot: &Snapshot,
    forwarding: &dyn Forwarding,
    query_number: u64,
    depth: usize,
    node: &NodeId,
    orders: Vec<ScanOrder>,
) -> Vec<ScanOrder> {
    let mut sorted = Vec::with_capacity(orders.len());
    let mut branches: BTreeMap<NodeId, Vec<ScanOrder>> = BTreeMap::new();
    for order in orders {
        match order.path.next_after(node).cloned() {
            None => sorted.push(order),
            Some(next) => branches.entry(next).or_default().push(order),
        }
    }
    let load = |node: &NodeId| snapshot.nodes.get(node).map(|view| view.load).unwrap_or_default();
    let mut next_hops = Vec::new();
    for (next, orders) in &branches {
        let cost = LinkCost::of_path(&orders[0].path.nodes()[..depth + 2], &snapshot.graph);
        next_hops.push(HopCandidate { node: next.clone(), load: load(next), hops: depth + 1, cost });
    }
    forwarding.order(query_number, &mut next_hops);
    for next in next_hops {
        let branch_orders = branches.remove(&next.node).unwrap_or_default();
        sorted.extend(in_dispatch_order(snapshot, forwarding, query_number, depth + 1, &next.node, branch_orders));
    }
    sorted
}

/// A cache of paths from the reader over live nodes.
struct Routes<'a> {
    snapshot: &'a Snapshot,
    usable_links: Graph,
    best_paths: HashMap<NodeId, Option<Path>>,
    alternatives: HashMap<Path, Option<Path>>,
}

impl<'a> Routes<'a> {
    fn new(snapshot: &'a Snapshot, broken: &BTreeSet<Link>) -> Routes<'a> {
        let usable_links = snapshot.graph.without_links(broken).subgraph(&|node| snapshot.is_up(node));
        Routes { snapshot, usable_links, best_paths: HashMap::new(), alternatives: HashMap::new() }
    }

    /// Returns the best path to `target`.
    fn best_path(&mut self, target: &NodeId) -> Option<Path> {
        if let Some(cached) = self.best_paths.get(target) {
            return cached.clone();
        }
        let path = self.search(target, &BTreeSet::new());
        self.best_paths.insert(target.clone(), path.clone());
        path
    }

    /// Returns the best path to the same node that differs from `failed_path`.
    ///
    /// Any other path omits at least one link of `failed_path`. It therefore suffices to search once without each link
    /// and take the best result.
    fn alternative_path(&mut self, failed_path: &Path) -> Option<Path> {
        if let Some(cached) = self.alternatives.get(failed_path) {
            return cached.clone();
        }
        let path = match self.best_path(failed_path.destination()) {
            Some(best) if best != *failed_path => Some(best),
            _ => failed_path
                .links()
                .filter_map(|link| self.search(failed_path.destination(), &BTreeSet::from([link])))
                .min_by_key(|path| {
                    (LinkCost::of_path(path.nodes(), &self.usable_links).length_ms(), path.hops(), path.clone())
                }),
        };
        self.alternatives.insert(failed_path.clone(), path.clone());
        path
    }

    fn search(&self, target: &NodeId, avoid: &BTreeSet<Link>) -> Option<Path> {
        let team_of = |node: &NodeId| self.snapshot.nodes.get(node).and_then(|view| view.team.as_ref());
        let team = team_of(target);
        shortest(
            &self.usable_links,
            &self.snapshot.reader,
            target,
            &|node| team.is_some() && team_of(node) == team,
            avoid,
        )
    }
}

/// The orders received by one node, divided into local work and work to forward.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Split {
    /// The partitions that the node scans itself, sorted by id.
    pub local_partitions: Vec<PartitionId>,
    /// The orders to forward, grouped by next hop, in dispatch order.
    pub branches: Vec<Branch>,
    /// Misrouted orders, whose path does not contain this node. They must be rejected explicitly.
    pub misrouted: Vec<ScanOrder>,
}

/// The orders to forward to one next hop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Branch {
    pub next_hop: NodeId,
    pub orders: Vec<ScanOrder>,
}

/// Splits the orders received by node `me`. Branches are listed in the sequence in which they first occur in `orders`.
pub fn split(me: &NodeId, orders: Vec<ScanOrder>) -> Split {
    let mut local_partitions = BTreeSet::new();
    let mut branches: Vec<Branch> = Vec::new();
    let mut misrouted = Vec::new();
    for order in orders {
        if !order.path.nodes().contains(me) {
            misrouted.push(order);
            continue;
        }
        let Some(next_hop) = order.path.next_after(me).cloned() else {
            local_partitions.extend(order.partitions);
            continue;
        };
        match branches.iter_mut().find(|branch| branch.next_hop == next_hop) {
            Some(branch) => branch.orders.push(order),
            None => branches.push(Branch { next_hop, orders: vec![order] }),
        }
    }
    Split { local_partitions: local_partitions.into_iter().collect(), branches, misrouted }
}

#[cfg(test)]
#[path = "assignment_tests.rs"]
mod tests;

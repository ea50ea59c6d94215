//! Decides on which links news travels, and how soon. `docs/design/scale.md` explains the design.
//!
//! | News | Travels |
//! |---|---|
//! | a poll | from the Leader down its tree, to the voters only |
//! | a response to a poll, or the report of a member that does not vote | up that tree |
//! | any other announcement of the Leader, or a change of the graph | on all links of the tree |
//! | any other announcement | up the tree at once, and down with the next tick |
//!
//! The other links only offer what a changing tree may have missed, as in Plumtree (Leitão, Pereira and Rodrigues, 2007).
//! The last two rows apply only to a *dense* cluster, which also sends few heartbeats. A sparse one floods all its links.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_cluster::routing::{LeaderTree, Topology};
use overlay_core::NodeId;
use overlay_core::lengths::to_u32;
use overlay_core::moment::Moment;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Membership, MembershipState};

/// The number of links up to which flooding them all costs little. Five joined nodes have ten.
const SPARSE_LINKS_MAX: usize = 12;
/// The longest path from the Leader that counts as near, in milliseconds: five hops of a LAN.
const NEAR_MS_MAX: u64 = 10;
/// The time between two heartbeats on a link.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The heartbeat interval in a dense cluster, where probes detect most failures first.
pub(crate) const DENSE_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(8);
/// The Leader's heartbeat interval after a stall, and for how long it applies. Further calls soon tell a lossy link from a
/// hiccup.
const STALLED_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
const STALLED_PERIOD: Duration = Duration::from_secs(3);
/// The least time between two calls on a link while the graph keeps changing, for each member, and the limit of that. Each
/// node processes a change in time proportional to the cluster size, so changes are batched.
const CHURN_GAP_PER_MEMBER: Duration = Duration::from_micros(1_500);
const CHURN_GAP_MAX: Duration = Duration::from_millis(300);
/// For how long after a change the graph counts as changing.
const CHURN_PERIOD: Duration = Duration::from_millis(1_500);

/// This node's place in the Leader's tree.
#[derive(Default)]
pub(crate) struct Routes {
    /// The inputs from which the other fields were computed.
    inputs: Option<RouteInputs>,
    tree: LeaderTree,
    parent: Option<NodeId>,
    /// The children below which there are voters.
    towards_voters: BTreeSet<NodeId>,
    is_dense: bool,
    changed_at: Moment,
    /// Computed on demand.
    pub(crate) contact: Option<ContactPaths>,
}

struct RouteInputs {
    graph_version: u64,
    topology_version: u64,
    leader: NodeId,
    voters: BTreeSet<NodeId>,
}

/// The ways in which a node is connected to the root.
pub(crate) struct ContactPaths {
    pub(crate) root: NodeId,
    /// The neighbours that reach the root without this node.
    pub(crate) next_hops: Vec<NodeId>,
    pub(crate) has_configured_path: bool,
}

/// The latest time for a call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    Now,
    NextTick,
    NextHeartbeat,
}

/// How a link's task should call its neighbour.
pub struct LinkPace {
    /// The longest and the shortest time from a response to the next call.
    pub heartbeat_interval: Duration,
    pub gap: Duration,
    /// Whether a call may start before the previous one has ended. Waiting collects many announcements into one call.
    pub may_overlap: bool,
}

impl Routes {
    pub(crate) fn is_dense(&self) -> bool {
        self.is_dense
    }

    /// Returns whether the path from the Leader to a member is no longer than those of a LAN.
    pub(crate) fn is_near(&self, member: &NodeId) -> bool {
        self.tree.length_ms(member).is_some_and(|length_ms| length_ms <= NEAR_MS_MAX)
    }

    pub(crate) fn is_child(&self, me: &NodeId, neighbor: &NodeId) -> bool {
        self.tree.parent(neighbor) == Some(me)
    }

    /// Returns whether a neighbour is sent the announcements of others without being offered them first.
    pub(crate) fn pushes_to(&self, me: &NodeId, neighbor: &NodeId) -> bool {
        !self.is_dense || self.parent.as_ref() == Some(neighbor) || self.is_child(me, neighbor)
    }

    /// Returns when to send a neighbour news, which may include the Leader's announcement or a change of the shared state.
    pub(crate) fn urgency(&self, me: &NodeId, neighbor: &NodeId, has_leaders_news: bool, now: Moment) -> Urgency {
        let is_on_tree = |node: &NodeId| self.is_leader(node) || self.tree.parent(node).is_some();
        if !self.is_dense || self.parent.as_ref() == Some(neighbor) || !is_on_tree(me) || !is_on_tree(neighbor) {
            return Urgency::Now;
        }
        if !self.is_child(me, neighbor) {
            return if self.is_changing(now) { Urgency::NextTick } else { Urgency::NextHeartbeat };
        }
        if has_leaders_news || self.is_changing(now) { Urgency::Now } else { Urgency::NextTick }
    }

    fn is_changing(&self, now: Moment) -> bool {
        now.since(self.changed_at) < CHURN_PERIOD
    }

    /// Returns the neighbours that need a revision of `origin`.
    pub(crate) fn next_hops(&self, origin: &NodeId) -> Vec<&NodeId> {
        if self.is_leader(origin) { self.towards_voters.iter().collect() } else { self.parent.iter().collect() }
    }

    pub(crate) fn is_leader(&self, node: &NodeId) -> bool {
        self.inputs.as_ref().is_some_and(|inputs| inputs.leader == *node)
    }
}

impl MembershipState {
    /// Returns whether a member's vote is flooded, and whether it answers polls.
    pub(crate) fn takes_part(&self, id: &NodeId) -> bool {
        self.consensus.takes_part(id, self.announcements.members().len())
    }

    /// Returns whether a member takes part in votes, and is on the Leader's LAN.
    pub(crate) fn is_near_voter(&self, id: &NodeId) -> bool {
        self.takes_part(id) && self.routes.is_near(id)
    }

    /// Queues the revision of `origin` for the neighbours on its route.
    pub(crate) fn route_revision(&mut self, origin: &NodeId) {
        let Some(announcement) = self.announcements.get(origin) else { return };
        for neighbor in self.routes.next_hops(origin) {
            self.neighbors.enqueue_unless_sent(neighbor, announcement);
        }
    }
}

impl Membership {
    /// Recomputes the routes if their inputs have changed, and queues the revisions that have taken the old ones.
    pub(crate) fn update_routes(&self, state: &mut MembershipState, topology: &Topology) {
        let graph_version = state.announcements.graph_version();
        let leader = self.leader().id;
        let voters = &state.consensus.ledger().position.voters;
        if state.routes.inputs.as_ref().is_some_and(|inputs| {
            (inputs.graph_version, inputs.topology_version) == (graph_version, topology.version)
                && (&inputs.leader, &inputs.voters) == (&leader, voters)
        }) {
            return;
        }
        let tree = LeaderTree::new(&state.announcements.graph(), &leader);
        let polled = topology.members.keys().filter(|id| state.takes_part(id));
        let towards_voters = polled.filter_map(|id| tree.child_towards(&self.me, id)).cloned().collect();
        let mut revised = Vec::new();
        for peer in state.announcements.iter().filter(|peer| peer.sync.revision > 0) {
            let origin = &peer.origin;
            if *origin == leader || *origin == self.me || tree.child_towards(&self.me, origin).is_some() {
                revised.push(origin.clone());
            }
        }
        state.routes = Routes {
            inputs: Some(RouteInputs {
                graph_version,
                topology_version: topology.version,
                leader,
                voters: voters.clone(),
            }),
            parent: tree.parent(&self.me).cloned(),
            tree,
            towards_voters,
            is_dense: topology.links.link_count() > SPARSE_LINKS_MAX,
            changed_at: state.announcements.links_changed_at(),
            contact: None,
        };
        revised.iter().for_each(|origin| state.route_revision(origin));
    }

    /// Returns whether this node is sent every change of a member's report.
    pub(crate) fn is_informed_about(&self, state: &MembershipState, member: &NodeId) -> bool {
        let leader = &self.leadership.borrow().id;
        *leader == self.me || leader == member || *member == self.me || state.takes_part(member)
    }

    /// Returns whether the cluster is dense: it has more than `SPARSE_LINKS_MAX` links.
    pub fn is_dense(&self) -> bool {
        self.lock().routes.is_dense
    }

    /// Returns how to call a neighbour.
    pub fn link_pace(&self, neighbor: &NodeId) -> LinkPace {
        let now = (self.clock)();
        let state = self.lock();
        let leads_to_voter = |from: &NodeId, to: &NodeId| state.routes.is_leader(from) && state.takes_part(to);
        let is_urgent =
            !state.routes.is_dense || leads_to_voter(&self.me, neighbor) || leads_to_voter(neighbor, &self.me);
        let mut pace = LinkPace { heartbeat_interval: HEARTBEAT_INTERVAL, gap: Duration::ZERO, may_overlap: is_urgent };
        if state.routes.is_dense && state.routes.is_changing(now) {
            pace.gap = CHURN_GAP_MAX.min(CHURN_GAP_PER_MEMBER * to_u32(state.announcements.members().len()));
            pace.may_overlap = false;
        }
        let has_stalled = state.neighbors.last_stall_at(neighbor).is_some_and(|at| now.since(at) < STALLED_PERIOD);
        if has_stalled && state.routes.is_leader(&self.me) {
            pace.heartbeat_interval = STALLED_HEARTBEAT_INTERVAL;
        }
        if let Some(last_success_at) = state.neighbors.last_success_at(neighbor)
            && !is_urgent
            && state.neighbors.is_called_by(neighbor, now)
            && !state.liveness.is_down_by_probes(neighbor)
        {
            // Each link has its own phase. All heartbeats would otherwise follow the last flood together.
            let period_ms = DENSE_HEARTBEAT_INTERVAL.as_millis();
            let phase_ms = u128::from(xxh3_64_with_seed(neighbor.as_str().as_bytes(), self.nonce));
            let elapsed_ms = (last_success_at.since_start().as_millis() + phase_ms) % period_ms;
            pace.heartbeat_interval = Duration::from_millis((period_ms - elapsed_ms) as u64);
        }
        pace
    }
}

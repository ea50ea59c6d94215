//! Chooses the Leader among the nodes that are reachable and not shutting down.
//!
//! Each rule decides among the nodes that the earlier ones leave:
//!
//! 1. It has disk space, because it stores uploads.
//! 2. It is not [slow](super::promptness) to reach the others.
//! 3. It is the configured Leader.
//! 4. It can be dialled, so that commands and new nodes reach it.
//! 5. It leads already. Of two such nodes, a majority has supported one in a later ballot.
//! 6. It is first in the *succession*: the nodes listed in the configuration, team leaders, workers, and joined nodes.
//!
//! Each node determines the Leader locally from the announcements it has received. There are no elections or leases, so
//! two nodes may lead for a few seconds, and each side of a split has its own Leader. This cannot produce a wrong
//! result, because every result is checked against the snapshot it was planned with and reports missing partitions. It
//! does reduce fairness, because each Leader admits queries as if it were the only one.
//!
//! Invariant: nodes agree on the Leader once they have been connected for longer than the failure timeout.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_core::moment::Moment;
use overlay_core::{NodeId, Role};

use super::{Announcements, NodeState, Topology};
use crate::consensus::Ballot;

/// The time for which a node may have no links before it is skipped in the succession. A process that exits loses all
/// its links immediately, whereas a running node quickly reopens a broken link. A lower value lets a brief interruption
/// change the Leader twice; a higher value makes clients wait longer.
const UNLINKED_MAX: Duration = Duration::from_secs(1);

/// The facts about a node, beyond its state and its disk, that decide whether it should lead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Candidacy {
    /// See [`super::promptness`].
    pub is_slow: bool,
    /// Whether the node is behind a router or a firewall.
    pub is_undialable: bool,
    /// While the node leads, the last ballot in which a quorum has supported it.
    pub tenure: Option<Ballot>,
}

/// Tracks which nodes have lost their links, and since when. This detects a failure much sooner than a timeout.
#[derive(Debug, Default)]
pub struct UnlinkedNodes {
    presence_version: u64,
    unlinked_since: BTreeMap<NodeId, Moment>,
}

impl UnlinkedNodes {
    /// Updates the set after [`Announcements::update_reachability`]. An unreachable node is included only if one of its configured neighbors is
    /// reachable. Otherwise it may be healthy and merely cut off by another node's failure.
    pub fn update(&mut self, topology: &Topology, announcements: &Announcements, now: Moment) {
        if self.presence_version == announcements.presence_version() {
            return;
        }
        self.presence_version = announcements.presence_version();
        let is_unlinked = |node: &NodeId| {
            !announcements.is_reachable(node)
                && topology.links.neighbors(node).any(|neighbor| announcements.is_reachable(neighbor))
        };
        self.unlinked_since.retain(|node, _| is_unlinked(node));
        for node in topology.members.keys().filter(|node| is_unlinked(node)) {
            self.unlinked_since.entry(node.clone()).or_insert(now);
        }
    }

    /// Returns the nodes without links that have lacked them, or have missed their probes, for at least `UNLINKED_MAX`.
    pub fn failed_nodes(&self, suspected_since: &BTreeMap<NodeId, Moment>, now: Moment) -> BTreeSet<NodeId> {
        let is_long_ago = |since: &Moment| now.since(*since) >= UNLINKED_MAX;
        let failed = self
            .unlinked_since
            .iter()
            .filter(|(node, since)| is_long_ago(since) || suspected_since.get(*node).is_some_and(is_long_ago));
        failed.map(|(node, _)| node.clone()).collect()
    }
}

/// Returns the best of the [`available`] nodes, with its incarnation.
pub fn leader<'a>(
    topology: &Topology,
    announcements: &Announcements,
    available: impl Iterator<Item = (&'a NodeId, u64)>,
) -> Option<(NodeId, u64)> {
    let configured = topology.succession.first().filter(|first| topology.members[*first].role == Role::Leader);
    let rank = |(node, _): &(&NodeId, u64)| {
        let announcement = announcements.get(node);
        let is_disk_full = announcement.is_some_and(|peer| peer.is_disk_full);
        let Candidacy { is_slow, is_undialable, tenure } = announcement.map(|peer| peer.candidacy).unwrap_or_default();
        (is_disk_full, is_slow, Some(*node) != configured, is_undialable, Reverse(tenure))
    };
    available.min_by_key(rank).map(|(node, incarnation)| (node.clone(), incarnation))
}

/// Iterates over the nodes that could lead according to node `own_id`, in the order of succession. Each has its
/// incarnation, or 0 if it has not announced itself yet.
///
/// - `own_incarnation` is this node's incarnation, or `None` if it is shutting down.
/// - The `failed_nodes` are skipped even if their announcements are still valid.
/// - While `is_starting` is true, nodes without an announcement count as available, because their announcements may not
///   have arrived yet.
pub fn available<'a>(
    topology: &'a Topology,
    own_id: &'a NodeId,
    own_incarnation: Option<u64>,
    announcements: &'a Announcements,
    failed_nodes: &'a BTreeSet<NodeId>,
    is_starting: bool,
) -> impl Iterator<Item = (&'a NodeId, u64)> {
    topology.succession.iter().filter_map(move |node| {
        let incarnation = match announcements.get(node) {
            _ if node == own_id => own_incarnation,
            Some(peer) if failed_nodes.contains(node) || peer.state == NodeState::Draining => None,
            Some(peer) => Some(peer.incarnation),
            None => match announcements.get_including_expired(node) {
                Some(latest) if latest.state == NodeState::Draining => None,
                latest => is_starting.then(|| latest.map_or(0, |latest| latest.incarnation)),
            },
        };
        incarnation.map(|incarnation| (node, incarnation))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use overlay_core::Link;

    use super::*;
    use crate::routing::announcements::ReceiveOutcome;
    use crate::routing::{Announcement, Graph, Load, MemberRole};

    const EXPIRE_AFTER: Duration = Duration::from_secs(5);

    fn topology() -> Topology {
        let roles = [("A", Role::Worker), ("B", Role::TeamLeader), ("C", Role::Leader), ("D", Role::TeamLeader)];
        let member = |(id, role): (&str, Role)| (id.into(), MemberRole { team: "t".into(), role, holds_data: true });
        Topology::new(0, roles.map(member).into(), Graph::default(), &[])
    }

    fn announcement_from(node: &str, state: NodeState) -> Announcement {
        Announcement {
            address: "".into(),
            origin: node.into(),
            incarnation: 7,
            sequence: 1,
            state,
            links: Vec::new(),
            partition_list_digest: 0,
            partition_list: None,
            loaded_partitions: Arc::default(),
            on_disk: Arc::default(),
            stored_replicas: Arc::default(),
            quarantined: Arc::default(),
            shared_digest: 0,
            disk_bytes_free: 0,
            is_disk_full: false,
            refuses_readings: false,
            strategies: None,
            pinned_partitions: Arc::default(),
            nonce: 0,
            socket_links: Vec::new(),
            link_costs: Default::default(),
            gossip_port: None,
            load: Load::default(),
            placement: None,
            candidacy: Candidacy::default(),
            sync: Default::default(),
        }
    }

    /// Checks which Leader node A selects after receiving announcements from the nodes in `announced`. `expected` is
    /// the Leader's id and incarnation, such as `"C 7"`.
    fn check(announced: &str, draining: &str, is_starting: bool, own_incarnation: Option<u64>, expected: &str) {
        let topology = topology();
        let mut announcements =
            Announcements::new("A".into(), topology.members.keys().cloned().collect(), EXPIRE_AFTER);
        for node in announced.split_whitespace() {
            let state = if draining.contains(node) { NodeState::Draining } else { NodeState::Ready };
            announcements.receive(announcement_from(node, state), Moment::START);
        }
        let selected_leader = leader(
            &topology,
            &announcements,
            available(&topology, &"A".into(), own_incarnation, &announcements, &BTreeSet::new(), is_starting),
        );
        let actual = selected_leader.map(|(node, incarnation)| format!("{node} {incarnation}")).unwrap_or_default();
        assert_eq!(actual, expected, "announced {announced}, draining {draining}, starting {is_starting}");
    }

    #[test]
    fn first_available_node_in_succession_leads() {
        let order = |listed_nodes: &[&str]| {
            let listed: Vec<NodeId> = listed_nodes.iter().map(|id| NodeId::from(*id)).collect();
            let topology = Topology::new(0, topology().members, Graph::default(), &listed);
            topology.succession.iter().map(NodeId::as_str).collect::<String>()
        };
        assert_eq!([order(&[]), order(&["A", "D"]), order(&["C", "D"])], ["CBDA", "CADB", "CDBA"]);
        check("B C D", "", false, Some(3), "C 7");
        check("B D", "", false, Some(3), "B 7");
        check("B C D", "C", false, Some(3), "B 7");
        check("", "", false, Some(3), "A 3");
        check("", "", false, None, "");
        // A node that has just started has no announcements yet.
        check("", "", true, Some(3), "C 0");
        check("B C", "C", true, Some(3), "B 7");
    }

    /// Returns the Leader among the live nodes of `candidacies`. Their succession is C, the configured Leader, B, D and A.
    fn leader_among(candidacies: &[(&str, Candidacy)]) -> String {
        let topology = topology();
        let observer = NodeId::from("observer");
        let mut announcements =
            Announcements::new(observer.clone(), topology.members.keys().cloned().collect(), EXPIRE_AFTER);
        for (node, candidacy) in candidacies {
            let announcement = Announcement { candidacy: *candidacy, ..announcement_from(node, NodeState::Ready) };
            announcements.receive(announcement, Moment::START);
        }
        let failed = BTreeSet::new();
        let nodes = available(&topology, &observer, None, &announcements, &failed, false);
        leader(&topology, &announcements, nodes).unwrap().0.to_string()
    }

    #[test]
    fn healthy_leader_stays_unless_the_configured_one_is_healthy() {
        let idle = Candidacy::default();
        let leads = |round| Candidacy { tenure: Some(Ballot { round, process: 0 }), ..idle };
        let slow = |candidacy| Candidacy { is_slow: true, ..candidacy };
        let hidden = |candidacy| Candidacy { is_undialable: true, ..candidacy };
        assert_eq!(leader_among(&[("B", idle), ("D", leads(2))]), "D");
        assert_eq!(leader_among(&[("B", leads(1)), ("D", leads(2))]), "D");
        assert_eq!(leader_among(&[("C", idle), ("D", leads(2))]), "C");
        assert_eq!(leader_among(&[("C", hidden(idle)), ("D", leads(2))]), "C");
        assert_eq!(leader_among(&[("C", slow(leads(2))), ("B", idle), ("D", idle)]), "B");
        assert_eq!(leader_among(&[("B", hidden(leads(2))), ("D", idle)]), "D");
        assert_eq!(leader_among(&[("B", slow(idle)), ("D", slow(leads(2)))]), "D");
    }

    /// Uses the links A-B, B-C, B-D and C-D, as observed by A.
    #[test]
    fn node_counts_as_failed_after_losing_its_links() {
        let pairs = ["AB", "BC", "BD", "CD"].map(|pair| Link::between(&pair[..1].into(), &pair[1..].into()));
        let topology = Topology { links: pairs.into_iter().collect(), ..topology() };
        let mut announcements =
            Announcements::new("A".into(), topology.members.keys().cloned().collect(), EXPIRE_AFTER);
        let mut unlinked = UnlinkedNodes::default();
        let mut sequence = 0;
        let mut failed_nodes_at = |links: [&str; 4], ms| {
            sequence += 1;
            let now = Moment::START + Duration::from_millis(ms);
            for (node, links) in ["A", "B", "C", "D"].into_iter().zip(links) {
                let links = links.chars().map(|id| id.to_string().as_str().into()).collect();
                let announcement = Announcement { links, sequence, ..announcement_from(node, NodeState::Ready) };
                match node {
                    "A" => drop(announcements.announce(announcement, now)),
                    _ => assert_eq!(announcements.receive(announcement, now), ReceiveOutcome::Fresh),
                }
            }
            announcements.update_reachability(now);
            unlinked.update(&topology, &announcements, now);
            unlinked.failed_nodes(&BTreeMap::new(), now).iter().map(NodeId::as_str).collect::<String>()
        };
        assert_eq!(failed_nodes_at(["B", "ACD", "BD", "BC"], 0), "");
        assert_eq!(failed_nodes_at(["B", "AD", "BD", "B"], 500), "", "C may still reconnect");
        assert_eq!(failed_nodes_at(["B", "AD", "BD", "B"], 1_499), "");
        assert_eq!(failed_nodes_at(["B", "AD", "BD", "B"], 1_500), "C", "C's stale announcement is ignored");
        assert_eq!(failed_nodes_at(["B", "ACD", "B", "B"], 1_600), "", "C has reconnected");
        // C and D are unreachable only because of B, so they may be healthy.
        assert_eq!(failed_nodes_at(["", "ACD", "BD", "BC"], 2_000), "");
        assert_eq!(failed_nodes_at(["", "ACD", "BD", "BC"], 9_000), "B");

        // B lost its links at 2 s, but probes have suspected it since 1.2 s.
        let at = |ms| Moment::START + Duration::from_millis(ms);
        let suspected_since = BTreeMap::from([("B".into(), at(1_200)), ("C".into(), at(0))]);
        assert_eq!(unlinked.failed_nodes(&suspected_since, at(2_199)), BTreeSet::new());
        assert_eq!(unlinked.failed_nodes(&suspected_since, at(2_200)), BTreeSet::from(["B".into()]));
    }
}

//! Leader failover by a fixed order of succession.
//!
//! The configured Leader leads unless it is unreachable or shutting down. In that case the next node in the succession
//! takes over: first the nodes listed in the configuration, then team leaders, then workers, then joined nodes in order
//! of admission. Nodes whose disks are full come last, because the Leader stores uploads.
//!
//! Each node determines the Leader locally from the announcements it has received. There are no elections or leases, so
//! two nodes may lead for a few seconds, and each side of a split has its own Leader. This cannot produce a wrong
//! result, because every result is checked against the snapshot it was planned with and reports missing partitions. It
//! does reduce fairness, because each Leader admits queries as if it were the only one.
//!
//! Invariant: nodes agree on the Leader once they have been connected for longer than the failure timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::moment::Moment;

use super::{Announcements, NodeState, Topology};

/// The time for which a node may have no links before it is skipped in the succession. A process that exits loses all
/// its links immediately, whereas a running node quickly reopens a broken link. A lower value lets a brief interruption
/// change the Leader twice; a higher value makes clients wait longer.
const UNLINKED_MAX: Duration = Duration::from_secs(1);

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

/// Returns the Leader according to node `own_id`, with its incarnation (0 if it has not announced itself yet).
///
/// - `own_incarnation` is this node's incarnation, or `None` if it is shutting down.
/// - The `failed_nodes` are skipped even if their announcements are still valid.
/// - While `is_starting` is true, nodes without an announcement count as available, because their announcements may not
///   have arrived yet.
pub fn leader(
    topology: &Topology,
    own_id: &NodeId,
    own_incarnation: Option<u64>,
    announcements: &Announcements,
    failed_nodes: &BTreeSet<NodeId>,
    is_starting: bool,
) -> Option<(NodeId, u64)> {
    let mut candidates = topology.succession.iter().filter_map(|node| {
        let latest = announcements.get_including_expired(node);
        let incarnation = match announcements.get(node) {
            _ if node == own_id => own_incarnation,
            Some(_) if failed_nodes.contains(node) => None,
            _ if latest.is_some_and(|latest| latest.state == NodeState::Draining) => None,
            Some(announcement) => Some(announcement.incarnation),
            None => is_starting.then(|| latest.map_or(0, |latest| latest.incarnation)),
        };
        incarnation.map(|incarnation| (node.clone(), incarnation))
    });
    let has_space = |(node, _): &(NodeId, u64)| announcements.get(node).is_none_or(|peer| !peer.is_disk_full);
    candidates.clone().find(has_space).or_else(|| candidates.next())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use overlay_core::{Link, Role};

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
        let selected_leader =
            leader(&topology, &"A".into(), own_incarnation, &announcements, &BTreeSet::new(), is_starting);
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

//! Who leads. The configured Leader does, and while it is away or ends, the next in succession: those that the
//! configuration names, then team leaders, then workers, then joined nodes in the order of their admission.
//!
//! Each node decides that for itself, by whom it hears; nobody votes, and no lease runs out. So for some seconds two
//! nodes may lead, and during a split each side has a Leader of its own. That can give no wrong answer: every answer is
//! held against the manifest that it was planned with, and names what is missing. What it costs is fairness: each
//! admits queries as if it were alone.
//!
//! Invariant: nodes that hear each other, and have for longer than a silent one counts as alive, agree.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::moment::Moment;

use super::{Announcements, NodeState, Topology};

/// For how long a node may be without any link. One whose process has ended loses them all at once; one that is there
/// makes a broken one anew within a moment. Lower: a hiccup changes the Leader and back. Higher: clients wait longer.
const UNLINKED_MAX: Duration = Duration::from_secs(1);

/// The nodes that lost their links, and since when. That is known much sooner than that they are silent.
#[derive(Debug, Default)]
pub struct UnlinkedNodes {
    graph_version: u64,
    since: BTreeMap<NodeId, Moment>,
}

impl UnlinkedNodes {
    /// Looks at who can be reached. Of a node that cannot, somebody must be there who should have a link to it: behind
    /// one that is gone all others are well.
    pub fn update(&mut self, topology: &Topology, me: &NodeId, heard: &Announcements, now: Moment) {
        if self.graph_version == heard.graph_version() {
            return;
        }
        self.graph_version = heard.graph_version();
        let reachable = heard.graph().reachable(me);
        let is_missed = |node: &NodeId| {
            !reachable.contains(node) && topology.links.neighbors(node).any(|neighbor| reachable.contains(neighbor))
        };
        self.since.retain(|node, _| is_missed(node));
        for node in topology.members.keys().filter(|node| is_missed(node)) {
            self.since.entry(node.clone()).or_insert(now);
        }
    }

    /// Those for which it is too long.
    pub fn gone(&self, now: Moment) -> BTreeSet<NodeId> {
        let gone = self.since.iter().filter(|(_, since)| now.since(**since) >= UNLINKED_MAX);
        gone.map(|(node, _)| node.clone()).collect()
    }
}

/// The Leader as `me` sees it, with its incarnation; 0 if it was not heard yet. `own` is this node's incarnation,
/// unless it is to end. `gone` do not lead, although they were heard just now. While `is_young`, nodes that were not
/// heard yet count as there: they had no time to speak.
pub fn leader(
    topology: &Topology,
    me: &NodeId,
    own: Option<u64>,
    heard: &Announcements,
    gone: &BTreeSet<NodeId>,
    is_young: bool,
) -> Option<(NodeId, u64)> {
    topology.succession().into_iter().find_map(|node| {
        let incarnation = match heard.get(node) {
            _ if node == me => own,
            Some(_) if gone.contains(node) => None,
            _ if heard.last_of(node).is_some_and(|said| said.state == NodeState::Draining) => None,
            Some(said) => Some(said.incarnation),
            None => is_young.then(|| heard.newest(node).map_or(0, |(incarnation, _)| incarnation)),
        };
        incarnation.map(|incarnation| (node.clone(), incarnation))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use overlay_core::{Link, Role};

    use super::*;
    use crate::routing::announcements::Novelty;
    use crate::routing::{Announcement, Graph, Load, MemberRole};

    const FORGET_AFTER: Duration = Duration::from_secs(5);

    fn topology() -> Topology {
        let roles = [("A", Role::Worker), ("B", Role::TeamLeader), ("C", Role::Leader), ("D", Role::TeamLeader)];
        let member = |(id, role): (&str, Role)| (id.into(), MemberRole { team: "t".into(), role, holds_data: true });
        Topology { version: 0, members: roles.map(member).into(), links: Graph::default(), succession: Vec::new() }
    }

    fn says(node: &str, state: NodeState) -> Announcement {
        Announcement {
            address: "".into(),
            origin: node.into(),
            incarnation: 7,
            sequence: 1,
            state,
            links: Vec::new(),
            known_digest: 0,
            known: None,
            holds: Arc::default(),
            on_disk: Arc::default(),
            copies: Arc::default(),
            quarantined: Arc::default(),
            shared_digest: 0,
            disk_bytes_free: 0,
            nonce: 0,
            socket_links: Vec::new(),
            gossip_port: None,
            load: Load::default(),
            placement: None,
            sync: Default::default(),
        }
    }

    /// Who leads in the eyes of A, which hears these.
    fn check(heard: &str, ending: &str, is_young: bool, own: Option<u64>, expected: &str) {
        let topology = topology();
        let mut said = Announcements::new("A".into(), topology.members.keys().cloned().collect(), FORGET_AFTER);
        for node in heard.split_whitespace() {
            let state = if ending.contains(node) { NodeState::Draining } else { NodeState::Ready };
            said.receive(says(node, state), Moment::START);
        }
        let found = leader(&topology, &"A".into(), own, &said, &BTreeSet::new(), is_young);
        let shown = found.map(|(node, incarnation)| format!("{node} {incarnation}")).unwrap_or_default();
        assert_eq!(shown, expected, "heard {heard}, ending {ending}, young {is_young}");
    }

    #[test]
    fn the_first_in_succession_leads_that_is_there() {
        let order = |named: &[&str]| {
            let succession = named.iter().map(|id| NodeId::from(*id)).collect();
            let topology = Topology { succession, ..topology() };
            topology.succession().into_iter().map(NodeId::as_str).collect::<String>()
        };
        assert_eq!([order(&[]), order(&["A", "D"]), order(&["C", "D"])], ["CBDA", "CADB", "CDBA"]);
        check("B C D", "", false, Some(3), "C 7");
        check("B D", "", false, Some(3), "B 7");
        check("B C D", "C", false, Some(3), "B 7");
        check("", "", false, Some(3), "A 3");
        check("", "", false, None, "");
        // At its start it has heard nobody yet.
        check("", "", true, Some(3), "C 0");
        check("B C", "C", true, Some(3), "B 7");
    }

    /// Links A-B, B-C, B-D and C-D, as A sees them.
    #[test]
    fn a_node_is_gone_that_its_neighbors_miss() {
        let pairs = ["AB", "BC", "BD", "CD"].map(|pair| Link::between(&pair[..1].into(), &pair[1..].into()));
        let topology = Topology { links: pairs.into_iter().collect(), ..topology() };
        let mut heard = Announcements::new("A".into(), topology.members.keys().cloned().collect(), FORGET_AFTER);
        let (mut unlinked, mut sequence) = (UnlinkedNodes::default(), 0);
        let mut gone = |links: [&str; 4], ms| {
            sequence += 1;
            let at = Moment::START + Duration::from_millis(ms);
            for (node, links) in ["A", "B", "C", "D"].into_iter().zip(links) {
                let links = links.chars().map(|id| id.to_string().as_str().into()).collect();
                let said = Announcement { links, sequence, ..says(node, NodeState::Ready) };
                match node {
                    "A" => drop(heard.announce(said, at)),
                    _ => assert_eq!(heard.receive(said, at), Novelty::Fresh),
                }
            }
            unlinked.update(&topology, &"A".into(), &heard, at);
            unlinked.gone(at).iter().map(NodeId::as_str).collect::<String>()
        };
        assert_eq!(gone(["B", "ACD", "BD", "BC"], 0), "");
        assert_eq!(gone(["B", "AD", "BD", "B"], 500), "", "C may be back in a moment");
        assert_eq!(gone(["B", "AD", "BD", "B"], 1_499), "");
        assert_eq!(gone(["B", "AD", "BD", "B"], 1_500), "C", "what it said last does not count");
        assert_eq!(gone(["B", "ACD", "B", "B"], 1_600), "", "it is back");
        // C and D may be well.
        assert_eq!(gone(["", "ACD", "BD", "BC"], 2_000), "");
        assert_eq!(gone(["", "ACD", "BD", "BC"], 9_000), "B");
    }
}

//! Tests link adoption, including simulations of entire clusters in steps of 250 ms.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::Link;

use super::*;
use crate::routing::Graph;
use crate::routing::graph::tests::random_connected;

const TICK: Duration = Duration::from_millis(250);

fn contact(last_contact_ms: u64, has_configured_path: bool) -> LeaderContact {
    LeaderContact {
        last_contact_at: Some(Moment::after(Duration::from_millis(last_contact_ms))),
        has_configured_path,
        is_isolated: false,
    }
}

fn at(ms: u64) -> Moment {
    Moment::after(Duration::from_millis(ms))
}

#[test]
fn adopts_leader_after_three_seconds_without_contact() {
    let mut adoption = Adoption::new(vec!["A".into(), "C".into()], at(0));
    assert_eq!(adoption.step(at(2_900), contact(0, false)), AdoptionStep::Wait);
    assert_eq!(
        adoption.step(at(3_500), contact(1_000, false)),
        AdoptionStep::Wait,
        "recent contact resets the timeout"
    );
    assert_eq!(adoption.step(at(4_000), contact(1_000, false)), AdoptionStep::Adopt("A".into()));
    assert_eq!(adoption.step(at(4_250), contact(1_000, false)), AdoptionStep::Wait, "at most one adopted link");
    assert_eq!(adoption.step(at(5_000), contact(4_900, false)), AdoptionStep::Wait);
    // The release delay starts when a configured path appears, and restarts after an interruption.
    assert_eq!(adoption.step(at(6_000), contact(5_900, true)), AdoptionStep::Wait);
    assert_eq!(adoption.step(at(10_000), contact(9_900, false)), AdoptionStep::Wait);
    assert_eq!(adoption.step(at(10_250), contact(9_900, true)), AdoptionStep::Wait);
    assert_eq!(adoption.step(at(15_000), contact(14_900, true)), AdoptionStep::Wait);
    let reason = "configured links reach the Leader again";
    assert_eq!(adoption.step(at(15_250), contact(14_900, true)), AdoptionStep::Release { node: "A".into(), reason });
    assert_eq!(adoption.step(at(16_000), contact(15_900, true)), AdoptionStep::Wait);
}

#[test]
fn keeps_adopted_link_while_silent_path_is_still_announced() {
    let mut adoption = Adoption::new(vec!["E".into()], at(0));
    assert_eq!(adoption.step(at(0), contact(0, true)), AdoptionStep::Wait);
    assert_eq!(adoption.step(at(13_000), contact(10_000, true)), AdoptionStep::Adopt("E".into()));
    assert_eq!(adoption.step(at(13_250), contact(13_200, true)), AdoptionStep::Wait);
    assert_eq!(adoption.step(at(18_000), contact(17_900, true)), AdoptionStep::Wait);
    let reason = "configured links reach the Leader again";
    assert_eq!(adoption.step(at(18_250), contact(17_900, true)), AdoptionStep::Release { node: "E".into(), reason });
}

#[test]
fn isolated_node_adopts_after_one_second() {
    let mut adoption = Adoption::new(vec!["A".into()], at(0));
    let isolated = |last_contact_ms| LeaderContact { is_isolated: true, ..contact(last_contact_ms, false) };
    assert_eq!(adoption.step(at(1_000), isolated(900)), AdoptionStep::Wait);
    assert_eq!(adoption.step(at(1_750), contact(900, false)), AdoptionStep::Wait, "a link was briefly up");
    assert_eq!(adoption.step(at(2_000), isolated(900)), AdoptionStep::Wait);
    assert_eq!(adoption.step(at(3_000), isolated(900)), AdoptionStep::Adopt("A".into()));
}

#[test]
fn tries_next_candidate_and_backs_off_exponentially() {
    let mut adoption = Adoption::new(vec!["A".into(), "C".into()], at(0));
    assert_eq!(adoption.step(at(3_000), contact(0, false)), AdoptionStep::Adopt("A".into()));
    adoption.on_link_closed(&"C".into(), at(3_100));
    assert_eq!(
        adoption.step(at(3_100), contact(0, false)),
        AdoptionStep::Wait,
        "the closed link was not the adopted one"
    );
    adoption.on_link_closed(&"A".into(), at(3_200));
    assert_eq!(adoption.step(at(3_250), contact(0, false)), AdoptionStep::Adopt("C".into()));
    // C accepts the link, but the link does not reach the Leader.
    assert_eq!(adoption.step(at(6_000), contact(0, false)), AdoptionStep::Wait);
    let reason = "the link does not reach the Leader";
    assert_eq!(adoption.step(at(6_250), contact(0, false)), AdoptionStep::Release { node: "C".into(), reason });
    let mut now = 6_250;
    for backoff_ms in [1_000, 2_000, 4_000, 8_000, 8_000] {
        assert_eq!(
            adoption.step(at(now + backoff_ms - 250), contact(0, false)),
            AdoptionStep::Wait,
            "backoff of {backoff_ms} ms"
        );
        now += backoff_ms;
        for candidate in ["A", "C"] {
            assert_eq!(adoption.step(at(now), contact(0, false)), AdoptionStep::Adopt(candidate.into()));
            adoption.on_link_closed(&candidate.into(), at(now));
        }
    }
}

#[test]
fn tries_suspected_candidates_last() {
    let mut adoption = Adoption::new(["A", "D", "E", "F"].map(NodeId::from).into(), at(0));
    // The suspicions change during the round, which still tries every candidate once.
    for (suspected, expected) in [("A D", "E"), ("A D F", "A"), ("A D", "F"), ("A D", "D")] {
        adoption.set_suspected(suspected.split(' ').map(NodeId::from).collect());
        assert_eq!(adoption.step(at(3_000), contact(0, false)), AdoptionStep::Adopt(expected.into()));
        adoption.on_link_closed(&expected.into(), at(3_000));
    }
    assert_eq!(adoption.step(at(3_750), contact(0, false)), AdoptionStep::Wait);
    assert_eq!(adoption.step(at(4_000), contact(0, false)), AdoptionStep::Adopt("E".into()));
}

#[test]
fn each_outage_starts_a_new_round() {
    let mut adoption = Adoption::new(vec!["A".into(), "C".into()], at(0));
    assert_eq!(adoption.step(at(3_000), contact(0, false)), AdoptionStep::Adopt("A".into()));
    adoption.on_link_closed(&"A".into(), at(3_100));
    assert_eq!(adoption.step(at(3_250), contact(3_200, true)), AdoptionStep::Wait);
    assert_eq!(adoption.step(at(63_000), contact(60_000, false)), AdoptionStep::Adopt("A".into()));
}

#[test]
fn adopts_no_link_without_candidates() {
    let mut adoption = Adoption::new(Vec::new(), at(0));
    assert_eq!(
        adoption
            .step(at(60_000), LeaderContact { last_contact_at: None, has_configured_path: false, is_isolated: false }),
        AdoptionStep::Wait
    );
}

/// A simulated cluster on a random graph. Contact with the Leader propagates over any number of links in one step.
struct AdoptionSimulation {
    leader: NodeId,
    configured_links: Graph,
    failed_nodes: BTreeSet<NodeId>,
    nodes: BTreeMap<NodeId, (Adoption, Moment)>,
    adopted_links: BTreeMap<NodeId, NodeId>,
    now: Moment,
}

impl AdoptionSimulation {
    fn new(configured_links: Graph, leader: NodeId) -> AdoptionSimulation {
        let all_nodes: BTreeSet<NodeId> = configured_links.reachable(&leader);
        let adoption = |node: &NodeId| {
            let is_candidate =
                |other: &&NodeId| *other != node && !configured_links.contains(&Link::between(node, other));
            let mut candidates: Vec<NodeId> = all_nodes.iter().filter(is_candidate).cloned().collect();
            candidates.sort_by_key(|candidate| *candidate != leader);
            (node.clone(), (Adoption::new(candidates, Moment::START), Moment::START))
        };
        let nodes = all_nodes.iter().filter(|node| **node != leader).map(adoption).collect();
        AdoptionSimulation {
            leader,
            configured_links,
            failed_nodes: BTreeSet::new(),
            nodes,
            adopted_links: BTreeMap::new(),
            now: Moment::START,
        }
    }

    fn live_subgraph(&self, graph: &Graph) -> Graph {
        graph.subgraph(&|node| !self.failed_nodes.contains(node))
    }

    fn all_links(&self) -> Graph {
        let adopted = self.adopted_links.iter().map(|(from, to)| Link::between(from, to));
        let all: Graph = self.configured_links.links().chain(adopted).collect();
        self.live_subgraph(&all)
    }

    fn tick(&mut self) {
        self.now += TICK;
        let links = self.all_links();
        let configured = self.live_subgraph(&self.configured_links);
        let connected =
            if self.failed_nodes.contains(&self.leader) { BTreeSet::new() } else { links.reachable(&self.leader) };
        let mut nodes = std::mem::take(&mut self.nodes);
        for (node, (adoption, last_contact_at)) in &mut nodes {
            if self.failed_nodes.contains(node) {
                self.adopted_links.remove(node);
                *adoption = Adoption::new(adoption.candidates.clone(), self.now);
                continue;
            }
            if connected.contains(node) {
                *last_contact_at = self.now;
            }
            let leader_contact = LeaderContact {
                last_contact_at: Some(*last_contact_at),
                has_configured_path: configured.reachable(node).contains(&self.leader),
                is_isolated: links.neighbors(node).next().is_none(),
            };
            match adoption.step(self.now, leader_contact) {
                AdoptionStep::Wait => {}
                AdoptionStep::Release { node: other, .. } => {
                    drop(self.adopted_links.remove(node).filter(|peer| *peer == other))
                }
                AdoptionStep::Adopt(other) => {
                    let without_requester = links.subgraph(&|hop| hop != node);
                    let accepts = !self.failed_nodes.contains(&other)
                        && (other == self.leader || without_requester.reachable(&other).contains(&self.leader));
                    if accepts {
                        self.adopted_links.insert(node.clone(), other);
                    } else {
                        adoption.on_link_closed(&other, self.now);
                    }
                }
            }
        }
        self.nodes = nodes;
    }

    fn cut_off_nodes(&self) -> Vec<NodeId> {
        let reached = self.all_links().reachable(&self.leader);
        self.nodes
            .keys()
            .filter(|node| !self.failed_nodes.contains(*node) && !reached.contains(*node))
            .cloned()
            .collect()
    }
}

#[test]
fn cut_off_nodes_reconnect_and_release_links_after_recovery() {
    let fixed_seed = std::env::var("OVERLAY_SEED").ok().and_then(|seed| seed.parse().ok());
    let seeds = fixed_seed.map_or(0..300, |seed: u64| seed..seed + 1);
    let mut adopted_total = 0;
    for seed in seeds {
        let mut random = fastrand::Rng::with_seed(seed);
        let size = random.usize(3..=9);
        let extra_links = random.usize(0..=2);
        let configured = random_connected(&mut random, size, extra_links);
        let all_nodes: Vec<NodeId> =
            configured.links().flat_map(|link| [link.ends().0.clone(), link.ends().1.clone()]).collect();
        let leader = random.choice(&all_nodes).expect("a connected graph has at least one link").clone();
        let mut simulation = AdoptionSimulation::new(configured, leader.clone());
        for round in 0..3 {
            simulation.failed_nodes =
                all_nodes.iter().filter(|node| **node != leader && random.u8(..) < 70).cloned().collect();
            // Allow time for the timeout and for one attempt per candidate.
            for _ in 0..80 {
                simulation.tick();
            }
            assert_eq!(
                simulation.cut_off_nodes(),
                [],
                "seed {seed}, round {round}: {:?} dead",
                simulation.failed_nodes
            );
            adopted_total += simulation.adopted_links.len();
            simulation.failed_nodes.clear();
            for _ in 0..80 {
                simulation.tick();
            }
            assert!(
                simulation.adopted_links.is_empty(),
                "seed {seed}, round {round}: {:?} not released",
                simulation.adopted_links
            );
        }
    }
    assert!(
        fixed_seed.is_some() || adopted_total > 200,
        "only {adopted_total} links were adopted, too few for a meaningful test"
    );
}

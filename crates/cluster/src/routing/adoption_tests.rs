//! Tests link adoption, including simulations of entire clusters in steps of 250 ms.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::Link;

use super::*;
use crate::routing::Graph;
use crate::routing::graph::tests::random_connected;

const TICK: Duration = Duration::from_millis(250);

fn contact(leader_at: u64, configured_path: bool) -> LeaderContact {
    LeaderContact {
        leader_at: Some(Moment::after(Duration::from_millis(leader_at))),
        configured_path,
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
fn isolated_node_adopts_after_one_second() {
    let mut adoption = Adoption::new(vec!["A".into()], at(0));
    let isolated = |leader_at| LeaderContact { is_isolated: true, ..contact(leader_at, false) };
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
    for pause in [1_000, 2_000, 4_000, 8_000, 8_000] {
        assert_eq!(
            adoption.step(at(now + pause - 250), contact(0, false)),
            AdoptionStep::Wait,
            "backoff of {pause} ms"
        );
        now += pause;
        for candidate in ["A", "C"] {
            assert_eq!(adoption.step(at(now), contact(0, false)), AdoptionStep::Adopt(candidate.into()));
            adoption.on_link_closed(&candidate.into(), at(now));
        }
    }
}

#[test]
fn without_candidates_nothing_is_adopted() {
    let mut adoption = Adoption::new(Vec::new(), at(0));
    assert_eq!(
        adoption.step(at(60_000), LeaderContact { leader_at: None, configured_path: false, is_isolated: false }),
        AdoptionStep::Wait
    );
}

/// A simulated cluster on a random graph. Contact with the Leader propagates over any number of links in one step.
struct World {
    leader: NodeId,
    configured: Graph,
    dead: BTreeSet<NodeId>,
    nodes: BTreeMap<NodeId, (Adoption, Moment)>,
    adopted: BTreeMap<NodeId, NodeId>,
    now: Moment,
}

impl World {
    fn new(configured: Graph, leader: NodeId) -> World {
        let all: BTreeSet<NodeId> = configured.reachable(&leader);
        let adoption = |node: &NodeId| {
            let is_candidate = |other: &&NodeId| *other != node && !configured.contains(&Link::between(node, other));
            let mut candidates: Vec<NodeId> = all.iter().filter(is_candidate).cloned().collect();
            candidates.sort_by_key(|candidate| *candidate != leader);
            (node.clone(), (Adoption::new(candidates, Moment::START), Moment::START))
        };
        let nodes = all.iter().filter(|node| **node != leader).map(adoption).collect();
        World { leader, configured, dead: BTreeSet::new(), nodes, adopted: BTreeMap::new(), now: Moment::START }
    }

    fn live(&self, graph: &Graph) -> Graph {
        graph.subgraph(&|node| !self.dead.contains(node))
    }

    fn all_links(&self) -> Graph {
        let adopted = self.adopted.iter().map(|(from, to)| Link::between(from, to));
        let all: Graph = self.configured.links().chain(adopted).collect();
        self.live(&all)
    }

    fn tick(&mut self) {
        self.now += TICK;
        let (links, configured) = (self.all_links(), self.live(&self.configured));
        let connected = if self.dead.contains(&self.leader) { BTreeSet::new() } else { links.reachable(&self.leader) };
        let mut nodes = std::mem::take(&mut self.nodes);
        for (node, (adoption, leader_at)) in &mut nodes {
            if self.dead.contains(node) {
                self.adopted.remove(node);
                *adoption = Adoption::new(adoption.candidates.clone(), self.now);
                continue;
            }
            if connected.contains(node) {
                *leader_at = self.now;
            }
            let leader_contact = LeaderContact {
                leader_at: Some(*leader_at),
                configured_path: configured.reachable(node).contains(&self.leader),
                is_isolated: links.neighbors(node).next().is_none(),
            };
            match adoption.step(self.now, leader_contact) {
                AdoptionStep::Wait => {}
                AdoptionStep::Release { node: other, .. } => {
                    drop(self.adopted.remove(node).filter(|peer| *peer == other))
                }
                AdoptionStep::Adopt(other) => {
                    let without_requester = links.subgraph(&|hop| hop != node);
                    let accepts = !self.dead.contains(&other)
                        && (other == self.leader || without_requester.reachable(&other).contains(&self.leader));
                    if accepts {
                        self.adopted.insert(node.clone(), other);
                    } else {
                        adoption.on_link_closed(&other, self.now);
                    }
                }
            }
        }
        self.nodes = nodes;
    }

    fn cut_off(&self) -> Vec<NodeId> {
        let reached = self.all_links().reachable(&self.leader);
        self.nodes.keys().filter(|node| !self.dead.contains(*node) && !reached.contains(*node)).cloned().collect()
    }
}

#[test]
fn cut_off_nodes_reconnect_and_release_links_after_recovery() {
    let first = std::env::var("OVERLAY_SEED").ok().and_then(|seed| seed.parse().ok());
    let seeds = first.map_or(0..300, |seed: u64| seed..seed + 1);
    let mut adopted_total = 0;
    for seed in seeds {
        let mut random = fastrand::Rng::with_seed(seed);
        let size = random.usize(3..=9);
        let extra = random.usize(0..=2);
        let configured = random_connected(&mut random, size, extra);
        let all: Vec<NodeId> =
            configured.links().flat_map(|link| [link.ends().0.clone(), link.ends().1.clone()]).collect();
        let leader = random.choice(&all).expect("there are links").clone();
        let mut world = World::new(configured, leader.clone());
        for round in 0..3 {
            world.dead = all.iter().filter(|node| **node != leader && random.u8(..) < 70).cloned().collect();
            // Allow time for the timeout and for one attempt per candidate.
            for _ in 0..80 {
                world.tick();
            }
            assert_eq!(world.cut_off(), [], "seed {seed}, round {round}: {:?} dead", world.dead);
            adopted_total += world.adopted.len();
            world.dead.clear();
            for _ in 0..80 {
                world.tick();
            }
            assert!(world.adopted.is_empty(), "seed {seed}, round {round}: {:?} not released", world.adopted);
        }
    }
    assert!(
        first.is_some() || adopted_total > 200,
        "only {adopted_total} links were adopted, too few for a meaningful test"
    );
}

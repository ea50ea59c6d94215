use super::super::graph::tests::random_connected;
use super::super::inventory::known_digest;
use super::*;
use crate::routing::DatasetId;

const SECOND: Duration = Duration::from_secs(1);

fn list(csv_bytes: u64) -> Arc<Vec<KnownPartition>> {
    let id = PartitionId { date: "20200810".parse().unwrap(), digest: 7 };
    Arc::new(vec![KnownPartition { id, dataset: DatasetId::default(), csv_bytes, stats: None }])
}

fn full(origin: &str, incarnation: u64, sequence: u64, known: Arc<Vec<KnownPartition>>) -> Announcement {
    Announcement {
        address: "".into(),
        origin: origin.into(),
        incarnation,
        sequence,
        state: NodeState::Ready,
        links: Vec::new(),
        known_digest: known_digest(&known),
        known: Some(known),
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

fn without_known(mut announcement: Announcement) -> Announcement {
    announcement.known = None;
    announcement
}

fn of(me: &str) -> Announcements {
    Announcements::new(me.into(), ["A", "B", "C"].map(NodeId::from).into(), 5 * SECOND)
}

#[test]
fn only_the_newer_number_counts() {
    let mut heard = of("A");
    let mut check = |incarnation, sequence, expected| {
        let received = heard.receive(full("B", incarnation, sequence, list(1)), Moment::after(SECOND));
        assert_eq!(received, expected, "({incarnation}, {sequence})");
    };
    check(1, 5, Novelty::Fresh);
    check(1, 5, Novelty::Stale);
    check(1, 4, Novelty::Stale);
    check(1, 6, Novelty::Fresh);
    check(2, 0, Novelty::Fresh);
    check(1, 99, Novelty::Stale);
    assert_eq!(heard.newest(&"B".into()), Some((2, 0)));
    assert_eq!(heard.receive(full("X", 1, 1, list(1)), Moment::after(SECOND)), Novelty::Unconfigured);
    assert!(heard.get(&"X".into()).is_none());
}

#[test]
fn a_node_knows_its_own_voice() {
    let mut heard = of("A");
    assert_eq!(heard.receive(full("A", 9, 3, list(1)), Moment::after(SECOND)), Novelty::Impostor { incarnation: 9 });
    assert_eq!(heard.announce(full("A", 10, 0, list(1)), Moment::after(SECOND)).known, Some(list(1)));
    assert_eq!(
        heard.announce(full("A", 10, 1, list(1)), Moment::after(SECOND)).known,
        None,
        "unchanged: the digest is enough"
    );
    assert_eq!(heard.announce(full("A", 10, 2, list(2)), Moment::after(SECOND)).known, Some(list(2)));
    assert_eq!(heard.receive(full("A", 10, 1, list(1)), Moment::after(SECOND)), Novelty::Stale);
    assert_eq!(heard.receive(full("A", 10, 3, list(1)), Moment::after(SECOND)), Novelty::Impostor { incarnation: 10 });
    let of_another_process = Announcement { nonce: 1, ..full("A", 10, 2, list(1)) };
    assert_eq!(heard.receive(of_another_process, Moment::after(SECOND)), Novelty::Impostor { incarnation: 10 });
    assert!(heard.expire(Moment::after(100 * SECOND), |_| false).is_empty(), "a node never forgets itself");
    assert_eq!(heard.get(&"A".into()).unwrap().known, Some(list(2)));
}

#[test]
fn the_list_is_carried_over_only_under_its_digest() {
    let mut heard = of("A");
    let c = NodeId::from("C");
    assert_eq!(heard.receive(without_known(full("C", 1, 0, list(1))), Moment::after(SECOND)), Novelty::NeedsKnown);
    assert_eq!(heard.to_send_full(&c), None, "what is not here cannot be given");
    assert_eq!(
        heard.receive(full("C", 1, 0, list(2)), Moment::after(SECOND)),
        Novelty::Stale,
        "not the list of that digest"
    );
    assert_eq!(
        heard.receive(full("C", 1, 0, list(1)), Moment::after(SECOND)),
        Novelty::Fresh,
        "the list that was asked for"
    );
    assert_eq!(heard.receive(full("C", 1, 0, list(1)), Moment::after(SECOND)), Novelty::Stale);
    assert_eq!(heard.receive(without_known(full("C", 1, 1, list(1))), Moment::after(SECOND)), Novelty::Fresh);
    assert_eq!(heard.to_send_full(&c), Some(full("C", 1, 1, list(1))));
    assert_eq!(heard.receive(without_known(full("C", 1, 2, list(2))), Moment::after(SECOND)), Novelty::NeedsKnown);
    assert_eq!(heard.get(&c).unwrap().known, None, "it replaces all that was said before");
    let unlisted = Announcement { known_digest: UNLISTED, ..without_known(full("C", 2, 0, list(1))) };
    assert_eq!(heard.receive(unlisted.clone(), Moment::after(SECOND)), Novelty::Fresh, "there is no list to ask for");
    assert_eq!(heard.to_send_full(&c), Some(unlisted));
}

#[test]
fn those_out_of_reach_are_forgotten_and_old_copies_do_not_revive_them() {
    let mut heard = of("A");
    let b = NodeId::from("B");
    heard.receive(full("B", 1, 7, list(1)), Moment::after(SECOND));
    assert!(heard.expire(Moment::after(6 * SECOND), |_| false).is_empty(), "5 s of silence are not more than 5 s");
    assert_eq!(heard.expire(Moment::after(7 * SECOND), |_| false), vec![b.clone()]);
    assert!(heard.get(&b).is_none());
    assert_eq!(heard.receive(full("B", 1, 6, list(1)), Moment::after(8 * SECOND)), Novelty::Stale);
    assert_eq!(heard.receive(full("B", 1, 7, list(1)), Moment::after(8 * SECOND)), Novelty::Stale);
    assert!(heard.get(&b).is_none());
    assert_eq!(heard.receive(without_known(full("B", 1, 8, list(1))), Moment::after(8 * SECOND)), Novelty::Fresh);
    assert!(heard.get(&b).is_some());
}

#[test]
fn a_link_needs_both_ends_alive() {
    let mut heard = of("A");
    let say = |heard: &mut Announcements, origin: &str, sequence, links: &[&str]| {
        let links = links.iter().map(|id| NodeId::from(*id)).collect();
        heard.receive(
            Announcement { links, ..full(origin, 1, sequence, list(1)) },
            Moment::after(sequence as u32 * SECOND),
        );
    };
    let links = |heard: &Announcements| heard.graph().links().map(|l| l.to_string()).collect::<Vec<_>>().join(" ");
    say(&mut heard, "B", 1, &["A", "C", "B", "X"]);
    assert_eq!(links(&heard), "", "one end's word is not enough");
    say(&mut heard, "C", 1, &["B"]);
    assert_eq!(links(&heard), "B-C");
    heard.announce(Announcement { links: vec!["B".into()], ..full("A", 1, 0, list(1)) }, Moment::after(SECOND));
    assert_eq!(links(&heard), "A-B B-C");
    let review = |heard: &mut Announcements, second: u32, has_ended| {
        let now = Moment::after(second * SECOND);
        format!("{:?} back, {:?} forgotten", heard.find_reachable(now), heard.expire(now, |_| has_ended))
    };
    assert_eq!(review(&mut heard, 100, true), "[] back, [] forgotten", "who is linked need not speak");
    say(&mut heard, "B", 100, &["A"]);
    assert_eq!(review(&mut heard, 100, false), "[] back, [] forgotten");
    assert_eq!(review(&mut heard, 106, false), "[] back, [C] forgotten");
    say(&mut heard, "B", 107, &["A", "C"]);
    assert_eq!(review(&mut heard, 107, false), "[C] back, [] forgotten", "C may have noticed nothing");
    assert_eq!(links(&heard), "A-B B-C");
    say(&mut heard, "B", 108, &["A"]);
    assert_eq!(review(&mut heard, 108, true), "[] back, [C] forgotten", "the dead are not waited for");
}

/// Nodes over a random graph whose messages are lost, doubled and reordered.
struct Storm {
    nodes: BTreeMap<NodeId, Announcements>,
    graph: Graph,
    in_flight: Vec<Message>,
    passed_on: BTreeMap<(NodeId, NodeId, u64), usize>,
    random: fastrand::Rng,
    now: Moment,
}

struct Message {
    from: NodeId,
    to: NodeId,
    body: Body,
}

#[expect(clippy::large_enum_variant, reason = "most messages are announcements")]
enum Body {
    Said(Announcement),
    AskFull(NodeId),
}

impl Storm {
    fn new(seed: u64) -> Storm {
        let mut random = fastrand::Rng::with_seed(seed);
        let (count, extra) = (random.usize(2..9), random.usize(0..8));
        let graph = random_connected(&mut random, count, extra);
        let ids = graph.reachable(&"a".into());
        let nodes =
            ids.iter().map(|id| (id.clone(), Announcements::new(id.clone(), ids.clone(), 5 * SECOND))).collect();
        Storm { nodes, graph, in_flight: Vec::new(), passed_on: BTreeMap::new(), random, now: Moment::START }
    }

    fn flood(&mut self, from: &NodeId, but: Option<&NodeId>, announcement: &Announcement) {
        let key = (from.clone(), announcement.origin.clone(), announcement.sequence);
        *self.passed_on.entry(key).or_default() += 1;
        for to in self.graph.neighbors(from).filter(|to| Some(*to) != but) {
            let body = Body::Said(announcement.clone());
            self.in_flight.push(Message { from: from.clone(), to: to.clone(), body });
        }
    }

    fn everybody_announces(&mut self, sequence: u64) {
        self.now += SECOND;
        for id in self.nodes.keys().cloned().collect::<Vec<_>>() {
            let own = full(id.as_str(), 1, sequence, list(self.random.u64(..2)));
            let to_flood = self.nodes.get_mut(&id).unwrap().announce(own, self.now);
            self.flood(&id, None, &to_flood);
        }
    }

    fn deliver(&mut self, lost_percent: u8, doubled_percent: u8, at_most: usize) {
        for _ in 0..at_most {
            if self.in_flight.is_empty() {
                return;
            }
            let Message { from, to, body } = self.in_flight.swap_remove(self.random.usize(..self.in_flight.len()));
            if self.random.u8(..100) < lost_percent {
                continue;
            }
            match body {
                Body::AskFull(origin) => {
                    if let Some(announcement) = self.nodes[&to].to_send_full(&origin) {
                        self.in_flight.push(Message { from: to, to: from, body: Body::Said(announcement) });
                    }
                }
                Body::Said(announcement) => {
                    if self.random.u8(..100) < doubled_percent {
                        let body = Body::Said(announcement.clone());
                        self.in_flight.push(Message { from: from.clone(), to: to.clone(), body });
                    }
                    let received = self.nodes.get_mut(&to).unwrap().receive(announcement.clone(), self.now);
                    if received == Novelty::NeedsKnown {
                        let body = Body::AskFull(announcement.origin.clone());
                        self.in_flight.push(Message { from: to.clone(), to: from.clone(), body });
                    }
                    if matches!(received, Novelty::Fresh | Novelty::NeedsKnown) {
                        self.flood(&to, Some(&from), &announcement);
                    }
                }
            }
        }
    }
}

#[test]
fn after_a_storm_everybody_knows_the_newest_of_everybody() {
    for seed in 0..200 {
        let mut storm = Storm::new(seed);
        for sequence in 1..8 {
            storm.everybody_announces(sequence);
            storm.deliver(30, 20, 60);
        }
        // Quiet: nothing is lost any more. Lists asked for in one round may have moved on; two rounds settle them.
        for sequence in 8..11 {
            storm.everybody_announces(sequence);
            storm.deliver(0, 0, 1_000_000);
            assert!(storm.in_flight.is_empty(), "seed {seed}: flooding ends");
        }
        let most = storm.passed_on.values().max();
        assert!(most <= Some(&2), "seed {seed}: a node passed one announcement on {most:?} times");
        for (id, node) in &storm.nodes {
            for (other, announcements) in &storm.nodes {
                let newest = announcements.get(other).unwrap();
                assert_eq!(node.get(other), Some(newest), "seed {seed}: {id} of {other}");
            }
        }
    }
}

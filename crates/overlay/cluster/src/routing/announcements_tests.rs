use super::super::graph::tests::random_connected;
use super::super::inventory::partition_list_digest;
use super::*;
use crate::routing::TableId;

const SECOND: Duration = Duration::from_secs(1);

fn partition_list(csv_bytes: u64) -> Arc<Vec<KnownPartition>> {
    let id = PartitionId { date: "20200810".parse().unwrap(), digest: 7 };
    Arc::new(vec![KnownPartition { id, table_id: TableId::default(), csv_bytes, stats: None }])
}

fn full_announcement(
    origin: &str,
    incarnation: u64,
    sequence: u64,
    partitions: Arc<Vec<KnownPartition>>,
) -> Announcement {
    Announcement {
        address: "".into(),
        origin: origin.into(),
        incarnation,
        sequence,
        state: NodeState::Ready,
        links: Vec::new(),
        partition_list_digest: partition_list_digest(&partitions),
        partition_list: Some(partitions),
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
        candidacy: Default::default(),
        sync: Default::default(),
    }
}

fn without_list(mut announcement: Announcement) -> Announcement {
    announcement.partition_list = None;
    announcement
}

fn new_database(own_id: &str) -> Announcements {
    Announcements::new(own_id.into(), ["A", "B", "C"].map(NodeId::from).into(), 5 * SECOND)
}

/// Returns a node's announcement, unless its partition list is missing.
fn get_full(database: &Announcements, origin: &NodeId) -> Option<Announcement> {
    database.get(origin).filter(|announcement| !announcement.lacks_partition_list()).cloned()
}

#[test]
fn accepts_only_higher_numbers() {
    let mut database = new_database("A");
    let mut check = |incarnation, sequence, expected| {
        let outcome =
            database.receive(full_announcement("B", incarnation, sequence, partition_list(1)), Moment::after(SECOND));
        assert_eq!(outcome, expected, "({incarnation}, {sequence})");
    };
    check(1, 5, ReceiveOutcome::Fresh);
    check(1, 5, ReceiveOutcome::Stale);
    check(1, 4, ReceiveOutcome::Stale);
    check(1, 6, ReceiveOutcome::Fresh);
    check(2, 0, ReceiveOutcome::Fresh);
    check(1, 99, ReceiveOutcome::Stale);
    assert_eq!(database.highest_number(&"B".into()), Some((2, 0)));
    assert_eq!(
        database.receive(full_announcement("X", 1, 1, partition_list(1)), Moment::after(SECOND)),
        ReceiveOutcome::Unconfigured
    );
    assert!(database.get(&"X".into()).is_none());
}

#[test]
fn revision_replaces_only_the_report_and_keeps_the_digest() {
    let mut database = new_database("A");
    let mut receive = |sequence, revision, term| {
        let sync = SyncReport { revision, term, ..SyncReport::default() };
        let announcement = Announcement { sync, ..full_announcement("B", 1, sequence, partition_list(1)) };
        let outcome = database.receive(announcement, Moment::START);
        (outcome, database.get(&"B".into()).unwrap().sync.term, database.digest())
    };
    let (_, _, digest) = receive(5, 0, 10);
    assert_eq!(receive(5, 2, 12), (ReceiveOutcome::Revised, 12, digest));
    assert_eq!(receive(5, 1, 11), (ReceiveOutcome::Stale, 12, digest));
    assert_eq!(receive(4, 9, 9), (ReceiveOutcome::Stale, 12, digest));
    std::assert_matches!(receive(6, 0, 13), (ReceiveOutcome::Fresh, 13, later) if later != digest);
}

#[test]
fn distinguishes_own_announcements_from_impostors() {
    let mut database = new_database("A");
    assert_eq!(
        database.receive(full_announcement("A", 9, 3, partition_list(1)), Moment::after(SECOND)),
        ReceiveOutcome::Impostor { incarnation: 9 }
    );
    assert_eq!(
        database.announce(full_announcement("A", 10, 0, partition_list(1)), Moment::after(SECOND)).partition_list,
        Some(partition_list(1))
    );
    assert_eq!(
        database.announce(full_announcement("A", 10, 1, partition_list(1)), Moment::after(SECOND)).partition_list,
        None,
        "an unchanged list is omitted"
    );
    assert_eq!(
        database.announce(full_announcement("A", 10, 2, partition_list(2)), Moment::after(SECOND)).partition_list,
        Some(partition_list(2))
    );
    assert_eq!(
        database.receive(full_announcement("A", 10, 1, partition_list(1)), Moment::after(SECOND)),
        ReceiveOutcome::Stale
    );
    assert_eq!(
        database.receive(full_announcement("A", 10, 3, partition_list(1)), Moment::after(SECOND)),
        ReceiveOutcome::Impostor { incarnation: 10 }
    );
    let from_another_process = Announcement { nonce: 1, ..full_announcement("A", 10, 2, partition_list(1)) };
    assert_eq!(
        database.receive(from_another_process, Moment::after(SECOND)),
        ReceiveOutcome::Impostor { incarnation: 10 }
    );
    assert!(
        database.expire(Moment::after(100 * SECOND), |_| false).is_empty(),
        "a node's own announcement never expires"
    );
    assert_eq!(database.get(&"A".into()).unwrap().partition_list, Some(partition_list(2)));
}

#[test]
fn retains_partition_list_only_while_digest_matches() {
    let mut database = new_database("A");
    let c = NodeId::from("C");
    assert_eq!(
        database.receive(without_list(full_announcement("C", 1, 0, partition_list(1))), Moment::after(SECOND)),
        ReceiveOutcome::NeedsPartitionList
    );
    assert_eq!(get_full(&database, &c), None, "the list has not been received");
    assert_eq!(
        database.receive(full_announcement("C", 1, 0, partition_list(2)), Moment::after(SECOND)),
        ReceiveOutcome::Stale,
        "the list does not match the digest"
    );
    assert_eq!(
        database.receive(full_announcement("C", 1, 0, partition_list(1)), Moment::after(SECOND)),
        ReceiveOutcome::Fresh,
        "the requested list is accepted"
    );
    assert_eq!(
        database.receive(full_announcement("C", 1, 0, partition_list(1)), Moment::after(SECOND)),
        ReceiveOutcome::Stale
    );
    assert_eq!(
        database.receive(without_list(full_announcement("C", 1, 1, partition_list(1))), Moment::after(SECOND)),
        ReceiveOutcome::Fresh
    );
    assert_eq!(get_full(&database, &c), Some(full_announcement("C", 1, 1, partition_list(1))));
    assert_eq!(
        database.receive(without_list(full_announcement("C", 1, 2, partition_list(2))), Moment::after(SECOND)),
        ReceiveOutcome::NeedsPartitionList
    );
    assert_eq!(database.get(&c).unwrap().partition_list, None, "a new digest invalidates the stored list");
    let unlisted = Announcement {
        partition_list_digest: UNLISTED,
        ..without_list(full_announcement("C", 2, 0, partition_list(1)))
    };
    assert_eq!(
        database.receive(unlisted.clone(), Moment::after(SECOND)),
        ReceiveOutcome::Fresh,
        "there is no list to request"
    );
    assert_eq!(get_full(&database, &c), Some(unlisted));
}

#[test]
fn delayed_announcements_do_not_revive_expired_nodes() {
    let mut database = new_database("A");
    let b = NodeId::from("B");
    database.receive(full_announcement("B", 1, 7, partition_list(1)), Moment::after(SECOND));
    assert!(
        database.expire(Moment::after(6 * SECOND), |_| false).is_empty(),
        "exactly 5 s does not exceed the timeout"
    );
    assert_eq!(database.expire(Moment::after(7 * SECOND), |_| false), vec![b.clone()]);
    assert!(database.get(&b).is_none());
    assert_eq!(
        database.receive(full_announcement("B", 1, 6, partition_list(1)), Moment::after(8 * SECOND)),
        ReceiveOutcome::Stale
    );
    assert_eq!(
        database.receive(full_announcement("B", 1, 7, partition_list(1)), Moment::after(8 * SECOND)),
        ReceiveOutcome::Stale
    );
    assert!(database.get(&b).is_none());
    assert_eq!(
        database.receive(without_list(full_announcement("B", 1, 8, partition_list(1))), Moment::after(8 * SECOND)),
        ReceiveOutcome::Fresh
    );
    assert!(database.get(&b).is_some());
}

#[test]
fn link_requires_valid_announcements_from_both_ends() {
    let mut database = new_database("A");
    let receive_links = |database: &mut Announcements, origin: &str, sequence, links: &[&str]| {
        let links = links.iter().map(|id| NodeId::from(*id)).collect();
        database.receive(
            Announcement { links, ..full_announcement(origin, 1, sequence, partition_list(1)) },
            Moment::after(sequence as u32 * SECOND),
        );
    };
    let links =
        |database: &Announcements| database.graph().links().map(|l| l.to_string()).collect::<Vec<_>>().join(" ");
    receive_links(&mut database, "B", 1, &["A", "C", "B", "X"]);
    assert_eq!(links(&database), "", "both ends must report a link");
    receive_links(&mut database, "C", 1, &["B"]);
    assert_eq!(links(&database), "B-C");
    database.announce(
        Announcement { links: vec!["B".into()], ..full_announcement("A", 1, 0, partition_list(1)) },
        Moment::after(SECOND),
    );
    assert_eq!(links(&database), "A-B B-C");
    let restore_and_expire = |database: &mut Announcements, second: u32, has_stopped| {
        let now = Moment::after(second * SECOND);
        format!("{:?} restored, {:?} expired", database.update_reachability(now), database.expire(now, |_| has_stopped))
    };
    assert_eq!(
        restore_and_expire(&mut database, 100, true),
        "[] restored, [] expired",
        "a reachable node does not expire"
    );
    receive_links(&mut database, "B", 100, &["A"]);
    assert_eq!(restore_and_expire(&mut database, 100, false), "[] restored, [] expired");
    assert_eq!(restore_and_expire(&mut database, 106, false), "[] restored, [C] expired");
    receive_links(&mut database, "B", 107, &["A", "C"]);
    assert_eq!(
        restore_and_expire(&mut database, 107, false),
        "[C] restored, [] expired",
        "C is restored without a new announcement"
    );
    assert_eq!(links(&database), "A-B B-C");
    receive_links(&mut database, "B", 108, &["A"]);
    assert_eq!(
        restore_and_expire(&mut database, 108, true),
        "[] restored, [C] expired",
        "a stopped node expires immediately"
    );
}

/// A simulated cluster on a random graph, whose messages are dropped, duplicated and reordered.
struct LossyCluster {
    nodes: BTreeMap<NodeId, Announcements>,
    graph: Graph,
    in_flight: Vec<Message>,
    flood_counts: BTreeMap<(NodeId, NodeId, u64), usize>,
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
    Announce(Announcement),
    RequestFull(NodeId),
}

impl LossyCluster {
    fn new(seed: u64) -> LossyCluster {
        let mut random = fastrand::Rng::with_seed(seed);
        let count = random.usize(2..9);
        let extra_links = random.usize(0..8);
        let graph = random_connected(&mut random, count, extra_links);
        let ids = graph.reachable(&"a".into());
        let nodes =
            ids.iter().map(|id| (id.clone(), Announcements::new(id.clone(), ids.clone(), 5 * SECOND))).collect();
        LossyCluster { nodes, graph, in_flight: Vec::new(), flood_counts: BTreeMap::new(), random, now: Moment::START }
    }

    fn flood(&mut self, from: &NodeId, except: Option<&NodeId>, announcement: &Announcement) {
        let key = (from.clone(), announcement.origin.clone(), announcement.sequence);
        *self.flood_counts.entry(key).or_default() += 1;
        for to in self.graph.neighbors(from).filter(|to| Some(*to) != except) {
            let body = Body::Announce(announcement.clone());
            self.in_flight.push(Message { from: from.clone(), to: to.clone(), body });
        }
    }

    fn announce_all(&mut self, sequence: u64) {
        self.now += SECOND;
        for id in self.nodes.keys().cloned().collect::<Vec<_>>() {
            let own = full_announcement(id.as_str(), 1, sequence, partition_list(self.random.u64(..2)));
            let to_flood = self.nodes.get_mut(&id).unwrap().announce(own, self.now);
            self.flood(&id, None, &to_flood);
        }
    }

    fn deliver(&mut self, lost_percent: u8, duplicated_percent: u8, messages_max: usize) {
        for _ in 0..messages_max {
            if self.in_flight.is_empty() {
                return;
            }
            let Message { from, to, body } = self.in_flight.swap_remove(self.random.usize(..self.in_flight.len()));
            if self.random.u8(..100) < lost_percent {
                continue;
            }
            match body {
                Body::RequestFull(origin) => {
                    if let Some(announcement) = get_full(&self.nodes[&to], &origin) {
                        self.in_flight.push(Message { from: to, to: from, body: Body::Announce(announcement) });
                    }
                }
                Body::Announce(announcement) => {
                    if self.random.u8(..100) < duplicated_percent {
                        let body = Body::Announce(announcement.clone());
                        self.in_flight.push(Message { from: from.clone(), to: to.clone(), body });
                    }
                    let outcome = self.nodes.get_mut(&to).unwrap().receive(announcement.clone(), self.now);
                    if outcome == ReceiveOutcome::NeedsPartitionList {
                        let body = Body::RequestFull(announcement.origin.clone());
                        self.in_flight.push(Message { from: to.clone(), to: from.clone(), body });
                    }
                    if matches!(outcome, ReceiveOutcome::Fresh | ReceiveOutcome::NeedsPartitionList) {
                        self.flood(&to, Some(&from), &announcement);
                    }
                }
            }
        }
    }
}

#[test]
fn all_nodes_converge_after_message_loss() {
    for seed in 0..200 {
        let mut cluster = LossyCluster::new(seed);
        for sequence in 1..8 {
            cluster.announce_all(sequence);
            cluster.deliver(30, 20, 60);
        }
        // Stop dropping messages. A list requested in one round may be outdated in the next, so allow two extra rounds.
        for sequence in 8..11 {
            cluster.announce_all(sequence);
            cluster.deliver(0, 0, 1_000_000);
            assert!(cluster.in_flight.is_empty(), "seed {seed}: flooding must terminate");
        }
        let max_count = cluster.flood_counts.values().max();
        assert!(max_count <= Some(&2), "seed {seed}: a node forwarded one announcement {max_count:?} times");
        for (id, node) in &cluster.nodes {
            for (other, announcements) in &cluster.nodes {
                let newest = announcements.get(other).unwrap();
                assert_eq!(node.get(other), Some(newest), "seed {seed}: announcement of {other} on {id}");
            }
        }
    }
}

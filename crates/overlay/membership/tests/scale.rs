//! Simulates a large cluster in one thread, with the real membership, failure detector, consensus, routing and placement.
//!
//! The simulation replaces the tasks around [`Membership`]: it makes their calls on a clock of its own, and each call or
//! datagram takes one step. Nodes adopt no links, and load a partition by announcing it.
//!
//! `OVERLAY_NODES=16,100 cargo test --release -p overlay-membership --test scale -- --nocapture` prints the costs. The release
//! check `thousand-nodes` adds 1,000, which takes half an hour and 8 GiB.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use overlay_cluster::liveness::{FailureDetector, ProbeVerdict};
use overlay_cluster::publications::Publication;
use overlay_cluster::routing::{JoinState, JoinedNode, KnownPartition, NodeState, TableId};
use overlay_cluster::tables::ChangeId;
use overlay_config::{Config, JoiningProcess, ProcessConfig};
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use overlay_core::{Date, NodeId, PartitionId, Role};
use overlay_membership::{Membership, OutgoingBatch, ProcessProperties, ServedPartitions};
use overlay_runtime::state_dir::StateDir;
use overlay_runtime::version::fingerprint;
use overlay_transport::convert::Wire;
use overlay_transport::services::{HelloResponse, SharedStateUpdate};
use prost::Message;
use serde_json::json;
use tempfile::TempDir;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const STEP: Duration = Duration::from_millis(50);
const STEPS_PER_SECOND: u64 = 20;
/// With three, the loss of a tenth of 1,000 nodes would take all replicas of about one partition.
const REPLICAS: usize = 4;
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

struct Node {
    membership: Membership,
    detector: FailureDetector,
    /// The incarnation of each member that the detector knows, and its last verdicts.
    registered: BTreeMap<NodeId, u64>,
    verdicts: BTreeMap<NodeId, ProbeVerdict>,
    links: BTreeMap<NodeId, LinkState>,
    /// The version of the placement whose partitions the node serves.
    placement_version: Option<u64>,
    /// Nodes on different sides of a split cannot reach each other.
    side: u8,
    sent: Traffic,
}

#[derive(Clone, Copy)]
enum LinkState {
    Dialling { at: Moment },
    Up { called_at: Moment },
    TimingOut { at: Moment },
}

/// Calls and datagrams, and the bytes of their messages without the headers of the transport.
#[derive(Debug, Clone, Copy, Default)]
struct Traffic {
    messages: u64,
    bytes: u64,
}

struct Simulation {
    directory: TempDir,
    steps: Arc<AtomicU64>,
    nodes: BTreeMap<NodeId, Node>,
    is_probing: bool,
    /// Whether announcements are encoded to count their bytes. That takes much of the time while the graph changes.
    is_counting: bool,
}

fn id(number: usize) -> NodeId {
    format!("n{number:04}").as_str().into()
}

impl Simulation {
    /// Starts a founder that has the files of `partitions` days.
    fn found(partitions: usize) -> Simulation {
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let config = json!({
            "dataset": { "name": "air", "root": "air", "table": "air" },
            "teams": { "all": { "from": "20000101", "to": "20991231" } },
            "replicas": REPLICAS,
            "plaintext": true,
            "state_dir": directory.path(),
            "processes": { id(0).as_str(): {
                "id": id(0), "role": "leader", "team": "all", "host": "10.0.0.0", "port": 1, "neighbors": [], "holds_data": true,
            } },
        });
        let config = Config::parse(config.to_string(), "the simulation").unwrap_or_else(|error| panic!("{error}"));
        let dates = std::iter::successors("20200101".parse().ok(), |date: &Date| Some(date.next()));
        let known = |date| KnownPartition {
            id: PartitionId { date, digest: 1 },
            table_id: TableId(0),
            csv_bytes: 1000,
            stats: None,
        };
        let mut simulation = Simulation {
            directory,
            steps: Arc::default(),
            nodes: BTreeMap::new(),
            is_probing: true,
            is_counting: false,
        };
        simulation.start(0, config, dates.take(partitions).map(known).collect());
        simulation
    }

    fn start(&mut self, number: usize, config: Config, partitions: Vec<KnownPartition>) {
        let me = id(number);
        let steps = Arc::clone(&self.steps);
        let elapsed = move || STEP * steps.load(Ordering::Relaxed) as u32;
        let clock = elapsed.clone();
        let wall_clock = Arc::new(move || Duration::from_secs(1_600_000_000) + elapsed());
        let nonce = fastrand::Rng::with_seed(number as u64).u64(..);
        let process = ProcessProperties { nonce, address: "".into(), gossip_port: None, cores: 1, wall_clock };
        let state_dir = StateDir::open(&config, fingerprint(&config, ""), &me, &Default::default()).unwrap();
        let detector = FailureDetector::new(&me, 1, &config.membership.probe_settings(), nonce);
        let clock = Arc::new(move || Moment::after(clock()));
        let membership =
            Membership::new(me.clone(), Arc::new(config), clock, state_dir, |_| Some(partitions), process).unwrap();
        let (registered, verdicts, links, placement_version, side, sent) = Default::default();
        self.nodes
            .insert(me, Node { membership, detector, registered, verdicts, links, placement_version, side, sent });
    }

    /// Has the founder admit nodes until there are `size`, and starts them all at once.
    fn grow(&mut self, size: usize) {
        let host = |number: usize| format!("10.0.{}.{}", number / 250, number % 250);
        let founder = &self.nodes[&id(0)].membership;
        for number in 0..size {
            let state = if number == 0 { JoinState::Configured } else { JoinState::Member };
            let (team, host, neighbors) = ("all".into(), host(number), Vec::new());
            let entry = JoinedNode {
                admitted_ms: number as u64,
                version: 0,
                state,
                team,
                host,
                port: 1,
                neighbors,
                router: None,
            };
            founder.update_member(id(number), entry).unwrap();
        }
        let shared = founder.config().to_shared_json(founder.cluster_id(), &founder.joined_nodes(), |_| None);
        let template = founder.config().leader().clone();
        for number in 1..size {
            let process = ProcessConfig { id: id(number), role: Role::Worker, host: host(number), ..template.clone() };
            let state_dir: &Path = self.directory.path();
            let config =
                Config::from_shared_json(&shared, JoiningProcess { process: &process, state_dir, dataset_root: None });
            self.start(number, config.unwrap_or_else(|error| panic!("{error}")), Vec::new());
        }
    }

    fn now(&self) -> Moment {
        Moment::after(STEP * self.steps.load(Ordering::Relaxed) as u32)
    }

    fn step(&mut self) {
        let step = self.steps.fetch_add(1, Ordering::Relaxed) + 1;
        let now = self.now();
        let mut calls = Vec::new();
        let mut datagrams = Vec::new();
        let ids: Vec<NodeId> = self.nodes.keys().cloned().collect();
        for (me, phase) in ids.iter().zip(step..) {
            let node = self.nodes.get_mut(me).unwrap();
            if phase % STEPS_PER_SECOND == 0 {
                node.tick(now);
            }
            if self.is_probing {
                node.detector.advance(now);
                datagrams
                    .extend(std::iter::from_fn(|| node.detector.next_datagram()).map(|(to, bytes)| (me, to, bytes)));
            }
            for (peer, link) in node.links.clone() {
                calls.extend(self.serve_link(me, &peer, link).map(|outgoing| (me, peer, outgoing)));
            }
        }
        for (from, to, outgoing) in calls {
            self.deliver(from, &to, &outgoing);
        }
        for (from, to, bytes) in datagrams {
            let side = self.count(from, bytes.len()).side;
            if let Some(node) = self.nodes.get_mut(&to).filter(|node| node.side == side) {
                node.detector.receive(&bytes, now);
            }
        }
    }

    /// Does what the task of a link would do now. Returns the announcements that it sends.
    fn serve_link(&mut self, me: &NodeId, peer: &NodeId, link: LinkState) -> Option<OutgoingBatch> {
        let now = self.now();
        let node = &self.nodes[me];
        let membership = &node.membership;
        let is_due = match link {
            LinkState::Dialling { at } | LinkState::TimingOut { at } => at <= now,
            LinkState::Up { called_at } => {
                let pace = membership.link_pace(peer);
                let has_news = || membership.link_notifier(peer).notified().now_or_never().is_some();
                called_at + pace.gap <= now && (has_news() || called_at + pace.heartbeat_interval <= now)
            }
        };
        if !is_due {
            return None;
        }
        let mut outgoing = None;
        let next = match (link, self.nodes.get(peer)) {
            (LinkState::TimingOut { .. }, other) | (_, other @ None) => {
                membership.announce_failed(peer, other.is_none());
                LinkState::Dialling { at: now + RETRY_DELAY }
            }
            (_, Some(other)) if other.side != node.side => LinkState::TimingOut { at: now + CALL_TIMEOUT },
            (_, Some(other)) if !other.links.contains_key(me) => LinkState::Dialling { at: now + RETRY_DELAY },
            (_, Some(other)) => {
                if matches!(link, LinkState::Dialling { .. }) {
                    let nonce = other.membership.nonce();
                    let hello = HelloResponse {
                        process_id: peer.clone(),
                        incarnation: 1,
                        newest_incarnation: 0,
                        nonce,
                        is_over_unix_socket: false,
                    };
                    membership.handshake_succeeded(peer, &hello);
                }
                outgoing = Some(membership.next_outgoing(peer));
                LinkState::Up { called_at: now }
            }
        };
        self.nodes.get_mut(me)?.links.insert(peer.clone(), next);
        outgoing
    }

    fn deliver(&mut self, from: &NodeId, to: &NodeId, outgoing: &OutgoingBatch) {
        if self.is_counting {
            self.count(from, outgoing.update.clone().into_wire().encoded_len());
        }
        let response = self.nodes[to].membership.receive(outgoing.update.clone()).unwrap();
        self.count(to, response.clone().into_wire().encoded_len());
        if !self.nodes[from].membership.announce_succeeded(to, outgoing, &response, Duration::from_millis(1)) {
            return;
        }
        let mut update: SharedStateUpdate = self.nodes[from].membership.shared_summary();
        for (turn, (sender, receiver)) in [(from, to), (to, from)].into_iter().cycle().take(8).enumerate() {
            if turn >= 2 && !update.has_payload() && update.joined_nodes.is_empty() {
                break;
            }
            self.count(sender, update.clone().into_wire().encoded_len());
            update = self.nodes[receiver].membership.reconcile(update).unwrap();
        }
    }

    fn count(&mut self, sender: &NodeId, bytes: usize) -> &Node {
        let node = self.nodes.get_mut(sender).unwrap();
        node.sent.messages += 1;
        node.sent.bytes += bytes as u64;
        node
    }

    fn run(&mut self, seconds: u64) {
        (0..seconds * STEPS_PER_SECOND).for_each(|_| self.step());
    }

    /// Runs until `condition` holds, and returns the seconds that this took.
    fn run_until(&mut self, what: &str, seconds_max: u64, condition: impl Fn(&Simulation) -> bool) -> f64 {
        for quarters in 0..=4 * seconds_max {
            if condition(self) {
                eprintln!("{what}: after {} s", quarters as f64 / 4.0);
                return quarters as f64 / 4.0;
            }
            (0..STEPS_PER_SECOND / 4).for_each(|_| self.step());
        }
        panic!("{what}: not within {seconds_max} s");
    }

    /// Returns whether the nodes on a side follow its first node, reach exactly each other, and have the same catalog.
    fn has_converged(&self, side: u8) -> bool {
        let members = Vec::from_iter(self.nodes.values().filter(|node| node.side == side).map(|node| &node.membership));
        let digest = members[0].catalog().current().digest();
        members.iter().all(|member| {
            member.leader().id == *members[0].me()
                && member.is_synchronized()
                && member.with_announcements(|all| all.iter().count() == members.len())
                && member.catalog().current().digest() == digest
        })
    }

    /// Returns whether each partition is served by [`REPLICAS`] live members, of which none has much more than its share.
    fn is_balanced(&self) -> bool {
        let leader = &self.nodes.values().next().unwrap().membership;
        let Some(placement) = leader.placement().current() else { return false };
        let share = (REPLICAS * placement.replica_nodes.len()) as f64 / self.nodes.len() as f64;
        let is_served = |(id, nodes): (&PartitionId, &Vec<NodeId>)| {
            nodes.len() == REPLICAS && leader.placement().is_held_by_all(id, nodes)
        };
        share > 0.0
            && placement.replica_nodes.iter().all(is_served)
            && self.nodes.keys().all(|id| placement.partitions_on(id).len() as f64 <= 1.5 * share + 1.0)
    }

    /// Has `leader` commit a change, and returns the seconds until a majority has stored it.
    fn commit(&mut self, leader: &NodeId) -> f64 {
        let is_writable = |simulation: &Simulation| {
            matches!(simulation.nodes[leader].membership.wait_until_durable().now_or_never(), Some(Ok(_)))
        };
        let seconds = self.run_until("a Leader that can write", 30, is_writable);
        let change = self.steps.load(Ordering::Relaxed);
        let catalog = self.nodes[leader].membership.catalog();
        let (tables, author) = catalog.begin_change(ChangeId(change));
        let name = format!("table{change}");
        let page = Publication::current_or_default(Vec::new(), &name);
        assert!(catalog.propose(tables.put_object(&name, Some(&page), &author).unwrap()));
        let seconds = seconds + self.run_until("the commit", 5, is_writable);
        assert_eq!(self.nodes[leader].membership.catalog().current().object(&name), Some(page));
        seconds
    }

    fn take_traffic(&mut self) -> Vec<Traffic> {
        self.nodes.values_mut().map(|node| std::mem::take(&mut node.sent)).collect()
    }

    /// Returns the bytes of announcements that all nodes send in a second, or in a second with one poll.
    fn bytes_in_one_second(&mut self, polls: bool) -> u64 {
        let leader = &self.nodes[&id(0)].membership;
        assert!(!leader.holds_lease());
        if polls {
            assert!(pin!(leader.confirm_current(CALL_TIMEOUT)).now_or_never().is_none());
        }
        self.take_traffic();
        self.is_probing = false;
        self.run(1);
        self.is_probing = true;
        assert_eq!(self.nodes[&id(0)].membership.holds_lease(), polls);
        self.take_traffic().iter().map(|sent| sent.bytes).sum()
    }
}

impl Node {
    /// Does the periodic work of the node's other tasks.
    fn tick(&mut self, now: Moment) {
        let membership = &self.membership;
        let me = membership.me();
        for peer in membership.topology().links.neighbors(me) {
            membership.add_neighbor(peer);
            self.links.entry(peer.clone()).or_insert(LinkState::Dialling { at: now });
        }
        let mut unconfirmed = Vec::new();
        membership.with_announcements(|all| {
            for peer in all.iter_reachable().filter(|peer| peer.origin != *me) {
                if self.registered.insert(peer.origin.clone(), peer.incarnation) != Some(peer.incarnation) {
                    self.detector.register(&peer.origin, peer.incarnation, now);
                } else if self.verdicts.get(&peer.origin) != Some(&ProbeVerdict::Alive) {
                    unconfirmed.push(peer.origin.clone());
                }
            }
        });
        let mut random = fastrand::Rng::with_seed(membership.nonce() ^ now.since_start().as_secs());
        for peer in random.choose_multiple(unconfirmed, membership.config().membership.gossip_fanout) {
            self.detector.reconnect(&peer, 1, now);
        }
        let verdicts = self.detector.verdicts().map(|(id, verdict)| (id.clone(), verdict)).collect();
        if self.verdicts != verdicts {
            self.verdicts = verdicts;
            membership.set_verdicts(self.verdicts.clone());
        }
        if let Some(placement) = membership.placement().current()
            && self.placement_version.replace(placement.version) != Some(placement.version)
        {
            let all = placement.partitions_on(me);
            membership.set_served_partitions(|| ServedPartitions { all, on_disk: Vec::new() }, NodeState::Ready);
        }
        membership.tick();
    }
}

/// Forms a cluster of `size`, splits and heals it, and kills a tenth. Returns the idle traffic of a median worker in a
/// second, and the bytes of a lease.
fn simulate(size: usize) -> (Traffic, u64) {
    let mut simulation = Simulation::found(size / 2);
    simulation.run(1);
    simulation.grow(size);
    let formed_s =
        simulation.run_until("forming", 60, |simulation| simulation.has_converged(0) && simulation.is_balanced());
    simulation.run_until("voters", 3, |simulation| {
        simulation.nodes[&id(0)].membership.voters().into_iter().eq((0..7).map(id))
    });
    simulation.commit(&id(0));

    simulation.run(10);
    simulation.is_counting = true;
    simulation.take_traffic();
    simulation.run(16);
    let mut idle = simulation.take_traffic();
    idle.sort_by_key(|sent| sent.bytes);
    let idle = Traffic { messages: idle[size / 2].messages / 16, bytes: idle[size / 2].bytes / 16 };
    // The heartbeats repeat every eight seconds.
    let quiet_bytes = simulation.bytes_in_one_second(false);
    simulation.run(7);
    let lease_bytes = simulation.bytes_in_one_second(true).saturating_sub(quiet_bytes);
    simulation.is_counting = false;

    // The Leader keeps three of the seven voters, and a third of the members.
    let is_cut_off = |number: usize| number < 3 || number >= size - size / 3;
    (0..size).for_each(|number| simulation.nodes.get_mut(&id(number)).unwrap().side = u8::from(is_cut_off(number)));
    simulation.run_until("the split", 40, |simulation| simulation.has_converged(0) && simulation.has_converged(1));
    simulation.commit(&id(3));
    let refusal = simulation.nodes[&id(0)].membership.check_majority().unwrap_err();
    assert_eq!(refusal.reason, Some(Reason::NoMajority));
    simulation.nodes.values_mut().for_each(|node| node.side = 0);
    let healed_s =
        simulation.run_until("healing", 60, |simulation| simulation.has_converged(0) && simulation.is_balanced());
    simulation.commit(&id(0));
    assert!(simulation.nodes[&id(size - 1)].membership.catalog().current().objects::<Publication>().len() >= 2);

    // The dead include the Leader and another voter. The founder has the only source files, so it must have passed them on.
    simulation.run(2);
    let dead: BTreeSet<NodeId> = [0, 1].into_iter().chain((20..size).step_by(10)).map(id).collect();
    simulation.nodes.retain(|id, _| !dead.contains(id));
    let resumed_s = simulation.commit(&id(2));
    assert!(resumed_s <= 10.0, "writes resumed after {resumed_s} s");
    let repaired_s =
        simulation.run_until("the repair", 90, |simulation| simulation.has_converged(0) && simulation.is_balanced());
    assert_eq!(simulation.nodes[&id(2)].membership.voters(), (2..9).map(id).collect());
    println!(
        "| {size} | {formed_s} s | {} B/s | {lease_bytes} B | {healed_s} s | {resumed_s} s | {} s |",
        idle.bytes,
        resumed_s + repaired_s
    );
    (idle, lease_bytes)
}

#[test]
fn large_cluster_survives_faults_and_its_costs_do_not_grow() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let _context = runtime.enter();
    let sizes = std::env::var("OVERLAY_NODES").unwrap_or("16,48".into());
    println!("| Nodes | Formed | Idle worker | Lease | Split healed | Writes resumed | Repaired |");
    let costs: Vec<_> =
        sizes.split(',').map(|size| simulate(size.parse().expect("OVERLAY_NODES lists numbers"))).collect();
    let (first_idle, first_lease) = costs[0];
    for (idle, lease) in costs {
        assert!(idle.messages <= 8 && idle.bytes <= 2 * first_idle.bytes, "an idle worker sends {idle:?} a second");
        assert!((1..=first_lease * 3 / 2).contains(&lease) && lease < 10_000, "a lease takes {lease} bytes");
    }
}

//! Simulates failure detectors on a seeded network that drops, duplicates and delays datagrams.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use overlay_core::NodeId;
use overlay_core::moment::Moment;

use super::{FailureDetector, ProbeSettings, ProbeVerdict};

const SETTINGS: ProbeSettings = ProbeSettings {
    probe_interval: Duration::from_millis(500),
    down_after: Duration::from_secs(5),
    gossip_interval: Duration::from_secs(5),
    gossip_fanout: NonZeroUsize::new(2).unwrap(),
    anti_entropy_interval: Duration::from_secs(30),
};
const STEP: Duration = Duration::from_millis(20);
/// The size of the IPv4 header, the UDP header and the signature.
const OVERHEAD_BYTES: usize = 20 + 8 + 32;

fn id(number: usize) -> NodeId {
    number.to_string().as_str().into()
}

struct Network {
    members: BTreeMap<NodeId, FailureDetector>,
    in_flight: Vec<(Moment, NodeId, Bytes)>,
    /// The (sender, recipient) pairs between which all datagrams are dropped.
    blocked_pairs: BTreeSet<(NodeId, NodeId)>,
    loss_percent: u8,
    bytes_sent: usize,
    random: fastrand::Rng,
    now: Moment,
}

impl Network {
    fn new(count: usize, seed: u64) -> Network {
        let mut random = fastrand::Rng::with_seed(seed);
        let ids: Vec<NodeId> = (0..count).map(id).collect();
        let start_detector = |me: &NodeId| {
            let mut detector = FailureDetector::new(me, 1, &SETTINGS, random.u64(..));
            let start_time = Moment::after(STEP * random.u32(..25));
            ids.iter().for_each(|other| detector.register(other, 1, start_time));
            (me.clone(), detector)
        };
        let members = ids.iter().map(start_detector).collect();
        Network {
            members,
            in_flight: Default::default(),
            blocked_pairs: Default::default(),
            loss_percent: 0,
            bytes_sent: 0,
            random,
            now: Moment::START,
        }
    }

    fn step(&mut self) {
        self.now += STEP;
        for (_, to, datagram) in self.in_flight.extract_if(.., |(at, ..)| *at <= self.now) {
            if let Some(member) = self.members.get_mut(&to) {
                member.receive(&datagram, self.now);
            }
        }
        for (from, member) in &mut self.members {
            member.advance(self.now);
            while let Some((to, datagram)) = member.next_datagram() {
                self.bytes_sent += datagram.len() + OVERHEAD_BYTES;
                if self.blocked_pairs.contains(&(from.clone(), to.clone())) || self.random.u8(..100) < self.loss_percent
                {
                    continue;
                }
                for _ in 0..=u8::from(self.random.u8(..100) < self.loss_percent) {
                    self.in_flight.push((self.now + STEP * self.random.u32(..3), to.clone(), datagram.clone()));
                }
            }
        }
    }

    fn run(&mut self, seconds: u32) {
        (0..seconds * 50).for_each(|_| self.step());
    }

    /// Counts the (observer, member) pairs that have this verdict.
    fn count(&self, expected: ProbeVerdict) -> usize {
        self.members.values().flat_map(FailureDetector::verdicts).filter(|(_, verdict)| *verdict == expected).count()
    }

    /// Returns the seconds (at most 120) until every running member considers running members alive and all others
    /// down.
    fn seconds_to_converge(&mut self) -> usize {
        let has_not_converged = |_: &usize| {
            self.run(1);
            let expected = |id| if self.members.contains_key(id) { ProbeVerdict::Alive } else { ProbeVerdict::Down };
            self.members.values().flat_map(FailureDetector::verdicts).any(|(id, verdict)| verdict != expected(id))
        };
        (1..120).take_while(has_not_converged).count() + 1
    }

    /// Contacts suspect and down members, as a node does every second for members that are reachable over links.
    fn reconnect(&mut self) {
        for member in self.members.values_mut() {
            let unresponsive = member.verdicts().filter(|(_, verdict)| *verdict != ProbeVerdict::Alive);
            let unresponsive_ids: Vec<NodeId> = unresponsive.map(|(id, _)| id.clone()).collect();
            unresponsive_ids.iter().for_each(|id| member.reconnect(id, 1, self.now));
        }
    }

    fn split(&mut self, first_side_size: usize) {
        let pairs = (0..first_side_size).flat_map(|a| (first_side_size..self.members.len()).map(move |b| (a, b)));
        self.blocked_pairs = pairs.flat_map(|(a, b)| [(id(a), id(b)), (id(b), id(a))]).collect();
    }
}

#[test]
fn all_members_detect_a_crash_within_ten_seconds() {
    for seed in 0..100 {
        let mut network = Network::new(6, seed);
        network.run(3);
        network.members.remove(&id(2));
        let seconds = network.seconds_to_converge();
        assert!((4..=10).contains(&seconds), "{seconds} s, seed {seed}");
    }
}

#[test]
fn graceful_leave_is_detected_without_timeout() {
    let mut network = Network::new(6, 1);
    network.run(3);
    let mut leaving = network.members.remove(&id(2)).unwrap();
    leaving.leave(network.now);
    while let Some((to, datagram)) = leaving.next_datagram() {
        network.in_flight.push((network.now, to, datagram));
    }
    assert!(network.seconds_to_converge() <= 2);
}

#[test]
fn transient_faults_never_mark_a_member_down() {
    let mut suspicions = 0;
    for seed in 0..50 {
        let mut network = Network::new(6, seed);
        network.loss_percent = 5;
        for second in 0..30 {
            match second % 10 {
                3 => network.split(1),
                _ => network.blocked_pairs = [(id(1), id(2))].into(),
            }
            network.run(1);
            suspicions += network.count(ProbeVerdict::Suspect);
            assert_eq!(network.count(ProbeVerdict::Down), 0, "after {second} s, seed {seed}");
        }
    }
    assert!(suspicions > 0, "the simulation raised no suspicions");
}

#[test]
fn members_reconnect_after_a_split() {
    for seed in 0..50 {
        let mut network = Network::new(6, seed);
        let side = 1 + seed as usize % 3;
        network.split(side);
        network.run(15);
        assert_eq!(network.count(ProbeVerdict::Down), 2 * side * (6 - side), "seed {seed}");
        network.blocked_pairs.clear();
        network.reconnect();
        let seconds = network.seconds_to_converge();
        assert!(seconds <= 10, "{seconds} s, seed {seed}");
    }
}

#[test]
fn suspicions_clear_after_the_network_heals() {
    for seed in 0..300 {
        let mut network = Network::new(6, seed);
        for _ in 0..4 {
            network.split(1 + seed as usize % 3);
            let is_one_way = network.random.bool();
            network.blocked_pairs.retain(|(from, to)| !is_one_way || from < to);
            (0..network.random.u32(..400)).for_each(|_| network.step());
            network.blocked_pairs.clear();
            for _ in 0..10 {
                network.reconnect();
                network.run(1);
            }
            assert_eq!(network.count(ProbeVerdict::Alive), 6 * 5, "seed {seed}");
        }
    }
}

#[test]
fn new_member_can_reuse_id_of_down_member() {
    let mut network = Network::new(4, 1);
    network.members.values_mut().for_each(|member| member.register(&id(9), 5, Moment::START));
    network.run(20);
    network.members.values_mut().for_each(|member| member.reconnect(&id(9), 1, network.now));
    network.members.insert(id(9), FailureDetector::new(&id(9), 1, &SETTINGS, 1));
    assert!(network.seconds_to_converge() <= 2);
}

#[test]
fn drops_malformed_datagrams() {
    let mut network = Network::new(3, 1);
    for _ in 0..10_000 {
        let mut malformed = vec![0; network.random.usize(..1_500)];
        network.random.fill(&mut malformed);
        network.in_flight.push((network.now, id(0), malformed.into()));
    }
    assert_eq!(network.seconds_to_converge(), 1);
}

/// Set `OVERLAY_MEMBERS` to change the size of the larger cluster.
#[test]
fn traffic_per_member_does_not_grow_with_cluster_size() {
    let members_max =
        std::env::var("OVERLAY_MEMBERS").map_or(100, |value| value.parse().expect("OVERLAY_MEMBERS must be a number"));
    let idle_rates = [members_max / 10, members_max].map(|count| {
        let mut network = Network::new(count, 1);
        network.run(60);
        let idle_rate = std::mem::take(&mut network.bytes_sent) / count / 60;
        (0..count.div_ceil(100)).for_each(|number| drop(network.members.remove(&id(number))));
        let seconds = network.seconds_to_converge();
        let crash_count = count - network.members.len();
        let detection_rate = network.bytes_sent / count / seconds;
        println!("{count} members send {idle_rate} B/s each; {crash_count} crashes detected by all after {seconds} s, at {detection_rate} B/s");
        assert!(idle_rate <= 1024 && seconds <= 30);
        idle_rate
    });
    assert!(idle_rates[1] * 4 <= idle_rates[0] * 5, "{idle_rates:?}");
}

//! Failure detectors on a network that loses, doubles and delays datagrams as a seed says.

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
/// The heads of IPv4 and UDP, and the signature.
const OVERHEAD_BYTES: usize = 20 + 8 + 32;

fn id(number: usize) -> NodeId {
    number.to_string().as_str().into()
}

struct Network {
    members: BTreeMap<NodeId, FailureDetector>,
    on_the_way: Vec<(Moment, NodeId, Bytes)>,
    /// From whom to whom nothing gets through.
    cuts: BTreeSet<(NodeId, NodeId)>,
    lost_percent: u8,
    bytes: usize,
    random: fastrand::Rng,
    now: Moment,
}

impl Network {
    fn of(count: usize, seed: u64) -> Network {
        let mut random = fastrand::Rng::with_seed(seed);
        let ids: Vec<NodeId> = (0..count).map(id).collect();
        let start = |me: &NodeId| {
            let mut detector = FailureDetector::new(me, 1, &SETTINGS, random.u64(..));
            let at = Moment::after(STEP * random.u32(..25));
            ids.iter().for_each(|other| detector.introduce(other, 1, at));
            (me.clone(), detector)
        };
        let members = ids.iter().map(start).collect();
        let (on_the_way, cuts) = Default::default();
        Network { members, on_the_way, cuts, lost_percent: 0, bytes: 0, random, now: Moment::START }
    }

    fn step(&mut self) {
        self.now += STEP;
        for (_, to, datagram) in self.on_the_way.extract_if(.., |(at, ..)| *at <= self.now) {
            if let Some(member) = self.members.get_mut(&to) {
                member.receive(&datagram, self.now);
            }
        }
        for (from, member) in &mut self.members {
            member.advance(self.now);
            while let Some((to, datagram)) = member.next_datagram() {
                self.bytes += datagram.len() + OVERHEAD_BYTES;
                if self.cuts.contains(&(from.clone(), to.clone())) || self.random.u8(..100) < self.lost_percent {
                    continue;
                }
                for _ in 0..=u8::from(self.random.u8(..100) < self.lost_percent) {
                    self.on_the_way.push((self.now + STEP * self.random.u32(..3), to.clone(), datagram.clone()));
                }
            }
        }
    }

    fn run(&mut self, seconds: u32) {
        (0..seconds * 50).for_each(|_| self.step());
    }

    /// How many verdicts of those that run are this one.
    fn count(&self, wanted: ProbeVerdict) -> usize {
        self.members.values().flat_map(FailureDetector::verdicts).filter(|(_, verdict)| *verdict == wanted).count()
    }

    /// Whole seconds until all who run are alive to each other, and all others down; at most 120.
    fn seconds_to_agree(&mut self) -> usize {
        let differ = |_: &usize| {
            self.run(1);
            let right = |id| if self.members.contains_key(id) { ProbeVerdict::Alive } else { ProbeVerdict::Down };
            self.members.values().flat_map(FailureDetector::verdicts).any(|(id, verdict)| verdict != right(id))
        };
        (1..120).take_while(differ).count() + 1
    }

    /// As a node does every second with those that links lead to.
    fn recall(&mut self) {
        for member in self.members.values_mut() {
            let missed = member.verdicts().filter(|(_, verdict)| *verdict != ProbeVerdict::Alive);
            let missed: Vec<NodeId> = missed.map(|(id, _)| id.clone()).collect();
            missed.iter().for_each(|id| member.recall(id, 1, self.now));
        }
    }

    fn split(&mut self, first_side: usize) {
        let pairs = (0..first_side).flat_map(|a| (first_side..self.members.len()).map(move |b| (a, b)));
        self.cuts = pairs.flat_map(|(a, b)| [(id(a), id(b)), (id(b), id(a))]).collect();
    }
}

#[test]
fn a_dead_member_is_down_for_all_within_ten_seconds() {
    for seed in 0..100 {
        let mut network = Network::of(6, seed);
        network.run(3);
        network.members.remove(&id(2));
        let took = network.seconds_to_agree();
        assert!((4..=10).contains(&took), "{took} s, seed {seed}");
    }
}

#[test]
fn who_leaves_is_not_waited_for() {
    let mut network = Network::of(6, 1);
    network.run(3);
    let mut leaving = network.members.remove(&id(2)).unwrap();
    leaving.leave(network.now);
    while let Some((to, datagram)) = leaving.next_datagram() {
        network.on_the_way.push((network.now, to, datagram));
    }
    assert!(network.seconds_to_agree() <= 2);
}

#[test]
fn lost_datagrams_a_bad_path_and_a_short_silence_kill_nobody() {
    let mut suspicions = 0;
    for seed in 0..50 {
        let mut network = Network::of(6, seed);
        network.lost_percent = 5;
        for second in 0..30 {
            match second % 10 {
                3 => network.split(1),
                _ => network.cuts = [(id(1), id(2))].into(),
            }
            network.run(1);
            suspicions += network.count(ProbeVerdict::Suspect);
            assert_eq!(network.count(ProbeVerdict::Down), 0, "after {second} s, seed {seed}");
        }
    }
    assert!(suspicions > 0, "there was nothing to refute");
}

#[test]
fn sides_of_a_split_find_each_other_again() {
    for seed in 0..50 {
        let (mut network, side) = (Network::of(6, seed), 1 + seed as usize % 3);
        network.split(side);
        network.run(15);
        assert_eq!(network.count(ProbeVerdict::Down), 2 * side * (6 - side), "seed {seed}");
        network.cuts.clear();
        network.recall();
        let took = network.seconds_to_agree();
        assert!(took <= 10, "{took} s, seed {seed}");
    }
}

#[test]
fn no_suspicion_outlasts_its_cause() {
    for seed in 0..300 {
        let mut network = Network::of(6, seed);
        for _ in 0..4 {
            network.split(1 + seed as usize % 3);
            let is_one_way = network.random.bool();
            network.cuts.retain(|(from, to)| !is_one_way || from < to);
            (0..network.random.u32(..400)).for_each(|_| network.step());
            network.cuts.clear();
            for _ in 0..10 {
                network.recall();
                network.run(1);
            }
            assert_eq!(network.count(ProbeVerdict::Alive), 6 * 5, "seed {seed}");
        }
    }
}

#[test]
fn a_newcomer_may_have_the_name_of_one_that_is_down() {
    let mut network = Network::of(4, 1);
    network.members.values_mut().for_each(|member| member.introduce(&id(9), 5, Moment::START));
    network.run(20);
    network.members.values_mut().for_each(|member| member.recall(&id(9), 1, network.now));
    network.members.insert(id(9), FailureDetector::new(&id(9), 1, &SETTINGS, 1));
    assert!(network.seconds_to_agree() <= 2);
}

#[test]
fn rubbish_is_dropped() {
    let mut network = Network::of(3, 1);
    for _ in 0..10_000 {
        let mut rubbish = vec![0; network.random.usize(..1_500)];
        network.random.fill(&mut rubbish);
        network.on_the_way.push((network.now, id(0), rubbish.into()));
    }
    assert_eq!(network.seconds_to_agree(), 1);
}

/// `OVERLAY_MEMBERS` says how many the most are.
#[test]
fn what_a_member_sends_does_not_grow_with_their_number() {
    let most = std::env::var("OVERLAY_MEMBERS").map_or(100, |text| text.parse().expect("a number"));
    let sent = [most / 10, most].map(|count| {
        let mut network = Network::of(count, 1);
        network.run(60);
        let quiet = std::mem::take(&mut network.bytes) / count / 60;
        (0..count.div_ceil(100)).for_each(|dead| drop(network.members.remove(&id(dead))));
        let took = network.seconds_to_agree();
        let (dead, busy) = (count - network.members.len(), network.bytes / count / took);
        println!("{count} members send {quiet} B/s each; {dead} die: all know after {took} s, at {busy} B/s");
        assert!(quiet <= 1024 && took <= 30);
        quiet
    });
    assert!(sent[1] * 4 <= sent[0] * 5, "{sent:?}");
}

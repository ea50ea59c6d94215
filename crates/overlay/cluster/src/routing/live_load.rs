//! Estimates the current load of nodes for the forwarding strategies.
//!
//! Every scan response reports the load of its node. The estimate is the last reported load plus the partitions
//! assigned to the node since then.
//!
//! A report decays linearly to the node's idle load over [`LOAD_DECAY`]. Load changes quickly, and a node that was once
//! busy must not be avoided forever.
//!
//! Invariant: there is one entry per recorded node, and the caller records only configured nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::moment::Moment;

use super::Load;

/// The time after which a load report, or an assignment without a response, no longer affects the estimate. A higher
/// value trusts old reports longer; a lower value retries a busy node sooner.
pub const LOAD_DECAY: Duration = Duration::from_secs(2);

/// The age from which a node's service time is replaced by the latest of any node. Only scans measure it, so a node that
/// was slow once would otherwise get none, and keep that value.
const SERVICE_TIME_LIFETIME: Duration = Duration::from_secs(10);

/// The latest load report and the outstanding assignments of each node.
#[derive(Debug, Default)]
pub struct LiveLoads {
    entries: BTreeMap<NodeId, LoadEntry>,
    latest_service_ms: f32,
}

#[derive(Debug, Default)]
struct LoadEntry {
    last_report: Option<(Load, Moment)>,
    /// The number of partitions assigned since the last report, and the time of the last assignment.
    assigned_partitions: u32,
    assigned_at: Moment,
}

impl LiveLoads {
    /// Records the load that `node` reported in a response.
    pub fn record_report(&mut self, node: &NodeId, load: Load, now: Moment) {
        let entry = self.entries.entry(node.clone()).or_default();
        entry.last_report = Some((load, now));
        entry.assigned_partitions = 0;
        self.latest_service_ms = load.service_ms;
    }

    /// Records that `node` was assigned `partitions` partitions to scan.
    pub fn record_assignment(&mut self, node: &NodeId, partitions: u32, now: Moment) {
        let entry = self.entries.entry(node.clone()).or_default();
        if now.since(entry.assigned_at) >= LOAD_DECAY {
            entry.assigned_partitions = 0;
        }
        entry.assigned_partitions = entry.assigned_partitions.saturating_add(partitions);
        entry.assigned_at = now;
    }

    /// Returns the time of the last report from `node`.
    pub fn reported_at(&self, node: &NodeId) -> Option<Moment> {
        self.entries.get(node)?.last_report.map(|(_, at)| at)
    }

    /// Estimates the current load of `node`, given its load when idle.
    pub fn load(&self, node: &NodeId, idle_load: Load, now: Moment) -> Load {
        let Some(entry) = self.entries.get(node) else { return idle_load };
        let mut decayed = entry.last_report.map_or(idle_load, |(reported, at)| {
            interpolate(reported, idle_load, now.since(at).div_duration_f32(LOAD_DECAY).min(1.0))
        });
        if entry.last_report.is_some_and(|(_, at)| now.since(at) >= SERVICE_TIME_LIFETIME) {
            decayed.service_ms = self.latest_service_ms;
        }
        let assigned = if now.since(entry.assigned_at) < LOAD_DECAY { entry.assigned_partitions } else { 0 };
        Load { queued: decayed.queued.saturating_add(assigned), ..decayed }
    }
}

/// The combined core count and load of all nodes that execute scans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cores {
    /// The core count of the largest node. A query usually runs on all nodes concurrently, so enough queries to
    /// saturate this node saturate all of them.
    pub max_per_node: usize,
    total: u64,
    jobs: u64,
}

impl Cores {
    /// Combines the loads of several nodes. Returns `None` if no node has reported its core count.
    pub fn from_loads(loads: impl IntoIterator<Item = Load>) -> Option<Cores> {
        let cores = |load: Load| Cores {
            max_per_node: load.capacity as usize,
            total: u64::from(load.capacity),
            jobs: u64::from(load.active) + u64::from(load.queued),
        };
        loads.into_iter().filter(|load| load.capacity > 0).map(cores).reduce(Cores::merge)
    }

    fn merge(self, other: Cores) -> Cores {
        Cores {
            max_per_node: self.max_per_node.max(other.max_per_node),
            total: self.total + other.total,
            jobs: self.jobs + other.jobs,
        }
    }

    /// Returns whether there are fewer jobs than cores in total. One overloaded node can outweigh an idle one, because
    /// an additional query would wait for the overloaded node instead of using the idle one.
    pub fn has_spare_capacity(&self) -> bool {
        self.jobs < self.total
    }
}

/// Interpolates linearly between two loads. A `fraction` of 0 returns `from`, and 1 returns the job counts of `to`.
fn interpolate(from: Load, to: Load, fraction: f32) -> Load {
    let lerp = |from: f32, to: f32| from + (to - from) * fraction;
    let lerp_count = |from: u32, to: u32| lerp(from as f32, to as f32).round() as u32;
    // The core count and the service time are properties of the node and do not decay.
    Load { active: lerp_count(from.active, to.active), queued: lerp_count(from.queued, to.queued), ..from }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_with_jobs(active: u32) -> Load {
        Load { active, queued: 0, capacity: 4, service_ms: active as f32 }
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn at_ms(at: u64) -> Moment {
        Moment::after(ms(at))
    }

    /// Checks the estimate at `now_ms` for a node with an announced load and a later report of (load, time).
    fn check(announced: u32, report: (u32, u64), now_ms: u64, expected: u32) {
        let mut loads = LiveLoads::default();
        let node = NodeId::from("B");
        loads.record_report(&node, load_with_jobs(report.0), at_ms(report.1));
        let load = loads.load(&node, load_with_jobs(announced), at_ms(now_ms));
        assert_eq!((load.active, load.service_ms.round() as u32, load.capacity), (expected, report.0, 4));
        assert_eq!(
            loads.load(&"C".into(), load_with_jobs(announced), at_ms(now_ms)),
            load_with_jobs(announced),
            "another node"
        );
    }

    #[test]
    fn node_that_was_slow_is_tried_again() {
        let mut loads = LiveLoads::default();
        loads.record_report(&"B".into(), load_with_jobs(90), at_ms(0));
        loads.record_report(&"C".into(), load_with_jobs(2), at_ms(9_000));
        let service_ms = |now_ms| loads.load(&"B".into(), Load::default(), at_ms(now_ms)).service_ms;
        assert_eq!((service_ms(9_999), service_ms(10_000)), (90.0, 2.0));
    }

    #[test]
    fn reported_load_decays_to_announced_load() {
        check(10, (90, 1_000), 1_000, 90);
        check(10, (90, 1_500), 1_500, 90);
        check(10, (90, 1_500), 2_000, 70);
        check(10, (90, 1_500), 2_500, 50);
        check(90, (10, 1_500), 3_000, 70);
        check(10, (90, 1_500), 3_500, 10);
        check(10, (90, 1_500), 1_000_000, 10);
    }

    #[test]
    fn has_spare_capacity_with_fewer_jobs_than_cores() {
        let load = |active, queued, capacity| Load { active, queued, capacity, service_ms: 0.0 };
        let check = |loads: &[Load], expected: Option<(usize, bool)>| {
            let actual = Cores::from_loads(loads.iter().copied());
            assert_eq!(actual.map(|cores| (cores.max_per_node, cores.has_spare_capacity())), expected, "{loads:?}");
        };
        check(&[load(2, 0, 2), load(1, 3, 4)], Some((4, false)));
        check(&[load(2, 0, 2), load(1, 2, 4)], Some((4, true)));
        check(&[load(0, 0, 1), load(9, 9, 2)], Some((2, false)));
        check(&[load(0, 0, 1), load(1, 1, 2)], Some((2, true)));
        // Nodes that have not reported a core count are ignored.
        check(&[load(0, 0, 0), load(1, 0, 1)], Some((1, false)));
        check(&[load(0, 0, 0)], None);
        check(&[], None);
    }

    #[test]
    fn assignments_count_until_next_report() {
        let mut loads = LiveLoads::default();
        let node = NodeId::from("B");
        let queued = |loads: &LiveLoads, now| loads.load(&"B".into(), load_with_jobs(0), at_ms(now)).queued;
        loads.record_assignment(&node, 3, at_ms(100));
        loads.record_assignment(&node, 4, at_ms(110));
        assert_eq!(queued(&loads, 120), 7);
        loads.record_report(&node, load_with_jobs(0), at_ms(130));
        assert_eq!(queued(&loads, 140), 0, "a report supersedes earlier assignments");
        loads.record_assignment(&node, 5, at_ms(150));
        assert_eq!((queued(&loads, 2_149), queued(&loads, 2_150)), (5, 0), "unacknowledged assignments expire");
        loads.record_assignment(&node, 1, at_ms(2_170));
        assert_eq!(queued(&loads, 2_180), 1);
        loads.record_assignment(&node, u32::MAX, at_ms(2_170));
        assert_eq!(queued(&loads, 2_180), u32::MAX);
    }

    #[test]
    fn estimate_stays_between_reported_and_announced_load() {
        for seed in 0..1_000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut loads = LiveLoads::default();
            let node = NodeId::from("B");
            let mut last_report = None;
            let mut now = Moment::START;
            let mut previous_distance = None;
            let announced = load_with_jobs(random.u32(..1_000));
            for _ in 0..20 {
                now += ms(random.u64(..700));
                if random.u8(..5) == 0 {
                    let load = load_with_jobs(random.u32(..1_000));
                    loads.record_report(&node, load, now);
                    (last_report, previous_distance) = (Some(load), None);
                }
                let load = loads.load(&node, announced, now);
                let reported = last_report.unwrap_or(announced);
                let bounds = announced.active.min(reported.active)..=announced.active.max(reported.active);
                assert!(bounds.contains(&load.active), "{load:?} is not in {bounds:?}, seed {seed}");
                // The estimate approaches the announced load monotonically.
                let distance = load.active.abs_diff(announced.active);
                assert!(previous_distance.is_none_or(|previous| distance <= previous), "{load:?}, seed {seed}");
                previous_distance = Some(distance);
            }
            now += LOAD_DECAY;
            assert_eq!(loads.load(&node, announced, now).active, announced.active, "seed {seed}");
        }
    }
}

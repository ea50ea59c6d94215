//! Measures what a link costs, and estimates when a scan over a path finishes.
//!
//! Routes must not flap, so a cost is coarse: the best recent measurement, rounded to a power of two, and changed only when
//! the measurements have clearly left it. Links within a host cost nothing, and those of a fast LAN are all alike.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use overlay_core::NodeId;
use overlay_core::moment::Moment;

use super::{Graph, Path};

/// The measurements that count as 0: a round trip of 4 ms, and 500 Mbit/s. Busy nodes cause as much on their own.
const FREE_ROUND_TRIP_MS: u32 = 4;
const FREE_MS_PER_MB: u32 = 16;
/// The factor by which a measurement must differ from a cost to change it. Rounding alone accounts for up to √2.
const CHANGE_FACTOR: f64 = 1.7;
/// The time over which the best measurement counts. The others include waits in queues, which a route itself causes.
const WINDOW: Duration = Duration::from_secs(60);
/// The time after which a rate is forgotten. A link that is avoided is not measured again.
const RATE_LIFETIME: Duration = Duration::from_secs(600);
/// The round trips that a megabyte is assumed to take until a rate is measured. TCP's slow start needs about seven.
const ROUND_TRIPS_PER_MB: u32 = 8;
/// The size of the response for which paths are compared, in megabytes.
const TYPICAL_RESPONSE_MB: f64 = 0.125;
/// The least time that a scan must gain by leaving its host. The fastest heartbeat hides the jitter of Wi-Fi, and lags a minute
/// behind a link that has become slow, so a smaller gain is not worth the risk.
const REMOTE_SCAN_MARGIN_MS: u32 = 20;
/// The assumed speed of a scan, in rows per millisecond and core.
const ROWS_PER_CORE_MS: f64 = 50_000.0;

/// The cost of the responses that a node sends over a link or a path. The default is free.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkCost {
    pub round_trip_ms: u32,
    /// The time to send 10⁶ bytes.
    pub ms_per_mb: u32,
}

impl LinkCost {
    /// The least that a link between hosts costs: that of Gigabit Ethernet.
    pub const LAN: LinkCost = LinkCost { round_trip_ms: 1, ms_per_mb: 8 };

    /// Returns the cost of a link that leaves its host, and has been measured as `self`.
    pub fn at_least_lan(self) -> LinkCost {
        LinkCost {
            round_trip_ms: self.round_trip_ms.max(LinkCost::LAN.round_trip_ms),
            ms_per_mb: self.ms_per_mb.max(LinkCost::LAN.ms_per_mb),
        }
    }

    /// Returns whether no measurement tells this from a link within a host.
    pub fn is_fast(self) -> bool {
        self.round_trip_ms <= FREE_ROUND_TRIP_MS && self.ms_per_mb <= FREE_MS_PER_MB
    }

    /// Returns the length of the link in the search for a path, in milliseconds.
    pub fn length_ms(self) -> u64 {
        u64::from(self.round_trip_ms) + (f64::from(self.ms_per_mb) * TYPICAL_RESPONSE_MB) as u64
    }

    /// Returns the cost of a path: the sum of its round trips, and the rate of its slowest link.
    pub fn of_path(nodes: &[NodeId], graph: &Graph) -> LinkCost {
        let mut total = LinkCost::default();
        for pair in nodes.windows(2) {
            let cost = graph.cost(&pair[0], &pair[1]);
            total.round_trip_ms = total.round_trip_ms.saturating_add(cost.round_trip_ms);
            total.ms_per_mb = total.ms_per_mb.max(cost.ms_per_mb);
        }
        total
    }
}

/// Derives the cost of one link from its measurements.
#[derive(Debug, Default)]
pub struct LinkMeter {
    round_trips: RecentMinimum,
    transfers: RecentMinimum,
    cost: LinkCost,
}

impl LinkMeter {
    pub fn cost(&self) -> LinkCost {
        self.cost
    }

    /// Returns the duration of the fastest recent call.
    pub fn fastest_round_trip(&self, now: Moment) -> Duration {
        Duration::from_millis(self.round_trips.get(now).unwrap_or(0).into())
    }

    /// Records the time that a megabyte took while the link had a backlog. The cost changes with the next round trip.
    pub fn record_transfer(&mut self, per_mb: Duration, now: Moment) {
        self.transfers.record(per_mb, now);
    }

    /// Records the duration of a small call, and updates the cost.
    pub fn record_round_trip(&mut self, elapsed: Duration, now: Moment) {
        self.round_trips.record(elapsed, now);
        let measured_ms = self.round_trips.get(now).unwrap_or(0);
        let round_trip_ms = settle(self.cost.round_trip_ms, measured_ms, FREE_ROUND_TRIP_MS);
        let ms_per_mb = self.transfers.get(now).unwrap_or(round_trip_ms.saturating_mul(ROUND_TRIPS_PER_MB));
        self.cost = LinkCost { round_trip_ms, ms_per_mb: settle(self.cost.ms_per_mb, ms_per_mb, FREE_MS_PER_MB) };
    }
}

/// Returns `current` if it is near `measured`, and otherwise the nearest power of two. Up to `free`, that is 0.
fn settle(current: u32, measured: u32, free: u32) -> u32 {
    let measured = f64::from(measured.max(free));
    let ratio = measured / f64::from(current.max(free));
    if (1.0 / CHANGE_FACTOR..CHANGE_FACTOR).contains(&ratio) {
        return current;
    }
    let rounded = measured.log2().round().exp2() as u32;
    if rounded <= free { 0 } else { rounded }
}

/// The least of the measurements within [`WINDOW`] of the last one. It keeps only those that may become the least.
#[derive(Debug, Default)]
struct RecentMinimum(VecDeque<(Moment, u32)>);

impl RecentMinimum {
    fn record(&mut self, time: Duration, now: Moment) {
        let ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        self.0.retain(|(at, earlier_ms)| *earlier_ms < ms && now.since(*at) < WINDOW);
        self.0.push_back((now, ms));
    }

    /// Returns milliseconds, or `None` without a measurement in [`RATE_LIFETIME`].
    fn get(&self, now: Moment) -> Option<u32> {
        self.0.back().filter(|(at, _)| now.since(*at) < RATE_LIFETIME)?;
        self.0.front().map(|(_, ms)| *ms)
    }
}

/// The expected work of a scan for each of its partitions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScanSize {
    /// The rows that are read.
    pub rows: u64,
    /// The bytes that are returned.
    pub bytes: u64,
}

/// Counts the partitions that one scan has assigned to each node and link.
pub(super) struct Schedule<'a> {
    graph: &'a Graph,
    size: ScanSize,
    /// By the node that scans them or, with the receiver, that sends their rows.
    partitions: BTreeMap<(NodeId, Option<NodeId>), u32>,
}

impl<'a> Schedule<'a> {
    pub fn new(graph: &'a Graph, size: ScanSize) -> Schedule<'a> {
        Schedule { graph, size, partitions: BTreeMap::new() }
    }

    /// Estimates when one more partition would have arrived over `path`, from a node with `cores`. The scan and the
    /// transfers overlap, so the slowest of them decides.
    pub fn finish(&self, path: &Path, cores: u32) -> Duration {
        let count = |key| f64::from(self.partitions.get(&key).map_or(1, |count| count + 1));
        let rows = count((path.destination().clone(), None)) * self.size.rows as f64;
        let mut slowest_ms = rows / (ROWS_PER_CORE_MS * f64::from(cores.max(1)));
        for pair in path.nodes().windows(2) {
            let megabytes = count((pair[1].clone(), Some(pair[0].clone()))) * self.size.bytes as f64 / 1e6;
            slowest_ms = slowest_ms.max(megabytes * f64::from(self.graph.cost(&pair[0], &pair[1]).ms_per_mb));
        }
        let round_trip_ms = LinkCost::of_path(path.nodes(), self.graph).round_trip_ms;
        let delay_ms = if round_trip_ms == 0 { 0 } else { round_trip_ms.saturating_add(REMOTE_SCAN_MARGIN_MS) };
        let finish_ms = f64::from(delay_ms) + slowest_ms;
        Duration::try_from_secs_f64(finish_ms / 1e3).unwrap_or(Duration::MAX)
    }

    /// Returns whether the rows of a partition take longer to cross a path than one core takes to scan them.
    pub fn is_limited_by_transfer(&self, cost: LinkCost) -> bool {
        self.size.bytes as f64 / 1e6 * f64::from(cost.ms_per_mb) > self.size.rows as f64 / ROWS_PER_CORE_MS
    }

    /// Assigns one more partition to `path`.
    pub fn add(&mut self, path: &Path) {
        // No estimate is needed then.
        if !self.graph.has_costs() {
            return;
        }
        *self.partitions.entry((path.destination().clone(), None)).or_default() += 1;
        for pair in path.nodes().windows(2) {
            *self.partitions.entry((pair[1].clone(), Some(pair[0].clone()))).or_default() += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Moment {
        Moment::START + Duration::from_secs(second)
    }

    /// Records a round trip in each of `seconds`, and returns each cost in turn.
    fn costs(meter: &mut LinkMeter, seconds: std::ops::Range<u64>, mut ms: impl FnMut() -> u64) -> Vec<(u32, u32)> {
        let mut costs = Vec::new();
        for second in seconds {
            meter.record_round_trip(Duration::from_millis(ms()), at(second));
            costs.push((meter.cost().round_trip_ms, meter.cost().ms_per_mb));
        }
        costs.dedup();
        costs
    }

    #[test]
    fn noise_and_queues_change_no_cost() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let base_ms = rng.u64(1..300);
            let mut meter = LinkMeter::default();
            costs(&mut meter, 0..1, || base_ms);
            let noisy = || base_ms + rng.u64(..=base_ms / 8) + if rng.bool() { rng.u64(..2_000) } else { 0 };
            assert_eq!(costs(&mut meter, 1..900, noisy).len(), 1, "seed {seed}");
            assert!(meter.round_trips.0.len() <= WINDOW.as_secs() as usize);
        }
    }

    #[test]
    fn follows_a_lasting_change_and_forgets_an_old_rate() {
        let mut meter = LinkMeter::default();
        assert_eq!(costs(&mut meter, 0..10, || 3), [(0, 0)]);
        assert_eq!(costs(&mut meter, 10..69, || 100), [(0, 0)]);
        assert_eq!(costs(&mut meter, 69..80, || 100), [(128, 1024)]);
        meter.record_transfer(Duration::from_secs(8), at(80));
        assert_eq!(costs(&mut meter, 80..680, || 100), [(128, 8192)]);
        assert_eq!(costs(&mut meter, 680..690, || 100), [(128, 1024)]);
        assert_eq!(costs(&mut meter, 690..691, || 1), [(0, 0)]);
    }
}

//! Scores forwarding strategies by simulating the six-node example cluster. The real [`assign`] and [`split`] route
//! each query, and the real [`LiveLoads`] tells the strategy what the Leader knows about each node's load.
//!
//! # Cost model
//!
//! - Queries arrive at A as a Poisson process. Each scans one to six consecutive partitions of twelve.
//! - A node has one core and serves requests in arrival order. Each partition takes the same time to scan.
//! - Every message takes the same time to cross a link. Bandwidth is unlimited, and relaying is free.
//! - A node reports its load when it finishes a scan. The report takes the same route as the rows.
//!
//! `async_forwarding` is true, and no node fails.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use overlay_cluster::routing::assignment::{Branch, NodeView, assign, split};
use overlay_cluster::routing::cost::ScanSize;
use overlay_cluster::routing::forwarding::{STRATEGIES, contract};
use overlay_cluster::routing::{FailedPaths, Forwarding, LiveLoads, Load, ScanOrder, Snapshot};
use overlay_core::moment::Moment;
use overlay_core::{Link, NodeId, PartitionId, Role};
use overlay_scheduler::fairness::simulator::percentile;

use crate::table::Column;
use crate::{Make, Scores, Table, millis};

const QUERIES: usize = 1_000;
const LINKS: [(&str, &str); 6] = [("A", "B"), ("A", "E"), ("B", "C"), ("B", "D"), ("D", "E"), ("E", "F")];
/// The nodes that store each partition.
const REPLICAS: [&str; 12] = ["BC", "BC", "BC", "BC", "DE", "DF", "EF", "DE", "DF", "EF", "DE", "DF"];
const SCAN_TIME: Duration = Duration::from_millis(2);

struct Workload {
    title: &'static str,
    queries_per_s: f64,
    link_time: Duration,
    /// The factor by which E scans more slowly than the other nodes.
    slowdown_of_e: u32,
}

const WORKLOADS: [Workload; 3] = [
    Workload {
        title: "Busy cluster: 350 queries/s, 2 ms per partition, 1 ms per link",
        queries_per_s: 350.0,
        link_time: Duration::from_millis(1),
        slowdown_of_e: 1,
    },
    Workload {
        title: "Slow node: 80 queries/s, 2 ms per partition but 8 ms on E, 1 ms per link",
        queries_per_s: 80.0,
        link_time: Duration::from_millis(1),
        slowdown_of_e: 4,
    },
    Workload {
        title: "Slow links: 80 queries/s, 2 ms per partition, 20 ms per link",
        queries_per_s: 80.0,
        link_time: Duration::from_millis(20),
        slowdown_of_e: 1,
    },
];

const COLUMNS: &[Column] = &[("mean (ms)", 1), ("p99 (ms)", 1), ("requests/query", 2), ("busiest core (%)", 0)];

/// Checks the contract of a strategy and compares it with the built-in ones.
pub fn score(make: Make<dyn Forwarding>, seed: u64) -> Scores {
    contract::check(make)?;
    let table = |workload: &Workload| {
        let strategies = STRATEGIES.iter().map(|entry| entry.make).chain([make]);
        let rows = strategies.map(|make| (make().name(), measure(&*make(), workload, seed)));
        Table { title: workload.title, columns: COLUMNS, rows: rows.collect() }
    };
    Ok(WORKLOADS.iter().map(table).collect())
}

fn measure(strategy: &dyn Forwarding, workload: &Workload, seed: u64) -> Vec<f64> {
    let mut cluster = Cluster::new(strategy, workload);
    let mut random = Rng::with_seed(seed);
    let mut arrival = Moment::START;
    for number in 0..QUERIES as u64 {
        arrival += Duration::from_secs_f64(-(1.0 - random.f64()).ln() / workload.queries_per_s);
        let count = random.usize(1..=6);
        let first = random.usize(0..=REPLICAS.len() - count);
        cluster.schedule(arrival, Event::Query(number, (first..first + count).map(partition).collect()));
    }
    cluster.run();
    let busiest = cluster.cores.values().map(|core| core.busy_time).max().unwrap_or_default();
    vec![
        millis(cluster.latencies.iter().sum()) / QUERIES as f64,
        millis(percentile(cluster.latencies, 99)),
        (cluster.requests.len() - QUERIES) as f64 / QUERIES as f64,
        100.0 * busiest.div_duration_f64(cluster.now.since_start()),
    ]
}

fn partition(index: usize) -> PartitionId {
    PartitionId { date: "20200810".parse().expect("the date is valid"), digest: index as u128 }
}

/// An event. A `usize` is an index into [`Cluster::requests`].
enum Event {
    /// A query with this sequence number reaches the Leader.
    Query(u64, Vec<PartitionId>),
    /// A request reaches its node.
    Request(usize),
    /// A request's local scan ends.
    Scanned(usize),
    /// The response to one of a request's branches arrives.
    Response(usize),
    /// A load report reaches the Leader.
    Report(NodeId, Load),
}

/// The part of a query that one node scans or forwards.
struct Request {
    node: NodeId,
    parent: Option<usize>,
    /// The number of links from the Leader.
    hops: u32,
    sent_at: Moment,
    /// The work that has not started.
    local_partitions: u32,
    branches: VecDeque<Branch>,
    /// The number of local scans and branches in progress.
    running: usize,
}

struct Core {
    scan_time: Duration,
    busy_until: Moment,
    busy_time: Duration,
}

impl Core {
    fn load(&self, now: Moment) -> Load {
        let jobs = self.busy_until.since(now).div_duration_f64(self.scan_time).ceil() as u32;
        Load { active: jobs.min(1), queued: jobs.saturating_sub(1), ..self.idle_load() }
    }

    fn idle_load(&self) -> Load {
        Load { active: 0, queued: 0, capacity: 1, service_ms: millis(self.scan_time) as f32 }
    }
}

struct Cluster<'a> {
    strategy: &'a dyn Forwarding,
    link_time: Duration,
    snapshot: Snapshot,
    loads: LiveLoads,
    cores: BTreeMap<NodeId, Core>,
    now: Moment,
    events: BTreeMap<Moment, VecDeque<Event>>,
    requests: Vec<Request>,
    latencies: Vec<Duration>,
}

impl<'a> Cluster<'a> {
    fn new(strategy: &'a dyn Forwarding, workload: &Workload) -> Cluster<'a> {
        let mut nodes = BTreeMap::new();
        let mut cores = BTreeMap::new();
        for id in ["A", "B", "C", "D", "E", "F"] {
            let stored = (0..REPLICAS.len()).filter(|index| REPLICAS[*index].contains(id));
            let view = NodeView {
                team: Some(if id < "D" { "green" } else { "pink" }.into()),
                role: Role::Worker,
                loaded_partitions: Arc::new(stored.map(partition).collect()),
                load: Load::default(),
                is_alive: true,
            };
            nodes.insert(id.into(), view);
            let scan_time = SCAN_TIME * if id == "E" { workload.slowdown_of_e } else { 1 };
            cores.insert(id.into(), Core { scan_time, busy_until: Moment::START, busy_time: Duration::ZERO });
        }
        let graph = LINKS.iter().map(|&(a, b)| Link::between(&a.into(), &b.into())).collect();
        Cluster {
            strategy,
            link_time: workload.link_time,
            snapshot: Snapshot { reader: "A".into(), graph, nodes },
            loads: LiveLoads::default(),
            cores,
            now: Moment::START,
            events: BTreeMap::new(),
            requests: Vec::new(),
            latencies: Vec::new(),
        }
    }

    fn schedule(&mut self, time: Moment, event: Event) {
        self.events.entry(time).or_default().push_back(event);
    }

    fn run(&mut self) {
        while let Some((time, events)) = self.events.pop_first() {
            self.now = time;
            for event in events {
                match event {
                    Event::Query(number, partitions) => self.submit(number, &partitions),
                    Event::Request(index) => self.advance(index),
                    Event::Scanned(index) => {
                        let Request { node, hops, .. } = &self.requests[index];
                        let report = Event::Report(node.clone(), self.cores[node].load(time));
                        self.schedule(time + self.link_time * *hops, report);
                        self.finish_part(index);
                    }
                    Event::Response(index) => self.finish_part(index),
                    Event::Report(node, load) => self.loads.record_report(&node, load, time),
                }
            }
        }
    }

    fn submit(&mut self, number: u64, partitions: &[PartitionId]) {
        for (node, view) in &mut self.snapshot.nodes {
            view.load = self.loads.load(node, self.cores[node].idle_load(), self.now);
        }
        let orders = assign(
            &self.snapshot,
            partitions,
            self.strategy,
            true,
            number,
            &FailedPaths::default(),
            ScanSize::default(),
        )
        .orders;
        for order in &orders {
            self.loads.record_assignment(order.path.destination(), order.partitions.len() as u32, self.now);
        }
        self.send(self.snapshot.reader.clone(), None, orders);
    }

    fn send(&mut self, node: NodeId, parent: Option<usize>, orders: Vec<ScanOrder>) {
        let work = split(&node, orders);
        let delay = if parent.is_some() { self.link_time } else { Duration::ZERO };
        self.schedule(self.now + delay, Event::Request(self.requests.len()));
        self.requests.push(Request {
            node,
            parent,
            hops: parent.map_or(0, |parent| self.requests[parent].hops + 1),
            sent_at: self.now,
            local_partitions: work.local_partitions.len() as u32,
            branches: work.branches.into(),
            running: 0,
        });
    }

    fn finish_part(&mut self, index: usize) {
        self.requests[index].running -= 1;
        self.advance(index);
    }

    /// Starts as much of a request as the strategy allows, and responds when no work remains.
    fn advance(&mut self, index: usize) {
        // As in the engine's `ScanRelay`, any limit above 1 leaves an extra slot for the local scan.
        let in_flight = self.strategy.in_flight(true);
        let running_max = if in_flight == 1 { 1 } else { in_flight.saturating_add(1) };
        while self.requests[index].running < running_max {
            let request = &mut self.requests[index];
            if request.local_partitions > 0 {
                let core = self.cores.get_mut(&request.node).expect("every node has a core");
                let cost = core.scan_time * std::mem::take(&mut request.local_partitions);
                core.busy_time += cost;
                core.busy_until = core.busy_until.max(self.now) + cost;
                let end = core.busy_until;
                self.schedule(end, Event::Scanned(index));
            } else if let Some(branch) = request.branches.pop_front() {
                self.send(branch.next_hop, Some(index), branch.orders);
            } else {
                break;
            }
            self.requests[index].running += 1;
        }
        match self.requests[index] {
            Request { running: 1.., .. } => {}
            Request { parent: Some(parent), .. } => self.schedule(self.now + self.link_time, Event::Response(parent)),
            Request { sent_at, .. } => self.latencies.push(self.now.since(sent_at)),
        }
    }
}

#[cfg(test)]
mod tests {
    use overlay_cluster::routing::forwarding::by_name;

    use super::*;

    #[test]
    fn latencies_match_a_calculation_by_hand() {
        let strategy = by_name("parallel").unwrap();
        let mut cluster = Cluster::new(&*strategy, &WORKLOADS[2]);
        // B scans both 0 and 1, one link away. The second query waits for the first. D scans 5, two links away.
        for (number, indexes) in [(0, [0, 1]), (1, [0, 1]), (2, [0, 5])] {
            cluster.schedule(Moment::START, Event::Query(number, indexes.map(partition).into()));
        }
        cluster.run();
        assert_eq!(cluster.latencies, [40 + 4, 40 + 8, 80 + 2].map(Duration::from_millis));
    }
}

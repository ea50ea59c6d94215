use super::super::forwarding::{STRATEGIES, by_name};
use super::super::graph::tests::{link, parse_graph, random_connected};
use super::*;

fn partition(number: u128) -> PartitionId {
    PartitionId { date: "20200810".parse().unwrap(), digest: number }
}

fn partitions(numbers: impl IntoIterator<Item = u128>) -> Vec<PartitionId> {
    numbers.into_iter().map(partition).collect()
}

/// Builds a snapshot of the default topology, with A, B and C in team green and D, E and F in team pink. `replicas`
/// lists the partitions of each node, as in `"C:1,2 D:3"`.
fn snapshot(replicas: &str, down_nodes: &str) -> Snapshot {
    let mut nodes: BTreeMap<NodeId, NodeView> = BTreeMap::new();
    for id in ["A", "B", "C", "D", "E", "F"] {
        let lists = replicas.split_whitespace().filter_map(|part| part.strip_prefix(id)?.strip_prefix(':'));
        let view = NodeView {
            team: Some(if id < "D" { "green" } else { "pink" }.into()),
            role: Role::Worker,
            loaded_partitions: Arc::new(
                lists.flat_map(|n| n.split(',')).map(|n| partition(n.parse().unwrap())).collect(),
            ),
            load: Load::default(),
            is_alive: !down_nodes.contains(id),
        };
        nodes.insert(id.into(), view);
    }
    Snapshot { reader: "A".into(), graph: parse_graph("A-B A-E B-C B-D D-E E-F"), nodes }
}

/// Formats an assignment like `"A → B: 1,2 | A → E: 3, unassigned 4"`.
fn format_assignment(assignment: &Assignment) -> String {
    let numbers = |ids: &[PartitionId]| ids.iter().map(|id| id.digest.to_string()).collect::<Vec<_>>().join(",");
    let orders: Vec<String> =
        assignment.orders.iter().map(|order| format!("{}: {}", order.path, numbers(&order.partitions))).collect();
    match assignment.unassigned.as_slice() {
        [] => orders.join(" | "),
        unassigned => format!("{}, unassigned {}", orders.join(" | "), numbers(unassigned)),
    }
}

fn check(strategy: &str, query_number: u64, snapshot: &Snapshot, partition_count: u128, expected: &str) {
    let forwarding = by_name(strategy).unwrap();
    let assignment = assign(
        snapshot,
        &partitions(1..=partition_count),
        &*forwarding,
        true,
        query_number,
        &FailedPaths::default(),
        ScanSize::default(),
    );
    assert_eq!(format_assignment(&assignment), expected, "{strategy}, query {query_number}");
}

#[test]
fn assigns_each_partition_to_one_live_replica_via_its_team_leader() {
    let all_up = snapshot("B:1 C:2 D:3 E:4 F:5", "");
    check("parallel", 0, &all_up, 5, "A → B: 1 | A → B → C: 2 | A → E: 4 | A → E → D: 3 | A → E → F: 5");
    check("round_robin", 0, &all_up, 5, "A → B: 1 | A → B → C: 2 | A → E: 4 | A → E → D: 3 | A → E → F: 5");
    check("round_robin", 1, &all_up, 5, "A → E: 4 | A → E → F: 5 | A → E → D: 3 | A → B: 1 | A → B → C: 2");
    let with_e_down = snapshot("B:1 C:2 D:3 E:4 F:5", "E");
    check("parallel", 0, &with_e_down, 5, "A → B: 1 | A → B → C: 2 | A → B → D: 3, unassigned 4,5");
    check("parallel", 0, &snapshot("A:1,2 B:1,2", ""), 2, "A: 1,2");
    check("parallel", 0, &snapshot("", ""), 2, ", unassigned 1,2");
    check("parallel", 0, &snapshot("D:1 F:1", ""), 1, "A → E → D: 1");
    check("round_robin", 0, &snapshot("D:1 F:1", ""), 1, "A → E → D: 1");
    check("round_robin", 1, &snapshot("D:1 F:1", ""), 1, "A → E → F: 1");
    check("round_robin", 1, &snapshot("D:1 F:1", "F"), 1, "A → E → D: 1");
}

#[test]
fn assigns_duplicate_partition_once() {
    let forwarding = by_name("parallel").unwrap();
    let assignment = assign(
        &snapshot("C:1", ""),
        &partitions([1, 1, 1]),
        &*forwarding,
        false,
        0,
        &FailedPaths::default(),
        ScanSize::default(),
    );
    assert_eq!(format_assignment(&assignment), "A → B → C: 1");
    assert_eq!(assignment.in_flight_max, usize::MAX);
    let blocking = by_name("round_robin").unwrap();
    let assignment = assign(
        &snapshot("C:1", ""),
        &partitions([1]),
        &*blocking,
        false,
        0,
        &FailedPaths::default(),
        ScanSize::default(),
    );
    assert_eq!(assignment.in_flight_max, 1);
}

/// Returns the paths that are tried for one partition if every attempt fails. After attempt `n`, the link `broken[n]`
/// is marked as broken.
fn attempted_paths(snapshot: &Snapshot, mut failed_paths: FailedPaths, broken: &[&str]) -> Vec<String> {
    let forwarding = by_name("parallel").unwrap();
    let mut paths = Vec::new();
    loop {
        let assignment = assign(snapshot, &partitions([1]), &*forwarding, true, 0, &failed_paths, ScanSize::default());
        let Some(order) = assignment.orders.first() else { return paths };
        paths.push(order.path.to_string());
        failed_paths.record(&assignment.orders);
        if let Some(name) = broken.get(paths.len() - 1).filter(|name| !name.is_empty()) {
            failed_paths.mark_broken(link(name));
        }
        assert!(paths.len() < 20, "retries must terminate: {paths:?}");
    }
}

#[test]
fn retries_other_replicas_before_other_paths() {
    let check = |replicas: &str, broken: &[&str], expected: &[&str]| {
        assert_eq!(
            attempted_paths(&snapshot(replicas, ""), FailedPaths::default(), broken),
            expected,
            "{replicas} {broken:?}"
        );
    };
    check("D:1", &[], &["A → E → D", "A → B → D"]);
    check("D:1", &["A-E"], &["A → E → D", "A → B → D"]);
    check("D:1", &["B-D"], &["A → E → D"]);
    check("F:1", &[], &["A → E → F", "A → B → D → E → F"]);
    check("F:1", &["E-F"], &["A → E → F"]);
    check("D:1 F:1", &["D-E"], &["A → E → D", "A → E → F", "A → B → D"]);
    check("C:1", &[], &["A → B → C", "A → E → D → B → C"]);
    check("A:1", &[], &["A"]);
    let mut failed_paths = FailedPaths::default();
    failed_paths.mark_rejected(partition(1), "D".into());
    assert_eq!(attempted_paths(&snapshot("D:1 E:1", ""), failed_paths, &[]), ["A → E", "A → B → D → E"]);
}

#[test]
fn split_reports_misrouted_orders() {
    let order = |path: &str, numbers: &[u128]| {
        let nodes: Vec<NodeId> = path.split(' ').map(NodeId::from).collect();
        ScanOrder { path: Path::try_from(nodes).unwrap(), partitions: partitions(numbers.iter().copied()) }
    };
    let orders =
        vec![order("A E F", &[5]), order("A E", &[4, 3]), order("A B", &[1]), order("A E D", &[6]), order("A E", &[2])];
    let split = split(&"E".into(), orders);
    assert_eq!(split.local_partitions, partitions([2, 3, 4]));
    assert_eq!(split.branches.iter().map(|branch| branch.next_hop.as_str()).collect::<Vec<_>>(), ["F", "D"]);
    assert_eq!(split.misrouted, [order("A B", &[1])]);
}

/// Builds a random cluster in which some links and nodes are down and each partition has one to three replicas.
fn random_snapshot(random: &mut fastrand::Rng) -> Snapshot {
    let count = random.usize(1..9);
    let extra = random.usize(0..9);
    let graph = random_connected(random, count, extra);
    let ids: Vec<NodeId> =
        if count == 1 { vec!["a".into()] } else { graph.reachable(&"a".into()).into_iter().collect() };
    let mut partitions_by_node: BTreeMap<NodeId, HashSet<PartitionId>> = BTreeMap::new();
    for number in 0..30 {
        for _ in 0..random.usize(1..4) {
            partitions_by_node.entry(ids[random.usize(..ids.len())].clone()).or_default().insert(partition(number));
        }
    }
    let teams = ["green", "pink"];
    let nodes = ids.iter().map(|id| {
        let view = NodeView {
            team: teams.get(random.usize(..3)).map(|team| Team::from(*team)),
            role: Role::Worker,
            loaded_partitions: Arc::new(partitions_by_node.remove(id).unwrap_or_default()),
            load: Load { active: random.u32(..4), queued: 0, capacity: 4, service_ms: 1.0 },
            is_alive: random.u8(..) > 40,
        };
        (id.clone(), view)
    });
    let nodes = nodes.collect();
    let graph = graph.links().filter(|_| random.u8(..) >= 40).collect();
    Snapshot { reader: ids[random.usize(..ids.len())].clone(), graph, nodes }
}

/// Forwards the orders hop by hop, as nodes would, and collects the scans that each node performs.
fn forward_orders(me: &NodeId, orders: Vec<ScanOrder>, scans: &mut Vec<(NodeId, PartitionId)>) {
    let split = split(me, orders);
    assert!(split.misrouted.is_empty(), "{:?}", split.misrouted);
    scans.extend(split.local_partitions.into_iter().map(|partition| (me.clone(), partition)));
    for branch in split.branches {
        forward_orders(&branch.next_hop, branch.orders, scans);
    }
}

#[test]
fn scans_every_reachable_partition_once_on_random_graphs() {
    for seed in 0..400 {
        let mut random = fastrand::Rng::with_seed(seed);
        let snapshot = random_snapshot(&mut random);
        let is_up = |node: &NodeId| *node == snapshot.reader || snapshot.nodes[node].is_alive;
        let live_graph = snapshot.graph.subgraph(&is_up);
        let reachable = live_graph.reachable(&snapshot.reader);
        let requested = partitions(0..30);
        for entry in STRATEGIES {
            let assignment = assign(
                &snapshot,
                &requested,
                &*(entry.make)(),
                true,
                random.u64(..),
                &FailedPaths::default(),
                ScanSize::default(),
            );
            let mut scans = Vec::new();
            forward_orders(&snapshot.reader, assignment.orders.clone(), &mut scans);
            let assigned_partitions: Vec<PartitionId> =
                assignment.orders.iter().flat_map(|o| o.partitions.clone()).collect();
            assert_eq!(
                scans.iter().map(|(_, p)| *p).collect::<Vec<_>>(),
                assigned_partitions,
                "seed {seed}: dispatch order"
            );
            for order in &assignment.orders {
                assert_eq!(order.path.nodes()[0], snapshot.reader);
                assert!(order.path.links().all(|link| live_graph.contains(&link)), "seed {seed}: {}", order.path);
                assert!(Path::try_from(order.path.nodes().to_vec()).is_ok(), "seed {seed}: {}", order.path);
            }
            for id in &requested {
                let replica_nodes: Vec<&NodeId> =
                    reachable.iter().filter(|node| snapshot.nodes[*node].loaded_partitions.contains(id)).collect();
                let scanning_nodes: Vec<&NodeId> =
                    scans.iter().filter(|(_, p)| p == id).map(|(node, _)| node).collect();
                let unassigned = assignment.unassigned.iter().filter(|p| *p == id).count();
                assert_eq!(scanning_nodes.len(), usize::from(!replica_nodes.is_empty()), "seed {seed}: {id}");
                assert_eq!(unassigned, usize::from(replica_nodes.is_empty()), "seed {seed}: {id}");
                assert!(scanning_nodes.iter().all(|node| replica_nodes.contains(node)), "seed {seed}: {id}");
            }
        }
    }
}

/// Returns whether `path` can be extended to a simple path to `to` that differs from `except`.
fn another_path_exists(graph: &Graph, path: &mut Vec<NodeId>, to: &NodeId, except: &Path) -> bool {
    let last = path.last().expect("the path starts with the reader").clone();
    if last == *to {
        return path != except.nodes();
    }
    graph.neighbors(&last).any(|next| {
        if path.contains(next) {
            return false;
        }
        path.push(next.clone());
        let found = another_path_exists(graph, path, to, except);
        path.pop();
        found
    })
}

#[test]
fn retries_stop_after_two_paths_per_replica() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let snapshot = random_snapshot(&mut random);
        let live_graph = snapshot.graph.subgraph(&|node| snapshot.is_up(node));
        let strategy = &STRATEGIES[random.usize(..STRATEGIES.len())];
        let requested = partitions([random.u128(0..30)]);
        let mut failed_paths = FailedPaths::default();
        let mut paths: BTreeMap<NodeId, Vec<Path>> = BTreeMap::new();
        for attempt in 0.. {
            let assignment =
                assign(&snapshot, &requested, &*(strategy.make)(), true, attempt, &failed_paths, ScanSize::default());
            let Some(order) = assignment.orders.first() else { break };
            paths.entry(order.path.destination().clone()).or_default().push(order.path.clone());
            failed_paths.record(&assignment.orders);
            assert!(attempt < 20, "seed {seed}: retries must terminate");
        }
        for node in live_graph.reachable(&snapshot.reader) {
            let has_replica = snapshot.nodes[&node].loaded_partitions.contains(&requested[0]);
            let attempted = paths.remove(&node).unwrap_or_default();
            assert_eq!(!attempted.is_empty(), has_replica, "seed {seed}: {node}");
            if let Some(first) = attempted.first() {
                let has_alternative =
                    another_path_exists(&live_graph, &mut vec![snapshot.reader.clone()], &node, first);
                assert_eq!(attempted.len(), 1 + usize::from(has_alternative), "seed {seed}: {node} over {attempted:?}");
                assert!(attempted.get(1) != Some(first), "seed {seed}: the second path must differ from the first");
            }
        }
        assert!(paths.is_empty(), "seed {seed}: {paths:?}");
    }
}

/// Checks how the `capacity` strategy divides 12 partitions between replica nodes B and C under the given loads.
fn check_shares(b: Load, c: Load, expected: [usize; 2]) {
    let mut cluster = snapshot("B:1,2,3,4,5,6,7,8,9,10,11,12 C:1,2,3,4,5,6,7,8,9,10,11,12", "");
    cluster.nodes.get_mut(&"B".into()).unwrap().load = b;
    cluster.nodes.get_mut(&"C".into()).unwrap().load = c;
    for query_number in 0..4 {
        let capacity = by_name("capacity").unwrap();
        let assignment = assign(
            &cluster,
            &partitions(1..=12),
            &*capacity,
            true,
            query_number,
            &FailedPaths::default(),
            ScanSize::default(),
        );
        let assigned_to = |node: &str| {
            let orders = assignment.orders.iter().filter(|order| order.path.destination().as_str() == node);
            orders.map(|order| order.partitions.len()).sum::<usize>()
        };
        // The last partition may go to either node, depending on the query number.
        let is_close = assigned_to("B").abs_diff(expected[0]) <= 1 && assigned_to("B") + assigned_to("C") == 12;
        assert!(is_close, "{} and {} with {b:?} and {c:?}, query {query_number}", assigned_to("B"), assigned_to("C"));
    }
}

#[test]
fn capacity_assigns_less_to_loaded_nodes() {
    let load = |active, queued, capacity, service_ms| Load { active, queued, capacity, service_ms };
    check_shares(load(0, 0, 2, 1.0), load(0, 0, 2, 1.0), [6, 6]);
    check_shares(load(4, 0, 2, 1.0), load(0, 0, 2, 1.0), [4, 8]);
    check_shares(load(0, 0, 2, 1.0), load(0, 6, 2, 1.0), [9, 3]);
    check_shares(load(50, 50, 2, 1.0), load(0, 0, 2, 1.0), [0, 12]);
    check_shares(load(0, 0, 0, 0.0), load(0, 0, 0, 0.0), [6, 6]);
    // B has twice the cores, or half the service time.
    check_shares(load(0, 0, 4, 1.0), load(0, 0, 2, 1.0), [8, 4]);
    check_shares(load(0, 0, 2, 1.0), load(0, 0, 2, 2.0), [9, 3]);
}

/// Simulates many queries on two replica nodes of different speeds. Each node's share of the work should be
/// proportional to its speed.
#[test]
fn capacity_divides_work_in_proportion_to_speed() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut cluster = snapshot("B:1,2,3,4,5,6,7,8,9,10,11,12 C:1,2,3,4,5,6,7,8,9,10,11,12", "");
        let service_ms = [random.f64() * 9.0 + 1.0, random.f64() * 9.0 + 1.0];
        // Per node: the remaining work in milliseconds, and the number of partitions assigned.
        let mut remaining_ms = [0.0, 0.0];
        let mut assigned = [0.0, 0.0];
        let ideal_share = service_ms[1] / (service_ms[0] + service_ms[1]);
        for query_number in 0..400 {
            for (n, id) in ["B", "C"].into_iter().enumerate() {
                let queued = (remaining_ms[n] / service_ms[n]).ceil() as u32;
                cluster.nodes.get_mut(&id.into()).unwrap().load =
                    Load { active: 0, queued, capacity: 1, service_ms: service_ms[n] as f32 };
            }
            let partition_count = random.u128(1..=12);
            let capacity = by_name("capacity").unwrap();
            let assignment = assign(
                &cluster,
                &partitions(1..=partition_count),
                &*capacity,
                true,
                query_number,
                &FailedPaths::default(),
                ScanSize::default(),
            );
            for order in &assignment.orders {
                let n = usize::from(order.path.destination().as_str() == "C");
                assigned[n] += order.partitions.len() as f64;
                remaining_ms[n] += order.partitions.len() as f64 * service_ms[n];
            }
            // Advance time by the mean duration of a query (6.5 partitions), so that both nodes stay busy.
            let elapsed_ms = 6.5 * service_ms[0] * ideal_share;
            remaining_ms.iter_mut().for_each(|remaining| *remaining = (*remaining - elapsed_ms).max(0.0));
        }
        let share = assigned[0] / (assigned[0] + assigned[1]);
        assert!((share - ideal_share).abs() < 0.05, "B's share is {share:.3}, expected {ideal_share:.3}, seed {seed}");
    }
}

/// Returns the number of partitions, of 40, that are scanned over each path. B and D are on the reader's host, and have a
/// replica of every partition, as C and F have on the other.
fn two_hosts(link: LinkCost, strategy: &str, query_number: u64, size: ScanSize) -> Vec<String> {
    let all = Vec::from_iter((1..=40).map(|number| number.to_string())).join(",");
    let mut snapshot = snapshot(&format!("B:{all} C:{all} D:{all} F:{all}"), "");
    for (caller, callee) in [("A", "E"), ("B", "C"), ("D", "E"), ("E", "D")] {
        snapshot.graph.set_cost(&caller.into(), &callee.into(), link);
    }
    let forwarding = by_name(strategy).unwrap();
    let failed_paths = FailedPaths::default();
    let assignment = assign(&snapshot, &partitions(1..=40), &*forwarding, true, query_number, &failed_paths, size);
    assignment.orders.iter().map(|order| format!("{}: {}", order.path, order.partitions.len())).collect()
}

#[test]
fn slow_link_is_crossed_only_by_a_long_scan_with_a_small_result() {
    let slow = LinkCost { round_trip_ms: 128, ms_per_mb: 1024 };
    let short_scan = ScanSize { rows: 30_000, bytes: 0 };
    assert_eq!(two_hosts(slow, "parallel", 0, short_scan), ["A → B: 40"]);
    assert_eq!(two_hosts(slow, "round_robin", 1, short_scan), ["A → B → D: 40"]);
    assert_eq!(two_hosts(slow, "capacity", 0, short_scan), ["A → B: 20", "A → B → D: 20"]);
    assert_eq!(two_hosts(slow, "parallel", 0, ScanSize { rows: 5_000_000, bytes: 60_000_000 }), ["A → B: 40"]);
    assert_eq!(two_hosts(slow, "parallel", 0, ScanSize { rows: 5_000_000, bytes: 0 }), ["A → B: 21", "A → B → C: 19"]);
}

#[test]
fn only_the_nearest_replica_depends_on_the_hosts_of_a_lan() {
    let rows = ScanSize { rows: 30_000, bytes: 400_000 };
    assert_eq!(two_hosts(LinkCost::LAN, "parallel", 0, rows), ["A → B: 40"]);
    assert_eq!(two_hosts(LinkCost::LAN, "parallel", 0, ScanSize { rows: 20_000, bytes: 0 }), ["A → B: 40"]);
    let count = ScanSize { rows: 5_000_000, bytes: 0 };
    assert_eq!(two_hosts(LinkCost::LAN, "parallel", 0, count), ["A → B: 20", "A → B → C: 20"]);
    assert_eq!(two_hosts(LinkCost::LAN, "round_robin", 1, rows), ["A → B → C: 40"]);
    assert_eq!(two_hosts(LinkCost::LAN, "capacity", 0, rows).len(), 4);
}

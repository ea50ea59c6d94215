use overlay_core::Date;

use super::super::graph::tests::{parse_graph, random_connected};
use super::*;

/// Builds an input with `days` partitions of team `t`, starting at 20200801. Each has about 1 MB, and every member has
/// its files.
fn input(links: &str, leader: &str, members: &str, days: u32, replicas: Replicas) -> PlacementInput {
    let members: BTreeMap<NodeId, Team> =
        members.split_whitespace().map(|id| (NodeId::from(id), Team::from("t"))).collect();
    let first: Date = "20200801".parse().unwrap();
    let dates = std::iter::successors(Some(first), |date| Some(date.next()));
    let nodes_with_files: Vec<NodeId> = members.keys().cloned().collect();
    let partitions = dates.take(days as usize).zip(0u64..).map(|(date, i)| PartitionToPlace {
        id: PartitionId { date, digest: u128::from(i) },
        csv_bytes: 900_000 + (i * 7919) % 200_000,
        team: Some("t".into()),
        is_on_every_member: false,
        nodes_with_files: nodes_with_files.clone(),
        is_fetchable: true,
        is_imported: false,
    });
    PlacementInput {
        leader: leader.into(),
        root: leader.into(),
        incarnation: 1,
        partitions: partitions.collect(),
        members,
        lost_members: BTreeSet::new(),
        domains: BTreeMap::new(),
        graph: parse_graph(links),
        replicas,
        previous_placement: None,
        pending_partitions: BTreeSet::new(),
        unreachable_members: BTreeSet::new(),
        full_members: BTreeMap::new(),
    }
}

fn bytes_placed_on(input: &PlacementInput, placement: &Placement, node: &NodeId) -> u64 {
    let placed = placement.partitions_on(node);
    input.partitions.iter().filter(|p| placed.contains(&p.id)).map(|p| p.csv_bytes).sum()
}

const DENSE_TOPOLOGY: &str = "A-B A-C A-D A-E A-F A-G B-C B-D B-E B-F C-D D-E E-F";

#[test]
fn places_all_replicas_within_load_bound() {
    let check = |members: &str, days: u32, replicas: Replicas, expected_replicas: usize| {
        let input = input(DENSE_TOPOLOGY, "A", members, days, replicas);
        let placement = place(&input);
        assert_eq!(placement, place(&input), "placement must be deterministic");
        assert_eq!(placement.replica_nodes.len(), days as usize);
        assert!(placement.unplaceable_partitions.is_empty());
        for (id, nodes) in &placement.replica_nodes {
            assert_eq!(nodes.iter().collect::<BTreeSet<_>>().len(), nodes.len(), "{id}: {nodes:?}");
            assert_eq!(nodes.len(), expected_replicas, "{id}: {nodes:?}");
        }
        let total: u64 = input.partitions.iter().map(|p| p.csv_bytes).sum();
        let fair_share = total * expected_replicas as u64 / input.members.len() as u64;
        for member in input.members.keys() {
            let bytes = bytes_placed_on(&input, &placement, member);
            assert!(
                bytes <= fair_share + expected_replicas as u64 * 1_100_000,
                "{member} of {members} stores {bytes} bytes; its fair share is {fair_share}"
            );
        }
    };
    check("D E F", 35, Replicas::Count(1), 1);
    check("B C", 8, Replicas::Count(1), 1);
    check("B C D", 43, Replicas::Count(2), 2);
    check("B C D E F G", 400, Replicas::Count(3), 3);
    check("B C", 8, Replicas::Count(5), 2);
    check("B C D", 10, Replicas::All, 3);
    check("A", 43, Replicas::Count(1), 1);
    check("B C", 0, Replicas::Count(1), 1);
}

#[test]
fn places_only_on_team_members_that_can_obtain_the_files() {
    let mut input = input(DENSE_TOPOLOGY, "A", "B C D", 6, Replicas::Count(2));
    input.members.insert("D".into(), "other".into());
    input.partitions.iter_mut().for_each(|partition| partition.is_fetchable = false);
    input.partitions[0].nodes_with_files = vec!["D".into(), "X".into()];
    input.partitions[1].nodes_with_files = vec!["C".into(), "C".into(), "D".into()];
    input.partitions[2].nodes_with_files = vec![];
    input.partitions[3].team = Some("nobody".into());
    let placement = place(&input);
    let ids: Vec<PartitionId> = input.partitions.iter().map(|p| p.id).collect();
    assert_eq!(placement.unplaceable_partitions, [ids[0], ids[2], ids[3]]);
    assert_eq!(placement.replica_nodes[&ids[1]], [NodeId::from("C")]);
    assert!(placement.partitions_on(&"D".into()).is_empty());
    assert_eq!(placement.replica_nodes[&ids[4]].len(), 2);
    input.partitions[1].is_fetchable = true;
    assert_eq!(
        place(&input).replica_nodes[&ids[1]],
        [NodeId::from("C"), NodeId::from("B")],
        "the first replica node has the files"
    );
}

#[test]
fn skips_lost_members() {
    for replicas in [1, 2] {
        let before = input(DENSE_TOPOLOGY, "A", "D E F G", 60, Replicas::Count(replicas));
        let mut with_lost_member = before.clone();
        with_lost_member.lost_members = [NodeId::from("F")].into();
        let original_placement = place(&before);
        let moved = replicas_moved(&before, &with_lost_member);
        let lost = original_placement.partitions_on(&"F".into()).len();
        let after = place(&with_lost_member);
        assert!(after.partitions_on(&"F".into()).is_empty());
        assert!(after.replica_nodes.values().all(|nodes| nodes.len() == replicas as usize));
        println!("{replicas} replicas: {lost} lost, {moved} recreated");
        assert!((lost..=lost + 1).contains(&moved), "{replicas} replicas: {lost} lost, {moved} recreated");
    }
    // If all members are lost, the placement does not change.
    let mut all_lost = input(DENSE_TOPOLOGY, "A", "D E", 9, Replicas::Count(1));
    let before = place(&all_lost);
    all_lost.lost_members = all_lost.members.keys().cloned().collect();
    assert_eq!(place(&all_lost).replica_nodes, before.replica_nodes);
}

fn on_host(host: &str) -> FailureDomain {
    FailureDomain { router: None, host: host.to_owned() }
}

#[test]
fn spreads_replicas_across_routers_and_then_across_the_hosts_behind_one() {
    let mut input = input(DENSE_TOPOLOGY, "A", "B C D E", 20, Replicas::Count(3));
    let behind = |router, host| FailureDomain { router: Some([203, 0, 113, router].into()), ..on_host(host) };
    let domains = [("B", behind(1, "x")), ("C", behind(1, "x")), ("D", behind(1, "y")), ("E", behind(2, "x"))];
    input.domains = domains.map(|(id, domain)| (id.into(), domain)).into();
    for (id, nodes) in &place(&input).replica_nodes {
        assert!(nodes.contains(&"D".into()) && nodes.contains(&"E".into()), "{id}: {nodes:?}");
    }
}

#[test]
fn spreads_replicas_across_hosts() {
    let mut input = input(DENSE_TOPOLOGY, "A", "B C D E", 40, Replicas::Count(2));
    input.domains = [("B", "one"), ("C", "one"), ("D", "other"), ("E", "other")]
        .map(|(id, host)| (id.into(), on_host(host)))
        .into();
    // The other host has none of the files.
    input.partitions.iter_mut().for_each(|partition| partition.nodes_with_files = vec!["B".into(), "C".into()]);
    for (id, nodes) in place(&input).replica_nodes {
        assert!(input.domains[&nodes[0]].host == "one" && input.domains[&nodes[1]].host == "other", "{id}: {nodes:?}");
    }
}

#[test]
fn reingested_partition_stays_on_its_nodes() {
    let before = input(DENSE_TOPOLOGY, "A", "D E F", 35, Replicas::Count(1));
    let mut after = before.clone();
    for partition in &mut after.partitions {
        partition.id.digest += 1_000_000;
    }
    let before = place(&before);
    let after = place(&after);
    assert!(before.replica_nodes.values().eq(after.replica_nodes.values()));
    assert_ne!(before.version, after.version);
}

#[test]
fn version_depends_only_on_content() {
    let first = input(DENSE_TOPOLOGY, "A", "D E F", 35, Replicas::Count(1));
    let mut later = first.clone();
    (later.leader, later.incarnation) = ("D".into(), 9);
    later.partitions.reverse();
    let first = place(&first);
    let later = place(&later);
    assert_eq!((first.version, &first.replica_nodes), (later.version, &later.replica_nodes));
    let json = serde_json::to_string(&first).unwrap();
    assert_eq!(serde_json::from_str::<Placement>(&json).unwrap(), first);
}

#[test]
fn replicas_avoid_sharing_a_cut_node() {
    let check = |links: &str, members: &str, fate_sharing_pairs: &[(&str, &str)], is_avoidable: bool| {
        let input = input(links, "A", members, 40, Replicas::Count(2));
        let placement = place(&input);
        let partitions_on_both = |a: &str, b: &str| {
            placement
                .replica_nodes
                .values()
                .filter(|nodes| nodes.contains(&a.into()) && nodes.contains(&b.into()))
                .count()
        };
        for (a, b) in fate_sharing_pairs {
            assert_eq!(partitions_on_both(a, b) == 0, is_avoidable, "{a} and {b} over {links}");
        }
    };
    const DEFAULT_TOPOLOGY: &str = "A-B A-E B-C B-D D-E E-F";
    check(DEFAULT_TOPOLOGY, "D E F", &[("E", "F")], true);
    check(DEFAULT_TOPOLOGY, "B C", &[("B", "C")], false);
    check("A-B B-C B-D A-E E-F", "B C D E F", &[("C", "D"), ("B", "C"), ("E", "F")], true);
    check("A-B B-C", "A B C", &[("B", "C")], true);
}

/// Counts the replicas that must be created when the input changes from `before` to `after`.
fn replicas_moved(before: &PlacementInput, after: &PlacementInput) -> usize {
    let before = Arc::new(place(before));
    let after = place(&PlacementInput { previous_placement: Some(Arc::clone(&before)), ..after.clone() });
    let count_new_replicas = |(id, nodes): (&PartitionId, &Vec<NodeId>)| {
        nodes.iter().filter(|node| !before.replica_nodes[id].contains(node)).count()
    };
    after.replica_nodes.iter().map(count_new_replicas).sum()
}

#[test]
fn adding_or_removing_a_member_moves_few_replicas() {
    let members = ["B", "C", "D", "E", "F", "G"];
    for count in 2..=members.len() {
        for days in [35, 100, 400] {
            let smaller_cluster = input(DENSE_TOPOLOGY, "A", &members[..count - 1].join(" "), days, Replicas::Count(1));
            let larger_cluster = input(DENSE_TOPOLOGY, "A", &members[..count].join(" "), days, Replicas::Count(1));
            let bound = days as usize / count + 2;
            for (moved, change) in [
                (replicas_moved(&smaller_cluster, &larger_cluster), "added"),
                (replicas_moved(&larger_cluster, &smaller_cluster), "removed"),
            ] {
                println!("{days} partitions, {count} members, one {change}: {moved} moved");
                assert!(moved <= bound, "{days} partitions, {count} members, one {change}: {moved} > {bound}");
            }
        }
    }
}

/// One node has all partitions. Others join, singly and in a crowd, and then leave or are lost.
#[test]
fn every_member_gets_its_share_and_little_else_moves() {
    for days in [43, 400] {
        let mut input = input("", "N0", "N0", days, Replicas::Count(2));
        input.partitions.iter_mut().for_each(|partition| partition.is_imported = true);
        let mut current = Arc::new(place(&input));
        let mut size = 1;
        for next_size in [8, 9, 10, 46, 47, 100, 101, 100, 99, 47, 46, 45] {
            let id = |number: usize| NodeId::from(format!("N{number}").as_str());
            input.members = (0..next_size).map(|number| (id(number), Team::from("t"))).collect();
            input.previous_placement = Some(Arc::clone(&current));
            let next = Arc::new(place(&input));
            let share = f64::from(2 * days) / next_size as f64;
            let held = |placement: &Placement, number| placement.partitions_on(&id(number)).len();
            let fullest = (0..next_size).map(|number| held(&next, number)).max().unwrap_or(0);
            assert!(
                fullest as f64 <= 1.2 * share + 1.5,
                "{days} days on {next_size}: {fullest} for a share of {share}"
            );
            let moved: usize = (0..next_size)
                .map(|number| {
                    symmetric_difference(&next.partitions_on(&id(number)), &current.partitions_on(&id(number))).len()
                        + held(&next, number)
                        - held(&current, number)
                })
                .sum::<usize>()
                / 2;
            let needed: usize = (size..next_size).map(|number| held(&next, number)).sum::<usize>()
                + (next_size..size).map(|number| held(&current, number)).sum::<usize>();
            assert!(
                moved <= needed + needed / 10 + 1,
                "{days} days, {size} to {next_size}: {moved} moved for {needed}"
            );
            assert!(share < 1.5 || held(&next, next_size - 1) as f64 >= 0.5 * share, "{days} days on {next_size}");
            (current, size) = (next, next_size);
        }
    }
}

#[test]
fn replicas_move_apart_when_another_host_joins() {
    let mut input = input(DENSE_TOPOLOGY, "A", "B C", 20, Replicas::Count(2));
    input.domains = [("B", "one"), ("C", "one"), ("D", "other")].map(|(id, host)| (id.into(), on_host(host))).into();
    input.previous_placement = Some(Arc::new(place(&input)));
    input.members.insert("D".into(), "t".into());
    assert_eq!(place(&input).partitions_on(&"D".into()).len(), 20);
}

#[test]
fn cut_nodes_match_brute_force() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut input = input("", "a", "b c d e f g h i", 0, Replicas::Count(2));
        let extra_links = random.usize(..6);
        input.graph = random_connected(&mut random, 9, extra_links);
        let cut_nodes = cut_nodes(&input);
        for member in input.members.keys() {
            let is_cut =
                |cut: &&NodeId| !input.graph.subgraph(&|node| node != *cut).reachable(&input.root).contains(member);
            assert_eq!(cut_nodes[member], input.members.keys().filter(is_cut).cloned().collect(), "seed {seed}");
        }
    }
}

#[test]
fn a_write_moves_no_other_partition() {
    let mut full_input = input(DENSE_TOPOLOGY, "A", "B C D E", 300, Replicas::Count(2));
    full_input.partitions.iter_mut().for_each(|partition| partition.is_imported = true);
    let mut growing_input = PlacementInput { partitions: Vec::new(), ..full_input.clone() };
    let mut placement = place(&growing_input);
    for partition in &full_input.partitions {
        growing_input.partitions.push(partition.clone());
        growing_input.previous_placement = Some(Arc::new(placement.clone()));
        let next = place(&growing_input);
        let difference = next.symmetric_diff(&placement);
        assert_eq!(Vec::from_iter(difference.replica_nodes.keys()), [&partition.id]);
        assert_eq!(
            (difference.symmetric_diff(&placement), placement.symmetric_diff(&next).symmetric_diff(&next)),
            (next.clone(), placement)
        );
        placement = next;
    }
    let bytes: Vec<u64> =
        full_input.members.keys().map(|member| bytes_placed_on(&full_input, &placement, member)).collect();
    assert!(bytes.iter().all(|placed| placed.abs_diff(bytes[0]) < 4 * 1_100_000), "{bytes:?}");
    growing_input.members.insert("F".into(), "t".into());
    assert!(place(&growing_input).partitions_on(&"F".into()).len() > 100, "a new member gets its share");
}

/// Builds an input with two teams and partitions that neither owns. They have one date, as in a table without time.
fn input_without_owner(count: u32, replicas: Replicas) -> PlacementInput {
    let mut input = input(DENSE_TOPOLOGY, "A", "B C D E F", count, replicas);
    input.members.insert("F".into(), "other".into());
    for partition in &mut input.partitions {
        (partition.team, partition.id.date, partition.is_imported) = (None, Date::NONE, true);
    }
    input
}

#[test]
fn partitions_without_a_team_are_balanced_across_all_members() {
    for replicas in [1, 2] {
        let input = input_without_owner(100, Replicas::Count(replicas));
        let placement = place(&input);
        assert!(placement.replica_nodes.values().all(|nodes| nodes.len() == replicas as usize));
        let fair_share = input.partitions.iter().map(|p| p.csv_bytes).sum::<u64>() * u64::from(replicas) / 5;
        for member in input.members.keys() {
            let bytes = bytes_placed_on(&input, &placement, member);
            assert!(bytes <= fair_share + u64::from(replicas) * 1_100_000, "{member}: {bytes} of {fair_share}");
        }
    }
}

#[test]
fn small_table_is_placed_on_every_member_that_is_not_lost() {
    let mut input = input_without_owner(2, Replicas::Count(1));
    input.partitions[0].is_on_every_member = true;
    let replica_counts = |input: &PlacementInput| Vec::from_iter(place(input).replica_nodes.values().map(Vec::len));
    assert_eq!(replica_counts(&input), [5, 1]);
    input.previous_placement = Some(Arc::new(place(&input)));
    input.members.insert("G".into(), "other".into());
    assert_eq!(replica_counts(&input), [6, 1]);
    input.lost_members.insert("C".into());
    assert_eq!(replica_counts(&input), [5, 1]);
    assert!(place(&input).partitions_on(&"C".into()).is_empty());
}

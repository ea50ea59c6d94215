use std::sync::Arc;

use overlay_cluster::routing::inventory::partition_list_digest;
use overlay_cluster::routing::{Load, NodeState};

use super::*;

const FIRST_TABLE: TableId = TableId(0);

/// Green (B, C) owns 20200810..20200812, pink (D) 20200813..20200814.
fn expected_data() -> ExpectedData {
    let range = |from: &str, to: &str| DateRange { from: from.parse().unwrap(), to: to.parse().unwrap() };
    ExpectedData {
        members: [("B", "green"), ("C", "green"), ("D", "pink")].map(|(id, team)| (id.into(), team.into())).into(),
        ranges: BTreeMap::from([
            ("green".into(), range("20200810", "20200812")),
            ("pink".into(), range("20200813", "20200814")),
        ]),
        tables: vec!["observations".to_owned(), "other".to_owned()],
        has_only_placeholder_dataset: false,
        joined_members: BTreeSet::new(),
    }
}

/// `"10:1"` is the partition of 10 August with digest 1.
fn id(text: &str) -> PartitionId {
    let (day, digest) = text.split_once(':').unwrap();
    PartitionId { date: format!("202008{day}").parse().unwrap(), digest: digest.parse().unwrap() }
}

fn ids(text: &str) -> Vec<PartitionId> {
    text.split_whitespace().map(id).collect()
}

/// Builds the announcement of a node that lists and serves the given partitions.
fn announce(node: &str, partition_ids: &str) -> Announcement {
    let loaded_partitions = Arc::new(ids(partition_ids));
    let known = loaded_partitions
        .iter()
        .map(|id| KnownPartition { id: *id, table_id: TableId::default(), csv_bytes: 5, stats: None })
        .collect::<Vec<_>>();
    Announcement {
        address: "".into(),
        origin: node.into(),
        incarnation: 1,
        sequence: 1,
        state: NodeState::Ready,
        links: Vec::new(),
        partition_list_digest: partition_list_digest(&known),
        partition_list: Some(Arc::new(known)),
        loaded_partitions,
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

fn stored_inventories(announcements: &[Announcement]) -> StoredInventories {
    let mut stored = StoredInventories::default();
    for announcement in announcements {
        assert!(stored.replace(announcement).is_some());
    }
    stored
}

/// Formats the entries as `"10:1 BC | 13:1 D"`, followed by unreported nodes, conflicts and unassigned days.
fn describe(table_partitions: &TablePartitions) -> String {
    let join = |nodes: &[NodeId]| nodes.iter().map(NodeId::as_str).collect::<String>();
    let entries: Vec<String> = table_partitions
        .partitions
        .values()
        .map(|e| format!("{}:{} {}", e.partition.id.date.ymd().2, e.partition.id.digest, join(&e.source_nodes)))
        .collect();
    let mut description = entries.join(" | ");
    if !table_partitions.unreported_nodes.is_empty() {
        description += &format!("; unreported {}", join(&table_partitions.unreported_nodes));
    }
    for (date, reports) in &table_partitions.conflicts {
        let reports: Vec<String> = reports.iter().map(|(node, id)| format!("{node}={}", id.digest)).collect();
        description += &format!("; conflict {} {}", date.ymd().2, reports.join(" "));
    }
    for days in table_partitions.unassigned_days.ranges(|_| true) {
        let team_suffix = days.team.map(|team| format!(" of {team}")).unwrap_or_default();
        description += &format!("; unassigned {} to {}{team_suffix}", days.from.ymd().2, days.to.ymd().2);
    }
    description
}

fn check(alive: &[Announcement], dead: &[Announcement], description: &str) {
    assert_eq!(
        describe(&TablePartitions::build(&expected_data(), FIRST_TABLE, alive, &stored_inventories(dead))),
        description
    );
}

#[test]
fn partitions_are_union_of_member_reports() {
    let announcements = [announce("B", "10:1 11:1"), announce("C", "10:1 11:1 12:1"), announce("D", "13:1")];
    check(&announcements, &[], "10:1 BC | 11:1 BC | 12:1 C | 13:1 D");
    check(&announcements[..2], &announcements[2..], "10:1 BC | 11:1 BC | 12:1 C | 13:1 D");
    check(&announcements[..2], &[], "10:1 BC | 11:1 BC | 12:1 C; unreported D");
    check(&[], &[], "; unreported BCD");
    check(&[announce("B", ""), announce("C", ""), announce("D", "")], &[], "");
    check(&[announce("B", ""), announce("C", ""), announce("D", ""), announce("A", "10:1")], &[], "");
}

#[test]
fn days_reported_only_by_other_teams_are_unassigned() {
    let d = || announce("D", "12:7 13:1");
    check(&[announce("B", "10:1 13:9"), announce("C", ""), announce("D", "10:7 13:1")], &[], "10:1 B | 13:1 D");
    let announcements = [announce("B", "10:1 13:9"), announce("C", "09:1 15:1 16:1"), d()];
    let expected = "10:1 B | 13:1 D; unassigned 9 to 9; unassigned 12 to 12 of green; unassigned 15 to 16";
    check(&announcements, &[], expected);
    check(&announcements[..1], &announcements[1..], expected);
    // C may have the 12th.
    check(&[announce("B", "10:1"), d()], &[], "10:1 B | 13:1 D; unreported C");
}

#[test]
fn live_reports_override_dead_ones_and_can_conflict() {
    let d = announce("D", "");
    check(&[announce("B", "10:1"), d.clone()], &[announce("C", "10:2 11:2")], "10:1 B | 11:2 C");
    check(&[announce("B", "10:1"), announce("C", "10:2"), d.clone()], &[], "10:2 BC; conflict 10 B=1 C=2");
    check(&[announce("B", "10:1 10:2"), announce("C", "10:1"), d.clone()], &[], "10:1 BC; conflict 10 B=1 B=2 C=1");
    check(std::slice::from_ref(&d), &[announce("B", "10:1"), announce("C", "10:2")], "10:2 C");
    check(std::slice::from_ref(&d), &[announce("C", "10:2"), announce("B", "10:1")], "10:1 B");
    // A dead node that reports the same id is listed as having the files.
    check(&[announce("B", "10:1"), d], &[announce("C", "10:1")], "10:1 BC");
}

#[test]
fn stored_list_of_live_node_is_used_only_if_digest_matches() {
    let without_list = |announcement: &Announcement| Announcement { partition_list: None, ..announcement.clone() };
    let unlisted = |node| Announcement { partition_list_digest: UNLISTED, partition_list: None, ..announce(node, "") };
    let b = announce("B", "10:1");
    let c = announce("C", "10:2");
    let d = announce("D", "");
    check(&[b.clone(), without_list(&c), d.clone()], &[], "10:1 B; unreported C");
    check(&[b.clone(), without_list(&c), d.clone()], &[announce("C", "11:1")], "10:1 B; unreported C");
    check(&[b.clone(), without_list(&c), d.clone()], std::slice::from_ref(&c), "10:2 BC; conflict 10 B=1 C=2");
    check(&[b.clone(), unlisted("C"), d.clone()], &[c], "10:1 B");
    check(&[b, unlisted("C"), d], &[], "10:1 B; unreported C");
}

#[test]
fn version_depends_on_ids_and_date_ranges() {
    let version = |expected: &ExpectedData, alive: &[Announcement]| {
        TablePartitions::build(expected, FIRST_TABLE, alive, &StoredInventories::default()).version
    };
    let base = version(&expected_data(), &[announce("B", "10:1 11:1")]);
    assert_eq!(
        base,
        version(&expected_data(), &[announce("C", "11:1"), announce("B", "10:1")]),
        "the reporting node does not matter"
    );
    assert_ne!(base, version(&expected_data(), &[announce("B", "10:1 11:2")]));
    assert_ne!(base, version(&expected_data(), &[announce("B", "10:1")]));
    let mut longer_range = expected_data();
    longer_range.ranges.get_mut(&Team::from("pink")).unwrap().to = "20200815".parse().unwrap();
    assert_ne!(base, version(&longer_range, &[announce("B", "10:1 11:1")]));
}

#[test]
fn uses_statistics_from_any_node() {
    let mut with_stats = announce("C", "10:1");
    let known = with_stats.partition_list.as_ref().unwrap()[0].clone();
    let stats = PartitionStats::from_row_count(9);
    with_stats.partition_list = Some(Arc::new(vec![KnownPartition { stats: Some(stats.clone()), ..known }]));
    let alive = [announce("B", "10:1"), with_stats, announce("D", "")];
    let table_partitions = TablePartitions::build(&expected_data(), FIRST_TABLE, &alive, &StoredInventories::default());
    let entry = table_partitions.partitions.values().next().unwrap();
    assert_eq!(entry.partition.stats, Some(stats));
    assert_eq!((table_partitions.partitions.len(), entry.team.clone()), (1, Some("green".into())));
}

#[test]
fn announcement_replaces_stored_inventory() {
    let mut stored = stored_inventories(&[announce("B", "10:1 11:1"), announce("C", "10:1")]);
    assert_eq!(stored.last_replica_nodes(&id("10:1")), ["B", "C"].map(NodeId::from));
    let later = Announcement { sequence: 9, ..announce("B", "10:1 11:1") };
    assert!(stored.replace(&later).is_none(), "a heartbeat alone causes no write");
    let moved = Announcement { partition_list: None, loaded_partitions: Arc::new(ids("11:1")), ..later };
    assert!(stored.replace(&moved).is_some(), "the served partitions changed");
    assert_eq!(stored.last_replica_nodes(&id("10:1")), [NodeId::from("C")]);
    let pending = Announcement { partition_list: None, ..announce("B", "12:1") };
    assert!(stored.replace(&pending).is_none(), "its list has not arrived");
    assert!(stored.replace(&Announcement { partition_list_digest: UNLISTED, ..pending }).is_none());
    assert_eq!(stored.last_replica_nodes(&id("11:1")), [NodeId::from("B")]);
    assert!(stored.replace(&announce("B", "12:1")).is_some());
    assert!(stored.last_replica_nodes(&id("11:1")).is_empty());
    let text = serde_json::to_string(&stored).unwrap();
    assert_eq!(serde_json::from_str::<StoredInventories>(&text).unwrap(), stored);
    let table_partitions = TablePartitions::build(&expected_data(), FIRST_TABLE, [], &stored);
    assert_eq!(describe(&table_partitions), "10:1 C | 12:1 B; unreported D");
}

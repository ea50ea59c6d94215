//! Renders a [`ClusterSnapshot`] for a terminal.

use std::collections::BTreeMap;

use overlay_core::NodeId;
use overlay_core::api::snapshot::{ClusterSnapshot, LinkState, NodeMetrics, NodeSnapshot, Strategies};
use overlay_core::plural::plural;

use crate::NO_TEAM;
use crate::table::{NODES_LISTED_MAX, TextTable, abbreviate, abbreviate_to, format_count};

/// Moves the cursor home and clears the screen.
pub const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The number of queries listed, and the maximum width of their statements.
const QUERIES_MAX: usize = 5;
const STATEMENT_COLUMNS: usize = 40;
/// The number of nodes that a summary names for each state.
const NAMES_MAX: usize = 30;

/// Renders the nodes, the links that are not up, the strategies and the data on each host.
pub fn render_nodes(snapshot: &ClusterSnapshot) -> String {
    if snapshot.nodes.len() > NODES_LISTED_MAX {
        return render_many_nodes(snapshot);
    }
    let header = ["id", "role", "team", "host", "online", ">active", ">queue", ">average ms", ">partitions", ""];
    let mut table = TextTable::new(&header);
    let mut hosts: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for node in &snapshot.nodes {
        let metric = |format: fn(&NodeMetrics) -> String| node.metrics.as_ref().map_or_else(|| "-".to_owned(), format);
        let host = node.address.rsplit_once(':').map_or(node.address.as_str(), |(host, _)| host);
        table.add_row(vec![
            node.id.to_string(),
            node.role.to_string(),
            node.team.to_string(),
            host.to_owned(),
            if node.metrics.is_some() { "yes" } else { "no" }.to_owned(),
            metric(|metrics| metrics.active.to_string()),
            metric(|metrics| metrics.queued.to_string()),
            metric(|metrics| format!("{:.1}", metrics.average_ms)),
            node.partitions.to_string(),
            activity(node),
        ]);
        let (partitions, rows) = hosts.entry(host).or_default();
        (*partitions, *rows) = (*partitions + node.partitions, *rows + node.rows);
    }
    table.omit_cluster_columns(snapshot.nodes.len() == 1);
    let mut text = table.render();
    for link in &snapshot.links {
        let state = match link.state {
            LinkState::Up => continue,
            LinkState::Down => "down",
            LinkState::Cut => "cut",
            LinkState::Unknown => "unknown",
        };
        text += &format!("link {}-{} is {state}\n", link.a, link.b);
    }
    text += &render_leader(snapshot);
    let total_rows: u64 = hosts.values().map(|(_, rows)| rows).sum();
    for (host, (partitions, rows)) in hosts {
        let percent = 100.0 * rows as f64 / total_rows.max(1) as f64;
        let partitions = plural(partitions, "partition");
        let rows = plural(format_count(rows), "row");
        text += &format!("replicas on {host}: {partitions}, {rows}, {percent:.0} %\n");
    }
    text
}

fn render_many_nodes(snapshot: &ClusterSnapshot) -> String {
    let states = snapshot.nodes.iter().map(|node| match node.metrics {
        None if node.state == "ready" => (&node.id, "not responding"),
        _ => (&node.id, node.state.as_str()),
    });
    let mut text = summarize_states(states);
    let broken = snapshot.links.iter().filter(|link| link.state != LinkState::Up);
    let broken = Vec::from_iter(broken.map(|link| format!("{}-{}", link.a, link.b)));
    if !broken.is_empty() {
        text += &format!("links that are not up: {}\n", abbreviate(&broken));
    }
    text + &render_leader(snapshot)
}

fn render_leader(snapshot: &ClusterSnapshot) -> String {
    let Strategies { forwarding, chunking, fairness } = &snapshot.strategies;
    format!("Leader {}; forwarding {forwarding}, chunking {chunking}, fairness {fairness}\n", snapshot.leader)
}

/// Renders the number of nodes that are ready, and then the names of the others, with one line for each state.
pub fn summarize_states<'a>(nodes: impl Iterator<Item = (&'a NodeId, &'a str)>) -> String {
    let mut ids_by_state: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for (id, state) in nodes {
        ids_by_state.entry(state).or_default().push(id);
    }
    let total: usize = ids_by_state.values().map(Vec::len).sum();
    let ready = ids_by_state.remove("ready").unwrap_or_default();
    let mut text = format!("{} of {total} nodes ready\n", ready.len());
    for (state, mut ids) in ids_by_state {
        // N9 comes before N10.
        ids.sort_by_key(|id| id.as_str().len());
        text += &format!("  {} {state}: {}\n", ids.len(), abbreviate_to(&ids, NAMES_MAX));
    }
    text
}

fn activity(node: &NodeSnapshot) -> String {
    match &node.metrics {
        None if node.state == "dead" => "✗ dead".to_owned(),
        None => "✗ not responding".to_owned(),
        Some(metrics) if metrics.active > 0 => "→ processing".to_owned(),
        Some(_) if node.state == "ready" => "✓ ready".to_owned(),
        Some(_) => node.state.clone(),
    }
}

/// Returns whether teams matter. On a single node, they do only once a query has named one.
fn has_teams(snapshot: &ClusterSnapshot) -> bool {
    snapshot.nodes.len() > 1
        || snapshot.teams.iter().any(|team| team.team != NO_TEAM && team.admitted + team.rejected > 0)
}

/// Renders the queue, the share and the latency of each team.
pub fn render_teams(snapshot: &ClusterSnapshot) -> String {
    let header = ["team", ">running", ">queued", ">rejected", ">share %", ">due %", ">p50 ms", ">p99 ms"];
    let mut table = TextTable::new(&header);
    let number = |value: Option<f64>, scale: f64| value.map_or("-".to_owned(), |value| format!("{:.1}", value * scale));
    for team in snapshot.teams.iter().filter(|team| has_teams(snapshot) || team.team == NO_TEAM) {
        table.add_row(vec![
            team.team.clone(),
            team.running.to_string(),
            team.queued.to_string(),
            format_count(team.rejected),
            number(team.share_received, 100.0),
            number(team.share_due, 100.0),
            number(team.latency_p50_ms, 1.0),
            number(team.latency_p99_ms, 1.0),
        ]);
    }
    table.omit_cluster_columns(!has_teams(snapshot));
    table.render()
}

/// Renders the health of each table, and the newest queries.
pub fn render_tables_and_queries(snapshot: &ClusterSnapshot) -> String {
    let mut tables = TextTable::new(&["table", ">rows", ">partitions", ">missing", ">repairing"]);
    for table in snapshot.tables.iter().filter(|table| !table.is_supporting || table.missing > 0) {
        let counts = [table.rows, table.partitions, table.missing, table.repairing].map(format_count);
        tables.add_row([table.name.clone()].into_iter().chain(counts).collect());
    }
    let mut queries = TextTable::new(&["query", "state", "team", ">ms", "scanned on", "statement"]);
    for query in snapshot.queries.iter().take(QUERIES_MAX) {
        let statement = query.statement.chars().map(|c| if c.is_control() { ' ' } else { c });
        let scanners = Vec::from_iter(query.routes.iter().filter_map(|route| route.last()));
        queries.add_row(vec![
            query.id.clone(),
            query.state.to_string(),
            query.team.clone(),
            format!("{:.1}", query.elapsed_ms),
            match scanners.len() {
                ..=NODES_LISTED_MAX => abbreviate_to(&scanners, NODES_LISTED_MAX),
                count => plural(count, "node"),
            },
            statement.take(STATEMENT_COLUMNS).collect(),
        ]);
    }
    queries.omit_cluster_columns(!has_teams(snapshot));
    format!("{}\n{}", tables.render(), queries.render())
}

#[cfg(test)]
mod tests {
    use overlay_core::Role;

    use super::*;

    fn node(id: &str, address: &str, rows: u64, metrics: Option<NodeMetrics>) -> NodeSnapshot {
        NodeSnapshot {
            id: id.into(),
            role: Role::Worker,
            team: "pink".into(),
            address: address.to_owned(),
            state: "ready".to_owned(),
            liveness: String::new(),
            liveness_reason: String::new(),
            partitions: 3,
            rows,
            cores: 1,
            is_voter: true,
            paused: false,
            delay_ms: 0,
            metrics,
        }
    }

    fn snapshot(nodes: Vec<NodeSnapshot>) -> ClusterSnapshot {
        ClusterSnapshot {
            time_ms: 0,
            served_by: "C".into(),
            reported_by: "C".into(),
            leader: "C".into(),
            no_majority: None,
            faults: false,
            memory_bytes_max: 0,
            nodes,
            strategies: Default::default(),
            links: Default::default(),
            teams: Default::default(),
            tables: Default::default(),
            queries: Default::default(),
        }
    }

    #[test]
    fn names_only_the_unhealthy_of_a_hundred_nodes() {
        let nodes = (1..=100).map(|number| node(&format!("N{number}"), "", 0, Some(NodeMetrics::default())));
        let mut nodes = Vec::from_iter(nodes);
        nodes[8].state = "dead".to_owned();
        nodes[41].metrics = None;
        let text = render_nodes(&snapshot(nodes));
        assert!(text.starts_with("98 of 100 nodes ready\n  1 dead: N9\n  1 not responding: N42\nLeader C;"), "{text}");
        assert_eq!(text.lines().count(), 4);
    }

    #[test]
    fn shows_nodes_metrics_and_data() {
        let busy = NodeMetrics { active: 2, queued: 5, average_ms: 1.25, ..NodeMetrics::default() };
        let text = render_nodes(&snapshot(vec![
            node("C", "10.0.0.1:1", 100, Some(busy)),
            node("D", "10.0.0.1:2", 200, Some(NodeMetrics::default())),
            node("E", "10.0.0.2:1", 700, None),
        ]));
        let line = |id: &str| text.lines().find(|line| line.starts_with(&format!("{id}   "))).unwrap_or_default();
        assert!(line("C").ends_with("→ processing") && line("C").contains("1.2"), "{text}");
        assert!(line("D").ends_with("✓ ready"), "{text}");
        assert!(line("E").ends_with("✗ not responding"), "{text}");
        assert!(text.contains("replicas on 10.0.0.1: 6 partitions, 300 rows, 30 %"), "{text}");
        assert!(text.contains("replicas on 10.0.0.2: 3 partitions, 700 rows, 70 %"), "{text}");
    }
}

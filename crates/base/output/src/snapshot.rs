//! Renders a [`ClusterSnapshot`] for a terminal.

use std::collections::BTreeMap;

use overlay_core::api::snapshot::{ClusterSnapshot, LinkState, NodeMetrics, NodeSnapshot, Strategies};
use overlay_core::ids::join_ids;
use overlay_core::plural::plural;

use crate::NO_TEAM;
use crate::table::{TextTable, format_count};

/// Moves the cursor home and clears the screen.
pub const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The number of queries listed, and the maximum width of their statements.
const QUERIES_MAX: usize = 5;
const STATEMENT_COLUMNS: usize = 40;

/// Renders the nodes, the links that are not up, the strategies and the data on each host.
pub fn render_nodes(snapshot: &ClusterSnapshot) -> String {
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
    let Strategies { forwarding, chunking, fairness } = &snapshot.strategies;
    text += &format!("Leader {}; forwarding {forwarding}, chunking {chunking}, fairness {fairness}\n", snapshot.leader);
    let total_rows: u64 = hosts.values().map(|(_, rows)| rows).sum();
    for (host, (partitions, rows)) in hosts {
        let percent = 100.0 * rows as f64 / total_rows.max(1) as f64;
        let partitions = plural(partitions, "partition");
        let rows = plural(format_count(rows), "row");
        text += &format!("replicas on {host}: {partitions}, {rows}, {percent:.0} %\n");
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
        queries.add_row(vec![
            query.id.clone(),
            query.state.to_string(),
            query.team.clone(),
            format!("{:.1}", query.elapsed_ms),
            join_ids(query.routes.iter().filter_map(|route| route.last()), " "),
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
            paused: false,
            delay_ms: 0,
            metrics,
        }
    }

    #[test]
    fn shows_nodes_metrics_and_data() {
        let busy = NodeMetrics { active: 2, queued: 5, average_ms: 1.25, ..NodeMetrics::default() };
        let text = render_nodes(&ClusterSnapshot {
            time_ms: 0,
            served_by: "C".into(),
            reported_by: "C".into(),
            leader: "C".into(),
            no_majority: None,
            faults: false,
            memory_bytes_max: 0,
            nodes: vec![
                node("C", "10.0.0.1:1", 100, Some(busy)),
                node("D", "10.0.0.1:2", 200, Some(NodeMetrics::default())),
                node("E", "10.0.0.2:1", 700, None),
            ],
            strategies: Default::default(),
            links: Default::default(),
            teams: Default::default(),
            tables: Default::default(),
            queries: Default::default(),
        });
        let line = |id: &str| text.lines().find(|line| line.starts_with(&format!("{id}   "))).unwrap_or_default();
        assert!(line("C").ends_with("→ processing") && line("C").contains("1.2"), "{text}");
        assert!(line("D").ends_with("✓ ready"), "{text}");
        assert!(line("E").ends_with("✗ not responding"), "{text}");
        assert!(text.contains("replicas on 10.0.0.1: 6 partitions, 300 rows, 30 %"), "{text}");
        assert!(text.contains("replicas on 10.0.0.2: 3 partitions, 700 rows, 70 %"), "{text}");
    }
}

//! Progress display for a running load: a view of nodes and metrics on a terminal, or periodic lines otherwise. It
//! polls from its own thread, so that it does not delay the generator, and writes to stderr.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{IsTerminal, Write as _};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use overlay_bench::latency::Latencies;
use overlay_bench::live_stats::{LiveStats, LiveStatsSnapshot};
use overlay_client::Client;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::status::{MemberStatus, NodeStatus};
use overlay_core::plural::plural;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::services::LogRequest;

use crate::cli::output::table::{TextTable, format_count};

const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of log lines shown per node.
const LOG_LINES: u32 = 2;
/// The maximum width of a displayed log line.
const LOG_COLUMNS: usize = 110;

/// The data for one update of the display.
pub struct LiveSnapshot {
    pub elapsed: Duration,
    pub progress: LiveStatsSnapshot,
    /// The Leader's view, or `None` if it did not respond.
    pub status: Option<NodeStatus>,
    pub metrics: BTreeMap<String, Metrics>,
    /// The last lines of each node's log.
    pub logs: BTreeMap<String, Vec<String>>,
}

/// A live display that stops when dropped.
pub struct LiveDisplay {
    shutdown: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl LiveDisplay {
    /// Starts the display.
    pub fn start(leader: &str, key: ClusterKey, stats: Arc<LiveStats>, interval: Duration) -> LiveDisplay {
        let (shutdown, shutdown_receiver) = channel();
        let leader = leader.to_owned();
        let thread = std::thread::spawn(move || {
            // Without a runtime there is no display, but the load still runs.
            let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
            let (started, is_terminal) = (Instant::now(), std::io::stderr().is_terminal());
            while let Err(RecvTimeoutError::Timeout) = shutdown_receiver.recv_timeout(interval) {
                let text = if is_terminal {
                    let snapshot = runtime.block_on(take_snapshot(&leader, &key, &stats, started.elapsed()));
                    // Move the cursor home and clear the screen.
                    format!("\x1b[H\x1b[J{}", render(&snapshot))
                } else {
                    progress_line(started.elapsed(), &stats.snapshot())
                };
                let _ = std::io::stderr().write_all(text.as_bytes());
            }
        });
        LiveDisplay { shutdown: Some(shutdown), thread: Some(thread) }
    }
}

impl Drop for LiveDisplay {
    fn drop(&mut self) {
        self.shutdown = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn take_snapshot(leader: &str, key: &ClusterKey, stats: &LiveStats, elapsed: Duration) -> LiveSnapshot {
    let status = Client::new(leader).status(POLL_TIMEOUT).await.ok();
    let members = status.iter().flat_map(|status| &status.members);
    let requests = members.map(|member| async {
        let metrics = Client::new(&member.address).metrics(POLL_TIMEOUT).await.ok()?;
        Some((member.process_id.to_string(), metrics))
    });
    let metrics = join_all(requests).await.into_iter().flatten().collect();
    let requests = status.iter().flat_map(|status| &status.members).map(|member| async {
        let lines = last_lines(member, key).await;
        (!lines.is_empty()).then(|| (member.process_id.to_string(), lines))
    });
    let logs = join_all(requests).await.into_iter().flatten().collect();
    LiveSnapshot { elapsed, progress: stats.snapshot(), status, metrics, logs }
}

/// Fetches the last lines of a node's log. Returns no lines if the request fails.
async fn last_lines(member: &MemberStatus, key: &ClusterKey) -> Vec<String> {
    let client = Client::new(&member.address).with_key(key.clone());
    let request = LogRequest { node: member.process_id.clone(), lines: LOG_LINES, follow: false };
    let Ok(mut stream) = client.node().logs(request, POLL_TIMEOUT).await else { return Vec::new() };
    let mut lines = Vec::new();
    while let Ok(Some(Ok(batch))) = tokio::time::timeout(POLL_TIMEOUT, stream.next()).await {
        lines.extend(batch.iter().map(|line| sanitize(line)));
    }
    lines
}

/// Removes control characters from a line and truncates it.
fn sanitize(line: &str) -> String {
    line.chars().filter(|c| !c.is_control()).take(LOG_COLUMNS).collect()
}

/// Formats one progress line, for output that is not a terminal.
fn progress_line(elapsed: Duration, progress: &LiveStatsSnapshot) -> String {
    let latencies: Latencies = progress.latencies_ms.iter().copied().collect();
    format!(
        "{:.1} s: {}, {} ok, {} rejected, {} failed; p50 {:.1} ms, p99 {:.1} ms\n",
        elapsed.as_secs_f64(),
        plural(progress.total, "request"),
        progress.ok,
        progress.rejected,
        progress.failed,
        latencies.percentile(50.0),
        latencies.percentile(99.0)
    )
}

/// Renders the terminal view.
pub fn render(snapshot: &LiveSnapshot) -> String {
    let mut text = String::new();
    let members: &[MemberStatus] = snapshot.status.as_ref().map_or(&[], |status| &status.members);
    let header = ["id", "role", "team", "host", "online", ">active", ">queue", ">average ms", ">partitions", ""];
    let mut table = TextTable::new(&header);
    for member in members {
        let metrics = snapshot.metrics.get(member.process_id.as_str());
        let metric_cell = |format_metric: fn(&Metrics) -> String| metrics.map_or_else(|| "-".to_owned(), format_metric);
        let is_busy = metrics.is_some_and(|metrics| metrics.active_requests > 0 || metrics.scans_running > 0);
        let state = match (metrics, is_busy) {
            (None, _) => "✗ not responding".to_owned(),
            (Some(_), true) => "→ processing".to_owned(),
            (Some(_), false) if member.state == "ready" => "✓ ready".to_owned(),
            (Some(_), false) => member.state.clone(),
        };
        table.add_row(vec![
            member.process_id.to_string(),
            member.role.to_string(),
            member.team.to_string(),
            host(member).to_owned(),
            if metrics.is_some() { "yes" } else { "no" }.to_owned(),
            metric_cell(|metrics| metrics.active_requests.max(metrics.scans_running as u32).to_string()),
            metric_cell(|metrics| metrics.queue_size.to_string()),
            metric_cell(|metrics| format!("{:.1}", metrics.avg_processing_time_ms)),
            member.partitions.to_string(),
            state,
        ]);
    }
    text += &table.render();
    if members.is_empty() {
        text += "the Leader is not responding\n";
    }

    let progress = &snapshot.progress;
    let latencies: Latencies = progress.latencies_ms.iter().copied().collect();
    let seconds = snapshot.elapsed.as_secs_f64().max(1e-9);
    let success_percent = 100.0 * progress.ok as f64 / progress.total.max(1) as f64;
    // Writing to a string does not fail.
    let _ = writeln!(
        text,
        "\n{seconds:.0} s: {}, {} ok, {} failed, {} rejected, {success_percent:.1} % success",
        plural(format_count(progress.total), "request"),
        format_count(progress.ok),
        format_count(progress.failed),
        format_count(progress.rejected)
    );
    let _ = writeln!(
        text,
        "average {:.1} ms, p50 {:.1}, p95 {:.1}, p99 {:.1}, max {:.1}; {:.1} requests/s, {} records",
        latencies.average(),
        latencies.percentile(50.0),
        latencies.percentile(95.0),
        latencies.percentile(99.0),
        latencies.max(),
        progress.ok as f64 / seconds,
        format_count(progress.rows),
    );

    let mut hosts: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for member in members {
        let (partitions, rows) = hosts.entry(host(member)).or_default();
        *partitions += member.partitions;
        *rows += member.rows;
    }
    let total_rows: u64 = hosts.values().map(|(_, rows)| rows).sum();
    for (host, (partitions, rows)) in hosts {
        let percent = 100.0 * rows as f64 / total_rows.max(1) as f64;
        let (partitions, rows) = (plural(partitions, "partition"), plural(format_count(rows), "row"));
        let _ = writeln!(text, "data on {host}: {partitions}, {rows}, {percent:.0} %");
    }
    for (id, lines) in &snapshot.logs {
        for line in lines {
            let _ = writeln!(text, "{id}: {line}");
        }
    }
    text
}

/// Returns a member's address without the port.
fn host(member: &MemberStatus) -> &str {
    member.address.rsplit_once(':').map_or(member.address.as_str(), |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use overlay_core::{NodeId, Role};

    use super::*;

    fn member(id: &str, address: &str, rows: u64) -> MemberStatus {
        MemberStatus {
            process_id: NodeId::from(id),
            role: Role::Worker,
            team: "pink".into(),
            address: address.to_owned(),
            announced_address: String::new(),
            state: "ready".to_owned(),
            rows,
            partitions: 3,
            links: Vec::new(),
            neighbors: Vec::new(),
            liveness: String::new(),
            liveness_reason: String::new(),
            liveness_ms: 0,
            socket_links: Vec::new(),
            incarnation: 1,
            announcements: 1,
            cores: 1,
            disk_bytes_free: 0,
        }
    }

    #[test]
    fn view_shows_nodes_metrics_and_data() {
        let status = NodeStatus {
            process_id: NodeId::from("A"),
            role: Role::Leader,
            team: "pink".into(),
            state: "ready".to_owned(),
            waiting_for: String::new(),
            rows: 0,
            pid: 1,
            incarnation: 1,
            fingerprint: String::new(),
            version: String::new(),
            fingerprint_keys: BTreeMap::new(),
            unix_us: 0,
            data_source: String::new(),
            disk: String::new(),
            links: Vec::new(),
            leader: "A".into(),
            unannounced_nodes: Vec::new(),
            members: vec![
                member("C", "10.0.0.1:1", 100),
                member("D", "10.0.0.1:2", 200),
                member("E", "10.0.0.2:1", 700),
            ],
            partitions: Vec::new(),
            unassigned_days: Vec::new(),
        };
        let busy = Metrics { active_requests: 2, queue_size: 5, avg_processing_time_ms: 1.25, ..Metrics::default() };
        let snapshot = LiveSnapshot {
            elapsed: Duration::from_secs(10),
            progress: LiveStatsSnapshot {
                total: 40,
                ok: 30,
                rejected: 10,
                rows: 3000,
                latencies_ms: [5.0, 7.0].into(),
                ..LiveStatsSnapshot::default()
            },
            status: Some(status),
            metrics: [("C".to_owned(), busy), ("D".to_owned(), Metrics::default())].into(),
            logs: [("C".to_owned(), vec!["serving".to_owned()])].into(),
        };
        let text = render(&snapshot);
        let assert_contains = |expected: &str| assert!(text.contains(expected), "{expected:?} is not in\n{text}");
        let line = |id: &str| text.lines().find(|line| line.starts_with(&format!("{id}   "))).unwrap_or_default();
        assert!(line("C").ends_with("→ processing") && line("C").contains("1.2"), "{text}");
        assert!(line("D").ends_with("✓ ready"), "{text}");
        assert!(line("E").ends_with("✗ not responding"), "{text}");
        assert_contains("40 requests, 30 ok, 0 failed, 10 rejected, 75.0 % success");
        assert_contains("average 6.0 ms, p50 5.0, p95 7.0, p99 7.0, max 7.0; 3.0 requests/s, 3,000 records");
        assert_contains("data on 10.0.0.1: 6 partitions, 300 rows, 30 %");
        assert_contains("data on 10.0.0.2: 3 partitions, 700 rows, 70 %");
        assert_contains("C: serving");
        let unresponsive = LiveSnapshot { status: None, metrics: BTreeMap::new(), logs: BTreeMap::new(), ..snapshot };
        assert!(render(&unresponsive).contains("the Leader is not responding"));
    }

    #[test]
    fn strips_control_characters_from_logs() {
        assert_eq!(sanitize("\x1b[2Jtwo\x07"), "[2Jtwo");
        assert_eq!(sanitize(&"x".repeat(9000)).len(), LOG_COLUMNS);
    }
}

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
use overlay_core::api::snapshot::{ClusterSnapshot, NodeSnapshot};
use overlay_core::plural::plural;
use overlay_output::snapshot::{CLEAR_SCREEN, render_nodes, render_teams};
use overlay_output::table::format_count;
use overlay_transport::services::LogRequest;

const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of log lines shown per node.
const LOG_LINES: u32 = 2;
/// The maximum width of a displayed log line.
const LOG_COLUMNS: usize = 110;

/// The data for one update of the display.
pub struct LiveSnapshot {
    pub elapsed: Duration,
    pub progress: LiveStatsSnapshot,
    /// The Leader's view, or `None` if it did not respond.
    pub cluster: Option<ClusterSnapshot>,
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
    pub fn start(leader: Client, stats: Arc<LiveStats>, interval: Duration) -> LiveDisplay {
        let (shutdown, shutdown_receiver) = channel();
        let thread = std::thread::spawn(move || {
            // Without a runtime there is no display, but the load still runs.
            let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
            let started = Instant::now();
            let is_terminal = std::io::stderr().is_terminal();
            while let Err(RecvTimeoutError::Timeout) = shutdown_receiver.recv_timeout(interval) {
                let text = if is_terminal {
                    let snapshot = runtime.block_on(take_snapshot(&leader, &stats, started.elapsed()));
                    format!("{CLEAR_SCREEN}{}", render(&snapshot))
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

async fn take_snapshot(leader: &Client, stats: &LiveStats, elapsed: Duration) -> LiveSnapshot {
    let cluster = leader.for_node(leader.address()).snapshot(POLL_TIMEOUT).await.ok();
    let requests = cluster.iter().flat_map(|cluster| &cluster.nodes).map(|node| async {
        let lines = last_lines(node, leader).await;
        (!lines.is_empty()).then(|| (node.id.to_string(), lines))
    });
    let logs = join_all(requests).await.into_iter().flatten().collect();
    LiveSnapshot { elapsed, progress: stats.snapshot(), cluster, logs }
}

/// Fetches the last lines of a node's log. Returns no lines if the request fails.
async fn last_lines(node: &NodeSnapshot, leader: &Client) -> Vec<String> {
    let client = leader.for_node(&node.address);
    let request = LogRequest { node: node.id.clone(), lines: LOG_LINES, follow: false };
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
    let mut text = match &snapshot.cluster {
        Some(cluster) => format!("{}\n{}", render_nodes(cluster), render_teams(cluster)),
        None => "the Leader is not responding\n".to_owned(),
    };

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

    for (id, lines) in &snapshot.logs {
        for line in lines {
            let _ = writeln!(text, "{id}: {line}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn view_shows_progress_and_logs() {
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
            cluster: None,
            logs: [("C".to_owned(), vec!["serving".to_owned()])].into(),
        };
        let text = render(&snapshot);
        let assert_contains = |expected: &str| assert!(text.contains(expected), "{expected:?} is not in\n{text}");
        assert_contains("40 requests, 30 ok, 0 failed, 10 rejected, 75.0 % success");
        assert_contains("average 6.0 ms, p50 5.0, p95 7.0, p99 7.0, max 7.0; 3.0 requests/s, 3,000 records");
        assert_contains("C: serving");
        assert_contains("the Leader is not responding");
    }

    #[test]
    fn strips_control_characters_from_logs() {
        assert_eq!(sanitize("\x1b[2Jtwo\x07"), "[2Jtwo");
        assert_eq!(sanitize(&"x".repeat(9000)).len(), LOG_COLUMNS);
    }
}

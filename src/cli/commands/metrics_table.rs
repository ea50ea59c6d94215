//! Renders the metrics of several nodes as tables that fit into 80 columns, with one table per topic and one row per
//! node. `--format json` and `csv` provide the complete set of metrics.

use std::time::Duration;

use overlay_core::api::metrics::Metrics;
use overlay_core::plural::plural;
use overlay_output::table::{format_bytes, format_count};
use overlay_output::{Column, tabulate};

/// Placeholder for a metric that the node's platform does not provide.
const UNKNOWN: &str = "unknown";
/// Maximum line width, in columns.
const LINE_WIDTH_MAX: usize = 80;

/// Renders all tables.
pub(crate) fn render(snapshots: &[Metrics]) -> String {
    let mut sections =
        vec![render_nodes(snapshots), render_data(snapshots), render_load(snapshots), render_caches(snapshots)];
    if snapshots.iter().any(|metrics| metrics.host_cache_misses + metrics.host_cache_hits > 0) {
        sections.push(render_host_cache(snapshots));
    }
    sections.extend(snapshots.iter().filter(|metrics| metrics.is_leader).map(render_leader_summary));
    let round_trip_section = render_round_trips(snapshots);
    if !round_trip_section.is_empty() {
        sections.push(round_trip_section);
    }
    sections.join("\n")
}

/// Renders each node's role, state and resource usage.
fn render_nodes(snapshots: &[Metrics]) -> String {
    let columns: [Column<Metrics>; 6] = [
        ("id", |metrics| metrics.process_id.clone()),
        ("role", |metrics| metrics.role.clone()),
        ("state", |metrics| metrics.state.clone()),
        (">up", |metrics| format_duration(Duration::from_millis(metrics.uptime_ms))),
        (">cpu", |metrics| metrics.cpu_ms.map_or(UNKNOWN.into(), |ms| format_duration(Duration::from_millis(ms)))),
        (">memory", |metrics| metrics.memory_bytes.map_or(UNKNOWN.into(), format_bytes)),
    ];
    let mut table = tabulate(snapshots, &columns);
    table.omit_cluster_columns(snapshots.iter().all(|metrics| metrics.members == 1));
    table.render()
}

/// Renders each node's data and mean processing time.
fn render_data(snapshots: &[Metrics]) -> String {
    let columns: [Column<Metrics>; 5] = [
        ("id", |metrics| metrics.process_id.clone()),
        (">partitions", |metrics| metrics.partitions_held.to_string()),
        (">rows", |metrics| format_count(metrics.rows_held)),
        (">data", |metrics| format_bytes(metrics.data_bytes_held)),
        (">average ms", |metrics| format!("{:.1}", metrics.avg_processing_time_ms)),
    ];
    tabulate(snapshots, &columns).render()
}

/// Renders each node's current load and recent output rate. A "turn" in a metric's name is a CPU time slice.
fn render_load(snapshots: &[Metrics]) -> String {
    let columns: [Column<Metrics>; 8] = [
        ("id", |metrics| metrics.process_id.clone()),
        (">running", |metrics| running_queries(metrics).to_string()),
        (">queued", |metrics| metrics.queue_size.to_string()),
        (">scans", |metrics| metrics.scans_running.to_string()),
        (">busy cores", |metrics| metrics.cpu_slots_busy.to_string()),
        (">ready jobs", |metrics| metrics.cpu_jobs_waiting.to_string()),
        (">rows/s", |metrics| format_count(metrics.rows_per_s.round() as u64)),
        (">bytes/s", |metrics| format_bytes(metrics.bytes_per_s.round() as u64)),
    ];
    tabulate(snapshots, &columns).render()
}

/// Returns the number of running queries, without the scans.
pub(super) fn running_queries(metrics: &Metrics) -> u64 {
    u64::from(metrics.active_requests).saturating_sub(metrics.scans_running)
}

/// Renders the statistics of the SQL plan cache and of the Parquet footer cache. The latter is used for partitions that
/// do not fit in memory. Hits and misses are counted since startup.
fn render_caches(snapshots: &[Metrics]) -> String {
    let columns: [Column<Metrics>; 8] = [
        ("id", |metrics| metrics.process_id.clone()),
        (">plans", |metrics| format_count(metrics.plan_cache_entries)),
        (">hits", |metrics| format_count(metrics.plan_cache_hits)),
        (">misses", |metrics| format_count(metrics.plan_cache_misses)),
        (">footers", |metrics| format_count(metrics.footer_cache_entries)),
        (">memory", |metrics| format_bytes(metrics.footer_cache_bytes)),
        (">hits", |metrics| format_count(metrics.footer_cache_hits)),
        (">misses", |metrics| format_count(metrics.footer_cache_misses)),
    ];
    tabulate(snapshots, &columns).render()
}

/// Renders each node's hits and misses in the host cache.
fn render_host_cache(snapshots: &[Metrics]) -> String {
    let columns: [Column<Metrics>; 3] = [
        ("id", |metrics| metrics.process_id.clone()),
        (">host cache: hits", |metrics| format_count(metrics.host_cache_hits)),
        (">misses", |metrics| format_count(metrics.host_cache_misses)),
    ];
    tabulate(snapshots, &columns).render()
}

/// Renders the Leader's result storage, admission counts and active strategies.
fn render_leader_summary(metrics: &Metrics) -> String {
    let mode = if metrics.async_forwarding { "async" } else { "blocking" };
    // A query that was evicted from the queue is in both counters.
    let displaced: u64 = metrics.flows.iter().map(|flow| flow.displaced).sum();
    let admitted = metrics.queries_admitted.saturating_sub(displaced);
    format!(
        "{}: {} of {} in memory, {} of {} on disk\n{}: {} admitted, {} rejected, {:.1} ms on average\n{} \
             strategies: {} ({mode}), {}, {}\n",
        plural(metrics.results, "result"),
        format_bytes(metrics.result_bytes),
        format_bytes(metrics.result_bytes_max),
        format_bytes(metrics.result_disk_bytes),
        format_bytes(metrics.result_disk_bytes_max),
        plural(admitted + metrics.queries_refused, "query"),
        admitted,
        metrics.queries_refused,
        metrics.avg_processing_time_ms,
        metrics.process_id,
        metrics.forwarding_strategy,
        metrics.chunking_strategy,
        metrics.fairness_strategy
    )
}

/// Renders the round-trip time of each link as measured from each end, with as many per line as fit.
fn render_round_trips(snapshots: &[Metrics]) -> String {
    let entries = snapshots.iter().flat_map(|metrics| {
        let peers = metrics.peers.iter();
        peers.map(|peer| format!("{} → {} {:.1} ms", metrics.process_id, peer.peer, peer.round_trip_us as f64 / 1e3))
    });
    let entries: Vec<String> = entries.collect();
    let cell_width = entries.iter().map(|entry| entry.chars().count()).max().unwrap_or(0);
    let per_line = (LINE_WIDTH_MAX / (cell_width + 3)).max(1);
    let lines = entries.chunks(per_line).map(|line| {
        let cells = line.iter().map(|entry| format!("{entry}{}", " ".repeat(cell_width - entry.chars().count())));
        cells.collect::<Vec<_>>().join("   ").trim_end().to_owned() + "\n"
    });
    let lines: String = lines.collect();
    if lines.is_empty() { lines } else { format!("round trips\n{lines}") }
}

/// Formats a duration with at most two units: `850 ms`, `12.3 s`, `4m 05s`, `2h 07m`, `3d 04h`.
fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{} ms", duration.as_millis()),
        1..60 => format!("{:.1} s", duration.as_secs_f64()),
        60..3_600 => format!("{}m {:02}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h {:02}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d {:02}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::api::metrics::PeerMetrics;

    use super::*;

    fn sample_metrics(id: &str, role: &str) -> Metrics {
        let peer_ids = ["A", "B", "C", "D"].into_iter().filter(|peer| *peer != id);
        Metrics {
            process_id: id.into(),
            role: role.into(),
            is_leader: role == "leader",
            avg_processing_time_ms: 1234.5,
            state: "loading".into(),
            uptime_ms: 7_384_000,
            cpu_ms: Some(123_450),
            memory_bytes: Some(3 << 30),
            partitions_held: 366,
            rows_held: 123_456_789,
            data_bytes_held: 999 << 20,
            active_requests: 103,
            queue_size: 7,
            scans_running: 3,
            cpu_slots_busy: 16,
            cpu_jobs_waiting: 12_345,
            rows_per_s: 12_345_678.9,
            bytes_per_s: 1_234_567_890.0,
            result_bytes: 500 << 20,
            result_bytes_max: 512 << 20,
            result_disk_bytes: 3 << 30,
            result_disk_bytes_max: 4 << 30,
            queries_admitted: 123_456,
            plan_cache_entries: 128,
            plan_cache_hits: 12_345_678,
            plan_cache_misses: 1_234_567,
            footer_cache_entries: 1_024,
            footer_cache_bytes: 63 << 20,
            footer_cache_hits: 987_654_321,
            footer_cache_misses: 98_765_432,
            forwarding_strategy: "round_robin".into(),
            chunking_strategy: "query_based".into(),
            fairness_strategy: "fair_queue".into(),
            peers: peer_ids.map(|peer| PeerMetrics { peer: peer.into(), round_trip_us: 1_234 }).collect(),
            ..Metrics::default()
        }
    }

    #[test]
    fn large_values_fit_into_eighty_columns() {
        let mut snapshots =
            vec![sample_metrics("A", "leader"), sample_metrics("B", "team_leader"), sample_metrics("C", "worker")];
        snapshots[2].cpu_ms = None;
        snapshots[2].memory_bytes = None;
        let text = render(&snapshots);
        for line in text.lines() {
            assert!(line.chars().count() <= LINE_WIDTH_MAX, "{} columns: {line}\n{text}", line.chars().count());
        }
        for part in ["2h 03m", "2m 03s", "3.0 GiB", UNKNOWN, "123,456,789", "100", "12,345,679", "A → B 1.2 ms"] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
        // Compare complete rows, to catch a value under the wrong heading.
        let row = |heading: &str| -> Vec<String> {
            let line = text.lines().skip_while(|line| !line.contains(heading)).nth(1).unwrap_or_default();
            line.split_whitespace().map(str::to_owned).collect()
        };
        let nodes = "A leader loading 2h 03m 2m 03s 3.0 GiB";
        assert_eq!(row("role").join(" "), nodes, "{text}");
        assert_eq!(row("partitions").join(" "), "A 366 123,456,789 999.0 MiB 1234.5", "{text}");
        assert_eq!(row("running").join(" "), "A 100 7 3 16 12345 12,345,679 1.1 GiB", "{text}");
        assert_eq!(
            row("plans").join(" "),
            "A 128 12,345,678 1,234,567 1,024 63.0 MiB 987,654,321 98,765,432",
            "{text}"
        );
        assert_eq!(text.matches("results:").count(), 1, "only the Leader has results\n{text}");
    }

    #[test]
    fn durations_use_at_most_two_units() {
        for (ms, text) in [
            (0, "0 ms"),
            (999, "999 ms"),
            (1_000, "1.0 s"),
            (59_940, "59.9 s"),
            (60_000, "1m 00s"),
            (3_599_000, "59m 59s"),
            (3_600_000, "1h 00m"),
            (86_400_000, "1d 00h"),
            (273_600_000, "3d 04h"),
        ] {
            assert_eq!(format_duration(Duration::from_millis(ms)), text);
        }
    }
}

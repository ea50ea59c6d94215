//! Formats node metrics as Prometheus text (version 0.0.4) or as OpenMetrics 1.0.
//!
//! The text format is also accepted by node_exporter's textfile collector. Names follow the Prometheus conventions:
//! they end in a base unit (seconds, bytes), and counters end in `_total`. A node's id, role, team and state are not
//! numeric, so they are exposed as labels of `overlay_node_info`.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::histogram::{BOUNDS_MS, Histogram};
use super::metrics::{FlowMetrics, MetricKind, MetricRow, Metrics, OutcomeMetrics, PeerMetrics, TableMetrics, Unit};
use super::problem::ProblemKind;

/// An exposition format. The formats differ in how metric families are named and in the end-of-file marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScrapeFormat {
    Text,
    OpenMetrics,
}

impl ScrapeFormat {
    /// Selects the format from the value of an HTTP `Accept` header.
    pub fn from_accept_header(accept: &str) -> ScrapeFormat {
        match accept.contains("application/openmetrics-text") {
            true => ScrapeFormat::OpenMetrics,
            false => ScrapeFormat::Text,
        }
    }

    /// Returns the value for the HTTP `Content-Type` header.
    pub fn media_type(self) -> &'static str {
        match self {
            ScrapeFormat::Text => "text/plain; version=0.0.4; charset=utf-8",
            ScrapeFormat::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Returns the `HELP` and `TYPE` lines of the metric family whose samples are called `name`.
    fn family_header(self, name: &str, kind: &str, help: &str) -> String {
        // In OpenMetrics, the suffix belongs to the sample name but not to the family name.
        let (family, kind) = match (self, name.strip_suffix("_total"), name.strip_suffix("_info")) {
            (ScrapeFormat::OpenMetrics, Some(family), _) => (family, kind),
            (ScrapeFormat::OpenMetrics, _, Some(family)) => (family, "info"),
            _ => (name, kind),
        };
        format!("# HELP {family} {help}\n# TYPE {family} {kind}\n")
    }
}

/// Formats the metrics of `nodes`. Each metric family appears once, with the samples of all nodes.
pub fn format_metrics(nodes: &[Metrics], format: ScrapeFormat) -> String {
    let mut output = format.family_header(
        "overlay_node_info",
        "gauge",
        "The node's id, role, team and state, as labels. The value is always 1.",
    );
    for node in nodes {
        let id = escape_label(&node.process_id);
        let role = escape_label(&node.role);
        let team = escape_label(&node.team);
        let state = escape_label(&node.state);
        let _ =
            writeln!(output, "overlay_node_info{{node=\"{id}\",role=\"{role}\",team=\"{team}\",state=\"{state}\"}} 1");
    }
    let samples = nodes.iter().map(|node| (format!("node=\"{}\"", escape_label(&node.process_id)), node.numbers()));
    write_families(&mut output, format, "", Metrics::ROWS, &samples.collect::<Vec<_>>());
    let flows = labeled_samples(nodes, "team", |node| node.flows.iter().map(|row| (&row.flow, row.numbers())));
    write_families(&mut output, format, "team_queries_", FlowMetrics::ROWS, &flows);
    let peers = labeled_samples(nodes, "peer", |node| node.peers.iter().map(|row| (&row.peer, row.numbers())));
    write_families(&mut output, format, "link_", PeerMetrics::ROWS, &peers);
    let tables = labeled_samples(nodes, "table", |node| node.tables.iter().map(|row| (&row.table, row.numbers())));
    write_families(&mut output, format, "table_", TableMetrics::ROWS, &tables);
    let outcomes =
        labeled_samples(nodes, "outcome", |node| node.outcomes.iter().map(|row| (&row.outcome, row.numbers())));
    write_families(&mut output, format, "", OutcomeMetrics::ROWS, &outcomes);
    write_problems(&mut output, format, nodes);
    let help = "Time from the submission of a query until its result was computed.";
    write_histograms(&mut output, format, "overlay_query_duration_seconds", help, nodes, |node| &node.query_duration);
    let help = "Time from the submission of a query until it started.";
    write_histograms(&mut output, format, "overlay_query_wait_seconds", help, nodes, |node| &node.query_wait);
    if format == ScrapeFormat::OpenMetrics {
        output.push_str("# EOF\n");
    }
    output
}

/// Returns the labels and values of each node's `rows`, which `label` distinguishes.
fn labeled_samples<'a, Rows: Iterator<Item = (&'a String, Vec<Option<f64>>)>>(
    nodes: &'a [Metrics],
    label: &str,
    rows: impl Fn(&'a Metrics) -> Rows,
) -> Vec<(String, Vec<Option<f64>>)> {
    let mut samples = Vec::new();
    for node in nodes {
        let id = escape_label(&node.process_id);
        for (name, values) in rows(node) {
            samples.push((format!("node=\"{id}\",{label}=\"{}\"", escape_label(name)), values));
        }
    }
    samples
}

/// Appends the number of problems of each kind. An alert rule inherits the label `severity`.
fn write_problems(output: &mut String, format: ScrapeFormat, nodes: &[Metrics]) {
    output.push_str(&format.family_header("overlay_problems", "gauge", "Number of current problems, by kind."));
    for node in nodes {
        let id = escape_label(&node.process_id);
        let present = node.problems.iter().map(|problem| &problem.kind);
        for kind in BTreeSet::from_iter(ProblemKind::ALL.iter().chain(present.clone())) {
            let name = kind.name();
            let severity = if kind.health().passes() { "warning" } else { "critical" };
            let count = present.clone().filter(|other| *other == kind).count();
            let _ =
                writeln!(output, "overlay_problems{{node=\"{id}\",kind=\"{name}\",severity=\"{severity}\"}} {count}");
        }
    }
}

/// Appends a metric family with one histogram for each node.
fn write_histograms(
    output: &mut String,
    format: ScrapeFormat,
    name: &str,
    help: &str,
    nodes: &[Metrics],
    histogram: fn(&Metrics) -> &Histogram,
) {
    output.push_str(&format.family_header(name, "histogram", help));
    for node in nodes {
        let id = escape_label(&node.process_id);
        let Histogram { buckets, count, sum_us } = histogram(node);
        for (bound_ms, bucket) in BOUNDS_MS.into_iter().zip(buckets) {
            // `Debug` writes `1.0` and not `1`, which is the canonical form in OpenMetrics.
            let _ = writeln!(output, "{name}_bucket{{node=\"{id}\",le=\"{:?}\"}} {bucket}", bound_ms as f64 / 1e3);
        }
        let _ = writeln!(output, "{name}_bucket{{node=\"{id}\",le=\"+Inf\"}} {count}");
        let _ = writeln!(output, "{name}_count{{node=\"{id}\"}} {count}");
        let _ = writeln!(output, "{name}_sum{{node=\"{id}\"}} {}", *sum_us as f64 / 1e6);
    }
}

/// Appends every metric family that has at least one sample.
fn write_families(
    output: &mut String,
    format: ScrapeFormat,
    prefix: &str,
    rows: &[MetricRow],
    samples: &[(String, Vec<Option<f64>>)],
) {
    for (index, row) in rows.iter().enumerate() {
        let values =
            samples.iter().filter_map(|(labels, values)| Some((labels, values.get(index).copied().flatten()?)));
        let values: Vec<_> = values.collect();
        if values.is_empty() {
            continue;
        }
        let (name, divisor) = name_and_divisor(row);
        let kind = if row.kind == MetricKind::Counter { "counter" } else { "gauge" };
        output.push_str(&format.family_header(&format!("overlay_{prefix}{name}"), kind, row.help));
        for (labels, value) in values {
            let _ = writeln!(output, "overlay_{prefix}{name}{{{labels}}} {}", value / divisor);
        }
    }
}

/// Returns the Prometheus name of a metric and the divisor that converts its values to the base unit.
fn name_and_divisor(row: &MetricRow) -> (String, f64) {
    let (stem, unit, divisor) = match row.unit {
        Unit::One | Unit::Bytes => (row.name, "", 1.0),
        Unit::Millis => (row.name.trim_end_matches("_ms"), "_seconds", 1e3),
        Unit::Micros => (row.name.trim_end_matches("_us"), "_seconds", 1e6),
        Unit::PerSecond => (row.name.trim_end_matches("_per_s"), "_per_second", 1.0),
    };
    let counter_suffix = if row.kind == MetricKind::Counter { "_total" } else { "" };
    (format!("{stem}{unit}{counter_suffix}"), divisor)
}

/// Escapes backslashes, quotes and newlines in a label value.
fn escape_label(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::problem::Problem;

    #[test]
    fn each_family_appears_once_with_samples_of_all_nodes() {
        let flow = FlowMetrics { flow: "a\"b".into(), admitted: 7, wait_p50_us: Some(1_500), ..FlowMetrics::default() };
        let leader = Metrics { process_id: "A".into(), uptime_ms: 2_500, flows: vec![flow], ..Metrics::default() };
        let problems = vec![Problem::new(ProblemKind::Backup, "", "", "")];
        let worker = Metrics { process_id: "B".into(), cpu_ms: Some(750), problems, ..Metrics::default() };
        let open_metrics = format_metrics(std::slice::from_ref(&leader), ScrapeFormat::OpenMetrics);
        for line in ["# TYPE overlay_node info", "# TYPE overlay_team_queries_admitted counter"] {
            assert!(open_metrics.lines().any(|actual| actual == line), "{line} is not in\n{open_metrics}");
        }
        assert!(
            open_metrics.contains("\noverlay_team_queries_admitted_total{") && open_metrics.ends_with("\n# EOF\n"),
            "{open_metrics}"
        );
        let text = format_metrics(&[leader, worker], ScrapeFormat::Text);
        for line in [
            "# TYPE overlay_uptime_seconds gauge",
            "overlay_uptime_seconds{node=\"A\"} 2.5",
            "overlay_uptime_seconds{node=\"B\"} 0",
            "overlay_problems{node=\"A\",kind=\"device_budget\",severity=\"warning\"} 0",
            "overlay_problems{node=\"B\",kind=\"backup\",severity=\"critical\"} 1",
            "# TYPE overlay_cpu_seconds_total counter",
            "overlay_cpu_seconds_total{node=\"B\"} 0.75",
            "overlay_team_queries_admitted_total{node=\"A\",team=\"a\\\"b\"} 7",
            "overlay_team_queries_wait_p50_seconds{node=\"A\",team=\"a\\\"b\"} 0.0015",
        ] {
            assert!(text.lines().any(|actual| actual == line), "{line} is not in\n{text}");
        }
        let mut names: Vec<&str> = text.lines().filter(|line| line.starts_with("# TYPE")).collect();
        let family_count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), family_count, "duplicate metric family");
        // Absent values produce no sample, and neither node has a link.
        assert!(!text.contains("overlay_cpu_seconds_total{node=\"A\"}") && !text.contains("link"), "{text}");
    }
}

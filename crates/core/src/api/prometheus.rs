//! A node's figures as scrapers read them: in Prometheus' text format, version 0.0.4, which node_exporter's textfile
//! collector takes too, or as OpenMetrics 1.0.
//!
//! Names go by Prometheus' conventions: base units (seconds, bytes) at the end, `_total` for what only grows. Words are
//! no figures; who, what and where of a node stand as labels of `overlay_node_info`.

use std::fmt::Write as _;

use super::metrics::{FlowMetrics, MetricKind, MetricRow, Metrics, PeerMetrics, Unit};

/// The two forms, which differ in how families are named and where they end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScrapeFormat {
    Text,
    OpenMetrics,
}

impl ScrapeFormat {
    /// The one that a scraper asks for.
    pub fn accepted(accept: &str) -> ScrapeFormat {
        match accept.contains("application/openmetrics-text") {
            true => ScrapeFormat::OpenMetrics,
            false => ScrapeFormat::Text,
        }
    }

    pub fn media_type(self) -> &'static str {
        match self {
            ScrapeFormat::Text => "text/plain; version=0.0.4; charset=utf-8",
            ScrapeFormat::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// The head of a family, of which this is the name of its samples.
    fn head(self, name: &str, kind: &str, help: &str) -> String {
        // There the suffix is the samples' own.
        let (family, kind) = match (self, name.strip_suffix("_total"), name.strip_suffix("_info")) {
            (ScrapeFormat::OpenMetrics, Some(family), _) => (family, kind),
            (ScrapeFormat::OpenMetrics, _, Some(family)) => (family, "info"),
            _ => (name, kind),
        };
        format!("# HELP {family} {help}\n# TYPE {family} {kind}\n")
    }
}

/// The figures of some nodes, each family once.
pub fn exposition(nodes: &[Metrics], format: ScrapeFormat) -> String {
    let mut text = format.head("overlay_node_info", "gauge", "What a node is; always 1.");
    for node in nodes {
        let (id, role) = (escaped(&node.process_id), escaped(&node.role));
        let (team, state) = (escaped(&node.team), escaped(&node.state));
        let _ =
            writeln!(text, "overlay_node_info{{node=\"{id}\",role=\"{role}\",team=\"{team}\",state=\"{state}\"}} 1");
    }
    let samples = nodes.iter().map(|node| (format!("node=\"{}\"", escaped(&node.process_id)), node.numbers()));
    families(&mut text, format, "", Metrics::ROWS, &samples.collect::<Vec<_>>());
    let flows = nodes.iter().flat_map(|node| {
        let labels =
            |flow: &FlowMetrics| format!("node=\"{}\",team=\"{}\"", escaped(&node.process_id), escaped(&flow.flow));
        node.flows.iter().map(move |flow| (labels(flow), flow.numbers()))
    });
    families(&mut text, format, "team_queries_", FlowMetrics::ROWS, &flows.collect::<Vec<_>>());
    let peers = nodes.iter().flat_map(|node| {
        let labels =
            |peer: &PeerMetrics| format!("node=\"{}\",peer=\"{}\"", escaped(&node.process_id), escaped(&peer.peer));
        node.peers.iter().map(move |peer| (labels(peer), peer.numbers()))
    });
    families(&mut text, format, "link_", PeerMetrics::ROWS, &peers.collect::<Vec<_>>());
    if format == ScrapeFormat::OpenMetrics {
        text.push_str("# EOF\n");
    }
    text
}

/// Every family that has a sample, with all of them.
fn families(
    text: &mut String,
    format: ScrapeFormat,
    prefix: &str,
    rows: &[MetricRow],
    samples: &[(String, Vec<Option<f64>>)],
) {
    for (at, row) in rows.iter().enumerate() {
        let values = samples.iter().filter_map(|(labels, values)| Some((labels, values.get(at).copied().flatten()?)));
        let values: Vec<_> = values.collect();
        if values.is_empty() {
            continue;
        }
        let (name, divisor) = name_and_divisor(row);
        let kind = if row.kind == MetricKind::Counter { "counter" } else { "gauge" };
        text.push_str(&format.head(&format!("overlay_{prefix}{name}"), kind, row.help));
        for (labels, value) in values {
            let _ = writeln!(text, "overlay_{prefix}{name}{{{labels}}} {}", value / divisor);
        }
    }
}

/// The name without our unit and with Prometheus', and how many of ours are one of those.
fn name_and_divisor(row: &MetricRow) -> (String, f64) {
    let (stem, unit, divisor) = match row.unit {
        Unit::One | Unit::Bytes => (row.name, "", 1.0),
        Unit::Millis => (row.name.trim_end_matches("_ms"), "_seconds", 1e3),
        Unit::Micros => (row.name.trim_end_matches("_us"), "_seconds", 1e6),
        Unit::PerSecond => (row.name.trim_end_matches("_per_s"), "_per_second", 1.0),
    };
    let total = if row.kind == MetricKind::Counter { "_total" } else { "" };
    (format!("{stem}{unit}{total}"), divisor)
}

/// A label's value: backslash, quote and line end are written with a backslash.
fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_family_stands_once_with_the_samples_of_all_nodes() {
        let flow = FlowMetrics { flow: "a\"b".into(), admitted: 7, wait_p50_us: Some(1_500), ..FlowMetrics::default() };
        let leader = Metrics { process_id: "A".into(), uptime_ms: 2_500, flows: vec![flow], ..Metrics::default() };
        let worker = Metrics { process_id: "B".into(), cpu_ms: Some(750), ..Metrics::default() };
        let open = exposition(std::slice::from_ref(&leader), ScrapeFormat::OpenMetrics);
        for line in ["# TYPE overlay_node info", "# TYPE overlay_team_queries_admitted counter"] {
            assert!(open.lines().any(|found| found == line), "{line} is not in\n{open}");
        }
        assert!(open.contains("\noverlay_team_queries_admitted_total{") && open.ends_with("\n# EOF\n"), "{open}");
        let text = exposition(&[leader, worker], ScrapeFormat::Text);
        for line in [
            "# TYPE overlay_uptime_seconds gauge",
            "overlay_uptime_seconds{node=\"A\"} 2.5",
            "overlay_uptime_seconds{node=\"B\"} 0",
            "# TYPE overlay_cpu_seconds_total counter",
            "overlay_cpu_seconds_total{node=\"B\"} 0.75",
            "overlay_team_queries_admitted_total{node=\"A\",team=\"a\\\"b\"} 7",
            "overlay_team_queries_wait_p50_seconds{node=\"A\",team=\"a\\\"b\"} 0.0015",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
        let mut names: Vec<&str> = text.lines().filter(|line| line.starts_with("# TYPE")).collect();
        let all = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all, "a family stands twice");
        // What the system does not tell has no sample, and nobody has a link.
        assert!(!text.contains("overlay_cpu_seconds_total{node=\"A\"}") && !text.contains("link"), "{text}");
    }
}

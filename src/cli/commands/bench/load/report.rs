//! The final report: metrics for the whole run, for each team and for each query, as a table or as JSON.

use overlay_bench::breakdown::{Breakdown, FailureCount};
use overlay_bench::summary::RunSummary;
use overlay_output::table::{format_bytes, format_count};
use overlay_output::{Column, tabulate};
use serde::Serialize;
use serde_json::{Map, Value};

/// The results of a load run.
#[derive(Debug, Clone, Serialize)]
pub struct LoadReport {
    /// The metadata of the run, such as version, cores, command line and seed.
    #[serde(rename = "about")]
    pub metadata: Map<String, Value>,
    /// The load settings.
    pub settings: Map<String, Value>,
    /// The metrics that the nodes reported after the run, by node id.
    pub nodes: Map<String, Value>,
    /// The configuration file, or null if the Leader was specified by address. `settings` has the strategies in effect.
    pub config: Value,
    #[serde(rename = "figures")]
    pub statistics: Breakdown,
    /// The average number of cores that the generator used, or `None` if unavailable.
    pub generator_cores: Option<f64>,
    pub failures: Vec<FailureCount>,
}

impl LoadReport {
    /// Renders the report, with its table fitted to `width` if given.
    pub fn render(&self, width: Option<usize>) -> String {
        let mut text = String::new();
        for (name, value) in self.metadata.iter().chain(&self.settings) {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            text += &format!("{name}: {value}\n");
        }
        text.push('\n');
        text += &render_breakdown(&self.statistics, width);
        for FailureCount { status, message, count } in &self.failures {
            text += &format!("{count} {status}: {message}\n");
        }
        if let Some(cores) = self.generator_cores {
            text += &format!("the generator used {cores:.2} cores\n");
        }
        let send_delay_ms = self.statistics.all.send_delay_p99_ms;
        if send_delay_ms > 2.0 {
            text += &format!(
                "note: the generator sent requests late, p99 {send_delay_ms:.1} ms; the latencies include this delay\n"
            );
        }
        text
    }
}

fn render_breakdown(breakdown: &Breakdown, width: Option<usize>) -> String {
    let columns: [Column<(String, RunSummary)>; 15] = [
        ("", |(name, _)| name.clone()),
        (">total", |(_, run)| format_count(run.total)),
        (">ok", |(_, run)| format_count(run.ok)),
        (">rejected", |(_, run)| format_count(run.rejected)),
        (">failed", |(_, run)| format_count(run.total - run.ok - run.rejected)),
        (">success", |(_, run)| format!("{:.1} %", run.success_percent)),
        (">average", |(_, run)| format!("{:.1}", run.average_ms)),
        (">p50", |(_, run)| format!("{:.1}", run.p50_ms)),
        (">p95", |(_, run)| format!("{:.1}", run.p95_ms)),
        (">p99", |(_, run)| format!("{:.1}", run.p99_ms)),
        (">max ms", |(_, run)| format!("{:.1}", run.max_ms)),
        (">req/s", |(_, run)| format!("{:.1}", run.throughput)),
        (">records", |(_, run)| format_count(run.rows)),
        (">records/s", |(_, run)| format_count(run.rows_per_second as u64)),
        (">bytes", |(_, run)| format_bytes(run.bytes)),
    ];
    let mut rows = vec![("all".to_owned(), breakdown.all.clone())];
    // A breakdown with a single entry would repeat the total.
    for (label, groups) in [("team", &breakdown.teams), ("query", &breakdown.queries)] {
        for (name, summary) in groups.iter().filter(|_| groups.len() > 1) {
            rows.push((format!("{label} {name}"), summary.clone()));
        }
    }
    let mut text = tabulate(&rows, &columns).render_within(width);
    let total = &breakdown.all;
    let outcomes = [
        ("with allowed gaps", total.partial),
        ("with wrong row counts", total.wrong),
        ("past their deadline", total.expired),
        ("failed for other reasons", total.failed),
        ("not sent because too many requests were in flight", total.unissued),
        ("still in flight when the run ended", total.unfinished),
        ("retries after rejections", total.retries),
    ];
    for (description, count) in outcomes.into_iter().filter(|(_, count)| *count > 0) {
        text += &format!("{} {description}\n", format_count(count));
    }
    text
}

#[cfg(test)]
mod tests {
    use overlay_bench::record::{self, HEADER};

    use super::*;

    /// Builds the metrics of requests that each take 10 ms and return 10 rows, given their team, query and status.
    fn breakdown_of(requests: &[(&str, &str, &str)]) -> Breakdown {
        let line = |(team, kind, status): &(&str, &str, &str)| {
            format!("run,{team},{kind},0,0,5000,10000,9000,10,100,1,{status}")
        };
        let lines: Vec<String> = requests.iter().map(line).collect();
        Breakdown::from_records(
            &record::read(&format!("{HEADER}\n{}", lines.join("\n"))).expect("the records are valid"),
        )
    }

    #[test]
    fn report_includes_all_sections() {
        let report = LoadReport {
            metadata: Map::from_iter([("version".to_owned(), Value::from("1.2.3"))]),
            settings: Map::new(),
            nodes: Map::new(),
            config: Value::Null,
            statistics: breakdown_of(&[("green", "small", "ok"), ("pink", "small", "ok"), ("pink", "scan", "wrong")]),
            generator_cores: Some(0.25),
            failures: vec![FailureCount { status: "wrong", message: "received # rows".to_owned(), count: 1 }],
        };
        let text = report.render(None);
        for expected in [
            "version: 1.2.3",
            "team green",
            "query scan",
            "1 with wrong row counts",
            "0.25 cores",
            "1 wrong: received #",
        ] {
            assert!(text.contains(expected), "{expected:?} is not in\n{text}");
        }
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["figures"]["teams"]["pink"]["wrong"], 1);
        assert_eq!(json["failures"][0]["status"], "wrong");
    }

    #[test]
    fn omits_breakdown_with_single_entry() {
        let text = render_breakdown(&breakdown_of(&[("none", "q", "ok")]), None);
        assert!(!text.contains("team") && !text.contains("query") && text.starts_with(' '), "{text}");
    }
}

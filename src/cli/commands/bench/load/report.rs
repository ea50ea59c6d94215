//! What stands in the end: a table of figures for all, each team and each query, and the same as JSON.

use overlay_bench::breakdown::Breakdown;
use overlay_bench::figures::Figures;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::cli::output::table::{TextTable, bytes, grouped};

/// The figures of a load.
#[derive(Debug, Clone, Serialize)]
pub struct LoadReport {
    /// Versions, cores, command, seed.
    pub about: Map<String, Value>,
    /// What was asked for.
    pub settings: Map<String, Value>,
    /// The figures that the nodes told after the run, by id.
    pub nodes: Map<String, Value>,
    /// The configuration file; null where the Leader was given by its address.
    pub config: Value,
    pub figures: Breakdown,
    /// Cores that the generator used on average; `None` where the system does not tell.
    pub generator_cores: Option<f64>,
    /// What went wrong how often, in words.
    pub failures: Vec<(String, u64)>,
}

impl LoadReport {
    /// Renders the report, with its table fitted to `width` if given.
    pub fn render(&self, width: Option<usize>) -> String {
        let mut text = String::new();
        for (name, value) in self.about.iter().chain(&self.settings) {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            text += &format!("{name}: {value}\n");
        }
        text.push('\n');
        text += &render(&self.figures, width);
        for (what, count) in &self.failures {
            text += &format!("{count} {what}\n");
        }
        if let Some(cores) = self.generator_cores {
            text += &format!("the generator used {cores:.2} cores\n");
        }
        let late = self.figures.all.late_p99_ms;
        if late > 2.0 {
            text += &format!("note: the generator itself was late, p99 {late:.1} ms; these latencies hold that\n");
        }
        text
    }
}

fn render(figures: &Breakdown, width: Option<usize>) -> String {
    let mut table = TextTable::new(&[
        "",
        ">total",
        ">ok",
        ">refused",
        ">failed",
        ">success",
        ">average",
        ">p50",
        ">p95",
        ">p99",
        ">max ms",
        ">req/s",
        ">records",
        ">records/s",
        ">bytes",
    ]);
    let mut row = |name: &str, of: &Figures| {
        let ms = |number: f64| format!("{number:.1}");
        let failed = of.total - of.ok - of.refused;
        table.row(vec![
            name.to_owned(),
            grouped(of.total),
            grouped(of.ok),
            grouped(of.refused),
            grouped(failed),
            format!("{:.1} %", of.success_percent),
            ms(of.average_ms),
            ms(of.p50_ms),
            ms(of.p95_ms),
            ms(of.p99_ms),
            ms(of.max_ms),
            format!("{:.1}", of.throughput),
            grouped(of.records),
            grouped(of.records_per_second as u64),
            bytes(of.bytes),
        ]);
    };
    row("all", &figures.all);
    // One part alone is all there is.
    for (what, parts) in [("team", &figures.teams), ("query", &figures.queries)] {
        for (name, part) in parts.iter().filter(|_| parts.len() > 1) {
            row(&format!("{what} {name}"), part);
        }
    }
    let mut text = table.render_within(width);
    let of = &figures.all;
    let apart = [
        ("with gaps that were allowed", of.partial),
        ("with wrong row counts", of.wrong),
        ("past their deadline", of.expired),
        ("failed otherwise", of.failed),
        ("due but never sent, as too many were under way", of.unissued),
        ("without an answer when the run ended", of.open),
        ("retries after refusals", of.retries),
    ];
    for (what, count) in apart.into_iter().filter(|(_, count)| *count > 0) {
        text += &format!("{} {what}\n", grouped(count));
    }
    text
}

#[cfg(test)]
mod tests {
    use overlay_bench::record::{self, HEADER};

    use super::*;

    /// The figures of requests that take 10 ms and give 10 rows each, by team, query and status.
    fn figures(requests: &[(&str, &str, &str)]) -> Breakdown {
        let line =
            |(team, kind, status): &(&str, &str, &str)| format!("run,{team},{kind},0,0,10000,9000,10,100,1,{status}");
        let lines: Vec<String> = requests.iter().map(line).collect();
        Breakdown::of(&record::read(&format!("{HEADER}\n{}", lines.join("\n"))).expect("a file of records"))
    }

    #[test]
    fn a_report_tells_all_there_is() {
        let report = LoadReport {
            about: Map::from_iter([("version".to_owned(), Value::from("1.2.3"))]),
            settings: Map::new(),
            nodes: Map::new(),
            config: Value::Null,
            figures: figures(&[("green", "small", "ok"), ("pink", "small", "ok"), ("pink", "scan", "wrong")]),
            generator_cores: Some(0.25),
            failures: vec![("wrong: # rows came".to_owned(), 1)],
        };
        let text = report.render(None);
        for words in
            ["version: 1.2.3", "team green", "query scan", "1 with wrong row counts", "0.25 cores", "1 wrong: #"]
        {
            assert!(text.contains(words), "{words:?} is not in\n{text}");
        }
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["figures"]["teams"]["pink"]["wrong"], 1);
    }

    #[test]
    fn one_part_is_not_repeated() {
        let text = render(&figures(&[("none", "q", "ok")]), None);
        assert!(!text.contains("team") && !text.contains("query") && text.starts_with(' '), "{text}");
    }
}

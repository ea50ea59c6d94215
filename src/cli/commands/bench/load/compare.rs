//! `overlay bench compare A.json B.json`: prints the metrics of two reports side by side, with the change from
//! the first to the second. It does not judge whether a change is an improvement.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use overlay_output::table::TextTable;
use serde_json::Value;

use crate::cli::error::{CliError, Exit};

/// The report sections that describe a run instead of measuring it.
const METADATA_SECTIONS: [&str; 5] = ["about", "settings", "nodes", "config", "failures"];
/// The maximum size of a report, far above that of a run with many teams and queries.
const REPORT_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Args)]
pub struct CompareArgs {
    /// Baseline report, from `overlay bench` or `benches/fairness.py --json`
    pub before: PathBuf,
    /// Report of the same kind to compare with the baseline
    pub after: PathBuf,
}

/// Prints the comparison.
pub fn run(arguments: &CompareArgs) -> Result<Exit, CliError> {
    let [before, after] = [read_report(&arguments.before)?, read_report(&arguments.after)?];
    let text = render(&before, &after);
    if text.is_empty() {
        let [a, b] = [&arguments.before, &arguments.after].map(|path| path.display().to_string());
        return Err(CliError::new(
            Exit::USAGE,
            format!("{a} and {b} have no metrics in common; compare reports of the same benchmark"),
        ));
    }
    print!("{text}");
    for difference in differences(&before, &after) {
        eprintln!("note: the runs differ in {difference}");
    }
    Ok(Exit::OK)
}

fn read_report(path: &Path) -> Result<Value, CliError> {
    let read_error = |error: &dyn std::error::Error| {
        CliError::with_cause(Exit::USAGE, format!("cannot read {} as a benchmark report", path.display()), error)
            .hint("reports are written by `overlay bench --output-dir` and `benches/fairness.py --json`")
    };
    let length = std::fs::metadata(path).map_err(|error| read_error(&error))?.len();
    if length > REPORT_BYTES_MAX {
        let message = format!("{} is too large to be a benchmark report: {length} bytes", path.display());
        return Err(CliError::new(Exit::USAGE, message));
    }
    let bytes = std::fs::read(path).map_err(|error| read_error(&error))?;
    serde_json::from_slice(&bytes).map_err(|error| read_error(&error))
}

fn render(before: &Value, after: &Value) -> String {
    let mut table = TextTable::new(&["", ">before", ">after", ">change"]);
    for kind in ["forwarding", "chunking", "fairness", "encoding"] {
        if let (Some(old), Some(new)) = (before["settings"][kind].as_str(), after["settings"][kind].as_str()) {
            let change = if old == new { "=" } else { "differs" };
            table.add_row([kind, old, new, change].map(str::to_owned).into());
        }
    }
    let before = flatten_metrics(before);
    let after = flatten_metrics(after);
    let mut rows = 0;
    for (name, old) in &before {
        let Some(new) = after.get(name) else { continue };
        table.add_row(vec![name.clone(), format_number(*old), format_number(*new), format_change(*old, *new)]);
        rows += 1;
    }
    if rows == 0 { String::new() } else { table.render() }
}

/// Returns the differing settings, which may make the runs incomparable or explain their results.
fn differences(before: &Value, after: &Value) -> Vec<String> {
    let mut differences = Vec::new();
    for section in ["about", "settings"] {
        let (Some(before), Some(after)) = (before[section].as_object(), after[section].as_object()) else { continue };
        for (name, old) in before {
            let is_setting = !["command", "seconds", "at"].contains(&name.as_str());
            if let Some(new) = after.get(name).filter(|new| *new != old && is_setting) {
                differences.push(format!("{name}: {old} and {new}"));
            }
        }
    }
    differences
}

/// Returns every metric in a report, keyed by its path.
fn flatten_metrics(report: &Value) -> BTreeMap<String, f64> {
    let mut metrics = BTreeMap::new();
    let sections = report.as_object().into_iter().flatten();
    let sections = sections.filter(|(name, _)| !METADATA_SECTIONS.contains(&name.as_str()));
    let mut pending: Vec<(String, &Value)> = sections.map(|(name, value)| (name.clone(), value)).collect();
    while let Some((path, value)) = pending.pop() {
        match value {
            Value::Number(number) => {
                metrics.extend(number.as_f64().map(|number| (path, number)));
            }
            Value::Object(fields) => {
                pending.extend(fields.iter().map(|(name, value)| (format!("{path}.{name}"), value)));
            }
            _ => {}
        }
    }
    metrics
}

fn format_number(number: f64) -> String {
    if number.fract() == 0.0 { format!("{number:.0}") } else { format!("{number:.3}") }
}

fn format_change(old: f64, new: f64) -> String {
    if old == new {
        "=".to_owned()
    } else if old == 0.0 {
        "from 0".to_owned()
    } else {
        format!("{:+.1} %", 100.0 * (new - old) / old.abs())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_the_strategies_first() {
        let report = |name| json!({ "settings": { "forwarding": name }, "figures": { "ok": 7 } });
        let text = render(&report("round_robin"), &report("capacity"));
        let first_row: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(first_row, ["forwarding", "round_robin", "capacity", "differs"]);
    }

    #[test]
    fn compares_metrics_by_path() {
        let before = json!({ "about": { "cores": 2 }, "figures": { "all": { "p99_ms": 10.0, "failed": 0, "ok": 7 } } });
        let after =
            json!({ "about": { "cores": 4 }, "figures": { "all": { "p99_ms": 7.5, "failed": 3, "ok": 7, "new": 1 } } });
        let text = render(&before, &after);
        let lines: Vec<String> =
            text.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(
            lines,
            ["figures.all.failed 0 3 from 0", "figures.all.ok 7 7 =", "figures.all.p99_ms 10 7.500 -25.0 %"]
        );
        assert_eq!(differences(&before, &after), ["cores: 2 and 4"]);
        assert_eq!(render(&before, &json!({ "rows": [] })), "");
    }
}

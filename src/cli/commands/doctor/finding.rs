//! The findings of `overlay doctor`, and their rendering as text or JSON.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::IsTerminal;

use overlay_core::plural::plural;
use serde::Serialize;

use crate::cli::error::{CliError, Exit};
use crate::cli::json::to_json;

/// In the text report of a large cluster, the number of findings in a section, and of those with the same hint.
const FINDINGS_MAX: usize = 10;
const SIMILAR_FINDINGS_MAX: usize = 5;
/// In that report, the length of a finding without a hint. Some list every node or link.
const OK_CHARS_MAX: usize = 150;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Ok,
    /// The cluster works, but in a degraded state that may be intentional.
    Warning,
    /// Something will not work until this is fixed.
    Problem,
}

/// The outcome of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub level: Severity,
    /// A one-line description, including the observed values.
    pub text: String,
    /// The remedy. Present unless the level is [`Severity::Ok`].
    pub hint: Option<String>,
}

impl Finding {
    pub fn ok(text: impl Into<String>) -> Finding {
        Finding { level: Severity::Ok, text: text.into(), hint: None }
    }

    pub fn warning(text: impl Into<String>, hint: impl Into<String>) -> Finding {
        Finding { level: Severity::Warning, text: text.into(), hint: Some(hint.into()) }
    }

    pub fn problem(text: impl Into<String>, hint: impl Into<String>) -> Finding {
        Finding { level: Severity::Problem, text: text.into(), hint: Some(hint.into()) }
    }

    /// Prepends `prefix` to the description.
    pub fn with_prefix(self, prefix: &str) -> Finding {
        Finding { text: format!("{prefix}{}", self.text), ..self }
    }
}

/// Findings about one subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReportSection {
    pub name: &'static str,
    pub findings: Vec<Finding>,
}

/// All findings, grouped into sections.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct DoctorReport {
    /// The first lines of the text report of a large cluster. If present, that report omits repetitive findings.
    pub summary: Option<String>,
    pub sections: Vec<ReportSection>,
}

impl DoctorReport {
    /// Adds a section, unless it has no findings.
    pub fn add(&mut self, name: &'static str, findings: Vec<Finding>) {
        if !findings.is_empty() {
            self.sections.push(ReportSection { name, findings });
        }
    }

    fn count(&self, level: Severity) -> usize {
        self.sections.iter().flat_map(|section| &section.findings).filter(|finding| finding.level == level).count()
    }

    /// Returns the exit code: failure if any finding is a problem.
    pub fn exit_code(&self) -> Exit {
        if self.count(Severity::Problem) == 0 { Exit::OK } else { Exit::FAILED }
    }

    /// Prints the report as text. Uses color on a terminal unless `NO_COLOR` is set.
    pub fn print(&self) {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        print!("{}", self.render(std::io::stdout().is_terminal() && !no_color));
    }

    fn render(&self, color: bool) -> String {
        let paint = |style: &str, text: &str| match color {
            true => format!("\x1b[{style}m{text}\x1b[0m"),
            false => text.to_owned(),
        };
        let is_large = self.summary.is_some();
        let mut text = self.summary.as_ref().map(|summary| format!("{summary}\n")).unwrap_or_default();
        for section in &self.sections {
            let _ = writeln!(text, "{}", paint("1", section.name));
            let findings = if is_large { condense(&section.findings) } else { section.findings.clone() };
            for finding in &findings {
                let (style, label) = match finding.level {
                    Severity::Ok => ("32", "ok     "),
                    Severity::Warning => ("33", "warning"),
                    Severity::Problem => ("1;31", "problem"),
                };
                let _ = writeln!(text, "  {}  {}", paint(style, label), finding.text);
                if let Some(hint) = &finding.hint {
                    let _ = writeln!(text, "           {}", paint("2", &format!("hint: {hint}")));
                }
            }
            let omitted = section.findings.len() - findings.len();
            if omitted > 0 {
                let _ = writeln!(text, "           and {omitted} more; --json lists them");
            }
            text.push('\n');
        }
        let ok = self.count(Severity::Ok);
        let warnings = self.count(Severity::Warning);
        let problems = self.count(Severity::Problem);
        let _ = writeln!(text, "{ok} ok, {}, {}", plural(warnings, "warning"), plural(problems, "problem"));
        text
    }

    /// Serializes the report as JSON.
    pub fn to_json(&self) -> Result<String, CliError> {
        to_json(&serde_json::json!({
            "ok": self.count(Severity::Ok),
            "warnings": self.count(Severity::Warning),
            "problems": self.count(Severity::Problem),
            "sections": self.sections,
        }))
    }
}

/// Selects the most severe findings. Of a series with the same hint, only the last one keeps it.
fn condense(findings: &[Finding]) -> Vec<Finding> {
    let mut sorted = findings.to_vec();
    sorted.sort_by_key(|finding| Reverse(finding.level));
    let mut counts_by_hint = BTreeMap::new();
    let mut selected: Vec<Finding> = Vec::new();
    for mut finding in sorted {
        let count = counts_by_hint.entry(finding.hint.clone()).or_insert(0);
        *count += 1;
        if *count > SIMILAR_FINDINGS_MAX || selected.len() == FINDINGS_MAX {
            continue;
        }
        if finding.level == Severity::Ok && finding.text.chars().count() > OK_CHARS_MAX {
            finding.text = finding.text.chars().take(OK_CHARS_MAX).chain(['…']).collect();
        }
        if let Some(previous) = selected.last_mut().filter(|previous| previous.hint == finding.hint) {
            previous.hint = None;
        }
        selected.push(finding);
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_report_of_a_hundred_nodes_is_short_and_json_is_complete() {
        let finding = |number: usize| match number {
            100 => Finding::problem("N100 has a different configuration", "copy the file"),
            90.. => Finding::warning(format!("N{number} is dead"), "restart it"),
            _ => Finding::ok(format!("N{number} is ready")),
        };
        let mut report = DoctorReport { summary: Some("90 of 100 nodes ready\n".to_owned()), sections: Vec::new() };
        report.add("nodes", (1..=100).map(finding).collect());
        let expected = "\
90 of 100 nodes ready

nodes
  problem  N100 has a different configuration
           hint: copy the file
  warning  N90 is dead
  warning  N91 is dead
  warning  N92 is dead
  warning  N93 is dead
  warning  N94 is dead
           hint: restart it
  ok       N1 is ready
  ok       N2 is ready
  ok       N3 is ready
  ok       N4 is ready
           and 90 more; --json lists them

89 ok, 10 warnings, 1 problem
";
        assert_eq!(report.render(false), expected);
        assert!(report.to_json().unwrap().contains("N99 is dead"));
    }

    #[test]
    fn aligns_findings_and_fails_only_on_problems() {
        let mut report = DoctorReport::default();
        report.add("nothing", vec![]);
        report.add("ports", vec![Finding::ok("A is free"), Finding::warning("B is odd", "look at B")]);
        assert_eq!(report.exit_code(), Exit::OK);
        report.add("disk", vec![Finding::problem("it is full", "make room")]);
        assert_eq!(report.exit_code(), Exit::FAILED);
        let expected = "ports\n  ok       A is free\n  warning  B is odd\n           hint: look at B\n\n\
                        disk\n  problem  it is full\n           hint: make room\n\n1 ok, 1 warning, 1 problem\n";
        assert_eq!(report.render(false), expected);
        assert!(report.render(true).contains("\x1b[1;31mproblem\x1b[0m  it is full"));
        let json: serde_json::Value = serde_json::from_str(&report.to_json().unwrap()).unwrap();
        assert_eq!((&json["problems"], &json["sections"][1]["findings"][0]["level"]), (&1.into(), &"problem".into()));
    }
}

//! The structure that all reports share: a table of verdicts, the pictures of each pollutant, and the method.

use maud::{Html, html};
use overlay_core::plural::plural;
use overlay_output::html::page::document;

use super::labels::{list, minute, percentage};

/// The default heading.
pub const TITLE: &str = "Air quality report";

/// The least and the greatest multiple of the limit at which the bars end.
const BAR_SCALE_MIN: f64 = 1.25;
const BAR_SCALE_MAX: f64 = 20.0;

/// The content of a monthly or yearly report, formatted for the page and the terminal.
pub struct Outline {
    /// Advice for the operator. It may name commands, so the page omits it.
    pub hints: Vec<String>,
    /// The caveats that the page shows first, besides those that the two fields below cause.
    pub notices: Vec<String>,
    /// Whether the report may lack the latest writes.
    pub is_stale: bool,
    /// Whether it may show sites that have not been accepted.
    pub is_internal: bool,
    /// Such as "June 2024".
    pub(super) period: String,
    /// The number of sites that enter a figure.
    pub(super) site_count: usize,
    /// From the worst.
    pub(super) entries: Vec<Entry>,
    pub(super) method: Html,
    /// The time of the report, in RFC 3339.
    pub(super) created_utc: String,
}

/// One pollutant: its row in the table, and its section.
pub(super) struct Entry {
    pub parameter: String,
    pub figure: Figure,
    pub tone: Tone,
    pub verdict: Remark,
    pub trend: Remark,
    pub section: Html,
}

/// The value that stands for a pollutant.
#[derive(Default)]
pub(super) struct Figure {
    /// With its unit; empty if there is none.
    pub value: String,
    /// The statistic and the place.
    pub basis: String,
    /// The limit in the same unit, and its name.
    pub limit: Option<(String, String)>,
    /// The value divided by the limit.
    pub ratio: Option<f64>,
    /// In percent.
    pub completeness: f64,
}

/// A few words, and their qualification, which may be empty.
pub(super) struct Remark(pub String, pub String);

/// The colour of a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tone {
    Above,
    Doubtful,
    Unknown,
    Within,
}

impl Outline {
    /// Names the pollutants, the period and the number of sites.
    pub fn subject(&self) -> String {
        let parameters = Vec::from_iter(self.entries.iter().map(|entry| entry.parameter.as_str()));
        let place =
            if self.site_count > 0 { format!(" at {}", plural(self.site_count, "site")) } else { String::new() };
        format!("{} in {}{place}", list(&parameters), self.period)
    }

    /// Returns all caveats.
    pub fn caveats(&self) -> Vec<&str> {
        let mut caveats = Vec::new();
        if self.is_internal {
            caveats.push("This report is not meant for the public: it includes unpublished sites.");
        }
        caveats.extend(self.notices.iter().map(String::as_str));
        if self.is_stale {
            caveats.push("The latest readings may be missing.");
        }
        caveats
    }

    /// Returns the table of verdicts as lines of plain text.
    pub fn summary(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for Entry { parameter, figure, verdict, trend, .. } in &self.entries {
            lines.push(format!("{parameter}: {}", verdict.text()));
            if !figure.value.is_empty() {
                let Figure { value, basis, .. } = figure;
                let limit = figure.limit.as_ref().map(|(limit, name)| format!(" against {limit} ({name})"));
                let share = percentage(figure.completeness);
                lines.push(format!("  {value}{}: {basis}, from {share} of the data", limit.unwrap_or_default()));
            }
            lines.push(format!("  Trend: {}", trend.text()));
        }
        lines
    }

    /// Returns the page. [`document`] describes `console`.
    pub fn render(&self, title: &str, console: &[(&str, &[u8])]) -> String {
        let ratios = self.entries.iter().filter_map(|entry| entry.figure.ratio);
        let scale = ratios.fold(BAR_SCALE_MIN, f64::max).min(BAR_SCALE_MAX);
        let content = html! {
            @for caveat in self.caveats() {
                p class="notice" { (caveat) }
            }
            table id="summary" {
                caption { "Verdicts, from the worst" }
                thead {
                    tr {
                        @for heading in ["Pollutant", "Value", "Against the limit", "Data", "Verdict", "Trend"] {
                            th scope="col" { (heading) }
                        }
                    }
                }
                tbody {
                    @for entry in &self.entries {
                        (entry.row(scale))
                    }
                }
            }
            @for entry in &self.entries {
                h2 { (entry.parameter) }
                (entry.section)
            }
            h2 { "Method" }
            (self.method)
            p class="note" {
                "Values from sensors are indicative, and this report has no regulatory status. Written by Overlay "
                (env!("CARGO_PKG_VERSION")) " on " (minute(&self.created_utc)) " UTC."
            }
        };
        document(title, &self.subject(), &content, console)
    }
}

impl Entry {
    /// Returns the row of the table. The bars of all rows end at `scale` times their limit.
    fn row(&self, scale: f64) -> Html {
        let Figure { value, basis, limit, ratio, completeness } = &self.figure;
        let class = match self.tone {
            Tone::Above => "above",
            Tone::Doubtful => "doubtful",
            Tone::Unknown => "unknown",
            Tone::Within => "within",
        };
        html! {
            tr class=(class) {
                th scope="row" { (self.parameter) }
                td { strong { @if value.is_empty() { "–" } @else { (value) } } small { (basis) } }
                td {
                    @if let Some(ratio) = ratio {
                        @let width = 100.0 * (ratio / scale).clamp(0.0, 1.0);
                        div class="bar" style=(format!("--value: {width:.1}%; --limit: {:.1}%", 100.0 / scale)) {}
                    }
                    @if let Some((limit, name)) = limit {
                        small { (format!("limit {limit} ({name})")) }
                    }
                }
                td { (percentage(*completeness)) }
                td class="verdict" { (self.verdict.cell()) }
                td { (self.trend.cell()) }
            }
        }
    }
}

impl Remark {
    pub fn new(text: &str, qualification: &str) -> Remark {
        Remark(text.to_owned(), qualification.to_owned())
    }

    fn text(&self) -> String {
        let Remark(text, qualification) = self;
        if qualification.is_empty() { text.clone() } else { format!("{text} ({qualification})") }
    }

    fn cell(&self) -> Html {
        html! { span { (self.0) } small { (self.1) } }
    }
}

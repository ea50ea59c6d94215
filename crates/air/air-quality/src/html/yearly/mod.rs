//! The page of a year.

mod answers;

use maud::{Html, html};
use overlay_core::plural::plural;
use overlay_output::html::page::{document, table};

pub use self::answers::{Answer, answers};
use self::answers::{list, number, quantity, site_amount, trend_subject};
use super::labels::{INTERNAL_NOTICE, STALE_NOTICE, minute, unit_label};
use super::{trend, wind};
use crate::operations::report::year::{Comparison, Outcome, Pollutant, SiteValue, YearReport};

/// Returns the caveats of a report. `is_stale` says that it may lack the latest writes.
pub fn notices(report: &YearReport, is_stale: bool) -> Vec<&'static str> {
    let mut notices = Vec::new();
    if report.is_internal {
        notices.push(INTERNAL_NOTICE);
    }
    if !report.is_over {
        notices.push("This year is not over, so all figures are provisional.");
    }
    if is_stale {
        notices.push(STALE_NOTICE);
    }
    notices
}

/// Names the pollutants, the year and the number of sites.
pub fn subject(report: &YearReport) -> String {
    let parameters = Vec::from_iter(report.pollutants.iter().map(|pollutant| pollutant.parameter.as_str()));
    format!("{} in {} at {}", list(&parameters), report.year, plural(report.site_count, "site"))
}

/// Returns the sentences that state the rules and the standing of the report.
pub fn basis(report: &YearReport) -> [String; 2] {
    let mut rules = format!("Rules and limits: {}.", report.jurisdiction.label());
    if report.has_default_rules {
        rules +=
            &format!(" These are the default; `overlay network {} --jurisdiction NAME` chooses others.", report.table);
    }
    let standing = "Values from sensors are indicative. This report has no regulatory status.";
    [rules, standing.to_owned()]
}

/// Returns the page. `notices` are shown above everything else. [`document`] describes `console`.
pub fn render(report: &YearReport, title: &str, notices: &[&str], console: &[(&str, &[u8])]) -> String {
    let content = html! {
        @for notice in notices {
            p class="notice" { (notice) }
        }
        @for answer in answers(report) {
            h2 { (answer.question) }
            p class="answer" { (prose(&answer.summary)) }
            @if !answer.details.is_empty() {
                ul {
                    @for sentence in &answer.details {
                        li { (prose(sentence)) }
                    }
                }
            }
        }
        p class="notice" { (prose(&basis(report).join(" "))) }
        @for pollutant in &report.pollutants {
            (section(pollutant))
        }
        h2 { "Method" }
        p {
            "The figures use checked and calibrated values, in the standard time of each site. A site with several "
            "instruments is above a limit if any of them is. No day is discounted for wildfires or other natural events."
        }
        p {
            (trend::METHOD) " Trends cover at most ten years."
            @if report.site_count > 1 {
                " Sites are shifted to a common level before they are averaged, so one that joins or leaves makes no "
                "trend. Each needs twelve months in common with the others."
            }
        }
        p class="note" { "Written by Overlay " (env!("CARGO_PKG_VERSION")) " on " (minute(&report.created_utc)) " UTC." }
    };
    document(title, &subject(report), &content, console)
}

/// Marks the text between backticks as code.
fn prose(text: &str) -> Html {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

fn section(pollutant: &Pollutant) -> Html {
    let parameter = &pollutant.parameter;
    let doubts = Vec::from_iter(pollutant.doubts.iter().map(|cells| cells.to_vec()));
    let has_several_sites = pollutant.sites.len() + doubts.len() > 1;
    html! {
        h2 { (parameter) }
        (overview(pollutant, has_several_sites))
        @if has_several_sites {
            details {
                summary { (parameter) " at each site" }
                @for comparison in &pollutant.comparisons {
                    (by_site(parameter, comparison))
                }
                (slopes(pollutant))
            }
        }
        (table(&format!("Doubtful sensors of {parameter}, which enter no verdict or trend"), &["Site", "Doubt"], &doubts))
        (trend::figure(&trend_subject(pollutant), &pollutant.unit, &pollutant.area))
        @if let Some(found) = &pollutant.wind {
            (wind::section(found))
        }
    }
}

/// Tabulates each statistic at its worst site.
fn overview(pollutant: &Pollutant, has_several_sites: bool) -> Html {
    let mut headings = vec!["Statistic", ">Value", "Limit", ">Data", "Verdict"];
    if has_several_sites {
        headings.extend(["Worst site", ">Sites above"]);
    }
    let mut rows = Vec::new();
    for comparison in &pollutant.comparisons {
        let worst = comparison.worst();
        let above = comparison.sites.iter().filter(|site| site.outcome > Outcome::Met).count();
        let measured = comparison.sites.iter().filter(|site| site.value.is_some()).count();
        let share = if comparison.limit.is_some() { format!("{above} of {measured}") } else { number(None) };
        let mut cells = cells(&comparison.statistic, comparison, worst);
        cells.extend(if measured > 0 { [worst.label.clone(), share] } else { [number(None), number(None)] });
        rows.push(cells);
    }
    table(&format!("Statistics of {}", pollutant.parameter), &headings, &rows)
}

fn by_site(parameter: &str, comparison: &Comparison) -> Html {
    let rows = Vec::from_iter(comparison.sites.iter().map(|site| cells(&site.label, comparison, site)));
    table(&format!("{parameter}: {}", comparison.statistic), &["Site", ">Value", "Limit", ">Data", "Verdict"], &rows)
}

fn cells(heading: &str, comparison: &Comparison, site: &SiteValue) -> Vec<String> {
    let mut limit = number(comparison.limit);
    if comparison.limit.is_some() {
        limit += &format!(" ({})", comparison.limit_name);
    }
    let verdict = match site.outcome {
        Outcome::Exceeded => "exceeded".to_owned(),
        Outcome::Met => "met".to_owned(),
        Outcome::Informative | Outcome::HighYear => site.reason.clone(),
        Outcome::Unknown | Outcome::Above => format!("none: {}", site.reason),
    };
    let completeness = format!("{}%", site.completeness.floor());
    vec![heading.to_owned(), site_amount(site, &comparison.unit), limit, completeness, verdict]
}

/// Tabulates the slope of each site that has one, without a claim about it.
fn slopes(pollutant: &Pollutant) -> Html {
    let mut rows = Vec::new();
    for site in &pollutant.sites {
        let Ok(found) = site.months.trend() else { continue };
        let interval = match found.interval {
            Some([low, high]) => format!("{} to {}", number(Some(low)), number(Some(high))),
            None => number(None),
        };
        rows.push(vec![
            site.label.clone(),
            site.months.means().count().to_string(),
            number(Some(found.slope)),
            interval,
        ]);
    }
    let caption = format!("Change of {}, in {} a year", quantity(pollutant), unit_label(&pollutant.unit));
    html! {
        (table(&caption, &["Site", ">Months", ">Change", ">95% interval"], &rows))
        @if !rows.is_empty() {
            p class="note" { "At about one site in twenty, the interval excludes zero by chance." }
        }
    }
}

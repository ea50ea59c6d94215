//! The page of a year.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};
use overlay_air_rules::annual::Verdict;
use overlay_core::plural::plural;
use overlay_output::html::page::table;

use super::labels::{percentage, unit_label};
use super::map::{self, Place};
use super::outline::{Entry, Figure, Outline, Remark, Tone};
use super::{trend, wind};
use crate::operations::report::Cells;
use crate::operations::report::year::{Comparison, Outcome, Pollutant, SiteValue, YearReport};

/// The reasons for a missing verdict that the operator can remove, each with its remedy.
const REMEDIES: [(&str, &str); 3] = [
    ("unknown unit", "state the unknown unit with `overlay table declare`"),
    ("doubtful sensor", "exclude or confirm the readings of a doubtful sensor with `overlay flag`"),
    ("high readings rejected", "exclude or confirm the rejected readings with `overlay flag`"),
];

/// Formats the figures of a year as an outline.
pub fn outline(report: &YearReport) -> Outline {
    let mut notices = Vec::new();
    if !report.is_over {
        notices.push("This year is not over, so all figures are provisional.".to_owned());
    }
    Outline {
        hints: hints(report),
        notices,
        is_stale: false,
        is_internal: report.is_internal,
        period: report.year.to_string(),
        site_count: BTreeSet::from_iter(report.pollutants.iter().flat_map(contributors)).len(),
        entries: report.pollutants.iter().map(|pollutant| entry(pollutant, &report.cells)).collect(),
        method: method(report),
        created_utc: report.created_utc.clone(),
    }
}

/// Returns the ID of the site of each figure that rests on any data.
fn contributors(pollutant: &Pollutant) -> impl Iterator<Item = &String> {
    pollutant.figures().filter(|(_, site)| site.value.is_some() || site.completeness > 0.0).map(|(_, site)| &site.id)
}

fn hints(report: &YearReport) -> Vec<String> {
    let mut hints = Vec::new();
    for (reason, remedy) in REMEDIES {
        if report.pollutants.iter().flat_map(Pollutant::figures).any(|(_, site)| site.reason == reason) {
            hints.push(format!("for a verdict, {remedy}"));
        }
    }
    for parameter in &report.unmeasured {
        hints.push(format!("the network has a limit for {parameter}, but no readings of that name"));
    }
    if report.has_default_rules {
        let rules = report.jurisdiction.label();
        let command = format!("overlay network {} --jurisdiction NAME", report.table);
        hints.push(format!("the limits are the default ones ({rules}); `{command}` chooses others"));
    }
    hints.extend(report.pollutants.first().and_then(|worst| wind::obstacle(worst.wind.as_ref()?)));
    hints
}

fn entry(pollutant: &Pollutant, cells: &Cells) -> Entry {
    let (tone, verdict) = verdict(pollutant);
    let (trend, chart) = trend::describe(pollutant);
    let parameter = &pollutant.parameter;
    let doubts = Vec::from_iter(pollutant.doubts.iter().map(|cells| cells.to_vec()));
    let section = html! {
        div class="pair" {
            @if let Some((comparison, _)) = pollutant.lead() {
                (site_map(comparison, cells))
            }
            (chart)
        }
        @if let Some(found) = &pollutant.wind {
            (wind::section(found))
        }
        details {
            summary { "All figures" }
            (statistics(pollutant))
            (table(&format!("Doubtful sensors of {parameter}"), &["Site", "Doubt"], &doubts))
        }
    };
    let figure = pollutant.lead().map(|(comparison, site)| figure(comparison, site)).unwrap_or_default();
    Entry { parameter: parameter.clone(), figure, tone, verdict, trend, section }
}

fn figure(comparison: &Comparison, site: &SiteValue) -> Figure {
    let Comparison { statistic, unit, limit, limit_name, .. } = comparison;
    let Some(value) = site.value else { return Figure { completeness: site.completeness, ..Figure::default() } };
    let looks_equal = site.outcome > Outcome::Met && limit.map(number) == Some(number(value));
    let prefix = match (site.is_lower_bound, looks_equal) {
        (_, true) => "just over ",
        (true, _) => "at least ",
        _ => "",
    };
    let place = if comparison.sites.len() > 1 { format!(" at {}", site.label) } else { String::new() };
    Figure {
        value: format!("{prefix}{}", amount(value, unit)),
        basis: format!("{statistic}{place}"),
        limit: limit.map(|limit| (number(limit), limit_name.clone())),
        // A limit that allows no day or hour has no multiples.
        ratio: limit.and_then(|limit| if limit > 0.0 { Some(value / limit) } else { comparison.distance(site) }),
        completeness: site.completeness,
    }
}

/// Judges a pollutant. It has met its limits only if every site has met every one.
fn verdict(pollutant: &Pollutant) -> (Tone, Remark) {
    let with = |outcome| pollutant.figures().map(|(_, site)| site).filter(move |site| site.outcome == outcome);
    let count = contributors(pollutant).collect::<BTreeSet<_>>().len();
    let extent = |outcome| match BTreeSet::from_iter(with(outcome).map(|site| &site.id)).len() {
        _ if count <= 1 => None,
        sites if sites >= count => Some(format!("at all {count} sites")),
        sites => Some(format!("at {sites} of {count} sites")),
    };
    let is_open = with(Outcome::Unknown).next().is_some();
    let high = with(Outcome::Above).chain(with(Outcome::HighYear).filter(|_| is_open));
    if pollutant.worst() == Some(Outcome::Exceeded) {
        return (Tone::Above, Remark("Exceeded".to_owned(), extent(Outcome::Exceeded).unwrap_or_default()));
    }
    if let Some(fullest) = high.max_by(|a, b| a.completeness.total_cmp(&b.completeness)) {
        // A row should not name two sites if one explains it.
        let site = match pollutant.lead() {
            Some((_, lead)) if lead.outcome > Outcome::Met => lead,
            _ => fullest,
        };
        let share = percentage(site.completeness);
        let grounds = format!("at {}, from {share} of the data: {}", site.label, explain(&site.reason));
        return (Tone::Doubtful, Remark::new("Possibly exceeded", &grounds));
    }
    if is_open {
        let reasons = BTreeSet::from_iter(with(Outcome::Unknown).map(|site| explain(&site.reason)));
        let mut grounds = Vec::from_iter(extent(Outcome::Unknown));
        grounds.extend(reasons.into_iter().map(str::to_owned));
        grounds.extend(worst_day(pollutant));
        return (Tone::Unknown, Remark::new("No verdict", &grounds.join("; ")));
    }
    match pollutant.worst() {
        Some(Outcome::HighYear) => (Tone::Doubtful, Remark::new("Above this year", "met over several years")),
        Some(Outcome::Met) => (Tone::Within, Remark("Met".to_owned(), worst_day(pollutant).unwrap_or_default())),
        _ => (Tone::Unknown, Remark::new("No limit", "")),
    }
}

/// States the worst day of fine particles, because a year with a week of smoke can meet every limit.
fn worst_day(pollutant: &Pollutant) -> Option<String> {
    if pollutant.parameter != "PM2.5" || pollutant.peak.is_some() {
        return None;
    }
    let highest = pollutant.sites.iter().filter_map(|site| site.highest).reduce(f64::max)?;
    Some(format!("worst day {}", amount(highest, &pollutant.unit)))
}

/// Returns the text that a report shows for a `reason` of `TABLE_annual`.
fn explain(reason: &str) -> &str {
    if reason == Verdict::HighReadingsRejected.name() { "rejected readings may have been smoke" } else { reason }
}

fn site_map(comparison: &Comparison, cells: &Cells) -> Html {
    let mut places = Vec::new();
    let mut least = f64::MAX;
    for site in &comparison.sites {
        let mut figure = None;
        if site.is_comparable {
            figure = site.value.map(|value| (value, number(value)));
            least = least.min(site.completeness);
        }
        places.push(Place { id: &site.id, label: &site.label, figure });
    }
    if places.iter().all(|place| place.figure.is_none()) {
        return Html::default();
    }
    let title = format!("Sites by {} ({})", comparison.statistic, unit_text(&comparison.unit));
    map::figure(&title, &format!("Values have {} of the data or more.", percentage(least)), &places, cells)
}

/// Tabulates every statistic of every site, with the site's trend.
fn statistics(pollutant: &Pollutant) -> Html {
    let Some((lead, _)) = pollutant.lead() else { return Html::default() };
    let mut labels = Vec::new();
    let mut by_site = BTreeMap::<&str, Vec<String>>::new();
    let mut reasons = BTreeMap::<&str, BTreeSet<&str>>::new();
    for site in lead.sites.iter().chain(pollutant.figures().map(|(_, site)| site)) {
        if by_site.insert(&site.label, vec!["–".to_owned(); pollutant.comparisons.len()]).is_none() {
            labels.push(site.label.as_str());
        }
        if matches!(site.outcome, Outcome::Unknown | Outcome::Above) {
            reasons.entry(&site.label).or_default().insert(&site.reason);
        }
    }
    let mut headings = vec!["Site".to_owned()];
    for (index, Comparison { statistic, unit, limit, sites, .. }) in pollutant.comparisons.iter().enumerate() {
        let limit = limit.map(|limit| format!(", limit {}", number(limit)));
        headings.push(format!(">{statistic} ({}){}", unit_text(unit), limit.unwrap_or_default()));
        for site in sites {
            if let Some((value, cells)) = site.value.zip(by_site.get_mut(site.label.as_str())) {
                cells[index] = cell(site, value);
            }
        }
    }
    let slopes = trend::by_site(pollutant);
    headings.extend((!slopes.is_empty()).then(|| ">change a year".to_owned()));
    headings.extend((!reasons.is_empty()).then(|| "no verdict".to_owned()));
    let mut rows = Vec::new();
    for label in labels {
        let mut cells = vec![label.to_owned()];
        cells.extend(by_site.remove(label).unwrap_or_default());
        if !slopes.is_empty() {
            cells.push(slopes.get(label).cloned().unwrap_or_else(|| "–".to_owned()));
        }
        cells.push(Vec::from_iter(reasons.get(label).into_iter().flatten().copied()).join("; "));
        rows.push(cells);
    }
    let caption = format!("{} (share of the data): ✗ exceeded, ✓ met", pollutant.parameter);
    table(&caption, &Vec::from_iter(headings.iter().map(String::as_str)), &rows)
}

fn cell(site: &SiteValue, value: f64) -> String {
    let mark = match site.outcome {
        Outcome::Exceeded => " ✗",
        Outcome::Met => " ✓",
        _ => "",
    };
    let bound = if site.is_lower_bound { "≥" } else { "" };
    format!("{bound}{}{mark} ({})", number(value), percentage(site.completeness))
}

fn method(report: &YearReport) -> Html {
    let has_trend = report.pollutants.iter().any(|pollutant| pollutant.area.trend().is_ok());
    let has_rose = report.pollutants.iter().flat_map(|pollutant| &pollutant.wind).any(|wind| wind.found.is_ok());
    html! {
        p {
            "Rules: " (report.jurisdiction.label()) ". Readings are checked, and wildfires are not discounted."
            @if report.omitted_sites > 0 {
                " All figures leave out " (plural(report.omitted_sites, "indoor, retired or unpublished site")) "."
            }
        }
        @if has_trend {
            p {
                (trend::METHOD)
                @if report.has_sensors { " So can an ageing sensor." }
            }
        }
        @if has_rose {
            p { (wind::METHOD) }
        }
    }
}

/// Formats a number without trailing zeros. It keeps all digits of a value that a rule has rounded.
fn number(value: f64) -> String {
    let scale = match value.abs() {
        ..1.0 => 1e3,
        1.0..10.0 => 1e2,
        _ => 1e1,
    };
    // Adding zero removes the sign of -0.
    ((value * scale).round() / scale + 0.0).to_string()
}

/// Formats a number with a unit of `TABLE_annual`.
fn amount(value: f64, unit: &str) -> String {
    match unit {
        "days" | "hours" => plural(number(value), unit.trim_end_matches('s')),
        _ => format!("{} {}", number(value), unit_text(unit)),
    }
}

fn unit_text(unit: &str) -> &str {
    if unit == "UG/M3 H" { "µg/m³·h" } else { unit_label(unit) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn says_met_only_if_every_site_has_met_every_limit() {
        for (outcomes, expected) in [
            ([Outcome::Met, Outcome::Informative], (Tone::Within, "Met")),
            ([Outcome::HighYear, Outcome::Met], (Tone::Doubtful, "Above this year")),
            ([Outcome::Met, Outcome::Unknown], (Tone::Unknown, "No verdict")),
            ([Outcome::Informative, Outcome::Informative], (Tone::Unknown, "No limit")),
            ([Outcome::HighYear, Outcome::Unknown], (Tone::Doubtful, "Possibly exceeded")),
            ([Outcome::Above, Outcome::Met], (Tone::Doubtful, "Possibly exceeded")),
            ([Outcome::Exceeded, Outcome::Unknown], (Tone::Above, "Exceeded")),
        ] {
            let mut pollutant = Pollutant::default();
            for outcome in outcomes {
                let sites = vec![SiteValue { outcome, ..SiteValue::default() }];
                pollutant.comparisons.push(Comparison { sites, ..Comparison::default() });
            }
            let (tone, Remark(text, _)) = verdict(&pollutant);
            assert_eq!((tone, text.as_str()), expected, "{outcomes:?}");
        }
    }
}

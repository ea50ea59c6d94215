//! The three answers with which the report of a year opens, as plain text.

use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::trend::{Direction, Trend};
use overlay_core::plural::{agree, plural};

use crate::html::labels::unit_label;
use crate::html::{trend, wind};
use crate::operations::report::year::{Comparison, Outcome, Pollutant, SiteValue, YearReport};

/// A question, its short answer, and the sentences that support it.
#[derive(Debug)]
pub struct Answer {
    pub question: &'static str,
    pub summary: String,
    pub details: Vec<String>,
}

/// Answers the questions about limits, trends and sources.
pub fn answers(report: &YearReport) -> [Answer; 3] {
    [limits(report), trends(report), sources(report)]
}

fn limits(report: &YearReport) -> Answer {
    let mut details = Vec::new();
    let mut by_answer: [Vec<&str>; 5] = Default::default();
    for pollutant in &report.pollutants {
        let sites = pollutant.comparisons.iter().flat_map(|comparison| &comparison.sites);
        let is_open = sites.clone().any(|site| site.outcome == Outcome::Unknown);
        let is_judged = sites.clone().any(|site| site.outcome == Outcome::Met);
        let [exceeded, above, high, unknown, met] = &mut by_answer;
        let names = match pollutant.worst() {
            Some(Outcome::Exceeded) => exceeded,
            Some(Outcome::Above) => above,
            Some(Outcome::HighYear) if is_open => above,
            _ if is_open || !is_judged => unknown,
            Some(Outcome::HighYear) => high,
            _ => met,
        };
        names.push(&pollutant.parameter);
        for comparison in &pollutant.comparisons {
            for outcome in [Outcome::Exceeded, Outcome::Above, Outcome::HighYear] {
                details.extend(describe_excess(&pollutant.parameter, comparison, outcome));
            }
            if is_open {
                details.extend(describe_single_year(&pollutant.parameter, comparison));
            }
        }
        if pollutant.worst() != Some(Outcome::Exceeded) {
            details.extend(describe_partial_result(pollutant));
            details.extend(describe_worst_day(pollutant));
            details.extend(describe_gaps(pollutant));
        }
    }
    details.extend(describe_missing_verdicts(report));
    for parameter in &report.unmeasured {
        details.push(format!("The network has a limit for {parameter}, but this report has no readings of that name."));
    }
    if report.omitted_sites > 0 {
        details.push(format!(
            "All answers leave out {}.",
            plural(report.omitted_sites, "indoor, retired or unpublished site")
        ));
    }
    let high = "Above it this year, but not over several years, for";
    let summary = summarize(["Yes, for", "Possibly, for", high, "Not fully known for", "No, for"], &by_answer);
    Answer { question: "Did we break the limit?", summary, details }
}

/// Describes the sites that are above a limit and have one outcome, if there are any.
fn describe_excess(parameter: &str, comparison: &Comparison, outcome: Outcome) -> Option<String> {
    let sites = comparison.with(outcome);
    let worst = sites.first()?;
    let Comparison { statistic, unit, limit, limit_name, .. } = comparison;
    let place = match sites.len() {
        1 => worst.label.clone(),
        count => format!("{count} of {} sites, most of all at {}", comparison.sites.len(), worst.label),
    };
    let has_same_digits = number(worst.value) == number(*limit);
    let prefix = if has_same_digits { "just over " } else { "" };
    let figures = format!("{prefix}{} against {} allowed ({statistic})", site_amount(worst, unit), number(*limit));
    Some(match outcome {
        Outcome::Exceeded => format!("{parameter} exceeded the {limit_name} at {place}: {figures}."),
        Outcome::HighYear => {
            format!(
                "{parameter} was above the {limit_name} at {place}: {figures}. That limit applies to several years together."
            )
        }
        _ => format!(
            "{parameter} was above the {limit_name} at {place}: {figures}, from {} of the data. No verdict: {}.",
            percentage(worst.completeness),
            worst.reason
        ),
    })
}

/// States the year's part in a limit for several years, unless [`describe_excess`] does.
fn describe_single_year(parameter: &str, comparison: &Comparison) -> Option<String> {
    let worst = comparison.worst();
    if worst.outcome != Outcome::Informative || worst.value.is_none() || comparison.limit.is_none() {
        return None;
    }
    Some(format!(
        "In this year alone, {parameter} reached {} against {} allowed ({}), at {}, which has {} of the data.",
        amount(worst.value, &comparison.unit),
        number(comparison.limit),
        comparison.statistic,
        worst.label,
        percentage(worst.completeness)
    ))
}

/// Formats a completeness in percent. It is rounded down, because a gap must not look smaller than it is.
fn percentage(completeness: f64) -> String {
    if completeness < 1.0 { "under 1%".to_owned() } else { format!("{}%", completeness.floor()) }
}

/// Says what is known about a pollutant that has no limit, or lacks some verdicts.
fn describe_partial_result(pollutant: &Pollutant) -> Option<String> {
    let parameter = &pollutant.parameter;
    let mut met = BTreeSet::new();
    let mut open = BTreeSet::new();
    for site in pollutant.comparisons.iter().flat_map(|comparison| &comparison.sites) {
        if site.outcome == Outcome::Met {
            met.insert(&site.label);
        } else if matches!(site.outcome, Outcome::Unknown | Outcome::Above) {
            open.insert(&site.label);
        }
    }
    if met.is_empty() && open.is_empty() {
        return Some(format!("Overlay has no limit for {parameter} under these rules; --limit sets one."));
    }
    let count = met.difference(&open).count();
    if count == 0 || open.is_empty() {
        return None;
    }
    Some(format!("{parameter} met every limit at {count} of {} sites.", count + open.len()))
}

/// States the worst day of fine particles, because a year with a week of smoke can meet every limit.
fn describe_worst_day(pollutant: &Pollutant) -> Option<String> {
    if pollutant.parameter != "PM2.5" || pollutant.peak.is_some() {
        return None;
    }
    let days = pollutant.sites.iter().filter_map(|site| Some((site.highest?, &site.label)));
    let (highest, label) = days.max_by(|a, b| a.0.total_cmp(&b.0))?;
    Some(format!(
        "Limits allow some polluted days. The worst complete day of PM2.5 averaged {}, at {label}.",
        amount(Some(highest), &pollutant.unit)
    ))
}

/// States the largest gap behind a limit that fine particles have met, because fires often cut the power.
fn describe_gaps(pollutant: &Pollutant) -> Option<String> {
    let met = pollutant.comparisons.iter().flat_map(|comparison| comparison.with(Outcome::Met));
    let site = met.min_by(|a, b| a.completeness.total_cmp(&b.completeness))?;
    if pollutant.parameter != "PM2.5" || site.completeness >= 99.0 {
        return None;
    }
    Some(format!(
        "{}% of the values of PM2.5 are missing at {}. The rules allow that, but any smoke at those times is not counted.",
        100.0 - site.completeness.floor(),
        site.label
    ))
}

/// Returns a sentence with a remedy for each reason why verdicts are missing.
fn describe_missing_verdicts(report: &YearReport) -> Vec<String> {
    let mut by_reason = BTreeMap::<&str, (BTreeSet<&str>, BTreeSet<&str>)>::new();
    for pollutant in &report.pollutants {
        for site in pollutant.comparisons.iter().flat_map(|comparison| &comparison.sites) {
            if matches!(site.outcome, Outcome::Unknown | Outcome::Above) {
                let (parameters, labels) = by_reason.entry(site.reason.as_str()).or_default();
                parameters.insert(pollutant.parameter.as_str());
                labels.insert(site.label.as_str());
            }
        }
    }
    let mut sentences = Vec::new();
    for (reason, (parameters, labels)) in by_reason {
        let explanation = match reason {
            "incomplete" => "too much of the year is missing. Import the missing readings, or choose another year",
            "year not over" => "the year is not over. Choose an earlier one",
            "too few years" => "a limit applies to several complete years. Import the missing ones",
            "unknown unit" => "the unit is unknown. State it with `overlay table declare`",
            "only daily data" => "the limit needs hourly values. Import those",
            "not a reference method" => "the rules do not accept the monitor's method",
            "doubtful sensor" => "the sensor may have been faulty. Exclude or confirm its readings with `overlay flag`",
            "high readings rejected" => {
                "the checks rejected high readings, which may have been smoke. Exclude or confirm them with `overlay flag`"
            }
            other => other,
        };
        let place = if report.site_count > 1 { format!(" at {}", plural(labels.len(), "site")) } else { String::new() };
        let verb = agree(parameters.len(), "lacks", "lack");
        sentences.push(format!("{} {verb} a verdict{place}: {explanation}.", list(&Vec::from_iter(parameters))));
    }
    sentences
}

/// Tests one series for each pollutant. Among the tests of many sites, some would be significant by chance.
fn trends(report: &YearReport) -> Answer {
    let mut details = Vec::new();
    let mut by_answer: [Vec<&str>; 4] = Default::default();
    let [rising, falling, unclear, unknown] = &mut by_answer;
    for pollutant in &report.pollutants {
        let Ok(found @ Trend { interval: Some(_), .. }) = pollutant.area.trend() else {
            unknown.push(&pollutant.parameter);
            continue;
        };
        match found.direction() {
            Direction::Rising => rising.push(&pollutant.parameter),
            Direction::Falling => falling.push(&pollutant.parameter),
            Direction::Unclear => unclear.push(&pollutant.parameter),
        }
        details.push(trend::sentence(&trend_subject(pollutant), &pollutant.unit, &pollutant.area));
    }
    if report.has_sensors && rising.len() + falling.len() > 0 {
        details.push("A sensor that ages, or a new calibration, can also look like a trend.".to_owned());
    }
    if !unknown.is_empty() {
        let remedy =
            "A trend needs at least two years of complete months from a sound instrument. Import earlier readings.";
        details.push(remedy.to_owned());
    }
    let summary = summarize(["Worse for", "Better for", "No clear trend for", "Not known for"], &by_answer);
    Answer { question: "Is it getting better?", summary, details }
}

/// Names the series of a pollutant's trend.
pub fn trend_subject(pollutant: &Pollutant) -> String {
    let place = match pollutant.area_sites.as_slice() {
        [label] => format!("at {label}"),
        labels => format!("across {}", plural(labels.len(), "site")),
    };
    format!("{} {place}", quantity(pollutant))
}

/// Names what the monthly means of a pollutant average.
pub fn quantity(pollutant: &Pollutant) -> String {
    match &pollutant.peak {
        Some(statistic) => format!("{} (daily {statistic})", pollutant.parameter),
        None => pollutant.parameter.clone(),
    }
}

fn sources(report: &YearReport) -> Answer {
    let mut details = Vec::new();
    for pollutant in &report.pollutants {
        let Some(found) = &pollutant.wind else { continue };
        if found.found.is_ok() || details.is_empty() {
            details.push(wind::sentence(found));
        }
        let ranked = Vec::from_iter(pollutant.sites.iter().filter(|site| site.mean.is_some()));
        if let [first, .., last] = ranked.as_slice() {
            details.push(format!(
                "Of {} sites with most of the year, {} averaged most at {} ({}), and least at {} ({}).",
                ranked.len(),
                quantity(pollutant),
                first.label,
                amount(first.mean, &pollutant.unit),
                last.label,
                amount(last.mean, &pollutant.unit)
            ));
        }
    }
    let mut sentences = details.into_iter();
    let summary = sentences.next().unwrap_or_default();
    Answer { question: "Where does it come from?", summary, details: sentences.collect() }
}

/// Returns a sentence for each opening that has parameters.
fn summarize<const N: usize>(openings: [&str; N], parameters: &[Vec<&str>; N]) -> String {
    let mut sentences = Vec::new();
    for (opening, names) in openings.iter().zip(parameters) {
        if !names.is_empty() {
            sentences.push(format!("{opening} {}.", list(names)));
        }
    }
    sentences.join(" ")
}

/// Joins names with commas and a final "and".
pub fn list(names: &[&str]) -> String {
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

/// Formats a number without trailing zeros. It keeps all digits of a value that a rule has rounded.
pub fn number(value: Option<f64>) -> String {
    let Some(value) = value else { return "–".to_owned() };
    let scale = match value.abs() {
        ..1.0 => 1e3,
        1.0..10.0 => 1e2,
        _ => 1e1,
    };
    // Adding zero removes the sign of -0.
    ((value * scale).round() / scale + 0.0).to_string()
}

/// Formats the statistic of a site.
pub fn site_amount(site: &SiteValue, unit: &str) -> String {
    let text = amount(site.value, unit);
    if site.is_lower_bound { format!("at least {text}") } else { text }
}

/// Formats a number with a unit of `TABLE_annual`.
pub fn amount(value: Option<f64>, unit: &str) -> String {
    let text = number(value);
    match unit {
        _ if value.is_none() => text,
        "days" | "hours" => plural(text, unit.trim_end_matches('s')),
        "UG/M3 H" => format!("{text} µg/m³·h"),
        _ => format!("{text} {}", unit_label(unit)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_without_a_verdict_is_stated_with_its_share_of_the_data() {
        for (completeness, share) in [(0.8, "under 1%"), (1.0, "1%"), (74.9, "74%")] {
            let site = SiteValue {
                label: "a".to_owned(),
                value: Some(30.0),
                is_lower_bound: false,
                completeness,
                outcome: Outcome::Above,
                reason: "incomplete".to_owned(),
            };
            let comparison = Comparison { sites: vec![site], ..Comparison::default() };
            let sentence = describe_excess("PM10", &comparison, Outcome::Above).unwrap();
            assert!(sentence.ends_with(&format!(", from {share} of the data. No verdict: incomplete.")), "{sentence}");
        }
    }

    #[test]
    fn says_no_only_if_every_site_has_met_every_limit() {
        for (outcomes, expected) in [
            ([Outcome::Met, Outcome::Informative], "No, for NO2."),
            ([Outcome::HighYear, Outcome::Met], "Above it this year, but not over several years, for NO2."),
            ([Outcome::Met, Outcome::Unknown], "Not fully known for NO2."),
            ([Outcome::Informative, Outcome::Informative], "Not fully known for NO2."),
            ([Outcome::HighYear, Outcome::Unknown], "Possibly, for NO2."),
            ([Outcome::Above, Outcome::Met], "Possibly, for NO2."),
            ([Outcome::Exceeded, Outcome::Unknown], "Yes, for NO2."),
        ] {
            let mut pollutant = Pollutant { parameter: "NO2".to_owned(), ..Pollutant::default() };
            for outcome in outcomes {
                let site = SiteValue {
                    label: "a".to_owned(),
                    value: None,
                    is_lower_bound: false,
                    completeness: 0.0,
                    outcome,
                    reason: String::new(),
                };
                pollutant.comparisons.push(Comparison { sites: vec![site], ..Comparison::default() });
            }
            let report = YearReport { pollutants: vec![pollutant], ..YearReport::default() };
            assert_eq!(limits(&report).summary, expected, "{outcomes:?}");
        }
    }
}

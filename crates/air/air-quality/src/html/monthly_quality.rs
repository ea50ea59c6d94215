//! The sections of a month's page that describe its data: exclusions, calibrations and errors.

use maud::{Html, html};
use overlay_output::html::page::table;

use super::labels::{minute, unit_label};
use crate::operations::report::Report;

/// The statuses of `TABLE_checked`, with their meaning for readers.
const STATUSES: [(&str, &str); 11] = [
    ("ok", "Used: the hour passed all checks."),
    ("extrapolated", "Used, but outside the range in which the sensor was calibrated."),
    ("one channel", "Used: one of the sensor's two channels failed, and the other counted alone."),
    ("flagged", "Excluded by the operator."),
    ("out of range", "Excluded: the readings were impossible, or a code for an error."),
    ("incomplete", "Excluded: fewer than 75% of the hour's readings arrived."),
    ("stuck", "Excluded: the sensor repeated one value for hours."),
    ("channel missing", "Excluded: one of the sensor's two channels was silent."),
    ("channels disagree", "Excluded: the sensor's two channels differed too much."),
    ("unconfirmed", "Excluded: the neighbouring sites contradicted the sensor for hours."),
    ("no humidity", "Excluded: the correction needs the humidity, which was missing."),
];

/// Returns the sections with their headings.
pub fn sections(report: &Report) -> Html {
    html! {
        h3 { "Excluded data" }
        (exclusions(report))
        h3 { "Calibrations" }
        (calibrations(report))
        (errors(report))
    }
}

fn exclusions(report: &Report) -> Html {
    let mut statuses = Vec::new();
    for (status, meaning) in STATUSES {
        if let Some(hours) = report.statuses.get(status) {
            // Readers take "out of range" for air beyond the scale, or for a lost signal.
            let result = if status == "out of range" { "impossible readings" } else { status };
            statuses.push(vec![result.to_owned(), hours.to_string(), meaning.to_owned()]);
        }
    }
    let omitted: Vec<Vec<String>> =
        report.omitted_sites.iter().map(|(reason, sites)| vec![(*reason).to_owned(), sites.to_string()]).collect();
    html! {
        (table("Hours by the result of the checks", &["Result", ">Hours", "Meaning"], &statuses))
        (doubts(report))
        (rules(report, "Readings that the operator flagged", &report.flags))
        (rules(report, "Readings that the operator confirmed, and that are used", &report.confirmations))
        (table("Sites that are left out of every figure", &["Reason", ">Sites"], &omitted))
        @if report.omitted_days > 0 {
            p { "Daily values that are left out because they have another unit or statistic: " (report.omitted_days) "." }
        }
        @if statuses.is_empty() {
            p { "The readings are daily values, so there are no hours to count." }
        }
    }
}

fn doubts(report: &Report) -> Html {
    let mut rows = Vec::new();
    for site in &report.sites {
        for days in site.doubtful_days.chunk_by(|a, b| a.problem == b.problem && a.date.next() >= b.date) {
            let [first, last] = [0, days.len() - 1].map(|index| days[index].date.to_string());
            let highest = days.iter().map(|day| day.value).fold(f64::MIN, f64::max);
            rows.push(vec![site.label.clone(), days[0].problem.clone(), first, last, amount(report, highest)]);
        }
    }
    table("Days of doubtful sensors", &["Site", "Doubt", "First day", "Last day", ">Highest day"], &rows)
}

fn rules(report: &Report, caption: &str, listed: &[[String; 5]]) -> Html {
    let mut rows = Vec::new();
    for [site, channel, from, to, reason] in listed {
        rows.push(vec![label(report, site), channel.clone(), minute(from), minute(to), reason.clone()]);
    }
    table(caption, &["Site", "Channel", "From (UTC)", "Until (UTC)", "Reason"], &rows)
}

/// Returns the label of the site that a rule names. A rule without a site applies to all.
fn label(report: &Report, site_id: &str) -> String {
    report.sites.iter().find(|site| site.id == site_id).map_or("All sites".to_owned(), |site| site.label.clone())
}

fn calibrations(report: &Report) -> Html {
    let mut applied = Vec::new();
    for (name, used) in &report.calibrated {
        let meaning = if name.starts_with("epa") {
            "EPA's general correction for PurpleAir and similar sensors, which read too high in humid air and smoke."
        } else if name == "network" {
            "A line for all sensors of one make, which is fitted regularly to those that stand near monitors."
        } else {
            "A line that was stored for the sensor, usually from a comparison with a monitor."
        };
        applied.push(vec![name.clone(), used.sites.to_string(), used.hours.to_string(), meaning.to_owned()]);
    }
    let mut stored = Vec::new();
    for [site, from, to, model, reference] in &report.calibrations {
        stored.push(vec![label(report, site), minute(from), minute(to), model.clone(), reference.clone()]);
    }
    html! {
        @if applied.is_empty() {
            p {
                "No hour of this month has a calibration."
                @if report.sites.iter().any(|site| !site.is_agency) {
                    " Low-cost sensors can differ considerably from a monitor."
                }
            }
        }
        @if report.is_computed {
            p { "The operator has declared a formula that computes the readings from the output of the sensors." }
        }
        (table("Calibrations and corrections applied", &["Name", ">Sites", ">Hours", "Meaning"], &applied))
        (table("Stored calibrations", &["Site", "From (UTC)", "Until (UTC)", "Model", "Reference"], &stored))
    }
}

/// States the error of each sensor, or that it is unknown.
fn errors(report: &Report) -> Html {
    let mut rows = Vec::new();
    for site in report.sites.iter().filter(|site| !site.is_agency) {
        let mut interval = "unknown".to_owned();
        if site.interval_hours > 0 {
            let below = number(report, Some(site.total_below / site.interval_hours as f64));
            let above = number(report, Some(site.total_above / site.interval_hours as f64));
            interval = format!("{below} below to {above} above");
        }
        let unknown_hours = site.usable_hours - site.interval_hours;
        rows.push(vec![site.label.clone(), interval, site.interval_hours.to_string(), unknown_hours.to_string()]);
    }
    let headings = ["Site", "Mean 90% interval", ">Hours with an interval", ">Hours with an unknown error"];
    html! {
        @if report.sites.iter().any(|site| site.interval_hours > 0) {
            (table(&format!("Error of an hourly value, in {}", unit_label(&report.unit)), &headings, &rows))
            p class="note" {
                "In nine of ten hours, a monitor is expected to read within the interval around the sensor's value. "
                "The error is unknown without a tested calibration, and in air more polluted than that of its fit."
            }
        } @else if !rows.is_empty() {
            p { "The error of the sensors is unknown, because no hour has a calibration with a tested interval." }
        }
    }
}

/// Formats a value with the decimals that suit the unit of the report.
pub fn number(report: &Report, value: Option<f64>) -> String {
    let decimals: usize = if matches!(report.unit.as_str(), "PPM" | "MG/M3") { 3 } else { 1 };
    value.map_or("–".to_owned(), |value| format!("{value:.decimals$}"))
}

/// Formats a value with its unit.
pub fn amount(report: &Report, value: f64) -> String {
    format!("{} {}", number(report, Some(value)), unit_label(&report.unit))
}

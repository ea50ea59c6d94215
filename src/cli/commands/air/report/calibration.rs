//! The page of a calibration, with the same figures as the text of `overlay calibrate`.

use maud::{Html, html};
use overlay_air_quality::html::labels::{minute, unit_label};
use overlay_air_quality::operations::calibration::{Interval, Metrics, Pair, Period, Report, SiteReport, Values};
use overlay_core::plural::plural;
use overlay_output::Column;
use overlay_output::html::chart::{Axis, Chart, Mark, Series};
use overlay_output::html::page::{document, table};

use crate::cli::commands::air::calibrate::{
    EVALUATION_COLUMNS, PRECISION_COLUMNS, describe_interval, describe_spread_target, describe_targets, formula, setup,
    site_label,
};

/// Returns the page.
pub fn render(report: &Report) -> String {
    let headings = ["Site", ">As measured", ">Corrected", "Calibration"];
    let verdicts = Vec::from_iter(report.sites.iter().map(verdict));
    let content = html! {
        (table("Typical error of an hour in the test (RMSE)", &headings, &verdicts))
        @for site in &report.sites {
            (site_section(site, &report.parameter))
        }
        @if !report.precision.is_empty() {
            h2 { "Agreement between the sensors" }
            (tabulate("Spread of the sensors", &report.precision, &PRECISION_COLUMNS))
            @if let Some(targets) = report.sites.first().and_then(|site| site.targets) {
                p class="note" { (describe_spread_target(&targets)) "." }
            }
        }
        h2 { "Method" }
        p {
            "The sensor's checked hours are paired with those of the reference. A line is fitted to the first part by "
            "least squares, and tested on the rest, which it has not seen. The table and the scatter plot compare the "
            "sensor (y) with the reference (x); the correction goes the other way. "
            "Bias is the mean error, RMSE the root of the mean squared error, and NRMSE that in percent "
            "of the reference's mean. Hours in which an instrument was far off are neither fitted nor tested. "
            "Above the fitted range, a sensor that has EPA's correction by default returns to it."
        }
    };
    let subtitle = format!("{} in table {}", report.parameter, report.table);
    document("Calibration report", &subtitle, &content, overlay_console::FILES)
}

/// Returns the row of a site in the first table.
fn verdict(site: &SiteReport) -> Vec<String> {
    let [before, after] =
        [Values::Raw, Values::Corrected].map(|values| match hourly_metrics(site, Period::Test, values) {
            Some(metrics) => format!("{:.3} {}", metrics.rmse, unit_label(&site.unit)),
            None => "–".to_owned(),
        });
    let mut outcome = match (&site.applied_from_utc, &site.refusal) {
        (Some(from), _) => format!("Applies from {} UTC", minute(from)),
        (None, Some(reason)) => format!("Cannot be applied: {reason}"),
        (None, None) => "May be applied; not stored".to_owned(),
    };
    if !site.warnings.is_empty() {
        outcome += &format!("; {}", plural(site.warnings.len(), "warning"));
    }
    vec![site_label(&site.site_id, site.site_name.as_deref()), before, after, outcome]
}

fn site_section(site: &SiteReport, parameter: &str) -> Html {
    let name = site_label(&site.site_id, site.site_name.as_deref());
    let unit = unit_label(&site.unit);
    html! {
        h2 { "Site " (name) }
        div class="pair" {
            (scatter_plot(site, unit))
            (time_series(site, &format!("{parameter} ({unit})")))
        }
        (tabulate(&format!("Site {name} against the reference, in {unit}"), &site.evaluations, &EVALUATION_COLUMNS))
        @if let Some(targets) = &site.targets {
            p class="note" { (describe_targets(targets)) "." }
        }
        @for warning in &site.warnings {
            p class="notice" { "Warning: " (warning) "." }
        }
        p class="equation" { "Tested fit: " (formula(&site.tested_fit)) " " (unit) }
        p { (describe_interval(site)) "." }
        ul {
            @for line in setup(site) {
                li { (line) }
            }
        }
    }
}

fn hourly_metrics(site: &SiteReport, period: Period, values: Values) -> Option<&Metrics> {
    let key = (period, Interval::Hour, values);
    let evaluation = site.evaluations.iter().find(|row| (row.period, row.interval, row.values) == key)?;
    Some(&evaluation.metrics)
}

/// Plots the raw hours with the axes and the regression line of the table.
fn scatter_plot(site: &SiteReport, unit: &str) -> Html {
    let references = site.pairs.iter().map(|pair| pair.reference);
    let ends = [references.clone().fold(f64::MAX, f64::min), references.fold(f64::MIN, f64::max)];
    let points = site.pairs.iter().map(|pair| (pair.reference, Some(pair.sensor)));
    let mut series = vec![Series::new("Hours", Mark::Points, points)];
    if let Some(metrics) = hourly_metrics(site, Period::All, Values::Raw)
        && let Some((slope, intercept)) = metrics.slope.zip(metrics.intercept)
    {
        series.push(Series::new("Regression", Mark::Solid, ends.into_iter().map(|x| (x, Some(intercept + slope * x)))));
    }
    series.push(Series::new("1:1", Mark::Dashed, ends.into_iter().map(|x| (x, Some(x)))));
    let chart = Chart {
        title: "The sensor against the reference".to_owned(),
        x_axis: Axis::Number,
        x_label: format!("Reference ({unit})"),
        y_label: format!("Sensor, raw ({unit})"),
        series,
        limits: Vec::new(),
    };
    chart.figure("A perfect sensor follows the 1:1 line.")
}

fn time_series(site: &SiteReport, y_label: &str) -> Html {
    let pairs = site.pairs.as_slice();
    let chart = Chart {
        title: "Over time".to_owned(),
        x_axis: Axis::Time,
        x_label: "Time (UTC)".to_owned(),
        y_label: y_label.to_owned(),
        series: vec![
            line("Reference", Mark::Solid, pairs, |pair| pair.reference),
            line("Sensor, raw", Mark::Dotted, pairs, |pair| pair.sensor),
            line("Sensor, corrected", Mark::Dashed, pairs, |pair| {
                site.tested_fit.apply(site.instrument, pair.sensor, pair.humidity)
            }),
        ],
        limits: Vec::new(),
    };
    chart.figure(&format!("Both have a value in {} hours.", pairs.len()))
}

/// Returns a line that is interrupted wherever two pairs are further apart than the closest two.
fn line(name: &str, mark: Mark, pairs: &[Pair], value: impl Fn(&Pair) -> f64) -> Series {
    let step_s = pairs.windows(2).map(|two| two[1].utc_s - two[0].utc_s).min().unwrap_or(0);
    let mut points = Vec::new();
    for run in pairs.chunk_by(|earlier, later| later.utc_s - earlier.utc_s == step_s) {
        if !points.is_empty() {
            points.push(((run[0].utc_s - step_s) as f64, None));
        }
        points.extend(run.iter().map(|pair| (pair.utc_s as f64, Some(value(pair)))));
    }
    Series::new(name, mark, points.into_iter())
}

fn tabulate<T>(caption: &str, items: &[T], columns: &[Column<T>]) -> Html {
    let headings: Vec<&str> = columns.iter().map(|(heading, _)| *heading).collect();
    let mut rows = Vec::new();
    for item in items {
        rows.push(columns.iter().map(|(_, cell)| cell(item)).collect::<Vec<String>>());
    }
    table(caption, &headings, &rows)
}

//! The page of a month.

use std::collections::BTreeSet;

use maud::{Html, html};
use overlay_air_rules::daily::{Statistic, hours_min};
use overlay_air_rules::kind::Kind;
use overlay_air_rules::limits::DailyLimit;
use overlay_air_rules::units::unit_for;
use overlay_core::plural::plural;
use overlay_output::html::chart::{Axis, Chart, Mark, Series};
use overlay_output::html::page::table;

use super::labels::{month_label, unit_label};
use super::map::{self, Place};
use super::monthly_quality::{self, amount, number};
use super::outline::{Entry, Figure, Outline, Remark, Tone};
use crate::operations::report::{COVERED_SHARE_MIN, Cells, Day, Exceedance, MonthReport, Report, weekday};

const WEEKDAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

/// Formats the figures of a month as an outline.
pub fn outline(report: &MonthReport) -> Outline {
    let MonthReport { pollutants, cells, .. } = report;
    let mut hints = Vec::new();
    let mut notices = Vec::new();
    if pollutants.iter().any(|pollutant| pollutant.is_wide) {
        notices.push("The sites are far apart, so their median describes no one place.".to_owned());
        hints.push("to report on one place, add --site SITE, or --near LAT,LON --within DISTANCE".to_owned());
    }
    if pollutants.iter().any(|pollutant| !pollutant.is_over) {
        notices.push("This month is not over, so all figures are provisional.".to_owned());
    }
    if pollutants.iter().any(Report::has_unlisted_rules) {
        notices.push("Flags or calibrations were applied that this report cannot list.".to_owned());
    }
    Outline {
        hints,
        notices,
        is_stale: false,
        is_internal: report.is_internal,
        period: month_label(report.month),
        site_count: BTreeSet::from_iter(pollutants.iter().flat_map(Report::contributors).map(|site| &site.id)).len(),
        entries: pollutants.iter().enumerate().map(|(index, pollutant)| entry(pollutant, cells, index == 0)).collect(),
        method: method(&pollutants[0]),
        created_utc: report.created_utc.clone(),
    }
}

fn entry(report: &Report, cells: &Cells, is_worst: bool) -> Entry {
    let (tone, mut verdict) = verdict(report);
    let doubtful = report.sites.iter().filter(|site| !site.doubtful_days.is_empty()).count();
    if doubtful > 0 {
        let separator = if verdict.1.is_empty() { "" } else { "; " };
        verdict.1 += &format!("{separator}without doubtful days of {}", plural(doubtful, "sensor"));
    }
    let section = html! {
        div class="pair" {
            (site_map(report, cells))
            (daily_chart(report))
        }
        details open[is_worst] {
            summary { "Sites and days" }
            (ranking(report))
            (calendar(report))
            (advice(report))
            (limits(report))
            (patterns(report))
        }
        details {
            summary { "Quality of the data" }
            (monthly_quality::sections(report))
        }
    };
    Entry { parameter: report.parameter.clone(), figure: figure(report), tone, verdict, trend: trend(report), section }
}

/// Returns the area's highest day.
fn figure(report: &Report) -> Figure {
    let lead = report.lead().filter(|row| row.highest.is_some());
    let worst = report.days.iter().reduce(|worst, day| if day.value > worst.value { day } else { worst });
    let highest = match lead {
        Some(row) => row.highest.zip(Some(row.highest_sites)),
        None => worst.and_then(|day| day.value.zip(Some(day.complete_sites))),
    };
    let Some((value, sites)) = highest else { return Figure::default() };
    let statistic = lead.and_then(|row| row.limit.statistic).unwrap_or(report.statistic);
    let place = match Vec::from_iter(report.contributors()).as_slice() {
        [only] => format!(" at {}", only.label),
        _ if sites == 1 => ", from 1 site".to_owned(),
        _ => format!(", median of {sites} sites"),
    };
    Figure {
        value: amount(report, value),
        basis: format!("{}{place}", highest_label(statistic).to_lowercase()),
        limit: lead.map(|row| (row.limit.value.to_string(), row.limit.name.clone())),
        ratio: lead.filter(|row| row.limit.value > 0.0).map(|row| value / row.limit.value),
        completeness: 100.0 * lead.map_or(report.rated_days(), |row| row.compared_days) as f64
            / report.days.len() as f64,
    }
}

/// Judges the days. A day above a limit is no breach, because most limits allow some in a year.
fn verdict(report: &Report) -> (Tone, Remark) {
    let lead = report.lead();
    let days = |count: usize| plural(count, "day");
    if let Some(row) = lead {
        let at_sites = format!("on {}", days(row.any_site_days));
        if row.area_days > 0 {
            let beyond =
                if row.any_site_days > row.area_days { format!("at some site {at_sites}") } else { String::new() };
            return (Tone::Above, Remark(format!("Above on {} of {}", row.area_days, days(row.compared_days)), beyond));
        }
        if row.any_site_days > 0 {
            return (Tone::Doubtful, Remark::new("Above at some sites", &at_sites));
        }
        if report.is_possibly_above() {
            return (Tone::Doubtful, Remark::new("Possibly above", "on incomplete days"));
        }
    }
    let reason = match lead {
        _ if report.rated_days() == 0 => "no complete day",
        None if unit_for(&report.parameter, &report.unit).is_none() => "unknown unit",
        None => return (Tone::Unknown, Remark::new("No daily limit", "")),
        Some(row) if row.compared_days == 0 => "the readings lack the limit's statistic",
        Some(row) => {
            let stricter = report.limits.iter().find(|other| other.area_days > 0);
            let other = stricter.map(|other| format!("above the {} on {}", other.limit.name, days(other.area_days)));
            let is_covered = row.compared_days as f64 >= COVERED_SHARE_MIN * report.days.len() as f64;
            let tone = if is_covered { Tone::Within } else { Tone::Unknown };
            return (tone, Remark(format!("Within limit on {}", days(row.compared_days)), other.unwrap_or_default()));
        }
    };
    (Tone::Unknown, Remark::new("No verdict", reason))
}

fn trend(report: &Report) -> Remark {
    let Some((month, rise)) = report.change else { return Remark::new("Unknown", "needs two full months") };
    let change = amount(report, rise.abs());
    let earlier = month_label(month);
    if change == amount(report, 0.0) {
        return Remark("No change".to_owned(), format!("mean as in {earlier}"));
    }
    let (text, side) = if rise > 0.0 { ("↗ Higher", "above") } else { ("↘ Lower", "below") };
    Remark(text.to_owned(), format!("mean {change} {side} {earlier}"))
}

fn site_map(report: &Report, cells: &Cells) -> Html {
    let mut places = Vec::new();
    for site in report.contributors() {
        let figure = site.excess.map(|excess| (excess, excess_label(report, excess)));
        places.push(Place { id: &site.id, label: &site.label, figure });
    }
    map::figure("Sites against the median", "Compared on the same days.", &places, cells)
}

fn excess_label(report: &Report, excess: f64) -> String {
    // Adding zero removes the sign of -0.
    if report.is_relative() { format!("{:+}%", excess.round() + 0.0) } else { format!("{excess:+.1}") }
}

fn calendar(report: &Report) -> Html {
    let mut cells: Vec<Option<&Day>> = vec![None; weekday(report.month.first())];
    cells.extend(report.days.iter().map(Some));
    cells.resize(cells.len().next_multiple_of(WEEKDAYS.len()), None);
    let rated = report.rules.rated_statistic();
    html! {
        table class="calendar" {
            caption {
                "The area's daily value, in " (unit_label(&report.unit))
                @if rated != report.statistic && report.days.iter().any(|day| day.category.is_some()) {
                    ", and the category of the day's " (statistic_label(rated))
                }
            }
            thead {
                tr {
                    @for name in WEEKDAYS {
                        th scope="col" { (name) }
                    }
                }
            }
            tbody {
                @for week in cells.chunks(WEEKDAYS.len()) {
                    tr {
                        @for cell in week {
                            @if let Some(day) = cell {
                                (calendar_day(report, day))
                            } @else {
                                td {}
                            }
                        }
                    }
                }
            }
        }
    }
}

fn calendar_day(report: &Report, day: &Day) -> Html {
    let (_, _, day_of_month) = day.date.ymd();
    let style = day.category.map(|category| format!("--category: {}", category.color));
    html! {
        td class="day" style=[style] {
            time datetime=(day.date.to_string()) { (day_of_month) }
            strong { (number(report, day.value)) }
            @if let Some(category) = day.category {
                span { (category.name) }
                @if let Some(worst) = day.highest_category.filter(|worst| worst.from > category.from) {
                    small { "Worst site: " (worst.name) }
                }
            }
            @if day.complete_sites > 0 {
                small { (plural(day.complete_sites, "site")) }
            }
            @if day.incomplete_sites > 0 {
                small { (day.incomplete_sites) " incomplete" }
            }
        }
    }
}

/// Returns the health advice for each category of the calendar, unless the median describes no place.
fn advice(report: &Report) -> Html {
    if report.is_wide {
        return Html::default();
    }
    let scale = report.rules.jurisdiction.index().scale();
    let mut rows = Vec::new();
    for listed in scale.categories {
        let of_area = report.days.iter().filter_map(|day| day.category).filter(|it| it.from == listed.from).count();
        let of_worst =
            report.days.iter().filter_map(|day| day.highest_category).filter(|it| it.from == listed.from).count();
        if of_area + of_worst > 0 {
            rows.push(vec![
                listed.name.to_owned(),
                of_area.to_string(),
                of_worst.to_string(),
                listed.advice.to_owned(),
            ]);
        }
    }
    if rows.is_empty() && report.rules.pollutant.is_some() && report.rated_days() > 0 {
        return html! { p { "The " (scale.label) " does not rate these daily values. That does not mean that the air was clean." } };
    }
    let heading = format!("Advice, based on that of the {}", scale.advice_source);
    let headings = ["Category", ">Days in the area", ">Days at the worst site", heading.as_str()];
    table(&format!("Categories of the {}", scale.label), &headings, &rows)
}

fn limits(report: &Report) -> Html {
    let mut rows = Vec::new();
    for row in &report.limits {
        let mut cells = vec![limit_label(report, &row.limit)];
        for days in [row.area_days, row.any_site_days] {
            cells.push(if row.compared_days > 0 { days.to_string() } else { "–".to_owned() });
        }
        cells.push(row.incomplete_site_days.to_string());
        rows.push(cells);
    }
    let headings = ["Limit", ">The area", ">At least one site", ">Incomplete site-days, not counted"];
    html! {
        (table("Days above each limit", &headings, &rows))
        p class="note" {
            @for Exceedance { limit, .. } in &report.limits {
                @if let Some(from) = limit.exceeded_from {
                    "The " (limit.name) " applies to rounded values, so it is exceeded from " (from) " "
                    (unit_label(&report.unit)) ". "
                }
            }
        }
    }
}

fn daily_chart(report: &Report) -> Html {
    let worst = report.days.iter().reduce(|worst, day| if day.highest > worst.highest { day } else { worst });
    let Some((worst, mean)) = worst.zip(report.mean) else { return Html::default() };
    let mut series = vec![Series::by_category("Median", Mark::Bars, report.days.iter().map(|day| day.value))];
    if report.contributors().count() > 1 {
        series.push(Series::by_category("Highest site", Mark::Points, report.days.iter().map(|day| day.highest)));
    }
    let drawn = report.limits.iter().filter(|row| row.limit.statistic.is_none_or(|it| it == report.statistic));
    let chart = Chart {
        title: format!("Daily {} of {}", statistic_label(report.statistic), report.parameter),
        x_axis: Axis::Categories((1..=report.days.len()).map(|day| day.to_string()).collect()),
        x_label: report.month.name().to_owned(),
        y_label: unit_label(&report.unit).to_owned(),
        series,
        limits: drawn.map(|row| (row.limit.name.clone(), row.limit.value)).collect(),
    };
    let mut description = format!(
        "{} of {}: {}. Highest at any site: {}",
        mean_label(report),
        plural(report.rated_days(), "day"),
        number(report, Some(mean)),
        number(report, worst.highest)
    );
    if let Some(category) = worst.highest_category
        && report.rules.rated_statistic() == report.statistic
    {
        description += &format!(", “{}”", category.name);
    }
    chart.figure(&(description + "."))
}

fn ranking(report: &Report) -> Html {
    let mut headings = vec!["Site".to_owned(), ">Against the median, same days".to_owned()];
    headings.extend([&mean_label(report), highest_label(report.statistic)].map(|name| format!(">{name}")));
    for Exceedance { limit, .. } in &report.limits {
        headings.push(format!(">Days above {}{}", limit.value, basis(report, limit)));
    }
    headings.push(">Complete days".to_owned());
    let mut rows = Vec::new();
    for site in &report.sites {
        let excess = site.excess.map_or("not comparable".to_owned(), |excess| excess_label(report, excess));
        let mut cells = vec![site.label.clone(), excess, number(report, site.mean), number(report, site.highest)];
        for days in &site.days_above {
            cells.push(days.map_or("–".to_owned(), |days| days.to_string()));
        }
        cells.push(site.complete_days.to_string());
        rows.push(cells);
    }
    let caption = format!("{} by site, in {}", report.parameter, unit_label(&report.unit));
    table(&caption, &Vec::from_iter(headings.iter().map(String::as_str)), &rows)
}

fn patterns(report: &Report) -> Html {
    let hours = (0..24).map(|hour| format!("{hour:02}:00")).collect();
    let weekdays = WEEKDAYS.map(str::to_owned).into();
    let by_hour = if report.rules.kind == Kind::Level { "Mean of the decibels" } else { "Mean" };
    html! {
        div class="pair" {
            (pattern(report, format!("{by_hour} by hour"), hours, &report.by_hour))
            (pattern(report, format!("{} by weekday", mean_label(report)), weekdays, &report.by_weekday))
        }
    }
}

fn pattern(report: &Report, title: String, labels: Vec<String>, values: &[Option<f64>]) -> Html {
    let present = values.iter().zip(&labels).filter_map(|(value, label)| Some(((*value)?, label)));
    let Some((highest, label)) = present.reduce(|best, next| if next.0 > best.0 { next } else { best }) else {
        return Html::default();
    };
    let description = format!("Highest: {label}, with {}.", amount(report, highest));
    let chart = Chart {
        title,
        x_axis: Axis::Categories(labels),
        x_label: String::new(),
        y_label: unit_label(&report.unit).to_owned(),
        series: vec![Series::by_category("Mean", Mark::Bars, values.iter().copied())],
        limits: Vec::new(),
    };
    chart.figure(&description)
}

fn method(report: &Report) -> Html {
    let jurisdiction = report.rules.jurisdiction;
    let zones = match report.time_zones.first() {
        Some(zone) if report.time_zones.len() == 1 => zone.clone(),
        _ => plural(report.time_zones.len(), "time zone"),
    };
    html! {
        p {
            "Rules: " (jurisdiction.label()) ". Readings are averaged by hour and checked. Only complete days "
            "count, which normally have " ((hours_min(jurisdiction) * 100).div_ceil(24)) "% of their hours. The area's day is "
            "the median of its sites. Times are standard time (" (zones) ")."
        }
        p {
            "Most limits allow some days above them in a year, so such a day is not by itself a breach. A trend compares "
            "the sites that measured in both months, and may be due to the weather. One episode can shape the patterns."
        }
    }
}

fn statistic_label(statistic: Statistic) -> String {
    statistic.name().replace("max", "highest")
}

fn highest_label(statistic: Statistic) -> &'static str {
    match statistic {
        Statistic::Mean | Statistic::Sum => "Highest day",
        Statistic::Max1Hour => "Highest hour",
        Statistic::Max8Hour => "Highest 8 hours",
    }
}

/// Names what the means of the report are.
fn mean_label(report: &Report) -> String {
    match report.averaged {
        Statistic::Mean => "Mean".to_owned(),
        other => format!("Average daily {}", statistic_label(other)),
    }
}

fn limit_label(report: &Report, limit: &DailyLimit) -> String {
    format!("{} {}{} ({})", limit.value, unit_label(&report.unit), basis(report, limit), limit.name)
}

/// Names the statistic of a limit, unless it is that of the daily values.
fn basis(report: &Report, limit: &DailyLimit) -> String {
    match limit.statistic {
        Some(statistic) if statistic != report.statistic => format!(" as the day's {}", statistic_label(statistic)),
        _ => String::new(),
    }
}

//! The page of a month.

use maud::{Html, html};
use overlay_air_rules::daily::{Statistic, hours_min};
use overlay_air_rules::kind::Kind;
use overlay_air_rules::limits::DailyLimit;
use overlay_air_rules::units::unit_for;
use overlay_core::air_index::Category;
use overlay_core::plural::{agree, plural};
use overlay_output::html::chart::{Axis, Chart, Mark, Series};
use overlay_output::html::page::{document, table};

use super::labels::{INTERNAL_NOTICE, STALE_NOTICE, minute, unit_label};
use super::monthly_quality::{self, amount, number};
use crate::operations::report::{Day, Exceedance, Report, weekday};

/// The default heading.
pub const TITLE: &str = "Air quality report";

const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

/// Returns the caveats of a report. `is_stale` says that it may lack the latest writes.
pub fn notices(report: &Report, is_stale: bool) -> Vec<&'static str> {
    let mut notices = Vec::new();
    if report.is_internal {
        notices.push(INTERNAL_NOTICE);
    }
    if report.is_wide {
        notices.push(
            "The sites are far apart, so their median says little about any one place. No health advice is given.",
        );
    }
    if !report.is_over {
        notices.push("This month is not over, so all figures are provisional.");
    }
    if is_stale {
        notices.push(STALE_NOTICE);
    }
    if report.has_unlisted_rules() {
        notices.push("Flags or calibrations were applied, but the token that wrote this report cannot list them.");
    }
    notices
}

/// Returns the page. `notices` are shown above everything else. [`document`] describes `console`.
pub fn render(report: &Report, title: &str, notices: &[&str], console: &[(&str, &[u8])]) -> String {
    let (year, _, _) = report.month.first().ymd();
    let subtitle = format!("{} in {} {year}", report.parameter, report.month.name());
    let content = html! {
        @for notice in notices {
            p class="notice" { (notice) }
        }
        h2 { "Summary" }
        p { (introduction(report)) }
        ul id="summary" {
            @for sentence in summary(report) {
                li { (sentence) }
            }
        }
        h2 { "Calendar" }
        (calendar(report))
        (advice(report))
        h2 { "Days above the limits" }
        (limits(report))
        (daily_chart(report))
        h2 { "Ranking of the sites" }
        (ranking(report))
        h2 { "Daily and weekly patterns" }
        (patterns(report))
        (monthly_quality::sections(report))
        h2 { "Method" }
        (method(report))
    };
    document(title, &subtitle, &content, console)
}

/// Explains the parameter and the values that the summary quotes.
fn introduction(report: &Report) -> String {
    let parameter = match report.parameter.as_str() {
        "PM2.5" => "PM2.5 is fine particles, such as those of smoke and exhaust. ",
        "PM10" => "PM10 is particles that can be inhaled, such as dust and smoke. ",
        _ => "",
    };
    format!(
        "{parameter}A site's daily value is the day's {}. The area's is the median of the sites: half are at or above \
         it, and half at or below.",
        statistic_label(report.statistic)
    )
}

/// Describes a value with its date, and with its category unless the index rates another statistic.
fn peak(report: &Report, day: &Day, value: Option<f64>, category: Option<&Category>) -> String {
    let (_, _, day_of_month) = day.date.ymd();
    let unit = unit_label(&report.unit);
    let text = format!("{day_of_month} {}, at {} {unit}", report.month.name(), number(report, value));
    match category {
        Some(category) if report.rules.rated_statistic() == report.statistic => {
            format!("{text}, rated “{}”", category.name)
        }
        _ => text,
    }
}

fn summary(report: &Report) -> Vec<String> {
    let mut sentences = Vec::new();
    let averaged = mean_label(report).to_lowercase();
    let rated_days = plural(report.rated_days(), "day");
    if let Some(mean) = report.mean
        && let Some((area_index, _)) = extreme(report.days.iter().map(|day| day.value), 1.0)
        && let Some((site_index, _)) = extreme(report.days.iter().map(|day| day.highest), 1.0)
    {
        let area = &report.days[area_index];
        sentences.push(format!(
            "The {averaged} of all sites was {} over {rated_days}. The area's daily value was highest on {}.",
            amount(report, mean),
            peak(report, area, area.value, area.category)
        ));
        if report.sites.len() > 1 {
            let worst = &report.days[site_index];
            sentences.push(format!(
                "The highest daily value of a single site was on {}.",
                peak(report, worst, worst.highest, worst.highest_category)
            ));
        }
        sentences.extend(report.limits.iter().map(|row| describe_exceedance(report, row)));
    } else {
        sentences.push("No site has a complete day, so the month cannot be rated.".to_owned());
    }
    sentences.extend(unknown_unit(report));
    let ranked: Vec<_> = report.sites.iter().filter(|site| site.is_ranked).collect();
    if let [first, .., last] = ranked.as_slice()
        && let Some((high, low)) = first.mean.zip(last.mean)
    {
        sentences.push(format!(
            "Among the ranked sites, the {averaged} was highest at {} ({}), and lowest at {} ({}).",
            first.label,
            amount(report, high),
            last.label,
            amount(report, low)
        ));
    }
    if ranked.first().is_some_and(|first| report.sites.iter().any(|site| site.mean > first.mean)) {
        sentences.push(format!("A site with too few days to be ranked had a higher {averaged} than any ranked site."));
    }
    sentences.extend(describe_doubts(report));
    let complete: usize = report.sites.iter().map(|site| site.complete_days).sum();
    let omitted: usize = report.omitted_sites.values().sum();
    let others = if omitted > 0 { format!(", and leaves out {omitted}") } else { String::new() };
    let site_days: usize = report.sites.iter().map(|site| report.days.len().saturating_sub(site.days_before)).sum();
    let share =
        if complete == 0 { "none is".to_owned() } else { format!("{complete} {}", agree(complete, "is", "are")) };
    sentences.push(format!(
        "The report covers {}{others}. Of {} from each site's first reading in the month, {share} complete.",
        plural(report.sites.len(), "site"),
        plural(site_days, "site-day")
    ));
    sentences.extend(describe_instruments(report));
    sentences
}

fn describe_exceedance(report: &Report, row: &Exceedance) -> String {
    let limit = limit_label(report, &row.limit);
    let site_days = plural(row.any_site_days, "day");
    if row.compared_days == 0 {
        return format!("No day could be compared with {limit}, because the readings lack that statistic.");
    }
    if row.any_site_days == 0 {
        return format!("No site had a complete day above {limit}.");
    }
    if row.area_days == 0 {
        return format!("The area was never above {limit}, but at least one site was on {site_days}.");
    }
    let area = format!("The area was above {limit} on {} of {}.", row.area_days, plural(row.compared_days, "day"));
    if report.sites.len() == 1 {
        return area;
    }
    format!("{area} At least one site was above it on {site_days}.")
}

/// Counts the days of probably faulty sensors, if there are any.
fn describe_doubts(report: &Report) -> Option<String> {
    let sensors = report.sites.iter().filter(|site| !site.doubtful_days.is_empty()).count();
    if sensors == 0 {
        return None;
    }
    let days: usize = report.sites.iter().map(|site| site.doubtful_days.len()).sum();
    Some(format!(
        "These figures leave out {} of {} that may have been faulty, or in very local air. See “Excluded data”.",
        plural(days, "daily value"),
        plural(sensors, "sensor")
    ))
}

/// Counts the monitors and the calibrated sensors, if there are any.
fn describe_instruments(report: &Report) -> Option<String> {
    let monitors = report.sites.iter().filter(|site| site.is_agency).count();
    let corrected = report.sites.iter().filter(|site| !site.is_agency && site.calibrated_hours > 0).count();
    if monitors + corrected == 0 {
        return None;
    }
    let mut kinds = Vec::new();
    for (count, noun, quality) in [
        (monitors, "agency monitor", ""),
        (corrected, "sensor", " with a calibration or correction"),
        (report.sites.len() - monitors - corrected, "other site", ""),
    ] {
        if count > 0 {
            kinds.push(format!("{}{quality}", plural(count, noun)));
        }
    }
    let last = kinds.pop()?;
    let list = if kinds.is_empty() { last } else { format!("{} and {last}", kinds.join(", ")) };
    Some(format!("The readings come from {list}."))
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
                        th scope="col" { (abbreviation(name)) }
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
            small { (plural(day.complete_sites, "site")) }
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

/// Returns a sentence that says what an unknown unit keeps out of the report.
fn unknown_unit(report: &Report) -> Option<String> {
    let Report { parameter, unit, .. } = report;
    if unit_for(parameter, unit).is_some() {
        return None;
    }
    let subject = if unit.is_empty() { "The unit".to_owned() } else { format!("The unit “{unit}”") };
    Some(format!(
        "{subject} of {parameter} is unknown, so no day was rated by an index or compared with the usual limits."
    ))
}

fn limits(report: &Report) -> Html {
    if report.limits.is_empty() {
        let reason = unknown_unit(report);
        return html! { p { (reason.as_deref().unwrap_or("No limit applies to single days of this parameter.")) } };
    }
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
            "Most limits allow some days or hours above them in a year, so such a day is not by itself a breach."
        }
    }
}

fn daily_chart(report: &Report) -> Html {
    if report.rated_days() == 0 {
        return Html::default();
    }
    let drawn = report.limits.iter().filter(|row| row.limit.statistic.is_none_or(|it| it == report.statistic));
    let chart = Chart {
        title: "Daily values".to_owned(),
        x_axis: Axis::Categories((1..=report.days.len()).map(|day| day.to_string()).collect()),
        x_label: format!("Day of {}", report.month.name()),
        y_label: y_label(report),
        series: vec![
            Series::by_category("Area (median)", Mark::Bars, report.days.iter().map(|day| day.value)),
            Series::by_category("Highest site", Mark::Points, report.days.iter().map(|day| day.highest)),
        ],
        limits: drawn.map(|row| (row.limit.name.clone(), row.limit.value)).collect(),
    };
    chart.figure("The bars are the values of the calendar, and the dots those of each day's highest site.")
}

fn ranking(report: &Report) -> Html {
    let above: Vec<String> = report
        .limits
        .iter()
        .map(|row| format!(">Days above {}{}", row.limit.value, basis(report, &row.limit)))
        .collect();
    let mean = format!(">{}", mean_label(report));
    let highest = match report.statistic {
        Statistic::Mean | Statistic::Sum => ">Highest day",
        Statistic::Max1Hour => ">Highest hour",
        Statistic::Max8Hour => ">Highest 8 hours",
    };
    let mut headings = vec![">Rank", "Site", mean.as_str(), highest];
    headings.extend(above.iter().map(String::as_str));
    headings.push(">Complete days");
    let mut ranked = Vec::new();
    let mut unranked = Vec::new();
    for (index, site) in report.sites.iter().enumerate() {
        let mut cells = vec![site.label.clone()];
        if site.is_ranked {
            cells = vec![(index + 1).to_string(), site.label.clone(), number(report, site.mean)];
        }
        cells.push(number(report, site.highest));
        for days in &site.days_above {
            cells.push(days.map_or("–".to_owned(), |days| days.to_string()));
        }
        cells.push(site.complete_days.to_string());
        let rows = if site.is_ranked { &mut ranked } else { &mut unranked };
        rows.push(cells);
    }
    let unranked_headings = [&["Site"][..], &headings[3..]].concat();
    let unit = unit_label(&report.unit);
    html! {
        (table(&format!("Sites by the mean of their complete days, in {unit}"), &headings, &ranked))
        (table(&format!("Sites with too few complete days to compare, in {unit}"), &unranked_headings, &unranked))
        p class="note" {
            "A site has a rank and a mean if it is complete on at least 75% of the days that have a value. A site "
            "with fewer may have missed the worst days."
        }
    }
}

fn patterns(report: &Report) -> Html {
    let hours: Vec<String> = (0..24).map(|hour| format!("{hour:02}:00")).collect();
    let weekdays = WEEKDAYS.map(str::to_owned);
    html! {
        (pattern(report, "Mean of all sites by hour", "Hour (local standard time)", &hours, &report.by_hour))
        @if report.sites.iter().any(|site| !site.doubtful_days.is_empty()) {
            p class="note" { "Sensors with a doubtful day are left out of the pattern by hour." }
        }
        @if report.rules.kind == Kind::Level {
            p class="note" { "The pattern by hour averages decibels. All other means are equivalent levels." }
        }
        (pattern(report, &format!("{} of the area by weekday", mean_label(report)), "Day of the week", &weekdays, &report.by_weekday))
        p class="note" { "A month has each weekday only four or five times, so one episode can shape these patterns." }
    }
}

fn pattern(report: &Report, title: &str, x_label: &str, labels: &[String], values: &[Option<f64>]) -> Html {
    let Some((high_index, high)) = extreme(values.iter().copied(), 1.0) else {
        return html! { p { (title) ": there are no values." } };
    };
    let (low_index, low) = extreme(values.iter().copied(), -1.0).unwrap_or((high_index, high));
    let chart = Chart {
        title: title.to_owned(),
        x_axis: Axis::Categories(labels.to_vec()),
        x_label: x_label.to_owned(),
        y_label: y_label(report),
        series: vec![Series::by_category("Mean", Mark::Bars, values.iter().copied())],
        limits: Vec::new(),
    };
    chart.figure(&format!(
        "Highest: {}, with {}. Lowest: {}, with {}.",
        labels[high_index],
        amount(report, high),
        labels[low_index],
        amount(report, low)
    ))
}

fn method(report: &Report) -> Html {
    let jurisdiction = report.rules.jurisdiction;
    let zones = match report.time_zones.first() {
        Some(zone) if report.time_zones.len() == 1 => zone.clone(),
        _ => plural(report.time_zones.len(), "time zone"),
    };
    html! {
        p {
            "Readings are averaged by hour, checked and calibrated. Daily values follow the rules of this jurisdiction: "
            (jurisdiction.label()) ". A complete day normally has " ((hours_min(jurisdiction) * 100).div_ceil(24)) "% of its sampled "
            "hours, and only complete days are rated and averaged. A site-day is one day at one site. Days and hours "
            "are in the standard time of each site (" (zones) "), without daylight saving time."
        }
        p class="note" { "Written by Overlay " (env!("CARGO_PKG_VERSION")) " on " (minute(&report.created_utc)) " UTC." }
    }
}

/// Returns the index and the value of the first maximum, or of the first minimum if `sign` is negative.
fn extreme(values: impl Iterator<Item = Option<f64>>, sign: f64) -> Option<(usize, f64)> {
    let present = values.enumerate().filter_map(|(index, value)| Some((index, value?)));
    present.reduce(|best, next| if sign * next.1 > sign * best.1 { next } else { best })
}

fn abbreviation(weekday: &str) -> &str {
    &weekday[..3]
}

fn statistic_label(statistic: Statistic) -> String {
    statistic.name().replace("max", "highest")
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

fn y_label(report: &Report) -> String {
    format!("{} ({})", report.parameter, unit_label(&report.unit))
}

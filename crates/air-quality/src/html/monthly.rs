//! The page of a month.

use maud::{Markup, html};
use overlay_air_rules::units::unit_for;
use overlay_core::air_index::{AirIndex, Category};
use overlay_core::plural::{agree, plural};

use super::chart::{Axis, Chart, Mark, Series};
use super::page::{document, minute, table, unit_label};
use crate::operations::report::{Day, Exceedance, Limit, Report, weekday};

/// The default heading.
pub const TITLE: &str = "Air quality report";

const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

/// The statuses of `TABLE_checked`, with their meaning for readers.
const STATUSES: [(&str, &str); 11] = [
    ("ok", "Used: the hour passed all checks."),
    ("extrapolated", "Used, but outside the range in which the sensor was calibrated."),
    ("one channel", "Used: the sensor's two channels differed, and its neighbours confirmed one."),
    ("flagged", "Excluded by the operator."),
    ("out of range", "Excluded: the readings were impossible, or a code for an error."),
    ("incomplete", "Excluded: fewer than 75% of the hour's readings arrived."),
    ("stuck", "Excluded: the sensor repeated one value for hours."),
    ("channel missing", "Excluded: one of the sensor's two channels was silent."),
    ("channels disagree", "Excluded: the sensor's two channels differed too much."),
    ("unconfirmed", "Excluded: the neighbouring sites contradicted the sensor for hours."),
    ("no humidity", "Excluded: the correction needs the humidity, which was missing."),
];

/// Returns the caveats of a report. `is_stale` says that it may lack the latest writes.
pub fn notices(report: &Report, is_stale: bool) -> Vec<&'static str> {
    let mut notices = Vec::new();
    if report.is_wide {
        notices.push(
            "The sites are far apart, so their median says little about any one place. No health advice is given.",
        );
    }
    if !report.is_over {
        notices.push("This month is not over, so all figures are provisional.");
    }
    if is_stale {
        notices.push("The server could not confirm that it has the latest readings, so some may be missing.");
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
        h2 { "Completeness" }
        (completeness(report))
        h2 { "Excluded data" }
        (exclusions(report))
        h2 { "Calibrations" }
        (calibrations(report))
        (errors(report))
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
        report.statistic.replace("max", "highest")
    )
}

/// Describes a value with its date and category.
fn peak(report: &Report, day: &Day, value: Option<f64>, category_number: Option<i8>) -> String {
    let (_, _, day_of_month) = day.date.ymd();
    let unit = unit_label(&report.unit);
    let text = format!("{day_of_month} {}, at {} {unit}", report.month.name(), number(report, value));
    match category_number.and_then(|number| AirIndex::Us.scale().category(number)) {
        Some(category) => format!("{text}, rated “{}”", category.name),
        None => text,
    }
}

fn summary(report: &Report) -> Vec<String> {
    let mut sentences = Vec::new();
    let rated_days = plural(report.rated_days(), "day");
    if let Some(mean) = report.mean()
        && let Some((area_index, _)) = extreme(report.days.iter().map(|day| day.value), 1.0)
        && let Some((site_index, _)) = extreme(report.days.iter().map(|day| day.highest), 1.0)
    {
        let area = &report.days[area_index];
        sentences.push(format!(
            "The area's daily value averaged {} over {rated_days}. It was highest on {}.",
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
            "Among the ranked sites, the mean was highest at {} ({}), and lowest at {} ({}).",
            first.label,
            amount(report, high),
            last.label,
            amount(report, low)
        ));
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
    if row.any_site_days == 0 {
        return format!("No site had a complete day above {limit}.");
    }
    if row.area_days == 0 {
        return format!("The area was never above {limit}, but at least one site was on {site_days}.");
    }
    let area = format!("The area was above {limit} on {} of {}.", row.area_days, plural(report.rated_days(), "day"));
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

fn calendar(report: &Report) -> Markup {
    let mut cells: Vec<Option<&Day>> = vec![None; weekday(report.month.first())];
    cells.extend(report.days.iter().map(Some));
    cells.resize(cells.len().next_multiple_of(WEEKDAYS.len()), None);
    html! {
        table class="calendar" {
            caption { "The area's daily value, in " (unit_label(&report.unit)) }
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

fn calendar_day(report: &Report, day: &Day) -> Markup {
    let (_, _, day_of_month) = day.date.ymd();
    let style = category(day).map(|category| format!("--category: {}", category.color));
    html! {
        td class="day" style=[style] {
            time datetime=(day.date.to_string()) { (day_of_month) }
            strong { (number(report, day.value)) }
            @if let Some(category) = category(day) {
                span { (category.name) }
            }
            small { (plural(day.complete_sites, "site")) }
            @if day.incomplete_sites > 0 {
                small { (day.incomplete_sites) " incomplete" }
            }
        }
    }
}

/// Returns the health advice for each category of the calendar, unless the median describes no place.
fn advice(report: &Report) -> Markup {
    if report.is_wide {
        return Markup::default();
    }
    let scale = AirIndex::Us.scale();
    let mut rows = Vec::new();
    for listed in scale.categories {
        let days = report.days.iter().filter_map(category).filter(|category| category.from == listed.from).count();
        if days > 0 {
            rows.push(vec![listed.name.to_owned(), days.to_string(), listed.advice.to_owned()]);
        }
    }
    let heading = format!("Advice, based on that of the {}", scale.advice_source);
    table("Categories of the US AQI", &["Category", ">Days", heading.as_str()], &rows)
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

fn limits(report: &Report) -> Markup {
    if report.limits.is_empty() {
        let reason = unknown_unit(report);
        return html! { p { (reason.as_deref().unwrap_or("No limit was chosen for this parameter.")) } };
    }
    let mut rows = Vec::new();
    for row in &report.limits {
        let mut cells = vec![limit_label(report, &row.limit)];
        cells.extend([row.area_days, row.any_site_days, row.incomplete_site_days].map(|days| days.to_string()));
        rows.push(cells);
    }
    let headings = ["Limit", ">The area", ">At least one site", ">Incomplete site-days, not counted"];
    html! {
        (table("Days above each limit", &headings, &rows))
        @if let Some(from) = report.limits.iter().find_map(|row| row.limit.exceeded_from) {
            p class="note" {
                "The US rules (40 CFR 50) round daily values, so their standard is exceeded from " (from) " "
                (unit_label(&report.unit)) ". Most limits allow some days above them in a year, so such a day is not "
                "by itself a breach."
            }
        }
    }
}

fn daily_chart(report: &Report) -> Markup {
    if report.rated_days() == 0 {
        return Markup::default();
    }
    let chart = Chart {
        title: "Daily values".to_owned(),
        x_axis: Axis::Categories((1..=report.days.len()).map(|day| day.to_string()).collect()),
        x_label: format!("Day of {}", report.month.name()),
        y_label: y_label(report),
        series: vec![
            Series::by_category("Area (median)", Mark::Bars, report.days.iter().map(|day| day.value)),
            Series::by_category("Highest site", Mark::Points, report.days.iter().map(|day| day.highest)),
        ],
        limits: report.limits.iter().map(|row| (row.limit.name.clone(), row.limit.value)).collect(),
    };
    chart.figure("The bars are the values of the calendar, and the dots those of each day's highest site.")
}

fn ranking(report: &Report) -> Markup {
    let above: Vec<String> = report.limits.iter().map(|row| format!(">Days above {}", row.limit.value)).collect();
    let mut headings = vec![">Rank", "Site", ">Mean", ">Highest day"];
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
            cells.push(if site.complete_days > 0 { days.to_string() } else { "–".to_owned() });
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

fn patterns(report: &Report) -> Markup {
    let hours: Vec<String> = (0..24).map(|hour| format!("{hour:02}:00")).collect();
    let weekdays = WEEKDAYS.map(str::to_owned);
    html! {
        (pattern(report, "Mean of all sites by hour", "Hour (local standard time)", &hours, &report.by_hour))
        @if report.sites.iter().any(|site| !site.doubtful_days.is_empty()) {
            p class="note" { "Sensors with a doubtful day are left out of the pattern by hour." }
        }
        (pattern(report, "Mean of the area by weekday", "Day of the week", &weekdays, &report.by_weekday))
        p class="note" { "A month has each weekday only four or five times, so one episode can shape these patterns." }
    }
}

fn pattern(report: &Report, title: &str, x_label: &str, labels: &[String], values: &[Option<f64>]) -> Markup {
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

fn completeness(report: &Report) -> Markup {
    let mut sites: Vec<_> = report.sites.iter().collect();
    sites.sort_by_key(|site| site.complete_days);
    let mut rows = Vec::new();
    for site in sites {
        let missing_days =
            report.days.len().saturating_sub(site.days_before + site.complete_days + site.incomplete_days);
        let mut cells = vec![site.label.clone(), format!("{} {}", site.days_before + 1, report.month.name())];
        cells.extend([site.complete_days, site.incomplete_days, missing_days].map(|days| days.to_string()));
        cells.extend([site.usable_hours, site.excluded_hours, site.calibrated_hours].map(|hours| hours.to_string()));
        rows.push(cells);
    }
    let headings = [
        "Site",
        "First reading",
        ">Complete days",
        ">Incomplete days",
        ">Days without a value",
        ">Hours used",
        ">Hours excluded",
        ">Hours calibrated",
    ];
    html! {
        (table("Days and hours of each site, from the least complete", &headings, &rows))
        p class="note" { "Days count from a site's first reading in the month. A site without any is not listed." }
    }
}

fn exclusions(report: &Report) -> Markup {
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
        (rules("Readings that the operator flagged", &report.flags))
        (rules("Readings that the operator confirmed, and that are used", &report.confirmations))
        (table("Sites that are left out of every figure", &["Reason", ">Sites"], &omitted))
        @if report.omitted_days > 0 {
            p { "Daily values that are left out because they have another unit or statistic: " (report.omitted_days) "." }
        }
        @if statuses.is_empty() {
            p { "The readings are daily values, so there are no hours to count." }
        }
    }
}

fn doubts(report: &Report) -> Markup {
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

fn rules(caption: &str, listed: &[[String; 5]]) -> Markup {
    let mut rows = Vec::new();
    for [site, channel, from, to, reason] in listed {
        rows.push(vec![site.clone(), channel.clone(), minute(from), minute(to), reason.clone()]);
    }
    table(caption, &["Site", "Channel", "From (UTC)", "Until (UTC)", "Reason"], &rows)
}

fn calibrations(report: &Report) -> Markup {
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
        stored.push(vec![site.clone(), minute(from), minute(to), model.clone(), reference.clone()]);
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
fn errors(report: &Report) -> Markup {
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

fn method(report: &Report) -> Markup {
    let zones = match report.time_zones.first() {
        Some(zone) if report.time_zones.len() == 1 => zone.clone(),
        _ => plural(report.time_zones.len(), "time zone"),
    };
    html! {
        p {
            "Readings are averaged by hour, checked and calibrated. Daily values have the precision of the US rules. "
            "A day is complete if it has 75% of its sampled hours, and only complete days are rated. Of an even number "
            "of sites, the median is the higher of the middle two. A site-day is one day at one site. Days and hours "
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

fn category(day: &Day) -> Option<&'static Category> {
    AirIndex::Us.scale().category(day.category?)
}

fn abbreviation(weekday: &str) -> &str {
    &weekday[..3]
}

fn number(report: &Report, value: Option<f64>) -> String {
    let decimals: usize = if matches!(report.unit.as_str(), "PPM" | "MG/M3") { 3 } else { 1 };
    value.map_or("–".to_owned(), |value| format!("{value:.decimals$}"))
}

fn amount(report: &Report, value: f64) -> String {
    format!("{} {}", number(report, Some(value)), unit_label(&report.unit))
}

fn limit_label(report: &Report, limit: &Limit) -> String {
    format!("{} {} ({})", limit.value, unit_label(&report.unit), limit.name)
}

fn y_label(report: &Report) -> String {
    format!("{} ({})", report.parameter, unit_label(&report.unit))
}

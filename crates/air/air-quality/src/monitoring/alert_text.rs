//! Words the instances and the notifications of alerts for people.
//!
//! The text of a notification is plain, because every chat service has its own markup. Devices and volunteers choose
//! names and labels, so no character in them can start a mention, a link or markup.

use std::cmp::Reverse;

use chrono::DateTime;
use overlay_air_rules::names::unit_symbol;
use overlay_air_rules::warning::is_reassuring;
use overlay_cluster::alerts::{AlertRule, Instance, InstanceKind, Link, Notification, Row, SITE_ID, Template};
use overlay_core::TableSchema;
use overlay_core::air_index::{AirIndex, Category};
use overlay_core::duration::format_duration;
use overlay_core::plural::plural;
use overlay_core::time_zone::TimeZone;
use serde_json::Value;

use super::headline::{at_least, headline};
use crate::model::layout::default_time_zone;
use crate::views::health::REASON_COLUMN;

/// The maximum length of a text. Discord accepts 2,000 characters, and ntfy 4,096 bytes.
const TEXT_BYTES_MAX: usize = 2000;
/// The maximum length of the line of an instance, in characters.
const LINE_CHARS_MAX: usize = 240;
/// The room for the line "and N more".
const MORE_BYTES: usize = 16;
/// The distance from an ASCII character to its full-width form in Unicode, which looks alike and is no markup.
const FULL_WIDTH_OFFSET: u32 = 0xFEE0;

/// The reason for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Instances have started, worsened or ended.
    Change,
    /// An administrator tests the webhook. The instances are those that fire.
    Test,
}

/// Returns the text of a notification, of at most 2,000 bytes: a headline, the instances that started or worsened, those
/// that ended, the totals, the health advice and the link. It counts the instances for which there is no room.
///
/// A text that leads to the public page is likely to be passed on, so it does not name private sites. On stale data it
/// names none, because an unreachable member may know that a site has become private. Nor does it name one whose end
/// has waited for a pause.
pub fn message(rule: &AlertRule, notification: &Notification, purpose: Purpose) -> String {
    let overview = &notification.overview;
    let mut instances = notification.instances.clone();
    sort_worst_first(rule.template, &mut instances);
    if let Some(Link::Public(_)) = notification.link {
        for Instance { row, ended_at, .. } in &mut instances {
            if row.is_private {
                row.site_name = Some("A private site".to_owned());
            } else if overview.is_stale || (overview.follows_pause && ended_at.is_some()) {
                row.site_name = Some("A site".to_owned());
            }
        }
    }
    let (ended, started): (Vec<Instance>, Vec<Instance>) = instances.into_iter().partition(|it| it.ended_at.is_some());

    let mut footer = format!("\n{}", totals(rule, notification));
    if overview.is_stale || overview.has_problem {
        footer.push_str("\nSome readings may be missing.");
    }
    let mut advised = None;
    if let Some(Template::Aqi { index, .. }) = rule.template {
        let worst = overview.sites_by_category.last().map(|&(category, _)| category);
        let worst = worst.filter(|&category| !is_reassuring(index, category));
        advised = worst.or_else(|| started.iter().find_map(|instance| advised_category(index, &instance.row)));
        if let Some(Category { name, advice, .. }) = advised.and_then(|number| index.scale().category(number)) {
            footer = format!("{footer}\n{name}: {advice} (Source: {})", index.scale().advice_source);
        } else if ended.iter().any(Instance::is_row) {
            // A sensor that becomes blocked during smoke ends its instance as clean air does.
            footer.push_str("\nA faulty sensor can miss smoke. If you still see or smell it, keep taking care.");
        }
    }
    if let Some(Link::Console(url) | Link::Public(url)) = &notification.link {
        footer = format!("{footer}\n{url}");
    }
    let mark = if purpose == Purpose::Test { "TEST: " } else { "" };
    let mut text = format!("{mark}{}", harmless(&headline(rule, notification, advised.is_some())));
    let end = TEXT_BYTES_MAX.saturating_sub(footer.len());
    let started: Vec<String> = started.iter().map(|it| summary(rule.template, it, notification.at)).collect();
    let ended: Vec<String> = ended.iter().map(|it| ending(rule.template, it, notification.at)).collect();
    let kept_for_ended = if ended.is_empty() { 0 } else { TEXT_BYTES_MAX / 5 };
    append_list(&mut text, &started, overview.omitted_firing, end.saturating_sub(kept_for_ended));
    append_list(&mut text, &ended, overview.omitted_ended, end);
    text.push_str(&footer);
    text
}

/// Describes a firing instance in one line, with its site's name and its values. The line is not escaped.
pub fn summary(template: Option<Template>, instance: &Instance, now_ms: u64) -> String {
    let row = &instance.row;
    match instance.kind {
        InstanceKind::NoData => format!("No data: {}", instance.message()),
        InstanceKind::Error => format!("Error: {}", instance.message()),
        InstanceKind::Row => {
            // The row can be from an earlier definition of the alert.
            let finding = template.and_then(|template| finding(template, row, now_ms));
            let finding = finding.unwrap_or_else(|| join([other_labels(row), values(row)], ", "));
            join([site(row), finding], ": ")
        }
    }
}

/// Puts problems first, and then the highest index, the longest silence or the faults that remove values. Other rows
/// keep their order.
pub fn sort_worst_first(template: Option<Template>, instances: &mut [Instance]) {
    instances.sort_by_key(|instance| (instance.is_row(), Reverse(severity(template, &instance.row))));
}

/// Returns the time zone that a table declares for sites without coordinates, unless that is UTC.
pub fn declared_time_zone(schema: &TableSchema) -> Option<String> {
    default_time_zone(schema.declaration.as_deref()?).ok().filter(|name| name != "UTC")
}

fn severity(template: Option<Template>, row: &Row) -> i64 {
    match template {
        Some(Template::Aqi { .. }) => row.worst_index().unwrap_or(0),
        Some(Template::Silent { .. }) => instant_ms(row, "last_seen").map_or(i64::MAX, |seen_ms| -seen_ms),
        Some(Template::Health) => i64::from(row.values.get("removes_values") == Some(&Value::Bool(true))),
        Some(Template::Stuck { .. }) | None => 0,
    }
}

/// Names the alert and its condition, and counts all that fires.
fn totals(rule: &AlertRule, notification: &Notification) -> String {
    let Notification { at, instances, firing, sites, overview, .. } = notification;
    let condition = match rule.template {
        Some(Template::Silent { seconds }) => format!(" (no reading for {})", format_duration(seconds.into())),
        Some(Template::Aqi { index, lowest }) => format!(" ({} of {lowest} or more)", index.scale().label),
        Some(Template::Stuck { seconds }) => format!(" (no change for {})", format_duration(seconds.into())),
        Some(Template::Health) => " (sensors to distrust)".to_owned(),
        None => String::new(),
    };
    let count = match sites {
        Some(sites) if sites < firing => format!("{firing} firing ({})", plural(sites, "site")),
        _ => format!("{firing} firing"),
    };
    let time = local_time(*at as i64, instances.iter().find_map(|instance| instance.row.time_zone.as_deref()));
    let name = harmless(rule.title.as_ref().unwrap_or(&rule.name));
    format!("{name}{condition}: {}{count}, at {time}", at_least(overview))
}

/// Appends as many lines as fit before the byte `end`, and the number of the others and of those `omitted` earlier.
fn append_list(text: &mut String, lines: &[String], omitted: usize, end: usize) {
    let mut more = lines.len() + omitted;
    for line in lines {
        let line = format!("\n• {}", harmless(line));
        if text.len() + line.len() + MORE_BYTES > end {
            break;
        }
        text.push_str(&line);
        more -= 1;
    }
    if more > 0 {
        text.push_str(&format!("\nand {more} more"));
    }
}

/// Describes the row of a template, or returns `None` if it lacks the template's columns.
fn finding(template: Template, row: &Row, now_ms: u64) -> Option<String> {
    let time_zone = row.time_zone.as_deref();
    Some(match template {
        Template::Aqi { index, .. } => {
            let rating = rating(index, row, now_ms)?;
            match row.integer("warning_aqi").and_then(|aqi| category(index, aqi)) {
                Some(warned) => format!("the latest readings here or nearby are {} (average: {rating})", warned.name),
                None => rating,
            }
        }
        Template::Silent { .. } if row.values.get("last_seen").is_none_or(Value::is_null) => {
            "no reading has had a value".to_owned()
        }
        Template::Silent { .. } => {
            let seen_ms = instant_ms(row, "last_seen")?;
            let seen = local_time(seen_ms, time_zone);
            match u64::try_from(now_ms as i64 - seen_ms) {
                Ok(age_ms) => format!("no reading for {}, since {seen}", format_duration(age_ms / 1000)),
                Err(_) => format!("its clock is ahead, with a reading of {seen}"),
            }
        }
        Template::Stuck { .. } => {
            let variant = row.labels.get("variant").map(|variant| format!(" ({variant})")).unwrap_or_default();
            format!("{}{variant} is stuck at {}", row.labels.get("parameter")?, quantity(row)?)
        }
        Template::Health => {
            let since = instant_ms(row, "since_utc").map(|ms| format!(" since {}", local_time(ms, time_zone)));
            let reason = row.values.get(REASON_COLUMN).and_then(Value::as_str).unwrap_or_default();
            format!("{}{}. {reason}", row.labels.get("problem")?, since.unwrap_or_default())
        }
    })
}

/// Describes the index of a row, with its age if it is stale.
fn rating(index: AirIndex, row: &Row, now_ms: u64) -> Option<String> {
    let parameter = row.labels.get("parameter")?;
    let Some(aqi) = row.values.get("aqi")?.as_i64() else { return Some(format!("no usable value of {parameter}")) };
    let shown = index.display(aqi);
    let text =
        format!("{}, {} {shown}, {parameter} {}", category(index, aqi)?.name, index.scale().label, quantity(row)?);
    let Some(seen_ms) = instant_ms(row, "last_seen") else { return Some(text) };
    let age_ms = now_ms.saturating_sub(seen_ms.unsigned_abs());
    Some(format!("last reading {} ago was {text}", format_duration(age_ms / 1000)))
}

/// Describes an instance that has ended. Its values are omitted, because they are those of its last firing row.
fn ending(template: Option<Template>, instance: &Instance, now_ms: u64) -> String {
    let row = &instance.row;
    let subject = match instance.kind {
        InstanceKind::NoData => "the lack of data".to_owned(),
        InstanceKind::Error => "the error".to_owned(),
        InstanceKind::Row if template.is_none() => join([site(row), other_labels(row)], ", "),
        InstanceKind::Row => {
            let detail = row.labels.get("problem").or(row.labels.get("parameter"));
            join([site(row), detail.cloned().unwrap_or_default()], ", ")
        }
    };
    let lasted = format_duration(now_ms.saturating_sub(instance.started_at) / 1000);
    let text = join([format!("Ended after {lasted}"), subject], ": ");
    if matches!(template, Some(Template::Aqi { .. })) && instance.is_row() && !row.has_fresh_index() {
        return format!("{text} has no usable value, so the air may still be polluted");
    }
    text
}

fn site(row: &Row) -> String {
    row.site_name.as_ref().or(row.labels.get(SITE_ID)).cloned().unwrap_or_default()
}

fn other_labels(row: &Row) -> String {
    let others = row.labels.iter().filter(|(name, _)| *name != SITE_ID);
    others.map(|(name, label)| format!("{name}={label}")).collect::<Vec<_>>().join(", ")
}

fn values(row: &Row) -> String {
    let mut pairs = Vec::new();
    for (name, value) in &row.values {
        let text = match (value, instant_ms(row, name)) {
            (Value::Null, _) => continue,
            (_, Some(ms)) => local_time(ms, row.time_zone.as_deref()),
            (Value::String(text), None) => text.clone(),
            (other, None) => number(other),
        };
        pairs.push(format!("{name}={text}"));
    }
    pairs.join(", ")
}

/// Returns the category whose advice suits a row. Only PM2.5 may reassure, because other pollutants hardly show smoke.
fn advised_category(index: AirIndex, row: &Row) -> Option<i8> {
    let number = index.scale().category_number(row.worst_index()?)?;
    if is_reassuring(index, number) && row.labels.get("parameter")? != "PM2.5" {
        return None;
    }
    Some(number)
}

fn category(index: AirIndex, aqi: i64) -> Option<&'static Category> {
    let scale = index.scale();
    scale.category(scale.category_number(aqi)?)
}

/// Formats the columns `value` and `unit`. A value of 10 or more has at most one decimal.
fn quantity(row: &Row) -> Option<String> {
    let unit = unit_symbol(row.labels.get("unit").map_or("", String::as_str));
    let value = row.values.get("value")?;
    let text = match value.as_f64() {
        // A mean has more digits than a sensor can measure.
        Some(float) if (10.0..1e12).contains(&float.abs()) => ((float * 10.0).round() / 10.0).to_string(),
        _ => number(value),
    };
    Some(join([text, unit.to_owned()], " "))
}

/// Formats a number with at most three decimals, unless it is smaller than that.
fn number(value: &Value) -> String {
    match value.as_f64() {
        Some(float) if value.is_f64() && (0.001..1e12).contains(&float.abs()) => {
            ((float * 1000.0).round() / 1000.0).to_string()
        }
        _ => value.to_string(),
    }
}

/// Returns a column as Unix milliseconds, if it is a time with an offset.
fn instant_ms(row: &Row, column: &str) -> Option<i64> {
    let time = DateTime::parse_from_rfc3339(row.values.get(column)?.as_str()?).ok()?;
    Some(time.timestamp_millis())
}

fn local_time(unix_ms: i64, time_zone: Option<&str>) -> String {
    let time_zone: TimeZone = time_zone.and_then(|name| name.parse().ok()).unwrap_or_default();
    let time = DateTime::from_timestamp_millis(unix_ms).unwrap_or_default();
    time.with_timezone(&time_zone.rules()).format("%Y-%m-%d %H:%M %Z").to_string()
}

/// Joins the parts that are not empty.
fn join(parts: [String; 2], separator: &str) -> String {
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(separator)
}

/// Shortens a line, and replaces each character that Slack, Discord or Markdown could interpret by one that looks alike.
fn harmless(line: &str) -> String {
    let characters: Vec<char> = line.chars().take(LINE_CHARS_MAX).collect();
    let mut text = String::new();
    for (position, &character) in characters.iter().enumerate() {
        let before = position.checked_sub(1).map_or(' ', |position| characters[position]);
        let after = characters.get(position + 1).copied().unwrap_or(' ');
        let is_markup = match character {
            '@' | '<' | '>' | '*' | '~' | '`' | '|' | '[' | ']' | '\\' => true,
            // An underscore within a word is not emphasis.
            '_' => !before.is_alphanumeric() || !after.is_alphanumeric(),
            // This is a time.
            ':' if before.is_ascii_digit() && after.is_ascii_digit() => false,
            // These start a domain and a channel.
            '.' | '#' => after.is_alphabetic(),
            // These start an emoji, the rest of a URL, or an entity.
            ':' | '&' => after != ' ',
            _ => false,
        };
        // The ranges have the separators of lines and the controls of the direction of text.
        if character.is_control() || matches!(character, '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}') {
            text.push(' ');
        } else if is_markup && character == '.' {
            // Browsers accept a full-width stop in a domain, but not this "one dot leader".
            text.push('\u{2024}');
        } else if is_markup {
            text.extend(char::from_u32(u32::from(character) + FULL_WIDTH_OFFSET));
        } else {
            text.push(character);
        }
    }
    if line.chars().count() > LINE_CHARS_MAX {
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use overlay_cluster::alerts::{Alert, Evaluation, Pages};
    use serde_json::json;

    use super::*;

    /// 2026-06-02T21:05:00Z.
    const NOW_MS: u64 = 1_780_434_300_000;
    const SMOKE: Option<Template> = Some(Template::Aqi { index: AirIndex::Us, lowest: 101 });
    const PUBLIC: &str = "https://example.org/public/air";

    fn rule(template: Option<Template>) -> AlertRule {
        AlertRule {
            name: "watch".to_owned(),
            title: None,
            sql: String::new(),
            interval_s: 60,
            table: None,
            stale_after_s: 0,
            is_template: template.is_some(),
            template,
            check: None,
            webhook: None,
            is_public_only: false,
            team: None,
            sites: Vec::new(),
            paused_until: None,
        }
    }

    /// Returns an instance that started 3 h 10 min ago.
    fn instance(labels: Value, values: Value) -> Instance {
        let mut row = Row::new(serde_json::from_value(labels).unwrap(), serde_json::from_value(values).unwrap());
        row.time_zone = Some("America/Los_Angeles".to_owned());
        let started_at = NOW_MS - 190 * 60_000;
        Instance {
            id: String::new(),
            kind: InstanceKind::Row,
            row,
            announced_category: None,
            started_at,
            ended_at: None,
        }
    }

    fn smoky(name: &str, aqi: u32, value: f64) -> Instance {
        let labels = json!({"site_id": name, "site_name": name, "parameter": "PM2.5", "unit": "UG/M3"});
        instance(labels, json!({"aqi": aqi, "value": value}))
    }

    fn ended(instance: Instance) -> Instance {
        Instance { ended_at: Some(NOW_MS), ..instance }
    }

    /// Returns the notification of a town of three sites, in which the started `instances` are all that fire.
    fn notification(instances: Vec<Instance>) -> Notification {
        let (ended, firing): (Vec<_>, Vec<_>) = instances.into_iter().partition(|it| it.ended_at.is_some());
        let evaluation = Evaluation { sites_measured: Some(3), ..Evaluation::default() };
        let pages = Pages { console: None, public: Some(PUBLIC.to_owned()), title: Some("Air in our town".to_owned()) };
        Alert::new(rule(SMOKE)).notification(&firing, ended, &firing, &evaluation, &pages, NOW_MS)
    }

    #[test]
    fn a_message_has_the_worst_site_first_and_its_advice() {
        let instances = vec![smoky("Park", 128, 46.5), ended(smoky("Farm", 102, 36.0)), smoky("Library", 168, 80.0)];
        let advice = AirIndex::Us.scale().categories[3].advice;
        let expected = format!(
            "Air in our town is unhealthy for sensitive groups, and is unhealthy at 1 site
• Library: Unhealthy, US AQI 168, PM2.5 80 µg/m³
• Park: Unhealthy for Sensitive Groups, US AQI 128, PM2.5 46.5 µg/m³
• Ended after 3 h 10 min: Farm, PM2.5
watch (US AQI of 101 or more): 2 firing, at 2026-06-02 14:05 PDT
Unhealthy: {advice} (Source: US Environmental Protection Agency)
{PUBLIC}"
        );
        assert_eq!(message(&rule(SMOKE), &notification(instances), Purpose::Change), expected);
    }

    #[test]
    fn a_message_gives_the_age_of_a_stale_value_and_counts_a_site_once() {
        let mut farm = smoky("Farm", 168, 80.0);
        farm.row.values.insert("last_seen".to_owned(), json!("2026-06-02T08:05:00Z"));
        let text = message(&rule(SMOKE), &notification(vec![farm, smoky("Farm", 101, 35.5)]), Purpose::Change);
        assert!(text.starts_with("Air in our town is unhealthy at 1 site of 3\n"), "{text}");
        assert!(text.contains(": 2 firing (1 site), at"), "{text}");
        assert!(text.contains("• Farm: last reading 13 h ago was Unhealthy, US AQI 168, PM2.5 80 µg/m³\n"), "{text}");
    }

    #[test]
    fn a_warning_decides_the_advice_and_a_lost_value_is_no_all_clear() {
        let mut park = smoky("Park", 62, 15.0);
        park.row.values.insert("warning_aqi".to_owned(), json!(168));
        let mut farm = ended(smoky("Farm", 168, 80.0));
        farm.row.values.insert("aqi".to_owned(), Value::Null);
        let text = message(&rule(SMOKE), &notification(vec![park, farm.clone()]), Purpose::Change);
        let expected = "Air in our town is unhealthy at 1 site of 3
• Park: the latest readings here or nearby are Unhealthy (average: Moderate, US AQI 62, PM2.5 15 µg/m³)
• Ended after 3 h 10 min: Farm, PM2.5 has no usable value, so the air may still be polluted
watch (US AQI of 101 or more): 1 firing, at 2026-06-02 14:05 PDT
Unhealthy: ";
        assert!(text.starts_with(expected), "{text}");
        let text = message(&rule(SMOKE), &notification(vec![farm]), Purpose::Change);
        assert!(text.starts_with("Air in our town may still be polluted\n"), "{text}");
    }

    #[test]
    fn each_template_and_an_own_statement_have_a_wording() {
        let silent = Some(Template::Silent { seconds: 1800 });
        let site = json!({"site_id": "s1"});
        for (template, labels, values, expected) in [
            (
                silent,
                json!({"site_id": "s1", "site_name": "Park"}),
                json!({"last_seen": "2026-01-02T21:05:00Z"}),
                "Park: no reading for 151 days, since 2026-01-02 13:05 PST",
            ),
            (silent, site.clone(), json!({"last_seen": null}), "s1: no reading has had a value"),
            (
                silent,
                site.clone(),
                json!({"last_seen": "2036-01-01T08:00:00Z"}),
                "s1: its clock is ahead, with a reading of 2036-01-01 00:00 PST",
            ),
            (
                Some(Template::Stuck { seconds: 7200 }),
                json!({"site_id": "s1", "site_name": " ", "parameter": "TEMP", "unit": "C", "variant": "inlet"}),
                json!({"value": 21.123_456}),
                "s1: TEMP (inlet) is stuck at 21.1 °C",
            ),
            (
                SMOKE,
                json!({"site_id": "s1", "parameter": "OZONE", "unit": "PPM"}),
                json!({"aqi": 101, "value": 0.071_234}),
                "s1: Unhealthy for Sensitive Groups, US AQI 101, OZONE 0.071 ppm",
            ),
            (
                Some(Template::Health),
                json!({"site_id": "s1", "site_name": "Park", "problem": "stuck"}),
                json!({"reason": "It reads 5.", "since_utc": "2026-06-01T07:00:00Z"}),
                "Park: stuck since 2026-06-01 00:00 PDT. It reads 5.",
            ),
            (None, json!({"site_name": "Park"}), json!({"n": 3, "none": null}), "site_name=Park, n=3"),
            (SMOKE, site, json!({"seen": "2026-06-02T21:05:00Z"}), "s1: seen=2026-06-02 14:05 PDT"),
        ] {
            assert_eq!(summary(template, &instance(labels, values), NOW_MS), expected);
        }
    }

    #[test]
    fn a_long_message_counts_the_instances_that_it_omits() {
        for name in ["Park".to_owned(), "森".repeat(500), "@".repeat(500)] {
            let mut instances: Vec<Instance> = (0..2000).map(|number| smoky(&name, 2100 - number, 50.0)).collect();
            instances.extend((0..2000).map(|_| ended(smoky(&name, 101, 50.0))));
            let text = message(&rule(SMOKE), &notification(instances), Purpose::Change);
            assert!(text.len() <= 2000 && text.ends_with(PUBLIC), "{text}");
            assert!(text.lines().nth(1).unwrap().contains("Hazardous, US AQI 2100"), "{text}");
            let more = text.lines().filter_map(|line| line.strip_prefix("and ")?.strip_suffix(" more"));
            let omitted: usize = more.map(|count| count.parse::<usize>().unwrap()).sum();
            assert_eq!(text.matches('•').count() + omitted, 4000, "{text}");
            assert!(text.contains("Ended after"), "{text}");
        }
    }

    #[test]
    fn a_name_cannot_mention_link_or_format() {
        for (name, expected) in [
            ("@everyone <!channel>", "＠everyone ＜!channel＞"),
            ("[a](https://b.example)", "［a］(https：//b\u{2024}example)"),
            ("*a* _b_ ~c~ `d` ||e|| :f: #g &lt;", "＊a＊ ＿b＿ ～c～ ｀d｀ ｜｜e｜｜ ：f: ＃g ＆lt;"),
            ("a\nb\u{202E}c", "a b c"),
            ("St. Mary's #2 & elm_street_12: PM2.5 at 14:05", "St. Mary's #2 & elm_street_12: PM2.5 at 14:05"),
        ] {
            assert_eq!(harmless(name), expected);
        }
    }

    #[test]
    fn a_private_site_is_named_only_beside_a_link_to_the_console() {
        let mut home = smoky("The Millers", 168, 80.0);
        home.row.is_private = true;
        let mut notification = notification(vec![home.clone(), ended(home)]);
        let public = message(&rule(SMOKE), &notification, Purpose::Change);
        assert_eq!((public.matches("A private site").count(), public.contains("Millers")), (2, false));
        notification.link = Some(Link::Console("https://example.org/#/alerts".to_owned()));
        assert_eq!(message(&rule(SMOKE), &notification, Purpose::Change).matches("The Millers").count(), 2);
    }

    #[test]
    fn a_message_on_stale_data_says_so_and_neither_names_sites_nor_reassures() {
        let mut all_clear = notification(vec![ended(smoky("Farm", 102, 36.0))]);
        assert!(message(&rule(SMOKE), &all_clear, Purpose::Change).starts_with("Air in our town has improved\n"));
        let limited = AlertRule { sites: vec!["farm".to_owned()], ..rule(SMOKE) };
        let text = message(&limited, &all_clear, Purpose::Change);
        assert!(text.contains(": the air at its sites has improved\n") && !text.contains("town"), "{text}");
        let high = rule(Some(Template::Aqi { index: AirIndex::Us, lowest: 301 }));
        let text = message(&high, &all_clear, Purpose::Change);
        assert!(text.starts_with("Air in our town is below US AQI 301, but may still be polluted\n"), "{text}");
        all_clear.overview.follows_pause = true;
        assert!(!message(&rule(SMOKE), &all_clear, Purpose::Change).contains("Farm"));
        all_clear.overview.follows_pause = false;
        all_clear.overview.is_stale = true;
        let text = message(&rule(SMOKE), &all_clear, Purpose::Change);
        assert!(text.starts_with("Air in our town may still be polluted\n"), "{text}");
        assert!(text.contains("\nSome readings may be missing.\n") && !text.contains("Farm"), "{text}");
    }

    #[test]
    fn an_all_clear_says_that_a_sensor_can_miss_smoke() {
        let all_clear = notification(vec![ended(smoky("Farm", 20, 3.6))]);
        assert!(message(&rule(SMOKE), &all_clear, Purpose::Change).contains("can miss smoke"));
        assert!(!message(&rule(None), &all_clear, Purpose::Change).contains("can miss smoke"));
    }

    #[test]
    fn tests_and_problems_are_marked() {
        let empty = message(&rule(None), &notification(Vec::new()), Purpose::Test);
        assert_eq!(empty, format!("TEST: watch: no matching rows\nwatch: 0 firing, at 2026-06-02 21:05 UTC\n{PUBLIC}"));
        let stale = Instance { kind: InstanceKind::NoData, ..instance(json!({}), json!({"message": "no row"})) };
        let mut notification = notification(vec![stale]);
        notification.overview.has_problem = true;
        let text = message(&rule(None), &notification, Purpose::Change);
        assert!(text.starts_with("watch: cannot be evaluated\n• No data: no row\n"), "{text}");
    }
}

//! Finds the site, the time and the values among the entries of a message, and writes them as a line.

use std::collections::BTreeMap;

use chrono::{DateTime, NaiveDateTime};

use crate::mapping::{Mapping, Rule, STANDARD};
use crate::message::{Entries, Message, MessageError};
use crate::{CHANNEL_SUFFIXES, OTHER_COLUMN, POSITION_COLUMNS, SENDER_COLUMN, SITE_TAG, STATUS_COLUMN};

/// The start of 2010. A clock that was never set counts from 1970 or 2000.
const TIME_MIN_US: i64 = 1_262_304_000_000_000;
/// The greatest lead of a device's clock that is believed: one day.
const LEAD_MAX_US: i64 = 86_400_000_000;
const SITE_BYTES_MAX: usize = 256;
/// The size of the keys in [`OTHER_COLUMN`] above which further ones are dropped.
const OTHER_KEY_BYTES_MAX: usize = 4096;
const LISTED_KEYS_MAX: usize = 40;

/// The keys that have a number, with that number. It is not finite if the device reports a missing value.
type Numbers<'a> = Vec<(&'a str, f64)>;

/// The values that the rules have found so far.
#[derive(Default)]
struct Row<'a> {
    /// The entries that the next rule may use.
    candidates: Numbers<'a>,
    /// One value for each column, or two for its channels.
    columns: BTreeMap<&'a str, Numbers<'a>>,
    /// Whether the key of a measurement was found, even without a value.
    is_recognised: bool,
}

impl Mapping {
    /// Returns a line with a time in nanoseconds for `table`, or `None` if the message is not a reading or all its values
    /// are missing. `site` replaces the site that the message names. `table` must be a valid name.
    ///
    /// # Errors
    /// Fails if the message is too large or malformed, or has no site or no known value.
    pub fn convert(&self, message: &Message, table: &str, site: Option<&str>) -> Result<Option<String>, MessageError> {
        if self.ignore_topics.matches(message.topic) {
            return Ok(None);
        }
        let entries = Entries::read(message, self)?;
        let numbers: Numbers = entries.0.iter().filter_map(|(key, text)| Some((key.as_str(), number(text)?))).collect();
        let is_outdoor = entries.has(&self.outdoor);
        let is_indoor = !is_outdoor && entries.has(&self.indoor);
        let row = self.row(&entries, &numbers, is_indoor)?;
        if row.columns.keys().all(|column| POSITION_COLUMNS.contains(column)) {
            if row.is_recognised || entries.has(&self.ignore) {
                return Ok(None);
            }
            let mut keys: Vec<String> = entries.0.keys().cloned().collect();
            keys.sort_by_key(|key| !self.keep.matches(key));
            keys.truncate(LISTED_KEYS_MAX);
            return Err(MessageError::Unrecognised(keys));
        }

        let mut fields = Vec::<String>::new();
        for (column, values) in &row.columns {
            let suffixes = if values.len() == 2 { CHANNEL_SUFFIXES } else { [""; 2] };
            fields.extend(values.iter().zip(suffixes).map(|((_, value), end)| format!("{column}{end}={value:?}")));
        }
        if is_indoor || is_outdoor {
            fields.push(text_field(STATUS_COLUMN, if is_indoor { "indoor" } else { "outdoor" }));
        }
        fields.extend(self.other_field(&numbers, &row));
        let own_site = entries.text(&self.site).or_else(|| self.topic.group(message.topic, "site"));
        if self.is_gateway && site.is_some() {
            fields.extend(own_site.map(|sender| text_field(SENDER_COLUMN, sender)));
        }
        let site = escape(site.or(own_site).unwrap_or_default())?;
        let time_ns = self.time_ns(&entries, message.received_ns).unwrap_or(message.received_ns);
        Ok(Some(format!("{table},{SITE_TAG}={site} {} {time_ns}\n", fields.join(","))))
    }

    /// Applies the mapping's own rules, and then the usual spellings.
    fn row<'a>(&'a self, entries: &Entries, numbers: &Numbers<'a>, is_indoor: bool) -> Result<Row<'a>, MessageError> {
        let mut row = Row { candidates: numbers.clone(), ..Row::default() };
        row.candidates.retain(|(key, _)| !self.skip.matches(key));
        // Of several keys that match, `temperature` is a better choice than `outdoor_temperature`.
        row.candidates.sort_by_key(|(key, _)| key.len());
        for rule in self.values.iter().filter(|rule| is_indoor || !rule.is_indoor) {
            self.apply(rule, entries, &mut row)?;
        }
        row.candidates.retain(|(key, _)| self.usual.matches(key) && !STANDARD.skip.matches(key));
        for rule in &STANDARD.values {
            self.apply(rule, entries, &mut row)?;
        }
        Ok(row)
    }

    /// Fills the column of `rule`, unless an earlier rule has. A key fills at most one column.
    fn apply<'a>(&self, rule: &'a Rule, entries: &Entries, row: &mut Row<'a>) -> Result<(), MessageError> {
        let column = rule.column.as_str();
        if row.columns.contains_key(column) {
            return Ok(());
        }
        for pattern in [&rule.key, &rule.key_b] {
            while let Some(index) = row.candidates.iter().position(|(key, _)| pattern.matches(key)) {
                let (key, raw) = row.candidates.remove(index);
                row.is_recognised |= !POSITION_COLUMNS.contains(&column);
                let mut value = raw * rule.scale.unwrap_or(1.0);
                if let Some(unit) = entries.text(&rule.unit_key).or(rule.unit.as_deref()) {
                    let converted = self.column(column).and_then(|target| target.convert(value, unit));
                    value = converted.ok_or_else(|| MessageError::UnknownUnit(unit.to_owned(), key.to_owned()))?;
                }
                if value.is_finite() && !rule.error_values.contains(&raw) {
                    row.columns.entry(column).or_default().push((key, value));
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns the field of the numbers that are kept without a column, if there are any.
    fn other_field(&self, numbers: &Numbers, row: &Row) -> Option<String> {
        let mut kept = BTreeMap::new();
        let mut key_bytes = 0;
        for &(key, value) in numbers.iter().filter(|(key, value)| value.is_finite() && self.keep.matches(key)) {
            let is_stored = row.columns.values().flatten().any(|(stored, _)| *stored == key);
            if !is_stored && key_bytes + key.len() <= OTHER_KEY_BYTES_MAX {
                key_bytes += key.len();
                kept.insert(key, value);
            }
        }
        if kept.is_empty() {
            return None;
        }
        Some(text_field(OTHER_COLUMN, &serde_json::to_string(&kept).ok()?))
    }

    /// Returns the message's own time, if it has one that is plausible and not local.
    fn time_ns(&self, entries: &Entries, received_ns: i64) -> Option<i64> {
        let text = entries.text(&self.time)?;
        let time_us = if let Some(format) = &self.time_format {
            NaiveDateTime::parse_from_str(text, format).ok()?.and_utc().timestamp_micros()
        } else if let Ok(count) = text.parse::<f64>() {
            // 10^11 seconds are in the year 5138, and as many milliseconds are in 1973.
            (count * if count < 1e11 { 1e6 } else { 1e3 }) as i64
        } else {
            DateTime::parse_from_rfc3339(text).ok()?.timestamp_micros()
        };
        if (TIME_MIN_US..=received_ns / 1000 + LEAD_MAX_US).contains(&time_us) {
            time_us.checked_mul(1000)
        } else {
            None
        }
    }
}

/// Parses a number, or returns NaN for a mark of a missing one.
fn number(text: &str) -> Option<f64> {
    let is_missing = ["", "none", "null"].iter().any(|mark| mark.eq_ignore_ascii_case(text));
    if is_missing { Some(f64::NAN) } else { text.parse().ok() }
}

/// Formats a field of text, on one line.
fn text_field(name: &str, text: &str) -> String {
    format!("{name}=\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace(['\n', '\r'], " "))
}

/// Escapes the value of the tag. Line protocol has no escape for a backslash or a line break there.
fn escape(site: &str) -> Result<String, MessageError> {
    if !(1..=SITE_BYTES_MAX).contains(&site.len()) || site.contains(|c: char| c.is_control() || c == '\\') {
        return Err(MessageError::InvalidSite(site.chars().take(60).collect()));
    }
    Ok(site.replace(',', "\\,").replace(' ', "\\ ").replace('=', "\\="))
}

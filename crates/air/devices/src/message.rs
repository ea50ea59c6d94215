//! Flattens the body of a message to keys and values. The levels of a nested key are joined by `/`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use chrono::{DateTime, NaiveDateTime};
use overlay_air_rules::wind::compass_degrees;
use regex::Regex;
use serde_json::value::RawValue;

use crate::mapping::{ANY_PASCALS, Format, Key, Mapping, Pattern, Rule};

/// The limits of a message. A LoRaWAN uplink has about 1 KiB for each gateway, and PurpleAir sends about 70 keys.
pub const BODY_BYTES_MAX: usize = 64 << 10;
const TOPIC_BYTES_MAX: usize = 1024;
const KEYS_MAX: usize = 500;
const KEY_BYTES_MAX: usize = 256;
const DEPTH_MAX: usize = 16;
/// The maximum number of readings in the lists of a message.
const LISTED_READINGS_MAX: usize = 500;
/// The number of leading items that are read from a list that has neither names nor times.
const INDEXED_ITEMS_MAX: usize = 16;
/// The start of 2010. A clock that was never set counts from 1970 or 2000.
const TIME_MIN_US: i64 = 1_262_304_000_000_000;
/// The column whose keys may have points of the compass.
const DIRECTION_COLUMN: &str = "wind_direction_deg";
/// The units that the decoders of Synetica and Yosensi misspell.
const MISSPELLED_UNITS: [(&str, &str); 2] = [("pbb", "ppb"), ("pug/m3]", "ug/m3")];

/// Firmware that formats numbers with `printf` writes a failed reading as `nan`, which is not JSON.
static BARE_NAN: LazyLock<Regex> = LazyLock::new(|| Regex::new(r#"(?i)": *-?(nan|inf) *([,}\r\n])"#).expect("valid"));

/// One request or MQTT message of a device.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    /// The MQTT topic, or the HTTP path after the route and the token, with its query.
    pub topic: &'a str,
    pub body: &'a [u8],
    /// The time of arrival in nanoseconds since 1970.
    pub received_ns: i64,
}

/// The reason why a message is refused. Sending it again does not help.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    #[error("the message has more than {limit} {what}")]
    TooLarge { limit: usize, what: &'static str },
    #[error("the body is not a JSON object: {0}; check the kind of the device")]
    Malformed(#[from] serde_json::Error),
    #[error("no value is recognised; check the kind of the device, or use `overlay device assign` for its keys {0:?}")]
    Unrecognised(Vec<String>),
    #[error("the site {0:?} is empty or too long, or has a backslash or a control character; give the device a name")]
    InvalidSite(String),
}

/// The values of one reading.
pub struct Entries {
    /// The text of each key. A null is the empty string.
    pub texts: BTreeMap<String, String>,
    /// The time in nanoseconds since 1970, if the device states one.
    pub time_ns: Option<i64>,
}

/// Members stay unparsed, so skipped lists take no memory, and only [`Reader`] recurses.
type Object<'a> = BTreeMap<String, &'a RawValue>;

/// Divides the JSON of a message into readings.
struct Reader<'a> {
    mapping: &'a Mapping,
    current: Entries,
    listed: Vec<Entries>,
}

/// Reads a message in the format of `mapping`. Returns its own entries, followed by those of the readings in its lists.
pub fn read(message: &Message, mapping: &Mapping) -> Result<Vec<Entries>, MessageError> {
    check_limit(message.body.len(), BODY_BYTES_MAX, "bytes")?;
    check_limit(message.topic.len(), TOPIC_BYTES_MAX, "bytes in its topic")?;
    let body = String::from_utf8_lossy(message.body);
    let body = body.trim_matches(|c: char| c.is_whitespace() || c == '\0' || c == '\u{feff}');
    let mut reader = Reader { mapping, current: Entries::at(None), listed: Vec::new() };
    match mapping.format {
        Format::Json => reader.add_members("", serde_json::from_str(&BARE_NAN.replace_all(body, r#"":null$2"#))?, 1)?,
        Format::Form => {
            for (key, value) in url::form_urlencoded::parse(body.as_bytes()) {
                reader.current.add(&key, &value)?;
            }
        }
        Format::Value => reader.current.add(mapping.topic.group(message.topic, "key").unwrap_or("value"), body)?,
    }
    reader.current.time_ns = reader.current.text(&mapping.time).and_then(|text| reader.time_ns(text));
    reader.listed.insert(0, reader.current);
    for (key, text) in reader.listed.iter_mut().flat_map(|entries| &mut entries.texts) {
        if let Some(degrees) = compass_degrees(text)
            && mapping.first_rule(key).is_some_and(|rule| rule.column == DIRECTION_COLUMN)
        {
            *text = degrees.to_string();
        }
    }
    Ok(reader.listed)
}

impl Entries {
    fn at(time_ns: Option<i64>) -> Entries {
        Entries { texts: BTreeMap::new(), time_ns }
    }

    /// Returns the first value that is not empty and whose key matches.
    pub fn text(&self, pattern: &Pattern) -> Option<&str> {
        let (_, value) = self.texts.iter().find(|(key, value)| !value.is_empty() && pattern.matches(key))?;
        Some(value)
    }

    /// Returns the key of the first entry that matches when it is written as `key=value`.
    pub fn key_of_entry(&self, pattern: &Pattern) -> Option<&str> {
        if !pattern.is_set() {
            return None;
        }
        let (key, _) = self.texts.iter().find(|(key, value)| pattern.matches(&format!("{key}={value}")))?;
        Some(key)
    }

    /// Returns the value of a key, if it is a finite number.
    pub fn number(&self, key: &str) -> Option<f64> {
        parse_number(self.texts.get(key)?).filter(|number| number.is_finite())
    }

    /// Returns the numbers besides the site and the time. They are not finite where the device reports a missing value.
    pub fn numbers(&self, mapping: &Mapping) -> Vec<(&str, f64)> {
        let numbers = self.texts.iter().filter_map(|(key, text)| Some((key.as_str(), parse_number(text)?)));
        numbers.filter(|(key, _)| !mapping.site.matches(key) && !mapping.time.matches(key)).collect()
    }

    /// Returns whether a number is one by which the device reports an error.
    pub fn is_error(&self, number: f64, rule: &Rule) -> bool {
        rule.error_values.contains(&number)
            && (!rule.error_when.is_set() || self.key_of_entry(&rule.error_when).is_some())
    }

    /// Returns the unit that the reading states for a key, or else that of the rule.
    pub fn unit<'a>(&'a self, key: &Key<'a>, rule: &'a Rule) -> Option<&'a str> {
        let stated = if rule.is_usual { key.unit.or(self.unit_beside(key.text)) } else { self.text(&rule.unit_key) };
        let unit = stated.or(rule.unit.as_deref())?;
        if unit == ANY_PASCALS {
            // Air on the ground has from 500 to 1,100 hPa, so the units cannot be confused.
            return Some(match self.number(key.text)? * rule.scale.unwrap_or(1.0) {
                50.0..=110.0 => "kPa",
                10_000.0.. => "Pa",
                _ => "hPa",
            });
        }
        let misspelled = MISSPELLED_UNITS.into_iter().find(|(wrong, _)| wrong.eq_ignore_ascii_case(unit));
        Some(misspelled.map_or(unit, |(_, right)| right))
    }

    fn unit_beside(&self, key: &str) -> Option<&str> {
        let quantity = key.strip_suffix("/value").unwrap_or(key);
        let unit = self.texts.get(&format!("{quantity}/unit"))?;
        (!unit.is_empty()).then_some(unit)
    }

    fn add(&mut self, key: &str, value: &str) -> Result<(), MessageError> {
        check_limit(key.len(), KEY_BYTES_MAX, "bytes in a key")?;
        self.texts.insert(key.to_owned(), value.trim().to_owned());
        check_limit(self.texts.len(), KEYS_MAX, "keys")
    }
}

impl Reader<'_> {
    fn add_members(&mut self, prefix: &str, object: Object, depth: usize) -> Result<(), MessageError> {
        object.into_iter().try_for_each(|(name, member)| self.add_json(&format!("{prefix}{name}"), member, depth))
    }

    fn add_json(&mut self, key: &str, json: &RawValue, depth: usize) -> Result<(), MessageError> {
        check_limit(key.len(), KEY_BYTES_MAX, "bytes in a key")?;
        check_limit(depth, DEPTH_MAX, "levels")?;
        let text = json.get();
        match text.chars().next() {
            Some('{') => self.add_members(&format!("{key}/"), serde_json::from_str(text)?, depth + 1),
            Some('[') if self.mapping.lists.is_set() && !self.mapping.lists.matches(key) => Ok(()),
            Some('[') => {
                let mut items = serde_json::from_str::<Vec<&RawValue>>(text)?.into_iter().enumerate();
                items.try_for_each(|(index, item)| self.add_item(key, index, item, depth + 1))
            }
            Some('"') => self.current.add(key, &serde_json::from_str::<String>(text)?),
            Some('n') => self.current.add(key, ""),
            _ => self.current.add(key, text),
        }
    }

    /// Adds an item of a list by its name, as a reading with its own time, or by its index.
    fn add_item(&mut self, list: &str, index: usize, item: &RawValue, depth: usize) -> Result<(), MessageError> {
        let mapping = self.mapping;
        if item.get().starts_with('[') {
            return self.add_json(list, item, depth);
        }
        let mut object: Object = serde_json::from_str(item.get()).unwrap_or_default();
        let [name, value, unit] = [0, 1, 2].map(|part| member(&object, mapping.pairs.get(part)?));
        if let Some((name, value)) = name.zip(value) {
            let mut key = format!("{list}/{}", unquoted(name));
            if self.current.texts.contains_key(&key) {
                key = format!("{key}[{index}]");
            }
            if let Some(unit) = unit {
                self.add_json(&format!("{key}/unit"), unit, depth)?;
            }
            return self.add_json(&key, value, depth);
        }
        if let Some(time_ns) = member(&object, &mapping.list_time).and_then(|time| self.time_ns(unquoted(time))) {
            object.retain(|name, _| !mapping.list_time.matches(name));
            let outer = std::mem::replace(&mut self.current, Entries::at(Some(time_ns)));
            // Without the name of the list, stored readings have the keys of present ones.
            self.add_members(list.trim_end_matches(|c| c != '/'), object, depth)?;
            self.listed.push(std::mem::replace(&mut self.current, outer));
            return check_limit(self.listed.len(), LISTED_READINGS_MAX, "readings in lists");
        }
        if index < INDEXED_ITEMS_MAX && mapping.lists.is_set() {
            self.add_json(&format!("{list}[{index}]"), item, depth)?;
        }
        Ok(())
    }

    /// Parses a time, if it is plausible and not local.
    fn time_ns(&self, text: &str) -> Option<i64> {
        let time_us = if let Some(format) = &self.mapping.time_format {
            NaiveDateTime::parse_from_str(text, format).ok()?.and_utc().timestamp_micros()
        } else if let Ok(count) = text.parse::<f64>() {
            // 10^11 seconds are in the year 5138, and as many milliseconds are in 1973.
            (count * if count < 1e11 { 1e6 } else { 1e3 }) as i64
        } else {
            DateTime::parse_from_rfc3339(text).ok()?.timestamp_micros()
        };
        if time_us >= TIME_MIN_US { time_us.checked_mul(1000) } else { None }
    }
}

fn member<'a>(object: &Object<'a>, pattern: &Pattern) -> Option<&'a RawValue> {
    object.iter().find(|(name, _)| pattern.matches(name)).map(|(_, member)| *member)
}

fn unquoted(json: &RawValue) -> &str {
    json.get().trim_matches('"')
}

/// Parses a number, or returns NaN for a mark of a missing one.
fn parse_number(text: &str) -> Option<f64> {
    let is_missing = ["", "none", "null"].iter().any(|mark| mark.eq_ignore_ascii_case(text));
    if is_missing { Some(f64::NAN) } else { text.parse().ok() }
}

fn check_limit(size: usize, limit: usize, what: &'static str) -> Result<(), MessageError> {
    if size <= limit { Ok(()) } else { Err(MessageError::TooLarge { limit, what }) }
}

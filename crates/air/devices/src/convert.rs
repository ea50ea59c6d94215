//! Writes the readings of a message as lines, by the bindings of their instrument.

use std::collections::BTreeMap;

use overlay_air_rules::checks::SATURATED;
use overlay_core::declaration::HOLD_COLUMN;

use crate::instrument::{Binding, Instrument};
use crate::mapping::{Mapping, Rule};
use crate::message::{self, Entries, Message, MessageError};
use crate::{
    OTHER_COLUMN, POSITION_COLUMNS, SENDER_COLUMN, SITE_TAG, STATUS_COLUMN, UNCORRECTED_COLUMN, UNDATED_COLUMN,
};

/// The maximum length of the ID of a site.
pub const SITE_BYTES_MAX: usize = 256;
/// The size of the keys in [`OTHER_COLUMN`] above which further ones are dropped.
const OTHER_KEY_BYTES_MAX: usize = 4096;
const LISTED_KEYS_MAX: usize = 40;

/// The readings of one message.
pub struct Readings<'a> {
    mapping: &'a Mapping,
    /// The ID of the site, which has not been checked.
    pub site: String,
    sender: Option<String>,
    /// The entries of the message itself, followed by the readings in its lists.
    entries: Vec<Entries>,
    received_ns: i64,
    /// Whether the arrival says nothing about the age of a reading. One without a time then fills no measured column.
    pub is_replayed: bool,
    /// Whether the stated times say nothing about it either.
    pub has_wrong_clock: bool,
}

impl Mapping {
    /// Reads a message, unless its topic is ignored. `site` replaces the site that the message names.
    ///
    /// # Errors
    /// Fails if the message is too large or malformed.
    pub fn read(&self, message: &Message, site: Option<&str>) -> Result<Option<Readings<'_>>, MessageError> {
        if self.ignore_topics.matches(message.topic) {
            return Ok(None);
        }
        let entries = message::read(message, self)?;
        let own_site = entries[0].text(&self.site).or_else(|| self.topic.group(message.topic, "site"));
        let sender = if self.is_gateway && site.is_some() { own_site.map(str::to_owned) } else { None };
        let site = site.or(own_site).unwrap_or_default().to_owned();
        let received_ns = message.received_ns;
        Ok(Some(Readings {
            mapping: self,
            site,
            sender,
            entries,
            received_ns,
            is_replayed: false,
            has_wrong_clock: false,
        }))
    }
}

impl Readings<'_> {
    /// Returns the times that the message states, in Unix nanoseconds.
    pub fn times_ns(&self) -> impl Iterator<Item = i64> {
        self.entries.iter().filter_map(|entries| entries.time_ns)
    }

    /// Returns whether the message lists readings that the device has stored.
    pub fn has_history(&self) -> bool {
        self.entries.len() > 1
    }

    /// Binds new keys, and returns a line for each reading that has something to store. Times are in nanoseconds, and
    /// `table` must be a valid name. Keep the changes of `instrument` only if a line is stored.
    ///
    /// # Errors
    /// Fails if the site is invalid, or if nothing is recognised.
    pub fn to_lines(&self, instrument: &mut Instrument, table: &str) -> Result<Vec<String>, MessageError> {
        for entries in &self.entries {
            instrument.learn(entries, self.mapping);
        }
        let mut lines = Vec::new();
        for entries in &self.entries {
            if let Some(fields) = self.fields(entries, instrument) {
                let time_ns = entries.time_ns.unwrap_or(self.received_ns);
                lines.push(format!("{table},{SITE_TAG}={} {fields} {time_ns}\n", escape(&self.site)?));
            }
        }
        if !lines.is_empty() || self.entries.iter().any(|entries| self.is_expected(entries, instrument)) {
            return Ok(lines);
        }
        let mut keys = Vec::from_iter(self.entries.iter().flat_map(|entries| entries.texts.keys().cloned()));
        keys.sort_by_cached_key(|key| (!self.mapping.keeps(key), key.clone()));
        keys.dedup();
        keys.truncate(LISTED_KEYS_MAX);
        Err(MessageError::Unrecognised(keys))
    }

    /// Returns the fields of a reading, unless it has nothing to store.
    fn fields(&self, entries: &Entries, instrument: &Instrument) -> Option<String> {
        let mapping = self.mapping;
        let is_corrected = instrument.is_corrected(entries, mapping);
        let mut values = BTreeMap::new();
        let mut others = BTreeMap::new();
        let mut other_key_bytes = 0;
        for (key, number) in entries.numbers(mapping).into_iter().filter(|(_, number)| number.is_finite()) {
            let binding = instrument.bindings.get(key);
            let is_assigned = binding.is_some_and(|binding| binding.assigned.is_some());
            let mut has_column = false;
            if let Some(binding) = binding
                && !(is_corrected && binding.column == UNCORRECTED_COLUMN)
            {
                let rule = instrument.rule_of(key, binding, mapping);
                if let Some(value) = self.value(key, binding, rule, entries) {
                    has_column = true;
                    values.insert(instrument.column_of(binding), value);
                    if let Some(other) = rule.and_then(|rule| channel_over_limit(number, rule, entries, instrument)) {
                        values.insert(instrument.column_of(other), SATURATED);
                    }
                }
            }
            if is_assigned || (!has_column && other_key_bytes + key.len() <= OTHER_KEY_BYTES_MAX && mapping.keeps(key))
            {
                other_key_bytes += key.len();
                others.insert(key, number);
            }
        }
        if values.keys().all(|column| POSITION_COLUMNS.contains(&column.as_str())) {
            // A sender of which nothing is recognised is probably of another kind.
            let is_known =
                mapping.keeps_unknown || instrument.measures() || others.keys().any(|key| self.is_quantity(key));
            if others.is_empty() || !is_known || entries.key_of_entry(&mapping.ignore).is_some() {
                return None;
            }
        }

        let mut fields = Vec::new();
        if self.is_replayed && (entries.time_ns.is_none() || self.has_wrong_clock) {
            // An assignment would move the other numbers into a column.
            for (key, number) in std::mem::take(&mut others) {
                values.entry(key.to_owned()).or_insert(number);
            }
            fields.push(text_field(UNDATED_COLUMN, &serde_json::to_string(&values).ok()?));
        } else {
            fields.extend(values.iter().map(|(column, value)| format!("{column}={value:?}")));
            fields.extend(mapping.hold_s.map(|seconds| format!("{HOLD_COLUMN}={seconds}")));
        }
        fields.extend(instrument.reported_placement().map(|placement| text_field(STATUS_COLUMN, placement.status())));
        if !others.is_empty() {
            fields.push(text_field(OTHER_COLUMN, &serde_json::to_string(&others).ok()?));
        }
        fields.extend(self.sender.as_ref().map(|sender| text_field(SENDER_COLUMN, sender)));
        Some(fields.join(","))
    }

    /// Converts the number of a key for its column, unless it is an error. An assigned key has no `rule`.
    fn value(&self, key: &str, binding: &Binding, rule: Option<&Rule>, entries: &Entries) -> Option<f64> {
        let mapping = self.mapping;
        let mut number = entries.number(key)?;
        if rule.or_else(|| mapping.first_rule(key)).is_some_and(|rule| entries.is_error(number, rule)) {
            return None;
        }
        let mut unit = binding.unit.as_deref();
        if let Some(rule) = rule {
            number *= rule.scale.unwrap_or(1.0);
            // Only a unit that messages state can be omitted. Any other follows the mapping, which may have changed.
            let remembered = if rule.is_usual || rule.unit_key.is_set() { unit } else { None };
            unit = entries.unit(&mapping.key(key)?, rule).or(remembered);
        }
        binding.meaning(mapping).convert(number, unit).filter(|value| value.is_finite())
    }

    /// Returns whether entries without anything to store are normal: they are no reading, or report a missing value.
    fn is_expected(&self, entries: &Entries, instrument: &Instrument) -> bool {
        let mapping = self.mapping;
        if entries.key_of_entry(&mapping.ignore).is_some() {
            return true;
        }
        let mut keys = entries.numbers(mapping).into_iter().map(|(key, _)| key);
        keys.any(|key| {
            mapping.keeps_unknown
                || self.is_quantity(key)
                || instrument.bindings.get(key).is_some_and(|binding| binding.assigned.is_some())
        })
    }

    /// Returns whether a rule knows a key as that of a measurement.
    fn is_quantity(&self, key: &str) -> bool {
        self.mapping.first_rule(key).is_some_and(|rule| !POSITION_COLUMNS.contains(&rule.column.as_str()))
    }
}

/// Returns the channel that the device has probably omitted for exceeding its limit, given the `number` of the other.
/// It is stored as [`SATURATED`], so that the other counts alone: the views would discard the thickest smoke if it were
/// missing, and a copy would escape a flag. From half of the limit, a channel would agree with one at the limit.
fn channel_over_limit<'a>(
    number: f64,
    rule: &Rule,
    entries: &Entries,
    instrument: &'a Instrument,
) -> Option<&'a Binding> {
    if number < rule.omitted_above? / 2.0 {
        return None;
    }
    let mut channels = instrument.bindings.iter().filter(|(_, binding)| binding.column == rule.column);
    channels.find(|(key, _)| !entries.texts.contains_key(*key)).map(|(_, binding)| binding)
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

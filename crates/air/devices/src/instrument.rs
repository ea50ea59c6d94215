//! Binds the keys of one sender to columns.
//!
//! Invariant: a column keeps its key, whatever later messages send or omit. Only an assignment or a changed mapping
//! replaces it, an indoor key yields once to an outdoor one, and `pm10` to `pm100`.

use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::indices::purpleair_pm25;
use serde::{Deserialize, Serialize};

use crate::mapping::{Channel, Column, Columns, Key, Mapping, NUMBER_COLUMNS, Placement, Rule, STANDARD};
use crate::message::Entries;
use crate::vocabulary::{Quantity, quantities};
use crate::{POSITION_COLUMNS, base_name};

/// The limits of the unbound keys that an instrument lists. A sender of ever new keys stops changing it there.
const UNBOUND_KEYS_MAX: usize = 100;
const UNBOUND_BYTES_MAX: usize = 4096;
/// A device's own result may differ from EPA's correction by this many µg/m³ plus this share, because firmware rounds.
const CORRECTION_TOLERANCE: f64 = 1.0;
const CORRECTION_TOLERANCE_SHARE: f64 = 0.05;

/// The sender of one site's readings. The mapping of its make gives the error values and the cadence, and the column of
/// each key gives the parameter, unit, range and correction.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Instrument {
    pub(crate) bindings: BTreeMap<String, Binding>,
    /// The other keys that have had a number. In line protocol, these are all fields.
    pub(crate) unbound: BTreeSet<String>,
    /// The placement that the operator gave when adding the device.
    placement: Option<Placement>,
    /// The key that states the placement, and what it stated last.
    reported: Option<(String, Placement)>,
    has_own_correction: bool,
}

/// The destination of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Binding {
    /// The name of the column, without the suffix of a channel.
    pub column: String,
    #[serde(default, skip_serializing_if = "Channel::is_only")]
    pub channel: Channel,
    /// The unit of the key's numbers where a message states none. The default is that of the column.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// The parameter, if an operator has assigned the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assigned: Option<String>,
}

/// A key that a rule could bind.
struct Candidate<'a> {
    key: &'a str,
    binding: Binding,
    has_value: bool,
}

impl Instrument {
    /// Creates an instrument without keys, whose placement the operator knows.
    pub fn placed(placement: Placement) -> Instrument {
        Instrument { placement: Some(placement), ..Instrument::default() }
    }

    /// Returns whether a key is bound, or listed as unbound.
    pub fn has_key(&self, key: &str) -> bool {
        self.unbound.contains(key) || self.bindings.contains_key(key)
    }

    /// Returns whether an operator has assigned a key of this instrument that `other` does not bind in the same way.
    pub fn has_assignment_unknown_to(&self, other: &Instrument) -> bool {
        self.bindings
            .iter()
            .any(|(key, binding)| binding.assigned.is_some() && other.bindings.get(key) != Some(binding))
    }

    /// Lists a key as unbound, unless it is bound or the list is full. The name of a standard column always fits.
    pub fn note_key(&mut self, key: &str) {
        if self.has_key(key) || key.contains(char::is_control) {
            return;
        }
        let bytes = key.len() + self.unbound.iter().map(String::len).sum::<usize>();
        if (self.unbound.len() < UNBOUND_KEYS_MAX && bytes <= UNBOUND_BYTES_MAX) || is_standard_column(key) {
            self.unbound.insert(key.to_owned());
        }
    }

    /// Adds what a `later` copy has learned. Existing bindings prevail. `mapping` is `None` for line protocol.
    pub fn merge(&mut self, later: &Instrument, mapping: Option<&Mapping>) {
        self.placement = self.placement.or(later.placement);
        if let Some((key, placement)) = &later.reported {
            self.report(key, *placement);
        }
        self.has_own_correction |= later.has_own_correction;
        if let Some(mapping) = mapping {
            self.note_context(later.bindings.keys().chain(&later.unbound), mapping);
            self.drop_obsolete_bindings(mapping);
            for (key, binding) in &later.bindings {
                let is_free = self.is_free(&binding.column, binding.channel, mapping);
                if is_free && !self.bindings.contains_key(key) && self.rule_of(key, binding, mapping).is_some() {
                    self.bind(key, binding.clone());
                }
            }
        }
        for key in later.bindings.keys().chain(&later.unbound) {
            self.note_key(key);
        }
    }

    /// Returns the meanings of the columns that the instrument writes. `mapping` is `None` for line protocol.
    pub fn columns(&self, mapping: Option<&Mapping>) -> Columns {
        let Some(mapping) = mapping else {
            let mut columns = STANDARD.columns.clone();
            columns.retain(|name, _| self.unbound.iter().any(|field| base_name(field) == name));
            // As in a mapping, a parameter gets only the best of its names.
            for quantity in self.fields() {
                if let Some(column) = quantity.column
                    && columns.values().all(|other| other.parameter != column.parameter)
                {
                    columns.entry(quantity.name.to_owned()).or_insert(column);
                }
            }
            return columns;
        };
        self.bindings.values().map(|binding| (binding.column.clone(), binding.meaning(mapping))).collect()
    }

    /// Returns each key with its column, if it has one. `mapping` is `None` for line protocol.
    pub fn keys(&self, mapping: Option<&Mapping>) -> BTreeMap<&str, Option<String>> {
        let mut keys = BTreeMap::new();
        for key in &self.unbound {
            keys.insert(key.as_str(), mapping.is_none().then(|| key.clone()));
        }
        for (key, binding) in &self.bindings {
            keys.insert(key.as_str(), Some(self.column_of(binding)));
        }
        if mapping.is_none() {
            for quantity in self.fields().into_iter().filter(|quantity| self.has_key(quantity.name)) {
                keys.extend(quantity.alias().map(|alias| (quantity.name, Some(alias))));
            }
        }
        keys
    }

    /// Returns the meanings of the fields of line protocol, without the suffixes of channels.
    fn fields(&self) -> Vec<Quantity<'_>> {
        quantities(&Vec::from_iter(self.unbound.iter().map(|field| base_name(field))))
    }

    /// Lists those of `keys` that change the meaning of others. This must precede any binding.
    fn note_context(&mut self, keys: impl Iterator<Item: AsRef<str>>, mapping: &Mapping) {
        for key in keys {
            let key = key.as_ref();
            if mapping.rules().any(|rule| rule.beside.matches(key) || rule.not_beside.matches(key)) {
                self.note_key(key);
            }
        }
    }

    /// Binds the new keys of a reading to the columns that are still free.
    pub(crate) fn learn(&mut self, entries: &Entries, mapping: &Mapping) {
        for (pattern, placement) in [(&mapping.outdoor, Placement::Outdoor), (&mapping.indoor, Placement::Indoor)] {
            if let Some(key) = entries.key_of_entry(pattern) {
                self.report(key, placement);
                break;
            }
        }
        self.has_own_correction |= shows_own_correction(entries, mapping);
        let mut numbers = entries.numbers(mapping);
        self.note_context(numbers.iter().map(|(key, _)| key), mapping);
        self.drop_obsolete_bindings(mapping);

        numbers.retain(|(key, _)| !self.bindings.contains_key(*key));
        let mut keys = Vec::from_iter(numbers.iter().filter_map(|(key, _)| mapping.key(key)));
        keys.retain(|key| key.placement().is_none_or(|named| named == self.assumed_placement()));
        // Of several keys that match, `temperature` is a better choice than `case_temperature`.
        keys.sort_by_key(|key| key.text.len());
        for rule in mapping.rules() {
            if self.follows(rule) {
                self.apply(rule, &keys, entries, mapping);
            }
        }
        for (key, number) in numbers {
            if number.is_finite() && mapping.keeps(key) {
                self.note_key(key);
            }
        }
    }

    /// Returns the placement that the device itself has stated.
    pub(crate) fn reported_placement(&self) -> Option<Placement> {
        self.reported.as_ref().map(|(_, placement)| *placement)
    }

    /// Returns whether a reading has a result of the device's own correction.
    pub(crate) fn is_corrected(&self, entries: &Entries, mapping: &Mapping) -> bool {
        let mut present = self.bindings.iter().filter(|(key, _)| entries.number(key).is_some());
        self.has_own_correction
            && present.any(|(key, binding)| self.rule_of(key, binding, mapping).is_some_and(|it| it.is_own_correction))
    }

    /// Returns whether a key is bound to anything but the position.
    pub(crate) fn measures(&self) -> bool {
        self.bindings.values().any(|binding| !POSITION_COLUMNS.contains(&binding.column.as_str()))
    }

    /// Returns the full name of a binding's column. Channel A has its own only once B has been seen, because many
    /// models lack B.
    pub(crate) fn column_of(&self, binding: &Binding) -> String {
        let is_paired =
            self.bindings.values().any(|other| other.column == binding.column && other.channel == Channel::B);
        format!("{}{}", binding.column, if is_paired { binding.channel.suffix() } else { "" })
    }

    /// Returns the rule that has made a binding, unless it is assigned or obsolete.
    pub(crate) fn rule_of<'a>(&self, key: &str, binding: &Binding, mapping: &'a Mapping) -> Option<&'a Rule> {
        if binding.assigned.is_some() {
            return None;
        }
        let key = mapping.key(key)?;
        let mut rules = mapping.rules().filter(|rule| rule.column == binding.column && self.follows(rule));
        rules.find(|rule| rule.matches(&key, binding.channel))
    }

    pub(crate) fn bind(&mut self, key: &str, binding: Binding) {
        self.unbound.remove(key);
        self.bindings.insert(key.to_owned(), binding);
    }

    pub(crate) fn unbind(&mut self, key: &str) {
        self.bindings.remove(key);
        self.note_key(key);
    }

    /// Removes the keys that are listed only for the operator.
    pub(crate) fn forget_unbound_keys(&mut self) {
        self.unbound.retain(|key| is_standard_column(key));
    }

    fn apply(&mut self, rule: &Rule, keys: &[Key], entries: &Entries, mapping: &Mapping) {
        let mut candidates = Vec::new();
        for channel in rule.channels() {
            if self.is_free(&rule.column, *channel, mapping) {
                candidates.extend(self.best_candidate(rule, *channel, keys, entries, mapping));
            }
        }
        // A key without a value may belong to a sensor that is not fitted. Beside a channel, it is a failed one.
        let has_other_channel = self.bindings.values().any(|binding| binding.column == rule.column);
        if has_other_channel || candidates.iter().any(|candidate| candidate.has_value) {
            for candidate in candidates {
                self.bind(candidate.key, candidate.binding);
            }
        }
    }

    /// Returns the first unbound key that a rule can convert, preferring one with a value.
    fn best_candidate<'a>(
        &self,
        rule: &Rule,
        channel: Channel,
        keys: &[Key<'a>],
        entries: &Entries,
        mapping: &Mapping,
    ) -> Option<Candidate<'a>> {
        let column = mapping.column(&rule.column)?;
        let mut candidates = Vec::new();
        for key in keys.iter().filter(|key| rule.matches(key, channel) && !self.bindings.contains_key(key.text)) {
            let unit = entries.unit(key, rule);
            if (rule.needs_unit && unit.is_none()) || column.convert(0.0, unit).is_none() {
                continue;
            }
            let unit = unit.map(str::to_owned);
            let binding = Binding { column: rule.column.clone(), channel, unit, assigned: None };
            // A conditional error, such as that of a low battery, comes from a sensor that exists.
            let has_value = entries
                .number(key.text)
                .is_some_and(|number| rule.error_when.is_set() || !rule.error_values.contains(&number));
            candidates.push(Candidate { key: key.text, binding, has_value });
        }
        candidates.into_iter().min_by_key(|candidate| !candidate.has_value)
    }

    /// Returns whether no key has this channel of a column, and none is assigned to its parameter.
    fn is_free(&self, column: &str, channel: Channel, mapping: &Mapping) -> bool {
        let parameter = mapping.column(column).and_then(|column| column.parameter.as_ref());
        self.bindings.values().all(|binding| {
            let overlaps = binding.channel == channel || binding.channel.is_only() || channel.is_only();
            let is_taken = binding.column == column && overlaps;
            let is_assigned = parameter.is_some() && binding.assigned.as_ref() == parameter;
            !is_taken && !is_assigned
        })
    }

    /// Returns whether a rule suits the placement, the keys and the correction of the device.
    fn follows(&self, rule: &Rule) -> bool {
        (!rule.is_indoor || self.assumed_placement() == Placement::Indoor)
            && (!rule.is_own_correction || self.has_own_correction)
            && rule.suits(self.bindings.keys().chain(&self.unbound))
    }

    fn drop_obsolete_bindings(&mut self, mapping: &Mapping) {
        let mut obsolete = Vec::new();
        for (key, binding) in &self.bindings {
            if binding.assigned.is_none() && self.rule_of(key, binding, mapping).is_none() {
                obsolete.push(key.clone());
            }
        }
        for key in obsolete {
            self.unbind(&key);
        }
    }

    fn assumed_placement(&self) -> Placement {
        self.placement.or(self.reported_placement()).unwrap_or(Placement::Outdoor)
    }

    /// Takes a placement that a key states. Another key than the present one can only change indoor to outdoor.
    fn report(&mut self, key: &str, placement: Placement) {
        let prevails = match &self.reported {
            None => true,
            Some((present, Placement::Indoor)) => present == key || placement == Placement::Outdoor,
            Some((present, Placement::Outdoor)) => present == key,
        };
        if prevails {
            self.reported = Some((key.to_owned(), placement));
        }
    }
}

impl Binding {
    /// Returns the meaning of the column.
    pub fn meaning(&self, mapping: &Mapping) -> Column {
        match mapping.column(&self.column) {
            Some(column) => column.clone(),
            None => Column { parameter: self.assigned.clone(), unit: self.unit.clone(), range: None },
        }
    }
}

fn is_standard_column(name: &str) -> bool {
    NUMBER_COLUMNS.iter().any(|column| column == name)
}

/// Returns whether the device's corrected PM2.5 is not EPA's correction of its raw value. The first raw
/// value decides, because the correction of a mean of channels is not the mean of their corrections.
fn shows_own_correction(entries: &Entries, mapping: &Mapping) -> bool {
    for [corrected, raw, humidity] in &mapping.own_correction {
        let Some(raw) = entries.number(raw) else { continue };
        let Some((corrected, humidity)) = entries.number(corrected).zip(entries.number(humidity)) else { break };
        let expected = purpleair_pm25([raw, humidity]);
        let tolerance = CORRECTION_TOLERANCE + CORRECTION_TOLERANCE_SHARE * expected;
        // AirGradient leaves a raw 0 as it is.
        return (raw != 0.0 || corrected != 0.0) && (corrected - expected).abs() > tolerance;
    }
    false
}

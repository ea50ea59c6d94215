//! Parses and validates mapping files.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use overlay_air_rules::names::{parameter_name, unit_name};
use overlay_air_rules::units::{convert_unit, unit_for, units_of};
use overlay_core::declaration::{HOLD_COLUMN, Number};
use regex::Regex;
use serde::{Deserialize, Serialize};

use crate::{CHANNEL_SUFFIXES, SITE_TAG, TEXT_COLUMNS, UNCORRECTED_COLUMN};

const FILE_BYTES_MAX: usize = 16 << 10;
/// The decimals of a converted value. Without rounding, 71.6 °F would be 21.999999999999996 °C.
pub const DECIMALS: i32 = 4;
/// The unit of a pressure whose size shows whether it is in Pa, hPa or kPa.
pub const ANY_PASCALS: &str = "Pa or hPa";

/// Divides a key into the name of a quantity and its unit, as in `no2_ppb` or `Temperature(°C)`.
static UNIT_IN_KEY: LazyLock<Regex> = LazyLock::new(|| {
    let concentration = "pp[bm]|pbb|[uµm]g[_/]?m3";
    let other = "[hk]?pa|mbar|inhg|mmhg|m_?s|mps|km_?h|mph|dba?";
    Regex::new(&format!(r"(?i)^(.+?)(?:[_ ]*\((.+)\)|[_ ]*({concentration})_?|[_ ]+({other})_?)$")).expect("valid")
});

static SHIPPED: LazyLock<[Arc<Mapping>; 9]> = LazyLock::new(|| {
    let files = [
        include_str!("../mappings/airgradient.toml"),
        include_str!("../mappings/chirpstack.toml"),
        include_str!("../mappings/ecowitt.toml"),
        include_str!("../mappings/esphome.toml"),
        include_str!("../mappings/purpleair.toml"),
        include_str!("../mappings/sensor-community.toml"),
        include_str!("../mappings/tasmota.toml"),
        include_str!("../mappings/things-stack.toml"),
        include_str!("../mappings/zigbee2mqtt.toml"),
    ];
    files.map(|file| Arc::new(Mapping::parse(file).expect("the shipped mappings are tested")))
});

pub static STANDARD_FILE: LazyLock<toml::Table> =
    LazyLock::new(|| include_str!("../mappings/shared/standard.toml").parse().expect("the file is tested"));

/// The columns that all mappings share, and the usual spellings of their keys.
pub static STANDARD: LazyLock<Mapping> = LazyLock::new(|| {
    let mut file = STANDARD_FILE.clone();
    file.remove("names");
    let mut standard: Mapping = file.try_into().expect("the file is tested");
    for rule in &mut standard.values {
        rule.is_usual = true;
    }
    standard
});

/// The numeric columns that all mappings share, with their channels.
pub static NUMBER_COLUMNS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let [a, b] = CHANNEL_SUFFIXES;
    let values = STANDARD.columns.keys().flat_map(|name| ["", a, b].map(|suffix| format!("{name}{suffix}")));
    values.chain([HOLD_COLUMN.to_owned()]).collect()
});

/// Describes the messages of one kind of device. `docs/reference/mappings.md` explains the fields.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Mapping {
    pub name: String,
    pub title: String,
    instructions: String,
    pub subscribe: Option<String>,
    pub is_gateway: bool,
    pub sends_position: bool,
    pub(crate) format: Format,
    pub(crate) pairs: Vec<Pattern>,
    pub(crate) lists: Pattern,
    pub(crate) list_time: Pattern,
    pub(crate) hold_s: Option<u32>,
    pub(crate) topic: Pattern,
    pub(crate) ignore_topics: Pattern,
    pub(crate) ignore: Pattern,
    pub(crate) site: Pattern,
    pub(crate) time: Pattern,
    pub(crate) time_format: Option<String>,
    pub(crate) indoor: Pattern,
    pub(crate) outdoor: Pattern,
    pub(crate) usual: Pattern,
    pub(crate) skip: Pattern,
    keep: Pattern,
    pub(crate) keeps_unknown: bool,
    pub(crate) own_correction: Vec<[String; 3]>,
    pub(crate) values: Vec<Rule>,
    pub columns: Columns,
}

/// The meanings of columns, by their names without the suffix of a channel.
pub type Columns = BTreeMap<String, Column>;

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    #[default]
    Json,
    Form,
    Value,
}

/// Says which key fills a column.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rule {
    pub column: String,
    pub key: Pattern,
    pub key_b: Pattern,
    /// A key that the sender must have as well, and one that it must not have.
    pub beside: Pattern,
    pub not_beside: Pattern,
    pub unit: Option<String>,
    pub unit_key: Pattern,
    pub scale: Option<f64>,
    pub error_values: Vec<f64>,
    pub error_when: Pattern,
    pub omitted_above: Option<f64>,
    pub needs_unit: bool,
    pub is_indoor: bool,
    pub is_own_correction: bool,
    /// Whether it is one of the usual spellings, which match the [name](Key::name) in a key.
    #[serde(skip)]
    pub is_usual: bool,
}

/// The part of a column that a key fills.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Channel {
    #[default]
    Only,
    A,
    B,
}

/// The air that an instrument or a key measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Placement {
    Indoor,
    Outdoor,
}

/// A key that rules may bind.
pub struct Key<'a> {
    pub text: &'a str,
    /// The text without a unit, if the usual spellings apply to the key.
    pub name: Option<&'a str>,
    pub unit: Option<&'a str>,
}

/// The meaning of a column. Without a parameter, it is stored but not declared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Column {
    pub parameter: Option<String>,
    pub unit: Option<String>,
    pub range: Option<[Number; 2]>,
}

/// A regular expression that must match a whole string, ignoring case. The default matches nothing.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(try_from = "String")]
pub struct Pattern(Option<Regex>);

/// A mapping file is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MappingError(pub String);

impl Mapping {
    /// Returns the shipped mapping of this name.
    pub fn shipped(name: &str) -> Option<&'static Arc<Mapping>> {
        SHIPPED.iter().find(|mapping| mapping.name == name)
    }

    /// Returns the shipped mappings, sorted by name.
    pub fn all_shipped() -> &'static [Arc<Mapping>] {
        SHIPPED.as_slice()
    }

    /// Parses a mapping file.
    ///
    /// # Errors
    /// Fails if the file is too large or malformed, or if a column or a unit is unknown.
    pub fn parse(text: &str) -> Result<Mapping, MappingError> {
        if text.len() > FILE_BYTES_MAX {
            return Err(MappingError(format!("it has {} bytes, and the limit is {FILE_BYTES_MAX}", text.len())));
        }
        let mapping = Mapping::load(text)?;
        if !is_name(&mapping.name.replace('-', "_")) {
            return Err(MappingError("set name to a word in lower case, as in name = \"my-sensor\"".to_owned()));
        }
        if mapping.values.is_empty() && !mapping.usual.is_set() {
            return Err(MappingError("it reads no value; add [[values]] or usual".to_owned()));
        }
        if ![0, 2, 3].contains(&mapping.pairs.len()) {
            return Err(MappingError("pairs must match a name, a value and optionally a unit".to_owned()));
        }
        for (name, column) in &mapping.columns {
            column.check(name).map_err(|reason| MappingError(format!("[columns.{name}]: {reason}")))?;
        }
        for (index, rule) in mapping.values.iter().enumerate() {
            mapping.check_rule(rule).map_err(|reason| MappingError(format!("value {}: {reason}", index + 1)))?;
        }
        Ok(mapping)
    }

    /// Reads a stored file. It is not checked again, because an earlier release may have accepted more.
    ///
    /// # Errors
    /// Fails if the file is malformed.
    pub fn load(text: &str) -> Result<Mapping, MappingError> {
        let mut mapping: Mapping = toml::from_str(text).map_err(|error| MappingError(error.to_string()))?;
        for column in mapping.columns.values_mut() {
            column.parameter = column.parameter.as_deref().map(parameter_name);
            column.unit = column.unit.as_deref().map(unit_name);
        }
        Ok(mapping)
    }

    /// Returns the meanings of all columns that the rules can fill.
    pub fn possible_columns(&self) -> Columns {
        self.rules().filter_map(|rule| Some((rule.column.clone(), self.column(&rule.column)?.clone()))).collect()
    }

    /// Returns the settings to enter in a device. `url` is for HTTP, and `listener` is the `host:port` without TLS.
    pub fn instructions(&self, url: &str, listener: &str, token: &str, site: &str) -> String {
        let (host, port) = listener.rsplit_once(':').unwrap_or((listener, ""));
        let text = self.instructions.trim_end().replace("{url}", url).replace("{host}", host).replace("{port}", port);
        text.replace("{token}", token).replace("{site}", site)
    }

    pub(crate) fn column(&self, name: &str) -> Option<&Column> {
        self.columns.get(name).or(STANDARD.columns.get(name))
    }

    /// Returns the mapping's own rules, and then the usual spellings.
    pub(crate) fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.values.iter().chain(if self.usual.is_set() { STANDARD.values.as_slice() } else { &[] })
    }

    /// Returns the first rule that knows a key.
    pub(crate) fn first_rule(&self, key: &str) -> Option<&Rule> {
        let key = self.key(key)?;
        self.rules().find(|rule| rule.channels().iter().any(|channel| rule.matches(&key, *channel)))
    }

    /// Prepares a key for matching, unless no rule may bind it.
    pub(crate) fn key<'a>(&self, text: &'a str) -> Option<Key<'a>> {
        if self.skip.matches(text) || text.contains(char::is_control) {
            return None;
        }
        if !self.usual.matches(text) {
            return Some(Key { text, name: None, unit: None });
        }
        Some(Key::usual(text))
    }

    /// Returns whether the numbers of a key are stored even if they fill no column.
    pub(crate) fn keeps(&self, key: &str) -> bool {
        !self.keep.is_set() || self.keep.matches(key) || self.first_rule(key).is_some()
    }

    fn check_rule(&self, rule: &Rule) -> Result<(), String> {
        let Rule { column: name, key, unit, .. } = rule;
        let Some(column) = self.column(name) else {
            let known = Vec::from_iter(STANDARD.columns.keys().map(String::as_str)).join(", ");
            return Err(format!("the column {name:?} is unknown; use one of {known}, or add [columns.{name}]"));
        };
        let unit = unit.as_deref().map(|unit| if unit == ANY_PASCALS { "Pa" } else { unit });
        match unit {
            _ if !key.is_set() => Err("it has no key".to_owned()),
            Some(name) if column.convert(0.0, unit).is_none() => Err(format!("cannot convert {name:?}; use scale")),
            _ => Ok(()),
        }
    }
}

impl Rule {
    /// Returns the channels that the rule fills.
    pub fn channels(&self) -> &'static [Channel] {
        if self.key_b.is_set() { &[Channel::A, Channel::B] } else { &[Channel::Only] }
    }

    /// Returns whether the rule applies to a sender of these keys.
    pub fn suits(&self, keys: impl IntoIterator<Item: AsRef<str>> + Clone) -> bool {
        let has = |pattern: &Pattern| keys.clone().into_iter().any(|key| pattern.matches(key.as_ref()));
        (!self.beside.is_set() || has(&self.beside)) && !(self.not_beside.is_set() && has(&self.not_beside))
    }

    /// Returns whether the rule gives this channel to a key.
    pub fn matches(&self, key: &Key, channel: Channel) -> bool {
        let pattern = if channel == Channel::B { &self.key_b } else { &self.key };
        let text = if self.is_usual { key.name } else { Some(key.text) };
        self.channels().contains(&channel) && text.is_some_and(|text| pattern.matches(text))
    }
}

impl Channel {
    pub fn is_only(&self) -> bool {
        *self == Channel::Only
    }

    /// Returns the ending of the channel's column.
    pub fn suffix(self) -> &'static str {
        match self {
            Channel::Only => "",
            Channel::A => CHANNEL_SUFFIXES[0],
            Channel::B => CHANNEL_SUFFIXES[1],
        }
    }
}

impl Placement {
    /// Returns the status of a site with this placement.
    pub fn status(self) -> &'static str {
        match self {
            Placement::Indoor => "indoor",
            Placement::Outdoor => "outdoor",
        }
    }
}

impl Key<'_> {
    /// Prepares a key to which the usual spellings apply.
    pub fn usual(text: &str) -> Key<'_> {
        let quantity = text.strip_suffix("/value").unwrap_or(text);
        let (name, unit) = match UNIT_IN_KEY.captures(quantity).map(|parts| parts.extract()) {
            Some((_, [name, unit])) => (name, Some(unit)),
            None => (quantity, None),
        };
        Key { text, name: (!STANDARD.skip.matches(name)).then_some(name), unit }
    }

    /// Returns the placement that the name states.
    pub fn placement(&self) -> Option<Placement> {
        let name = self.name?;
        if STANDARD.indoor.matches(name) {
            return Some(Placement::Indoor);
        }
        STANDARD.outdoor.matches(name).then_some(Placement::Outdoor)
    }
}

impl Column {
    /// Converts a value to the unit of the column, if possible. A value without a unit has that unit already.
    pub(crate) fn convert(&self, value: f64, unit: Option<&str>) -> Option<f64> {
        if unit.is_none() || unit == self.unit.as_deref() {
            return Some(value);
        }
        let converted = convert_unit(value, unit?, self.unit.as_deref()?)?;
        let scale = 10_f64.powi(DECIMALS);
        Some((converted * scale).round() / scale)
    }

    fn check(&self, name: &str) -> Result<(), String> {
        if !is_free_column_name(name) {
            return Err("choose a name of a to z, digits and _ that is not a standard column or a channel".to_owned());
        }
        if let Some((parameter, unit)) = self.parameter.as_ref().zip(self.unit.as_ref()) {
            let units = units_of(parameter);
            if !units.is_empty() && unit_for(parameter, unit).is_none() {
                return Err(format!("{unit:?} is not a unit of {parameter}; use one of {}", units.join(", ")));
            }
        }
        let is_valid = self.range.is_none_or(|[min, max]| min.0 < max.0 && (max.0 - min.0).is_finite());
        if is_valid { Ok(()) } else { Err("the range must be finite, and end above its start".to_owned()) }
    }
}

impl Pattern {
    pub fn is_set(&self) -> bool {
        self.0.is_some()
    }

    pub fn matches(&self, text: &str) -> bool {
        self.0.as_ref().is_some_and(|regex| regex.is_match(text))
    }

    /// Returns the part of `text` that a named group matches.
    pub fn group<'a>(&self, text: &'a str, name: &str) -> Option<&'a str> {
        Some(self.0.as_ref()?.captures(text)?.name(name)?.as_str())
    }
}

impl TryFrom<String> for Pattern {
    type Error = regex::Error;

    fn try_from(text: String) -> Result<Pattern, regex::Error> {
        Ok(Pattern(Some(Regex::new(&format!("(?is)^(?:{text})$"))?)))
    }
}

/// Returns whether a mapping or an assignment may define a column of this name.
pub fn is_free_column_name(name: &str) -> bool {
    let is_reserved = ["time", SITE_TAG, HOLD_COLUMN].contains(&name)
        || TEXT_COLUMNS.contains(&name)
        || STANDARD.columns.contains_key(name)
        || name.starts_with(UNCORRECTED_COLUMN)
        || CHANNEL_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
    is_name(name) && !is_reserved
}

/// Returns whether a name needs no quotes in SQL and no escapes in line protocol.
fn is_name(name: &str) -> bool {
    let is_word = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
    is_word && name.len() <= 60 && name.starts_with(|first: char| first.is_ascii_lowercase())
}

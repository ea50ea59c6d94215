//! Reads a JSON object key by key.
//!
//! Every key that the code looks up counts as known, and the rest are reported as unknown, so there is no separate list
//! of keys to maintain. An invalid value is recorded as a problem and reading continues.

use std::cell::RefCell;
use std::collections::HashSet;

use overlay_core::suggestion::suggestion;

use super::error::{ConfigFault, Problems};
use super::json::ConfigValue;

/// One JSON object in the configuration file.
pub(super) struct ConfigSection<'a> {
    path: String,
    entries: &'a [(String, ConfigValue)],
    known_keys: RefCell<Vec<&'static str>>,
    problems: &'a Problems,
}

impl<'a> ConfigSection<'a> {
    /// Opens the top-level object.
    pub(super) fn root(value: &'a ConfigValue, problems: &'a Problems) -> Option<ConfigSection<'a>> {
        ConfigSection::open(String::new(), value, problems)
    }

    fn open(path: String, value: &'a ConfigValue, problems: &'a Problems) -> Option<ConfigSection<'a>> {
        let ConfigValue::Object(entries) = value else {
            let display_path = if path.is_empty() { "(the file)".to_string() } else { path };
            problems.add(display_path, ConfigFault::new(format!("must be an object, {{ … }} (got {value})")));
            return None;
        };
        let section = ConfigSection { path, entries, known_keys: RefCell::default(), problems };
        let mut seen = HashSet::new();
        let mut reported = HashSet::new();
        for (key, _) in entries {
            if !seen.insert(key) && reported.insert(key) {
                problems.add(section.path_of(key), ConfigFault::new("duplicate key").hint("remove all but one"));
            }
        }
        Some(section)
    }

    /// Returns the full path of a key in this object.
    pub(super) fn path_of(&self, key: &str) -> String {
        let key: String = key.chars().take(64).collect();
        if self.path.is_empty() { key } else { format!("{}.{key}", self.path) }
    }

    /// Parses a required key. Records a problem and returns `None` if it is missing or invalid.
    pub(super) fn required<T>(
        &self,
        key: &'static str,
        parse: impl Fn(&ConfigValue) -> Result<T, ConfigFault>,
    ) -> Option<T> {
        self.problems.record(&self.path_of(key), parse(self.find_required(key)?))
    }

    /// Parses an optional key, using `default` if it is absent. Records a problem and returns `None` if it is invalid.
    pub(super) fn optional<T>(
        &self,
        key: &'static str,
        default: T,
        parse: impl Fn(&ConfigValue) -> Result<T, ConfigFault>,
    ) -> Option<T> {
        match self.find(key) {
            Some(value) => self.problems.record(&self.path_of(key), parse(value)),
            None => Some(default),
        }
    }

    /// Opens a required nested object.
    pub(super) fn section(&self, key: &'static str) -> Option<ConfigSection<'a>> {
        ConfigSection::open(self.path_of(key), self.find_required(key)?, self.problems)
    }

    /// Opens an optional nested object, which is empty if absent.
    pub(super) fn section_or_empty(&self, key: &'static str) -> Option<ConfigSection<'a>> {
        static EMPTY: ConfigValue = ConfigValue::Object(Vec::new());
        ConfigSection::open(self.path_of(key), self.find(key).unwrap_or(&EMPTY), self.problems)
    }

    /// Returns the elements of a list with their paths. Records a problem and returns `None` if the key is missing or
    /// not a list.
    pub(super) fn elements(&self, key: &'static str) -> Option<Vec<(String, &'a ConfigValue)>> {
        let path = self.path_of(key);
        let value = self.find_required(key)?;
        let ConfigValue::List(list) = value else {
            self.problems.add(path, ConfigFault::new(format!("must be a list, [ … ] (got {value})")));
            return None;
        };
        Some(list.iter().enumerate().map(|(i, element)| (format!("{path}[{i}]"), element)).collect())
    }

    /// Opens each object in a list. An invalid element, or an invalid list, is recorded as a problem and becomes
    /// `None`.
    pub(super) fn sections(&self, key: &'static str) -> Option<Vec<Option<ConfigSection<'a>>>> {
        let elements = self.elements(key)?;
        Some(elements.into_iter().map(|(path, value)| ConfigSection::open(path, value, self.problems)).collect())
    }

    /// Opens the nested objects of an object whose keys are user-chosen names, so no key is unknown.
    pub(super) fn named_sections(&self) -> Vec<(&'a str, Option<ConfigSection<'a>>)> {
        self.entries
            .iter()
            .map(|(key, value)| (key.as_str(), ConfigSection::open(self.path_of(key), value, self.problems)))
            .collect()
    }

    /// Records a problem for each key that was never looked up.
    pub(super) fn report_unknown_keys(self) {
        let known_keys = self.known_keys.borrow();
        for (key, _) in self.entries {
            if !known_keys.contains(&key.as_str()) {
                let fault = ConfigFault::new("unknown key").hint(suggestion(key, &known_keys));
                self.problems.add(self.path_of(key), fault);
            }
        }
    }

    /// Returns the number of keys.
    pub(super) fn key_count(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether a key is present, regardless of its value.
    pub(super) fn has(&self, key: &'static str) -> bool {
        self.find(key).is_some()
    }

    /// Looks up a key and records a problem if it is missing.
    fn find_required(&self, key: &'static str) -> Option<&'a ConfigValue> {
        let found = self.find(key).ok_or_else(|| ConfigFault::new("required key is missing"));
        self.problems.record(&self.path_of(key), found)
    }

    fn find(&self, key: &'static str) -> Option<&'a ConfigValue> {
        let mut known_keys = self.known_keys.borrow_mut();
        if !known_keys.contains(&key) {
            known_keys.push(key);
        }
        self.entries.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }
}

//! Finds the records inside a single JSON object, such as the response of an API, and rewrites them as JSON Lines.
//!
//! Records are an array of objects, parallel arrays of values, or an array of arrays beside an array of names. Nested
//! objects are flattened, and the plain members around the records, such as a station's id, are added to each.

use std::fmt;

use overlay_core::table::COLUMNS_MAX;
use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::text::RECORD_BYTES_MAX;
use crate::values::Classes;
use crate::{Error, Note, names};

/// The nesting to which records are searched and flattened. Each level parses its text again.
const DEPTH_MAX: usize = 6;
/// The number of candidates after which the search stops.
const CANDIDATES_MAX: usize = 64;

/// The keys of a time that makes its object a reading, whatever lists that has.
const READING_TIMES: [&str; 5] = ["time", "timestamp", "datetime", "ts", "received_at"];
/// The keys under which an empty array means that there are no records.
const RECORD_KEYS: [&str; 6] = ["results", "data", "records", "rows", "items", "features"];

/// The keys of an object in order, each with the JSON text of its value.
type Members<'a> = Vec<(String, &'a str)>;

/// A list of records in a document.
pub struct Records<'a> {
    /// The keys that lead to it, joined by points.
    pub path: String,
    shape: Shape<'a>,
    bytes: usize,
    constants: Members<'a>,
}

enum Shape<'a> {
    Objects(Vec<&'a str>),
    Columns(Vec<(String, Vec<&'a str>)>),
    Rows { names: Vec<String>, rows: Vec<&'a str> },
}

/// Returns whether text is one JSON object or the start of one.
pub fn may_be_one_object(text: &[u8]) -> bool {
    text.trim_ascii_start().starts_with(b"{")
        && serde_json::from_slice::<IgnoredAny>(text).err().is_none_or(|error| error.is_eof())
}

/// Returns the records at `path`, or else the largest list of them, and a note. Returns `None` if the text is not one
/// object, or is itself a record.
pub fn find<'a>(name: &str, text: &'a [u8], path: Option<&str>) -> Result<Option<(Records<'a>, Note)>, Error> {
    let Some(root) = str::from_utf8(text).ok().and_then(members) else { return Ok(None) };
    let mut found = Vec::new();
    search(&root, "", Vec::new(), 0, &mut found);
    let is_named =
        |records: &Records<'_>| path.is_some_and(|path| format!(".{}", records.path).ends_with(&format!(".{path}")));
    // A reading with a time may have lists of its own, such as a spectrum.
    let is_reading = has_time(
        &root.iter().filter(|(key, _)| names::find(READING_TIMES.into_iter(), key).is_some()).cloned().collect(),
    );
    let is_dated = has_time(&flatten(root.iter().filter(|(key, _)| !is_metadata(key)).cloned().collect(), 0));
    let is_content = |records: &Records<'_>| match records.len() {
        0 => names::find(RECORD_KEYS.into_iter(), &records.path).is_some(),
        _ => !is_dated || has_time(&records.get(0)),
    };
    found.retain(|records| is_named(records) || (!is_reading && is_content(records)));
    found.sort_by_key(|records| (is_named(records), records.bytes));
    let Some(records) = found.pop() else { return Ok(None) };
    let others: Vec<&str> = found.iter().map(|other| other.path.as_str()).collect();
    let note = match path {
        Some(path) if !is_named(&records) => {
            return Err(Error::usage(format!("{name} has no records at {path:?}"))
                .naming_file()
                .with_hint(format!("pass --records {:?}", records.path)));
        }
        None if !others.is_empty() => {
            let text =
                format!("only the records at {:?} are imported. Pass --records for one of {others:?}.", records.path);
            Note::warning(text).with_options(&["records"])
        }
        _ => Note::new(format!("The records are at {:?}.", records.path)),
    };
    Ok(Some((records, note)))
}

fn search<'a>(object: &Members<'a>, path: &str, outer: Members<'a>, depth: usize, found: &mut Vec<Records<'a>>) {
    if depth == DEPTH_MAX || object.len() > COLUMNS_MAX || found.len() >= CANDIDATES_MAX {
        return;
    }
    // An object without lists or times, such as the station, describes the records.
    let describes = |(key, value): &&(String, &str)| {
        is_plain(value) || (!is_metadata(key) && !value.contains('[') && !has_time(&members(value).unwrap_or_default()))
    };
    let described = flatten(object.iter().filter(describes).cloned().collect(), 0);
    let mut constants = outer;
    // The time of the response must not become that of its rows.
    constants.extend(described.into_iter().filter(|(_, value)| !is_date(value)));
    let mut columns = Vec::new();
    let mut column_bytes = 0;
    for (key, value) in object {
        let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        if let Some(inner) = members(value) {
            search(&inner, &path, constants.clone(), depth + 1, found);
        }
        let Some(items) = elements(value) else { continue };
        let shape = match items.first() {
            Some(first) if is_plain(first) => {
                columns.push((key.clone(), items));
                column_bytes += value.len();
                continue;
            }
            Some(first) if first.starts_with('[') => {
                let mut lists = object.iter().filter_map(|(_, value)| serde_json::from_str::<Vec<String>>(value).ok());
                let width = elements(first).map_or(0, |values| values.len());
                let Some(names) = lists.find(|names| names.len() == width) else { continue };
                Shape::Rows { names, rows: items }
            }
            _ => {
                // Services that can return several series wrap a single one in an array too.
                if let [only] = items.as_slice()
                    && let Some(inner) = members(only).filter(|inner| !has_time(inner))
                {
                    let known = found.len();
                    search(&inner, &path, constants.clone(), depth + 1, found);
                    if found[known..].iter().any(|records| records.len() > 0 && has_time(&records.get(0))) {
                        continue;
                    }
                    found.truncate(known);
                }
                Shape::Objects(items)
            }
        };
        if found.len() < CANDIDATES_MAX {
            found.push(Records { path, shape, bytes: value.len(), constants: constants.clone() });
        }
    }
    if columns.len() > 1 && columns.iter().all(|(_, values)| values.len() == columns[0].1.len()) {
        found.push(Records { path: path.to_owned(), shape: Shape::Columns(columns), bytes: column_bytes, constants });
    }
}

impl<'a> Records<'a> {
    /// Returns one line for each record. An element that is no record is passed on, so that it is rejected.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        (0..self.len()).map(|index| {
            let record = self.get(index);
            let constants = self.constants.iter().filter(|(key, _)| record.iter().all(|(own, _)| own != key));
            let fields =
                record.iter().chain(constants).map(|(key, value)| format!("{}:{value}", serde_json::json!(key)));
            let line = match &self.shape {
                Shape::Objects(items) | Shape::Rows { rows: items, .. } if record.is_empty() => items[index].to_owned(),
                _ => format!("{{{}}}", fields.collect::<Vec<_>>().join(",")),
            };
            line.replace('\n', " ") + "\n"
        })
    }

    /// Returns whether the records have a member that is named like the outermost key of their list.
    pub fn has_own_key(&self) -> bool {
        self.len() > 0 && self.get(0).iter().any(|(key, _)| self.path.split('.').next() == Some(key))
    }

    fn len(&self) -> usize {
        match &self.shape {
            Shape::Objects(rows) | Shape::Rows { rows, .. } => rows.len(),
            Shape::Columns(columns) => columns[0].1.len(),
        }
    }

    /// Returns the flattened members of a record, or none if it is malformed.
    fn get(&self, index: usize) -> Members<'a> {
        match &self.shape {
            Shape::Objects(objects) => flatten(members(objects[index]).unwrap_or_default(), 0),
            Shape::Columns(columns) => columns.iter().map(|(key, values)| (key.clone(), values[index])).collect(),
            Shape::Rows { names, rows } => {
                let values = elements(rows[index]).filter(|values| values.len() == names.len());
                names.iter().cloned().zip(values.unwrap_or_default()).collect()
            }
        }
    }
}

/// Replaces each nested object by its members, named `OUTER_INNER`, unless that gives a taken name or too much text.
fn flatten(object: Members<'_>, depth: usize) -> Members<'_> {
    let mut flat = Members::new();
    let mut key_bytes = 0;
    for (key, value) in &object {
        let has_room = depth < DEPTH_MAX && object.len().max(flat.len()) < COLUMNS_MAX;
        let inner = members(value).filter(|_| has_room).map(|inner| flatten(inner, depth + 1));
        key_bytes += inner.iter().flatten().map(|(name, _)| key.len() + name.len()).sum::<usize>();
        let inner = inner.filter(|inner| key_bytes < RECORD_BYTES_MAX && inner.len() < COLUMNS_MAX);
        let inner =
            inner.map(|inner| Vec::from_iter(inner.into_iter().map(|(name, value)| (format!("{key}_{name}"), value))));
        let is_free = |(name, _): &(String, &str)| object.iter().chain(&flat).all(|(other, _)| other != name);
        flat.extend(inner.filter(|inner| inner.iter().all(is_free)).unwrap_or_else(|| vec![(key.clone(), value)]));
    }
    flat
}

/// Returns whether a key holds facts about the response and not about its records.
fn is_metadata(key: &str) -> bool {
    names::mentions(key, &["META", "UNITS", "HEADER", "LINKS", "PAGIN", "@"])
}

fn is_plain(value: &str) -> bool {
    !value.starts_with(['{', '['])
}

fn is_date(value: &str) -> bool {
    Classes::of(value.trim_matches('"'), None).any(Classes::DATES)
}

fn has_time(object: &Members<'_>) -> bool {
    /// Unix seconds have been above this since 1973.
    const EPOCH_MIN: f64 = 1e8;
    let is_epoch = |value: &str| value.parse().is_ok_and(|number: f64| number > EPOCH_MIN);
    object.iter().any(|(key, value)| is_date(value) || (names::is_time(key) && is_epoch(value)))
}

fn elements(value: &str) -> Option<Vec<&str>> {
    let items: Vec<&RawValue> = value.starts_with('[').then(|| serde_json::from_str(value).ok())??;
    Some(items.into_iter().map(RawValue::get).collect())
}

fn members(value: &str) -> Option<Members<'_>> {
    let mut deserializer = value.trim_start().starts_with('{').then(|| serde_json::Deserializer::from_str(value))?;
    deserializer.deserialize_map(MembersVisitor).ok().filter(|_| deserializer.end().is_ok())
}

struct MembersVisitor;

impl<'a> Visitor<'a> for MembersVisitor {
    type Value = Members<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Members<'a>, A::Error> {
        let entries = std::iter::from_fn(|| map.next_entry::<String, &RawValue>().transpose());
        entries.map(|entry| entry.map(|(key, value)| (key, value.get()))).collect()
    }
}

//! Reads JSON Lines, or an array of objects. Each key is a column, and a nested value is kept as JSON text.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use overlay_core::table::COLUMNS_MAX;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::csv::{INVALID_ENCODING, too_long};
use super::text::{CHUNK_BYTES, RECORD_BYTES_MAX};
use crate::read::profile::{Column, Origin};
use crate::read::shape::Rows;
use crate::read::staged::too_many_columns;
use crate::strings::TextBuilder;
use crate::{Error, Reject, names};

/// The number of records in a block. Each may have keys of its own, so the block grows with the square of this.
const BLOCK_RECORDS_MAX: usize = 8192;

/// Unparsed records.
#[derive(Default)]
pub struct Records {
    text: Vec<u8>,
    /// The end in `text` and the first line of each record.
    ends: Vec<(usize, u64)>,
}

/// Finds the records in a stream of text without parsing them.
pub struct Splitter {
    /// Whether each line is a record, so that a malformed one does not affect the next. Otherwise, records are the
    /// elements of arrays, or objects that span lines.
    is_by_line: bool,
    block: Records,
    record_start: usize,
    record_line: u64,
    line: u64,
    /// The nesting within the current record.
    depth: usize,
    is_in_array: bool,
    is_in_string: bool,
    is_escaped: bool,
}

/// Returns whether text starts like an object or an array of objects.
pub fn is_json(head: &[u8]) -> bool {
    let mut tokens = head.iter().filter(|byte| !byte.is_ascii_whitespace());
    matches!((tokens.next(), tokens.next()), (Some(b'{'), Some(b'"' | b'}')) | (Some(b'['), Some(b'{' | b']')))
}

impl Splitter {
    pub fn new(head: &[u8]) -> Splitter {
        let head = head.trim_ascii_start();
        let first_line = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
        Splitter {
            is_by_line: !head.starts_with(b"[") && first_line.trim_ascii() != b"{",
            block: Records::default(),
            record_start: 0,
            record_line: 1,
            line: 1,
            depth: 0,
            is_in_array: false,
            is_in_string: false,
            is_escaped: false,
        }
    }

    /// Consumes text, and returns the blocks that it completes.
    pub fn split(&mut self, text: &[u8]) -> Vec<Records> {
        let mut blocks = Vec::new();
        let mut start = 0;
        while start < text.len() {
            let rest = &text[start..];
            let boundary = if self.is_by_line { memchr::memchr(b'\n', rest) } else { self.find_boundary(rest) };
            let mut piece = &rest[..boundary.unwrap_or(rest.len())];
            start += piece.len() + 1;
            if self.block.text.len() == self.record_start {
                let (blank, content) = piece.split_at(piece.len() - piece.trim_ascii_start().len());
                self.line += memchr::memchr_iter(b'\n', blank).count() as u64;
                (self.record_line, piece) = (self.line, content);
            }
            self.line += memchr::memchr_iter(b'\n', piece).count() as u64;
            // Enough is kept of a long record to know that it is too long.
            let room = RECORD_BYTES_MAX + 1 - (self.block.text.len() - self.record_start);
            self.block.text.extend_from_slice(&piece[..piece.len().min(room)]);
            if let Some(boundary) = boundary {
                self.line += u64::from(rest[boundary] == b'\n');
                self.end_record();
                if self.block.ends.len() == BLOCK_RECORDS_MAX || self.block.text.len() >= CHUNK_BYTES {
                    blocks.push(std::mem::take(&mut self.block));
                    self.record_start = 0;
                }
            }
        }
        blocks
    }

    /// Returns the position of the next byte that separates records.
    fn find_boundary(&mut self, text: &[u8]) -> Option<usize> {
        text.iter().position(|byte| {
            match (self.is_in_string, byte, self.depth) {
                (true, ..) if self.is_escaped => self.is_escaped = false,
                (true, b'\\', _) => self.is_escaped = true,
                (_, b'"', _) => self.is_in_string = !self.is_in_string,
                (false, b'[' | b']', 0) if self.is_in_array == (*byte == b']') => {
                    self.is_in_array = !self.is_in_array;
                    return true;
                }
                (false, b',' | b'\n', 0) => return true,
                (false, b'[' | b'{', _) => self.depth += 1,
                (false, b']' | b'}', 1..) => self.depth -= 1,
                _ => {}
            }
            false
        })
    }

    fn end_record(&mut self) {
        if self.block.text.len() > self.record_start {
            self.record_start = self.block.text.len();
            self.block.ends.push((self.record_start, self.record_line));
        }
    }

    /// Returns the last block. Fails if an array or an object of several lines is not closed.
    pub fn finish(mut self, name: &str) -> Result<Records, Error> {
        if self.is_in_array || self.depth > 0 {
            let line = self.record_line;
            return Err(Error::unreadable(
                name,
                format!("the JSON is truncated, or malformed at or after line {line}"),
            ));
        }
        self.end_record();
        Ok(self.block)
    }
}

/// Parses records into columns, in order of first appearance. Of repeated keys, the last wins. Also returns the
/// labels of the columns that some record omits.
pub fn parse(records: &Records) -> Result<(Rows, Vec<String>), Error> {
    let mut columns: Vec<(Cow<'_, str>, Origin, TextBuilder)> = Vec::new();
    let mut by_key = HashMap::new();
    let mut lines = Vec::new();
    let mut rejects = Vec::new();
    let mut start = 0;
    let mut indices = Vec::new();
    let mut has_gaps = [false; COLUMNS_MAX];
    for (end, line) in records.ends.iter().copied() {
        let record = &records.text[std::mem::replace(&mut start, end)..end];
        let members = match parse_record(record) {
            Ok(members) => members,
            Err(reason) => {
                rejects.push(Reject::of_record(line, record, &reason));
                continue;
            }
        };
        indices.clear();
        for (position, (key, _)) in members.iter().enumerate() {
            // Most records have their keys in the same order.
            let expected = columns.get(position).filter(|(other, ..)| other == key).map(|_| position);
            indices.push(expected.unwrap_or_else(|| {
                *by_key.entry(key.clone()).or_insert_with(|| {
                    columns.push((key.clone(), Origin::Text, TextBuilder::default()));
                    columns.len() - 1
                })
            }));
            if columns.len() > COLUMNS_MAX {
                return Err(too_many_columns());
            }
        }
        for (index, (_, value)) in indices.iter().zip(&members).rev() {
            let (_, origin, builder) = &mut columns[*index];
            has_gaps[*index] |= builder.keys().len() < lines.len();
            pad(builder, lines.len());
            match value {
                _ if builder.keys().len() > lines.len() => {}
                Value::Null => builder.push_null(),
                Value::Other(text) => builder.push(text.as_bytes()),
                Value::String(text) => {
                    let is_number = || text.trim().parse::<f64>().is_ok_and(f64::is_finite);
                    if *origin == Origin::Text && (is_number() || text.parse::<bool>().is_ok()) {
                        *origin = Origin::Quoted;
                    }
                    builder.push(text.as_bytes());
                }
            }
        }
        lines.push(line);
    }
    let labels =
        names::distinct_labels(columns.iter().map(|(key, ..)| if key.trim().is_empty() { "column" } else { key }));
    let omitted = (0..columns.len()).filter(|index| has_gaps[*index] || columns[*index].2.keys().len() < lines.len());
    let omitted = omitted.map(|index| labels[index].clone()).collect();
    let columns = columns.into_iter().zip(labels).map(|((_, origin, mut builder), label)| {
        pad(&mut builder, lines.len());
        Ok(Column { label, origin, values: builder.finish()? })
    });
    Ok((Rows { columns: columns.collect::<Result<_, Error>>()?, lines, rejects }, omitted))
}

fn pad(builder: &mut TextBuilder, rows: usize) {
    (builder.keys().len()..rows).for_each(|_| builder.push_null());
}

type Members<'a> = Vec<(Cow<'a, str>, Value<'a>)>;

enum Value<'a> {
    Null,
    String(Cow<'a, str>),
    /// The text of a number, a boolean, an array or an object.
    Other(&'a str),
}

fn parse_record(record: &[u8]) -> Result<Members<'_>, String> {
    if record.len() > RECORD_BYTES_MAX {
        return Err(too_long());
    }
    let mut deserializer = serde_json::Deserializer::from_str(str::from_utf8(record).map_err(|_| INVALID_ENCODING)?);
    let members = deserializer.deserialize_map(ObjectVisitor).and_then(|members| deserializer.end().map(|()| members));
    // serde_json's position is relative to the record, which would contradict the line of the reject.
    members
        .map_err(|error| format!("invalid JSON: {}", error.to_string().split(" at line ").next().unwrap_or_default()))
}

/// A string that is borrowed unless it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

struct ObjectVisitor;

impl<'a> Visitor<'a> for ObjectVisitor {
    type Value = Members<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Members<'a>, A::Error> {
        let mut members = Vec::with_capacity(16);
        while let Some((Text(key), raw)) = map.next_entry::<Text<'a>, &'a RawValue>()? {
            let value = match raw.get() {
                "null" => Value::Null,
                text if text.starts_with('"') => {
                    Value::String(serde_json::from_str::<Text<'a>>(text).map_err(serde::de::Error::custom)?.0)
                }
                text => Value::Other(text),
            };
            members.push((key, value));
        }
        Ok(members)
    }
}

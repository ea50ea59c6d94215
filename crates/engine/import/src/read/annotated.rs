//! Reads InfluxDB's annotated CSV: a sequence of tables, each with lines of annotations and a header of its own.

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use chrono::DateTime;

use super::csv::{self, Dialect, Syntax};
use super::profile::Origin;
use super::shape::Rows;
use super::source::read_error;
use super::text::{CHUNK_BYTES, Chunk, Chunks};
use crate::strings::text_from;
use crate::{Error, Reject, names};

const SYNTAX: Syntax = Syntax { delimiter: b',', quote: Some(b'"') };

/// Some records of one table.
#[derive(Clone, Default)]
pub struct Block {
    header: Vec<String>,
    types: Vec<String>,
    defaults: Vec<String>,
    first_line: u64,
    text: Vec<u8>,
}

/// Returns whether a line, or a text, starts with an annotation. Files for `influx write` have a space after its name.
pub fn is_annotated(start: &[u8]) -> bool {
    ["#group,", "#datatype,", "#default,", "#datatype ", "#constant "]
        .iter()
        .any(|name| start.starts_with(name.as_bytes()))
}

/// Passes all records to `receive`.
pub fn read(
    chunks: &mut Chunks<'_>,
    name: &str,
    mut receive: impl FnMut(Block) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut block = Block::default();
    let mut is_quoted = false;
    while let Some(chunk) = chunks.next_lines().map_err(|error| read_error(name, error))? {
        for (line, number) in chunk.bytes.split_inclusive(|byte| *byte == b'\n').zip(chunk.first_line..) {
            if !is_quoted && is_annotated(line) && !block.header.is_empty() {
                receive(std::mem::take(&mut block))?;
            }
            // After a stray quote, no line seems to end a record.
            if block.text.len() > if is_quoted { 2 * CHUNK_BYTES } else { CHUNK_BYTES } {
                let next = Block { first_line: number, text: Vec::new(), ..block.clone() };
                receive(std::mem::replace(&mut block, next))?;
            }
            if !block.header.is_empty() {
                block.text.extend_from_slice(line);
                is_quoted ^= memchr::memchr_iter(b'"', line).count() % 2 == 1;
            } else if let Some(types) = annotation(line, "#datatype") {
                block.types = types;
            } else if let Some(defaults) = annotation(line, "#default") {
                block.defaults = defaults;
            } else if line.trim_ascii() == b",error,reference" {
                return Err(Error::unreadable(name, format!("line {number} says that the query failed")));
            } else if changes_records(line) {
                return Err(Error::unreadable(name, format!("the annotation on line {number} is not supported"))
                    .with_hint("pass --skip-lines, and --constant or --time-zone in its place"));
            } else if !line.starts_with(b"#") && !line.trim_ascii().is_empty() {
                block.header = cells(line);
                block.first_line = number + 1;
            }
        }
    }
    if block.header.is_empty() { Ok(()) } else { receive(block) }
}

/// Returns whether a line is an annotation of `influx write` that adds a column or moves the times.
fn changes_records(line: &[u8]) -> bool {
    let is_named = ["#constant", "#concat", "#timezone"].iter().any(|name| line.starts_with(name.as_bytes()));
    is_named && !line.starts_with(b"#constant measurement,")
}

fn annotation(line: &[u8], name: &str) -> Option<Vec<String>> {
    let rest = line.strip_prefix(name.as_bytes())?;
    Some(cells(rest.strip_prefix(b" ").unwrap_or(rest)))
}

fn cells(line: &[u8]) -> Vec<String> {
    let mut fields = Vec::new();
    SYNTAX.read_record(line, 0, &mut fields);
    fields
        .iter()
        .map(|field| String::from_utf8_lossy(SYNTAX.content(line, *field, &mut Vec::new())).into_owned())
        .collect()
}

impl Block {
    /// Parses the records, fills their empty cells with the defaults, and removes the column of the annotations.
    pub fn parse(self) -> Result<Rows, Error> {
        let labels = names::distinct_labels(self.header.iter().map(String::as_str));
        let columns = labels.into_iter().map(|label| (label, Origin::Text)).collect();
        let dialect = Dialect {
            syntax: SYNTAX,
            columns,
            fields_min: self.header.len(),
            header_lines: Vec::new(),
            preamble_labels: Vec::new(),
            infers_types: false,
            omitted_columns: Vec::new(),
            headings: Default::default(),
        };
        let chunk = Chunk { bytes: self.text.into(), first_line: self.first_line, is_last: true };
        let (mut rows, _) = csv::parse(&chunk, &dialect, &BTreeMap::new())?;
        for (column, default) in rows.columns.iter_mut().zip(&self.defaults).filter(|(_, default)| !default.is_empty())
        {
            let values = cast(&column.values, &DataType::Utf8)?;
            column.values = text_from(values.as_string::<i32>().iter().map(|value| value.or(Some(default.as_str()))))?;
        }
        if self.header[0].is_empty() {
            rows.columns.remove(0);
        }
        // The first timestamp becomes the time column, and `_start` is only that of the query.
        rows.columns.sort_by_key(|column| column.label != "_time");
        Ok(rows)
    }

    /// Passes each value to `receive` as line protocol, with the number of its line. Returns the malformed records.
    pub fn convert_to_lines(
        self,
        name: &str,
        mut receive: impl FnMut(&str, u64) -> Result<(), Error>,
    ) -> Result<Vec<Reject>, Error> {
        let unsuitable = || {
            Error::usage(format!("{name} lacks _measurement, _field, _time, or _value with a field's #datatype"))
                .naming_file()
                .with_hint("import it as an ordinary table, with --table and without --database")
        };
        let value_type = self.header.iter().zip(&self.types).find(|(label, _)| *label == "_value");
        let (prefix, suffix) = match value_type.map(|(_, value_type)| value_type.as_str()) {
            Some("double" | "boolean") => ("=", ""),
            Some("long") => ("=", "i"),
            Some("unsignedLong") => ("=", "u"),
            Some("string") => ("=\"", "\""),
            _ => return Err(unsuitable()),
        };
        let is_string = suffix == "\"";
        let rows = self.parse()?;
        let mut columns = BTreeMap::new();
        for column in &rows.columns {
            columns.insert(column.label.as_str(), cast(&column.values, &DataType::Utf8)?.as_string::<i32>().clone());
        }
        let parts = ["_measurement", "_field", "_value", "_time"].map(|label| columns.remove(label));
        let [Some(measurements), Some(fields), Some(values), Some(times)] = parts else { return Err(unsuitable()) };
        // These describe the query. The others are tags.
        columns.retain(|label, _| !["result", "table", "_start", "_stop"].contains(label));
        // An aggregate has no value for an empty interval.
        for row in (0..rows.lines.len()).filter(|row| is_string || values.is_valid(*row)) {
            let mut line = String::new();
            push_escaped(&mut line, "", cell(&measurements, row), ", ");
            for (label, tags) in columns.iter().filter(|(_, tags)| !cell(tags, row).is_empty()) {
                push_escaped(&mut line, ",", label, ", =");
                push_escaped(&mut line, "=", cell(tags, row), ", =");
            }
            push_escaped(&mut line, " ", cell(&fields, row), ", =");
            push_escaped(&mut line, prefix, cell(&values, row), if is_string { "\"\\" } else { ", \"" });
            let time = cell(&times, row);
            let time_ns = DateTime::parse_from_rfc3339(time).ok().and_then(|time| time.timestamp_nanos_opt());
            let time = time_ns.map_or_else(|| time.to_owned(), |time_ns| time_ns.to_string());
            receive(&format!("{line}{suffix} {time}\n"), rows.lines[row])?;
        }
        Ok(rows.rejects)
    }
}

fn cell(column: &StringArray, row: usize) -> &str {
    if column.is_valid(row) { column.value(row) } else { "" }
}

fn push_escaped(line: &mut String, separator: &str, text: &str, escaped: &str) {
    line.push_str(separator);
    for character in text.chars() {
        if escaped.contains(character) {
            line.push('\\');
        }
        line.push(character);
    }
}

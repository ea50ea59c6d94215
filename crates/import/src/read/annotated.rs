//! Reads InfluxDB's annotated CSV: a sequence of tables, each with lines of annotations and a header of its own.

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::DataType;

use super::csv::{self, Dialect, Syntax};
use super::profile::Origin;
use super::shape::Rows;
use super::source::read_error;
use super::text::{CHUNK_BYTES, Chunk, Chunks};
use crate::strings::text_from;
use crate::{Error, names};

const SYNTAX: Syntax = Syntax { delimiter: b',', quote: Some(b'"') };

/// Some records of one table.
#[derive(Clone, Default)]
pub struct Block {
    header: Vec<String>,
    defaults: Vec<String>,
    first_line: u64,
    text: Vec<u8>,
}

/// Returns whether a line, or a text, starts with an annotation.
pub fn is_annotated(start: &[u8]) -> bool {
    ["#group,", "#datatype,", "#default,"].iter().any(|name| start.starts_with(name.as_bytes()))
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
            } else if line.starts_with(b"#default,") {
                block.defaults = cells(line);
            } else if line.trim_ascii() == b",error,reference" {
                return Err(Error::unreadable(name, format!("line {number} says that the query failed")));
            } else if line.starts_with(b",") {
                block.header = cells(line);
                block.first_line = number + 1;
            } else if !line.starts_with(b"#") && !line.trim_ascii().is_empty() {
                return Err(Error::unreadable(name, format!("line {number} is neither an annotation nor a header")));
            }
        }
    }
    if block.header.is_empty() { Ok(()) } else { receive(block) }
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
            header: Vec::new(),
            header_lines: Vec::new(),
            preamble_labels: Vec::new(),
            infers_types: false,
            headings: Default::default(),
        };
        let chunk = Chunk { bytes: self.text.into(), first_line: self.first_line, is_last: true };
        let (mut rows, _) = csv::parse(&chunk, &dialect, &[])?;
        for (column, default) in rows.columns.iter_mut().zip(&self.defaults).filter(|(_, default)| !default.is_empty())
        {
            let values = cast(&column.values, &DataType::Utf8)?;
            column.values = text_from(values.as_string::<i32>().iter().map(|value| value.or(Some(default.as_str()))))?;
        }
        rows.columns.remove(0);
        // The first timestamp becomes the time column, and `_start` is only that of the query.
        rows.columns.sort_by_key(|column| column.label != "_time");
        Ok(rows)
    }
}

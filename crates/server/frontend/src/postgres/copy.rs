//! The statement `COPY` and its text, CSV and binary formats, as the PostgreSQL manual specifies them.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use overlay_core::lengths::to_u32;
use pgwire::messages::copy::MESSAGE_TYPE_BYTE_COPY_DATA;

use super::error::{Error, FEATURE_NOT_SUPPORTED, Result, SYNTAX_ERROR};
use super::statement::{Lexeme, Statement, texts};

/// The start of binary data: the signature, no flags and no extension.
pub const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
/// The end of binary data: a row with -1 fields.
pub const TRAILER: &[u8] = b"\xff\xff";
/// The bytes that the text format escapes, each with the letter that follows the backslash.
pub const ESCAPES: [(u8, u8); 6] = [(8, b'b'), (12, b'f'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't'), (11, b'v')];

#[derive(Clone, Copy, PartialEq)]
pub enum Encoding {
    Text,
    Csv,
    Binary,
}

/// The options of a `COPY`.
#[derive(Clone)]
pub struct Format {
    pub encoding: Encoding,
    pub delimiter: u8,
    /// The text of a null value.
    pub null: String,
    pub has_header: bool,
}

/// A `COPY … FROM STDIN`.
#[derive(Clone)]
pub struct CopyFrom {
    pub table: String,
    /// A query that has the columns to be written.
    pub columns_query: String,
    pub format: Format,
}

/// Parses a statement that starts with `COPY`. `tokens` refer to `sql`.
pub fn parse(sql: &str, tokens: &[Lexeme]) -> Result<Statement> {
    let words = texts(tokens);
    let text = |range: Range<usize>| &sql[tokens[range.start].bytes.start..tokens[range.end - 1].bytes.end];
    let Some(end) = words.windows(2).rposition(|pair| matches!(pair, ["to", "stdout"] | ["from", "stdin"])) else {
        let message = "COPY supports only TO STDOUT and FROM STDIN; for a file, use \\copy in psql";
        return Err(Error::new(FEATURE_NOT_SUPPORTED, message));
    };
    let format = parse_options(&tokens[end + 2..])?;
    let name_end = words[..end].iter().position(|word| *word == "(").unwrap_or(end);
    let query = match words[1..end] {
        ["(", _, .., ")"] if words[end] == "to" => text(2..end - 1).to_owned(),
        [_] | [_, ".", _] => format!("SELECT * FROM {}", text(1..end)),
        [_, "(", _, .., ")"] | [_, ".", _, "(", _, .., ")"] => {
            format!("SELECT {} FROM {}", text(name_end + 1..end - 1), text(1..name_end))
        }
        _ => return Err(Error::new(SYNTAX_ERROR, "expected COPY table [(columns)] or COPY (query) TO STDOUT")),
    };
    Ok(match words[end] {
        "to" => Statement::CopyTo(query, format),
        _ => Statement::CopyFrom(CopyFrom { table: tokens[name_end - 1].value.clone(), columns_query: query, format }),
    })
}

/// Accepts both `(FORMAT csv, HEADER)` and the older `WITH CSV HEADER`.
fn parse_options(tokens: &[Lexeme]) -> Result<Format> {
    let is_noise = |token: &&Lexeme| ["with", "as", "format", "(", ")", ","].contains(&&*token.text);
    let mut words = tokens.iter().filter(|token| !is_noise(token)).map(|token| &*token.value).peekable();
    let mut encoding = Encoding::Text;
    let mut delimiter = None;
    let mut null = None;
    let mut has_header = false;
    while let Some(option) = words.next() {
        let takes_value = matches!(option, "delimiter" | "null" | "quote" | "escape" | "encoding");
        match (option, words.next_if(|word| takes_value || ["true", "on", "1", "false", "off", "0"].contains(word))) {
            ("text", None) => encoding = Encoding::Text,
            ("csv", None) => encoding = Encoding::Csv,
            ("binary", None) => encoding = Encoding::Binary,
            ("header", value) => has_header = !matches!(value, Some("false" | "off" | "0")),
            ("null", Some(text)) => null = Some(text),
            ("delimiter", Some(text)) if text.len() == 1 && !text.contains(['\n', '\r', '\\', '"']) => {
                delimiter = text.bytes().next();
            }
            ("quote" | "escape", Some("\"")) | ("encoding", Some("utf8" | "utf-8" | "UTF8" | "UTF-8")) => {}
            _ => {
                let known = "FORMAT, HEADER, NULL and a DELIMITER of one byte";
                let message = format!("the COPY option {option:.64} is not supported in this form; use {known}");
                return Err(Error::new(FEATURE_NOT_SUPPORTED, message));
            }
        }
    }
    let (default_delimiter, default_null) = if encoding == Encoding::Csv { (b',', "") } else { (b'\t', "\\N") };
    Ok(Format {
        encoding,
        delimiter: delimiter.unwrap_or(default_delimiter),
        null: null.unwrap_or(default_null).to_owned(),
        has_header: has_header && encoding != Encoding::Binary,
    })
}

/// Removes a row from the start of `bytes`. A `DataRow` and binary data encode it in the same way. Returns `None` if
/// it is incomplete.
pub fn split_row<'a>(bytes: &mut &'a [u8]) -> Option<Vec<Option<&'a [u8]>>> {
    let count = bytes.try_get_i16().ok()?;
    let field = |_| match usize::try_from(bytes.try_get_i32().ok()?) {
        Ok(length) => bytes.split_off(..length).map(Some),
        Err(_) => Some(None),
    };
    (0..count).map(field).collect()
}

/// Appends a `CopyData` message, whose content `write` appends.
pub fn put_message(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(MESSAGE_TYPE_BYTE_COPY_DATA);
    let start = out.len();
    out.put_u32(0);
    write(out);
    let length = to_u32(out.len() - start);
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

impl Format {
    /// Converts the `DataRow` messages of [`super::rows::encode`] to one `CopyData` message each. Drivers expect
    /// the signature in the same message as the first row, so it is passed as `prefix`.
    pub fn to_messages(&self, mut rows: &[u8], mut prefix: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(prefix.len() + rows.len());
        while let Some(header) = rows.split_off(..5)
            && let Some(mut row) = rows.split_off(..(&header[1..]).get_u32() as usize - 4)
        {
            put_message(&mut out, |out| {
                out.extend_from_slice(std::mem::take(&mut prefix));
                match self.encoding {
                    Encoding::Binary => out.extend_from_slice(row),
                    _ => self.put_line(&split_row(&mut row).unwrap_or_default(), out),
                }
            });
        }
        out.into()
    }

    /// Appends a line of text or CSV.
    pub fn put_line(&self, values: &[Option<&[u8]>], out: &mut Vec<u8>) {
        let needs_quotes = |value: &[u8]| {
            [self.null.as_bytes(), b"\\."].contains(&value)
                || value.iter().any(|byte| [self.delimiter, b'"', b'\n', b'\r'].contains(byte))
        };
        for (index, value) in values.iter().enumerate() {
            out.extend((index > 0).then_some(self.delimiter));
            match (*value, self.encoding) {
                (None, _) => out.extend_from_slice(self.null.as_bytes()),
                (Some(value), Encoding::Csv) if needs_quotes(value) => {
                    out.push(b'"');
                    value.iter().for_each(|&byte| out.put_bytes(byte, if byte == b'"' { 2 } else { 1 }));
                    out.push(b'"');
                }
                (Some(value), Encoding::Csv) => out.extend_from_slice(value),
                (Some(value), _) => {
                    for &byte in value {
                        match ESCAPES.iter().find(|(escaped, _)| *escaped == byte) {
                            Some(&(_, letter)) => out.extend([b'\\', letter]),
                            None if byte == b'\\' || byte == self.delimiter => out.extend([b'\\', byte]),
                            None => out.push(byte),
                        }
                    }
                }
            }
        }
        out.push(b'\n');
    }
}

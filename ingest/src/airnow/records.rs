//! Splits a file into records.
//!
//! A line ends with LF, CRLF or CR. A record ends with the first line ending outside quotes, so a quoted field may span
//! lines. However, a missing quote must not swallow the following rows. A record therefore extends past its first line
//! only if its quotes are eventually closed and none of the added lines is a row on its own. Otherwise the record is
//! just that line.
//!
//! Lookahead takes linear time. It starts only at a line that leaves a quote open, and gives up after
//! [`LOOKAHEAD_FIELDS_MAX`] fields. Every further such line that it crosses counts as at least one field, so no line is
//! scanned by more than that many lookaheads.

use std::ops::Range;

use memchr::{memchr, memchr2};
use overlay_storage::sources::Reason;

use crate::airnow::csv::{Fields, RECORD_BYTES_MAX, Record, split_any, split_plain};
use crate::airnow::series::UTC_BYTES;
use crate::schema::COLUMN_COUNT;

/// The lookahead limit. It exceeds the column count so that a multi-line row with a few extra fields is still one
/// record.
const LOOKAHEAD_FIELDS_MAX: usize = 2 * COLUMN_COUNT;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// An iterator over the records in a file or a window of one. Blank lines are skipped.
#[derive(Clone)]
pub(crate) struct Records<'a> {
    text: &'a [u8],
    /// The offset of the next line.
    offset: usize,
    /// Records that start before this offset are complete in `text`, unless they exceed the maximum record length.
    limit: usize,
    /// The number of lines before the next one.
    lines_before: u64,
}

/// A record that has not been split yet, with its position.
pub(crate) struct RawRecord<'a> {
    /// The number of its first line, from 1.
    pub(crate) line: u64,
    /// Its offset in the window.
    pub(crate) start: usize,
    /// Its bytes, without the line ending.
    pub(crate) text: &'a [u8],
    /// The fields, if the fast splitter accepted the record.
    plain_fields: Option<Fields<'a>>,
}

impl<'a> Records<'a> {
    /// Creates an iterator over a window that starts after `lines_before` lines. `is_last` is true if the window
    /// reaches the end of the file.
    pub(crate) fn new(text: &'a [u8], lines_before: u64, is_last: bool) -> Records<'a> {
        let offset = if lines_before == 0 && text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
        // Reserve two more bytes for the line ending.
        let reserved_bytes = if is_last { 0 } else { RECORD_BYTES_MAX + 2 };
        Records { text, offset, limit: text.len().saturating_sub(reserved_bytes), lines_before }
    }

    /// Returns the input from the start of the next line, for the fast path that does not split records. Empty if no
    /// more records start in this window.
    #[inline]
    pub(crate) fn rest(&self) -> &'a [u8] {
        if self.offset < self.limit { &self.text[self.offset..] } else { &[] }
    }

    /// Returns the number of the next line, from 1.
    #[inline]
    pub(crate) fn next_line_number(&self) -> u64 {
        self.lines_before + 1
    }

    /// Returns the offset of the next line.
    pub(crate) fn offset(&self) -> usize {
        self.offset
    }

    /// Returns whether iteration stopped because the next line does not end within the window.
    pub(crate) fn is_truncated(&self) -> bool {
        self.offset < self.limit
    }

    /// Skips the first line of [`Records::rest`]. `bytes` is its length including the line feed.
    #[inline]
    pub(crate) fn skip_line(&mut self, bytes: usize) {
        self.offset += bytes;
        self.lines_before += 1;
    }

    /// Consumes the next line, even if it is blank, and returns its range without the line ending.
    fn read_line(&mut self) -> Option<Range<usize>> {
        let rest = &self.text[self.offset..];
        if rest.is_empty() {
            return None;
        }
        let length = memchr2(b'\n', b'\r', rest).unwrap_or(rest.len());
        let terminator_len = match rest[length..] {
            [] => 0,
            [b'\r', b'\n', ..] => 2,
            _ => 1,
        };
        let start = self.offset;
        self.skip_line(length + terminator_len);
        Some(start..start + length)
    }

    /// Returns the end offset of the record whose first line was just consumed, and consumes its remaining lines.
    fn consume_record(&mut self, first: &Range<usize>) -> usize {
        let mut fields = 0;
        if scan_quotes(&self.text[first.clone()], false, &mut fields) != Some(Quotes::Open) {
            return first.end;
        }
        let mut lookahead = self.clone();
        while let Some(line) = lookahead.read_line() {
            let text = &self.text[line.clone()];
            let quotes = scan_quotes(text, true, &mut fields);
            let exceeds_limit = line.end - first.start > RECORD_BYTES_MAX || fields > LOOKAHEAD_FIELDS_MAX;
            if exceeds_limit || quotes.is_none() || is_row(text) {
                break;
            }
            if quotes == Some(Quotes::Closed) {
                *self = lookahead;
                return line.end;
            }
        }
        first.end
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = RawRecord<'a>;

    fn next(&mut self) -> Option<RawRecord<'a>> {
        let first = loop {
            if self.offset >= self.limit {
                return None;
            }
            let checkpoint = self.clone();
            let line = self.read_line()?;
            if line.end == self.text.len() && self.limit < line.end {
                *self = checkpoint;
                return None;
            }
            if !line.is_empty() {
                break line;
            }
        };
        let line = self.lines_before;
        let start = first.start;
        let plain_fields = split_plain(&self.text[first.clone()]);
        let end = if plain_fields.is_some() { first.end } else { self.consume_record(&first) };
        Some(RawRecord { line, start, text: &self.text[start..end], plain_fields })
    }
}

impl<'a> RawRecord<'a> {
    /// Recreates a record that an earlier pass found at line `line`.
    pub(crate) fn from_line(text: &'a [u8], line: u64) -> RawRecord<'a> {
        RawRecord { line, start: 0, text, plain_fields: split_plain(text) }
    }

    /// Splits the record into 13 fields of valid UTF-8 without NUL, or fails with the first applicable syntax error.
    /// Fields that cannot be borrowed from the input are copied into `unquoted`.
    pub(crate) fn split<'u>(&self, unquoted: &'u mut Vec<u8>) -> Result<Record<'u>, Reason>
    where
        'a: 'u,
    {
        match self.plain_fields {
            Some(fields) => Ok(Record { fields, quoted_line: Some(self.text) }),
            None => split_any(self.text, unquoted).map(|fields| Record { fields, quoted_line: None }),
        }
    }
}

#[derive(PartialEq, Eq)]
enum Quotes {
    Open,
    Closed,
}

/// Scans one line of a record, which starts inside quotes if `in_quotes` is set, and adds the number of closed quoted
/// fields to `fields`. Returns the quote state at the end of the line, or `None` if text follows a closing quote.
fn scan_quotes(line: &[u8], mut in_quotes: bool, fields: &mut usize) -> Option<Quotes> {
    let mut rest = line;
    loop {
        if !in_quotes {
            match rest.strip_prefix(b"\"") {
                Some(quoted) => rest = quoted,
                None => {
                    let Some(comma) = memchr(b',', rest) else { return Some(Quotes::Closed) };
                    rest = &rest[comma + 1..];
                    continue;
                }
            }
        }
        let Some(quote) = memchr(b'"', rest) else { return Some(Quotes::Open) };
        in_quotes = rest.get(quote + 1) == Some(&b'"');
        if !in_quotes {
            *fields += 1;
            match rest.get(quote + 1) {
                Some(b',') => {}
                Some(_) => return None,
                None => return Some(Quotes::Closed),
            }
        }
        rest = &rest[quote + 2..];
    }
}

/// Returns whether a line looks like a complete row: 13 fields that contain no quotes, with a timestamp in the third.
fn is_row(line: &[u8]) -> bool {
    let is_time = |text: &[u8]| text.len() == UTC_BYTES && text[4] == b'-' && text[10] == b'T';
    // Check the length first: shorter lines cannot be rows, and a file may have millions of them.
    line.len() > UTC_BYTES + COLUMN_COUNT
        && split_any(line, &mut Vec::new())
            .is_ok_and(|fields| is_time(fields[2]) && fields.iter().all(|field| memchr(b'"', field).is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(file: &str, expected: &[(u64, &str)]) {
        let records: Vec<_> = Records::new(file.as_bytes(), 0, true)
            .map(|record| {
                assert!(file.as_bytes()[record.start..].starts_with(record.text));
                (record.line, std::str::from_utf8(record.text).unwrap())
            })
            .collect();
        assert_eq!(records, expected, "{file:?}");
    }

    #[test]
    fn numbers_lines_and_skips_blank_ones() {
        check("", &[]);
        check("\u{feff}", &[]);
        check("\n\r\n\r\r\n\r", &[]);
        check("a", &[(1, "a")]);
        check("a\n", &[(1, "a")]);
        check("\u{feff}a\r\n\nb\r", &[(1, "a"), (3, "b")]);
        check("a\rb\n \n", &[(1, "a"), (2, "b"), (3, " ")]);
        check("a\n\u{feff}b", &[(1, "a"), (2, "\u{feff}b")]);
    }

    #[test]
    fn quoted_field_may_span_lines() {
        check("a,\"b\nc\"\nd", &[(1, "a,\"b\nc\""), (3, "d")]);
        check("\"\r\n\r\rb\",\"\n\"\rd", &[(1, "\"\r\n\r\rb\",\"\n\""), (6, "d")]);
        check("\"\"\"\n\"\"\"\nd", &[(1, "\"\"\"\n\"\"\""), (3, "d")]);
        check("a\"\nb\"\nd", &[(1, "a\""), (2, "b\""), (3, "d")]);
    }

    #[test]
    fn unclosed_quote_affects_only_its_line() {
        let row = "41.7,-124.2,2020-08-10T01:00,PM2.5,17.3,UG/M3,18,62,2,A,C,84,85";
        check("a,\"b\nc\nd", &[(1, "a,\"b"), (2, "c"), (3, "d")]);
        check("a,\"b\n\"c\"\nd", &[(1, "a,\"b"), (2, "\"c\""), (3, "d")]);
        // A later quote would close the field, but the line in between is a row.
        check(&format!("a,\"b\n{row}\nc\"\nd"), &[(1, "a,\"b"), (2, row), (3, "c\""), (4, "d")]);
    }

    #[test]
    fn lookahead_is_bounded_when_every_line_opens_a_quote() {
        for line in ["a\",\"\n", ",\"\"\"\n", "\",\",\"\n"] {
            let file = line.repeat(200_000);
            let lines: usize = Records::new(file.as_bytes(), 0, true)
                .map(|record| record.text.split(|byte| *byte == b'\n').count())
                .sum();
            assert_eq!(lines, 200_000, "{line:?}");
        }
    }
}

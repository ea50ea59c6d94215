//! Bytes to records: where one ends and the next begins.
//!
//! A line ends with LF, CRLF or CR, and a record with its first line that ends outside of quotes: a quoted field may
//! hold line ends. A quote that was only forgotten must not cost the rows behind it, though. So a record goes beyond
//! its first line only if its quotes close, and never over a line that is a row by itself; else it is that line alone.
//!
//! Looking ahead stays linear: whatever a line leaves open ends a field of every record that is followed over it, and a
//! record is followed through [`FIELDS_FOLLOWED_MAX`] fields. So no line is looked at more often than that.

use std::ops::Range;

use memchr::{memchr, memchr2};

use crate::airnow::csv::{Fields, RECORD_BYTES_MAX, Record, split_any, split_plain};
use crate::airnow::series::UTC_BYTES;
use crate::rejects::Reason;
use crate::schema::COLUMN_COUNT;

/// More than a row has, so that a row of several lines with some fields too many is still one record.
const FIELDS_FOLLOWED_MAX: usize = 2 * COLUMN_COUNT;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The records of a file, or of a window of it, that are not blank lines.
#[derive(Clone)]
pub(crate) struct Records<'a> {
    text: &'a [u8],
    /// Where the next line starts.
    at: usize,
    /// Records that start before this are in the text as a whole, unless they are longer than any may be.
    until: usize,
    /// Lines before the next one.
    before: u64,
}

/// A record where it stands in its file.
pub(crate) struct Found<'a> {
    /// Of its first line, from 1.
    pub(crate) line: u64,
    /// Where it starts in the text.
    pub(crate) start: usize,
    /// Without its line end.
    pub(crate) text: &'a [u8],
    plain: Option<Fields<'a>>,
}

impl<'a> Records<'a> {
    /// Of a window that starts after so many lines, and with which the file ends or not.
    pub(crate) fn of(text: &'a [u8], before: u64, is_last: bool) -> Records<'a> {
        let at = if before == 0 && text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.len() } else { 0 };
        // With its line end.
        let longest = if is_last { 0 } else { RECORD_BYTES_MAX + 2 };
        Records { text, at, until: text.len().saturating_sub(longest), before }
    }

    /// The text from the start of the next line on, for a caller who can do without splitting it. Empty if no record
    /// starts there.
    #[inline]
    pub(crate) fn rest(&self) -> &'a [u8] {
        if self.at < self.until { &self.text[self.at..] } else { &[] }
    }

    /// The number of the next line, from 1.
    #[inline]
    pub(crate) fn next_line(&self) -> u64 {
        self.before + 1
    }

    /// Where the next line starts.
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    /// Whether there are no more records because the next line does not end in the text.
    pub(crate) fn is_cut(&self) -> bool {
        self.at < self.until
    }

    /// Passes over a line of [`Records::rest`], given its bytes with its line feed.
    #[inline]
    pub(crate) fn pass(&mut self, bytes: usize) {
        self.at += bytes;
        self.before += 1;
    }

    /// Passes over a line, blank or not, and says where it is, without its line end.
    fn line(&mut self) -> Option<Range<usize>> {
        let rest = &self.text[self.at..];
        if rest.is_empty() {
            return None;
        }
        let length = memchr2(b'\n', b'\r', rest).unwrap_or(rest.len());
        let line_end = match rest[length..] {
            [] => 0,
            [b'\r', b'\n', ..] => 2,
            _ => 1,
        };
        let start = self.at;
        self.pass(length + line_end);
        Some(start..start + length)
    }

    /// Where the record ends whose first line was passed over last. Passes over its other lines.
    fn end(&mut self, first: &Range<usize>) -> usize {
        let mut fields = 0;
        if follow(&self.text[first.clone()], false, &mut fields) != Some(Quotes::Open) {
            return first.end;
        }
        let mut ahead = self.clone();
        while let Some(line) = ahead.line() {
            let text = &self.text[line.clone()];
            let quotes = follow(text, true, &mut fields);
            let too_far = line.end - first.start > RECORD_BYTES_MAX || fields > FIELDS_FOLLOWED_MAX;
            if too_far || quotes.is_none() || is_row(text) {
                break;
            }
            if quotes == Some(Quotes::Closed) {
                *self = ahead;
                return line.end;
            }
        }
        first.end
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Found<'a>;

    fn next(&mut self) -> Option<Found<'a>> {
        let first = loop {
            if self.at >= self.until {
                return None;
            }
            let here = self.clone();
            let line = self.line()?;
            if line.end == self.text.len() && self.until < line.end {
                *self = here;
                return None;
            }
            if !line.is_empty() {
                break line;
            }
        };
        let (line, start) = (self.before, first.start);
        let plain = split_plain(&self.text[first.clone()]);
        let end = if plain.is_some() { first.end } else { self.end(&first) };
        Some(Found { line, start, text: &self.text[start..end], plain })
    }
}

impl<'a> Found<'a> {
    /// A record that was found before, with what was known of it.
    pub(crate) fn again(text: &'a [u8], line: u64) -> Found<'a> {
        Found { line, start: 0, text, plain: split_plain(text) }
    }

    /// Its 13 fields, valid UTF-8 and without NUL; or the first structural reason that applies. `unquoted` is where
    /// they are kept if they do not stand in the text as they are.
    pub(crate) fn split<'u>(&self, unquoted: &'u mut Vec<u8>) -> Result<Record<'u>, Reason>
    where
        'a: 'u,
    {
        match self.plain {
            Some(fields) => Ok(Record { fields, quoted: Some(self.text) }),
            None => split_any(self.text, unquoted).map(|fields| Record { fields, quoted: None }),
        }
    }
}

#[derive(PartialEq, Eq)]
enum Quotes {
    Open,
    Closed,
}

/// Follows a record through a line that begins within quotes or not, and counts the fields that end in quotes. How the
/// line ends; `None` if text follows a closing quote.
fn follow(line: &[u8], mut within: bool, fields: &mut usize) -> Option<Quotes> {
    let mut rest = line;
    loop {
        if !within {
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
        within = rest.get(quote + 1) == Some(&b'"');
        if !within {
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

/// Whether a line is a row by itself, by its form: 13 fields without quotes in them, the third of which is a time.
fn is_row(line: &[u8]) -> bool {
    let is_time = |text: &[u8]| text.len() == UTC_BYTES && text[4] == b'-' && text[10] == b'T';
    // What is shorter is none, and there may be millions of it.
    line.len() > UTC_BYTES + COLUMN_COUNT
        && split_any(line, &mut Vec::new())
            .is_ok_and(|fields| is_time(fields[2]) && fields.iter().all(|field| memchr(b'"', field).is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(file: &str, expected: &[(u64, &str)]) {
        let found: Vec<_> = Records::of(file.as_bytes(), 0, true)
            .map(|found| {
                assert!(file.as_bytes()[found.start..].starts_with(found.text));
                (found.line, std::str::from_utf8(found.text).unwrap())
            })
            .collect();
        assert_eq!(found, expected, "{file:?}");
    }

    #[test]
    fn lines_are_numbered_and_blank_ones_are_not_records() {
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
    fn a_quoted_field_holds_line_ends() {
        check("a,\"b\nc\"\nd", &[(1, "a,\"b\nc\""), (3, "d")]);
        check("\"\r\n\r\rb\",\"\n\"\rd", &[(1, "\"\r\n\r\rb\",\"\n\""), (6, "d")]);
        check("\"\"\"\n\"\"\"\nd", &[(1, "\"\"\"\n\"\"\""), (3, "d")]);
        check("a\"\nb\"\nd", &[(1, "a\""), (2, "b\""), (3, "d")]);
    }

    #[test]
    fn a_quote_that_does_not_close_costs_its_own_line() {
        let row = "41.7,-124.2,2020-08-10T01:00,PM2.5,17.3,UG/M3,18,62,2,A,C,84,85";
        check("a,\"b\nc\nd", &[(1, "a,\"b"), (2, "c"), (3, "d")]);
        check("a,\"b\n\"c\"\nd", &[(1, "a,\"b"), (2, "\"c\""), (3, "d")]);
        // A later quote would close it, but the lines between are rows.
        check(&format!("a,\"b\n{row}\nc\"\nd"), &[(1, "a,\"b"), (2, row), (3, "c\""), (4, "d")]);
    }

    #[test]
    fn looking_ahead_is_bounded_where_every_line_leaves_a_quote_open() {
        for line in ["a\",\"\n", ",\"\"\"\n", "\",\",\"\n"] {
            let file = line.repeat(200_000);
            let lines: usize = Records::of(file.as_bytes(), 0, true)
                .map(|found| found.text.split(|byte| *byte == b'\n').count())
                .sum();
            assert_eq!(lines, 200_000, "{line:?}");
        }
    }
}

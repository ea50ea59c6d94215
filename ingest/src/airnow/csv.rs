//! Splits a record into 13 fields and checks its syntax: quoting, lengths, character encoding and field count.
//! [`crate::airnow::records`] finds record boundaries, and [`crate::airnow::row`] interprets the fields.
//!
//! Most rows are never split, because [`crate::airnow::series`] recognizes them. For the others there are two
//! splitters. [`split_plain`] handles lines in which every field is quoted and no quote is escaped, which covers all of
//! the real data. [`split_any`] handles everything else.
//!
//! Invariant: whenever `split_plain` succeeds, `split_any` would return the same fields. A test compares both with a
//! simple reference implementation.

use memchr::{memchr, memchr3};
use overlay_storage::sources::Reason;

use crate::rejects::FIELD_BYTES_MAX;
use crate::schema::COLUMN_COUNT;

/// The maximum length of a record: 13 quoted fields of maximum length that consist entirely of escaped quotes.
pub(crate) const RECORD_BYTES_MAX: usize = COLUMN_COUNT * (2 * FIELD_BYTES_MAX + 3);

/// The fields of a record, without their quotes.
pub(crate) type Fields<'a> = [&'a [u8]; COLUMN_COUNT];

/// A record split into fields.
pub(crate) struct Record<'a> {
    pub(crate) fields: Fields<'a>,
    /// The raw record, if it is a single line in which every field is quoted and none contains a quote.
    pub(crate) quoted_line: Option<&'a [u8]>,
}

/// Splits a line on the fast path. Returns `None` unless it is valid UTF-8 without NUL and has 13 simple quoted fields.
pub(crate) fn split_plain(line: &[u8]) -> Option<Fields<'_>> {
    let is_simple = line.len() <= FIELD_BYTES_MAX
        && memchr3(0, b'\n', b'\r', line).is_none()
        && (line.is_ascii() || std::str::from_utf8(line).is_ok());
    if is_simple { split_quoted(line) } else { None }
}

/// Splits a line of 13 quoted fields that contain no quotes. Returns `None` for any other line.
fn split_quoted(line: &[u8]) -> Option<Fields<'_>> {
    let mut fields: Fields = [&[]; COLUMN_COUNT];
    // `rest` always starts just after a field's opening quote.
    let mut rest = line.strip_prefix(b"\"")?;
    let (last, leading) = fields.split_last_mut()?;
    for field in leading {
        let end = memchr(b'"', rest)?;
        *field = &rest[..end];
        rest = rest[end..].strip_prefix(b"\",\"")?;
    }
    let end = memchr(b'"', rest)?;
    *last = &rest[..end];
    (end + 1 == rest.len()).then_some(fields)
}

/// Splits any record on the slow path, copying its fields into `unquoted`. Fails with the first applicable syntax
/// error.
pub(crate) fn split_any<'a>(record: &[u8], unquoted: &'a mut Vec<u8>) -> Result<Fields<'a>, Reason> {
    if record.len() > RECORD_BYTES_MAX {
        return Err(Reason::RecordTooLong);
    }
    unquoted.clear();
    let mut ends = [0; COLUMN_COUNT];
    let mut count = 0;
    let mut longest = 0;
    let mut rest = Some(record);
    while let Some(text) = rest {
        let start = unquoted.len();
        rest = match text.strip_prefix(b"\"") {
            Some(quoted) => unquote(quoted, unquoted).ok_or(Reason::UnterminatedQuote)?,
            None => {
                let end = memchr(b',', text).unwrap_or(text.len());
                unquoted.extend_from_slice(&text[..end]);
                text.get(end + 1..)
            }
        };
        longest = longest.max(unquoted.len() - start);
        if let Some(end) = ends.get_mut(count) {
            *end = unquoted.len();
        }
        count += 1;
    }
    if longest > FIELD_BYTES_MAX {
        return Err(Reason::FieldTooLong);
    }
    if memchr(0, record).is_some() {
        return Err(Reason::NulByte);
    }
    if std::str::from_utf8(record).is_err() {
        return Err(Reason::InvalidUtf8);
    }
    match count.cmp(&COLUMN_COUNT) {
        std::cmp::Ordering::Less => return Err(Reason::MissingFields),
        std::cmp::Ordering::Greater => return Err(Reason::ExtraFields),
        std::cmp::Ordering::Equal => {}
    }
    let mut start = 0;
    Ok(ends.map(|end| &unquoted[std::mem::replace(&mut start, end)..end]))
}

/// Appends a quoted field to `unquoted`. `text` starts just after the opening quote.
///
/// Returns the input after the following comma, `Some(None)` at the end of the record, or `None` if the field is not
/// terminated properly.
fn unquote<'a>(mut text: &'a [u8], unquoted: &mut Vec<u8>) -> Option<Option<&'a [u8]>> {
    loop {
        let end = memchr(b'"', text)?;
        unquoted.extend_from_slice(&text[..end]);
        match text.get(end + 1) {
            Some(b'"') => unquoted.push(b'"'),
            Some(b',') => return Some(text.get(end + 2..)),
            Some(_) => return None,
            None => return Some(None),
        }
        text = &text[end + 2..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An independent reference splitter, written as a byte-by-byte state machine.
    fn reference_split(line: &[u8]) -> Result<Vec<Vec<u8>>, Reason> {
        #[derive(PartialEq)]
        enum State {
            Start,
            Unquoted,
            Quoted,
            QuoteInQuoted,
        }
        let mut fields = vec![Vec::new()];
        let mut state = State::Start;
        for &byte in line {
            let field = fields.last_mut().unwrap();
            state = match (state, byte) {
                (State::Start, b'"') => State::Quoted,
                (State::Start | State::Unquoted | State::QuoteInQuoted, b',') => {
                    fields.push(Vec::new());
                    State::Start
                }
                (State::Start | State::Unquoted, _) => {
                    field.push(byte);
                    State::Unquoted
                }
                (State::Quoted, b'"') => State::QuoteInQuoted,
                (State::Quoted, _) => {
                    field.push(byte);
                    State::Quoted
                }
                (State::QuoteInQuoted, b'"') => {
                    field.push(b'"');
                    State::Quoted
                }
                (State::QuoteInQuoted, _) => return Err(Reason::UnterminatedQuote),
            };
        }
        if state == State::Quoted {
            return Err(Reason::UnterminatedQuote);
        }
        if fields.iter().any(|field| field.len() > 1_048_576) {
            Err(Reason::FieldTooLong)
        } else if line.contains(&0) {
            Err(Reason::NulByte)
        } else if String::from_utf8(line.to_vec()).is_err() {
            Err(Reason::InvalidUtf8)
        } else if fields.len() < 13 {
            Err(Reason::MissingFields)
        } else if fields.len() > 13 {
            Err(Reason::ExtraFields)
        } else {
            Ok(fields)
        }
    }

    fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, Reason> {
        let mut unquoted = Vec::new();
        let fields = split_plain(line).map_or_else(|| split_any(line, &mut unquoted), Ok);
        fields.map(|fields| fields.map(|field| field.to_vec()).to_vec())
    }

    fn check(line: &[u8], context: &str) {
        let fields = split(line);
        assert_eq!(fields, reference_split(line), "{context}: {:?}", String::from_utf8_lossy(line));
    }

    #[test]
    fn mutated_lines_split_like_the_reference() {
        let seed = std::env::var("OVERLAY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(7_041_993);
        let mut random = fastrand::Rng::with_seed(seed);
        let quoted =
            br#""41.7","-124.2","2020-08-10T01:00","PM2.5","17.3","UG/M3","18","62","2","A, B","C ","84","85""#;
        let mixed = br#"41.7,-124.2,"2020-08-10T01:00",PM2.5,"17.3",UG/M3,18,62,2,"A ""x"" B","C, ",84,85"#;
        let fragments: [&[u8]; 13] =
            [b"\"", b"\"\"", b",", b"\",\"", b",\"", b"\",", b"\0", b"\xff", "é".as_bytes(), b" ", b"x", b"\r", b"\t"];
        for case in 0..60_000 {
            let mut line = if random.bool() { quoted.to_vec() } else { mixed.to_vec() };
            for _ in 0..random.usize(0..4) {
                let at = random.usize(0..=line.len());
                let end = (at + random.usize(0..4)).min(line.len());
                let fragment = random.choice(&fragments).unwrap();
                line.splice(at..end, fragment.iter().copied());
            }
            check(&line, &format!("seed {seed}, case {case}"));
        }
    }

    #[test]
    fn enforces_field_length_limit() {
        for (length, quotes) in [(1 << 20, ""), ((1 << 20) + 1, ""), (1 << 20, "\""), ((1 << 20) + 1, "\"")] {
            let line = format!("1,2,3,4,5,6,7,8,9,10,11,12,{quotes}{}{quotes}", "x".repeat(length));
            check(line.as_bytes(), "long");
            assert_eq!(split(line.as_bytes()).is_ok(), length == 1 << 20);
        }
        // An escaped quote counts as one byte.
        check(format!("1,2,3,4,5,6,7,8,9,10,11,12,\"{}\"", "\"\"".repeat(1 << 20)).as_bytes(), "escaped");
    }
}

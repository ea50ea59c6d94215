//! Finds the parts of a line, so that an import can join the lines of one point before it sends them.

use std::borrow::Cow;
use std::ops::Range;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

use super::Precision;
use super::syntax::{Line, Scanner, Value};

/// A valid line.
pub struct Split<'a> {
    pub measurement: Cow<'a, [u8]>,
    /// The offsets of the tags, with their leading comma, and of the fields.
    pub tags: Range<usize>,
    pub fields: Range<usize>,
    /// A hash of the measurement and the tags, in any order.
    pub series: u128,
    pub time_ns: i64,
}

/// Reads the line at the start of `text`. Returns its length in bytes, and its parts or the reason for rejecting it.
pub fn split_line(text: &[u8], precision: Precision) -> (usize, Result<Split<'_>, String>) {
    let mut scanner = Scanner::new(text, (0, 1));
    let mut line = Line::default();
    let scanned = scanner.next_line(&mut line).unwrap_or_else(|| Err("the line is empty".to_owned()));
    (scanner.position().0, scanned.and_then(|()| split(line, precision)))
}

fn split(line: Line<'_>, precision: Precision) -> Result<Split<'_>, String> {
    let timestamp = line.timestamp.ok_or("the line has no timestamp, which only a live write may omit")?;
    let time_ns = precision.to_nanoseconds(timestamp).ok_or("the time is out of range; check --precision")?;
    let mut series = xxh3_128(&line.measurement);
    for (name, value) in &line.values {
        if let Value::Tag(tag) = value {
            series = series.wrapping_add(xxh3_128_with_seed(tag, xxh3_64(name)));
        }
    }
    Ok(Split { measurement: line.measurement, tags: line.tags, fields: line.fields, series, time_ns })
}

/// Returns whether a text starts with a valid line that has a timestamp, or most of its first lines are valid.
pub fn is_line_protocol(start: &[u8]) -> bool {
    let mut scanner = Scanner::new(start, (0, 1));
    let mut line = Line::default();
    let has_time = || Some(scanner.next_line(&mut line)?.ok().map(|()| line.timestamp.is_some()));
    let lines: Vec<Option<bool>> = std::iter::from_fn(has_time).take(20).collect();
    lines.first() == Some(&Some(true)) || 2 * lines.iter().flatten().count() > lines.len()
}

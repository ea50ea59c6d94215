//! Reads NASA Ames files of format index (FFI) 1001, including ICARTT and EBAS files, as their headers describe them.
//!
//! See Gaines and Hipskind, "Format Specification for Data Exchange" (1998), and "ICARTT File Format Standards" 2.0.

use std::sync::Arc;

use arrow::array::{Float64Array, TimestampMicrosecondArray};
use chrono::{Datelike, NaiveDate, NaiveTime};
use overlay_core::table::COLUMNS_MAX;

use super::profile::{Column, Origin};
use super::shape::Rows;
use super::text::Chunk;
use crate::rejects::shorten;
use crate::{Error, Note, Reject, names};

const FORMAT_INDICES: [&str; 9] = ["1001", "1010", "1020", "2010", "2110", "2160", "2310", "3010", "4010"];

/// The greatest distance of a time from the file's date, about 300 years.
const OFFSET_S_MAX: f64 = 1e10;

/// Parses the records of one file, in order.
pub struct Parser {
    pub header: String,
    pub notes: Vec<Note>,
    /// The labels of the time and of all variables, starting with the independent one.
    labels: Vec<String>,
    /// The scale factor of each variable, and the unscaled numbers that mean null.
    variables: Vec<(f64, Vec<f64>)>,
    origin_us: i64,
    /// The seconds per unit of the independent variable, if it counts from the file's date.
    unit_s: Option<f64>,
    /// The number of values on the first line of the first record. A record may have several lines.
    first_line_values: Option<usize>,
    /// The line number and text of a record that the next line must continue.
    unfinished: Option<(u64, String)>,
}

/// Returns whether a text starts with the length of a header and a format index, followed by the name of a person.
pub fn is_ames(text: &str) -> bool {
    let mut lines = text.lines();
    let first = fields(lines.next().unwrap_or_default());
    let [length, index, version @ ..] = first.as_slice() else { return false };
    length.parse::<u16>().is_ok()
        && FORMAT_INDICES.contains(index)
        && version.iter().all(|version| version.starts_with(['V', 'v']))
        && lines.next().is_some_and(|name| name.trim_start_matches([' ', '"']).starts_with(char::is_alphabetic))
}

impl Parser {
    /// Parses the header of the file `name`, and removes it from the first chunk.
    pub fn new(name: &str, chunk: &mut Chunk) -> Result<Parser, Error> {
        let text = String::from_utf8_lossy(&chunk.bytes).into_owned();
        let mut header = Header { lines: text.lines().collect(), read: 0 };
        let parser = header.parse().map_err(|reason| invalid(name, header.read as u64, &reason))?;
        let end = (0..header.read).fold(0, |position, _| super::csv::line_end(&chunk.bytes, position));
        chunk.bytes = chunk.bytes.slice(end..);
        chunk.first_line += header.read as u64;
        Ok(parser)
    }

    /// Parses the next chunk. Fails if it has another header, whose date and scale factors may differ.
    pub fn parse(&mut self, name: &str, chunk: &Chunk) -> Result<Rows, Error> {
        let width = self.variables.len();
        let mut rows = Rows { columns: Vec::new(), lines: Vec::new(), rejects: Vec::new() };
        let mut times = Vec::new();
        let mut values: Vec<Option<f64>> = Vec::new();
        let reject = |(line, record): (u64, String)| {
            Reject::of_record(line, record.trim().as_bytes(), &format!("expected {width} numbers"))
        };
        let text = String::from_utf8_lossy(&chunk.bytes);
        let mut rest = &*text;
        for (line, piece) in (chunk.first_line..).zip(text.split_inclusive('\n')) {
            if is_ames(rest) {
                return Err(invalid(name, line, "another header starts here, so the file must be split"));
            }
            rest = &rest[piece.len()..];
            let count = fields(piece).len();
            if count == 0 {
                continue;
            }
            let starts_record = *self.first_line_values.get_or_insert(count) == count;
            rows.rejects.extend(self.unfinished.take_if(|(_, start)| fields(start).len() + count > width).map(reject));
            let is_continuation = self.unfinished.is_some();
            let (line, start) = self.unfinished.take().unwrap_or((line, String::new()));
            let record = format!("{start} {}", piece.trim());
            let found = fields(&record);
            if found.len() < width && (starts_record || is_continuation) && !record.contains(',') {
                self.unfinished = Some((line, record));
            } else if let Some((time, numbers)) = self.parse_record(&found) {
                rows.lines.push(line);
                times.push(time);
                values.extend(numbers);
            } else {
                rows.rejects.push(reject((line, record)));
            }
        }
        rows.rejects.extend(self.unfinished.take_if(|_| chunk.is_last).map(reject));
        if self.unit_s.is_some() {
            let values = Arc::new(TimestampMicrosecondArray::from(times).with_timezone("UTC"));
            rows.columns.push(Column { label: self.labels[0].clone(), origin: Origin::Typed, values });
        }
        for (index, label) in self.labels[1..].iter().enumerate() {
            let values: Float64Array = values.iter().skip(index).step_by(width).copied().collect();
            rows.columns.push(Column { label: label.clone(), origin: Origin::Typed, values: Arc::new(values) });
        }
        Ok(rows)
    }

    /// Returns the time in Unix microseconds and the scaled values, unless the record is malformed.
    fn parse_record(&self, fields: &[&str]) -> Option<(i64, Vec<Option<f64>>)> {
        if fields.len() != self.variables.len() {
            return None;
        }
        let mut values = Vec::new();
        for (field, (scale, marks)) in fields.iter().zip(&self.variables) {
            let number = if field.is_empty() { f64::NAN } else { field.parse::<f64>().ok()? };
            // 459 / 10 is 45.9, but 459 × 0.1 is not.
            let divisor = scale.recip().round();
            let scaled = if divisor.recip() == *scale { number / divisor } else { number * scale };
            values.push((!number.is_nan() && !marks.contains(&number)).then_some(scaled));
        }
        let unit_s = self.unit_s.unwrap_or(0.0);
        let mut offset_s = values[0]? * unit_s;
        // 0.041667 days stand for one hour.
        let decimals = fields[0].split_once('.').map_or(0, |(_, fraction)| fraction.len());
        if (offset_s - offset_s.round()).abs() <= unit_s * 0.5 * 0.1f64.powi(decimals as i32) {
            offset_s = offset_s.round();
        }
        (offset_s.abs() < OFFSET_S_MAX).then(|| (self.origin_us + (offset_s * 1e6).round() as i64, values))
    }
}

/// The lines of a file, of which the first `read` have been parsed.
struct Header<'a> {
    lines: Vec<&'a str>,
    read: usize,
}

impl<'a> Header<'a> {
    fn parse(&mut self) -> Result<Parser, String> {
        let first = self.numbers::<usize>(2, "the length of the header and the format index")?;
        if first[1] != 1001 {
            return Err(format!("the format index is {}, but only 1001 is supported", first[1]));
        }
        self.text(5)?;
        let date = self.numbers::<u16>(3, "the year, month and day")?;
        let date = NaiveDate::from_ymd_opt(date[0].into(), date[1].into(), date[2].into());
        let date = date.filter(|date| date.year() >= 1000).ok_or("the date is invalid")?;
        let mut descriptions = vec![self.text(2)?[1]];
        let count = self.numbers::<usize>(1, "the number of variables")?[0];
        if count >= COLUMNS_MAX {
            return Err(format!("it has {count} variables, but a table has at most {COLUMNS_MAX} columns"));
        }
        let scales = self.numbers::<f64>(count, "a scale factor for each variable")?;
        let missing = self.numbers::<f64>(count, "a missing mark for each variable")?;
        descriptions.extend(self.text(count)?);
        // Published files omit or misstate the numbers of comment lines, so the length of the header decides.
        let comments = self.text(first[0].saturating_sub(self.read))?;
        let last = fields(comments.last().copied().unwrap_or_default());
        let next = fields(self.lines[self.read..].iter().find(|line| !line.trim().is_empty()).unwrap_or(&""));
        let is_number = |field: &&str| field.parse::<f64>().is_ok();
        let hides_record = last.len() > 1 && last.iter().all(is_number);
        if self.read != first[0] || hides_record || !next.first().is_none_or(is_number) {
            return Err(format!("the header does not end here, but its first line states {} lines", first[0]));
        }

        let keyword = |key: &str| comments.iter().find_map(|line| line.trim_start().strip_prefix(key));
        let flags = ["LLOD_FLAG:", "ULOD_FLAG:"].into_iter().filter_map(keyword).flat_map(fields);
        let flags: Vec<f64> = flags.filter_map(|flag| flag.parse().ok()).take(2 * count).collect();
        let marks = missing.into_iter().map(|mark| [vec![mark], flags.clone()].concat());
        let is_icartt = keyword("LLOD_FLAG:").is_some();
        // Only ICARTT and EBAS define the last comment as the names. Elsewhere it may hold the units.
        let mut labels = last;
        if labels.len() != count + 1 || !(is_icartt || keyword("Data definition:").is_some()) {
            labels = descriptions.iter().map(|line| line.split([',', '(', '{']).next().unwrap_or_default()).collect();
        }
        let mut notes = vec![Note::new(shorten(&format!("Read as ICARTT or NASA Ames: {}.", descriptions.join("; "))))];
        let unit_s = unit_s(descriptions[0], date, is_icartt);
        if unit_s.is_none() {
            notes.push(Note::warning("the first variable is not a time from the file's date, so it stays a number."));
        }
        Ok(Parser {
            header: self.lines[..self.read].join("\n"),
            notes,
            labels: names::distinct_labels(["datetime"].into_iter().chain(labels)),
            variables: [(1.0, Vec::new())].into_iter().chain(scales.into_iter().zip(marks)).collect(),
            origin_us: date.and_time(NaiveTime::MIN).and_utc().timestamp_micros(),
            unit_s,
            first_line_values: None,
            unfinished: None,
        })
    }

    fn text(&mut self, count: usize) -> Result<Vec<&'a str>, String> {
        let lines = self.lines[self.read..].get(..count).ok_or("the file ends within the header")?;
        self.read += count;
        Ok(lines.iter().copied().map(str::trim).collect())
    }

    /// Reads `count` numbers from as many lines as they need, and ignores the rest of the last line.
    fn numbers<T: std::str::FromStr>(&mut self, count: usize, expected: &str) -> Result<Vec<T>, String> {
        let mut numbers = Vec::new();
        while numbers.len() < count {
            let line = self.text(1)?[0];
            for field in line.split([',', ' ', '\t']).filter(|field| !field.is_empty()).take(count - numbers.len()) {
                numbers.push(field.parse().map_err(|_| format!("expected {expected}, found {:?}", shorten(line)))?);
            }
        }
        Ok(numbers)
    }
}

/// Splits a line at its commas, or else at its spaces. A comment in braces and final commas are dropped.
fn fields(line: &str) -> Vec<&str> {
    let line = line.split('{').next().unwrap_or_default().trim().trim_end_matches(',');
    if line.contains(',') { line.split(',').map(str::trim).collect() } else { line.split_whitespace().collect() }
}

/// Returns the seconds per unit of the independent variable, unless it is no time or has another origin than `date`.
fn unit_s(description: &str, date: NaiveDate, is_icartt: bool) -> Option<f64> {
    let text = description.to_lowercase().replace("(s)", " seconds").replace('/', "-");
    let words: Vec<&str> = text.split(|c: char| !c.is_alphanumeric()).collect();
    let names_year = words.iter().any(|word| matches!(word.parse::<u16>(), Ok(1900..2100)));
    let counts_days_of_year = words.iter().any(|word| ["year", "doy", "julian", "jday"].contains(word));
    if counts_days_of_year || (names_year && !text.contains(&date.to_string())) {
        return None;
    }
    // Seconds take precedence, because "from 0 hours" may precede them.
    if words.iter().any(|word| ["sec", "secs", "second", "seconds"].contains(word) || (is_icartt && *word == "s")) {
        return Some(1.0);
    }
    let stated = words.iter().find_map(|word| match *word {
        "minutes" | "min" => Some(60.0),
        "hours" | "hr" if !is_icartt || !text.contains("0 h") => Some(3600.0),
        "days" => Some(86_400.0),
        _ => None,
    });
    // The ICARTT standard prescribes seconds.
    stated.or((is_icartt && !words.contains(&"day")).then_some(1.0))
}

fn invalid(name: &str, line: u64, reason: &str) -> Error {
    Error::input(format!("{name}:{line}: cannot read this ICARTT or NASA Ames file: {reason}"))
        .naming_file()
        .with_hint("correct the file, or pass --skip-lines to read it as plain text without its header")
}

//! Converts InfluxDB line protocol to record batches, one for each table.
//!
//! - `syntax` splits the text into lines, and those into tags, fields and a timestamp.
//! - `table_names` maps a measurement to a table.
//! - `source` turns the database and the retention policy of a request into tags.
//! - `confinement` applies the rules of a device's token to its lines.
//! - `columns` collects the rows of a table.
//! - `split` finds the parts of a line for an import.
//!
//! The crate `influxdb-line-protocol` is not used because it reads some lines differently from InfluxDB 1; see
//! `findings/influxdb-line-protocol-differs-from-influxdb.sh`.
//!
//! # Example
//!
//! ```
//! use overlay_columnar::line_protocol::{LineParser, PART_BYTES_MAX, Precision};
//!
//! let text = "air,site=a pm25=3.5 1597453200\nair,site=b pm25=nan\n";
//! let mut parser = LineParser::new(text.into(), Precision::SECOND, 0, |_| true);
//! let part = parser.next_part(PART_BYTES_MAX);
//! assert_eq!((part.tables[0].table.as_str(), part.tables[0].rows.num_rows()), ("air", 1));
//! assert!(parser.is_finished() && parser.rejected.listed.contains_key(&2));
//! ```

mod columns;
mod confinement;
mod source;
mod split;
mod syntax;
mod table_names;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::str::FromStr;

use ahash::AHashMap;
use arrow::array::RecordBatch;
use bytes::Bytes;

use columns::TableBuilder;
pub use confinement::Confinement;
pub use source::{DATABASE_TAG, RETENTION_POLICY_TAG, Source};
pub use split::{Split, is_line_protocol, split_line};
use syntax::{Line, Scanner, Value};
pub use table_names::table_name;

/// The tag that holds the name of a measurement that is not a valid table name.
pub const MEASUREMENT_TAG: &str = "_measurement";
/// Ends the name of the column for a tag whose own name is taken by a field. The spelling is InfluxQL's.
pub const TAG_SUFFIX: &str = "::tag";
/// Ends the name of the column for a field whose own name is taken by a tag.
pub const FIELD_SUFFIX: &str = "::field";
/// The size of a part that suits the write path. At eight bytes for each value or null, it has at most 500,000.
pub const PART_BYTES_MAX: usize = 4_000_000;
/// The maximum length of a line in bytes, so that any line fits in a part.
pub const LINE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of distinct measurements in a text. A cluster cannot have more tables.
pub const MEASUREMENTS_MAX: usize = 1000;
/// The maximum number of rejected lines whose reasons are kept.
pub const LISTED_LINES_MAX: usize = 100;
/// The key in the metadata of rows whose times must not be rounded. See [`Precision::Exact`].
pub const EXACT_TIMES_KEY: &str = "exact_times";

/// The maximum length of the text that [`LineParser::excerpt`] returns, in bytes.
const EXCERPT_BYTES_MAX: usize = 512;
const TIME_COLUMN: &str = "time";
const NANOSECONDS_PER_SECOND: i64 = 1_000_000_000;
/// The end of January 1970. A current time in a coarser unit that is taken for nanoseconds falls before it.
pub const EARLY_TIME_END_NS: i64 = 31 * 86_400 * NANOSECONDS_PER_SECOND;

/// Parses a text in parts of bounded size.
pub struct LineParser {
    text: Bytes,
    /// The offset and the number of the next line.
    position: (usize, u32),
    precision: Precision,
    arrival_ns: i64,
    is_table_name: Box<dyn Fn(&str) -> bool + Send>,
    /// The table of each measurement.
    table_names: AHashMap<Vec<u8>, String>,
    /// Applies to the parts that are parsed after it is set.
    pub source: Source,
    pub confinement: Confinement,
    pub rejected: RejectedLines,
    /// The table of the first line whose timestamp is in January 1970, which suggests a wrong precision.
    pub table_with_early_time: Option<String>,
    /// Whether a line so far has had a timestamp.
    pub has_timestamps: bool,
}

/// One of the texts that are [parsed together](LineParser::parse_together).
pub struct RequestText {
    pub text: Bytes,
    /// The Unix time in nanoseconds for lines without a timestamp.
    pub arrival_ns: i64,
    pub confinement: Confinement,
}

/// The lines of one request in a [`Part`].
#[derive(Debug, PartialEq, Eq)]
pub struct RequestLines {
    pub numbers: Range<u32>,
    /// Whether one of them has a timestamp.
    pub has_timestamps: bool,
}

/// The rows of consecutive lines.
#[derive(Debug)]
pub struct Part {
    /// One entry for each table that has rows, in order of first appearance.
    pub tables: Vec<TableRows>,
    /// The estimated size in bytes. Spare capacity can double it.
    pub bytes: usize,
}

/// The rows of one table, in the order of their lines.
#[derive(Debug)]
pub struct TableRows {
    pub table: String,
    /// The column `time` in nanoseconds, then the tags as dictionaries, then the fields, then the tags of the
    /// [`Source`]. There is one column for each name and type, so a name is repeated if the lines disagree about its type.
    pub rows: RecordBatch,
    /// The line number of each row, counting from 1.
    pub lines: Vec<u32>,
}

/// The lines that were not stored.
#[derive(Debug, Default)]
pub struct RejectedLines {
    pub count: u64,
    /// The reasons for the first [`LISTED_LINES_MAX`] of them, by line number.
    pub listed: BTreeMap<u32, String>,
}

/// The unit of timestamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Precision {
    /// A unit of this many nanoseconds.
    Unit(i64),
    /// Seconds, milliseconds, microseconds or nanoseconds, according to the size of each timestamp.
    Auto,
    /// Nanoseconds that are never rounded to microseconds.
    Exact,
}

impl LineParser {
    /// Creates a parser for a text of less than 4 GiB. Lines without a timestamp get `arrival_ns`, truncated to the
    /// precision. `is_table_name` is called at most twice for each distinct measurement.
    pub fn new(
        text: Bytes,
        precision: Precision,
        arrival_ns: i64,
        is_table_name: impl Fn(&str) -> bool + Send + 'static,
    ) -> LineParser {
        LineParser {
            text,
            position: (0, 1),
            precision,
            arrival_ns: precision.truncate(arrival_ns),
            is_table_name: Box::new(is_table_name),
            table_names: AHashMap::new(),
            source: Source::default(),
            confinement: Confinement::default(),
            rejected: RejectedLines::default(),
            table_with_early_time: None,
            has_timestamps: false,
        }
    }

    /// Returns whether all lines have been parsed.
    pub fn is_finished(&self) -> bool {
        self.position.0 == self.text.len()
    }

    /// Parses lines until their text or their rows would exceed `bytes_max`. Parses at least one line if any is left.
    pub fn next_part(&mut self, bytes_max: usize) -> Part {
        let text = self.text.clone();
        let start = self.position.0;
        let mut scanner = Scanner::new(&text, self.position);
        let mut line = Line::default();
        let mut part = PartBuilder::default();
        while self.position.0 - start <= bytes_max {
            let Some(scanned) = scanner.next_line(&mut line) else {
                self.position = scanner.position();
                break;
            };
            let room = if self.position.0 == start { usize::MAX } else { bytes_max.saturating_sub(part.bytes) };
            match scanned.and_then(|()| self.add(&mut line, &mut part, room)) {
                Ok(true) => {}
                Ok(false) => break,
                Err(reason) => self.rejected.add(line.number, &reason),
            }
            self.position = scanner.position();
        }
        part.finish(&self.source, self.precision)
    }

    /// Parses `texts` as one part. The parser's own text, arrival time and confinement are not used.
    ///
    /// Returns the part and the lines of each text in it, or `None` if a line is invalid or the rows would
    /// exceed `bytes_max`.
    pub fn parse_together(&mut self, texts: &[&RequestText], bytes_max: usize) -> Option<(Part, Vec<RequestLines>)> {
        let mut line = Line::default();
        let mut part = PartBuilder::default();
        let mut requests = Vec::with_capacity(texts.len());
        let mut first = 1;
        for RequestText { text, arrival_ns, confinement } in texts {
            if confinement.home_assistant_table != self.confinement.home_assistant_table {
                part.by_measurement.clear();
            }
            self.confinement.clone_from(confinement);
            self.has_timestamps = false;
            self.arrival_ns = self.precision.truncate(*arrival_ns);
            let mut scanner = Scanner::new(text, (0, first));
            while let Some(scanned) = scanner.next_line(&mut line) {
                let room = bytes_max.saturating_sub(part.bytes);
                if scanned.is_err() || self.add(&mut line, &mut part, room) != Ok(true) {
                    return None;
                }
            }
            // The last line may lack its line break.
            let end = scanner.position().1 + 1;
            requests.push(RequestLines { numbers: first..end, has_timestamps: self.has_timestamps });
            first = end;
        }
        Some((part.finish(&self.source, self.precision), requests))
    }

    /// Returns the table of a line, or an empty string if it has none, and the start of its text.
    pub fn excerpt(&mut self, number: u32) -> (String, String) {
        let text = self.text.clone();
        let previous_end =
            number.checked_sub(2).and_then(|index| memchr::memchr_iter(b'\n', &text).nth(index as usize));
        let rest = &text[previous_end.map_or(0, |end| end + 1)..];
        let length = memchr::memchr(b'\n', rest).unwrap_or(rest.len());
        let start = &rest[..length.min(EXCERPT_BYTES_MAX)];
        let mut line = Line::default();
        // The measurement is read first, so even an invalid line has it.
        let _ = Scanner::new(start, (0, number)).next_line(&mut line);
        let table =
            if line.measurement.is_empty() { "" } else { self.table_name(&line.measurement).unwrap_or_default() };
        (table.to_owned(), String::from_utf8_lossy(start).trim_end().to_owned())
    }

    /// Adds a line to its table. Returns `false` if that needs more than `room` bytes.
    fn add<'a>(&mut self, line: &mut Line<'a>, part: &mut PartBuilder<'a>, room: usize) -> Result<bool, String> {
        let time_ns = match line.timestamp {
            Some(timestamp) => self.precision.to_nanoseconds(timestamp).ok_or_else(|| {
                format!("the timestamp {timestamp} is outside the years 1678 to 2261; check the precision parameter")
            })?,
            None => self.arrival_ns,
        };
        self.confinement.apply(line)?;
        self.has_timestamps |= line.timestamp.is_some();
        let (index, is_renamed) = match part.by_measurement.get(&line.measurement) {
            Some(known) => *known,
            None => {
                let table = self.table_name(&line.measurement)?;
                let entry = (part.index_of(table), table.as_bytes() != &*line.measurement);
                part.by_measurement.insert(line.measurement.clone(), entry);
                entry
            }
        };
        if is_renamed {
            line.values.push((MEASUREMENT_TAG.as_bytes().into(), Value::Tag(line.measurement.clone())));
        }
        let table = &mut part.tables[index];
        let bytes_before = table.bytes();
        let is_added = table.add(line, time_ns, room);
        part.bytes += table.bytes() - bytes_before;
        if is_added == Ok(true) && line.timestamp.is_some() && (0..EARLY_TIME_END_NS).contains(&time_ns) {
            self.table_with_early_time.get_or_insert_with(|| table.name.clone());
        }
        is_added
    }

    fn table_name(&mut self, measurement: &[u8]) -> Result<&str, String> {
        if let Some(table) = &self.confinement.home_assistant_table {
            return Ok(table.as_str());
        }
        if !self.table_names.contains_key(measurement) {
            if self.table_names.len() == MEASUREMENTS_MAX {
                return Err(format!("the request has more than {MEASUREMENTS_MAX} measurements"));
            }
            let table = table_names::table_name(&String::from_utf8_lossy(measurement), &self.is_table_name);
            self.table_names.insert(measurement.to_vec(), table);
        }
        Ok(&self.table_names[measurement])
    }
}

#[derive(Default)]
struct PartBuilder<'a> {
    tables: Vec<TableBuilder<'a>>,
    /// The index of each measurement's table, and whether their names differ.
    by_measurement: AHashMap<syntax::Text<'a>, (usize, bool)>,
    bytes: usize,
}

impl PartBuilder<'_> {
    fn index_of(&mut self, name: &str) -> usize {
        self.tables.iter().position(|table| table.name == name).unwrap_or_else(|| {
            self.tables.push(TableBuilder::new(name));
            self.tables.len() - 1
        })
    }

    fn finish(self, source: &Source, precision: Precision) -> Part {
        let tables = self.tables.into_iter().filter_map(|table| table.finish(source, precision)).collect();
        Part { tables, bytes: self.bytes }
    }
}

impl RequestLines {
    /// Returns the positions of the request's rows in a table, given its [`TableRows::lines`].
    pub fn rows_in(&self, lines: &[u32]) -> Range<usize> {
        let start = lines.partition_point(|line| *line < self.numbers.start);
        start..lines.partition_point(|line| *line < self.numbers.end)
    }
}

impl RejectedLines {
    /// Records a rejected line. Lines may be added in any order.
    pub fn add(&mut self, line: u32, reason: &str) {
        self.count += 1;
        if self.listed.len() == LISTED_LINES_MAX {
            if self.listed.last_key_value().is_some_and(|(last, _)| *last < line) {
                return;
            }
            self.listed.pop_last();
        }
        self.listed.insert(line, reason.to_owned());
    }
}

impl Precision {
    pub const NANOSECOND: Precision = Precision::Unit(1);
    pub const SECOND: Precision = Precision::Unit(NANOSECONDS_PER_SECOND);

    fn to_nanoseconds(self, timestamp: i64) -> Option<i64> {
        timestamp.checked_mul(match (self, timestamp.unsigned_abs()) {
            (Precision::Unit(unit_ns), _) => unit_ns,
            // Selects the coarsest unit in which the time is before the year 2128.
            (Precision::Auto, ..5_000_000_000) => NANOSECONDS_PER_SECOND,
            (Precision::Auto, ..5_000_000_000_000) => 1_000_000,
            (Precision::Auto, ..5_000_000_000_000_000) => 1000,
            (Precision::Auto | Precision::Exact, _) => 1,
        })
    }

    fn truncate(self, time_ns: i64) -> i64 {
        match self {
            Precision::Unit(unit_ns) => time_ns - time_ns.rem_euclid(unit_ns),
            Precision::Auto | Precision::Exact => time_ns,
        }
    }
}

impl FromStr for Precision {
    type Err = &'static str;

    /// Parses the names that any version of InfluxDB accepts.
    fn from_str(name: &str) -> Result<Precision, &'static str> {
        Ok(match name {
            "n" | "ns" | "nanosecond" => Precision::NANOSECOND,
            "u" | "us" | "\u{b5}" | "microsecond" => Precision::Unit(1000),
            "ms" | "millisecond" => Precision::Unit(1_000_000),
            "s" | "second" => Precision::SECOND,
            "m" => Precision::Unit(60 * NANOSECONDS_PER_SECOND),
            "h" => Precision::Unit(3600 * NANOSECONDS_PER_SECOND),
            "auto" => Precision::Auto,
            "exact" => Precision::Exact,
            _ => return Err("expected ns, us, ms, s, m, h or auto"),
        })
    }
}

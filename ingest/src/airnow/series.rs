//! The parser's fast path, which recognizes rows by the text that a site repeats every hour.
//!
//! A *series* consists of all fields of a row except the timestamp and the four measured values: the location, the
//! parameter and the site's identity. A day has one series per site and parameter, each with one row per hour, and
//! every file lists them in nearly the same order. A row is therefore stored as a series ID and five values, and most
//! of its text is predictable.
//!
//! The *template* of a series is the text of its first line. [`SeriesTable::recognize`] predicts the next series from
//! the order in the previous file and compares the line with that template. If the prediction fails, it looks the
//! series up by coordinates and parameter. After a match, only the five variable fields are parsed.
//!
//! This is correct because a template is taken only from an accepted line in which every field is quoted and none
//! contains a quote. Consider a line that matches a template and whose variable fields contain only a valid timestamp
//! and decimal numbers. [`crate::airnow::csv`] would split it into the same fields, it is valid UTF-8 without NUL, and
//! it decodes to the same values. Any other line takes the slow path. A test compares the two paths.
//!
//! [`crate::airnow::row`] decides whether a row is accepted.

use std::ops::Range;

use memchr::memchr_iter;
use overlay_core::lengths::to_u32;
use rustc_hash::FxHashMap;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::airnow::csv::{Fields, Record};
use crate::airnow::dictionary::Interner;
use crate::airnow::number::{ShortDecimal, parse_short_decimal};

/// The maximum total size of one day's templates. Further series take the slow path, so that a day without repetition
/// is not held in memory twice.
const TEMPLATE_BYTES_MAX: usize = 16 << 20;

/// The number of bytes in which a hash lookup searches for the coordinates, timestamp and parameter. A row with a
/// longer prefix takes the slow path unless its series was predicted.
const LOOKUP_BYTES_MAX: usize = 256;

pub(crate) const UTC_BYTES: usize = "yyyy-MM-ddTHH:mm".len();

/// One series. Strings are stored as IDs of their column's interner.
#[derive(Clone, Copy)]
pub(crate) struct Series {
    pub(crate) latitude: f64,
    pub(crate) longitude: f64,
    pub(crate) parameter: u32,
    pub(crate) unit: u32,
    pub(crate) site_name: u32,
    pub(crate) agency: u32,
    pub(crate) aqs_id: u32,
    pub(crate) full_aqs_id: u32,
    /// The ID of the pair `(full_aqs_id, parameter)`. Several series share it if a site is renamed or moves.
    pub(crate) site_parameter: u32,
}

/// The interners of the string columns.
#[derive(Default)]
pub(crate) struct ColumnInterners {
    pub(crate) parameter: Interner,
    pub(crate) unit: Interner,
    pub(crate) site_name: Interner,
    pub(crate) agency: Interner,
    pub(crate) aqs_id: Interner,
    pub(crate) full_aqs_id: Interner,
}

/// A parameter at a site.
#[derive(Clone, Copy)]
pub(crate) struct SiteParameter {
    /// The ID of the pair, assigned consecutively from 0.
    pub(crate) id: u32,
    full_aqs_id: u32,
    parameter: u32,
}

/// The series of one day, indexed by ID. It may contain duplicates if rows are not fully quoted.
#[derive(Default)]
pub(crate) struct SeriesTable {
    pub(crate) interners: ColumnInterners,
    series: Vec<Series>,
    site_parameters: FxHashMap<(u32, u32), u32>,
    templates: Vec<u8>,
    /// One pattern per series.
    patterns: Vec<Pattern>,
    /// Maps the hash of the coordinate and parameter text to the most recently added series with that text.
    by_text: FxHashMap<u64, u32>,
    /// The series of the previous row in the current file.
    previous: Option<u32>,
    /// The predicted next series, assuming that this file has the same order as the previous one.
    expected: Option<u32>,
}

/// The ranges of `templates` that hold a series' constant text. All are empty if the series has no template.
///
/// `head` precedes the timestamp, `parameter` precedes the concentration, `unit` precedes the raw concentration, and
/// `tail` follows the category and includes the line feed.
#[derive(Default)]
struct Pattern {
    head: Range<u32>,
    parameter: Range<u32>,
    unit: Range<u32>,
    tail: Range<u32>,
    /// The series that followed this one at its last occurrence.
    next: Option<u32>,
}

impl Pattern {
    /// Computes the pattern of a fully quoted line with these fields that begins at offset `start`.
    fn new(fields: &Fields, start: usize) -> Pattern {
        // The separators take one byte before the first field, three between fields, and one after the last.
        let mut next = start as u32 + 1;
        let ranges = fields.map(|field| {
            let range = next..next + to_u32(field.len());
            next = range.end + 3;
            range
        });
        let between = |from: usize, to: usize| ranges[from].end..ranges[to].start;
        Pattern {
            head: start as u32..ranges[2].start,
            parameter: between(2, 4),
            unit: between(4, 6),
            // Include the closing quote and the line feed.
            tail: ranges[8].end..ranges[12].end + 2,
            next: None,
        }
    }
}

/// The variable fields of a row whose series was recognized.
pub(crate) struct RecognizedRow<'a> {
    pub(crate) series: u32,
    pub(crate) utc: &'a [u8; UTC_BYTES],
    pub(crate) concentration: ShortDecimal,
    pub(crate) raw_concentration: ShortDecimal,
    pub(crate) aqi: ShortDecimal,
    pub(crate) category: ShortDecimal,
    /// The length of the line in bytes, including its line feed.
    pub(crate) bytes: usize,
}

impl SeriesTable {
    pub(crate) fn all_series(&self) -> &[Series] {
        &self.series
    }

    pub(crate) fn begin_file(&mut self) {
        self.previous = None;
        // Predict the first series of the day's first file. If a new site precedes it, only one prediction fails.
        self.expected = Some(0);
    }

    /// Parses the row at the start of `text`. Returns `None` unless it matches the template of a known series.
    #[inline]
    pub(crate) fn recognize<'a>(&self, text: &'a [u8]) -> Option<RecognizedRow<'a>> {
        let expected = self.expected.and_then(|expected| self.match_series(expected, text));
        expected.or_else(|| self.match_series(self.find_by_prefix(text)?, text))
    }

    /// Finds a series with the coordinates and parameter that `text` starts with.
    #[inline(never)]
    fn find_by_prefix(&self, text: &[u8]) -> Option<u32> {
        // Bound the search. Otherwise every row of an unquoted file would scan the rest of the file.
        let mut quotes = memchr_iter(b'"', &text[..text.len().min(LOOKUP_BYTES_MAX)]);
        // The fifth quote opens the timestamp. The next four close it, enclose the parameter and open the
        // concentration.
        let head_end = quotes.nth(4)? + 1;
        let parameter_start = quotes.next()?;
        let value_start = quotes.nth(2)? + 1;
        self.by_text.get(&text_hash(&text[..head_end], &text[parameter_start..value_start])).copied()
    }

    #[inline]
    fn match_series<'a>(&self, series: u32, text: &'a [u8]) -> Option<RecognizedRow<'a>> {
        let pattern = self.patterns.get(series as usize)?;
        if pattern.head.is_empty() {
            return None;
        }
        let (utc, rest) = text.strip_prefix(self.template(&pattern.head))?.split_first_chunk()?;
        let (concentration, rest) = parse_short_decimal(rest.strip_prefix(self.template(&pattern.parameter))?)?;
        let (raw_concentration, rest) = parse_short_decimal(rest.strip_prefix(self.template(&pattern.unit))?)?;
        let (aqi, rest) = parse_short_decimal(rest.strip_prefix(b"\",\"")?)?;
        let (category, rest) = parse_short_decimal(rest.strip_prefix(b"\",\"")?)?;
        let rest = rest.strip_prefix(self.template(&pattern.tail))?;
        let bytes = text.len() - rest.len();
        Some(RecognizedRow { series, utc, concentration, raw_concentration, aqi, category, bytes })
    }

    /// Records that a row of this series was accepted, and predicts the next series.
    #[inline]
    pub(crate) fn mark_accepted(&mut self, series: u32) {
        if let Some(previous) = self.previous {
            self.patterns[previous as usize].next = Some(series);
        }
        self.previous = Some(series);
        self.expected = self.patterns[series as usize].next;
    }

    fn template(&self, range: &Range<u32>) -> &[u8] {
        &self.templates[range.start as usize..range.end as usize]
    }

    pub(crate) fn site_parameter(&mut self, full_aqs_id: &[u8], parameter: &[u8]) -> SiteParameter {
        let pair = (self.interners.full_aqs_id.intern(full_aqs_id), self.interners.parameter.intern(parameter));
        let next_id = to_u32(self.site_parameters.len());
        let id = *self.site_parameters.entry(pair).or_insert(next_id);
        SiteParameter { id, full_aqs_id: pair.0, parameter: pair.1 }
    }

    /// Returns the series ID of a row that is about to be accepted. Adds the series and its template if it is new.
    pub(crate) fn get_or_insert(&mut self, record: &Record, latitude: f64, longitude: f64, site: SiteParameter) -> u32 {
        let [_, _, _, _, _, unit, _, _, _, site_name, agency, aqs_id, _] = record.fields;
        let interners = &mut self.interners;
        let series = Series {
            latitude,
            longitude,
            parameter: site.parameter,
            unit: interners.unit.intern(unit),
            site_name: interners.site_name.intern(site_name),
            agency: interners.agency.intern(agency),
            aqs_id: interners.aqs_id.intern(aqs_id),
            full_aqs_id: site.full_aqs_id,
            site_parameter: site.id,
        };
        let series_id = to_u32(self.series.len());
        let start = self.templates.len();
        let mut pattern = Pattern::default();
        if let Some(line) = record.quoted_line.filter(|line| start + line.len() < TEMPLATE_BYTES_MAX) {
            let line_pattern = Pattern::new(&record.fields, 0);
            let slice = |range: Range<u32>| &line[range.start as usize..range.end as usize];
            let hash = text_hash(slice(line_pattern.head), slice(line_pattern.parameter));
            let existing = self.by_text.entry(hash).or_insert(series_id);
            if *existing != series_id && self.series[*existing as usize].key() == series.key() {
                return *existing;
            }
            *existing = series_id;
            self.templates.extend_from_slice(line);
            self.templates.push(b'\n');
            pattern = Pattern::new(&record.fields, start);
        }
        self.series.push(series);
        self.patterns.push(pattern);
        series_id
    }
}

fn text_hash(head: &[u8], parameter: &[u8]) -> u64 {
    xxh3_64_with_seed(parameter, xxh3_64(head))
}

impl Series {
    /// Returns the fields that identify the series.
    fn key(&self) -> [u64; 5] {
        let pair = |high: u32, low: u32| u64::from(high) << 32 | u64::from(low);
        [
            self.latitude.to_bits(),
            self.longitude.to_bits(),
            pair(self.parameter, self.unit),
            pair(self.site_name, self.agency),
            pair(self.aqs_id, self.full_aqs_id),
        ]
    }
}

#[cfg(test)]
#[path = "series_tests.rs"]
mod tests;

//! Converts fields to typed values, validates them, and collects the rows of one day.
//!
//! There are two entry points. [`DayRows::push`] is the slow path: it parses any row and returns the reason if it
//! rejects one. [`DayRows::try_push_fast`] is the fast path: it accepts a row whose series is recognized by its text
//! (see [`crate::airnow::series`]) and leaves all other rows to the slow path.
//!
//! Invariants: both paths produce the same values for a row that both accept, and a rejected row leaves no trace, not
//! even in a dictionary.
//!
//! The key `(full_aqs_id, parameter, utc)` is unique within a day. An hour may appear in several files, because it was
//! served again under the next name or was corrected. The file named after the hour wins, regardless of the reading
//! order. The first pass therefore accepts only rows of each file's own hour. The second pass
//! ([`DayRows::begin_other_hours`]) reads the remaining rows and accepts the first one for each key.

use std::collections::hash_map::Entry;

use overlay_core::Date;
use overlay_storage::sources::Reason;
use rustc_hash::FxHashMap;

use crate::airnow::csv::Record;
use crate::airnow::number::{ShortDecimal, parse_integer, parse_number};
use crate::airnow::series::{SeriesTable, UTC_BYTES};

/// The marker for a missing value, both in the CSV text and in [`Row`]. It applies only to the measured columns.
pub(crate) const MISSING: i16 = -999;

/// The accepted rows of one day, in the order of files and lines.
pub(crate) struct DayRows {
    date: Date,
    file: FilePass,
    last_utc: LastUtc,
    seen_keys: SeenKeys,
    pub(crate) series_table: SeriesTable,
    pub(crate) rows: Vec<Row>,
}

/// A parsed row: the ID of its series and the values that vary by row. Measured values may be [`MISSING`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Row {
    pub(crate) series: u32,
    /// The line number in its file, from 1.
    line: u32,
    /// The index of its file among the day's files.
    file: u8,
    /// The minute of the day.
    pub(crate) minute: u16,
    pub(crate) aqi: i16,
    /// Fits in an `i8` unless it is [`MISSING`].
    pub(crate) category: i16,
    pub(crate) concentration: f64,
    pub(crate) raw_concentration: f64,
}

/// The file being read, and which of its rows to accept.
#[derive(Clone, Copy, Default)]
pub(crate) struct FilePass {
    /// The index of the file among the day's files.
    pub(crate) file_index: u8,
    /// The hour of the day whose rows are accepted, or `None` for all hours.
    pub(crate) hour: Option<u16>,
}

/// The reason why a row was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotAccepted {
    Rejected(Reason),
    /// A row with the same key was already accepted, at this file index and line.
    Duplicate {
        file: u8,
        line: u32,
    },
    /// The row belongs to a different hour than its file and is deferred to the second pass.
    OtherHour,
}

impl From<Reason> for NotAccepted {
    fn from(reason: Reason) -> NotAccepted {
        NotAccepted::Rejected(reason)
    }
}

impl DayRows {
    /// Creates an empty collection, sized for a day with `day_bytes` bytes of CSV.
    pub(crate) fn new(date: Date, day_bytes: u64) -> DayRows {
        DayRows {
            date,
            file: FilePass::default(),
            last_utc: LastUtc::default(),
            seen_keys: SeenKeys::default(),
            series_table: SeriesTable::default(),
            // Most rows are longer than 128 bytes, so this capacity is usually enough.
            rows: Vec::with_capacity((day_bytes / 128) as usize),
        }
    }

    pub(crate) fn date(&self) -> Date {
        self.date
    }

    /// Starts a new file. Each file has a different hour, so in the first pass a row can only duplicate a row of the
    /// same file.
    pub(crate) fn begin_file(&mut self, file: FilePass) {
        self.file = file;
        self.last_utc = LastUtc::default();
        self.series_table.begin_file();
        if file.hour.is_some() {
            self.seen_keys.begin_hour(self.rows.len());
        }
    }

    /// Starts the second pass, which accepts rows of any hour whose keys are not yet present.
    pub(crate) fn begin_other_hours(&mut self) {
        let series = self.series_table.all_series();
        let key = |row: &Row| (series[row.series as usize].site_parameter, u32::from(row.minute));
        let other_minutes = self.rows.iter().map(key).zip(0..).collect();
        self.seen_keys = SeenKeys { other_minutes, first_minute: Some(NO_MINUTE), ..SeenKeys::default() };
    }

    /// Tries to accept the row at the start of `text` on the fast path. `line` is its line number. Returns the row's
    /// length including the line feed, or `None` if the row must go through [`DayRows::push`].
    #[inline]
    pub(crate) fn try_push_fast(&mut self, text: &[u8], line: u64) -> Option<usize> {
        let row = self.series_table.recognize(text)?;
        let minute = self.last_utc.minute?;
        if *row.utc != self.last_utc.text {
            return None;
        }
        let bytes = row.bytes;
        let row = Row {
            series: row.series,
            line: line as u32,
            file: self.file.file_index,
            minute,
            aqi: short_integer(row.aqi, i16::MIN..=i16::MAX)?,
            category: short_integer(row.category, i8::MIN.into()..=i8::MAX.into())?,
            concentration: row.concentration.value(),
            raw_concentration: row.raw_concentration.value(),
        };
        let site_parameter = self.series_table.all_series()[row.series as usize].site_parameter;
        if self.seen_keys.insert(site_parameter, row.minute, self.rows.len()).is_some() {
            return None;
        }
        self.accept(row);
        Some(bytes)
    }

    /// Validates and adds a row that starts at line `line`. Fails with the first reason that applies to any of its
    /// fields.
    pub(crate) fn push(&mut self, record: &Record, line: u64) -> Result<(), NotAccepted> {
        let [latitude, longitude, utc, parameter, concentration, _, raw, aqi, category, _, _, _, full_aqs_id] =
            record.fields;
        if latitude.eq_ignore_ascii_case(b"latitude") {
            return Err(Reason::Header.into());
        }
        let minute = self.last_utc.decode(utc, self.date)?;
        if self.file.hour.is_some_and(|hour| hour != minute / 60) {
            // Clear the cached time, so that `try_push_fast` does not accept other rows with this timestamp.
            self.last_utc = LastUtc::default();
            return Err(NotAccepted::OtherHour);
        }

        let numbers = [latitude, longitude, concentration, raw].map(parse_number);
        let integers = [aqi, category].map(parse_integer);
        // `BadNumber` takes precedence over `NotFinite`, regardless of column order.
        if let Some(reason) = numbers.iter().chain(&integers).filter_map(|value| value.err()).min() {
            return Err(reason.into());
        }
        let [latitude, longitude, concentration, raw_concentration] = numbers.map(|value| value.unwrap_or(f64::NAN));
        let [aqi, category] = integers.map(|value| value.unwrap_or(f64::NAN));
        let aqi = check_bounds(aqi, i16::MIN, i16::MAX)?;
        let category = check_bounds(category, i8::MIN.into(), i8::MAX.into())?;
        if latitude.abs() > 90.0 || longitude.abs() > 180.0 {
            return Err(Reason::OutOfRange.into());
        }

        // The strings of a duplicate are already interned, so interning them before the check leaves no trace.
        let site_parameter = self.series_table.site_parameter(full_aqs_id, parameter);
        if let Some(row) = self.seen_keys.insert(site_parameter.id, minute, self.rows.len()) {
            let Row { file, line, .. } = self.rows[row as usize];
            return Err(NotAccepted::Duplicate { file, line });
        }
        let series = self.series_table.get_or_insert(record, latitude, longitude, site_parameter);
        // A day has fewer than 2^31 bytes, so line numbers and row indices fit in a `u32`.
        let line = line as u32;
        let file = self.file.file_index;
        self.accept(Row { series, line, file, minute, aqi, category, concentration, raw_concentration });
        Ok(())
    }

    #[inline]
    fn accept(&mut self, row: Row) {
        self.series_table.mark_accepted(row.series);
        self.rows.push(row);
    }
}

/// A sentinel that differs from every minute of a day.
const NO_MINUTE: u16 = u16::MAX;

/// Detects duplicate keys by mapping site, parameter and minute to a row index. In the first pass, it covers only the
/// rows of the current hour.
#[derive(Default)]
struct SeenKeys {
    /// The number of rows accepted before the current hour.
    rows_before: u32,
    /// The minute of the hour's first row. In an hourly file, all rows have this minute.
    first_minute: Option<u16>,
    /// For each site and parameter, the index plus one of the last row at `first_minute`, or 0 if there is none.
    last_rows: Vec<u32>,
    /// The rows at all other minutes.
    other_minutes: FxHashMap<(u32, u32), u32>,
}

impl SeenKeys {
    /// Starts a new hour. The `rows` rows accepted so far cannot have the same key as any row of this hour.
    fn begin_hour(&mut self, rows: usize) {
        self.rows_before = rows as u32;
        self.first_minute = None;
        self.other_minutes.clear();
    }

    /// Records the key of row `row`. If the key is already present, returns the existing row instead.
    #[inline]
    fn insert(&mut self, site_parameter: u32, minute: u16, row: usize) -> Option<u32> {
        if *self.first_minute.get_or_insert(minute) != minute {
            return match self.other_minutes.entry((site_parameter, minute.into())) {
                Entry::Occupied(existing) => Some(*existing.get()),
                Entry::Vacant(vacant) => {
                    vacant.insert(row as u32);
                    None
                }
            };
        }
        let index = site_parameter as usize;
        if index >= self.last_rows.len() {
            self.last_rows.resize(index + 1, 0);
        }
        let last = &mut self.last_rows[index];
        if *last > self.rows_before {
            return Some(*last - 1);
        }
        *last = row as u32 + 1;
        None
    }
}

/// Checks that a measured integer is within `min..=max` or equals [`MISSING`], which is always allowed.
fn check_bounds(value: f64, min: i16, max: i16) -> Result<i16, Reason> {
    if value == f64::from(MISSING) || (f64::from(min)..=f64::from(max)).contains(&value) {
        // The value is an integer, so the cast is exact.
        Ok(value as i16)
    } else {
        Err(Reason::OutOfRange)
    }
}

/// Like [`check_bounds`], for a short decimal. Returns `None` if it has a decimal point or is out of bounds.
#[inline]
fn short_integer(number: ShortDecimal, bounds: std::ops::RangeInclusive<i16>) -> Option<i16> {
    let value = i16::try_from(number.as_integer()?).ok()?;
    (value == MISSING || bounds.contains(&value)).then_some(value)
}

/// A cache of the last parsed timestamp. All rows of a file normally have the same one.
#[derive(Default)]
struct LastUtc {
    text: [u8; UTC_BYTES],
    /// `None` if the cache is empty.
    minute: Option<u16>,
}

impl LastUtc {
    /// Parses `yyyy-MM-ddTHH:mm` and returns the minute of the day. Fails if the timestamp is malformed or not on
    /// `date`.
    fn decode(&mut self, text: &[u8], date: Date) -> Result<u16, Reason> {
        if let Some(minute) = self.minute.filter(|_| text == self.text) {
            return Ok(minute);
        }
        let text: &[u8; UTC_BYTES] = text.try_into().map_err(|_| Reason::BadTimestamp)?;
        let (parsed_date, minute) = decode_utc(text).ok_or(Reason::BadTimestamp)?;
        if parsed_date != date {
            return Err(Reason::WrongDay);
        }
        *self = LastUtc { text: *text, minute: Some(minute) };
        Ok(minute)
    }
}

fn decode_utc(text: &[u8; UTC_BYTES]) -> Option<(Date, u16)> {
    let digits = |from: usize, to: usize| {
        text[from..to].iter().try_fold(0u16, |n, &byte| byte.is_ascii_digit().then(|| n * 10 + u16::from(byte - b'0')))
    };
    if [text[4], text[7], text[10], text[13]] != *b"--T:" {
        return None;
    }
    let date = Date::new(digits(0, 4)?, digits(5, 7)? as u8, digits(8, 10)? as u8)?;
    let hour = digits(11, 13)?;
    let minute = digits(14, 16)?;
    (hour < 24 && minute < 60).then(|| (date, hour * 60 + minute))
}

#[cfg(test)]
#[path = "row_tests.rs"]
mod tests;

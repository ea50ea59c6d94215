//! Fields to typed values: the rejections that need meaning, and the rows of a day in the making.
//!
//! Two ways in. [`DayRows::push`] takes any row apart and says why it rejects one; [`DayRows::push_expected`] takes a
//! row whose series is recognised by its text (see [`crate::airnow::series`]), and leaves everything else to the first.
//! Invariant: a row that both would take, both take alike; a rejected row leaves no trace, not even in a dictionary.
//!
//! `full_aqs_id`, `parameter` and `utc` are the key of a row, and a day has each key once. An hour may be in several
//! files: served again under the next name, or corrected. The file that is named after the hour wins, whichever is read
//! first. So a day's files are read for the rows of their own hours, and after all of them
//! ([`DayRows::begin_other_hours`]) for the rest, of which the first row of a key is taken.

use std::collections::hash_map::Entry;

use overlay_core::Date;

use crate::airnow::csv::Record;
use crate::airnow::key_hasher::KeyMap;
use crate::airnow::number::{ShortDecimal, number, whole_number};
use crate::airnow::series::{SeriesTable, UTC_BYTES};
use crate::rejects::Reason;

/// What stands for a missing value in the measured columns, and only there, in the text as in the columns below.
pub(crate) const MISSING: i16 = -999;

/// The accepted rows of one day, in the order of files and lines.
pub(crate) struct DayRows {
    date: Date,
    file: FileTurn,
    last_utc: LastUtc,
    seen: Seen,
    pub(crate) table: SeriesTable,
    pub(crate) rows: Vec<Row>,
}

/// A row: the number of its series, and what is not its series'. Measured values may be [`MISSING`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Row {
    pub(crate) series: u32,
    /// Where it stands in its file, from 1.
    line: u32,
    /// Which file of the day that is.
    file: u8,
    /// Of the day.
    pub(crate) minute: u16,
    pub(crate) aqi: i16,
    /// Within 8 bits, or missing.
    pub(crate) category: i16,
    pub(crate) concentration: f64,
    pub(crate) raw_concentration: f64,
}

/// The file at hand, and which of its rows are taken.
#[derive(Clone, Copy, Default)]
pub(crate) struct FileTurn {
    /// Its number among those of the day.
    pub(crate) number: u8,
    /// Only rows of this hour of the day; `None` takes all.
    pub(crate) hour: Option<u16>,
}

/// Why a row is not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotTaken {
    Rejected(Reason),
    /// There is a row of the same key: the number of its file, and its line.
    Duplicate {
        file: u8,
        line: u32,
    },
    /// Not now: the row is of another hour than its file.
    OtherHour,
}

impl From<Reason> for NotTaken {
    fn from(reason: Reason) -> NotTaken {
        NotTaken::Rejected(reason)
    }
}

impl DayRows {
    /// For a day with this many bytes of CSV.
    pub(crate) fn new(date: Date, day_bytes: u64) -> DayRows {
        DayRows {
            date,
            file: FileTurn::default(),
            last_utc: LastUtc::default(),
            seen: Seen::default(),
            table: SeriesTable::new(),
            // Most rows are longer.
            rows: Vec::with_capacity((day_bytes / 128) as usize),
        }
    }

    pub(crate) fn date(&self) -> Date {
        self.date
    }

    /// The rows that follow are of this file. Files have different hours, so rows of their own hours are duplicates
    /// only of each other.
    pub(crate) fn begin_file(&mut self, file: FileTurn) {
        self.file = file;
        self.last_utc = LastUtc::default();
        self.table.begin_file();
        if file.hour.is_some() {
            self.seen.begin_hour(self.rows.len());
        }
    }

    /// From here on rows of all hours are taken whose keys are still free.
    pub(crate) fn begin_other_hours(&mut self) {
        let series = self.table.all();
        let key = |row: &Row| (series[row.series as usize].site_parameter, u32::from(row.minute));
        let others = self.rows.iter().map(key).zip(0..).collect();
        self.seen = Seen { others, first_minute: Some(NO_MINUTE), ..Seen::default() };
    }

    /// Takes the row that `text` starts with, which is this line of its file, and says how many bytes it has with its
    /// line feed; or takes nothing, because there is something about it that [`DayRows::push`] must judge.
    #[inline]
    pub(crate) fn push_expected(&mut self, text: &[u8], line: u64) -> Option<usize> {
        let row = self.table.recognise(text)?;
        let minute = self.last_utc.minute?;
        if *row.utc != self.last_utc.text {
            return None;
        }
        let bytes = row.bytes;
        let row = Row {
            series: row.series,
            line: line as u32,
            file: self.file.number,
            minute,
            aqi: short_whole(row.aqi, i16::MIN..=i16::MAX)?,
            category: short_whole(row.category, i8::MIN.into()..=i8::MAX.into())?,
            concentration: row.concentration.value(),
            raw_concentration: row.raw_concentration.value(),
        };
        let site_parameter = self.table.all()[row.series as usize].site_parameter;
        if self.seen.insert(site_parameter, row.minute, self.rows.len()).is_some() {
            return None;
        }
        self.take(row);
        Some(bytes)
    }

    /// Takes a row that starts in this line of its file, or says the first reason that applies anywhere in it.
    pub(crate) fn push(&mut self, record: &Record, line: u64) -> Result<(), NotTaken> {
        let [latitude, longitude, utc, parameter, concentration, _, raw, aqi, category, _, _, _, full_aqs_id] =
            record.fields;
        if latitude.eq_ignore_ascii_case(b"latitude") {
            return Err(Reason::Header.into());
        }
        let minute = self.last_utc.decode(utc, self.date)?;
        if self.file.hour.is_some_and(|hour| hour != minute / 60) {
            // Nor is a row taken by [`DayRows::push_expected`] that has the same time.
            self.last_utc = LastUtc::default();
            return Err(NotTaken::OtherHour);
        }

        let numbers = [latitude, longitude, concentration, raw].map(number);
        let wholes = [aqi, category].map(whole_number);
        // Any bad number of the row comes before any that is not finite, whichever column comes first.
        if let Some(reason) = numbers.iter().chain(&wholes).filter_map(|value| value.err()).min() {
            return Err(reason.into());
        }
        let [latitude, longitude, concentration, raw_concentration] = numbers.map(|value| value.unwrap_or(f64::NAN));
        let [aqi, category] = wholes.map(|value| value.unwrap_or(f64::NAN));
        let aqi = in_bounds(aqi, i16::MIN, i16::MAX)?;
        let category = in_bounds(category, i8::MIN.into(), i8::MAX.into())?;
        if latitude.abs() > 90.0 || longitude.abs() > 180.0 {
            return Err(Reason::OutOfRange.into());
        }

        // A duplicate repeats texts that are there already, so numbering them first leaves no trace.
        let site_parameter = self.table.site_parameter(full_aqs_id, parameter);
        if let Some(row) = self.seen.insert(site_parameter.number, minute, self.rows.len()) {
            let Row { file, line, .. } = self.rows[row as usize];
            return Err(NotTaken::Duplicate { file, line });
        }
        let series = self.table.number_of(record, latitude, longitude, site_parameter);
        // A day has less than 2^31 bytes, and so fewer lines and rows.
        let (line, file) = (line as u32, self.file.number);
        self.take(Row { series, line, file, minute, aqi, category, concentration, raw_concentration });
        Ok(())
    }

    #[inline]
    fn take(&mut self, row: Row) {
        self.table.taken(row.series);
        self.rows.push(row);
    }
}

/// Beyond those of a day.
const NO_MINUTE: u16 = u16::MAX;

/// Which row has which key, as far as the next row can have it too: by site and parameter, and minute of the day.
#[derive(Default)]
struct Seen {
    /// Rows that were taken before this hour.
    before: u32,
    /// The minute of the hour's first row, which all of its rows have if it is an hourly file.
    first_minute: Option<u16>,
    /// The last row of such a minute by site and parameter, counted from 1; 0 for none.
    last: Vec<u32>,
    /// The rows of other minutes.
    others: KeyMap<(u32, u32), u32>,
}

impl Seen {
    /// Rows that were taken before have other keys than those that come.
    fn begin_hour(&mut self, rows: usize) {
        self.before = rows as u32;
        self.first_minute = None;
        self.others.clear();
    }

    /// Notes that this key has this row, unless there is a row that has it already.
    #[inline]
    fn insert(&mut self, site_parameter: u32, minute: u16, row: usize) -> Option<u32> {
        if *self.first_minute.get_or_insert(minute) != minute {
            return match self.others.entry((site_parameter, minute.into())) {
                Entry::Occupied(taken) => Some(*taken.get()),
                Entry::Vacant(free) => {
                    free.insert(row as u32);
                    None
                }
            };
        }
        let index = site_parameter as usize;
        if index >= self.last.len() {
            self.last.resize(index + 1, 0);
        }
        let last = &mut self.last[index];
        if *last > self.before {
            return Some(*last - 1);
        }
        *last = row as u32 + 1;
        None
    }
}

/// A measured whole number within its bounds, or [`MISSING`], also where the bounds would refuse that.
fn in_bounds(value: f64, min: i16, max: i16) -> Result<i16, Reason> {
    if value == f64::from(MISSING) || (f64::from(min)..=f64::from(max)).contains(&value) {
        // A whole number, so nothing is cut off.
        Ok(value as i16)
    } else {
        Err(Reason::OutOfRange)
    }
}

/// The same, of a number that has no point; `None` for any other.
#[inline]
fn short_whole(number: ShortDecimal, bounds: std::ops::RangeInclusive<i16>) -> Option<i16> {
    let whole = i16::try_from(number.whole()?).ok()?;
    (whole == MISSING || bounds.contains(&whole)).then_some(whole)
}

/// The time that was decoded last: all rows of a file have the same one.
#[derive(Default)]
struct LastUtc {
    text: [u8; UTC_BYTES],
    /// `None` if there was none.
    minute: Option<u16>,
}

impl LastUtc {
    /// The minute of the day that `yyyy-MM-ddTHH:mm` names, if it is on that day.
    fn decode(&mut self, text: &[u8], date: Date) -> Result<u16, Reason> {
        if let Some(minute) = self.minute.filter(|_| text == self.text) {
            return Ok(minute);
        }
        let text: &[u8; UTC_BYTES] = text.try_into().map_err(|_| Reason::BadTimestamp)?;
        let (found, minute) = decode_utc(text).ok_or(Reason::BadTimestamp)?;
        if found != date {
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
    let (hour, minute) = (digits(11, 13)?, digits(14, 16)?);
    (hour < 24 && minute < 60).then(|| (date, hour * 60 + minute))
}

#[cfg(test)]
#[path = "row_tests.rs"]
mod tests;

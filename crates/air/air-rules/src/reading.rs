//! The input of the checks: a reading, or several that the checks need not tell apart.

use overlay_core::second_set;

/// One or more readings of a series. Several must be in one hour, agree in all properties but time and value, and be
/// on the same side of each of [`Limits::decisive_ranges`](crate::checks::Limits::decisive_ranges). Only those of a
/// [concentration](crate::kind::Kind::Concentration) without `hold_s` may differ in value.
#[derive(Debug, Clone, Copy)]
pub struct Reading<'a> {
    /// The start of the first row in Unix seconds, whether or not it has a value.
    pub utc: i64,
    /// The mean, which is finite, or NaN if the value is missing.
    pub value: f64,
    /// The number of values, and whether they differ.
    pub count: u32,
    pub varies: bool,
    /// Their times, as a [`second_set`] with the base `utc`.
    pub seconds: &'a [u8],
    /// The row of the input.
    pub row: u32,
    /// 0 for an instant.
    pub duration_s: u32,
    /// For an instrument that reports on change, the longest time for which the value stays in force. Otherwise 0.
    pub hold_s: u16,
    pub is_flagged: bool,
    /// Whether an agency has validated it, so that only flags apply.
    pub is_validated: bool,
    /// Whether it is a direction at a time without wind.
    pub is_calm: bool,
}

impl Reading<'_> {
    /// Returns a single instant that is not flagged.
    #[inline]
    pub fn new(utc: i64, value: f64) -> Reading<'static> {
        Reading {
            utc,
            value,
            count: 1,
            varies: false,
            seconds: &[],
            row: 0,
            duration_s: 0,
            hold_s: 0,
            is_flagged: false,
            is_validated: false,
            is_calm: false,
        }
    }

    /// Returns whether the value is a number.
    #[inline]
    pub fn has_value(&self) -> bool {
        !self.value.is_nan()
    }

    /// Returns `true` if both are known to have values at the same times, as two channels of one row usually do.
    #[inline]
    pub fn has_same_times(&self, other: &Reading<'_>) -> bool {
        self.row == other.row
            && self.count == other.count
            && self.has_value() == other.has_value()
            && std::ptr::eq(self.seconds, other.seconds)
    }

    /// Returns the start of the last value in Unix seconds.
    pub fn last_utc(&self) -> i64 {
        let mut gaps = Vec::new();
        let first = second_set::decode(self.utc, self.seconds, &mut gaps);
        first.saturating_add(gaps.into_iter().map(i64::from).sum())
    }
}

/// Returns the ascending Unix times of the values of `readings`, whose ranges may overlap.
pub(crate) fn times<'a>(readings: impl IntoIterator<Item = &'a Reading<'a>>) -> Vec<i64> {
    // An hour has seldom more than one reading per minute.
    let mut times = Vec::with_capacity(60);
    let mut gaps = Vec::new();
    for reading in readings.into_iter().filter(|reading| reading.has_value()) {
        let mut time = second_set::decode(reading.utc, reading.seconds, &mut gaps);
        times.push(time);
        for gap in &gaps {
            time = time.saturating_add((*gap).into());
            times.push(time);
        }
    }
    times.sort_unstable();
    times
}

//! The hours and days of one monitor, by calendar year.

use std::collections::BTreeMap;

use overlay_core::Date;

use crate::limits::Basis;
use crate::{DAY_S, HOUR_S};

/// The values of one parameter at one monitor, in one unit.
#[derive(Default)]
pub struct Record {
    /// The samples of each year and [`Basis`], in time order.
    years: BTreeMap<i32, [Vec<Sample>; 4]>,
    /// The year and the level of each hour that the checks have rejected.
    pub(super) rejected: Vec<(i32, f64)>,
}

/// A statistic of a day. Of several for one day, the greatest counts.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub struct DailyValue {
    pub is_complete: bool,
    /// Whether it was read as a daily value, rather than computed from hours.
    pub is_published: bool,
    pub value: f64,
}

/// The value of an hour or a day.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    /// The local date in days since 1970, and its month from 0.
    pub day: i32,
    pub month: u8,
    /// The start of an hour, in hours of UTC since 1970.
    pub utc_hour: i32,
    pub is_complete: bool,
    pub is_published: bool,
    pub value: f64,
}

impl Record {
    /// Appends a valid hour, given its start in seconds since 1970, in UTC and in local standard time.
    pub fn add_hour(&mut self, utc: i64, local: i64, value: f64) {
        let Some((samples, sample)) = self.locate(Basis::Hour, local, value) else { return };
        samples.push(Sample { utc_hour: utc.div_euclid(HOUR_S) as i32, ..sample });
    }

    /// Notes an hour that the checks have rejected, given its local start and the level that all channels reached.
    pub fn reject_hour(&mut self, local: i64, level: f64) {
        if let Some(date) = Date::from_unix_seconds(local) {
            self.rejected.push((date.ymd().0.into(), level));
        }
    }

    /// Adds a statistic of the local `day`, which counts from 1970.
    pub fn add_day(&mut self, basis: Basis, day: i64, new: DailyValue) {
        let Some((samples, sample)) = self.locate(basis, day * DAY_S, new.value) else { return };
        let sample = Sample { is_complete: new.is_complete, is_published: new.is_published, ..sample };
        match samples.binary_search_by_key(&sample.day, |other| other.day) {
            Err(index) => samples.insert(index, sample),
            Ok(index) => {
                let Sample { is_complete, is_published, value, .. } = samples[index];
                if new > (DailyValue { is_complete, is_published, value }) {
                    samples[index] = sample;
                }
            }
        }
    }

    pub(super) fn samples(&self, year: i32, basis: Basis) -> &[Sample] {
        self.years.get(&year).map_or(&[], |samples| &samples[basis as usize])
    }

    /// Returns whether a year has values, but no hours.
    pub(super) fn has_only_days(&self, year: i32) -> bool {
        self.years.contains_key(&year) && self.samples(year, Basis::Hour).is_empty()
    }

    /// Returns a sample at a local time and the list to which it belongs, unless the time has no date.
    fn locate(&mut self, basis: Basis, local: i64, value: f64) -> Option<(&mut Vec<Sample>, Sample)> {
        let date = Date::from_unix_seconds(local)?;
        let sample = Sample::new(date, value);
        Some((&mut self.years.entry(date.ymd().0.into()).or_default()[basis as usize], sample))
    }
}

impl Sample {
    /// Creates a complete sample on a local date.
    pub fn new(date: Date, value: f64) -> Sample {
        let (_, month, _) = date.ymd();
        Sample { day: date.days(), month: month - 1, utc_hour: 0, is_complete: true, is_published: false, value }
    }
}

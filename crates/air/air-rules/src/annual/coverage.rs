//! Decides whether a year has enough values. `docs/reference/jurisdictions.md` lists the rules and their sources.

use std::ops::Range;

use overlay_core::Date;
use overlay_core::jurisdiction::Jurisdiction::{self, Canada, Eu, Eu2030, India, Uk, Us, Who};

use super::record::Sample;
use crate::limits::{Basis, EU_REVISION_YEAR, Limit, Statistic};

/// Months of a year, from 0.
pub type Months = Range<usize>;

pub const YEAR: Months = 0..12;
pub const QUARTERS: [Months; 4] = [0..3, 3..6, 6..9, 9..12];
pub const MAY_TO_JULY: Months = 4..7;
const APRIL_TO_SEPTEMBER: Months = 3..9;
/// The months that the ozone seasons of all US states include (40 CFR 58, appendix D).
const MAY_TO_SEPTEMBER: Months = 4..9;

/// The days between the samples of US filter samplers (40 CFR 58.12).
const SCHEDULES_DAYS: [i32; 3] = [3, 6, 12];

/// The numbers of valid and of possible values in each month.
pub struct Coverage {
    year: i32,
    per_day: f64,
    valid: [f64; 12],
    possible: [f64; 12],
}

impl Coverage {
    /// Counts the valid `samples` of a year that could have `per_day` on each day.
    pub fn new(year: i32, samples: &[Sample], per_day: f64) -> Coverage {
        let february = if Date::new(year as u16, 2, 29).is_some() { 29 } else { 28 };
        let possible = [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31].map(|days| f64::from(days) * per_day);
        let mut valid = [0.0; 12];
        for sample in samples {
            valid[usize::from(sample.month)] += 1.0;
        }
        Coverage { year, per_day, valid, possible }
    }

    /// Expects only the scheduled days of a sampler. Files do not state the schedule, so it is each quarter's median gap.
    pub fn apply_schedule(&mut self, samples: &[Sample]) {
        for quarter in samples.chunk_by(|a, b| a.month / 3 == b.month / 3) {
            let mut gaps = Vec::from_iter(quarter.windows(2).map(|pair| pair[1].day - pair[0].day));
            gaps.sort_unstable();
            if let Some(gap) = gaps.get(gaps.len() / 2)
                && SCHEDULES_DAYS.contains(gap)
                && quarter.iter().all(|sample| sample.is_published)
            {
                for month in QUARTERS[usize::from(quarter[0].month / 3)].clone() {
                    self.possible[month] /= f64::from(*gap);
                }
            }
        }
    }

    /// Returns the valid percentage of the period that matters for `limit`, and whether the year is complete.
    pub fn assess(&self, jurisdiction: Jurisdiction, limit: &Limit) -> (f64, bool) {
        let is_summer_ozone = limit.parameter == "OZONE" && limit.basis == Basis::DailyMax8Hour;
        let is_hourly_mean = limit.statistic == Statistic::Mean && limit.basis == Basis::Hour;
        let (months, percent_min, is_spread) = match jurisdiction {
            _ if limit.statistic == Statistic::Aot40 => (MAY_TO_JULY, 90.0, true),
            Us if is_summer_ozone => (MAY_TO_SEPTEMBER, 75.0, true),
            Us => (YEAR, 75.0, is_hourly_mean || self.has_quarters_of(75.0)),
            Canada if is_summer_ozone => (APRIL_TO_SEPTEMBER, 75.0, true),
            Canada | Who => (YEAR, 75.0, self.has_quarters_of(60.0)),
            Eu | Eu2030 | Uk if is_summer_ozone => {
                let months = self.valid[APRIL_TO_SEPTEMBER].iter().filter(|days| **days >= 27.0).count();
                (APRIL_TO_SEPTEMBER, 0.0, months >= 5)
            }
            Eu if self.year >= EU_REVISION_YEAR => (YEAR, 85.0, true),
            Eu2030 => (YEAR, 85.0, true),
            Eu | Uk => (YEAR, 90.0, true),
            India => {
                let has_all_months = self.valid.iter().all(|valid| *valid >= 4.0 * self.per_day);
                (YEAR, 0.0, self.valid(YEAR) >= 104.0 * self.per_day && has_all_months)
            }
        };
        let percent = self.percent(months);
        (percent, percent >= percent_min && is_spread)
    }

    pub fn possible(&self, months: Months) -> f64 {
        self.possible[months].iter().sum::<f64>().round()
    }

    fn valid(&self, months: Months) -> f64 {
        self.valid[months].iter().sum()
    }

    fn percent(&self, months: Months) -> f64 {
        (100.0 * self.valid(months.clone()) / self.possible(months)).min(100.0)
    }

    fn has_quarters_of(&self, percent_min: f64) -> bool {
        QUARTERS.into_iter().all(|quarter| self.percent(quarter) >= percent_min)
    }
}

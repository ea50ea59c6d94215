//! Finds the values between which a statistic lies, whatever the missing hours were.
//!
//! No statistic falls when one of its values rises. Its bounds are therefore its results for a year whose gaps are filled
//! with the least possible value, and with the greatest. Valid days and 8-hour means are taken as they are, because the
//! rules accept them.

use std::iter;

use overlay_core::Date;

use super::coverage::Coverage;
use super::figure::{Method, statistic};
use super::record::Sample;
use crate::daily::Rules;
use crate::kind::Kind;
use crate::limits::{Basis, Statistic};
use crate::units::{KnownUnit, Quantity};

impl Method<'_> {
    /// Returns the least and the greatest value that the statistic would have if `year` had no gaps, in the unit of the
    /// statistic. An unbounded end is `f64::MIN`, `f64::MAX` or beyond.
    pub fn bounds(&self, year: i32) -> [f64; 2] {
        let limit = self.limit;
        let rules = self.rules();
        let floor = floor_of(&limit.unit);
        // Directions have no order. The figure of AOT40 has its own lower bound.
        if rules.kind == Kind::Direction || limit.statistic == Statistic::Aot40 {
            return [floor, f64::MAX];
        }
        let basis = self.basis(year);
        let mut samples = self.samples(year, basis, &rules);
        if basis == Basis::DailyMean {
            self.lower_incomplete_means(year, &mut samples, &rules, floor);
        }
        // One evening's peak is the maximum of two days, so the days prove nothing.
        let counts_hours_twice = self.is_us_co_rank() && basis == Basis::DailyMax8Hour;
        let low = if counts_hours_twice { floor } else { self.filled(year, basis, &samples, floor) };
        samples.retain(|sample| sample.is_complete);
        // A filled hour has the right day, but not the right neighbours.
        let needs_order = (limit.statistic, basis) == (Statistic::ConsecutiveCount, Basis::Hour);
        let high = if needs_order { f64::MAX } else { self.filled(year, basis, &samples, f64::MAX) };
        [low, high]
    }

    /// Gives each incomplete one of `days` the mean that it has if its missing hours were at `floor`.
    fn lower_incomplete_means(&self, year: i32, days: &mut [Sample], rules: &Rules, floor: f64) {
        let hours = self.samples(year, Basis::Hour, rules);
        for day in days.iter_mut().filter(|day| !day.is_complete) {
            let measured = on_day(&hours, day.day).iter().map(|hour| hour.value);
            let (_, mean) = rules.kind.average(measured.chain(iter::repeat(floor)).take(24));
            day.value = rules.round(mean.unwrap_or(floor));
        }
    }

    /// Returns the statistic of `samples` after all hours or days that they lack have been given `value`.
    fn filled(&self, year: i32, basis: Basis, samples: &[Sample], value: f64) -> f64 {
        let per_day = if basis == Basis::Hour { 24 } else { 1 };
        let mut all = Vec::new();
        for month in 1..=12 {
            for date in (1..=31).filter_map(|day| Date::new(year as u16, month, day)) {
                let own = on_day(samples, date.days()).iter().copied();
                all.extend(own.chain(iter::repeat(Sample::new(date, value))).take(per_day));
            }
        }
        let coverage = Coverage::new(year, &all, per_day as f64);
        let (result, _) = statistic(self.limit, self.rules().kind, &all, &coverage);
        result.unwrap_or(value)
    }
}

/// Returns the least value that a quantity in `unit` can have.
fn floor_of(unit: &str) -> f64 {
    match KnownUnit::find(unit).map(|unit| unit.quantity) {
        None | Some(Quantity::Temperature | Quantity::SoundLevel) => f64::MIN,
        Some(_) => 0.0,
    }
}

/// Returns those of the ascending `samples` that belong to a local `day`.
fn on_day(samples: &[Sample], day: i32) -> &[Sample] {
    let rest = &samples[samples.partition_point(|sample| sample.day < day)..];
    &rest[..rest.partition_point(|sample| sample.day == day)]
}

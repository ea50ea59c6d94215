//! The quality checks of one series, and of two channels. They are specified in `docs/analyse/checks.md`.
//!
//! Invariant: the result for an hour depends only on its readings and on those of the [`LOOK_BACK_S`] before it.

use std::num::NonZeroUsize;
use std::ops::{Range, RangeInclusive};

use overlay_core::declaration::Checks;

use crate::HOUR_S;
use crate::cadence::{Cadence, GAP_MAX_S, Spacing, find_gaps, readings_per_hour};
use crate::daily::Rules;
use crate::kind::{Counter, Kind, WeightedMean};
use crate::reading::{Reading, times};
use crate::stuck::EqualReadings;
use crate::units::{KnownUnit, Unit};

/// The time before an hour whose readings its checks use.
pub const LOOK_BACK_S: i64 = 24 * HOUR_S;

/// The parameter of relative humidity.
pub const HUMIDITY: &str = "RHUM";
/// The possible values of relative humidity, in percent.
pub const HUMIDITY_RANGE: RangeInclusive<f64> = 0.0..=100.0;

/// The highest valid concentration of a particle sensor in µg/m³, as in the R package AirSensor.
const PARTICLES_MAX: f64 = 2000.0;
/// The values that a failed SDS011 sends for PM2.5 and PM10.
const PARTICLE_ERROR_VALUES: [f64; 2] = [999.9, 1999.9];

/// Two channels disagree if they differ by more than both of these: µg/m³, and a fraction of their mean (Barkjohn et
/// al., 2022, as in EPA's tool ASNAT).
const CHANNEL_DIFFERENCE_MAX: f64 = 5.0;
const CHANNEL_RATIO_MAX: f64 = 0.7;
/// The time by which a speed and a direction may differ and still be one observation. Some devices send each by itself.
const WIND_SKEW_MAX_S: i64 = 10;
/// Keeps floating-point error from failing a difference that is exactly at a limit.
const EPSILON: f64 = 1e-9;

/// The first check that an hour fails, in the order of the checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    Flagged,
    OutOfRange,
    Incomplete,
    Stuck,
    ChannelMissing,
    ChannelsDisagree,
    NoHumidity,
    /// There was no wind, so it had no direction.
    Calm,
    Extrapolated,
    Ok,
}

impl Status {
    /// Returns the name in the column `status`.
    pub fn name(self) -> &'static str {
        match self {
            Status::Flagged => "flagged",
            Status::OutOfRange => "out of range",
            Status::Incomplete => "incomplete",
            Status::Stuck => "stuck",
            Status::ChannelMissing => "channel missing",
            Status::ChannelsDisagree => "channels disagree",
            Status::NoHumidity => "no humidity",
            Status::Calm => "calm",
            Status::Extrapolated => "extrapolated",
            Status::Ok => "ok",
        }
    }
}

/// The time of an hour or a day, in seconds since 1970.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    /// The instants that it covers. The series of a site have equal windows.
    pub start: i64,
    pub end: i64,
    /// The start that a view shows, in UTC and in local standard time.
    pub utc: i64,
    pub local: i64,
    /// The row of the input that describes its site.
    pub row: u32,
}

/// The hours of a series with their numbers of readings, which depend on its times and not on its values.
pub struct Hours(Vec<Hour>);

struct Hour {
    window: Window,
    readings: Range<usize>,
    expected: Option<usize>,
    spacing: Option<Spacing>,
}

/// The checked readings of one series in one window.
#[derive(Debug, Clone, Copy)]
pub struct Period {
    pub window: Window,
    pub status: Status,
    /// The numbers of values that are not flagged, and that are.
    pub readings: usize,
    pub flagged: usize,
    /// The number of readings in a full hour, if the interval is known.
    pub expected: Option<usize>,
    /// The mean of the values that are not flagged, and of those that are also in range.
    pub raw: Option<f64>,
    pub mean: Option<f64>,
    /// Whether it is a direction and there was no wind, so that its day omits it.
    pub is_calm: bool,
    /// For particles, the value if all that are in range are equal, and how many of them are a minute apart.
    constant: Option<(f64, NonZeroUsize)>,
}

/// The checks that apply to one series.
#[derive(Debug, Clone)]
pub struct Limits {
    pub rules: Rules,
    /// Whether only flags apply.
    pub is_agency: bool,
    /// The size of the unit in µg/m³, if the series is of particles by mass.
    pub micrograms: Option<f64>,
    range: RangeInclusive<f64>,
    /// Compared in single precision, so that they match in a column of either precision.
    error_values: Vec<f64>,
    interval_s: Option<u32>,
}

impl Limits {
    /// Combines the declared `checks` and interval with the defaults for a parameter and unit.
    pub fn new(parameter: &str, unit: &str, checks: &Checks, interval_s: Option<u32>, is_agency: bool) -> Limits {
        let mut micrograms = None;
        if is_particles(parameter) {
            micrograms = unit.parse::<Unit>().ok().and_then(|unit| unit.scale(1.0, Unit::MICROGRAMS));
        }
        let mut range = match (checks.range, micrograms) {
            (Some([low, high]), _) => low.0..=high.0,
            (None, Some(size)) => 0.0..=PARTICLES_MAX / size,
            (None, None) => f64::MIN..=f64::MAX,
        };
        if parameter == HUMIDITY {
            range = range.start().max(*HUMIDITY_RANGE.start())..=range.end().min(*HUMIDITY_RANGE.end());
        }
        let mut error_values: Vec<f64> = checks.error_values.iter().map(|value| value.0).collect();
        if micrograms == Some(1.0) {
            error_values.extend(PARTICLE_ERROR_VALUES);
        }
        if is_agency {
            range = f64::MIN..=f64::MAX;
            error_values.clear();
        }
        Limits { rules: Rules::new(parameter, unit), is_agency, micrograms, range, error_values, interval_s }
    }

    /// Returns the same checks for readings of `parameter` that are converted to another unit, if they can be.
    pub fn converted(&self, parameter: &str, from: KnownUnit, to: KnownUnit) -> Option<Limits> {
        let mut limits = Limits::new(parameter, to.name, &Checks::default(), self.interval_s, self.is_agency);
        limits.range = from.convert(*self.range.start(), to)?..=from.convert(*self.range.end(), to)?;
        limits.error_values = self.error_values.iter().filter_map(|error| from.convert(*error, to)).collect();
        Some(limits)
    }

    /// Returns ranges of values such that the checks accept or reject two values alike, if each range has both or neither.
    pub fn decisive_ranges(&self) -> Vec<RangeInclusive<f64>> {
        let mut ranges = vec![self.range.clone()];
        for error in self.error_values.iter().map(|error| *error as f32).filter(|error| error.is_finite()) {
            // A value halfway to the next number of single precision may be rounded either way.
            let [low, high] = [error.next_down(), error.next_up()].map(|next| f64::from(error).midpoint(next.into()));
            ranges.extend([low..=high, low.next_up()..=high.next_down()]);
        }
        ranges
    }

    /// Returns whether a reading has a value that is neither flagged nor out of range.
    #[inline]
    pub fn accepts(&self, reading: &Reading<'_>) -> bool {
        let single = reading.value as f32;
        !reading.is_flagged
            && self.range.contains(&reading.value)
            && self.error_values.iter().all(|error| *error as f32 != single)
    }

    /// Finds the interval in each hour of a series. `readings` are in time order, and each window comes with its part of them.
    pub fn hours(&self, readings: &[Reading<'_>], windows: Vec<(Window, Range<usize>)>) -> Hours {
        let mut cadence = Cadence::default();
        let mut hours = Vec::with_capacity(windows.len());
        for (window, part) in windows {
            let readings = &readings[part.clone()];
            let mut expected = self.stated_interval_s(readings).map(readings_per_hour);
            let mut spacing = None;
            if expected.is_none() {
                spacing = cadence.add_hour(window.start, readings);
                expected = cadence.expected(window.start - (LOOK_BACK_S - GAP_MAX_S));
            }
            hours.push(Hour { window, readings: part, expected, spacing });
        }
        Hours(hours)
    }

    /// Checks those of the `hours` of `readings` that end after the Unix time `from`.
    pub fn check_hours(&self, readings: &[Reading<'_>], Hours(hours): &Hours, from: i64) -> Vec<Period> {
        let first_shown = hours.partition_point(|hour| hour.window.end <= from);
        // Earlier hours matter to the stuck test only since the values last varied.
        let varying = hours[..first_shown].iter().rposition(|hour| self.varies(&readings[hour.readings.clone()]));
        let first_checked = varying.map_or(0, |index| index + 1);

        let mut periods = Vec::<Period>::with_capacity(hours.len() - first_checked);
        for &Hour { window, readings: Range { start, end }, expected, spacing } in &hours[first_checked..] {
            // Most hours are one summary, for which the compiler removes the loops.
            if let [only @ Reading { varies: true, hold_s: 0, .. }] = &readings[start..end]
                && self.rules.kind == Kind::Concentration
                && self.accepts(only)
            {
                periods.push(self.check_samples(window, std::slice::from_ref(only), expected, spacing, |_| true));
                continue;
            }
            let mut period = self.check(window, &readings[..start], &readings[start..end], expected);
            if period.status == Status::Ok && self.is_stuck(&period, &periods) {
                period.status = Status::Stuck;
            }
            periods.push(period);
        }
        periods.drain(..first_shown - first_checked);
        periods
    }

    /// Returns whether the series that ends with `readings` is sampled more often than hourly.
    pub fn is_frequent(&self, readings: &[Reading<'_>]) -> bool {
        let Some(last) = readings.last() else { return false };
        let mut recent = times(&readings[readings.partition_point(|it| it.utc < last.utc - GAP_MAX_S - HOUR_S)..]);
        let from = recent.last().map_or(last.utc, |time| last.utc.max(*time)) - GAP_MAX_S;
        recent.retain(|time| *time >= from);
        let stated_s = self.stated_interval_s(&[*last]);
        let interval_s = stated_s.or_else(|| Some(find_gaps(&recent, &mut None, &mut Vec::new())?.typical));
        interval_s.is_some_and(|interval_s| readings_per_hour(interval_s) > 1)
    }

    /// Applies the flags and the range to the readings of one window, and requires 75% of those that are `expected`.
    /// `earlier` are the readings of the series before the window.
    pub fn check(
        &self,
        window: Window,
        earlier: &[Reading<'_>],
        readings: &[Reading<'_>],
        expected: Option<usize>,
    ) -> Period {
        let hold_s = readings.iter().rfind(|reading| reading.has_value()).map_or(0, |reading| reading.hold_s);
        let expected = if hold_s > 0 { Some(readings_per_hour(hold_s.into())) } else { expected };
        let mut period = self.check_samples(window, readings, expected, None, |reading| self.accepts(reading));
        period.is_calm = period.status == Status::Ok && period.mean.is_none();
        match self.rules.kind {
            Kind::Counter => {
                period.mean = self.counted(earlier, readings);
                period.raw = period.mean;
                // A total includes what the missing readings would have shown.
                if period.mean.is_some() {
                    period.status = Status::Ok;
                }
            }
            // An hour that an agency has published stays as it is.
            Kind::Direction if period.is_calm && self.is_agency && i64::from(readings[0].duration_s) >= HOUR_S => {
                period.mean = readings.iter().find(|reading| self.accepts(reading)).map(|reading| reading.value);
                period.raw = period.mean;
            }
            Kind::Concentration if hold_s > 0 => period.mean = self.held_mean(window, earlier, readings),
            _ => {}
        }
        if period.status == Status::Ok && period.mean.is_none() {
            period.status = if period.is_calm { Status::Calm } else { Status::Incomplete };
        }
        period
    }

    /// Returns the increase of a counter since its last `earlier` reading. After an outage, the time of that increase is
    /// unknown, so it starts from the first of `readings`.
    fn counted(&self, earlier: &[Reading<'_>], readings: &[Reading<'_>]) -> Option<f64> {
        let earlier = since_outage(earlier, readings.first()?);
        let mut counter = Counter::default();
        let mut sum = None;
        for (index, reading) in earlier.iter().chain(readings).enumerate() {
            if reading.is_flagged {
                // The later totals include what was counted by mistake.
                counter = Counter::default();
            } else if self.accepts(reading)
                && let Some(increase) = counter.advance(reading.value)
                && index >= earlier.len()
            {
                sum = Some(sum.unwrap_or(0.0) + increase);
            }
        }
        sum
    }

    /// Returns the mean of readings that were sent on change, each weighted by the time for which it was in force, or
    /// `None` if accepted ones cover less than 75% of the window. After an outage, that starts with the first reading.
    fn held_mean(&self, window: Window, earlier: &[Reading<'_>], readings: &[Reading<'_>]) -> Option<f64> {
        let previous = since_outage(earlier, readings.first()?).iter().rfind(|reading| reading.has_value());
        let mut end = window.end;
        let mut covered_s = 0;
        let mut sum = 0.0;
        for reading in previous.into_iter().chain(readings).rev().filter(|reading| reading.has_value()) {
            let start = reading.utc.max(window.start);
            if self.accepts(reading) {
                let seconds = (end.min(reading.utc + i64::from(reading.hold_s)) - start).max(0);
                covered_s += seconds;
                sum += reading.value * seconds as f64;
            }
            end = start;
        }
        (4 * covered_s >= 3 * (window.end - end).max(1)).then(|| sum / covered_s as f64)
    }

    #[inline(always)]
    fn check_samples(
        &self,
        window: Window,
        readings: &[Reading<'_>],
        expected: Option<usize>,
        spacing: Option<Spacing>,
        accepts: impl Fn(&Reading<'_>) -> bool,
    ) -> Period {
        let full = if self.is_agency { 1 } else { expected.unwrap_or(1) };
        let required = (3 * full).div_ceil(4);
        let mut passed = 0;
        let mut rejected = 0;
        let mut flagged = 0;
        let mut sum = WeightedMean::default();
        for reading in readings.iter().filter(|reading| reading.has_value()) {
            if accepts(reading) {
                passed += reading.count as usize;
                sum.add(reading.value, reading.count);
            } else if reading.is_flagged {
                flagged += reading.count as usize;
            } else {
                rejected += reading.count as usize;
            }
        }
        let unflagged = passed + rejected;
        let accepted = readings.iter().filter(|reading| accepts(reading));
        // Duplicates and the readings of a burst count once.
        let samples = match spacing {
            _ if passed < required || required == 1 => passed,
            Some(spacing) if i64::from(spacing.gap_min_s) * full as i64 >= HOUR_S / 4 => spacing.times as usize,
            _ => count_spaced(&times(accepted.clone()), (HOUR_S / 4 / full as i64).max(1)),
        };
        let mean = if self.rules.kind == Kind::Concentration { sum.mean() } else { self.over_time(accepted.clone()) };
        let mut raw = mean;
        if rejected > 0 {
            let all = readings.iter().filter(|reading| reading.has_value() && !reading.is_flagged);
            raw = self.over_time(all);
        }

        let status = if samples >= required {
            Status::Ok
        } else if passed > 0 && unflagged + flagged < required {
            Status::Incomplete
        } else if unflagged < required && readings.iter().any(|reading| reading.is_flagged) {
            Status::Flagged
        } else if rejected > 0 {
            Status::OutOfRange
        } else {
            Status::Incomplete
        };

        let mut constant = None;
        if self.micrograms.is_some() && !accepted.clone().any(|reading| reading.varies) && !self.varies(readings) {
            let minutes = if passed > 1 { count_spaced(&times(accepted.clone()), 60) } else { passed };
            constant = accepted.clone().next().map(|first| first.value).zip(NonZeroUsize::new(minutes));
        }
        Period { window, status, readings: unflagged, flagged, expected, raw, mean, is_calm: false, constant }
    }

    fn over_time<'a>(&self, readings: impl Iterator<Item = &'a Reading<'a>> + Clone) -> Option<f64> {
        self.rules.kind.of_means(readings.filter(|reading| !reading.is_calm).map(|it| (it.value, it.count))).1
    }

    /// Returns the status of an instrument, given those of its two channels, neither of which is flagged.
    #[inline]
    pub fn check_channels(&self, a: &Period, b: &Period) -> Status {
        let status = |channel: &Period| if channel.readings == 0 { Status::ChannelMissing } else { channel.status };
        let first_failure = status(a).min(status(b));
        let (Status::Ok, Some(a), Some(b)) = (first_failure, a.mean, b.mean) else { return first_failure };
        let difference = (a - b).abs() - EPSILON;
        let is_large = difference * self.micrograms.unwrap_or(1.0) > CHANNEL_DIFFERENCE_MAX;
        if is_large && difference > CHANNEL_RATIO_MAX * a.midpoint(b).abs() {
            Status::ChannelsDisagree
        } else {
            Status::Ok
        }
    }

    /// Returns the declared interval, or else the longest duration of `readings`, unless they are instants.
    fn stated_interval_s(&self, readings: &[Reading<'_>]) -> Option<f64> {
        let seconds = self.interval_s.or_else(|| readings.iter().map(|reading| reading.duration_s).max())?;
        (seconds > 0).then_some(f64::from(seconds))
    }

    /// Returns whether the accepted ones of `readings` have different values.
    fn varies(&self, readings: &[Reading<'_>]) -> bool {
        let mut accepted = readings.iter().filter(|reading| self.accepts(reading));
        let Some(first) = accepted.next() else { return false };
        first.varies || accepted.any(|reading| reading.varies || reading.value != first.value)
    }

    fn is_stuck(&self, hour: &Period, earlier: &[Period]) -> bool {
        let (Some((value, readings)), Some(size)) = (hour.constant, self.micrograms) else { return false };
        if self.is_agency {
            return false;
        }
        let mut equal = EqualReadings { micrograms: value * size, span_hours: 1, hours: 1, readings: readings.get() };
        for other in earlier.iter().rev().filter(|other| other.mean.is_some()) {
            let age_s = hour.window.start - other.window.start;
            let Some((other_value, other_readings)) = other.constant else { return false };
            if other_value != value || age_s > LOOK_BACK_S {
                return false;
            }
            equal.span_hours = age_s / HOUR_S + 1;
            equal.hours += 1;
            equal.readings += other_readings.get();
            if equal.is_stuck() {
                return true;
            }
        }
        false
    }
}

/// Returns those of the `earlier` readings that no outage separates from `next`.
fn since_outage<'a>(earlier: &'a [Reading<'a>], next: &Reading<'_>) -> &'a [Reading<'a>] {
    let oldest = next.utc - i64::from(next.duration_s) - GAP_MAX_S;
    &earlier[earlier.partition_point(|reading| reading.utc < oldest)..]
}

/// Removes the `periods` of a second channel in which the instrument counts as having only one: those without a value
/// among `readings`, either in them or in the [`LOOK_BACK_S`] before them.
pub fn remove_absent_channel(periods: &mut Vec<Period>, readings: &[Reading<'_>]) {
    let mut times = readings.iter().filter(|reading| reading.has_value()).map(|reading| reading.utc).peekable();
    let mut last = i64::MIN;
    periods.retain(|Period { window, .. }| {
        while let Some(time) = times.next_if(|time| *time < window.end) {
            last = time;
        }
        last >= window.start - LOOK_BACK_S
    });
}

/// Marks the `directions` whose nearest reading of `speeds` is 0. Both are in time order.
pub fn mark_calm_directions(directions: &mut [Reading<'_>], speeds: &[Reading<'_>]) {
    for direction in directions {
        let first = speeds.partition_point(|speed| speed.utc < direction.utc - WIND_SKEW_MAX_S);
        let near = speeds[first..].iter().take_while(|speed| speed.utc <= direction.utc + WIND_SKEW_MAX_S);
        let nearest = near.filter(|speed| speed.has_value()).min_by_key(|speed| speed.utc.abs_diff(direction.utc));
        direction.is_calm |= nearest.is_some_and(|speed| speed.value == 0.0 && !speed.is_flagged);
    }
}

/// Returns whether a parameter is a size class of particles, such as PM2.5.
pub fn is_particles(parameter: &str) -> bool {
    parameter.starts_with("PM")
}

/// Counts the ascending `times` that are at least `spacing_s` after the last counted one.
fn count_spaced(times: &[i64], spacing_s: i64) -> usize {
    let mut next = i64::MIN;
    let mut count = 0;
    for &time in times {
        if time >= next {
            count += 1;
            next = time.saturating_add(spacing_s);
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use overlay_core::declaration::Number;

    use super::*;

    fn limits(parameter: &str) -> Limits {
        Limits::new(parameter, "UG/M3", &Checks::default(), None, false)
    }

    fn reading(utc: i64, value: f64) -> Reading<'static> {
        Reading::new(utc, value)
    }

    /// Returns readings of `value` for a range of hours.
    fn constant(hours: Range<i64>, interval_s: usize, value: f64) -> Vec<Reading<'static>> {
        (hours.start * HOUR_S..hours.end * HOUR_S).step_by(interval_s).map(|utc| reading(utc, value)).collect()
    }

    fn check(limits: &Limits, readings: &[Reading<'_>]) -> Vec<Period> {
        check_from(limits, readings, i64::MIN)
    }

    fn check_from(limits: &Limits, readings: &[Reading<'_>], from: i64) -> Vec<Period> {
        let mut windows = Vec::new();
        let mut first = 0;
        for hour in readings.chunk_by(|a, b| a.utc / HOUR_S == b.utc / HOUR_S) {
            let start = hour[0].utc / HOUR_S * HOUR_S;
            let window = Window { start, end: start + HOUR_S, utc: start, local: start, row: 0 };
            windows.push((window, first..first + hour.len()));
            first += hour.len();
        }
        limits.check_hours(readings, &limits.hours(readings, windows), from)
    }

    fn last_status(limits: &Limits, readings: &[Reading<'_>]) -> Status {
        check(limits, readings).last().unwrap().status
    }

    #[test]
    fn exactly_three_quarters_pass_despite_jitter_and_duplicates() {
        for (count, status) in [(45, Status::Ok), (44, Status::Incomplete)] {
            let times = (0..120 + count).map(|minute| 60 * minute + [2, 1, 0][minute as usize % 3]);
            let readings: Vec<_> = times.flat_map(|utc| [reading(utc, 5.0); 2]).collect();
            let hour = check(&limits("NO2"), &readings)[2];
            assert_eq!((hour.status, hour.expected), (status, Some(60)));
        }
    }

    #[test]
    fn times_in_whole_minutes_keep_their_interval() {
        for (interval_s, expected) in [(72, 50), (80, 45), (90, 40), (100, 36), (144, 25), (200, 18)] {
            let times = (0..9 * expected / 2).filter(|index| index % expected != 11).map(|index| index * interval_s);
            let readings = Vec::from_iter(times.map(|utc| reading(utc / 60 * 60, 5.0)));
            let hours = check(&limits("NO2"), &readings);
            assert_eq!((hours[3].status, hours[4].status), (Status::Ok, Status::Incomplete), "{interval_s} s");
            assert!(hours[3].expected.unwrap().abs_diff(expected as usize) <= 1, "{interval_s} s: {:?}", hours[3]);
        }
    }

    #[test]
    fn a_reading_on_change_counts_until_the_next() {
        let held = |minute: i64, value| Reading { hold_s: 3600, ..reading(60 * minute, value) };
        for (readings, status, mean) in [
            (vec![held(50, 4.0)], Status::Ok, Some(4.0)),
            (vec![held(50, 4.0), held(105, 40.0), held(106, 40.0)], Status::Ok, Some(13.0)),
            (vec![held(30, 4.0), held(105, 40.0)], Status::Ok, Some(16.0)),
            (vec![held(30, 4.0), held(106, 40.0)], Status::Incomplete, None),
            (vec![held(60, 4.0), held(90, -1.0)], Status::Incomplete, None),
            (vec![held(30, 4.0), held(390, 8.0)], Status::Incomplete, None),
            (vec![held(30, 4.0), held(391, 8.0)], Status::Ok, Some(8.0)),
        ] {
            let hour = check(&limits("PM2.5"), &readings).pop().unwrap();
            assert_eq!((hour.status, hour.mean, hour.expected), (status, mean, Some(1)), "{readings:?}");
        }
    }

    #[test]
    fn a_counter_ignores_flagged_totals_and_outages() {
        let totals = [(0, 10.0), (1, 12.0), (2, 900.0), (3, 15.0), (4, 1.0), (12, 30.0)];
        let mut readings = totals.map(|(hour, total)| Reading { duration_s: 3600, ..reading(hour * HOUR_S, total) });
        readings[2].is_flagged = true;
        let hours = check(&limits("PRECIP_TOTAL"), &readings);
        assert_eq!(Vec::from_iter(hours.iter().map(|hour| hour.raw)), [None, Some(2.0), None, None, Some(1.0), None]);
        assert_eq!(
            [hours[0].status, hours[1].status, hours[2].status],
            [Status::Incomplete, Status::Ok, Status::Flagged]
        );
        readings[5].utc -= HOUR_S;
        assert_eq!(check(&limits("PRECIP_TOTAL"), &readings)[5].mean, Some(29.0));
        let with_gap = [constant(0..3, 300, 100.0), vec![reading(5 * HOUR_S, 110.0), reading(5 * HOUR_S + 300, 120.0)]];
        let hour = check(&limits("PRECIP_TOTAL"), &with_gap.concat())[3];
        assert_eq!((hour.status, hour.mean), (Status::Ok, Some(20.0)));
    }

    #[test]
    fn calms_are_present_but_have_no_direction() {
        let speeds =
            [reading(50, 0.0), reading(100, 0.0), reading(101, 0.1), Reading { is_flagged: true, ..reading(200, 0.0) }];
        let mut directions = [39, 40, 60, 61, 100, 101, 200].map(|utc| reading(utc, 0.0));
        mark_calm_directions(&mut directions, &speeds);
        assert_eq!(directions.map(|direction| direction.is_calm), [false, true, true, false, true, false, false]);
        let mut readings = constant(0..2, 600, 0.0);
        readings[0].value = 170.0;
        readings[1..].iter_mut().for_each(|reading| reading.is_calm = true);
        let hours = Vec::from_iter(check(&limits("WD"), &readings).iter().map(|hour| (hour.status, hour.mean)));
        assert_eq!(hours, [(Status::Ok, Some(170.0)), (Status::Calm, None)]);
        let agency = Limits::new("WD", "", &Checks::default(), None, true);
        let published = [Reading { duration_s: 3600, is_calm: true, ..reading(0, 44.0) }];
        let hour = check(&agency, &published)[0];
        assert_eq!((hour.status, hour.mean, hour.is_calm), (Status::Ok, Some(44.0), true));
        assert_eq!([last_status(&limits("WD"), &published), last_status(&agency, &readings)], [Status::Calm; 2]);
    }

    #[test]
    fn a_second_channel_is_missed_for_a_day() {
        let mut readings = constant(0..30, 3600, f64::NAN);
        readings[2].value = 5.0;
        let mut hours = check(&limits("PM2.5"), &readings);
        remove_absent_channel(&mut hours, &readings);
        assert_eq!(Vec::from_iter(hours.iter().map(|hour| hour.window.start / HOUR_S)), Vec::from_iter(2..=26));
    }

    #[test]
    fn limits_follow_their_readings_to_another_unit() {
        let [micrograms, milligrams, celsius] = ["UG/M3", "MG/M3", "C"].map(|name| KnownUnit::find(name).unwrap());
        let converted = limits("PM10").converted("PM10", micrograms, milligrams).unwrap();
        assert_eq!([2.0, 2.1, 0.9999].map(|value| converted.accepts(&reading(0, value))), [true, false, false]);
        assert!(limits("PM10").converted("PM10", micrograms, celsius).is_none());
    }

    #[test]
    fn summaries_that_interleave_are_checked_like_their_readings() {
        let limits = limits("PM2.5");
        let kept = (0..300).filter(|step| step % 30 >= step / 30 && step % 41 != 0);
        let single = Vec::from_iter(kept.map(|step| reading(120 * step + step * step % 17, (step % 4) as f64)));
        for ways in [1, 2] {
            let mut parts = Vec::new();
            for hour in single.chunk_by(|a, b| a.utc / HOUR_S == b.utc / HOUR_S) {
                for first in 0..ways {
                    let part = hour[first..].iter().step_by(ways);
                    let mut seconds = Vec::new();
                    overlay_core::second_set::encode(hour[first].utc, &times(part.clone()), &mut seconds);
                    let value = part.clone().map(|it| it.value).sum::<f64>() / part.len() as f64;
                    parts.push((Reading { value, count: part.len() as u32, varies: true, ..hour[first] }, seconds));
                }
            }
            let summaries = Vec::from_iter(parts.iter().map(|(part, seconds)| Reading { seconds, ..*part }));
            assert_eq!(last_status(&limits, &summaries), Status::Incomplete);
            for (a, b) in check(&limits, &summaries).iter().zip(check(&limits, &single)) {
                assert_eq!((a.status, a.readings, a.expected), (b.status, b.readings, b.expected));
                assert!((a.mean.unwrap() - b.mean.unwrap()).abs() < EPSILON);
            }
        }
    }

    #[test]
    fn decisive_ranges_separate_accepted_values_from_rejected_ones() {
        let limits = limits("PM2.5");
        let ranges = limits.decisive_ranges();
        let ends = ranges.iter().flat_map(|range| [*range.start(), *range.end()]).chain([0.0, 999.9, 1999.9, 2000.0]);
        let mut by_class = std::collections::BTreeMap::new();
        for value in ends.flat_map(|end| [end.next_down(), end, end.next_up()]) {
            let class = Vec::from_iter(ranges.iter().map(|range| range.contains(&value)));
            let is_accepted = limits.accepts(&reading(0, value));
            assert_eq!(*by_class.entry(class).or_insert(is_accepted), is_accepted, "{value}");
        }
    }

    #[test]
    fn a_burst_counts_as_one_reading() {
        for (bursts, status) in [(17, Status::Ok), (16, Status::Incomplete)] {
            let times = (0..bursts).flat_map(|burst| [0, 1, 2].map(|second| 600 * burst + second));
            let readings: Vec<_> = times.map(|utc| reading(utc, 5.0)).collect();
            let hour = check(&limits("NO2"), &readings)[2];
            assert_eq!((hour.status, hour.expected), (status, Some(6)));
        }
        assert_eq!(check(&limits("NO2"), &constant(0..1, 1, 5.0))[0].expected, Some(3600));
    }

    #[test]
    fn a_new_interval_applies_after_three_even_hours() {
        let readings = [constant(0..20, 120, 5.0), constant(20..25, 600, 5.0)].concat();
        let expected: Vec<_> = check(&limits("NO2"), &readings)[19..].iter().map(|hour| hour.expected).collect();
        assert_eq!(expected, [30, 30, 30, 30, 6, 6].map(Some));
    }

    #[test]
    fn a_lone_reading_passes_unless_the_interval_is_known() {
        let readings = [reading(0, 5.0), reading(GAP_MAX_S + 1, 50.0)];
        assert!(
            check(&limits("PM2.5"), &readings).iter().all(|hour| (hour.status, hour.expected) == (Status::Ok, None))
        );
        let declared = Limits::new("PM2.5", "UG/M3", &Checks::default(), Some(120), false);
        assert_eq!(last_status(&declared, &readings), Status::Incomplete);
        assert_eq!(last_status(&limits("PM2.5"), &[Reading { duration_s: 600, ..readings[0] }]), Status::Incomplete);
    }

    #[test]
    fn ranges_belong_to_the_kind_of_sensor() {
        let checks = Checks {
            range: Some([Number(-5.0), Number(5000.0)]),
            error_values: vec![Number(85.0)],
            ..Checks::default()
        };
        let declared = Limits::new("PM2.5", "UG/M3", &checks, None, false);
        let cases: [(Limits, &[f64], &[f64]); 5] = [
            (limits("PM2.5"), &[0.0, 999.8, 2000.0], &[-1.0, 999.9, f64::from(999.9_f32), 1999.9, 2000.1]),
            (limits("NO2"), &[-53.0, 999.9, 5000.0], &[f64::NAN]),
            (limits("RHUM"), &[0.0, 100.0], &[-1.0, 255.0]),
            (declared, &[-5.0, 5000.0], &[85.0, 999.9, 5001.0]),
            (Limits::new("PM2.5", "UG/M3", &checks, None, true), &[-9.0, 85.0, 999.9, 6000.0], &[]),
        ];
        for (limits, accepted, rejected) in cases {
            assert!(accepted.iter().all(|value| limits.accepts(&reading(0, *value))), "{limits:?}");
            assert!(!rejected.iter().any(|value| limits.accepts(&reading(0, *value))), "{limits:?}");
        }
    }

    #[test]
    fn the_step_that_removed_too_many_readings_names_the_status() {
        let status = |flagged: usize, invalid: usize, missing: usize| {
            let mut readings = constant(0..2, 300, 5.0);
            readings[12..][..flagged].iter_mut().for_each(|reading| reading.is_flagged = true);
            readings[12 + flagged..][..invalid].iter_mut().for_each(|reading| reading.value = -1.0);
            last_status(&limits("PM2.5"), &readings[..24 - missing])
        };
        assert_eq!(status(1, 1, 1), Status::Ok);
        assert_eq!(status(4, 1, 0), Status::Flagged);
        assert_eq!(status(1, 3, 0), Status::OutOfRange);
        assert_eq!(status(1, 1, 4), Status::Incomplete);
    }

    #[test]
    fn only_particles_that_cannot_be_real_are_stuck() {
        for (parameter, interval_s, value, first_stuck) in [
            ("PM2.5", 120, 100.0, Some(23)),
            ("PM2.5", 120, 101.0, Some(2)),
            ("PM10", 900, 101.0, Some(2)),
            ("PM2.5", 3600, 350.0, Some(23)),
            ("PM2.5", 120, 1.0, None),
            ("CO", 120, 200.0, None),
        ] {
            let hours = check(&limits(parameter), &constant(0..30, interval_s, value));
            assert_eq!(hours.iter().position(|hour| hour.status == Status::Stuck), first_stuck, "{interval_s} {value}");
        }
        let mut readings = constant(0..30, 120, 7.0);
        readings[6 * 30].value = 8.0;
        assert_eq!(last_status(&limits("PM2.5"), &readings), Status::Ok);
        let agency = Limits::new("PM2.5", "UG/M3", &Checks::default(), Some(60), true);
        assert_eq!(last_status(&agency, &constant(0..30, 600, 350.0)), Status::Ok);
    }

    #[test]
    fn hours_that_are_not_shown_still_count() {
        let mut readings = constant(0..30, 120, 7.0);
        readings[5 * 30].value = 8.0;
        let hours = check_from(&limits("PM2.5"), &readings, 28 * HOUR_S);
        assert_eq!(Vec::from_iter(hours.iter().map(|hour| hour.status)), [Status::Ok, Status::Stuck]);
    }

    #[test]
    fn channels_are_compared_as_in_asnat() {
        let limits = limits("PM2.5");
        for (a, b, status) in [
            (0.0, 5.0, Status::Ok),
            (27.0, 13.0, Status::Ok),
            (100.0, 207.0, Status::Ok),
            (0.0, 5.1, Status::ChannelsDisagree),
            (27.0, 12.9, Status::ChannelsDisagree),
            (100.0, 208.0, Status::ChannelsDisagree),
            (-1.0, 1.0, Status::OutOfRange),
            (f64::NAN, 20.0, Status::ChannelMissing),
        ] {
            let periods = [a, b].map(|value| check(&limits, &[reading(0, value)])[0]);
            assert_eq!(limits.check_channels(&periods[0], &periods[1]), status, "{a} {b}");
        }
    }

    #[test]
    fn a_series_is_frequent_if_its_last_six_hours_were() {
        for (minutes, expected) in
            [(&[0, 30, 60][..], true), (&[0, 60, 120], false), (&[0, 1, 2, 360], true), (&[0, 1, 2, 361], false)]
        {
            let readings = Vec::from_iter(minutes.iter().map(|minute| reading(60 * minute, 5.0)));
            assert_eq!(limits("NO2").is_frequent(&readings), expected, "{minutes:?}");
        }
    }

    #[test]
    fn an_interval_is_remembered_for_18_hours() {
        for (hour, expected) in [(20, Some(6)), (21, None)] {
            let mut readings = constant(2..3, 600, 5.0);
            readings.push(reading(hour * HOUR_S, 5.0));
            assert_eq!(check(&limits("NO2"), &readings)[1].expected, expected);
        }
    }

    #[test]
    fn an_hour_names_the_cause_of_its_lack_of_readings() {
        // Three of four readings are required. Those of 99 are flagged.
        let limits = Limits::new("PM2.5", "UG/M3", &Checks::default(), Some(900), false);
        for (values, status, raw, mean) in [
            (&[-2.0][..], "out of range", -2.0, None),
            (&[4.0, -2.0], "incomplete", 1.0, Some(4.0)),
            (&[4.0, 7.0, 99.0], "flagged", 5.5, Some(5.5)),
            (&[4.0, 7.0, -2.0, 99.0], "out of range", 3.0, Some(5.5)),
        ] {
            let mut readings = Vec::new();
            for (quarter, &value) in (0..).zip(values) {
                readings.push(Reading { is_flagged: value == 99.0, ..reading(900 * quarter, value) });
            }
            let hour = check(&limits, &readings)[0];
            assert_eq!((hour.status.name(), hour.raw, hour.mean), (status, Some(raw), mean), "{values:?}");
        }
    }

    #[test]
    fn another_value_or_a_gap_of_over_a_day_ends_a_run_of_equal_readings() {
        for (hour, value, status) in [(24, 500.0, Status::Stuck), (25, 500.0, Status::Ok), (2, 501.0, Status::Ok)] {
            let mut readings = [constant(0..1, 600, 500.0), constant(hour - 1..hour + 1, 600, value)].concat();
            assert_eq!(last_status(&limits("PM2.5"), &readings), status, "{hour}");
            readings[1].value = 499.0;
            assert_eq!(last_status(&limits("PM2.5"), &readings), Status::Ok, "{hour}");
        }
    }

    #[test]
    fn thresholds_apply_in_micrograms() {
        let limits = Limits::new("PM2.5", "MG/M3", &Checks::default(), None, false);
        assert_eq!(last_status(&limits, &constant(0..3, 600, 0.5)), Status::Stuck);
        let [a, b] = [0.001, 0.007].map(|value| check(&limits, &constant(0..1, 600, value))[0]);
        assert_eq!(limits.check_channels(&a, &b), Status::ChannelsDisagree);
    }
}

//! The quality checks of one series, and of two channels. They are specified in `docs/analyse/checks.md`.
//!
//! Invariant: the result for an hour depends only on its readings and on those of the [`LOOK_BACK_S`] before it.
//!
//! A new check also belongs in the oracle `tests/air_quality/checks.py`, and in [`Limits::decisive_ranges`] if it tests
//! single values.

mod defaults;

use std::num::NonZeroUsize;
use std::ops::{Range, RangeInclusive};

use overlay_core::declaration::Checks;

use self::defaults::Defaults;
pub use self::defaults::SATURATED;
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

/// A dead or blocked channel reads up to this many µg/m³. It resembles clean air while the other sees smoke.
pub(crate) const DEAD_CHANNEL_MAX: f32 = 1.0;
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
    /// The [neighbours](crate::neighbours) have contradicted the value for hours.
    Unconfirmed,
    NoHumidity,
    /// There was no wind, so it had no direction.
    Calm,
    /// The value is that of one channel, because the other has failed, or the neighbours confirm only this one.
    OneChannel,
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
            Status::Unconfirmed => "unconfirmed",
            Status::NoHumidity => "no humidity",
            Status::Calm => "calm",
            Status::OneChannel => "one channel",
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
    /// For a pollutant, the value if all that are in range are equal, and how many of them are a minute apart.
    constant: Option<(f64, NonZeroUsize)>,
}

/// The checks that apply to one series.
#[derive(Debug, Clone)]
pub struct Limits {
    pub rules: Rules,
    /// Whether the instrument is an agency's monitor.
    pub is_agency: bool,
    /// The size of the unit in µg/m³, if the series is of particles by mass.
    pub micrograms: Option<f64>,
    range: RangeInclusive<f64>,
    /// For a pollutant, the value up to which it is never stuck.
    stuck_floor: Option<f64>,
    /// Compared in single precision, so that they match in a column of either precision.
    error_values: Vec<f64>,
    interval_s: Option<u32>,
}

impl Limits {
    /// Combines the declared `checks` and interval with the defaults for a parameter and unit.
    pub fn new(parameter: &str, unit: &str, checks: &Checks, interval_s: Option<u32>, is_agency: bool) -> Limits {
        let micrograms = particle_micrograms(parameter, unit);
        let Defaults { mut range, stuck_floor, mut error_values } =
            Defaults::of(parameter, unit, micrograms, is_agency);
        if let Some([low, high]) = checks.range {
            range = low.0..=high.0;
        }
        if parameter == HUMIDITY {
            range = range.start().max(*HUMIDITY_RANGE.start())..=range.end().min(*HUMIDITY_RANGE.end());
        }
        error_values.extend(checks.error_values.iter().map(|value| value.0));
        error_values.retain(|error| range.contains(error));
        Limits {
            rules: Rules::new(parameter, unit),
            is_agency,
            micrograms,
            range,
            stuck_floor,
            error_values,
            interval_s,
        }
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
        let is_possible =
            self.range.contains(&reading.value) && self.error_values.iter().all(|error| *error as f32 != single);
        // Validated files have codes for a variable wind, which averaging would turn into directions.
        let is_exempt = || reading.is_validated && reading.has_value() && self.rules.kind != Kind::Direction;
        !reading.is_flagged && (is_possible || is_exempt())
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
            // A rolling hour is several summaries, whose times need not be decoded again either.
            if let several @ [_, _, ..] = &readings[start..end]
                && self.rules.kind == Kind::Concentration
                && (several[0].varies || several[1].varies)
                && several.iter().all(|reading| reading.hold_s == 0 && self.accepts(reading))
            {
                periods.push(self.check_samples(window, several, expected, spacing, |_| true));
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
        let is_validated = readings.iter().any(|reading| reading.is_validated);
        let full = if is_validated { 1 } else { expected.unwrap_or(1) };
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
        let can_be_stuck = self.stuck_floor.is_some() && !is_validated;
        if can_be_stuck && !accepted.clone().any(|reading| reading.varies) && !self.varies(readings) {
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

    /// Returns whether `channel` counts alone, because it has passed its own checks and the `other` has failed them.
    #[inline]
    pub fn outlives(&self, channel: &Period, other: &Period) -> bool {
        if channel.status != Status::Ok || !matches!(other.status, Status::OutOfRange | Status::Stuck) {
            return false;
        }
        // The other may only be saturated by smoke that a dead channel misses.
        self.micrograms.zip(channel.mean).is_none_or(|(size, mean)| size * mean > f64::from(DEAD_CHANNEL_MAX))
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
        let (Some((value, readings)), Some(floor)) = (hour.constant, self.stuck_floor) else { return false };
        let mut equal = EqualReadings {
            level: value / floor,
            is_agency: self.is_agency,
            span_hours: 1,
            hours: 1,
            readings: readings.get(),
        };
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

/// Removes the `periods` of a channel in which the instrument counts as having only the other: those without a value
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

/// Returns the size of `unit` in µg/m³, if `parameter` is particulate matter and the unit is by mass.
pub(crate) fn particle_micrograms(parameter: &str, unit: &str) -> Option<f64> {
    if is_particles(parameter) { unit.parse::<Unit>().ok()?.scale(1.0, Unit::MICROGRAMS) } else { None }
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
mod tests;

//! The quality checks of one series, and of two channels. They are specified in `docs/analyse/checks.md`.
//!
//! Invariant: the result for an hour depends only on its readings and on those of the [`LOOK_BACK_S`] before it.

use std::ops::{Range, RangeInclusive};

use overlay_core::declaration::Checks;

use crate::HOUR_S;
use crate::daily::Rules;
use crate::units::Unit;

/// The time before an hour whose readings its checks use.
pub const LOOK_BACK_S: i64 = 24 * HOUR_S;

/// The parameter of relative humidity, and its possible values in percent.
pub const HUMIDITY: &str = "RHUM";
pub const HUMIDITY_RANGE: RangeInclusive<f64> = 0.0..=100.0;

/// The highest valid concentration of a particle sensor in µg/m³, as in the R package AirSensor.
const PARTICLES_MAX: f64 = 2000.0;
/// The values that a failed SDS011 sends for PM2.5 and PM10.
const PARTICLE_ERROR_VALUES: [f32; 2] = [999.9, 1999.9];

/// The longest gap between readings that can be a sampling interval. A longer one is an outage.
const GAP_MAX_S: i64 = 6 * HOUR_S;
/// Shorter gaps belong to a burst of readings, unless they add up to [`BURSTS_MAX_S`] in an hour.
const BURST_GAP_S: i64 = 10;
const BURSTS_MAX_S: i64 = HOUR_S / 4;
/// The number of hours with even gaps after which a new interval applies.
const STEADY_HOURS: usize = 3;

/// The concentration in µg/m³ up to which a value is never stuck. Sensors send whole numbers, so clean air can be a
/// constant 0 or 1 for days.
const STUCK_FLOOR: f64 = 1.0;
/// The number of hours for which a value must be equal to be stuck. Half of them need a reading.
const STUCK_HOURS: i64 = 24;
/// Above this concentration in µg/m³, [`HIGH_STUCK_HOURS`] suffice if they average [`HIGH_STUCK_READINGS`] that are a
/// minute apart. Hourly whole numbers can repeat in real smoke.
const HIGH_STUCK_FLOOR: f64 = 100.0;
const HIGH_STUCK_HOURS: i64 = 3;
const HIGH_STUCK_READINGS: usize = 4;

/// Two channels disagree if they differ by more than both of these: µg/m³, and a fraction of their mean (Barkjohn et
/// al., 2022, as in EPA's tool ASNAT).
const CHANNEL_DIFFERENCE_MAX: f64 = 5.0;
const CHANNEL_RATIO_MAX: f64 = 0.7;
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
            Status::Extrapolated => "extrapolated",
            Status::Ok => "ok",
        }
    }
}

/// A reading of a series.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    /// The start in Unix seconds.
    pub utc: i64,
    /// Finite, or NaN if the value is missing.
    pub value: f64,
    /// The row of the input.
    pub row: u32,
    /// 0 for an instant.
    pub duration_s: u32,
    pub is_flagged: bool,
}

impl Reading {
    pub fn has_value(&self) -> bool {
        !self.value.is_nan()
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
    /// For particles, the value if all that are in range are equal, and how many of them are a minute apart.
    constant: Option<(f64, usize)>,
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
    /// In single precision, so that they match in a column of either precision.
    error_values: Vec<f32>,
    interval_s: Option<u32>,
}

/// The gaps between some readings, in seconds.
#[derive(Debug, Clone, Copy)]
struct Gaps {
    typical: f64,
    min: i64,
    max: i64,
}

/// Counts the ascending times that are at least `spacing_s` after the last counted one.
struct SpacedCount {
    spacing_s: i64,
    next: i64,
    count: usize,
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
        let mut error_values: Vec<f32> = checks.error_values.iter().map(|value| value.0 as f32).collect();
        if micrograms == Some(1.0) {
            error_values.extend(PARTICLE_ERROR_VALUES);
        }
        if is_agency {
            range = f64::MIN..=f64::MAX;
            error_values.clear();
        }
        Limits { rules: Rules::new(parameter, unit), is_agency, micrograms, range, error_values, interval_s }
    }

    /// Returns whether a reading has a value that is neither flagged nor out of range.
    #[inline]
    pub fn accepts(&self, reading: &Reading) -> bool {
        let single = reading.value as f32;
        !reading.is_flagged && self.range.contains(&reading.value) && !self.error_values.contains(&single)
    }

    /// Checks the hours of a series that end after the Unix time `from`. `readings` are in time order, and each window
    /// comes with its part of them.
    pub fn check_hours(&self, readings: &[Reading], windows: &[(Window, Range<usize>)], from: i64) -> Vec<Period> {
        let first_shown = windows.partition_point(|(window, _)| window.end <= from);
        // Earlier hours matter to the stuck test only since the values last varied.
        let varying = windows[..first_shown].iter().rposition(|(_, part)| self.varies(&readings[part.clone()]));
        let first_checked = varying.map_or(0, |index| index + 1);

        let mut hours = Vec::<Period>::with_capacity(windows.len() - first_checked);
        let mut history = Vec::<(i64, Gaps)>::with_capacity(windows.len());
        let mut previous = None;
        let mut scratch = Vec::new();
        for (index, (window, part)) in windows.iter().enumerate() {
            let readings = &readings[part.clone()];
            let stated_s = self.stated_interval_s(readings);
            if stated_s.is_none() {
                history.extend(find_gaps(readings, &mut previous, &mut scratch).map(|gaps| (window.start, gaps)));
            }
            if index < first_checked {
                continue;
            }
            let oldest = window.start - (LOOK_BACK_S - GAP_MAX_S);
            let recent = &history[history.partition_point(|(start, _)| *start < oldest)..];
            let interval_s = stated_s.or_else(|| estimate_interval_s(recent));
            let mut hour = self.check(*window, readings, interval_s.map(readings_per_hour));
            if hour.status == Status::Ok && self.is_stuck(&hour, &hours) {
                hour.status = Status::Stuck;
            }
            hours.push(hour);
        }
        hours.drain(..first_shown - first_checked);
        hours
    }

    /// Returns whether the series that ends with `readings` is sampled more often than hourly.
    pub fn is_frequent(&self, readings: &[Reading]) -> bool {
        let Some(last) = readings.last() else { return false };
        let recent = &readings[readings.partition_point(|reading| reading.utc < last.utc - GAP_MAX_S)..];
        let stated_s = self.stated_interval_s(&[*last]);
        let interval_s = stated_s.or_else(|| Some(find_gaps(recent, &mut None, &mut Vec::new())?.typical));
        interval_s.is_some_and(|interval_s| readings_per_hour(interval_s) > 1)
    }

    /// Applies the flags and the range to the readings of one window, and requires 75% of those that are `expected`.
    pub fn check(&self, window: Window, readings: &[Reading], expected: Option<usize>) -> Period {
        let full = if self.is_agency { 1 } else { expected.unwrap_or(1) };
        let required = (3 * full).div_ceil(4);
        // Duplicates and the readings of a burst count once.
        let mut samples = SpacedCount::new((HOUR_S / 4 / full as i64).max(1));
        let mut passed = 0_usize;
        let mut rejected = 0_usize;
        let mut flagged = 0;
        let mut sum = 0.0;
        for reading in readings {
            if self.accepts(reading) {
                passed += 1;
                sum += reading.value;
                samples.add(reading.utc);
            } else if reading.has_value() {
                flagged += usize::from(reading.is_flagged);
                rejected += usize::from(!reading.is_flagged);
            }
        }
        let unflagged = passed + rejected;
        let accepted = readings.iter().filter(|reading| self.accepts(reading));
        let mean = if self.rules.is_direction {
            self.rules.average(accepted.clone().map(|reading| reading.value)).1
        } else {
            (passed > 0).then(|| sum / passed as f64)
        };
        let mut raw = mean;
        if rejected > 0 {
            let all = readings.iter().filter(|reading| reading.has_value() && !reading.is_flagged);
            raw = self.rules.average(all.map(|reading| reading.value)).1;
        }

        let status = if samples.count >= required {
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
        if self.micrograms.is_some() && !self.varies(readings) {
            let mut minutes = SpacedCount::new(60);
            accepted.clone().for_each(|reading| minutes.add(reading.utc));
            constant = accepted.clone().next().map(|first| (first.value, minutes.count));
        }
        Period { window, status, readings: unflagged, flagged, expected, raw, mean, constant }
    }

    /// Returns the status of an instrument, given those of its two channels, neither of which is flagged.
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
    fn stated_interval_s(&self, readings: &[Reading]) -> Option<f64> {
        let seconds = self.interval_s.or_else(|| readings.iter().map(|reading| reading.duration_s).max())?;
        (seconds > 0).then_some(f64::from(seconds))
    }

    /// Returns whether the accepted ones of `readings` have different values.
    fn varies(&self, readings: &[Reading]) -> bool {
        let mut accepted = readings.iter().filter(|reading| self.accepts(reading));
        let Some(first) = accepted.next() else { return false };
        accepted.any(|reading| reading.value != first.value)
    }

    fn is_stuck(&self, hour: &Period, earlier: &[Period]) -> bool {
        let (Some((value, mut readings)), Some(size)) = (hour.constant, self.micrograms) else { return false };
        if self.is_agency || value * size <= STUCK_FLOOR {
            return false;
        }
        let mut equal_hours = 1;
        for other in earlier.iter().rev().filter(|other| other.mean.is_some()) {
            let age_s = hour.window.start - other.window.start;
            let Some((other_value, other_readings)) = other.constant else { return false };
            if other_value != value || age_s > LOOK_BACK_S {
                return false;
            }
            equal_hours += 1;
            readings += other_readings;
            let span_hours = age_s / HOUR_S + 1;
            let is_long = span_hours >= STUCK_HOURS && 2 * equal_hours >= STUCK_HOURS;
            let is_high = value * size > HIGH_STUCK_FLOOR && equal_hours >= HIGH_STUCK_HOURS;
            if is_long || (is_high && readings >= HIGH_STUCK_READINGS * equal_hours as usize) {
                return true;
            }
        }
        false
    }
}

/// Returns whether a parameter is a size class of particles, such as PM2.5.
pub fn is_particles(parameter: &str) -> bool {
    parameter.starts_with("PM")
}

impl SpacedCount {
    fn new(spacing_s: i64) -> SpacedCount {
        SpacedCount { spacing_s, next: i64::MIN, count: 0 }
    }

    #[inline]
    fn add(&mut self, utc: i64) {
        if utc >= self.next {
            self.count += 1;
            self.next = utc.saturating_add(self.spacing_s);
        }
    }
}

/// Returns the readings that every full hour has, and at least 1. A slightly slow clock does not lose one.
fn readings_per_hour(interval_s: f64) -> usize {
    ((HOUR_S as f64 / interval_s + 0.25) as usize).max(1)
}

/// Returns whether gaps differ by no more than a jittering clock explains.
fn is_even(min_s: i64, max_s: i64) -> bool {
    4 * max_s <= 5 * min_s
}

/// Summarizes the gaps before those of `readings` that have a value. `previous` is the time of the one before them, and
/// is advanced. `gaps` is working memory.
fn find_gaps(readings: &[Reading], previous: &mut Option<i64>, gaps: &mut Vec<i64>) -> Option<Gaps> {
    gaps.clear();
    gaps.reserve(readings.len());
    let mut bursts_s = 0;
    for reading in readings.iter().filter(|reading| reading.has_value()) {
        let gap = previous.replace(reading.utc).map_or(0, |before| reading.utc - before);
        if (1..=GAP_MAX_S).contains(&gap) {
            gaps.push(gap);
            bursts_s += if gap < BURST_GAP_S { gap } else { 0 };
        }
    }
    if (1..BURSTS_MAX_S).contains(&bursts_s) {
        gaps.retain(|gap| *gap >= BURST_GAP_S);
    }
    let min = *gaps.iter().min()?;
    let max = *gaps.iter().max()?;
    // The median of jittering gaps is a little off, and the mean of those near it is not. Even gaps are all near it.
    if !is_even(min, max) {
        let middle = gaps.len() / 2;
        let median = *gaps.select_nth_unstable(middle).1;
        gaps.retain(|gap| 2 * (*gap - median).abs() < median);
    }
    Some(Gaps { typical: gaps.iter().sum::<i64>() as f64 / gaps.len() as f64, min, max })
}

/// Returns the median of the typical gaps of some hours, or that of the last one if the latest hours are even.
fn estimate_interval_s(hours: &[(i64, Gaps)]) -> Option<f64> {
    let (_, last) = hours.last()?;
    if let Some(latest) = hours.last_chunk::<STEADY_HOURS>() {
        let min = latest.iter().map(|(_, gaps)| gaps.min).min()?;
        let max = latest.iter().map(|(_, gaps)| gaps.max).max()?;
        if is_even(min, max) {
            return Some(last.typical);
        }
    }
    let mut typical: Vec<f64> = hours.iter().map(|(_, gaps)| gaps.typical).collect();
    Some(*typical.select_nth_unstable_by((hours.len() - 1) / 2, f64::total_cmp).1)
}

#[cfg(test)]
mod tests {
    use overlay_core::declaration::Number;

    use super::*;

    fn limits(parameter: &str) -> Limits {
        Limits::new(parameter, "UG/M3", &Checks::default(), None, false)
    }

    fn reading(utc: i64, value: f64) -> Reading {
        Reading { utc, value, row: 0, duration_s: 0, is_flagged: false }
    }

    /// Returns readings of `value` for a range of hours.
    fn constant(hours: Range<i64>, interval_s: usize, value: f64) -> Vec<Reading> {
        (hours.start * HOUR_S..hours.end * HOUR_S).step_by(interval_s).map(|utc| reading(utc, value)).collect()
    }

    fn check(limits: &Limits, readings: &[Reading]) -> Vec<Period> {
        check_from(limits, readings, i64::MIN)
    }

    fn check_from(limits: &Limits, readings: &[Reading], from: i64) -> Vec<Period> {
        let mut windows = Vec::new();
        let mut first = 0;
        for hour in readings.chunk_by(|a, b| a.utc / HOUR_S == b.utc / HOUR_S) {
            let start = hour[0].utc / HOUR_S * HOUR_S;
            let window = Window { start, end: start + HOUR_S, utc: start, local: start, row: 0 };
            windows.push((window, first..first + hour.len()));
            first += hour.len();
        }
        limits.check_hours(readings, &windows, from)
    }

    fn last_status(limits: &Limits, readings: &[Reading]) -> Status {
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
}

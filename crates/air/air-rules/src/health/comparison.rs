//! Finds the problems that show when a sensor is compared with its neighbours.

use serde::Deserialize;

use super::problem::{CLEAN_AIR, Fault, Problem, figure, mean, rounded};
use super::votes::{Vote, onset};
use crate::checks::HUMIDITY;
use crate::stuck::is_flat;
use crate::{DAY_S, HOUR_S};

/// The only pollutant that is compared. Gases and coarse dust vary from street to street.
pub(super) const COMPARED: &str = "PM2.5";

/// The blocks that a day needs for a comparison: half of them.
const BLOCKS_MIN: i64 = 4;
/// Sensors of one type differ by up to about 30 % (EPA's target for their CV), and sites by about as much again.
const UNLIKE_FACTOR: f64 = 1.8;
/// A sensor is like its neighbours within this factor of their quartiles, or of their calibrated median.
const ALIKE_FACTOR: f64 = 1.3;
/// Air above this many µg/m³, EPA's daily standard, may be smoke. It is judged only if the neighbours are alike.
const SMOKE: f64 = 35.0;
/// The votes that show an unlike sensor. A plume seldom covers one sensor and spares its neighbours for so long.
const UNLIKE_DAYS: i64 = 3;
/// The daily ranges of the neighbours, in °C and in percentage points, below which outdoors is as steady as a room.
const TEMPERATURE_RANGE: f64 = 3.0;
const HUMIDITY_RANGE: f64 = 12.0;
/// The swing is a sensor's daily range over that of its neighbours. Shade does not reduce it this far.
const INDOOR_SWING: f64 = 0.3;
/// Deep shade or a shore can cause this swing, so the particles must be unlike the neighbours' too.
const SHELTERED_SWING: f64 = 0.55;
/// A day with a higher mean humidity in percent is steady because of fog or rain.
const INDOOR_HUMIDITY: f64 = 85.0;
/// Particles follow those of the neighbours from this correlation, at which they share half of their variance.
const FOLLOWING: f64 = 0.7;
/// The votes that show a room. One day can be a local cloud or a visit to the workshop.
const INDOOR_DAYS: i64 = 2;
/// The votes that show a stuck hygrometer. A wet one can take a day or two to dry.
const HYGROMETER_DAYS: i64 = 3;

/// A summary of eight blocks of three hours, for a sensor and for the median of its neighbours (`their_`).
///
/// A range is the highest block minus the lowest. The figures of a quantity mean nothing if it has no comparable blocks.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub struct ComparedDay {
    /// The age in days. Day 0 has the newest 24 hours that have ended.
    pub age: i64,
    /// The greatest number of neighbours that had PM2.5 in a block.
    pub neighbours: i64,
    /// The blocks in which PM2.5 can be compared, and their medians in µg/m³, before any calibration.
    pub pm_blocks: i64,
    pub pm: f64,
    pub their_pm: f64,
    /// The quartiles of the neighbours.
    pub their_low: f64,
    pub their_high: f64,
    pub calibrated: Option<f64>,
    pub their_calibrated: Option<f64>,
    pub pm_range: f64,
    pub their_pm_range: f64,
    pub correlation: Option<f64>,
    /// The blocks in which the temperature can be compared, and its ranges in °C.
    pub temperature_blocks: i64,
    pub temperature_range: f64,
    pub their_temperature_range: f64,
    /// The blocks in which the relative humidity can be compared, and its ranges and its mean in percent.
    pub humidity_blocks: i64,
    pub humidity_range: f64,
    pub their_humidity_range: f64,
    pub humidity: Option<f64>,
}

/// A day's PM2.5 in relation to that of the neighbours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Level {
    Unknown,
    Alike,
    Flat,
    Low,
    High,
}

/// Returns the problem at the Unix time `at_s`, given the days from the newest. A room explains unlike particles.
pub(super) fn problem(days: &[ComparedDay], at_s: i64) -> Option<Problem> {
    steady_weather(days, at_s).or_else(|| unlike_particles(days, at_s))
}

/// Returns the problem of a humidity that has been missing for a day, or is constant while that of the neighbours varies.
pub(super) fn failed_hygrometer(days: &[ComparedDay], at_s: i64) -> Option<Problem> {
    let parameter = Some(HUMIDITY.to_owned());
    let last_measured = days.iter().find(|day| day.humidity.is_some())?;
    if last_measured.age > days[0].age {
        let reason = "The sensor reports, but has sent no valid humidity for at least a day.".to_owned();
        return Some(Problem { parameter, ..doubt(Fault::Silent, reason, last_measured.start_s(at_s) + DAY_S) });
    }
    let first = days[onset(days.iter().map(|day| (day.age, day.hygrometer_vote())), HYGROMETER_DAYS)?];
    let reason = format!("The humidity stays at {} %, while it varies at the neighbours.", figure(first.humidity));
    Some(Problem { parameter, ..doubt(Fault::Stuck, reason, first.start_s(at_s)) })
}

fn steady_weather(days: &[ComparedDay], at_s: i64) -> Option<Problem> {
    let first = onset(days.iter().map(|day| (day.age, day.indoor_vote())), INDOOR_DAYS)?;
    let (by_temperature, by_humidity): (Vec<ComparedDay>, Vec<ComparedDay>) =
        days.iter().filter(|day| day.indoor_vote() == Vote::For).partition(|day| day.temperature_swing().is_some());
    let reason = if by_temperature.is_empty() {
        let own = figure(mean(by_humidity.iter().map(|day| day.humidity_range)));
        let theirs = figure(mean(by_humidity.iter().map(|day| day.their_humidity_range)));
        format!("The humidity varies by {own} points a day, and by {theirs} at the neighbours.")
    } else {
        let own = figure(mean(by_temperature.iter().map(|day| day.temperature_range)));
        let theirs = figure(mean(by_temperature.iter().map(|day| day.their_temperature_range)));
        format!("The temperature varies by {own} °C a day, and by {theirs} °C at the neighbours.")
    };
    Some(doubt(Fault::ProbablyIndoors, reason, days[first].start_s(at_s)))
}

fn unlike_particles(days: &[ComparedDay], at_s: i64) -> Option<Problem> {
    let first = onset(days.iter().map(|day| (day.age, day.unlike_vote())), UNLIKE_DAYS)?;
    let since_s = days[first].start_s(at_s);
    let unlike: Vec<&ComparedDay> = days.iter().filter(|day| day.unlike_vote() == Vote::For).collect();
    let newest = unlike.first()?;
    let own = figure(newest.pm);
    let theirs = figure(newest.their_pm);
    if newest.level() == Level::Flat {
        let reason = format!("{COMPARED} stays at {own} µg/m³, while the neighbours read {theirs}.");
        return Some(doubt(Fault::Stuck, reason, since_s));
    }
    let has_outdoor_weather = unlike.iter().map(|day| day.indoor_vote() as i64).sum::<i64>() < 0;
    if newest.level() == Level::Low
        && !has_outdoor_weather
        && let Some(correlation) = mean(unlike.iter().filter_map(|day| day.following()))
        && correlation < FOLLOWING
    {
        let reason = format!(
            "{COMPARED} is {own} µg/m³ where the neighbours read {theirs}, and does not follow their changes (correlation {}).",
            rounded(correlation, 2)
        );
        return Some(doubt(Fault::ProbablyIndoors, reason, since_s));
    }
    let reason = format!(
        "{COMPARED} has differed from {} neighbours for {} days: over a day, it read {own} µg/m³ and they read {theirs}.",
        days.iter().map(|day| day.neighbours).max()?,
        (at_s - since_s) / DAY_S
    );
    Some(doubt(Fault::UnlikeNeighbours, reason, since_s))
}

/// Returns a problem that removes no values, because the air may really be different.
fn doubt(fault: Fault, reason: String, since_s: i64) -> Problem {
    let parameter = if fault == Fault::ProbablyIndoors { None } else { Some(COMPARED.to_owned()) };
    Problem { parameter, fault, reason, since_s, removes_values: false }
}

impl ComparedDay {
    fn unlike_vote(&self) -> Vote {
        match self.level() {
            Level::Unknown => Vote::Unknown,
            Level::Alike => Vote::Against,
            Level::Flat | Level::Low | Level::High => Vote::For,
        }
    }

    fn hygrometer_vote(&self) -> Vote {
        if self.humidity_blocks < BLOCKS_MIN || self.their_humidity_range < HUMIDITY_RANGE {
            Vote::Unknown
        } else if is_flat(self.humidity_range) {
            Vote::For
        } else {
            Vote::Against
        }
    }

    fn indoor_vote(&self) -> Vote {
        if self.humidity > Some(INDOOR_HUMIDITY) && self.hygrometer_vote() != Vote::For {
            return Vote::Against;
        }
        let Some(swing) = self.temperature_swing().or(self.humidity_swing()) else { return Vote::Unknown };
        let is_filtered = self.level() == Level::Low || self.following().is_some_and(|value| value < FOLLOWING);
        if swing >= SHELTERED_SWING {
            Vote::Against
        } else if swing < INDOOR_SWING || is_filtered {
            Vote::For
        } else {
            Vote::Unknown
        }
    }

    fn level(&self) -> Level {
        let ComparedDay { pm, their_pm, their_low, their_high, .. } = *self;
        if self.pm_blocks < BLOCKS_MIN {
            Level::Unknown
        } else if is_flat(self.pm_range) && their_low >= CLEAN_AIR {
            Level::Flat
        } else if self.is_patchy() {
            Level::Unknown
        } else if self.is_alike_once_calibrated() {
            Level::Alike
        } else if pm > UNLIKE_FACTOR * their_pm.max(0.0) + CLEAN_AIR && pm > ALIKE_FACTOR * their_high {
            Level::High
        } else if their_pm < CLEAN_AIR {
            Level::Unknown
        } else if pm < their_pm / UNLIKE_FACTOR && pm < their_low / ALIKE_FACTOR {
            Level::Low
        } else if is_within(pm, UNLIKE_FACTOR, their_pm, their_pm) {
            Level::Alike
        } else {
            Level::Unknown
        }
    }

    /// Returns whether the neighbours differ too much for a judgement, because they are in a plume or faulty. Without
    /// smoke, a sensor can still be unlike all of them.
    fn is_patchy(&self) -> bool {
        let ComparedDay { pm, their_low, their_high, .. } = *self;
        let is_plume = their_high > SMOKE && their_high > ALIKE_FACTOR * their_low;
        let is_scattered = their_high > UNLIKE_FACTOR * their_low.max(CLEAN_AIR);
        is_plume || (is_scattered && is_within(pm, UNLIKE_FACTOR, their_low, their_high))
    }

    fn is_alike_once_calibrated(&self) -> bool {
        let Some((own, theirs)) = self.calibrated.zip(self.their_calibrated) else { return false };
        theirs >= CLEAN_AIR && is_within(own, ALIKE_FACTOR, theirs, theirs)
    }

    /// Returns the correlation with the neighbours, if their PM2.5 changed enough to be followed.
    fn following(&self) -> Option<f64> {
        if self.pm_blocks >= BLOCKS_MIN && self.their_pm_range >= CLEAN_AIR { self.correlation } else { None }
    }

    fn temperature_swing(&self) -> Option<f64> {
        swing(self.temperature_blocks, self.temperature_range, self.their_temperature_range, TEMPERATURE_RANGE)
    }

    fn humidity_swing(&self) -> Option<f64> {
        swing(self.humidity_blocks, self.humidity_range, self.their_humidity_range, HUMIDITY_RANGE)
    }

    fn start_s(&self, at_s: i64) -> i64 {
        at_s - at_s.rem_euclid(HOUR_S) - (self.age + 1) * DAY_S
    }
}

/// Returns a sensor's range over that of its neighbours. A range of 0 is a broken instrument, and no evidence of a room.
fn swing(blocks: i64, range: f64, their_range: f64, their_range_min: f64) -> Option<f64> {
    (blocks >= BLOCKS_MIN && their_range >= their_range_min && !is_flat(range)).then(|| range / their_range)
}

/// Returns whether `value` is at most `factor` times below `low` or above `high`.
fn is_within(value: f64, factor: f64, low: f64, high: f64) -> bool {
    (low / factor..=high * factor).contains(&value)
}

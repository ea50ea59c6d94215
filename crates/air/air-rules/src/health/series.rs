//! Finds the problems that show in a sensor's own hours of one pollutant.

use serde::Deserialize;

use super::problem::{CLEAN_AIR, Fault, Problem, figure, mean};
use super::votes::{Vote, onset};
use crate::HOUR_S;
use crate::checks::{HUMIDITY, LOOK_BACK_S};
use crate::names::unit_symbol;
use crate::silence::is_overdue;

/// The days of a sensor's own hours that are read. Drift needs weeks to show.
pub const SERIES_DAYS: i64 = 21;
/// This many faulty hours in a row are a fault. One or two can be an insect in the inlet.
pub const ONSET_HOURS: i64 = 3;
/// A day can lose this many hours and still have the 75 % that a daily value needs.
const BAD_DAY_HOURS: i64 = 6;
/// A fault that comes and goes is listed if it takes a tenth of a week.
const FAULTY_WEEK_HOURS: i64 = 17;
/// Gaps are listed if they take a fifth of a week, because many days are then incomplete.
const LOST_WEEK_HOURS: i64 = 34;
/// The share of its usual readings that a sensor must send, as for a complete hour.
const READINGS_SHARE: f64 = 0.75;
/// A channel that reads less than this share of the other is dead, even if the air is too clean for EPA's rule.
const DEAD_SHARE: f64 = 0.1;
/// The gap of two channels is their difference over their mean. Plantower specifies ±10 % for each, so 0.2 is normal.
const DRIFT_GAP: f64 = 0.3;
/// A smaller gap is drift if it has changed by [`GAP_GROWTH`] since the days from [`DRIFT_BASELINE_DAY`] backwards.
const GROWN_GAP: f64 = 0.18;
const GAP_GROWTH: f64 = 0.1;
const DRIFT_BASELINE_DAY: i64 = 14;
/// The channels must also be this many µg/m³ apart, which is more than their resolution of 1.
const DRIFT_DIFFERENCE: f64 = 1.5;
/// The votes that show drift. Both channels sample the same air, so one repetition suffices.
const DRIFT_DAYS: i64 = 2;

/// A summary of 24 checked hours of one pollutant in one unit. Times are starts of hours, in Unix seconds.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Day {
    /// The age in days. Day 0 has the newest 24 hours that have ended, and the present one.
    pub age: i64,
    pub parameter: String,
    #[serde(default)]
    pub unit: String,
    pub is_agency: bool,
    /// The first and the last hour with a reading, and the number of such hours.
    pub first_s: i64,
    pub last_s: i64,
    pub reported: i64,
    /// The readings of a full hour, and the mean number that the hours had.
    pub expected: Option<i64>,
    pub hourly_readings: Option<f64>,
    /// The hours that lack neither readings nor the humidity for their calibration, and those that lack the latter.
    pub complete: i64,
    pub without_humidity: i64,
    /// The hours in which EPA's correction has assumed a humidity.
    pub assumed_humidity: i64,
    /// The hours that each check has removed. They are *faulty*.
    pub stuck: i64,
    pub out_of_range: i64,
    pub disagreeing: i64,
    /// Those of the disagreeing hours that have a value all the same, because one channel counts alone.
    pub one_channel: i64,
    /// The hours that the neighbours contradict, the first of them, and their mean.
    pub unconfirmed: i64,
    pub first_unconfirmed_s: Option<i64>,
    pub unconfirmed_raw: Option<f64>,
    /// The faulty and the stuck hours among the newest [`ONSET_HOURS`].
    pub newly_faulty: i64,
    pub newly_stuck: i64,
    /// The first faulty hour, and the mean of all.
    pub first_fault_s: Option<i64>,
    pub faulty_raw: Option<f64>,
    /// The means of the channels in the hours in which they disagree.
    pub faulty_a: Option<f64>,
    pub faulty_b: Option<f64>,
    /// The means of the channels in the hours in which both pass the checks.
    pub a: Option<f64>,
    pub b: Option<f64>,
    /// The last hour in which both channels had a value.
    pub last_pair_s: Option<i64>,
    /// The first hour in which a channel counted alone, and each one's mean in those that have no flagged reading.
    pub first_lone_s: Option<i64>,
    pub lone_a: Option<f64>,
    pub lone_b: Option<f64>,
}

/// The days of one pollutant in one unit.
pub(super) struct Series<'a> {
    /// At least one day, from the newest. Days without a reading are absent.
    days: &'a [Day],
    parameter: &'a str,
    unit: &'a str,
    first_s: i64,
    last_s: i64,
    at_s: i64,
}

impl<'a> Series<'a> {
    /// Describes `days`, which are ordered from the newest, at the Unix time `at_s`. Returns `None` if there are none.
    pub fn new(days: &'a [Day], at_s: i64) -> Option<Series<'a>> {
        let Day { parameter, unit, last_s, .. } = days.first()?;
        Some(Series { days, parameter, unit: unit_symbol(unit), first_s: days.last()?.first_s, last_s: *last_s, at_s })
    }

    pub fn is_agency(&self) -> bool {
        self.days.iter().any(|day| day.is_agency)
    }

    /// Returns the hours from one reading to the next on the best day, and at least 1.
    pub fn step_hours(&self) -> i64 {
        if self.days.iter().any(|day| day.expected > Some(1)) {
            return 1;
        }
        self.days.iter().filter_map(Day::step_hours).min().unwrap_or(24).max(1)
    }

    /// Returns the first problem that applies, because it explains the later ones. The site last reported at `reported_s`.
    pub fn problem(&self, reported_s: i64) -> Option<Problem> {
        let rules = [
            Self::failed_checks,
            Self::unconfirmed,
            Self::dead_channel,
            Self::lost_channel,
            Self::gaps,
            Self::thinning,
            Self::drift,
        ];
        self.silence(reported_s).or_else(|| rules.iter().find_map(|rule| rule(self)))
    }

    /// Finds a day in which EPA's correction had no humidity, however long ago the hygrometer failed.
    pub fn missing_humidity(&self) -> Option<Problem> {
        if self.today()?.assumed_humidity < 24 - BAD_DAY_HOURS {
            return None;
        }
        let first = self.days.iter().take_while(|day| day.assumed_humidity > 0).last()?;
        let reason =
            format!("The sensor sends no valid humidity, so the correction of {} assumes one.", self.parameter);
        Some(Problem { parameter: Some(HUMIDITY.to_owned()), ..self.doubt(Fault::Silent, reason, first.first_s) })
    }

    fn silence(&self, reported_s: i64) -> Option<Problem> {
        let silence_s = reported_s - self.last_s;
        if !is_overdue(silence_s, self.step_hours() * HOUR_S) {
            return None;
        }
        let reason =
            format!("The sensor reports, but has sent no {} for {} hours.", self.parameter, silence_s / HOUR_S);
        Some(self.loss(Fault::Silent, reason, self.last_s + HOUR_S))
    }

    /// Finds hours that fail the checks of their own values, unless they are few.
    pub fn failed_checks(&self) -> Option<Problem> {
        let today = self.today()?;
        let Day { stuck, out_of_range, disagreeing, .. } = *today;
        // The check needs hours to find a stuck value, so one failure suffices.
        let is_newly_stuck = today.newly_stuck > 0 && stuck >= disagreeing;
        let is_lasting = today.newly_faulty >= ONSET_HOURS || today.faulty() >= BAD_DAY_HOURS;
        let is_recurring = today.faulty() > 0 && self.last(7).map(Day::faulty).sum::<i64>() >= FAULTY_WEEK_HOURS;
        if !(is_newly_stuck || is_lasting || is_recurring) {
            return None;
        }
        let parameter = self.parameter;
        let mean = format!("{} {}", figure(today.faulty_raw), self.unit);
        if is_newly_stuck || stuck > out_of_range.max(disagreeing) {
            let reason = format!("{parameter} was stuck at {mean} in {stuck} of the last 24 hours.");
            Some(self.loss(Fault::Stuck, reason, self.faulty_since_s()))
        } else if out_of_range > disagreeing {
            let reason = format!(
                "{parameter} was out of range or an error value in {out_of_range} of the last 24 hours, with a mean of {mean}."
            );
            Some(self.loss(Fault::OutOfRange, reason, self.faulty_since_s()))
        } else {
            Some(self.disagreement(today))
        }
    }

    /// Finds hours that the neighbours contradict. That takes hours already, so one suffices.
    fn unconfirmed(&self) -> Option<Problem> {
        let today = self.today()?;
        let since_s = self.days.iter().map_while(|day| day.first_unconfirmed_s).last()?;
        let Series { parameter, unit, .. } = self;
        let reason = format!(
            "The neighbours contradict {parameter} of {} {unit}, so it is unconfirmed in {} of the last 24 hours. Inspect \
             the sensor; if it is right, add a flag that confirms its readings.",
            figure(today.unconfirmed_raw),
            today.unconfirmed
        );
        Some(self.loss(Fault::Unconfirmed, reason, since_s))
    }

    fn dead_channel(&self) -> Option<Problem> {
        let today = self.today()?;
        let [Some(a), Some(b)] = today.channels() else { return None };
        let is_dead = a.max(b) >= CLEAN_AIR && a.min(b) < DEAD_SHARE * a.max(b);
        is_dead.then(|| self.disagreement(today))
    }

    /// Finds a channel that has been absent for so long that the checks no longer expect it.
    fn lost_channel(&self) -> Option<Problem> {
        let today = self.today()?;
        let name = if today.lone_a.is_some() { "A" } else { today.lone_b.map(|_| "B")? };
        let last_pair_s = self.days.iter().find_map(|day| day.last_pair_s)?;
        let lone_since_s = self.days.iter().filter_map(|day| day.first_lone_s).rfind(|time| *time > last_pair_s)?;
        // A channel counts alone sooner only if the other is flagged, so the operator knows.
        if lone_since_s - last_pair_s < LOOK_BACK_S {
            return None;
        }
        let Series { parameter, unit, .. } = self;
        let [a, b] = [today.lone_a, today.lone_b].map(figure);
        let reason = format!("For {parameter} in {unit}, channel A read {a} and channel B {b}; {name} counts alone.");
        Some(self.doubt(Fault::ChannelsDisagree, reason, last_pair_s + HOUR_S))
    }

    fn gaps(&self) -> Option<Problem> {
        let [day, two_days, week] = [1, 2, 7].map(|days| self.lost_hours(days));
        let is_lasting = day >= 2 * BAD_DAY_HOURS || day.min(two_days - day) > BAD_DAY_HOURS;
        let is_recurring = two_days >= BAD_DAY_HOURS && week >= LOST_WEEK_HOURS;
        if !(is_lasting || is_recurring) {
            return None;
        }
        let lacks_humidity = self.today().is_some_and(|today| 2 * today.without_humidity > day);
        let cause = if lacks_humidity { "lacked the humidity for its calibration" } else { "had too few readings" };
        let mut reason = format!("{} {cause} in {day} of the last {} hours", self.parameter, self.observed_hours(1));
        if self.observed_hours(7) > 24 {
            reason += &format!(", and in {week} of the last {}", self.observed_hours(7));
        }
        Some(self.loss(Fault::Incomplete, reason + ".", self.incomplete_since_s()))
    }

    /// Finds losses that are mostly hidden, because an inferred interval grows with them. A new but steady interval loses
    /// no hours.
    fn thinning(&self) -> Option<Problem> {
        let mut expected: Vec<i64> = self.days.iter().filter_map(|day| day.expected).collect();
        expected.sort_unstable();
        // The 90th percentile ignores a day of tests at a high rate.
        let usual = *expected.iter().nth_back(expected.len() / 10)?;
        let readings = self.last(2).filter_map(|day| day.hourly_readings).reduce(f64::max)?;
        if self.lost_hours(2) <= 1 || readings >= READINGS_SHARE * usual as f64 {
            return None;
        }
        let reason = format!("{} has {} readings an hour instead of {usual}.", self.parameter, figure(readings));
        Some(self.loss(Fault::Incomplete, reason, self.incomplete_since_s()))
    }

    fn drift(&self) -> Option<Problem> {
        let since_s = self.drifting_since_s()?;
        let former_gap = self.former_gap();
        let newest = self.days.iter().find(|day| day.drift_vote(former_gap) == Vote::For)?;
        let reason = format!(
            "The channels of {} are {} % apart: over a day, A read {} and B {} {}.",
            self.parameter,
            (100.0 * newest.gap()?.abs()).round(),
            figure(newest.a),
            figure(newest.b),
            self.unit
        );
        Some(self.doubt(Fault::ChannelsDrift, reason, since_s))
    }

    fn disagreement(&self, today: &Day) -> Problem {
        let Series { parameter, unit, .. } = self;
        let [a, b] = today.channels().map(figure);
        let removed = today.faulty() - today.one_channel;
        let reason = format!(
            "For {parameter} in {unit}, channel A read {a} and channel B {b}; {removed} of the last 24 hours were removed."
        );
        Problem { removes_values: removed > 0, ..self.doubt(Fault::ChannelsDisagree, reason, self.faulty_since_s()) }
    }

    /// Returns a problem that leaves the hours their values.
    fn doubt(&self, fault: Fault, reason: String, since_s: i64) -> Problem {
        Problem { parameter: Some(self.parameter.to_owned()), fault, reason, since_s, removes_values: false }
    }

    /// Returns a problem through which hours have no value.
    fn loss(&self, fault: Fault, reason: String, since_s: i64) -> Problem {
        Problem { removes_values: true, ..self.doubt(fault, reason, since_s) }
    }

    /// Returns the first faulty hour since the last day without one, or else the time at which the channels parted.
    fn faulty_since_s(&self) -> i64 {
        let faulty_days = self.days.iter().take_while(|day| day.age == 0 || day.faulty() > 0);
        let first_fault_s = faulty_days.filter_map(|day| day.first_fault_s).min();
        first_fault_s.or(self.drifting_since_s()).unwrap_or(self.days[0].first_s)
    }

    /// Returns the end of the last day that was nearly complete, or else the first hour.
    fn incomplete_since_s(&self) -> i64 {
        let complete = self.days.iter().find(|day| day.age > 0 && day.complete > 24 - BAD_DAY_HOURS / 2);
        complete.map_or(self.first_s, |day| day.last_s + HOUR_S)
    }

    fn drifting_since_s(&self) -> Option<i64> {
        let former_gap = self.former_gap();
        let votes = self.days.iter().map(|day| (day.age, day.drift_vote(former_gap)));
        Some(self.days[onset(votes, DRIFT_DAYS)?].first_s)
    }

    fn former_gap(&self) -> Option<f64> {
        mean(self.days.iter().filter(|day| day.age >= DRIFT_BASELINE_DAY).filter_map(Day::gap))
    }

    /// Returns the hours of the last `days` that no complete hour stands for.
    fn lost_hours(&self, days: i64) -> i64 {
        let complete: i64 = self.last(days).map(|day| day.complete).sum();
        (self.observed_hours(days) - self.step_hours() * complete).max(0)
    }

    /// Returns the hours of the last `days` since the first reading.
    fn observed_hours(&self, days: i64) -> i64 {
        ((self.at_s - self.first_s) / HOUR_S).min(24 * days)
    }

    fn today(&self) -> Option<&Day> {
        self.last(1).next()
    }

    fn last(&self, days: i64) -> impl Iterator<Item = &Day> {
        self.days.iter().take_while(move |day| day.age < days)
    }
}

impl Day {
    fn faulty(&self) -> i64 {
        self.stuck + self.out_of_range + self.disagreeing
    }

    fn step_hours(&self) -> Option<i64> {
        ((self.last_s - self.first_s) / HOUR_S).checked_div(self.reported - 1)
    }

    /// Returns the means of the channels that show a fault best.
    fn channels(&self) -> [Option<f64>; 2] {
        if self.faulty() > 0 { [self.faulty_a, self.faulty_b] } else { [self.a, self.b] }
    }

    /// Returns the difference of the channels over their mean, unless the air is too clean.
    fn gap(&self) -> Option<f64> {
        let (a, b) = self.a.zip(self.b)?;
        let mean = a.midpoint(b);
        (mean >= CLEAN_AIR).then(|| (a - b) / mean)
    }

    fn drift_vote(&self, former_gap: Option<f64>) -> Vote {
        let (Some(a), Some(b), Some(gap)) = (self.a, self.b, self.gap()) else { return Vote::Unknown };
        let has_changed = former_gap.is_some_and(|former| (gap - former).abs() >= GAP_GROWTH);
        let gap_min = if has_changed { GROWN_GAP } else { DRIFT_GAP };
        if gap.abs() < gap_min {
            Vote::Against
        } else if (a - b).abs() < DRIFT_DIFFERENCE {
            Vote::Unknown
        } else {
            Vote::For
        }
    }
}

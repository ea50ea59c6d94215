//! Decides which sensors to distrust, from summaries of their days. The rules are specified in `docs/operate/health.md`.
//!
//! - `series` examines a sensor's own hours, and `comparison` compares it with its neighbours.
//! - `votes` finds the problems that need the evidence of several days.
//! - `problem` defines the result.

mod comparison;
mod problem;
mod series;
#[cfg(test)]
mod tests;
mod votes;

use std::collections::BTreeMap;

use serde::Deserialize;

use self::comparison::COMPARED;
pub use self::comparison::ComparedDay;
pub use self::problem::{CLEAN_AIR, Fault, Problem};
use self::series::Series;
pub use self::series::{Day, ONSET_HOURS, SERIES_DAYS};
use crate::checks::is_particles;
use crate::silence::is_overdue;
use crate::{DAY_S, HOUR_S};

/// The parameters whose own hours are examined. Weather is only evidence about the place.
pub const POLLUTANTS: [&str; 7] = ["PM1", "PM2.5", "PM10", "OZONE", "NO2", "SO2", "CO"];

/// A site that is in service. Times are Unix seconds.
#[derive(Debug, Clone, Deserialize)]
pub struct Site {
    /// The time at which the site is examined. Its readings may continue after that.
    pub at_s: i64,
    /// The first and the last reading.
    pub began_s: i64,
    pub seen_s: i64,
    /// The last reading of any site of the network.
    pub network_seen_s: i64,
    /// The mean time between two readings of a parameter, or 0 if it is unknown.
    #[serde(default)]
    pub interval_s: i64,
    /// The parameters that the site has ever measured, separated by commas.
    #[serde(default)]
    pub parameters: String,
    pub is_ambient: bool,
}

impl Site {
    /// Returns at most one problem of each instrument and of each kind, given the site's days in any order.
    ///
    /// There are no more problems than series in `days`, or than one if it is empty.
    pub fn problems(&self, mut days: Vec<Day>, mut compared: Vec<ComparedDay>) -> Vec<Problem> {
        // Without any reading in the days that are read, a network is an archive, whose sensors need not report.
        if self.began_s > self.at_s || self.network_seen_s <= self.horizon_s() {
            return Vec::new();
        }
        days.sort_by(|a, b| (preference(a), a.age).cmp(&(preference(b), b.age)));
        compared.sort_by_key(|day| day.age);
        let reported_s = self.reported_s(&days);
        let mut difference = if self.is_ambient { comparison::problem(&compared, self.at_s) } else { None };
        if days.is_empty() {
            return Vec::from_iter(self.silence(reported_s, self.interval_s).or(difference));
        }

        let mut problems = Vec::new();
        let mut missing_humidity = None;
        let days_by_series = days.chunk_by(|a, b| preference(a) == preference(b));
        for series in days_by_series.filter_map(|days| Series::new(days, self.at_s)) {
            // A problem of the first series explains why the site differs from its neighbours.
            let difference = difference.take();
            if let Some(silence) = self.silence(reported_s, series.step_hours() * HOUR_S) {
                problems.push(silence);
            } else if series.is_agency() {
                problems.extend(series.failed_checks());
            } else {
                problems.extend(most_specific(series.problem(reported_s), difference));
                missing_humidity = missing_humidity.or(series.missing_humidity());
            }
        }
        if problems.is_empty() && self.is_ambient {
            problems.extend(comparison::failed_hygrometer(&compared, self.at_s));
        }
        if problems.is_empty() {
            problems.extend(missing_humidity);
        }
        without_repetitions(&problems)
    }

    /// Returns the time of the last reading until `at_s`, or the latest time that it can have.
    fn reported_s(&self, days: &[Day]) -> i64 {
        if self.seen_s <= self.at_s {
            return self.seen_s;
        }
        if let Some(last_s) = days.iter().map(|day| day.last_s).max() {
            return last_s + HOUR_S;
        }
        // Weather and daily readings are not in `days`, so their absence shows nothing.
        let has_pollutant = self.parameters.split(',').any(|parameter| POLLUTANTS.contains(&parameter));
        if has_pollutant && self.interval_s <= HOUR_S { self.began_s.max(self.horizon_s()) } else { self.at_s }
    }

    fn silence(&self, reported_s: i64, interval_s: i64) -> Option<Problem> {
        let silence_s = self.at_s - reported_s;
        if !is_overdue(silence_s, interval_s) {
            return None;
        }
        let reason = match silence_s / DAY_S {
            ..3 => format!("No reading has arrived for {} hours.", silence_s / HOUR_S),
            days => format!("No reading has arrived for at least {days} days."),
        };
        Some(Problem { parameter: None, fault: Fault::Silent, reason, since_s: reported_s, removes_values: true })
    }

    /// Returns the start of the days that are read.
    fn horizon_s(&self) -> i64 {
        self.at_s - SERIES_DAYS * DAY_S
    }
}

/// Chooses between a problem of a sensor's own hours and a lasting `difference` from its neighbours. Missing hours
/// must not hide that the remaining ones are wrong.
fn most_specific(own: Option<Problem>, difference: Option<Problem>) -> Option<Problem> {
    match (own, difference) {
        (Some(own), Some(cause)) if matches!(own.fault, Fault::Unconfirmed | Fault::Incomplete) => {
            Some(Problem { reason: format!("{} {}", cause.reason, own.reason), removes_values: true, ..cause })
        }
        (own, difference) => own.or(difference),
    }
}

/// Returns a key that identifies the series of a day, and is least for the one that should speak for the site.
fn preference(day: &Day) -> (bool, &str, &str) {
    (day.parameter != COMPARED, &day.parameter, &day.unit)
}

/// Keeps the first problem of each instrument, preferring one that removes values, and merges those of one kind.
fn without_repetitions(problems: &[Problem]) -> Vec<Problem> {
    let mut worst = BTreeMap::new();
    for problem in problems {
        let chosen = worst.entry(instrument(problem)).or_insert(problem);
        if problem.removes_values && !chosen.removes_values {
            *chosen = problem;
        }
    }
    let mut kept = Vec::<Problem>::new();
    for problem in problems.iter().filter(|problem| worst[&instrument(problem)] == *problem) {
        match (kept.iter_mut().find(|first| first.fault == problem.fault), &problem.parameter) {
            (None, _) => kept.push(problem.clone()),
            (Some(first), Some(parameter)) => first.reason += &format!(" {parameter} has this problem too."),
            (Some(_), None) => {}
        }
    }
    kept
}

/// Names the instrument that has a problem. All sizes of particles come from one.
fn instrument(problem: &Problem) -> Option<&str> {
    let parameter = problem.parameter.as_deref()?;
    Some(if is_particles(parameter) { COMPARED } else { parameter })
}

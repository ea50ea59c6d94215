//! The logic of `overlay calibrate --network`, and of the job that continues it.
//!
//! - `request` chooses the monitors.
//! - `samples` reads the hours of the sensors near monitors, and `kinds` tells apart the devices of one table.
//! - [`overlay_air_rules::calibration::network`] decides the fit of each make and day.
//!
//! The only state is in `TABLE_calibrations`, so an interrupted run can be repeated.

mod kinds;
mod request;
mod samples;

use std::collections::{BTreeMap, BTreeSet};

use overlay_air_rules::DAY_S;
use overlay_air_rules::calibration::network::{
    Calibrator, LOOK_BACK_S, Refusal, SILENCE_MAX_S, Sample, TestedFit, VALIDITY_S, cutoff_s,
};
use overlay_air_rules::calibration::report::format_utc;
use overlay_air_rules::health::SERIES_DAYS;
use overlay_core::plural::plural;
use overlay_core::quote::{identifier, literal};
use overlay_core::supporting::CALIBRATIONS;
use serde::{Deserialize, Serialize};

use self::kinds::Kinds;
use self::samples::Colocations;
use super::hours::{Window, parse_time};
use super::store::{self, Calibration};
use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::tables::{SupportingTable, view};

pub use self::request::{Request, job_name};

/// The period before the newest stored fit in which the job still adds missing ones, because their hours came late.
const BACKFILL_S: i64 = 7 * DAY_S;
/// The longest period that one run of the job fits. A network whose fits are all refused would otherwise be read in full.
const CATCH_UP_MAX_S: i64 = 90 * DAY_S;

/// The fits of one make.
#[derive(Debug, Default, Serialize)]
pub struct MakeReport {
    pub make: String,
    /// The IDs of the sites that were compared.
    pub monitors: BTreeSet<String>,
    pub sensors: BTreeSet<String>,
    pub fits: Vec<DailyFit>,
    /// The number of days that have recent samples but no fit, and the reason for the last of them.
    pub refused_days: usize,
    pub last_refusal: Option<String>,
    /// Whether the samples ended more than a week ago.
    pub is_silent: bool,
    #[serde(skip)]
    calibrator: Calibrator,
}

/// A fit, and the start of its day in Unix seconds and in RFC 3339.
#[derive(Debug, Serialize)]
pub struct DailyFit {
    #[serde(skip)]
    day_s: i64,
    pub from_utc: String,
    #[serde(flatten)]
    pub tested: TestedFit,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct StoredFit {
    day_s: i64,
    make: String,
}

impl Request {
    /// Fits the whole history. If `is_applied`, the result replaces the stored fits of all makes.
    ///
    /// # Errors
    /// Fails if no sensor is near a monitor, or if the table of calibrations is full.
    pub async fn run(&self, cluster: &dyn Cluster, is_applied: bool) -> Result<Vec<MakeReport>> {
        let now_s = parse_time(cluster, Some("now")).await?.unwrap_or_default();
        let kinds = Kinds::read(cluster, self).await?;
        let reports = self.fit(cluster, &kinds, None, day_of(now_s)).await?;
        if is_applied {
            let mut rows = kinds.new_rows;
            for report in &reports {
                rows.extend(report.fits.iter().map(|fit| self.row(&report.make, fit)));
            }
            self.replace(cluster, rows).await?;
        }
        Ok(reports)
    }

    /// Adds the fits that are due at the Unix time `now_s`, and returns a summary. It changes no stored row.
    ///
    /// # Errors
    /// Fails as [`Self::run`] does, and if the sensors report, but have shared no hour with a monitor for a week.
    pub async fn update(&self, cluster: &dyn Cluster, now_s: i64) -> Result<String> {
        let today_s = day_of(now_s);
        let kinds = Kinds::read(cluster, self).await?;
        let mut stored = BTreeSet::<StoredFit>::new();
        if let Some(fits) = self.stored_fits(cluster)? {
            let sql = format!("SELECT to_unixtime(from_utc) AS day_s, make FROM {fits}");
            stored.extend(cluster.rows::<StoredFit>(sql).await?);
        }
        if kinds.new_rows.is_empty() && stored.last().is_some_and(|newest| newest.day_s == today_s) {
            let makes = Vec::from_iter(stored.iter().filter(|fit| fit.day_s == today_s).map(|fit| fit.make.as_str()));
            return Ok(format!("today's fit is stored for {}", makes.join(", ")));
        }
        if self.is_archive(cluster, today_s).await? {
            return Ok(format!("nothing to fit, because no sensor has reported for {SERIES_DAYS} days"));
        }
        let first_day_s = first_due_day(stored.last().map(|newest| newest.day_s), today_s);
        let reports = self.fit(cluster, &kinds, Some(first_day_s), today_s).await?;
        let mut rows = kinds.new_rows;
        for report in &reports {
            for fit in &report.fits {
                let is_due = fit.day_s >= first_day_s;
                if is_due && !stored.contains(&StoredFit { day_s: fit.day_s, make: report.make.clone() }) {
                    rows.push(self.row(&report.make, fit));
                }
            }
        }
        self.insert(cluster, rows).await?;
        if reports.iter().all(|report| report.is_silent) {
            return Err(OperationError::SilentColocations(self.table.clone()));
        }
        Ok(Vec::from_iter(reports.iter().map(|report| report.summary(today_s))).join("; "))
    }

    /// Returns whether all sensors have been silent for so long that `TABLE_health` takes their campaign to be over.
    async fn is_archive(&self, cluster: &dyn Cluster, today_s: i64) -> Result<bool> {
        let recent = Window { from_s: Some(today_s - SERIES_DAYS * DAY_S), to_s: None };
        let hours = format!(
            "{} WHERE parameter = {} AND NOT is_agency AND {}",
            view(&self.table, "checked"),
            literal(&self.parameter),
            recent.condition()
        );
        Ok(cluster.count(&hours).await? == 0)
    }

    /// Fits the days until `today_s`. Those before `first_day_s` lack some of their history, and must not be stored.
    async fn fit(
        &self,
        cluster: &dyn Cluster,
        kinds: &Kinds,
        first_day_s: Option<i64>,
        today_s: i64,
    ) -> Result<Vec<MakeReport>> {
        let from_s = first_day_s.map(|day_s| cutoff_s(day_s) - LOOK_BACK_S);
        let colocations = Colocations::find(cluster, self, Window { from_s, to_s: None }).await?;
        // The margin reaches the first day on which all makes are silent.
        let last_day_s = today_s.min(day_of(colocations.times.end) + SILENCE_MAX_S + 2 * DAY_S);
        let mut reports = BTreeMap::<String, MakeReport>::new();
        let mut day_s = day_of(colocations.times.start);
        while day_s < last_day_s {
            let end_s = last_day_s.min(day_s + colocations.step_s);
            let samples = colocations.read(cluster, kinds, cutoff_s(day_s)..cutoff_s(end_s)).await?;
            for make in samples.keys() {
                reports.entry(make.clone()).or_default().make.clone_from(make);
            }
            while day_s < end_s {
                day_s += DAY_S;
                for (make, report) in &mut reports {
                    let of_make = samples.get(make).map(Vec::as_slice).unwrap_or_default();
                    report.add_day(day_s, of_make, &colocations.sites);
                }
            }
        }
        if reports.is_empty() {
            return Err(self.no_colocation());
        }
        Ok(reports.into_values().collect())
    }

    /// Returns the FROM and WHERE clauses of the stored fits, unless there can be none.
    fn stored_fits(&self, cluster: &dyn Cluster) -> Result<Option<String>> {
        let stored = SupportingTable::find(cluster, &self.table, CALIBRATIONS)?;
        if !stored.exists() || stored.lacks("make") {
            return Ok(None);
        }
        Ok(Some(format!(
            "{} WHERE site_id IS NULL AND make IS NOT NULL AND parameter = {} AND model = 'linear'
                AND from_utc IS NOT NULL AND to_utc IS NOT NULL",
            identifier(&stored.name),
            literal(&self.parameter)
        )))
    }

    /// Stores `rows`, and only then deletes the earlier fits, so that a failure loses none. Meanwhile, the newer of two
    /// rows for a day takes precedence.
    async fn replace(&self, cluster: &dyn Cluster, rows: Vec<Calibration>) -> Result<()> {
        let Some(stored) = self.stored_fits(cluster)? else { return self.insert(cluster, rows).await };
        let newest = cluster.value::<String>(format!("SELECT max(created_utc) FROM {stored}")).await?;
        self.insert(cluster, rows).await?;
        if let Some(newest) = newest {
            let sql = format!("DELETE FROM {stored} AND created_utc <= {}::timestamptz", literal(&newest));
            cluster.execute(sql).await?;
        }
        Ok(())
    }

    /// Stores rows from the oldest, so that the job's next run completes an interrupted one.
    async fn insert(&self, cluster: &dyn Cluster, mut rows: Vec<Calibration>) -> Result<()> {
        rows.sort_by(|a, b| a.from_utc.cmp(&b.from_utc));
        store::insert(cluster, &self.table, &rows).await
    }

    fn row(&self, make: &str, daily: &DailyFit) -> Calibration {
        Calibration {
            make: Some(make.to_owned()),
            from_utc: Some(daily.from_utc.clone()),
            to_utc: Some(format_utc(daily.day_s + VALIDITY_S)),
            reference_table: Some(self.table.clone()),
            note: Some(daily.describe_test()),
            ..Calibration::linear(&self.parameter, &daily.tested.fit, Some(daily.tested.errors))
        }
    }
}

impl MakeReport {
    /// Decides a day. `samples` are in order of time, and may include those of other days.
    fn add_day(&mut self, day_s: i64, samples: &[Sample], sites: &[String]) {
        let start = samples.partition_point(|sample| sample.pair.utc_s < cutoff_s(day_s - DAY_S));
        let end = samples.partition_point(|sample| sample.pair.utc_s < cutoff_s(day_s));
        let samples = &samples[start..end];
        self.monitors.extend(samples.iter().filter_map(|sample| sites.get(sample.monitor).cloned()));
        self.sensors.extend(samples.iter().filter_map(|sample| sites.get(sample.sensor).cloned()));
        let decision = self.calibrator.advance(day_s, samples);
        self.is_silent = decision == Err(Refusal::Silent);
        match decision {
            Ok(tested) => self.fits.push(DailyFit { day_s, from_utc: format_utc(day_s), tested }),
            Err(Refusal::Silent) => {}
            Err(refusal) => {
                self.refused_days += 1;
                self.last_refusal = Some(format!("{}: {refusal}", format_utc(day_s)));
            }
        }
    }

    fn summary(&self, today_s: i64) -> String {
        let make = &self.make;
        match (self.fits.last(), &self.last_refusal) {
            (Some(fit), _) if fit.day_s == today_s => format!("{make}: {}", fit.describe_test()),
            (_, Some(refusal)) if !self.is_silent => format!("{make} has no fit for {refusal}"),
            _ => format!("{make} has no fit: {}", Refusal::Silent),
        }
    }
}

impl DailyFit {
    /// Returns the result of the test as a phrase.
    pub fn describe_test(&self) -> String {
        let TestedFit { monitors, hours, rmse, baseline_rmse, .. } = self.tested;
        format!(
            "RMSE {rmse:.2} instead of {baseline_rmse:.2} µg/m³ in {hours} hours at {}",
            plural(monitors, "monitor")
        )
    }
}

/// Returns the first day for which the job adds fits, given that of the newest stored one, in Unix seconds.
fn first_due_day(newest_s: Option<i64>, today_s: i64) -> i64 {
    let earliest_s = today_s - CATCH_UP_MAX_S;
    let Some(newest_s) = newest_s else { return earliest_s };
    earliest_s.max(day_of(newest_s).min(today_s) - BACKFILL_S)
}

/// Returns the start of the day in UTC that contains a Unix time.
fn day_of(time_s: i64) -> i64 {
    time_s - time_s.rem_euclid(DAY_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_job_fits_at_most_ninety_past_days() {
        for (newest, first) in [(None, 10), (Some(16), 10), (Some(18), 11), (Some(200), 93)] {
            assert_eq!(first_due_day(newest.map(|day: i64| day * DAY_S), 100 * DAY_S), first * DAY_S);
        }
    }
}

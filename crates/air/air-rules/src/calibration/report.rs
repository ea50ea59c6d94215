//! Fits a sensor's hours to a reference, tests the fit on later hours, and decides whether it may be applied.

use overlay_core::Date;
use overlay_core::plural::plural;
use serde::{Deserialize, Serialize};

use super::model::{Instrument, PM25_SLOPE_MIN};
use super::outliers;
use super::statistics::{ClockShift, Fit, FitError, Metrics, Pair, Series, Spread, daily_means, range};
use super::targets::{Interval, Targets};
use super::uncertainty::Errors;
use crate::{DAY_S, HOUR_S};

/// The minimum number of pairs for a fit, and for its test: twice the number of coefficients.
pub const PAIRS_MIN: usize = 6;
/// The distance beyond which a reference may measure other air. It is the largest extent of the neighbourhood scale, on
/// which most monitors represent the air (40 CFR 58, appendix D, 1.2).
pub const FAR_KM: f64 = 4.0;
/// The pairs of the 30 days that EPA asks for, if 75% of their hours are complete.
const PAIRS_ADVISED: usize = 540;
/// The minimum number of days that are evaluated. A line passes through any two.
const DAYS_MIN: usize = 3;
/// The R² below which the sensor explains less of the reference than it leaves unexplained.
const WEAK_R2: f64 = 0.5;
/// The difference between two errors that is due to rounding.
const RMSE_TOLERANCE: f64 = 1e-9;

/// The result of `overlay calibrate`.
#[derive(Debug, Serialize)]
pub struct Report {
    pub table: String,
    pub parameter: String,
    pub sites: Vec<SiteReport>,
    /// The agreement of the sites with each other; empty for one site, and for sites with different units.
    pub precision: Vec<Precision>,
}

/// The calibration of one site. Concentrations are in `unit`, and times are in RFC 3339.
#[derive(Debug, Serialize)]
pub struct SiteReport {
    pub site_id: String,
    pub site_name: Option<String>,
    pub unit: String,
    pub reference: Reference,
    /// The start of the first pair, the start of the first tested one, and the end of the last.
    pub from_utc: String,
    pub test_from_utc: String,
    pub to_utc: String,
    /// The model of the pairs before `test_from_utc`, which the corrected values come from, and `--apply` stores.
    pub tested_fit: Fit,
    /// The interval of the corrected values; `None` if too few hours were tested.
    pub errors: Option<Errors>,
    /// The starts of the pairs that are left out of the fit or the test as [`outliers`], in seconds since 1970.
    pub outliers: Vec<i64>,
    #[serde(skip)]
    pub instrument: Instrument,
    pub targets: Option<Targets>,
    pub evaluations: Vec<Evaluation>,
    pub clock_shift: Option<ClockShift>,
    pub warnings: Vec<String>,
    /// The reason why the model may not be applied.
    pub refusal: Option<String>,
    /// The time from which the model applies, once it is stored.
    pub applied_from_utc: Option<String>,
    pub pairs: Vec<Pair>,
}

/// The site that a sensor is compared with.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Reference {
    pub table: String,
    pub site_id: String,
    pub site_name: Option<String>,
    /// `None` if either site lacks coordinates.
    pub distance_km: Option<f64>,
    pub is_agency: bool,
}

/// The metrics of one kind of values in one period.
#[derive(Debug, Serialize)]
pub struct Evaluation {
    pub period: Period,
    pub values: Values,
    pub interval: Interval,
    #[serde(flatten)]
    pub metrics: Metrics,
    /// The metrics that miss their targets; `None` if no targets apply to this interval.
    pub missed: Option<Vec<&'static str>>,
}

/// The spread of one kind of values among the sites, in the whole period.
#[derive(Debug, Serialize)]
pub struct Precision {
    pub values: Values,
    pub interval: Interval,
    #[serde(flatten)]
    pub spread: Spread,
    /// `None` if no targets apply to this interval.
    pub meets_target: Option<bool>,
}

/// The hours that are evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Period {
    All,
    Test,
}

/// The values of a sensor that are evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Values {
    /// The checked values without any calibration.
    Raw,
    /// The values that the views have now.
    InForce,
    Corrected,
}

/// The checked hours of a sensor.
#[derive(Debug, Default)]
pub struct Sensor {
    pub site_id: String,
    pub site_name: Option<String>,
    pub unit: String,
    /// The seconds by which local standard time is ahead of UTC.
    pub offset_s: i64,
    pub instrument: Instrument,
    pub raw: Series,
    /// The values without a stored calibration.
    pub baseline: Series,
    /// The final values, if any hour has a calibration. Otherwise it is empty.
    pub in_force: Series,
    /// The humidity of every hour of `raw`, if the model is to use it.
    pub humidity: Series,
}

/// The reason why a sensor cannot be compared with a reference.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompareError {
    #[error("no hour has a usable value of both; check their time zones, or choose another reference")]
    NoOverlap,
    #[error(
        "{fit} hours are left for the fit and {test} for the test, but each needs {PAIRS_MIN}; \
         choose a longer period or another --test-from"
    )]
    TooFewPairs { fit: usize, test: usize },
    #[error(transparent)]
    Fit(#[from] FitError),
}

impl Sensor {
    /// Returns the raw hours as a fit corrects them.
    pub fn corrected(&self, fit: &Fit) -> Series {
        let mut hours = self.raw.clone();
        for (start, value) in &mut hours {
            *value = fit.apply(self.instrument, *value, self.humidity.get(start).copied());
        }
        hours
    }

    /// Returns the hours that the reference has too.
    pub fn pairs(&self, reference: &Series) -> Vec<Pair> {
        let mut pairs = Vec::new();
        for (&utc_s, &sensor) in &self.raw {
            if let Some(&reference) = reference.get(&utc_s) {
                pairs.push(Pair { utc_s, sensor, reference, humidity: self.humidity.get(&utc_s).copied() });
            }
        }
        pairs
    }
}

impl SiteReport {
    /// Fits the pairs before `test_from_s`, by default the first half, and tests on the others.
    ///
    /// # Errors
    /// Fails if either part has fewer than [`PAIRS_MIN`] pairs, or if they determine no model.
    pub fn new(
        parameter: &str,
        sensor: &Sensor,
        reference: Reference,
        reference_hours: &Series,
        test_from_s: Option<i64>,
    ) -> Result<SiteReport, CompareError> {
        let pairs = sensor.pairs(reference_hours);
        if pairs.is_empty() {
            return Err(CompareError::NoOverlap);
        }
        let split = test_from_s.map_or(pairs.len() / 2, |start| pairs.partition_point(|pair| pair.utc_s < start));
        let (fitted, tested) = pairs.split_at(split);
        if fitted.len() < PAIRS_MIN || tested.len() < PAIRS_MIN {
            return Err(CompareError::TooFewPairs { fit: fitted.len(), test: tested.len() });
        }
        let test_from_s = tested[0].utc_s;
        let mut report = SiteReport {
            site_id: sensor.site_id.clone(),
            site_name: sensor.site_name.clone(),
            unit: sensor.unit.clone(),
            reference,
            from_utc: format_utc(fitted[0].utc_s),
            test_from_utc: format_utc(test_from_s),
            to_utc: format_utc(tested[tested.len() - 1].utc_s + HOUR_S),
            tested_fit: Fit::new(fitted)?,
            errors: None,
            outliers: [outlier_times(fitted), outlier_times(tested)].concat(),
            instrument: sensor.instrument,
            targets: Targets::of(parameter, &sensor.unit),
            evaluations: Vec::new(),
            clock_shift: ClockShift::find(&sensor.raw, reference_hours),
            warnings: Vec::new(),
            refusal: None,
            applied_from_utc: None,
            pairs,
        };
        let corrected = sensor.corrected(&report.tested_fit);
        report.evaluate(Period::All, Values::Raw, &sensor.raw, reference_hours, sensor.offset_s);
        let test_values = report.pairs[split..].iter().map(|pair| (corrected[&pair.utc_s], pair.reference));
        report.errors = Errors::new(test_values).map(Errors::widened);
        let test_reference = report.tested_hours(reference_hours, test_from_s);
        let tests = [(Values::Raw, &sensor.raw), (Values::InForce, &sensor.in_force), (Values::Corrected, &corrected)];
        for (values, hours) in tests {
            let hours = report.tested_hours(hours, test_from_s);
            report.evaluate(Period::Test, values, &hours, &test_reference, sensor.offset_s);
        }
        report.evaluations.sort_by_key(|evaluation| evaluation.interval == Interval::Day);
        report.refusal = report.find_refusal(sensor, &corrected, &test_reference);
        report.warnings = report.find_warnings();
        Ok(report)
    }

    /// Returns an evaluation, unless it has too few pairs.
    pub fn evaluation(&self, period: Period, values: Values, interval: Interval) -> Option<&Evaluation> {
        self.evaluations.iter().find(|row| (row.period, row.values, row.interval) == (period, values, interval))
    }

    fn tested_hours(&self, hours: &Series, test_from_s: i64) -> Series {
        let mut tested = hours.clone().split_off(&test_from_s);
        for start in &self.outliers {
            tested.remove(start);
        }
        tested
    }

    /// Adds the metrics of the hours, and those of the days if the targets apply to days.
    fn evaluate(&mut self, period: Period, values: Values, sensor: &Series, reference: &Series, offset_s: i64) {
        let mut results = vec![(Interval::Hour, Metrics::new(sensor, reference))];
        if targets_for(self.targets, Interval::Day).is_some() {
            let days = Metrics::new(&daily_means(sensor, offset_s), &daily_means(reference, offset_s));
            results.push((Interval::Day, days.filter(|days| days.pairs >= DAYS_MIN)));
        }
        for (interval, metrics) in results {
            let Some(metrics) = metrics else { continue };
            let missed = targets_for(self.targets, interval).map(|targets| targets.missed_by(&metrics));
            self.evaluations.push(Evaluation { period, values, interval, metrics, missed });
        }
    }

    fn find_refusal(&self, sensor: &Sensor, corrected: &Series, test_reference: &Series) -> Option<String> {
        for (name, rival) in [
            ("without a calibration", &sensor.raw),
            ("with the one in force", &sensor.in_force),
            ("with EPA's correction", &sensor.baseline),
        ] {
            // The calibration in force may leave hours without a value, so both are judged on the same hours.
            let mut same_hours = corrected.clone();
            same_hours.retain(|start, _| rival.contains_key(start));
            if let Some(new) = Metrics::new(&same_hours, test_reference)
                && let Some(old) = Metrics::new(rival, test_reference)
                && new.rmse > old.rmse + RMSE_TOLERANCE
            {
                return Some(format!("the RMSE of the tested hours is {:.3}, but {:.3} {name}", new.rmse, old.rmse));
            }
        }
        // Such a model can have a low error in clean air, but it would hide smoke.
        if self.tested_fit.slope <= 0.0 {
            return Some("the slope is not positive, so the sensor does not follow the reference".to_owned());
        }
        if sensor.instrument.curve.is_some() && self.tested_fit.slope < PM25_SLOPE_MIN {
            return Some(format!("the slope is below {PM25_SLOPE_MIN}, so the fit would hide smoke"));
        }
        None
    }

    fn find_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(ClockShift { hours, correlation, unshifted_correlation }) = self.clock_shift {
            warnings.push(format!(
                "a clock may be wrong: the correlation rises from {unshifted_correlation:.2} to {correlation:.2} if the \
                 sensor's times are moved {} {}; check the time zones of both tables",
                plural(hours.abs(), "hour"),
                if hours > 0 { "later" } else { "earlier" }
            ));
        }
        if let Some(first) = self.outliers.first() {
            warnings.push(format!(
                "the fit and the test leave out {} in which the sensor or the reference was far off, the first at {}",
                plural(self.outliers.len(), "hour"),
                format_utc(*first)
            ));
        }
        if self.pairs.len() < PAIRS_ADVISED {
            warnings.push(format!("only {} hours are paired; EPA asks for 30 days", self.pairs.len()));
        }
        if targets_for(self.targets, Interval::Day).is_some()
            && self.evaluation(Period::Test, Values::Corrected, Interval::Day).is_none()
        {
            warnings.push(format!("the targets apply to days, but the test has fewer than {DAYS_MIN} complete ones"));
        }
        let (low, high) = range(self.pairs[..self.tested_fit.pairs].iter().map(|pair| pair.reference));
        if self.targets.is_some_and(|targets| high - low < targets.span_min) {
            warnings.push(format!(
                "the fitted range is narrow: the reference was only between {low:.2} and {high:.2} {}, so the fit may \
                 be far off in polluted air",
                self.unit
            ));
        }
        // Outliers lower the R² of all hours, but do not affect the fit.
        let period = if self.outliers.is_empty() { Period::All } else { Period::Test };
        let hours = self.evaluation(period, Values::Raw, Interval::Hour);
        if let Some(r2) = hours.and_then(|hours| hours.metrics.r2)
            && r2 < WEAK_R2
        {
            warnings.push(format!("R² is only {r2:.2}, so the fit pulls high values towards the mean"));
        }
        warnings
    }
}

/// Compares the sensors with each other, raw and with the fits of their `reports`.
pub fn precision(sensors: &[Sensor], reports: &[SiteReport]) -> Vec<Precision> {
    let Some(first) = sensors.first() else { return Vec::new() };
    if sensors.iter().any(|sensor| sensor.unit != first.unit) {
        return Vec::new();
    }
    let targets = reports.first().and_then(|report| report.targets);
    let raw: Vec<Series> = sensors.iter().map(|sensor| sensor.raw.clone()).collect();
    let corrected: Vec<Series> =
        sensors.iter().zip(reports).map(|(sensor, report)| sensor.corrected(&report.tested_fit)).collect();
    let mut rows = Vec::new();
    for (values, hours) in [(Values::Raw, raw), (Values::Corrected, corrected)] {
        let mut results = vec![(Interval::Hour, Spread::new(&hours))];
        if targets_for(targets, Interval::Day).is_some() {
            let days: Vec<Series> = hours.iter().map(|series| daily_means(series, first.offset_s)).collect();
            results.push((Interval::Day, Spread::new(&days)));
        }
        for (interval, spread) in results {
            let Some(spread) = spread else { continue };
            let meets_target = targets_for(targets, interval).map(|targets| targets.is_met_by(&spread));
            rows.push(Precision { values, interval, spread, meets_target });
        }
    }
    rows.sort_by_key(|row| row.interval == Interval::Day);
    rows
}

/// Formats seconds since 1970 as in RFC 3339, or as a number if the year has more than four digits.
pub fn format_utc(seconds: i64) -> String {
    let Some(date) = Date::from_unix_seconds(seconds) else { return seconds.to_string() };
    let time = seconds.rem_euclid(DAY_S);
    format!("{date}T{:02}:{:02}:{:02}Z", time / HOUR_S, time % HOUR_S / 60, time % 60)
}

fn targets_for(targets: Option<Targets>, interval: Interval) -> Option<Targets> {
    targets.filter(|targets| targets.interval == interval)
}

fn outlier_times(pairs: &[Pair]) -> Vec<i64> {
    let verdicts = outliers::find(pairs, &vec![1.0; pairs.len()]);
    pairs.iter().zip(verdicts).filter(|(_, is_outlier)| *is_outlier).map(|(pair, _)| pair.utc_s).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calibration::statistics::tests::{air, assert_near, hours, noise};

    /// The length of the synthetic series: 30 days.
    const HOURS: i64 = 720;

    fn sensor(value: impl Fn(i64) -> f64) -> Sensor {
        Sensor { unit: "UG/M3".to_owned(), raw: hours((0..HOURS).map(value)), ..Sensor::default() }
    }

    fn compare(sensor: &Sensor, test_from_hour: Option<i64>) -> Result<SiteReport, CompareError> {
        let reference = hours((0..HOURS).map(air));
        SiteReport::new("PM2.5", sensor, Reference::default(), &reference, test_from_hour.map(|hour| hour * HOUR_S))
    }

    #[test]
    fn fits_the_first_half_and_judges_particles_by_the_days_of_the_second() {
        let report = compare(&sensor(|hour| 2.0 * air(hour) + 6.0), None).unwrap();
        assert_eq!((report.tested_fit.pairs, report.pairs.len()), (360, 720));
        assert_eq!([&report.test_from_utc, &report.to_utc], ["1970-01-16T00:00:00Z", "1970-01-31T00:00:00Z"]);
        assert_eq!(report.evaluations[0].interval, Interval::Hour);
        assert_near(report.tested_fit.slope, 0.5);
        assert_near(report.tested_fit.intercept, -3.0);
        let raw = report.evaluation(Period::Test, Values::Raw, Interval::Day).unwrap();
        assert_eq!((raw.metrics.pairs, raw.missed.clone()), (15, Some(vec!["slope", "intercept", "rmse"])));
        assert_eq!(report.evaluation(Period::Test, Values::Corrected, Interval::Day).unwrap().missed, Some(vec![]));
        assert_eq!(report.evaluation(Period::Test, Values::Corrected, Interval::Hour).unwrap().missed, None);
        assert!(report.evaluation(Period::Test, Values::InForce, Interval::Hour).is_none());
        assert_eq!((report.refusal, report.warnings), (None, vec![]));
    }

    #[test]
    fn refuses_a_fit_that_is_worse_than_raw_or_than_the_calibration_in_force() {
        let recovered = sensor(|hour| if hour < 360 { 2.0 * air(hour) } else { air(hour) });
        assert!(compare(&recovered, None).unwrap().refusal.unwrap().ends_with("0.000 without a calibration"));

        let mut noisy = sensor(|hour| 2.0 * air(hour) + noise(hour + 1000));
        noisy.in_force = hours((0..400).map(|hour| air(hour) + 1.0));
        assert_eq!(compare(&noisy, None).unwrap().refusal, None);
        noisy.in_force = hours((0..400).map(air));
        assert!(compare(&noisy, None).unwrap().refusal.unwrap().ends_with("0.000 with the one in force"));
    }

    #[test]
    fn a_bad_hour_changes_neither_the_fit_nor_the_test() {
        let report = compare(&sensor(|hour| if hour % 400 == 100 { 1680.0 } else { 2.0 * air(hour) }), None).unwrap();
        assert_eq!(report.outliers, [100 * HOUR_S, 500 * HOUR_S]);
        assert_near(report.tested_fit.slope, 0.5);
        assert!(report.tested_fit.raw_max < 110.0);
        assert_near(report.evaluation(Period::Test, Values::Corrected, Interval::Hour).unwrap().metrics.rmse, 0.0);
        assert!(report.warnings.iter().any(|warning| warning.contains("leave out 2 hours")));
    }

    #[test]
    fn refuses_a_falling_line_and_accepts_a_perfect_sensor() {
        assert!(compare(&sensor(|hour| 100.0 - air(hour)), None).unwrap().refusal.unwrap().contains("slope"));
        assert_eq!(compare(&sensor(air), None).unwrap().refusal, None);
    }

    #[test]
    fn refuses_a_nearly_flat_line_for_fine_particles() {
        for (gain, is_refused) in [(9.9, false), (10.1, true)] {
            let instrument = Instrument::new("PM2.5", "UG/M3", None);
            let sensor = Sensor { instrument, ..sensor(|hour| gain * air(hour)) };
            assert_eq!(compare(&sensor, None).unwrap().refusal.is_some(), is_refused);
        }
    }

    #[test]
    fn each_part_needs_six_pairs() {
        assert!(compare(&sensor(air), Some(6)).is_ok());
        assert!(compare(&sensor(air), Some(714)).is_ok());
        assert_eq!(compare(&sensor(air), Some(5)).unwrap_err(), CompareError::TooFewPairs { fit: 5, test: 715 });
        assert_eq!(compare(&sensor(air), Some(715)).unwrap_err(), CompareError::TooFewPairs { fit: 715, test: 5 });
        assert_eq!(compare(&Sensor::default(), None).unwrap_err(), CompareError::NoOverlap);
    }

    #[test]
    fn warns_of_a_short_period_in_clean_air_with_a_weak_correlation() {
        let reference = hours((0..48).map(|hour| air(hour) / 10.0));
        let unrelated = sensor(|hour| noise(hour + 1000));
        let report = SiteReport::new("PM2.5", &unrelated, Reference::default(), &reference, None).unwrap();
        let starts = ["only 48 hours", "the targets apply to days", "the fitted range is narrow", "R² is only"];
        assert_eq!(report.warnings.len(), starts.len(), "{:?}", report.warnings);
        for (warning, start) in report.warnings.iter().zip(starts) {
            assert!(warning.starts_with(start), "{warning}");
        }
    }

    #[test]
    fn precision_needs_several_sensors_in_one_unit() {
        let mut sensors = [sensor(air), sensor(|hour| air(hour) + 2.0)];
        let reports = [compare(&sensors[0], None).unwrap(), compare(&sensors[1], None).unwrap()];
        let rows = precision(&sensors, &reports);
        assert_near(rows[0].spread.sd, (1440.0_f64 / 1439.0).sqrt());
        assert_near(rows[1].spread.sd, 0.0);
        assert_eq!(rows.iter().map(|row| row.meets_target).collect::<Vec<_>>(), [None, None, Some(true), Some(true)]);
        assert!(precision(&sensors[..1], &reports).is_empty());
        sensors[1].unit = "MG/M3".to_owned();
        assert!(precision(&sensors, &reports).is_empty());
    }

    #[test]
    fn names_the_direction_of_a_clock_shift() {
        for (shift, expected) in [(2, "2 hours later"), (-1, "1 hour earlier")] {
            let warnings = compare(&sensor(|hour| air(hour + shift)), None).unwrap().warnings;
            assert!(warnings[0].contains(expected), "{warnings:?}");
        }
    }

    #[test]
    fn warns_only_below_540_pairs_or_a_range_of_20() {
        for (count, span, warnings) in [(540, 20.0, 0), (539, 20.0, 1), (540, 19.5, 1)] {
            let sensor = sensor(|hour| 30.0 + span * noise(hour).round());
            let reference = hours(sensor.raw.values().copied().take(count));
            let report = SiteReport::new("PM2.5", &sensor, Reference::default(), &reference, None).unwrap();
            assert_eq!(report.warnings.len(), warnings, "{:?}", report.warnings);
        }
    }

    #[test]
    fn formats_times() {
        assert_eq!([1_000_000_000, -1].map(format_utc), ["2001-09-09T01:46:40Z", "1969-12-31T23:59:59Z"]);
    }
}

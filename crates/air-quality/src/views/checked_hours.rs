//! Computes `TABLE_checked` and `TABLE_recent`: one value for each site, parameter and hour.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, DictionaryArray, Float64Array, Int64Array, TimestampSecondArray};
use arrow::datatypes::Int32Type;
use datafusion::common::Result;
use overlay_air_rules::HOUR_S;
use overlay_air_rules::checks::{Reading, Status};
use overlay_engine::series::reduction::{Reduced, Reducer};

use super::averaging::column;
use super::instruments::{Grid, Outcome, Site, check_series};
use super::site_readings::{Label, Layout, Series};
use crate::functions::time_zones::StandardTime;
use crate::model::site_tables::OUTDOOR;

type Texts = DictionaryArray<Int32Type>;

/// Reduces the rows of each site to checked hours.
#[derive(Debug)]
pub struct CheckedHours {
    pub layout: Layout,
    /// For `TABLE_recent`, the Unix time of the oldest reading whose hour is shown.
    pub recent_from: Option<i64>,
}

struct Row<'a> {
    outcome: Outcome<'a>,
    /// The start of the last reading of the site and parameter, and the number of hours since this one.
    last_utc: i64,
    hours_ago: i64,
}

impl Reducer for CheckedHours {
    fn reduce(&self, arguments: &[ArrayRef], sites: &[Range<usize>]) -> Result<Reduced> {
        let mut time_zone = StandardTime::new(&arguments[self.layout.time_zone])?;
        let mut series_by_site = Vec::with_capacity(sites.len());
        for site in sites {
            let mut series = self.layout.series(arguments, site.clone());
            series.retain(|series| series.labels.daily.is_none());
            series_by_site.push(series);
        }
        let mut rows = Vec::new();
        for (site, series) in sites.iter().zip(&series_by_site) {
            let site = Site::new(&self.layout, arguments, site.start, series);
            for parameter in site.parameters() {
                let first = rows.len();
                self.add_hours(&site, parameter, &mut time_zone, &mut rows)?;
                if let Label::Argument(statuses) = self.layout.site_status {
                    for Row { outcome, .. } in &mut rows[first..] {
                        outcome.window.row = describing_row(outcome, parameter, arguments[statuses].as_dictionary());
                    }
                }
            }
        }
        Ok(Reduced { rows: rows.iter().map(|row| row.outcome.window.row).collect(), columns: columns(&rows) })
    }

    fn extra_bytes(&self, arguments: &[ArrayRef], sites: &[Range<usize>]) -> usize {
        self.layout.hours_bytes(arguments, sites)
    }
}

impl CheckedHours {
    /// Appends the hours of the series of one parameter.
    fn add_hours<'a>(
        &self,
        site: &Site<'a>,
        parameter: &'a [Series<'a>],
        time_zone: &mut StandardTime,
        rows: &mut Vec<Row<'a>>,
    ) -> Result<()> {
        let Some((last_utc, latest)) = last_reading(parameter) else { return Ok(()) };
        let from = self.recent_from.unwrap_or(i64::MIN);
        if last_utc < from {
            return Ok(());
        }
        let until_last = &latest.readings[..latest.readings.partition_point(|reading| reading.utc <= last_utc)];
        let is_rolling = self.recent_from.is_some() && latest.limits.is_frequent(until_last);
        let grid = if is_rolling { Grid::EndingAt(last_utc) } else { Grid::Clock };
        let oldest = first_time_from(parameter, from);
        let mut outcomes = Vec::new();
        for instrument in parameter.chunk_by(Series::has_same_instrument) {
            let periods = check_series(instrument, grid, oldest, time_zone)?;
            outcomes.extend(site.outcomes(&periods)?);
        }
        outcomes.retain(|outcome| outcome.readings + outcome.flagged > 0);
        outcomes.sort_by_key(|outcome| outcome.window.start);
        for same_hour in outcomes.chunk_by(|a, b| a.window.start == b.window.start) {
            let outcome = of_site(same_hour);
            rows.push(Row { outcome, last_utc, hours_ago: (last_utc - outcome.window.start).div_euclid(HOUR_S) });
        }
        Ok(())
    }
}

/// Returns the row whose name, position and status an hour takes. If any of its readings was not taken outdoors, it is
/// such a reading, so that no part of the mean is published as outdoor air.
fn describing_row(hour: &Outcome<'_>, parameter: &[Series<'_>], statuses: &Texts) -> u32 {
    let names = statuses.values().as_string::<i32>();
    let is_outdoor = |row: u32| statuses.key(row as usize).is_none_or(|key| names.value(key) == OUTDOOR);
    let window = hour.window;
    if !is_outdoor(window.row) {
        return window.row;
    }
    for Series { readings, .. } in parameter.iter().filter(|it| it.labels.source == hour.series.labels.source) {
        let first = readings.partition_point(|reading| reading.utc < window.start);
        for reading in readings[first..].iter().take_while(|reading| reading.utc < window.end) {
            if !is_outdoor(reading.row) {
                return reading.row;
            }
        }
    }
    window.row
}

/// Returns the time of the last reading that has a value, and the first series that has one then.
fn last_reading<'a>(parameter: &'a [Series<'a>]) -> Option<(i64, &'a Series<'a>)> {
    let last_times =
        parameter.iter().filter_map(|series| Some((series.readings.iter().rfind(|it| it.has_value())?.utc, series)));
    last_times.min_by_key(|(utc, _)| Reverse(*utc))
}

/// Returns the time of the first reading that has a value and is not before `from`, or `i64::MAX` if there is none.
fn first_time_from(parameter: &[Series<'_>], from: i64) -> i64 {
    let mut first = i64::MAX;
    for Series { readings, .. } in parameter {
        let later = &readings[readings.partition_point(|reading| reading.utc < from)..];
        if let Some(Reading { utc, .. }) = later.iter().find(|reading| reading.has_value()) {
            first = first.min(*utc);
        }
    }
    first
}

/// Combines the instruments of a site in one hour. There is at least one, and they are in order of precedence.
///
/// Only the first source that has a reading counts, because another may hold means of the same readings. Its usable
/// instruments are averaged if they have the unit of the first.
fn of_site<'a>(instruments: &[Outcome<'a>]) -> Outcome<'a> {
    if let [only] = instruments {
        return *only;
    }
    let first = instruments.iter().min_by_key(|outcome| outcome.absence()).unwrap_or(&instruments[0]);
    let of_source = instruments.iter().filter(|outcome| outcome.series.labels.source == first.series.labels.source);
    let flagged = of_source.clone().map(|outcome| outcome.flagged).sum();
    let Some(lead) = of_source.clone().find(|outcome| outcome.value.is_some()) else {
        return Outcome { flagged, ..*first };
    };
    let used = of_source.filter(|it| it.value.is_some() && it.series.labels.unit == lead.series.labels.unit);
    let rules = &lead.series.limits.rules;
    Outcome {
        status: used.clone().map(|outcome| outcome.status).min().unwrap_or(Status::Ok),
        raw: rules.average(used.clone().filter_map(|outcome| outcome.raw)).1,
        uncalibrated: rules.average(used.clone().filter_map(|outcome| outcome.uncalibrated)).1,
        value: rules.average(used.clone().filter_map(|outcome| outcome.value)).1,
        readings: used.clone().map(|outcome| outcome.readings).sum(),
        expected: used.map(|outcome| outcome.expected).sum(),
        flagged,
        ..*lead
    }
}

fn columns(rows: &[Row<'_>]) -> Vec<(&'static str, ArrayRef)> {
    let utc = TimestampSecondArray::from_iter_values(rows.iter().map(|row| row.outcome.window.utc));
    let last_utc = TimestampSecondArray::from_iter_values(rows.iter().map(|row| row.last_utc));
    vec![
        ("parameter", column::<Texts, _, _>(rows, |row| Some(row.outcome.series.labels.parameter))),
        ("unit", column::<Texts, _, _>(rows, |row| row.outcome.series.labels.unit)),
        ("utc", Arc::new(utc.with_timezone("UTC")) as ArrayRef),
        ("local_time", column::<TimestampSecondArray, _, _>(rows, |row| Some(row.outcome.window.local))),
        ("raw", column::<Float64Array, _, _>(rows, |row| row.outcome.raw)),
        ("value", column::<Float64Array, _, _>(rows, |row| row.outcome.value)),
        ("status", column::<Texts, _, _>(rows, |row| Some(row.outcome.status.name()))),
        ("calibration", column::<Texts, _, _>(rows, |row| row.outcome.calibration)),
        ("uncalibrated", column::<Float64Array, _, _>(rows, |row| row.outcome.uncalibrated)),
        ("readings", column::<Int64Array, _, _>(rows, |row| Some(row.outcome.readings as i64))),
        ("expected", column::<Int64Array, _, _>(rows, |row| row.outcome.expected.map(|count| count as i64))),
        ("flagged", column::<Int64Array, _, _>(rows, |row| Some(row.outcome.flagged as i64))),
        ("channel_a", column::<Float64Array, _, _>(rows, |row| row.outcome.channels[0])),
        ("channel_b", column::<Float64Array, _, _>(rows, |row| row.outcome.channels[1])),
        ("humidity", column::<Float64Array, _, _>(rows, |row| row.outcome.humidity)),
        ("is_agency", column::<BooleanArray, _, _>(rows, |row| Some(row.outcome.series.limits.is_agency))),
        ("hours_ago", column::<Int64Array, _, _>(rows, |row| Some(row.hours_ago))),
        ("last_utc", Arc::new(last_utc.with_timezone("UTC")) as ArrayRef),
    ]
}

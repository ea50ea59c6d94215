//! Computes `TABLE_checked` and `TABLE_recent`: one value for each site, parameter and hour.

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, DictionaryArray, Float64Array, Int64Array, TimestampSecondArray};
use arrow::datatypes::Int32Type;
use datafusion::common::Result;
use overlay_air_rules::HOUR_S;
use overlay_air_rules::checks::Reading;
use overlay_engine::series::reduction::{Arguments, Reduced, Reducer};

use super::averaging::column;
use super::instruments::{Grid, HOUR_BYTES, Outcome, Site, check_series, of_site};
use super::site_readings::{Label, Series, SiteReader};
use crate::functions::time_zones::StandardTime;
use crate::model::site_tables::OUTDOOR;

type Texts = DictionaryArray<Int32Type>;

/// Reduces the rows of each site to checked hours.
#[derive(Debug)]
pub struct CheckedHours {
    pub reader: SiteReader,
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
    fn reduce(&self, inputs: &[Arguments]) -> Result<Reduced> {
        let mut time_zone = self.reader.time_zones(inputs)?;
        let mut series_by_site = self.reader.sites(inputs);
        for series in &mut series_by_site {
            series.retain(|series| series.labels.daily.is_none());
        }
        let mut rows = Vec::new();
        for series in &series_by_site {
            let site = Site::new(&self.reader, inputs, series);
            for parameter in site.parameters() {
                self.add_hours(&site, parameter, &mut time_zone, &mut rows)?;
            }
        }
        let mut columns = columns(&rows);
        // The source of a single table is copied, which is faster.
        if inputs.len() > 1 {
            columns.push(("source", column::<Texts, _, _>(&rows, |row| Some(row.outcome.series.labels.source))));
        }
        Ok(Reduced { rows: rows.iter().map(|row| row.outcome.window.row).collect(), columns })
    }

    fn extra_bytes(&self, inputs: &[Arguments]) -> usize {
        self.reader.estimate_hours(inputs) * HOUR_BYTES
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
            let mut outcome = of_site(same_hour);
            outcome.window.row = self.describing_row(&outcome, parameter, site.inputs);
            rows.push(Row { outcome, last_utc, hours_ago: (last_utc - outcome.window.start).div_euclid(HOUR_S) });
        }
        Ok(())
    }

    /// Returns the row whose name, position and status an hour takes. If any table says that a reading was not taken
    /// outdoors, it is that reading, so that no part of the mean is published as outdoor air.
    fn describing_row(&self, hour: &Outcome<'_>, parameter: &[Series<'_>], inputs: &[Arguments]) -> u32 {
        let mut found = None;
        let window = hour.window;
        let related = parameter.iter().filter(|it| it.table != hour.series.table || it.has_same_source(hour.series));
        for Series { table, readings, .. } in related {
            let Label::Argument(column) = self.reader.tables[*table].site_status else { continue };
            let Arguments { columns, first_row, .. } = &inputs[*table];
            let statuses: &Texts = columns[column].as_dictionary();
            let names = statuses.values().as_string::<i32>();
            let first = readings.partition_point(|reading| reading.utc < window.start);
            for Reading { row, .. } in readings[first..].iter().take_while(|reading| reading.utc < window.end) {
                if statuses.key(*row as usize - first_row).is_none_or(|key| names.value(key) == OUTDOOR) {
                    continue;
                }
                if *row == window.row {
                    return window.row;
                }
                found.get_or_insert(*row);
            }
        }
        found.unwrap_or(window.row)
    }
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

//! Computes `TABLE_checked` and `TABLE_recent`: one value for each site, parameter and hour.

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, BooleanArray, DictionaryArray, Float64Array, Int64Array, TimestampSecondArray, UInt32Array,
};
use arrow::datatypes::{Int32Type, Schema};
use datafusion::common::Result;
use overlay_air_rules::HOUR_S;
use overlay_air_rules::reading::Reading;
use overlay_air_rules::warning;
use overlay_engine::series::reduction::{Arguments, Reduced, Reducer};

use super::arguments::Label;
use super::averaging::{column, text_column};
use super::instruments::{Grid, HOUR_BYTES, Outcome, Site, append, check_series, of_site};
use super::latest::Latest;
use super::site_readings::{Series, SiteReader};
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

/// The rows of the view.
#[derive(Default)]
struct Rows<'a> {
    outcomes: Vec<Outcome<'a>>,
    /// For each, the start of the last reading of its site and parameter.
    last_utc: Vec<i64>,
    /// The column `latest`. It ends with the last row that has one.
    latest: Vec<Option<f64>>,
}

impl Reducer for CheckedHours {
    fn reduce(&self, inputs: &[Arguments], output: &Schema) -> Result<Reduced> {
        let mut time_zone = self.reader.time_zones(inputs)?;
        let mut series_by_site = self.reader.sites(inputs);
        for series in &mut series_by_site {
            series.retain(|series| series.labels.daily.is_none());
        }
        let mut rows = Rows::default();
        for series in &series_by_site {
            let site = Site::new(&self.reader, inputs, series);
            for parameter in site.parameters() {
                self.add_hours(&site, parameter, &mut time_zone, &mut rows)?;
            }
        }
        let mut columns = Vec::new();
        for (name, build) in COLUMNS {
            if output.fields().find(name).is_some() {
                columns.push((name, build(&rows.outcomes, &rows.last_utc)));
            }
        }
        if output.fields().find("latest").is_some() {
            rows.latest.resize(rows.outcomes.len(), None);
            columns.push(("latest", Arc::new(Float64Array::from(rows.latest)) as ArrayRef));
        }
        Ok(Reduced { rows: UInt32Array::from_iter_values(rows.outcomes.iter().map(|row| row.window.row)), columns })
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
        rows: &mut Rows<'a>,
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
        let can_warn = self.recent_from.is_some() && warning::PARAMETERS.contains(&latest.labels.parameter);
        let mut levels = Vec::new();
        let mut outcomes = Vec::new();
        for instrument in parameter.chunk_by(Series::has_same_instrument) {
            let periods = check_series(instrument, grid, oldest, time_zone)?;
            let hours = site.outcomes(&periods)?;
            if can_warn {
                levels.extend(Latest::of_instrument(site, &periods, &hours, grid)?);
            }
            append(&mut outcomes, hours);
        }
        outcomes.retain(|outcome| outcome.readings + outcome.flagged > 0);
        if !outcomes.is_sorted_by(|a, b| a.window.start < b.window.start) {
            outcomes.sort_by_key(|outcome| outcome.window.start);
            outcomes = outcomes.chunk_by(|a, b| a.window.start == b.window.start).map(of_site).collect();
        }
        if parameter.iter().any(|series| self.may_be_elsewhere(series.table, site.inputs)) {
            for outcome in &mut outcomes {
                outcome.window.row = self.describing_row(outcome, parameter, site.inputs);
            }
        }
        if let Some(level) = outcomes.last().and_then(|newest| Latest::of_site(&levels, newest)) {
            rows.latest.resize(rows.outcomes.len() + outcomes.len() - 1, None);
            rows.latest.push(Some(level));
        }
        append(&mut rows.outcomes, outcomes);
        rows.last_utc.resize(rows.outcomes.len(), last_utc);
        Ok(())
    }

    /// Returns `false` if all rows of a table are known to be from outdoors.
    fn may_be_elsewhere(&self, table: usize, inputs: &[Arguments]) -> bool {
        let Label::Argument(column) = self.reader.tables[table].site_status else { return false };
        let statuses: &Texts = inputs[table].columns[column].as_dictionary();
        statuses.values().as_string::<i32>().iter().any(|status| status != Some(OUTDOOR))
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
    let last_times = parameter.iter().filter_map(|series| {
        let newest_first = series.readings.iter().rev().filter(|reading| reading.has_value());
        // An earlier segment of the same hour may end later.
        let from = newest_first.clone().next()?.utc - HOUR_S;
        Some((newest_first.take_while(|reading| reading.utc > from).map(Reading::last_utc).max()?, series))
    });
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

/// Builds a column from the fields of [`Rows`].
type BuildColumn = fn(&[Outcome<'_>], &[i64]) -> ArrayRef;

const COLUMNS: [(&str, BuildColumn); 26] = [
    ("source", |rows, _| text_column(rows, |row| Some(row.series.labels.source))),
    ("utc", |rows, _| instants(rows.iter().map(|row| row.window.utc).collect())),
    ("start", |rows, _| instants(rows.iter().map(|row| row.window.start).collect())),
    ("parameter", |rows, _| text_column(rows, |row| Some(row.series.labels.parameter))),
    ("unit", |rows, _| text_column(rows, |row| row.series.labels.unit)),
    ("local_time", |rows, _| column::<TimestampSecondArray, _, _>(rows, |row| Some(row.window.local))),
    ("raw", |rows, _| column::<Float64Array, _, _>(rows, |row| row.raw)),
    ("value", |rows, _| column::<Float64Array, _, _>(rows, |row| row.value)),
    ("status", |rows, _| text_column(rows, |row| Some(row.status.name()))),
    ("calibration", |rows, _| text_column(rows, |row| row.calibration)),
    ("uncalibrated", |rows, _| column::<Float64Array, _, _>(rows, |row| row.uncalibrated)),
    ("readings", |rows, _| column::<Int64Array, _, _>(rows, |row| Some(row.readings as i64))),
    ("expected", |rows, _| column::<Int64Array, _, _>(rows, |row| row.expected.map(|count| count as i64))),
    ("flagged", |rows, _| column::<Int64Array, _, _>(rows, |row| Some(row.flagged as i64))),
    ("channel_a", |rows, _| column::<Float64Array, _, _>(rows, |row| row.channels[0])),
    ("channel_b", |rows, _| column::<Float64Array, _, _>(rows, |row| row.channels[1])),
    ("humidity", |rows, _| column::<Float64Array, _, _>(rows, |row| row.humidity)),
    ("is_agency", |rows, _| column::<BooleanArray, _, _>(rows, |row| Some(row.series.limits.is_agency))),
    ("value_low", |rows, _| column::<Float64Array, _, _>(rows, |row| row.interval().map(|[low, _]| low))),
    ("value_high", |rows, _| column::<Float64Array, _, _>(rows, |row| row.interval().map(|[_, high]| high))),
    ("baseline", |rows, _| column::<Float64Array, _, _>(rows, Outcome::baseline)),
    ("correction", |rows, _| text_column(rows, |row| row.instrument().correction())),
    ("reference", |rows, _| text_column(rows, |row| row.stored?.reference.as_deref())),
    ("make", |rows, _| text_column(rows, |row| Some(row.series.make.as_str()).filter(|make| !make.is_empty()))),
    ("hours_ago", hours_ago),
    ("last_utc", |_, last_utc| instants(last_utc.to_vec())),
];

fn hours_ago(rows: &[Outcome<'_>], last_utc: &[i64]) -> ArrayRef {
    let hours = rows.iter().zip(last_utc).map(|(row, last)| (last - row.window.start).div_euclid(HOUR_S));
    Arc::new(Int64Array::from_iter_values(hours))
}

fn instants(seconds: Vec<i64>) -> ArrayRef {
    Arc::new(TimestampSecondArray::from(seconds).with_timezone("UTC"))
}

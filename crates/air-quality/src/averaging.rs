//! Reduces the readings of a series to hours and days of local standard time.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Date32Array, DictionaryArray, Float64Array, Int8Array, Int32Array,
    Int64Array, TimestampSecondArray,
};
use arrow::compute::nullif;
use arrow::datatypes::{Int32Type, Int64Type, TimestampSecondType};
use datafusion::common::{Result, internal_err};
use overlay_core::Date;
use overlay_core::aqi::{Standard, category};
use overlay_core::lengths::to_u32;
use overlay_engine::series::reduction::{Reduced, Reducer};

use super::daily_rules::{Hours, MARGIN_HOURS, Rules, Statistic};
use super::scalar::finite;
use super::time_zones::{DAY_S, HOUR_S, StandardTime};

/// The columns of [`overlay_core::readings`] that both reducers take as arguments, in order, and whether a rule covers the reading.
pub const ARGUMENTS: [&str; 9] =
    ["utc", "duration", "value", "time_zone", "parameter", "unit", "statistic", "flag", "is_flagged"];

/// The shortest duration of a daily reading. A local day has 23 hours when daylight saving time begins.
const DAILY_DURATION_MIN_S: i64 = 23 * HOUR_S;

/// The flag of a daily reading that its publisher computed from too few hours.
const INCOMPLETE_FLAG: &str = "incomplete";

/// Computes `TABLE_hourly`.
#[derive(Debug)]
pub struct Hourly;

/// Computes `TABLE_daily`.
#[derive(Debug)]
pub struct Daily {
    /// The hours of a complete day, from 1 to 24.
    pub hours_min: usize,
    /// `None` for the standard in force on each day.
    pub standard: Option<Standard>,
}

struct Hour {
    /// The first reading.
    row: usize,
    /// The start in seconds since 1970, in UTC and in local standard time.
    utc: i64,
    local: i64,
    readings: usize,
    flagged: usize,
    value: Option<f64>,
}

struct Day<'a> {
    /// The first reading.
    row: usize,
    /// Days since 1970.
    day: i64,
    duration: i64,
    hours: Option<usize>,
    is_complete: bool,
    statistic: &'a str,
    value: Option<f64>,
    mean: Option<f64>,
    aqi: Option<i32>,
    flagged: usize,
}

impl Day<'_> {
    /// Returns how well this row represents its day, compared with others of the same series and day.
    fn rank(&self, rules: &Rules) -> [bool; 5] {
        let is_published = self.hours.is_none();
        [
            self.value.is_some(),
            self.duration <= DAY_S + HOUR_S,
            self.is_complete,
            self.statistic == rules.statistic.name(),
            is_published,
        ]
    }
}

impl Reducer for Hourly {
    fn reduce(&self, arguments: &[ArrayRef], series: &[Range<usize>]) -> Result<Reduced> {
        let mut readings = Readings::new(arguments)?;
        let mut hours = Vec::new();
        for rows in series {
            hours.extend(readings.hours(rows.clone(), &readings.rules(rows.start))?);
        }
        let utc = TimestampSecondArray::from_iter_values(hours.iter().map(|hour| hour.utc)).with_timezone("UTC");
        let columns = vec![
            ("utc", Arc::new(utc) as ArrayRef),
            ("local_time", column::<TimestampSecondArray, _, _>(&hours, |hour| Some(hour.local))),
            ("value", column::<Float64Array, _, _>(&hours, |hour| hour.value)),
            ("readings", column::<Int64Array, _, _>(&hours, |hour| Some(hour.readings as i64))),
            ("flagged", column::<Int64Array, _, _>(&hours, |hour| Some(hour.flagged as i64))),
        ];
        Ok(Reduced { rows: hours.iter().map(|hour| to_u32(hour.row)).collect(), columns })
    }
}

impl Reducer for Daily {
    fn reduce(&self, arguments: &[ArrayRef], series: &[Range<usize>]) -> Result<Reduced> {
        let mut readings = Readings::new(arguments)?;
        let mut days = Vec::new();
        for rows in series {
            let rules = readings.rules(rows.start);
            let first = days.len();
            self.summarize(readings.hours(rows.clone(), &rules)?, &rules, &mut days);
            for row in rows.clone().filter(|row| readings.duration[*row] >= DAILY_DURATION_MIN_S) {
                days.push(self.pass_through(&mut readings, row, &rules)?);
            }
            // A day may have both hours and published values.
            let mut candidates = days.split_off(first);
            candidates.sort_by_key(|day| (day.day, Reverse(day.rank(&rules)), day.duration));
            candidates.dedup_by(|other, best| {
                best.flagged += if other.day == best.day { other.flagged } else { 0 };
                other.day == best.day
            });
            days.append(&mut candidates);
        }
        let columns = vec![
            ("day", column::<Date32Array, _, _>(&days, |day| i32::try_from(day.day).ok())),
            ("duration", column::<Int64Array, _, _>(&days, |day| Some(day.duration))),
            ("hours", column::<Int32Array, _, _>(&days, |day| day.hours.map(|hours| hours as i32))),
            ("complete", column::<BooleanArray, _, _>(&days, |day| Some(day.is_complete))),
            ("statistic", column::<DictionaryArray<Int32Type>, _, _>(&days, |day| Some(day.statistic))),
            ("value", column::<Float64Array, _, _>(&days, |day| day.value)),
            ("mean", column::<Float64Array, _, _>(&days, |day| day.mean)),
            ("aqi", column::<Int32Array, _, _>(&days, |day| day.aqi)),
            ("category", column::<Int8Array, _, _>(&days, |day| category(day.aqi?.into()))),
            ("flagged", column::<Int64Array, _, _>(&days, |day| Some(day.flagged as i64))),
        ];
        Ok(Reduced { rows: days.iter().map(|day| to_u32(day.row)).collect(), columns })
    }
}

impl Daily {
    /// Appends a day for each date that has one of `hours`.
    fn summarize(&self, mut hours: Vec<Hour>, rules: &Rules, days: &mut Vec<Day<'_>>) {
        // Local time can go back if a site moves or its time zone changes.
        hours.sort_by_key(|hour| hour.local);
        for same_day in hours.chunk_by(|a, b| a.local.div_euclid(DAY_S) == b.local.div_euclid(DAY_S)) {
            let day = same_day[0].local.div_euclid(DAY_S);
            let start = day * DAY_S - MARGIN_HOURS as i64 * HOUR_S;
            let mut values: Hours = [None; _];
            for hour in &hours[hours.partition_point(|hour| hour.local < start)..] {
                let Some(value) = values.get_mut(((hour.local - start) / HOUR_S) as usize) else { break };
                *value = value.or(hour.value);
            }
            let summary = rules.summarize(&values, self.hours_min);
            days.push(Day {
                row: same_day[0].row,
                day,
                duration: DAY_S,
                hours: Some(summary.hours),
                is_complete: summary.is_complete,
                statistic: rules.statistic.name(),
                value: summary.value,
                mean: summary.mean,
                aqi: self.aqi(rules, day, summary.value),
                flagged: same_day.iter().map(|hour| hour.flagged).sum(),
            });
        }
    }

    /// Converts a reading of a day or longer.
    fn pass_through<'a>(&self, readings: &mut Readings<'a>, row: usize, rules: &Rules) -> Result<Day<'a>> {
        // A publisher's day can begin at 23:00 standard time, so the date is that of its middle.
        let day = (readings.local(row)? + DAY_S / 2 - 1).div_euclid(DAY_S);
        let value = finite(&readings.value, row);
        let duration = readings.duration[row];
        let statistic = text(readings.statistic, row).unwrap_or(Statistic::Mean.name());
        let has_index = statistic == rules.statistic.name() && duration <= DAY_S + HOUR_S;
        Ok(Day {
            row,
            day,
            duration,
            hours: None,
            is_complete: value.is_some() && text(readings.flag, row) != Some(INCOMPLETE_FLAG),
            statistic,
            value,
            mean: value.filter(|_| statistic == Statistic::Mean.name()),
            aqi: self.aqi(rules, day, value.filter(|_| has_index)),
            flagged: readings.count_flagged(row..row + 1),
        })
    }

    fn aqi(&self, rules: &Rules, day: i64, value: Option<f64>) -> Option<i32> {
        let in_force = || Standard::in_effect_on(Date::from_unix_seconds(day * DAY_S)?, rules.pollutant?);
        rules.aqi(value?, self.standard.or_else(in_force)?)
    }
}

/// The [`ARGUMENTS`].
struct Readings<'a> {
    utc: &'a [i64],
    duration: &'a [i64],
    /// Null where a reading is flagged.
    value: Float64Array,
    /// The values including the flagged ones, if there are any.
    raw_value: Option<&'a Float64Array>,
    time_zone: StandardTime,
    parameter: &'a ArrayRef,
    unit: &'a ArrayRef,
    statistic: &'a ArrayRef,
    flag: &'a ArrayRef,
}

impl<'a> Readings<'a> {
    fn new(arguments: &'a [ArrayRef]) -> Result<Readings<'a>> {
        let [utc, duration, value, time_zone, parameter, unit, statistic, flag, is_flagged] = arguments else {
            return internal_err!("expected the arguments {ARGUMENTS:?}");
        };
        let utc = utc.as_primitive::<TimestampSecondType>().values();
        let duration = duration.as_primitive::<Int64Type>().values();
        let is_flagged = Some(is_flagged.as_boolean()).filter(|is_flagged| is_flagged.true_count() > 0);
        let raw_value = is_flagged.map(|_| value.as_primitive());
        let value = is_flagged.map_or(Ok(Arc::clone(value)), |is_flagged| nullif(value, is_flagged))?;
        Ok(Readings {
            utc,
            duration,
            value: value.as_primitive().clone(),
            raw_value,
            time_zone: StandardTime::new(time_zone)?,
            parameter,
            unit,
            statistic,
            flag,
        })
    }

    fn rules(&self, row: usize) -> Rules {
        Rules::new(text(self.parameter, row).unwrap_or_default(), text(self.unit, row).unwrap_or_default())
    }

    /// Counts the rows that have a value only without the rules.
    #[inline]
    fn count_flagged(&self, rows: impl Iterator<Item = usize>) -> usize {
        let is_flagged = |raw, row: usize| self.value.is_null(row) && finite(raw, row).is_some();
        self.raw_value.map_or(0, |raw| rows.filter(|row| is_flagged(raw, *row)).count())
    }

    #[inline(always)]
    fn local(&mut self, row: usize) -> Result<i64> {
        Ok(self.time_zone.local(row, self.utc[row])?.unwrap_or(self.utc[row]))
    }

    /// Averages the readings of one series that are shorter than a day, by the local hour in which they start.
    fn hours(&mut self, rows: Range<usize>, rules: &Rules) -> Result<Vec<Hour>> {
        let Readings { utc, duration, .. } = *self;
        let is_short = |row: &usize| duration[*row] < DAILY_DURATION_MIN_S;
        let mut hours = Vec::with_capacity(rows.len());
        let mut next = rows.start;
        while let Some(row) = (next..rows.end).find(is_short) {
            let local = self.local(row)?;
            let past_hour = local.rem_euclid(HOUR_S);
            next = (row + 1..rows.end).find(|later| utc[*later] >= utc[row] - past_hour + HOUR_S).unwrap_or(rows.end);
            let rows = (row..next).filter(is_short);
            let (readings, value) = rules.average(rows.clone().filter_map(|row| finite(&self.value, row)));
            let flagged = self.count_flagged(rows);
            // An hourly reading keeps its time, even where that is not a full local hour.
            let shift = if duration[row] >= HOUR_S && next == row + 1 { 0 } else { past_hour };
            hours.push(Hour { row, utc: utc[row] - shift, local: local - shift, readings, flagged, value });
        }
        Ok(hours)
    }
}

fn text(column: &ArrayRef, row: usize) -> Option<&str> {
    let dictionary = column.as_dictionary_opt::<Int32Type>()?;
    let key = dictionary.key(row)?;
    let values = dictionary.values().as_string_opt::<i32>()?;
    values.is_valid(key).then(|| values.value(key))
}

fn column<A: Array + FromIterator<Option<T>> + 'static, R, T>(rows: &[R], value: impl Fn(&R) -> Option<T>) -> ArrayRef {
    Arc::new(rows.iter().map(value).collect::<A>())
}

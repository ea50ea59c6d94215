//! Reduces the readings of a series to hours and days of local standard time, without checks. `checked_days` passes
//! checked hours to the same [`Daily`].

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Date32Array, Float64Array, Int8Array, Int32Array, Int64Array,
    StringDictionaryBuilder, TimestampSecondArray,
};
use arrow::compute::nullif;
use arrow::datatypes::{Int32Type, Int64Type, Schema, TimestampSecondType};
use datafusion::common::{Result, internal_err};
use overlay_air_rules::daily::{Hours, MARGIN_HOURS, Rules, Statistic, hours_min};
use overlay_air_rules::kind::DEPENDENT_PARAMETERS;
use overlay_air_rules::site_status::SiteStatus;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::aqi::Standard;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::lengths::to_u32;
use overlay_engine::series::reduction::{Arguments, Reduced, Reducer};

use crate::functions::scalar::finite;
use crate::functions::time_zones::StandardTime;

/// The columns of [`overlay_core::readings`] that both reducers take as arguments, in order, whether a rule covers the reading,
/// and the status of its site. If the rows are segments, the number of their values follows.
const ARGUMENTS: [&str; 10] =
    ["utc", "duration", "value", "time_zone", "parameter", "unit", "statistic", "flag", "is_flagged", "site_status"];

/// The shortest duration of a daily reading. A local day has 23 hours when daylight saving time begins.
pub const DAILY_DURATION_MIN_S: i64 = 23 * HOUR_S;

/// The flag of a daily reading that its publisher computed from too few hours.
pub const INCOMPLETE_FLAG: &str = "incomplete";

/// Computes `TABLE_hourly`.
#[derive(Debug)]
pub struct Hourly;

/// Computes `TABLE_daily` for readings that need neither checks nor calibration.
#[derive(Debug, Clone, Copy)]
pub struct Daily {
    /// The hours of a complete day, from 1 to 24, or `None` to derive them from the times of the readings.
    pub hours_min: Option<usize>,
    /// `None` for the standard in force on each day.
    pub standard: Option<Standard>,
    pub jurisdiction: Jurisdiction,
}

/// The properties that daily readings must share to be averaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DailyKind<'a> {
    pub duration_s: i64,
    pub statistic: Option<&'a str>,
    pub is_incomplete: bool,
}

pub struct Hour {
    /// The first reading.
    pub row: usize,
    /// The start in seconds since 1970, in UTC and in local standard time.
    pub utc: i64,
    pub local: i64,
    pub readings: usize,
    pub flagged: usize,
    pub value: Option<f64>,
    /// Whether the hour was observed, but had no wind to give it a direction.
    pub is_calm: bool,
    /// See [`is_hidden`].
    pub is_hidden: bool,
}

#[derive(Clone, Copy)]
pub struct Day<'a> {
    /// The reading that describes the site, which is usually the first.
    pub row: usize,
    /// Days since 1970.
    pub day: i64,
    duration: i64,
    /// `None` for a daily reading.
    pub hours: Option<usize>,
    periods: Option<usize>,
    pub is_complete: bool,
    /// Whether the jurisdiction gives the day no value, because it is incomplete.
    is_withheld: bool,
    statistic: &'a str,
    pub value: Option<f64>,
    pub mean: Option<f64>,
    pub max_hour: Option<f64>,
    interval: Option<[f64; 2]>,
    aqi: Option<i32>,
    pub flagged: usize,
}

impl Day<'_> {
    /// Returns a day that has no usable hour.
    pub fn without_value(row: usize, day: i64, rules: &Rules) -> Day<'static> {
        Day {
            row,
            day,
            duration: DAY_S,
            hours: Some(0),
            periods: Some(0),
            is_complete: false,
            is_withheld: false,
            statistic: rules.statistic.name(),
            value: None,
            mean: None,
            max_hour: None,
            interval: None,
            aqi: None,
            flagged: 0,
        }
    }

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
    fn reduce(&self, inputs: &[Arguments], _: &Schema) -> Result<Reduced> {
        let mut readings = Readings::new(&inputs[0].columns)?;
        let mut hours = Vec::new();
        for rows in readings.independent(&inputs[0].series) {
            hours.extend(readings.hours(rows.clone(), &readings.rules(rows.start))?);
        }
        Ok(reduced_hours(&hours))
    }
}

/// Returns the computed columns of `TABLE_hourly`.
pub fn reduced_hours(hours: &[Hour]) -> Reduced {
    let utc = TimestampSecondArray::from_iter_values(hours.iter().map(|hour| hour.utc)).with_timezone("UTC");
    let columns = vec![
        ("utc", Arc::new(utc) as ArrayRef),
        ("local_time", column::<TimestampSecondArray, _, _>(hours, |hour| Some(hour.local))),
        ("value", column::<Float64Array, _, _>(hours, |hour| hour.value)),
        ("readings", column::<Int64Array, _, _>(hours, |hour| Some(hour.readings as i64))),
        ("flagged", column::<Int64Array, _, _>(hours, |hour| Some(hour.flagged as i64))),
    ];
    Reduced { rows: hours.iter().map(|hour| to_u32(hour.row)).collect(), columns }
}

impl Reducer for Daily {
    fn reduce(&self, inputs: &[Arguments], _: &Schema) -> Result<Reduced> {
        let mut readings = Readings::new(&inputs[0].columns)?;
        let mut days = Vec::new();
        for rows in readings.independent(&inputs[0].series) {
            let rules = readings.rules(rows.start).under(self.jurisdiction);
            let mut published = Vec::new();
            for row in rows.clone().filter(|row| readings.duration[*row] >= DAILY_DURATION_MIN_S) {
                published.push(self.pass_through(&mut readings, row, &rules)?);
            }
            self.add_days(readings.hours(rows.clone(), &rules)?, published, &rules, &mut days);
        }
        Ok(reduced_days(&days, self.jurisdiction))
    }
}

/// Returns the columns of `TABLE_daily` that are computed for every kind of table.
pub fn reduced_days(days: &[Day<'_>], jurisdiction: Jurisdiction) -> Reduced {
    let scale = jurisdiction.index().scale();
    let columns = vec![
        ("day", column::<Date32Array, _, _>(days, |day| i32::try_from(day.day).ok())),
        ("duration", column::<Int64Array, _, _>(days, |day| Some(day.duration))),
        ("hours", column::<Int32Array, _, _>(days, |day| day.hours.map(|hours| hours as i32))),
        ("complete", column::<BooleanArray, _, _>(days, |day| Some(day.is_complete))),
        ("statistic", text_column(days, |day| Some(day.statistic))),
        ("value", column::<Float64Array, _, _>(days, |day| if day.is_withheld { None } else { day.value })),
        ("partial_value", column::<Float64Array, _, _>(days, |day| if day.is_complete { None } else { day.value })),
        ("value_low", column::<Float64Array, _, _>(days, |day| day.interval.map(|[low, _]| low))),
        ("value_high", column::<Float64Array, _, _>(days, |day| day.interval.map(|[_, high]| high))),
        ("mean", column::<Float64Array, _, _>(days, |day| day.mean)),
        ("max_hour", column::<Float64Array, _, _>(days, |day| day.max_hour)),
        ("periods", column::<Int32Array, _, _>(days, |day| day.periods.map(|periods| periods as i32))),
        ("aqi", column::<Int32Array, _, _>(days, |day| day.aqi)),
        ("category", column::<Int8Array, _, _>(days, |day| scale.category_number(day.aqi?.into()))),
        ("flagged", column::<Int64Array, _, _>(days, |day| Some(day.flagged as i64))),
    ];
    Reduced { rows: days.iter().map(|day| to_u32(day.row)).collect(), columns }
}

/// Returns whether an hour must stay out of the 8-hour means of an adjacent public day, given the `status` of its site.
pub fn is_hidden<'a>(rules: &Rules, status: impl FnOnce() -> Option<&'a str>) -> bool {
    rules.statistic == Statistic::Max8Hour
        && !status().and_then(SiteStatus::from_stored).unwrap_or_default().is_public()
}

/// Returns the date of a daily reading in days since 1970, given its start in local standard time. A publisher's day
/// can begin at 23:00 standard time, so the date is that of its middle.
pub fn day_of_daily_reading(local: i64) -> i64 {
    (local + DAY_S / 2 - 1).div_euclid(DAY_S)
}

/// Returns the hours of a complete day for a series with a reading every `interval_s`.
fn hours_min_for(interval_s: i64, jurisdiction: Jurisdiction) -> usize {
    let step_hours = (interval_s / HOUR_S).max(1) as usize;
    hours_min(jurisdiction).div_ceil(step_hours)
}

/// Returns the hours that `day` needs to be complete. A series is taken to be sampled every second or third hour only
/// if it has no row between those, from the day before to the end of the last 8-hour mean. `hours` are in local order.
fn required_hours(hours: &[Hour], day: i64, jurisdiction: Jurisdiction) -> usize {
    let end = (day + 1) * DAY_S + MARGIN_HOURS as i64 * HOUR_S;
    let from_day_before = &hours[hours.partition_point(|hour| hour.local < (day - 1) * DAY_S)..];
    let nearby = from_day_before.iter().take_while(|hour| hour.local < end);
    let is_sampled_every =
        |interval_s: i64| nearby.clone().all(|hour| (hour.utc - from_day_before[0].utc) % interval_s == 0);
    if is_sampled_every(2 * HOUR_S) {
        return hours_min_for(2 * HOUR_S, jurisdiction);
    }
    // Two readings that happen to be three hours apart must not make an 8-hour mean.
    let required = hours_min_for(3 * HOUR_S, jurisdiction);
    if is_sampled_every(3 * HOUR_S) && nearby.clone().count() >= required { required } else { hours_min(jurisdiction) }
}

impl Daily {
    /// Returns the rules for a table whose declared interval is `interval_s`.
    pub fn with_interval(self, interval_s: Option<u32>) -> Daily {
        let declared = interval_s.map(|seconds| hours_min_for(seconds.into(), self.jurisdiction));
        Daily { hours_min: self.hours_min.or(declared), ..self }
    }

    /// Appends one row for each date on which a series has `hours` or `published` values.
    pub fn add_days<'a>(&self, hours: Vec<Hour>, published: Vec<Day<'a>>, rules: &Rules, days: &mut Vec<Day<'a>>) {
        if published.is_empty() {
            return self.summarize(hours, rules, days);
        }
        let mut candidates = published;
        self.summarize(hours, rules, &mut candidates);
        candidates.sort_by_key(|day| (day.day, Reverse(day.rank(rules)), day.duration));
        for same_day in candidates.chunk_by(|a, b| a.day == b.day) {
            let mut best = same_day[0];
            let kind = (best.rank(rules), best.duration, best.statistic);
            let equals = same_day.iter().filter(|day| (day.rank(rules), day.duration, day.statistic) == kind);
            let (count, mean) = rules.kind.average(equals.filter_map(|day| day.value));
            if count > 1 {
                let Day { row, day, duration, statistic, is_complete, .. } = best;
                let kind = DailyKind { duration_s: duration, statistic: Some(statistic), is_incomplete: !is_complete };
                best = self.published(row, day, kind, mean, rules);
            }
            // A published value lacks the other statistics, which the hours or another published value may have.
            for other in same_day.iter().filter(|day| day.is_complete && day.duration <= DAY_S + HOUR_S) {
                best.mean = best.mean.or(other.mean);
                best.max_hour = best.max_hour.or(other.max_hour);
                best.aqi = best.aqi.or(other.aqi);
            }
            best.flagged = same_day.iter().map(|day| day.flagged).sum();
            days.push(best);
        }
    }

    /// Gives `days` the statistics of the lower and the upper `ends` of their hours' intervals, if all hours have them.
    ///
    /// The errors of one day have common causes, so they are not assumed to cancel.
    pub fn add_intervals(&self, ends: [Vec<Hour>; 2], rules: &Rules, days: &mut [Day<'_>]) {
        let [lows, highs] = ends.map(|hours| {
            let mut of_end = Vec::new();
            self.summarize(hours, rules, &mut of_end);
            of_end
        });
        for day in days {
            if let Ok(index) = lows.binary_search_by_key(&day.day, |low| low.day)
                && !day.is_withheld
                && lows[index].hours == day.hours
                && let (Some(value), Some(low), Some(high)) = (day.value, lows[index].value, highs[index].value)
                // An 8-hour mean may include hours of another day, whose error is unknown.
                && (low..=high).contains(&value)
            {
                day.interval = Some([low, high]);
            }
        }
    }

    /// Appends a day for each date that has one of `hours`.
    fn summarize(&self, mut hours: Vec<Hour>, rules: &Rules, days: &mut Vec<Day<'_>>) {
        // Local time can go back if a site moves or its time zone changes.
        hours.sort_by_key(|hour| hour.local);
        for same_day in hours.chunk_by(|a, b| a.local.div_euclid(DAY_S) == b.local.div_euclid(DAY_S)) {
            let day = same_day[0].local.div_euclid(DAY_S);
            let start = day * DAY_S - MARGIN_HOURS as i64 * HOUR_S;
            let mut values: Hours = [None; _];
            let nearby = &hours[hours.partition_point(|hour| hour.local < start)..];
            for (index, hour) in nearby.iter().enumerate() {
                let Some(value) = values.get_mut(((hour.local - start) / HOUR_S) as usize) else { break };
                // An hour has the status of its first reading, and its other readings may have that of the next hour.
                let may_be_hidden =
                    hour.is_hidden || (hour.readings > 1 && nearby.get(index + 1).is_some_and(|next| next.is_hidden));
                if may_be_hidden && !same_day[0].is_hidden && hour.local.div_euclid(DAY_S) != day {
                    continue;
                }
                *value = value.or(hour.value);
            }
            let calms = same_day.iter().filter(|hour| hour.is_calm).count();
            let hours_min = self.hours_min.unwrap_or_else(|| required_hours(&hours, day, self.jurisdiction));
            let summary = rules.summarize(&values, hours_min.saturating_sub(calms).max(1), day);
            let rated = if rules.rated_statistic() == rules.statistic { summary.value } else { summary.max_hour };
            days.push(Day {
                row: same_day[0].row,
                day,
                duration: DAY_S,
                hours: Some(summary.hours),
                periods: Some(summary.periods),
                is_complete: summary.is_complete,
                is_withheld: !summary.is_complete && rules.withholds_incomplete_days(),
                statistic: rules.statistic.name(),
                value: summary.value,
                mean: summary.mean,
                max_hour: summary.max_hour,
                interval: None,
                aqi: self.aqi(rules, day, rated),
                flagged: same_day.iter().map(|hour| hour.flagged).sum(),
            });
        }
    }

    /// Converts a reading of a day or longer.
    fn pass_through<'a>(&self, readings: &mut Readings<'a>, row: usize, rules: &Rules) -> Result<Day<'a>> {
        let day = day_of_daily_reading(readings.local(row)?);
        let kind = DailyKind {
            duration_s: readings.duration[row],
            statistic: text(readings.statistic, row),
            is_incomplete: text(readings.flag, row) == Some(INCOMPLETE_FLAG),
        };
        let published = self.published(row, day, kind, finite(&readings.value, row), rules);
        Ok(Day { flagged: readings.count_flagged(row..row + 1), ..published })
    }

    /// Returns the row for a value of a day or longer.
    pub fn published<'a>(
        &self,
        row: usize,
        day: i64,
        kind: DailyKind<'a>,
        value: Option<f64>,
        rules: &Rules,
    ) -> Day<'a> {
        let default = if rules.kind.is_additive() { Statistic::Sum } else { Statistic::Mean };
        let statistic = kind.statistic.unwrap_or(default.name());
        let is_exceeded =
            statistic == rules.statistic.name() && value.is_some_and(|value| rules.counts_despite_gaps(value, day));
        let has_index = statistic == rules.rated_statistic().name() && kind.duration_s <= DAY_S + HOUR_S;
        Day {
            row,
            day,
            duration: kind.duration_s,
            hours: None,
            periods: None,
            is_complete: value.is_some() && (!kind.is_incomplete || is_exceeded),
            is_withheld: false,
            statistic,
            value,
            mean: value.filter(|_| statistic == Statistic::Mean.name()),
            max_hour: value.filter(|_| statistic == Statistic::Max1Hour.name()),
            interval: None,
            aqi: self.aqi(rules, day, value.filter(|_| has_index)),
            flagged: 0,
        }
    }

    fn aqi(&self, rules: &Rules, day: i64, value: Option<f64>) -> Option<i32> {
        rules.aqi(value?, day, self.standard)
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
    counts: Option<&'a [i32]>,
    time_zone: StandardTime,
    parameter: &'a ArrayRef,
    unit: &'a ArrayRef,
    statistic: &'a ArrayRef,
    flag: &'a ArrayRef,
    site_status: &'a ArrayRef,
}

impl<'a> Readings<'a> {
    fn new(arguments: &'a [ArrayRef]) -> Result<Readings<'a>> {
        let [utc, duration, value, time_zone, parameter, unit, statistic, flag, is_flagged, site_status, counts @ ..] =
            arguments
        else {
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
            counts: counts.first().map(|counts| &counts.as_primitive::<Int32Type>().values()[..]),
            time_zone: StandardTime::new(time_zone)?,
            parameter,
            unit,
            statistic,
            flag,
            site_status,
        })
    }

    /// Returns those of `series` that can be computed alone. Other parts of the view compute the rest.
    fn independent(&self, series: &[Range<usize>]) -> Vec<Range<usize>> {
        let mut series = series.to_vec();
        series.retain(|rows| !DEPENDENT_PARAMETERS.contains(&text(self.parameter, rows.start).unwrap_or_default()));
        series
    }

    fn rules(&self, row: usize) -> Rules {
        Rules::new(text(self.parameter, row).unwrap_or_default(), text(self.unit, row).unwrap_or_default())
    }

    /// Counts the rows that have a value only without the rules.
    #[inline]
    fn count_flagged(&self, rows: impl Iterator<Item = usize>) -> usize {
        let is_flagged = |raw, row: usize| self.value.is_null(row) && finite(raw, row).is_some();
        self.raw_value
            .map_or(0, |raw| rows.filter(|row| is_flagged(raw, *row)).map(|row| self.count(row) as usize).sum())
    }

    #[inline]
    fn count(&self, row: usize) -> u32 {
        self.counts.map_or(1, |counts| counts[row].unsigned_abs())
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
            let means = rows.clone().filter_map(|row| Some((finite(&self.value, row)?, self.count(row))));
            let (readings, value) = rules.kind.of_means(means);
            let flagged = self.count_flagged(rows);
            // An hourly reading keeps its time, even where that is not a full local hour.
            let shift = if duration[row] >= HOUR_S && next == row + 1 && self.count(row) <= 1 { 0 } else { past_hour };
            hours.push(Hour {
                row,
                utc: utc[row] - shift,
                local: local - shift,
                readings,
                flagged,
                value,
                is_calm: false,
                is_hidden: is_hidden(rules, || text(self.site_status, row)),
            });
        }
        Ok(hours)
    }
}

pub fn text(column: &ArrayRef, row: usize) -> Option<&str> {
    let dictionary = column.as_dictionary_opt::<Int32Type>()?;
    let key = dictionary.key(row)?;
    let values = dictionary.values().as_string_opt::<i32>()?;
    values.is_valid(key).then(|| values.value(key))
}

/// Builds a dictionary of strings. Adjacent rows usually borrow the same one, which is then looked up once.
pub fn text_column<'a, R>(rows: &[R], value: impl Fn(&R) -> Option<&'a str>) -> ArrayRef {
    let mut builder = StringDictionaryBuilder::<Int32Type>::with_capacity(rows.len(), 0, 0);
    for run in rows.chunk_by(|a, b| value(a).map(std::ptr::from_ref) == value(b).map(std::ptr::from_ref)) {
        builder.append_options(value(&run[0]), run.len());
    }
    Arc::new(builder.finish())
}

pub fn column<A: Array + FromIterator<Option<T>> + 'static, R, T>(
    rows: &[R],
    value: impl Fn(&R) -> Option<T>,
) -> ArrayRef {
    Arc::new(rows.iter().map(value).collect::<A>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn required_on_second_day(hours: impl Iterator<Item = i64>) -> usize {
        let times = hours.map(|hour| hour * HOUR_S);
        let hours = times.map(|utc| Hour {
            row: 0,
            utc,
            local: utc,
            readings: 1,
            flagged: 0,
            value: None,
            is_calm: false,
            is_hidden: false,
        });
        required_hours(&Vec::from_iter(hours), 1, Jurisdiction::Us)
    }

    #[test]
    fn a_complete_day_has_three_quarters_of_the_sampled_hours() {
        assert_eq!(required_on_second_day(0..72), 18);
        assert_eq!(required_on_second_day((1..72).step_by(2)), 9);
        assert_eq!(required_on_second_day((0..72).step_by(3)), 6);
        assert_eq!(
            [60, HOUR_S, 4 * HOUR_S, DAY_S].map(|seconds| hours_min_for(seconds, Jurisdiction::Us)),
            [18, 18, 5, 1]
        );
    }

    #[test]
    fn gaps_do_not_lower_the_requirement() {
        assert_eq!(required_on_second_day((0..24).chain((24..48).step_by(2))), 18);
        assert_eq!(required_on_second_day([30, 33].into_iter()), 18);
    }
}

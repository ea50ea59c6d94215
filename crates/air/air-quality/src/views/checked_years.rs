//! Computes `TABLE_annual` from checked and calibrated hours, and from published days.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::{fmt, iter};

use arrow::array::{BooleanArray, Float64Array, Int32Array};
use arrow::datatypes::Schema;
use datafusion::common::Result;
use overlay_air_rules::annual::{Assessment, DailyValue, Monitor, Record, is_assessed};
use overlay_air_rules::checks::{Status, Window};
use overlay_air_rules::daily::{Statistic, hours_min};
use overlay_air_rules::limits::{Basis, Limits};
use overlay_air_rules::site_status::SiteStatus;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::Date;
use overlay_engine::series::reduction::{Arguments, Reduced, Reducer};

use super::averaging::{Daily, column, text_column};
use super::instruments::{Grid, HOUR_BYTES, Outcome, Site, append, check_series, have_same_unit, of_site_with};
use super::site_readings::{Series, SiteReader};
use crate::functions::time_zones::StandardTime;
use crate::model::network::PinnedNetwork;

/// Reduces the rows of each site to the annual statistics of its sensors together, and of each monitor of an agency.
pub struct CheckedYears {
    pub reader: SiteReader,
    pub limits: Arc<Limits>,
    /// The only year to assess, if there is one.
    pub year: Option<i32>,
    /// The time of the statement in Unix seconds.
    pub now: i64,
}

/// The input row that describes the site in a year: the last of those with the most restrictive status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Origin<'a> {
    status: SiteStatus,
    utc: i64,
    local: i64,
    row: u32,
    source: &'a str,
}

struct Row<'a> {
    origin: Origin<'a>,
    /// One of the monitor's series.
    series: &'a Series<'a>,
    year: i32,
    result: Assessment<'a>,
}

/// Returns the Unix times on which the rows of `year` depend, or `None` if they have no dates.
pub fn period_of_year(year: i32, limits: &Limits, network: &PinnedNetwork<'_>) -> Option<RangeInclusive<i64>> {
    let mut years = 1;
    for limit in limits.all().iter().filter(|limit| limit.in_force.contains(&year)) {
        if network.members.iter().any(|member| member.may_measure(|name| name == limit.parameter)) {
            years = years.max(limit.years);
        }
    }
    let next_year = u16::try_from(year).ok()?.checked_add(1)?;
    let start = Date::new(next_year.checked_sub(years.into())?, 1, 1)?.unix_seconds();
    let end = Date::new(next_year, 1, 1)?.unix_seconds();
    // Three days cover the time zone, the 8-hour means and the look-back of the checks.
    Some(start - 3 * DAY_S..=end + 3 * DAY_S - 1)
}

impl Reducer for CheckedYears {
    fn reduce(&self, inputs: &[Arguments], _: &Schema) -> Result<Reduced> {
        let mut time_zone = self.reader.time_zones(inputs)?;
        let series_by_site = self.reader.sites(inputs);
        let mut rows = Vec::new();
        for series in &series_by_site {
            let site = Site::new(&self.reader, inputs, series);
            for parameter in site.parameters() {
                for instruments in self.monitors(parameter) {
                    let outcomes = outcomes(&site, &instruments, &mut time_zone)?;
                    for unit in BTreeSet::from_iter(outcomes.chunk_by(have_same_unit).map(|run| unit_of(&run[0]))) {
                        self.add_years(&self.converted(&outcomes, unit), unit, &site, &mut rows);
                    }
                }
            }
        }
        Ok(self.reduced(&rows))
    }

    fn extra_bytes(&self, inputs: &[Arguments]) -> usize {
        // Only one instrument is checked at a time, but the outcomes of all sensors of a site are kept.
        let outcome_bytes = self.reader.estimate_hours(inputs) * size_of::<Outcome<'_>>();
        outcome_bytes.max(self.reader.count_distinct_hours(inputs) * HOUR_BYTES)
    }
}

impl CheckedYears {
    /// Divides the series of a parameter by monitor, and those into the parts that are checked together.
    fn monitors<'a>(&self, parameter: &'a [Series<'a>]) -> Vec<Vec<&'a [Series<'a>]>> {
        let mut monitors = BTreeMap::<_, Vec<_>>::new();
        for part in parameter.chunk_by(Series::is_checked_with) {
            let series = &part[0];
            let labels = series.labels;
            // EPA's daily files repeat a day without its exceptional events, such as smoke.
            let lacks_events = labels.variant.is_some_and(|variant| variant.contains("events excluded"));
            if !lacks_events && is_assessed(&self.limits, labels.parameter, labels.unit.unwrap_or_default()) {
                monitors.entry((series.limits.is_agency, monitor_id(series))).or_default().push(part);
            }
        }
        monitors.into_values().collect()
    }

    /// Returns the outcomes that can be converted to `unit`. Only the values that a [`Record`] takes are converted.
    fn converted<'a, 'b>(&self, outcomes: &'b [Outcome<'a>], unit: &str) -> Cow<'b, [Outcome<'a>]> {
        if outcomes.iter().all(|outcome| unit_of(outcome) == unit) {
            return Cow::Borrowed(outcomes);
        }
        let mut all = Vec::with_capacity(outcomes.len());
        for run in outcomes.chunk_by(have_same_unit) {
            let parameter = run[0].series.labels.parameter;
            let Some(conversion) = self.limits.conversion(parameter, unit_of(&run[0]), unit) else { continue };
            for outcome in run {
                let raw = outcome.raw.map(|raw| conversion.apply(raw));
                let value = outcome.value.map(|value| conversion.apply(value));
                let channels = outcome.channels.map(|channel| channel.map(|raw| conversion.apply(raw)));
                all.push(Outcome { raw, value, channels, ..*outcome });
            }
        }
        Cow::Owned(all)
    }

    /// Appends the rows of a monitor, given its `outcomes` converted to `unit`.
    ///
    /// Rounding depends on the unit, so each year is assessed only in the unit that most of its readings had.
    fn add_years<'a>(&'a self, outcomes: &[Outcome<'a>], unit: &'a str, site: &Site<'a>, rows: &mut Vec<Row<'a>>) {
        let Some(&Outcome { series, .. }) = outcomes.iter().find(|outcome| unit_of(outcome) == unit) else { return };
        let monitor = Monitor {
            id: monitor_id(series).unwrap_or_default(),
            parameter: series.labels.parameter,
            unit,
            record: self.record(outcomes, series),
        };
        let origins = origins(site, outcomes);
        let units = commonest_units(outcomes);
        for (&year, &own) in &origins {
            if self.year.is_some_and(|only| only != year) || units.get(&year) != Some(&unit) {
                continue;
            }
            let is_over = year_of(self.now + own.local - own.utc) > Some(year);
            for result in monitor.assess(&self.limits, year, is_over) {
                let used = origins.range(year + 1 - i32::from(result.years)..=year);
                let origin = used.fold(own, |greatest, (_, other)| greatest.max(*other));
                rows.push(Row { origin, series, year, result });
            }
        }
    }

    /// Returns the hours of `outcomes`, the days that `TABLE_daily` makes of those, and the published days. The
    /// rules for a day are those of `series`.
    fn record(&self, outcomes: &[Outcome<'_>], series: &Series<'_>) -> Record {
        let (hourly, published) = outcomes.split_at(outcomes.partition_point(|it| it.series.labels.daily.is_none()));
        let mut record = Record::default();
        let mut hours = Vec::with_capacity(hourly.len());
        for same_hour in hourly.chunk_by(|a, b| a.window.start == b.window.start) {
            let hour = of_site_with(same_hour, |_, _| true).hour();
            if let Some(value) = hour.value {
                record.add_hour(hour.utc, hour.local, value);
            } else if let Some(level) = same_hour.iter().filter_map(rejected_level).reduce(f64::max) {
                record.reject_hour(hour.local, level);
            }
            hours.push(hour);
        }
        let jurisdiction = self.limits.jurisdiction;
        let rules = series.limits.rules.under(jurisdiction);
        let daily = Daily { hours_min: None, standard: None, jurisdiction };
        let mut days = Vec::new();
        daily.with_interval(self.reader.tables[series.table].interval_s).add_days(hours, Vec::new(), &rules, &mut days);
        for day in days {
            let max_8_hours = if rules.statistic == Statistic::Max8Hour { day.value } else { None };
            for (basis, value) in iter::zip(Basis::DAILY, [day.mean, day.max_hour, max_8_hours]) {
                let Some(value) = value else { continue };
                let is_usual = basis.daily_statistic() == rules.statistic;
                let is_complete = if is_usual { day.is_complete } else { day.hours >= Some(hours_min(jurisdiction)) };
                record.add_day(basis, day.day, DailyValue { is_complete, is_published: false, value });
            }
        }
        for same_day in published.chunk_by(are_same_sensor_day) {
            add_published(&of_site_with(same_day, |_, _| true), &mut record);
        }
        record
    }

    fn reduced<'a>(&self, rows: &'a [Row<'a>]) -> Reduced {
        let statistics = Vec::from_iter(rows.iter().map(|row| row.result.statistic.as_str()));
        let verdicts = Vec::from_iter(rows.iter().map(|row| row.result.verdict));
        let limits = Vec::from_iter(rows.iter().map(|row| row.result.limit));
        let columns = vec![
            ("source", text_column(rows, |row| Some(row.origin.source))),
            ("monitor_id", text_column(rows, |row| monitor_id(row.series))),
            ("parameter", text_column(rows, |row| Some(row.series.labels.parameter))),
            ("year", column::<Int32Array, _, _>(rows, |row| Some(row.year))),
            ("statistic", text_column(&statistics, |name| Some(*name))),
            ("value", column::<Float64Array, _, _>(rows, |row| row.result.value)),
            ("unit", text_column(rows, |row| Some(row.result.unit).filter(|unit| !unit.is_empty()))),
            ("limit_value", column::<Float64Array, _, _>(&limits, |&limit| Some(limit?.value()))),
            ("verdict", text_column(&verdicts, |verdict| verdict.is_decided().then_some(verdict.name()))),
            ("reason", text_column(&verdicts, |verdict| (!verdict.is_decided()).then_some(verdict.name()))),
            ("completeness", column::<Float64Array, _, _>(rows, |row| Some(row.result.completeness))),
            ("complete", column::<BooleanArray, _, _>(rows, |row| Some(row.result.is_complete))),
            ("samples", column::<Int32Array, _, _>(rows, |row| i32::try_from(row.result.samples).ok())),
            ("years", column::<Int32Array, _, _>(rows, |row| Some(i32::from(row.result.years)))),
            ("unrounded", column::<Float64Array, _, _>(rows, |row| row.result.unrounded)),
            ("at_least", column::<Float64Array, _, _>(rows, |row| row.result.at_least)),
            ("level", column::<Float64Array, _, _>(&limits, |&limit| Some(limit?.level))),
            ("level_unit", text_column(&limits, |&limit| Some(limit?.unit.as_str()))),
            ("limit_name", text_column(&limits, |&limit| Some(limit?.name.as_str()))),
            ("limit_source", text_column(&limits, |&limit| limit?.source.as_deref())),
            ("jurisdiction", text_column(rows, |_| Some(self.limits.jurisdiction.name()))),
            ("indicative", column::<BooleanArray, _, _>(rows, |row| Some(!row.series.limits.is_agency))),
        ];
        Reduced { rows: rows.iter().map(|row| row.origin.row).collect(), columns }
    }
}

impl fmt::Debug for CheckedYears {
    /// Keeps the plans of `EXPLAIN` short.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CheckedYears").field("year", &self.year).finish_non_exhaustive()
    }
}

/// Returns the monitor of an agency's series. The sensors of a site are one monitor without an ID, so that replacing one
/// does not divide the year.
fn monitor_id<'a>(series: &Series<'a>) -> Option<&'a str> {
    if series.limits.is_agency { series.instrument } else { None }
}

/// Returns the level that all channels reached, if the checks have rejected the hour.
fn rejected_level(outcome: &Outcome<'_>) -> Option<f64> {
    if matches!(outcome.status, Status::Flagged | Status::Incomplete) {
        return None;
    }
    Some(outcome.channels.into_iter().flatten().fold(outcome.raw?, f64::min))
}

/// Returns whether both are values of sensors for one day, which are averaged.
fn are_same_sensor_day<'a>(a: &Outcome<'a>, b: &Outcome<'a>) -> bool {
    !a.series.limits.is_agency && (a.window.start, a.series.labels.daily) == (b.window.start, b.series.labels.daily)
}

/// Returns the outcomes of a monitor, with the hours before each kind of days, and then by time and precedence.
fn outcomes<'a>(site: &Site<'a>, parts: &[&'a [Series<'a>]], time_zone: &mut StandardTime) -> Result<Vec<Outcome<'a>>> {
    let mut all = Vec::new();
    for &part in parts {
        append(&mut all, site.outcomes(&check_series(part, Grid::Clock, i64::MIN, time_zone)?)?);
    }
    all.retain(|outcome| outcome.readings + outcome.flagged > 0);
    all.sort_by_key(|it| (it.series.labels.daily, it.window.start));
    Ok(all)
}

fn origins<'a>(site: &Site<'a>, outcomes: &[Outcome<'a>]) -> BTreeMap<i32, Origin<'a>> {
    let mut origins = BTreeMap::new();
    for outcome in outcomes {
        let Window { utc, local, row, .. } = outcome.window;
        let Some(year) = year_of(local) else { continue };
        let origin =
            Origin { status: site.site_status(outcome), utc, local, row, source: outcome.series.labels.source };
        let greatest = origins.entry(year).or_insert(origin);
        *greatest = origin.max(*greatest);
    }
    origins
}

/// Returns the unit in which an outcome was measured, which is empty if there is none.
fn unit_of<'a>(outcome: &Outcome<'a>) -> &'a str {
    outcome.series.labels.unit.unwrap_or_default()
}

/// Returns the unit in which most outcomes of each year were measured.
fn commonest_units<'a>(outcomes: &[Outcome<'a>]) -> BTreeMap<i32, &'a str> {
    let mut counts = BTreeMap::<_, usize>::new();
    for outcome in outcomes {
        let Some(year) = year_of(outcome.window.local) else { continue };
        *counts.entry((year, unit_of(outcome))).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| *count);
    let mut units = BTreeMap::new();
    for ((year, unit), _) in counts {
        units.insert(year, unit);
    }
    units
}

/// Adds a daily reading, unless it is longer than a day or has a statistic that no limit uses.
fn add_published(outcome: &Outcome<'_>, record: &mut Record) {
    let (Some(kind), Some(value)) = (outcome.series.labels.daily, outcome.value) else { return };
    let statistic = kind.statistic.unwrap_or(Statistic::Mean.name());
    if kind.duration_s <= DAY_S + HOUR_S
        && let Some(basis) = Basis::DAILY.into_iter().find(|basis| basis.daily_statistic().name() == statistic)
    {
        let day = outcome.window.local.div_euclid(DAY_S);
        record.add_day(basis, day, DailyValue { is_complete: !kind.is_incomplete, is_published: true, value });
    }
}

fn year_of(unix_s: i64) -> Option<i32> {
    let (year, ..) = Date::from_unix_seconds(unix_s)?.ymd();
    Some(year.into())
}

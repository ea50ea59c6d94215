//! Computes `TABLE_daily` from checked and calibrated hours.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use arrow::array::ArrayRef;
use arrow::datatypes::Schema;
use datafusion::common::Result;
use overlay_air_rules::daily::{MARGIN_HOURS, Statistic};
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_engine::series::reduction::{Arguments, Reduced, Reducer};

use super::averaging::{Daily, DailyKind, Day, Hour, reduced_days, text_column};
use super::instruments::{
    CheckedSeries, Grid, HOUR_BYTES, Outcome, SeriesPeriod, Site, append, by_time, check_series, of_site,
};
use super::site_readings::{Labels, Series, SiteReader};
use crate::functions::time_zones::StandardTime;

/// Reduces the rows of each site to the days of its sensors together, and to those of each series of an agency.
#[derive(Debug)]
pub struct CheckedDays {
    pub reader: SiteReader,
    pub daily: Daily,
}

/// The columns that tell the rows of a site and day apart.
#[derive(Clone, Copy)]
pub struct Name<'a> {
    source: &'a str,
    parameter: &'a str,
    unit: Option<&'a str>,
    monitor: Option<&'a str>,
    variant: Option<&'a str>,
}

/// The days of the view, and the name of each.
#[derive(Default)]
struct Rows<'a> {
    days: Vec<Day<'a>>,
    names: Vec<Name<'a>>,
    /// Whether the query reads `value_low` or `value_high`.
    needs_intervals: bool,
}

impl Reducer for CheckedDays {
    fn reduce(&self, inputs: &[Arguments], output: &Schema) -> Result<Reduced> {
        let mut time_zone = self.reader.time_zones(inputs)?;
        let series_by_site = self.reader.sites(inputs);
        let needs_intervals = ["value_low", "value_high"].iter().any(|name| output.fields().find(name).is_some());
        let mut rows = Rows { needs_intervals, ..Rows::default() };
        for series in &series_by_site {
            let site = Site::new(&self.reader, inputs, series);
            for parameter in site.parameters() {
                self.add_parameter(&site, parameter, &mut time_zone, &mut rows)?;
            }
        }
        let mut reduced = reduced_days(&rows.days, self.daily.jurisdiction);
        reduced.columns.extend(name_columns(&rows.names));
        Ok(reduced)
    }

    fn extra_bytes(&self, inputs: &[Arguments]) -> usize {
        self.reader.estimate_hours(inputs) * HOUR_BYTES
    }
}

impl CheckedDays {
    /// Appends the days of each series of an agency, and those of the site's sensors together. A day that several tables
    /// have is instead made from the hours of all, so that it counts once, and is complete if they are so together.
    fn add_parameter<'a>(
        &self,
        site: &Site<'a>,
        parameter: &'a [Series<'a>],
        time_zone: &mut StandardTime,
        rows: &mut Rows<'a>,
    ) -> Result<()> {
        let first = rows.days.len();
        let has_one_table = parameter.iter().all(|series| series.table == parameter[0].table);
        let mut all = Vec::new();
        for group in parameter.chunk_by(have_same_days) {
            let outcomes = self.add_group(site, group, time_zone, rows)?;
            if !has_one_table {
                all.extend(outcomes);
            }
        }
        let shared = shared_days(&all);
        if !shared.is_empty() {
            rows.retain_from(first, |day| !shared.contains(&day));
            let first_shared = rows.days.len();
            self.add_site_days(all, rows);
            rows.retain_from(first_shared, |day| shared.contains(&day));
        }
        Ok(())
    }

    /// Appends the days of series that [`have_same_days`], and returns the outcomes from which they are made.
    fn add_group<'a>(
        &self,
        site: &Site<'a>,
        group: &'a [Series<'a>],
        time_zone: &mut StandardTime,
        rows: &mut Rows<'a>,
    ) -> Result<Vec<Outcome<'a>>> {
        let mut outcomes = Vec::new();
        let mut flagged = Vec::new();
        for part in group.chunk_by(Series::is_checked_with) {
            let mut checked = check_series(part, Grid::Clock, i64::MIN, time_zone)?;
            append(&mut outcomes, site.outcomes(&checked)?);
            checked.iter_mut().for_each(|(_, periods)| periods.retain(|period| period.flagged > 0));
            flagged.extend(checked);
        }
        outcomes.retain(|outcome| outcome.readings + outcome.flagged > 0 || outcome.series.limits.is_agency);
        let first = rows.days.len();
        let daily = self.daily.with_interval(self.reader.tables[group[0].table].interval_s);
        if group.iter().all(|series| series.has_same_instrument(&group[0])) {
            rows.add_units(daily, &mut outcomes);
        } else {
            outcomes.sort_by_key(|outcome| (outcome.series.labels.unit, period_of(outcome)));
            let periods = outcomes.chunk_by(|a, b| has_same_unit(a, b) && period_of(a) == period_of(b));
            rows.add_units(daily, &mut Vec::from_iter(periods.map(of_site)));
            rows.describe_mixed_days(site, first, &outcomes);
        }
        rows.count_flagged(self.daily, first, &flagged);
        Ok(outcomes)
    }

    /// Appends the days of a site, given the outcomes of its instruments in order of precedence.
    fn add_site_days<'a>(&self, mut all: Vec<Outcome<'a>>, rows: &mut Rows<'a>) {
        all.sort_by_key(period_of);
        let mut outcomes = Vec::from_iter(all.chunk_by(|a, b| period_of(a) == period_of(b)).map(of_site));
        let mut flagged = BTreeMap::<i64, usize>::new();
        for outcome in &outcomes {
            *flagged.entry(day_of(outcome)).or_default() += outcome.flagged;
        }
        let first = rows.days.len();
        rows.add_units(self.daily, &mut outcomes);
        for day in &mut rows.days[first..] {
            day.flagged = flagged.remove(&day.day).unwrap_or(0);
        }
    }
}

/// Returns the columns of a view that have `names`.
pub fn name_columns(names: &[Name<'_>]) -> [(&'static str, ArrayRef); 5] {
    [
        ("source", text_column(names, |name| Some(name.source))),
        ("parameter", text_column(names, |name| Some(name.parameter))),
        ("unit", text_column(names, |name| name.unit)),
        ("monitor_id", text_column(names, |name| name.monitor)),
        ("variant", text_column(names, |name| name.variant)),
    ]
}

/// Returns the hours with the lower ends of their intervals as values, and with the upper ends.
fn interval_ends(outcomes: &[Outcome<'_>]) -> [Vec<Hour>; 2] {
    let mut lows = Vec::new();
    let mut highs = Vec::new();
    for outcome in outcomes.iter().filter(|outcome| outcome.series.labels.daily.is_none()) {
        let interval = outcome.interval();
        lows.push(Hour { value: interval.map(|[low, _]| low), ..outcome.hour() });
        highs.push(Hour { value: interval.map(|[_, high]| high), ..outcome.hour() });
    }
    [lows, highs]
}

/// Returns whether two series enter the same days. Agencies publish each series, whereas a sensor only stands for its
/// site, and may be replaced at any time.
fn have_same_days<'a>(a: &Series<'a>, b: &Series<'a>) -> bool {
    let is_same_monitor = if a.limits.is_agency { a.has_same_instrument(b) } else { a.table == b.table };
    is_same_monitor && a.agency_alternative() == b.agency_alternative()
}

fn has_same_unit<'a>(a: &Outcome<'a>, b: &Outcome<'a>) -> bool {
    std::ptr::eq(a.series, b.series) || a.series.labels.unit == b.series.labels.unit
}

fn day_of(outcome: &Outcome<'_>) -> i64 {
    outcome.window.local.div_euclid(DAY_S)
}

fn period_of<'a>(outcome: &Outcome<'a>) -> (Option<DailyKind<'a>>, i64) {
    (outcome.series.labels.daily, outcome.window.start)
}

/// Returns the days whose statistic may use `outcomes` of more than one table.
fn shared_days(outcomes: &[Outcome<'_>]) -> BTreeSet<i64> {
    let mut first_tables = BTreeMap::new();
    let mut shared = BTreeSet::new();
    for outcome in outcomes {
        let table = outcome.series.table;
        let has_margin = outcome.series.limits.rules.statistic == Statistic::Max8Hour;
        let margin_s = if has_margin { MARGIN_HOURS as i64 * HOUR_S } else { 0 };
        for day in [-margin_s, margin_s].map(|offset_s| (outcome.window.local + offset_s).div_euclid(DAY_S)) {
            if *first_tables.entry(day).or_insert(table) != table {
                shared.insert(day);
            }
        }
    }
    shared
}

impl<'a> Rows<'a> {
    fn add_units(&mut self, daily: Daily, outcomes: &mut [Outcome<'a>]) {
        if outcomes.chunk_by(has_same_unit).nth(1).is_some() {
            outcomes.sort_by_key(|outcome| outcome.series.labels.unit);
        }
        for same_unit in outcomes.chunk_by(has_same_unit) {
            self.add_days(daily, same_unit);
        }
    }

    /// Appends a row for each day of `outcomes`, which have one unit. There is at least one.
    fn add_days(&mut self, daily: Daily, outcomes: &[Outcome<'a>]) {
        let rules = &outcomes[0].series.limits.rules.under(daily.jurisdiction);
        let mut hours = Vec::with_capacity(outcomes.len());
        let mut published = Vec::new();
        // By day and by whether it is published: the common name of the outcomes with a value, or else of all.
        let mut names = HashMap::<(i64, bool), (bool, Name<'a>)>::new();
        let mut previous = None;
        for outcome in outcomes {
            let Outcome { series, value, window, .. } = *outcome;
            let day = day_of(outcome);
            match series.labels.daily {
                None => hours.push(outcome.hour()),
                Some(kind) => published.push(daily.published(window.row as usize, day, kind, value, rules)),
            }
            // Most hours of a day would only confirm its name.
            if previous.replace((day, std::ptr::from_ref(series), outcome.is_pair, value.is_some())) == previous {
                continue;
            }
            let name = Name::of_outcome(outcome);
            let (has_value, common) = names.entry((day, series.labels.daily.is_some())).or_insert((false, name));
            if value.is_some() && !*has_value {
                *has_value = true;
                *common = name;
            } else if value.is_some() == *has_value {
                *common = common.shared_with(name, series.instrument);
            }
        }
        let first = self.days.len();
        daily.add_days(hours, published, rules, &mut self.days);
        if self.needs_intervals && outcomes.iter().any(|outcome| outcome.errors.is_some()) {
            daily.add_intervals(interval_ends(outcomes), rules, &mut self.days[first..]);
        }
        // Every day is made from outcomes, so it has a name.
        self.names.extend(self.days[first..].iter().map(|day| names[&(day.day, day.hours.is_none())].1));
    }

    /// Removes the rows from `first` whose day does not meet `condition`.
    fn retain_from(&mut self, first: usize, condition: impl Fn(i64) -> bool) {
        for (day, name) in self.days.split_off(first).into_iter().zip(self.names.split_off(first)) {
            if condition(day.day) {
                self.days.push(day);
                self.names.push(name);
            }
        }
    }

    /// Removes the monitor from those days from `first` that have `outcomes` of several instruments. Such a day takes the
    /// most restrictive status of its hours, so that no part of its value is shown as outdoor air.
    fn describe_mixed_days(&mut self, site: &Site<'a>, first: usize, outcomes: &[Outcome<'a>]) {
        let mut by_day = BTreeMap::<i64, Vec<&Outcome<'a>>>::new();
        for outcome in outcomes {
            by_day.entry(day_of(outcome)).or_default().push(outcome);
        }
        for (day, name) in self.days[first..].iter_mut().zip(&mut self.names[first..]) {
            let own = &by_day[&day.day];
            if own.iter().any(|outcome| !outcome.series.has_same_instrument(own[0].series))
                && let Some(strictest) = own.iter().min_by_key(|outcome| Reverse(site.site_status(outcome)))
            {
                name.monitor = None;
                day.row = strictest.window.row as usize;
            }
        }
    }

    /// Adds flagged readings to the row of their day and unit among those from `first`, or to a new one without a value.
    fn count_flagged(&mut self, daily: Daily, first: usize, checked: &[CheckedSeries<'a>]) {
        let periods = by_time(checked);
        if periods.is_empty() {
            return;
        }
        let mut indices: HashMap<_, _> =
            (first..self.days.len()).map(|index| ((self.days[index].day, self.names[index].unit), index)).collect();
        for SeriesPeriod { series, period } in periods {
            let day = period.window.local.div_euclid(DAY_S);
            let name = Name::of(series);
            let index = *indices.entry((day, name.unit)).or_insert(self.days.len());
            if index == self.days.len() {
                let rules = series.limits.rules.under(daily.jurisdiction);
                self.days.push(Day::without_value(period.window.row as usize, day, &rules));
                self.names.push(name);
            }
            self.days[index].flagged += period.flagged;
        }
    }
}

impl<'a> Name<'a> {
    pub fn of(series: &Series<'a>) -> Name<'a> {
        let Labels { source, parameter, unit, monitor, variant, .. } = series.labels;
        Name { source, parameter, unit, monitor, variant }
    }

    fn of_outcome(outcome: &Outcome<'a>) -> Name<'a> {
        let name = Name::of(outcome.series);
        if !outcome.is_pair {
            return name;
        }
        let (_, _, shared_variant) = outcome.series.alternative;
        Name { monitor: outcome.series.instrument, variant: shared_variant, ..name }
    }

    /// Returns the name of a value that is made from two series of `instrument`.
    fn shared_with(self, other: Name<'a>, instrument: Option<&'a str>) -> Name<'a> {
        Name {
            monitor: if self.monitor == other.monitor { self.monitor } else { instrument },
            variant: if self.variant == other.variant { self.variant } else { None },
            ..self
        }
    }
}

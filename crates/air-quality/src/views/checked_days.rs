//! Computes `TABLE_daily` from checked and calibrated hours.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use arrow::array::{ArrayRef, DictionaryArray};
use arrow::datatypes::Int32Type;
use datafusion::common::Result;
use overlay_air_rules::DAY_S;
use overlay_air_rules::checks::Window;
use overlay_engine::series::reduction::{Reduced, Reducer};

use super::averaging::{Daily, Day, Hour, column, reduced_days};
use super::instruments::{Grid, Outcome, SeriesPeriod, Site, check_series};
use super::site_readings::{Layout, Series};
use crate::functions::time_zones::StandardTime;

type Texts = DictionaryArray<Int32Type>;

/// Reduces the rows of each site to the days of its instruments.
#[derive(Debug)]
pub struct CheckedDays {
    pub layout: Layout,
    pub daily: Daily,
}

/// The columns that tell the rows of a site, source and day apart.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Name<'a> {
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
}

impl Reducer for CheckedDays {
    fn reduce(&self, arguments: &[ArrayRef], sites: &[Range<usize>]) -> Result<Reduced> {
        let mut time_zone = StandardTime::new(&arguments[self.layout.time_zone])?;
        let series_by_site = Vec::from_iter(sites.iter().map(|site| self.layout.series(arguments, site.clone())));
        let mut rows = Rows::default();
        for (site, series) in sites.iter().zip(&series_by_site) {
            let site = Site::new(&self.layout, arguments, site.start, series);
            for parameter in site.parameters() {
                let instruments = parameter
                    .chunk_by(|a, b| a.has_same_instrument(b) && a.agency_alternative() == b.agency_alternative());
                for instrument in instruments {
                    self.add_instrument(&site, instrument, &mut time_zone, &mut rows)?;
                }
            }
        }
        let mut reduced = reduced_days(&rows.days);
        reduced.columns.extend([
            ("parameter", column::<Texts, _, _>(&rows.names, |name| Some(name.parameter))),
            ("unit", column::<Texts, _, _>(&rows.names, |name| name.unit)),
            ("monitor_id", column::<Texts, _, _>(&rows.names, |name| name.monitor)),
            ("variant", column::<Texts, _, _>(&rows.names, |name| name.variant)),
        ]);
        Ok(reduced)
    }

    fn extra_bytes(&self, arguments: &[ArrayRef], sites: &[Range<usize>]) -> usize {
        self.layout.hours_bytes(arguments, sites)
    }
}

impl CheckedDays {
    fn add_instrument<'a>(
        &self,
        site: &Site<'a>,
        instrument: &'a [Series<'a>],
        time_zone: &mut StandardTime,
        rows: &mut Rows<'a>,
    ) -> Result<()> {
        let mut by_unit = BTreeMap::<Option<&str>, Vec<Outcome<'a>>>::new();
        let mut flagged = Vec::new();
        for same_kind in instrument.chunk_by(|a, b| a.labels.daily == b.labels.daily) {
            let periods = check_series(same_kind, Grid::Clock, i64::MIN, time_zone)?;
            for outcome in site.outcomes(&periods)? {
                if outcome.readings + outcome.flagged > 0 || outcome.series.limits.is_agency {
                    by_unit.entry(outcome.series.labels.unit).or_default().push(outcome);
                }
            }
            flagged.extend(periods.into_iter().filter(|it| it.period.flagged > 0));
        }
        let first = rows.days.len();
        for outcomes in by_unit.values() {
            self.add_days(outcomes, rows);
        }
        rows.count_flagged(first, &flagged);
        Ok(())
    }

    /// Appends a row for each day of `outcomes`, which are of one instrument and unit. There is at least one.
    fn add_days<'a>(&self, outcomes: &[Outcome<'a>], rows: &mut Rows<'a>) {
        let Series { limits, instrument, .. } = outcomes[0].series;
        let rules = &limits.rules;
        let mut hours = Vec::new();
        let mut published = Vec::new();
        // By day and by whether it is published: the common name of the outcomes with a value, or else of all.
        let mut names = HashMap::<(i64, bool), (bool, Name<'a>)>::new();
        for outcome in outcomes {
            let Outcome { series, value, readings, window, .. } = *outcome;
            let Window { utc, local, .. } = window;
            let row = window.row as usize;
            let day = local.div_euclid(DAY_S);
            match series.labels.daily {
                None => hours.push(Hour { row, utc, local, readings, flagged: 0, value }),
                Some(kind) => published.push(self.daily.published(row, day, kind, value, rules)),
            }
            let name = Name::of_outcome(outcome);
            let (has_value, common) = names.entry((day, series.labels.daily.is_some())).or_insert((false, name));
            if value.is_some() && !*has_value {
                *has_value = true;
                *common = name;
            } else if value.is_some() == *has_value {
                *common = common.shared_with(name, *instrument);
            }
        }
        let first = rows.days.len();
        self.daily.add_days(hours, published, rules, &mut rows.days);
        // Every day is made from outcomes, so it has a name.
        rows.names.extend(rows.days[first..].iter().map(|day| names[&(day.day, day.hours.is_none())].1));
    }
}

impl<'a> Rows<'a> {
    /// Adds flagged readings to the row of their series among those from `first`, or to a new one without a value.
    fn count_flagged(&mut self, first: usize, periods: &[SeriesPeriod<'a>]) {
        if periods.is_empty() {
            return;
        }
        let mut indices: HashMap<_, _> =
            (first..self.days.len()).map(|index| ((self.days[index].day, self.names[index]), index)).collect();
        for SeriesPeriod { series, period } in periods {
            let day = period.window.local.div_euclid(DAY_S);
            let name = Name::of(series);
            let index = *indices.entry((day, name)).or_insert(self.days.len());
            if index == self.days.len() {
                self.days.push(Day::without_value(period.window.row as usize, day, &series.limits.rules));
                self.names.push(name);
            }
            self.days[index].flagged += period.flagged;
        }
    }
}

impl<'a> Name<'a> {
    fn of(series: &Series<'a>) -> Name<'a> {
        let labels = series.labels;
        Name { parameter: labels.parameter, unit: labels.unit, monitor: labels.monitor, variant: labels.variant }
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

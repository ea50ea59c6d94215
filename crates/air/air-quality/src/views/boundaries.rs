//! Finds the places at which the segments of a view must end, so that their readings are treated alike: the limits of
//! the checks, the ends of flags, the changes of sites, and the hours of time zones or of `NAME_recent`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{Float64Type, Int64Type, TimestampSecondType};
use datafusion::common::Result;
use overlay_air_rules::checks::Limits;
use overlay_air_rules::kind::Kind;
use overlay_air_rules::reading::Reading;
use overlay_air_rules::warning::LATEST_S;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::declaration::Checks;
use overlay_engine::segment::{Boundaries, BoundarySource, SeriesBoundaries};
use overlay_engine::series::LookupTarget;
use overlay_functions::datetime::calendar::SECOND;
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;

use super::arguments::{Label, SegmentArguments};
use super::averaging::DAILY_DURATION_MIN_S;
use crate::functions::scalar::finite;
use crate::model::lookups::FlagRules;
use crate::model::site_columns::Sites;

/// The time between the instants at which the standard offset of a time zone is looked up.
const OFFSET_STEP_S: usize = 90 * DAY_S as usize;

/// The Unix times, from 1970 to 2096, outside of which that offset is taken not to change.
const OFFSET_TIMES: RangeInclusive<i64> = 0..=4_000_000_000;

/// The boundaries of one scan. The indices are those of the columns of its survey.
#[derive(Debug)]
pub struct ScanBoundaries {
    /// The boundaries that are known without reading a table.
    pub known: Boundaries,
    pub flags: Option<Arc<FlagRules>>,
    pub sites: Arc<Sites>,
    /// The seconds from the start of a reading to its stored time.
    pub shift_s: i64,
    /// The Unix times of the table's first and last row.
    pub times: RangeInclusive<i64>,
    pub site: Label,
    pub time_zone: Label,
    pub values: Vec<SurveyedValue>,
    /// For hours that end with the last reading: the indices of `utc` and the duration.
    pub rolling: Option<(usize, usize)>,
    pub last_readings: Arc<LastReadings>,
    pub found: Mutex<BTreeSet<Found>>,
}

/// A column of values.
#[derive(Debug)]
pub struct SurveyedValue {
    /// The index in the table.
    pub column: usize,
    pub checks: Checks,
    pub parameter: Label,
    pub unit: Label,
    /// For hours that end with the last reading: the index of the mean, and those of its times.
    pub readings: Option<(usize, SegmentArguments)>,
}

/// The start of the last reading by site and parameter, in all tables of one part of a view.
#[derive(Debug, Default)]
pub struct LastReadings(Mutex<BTreeMap<(String, String), i64>>);

/// The labels of some rows of a site.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Found {
    /// `None` stands for all sites.
    site: Option<String>,
    time_zone: Option<String>,
    /// The parameter and the unit of each value.
    names: Vec<[String; 2]>,
}

impl ScanBoundaries {
    /// Returns whether the boundaries depend on the rows of the table.
    pub fn needs_survey(&self) -> bool {
        self.rolling.is_some() || self.labels().any(|label| matches!(label, Label::Argument(_)))
    }

    fn labels(&self) -> impl Iterator<Item = &Label> {
        self.values.iter().flat_map(|value| [&value.parameter, &value.unit]).chain([&self.time_zone])
    }

    fn labels_of(&self, site: Option<&str>, columns: &[ArrayRef], row: usize) -> Found {
        let names = self.values.iter().map(|value| [&value.parameter, &value.unit]);
        Found {
            site: site.map(str::to_owned),
            time_zone: self.time_zone.get(columns, row).map(str::to_owned),
            names: names.map(|pair| pair.map(|it| it.get(columns, row).unwrap_or_default().to_owned())).collect(),
        }
    }

    /// Records the last reading among `rows` of the survey, which have the labels `found`.
    fn find_last_readings(&self, found: &Found, columns: &[ArrayRef], rows: std::ops::Range<usize>) {
        let (Some((utc, duration)), Some(site)) = (self.rolling, &found.site) else { return };
        let times = columns[utc].as_primitive::<TimestampSecondType>().values();
        let durations = columns[duration].as_primitive::<Int64Type>().values();
        let mut all = lock(&self.last_readings.0);
        for (value, [parameter, _]) in self.values.iter().zip(&found.names) {
            let Some((mean, arguments)) = &value.readings else { continue };
            let means = columns[*mean].as_primitive::<Float64Type>();
            let segments = arguments.bind(columns);
            let last = all.entry((site.clone(), parameter.clone())).or_insert(i64::MIN);
            for row in rows.clone().rev().filter(|row| durations[*row] < DAILY_DURATION_MIN_S) {
                if times[row].saturating_add(HOUR_S) > *last
                    && let Some(mean) = finite(means, row)
                {
                    *last = segments.complete(Reading::new(times[row], mean), row).last_utc().max(*last);
                }
            }
        }
    }

    /// Returns the boundaries of a site, or of all sites for `None`. A table without a tag for sites has only those.
    fn of_site<'a>(all: &'a mut Boundaries, site: Option<&str>) -> &'a mut SeriesBoundaries {
        match site {
            Some(site) if all.tag.is_some() => all.by_tag.entry(site.to_owned()).or_default(),
            _ => &mut all.common,
        }
    }

    /// Starts a segment with the readings that start at the Unix time `start`, or whole hours from it.
    fn add_phase(&self, all: &mut Boundaries, site: Option<&str>, start: i64) {
        let phase = start.saturating_add(self.shift_s).rem_euclid(HOUR_S);
        if phase > 0 {
            Self::of_site(all, site).phases.insert(phase as u16);
        }
    }

    fn standard_offsets_s(&self, time_zone: &str) -> BTreeSet<i64> {
        // The reducer reports an unknown time zone.
        let rules = time_zone.parse().unwrap_or(TimeZoneRules::UTC);
        let [first, last] =
            [self.times.start(), self.times.end()].map(|time| *time.clamp(OFFSET_TIMES.start(), OFFSET_TIMES.end()));
        let times = (first..last).step_by(OFFSET_STEP_S).chain([last]);
        times.map(|time| rules.standard_offset_at(time * SECOND) / SECOND).collect()
    }

    fn add_limits(&self, all: &mut Boundaries, found: &BTreeSet<Found>) {
        let mut sites_by_name = BTreeMap::<_, Vec<_>>::new();
        for Found { site, names, .. } in found {
            names.iter().enumerate().for_each(|name| sites_by_name.entry(name).or_default().push(site.as_deref()));
        }
        for ((index, [parameter, unit]), sites) in sites_by_name {
            let value = &self.values[index];
            let limits = Limits::new(parameter, unit, &value.checks, None, false);
            let of_column = all.values.entry(value.column).or_default();
            // The table may also have monitors, which have no declared limits.
            let of_monitor = Limits::new(parameter, unit, &Checks::default(), None, true);
            for range in limits.decisive_ranges().into_iter().chain(of_monitor.decisive_ranges()) {
                of_column.separate(*range.start(), *range.end());
            }
            if matches!(limits.rules.kind, Kind::Amount | Kind::Level) {
                sites.into_iter().for_each(|site| Self::of_site(all, site).has_constant_values = true);
            }
        }
    }
}

impl LookupTarget for ScanBoundaries {
    fn load(&self, rows: &RecordBatch) -> Result<()> {
        let columns = rows.columns();
        let mut starts = BTreeSet::from([0, rows.num_rows()]);
        for label in self.labels().chain([&self.site]) {
            let Label::Argument(index) = label else { continue };
            let keys = columns[*index].as_any_dictionary().keys();
            starts.extend(arrow::compute::partition(&[keys.slice(0, keys.len())])?.ranges().iter().map(|run| run.end));
        }
        for (&start, &end) in starts.iter().zip(starts.iter().skip(1)) {
            let found = self.labels_of(self.site.get(columns, start), columns, start);
            self.find_last_readings(&found, columns, start..end);
            lock(&self.found).insert(found);
        }
        Ok(())
    }

    fn is_incremental(&self) -> bool {
        true
    }
}

impl BoundarySource for ScanBoundaries {
    fn boundaries(&self) -> Result<Boundaries> {
        let mut all = self.known.clone();
        let mut found = lock(&self.found);
        if !self.needs_survey() {
            found.insert(self.labels_of(None, &[], 0));
        }
        self.add_limits(&mut all, &found);

        let mut instants = self.sites.changes()?;
        if let Some(flags) = &self.flags {
            instants.extend(flags.changes()?);
        }
        for (site, start) in instants {
            let stored = start.saturating_add(self.shift_s);
            if self.times.contains(&stored) {
                Self::of_site(&mut all, Some(site)).instants.insert(stored);
            }
        }

        let stated = found.iter().map(|it| (it.site.as_deref(), it.time_zone.as_deref().unwrap_or("UTC")));
        let described = self.sites.time_zones()?.into_iter().map(|(site, time_zone)| (Some(site), time_zone));
        let mut offsets = BTreeMap::new();
        for (site, time_zone) in stated.chain(described) {
            for offset_s in offsets.entry(time_zone).or_insert_with(|| self.standard_offsets_s(time_zone)).iter() {
                self.add_phase(&mut all, site, -offset_s);
            }
        }
        for ((site, _), last) in lock(&self.last_readings.0).iter().filter(|(_, last)| **last > i64::MIN) {
            self.add_phase(&mut all, Some(site), last + 1);
            // The newest hour has the position of its last reading.
            Self::of_site(&mut all, Some(site)).instants.insert(last + self.shift_s);
            Self::of_site(&mut all, Some(site)).instants.insert(last - LATEST_S + self.shift_s);
        }
        Ok(all)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

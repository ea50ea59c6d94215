//! Decides when an index needs a warning beside it, because the latest readings of particles are much worse.
//!
//! An index averages up to 24 hours, and smoke arrives in minutes. `TABLE_current`, and so the console and the alerts,
//! and the public page all call [`warnings`]. The rule is specified in `docs/analyse/views.md`.

use overlay_core::air_index::AirIndex;
use serde::{Deserialize, Serialize};

use crate::area::{DEGREE_KM, distance_km};
use crate::checks::Limits;
use crate::indices::hourly_index;
use crate::kind::WeightedMean;
use crate::reading::Reading;
use crate::units::Unit;

/// The parameters that can have a warning.
pub const PARAMETERS: [&str; 2] = ["PM2.5", "PM10"];
/// The time before the last reading whose readings must confirm it: five minutes, and a margin for late ones.
pub const LATEST_S: i64 = 330;

/// A level is much worse than another if it is this many times as high.
pub const MUCH_WORSE_RATIO: f64 = 1.5;
/// This ratio suffices if the index reassures and the level does not, unless it only sets working neighbours apart.
const WORSE_RATIO: f64 = 1.1;
/// The least and the greatest number of neighbours, and their greatest distance.
const NEIGHBOURS_MIN: usize = 2;
const NEIGHBOURS_MAX: usize = 8;
const NEIGHBOUR_KM_MAX: f64 = 15.0;

/// The present state of one parameter at a site. A stale site has no `category` or `latest`.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct SiteLevel {
    /// The position in degrees, if the site measures the ambient air.
    pub latitude: Option<f64>,
    pub longitude: Option<f64>,
    /// Whether the site may cause warnings at others.
    pub is_public: bool,
    /// The unit of `value` and `latest`.
    pub unit: Option<String>,
    /// The mean that the index rates, and the category of the index. For PM10, that of PM2.5 counts if it is worse.
    pub value: Option<f64>,
    pub category: Option<i8>,
    /// The calibrated [`latest_level`], or the newest hour of hourly readings.
    pub latest: Option<f64>,
}

/// A level in a worse category than the index of a site.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Warning {
    pub kind: WarningKind,
    pub parameter: &'static str,
    /// The level in µg/m³.
    pub value: f64,
    /// The index that the level would have if it lasted, and its category.
    pub aqi: i32,
    pub category: i8,
}

/// The evidence for a warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum WarningKind {
    /// The latest readings of the site.
    Rising,
    /// The latest readings of its public neighbours.
    Nearby,
}

/// The warnings that correct the headline of an area.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct AreaWarning {
    /// The median of the warnings, or that of all sites if they are widespread. Of two in the middle, it is the upper.
    pub aqi: i32,
    pub category: i8,
    pub sensors: usize,
    /// Whether half of the sites have one, or the median site needs stricter advice once each warning replaces its index.
    pub is_widespread: bool,
}

/// A public site with a latest level.
struct Neighbour {
    site: usize,
    position: (f64, f64),
    micrograms: f64,
    is_rising: bool,
}

/// Returns the warning of each of `sites` for a parameter.
pub fn warnings(index: AirIndex, parameter: &str, sites: &[SiteLevel]) -> Vec<Option<Warning>> {
    let Some(parameter) = PARAMETERS.into_iter().find(|name| *name == parameter) else {
        return vec![None; sites.len()];
    };
    let mut warnings = Vec::new();
    for site in sites {
        let latest = site.micrograms(site.latest);
        warnings.push(latest.and_then(|level| site.warning(index, WarningKind::Rising, parameter, level)));
    }
    let mut neighbours = neighbours(sites);
    if !neighbours.iter().any(|neighbour| is_polluted(parameter, neighbour.micrograms)) {
        return warnings;
    }
    for neighbour in &mut neighbours {
        neighbour.is_rising = warnings[neighbour.site].is_some();
    }
    for (number, site) in sites.iter().enumerate() {
        let own = warnings[number];
        // A sensor that fails while smoke arrives keeps a level between clean air and the smoke.
        if own.is_none_or(|own| is_reassuring(index, own.category))
            && let Some(position) = site.position()
            && let Some(level) = level_around(number, position, &neighbours)
            && let Some(nearby) = site.warning(index, WarningKind::Nearby, parameter, level)
            && (own.is_none() || !is_reassuring(index, nearby.category))
        {
            warnings[number] = Some(nearby);
        }
    }
    warnings
}

/// Returns for each of `sites` whether it has too few working neighbours to be warned by them.
///
/// A blocked sensor reads like clean air, so the readings of such a site cannot rule out smoke.
pub(crate) fn isolated(sites: &[SiteLevel]) -> Vec<bool> {
    let neighbours = neighbours(sites);
    let mut isolated = Vec::new();
    for (number, site) in sites.iter().enumerate() {
        let last = site.position().and_then(|at| within_reach(number, at, &neighbours).nth(NEIGHBOURS_MIN - 1));
        isolated.push(last.is_none());
    }
    isolated
}

/// Returns whether the advice of a category tells most people to carry on as usual.
pub fn is_reassuring(index: AirIndex, category: i8) -> bool {
    category <= if index == AirIndex::Eu { 3 } else { 2 }
}

/// Returns the lower of the reading at the Unix time `last` and the mean of the [`LATEST_S`] before it, so that a single
/// spike does not count. If only one of them exists, it is that. No element of `readings` may span either time.
pub fn latest_level(limits: &Limits, readings: &[Reading<'_>], last: i64) -> Option<f64> {
    let mut earlier = WeightedMean::default();
    let mut newest = WeightedMean::default();
    for reading in readings.iter().rev().take_while(|reading| reading.utc >= last - LATEST_S) {
        if limits.accepts(reading) {
            let part = if reading.utc < last { &mut earlier } else { &mut newest };
            part.add(reading.value, reading.count);
        }
    }
    [earlier.mean(), newest.mean()].into_iter().flatten().reduce(f64::min)
}

/// Combines the latest levels of two channels. If one is much worse, it counts alone: a dead channel looks healthy until
/// smoke arrives, whereas one that fails high soon fails the check of its hour.
pub fn level_of_channels(a: f64, b: f64) -> f64 {
    if a.max(b) >= MUCH_WORSE_RATIO * a.min(b) { a.max(b) } else { a.midpoint(b) }
}

/// Returns whether a level in µg/m³ can cause a warning. The limit is the same under every index.
pub(crate) fn is_polluted(parameter: &str, micrograms: f64) -> bool {
    hourly_index(AirIndex::Us, parameter, micrograms, Unit::MICROGRAMS) > Some(100)
}

/// Returns the sites that can warn others, sorted by latitude.
fn neighbours(sites: &[SiteLevel]) -> Vec<Neighbour> {
    let mut neighbours = Vec::new();
    for (number, site) in sites.iter().enumerate() {
        if site.is_public
            && let Some((position, micrograms)) = site.position().zip(site.micrograms(site.latest))
        {
            neighbours.push(Neighbour { site: number, position, micrograms, is_rising: false });
        }
    }
    neighbours.sort_by(|a, b| a.position.0.total_cmp(&b.position.0));
    neighbours
}

/// Returns those of the [`neighbours`] within [`NEIGHBOUR_KM_MAX`] of a site, with their distances in kilometres.
fn within_reach(site: usize, position: (f64, f64), all: &[Neighbour]) -> impl Iterator<Item = (f64, &Neighbour)> {
    let degrees = NEIGHBOUR_KM_MAX / DEGREE_KM;
    let first = all.partition_point(|other| other.position.0 < position.0 - degrees);
    let end = all.partition_point(|other| other.position.0 <= position.0 + degrees);
    all[first..end].iter().filter_map(move |other| {
        let km = distance_km(position, other.position);
        (other.site != site && km <= NEIGHBOUR_KM_MAX).then_some((km, other))
    })
}

/// Returns the level that half of the nearest neighbours reach, and at least two, so that one failed sensor causes no
/// warning. An only neighbour counts while it is rising. `neighbours` are sorted by latitude.
fn level_around(site: usize, position: (f64, f64), neighbours: &[Neighbour]) -> Option<f64> {
    let mut near = Vec::from_iter(within_reach(site, position, neighbours));
    if let [(_, only)] = near[..] {
        return only.is_rising.then_some(only.micrograms);
    }
    if near.len() > NEIGHBOURS_MAX {
        // Ties are broken by level, so that the order of the sites does not matter.
        near.select_nth_unstable_by(NEIGHBOURS_MAX, |a, b| {
            a.0.total_cmp(&b.0).then(b.1.micrograms.total_cmp(&a.1.micrograms))
        });
        near.truncate(NEIGHBOURS_MAX);
    }
    near.sort_by(|(_, a), (_, b)| b.micrograms.total_cmp(&a.micrograms));
    let (_, deciding) = near.get(near.len().div_ceil(2).max(NEIGHBOURS_MIN) - 1)?;
    Some(deciding.micrograms)
}

impl SiteLevel {
    fn position(&self) -> Option<(f64, f64)> {
        self.latitude.zip(self.longitude)
    }

    pub(crate) fn micrograms(&self, value: Option<f64>) -> Option<f64> {
        self.unit.as_deref()?.parse::<Unit>().ok()?.scale(value?, Unit::MICROGRAMS)
    }

    /// Returns a warning if `level`, in µg/m³, is much worse than the index of this site.
    fn warning(&self, index: AirIndex, kind: WarningKind, parameter: &'static str, level: f64) -> Option<Warning> {
        if !is_polluted(parameter, level) {
            return None;
        }
        let aqi = hourly_index(index, parameter, level, Unit::MICROGRAMS)?;
        let category = index.scale().category_number(aqi.into())?;
        if Some(category) <= self.category {
            return None;
        }
        if let Some((shown, mean)) = self.category.zip(self.micrograms(self.value)) {
            let own = self.micrograms(self.latest);
            // Neighbours only reveal a failure. A sensor that keeps reading smoke has none, however much they read.
            let reads_smoke = !is_reassuring(index, shown) && own.is_some_and(|own| mean < MUCH_WORSE_RATIO * own);
            if kind == WarningKind::Nearby && reads_smoke {
                return None;
            }
            let changes_advice = is_reassuring(index, shown) && !is_reassuring(index, category);
            let is_close = own.is_some_and(|own| level < MUCH_WORSE_RATIO * own);
            let is_usual_difference = kind == WarningKind::Nearby && is_close;
            let ratio = if changes_advice && !is_usual_difference { WORSE_RATIO } else { MUCH_WORSE_RATIO };
            if level < ratio * mean {
                return None;
            }
        }
        Some(Warning { kind, parameter, value: level, aqi, category })
    }
}

impl WarningKind {
    /// Returns the word in the column `warning`.
    pub fn name(self) -> &'static str {
        match self {
            WarningKind::Rising => "rising",
            WarningKind::Nearby => "nearby",
        }
    }
}

impl AreaWarning {
    /// Summarizes the index and the warning of all `sites` of an area, whose median index has the category `headline`.
    ///
    /// A warning from neighbours counts only against a headline that reassures, because they are in the headline too.
    pub fn of(index: AirIndex, sites: &[(Option<i32>, Option<Warning>)], headline: Option<i8>) -> Option<AreaWarning> {
        let reassures = headline.is_none_or(|category| is_reassuring(index, category));
        let mut warned = Vec::new();
        let mut all = Vec::new();
        for &(aqi, warning) in sites {
            match warning {
                Some(it) if Some(it.category) > headline && (reassures || it.kind == WarningKind::Rising) => {
                    warned.push(it.aqi);
                    all.push(it.aqi);
                }
                _ => all.extend(aqi),
            }
        }
        let sensors = warned.len();
        let are_most_warned = 2 * sensors >= all.len();
        let local = upper_median(index, warned)?;
        let (aqi, category) = upper_median(index, all)?;
        if are_most_warned || (Some(category) > headline && !is_reassuring(index, category)) {
            return Some(AreaWarning { aqi, category, sensors, is_widespread: true });
        }
        Some(AreaWarning { aqi: local.0, category: local.1, sensors, is_widespread: false })
    }
}

/// Returns the median of some values of an index, and its category.
fn upper_median(index: AirIndex, mut values: Vec<i32>) -> Option<(i32, i8)> {
    values.sort_unstable();
    let median = *values.get(values.len() / 2)?;
    Some((median, index.scale().category_number(median.into())?))
}

#[cfg(test)]
mod tests {
    use overlay_core::declaration::Checks;

    use super::*;

    fn site(index: AirIndex, value: f64, latest: f64) -> SiteLevel {
        let aqi = hourly_index(index, "PM2.5", value, Unit::MICROGRAMS).unwrap();
        SiteLevel {
            latitude: Some(0.0),
            longitude: Some(0.0),
            is_public: true,
            unit: Some("UG/M3".to_owned()),
            value: Some(value),
            category: index.scale().category_number(aqi.into()),
            latest: Some(latest),
        }
    }

    fn steady(level: f64) -> SiteLevel {
        site(AirIndex::Us, level, level)
    }

    /// Returns the level of the warning at a blocked sensor.
    fn beside(neighbours: impl IntoIterator<Item = SiteLevel>) -> Option<f64> {
        let sites = Vec::from_iter([steady(0.5)].into_iter().chain(neighbours));
        Some(warnings(AirIndex::Us, "PM2.5", &sites)[0]?.value)
    }

    #[test]
    fn a_warning_needs_polluted_air_a_worse_category_and_a_margin() {
        use AirIndex::{Eu, Uk, Us};
        for (index, value, latest, category) in [
            (Us, 3.0, 35.4, None),
            (Us, 3.0, 35.5, Some(3)),
            (Us, 35.0, 38.0, None),
            (Us, 35.0, 39.0, Some(3)),
            (Us, 50.0, 74.0, None),
            (Us, 50.0, 75.0, Some(4)),
            (Us, 60.0, 120.0, None),
            (Eu, 50.0, 56.0, Some(4)),
            (Uk, 10.0, 150.0, Some(4)),
        ] {
            let warning = warnings(index, "PM2.5", &[site(index, value, latest)])[0];
            assert_eq!(warning.map(|it| it.category), category, "{index:?} {value} {latest}");
        }
    }

    #[test]
    fn one_failed_sensor_does_not_keep_warning_its_neighbours() {
        assert_eq!(beside([1600.0].map(steady)), None);
        assert_eq!(beside([1600.0, 5.0].map(steady)), None);
        assert_eq!(beside([1600.0, 90.0, 5.0, 5.0].map(steady)), Some(90.0));
        assert_eq!(beside([1600.0, 90.0, 5.0, 5.0, 5.0].map(steady)), None);
        assert_eq!(beside([site(AirIndex::Us, 10.0, 90.0)]), Some(90.0));
    }

    #[test]
    fn slightly_worse_neighbours_warn_only_a_sensor_that_has_stopped_following_them() {
        for (latest, is_warned) in [(33.0, false), (0.5, true)] {
            let sites = [site(AirIndex::Us, 33.0, latest), steady(45.0), steady(45.0)];
            assert_eq!(warnings(AirIndex::Us, "PM2.5", &sites)[0].is_some(), is_warned);
        }
    }

    #[test]
    fn neighbours_replace_only_a_warning_that_reassures() {
        use WarningKind::{Nearby, Rising};
        for (own, around, expected) in [(52.0, 90.0, Nearby), (37.0, 52.0, Rising), (60.0, 200.0, Rising)] {
            let sites = [own, around, around].map(|latest| site(AirIndex::Uk, 7.0, latest));
            assert_eq!(warnings(AirIndex::Uk, "PM2.5", &sites)[0].map(|it| it.kind), Some(expected), "{own}");
        }
    }

    #[test]
    fn neighbours_do_not_overrule_a_sensor_that_reads_smoke() {
        for index in [AirIndex::Us, AirIndex::Eu, AirIndex::Uk, AirIndex::India, AirIndex::Canada] {
            let sites = [70.0, 100.0, 105.0, 130.0, 170.0, 400.0].map(|level| site(index, level, 0.9 * level));
            assert_eq!(warnings(index, "PM2.5", &sites), [None; 6], "{index:?}");
        }
        // The index of a sensor that has just failed is still high.
        for latest in [Some(0.5), None] {
            let sites = [SiteLevel { latest, ..steady(70.0) }, steady(170.0), steady(170.0)];
            assert_eq!(warnings(AirIndex::Us, "PM2.5", &sites)[0].map(|it| it.category), Some(5));
        }
    }

    #[test]
    fn only_the_nearest_public_sites_count() {
        assert_eq!(beside(vec![SiteLevel { is_public: false, ..steady(90.0) }; 3]), None);
        assert_eq!(beside(vec![SiteLevel { latitude: Some(-0.134), ..steady(90.0) }; 3]), Some(90.0));
        assert_eq!(beside(vec![SiteLevel { longitude: Some(0.136), ..steady(90.0) }; 3]), None);
        let further = vec![SiteLevel { latitude: Some(0.1), ..steady(5.0) }; 20];
        assert_eq!(beside([further.clone(), vec![steady(90.0); 4]].concat()), Some(90.0));
        assert_eq!(beside([further, vec![steady(90.0); 3]].concat()), None);
    }

    #[test]
    fn a_site_is_isolated_without_two_working_public_neighbours() {
        for (third, expected) in [
            (steady(5.0), [false; 3]),
            (SiteLevel { latest: None, ..steady(5.0) }, [true, true, false]),
            (SiteLevel { is_public: false, ..steady(5.0) }, [true, true, false]),
            (SiteLevel { longitude: Some(0.136), ..steady(5.0) }, [true; 3]),
        ] {
            assert_eq!(isolated(&[steady(5.0), steady(5.0), third]), expected);
        }
    }

    #[test]
    fn the_latest_level_ignores_a_single_spike_and_a_dead_channel() {
        let limits = Limits::new("PM2.5", "UG/M3", &Checks::default(), None, false);
        for (readings, expected) in [
            ([(-330, 5.0), (0, 900.0)], 5.0),
            ([(-120, 900.0), (0, 5.0)], 5.0),
            ([(-120, 80.0), (0, 999.9)], 80.0),
            ([(-331, 5.0), (0, 900.0)], 900.0),
        ] {
            let readings = readings.map(|(utc, value)| Reading::new(utc, value));
            assert_eq!(latest_level(&limits, &readings, 0), Some(expected));
        }
        assert_eq!([level_of_channels(80.0, 90.0), level_of_channels(0.0, 90.0)], [85.0, 90.0]);
    }

    /// Returns the warning of an area with `steady` indices, and with `warned` sites that have the index 28.
    fn area(steady: &[i32], kind: WarningKind, warned: &[i32], headline: i8) -> Option<AreaWarning> {
        let mut sites = Vec::from_iter(steady.iter().map(|&aqi| (Some(aqi), None)));
        for &aqi in warned {
            let category = AirIndex::Us.scale().category_number(aqi.into()).unwrap();
            sites.push((Some(28), Some(Warning { kind, parameter: "PM2.5", value: 0.0, aqi, category })));
        }
        AreaWarning::of(AirIndex::Us, &sites, Some(headline))
    }

    #[test]
    fn an_area_has_the_warnings_that_are_worse_than_its_headline() {
        use WarningKind::{Nearby, Rising};
        let both = AreaWarning { aqi: 168, category: 4, sensors: 2, is_widespread: false };
        let one = AreaWarning { sensors: 1, ..both };
        assert_eq!(area(&[28; 3], Rising, &[112, 168], 1), Some(both));
        assert_eq!(area(&[120; 3], Rising, &[112, 168], 3), Some(one));
        assert_eq!(area(&[160; 3], Rising, &[112, 168], 4), None);
        assert!(area(&[28; 3], Nearby, &[168], 1).is_some());
        assert_eq!(area(&[120; 3], Nearby, &[168], 3), None);
    }

    #[test]
    fn warnings_are_widespread_if_they_change_the_advice_for_the_median_site() {
        let widespread = |steady: &[i32], warned: &[i32]| {
            let warning = area(steady, WarningKind::Rising, warned, 1).unwrap();
            warning.is_widespread.then_some(warning.aqi)
        };
        assert_eq!(widespread(&[28, 28], &[168, 400]), Some(168));
        assert_eq!(widespread(&[28, 28, 160, 160], &[400]), Some(160));
        assert_eq!(widespread(&[28, 28, 60, 60], &[400]), None);
    }

    #[test]
    fn warnings_at_most_sites_are_widespread_under_every_index() {
        for index in [AirIndex::Us, AirIndex::Eu, AirIndex::Uk, AirIndex::India, AirIndex::Canada] {
            let sites = vec![site(index, 3.0, 45.0); 3];
            let aqi = hourly_index(index, "PM2.5", 3.0, Unit::MICROGRAMS);
            let levels = Vec::from_iter(warnings(index, "PM2.5", &sites).into_iter().map(|warning| (aqi, warning)));
            assert!(AreaWarning::of(index, &levels, Some(1)).unwrap().is_widespread, "{index:?}");
        }
    }
}

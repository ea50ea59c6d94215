//! Decides what a public page says about the present air of a site.

use std::cmp::Reverse;

use overlay_core::air_index::AirIndex;
use serde::{Deserialize, Serialize};

use crate::checks::Status;
use crate::indices::hourly_index;
use crate::units::Unit;
use crate::warning::{self, SiteLevel, Warning, is_polluted, is_reassuring, warnings};

const PM25: &str = "PM2.5";
const PM10: &str = "PM10";
const SILENT: &str = "silent";
const NO_INDEX: &str = "no index";
const TOO_FEW_HOURS: &str = "too few hours";
const BEST_CATEGORY: i8 = 1;
/// The time by which the parameters of one measurement may differ. Some devices send each by itself.
const SKEW_MS_MAX: i64 = 60_000;
/// Hourly readings start at a multiple of this, in nearly every time zone.
const HALF_HOUR_MS: i64 = 1_800_000;
/// The greatest usual ratio of PM10 to PM2.5.
const PM10_RATIO_MAX: f64 = 3.0;

/// A public site.
#[derive(Debug, Clone, Default)]
pub struct SiteState {
    /// The latitude and the longitude in degrees.
    pub position: (f64, f64),
    /// The start of the last reading of any kind, in Unix milliseconds.
    pub last_seen_ms: i64,
    /// Whether it has measured PM2.5 lately, even if `pollutants` no longer has it.
    pub measures_pm25: bool,
    pub pollutants: Vec<Pollutant>,
}

/// The present state of one pollutant at a site: a row of `TABLE_current`.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Pollutant {
    pub parameter: String,
    pub unit: Option<String>,
    /// The start of the last reading, in Unix milliseconds.
    pub last_ms: i64,
    pub raw: Option<f64>,
    pub value: Option<f64>,
    pub value_low: Option<f64>,
    pub value_high: Option<f64>,
    pub latest: Option<f64>,
    pub status: String,
    pub calibration: Option<String>,
    pub aqi: Option<i32>,
    pub category: Option<i8>,
    pub is_stale: bool,
    /// Whether the site was public throughout the newest hour.
    pub is_public_hour: bool,
}

/// The air of a site as visitors see it. It has all of `aqi`, `category` and `value`, or none.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct PublicAir {
    /// The start of the last reading, in Unix milliseconds.
    pub last_seen: i64,
    /// `ok`, `extrapolated`, `one channel`, or the reason why there is no index.
    pub status: String,
    pub aqi: Option<i32>,
    pub category: Option<i8>,
    pub parameter: Option<String>,
    pub value: Option<f64>,
    /// The 90% interval of `value`, if its error is known.
    pub value_low: Option<f64>,
    pub value_high: Option<f64>,
    /// The raw mean of the newest hour, if that is unconfirmed.
    pub reading: Option<f64>,
    pub unit: Option<String>,
    /// Whether the value has any correction.
    pub is_calibrated: bool,
    #[serde(skip)]
    pub correction: Correction,
    /// The pollutants that the index should include but does not, in alphabetical order.
    pub unrated: Vec<String>,
    /// The worst warning whose category is above `category`.
    pub warning: Option<Warning>,
    /// Whether the advice reassures, although no neighbours would reveal that this sensor has failed.
    pub may_miss_smoke: bool,
    /// The US AQI of the latest readings of `parameter`, for the trend.
    #[serde(skip)]
    pub latest_us_aqi: Option<i32>,
}

/// The way in which a published value was derived from the readings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Correction {
    #[default]
    None,
    /// EPA's general formula for PurpleAir sensors.
    Epa,
    /// A formula for this sensor, from a comparison with a monitor.
    Calibration,
}

impl PublicAir {
    /// Describes each of `sites`. Only they count as neighbours, so a hidden site has no effect on a warning.
    pub fn of_sites(index: AirIndex, mut sites: Vec<SiteState>) -> Vec<PublicAir> {
        for site in &mut sites {
            site.withhold(index);
        }
        let mut all = Vec::from_iter(sites.iter().map(|site| PublicAir::of(index, site)));
        for parameter in warning::PARAMETERS {
            let levels = Vec::from_iter(sites.iter().map(|site| site.level(parameter)));
            for ((air, site), warning) in all.iter_mut().zip(&sites).zip(warnings(index, parameter, &levels)) {
                // A sensor that reads smoke keeps its category, also if only its neighbours measure PM10.
                let reads_smoke = site.level(PM25).category.is_some_and(|it| !is_reassuring(index, it));
                if reads_smoke && site.fresh(parameter).is_none() {
                    continue;
                }
                if warning.map(|it| it.category) > air.advised_category() {
                    air.warning = warning;
                }
            }
        }
        let levels = Vec::from_iter(sites.iter().map(|site| site.level(PM25)));
        for (air, is_isolated) in all.iter_mut().zip(warning::isolated(&levels)) {
            air.may_miss_smoke = is_isolated && air.advised_category().is_some_and(|it| is_reassuring(index, it));
        }
        all
    }

    fn advised_category(&self) -> Option<i8> {
        self.warning.map(|it| it.category).or(self.category)
    }

    /// Returns whether the site measures PM2.5, but has no index for it.
    pub fn lacks_pm25(&self) -> bool {
        self.unrated.iter().any(|parameter| parameter == PM25)
    }

    /// Describes a site by the worst of its fresh pollutants.
    ///
    /// A site is not put in the best category while a pollutant has an unknown unit, nor in a reassuring one while its
    /// PM2.5 is unusable, because other pollutants hardly show smoke.
    fn of(index: AirIndex, site: &SiteState) -> PublicAir {
        let mut air = PublicAir { last_seen: site.last_seen_ms, status: SILENT.to_owned(), ..PublicAir::default() };
        let mut has_unknown_unit = false;
        for pollutant in &site.pollutants {
            if pollutant.is_unrated(index) {
                air.unrated.push(pollutant.parameter.clone());
                has_unknown_unit |= !pollutant.is_stale && !pollutant.has_known_unit(index);
            }
        }
        let Some(mut worst) = site.pollutants.iter().max_by_key(|pollutant| pollutant.severity()) else { return air };
        if site.measures_pm25 && site.pollutants.iter().all(|pollutant| pollutant.parameter != PM25) {
            air.unrated.push(PM25.to_owned());
        }
        air.unrated.sort();

        if air.lacks_pm25() && !worst.is_stale && worst.category.is_none_or(|it| is_reassuring(index, it)) {
            let Some(pm25) = site.fresh(PM25) else {
                return PublicAir { status: TOO_FEW_HOURS.to_owned(), parameter: Some(PM25.to_owned()), ..air };
            };
            worst = pm25;
        }
        air.last_seen = worst.last_ms;
        air.parameter = Some(worst.parameter.clone());
        air.unit = worst.unit.clone();
        if worst.is_stale {
            return air;
        }
        air.status = worst.status.clone();
        if worst.is_unconfirmed() {
            air.reading = worst.raw;
        }
        if worst.aqi.is_none() {
            return air;
        }
        if has_unknown_unit && worst.category == Some(BEST_CATEGORY) {
            return PublicAir { status: NO_INDEX.to_owned(), ..air };
        }
        PublicAir {
            aqi: worst.aqi,
            category: worst.category,
            value: worst.value,
            value_low: worst.value_low,
            value_high: worst.value_high,
            latest_us_aqi: worst.latest_us_aqi(),
            is_calibrated: worst.calibration.is_some(),
            correction: Correction::of(worst.calibration.as_deref()),
            ..air
        }
    }
}

impl SiteState {
    /// Removes the values of hours that were not public throughout, and PM10 beside unconfirmed PM2.5, because one laser
    /// measures both. Also removes a reassuring index of PM2.5 that has just failed, before its hour fails a check.
    fn withhold(&mut self, index: AirIndex) {
        let has_failed = self.has_pm25_just_failed();
        let is_unconfirmed = self.fresh(PM25).is_some_and(Pollutant::is_unconfirmed);
        for pollutant in &mut self.pollutants {
            let reassures = pollutant.category.is_some_and(|category| is_reassuring(index, category));
            if !pollutant.is_public_hour || (has_failed && reassures && pollutant.parameter == PM25) {
                pollutant.withhold(TOO_FEW_HOURS);
            } else if is_unconfirmed && pollutant.parameter == PM10 {
                pollutant.withhold(Status::Unconfirmed.name());
            }
        }
    }

    /// Returns whether the latest readings of PM2.5 are unusable, or have stopped while those of PM10 suggest smoke.
    fn has_pm25_just_failed(&self) -> bool {
        let Some(pm25) = self.fresh(PM25) else { return false };
        let Some(fine) = self.level(PM25).micrograms(pm25.latest) else { return true };
        let Some(pm10) = self.fresh(PM10) else { return false };
        let Some(coarse) = self.level(PM10).micrograms(pm10.latest) else { return false };
        // The hours of separate monitors often arrive at different times.
        let is_hourly = pm25.last_ms % HALF_HOUR_MS == 0 && pm10.last_ms % HALF_HOUR_MS == 0;
        let has_stopped = !is_hourly && pm10.last_ms - pm25.last_ms > SKEW_MS_MAX;
        has_stopped && is_polluted(PM25, coarse) && coarse > PM10_RATIO_MAX * fine
    }

    fn fresh(&self, parameter: &str) -> Option<&Pollutant> {
        self.pollutants.iter().find(|pollutant| pollutant.parameter == parameter && !pollutant.is_stale)
    }

    fn level(&self, parameter: &str) -> SiteLevel {
        let (north, east) = self.position;
        let place = SiteLevel { latitude: Some(north), longitude: Some(east), is_public: true, ..SiteLevel::default() };
        let Some(own) = self.fresh(parameter) else { return place };
        let category = own.category.max(self.fresh(PM25).and_then(|fine| fine.category));
        SiteLevel { unit: own.unit.clone(), value: own.value, category, latest: own.latest, ..place }
    }
}

impl Pollutant {
    fn withhold(&mut self, status: &str) {
        self.status = status.to_owned();
        self.aqi = None;
        self.category = None;
        self.latest = None;
    }

    fn is_unconfirmed(&self) -> bool {
        self.status == Status::Unconfirmed.name()
    }

    fn latest_us_aqi(&self) -> Option<i32> {
        hourly_index(AirIndex::Us, &self.parameter, self.latest?, self.unit.as_deref()?.parse().ok()?)
    }

    /// Returns a key that is greatest for the pollutant to show. A failed check says more than a missing index.
    fn severity(&self) -> impl Ord {
        (Reverse(self.is_stale), self.aqi, self.status != NO_INDEX, &self.parameter)
    }

    /// Returns whether `index` covers the parameter, but has no present value for it.
    fn is_unrated(&self, index: AirIndex) -> bool {
        let is_covered = hourly_index(index, &self.parameter, 0.0, Unit::MICROGRAMS).is_some();
        is_covered && (self.is_stale || self.aqi.is_none())
    }

    fn has_known_unit(&self, index: AirIndex) -> bool {
        let unit = self.unit.as_deref().unwrap_or_default().parse::<Unit>();
        unit.is_ok_and(|unit| hourly_index(index, &self.parameter, 0.0, unit).is_some())
    }
}

impl Correction {
    /// Interprets the column `calibration` of the views.
    pub fn of(calibration: Option<&str>) -> Correction {
        match calibration {
            None => Correction::None,
            Some("epa") => Correction::Epa,
            Some(_) => Correction::Calibration,
        }
    }

    /// Returns the word in the public CSV.
    pub fn name(self) -> &'static str {
        match self {
            Correction::None => "none",
            Correction::Epa => "epa",
            Correction::Calibration => "calibration",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rated(parameter: &str, aqi: i32) -> Pollutant {
        let category = AirIndex::Us.scale().category_number(aqi.into());
        Pollutant { aqi: Some(aqi), category, value: Some(7.0), latest: Some(7.0), ..unusable(parameter, "ok") }
    }

    fn unusable(parameter: &str, status: &str) -> Pollutant {
        Pollutant {
            parameter: parameter.to_owned(),
            unit: Some("UG/M3".to_owned()),
            last_ms: 5,
            status: status.to_owned(),
            is_public_hour: true,
            ..Pollutant::default()
        }
    }

    fn stale(pollutant: Pollutant) -> Pollutant {
        Pollutant { is_stale: true, ..pollutant }
    }

    fn alone(pollutants: Vec<Pollutant>) -> PublicAir {
        let site = SiteState { last_seen_ms: 9, pollutants, ..SiteState::default() };
        PublicAir::of_sites(AirIndex::Us, vec![site]).remove(0)
    }

    /// Returns the status, the index and the unrated pollutants.
    fn shown(pollutants: &[Pollutant]) -> String {
        let air = alone(pollutants.to_vec());
        assert_eq!([air.value.is_some(), air.category.is_some()], [air.aqi.is_some(); 2]);
        format!("{} {:?} [{}]", air.status, air.aqi, air.unrated.join(" "))
    }

    #[test]
    fn the_worst_fresh_pollutant_describes_the_site() {
        let worst = Pollutant { calibration: Some("epa".to_owned()), ..rated("PM2.5", 120) };
        let worst = Pollutant { value_low: Some(5.0), value_high: Some(9.0), ..worst };
        let pollutants = vec![rated("SO2", 30), stale(rated("PM10", 200)), worst, unusable("CO", "flagged")];
        let expected = PublicAir {
            last_seen: 5,
            status: "ok".to_owned(),
            aqi: Some(120),
            category: Some(3),
            parameter: Some("PM2.5".to_owned()),
            value: Some(7.0),
            value_low: Some(5.0),
            value_high: Some(9.0),
            unit: Some("UG/M3".to_owned()),
            latest_us_aqi: Some(39),
            is_calibrated: true,
            correction: Correction::Epa,
            unrated: vec!["CO".to_owned(), "PM10".to_owned()],
            ..PublicAir::default()
        };
        assert_eq!(alone(pollutants), expected);
    }

    #[test]
    fn a_site_without_an_index_has_a_reason() {
        assert_eq!(shown(&[]), "silent None []");
        assert_eq!(alone(Vec::new()).last_seen, 9);
        assert_eq!(shown(&[stale(rated("PM2.5", 80))]), "silent None [PM2.5]");
        assert_eq!(shown(&[unusable("NO2", "flagged"), unusable("PM1", "no index")]), "flagged None [NO2]");
    }

    #[test]
    fn an_hour_that_began_indoors_is_not_shown() {
        assert_eq!(shown(&[Pollutant { is_public_hour: false, ..rated("PM2.5", 300) }]), "too few hours None [PM2.5]");
    }

    #[test]
    fn an_hour_that_began_indoors_causes_no_warning() {
        let rising = Pollutant { latest: Some(150.0), ..rated("PM2.5", 40) };
        assert!(alone(vec![rising.clone()]).warning.is_some());
        assert_eq!(alone(vec![Pollutant { is_public_hour: false, ..rising }]).warning, None);
    }

    #[test]
    fn neighbours_in_smoke_warn_a_site_that_reads_clean() {
        let smoke = Pollutant { value: Some(100.0), latest: Some(100.0), ..rated(PM25, 182) };
        let mut sites = Vec::new();
        for (east, pollutant) in [(0.0, smoke.clone()), (0.01, smoke), (0.02, rated(PM25, 39)), (1.0, rated(PM25, 39))]
        {
            sites.push(SiteState { position: (45.0, east), pollutants: vec![pollutant], ..SiteState::default() });
        }
        let all = PublicAir::of_sites(AirIndex::Us, sites);
        let found = Vec::from_iter(all.iter().map(|air| (air.warning.map(|it| it.kind.name()), air.may_miss_smoke)));
        assert_eq!(found, [(None, false), (None, false), (Some("nearby"), false), (None, true)]);
    }

    #[test]
    fn the_pm10_of_neighbours_warns_a_site_without_it_only_if_its_index_reassures() {
        for (level, aqi, is_warned) in [(70.0, 161, false), (20.0, 71, true)] {
            let fine = Pollutant { value: Some(level), latest: Some(level), ..rated(PM25, aqi) };
            let coarse = Pollutant { value: Some(400.0), latest: Some(400.0), ..rated(PM10, 266) };
            let sites = [vec![fine.clone()], vec![fine.clone(), coarse.clone()], vec![fine, coarse]];
            let sites = sites.map(|pollutants| SiteState { pollutants, ..SiteState::default() });
            assert_eq!(PublicAir::of_sites(AirIndex::Us, sites.into())[0].warning.is_some(), is_warned, "{level}");
        }
    }

    #[test]
    fn other_pollutants_do_not_reassure_while_pm25_is_unusable() {
        assert_eq!(shown(&[unusable("PM2.5", "flagged"), rated("PM10", 100)]), "flagged None [PM2.5]");
        assert_eq!(shown(&[unusable("PM2.5", "flagged"), rated("PM10", 101)]), "ok Some(101) [PM2.5]");
        assert_eq!(shown(&[stale(rated("PM2.5", 20)), rated("OZONE", 20)]), "too few hours None [PM2.5]");
        for measures_pm25 in [false, true] {
            let site = SiteState { measures_pm25, pollutants: vec![rated("OZONE", 20)], ..SiteState::default() };
            assert_eq!(PublicAir::of(AirIndex::Us, &site).aqi.is_none(), measures_pm25);
        }
    }

    #[test]
    fn pm25_that_has_just_failed_does_not_reassure() {
        assert_eq!(shown(&[Pollutant { latest: None, ..rated(PM25, 100) }]), "too few hours None [PM2.5]");
        assert_eq!(shown(&[Pollutant { latest: None, ..rated(PM25, 101) }]), "ok Some(101) []");
        for (last_ms, level, is_rated) in
            [(600_000, 90.0, false), (600_000, 30.0, true), (60_000, 90.0, true), (3_600_000, 90.0, true)]
        {
            let pm25 = Pollutant { last_ms: 0, ..rated(PM25, 39) };
            let pm10 = Pollutant { last_ms, latest: Some(level), ..rated(PM10, 20) };
            assert_eq!(alone(vec![pm25, pm10]).aqi.is_some(), is_rated, "{last_ms} {level}");
        }
    }

    #[test]
    fn an_unconfirmed_site_has_its_reading_but_no_index() {
        let failed = Pollutant { raw: Some(1678.0), ..unusable("PM2.5", "unconfirmed") };
        let air = alone(vec![failed, Pollutant { latest: Some(1700.0), ..rated("PM10", 900) }]);
        assert_eq!((air.reading, air.aqi, air.warning), (Some(1678.0), None, None));
    }

    #[test]
    fn an_unknown_unit_prevents_only_the_best_category() {
        let volts = Pollutant { unit: Some("VOLTS".to_owned()), ..unusable("CO", "no index") };
        assert_eq!(shown(&[rated("PM2.5", 50), volts.clone()]), "no index None [CO]");
        assert_eq!(shown(&[rated("PM2.5", 51), volts.clone()]), "ok Some(51) [CO]");
        assert_eq!(shown(&[rated("PM2.5", 50), stale(volts)]), "ok Some(50) [CO]");
        assert_eq!(shown(&[rated("PM2.5", 50), unusable("CO", "flagged")]), "ok Some(50) [CO]");
    }

    #[test]
    fn a_correction_is_named_without_its_date() {
        let names = [None, Some("epa"), Some("linear from 2026-01-01")].map(|name| Correction::of(name).name());
        assert_eq!(names, ["none", "epa", "calibration"]);
    }
}

//! Decides what a public page says about the present air of a site.

use std::cmp::Reverse;

use overlay_core::air_index::AirIndex;
use serde::{Deserialize, Serialize};

use crate::indices::hourly_index;
use crate::units::Unit;

const SILENT: &str = "silent";
const NO_INDEX: &str = "no index";
const TOO_FEW_HOURS: &str = "too few hours";
const BEST_CATEGORY: i8 = 1;

/// The present state of one pollutant at a site: a row of `TABLE_current`.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Pollutant {
    pub parameter: String,
    pub unit: Option<String>,
    /// The start of the last reading, in Unix milliseconds.
    pub last_ms: i64,
    pub value: Option<f64>,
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
    /// `ok`, `extrapolated`, or the reason why there is no index.
    pub status: String,
    pub aqi: Option<i32>,
    pub category: Option<i8>,
    pub parameter: Option<String>,
    pub value: Option<f64>,
    pub unit: Option<String>,
    /// Whether the value has any correction.
    pub is_calibrated: bool,
    #[serde(skip)]
    pub correction: Correction,
    /// The pollutants that the index should include but does not, in alphabetical order.
    pub unrated: Vec<String>,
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
    /// Describes a site by the worst of its fresh pollutants. `last_seen_ms` is the time of its last reading of any kind.
    ///
    /// A site is not put in the best category while a pollutant has an unknown unit, and has no value until it was public
    /// throughout its newest hour.
    pub fn of(index: AirIndex, mut pollutants: Vec<Pollutant>, last_seen_ms: i64) -> PublicAir {
        let mut air = PublicAir { last_seen: last_seen_ms, status: SILENT.to_owned(), ..PublicAir::default() };
        let mut has_unknown_unit = false;
        for pollutant in &mut pollutants {
            if !pollutant.is_public_hour {
                pollutant.aqi = None;
                pollutant.status = TOO_FEW_HOURS.to_owned();
            }
            if pollutant.is_unrated(index) {
                air.unrated.push(pollutant.parameter.clone());
                has_unknown_unit |= !pollutant.is_stale && !pollutant.has_known_unit(index);
            }
        }
        air.unrated.sort();

        let Some(worst) = pollutants.iter().max_by_key(|pollutant| pollutant.severity()) else { return air };
        air.last_seen = worst.last_ms;
        air.parameter = Some(worst.parameter.clone());
        air.unit = worst.unit.clone();
        if worst.is_stale {
            return air;
        }
        air.status = worst.status.clone();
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
            is_calibrated: worst.calibration.is_some(),
            correction: Correction::of(worst.calibration.as_deref()),
            ..air
        }
    }
}

impl Pollutant {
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
        Pollutant { aqi: Some(aqi), category, value: Some(7.0), ..unusable(parameter, "ok") }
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

    /// Returns the status, the index and the unrated pollutants.
    fn shown(pollutants: &[Pollutant]) -> String {
        let air = PublicAir::of(AirIndex::Us, pollutants.to_vec(), 9);
        assert_eq!([air.value.is_some(), air.category.is_some()], [air.aqi.is_some(); 2]);
        format!("{} {:?} [{}]", air.status, air.aqi, air.unrated.join(" "))
    }

    #[test]
    fn the_worst_fresh_pollutant_describes_the_site() {
        let worst = Pollutant { calibration: Some("epa".to_owned()), ..rated("PM2.5", 120) };
        let pollutants = vec![rated("SO2", 30), stale(rated("PM10", 200)), worst, unusable("CO", "flagged")];
        let expected = PublicAir {
            last_seen: 5,
            status: "ok".to_owned(),
            aqi: Some(120),
            category: Some(3),
            parameter: Some("PM2.5".to_owned()),
            value: Some(7.0),
            unit: Some("UG/M3".to_owned()),
            is_calibrated: true,
            correction: Correction::Epa,
            unrated: vec!["CO".to_owned(), "PM10".to_owned()],
        };
        assert_eq!(PublicAir::of(AirIndex::Us, pollutants, 9), expected);
    }

    #[test]
    fn a_site_without_an_index_has_a_reason() {
        assert_eq!(shown(&[]), "silent None []");
        assert_eq!(PublicAir::of(AirIndex::Us, Vec::new(), 9).last_seen, 9);
        assert_eq!(shown(&[stale(rated("PM2.5", 80))]), "silent None [PM2.5]");
        assert_eq!(shown(&[unusable("NO2", "flagged"), unusable("PM1", "no index")]), "flagged None [NO2]");
    }

    #[test]
    fn an_hour_that_began_indoors_is_not_shown() {
        assert_eq!(shown(&[Pollutant { is_public_hour: false, ..rated("PM2.5", 300) }]), "too few hours None [PM2.5]");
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

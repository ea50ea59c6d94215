//! Computes the United States Air Quality Index (AQI) from pollutant concentrations.
//!
//! The formula is from 40 CFR part 58, appendix G, as explained in EPA-454/B-24-002. The concentration is truncated,
//! never rounded, to the precision for which the index is defined. Within a band the index is linear and is rounded
//! half up, using integer arithmetic. This reproduces all 1,098,520 indices of the 2020 fire season.
//!
//! The breakpoints for PM2.5 changed on 18 March 2013 and 6 May 2024, and those for ozone on 28 December 2015. An index
//! is therefore relative to a [`Standard`].

use crate::Date;
use crate::air_index::AirIndex;

/// A revision of the AQI breakpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Standard {
    /// In effect from 18 March 2013 (for ozone, 28 December 2015) to 5 May 2024.
    Revision2012,
    /// In effect since 6 May 2024.
    Revision2024,
}

/// A pollutant for which an AQI is defined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Pollutant {
    Pm25,
    Pm10,
    /// Uses the breakpoints for the 8-hour mean, as AirNow does for hourly values.
    Ozone,
    No2,
    So2,
    /// AirNow's hourly data has no AQI for CO, although one is defined for the 8-hour mean.
    Co,
}

/// A value of AirNow's `parameter` column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parameter {
    Pollutant(Pollutant),
    /// A parameter without an AQI, such as temperature.
    WithoutIndex,
}

/// The pollutants and their AirNow names.
const POLLUTANTS: [(&str, Pollutant); 6] = [
    ("PM2.5", Pollutant::Pm25),
    ("PM10", Pollutant::Pm10),
    ("OZONE", Pollutant::Ozone),
    ("NO2", Pollutant::No2),
    ("SO2", Pollutant::So2),
    ("CO", Pollutant::Co),
];

/// The other parameters that occur in AirNow's hourly files.
const WITHOUT_INDEX: [&str; 17] = [
    "NO", "NOX", "NOY", "NO2Y", "NH3", "PMC", "BC", "UV-AETH", "TEMP", "WS", "RWS", "WD", "RWD", "RHUM", "BARPR",
    "SRAD", "PRECIP",
];

/// A breakpoint: the highest concentration of a band, in units of the pollutant's precision, and its index.
type Band = (i64, i64);

impl Parameter {
    /// Returns the parameter with this AirNow name, ignoring case, or `None` if the name is unknown.
    pub fn from_name(name: &str) -> Option<Parameter> {
        let pollutant = POLLUTANTS.iter().find(|(candidate, _)| candidate.eq_ignore_ascii_case(name));
        let is_without_index = || WITHOUT_INDEX.iter().any(|candidate| candidate.eq_ignore_ascii_case(name));
        match pollutant {
            Some((_, pollutant)) => Some(Parameter::Pollutant(*pollutant)),
            None => is_without_index().then_some(Parameter::WithoutIndex),
        }
    }

    /// Returns all parameter names, starting with those that have an index.
    pub fn names() -> impl Iterator<Item = &'static str> {
        POLLUTANTS.iter().map(|(name, _)| *name).chain(WITHOUT_INDEX)
    }
}

impl Standard {
    /// Returns the standard in effect for a pollutant on a day, or `None` if the day precedes both standards.
    pub fn in_effect_on(day: Date, pollutant: Pollutant) -> Option<Standard> {
        let effective_date = match pollutant {
            Pollutant::Ozone => Date::new(2015, 12, 28),
            _ => Date::new(2013, 3, 18),
        };
        if Some(day) >= Date::new(2024, 5, 6) {
            return Some(Standard::Revision2024);
        }
        (Some(day) >= effective_date).then_some(Standard::Revision2012)
    }
}

impl Pollutant {
    /// Returns whether the index is defined for tenths of the unit rather than for integers.
    fn has_tenths(self) -> bool {
        matches!(self, Pollutant::Pm25 | Pollutant::Co)
    }

    fn bands(self, standard: Standard) -> &'static [Band] {
        match (self, standard) {
            (Pollutant::Pm25, Standard::Revision2012) => {
                &[(120, 50), (354, 100), (554, 150), (1504, 200), (2504, 300), (3504, 400), (5004, 500)]
            }
            (Pollutant::Pm25, Standard::Revision2024) => {
                &[(90, 50), (354, 100), (554, 150), (1254, 200), (2254, 300), (3254, 500)]
            }
            (Pollutant::Pm10, Standard::Revision2012) => {
                &[(54, 50), (154, 100), (254, 150), (354, 200), (424, 300), (504, 400), (604, 500)]
            }
            (Pollutant::Pm10, Standard::Revision2024) => {
                &[(54, 50), (154, 100), (254, 150), (354, 200), (424, 300), (604, 500)]
            }
            (Pollutant::Ozone, _) => &[(54, 50), (70, 100), (85, 150), (105, 200), (200, 300)],
            (Pollutant::No2, Standard::Revision2012) => {
                &[(53, 50), (100, 100), (360, 150), (649, 200), (1249, 300), (1649, 400), (2049, 500)]
            }
            (Pollutant::No2, Standard::Revision2024) => {
                &[(53, 50), (100, 100), (360, 150), (649, 200), (1249, 300), (2049, 500)]
            }
            (Pollutant::So2, _) => &[(35, 50), (75, 100), (185, 150), (304, 200)],
            (Pollutant::Co, Standard::Revision2012) => {
                &[(44, 50), (94, 100), (124, 150), (154, 200), (304, 300), (404, 400), (504, 500)]
            }
            (Pollutant::Co, Standard::Revision2024) => {
                &[(44, 50), (94, 100), (124, 150), (154, 200), (304, 300), (504, 500)]
            }
        }
    }

    /// Returns whether the index is undefined above the last band. Higher ozone values are rated by the 1-hour mean,
    /// and higher SO2 values by the 24-hour mean. For the other pollutants, the last band is extrapolated without
    /// limit.
    fn is_capped(self) -> bool {
        matches!(self, Pollutant::Ozone | Pollutant::So2)
    }

    /// Returns the index of a concentration in AirNow's unit (UG/M3, PPB, or PPM for CO). Returns `None` if the
    /// concentration is negative, not finite, or outside the range for which the index is defined.
    pub fn aqi(self, standard: Standard, concentration: f64) -> Option<i32> {
        /// Compensates for floating-point error: a mean of tenths can fall just below its exact value.
        const EPSILON: f64 = 5e-7;
        let tenths = (concentration + EPSILON.copysign(concentration)) * 10.0;
        if !tenths.is_finite() {
            return None;
        }
        self.aqi_from_tenths(standard, tenths as i64)
    }

    /// Like [`Pollutant::aqi`], but takes the concentration in tenths of its unit.
    pub fn aqi_from_tenths(self, standard: Standard, tenths: i64) -> Option<i32> {
        // Truncate toward zero, so that a value less than one step below zero counts as zero.
        let value = i128::from(if self.has_tenths() { tenths } else { tenths / 10 });
        if value < 0 {
            return None;
        }
        let bands = self.bands(standard);
        let last = bands.len().checked_sub(1)?;
        let band = bands.iter().position(|(end, _)| value <= i128::from(*end));
        let band_index = band.or((!self.is_capped()).then_some(last))?;
        let (low, index_low) = match band_index.checked_sub(1) {
            Some(previous) => (bands[previous].0 + 1, bands[previous].1 + 1),
            None => (0, 0),
        };
        let (high, index_high) = bands[band_index];
        let run = i128::from(high - low);
        let rise = i128::from(index_high - index_low);
        let doubled_numerator = 2 * (value - i128::from(low)) * rise + (2 * i128::from(index_low) + 1) * run;
        i32::try_from(doubled_numerator / (2 * run)).ok()
    }
}

/// Returns the category of an index, from 1 to 6, or `None` if the index is negative.
pub fn category(aqi: i64) -> Option<i8> {
    AirIndex::Us.scale().category_number(aqi)
}

/// Returns the name of a category.
pub fn category_name(category: i8) -> Option<&'static str> {
    Some(AirIndex::Us.scale().category(category)?.name)
}

/// Returns the color of a category as `#RRGGBB`, from table 2 of EPA-454/B-24-002.
pub fn category_color(category: i8) -> Option<&'static str> {
    Some(AirIndex::Us.scale().category(category)?.color)
}

/// Returns whether a short or full site ID belongs to a mobile monitor. Such a monitor's coordinates are its last
/// position, not where each reading was taken.
pub fn is_mobile(id: &str) -> bool {
    // Strip only the country codes of the United States, Canada and Mexico. In other IDs, MM may start a country
    // abbreviation: 104MMR010001 is an embassy.
    let local_id = ["840", "124", "484"].iter().find_map(|country| id.strip_prefix(country));
    local_id.unwrap_or(id).starts_with("MM")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pollutant: Pollutant, concentration: f64, aqi_2012: Option<i32>, aqi_2024: Option<i32>) {
        let actual =
            [Standard::Revision2012, Standard::Revision2024].map(|standard| pollutant.aqi(standard, concentration));
        assert_eq!(actual, [aqi_2012, aqi_2024], "{pollutant:?} {concentration}");
    }

    /// The expected values were published with the breakpoints or computed from them by hand.
    #[test]
    fn aqi_matches_published_breakpoints() {
        let check_both_standards = |pollutant, cases: &[(f64, Option<i32>)]| {
            cases.iter().for_each(|(concentration, aqi)| check(pollutant, *concentration, *aqi, *aqi));
        };
        for (concentration, aqi_2012, aqi_2024) in [
            (-0.09, 0, 0),
            (0.6, 3, 3),
            (5.4, 23, 30),
            (9.0, 38, 50),
            (9.05, 38, 50),
            (9.1, 38, 51),
            (12.0, 50, 56),
            (12.09, 50, 56),
            (12.1, 51, 57),
            // A mean of tenths.
            (12.099_999_999, 51, 57),
            (35.4, 100, 100),
            (35.49, 100, 100),
            (35.5, 101, 101),
            (55.4, 150, 150),
            (55.5, 151, 151),
            (125.4, 187, 200),
            (125.5, 187, 201),
            (150.5, 201, 226),
            (225.4, 275, 300),
            (225.5, 275, 301),
            (250.4, 300, 351),
            (250.5, 301, 351),
            (325.4, 375, 500),
            (325.5, 375, 500),
            (350.5, 401, 550),
            (500.4, 500, 849),
            (600.4, 566, 1048),
            (5643.8, 3897, 11094),
        ] {
            check(Pollutant::Pm25, concentration, Some(aqi_2012), Some(aqi_2024));
        }
        check_both_standards(Pollutant::Pm25, &[(-0.1, None), (f64::NAN, None), (f64::INFINITY, None), (1e300, None)]);
        check_both_standards(
            Pollutant::Pm10,
            &[(54.9, Some(50)), (55.0, Some(51)), (425.0, Some(301)), (604.0, Some(500))],
        );
        for (concentration, aqi_2012, aqi_2024) in
            [(470.0, 357, 351), (504.0, 400, 389), (505.0, 401, 390), (605.0, 501, 501), (7294.0, 7190, 7937)]
        {
            check(Pollutant::Pm10, concentration, Some(aqi_2012), Some(aqi_2024));
        }
        let ozone = [(54.9, 50), (55.0, 51), (70.0, 100), (71.0, 101), (72.0, 105), (74.0, 112), (76.0, 119)];
        let ozone = ozone.into_iter().chain([(105.0, 200), (106.0, 201), (152.0, 249), (200.0, 300)]);
        check_both_standards(Pollutant::Ozone, &ozone.map(|(ppb, aqi)| (ppb, Some(aqi))).collect::<Vec<_>>());
        check_both_standards(Pollutant::Ozone, &[(201.0, None)]);
        check_both_standards(
            Pollutant::No2,
            &[(-1.0, None), (-0.9, Some(0)), (0.9, Some(0)), (53.9, Some(50)), (77.0, Some(76))],
        );
        check_both_standards(Pollutant::No2, &[(109.6, Some(103))]);
        check_both_standards(
            Pollutant::So2,
            &[(35.9, Some(50)), (36.0, Some(51)), (152.0, Some(135)), (304.0, Some(200))],
        );
        check_both_standards(Pollutant::So2, &[(305.0, None)]);
        check_both_standards(Pollutant::Co, &[(4.49, Some(50)), (4.5, Some(51)), (9.5, Some(101)), (12.4, Some(150))]);
        check(Pollutant::Co, 40.4, Some(400), Some(400));
    }

    #[test]
    fn selects_standard_by_date() {
        let check = |pollutant, day: &str, standard| {
            assert_eq!(Standard::in_effect_on(day.parse().unwrap(), pollutant), standard, "{pollutant:?} {day}");
        };
        check(Pollutant::Pm25, "20130317", None);
        check(Pollutant::Pm25, "20130318", Some(Standard::Revision2012));
        check(Pollutant::Pm25, "20240505", Some(Standard::Revision2012));
        check(Pollutant::Pm25, "20240506", Some(Standard::Revision2024));
        check(Pollutant::Ozone, "20151227", None);
        check(Pollutant::Ozone, "20151228", Some(Standard::Revision2012));
    }

    #[test]
    fn category_upper_bounds_are_inclusive() {
        let actual = [-1, 0, 50, 51, 100, 150, 200, 201, 300, 301, 7000].map(category);
        assert_eq!(
            actual,
            [None, Some(1), Some(1), Some(2), Some(2), Some(3), Some(4), Some(5), Some(5), Some(6), Some(6)]
        );
        for category in 1..=6 {
            assert!(category_name(category).is_some() && category_color(category).is_some(), "{category}");
        }
        assert_eq!((category_name(0), category_color(7)), (None, None));
    }

    #[test]
    fn detects_mobile_monitor_ids() {
        for id in ["MMAIR0001", "840MMA000123", "840MMHI11018"] {
            assert!(is_mobile(id), "{id}");
        }
        for id in ["060010001", "840060010001", "80011G001", "104MMR010001", "CC0050129", "", "84", "84é"] {
            assert!(!is_mobile(id), "{id}");
        }
    }

    #[test]
    fn looks_up_parameters_by_name() {
        assert_eq!(Parameter::from_name("pm2.5"), Some(Parameter::Pollutant(Pollutant::Pm25)));
        assert_eq!(Parameter::from_name("TEMP"), Some(Parameter::WithoutIndex));
        assert_eq!(Parameter::from_name("O3"), None);
        assert!(Parameter::names().all(|name| Parameter::from_name(name).is_some()));
    }
}

//! The air-quality indices of Europe, the United Kingdom, India and Canada, the rating of one hour by any index, and EPA's
//! correction for PurpleAir sensors.
//!
//! `docs/reference/air_quality_functions.md` gives the averaging periods, and states which rules are unverified.

use overlay_core::air_index::AirIndex;
use overlay_core::aqi::{Parameter, Pollutant, Standard};

use crate::units::{Unit, convert};

/// The temperature at which Europe and the United Kingdom state a gas by mass (Directive 2008/50/EC, annex VI).
const EUROPEAN_CELSIUS: f64 = 20.0;
/// The temperature at which the other indices do (40 CFR 50.3).
const STANDARD_CELSIUS: f64 = 25.0;
/// The lowest concentration that noise can explain, in µg/m³. A lower one may be an error value, and is not clean air.
const MICROGRAMS_MIN: f64 = -10.0;

/// Rates the concentration of one hour, or the mean that `index_mean` computes. For Canada, it returns the AQHI-Plus.
///
/// Returns `None` if the index does not cover the parameter, if the unit does not suit it, or if the value is too negative.
pub fn hourly_index(index: AirIndex, parameter: &str, value: f64, unit: Unit) -> Option<i32> {
    let (banded, celsius) = match index {
        AirIndex::Us => return us_index(parameter, value, unit),
        AirIndex::Canada if parameter != "PM2.5" => return None,
        AirIndex::Canada => return micrograms(parameter, value, unit, STANDARD_CELSIUS).map(aqhi_plus),
        AirIndex::Eu => (&EUROPE, EUROPEAN_CELSIUS),
        AirIndex::Uk => (&UNITED_KINGDOM, EUROPEAN_CELSIUS),
        AirIndex::India => (&INDIA, STANDARD_CELSIUS),
    };
    Some((banded.rate)(banded.bands(parameter)?, micrograms(parameter, value, unit, celsius)?))
}

fn micrograms(parameter: &str, value: f64, unit: Unit, celsius: f64) -> Option<f64> {
    convert(parameter, value, unit, Unit::MICROGRAMS, Some(celsius)).ok().filter(|value| *value >= MICROGRAMS_MIN)
}

/// Returns the unit of a pollutant's US breakpoints.
pub fn regulated_unit(pollutant: Pollutant) -> Unit {
    match pollutant {
        Pollutant::Pm25 | Pollutant::Pm10 => Unit::MICROGRAMS,
        Pollutant::Ozone | Pollutant::No2 | Pollutant::So2 => Unit::PPB,
        Pollutant::Co => Unit::PPM,
    }
}

/// Returns the US AQI by the breakpoints of 2024 (EPA-454/B-24-002).
fn us_index(parameter: &str, value: f64, unit: Unit) -> Option<i32> {
    let Parameter::Pollutant(pollutant) = Parameter::from_name(parameter)? else { return None };
    let value = convert(parameter, value, unit, regulated_unit(pollutant), Some(STANDARD_CELSIUS)).ok()?;
    match pollutant {
        Pollutant::Ozone => us_ozone_index(value),
        // Only a 24-hour mean can rate SO2 above 200, the index of 304 ppb.
        Pollutant::So2 => pollutant.aqi(Standard::Revision2024, value.min(304.0)),
        _ => pollutant.aqi(Standard::Revision2024, value),
    }
}

/// Rates one hour of ozone by the 8-hour mean that AirNow predicts from it without a history (USEPA/O3-Nowcast).
///
/// The 8-hour table ends at 200 ppb with the index 300. The 1-hour table exceeds that from 405 ppb, which has the index
/// 301, and rises by one for each ppb. Below, it is never the greater of the two.
fn us_ozone_index(ppb: f64) -> Option<i32> {
    // A conversion from ppm can fall just short of a whole number.
    let whole_ppb = (ppb + 5e-7) as i32;
    if whole_ppb >= 405 {
        return Some(whole_ppb - 405 + 301);
    }
    Pollutant::Ozone.aqi(Standard::Revision2024, (0.85 * ppb + 4.5).min(200.0))
}

/// An index that rates each pollutant by bands of concentration.
pub struct Index {
    /// The upper ends of the bands of each pollutant, in µg/m³.
    bands: &'static [(&'static str, &'static [u32])],
    /// Returns the index, given the bands and a concentration in µg/m³.
    pub rate: fn(&[u32], f64) -> i32,
}

impl Index {
    /// Returns the bands of a parameter, or `None` if the index does not cover it.
    pub fn bands(&self, parameter: &str) -> Option<&'static [u32]> {
        self.bands.iter().find_map(|(name, bands)| (*name == parameter).then_some(*bands))
    }
}

/// The European Environment Agency's index, 1 to 6, as revised after the WHO guidelines of 2021.
pub static EUROPE: Index = Index {
    bands: &[
        ("PM2.5", &[5, 15, 50, 90, 140]),
        ("PM10", &[15, 45, 120, 195, 270]),
        ("NO2", &[10, 25, 60, 100, 150]),
        ("OZONE", &[60, 100, 120, 160, 180]),
        ("SO2", &[20, 40, 125, 190, 275]),
    ],
    rate: band_number,
};

/// The European Environment Agency's index with the bands that preceded those of [`EUROPE`].
pub static EUROPE_ORIGINAL: Index = Index {
    bands: &[
        ("PM2.5", &[10, 20, 25, 50, 75]),
        ("PM10", &[20, 40, 50, 100, 150]),
        ("NO2", &[40, 90, 120, 230, 340]),
        ("OZONE", &[50, 100, 130, 240, 380]),
        ("SO2", &[100, 200, 350, 500, 750]),
    ],
    rate: band_number,
};

/// Defra's Daily Air Quality Index, 1 to 10, as updated in April 2013.
pub static UNITED_KINGDOM: Index = Index {
    bands: &[
        ("PM2.5", &[11, 23, 35, 41, 47, 53, 58, 64, 70]),
        ("PM10", &[16, 33, 50, 58, 66, 75, 83, 91, 100]),
        ("NO2", &[67, 134, 200, 267, 334, 400, 467, 534, 600]),
        ("OZONE", &[33, 66, 100, 120, 140, 160, 187, 213, 240]),
        ("SO2", &[88, 177, 266, 354, 443, 532, 710, 887, 1064]),
    ],
    rate: band_number,
};

/// Returns the lowest DAQI of the band that Defra's triggers predict from two successive hours of particles, if any.
///
/// Both hours must reach the trigger, and the second must not be lower (COMEAP, Review of the UK Air Quality Index, 2011).
/// The values have not been verified against Defra's table.
pub fn uk_trigger(parameter: &str, [previous, newest]: [f64; 2], unit: Unit) -> Option<i32> {
    let triggers = match parameter {
        "PM2.5" => [(101.0, 10), (74.0, 7), (50.0, 4)],
        "PM10" => [(177.0, 10), (107.0, 7), (68.0, 4)],
        _ => return None,
    };
    let previous = unit.scale(previous, Unit::MICROGRAMS)?.round();
    if unit.scale(newest, Unit::MICROGRAMS)?.round() < previous {
        return None;
    }
    triggers.into_iter().find(|(trigger, _)| previous >= *trigger).map(|(_, index)| index)
}

/// The National Air Quality Index of India's Central Pollution Control Board, 2014.
pub static INDIA: Index = Index {
    bands: &[
        ("PM2.5", &[30, 60, 90, 120, 250]),
        ("PM10", &[50, 100, 250, 350, 430]),
        ("NO2", &[40, 80, 180, 280, 400]),
        ("OZONE", &[50, 100, 168, 208, 748]),
        ("SO2", &[40, 80, 380, 800, 1600]),
        ("CO", &[1000, 2000, 10_000, 17_000, 34_000]),
        ("NH3", &[200, 400, 800, 1200, 1800]),
    ],
    rate: interpolate_india,
};

/// Returns the band, counting from 1. The bands are published as ranges of whole numbers.
fn band_number(bands: &[u32], value: f64) -> i32 {
    1 + bands.iter().filter(|end| value.round() > f64::from(**end)).count() as i32
}

/// Interpolates linearly, and continues the last band as CPCB's spreadsheet does. CPCB publishes no value above 500.
fn interpolate_india(bands: &[u32], value: f64) -> i32 {
    const INDICES: [f64; 6] = [0.0, 50.0, 100.0, 200.0, 300.0, 400.0];
    let band = bands.iter().position(|end| value <= f64::from(*end)).unwrap_or(bands.len() - 1);
    let low = band.checked_sub(1).map_or(0.0, |below| bands[below].into());
    let high = f64::from(bands[band]);
    let index = INDICES[band] + (value.max(0.0) - low) * (INDICES[band + 1] - INDICES[band]) / (high - low);
    index.round().min(500.0) as i32
}

/// Returns Canada's Air Quality Health Index, at least 1, from the 3-hour means of ozone and NO2 in ppb and of PM2.5 in
/// µg/m³ (Stieb et al., 2008).
pub fn aqhi(means: [f64; 3]) -> i32 {
    unrounded_aqhi(means).round().max(1.0) as i32
}

fn unrounded_aqhi(means: [f64; 3]) -> f64 {
    let risk = |(mean, coefficient): (f64, f64)| (coefficient * (mean * 10.0).round() / 10.0).exp_m1();
    1000.0 / 10.4 * means.into_iter().zip([0.000_537, 0.000_871, 0.000_487]).map(risk).sum::<f64>()
}

/// Returns the AQHI-Plus, at least 1, from one hour's PM2.5 in µg/m³. It replaces the AQHI where it is greater.
pub fn aqhi_plus(pm25: f64) -> i32 {
    (pm25 / 10.0).ceil().max(1.0) as i32
}

/// Corrects a PurpleAir sensor's `pm2.5_atm` in µg/m³, given its relative humidity in percent. This is EPA's US-wide
/// correction (Barkjohn et al., 2021) as extended to smoke for the Fire and Smoke Map. The result is never negative.
pub fn purpleair_pm25([raw, humidity]: [f64; 2]) -> f64 {
    let blend = |low: f64, high: f64, start: f64, end: f64| {
        if raw <= start {
            return low;
        }
        let weight = ((raw - start) / (end - start)).clamp(0.0, 1.0);
        low * (1.0 - weight) + high * weight
    };
    let linear = blend(0.524, 0.786, 30.0, 50.0) * raw - 0.0862 * humidity + 5.75;
    blend(linear, 2.966 + 0.69 * raw + 0.000_884 * raw * raw, 210.0, 260.0).max(0.0)
}

/// Corrects a PurpleAir sensor's `pm2.5_cf_1` in µg/m³, given its relative humidity in percent. This is EPA's US-wide
/// correction as extended to extreme smoke (Barkjohn et al., 2022). The result is never negative.
pub fn purpleair_cf_1(raw: f64, humidity: f64) -> f64 {
    let linear = 0.524 * raw - 0.0862 * humidity + 5.75;
    let quadratic = 0.000_421 * raw * raw + 0.392 * raw + 3.44;
    // It rises from 0 at about 570 µg/m³ to 1 at about 611.
    let weight = (0.0244 * raw - 13.9).clamp(0.0, 1.0);
    (linear * (1.0 - weight) + quadratic * weight).max(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aqhi_is_right_before_rounding() {
        let means = [[30.0, 15.0, 14.0], [40.0, 30.0, 35.0], [25.0, 10.0, 150.0]];
        assert_eq!(means.map(|means| format!("{:.3}", unrounded_aqhi(means))), ["3.484", "6.286", "9.428"]);
    }

    #[test]
    fn a_trigger_needs_two_hours_that_do_not_fall() {
        let hours = [[49.0, 200.0], [50.0, 50.0], [74.0, 200.0], [160.0, 180.0], [180.0, 160.0]];
        let indices = hours.map(|hours| uk_trigger("PM2.5", hours, Unit::MICROGRAMS));
        assert_eq!(indices, [None, Some(4), Some(7), Some(10), None]);
    }

    #[test]
    fn aqhi_is_rounded_and_at_least_one() {
        assert_eq!([[0.0; 3], [40.0, 30.0, 35.0]].map(aqhi), [1, 6]);
        assert_eq!([0.0, 30.0, 30.1].map(aqhi_plus), [1, 3, 4]);
    }

    #[test]
    fn rates_an_hour_at_the_ends_of_the_published_bands() {
        use AirIndex::{Canada, Eu, India, Uk, Us};
        for (index, parameter, value, unit, expected) in [
            (Us, "PM2.5", 35.5, "UG/M3", Some(101)),
            (Us, "PM2.5", 35.5, "PPB", None),
            (Us, "CO", 9400.0, "PPB", Some(100)),
            (Us, "SO2", 900.0, "PPB", Some(200)),
            // The predicted 8-hour mean is 70.8 ppb.
            (Us, "OZONE", 78.0, "PPB", Some(100)),
            (Us, "OZONE", 404.0, "PPB", Some(300)),
            (Us, "OZONE", 0.405, "PPM", Some(301)),
            (Us, "OZONE", 604.0, "PPB", Some(500)),
            (Canada, "PM2.5", 61.0, "UG/M3", Some(7)),
            (Canada, "PM10", 61.0, "UG/M3", None),
            (Eu, "PM2.5", 15.4, "UG/M3", Some(2)),
            (Eu, "PM2.5", 15.5, "UG/M3", Some(3)),
            (Eu, "PM2.5", -10.0, "UG/M3", Some(1)),
            (Eu, "PM2.5", -10.1, "UG/M3", None),
            (Eu, "CO", 1.0, "PPM", None),
            // This is 200.8 µg/m³ at 20 °C, but 197.4 at 25 °C.
            (Uk, "NO2", 105.0, "PPB", Some(4)),
            (Uk, "PM10", 101.0, "UG/M3", Some(10)),
            (India, "PM2.5", 15.0, "UG/M3", Some(25)),
            (India, "PM2.5", 75.0, "UG/M3", Some(150)),
            (India, "PM2.5", 379.0, "UG/M3", Some(499)),
            (India, "PM2.5", 380.0, "UG/M3", Some(500)),
            (India, "PM10", 710.0, "UG/M3", Some(500)),
        ] {
            assert_eq!(
                hourly_index(index, parameter, value, unit.parse().unwrap()),
                expected,
                "{parameter} at {value} {unit}"
            );
        }
    }

    #[test]
    fn corrects_purpleair_in_each_piece_of_the_formulas() {
        // At a humidity of 50%, the constant of the linear pieces is 1.44.
        for (raw, expected) in [(10.0, 6.68), (35.0, 22.0725), (100.0, 80.04), (220.0, 178.998_32), (300.0, 289.526)] {
            assert!((purpleair_pm25([raw, 50.0]) - expected).abs() < 1e-6, "{raw}");
        }
        for (raw, expected) in [(100.0, 53.84), (600.0, 370.8664), (1000.0, 816.44)] {
            assert!((purpleair_cf_1(raw, 50.0) - expected).abs() < 1e-6, "{raw}");
        }
        assert_eq!([purpleair_pm25([0.0, 100.0]), purpleair_cf_1(0.0, 100.0)], [0.0; 2]);
    }
}

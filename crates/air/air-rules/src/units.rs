//! Lists the known units, says which of them a parameter can have, and converts between them.

use std::str::FromStr;

use crate::names::{fold, unit_name};

/// The known units: the name, the quantity, the size in the base unit of that quantity, and spellings that [`unit_name`]
/// leaves as they are, in the form of [`fold`]. The sizes are from NIST Special Publication 811, appendix B.
const UNITS: &[(&str, Quantity, f64, &str)] = &[
    ("UG/M3", Quantity::MassConcentration, 1e3, "mcgm3 microgramspercubicmeter microgramspercubicmetre"),
    ("MG/M3", Quantity::MassConcentration, 1e6, ""),
    ("NG/M3", Quantity::MassConcentration, 1.0, ""),
    ("PPB", Quantity::VolumeFraction, 1e3, "ppbv nmolmol"),
    ("PPM", Quantity::VolumeFraction, 1e6, "ppmv umolmol"),
    ("PPHM", Quantity::VolumeFraction, 1e4, ""),
    ("PPT", Quantity::VolumeFraction, 1.0, "pptv"),
    ("C", Quantity::Temperature, 1.8, "celsius degreesc degreescelsius"),
    ("F", Quantity::Temperature, 1.0, "fahrenheit degreesf"),
    ("K", Quantity::Temperature, 1.8, "kelvin"),
    ("PERCENT", Quantity::Percentage, 1.0, "pct %rh"),
    ("MILLIBAR", Quantity::Pressure, 100.0, "mbar"),
    ("PA", Quantity::Pressure, 1.0, "pascal"),
    ("KPA", Quantity::Pressure, 1e3, ""),
    ("BAR", Quantity::Pressure, 1e5, ""),
    ("MMHG", Quantity::Pressure, 133.3224, "torr"),
    ("INHG", Quantity::Pressure, 3386.389, ""),
    ("PSI", Quantity::Pressure, 6894.757, ""),
    ("M/S", Quantity::Speed, 3600.0, "mps"),
    ("KM/H", Quantity::Speed, 1e3, "kph kmph kmhr"),
    ("MILES/HOUR", Quantity::Speed, 1609.344, "mph"),
    ("KNOTS", Quantity::Speed, 1852.0, "kn kt kts knot"),
    ("MM", Quantity::Length, 1.0, "millimeters millimetres"),
    ("CM", Quantity::Length, 10.0, ""),
    ("IN", Quantity::Length, 25.4, "inch inches inchesrainfall"),
    ("MM/H", Quantity::RainRate, 1.0, "mmhr mmhour mmh1"),
    ("IN/H", Quantity::RainRate, 25.4, "inhr inhour"),
    ("DEGREES", Quantity::Angle, 1.0, ""),
    ("WATTS/M2", Quantity::Irradiance, 1.0, ""),
    ("DBA", Quantity::SoundLevel, 1.0, ""),
    ("DB", Quantity::SoundLevel, 1.0, "decibel decibels"),
];

/// The molar volume of an ideal gas at 101.325 kPa, in litres per kelvin: the gas constant divided by the pressure.
const LITRES_PER_KELVIN: f64 = 8.314_462_618 / 101.325;
const ZERO_CELSIUS_KELVIN: f64 = 273.15;

/// Molar masses in grams, from IUPAC's standard atomic weights. NOx is reported as NO2.
const MOLAR_MASSES: [(&str, f64); 8] = [
    ("OZONE", 47.997),
    ("NO", 30.006),
    ("NO2", 46.005),
    ("NOX", 46.005),
    ("SO2", 64.058),
    ("CO", 28.010),
    ("NH3", 17.031),
    ("BENZENE", 78.114),
];

/// The physical quantity of a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantity {
    /// Mass per volume of air, based on ng/m³.
    MassConcentration,
    /// The share of a gas in air, based on parts per trillion.
    VolumeFraction,
    /// Temperature, based on a step of 1 °F.
    Temperature,
    /// A share in percent.
    Percentage,
    /// Pressure, based on Pa.
    Pressure,
    /// Speed, based on m/h.
    Speed,
    /// A depth of rain, based on mm.
    Length,
    /// A depth of rain per time, based on mm/h.
    RainRate,
    /// A direction in degrees.
    Angle,
    /// Power per area, in W/m².
    Irradiance,
    /// A level in decibels. Levels with different frequency weightings cannot be converted.
    SoundLevel,
}

/// A known unit of any quantity.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct KnownUnit {
    /// The usual name, such as `MILES/HOUR`.
    pub name: &'static str,
    /// The measured quantity.
    pub quantity: Quantity,
    /// The size in the base unit of the quantity.
    size: f64,
}

impl KnownUnit {
    /// Returns the unit that has this spelling or AQS code, such as `mph`, `dB(A)` or `105`.
    pub fn find(spelling: &str) -> Option<KnownUnit> {
        // The views ask for every series, and folding allocates.
        if let Some(&(name, quantity, size, _)) = UNITS.iter().find(|(name, ..)| *name == spelling) {
            return Some(KnownUnit { name, quantity, size });
        }
        // Folding drops these signs.
        let folded = match spelling.trim() {
            "°" => fold("DEGREES"),
            "℃" => fold("C"),
            "℉" => fold("F"),
            other => fold(&unit_name(other)),
        };
        for &(name, quantity, size, spellings) in UNITS {
            if fold(name) == folded || spellings.split_whitespace().any(|other| other == folded) {
                return Some(KnownUnit { name, quantity, size });
            }
        }
        None
    }

    /// Converts a value to another unit, or returns `None` if that measures something else.
    pub fn convert(self, value: f64, to: KnownUnit) -> Option<f64> {
        if self == to {
            return Some(value);
        }
        if self.quantity != to.quantity || self.quantity == Quantity::SoundLevel {
            return None;
        }
        Some(rescale(value - self.origin(), self.size, to.size) + to.origin())
    }

    /// Returns the value at which water freezes, or 0 if this is not a unit of temperature.
    fn origin(self) -> f64 {
        match self.name {
            "F" => 32.0,
            "K" => ZERO_CELSIUS_KELVIN,
            _ => 0.0,
        }
    }
}

/// Converts a value between two spellings of units of one [`Quantity`].
///
/// Returns `None` if a unit is unknown or measures something else. [`convert`] converts a gas between mass and volume.
pub fn convert_unit(value: f64, from: &str, to: &str) -> Option<f64> {
    KnownUnit::find(from)?.convert(value, KnownUnit::find(to)?)
}

/// Returns the names of the units that a parameter can have, or none if the parameter is unknown.
pub fn units_of(parameter: &str) -> Vec<&'static str> {
    let quantities: &[Quantity] = match parameter {
        "PM1" | "PM2.5" | "PM10" | "PMC" | "BC" => &[Quantity::MassConcentration],
        "OZONE" | "NO" | "NO2" | "NOX" | "NOY" | "SO2" | "CO" | "NH3" => {
            &[Quantity::MassConcentration, Quantity::VolumeFraction]
        }
        "CO2" => &[Quantity::MassConcentration, Quantity::VolumeFraction, Quantity::Percentage],
        "TEMP" => &[Quantity::Temperature],
        "RHUM" => &[Quantity::Percentage],
        "BARPR" => &[Quantity::Pressure],
        "WS" | "RWS" => &[Quantity::Speed],
        "WD" | "RWD" => &[Quantity::Angle],
        "SRAD" => &[Quantity::Irradiance],
        "PRECIP" => &[Quantity::Length, Quantity::RainRate],
        "PRECIP_TOTAL" => &[Quantity::Length],
        "NOISE" => &[Quantity::SoundLevel],
        _ => &[],
    };
    UNITS.iter().filter(|(_, quantity, ..)| quantities.contains(quantity)).map(|(name, ..)| *name).collect()
}

/// Returns the usual name of a unit, if it is known and the parameter can have it. An unknown parameter can have any.
pub fn unit_for(parameter: &str, spelling: &str) -> Option<&'static str> {
    let name = KnownUnit::find(spelling)?.name;
    let possible = units_of(parameter);
    (possible.is_empty() || possible.contains(&name)).then_some(name)
}

fn rescale(value: f64, from_size: f64, to_size: f64) -> f64 {
    // The ratio of the larger size to the smaller is usually an integer, so the result is rounded only once.
    if from_size >= to_size { value * (from_size / to_size) } else { value / (to_size / from_size) }
}

/// The reason why a concentration cannot be converted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    #[error("{0:?} is not a unit of concentration; use NG/M3, UG/M3, MG/M3, PPB or PPM")]
    NotConcentration(String),
    #[error("cannot convert {0} between mass and volume; the known gases are {gases}", gases = known_gases())]
    UnknownGas(String),
    #[error(
        "converting between mass and volume needs a temperature in °C as the last argument: 20 in Europe, 25 in the US"
    )]
    NoTemperature,
}

fn known_gases() -> String {
    MOLAR_MASSES.map(|(name, _)| name).join(", ")
}

/// A unit of concentration.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Unit {
    is_by_volume: bool,
    /// The size in ng/m³ or in parts per trillion.
    size: f64,
}

impl Unit {
    /// Micrograms per cubic metre.
    pub const MICROGRAMS: Unit = Unit { is_by_volume: false, size: 1e3 };
    /// Parts per billion.
    pub const PPB: Unit = Unit { is_by_volume: true, size: 1e3 };
    /// Parts per million.
    pub const PPM: Unit = Unit { is_by_volume: true, size: 1e6 };

    /// Converts a value to another unit, or returns `None` if one is by mass and the other by volume.
    pub fn scale(self, value: f64, to: Unit) -> Option<f64> {
        (self.is_by_volume == to.is_by_volume).then_some(rescale(value, self.size, to.size))
    }
}

impl FromStr for Unit {
    type Err = UnitError;

    fn from_str(name: &str) -> Result<Unit, UnitError> {
        match KnownUnit::find(name) {
            Some(KnownUnit { quantity: Quantity::MassConcentration, size, .. }) => {
                Ok(Unit { is_by_volume: false, size })
            }
            Some(KnownUnit { quantity: Quantity::VolumeFraction, size, .. }) => Ok(Unit { is_by_volume: true, size }),
            _ => Err(UnitError::NotConcentration(name.to_owned())),
        }
    }
}

/// Converts a concentration. Between mass and volume, it assumes an ideal gas at `celsius` and 101.325 kPa.
///
/// # Errors
/// Fails if such a conversion lacks a valid temperature, or if the parameter is not a known gas.
pub fn convert(parameter: &str, value: f64, from: Unit, to: Unit, celsius: Option<f64>) -> Result<f64, UnitError> {
    if let Some(scaled) = from.scale(value, to) {
        return Ok(scaled);
    }
    let Some((_, grams)) = MOLAR_MASSES.iter().find(|(name, _)| *name == parameter) else {
        return Err(UnitError::UnknownGas(parameter.to_owned()));
    };
    let Some(kelvin) = celsius.map(|celsius| celsius + ZERO_CELSIUS_KELVIN).filter(|kelvin| *kelvin > 0.0) else {
        return Err(UnitError::NoTemperature);
    };
    let density = grams / (LITRES_PER_KELVIN * kelvin);
    Ok(value * from.size / to.size * if from.is_by_volume { density } else { density.recip() })
}

/// Returns the size of a unit in µg/m³ at 25 °C, or `None` if it is not a concentration of the parameter.
pub(crate) fn size_in_micrograms(parameter: &str, unit: &str) -> Option<f64> {
    convert(parameter, 1.0, unit.parse().ok()?, Unit::MICROGRAMS, Some(25.0)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_in_both_directions() {
        for (value, from, expected, to) in [
            (100.0, "°C", 212.0, "degF"),
            (-40.0, "℉", -40.0, "℃"),
            (373.15, "K", 212.0, "F"),
            (20.0, "Celsius", 293.15, "K"),
            // One standard atmosphere.
            (101_325.0, "Pa", 1013.25, "hPa"),
            (760.0, "mmHg", 101.325, "kPa"),
            (29.921_26, "inHg", 1013.25, "mbar"),
            (14.695_95, "psi", 1.013_25, "bar"),
            (10.0, "m/s", 36.0, "km/h"),
            (100.0, "mph", 44.704, "m s-1"),
            (10.0, "kt", 18.52, "kph"),
            (2.0, "in", 50.8, "mm"),
            (2.0, "cm", 20.0, "mm"),
            (2.0, "in/hr", 50.8, "mm/h"),
            (0.07, "ppm", 70.0, "ppbv"),
            (2.0, "pphm", 20_000.0, "ppt"),
            (2.0, "mg/m³", 2000.0, "105"),
            (2.0, "µg/m³", 2000.0, "ng/m3"),
            (55.0, "dB(A)", 55.0, "DBA"),
            (90.0, "°", 90.0, "deg"),
        ] {
            assert!((convert_unit(value, from, to).unwrap() / expected - 1.0).abs() < 1e-6, "{from} to {to}");
            assert!((convert_unit(expected, to, from).unwrap() / value - 1.0).abs() < 1e-6, "{to} to {from}");
        }
        // 9 × 0.001 is 0.009000000000000001.
        assert_eq!(convert_unit(9.0, "PPB", "PPM"), Some(0.009));
    }

    #[test]
    fn does_not_convert_between_quantities_or_unknown_units() {
        for (from, to) in [("PPB", "UG/M3"), ("MM", "MM/H"), ("DB", "DBA"), ("UNIT", "UNIT"), ("", "")] {
            assert_eq!(convert_unit(1.0, from, to), None, "{from} to {to}");
        }
    }

    #[test]
    fn a_known_parameter_has_only_units_of_its_quantity() {
        assert_eq!(units_of("TEMP"), ["C", "F", "K"]);
        for (parameter, unit, expected) in [
            ("NO2", "ppb", Some("PPB")),
            ("PM2.5", "ppb", None),
            ("PRECIP", "mm/hr", Some("MM/H")),
            ("PRECIP_TOTAL", "mm/hr", None),
            ("GUST", "mph", Some("MILES/HOUR")),
            ("RADON", "Bq/m3", None),
        ] {
            assert_eq!(unit_for(parameter, unit), expected, "{parameter} in {unit}");
        }
    }

    #[test]
    fn a_gas_needs_its_molar_mass_and_a_temperature() {
        // 1 ppb of NO2 is 1.9125 µg/m³ at 20 °C.
        assert!((convert("NO2", 0.1, Unit::PPM, Unit::MICROGRAMS, Some(20.0)).unwrap() - 191.25).abs() < 0.01);
        assert!((convert("NO2", 191.25, Unit::MICROGRAMS, Unit::PPB, Some(20.0)).unwrap() - 100.0).abs() < 0.01);
        for celsius in [None, Some(-273.15), Some(f64::NAN)] {
            assert_eq!(convert("NO2", 1.0, Unit::PPB, Unit::MICROGRAMS, celsius), Err(UnitError::NoTemperature));
        }
        let error = convert("PM10", 1.0, Unit::PPB, Unit::MICROGRAMS, Some(20.0)).unwrap_err();
        assert!(error.to_string().contains("the known gases are OZONE, NO, "), "{error}");
        assert_eq!("C".parse::<Unit>(), Err(UnitError::NotConcentration("C".to_owned())));
    }
}

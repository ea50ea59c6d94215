//! Converts between units of concentration.

use std::str::FromStr;

use crate::names::unit_name;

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

/// A unit of concentration.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Unit {
    is_by_volume: bool,
    /// The size in ng/m³ or in parts per trillion.
    size: f64,
}

impl Unit {
    pub const MICROGRAMS: Unit = Unit { is_by_volume: false, size: 1e3 };
    pub const PPB: Unit = Unit { is_by_volume: true, size: 1e3 };
    pub const PPM: Unit = Unit { is_by_volume: true, size: 1e6 };

    /// Converts a value to another unit, or returns `None` if one is by mass and the other by volume.
    pub fn scale(self, value: f64, to: Unit) -> Option<f64> {
        // Both ratios are integers, so the result is rounded only once.
        let scaled = if self.size >= to.size { value * (self.size / to.size) } else { value / (to.size / self.size) };
        (self.is_by_volume == to.is_by_volume).then_some(scaled)
    }
}

impl FromStr for Unit {
    type Err = String;

    fn from_str(name: &str) -> Result<Unit, String> {
        match unit_name(name).as_str() {
            "NG/M3" => Ok(Unit { is_by_volume: false, size: 1.0 }),
            "UG/M3" => Ok(Unit::MICROGRAMS),
            "MG/M3" => Ok(Unit { is_by_volume: false, size: 1e6 }),
            "PPB" => Ok(Unit::PPB),
            "PPM" => Ok(Unit::PPM),
            _ => Err(format!("{name:?} is not a unit of concentration; use NG/M3, UG/M3, MG/M3, PPB or PPM")),
        }
    }
}

/// Converts a concentration. Between mass and volume, it assumes an ideal gas at `celsius` and 101.325 kPa.
///
/// # Errors
/// Fails if such a conversion lacks a valid temperature, or if the parameter is not a known gas.
pub fn convert(parameter: &str, value: f64, from: Unit, to: Unit, celsius: Option<f64>) -> Result<f64, String> {
    if let Some(scaled) = from.scale(value, to) {
        return Ok(scaled);
    }
    let (_, grams) = MOLAR_MASSES.iter().find(|(name, _)| *name == parameter).ok_or_else(|| {
        let gases = MOLAR_MASSES.map(|(name, _)| name).join(", ");
        format!("cannot convert {parameter} between mass and volume; the known gases are {gases}")
    })?;
    let kelvin = celsius.map(|celsius| celsius + ZERO_CELSIUS_KELVIN).filter(|kelvin| *kelvin > 0.0).ok_or(
        "converting between mass and volume needs a temperature in °C as the last argument: 20 in Europe, 25 in the US",
    )?;
    let density = grams / (LITRES_PER_KELVIN * kelvin);
    Ok(value * from.size / to.size * if from.is_by_volume { density } else { density.recip() })
}

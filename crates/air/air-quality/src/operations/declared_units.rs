//! Supplies default units, validates stated ones, and explains how values are averaged.

use overlay_air_rules::kind::Kind;
use overlay_air_rules::names::{is_known_parameter, unit_name};
use overlay_air_rules::units::{unit_for, units_of};
use overlay_core::aqi::Parameter;
use overlay_core::declaration::{DeclaredValue, Term};
use overlay_core::quote::{identifier, literal};

use super::declare_error::DeclareError;

/// Stands for a unit that is needed, but that the name of a column does not state.
pub const PLACEHOLDER: &str = "UNIT";

/// Returns whether a parameter has a US AQI.
pub fn is_pollutant(parameter: &str) -> bool {
    matches!(Parameter::from_name(parameter), Some(Parameter::Pollutant(_)))
}

/// Returns the unit of a value that states none, or [`PLACEHOLDER`] if it must state one.
pub fn default_unit(parameter: &str) -> Option<&'static str> {
    if parameter.starts_with("PM") {
        return Some("UG/M3");
    }
    // Without a unit there would be no AQI, and with a guess it might be wrong by a factor of 1,000.
    is_pollutant(parameter).then_some(PLACEHOLDER)
}

/// Returns the name under which a unit is declared. `parameter` is empty if a column has it.
///
/// # Errors
/// Fails if the unit is the placeholder, or if the parameter is known and cannot have it.
pub fn validate_unit(column: &str, parameter: &str, unit: &str) -> Result<String, DeclareError> {
    if let Some(name) = unit_for(parameter, unit) {
        return Ok(name.to_owned());
    }
    let column = column.to_owned();
    let parameter = parameter.to_owned();
    if unit.eq_ignore_ascii_case(PLACEHOLDER) {
        return Err(DeclareError::PlaceholderUnit { column, parameter });
    }
    if is_known_parameter(&parameter) {
        return Err(DeclareError::ImpossibleUnit { column, parameter, unit: unit.to_owned() });
    }
    Ok(unit_name(unit))
}

/// Returns the text of a constant, or else an empty string.
pub fn constant(term: Option<&Term>) -> &str {
    match term {
        Some(Term::Constant(text)) => text,
        _ => "",
    }
}

/// A parameter together with the unit in which a table has it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Measure {
    pub parameter: String,
    /// Empty if none is stated.
    pub unit: String,
}

impl Measure {
    /// Returns the measure of a value. A part that a column has is empty.
    pub fn of(value: &DeclaredValue) -> Measure {
        Measure {
            parameter: constant(Some(&value.parameter)).to_owned(),
            unit: constant(value.unit.as_ref()).to_owned(),
        }
    }

    /// Returns the statement that lists the parameters and units of a value, if a column of `table` has either.
    pub fn statement(table: &str, value: &DeclaredValue) -> Option<String> {
        let unit = value.unit.as_ref()?;
        if value.parameter.column().is_none() && unit.column().is_none() {
            return None;
        }
        let [parameter, unit] = [&value.parameter, unit].map(|term| match term {
            Term::Column(name) => identifier(name),
            Term::Constant(text) => literal(text),
        });
        Some(format!(
            "SELECT parameter_name(p), coalesce(unit_name(u), '')
            FROM (SELECT DISTINCT {parameter} AS p, {unit} AS u FROM {}) AS measures WHERE p IS NOT NULL",
            identifier(table)
        ))
    }

    /// Returns a clause that names the unit as unknown, if it is.
    pub fn unknown_unit(&self) -> Option<String> {
        let Measure { parameter, unit } = self;
        if unit_for(parameter, unit).is_some() || (unit.is_empty() && !is_pollutant(parameter)) {
            return None;
        }
        Some(format!(
            "the unit {unit:?} of {parameter} is unknown, so its readings get no index, limits or conversions"
        ))
    }

    /// Returns how to correct an unknown unit, or `None` if the parameter is the user's own and may well have it.
    pub fn remedy(&self, table: &str) -> Option<String> {
        let units = units_of(&self.parameter).join(", ");
        if units.is_empty() {
            return None;
        }
        Some(format!(
            "use one of {units} in the column of units, or in the command that `overlay table declare {table}` prints"
        ))
    }

    /// Returns a sentence on how readings become hours and days, unless that is by their arithmetic mean.
    pub fn averaging(&self) -> Option<String> {
        let method = match Kind::of(&self.parameter, &self.unit) {
            Kind::Concentration if self.parameter == "PRECIP" => "a rate, so hours and days have its mean",
            Kind::Concentration => return None,
            Kind::Amount => {
                "the amount since the previous reading, so hours and days have its sum; declare a running total as \
                 PRECIP_TOTAL, and a rate in MM/H or IN/H"
            }
            Kind::Counter => {
                "a running total, so hours and days have its increase; declare the amount of each reading as PRECIP"
            }
            Kind::Level => "a level in decibels, so hours and days have the mean of its energy (Leq)",
            Kind::Direction => "a direction, so hours and days have its vector mean, without calms",
        };
        Some(format!("{} is {method}.", self.parameter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_own_parameter_may_have_an_unknown_unit() {
        assert_eq!(validate_unit("x", "WS", "mph").unwrap(), "MILES/HOUR");
        assert_eq!(validate_unit("x", "RADON", "Bq/m3").unwrap(), "BQ/M3");
        for parameter in ["NO2", "RADON", ""] {
            std::assert_matches!(validate_unit("x", parameter, "unit"), Err(DeclareError::PlaceholderUnit { .. }));
        }
        for (parameter, unit) in [("NO2", "pbb"), ("PM10", "PPB"), ("TEMP", "%")] {
            std::assert_matches!(validate_unit("x", parameter, unit), Err(DeclareError::ImpossibleUnit { .. }));
        }
    }
}

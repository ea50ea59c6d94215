//! Normalises the names of parameters and units to AirNow's, which `observations` uses.
//!
//! Presets store these names, so a new alias would split the series of existing tables. Further spellings of a unit
//! belong in [`crate::units`].

/// Each name with its aliases, which are in the form that [`fold`] returns. Numbers are codes of EPA's Air Quality
/// System (AQS), from its code tables of parameters and units.
type Aliases = &'static [(&'static str, &'static str)];

const PARAMETERS: Aliases = &[
    ("PM1", "pm1particulatematter"),
    ("PM2.5", "pm25 pm25localconditions acceptablepm25aqispeciationmass pm25particulatematter 88101 88502"),
    ("PM10", "pm10total010umstp pm10lc pm10particulatematter 81102 85101"),
    ("PMC", "pm1025localconditions 86101"),
    ("OZONE", "o3 44201"),
    ("NO", "nitricoxide nitricoxideno 42601"),
    ("NO2", "nitrogendioxide nitrogendioxideno2 42602"),
    ("NOX", "nitrogenoxidesasnitrogendioxide oxidesofnitrogennox 42603"),
    ("NOY", "reactiveoxidesofnitrogennoy 42600"),
    ("SO2", "sulfurdioxide sulphurdioxide 42401"),
    ("CO", "carbonmonoxide 42101"),
    ("NH3", "ammonia 42604"),
    ("BC", "blackcarbon 84313 88313"),
    ("TEMP", "at temperature outdoortemperature ambienttemperature modelledtemperature 62101"),
    ("RHUM", "rh humidity relativehumidity 62201"),
    ("BARPR", "bp pressure barometricpressure 64101"),
    ("WS", "windspeed windspeedscalar modelledwindspeed 61101"),
    ("WD", "winddirection winddirectionscalar modelledwinddirection 61102"),
    ("RWS", "windspeedresultant 61103"),
    ("RWD", "winddirectionresultant 61104"),
    ("SRAD", "sr solarradiation 63301"),
    ("PRECIP", "rf rainfall 65102"),
    ("PRECIP_TOTAL", ""),
    ("CO2", ""),
    ("NOISE", ""),
];

const UNITS: Aliases = &[
    ("UG/M3", "ugm3 ugm3lc ugm3sc microgramscubicmeterlc microgramscubicmeter25c 1 105"),
    ("MG/M3", "mgm3 5 109"),
    ("NG/M3", "ngm3 nanogramscubicmeterlc nanogramscubicmeter25c 3 108"),
    ("PPB", "partsperbillion 8"),
    ("PPM", "partspermillion 7"),
    ("C", "c degc degreec degreescentigrade 17"),
    ("F", "f degf degreesfahrenheit 15"),
    ("PERCENT", "% percentrelativehumidity 19 107"),
    ("MILLIBAR", "mb hpa millibars 16"),
    ("M/S", "ms1 meterssecond 11"),
    ("MILES/HOUR", "12"),
    ("KNOTS", "13"),
    ("DEGREES", "deg degree degreescompass 14"),
    ("WATTS/M2", "wm2 wmt2 79"),
];

/// The names of units, each with its usual symbol.
pub const UNIT_SYMBOLS: [(&str, &str); 12] = [
    ("NG/M3", "ng/m³"),
    ("UG/M3", "µg/m³"),
    ("MG/M3", "mg/m³"),
    ("PPB", "ppb"),
    ("PPM", "ppm"),
    ("PERCENT", "%"),
    ("C", "°C"),
    ("F", "°F"),
    ("MM", "mm"),
    ("MM/H", "mm/h"),
    ("DB", "dB"),
    ("DBA", "dB(A)"),
];

/// Returns the usual name of a parameter, or else the given one in upper case.
pub fn parameter_name(name: &str) -> String {
    normalize(name, PARAMETERS)
}

/// Returns the usual name of a unit, or else the given one in upper case.
pub fn unit_name(name: &str) -> String {
    normalize(name, UNITS)
}

/// Returns whether `name` is a spelling of a listed parameter.
pub fn is_known_parameter(name: &str) -> bool {
    let normalized = parameter_name(name);
    PARAMETERS.iter().any(|(usual, _)| *usual == normalized)
}

fn normalize(name: &str, known: Aliases) -> String {
    let folded = match name.trim().parse::<u32>() {
        Ok(code) => code.to_string(),
        // Folding would turn `1.05` into a code.
        Err(_) if fold(name).parse::<u32>().is_ok() => return name.trim().to_ascii_uppercase(),
        Err(_) => fold(name),
    };
    let found = known.iter().find(|(_, aliases)| aliases.split_whitespace().any(|alias| alias == folded));
    found.map_or_else(|| name.trim().to_ascii_uppercase(), |(usual, _)| (*usual).to_owned())
}

/// Removes the differences in case, punctuation and typography, so that `µg/m³` and `ug.m-3` are equal.
pub fn fold(name: &str) -> String {
    let plain = name.chars().map(|character| match character {
        'µ' | 'μ' => 'u',
        '²' => '2',
        '³' => '3',
        other => other.to_ascii_lowercase(),
    });
    plain.filter(|character| character.is_ascii_alphanumeric() || *character == '%').collect()
}

/// Returns the usual symbol of a unit of the views, such as `µg/m³` for `UG/M3`, or else its name.
pub fn unit_symbol(unit: &str) -> &str {
    UNIT_SYMBOLS.iter().find(|(name, _)| *name == unit).map_or(unit, |(_, symbol)| *symbol)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::{KnownUnit, units_of};

    #[test]
    fn normalises_aliases_and_codes() {
        assert_eq!(
            ["o3", "PM 2.5", "88101", " radon ", ""].map(parameter_name),
            ["OZONE", "PM2.5", "PM2.5", "RADON", ""]
        );
        assert_eq!(
            ["µg/m³", "W/m²", "%", "007", "1.05"].map(unit_name),
            ["UG/M3", "WATTS/M2", "PERCENT", "PPM", "1.05"]
        );
        assert_eq!(["o3", "noise", "radon"].map(is_known_parameter), [true, true, false]);
    }

    #[test]
    fn keeps_the_names_that_tables_have_stored() {
        assert_eq!(["noise_LAeq", "Carbon dioxide"].map(parameter_name), ["NOISE_LAEQ", "CARBON DIOXIDE"]);
        assert_eq!(["mph", "Inches (rainfall)"].map(unit_name), ["MPH", "INCHES (RAINFALL)"]);
    }

    #[test]
    fn every_parameter_has_units_and_every_unit_is_known() {
        for (parameter, _) in PARAMETERS {
            assert!(!units_of(parameter).is_empty(), "{parameter}");
        }
        for (unit, _) in UNITS {
            assert_eq!(KnownUnit::find(unit).unwrap().name, *unit);
            assert_eq!(KnownUnit::find(unit_symbol(unit)).unwrap().name, *unit);
        }
    }

    #[test]
    fn symbols_are_the_usual_ones() {
        let units = ["NG/M3", "UG/M3", "MG/M3", "PPB", "PPM", "PERCENT", "C", "F", "MM", "MM/H", "DB", "DBA", "K"];
        assert_eq!(units.map(unit_symbol).join(" "), "ng/m³ µg/m³ mg/m³ ppb ppm % °C °F mm mm/h dB dB(A) K");
    }
}

//! Normalises the names of parameters and units to AirNow's, which `observations` uses.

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
    is_known(name, PARAMETERS)
}

/// Returns whether `name` is a spelling of a listed unit. A code is not, because `no2_1` states no unit.
pub fn is_known_unit(name: &str) -> bool {
    name.parse::<u32>().is_err() && is_known(name, UNITS)
}

fn is_known(name: &str, known: Aliases) -> bool {
    let normalized = normalize(name, known);
    known.iter().any(|(usual, _)| *usual == normalized)
}

fn normalize(name: &str, known: Aliases) -> String {
    let folded = match name.trim().parse::<u32>() {
        Ok(code) => code.to_string(),
        // Folding would turn `1.05` into a code.
        Err(_) if fold(name).parse::<u32>().is_ok() => return name.trim().to_ascii_uppercase(),
        Err(_) => fold(name),
    };
    let found = known.iter().find(|(_, aliases)| aliases.split(' ').any(|alias| alias == folded));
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
    match unit {
        "NG/M3" => "ng/m³",
        "UG/M3" => "µg/m³",
        "MG/M3" => "mg/m³",
        "PPB" => "ppb",
        "PPM" => "ppm",
        "PERCENT" => "%",
        "C" => "°C",
        "F" => "°F",
        other => other,
    }
}

//! Normalises the names of parameters and units to AirNow's, which `observations` uses.

/// Each name with its aliases, which are in the form that [`fold`] returns.
type Aliases = &'static [(&'static str, &'static str)];

const PARAMETERS: Aliases = &[
    ("PM1", "pm1particulatematter"),
    ("PM2.5", "pm25 pm25localconditions acceptablepm25aqispeciationmass pm25particulatematter"),
    ("PM10", "pm10total010umstp pm10lc pm10particulatematter"),
    ("PMC", "pm1025localconditions"),
    ("OZONE", "o3"),
    ("NO", "nitricoxide nitricoxideno"),
    ("NO2", "nitrogendioxide nitrogendioxideno2"),
    ("NOX", "nitrogenoxidesasnitrogendioxide oxidesofnitrogennox"),
    ("NOY", "reactiveoxidesofnitrogennoy"),
    ("SO2", "sulfurdioxide sulphurdioxide"),
    ("CO", "carbonmonoxide"),
    ("NH3", "ammonia"),
    ("BC", "blackcarbon"),
    ("TEMP", "at temperature outdoortemperature ambienttemperature modelledtemperature"),
    ("RHUM", "rh humidity relativehumidity"),
    ("BARPR", "bp pressure barometricpressure"),
    ("WS", "windspeed windspeedscalar modelledwindspeed"),
    ("WD", "winddirection winddirectionscalar modelledwinddirection"),
    ("RWS", "windspeedresultant"),
    ("RWD", "winddirectionresultant"),
    ("SRAD", "sr solarradiation"),
    ("PRECIP", "rf rainfall"),
];

const UNITS: Aliases = &[
    ("UG/M3", "ugm3 ugm3lc ugm3sc microgramscubicmeterlc microgramscubicmeter25c"),
    ("MG/M3", "mgm3"),
    ("NG/M3", "ngm3 nanogramscubicmeterlc nanogramscubicmeter25c"),
    ("PPB", "partsperbillion"),
    ("PPM", "partspermillion"),
    ("C", "c degc degreec degreescentigrade"),
    ("F", "f degf degreesfahrenheit"),
    ("PERCENT", "% percentrelativehumidity"),
    ("MILLIBAR", "mb hpa millibars"),
    ("M/S", "ms1 meterssecond"),
    ("DEGREES", "deg degree degreescompass"),
    ("WATTS/M2", "wm2 wmt2"),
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

/// Returns whether `name` is a spelling of a listed unit.
pub fn is_known_unit(name: &str) -> bool {
    is_known(name, UNITS)
}

fn is_known(name: &str, known: Aliases) -> bool {
    let normalized = normalize(name, known);
    known.iter().any(|(usual, _)| *usual == normalized)
}

fn normalize(name: &str, known: Aliases) -> String {
    let folded = fold(name);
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

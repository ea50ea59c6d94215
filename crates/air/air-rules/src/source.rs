//! Tells the sources of references from those of sensors, and finds the jurisdiction of a source.

use overlay_core::jurisdiction::Jurisdiction;

/// The first words of the presets whose readings are from agencies' monitors.
const AGENCIES: [&str; 6] = ["airnow", "aqs", "cpcb", "eea", "openaq", "uk-air"];
/// The ending of a source whose publisher passes on the readings of sensors.
const SENSOR_SUFFIX: &str = "-sensor";

/// Returns whether the readings of a preset's `source` are from an agency's monitors. They may be [validated](is_validated).
pub fn is_agency(source: &str) -> bool {
    let mut rests = AGENCIES.iter().filter_map(|agency| source.strip_prefix(agency));
    rests.any(|rest| rest.is_empty() || rest.starts_with('-')) && !source.ends_with(SENSOR_SUFFIX)
}

/// Returns whether an agency has validated a reading that has this `source` and `flag`.
///
/// The files of the EEA and of UK-AIR mix verified and provisional readings. Those of AirNow, CPCB and OpenAQ have the
/// live values of instruments.
pub fn is_validated(source: &str, flag: Option<&str>) -> bool {
    let is_verified = match source.split('-').next() {
        Some("aqs") => true,
        Some("eea") => flag.is_some_and(|flag| flag.ends_with("verification 1")),
        // Verified, or ratified in older files.
        Some("uk") => matches!(flag, Some("V" | "R")),
        _ => false,
    };
    is_verified && is_agency(source)
}

/// Returns a regular expression for the sources that show all their sites to the public themselves.
pub fn published_sources() -> String {
    format!("^({}|sensor-community)(-|$)", AGENCIES.join("|"))
}

/// Returns the jurisdiction that a preset's `source` implies. AirNow and OpenAQ have sites in many countries.
pub fn implied_jurisdiction(source: &str) -> Option<Jurisdiction> {
    match Vec::from_iter(source.split('-'))[..] {
        ["aqs", ..] => Some(Jurisdiction::Us),
        ["cpcb", ..] => Some(Jurisdiction::India),
        ["eea", ..] => Some(Jurisdiction::Eu),
        ["uk", "air", ..] => Some(Jurisdiction::Uk),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_agency_of_one_jurisdiction_implies_it() {
        use Jurisdiction::{Eu, India, Uk, Us};
        assert_eq!(["aqs-daily", "cpcb", "eea", "uk-air"].map(implied_jurisdiction), [Us, India, Eu, Uk].map(Some));
        assert_eq!(["airnow-hourlydata", "openaq-archive", "aqsensor", "uk"].map(implied_jurisdiction), [None; 4]);
    }

    #[test]
    fn only_aqs_and_verified_readings_are_validated() {
        for (source, flag, expected) in [
            ("aqs-hourly", None, true),
            ("eea", Some("validity 1, verification 1"), true),
            ("eea", Some("validity 1, verification 2"), false),
            ("eea", None, false),
            ("uk-air", Some("V"), true),
            ("uk-air-yearly", Some("R"), true),
            ("uk-air", Some("P"), false),
            ("uk-sensors", Some("V"), false),
            ("airnow", None, false),
            ("cpcb", None, false),
            ("openaq-archive", Some("V"), false),
        ] {
            assert_eq!(is_validated(source, flag), expected, "{source} {flag:?}");
        }
    }

    #[test]
    fn only_the_presets_of_agencies_have_monitors() {
        for source in ["airnow", "airnow-hourlydata", "aqs-daily", "cpcb", "eea", "openaq-archive", "uk-air-daily"] {
            assert!(is_agency(source), "{source}");
        }
        for source in ["purpleair", "sensor-community", "import", "import:aqs", "aqsensor", "openaq-sensor"] {
            assert!(!is_agency(source), "{source}");
        }
    }
}

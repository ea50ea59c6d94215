//! Tells the sources of references from those of sensors.

/// The first words of the presets whose publishers check their data, or pass on that of agencies.
const AGENCIES: [&str; 6] = ["airnow", "aqs", "cpcb", "eea", "openaq", "uk-air"];
/// The ending of a source whose publisher passes on the readings of sensors unchecked.
const SENSOR_SUFFIX: &str = "-sensor";

/// Returns whether the readings of a preset's `source` have been checked by an agency.
pub fn is_agency(source: &str) -> bool {
    let mut rests = AGENCIES.iter().filter_map(|agency| source.strip_prefix(agency));
    rests.any(|rest| rest.is_empty() || rest.starts_with('-')) && !source.ends_with(SENSOR_SUFFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_presets_of_agencies_are_checked_already() {
        for source in ["airnow", "airnow-hourlydata", "aqs-daily", "cpcb", "eea", "openaq-archive", "uk-air-daily"] {
            assert!(is_agency(source), "{source}");
        }
        for source in ["purpleair", "sensor-community", "import", "import:aqs", "aqsensor", "openaq-sensor"] {
            assert!(!is_agency(source), "{source}");
        }
    }
}

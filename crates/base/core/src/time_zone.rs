//! Time zones of the IANA database.

use std::fmt;
use std::str::FromStr;

use chrono_tz::{TZ_VARIANTS, Tz};

use crate::suggestion::closest_name;

/// The time zone of a session, such as `America/Los_Angeles`. The default is UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TimeZone(Tz);

/// The error returned when a string is not the name of a time zone.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown time zone {name:?}; {remedy}")]
pub struct UnknownTimeZone {
    name: String,
    remedy: String,
}

impl TimeZone {
    /// Coordinated Universal Time, in which all timestamps are stored.
    pub const UTC: TimeZone = TimeZone(Tz::UTC);

    /// Returns the time zone with an IANA name, ignoring case. Unlike parsing, it does not search for a similar name.
    pub fn find(name: &str) -> Option<TimeZone> {
        if let Ok(rules) = name.parse::<Tz>() {
            return Some(TimeZone(rules));
        }
        TZ_VARIANTS.iter().copied().find(|rules| rules.name().eq_ignore_ascii_case(name)).map(TimeZone)
    }

    /// Returns the name as the IANA database spells it. Arrow accepts it in a timestamp type.
    pub fn name(self) -> &'static str {
        self.0.name()
    }

    /// Returns the rules of the time zone.
    pub fn rules(self) -> Tz {
        self.0
    }
}

impl Default for TimeZone {
    fn default() -> TimeZone {
        TimeZone::UTC
    }
}

impl fmt::Display for TimeZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for TimeZone {
    type Err = UnknownTimeZone;

    /// Parses an IANA name, ignoring case. Offsets such as `-08:00` are rejected: PostgreSQL and ISO 8601 give their
    /// signs opposite meanings.
    fn from_str(name: &str) -> Result<TimeZone, UnknownTimeZone> {
        TimeZone::find(name).ok_or_else(|| UnknownTimeZone::new(name))
    }
}

impl UnknownTimeZone {
    fn new(name: &str) -> UnknownTimeZone {
        let names: Vec<&str> = TZ_VARIANTS.iter().map(|time_zone| time_zone.name()).collect();
        let city = format!("/{}", name.replace(' ', "_").to_lowercase());
        let by_city = names.iter().copied().find(|time_zone_name| time_zone_name.to_lowercase().ends_with(&city));
        let is_offset = name.contains(|c: char| c.is_ascii_digit());
        let remedy = match by_city.or_else(|| closest_name(name, &names)).filter(|_| !is_offset) {
            Some(time_zone_name) => format!("did you mean {time_zone_name}?"),
            None => "use an IANA name such as America/Los_Angeles, or Etc/GMT+8 for 8 hours behind UTC".to_owned(),
        };
        UnknownTimeZone { name: name.chars().take(64).collect(), remedy }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_ignore_case() {
        assert_eq!("america/los_angeles".parse::<TimeZone>().unwrap().name(), "America/Los_Angeles");
        assert_eq!("utc".parse(), Ok(TimeZone::UTC));
    }

    #[test]
    fn suggests_remedy_for_unknown_name() {
        let error = |name: &str| name.parse::<TimeZone>().unwrap_err().to_string();
        assert!(error("Los Angeles").ends_with("did you mean America/Los_Angeles?"));
        assert!(error("Europe/Berlim").ends_with("did you mean Europe/Berlin?"));
        assert!(error("-08:00").contains("Etc/GMT+8"));
    }
}

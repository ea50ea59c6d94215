//! The settings of a session. A value that Overlay cannot honour is rejected, unless it has no effect on results.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_core::api::request::{CATALOG, SCHEMA};
use overlay_core::time_zone::TimeZone;

use super::error::{Error, FEATURE_NOT_SUPPORTED, INVALID_PARAMETER_VALUE, Result, UNDEFINED_OBJECT};

/// The version of PostgreSQL that clients should assume, followed by Overlay's.
pub const SERVER_VERSION: &str = concat!("16.6 (Overlay ", env!("CARGO_PKG_VERSION"), ")");
const VALUE_BYTES_MAX: usize = 256;

/// The name and default of each setting, and whether clients are notified of its value.
const SETTINGS: &[(&str, &str, bool)] = &[
    ("client_encoding", "UTF8", true),
    ("DateStyle", "ISO, MDY", true),
    ("default_table_access_method", "heap", false),
    ("default_transaction_isolation", "read committed", false),
    ("default_transaction_read_only", "off", true),
    ("integer_datetimes", "on", true),
    ("IntervalStyle", "postgres", true),
    ("max_identifier_length", "63", false),
    ("max_index_keys", "32", false),
    ("require_current", "off", false),
    ("search_path", SCHEMA, false),
    ("server_encoding", "UTF8", true),
    ("server_version", SERVER_VERSION, true),
    ("server_version_num", "160006", false),
    ("session_authorization", CATALOG, true),
    ("standard_conforming_strings", "on", true),
    ("statement_timeout", "0", false),
    ("TimeZone", "UTC", true),
    ("transaction_isolation", "read committed", false),
    ("transaction_read_only", "off", false),
];

/// The settings that accept any value, because what they control does not exist here.
const WITHOUT_EFFECT: &[(&str, &str, bool)] = &[
    ("application_name", "", true),
    ("bytea_output", "hex", false),
    ("client_min_messages", "notice", false),
    ("extra_float_digits", "1", false),
    ("idle_in_transaction_session_timeout", "0", false),
    ("jit", "off", false),
    ("lock_timeout", "0", false),
    ("row_security", "on", false),
    ("synchronous_commit", "on", false),
    ("work_mem", "4MB", false),
];

#[derive(Clone, Default)]
pub struct Settings {
    pub time_zone: TimeZone,
    pub statement_timeout: Option<Duration>,
    pub require_current: bool,
    /// Whether writes are rejected, unless a transaction block chooses otherwise.
    pub is_read_only: bool,
    /// The values that have been set, by the names in [`SETTINGS`].
    values: BTreeMap<&'static str, String>,
}

impl Settings {
    /// Applies the parameters of a startup message. Any user name and database name is accepted.
    pub fn from_startup(parameters: &BTreeMap<String, String>) -> Result<Settings> {
        let mut settings = Settings::default();
        let options = parameters.get("options").map_or("", String::as_str);
        for option in options.split_whitespace().filter(|word| *word != "-c") {
            let assignment = option.trim_start_matches("-c").trim_start_matches("--");
            let (name, value) = assignment.split_once('=').unwrap_or((assignment, ""));
            settings.set(name, value)?;
        }
        for (name, value) in parameters {
            match name.as_str() {
                "database" | "options" => {}
                "user" => drop(settings.values.insert("session_authorization", value.clone())),
                _ => settings.set(name, value)?,
            }
        }
        Ok(settings)
    }

    /// Returns the usual spelling of a setting's name, and its value.
    pub fn get(&self, name: &str) -> Result<(&'static str, &str)> {
        match SETTINGS.iter().chain(WITHOUT_EFFECT).find(|(known, ..)| known.eq_ignore_ascii_case(name)) {
            Some(&(name, default, _)) => Ok((name, self.values.get(name).map_or(default, String::as_str))),
            None => Err(Error::new(UNDEFINED_OBJECT, format!("unrecognized configuration parameter {name:?}"))),
        }
    }

    /// Changes a setting. A fixed setting accepts only other spellings of its value.
    pub fn set(&mut self, name: &str, mut value: &str) -> Result<()> {
        let (name, current) = self.get(name)?;
        let invalid = |reason: &str| Error::new(INVALID_PARAMETER_VALUE, format!("invalid value for {name}: {reason}"));
        if value.len() > VALUE_BYTES_MAX || value.contains('\0') {
            return Err(invalid(&format!("expected a string of at most {VALUE_BYTES_MAX} bytes")));
        }
        let letters = value.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
        match (name, letters.as_str()) {
            ("TimeZone", _) => {
                self.time_zone = iana_name(value).parse().map_err(|error| invalid(&format!("{error}")))?;
                value = self.time_zone.name();
            }
            ("statement_timeout", _) => {
                let time = parse_duration(value).ok_or_else(|| invalid("expected a time such as 500ms or 30s"))?;
                self.statement_timeout = Some(time).filter(|time| !time.is_zero());
            }
            ("require_current" | "default_transaction_read_only", word) => {
                let flag = if name == "require_current" { &mut self.require_current } else { &mut self.is_read_only };
                *flag = match word {
                    "on" | "true" | "yes" | "1" => true,
                    "off" | "false" | "no" | "0" => false,
                    _ => return Err(invalid("expected on or off")),
                };
                value = if *flag { "on" } else { "off" };
            }
            _ if !Settings::has_effect(name) => {}
            ("client_encoding", "utf8" | "unicode" | "sqlascii") => return Ok(()),
            ("search_path", _) if is_default_path(value) => return Ok(()),
            ("DateStyle", style) if style.starts_with("iso") => return Ok(()),
            _ if value.eq_ignore_ascii_case(current) => return Ok(()),
            _ => return Err(Error::new(FEATURE_NOT_SUPPORTED, format!("{name} is always {current:?}"))),
        }
        self.values.insert(name, value.to_owned());
        Ok(())
    }

    /// Returns the names and values of which clients are notified.
    pub fn reported(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let reported = SETTINGS.iter().chain(WITHOUT_EFFECT).filter(|(.., is_reported)| *is_reported);
        reported.filter_map(|(name, ..)| self.get(name).ok())
    }

    /// Returns all names and values.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &str)> {
        SETTINGS.iter().chain(WITHOUT_EFFECT).filter_map(|(name, ..)| self.get(name).ok())
    }

    /// Returns `false` for a setting whose value does not matter.
    pub fn has_effect(name: &str) -> bool {
        !WITHOUT_EFFECT.iter().any(|(known, ..)| known.eq_ignore_ascii_case(name))
    }
}

/// Returns whether a search path finds the same tables as the default.
fn is_default_path(path: &str) -> bool {
    let schemas: Vec<_> = path.split(',').map(|schema| schema.trim().trim_matches('"')).collect();
    schemas.contains(&SCHEMA) && schemas.iter().all(|schema| [SCHEMA, "pg_catalog", "$user", ""].contains(schema))
}

/// Converts a POSIX offset in whole hours, such as JDBC's `GMT+08:00`. The IANA name has the same sign.
fn iana_name(time_zone: &str) -> String {
    let hours = time_zone.strip_prefix("GMT").and_then(|offset| offset.trim_end_matches(":00").parse::<i8>().ok());
    hours.map_or_else(|| time_zone.to_owned(), |hours| format!("Etc/GMT{hours:+}"))
}

fn parse_duration(text: &str) -> Option<Duration> {
    let (count, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let unit_ms = match unit.trim() {
        "" | "ms" => 1,
        "s" => 1_000,
        "min" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    // PostgreSQL has the same range.
    Some(Duration::from_millis(count.parse::<i32>().ok()?.checked_mul(unit_ms)?.try_into().ok()?))
}

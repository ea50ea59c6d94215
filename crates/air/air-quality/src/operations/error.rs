//! The errors of the operations.

use arrow::error::ArrowError;
use overlay_air_rules::calibration::network::{DISTANCE_KM_MAX, Refusal};
use overlay_air_rules::calibration::report::{CompareError, PAIRS_MIN};
use overlay_air_rules::limits::LimitsError;
use overlay_air_rules::month::{self, Month};
use overlay_air_rules::units::UnitError;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::plural::plural;
use overlay_core::suggestion::suggestion;
use overlay_core::{calibrations, flags, site_edits};

use crate::model::layout::{LayoutError, missing_views_message};

/// The maximum number of sites or words that a message names.
const NAMED_MAX: usize = 10;

/// The result of an operation.
pub type Result<T, E = OperationError> = std::result::Result<T, E>;

/// The reason why an operation has failed.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    // The cluster and its tables.
    #[error(transparent)]
    Cluster(#[from] Failure),
    #[error("cannot read a result: {0}")]
    Encoding(#[from] ArrowError),
    #[error("a view returned a malformed row ({0}); check that no table has a view's name")]
    MalformedRow(#[from] serde_json::Error),
    #[error("table {0:?} does not exist; see `overlay table list`")]
    UnknownTable(String),
    #[error("table {0:?} is hidden or has a conflict; see `overlay table describe {0}`")]
    AmbiguousTable(String),
    #[error("{}", missing_views_message(.0))]
    NoViews(String),
    #[error("the declaration of {table} is invalid: {reason}")]
    InvalidDeclaration { table: String, reason: LayoutError },
    #[error("correct or rename table \"{table}\", which must hold the {contents}: {reason}")]
    InvalidSupportingTable { table: String, contents: String, reason: String },
    #[error("checked values come from the air-quality views; omit the columns")]
    PlainColumns,

    // Sites.
    #[error("table {table} has no site {site:?}; list its sites with `overlay site {table}`")]
    UnknownSite { table: String, site: String },
    #[error("table {table} has lost some readings, and the others have no site {site:?}; check the spelling")]
    LostSite { table: String, site: String },
    #[error("{} sites are named {name:?}; use one of the IDs {}", .ids.len(), enumerate(.ids))]
    AmbiguousSite { name: String, ids: Vec<String> },
    #[error("site {site:?} has no {parameter}; {}", suggest(.parameter, .known))]
    UnknownParameter { site: String, parameter: String, known: Vec<String> },
    #[error("invalid position: {0}")]
    Position(#[from] PositionError),
    #[error("the status must be one of {}, not {status:.64}", .known.join(", "))]
    UnknownStatus { status: String, known: &'static [&'static str] },
    #[error("site {0:?} is private, so it was not accepted; first give it the status outdoor")]
    PrivateSite(String),
    #[error("{0} has {max} rows, which is the limit; delete some", max = site_edits::ROWS_MAX)]
    TooManyEdits(String),
    #[error("site {site:?} has no such edit in {table}")]
    NoSuchEdit { table: String, site: String },
    #[error(
        "nothing was added: table {table:?} describes sites and has no key, so an edited row would not replace the old \
         one; import the list of all sites with --replace --key {key}, after which imports update it"
    )]
    KeylessSites { table: String, key: String },

    // Flags.
    #[error("--to must be later than --from, but the range is from {from} to {to}")]
    EmptyRange { from: String, to: String },
    #[error("site {site:?} has no channel {channel:?}; its channels are {}", .known.join(", "))]
    UnknownChannel { site: String, channel: String, known: Vec<String> },
    #[error("site {site:?} has only one channel for {parameter}; exclude its readings instead")]
    OneChannel { site: String, parameter: String },
    #[error("that channel of site {0:?} is flagged, so none would be left; first note a repair, or remove the flag")]
    FlaggedChannel(String),
    #[error("the note has {bytes} bytes, and the limit is {max}; shorten it")]
    LongNote { bytes: usize, max: usize },
    #[error("no rule has these values; list the rules with `overlay flag {0}`")]
    NoSuchRule(String),
    #[error("{0} has {max} rules, which is the limit; remove or join some", max = flags::RULES_MAX)]
    TooManyRules(String),
    #[error("the rule cannot have the action {0:?}; omit it, or use \"confirm\" without a channel")]
    InvalidAction(String),

    // Calibrations.
    #[error("{count} sites are given, but the limit is {max}; calibrate them in groups")]
    TooManySites { count: usize, max: usize },
    #[error(
        "table {table} has {count} sites; choose one with --site SITE, from those that `overlay site {table}` lists"
    )]
    SiteNotChosen { table: String, count: usize },
    #[error("site {site} has {}; choose one with --parameter", .known.join(", "))]
    ParameterNotChosen { site: String, known: Vec<String> },
    #[error("site {0} has no valid readings; check its flags")]
    NoValidReadings(String),
    #[error("site {site} has no usable hour of {parameter} {period}; see the column status of {table}_checked")]
    NoUsableHours { table: String, site: String, parameter: String, period: String },
    #[error("site {0} has no usable humidity in these hours; declare its column as RHUM, or omit --humidity")]
    NoHumidity(String),
    #[error("site {site} has more than {max} hours; choose a period with --from and --to")]
    TooManyHours { site: String, max: usize },
    #[error("cannot compare the hours in the sensor's unit: {0}")]
    Unit(#[from] UnitError),
    #[error(
        "{} at least {} usable hours of {parameter} in the sensor's period, {period}; import a monitor's data for that \
         period, or name a reference with --reference TABLE:SITE",
        lacking_subject(.named.as_deref()),
        2 * PAIRS_MIN
    )]
    NoReference { named: Option<String>, parameter: String, period: String },
    #[error(
        "the nearest reference is unknown, because the sites lack coordinates; name one with --reference TABLE:SITE"
    )]
    UnplacedReferences,
    #[error("{}, or place the sensor with `overlay site {table} SITE --position LAT,LON`", Self::UnplacedReferences)]
    UnplacedSensor { table: String },
    #[error("site {0} cannot be its own reference; name another one")]
    OwnReference(String),
    #[error("cannot compare site {site} with {reference}: {reason}")]
    Incomparable { site: String, reference: String, reason: CompareError },
    #[error("{table} would have {rows} rows, but the limit is {}; delete some", calibrations::ROWS_MAX)]
    TooManyCalibrations { table: String, rows: u64 },
    #[error(
        "--network calibrates only particles, because other sensors of one make differ too much; for {0}, use --site"
    )]
    NotParticles(String),
    #[error(
        "no public outdoor sensor of {table} shares usable hours of {parameter} in µg/m³ with a chosen monitor within {} \
         km; add the table of the monitors with `overlay network {table} --add TABLE`, declare it with --checked unless \
         it has a preset, and check the positions with `overlay site {table}`",
        DISTANCE_KM_MAX
    )]
    NoColocation { table: String, parameter: String },
    #[error("{count} sensors are near monitors, but the limit is {max}; choose some monitors with --monitor")]
    TooManyColocations { count: usize, max: usize },
    #[error("the fits of {0} expire, because {reason}; check that both still report", reason = Refusal::Silent)]
    SilentColocations(String),

    // Reports.
    #[error("{0} is a direction, which has no median or limit")]
    Direction(String),
    /// `parameters` have readings in the month, and `months` have rows.
    #[error("{table} has no readings of {parameter} in {month}{}", alternatives(.table, .parameter, .parameters, .months))]
    EmptyMonth { table: String, parameter: String, month: Month, parameters: Vec<String>, months: Vec<Month> },
    #[error(
        "{table} has {} with {parameter} in {month}{}, but none is outdoor; pass --all-sites to include them",
        plural(*.count, "site"),
        if *.is_chosen { " among those chosen" } else { "" }
    )]
    NoOutdoorSites { table: String, parameter: String, month: Month, count: usize, is_chosen: bool },
    /// `months` have rows.
    #[error("{table} has no readings of {subject} in {year}{}", months_with_rows(.months))]
    EmptyYear { table: String, subject: String, year: u16, months: Vec<Month> },
    #[error(
        "no chosen site of {table} was public and outdoor throughout {year}; pass --all-sites to include the others"
    )]
    NoOutdoorYear { table: String, year: u16 },
    #[error("{0:?} is not a year; use YYYY, for example 2024")]
    InvalidYear(String),
    #[error("a yearly report covers several pollutants; name that of --limit with --parameter")]
    LimitWithoutParameter,
    #[error("the network's own limits are invalid: {0}")]
    Limits(#[from] LimitsError),
    #[error("flags, calibrations or sites changed during the report; run it again")]
    ConcurrentChange,
}

/// The reason why a position is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PositionError {
    #[error("expected degrees north and east, as in 42.19,-122.71")]
    Malformed,
    #[error("the latitude comes first and must be within ±90 degrees, and the longitude within ±180")]
    OutOfRange,
    #[error("0,0 stands for an unknown position")]
    Origin,
}

impl OperationError {
    /// Converts the error for the console and other HTTP clients, with remedies that name no command or option.
    pub fn without_commands(self) -> Failure {
        let message = match &self {
            Self::UnknownTable(table) => format!("table {table:?} does not exist"),
            Self::UnknownSite { table, site } => format!("table {table} has no site {site:?} with readings"),
            Self::EmptyRange { from, to } => format!("the end, {to}, must be later than the start, {from}"),
            Self::NoSuchRule(_) => "no rule has these values; someone may have removed it".to_owned(),
            Self::NoHumidity(site) => {
                format!("site {site} has no usable humidity in these hours; calibrate without it")
            }
            Self::TooManyHours { site, max } => {
                format!("site {site} has more than {max} hours; choose a shorter period")
            }
            Self::NoReference { .. } | Self::Incomparable { reason: CompareError::TooFewPairs { .. }, .. } => format!(
                "a calibration needs {} hours in which the sensor and the reference both have a value; choose a longer \
                 period or another reference",
                2 * PAIRS_MIN
            ),
            Self::EmptyMonth { table, parameter, month, months, .. } => {
                let mut text = format!("{table} has no readings of {parameter} in {month}");
                if !months.is_empty() {
                    text += &format!("; choose a month with readings: {}", month::enumerate(months));
                }
                text
            }
            Self::NoOutdoorSites { parameter, month, .. } => {
                format!(
                    "no public outdoor site measured {parameter} in {month}; accept the sites, and check their statuses"
                )
            }
            Self::NoOutdoorYear { year, .. } => {
                format!("no site was public and outdoor throughout {year}; accept the sites, and check their statuses")
            }
            _ => return self.into(),
        };
        Failure::new(Reason::InvalidQuery, message)
    }
}

impl From<OperationError> for Failure {
    fn from(error: OperationError) -> Failure {
        match error {
            OperationError::Cluster(failure) => failure,
            OperationError::Encoding(_) => Failure::new(Reason::Encoding, error.to_string()),
            _ => Failure::new(Reason::InvalidQuery, error.to_string()),
        }
    }
}

/// Joins the first [`NAMED_MAX`] words, and counts the others.
pub fn enumerate(words: &[String]) -> String {
    if words.len() > NAMED_MAX {
        format!("{} and {} more", words[..NAMED_MAX].join(", "), words.len() - NAMED_MAX)
    } else {
        words.join(", ")
    }
}

fn months_with_rows(months: &[Month]) -> String {
    if months.is_empty() { String::new() } else { format!("; it has rows in {}", month::enumerate(months)) }
}

fn suggest(name: &str, known: &[String]) -> String {
    suggestion(name, &Vec::from_iter(known.iter().map(String::as_str)))
}

fn lacking_subject(reference: Option<&str>) -> String {
    match reference {
        Some(name) => format!("the reference {name} has no other site with"),
        None => "no agency monitor has".to_owned(),
    }
}

fn alternatives(table: &str, parameter: &str, parameters: &[String], months: &[Month]) -> String {
    let mut text = String::new();
    if parameters.iter().any(|other| other == parameter) {
        text += &format!(" at the chosen sites; `overlay site {table}` lists the sites and positions");
    } else if !parameters.is_empty() {
        text += &format!("; choose a --parameter: {}", suggest(parameter, parameters));
    }
    if !months.is_empty() {
        text += &format!("; choose a --month with rows: {}", month::enumerate(months));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_lists_at_most_ten_ids() {
        let ids = Vec::from_iter((1..=11).map(|number| format!("s{number}")));
        assert!(enumerate(&ids[..10]).ends_with("s9, s10"));
        assert!(enumerate(&ids).ends_with("s9, s10 and 1 more"));
    }
}

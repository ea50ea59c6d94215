//! The errors of `overlay table declare`.

use overlay_air_rules::units::units_of;

use super::error::PositionError;
use crate::model::layout::LayoutError;

/// The reason why options or a suggestion make no declaration.
#[derive(Debug, thiserror::Error)]
pub enum DeclareError {
    #[error("invalid position {position}: {reason}")]
    InvalidPosition { position: String, reason: PositionError },
    #[error(
        "one position cannot describe the sites of --site; omit the coordinates, and then place each site with \
         `overlay site {table} SITE --position {position}`"
    )]
    SharedPosition { table: String, position: String },
    #[error(
        "the table seems to have several sites; name their column, as in --site {0}, or use --monitor {0} if they are \
         the instruments of one site"
    )]
    MissingSite(String),
    #[error(
        "the table has readings of the same time at different positions, but no column of site IDs was found; name it \
         with --site, or add one of strings or integers"
    )]
    UnidentifiedSites,
    #[error("name the column of site IDs in {0}, as in --sites {0}.COLUMN")]
    MissingSiteIds(String),
    #[error("name the coordinates in the table of sites with --latitude and --longitude")]
    MissingCoordinates,

    #[error("--stamp end needs the --duration of a reading")]
    MissingDuration,

    #[error("--value names the column {0:?} twice")]
    RepeatedValue(String),
    #[error("{text} in --value is neither a column nor a valid expression: {reason}")]
    MalformedExpression { text: String, reason: String },
    #[error(transparent)]
    Layout(#[from] LayoutError),
    #[error("--value {0} names no known parameter; write {0}=PARAMETER:UNIT, or add --parameter COLUMN")]
    MissingParameter(String),
    #[error("--parameter needs --unit COLUMN, or one unit as in --value {0}=:UG/M3")]
    MissingUnitColumn(String),
    #[error("--value {column} needs a unit; write {column}={parameter}:UNIT, and replace UNIT with {}", choices(.parameter))]
    MissingUnit { column: String, parameter: String },
    #[error("UNIT in --value {column} is a placeholder; replace it with {}", choices(.parameter))]
    PlaceholderUnit { column: String, parameter: String },
    #[error(
        "{unit:?} is not a unit of {parameter}; use {}, or name a parameter of your own, as in --value \
         {column}={parameter}_RAW:{unit}",
        choices(.parameter)
    )]
    ImpossibleUnit { column: String, parameter: String, unit: String },

    #[error("no --value has the name or the parameter {name}; {suggestion}")]
    UnknownValue { name: String, suggestion: String },
    #[error("--range {0} needs a value or a parameter, as in --range PM2.5={0}")]
    AmbiguousRange(String),
    #[error("--range {0} must have the form [VALUE=]MIN:MAX")]
    MalformedRange(String),
    #[error("--error-value {0} must have the form [VALUE=]NUMBER")]
    MalformedErrorValue(String),
    #[error("--correction {0} is unknown; the only correction is epa")]
    UnknownCorrection(String),
    #[error("--channels {0} must name two values of --value that have the same parameter and unit, as in A,B")]
    InvalidChannels(String),
    #[error("--channels names {0} twice; a value can be in only one pair")]
    RepeatedChannel(String),
    #[error("with --checked, channels are not compared; omit it or --channels")]
    CheckedChannels,

    #[error("no declaration is suggested for {table}; {advice}")]
    NoSuggestion { table: String, advice: String },
    #[error("the name of the column {0:?} does not state its unit; choose one")]
    UnchosenUnit(String),
    #[error("the column {0:?} is not among the suggested values; omit its unit")]
    NotSuggested(String),
}

fn choices(parameter: &str) -> String {
    match units_of(parameter).as_slice() {
        [] => "the unit of the readings, such as UG/M3".to_owned(),
        [only] => (*only).to_owned(),
        [others @ .., last] => format!("{} or {last}", others.join(", ")),
    }
}

//! Arguments that specify a query and the output of its result.

use std::path::PathBuf;

use clap::Args;
use overlay_columnar::encoding::ENCODINGS;
use overlay_core::Date;
use overlay_core::api::request::BoundingBox;
use overlay_core::time_zone::TimeZone;
use overlay_output::OutputFormat;

use super::strategies::strategy_help;

#[derive(Debug, Args)]
pub struct RangeArgs {
    /// Parameter, such as PM2.5 or ozone (case-insensitive)
    pub parameter: Option<String>,
    /// Minimum concentration, inclusive
    #[arg(allow_negative_numbers = true, value_parser = parse_bound)]
    pub min: Option<f64>,
    /// Maximum concentration, inclusive
    #[arg(allow_negative_numbers = true, value_parser = parse_bound)]
    pub max: Option<f64>,
    /// Table to read [default: the first configured table, or the only one of air quality]
    #[arg(long, visible_alias = "dataset", value_name = "NAME")]
    pub table: Option<String>,
    /// Read this retained version of an imported table
    #[arg(long, value_name = "NUMBER", requires = "table")]
    pub version: Option<u32>,
    /// First day, YYYY-MM-DD or YYYYMMDD, in the time zone of --tz
    #[arg(long, value_name = "DATE")]
    pub from: Option<Date>,
    /// Last day, inclusive
    #[arg(long, value_name = "DATE")]
    pub to: Option<Date>,
    /// Bounding box in degrees: south,west,north,east
    ///
    /// Edges are included. If west is greater than east, the box crosses 180 degrees. Mobile monitors have their last
    /// position; see is_mobile(full_aqs_id) in SQL.
    #[arg(long, value_name = "S,W,N,E", allow_hyphen_values = true)]
    pub bbox: Option<BoundingBox>,
    /// Only sites near this position, in degrees; omits sites without coordinates
    #[arg(long, value_name = "LAT,LON", allow_hyphen_values = true, requires = "within")]
    pub near: Option<String>,
    /// Greatest distance from --near, such as 25km, 500m or 10mi
    #[arg(long, value_name = "DISTANCE", requires = "near")]
    pub within: Option<String>,
    /// Full agency name (case-insensitive)
    #[arg(long, value_name = "NAME")]
    pub agency: Option<String>,
    /// Substring of the site name (case-insensitive)
    #[arg(long, value_name = "TEXT")]
    pub site_contains: Option<String>,
    /// Hour of the day, 0 to 23, in the time zone of --tz
    #[arg(long, value_name = "0-23", allow_negative_numbers = true, value_parser = clap::value_parser!(u8).range(0..=23))]
    pub hour: Option<u8>,
    /// Minimum Air Quality Index
    #[arg(long, value_name = "INDEX")]
    pub aqi_min: Option<i16>,
    /// Only these columns, in this order
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub columns: Vec<String>,
    #[command(flatten)]
    pub options: ResultArgs,
}

fn parse_bound(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|bound: &f64| !bound.is_nan()).ok_or_else(|| "expected a number".to_owned())
}

/// Exactly one of `all`, `keys` and `prefix`.
#[derive(Debug, Args)]
#[group(id = "wanted", required = true, multiple = false, args = ["all", "keys", "prefix"])]
pub struct GetArgs {
    /// Fetch all rows
    #[arg(long)]
    pub all: bool,
    /// Fetch the rows of these sites, in this order; reports ids without rows
    #[arg(long = "key", value_name = "ID", num_args = 1.., value_delimiter = ',')]
    pub keys: Vec<String>,
    /// Fetch the rows of all sites whose id has this prefix
    #[arg(long, value_name = "TEXT")]
    pub prefix: Option<String>,
    /// Column that contains the site id [default: the declared one, site_id or full_aqs_id]
    #[arg(long, value_name = "COLUMN", value_parser = ["full_aqs_id", "aqs_id", "site_id"])]
    pub by: Option<String>,
    /// Table to read [default: the first configured table, or the only one of air quality]
    #[arg(long, visible_alias = "dataset", value_name = "NAME")]
    pub table: Option<String>,
    #[command(flatten)]
    pub options: ResultArgs,
}

#[derive(Debug, Args)]
pub struct SqlArgs {
    /// The statement, or `-` to read it from stdin
    // A statement that starts with a comment starts with hyphens.
    #[arg(required_unless_present = "file", conflicts_with = "file", allow_hyphen_values = true)]
    pub sql: Option<String>,
    /// Read the statement from a file
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub options: ResultArgs,
}

/// Options for running a query and writing its result.
#[derive(Debug, Default, Args)]
pub struct ResultArgs {
    /// Output format [default: by the extension of -o, else table on a terminal and csv in a pipe]
    #[arg(long, value_enum)]
    pub format: Option<OutputFormat>,
    /// Write the result to a file
    ///
    /// The file appears only when the result is complete. Extensions: .csv, .tsv, .json, .jsonl (each also .gz),
    /// .parquet, .arrow, .arrows, .md or .txt.
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Write one row per site and time and one column per parameter, with the names that R's openair expects
    #[arg(long)]
    pub wide: bool,
    /// Session time zone, such as America/Los_Angeles: days and hours are local to it, and times print with its offset
    #[arg(long = "tz", env = "OVERLAY_TZ", value_name = "ZONE", default_value_t)]
    pub time_zone: TimeZone,
    /// Maximum number of rows
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,
    /// Team to bill the query to
    #[arg(long = "as", value_name = "TEAM")]
    pub team: Option<String>,
    /// Return a partial result, with exit code 3, if nodes are unavailable
    #[arg(long)]
    pub allow_partial: bool,
    /// Fail instead of returning a possibly stale result if no majority of the voters is reachable
    #[arg(long, conflicts_with_all = ["local", "max_age_ms"])]
    pub require_current: bool,
    /// Time limit [default: the Leader's deadline_s]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub timeout: Option<f64>,
    /// Fail if the Leader dies during the query, instead of resuming on the next Leader
    #[arg(long)]
    pub no_resume: bool,
    #[arg(long, default_value = overlay_core::api::request::DEFAULT_ENCODING, value_name = "NAME", value_parser = parse_encoding, help = encoding_help())]
    pub encoding: &'static str,
    /// Use a result from the host cache without contacting the Leader, if it was current at most this long ago
    #[arg(long, value_name = "MS", default_value_t = 0, conflicts_with = "local")]
    pub max_age_ms: u64,
    /// Query this host's files without a cluster: the configured tables, or in SQL any file, as in FROM 'file.csv'
    #[arg(long)]
    pub local: bool,
    /// Omit the footer
    #[arg(short, long)]
    pub quiet: bool,
    /// Add chunk sizes, time per stage, and rows, bytes and time per node, to the footer
    #[arg(short, long, conflicts_with = "quiet")]
    pub verbose: bool,
}

pub fn parse_seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| format!("{text:?} is not a number of seconds"))?;
    if seconds.is_finite() && seconds > 0.0 && seconds <= 1e9 {
        Ok(seconds)
    } else {
        Err("expected a number of seconds above 0".to_owned())
    }
}

pub fn encoding_help() -> String {
    strategy_help("Wire encoding of result chunks", ENCODINGS.iter().map(|entry| (entry.name, entry.help)))
}

pub fn parse_encoding(name: &str) -> Result<&'static str, String> {
    let names = ENCODINGS.iter().map(|entry| entry.name);
    names.clone().find(|candidate| *candidate == name).ok_or_else(|| {
        format!("unknown encoding {name:?}; available encodings: {}", names.collect::<Vec<_>>().join(", "))
    })
}

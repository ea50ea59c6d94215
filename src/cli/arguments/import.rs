//! Arguments of `overlay import`.

use std::path::PathBuf;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use overlay_columnar::line_protocol::Precision;
use overlay_core::Date;
use overlay_core::table::Granularity;
use overlay_import::{Format, ImportSpec, Options, PRESETS, PresetChoice, Stamp};

use crate::cli::error::{CliError, Exit};

/// The value of `--preset` that downloads AirNow's files.
pub const AIRNOW_FEED: &str = "airnow";
/// The value of `--preset` that turns recognition off.
const NO_PRESET: &str = "none";

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// Files, directories, glob patterns, http(s):// or s3:// URLs, or - for stdin
    #[arg(required_unless_present = "preset", value_name = "PATH")]
    pub paths: Vec<String>,
    /// Table name: a lower-case letter, then a-z 0-9 _ [default: the name of the first PATH]
    #[arg(long, value_name = "NAME")]
    pub table: Option<String>,
    #[command(flatten)]
    pub options: ImportOptions,
    #[command(flatten)]
    pub feed: FeedArgs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Downloading with --preset airnow")]
pub struct FeedArgs {
    /// First UTC day or hour, such as 2024-04-10 or 2024-04-10T18
    #[arg(long, value_name = "DATE", value_parser = |text: &str| parse_hour(text, 0), required_if_eq("preset", AIRNOW_FEED))]
    #[arg(conflicts_with_all = ["paths", "watch", "replace", "dry_run", "rejects"])]
    pub from: Option<i64>,
    /// Last UTC day or hour, inclusive; `overlay job add` keeps importing [default: now]
    #[arg(long, value_name = "DATE", value_parser = |text: &str| parse_hour(text, 23), requires = "from")]
    pub to: Option<i64>,
    /// Directory that has AirNow's files below YYYY/YYYYMMDD/
    #[arg(long, value_name = "URL", default_value = overlay_node::air::service::feeds::airnow::BASE_URL, requires = "from")]
    pub base_url: String,
    /// Replaced by `overlay job add`
    #[arg(long, alias = "poll", hide = true, num_args = 0..=1, default_missing_value = "true", value_parser = reject_follow)]
    pub follow: Option<bool>,
}

/// Names the replacement of `--follow` and `--poll`, which earlier scripts may still pass.
fn reject_follow(_: &str) -> Result<bool, &'static str> {
    Err("--follow and --poll were replaced by `overlay job add NAME airnow --area S,W,N,E --table TABLE`")
}

#[derive(Debug, Args)]
pub struct ImportOptions {
    /// Check all rows and print the inferred import spec, but change nothing
    #[arg(long, conflicts_with = "watch")]
    pub dry_run: bool,
    /// Replace all rows and columns of the table; its key and time zone are kept unless others are given
    #[arg(long)]
    pub replace: bool,
    /// Keep running, and import each new or changed file once it has been unmodified for 4 seconds
    #[arg(long)]
    pub watch: bool,
    /// File for rejected rows, as CSV or .jsonl [default: TABLE.rejects.csv]
    ///
    /// With a preset, a rejected row fails the import unless this is given.
    #[arg(long, value_name = "FILE")]
    pub rejects: Option<PathBuf>,
    /// Tag the table; may be repeated
    #[arg(long = "tag", value_name = "TAG")]
    pub tags: Vec<String>,
    /// Team that stores the rows [default: the team that owns each date, or else all nodes]
    #[arg(long)]
    pub team: Option<String>,
    /// Database or bucket for line protocol or annotated CSV, stored as live writes are [default: those of an export]
    #[arg(long, value_name = "NAME[/POLICY]", conflicts_with = "watch")]
    pub database: Option<String>,
    /// Unit of the timestamps of line protocol: ns, us, ms, s, m, h or auto [default: ns]
    #[arg(long, value_name = "UNIT", conflicts_with = "watch")]
    pub precision: Option<Precision>,
    #[command(flatten)]
    pub spec: SpecArgs,
}

/// The settings of an import spec that have flags.
#[derive(Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Overriding what is inferred")]
pub struct SpecArgs {
    /// Layout of air-quality files [default: recognised from their content]
    ///
    /// none keeps the columns of the files, and airnow downloads AirNow's. With --dry-run and no PATH, prints the preset's
    /// spec for you to edit.
    #[arg(long, value_name = "NAME", conflicts_with = "file")]
    #[arg(value_parser = PossibleValuesParser::new(PRESETS.iter().map(|(name, _)| *name).chain([AIRNOW_FEED, NO_PRESET])))]
    pub preset: Option<String>,
    /// Whether a time in an air-quality file is the start or the end of its interval
    #[arg(long, value_parser = PossibleValuesParser::new(["start", "end"]).try_map(|name| name.parse::<Stamp>()))]
    pub stamp: Option<Stamp>,
    /// Import spec, as --dry-run writes it; the flags below override it
    #[arg(long = "spec", value_name = "FILE")]
    file: Option<PathBuf>,
    /// Time column; several that are joined, such as date,time; or none
    #[arg(long, value_name = "COLUMN")]
    time: Option<String>,
    /// Format of times, such as '%d/%m/%Y %H:%M' or 'days since 2020-01-01', or epoch, epoch_ms, epoch_us or epoch_ns
    #[arg(long, value_name = "FORMAT")]
    time_format: Option<String>,
    /// Time zone of times that state none, such as Europe/London or +05:30 [default: as in the table's first import, or
    /// UTC]
    ///
    /// For readings, it is also the time zone of the sites that have neither coordinates nor a UTC offset. It does not
    /// move the times of a preset whose publisher defines their time zone.
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    time_zone: Option<String>,
    /// Columns that, with the time, identify a row; importing the same key again updates the row
    #[arg(long, value_name = "COLUMN,…", value_delimiter = ',')]
    key: Option<Vec<String>>,
    /// A value that means null, such as -999, or gust=999.9 for one column; may be repeated
    #[arg(long = "null", value_name = "[COLUMN=]VALUE", allow_hyphen_values = true)]
    nulls: Vec<String>,
    /// Add a column with the file's name, or with a group of it, as in 'sensor=unit(\d+)'; may be repeated
    #[arg(long = "file-column", value_name = "COLUMN[=REGEX]")]
    file_columns: Vec<String>,
    /// Add a column with one value, such as sensor=roof, or set the site_id of a preset; may be repeated
    #[arg(long = "constant", value_name = "COLUMN=VALUE", value_parser = parse_constant)]
    constants: Vec<(String, String)>,
    /// Type of a column, such as zip=VARCHAR or 'price=DECIMAL(15,2)'; may be repeated
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = parse_column_type)]
    types: Vec<(String, String)>,
    /// Time range of a partition: hour, day, month or year
    #[arg(long, value_name = "UNIT")]
    granularity: Option<Granularity>,
    /// Format of the input: csv, json, parquet or arrow
    #[arg(long)]
    format: Option<Format>,
    /// Character between CSV fields, or tab; a space stands for any run of blanks
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    delimiter: Option<char>,
    /// Read 1,5 as one and a half
    #[arg(long)]
    decimal_comma: bool,
    /// Number of lines before the header
    #[arg(long, value_name = "N")]
    skip_lines: Option<usize>,
    /// Number of lines between the header and the first row, such as units
    #[arg(long, value_name = "N")]
    unit_lines: Option<usize>,
    /// Accept CSV rows that omit their last fields, and read those as null
    #[arg(long)]
    pad_rows: bool,
    /// Key of the records inside a JSON object, such as results or data.hourly [default: the largest list]
    #[arg(long, value_name = "KEY")]
    records: Option<String>,
    /// Sheet of an Excel workbook [default: the largest]
    #[arg(long, value_name = "NAME")]
    sheet: Option<String>,
    /// Encoding of text, such as utf-8, utf-16le or latin1
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// The first CSV record names the columns
    #[arg(long, conflicts_with = "no_header")]
    header: bool,
    /// The first CSV record is a row
    #[arg(long)]
    no_header: bool,
}

impl SpecArgs {
    /// Returns the preset and the spec, which is the spec file with the flags applied to it.
    pub fn to_options(&self) -> Result<Options, CliError> {
        let Some(path) = &self.file else {
            let preset = self.preset.as_ref().and_then(|name| name.parse().ok()).unwrap_or(PresetChoice::Recognized);
            return Ok(Options { spec: self.flags(), preset, ..Options::default() });
        };
        let text = std::fs::read_to_string(path)
            .map_err(|error| CliError::with_cause(Exit::USAGE, format!("cannot read {}", path.display()), &error))?;
        let spec = self.flags().over(ImportSpec::from_toml(&text).map_err(CliError::from_import)?);
        Ok(Options { spec, preset: PresetChoice::Off, ..Options::default() })
    }

    fn flags(&self) -> ImportSpec {
        let mut spec = ImportSpec {
            constants: self.constants.iter().cloned().collect(),
            types: self.types.iter().cloned().collect(),
            stamp: self.stamp,
            time: self.time.clone(),
            time_format: self.time_format.clone(),
            time_zone: self.time_zone.clone(),
            key: self.key.clone(),
            granularity: self.granularity,
            format: self.format,
            delimiter: self.delimiter,
            decimal: self.decimal_comma.then_some(','),
            skip_lines: self.skip_lines,
            unit_lines: self.unit_lines,
            pad_rows: self.pad_rows.then_some(true),
            records: self.records.clone(),
            sheet: self.sheet.clone(),
            encoding: self.encoding.clone(),
            header: (self.header || self.no_header).then_some(self.header),
            ..ImportSpec::default()
        };
        self.nulls.iter().for_each(|null| spec.add_null(null));
        self.file_columns.iter().for_each(|column| spec.add_file_column(column));
        spec
    }
}

/// Parses a day or an hour as the number of hours since 1970.
fn parse_hour(text: &str, default_hour: u8) -> Result<i64, String> {
    let (date, hour) =
        text.split_once('T').map_or((text, Some(default_hour)), |(date, hour)| (date, hour.parse().ok()));
    let (date, hour) =
        date.parse::<Date>().ok().zip(hour.filter(|hour| *hour < 24)).ok_or("expected YYYY-MM-DD or YYYY-MM-DDTHH")?;
    Ok(i64::from(date.days()) * 24 + i64::from(hour))
}

fn parse_column_type(text: &str) -> Result<(String, String), String> {
    let (column, data_type) = text.rsplit_once('=').ok_or("expected COLUMN=TYPE, such as zip=VARCHAR")?;
    Ok((column.to_owned(), data_type.to_owned()))
}

fn parse_constant(text: &str) -> Result<(String, String), String> {
    let (column, value) = text.split_once('=').ok_or("expected COLUMN=VALUE, such as sensor=roof")?;
    Ok((column.to_owned(), value.to_owned()))
}

fn parse_delimiter(text: &str) -> Result<char, String> {
    match text {
        "tab" | "\\t" => Ok('\t'),
        _ => text.parse().map_err(|_| "expected one character, or tab".to_owned()),
    }
}

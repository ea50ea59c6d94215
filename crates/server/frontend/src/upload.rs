//! The interface through which frontends write rows to a table.
//!
//! An upload is the bytes of one file and a few options. It cannot name a path, a URL or a SQL statement, so a request
//! cannot make a node read anything but that request.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use overlay_cluster::tables::History;
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::row_counts::RowCounts;
use overlay_import::{ArrivalTime, Format, ImportSpec, PresetChoice, Report, UNNAMED};
use overlay_transport::credential::Credential;

/// The maximum size of an upload, both as sent and after decompression. `overlay import` has no such limit.
pub const UPLOAD_BYTES_MAX: u64 = 1 << 30;

/// The limit of common file systems.
const FILE_NAME_BYTES_MAX: usize = 255;

/// The options that [`Upload::set_option`] accepts.
pub const OPTION_NAMES: [&str; 23] = [
    "time",
    "time_format",
    "time_zone",
    "key",
    "granularity",
    "type",
    "null",
    "file_column",
    "constant",
    "delimiter",
    "header",
    "names",
    "skip_lines",
    "unit_lines",
    "pad_rows",
    "decimal",
    "encoding",
    "records",
    "sheet",
    "preset",
    "stamp",
    "file_name",
    "arrival_time",
];

/// The content of an uploaded file. It must end with an error if it is incomplete.
pub type UploadBody = BoxStream<'static, Result<Bytes, Failure>>;

/// Writes uploads to tables, reverts changes, and declares tables.
pub trait ImportService: Send + Sync + 'static {
    /// Writes the rows of `body` as one change. Dropping the future cancels the write, unless it is being committed.
    /// The write has the permissions of `token`, or without one those of the cluster key.
    ///
    /// # Errors
    /// After any error except `OUTCOME_UNKNOWN`, nothing was changed.
    fn import(
        &self,
        upload: Upload,
        body: UploadBody,
        token: Option<Credential>,
    ) -> BoxFuture<'_, Result<ImportOutcome, Failure>>;

    /// Returns the histories in this node's catalog by table name, including removed tables but no supporting ones.
    fn histories(&self) -> Vec<(String, History)>;

    /// Reverts the change that created `version` of a table, with the same permissions and errors as an import.
    fn undo<'a>(
        &'a self,
        table: &'a str,
        version: u32,
        token: Option<Credential>,
    ) -> BoxFuture<'a, Result<(), Failure>>;

    /// Ends the pause of a table's retention, which drops the expired rows.
    ///
    /// # Errors
    /// Fails unless this node leads, retention is paused, and the cluster's time agrees with `caller_unix_ms`.
    fn resume_retention<'a>(
        &'a self,
        table: &'a str,
        caller_unix_ms: u64,
        token: Option<Credential>,
    ) -> BoxFuture<'a, Result<(), Failure>>;

    /// Declares a table as its columns and rows suggest, with the `units` of some columns. Without those, it changes
    /// nothing. Returns the equivalent `command`, and the `values` whose units can be chosen.
    ///
    /// # Errors
    /// Fails if that makes no complete declaration, or as an import does.
    fn declare<'a>(
        &'a self,
        table: &'a str,
        units: Option<BTreeMap<String, String>>,
        token: Option<Credential>,
    ) -> BoxFuture<'a, Result<serde_json::Value, Failure>>;
}

/// The destination and the options of an upload.
#[derive(Debug)]
pub struct Upload {
    pub table: String,
    /// Whether the table is created if it does not exist.
    pub may_create: bool,
    pub if_exists: IfExists,
    /// Detected from the content if `None`.
    pub format: Option<Format>,
    /// Whether the valid rows are written even if others are rejected.
    pub skips_invalid_rows: bool,
    /// Whether the file is only read and reported on.
    pub is_dry_run: bool,
    /// Uploads to one table with the same value are applied once, for as long as the table has their rows.
    pub idempotency_key: Option<Vec<u8>>,
    /// The team that is billed for converting the file.
    pub billed_team: Option<Team>,
    pub preset: PresetChoice,
    /// See [`overlay_import::Options::is_verbatim`].
    pub is_verbatim: bool,
    /// The name of the file in messages, and for the presets that name a site after it. It is never opened.
    pub file_name: String,
    /// The name of a column to add, which holds `arrived_at`.
    pub arrival_column: Option<String>,
    /// The Unix time at which the request arrived. The service sets it.
    pub arrived_at: Duration,
    spec: ImportSpec,
}

/// The effect of an upload on an existing table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfExists {
    Fail,
    Append,
    Replace,
}

/// The result of a successful upload.
#[derive(Debug)]
pub struct ImportOutcome {
    /// The table that has taken the rows, which may be another of the named table's network.
    pub table: String,
    /// The version of the table after the write; `None` for a dry run.
    pub version: Option<u32>,
    pub written: RowCounts,
    pub report: Report,
}

impl Upload {
    /// Describes an upload that creates the table or appends to it.
    pub fn new(table: String) -> Upload {
        Upload {
            table,
            may_create: true,
            if_exists: IfExists::Append,
            format: None,
            skips_invalid_rows: false,
            is_dry_run: false,
            idempotency_key: None,
            billed_team: None,
            preset: PresetChoice::Recognized,
            is_verbatim: false,
            file_name: UNNAMED.to_owned(),
            arrival_column: None,
            arrived_at: Duration::ZERO,
            spec: ImportSpec::default(),
        }
    }

    /// Sets one of [`OPTION_NAMES`]. `type`, `null` and `constant` add to their earlier values.
    pub fn set_option(&mut self, name: &str, value: &str) -> Result<(), Failure> {
        let invalid = |reason: &dyn Display| invalid_option(name, value, reason);
        let spec = &mut self.spec;
        let list = || value.split(',').map(str::to_owned).collect();
        match name {
            "time" => spec.time = Some(value.to_owned()),
            "time_format" => spec.time_format = Some(value.to_owned()),
            "time_zone" => spec.time_zone = Some(value.to_owned()),
            "key" => spec.key = Some(list()),
            "granularity" => spec.granularity = Some(value.parse().map_err(|error: String| invalid(&error))?),
            "type" => {
                let (column, sql_type) = value.rsplit_once('=').ok_or_else(|| invalid(&"expected COLUMN=TYPE"))?;
                spec.types.insert(column.to_owned(), sql_type.to_owned());
            }
            "null" => spec.add_null(value),
            "file_column" => spec.add_file_column(value),
            "constant" => {
                let (column, constant) = value.split_once('=').ok_or_else(|| invalid(&"expected COLUMN=VALUE"))?;
                spec.constants.insert(column.to_owned(), constant.to_owned());
            }
            "delimiter" => spec.delimiter = Some(value.parse().map_err(|_| invalid(&"expected one character"))?),
            "header" => spec.header = Some(value.parse().map_err(|_| invalid(&"expected true or false"))?),
            "names" => spec.names = list(),
            "skip_lines" => spec.skip_lines = Some(value.parse().map_err(|_| invalid(&"expected a number"))?),
            "unit_lines" => spec.unit_lines = Some(value.parse().map_err(|_| invalid(&"expected a number"))?),
            "pad_rows" => spec.pad_rows = Some(value.parse().map_err(|_| invalid(&"expected true or false"))?),
            "decimal" => spec.decimal = Some(value.parse().map_err(|_| invalid(&"expected one character"))?),
            "encoding" => spec.encoding = Some(value.to_owned()),
            "records" => spec.records = Some(value.to_owned()),
            "sheet" => spec.sheet = Some(value.to_owned()),
            "preset" => self.preset = value.parse().map_err(|error: String| invalid(&error))?,
            "stamp" => spec.stamp = Some(value.parse().map_err(|error: String| invalid(&error))?),
            "file_name" if value.len() > FILE_NAME_BYTES_MAX => {
                return Err(invalid(&format!("the limit is {FILE_NAME_BYTES_MAX} bytes")));
            }
            "file_name" => self.file_name = value.to_owned(),
            "arrival_time" if matches!(value, "true" | "false") => {
                return Err(invalid(&"expected the name of the column to add, such as arrival_time=time"));
            }
            "arrival_time" => self.arrival_column = Some(value.to_owned()),
            _ => return Err(invalid(&format!("unknown option; the import options are {}", OPTION_NAMES.join(", ")))),
        }
        Ok(())
    }

    /// Returns the column that is added to the rows of the file, if any.
    pub fn arrival_time(&self) -> Option<ArrivalTime> {
        let unix_us = i64::try_from(self.arrived_at.as_micros()).unwrap_or(i64::MAX);
        self.arrival_column.clone().map(|column| ArrivalTime { column, unix_us })
    }

    /// Returns the spec with which the file is read.
    pub fn spec(&self) -> ImportSpec {
        ImportSpec { format: self.format, ..self.spec.clone() }
    }
}

/// Returns the failure for an upload that exceeds [`UPLOAD_BYTES_MAX`].
pub fn too_large() -> Failure {
    let message = format!("the upload exceeds {UPLOAD_BYTES_MAX} bytes; send it in parts, or use `overlay import`");
    Failure::new(Reason::RequestBytes, message)
}

/// Returns the failure for an option or a query parameter with an unusable name or value.
pub(super) fn invalid_option(name: &str, value: &str, reason: &dyn Display) -> Failure {
    let truncate = |text: &str| text.chars().take(64).collect::<String>();
    Failure::new(Reason::InvalidQuery, format!("{}={}: {reason}", truncate(name), truncate(value)))
}

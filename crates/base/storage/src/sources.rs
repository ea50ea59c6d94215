//! The manifest's record of the CSV files that a partition was built from.
//!
//! `overlay-ingest` fills in these records. They are defined here because they are part of the manifest's format, and
//! are stored and sent with every replica.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The state of a CSV file at the time it was read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SourceEntry {
    /// The path relative to the dataset's directory.
    pub path: String,
    pub bytes: u64,
    pub modified_ns: i64,
    /// The BLAKE3 digest in hexadecimal. For a rejected link, it covers the target path instead of the content.
    pub digest: String,
    /// The number of records, excluding blank lines: `accepted + rejected`.
    pub rows_in: u64,
    /// The number of accepted rows.
    #[serde(rename = "ok")]
    pub accepted: u64,
    /// The number of accepted rows whose hour differs from the one in the file's name.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub other_hour: u64,
    pub rejected: u64,
    /// The number of rejected rows for each reason.
    pub reasons: BTreeMap<Reason, u64>,
    /// The reason why the whole file was rejected, if it was.
    #[serde(rename = "refused")]
    pub rejection: Option<FileRejection>,
    /// Details about a rejection that was caused by the file's content, such as the error message of a web service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_for: Option<String>,
}

/// The reason why a row was rejected. If several apply, the first in this order is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The record is longer than any row with valid fields can be.
    RecordTooLong,
    /// A quoted field is never closed, or has text after its closing quote.
    UnterminatedQuote,
    /// A field exceeds the parser's limit, `FIELD_BYTES_MAX`.
    FieldTooLong,
    NulByte,
    InvalidUtf8,
    /// The row has fewer than 13 fields.
    MissingFields,
    /// The row has more than 13 fields.
    ExtraFields,
    /// The first field is the word "latitude".
    Header,
    /// `utc` is not a valid time in the format `yyyy-MM-ddTHH:mm`.
    BadTimestamp,
    /// `utc` is not on the day that the directory is named after.
    WrongDay,
    /// A numeric field is empty or malformed, or `aqi` or `category` is not an integer.
    BadNumber,
    /// A number is infinite, NaN or too large for a 64-bit float.
    NotFinite,
    /// The latitude exceeds ±90, the longitude exceeds ±180, `aqi` does not fit in 16 bits, or `category` does not fit
    /// in 8 bits.
    OutOfRange,
    /// An accepted row of the same day has the same `full_aqs_id`, `parameter` and `utc`.
    Duplicate,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A formatter is a serializer that writes the serde name of a unit variant.
        self.serialize(f)
    }
}

/// The reason why a file that looks like data was rejected as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileRejection {
    /// The file has a `.csv` name but is gzip-compressed.
    Gzip,
    /// The directory's name is not a valid date.
    BadDirectoryName,
    /// The file or directory is a symbolic link that is dangling or leads outside the dataset's directory.
    SymlinkOutside,
    /// The file has no rows, valid or invalid.
    Empty,
    /// The file is an HTML page.
    Html,
    /// The file is an error response from a web service.
    ApiError,
    /// The file is JSON other than an error response.
    Json,
    /// The file is XML other than an HTML page or an error response.
    Xml,
    /// The file is encoded as UTF-16.
    Utf16,
    /// All rows have the same number of fields, but the delimiter is not a comma.
    OtherDelimiter,
    /// All rows have the same number of fields, but it is not 13.
    OtherColumns,
}

impl FileRejection {
    /// Returns the name used in JSON.
    pub fn name(self) -> &'static str {
        match self {
            FileRejection::Gzip => "gzip",
            FileRejection::BadDirectoryName => "bad_directory_name",
            FileRejection::SymlinkOutside => "symlink_outside",
            FileRejection::Empty => "empty",
            FileRejection::Html => "html",
            FileRejection::ApiError => "api_error",
            FileRejection::Json => "json",
            FileRejection::Xml => "xml",
            FileRejection::Utf16 => "utf16",
            FileRejection::OtherDelimiter => "other_delimiter",
            FileRejection::OtherColumns => "other_columns",
        }
    }

    /// Returns whether this reason is found only by parsing the file, rather than from its name or first bytes.
    pub fn requires_parsing(self) -> bool {
        !matches!(self, FileRejection::Gzip | FileRejection::BadDirectoryName | FileRejection::SymlinkOutside)
    }
}

/// Returns whether a count is zero, in which case it is omitted from JSON.
pub fn is_zero(number: &u64) -> bool {
    *number == 0
}

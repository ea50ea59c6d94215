//! Describes what an import inferred and what became of every row.
//!
//! - `note` has the assumptions and warnings.
//! - `summary` fills in the [`Report`] as the import proceeds, and `advice` adds the options that would help.
//! - `unparsed` counts the values that are not numbers or times, and `preview` has what only a dry run shows.
//! - `stated_time_zone` finds the time zones that files mention.

mod advice;
mod note;
pub(crate) mod preview;
pub(crate) mod stated_time_zone;
pub(crate) mod summary;
mod unparsed;

use std::fmt;
use std::path::PathBuf;

use overlay_core::plural::plural;
use overlay_core::table::{ColumnRole, Granularity};
use serde::Serialize;

pub use note::Note;

use crate::bad_files::list_names;

/// The outcome of an import.
///
/// Invariant: `rows_read == rows_accepted + rows_rejected + rows_filtered`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// The title and name of the preset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layout: Option<String>,
    /// The import spec's assumptions about timestamps and site ids.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub assumptions: Vec<String>,
    /// A description of each distinct format among the inputs.
    pub formats: Vec<String>,
    /// The number of files that were imported, including members of archives.
    pub files: u64,
    /// The files that were skipped because their content was already imported.
    pub skipped_files: Vec<String>,
    /// The files that were read and have no well-formed record.
    pub empty_files: Vec<String>,
    pub columns: Vec<ColumnReport>,
    /// In a dry run, the first few accepted rows as text, in the order of `columns`. Long values are shortened.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub first_rows: Vec<Vec<Option<String>>>,
    /// In a dry run, lines of text with the skipped lines, and each column's range and unparsed values.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preview: Vec<String>,
    /// In a dry run, the columns of numbers, times or text that have different values in the accepted rows.
    #[serde(skip)]
    pub varying_columns: Vec<String>,
    /// The name of the time column.
    pub time: Option<String>,
    /// The time zone that was assumed for times without one. `None` if there were no such times.
    pub assumed_time_zone: Option<String>,
    /// The unique key, including the time column. Empty if the table has none.
    pub key: Vec<String>,
    /// The columns that partitions are sorted by.
    pub sort: Vec<String>,
    pub granularity: Option<Granularity>,
    /// The number of partitions written.
    pub partitions: u64,
    /// The rows of the imported files. With an unpivot step, a well-formed record counts once for each row it becomes.
    pub rows_read: u64,
    pub rows_accepted: u64,
    pub rows_rejected: u64,
    /// The rows that the `WHERE` clause of the spec removed.
    pub rows_filtered: u64,
    /// The accepted rows that were replaced by a later row of this import with the same key. A dry run reports 0.
    pub rows_duplicate: u64,
    /// The first few rejected rows, and the first of each further file, for up to 20 files.
    pub rejects: Vec<Reject>,
    /// The file with all rejected rows, if one was written.
    pub rejects_path: Option<PathBuf>,
    #[serde(serialize_with = "note::serialize_texts")]
    pub notes: Vec<Note>,
}

/// A column of the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ColumnReport {
    pub name: String,
    #[serde(rename = "type")]
    pub sql_type: String,
    pub role: ColumnRole,
    /// Whether this import adds the column to an existing table.
    pub is_added: bool,
}

/// A row that was not imported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Reject {
    pub file: String,
    /// The line on which the record starts, or the row number in a binary format. Both start at 1.
    pub line: u64,
    /// Empty if the record as a whole is at fault.
    pub column: String,
    /// The value or record, shortened if it is long.
    pub value: String,
    pub reason: String,
}

impl fmt::Display for Reject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: ", self.file, self.line)?;
        if !self.column.is_empty() {
            write!(f, "column {}: ", self.column)?;
        }
        write!(f, "{}: {:?}", self.reason, self.value)
    }
}

/// Formats the report as lines of text, without a final newline.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::new();
        let mut add = |label: &str, text: String| lines.push(format!("{label:<11} {text}").trim_end().to_owned());
        self.layout.iter().for_each(|layout| add("Layout:", layout.clone()));
        self.formats.iter().for_each(|format| add("Format:", format.clone()));
        let width = |text: fn(&ColumnReport) -> &String| {
            self.columns.iter().map(|column| text(column).chars().count()).max().unwrap_or(0)
        };
        let name_width = width(|column| &column.name);
        let type_width = width(|column| &column.sql_type);
        for (index, ColumnReport { name, sql_type, role, is_added }) in self.columns.iter().enumerate() {
            let role = format!("{role:?}{}", if *is_added { " (new)" } else { "" }).to_lowercase();
            add(
                if index == 0 { "Columns:" } else { "" },
                format!("{name:name_width$}  {sql_type:type_width$}  {role}"),
            );
        }
        if !self.columns.is_empty() {
            let time_zone = self
                .assumed_time_zone
                .as_ref()
                .map(|time_zone| format!("; times without a time zone are read as {time_zone}"));
            add("Time:", format!("{}{}", self.time.as_deref().unwrap_or("none"), time_zone.unwrap_or_default()));
            match (self.key.is_empty(), self.sort.is_empty()) {
                (false, _) => add("Key:", self.key.join(", ")),
                (true, true) => add("Key:", "none".to_owned()),
                (true, false) => add("Key:", format!("none; sorted by {}", self.sort.join(", "))),
            }
            let unit = self.granularity.map_or("size".to_owned(), |granularity| granularity.to_string());
            let count = if self.partitions > 0 { format!("{}, ", self.partitions) } else { String::new() };
            add("Partitions:", format!("{count}by {unit}"));
        }
        self.preview.iter().for_each(|line| add("Preview:", line.clone()));
        for (index, row) in self.first_rows.iter().enumerate() {
            let cells = Vec::from_iter(row.iter().map(|cell| cell.as_deref().unwrap_or("NULL")));
            add(if index == 0 { "First rows:" } else { "" }, cells.join(" | ").replace(char::is_control, " "));
        }
        if !self.skipped_files.is_empty() {
            add(
                "Skipped:",
                format!(
                    "{} already imported, such as {}",
                    plural(self.skipped_files.len(), "file"),
                    self.skipped_files[0]
                ),
            );
        }
        if self.files > 1 && !self.empty_files.is_empty() {
            add("No rows:", list_names(&self.empty_files));
        }
        let filtered =
            if self.rows_filtered > 0 { format!(" + {} filtered", self.rows_filtered) } else { String::new() };
        let read = self.rows_read;
        let accepted = self.rows_accepted;
        let rejected = self.rows_rejected;
        add("Rows:", format!("{read} read = {accepted} accepted + {rejected} rejected{filtered}"));
        self.rejects.iter().for_each(|reject| add("Rejected:", reject.to_string()));
        self.rejects_path.iter().for_each(|path| add("", format!("all rejected rows are in {}", path.display())));
        self.assumptions.iter().for_each(|assumption| add("Assumed:", assumption.clone()));
        self.notes.iter().for_each(|note| add("Note:", note.to_string()));
        f.write_str(&lines.join("\n"))
    }
}

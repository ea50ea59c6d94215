//! The inputs and settings that a caller passes to [`crate::prepare`].

use std::collections::BTreeSet;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::array::{BooleanArray, RecordBatch, RecordBatchReader};
use arrow::datatypes::SchemaRef;
use overlay_core::TableSchema;
use overlay_core::memory;
use parking_lot::Mutex;

use crate::{Error, ErrorKind, ImportSpec, Points};

/// The name of an input that has no file name. The column `file_name` of a select is then null.
pub const UNNAMED: &str = "upload";

/// A source of rows.
pub enum Input {
    /// A file, a directory, a glob pattern, or an `http://`, `https://` or `s3://` URL.
    Location(String),
    /// The bytes of one file, such as standard input or a request body. The name appears in messages, and its extension
    /// is a hint to the format.
    Reader { name: String, reader: Box<dyn Read + Send> },
    /// Typed rows. They have no digest, so they are never skipped.
    Batches(Box<dyn RecordBatchReader + Send>),
}

/// The settings of [`crate::prepare`].
#[derive(Clone)]
pub struct Options {
    /// The settings that the user gave. They override those of the table, and those of a preset.
    pub spec: ImportSpec,
    pub preset: PresetChoice,
    /// Whether the reader options that the table has stored, such as its null markers, are not applied.
    pub is_verbatim: bool,
    /// Whether an import with a preset succeeds despite rejected rows, as other imports do.
    pub allows_rejects: bool,
    /// The table that the rows are appended to, if it exists and is not being replaced.
    pub existing: Option<ExistingTable>,
    /// The table that takes the place of `existing` for the readings of a preset, if those do not fit it.
    pub companion: Option<CompanionTable>,
    /// The table that the rows replace. Its key and time zone stay unless the spec has others.
    pub replaced: Option<TableSchema>,
    pub identity: Identity,
    /// A column that is added to every row. It is the time column of a new table, unless the spec names another.
    pub arrival_time: Option<ArrivalTime>,
    /// If present, columns whose names are not among these are left out, except that one remains. This is for a new table
    /// with an empty spec. The others get the same types and values.
    pub wanted_columns: Option<BTreeSet<String>>,
    /// Required if the spec has a `select`.
    pub planner: Option<Arc<dyn SelectPlanner>>,
    /// The file for all rejected rows, which is created only if there is one. It is JSON Lines if its extension is
    /// `jsonl` or `json`, and CSV otherwise.
    pub rejects_path: Option<PathBuf>,
    /// Receives line protocol, which has no single table and therefore always fails [`crate::prepare`]. The caller can
    /// write the points instead if they are [complete](Points::is_complete).
    pub points: Option<Arc<Mutex<Points>>>,
    /// Called often and from any thread.
    pub progress: Option<Arc<dyn Fn(Progress) + Send + Sync>>,
    /// Makes the import fail with [`ErrorKind::Cancelled`] soon after it is set.
    pub cancel: Arc<AtomicBool>,
    /// The directory in which temporary files are created. The default is the system's.
    pub temp_dir: Option<PathBuf>,
    /// Whether to check and count all rows but write neither partitions nor a rejects file.
    pub dry_run: bool,
    /// The maximum total size of the inputs after decompression.
    pub input_bytes_max: Option<u64>,
    /// The size of the rows that are held in memory between the phases. Further rows go to temporary files.
    pub buffer_bytes_max: usize,
    /// The maximum size of a workbook after decompression, and of a JSON object with records. These are held in memory.
    pub document_bytes_max: usize,
}

/// A column that holds the time at which the input arrived.
#[derive(Debug, Clone)]
pub struct ArrivalTime {
    pub column: String,
    pub unix_us: i64,
}

/// Selects among the built-in [presets](crate::PRESETS).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PresetChoice {
    /// Uses none of them.
    Off,
    /// Uses the one that matches the first file, unless the spec or the existing table has the file's own columns.
    Recognized,
    /// Uses the one with this name.
    Named(&'static str),
}

/// The state of the table that an import appends to.
#[derive(Debug, Clone)]
pub struct ExistingTable {
    pub schema: TableSchema,
    /// The [`crate::Prepared::sources`] of all earlier imports.
    pub sources: BTreeSet<u64>,
}

/// The state of [`Options::companion`].
#[derive(Debug, Clone)]
pub enum CompanionTable {
    New,
    Existing(ExistingTable),
}

/// Determines when two imports into a table are the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    /// A file is identified by its content, and a table without a key skips it if it was imported before.
    Digest,
    /// Nothing is skipped. The number must be random, so that equal rows of two imports are both kept.
    Unique(u128),
}

/// Plans the `select` of a spec. This crate has no SQL engine of its own.
pub trait SelectPlanner: Send + Sync {
    /// Plans `sql` over a table named `input`, or returns a message for the user.
    fn plan(&self, sql: &str, input: SchemaRef) -> Result<Box<dyn Select>, String>;
}

/// A planned `select`. Each output row must depend on only one input row.
pub trait Select: Send + Sync {
    /// Returns the columns of the output.
    fn schema(&self) -> SchemaRef;

    /// Returns the output rows in input order. If there is a `WHERE` clause, also returns for each input row whether it
    /// was kept; null counts as false. After an error, the caller tries again with fewer rows.
    fn apply(&self, rows: &RecordBatch) -> Result<(RecordBatch, Option<BooleanArray>), String>;
}

/// The progress within one phase. The counts restart at zero in each phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    pub phase: Phase,
    /// The input bytes, before decompression, whose rows have passed this phase.
    pub bytes_done: u64,
    /// `None` while an input of unknown size is being read.
    pub bytes_total: Option<u64>,
    pub rows: u64,
}

/// The phases of an import, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Reading the inputs and inferring types.
    Reading,
    /// Converting values and assigning rows to partitions.
    Converting,
    /// Sorting and encoding partitions.
    Writing,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            spec: ImportSpec::default(),
            preset: PresetChoice::Off,
            replaced: None,
            document_bytes_max: 1 << 30,
            is_verbatim: false,
            allows_rejects: false,
            existing: None,
            companion: None,
            identity: Identity::Digest,
            arrival_time: None,
            wanted_columns: None,
            planner: None,
            rejects_path: None,
            points: None,
            progress: None,
            cancel: Arc::default(),
            temp_dir: None,
            dry_run: false,
            input_bytes_max: None,
            buffer_bytes_max: memory::scaled(192 << 20),
        }
    }
}

impl Options {
    /// Returns the options for importing into the companion table, if there is one.
    pub(crate) fn for_companion(&self) -> Option<Options> {
        let existing = match self.companion.as_ref()? {
            CompanionTable::New => None,
            CompanionTable::Existing(table) => Some(table.clone()),
        };
        Some(Options { existing, companion: None, ..self.clone() })
    }

    pub(crate) fn check_cancelled(&self) -> Result<(), Error> {
        match self.cancel.load(Ordering::Relaxed) {
            true => Err(Error::new(ErrorKind::Cancelled, "the import was cancelled")),
            false => Ok(()),
        }
    }

    pub(crate) fn report_progress(&self, progress: Progress) {
        self.progress.iter().for_each(|report| report(progress));
    }

    pub(crate) fn temp_dir(&self) -> PathBuf {
        self.temp_dir.clone().unwrap_or_else(std::env::temp_dir)
    }
}

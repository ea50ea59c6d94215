//! Turns CSV, JSON, Parquet and Arrow data of any schema into a temporary cache of sorted partitions.
#![allow(dead_code)]

mod error;
mod options;
mod report;
mod source;
mod spec;

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_core::TableSchema;
use overlay_ingest::Cache;

pub use error::{Error, ErrorKind};
pub use options::{ExistingTable, Identity, Input, Options, Phase, Progress, Select, SelectPlanner};
pub use report::{ColumnReport, Reject, Report};
pub use source::files::{is_url, list_files};
pub use spec::{Format, ImportSpec, NO_TIME, Unpivot};

/// The result of an import, ready to be uploaded. Dropping it deletes the files of the cache.
#[derive(Debug)]
pub struct Prepared {
    /// The schema of the table. It extends that of the existing table.
    pub schema: TableSchema,
    /// The partitions. There are none after a dry run, or if no row was accepted.
    pub cache: Arc<Cache>,
    /// The digests of the imported files. Empty for a table with a key, and for [`Identity::Unique`].
    pub sources: BTreeSet<u64>,
    /// The given spec, completed with what was inferred. Importing the same input with it gives the same table.
    pub spec: ImportSpec,
    pub report: Report,
    _dir: tempfile::TempDir,
}

/// Reads the inputs and writes their rows as partitions. Blocks, and uses rayon's global pool. It must not be called
/// from an asynchronous task.
///
/// # Errors
/// See [`ErrorKind`]. Bad rows are not errors; they are counted in the report.
pub fn prepare(inputs: Vec<Input>, options: &Options) -> Result<Prepared, Error> {
    let _ = (inputs, options);
    Err(Error::input("importing is not implemented yet"))
}

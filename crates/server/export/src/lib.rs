//! Writes partitions to a directory or to S3, as a backup or as a table for other programs.
//!
//! - [`archive`] writes and reads the files of a backup, and [`snapshot`] describes its tables.
//! - [`backup`] copies the tables of a cluster to one.
//! - [`restore`] plans the writes that load one, and [`repair`] uploads single files from it.
//! - [`row_count`] compares a list of partitions with the result of a query.
//! - [`delta`] writes a Delta Lake table.
//! - `store` opens the location of a backup or a Delta table.
//!
//! # Example
//!
//! ```
//! use overlay_export::archive::Archive;
//! use overlay_export::snapshot::Snapshot;
//!
//! let directory = tempfile::tempdir()?;
//! let archive = Archive::create(&directory.path().to_string_lossy())?;
//! let runtime = tokio::runtime::Builder::new_current_thread().build()?;
//! let number = runtime.block_on(archive.write_snapshot(&Snapshot::default()))?;
//! assert_eq!(number, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod archive;
pub mod backup;
pub mod delta;
pub mod repair;
pub mod restore;
pub mod row_count;
pub mod snapshot;
mod store;

/// An error with its causes and its remedy.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ExportError {
    pub message: String,
    pub causes: Vec<String>,
    pub hint: Option<&'static str>,
    /// Whether an argument is invalid, as opposed to the data or the store.
    pub is_usage: bool,
    /// Whether a backup has a format that is too old or too new, as opposed to being damaged.
    pub is_unsupported: bool,
    /// Whether a file of a backup is missing or damaged, as opposed to being inaccessible.
    pub is_corrupt: bool,
}

impl ExportError {
    fn new(message: String) -> ExportError {
        ExportError {
            message,
            causes: Vec::new(),
            hint: None,
            is_usage: false,
            is_unsupported: false,
            is_corrupt: false,
        }
    }

    fn usage(message: String) -> ExportError {
        ExportError { is_usage: true, ..ExportError::new(message) }
    }

    fn other(error: impl std::error::Error) -> ExportError {
        let causes = std::iter::successors(error.source(), |&cause| cause.source()).map(ToString::to_string).collect();
        ExportError { causes, ..ExportError::new(error.to_string()) }
    }

    fn hint(self, hint: &'static str) -> ExportError {
        ExportError { hint: Some(hint), ..self }
    }
}

//! Errors of reading and writing caches, and of finding their source files.
//!
//! An invalid row is not an error; it is recorded in the rejects file.

use std::io;
use std::path::{Path, PathBuf};

use overlay_core::Date;
use overlay_core::plural::plural;

/// The operating system's error for a bad sector: `ERROR_CRC` or `EIO`. It has no stable [`io::ErrorKind`].
const BAD_SECTOR: i32 = if cfg!(windows) { 23 } else { 5 };

/// An error from building, storing or loading a partition. [`Error::hint`] suggests a remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the dataset directory {} does not exist", .0.display())]
    NoSuchDirectory(PathBuf),
    #[error("{} is not a directory", .0.display())]
    NotADirectory(PathBuf),
    #[error("{} has no data/ directory", .0.display())]
    NoDataDirectory(PathBuf),
    #[error(
        "{} contains no CSV files named data/YYYYMMDD/YYYYMMDD-HH.csv (ignored {} with other names)",
        root.display(), plural(ignored, "file")
    )]
    NoCsv { root: PathBuf, ignored: usize },
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// The CSV files of one day exceed the size that a partition can index. The run commits nothing.
    #[error("the CSV files of {date} total {bytes} bytes; the limit per day is {limit} bytes")]
    DayTooLarge { date: Date, bytes: u64, limit: u64 },
    /// The stored rows do not fit the wider type that new rows need.
    #[error("the new rows need a wider type, but {0}; use another column or table for them")]
    CannotWiden(String),
    /// No cache was ever committed in this directory. A reader may parse the CSV files instead.
    #[error("no cache found in {}: _manifest.json is missing", .0.display())]
    NoCache(PathBuf),
    #[error("the manifest {} cannot be used: {reason}", path.display())]
    BadManifest { path: PathBuf, reason: String },
    #[error("the cache {} was built for {found}, but this run requires {required}", path.display())]
    LayoutMismatch { path: PathBuf, found: String, required: String },
    /// The cache belongs to another dataset. It is replaced only with `--force`, because that dataset's nodes may be
    /// reading it.
    #[error("the cache {} was built for dataset {found:?}, but this run is for dataset {required:?}", path.display())]
    DatasetMismatch { path: PathBuf, found: String, required: String },
    #[error("another overlay-ingest process is writing to the cache {}", .0.display())]
    CacheInUse(PathBuf),
    /// The CSV files have changed since the cache was built.
    #[error("the cache is not up to date: {path} {difference}")]
    StaleCache { path: String, difference: &'static str },
    /// A file differs from the committed one. It is never decoded or used for queries.
    #[error("the partition file {} is corrupt: {reason}", path.display())]
    CorruptPartition { path: PathBuf, reason: String },
    /// The disk cannot return a file's bytes. The file may be intact, as when a cable is loose.
    #[error("the disk cannot read the partition file {}", path.display())]
    UnreadablePartition { path: PathBuf, source: io::Error },
    #[error("the summary {} is damaged or of another version; it will be computed again", .0.display())]
    InvalidSummary(PathBuf),
    /// A day's files changed after they were listed or first read.
    #[error("the CSV files of {date} changed while they were being read")]
    FilesChanged { date: Date },
    /// The rows cannot form a partition.
    #[error("{0}")]
    InvalidRows(String),
    #[error("cannot encode the partition of {date} as Parquet")]
    Encode { date: Date, source: parquet::errors::ParquetError },
    #[error("cannot process the rows")]
    Arrow(#[from] arrow::error::ArrowError),
    /// The output directory must be empty or not exist.
    #[error("the directory {} is not empty", .0.display())]
    NotEmpty(PathBuf),
    #[error("cannot generate a dataset of {} and {}: {reason}", plural(days, "day"), plural(sites, "site"))]
    Generate { days: u32, sites: u32, reason: String },
}

impl Error {
    /// Returns a function that wraps the error of an attempt to `action` the file at `path`.
    pub fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { action, path: path.to_owned(), source }
    }

    /// Acts as [`Error::io`] for reading a partition's file, where a bad sector counts as corruption.
    pub(crate) fn partition_io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source: io::Error| match source.raw_os_error() {
            Some(BAD_SECTOR) => Error::UnreadablePartition { path: path.to_owned(), source },
            _ => Error::Io { action, path: path.to_owned(), source },
        }
    }

    /// Returns whether the error only means that the dataset or its cache does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Error::NoSuchDirectory(_) | Error::NoDataDirectory(_) | Error::NoCsv { .. } | Error::NoCache(_))
    }

    /// Returns whether a file is corrupt, unreadable or missing, so that it must be replaced. Running out of memory or
    /// file descriptors does not count.
    pub fn is_corruption(&self) -> bool {
        match self {
            Error::CorruptPartition { .. } | Error::BadManifest { .. } | Error::InvalidRows(_) => true,
            Error::UnreadablePartition { .. } => true,
            Error::Io { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }

    /// Returns a suggested remedy, if there is one.
    pub fn hint(&self) -> Option<&'static str> {
        Some(match self {
            Error::NoSuchDirectory(_) | Error::NotADirectory(_) => {
                "check the path (in a configuration, it is relative to the file), or create a dataset there with: \
                 overlay-ingest generate DIR"
            }
            Error::NoDataDirectory(_) | Error::NoCsv { .. } => {
                "a dataset is a directory with files named data/YYYYMMDD/YYYYMMDD-HH.csv; create one with: \
                     overlay-ingest generate DIR"
            }
            Error::NoCache(_) | Error::StaleCache { .. } => "run overlay-ingest on the dataset's directory",
            Error::LayoutMismatch { .. } => {
                "run overlay-ingest on the dataset's directory without a date range to rebuild the cache"
            }
            Error::DatasetMismatch { .. } => {
                "choose another directory with --cache, or replace this cache with --force"
            }
            Error::BadManifest { .. } | Error::CorruptPartition { .. } => {
                "run overlay-ingest with --force to rebuild the cache from the CSV files"
            }
            Error::FilesChanged { .. } => "retry when the files are no longer being written",
            Error::NotEmpty(_) => "choose a directory that does not exist yet, or empty this one",
            Error::CacheInUse(_) => "wait for it to finish, or choose another directory with --cache",
            Error::Arrow(_)
            | Error::DayTooLarge { .. }
            | Error::InvalidRows(_)
            | Error::InvalidSummary(_)
            | Error::Io { .. }
            | Error::UnreadablePartition { .. }
            | Error::Encode { .. }
            | Error::CannotWiden(_)
            | Error::Generate { .. } => {
                return None;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_sector_is_corruption_only_when_a_partition_is_read() {
        let path = Path::new("partition");
        assert!(Error::partition_io("read", path)(io::Error::from_raw_os_error(BAD_SECTOR)).is_corruption());
        assert!(!Error::partition_io("read", path)(io::Error::from(io::ErrorKind::OutOfMemory)).is_corruption());
        assert!(!Error::io("write", path)(io::Error::from_raw_os_error(BAD_SECTOR)).is_corruption());
    }
}

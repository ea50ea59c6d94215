//! Converts a dataset's hourly CSV files into typed, checksummed Parquet partitions, one per UTC day.
//!
//! This is the only crate that parses AirNow's CSV files; `overlay-import` reads all other files. It deliberately
//! has no knowledge of networks, nodes or queries.
//!
//! A row passes through these stages:
//!
//! 1. [`dataset`] scans the directory tree, groups files by day, and lists rejected and ignored files.
//! 2. [`airnow`] splits files into records and fields, validates them, and sorts the rows by the key in [`schema`].
//!    [`rejects`] records the rows that are not accepted.
//! 3. [`partition`] derives the partition's ID from its source files.
//! 4. [`run`] decides which days to parse again and writes them to a cache of [`overlay_storage`]. [`progress`] and
//!    [`report`] describe the run to the user.
//!
//! Invariants: every record is either a row of a partition or a rejected row with a reason, never both. A day has at
//! most one row for each site, parameter and timestamp.
//!
//! # Example
//!
//! ```
//! use overlay_ingest::airnow::generate::{GenerateOptions, generate};
//! use overlay_ingest::{Dataset, parse_date};
//! use overlay_storage::Layout;
//!
//! let dir = tempfile::tempdir()?;
//! let options = GenerateOptions { days: 1, sites: 5, ..GenerateOptions::default() };
//! let generated = generate(dir.path(), &options)?;
//!
//! let dataset = Dataset::open(dir.path())?;
//! let parsed = parse_date(&dataset, options.from, Layout::default())?;
//! assert_eq!(parsed.partition.batch.num_rows() as u64, generated.rows);
//! assert!(parsed.rejects.is_empty());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod airnow;
mod background_sync;
pub mod dataset;
pub mod partition;
pub mod progress;
pub mod rejects;
pub mod report;
pub mod run;
pub mod schema;

pub use airnow::csv_export::CsvExporter;
pub use dataset::Dataset;
pub use partition::{encode_date, identify_date, parse_date};
pub use schema::observations;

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
//! 4. [`run`] decides which days to parse again and writes them as Parquet. Replacing the [`manifest`] is the single
//!    commit point. [`progress`] and [`report`] describe the run to the user.
//! 5. [`cache`] loads committed partitions, and [`partition_file`] reads parts of them.
//!
//! The files, manifests and replicas serve tables of any schema. [`rows`] sorts a table's rows, [`replicas`] encodes
//! them as a partition and stores it, and [`merge`] combines partitions for writes to a running cluster.
//! All changes to caches and replicas go through [`disk`].
//!
//! Invariants: every record is either a row of a partition or a rejected row with a reason, never both. A day has at
//! most one row for each site, parameter and timestamp.
//!
//! # Example
//!
//! ```
//! use overlay_ingest::airnow::generate::{GenerateOptions, generate};
//! use overlay_ingest::{Dataset, Layout, parse_date};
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
pub mod batch_stats;
pub mod cache;
mod cache_writer;
pub mod dataset;
mod dictionary_pages;
pub mod disk;
pub mod error;
pub mod manifest;
pub mod merge;
mod parquet_file;
pub mod partition;
pub mod partition_file;
pub mod progress;
pub mod rejects;
pub mod replicas;
pub mod report;
pub mod rows;
pub mod run;
pub mod schema;
pub mod widening;

pub use airnow::csv_export::CsvExporter;
pub use batch_stats::batch_stats;
pub use cache::Cache;
pub use dataset::{Dataset, FileRejection, SourceFile};
pub use disk::Disk;
pub use error::Error;
pub use manifest::{Manifest, PartitionEntry, SourceEntry};
pub use partition::{ParsedDay, Partition, identify_date, parse_date};
pub use partition_file::PartitionFile;
pub use rejects::{Reason, Reject, RowLocation};
pub use replicas::{CacheBuilder, PartitionReplica, ReplicaManifest, ReplicaStore};
pub use schema::{LAYOUT_VERSION, Layout, PARTITION_BYTES_MAX, PARTITION_ROWS_MAX, ZONE_ROWS, observations};

//! Bytes of CSV to partitions: the only code that reads the data set's text.
//!
//! The journey of a row:
//!
//! 1. [`dataset`] walks the tree and says which files belong to which day, which are refused and which are ignored.
//! 2. `records` cuts a file into records, and `csv` a record into 13 fields, or says why it cannot.
//! 3. `row` decodes the fields into typed values, or says why it cannot; `number` and `dictionary` are its hands.
//!    Most rows take a short cut past 2 and 3: `series` recognises them by what their site says every hour.
//! 4. `day_files` reads the files of one day, [`partition`] names the result by what it was made from; `sorted` puts
//!    the rows into one total order. `other_content` says what a file is that has no row at all.
//! 5. `parquet_file` writes it and reads it back, [`partition_file`] in pieces; [`rejects`] keeps every row that was
//!    not taken.
//! 6. [`manifest`] is the one point of commit; [`run`] decides what must be redone; [`cache`] loads what was committed;
//!    [`replicas`] are caches of one day each. All that they change on disk, [`disk`] lets through.
//!
//! [`merge`] combines two partitions of one day by row key, for writes to a running cluster.
//!
//! [`airnow::air_quality`] says what concentrations mean: for generated rows, and for the functions of queries.
//!
//! Invariant: every record is either a row of a partition or a rejected row with a reason, never both and never
//! neither; and a day has one row for each site, parameter and time. Nothing here knows of networks, nodes or queries.

pub mod airnow;
mod background_sync;
pub mod batch_stats;
pub mod cache;
mod cache_writer;
pub mod commented_json;
pub mod config_file;
pub mod dataset;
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
pub mod run;
pub mod schema;

pub use airnow::csv_export::CsvTree;
pub use batch_stats::batch_stats;
pub use cache::Cache;
pub use dataset::{Dataset, Refusal, SourceFile};
pub use disk::Disk;
pub use error::Error;
pub use manifest::{Manifest, PartitionEntry, SourceEntry};
pub use partition::{Parsed, Partition, identify_date, parse_date};
pub use partition_file::PartitionFile;
pub use rejects::{Place, Reason, Reject};
pub use replicas::{CopiedCache, Copies, CopyHead, PartitionCopy};
pub use schema::{LAYOUT_VERSION, Layout, ZONE_ROWS, observations};

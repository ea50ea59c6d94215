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
//!    [`copies`] are caches of one day each. All that they change on disk, [`disk`] lets through.
//!
//! [`merge`] combines two partitions of one day by row key, for writes to a running cluster.
//!
//! [`air_quality`] says what concentrations mean: for generated rows, and for the functions of queries.
//!
//! Invariant: every record is either a row of a partition or a rejected row with a reason, never both and never
//! neither; and a day has one row for each site, parameter and time. Nothing here knows of networks, nodes or queries.

pub mod air_quality;
mod batch_stats;
pub mod cache;
mod cache_writer;
pub mod commented_json;
pub mod config_file;
pub mod copies;
mod csv;
pub mod csv_tree;
pub mod dataset;
pub mod date;
mod day_files;
pub mod days;
mod dictionary;
pub mod disk;
pub mod error;
mod file_window;
mod finishing;
pub mod generate;
mod key_hasher;
pub mod lengths;
pub mod manifest;
pub mod merge;
mod number;
mod other_content;
mod parquet_file;
pub mod partition;
pub mod partition_file;
pub mod partition_id;
pub mod plural;
pub mod progress;
pub mod receipt;
mod records;
pub mod rejects;
mod row;
pub mod row_counts;
pub mod run;
pub mod schema;
mod series;
mod sorted;
pub mod stats;

pub use batch_stats::batch_stats;
pub use cache::Cache;
pub use copies::{CopiedCache, Copies, CopyHead, PartitionCopy};
pub use csv_tree::CsvTree;
pub use dataset::{Dataset, Refusal, SourceFile};
pub use date::{Date, DateRange};
pub use disk::Disk;
pub use error::Error;
pub use manifest::{Manifest, PartitionEntry, SourceEntry};
pub use partition::{Parsed, Partition, identify_date, parse_date};
pub use partition_file::PartitionFile;
pub use partition_id::PartitionId;
pub use rejects::{Place, Reason, Reject};
pub use schema::{LAYOUT_VERSION, Layout, ZONE_ROWS, observations};
pub use stats::{Bounds, ColumnStats, PartitionStats};

//! The AirNow hourly CSV format: parsing, export and synthetic data.
//!
//! Parsing a day uses these modules:
//! - `day_files` reads the day's files, each through a `file_window`.
//! - `records` splits a file into records, and `csv` splits a record into 13 fields.
//! - `row` validates and deduplicates rows, with help from `number` and `dictionary`.
//! - `series` is the fast path, which recognizes rows by the text that a site repeats every hour.
//! - `sorted` sorts the rows and converts them to Arrow.
//! - `file_diagnosis` identifies files that contain no valid row.
//!
//! [`csv_export`] writes partitions as CSV files, and [`generate`] creates synthetic datasets.

pub(crate) mod csv;
pub mod csv_export;
pub(crate) mod day_files;
pub(crate) mod dictionary;
pub(crate) mod file_diagnosis;
pub(crate) mod file_window;
pub mod generate;
pub(crate) mod number;
pub(crate) mod records;
pub(crate) mod row;
pub(crate) mod series;
pub(crate) mod sorted;

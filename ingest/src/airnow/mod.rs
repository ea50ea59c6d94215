//! TODO

pub mod air_quality;
pub(crate) mod csv;
pub mod csv_export;
pub(crate) mod day_files;
pub(crate) mod dictionary;
pub(crate) mod file_diagnosis;
pub(crate) mod file_window;
pub mod generate;
pub(crate) mod key_hasher;
pub(crate) mod number;
pub(crate) mod records;
pub(crate) mod row;
pub(crate) mod series;
pub(crate) mod sorted;

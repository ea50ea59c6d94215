//! Exports partitions as hourly CSV files in the input format, for users who need text rather than Parquet.
//!
//! Invariants: ingesting the exported tree yields bit-identical rows, and the `data` directory exists only when it is
//! complete.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use arrow::array::{Array, AsArray, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Float64Type, Int8Type, Int16Type, Int32Type, TimestampSecondType};
use overlay_core::Date;
use overlay_host::files;
use overlay_storage::{Error, PartitionReplica};

use crate::airnow::row::MISSING;

const SECONDS_PER_HOUR: i64 = 3600;
/// The directory that holds the files until the export is complete.
const STAGING_DIR: &str = ".exporting";

/// An export in progress to `DIR/data/YYYYMMDD/YYYYMMDD-HH.csv`.
pub struct CsvExporter {
    dir: PathBuf,
    /// The hidden directory that `commit` renames to `data`.
    pub(super) staging: PathBuf,
    created_dir: bool,
    is_committed: bool,
}

impl CsvExporter {
    /// Starts an export into `dir`, which must be empty or not exist.
    pub fn create(dir: &Path) -> Result<CsvExporter, Error> {
        CsvExporter::staged_in(dir, STAGING_DIR)
    }

    /// Like [`CsvExporter::create`], with the given name for the staging directory.
    pub(super) fn staged_in(dir: &Path, staging_name: &str) -> Result<CsvExporter, Error> {
        let created_dir = check_output_dir(dir)?;
        let staging = dir.join(staging_name);
        fs::create_dir_all(&staging).map_err(Error::io("create the directory", &staging))?;
        Ok(CsvExporter { dir: dir.to_owned(), staging, created_dir, is_committed: false })
    }

    /// Writes one file for each hour of the partition that has rows. Returns the number of bytes written.
    pub fn add(&self, replica: &PartitionReplica) -> Result<u64, Error> {
        let mut bytes = 0;
        for ((date, hour), text) in hourly_files(&replica.rows()?) {
            let day_dir = self.staging.join(date.compact());
            fs::create_dir_all(&day_dir).map_err(Error::io("create the directory", &day_dir))?;
            let path = day_dir.join(format!("{}-{hour:02}.csv", date.compact()));
            // A day may have several partitions.
            let file = fs::File::options().create(true).append(true).open(&path);
            file.and_then(|mut file| file.write_all(&text)).map_err(Error::io("write", &path))?;
            bytes += text.len() as u64;
        }
        Ok(bytes)
    }

    /// Publishes the export by renaming the staging directory to `data`.
    pub fn commit(mut self) -> Result<(), Error> {
        let data_dir = self.dir.join("data");
        files::rename(&self.staging, &data_dir).map_err(Error::io("rename to", &data_dir))?;
        self.is_committed = true;
        Ok(())
    }
}

impl Drop for CsvExporter {
    fn drop(&mut self) {
        if !self.is_committed {
            // Ignore errors: a leftover staging directory is hidden and cannot be mistaken for a dataset.
            let _ = fs::remove_dir_all(&self.staging);
            let _ = if self.created_dir { fs::remove_dir(&self.dir) } else { Ok(()) };
        }
    }
}

/// Checks that `dir` is empty or missing, and returns `true` if it is missing.
fn check_output_dir(dir: &Path) -> Result<bool, Error> {
    match fs::read_dir(dir) {
        Ok(mut entries) => match entries.next() {
            None => Ok(false),
            Some(_) => Err(Error::NotEmpty(dir.to_owned())),
        },
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotADirectory => Err(Error::NotADirectory(dir.to_owned())),
        Err(source) => Err(Error::Io { action: "list", path: dir.to_owned(), source }),
    }
}

/// Returns the contents of the file for each day and hour that has rows. A compacted partition has several days.
fn hourly_files(rows: &RecordBatch) -> BTreeMap<(Date, i64), Vec<u8>> {
    let mut files: BTreeMap<(Date, i64), Vec<u8>> = BTreeMap::new();
    let columns: Vec<Cells> = rows.columns().iter().map(|column| Cells::new(column.as_ref())).collect();
    let times = rows.column(2).as_primitive::<TimestampSecondType>();
    for row in 0..rows.num_rows() {
        // The rows of a partition are always within the range of dates.
        let date = Date::from_unix_seconds(times.value(row)).unwrap_or(Date::NONE);
        let (year, month, day) = date.ymd();
        let second = times.value(row).rem_euclid(24 * SECONDS_PER_HOUR);
        let hour = second / SECONDS_PER_HOUR;
        let minute = second % SECONDS_PER_HOUR / 60;
        let file = files.entry((date, hour)).or_default();
        for (index, cells) in columns.iter().enumerate() {
            file.extend_from_slice(if index == 0 { b"\"" } else { b"\",\"" });
            let result = match cells {
                Cells::Time => write!(file, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}"),
                cells => cells.write(row, file),
            };
            result.expect("writing to a Vec cannot fail");
        }
        file.extend_from_slice(b"\"\n");
    }
    files
}

/// A column prepared for CSV formatting.
enum Cells<'a> {
    Time,
    Text { keys: &'a [i32], strings: &'a StringArray },
    Number(&'a dyn Array),
}

impl Cells<'_> {
    fn new(column: &dyn Array) -> Cells<'_> {
        match column.data_type() {
            DataType::Timestamp(..) => Cells::Time,
            DataType::Dictionary(..) => {
                let coded = column.as_dictionary::<Int32Type>();
                Cells::Text { keys: coded.keys().values(), strings: coded.values().as_string() }
            }
            _ => Cells::Number(column),
        }
    }

    fn write(&self, row: usize, out: &mut Vec<u8>) -> std::io::Result<()> {
        match self {
            Cells::Time => Ok(()),
            Cells::Text { keys, strings } => {
                out.write_all(strings.value(keys[row] as usize).replace('"', "\"\"").as_bytes())
            }
            Cells::Number(column) if column.is_null(row) => write!(out, "{MISSING}"),
            Cells::Number(column) => match column.data_type() {
                DataType::Int8 => write!(out, "{}", column.as_primitive::<Int8Type>().value(row)),
                DataType::Int16 => write!(out, "{}", column.as_primitive::<Int16Type>().value(row)),
                // `Display` writes the shortest digits that parse back to the same value.
                _ => write!(out, "{}", column.as_primitive::<Float64Type>().value(row)),
            },
        }
    }
}

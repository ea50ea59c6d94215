//! Rows as the hourly files that they could have come from, for whoever wants text and has no use for Parquet.
//!
//! Invariants: reading the tree gives the same rows, to the bit; a folder `data` that exists is whole.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use arrow::array::{Array, AsArray, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Float64Type, Int8Type, Int16Type, Int32Type, TimestampSecondType};
use overlay_core::Date;

use crate::airnow::generate::is_new;
use crate::airnow::row::MISSING;
use crate::error::Error;
use crate::replicas::PartitionCopy;

const HOUR_SECONDS: i64 = 3600;
/// Where files are written until all of them are there.
const UNFINISHED: &str = ".exporting";

/// `FOLDER/data/YYYYMMDD/YYYYMMDD-HH.csv`, in the making.
pub struct CsvTree {
    folder: PathBuf,
    is_new: bool,
    is_whole: bool,
}

impl CsvTree {
    /// In a folder that does not exist yet, or is empty.
    pub fn create(folder: &Path) -> Result<CsvTree, Error> {
        let is_new = is_new(folder)?;
        let unfinished = folder.join(UNFINISHED);
        fs::create_dir_all(&unfinished).map_err(Error::io("create the folder", &unfinished))?;
        Ok(CsvTree { folder: folder.to_owned(), is_new, is_whole: false })
    }

    /// Writes the files of a day, one for each hour that has rows; gives their bytes.
    pub fn add(&self, copy: &PartitionCopy) -> Result<u64, Error> {
        let date = copy.id().date;
        let folder = self.folder.join(UNFINISHED).join(date.to_string());
        fs::create_dir_all(&folder).map_err(Error::io("create the folder", &folder))?;
        let mut bytes = 0;
        for (hour, text) in hours(&copy.rows()?, date).into_iter().enumerate().filter(|(_, text)| !text.is_empty()) {
            let path = folder.join(format!("{date}-{hour:02}.csv"));
            fs::write(&path, &text).map_err(Error::io("write", &path))?;
            bytes += text.len() as u64;
        }
        Ok(bytes)
    }

    /// Everything is there.
    pub fn commit(mut self) -> Result<(), Error> {
        let data = self.folder.join("data");
        fs::rename(self.folder.join(UNFINISHED), &data).map_err(Error::io("rename to", &data))?;
        self.is_whole = true;
        Ok(())
    }
}

impl Drop for CsvTree {
    fn drop(&mut self) {
        if !self.is_whole {
            // What cannot be removed is hidden and no data set.
            let _ = fs::remove_dir_all(self.folder.join(UNFINISHED));
            let _ = if self.is_new { fs::remove_dir(&self.folder) } else { Ok(()) };
        }
    }
}

/// The text of each hour's file.
fn hours(rows: &RecordBatch, date: Date) -> Vec<Vec<u8>> {
    let mut files = vec![Vec::new(); 24];
    let columns: Vec<Cells> = rows.columns().iter().map(|column| Cells::of(column.as_ref())).collect();
    let times = rows.column(2).as_primitive::<TimestampSecondType>();
    let (year, month, day) = date.ymd();
    for row in 0..rows.num_rows() {
        let second = times.value(row).rem_euclid(24 * HOUR_SECONDS);
        let (hour, minute) = (second / HOUR_SECONDS, second % HOUR_SECONDS / 60);
        let file = &mut files[hour as usize];
        for (place, cells) in columns.iter().enumerate() {
            file.extend_from_slice(if place == 0 { b"\"" } else { b"\",\"" });
            let written = match cells {
                Cells::Time => write!(file, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}"),
                cells => cells.write(row, file),
            };
            written.expect("a vector takes everything");
        }
        file.extend_from_slice(b"\"\n");
    }
    files
}

/// A column whose values are to be written.
enum Cells<'a> {
    Time,
    Text { keys: &'a [i32], texts: &'a StringArray },
    Number(&'a dyn Array),
}

impl Cells<'_> {
    fn of(column: &dyn Array) -> Cells<'_> {
        match column.data_type() {
            DataType::Timestamp(..) => Cells::Time,
            DataType::Dictionary(..) => {
                let coded = column.as_dictionary::<Int32Type>();
                Cells::Text { keys: coded.keys().values(), texts: coded.values().as_string() }
            }
            _ => Cells::Number(column),
        }
    }

    fn write(&self, row: usize, out: &mut Vec<u8>) -> std::io::Result<()> {
        match self {
            Cells::Time => Ok(()),
            Cells::Text { keys, texts } => {
                out.write_all(texts.value(keys[row] as usize).replace('"', "\"\"").as_bytes())
            }
            Cells::Number(column) if column.is_null(row) => write!(out, "{MISSING}"),
            Cells::Number(column) => match column.data_type() {
                DataType::Int8 => write!(out, "{}", column.as_primitive::<Int8Type>().value(row)),
                DataType::Int16 => write!(out, "{}", column.as_primitive::<Int16Type>().value(row)),
                // The shortest digits that are read as the same number.
                _ => write!(out, "{}", column.as_primitive::<Float64Type>().value(row)),
            },
        }
    }
}

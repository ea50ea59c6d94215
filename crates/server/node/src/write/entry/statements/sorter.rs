//! Turns rows that arrive in any order into partitions, in bounded memory.
//!
//! This is a distribution sort. Whenever the buffer is full, its rows are divided by time range and appended to a
//! temporary file. The pieces of each range are then read back, one partition at a time.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;

use arrow::array::{Array, RecordBatch, UInt64Array, new_null_array};
use arrow::compute::{CastOptions, cast_with_options, take_record_batch};
use arrow::error::ArrowError;
use overlay_columnar::sql_type::sql_type;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::sql_state::SqlState;
use overlay_sql::error::{arrow_state, in_sql_terms};
use overlay_storage::log::{decode_records, encode_record};
use overlay_storage::rows::{concat_rows, sort_rows, time_ranges};
use overlay_storage::{PARTITION_BYTES_MAX, PARTITION_ROWS_MAX, PartitionReplica};

use crate::replicas::uploads::to_failure;

/// The size at which the buffer is written to the file.
const BUFFER_BYTES_MAX: usize = 32 << 20;
/// The number of rows at which the buffer is written to the file. A few such pieces fill a partition.
const BUFFER_ROWS_MAX: usize = PARTITION_ROWS_MAX / 8;
/// The maximum size of the file.
const FILE_BYTES_MAX: u64 = 16 << 30;
/// The maximum number of time ranges. Each needs a partition, and the catalog holds no more.
const RANGES_MAX: usize = 10_000;

/// For each column of a table, its position in the result of a query, or `None` if it is null.
pub type Layout = Vec<Option<usize>>;

/// A sort in progress. All methods block.
pub struct Sorter {
    schema: TableSchema,
    layout: Layout,
    /// Whether the first of the rows with one key is kept, instead of the last.
    keeps_first: bool,
    /// See [`PartitionReplica::from_rows`].
    origin: u128,
    buffer: Vec<RecordBatch>,
    buffer_bytes: usize,
    buffer_rows: usize,
    /// The pieces of each time range in the order of arrival, by its start.
    ranges: BTreeMap<i64, VecDeque<Piece>>,
    dir: PathBuf,
    file: Option<File>,
    file_bytes: u64,
}

struct Piece {
    rows: usize,
    bytes: usize,
    location: Location,
}

enum Location {
    Memory(RecordBatch),
    FileOffset(u64),
}

impl Sorter {
    /// Creates a sorter whose temporary file is in `dir`. `origin` must be random.
    pub fn new(schema: TableSchema, layout: Layout, keeps_first: bool, origin: u128, dir: PathBuf) -> Sorter {
        Sorter {
            schema,
            layout,
            keeps_first,
            origin,
            buffer: Default::default(),
            buffer_bytes: Default::default(),
            buffer_rows: Default::default(),
            ranges: Default::default(),
            dir,
            file: Default::default(),
            file_bytes: Default::default(),
        }
    }

    /// Adds rows of the query's result.
    pub fn push(&mut self, result: &RecordBatch) -> Result<(), Failure> {
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        let mut columns = Vec::new();
        for (column, source) in self.schema.columns.iter().zip(&self.layout) {
            let name = &column.name;
            let values = match source.and_then(|source| result.columns().get(source)) {
                // Arrow's cast would make the string the only element.
                Some(values) if column.data_type.is_nested() && sql_type(values.data_type()) == Some("VARCHAR") => {
                    let message =
                        format!("a string cannot be assigned to the array {name:?}; cast it, as in '{{1,2}}'::int[]");
                    return Err(invalid_rows(message).with_state(SqlState::DatatypeMismatch));
                }
                Some(values) => cast_with_options(values, &column.data_type, &strict).map_err(|error| {
                    let cause = in_sql_terms(&error.to_string(), "");
                    invalid_rows(format!("a value does not fit column {name:?}: {cause}"))
                        .with_state(arrow_state(&error))
                })?,
                None => new_null_array(&column.data_type, result.num_rows()),
            };
            if !column.nullable && values.logical_null_count() > 0 {
                let failure = invalid_rows(format!("column {name:?} cannot be null; give every row a value in it"));
                return Err(failure.with_state(SqlState::NotNullViolation));
            }
            columns.push(values);
        }
        let rows = RecordBatch::try_new(Arc::clone(self.schema.arrow()), columns).map_err(invalid_rows)?;
        self.buffer_bytes += rows.get_array_memory_size();
        self.buffer_rows += rows.num_rows();
        self.buffer.push(rows);
        let is_full = self.buffer_bytes >= BUFFER_BYTES_MAX || self.buffer_rows >= BUFFER_ROWS_MAX;
        if is_full { self.distribute(true) } else { Ok(()) }
    }

    /// Returns the next partition in the order of time, after all rows were added. If a time range has several, they
    /// may have keys in common.
    pub fn next_partition(&mut self) -> Result<Option<PartitionReplica>, Failure> {
        self.distribute(false)?;
        let Some((start, mut pieces)) = self.ranges.pop_first() else { return Ok(None) };
        let mut batches: Vec<RecordBatch> = Vec::new();
        let mut rows = 0;
        let mut bytes = 0;
        while let Some(piece) = pieces.pop_front() {
            rows += piece.rows;
            bytes += piece.bytes;
            if !batches.is_empty() && (rows > PARTITION_ROWS_MAX * 5 / 8 || bytes > PARTITION_BYTES_MAX) {
                pieces.push_front(piece);
                self.ranges.insert(start, pieces);
                break;
            }
            batches.push(self.load(piece).map_err(storage_failure)?);
        }
        if self.keeps_first && self.schema.has_unique_key {
            batches.reverse();
            for batch in &mut batches {
                let backwards = UInt64Array::from_iter_values((0..batch.num_rows() as u64).rev());
                *batch = take_record_batch(batch, &backwards).map_err(invalid_rows)?;
            }
        }
        let sorted = sort_rows(&self.schema, &batches).map_err(invalid_rows)?;
        drop(batches);
        self.origin = self.origin.wrapping_add(1);
        PartitionReplica::from_rows(&self.schema, &sorted, self.origin).map(Some).map_err(to_failure)
    }

    /// Moves the buffer's rows to their time ranges.
    fn distribute(&mut self, spills: bool) -> Result<(), Failure> {
        if self.buffer_rows == 0 {
            return Ok(());
        }
        let rows = concat_rows(&self.schema, &std::mem::take(&mut self.buffer)).map_err(invalid_rows)?;
        self.buffer_bytes = 0;
        self.buffer_rows = 0;
        let ranges = match self.schema.granularity {
            Some(_) => time_ranges(&self.schema, &rows).map_err(|error| match error {
                ArrowError::InvalidArgumentError(message) => {
                    invalid_rows(message).with_state(SqlState::DatetimeFieldOverflow)
                }
                other => invalid_rows(other),
            })?,
            None => BTreeMap::from([(0, rows)]),
        };
        for (start, batch) in ranges {
            let rows = batch.num_rows();
            let piece = match spills {
                true => self.spill(&batch).map_err(storage_failure)?,
                false => Piece { rows, bytes: batch.get_array_memory_size(), location: Location::Memory(batch) },
            };
            self.ranges.entry(start).or_default().push_back(piece);
            if self.ranges.len() > RANGES_MAX || self.file_bytes > FILE_BYTES_MAX {
                let limits = format!("{RANGES_MAX} time ranges or {} GiB", FILE_BYTES_MAX >> 30);
                let message = format!("nothing was changed: the rows exceed {limits}; divide the statement by time");
                return Err(Failure::new(Reason::CatalogLimit, message));
            }
        }
        Ok(())
    }

    fn spill(&mut self, rows: &RecordBatch) -> io::Result<Piece> {
        let record = encode_record(rows).map_err(io::Error::other)?;
        let file = match &mut self.file {
            Some(file) => file,
            absent => absent.insert(fs::create_dir_all(&self.dir).and_then(|()| tempfile::tempfile_in(&self.dir))?),
        };
        file.write_all(&record)?;
        let location = Location::FileOffset(self.file_bytes);
        self.file_bytes += record.len() as u64;
        Ok(Piece { rows: rows.num_rows(), bytes: record.len(), location })
    }

    fn load(&mut self, piece: Piece) -> io::Result<RecordBatch> {
        let offset = match piece.location {
            Location::Memory(rows) => return Ok(rows),
            Location::FileOffset(offset) => offset,
        };
        let file = self.file.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let mut record = vec![0; piece.bytes];
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut record)?;
        Ok(decode_records(&record).batches.pop().ok_or(io::ErrorKind::InvalidData)?)
    }
}

pub fn invalid_rows(reason: impl std::fmt::Display) -> Failure {
    Failure::new(Reason::InvalidRows, format!("nothing was changed: {reason}"))
}

fn storage_failure(error: io::Error) -> Failure {
    let message = format!("nothing was changed: cannot sort the rows in a temporary file: {error}; free disk space");
    Failure::new(Reason::Storage, message)
}

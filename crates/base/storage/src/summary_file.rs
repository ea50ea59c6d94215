//! Stores named columns that are derived from a partition; see `docs/reference/disk_formats.md#summary`.
//!
//! A column is read by itself. It consists of one or two compressed *parts*, which are usually [`RowBlock`]s.
//!
//! Invariant: no byte is decoded before its checksum has been verified.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, Float64Array, Int64Array, RecordBatch, UInt32Array, make_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{TakeOptions, cast, max, min, take};
use arrow::datatypes::{DataType, Field, Float64Type, Int64Type, Schema, SchemaRef, UInt32Type};
use arrow::error::ArrowError;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::float_order::{float_from_key, order_key};
use overlay_core::PartitionId;
use overlay_core::lengths::to_u32;
use parking_lot::Mutex;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};
use zstd::bulk::Decompressor;

use crate::error::Error;

/// The most bytes of a file, and of a column before compression. A typical file has a quarter of a megabyte.
pub const BYTES_MAX: usize = 64 << 20;

/// The start of a file. Its last byte is the version, which must change with the encoding or the meaning of any column.
const MAGIC: [u8; 4] = *b"ovs\x01";

/// The bytes of the magic number, the number of columns and the checksum of the index.
const HEADER_BYTES: usize = 16;

/// The bytes of a column in the index: its key, length and checksum.
const ENTRY_BYTES: usize = 24;

const ZSTD_LEVEL: i32 = 1;

/// Builds the bytes of a file.
pub struct SummaryWriter {
    seed: u64,
    index: Vec<u8>,
    columns: Vec<u8>,
}

impl SummaryWriter {
    /// Starts a file that is valid only for this partition, and under the name `stem`.
    pub fn new(partition: &PartitionId, stem: &str) -> SummaryWriter {
        SummaryWriter { seed: index_seed(partition, stem), index: Vec::new(), columns: Vec::new() }
    }

    /// Adds a column, unless that would exceed [`BYTES_MAX`].
    ///
    /// # Errors
    /// Fails in the same cases as [`RowBlock::from_batch`].
    pub fn add(&mut self, name: &str, values: &dyn Array) -> Result<(), Error> {
        let (encoding, parts) = encode(values)?;
        if parts.iter().map(Vec::len).sum::<usize>() > BYTES_MAX {
            return Ok(());
        }
        let mut column = vec![encoding as u8];
        for part in parts {
            column.extend(zstd::bulk::compress(&part, ZSTD_LEVEL).map_err(ArrowError::from)?);
        }
        if HEADER_BYTES + self.index.len() + ENTRY_BYTES + self.columns.len() + column.len() > BYTES_MAX {
            return Ok(());
        }
        for number in [column_key(name, values.data_type()), column.len() as u64, xxh3_64(&column)] {
            self.index.extend(number.to_le_bytes());
        }
        self.columns.extend(column);
        Ok(())
    }

    /// Returns the content of the file.
    pub fn finish(self) -> Vec<u8> {
        let mut file = MAGIC.to_vec();
        file.extend(to_u32(self.index.len() / ENTRY_BYTES).to_le_bytes());
        file.extend(xxh3_64_with_seed(&self.index, self.seed).to_le_bytes());
        file.extend(self.index);
        file.extend(self.columns);
        file
    }
}

/// An open file whose index is intact. Replacing or deleting the file does not affect it.
pub struct SummaryFile {
    path: PathBuf,
    entries: Vec<Entry>,
    file: Mutex<File>,
    decompressor: Mutex<Decompressor<'static>>,
}

/// The place of a column in a file.
struct Entry {
    key: u64,
    offset: u64,
    length: u64,
    checksum: u64,
}

impl SummaryFile {
    pub(crate) fn open(path: PathBuf, partition: &PartitionId, stem: &str) -> Result<SummaryFile, Error> {
        let mut file = File::open(&path).map_err(Error::io("open", &path))?;
        let entries = read_index(&mut file, index_seed(partition, stem)).map_err(Error::io("read", &path))?;
        let Some(entries) = entries else { return Err(Error::InvalidSummary(path)) };
        let decompressor = Decompressor::new().map_err(Error::io("decompress", &path))?;
        Ok(SummaryFile { path, entries, file: Mutex::new(file), decompressor: Mutex::new(decompressor) })
    }

    /// Reads the column with this name and type, if the file has one.
    ///
    /// # Errors
    /// Fails if the column is damaged or cannot be read.
    pub fn column(&self, name: &str, data_type: &DataType) -> Result<Option<ArrayRef>, Error> {
        let key = column_key(name, data_type);
        let Some(entry) = self.entries.iter().find(|entry| entry.key == key) else { return Ok(None) };
        match self.decode(&self.read(entry)?, data_type) {
            Some(values) => Ok(Some(values)),
            None => Err(Error::InvalidSummary(self.path.clone())),
        }
    }

    /// Returns whether all columns match their checksums.
    pub(crate) fn is_intact(&self) -> bool {
        self.entries.iter().all(|entry| self.read(entry).is_ok())
    }

    fn read(&self, entry: &Entry) -> Result<Vec<u8>, Error> {
        let mut column = vec![0; entry.length as usize];
        let mut file = self.file.lock();
        file.seek(SeekFrom::Start(entry.offset)).map_err(Error::io("read", &self.path))?;
        file.read_exact(&mut column).map_err(Error::io("read", &self.path))?;
        if xxh3_64(&column) != entry.checksum {
            return Err(Error::InvalidSummary(self.path.clone()));
        }
        Ok(column)
    }

    /// Reverses [`encode`]. Returns `None` if the column is malformed.
    fn decode(&self, column: &[u8], data_type: &DataType) -> Option<ArrayRef> {
        let (encoding, mut rest) = column.split_first()?;
        let first = self.take_part(&mut rest)?;
        let values: ArrayRef = match Encoding::from_byte(*encoding)? {
            Encoding::Plain => return unpack(first, data_type),
            Encoding::FloatKeys => {
                let floats = unpack(first, &DataType::Float64)?;
                Arc::new(floats.as_primitive::<Float64Type>().unary::<_, Int64Type>(order_key))
            }
            Encoding::Deltas => {
                let mut values = unpack(first, &DataType::Int64)?.as_primitive::<Int64Type>().values().to_vec();
                let mut sum = 0_i64;
                for value in &mut values {
                    sum = sum.wrapping_add(*value);
                    *value = sum;
                }
                Arc::new(Int64Array::from(values))
            }
            Encoding::Dictionary => {
                let distinct = unpack(first, &DataType::Int64)?;
                let codes = unpack(self.take_part(&mut rest)?, &DataType::UInt32)?;
                take(&distinct, &codes, Some(TakeOptions { check_bounds: true })).ok()?
            }
            Encoding::Binary => {
                let lengths = unpack(first, &DataType::UInt32)?;
                Arc::new(split_bytes(self.take_part(&mut rest)?, lengths.as_primitive::<UInt32Type>())?)
            }
        };
        cast(&values, data_type).ok()
    }

    /// Removes the first part from `parts`, and decompresses it.
    fn take_part(&self, parts: &mut &[u8]) -> Option<Vec<u8>> {
        let (frame, rest) = parts.split_at_checked(zstd::zstd_safe::find_frame_compressed_size(parts).ok()?)?;
        *parts = rest;
        let length = zstd::zstd_safe::get_frame_content_size(frame).ok()??;
        if length > BYTES_MAX as u64 {
            return None;
        }
        self.decompressor.lock().decompress(frame, length as usize).ok()
    }
}

/// Returns `None` unless the header and the index are valid, and account for the length of the file.
fn read_index(file: &mut File, seed: u64) -> io::Result<Option<Vec<Entry>>> {
    let file_bytes = file.metadata()?.len();
    let mut header = [0; HEADER_BYTES];
    file.read_exact(&mut header)?;
    let count = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
    let mut offset = HEADER_BYTES as u64 + u64::from(count) * ENTRY_BYTES as u64;
    if !header.starts_with(&MAGIC) || !(offset..=BYTES_MAX as u64).contains(&file_bytes) {
        return Ok(None);
    }
    let mut index = vec![0; count as usize * ENTRY_BYTES];
    file.read_exact(&mut index)?;
    if !header.ends_with(&xxh3_64_with_seed(&index, seed).to_le_bytes()) {
        return Ok(None);
    }
    let (numbers, _) = index.as_chunks::<8>();
    let mut entries = Vec::with_capacity(count as usize);
    for entry in numbers.as_chunks::<3>().0 {
        let [key, length, checksum] = entry.map(u64::from_le_bytes);
        entries.push(Entry { key, offset, length, checksum });
        offset = offset.saturating_add(length);
    }
    Ok((offset == file_bytes).then_some(entries))
}

fn index_seed(partition: &PartitionId, stem: &str) -> u64 {
    xxh3_64(format!("{partition}/{stem}").as_bytes())
}

fn column_key(name: &str, data_type: &DataType) -> u64 {
    xxh3_64(format!("{name}/{data_type}").as_bytes())
}

/// The meaning of a column's parts, which is stored in its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    /// The values.
    Plain = 0,
    /// The floats whose [`order_key`]s are the values. It suits the extremes of decimal readings.
    FloatKeys = 1,
    /// The difference of each value from the previous one. It suits times.
    Deltas = 2,
    /// The distinct values, and the position of each value among them. It suits the fractions of exact sums.
    Dictionary = 3,
    /// The lengths of binary values, and their bytes.
    Binary = 4,
}

impl Encoding {
    fn from_byte(byte: u8) -> Option<Encoding> {
        use Encoding::{Binary, Deltas, Dictionary, FloatKeys, Plain};
        [Plain, FloatKeys, Deltas, Dictionary, Binary].into_iter().find(|encoding| *encoding as u8 == byte)
    }
}

/// An encoding and its parts before compression.
type Encoded = (Encoding, Vec<Vec<u8>>);

fn encode(values: &dyn Array) -> Result<Encoded, ArrowError> {
    if let Some(binary) = values.as_binary_opt::<i32>() {
        let lengths = UInt32Array::from_iter(binary.iter().map(|value| value.map(|bytes| to_u32(bytes.len()))));
        let bytes = Vec::from_iter(binary.iter().flatten()).concat();
        return Ok((Encoding::Binary, vec![pack(&lengths)?, bytes]));
    }
    if matches!(values.data_type(), DataType::Int64 | DataType::Timestamp(..))
        && let Some(encoded) = encode_integers(cast(values, &DataType::Int64)?.as_primitive())?
    {
        return Ok(encoded);
    }
    Ok((Encoding::Plain, vec![pack(values)?]))
}

/// Returns `None` if [`Encoding::Plain`] suits the integers.
fn encode_integers(integers: &Int64Array) -> Result<Option<Encoded>, ArrowError> {
    let values: &[i64] = integers.values();
    let is_wide = min(integers).zip(max(integers)).is_some_and(|(low, high)| high.abs_diff(low) > u64::from(u32::MAX));
    // Not every integer is the key of a float.
    if is_wide && values.iter().all(|key| !float_from_key(*key).is_nan() && order_key(float_from_key(*key)) == *key) {
        let floats: Float64Array = integers.unary(float_from_key);
        let packed = pack(&floats)?;
        if packed.len() < size_of_val(values) {
            return Ok(Some((Encoding::FloatKeys, vec![packed])));
        }
    }
    let increases = values.windows(2).filter(|pair| pair[0] < pair[1]).count();
    if integers.null_count() == 0 && increases > values.len() * 3 / 4 {
        let mut deltas = vec![values[0]];
        deltas.extend(values.windows(2).map(|pair| pair[1].wrapping_sub(pair[0])));
        return Ok(Some((Encoding::Deltas, vec![pack(&Int64Array::from(deltas))?])));
    }
    if !is_wide {
        return Ok(None);
    }
    let mut distinct = values.to_vec();
    distinct.sort_unstable();
    distinct.dedup();
    if distinct.len() > values.len() / 2 {
        return Ok(None);
    }
    let codes: UInt32Array = integers.unary(|value| to_u32(distinct.partition_point(|other| *other < value)));
    Ok(Some((Encoding::Dictionary, vec![pack(&Int64Array::from(distinct))?, pack(&codes)?])))
}

/// Divides `bytes` into values. Returns `None` unless `lengths` add up to their number.
fn split_bytes(bytes: Vec<u8>, lengths: &UInt32Array) -> Option<BinaryArray> {
    if lengths.null_count() == lengths.len() && bytes.is_empty() {
        return Some(BinaryArray::new_null(lengths.len()));
    }
    if lengths.iter().flatten().map(u64::from).sum::<u64>() != bytes.len() as u64 {
        return None;
    }
    let offsets = OffsetBuffer::from_lengths(lengths.iter().map(|length| length.unwrap_or(0) as usize));
    BinaryArray::try_new(offsets, bytes.into(), lengths.nulls().cloned()).ok()
}

fn pack(values: &dyn Array) -> Result<Vec<u8>, ArrowError> {
    let batch = RecordBatch::try_new(part_schema(values.data_type()), vec![make_array(values.to_data())])?;
    let block = RowBlock::from_batch(&batch).map_err(|error| ArrowError::ExternalError(Box::new(error)))?;
    Ok(block.bytes().to_vec())
}

fn unpack(part: Vec<u8>, data_type: &DataType) -> Option<ArrayRef> {
    let batch = RowBlock::open(part.into(), &part_schema(data_type)).ok()?.to_batch().ok()?;
    batch.columns().first().cloned()
}

fn part_schema(data_type: &DataType) -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("values", data_type.clone(), true)]))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use arrow::array::{BooleanArray, StringArray, TimestampMicrosecondArray, new_null_array};
    use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition, dictionary_type};
    use overlay_core::{Date, TableSchema};

    use super::*;
    use crate::disk::FileChange;
    use crate::{Disk, PartitionReplica, ReplicaStore};

    const ID: PartitionId = PartitionId { date: Date::NONE, digest: 7 };

    fn file_with(id: &PartitionId, stem: &str, values: &dyn Array) -> Vec<u8> {
        let mut writer = SummaryWriter::new(id, stem);
        writer.add("a", values).unwrap();
        writer.finish()
    }

    fn read_column(content: &[u8], data_type: &DataType) -> Result<Option<ArrayRef>, Error> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), content).unwrap();
        SummaryFile::open(file.path().to_owned(), &ID, "stem")?.column("a", data_type)
    }

    #[test]
    fn restores_columns_from_few_bytes() {
        const LENGTH: usize = 4000;
        let seed = fastrand::u64(..);
        let mut random = fastrand::Rng::with_seed(seed);
        let numbers = Int64Array::from_iter((0..LENGTH).map(|_| (random.u8(..9) > 0).then(|| random.i64(-99..99))));
        let keys: Int64Array = numbers.unary(|number| order_key(number as f64 / 100.0));
        // The key -1 would be that of -0.0.
        let almost_keys: Int64Array = numbers.unary(|number| if number < 0 { -1 } else { order_key(number as f64) });
        let hours = (0..LENGTH as i64).map(|index| (490_000 + index % 720) * 3_600_000_000);
        let times = TimestampMicrosecondArray::from_iter_values(hours).with_timezone("+05:30");
        let wrapping = Int64Array::from_iter_values((0..LENGTH as i64).map(|index| i64::MAX.wrapping_add(index)));
        let sets = BinaryArray::from_iter(numbers.iter().map(|it| it.map(|number| vec![120_u8; number as usize % 4])));
        let tags = StringArray::from_iter_values((0..LENGTH).map(|index| format!("s{}", index / 720)));
        let cases: [(ArrayRef, Encoding, usize); 10] = [
            (Arc::new(keys), Encoding::FloatKeys, 12),
            (Arc::new(almost_keys), Encoding::Dictionary, 12),
            (Arc::new(times), Encoding::Deltas, 1),
            (Arc::new(wrapping), Encoding::Deltas, 1),
            (Arc::new(sets), Encoding::Binary, 6),
            (Arc::new(numbers), Encoding::Plain, 12),
            (Arc::new(BooleanArray::from(vec![true; LENGTH])), Encoding::Plain, 1),
            (cast(&tags, &dictionary_type()).unwrap(), Encoding::Plain, 1),
            (new_null_array(&DataType::Int64, LENGTH), Encoding::Plain, 1),
            (new_null_array(&DataType::Binary, LENGTH), Encoding::Binary, 1),
        ];
        for (case, (values, encoding, bits_max)) in cases.into_iter().enumerate() {
            assert_eq!(encode(&values).unwrap().0, encoding, "case {case}, seed {seed}");
            assert!(file_with(&ID, "stem", &values).len() * 8 <= bits_max * LENGTH, "case {case}, seed {seed}");
            for values in [values.slice(3, 1), values.slice(5, 900), values] {
                let read = read_column(&file_with(&ID, "stem", &values), values.data_type()).unwrap();
                assert_eq!(read, Some(values), "case {case}, seed {seed}");
            }
        }
    }

    #[test]
    fn rejects_damaged_and_misplaced_files() {
        let values = Int64Array::from(vec![3, 1, 2]);
        let intact = file_with(&ID, "stem", &values);
        let mut invalid = vec![file_with(&ID, "other", &values)];
        invalid.push(file_with(&PartitionId { digest: 8, ..ID }, "stem", &values));
        for (position, byte) in intact.iter().enumerate() {
            let mut flipped = intact.clone();
            flipped[position] = byte ^ (1 << (position % 8));
            invalid.extend([flipped, intact[..position].to_vec()]);
        }
        for content in invalid {
            assert!(read_column(&content, &DataType::Int64).is_err(), "{content:?}");
        }
    }

    #[test]
    fn omits_column_beyond_size_limit() {
        let overhead = pack(&UInt32Array::from(vec![0])).unwrap().len();
        for excess in [0, 1] {
            let values = BinaryArray::from_iter_values([vec![0_u8; BYTES_MAX - overhead + excess]]);
            let read = read_column(&file_with(&ID, "stem", &values), &DataType::Binary).unwrap();
            assert_eq!(read.is_some(), excess == 0);
        }
    }

    #[test]
    fn stores_summaries_only_with_their_replica() {
        let columns = vec![ColumnDef::new("n", DataType::Int64, ColumnRole::Field)];
        let schema = TableSchema::new(TableDefinition { columns, ..Default::default() }).unwrap();
        let rows = RecordBatch::try_new(Arc::clone(schema.arrow()), vec![Arc::new(Int64Array::from(vec![1]))]).unwrap();
        let replica = PartitionReplica::from_rows(&schema, &rows, 0).unwrap();
        let id = replica.id();
        let content = file_with(&id, "stem", rows.column(0));
        let disk = Disk::gated(|change, path| {
            let fails = change == FileChange::Rename && path.ends_with("full.summary");
            if fails { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        });
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = ReplicaStore::open(dir.path(), &disk, |_, _| {}).unwrap();

        store.store(&replica).unwrap();
        store.write_summary(&id, "stem", &content).unwrap();
        store.store(&replica).unwrap();
        assert!(store.has_summary(&id, "stem"));

        let files = fs::read_dir(store.replica_dir(&id)).unwrap().count();
        assert!(store.write_summary(&id, "full", &content).is_err());
        assert_eq!(fs::read_dir(store.replica_dir(&id)).unwrap().count(), files);

        let mut damaged = content.clone();
        *damaged.last_mut().unwrap() ^= 1;
        store.write_summary(&id, "stem", &damaged).unwrap();
        assert!(!store.has_summary(&id, "stem"));

        store.remove(&id, "the test removes it").unwrap();
        store.write_summary(&id, "stem", &content).unwrap();
        assert!(!store.replica_dir(&id).exists());
    }
}

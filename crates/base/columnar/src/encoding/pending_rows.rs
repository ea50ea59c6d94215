//! Converts the rows of a result a few thousand at a time, ignoring chunk boundaries.
//!
//! Converting a whole message would take ten times its size, and the rows would leave the CPU cache before they are sent.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::flat_ipc::IpcBatch;
use super::flat_ipc::column::FlatColumn;
use super::{compact, row_block};
use crate::RowSlice;
use crate::ordered::{self, with_number_type};
use crate::plain_strings::row_bytes_max;
use crate::row_slice::new_batch;

/// The number of rows from which no further slice is added to a batch. This many take about 600 kB, so they stay in the
/// CPU cache until sent. Fewer would mean more time slices, and more batches for the client.
const BATCH_ROWS_MIN: usize = 4096;

/// The most bytes of an IPC message with more than one row. Some Flight clients accept at most 4 MiB; smaller messages
/// need more time slices.
pub const IPC_BYTES_MAX: usize = 2 << 20;

/// The most rows of an IPC message. It bounds the work that is wasted on one that turns out too large.
const IPC_ROWS_MAX: usize = 65_536;

/// The rows of a result that await conversion. A clone shares their values.
#[derive(Debug, Clone)]
pub struct PendingRows {
    schema: SchemaRef,
    /// None of them is empty.
    slices: VecDeque<RowSlice>,
}

impl PendingRows {
    /// Creates an empty queue for rows of `schema`.
    pub fn new(schema: SchemaRef) -> PendingRows {
        PendingRows { schema, slices: VecDeque::new() }
    }

    /// Appends rows. The parts of a block that chunks have divided become one again.
    pub fn append(&mut self, slices: Vec<RowSlice>) {
        for slice in slices {
            if let Some(last) = self.slices.back_mut()
                && let Some(merged) = last.try_merge(&slice)
            {
                *last = merged;
            } else if slice.rows() > 0 {
                self.slices.push_back(slice);
            }
        }
    }

    /// Returns the schema of the rows.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Returns whether all rows have been taken.
    pub fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }

    /// Estimates the most bytes that converting one row reads: all blocks, or the widest row of a batch.
    pub fn source_bytes(&self) -> usize {
        let mut block_bytes = 0;
        let mut row_bytes = 0;
        for slice in &self.slices {
            match slice {
                RowSlice::Packed { block, .. } => block_bytes += block.bytes().len(),
                RowSlice::Batch(batch) => {
                    let columns = batch.columns().iter().filter(|column| !column.data_type().is_primitive());
                    let bytes: usize = columns.map(|column| row_bytes_max(column, 0..column.len())).sum();
                    row_bytes = bytes.max(row_bytes);
                }
            }
        }
        block_bytes + row_bytes
    }

    /// Takes the next rows as a batch, which is empty if there are none.
    ///
    /// # Errors
    /// Fails if the rows do not match the schema, or if a dictionary overflows its key type.
    pub fn next_batch(&mut self) -> Result<RecordBatch, ArrowError> {
        let mut blocks = Vec::new();
        let mut batches = Vec::new();
        let mut taken = 0;
        for slice in self.front(self.batch_rows()) {
            let rows = slice.rows();
            match slice {
                RowSlice::Packed { block, from, .. } if batches.is_empty() => blocks.push((block, from..from + rows)),
                RowSlice::Batch(batch) if blocks.is_empty() => batches.push(batch),
                _ => break,
            }
            taken += rows;
        }
        self.skip(taken);
        if batches.is_empty() {
            return row_block::decode_ranges(&blocks, &self.schema).map_err(ArrowError::IpcError);
        }
        let joined = compact::trim(&compact::join(&batches, &self.schema)?)?;
        new_batch(&self.schema, joined.columns().iter().map(with_cleared_nulls).collect(), taken)
    }

    /// Takes the next rows, possibly none, as an IPC message. They must be [flat](super::flat_ipc::is_flat).
    ///
    /// # Errors
    /// Fails if the rows do not match the schema.
    pub fn next_ipc(&mut self) -> Result<IpcBatch, ArrowError> {
        self.take_ipc(true)
    }

    /// Returns the total size of the messages that [`PendingRows::next_ipc`] returns for all rows, or `None` if it
    /// exceeds `bytes_max`. Fails in the same cases.
    pub fn ipc_bytes(&self, bytes_max: usize) -> Result<Option<usize>, ArrowError> {
        let mut rest = self.clone();
        let mut bytes = 0;
        while !rest.is_empty() && bytes <= bytes_max {
            bytes += rest.take_ipc(false)?.bytes();
        }
        Ok((bytes <= bytes_max).then_some(bytes))
    }

    /// Takes the rows of one message. Unless `is_written`, it can only be measured.
    fn take_ipc(&mut self, is_written: bool) -> Result<IpcBatch, ArrowError> {
        let mut rows = self.batch_rows().min(IPC_ROWS_MAX);
        loop {
            let mut parts: Vec<Vec<FlatColumn>> = self.schema.fields().iter().map(|_| Vec::new()).collect();
            for slice in self.front(rows) {
                for (parts, column) in parts.iter_mut().zip(self.flat_columns(&slice, is_written)?) {
                    parts.push(column);
                }
            }
            let message = IpcBatch::new(&self.schema, parts, rows);
            if rows <= 1 || message.bytes() <= IPC_BYTES_MAX {
                self.skip(rows);
                return Ok(message);
            }
            rows = rows.div_ceil(message.bytes().div_ceil(IPC_BYTES_MAX));
        }
    }

    fn flat_columns(&self, slice: &RowSlice, is_written: bool) -> Result<Vec<FlatColumn>, ArrowError> {
        match slice {
            RowSlice::Packed { block, from, rows } => {
                row_block::flat_columns(block, *from..from + rows, &self.schema, is_written)
                    .map_err(ArrowError::IpcError)
            }
            RowSlice::Batch(batch) => {
                let columns = batch.columns().iter();
                let columns =
                    if is_written { columns.map(with_cleared_nulls).collect() } else { columns.cloned().collect() };
                new_batch(&self.schema, columns, batch.num_rows())?
                    .columns()
                    .iter()
                    .map(FlatColumn::from_array)
                    .collect()
            }
        }
    }

    /// Returns the number of rows in the slices that make up the next batch.
    fn batch_rows(&self) -> usize {
        let mut rows = 0;
        for slice in &self.slices {
            rows += slice.rows();
            if rows >= BATCH_ROWS_MIN {
                break;
            }
        }
        rows
    }

    /// Returns the first `rows` rows.
    fn front(&self, mut rows: usize) -> impl Iterator<Item = RowSlice> {
        self.slices.iter().map_while(move |slice| {
            let taken = rows.min(slice.rows());
            rows -= taken;
            match taken {
                0 => None,
                _ if taken == slice.rows() => Some(slice.clone()),
                _ => Some(slice.slice(0, taken)),
            }
        })
    }

    /// Removes the first `rows` rows.
    fn skip(&mut self, mut rows: usize) {
        while rows > 0
            && let Some(slice) = self.slices.pop_front()
        {
            if slice.rows() > rows {
                self.slices.push_front(slice.slice(rows, slice.rows() - rows));
            }
            rows = rows.saturating_sub(slice.rows());
        }
    }
}

/// Sets the numbers behind nulls to zero. They may be values that a `CASE` has hidden, and may differ between runs.
fn with_cleared_nulls(column: &ArrayRef) -> ArrayRef {
    let Some(nulls) = column.nulls().filter(|nulls| nulls.null_count() > 0) else { return Arc::clone(column) };
    with_number_type!(column.data_type(), N => {
        let Some(numbers) = ordered::numbers::<N>(column) else { return Arc::clone(column) };
        let mut numbers = numbers.to_vec();
        for row in (!nulls.inner()).set_indices() {
            numbers[row] = N::default();
        }
        ordered::from_numbers(numbers, Some(nulls.clone()), column.data_type())
    }, _ => Arc::clone(column))
}

#[cfg(test)]
mod tests {
    use arrow::array::{AsArray, DictionaryArray, Int32Array, StringArray};
    use arrow::compute::{cast, concat_batches};
    use arrow::datatypes::{DataType, Int32Type};
    use arrow::ipc::reader::StreamReader;
    use arrow::ipc::writer::StreamWriter;
    use fastrand::Rng;

    use super::*;
    use crate::encoding::flat_ipc::is_flat;
    use crate::encoding::row_block::{BlockColumn, RowBlock, RowsByRun};
    use crate::plain_strings::{cast_to_schema, with_plain_strings};

    /// Compares both conversions with the rows of `slices`, and returns what Arrow's reader finds in the IPC messages.
    fn check(slices: Vec<RowSlice>) -> Vec<RecordBatch> {
        let schema = slices[0].schema();
        assert!(is_flat(&schema));
        let plain = Arc::new(with_plain_strings(&schema));
        let joined = |batches: Vec<RecordBatch>| {
            let batches = Vec::from_iter(batches.iter().map(|batch| cast_to_schema(batch, &plain).unwrap()));
            concat_batches(&plain, &batches).unwrap()
        };
        let expected = joined(slices.iter().map(|slice| slice.to_batch().unwrap()).collect());
        let mut pending = PendingRows::new(schema);
        pending.append(slices);
        let mut copy = pending.clone();
        let decoded = std::iter::from_fn(|| (!copy.is_empty()).then(|| copy.next_batch().unwrap()));
        assert_eq!(joined(decoded.collect()), expected);

        let bytes = pending.ipc_bytes(usize::MAX).unwrap().unwrap();
        assert_eq!(pending.ipc_bytes(bytes).unwrap(), Some(bytes));
        assert!(bytes == 0 || pending.ipc_bytes(bytes - 1).unwrap().is_none());
        let mut stream = StreamWriter::try_new(Vec::<u8>::new(), &plain).unwrap();
        let start = stream.get_ref().len();
        while !pending.is_empty() {
            pending.next_ipc().unwrap().write(stream.get_mut());
        }
        assert_eq!(stream.get_ref().len() - start, bytes);
        pending.next_ipc().unwrap().write(stream.get_mut());
        let stream = stream.into_inner().unwrap();
        let read = Vec::from_iter(StreamReader::try_new(stream.as_slice(), None).unwrap().map(Result::unwrap));
        assert_eq!(joined(read.clone()), expected);
        read
    }

    fn random_slice(random: &mut Rng) -> RowSlice {
        let rows = random.usize(1..40);
        let null_share = [0.0, 0.0, 0.3, 1.0][random.usize(..4)];
        let numbers: Int32Array = (0..rows).map(|_| (random.f64() >= null_share).then(|| random.i32(0..4))).collect();
        let longest = [0, 6, 8, 16, 32, 40][random.usize(..6)];
        let words = Vec::from_iter(["é", "ab", "c", "de"].map(|word| word.repeat(random.usize(..=longest))));
        let strings: StringArray = numbers.iter().map(|number| Some(words[number? as usize].as_str())).collect();
        let mut columns: Vec<ArrayRef> = vec![Arc::new(strings.iter().collect::<DictionaryArray<Int32Type>>())];
        for data_type in [DataType::Int8, DataType::Float64, DataType::Boolean, DataType::Decimal128(30, 2)] {
            columns.push(cast(&numbers, &data_type).unwrap());
        }
        columns.extend([DataType::Utf8, DataType::Utf8View].map(|data_type| cast(&strings, &data_type).unwrap()));
        let named = columns.iter().enumerate().map(|(index, column)| (index.to_string(), Arc::clone(column), true));
        let batch = RecordBatch::try_from_iter_with_nullable(named).unwrap();
        let whole: RowSlice = match random.u8(..3) {
            0 => batch.into(),
            1 => RowBlock::from_batch(&batch).unwrap().into(),
            _ => {
                let runs: Vec<u32> = (0..rows).map(|_| random.u32(1..9)).collect();
                let rows = runs.iter().sum::<u32>() as usize;
                let columns = columns.into_iter().map(BlockColumn::Runs).collect();
                RowsByRun { schema: batch.schema(), rows, runs, columns }.pack().unwrap().into()
            }
        };
        let from = random.usize(..=whole.rows() / 2);
        whole.slice(from, random.usize(..=whole.rows() - from))
    }

    #[test]
    fn arrow_reads_the_rows_of_blocks_and_batches() {
        for seed in 0..100 {
            println!("seed {seed}");
            let mut random = Rng::with_seed(seed);
            check((0..=seed % 4).map(|_| random_slice(&mut random)).collect());
        }
    }

    #[test]
    fn messages_are_bounded_unless_they_have_one_row() {
        for (bytes, rows, expected) in [
            (IPC_BYTES_MAX / 4, 3, vec![3, 0]),
            (IPC_BYTES_MAX / 4, 4, vec![2, 2, 0]),
            (IPC_BYTES_MAX, 2, vec![1, 1, 0]),
            (1, IPC_ROWS_MAX + 1, vec![IPC_ROWS_MAX, 1, 0]),
        ] {
            let strings = Arc::new(StringArray::from(vec!["x".repeat(bytes)]));
            let column: ArrayRef = Arc::new(DictionaryArray::new(Int32Array::from(vec![0; rows]), strings));
            let block = RowBlock::from_batch(&RecordBatch::try_from_iter([("t", column)]).unwrap()).unwrap();
            assert_eq!(Vec::from_iter(check(vec![block.into()]).iter().map(RecordBatch::num_rows)), expected);
        }
    }

    #[test]
    fn values_behind_nulls_are_not_sent() {
        let column: ArrayRef = Arc::new(Int32Array::new(vec![1, 2].into(), Some(vec![true, false].into())));
        let read = check(vec![RecordBatch::try_from_iter([("n", column)]).unwrap().into()]);
        assert_eq!(read[0].column(0).as_primitive::<Int32Type>().values().to_vec(), [1, 0]);
    }
}

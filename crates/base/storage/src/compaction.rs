//! Rewrites partitions that have no key in common as partitions of equal size, each with a range of the series.
//!
//! The cuts are quantiles of a sample of the keys, as in a sample sort (Frazer and McKellar, 1970). Each output is then
//! collected in its own pass over the inputs, so memory holds one input and one output.
//!
//! Invariant: the passes take consecutive rows of each input, so every row is in exactly one output.

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{SortOptions, take_record_batch};
use arrow::error::ArrowError;
use arrow::row::{OwnedRow, RowConverter, SortField};
use overlay_core::lengths::to_u32;
use overlay_core::{Date, TableSchema};

use crate::rows::{concat_rows, sort_rows};
use crate::{Error, PartitionReplica};

/// The distance between sampled rows. An output deviates from the intended size by at most this many rows per input.
const SAMPLE_STEP: usize = 128;

/// The place of a row in the order of all rows: its key, and its input and row number, which order equal keys.
type Position = (OwnedRow, usize, usize);

/// A compaction in progress.
///
/// If there is more than one output, first pass every input to [`Compaction::sample`]. Then, for each output, pass
/// every input to [`Compaction::collect`] and call [`Compaction::finish_output`]. All methods fail if a file cannot be
/// decoded.
pub struct Compaction {
    schema: TableSchema,
    converter: RowConverter,
    /// Sorted once the first output is being collected.
    samples: Vec<Position>,
    outputs: usize,
    finished_outputs: usize,
    /// The number of rows that have been collected from each input.
    offsets: Vec<usize>,
    collected: Vec<RecordBatch>,
}

impl Compaction {
    /// Starts turning `inputs` partitions into `outputs`. `schema` must extend that of every input, and have a sort
    /// column if there is more than one output.
    pub fn new(schema: &TableSchema, inputs: usize, outputs: usize) -> Result<Compaction, Error> {
        let options = SortOptions { descending: false, nulls_first: false };
        let field = |column: usize| SortField::new_with_options(schema.columns[column].data_type.clone(), options);
        let fields = schema.sort_columns().into_iter().map(field).collect();
        Ok(Compaction {
            schema: schema.clone(),
            converter: RowConverter::new(fields).map_err(encode_error(Date::NONE))?,
            samples: Vec::new(),
            outputs,
            finished_outputs: 0,
            offsets: vec![0; inputs],
            collected: Vec::new(),
        })
    }

    /// Samples the keys of the input with the number `index`.
    pub fn sample(&mut self, index: usize, input: &PartitionReplica) -> Result<(), Error> {
        let rows = self.decode(input)?;
        let sampled: Vec<usize> = (0..rows.num_rows()).step_by(SAMPLE_STEP).collect();
        let positions = self.positions(index, &rows, &sampled).map_err(encode_error(input.id().date))?;
        self.samples.extend(positions);
        self.samples.sort();
        Ok(())
    }

    /// Collects the rows that the input with the number `index` contributes to the current output.
    pub fn collect(&mut self, index: usize, input: &PartitionReplica) -> Result<(), Error> {
        let rows = self.decode(input)?;
        let start = self.offsets[index];
        let end = self.end_of_output(index, &rows).map_err(encode_error(input.id().date))?;
        self.offsets[index] = end;
        if end - start == rows.num_rows() {
            self.collected.push(rows);
        } else {
            // A slice would keep the whole input in memory.
            let copy = take_record_batch(&rows, &UInt32Array::from_iter_values(to_u32(start)..to_u32(end)));
            let copy = copy.and_then(|copy| concat_rows(&self.schema, &[copy]));
            self.collected.push(copy.map_err(encode_error(input.id().date))?);
        }
        Ok(())
    }

    /// Encodes the collected rows, or returns `None` if there are none. See [`PartitionReplica::from_rows`] for
    /// `origin`.
    pub fn finish_output(&mut self, origin: u128) -> Result<Option<PartitionReplica>, Error> {
        self.finished_outputs += 1;
        let rows = sort_rows(&self.schema, &std::mem::take(&mut self.collected)).map_err(encode_error(Date::NONE))?;
        let origin = origin.wrapping_add(self.finished_outputs as u128);
        (rows.num_rows() > 0).then(|| PartitionReplica::from_rows(&self.schema, &rows, origin)).transpose()
    }

    /// Returns the rows of an input, with nulls in the columns that were added after it was written.
    fn decode(&self, input: &PartitionReplica) -> Result<RecordBatch, Error> {
        let rows = input.rows()?;
        if rows.num_columns() == self.schema.columns.len() {
            return Ok(rows);
        }
        concat_rows(&self.schema, &[rows]).map_err(encode_error(input.id().date))
    }

    /// Returns the number of the input's first row that belongs to a later output.
    fn end_of_output(&self, index: usize, rows: &RecordBatch) -> Result<usize, ArrowError> {
        let mut low = self.offsets[index];
        let mut high = rows.num_rows();
        let Some(cut) = self.samples.get((self.finished_outputs + 1) * self.samples.len() / self.outputs) else {
            return Ok(high);
        };
        while low < high {
            let middle = (low + high) / 2;
            if self.positions(index, rows, &[middle])?[0] < *cut { low = middle + 1 } else { high = middle }
        }
        Ok(low)
    }

    fn positions(&self, index: usize, rows: &RecordBatch, numbers: &[usize]) -> Result<Vec<Position>, ArrowError> {
        let indices = UInt32Array::from_iter_values(numbers.iter().map(|row| to_u32(*row)));
        let keys = take_record_batch(&rows.project(&self.schema.sort_columns())?, &indices)?;
        let keys = self.converter.convert_columns(keys.columns())?;
        Ok(keys.iter().zip(numbers).map(|(key, row)| (key.owned(), index, *row)).collect())
    }
}

fn encode_error(date: Date) -> impl FnOnce(ArrowError) -> Error {
    move |error| Error::Encode { date, source: error.into() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array, StringArray};
    use arrow::compute::cast;
    use arrow::datatypes::DataType;
    use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition, dictionary_type};

    use super::*;

    #[test]
    fn outputs_are_equal_parts_of_the_sorted_rows() {
        let columns = vec![
            ColumnDef::new("series", dictionary_type(), ColumnRole::Tag),
            ColumnDef::new("row", DataType::Int64, ColumnRole::Field),
        ];
        let schema = TableSchema::new(TableDefinition { columns, series_key: vec![0], ..Default::default() }).unwrap();
        for seed in 0..30 {
            let mut random = fastrand::Rng::with_seed(seed);
            // With few series, the cuts fall between equal keys.
            let series_count = [1, 3, 500][seed as usize % 3];
            let mut batches = Vec::new();
            let mut total = 0;
            for _ in 0..random.usize(1..5) {
                let numbers = total..total + random.i64(1..5000);
                total = numbers.end;
                let name = |_| Some(random.u32(..series_count)).filter(|name| *name != 1).map(|name| name.to_string());
                let series = cast(&StringArray::from_iter(numbers.clone().map(name)), &dictionary_type()).unwrap();
                let columns: Vec<ArrayRef> = vec![series, Arc::new(Int64Array::from_iter_values(numbers))];
                batches.push(RecordBatch::try_new(Arc::clone(schema.arrow()), columns).unwrap());
            }
            let encode = |rows| PartitionReplica::from_rows(&schema, &sort_rows(&schema, rows).unwrap(), 0).unwrap();
            let inputs: Vec<_> = batches.chunks(1).map(encode).collect();

            let count = random.usize(1..6);
            let mut compaction = Compaction::new(&schema, inputs.len(), count).unwrap();
            inputs.iter().enumerate().for_each(|(index, input)| compaction.sample(index, input).unwrap());
            let mut outputs = Vec::new();
            for _ in 0..count {
                inputs.iter().enumerate().for_each(|(index, input)| compaction.collect(index, input).unwrap());
                outputs.extend(compaction.finish_output(0).unwrap().map(|output| output.rows().unwrap()));
            }
            assert_eq!(concat_rows(&schema, &outputs).unwrap(), sort_rows(&schema, &batches).unwrap(), "seed {seed}");
            let rows_max = total as usize / count + 2 * SAMPLE_STEP * (inputs.len() + 1);
            assert!(outputs.iter().all(|output| output.num_rows() <= rows_max), "seed {seed}");
        }
    }
}

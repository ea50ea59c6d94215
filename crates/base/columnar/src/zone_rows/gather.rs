//! Decodes row ranges of many zones into one column, in a new order.
//!
//! A series has a short range of rows in every partition. Gathering those ranges turns storage that is ordered by time
//! into columns that are ordered by series, without sorting or decoding any other row.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanBufferBuilder, DictionaryArray, Int32Array, RecordBatch, StringDictionaryBuilder,
};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::interleave;
use arrow::datatypes::{DataType, FieldRef, Int32Type};
use arrow::error::ArrowError;
use overlay_core::lengths::to_u32;
use overlay_core::table::dictionary_type;

use super::selection::Selection;
use super::{SharedRows, StoredColumn, ZoneRows};
use crate::dictionary_column::DictionaryColumn;
use crate::ordered::{self, Number, with_number_type};
use crate::row_slice::new_batch;

/// The length from which the cost of visiting a run is negligible.
pub(super) const LONG_RUN_ROWS: usize = 64;

/// The factor by which the rows from the first source to the last must exceed those of the sources, for [`join`] to copy.
const SPARSE_JOIN_FACTOR: usize = 4;

/// Some rows and columns of a zone, still in their stored encoding.
#[derive(Debug, Clone)]
pub struct SelectedRows {
    zone: ZoneRows,
    projection: Vec<usize>,
    mask: Option<BooleanBuffer>,
    /// Whether the rows belong to a stored partition, which exists independently of this view.
    is_stored: bool,
}

/// Consecutive rows of one [`SelectedRows`], including those that are not selected.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    /// The index of the rows in the list that is passed to [`gather`].
    pub source: u32,
    /// The first row, counted from the start of the zone.
    pub start: u32,
    pub len: u32,
    /// The partition's run that contains the first row. Meaningless if no column is run-end encoded.
    run: u32,
}

impl Span {
    /// Returns a span of a source that was created [from a batch](SelectedRows::from_batch).
    pub fn of_batch(source: u32, rows: Range<usize>) -> Span {
        Span { source, start: to_u32(rows.start), len: to_u32(rows.len()), run: 0 }
    }
}

/// A span and the position of its first row in the output.
pub type PlacedSpan = (Span, usize);

impl SelectedRows {
    /// Selects the columns in `projection` and the rows set in `mask`, or all rows if it is `None`.
    pub fn new(zone: &ZoneRows, projection: &[usize], mask: Option<&BooleanBuffer>) -> SelectedRows {
        SelectedRows { zone: zone.clone(), projection: projection.to_vec(), mask: mask.cloned(), is_stored: true }
    }

    /// Marks the rows as temporary, so that they count towards [`SelectedRows::retained_bytes`].
    pub fn temporary(self) -> SelectedRows {
        SelectedRows { is_stored: false, ..self }
    }

    /// Selects a whole batch. With `compress`, numeric columns with few distinct values are dictionary-encoded.
    pub fn from_batch(batch: &RecordBatch, compress: bool) -> SelectedRows {
        let store = |column: &ArrayRef| match compress.then(|| DictionaryColumn::encode(column)).flatten() {
            Some(coded) => StoredColumn::Coded(coded),
            None => StoredColumn::ByRow(Arc::clone(column)),
        };
        let shared = SharedRows::without_runs(batch.columns().iter().map(store).collect());
        let zone = ZoneRows::new(batch.schema(), shared, batch.num_rows());
        SelectedRows { zone, projection: (0..batch.num_columns()).collect(), mask: None, is_stored: false }
    }

    /// Returns the number of selected rows.
    pub fn count(&self) -> usize {
        self.mask.as_ref().map_or(self.zone.len(), BooleanBuffer::count_set_bits)
    }

    /// Returns the bytes per row that [`interleave_runs`] copies, or `None` if a column has values of variable size.
    pub fn interleaved_row_bytes(&self) -> Option<usize> {
        let bytes = |column: usize| match self.stored(column)? {
            StoredColumn::ByRun(_) | StoredColumn::NotRead => Some(0),
            StoredColumn::Coded(_) => Some(size_of::<u16>()),
            StoredColumn::Packed(packed) => packed.value_bytes(),
            StoredColumn::ByRow(values) => values.data_type().primitive_width(),
        };
        (0..self.projection.len()).map(bytes).sum()
    }

    /// Returns whether `next` has later rows of the same partition.
    pub fn precedes(&self, next: &SelectedRows) -> bool {
        Arc::ptr_eq(&self.zone.shared, &next.zone.shared) && self.zone.start + self.zone.rows <= next.zone.start
    }

    /// Decodes the selected rows, in batches of at most `rows_max` that are not empty.
    pub fn into_batches(self, rows_max: usize) -> impl Iterator<Item = Result<RecordBatch, ArrowError>> {
        let batches = (0..self.zone.len()).step_by(rows_max).map(move |start| {
            let rows = rows_max.min(self.zone.len() - start);
            let mask = self.mask.as_ref().map(|mask| mask.slice(start, rows));
            self.zone.slice(start, rows).select(&self.projection, mask.as_ref())
        });
        batches.filter(|batch| !batch.as_ref().is_ok_and(|batch| batch.num_rows() == 0))
    }

    /// Returns whether both are of one partition that has runs, or of partitions that share them.
    pub fn has_runs_of(&self, other: &SelectedRows) -> bool {
        let mut columns = self.zone.shared.columns.iter().zip(&other.zone.shared.columns);
        columns.any(|pair| matches!(pair, (StoredColumn::ByRun(a), StoredColumn::ByRun(b)) if Arc::ptr_eq(a, b)))
    }

    /// Calls `f` with each range of selected rows that lies in one run, as a span of `source`.
    fn for_each_span(&self, source: u32, mut f: impl FnMut(Span)) {
        let ends = &self.zone.shared.run_ends;
        let offset = self.zone.start;
        let mut run = self.zone.runs.start;
        let mut add = |(mut start, end): (usize, usize)| {
            if ends.get(run).is_some_and(|run_end| *run_end as usize + LONG_RUN_ROWS < offset + start) {
                run += ends[run..self.zone.runs.end].partition_point(|run_end| *run_end as usize <= offset + start);
            }
            while start < end {
                let run_end = ends.get(run).map_or(end, |run_end| *run_end as usize - offset);
                if run_end <= start {
                    run += 1;
                    continue;
                }
                let len = run_end.min(end) - start;
                f(Span { source, start: start as u32, len: len as u32, run: run as u32 });
                start += len;
            }
        };
        match &self.mask {
            Some(mask) => mask.set_slices().for_each(add),
            None => add((0, self.zone.len())),
        }
    }

    /// Returns bounds of a column's [`ordered`] keys, if it has no nulls and they are known without reading a row.
    pub fn key_bounds(&self, column: usize) -> Option<(i64, i64)> {
        let StoredColumn::Coded(coded) = self.stored(column)? else { return None };
        coded.dictionary_bounds()
    }

    /// Returns the selected rows of the zone, or `None` if all are selected.
    pub fn mask(&self) -> Option<&BooleanBuffer> {
        self.mask.as_ref()
    }

    /// Returns the bytes that this view keeps in memory, including those of other zones that share its columns, but not
    /// the rows and strings that `previous` already keeps.
    pub fn retained_bytes(&self, previous: Option<&SelectedRows>) -> usize {
        if self.is_stored || previous.is_some_and(|previous| Arc::ptr_eq(&previous.zone.shared, &self.zone.shared)) {
            return 0;
        }
        let kept_strings = (0..self.projection.len()).filter_map(|column| {
            let kept = previous?.dictionary(column)?;
            self.dictionary(column).filter(|strings| Arc::ptr_eq(strings, kept)).map(Array::get_buffer_memory_size)
        });
        self.zone.memory_bytes().saturating_sub(kept_strings.sum())
    }

    /// Returns the values of `columns` once per run, and the rows of each run as a span of `source`. Returns `None`
    /// unless the columns are run-end encoded.
    pub fn runs_of(&self, columns: &[usize], source: u32) -> Option<(Vec<ArrayRef>, Vec<Span>)> {
        let values = columns.iter().map(|column| self.zone.run_values(self.projection[*column]));
        let values = values.collect::<Option<_>>().filter(|_| !self.zone.runs.is_empty())?;
        let runs = self.zone.runs().zip(self.zone.run_ranges());
        Some((values, runs.map(|(run, rows)| Span { run: to_u32(run), ..Span::of_batch(source, rows) }).collect()))
    }

    /// Returns the strings of a column that has one dictionary key per row.
    fn dictionary(&self, column: usize) -> Option<&ArrayRef> {
        let StoredColumn::ByRow(values) = self.stored(column)? else { return None };
        Some(values.as_any_dictionary_opt()?.values())
    }

    /// Returns `None` for a column that was added after the partition was written.
    fn stored(&self, column: usize) -> Option<&StoredColumn> {
        self.zone.shared.columns.get(self.projection[column])
    }

    fn partition_rows(&self, span: Span) -> Range<usize> {
        let start = self.zone.start + span.start as usize;
        start..start + span.len as usize
    }

    /// Calls `f` with the index of each value of an array that `span` covers, and the output rows that get the value.
    fn for_each_value(&self, stored: &StoredColumn, (span, at): PlacedSpan, mut f: impl FnMut(usize, Range<usize>)) {
        let rows = self.partition_rows(span);
        if !matches!(stored, StoredColumn::ByRun(_)) {
            return rows.zip(at..).for_each(|(row, at)| f(row, at..at + 1));
        }
        let mut run = span.run as usize;
        let mut row = rows.start;
        while row < rows.end {
            let end = rows.end.min(self.zone.shared.run_ends[run] as usize);
            f(run, at + (row - rows.start)..at + (end - rows.start));
            (run, row) = (run + 1, end);
        }
    }
}

/// Decodes `column` of `spans` into an array of `rows` values of `data_type`. The spans must cover each output row
/// once. They are read in the given order, so those of one source should be adjacent.
pub fn gather(
    sources: &[SelectedRows],
    spans: &[PlacedSpan],
    rows: usize,
    column: usize,
    data_type: &DataType,
) -> Result<ArrayRef, ArrowError> {
    let gather = Gather { sources, spans, rows, column };
    match data_type {
        _ if rows == 0 => Ok(arrow::array::new_empty_array(data_type)),
        _ if *data_type == dictionary_type() => gather.strings(),
        _ if let Some(slices) = gather.long_slices(data_type) => {
            arrow::compute::concat(&Vec::from_iter(slices.values().map(AsRef::as_ref)))
        }
        // Arrays of these types do not store the numbers that represent them.
        DataType::Boolean | DataType::Decimal128(..) => gather.any_type(),
        _ => with_number_type!(data_type, N => gather.numbers::<N>(data_type), _ => gather.any_type()),
    }
}

/// Returns one view that includes the rows of all `sources`, and the rows that they select in it, or `None` for all. Each
/// source must [precede](SelectedRows::precedes) the next, and have the same projection.
///
/// If the sources are far apart, their selected rows are copied without being decoded. Otherwise nothing is copied.
pub fn join(sources: &[SelectedRows]) -> Result<(ZoneRows, Option<BooleanBuffer>), ArrowError> {
    let SelectedRows { zone: first, projection, .. } = sources.first().ok_or_else(not_decodable)?;
    let rows = spanned_rows(sources);
    let view = ZoneRows { rows, runs: first.shared.runs_of(first.start..first.start + rows), ..first.clone() };
    if rows_read_by_join(sources) < rows {
        let mut ranges = Vec::with_capacity(sources.len());
        for SelectedRows { zone, mask, .. } in sources {
            match mask {
                Some(mask) => ranges.extend(mask.set_slices().map(|(start, end)| zone.start + start..zone.start + end)),
                None => ranges.push(zone.start..zone.start + zone.rows),
            }
        }
        let selection = Selection::of_ranges(&view, ranges);
        let copy = view.copy(projection, &selection)?;
        return Ok((ZoneRows::new(Arc::clone(&view.schema), copy, selection.count), None));
    }
    let mut mask = BooleanBufferBuilder::new(rows);
    for source in sources {
        mask.append_n(source.zone.start - first.start - mask.len(), false);
        match &source.mask {
            Some(selected) => mask.append_buffer(selected),
            None => mask.append_n(source.zone.rows, true),
        }
    }
    Ok((view, Some(mask.finish())))
}

/// Returns the number of rows, selected or not, that it takes to [`join`] the sources and read the result.
pub fn rows_read_by_join(sources: &[SelectedRows]) -> usize {
    let own: usize = sources.iter().map(|source| source.zone.rows).sum();
    let spanned = spanned_rows(sources);
    if own * SPARSE_JOIN_FACTOR <= spanned { own } else { spanned }
}

/// Returns the number of rows from the start of the first source to the end of the last.
fn spanned_rows(sources: &[SelectedRows]) -> usize {
    let Some((first, last)) = sources.first().zip(sources.last()) else { return 0 };
    last.zone.start + last.zone.rows - first.zone.start
}

/// Decodes the selected rows of `sources`, one after another. They must have the same projection.
pub fn concat(sources: &[SelectedRows]) -> Result<RecordBatch, ArrowError> {
    let first = sources.first().ok_or_else(not_decodable)?;
    let mut spans = Vec::new();
    let mut rows = 0;
    for (number, source) in (0..).zip(sources) {
        source.for_each_span(number, |span| {
            spans.push((span, rows));
            rows += span.len as usize;
        });
    }
    let schema = Arc::new(first.zone.schema.project(&first.projection)?);
    let fields = schema.fields().iter().enumerate();
    let columns = fields.map(|(column, field)| gather(sources, &spans, rows, column, field.data_type()));
    new_batch(&schema, columns.collect::<Result<_, _>>()?, rows)
}

/// Copies the selected rows of `sources` so that those of each run are adjacent, without decoding them. The sources must
/// have the same projection and the same runs; see [`SelectedRows::has_runs_of`].
///
/// Reading the sources once, in order, is much faster than visiting all of them for every few series.
pub fn interleave_runs(sources: &[SelectedRows]) -> Result<ZoneRows, ArrowError> {
    let first = sources.first().ok_or_else(not_decodable)?;
    let mut spans: Vec<PlacedSpan> = Vec::with_capacity(sources.iter().map(|source| source.zone.runs.len()).sum());
    let mut run_ends = vec![0_u32; first.zone.shared.run_ends.len()];
    for (number, source) in (0..).zip(sources) {
        source.for_each_span(number, |span| {
            spans.push((span, run_ends[span.run as usize] as usize));
            run_ends[span.run as usize] += span.len;
        });
    }
    (1..run_ends.len()).for_each(|run| run_ends[run] += run_ends[run - 1]);
    spans
        .iter_mut()
        .filter(|(span, _)| span.run > 0)
        .for_each(|(span, at)| *at += run_ends[span.run as usize - 1] as usize);
    let rows = run_ends.last().map_or(0, |end| *end as usize);

    let offsets: Vec<usize> = sources.iter().map(|source| source.zone.start).collect();
    let copy = |(table_column, field): (usize, &FieldRef)| {
        let Some(column) = first.projection.iter().position(|column| *column == table_column) else {
            return Ok(StoredColumn::NotRead);
        };
        if let Some(StoredColumn::ByRun(values)) = first.stored(column) {
            return Ok(StoredColumn::ByRun(Arc::clone(values)));
        }
        let coded = sources.iter().map(|source| match source.stored(column)? {
            StoredColumn::Coded(coded) => Some(coded),
            _ => None,
        });
        let combine = |coded: Vec<_>| DictionaryColumn::combine(&coded, &offsets, &spans, rows);
        match coded.collect::<Option<_>>().and_then(combine) {
            Some(coded) => Ok(StoredColumn::Coded(coded)),
            None => gather(sources, &spans, rows, column, field.data_type()).map(StoredColumn::ByRow),
        }
    };
    let columns = first.zone.schema.fields().iter().enumerate().map(copy).collect::<Result<_, ArrowError>>()?;
    let shared = SharedRows { columns, run_ends, run_sharers: first.zone.shared.run_sharers };
    Ok(ZoneRows::new(Arc::clone(&first.zone.schema), shared, rows))
}

struct Gather<'a> {
    sources: &'a [SelectedRows],
    spans: &'a [PlacedSpan],
    rows: usize,
    column: usize,
}

/// One flag per output row, allocated at the first null.
#[derive(Default)]
struct Validity(Vec<bool>);

impl Validity {
    fn flags(&mut self, rows: usize) -> &mut [bool] {
        self.0.resize(rows, true);
        &mut self.0
    }

    fn finish(self) -> Option<NullBuffer> {
        Some(NullBuffer::new(ordered::collect_mask(&self.0, |flag| flag))).filter(|nulls| nulls.null_count() > 0)
    }
}

fn not_decodable() -> ArrowError {
    ArrowError::ComputeError("cannot gather a column that was not loaded or has another type".to_owned())
}

impl Gather<'_> {
    fn numbers<N: Number>(&self, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
        let mut output = vec![N::default(); self.rows];
        let mut validity = Validity::default();
        for &(span, at) in self.spans {
            let source = &self.sources[span.source as usize];
            let from = source.partition_rows(span);
            let to = at..at + span.len as usize;
            match source.stored(self.column) {
                None => validity.flags(self.rows)[to].fill(false),
                Some(StoredColumn::NotRead) => return Err(not_decodable()),
                Some(StoredColumn::Coded(coded)) => {
                    coded.decode_into(from.clone(), &mut output[to.clone()]);
                    if coded.has_nulls() {
                        coded.validity_into(from, &mut validity.flags(self.rows)[to]);
                    }
                }
                Some(stored @ StoredColumn::Packed(packed)) => {
                    packed.decode_into(from, &mut output[to]);
                    if let Some(nulls) = &packed.nulls {
                        let flags = validity.flags(self.rows);
                        source.for_each_value(stored, (span, at), |index, to| flags[to].fill(nulls.is_valid(index)));
                    }
                }
                Some(stored @ (StoredColumn::ByRow(values) | StoredColumn::ByRun(values))) => {
                    let numbers = ordered::numbers::<N>(values).ok_or_else(not_decodable)?;
                    match stored {
                        StoredColumn::ByRow(_) => output[to].copy_from_slice(&numbers[from]),
                        _ => source.for_each_value(stored, (span, at), |run, to| output[to].fill(numbers[run])),
                    }
                    if let Some(nulls) = values.nulls() {
                        let flags = validity.flags(self.rows);
                        source.for_each_value(stored, (span, at), |index, to| flags[to].fill(nulls.is_valid(index)));
                    }
                }
            }
        }
        Ok(ordered::from_numbers(output, validity.finish(), data_type))
    }

    /// Builds a new dictionary, because each partition has its own.
    fn strings(&self) -> Result<ArrayRef, ArrowError> {
        let mut dictionary = StringDictionaryBuilder::<Int32Type>::new();
        let mut output = vec![0; self.rows];
        let mut validity = Validity::default();
        let mut appended = Ok(());
        for &(span, at) in self.spans {
            let source = &self.sources[span.source as usize];
            let Some(stored) = source.stored(self.column) else {
                validity.flags(self.rows)[at..at + span.len as usize].fill(false);
                continue;
            };
            let (strings, key): (_, &dyn Fn(usize) -> Option<usize>) = match stored {
                StoredColumn::ByRow(values) | StoredColumn::ByRun(values) => {
                    let column = values.as_dictionary::<Int32Type>();
                    (column.values(), &move |index| column.key(index))
                }
                StoredColumn::Packed(packed) => {
                    (packed.strings.as_ref().ok_or_else(not_decodable)?, &move |index| packed.key(index))
                }
                StoredColumn::Coded(_) | StoredColumn::NotRead => return Err(not_decodable()),
            };
            let strings = strings.as_string::<i32>();
            let mut last = None;
            source.for_each_value(stored, (span, at), |index, to| match (key(index), last) {
                (Some(key), Some((last_key, new_key))) if key == last_key => output[to].fill(new_key),
                (Some(key), _) if strings.is_valid(key) => match dictionary.append(strings.value(key)) {
                    Ok(new_key) => output[to].fill(last.insert((key, new_key)).1),
                    Err(error) => appended = Err(error),
                },
                _ => validity.flags(self.rows)[to].fill(false),
            });
        }
        appended?;
        let keys = Int32Array::new(output.into(), validity.finish());
        Ok(Arc::new(DictionaryArray::try_new(keys, Arc::clone(dictionary.finish().values()))?))
    }

    /// Returns the values of each span by its position in the output, if the spans are long and need no decoding.
    fn long_slices(&self, data_type: &DataType) -> Option<BTreeMap<usize, ArrayRef>> {
        if self.rows < self.spans.len() * LONG_RUN_ROWS {
            return None;
        }
        let mut slices = BTreeMap::new();
        for &(span, at) in self.spans.iter().filter(|(span, _)| span.len > 0) {
            let source = &self.sources[span.source as usize];
            match source.stored(self.column)? {
                StoredColumn::ByRow(values) if !source.is_stored && values.data_type() == data_type => {
                    slices.insert(at, values.slice(source.partition_rows(span).start, span.len as usize));
                }
                _ => return None,
            }
        }
        Some(slices)
    }

    fn any_type(&self) -> Result<ArrayRef, ArrowError> {
        let mut arrays = Vec::<ArrayRef>::new();
        let mut indices = vec![(0, 0); self.rows];
        let mut last_source = None;
        for &(span, at) in self.spans {
            let source = &self.sources[span.source as usize];
            match source.stored(self.column) {
                Some(stored @ (StoredColumn::ByRow(values) | StoredColumn::ByRun(values))) => {
                    if last_source.replace(span.source) != Some(span.source) {
                        arrays.push(Arc::clone(values));
                    }
                    source.for_each_value(stored, (span, at), |index, to| indices[to].fill((arrays.len() - 1, index)));
                }
                _ => {
                    let rows = source.zone.slice(span.start as usize, span.len as usize);
                    (0..rows.len()).for_each(|row| indices[at + row] = (arrays.len(), row));
                    arrays.push(Arc::clone(rows.select(&[source.projection[self.column]], None)?.column(0)));
                    last_source = None;
                }
            }
        }
        interleave(&arrays.iter().map(AsRef::as_ref).collect::<Vec<_>>(), &indices)
    }
}

//! Lists the row ranges of every series, and decodes a few series at a time.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arrow::array::{ArrayRef, AsArray, BooleanArray, NullArray, RecordBatch, StringArray, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{filter_record_batch, take, take_record_batch};
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryReservation};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};
use datafusion::physical_plan::ExecutionPlan;
use futures::{StreamExt, TryStreamExt};
use overlay_columnar::ordered;
use overlay_columnar::zone_rows::gather::{PlacedSpan, SelectedRows, Span, gather};
use overlay_core::lengths::to_u32;

use super::NAME;
use super::reduction::Normalizer;
use super::spill::SpilledSources;
use crate::aggregation::merge::GroupMerger;
use crate::batches::{BATCH_ROWS, batch_of, schema_of};
use crate::exchange::leaf_reader::LeafRows;
use crate::execution::leaf::as_leaf;

/// The most rows that are decoded together. Adjacent series share cache lines and dictionaries, so more rows are
/// faster, but decoding does not yield and takes a few milliseconds per column at this size.
const PASS_ROWS: usize = 1 << 19;

/// The most rows that are decoded together if the spans are long. The columns then stay in the CPU's cache.
const CACHED_PASS_ROWS: usize = 1 << 15;

/// The average span length from which reading adjacent series together gains nothing.
const LONG_SPAN_ROWS: usize = 128;

/// Batches are compressed once the buffer has this size. Below it, memory matters less than the time to compress.
const UNCOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// The number of zones, or of batches, that are listed between two yields: about a millisecond.
const ZONES_PER_YIELD: usize = 64;
const BATCHES_PER_YIELD: usize = 8;

/// The average span length below which the rows of a batch are reordered by series. Listing and decoding a span takes
/// as long as copying this many rows.
const SHORT_SPAN_ROWS: usize = 8;

/// The working memory that is reserved per decoded row, besides its columns: positions, sort keys and group numbers.
const ROW_BYTES: usize = 48;

/// The bytes of the memory limit that each decoded row requires. A row takes about 128, so the passes of one statement
/// leave most of the limit to other statements.
const LIMIT_BYTES_PER_ROW: usize = 1024;

/// Describes how the rows of a child plan become the input of an operation.
#[derive(Debug, Clone)]
pub struct SeriesInput {
    /// The input's columns, as expressions over the child's.
    pub columns: Vec<Arc<dyn PhysicalExpr>>,
    pub schema: SchemaRef,
    /// The columns that identify a series: the index of each in the input, and in the child.
    pub keys: Vec<(usize, usize)>,
    /// Functions that replace the strings of some keys, by their index in `keys`. Equal results are one series.
    pub normalizers: Vec<(usize, Normalizer)>,
    /// Whether the operation reads each input column. The others are decoded as arrays of type `Null`.
    pub is_read: Vec<bool>,
}

impl SeriesInput {
    /// Describes the columns of a child as they are. None of them is a key or is read.
    pub fn unchanged(schema: SchemaRef) -> SeriesInput {
        let fields = schema.fields().iter().enumerate();
        let columns: Vec<_> = fields.map(|(index, field)| Arc::new(Column::new(field.name(), index)) as _).collect();
        SeriesInput { is_read: vec![false; columns.len()], columns, schema, keys: Vec::new(), normalizers: Vec::new() }
    }
}

impl fmt::Display for SeriesInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(column, _): &(usize, usize)| {
            format!("{} as {}", self.columns[*column], self.schema.field(*column).name())
        };
        write!(f, "series=[{}]", self.keys.iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}

/// The rows of all inputs. A series has the same number in each.
pub struct SeriesBuffer {
    inputs: Vec<BufferedInput>,
    /// The series of each pass.
    passes: Vec<Range<usize>>,
    /// The number of rows that are decoded together.
    pass_rows: usize,
    longest_series: usize,
    next_pass: AtomicUsize,
    _memory: MemoryReservation,
}

struct BufferedInput {
    input: SeriesInput,
    child_schema: SchemaRef,
    sources: Vec<SelectedRows>,
    /// The rows of the `sources` that are on disk, or `None` if the input may not spill.
    spilled: Option<SpilledSources>,
    /// Whether compressing a batch can pay. The statistics of segments seldom repeat.
    is_compressible: bool,
    /// The spans of each series, in order of arrival.
    series: Vec<Vec<Span>>,
    /// The number of rows in the spans of each series.
    series_rows: Vec<usize>,
    /// One value per series for each key, in the type of the input's column.
    keys: Vec<ArrayRef>,
    /// The total size of the variable-length values in the sources that are batches, and their number of rows.
    variable_bytes: usize,
    batch_rows: usize,
}

impl SeriesBuffer {
    /// Reads the children to their end, and divides the series into enough passes for `threads`.
    pub async fn read(
        children: Vec<Arc<dyn ExecutionPlan>>,
        inputs: Arc<[SeriesInput]>,
        context: Arc<TaskContext>,
        threads: usize,
        may_spill: bool,
    ) -> Result<SeriesBuffer> {
        let memory = MemoryConsumer::new(NAME).register(context.memory_pool());
        let key_types = inputs[0].keys.iter().map(|(column, _)| inputs[0].schema.field(*column).data_type());
        let mut numbering =
            GroupMerger::new(&schema_of(key_types.clone().map(GroupMerger::key_type)), key_types.len(), &[]);
        let mut buffered = Vec::new();
        for (child, input) in children.iter().zip(inputs.iter()) {
            buffered.push(BufferedInput::read(child, input, &mut numbering, &context, &memory, may_spill).await?);
        }
        let count = numbering.len();
        let keys = numbering.rows(0..count, &schema_of(key_types.cloned()))?;
        for input in &mut buffered {
            input.series.resize(count, Vec::new());
            input.series_rows.resize(count, 0);
            input.keys = keys.columns().to_vec();
        }
        let rows = |series: usize| buffered.iter().map(|input| input.series_rows[series]).sum::<usize>();
        let affordable_rows = match context.memory_pool().memory_limit() {
            MemoryLimit::Finite(bytes) => bytes / threads / LIMIT_BYTES_PER_ROW,
            MemoryLimit::Infinite | MemoryLimit::Unknown => PASS_ROWS,
        };
        let total_rows: usize = (0..count).map(rows).sum();
        let spans: usize = buffered.iter().flat_map(|input| &input.series).map(Vec::len).sum();
        let rows_max = if total_rows >= spans * LONG_SPAN_ROWS { CACHED_PASS_ROWS } else { PASS_ROWS };
        // Several passes per thread even out their different speeds.
        let pass_rows = (total_rows / (4 * threads)).min(affordable_rows).clamp(BATCH_ROWS, rows_max);
        let passes = pack((0..count).map(rows), pass_rows);
        let longest_series = buffered[0].series_rows.iter().copied().max().unwrap_or(0);
        let next_pass = AtomicUsize::new(0);
        Ok(SeriesBuffer { inputs: buffered, passes, pass_rows, longest_series, next_pass, _memory: memory })
    }

    /// Returns the number of results of [`Pass::decode_in_parts`] that may be computed without yielding.
    pub fn parts_per_step(&self) -> usize {
        PASS_ROWS / self.pass_rows
    }

    /// Claims a pass that no thread has taken.
    pub fn next_pass(self: &Arc<Self>) -> Option<Pass> {
        let series = self.passes.get(self.next_pass.fetch_add(1, Ordering::Relaxed))?.clone();
        Some(Pass { buffer: Arc::clone(self), series })
    }
}

/// Divides items into consecutive ranges whose sizes add up to at most `size_max`, or that have only one item.
pub fn pack(sizes: impl Iterator<Item = usize>, size_max: usize) -> Vec<Range<usize>> {
    let mut ranges = Vec::<Range<usize>>::new();
    let mut total = 0;
    for (index, size) in sizes.enumerate() {
        match ranges.last_mut() {
            Some(last) if total + size <= size_max => (last.end, total) = (index + 1, total + size),
            _ => {
                ranges.push(index..index + 1);
                total = size;
            }
        }
    }
    ranges
}

impl BufferedInput {
    async fn read(
        child: &Arc<dyn ExecutionPlan>,
        input: &SeriesInput,
        numbering: &mut GroupMerger,
        context: &Arc<TaskContext>,
        memory: &MemoryReservation,
        may_spill: bool,
    ) -> Result<BufferedInput> {
        let mut stream = match as_leaf(child) {
            Some(leaf) => leaf.stored_rows(),
            None => child.execute(0, Arc::clone(context))?.map_ok(|batch| LeafRows::Slice(batch.into())).boxed(),
        };
        let input = input.clone();
        let child_schema = child.schema();
        let key_columns: Vec<usize> = input.keys.iter().map(|(_, column)| *column).collect();
        let mut this = BufferedInput {
            input,
            child_schema,
            sources: Default::default(),
            spilled: if may_spill { SpilledSources::new(context, !reads_segments(child)) } else { None },
            is_compressible: !reads_segments(child),
            series: Default::default(),
            series_rows: Default::default(),
            keys: Default::default(),
            variable_bytes: Default::default(),
            batch_rows: Default::default(),
        };
        while let Some(rows) = stream.try_next().await? {
            let batches: Box<dyn Iterator<Item = _> + Send> = match rows {
                LeafRows::Slice(rows) => Box::new(std::iter::once(Ok(rows.to_batch()?))),
                // Rows of a partition in memory cost nothing, but those read from a file do.
                LeafRows::Stored(rows) if this.should_spill() && rows.retained_bytes(None) > 0 => {
                    Box::new(rows.into_batches(BATCH_ROWS))
                }
                LeafRows::Stored(rows) => match rows.runs_of(&key_columns, to_u32(this.sources.len())) {
                    None => Box::new(rows.into_batches(BATCH_ROWS)),
                    Some((keys, spans)) => {
                        this.add_runs(rows, keys, spans, numbering, memory)?;
                        this.yield_every(ZONES_PER_YIELD).await;
                        continue;
                    }
                },
            };
            for batch in batches {
                this.add_batch(batch?, numbering, memory)?;
                this.yield_every(BATCHES_PER_YIELD).await;
            }
        }
        Ok(this)
    }

    fn should_spill(&self) -> bool {
        self.spilled.as_ref().is_some_and(SpilledSources::is_memory_short)
    }

    async fn yield_every(&self, sources: usize) {
        if self.sources.len().is_multiple_of(sources) {
            tokio::task::yield_now().await;
        }
    }

    /// Adds rows that stay in their stored encoding. `keys` have one value for each of the `spans`.
    fn add_runs(
        &mut self,
        rows: SelectedRows,
        mut keys: Vec<ArrayRef>,
        mut spans: Vec<Span>,
        numbering: &mut GroupMerger,
        memory: &MemoryReservation,
    ) -> Result<()> {
        // A series without a selected row must not be numbered, because each number takes memory.
        let has_rows = |span: &Span| span.len > 0 && rows.mask().is_none_or(|mask| selected_count(mask, *span) > 0);
        let kept: Vec<u32> = (0..to_u32(spans.len())).filter(|index| has_rows(&spans[*index as usize])).collect();
        if kept.len() < spans.len() {
            spans = kept.iter().map(|index| spans[*index as usize]).collect();
            let kept = UInt32Array::from(kept);
            keys = keys.iter().map(|key| take(key, &kept, None)).collect::<Result<_, _>>()?;
        }
        let numbers = self.number(&keys, spans.len(), numbering, memory)?;
        self.add(rows, spans.into_iter().zip(numbers), memory)
    }

    /// Adds decoded rows. If a few series alternate, as the values of a field do, makes the rows of each adjacent.
    fn add_batch(
        &mut self,
        mut batch: RecordBatch,
        numbering: &mut GroupMerger,
        memory: &MemoryReservation,
    ) -> Result<()> {
        let keys = Vec::from_iter(self.input.keys.iter().map(|(_, column)| Arc::clone(batch.column(*column))));
        let mut numbers = self.number(&keys, batch.num_rows(), numbering, memory)?;
        let spans_max = numbers.len() / SHORT_SPAN_ROWS;
        if numbering.len() <= spans_max && numbers.chunk_by(u32::eq).nth(spans_max).is_some() {
            let order = sort_numbers(&mut numbers, numbering.len());
            batch = take_record_batch(&batch, &order)?;
        } else if batch.columns().iter().any(is_small_slice) {
            batch = take_record_batch(&batch, &UInt32Array::from_iter_values(0..to_u32(batch.num_rows())))?;
        }
        self.variable_bytes += batch.columns().iter().map(copied_bytes).sum::<usize>();
        self.batch_rows += batch.num_rows();
        let source = to_u32(self.sources.len());
        let mut end = 0;
        let spans = numbers.chunk_by(u32::eq).map(|equal| {
            end += equal.len();
            (Span::of_batch(source, end - equal.len()..end), equal[0])
        });
        let rows = match &mut self.spilled {
            Some(spilled) if spilled.is_memory_short() => spilled.write(source, &batch, &numbers)?,
            _ => SelectedRows::from_batch(&batch, self.is_compressible && memory.size() > UNCOMPRESSED_BYTES_MAX),
        };
        self.add(rows, spans, memory)
    }

    /// Returns the series for each of the `count` values of `keys`, and creates those that are new.
    fn number(
        &mut self,
        keys: &[ArrayRef],
        count: usize,
        numbering: &mut GroupMerger,
        memory: &MemoryReservation,
    ) -> Result<Vec<u32>> {
        let mut keys = keys.iter().map(GroupMerger::encode_key).collect::<Result<Vec<_>, _>>()?;
        for (key, normalize) in &self.input.normalizers {
            let Some(strings) = keys[*key].as_any_dictionary_opt() else { continue };
            let normalized: StringArray =
                strings.values().as_string::<i32>().iter().map(|text| text.map(normalize)).collect();
            keys[*key] = strings.with_values(Arc::new(normalized));
        }
        let numbering_bytes = numbering.memory_bytes(0);
        let numbers = numbering.group_ids(&keys, count)?;
        let series_bytes = 2 * (numbering.len() - self.series.len()) * (size_of::<Vec<Span>>() + size_of::<usize>());
        memory.try_grow(series_bytes + numbering.memory_bytes(0).saturating_sub(numbering_bytes))?;
        self.series.resize(numbering.len(), Vec::new());
        self.series_rows.resize(numbering.len(), 0);
        Ok(numbers)
    }

    /// Adds a source, given its spans and the series of each.
    fn add(
        &mut self,
        rows: SelectedRows,
        spans: impl Iterator<Item = (Span, u32)>,
        memory: &MemoryReservation,
    ) -> Result<()> {
        let mut bytes = 2 * size_of::<SelectedRows>() + rows.retained_bytes(self.sources.last());
        bytes += rows.mask().map_or(0, |mask| mask.len().div_ceil(8));
        for (span, number) in spans {
            self.series_rows[number as usize] += span.len as usize;
            let series = &mut self.series[number as usize];
            match series.last_mut() {
                Some(last)
                    if last.source == span.source
                        && last.start + last.len == span.start
                        && (last.len as usize) < BATCH_ROWS =>
                {
                    last.len += span.len
                }
                _ => {
                    let capacity = series.capacity();
                    series.push(span);
                    bytes += (series.capacity() - capacity) * size_of::<Span>();
                }
            }
        }
        self.sources.push(rows);
        memory.try_grow(bytes)
    }

    /// Decodes the selected rows of `series`, which are consecutive and start with the one numbered `first`.
    fn decode(&self, first: usize, series: &[&[Span]], memory: &MemoryReservation) -> Result<SeriesRows> {
        let (spans, rows) = place(series, self.sources.len());
        let SeriesInput { columns, schema, keys, is_read, .. } = &self.input;
        let read_fields = schema.fields().iter().zip(is_read).filter(|(_, is_read)| **is_read);
        let width: usize = read_fields.map(|(field, _)| field.data_type().primitive_width().unwrap_or(16)).sum();
        let variable_width = self.variable_bytes.div_ceil(self.batch_rows.max(1));
        // Filtering or sorting makes one copy of the columns.
        memory.try_grow(rows * (ROW_BYTES + 2 * (width + variable_width)))?;

        let mut is_selected = Vec::new();
        let mut counts = Vec::with_capacity(series.len());
        let mut at = 0;
        for spans in series {
            let mut count = 0;
            for span in *spans {
                let start = span.start as usize;
                let len = span.len as usize;
                let mask = self.sources[span.source as usize].mask();
                let selected = mask.map_or(len, |mask| selected_count(mask, *span));
                if let Some(mask) = mask.filter(|_| selected < len) {
                    is_selected.resize(rows, true);
                    (0..len).for_each(|row| is_selected[at + row] = mask.value(start + row));
                }
                (count, at) = (count + selected, at + len);
            }
            counts.push(count);
        }

        // A string key has one value per series, which is repeated instead of decoded.
        let string_key = |column: usize| {
            let key = keys.iter().position(|(key, _)| *key == column)?;
            (!ordered::is_ordered(schema.field(column).data_type())).then(|| &self.keys[key])
        };
        let loaded = match &self.spilled {
            Some(spilled) if !spilled.is_empty() => Some(spilled.load(&self.sources, &spans)?),
            _ => None,
        };
        let (sources, spans) = match &loaded {
            Some((sources, spans)) => (sources, spans),
            None => (&self.sources, &spans),
        };
        let mut child_columns = vec![Arc::new(NullArray::new(rows)) as ArrayRef; self.child_schema.fields().len()];
        let computed = (0..columns.len()).filter(|column| is_read[*column] && string_key(*column).is_none());
        for column in computed.flat_map(|column| collect_columns(&columns[column])).map(|column| column.index()) {
            if child_columns[column].data_type().is_null() {
                let data_type = self.child_schema.field(column).data_type();
                child_columns[column] = gather(sources, spans, rows, column, data_type)?;
            }
        }
        let mut child = batch_of(child_columns, rows)?;
        if !is_selected.is_empty() {
            child =
                filter_record_batch(&child, &BooleanArray::new(ordered::collect_mask(&is_selected, |is| is), None))?;
        }
        let rows = child.num_rows();
        let column = |(column, expr): (usize, &Arc<dyn PhysicalExpr>)| match string_key(column) {
            _ if !is_read[column] => Ok(Arc::new(NullArray::new(rows)) as ArrayRef),
            Some(values) => Ok(take(values, &repeat_numbers(first, &counts), None)?),
            None => expr.evaluate(&child)?.into_array(rows),
        };
        let batch = batch_of(columns.iter().enumerate().map(column).collect::<Result<_>>()?, rows)?;
        let mut offsets = vec![0];
        counts.iter().for_each(|count| offsets.push(offsets[offsets.len() - 1] + count));
        Ok(SeriesRows { batch, first, offsets })
    }
}

fn reads_segments(plan: &Arc<dyn ExecutionPlan>) -> bool {
    as_leaf(plan).map_or_else(|| plan.children().into_iter().any(reads_segments), |leaf| leaf.returns_segments())
}

/// Sorts numbers below `count` by counting them, and returns their former positions. The sort is stable.
fn sort_numbers(numbers: &mut [u32], count: usize) -> UInt32Array {
    let mut next = vec![0; count + 1];
    numbers.iter().for_each(|number| next[*number as usize + 1] += 1);
    (1..count).for_each(|number| next[number] += next[number - 1]);
    let mut positions = vec![0; numbers.len()];
    for (position, number) in (0..).zip(&*numbers) {
        positions[next[*number as usize]] = position;
        next[*number as usize] += 1;
    }
    let mut start = 0;
    for (number, end) in (0..).zip(&next[..count]) {
        numbers[start..*end].fill(number);
        start = *end;
    }
    positions.into()
}

/// Returns the bytes that copying a column takes beyond its fixed-width part. Views and dictionaries share strings.
fn copied_bytes(column: &ArrayRef) -> usize {
    match column.data_type() {
        DataType::Utf8View | DataType::Dictionary(..) | DataType::Boolean => 0,
        data_type if data_type.is_primitive() => 0,
        _ => column.to_data().get_slice_memory_size().unwrap_or_else(|_| column.get_buffer_memory_size()),
    }
}

/// Returns whether a column keeps more than twice its size in memory, as a few hours that were cut from a zone do.
fn is_small_slice(column: &ArrayRef) -> bool {
    /// The allowance for a bitmap of nulls and for alignment.
    const SLACK_BYTES: usize = 4096;
    let Some(width) = column.data_type().primitive_width() else { return false };
    column.get_buffer_memory_size() > 2 * width * column.len() + SLACK_BYTES
}

fn selected_count(mask: &BooleanBuffer, span: Span) -> usize {
    let start = mask.offset() + span.start as usize;
    let len = span.len as usize;
    match mask.values()[start / 8..].first_chunk() {
        // Arrow's general method takes five times as long for a short span.
        Some(word) if len <= 56 => (u64::from_le_bytes(*word) >> (start % 8) & ((1 << len) - 1)).count_ones() as usize,
        _ => mask.inner().count_set_bits_offset(start, len),
    }
}

/// Returns the number `first + i`, repeated `counts[i]` times, for each `i`.
fn repeat_numbers(first: usize, counts: &[usize]) -> UInt32Array {
    let mut numbers = Vec::with_capacity(counts.iter().sum());
    (first..).zip(counts).for_each(|(number, count)| numbers.extend(std::iter::repeat_n(to_u32(number), *count)));
    numbers.into()
}

/// Places the series one after another, and returns their spans and the total number of rows. The spans are ordered
/// roughly by source, so that decoding visits each partition once.
fn place(series: &[&[Span]], source_count: usize) -> (Vec<PlacedSpan>, usize) {
    let span_count: usize = series.iter().map(|spans| spans.len()).sum();
    let mut rows = 0;
    let mut cursors: Vec<(&[Span], usize)> = Vec::with_capacity(series.len());
    for spans in series {
        cursors.push((spans, rows));
        rows += spans.iter().map(|span| span.len as usize).sum::<usize>();
    }
    let steps = (span_count / series.len().max(1) / 4).max(1);
    let mut placed = Vec::with_capacity(span_count);
    for step in 1..=steps {
        let source_end = source_count * step / steps;
        for (spans, at) in &mut cursors {
            while let Some((span, rest)) = spans.split_first().filter(|(span, _)| (span.source as usize) < source_end) {
                placed.push((*span, *at));
                (*spans, *at) = (rest, *at + span.len as usize);
            }
        }
    }
    (placed, rows)
}

/// Consecutive series that one thread computes: at most `PASS_ROWS` rows, or a single series.
pub struct Pass {
    buffer: Arc<SeriesBuffer>,
    pub series: Range<usize>,
}

impl Pass {
    /// Decodes the rows of one input, and adds their working memory to `memory`.
    pub fn decode(&self, input: usize, memory: &MemoryReservation) -> Result<SeriesRows> {
        let input = &self.buffer.inputs[input];
        let series: Vec<&[Span]> = input.series[self.series.clone()].iter().map(Vec::as_slice).collect();
        input.decode(self.series.start, &series, memory)
    }

    /// Like [`Pass::decode`] for the first input, but splits a long series into parts. There is at least one part.
    pub fn decode_in_parts(
        &self,
        memory: MemoryReservation,
    ) -> impl ExactSizeIterator<Item = Result<SeriesRows>> + Send + use<> {
        let pass = Pass { buffer: Arc::clone(&self.buffer), series: self.series.clone() };
        let parts = match &self.buffer.inputs[0].series[self.series.clone()] {
            [spans] if !spans.is_empty() => {
                pack(spans.iter().map(|span| span.len as usize), self.buffer.pass_rows).into_iter().map(Some).collect()
            }
            _ => vec![None],
        };
        parts.into_iter().map(move |part| {
            memory.free();
            let input = &pass.buffer.inputs[0];
            let series = pass.series.start;
            match part {
                Some(spans) => input.decode(series, &[&input.series[series][spans]], &memory),
                None => pass.decode(0, &memory),
            }
        })
    }

    /// Decodes only the spans of a single series whose bounds come first in `order`. Also returns the best key that any
    /// other row can have, inverted if `order` descends. Returns `None` if the bounds exclude too few rows.
    pub fn decode_leading(
        &self,
        order: &PhysicalSortExpr,
        memory: &MemoryReservation,
    ) -> Option<Result<(SeriesRows, i64)>> {
        let input = &self.buffer.inputs[0];
        let [spans] = &input.series[self.series.clone()] else { return None };
        let column = input.input.columns[order.expr.downcast_ref::<Column>()?.index()].downcast_ref::<Column>()?;
        let rank = |span: &Span| {
            let (low, high) = input.sources[span.source as usize].key_bounds(column.index())?;
            Some(if order.options.descending { !high } else { low })
        };
        let ranks: Vec<i64> = spans.iter().map(rank).collect::<Option<_>>()?;
        let best = ranks.iter().min()?;
        let next_best = *ranks.iter().filter(|rank| *rank > best).min()?;
        let leading: Vec<Span> =
            spans.iter().zip(&ranks).filter(|(_, rank)| *rank == best).map(|(span, _)| *span).collect();
        let is_short = leading.iter().map(|span| span.len as usize).sum::<usize>() <= self.buffer.pass_rows;
        is_short.then(|| Ok((input.decode(self.series.start, &[&leading], memory)?, next_best)))
    }

    /// Returns the most rows that any series of the whole buffer has in the first input.
    pub fn longest_series(&self) -> usize {
        self.buffer.longest_series
    }

    /// Returns the key columns, with one value for each series of the whole buffer.
    pub fn keys(&self) -> &[ArrayRef] {
        &self.buffer.inputs[0].keys
    }
}

/// The decoded rows of consecutive series. A series may have no rows.
pub struct SeriesRows {
    pub batch: RecordBatch,
    /// The number of the first series.
    pub first: usize,
    /// The first row of each series, followed by the number of rows.
    pub offsets: Vec<usize>,
}

impl SeriesRows {
    /// Returns the rows of each series.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = Range<usize>> + Clone + '_ {
        self.offsets.windows(2).map(|ends| ends[0]..ends[1])
    }

    /// Returns some of the series, by their position here.
    pub fn slice(&self, series: Range<usize>) -> SeriesRows {
        let start = self.offsets[series.start];
        let end = self.offsets[series.end];
        let offsets = self.offsets[series.start..=series.end].iter().map(|offset| offset - start).collect();
        SeriesRows { batch: self.batch.slice(start, end - start), first: self.first + series.start, offsets }
    }

    /// Splits the rows into units of whole series that are computed without yielding. Omits units without rows.
    pub fn into_units(self) -> impl Iterator<Item = SeriesRows> + Send {
        let units = pack(self.ranges().map(|rows| rows.len()), BATCH_ROWS);
        units.into_iter().map(move |series| self.slice(series)).filter(|unit| unit.batch.num_rows() > 0)
    }
}

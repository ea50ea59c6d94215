//! Joins one partition of the probe side with the build side. Rows keep their order.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray, UInt32Array, new_null_array};
use arrow::buffer::{BooleanBuffer, NullBuffer, OffsetBuffer};
use arrow::compute::{BatchCoalescer, cast, filter, take};
use arrow::datatypes::{SchemaRef, UInt32Type};
use arrow::error::ArrowError;
use datafusion::common::cast::as_boolean_array;
use datafusion::common::{JoinSide, JoinType, Result};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr_common::utils::evaluate_expressions_to_arrays;
use datafusion::physical_plan::joins::utils::{ColumnIndex, JoinFilter};
use futures::TryStreamExt;

use super::build::BuildSide;
use super::strings::RecentIds;
use crate::batches::{BATCH_ROWS, new_batch};

/// The number of steps without a new input batch or a result after which a join yields.
const STEPS_PER_YIELD: usize = 4;

/// The most rows of a result that is combined with others into a full batch.
const COPIED_ROWS_MAX: usize = BATCH_ROWS / 2;

/// The number of strings whose first bytes are read before any is copied.
const PREFETCH_STRINGS: usize = 64;

/// The definition of a join. The left side is the build side.
#[derive(Debug)]
pub(super) struct JoinSpec {
    /// `Inner`, or `Right` if there is no filter.
    pub(super) join_type: JoinType,
    pub(super) build_keys: Vec<Arc<dyn PhysicalExpr>>,
    pub(super) probe_keys: Vec<Arc<dyn PhysicalExpr>>,
    pub(super) filter: Option<JoinFilter>,
    pub(super) columns: Vec<ColumnIndex>,
    pub(super) schema: SchemaRef,
}

/// The state of one output.
pub(super) struct Probe {
    spec: Arc<JoinSpec>,
    build: BuildSide,
    /// `None` once no further rows are needed.
    input: Option<SendableRecordBatchStream>,
    recent: Vec<RecentIds>,
    batch: RecordBatch,
    /// The next match of each row of `batch`, as the index numbers them.
    matches: Vec<u32>,
    /// The first row of `batch` that is not finished.
    position: usize,
    output: BatchCoalescer,
}

/// The positions of joined rows.
struct Pairs {
    /// NULL for a row without a match.
    build: UInt32Array,
    probe: UInt32Array,
}

impl Probe {
    /// Creates the state. `input` must not have been polled, because the keys of the build side may filter it.
    pub(super) fn new(spec: Arc<JoinSpec>, build: BuildSide, input: SendableRecordBatchStream) -> Probe {
        let output = BatchCoalescer::new(Arc::clone(&spec.schema), BATCH_ROWS);
        Probe {
            batch: RecordBatch::new_empty(input.schema()),
            input: (build.rows > 0 || spec.join_type == JoinType::Right).then_some(input),
            recent: vec![RecentIds::default(); spec.probe_keys.len()],
            matches: Vec::new(),
            position: 0,
            output: output.with_biggest_coalesce_batch_size(Some(COPIED_ROWS_MAX)),
            spec,
            build,
        }
    }

    /// Returns the next rows of the result, or `None` at its end.
    pub(super) async fn next_batch(mut self) -> Result<Option<(RecordBatch, Probe)>> {
        let mut steps: usize = 0;
        loop {
            if let Some(batch) = self.output.next_completed_batch() {
                return Ok(Some((batch, self)));
            }
            if self.position < self.matches.len() {
                self.step()?;
                steps += 1;
                if steps.is_multiple_of(STEPS_PER_YIELD) {
                    tokio::task::yield_now().await;
                }
                continue;
            }
            let Some(input) = &mut self.input else { return Ok(None) };
            if let Some(batch) = input.try_next().await? {
                let keys = evaluate_expressions_to_arrays(&self.spec.probe_keys, &batch)?;
                self.matches = self.build.index.find(&keys, &mut self.recent)?;
                self.batch = batch;
                self.position = 0;
                steps = 0;
            } else {
                self.input = None;
                self.output.finish_buffered_batch()?;
            }
        }
    }

    /// Adds the next pairs to the output.
    fn step(&mut self) -> Result<()> {
        let mut pairs = self.next_pairs();
        if pairs.probe.is_empty() {
            return Ok(());
        }
        if let Some(condition) = &self.spec.filter {
            let operands = self.rows(&pairs, condition.column_indices(), condition.schema())?;
            let is_kept = condition.expression().evaluate(&operands)?.into_array(operands.num_rows())?;
            for positions in [&mut pairs.build, &mut pairs.probe] {
                *positions = filter(&*positions, as_boolean_array(&is_kept)?)?.as_primitive::<UInt32Type>().clone();
            }
        }
        let rows = self.rows(&pairs, &self.spec.columns, &self.spec.schema)?;
        // A large batch is passed on without a copy only if no rows are buffered.
        if rows.num_rows() > COPIED_ROWS_MAX {
            self.output.finish_buffered_batch()?;
        }
        Ok(self.output.push_batch(rows)?)
    }

    /// Returns at most [`BATCH_ROWS`] pairs with equal keys.
    fn next_pairs(&mut self) -> Pairs {
        let keeps_unmatched = self.spec.join_type == JoinType::Right;
        let next = self.build.index.next.as_slice();
        let matches = self.matches.as_mut_slice();
        let mut row = self.position;
        let count_max = if next.is_empty() { BATCH_ROWS.min(matches.len() - row) } else { BATCH_ROWS };
        let mut build = vec![0_u32; count_max];
        let mut probe = vec![0_u32; count_max];
        let mut count = 0;
        while row < matches.len() && count < count_max {
            // Whether a row matches is hard to predict, so a pair is always written, and overwritten if it does not.
            let found = matches[row];
            build[count] = found;
            probe[count] = row as u32;
            count += usize::from(keeps_unmatched | (found != 0));
            match next.get(found as usize) {
                None | Some(0) => row += 1,
                Some(following) => matches[row] = *following,
            }
        }
        self.position = row;
        build.truncate(count);
        probe.truncate(count);
        let mut nulls = None;
        if keeps_unmatched && build.contains(&0) {
            nulls = Some(NullBuffer::new(BooleanBuffer::collect_bool(count, |pair| build[pair] != 0)));
        }
        for found in &mut build {
            *found = found.saturating_sub(1);
        }
        Pairs { build: UInt32Array::new(build.into(), nulls), probe: probe.into() }
    }

    fn rows(&self, pairs: &Pairs, columns: &[ColumnIndex], schema: &SchemaRef) -> Result<RecordBatch> {
        let count = pairs.probe.len();
        let has_each_row_once = self.build.index.next.is_empty() && count == self.batch.num_rows();
        let mut arrays = Vec::new();
        for (column, field) in columns.iter().zip(schema.fields()) {
            let array = match column.side {
                JoinSide::Left if self.build.rows == 0 => new_null_array(field.data_type(), count),
                JoinSide::Left => take_scattered(&self.build.columns[column.index], &pairs.build)?,
                _ if has_each_row_once => Arc::clone(self.batch.column(column.index)),
                _ => take(self.batch.column(column.index), &pairs.probe, None)?,
            };
            arrays.push(if array.data_type() == field.data_type() { array } else { cast(&array, field.data_type())? });
        }
        Ok(new_batch(schema, arrays, count)?)
    }
}

/// Takes rows in random order. Arrow would wait for two cache misses for each string; here they overlap.
fn take_scattered(column: &ArrayRef, rows: &UInt32Array) -> Result<ArrayRef> {
    let Some(strings) = column.as_string_opt::<i32>() else { return Ok(take(column, rows, None)?) };
    let offsets = strings.value_offsets();
    let positions: &[u32] = rows.values();
    let mut ranges: Vec<(usize, usize)> =
        positions.iter().map(|row| (offsets[*row as usize] as usize, offsets[*row as usize + 1] as usize)).collect();
    let mut nulls = rows.nulls().cloned();
    if let Some(valid) = strings.nulls() {
        let taken = BooleanBuffer::collect_bool(positions.len(), |row| valid.is_valid(positions[row] as usize));
        nulls = NullBuffer::union(nulls.as_ref(), Some(&NullBuffer::new(taken)));
    }
    if let Some(nulls) = &nulls {
        for row in (!nulls.inner()).set_indices() {
            ranges[row] = (0, 0);
        }
    }
    let total_bytes: usize = ranges.iter().map(|(start, end)| end - start).sum();
    if total_bytes > i32::MAX as usize {
        return Err(ArrowError::OffsetOverflowError(total_bytes).into());
    }
    let source = strings.value_data();
    let mut bytes: Vec<u8> = Vec::with_capacity(total_bytes);
    for part in ranges.chunks(PREFETCH_STRINGS) {
        std::hint::black_box(part.iter().fold(0_u8, |bits, range| bits ^ source.get(range.0).copied().unwrap_or(0)));
        for (start, end) in part {
            bytes.extend_from_slice(&source[*start..*end]);
        }
    }
    let offsets = OffsetBuffer::<i32>::from_lengths(ranges.iter().map(|(start, end)| end - start));
    Ok(Arc::new(StringArray::try_new(offsets, bytes.into(), nulls)?))
}

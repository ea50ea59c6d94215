//! `PackedSortExec`, which sorts many rows, or returns a later page of them.
//!
//! DataFusion keeps the first `OFFSET + LIMIT` rows in a heap, at several microseconds for each row that enters it. Here
//! rows are buffered, and cut back to that number by quickselect whenever it has doubled. The first sort key of the last
//! row then filters further input. Only the rows that are returned are ever sorted.
//!
//! The leading sort keys of a row are packed into one integer together with its position, so most comparisons take a
//! single step. The operator cannot spill, so a plan that spills keeps DataFusion's sort.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::rank::rank;
use arrow::compute::{
    LexicographicalComparator, SortColumn, SortOptions, concat_batches, filter_record_batch, take_record_batch,
};
use arrow::datatypes::{DataType, Int32Type, SchemaRef};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DataFusionError, Result, resources_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalExpr};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{TryStreamExt, stream};
use overlay_columnar::array_size::batch_bytes;
use overlay_columnar::ordered;
use overlay_sql::upstream::offsets::UNREACHABLE_LIMIT;
use overlay_sql::walk::Walk;

use crate::execution::leaf::{OverlayScanExec, reads_many_rows};
use crate::execution::ranked_rows::ascending_ranks;
use crate::execution::unary_operator::unary_operator;

/// The largest limit that is left to DataFusion's heap.
const HEAP_ROWS_MAX: usize = 4096;

/// The low bits of an entry, which hold the position of its row.
const POSITION_BITS: u32 = 32;

/// The bytes for each row while it is sorted: its entry, and one key that is being packed.
const WORKING_BYTES_PER_ROW: usize = size_of::<u128>() + size_of::<i64>();

/// The most rows that are sorted in one step, which takes a few milliseconds.
const STEP_ROWS_MAX: usize = 1 << 17;

type Plan = Arc<dyn ExecutionPlan>;

/// Replaces large sorts. Must run last, because the operator declares no requirements.
pub fn optimize(plan: Plan) -> Result<Plan> {
    plan.transform_up(|plan| Ok(replacement(&plan).map_or(Transformed::no(plan), Transformed::yes))).data()
}

fn replacement(plan: &Plan) -> Option<Plan> {
    if let Some(sort) = plan.downcast_ref::<SortExec>() {
        if !is_eligible(sort) {
            return None;
        }
        return Some(Arc::new(PackedSortExec {
            input: Arc::clone(sort.input()),
            order: sort.expr().clone(),
            rows: 0..sort.fetch().unwrap_or(usize::MAX),
            properties: Arc::clone(plan.properties()),
        }));
    }
    if let Some(merge) = plan.downcast_ref::<SortPreservingMergeExec>() {
        // A merge would need all rows before the page in order.
        let sort = merge.input().downcast_ref::<PackedSortExec>()?;
        if sort.order != *merge.expr() || sort.rows != (0..plan.fetch()?) {
            return None;
        }
        let input: Plan = Arc::new(CoalescePartitionsExec::new(Arc::clone(&sort.input)));
        return Some(Arc::new(PackedSortExec { input, properties: Arc::clone(plan.properties()), ..sort.clone() }));
    }
    let limit = plan.downcast_ref::<GlobalLimitExec>()?;
    let input = skipping(limit.input(), limit.skip())?;
    Some(Arc::new(GlobalLimitExec::new(input, 0, limit.fetch())))
}

fn is_eligible(sort: &SortExec) -> bool {
    let input = sort.input();
    // DataFusion may stop reading an input that is partly sorted.
    if input.properties().output_ordering().is_some() || sort.expr().iter().any(|key| is_volatile(&key.expr)) {
        return false;
    }
    let is_large = match sort.fetch() {
        Some(count) if count < UNREACHABLE_LIMIT as usize => count > HEAP_ROWS_MAX && !is_reference(input),
        _ => reads_many_rows(input),
    };
    let Ok(first_type) = sort.expr().first().expr.data_type(&input.schema()) else { return false };
    let is_packed = ordered::always_has_keys(&first_type) || matches!(first_type, DataType::Dictionary(..));
    // Comparing plain strings still beats a heap, but not a merge sort.
    let is_limited_string = first_type.is_string() && sort.fetch().is_some();
    let schema = input.schema();
    let has_flat_columns = !schema.fields().is_empty() && !schema.fields().iter().any(|it| it.data_type().is_nested());
    is_large && (is_packed || is_limited_string) && has_flat_columns
}

/// Returns whether `plan` belongs to a query against which tests compare the fast paths.
pub(super) fn is_reference(plan: &Plan) -> bool {
    plan.downcast_ref().is_some_and(OverlayScanExec::is_reference) || plan.children().into_iter().any(is_reference)
}

/// Returns `plan` without its first `count` rows, if its sort can omit them.
fn skipping(plan: &Plan, count: usize) -> Option<Plan> {
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        return replace_children_if_necessary(Arc::clone(plan), vec![skipping(projection.input(), count)?]).ok();
    }
    let sort = plan.downcast_ref::<PackedSortExec>()?;
    Some(Arc::new(PackedSortExec { rows: sort.rows.start.saturating_add(count)..sort.rows.end, ..sort.clone() }))
}

/// Sorts each partition of its input, and returns a range of its rows.
#[derive(Debug, Clone)]
pub struct PackedSortExec {
    input: Plan,
    order: LexOrdering,
    /// The positions in sort order of the rows to return.
    rows: Range<usize>,
    properties: Arc<PlanProperties>,
}

impl DisplayAs for PackedSortExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PackedSortExec: expr=[{}]", self.order)?;
        if self.rows.end < usize::MAX {
            write!(f, ", first={}", self.rows.end)?;
        }
        if self.rows.start > 0 {
            write!(f, ", skip={}", self.rows.start)?;
        }
        Ok(())
    }
}

impl ExecutionPlan for PackedSortExec {
    unary_operator!("PackedSortExec", |this, input| PackedSortExec { input, ..this.clone() });

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let mut candidates = Candidates {
            schema: self.input.schema(),
            order: self.order.clone(),
            count: self.rows.end,
            batches: Vec::new(),
            rows: 0,
            bytes: 0,
            last_rank: None,
            memory: MemoryConsumer::new(self.name()).register(context.memory_pool()),
        };
        let wanted = self.rows.clone();
        let batch_rows = context.session_config().batch_size().max(1);
        let mut input = self.input.execute(partition, context)?;
        let start = async move {
            while let Some(batch) = input.try_next().await? {
                candidates.add(batch)?;
                if candidates.rows / 2 >= candidates.count.max(1) {
                    candidates.cut_back().await?;
                    tokio::task::yield_now().await;
                }
            }
            let rows = candidates.take_rows()?;
            tokio::task::yield_now().await;
            let output = Output::new(rows, &candidates.order, wanted, candidates.memory).await?;
            Ok::<_, DataFusionError>(stream::try_unfold(output, move |output| output.next_batch(batch_rows)))
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(start).try_flatten())))
    }
}

/// The rows that may be among the first `count`, in order of arrival.
struct Candidates {
    schema: SchemaRef,
    order: LexOrdering,
    count: usize,
    batches: Vec<RecordBatch>,
    rows: usize,
    bytes: usize,
    /// The greatest of the [`first_ranks`] of some `count` rows.
    last_rank: Option<i64>,
    memory: MemoryReservation,
}

impl Candidates {
    fn add(&mut self, mut batch: RecordBatch) -> Result<()> {
        if let Some(last_rank) = self.last_rank
            && let Some(ranks) = first_ranks(&self.order, &batch)?
        {
            batch = retain(&batch, BooleanBuffer::collect_bool(ranks.len(), |row| ranks[row] <= last_rank))?;
        }
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.rows += batch.num_rows();
        self.bytes += batch_bytes(&batch) as usize;
        self.batches.push(batch);
        let has_offsets =
            self.schema.fields().iter().any(|it| matches!(it.data_type(), DataType::Utf8 | DataType::Binary));
        if self.rows > u32::MAX as usize || has_offsets && self.bytes > i32::MAX as usize {
            return resources_err!("out of memory: {} rows are too many to sort in memory; select fewer", self.rows);
        }
        // The batches are freed after they have been copied into one, and before that is sorted.
        let computed_keys = self.order.iter().filter(|key| !key.expr.is::<Column>()).count();
        let working_bytes = self.rows * (WORKING_BYTES_PER_ROW + computed_keys * size_of::<u128>());
        self.memory.try_resize(self.bytes + self.bytes.max(working_bytes))
    }

    fn take_rows(&mut self) -> Result<RecordBatch> {
        self.rows = 0;
        self.bytes = 0;
        let batches = std::mem::take(&mut self.batches);
        Ok(concat_batches(&self.schema, &batches)?)
    }

    /// Keeps only the first `count` rows. There must be more than that.
    async fn cut_back(&mut self) -> Result<()> {
        let rows = self.take_rows()?;
        let mut entries = Entries::new(&rows, &self.order).await?;
        entries.split(0..rows.num_rows(), self.count);
        let mut is_kept = vec![false; rows.num_rows()];
        for entry in &entries.packed[..self.count] {
            is_kept[position(*entry)] = true;
        }
        drop(entries);
        let kept = retain(&rows, BooleanBuffer::from(is_kept))?;
        self.last_rank = None;
        let ranks = first_ranks(&self.order, &kept)?;
        self.add(kept)?;
        self.last_rank = ranks.and_then(|ranks| ranks.into_iter().max());
        Ok(())
    }
}

/// Returns the selected rows. Their string views do not keep the strings of the others in memory.
fn retain(rows: &RecordBatch, selected: BooleanBuffer) -> Result<RecordBatch> {
    let rows = filter_record_batch(rows, &BooleanArray::new(selected, None))?;
    let mut columns = rows.columns().to_vec();
    for column in &mut columns {
        if *column.data_type() == DataType::Utf8View {
            *column = Arc::new(column.as_string_view().gc());
        }
    }
    Ok(RecordBatch::try_new(rows.schema(), columns)?)
}

/// Returns a number for each row that never descends in sort order, or `None` if the first key has no such form.
fn first_ranks(order: &LexOrdering, rows: &RecordBatch) -> Result<Option<Vec<i64>>> {
    let key = order.first();
    let values = key.expr.evaluate(rows)?.into_array(rows.num_rows())?;
    Ok(ordered_keys(&values).map(|keys| ascending_ranks(&keys, key.options)))
}

fn ordered_keys(values: &ArrayRef) -> Option<Int64Array> {
    if ordered::always_has_keys(values.data_type()) { ordered::keys(values.as_ref()) } else { None }
}

/// Returns integers that sort like `values`. Those of a dictionary apply only within this array.
fn integer_keys(values: &ArrayRef) -> Option<Int64Array> {
    let Some(strings) = values.as_dictionary_opt::<Int32Type>() else { return ordered_keys(values) };
    let ranks = rank(strings.values().as_ref(), None).ok()?;
    let keys = strings.keys().values().iter().map(|key| ranks.get(*key as usize).map_or(0, |rank| i64::from(*rank)));
    Some(Int64Array::new(keys.collect(), values.logical_nulls()))
}

/// Yields after a pass over `rows` rows, if it was long. Other queries can then run, and this one can be cancelled.
async fn yield_after(rows: usize) {
    if rows > STEP_ROWS_MAX {
        tokio::task::yield_now().await;
    }
}

fn position(entry: u128) -> usize {
    entry as u32 as usize
}

/// One integer for each row of a batch: its leading sort keys, followed by its position.
struct Entries {
    packed: Vec<u128>,
    /// Compares rows by the keys that were not packed completely.
    other_keys: Option<LexicographicalComparator>,
}

impl Entries {
    async fn new(rows: &RecordBatch, order: &LexOrdering) -> Result<Entries> {
        let mut packed: Vec<u128> = (0..rows.num_rows()).map(|row| row as u128).collect();
        let mut free_bits = u128::BITS - POSITION_BITS;
        let mut other_keys = Vec::new();
        for key in order.iter() {
            let values = key.expr.evaluate(rows)?.into_array(rows.num_rows())?;
            let integers = if other_keys.is_empty() { integer_keys(&values) } else { None };
            if !integers.is_some_and(|integers| pack(&mut packed, &mut free_bits, &integers, key.options)) {
                other_keys.push(SortColumn { values, options: Some(key.options) });
            }
            yield_after(rows.num_rows()).await;
        }
        let other_keys =
            if other_keys.is_empty() { None } else { Some(LexicographicalComparator::try_new(&other_keys)?) };
        Ok(Entries { packed, other_keys })
    }

    /// Reorders `range` so that the entries before the index `middle` sort before the others.
    fn split(&mut self, range: Range<usize>, middle: usize) {
        if middle <= range.start || middle >= range.end {
            return;
        }
        let index = middle - range.start;
        let entries = &mut self.packed[range];
        if let Some(other_keys) = &self.other_keys {
            entries.select_nth_unstable_by(index, |left, right| compare(*left, *right, other_keys));
        } else {
            entries.select_nth_unstable(index);
        }
    }

    fn sort(&mut self, range: Range<usize>) {
        let entries = &mut self.packed[range];
        match &self.other_keys {
            Some(other_keys) => entries.sort_unstable_by(|left, right| compare(*left, *right, other_keys)),
            None => entries.sort_unstable(),
        }
    }
}

fn compare(left: u128, right: u128, other_keys: &LexicographicalComparator) -> Ordering {
    if left >> POSITION_BITS != right >> POSITION_BITS {
        return left.cmp(&right);
    }
    other_keys.compare(position(left), position(right)).then(left.cmp(&right))
}

/// Writes a key into the highest free bits of the entries. Returns whether it fits; otherwise its low bits are omitted.
fn pack(entries: &mut [u128], free_bits: &mut u32, keys: &Int64Array, options: SortOptions) -> bool {
    // The bounds include the arbitrary numbers in place of nulls, which at worst wastes bits.
    let Some((low, high)) = ordered::bounds(keys.values()) else { return true };
    let best = if options.descending { high } else { low };
    // Values count from 1, so that NULL has a code on either side.
    let last_code = u128::from(high.abs_diff(low)) + 2;
    let null_code = if options.nulls_first { 0 } else { last_code };
    let bits = u128::BITS - last_code.leading_zeros();
    let omitted_bits = bits.saturating_sub(*free_bits);
    *free_bits -= bits - omitted_bits;
    let shift = POSITION_BITS + *free_bits;
    for (row, (entry, key)) in entries.iter_mut().zip(keys.values().iter()).enumerate() {
        let code = if keys.is_null(row) { null_code } else { u128::from(key.abs_diff(best)) + 1 };
        *entry |= (code >> omitted_bits) << shift;
    }
    omitted_bits == 0
}

/// Sorts the wanted rows in steps, as they are consumed.
struct Output {
    rows: RecordBatch,
    entries: Entries,
    /// The entries that are sorted and have not been returned.
    sorted: Range<usize>,
    /// The ends of the unsorted ranges that follow, the nearest last. Each range sorts before the next.
    ends: Vec<usize>,
    _memory: MemoryReservation,
}

impl Output {
    async fn new(
        rows: RecordBatch,
        order: &LexOrdering,
        wanted: Range<usize>,
        memory: MemoryReservation,
    ) -> Result<Output> {
        let mut entries = Entries::new(&rows, order).await?;
        let end = wanted.end.min(rows.num_rows());
        let start = wanted.start.min(end);
        entries.split(0..rows.num_rows(), end);
        yield_after(rows.num_rows()).await;
        entries.split(0..end, start);
        Ok(Output { rows, entries, sorted: start..start, ends: vec![end], _memory: memory })
    }

    async fn next_batch(mut self, rows_max: usize) -> Result<Option<(RecordBatch, Output)>> {
        while self.sorted.is_empty() {
            let Some(end) = self.ends.pop() else { return Ok(None) };
            let range = self.sorted.end..end;
            if range.len() > STEP_ROWS_MAX {
                let middle = range.start + range.len() / 2;
                self.entries.split(range, middle);
                self.ends.extend([end, middle]);
            } else {
                self.entries.sort(range.clone());
                self.sorted = range;
            }
            tokio::task::yield_now().await;
        }
        let end = self.sorted.end.min(self.sorted.start + rows_max);
        let positions = self.entries.packed[self.sorted.start..end].iter().map(|entry| *entry as u32);
        let batch = take_record_batch(&self.rows, &UInt32Array::from_iter_values(positions))?;
        self.sorted.start = end;
        Ok(Some((batch, self)))
    }
}

//! Conditions of a leaf whose values are computed by another part of the plan.
//!
//! - A comparison with a scalar subquery moves into the leaf, because the subquery runs first.
//! - A hash join reads its build side first, so the leaf of the other side can omit rows that have none of its keys.
//!   This is known as sideways information passing. A short list of keys is sent to all nodes, which skip whole series
//!   by it. Many integers form a bitmap that only the Leader's own scan uses.
//! - If the join also limits the time to a period for each key, the Leader's own scan skips the zones outside all periods.
//!
//! A leaf completes its predicate when it is first polled. Keys that are not known by then are ignored, so no leaf waits.

use std::collections::{BTreeSet, HashSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use arrow::array::{Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue, Statistics};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, in_list, lit};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use overlay_columnar::key_set::KeySet;
use overlay_core::stats::{Bounds, unix_seconds};
use overlay_sql::walk::Walk;
use parking_lot::Mutex;

use super::unary_operator::unary_operator;
use crate::aggregation::encode_as_integers;
use crate::batches::batch_of;
use crate::range_predicate::RangePredicate;
use crate::scan::key_filter::KeyFilter;
use crate::summary::ticks_of;

/// The most rows and bytes of a build side whose keys are listed. Each key costs about a microsecond per node.
const KEY_ROWS_MAX: usize = 4096;
const KEY_BYTES_MAX: usize = 1 << 20;

/// The most rows whose keys are listed for a field of integers. The Leader's own scan is as fast without a list.
const FIELD_KEY_ROWS_MAX: usize = 256;

/// The most rows of a build side whose integers form a bitmap. They are kept until the side ends, and are freed before
/// the join allocates its hash table.
const BITMAP_ROWS_MAX: usize = 1 << 22;

type Plan = Arc<dyn ExecutionPlan>;

/// A condition on the columns of a leaf's table.
#[derive(Debug, Clone)]
pub enum LateCondition {
    /// Contains scalar subqueries, or the lookups of a join.
    Filter(Arc<dyn PhysicalExpr>),
    /// A later join drops the rows that do not have one of these keys.
    JoinKeys(Column, Arc<OnceLock<Keys>>),
}

/// The keys of a build side.
#[derive(Debug)]
pub enum Keys {
    List(Vec<ScalarValue>, Option<KeyPeriods>),
    Bitmap(Arc<KeySet>),
}

/// The period of time that each row of a build side can match.
#[derive(Debug)]
pub struct KeyPeriods {
    /// The column of the leaf's table that is compared with the periods. It is a timestamp.
    time: usize,
    /// The columns of the build side that have the first and the last time, as timestamps.
    columns: [usize; 2],
    /// The key and the Unix seconds of each row. A NULL time matches nothing, so its seconds are arbitrary.
    rows: Vec<(ScalarValue, Bounds<i64>)>,
}

impl KeyPeriods {
    /// Prepares for a join that requires the table column `time` to be between two `columns` of the build side.
    pub fn new(time: usize, columns: [usize; 2]) -> KeyPeriods {
        KeyPeriods { time, columns, rows: Vec::new() }
    }

    fn add(&mut self, key: &ScalarValue, rows: &RecordBatch, row: usize) -> Result<()> {
        let [min, max] = self.columns.map(|column| {
            let times = rows.column(column);
            encode_as_integers(times).map(|keys| unix_seconds(keys.value(row), times.data_type()))
        });
        self.rows.push((key.clone(), Bounds { min: min?, max: max? }));
        Ok(())
    }
}

impl LateCondition {
    /// Returns conditions of which every row that the join keeps meets one, if its keys have periods.
    pub(super) fn needed_ranges(&self, table: &Schema) -> Option<Arc<[RangePredicate]>> {
        let LateCondition::JoinKeys(column, keys) = self else { return None };
        let Keys::List(_, Some(KeyPeriods { time, rows, .. })) = keys.get()? else { return None };
        let ticks = ticks_of(table.field(*time).data_type());
        let mut ranges = Vec::new();
        for (key, seconds) in rows.iter().filter(|(key, _)| !key.is_null()) {
            let mut range = RangePredicate::default();
            // The join may have rounded the time to another unit.
            let [low, high] = [seconds.min.saturating_sub(1), seconds.max.saturating_add(1)];
            range.insert_number(*time, low.saturating_mul(ticks), high.saturating_mul(ticks));
            if let Some(Some(text)) = key.try_as_str() {
                range.insert_text(column.index(), vec![text.to_owned()]);
            } else if key.data_type().is_signed_integer()
                && let Ok(ScalarValue::Int64(Some(number))) = key.cast_to(&DataType::Int64)
            {
                range.insert_number(column.index(), number, number);
            }
            ranges.push(range);
        }
        Some(ranges.into())
    }

    /// Returns the condition with the values that are known now, or `None` if it is only an optimization and has none.
    pub(super) fn resolve(&self, table: &Schema) -> Result<Option<Arc<dyn PhysicalExpr>>> {
        match self {
            LateCondition::Filter(condition) => with_constants_evaluated(Arc::clone(condition)).map(Some),
            LateCondition::JoinKeys(column, keys) => {
                let column = Arc::new(column.clone());
                match keys.get() {
                    Some(Keys::List(keys, _)) => in_keys(column, keys, table).map(Some),
                    Some(Keys::Bitmap(keys)) => Ok(Some(Arc::new(KeyFilter { column, keys: Arc::clone(keys) }))),
                    None => Ok(None),
                }
            }
        }
    }
}

/// Returns the condition that `column` has one of the `keys`, which may be wider integers or other kinds of strings.
fn in_keys(column: Arc<Column>, keys: &[ScalarValue], table: &Schema) -> Result<Arc<dyn PhysicalExpr>> {
    let data_type = column.data_type(table)?;
    let mut literals = Vec::with_capacity(keys.len());
    for key in keys {
        match key.cast_to(&data_type) {
            Ok(key) => literals.push(lit(key)),
            // No row has a key that is out of the column's range.
            Err(_) if data_type.is_integer() && key.data_type().is_integer() => {}
            Err(error) => return Err(error),
        }
    }
    if literals.is_empty() { Ok(lit(false)) } else { in_list(column, literals, &false, table) }
}

impl fmt::Display for LateCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LateCondition::Filter(condition) => write!(f, "{condition}"),
            LateCondition::JoinKeys(column, keys) => match keys.get() {
                Some(Keys::List(keys, _)) => write!(f, "{column} IN ({} join keys)", keys.len()),
                Some(Keys::Bitmap(_)) => write!(f, "{column} IN (bitmap of join keys)"),
                None => write!(f, "{column} IN (join keys, if they are few)"),
            },
        }
    }
}

/// Replaces each part that reads no column by its value. A part that fails is left to fail on a row that needs it.
fn with_constants_evaluated(condition: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
    let row = batch_of(Vec::new(), 1)?;
    let evaluate = |part: &Arc<dyn PhysicalExpr>| ScalarValue::try_from_array(&part.evaluate(&row)?.into_array(1)?, 0);
    let rewritten = condition.transform_down(|part| {
        let is_constant = collect_columns(&part).is_empty() && has_subquery(&part);
        Ok(match is_constant.then(|| evaluate(&part)) {
            Some(Ok(value)) => Transformed::yes(lit(value)),
            _ => Transformed::no(part),
        })
    });
    rewritten.data()
}

/// Returns whether an expression contains a scalar subquery.
pub fn has_subquery(expr: &Arc<dyn PhysicalExpr>) -> bool {
    expr.exists(|part| Ok(part.is::<ScalarSubqueryExpr>())).unwrap_or(false)
}

/// Gathers the keys of all partitions of a build side.
#[derive(Debug)]
struct KeyCollector {
    key: Arc<dyn PhysicalExpr>,
    list_rows_max: usize,
    /// Set once all partitions have ended, unless they exceed the limits.
    published: Arc<OnceLock<Keys>>,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// `None` if the list would be too long.
    list: Option<HashSet<ScalarValue>>,
    list_bytes: usize,
    /// They grow only while there is a list.
    periods: Option<KeyPeriods>,
    /// The keys for the bitmap. `None` if they are not integers, are too many, or do not fit in memory.
    integers: Option<Vec<Int64Array>>,
    rows: usize,
    ended_partitions: BTreeSet<usize>,
}

impl KeyCollector {
    /// Adds the keys of `rows`, and charges those for the bitmap to `memory`.
    fn add(&self, rows: &RecordBatch, memory: &MemoryReservation) -> Result<()> {
        let progress = &mut *self.progress.lock();
        progress.rows += rows.num_rows();
        progress.list.take_if(|_| progress.rows > self.list_rows_max);
        let bytes = rows.num_rows() * size_of::<i64>();
        if progress.integers.is_none() || progress.rows > BITMAP_ROWS_MAX || memory.try_grow(bytes).is_err() {
            progress.integers = None;
            memory.free();
        }
        if progress.list.is_none() && progress.integers.is_none() {
            return Ok(());
        }
        let values = self.key.evaluate(rows)?.into_array(rows.num_rows())?;
        if let Some(integers) = &mut progress.integers {
            integers.push(encode_as_integers(&values)?);
        }
        for row in 0..rows.num_rows() {
            let Some(list) = &mut progress.list else { break };
            let key = ScalarValue::try_from_array(&values, row)?;
            progress.list_bytes += key.size();
            if let Some(periods) = &mut progress.periods {
                periods.add(&key, rows, row)?;
            }
            list.extend((!key.is_null()).then_some(key));
            progress.list.take_if(|_| progress.list_bytes > KEY_BYTES_MAX);
        }
        Ok(())
    }

    fn end(&self, partition: usize, partition_count: usize) {
        let mut progress = self.progress.lock();
        progress.ended_partitions.insert(partition);
        if progress.ended_partitions.len() < partition_count {
            return;
        }
        let integers = progress.integers.take();
        let keys = match (progress.list.take().map(Vec::from_iter), integers) {
            (Some(mut keys), _) => {
                // The same keys must give the same request, which the host cache may have answered before.
                keys.sort_by(|a, b| a.partial_cmp(b).unwrap_or(std::cmp::Ordering::Equal));
                Keys::List(keys, progress.periods.take())
            }
            (None, Some(integers)) => Keys::Bitmap(Arc::new(KeySet::from_keys(&integers))),
            (None, None) => return,
        };
        self.published.get_or_init(|| keys);
    }
}

/// Returns its input unchanged, and publishes the keys in it.
#[derive(Debug)]
pub struct KeysExec {
    input: Plan,
    collector: Arc<KeyCollector>,
    properties: Arc<PlanProperties>,
}

impl KeysExec {
    /// Creates an operator that sets `published` to the values of `key` in `input`. `is_tag` says whether they are
    /// compared with a tag, for which a list is better than a bitmap.
    ///
    /// # Errors
    ///
    /// Fails if `key` is not an expression over `input`.
    pub fn publishing(
        input: Plan,
        key: Arc<dyn PhysicalExpr>,
        is_tag: bool,
        periods: Option<KeyPeriods>,
        published: Arc<OnceLock<Keys>>,
    ) -> Result<KeysExec> {
        let is_integer = key.data_type(&input.schema())?.is_integer();
        let list_rows_max = if is_tag || !is_integer { KEY_ROWS_MAX } else { FIELD_KEY_ROWS_MAX };
        let integers = is_integer.then(Vec::new);
        let progress = Mutex::new(Progress { list: Some(HashSet::new()), periods, integers, ..Progress::default() });
        Ok(KeysExec::new(input, Arc::new(KeyCollector { key, list_rows_max, published, progress })))
    }

    fn new(input: Plan, collector: Arc<KeyCollector>) -> KeysExec {
        KeysExec { properties: Arc::clone(input.properties()), input, collector }
    }
}

impl DisplayAs for KeysExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeysExec: {}", self.collector.key)
    }
}

impl ExecutionPlan for KeysExec {
    unary_operator!("KeysExec", |this, input| KeysExec::new(input, Arc::clone(&this.collector)));

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let partition_count = self.properties.partitioning.partition_count();
        let memory = MemoryConsumer::new(self.name()).register(context.memory_pool());
        let state = (self.input.execute(partition, context)?, Arc::clone(&self.collector), memory);
        let batches = stream::try_unfold(state, move |(mut input, collector, memory)| async move {
            let batch = input.try_next().await?;
            match &batch {
                Some(rows) => collector.add(rows, &memory)?,
                None => collector.end(partition, partition_count),
            }
            Ok(batch.map(|rows| (rows, (input, collector, memory))))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.fuse())))
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(partition)]
    }

    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        Ok(inputs.first().cloned().unwrap_or_else(|| Arc::new(Statistics::new_unknown(&self.schema()))))
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::ArrayRef;
    use datafusion::datasource::memory::MemorySourceConfig;
    use datafusion::execution::runtime_env::RuntimeEnvBuilder;
    use datafusion::physical_plan::collect;

    use super::*;

    #[tokio::test]
    async fn bitmap_is_dropped_beyond_its_rows_or_memory() {
        for (rows, bytes_max, has_bitmap) in [
            (1000, 8000, true),
            (1001, 8000, false),
            (BITMAP_ROWS_MAX, 1 << 30, true),
            (BITMAP_ROWS_MAX + 1, 1 << 30, false),
        ] {
            let keys: ArrayRef = Arc::new(Int64Array::new_null(rows));
            let batch = RecordBatch::try_from_iter([("k", keys)]).unwrap();
            let schema = batch.schema();
            let input = MemorySourceConfig::try_new_exec(&[vec![batch]], schema, None).unwrap();
            let published: Arc<OnceLock<Keys>> = Arc::default();
            let key = Arc::new(Column::new("k", 0));
            let plan = KeysExec::publishing(input, key, false, None, Arc::clone(&published)).unwrap();
            let runtime = RuntimeEnvBuilder::new().with_memory_limit(bytes_max, 1.0).build_arc().unwrap();
            let output = collect(Arc::new(plan), Arc::new(TaskContext::default().with_runtime(runtime))).await.unwrap();
            assert_eq!(output.iter().map(RecordBatch::num_rows).sum::<usize>(), rows);
            assert_eq!(published.get().is_some(), has_bitmap, "{rows}");
        }
    }
}

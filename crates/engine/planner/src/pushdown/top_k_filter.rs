//! Discards most rows before a window or a sort of which only the first rows are wanted.
//!
//! In `… row_number() OVER (PARTITION BY sensor ORDER BY pm DESC) AS n … WHERE n <= 3`, a row cannot qualify once three
//! others of its sensor sort before it. [`TopKFilterExec`] drops such rows as they pass, and the window then sorts and
//! numbers the few that remain. Every row that qualifies remains together with all rows before it, so its number is
//! unchanged, and every other row still has three before it.
//!
//! The first rows of a partition always pass, so the rows that have passed are tested again at the end of the input.
//!
//! A sort with a limit is a window with one partition. DataFusion's own top-k rebuilds its heap for every batch that
//! changes it, so the remaining rows are collected into full batches.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::compute::{BatchCoalescer, filter_record_batch};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal};
use datafusion::physical_expr::window::StandardWindowExpr;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr, PhysicalSortExpr, split_conjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::WindowUDFExpr;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use overlay_columnar::ordered;
use overlay_core::table::dictionary_type;
use overlay_engine::aggregation::merge::GroupMerger;
use overlay_engine::batches::schema_of;
use overlay_engine::execution::ranked_rows::RankedRows;
use overlay_engine::execution::unary_operator::unary_operator;
use overlay_engine::execution::window_memory::window_functions;
use overlay_sql::walk::Walk;

use crate::pushdown::scan_source::{ScanSource, substitute, without_string_cast};
use crate::pushdown::top_k::LIMIT_MAX;

/// The most rows per partition of a window. Inserting one among the best takes time in proportion to it.
const COUNT_MAX: usize = 128;

/// The most memory of one stream. With more partitions than fit in it, further rows pass unfiltered.
const MEMORY_BYTES_MAX: usize = 64 << 20;

/// The most memory of the rows that one stream keeps for their second test. Further rows are tested only once.
const DEFERRED_BYTES_MAX: usize = 32 << 20;

/// The number of partitions from which their first rows are worth a second test.
const MANY_PARTITIONS: usize = 1024;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Inserts the operator below each eligible window, and each sort that could not be pushed down. Must run before
/// other sorts and exchanges are inserted.
pub(crate) fn optimize(plan: Plan) -> Result<Plan> {
    let rewrite = |plan: &Plan| {
        if let Some(sort) = plan.downcast_ref::<SortExec>() {
            // Another input may already be sorted, and then need not be read to its end.
            ScanSource::new(sort.input(), &|_| None)?;
            let count = sort.fetch().filter(|count| (1..=LIMIT_MAX).contains(count))?;
            let top_k = TopK { keys: Vec::new(), order: sort.expr().first().clone(), count };
            return with_input(plan, top_k.above_or_in(sort.input())?);
        }
        let filter = plan.downcast_ref::<FilterExec>()?;
        let mut bounds = split_conjunction(filter.predicate()).into_iter().filter_map(upper_bound);
        let input = bounds.find_map(|(column, count)| below_window(filter.input(), column, count))?;
        with_input(plan, input)
    };
    plan.transform_down(|plan| Ok(rewrite(&plan).map_or(Transformed::no(plan), Transformed::yes))).data()
}

fn with_input(plan: &Plan, input: Plan) -> Option<Plan> {
    replace_children_if_necessary(Arc::clone(plan), vec![input]).ok()
}

/// Returns the column and the count of a condition such as `n <= 3`.
fn upper_bound(condition: &Expr) -> Option<(usize, usize)> {
    let comparison = condition.downcast_ref::<BinaryExpr>()?;
    let column = integer_column(comparison.left())?;
    let constant = comparison.right().downcast_ref::<Literal>()?.value();
    let ScalarValue::UInt64(Some(count)) = constant.cast_to(&DataType::UInt64).ok()? else { return None };
    let is_bound = matches!(comparison.op(), Operator::Lt | Operator::LtEq | Operator::Eq);
    Some((column, usize::try_from(count).ok().filter(|count| is_bound && (1..=COUNT_MAX).contains(count))?))
}

fn integer_column(expr: &Expr) -> Option<usize> {
    let cast = expr.downcast_ref::<CastExpr>().filter(|cast| cast.cast_type().is_integer());
    cast.map_or(expr, CastExpr::expr).downcast_ref::<Column>().map(Column::index)
}

/// Returns `plan` with the operator, if its output `column` is the only function of a window and numbers the rows.
fn below_window(plan: &Plan, column: usize, count: usize) -> Option<Plan> {
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        let column = integer_column(&projection.expr()[column].expr)?;
        return with_input(plan, below_window(projection.input(), column, count)?);
    }
    let [window] = window_functions(plan) else { return None };
    let function = window.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr();
    let name = function.as_any().downcast_ref::<WindowUDFExpr>()?.fun().name();
    let input = plan.children()[0];
    (matches!(name, "row_number" | "rank") && column == input.schema().fields().len()).then_some(())?;
    let top_k = TopK { keys: window.partition_by().to_vec(), order: window.order_by().first()?.clone(), count };
    with_input(plan, top_k.above_or_in(input)?)
}

/// The first `count` rows in `order` for each value of `keys`.
#[derive(Debug, Clone)]
struct TopK {
    keys: Vec<Expr>,
    /// The first sort key. Rows that it does not tell apart are all retained.
    order: PhysicalSortExpr,
    count: usize,
}

impl TopK {
    /// Applies the selection to `plan`, if possible below its projections, where strings are still encoded.
    fn above_or_in(&self, plan: &Plan) -> Option<Plan> {
        let below_projection = || {
            let projection = plan.downcast_ref::<ProjectionExec>()?;
            let columns = Vec::from_iter(projection.expr().iter().map(|column| Arc::clone(&column.expr)));
            let rows = projection.input().schema();
            let key = |key| Some(without_string_cast(substitute(key, &columns)?, &rows));
            let order = PhysicalSortExpr::new(substitute(&self.order.expr, &columns)?, self.order.options);
            let top_k = TopK { keys: self.keys.iter().map(key).collect::<Option<_>>()?, order, count: self.count };
            with_input(plan, top_k.above_or_in(projection.input())?)
        };
        let has_type = |expr: &Expr, test: fn(&DataType) -> bool| {
            !is_volatile(expr) && expr.data_type(&plan.schema()).is_ok_and(|data_type| test(&data_type))
        };
        let is_key = |it: &DataType| ordered::always_has_keys(it) || it.is_string() || *it == dictionary_type();
        let is_supported =
            has_type(&self.order.expr, ordered::always_has_keys) && self.keys.iter().all(|it| has_type(it, is_key));
        is_supported.then(|| {
            below_projection().unwrap_or_else(|| Arc::new(TopKFilterExec::new(Arc::clone(plan), self.clone())))
        })
    }
}

/// Returns a superset of the first rows of each partition.
#[derive(Debug)]
struct TopKFilterExec {
    input: Plan,
    top_k: TopK,
    properties: Arc<PlanProperties>,
}

impl TopKFilterExec {
    fn new(input: Plan, top_k: TopK) -> TopKFilterExec {
        let properties =
            PlanProperties::clone(input.properties()).with_eq_properties(EquivalenceProperties::new(input.schema()));
        TopKFilterExec { input, top_k, properties: Arc::new(properties) }
    }
}

impl DisplayAs for TopKFilterExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TopK { keys, order, count } = &self.top_k;
        let keys: Vec<String> = keys.iter().map(ToString::to_string).collect();
        write!(f, "TopKFilterExec: first {count} by {order} for each [{}]", keys.join(", "))
    }
}

impl ExecutionPlan for TopKFilterExec {
    unary_operator!("TopKFilterExec", |this, input| TopKFilterExec::new(input, this.top_k.clone()));

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let encoded_type = |key: &Expr| Ok(GroupMerger::key_type(&key.data_type(&self.schema())?));
        let key_types = self.top_k.keys.iter().map(encoded_type).collect::<Result<Vec<_>>>()?;
        let mut selection = Some(Selection {
            top_k: self.top_k.clone(),
            partitions: GroupMerger::new(&schema_of(key_types.into_iter()), self.top_k.keys.len(), &[]),
            best: Vec::new(),
            memory: MemoryConsumer::new(self.name()).register(context.memory_pool()),
        });
        let mut retained = BatchCoalescer::new(self.schema(), context.session_config().batch_size().max(1));
        let mut deferred: Vec<RecordBatch> = Vec::new();
        let deferred_memory = MemoryConsumer::new(self.name()).register(context.memory_pool());
        let input = self.input.execute(partition, context)?.map_ok(Some).chain(stream::iter([Ok(None)]));
        let batches = input.map(move |rows| -> Result<_> {
            let mut output: Vec<Result<RecordBatch>> = Vec::new();
            let Some(rows) = rows? else {
                for rows in std::mem::take(&mut deferred) {
                    retained.push_batch(match &mut selection {
                        Some(selection) => selection.filter(&rows, false)?,
                        None => rows,
                    })?;
                }
                retained.finish_buffered_batch()?;
                output.extend(std::iter::from_fn(|| retained.next_completed_batch().map(Ok)));
                return Ok(stream::iter(output));
            };
            selection.take_if(|selection| !selection.reserve(rows.num_rows()));
            retained.push_batch(match &mut selection {
                Some(selection) => selection.filter(&rows, true)?,
                None => rows,
            })?;
            while let Some(rows) = retained.next_completed_batch() {
                let bytes = deferred_memory.size() + rows.get_array_memory_size();
                let has_partitions = selection.as_ref().is_some_and(|it| it.partitions.len() >= MANY_PARTITIONS);
                if has_partitions && bytes <= DEFERRED_BYTES_MAX && deferred_memory.try_resize(bytes).is_ok() {
                    deferred.push(rows);
                } else {
                    output.push(Ok(rows));
                }
            }
            Ok(stream::iter(output))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten())))
    }
}

/// The state of one stream.
struct Selection {
    top_k: TopK,
    partitions: GroupMerger,
    /// The best `top_k.count` ranks of each partition so far, the worst first. A rank ascends in sort order.
    best: Vec<i64>,
    memory: MemoryReservation,
}

impl Selection {
    /// Returns whether there is memory for the partitions of `rows` further rows.
    fn reserve(&self, rows: usize) -> bool {
        let rows = if self.top_k.keys.is_empty() { 1 } else { rows };
        // A vector that doubles keeps its old slots until the elements have moved.
        let best_bytes = 3 * (self.best.len() + rows * self.top_k.count) * size_of::<i64>();
        let bytes = self.partitions.memory_bytes(rows) + best_bytes;
        bytes <= MEMORY_BYTES_MAX && self.memory.try_resize(bytes).is_ok()
    }

    /// Returns the rows that may be among the first. Rows must be passed only once as new.
    fn filter(&mut self, rows: &RecordBatch, are_new: bool) -> Result<RecordBatch> {
        let TopK { keys, order, count } = &self.top_k;
        let evaluate = |expr: &Expr| expr.evaluate(rows)?.into_array(rows.num_rows());
        let keys =
            keys.iter().map(|key| Ok(GroupMerger::encode_key(&evaluate(key)?)?)).collect::<Result<Vec<ArrayRef>>>()?;
        let partitions = self.partitions.group_ids(&keys, rows.num_rows())?;
        self.best.resize(self.partitions.len() * count, i64::MAX);

        let ranked = RankedRows::new(&evaluate(&order.expr)?, order.options, partitions)?;
        if are_new {
            ranked.insert_into(&mut self.best, *count);
        }
        let retained = ranked.are_among(&self.best, *count);
        Ok(filter_record_batch(rows, &BooleanArray::new(retained, None))?)
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{FixedSizeBinaryArray, Int64Array};
    use datafusion::datasource::memory::MemorySourceConfig;
    use datafusion::physical_plan::collect;
    use datafusion::prelude::SessionConfig;

    use super::*;

    /// Returns a row with `value` for each partition. Four such batches fit in [`DEFERRED_BYTES_MAX`], but five do not.
    fn wide_batch(value: i64) -> RecordBatch {
        let width = DEFERRED_BYTES_MAX / 4 / MANY_PARTITIONS - 64;
        let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(0..MANY_PARTITIONS as i64));
        let values: ArrayRef = Arc::new(Int64Array::from_value(value, MANY_PARTITIONS));
        let bytes = vec![0_u8; width * MANY_PARTITIONS];
        let padding: ArrayRef = Arc::new(FixedSizeBinaryArray::new(width as i32, bytes.into(), None));
        RecordBatch::try_from_iter([("key", keys), ("value", values), ("padding", padding)]).unwrap()
    }

    #[tokio::test]
    async fn rows_beyond_the_memory_limit_are_tested_once() {
        // Each batch supersedes all earlier ones. The first four are deferred, and fail their second test.
        for (input_batches, output_batches) in [(5, 1), (6, 2)] {
            let batches: Vec<RecordBatch> = (0..input_batches).rev().map(wide_batch).collect();
            let schema = batches[0].schema();
            let input = MemorySourceConfig::try_new_exec(&[batches], schema, None).unwrap();
            let key: Expr = Arc::new(Column::new("key", 0));
            let order = PhysicalSortExpr::new_default(Arc::new(Column::new("value", 1)));
            let plan = TopKFilterExec::new(input, TopK { keys: vec![key], order, count: 1 });
            let config = SessionConfig::new().with_batch_size(MANY_PARTITIONS);
            let context = TaskContext::default().with_session_config(config);
            let output = collect(Arc::new(plan), Arc::new(context)).await.unwrap();
            assert_eq!(output.iter().map(RecordBatch::num_rows).sum::<usize>(), output_batches * MANY_PARTITIONS);
        }
    }
}

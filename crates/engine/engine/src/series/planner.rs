//! Replaces the windows, groupings and joins that can be computed one series at a time.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{JoinSide, JoinType, NullEquality, Result, ScalarValue};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateMode, aggregate_expressions};
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::joins::utils::ColumnIndex;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::union::UnionExec;
use overlay_columnar::ordered;
use overlay_core::table::dictionary_type;
use overlay_sql::walk::Walk;

use super::aggregate::{AggregateCall, GroupKey, SeriesAggregate};
use super::buffer::SeriesInput;
use super::gap_fill::FilledAggregate;
use super::join::SeriesJoin;
use super::sorted_gap_fill::GapFillExec;
use super::window::SeriesWindow;
use super::{SeriesExec, SeriesOperation};
use crate::aggregation::has_at_most;
use crate::execution::aggregate_stages::first_stage;
use crate::execution::leaf::OverlayScanExec;
use crate::execution::window_memory::window_functions;

/// The most nodes of a column's expression over the input. A statement has at most 500 operators.
const SUBSTITUTED_NODES_MAX: usize = 2048;

/// The most rows of a window with arbitrary partition keys. Ten partitions then take about 0.1 s and 200 MB each.
const FEW_ROWS_MAX: usize = 1 << 23;

/// The number of strings from which any tag counts as dividing the rows into many series.
const MANY_SERIES: usize = 128;

/// Replaces all eligible operators. Must run before DataFusion's rules insert sorts and exchanges.
pub fn optimize(plan: Arc<dyn ExecutionPlan>, threads: usize) -> Result<Arc<dyn ExecutionPlan>> {
    replace(plan, threads, |plan| {
        window(plan).or_else(|| gap_fill(plan)).or_else(|| aggregate(plan)).or_else(|| join(plan))
    })
}

/// Like [`optimize`] for one thread, but keeps the windows and groupings, whose usual plans can spill to disk.
pub fn optimize_joins(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    replace(plan, 1, join)
}

fn replace(
    plan: Arc<dyn ExecutionPlan>,
    threads: usize,
    replacement: fn(&Arc<dyn ExecutionPlan>) -> Option<Replacement>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let rewritten = plan.transform_down(|plan| {
        Ok(match replacement(&plan) {
            Some((sources, operation)) => {
                let sources = sources.into_iter().map(|source| (source.child, source.input)).collect();
                Transformed::yes(Arc::new(SeriesExec::new(sources, operation, plan.schema(), threads)) as _)
            }
            None => Transformed::no(plan),
        })
    });
    rewritten.data()
}

type Replacement = (Vec<Source>, Arc<dyn SeriesOperation>);

fn window(plan: &Arc<dyn ExecutionPlan>) -> Option<Replacement> {
    let functions = window_functions(plan);
    let first = functions.first()?;
    let has_one_window = functions
        .iter()
        .all(|function| function.partition_by() == first.partition_by() && function.order_by() == first.order_by());
    let input = plan.children()[0];
    let has_keys = |source: &Source| first.partition_by().iter().all(|key| source.key(key).is_some());
    let mut source = Source::below_projections(input).filter(has_keys).unwrap_or_else(|| Source::new(input));
    for key in first.partition_by() {
        source.add_key(source.key(key)?);
    }
    source.input.is_read.fill(true);
    let operation = SeriesWindow { functions: functions.to_vec(), schema: plan.schema() };
    let has_short_series = source.has_many_series() || !source.input.keys.is_empty() && source.has_few_rows();
    (has_one_window && has_short_series).then(|| (vec![source], Arc::new(operation) as _))
}

fn gap_fill(plan: &Arc<dyn ExecutionPlan>) -> Option<Replacement> {
    let GapFillExec { input, filler, .. } = plan.downcast_ref()?;
    let mut input = input;
    let mut bucket = filler.bucket;
    let mut projections = Vec::new();
    while let Some(projection) = input.downcast_ref::<ProjectionExec>() {
        bucket = projection.expr()[bucket].expr.downcast_ref::<Column>()?.index();
        projections.insert(0, projection.expr().iter().map(|column| Arc::clone(&column.expr)).collect());
        input = projection.input();
    }
    let (source, aggregate) = series_aggregate(input)?;
    // With any further key, the rows that belong together would not be adjacent.
    let other_keys = (0..aggregate.keys.len()).filter(|key| matches!(aggregate.keys[*key], GroupKey::Other(_)));
    let is_eligible = other_keys.eq([bucket]);
    is_eligible
        .then(|| (vec![source], Arc::new(FilledAggregate { aggregate, projections, filler: Arc::clone(filler) }) as _))
}

fn aggregate(plan: &Arc<dyn ExecutionPlan>) -> Option<Replacement> {
    let (mut source, aggregate) = series_aggregate(plan)?;
    let leaf = source.child.downcast_ref::<OverlayScanExec>()?;
    // Without a unique key, several rows of a series may be the latest.
    if leaf.table().has_unique_key
        && aggregate.has_one_row_per_series()
        && aggregate.calls.iter().all(|call| reads_only_latest_row(call, &source, leaf))
    {
        source.child = Arc::new(leaf.with_only_latest_rows());
    }
    Some((vec![source], Arc::new(aggregate)))
}

/// Returns whether the result of `call` depends only on the row of its group that has the greatest time.
fn reads_only_latest_row(call: &AggregateCall, source: &Source, leaf: &OverlayScanExec) -> bool {
    let is_time = |expr: &Arc<dyn PhysicalExpr>| {
        source.key(expr).is_some_and(|(_, column)| Some(leaf.projection()[column]) == leaf.table().time_column())
    };
    let is_true = |filter: &Arc<dyn PhysicalExpr>| {
        filter.downcast_ref::<Literal>().is_some_and(|literal| *literal.value() == ScalarValue::Boolean(Some(true)))
    };
    if call.function.ignore_nulls() || !call.filter.as_ref().is_none_or(is_true) {
        return false;
    }
    match (call.function.fun().name(), call.function.order_bys().first()) {
        ("first_value", Some(order)) => order.options.descending && is_time(&order.expr),
        ("last_value", Some(order)) => !order.options.descending && is_time(&order.expr),
        ("max", None) => call.operands.first().is_some_and(is_time),
        _ => false,
    }
}

fn series_aggregate(plan: &Arc<dyn ExecutionPlan>) -> Option<(Source, SeriesAggregate)> {
    let aggregate = first_stage(plan).filter(|aggregate| aggregate.group_expr().is_single())?;
    let mut source = Source::of_leaf(aggregate.input())?;
    let mut keys = Vec::new();
    for (expr, _) in aggregate.group_expr().expr() {
        keys.push(match source.tag_key(expr) {
            Some(key) => GroupKey::Series(source.add_key(key)),
            None => {
                source.mark_read(expr);
                GroupKey::Other(Arc::clone(expr))
            }
        });
    }
    let operands = aggregate_expressions(aggregate.aggr_expr(), &AggregateMode::Single, 0).ok()?;
    let mut calls = Vec::new();
    for ((function, filter), operands) in aggregate.aggr_expr().iter().zip(aggregate.filter_expr()).zip(operands) {
        if function.order_sensitivity().hard_requires() {
            return None;
        }
        operands.iter().chain(filter).for_each(|expr| source.mark_read(expr));
        calls.push(AggregateCall { function: Arc::clone(function), operands, filter: filter.clone() });
    }
    // Without further keys, a series is read in parts and may have any length.
    let is_eligible = source.input.keys.len() == keys.len() && !keys.is_empty() || source.has_many_series();
    is_eligible.then(|| (source, SeriesAggregate { keys, calls, schema: plan.schema() }))
}

fn join(plan: &Arc<dyn ExecutionPlan>) -> Option<Replacement> {
    let join = plan.downcast_ref::<HashJoinExec>()?;
    let is_left = match join.join_type() {
        JoinType::Inner => false,
        JoinType::Left if join.filter().is_none() => true,
        _ => return None,
    };
    let mut left = Source::of_leaf(join.left())?;
    let mut right = Source::of_leaf(join.right())?;
    let mut others = Vec::new();
    for (left_expr, right_expr) in join.on() {
        match left.tag_key(left_expr).zip(right.tag_key(right_expr)) {
            Some((left_key, right_key)) if left.type_of(left_expr)? == right.type_of(right_expr)? => {
                left.add_key(left_key);
                right.add_key(right_key);
            }
            _ => others.push([Arc::clone(left_expr), Arc::clone(right_expr)]),
        }
    }
    let [on] = <[_; 1]>::try_from(others).ok()?;
    let value_type = left.type_of(&on[0]).filter(ordered::always_has_keys)?;
    let is_plain = join.null_equality() == NullEquality::NullEqualsNothing && plan.fetch().is_none();
    if !is_plain || right.type_of(&on[1])? != value_type || !left.has_many_series() || !right.has_many_series() {
        return None;
    }
    let side_columns =
        |source: &Source, side| (0..source.input.columns.len()).map(move |index| ColumnIndex { index, side });
    let all: Vec<_> = side_columns(&left, JoinSide::Left).chain(side_columns(&right, JoinSide::Right)).collect();
    let columns: Vec<ColumnIndex> = match &join.projection {
        Some(projection) => projection.iter().map(|column| all[*column].clone()).collect(),
        None => all,
    };
    left.mark_read(&on[0]);
    right.mark_read(&on[1]);
    for column in columns.iter().chain(join.filter().into_iter().flat_map(|filter| filter.column_indices())) {
        let source = if column.side == JoinSide::Left { &mut left } else { &mut right };
        source.input.is_read[column.index] = true;
    }
    let operation = SeriesJoin { on, is_left, filter: join.filter().cloned(), columns, schema: plan.schema() };
    Some((vec![left, right], Arc::new(operation)))
}

/// The input of an operator, as expressions over a child plan.
struct Source {
    child: Arc<dyn ExecutionPlan>,
    input: SeriesInput,
}

impl Source {
    /// Describes the unchanged output of `plan`.
    fn new(plan: &Arc<dyn ExecutionPlan>) -> Source {
        Source { child: Arc::clone(plan), input: SeriesInput::unchanged(plan.schema()) }
    }

    /// Describes `plan` in terms of a leaf that returns plain rows, if only projections are in between.
    fn of_leaf(plan: &Arc<dyn ExecutionPlan>) -> Option<Source> {
        Source::below_projections(plan).filter(|it| it.child.downcast_ref().is_some_and(OverlayScanExec::accepts_stage))
    }

    /// Describes `plan` in terms of the first operator that is not a projection.
    fn below_projections(plan: &Arc<dyn ExecutionPlan>) -> Option<Source> {
        let Some(projection) = plan.downcast_ref::<ProjectionExec>() else { return Some(Source::new(plan)) };
        let below = Source::below_projections(projection.input())?;
        let substitute = |expr: Arc<dyn PhysicalExpr>| {
            let rewritten = expr.transform_up(|part| {
                let column = part.downcast_ref::<Column>().map(|column| &below.input.columns[column.index()]);
                Ok(column.cloned().map_or(Transformed::no(part), Transformed::yes))
            });
            // Substitution can repeat an expression, and so double its size in each projection.
            rewritten.data().ok().filter(|expr| has_at_most(SUBSTITUTED_NODES_MAX, expr) && !is_volatile(expr))
        };
        let columns = projection.expr().iter().map(|column| substitute(Arc::clone(&column.expr)));
        let input = SeriesInput { columns: columns.collect::<Option<_>>()?, ..Source::new(plan).input };
        Some(Source { child: below.child, input })
    }

    fn type_of(&self, expr: &Arc<dyn PhysicalExpr>) -> Option<DataType> {
        expr.data_type(&self.input.schema).ok()
    }

    /// Returns the index of `expr` in the input and in the child, if it is a column of both that can identify a series.
    fn key(&self, expr: &Arc<dyn PhysicalExpr>) -> Option<(usize, usize)> {
        let is_string = |data_type: &DataType| data_type.is_string() || *data_type == dictionary_type();
        let index = expr.downcast_ref::<Column>()?.index();
        let definition = &self.input.columns[index];
        let string_cast = definition.downcast_ref::<CastExpr>().filter(|cast| is_string(cast.cast_type()));
        let column = string_cast.map_or(definition, CastExpr::expr).downcast_ref::<Column>()?.index();
        let data_type = self.child.schema().field(column).data_type().clone();
        (is_string(&data_type) || string_cast.is_none() && ordered::always_has_keys(&data_type))
            .then_some((index, column))
    }

    /// Like `key`, but only for a tag of the leaf.
    fn tag_key(&self, expr: &Arc<dyn PhysicalExpr>) -> Option<(usize, usize)> {
        // Without a series key, the rows that have one value of a tag are scattered.
        let leaf = self.child.downcast_ref::<OverlayScanExec>().filter(|leaf| !leaf.table().series_key.is_empty())?;
        self.key(expr).filter(|(_, column)| leaf.table().is_tag(leaf.projection()[*column]))
    }

    /// Adds a key of the series and returns its index among them.
    fn add_key(&mut self, key: (usize, usize)) -> usize {
        self.input.keys.push(key);
        self.input.keys.len() - 1
    }

    fn mark_read(&mut self, expr: &Arc<dyn PhysicalExpr>) {
        collect_columns(expr).iter().for_each(|column| self.input.is_read[column.index()] = true);
    }

    /// Returns whether the rows come from leaves, and are so few that any key leaves series of a manageable length.
    fn has_few_rows(&self) -> bool {
        // A top-k filter leaves only the first rows of each series, and their ties.
        self.child.name() == "TopKFilterExec" || scanned_rows(&self.child).is_some_and(|rows| rows <= FEW_ROWS_MAX)
    }

    /// Returns whether the keys are likely to divide the rows into many series. A series is held in memory and computed
    /// without yielding, so it should not contain most of the rows.
    fn has_many_series(&self) -> bool {
        let schema = self.child.schema();
        self.input.keys.iter().any(|(_, column)| identifies_series(&self.child, schema.field(*column).name()))
    }
}

/// Estimates the rows of `plan`, if it only projects and concatenates those of leaves.
fn scanned_rows(plan: &Arc<dyn ExecutionPlan>) -> Option<usize> {
    match plan.downcast_ref::<OverlayScanExec>() {
        Some(leaf) => leaf.estimated_statistics().num_rows.get_value().copied().filter(|_| leaf.accepts_stage()),
        None if plan.is::<ProjectionExec>() || plan.is::<UnionExec>() => {
            plan.children().into_iter().map(scanned_rows).sum()
        }
        None => None,
    }
}

/// Returns whether a table that `plan` reads has a column `name` that divides its rows into many series.
fn identifies_series(plan: &Arc<dyn ExecutionPlan>, name: &str) -> bool {
    let Some(leaf) = plan.downcast_ref::<OverlayScanExec>() else {
        let columns = plan.downcast_ref::<ProjectionExec>().map_or(&[][..], ProjectionExec::expr);
        let original = columns.iter().find(|it| it.alias == name).and_then(|it| it.expr.downcast_ref::<Column>());
        return plan.children().into_iter().any(|child| identifies_series(child, original.map_or(name, Column::name)));
    };
    let table = leaf.table();
    let tag = table.columns.iter().position(|column| column.name == name).filter(|column| table.is_tag(*column));
    let string_count = || Some(leaf.local_partition()?.index.dictionary(tag?)?.len());
    let mut stats = leaf.pinned_partitions().iter().filter_map(|partition| partition.stats.as_ref()).peekable();
    // The statistics list the strings of the leading tag if there are few.
    let leading_tag = table.leading_tag().filter(|_| stats.peek().is_some());
    let mut columns = table.series_key.last().into_iter().chain(&table.series_labels).chain(&leading_tag);
    let column = columns.find(|column| table.columns[**column].name == name);
    let is_declared = column.is_some_and(|column| stats.all(|stats| stats.strings(*column).is_none()));
    !leaf.is_reference() && (is_declared || string_count() >= Some(MANY_SERIES))
}

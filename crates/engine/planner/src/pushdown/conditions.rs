//! Moves the results of scalar subqueries and the keys of joins into leaves, as [`LateCondition`]s.

use std::sync::{Arc, OnceLock};

use arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{JoinSide, JoinType, NullEquality, Result, ScalarValue};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, lit};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_expr::utils::reassign_expr_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, split_conjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::scalar_subquery::ScalarSubqueryExec;
use overlay_core::stats::ColumnStats;
use overlay_core::table::dictionary_type;
use overlay_engine::execution::late_conditions::{KeyPeriods, Keys, KeysExec, LateCondition, has_subquery};
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_engine::series::SeriesExec;
use overlay_engine::series::sorted_gap_fill::GapFillExec;
use overlay_sql::walk::Walk;

use crate::operators::aggregate_merge::AggregateMergeExec;
use crate::pushdown::scan_source::{stored_rows, without_string_cast};

/// The most rows of a table without a condition that may be a list of chosen series.
const LISTED_ROWS_MAX: u64 = 64;

type Plan = Arc<dyn ExecutionPlan>;

/// Moves each filter with a scalar subquery into the leaf below it. Must run before the stages are pushed down.
pub(crate) fn push_subquery_filters(plan: Plan) -> Result<Plan> {
    let rewrite = |plan: &Plan| filtering_leaf(plan).or_else(|| without_unused_subqueries(plan));
    plan.transform_up(|plan| Ok(rewrite(&plan).map_or(Transformed::no(plan), Transformed::yes))).data()
}

/// Removes the subqueries if they only filtered leaves without partitions, as for a period that has no data.
fn without_unused_subqueries(plan: &Plan) -> Option<Plan> {
    let input = plan.downcast_ref::<ScalarSubqueryExec>()?.input();
    let may_use_subquery = |plan: &Plan| match plan.downcast_ref::<OverlayScanExec>() {
        Some(leaf) => Ok(!leaf.pinned_partitions().is_empty()),
        // Other sources have rows, and these two operators do not list their expressions.
        None if plan.children().is_empty() || plan.is::<SeriesExec>() || plan.is::<GapFillExec>() => Ok(true),
        None => {
            let visit =
                |expr: &_| if has_subquery(expr) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue };
            Ok(plan.apply_expressions(&mut |expr| Ok(visit(expr)))? == TreeNodeRecursion::Stop)
        }
    };
    (!input.exists(may_use_subquery).ok()?).then(|| Arc::clone(input))
}

fn filtering_leaf(plan: &Plan) -> Option<Plan> {
    let filter = plan.downcast_ref::<FilterExec>().filter(|filter| filter.projection().is_none())?;
    let leaf = filter.input().downcast_ref::<OverlayScanExec>().filter(|leaf| leaf.accepts_stage())?;
    if leaf.pinned_partitions().is_empty() {
        return Some(Arc::clone(filter.input()));
    }
    let table = leaf.table_schema();
    let condition = reassign_expr_columns(Arc::clone(filter.predicate()), table).ok()?;
    let with_nulls = Arc::clone(&condition).transform_up(|part| match part.data_type(table) {
        // A value of variable size might not fit in a scan request. Its subquery stays, and cannot be sent.
        Ok(data_type) if part.is::<ScalarSubqueryExpr>() && data_type.is_primitive() => {
            ScalarValue::try_from(&data_type).map(lit).map(Transformed::yes)
        }
        _ => Ok(Transformed::no(part)),
    });
    let with_nulls = with_nulls.ok().filter(|rewritten| rewritten.transformed)?.data;
    let is_pushable =
        plan.fetch().is_none() && !is_volatile(&condition) && !has_subquery(&with_nulls) && leaf.can_send(&with_nulls);
    is_pushable.then(|| Arc::new(leaf.with_late_condition(LateCondition::Filter(condition))) as _)
}

/// Passes the keys of selective build sides to the leaves of the other sides. Must run after the sides are chosen, and
/// before exchanges are inserted.
pub(crate) fn push_join_keys(plan: Plan) -> Result<Plan> {
    // The keys of one join can filter the build side of another below it.
    plan.transform_down(|plan| Ok(with_join_keys(&plan).map_or(Transformed::no(plan), Transformed::yes))).data()
}

fn with_join_keys(plan: &Plan) -> Option<Plan> {
    let join = plan.downcast_ref::<HashJoinExec>()?;
    let drops_unmatched = match join.join_type() {
        JoinType::Inner | JoinType::Left | JoinType::LeftSemi | JoinType::RightSemi => true,
        JoinType::LeftAnti => !join.null_aware,
        _ => false,
    };
    if !drops_unmatched || join.null_equality() != NullEquality::NullEqualsNothing {
        return None;
    }
    // The keys of a whole table usually exclude nothing.
    let mut listed_rows = None;
    if !join.left().exists(|plan| Ok(chooses_rows(plan))).ok()? {
        listed_rows = Some(stored_rows(join.left()).filter(|rows| *rows <= LISTED_ROWS_MAX)?);
    }
    let keys = Arc::default();
    let (key, index, (probe, is_tag)) =
        join.on().iter().filter(|(key, _)| !is_volatile(key)).find_map(|(key, probe_key)| {
            let index = key_column(probe_key, &join.right().schema())?;
            Some((Arc::clone(key), index, with_keys(join.right(), index, &keys, listed_rows)?))
        })?;
    let periods = key_periods(join, index);
    let build = Arc::new(KeysExec::publishing(Arc::clone(join.left()), key, is_tag, periods, keys).ok()?);
    replace_children_if_necessary(Arc::clone(plan), vec![build, probe]).ok()
}

/// Recognizes a join that requires the time of a leaf to be between two columns of the build side. The column `key` of
/// the other side must come from that leaf.
fn key_periods(join: &HashJoinExec, key: usize) -> Option<KeyPeriods> {
    let filter = join.filter()?;
    let (leaf, _) = leaf_column(join.right(), key)?;
    let time = leaf.table().time_column()?;
    let mut first = None;
    let mut last = None;
    for comparison in
        split_conjunction(filter.expression()).into_iter().filter_map(|it| it.downcast_ref::<BinaryExpr>())
    {
        let operands = match comparison.op() {
            Operator::Lt | Operator::LtEq => [comparison.left(), comparison.right()],
            Operator::Gt | Operator::GtEq => [comparison.right(), comparison.left()],
            _ => continue,
        };
        let [Some(earlier), Some(later)] = operands.map(|it| timestamp_column(it, filter.schema())) else { continue };
        let [earlier, later] = [earlier, later].map(|column| &filter.column_indices()[column]);
        let (bound, of_build, of_probe) = match (earlier.side, later.side) {
            (JoinSide::Left, JoinSide::Right) => (&mut first, earlier.index, later.index),
            (JoinSide::Right, JoinSide::Left) => (&mut last, later.index, earlier.index),
            _ => continue,
        };
        if leaf_column(join.right(), of_probe)
            .is_some_and(|(other, column)| std::ptr::eq(leaf, other) && column == time)
        {
            *bound = Some(of_build);
        }
    }
    Some(KeyPeriods::new(time, [first?, last?]))
}

/// Returns the column of timestamps that `operand` is, apart from its unit.
fn timestamp_column(operand: &Arc<dyn PhysicalExpr>, input: &Schema) -> Option<usize> {
    let DataType::Timestamp(_, time_zone) = operand.data_type(input).ok()? else { return None };
    if !matches!(time_zone.as_deref(), None | Some("UTC")) {
        return None;
    }
    let call = operand.downcast_ref::<ScalarFunctionExpr>();
    if operand.is::<CastExpr>() || call.is_some_and(|call| call.name() == "in_microseconds") {
        return timestamp_column(operand.children().first()?, input);
    }
    operand.downcast_ref::<Column>().map(Column::index)
}

/// Returns the leaf and the column of its table from which the output column `index` is copied.
fn leaf_column(plan: &Plan, index: usize) -> Option<(&OverlayScanExec, usize)> {
    if let Some(leaf) = plan.downcast_ref::<OverlayScanExec>() {
        return Some((leaf, leaf.source_column(index)?));
    }
    let (child, index) = input_column(plan, index)?;
    leaf_column(plan.children()[child], index)
}

/// Returns whether an operator has a condition or a limit, or returns rows that the statement lists.
fn chooses_rows(plan: &Plan) -> bool {
    match plan.downcast_ref::<OverlayScanExec>() {
        _ if plan.fetch().is_some() => true,
        Some(leaf) => leaf.is_filtered(),
        None => plan.is::<FilterExec>() || plan.children().is_empty(),
    }
}

/// Returns whether `column` is a tag of which `key_count` keys are likely to exclude most values.
fn excludes_most_values(leaf: &OverlayScanExec, column: usize, key_count: u64) -> bool {
    let Some(stats) = leaf.pinned_partitions().first().and_then(|partition| partition.stats.as_ref()) else {
        return false;
    };
    let value_count = match stats.column(column) {
        Some(ColumnStats::Integers(bounds)) => bounds.max.abs_diff(bounds.min).saturating_add(1),
        Some(ColumnStats::Texts(texts)) => texts.len() as u64,
        // There are too many strings to list.
        _ => u64::MAX,
    };
    leaf.table().is_tag(column) && value_count > 2 * key_count
}

/// Returns the column that `key` is, apart from a cast that preserves every value.
fn key_column(key: &Arc<dyn PhysicalExpr>, input: &Schema) -> Option<usize> {
    let key = without_string_cast(Arc::clone(key), input);
    let Some(cast) = key.downcast_ref::<CastExpr>() else { return key.downcast_ref::<Column>().map(Column::index) };
    let from = cast.expr().data_type(input).ok()?;
    let to = cast.cast_type();
    let is_widening =
        from.is_signed_integer() && to.is_signed_integer() && from.primitive_width() <= to.primitive_width();
    if is_widening { cast.expr().downcast_ref::<Column>().map(Column::index) } else { None }
}

/// Returns `plan` with a leaf that omits rows unless they give the output column `index` one of the `keys`, and
/// whether that column is a tag. `listed_rows` is the row count of a build side that has no condition.
fn with_keys(plan: &Plan, index: usize, keys: &Arc<OnceLock<Keys>>, listed_rows: Option<u64>) -> Option<(Plan, bool)> {
    if plan.fetch().is_some() {
        return None;
    }
    if let Some(leaf) = plan.downcast_ref::<OverlayScanExec>() {
        let column = leaf.source_column(index).filter(|_| !leaf.is_reference())?;
        if listed_rows.is_some_and(|rows| !excludes_most_values(leaf, column, rows)) {
            return None;
        }
        let field = leaf.table_schema().field(column);
        let data_type = field.data_type();
        let is_key = data_type.is_integer() || *data_type == dictionary_type() || *data_type == DataType::Utf8;
        let condition = LateCondition::JoinKeys(Column::new(field.name(), column), Arc::clone(keys));
        return is_key.then(|| (Arc::new(leaf.with_late_condition(condition)) as _, leaf.table().is_tag(column)));
    }
    let (child, index) = input_column(plan, index)?;
    let mut children: Vec<Plan> = plan.children().into_iter().cloned().collect();
    let is_tag;
    (children[child], is_tag) = with_keys(&children[child], index, keys, listed_rows)?;
    Some((replace_children_if_necessary(Arc::clone(plan), children).ok()?, is_tag))
}

/// Returns the input and its column from which the output column `index` is copied, if removing the input rows with some
/// value removes exactly the output rows with that value.
fn input_column(plan: &Plan, index: usize) -> Option<(usize, usize)> {
    let copied = |expr: &Arc<dyn PhysicalExpr>| Some((0, key_column(expr, &plan.children().first()?.schema())?));
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        copied(&projection.expr()[index].expr)
    } else if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        Some((0, filter.projection().as_ref().map_or(index, |columns| columns[index])))
    } else if let Some(grouping) = plan.downcast_ref::<AggregateExec>() {
        let is_plain = grouping.group_expr().is_single() && grouping.limit_options().is_none();
        copied(&grouping.group_expr().expr().get(index).filter(|_| is_plain)?.0)
    } else if let Some(merge) = plan.downcast_ref::<AggregateMergeExec>() {
        (index < merge.key_count()).then_some((0, index))
    } else if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        let index = join.projection.as_ref().map_or(index, |columns| columns[index]);
        let left_count = join.left().schema().fields().len();
        let (side, index) = match join.join_type() {
            JoinType::Inner | JoinType::Right if index >= left_count => (JoinSide::Right, index - left_count),
            JoinType::Inner | JoinType::Left if index < left_count => (JoinSide::Left, index),
            JoinType::LeftSemi | JoinType::LeftAnti => (JoinSide::Left, index),
            JoinType::RightSemi | JoinType::RightAnti => (JoinSide::Right, index),
            _ => return None,
        };
        Some((usize::from(side == JoinSide::Right), index))
    } else {
        plan.is::<KeysExec>().then_some((0, index))
    }
}

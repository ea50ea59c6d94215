//! Plans the groupings of a large table in which a sample finds many groups.

use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use overlay_engine::execution::aggregate_stages::first_stage;
use overlay_engine::execution::leaf::{MANY_ROWS, OverlayScanExec, reads_many_rows};
use overlay_engine::execution::value_sets::counted_grouping;
use overlay_engine::series::AggregateCall;
use overlay_engine::sharded_aggregate::{GroupKeys, ShardedAggregateExec, TopGroups};
use overlay_sql::walk::Walk;

use crate::pushdown::scan_source::{ScanSource, without_string_cast};

/// The number of groups in a sample from which shards can be expected to be of similar size.
const SHARDED_GROUPS_MIN: usize = 128;

/// The number of groups in a sample from which partial aggregates do not pay. About 15,000 random values form as many.
const SCATTERED_GROUPS_MIN: usize = 3584;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Replaces the eligible groupings that remain after pushdown. Must run before exchanges are inserted.
pub(crate) fn optimize(plan: Plan) -> Result<Plan> {
    let has_limit = plan.exists(|plan| Ok(plan.is::<GlobalLimitExec>()))?;
    let replace = |plan: Plan| {
        let replacement = sharded(&plan, has_limit).or_else(|| with_top_groups(&plan));
        Ok(replacement.map_or(Transformed::no(plan), Transformed::yes))
    };
    plan.transform_up(replace).data()
}

/// Counts the distinct values of all rows by forming their groups. A set for each thread could not spill, and one thread
/// would have to merge all sets.
pub(crate) fn group_counted_values(plan: Plan) -> Result<Plan> {
    let replace = |plan: Plan| {
        if let Some(total) = first_stage(&plan)
            && total.group_expr().is_empty()
            && counted_grouping(&plan).is_some()
            && let Some(values) = sharded(total.input(), false)
        {
            return with_rows(&plan, total.input(), values).map(Transformed::yes);
        }
        Ok(Transformed::no(plan))
    };
    plan.transform_down(replace).data()
}

/// Replaces the input `old` below the stages of an aggregate.
pub(super) fn with_rows(stage: &Plan, old: &Plan, new: Plan) -> Result<Plan> {
    let input = stage.children()[0];
    let input = if Arc::ptr_eq(input, old) { new } else { with_rows(input, old, new)? };
    replace_children_if_necessary(Arc::clone(stage), vec![input])
}

/// Tells a grouping which of its groups are needed, if `plan` is a sort with a limit above it.
fn with_top_groups(plan: &Plan) -> Option<Plan> {
    let sort = plan.downcast_ref::<SortExec>()?;
    let count = sort.fetch().filter(|count| *count > 0)?;
    let order = sort.expr().iter().map_while(|key| Some((column_index(&key.expr)?, key.options))).collect();
    let input = with_top(sort.input(), order, sort.expr().len(), count)?;
    replace_children_if_necessary(Arc::clone(plan), vec![input]).ok()
}

/// Passes the leading columns of a sort, which has `key_count` keys, through the projections above a grouping.
fn with_top(plan: &Plan, order: Vec<(usize, SortOptions)>, key_count: usize, count: usize) -> Option<Plan> {
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        let source = |(column, options): (usize, _)| Some((column_index(&projection.expr()[column].expr)?, options));
        let input = with_top(projection.input(), order.into_iter().map_while(source).collect(), key_count, count)?;
        return replace_children_if_necessary(Arc::clone(plan), vec![input]).ok();
    }
    let grouping = plan.downcast_ref::<ShardedAggregateExec>().filter(|_| !order.is_empty())?;
    Some(Arc::new(grouping.with_top(TopGroups { is_complete: order.len() == key_count, order, count })))
}

fn column_index(expr: &Expr) -> Option<usize> {
    expr.downcast_ref::<Column>().map(Column::index)
}

/// How many groups some keys form in a sample.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Spread {
    Few,
    /// Enough for shards.
    Many,
    /// Too many for partial aggregates.
    Scattered,
}

/// Returns the leaf of `stage` and the groups that its first `key_count` keys form in a sample, if they read
/// fields but no tags. The statistics suffice for tags and times.
pub(super) fn sample_groups_of_fields(stage: &AggregateExec, key_count: usize) -> Option<(&OverlayScanExec, Spread)> {
    let (source, mut keys) = source_and_keys(stage)?;
    keys.truncate(key_count);
    let table = source.leaf.table();
    let columns: Vec<usize> = keys.iter().flat_map(collect_columns).map(|column| column.index()).collect();
    let reads_only_time = columns.iter().all(|column| Some(*column) == table.time_column());
    if reads_only_time || columns.iter().any(|column| table.is_tag(*column)) {
        return None;
    }
    let groups = GroupKeys::sample(source.leaf, &keys)?.sample_groups;
    let scattered_min = if has_plain_string(&keys, source.leaf) { SHARDED_GROUPS_MIN } else { SCATTERED_GROUPS_MIN };
    let spread = match groups {
        _ if groups >= scattered_min => Spread::Scattered,
        SHARDED_GROUPS_MIN.. => Spread::Many,
        _ => Spread::Few,
    };
    Some((source.leaf, spread))
}

fn sharded(plan: &Plan, has_limit: bool) -> Option<Plan> {
    let stage = first_stage(plan)?;
    // DataFusion stops reading once `DISTINCT` has found enough rows.
    if has_limit && stage.aggr_expr().is_empty() {
        return None;
    }
    let (source, keys) = source_and_keys(stage)?;
    let mut calls = Vec::new();
    for (function, filter) in stage.aggr_expr().iter().zip(stage.filter_expr()) {
        let operands: Vec<Expr> =
            function.expressions().iter().map(|operand| source.over_table(operand)).collect::<Option<_>>()?;
        let filter = match filter {
            Some(filter) => Some(source.over_table(filter)?),
            None => None,
        };
        // Substitution can repeat an expression.
        let may_vary = operands.iter().chain(&filter).any(is_volatile);
        if may_vary || !function.order_bys().is_empty() || !function.groups_accumulator_supported() {
            return None;
        }
        calls.push(AggregateCall { function: Arc::clone(function), operands, filter });
    }
    let keys = GroupKeys::sample(source.leaf, &keys).filter(|keys| keys.sample_groups >= SHARDED_GROUPS_MIN)?;
    let mut leaf = stage.input();
    while let Some(input) = leaf.children().pop() {
        leaf = input;
    }
    Some(Arc::new(ShardedAggregateExec::try_new(Arc::clone(leaf), keys, calls, plan.schema()).ok()?))
}

/// Returns the input of `stage` and its keys over the table, if that input only projects many rows of a leaf.
fn source_and_keys(stage: &AggregateExec) -> Option<(ScanSource<'_>, Vec<Expr>)> {
    if stage.group_expr().expr().is_empty() || !stage.group_expr().is_single() {
        return None;
    }
    let source = ScanSource::new(stage.input(), &|_| None).filter(|source| source.conditions.is_empty())?;
    let mut keys = Vec::new();
    for (key, _) in stage.group_expr().expr() {
        keys.push(without_string_cast(source.over_table(key)?, source.leaf.table_schema()));
    }
    // Estimates of conditions are coarse, and partial aggregates of plain strings are slow even for a part of a table.
    let is_large = source.leaf.rows_estimate() >= Some(MANY_ROWS as u64);
    (reads_many_rows(stage.input()) || is_large && has_plain_string(&keys, source.leaf)).then_some((source, keys))
}

/// Returns whether a key is a column whose strings hardly repeat within a partition.
fn has_plain_string(keys: &[Expr], leaf: &OverlayScanExec) -> bool {
    keys.iter().any(|key| key.is::<Column>() && key.data_type(leaf.table_schema()).is_ok_and(|it| it == DataType::Utf8))
}

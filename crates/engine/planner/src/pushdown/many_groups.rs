//! Plans the groupings of a large table in which a sample finds many groups.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::limit::GlobalLimitExec;
use overlay_engine::execution::aggregate_stages::first_stage;
use overlay_engine::execution::leaf::{OverlayScanExec, reads_many_rows};
use overlay_engine::series::AggregateCall;
use overlay_engine::sharded_aggregate::{GroupKeys, ShardedAggregateExec};
use overlay_sql::walk::Walk;

use crate::pushdown::scan_source::{ScanSource, without_string_cast};

/// The number of groups in a sample from which shards can be expected to be of similar size.
pub(super) const SHARDED_GROUPS_MIN: usize = 128;

/// The number of groups in a sample from which partial aggregates do not pay. About 15,000 random values form as many.
pub(super) const SCATTERED_GROUPS_MIN: usize = 3584;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Replaces the eligible groupings that remain after pushdown. Must run before exchanges are inserted.
pub(crate) fn optimize(plan: Plan) -> Result<Plan> {
    let has_limit = plan.exists(|plan| Ok(plan.is::<GlobalLimitExec>()))?;
    plan.transform_down(|plan| Ok(sharded(&plan, has_limit).map_or(Transformed::no(plan), Transformed::yes))).data()
}

/// Returns the leaf of `stage` and the number of groups that its first `key_count` keys form in a sample, if they read
/// fields but no tags. The statistics suffice for tags and times.
pub(super) fn sample_groups_of_fields(stage: &AggregateExec, key_count: usize) -> Option<(&OverlayScanExec, usize)> {
    let (source, mut keys) = source_and_keys(stage)?;
    keys.truncate(key_count);
    let table = source.leaf.table();
    let columns: Vec<usize> = keys.iter().flat_map(collect_columns).map(|column| column.index()).collect();
    let reads_only_time = columns.iter().all(|column| Some(*column) == table.time_column());
    if reads_only_time || columns.iter().any(|column| table.is_tag(*column)) {
        return None;
    }
    Some((source.leaf, GroupKeys::sample(source.leaf, &keys)?.sample_groups))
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
    if stage.group_expr().expr().is_empty() || !stage.group_expr().is_single() || !reads_many_rows(stage.input()) {
        return None;
    }
    let source = ScanSource::new(stage.input(), &|_| None).filter(|source| source.conditions.is_empty())?;
    let mut keys = Vec::new();
    for (key, _) in stage.group_expr().expr() {
        keys.push(without_string_cast(source.over_table(key)?, source.leaf.table_schema()));
    }
    Some((source, keys))
}

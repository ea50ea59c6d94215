//! Removes ordering and constant properties that DataFusion 55 derives incorrectly.
//!
//! The incorrect properties cause required sorts to be omitted, or the plan to fail:
//! - A column that is constant on one side of an outer join is assumed constant in the output, although it is NULL in
//!   unmatched rows.
//! - A constant key of ROLLUP, CUBE or GROUPING SETS is assumed constant, although it is NULL in the totals.
//! - Output ordered by one side of a join is assumed to be ordered by the other side too, although those rows repeat
//!   for every match (datafusion#25052).
//! - A column that is constant within each branch of a UNION is removed from the sort keys. With a LIMIT, the branches
//!   then compare rows by the remaining keys only, and drop rows that sort first (datafusion#23528).
//! - For a join of two single-row inputs, planning derives more properties than plan validation does, so validation
//!   fails.
//! - A cast or function of a sorted column is assumed to be sorted, even the time of day (datafusion#25506).
//! - A sort that extends the order of a subquery is moved below its LIMIT, and loses the OFFSET (datafusion#24958).
//!
//! A pass-through operator that declares no constants and no ordering is inserted above each affected operator. In
//! the last two cases, it is inserted below the operator that would rely on the order. This
//! costs an extra sort where the ordering was valid.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{JoinType, Result, Statistics, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::equivalence::{EquivalenceClass, EquivalenceGroup};
use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::projection_pushdown::ProjectionPushdown;
use datafusion::physical_optimizer::sanity_checker::SanityCheckPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::execution_plan::{CardinalityEffect, replace_children_if_necessary};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::projection::{ProjectionExec, make_with_child};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use overlay_engine::execution::unary_operator::unary_operator;
use overlay_engine::execution::window_memory::window_functions;
use overlay_sql::walk::Walk;

/// Inserts a [`FewerClaimsExec`] above each affected operator. Must run after join selection, and before sorts and
/// exchanges are planned.
pub fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    restrict(plan, trusted_properties)
}

/// Like [`optimize`], for a plan that spills. A grouping of partly sorted rows declares their order, but once it has
/// spilled, it emits the groups in the order of all its keys.
pub fn optimize_for_spilling(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    restrict(plan, |plan| match plan.downcast_ref::<AggregateExec>() {
        Some(grouping) if *grouping.mode() != AggregateMode::Partial => Some(TrustedProperties::None),
        _ => trusted_properties(plan),
    })
}

/// Pushes projections down, unless that loses a property because of which a sort or an exchange was omitted. A filter
/// that absorbs a projection, for example, no longer declares that `abs(x)` is constant after `abs(x) = 1`.
pub fn push_projections(plan: Arc<dyn ExecutionPlan>, options: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
    let pushed = ProjectionPushdown::new().optimize(Arc::clone(&plan), options)?;
    if Arc::ptr_eq(&pushed, &plan) || meets_requirements(&pushed, options) || !meets_requirements(&plan, options) {
        return Ok(pushed);
    }
    Ok(plan)
}

/// Returns whether each operator's inputs declare the order and the partitioning that it needs.
fn meets_requirements(plan: &Arc<dyn ExecutionPlan>, options: &ConfigOptions) -> bool {
    SanityCheckPlan::new().optimize(Arc::clone(plan), options).is_ok()
}

fn restrict(
    plan: Arc<dyn ExecutionPlan>,
    trusted_properties: fn(&dyn ExecutionPlan) -> Option<TrustedProperties>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let wrap = |plan: Arc<dyn ExecutionPlan>| match trusted_properties(plan.as_ref()) {
        Some(trusted) => Ok(Transformed::yes(Arc::new(FewerClaimsExec::new(plan, trusted)?) as Arc<dyn ExecutionPlan>)),
        None => Ok(Transformed::no(plan)),
    };
    plan.transform_up(|plan| hide_input_order(plan)?.transform_data(wrap)).data()
}

/// Hides the order of an operator's input, unless that order is known to be valid for the operator's keys.
fn hide_input_order(plan: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let keys = order_keys(&plan);
    // Grouping sets over sorted rows may emit a group before it is complete (datafusion#24422).
    let has_one_key_set = plan.downcast_ref::<AggregateExec>().is_none_or(|grouping| grouping.group_expr().is_single());
    if keys.is_empty() || !has_doubtful_order(plan.children()[0], has_one_key_set.then_some(keys)) {
        return Ok(Transformed::no(plan));
    }
    let input = FewerClaimsExec::new(Arc::clone(plan.children()[0]), TrustedProperties::Equivalences)?;
    replace_children_if_necessary(plan, vec![Arc::new(input)]).map(Transformed::yes)
}

/// Returns the expressions by which an operator needs or prefers its input to be sorted.
fn order_keys(plan: &Arc<dyn ExecutionPlan>) -> Vec<Arc<dyn PhysicalExpr>> {
    let mut keys = Vec::new();
    let mut order = Vec::new();
    if let Some(sort) = plan.downcast_ref::<SortExec>() {
        order.extend(sort.expr().iter());
    } else if let Some(function) = window_functions(plan).first() {
        keys.extend_from_slice(function.partition_by());
        order.extend(function.order_by());
    } else if let Some(grouping) = plan.downcast_ref::<AggregateExec>()
        && !matches!(grouping.mode(), AggregateMode::Final | AggregateMode::FinalPartitioned)
    {
        keys = grouping.group_expr().input_exprs();
        order.extend(grouping.aggr_expr().iter().flat_map(|function| function.order_bys()));
    }
    keys.extend(order.into_iter().map(|key| Arc::clone(&key.expr)));
    keys
}

/// Returns whether `plan` contains a limit, a sort, or a window that is not sorted by all of `keys`. Leaves declare no
/// order. `keys` is `None` below an operator through which they cannot be traced.
fn has_doubtful_order(plan: &Arc<dyn ExecutionPlan>, keys: Option<Vec<Arc<dyn PhysicalExpr>>>) -> bool {
    if plan.fetch().is_some() || plan.is::<SortExec>() {
        return true;
    }
    if !window_functions(plan).is_empty() {
        let sorted = order_keys(plan);
        let Some(keys) = keys else { return true };
        // DataFusion would take a sort by `(ts::time, ts)` for one by `ts`.
        if share_a_column(&sorted) {
            return !sorted.starts_with(&keys);
        }
        return !keys.iter().all(|key| sorted.contains(key));
    }
    let keys = keys.and_then(|keys| match plan.downcast_ref::<ProjectionExec>() {
        Some(projection) => {
            let indices = keys.iter().map(|key| key.downcast_ref::<Column>().map(Column::index));
            indices.map(|index| Some(Arc::clone(&projection.expr()[index?].expr))).collect()
        }
        None => plan.downcast_ref::<FilterExec>()?.projection().is_none().then_some(keys),
    });
    !plan.is::<FewerClaimsExec>() && plan.children().into_iter().any(|child| has_doubtful_order(child, keys.clone()))
}

/// Returns whether two of `keys` depend on the same column.
fn share_a_column(keys: &[Arc<dyn PhysicalExpr>]) -> bool {
    let mut seen = HashSet::new();
    keys.iter().flat_map(collect_columns).any(|column| !seen.insert(column))
}

/// The properties of an operator that can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrustedProperties {
    /// Column equivalences only.
    Equivalences,
    None,
}

fn trusted_properties(plan: &dyn ExecutionPlan) -> Option<TrustedProperties> {
    let groups = plan.downcast_ref::<AggregateExec>().map(AggregateExec::group_expr);
    if groups.is_some_and(|groups| !groups.is_single()) {
        return Some(TrustedProperties::None);
    }
    if plan.is::<UnionExec>() {
        return Some(TrustedProperties::None);
    }
    let join_type = None
        .or_else(|| Some(*plan.downcast_ref::<HashJoinExec>()?.join_type()))
        .or_else(|| Some(*plan.downcast_ref::<NestedLoopJoinExec>()?.join_type()))
        .or_else(|| Some(plan.downcast_ref::<SortMergeJoinExec>()?.join_type()))
        .or_else(|| plan.downcast_ref::<CrossJoinExec>().map(|_| JoinType::Inner))?;
    match join_type {
        JoinType::Inner => Some(TrustedProperties::Equivalences),
        JoinType::Left | JoinType::Right | JoinType::Full => Some(TrustedProperties::None),
        // Semi, anti and mark joins return the rows of one side unchanged, but in no order once they have spilled.
        _ => plan.is::<HashJoinExec>().then_some(TrustedProperties::Equivalences),
    }
}

/// A pass-through operator that declares only the trusted properties of its input.
#[derive(Debug)]
pub struct FewerClaimsExec {
    input: Arc<dyn ExecutionPlan>,
    pub trusted: TrustedProperties,
    properties: Arc<PlanProperties>,
}

impl FewerClaimsExec {
    /// Hides all properties of `input` except the `trusted` ones.
    pub fn new(input: Arc<dyn ExecutionPlan>, trusted: TrustedProperties) -> Result<FewerClaimsExec> {
        let mut equivalences = EquivalenceProperties::new(input.schema());
        if trusted == TrustedProperties::Equivalences {
            // Equivalences can save an exchange before a later join on the same key.
            let classes = input.properties().equivalence_properties().eq_group().iter();
            let without_literals = |class: &EquivalenceClass| {
                EquivalenceClass::new(class.iter().filter(|expr| !expr.is::<Literal>()).cloned())
            };
            equivalences.add_equivalence_group(EquivalenceGroup::new(classes.map(without_literals)))?;
        }
        let properties = PlanProperties::clone(input.properties()).with_eq_properties(equivalences);
        Ok(FewerClaimsExec { input, trusted, properties: Arc::new(properties) })
    }
}

impl DisplayAs for FewerClaimsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FewerClaimsExec")
    }
}

impl ExecutionPlan for FewerClaimsExec {
    unary_operator!("FewerClaimsExec", |this, input| FewerClaimsExec::new(input, this.trusted)?);

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(partition)]
    }

    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        match inputs.first() {
            Some(input) => Ok(Arc::clone(input)),
            None => internal_err!("FewerClaimsExec must have exactly one input"),
        }
    }

    fn supports_limit_pushdown(&self) -> bool {
        true
    }

    fn cardinality_effect(&self) -> CardinalityEffect {
        CardinalityEffect::Equal
    }

    /// Pushes a projection of distinct columns below this operator, so that the join can absorb it and drop unused
    /// columns. Any other projection stays above: it may declare properties that this operator would hide, and a sort
    /// may already have been removed because of them.
    fn try_swapping_with_projection(&self, projection: &ProjectionExec) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let columns = projection.expr().iter().map(|projected| Some(projected.expr.downcast_ref::<Column>()?.index()));
        match columns.collect::<Option<HashSet<usize>>>() {
            Some(columns) if columns.len() == projection.expr().len() => {
                let pushed_projection = make_with_child(projection, &self.input)?;
                Ok(Some(Arc::new(FewerClaimsExec::new(pushed_projection, self.trusted)?)))
            }
            _ => Ok(None),
        }
    }
}

//! Prepares a plan for the mesh exchange, in which all nodes join, group and sort.
//!
//! The result is an ordinary parallel plan of DataFusion's operators. Its leaves have several output streams, so
//! DataFusion marks every point at which rows must be redistributed or gathered. The caller cuts it into stages there.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, plan_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, FetchType, LogicalPlan};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::limit::LocalLimitExec;
use overlay_engine::execution::leaf::OverlayScanExec;
use overlay_sql::syntax::materialize::Materialize;
use overlay_sql::upstream::offsets::UNREACHABLE_LIMIT;
use overlay_sql::walk::{PlanWalk, Walk, any_expr, any_node};

use crate::configuration::session_state;
use crate::exchange_strategy::{ExchangeStrategy, Rule};
use crate::extension::Extension;
use crate::pushdown::{aggregates, top_k};
use crate::tables::series_view::has_series_view;

/// The maximum parallelism of a stage on one node. Each stream needs a buffer for every other node.
const STREAMS_MAX: usize = 8;

/// Returns the session template for mesh plans, given the one for the tree.
pub(crate) fn session(tree: &SessionState, extension: &Extension) -> SessionState {
    // With one stream, DataFusion would redistribute nothing.
    let streams = tree.config().target_partitions().clamp(2, STREAMS_MAX);
    let mut state = session_state(Arc::clone(tree.runtime_env()), streams, &MeshExchange, extension);
    let optimizer = &mut state.config_mut().options_mut().optimizer;
    // The value of such a subquery is shared in memory, so it would not reach other nodes. It becomes a join instead.
    optimizer.enable_physical_uncorrelated_scalar_subquery = false;
    optimizer.enable_round_robin_repartition = false;
    state
}

/// Returns the query of a statement, looking through EXPLAIN.
///
/// # Errors
/// Fails if a scalar subquery may return several rows. As a join, it would multiply rows instead of raising an error.
/// Also fails if the query reads a series view, or must materialize rows.
pub(crate) fn checked_query(statement: LogicalPlan) -> Result<LogicalPlan> {
    let query = match statement {
        LogicalPlan::Explain(explain) => Arc::unwrap_or_clone(explain.plan),
        LogicalPlan::Analyze(analyze) => Arc::unwrap_or_clone(analyze.input),
        query => query,
    };
    let may_have_several_rows = |expr: &Expr| match expr {
        Expr::ScalarSubquery(scalar) => scalar.outer_ref_columns.is_empty() && !has_one_row_at_most(&scalar.subquery),
        _ => false,
    };
    if any_node(&query, |node| any_expr(node, may_have_several_rows))? {
        return plan_err!("a scalar subquery may return several rows");
    }
    if has_series_view(&query) {
        return plan_err!("a view is computed by series on the Leader");
    }
    let repeat_input = |node: LogicalPlan| match Materialize::from_plan(&node) {
        Some(copy) if copy.is_optional => Ok(Transformed::yes(copy.input.as_ref().clone())),
        Some(_) => plan_err!("rows that several parts of the statement read are computed once on the Leader"),
        None => Ok(Transformed::no(node)),
    };
    query.transform_up_deep(repeat_input).data()
}

/// `LogicalPlan::max_rows` is not an upper bound for all plans: it counts no row for a SELECT without FROM.
fn has_one_row_at_most(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::EmptyRelation(_) => true,
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::Limit(limit) if matches!(limit.get_fetch_type(), Ok(FetchType::Literal(Some(0 | 1)))) => true,
        LogicalPlan::Limit(_)
        | LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::SubqueryAlias(_) => plan.inputs().into_iter().all(has_one_row_at_most),
        _ => false,
    }
}

/// Leaves totals, top-k scans and limited scans on the tree, because they transfer few rows. Splits all other leaves.
struct MeshExchange;

impl ExchangeStrategy for MeshExchange {
    fn rules(&self, single_node_rules: Vec<Rule>) -> Vec<Rule> {
        let leaf_rules = [
            Rule::new("total_pushdown", |plan, _| aggregates::optimize_totals(plan)),
            Rule::new("top_pushdown", |plan, _| top_k::optimize(plan)),
            Rule::new("split_leaves", |plan, options| split_leaves(plan, options.execution.target_partitions)),
        ];
        // A series operator needs all rows of its table on one node.
        let rules = single_node_rules.into_iter().filter(|rule| rule.name() != "by_series");
        let last = Rule::new("unreachable_limits", |plan, _| remove_unreachable_limits(plan));
        leaf_rules.into_iter().chain(rules).chain([last]).collect()
    }
}

/// Removes the limits that only served to restrain the optimizer. DataFusion would serialize them in 32 bits.
fn remove_unreachable_limits(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let remove = |plan: Arc<dyn ExecutionPlan>| match plan.downcast_ref::<LocalLimitExec>() {
        _ if plan.fetch() < Some(UNREACHABLE_LIMIT as usize) => Transformed::no(plan),
        Some(limit) => Transformed::yes(Arc::clone(limit.input())),
        None => Transformed::yes(plan.with_fetch(None).unwrap_or(plan)),
    };
    plan.transform_up(|plan| Ok(remove(plan))).data()
}

fn split_leaves(plan: Arc<dyn ExecutionPlan>, streams: usize) -> Result<Arc<dyn ExecutionPlan>> {
    let split = |plan: Arc<dyn ExecutionPlan>| match plan.downcast_ref::<OverlayScanExec>() {
        Some(leaf) if leaf.accepts_stage() => Transformed::yes(Arc::new(leaf.split(streams)) as _),
        _ => Transformed::no(plan),
    };
    plan.transform_up(|plan| Ok(split(plan))).data()
}

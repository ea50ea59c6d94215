//! Runs the logical optimizer for as many passes as a plan needs.

use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{JoinType, LogicalPlan};
use overlay_sql::walk::any_node;

use crate::pushdown::shared_rows;
use crate::tables::query_tables::has_lookup_tables;

/// Optimizes a plan, but leaves its calls of `now()` to [`crate::statement_time::bind`].
pub(crate) fn optimize_without_time(state: &mut SessionState, plan: &LogicalPlan) -> Result<LogicalPlan> {
    let time = state.execution_props_mut().query_execution_start_time.take();
    let optimized = optimize(state, plan);
    state.execution_props_mut().query_execution_start_time = time;
    optimized
}

/// Runs the analyzer and the logical optimizer, without the passes that would find little.
pub(crate) fn optimize(state: &mut SessionState, plan: &LogicalPlan) -> Result<LogicalPlan> {
    let optimized = run_passes(state, plan)?;
    shared_rows::narrow(optimized, state)
}

fn run_passes(state: &mut SessionState, plan: &LogicalPlan) -> Result<LogicalPlan> {
    let needs_one_pass = is_optimized_in_one_pass(plan);
    if !needs_one_pass && !has_lookup_tables(plan) {
        return state.optimize(plan);
    }
    let passes_max = std::mem::replace(&mut state.config_mut().options_mut().optimizer.max_passes, 1);
    let optimized = state.optimize(plan)?;
    if needs_one_pass || has_finished_joins(&optimized) {
        return Ok(optimized);
    }
    // An EXPLAIN records the steps and errors of one run.
    if matches!(plan, LogicalPlan::Explain(_)) {
        state.config_mut().options_mut().optimizer.max_passes = passes_max;
        return state.optimize(plan);
    }
    state.config_mut().options_mut().optimizer.max_passes = passes_max - 1;
    state.optimizer().optimize(optimized, &*state, |_, _| {})
}

/// Returns whether the first pass has made every subquery a join on keys, and has moved every condition to its table.
fn has_finished_joins(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{
        Aggregate, Analyze, Explain, Filter, Join, Limit, Projection, Sort, SubqueryAlias, TableScan, Values,
    };
    let needs_more = |node: &LogicalPlan| {
        Ok(match node {
            Join(join) => {
                let is_plain = matches!(join.join_type, JoinType::Inner | JoinType::Left | JoinType::LeftSemi);
                !is_plain || join.on.is_empty() || join.filter.is_some()
            }
            Filter(filter) => !matches!(*filter.input, Aggregate(_) | Values(_)),
            Limit(limit) => !matches!(*limit.input, Sort(_)),
            // Where duplicates do not matter, the next pass replaces inner joins with semi joins.
            Aggregate(grouping) => grouping.aggr_expr.is_empty() && has_lookup_tables(&grouping.input),
            Analyze(_) | Explain(_) | Projection(_) | Sort(_) | SubqueryAlias(_) | TableScan(_) | Values(_) => false,
            _ => true,
        })
    };
    any_node(plan, needs_more).is_ok_and(|needs_more| !needs_more)
}

/// Returns whether further passes of the optimizer would find little. They are needed where one rule enables an earlier
/// one, as with joins and subqueries, and each takes about a sixth of the time of planning.
fn is_optimized_in_one_pass(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{Aggregate, Analyze, Explain, Filter, Limit, Projection, Sort, SubqueryAlias, TableScan, Window};
    let needs_more = |node: &LogicalPlan| {
        Ok(match node {
            Limit(limit) => !matches!(*limit.input, Sort(_)),
            Aggregate(_) | Analyze(_) | Explain(_) | Filter(_) | Projection(_) | Sort(_) | SubqueryAlias(_)
            | TableScan(_) | Window(_) => false,
            _ => true,
        })
    };
    any_node(plan, needs_more).is_ok_and(|needs_more| !needs_more)
}

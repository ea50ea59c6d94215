//! Deduplicates the subquery of `x IN (SELECT y …)`.
//!
//! DataFusion 55 compares each outer row with every matching row of the subquery, although one match is enough. If both
//! sides have many duplicates, as the concentrations of a whole season do, the join produces billions of pairs and runs
//! for seconds without yielding.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Distinct, Expr, Join, JoinType, LogicalPlan, LogicalPlanBuilder};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// An optimizer rule that deduplicates the right side of semi, anti and mark joins.
#[derive(Debug)]
pub struct DeduplicateSemiJoins;

impl OptimizerRule for DeduplicateSemiJoins {
    fn name(&self) -> &str {
        "distinct_partners"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Join(join) = plan else { return Ok(Transformed::no(plan)) };
        let is_existence_test = matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark);
        // A join filter may distinguish between rows with equal keys.
        if !is_existence_test || join.filter.is_some() || join.on.is_empty() || is_distinct(&join.right) {
            return Ok(Transformed::no(LogicalPlan::Join(join)));
        }
        let keys: Option<BTreeSet<_>> = join.on.iter().map(|(_, key)| key.try_as_col().cloned()).collect();
        let Some(keys) = keys else { return Ok(Transformed::no(LogicalPlan::Join(join))) };
        let keys = keys.into_iter().map(Expr::Column);
        let right = LogicalPlanBuilder::from(join.right).aggregate(keys, Vec::<Expr>::new())?.build()?;
        Ok(Transformed::yes(LogicalPlan::Join(Join { right: Arc::new(right), ..join })))
    }
}

/// Returns whether the plan is known to produce no duplicate rows.
fn is_distinct(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(Distinct::All(_)) => true,
        LogicalPlan::SubqueryAlias(alias) => is_distinct(&alias.input),
        _ => false,
    }
}

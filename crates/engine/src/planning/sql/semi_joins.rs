//! `x IN (SELECT y …)` looks for each `y` once.
//!
//! DataFusion 55 compares a row with all its equals in the subquery before it keeps or drops it: a season of readings
//! among their own concentrations is billions of pairs, and computes for seconds without a pause. So the subquery is
//! made distinct.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Distinct, Expr, Join, JoinType, LogicalPlan, LogicalPlanBuilder};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// Leaves one of each row on the side of a join that only says whether there is one.
#[derive(Debug)]
pub struct DistinctPartners;

impl OptimizerRule for DistinctPartners {
    fn name(&self) -> &str {
        "distinct_partners"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Join(join) = plan else { return Ok(Transformed::no(plan)) };
        let only_asks = matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark);
        // With a further condition equals are not alike.
        if !only_asks || join.filter.is_some() || join.on.is_empty() || is_distinct(&join.right) {
            return Ok(Transformed::no(LogicalPlan::Join(join)));
        }
        let keys: Option<BTreeSet<_>> = join.on.iter().map(|(_, key)| key.try_as_col().cloned()).collect();
        let Some(keys) = keys else { return Ok(Transformed::no(LogicalPlan::Join(join))) };
        let keys = keys.into_iter().map(Expr::Column);
        let right = LogicalPlanBuilder::from(join.right).aggregate(keys, Vec::<Expr>::new())?.build()?;
        Ok(Transformed::yes(LogicalPlan::Join(Join { right: Arc::new(right), ..join })))
    }
}

/// Whether there are no two rows alike.
fn is_distinct(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(Distinct::All(_)) => true,
        LogicalPlan::SubqueryAlias(alias) => is_distinct(&alias.input),
        _ => false,
    }
}

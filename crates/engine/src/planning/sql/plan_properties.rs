//! Operators that claim no more of their rows than they have.
//!
//! DataFusion 55 knows too much, and leaves out sorts:
//! - a column that is constant on one side of an outer join is taken for constant in its output, though it is NULL
//!   where that side has no partner;
//! - so is a constant key of ROLLUP, CUBE or GROUPING SETS, though it is NULL in the totals;
//! - rows in the order of one side of a join are taken to be in that of the other as well, though they repeat for every
//!   partner (datafusion#25052);
//! - a column that is one constant in each part of a UNION is taken out of the keys of a sort; with a LIMIT the parts
//!   then compare what they have found by the other keys alone, and leave out rows that come first (datafusion#23528);
//! - of two sides that give one row each it knows more while it plans than when it checks the plan, and fails.
//!
//! So above each of them stands an operator that passes the rows on and claims neither constants nor an order. It costs
//! a sort where the order did hold.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{JoinType, Result, Statistics, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::equivalence::{EquivalenceClass, EquivalenceGroup};
use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::execution_plan::CardinalityEffect;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::projection::{ProjectionExec, make_with_child};
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};

use crate::planning::unary_operator::unary_operator;

/// Puts a [`FewerClaimsExec`] above each of them. To run once it is decided how joins are carried out, and before sorts
/// and exchanges are.
pub fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let above = |plan: Arc<dyn ExecutionPlan>| match claims(plan.as_ref()) {
        Some(claims) => Ok(Transformed::yes(Arc::new(FewerClaimsExec::new(plan, claims)?) as Arc<dyn ExecutionPlan>)),
        None => Ok(Transformed::no(plan)),
    };
    plan.transform_up(above).data()
}

/// What holds of what such an operator claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Claims {
    /// Columns that it says are equal are.
    Equal,
    None,
}

fn claims(plan: &dyn ExecutionPlan) -> Option<Claims> {
    let groups = plan.downcast_ref::<AggregateExec>().map(AggregateExec::group_expr);
    if groups.is_some_and(|groups| !groups.is_single()) {
        return Some(Claims::None);
    }
    if plan.is::<UnionExec>() {
        return Some(Claims::None);
    }
    let join_type = None
        .or_else(|| Some(*plan.downcast_ref::<HashJoinExec>()?.join_type()))
        .or_else(|| Some(*plan.downcast_ref::<NestedLoopJoinExec>()?.join_type()))
        .or_else(|| Some(plan.downcast_ref::<SortMergeJoinExec>()?.join_type()))
        .or_else(|| plan.downcast_ref::<CrossJoinExec>().map(|_| JoinType::Inner))?;
    match join_type {
        JoinType::Inner => Some(Claims::Equal),
        JoinType::Left | JoinType::Right | JoinType::Full => Some(Claims::None),
        // These give rows of one side as they are.
        _ => None,
    }
}

/// Passes rows on.
#[derive(Debug)]
struct FewerClaimsExec {
    input: Arc<dyn ExecutionPlan>,
    claims: Claims,
    properties: Arc<PlanProperties>,
}

impl FewerClaimsExec {
    fn new(input: Arc<dyn ExecutionPlan>, claims: Claims) -> Result<FewerClaimsExec> {
        let mut known = EquivalenceProperties::new(input.schema());
        if claims == Claims::Equal {
            // What is equal saves an exchange before the next join by it.
            let classes = input.properties().equivalence_properties().eq_group().iter();
            let variable = |class: &EquivalenceClass| {
                EquivalenceClass::new(class.iter().filter(|expr| !expr.is::<Literal>()).cloned())
            };
            known.add_equivalence_group(EquivalenceGroup::new(classes.map(variable)))?;
        }
        let properties = PlanProperties::clone(input.properties()).with_eq_properties(known);
        Ok(FewerClaimsExec { input, claims, properties: Arc::new(properties) })
    }
}

impl DisplayAs for FewerClaimsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FewerClaimsExec")
    }
}

impl ExecutionPlan for FewerClaimsExec {
    unary_operator!("FewerClaimsExec", |this, input| FewerClaimsExec::new(input, this.claims)?);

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
            None => internal_err!("it passes the rows of one operator on"),
        }
    }

    fn supports_limit_pushdown(&self) -> bool {
        true
    }

    fn cardinality_effect(&self) -> CardinalityEffect {
        CardinalityEffect::Equal
    }

    /// Goes below, where the join takes it in and leaves out the columns that nobody needs. One that knows more of its
    /// rows than this operator would say stays above: a sort may have been left out for it.
    fn try_swapping_with_projection(&self, projection: &ProjectionExec) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        let columns = projection.expr().iter().map(|one| Some(one.expr.downcast_ref::<Column>()?.index()));
        match columns.collect::<Option<HashSet<usize>>>() {
            Some(columns) if columns.len() == projection.expr().len() => {
                let below = make_with_child(projection, &self.input)?;
                Ok(Some(Arc::new(FewerClaimsExec::new(below, self.claims)?)))
            }
            _ => Ok(None),
        }
    }
}

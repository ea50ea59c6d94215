//! Hides the functional dependencies that DataFusion 55 derives incorrectly.
//!
//! The keys of a grouping, and a row number, identify a row. DataFusion still assumes so after `unnest` has repeated
//! the row (datafusion#24787), after a join and a second grouping, and for a cast of a key (datafusion#26150). It then
//! drops keys of GROUP BY and ORDER BY, removes DISTINCT and joins, and ignores the peers in a window frame.
//!
//! DataFusion derives the dependencies again whenever it rebuilds a node, so they are removed before each use.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, FunctionalDependencies, Result};
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::{Distinct, LogicalPlan};
use datafusion::sql::sqlparser::ast::TableFactor;

use crate::limits::bounded_rules::Rule;
use crate::limits::computed_types;
use crate::walk::{PlanWalk, Walk, any_node};

/// Guards the rule that removes unused columns, including keys of GROUP BY.
pub fn guard_groupings(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    let creates_key = |node: &LogicalPlan| Ok(matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)));
    let may_misuse_key = any_node(&plan, |node| match node {
        LogicalPlan::Aggregate(aggregate) if !aggregate.group_expr.is_empty() => aggregate.input.exists(creates_key),
        LogicalPlan::Unnest(unnest) => unnest.input.exists(creates_key),
        _ => Ok(false),
    })?;
    rule.apply(if may_misuse_key { forget(plan)? } else { plan })
}

/// Guards the rule that removes joins.
pub fn guard_joins(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    // The rule does not see which columns a LATERAL subquery uses. It runs again after subqueries have become joins.
    match any_node(&plan, |node| {
        Ok(matches!(node, LogicalPlan::Subquery(inner) if !inner.outer_ref_columns.is_empty()))
    })? {
        true => Ok(Transformed::no(plan)),
        false => guard_groupings(plan, rule),
    }
}

/// Guards the rules that remove DISTINCT and repeated keys.
pub fn guard_duplicates(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(_) => Ok(Transformed::no(plan)),
        LogicalPlan::Distinct(_) => rule.apply(forget(plan)?),
        _ => rule.apply(plan),
    }
}

/// Hides the dependencies of WITH queries and views from the SQL planner.
#[derive(Debug)]
pub struct TablesWithoutKeys;

impl RelationPlanner for TablesWithoutKeys {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        match &mut table {
            // DataFusion ignores this flag, and statements cannot have it. Setting it only stops the recursion.
            TableFactor::Table { with_ordinality, .. } if !*with_ordinality => *with_ordinality = true,
            _ => return Ok(RelationPlanning::Original(Box::new(table))),
        }
        let plan = context.plan(table)?;
        computed_types::check_relation(&plan)?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(forget(plan)?, None))))
    }
}

/// Removes all functional dependencies from a plan.
pub fn forget(plan: LogicalPlan) -> Result<LogicalPlan> {
    plan.transform_up_deep(forget_in_node).data()
}

fn forget_in_node(mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let schema = match &mut node {
        LogicalPlan::Aggregate(node) => &mut node.schema,
        LogicalPlan::Distinct(Distinct::On(node)) => &mut node.schema,
        LogicalPlan::EmptyRelation(node) => &mut node.schema,
        LogicalPlan::Join(node) => &mut node.schema,
        LogicalPlan::Projection(node) => &mut node.schema,
        LogicalPlan::SubqueryAlias(node) => &mut node.schema,
        LogicalPlan::Union(node) => &mut node.schema,
        LogicalPlan::Unnest(node) => &mut node.schema,
        LogicalPlan::Window(node) => &mut node.schema,
        _ => return Ok(Transformed::no(node)),
    };
    if !schema.functional_dependencies().is_empty() {
        *schema = Arc::new(DFSchema::clone(schema).with_functional_dependencies(FunctionalDependencies::empty())?);
    }
    Ok(Transformed::yes(node))
}

//! Restricts the input of a [`Materialize`] to the columns and rows that any of its copies needs.
//!
//! The optimizer has moved the conditions and projections of each use down to its copy, which they cannot pass.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::execution::SessionState;
use datafusion::logical_expr::utils::{conjunction, disjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Filter, LogicalPlan, Projection};
use overlay_sql::syntax::asof_join::has_subquery;
use overlay_sql::syntax::materialize::Materialize;
use overlay_sql::walk::PlanWalk;

/// The requirements of one use of a shared plan. Columns are given by their positions.
struct Use {
    columns: BTreeSet<usize>,
    /// For some columns, a condition on that column alone, which all needed rows meet.
    conditions: BTreeMap<usize, Expr>,
}

/// Narrows the shared inputs of an optimized plan, and optimizes them again.
pub(crate) fn narrow(mut plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    // In the order of their last copies, a node comes before those in its input.
    let mut ids = Vec::new();
    plan.apply_deep(|node| {
        if let Some(copy) = Materialize::from_plan(node) {
            ids.retain(|id| *id != copy.id());
            ids.push(copy.id());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    for id in ids {
        let (Some(copy), uses) = uses_of(id, &plan)? else { continue };
        let Some(input) = needed_part(&copy.input, &uses)? else { continue };
        let narrowed = copy.with_input(state.optimizer().optimize(input, state, |_, _| {})?).into_plan();
        let replace = |node: LogicalPlan| match &node {
            LogicalPlan::SubqueryAlias(_) => node.recompute_schema().map(Transformed::yes),
            _ if is_copy(id, &node) => Ok(Transformed::yes(narrowed.clone())),
            _ => Ok(Transformed::no(node)),
        };
        plan = plan.transform_up_deep(replace)?.data;
    }
    Ok(plan)
}

fn is_copy(id: usize, node: &LogicalPlan) -> bool {
    Materialize::from_plan(node).is_some_and(|copy| copy.id() == id)
}

/// Returns the input of a node that keeps the positions of all columns.
fn passed_input(node: &LogicalPlan) -> Option<&LogicalPlan> {
    match node {
        LogicalPlan::Filter(filter) => Some(&filter.input),
        LogicalPlan::SubqueryAlias(alias) => Some(&alias.input),
        _ => None,
    }
}

/// Returns one copy of a node, and the uses of all.
fn uses_of(id: usize, plan: &LogicalPlan) -> Result<(Option<Materialize>, Vec<Use>)> {
    let mut copy = None;
    let mut uses = Vec::from_iter(use_of(id, None, plan)?);
    // The conditions above the projections that are yet to be visited, by the address of each.
    let mut filters: BTreeMap<usize, Expr> = BTreeMap::new();
    plan.apply_deep(|node| {
        if is_copy(id, node) {
            copy = Materialize::from_plan(node).cloned();
        }
        match node {
            LogicalPlan::Subquery(subquery) => uses.extend(use_of(id, None, &subquery.subquery)?),
            LogicalPlan::Filter(filter) if selects_columns_of(id, &filter.input) => {
                filters.insert(Arc::as_ptr(&filter.input).addr(), filter.predicate.clone());
            }
            LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {}
            LogicalPlan::Projection(select) if let Some(predicate) = filters.remove(&ptr::from_ref(node).addr()) => {
                let columns = positions(&select.expr, &select.input)?;
                uses.push(Use { columns, conditions: conditions_by_column(&predicate, &select.input)? });
            }
            _ => {
                for input in node.inputs() {
                    uses.extend(use_of(id, Some(node), input)?);
                }
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok((copy, uses))
}

/// Returns whether `node` only drops columns of a copy. The optimizer puts such a node below the conditions of a use.
fn selects_columns_of(id: usize, node: &LogicalPlan) -> bool {
    let LogicalPlan::Projection(select) = node else { return false };
    is_copy(id, &select.input) && select.expr.iter().all(|value| matches!(value, Expr::Column(_)))
}

/// Returns what `reader` needs of its `input`, if that is a copy of the node `id` below any filters and aliases.
fn use_of(id: usize, reader: Option<&LogicalPlan>, input: &LogicalPlan) -> Result<Option<Use>> {
    let path: Vec<&LogicalPlan> = std::iter::successors(Some(input), |node| passed_input(node)).collect();
    if !path.last().is_some_and(|node| is_copy(id, node)) {
        return Ok(None);
    }
    let mut columns = match reader {
        Some(reader @ (LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_))) => {
            positions(&reader.expressions(), input)?
        }
        _ => (0..input.schema().fields().len()).collect(),
    };
    for node in &path {
        columns.extend(positions(&node.expressions(), node)?);
    }
    let conditions = match path[..] {
        [.., LogicalPlan::Filter(filter), copy] => conditions_by_column(&filter.predicate, copy)?,
        _ => BTreeMap::new(),
    };
    Ok(Some(Use { columns, conditions }))
}

/// Returns the parts of `predicate` that depend on only one column of `copy`.
fn conditions_by_column(predicate: &Expr, copy: &LogicalPlan) -> Result<BTreeMap<usize, Expr>> {
    let mut conditions: BTreeMap<usize, Vec<Expr>> = BTreeMap::new();
    for condition in split_conjunction(predicate) {
        let read = Vec::from_iter(positions(std::slice::from_ref(condition), copy)?);
        if read.len() == 1 && !condition.is_volatile() && !has_subquery(condition) {
            conditions.entry(read[0]).or_default().push(condition.clone());
        }
    }
    Ok(conditions.into_iter().filter_map(|(column, parts)| Some((column, conjunction(parts)?))).collect())
}

/// Returns the positions of the columns of `input` that `exprs` read.
fn positions(exprs: &[Expr], input: &LogicalPlan) -> Result<BTreeSet<usize>> {
    exprs.iter().flat_map(Expr::column_refs).map(|column| input.schema().index_of_column(column)).collect()
}

/// Returns the part of `input` that serves all `uses`, or `None` if that is all of it.
fn needed_part(input: &Arc<LogicalPlan>, uses: &[Use]) -> Result<Option<LogicalPlan>> {
    let columns: BTreeSet<usize> = uses.iter().flat_map(|used| used.columns.iter().copied()).collect();
    let condition = conjunction(columns.iter().filter_map(|column| common_condition(*column, uses)));
    let rows = match condition {
        Some(condition) => Arc::new(LogicalPlan::Filter(Filter::try_new(condition, Arc::clone(input))?)),
        None if columns.len() == input.schema().fields().len() => return Ok(None),
        None => Arc::clone(input),
    };
    let values = columns.iter().map(|column| Expr::from(input.schema().qualified_field(*column)));
    Ok(Some(LogicalPlan::Projection(Projection::try_new(values.collect(), rows)?)))
}

/// Returns a condition on one column that the rows of all `uses` meet.
fn common_condition(column: usize, uses: &[Use]) -> Option<Expr> {
    let mut alternatives = Vec::new();
    for used in uses {
        let condition = used.conditions.get(&column)?;
        if !alternatives.contains(condition) {
            alternatives.push(condition.clone());
        }
    }
    disjunction(alternatives)
}

//! Turns any correlated subquery into ordinary joins (Neumann and Kemper, "Unnesting Arbitrary Queries", 2015).
//!
//! The subquery is computed once for all distinct values of the outer columns that it refers to, which are its
//! *domain*. The result is joined back to the outer rows by these values. [`super::quantified`] has already reduced
//! `EXISTS`, `IN` and `ANY` to scalar subqueries, so only those and `LATERAL` remain.
//!
//! This reads the outer rows several times, so those that could differ each time are materialized. A subquery that
//! [`correlation`] can join directly is left to it. So is one that cannot be handled here, which is then rejected.

mod domain;
mod outer_values;
pub(super) mod repeatable;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, JoinType, Result};
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::functions_aggregate::first_last::first_value;
use datafusion::logical_expr::{Expr, Join, LogicalPlan, LogicalPlanBuilder, Projection, Subquery, ident, lit};
use overlay_functions::single_row::single_row;
use overlay_functions::sql_err;

use self::domain::{Domain, same_keys};
use super::asof_join::with_pushable_conditions;
use super::outer_references::{is_lateral, outer_columns};
use super::quantified::{aggregate_subquery, row_count, subquery_values, value_column};
use crate::analysis::map_named_expressions;
use crate::rejection::TABLES_MAX;
use crate::semantics::subquery_order;
use crate::upstream::aggregate_subqueries::has_one_row;
use crate::upstream::correlation::{self, columns, unsupported};
use crate::walk::{PlanWalk, Walk, any_expr, any_node};

/// Lowers the correlated subqueries of a statement, from the outermost to the innermost.
pub fn lower(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let unnester = Unnester::default();
    let lowered = unnester.lower_all(plan)?;
    // The joins for a nested subquery may prevent the one around it from being joined directly.
    if lowered.transformed { lowered.transform_data(|plan| unnester.lower_all(plan)) } else { Ok(lowered) }
}

/// Updates the list by which DataFusion decides whether a subquery is correlated.
fn refresh_references(mut node: LogicalPlan) -> Transformed<LogicalPlan> {
    let LogicalPlan::Subquery(subquery) = &mut node else { return Transformed::no(node) };
    let references = subquery.subquery.all_out_ref_exprs();
    let is_changed = references != subquery.outer_ref_columns;
    subquery.outer_ref_columns = references;
    Transformed::new_transformed(node, is_changed)
}

/// A correlated scalar subquery.
struct Scalar {
    subquery: Subquery,
    references: BTreeSet<Column>,
}

/// The state that all subqueries of a statement share.
#[derive(Default)]
struct Unnester {
    names: AliasGenerator,
    /// The number of table references that have been added. Copies of copies could grow exponentially.
    copied_tables: Cell<u64>,
}

impl Unnester {
    fn lower_all(&self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        plan.transform_down_up_deep(|node| self.lower(node), |node| Ok(refresh_references(node)))
    }

    fn lower(&self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let scalars = correlated_scalars(&node)?;
        let lowered = match &node {
            LogicalPlan::Join(join) if is_lateral(join) && !correlation::can_join_lateral(join) => {
                self.join_lateral(join)
            }
            LogicalPlan::Projection(_) | LogicalPlan::Filter(_) if !scalars.is_empty() => {
                self.join_scalars_in_order(&node, scalars)
            }
            LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) | LogicalPlan::Sort(_) | LogicalPlan::Join(_)
                if !scalars.is_empty() =>
            {
                self.extract_scalars(&node, scalars)
            }
            _ => return Ok(Transformed::no(node)),
        };
        if self.copied_tables.get() > TABLES_MAX {
            return sql_err!(
                ProgramLimitExceeded,
                "the correlated subqueries of the statement repeat more than {TABLES_MAX} table references; write some \
                 of them as joins, or store their outer rows with CREATE TABLE AS"
            );
        }
        // After a failure, the optimizer may still simplify the subquery to a form that it can join.
        Ok(match lowered {
            Ok(Some(lowered)) => Transformed::yes(lowered),
            Ok(None) | Err(_) => Transformed::no(node),
        })
    }

    /// Counts the tables of `plan`, of which the caller makes a copy. Fails if there are too many.
    fn count_copy(&self, plan: &LogicalPlan) -> Result<()> {
        plan.apply_deep(|node| {
            self.copied_tables.set(self.copied_tables.get() + u64::from(node.inputs().is_empty()));
            Ok(TreeNodeRecursion::Continue)
        })?;
        if self.copied_tables.get() > TABLES_MAX { unsupported() } else { Ok(()) }
    }

    fn new_name(&self) -> String {
        self.names.next("__correlated_column")
    }

    fn join_lateral(&self, join: &Join) -> Result<Option<LogicalPlan>> {
        if !matches!(join.join_type, JoinType::Inner | JoinType::Left) || is_volatile(&join.right)? {
            return Ok(None);
        }
        if let Some(joined) = outer_values::join_directly(join, &self.new_name())? {
            return Ok(Some(joined));
        }
        let references = outer_columns(&join.right)?;
        let mut outer = repeatable::break_ties(&join.left)?;
        if should_materialize(&outer, &references)? {
            outer = repeatable::materialize(outer)?;
        }
        let right = Domain::new(self, &outer, &references)?.bind(&join.right)?;
        let mut conditions = same_keys(references.iter(), &right.keys);
        conditions.extend(join.on.iter().map(|(left, right)| left.clone().eq(right.clone())));
        conditions.extend(join.filter.clone());
        let joined = LogicalPlanBuilder::from(outer).join_on(right.plan.build()?, join.join_type, conditions)?;
        joined.project(columns(&join.schema))?.build().map(Some)
    }

    /// Calls [`Self::join_scalars`], and restores the order of the node's input, which the joins lose.
    fn join_scalars_in_order(&self, node: &LogicalPlan, scalars: Vec<Scalar>) -> Result<Option<LogicalPlan>> {
        if !subquery_order::has_implicit_order(node) {
            return self.join_scalars(node, scalars);
        }
        let (rows, keys) = subquery_order::expose_keys(node.clone())?;
        let Some(joined) = self.join_scalars(&rows, scalars)? else { return Ok(None) };
        subquery_order::project(node.schema().columns(), subquery_order::sort(keys, joined)).map(Some)
    }

    /// Replaces the subqueries of a projection or filter that cannot be joined directly.
    fn join_scalars(&self, node: &LogicalPlan, scalars: Vec<Scalar>) -> Result<Option<LogicalPlan>> {
        let mut values = Vec::new();
        let mut dependent = Vec::new();
        for scalar in scalars {
            if correlation::can_join(node, &Expr::ScalarSubquery(scalar.subquery.clone())) {
                continue;
            }
            // A lookup by equalities needs no domain, because its aggregates can be joined directly.
            let value = aggregate_subquery(subquery_values(&scalar.subquery)?, first_value(value_column(), vec![]))?;
            if correlation::can_join(node, &value) {
                self.count_copy(&scalar.subquery.subquery)?;
                let checked = single_row(value, row_count(Arc::clone(&scalar.subquery.subquery).into())?);
                values.push((scalar.subquery, checked));
            } else {
                dependent.push(scalar);
            }
        }
        let mut input = node.inputs()[0].clone();
        if !dependent.is_empty() {
            input = repeatable::break_ties(&input)?;
            let mut outer = match node {
                LogicalPlan::Filter(filter) => {
                    with_pushable_conditions(input.clone().into(), &filter.predicate)?.build()?
                }
                _ => input.clone(),
            };
            let references: BTreeSet<Column> = dependent.iter().flat_map(|scalar| scalar.references.clone()).collect();
            if should_materialize(&outer, &references)? {
                outer = repeatable::materialize(outer)?;
                input = outer.clone();
            }
            for scalar in dependent {
                let (joined, value) = self.join_scalar(input, &outer, &scalar)?;
                input = joined;
                values.push((scalar.subquery, value));
            }
        }
        if values.is_empty() { Ok(None) } else { rebuild(node, &values, vec![input]).map(Some) }
    }

    /// Joins `rows` to the results of a subquery for the rows of `outer`. Returns the join and the subquery's value.
    fn join_scalar(&self, rows: LogicalPlan, outer: &LogicalPlan, scalar: &Scalar) -> Result<(LogicalPlan, Expr)> {
        let subquery = scalar.subquery.subquery.as_ref();
        let Some(output) = columns(subquery.schema()).next() else { return unsupported() };
        let bound = Domain::new(self, outer, &scalar.references)?.bind(subquery)?;
        let keys = bound.keys.iter().cloned().map(Expr::Column);
        let name = self.new_name();
        let (results, value) = if has_one_row(subquery).unwrap_or(false) {
            (bound.plan.project(keys.chain([output.alias(&name)]))?, ident(name))
        } else {
            let count_name = self.new_name();
            let calls = [first_value(output, vec![]).alias(&name), count(lit(1_i64)).alias(&count_name)];
            (bound.plan.aggregate(keys, calls)?, single_row(ident(name), ident(count_name)))
        };
        let conditions = same_keys(scalar.references.iter(), &bound.keys);
        let joined = LogicalPlanBuilder::from(rows).join_on(results.build()?, JoinType::Left, conditions)?;
        Ok((joined.build()?, value))
    }

    /// Moves the subqueries of any other node into projections below it, which are lowered next.
    fn extract_scalars(&self, node: &LogicalPlan, scalars: Vec<Scalar>) -> Result<Option<LogicalPlan>> {
        let mut inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
        // The planner does not pass on the columns that only a subquery in ORDER BY refers to.
        if let (LogicalPlan::Sort(_), [LogicalPlan::Projection(select)]) = (node, inputs.as_mut_slice()) {
            let mut hidden: BTreeSet<Column> = scalars.iter().flat_map(|scalar| scalar.references.clone()).collect();
            hidden.retain(|column| !select.schema.has_column(column));
            let selected = select.expr.iter().cloned().chain(hidden.into_iter().map(Expr::Column)).collect();
            *select = Projection::try_new(selected, Arc::clone(&select.input))?;
        }
        let mut values = Vec::new();
        for Scalar { subquery, references } in scalars {
            let position =
                inputs.iter().position(|input| references.iter().all(|column| input.schema().has_column(column)));
            let Some(position) = position else { return Ok(None) };
            let name = self.new_name();
            let value = Expr::ScalarSubquery(subquery.clone()).alias(&name);
            let selected = columns(inputs[position].schema()).chain([value]);
            inputs[position] = LogicalPlanBuilder::from(inputs[position].clone()).project(selected)?.build()?;
            values.push((subquery, ident(name)));
        }
        rebuild(node, &values, inputs).map(Some)
    }
}

/// Returns the distinct correlated scalar subqueries of one node. Volatile ones are left to be rejected.
fn correlated_scalars(node: &LogicalPlan) -> Result<Vec<Scalar>> {
    let mut scalars: Vec<Scalar> = Vec::new();
    node.apply_exprs(|expr| {
        expr.apply(|part| {
            if let Expr::ScalarSubquery(subquery) = part
                && scalars.iter().all(|scalar| scalar.subquery != *subquery)
            {
                let references = outer_columns(&subquery.subquery)?;
                if !references.is_empty() && !is_volatile(&subquery.subquery)? {
                    scalars.push(Scalar { subquery: subquery.clone(), references });
                }
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(scalars)
}

/// Returns whether `references` could differ between copies of `outer`. Volatile rows are left to be rejected, because
/// an earlier rewrite may already have copied them.
fn should_materialize(outer: &LogicalPlan, references: &BTreeSet<Column>) -> Result<bool> {
    Ok(!repeatable::is_repeatable(outer, references)? && !is_volatile(outer)?)
}

fn is_volatile(plan: &LogicalPlan) -> Result<bool> {
    any_node(plan, |node| any_expr(node, Expr::is_volatile_node))
}

/// Returns `node` over other inputs, with `values` in place of their subqueries, and with the same output columns.
fn rebuild(node: &LogicalPlan, values: &[(Subquery, Expr)], inputs: Vec<LogicalPlan>) -> Result<LogicalPlan> {
    let replaced = map_named_expressions(node.clone(), |expr| {
        expr.transform_up(|part| {
            if let Expr::ScalarSubquery(scalar) = &part
                && let Some((_, value)) = values.iter().find(|(subquery, _)| subquery == scalar)
            {
                return Ok(Transformed::yes(value.clone()));
            }
            Ok(Transformed::no(part))
        })
    })?;
    let mut inputs = inputs.into_iter();
    let rebuilt = replaced.data.map_children(|input| Ok(Transformed::yes(inputs.next().unwrap_or(input))))?;
    match rebuilt.data.recompute_schema()? {
        rebuilt @ (LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_)) => Ok(rebuilt),
        // Other nodes would expose the new columns.
        rebuilt => LogicalPlanBuilder::from(rebuilt).project(columns(node.schema()))?.build(),
    }
}

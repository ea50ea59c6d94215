//! Ensures that all copies of the outer rows have the same values. A row whose value is missing from the domain would
//! silently get the result of an empty subquery.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, JoinType, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, TableType};

use crate::deterministic_order::with_deterministic_order;
use crate::semantics::subquery_order::project;
use crate::syntax::asof_join::with_pushable_conditions;
use crate::syntax::materialize::{Materialize, is_materialized};
use crate::syntax::outer_references::{is_lateral, outer_columns};
use crate::upstream::correlation::unsupported;
use crate::walk::{PlanWalk, Walk};

/// The aggregates whose result does not depend on the order in which rows arrive.
const ORDERLESS_FUNCTIONS: &str = "bit_and bit_or bit_xor bool_and bool_or count count_if grouping max median min \
    percentile_cont percentile_disc";

/// Makes each limit in `plan` select the same rows every time.
pub(super) fn break_ties(plan: &LogicalPlan) -> Result<LogicalPlan> {
    let ordered = plan.clone().transform_up_deep(|node| {
        let LogicalPlan::Limit(limit) = &node else { return Ok(Transformed::no(node)) };
        let rows = match limit.input.as_ref() {
            LogicalPlan::Projection(select) => select.input.as_ref(),
            other => other,
        };
        // A new sort would replace the order of a subquery in FROM.
        if !matches!(rows, LogicalPlan::Sort(_)) && rows.exists(|below| Ok(matches!(below, LogicalPlan::Sort(_))))? {
            return unsupported();
        }
        with_deterministic_order(node).map(Transformed::yes)
    });
    ordered.data()
}

/// Makes the parts of `plan` that could differ between two runs, such as means of floats, run once for all copies.
///
/// The sides of a join are materialized rather than its result, so that conditions and projections still reach the
/// tables. A part that refers to an outer query is left as it is.
pub(super) fn materialize(plan: LogicalPlan) -> Result<LogicalPlan> {
    let columns: BTreeSet<Column> = plan.schema().columns().into_iter().collect();
    if is_repeatable(&plan, &columns)? {
        return Ok(plan);
    }
    if is_filtered_join(&plan) {
        let joined = with_filtered_sides(&plan)?.map_children(|input| materialize(input).map(Transformed::yes))?.data;
        if is_repeatable(&joined, &columns)? {
            return Ok(joined);
        }
    }
    if !outer_columns(&plan)?.is_empty() {
        return Ok(plan);
    }
    // The analyzer normalizes computed floats only in the node that reads the aggregate.
    let rows = project(plan.schema().columns(), plan)?;
    Ok(Materialize::wrap(rows))
}

/// Repeats the conditions of a filter on the sides of the join below it, which they cannot reach once materialized.
fn with_filtered_sides(plan: &LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Filter(mut filter) = plan.clone() else { return Ok(plan.clone()) };
    if let LogicalPlan::Join(mut join) = filter.input.as_ref().clone()
        && matches!(join.join_type, JoinType::Inner | JoinType::Left)
    {
        join.left = Arc::new(with_pushable_conditions(join.left.as_ref().clone().into(), &filter.predicate)?.build()?);
        if join.join_type == JoinType::Inner && !is_lateral(&join) {
            let right = with_pushable_conditions(join.right.as_ref().clone().into(), &filter.predicate)?;
            join.right = Arc::new(right.build()?);
        }
        filter.input = Arc::new(LogicalPlan::Join(join));
    }
    Ok(LogicalPlan::Filter(filter))
}

fn is_filtered_join(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Filter(filter) => is_filtered_join(&filter.input),
        other => matches!(other, LogicalPlan::Join(_)),
    }
}

/// Returns whether every run of `plan` gives the same values in `columns`, once [`break_ties`] has been applied.
///
/// Columns are traced by their unqualified names, which can only include too many.
pub(crate) fn is_repeatable(plan: &LogicalPlan, columns: &BTreeSet<Column>) -> Result<bool> {
    let mut needed: BTreeSet<String> = columns.iter().map(|column| column.name.clone()).collect();
    let mut is_repeatable = true;
    plan.apply_deep(|node| {
        if is_materialized(node) {
            return Ok(TreeNodeRecursion::Jump);
        }
        let is_needed = |expr: &&Expr| needed.contains(&expr.qualified_name().1);
        let exprs: Vec<Expr> = match node {
            LogicalPlan::Projection(select) => select.expr.iter().filter(is_needed).cloned().collect(),
            LogicalPlan::Window(window) => window.window_expr.iter().filter(is_needed).cloned().collect(),
            LogicalPlan::Aggregate(groups) => {
                groups.aggr_expr.iter().filter(is_needed).chain(&groups.group_expr).cloned().collect()
            }
            other => other.expressions(),
        };
        let inputs = node.inputs();
        let schema = inputs.first().map_or(node.schema(), |input| input.schema());
        for expr in &exprs {
            is_repeatable &= !expr.exists(|part| Ok(may_vary(part, schema)))?;
            needed.extend(expr.column_refs().into_iter().map(|column| column.name.clone()));
        }
        match node {
            // The right side is visited after the left side, to which it may refer.
            LogicalPlan::Join(join) => needed.extend(outer_columns(&join.right)?.into_iter().map(|column| column.name)),
            LogicalPlan::Subquery(subquery) => {
                needed.extend(outer_columns(&subquery.subquery)?.into_iter().map(|column| column.name));
                needed.extend(node.schema().columns().into_iter().map(|column| column.name));
            }
            LogicalPlan::Union(_) | LogicalPlan::Unnest(_) | LogicalPlan::Extension(_) => {
                needed.extend(inputs.iter().flat_map(|input| input.schema().columns()).map(|column| column.name));
            }
            // The last digit of a built-in view's means depends on summaries, which a scan may divide differently.
            LogicalPlan::TableScan(scan) if scan.source.table_type() == TableType::View => {
                let mut fields = node.schema().fields().iter();
                is_repeatable &= !fields.any(|field| field.data_type().is_floating() && needed.contains(field.name()));
            }
            LogicalPlan::Distinct(_) => needed.extend(node.schema().columns().into_iter().map(|column| column.name)),
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_repeatable)
}

/// Returns whether `expr` may have different values for the same operands.
fn may_vary(expr: &Expr, input: &DFSchema) -> bool {
    let is_orderless = |name: &str| ORDERLESS_FUNCTIONS.split_whitespace().any(|listed| listed == name);
    match expr {
        // The rounding errors of a sum of floats depend on the order.
        Expr::AggregateFunction(call) if matches!(call.func.name(), "sum" | "avg") => {
            !call.params.args.iter().all(|arg| arg.get_type(input).is_ok_and(|data_type| !data_type.is_floating()))
        }
        Expr::AggregateFunction(call) => !is_orderless(call.func.name()),
        // A frame may end between rows with equal sort keys, but ranks ignore it.
        Expr::WindowFunction(call) => !call.fun.name().ends_with("rank"),
        other => other.is_volatile_node(),
    }
}

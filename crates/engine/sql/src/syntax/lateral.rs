//! Two kinds of correlated subqueries that DataFusion 55 cannot turn into joins.
//!
//! - The nearest row in time, as in `(SELECT … WHERE b.k = a.k AND b.t <= a.t ORDER BY b.t DESC LIMIT 1)`, becomes an
//!   [ASOF join](super::asof_join). It may be `LATERAL` or a scalar subquery.
//! - `LATERAL generate_series` becomes `unnest` of a list that is computed for each row.
//!
//! Any other subquery is left to [`super::dependent_join`].

use std::cell::RefCell;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, DFSchema, JoinType, NullHandling, Result, UnnestOptions};
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Between, BinaryExpr, Expr, FetchType, Join, LogicalPlan, LogicalPlanBuilder, Operator, SkipType, SortExpr, ident,
    lit, when,
};

use super::asof_join;
use crate::analysis::map_named_expressions;
use crate::limits::bounded_rules::is_too_large_to_inline;
use crate::walk::{Walk, any_expr};

/// Lowers the subqueries of one node, whose inputs have been lowered.
pub fn lower(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let is_candidate = |expr: &Expr| matches!(expr, Expr::ScalarSubquery(inner) if !inner.outer_ref_columns.is_empty());
    let lowered = match &plan {
        LogicalPlan::Join(join) => match lateral_subquery(join) {
            Some(subquery) if let Some(list) = series_list(subquery) => join_series(join, list)?,
            Some(subquery) => join_nearest(join, subquery)?,
            None => None,
        },
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)
            if any_expr(&plan, is_candidate)? =>
        {
            lower_scalars(&plan)?
        }
        _ => None,
    };
    Ok(lowered.map_or(Transformed::no(plan), Transformed::yes))
}

/// Returns whether [`lower`] may replace `join` with an ASOF join.
pub(super) fn selects_one_row(join: &Join) -> Result<bool> {
    let selection = lateral_subquery(join).map(|subquery| Selection::from_plan(subquery, 0)).transpose()?;
    Ok(selection.flatten().is_some_and(|selection| selection.is_limited))
}

fn lateral_subquery(join: &Join) -> Option<&LogicalPlan> {
    let LogicalPlan::SubqueryAlias(right) = join.right.as_ref() else { return None };
    let LogicalPlan::Subquery(subquery) = right.input.as_ref() else { return None };
    let is_plain = join.on.is_empty() && matches!(join.join_type, JoinType::Inner | JoinType::Left);
    is_plain.then_some(subquery.subquery.as_ref())
}

fn columns(schema: &DFSchema) -> impl Iterator<Item = Expr> + use<> {
    schema.columns().into_iter().map(Expr::Column)
}

/// Returns the columns of the left side of `join`, and `values` under the names of its right side.
fn outputs(join: &Join, values: impl IntoIterator<Item = Expr>) -> Vec<Expr> {
    let named = values.into_iter().zip(join.right.schema().columns());
    columns(join.left.schema()).chain(named.map(|(value, to)| value.alias_qualified(to.relation, to.name))).collect()
}

/// Turns the outer references of `expr` into columns of `outer`. Returns `None` if one belongs to another query, or if
/// `expr` cannot be moved out of its subquery.
fn on_outer_rows(expr: Expr, outer: &DFSchema) -> Result<Option<Expr>> {
    let is_stuck = |part: &Expr| {
        Ok(match part {
            Expr::OuterReferenceColumn(_, column) => !outer.has_column(column),
            Expr::ScalarSubquery(inner) => !inner.outer_ref_columns.is_empty(),
            Expr::InSubquery(test) => !test.subquery.outer_ref_columns.is_empty(),
            Expr::Exists(_) | Expr::SetComparison(_) => true,
            other => other.is_volatile_node(),
        })
    };
    if expr.exists(is_stuck)? {
        return Ok(None);
    }
    let replaced = expr.transform_up(|part| match part {
        Expr::OuterReferenceColumn(_, column) => Ok(Transformed::yes(Expr::Column(column))),
        other => Ok(Transformed::no(other)),
    });
    replaced.data().map(Some)
}

/// Returns the list whose elements are the rows of `plan`, if it is a call of `generate_series` or `hours` in FROM.
fn series_list(plan: &LogicalPlan) -> Option<Expr> {
    let LogicalPlan::Projection(projection) = plan else { return None };
    let [value] = projection.expr.as_slice() else { return None };
    match (value.clone().unalias_nested().data, projection.input.as_ref()) {
        (Expr::Column(_), LogicalPlan::Unnest(unnest)) => {
            let LogicalPlan::Projection(lists) = unnest.input.as_ref() else { return None };
            let [list] = lists.expr.as_slice() else { return None };
            let has_one_row = matches!(lists.input.as_ref(), LogicalPlan::EmptyRelation(rows) if rows.produce_one_row);
            has_one_row.then(|| list.clone().unalias_nested().data)
        }
        (Expr::Column(_), input) => series_list(input),
        _ => None,
    }
}

fn join_series(join: &Join, list: Expr) -> Result<Option<LogicalPlan>> {
    const NAME: &str = "__series";
    let Some(list) = on_outer_rows(list, join.left.schema())? else { return Ok(None) };
    let condition = join.filter.clone().filter(|condition| *condition != lit(true));
    let null_handling = match (join.join_type, &condition) {
        (JoinType::Inner, _) => NullHandling::Drop,
        (_, None) => NullHandling::PreserveAndExpandEmpty,
        (_, Some(_)) => return Ok(None),
    };
    let rows = LogicalPlanBuilder::from(Arc::clone(&join.left))
        .project(columns(join.left.schema()).chain([list.alias(NAME)]))?
        .unnest_column_with_options(Column::from_name(NAME), UnnestOptions::new().with_null_handling(null_handling))?
        .project(outputs(join, [ident(NAME)]))?;
    filtered(rows, condition)?.build().map(Some)
}

fn filtered(rows: LogicalPlanBuilder, condition: Option<Expr>) -> Result<LogicalPlanBuilder> {
    match condition {
        Some(condition) => rows.filter(condition),
        None => Ok(rows),
    }
}

fn join_nearest(join: &Join, subquery: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let Some(Nearest { rows, is_found, values }) = Nearest::join(&join.left, subquery)? else { return Ok(None) };
    let condition = join.filter.clone().filter(|condition| *condition != lit(true));
    let rows = LogicalPlanBuilder::from(rows);
    let rows = match (join.join_type, condition) {
        (JoinType::Inner, condition) => filtered(rows.filter(is_found)?.project(outputs(join, values))?, condition)?,
        (_, None) => rows.project(outputs(join, values))?,
        (_, Some(condition)) if condition.is_volatile() => return Ok(None),
        (_, Some(condition)) => {
            let kept = columns(join.right.schema()).map(|value| when(condition.clone(), value).end());
            rows.project(outputs(join, values))?.project(outputs(join, kept.collect::<Result<Vec<_>>>()?))?
        }
    };
    rows.build().map(Some)
}

/// Joins the input of `plan` to each of its scalar subqueries that selects the nearest row.
fn lower_scalars(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let mut input = LogicalPlanBuilder::from(plan.inputs()[0].clone());
    // The optimizer cannot push the other conditions through the join.
    if let LogicalPlan::Filter(filter) = plan {
        input = asof_join::with_pushable_conditions(input, &filter.predicate)?;
    }
    let input = RefCell::new(input.build()?);
    let replaced = map_named_expressions(plan.clone(), |expr| {
        expr.transform_up(|expr| {
            let Expr::ScalarSubquery(scalar) = &expr else { return Ok(Transformed::no(expr)) };
            let nearest = Nearest::join(&input.borrow(), &scalar.subquery)?;
            let Some(Nearest { rows, mut values, .. }) = nearest else { return Ok(Transformed::no(expr)) };
            input.replace(rows);
            Ok(Transformed::yes(values.swap_remove(0)))
        })
    })?;
    if !replaced.transformed {
        return Ok(None);
    }
    let node = replaced.data.map_children(|_| Ok(Transformed::yes(input.take())))?.data.recompute_schema()?;
    match node {
        // These nodes would expose the joined columns.
        LogicalPlan::Filter(_) | LogicalPlan::Window(_) => {
            LogicalPlanBuilder::from(node).project(columns(plan.schema()))?.build().map(Some)
        }
        _ => Ok(Some(node)),
    }
}

/// A subquery in the form `SELECT values FROM rows WHERE conditions ORDER BY order [LIMIT 1]`.
struct Selection {
    /// An uncorrelated plan, whose column names differ from those of the outer query.
    rows: LogicalPlan,
    values: Vec<Expr>,
    conditions: Vec<Expr>,
    order: Vec<SortExpr>,
    is_limited: bool,
}

impl Selection {
    /// Returns `None` if `plan` has another form. `id` becomes part of the column names.
    fn from_plan(plan: &LogicalPlan, id: usize) -> Result<Option<Selection>> {
        if plan.all_out_ref_exprs().is_empty() {
            let renamed = columns(plan.schema()).enumerate();
            let renamed = renamed.map(|(index, column)| column.alias(format!("__nearest_{id}_{index}")));
            let rows = LogicalPlanBuilder::from(plan.clone()).project(renamed)?.build()?;
            let values = columns(rows.schema()).collect();
            return Ok(Some(Selection { rows, values, conditions: Vec::new(), order: Vec::new(), is_limited: false }));
        }
        let [input] = plan.inputs()[..] else { return Ok(None) };
        let Some(mut selection) = Selection::from_plan(input, id)? else { return Ok(None) };
        let below = selection.values.clone();
        if is_too_large_to_inline(&plan.expressions(), &below) {
            return Ok(None);
        }
        let inlined = |expr: &Expr| {
            let replaced = expr.clone().unalias_nested().data.transform_up(|part| match &part {
                Expr::Column(column) => Ok(Transformed::yes(below[input.schema().index_of_column(column)?].clone())),
                _ => Ok(Transformed::no(part)),
            });
            replaced.data()
        };
        let are_columns =
            |values: &[Expr]| values.iter().all(|value| matches!(value.clone().unalias(), Expr::Column(_)));
        match plan {
            LogicalPlan::SubqueryAlias(_) => {}
            // Inlining one computation in another could grow exponentially.
            LogicalPlan::Projection(projection) if are_columns(&below) || are_columns(&projection.expr) => {
                selection.values = projection.expr.iter().map(inlined).collect::<Result<_>>()?;
            }
            _ if selection.is_limited => return Ok(None),
            LogicalPlan::Filter(filter) => {
                for condition in split_conjunction_owned(inlined(&filter.predicate)?) {
                    selection.conditions.extend(match condition {
                        Expr::Between(Between { expr, negated: false, low, high }) => {
                            vec![expr.clone().gt_eq(*low), expr.lt_eq(*high)]
                        }
                        other => vec![other],
                    });
                }
            }
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
                let order = sort.expr.iter().map(|key| Ok(key.with_expr(inlined(&key.expr)?)));
                selection.order = order.collect::<Result<_>>()?;
            }
            LogicalPlan::Limit(limit)
                if matches!(limit.get_skip_type()?, SkipType::Literal(0))
                    && matches!(limit.get_fetch_type()?, FetchType::Literal(Some(1))) =>
            {
                selection.is_limited = true;
            }
            _ => return Ok(None),
        }
        Ok(Some(selection))
    }
}

/// The outer rows, each joined to the row that a subquery selects for it.
struct Nearest {
    rows: LogicalPlan,
    is_found: Expr,
    /// The columns of the subquery, which are NULL unless a row was found.
    values: Vec<Expr>,
}

impl Nearest {
    /// Returns `None` unless `subquery` selects the nearest row.
    fn join(outer: &LogicalPlan, subquery: &LogicalPlan) -> Result<Option<Nearest>> {
        // Each join adds columns, so their number distinguishes the subqueries of one node.
        let id = outer.schema().fields().len();
        let Some(Selection { rows, values, conditions, order, is_limited: true }) = Selection::from_plan(subquery, id)?
        else {
            return Ok(None);
        };
        let Some((time, ties)) = order.split_first() else { return Ok(None) };
        if order.iter().any(|key| key.expr.is_volatile() || asof_join::has_subquery(&key.expr)) {
            return Ok(None);
        }
        let found = format!("__nearest_{id}");
        let mut is_found = ident(&found).is_not_null();
        let mut on = Vec::new();
        let mut has_near_end = false;
        let mut has_far_end = false;
        for condition in conditions {
            let is_lower_bound = is_lower_bound(&condition, &time.expr);
            let Some(condition) = on_outer_rows(condition, outer.schema())? else { return Ok(None) };
            // If the nearest row is too far away, so are all others.
            if is_lower_bound == Some(!time.asc) {
                has_far_end = true;
                is_found = is_found.and(condition);
            } else {
                has_near_end |= is_lower_bound.is_some();
                on.push(condition);
            }
        }
        if !has_near_end {
            return Ok(None);
        }
        let mut guarded = Vec::new();
        for value in values {
            let is_copy = matches!(value, Expr::Column(_)) && !has_far_end;
            let Some(value) = on_outer_rows(value, outer.schema())? else { return Ok(None) };
            guarded.push(if is_copy { value } else { when(is_found.clone(), value).end()? });
        }

        let tie_name = |index: usize| format!("{found}_tie_{index}");
        let tie_values = ties.iter().enumerate().map(|(index, key)| key.expr.clone().alias(tie_name(index)));
        let inner = columns(rows.schema()).chain([lit(true).alias(&found)]).chain(tie_values);
        let inner = LogicalPlanBuilder::from(rows).project(inner)?.build()?;
        let ties: Vec<_> = ties.iter().enumerate().map(|(index, key)| key.with_expr(ident(tie_name(index)))).collect();
        let no_keys = (Vec::<Column>::new(), Vec::<Column>::new());
        let joined = LogicalPlanBuilder::from(outer.clone()).join(inner, JoinType::Left, no_keys, conjunction(on))?;
        let LogicalPlan::Join(join) = joined.plan() else { return Ok(None) };
        Ok(asof_join::try_merge(join, &ties)?.map(|rows| Nearest { rows, is_found, values: guarded }))
    }
}

/// Returns whether `condition` limits `time` from below or from above, if it compares it with an outer value.
fn is_lower_bound(condition: &Expr, time: &Expr) -> Option<bool> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return None };
    let mut sides = [(left, Some(*op), right), (right, op.swap(), left)].into_iter();
    match sides.find(|(inner, _, outer)| ***inner == *time && outer.contains_outer() && !outer.any_column_refs())?.1? {
        Operator::Gt | Operator::GtEq => Some(true),
        Operator::Lt | Operator::LtEq => Some(false),
        _ => None,
    }
}

//! Moves the correlated conditions of a subquery to its top, where DataFusion turns them into a join.
//!
//! DataFusion 55 would move them itself, but past any operator: a window then sees the rows of all outer rows, and an
//! outer join pads the wrong ones (datafusion#25838). It also confuses columns of the same name. [`Lifter::lift`] lists
//! the operators that a condition may pass, and rejects all others.
//!
//! The inner operands of the conditions become *keys*, which are columns with unique names. If all conditions are
//! equalities, each outer row matches one value of the keys. A grouping, window or limit is then computed for each value.
//!
//! `can_join` tries this before the plan is analyzed. Other subqueries go to [`crate::syntax::dependent_join`].

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, JoinType, Result};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::utils::{conjunction, merge_schema, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, ExprFunctionExt, FetchType, Join, Limit, LogicalPlan, LogicalPlanBuilder, Operator,
    SkipType, SortExpr, Subquery, check_subquery_expr, ident, lit, when,
};
use overlay_functions::opaque::opaque;
use overlay_functions::sql_err;

use super::aggregate_subqueries::has_one_row;
use super::filter_pushdown::has_grand_total;
use crate::error::UNSUPPORTED_SUBQUERY;
use crate::limits::bounded_rules::Rule;
use crate::syntax::outer_references::{nested_outer_columns, subquery_of};
use crate::walk::{PlanWalk, Walk, any_expr};

/// Returns whether the guarded rules can turn `expr`, a correlated subquery of `node`, into a join.
pub(crate) fn can_join(node: &LogicalPlan, expr: &Expr) -> bool {
    let Some(subquery) = subquery_of(expr) else { return false };
    let plan = subquery.subquery.as_ref();
    let usage = match (expr, has_one_row(plan)) {
        (Expr::ScalarSubquery(_), _) | (Expr::InSubquery(_), Ok(true)) => Usage::Scalar,
        (_, Err(_)) => return false,
        (Expr::Exists(_), Ok(true)) => return true,
        (Expr::Exists(_), Ok(false)) => Usage::Exists,
        _ => Usage::In,
    };
    let lifter = Lifter { outer: &merge_schema(&node.inputs()), usage, names: &AliasGenerator::new() };
    !has_nested_references(plan) && check_subquery_expr(node, plan, expr).is_ok() && lifter.rewrite(plan).is_ok()
}

/// Returns whether [`guard_lateral`] can turn a `LATERAL` join into an ordinary one.
pub(crate) fn can_join_lateral(join: &Join) -> bool {
    let LogicalPlan::SubqueryAlias(right) = join.right.as_ref() else { return false };
    let LogicalPlan::Subquery(subquery) = right.input.as_ref() else { return false };
    let lifter = Lifter { outer: join.left.schema(), usage: Usage::Lateral, names: &AliasGenerator::new() };
    !has_nested_references(&subquery.subquery) && lifter.lift(&subquery.subquery).is_ok()
}

/// Returns whether a subquery within `plan` refers to a query around `plan`.
fn has_nested_references(plan: &LogicalPlan) -> bool {
    plan.exists(|node| Ok(!nested_outer_columns(node)?.is_empty())).unwrap_or(true)
}

/// Guards the rule that turns `EXISTS` and `IN` into joins.
pub fn guard_predicates(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    // The rule would descend into subqueries without this guard.
    let plan = plan.map_subplans(|subquery| subquery.transform_down(|node| guard_predicates(node, rule)))?.data;
    if !matches!(plan, LogicalPlan::Filter(_)) {
        return Ok(Transformed::no(plan));
    }
    rule.apply(rewrite_subqueries(plan, rule, |expr| match expr {
        Expr::Exists(Exists { subquery, .. }) => Some((subquery, Usage::Exists)),
        Expr::InSubquery(InSubquery { subquery, .. }) => Some((subquery, Usage::In)),
        _ => None,
    })?)
}

/// Guards the rule that turns scalar subqueries into joins.
pub fn guard_scalars(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    if !matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::Projection(_)) {
        return Ok(Transformed::no(plan));
    }
    rule.apply(rewrite_subqueries(plan, rule, |expr| match expr {
        Expr::ScalarSubquery(subquery) => Some((subquery, Usage::Scalar)),
        _ => None,
    })?)
}

/// Guards the rule that turns `LATERAL` into an ordinary join.
pub fn guard_lateral(plan: LogicalPlan, rule: Rule) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Join(join) = &plan else { return Ok(Transformed::no(plan)) };
    let LogicalPlan::SubqueryAlias(right) = join.right.as_ref() else { return Ok(Transformed::no(plan)) };
    let LogicalPlan::Subquery(subquery) = right.input.as_ref() else { return Ok(Transformed::no(plan)) };
    let lifter = Lifter { outer: join.left.schema(), usage: Usage::Lateral, names: rule.config.alias_generator() };
    let lifted = lifter.lift(&subquery.subquery)?.with_conditions_applied()?;
    let qualified = |name: String| Expr::Column(Column::new(Some(right.alias.clone()), name));
    let having = lifted.having.iter().map(|column| qualified(column.to_string()));
    let filter = conjunction(join.filter.clone().into_iter().chain(having));
    let outputs = renamed(subquery.subquery.schema(), &right.schema).chain(lifted.having);
    let inner = lifted.plan.project(outputs)?.build()?;
    // Simplification may have removed all correlated conditions.
    let needs_rule = is_correlated(&inner);
    let inner = if needs_rule { LogicalPlan::Subquery(subquery.with_plan(Arc::new(inner))) } else { inner };
    let right = Arc::new(LogicalPlanBuilder::from(inner).alias(right.alias.clone())?.build()?);
    let joined = rule.apply(LogicalPlan::Join(Join { right, filter, ..join.clone() }))?;
    // The optimizer would otherwise visit the same join again below the new projection, without end.
    if needs_rule && !joined.transformed {
        return unsupported();
    }
    Ok(Transformed::yes(LogicalPlanBuilder::from(joined.data).project(columns(&join.schema))?.build()?))
}

/// Rewrites the correlated subqueries that `select` finds in the expressions of a node.
fn rewrite_subqueries(
    plan: LogicalPlan,
    rule: Rule,
    select: fn(&mut Expr) -> Option<(&mut Subquery, Usage)>,
) -> Result<LogicalPlan> {
    if !any_expr(&plan, has_own_correlation)? {
        return Ok(plan);
    }
    let outer = &merge_schema(&plan.inputs());
    let rewrite = |mut expr: Expr| {
        if let Some((subquery, usage)) = select(&mut expr).filter(|(subquery, _)| is_correlated(&subquery.subquery)) {
            let lifter = Lifter { outer, usage, names: rule.config.alias_generator() };
            subquery.subquery = Arc::new(lifter.rewrite(&subquery.subquery)?);
        }
        Ok(Transformed::yes(expr))
    };
    Ok(plan.map_exprs(|expr| expr.transform_up(rewrite))?.data)
}

/// How the outer query uses the rows of a subquery.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    Exists,
    In,
    Scalar,
    Lateral,
}

/// A part of a subquery without its correlated conditions. `keys`, `order` and `having` are additional columns of `plan`.
struct Lifted {
    plan: LogicalPlanBuilder,
    /// The removed conditions, in terms of the keys.
    conditions: Vec<Expr>,
    keys: Vec<Expr>,
    /// Whether an outer row may match several values of the keys.
    has_inequality: bool,
    /// Whether a key is more than a copy of a column.
    has_computed_key: bool,
    /// The order in which a limit counts rows.
    order: Vec<SortExpr>,
    /// Whether the plan contains an ungrouped aggregate. The conditions stay below it, and DataFusion supplies its
    /// result for the outer rows without a match. It can do so only through projections.
    is_total: bool,
    /// The conditions under which the row of that aggregate exists.
    having: Vec<Expr>,
}

impl Lifted {
    fn new(plan: LogicalPlan) -> Lifted {
        Lifted {
            plan: plan.into(),
            conditions: Vec::new(),
            keys: Vec::new(),
            has_inequality: false,
            has_computed_key: false,
            order: Vec::new(),
            is_total: false,
            having: Vec::new(),
        }
    }

    /// Selects `values` and the additional columns.
    fn project(mut self, values: impl Iterator<Item = Expr>) -> Result<Lifted> {
        let order = self.order.iter().map(|key| &key.expr);
        let additional = self.keys.iter().chain(order).chain(&self.having).cloned();
        let values = Vec::from_iter(values.map(|value| self.dependent_on_total(value)).chain(additional));
        self.plan = self.plan.project(values)?;
        Ok(self)
    }

    /// Makes a constant depend on the ungrouped aggregate, or it would be NULL for the outer rows without a match.
    fn dependent_on_total(&self, value: Expr) -> Expr {
        if !self.is_total || value.any_column_refs() {
            return value;
        }
        let (table, name) = value.qualified_name();
        opaque(value.unalias(), columns(self.plan.schema()).take(1)).alias_qualified(table, name)
    }

    fn with_conditions_applied(mut self) -> Result<Lifted> {
        if let Some(condition) = conjunction(self.conditions.drain(..)) {
            self.plan = self.plan.filter(condition)?;
        }
        Ok(self)
    }
}

struct Lifter<'a> {
    /// The columns of the directly enclosing query.
    outer: &'a DFSchema,
    usage: Usage,
    names: &'a AliasGenerator,
}

impl Lifter<'_> {
    /// Returns the plan of a subquery in an expression, with its conditions at the top.
    fn rewrite(&self, plan: &LogicalPlan) -> Result<LogicalPlan> {
        if let LogicalPlan::Limit(limit) = plan
            && self.usage == Usage::Exists
            && matches!(bounds(limit)?, (0, 1..))
        {
            return self.rewrite(&limit.input);
        }
        let lifted = self.lift(plan)?.with_conditions_applied()?;
        // DataFusion accepts a scalar subquery that is grouped by `x`, although `x / 10 = y` matches several groups.
        if self.usage == Usage::Scalar && lifted.has_computed_key && plan.max_rows().is_none_or(|rows| rows > 1) {
            return unsupported();
        }
        let having = conjunction(lifted.having);
        let outputs = plan.schema().columns().into_iter().map(|column| match &having {
            Some(having) => Ok(when(having.clone(), Expr::Column(column.clone())).end()?.alias(column.name)),
            // The name of a scalar subquery is that of its column.
            None if self.usage == Usage::Scalar => Ok(Expr::Column(column)),
            None => Ok(Expr::Column(column).alias(self.names.next("__correlated_value"))),
        });
        lifted.plan.project(outputs.collect::<Result<Vec<_>>>()?)?.build()
    }

    /// Removes the correlated conditions from `plan`. Fails if they cannot pass one of its operators.
    fn lift(&self, plan: &LogicalPlan) -> Result<Lifted> {
        if !is_correlated(plan) {
            return Ok(Lifted::new(plan.clone()));
        }
        let mut input = match (plan, plan.inputs().as_slice()) {
            (LogicalPlan::Filter(filter), _) => return self.filter(self.lift(&filter.input)?, &filter.predicate),
            _ if plan.contains_outer_reference() => return unsupported(),
            (LogicalPlan::Join(join), _) => return self.join(join),
            (_, [input]) => self.lift(input)?,
            _ => return unsupported(),
        };
        let is_set = matches!(self.usage, Usage::Exists | Usage::In);
        input.plan = match plan {
            LogicalPlan::Projection(projection) => return input.project(projection.expr.iter().cloned()),
            LogicalPlan::SubqueryAlias(alias) if input.is_total => {
                return input.project(renamed(alias.input.schema(), &alias.schema));
            }
            LogicalPlan::SubqueryAlias(alias) => input.plan.alias(alias.alias.clone())?,
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
                let keys = sort.expr.iter().map(|key| Ok(key.with_expr(self.add_column(&mut input, &key.expr)?)));
                input.order = keys.collect::<Result<_>>()?;
                input.plan
            }
            _ if input.is_total => return unsupported(),
            LogicalPlan::Unnest(unnest) => {
                input.plan.unnest_columns_with_options(unnest.exec_columns.clone(), unnest.options.clone())?
            }
            // With an inequality, DISTINCT leaves duplicates, which do not affect a set.
            LogicalPlan::Aggregate(groups)
                if !has_grand_total(groups) && (!input.has_inequality || is_set && groups.aggr_expr.is_empty()) =>
            {
                input.order.clear();
                input.plan.aggregate(groups.group_expr.iter().chain(&input.keys).cloned(), groups.aggr_expr.clone())?
            }
            LogicalPlan::Distinct(Distinct::All(_)) if !input.has_inequality || is_set => {
                input.order.clear();
                input.plan.aggregate(columns(plan.schema()).chain(input.keys.clone()), Vec::<Expr>::new())?
            }
            _ if input.has_inequality => return unsupported(),
            LogicalPlan::Aggregate(total) if total.group_expr.is_empty() && !is_set => {
                // DataFusion moves no other condition past an aggregate.
                if !input.conditions.iter().all(is_key_equality) {
                    return unsupported();
                }
                let rows = input.with_conditions_applied()?.plan;
                let plan = rows.aggregate(Vec::<Expr>::new(), total.aggr_expr.clone())?.build()?;
                return Ok(Lifted { is_total: true, ..Lifted::new(plan) });
            }
            LogicalPlan::Window(window) => {
                input.plan.window(window.window_expr.iter().map(|call| partitioned(call, &input.keys)))?
            }
            LogicalPlan::Limit(limit) => {
                let (skipped, last) = bounds(limit)?;
                let name = self.names.next("__correlated_row");
                let number = row_number().partition_by(input.keys.clone()).order_by(input.order.clone()).build()?;
                let is_kept = ident(&name).gt(lit(skipped)).and(ident(&name).lt_eq(lit(last)));
                input.plan.window([number.alias(name)])?.filter(is_kept)?
            }
            _ => return unsupported(),
        };
        Ok(input)
    }

    fn filter(&self, mut input: Lifted, predicate: &Expr) -> Result<Lifted> {
        let is_out_of_reach = |expr: &Expr| match expr {
            Expr::OuterReferenceColumn(_, column) => Ok(!self.outer.has_column(column)),
            _ => Ok(has_own_correlation(expr)),
        };
        let (correlated, local): (Vec<_>, Vec<_>) =
            split_conjunction_owned(predicate.clone()).into_iter().partition(Expr::contains_outer);
        match conjunction(local) {
            Some(local) if input.is_total => {
                let column = self.add_column(&mut input, &local)?;
                input.having.push(column);
            }
            Some(local) => input.plan = input.plan.filter(local)?,
            None => {}
        }
        for condition in correlated {
            if input.is_total || condition.exists(is_out_of_reach)? {
                return unsupported();
            }
            let operand = inner_operand(&condition).cloned();
            input.has_inequality |= operand.is_none() && condition.any_column_refs();
            let on_keys = condition.transform_down(|expr| {
                if Some(&expr) != operand.as_ref() && !matches!(expr, Expr::Column(_)) {
                    return Ok(Transformed::no(expr));
                }
                let key = self.add_column(&mut input, &expr)?;
                input.has_computed_key |= !matches!(expr, Expr::Column(_));
                input.keys.push(key.clone());
                Ok(Transformed::yes(key))
            })?;
            input.conditions.push(on_keys.data);
        }
        Ok(input)
    }

    /// Lifts conditions out of the sides of a join that are neither padded with NULL nor only searched.
    fn join(&self, join: &Join) -> Result<Lifted> {
        use JoinType::{Inner, Left, LeftAnti, LeftMark, LeftSemi, Right, RightAnti, RightMark, RightSemi};
        let left = self.lift(&join.left)?;
        let right = self.lift(&join.right)?;
        let may_pass = match join.join_type {
            Inner => true,
            Left | LeftSemi | LeftAnti | LeftMark => right.conditions.is_empty(),
            Right | RightSemi | RightAnti | RightMark => left.conditions.is_empty(),
            JoinType::Full => false,
        };
        if !may_pass || left.is_total || right.is_total {
            return unsupported();
        }
        let join = Join { left: Arc::new(left.plan.build()?), right: Arc::new(right.plan.build()?), ..join.clone() };
        Ok(Lifted {
            conditions: [left.conditions, right.conditions].concat(),
            keys: [left.keys, right.keys].concat(),
            has_inequality: left.has_inequality || right.has_inequality,
            has_computed_key: left.has_computed_key || right.has_computed_key,
            ..Lifted::new(LogicalPlan::Join(join).recompute_schema()?)
        })
    }

    /// Computes `value` as a column with a unique name, and returns that column.
    fn add_column(&self, input: &mut Lifted, value: &Expr) -> Result<Expr> {
        let name = self.names.next("__correlated_key");
        let column = input.dependent_on_total(value.clone().alias(&name));
        input.plan = input.plan.clone().project(columns(input.plan.schema()).chain([column]))?;
        Ok(ident(name))
    }
}

/// Returns whether `plan` refers to an outer query. A nested `LATERAL` has references of its own.
fn is_correlated(plan: &LogicalPlan) -> bool {
    !matches!(plan, LogicalPlan::Subquery(_))
        && (plan.contains_outer_reference() || plan.inputs().into_iter().any(is_correlated))
}

/// Returns whether `expr` is a correlated subquery.
fn has_own_correlation(expr: &Expr) -> bool {
    match expr {
        Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::ScalarSubquery(subquery) => is_correlated(&subquery.subquery),
        _ => false,
    }
}

fn is_key_equality(condition: &Expr) -> bool {
    matches!(condition, Expr::BinaryExpr(BinaryExpr { op: Operator::Eq, .. })) && condition.any_column_refs()
}

/// Returns the inner side of an equality between an inner and an outer value.
fn inner_operand(condition: &Expr) -> Option<&Expr> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq | Operator::IsNotDistinctFrom, right }) = condition else {
        return None;
    };
    let mut sides = [(left, right), (right, left)].into_iter();
    let found =
        sides.find(|(inner, outer)| inner.any_column_refs() && !inner.contains_outer() && !outer.any_column_refs());
    found.map(|(inner, _)| inner.as_ref())
}

/// Adds `keys` to the partitioning of a window function, and keeps its name.
pub(crate) fn partitioned(call: &Expr, keys: &[Expr]) -> Expr {
    let mut partitioned = call.clone().unalias_nested().data;
    if let Expr::WindowFunction(function) = &mut partitioned {
        function.params.partition_by.splice(0..0, keys.iter().cloned());
    }
    partitioned.alias(call.schema_name().to_string())
}

/// Returns the numbers of the last skipped row and the last returned row.
pub(crate) fn bounds(limit: &Limit) -> Result<(u64, u64)> {
    match (limit.get_skip_type()?, limit.get_fetch_type()?) {
        (SkipType::Literal(skip), FetchType::Literal(fetch)) => {
            Ok((skip as u64, fetch.map_or(u64::MAX, |fetch| skip.saturating_add(fetch) as u64)))
        }
        _ => unsupported(),
    }
}

pub(crate) fn columns(schema: &DFSchema) -> impl Iterator<Item = Expr> + use<> {
    schema.columns().into_iter().map(Expr::Column)
}

/// Returns the columns of `from` under the names of `to`.
pub(crate) fn renamed(from: &DFSchema, to: &DFSchema) -> impl Iterator<Item = Expr> + use<> {
    columns(from).zip(to.columns()).map(|(value, to)| value.alias_qualified(to.relation, to.name))
}

pub(crate) fn unsupported<T>() -> Result<T> {
    sql_err!(FeatureNotSupported, "{UNSUPPORTED_SUBQUERY}")
}

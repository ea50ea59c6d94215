//! Computes a subquery for all values of its outer references at once.
//!
//! The distinct values are joined to the uncorrelated parts of the subquery as additional columns, the *keys*. Every
//! operator above then works on the rows of each value separately.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, ExprSchema, JoinType, NullEquality, Result};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, ExprFunctionExt, Join, Limit, LogicalPlan, LogicalPlanBuilder, Operator, SortExpr,
    Union, WindowFrame, binary_expr, ident, lit, when,
};

use super::{Unnester, outer_values, repeatable};
use crate::analysis::map_named_expressions;
use crate::semantics::subquery_order::{expose_keys, has_implicit_order, with_order};
use crate::syntax::asof_join::has_subquery;
use crate::syntax::outer_references::{is_lateral, outer_columns, redirect_lateral, redirect_nested};
use crate::upstream::correlation::{bounds, columns, partitioned, renamed, unsupported};
use crate::walk::Walk;

/// The stack that is reserved for one level of a plan. A chain of set operations has hundreds of levels.
const LEVEL_STACK_BYTES: usize = 256 << 10;

/// The distinct values of the outer columns that a subquery refers to.
pub(super) struct Domain<'a> {
    unnester: &'a Unnester,
    outer: &'a LogicalPlan,
    references: &'a BTreeSet<Column>,
}

/// A part of a subquery without outer references. It has the original columns, the keys, and possibly others.
pub(super) struct Bound {
    pub(super) plan: LogicalPlanBuilder,
    /// One column with a unique name for each reference, in the same order.
    pub(super) keys: Vec<Column>,
    /// The order of the rows of each value, by columns with unique names.
    order: Vec<SortExpr>,
}

impl Bound {
    fn unordered(plan: LogicalPlanBuilder, keys: Vec<Column>) -> Bound {
        Bound { plan, keys, order: Vec::new() }
    }

    fn key_exprs(&self) -> Vec<Expr> {
        self.keys.iter().cloned().map(Expr::Column).collect()
    }

    /// Keeps only the columns of `original` and the keys, in this order.
    fn trimmed(self, original: &LogicalPlan) -> Result<Bound> {
        let selected = columns(original.schema()).chain(self.key_exprs());
        Ok(Bound::unordered(self.plan.project(selected)?, self.keys))
    }
}

impl<'a> Domain<'a> {
    /// Creates the domain of `references`. Fails unless they are repeatable columns of `outer`.
    pub(super) fn new(
        unnester: &'a Unnester,
        outer: &'a LogicalPlan,
        references: &'a BTreeSet<Column>,
    ) -> Result<Domain<'a>> {
        for column in references {
            let data_type = outer.schema().field_from_column(column)?.data_type();
            // A month and 30 days are the same key, but they differ when they are added to a time.
            if data_type.is_nested() || matches!(data_type, DataType::Interval(_)) {
                return unsupported();
            }
        }
        if references.is_empty() || !repeatable::is_repeatable(outer, references)? {
            return unsupported();
        }
        Ok(Domain { unnester, outer, references })
    }

    /// Returns a row for each value, under new column names.
    fn values(&self) -> Result<Bound> {
        self.unnester.count_copy(self.outer)?;
        let keys: Vec<Column> = self.references.iter().map(|_| Column::from_name(self.unnester.new_name())).collect();
        let pairs = self.references.iter().zip(&keys);
        let selected = pairs.map(|(column, key)| Expr::Column(column.clone()).alias(&key.name));
        let plan = LogicalPlanBuilder::from(self.outer.clone()).project(selected)?.distinct()?;
        Ok(Bound::unordered(plan, keys))
    }

    /// Returns the rows of `plan` for all values.
    pub(super) fn bind(&self, plan: &LogicalPlan) -> Result<Bound> {
        stacker::maybe_grow(LEVEL_STACK_BYTES, 4 * LEVEL_STACK_BYTES, || match (plan, plan.inputs().as_slice()) {
            (LogicalPlan::Subquery(subquery), _) => self.bind(&subquery.subquery),
            _ if outer_columns(plan)?.is_empty() => self.uncorrelated(plan),
            (LogicalPlan::Join(join), _) => self.join(join),
            (LogicalPlan::Union(union), _) => self.union(union),
            (LogicalPlan::Values(list), _) => self.bind(&outer_values::as_projection(list, &self.unnester.new_name())?),
            (_, [input]) => self.unary(plan, self.bind(input)?),
            _ => unsupported(),
        })
    }

    /// Repeats the rows of a plan without outer references for each value.
    fn uncorrelated(&self, plan: &LogicalPlan) -> Result<Bound> {
        let values = self.values()?;
        if !has_implicit_order(plan) {
            return Ok(Bound::unordered(values.plan.cross_join(plan.clone())?, values.keys));
        }
        let (rows, sort_keys) = expose_keys(plan.clone())?;
        let mut selected: Vec<Expr> = columns(plan.schema()).collect();
        let order = self.select_order(&sort_keys, &mut selected);
        let rows = LogicalPlanBuilder::from(rows).project(selected)?.build()?;
        Ok(Bound { plan: values.plan.cross_join(rows)?, keys: values.keys, order })
    }

    /// Adds the sort keys to `selected` under unique names, and returns the order by these columns.
    fn select_order(&self, sort_keys: &[SortExpr], selected: &mut Vec<Expr>) -> Vec<SortExpr> {
        let mut order = Vec::new();
        for key in sort_keys {
            let name = self.unnester.new_name();
            selected.push(key.expr.clone().unalias().alias(&name));
            order.push(key.with_expr(ident(name)));
        }
        order
    }

    fn targets(&self, keys: &[Column]) -> BTreeMap<Column, Column> {
        self.references.iter().cloned().zip(keys.iter().cloned()).collect()
    }

    /// Replaces the outer references in the expressions of one node by `keys`.
    fn substitute(&self, node: LogicalPlan, keys: &[Column]) -> Result<LogicalPlan> {
        let targets = self.targets(keys);
        let replaced = map_named_expressions(redirect_nested(node, &targets)?, |expr| {
            expr.transform_up(|part| {
                if let Expr::OuterReferenceColumn(_, column) = &part
                    && let Some(key) = targets.get(column)
                {
                    return Ok(Transformed::yes(Expr::Column(key.clone())));
                }
                Ok(Transformed::no(part))
            })
        });
        replaced.data()
    }

    /// Applies an operator with one input to the rows of each value.
    fn unary(&self, node: &LogicalPlan, mut input: Bound) -> Result<Bound> {
        // An aggregate of only outer columns belongs to the outer query.
        if let LogicalPlan::Aggregate(aggregate) = node
            && aggregate.aggr_expr.iter().any(|call| !call.any_column_refs() && has_subquery(call))
        {
            return unsupported();
        }
        let keys = input.key_exprs();
        input.plan = match self.substitute(node.clone(), &input.keys)? {
            LogicalPlan::Filter(filter) => input.plan.filter(filter.predicate)?,
            LogicalPlan::Projection(projection) => {
                let order = input.order.iter().map(|key| key.expr.clone());
                input.plan.project(projection.expr.into_iter().chain(keys).chain(order))?
            }
            LogicalPlan::SubqueryAlias(alias) => {
                for key in &mut input.keys {
                    key.relation = Some(alias.alias.clone());
                }
                for key in &mut input.order {
                    if let Expr::Column(column) = &mut key.expr {
                        column.relation = Some(alias.alias.clone());
                    }
                }
                input.plan.alias(alias.alias)?
            }
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
                let mut selected: Vec<Expr> = columns(input.plan.schema()).collect();
                input.order = self.select_order(&sort.expr, &mut selected);
                input.plan.project(selected)?
            }
            LogicalPlan::Window(window) => {
                let mut calls = Vec::new();
                for call in &window.window_expr {
                    calls.push(with_order(partitioned(call, &keys), &input.order)?.data);
                }
                input.plan.window(calls)?
            }
            LogicalPlan::Unnest(unnest) => {
                input.plan.unnest_columns_with_options(unnest.exec_columns, unnest.options)?
            }
            LogicalPlan::Limit(limit) => self.limit(&limit, &input)?,
            LogicalPlan::Aggregate(aggregate) => return self.aggregate(aggregate, input),
            LogicalPlan::Distinct(Distinct::All(_)) => {
                let rows = input.trimmed(node)?;
                return Ok(Bound::unordered(rows.plan.distinct()?, rows.keys));
            }
            _ => return unsupported(),
        };
        Ok(input)
    }

    fn limit(&self, limit: &Limit, input: &Bound) -> Result<LogicalPlanBuilder> {
        let (skipped, last) = bounds(limit)?;
        let name = self.unnester.new_name();
        let number = row_number().partition_by(input.key_exprs()).order_by(input.order.clone());
        let number = number.window_frame(WindowFrame::new(Some(true))).build()?;
        let is_kept = ident(&name).gt(lit(skipped)).and(ident(&name).lt_eq(lit(last)));
        input.plan.clone().window([number.alias(name)])?.filter(is_kept)
    }

    fn aggregate(&self, aggregate: Aggregate, input: Bound) -> Result<Bound> {
        if aggregate.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) {
            return unsupported();
        }
        let mut calls = Vec::new();
        let mut functions = Vec::new();
        for call in aggregate.aggr_expr {
            let (_, name) = call.qualified_name();
            let Expr::AggregateFunction(call) = call.unalias() else { return unsupported() };
            functions.push(Arc::clone(&call.func));
            calls.push(with_order(Expr::AggregateFunction(call), &input.order)?.data.alias(name));
        }
        let is_total = aggregate.group_expr.is_empty();
        let group_keys = aggregate.group_expr.into_iter().chain(input.key_exprs());
        let groups = input.plan.aggregate(group_keys, calls)?;
        // The analyzer normalizes computed floats only in the node that reads the aggregate.
        let selected = columns(groups.schema());
        let groups = groups.project(selected)?;
        if !is_total {
            return Ok(Bound::unordered(groups, input.keys));
        }

        // A value without rows has no group, but it has a total.
        let values = self.values()?;
        let mut totals = Vec::new();
        for (field, function) in aggregate.schema.fields().iter().zip(functions) {
            let total = ident(field.name());
            let without_rows = function.default_value(field.data_type())?;
            totals.push(if without_rows.is_null() {
                total
            } else {
                when(total.clone().is_null(), lit(without_rows)).otherwise(total)?.alias(field.name())
            });
        }
        totals.extend(values.key_exprs());
        let conditions = same_keys(values.keys.iter(), &input.keys);
        let joined = values.plan.join_on(groups.build()?, JoinType::Left, conditions)?;
        Ok(Bound::unordered(joined.project(totals)?, values.keys))
    }

    fn union(&self, union: &Union) -> Result<Bound> {
        let mut inputs = Vec::new();
        for input in &union.inputs {
            inputs.push(Arc::new(self.bind(input)?.trimmed(input)?.plan.build()?));
        }
        let rows = Union::try_new_with_loose_types(inputs)?;
        let keys = rows.schema.columns().split_off(union.schema.fields().len());
        let selected = renamed(&rows.schema, &union.schema).chain(keys.clone().into_iter().map(Expr::Column));
        Ok(Bound::unordered(LogicalPlanBuilder::from(LogicalPlan::Union(rows)).project(selected)?, keys))
    }

    fn join(&self, join: &Join) -> Result<Bound> {
        let left_references = outer_columns(&join.left)?;
        let right_references = outer_columns(&join.right)?;
        if is_lateral(join) {
            let left = self.bind(&join.left)?;
            let right = redirect_lateral(join, &self.targets(&left.keys))?;
            return self.rejoin(join, left.plan.build()?, right, left.keys, Vec::new());
        }
        // Such a reference may belong to a `LATERAL` subquery further down.
        if right_references.iter().any(|column| join.left.schema().has_column(column)) {
            return unsupported();
        }
        // The keys come from the side whose rows are preserved. The other side needs them only if it is correlated.
        let is_left_preserved = match join.join_type {
            JoinType::Inner => !left_references.is_empty() || right_references.is_empty(),
            JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti => true,
            JoinType::Right | JoinType::RightSemi | JoinType::RightAnti => false,
            _ => return unsupported(),
        };
        // The analyzer matches the columns of INTERSECT and EXCEPT by position.
        let is_set_operation = join.null_equality == NullEquality::NullEqualsNull;
        if is_left_preserved && right_references.is_empty() && !is_set_operation {
            let left = self.bind(&join.left)?;
            return self.rejoin(join, left.plan.build()?, join.right.as_ref().clone(), left.keys, Vec::new());
        }
        if !is_left_preserved && left_references.is_empty() {
            let right = self.bind(&join.right)?;
            return self.rejoin(join, join.left.as_ref().clone(), right.plan.build()?, right.keys, Vec::new());
        }
        let left = self.bind(&join.left)?.trimmed(&join.left)?;
        let right = self.bind(&join.right)?.trimmed(&join.right)?;
        let pairs = left.key_exprs().into_iter().zip(right.key_exprs()).collect();
        let keys = if is_left_preserved { left.keys } else { right.keys };
        self.rejoin(join, left.plan.build()?, right.plan.build()?, keys, pairs)
    }

    /// Returns `original` over other sides, whose rows must also agree in `pairs`.
    fn rejoin(
        &self,
        original: &Join,
        left: LogicalPlan,
        right: LogicalPlan,
        keys: Vec<Column>,
        pairs: Vec<(Expr, Expr)>,
    ) -> Result<Bound> {
        let LogicalPlan::Join(mut join) = self.substitute(LogicalPlan::Join(original.clone()), &keys)? else {
            return unsupported();
        };
        join.left = Arc::new(left);
        join.right = Arc::new(right);
        if join.null_equality == NullEquality::NullEqualsNull {
            join.on.extend(pairs);
        } else {
            let same = pairs.into_iter().map(|(left, right)| binary_expr(left, Operator::IsNotDistinctFrom, right));
            join.filter = conjunction(same.chain(join.filter.take()));
        }
        Ok(Bound::unordered(LogicalPlan::Join(join).recompute_schema()?.into(), keys))
    }
}

/// Returns the conditions under which two lists of columns have the same values, including NULL.
pub(super) fn same_keys<'c>(left: impl Iterator<Item = &'c Column>, right: &[Column]) -> Vec<Expr> {
    let mut conditions = Vec::new();
    for (left, right) in left.zip(right) {
        let left = Expr::Column(left.clone());
        conditions.push(binary_expr(left, Operator::IsNotDistinctFrom, Expr::Column(right.clone())));
    }
    conditions
}

//! TimescaleDB's `time_bucket_gapfill`, with `locf` and `interpolate`.
//!
//! 1. [`arguments`] gives each call a fixed list of positional arguments. DataFusion then plans it like any function.
//! 2. [`lower`] groups by `time_bucket` instead, so the aggregate is pushed down as usual, and puts a [`GapFill`] above
//!    it. HAVING and window functions thus see the added rows.
//! 3. `locf` and `interpolate` become expressions over columns that this node copies from neighbouring rows.

pub mod arguments;
mod node;

use std::cell::RefCell;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, JoinType, Result, ScalarValue};
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, split_conjunction};
use datafusion::logical_expr::{
    Aggregate, Between, BinaryExpr, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, cast, ident, lit,
    when,
};
use overlay_functions::datetime::call;
use overlay_functions::datetime::signatures::{INTERVAL, in_micros, is_instant};
use overlay_functions::sql_err;

use crate::analysis::map_named_expressions;
use crate::semantics::session_time::literal_str;
use crate::upstream::in_lists::is_null;
use crate::walk::{PlanWalk, Walk, any_expr};
pub use node::{Fill, GapFill};

const BUCKET: &str = "time_bucket_gapfill";

/// Replaces the calls in one node, whose inputs have been lowered.
pub fn lower(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !any_expr(&plan, |expr| is_bucket(expr) || is_fill(expr))? {
        return Ok(Transformed::no(plan));
    }
    let lowered = match plan {
        LogicalPlan::Aggregate(aggregate) if !any_expr(&plan, is_fill)? => lower_aggregate(aggregate)?,
        LogicalPlan::Aggregate(_) => return misplaced_fill(),
        LogicalPlan::Filter(_) if !any_expr(&plan, is_fill)? => lower_condition(plan)?,
        _ if any_expr(&plan, is_bucket)? => return misplaced_bucket(),
        _ if matches!(plan.inputs().as_slice(), [LogicalPlan::EmptyRelation(_)]) => lower_single_row(plan)?,
        _ => lower_fills(plan)?,
    };
    Ok(Transformed::yes(lowered))
}

fn is_bucket(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == BUCKET)
}

fn is_fill(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if matches!(call.name(), "locf" | "interpolate"))
}

fn misplaced_bucket<T>() -> Result<T> {
    sql_err!(
        GroupingError,
        "{BUCKET} must be exactly one key of a plain GROUP BY; group by the call itself, and cast or convert it in an \
         outer query"
    )
}

fn misplaced_fill<T>() -> Result<T> {
    sql_err!(
        GroupingError,
        "locf and interpolate must enclose an aggregate in the select list of a query that groups by {BUCKET}; to fill \
         the NULLs of existing rows, use last_value(x) IGNORE NULLS OVER (ORDER BY utc)"
    )
}

/// Returns the call of `time_bucket` for the arguments of [`BUCKET`].
fn plain_bucket(args: &[Expr]) -> Result<Expr> {
    let [width, time, _, _, time_zone @ ..] = args else { return misplaced_bucket() };
    let mut args = vec![width.clone(), time.clone()];
    if let Some(name) = time_zone.first() {
        // A bare literal is checked during planning.
        args.push(if literal_str(name).is_some() { name.clone() } else { cast(name.clone(), DataType::Utf8) });
    }
    call("time_bucket", args)
}

/// Replaces the calls in WHERE, which tests the bucket of a row before any row is added.
fn lower_condition(plan: LogicalPlan) -> Result<LogicalPlan> {
    let replaced = plan.map_exprs(|condition| {
        condition.transform_up(|expr| match &expr {
            Expr::ScalarFunction(call) if is_bucket(&expr) => plain_bucket(&call.args).map(Transformed::yes),
            _ => Ok(Transformed::no(expr)),
        })
    });
    replaced.data()
}

/// Replaces `locf` and `interpolate` of a constant with that constant, in a SELECT without FROM.
fn lower_single_row(plan: LogicalPlan) -> Result<LogicalPlan> {
    let replaced = map_named_expressions(plan, |expr| {
        expr.transform_up(|expr| match &expr {
            Expr::ScalarFunction(call) if is_fill(&expr) => match call.args.first() {
                Some(value) if is_constant(value) => Ok(Transformed::yes(value.clone())),
                _ => misplaced_fill(),
            },
            _ => Ok(Transformed::no(expr)),
        })
    });
    replaced.data()
}

fn lower_aggregate(Aggregate { input, group_expr, aggr_expr, schema, .. }: Aggregate) -> Result<LogicalPlan> {
    if group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) {
        return misplaced_bucket();
    }
    // A repeated key has only one column. Without the repetitions, the position of a key is that of its column.
    let mut group_expr: Vec<Expr> = grouping_set_to_exprlist(&group_expr)?.into_iter().cloned().collect();
    let Some(position) = group_expr.iter().position(|key| is_bucket(&key.clone().unalias())) else {
        return misplaced_bucket();
    };
    let Expr::ScalarFunction(original) = group_expr[position].clone().unalias() else { return misplaced_bucket() };
    let [width, time, start, finish, time_zone @ ..] = original.args.as_slice() else { return misplaced_bucket() };
    let time_zone = time_zone.first().map(|name| cast(name.clone(), DataType::Utf8));
    let bucket = plain_bucket(&original.args)?;
    let bound_type = in_micros(&bucket.get_type(input.schema())?);
    group_expr[position] = bucket.alias(schema.field(position).name());

    let (operators, bounds): (Vec<_>, Vec<_>) = bounds(&input, time, start, finish)?.into_iter().unzip();
    let width = cast(width.clone(), if bound_type.is_integer() { DataType::Int64 } else { INTERVAL });
    let bounds = bounds.into_iter().map(|bound| cast(bound, bound_type.clone()));
    let constants: Vec<Expr> = [width, time_zone.unwrap_or_else(|| lit("UTC"))].into_iter().chain(bounds).collect();
    if !constants.iter().all(is_constant) {
        return sql_err!(
            FeatureNotSupported,
            "the width, time zone, start and finish of {BUCKET} must be constants or uncorrelated subqueries; for \
             bounds that differ by series, LEFT JOIN the groups to generate_series"
        );
    }

    let mut fills = vec![Fill::Key; group_expr.len()];
    fills[position] = Fill::Bucket;
    fills.resize(schema.fields().len(), Fill::Null);
    let groups = LogicalPlan::Aggregate(Aggregate::try_new(input, group_expr, aggr_expr)?);
    if any_expr(&groups, is_bucket)? {
        return misplaced_bucket();
    }
    // Later rewrites expect a projection that reads the results of an aggregate.
    let input = LogicalPlanBuilder::from(groups).project(schema.columns().into_iter().map(Expr::Column))?.build()?;
    Ok(GapFill::new(input, fills, constants, operators)?.into_plan())
}

/// Returns whether `expr` has one value in the whole statement. An uncorrelated scalar subquery runs before the rest.
fn is_constant(expr: &Expr) -> bool {
    let may_vary = |part: &Expr| {
        Ok(match part {
            Expr::ScalarSubquery(subquery) => !subquery.outer_ref_columns.is_empty(),
            Expr::Column(_) | Expr::OuterReferenceColumn(..) => true,
            Expr::InSubquery(_) | Expr::Exists(_) | Expr::SetComparison(_) => true,
            _ => false,
        })
    };
    !expr.is_volatile() && !expr.exists(may_vary).unwrap_or(true)
}

/// Returns the comparisons that limit `time`. An argument takes precedence over the conditions of `input`.
fn bounds(input: &LogicalPlan, time: &Expr, start: &Expr, finish: &Expr) -> Result<Vec<(Operator, Expr)>> {
    use Operator::{Gt, GtEq, Lt, LtEq};
    let mut comparisons = Vec::new();
    for condition in conditions(input) {
        match condition {
            Expr::Between(Between { expr, negated: false, low, high }) if **expr == *time => {
                comparisons.extend([(GtEq, low), (LtEq, high)]);
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if **left == *time => comparisons.push((*op, right)),
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if **right == *time => {
                comparisons.extend(op.swap().map(|op| (op, left)));
            }
            _ => {}
        }
    }
    let mut bounds = Vec::new();
    for (name, argument, [own, other]) in [("start", start, [GtEq, Gt]), ("finish", finish, [Lt, LtEq])] {
        let is_omitted = *argument == lit(arguments::OMITTED);
        let inferred = comparisons.iter().filter(|(op, bound)| (*op == own || *op == other) && is_constant(bound));
        let inferred: Vec<_> = inferred.map(|(op, bound)| (*op, Expr::clone(bound))).collect();
        if is_omitted && inferred.is_empty() {
            return sql_err!(
                InvalidParameterValue,
                "{BUCKET} has no {name}; compare its time with constants in WHERE, as in utc >= now() - INTERVAL \
                 '1 day' AND utc < now(), or pass start and finish; a bound can be a subquery, such as \
                 (SELECT min(utc) FROM t)"
            );
        }
        // A NULL is reported only during execution, because it stands for a parameter while a statement is described.
        if is_omitted || is_null(argument) && !inferred.is_empty() {
            bounds.extend(inferred);
        } else {
            bounds.push((own, argument.clone()));
        }
    }
    Ok(bounds)
}

/// Returns the conditions of WHERE and of inner joins, which every row of `plan` satisfies.
fn conditions(plan: &LogicalPlan) -> Vec<&Expr> {
    let own = match plan {
        LogicalPlan::Filter(filter) => Some(&filter.predicate),
        LogicalPlan::Join(join) if join.join_type == JoinType::Inner => join.filter.as_ref(),
        _ => return Vec::new(),
    };
    own.into_iter().flat_map(split_conjunction).chain(plan.inputs().into_iter().flat_map(conditions)).collect()
}

/// Returns the node that fills the rows of `plan`, if it belongs to the same SELECT.
fn find_node(plan: &LogicalPlan) -> Option<&GapFill> {
    match plan {
        LogicalPlan::Filter(filter) => find_node(&filter.input),
        LogicalPlan::Window(window) => find_node(&window.input),
        other => GapFill::from_plan(other),
    }
}

/// Replaces `locf` and `interpolate` in the expressions of `plan`.
fn lower_fills(plan: LogicalPlan) -> Result<LogicalPlan> {
    let Some(node) = plan.inputs().first().and_then(|input| find_node(input)).cloned() else { return misplaced_fill() };
    if matches!(plan, LogicalPlan::Aggregate(_)) {
        return misplaced_fill();
    }
    let neighbours = Neighbours { node: &node, added: RefCell::default() };
    let replaced = map_named_expressions(plan, |expr| {
        expr.transform_up(|expr| match &expr {
            Expr::ScalarFunction(call) if is_fill(&expr) => neighbours.definition(&call.args).map(Transformed::yes),
            _ => Ok(Transformed::no(expr)),
        })
    })?;
    let (fills, values): (Vec<_>, Vec<_>) = neighbours.added.into_inner().into_iter().unzip();
    let columns = node.input.schema().columns().into_iter().map(Expr::Column);
    let input = LogicalPlanBuilder::from(node.input).project(columns.chain(values))?.build()?;
    let extended = GapFill::new(input, [node.fills, fills].concat(), node.constants, node.operators)?.into_plan();
    replace_node(replaced.data, &extended)
}

fn replace_node(plan: LogicalPlan, node: &LogicalPlan) -> Result<LogicalPlan> {
    if GapFill::from_plan(&plan).is_some() {
        return Ok(node.clone());
    }
    plan.map_children(|input| replace_node(input, node).map(Transformed::yes)).data()?.recompute_schema()
}

/// Collects the columns that must be copied from neighbouring rows.
struct Neighbours<'a> {
    node: &'a GapFill,
    added: RefCell<Vec<(Fill, Expr)>>,
}

impl Neighbours<'_> {
    /// Returns a column that has `value` in the rows of the aggregate, and is filled by `fill` in the others.
    fn column(&self, fill: Fill, value: &Expr) -> Result<Expr> {
        let is_grouped = |column: &Column| {
            let index = self.node.input.schema().maybe_index_of_column(column);
            index.is_some_and(|index| matches!(self.node.fills[index], Fill::Key | Fill::Bucket | Fill::Null))
        };
        if !value.column_refs().into_iter().all(is_grouped) {
            return misplaced_fill();
        }
        let mut added = self.added.borrow_mut();
        let name = |index: usize| format!("__fill_{}", self.node.fills.len() + index);
        let is_same = |(other, aliased): &(Fill, Expr)| *other == fill && aliased.clone().unalias() == *value;
        let index = added.iter().position(is_same).unwrap_or(added.len());
        if index == added.len() {
            added.push((fill, value.clone().alias(name(index))));
        }
        Ok(ident(name(index)))
    }

    /// Returns the value of the nearest row on one side, or `default` if the series has no row there.
    fn nearest(&self, side: Fill, value: &Expr, default: &Expr) -> Result<Expr> {
        let copied = self.column(side, value)?;
        if is_null(default) {
            return Ok(copied);
        }
        let bucket = self.node.bucket();
        let is_outside = self.column(side, &bucket)?.is_null().and(bucket.is_not_null());
        when(is_outside, default.clone()).otherwise(copied)
    }

    /// Returns the condition that a row precedes the first bucket of the range. `prev` is the value at that bucket, so it
    /// says nothing about such a row.
    fn is_before_start(&self) -> Result<Expr> {
        let bucket = self.node.bucket();
        let [width, time_zone, bounds @ ..] = self.node.constants.as_slice() else { return misplaced_bucket() };
        // Any other lower bound comes from WHERE, which leaves no earlier rows.
        let start = self.node.operators.iter().zip(bounds).find(|(op, _)| **op == Operator::GtEq);
        let Some((_, start)) = start else { return Ok(lit(false)) };
        let mut args = vec![width.clone(), start.clone()];
        if is_instant(&bucket.get_type(self.node.input.schema())?) {
            args.push(time_zone.clone());
        }
        Ok(bucket.lt(call("time_bucket", args)?))
    }

    /// Returns the expression for a call of `locf`, which has three arguments, or of `interpolate`, which has five.
    fn definition(&self, args: &[Expr]) -> Result<Expr> {
        match args {
            [value, previous, Expr::Literal(ScalarValue::Boolean(Some(true)), _)] => {
                let carried = self.column(Fill::PreviousNotNull, value)?;
                if is_null(previous) {
                    return Ok(carried);
                }
                when(self.is_before_start()?, carried.clone()).otherwise(coalesce(vec![carried, previous.clone()]))
            }
            [value, previous, Expr::Literal(ScalarValue::Boolean(_) | ScalarValue::Null, _)] => {
                self.nearest(Fill::Previous, value, previous)
            }
            [value, previous_time, previous, next_time, next] => {
                let bucket = self.node.bucket();
                let time_type = bucket.get_type(self.node.input.schema())?;
                let time = |given: &Expr| match is_null(given) {
                    true => given.clone(),
                    false => cast(given.clone(), time_type.clone()),
                };
                // Together with a signed `prev` or `next`, an unsigned value would become a decimal, and not be rounded.
                let value = &match value.get_type(self.node.input.schema()) {
                    Ok(DataType::UInt64) => cast(value.clone(), DataType::Int64),
                    _ => value.clone(),
                };
                let points = [
                    self.nearest(Fill::Previous, &bucket, &time(previous_time))?,
                    self.nearest(Fill::Previous, value, previous)?,
                    self.nearest(Fill::Next, &bucket, &time(next_time))?,
                    self.nearest(Fill::Next, value, next)?,
                ];
                call("interpolate_between", std::iter::once(bucket).chain(points).collect())
            }
            _ => sql_err!(InvalidParameterValue, "treat_null_as_missing must be true or false"),
        }
    }
}

//! Pushes aggregates down to the scanning nodes.
//!
//! If an aggregate is directly above a leaf and can be expressed as a [`PartialAggregate`], the leaf returns partial
//! states and an [`AggregateMergeExec`] merges them. The rest of the plan is unchanged, so HAVING, ORDER BY and LIMIT
//! see the same rows as before. DataFusion computes any other aggregate from rows, and the leaf records the reason for
//! EXPLAIN.
//!
//! Rows are also transferred if the states would be larger than the rows. States are merged on one thread, whereas rows
//! are grouped on all.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, ScalarValue};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::{CaseExpr, CastExpr, Column, IsNotNullExpr, Literal};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::projection::ProjectionExec;
use overlay_functions::checked_sum::{self, SUMMED_TYPE};
use overlay_sql::walk::Walk;

use super::aggregate_merge::AggregateMergeExec;
use super::estimate::groups_per_row;
use super::leaf::OverlayScanExec;
use super::row_count::RowCountExec;
use crate::aggregation::merge::{ExtraKeyAggregate, FinalAggregate, ResultColumn};
use crate::aggregation::{
    BoundAggregate, PartialAggregate, PartialState, WireExpression, is_supported_argument, is_supported_key,
};
use crate::message::PartialStage;

/// The maximum expected size of a leaf's states, equal to one message. It applies only if there are nearly as many
/// groups as rows.
const STATE_BYTES_MAX: f64 = (1 << 20) as f64;
/// The ratio of groups to rows at which pushdown stops paying off. It is below 1 because a state is larger than a row:
/// the state of a mean has four columns, whereas an encoded value takes about two bytes.
const GROUPS_PER_ROW_MAX: f64 = 0.5;

/// The aggregate functions that can be pushed down.
pub const PUSHDOWN_FUNCTIONS: [&str; 6] = ["count", "avg", "sum", checked_sum::NAME, "min", "max"];

/// Pushes down eligible aggregates. Must run before DataFusion's rules insert operators between an aggregate and its
/// leaf.
pub fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let push_down = |plan| {
        let replacement = match first_stage(&plan).filter(|stage| is_row_count(stage)) {
            Some(stage) => Some(Arc::new(RowCountExec::with_schema(Arc::clone(stage.input()), plan.schema())) as _),
            None => try_push_down(&plan)?,
        };
        Ok(replacement.map_or(Transformed::no(plan), Transformed::yes))
    };
    plan.transform_down(push_down).data()
}

/// Returns whether an aggregate is only `count(*)` of a leaf, which then reads no column.
fn is_row_count(stage: &AggregateExec) -> bool {
    let leaf = stage.input().downcast_ref::<OverlayScanExec>();
    let is_constant = |argument: &Arc<dyn PhysicalExpr>| {
        argument.downcast_ref::<Literal>().is_some_and(|literal| !literal.value().is_null())
    };
    leaf.is_some_and(|leaf| leaf.projection().is_empty() && !leaf.is_reference())
        && stage.group_expr().is_true_no_grouping()
        && matches!((stage.aggr_expr(), stage.filter_expr()), ([call], [None])
                if call.fun().name() == "count" && !call.is_distinct() && call.expressions().iter().all(is_constant))
}

/// Pushes down only the aggregates whose state is a single row.
pub(super) fn optimize_totals(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let is_total = |stage: &AggregateExec| {
        stage.group_expr().is_empty() && !stage.aggr_expr().iter().any(|function| function.is_distinct())
    };
    let push_down = |plan| match first_stage(&plan).is_some_and(is_total) {
        true => Ok(try_push_down(&plan)?.map_or(Transformed::no(plan), Transformed::yes)),
        false => Ok(Transformed::no(plan)),
    };
    plan.transform_down(push_down).data()
}

/// Returns the stage that reads the input rows, if `plan` is the last stage of an aggregate.
pub(crate) fn first_stage(plan: &Arc<dyn ExecutionPlan>) -> Option<&AggregateExec> {
    let last = plan.downcast_ref::<AggregateExec>()?;
    match last.mode() {
        AggregateMode::Single | AggregateMode::SinglePartitioned => Some(last),
        AggregateMode::Final | AggregateMode::FinalPartitioned => {
            last.input().downcast_ref::<AggregateExec>().filter(|first| first.mode() == &AggregateMode::Partial)
        }
        _ => None,
    }
}

/// Returns the replacement for `plan` if it is an aggregate that can be pushed down.
fn try_push_down(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(first_stage) = first_stage(plan) else { return Ok(None) };
    let Some(source) = Source::from_plan(first_stage.input()) else { return Ok(None) };
    let leaf = source.leaf;
    if !leaf.accepts_stage() {
        return Ok(None);
    }
    let (aggregate, columns) = match partial_aggregate(first_stage, &source)? {
        Ok(pushdown) => pushdown,
        Err(reason) => return Ok(decline_pushdown(leaf, reason)),
    };
    let key_count = first_stage.group_expr().expr().len();
    let extra_keys = aggregate.extra_keys;
    // Fall back to rows if scanning nodes would reject the aggregate, for example because it is too large or too deep
    // to serialize.
    let Ok(bound_aggregate) = leaf.bind_aggregate(&aggregate) else {
        return Ok(decline_pushdown(leaf, "the aggregate is too large to push down".to_owned()));
    };
    if let Some(reason) = too_many_groups_reason(&bound_aggregate, leaf) {
        return Ok(decline_pushdown(leaf, reason));
    }
    let states = Arc::new(leaf.with_stage(PartialStage::Aggregate(aggregate))?);
    Ok(Some(Arc::new(AggregateMergeExec::new(states, key_count, extra_keys, columns, plan.schema()))))
}

/// Returns the reason to transfer rows if they would be smaller than the states.
fn too_many_groups_reason(aggregate: &BoundAggregate, leaf: &OverlayScanExec) -> Option<String> {
    let ratio = groups_per_row(aggregate, leaf.pinned_partitions(), leaf.table());
    if ratio < GROUPS_PER_ROW_MAX {
        return None;
    }
    let groups = ratio * *leaf.estimated_statistics().num_rows.get_value()? as f64;
    let bytes = groups * (aggregate.schema.fields().len() * size_of::<i64>()) as f64;
    let mebibytes = bytes / f64::from(1 << 20);
    (bytes > STATE_BYTES_MAX)
        .then(|| format!("there could be nearly as many groups as rows ({mebibytes:.0} MiB of states)"))
}

/// Records why the leaf sends rows, and leaves the plan unchanged.
fn decline_pushdown(leaf: &OverlayScanExec, reason: String) -> Option<Arc<dyn ExecutionPlan>> {
    leaf.set_no_pushdown_reason(reason);
    None
}

/// The input of an aggregate: a leaf and an optional projection of common subexpressions.
struct Source<'a> {
    leaf: &'a OverlayScanExec,
    projection: Option<&'a ProjectionExec>,
}

impl<'a> Source<'a> {
    fn from_plan(plan: &'a Arc<dyn ExecutionPlan>) -> Option<Source<'a>> {
        let projection = plan.downcast_ref::<ProjectionExec>();
        let leaf = projection.map_or(plan, ProjectionExec::input).downcast_ref()?;
        Some(Source { leaf, projection })
    }

    /// Rewrites an expression over the aggregate's input in terms of the table's columns.
    fn to_table_columns(&self, expr: &Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        let replace_columns = |expr: Arc<dyn PhysicalExpr>, replacement: &dyn Fn(&Column) -> Arc<dyn PhysicalExpr>| {
            let rewritten = expr.transform_up(|part| {
                Ok(part.downcast_ref::<Column>().map(replacement).map_or(Transformed::no(part), Transformed::yes))
            });
            rewritten.data()
        };
        let mut expr = Arc::clone(expr);
        if let Some(projection) = self.projection {
            expr = replace_columns(expr, &|column| Arc::clone(&projection.expr()[column.index()].expr))?;
        }
        let table_indices = self.leaf.projection();
        replace_columns(expr, &|column| Arc::new(Column::new(column.name(), table_indices[column.index()])))
    }
}

/// The partial aggregate and its result columns, or the reason that pushdown is not possible.
type PushdownDecision = std::result::Result<(PartialAggregate, Vec<ResultColumn>), String>;

fn partial_aggregate(aggregate: &AggregateExec, source: &Source<'_>) -> Result<PushdownDecision> {
    if !aggregate.group_expr().is_single() {
        return Ok(Err("grouping sets cannot be pushed down".to_owned()));
    }
    let table = source.leaf.table_schema();
    let mut states = Vec::new();
    let mut columns = Vec::new();
    // Keys that are needed only by aggregates such as `count(DISTINCT …)`.
    let mut extra_keys: Vec<Arc<dyn PhysicalExpr>> = Vec::new();
    for (function, filter) in aggregate.aggr_expr().iter().zip(aggregate.filter_expr()) {
        let unsupported = || Ok(Err(format!("{} cannot be pushed down", function.name())));
        if let Some((kind, values)) = as_key_aggregate(function, source)? {
            // Plain strings are mostly distinct, so sending their distinct values would save nothing.
            if filter.is_some() || !is_supported_key(&values, table) || values.data_type(table)? == DataType::Utf8 {
                return unsupported();
            }
            let existing_index = extra_keys.iter().position(|key| key == &values);
            let index = existing_index.unwrap_or_else(|| {
                extra_keys.push(values);
                extra_keys.len() - 1
            });
            columns.push(ResultColumn::Values(index, kind));
            continue;
        }
        let Some((kind, argument)) = as_state_aggregate(function, source)? else { return unsupported() };
        let argument = match filter {
            Some(filter) => Some(case_when(source.to_table_columns(filter)?, argument)?),
            None => argument,
        };
        if argument.as_ref().is_some_and(|argument| !is_supported_argument(argument, table)) {
            return unsupported();
        }
        let argument = argument.as_ref().map(WireExpression::new).transpose()?;
        states.push(PartialState { kind: kind.state(), argument });
        columns.push(ResultColumn::State(kind));
    }
    // Check the keys last. An unsupported function also makes string keys unsupported, because they are then decoded
    // from their dictionaries, and EXPLAIN should report the function as the cause.
    let mut group_keys = Vec::new();
    for (key, name) in aggregate.group_expr().expr() {
        let key = source.to_table_columns(key)?;
        if !is_supported_key(&key, table) {
            return Ok(Err(format!("grouping by {name} cannot be pushed down")));
        }
        group_keys.push(key);
    }
    let keys = group_keys.iter().chain(&extra_keys).map(WireExpression::new).collect::<Result<Vec<_>>>()?;
    Ok(Ok((PartialAggregate { keys, extra_keys: extra_keys.len(), states }, columns)))
}

/// Recognizes an aggregate that depends only on a group's distinct values and needs no state: a distinct count, or the
/// minimum or maximum of a string.
fn as_key_aggregate(
    function: &AggregateFunctionExpr,
    source: &Source<'_>,
) -> Result<Option<(ExtraKeyAggregate, Arc<dyn PhysicalExpr>)>> {
    let arguments = function.expressions();
    let [argument] = arguments.as_slice() else { return Ok(None) };
    if !function.order_bys().is_empty() {
        return Ok(None);
    }
    let argument = source.to_table_columns(argument)?;
    let is_string = |expr: &Arc<dyn PhysicalExpr>| {
        expr.data_type(source.leaf.table_schema()).is_ok_and(|data_type| matches!(data_type, DataType::Dictionary(..)))
    };
    // DataFusion casts dictionaries to plain strings for these functions. Remove the cast, because the merge compares
    // strings in either encoding.
    let string_cast = argument.downcast_ref::<CastExpr>().filter(|cast| cast.cast_type().is_string());
    let argument = match string_cast.map(CastExpr::expr).filter(|text| is_string(text)) {
        Some(text) => Arc::clone(text),
        None => argument,
    };
    let is_string = is_string(&argument);
    let kind = match function.fun().name() {
        "count" if function.is_distinct() => ExtraKeyAggregate::Count,
        "min" if is_string => ExtraKeyAggregate::Min,
        "max" if is_string => ExtraKeyAggregate::Max,
        _ => return Ok(None),
    };
    Ok(Some((kind, argument)))
}

/// A final aggregate and its argument. The argument is `None` if rows are counted.
type AggregateWithArg = (FinalAggregate, Option<Arc<dyn PhysicalExpr>>);

/// Returns the final aggregate that computes `function`, or `None` if it cannot be pushed down.
fn as_state_aggregate(function: &AggregateFunctionExpr, source: &Source<'_>) -> Result<Option<AggregateWithArg>> {
    let arguments = function.expressions();
    let [argument] = arguments.as_slice() else { return Ok(None) };
    if function.is_distinct() || function.ignore_nulls() || !function.order_bys().is_empty() {
        return Ok(None);
    }
    let argument = source.to_table_columns(argument)?;
    let is_float = argument.data_type(source.leaf.table_schema())? == DataType::Float64;
    let kind = match function.fun().name() {
        "count" => return Ok(Some((FinalAggregate::Count, count_argument(argument, source.leaf.table_schema())?))),
        "avg" if is_float => FinalAggregate::Mean,
        "sum" if is_float => FinalAggregate::Sum,
        "sum" if matches!(function.field().data_type(), DataType::Int64 | DataType::Decimal128(..)) => {
            FinalAggregate::IntegerSum
        }
        "avg" if matches!(function.field().data_type(), DataType::Decimal128(..)) => {
            return decimal_mean(argument, source.leaf.table_schema());
        }
        checked_sum::NAME => {
            // The cast to decimal exists only for DataFusion's sum. Partial states already sum integers in 128 bits.
            let decimal_cast = argument.downcast_ref::<CastExpr>().filter(|cast| cast.cast_type() == &SUMMED_TYPE);
            let Some(decimal_cast) = decimal_cast else { return Ok(None) };
            return Ok(Some((FinalAggregate::IntegerSum, Some(Arc::clone(decimal_cast.expr())))));
        }
        "min" => FinalAggregate::Min,
        "max" => FinalAggregate::Max,
        _ => return Ok(None),
    };
    Ok(Some((kind, Some(argument))))
}

/// Returns the mean of decimals, without the exact cast that [`overlay_sql::semantics::decimals`] adds to obtain more
/// digits.
fn decimal_mean(argument: Arc<dyn PhysicalExpr>, table: &Schema) -> Result<Option<AggregateWithArg>> {
    let Some(cast) = argument.downcast_ref::<CastExpr>() else { return Ok(None) };
    Ok(match (cast.expr().data_type(table)?, cast.cast_type()) {
        (DataType::Decimal128(precision, scale), DataType::Decimal128(wide_precision, wide_scale))
            if scale <= *wide_scale
                && i16::from(precision) - i16::from(scale) <= i16::from(*wide_precision) - i16::from(*wide_scale) =>
        {
            Some((FinalAggregate::DecimalMean(scale), Some(Arc::clone(cast.expr()))))
        }
        _ => None,
    })
}

/// Returns the expression whose non-NULL values `count` counts, or `None` if it counts every row.
fn count_argument(argument: Arc<dyn PhysicalExpr>, table: &Schema) -> Result<Option<Arc<dyn PhysicalExpr>>> {
    match argument.nullable(table)? {
        false => Ok(None),
        true if argument.is::<Column>() && is_supported_argument(&argument, table) => Ok(Some(argument)),
        // Only nullness matters, so any type, including strings, can be reduced to a number.
        true => Ok(Some(case_when(Arc::new(IsNotNullExpr::new(argument)), None)?)),
    }
}

/// Builds `CASE WHEN condition THEN value END`. The default `value` is 1.
fn case_when(condition: Arc<dyn PhysicalExpr>, value: Option<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
    let value = value.unwrap_or_else(|| Arc::new(Literal::new(ScalarValue::Int64(Some(1)))));
    if is_guarded(&value, &condition) {
        return Ok(value);
    }
    Ok(Arc::new(CaseExpr::try_new(None, vec![(condition, value)], None)?))
}

/// Returns whether `value` is already NULL unless `condition` holds, as after
/// [`overlay_sql::semantics::aggregate_filters`].
fn is_guarded(value: &Arc<dyn PhysicalExpr>, condition: &Arc<dyn PhysicalExpr>) -> bool {
    if let Some(cast) = value.downcast_ref::<CastExpr>() {
        return is_guarded(cast.expr(), condition);
    }
    value.downcast_ref::<CaseExpr>().is_some_and(|case| {
        case.expr().is_none()
            && case.else_expr().is_none()
            && matches!(case.when_then_expr(), [(when, _)] if when == condition)
    })
}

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
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{AggregateUDF, Operator};
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, CaseExpr, CastExpr, Column, IsNotNullExpr, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, conjunction, conjunction_opt};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use overlay_columnar::ordered;
use overlay_engine::aggregation::merge::{ExtraKeyAggregate, FinalAggregate, ResultColumn};
use overlay_engine::aggregation::{
    BoundAggregate, PartialAggregate, PartialState, WireExpression, are_supported_arguments, is_supported_key,
};
use overlay_engine::execution::aggregate_stages::first_stage;
use overlay_engine::execution::estimate::has_dense_key;
use overlay_engine::execution::late_conditions::LateCondition;
use overlay_engine::execution::leaf::{OverlayScanExec, reads_many_rows};
use overlay_engine::execution::value_sets::{self, counted_grouping};
use overlay_engine::message::PartialStage;
use overlay_functions::checked_sum::{self, SUMMED_TYPE};
use overlay_functions::moments::Formula;
use overlay_sql::walk::Walk;

use crate::operators::aggregate_merge::AggregateMergeExec;
use crate::operators::row_count::RowCountExec;
use crate::pushdown::many_groups::{Spread, sample_groups_of_fields, with_rows};
use crate::pushdown::scan_source::{ScanSource, without_string_cast};

/// The maximum expected size of a leaf's states, equal to one message. It applies only if there are nearly as many
/// groups as rows.
const STATE_BYTES_MAX: f64 = (1 << 20) as f64;
/// The ratio of groups to rows at which pushdown stops paying off. It is below 1 because a state is larger than a row:
/// the state of a mean has four columns, whereas an encoded value takes about two bytes.
const GROUPS_PER_ROW_MAX: f64 = 0.5;

/// Returns whether a call of this function can be pushed down, given suitable arguments.
pub fn has_partial_state(function: &AggregateUDF) -> bool {
    ["count", "avg", "sum", checked_sum::NAME, "min", "max"].contains(&function.name())
        || Formula::of(function).is_some()
}

/// Pushes down eligible aggregates. Must run before DataFusion's rules insert operators between an aggregate and its
/// leaf.
pub fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let replace = |plan: Arc<dyn ExecutionPlan>| {
        if let Some(leaf) = leaf_with_many_counted_values(&plan) {
            leaf.set_no_pushdown_reason("nearly all of the counted values in a zone differ".to_owned());
            return Ok(Transformed::new(plan, false, TreeNodeRecursion::Jump));
        }
        if let Some(planned) = plan_by_sample(&plan)? {
            return Ok(Transformed::new(planned, true, TreeNodeRecursion::Jump));
        }
        let replacement = match first_stage(&plan).filter(|stage| is_row_count(stage)) {
            Some(stage) => Some(Arc::new(RowCountExec::with_schema(Arc::clone(stage.input()), plan.schema())) as _),
            None => try_push_down(&plan)?,
        };
        Ok(replacement.map_or(Transformed::no(plan), Transformed::yes))
    };
    plan.transform_down(replace).data()
}

/// Returns the final form of `plan` if it is a grouping that a sample advises against pushing down, or a distinct count.
/// The two groupings of such a count are planned together, because only the outer keys can divide it into shards.
fn plan_by_sample(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(outer) = first_stage(plan) else { return Ok(None) };
    let counted = counted_grouping(plan);
    let sample = sample_groups_of_fields(counted.unwrap_or(outer), outer.group_expr().expr().len());
    if let Some((leaf, Spread::Scattered)) = sample {
        leaf.set_no_pushdown_reason("nearly all of the keys in a zone differ".to_owned());
    } else if counted.is_none() {
        return Ok(None);
    } else if let Some(values) = try_push_down(outer.input())? {
        return with_rows(plan, outer.input(), values).map(Some);
    } else if sample.is_none_or(|(_, spread)| spread == Spread::Few) {
        return Ok(None);
    }
    // Otherwise, counted tags would be grouped one series at a time.
    value_sets::optimize(Arc::clone(plan), &ConfigOptions::default()).map(Some)
}

/// Returns the leaf if `plan` counts the distinct values of a column that has very many. Its states would be as large
/// as its rows, and be merged on one thread.
fn leaf_with_many_counted_values(plan: &Arc<dyn ExecutionPlan>) -> Option<&OverlayScanExec> {
    let grouping = counted_grouping(plan).filter(|grouping| reads_many_rows(grouping.input()))?;
    let source = ScanSource::new(grouping.input(), &|_| None)?;
    let (value, _) = grouping.group_expr().expr().last()?;
    let column = source.over_table(value)?.downcast_ref::<Column>()?.index();
    source.leaf.has_mostly_distinct_numbers(column).then_some(source.leaf)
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
pub(crate) fn optimize_totals(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let is_total = |stage: &AggregateExec| {
        stage.group_expr().is_empty() && !stage.aggr_expr().iter().any(|function| function.is_distinct())
    };
    let replace = |plan| match first_stage(&plan).is_some_and(is_total) {
        true => Ok(try_push_down(&plan)?.map_or(Transformed::no(plan), Transformed::yes)),
        false => Ok(Transformed::no(plan)),
    };
    plan.transform_down(replace).data()
}

/// Returns the replacement for `plan` if it is an aggregate that can be pushed down.
fn try_push_down(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let source = first_stage(plan).and_then(|stage| ScanSource::new(stage.input(), &|_| None));
    source.map_or(Ok(None), |source| push_down(plan, &source))
}

/// Returns the replacement for the aggregate `plan`, whose input is `source`, if it can be pushed down.
pub(crate) fn push_down(
    plan: &Arc<dyn ExecutionPlan>,
    source: &ScanSource<'_>,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(first_stage) = first_stage(plan) else { return Ok(None) };
    let leaf = source.leaf;
    let (aggregate, columns) = match partial_aggregate(first_stage, source)? {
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
    if let Some(reason) = too_many_groups_reason(&aggregate, &bound_aggregate, source) {
        return Ok(decline_pushdown(leaf, reason));
    }
    let mut states = leaf.with_stage(PartialStage::Aggregate(aggregate))?;
    if let Some(condition) = conjunction_opt(source.conditions.iter().cloned()) {
        if !leaf.can_send(&condition) {
            return Ok(None);
        }
        states = states.with_late_condition(LateCondition::Filter(condition));
    }
    Ok(Some(Arc::new(AggregateMergeExec::new(Arc::new(states), key_count, extra_keys, columns, plan.schema()))))
}

/// Returns the reason to transfer rows if they would be smaller than the states.
fn too_many_groups_reason(
    encoded: &PartialAggregate,
    aggregate: &BoundAggregate,
    source: &ScanSource<'_>,
) -> Option<String> {
    let leaf = source.leaf;
    let ratio = leaf.groups_per_row(aggregate);
    // A join on a field may leave too few rows for each value of a dense key.
    if ratio < GROUPS_PER_ROW_MAX || !source.joins_on_field && has_dense_key(aggregate, leaf.pinned_partitions()) {
        return None;
    }
    // Summaries repay smaller groups, because no row is read.
    if ratio < 1.0 && leaf.reads_summaries(encoded) {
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

/// The partial aggregate and its result columns, or the reason that pushdown is not possible.
type PushdownDecision = std::result::Result<(PartialAggregate, Vec<ResultColumn>), String>;

fn partial_aggregate(aggregate: &AggregateExec, source: &ScanSource<'_>) -> Result<PushdownDecision> {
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
        let arguments = function.expressions().iter().map(|it| source.over_table(it)).collect::<Option<Vec<_>>>();
        let Some(arguments) = arguments.filter(|_| function.order_bys().is_empty()) else { return unsupported() };
        if let Some((kind, values)) = as_key_aggregate(function, &arguments, table) {
            // Plain strings are mostly distinct, so sending their distinct values would save nothing.
            let is_plain_string = values.is::<Column>() && values.data_type(table)? == DataType::Utf8;
            if filter.is_some() || !is_supported_key(&values, table) || is_plain_string {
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
        let Some((kind, mut arguments)) = as_state_aggregate(function, arguments, table)? else { return unsupported() };
        if let Some(filter) = filter {
            let Some(filter) = source.over_table(filter) else { return unsupported() };
            let last = arguments.pop();
            arguments.push(case_when(filter, last)?);
        }
        if !are_supported_arguments(kind.state(), &arguments, table) {
            return unsupported();
        }
        let arguments = arguments.iter().map(WireExpression::new).collect::<Result<_>>()?;
        states.push(PartialState { kind: kind.state(), arguments });
        columns.push(ResultColumn::State(kind));
    }
    let mut group_keys = Vec::new();
    for (key, name) in aggregate.group_expr().expr() {
        let key = source.over_table(key).map(|key| without_string_cast(key, table));
        match key.filter(|key| is_supported_key(key, table)) {
            Some(key) => group_keys.push(key),
            None => return Ok(Err(format!("grouping by {name} cannot be pushed down"))),
        }
    }
    let keys = group_keys.iter().chain(&extra_keys).map(WireExpression::new).collect::<Result<Vec<_>>>()?;
    Ok(Ok((PartialAggregate { keys, extra_keys: extra_keys.len(), states }, columns)))
}

/// Recognizes an aggregate that depends only on a group's distinct values and needs no state: a distinct count, or the
/// minimum or maximum of a string.
fn as_key_aggregate(
    function: &AggregateFunctionExpr,
    arguments: &[Arc<dyn PhysicalExpr>],
    table: &Schema,
) -> Option<(ExtraKeyAggregate, Arc<dyn PhysicalExpr>)> {
    let [argument] = arguments else { return None };
    // The merge compares strings in any representation.
    let argument = without_string_cast(Arc::clone(argument), table);
    let is_string = matches!(argument.data_type(table), Ok(DataType::Dictionary(..) | DataType::Utf8));
    let kind = match function.fun().name() {
        "count" if function.is_distinct() => ExtraKeyAggregate::Count,
        "min" if is_string => ExtraKeyAggregate::Min,
        "max" if is_string => ExtraKeyAggregate::Max,
        _ => return None,
    };
    Some((kind, argument))
}

/// A final aggregate and its arguments. There is none if rows are counted.
type AggregateWithArgs = (FinalAggregate, Vec<Arc<dyn PhysicalExpr>>);

/// Returns the final aggregate that computes `function`, or `None` if it cannot be pushed down.
fn as_state_aggregate(
    function: &AggregateFunctionExpr,
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    table: &Schema,
) -> Result<Option<AggregateWithArgs>> {
    if function.is_distinct() || function.ignore_nulls() {
        return Ok(None);
    }
    if let Some(formula) = Formula::of(function.fun()) {
        return Ok(Some((FinalAggregate::Moments { formula, arguments: arguments.len() }, arguments)));
    }
    let Ok([argument]) = <[_; 1]>::try_from(arguments) else { return Ok(None) };
    let is_float = argument.data_type(table)? == DataType::Float64;
    let kind = match function.fun().name() {
        "count" => return Ok(Some((FinalAggregate::Count, Vec::from_iter(count_argument(argument, table)?)))),
        "avg" if is_float => FinalAggregate::Mean,
        "sum" if is_float => FinalAggregate::Sum,
        "sum" if matches!(function.field().data_type(), DataType::Int64 | DataType::Decimal128(..)) => {
            FinalAggregate::IntegerSum
        }
        "avg" if matches!(function.field().data_type(), DataType::Decimal128(..)) => {
            return decimal_mean(argument, table);
        }
        checked_sum::NAME => {
            // The cast exists only for DataFusion's sum. Partial states have 128 bits, and detect overflow.
            let Some(cast) = argument.downcast_ref::<CastExpr>() else { return Ok(None) };
            let is_widened = match (cast.expr().data_type(table)?, cast.cast_type()) {
                (DataType::Decimal128(_, scale), DataType::Decimal256(_, wide_scale)) => scale == *wide_scale,
                (integer, wide) => integer.is_integer() && *wide == SUMMED_TYPE,
            };
            return Ok(is_widened.then(|| (FinalAggregate::IntegerSum, vec![Arc::clone(cast.expr())])));
        }
        "min" => FinalAggregate::Min,
        "max" => FinalAggregate::Max,
        _ => return Ok(None),
    };
    Ok(Some((kind, vec![argument])))
}

/// Returns the mean of decimals, without the exact cast that [`overlay_sql::semantics::decimals`] adds to obtain more
/// digits.
fn decimal_mean(argument: Arc<dyn PhysicalExpr>, table: &Schema) -> Result<Option<AggregateWithArgs>> {
    let Some(cast) = argument.downcast_ref::<CastExpr>() else { return Ok(None) };
    Ok(match (cast.expr().data_type(table)?, cast.cast_type()) {
        (DataType::Decimal128(precision, scale), DataType::Decimal128(wide_precision, wide_scale))
            if scale <= *wide_scale
                && i16::from(precision) - i16::from(scale) <= i16::from(*wide_precision) - i16::from(*wide_scale) =>
        {
            Some((FinalAggregate::DecimalMean(scale), vec![Arc::clone(cast.expr())]))
        }
        _ => None,
    })
}

/// Returns the expression whose non-NULL values `count` counts, or `None` if it counts every row.
fn count_argument(argument: Arc<dyn PhysicalExpr>, table: &Schema) -> Result<Option<Arc<dyn PhysicalExpr>>> {
    match argument.nullable(table)? {
        false => Ok(None),
        true if argument.is::<Column>() && ordered::always_has_keys(&argument.data_type(table)?) => Ok(Some(argument)),
        // Only nullness matters, so any type, including strings, can be reduced to a number.
        true => Ok(Some(case_when(is_not_null(&argument, table), None)?)),
    }
}

/// Builds `value IS NOT NULL`. Sums, differences and products of floats cannot fail, so only their operands are tested.
fn is_not_null(value: &Arc<dyn PhysicalExpr>, table: &Schema) -> Arc<dyn PhysicalExpr> {
    let is_strict = match value.downcast_ref::<BinaryExpr>() {
        Some(binary) => matches!(binary.op(), Operator::Plus | Operator::Minus | Operator::Multiply),
        None => {
            value.downcast_ref::<ScalarFunctionExpr>().is_some_and(|it| matches!(it.name(), "positive_zero" | "abs"))
        }
    };
    if !is_strict || !value.data_type(table).is_ok_and(|data_type| data_type.is_floating()) {
        return Arc::new(IsNotNullExpr::new(Arc::clone(value)));
    }
    let nullable = value.children().into_iter().filter(|operand| operand.nullable(table).unwrap_or(true));
    conjunction(nullable.map(|operand| is_not_null(operand, table)))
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

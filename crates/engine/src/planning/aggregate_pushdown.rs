//! Aggregates over a leaf are computed by those who hold the rows.
//!
//! Where an aggregate stands directly above a leaf, and is of a kind that holders compute ([`PartialAggregate`]), the
//! leaf gives partial states and an [`AggregateMergeExec`] makes the groups of them. All else of a plan stays as it
//! was: HAVING, ORDER BY and LIMIT see the rows that they saw before. An aggregate that is not of that kind is
//! DataFusion's, over rows, and its leaf tells EXPLAIN why. Rows also travel where their states would be more to send; the
//! reader then makes the states itself, so that the answer has the same digits.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{Result, ScalarValue};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::{CaseExpr, CastExpr, Column, IsNotNullExpr, Literal};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::projection::ProjectionExec;

use super::aggregate_merge::{AggregateMergeExec, MergeInput};
use super::estimate::groups_per_row;
use super::leaf::OverlayScanExec;
use crate::aggregation::merge::{ResultColumn, Total, ValuesTotal};
use crate::aggregation::{OpenAggregate, PartialAggregate, PartialState, WireExpression, is_argument, is_key};
use crate::functions::checked_sum::{self, SUMMED_TYPE};
use crate::message::PartialStage;
use crate::scan::zone_groups::ZoneGroups;

/// The most bytes of states that a leaf is expected to give where they are nearly as many as its rows: a message.
const STATE_BYTES_MAX: f64 = (1 << 20) as f64;
/// From here on they are nearly as many. A mean has four columns as a state, and two bytes as a row.
const GROUPS_PER_ROW_MAX: f64 = 0.5;

/// No aggregate of another name is computed by holders.
pub const HOLDERS_FUNCTIONS: [&str; 6] = ["count", "avg", "sum", checked_sum::NAME, "min", "max"];

/// To run before DataFusion's rules put anything between an aggregate and its leaf.
pub fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let rewritten = plan.transform_down(|plan| {
        Ok(match pushed_down(&plan)? {
            Some(merged) => Transformed::yes(merged),
            None => Transformed::no(plan),
        })
    });
    rewritten.data()
}

/// What stands for the aggregate, if its holders can compute it.
fn pushed_down(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(last) = plan.downcast_ref::<AggregateExec>() else { return Ok(None) };
    let first = match last.mode() {
        AggregateMode::Single | AggregateMode::SinglePartitioned => last,
        AggregateMode::Final | AggregateMode::FinalPartitioned => match last.input().downcast_ref::<AggregateExec>() {
            Some(first) if first.mode() == &AggregateMode::Partial => first,
            _ => return Ok(None),
        },
        _ => return Ok(None),
    };
    let Some(source) = Source::of(first.input()) else { return Ok(None) };
    let leaf = source.leaf;
    if !leaf.takes_stage() {
        return Ok(None);
    }
    let (aggregate, totals) = match partial_aggregate(first, &source)? {
        Ok(for_holders) => for_holders,
        Err(why) => return Ok(over_rows(leaf, why)),
    };
    let keys = first.group_expr().expr().len();
    let further_keys = aggregate.further_keys;
    // What holders would refuse, as what is too much or too deep for the wire, is done over rows.
    let Ok(open) = leaf.open(&aggregate) else {
        return Ok(over_rows(leaf, "the aggregate is too large for holders".to_owned()));
    };
    let (input, gives): (Arc<dyn ExecutionPlan>, _) = match too_many_groups(&open, leaf) {
        None => (Arc::new(leaf.with_stage(PartialStage::Aggregate(aggregate))?), MergeInput::States),
        Some(why) => {
            leaf.sends_rows_because(why);
            let groups = Arc::new(ZoneGroups::new(open, leaf.table_schema())?);
            let rows = source.projection.map_or(first.input(), ProjectionExec::input);
            (Arc::clone(rows), MergeInput::Rows { groups, columns: leaf.projection().to_vec() })
        }
    };
    Ok(Some(Arc::new(AggregateMergeExec::new(input, gives, keys, further_keys, totals, plan.schema()))))
}

/// Why rows are less to send than states, if they are.
fn too_many_groups(aggregate: &OpenAggregate, leaf: &OverlayScanExec) -> Option<String> {
    let share = groups_per_row(aggregate, leaf.pinned(), leaf.table_schema());
    if share < GROUPS_PER_ROW_MAX {
        return None;
    }
    let groups = share * *leaf.expected().num_rows.get_value()? as f64;
    let bytes = groups * (aggregate.schema.fields().len() * size_of::<i64>()) as f64;
    let mebibytes = bytes / f64::from(1 << 20);
    (bytes > STATE_BYTES_MAX)
        .then(|| format!("there could be nearly as many groups as rows ({mebibytes:.0} MiB of states)"))
}

/// The plan stays as it is.
fn over_rows(leaf: &OverlayScanExec, why: String) -> Option<Arc<dyn ExecutionPlan>> {
    leaf.sends_rows_because(why);
    None
}

/// What an aggregate stands above: a leaf, and perhaps what is computed of its rows for several parts of the aggregate.
struct Source<'a> {
    leaf: &'a OverlayScanExec,
    projection: Option<&'a ProjectionExec>,
}

impl<'a> Source<'a> {
    fn of(plan: &'a Arc<dyn ExecutionPlan>) -> Option<Source<'a>> {
        let projection = plan.downcast_ref::<ProjectionExec>();
        let leaf = projection.map_or(plan, ProjectionExec::input).downcast_ref()?;
        Some(Source { leaf, projection })
    }

    /// An expression over the aggregate's input as one over the columns of the table.
    fn over_table(&self, expr: &Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        let replaced = |expr: Arc<dyn PhysicalExpr>, by: &dyn Fn(&Column) -> Arc<dyn PhysicalExpr>| {
            let named = expr.transform(|part| {
                Ok(match part.downcast_ref::<Column>() {
                    Some(column) => Transformed::yes(by(column)),
                    None => Transformed::no(part),
                })
            });
            named.data()
        };
        let mut expr = Arc::clone(expr);
        if let Some(projection) = self.projection {
            expr = replaced(expr, &|column| Arc::clone(&projection.expr()[column.index()].expr))?;
        }
        let places = self.leaf.projection();
        replaced(expr, &|column| Arc::new(Column::new(column.name(), places[column.index()])))
    }
}

/// What holders compute and what it comes to, or why they do not.
type HoldersPart = std::result::Result<(PartialAggregate, Vec<ResultColumn>), String>;

fn partial_aggregate(aggregate: &AggregateExec, source: &Source<'_>) -> Result<HoldersPart> {
    if !aggregate.group_expr().is_single() {
        return Ok(Err("holders group in one way only".to_owned()));
    }
    let table = source.leaf.table_schema();
    let (mut states, mut totals) = (Vec::new(), Vec::new());
    // Keys that only aggregates ask about.
    let mut further: Vec<Arc<dyn PhysicalExpr>> = Vec::new();
    for (function, filter) in aggregate.aggr_expr().iter().zip(aggregate.filter_expr()) {
        let not_for_holders = || Ok(Err(format!("holders do not compute {}", function.name())));
        if let Some((total, values)) = of_values(function, source)? {
            if filter.is_some() || !is_key(&values, table) {
                return not_for_holders();
            }
            let known = further.iter().position(|key| key == &values);
            let place = known.unwrap_or_else(|| {
                further.push(values);
                further.len() - 1
            });
            totals.push(ResultColumn::Values(place, total));
            continue;
        }
        let Some((total, argument)) = total_of(function, source)? else { return not_for_holders() };
        let argument = match filter {
            Some(filter) => Some(only_where(source.over_table(filter)?, argument)?),
            None => argument,
        };
        if argument.as_ref().is_some_and(|argument| !is_argument(argument, table)) {
            return not_for_holders();
        }
        let argument = argument.as_ref().map(WireExpression::of).transpose()?;
        states.push(PartialState { kind: total.state(), argument });
        totals.push(ResultColumn::State(total));
    }
    // Last: beside a function that is not for holders, texts were spelled out.
    let mut grouped_by = Vec::new();
    for (key, name) in aggregate.group_expr().expr() {
        let key = source.over_table(key)?;
        if !is_key(&key, table) {
            return Ok(Err(format!("holders do not group by {name}")));
        }
        grouped_by.push(key);
    }
    let keys = grouped_by.iter().chain(&further).map(WireExpression::of).collect::<Result<Vec<_>>>()?;
    Ok(Ok((PartialAggregate { keys, further_keys: further.len(), states }, totals)))
}

/// What an aggregate asks about the values that a group has, if it needs no state: how many different ones there are, or
/// which text is the first.
fn of_values(
    function: &AggregateFunctionExpr,
    source: &Source<'_>,
) -> Result<Option<(ValuesTotal, Arc<dyn PhysicalExpr>)>> {
    let arguments = function.expressions();
    let [argument] = arguments.as_slice() else { return Ok(None) };
    if !function.order_bys().is_empty() {
        return Ok(None);
    }
    let argument = source.over_table(argument)?;
    let is_text = |expr: &Arc<dyn PhysicalExpr>| {
        expr.data_type(source.leaf.table_schema()).is_ok_and(|data_type| matches!(data_type, DataType::Dictionary(..)))
    };
    // The functions want texts spelled out; here they are compared as texts whichever way they are kept.
    let spelled_out = argument.downcast_ref::<CastExpr>().filter(|cast| cast.cast_type().is_string());
    let argument = match spelled_out.map(CastExpr::expr).filter(|text| is_text(text)) {
        Some(text) => Arc::clone(text),
        None => argument,
    };
    let is_text = is_text(&argument);
    let total = match function.fun().name() {
        "count" if function.is_distinct() => ValuesTotal::Count,
        "min" if is_text => ValuesTotal::Min,
        "max" if is_text => ValuesTotal::Max,
        _ => return Ok(None),
    };
    Ok(Some((total, argument)))
}

/// A total, and of what; `None` for the rows themselves.
type TotalOf = (Total, Option<Arc<dyn PhysicalExpr>>);

/// What a function comes to; `None` if it is not for holders.
fn total_of(function: &AggregateFunctionExpr, source: &Source<'_>) -> Result<Option<TotalOf>> {
    let arguments = function.expressions();
    let [argument] = arguments.as_slice() else { return Ok(None) };
    if function.is_distinct() || function.ignore_nulls() || !function.order_bys().is_empty() {
        return Ok(None);
    }
    let argument = source.over_table(argument)?;
    let is_float = argument.data_type(source.leaf.table_schema())? == DataType::Float64;
    let total = match function.fun().name() {
        "count" => return Ok(Some((Total::Count, counted(argument, source.leaf.table_schema())?))),
        "avg" if is_float => Total::Mean,
        "sum" if is_float => Total::Sum,
        "sum" if function.field().data_type() == &DataType::Int64 => Total::WholeSum,
        checked_sum::NAME => {
            // The function takes decimals for the sake of DataFusion's sum; here whole numbers have room enough.
            let whole = argument.downcast_ref::<CastExpr>().filter(|cast| cast.cast_type() == &SUMMED_TYPE);
            let Some(whole) = whole else { return Ok(None) };
            return Ok(Some((Total::WholeSum, Some(Arc::clone(whole.expr())))));
        }
        "min" => Total::Min,
        "max" => Total::Max,
        _ => return Ok(None),
    };
    Ok(Some((total, Some(argument))))
}

/// Of what the values are counted; `None` where that is every row.
fn counted(argument: Arc<dyn PhysicalExpr>, table: &Schema) -> Result<Option<Arc<dyn PhysicalExpr>>> {
    match argument.nullable(table)? {
        false => Ok(None),
        true if argument.is::<Column>() && is_argument(&argument, table) => Ok(Some(argument)),
        // Of texts as well it only matters whether there is one.
        true => Ok(Some(only_where(Arc::new(IsNotNullExpr::new(argument)), None)?)),
    }
}

/// The value where the condition holds, else none; without a value a number.
fn only_where(condition: Arc<dyn PhysicalExpr>, value: Option<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
    let value = value.unwrap_or_else(|| Arc::new(Literal::new(ScalarValue::Int64(Some(1)))));
    if is_guarded(&value, &condition) {
        return Ok(value);
    }
    Ok(Arc::new(CaseExpr::try_new(None, vec![(condition, value)], None)?))
}

/// Whether the value is already NULL unless the condition holds, as [`super::sql::aggregate_filters`] makes it.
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

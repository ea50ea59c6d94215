//! Windows and groupings by a text that DataFusion computes get their texts as views.
//!
//! Each day has dictionaries of its own, which DataFusion merges, or spells out again, whenever it moves rows. So texts
//! are spelled out once, below such an operator, and stay views for as long as the plan only passes them on or has them
//! as keys. No expression is typed anew, what holders do is not touched, and the answer has the types that it had.
//!
//! Joins keep their dictionaries: they hash each text once, and took up to two thirds longer with views.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Projection, cast};
use datafusion::physical_expr::expressions::{self, Column};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;
use overlay_columnar::decode_dictionaries::{is_text_dictionary, plain_schema};

use super::aggregate_pushdown::HOLDERS_FUNCTIONS;

/// Where views become dictionaries again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    /// Above the finished plan.
    Answer,
    /// Within it, which must not be above a sort: DataFusion may divide what a projection computes among threads.
    Projection,
}

/// An optimised plan with views. They may reach its top, so its physical plan has to pass [`with_dictionaries`].
pub fn with_views(plan: LogicalPlan) -> Result<LogicalPlan> {
    if matches!(plan, LogicalPlan::Explain(_) | LogicalPlan::Analyze(_)) {
        return plan.map_children(|explained| with_views(explained).map(Transformed::yes)).data();
    }
    if !plan.exists(|node| Ok(gains_by_views(node)))? {
        return Ok(plan);
    }
    if let Some(whole) = over_views(&plan, Until::Answer) {
        return Ok(whole);
    }
    let in_parts = plan.transform_down(|node| {
        let part = over_views(&node, Until::Projection).and_then(|part| in_types(part, node.schema().as_arrow()));
        Ok(part.map_or(Transformed::no(node), |part| Transformed::new(part, true, TreeNodeRecursion::Jump)))
    });
    in_parts.data()
}

/// The finished plan, with dictionaries where the statement's columns are such.
pub fn with_dictionaries(plan: Arc<dyn ExecutionPlan>, wanted: &Schema) -> Result<Arc<dyn ExecutionPlan>> {
    let given = plan.schema();
    let types =
        || given.fields().iter().zip(wanted.fields()).map(|(given, wanted)| (given.data_type(), wanted.data_type()));
    let is_spelled_out = |(given, wanted): (&DataType, &DataType)| given != wanted && is_text_dictionary(wanted);
    if !types().any(is_spelled_out) {
        return Ok(plan);
    }
    let columns = types().enumerate().map(|(place, (_, wanted))| {
        let name = given.field(place).name();
        Ok((expressions::cast(Arc::new(Column::new(name, place)), &given, wanted.clone())?, name.clone()))
    });
    Ok(Arc::new(ProjectionExec::try_new(columns.collect::<Result<Vec<_>>>()?, plan)?))
}

/// The same rows with views for all dictionaries, if the node or one below it gains by that.
fn over_views(node: &LogicalPlan, until: Until) -> Option<LogicalPlan> {
    let [input] = node.inputs()[..] else { return None };
    if !takes_views(node, input.schema(), until) {
        return None;
    }
    let input = match over_views(input, until) {
        Some(ready) => ready,
        None if gains_by_views(node) => in_types(input.clone(), &plain_schema(input.schema().inner()))?,
        None => return None,
    };
    let rebuilt = node.clone().map_children(|_| Ok(Transformed::yes(input.clone())));
    let rebuilt = rebuilt.data().and_then(LogicalPlan::recompute_schema).ok()?;
    let wanted = plain_schema(node.schema().inner());
    let is_as_meant = rebuilt.schema().columns() == node.schema().columns() && has_types(&rebuilt, &wanted);
    is_as_meant.then_some(rebuilt)
}

/// Whether DataFusion is going to compare or hash a text as its key.
fn gains_by_views(node: &LogicalPlan) -> bool {
    match node {
        LogicalPlan::Window(window) => window.window_expr.iter().any(|function| {
            matches!(unaliased(function), Expr::WindowFunction(call)
                if call.params.partition_by.iter().any(|key| is_text(key, window.input.schema())))
        }),
        LogicalPlan::Aggregate(aggregate) => {
            let is_not_for_holders = |function| matches!(unaliased(function), Expr::AggregateFunction(call) if !HOLDERS_FUNCTIONS.contains(&call.func.name()));
            let is_joined = aggregate.input.exists(|below| Ok(matches!(below, LogicalPlan::Join(_)))).unwrap_or(false);
            (is_joined || aggregate.aggr_expr.iter().any(is_not_for_holders))
                && aggregate.group_expr.iter().any(|key| is_text(key, aggregate.input.schema()))
        }
        _ => false,
    }
}

/// Whether the node means the same over views: it computes nothing of a text.
fn takes_views(node: &LogicalPlan, columns: &DFSchema, until: Until) -> bool {
    let is_text = |expr: &Expr| is_text(expr, columns);
    let has_no_text = |expr: &Expr| expr.exists(|part| Ok(is_text(part))).is_ok_and(|has| !has);
    let passes = |expr: &Expr| is_text(expr) || has_no_text(expr);
    match node {
        LogicalPlan::SubqueryAlias(_) => true,
        LogicalPlan::Limit(_) => until == Until::Answer,
        LogicalPlan::Sort(sort) => until == Until::Answer && sort.expr.iter().all(|key| passes(&key.expr)),
        LogicalPlan::Projection(projection) => projection.expr.iter().all(passes),
        LogicalPlan::Filter(filter) => has_no_text(&filter.predicate),
        LogicalPlan::Aggregate(aggregate) => {
            aggregate.group_expr.iter().all(passes) && aggregate.aggr_expr.iter().all(has_no_text)
        }
        LogicalPlan::Window(window) => window.window_expr.iter().all(|function| {
            let Expr::WindowFunction(call) = unaliased(function) else { return false };
            // The bounds of a frame have the type of its order.
            let order = call.params.order_by.iter().map(|key| &key.expr);
            let mut computed = call.params.args.iter().chain(call.params.filter.as_deref()).chain(order);
            call.params.partition_by.iter().all(passes) && computed.all(has_no_text)
        }),
        _ => false,
    }
}

/// Whether it is a column that is a dictionary of texts, and nothing more.
fn is_text(expr: &Expr, columns: &DFSchema) -> bool {
    matches!(unaliased(expr), Expr::Column(_)) && expr.get_type(columns).is_ok_and(|found| is_text_dictionary(&found))
}

fn unaliased(mut expr: &Expr) -> &Expr {
    while let Expr::Alias(alias) = expr {
        expr = &alias.expr;
    }
    expr
}

fn has_types(plan: &LogicalPlan, wanted: &Schema) -> bool {
    plan.schema()
        .fields()
        .iter()
        .map(|field| field.data_type())
        .eq(wanted.fields().iter().map(|field| field.data_type()))
}

/// The same columns in these types; `None` where their names do not tell them apart.
fn in_types(plan: LogicalPlan, wanted: &Schema) -> Option<LogicalPlan> {
    if has_types(&plan, wanted) {
        return Some(plan);
    }
    let columns = plan.schema().iter().zip(wanted.fields()).map(|((table, field), wanted)| {
        let column = Expr::from((table, field));
        match field.data_type() == wanted.data_type() {
            true => column,
            false => cast(column, wanted.data_type().clone()).alias_qualified(table.cloned(), field.name()),
        }
    });
    Projection::try_new(columns.collect(), Arc::new(plan)).ok().map(LogicalPlan::Projection)
}

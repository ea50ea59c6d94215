//! Rejects the plans that datafusion-distributed would run with a wrong result. The statement then uses the tree.

use std::sync::Arc;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, plan_err};
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::analyze::AnalyzeExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{ExecutionPlanProperties, displayable};
use datafusion_distributed::{NetworkBoundaryExt, NetworkBroadcastExec, NetworkShuffleExec};
use overlay_engine::exchange::leaf_reader::QueryContext;
use overlay_engine::execution::window_memory::window_functions;

use super::messages::Task;
use super::stages::{Stage, leaves, operators, rewrite_operators};
use super::{Plan, codec};

/// Settings of a window function that DataFusion exposes only through `Debug`, and does not always serialize.
const WINDOW_SETTINGS: [&str; 4] = ["is_reversed: true", "ignore_nulls: true", "is_distinct: true", "filter: Some"];

/// Fails with the reason if `stage` must not run.
pub fn check(stage: &Stage, context: &Arc<QueryContext>) -> Result<()> {
    for operator in operators(&stage.plan) {
        // It declares the order of its input, but interleaves the rows of several tasks.
        let has_several_producers = operator.as_network_boundary().is_some_and(|it| it.input_stage().task_count() > 1);
        if operator.is::<NetworkShuffleExec>() && has_several_producers && operator.output_ordering().is_some() {
            return plan_err!("a shuffle would lose the order of its rows");
        }
        if operator.is::<AnalyzeExec>() {
            return plan_err!("EXPLAIN ANALYZE has a row limit");
        }
        if stage.is_distributed && operator.is::<CoalescePartitionsExec>() {
            if !operator.children()[0].is::<NetworkBroadcastExec>() {
                return plan_err!("an operator that needs all rows would get only those of one node");
            }
            if operator.fetch().is_some() {
                return plan_err!("a LIMIT below a join would select other rows on each node");
            }
        }
    }
    if stage.is_distributed { check_serialization(stage, context) } else { Ok(()) }
}

/// Decodes the stage as a worker would, and compares it with the original.
fn check_serialization(stage: &Stage, context: &Arc<QueryContext>) -> Result<()> {
    let without_inputs = rewrite_operators(&stage.plan, &|operator| match operator.is_network_boundary() {
        true => replace_children_if_necessary(Arc::clone(&operator), vec![Arc::new(EmptyExec::new(operator.schema()))]),
        false => Ok(operator),
    })?;
    let leaves = leaves(&stage.plan).map(|leaf| leaf.spec().clone()).collect();
    let task = Task { stage: stage.number, plan: codec::encode(&without_inputs)?, leaves };
    let decoded = codec::decode(task, context, &context.relay.functions)?;
    for (original, copy) in operators(&stage.plan).into_iter().zip(operators(&decoded)) {
        if describe(original)? != describe(copy)? {
            return plan_err!("{} would change when it is sent to another node", original.name());
        }
    }
    Ok(())
}

/// Lists the properties of an operator that affect its result.
fn describe(operator: &Plan) -> Result<Vec<String>> {
    let mut parts = vec![format!("{} {:?}", operator.name(), operator.fetch())];
    parts.extend(operator.schema().fields().iter().map(|field| field.data_type().to_string()));
    if !operator.children().is_empty() {
        operator.apply_expressions(&mut |expr| {
            parts.push(expr.to_string());
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    if operator.name().contains("Join") {
        parts.push(displayable(&**operator).one_line().to_string());
    }
    for call in operator.downcast_ref().map_or(&[][..], AggregateExec::aggr_expr) {
        // A worker finds a function by its name, which an optimizer rule may have given to another implementation.
        parts.push(format!("{:?}", (call.fun(), call.is_distinct(), call.ignore_nulls())));
        // The direction of WITHIN GROUP is not serialized, and only `Debug` shows it.
        parts.push(format!("{call:?}").matches("descending: true").count().to_string());
    }
    for function in window_functions(operator) {
        let text = format!("{function:?}");
        let settings = WINDOW_SETTINGS.map(|setting| text.contains(setting));
        parts.push(format!("{} {settings:?}", function.get_window_frame()));
    }
    // A worker does not know which columns of a shuffle are constant, and may thus consider the input unsorted.
    let sort_keys = operator.downcast_ref().map(WindowAggExec::partition_by_sort_keys);
    let sort_keys = sort_keys.or_else(|| operator.downcast_ref().map(BoundedWindowAggExec::partition_by_sort_keys));
    parts.extend(sort_keys.and_then(Result::ok).map(|keys| keys.len().to_string()));
    Ok(parts)
}

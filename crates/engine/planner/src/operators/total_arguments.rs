//! Removes the casts that aggregates without GROUP BY do not need; see [`overlay_functions::batch_totals`].

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::CastExpr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use overlay_core::table::dictionary_type;
use overlay_functions::checked_sum::{self, SUMMED_TYPE};
use overlay_sql::walk::Walk;

/// Must run last, because the arguments no longer have the types that their functions declare.
pub(crate) fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    plan.transform_up(|plan| Ok(replacement(&plan).map_or(Transformed::no(plan), Transformed::yes))).data()
}

fn replacement(plan: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
    let total = plan.downcast_ref::<AggregateExec>()?;
    let reads_rows = matches!(total.mode(), AggregateMode::Partial | AggregateMode::Single);
    if !reads_rows || !total.group_expr().is_true_no_grouping() {
        return None;
    }
    let mut calls = total.aggr_expr().to_vec();
    for call in &mut calls {
        if let Some(argument) = plain_argument(call, &total.input().schema()) {
            *call = Arc::new(call.with_new_expressions(vec![argument], Vec::new())?);
        }
    }
    Some(Arc::new(total.with_new_aggr_exprs(calls)))
}

fn plain_argument(call: &AggregateFunctionExpr, input: &Schema) -> Option<Arc<dyn PhysicalExpr>> {
    let [argument] = <[_; 1]>::try_from(call.expressions()).ok()?;
    match call.fun().name() {
        "min" | "max" => operand(&argument, &dictionary_type(), &DataType::Utf8, input),
        checked_sum::NAME if !call.is_distinct() => {
            let wide = operand(&argument, &DataType::Int64, &SUMMED_TYPE, input)?;
            Some(operand(&wide, &DataType::Int32, &DataType::Int64, input).unwrap_or(wide))
        }
        _ => None,
    }
}

/// Returns the operand of `expr`, if that is a cast between these types.
fn operand(
    expr: &Arc<dyn PhysicalExpr>,
    from: &DataType,
    to: &DataType,
    input: &Schema,
) -> Option<Arc<dyn PhysicalExpr>> {
    let cast = expr.downcast_ref::<CastExpr>()?;
    (cast.cast_type() == to && cast.expr().data_type(input).ok()? == *from).then(|| Arc::clone(cast.expr()))
}

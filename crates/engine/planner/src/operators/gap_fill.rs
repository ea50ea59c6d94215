//! Creates the operator for `time_bucket_gapfill`.

use std::sync::{Arc, OnceLock};

use arrow::datatypes::{Field, Schema};
use datafusion::catalog::Session;
use datafusion::common::{DFSchema, Result, internal_err};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{Expr, LogicalPlan, UserDefinedLogicalNode};
use datafusion::physical_expr::create_physical_expr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_planner::{ExtensionPlanner, PhysicalPlanner};
use futures::future::{BoxFuture, ready};
use overlay_engine::series::gap_fill::GapFiller;
use overlay_engine::series::sorted_gap_fill::GapFillExec;
use overlay_sql::syntax::gap_fill::{Fill, GapFill};

/// Creates the operator for a [`GapFill`] node.
#[derive(Debug)]
pub(crate) struct GapFillPlanner;

impl ExtensionPlanner for GapFillPlanner {
    // See the crate root for why this is not an `async fn`.
    fn plan_extension<'a: 'f, 'b: 'f, 'c: 'f, 'd: 'f, 'e: 'f, 'g: 'f, 'h: 'f, 'i: 'f, 'f>(
        &'a self,
        _: &'b dyn PhysicalPlanner,
        node: &'c dyn UserDefinedLogicalNode,
        _: &'d [&'e LogicalPlan],
        inputs: &'g [Arc<dyn ExecutionPlan>],
        session: &'h dyn Session,
        context: &'i PhysicalPlanningContext,
    ) -> BoxFuture<'f, Result<Option<Arc<dyn ExecutionPlan>>>> {
        Box::pin(ready(plan(node, inputs, session, context)))
    }
}

fn plan(
    node: &dyn UserDefinedLogicalNode,
    inputs: &[Arc<dyn ExecutionPlan>],
    session: &dyn Session,
    context: &PhysicalPlanningContext,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let (Some(gaps), [input]) = (node.as_any().downcast_ref::<GapFill>(), inputs) else { return Ok(None) };
    // This fails for a subquery in a plan for the mesh, so such a statement uses the tree.
    let to_physical =
        |constant: &Expr| create_physical_expr(constant, &DFSchema::empty(), session.execution_props(), context);
    let constants = gaps.constants.iter().map(to_physical).collect::<Result<Vec<_>>>()?;
    let Some(bucket) = gaps.fills.iter().position(|fill| *fill == Fill::Bucket) else {
        return internal_err!("time_bucket_gapfill lacks its bucket");
    };
    let input_schema = input.schema();
    let fields = node.schema().fields().iter().zip(input_schema.fields());
    let fields = fields.map(|(named, typed)| Field::clone(named).with_data_type(typed.data_type().clone()));
    let filler = GapFiller {
        fills: gaps.fills.clone(),
        bucket,
        constants,
        operators: gaps.operators.clone(),
        schema: Arc::new(Schema::new_with_metadata(fields.collect::<Vec<_>>(), node.schema().metadata().clone())),
        buckets: OnceLock::new(),
    };
    Ok(Some(Arc::new(GapFillExec::new(Arc::clone(input), Arc::new(filler)))))
}

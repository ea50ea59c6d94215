//! Presents streams as operators.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::Plan;

pub type Batches = BoxStream<'static, Result<RecordBatch>>;

/// Creates an operator without inputs whose output `n` is `open(n)`.
pub fn from_streams(
    properties: &Arc<PlanProperties>,
    open: impl Fn(usize) -> Result<Batches> + Send + Sync + 'static,
) -> Plan {
    Arc::new(AdapterExec {
        properties: Arc::clone(properties),
        inputs: Vec::new(),
        open: Arc::new(move |_, output, _| open(output)),
    })
}

/// Creates an operator that passes each output of `input` through `adapt`.
pub fn map_streams(input: Plan, adapt: impl Fn(Batches, &TaskContext) -> Batches + Send + Sync + 'static) -> Plan {
    let open = move |inputs: &[Plan], output, context: Arc<TaskContext>| {
        Ok(adapt(catch_panic(inputs[0].execute(output, Arc::clone(&context))?.boxed()), &context))
    };
    Arc::new(AdapterExec { properties: Arc::clone(input.properties()), inputs: vec![input], open: Arc::new(open) })
}

/// Executes one output of `plan` when it is first polled.
pub fn execute(plan: Plan, output: usize, context: Arc<TaskContext>) -> Batches {
    catch_panic(stream::once(async move { plan.execute(output, context) }).try_flatten().boxed())
}

/// Turns a panic into an error. datafusion-distributed would take it for the end of the stream.
fn catch_panic(batches: Batches) -> Batches {
    let batches = AssertUnwindSafe(batches).catch_unwind();
    batches.map(|batch| batch.unwrap_or_else(|_| internal_err!("an operator panicked"))).boxed()
}

type OpenStream = dyn Fn(&[Plan], usize, Arc<TaskContext>) -> Result<Batches> + Send + Sync;

struct AdapterExec {
    properties: Arc<PlanProperties>,
    inputs: Vec<Plan>,
    open: Arc<OpenStream>,
}

impl fmt::Debug for AdapterExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl DisplayAs for AdapterExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for AdapterExec {
    fn name(&self) -> &str {
        "AdapterExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        self.inputs.iter().collect()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, inputs: Vec<Plan>) -> Result<Plan> {
        Ok(Arc::new(AdapterExec { properties: Arc::clone(&self.properties), inputs, open: Arc::clone(&self.open) }))
    }

    fn execute(&self, output: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), (self.open)(&self.inputs, output, context)?)))
    }
}

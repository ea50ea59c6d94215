//! Presents streams as operators.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::stream::BoxStream;

type Plan = Arc<dyn ExecutionPlan>;

/// One output of an operator.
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

/// Creates an operator with the properties of `input`, whose output `n` is `open(input, n, context)`.
pub fn from_input(
    input: Plan,
    open: impl Fn(&Plan, usize, Arc<TaskContext>) -> Result<Batches> + Send + Sync + 'static,
) -> Plan {
    Arc::new(AdapterExec {
        properties: Arc::clone(input.properties()),
        inputs: vec![input],
        open: Arc::new(move |inputs, output, context| open(&inputs[0], output, context)),
    })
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

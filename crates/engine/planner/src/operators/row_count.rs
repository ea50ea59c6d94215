//! `RowCountExec`, which implements `count(*)` without GROUP BY.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::execution_plan::EmissionType;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, PlanProperties};
use futures::{TryStreamExt, stream};
use overlay_engine::execution::unary_operator::{single_partition, unary_operator};

/// Counts the rows of a single-partition input.
#[derive(Debug)]
pub struct RowCountExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl RowCountExec {
    pub fn new(input: Arc<dyn ExecutionPlan>) -> RowCountExec {
        let schema = Arc::new(Schema::new(vec![Field::new("count(*)", DataType::Int64, false)]));
        RowCountExec::with_schema(input, schema)
    }

    /// Like [`RowCountExec::new`], with another name for the only column.
    pub fn with_schema(input: Arc<dyn ExecutionPlan>, schema: SchemaRef) -> RowCountExec {
        RowCountExec { input, properties: single_partition(&schema, EmissionType::Final) }
    }
}

impl DisplayAs for RowCountExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RowCountExec")
    }
}

impl ExecutionPlan for RowCountExec {
    unary_operator!("RowCountExec", |this, input| RowCountExec::with_schema(input, this.schema()));

    fn required_input_distribution(&self) -> Vec<Distribution> {
        vec![Distribution::SinglePartition]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.input.execute(partition, context)?;
        let schema = self.schema();
        let output = stream::once(async move {
            let rows = input.try_fold(0u64, |rows, batch| async move { Ok(rows + batch.num_rows() as u64) }).await?;
            // No table has more than 2^63 rows.
            let rows = Int64Array::from(vec![i64::try_from(rows).unwrap_or(i64::MAX)]);
            Ok(RecordBatch::try_new(schema, vec![Arc::new(rows)])?)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), output)))
    }
}

//! Methods that all physical operators with one input share.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::{Partitioning, PlanProperties};

/// Returns the properties of an operator with one finite, unordered output partition.
pub fn single_partition(schema: &SchemaRef, emission: EmissionType) -> Arc<PlanProperties> {
    let equivalences = EquivalenceProperties::new(Arc::clone(schema));
    Arc::new(PlanProperties::new(equivalences, Partitioning::UnknownPartitioning(1), emission, Boundedness::Bounded))
}

/// Implements the structural methods of `ExecutionPlan` for a struct with the fields `input` and `properties`.
///
/// `$rebuild` returns a copy of `$this` with another input. The operator exposes no expressions to the optimizer.
#[macro_export]
macro_rules! unary_operator {
    ($name:literal, |$this:pat_param, $input:ident| $rebuild:expr) => {
        fn name(&self) -> &str {
            $name
        }

        fn properties(&self) -> &Arc<PlanProperties> {
            &self.properties
        }

        fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
            vec![&self.input]
        }

        fn apply_expressions(
            &self,
            _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
        ) -> Result<TreeNodeRecursion> {
            Ok(TreeNodeRecursion::Continue)
        }

        fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
            match (&*self, <[_; 1]>::try_from(children)) {
                ($this, Ok([$input])) => Ok(Arc::new($rebuild)),
                (_, Err(inputs)) => {
                    datafusion::common::internal_err!("{} needs one input, got {}", $name, inputs.len())
                }
            }
        }
    };
}
pub use unary_operator;

/// Implements the methods of an operator that returns the rows of its input, in one partition.
#[macro_export]
macro_rules! gathers_input {
    () => {
        fn required_input_distribution(&self) -> Vec<Distribution> {
            vec![Distribution::SinglePartition]
        }

        fn child_stats_requests(&self, _: Option<usize>) -> Vec<ChildStats> {
            vec![ChildStats::At(None)]
        }

        fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
            Ok(inputs.first().cloned().unwrap_or_else(|| Arc::new(Statistics::new_unknown(&self.schema()))))
        }
    };
}
pub use gathers_input;

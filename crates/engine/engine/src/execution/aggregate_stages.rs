//! Finds the stages of DataFusion's aggregates.

use std::sync::Arc;

use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};

/// Returns the stage that reads the input rows, if `plan` is the last stage of an aggregate.
pub fn first_stage(plan: &Arc<dyn ExecutionPlan>) -> Option<&AggregateExec> {
    let last = plan.downcast_ref::<AggregateExec>()?;
    match last.mode() {
        AggregateMode::Single | AggregateMode::SinglePartitioned => Some(last),
        AggregateMode::Final | AggregateMode::FinalPartitioned => {
            last.input().downcast_ref::<AggregateExec>().filter(|first| first.mode() == &AggregateMode::Partial)
        }
        _ => None,
    }
}

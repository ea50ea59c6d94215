//! Converts between the streams and the operators of a mesh plan.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use datafusion::common::internal_err;
use datafusion::execution::TaskContext;
use futures::{StreamExt, TryStreamExt, stream};
use overlay_engine::execution::stream_adapter::from_input;
pub use overlay_engine::execution::stream_adapter::{Batches, from_streams};

use super::Plan;

/// Creates an operator that passes each output of `input` through `adapt`.
pub fn map_streams(input: Plan, adapt: impl Fn(Batches, &TaskContext) -> Batches + Send + Sync + 'static) -> Plan {
    from_input(input, move |input, output, context| {
        Ok(adapt(catch_panic(input.execute(output, Arc::clone(&context))?.boxed()), &context))
    })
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

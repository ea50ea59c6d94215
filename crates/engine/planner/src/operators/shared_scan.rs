//! `SharedScanExec`, with which the threads of a plan take turns at reading one leaf.
//!
//! DataFusion would deal out decoded batches through channels, so that each is written by one thread and read by
//! another after a wake-up. Here a thread takes the next zone when it needs one, and decodes it into its own cache.
//! This is the morsel-driven parallelism of Leis et al. (SIGMOD 2014).

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use arrow::array::RecordBatch;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use overlay_engine::exchange::leaf_reader::LeafRows;
use overlay_engine::execution::leaf::as_leaf;
use overlay_engine::execution::unary_operator::unary_operator;
use overlay_sql::walk::Walk;
use parking_lot::Mutex;

/// Replaces each exchange that only deals out the rows of a leaf. Must run after exchanges have been inserted.
pub(crate) fn optimize(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let replace = |plan: Arc<dyn ExecutionPlan>| match plan.downcast_ref::<RepartitionExec>() {
        Some(exchange)
            if matches!(exchange.partitioning(), Partitioning::RoundRobinBatch(_))
                && as_leaf(exchange.input()).is_some_and(|leaf| leaf.accepts_stage()) =>
        {
            let scan = SharedScanExec::new(Arc::clone(exchange.input()), Arc::clone(plan.properties()));
            Transformed::yes(Arc::new(scan) as _)
        }
        _ => Transformed::no(plan),
    };
    plan.transform_up(|plan| Ok(replace(plan))).data()
}

/// Divides the rows of a leaf among several outputs, in no particular way.
struct SharedScanExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
    /// The reader of the current execution and the number of outputs that have not yet started, while there are any.
    pending: Mutex<Option<(Arc<SharedReader>, usize)>>,
}

struct SharedReader {
    /// Locked only during a poll, so an output that is no longer polled cannot block the others.
    rows: Mutex<BoxStream<'static, Result<LeafRows>>>,
    waiters: Arc<Waiters>,
}

/// The task that last polled each output. The reader remembers only one waker, which must wake all of them.
struct Waiters(Mutex<Vec<Option<Waker>>>);

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        let wakers: Vec<Waker> = self.0.lock().iter_mut().filter_map(Option::take).collect();
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl SharedScanExec {
    fn new(input: Arc<dyn ExecutionPlan>, properties: Arc<PlanProperties>) -> SharedScanExec {
        SharedScanExec { input, properties, pending: Mutex::default() }
    }

    fn reader(&self) -> Result<Arc<SharedReader>> {
        let leaf = as_leaf(&self.input).ok_or_else(|| internal_datafusion_err!("a shared scan needs a leaf"))?;
        let mut pending = self.pending.lock();
        let (reader, outputs) = pending.take().unwrap_or_else(|| {
            let outputs = self.properties.partitioning.partition_count();
            let rows = Mutex::new(leaf.stored_rows().fuse().boxed());
            (Arc::new(SharedReader { rows, waiters: Arc::new(Waiters(Mutex::new(vec![None; outputs]))) }), outputs)
        });
        *pending = (outputs > 1).then(|| (Arc::clone(&reader), outputs - 1));
        Ok(reader)
    }
}

impl fmt::Debug for SharedScanExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedScanExec").field("input", &self.input).finish_non_exhaustive()
    }
}

impl DisplayAs for SharedScanExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SharedScanExec: outputs={}", self.properties.partitioning.partition_count())
    }
}

impl ExecutionPlan for SharedScanExec {
    unary_operator!("SharedScanExec", |this, input| SharedScanExec::new(input, Arc::clone(&this.properties)));

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let reader = self.reader()?;
        let wake_all = Waker::from(Arc::clone(&reader.waiters));
        let rows = stream::poll_fn(move |task| {
            let mut rows = reader.rows.lock();
            reader.waiters.0.lock()[partition] = Some(task.waker().clone());
            rows.poll_next_unpin(&mut Context::from_waker(&wake_all))
        });
        let rows_max = context.session_config().batch_size().max(1);
        let decode = move |rows: LeafRows| -> BoxStream<'static, Result<RecordBatch>> {
            match rows {
                LeafRows::Stored(rows) => stream::iter(rows.into_batches(rows_max)).err_into().boxed(),
                LeafRows::Slice(rows) => stream::iter([rows.to_batch()]).err_into().boxed(),
            }
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows.map_ok(decode).try_flatten())))
    }
}

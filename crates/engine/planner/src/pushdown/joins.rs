//! Pushes a grouping or a top-k down to the scanning nodes together with the joins below it.
//!
//! In `SELECT owner, avg(pm * gain) FROM readings JOIN sensors USING (sensor) GROUP BY 1`, the small side of the join is
//! read first. Its columns then become [lookups](overlay_engine::lookup) in the partial aggregate, and no reading is
//! sent or joined. This is a broadcast join. Below a top-k, the scan only filters the rows, and the Leader looks
//! up the columns for those that it receives.
//!
//! The keys are tags, or one field. All joins of a star schema thus become one scan of its fact table, in whatever
//! order they are written.
//!
//! It needs a side with few rows and unique keys, which is known only once the side has been read. [`JoinPushdownExec`]
//! therefore keeps the usual plan as its input, and otherwise executes that, starting with the rows that it has read.
//! Either way, each leaf is read at most once.

use std::fmt;
use std::sync::{Arc, OnceLock};

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Result, Statistics, internal_datafusion_err};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::execution_plan::{EmissionType, replace_children_if_necessary};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, PlanProperties};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use overlay_columnar::array_size::batch_bytes;
use overlay_engine::execution::aggregate_stages::first_stage;
use overlay_engine::execution::unary_operator::{gathers_input, single_partition, unary_operator};
use overlay_sql::walk::Walk;
use parking_lot::Mutex;

use crate::pushdown::scan_source::{FIELD_SIDE_ROWS_MAX, ScanSource, SideRows};
use crate::pushdown::{aggregates, top_k};

/// The most rows of a side if all joins are on tags. Indexing them takes each node a few milliseconds.
pub(super) const SIDE_ROWS_MAX: usize = 1 << 16;

type Plan = Arc<dyn ExecutionPlan>;

/// Wraps each grouping or input of a top-k that could be pushed down with its joins. Must run before other operators are inserted.
pub(crate) fn optimize(plan: Plan) -> Result<Plan> {
    plan.transform_up(|plan| Ok(with_pushdown(&plan)?.map_or(Transformed::no(plan), Transformed::yes))).data()
}

fn with_pushdown(consumer: &Plan) -> Result<Option<Plan>> {
    let without_rows = |side: &Plan| Some(RecordBatch::new_empty(side.schema()));
    let Some(source) = source_of(consumer, &without_rows).filter(|source| !source.sides.is_empty()) else {
        return Ok(None);
    };
    if push_down(consumer, &source)?.is_none() {
        return Ok(None);
    }
    let rows_max = if source.joins_on_field { FIELD_SIDE_ROWS_MAX } else { SIDE_ROWS_MAX };
    let side = |plan: &&Plan| Arc::new(Side { plan: Arc::clone(plan), rows_max, started: Mutex::default() });
    let sides: Vec<Arc<Side>> = source.sides.iter().map(side).collect();
    // A sort stays above, and selects the first rows from those of all zones.
    let sort_input = consumer.downcast_ref().map(SortExec::input);
    let usual_plan = Arc::clone(sort_input.unwrap_or(consumer)).transform_down(|plan| {
        let Some(side) = sides.iter().find(|side| Arc::ptr_eq(&side.plan, &plan)) else {
            return Ok(Transformed::no(plan));
        };
        Ok(Transformed::new(Arc::new(JoinSideExec::new(plan, Arc::clone(side))) as _, true, TreeNodeRecursion::Jump))
    });
    let pushdown = Arc::new(Pushdown { consumer: Arc::clone(consumer), sides });
    let wrapped: Plan = Arc::new(JoinPushdownExec::new(usual_plan.data()?, pushdown));
    match sort_input {
        Some(_) => replace_children_if_necessary(Arc::clone(consumer), vec![wrapped]).map(Some),
        None => Ok(Some(wrapped)),
    }
}

fn source_of<'a>(consumer: &'a Plan, side_rows: SideRows<'_>) -> Option<ScanSource<'a>> {
    let input = consumer.downcast_ref().map(SortExec::input).or_else(|| Some(first_stage(consumer)?.input()));
    ScanSource::new(input?, side_rows)
}

fn push_down(consumer: &Plan, source: &ScanSource<'_>) -> Result<Option<Plan>> {
    match consumer.downcast_ref() {
        Some(sort) => top_k::push_down(sort, source),
        None => aggregates::push_down(consumer, source),
    }
}

/// A grouping or a sort and the small sides of its joins, as they were before later rules rewrote them.
#[derive(Debug)]
struct Pushdown {
    consumer: Plan,
    sides: Vec<Arc<Side>>,
}

struct Side {
    plan: Plan,
    rows_max: usize,
    /// All rows of the side, if reading them has started.
    started: Mutex<Option<BoxStream<'static, Result<RecordBatch>>>>,
}

impl fmt::Debug for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Side").finish_non_exhaustive()
    }
}

impl Pushdown {
    /// Reads the sides of `usual_plan`, and returns the pushed-down plan if they allow one.
    async fn plan(&self, usual_plan: &Plan, context: &Arc<TaskContext>) -> Result<Option<Plan>> {
        let mut tables = Vec::new();
        for side in &self.sides {
            let Some(rows) = side.read(usual_plan, context).await? else { return Ok(None) };
            tables.push((&side.plan, rows));
        }
        let rows_of = |side: &Plan| Some(tables.iter().find(|(plan, _)| Arc::ptr_eq(plan, side))?.1.clone());
        let Some(source) = source_of(&self.consumer, &rows_of) else { return Ok(None) };
        let plan = push_down(&self.consumer, &source)?;
        if source.is_empty { plan.map(without_scan).transpose() } else { Ok(plan) }
    }
}

/// Replaces the leaf of `plan` with an input that has no rows.
fn without_scan(plan: Plan) -> Result<Plan> {
    let rewritten = plan.transform_up(|plan| match plan.children().is_empty() {
        true => Ok(Transformed::yes(Arc::new(EmptyExec::new(plan.schema())) as Plan)),
        false => Ok(Transformed::no(plan)),
    });
    rewritten.data()
}

impl Side {
    /// Returns all rows, or `None` if there are too many. Either way, [`JoinSideExec`] will return them too.
    async fn read(self: &Arc<Self>, usual_plan: &Plan, context: &Arc<TaskContext>) -> Result<Option<RecordBatch>> {
        let input = self.find_in(usual_plan).ok_or_else(|| internal_datafusion_err!("a join has lost its side"))?;
        let memory = MemoryConsumer::new("JoinPushdownExec").register(context.memory_pool());
        let mut rest = input.execute(0, Arc::clone(context))?.fuse();
        let mut batches = Vec::new();
        let mut rows = 0;
        while rows <= self.rows_max
            && let Some(batch) = rest.try_next().await?
        {
            // The batches are copied once into one table.
            memory.try_grow(2 * batch_bytes(&batch) as usize)?;
            rows += batch.num_rows();
            batches.push(batch);
        }
        let table = (rows <= self.rows_max).then(|| concat_batches(&input.schema(), &batches)).transpose()?;
        let read = batches.into_iter().map(move |batch| {
            memory.shrink(2 * batch_bytes(&batch) as usize);
            Ok(batch)
        });
        *self.started.lock() = Some(stream::iter(read).chain(rest).boxed());
        Ok(table)
    }

    /// Returns the executable form of this side.
    fn find_in<'a>(self: &Arc<Self>, plan: &'a Plan) -> Option<&'a Plan> {
        match plan.downcast_ref::<JoinSideExec>().filter(|marker| Arc::ptr_eq(&marker.side, self)) {
            Some(marker) => Some(&marker.input),
            None => plan.children().into_iter().find_map(|child| self.find_in(child)),
        }
    }
}

/// Returns the result of its input, but has the scanning nodes compute it if possible.
#[derive(Debug)]
pub(crate) struct JoinPushdownExec {
    input: Plan,
    pushdown: Arc<Pushdown>,
    properties: Arc<PlanProperties>,
    /// Whether the joins were pushed down, once that has been decided.
    is_pushed_down: Arc<OnceLock<bool>>,
}

impl JoinPushdownExec {
    fn new(input: Plan, pushdown: Arc<Pushdown>) -> JoinPushdownExec {
        let properties = single_partition(&input.schema(), EmissionType::Final);
        JoinPushdownExec { input, pushdown, properties, is_pushed_down: Arc::default() }
    }
}

impl DisplayAs for JoinPushdownExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.pushdown.consumer.is::<SortExec>() { "select" } else { "group" };
        f.write_str("JoinPushdownExec: ")?;
        match self.is_pushed_down.get() {
            None => write!(f, "the scan joins and {verb}s if each JoinSideExec is small and unique; otherwise"),
            Some(true) => write!(f, "the scan has joined and {verb}ed, instead of"),
            Some(false) => f.write_str("not pushed down"),
        }
    }
}

impl ExecutionPlan for JoinPushdownExec {
    unary_operator!("JoinPushdownExec", |this, input| JoinPushdownExec::new(input, Arc::clone(&this.pushdown)));
    gathers_input!();

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let usual_plan = Arc::clone(&self.input);
        let pushdown = Arc::clone(&self.pushdown);
        let is_pushed_down = Arc::clone(&self.is_pushed_down);
        let start = async move {
            let pushed_down = pushdown.plan(&usual_plan, &context).await?;
            is_pushed_down.get_or_init(|| pushed_down.is_some());
            if pushed_down.is_some() {
                pushdown.sides.iter().for_each(|side| *side.started.lock() = None);
            }
            pushed_down.unwrap_or(usual_plan).execute(partition, context)
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(start).try_flatten())))
    }
}

/// Returns the rows of a join's small side, which [`JoinPushdownExec`] may have started to read.
#[derive(Debug)]
struct JoinSideExec {
    input: Plan,
    side: Arc<Side>,
    properties: Arc<PlanProperties>,
}

impl JoinSideExec {
    fn new(input: Plan, side: Arc<Side>) -> JoinSideExec {
        JoinSideExec { properties: single_partition(&input.schema(), EmissionType::Incremental), input, side }
    }
}

impl DisplayAs for JoinSideExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for JoinSideExec {
    unary_operator!("JoinSideExec", |this, input| JoinSideExec::new(input, Arc::clone(&this.side)));
    gathers_input!();

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        match self.side.started.lock().take() {
            Some(rows) => Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows))),
            None => self.input.execute(partition, context),
        }
    }
}

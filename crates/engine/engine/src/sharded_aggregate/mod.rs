//! Computes groupings of a table that form many groups, by keys that it is not sorted by.
//!
//! Partial aggregation would hardly reduce such rows, and look up each of them twice. Here one key divides the groups
//! into *shards*, one for each thread. A thread passes every row that it reads to the shard of its group. Each group
//! thus exists once, and no states are merged.
//!
//! - `keys` evaluates the keys, and chooses the shard of each row.
//! - `shard` has the groups of one shard, and `integer_sums` one of its accumulators.

mod integer_sums;
mod keys;
mod shard;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DataFusionError, Result, Statistics};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, TryFutureExt, TryStreamExt, stream};
use parking_lot::Mutex;

use crate::execution::unary_operator::unary_operator;
use crate::series::AggregateCall;
pub use keys::GroupKeys;
use keys::Router;
use shard::{KeyedRows, Shard};

/// Groups the rows of all input partitions, and returns each shard as one partition.
#[derive(Debug)]
pub struct ShardedAggregateExec {
    input: Arc<dyn ExecutionPlan>,
    grouping: Arc<Grouping>,
    properties: Arc<PlanProperties>,
    /// The current execution and the number of partitions that have not yet started, while there are any.
    pending: Mutex<Option<(Execution, usize)>>,
}

#[derive(Debug)]
struct Grouping {
    keys: GroupKeys,
    /// The input columns that the calls read.
    operand_columns: Vec<usize>,
    /// The calls, over only those columns.
    calls: Arc<[AggregateCall]>,
    /// The keys, followed by the aggregates.
    schema: SchemaRef,
}

/// Passes one input partition to the shards. Any output can advance it, so none depends on another being polled.
type Reader = Shared<BoxFuture<'static, Result<(), Arc<DataFusionError>>>>;

#[derive(Debug, Clone)]
struct Execution {
    shards: Arc<[Shard]>,
    readers: Vec<Reader>,
}

impl ShardedAggregateExec {
    /// Creates the operator above the leaf of `keys`. The `calls` must have accumulators for groups and no sort keys.
    ///
    /// # Errors
    /// Fails if a call names a column that the leaf does not return.
    pub fn try_new(
        leaf: Arc<dyn ExecutionPlan>,
        keys: GroupKeys,
        mut calls: Vec<AggregateCall>,
        schema: SchemaRef,
    ) -> Result<ShardedAggregateExec> {
        let rows = leaf.schema();
        let mut columns = BTreeSet::new();
        for column in calls.iter().flat_map(|call| call.operands.iter().chain(&call.filter)).flat_map(collect_columns) {
            columns.insert(rows.index_of(column.name())?);
        }
        let operand_columns = Vec::from_iter(columns);
        let operand_schema = rows.project(&operand_columns)?;
        for operand in calls.iter_mut().flat_map(|call| call.operands.iter_mut().chain(&mut call.filter)) {
            *operand = reassign_expr_columns(Arc::clone(operand), &operand_schema)?;
        }
        Ok(ShardedAggregateExec::above(leaf, Arc::new(Grouping { keys, operand_columns, calls: calls.into(), schema })))
    }

    fn above(input: Arc<dyn ExecutionPlan>, grouping: Arc<Grouping>) -> ShardedAggregateExec {
        let equivalences = EquivalenceProperties::new(Arc::clone(&grouping.schema));
        let partitioning = Partitioning::UnknownPartitioning(input.properties().partitioning.partition_count());
        let properties = PlanProperties::new(equivalences, partitioning, EmissionType::Final, Boundedness::Bounded);
        ShardedAggregateExec { input, grouping, properties: Arc::new(properties), pending: Mutex::default() }
    }

    fn start(&self, context: &Arc<TaskContext>) -> Result<Execution> {
        let memory = MemoryConsumer::new(self.name()).register(context.memory_pool());
        let operands = self.input.schema().project(&self.grouping.operand_columns)?;
        let mut shards = Vec::new();
        for _ in 0..self.properties.partitioning.partition_count() {
            let numbering = self.grouping.keys.new_numbering();
            shards.push(Shard::new(numbering, &self.grouping.calls, &operands, memory.new_empty())?);
        }
        let shards: Arc<[Shard]> = shards.into();
        let mut readers = Vec::new();
        for partition in 0..shards.len() {
            let input = self.input.execute(partition, Arc::clone(context))?;
            let reader = read(input, Arc::clone(&self.grouping), Arc::clone(&shards), partition);
            readers.push(reader.map_err(Arc::new).boxed().shared());
        }
        Ok(Execution { shards, readers })
    }
}

/// Passes `input` to the shards. It aggregates the shard `own`, whose groups thus stay in the cache of one core.
async fn read(
    mut input: SendableRecordBatchStream,
    grouping: Arc<Grouping>,
    shards: Arc<[Shard]>,
    own: usize,
) -> Result<()> {
    let mut router = Router::new(&grouping.keys, shards.len());
    while let Some(batch) = input.try_next().await? {
        let keys = grouping.keys.evaluate(&batch)?;
        let rows = KeyedRows { keys, operands: batch.project(&grouping.operand_columns)? };
        for (shard, indices) in router.divide(&rows.keys).into_iter().enumerate() {
            if !indices.is_empty() {
                shards[shard].enqueue(rows.select(&indices)?, shard == own)?;
            }
        }
    }
    // A query that runs out of memory can be repeated with spilling only until it has returned a row.
    shards.iter().try_for_each(Shard::aggregate_queued)
}

impl DisplayAs for ShardedAggregateExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.grouping.schema.fields().iter().map(|field| field.name().as_str()).collect();
        let (keys, aggregates) = names.split_at(names.len() - self.grouping.calls.len());
        write!(f, "ShardedAggregateExec: gby=[{}], aggr=[{}]", keys.join(", "), aggregates.join(", "))
    }
}

impl ExecutionPlan for ShardedAggregateExec {
    unary_operator!("ShardedAggregateExec", |this, input| ShardedAggregateExec::above(
        input,
        Arc::clone(&this.grouping)
    ));

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let mut pending = self.pending.lock();
        let (execution, partitions) = match pending.take() {
            Some(started) => started,
            None => (self.start(&context)?, self.properties.partitioning.partition_count()),
        };
        *pending = (partitions > 1).then(|| (execution.clone(), partitions - 1));
        let Execution { shards, mut readers } = execution;
        readers.rotate_left(partition);
        let schema = self.schema();
        let output = async move {
            for reader in readers {
                reader.await.map_err(DataFusionError::Shared)?;
            }
            shards[partition].finish(schema).map(stream::iter)
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(output).try_flatten())))
    }

    fn child_stats_requests(&self, _: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(None)]
    }

    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let num_rows = inputs.first().map_or(Precision::Absent, |input| input.num_rows.to_inexact());
        Ok(Arc::new(Statistics { num_rows, ..Statistics::new_unknown(&self.schema()) }))
    }
}

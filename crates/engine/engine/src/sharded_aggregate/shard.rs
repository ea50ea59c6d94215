//! The groups of one shard, and the rows that wait to be added to them.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{Float64Type, Schema, SchemaRef};
use datafusion::common::{Result, internal_err};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_expr::PhysicalExpr;
use parking_lot::Mutex;

use super::integer_sums::{IntegerSums, summed_integers};
use super::keys::evaluate;
use crate::aggregation::encode_as_integers;
use crate::aggregation::float_sums::FloatSums;
use crate::aggregation::merge::GroupMerger;
use crate::batches::{batch_of, split_into_batches};
use crate::series::{AggregateCall, Batches};

/// The number of waiting rows from which any thread aggregates them, because that of their shard has fallen behind.
const QUEUED_ROWS_MAX: usize = 1 << 17;

/// The number of waiting rows from which the thread of their shard aggregates them. With more, states are loaded into the
/// cache less often, but the plan yields less often too.
const AGGREGATED_ROWS_MIN: usize = 1 << 16;

/// The fewest rows that a waiting batch counts as, because it may keep a dictionary in memory.
const BATCH_WEIGHT_MIN: usize = 1 << 10;

/// Rows whose keys have been evaluated.
pub(super) struct KeyedRows {
    pub keys: Vec<ArrayRef>,
    /// The columns that the aggregates read.
    pub operands: RecordBatch,
}

impl KeyedRows {
    pub fn select(&self, rows: &UInt32Array) -> Result<KeyedRows> {
        let columns = take_arrays(self.operands.columns(), rows, None)?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        let operands = RecordBatch::try_new_with_options(self.operands.schema(), columns, &options)?;
        Ok(KeyedRows { keys: take_arrays(&self.keys, rows, None)?, operands })
    }
}

pub(super) struct Shard {
    queue: Mutex<Vec<KeyedRows>>,
    /// `None` once the shard has finished.
    groups: Mutex<Option<Groups>>,
}

struct Groups {
    numbering: GroupMerger,
    calls: Arc<[AggregateCall]>,
    accumulators: Vec<Accumulator>,
    memory: MemoryReservation,
}

enum Accumulator {
    IntegerSums(Arc<dyn PhysicalExpr>, IntegerSums),
    FloatSums(FloatSums),
    Other(Box<dyn GroupsAccumulator>),
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard").finish_non_exhaustive()
    }
}

impl Shard {
    /// Creates an empty shard. The `calls` read rows with the schema `operands`.
    pub fn new(
        numbering: GroupMerger,
        calls: &Arc<[AggregateCall]>,
        operands: &Schema,
        memory: MemoryReservation,
    ) -> Result<Shard> {
        let accumulators = calls.iter().map(|call| Accumulator::new(call, operands)).collect::<Result<Vec<_>>>()?;
        let groups = Groups { numbering, calls: Arc::clone(calls), accumulators, memory };
        Ok(Shard { queue: Mutex::default(), groups: Mutex::new(Some(groups)) })
    }

    /// Adds rows to the queue, and aggregates it if it is long enough.
    pub fn enqueue(&self, rows: KeyedRows, is_own_thread: bool) -> Result<()> {
        let mut queue = self.queue.lock();
        queue.push(rows);
        let queued_rows: usize = queue.iter().map(|rows| rows.operands.num_rows().max(BATCH_WEIGHT_MIN)).sum();
        drop(queue);
        let limit = if is_own_thread { AGGREGATED_ROWS_MIN } else { QUEUED_ROWS_MAX };
        if queued_rows >= limit { self.aggregate_queued() } else { Ok(()) }
    }

    pub fn aggregate_queued(&self) -> Result<()> {
        let mut guard = self.groups.lock();
        let Some(groups) = guard.as_mut() else { return internal_err!("a finished shard received rows") };
        let queued = std::mem::take(&mut *self.queue.lock());
        groups.add(&queued)
    }

    /// Returns one row of `schema` for each group. All rows must have been aggregated.
    pub fn finish(&self, schema: SchemaRef) -> Result<Batches> {
        let groups = self.groups.lock().take().filter(|groups| !groups.numbering.is_empty());
        let Some(Groups { numbering, accumulators, memory, .. }) = groups else {
            return Ok(Box::new(std::iter::empty()));
        };
        let mut results = Vec::new();
        for accumulator in accumulators {
            results.push(match accumulator {
                Accumulator::IntegerSums(_, sums) => sums.finish()?,
                Accumulator::FloatSums(sums) => sums.finish(),
                Accumulator::Other(mut accumulator) => accumulator.evaluate(EmitTo::All)?,
            });
        }
        let results = batch_of(results, numbering.len())?;
        memory.resize(numbering.memory_bytes(0) + results.get_array_memory_size());
        let mut start = 0;
        Ok(Box::new(split_into_batches(results).map(move |results| -> Result<RecordBatch> {
            let _keep_reserved = &memory;
            let results = results?;
            let mut columns = numbering.key_columns(start..start + results.num_rows(), &schema)?;
            start += results.num_rows();
            columns.extend_from_slice(results.columns());
            Ok(RecordBatch::try_new(Arc::clone(&schema), columns)?)
        })))
    }
}

impl Groups {
    /// Adds all rows to one accumulator after another, so that their states do not evict each other from the cache.
    fn add(&mut self, queued: &[KeyedRows]) -> Result<()> {
        let state_bytes: usize = self.accumulators.iter().map(Accumulator::memory_bytes).sum();
        let mut numbered: Vec<(Vec<u32>, usize)> = Vec::new();
        for KeyedRows { keys, operands } in queued {
            self.memory.try_resize(self.numbering.memory_bytes(operands.num_rows()) + state_bytes)?;
            let ids = self.numbering.group_ids(keys, operands.num_rows())?;
            // DataFusion's accumulators assume that each new group has a row in the batch.
            numbered.push((ids, self.numbering.len()));
        }
        for (call, accumulator) in self.calls.iter().zip(&mut self.accumulators) {
            for (rows, (ids, count)) in queued.iter().zip(&numbered) {
                let groups: Vec<usize> = ids.iter().map(|id| *id as usize).collect();
                let other_bytes = self.memory.size().saturating_sub(accumulator.memory_bytes());
                accumulator.add(call, &rows.operands, &groups, *count)?;
                self.memory.try_resize(other_bytes + accumulator.memory_bytes())?;
            }
        }
        Ok(())
    }
}

impl Accumulator {
    fn new(call: &AggregateCall, rows: &Schema) -> Result<Accumulator> {
        if let Some(integers) = summed_integers(call, rows) {
            return Ok(Accumulator::IntegerSums(integers, IntegerSums::default()));
        }
        Ok(match FloatSums::new(&call.function) {
            Some(sums) => Accumulator::FloatSums(sums),
            None => Accumulator::Other(call.function.create_groups_accumulator()?),
        })
    }

    /// Adds the rows to their `groups`, which are below `count`.
    fn add(&mut self, call: &AggregateCall, rows: &RecordBatch, groups: &[usize], count: usize) -> Result<()> {
        let mask = call.mask(rows)?;
        match self {
            Accumulator::IntegerSums(integers, sums) => {
                sums.add(&encode_as_integers(evaluate(integers, rows)?.as_ref())?, groups, count);
            }
            Accumulator::FloatSums(sums) => {
                let values = evaluate(&call.operands[0], rows)?;
                let Some(values) = values.as_primitive_opt::<Float64Type>() else {
                    return internal_err!("the argument of {} is not a float", call.function.name());
                };
                sums.add(values, groups, mask.as_ref(), count);
            }
            Accumulator::Other(accumulator) => {
                let operands = call.operands.iter().map(|operand| evaluate(operand, rows));
                accumulator.update_batch(&operands.collect::<Result<Vec<_>>>()?, groups, mask.as_ref(), count)?;
            }
        }
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        match self {
            Accumulator::IntegerSums(_, sums) => sums.memory_bytes(),
            Accumulator::FloatSums(sums) => sums.memory_bytes(),
            Accumulator::Other(accumulator) => accumulator.size(),
        }
    }
}

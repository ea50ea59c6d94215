//! The groups of one shard, and the rows that wait to be added to them.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{Float64Type, SchemaRef};
use datafusion::common::{Result, internal_err};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use parking_lot::Mutex;

use super::keys::evaluate;
use crate::aggregation::float_sums::FloatSums;
use crate::aggregation::merge::GroupMerger;
use crate::batches::{batch_of, split_into_batches};
use crate::series::{AggregateCall, Batches};

/// The number of waiting rows from which any thread aggregates them, because that of their shard has fallen behind.
const QUEUED_ROWS_MAX: usize = 1 << 16;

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
    FloatSums(FloatSums),
    Other(Box<dyn GroupsAccumulator>),
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard").finish_non_exhaustive()
    }
}

impl Shard {
    pub fn new(numbering: GroupMerger, calls: &Arc<[AggregateCall]>, memory: MemoryReservation) -> Result<Shard> {
        let mut accumulators = Vec::new();
        for call in calls.iter() {
            accumulators.push(match FloatSums::new(&call.function) {
                Some(sums) => Accumulator::FloatSums(sums),
                None => Accumulator::Other(call.function.create_groups_accumulator()?),
            });
        }
        let groups = Groups { numbering, calls: Arc::clone(calls), accumulators, memory };
        Ok(Shard { queue: Mutex::default(), groups: Mutex::new(Some(groups)) })
    }

    pub fn enqueue(&self, rows: KeyedRows) -> Result<()> {
        let mut queue = self.queue.lock();
        queue.push(rows);
        let queued_rows: usize = queue.iter().map(|rows| rows.operands.num_rows().max(BATCH_WEIGHT_MIN)).sum();
        drop(queue);
        if queued_rows >= QUEUED_ROWS_MAX { self.aggregate_queued() } else { Ok(()) }
    }

    pub fn aggregate_queued(&self) -> Result<()> {
        let mut guard = self.groups.lock();
        let Some(groups) = guard.as_mut() else { return internal_err!("a finished shard received rows") };
        let queued = std::mem::take(&mut *self.queue.lock());
        queued.iter().try_for_each(|rows| groups.add(rows))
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
    fn add(&mut self, rows: &KeyedRows) -> Result<()> {
        let KeyedRows { keys, operands: rows } = rows;
        let state_bytes = self.accumulators.iter().map(|accumulator| match accumulator {
            Accumulator::FloatSums(sums) => sums.memory_bytes(),
            Accumulator::Other(accumulator) => accumulator.size(),
        });
        self.memory.try_resize(self.numbering.memory_bytes(rows.num_rows()) + state_bytes.sum::<usize>())?;
        let groups: Vec<usize> =
            self.numbering.group_ids(keys, rows.num_rows())?.iter().map(|id| *id as usize).collect();
        let count = self.numbering.len();
        for (call, accumulator) in self.calls.iter().zip(&mut self.accumulators) {
            let operands = call.operands.iter().map(|operand| evaluate(operand, rows)).collect::<Result<Vec<_>>>()?;
            let mask = call.mask(rows)?;
            match accumulator {
                Accumulator::FloatSums(sums) => {
                    let Some(values) = operands[0].as_primitive_opt::<Float64Type>() else {
                        return internal_err!("the argument of {} is not a float", call.function.name());
                    };
                    sums.add(values, &groups, mask.as_ref(), count);
                }
                Accumulator::Other(accumulator) => {
                    accumulator.update_batch(&operands, &groups, mask.as_ref(), count)?
                }
            }
        }
        Ok(())
    }
}

//! Aggregates rows in a table until it is full, and then sets the rows of further groups aside.
//!
//! Those rows are divided into *partitions* by their hash, and each partition is later aggregated in the same way. This is
//! the hybrid hashing of PostgreSQL's `HashAggregate`. A frequent key nearly always enters the first table, and no state
//! is ever written or merged.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::{interleave, take_arrays};
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use overlay_columnar::array_size::batch_bytes;
use overlay_columnar::plain_strings::cast_to_schema;

use super::Execution;
use super::accumulator::Accumulator;
use super::partition::{Partition, STORED_ROWS_MAX};
use super::table::{GroupTable, Lookup};
use super::top::first_groups;
use crate::batches::{BATCH_ROWS, batch_of, new_batch, split_into_batches};
use crate::execution::spill::{BatchStore, is_used_beyond};
use crate::series::Batches;

/// The number of waiting rows from which they are aggregated. With more, states are loaded into the
/// cache less often, but the plan yields less often too.
pub(super) const AGGREGATED_ROWS_MIN: usize = 1 << 16;

/// The fewest rows that a waiting batch counts as, because it may keep a dictionary in memory.
const BATCH_WEIGHT_MIN: usize = 1 << 10;

/// The size above which a waiting row counts as several.
const ROW_BYTES: usize = 128;

/// The most partitions for the rows that one table sets aside. With more, their batches would be too small.
const PARTITIONS_MAX: usize = 64;

/// The lowest of the bits of a hash that choose the partition.
const PARTITION_SHIFT: u32 = 16;

/// The share of the memory limit from which a table takes no further groups. Its vectors may just have doubled.
const GROWTH_PERCENT: usize = 60;

/// The size of a table's strings from which it takes no further groups.
const STRING_BYTES_MAX: usize = 32 << 20;

/// Some rows of a batch that has the packed keys, followed by the operands.
pub(super) struct KeyedRows {
    pub batch: RecordBatch,
    /// The hashes of all rows of the batch.
    pub hashes: Arc<Vec<u64>>,
    pub rows: Vec<u32>,
}

/// Rows that are aggregated together.
#[derive(Default)]
pub(super) struct Queue {
    pub batches: Vec<KeyedRows>,
    /// The number of rows that they count as.
    pub weight: usize,
}

impl Queue {
    pub fn push(&mut self, rows: KeyedRows) {
        let bytes = batch_bytes(&rows.batch) as usize / rows.batch.num_rows() * rows.rows.len();
        self.weight += rows.rows.len().max(bytes / ROW_BYTES).max(BATCH_WEIGHT_MIN);
        self.batches.push(rows);
    }
}

/// Operands whose groups are known.
struct FoundRows {
    operands: RecordBatch,
    groups: Vec<usize>,
    /// The number of groups after these rows. DataFusion's accumulators assume that each new one has a row in the batch.
    group_count: usize,
}

/// The groups of one table, and the rows that it has set aside.
pub(super) struct Groups {
    execution: Arc<Execution>,
    pub table: GroupTable,
    accumulators: Vec<Accumulator>,
    memory: MemoryReservation,
    /// The number of rows that the table expects.
    row_count: usize,
    /// Created when the table is full. Their number is a power of two.
    partitions: Vec<Partition>,
}

impl Groups {
    /// Creates an empty table for `row_count` rows that are hashed with `seed`.
    pub fn new(execution: &Arc<Execution>, seed: u64, row_count: usize) -> Result<Groups> {
        let grouping = &execution.grouping;
        let accumulators = grouping.calls.iter().map(|call| Accumulator::new(call, &grouping.operands));
        Ok(Groups {
            execution: Arc::clone(execution),
            table: GroupTable::new(grouping.layout.shape, seed),
            accumulators: accumulators.collect::<Result<_>>()?,
            memory: execution.memory.new_empty(),
            row_count,
            partitions: Vec::new(),
        })
    }

    /// Aggregates the rows, or sets them aside in `store`.
    pub fn add(&mut self, queued: &[KeyedRows], store: &mut BatchStore) -> Result<()> {
        let mut all_missing = Vec::new();
        let mut found = Vec::new();
        let mut accumulated_groups = self.table.len();
        for KeyedRows { batch, hashes, rows } in queued {
            self.close_if_large();
            let Lookup { rows, groups, missing } = self.table.look_up(batch.columns(), hashes, rows);
            if !rows.is_empty() {
                found.push(FoundRows { operands: self.operands(batch, rows)?, groups, group_count: self.table.len() });
            }
            all_missing.push(missing);
            // The memory of new groups must be known before the table takes many more.
            if self.table.len() >= accumulated_groups + BATCH_ROWS / 4 {
                accumulated_groups = self.table.len();
                self.accumulate(&std::mem::take(&mut found))?;
            }
        }
        self.accumulate(&found)?;
        self.set_aside(queued, &all_missing, store)?;
        self.reduce_partitions(store)
    }

    /// Aggregates the rows of some partitions, so that memory grows with the groups rather than with the rows.
    fn reduce_partitions(&mut self, store: &mut BatchStore) -> Result<()> {
        // This is at least what one call can have added, and bounds the time until the plan yields.
        let mut rows_left = 2 * STORED_ROWS_MAX;
        for partition in &mut self.partitions {
            if rows_left > 0 && partition.is_due(&self.execution) {
                rows_left = rows_left.saturating_sub(partition.row_count);
                while partition.row_count > 0 {
                    partition.aggregate(&self.execution, store, false)?;
                }
            }
        }
        Ok(())
    }

    /// Stops the growth of a table. An empty one stays open, so that each table removes some groups from its rows.
    fn close_if_large(&mut self) {
        let is_open = self.table.len() > 0 && !self.table.is_full();
        let pool = self.execution.context.memory_pool();
        if is_open && (self.table.string_bytes() > STRING_BYTES_MAX || is_used_beyond(&**pool, GROWTH_PERCENT)) {
            self.table.close();
        }
    }

    fn operands(&self, batch: &RecordBatch, rows: Vec<u32>) -> Result<RecordBatch> {
        let grouping = &self.execution.grouping;
        let mut columns = batch.columns()[grouping.layout.shape.column_count()..].to_vec();
        let count = rows.len();
        if count < batch.num_rows() {
            columns = take_arrays(&columns, &UInt32Array::from(rows), None)?;
        }
        Ok(new_batch(&grouping.operands, columns, count)?)
    }

    /// Adds all rows to one accumulator after another, so that their states do not evict each other from the cache.
    fn accumulate(&mut self, found: &[FoundRows]) -> Result<()> {
        for (call, accumulator) in self.execution.grouping.calls.iter().zip(&mut self.accumulators) {
            for FoundRows { operands, groups, group_count } in found {
                accumulator.add(call, operands, groups, *group_count)?;
            }
        }
        let state_bytes: usize = self.accumulators.iter().map(Accumulator::memory_bytes).sum();
        self.memory.try_resize(self.table.memory_bytes() + state_bytes)
    }

    /// Copies the `missing` rows of each batch to their partitions.
    fn set_aside(&mut self, queued: &[KeyedRows], missing: &[Vec<u32>], store: &mut BatchStore) -> Result<()> {
        let count: usize = missing.iter().map(Vec::len).sum();
        if count == 0 {
            return Ok(());
        }
        if self.partitions.is_empty() {
            let tables = self.row_count / self.table.len();
            self.partitions.resize_with(tables.min(PARTITIONS_MAX).next_power_of_two(), Partition::default);
        }
        let partition_count = self.partitions.len();
        let schema = &self.execution.grouping.stored_schema;
        let mut sources = Vec::new();
        let mut rows = Vec::new();
        rows.resize_with(partition_count, || Vec::with_capacity(count / partition_count * 5 / 4));
        for (source, (KeyedRows { batch, hashes, .. }, missing)) in queued.iter().zip(missing).enumerate() {
            sources.push(cast_to_schema(batch, schema)?);
            for row in missing.iter().map(|row| *row as usize) {
                rows[(hashes[row] >> PARTITION_SHIFT) as usize & (partition_count - 1)].push((source, row));
            }
        }
        // One column after another stays in the cache.
        let mut columns: Vec<Vec<ArrayRef>> = vec![Vec::new(); partition_count];
        for column in 0..schema.fields().len() {
            let arrays: Vec<&dyn Array> = sources.iter().map(|batch| batch.column(column).as_ref()).collect();
            for (columns, rows) in columns.iter_mut().zip(&rows) {
                columns.push(interleave(&arrays, rows)?);
            }
        }
        for ((partition, columns), rows) in self.partitions.iter_mut().zip(columns).zip(rows) {
            if !rows.is_empty() {
                partition.row_count += rows.len();
                store.put(new_batch(schema, columns, rows.len())?, &mut partition.batches)?;
            }
        }
        Ok(())
    }

    /// Returns a row for each group that is wanted, and the partitions.
    pub fn finish(self) -> Result<(Batches, Vec<Partition>)> {
        let Groups { execution, table, accumulators, memory, partitions, .. } = self;
        if table.len() == 0 {
            return Ok((Box::new(std::iter::empty()), partitions));
        }
        let mut results = accumulators.into_iter().map(Accumulator::finish).collect::<Result<Vec<_>>>()?;
        let mut groups = Vec::from_iter(0..table.len() as u32);
        if let Some(top) = &execution.top {
            groups = first_groups(top, groups, &execution.keys, &table, &results)?;
            results = take_arrays(&results, &UInt32Array::from(groups.clone()), None)?;
        }
        let results = batch_of(results, groups.len())?;
        memory.resize(table.memory_bytes() + results.get_array_memory_size());
        let batches = split_into_batches(results).enumerate().map(move |(index, results)| {
            let _keep_reserved = &memory;
            let results = results?;
            let schema = &execution.grouping.schema;
            let groups = &groups[index * BATCH_ROWS..][..results.num_rows()];
            let mut columns = execution.keys.unpack(&table, groups, schema)?;
            columns.extend_from_slice(results.columns());
            Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
        });
        Ok((Box::new(batches), partitions))
    }
}

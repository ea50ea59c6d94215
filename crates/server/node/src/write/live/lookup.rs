//! Finds the stored rows with given keys, in the tail and in the partitions of a table.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::error::ArrowError;
use overlay_core::api::failure::Failure;
use overlay_core::memory;
use overlay_core::stats::Bounds;
use overlay_core::table::{ColumnRole, TableDefinition};
use overlay_core::{PartitionId, TableSchema, Team};
use overlay_engine::storage::store::{MemoryPartition, PartitionStorage, Store};
use overlay_storage::points::KeySearch;
use overlay_storage::rows::{concat_rows, sort_rows};
use overlay_storage::widening::convert_exactly;
use overlay_storage::{Partition, ZONE_ROWS};
use parking_lot::Mutex;
use rustc_hash::FxHashSet;
use tokio::time::Instant;

use super::convert;
use super::key_index::{self, Key, contains};
use crate::write::queues::changed_meanwhile;
use crate::write::writer::{JobSize, TableWriter};

/// The maximum memory of the partitions that were loaded for lookups. A single larger one is kept too.
const LOADED_BYTES_MAX: u64 = 256 << 20;
/// How long such a partition is kept without being used.
const LOADED_IDLE_TIME: Duration = Duration::from_secs(600);
/// The number of keys from which hashing all keys of a run costs less than searching for each.
const FILTERED_KEYS_MIN: usize = 64;

/// Rows of the tail with unique keys, in the order of a partition.
pub struct SortedRows {
    pub rows: RecordBatch,
    /// The first and the last time, in the unit of the time column.
    pub times: Bounds<i64>,
    /// Built by the first large lookup.
    hashes: OnceLock<FxHashSet<u64>>,
}

/// The keys of a lookup.
pub struct WantedKeys {
    schema: TableSchema,
    /// One row for each key, in the order of a partition.
    rows: RecordBatch,
    keys: Vec<Key>,
}

impl SortedRows {
    pub fn new(schema: &TableSchema, rows: RecordBatch) -> SortedRows {
        SortedRows { times: key_index::time_bounds_of_rows(schema, &rows), rows, hashes: OnceLock::new() }
    }
}

impl WantedKeys {
    pub fn new(schema: &TableSchema, points: &[RecordBatch]) -> Result<WantedKeys, ArrowError> {
        let rows = sort_rows(schema, points)?;
        Ok(WantedKeys { schema: schema.clone(), keys: key_index::keys(schema, &rows), rows })
    }

    /// Like [`WantedKeys::new`], for points with more or wider columns than are `stored`. A key that the table cannot
    /// hold yet becomes another one, which at worst finds a needless row.
    pub fn narrowed(stored: &TableSchema, points: &[RecordBatch]) -> Result<WantedKeys, ArrowError> {
        let mut definition = TableDefinition::clone(stored);
        for column in &mut definition.columns {
            column.nullable |= column.role != ColumnRole::Time;
        }
        let schema = TableSchema::new(definition).map_err(|error| ArrowError::SchemaError(error.to_string()))?;
        let mut narrowed = Vec::new();
        for rows in points {
            let mut columns = Vec::new();
            for (column, values) in schema.columns.iter().zip(rows.columns()) {
                columns.push(match column.role {
                    ColumnRole::Time => convert(values, &column.data_type)?,
                    _ => convert_exactly(values, &column.data_type),
                });
            }
            narrowed.push(RecordBatch::try_new(Arc::clone(schema.arrow()), columns)?);
        }
        WantedKeys::new(&schema, &narrowed)
    }

    /// Returns the positions of the keys within `times`.
    pub fn within(&self, times: Bounds<i64>) -> Vec<u32> {
        (0..).zip(&self.keys).filter(|(_, (_, time))| contains(times, *time)).map(|(row, _)| row).collect()
    }

    /// Returns the rows of `run` that have one of the keys, if there are any.
    pub fn find_in_run(&self, run: &SortedRows) -> Result<Option<RecordBatch>, ArrowError> {
        let mut positions = self.within(run.times);
        if positions.len() >= FILTERED_KEYS_MIN {
            let hash_all = || key_index::keys(&self.schema, &run.rows).into_iter().map(key_index::hash).collect();
            let hashes = run.hashes.get_or_init(hash_all);
            positions.retain(|row| hashes.contains(&key_index::hash(self.keys[*row as usize])));
        }
        if positions.is_empty() {
            return Ok(None);
        }
        let columns = self.schema.sort_columns();
        let matches = KeySearch::new(&run.rows.project(&columns)?, &self.rows.project(&columns)?)?.matches(&positions);
        let rows = UInt32Array::from_iter_values(matches.into_iter().map(|(row, _)| row));
        (!rows.is_empty()).then(|| take_record_batch(&run.rows, &rows)).transpose()
    }

    /// Returns the rows of `partition` that have the keys at `positions`.
    pub fn find_in_partition(
        &self,
        partition: &MemoryPartition,
        positions: &[u32],
    ) -> Result<Vec<RecordBatch>, ArrowError> {
        partition.find_rows(&self.rows, positions)
    }
}

/// Gives the Leader any partition in memory, also one that is on its disk or on other nodes.
pub struct PartitionLoader {
    pub writer: Arc<TableWriter>,
    store: Arc<Store>,
    /// The partitions that the store does not have in memory, with their last use. The oldest comes first.
    loaded: Mutex<VecDeque<(Arc<MemoryPartition>, Instant)>>,
}

impl PartitionLoader {
    pub fn new(writer: Arc<TableWriter>, store: Arc<Store>) -> PartitionLoader {
        PartitionLoader { writer, store, loaded: Mutex::default() }
    }

    /// Returns a partition that scans can find in memory. [`PartitionLoader::load`] needs no memory for it.
    pub fn resident(&self, id: &PartitionId) -> Option<Arc<MemoryPartition>> {
        self.store.get_in_memory(id)
    }

    /// Returns a partition with the columns of `schema`.
    ///
    /// # Errors
    /// `REPLICA_UNAVAILABLE`.
    pub async fn load(
        &self,
        id: PartitionId,
        schema: &TableSchema,
        billed_team: Option<&Team>,
    ) -> Result<Arc<MemoryPartition>, Failure> {
        let partition = match self.resident(&id).or_else(|| self.reuse(&id)) {
            Some(partition) => partition,
            None => self.read(id, billed_team).await?,
        };
        match PartitionStorage::InMemory(partition).in_table(schema) {
            Some(PartitionStorage::InMemory(partition)) => Ok(partition),
            _ => Err(changed_meanwhile(&id.to_string())),
        }
    }

    fn reuse(&self, id: &PartitionId) -> Option<Arc<MemoryPartition>> {
        // Further updates of an unavailable partition could not be flushed.
        if !self.writer.has_intact_partition(id) {
            return None;
        }
        let mut loaded = self.loaded.lock();
        let position = loaded.iter().position(|(partition, _)| partition.id == *id)?;
        let (partition, _) = loaded.remove(position)?;
        loaded.push_back((Arc::clone(&partition), Instant::now()));
        Some(partition)
    }

    async fn read(&self, id: PartitionId, billed_team: Option<&Team>) -> Result<Arc<MemoryPartition>, Failure> {
        let replica = self.writer.read(id).await?;
        let decode = move || {
            let schema = replica.schema().clone();
            // The dictionaries of a file are not sorted.
            let batch = concat_rows(&schema, &[replica.rows()?])?;
            let stats = replica.entry().stats.clone();
            Ok(MemoryPartition::new(&Partition { id, schema, batch, zone_rows: ZONE_ROWS, csv_bytes: 0, stats }))
        };
        let partition = Arc::new(self.writer.run_job(billed_team, JobSize::Large, decode).await?);
        keep_loaded(&mut self.loaded.lock(), Arc::clone(&partition));
        Ok(partition)
    }

    /// Drops the partitions that have not been used for some minutes.
    pub fn drop_idle(&self) {
        self.loaded.lock().retain(|(_, used_at)| used_at.elapsed() < LOADED_IDLE_TIME);
    }
}

/// Adds a partition to `loaded`, and drops the least recently used ones that no longer fit.
fn keep_loaded(loaded: &mut VecDeque<(Arc<MemoryPartition>, Instant)>, partition: Arc<MemoryPartition>) {
    let mut bytes: u64 = loaded.iter().map(|(other, _)| other.memory_bytes).sum();
    while bytes + partition.memory_bytes > memory::scaled_u64(LOADED_BYTES_MAX)
        && let Some((oldest, _)) = loaded.pop_front()
    {
        bytes -= oldest.memory_bytes;
    }
    loaded.push_back((partition, Instant::now()));
}

/// Returns a partition of one row that claims to take `memory_bytes`.
#[cfg(test)]
pub fn partition_of_size(digest: u128, memory_bytes: u64) -> Arc<MemoryPartition> {
    use arrow::array::Int64Array;
    use arrow::datatypes::DataType;
    use overlay_core::Date;
    use overlay_core::table::{ColumnDef, ColumnRole, TableDefinition};

    let columns = vec![ColumnDef::new("n", DataType::Int64, ColumnRole::Field)];
    let schema = TableSchema::new(TableDefinition { columns, ..TableDefinition::default() }).unwrap();
    let batch = RecordBatch::try_new(Arc::clone(schema.arrow()), vec![Arc::new(Int64Array::from(vec![1]))]).unwrap();
    let stats = overlay_storage::batch_stats(&schema, &batch);
    let id = PartitionId { date: Date::NONE, digest };
    let mut partition =
        MemoryPartition::new(&Partition { id, schema, batch, zone_rows: ZONE_ROWS, csv_bytes: 0, stats });
    partition.memory_bytes = memory_bytes;
    Arc::new(partition)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_the_oldest_loaded_partitions_at_the_limit() {
        let mut loaded = VecDeque::new();
        let steps: [(u128, u64, &[u128]); 5] = [
            (1, LOADED_BYTES_MAX - 1, &[1]),
            (2, 1, &[1, 2]),
            (3, 1, &[2, 3]),
            (4, LOADED_BYTES_MAX + 1, &[4]),
            (5, 1, &[5]),
        ];
        for (digest, bytes, expected) in steps {
            keep_loaded(&mut loaded, partition_of_size(digest, bytes));
            assert_eq!(Vec::from_iter(loaded.iter().map(|(partition, _)| partition.id.digest)), expected);
        }
    }
}

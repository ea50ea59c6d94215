//! The groups of one shard, and the rows that wait to be added to them.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::{Result, internal_err};
use parking_lot::Mutex;

use super::Execution;
use super::groups::{AGGREGATED_ROWS_MIN, Groups, KeyedRows, Queue};
use super::partition::Partition;
use crate::execution::spill::BatchStore;
use crate::series::Batches;

/// The number of waiting rows from which any thread aggregates them, because that of their shard has fallen behind.
const QUEUED_ROWS_MAX: usize = 1 << 17;

pub(super) struct Shard {
    queue: Mutex<Queue>,
    /// `None` once the shard has finished.
    groups: Mutex<Option<(Groups, BatchStore)>>,
}

impl Shard {
    pub fn new(execution: &Arc<Execution>) -> Result<Shard> {
        let store = BatchStore::new(execution.memory.consumer().name(), &execution.context);
        let groups = Groups::new(execution, execution.seed, usize::MAX)?;
        Ok(Shard { queue: Mutex::default(), groups: Mutex::new(Some((groups, store))) })
    }

    /// Adds at least one row to the queue, and aggregates it if it is long enough.
    pub fn enqueue(&self, rows: KeyedRows, is_own_thread: bool) -> Result<()> {
        let mut queue = self.queue.lock();
        queue.push(rows);
        let is_long = queue.weight >= if is_own_thread { AGGREGATED_ROWS_MIN } else { QUEUED_ROWS_MAX };
        drop(queue);
        if is_long { self.aggregate_queued() } else { Ok(()) }
    }

    pub fn aggregate_queued(&self) -> Result<()> {
        let mut guard = self.groups.lock();
        let Some((groups, store)) = guard.as_mut() else { return internal_err!("a finished shard received rows") };
        let queue = std::mem::take(&mut *self.queue.lock());
        groups.add(&queue.batches, store)
    }

    /// Returns the rows of the shard's groups. All queued rows must have been aggregated.
    pub fn finish(&self, execution: Arc<Execution>) -> Result<ShardRows> {
        let Some((groups, store)) = self.groups.lock().take() else { return internal_err!("a shard finished twice") };
        let (rows, pending) = groups.finish()?;
        Ok(ShardRows { execution, store, rows: Some(rows), pending: pending.into() })
    }
}

/// Returns the rows of a shard, one table after another. It returns an empty batch after each queue of rows that it has
/// aggregated, so that the plan can yield.
pub(super) struct ShardRows {
    execution: Arc<Execution>,
    store: BatchStore,
    /// The rows of the last finished table.
    rows: Option<Batches>,
    /// Those of earlier tables come first, because they may have tables of their own, whose memory the others need.
    pending: VecDeque<Partition>,
}

impl ShardRows {
    fn advance(&mut self) -> Result<Option<RecordBatch>> {
        if let Some(batch) = self.rows.as_mut().and_then(Iterator::next) {
            return batch.map(Some);
        }
        self.rows = None;
        let Some(partition) = self.pending.front_mut() else { return Ok(None) };
        if partition.row_count > 0 {
            partition.aggregate(&self.execution, &mut self.store, true)?;
        } else if let Some(groups) = self.pending.pop_front().and_then(|partition| partition.groups) {
            let (rows, partitions) = groups.finish()?;
            self.rows = Some(rows);
            self.pending.extend(partitions);
        }
        Ok(Some(RecordBatch::new_empty(Arc::clone(&self.execution.grouping.schema))))
    }
}

impl Iterator for ShardRows {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Result<RecordBatch>> {
        self.advance().transpose()
    }
}

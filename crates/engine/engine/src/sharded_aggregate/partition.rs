//! The rows that a full table has set aside for some bits of their hash, and their aggregation.

use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryLimit;
use overlay_columnar::plain_strings::cast_to_schema;

use super::groups::{AGGREGATED_ROWS_MIN, Groups, KeyedRows, Queue};
use super::table::GROUPS_MAX;
use super::{Execution, random_seed};
use crate::execution::spill::{BatchStore, StoredBatch, is_used_beyond};

/// The number of stored rows that are aggregated before the input has ended. They may form far fewer groups.
pub(super) const STORED_ROWS_MAX: usize = 1 << 17;

/// The share of the memory limit from which [`EAGER_ROWS_MIN`] rows are enough for that.
const EAGER_PERCENT: usize = 25;
const EAGER_ROWS_MIN: usize = 1024;

/// The share of the memory limit from which no table is created before the input has ended.
const NEW_TABLE_PERCENT: usize = 40;

/// The rows that such a table expects. It divides those that it sets aside into eight partitions.
const EXPECTED_ROWS: usize = 8 * GROUPS_MAX;

/// The smallest memory limit under which a table starts with the slots that it may need.
const RESERVING_LIMIT_BYTES_MIN: usize = 1024 * GROUPS_MAX;

#[derive(Default)]
pub(super) struct Partition {
    pub batches: VecDeque<StoredBatch>,
    /// The number of rows in `batches`.
    pub row_count: usize,
    /// The groups of the rows that have been aggregated.
    pub groups: Option<Groups>,
}

impl Partition {
    /// Returns whether the stored rows should be aggregated although more may follow.
    pub fn is_due(&self, execution: &Execution) -> bool {
        let pool = &**execution.context.memory_pool();
        let has_many_rows = self.row_count >= STORED_ROWS_MAX
            || (self.row_count >= EAGER_ROWS_MIN && is_used_beyond(pool, EAGER_PERCENT));
        has_many_rows
            && match &self.groups {
                Some(groups) => !groups.table.is_full(),
                None => !is_used_beyond(pool, NEW_TABLE_PERCENT),
            }
    }

    /// Aggregates one queue of the stored rows. `is_complete` says that no more will be stored.
    pub fn aggregate(&mut self, execution: &Arc<Execution>, store: &mut BatchStore, is_complete: bool) -> Result<()> {
        let groups = match &mut self.groups {
            Some(groups) => groups,
            empty => {
                // For the seed of the previous table, all rows would belong to one partition again.
                let row_count = if is_complete { self.row_count } else { EXPECTED_ROWS };
                let groups = empty.insert(Groups::new(execution, random_seed(), row_count)?);
                let limit = execution.context.memory_pool().memory_limit();
                if is_complete && !matches!(limit, MemoryLimit::Finite(..RESERVING_LIMIT_BYTES_MIN)) {
                    groups.table.reserve(row_count);
                }
                groups
            }
        };
        let grouping = &execution.grouping;
        let mut queue = Queue::default();
        while queue.weight < AGGREGATED_ROWS_MIN
            && let Some(stored) = self.batches.pop_front()
        {
            let batch = cast_to_schema(&store.take(stored)?, &grouping.keyed_schema)?;
            self.row_count -= batch.num_rows();
            let hashes = Arc::new(grouping.layout.shape.hashes(batch.columns(), groups.table.seed));
            queue.push(KeyedRows { rows: (0..batch.num_rows() as u32).collect(), batch, hashes });
        }
        groups.add(&queue.batches, store)
    }
}

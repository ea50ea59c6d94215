//! A decoded partition and its zones.

use arrow::array::RecordBatch;
use overlay_core::stats::PartitionStats;
use overlay_core::{PartitionId, TableSchema};

/// The rows of a partition, in memory.
#[derive(Debug, Clone)]
pub struct Partition {
    pub id: PartitionId,
    pub schema: TableSchema,
    /// All rows, sorted. Empty if the day's files had no valid rows.
    pub batch: RecordBatch,
    /// The number of rows in every zone except the last.
    pub zone_rows: usize,
    /// The total size of the source CSV files in bytes.
    pub csv_bytes: u64,
    pub stats: PartitionStats,
}

impl Partition {
    /// Returns the number of zones, which is 0 for an empty partition.
    pub fn zone_count(&self) -> usize {
        self.batch.num_rows().div_ceil(self.zone_rows)
    }

    /// Returns the rows of a zone without copying them.
    ///
    /// # Panics
    /// Panics if `index` is out of bounds.
    pub fn zone(&self, index: usize) -> RecordBatch {
        let start = index * self.zone_rows;
        self.batch.slice(start, self.zone_rows.min(self.batch.num_rows() - start))
    }
}

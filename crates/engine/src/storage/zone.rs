//! Zones: what a partition is scanned by.

use arrow::array::RecordBatch;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;

/// A run of rows of one partition. It carries its own name, so that what is scanned can be compared with what was
/// asked for.
#[derive(Debug, Clone)]
pub struct Zone {
    pub partition: PartitionId,
    pub index: u32,
    pub rows: ZoneRows,
}

impl Zone {
    /// A zone that keeps these rows as they are.
    pub fn new(partition: PartitionId, index: u32, batch: &RecordBatch) -> Zone {
        Zone { partition, index, rows: ZoneRows::plain(batch) }
    }

    /// Its rows in the table's types.
    pub fn batch(&self) -> RecordBatch {
        self.rows.to_batch().expect("rows that were kept come out in the types that they had")
    }
}

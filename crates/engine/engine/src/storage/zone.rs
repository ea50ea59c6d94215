//! Zones, the unit in which partitions are scanned.

use arrow::array::RecordBatch;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;

/// A range of consecutive rows of one partition. It carries its own identity, so that a result can be checked against
/// the request.
#[derive(Debug, Clone)]
pub struct Zone {
    pub partition: PartitionId,
    pub index: u32,
    pub rows: ZoneRows,
}

impl Zone {
    /// Creates a zone from a batch, without re-encoding it.
    pub fn new(partition: PartitionId, index: u32, batch: &RecordBatch) -> Zone {
        Zone { partition, index, rows: ZoneRows::plain(batch) }
    }
}

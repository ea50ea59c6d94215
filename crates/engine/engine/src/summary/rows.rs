//! Reads ranges of the rows of a partition, one zone at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::task::Poll;

use arrow::array::ArrayRef;
use datafusion::error::{DataFusionError, Result};
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::TableSchema;

use crate::storage::disk_partition::{OpenPartition, PartitionOnDisk};
use crate::storage::store::PartitionStorage;

/// The zones that are read from a file together, because every read decodes the dictionaries.
const ZONES_PER_READ: usize = 4;

/// The values that are summarized in one time slice: about a millisecond.
const SLICE_VALUES: usize = 1 << 17;

/// Some rows of one zone.
pub(super) struct Rows {
    pub zone: usize,
    /// The columns that were read, by their index in the table.
    pub columns: BTreeMap<usize, ArrayRef>,
    /// The requested ranges as positions in `columns`, which they cover.
    pub ranges: Vec<Range<usize>>,
    /// The first row of each range in the partition.
    starts: Vec<usize>,
}

impl Rows {
    pub fn len(&self) -> usize {
        self.ranges.last().map_or(0, |range| range.end)
    }

    /// Converts a position in `columns` to one in the partition.
    pub fn position(&self, row: usize) -> usize {
        let index = self.ranges.partition_point(|range| range.end <= row);
        self.starts[index] + row - self.ranges[index].start
    }
}

/// Lets other jobs run.
pub(crate) async fn end_time_slice() {
    let mut has_ended = false;
    std::future::poll_fn(|_| if std::mem::replace(&mut has_ended, true) { Poll::Ready(()) } else { Poll::Pending })
        .await
}

/// Passes `visit` the `ranges` of each zone. They must ascend, and none may be empty or span zones.
pub(super) async fn read(
    partition: &PartitionStorage,
    table: &TableSchema,
    ranges: &[Range<usize>],
    columns: &BTreeSet<usize>,
    visit: &mut (dyn FnMut(Rows) -> Result<()> + Send),
) -> Result<()> {
    let zone_rows = partition.zone_rows();
    let columns = Vec::from_iter(columns.iter().copied());
    let by_zone = Vec::from_iter(ranges.chunk_by(|a, b| a.start / zone_rows == b.start / zone_rows));
    let mut opened = None;
    let mut values = 0;
    for group in by_zone.chunks(ZONES_PER_READ) {
        let indices = Vec::from_iter(group.iter().map(|ranges| ranges[0].start / zone_rows));
        let zones = match partition {
            PartitionStorage::InMemory(stored) => indices.iter().map(|zone| stored.zones[*zone].rows.clone()).collect(),
            PartitionStorage::OnDisk(stored) => {
                let file = match &opened {
                    Some(file) => file,
                    None => opened.insert(stored.open().map_err(|error| read_error(stored, error))?),
                };
                values += indices.len() * zone_rows * columns.len();
                read_zones(stored, file, table, &indices, &columns)?
            }
        };
        for ((index, zone), ranges) in indices.into_iter().zip(zones).zip(group) {
            let rows = select(&zone, index, index * zone_rows, ranges, &columns)?;
            values += rows.len() * columns.len();
            visit(rows)?;
            if values >= SLICE_VALUES {
                values = 0;
                end_time_slice().await;
            }
        }
    }
    Ok(())
}

fn select(zone: &ZoneRows, index: usize, first_row: usize, ranges: &[Range<usize>], columns: &[usize]) -> Result<Rows> {
    let mut placed = Vec::with_capacity(ranges.len());
    let mut count = 0;
    for range in ranges {
        placed.push(count..count + range.len());
        count += range.len();
    }
    let start = ranges[0].start;
    let span = zone.slice(start - first_row, ranges[ranges.len() - 1].end - start);
    let mut mask = None;
    if count < span.len() {
        mask = Some(span.mask_of(&Vec::from_iter(ranges.iter().map(|range| range.start - start..range.end - start))));
    }
    let batch = span.select(columns, mask.as_ref())?;
    Ok(Rows {
        zone: index,
        columns: columns.iter().copied().zip(batch.columns().iter().cloned()).collect(),
        ranges: placed,
        starts: ranges.iter().map(|range| range.start).collect(),
    })
}

fn read_zones(
    stored: &PartitionOnDisk,
    OpenPartition { file }: &OpenPartition,
    table: &TableSchema,
    zones: &[usize],
    columns: &[usize],
) -> Result<Vec<ZoneRows>> {
    let mut by_column = vec![None; file.schema().columns.len()];
    let in_file = &columns[..columns.partition_point(|column| *column < by_column.len())];
    let read = file.read(zones, in_file).map_err(|error| read_error(stored, error))?;
    for (column, values) in in_file.iter().zip(read.columns) {
        by_column[*column] = Some(values);
    }
    let all = ZoneRows::from_file(table, &by_column, zones.iter().map(|zone| file.rows_in_zone(*zone)).sum())?;
    let full = file.rows_in_zone(0);
    Ok(zones.iter().enumerate().map(|(index, zone)| all.slice(index * full, file.rows_in_zone(*zone))).collect())
}

/// Converts the failure to read a file, and records it if the file needs repair.
pub(super) fn read_error(stored: &PartitionOnDisk, error: overlay_storage::Error) -> DataFusionError {
    if error.is_corruption() {
        stored.mark_corrupt();
    }
    DataFusionError::External(Box::new(error))
}

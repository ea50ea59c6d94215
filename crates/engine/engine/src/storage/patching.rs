//! Finds the rows of a partition in memory by their keys, and makes copies in which some have other values.
//!
//! Both take time in proportion to the zones that have such rows. A copy shares all other zones with the original.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::error::ArrowError;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;
use overlay_core::lengths::to_u32;
use overlay_core::stats::PartitionStats;
use overlay_storage::points::KeySearch;
use overlay_storage::rows::concat_columns;

use super::statistics::ZoneMap;
use super::store::MemoryPartition;
use super::zone::Zone;

/// The rows of one zone that have a wanted key: their positions in the zone and among the wanted rows, ascending.
struct ZoneMatches {
    zone: usize,
    rows: Vec<(u32, u32)>,
}

impl MemoryPartition {
    /// Returns the rows with the keys of those rows of `wanted` that are at the ascending `positions`.
    ///
    /// `wanted` must have the partition's schema and order, and unique keys.
    pub fn find_rows(&self, wanted: &RecordBatch, positions: &[u32]) -> Result<Vec<RecordBatch>, ArrowError> {
        let columns = Vec::from_iter(0..self.schema.columns.len());
        let mut found = Vec::new();
        for matches in self.locate(wanted, positions)? {
            let zone = &self.zones[matches.zone].rows;
            found.push(zone.select(&columns, Some(&matches.mask(zone)))?);
        }
        Ok(found)
    }

    /// Returns a copy in which the rows of `updates` replace those with their keys, and the indices of its new zones.
    ///
    /// `updates` must have the partition's schema and order, and unique keys. Those that the partition lacks are ignored.
    /// `stats` must be right for the result.
    pub fn patched(
        &self,
        id: PartitionId,
        stats: PartitionStats,
        updates: &RecordBatch,
    ) -> Result<(MemoryPartition, Vec<usize>), ArrowError> {
        let mut zones: Vec<Zone> = self.zones.iter().map(|zone| Zone { partition: id, ..zone.clone() }).collect();
        let mut changed = Vec::new();
        for matches in self.locate(updates, &Vec::from_iter(0..to_u32(updates.num_rows())))? {
            let zone = &mut zones[matches.zone].rows;
            let columns = matches.changed_columns(zone, updates)?;
            if !columns.is_empty() {
                *zone = zone.with_columns(columns)?;
                changed.push(matches.zone);
            }
        }
        let mut index = Arc::clone(&self.index);
        let mut zone_map = Arc::clone(&self.zone_map);
        if !changed.is_empty() {
            index = Arc::new(index.updated(&zones, &changed));
            zone_map = Arc::new(ZoneMap::from_index(&zones, &index));
        }
        Ok((MemoryPartition { id, schema: self.schema.clone(), zones, zone_map, index, stats, ..*self }, changed))
    }

    fn locate(&self, wanted: &RecordBatch, positions: &[u32]) -> Result<Vec<ZoneMatches>, ArrowError> {
        let mut matches = Vec::new();
        self.search_zones(0..self.zones.len(), &wanted.project(&self.schema.sort_columns())?, positions, &mut matches)?;
        Ok(matches)
    }

    /// Divides the wanted keys at the first key of the middle zone, until one zone remains.
    fn search_zones(
        &self,
        zones: Range<usize>,
        keys: &RecordBatch,
        positions: &[u32],
        matches: &mut Vec<ZoneMatches>,
    ) -> Result<(), ArrowError> {
        if positions.is_empty() {
            return Ok(());
        }
        let key_columns = self.schema.sort_columns();
        let middle = zones.start.midpoint(zones.end);
        let zone = &self.zones[middle].rows;
        if zones.len() == 1 {
            let rows = KeySearch::new(&zone.select(&key_columns, None)?, keys)?.matches(positions);
            matches.extend((!rows.is_empty()).then_some(ZoneMatches { zone: middle, rows }));
            return Ok(());
        }
        let first_key = KeySearch::new(&zone.slice(0, 1).select(&key_columns, None)?, keys)?;
        let (before, after) = positions.split_at(positions.partition_point(|key| first_key.compare(0, *key).is_gt()));
        self.search_zones(zones.start..middle, keys, before, matches)?;
        self.search_zones(middle..zones.end, keys, after, matches)
    }
}

impl ZoneMatches {
    fn mask(&self, zone: &ZoneRows) -> BooleanBuffer {
        zone.mask_of(&Vec::from_iter(self.rows.iter().map(|(row, _)| *row as usize..*row as usize + 1)))
    }

    /// Returns those columns of the zone in which `updates` have other values, with these values.
    fn changed_columns(&self, zone: &ZoneRows, updates: &RecordBatch) -> Result<Vec<(usize, ArrayRef)>, ArrowError> {
        let old = zone.select(&Vec::from_iter(0..updates.num_columns()), Some(&self.mask(zone)))?;
        let update_rows = UInt32Array::from_iter_values(self.rows.iter().map(|(_, update)| *update));
        // The position of each row's value in the zone's values, followed by the new ones.
        let mut sources = Vec::from_iter(0..to_u32(zone.len()));
        for ((row, _), source) in self.rows.iter().zip(to_u32(zone.len())..) {
            sources[*row as usize] = source;
        }
        let sources = UInt32Array::from(sources);
        let mut changed = Vec::new();
        for (index, column) in updates.columns().iter().enumerate() {
            let new = take(column, &update_rows, None)?;
            if new.as_ref() != old.column(index).as_ref() {
                let stored = Arc::clone(zone.select(&[index], None)?.column(0));
                changed.push((index, take(&concat_columns(column.data_type(), &[stored, new])?, &sources, None)?));
            }
        }
        Ok(changed)
    }
}

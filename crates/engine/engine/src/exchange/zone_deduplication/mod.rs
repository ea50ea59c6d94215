//! Accepts each zone of a leaf exactly once and in full.
//!
//! Three rules provide the exactly-once guarantee:
//!
//! - When the last part of a zone arrives, its rows are released and the zone is marked as accepted in one step.
//! - An accepted zone is never released again, regardless of the sender or the number of duplicates.
//! - A partition is complete only when all of its zones are accepted and the number of scanned rows matches the
//!   manifest.
//!
//! Retries, replicas and routing cycles therefore cannot duplicate rows, and lost rows leave their partition
//! incomplete.
//!
//! The counts in a response are checked against the manifest. A partition has no more zones than rows, a zone returns
//! no more rows than were scanned, and all zones together have no more rows than the partition. An invalid count can
//! therefore affect neither the result nor the size of an allocation.
//!
//! This module does not choose replicas; see [`super::leaf_reader`].

use std::collections::BTreeMap;

use overlay_columnar::RowSlice;
use overlay_core::lengths::to_u32;
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::plural::{agree, plural};
use overlay_core::{NodeId, PartitionId};
use overlay_storage::ZONE_ROWS;

use super::partition_map::PartitionMap;
use crate::message::{ZoneAccess, ZoneResult};

/// The maximum number of zones in a partition, which bounds the tracking state. A partition cannot have more rows than
/// its size limit in bytes.
const ZONES_MAX: u64 = DAY_BYTES_MAX.div_ceil(ZONE_ROWS as u64);

/// An inconsistent response. The query must fail, whatever the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("node {node} returned partition {returned}, which this leaf did not request")]
    WrongPartition { node: String, returned: PartitionId },
    #[error("node {node} scanned partition {returned} instead of the requested partition {requested}")]
    PartitionMismatch { node: String, requested: PartitionId, returned: PartitionId },
    #[error(
        "node {node} sent zone {zone} of partition {partition} but reported that it has only {}",
        plural(zones, "zone")
    )]
    NoSuchZone { node: String, partition: PartitionId, zone: u32, zones: u32 },
    #[error(
        "node {node} reported {} for partition {partition}, but an earlier response reported {expected}",
        plural(reported, "zone")
    )]
    ZoneCountMismatch { node: String, partition: PartitionId, reported: u32, expected: u32 },
    #[error("node {node} reported {} for partition {partition}, which can have at most {max}", plural(zones, "zone"))]
    TooManyZones { node: String, partition: PartitionId, zones: u32, max: u64 },
    #[error(
        "node {node} sent {} of {scanned} scanned in zone {zone} of partition {partition}, which has at most \
             {max} rows",
        plural(rows, "row")
    )]
    TooManyRows { node: String, partition: PartitionId, zone: u32, rows: u64, scanned: u64, max: u64 },
    #[error("node {node} sent zone {zone} of partition {partition} twice for one request")]
    DuplicateZone { node: String, partition: PartitionId, zone: u32 },
    #[error(
        "node {node} sent a merged aggregate that includes zone {zone} of partition {partition}, which was already \
         accepted"
    )]
    Overlap { node: String, partition: PartitionId, zone: u32 },
    #[error("node {node} sent a merged aggregate that covers only part of partition {partition}")]
    IncompleteMerge { node: String, partition: PartitionId },
    #[error(
        "partition {partition}: {} {} scanned, but the manifest lists {manifest_rows}",
        plural(scanned_rows, "row"),
        agree(scanned_rows, "was", "were")
    )]
    RowCountMismatch { partition: PartitionId, scanned_rows: u64, manifest_rows: u64 },
}

impl Violation {
    /// Returns the node that sent the invalid response, or `None` if the combined responses of several nodes are
    /// inconsistent.
    pub fn node(&self) -> Option<&str> {
        match self {
            Violation::WrongPartition { node, .. }
            | Violation::PartitionMismatch { node, .. }
            | Violation::NoSuchZone { node, .. }
            | Violation::ZoneCountMismatch { node, .. }
            | Violation::TooManyZones { node, .. }
            | Violation::TooManyRows { node, .. }
            | Violation::DuplicateZone { node, .. }
            | Violation::Overlap { node, .. }
            | Violation::IncompleteMerge { node, .. } => Some(node),
            Violation::RowCountMismatch { .. } => None,
        }
    }
}

/// The action to take for a zone result, decided from its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZoneDisposition {
    /// The zone is outstanding: decode the result and offer it.
    Needed,
    /// The zone was already accepted from another node or attempt: discard the result.
    Duplicate,
}

#[derive(Debug, Default)]
struct PartitionProgress {
    /// The row count in the manifest, or `None` if it has not been computed yet.
    manifest_rows: Option<u64>,
    /// The origin of each accepted zone. Empty until the first result reports the number of zones.
    zones: Vec<Option<ZoneOrigin>>,
    outstanding: usize,
    rows_scanned: u64,
    access: Option<ZoneAccess>,
    /// Whether an accepted zone contributed a row.
    has_rows: bool,
    /// Accepted rows that are buffered until the partition is complete.
    buffered: Vec<RowSlice>,
}

impl PartitionProgress {
    /// Returns whether every zone has been accepted.
    fn is_complete(&self) -> bool {
        !self.zones.is_empty() && self.outstanding == 0
    }

    /// Returns the manifest's row count or, if it is unknown, the upper bound for any partition.
    fn rows_max(&self) -> u64 {
        self.manifest_rows.unwrap_or(DAY_BYTES_MAX)
    }

    /// Returns the maximum number of zones. An empty partition has one zone.
    fn zones_max(&self) -> u64 {
        self.rows_max().clamp(1, ZONES_MAX)
    }

    /// Checks that the zone can have `rows` rows, which is the count of one result or of all its parts so far.
    fn check_rows(&self, result: &ZoneResult, rows: u64) -> Result<(), Violation> {
        let scanned = result.rows_scanned;
        let max = self.rows_max();
        if rows <= scanned && scanned <= max {
            return Ok(());
        }
        let node = result.node.to_string();
        let partition = result.partition;
        let zone = result.zone;
        Err(Violation::TooManyRows { node, partition, zone, rows, scanned, max })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ZoneOrigin {
    node: overlay_core::NodeId,
    attempt: u32,
}

#[derive(Debug)]
struct PartialZone {
    attempt: u32,
    next_part: u32,
    rows: Vec<RowSlice>,
    row_count: u64,
}

/// A zone whose rows were truncated by a limit. It is held back, and accepted only once enough rows have arrived to
/// reach the limit.
#[derive(Debug)]
struct TruncatedZone {
    result: ZoneResult,
    rows: Vec<RowSlice>,
    attempt: u32,
}

/// Tracks the accepted zones during one execution of a leaf.
#[derive(Debug)]
pub struct ZoneTracker {
    limit: Option<u64>,
    /// Whether rows are released only when their partition is complete or the limit is reached. This ensures that a
    /// partition reported as missing has contributed no rows.
    whole_partitions: bool,
    accepted_rows: u64,
    accepted_zones: u64,
    partitions: PartitionMap<PartitionProgress>,
    /// Partially received zones, keyed by partition, zone and sender.
    partial_zones: BTreeMap<(PartitionId, u32, overlay_core::NodeId), PartialZone>,
    truncated: Vec<TruncatedZone>,
}

impl ZoneTracker {
    /// Creates a tracker that expects every zone of `partitions`, each listed with its manifest row count if known.
    /// With `whole_partitions`, the rows of a partition are released together or not at all.
    pub fn new(
        partitions: impl IntoIterator<Item = (PartitionId, Option<u64>)>,
        limit: Option<u64>,
        whole_partitions: bool,
    ) -> ZoneTracker {
        let progress = |manifest_rows| PartitionProgress { manifest_rows, ..PartitionProgress::default() };
        ZoneTracker {
            limit,
            whole_partitions,
            accepted_rows: 0,
            accepted_zones: 0,
            partitions: partitions.into_iter().map(|(id, rows)| (id, progress(rows))).collect(),
            partial_zones: BTreeMap::new(),
            truncated: Vec::new(),
        }
    }

    /// Returns the number of rows released so far.
    #[cfg(test)]
    pub fn accepted_rows(&self) -> u64 {
        self.accepted_rows
    }

    /// Returns the number of zones accepted so far, including those without rows.
    pub fn accepted_zones(&self) -> u64 {
        self.accepted_zones
    }

    /// Returns the number of rows that may still be released, or `None` if there is no limit.
    pub fn rows_left(&self) -> Option<u64> {
        self.limit.map(|limit| limit - self.accepted_rows.min(limit))
    }

    /// Returns whether the released rows have reached the limit.
    pub fn is_limit_reached(&self) -> bool {
        self.rows_left() == Some(0)
    }

    /// Validates the header of a zone result and returns whether the zone is still needed.
    pub fn classify(&self, result: &ZoneResult, attempt: u32) -> Result<ZoneDisposition, Violation> {
        let node = || result.node.to_string();
        let partition = result.partition;
        let Some(progress) = self.partitions.get(&partition) else {
            return Err(Violation::WrongPartition { node: node(), returned: partition });
        };
        if result.requested != partition {
            return Err(Violation::PartitionMismatch {
                node: node(),
                requested: result.requested,
                returned: partition,
            });
        }
        let zone = result.zone;
        let zones = result.zone_count;
        let last_zone = zone.saturating_add(result.following_zones);
        if last_zone >= zones {
            return Err(Violation::NoSuchZone { node: node(), partition, zone: last_zone, zones });
        }
        let max = progress.zones_max();
        if u64::from(zones) > max {
            return Err(Violation::TooManyZones { node: node(), partition, zones, max });
        }
        progress.check_rows(result, result.rows)?;
        if !progress.zones.is_empty() && progress.zones.len() != zones as usize {
            let expected = to_u32(progress.zones.len());
            return Err(Violation::ZoneCountMismatch { node: node(), partition, reported: zones, expected });
        }
        match progress.zones.get(zone as usize..=last_zone as usize).and_then(|origins| origins.iter().flatten().next())
        {
            None => Ok(ZoneDisposition::Needed),
            Some(accepted) if accepted.attempt == attempt && accepted.node == result.node => {
                Err(Violation::DuplicateZone { node: node(), partition, zone })
            }
            Some(_) => Ok(ZoneDisposition::Duplicate),
        }
    }

    /// Checks the results of zones that were merged into one partial aggregate, which cannot be split again.
    ///
    /// # Errors
    /// Fails if a zone was already accepted and would be counted twice.
    pub fn check_no_overlap(&self, results: &[ZoneResult], attempt: u32) -> Result<(), Violation> {
        for result in results {
            if self.classify(result, attempt)? == ZoneDisposition::Duplicate {
                let ZoneResult { partition, zone, .. } = *result;
                return Err(Violation::Overlap { node: result.node.to_string(), partition, zone });
            }
        }
        Ok(())
    }

    /// Checks the results of merged zones after they have been offered.
    ///
    /// # Errors
    /// Fails if one of their partitions is incomplete. It could be reported as missing although it contributed to the
    /// result.
    pub fn check_complete(&self, results: &[(NodeId, PartitionId)]) -> Result<(), Violation> {
        let is_incomplete = |id| !self.partitions.get(id).is_some_and(PartitionProgress::is_complete);
        match results.iter().find(|(_, partition)| is_incomplete(partition)) {
            Some((node, partition)) => {
                Err(Violation::IncompleteMerge { node: node.to_string(), partition: *partition })
            }
            None => Ok(()),
        }
    }

    /// Offers a zone result with its decoded rows. Returns the batches that it releases, in order.
    pub fn offer(
        &mut self,
        result: ZoneResult,
        rows: Option<RowSlice>,
        attempt: u32,
    ) -> Result<Vec<RowSlice>, Violation> {
        if self.classify(&result, attempt)? == ZoneDisposition::Duplicate {
            return Ok(Vec::new());
        }
        let Some((result, rows)) = self.assemble_zone(result, rows, attempt)? else { return Ok(Vec::new()) };
        if result.truncated && !self.fills_limit(&result) {
            self.truncated.push(TruncatedZone { result, rows, attempt });
            return Ok(Vec::new());
        }
        let mut released = self.accept(&result, rows, attempt)?;
        while let Some(index) = self.truncated.iter().position(|zone| self.fills_limit(&zone.result)) {
            let zone = self.truncated.swap_remove(index);
            if self.classify(&zone.result, zone.attempt)? == ZoneDisposition::Needed {
                released.extend(self.accept(&zone.result, zone.rows, zone.attempt)?);
            }
        }
        if self.is_limit_reached() {
            // Once the limit is reached, no partition can be reported as missing.
            released.extend(self.partitions.values_mut().flat_map(|progress| std::mem::take(&mut progress.buffered)));
        }
        Ok(released)
    }

    /// Ends an attempt. Discards partially received zones and truncated zones that did not complete the limit; they
    /// remain outstanding.
    pub fn end_attempt(&mut self) {
        self.partial_zones.clear();
        self.truncated.clear();
    }

    /// Returns the outstanding zones of each incomplete partition. An empty list means the whole partition.
    pub fn missing(&self) -> BTreeMap<PartitionId, Vec<u32>> {
        let outstanding_zones = |progress: &PartitionProgress| match progress.outstanding == progress.zones.len() {
            true => Vec::new(),
            false => (0..progress.zones.len()).filter(|zone| progress.zones[*zone].is_none()).map(to_u32).collect(),
        };
        let incomplete = self.partitions.iter().filter(|(_, progress)| !progress.is_complete());
        incomplete.map(|(id, progress)| (*id, outstanding_zones(progress))).collect()
    }

    /// Returns the complete partitions, each with its number of scanned rows and its access method.
    pub fn complete_partitions(&self) -> impl Iterator<Item = (PartitionId, u64, ZoneAccess)> + '_ {
        self.partitions
            .iter()
            .filter(|(_, progress)| progress.is_complete())
            .map(|(id, progress)| (*id, progress.rows_scanned, progress.access.unwrap_or(ZoneAccess::ZoneMap)))
    }

    /// Returns the complete partitions that have released no row, in ascending order.
    pub fn empty_partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partitions.iter().filter(|(_, progress)| progress.is_complete() && !progress.has_rows).map(|(id, _)| *id)
    }

    /// Returns the partitions that have released rows but still have unread zones.
    pub fn partly_read(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partitions
            .iter()
            .filter(|(_, progress)| progress.outstanding > 0 && progress.has_rows && progress.buffered.is_empty())
            .map(|(id, _)| *id)
    }

    fn fills_limit(&self, result: &ZoneResult) -> bool {
        self.limit.is_some_and(|limit| self.accepted_rows + result.rows >= limit)
    }

    /// Buffers one part of a zone, and returns the whole zone once the last part has arrived.
    fn assemble_zone(
        &mut self,
        mut result: ZoneResult,
        rows: Option<RowSlice>,
        attempt: u32,
    ) -> Result<Option<(ZoneResult, Vec<RowSlice>)>, Violation> {
        if result.part == 0 && result.is_last_part {
            return Ok(Some((result, rows.into_iter().collect())));
        }
        let key = (result.partition, result.zone, result.node.clone());
        if result.part == 0 {
            self.partial_zones
                .insert(key.clone(), PartialZone { attempt, next_part: 0, rows: Vec::new(), row_count: 0 });
        }
        let Some(parts) = self.partial_zones.get_mut(&key) else { return Ok(None) };
        if parts.attempt != attempt || parts.next_part != result.part {
            // A part was lost or arrived out of order. The zone remains outstanding and is requested again.
            self.partial_zones.remove(&key);
            return Ok(None);
        }
        parts.next_part = parts.next_part.saturating_add(1);
        parts.row_count += result.rows;
        parts.rows.extend(rows);
        if let Some(progress) = self.partitions.get(&result.partition) {
            progress.check_rows(&result, parts.row_count)?;
        }
        if !result.is_last_part {
            return Ok(None);
        }
        let Some(parts) = self.partial_zones.remove(&key) else { return Ok(None) };
        result.rows = parts.row_count;
        Ok(Some((result, parts.rows)))
    }

    fn accept(&mut self, result: &ZoneResult, rows: Vec<RowSlice>, attempt: u32) -> Result<Vec<RowSlice>, Violation> {
        let rows_left = self.rows_left();
        let Some(progress) = self.partitions.get_mut(&result.partition) else { return Ok(Vec::new()) };
        if progress.zones.is_empty() {
            progress.zones = vec![None; result.zone_count as usize];
            progress.outstanding = progress.zones.len();
        }
        let origins = &mut progress.zones[result.zone as usize..][..=result.following_zones as usize];
        origins.fill(Some(ZoneOrigin { node: result.node.clone(), attempt }));
        progress.outstanding -= origins.len();
        self.accepted_zones += origins.len() as u64;
        progress.rows_scanned += result.rows_scanned;
        progress.access = Some(progress.access.map_or(result.access, |access| access.min(result.access)));
        let scanned_rows = progress.rows_scanned;
        if let Some(manifest_rows) = progress.manifest_rows
            && (scanned_rows > manifest_rows || (progress.outstanding == 0 && scanned_rows < manifest_rows))
        {
            return Err(Violation::RowCountMismatch { partition: result.partition, scanned_rows, manifest_rows });
        }
        let count = rows_left.map_or(result.rows, |left| left.min(result.rows));
        self.accepted_rows += count;
        progress.has_rows |= count > 0;
        let rows = first_rows(rows, count as usize);
        if !self.whole_partitions {
            return Ok(rows);
        }
        progress.buffered.extend(rows);
        Ok(if progress.outstanding == 0 { std::mem::take(&mut progress.buffered) } else { Vec::new() })
    }
}

fn first_rows(batches: Vec<RowSlice>, mut remaining: usize) -> Vec<RowSlice> {
    let mut released = Vec::with_capacity(batches.len());
    for batch in batches {
        let rows = remaining.min(batch.rows());
        if rows == 0 {
            break;
        }
        remaining -= rows;
        released.push(if rows == batch.rows() { batch } else { batch.slice(0, rows) });
    }
    released
}

#[cfg(test)]
mod tests;

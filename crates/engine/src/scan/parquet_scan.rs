//! Scans zones from a partition's Parquet file, with late materialization.
//!
//! Zones that their bounds exclude are not read. For the others, the predicate's columns are read first; the remaining
//! columns are read only for zones with a matching row. The data is then processed like an in-memory zone and dropped.
//! A zone is always decoded completely, because its pages end at zone boundaries and a page is decompressed as a unit.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, ArrayRef};
use arrow::compute::concat;
use arrow::datatypes::SchemaRef;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;
use overlay_core::lengths::to_u32;

use super::evaluation::Evaluation;
use super::predicate::{Matches, ZoneFilter};
use super::{Error, ScanJobs, ZoneOutcome};
use crate::message::{ZoneAccess, ZoneResult};
use crate::storage::disk_partition::{OpenPartition, PartitionOnDisk};
use crate::storage::zone::Zone;
use crate::storage::zone_index::{Verdict, ZoneIndex};

/// The on-disk zones of one job.
pub(super) struct FileScan {
    /// The partition that the request named.
    pub requested: PartitionId,
    on_disk: Arc<PartitionOnDisk>,
    zones: Vec<u32>,
    /// Set once the predicate's columns have been read.
    opened: Option<Result<Box<OpenZones>, Error>>,
}

/// Zones whose predicate columns have been read, ready for filtering.
struct OpenZones {
    partition: Arc<OpenPartition>,
    /// The outcomes of the zones that did not have to be read.
    outcomes: Vec<ZoneOutcome>,
    reads: ZoneReads,
    index: ZoneIndex,
    /// One entry per zone if DataFusion evaluates the predicate, otherwise empty.
    evaluations: Vec<Evaluation>,
    /// The CPU time spent reading.
    cpu: Duration,
}

/// Some columns of several zones, concatenated in zone order.
#[derive(Default)]
struct ZoneReads {
    zones: Vec<Zone>,
    /// Indexed by the file's columns. The table may have more, which are null.
    columns: Vec<Option<ArrayRef>>,
    file_bytes: u64,
}

impl FileScan {
    pub fn new(requested: PartitionId, on_disk: Arc<PartitionOnDisk>, zones: Vec<u32>) -> FileScan {
        FileScan { requested, on_disk, zones, opened: None }
    }
}

impl ScanJobs {
    /// Returns the zones on which DataFusion must evaluate the predicate, reading them first if necessary.
    pub(super) fn file_evaluations<'a>(
        &self,
        file: &'a mut FileScan,
    ) -> impl Iterator<Item = (&'a mut Evaluation, &'a ZoneRows)> + use<'a> {
        if file.opened.is_none() {
            file.opened = Some(self.open(file));
        }
        let opened = file.opened.as_mut().and_then(|opened| opened.as_mut().ok());
        opened.into_iter().flat_map(|opened| {
            let OpenZones { evaluations, reads, .. } = opened.as_mut();
            evaluations.iter_mut().zip(reads.zones.iter().map(|zone| &zone.rows))
        })
    }

    /// Scans the zones and returns their outcomes.
    pub(super) fn scan_file(&self, mut file: FileScan) -> Vec<ZoneOutcome> {
        let opened = file.opened.take().unwrap_or_else(|| self.open(&file));
        let start = (self.work_clock)();
        let scanned = opened.and_then(|opened| {
            let earlier_cpu = opened.cpu + opened.evaluations.iter().map(|evaluation| evaluation.cpu).sum::<Duration>();
            Ok((self.scan_opened(file.requested, *opened)?, earlier_cpu))
        });
        let (mut outcomes, earlier_cpu) = match scanned {
            Ok(scanned) => scanned,
            Err(error) => {
                if error.downcast_ref().is_some_and(overlay_ingest::Error::is_corruption) {
                    file.on_disk.mark_corrupt();
                }
                let first = file.zones.first().copied().unwrap_or(0);
                return vec![self.failure_outcome(file.requested, format_args!("{first} and later zones"), &error)];
            }
        };
        let cpu_time_of = |outcome: &ZoneOutcome| match outcome {
            ZoneOutcome::Completed(_, cpu_time) => *cpu_time,
            ZoneOutcome::Skipped(_) | ZoneOutcome::Failed(..) | ZoneOutcome::QueryFailed(..) => Duration::ZERO,
        };
        let attributed_cpu: Duration = outcomes.iter().map(cpu_time_of).sum();
        let read_cpu = earlier_cpu + (self.work_clock)().since(start).saturating_sub(attributed_cpu);
        // Charge the cost of reading all the zones to the first one.
        let first = outcomes.iter_mut().find_map(|outcome| match outcome {
            ZoneOutcome::Completed(results, cpu_time) => results.first_mut().zip(Some(cpu_time)),
            ZoneOutcome::Skipped(_) | ZoneOutcome::Failed(..) | ZoneOutcome::QueryFailed(..) => None,
        });
        if let Some((first, cpu_time)) = first {
            first.cpu += read_cpu;
            *cpu_time += read_cpu;
        }
        outcomes
    }

    /// Opens the file and reads the predicate's columns, skipping zones whose result follows from the file's metadata.
    fn open(&self, file: &FileScan) -> Result<Box<OpenZones>, Error> {
        let start = (self.work_clock)();
        let (requested, on_disk) = (file.requested, &file.on_disk);
        let partition = on_disk.open()?;
        let zone_count = partition.zone_count();
        let (mut outcomes, mut resolved, mut zones_to_read) = (Vec::new(), Vec::new(), Vec::new());
        for (zone, may_match) in self.may_match(&partition, &file.zones) {
            if zone as usize >= zone_count {
                let message = format!("zone {zone} does not exist; the partition has {zone_count} zones");
                outcomes.push(ZoneOutcome::Failed(requested, message));
                continue;
            }
            let rows = partition.file.rows_in_zone(zone as usize);
            let matching_rows = match () {
                _ if rows == 0 || !may_match => 0,
                _ if self.filter.matches_all() && self.counts_suffice() => rows,
                _ => {
                    zones_to_read.push(zone as usize);
                    continue;
                }
            };
            let no_columns = ZoneRows::from_columns(self.filter.schema(), Vec::new(), rows);
            let zone = Zone { partition: on_disk.id(), index: zone, rows: no_columns };
            let result = self.empty_result(requested, &zone, zone_count, ZoneAccess::ZoneMap);
            resolved.push(ZoneResult { rows: matching_rows as u64, ..result });
        }
        if !resolved.is_empty() {
            outcomes.push(ZoneOutcome::Completed(resolved, Duration::ZERO));
        }
        let reads = match zones_to_read.is_empty() {
            true => ZoneReads::default(),
            false => ZoneReads::new(on_disk.id(), &partition, &zones_to_read, &self.filter)?,
        };
        let index = ZoneIndex::build(&reads.zones, None);
        let is_evaluated = self.filter.resolve(&index).is_none();
        let evaluations = reads.zones.iter().filter(|_| is_evaluated).map(|_| Evaluation::new()).collect();
        let cpu = (self.work_clock)().since(start);
        Ok(Box::new(OpenZones { partition, outcomes, reads, index, evaluations, cpu }))
    }

    /// Returns whether each zone may contain a match, according to the bounds in the file.
    fn may_match(&self, partition: &OpenPartition, zones: &[u32]) -> Vec<(u32, bool)> {
        let (Some(first), Some(last)) = (zones.iter().min(), zones.iter().max()) else { return Vec::new() };
        let map = partition.zone_map.slice(*first as usize, (last - first) as usize + 1);
        let may_match = self.filter.may_match(&map);
        let may_match_zone = |zone: &u32| may_match.get((zone - first) as usize).copied().unwrap_or(true);
        zones.iter().map(|zone| (*zone, may_match_zone(zone))).collect()
    }

    /// Filters the opened zones, then reads the projected columns of those that emit rows.
    fn scan_opened(&self, requested: PartitionId, opened: OpenZones) -> Result<Vec<ZoneOutcome>, Error> {
        if opened.reads.zones.is_empty() {
            return Ok(opened.outcomes);
        }
        // Check for cancellation first: `opened_zone_matches` would evaluate any unfinished zone without yielding.
        if self.should_stop() {
            let mut outcomes = opened.outcomes;
            outcomes.push(ZoneOutcome::Skipped(requested));
            return Ok(outcomes);
        }
        let matches = self.opened_zone_matches(&opened)?;
        let OpenZones { partition: opened, mut outcomes, reads, .. } = opened;
        let emits_rows = |matches: &Matches| matches.rows > 0 && !self.filter.counts_only();
        let emitting_zones: Vec<usize> = (0..matches.len()).filter(|index| emits_rows(&matches[*index])).collect();
        let projected_reads = match emitting_zones.is_empty() {
            true => None,
            false => Some(reads.with_columns(&opened, &emitting_zones, self.filter.projection())?),
        };
        let (with_rows, without_rows): (Vec<_>, Vec<_>) =
            reads.zones.iter().zip(matches).partition(|(_, matches)| emits_rows(matches));
        let with_rows =
            projected_reads.iter().flat_map(|read| &read.zones).zip(with_rows.into_iter().map(|(_, matches)| matches));
        let mut file_bytes = reads.file_bytes + projected_reads.as_ref().map_or(0, |read| read.file_bytes);

        let mut builder = self.block_builder(requested);
        for (zone, matches) in without_rows.into_iter().chain(with_rows) {
            let mut result = self.empty_result(requested, zone, opened.zone_count(), ZoneAccess::Scanned);
            // The zones were read together, so charge all bytes to the first one.
            result.bytes_scanned = std::mem::take(&mut file_bytes);
            let matches = self.apply_top_k(&zone.rows, matches)?;
            if self.shares_blocks() {
                builder.add(result, &zone.rows, matches);
                continue;
            }
            outcomes.push(match self.emit_rows(result, &zone.rows, &matches) {
                Ok(Some(results)) => ZoneOutcome::Completed(results, Duration::ZERO),
                Ok(None) => ZoneOutcome::Skipped(requested),
                Err(error) => self.failure_outcome(requested, zone.index, &error),
            });
        }
        outcomes.extend(builder.finish());
        Ok(outcomes)
    }

    /// Returns the matching rows of each opened zone.
    fn opened_zone_matches(&self, opened: &OpenZones) -> datafusion::error::Result<Vec<Matches>> {
        let zones = || opened.reads.zones.iter().map(|zone| &zone.rows);
        let Some(terms) = self.filter.resolve(&opened.index) else {
            let evaluated = opened.evaluations.iter().zip(zones());
            return evaluated.map(|(evaluation, rows)| evaluation.matches(&self.filter, rows)).collect();
        };
        let matches = zones().enumerate().map(|(index, rows)| match terms.verdict(index) {
            Verdict::NoRow => Ok(Matches::none(rows)),
            Verdict::EveryRow => Ok(Matches::all(rows)),
            Verdict::Undecided(undecided_terms) => self.filter.apply_comparisons(rows, &terms, &undecided_terms),
        });
        matches.collect()
    }
}

impl ZoneReads {
    /// Reads the predicate's columns of `zones`, which must be ascending.
    fn new(
        id: PartitionId,
        partition: &OpenPartition,
        zones: &[usize],
        filter: &ZoneFilter,
    ) -> Result<ZoneReads, Error> {
        let mut by_column = vec![None; partition.file.schema().columns.len()];
        let columns: Vec<usize> =
            filter.predicate_columns().iter().copied().filter(|column| *column < by_column.len()).collect();
        let data = partition.file.read(zones, &columns)?;
        for (column, values) in columns.iter().zip(data.batch.columns()) {
            by_column[*column] = Some(Arc::clone(values));
        }
        Ok(ZoneReads::from_columns(id, partition, filter.schema(), zones, by_column, data.file_bytes))
    }

    fn from_columns(
        id: PartitionId,
        partition: &OpenPartition,
        table: &SchemaRef,
        zones: &[usize],
        columns: Vec<Option<ArrayRef>>,
        file_bytes: u64,
    ) -> ZoneReads {
        let rows_of = |zone: &usize| partition.file.rows_in_zone(*zone);
        let rows = zones.iter().map(rows_of).sum();
        let all_rows = ZoneRows::from_columns(table, columns.clone(), rows);
        let mut start = 0;
        let zones = zones.iter().map(|zone| {
            let rows = all_rows.slice(start, rows_of(zone));
            start += rows.len();
            Zone { partition: id, index: to_u32(*zone), rows }
        });
        ZoneReads { zones: zones.collect(), columns, file_bytes }
    }

    /// Returns the zones at `indices` with the columns in `projection`, reading those that are still missing.
    fn with_columns(
        &self,
        partition: &OpenPartition,
        indices: &[usize],
        projection: &[usize],
    ) -> Result<ZoneReads, Error> {
        let Some(Zone { partition: id, rows: first_rows, .. }) = self.zones.first() else {
            return Err("internal error: the Parquet scan has no zone to read".into());
        };
        let zones: Vec<usize> = indices.iter().map(|index| self.zones[*index].index as usize).collect();
        let mut missing_columns: Vec<usize> =
            projection.iter().copied().filter(|column| matches!(self.columns.get(*column), Some(None))).collect();
        missing_columns.sort_unstable();
        missing_columns.dedup();
        let data = partition.file.read(&zones, &missing_columns)?;
        let mut columns = vec![None; self.columns.len()];
        for (column, values) in missing_columns.iter().zip(data.batch.columns()) {
            columns[*column] = Some(Arc::clone(values));
        }
        for column in projection {
            if let Some(Some(values)) = self.columns.get(*column) {
                columns[*column] = Some(self.select_zones(values, indices)?);
            }
        }
        Ok(ZoneReads::from_columns(*id, partition, first_rows.schema(), &zones, columns, data.file_bytes))
    }

    /// Selects the values that belong to the zones at `indices`.
    fn select_zones(&self, values: &ArrayRef, indices: &[usize]) -> Result<ArrayRef, Error> {
        if indices.len() == self.zones.len() {
            return Ok(Arc::clone(values));
        }
        let mut start = 0;
        let spans: Vec<ArrayRef> = (self.zones.iter())
            .map(|zone| {
                let span = values.slice(start, zone.rows.len());
                start += zone.rows.len();
                span
            })
            .collect();
        let spans: Vec<&dyn Array> = indices.iter().map(|index| spans[*index].as_ref()).collect();
        Ok(concat(&spans)?)
    }
}

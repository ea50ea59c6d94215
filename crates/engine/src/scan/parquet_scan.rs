//! Scans zones from a partition's Parquet file, with late materialization.
//!
//! Zones that their bounds exclude are not read. For the others, the predicate's columns are read first; the remaining
//! columns are read only for zones with a matching row. The data is then processed like an in-memory zone and dropped.
//! A zone is always decoded completely, because its pages end at zone boundaries and a page is decompressed as a unit.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, ArrayRef};
use arrow::compute::concat;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;
use overlay_core::lengths::to_u32;

use super::evaluation::Evaluation;
use super::predicate::Matches;
use super::{Error, ScanJobs, ZoneOutcome};
use crate::message::{ZoneAccess, ZoneResult};
use crate::storage::disk_partition::{OpenPartition, PartitionOnDisk};
use crate::storage::zone::Zone;
use crate::storage::zone_index::{Verdict, ZoneIndex};

/// The on-disk zones of one job.
pub(super) struct FileScan {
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
    read: ZoneReads,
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
    /// Indexed by table column.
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
            let OpenZones { evaluations, read, .. } = opened.as_mut();
            evaluations.iter_mut().zip(read.zones.iter().map(|zone| &zone.rows))
        })
    }

    /// Scans the zones and returns their outcomes.
    pub(super) fn scan_file(&self, mut file: FileScan) -> Vec<ZoneOutcome> {
        let opened = file.opened.take().unwrap_or_else(|| self.open(&file));
        let start = (self.work_clock)();
        let scanned = opened.and_then(|opened| {
            let before = opened.cpu + opened.evaluations.iter().map(|evaluation| evaluation.cpu).sum::<Duration>();
            Ok((self.scan_opened(file.requested, *opened)?, before))
        });
        let (mut outcomes, before) = match scanned {
            Ok(scanned) => scanned,
            Err(error) => {
                if error.downcast_ref().is_some_and(overlay_ingest::Error::is_corruption) {
                    file.on_disk.mark_corrupt();
                }
                let first = file.zones.first().copied().unwrap_or(0);
                return vec![self.failed(file.requested, format_args!("{first} and later zones"), &error)];
            }
        };
        let cpu_time_of = |outcome: &ZoneOutcome| match outcome {
            ZoneOutcome::Completed(_, cpu_time) => *cpu_time,
            ZoneOutcome::Skipped(_) | ZoneOutcome::Failed(..) | ZoneOutcome::QueryFailed(..) => Duration::ZERO,
        };
        let counted: Duration = outcomes.iter().map(cpu_time_of).sum();
        let reading = before + (self.work_clock)().since(start).saturating_sub(counted);
        // Charge the cost of reading all the zones to the first one.
        let first = outcomes.iter_mut().find_map(|outcome| match outcome {
            ZoneOutcome::Completed(results, cpu_time) => results.first_mut().zip(Some(cpu_time)),
            ZoneOutcome::Skipped(_) | ZoneOutcome::Failed(..) | ZoneOutcome::QueryFailed(..) => None,
        });
        if let Some((first, cpu_time)) = first {
            first.cpu += reading;
            *cpu_time += reading;
        }
        outcomes
    }

    /// Reads the predicate's columns for the zones that their bounds do not decide.
    fn open(&self, file: &FileScan) -> Result<Box<OpenZones>, Error> {
        let start = (self.work_clock)();
        let (requested, on_disk) = (file.requested, &file.on_disk);
        let partition = on_disk.open()?;
        let zone_count = partition.zone_count();
        let (mut outcomes, mut resolved, mut open) = (Vec::new(), Vec::new(), Vec::new());
        for (zone, may_match) in self.may_match(&partition, &file.zones) {
            if zone as usize >= zone_count {
                let message = format!("zone {zone} does not exist; the partition has {zone_count} zones");
                outcomes.push(ZoneOutcome::Failed(requested, message));
                continue;
            }
            let rows = partition.file.rows_of(zone as usize);
            let matched = match () {
                _ if rows == 0 || !may_match => 0,
                _ if self.filter.matches_all() && self.counts_suffice() => rows,
                _ => {
                    open.push(zone as usize);
                    continue;
                }
            };
            let no_columns = ZoneRows::from_columns(partition.map.schema(), Vec::new(), rows);
            let zone = Zone { partition: on_disk.id(), index: zone, rows: no_columns };
            let result = self.empty_result(requested, &zone, zone_count, ZoneAccess::ZoneMap);
            resolved.push(ZoneResult { rows: matched as u64, ..result });
        }
        if !resolved.is_empty() {
            outcomes.push(ZoneOutcome::Completed(resolved, Duration::ZERO));
        }
        let read = match open.is_empty() {
            true => ZoneReads::default(),
            false => ZoneReads::new(on_disk.id(), &partition, &open, self.filter.predicate_columns())?,
        };
        let index = ZoneIndex::build(&read.zones);
        let is_evaluated = self.filter.resolve(&index).is_none();
        let evaluations = read.zones.iter().filter(|_| is_evaluated).map(|_| Evaluation::new()).collect();
        let cpu = (self.work_clock)().since(start);
        Ok(Box::new(OpenZones { partition, outcomes, read, index, evaluations, cpu }))
    }

    /// Returns whether each zone may contain a match, according to the bounds in the file.
    fn may_match(&self, opened: &OpenPartition, zones: &[u32]) -> Vec<(u32, bool)> {
        let (Some(first), Some(last)) = (zones.iter().min(), zones.iter().max()) else { return Vec::new() };
        let map = opened.map.slice(*first as usize, (last - first) as usize + 1);
        let may_match = self.filter.may_match(&map);
        let may_match_zone = |zone: &u32| may_match.get((zone - first) as usize).copied().unwrap_or(true);
        zones.iter().map(|zone| (*zone, may_match_zone(zone))).collect()
    }

    /// Filters the opened zones, then reads the projected columns of those that emit rows.
    fn scan_opened(&self, requested: PartitionId, opened: OpenZones) -> Result<Vec<ZoneOutcome>, Error> {
        if opened.read.zones.is_empty() {
            return Ok(opened.outcomes);
        }
        // Check for cancellation first: `matches_read` would evaluate any unfinished zone without yielding.
        if self.should_stop() {
            let mut outcomes = opened.outcomes;
            outcomes.push(ZoneOutcome::Skipped(requested));
            return Ok(outcomes);
        }
        let matches = self.matches_read(&opened)?;
        let OpenZones { partition: opened, mut outcomes, read, .. } = opened;
        let emits_rows = |matches: &Matches| matches.rows > 0 && !self.filter.counts_only();
        let emitting: Vec<usize> = (0..matches.len()).filter(|index| emits_rows(&matches[*index])).collect();
        let completed = match emitting.is_empty() {
            true => None,
            false => Some(read.with_columns(&opened, &emitting, self.filter.projection())?),
        };
        let (with_rows, without): (Vec<_>, Vec<_>) =
            read.zones.iter().zip(matches).partition(|(_, matches)| emits_rows(matches));
        let with_rows =
            completed.iter().flat_map(|read| &read.zones).zip(with_rows.into_iter().map(|(_, matches)| matches));
        let mut file_bytes = read.file_bytes + completed.as_ref().map_or(0, |read| read.file_bytes);

        let mut builder = self.block_builder(requested);
        for (zone, matches) in without.into_iter().chain(with_rows) {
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
                Err(error) => self.failed(requested, zone.index, &error),
            });
        }
        outcomes.extend(builder.finish());
        Ok(outcomes)
    }

    /// Returns the matching rows of each opened zone.
    fn matches_read(&self, opened: &OpenZones) -> datafusion::error::Result<Vec<Matches>> {
        let zones = || opened.read.zones.iter().map(|zone| &zone.rows);
        let Some(terms) = self.filter.resolve(&opened.index) else {
            let evaluated = opened.evaluations.iter().zip(zones());
            return evaluated.map(|(evaluation, rows)| evaluation.matches(&self.filter, rows)).collect();
        };
        let matches = zones().enumerate().map(|(index, rows)| match terms.verdict(index) {
            Verdict::NoRow => Ok(Matches::none(rows)),
            Verdict::EveryRow => Ok(Matches::all(rows)),
            Verdict::Undecided(open) => self.filter.apply_typed(rows, &terms, &open),
        });
        matches.collect()
    }
}

impl ZoneReads {
    /// Reads `columns` of `zones`. Both lists must be ascending.
    fn new(id: PartitionId, opened: &OpenPartition, zones: &[usize], columns: &[usize]) -> Result<ZoneReads, Error> {
        let data = opened.file.read(zones, columns)?;
        let mut by_column = vec![None; opened.map.schema().fields().len()];
        for (column, values) in columns.iter().zip(data.batch.columns()) {
            by_column[*column] = Some(Arc::clone(values));
        }
        Ok(ZoneReads::from_columns(id, opened, zones, by_column, data.file_bytes))
    }

    fn from_columns(
        id: PartitionId,
        opened: &OpenPartition,
        zones: &[usize],
        columns: Vec<Option<ArrayRef>>,
        file_bytes: u64,
    ) -> ZoneReads {
        let rows_of = |zone: &usize| opened.file.rows_of(*zone);
        let rows = zones.iter().map(rows_of).sum();
        let all = ZoneRows::from_columns(opened.map.schema(), columns.clone(), rows);
        let mut start = 0;
        let zones = zones.iter().map(|zone| {
            let rows = all.slice(start, rows_of(zone));
            start += rows.len();
            Zone { partition: id, index: to_u32(*zone), rows }
        });
        ZoneReads { zones: zones.collect(), columns, file_bytes }
    }

    /// Returns the zones at `indices` with the columns in `projection`, reading those that are still missing.
    fn with_columns(
        &self,
        opened: &OpenPartition,
        indices: &[usize],
        projection: &[usize],
    ) -> Result<ZoneReads, Error> {
        let Some(id) = self.zones.first().map(|zone| zone.partition) else { return Err("no zone was read".into()) };
        let zones: Vec<usize> = indices.iter().map(|index| self.zones[*index].index as usize).collect();
        let mut missing: Vec<usize> =
            projection.iter().copied().filter(|column| self.columns[*column].is_none()).collect();
        missing.sort_unstable();
        missing.dedup();
        let data = opened.file.read(&zones, &missing)?;
        let mut columns = vec![None; self.columns.len()];
        for (column, values) in missing.iter().zip(data.batch.columns()) {
            columns[*column] = Some(Arc::clone(values));
        }
        for column in projection {
            if let Some(values) = &self.columns[*column] {
                columns[*column] = Some(self.select_zones(values, indices)?);
            }
        }
        Ok(ZoneReads::from_columns(id, opened, &zones, columns, data.file_bytes))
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

//! Zones that are read from their partition's file: those that its bounds leave open, of these first the columns that
//! the predicate asks about, and the others only of zones with a row that matches.
//!
//! What was read is looked at as zones in memory are, and dropped. All columns of a zone are decoded whole: its pages
//! end where it ends, and a page is decompressed as one.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, ArrayRef};
use arrow::compute::concat;
use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;
use overlay_core::lengths::in_32_bits;

use super::evaluation::Evaluation;
use super::predicate::Matches;
use super::{Error, ScanJobs, ZoneOutcome};
use crate::message::{How, ZoneAnswer};
use crate::storage::disk_partition::{OpenPartition, PartitionOnDisk};
use crate::storage::zone::Zone;
use crate::storage::zone_index::{Verdict, ZoneIndex};

/// Zones in their partition's file, for one job.
pub(super) struct FileScan {
    pub asked: PartitionId,
    on_disk: Arc<PartitionOnDisk>,
    zones: Vec<u32>,
    /// Once they were read as far as the predicate asks about them.
    opened: Option<Result<Box<OpenZones>, Error>>,
}

/// Zones of which it is to be found out which rows match.
struct OpenZones {
    partition: Arc<OpenPartition>,
    /// What there is to say of the others.
    outcomes: Vec<ZoneOutcome>,
    read: ZoneReads,
    index: ZoneIndex,
    /// One for each zone, where plain comparisons do not decide.
    evaluations: Vec<Evaluation>,
    /// What it took to read them.
    cpu: Duration,
}

/// Zones of which some columns were read, one after the other.
#[derive(Default)]
struct ZoneReads {
    zones: Vec<Zone>,
    /// By column of the table.
    columns: Vec<Option<ArrayRef>>,
    file_bytes: u64,
}

impl FileScan {
    pub fn new(asked: PartitionId, on_disk: Arc<PartitionOnDisk>, zones: Vec<u32>) -> FileScan {
        FileScan { asked, on_disk, zones, opened: None }
    }
}

impl ScanJobs {
    /// The zones of which DataFusion evaluates the predicate. They are read if they were not before.
    pub(super) fn opened<'a>(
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

    /// Answers for the zones.
    pub(super) fn scan_file(&self, mut file: FileScan) -> Vec<ZoneOutcome> {
        let opened = file.opened.take().unwrap_or_else(|| self.open(&file));
        let start = (self.work_clock)();
        let answered = opened.and_then(|opened| {
            let before = opened.cpu + opened.evaluations.iter().map(|evaluation| evaluation.cpu).sum::<Duration>();
            Ok((self.look(file.asked, *opened)?, before))
        });
        let (mut outcomes, before) = match answered {
            Ok(answered) => answered,
            Err(error) => {
                if error.downcast_ref().is_some_and(overlay_ingest::Error::is_damage) {
                    file.on_disk.found_damaged();
                }
                let first = file.zones.first().copied().unwrap_or(0);
                return vec![self.failed(file.asked, format_args!("{first} and after"), &error)];
            }
        };
        let answered = |outcome: &ZoneOutcome| match outcome {
            ZoneOutcome::Answered(_, took) => *took,
            ZoneOutcome::Skipped(_) | ZoneOutcome::Failed(..) | ZoneOutcome::Refused(..) => Duration::ZERO,
        };
        let counted: Duration = outcomes.iter().map(answered).sum();
        let reading = before + (self.work_clock)().since(start).saturating_sub(counted);
        // The first zone bears the cost of having them all.
        let first = outcomes.iter_mut().find_map(|outcome| match outcome {
            ZoneOutcome::Answered(answers, took) => answers.first_mut().zip(Some(took)),
            ZoneOutcome::Skipped(_) | ZoneOutcome::Failed(..) | ZoneOutcome::Refused(..) => None,
        });
        if let Some((first, took)) = first {
            first.cpu += reading;
            *took += reading;
        }
        outcomes
    }

    /// Reads the columns that the predicate asks about, of zones that their bounds leave open.
    fn open(&self, file: &FileScan) -> Result<Box<OpenZones>, Error> {
        let start = (self.work_clock)();
        let (asked, on_disk) = (file.asked, &file.on_disk);
        let partition = on_disk.open()?;
        let zone_count = partition.zone_count();
        let (mut outcomes, mut told, mut open) = (Vec::new(), Vec::new(), Vec::new());
        for (zone, may_match) in self.may_match(&partition, &file.zones) {
            if zone as usize >= zone_count {
                let why = format!("no zone {zone} in a partition of {zone_count}");
                outcomes.push(ZoneOutcome::Failed(asked, why));
                continue;
            }
            let rows = partition.file.rows_of(zone as usize);
            let matched = match () {
                _ if rows == 0 || !may_match => 0,
                _ if self.filter.takes_all() && self.may_tell_counts() => rows,
                _ => {
                    open.push(zone as usize);
                    continue;
                }
            };
            let nothing = ZoneRows::of_columns(partition.map.schema(), Vec::new(), rows);
            let zone = Zone { partition: on_disk.id(), index: zone, rows: nothing };
            let answer = self.answer(asked, &zone, zone_count, How::ZoneMap);
            told.push(ZoneAnswer { rows: matched as u64, ..answer });
        }
        if !told.is_empty() {
            outcomes.push(ZoneOutcome::Answered(told, Duration::ZERO));
        }
        let read = match open.is_empty() {
            true => ZoneReads::default(),
            false => ZoneReads::new(on_disk.id(), &partition, &open, self.filter.predicate_columns())?,
        };
        let index = ZoneIndex::of(&read.zones);
        let is_evaluated = self.filter.resolve(&index).is_none();
        let evaluations = read.zones.iter().filter(|_| is_evaluated).map(|_| Evaluation::new()).collect();
        let cpu = (self.work_clock)().since(start);
        Ok(Box::new(OpenZones { partition, outcomes, read, index, evaluations, cpu }))
    }

    /// Whether a row of each zone may match, by the bounds in the file.
    fn may_match(&self, opened: &OpenPartition, wanted: &[u32]) -> Vec<(u32, bool)> {
        let (Some(first), Some(last)) = (wanted.iter().min(), wanted.iter().max()) else { return Vec::new() };
        let map = opened.map.slice(*first as usize, (last - first) as usize + 1);
        let may_match = self.filter.may_match(&map);
        let of = |zone: &u32| may_match.get((zone - first) as usize).copied().unwrap_or(true);
        wanted.iter().map(|zone| (*zone, of(zone))).collect()
    }

    /// Looks at zones of which the predicate's columns were read; reads the others where rows leave.
    fn look(&self, asked: PartitionId, opened: OpenZones) -> Result<Vec<ZoneOutcome>, Error> {
        if opened.read.zones.is_empty() {
            return Ok(opened.outcomes);
        }
        // Before it is found out which rows match: what was not evaluated by then would be now, and in one piece.
        if self.is_over() {
            let mut outcomes = opened.outcomes;
            outcomes.push(ZoneOutcome::Skipped(asked));
            return Ok(outcomes);
        }
        let matches = self.matches_read(&opened)?;
        let OpenZones { partition: opened, mut outcomes, read, .. } = opened;
        let leaves = |matches: &Matches| matches.rows > 0 && !self.filter.counts_only();
        let left: Vec<usize> = (0..matches.len()).filter(|place| leaves(&matches[*place])).collect();
        let completed = match left.is_empty() {
            true => None,
            false => Some(read.completed(&opened, &left, self.filter.projection())?),
        };
        let (with_rows, without): (Vec<_>, Vec<_>) =
            read.zones.iter().zip(matches).partition(|(_, matches)| leaves(matches));
        let with_rows = completed.iter().flat_map(|read| &read.zones).zip(with_rows.into_iter().map(|(_, own)| own));
        let mut file_bytes = read.file_bytes + completed.as_ref().map_or(0, |read| read.file_bytes);

        let mut together = self.together(asked);
        for (zone, matches) in without.into_iter().chain(with_rows) {
            let mut answer = self.answer(asked, zone, opened.zone_count(), How::Scanned);
            // What was read is none of the zones' own either.
            answer.bytes_scanned = std::mem::take(&mut file_bytes);
            let matches = self.narrowed(&zone.rows, matches)?;
            if self.shares_blocks() {
                together.add(answer, &zone.rows, matches);
                continue;
            }
            outcomes.push(match self.hand_out(answer, &zone.rows, &matches) {
                Ok(Some(answers)) => ZoneOutcome::Answered(answers, Duration::ZERO),
                Ok(None) => ZoneOutcome::Skipped(asked),
                Err(error) => self.failed(asked, zone.index, &error),
            });
        }
        outcomes.extend(together.finish());
        Ok(outcomes)
    }

    /// Which rows match, in each of the zones that were read together.
    fn matches_read(&self, opened: &OpenZones) -> datafusion::error::Result<Vec<Matches>> {
        let zones = || opened.read.zones.iter().map(|zone| &zone.rows);
        let Some(terms) = self.filter.resolve(&opened.index) else {
            let evaluated = opened.evaluations.iter().zip(zones());
            return evaluated.map(|(evaluation, rows)| evaluation.matches(&self.filter, rows)).collect();
        };
        let matches = zones().enumerate().map(|(place, rows)| match terms.verdict(place) {
            Verdict::NoRow => Ok(Matches::none(rows)),
            Verdict::EveryRow => Ok(Matches::all(rows)),
            Verdict::Open(open) => self.filter.apply_typed(rows, &terms, &open),
        });
        matches.collect()
    }
}

impl ZoneReads {
    /// These columns of these zones; both ascending.
    fn new(id: PartitionId, opened: &OpenPartition, zones: &[usize], columns: &[usize]) -> Result<ZoneReads, Error> {
        let piece = opened.file.read(zones, columns)?;
        let mut by_column = vec![None; opened.map.schema().fields().len()];
        for (column, values) in columns.iter().zip(piece.batch.columns()) {
            by_column[*column] = Some(Arc::clone(values));
        }
        Ok(ZoneReads::of(id, opened, zones, by_column, piece.file_bytes))
    }

    fn of(
        id: PartitionId,
        opened: &OpenPartition,
        zones: &[usize],
        columns: Vec<Option<ArrayRef>>,
        file_bytes: u64,
    ) -> ZoneReads {
        let rows_of = |zone: &usize| opened.file.rows_of(*zone);
        let rows = zones.iter().map(rows_of).sum();
        let all = ZoneRows::of_columns(opened.map.schema(), columns.clone(), rows);
        let mut start = 0;
        let zones = zones.iter().map(|zone| {
            let rows = all.slice(start, rows_of(zone));
            start += rows.len();
            Zone { partition: id, index: in_32_bits(*zone), rows }
        });
        ZoneReads { zones: zones.collect(), columns, file_bytes }
    }

    /// The zones at these places with the columns that are wanted, of which those that are missing are read now.
    fn completed(&self, opened: &OpenPartition, places: &[usize], wanted: &[usize]) -> Result<ZoneReads, Error> {
        let Some(id) = self.zones.first().map(|zone| zone.partition) else { return Err("no zone was read".into()) };
        let zones: Vec<usize> = places.iter().map(|place| self.zones[*place].index as usize).collect();
        let mut missing: Vec<usize> = wanted.iter().copied().filter(|column| self.columns[*column].is_none()).collect();
        missing.sort_unstable();
        missing.dedup();
        let piece = opened.file.read(&zones, &missing)?;
        let mut columns = vec![None; self.columns.len()];
        for (column, values) in missing.iter().zip(piece.batch.columns()) {
            columns[*column] = Some(Arc::clone(values));
        }
        for column in wanted {
            if let Some(values) = &self.columns[*column] {
                columns[*column] = Some(self.of_places(values, places)?);
            }
        }
        Ok(ZoneReads::of(id, opened, &zones, columns, piece.file_bytes))
    }

    /// The values of the zones at these places.
    fn of_places(&self, values: &ArrayRef, places: &[usize]) -> Result<ArrayRef, Error> {
        if places.len() == self.zones.len() {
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
        let spans: Vec<&dyn Array> = places.iter().map(|place| spans[*place].as_ref()).collect();
        Ok(concat(&spans)?)
    }
}

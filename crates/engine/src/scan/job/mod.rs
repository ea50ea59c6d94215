//! Which zones are looked at together, by one job.
//!
//! Of each zone is decided here what there is to do: nothing, where its bounds or its index answer; else which of its
//! rows are looked at. Zones that leave something to do are put into jobs of about the same work, in the order of the
//! partitions: a selective query looks at a zone or two of each, and a job, a message and a wake-up for each of those
//! would cost more than the looks.

use std::sync::Arc;
use std::time::Duration;

use overlay_columnar::zone_rows::ZoneRows;
use overlay_core::PartitionId;
use overlay_core::lengths::in_32_bits;

use super::evaluation::Evaluation;
use super::parquet_scan::FileScan;
use super::{ScanJobs, ZoneOutcome};
use crate::message::{How, ZoneAnswer};
use crate::storage::disk_partition::PartitionOnDisk;
use crate::storage::store::{HeldPartition, PartitionStorage};
use crate::storage::zone::Zone;
use crate::storage::zone_index::Verdict;

/// To hand a job over, take its result and send it costs as much as comparing some zones, so a job takes several, of
/// one partition or of several: this many that are compared, or half as many of which every row is taken. Fewer: more
/// hand-overs and messages, and smaller blocks. More: worse shared among threads, and others wait longer for their
/// turn.
const ZONES_PER_JOB: usize = 8;

/// The same of a partition in its file: to read a zone is much more than to compare it.
const ZONES_PER_READ: usize = 4;

/// So many zones that are compared are looked at by who asks, without a turn and a change of threads, which would take
/// longer: a zone takes 20 µs, and 200 µs if all its rows match.
const ZONES_LOOKED_AT_HERE: usize = 2;

/// Partitions that are told of at once, where none of their zones needs a look. It bounds a message.
const PARTITIONS_TOLD_MAX: usize = 256;

/// What is to be done for some zones.
pub(super) enum Task {
    /// Looked at by one job, one after the other.
    Zones(Zones),
    /// Read from the partition's file and looked at by one job.
    Read(FileScan),
}

/// Zones in memory that one job is about.
#[derive(Default)]
pub(super) struct Zones {
    /// What needs no look, a partition's together.
    pub told: Vec<ZoneOutcome>,
    pub looks: Vec<ZoneLook>,
}

/// A zone that is looked at.
pub(super) struct ZoneLook {
    pub asked: PartitionId,
    pub held: Arc<HeldPartition>,
    pub zone: u32,
    pub look: RowRange,
}

impl Task {
    /// The partitions that a job has to do with; none if it has nothing to look at.
    pub fn asked(&self) -> Vec<PartitionId> {
        match self {
            Task::Zones(zones) => {
                let mut asked: Vec<PartitionId> = zones.looks.iter().map(|look| look.asked).collect();
                asked.dedup();
                asked
            }
            Task::Read(file) => vec![file.asked],
        }
    }

    /// Whether there is less to do than to hand it over.
    pub fn is_tiny(&self) -> bool {
        let is_compared = |look: &ZoneLook| matches!(look.look, RowRange::Compare(_));
        match self {
            Task::Zones(Zones { looks, .. }) => looks.len() <= ZONES_LOOKED_AT_HERE && looks.iter().all(is_compared),
            Task::Read(_) => false,
        }
    }
}

impl ZoneLook {
    pub fn entry(&self) -> &Zone {
        &self.held.zones[self.zone as usize]
    }

    /// What DataFusion is to evaluate of it.
    pub fn evaluation(&mut self) -> Option<(&mut Evaluation, &ZoneRows)> {
        match &mut self.look {
            RowRange::Evaluate(evaluation) => Some((evaluation, &self.held.zones[self.zone as usize].rows)),
            RowRange::Compare(_) | RowRange::TakeAll => None,
        }
    }

    /// What was computed for it before it is looked at.
    pub fn cpu_before(&self) -> Duration {
        match &self.look {
            RowRange::Evaluate(evaluation) => evaluation.cpu,
            RowRange::Compare(_) | RowRange::TakeAll => Duration::ZERO,
        }
    }
}

impl Zones {
    fn is_empty(&self) -> bool {
        self.told.is_empty() && self.looks.is_empty()
    }

    /// Whether they are enough for a job.
    fn is_full(&self) -> bool {
        self.told.len() >= PARTITIONS_TOLD_MAX || self.fitting() < self.looks.len()
    }

    /// How many of the zones one job takes; at least one if there is one.
    fn fitting(&self) -> usize {
        let mut weight = 0;
        let fits = self.looks.iter().take_while(|look| {
            let fits = weight < ZONES_PER_JOB;
            weight += look.look.weight();
            fits
        });
        fits.count()
    }
}

/// Which rows of a zone are looked at.
pub(super) enum RowRange {
    /// DataFusion evaluates the predicate.
    Evaluate(Evaluation),
    /// These conditions are compared.
    Compare(Vec<usize>),
    /// None: the bounds say that every row matches.
    TakeAll,
}

impl RowRange {
    /// How much work it is: rows that leave cost more than rows that are compared.
    fn weight(&self) -> usize {
        match self {
            RowRange::Compare(_) => 1,
            RowRange::Evaluate(_) | RowRange::TakeAll => 2,
        }
    }
}

/// What is to be done, job by job, as somebody comes to ask for it: what was cancelled meanwhile is not even looked up.
pub(super) struct Tasks {
    jobs: Arc<ScanJobs>,
    partitions: std::vec::IntoIter<(PartitionId, PartitionStorage, Option<Vec<u32>>)>,
    /// For the next job, and what did not fit into the last.
    zones: Zones,
    /// Zones of a partition in its file, after those in memory.
    file: Option<File>,
}

/// What its bounds decide is known when the file is open.
struct File {
    asked: PartitionId,
    on_disk: Arc<PartitionOnDisk>,
    zones: Vec<u32>,
}

impl Tasks {
    /// For these partitions, with the zones that are wanted of each; `None`: all.
    pub fn new(jobs: &Arc<ScanJobs>, partitions: Vec<(PartitionId, PartitionStorage, Option<Vec<u32>>)>) -> Tasks {
        Tasks { jobs: Arc::clone(jobs), partitions: partitions.into_iter(), zones: Zones::default(), file: None }
    }
}

impl Iterator for Tasks {
    type Item = Task;

    fn next(&mut self) -> Option<Task> {
        while self.file.is_none() && !self.zones.is_full() {
            let Some((asked, stored, wanted)) = self.partitions.next() else { break };
            match stored {
                PartitionStorage::InMemory(held) => self.jobs.look_at(asked, &held, wanted, &mut self.zones),
                PartitionStorage::OnDisk(on_disk) => {
                    let zones = wanted.unwrap_or_else(|| (0..on_disk.zone_count()).collect());
                    self.file = Some(File { asked, on_disk, zones }).filter(|file| !file.zones.is_empty());
                }
            }
        }
        if !self.zones.is_empty() {
            let rest = self.zones.looks.split_off(self.zones.fitting());
            return Some(Task::Zones(std::mem::replace(&mut self.zones, Zones { told: Vec::new(), looks: rest })));
        }
        let mut file = self.file.take()?;
        let rest = file.zones.split_off(ZONES_PER_READ.min(file.zones.len()));
        let zones = std::mem::replace(&mut file.zones, rest);
        let read = Task::Read(FileScan::new(file.asked, Arc::clone(&file.on_disk), zones));
        self.file = Some(file).filter(|file| !file.zones.is_empty());
        Some(read)
    }
}

impl ScanJobs {
    /// Adds what is to be done for a partition. Zones that need no look are told together: a selective query has many.
    pub(super) fn look_at(
        &self,
        asked: PartitionId,
        held: &Arc<HeldPartition>,
        wanted: Option<Vec<u32>>,
        job: &mut Zones,
    ) {
        if self.is_over() {
            job.told.push(ZoneOutcome::Skipped(asked));
            return;
        }
        let wanted = wanted.unwrap_or_else(|| (0..in_32_bits(held.zones.len())).collect());
        let terms = self.filter.resolve(&held.typed);
        let may_match = if terms.is_none() { self.filter.may_match(&held.map) } else { Vec::new() };
        let mut told = Vec::new();
        for zone in wanted {
            let Some(entry) = held.zones.get(zone as usize) else {
                let why = format!("no zone {zone} in a partition of {}", held.zones.len());
                job.told.push(ZoneOutcome::Failed(asked, why));
                continue;
            };
            let rows = entry.rows.len() as u64;
            let mut tell = |how: How, matched: u64| {
                told.push(ZoneAnswer { rows: matched, ..self.answer(asked, entry, held.zones.len(), how) });
            };
            let look = match &terms {
                None if may_match.get(zone as usize).copied().unwrap_or(true) => RowRange::Evaluate(Evaluation::new()),
                None => {
                    tell(How::ZoneMap, 0);
                    continue;
                }
                Some(terms) => match terms.verdict(zone as usize) {
                    Verdict::NoRow => {
                        tell(How::ZoneMap, 0);
                        continue;
                    }
                    Verdict::EveryRow if self.may_tell_counts() => {
                        tell(How::ZoneMap, rows);
                        continue;
                    }
                    Verdict::EveryRow => {
                        if let Some(states) = self.pre_aggregated(held.typed.pre_aggregates(zone as usize)) {
                            let answer = self.answer(asked, entry, held.zones.len(), How::Index);
                            told.push(Self::hand_out_groups(answer, states));
                            continue;
                        }
                        RowRange::TakeAll
                    }
                    Verdict::Open(open) => {
                        let may_count = self.may_tell_counts() && self.filter.may_use_index();
                        if let Some(count) = may_count.then(|| terms.count(zone as usize, &entry.rows, &open)).flatten()
                        {
                            tell(How::Index, count);
                            continue;
                        }
                        RowRange::Compare(open)
                    }
                },
            };
            job.looks.push(ZoneLook { asked, held: Arc::clone(held), zone, look });
        }
        if !told.is_empty() {
            job.told.push(ZoneOutcome::Answered(told, Duration::ZERO));
        }
    }
}

#[cfg(test)]
mod tests;

//! Decides which partitions are compacted: merged into partitions of about a million rows, which are cut by series.
//!
//! A job takes partitions of one calendar year, month, day or hour. It uses the longest of these whose parts are small,
//! so that a query for one series visits few partitions, and a query for one day still reads few rows.
//!
//! Line protocol creates a monthly table for each measurement, and there may be a thousand. Such a *sensor table* is
//! compacted sooner than others, so that a small one has one partition for each year and one for its newest month.
//!
//! Invariants:
//!
//! - A job never crosses the boundary of a team's dates, so every row stays with its team.
//! - Every job reduces the number of partitions or of uncompacted rows, so compaction ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_core::stats::Bounds;
use overlay_core::table::Granularity;
use overlay_core::{DateRange, PartitionId, TableSchema, Team, memory};

use super::catalog::{Proposal, TableCatalog};
use super::entry::TableEntry;
use super::error::TableError;
use super::history::ChangeKind;
use super::names::RESTORING_PREFIX;
use super::successor::Author;
use super::version::{TablePartition, TableVersion};

/// The intended size of a partition on a large machine. A *size* is a number of rows, in which wide rows count more; see
/// [`size`].
const TARGET_SIZE: u64 = 1 << 20;
/// The most outputs of a job. It reads its inputs once for each, so its cost grows with the square of its size.
const JOB_OUTPUTS_MAX: u64 = 8;
/// The months of a year, the days of a month or the hours of a day are merged if their average size is below the
/// intended one divided by this.
const SMALL_DIVISOR: u64 = 4;
/// The size of a row as CSV above which it counts as more than one, in bytes. It bounds the memory of a job.
const ROW_BYTES: u64 = 96;
/// The number of partitions that a merge must save, so that a few late rows cause no rewrite.
const SAVED_PARTITIONS_MIN: usize = 4;
/// The number of time ranges from a table's oldest to its newest row below which its ranges stay separate. Merging so
/// few gains little, and leaves too few partitions to spread across the nodes.
const TABLE_RANGES_MIN: i64 = 64;
/// The number of merged ranges that must fit in the retention period, because expiry rewrites the oldest repeatedly.
const RETAINED_RANGES_MIN: i64 = 10;

/// Partitions that are replaced together.
#[derive(Debug, Clone, PartialEq)]
pub struct CompactionJob {
    /// The name of the table.
    pub table: String,
    /// The schema of the outputs. It is that of the oldest version with these inputs, so that it can share the outputs.
    pub schema: TableSchema,
    /// At least two partitions of one team, oldest first.
    pub inputs: Vec<TablePartition>,
}

impl CompactionJob {
    /// Returns whether the outputs can replace the inputs in `version`.
    pub fn applies_to(&self, version: &TableVersion) -> bool {
        has_all(version, &self.inputs) && version.schema.extends(&self.schema)
    }
}

/// The jobs of all tables. A table is searched again only when it has changed, so an idle one costs nothing.
#[derive(Default)]
pub struct DueJobs {
    searched: Arc<TableCatalog>,
    /// Has only the tables with jobs.
    by_table: BTreeMap<String, Vec<CompactionJob>>,
}

impl DueJobs {
    /// Finds the jobs of the tables that have changed since the last call. `teams` must be the same in every call.
    pub fn update(&mut self, catalog: Arc<TableCatalog>, teams: &BTreeMap<Team, DateRange>) {
        if Arc::ptr_eq(&self.searched, &catalog) {
            return;
        }
        self.by_table.retain(|name, _| !catalog.is_absent(name));
        for (name, entries) in catalog.iter() {
            if entries.iter().map(Arc::as_ptr).eq(self.searched.entries(name).iter().map(Arc::as_ptr)) {
                continue;
            }
            let jobs = catalog.compaction_jobs(name, teams);
            if jobs.is_empty() {
                self.by_table.remove(name);
            } else {
                self.by_table.insert(name.to_owned(), jobs);
            }
        }
        self.searched = catalog;
    }

    /// Returns the jobs, ordered by table and then by age.
    pub fn jobs(&self) -> impl Iterator<Item = &CompactionJob> {
        self.by_table.values().flatten()
    }
}

impl TableCatalog {
    /// Returns the jobs that are due for a table, oldest first. They have no input in common. `teams` has the dates of
    /// each team.
    pub fn compaction_jobs(&self, name: &str, teams: &BTreeMap<Team, DateRange>) -> Vec<CompactionJob> {
        let Ok(Some(entry)) = self.get(name) else { return Vec::new() };
        let Some(current) = entry.current().filter(|_| !name.starts_with(RESTORING_PREFIX)) else { return Vec::new() };
        let job = |inputs: Vec<TablePartition>| {
            let sharing = entry.schemas_with(&inputs).into_iter().take_while(|old| current.schema.extends(old));
            let schema = sharing.last().unwrap_or(&current.schema).clone();
            CompactionJob { table: name.to_owned(), schema, inputs }
        };
        due_inputs(entry, teams).unwrap_or_default().into_iter().map(job).collect()
    }

    /// Proposes to replace the inputs of `job` by `outputs`, which have the same rows, in the latest versions that have
    /// them all. Returns `None` if the current version is not one of those.
    ///
    /// The change creates neither a version nor a receipt, because they would displace those of the user's writes.
    ///
    /// # Errors
    /// Fails if the table has a conflict, or if additional partitions exceed a limit of the catalog.
    pub fn compact(
        &self,
        job: &CompactionJob,
        outputs: &[TablePartition],
        author: &Author,
    ) -> Result<Option<Proposal>, TableError> {
        if !self.get(&job.table)?.and_then(TableEntry::current).is_some_and(|version| job.applies_to(version)) {
            return Ok(None);
        }
        let mut entry = self.successor(&job.table, author);
        // A compaction that follows a flush is no write either.
        if let Some(parent) = self.entry_with_all_writes(&job.table) {
            entry.last_changes.write.clone_from(&parent.last_changes.write);
        }
        entry.retain_inputs(job, outputs);
        let inputs: BTreeSet<PartitionId> = job.inputs.iter().map(|input| input.metadata.id).collect();
        let stamped = |output: &TablePartition| TablePartition { stamp: Some(entry.stamp.clone()), ..output.clone() };
        if let Some(version) = &mut entry.version {
            version.partitions.retain(|partition| !inputs.contains(&partition.metadata.id));
            version.partitions.extend(outputs.iter().map(stamped));
            version.partitions.sort_by_key(|partition| partition.metadata.id);
        }
        if outputs.len() > inputs.len() {
            self.check_limits(&job.table, &entry)?;
        }
        entry.record_superseded(self.entries(&job.table));
        Ok(Some(self.within_limits(vec![(job.table.clone(), entry)], author)))
    }
}

/// Returns the number of partitions that `inputs` become, which is at least 1.
pub fn output_count(inputs: &[TablePartition]) -> usize {
    ((inputs.iter().map(size).sum::<u64>() + target_size() / 2) / target_size()).max(1) as usize
}

/// Returns the largest size that becomes one partition.
pub fn single_size_max() -> u64 {
    target_size() * 3 / 2 - 1
}

fn target_size() -> u64 {
    memory::scaled_partition(TARGET_SIZE)
}

/// Divides partitions into consecutive batches of one team. Only a batch of one partition can exceed `size_max`.
pub fn batches(partitions: impl IntoIterator<Item = TablePartition>, size_max: u64) -> Vec<Vec<TablePartition>> {
    let mut batches: Vec<Vec<TablePartition>> = Vec::new();
    let mut last_size = 0;
    for partition in partitions {
        last_size += size(&partition);
        match batches.last_mut() {
            Some(last) if last_size <= size_max && last[0].team == partition.team => last.push(partition),
            _ => {
                last_size = size(&partition);
                batches.push(vec![partition]);
            }
        }
    }
    batches
}

fn size(partition: &TablePartition) -> u64 {
    partition.rows().max(partition.metadata.csv_bytes / ROW_BYTES)
}

fn has_all(version: &TableVersion, partitions: &[TablePartition]) -> bool {
    partitions.iter().all(|partition| version.find(partition).is_some())
}

/// A partition with the times of its rows, in Unix seconds.
type Timed<'a> = (Bounds<i64>, &'a TablePartition);

/// Returns the inputs of each job, or `None` if the table has no rows or no time column.
fn due_inputs(entry: &TableEntry, teams: &BTreeMap<Team, DateRange>) -> Option<Vec<Vec<TablePartition>>> {
    let TableVersion { schema, partitions, .. } = entry.current()?;
    let granularity = schema.granularity?;
    let mut timed: Vec<Timed<'_>> = partitions
        .iter()
        .filter_map(|partition| Some((partition.metadata.stats.as_ref()?.time_bounds(schema)?, partition)))
        .collect();
    timed.sort_by_key(|(times, _)| times.min);
    let newest_s = timed.iter().map(|(times, _)| times.max).max()?;
    let is_sensor_table = granularity == Granularity::Month && has_live_writes(entry);
    let is_short =
        !is_sensor_table && newest_s.saturating_sub(timed[0].0.min) < TABLE_RANGES_MIN * length_s(granularity);
    let newest_year = Granularity::Year.start(newest_s);
    let of_newest_year = timed.iter().filter(|(times, _)| Granularity::Year.start(times.min) == newest_year);
    let newest_year_size: u64 = of_newest_year.map(|(_, partition)| size(partition)).sum();
    let mut written_s = Some(newest_s);
    // Otherwise a thousand small tables would reach the limit of partitions within their first year.
    if is_sensor_table && newest_year_size < target_size() {
        timed.retain(|(times, _)| granularity.start(times.max) != granularity.start(newest_s));
        written_s = None;
    }
    let retention_s = entry.retention.map_or(i64::MAX, |retention| i64::from(retention.hours()) * 3600);
    let is_allowed = |unit: &Granularity| {
        *unit == granularity
            || (*unit > granularity && !is_short && length_s(*unit) * RETAINED_RANGES_MIN <= retention_s)
    };
    let units: Vec<Granularity> = Granularity::ALL.into_iter().rev().filter(is_allowed).collect();
    let boundaries_passed = |partition: &TablePartition| {
        let boundaries = teams.values().flat_map(|dates| [dates.from, dates.to.next()]);
        boundaries.filter(|boundary| *boundary <= partition.metadata.id.date).count()
    };
    let mut jobs = Vec::new();
    for owned in timed.chunk_by(|(_, a), (_, b)| a.team == b.team && boundaries_passed(a) == boundaries_passed(b)) {
        add_candidates(owned, &units, written_s, &mut jobs);
    }
    jobs.retain(|inputs| {
        let outputs = output_count(inputs);
        let separates_series = inputs.len() > 1 && outputs > 1 && !schema.series_key.is_empty();
        // Late rows within the dates of a merged partition do not count, so they cause no rewrite.
        let disjoint_dates = DateRange::join_overlapping(inputs.iter().map(|input| input.dates(schema)));
        let joins_months = is_sensor_table && outputs == 1 && disjoint_dates.len() > 1;
        separates_series || joins_months || inputs.len() >= outputs + SAVED_PARTITIONS_MIN
    });
    Some(jobs)
}

/// Returns whether a table has received [small writes](super::log). Only the history shows those that bypassed the log.
fn has_live_writes(entry: &TableEntry) -> bool {
    entry.last_changes.log.is_some() || entry.history.changes.iter().any(|change| change.kind == ChangeKind::Live)
}

/// Adds the batches of `partitions` that could be jobs. `units` are the permitted ranges, from the longest to the
/// table's granularity. The ranges that include the time `written_s` are still being written, and are not merged.
fn add_candidates(
    partitions: &[Timed<'_>],
    units: &[Granularity],
    written_s: Option<i64>,
    jobs: &mut Vec<Vec<TablePartition>>,
) {
    let [unit, shorter @ ..] = units else { return };
    for range in partitions.chunk_by(|(a, _), (b, _)| unit.start(a.min) == unit.start(b.min)) {
        let start = unit.start(range[0].0.min);
        let total: u64 = range.iter().map(|(_, partition)| size(partition)).sum();
        let parts = shorter.first().map(|part| (length_s(*unit) / length_s(*part)).unsigned_abs());
        let is_written = written_s.is_some_and(|time_s| unit.start(time_s) == start);
        if is_written || parts.is_some_and(|parts| total >= target_size() / SMALL_DIVISOR * parts) {
            add_candidates(range, shorter, written_s, jobs);
            continue;
        }
        let is_finished = |partition: &TablePartition| partition.is_compacted && size(partition) >= target_size() / 2;
        let inputs =
            range.iter().filter(|(times, partition)| unit.start(times.max) == start && !is_finished(partition));
        let job_size_max = JOB_OUTPUTS_MAX * target_size();
        jobs.extend(batches(inputs.map(|(_, partition)| TablePartition::clone(partition)), job_size_max));
    }
}

/// Returns the usual length of a range in seconds.
fn length_s(unit: Granularity) -> i64 {
    match unit {
        Granularity::Hour => 3600,
        Granularity::Day => 86_400,
        Granularity::Month => 30 * 86_400,
        Granularity::Year => 365 * 86_400,
    }
}

impl TableEntry {
    /// Keeps the inputs of `job` in the earlier versions that cannot share its `outputs` with the current one.
    fn retain_inputs(&mut self, job: &CompactionJob, outputs: &[TablePartition]) {
        let sharing = self.schemas_with(&job.inputs).iter().take_while(|schema| schema.extends(&job.schema)).count();
        let index = self.history.changes.len().checked_sub(sharing);
        let change = index.and_then(|index| self.history.changes.get_mut(index));
        let Some(before) = change.and_then(|change| Arc::make_mut(change).before.as_mut()) else { return };
        for input in &job.inputs {
            if !before.added.remove(&input.metadata.id) {
                before.removed.push(TablePartition { stamp: None, ..input.clone() });
            }
        }
        before.removed.sort_by_key(|partition| partition.metadata.id);
        before.added.extend(outputs.iter().map(|output| output.metadata.id));
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::stats::{ColumnStats, PartitionStats};
    use overlay_core::table::TableDefinition;
    use overlay_core::{Date, PartitionId, observations};

    use super::super::{Author, ChangeId, PartitionWrite};
    use super::*;
    use crate::routing::KnownPartition;

    const SMALL_SIZE: u64 = TARGET_SIZE / SMALL_DIVISOR;

    fn dates(from: &str, to: &str) -> DateRange {
        DateRange { from: from.parse().unwrap(), to: to.parse().unwrap() }
    }

    fn partition(date: Date, digest: u128, rows: u64) -> TablePartition {
        let times = ColumnStats::Integers(Bounds { min: date.unix_seconds(), max: date.unix_seconds() });
        let stats = Some(PartitionStats::from_columns(rows, [(observations::TIME_COLUMN, times)]));
        let id = PartitionId { date, digest };
        TablePartition::new(KnownPartition { id, table_id: Default::default(), csv_bytes: 0, stats })
    }

    fn daily(from: &str, to: &str, rows: u64) -> Vec<TablePartition> {
        dates(from, to).days().map(|date| partition(date, 0, rows)).collect()
    }

    /// Returns the numbers of inputs and outputs of each job, such as `31>1 28>1`.
    fn jobs_of(name: &str, partitions: Vec<TablePartition>, retention: &str, teams: &[DateRange]) -> String {
        let author = Author::new("A".into(), "A".into(), ChangeId(1), 0);
        let write = PartitionWrite { partitions, ..PartitionWrite::new(observations::table()) };
        let catalog = TableCatalog::default();
        let catalog = catalog.with_committed(&catalog.write(name, write, &author).unwrap());
        let catalog = catalog.with_committed(&catalog.retain(name, retention.parse().ok(), &author).unwrap());
        let teams = teams.iter().map(|dates| (dates.from.compact().as_str().into(), *dates)).collect();
        describe(&catalog.compaction_jobs(name, &teams))
    }

    fn describe(jobs: &[CompactionJob]) -> String {
        Vec::from_iter(jobs.iter().map(|job| format!("{}>{}", job.inputs.len(), output_count(&job.inputs)))).join(" ")
    }

    fn jobs(partitions: Vec<TablePartition>) -> String {
        jobs_of("t", partitions, "off", &[])
    }

    #[test]
    fn short_tables_and_the_newest_range_are_left_alone() {
        assert_eq!(jobs(daily("2021-01-01", "2021-03-05", 10)), "");
        assert_eq!(jobs(daily("2021-01-01", "2021-03-06", 10)), "31>1 28>1");
        assert_eq!(jobs_of("restoring_1", daily("2021-01-01", "2021-03-06", 10), "off", &[]), "");
    }

    /// Returns a partition for each of `count` months from January 2021.
    fn monthly(count: usize, rows: u64) -> Vec<TablePartition> {
        let first_days = dates("2021-01-01", "2025-12-31").days().filter(|date| date.ymd().2 == 1);
        first_days.take(count).map(|date| partition(date, 0, rows)).collect()
    }

    /// Returns the jobs of a table that one change of `kind` has created.
    fn jobs_after(kind: ChangeKind, granularity: Granularity, partitions: Vec<TablePartition>) -> String {
        let definition = TableDefinition::clone(&observations::table());
        let schema = TableSchema::new(TableDefinition { granularity: Some(granularity), ..definition }).unwrap();
        let author = Author::new("A".into(), "A".into(), ChangeId(1), 0).doing(kind);
        let write = PartitionWrite { partitions, ..PartitionWrite::new(schema) };
        let catalog = TableCatalog::default();
        let catalog = catalog.with_committed(&catalog.write("t", write, &author).unwrap());
        describe(&catalog.compaction_jobs("t", &BTreeMap::new()))
    }

    #[test]
    fn a_small_sensor_table_keeps_one_partition_per_year_and_its_newest_month() {
        let sensor_jobs = |partitions| jobs_after(ChangeKind::Live, Granularity::Month, partitions);
        assert_eq!(sensor_jobs(monthly(60, 1)), "12>1 12>1 12>1 12>1 11>1");
        assert_eq!(sensor_jobs(monthly(2, 1)), "");
        assert_eq!(sensor_jobs(monthly(4, TARGET_SIZE / 4 - 1)), "3>1");
        assert_eq!(sensor_jobs(monthly(4, TARGET_SIZE / 4)), "");
        let mut with_late_row = monthly(2, 1);
        with_late_row.push(partition("2021-01-01".parse().unwrap(), 1, 1));
        assert_eq!(sensor_jobs(with_late_row), "");

        assert_eq!(jobs_after(ChangeKind::Import, Granularity::Month, monthly(60, 1)), "");
        assert_eq!(jobs_after(ChangeKind::Live, Granularity::Day, daily("2021-01-01", "2021-03-05", 1)), "");
    }

    #[test]
    fn the_longest_range_with_small_parts_is_merged() {
        let with_later_row = |mut partitions: Vec<TablePartition>| {
            partitions.extend(daily("2022-01-01", "2022-01-01", 1));
            jobs(partitions)
        };
        assert_eq!(with_later_row(daily("2021-01-01", "2021-02-17", SMALL_SIZE / 4 - 1)), "48>3");
        assert_eq!(with_later_row(daily("2021-01-01", "2021-02-17", SMALL_SIZE / 4)), "31>2 17>1");
        assert_eq!(with_later_row(daily("2021-04-01", "2021-04-30", SMALL_SIZE - 1)), "30>7");
        assert_eq!(with_later_row(daily("2021-04-01", "2021-04-30", SMALL_SIZE)), "");
        assert_eq!(with_later_row(daily("2021-04-01", "2021-04-05", 1)), "5>1");
        assert_eq!(with_later_row(daily("2021-04-01", "2021-04-04", 1)), "");
    }

    #[test]
    fn only_changed_tables_are_searched_again() {
        let author = Author::new("A".into(), "A".into(), ChangeId(1), 0);
        let with_table = |catalog: &TableCatalog, name: &str| {
            let partitions = daily("2021-01-01", "2021-03-06", 10);
            let write = PartitionWrite { partitions, ..PartitionWrite::new(observations::table()) };
            Arc::new(catalog.with_committed(&catalog.write(name, write, &author).unwrap()))
        };
        let sizes = |due: &DueJobs| Vec::from_iter(due.jobs().map(|job| job.inputs.len()));
        let mut due = DueJobs::default();
        let first = with_table(&TableCatalog::default(), "a");
        due.update(Arc::clone(&first), &BTreeMap::new());
        assert_eq!(sizes(&due), [31, 28]);

        // The team's dates divide January, and so reveal which tables were searched.
        let teams = BTreeMap::from([(Team::from("green"), dates("2021-01-11", "2021-12-31"))]);
        let second = with_table(&first, "b");
        due.update(Arc::clone(&second), &teams);
        assert_eq!(sizes(&due), [31, 28, 10, 21, 28]);
        let retained = second.retain("b", "299d".parse().ok(), &author).unwrap();
        let third = Arc::new(second.with_committed(&retained));
        due.update(Arc::clone(&third), &teams);
        assert_eq!(sizes(&due), [31, 28]);
        due.update(Arc::new(third.with_committed(&third.remove("a", &author).unwrap())), &teams);
        assert_eq!(due.jobs().count(), 0);
    }

    #[test]
    fn jobs_respect_teams_and_retention() {
        let days = || daily("2021-01-01", "2021-03-06", 10);
        assert_eq!(jobs_of("t", days(), "off", &[dates("2021-01-11", "2021-01-17")]), "10>1 7>1 14>1 28>1");
        let mut stated = days();
        stated[9].team = Some("green".into());
        assert_eq!(jobs(stated), "9>1 21>1 28>1");
        assert_eq!(jobs_of("t", days(), "300d", &[]), "31>1 28>1");
        assert_eq!(jobs_of("t", days(), "299d", &[]), "");
    }

    #[test]
    fn a_large_range_is_cut_once_in_jobs_of_bounded_size() {
        let day_of = |count: u128, change: fn(&mut TablePartition)| {
            let date = "2021-01-01".parse().unwrap();
            let mut partitions: Vec<_> = (0..count).map(|digest| partition(date, digest, TARGET_SIZE)).collect();
            partitions.iter_mut().for_each(change);
            partitions.extend(daily("2021-01-02", "2021-01-02", 1));
            jobs(partitions)
        };
        assert_eq!(day_of(19, |_| {}), "8>8 8>8 3>3");
        assert_eq!(day_of(19, |partition| partition.is_compacted = true), "");
        assert_eq!(day_of(5, |partition| partition.metadata.csv_bytes = 2 * ROW_BYTES * TARGET_SIZE), "4>8");
        let outputs = |rows| output_count(&daily("2021-01-01", "2021-01-01", rows));
        assert_eq!([single_size_max(), single_size_max() + 1].map(outputs), [1, 2]);
    }
}

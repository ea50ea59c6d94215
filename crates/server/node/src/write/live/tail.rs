//! Holds the logged rows of each table in memory until they are flushed, and adds them to the snapshots of queries.
//!
//! A *tail* consists of *runs*: sorted, immutable partitions that exist only on the Leader. Each group of writes adds
//! one, and small runs are merged in size tiers. Scans and coverage treat a run like any other partition.
//!
//! Runs have only the rows with new keys. Rows that replace others are kept beside them as *updates*, which
//! [`super::patches`] shows to queries. Invariant: the key of an update is in exactly one run or partition.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use arrow::array::RecordBatch;
use arrow::error::ArrowError;
use overlay_cluster::routing::TableId;
use overlay_cluster::tables::{ClosedLog, TableLog};
use overlay_core::api::response::{LOST_CODE, MissingPartition};
use overlay_core::api::status::LOG_GAP_DATE;
use overlay_core::ids::join_ids;
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_core::stats::Bounds;
use overlay_core::{Date, PartitionId, TableSchema, Team};
use overlay_engine::storage::store::{MemoryPartition, Store};
use overlay_membership::Membership;
use overlay_membership::catalog_snapshot::CatalogSnapshot;
use overlay_storage::log::Changes;
use overlay_storage::rows::{sort_rows, time_ranges};
use overlay_storage::{Partition, ZONE_ROWS, batch_stats};
use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

use super::gaps::{self, log_partition};
use super::lookup::{PartitionLoader, SortedRows};
use super::patches::{Patch, PatchCache, PatchError, TableUpdates, Updates};
use super::tiers::{MERGED_RUNS, is_trickle, merge_newest, plan_merge, trickle_start};

/// The number of rows from which the writer encodes a run. Most smaller ones are merged before any query needs them.
const ENCODED_RUN_ROWS: usize = MERGED_RUNS * MERGED_RUNS;
/// The partition that stands for the rows that a named version of a table may lack. It has no replica.
pub(crate) const VERSION_GAP: PartitionId = PartitionId { date: Date::NONE, digest: u128::MAX };

/// The tails of all logs that this node writes or has recovered.
pub struct Tails {
    membership: Arc<Membership>,
    store: Arc<Store>,
    by_log: Mutex<BTreeMap<u64, Arc<Tail>>>,
    /// The logs that were recovered without an intact copy. Locked after `by_log`.
    with_gap: Mutex<BTreeMap<u64, ClosedLog>>,
    /// The tables that have [lost](PinnedTable::lost) rows, each with its lost partitions other than gaps.
    lost: Mutex<BTreeMap<String, BTreeSet<PartitionId>>>,
    runs_built: AtomicU64,
}

/// The segments of one log, as they were published.
struct Tail {
    segments: Vec<Segment>,
    /// Built by the first query, so that later ones do not visit the runs until the table is written again.
    pinned: Mutex<Option<Arc<PinnedTail>>>,
}

/// The runs of a [`Tail`], as queries read them.
struct PinnedTail {
    /// The first segment that is not in `flushed`.
    first_segment: u64,
    /// The table's partitions without the runs.
    flushed: Arc<Vec<PinnedPartition>>,
    /// The table's partitions with the runs.
    partitions: Arc<Vec<PinnedPartition>>,
    runs: BTreeMap<PartitionId, Arc<MemoryPartition>>,
    /// Identifies `runs`.
    digest: u128,
}

/// The rows of one segment of a log. Cheap to clone.
#[derive(Clone)]
pub(super) struct Segment {
    pub number: u64,
    /// The runs of each time range, by its start in Unix seconds.
    runs: BTreeMap<i64, Vec<Run>>,
    /// The updates of each time range, oldest first.
    updates: BTreeMap<i64, Vec<Updates>>,
    /// Serves all segments from this one on, so that a flush ends it.
    patch_cache: Arc<PatchCache>,
    /// The size of the records.
    pub bytes: usize,
    /// The Unix times in seconds of the rows that this process has appended.
    pub times_s: Option<Bounds<i64>>,
    pub created_at: Instant,
    /// See [`Author::arrival_ms`](overlay_cluster::tables::Author::arrival_ms). `None` without rows.
    pub arrival_ms: Option<(u64, u64)>,
}

#[derive(Clone)]
struct Run {
    rows: Arc<SortedRows>,
    partition: LazyPartition,
}

/// A partition that is encoded when it is first used.
#[derive(Clone)]
struct LazyPartition(Arc<LazyLock<Arc<MemoryPartition>, EncodeRun>>);

type EncodeRun = Box<dyn FnOnce() -> Arc<MemoryPartition> + Send>;

impl Deref for LazyPartition {
    type Target = Arc<MemoryPartition>;

    fn deref(&self) -> &Arc<MemoryPartition> {
        LazyLock::force(&*self.0)
    }
}

/// The rows that are logged but not flushed.
#[derive(Debug, Clone, Copy, Default)]
pub struct TailMetrics {
    pub rows: u64,
    /// Their size in the logs.
    pub bytes: u64,
    /// The time since the oldest was logged or recovered.
    pub age: Duration,
}

/// The partitions and the tails of all tables at one point in time.
pub struct QuerySnapshot {
    pub catalog: Arc<CatalogSnapshot>,
    /// The tables of `catalog`, with their runs.
    pub tables: Arc<Vec<PinnedTable>>,
    /// The tails that have runs. They keep those in the store.
    tails: Vec<(TableId, Arc<PinnedTail>)>,
    /// The partitions of `tables` that stand for others with updated rows.
    patches: BTreeMap<PartitionId, Patch>,
    /// The logs whose rows this node lacks. Each is listed as a partition that has no replica.
    missing_logs: BTreeMap<PartitionId, (TableId, TableLog)>,
    /// Those of `missing_logs` that were recovered without an intact copy.
    gaps: BTreeMap<PartitionId, ClosedLog>,
    /// The Unix times in milliseconds between which the rows of each tail arrived. The first is 0 if it is unknown.
    pub arrivals_ms: BTreeMap<TableId, (u64, u64)>,
    /// Why `tables` may lack acknowledged rows, as when a version is older than the time for which the query names it.
    pub stale_reasons: Vec<String>,
}

impl Tail {
    /// Adds the runs from `first_segment` on to the partitions `flushed`, and lets scans find them in `store`.
    fn pin(&self, flushed: &Arc<Vec<PinnedPartition>>, first_segment: u64, store: &Store) -> Arc<PinnedTail> {
        let mut cached = self.pinned.lock();
        if let Some(pinned) = cached.as_ref()
            && pinned.first_segment == first_segment
            && Arc::ptr_eq(&pinned.flushed, flushed)
        {
            return Arc::clone(pinned);
        }
        let unflushed = self.segments.iter().filter(|segment| segment.number >= first_segment);
        let mut runs = BTreeMap::new();
        let mut partitions = flushed.to_vec();
        for Run { partition, .. } in unflushed.flat_map(|segment| segment.runs.values().flatten()) {
            runs.insert(partition.id, Arc::clone(partition));
            let position = partitions.partition_point(|other| other.id < partition.id);
            partitions.insert(position, PinnedPartition { id: partition.id, stats: Some(partition.stats.clone()) });
        }
        store.lend(runs.values());
        let digest = runs.keys().map(|id| id.digest).fold(0, with_digest);
        let flushed = Arc::clone(flushed);
        let pinned = Arc::new(PinnedTail { first_segment, flushed, partitions: Arc::new(partitions), runs, digest });
        *cached = Some(Arc::clone(&pinned));
        pinned
    }
}

impl Segment {
    pub fn new(number: u64) -> Segment {
        Segment {
            number,
            runs: BTreeMap::new(),
            updates: BTreeMap::new(),
            patch_cache: Arc::default(),
            bytes: 0,
            times_s: None,
            created_at: Instant::now(),
            arrival_ms: None,
        }
    }

    /// Returns the number of new and updated rows.
    pub fn rows(&self) -> usize {
        let runs = self.runs.values().flatten().map(|run| &run.rows);
        runs.chain(self.updates().map(|updates| &updates.rows)).map(|sorted| sorted.rows.num_rows()).sum()
    }

    pub fn time_range_starts(&self) -> impl Iterator<Item = i64> {
        self.runs.keys().chain(self.updates.keys().filter(|start| !self.runs.contains_key(*start))).copied()
    }

    /// Returns the updates. Those of one key are in order.
    pub fn updates(&self) -> impl Iterator<Item = &Updates> {
        self.updates.values().flatten()
    }

    /// Like [`Segment::updates`], each with the start of its time range in Unix seconds.
    pub fn updates_by_range(&self) -> impl Iterator<Item = (i64, &SortedRows)> {
        self.updates.iter().flat_map(|(start, updates)| updates.iter().map(|updates| (*start, &*updates.rows)))
    }

    /// Returns the rows with new keys, each batch with the start of its time range in Unix seconds.
    pub fn new_rows(&self) -> impl Iterator<Item = (i64, &RecordBatch)> {
        self.runs.iter().flat_map(|(start, runs)| runs.iter().map(|run| (*start, &run.rows.rows)))
    }

    /// Returns the number of values that adding `changes` sorts, at most.
    pub fn cells_to_add(&self, changes: &Changes) -> usize {
        let runs = self.runs.values().map(|runs| plan_merge(runs, |run| &run.rows, &changes.inserted).1);
        let updates = self.updates.values().map(|updates| plan_merge(updates, |it| &it.rows, &changes.updated).1);
        let rows =
            runs.max().unwrap_or(changes.inserted.num_rows()) + updates.max().unwrap_or(changes.updated.num_rows());
        rows * changes.inserted.num_columns()
    }
}

/// Returns all runs of `segments`, and then their updates. Of the rows with one key, the last is the current one.
pub(super) fn sorted_rows(segments: &[Segment]) -> Vec<Arc<SortedRows>> {
    let runs = segments.iter().flat_map(|segment| segment.runs.values().flatten()).map(|run| &run.rows);
    runs.chain(segments.iter().flat_map(Segment::updates).map(|updates| &updates.rows)).cloned().collect()
}

/// Returns the times between which the rows of all `segments` arrived.
pub(super) fn arrival_ms<'a>(segments: impl Iterator<Item = &'a Segment>) -> Option<(u64, u64)> {
    segments.filter_map(|segment| segment.arrival_ms).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

impl Tails {
    pub fn new(membership: Arc<Membership>, store: Arc<Store>) -> Tails {
        Tails {
            membership,
            store,
            by_log: Mutex::default(),
            with_gap: Mutex::default(),
            lost: Mutex::default(),
            runs_built: AtomicU64::new(0),
        }
    }

    /// Adds changes to a segment. Queries do not see them until it is [published](Self::publish).
    pub(super) fn add(&self, segment: &mut Segment, schema: &TableSchema, changes: &Changes) -> Result<(), ArrowError> {
        let now = self.membership.unix_ms();
        let is_rare = segment.arrival_ms.is_some_and(|earlier| is_trickle(earlier, now));
        segment.arrival_ms = Some(segment.arrival_ms.map_or((now, now), |(first, last)| (first, last.max(now))));
        for (start, mut rows) in time_ranges(schema, &changes.inserted)? {
            let runs = segment.runs.entry(start).or_default();
            let mut encoded_rows_min = ENCODED_RUN_ROWS;
            if is_rare {
                let sizes = Vec::from_iter(runs.iter().map(|run| run.rows.rows.num_rows()));
                if let Some(first) = trickle_start(&sizes, rows.num_rows(), rows.num_columns()) {
                    let merged = Vec::from_iter(runs.drain(first..).map(|run| run.rows.rows.clone()).chain([rows]));
                    rows = sort_rows(schema, &merged)?;
                    // The next write usually replaces this run before a query needs it.
                    encoded_rows_min = ENCODED_RUN_ROWS.max(rows.num_rows() + 1);
                }
            }
            let rows = merge_newest(schema, runs, |run| &run.rows, rows)?;
            let run = self.build_run(schema, start, rows);
            if run.rows.rows.num_rows() >= encoded_rows_min {
                let _ = LazyLock::force(&*run.partition.0);
            }
            runs.push(run);
        }
        for (start, rows) in time_ranges(schema, &changes.updated)? {
            let updates = segment.updates.entry(start).or_default();
            let rows = Arc::new(SortedRows::new(schema, merge_newest(schema, updates, |it| &it.rows, rows)?));
            updates.push(Updates { rows, sequence: self.runs_built.fetch_add(1, Ordering::Relaxed) });
        }
        Ok(())
    }

    fn build_run(&self, schema: &TableSchema, start: i64, rows: RecordBatch) -> Run {
        // Caches rely on equal ids meaning equal rows, also across processes.
        let number = self.runs_built.fetch_add(1, Ordering::Relaxed);
        let digest = u128::from(self.membership.nonce()) << 64 | u128::from(number);
        let id = PartitionId { date: Date::from_unix_seconds(start).unwrap_or(Date::NONE), digest };
        let sorted = Arc::new(SortedRows::new(schema, rows.clone()));
        let schema = schema.clone();
        let encode: EncodeRun = Box::new(move || {
            let stats = batch_stats(&schema, &rows);
            let partition = Partition { id, schema, batch: rows, zone_rows: ZONE_ROWS, csv_bytes: 0, stats };
            Arc::new(MemoryPartition::new(&partition))
        });
        Run { rows: sorted, partition: LazyPartition(Arc::new(LazyLock::new(encode))) }
    }

    /// Replaces the segments of a log that queries see.
    pub(super) fn publish(&self, log: u64, segments: Vec<Segment>) {
        let tail = Arc::new(Tail { segments, pinned: Mutex::default() });
        let _previous = self.by_log.lock().insert(log, tail);
    }

    /// Makes queries report that a log lacks rows, even before the catalog has its gap. Call it before publishing.
    pub(super) fn mark_gap(&self, closed: ClosedLog) {
        self.with_gap.lock().insert(closed.log.id, closed);
    }

    pub(super) fn set_lost(&self, lost: BTreeMap<String, BTreeSet<PartitionId>>) {
        *self.lost.lock() = lost;
    }

    pub(super) fn remove(&self, log: u64) {
        let _previous = self.by_log.lock().remove(&log);
        self.with_gap.lock().remove(&log);
    }

    /// Returns the number of logs.
    pub(super) fn count(&self) -> usize {
        self.by_log.lock().len()
    }

    pub fn metrics(&self) -> TailMetrics {
        let mut metrics = TailMetrics::default();
        for segment in self.by_log.lock().values().flat_map(|tail| &tail.segments) {
            metrics.rows += segment.rows() as u64;
            metrics.bytes += segment.bytes as u64;
            metrics.age = metrics.age.max(segment.created_at.elapsed());
        }
        metrics
    }

    /// Returns a snapshot that has every acknowledged row. Without `includes_runs`, it has those that were flushed.
    pub fn snapshot(&self, includes_runs: bool) -> QuerySnapshot {
        // A segment is dropped only after the catalog has its rows, so the catalog must not be read first.
        let by_log = self.by_log.lock();
        let catalog = self.membership.catalog().snapshot();
        let published = Vec::from_iter(catalog.logs().iter().map(|(_, log)| by_log.get(&log.id).cloned()));
        let mut missing_logs = BTreeMap::new();
        let mut gaps = BTreeMap::new();
        let with_gap = self.with_gap.lock();
        let unclosed = catalog.logs().iter().filter(|(_, log)| with_gap.contains_key(&log.id));
        for (table_id, log) in catalog.gaps().iter().chain(unclosed) {
            missing_logs.insert(log_partition(*table_id, log), (*table_id, log.clone()));
            let state = with_gap.get(&log.id).filter(|_| catalog.logs().iter().any(|(_, open)| open.id == log.id));
            let state = state.cloned().unwrap_or_else(|| gaps::state(&catalog, *table_id, log));
            gaps.insert(log_partition(*table_id, log), state);
        }
        drop(with_gap);
        drop(by_log);

        let mut tables = Arc::clone(catalog.tables());
        let mut tails = Vec::new();
        let mut arrivals_ms = BTreeMap::new();
        let mut updated_tables = Vec::new();
        for ((table_id, log), tail) in catalog.logs().iter().zip(published) {
            let Some(tail) = tail else {
                gaps.remove(&log_partition(*table_id, log));
                missing_logs.insert(log_partition(*table_id, log), (*table_id, log.clone()));
                continue;
            };
            // The side of a conflict cannot be flushed.
            if !includes_runs && !catalog.table_name(*table_id).contains('@') {
                continue;
            }
            let unflushed = tail.segments.iter().filter(|segment| segment.number >= log.first_segment);
            arrivals_ms.extend(arrival_ms(unflushed.clone()).map(|times| (*table_id, times)));
            let updates = Vec::from_iter(unflushed.clone().flat_map(Segment::updates).cloned());
            if let Some(first) = unflushed.clone().next().filter(|_| !updates.is_empty()) {
                updated_tables.push(TableUpdates {
                    table_id: *table_id,
                    updates,
                    cache: Arc::clone(&first.patch_cache),
                });
            }
            let pinned = tail.pin(&tables[table_id.0 as usize].partitions, log.first_segment, &self.store);
            if !pinned.runs.is_empty() {
                Arc::make_mut(&mut tables)[table_id.0 as usize].partitions = Arc::clone(&pinned.partitions);
                tails.push((*table_id, pinned));
            }
        }
        let mut patches = BTreeMap::new();
        for updates in updated_tables {
            let table = &mut Arc::make_mut(&mut tables)[updates.table_id.0 as usize];
            let partitions = Arc::make_mut(&mut table.partitions);
            for pinned in partitions.iter_mut() {
                if let Some(patch) = updates.patch(&table.schema, pinned, self.membership.nonce()) {
                    patches.insert(pinned.id, patch);
                }
            }
            partitions.sort_by_key(|pinned| pinned.id);
        }
        gaps::add_to_tables(&mut tables, &missing_logs, &gaps, &self.lost.lock());
        QuerySnapshot { catalog, tables, tails, patches, missing_logs, gaps, arrivals_ms, stale_reasons: Vec::new() }
    }

    /// Lets scans find the applied patches of a snapshot for as long as they exist. They already find its runs.
    pub fn serve(&self, snapshot: &QuerySnapshot) {
        self.store.lend(snapshot.patches.values().filter_map(|patch| patch.copy.as_ref()));
    }
}

fn with_digest(version: u128, digest: u128) -> u128 {
    xxh3_128([version.to_le_bytes(), digest.to_le_bytes()].as_flattened())
}

/// Returns the run `id` and its table, if it is in one of `tails`.
fn find_run<'a>(
    mut tails: impl Iterator<Item = &'a (TableId, Arc<PinnedTail>)>,
    id: &PartitionId,
) -> Option<(&'a TableId, &'a Arc<MemoryPartition>)> {
    tails.find_map(|(table_id, tail)| Some((table_id, tail.runs.get(id)?)))
}

impl QuerySnapshot {
    /// Extends [`CatalogSnapshot::version`] to the tails.
    pub fn version(&self) -> u128 {
        self.with_runs(self.catalog.version(), |_| true)
    }

    /// Extends [`CatalogSnapshot::version_of`] to the tails, and to the earlier versions that were added to `tables`.
    pub fn version_of(&self, table_ids: &BTreeSet<TableId>) -> u128 {
        let added = table_ids.iter().filter(|table_id| table_id.0 as usize >= self.catalog.tables().len());
        let added =
            added.filter_map(|table_id| table_id.get_in(&self.tables)).flat_map(|table| table.partitions.iter());
        let version = added.map(|partition| partition.id.digest).fold(self.catalog.version_of(table_ids), with_digest);
        self.with_runs(version, |table_id| table_ids.contains(table_id))
    }

    /// Extends [`CatalogSnapshot::data_version`] to the tails. Returns `None` while a log is missing.
    pub fn data_version(&self) -> Option<u128> {
        let version = self.catalog.data_version().filter(|_| self.missing_logs.is_empty())?;
        Some(self.with_runs(version, |_| true))
    }

    fn with_runs(&self, version: u128, includes: impl Fn(&TableId) -> bool) -> u128 {
        let tails = self.tails.iter().filter(|(table_id, _)| includes(table_id));
        let patches = self.patches.iter().filter(|(_, patch)| includes(&patch.table_id));
        tails.map(|(_, tail)| tail.digest).chain(patches.map(|(id, _)| id.digest)).fold(version, with_digest)
    }

    /// Applies the patches among `partitions`. One that fails has no replica, so queries report it as missing.
    ///
    /// # Errors
    /// Returns a table whose patches take too much memory. Flushing it helps.
    pub async fn apply_patches(
        &mut self,
        partitions: &[PartitionId],
        loader: &PartitionLoader,
        billed_team: Option<&Team>,
    ) -> Result<(), String> {
        let needed: BTreeSet<PartitionId> = self.patches.values().map(|patch| patch.original).collect();
        for id in partitions {
            let Some(patch) = self.patches.get_mut(id) else { continue };
            let tails = self.tails.iter().filter(|(table_id, _)| *table_id == patch.table_id);
            let run = find_run(tails, &patch.original).map(|(_, run)| Arc::clone(run));
            match patch.apply(*id, run, &needed, loader, billed_team).await {
                Ok(()) => {}
                Err(PatchError::Failed(error)) => tracing::debug!(%error, "cannot apply the updates of a partition"),
                Err(PatchError::TooLarge) => {
                    let name = self.catalog.table_name(patch.table_id);
                    return Err(name.split_once('@').map_or(name, |(table, _side)| table).to_owned());
                }
            }
        }
        Ok(())
    }

    /// Returns the number of rows in each current table, with its tail.
    pub fn table_rows(&self) -> BTreeMap<String, u64> {
        let current = self.tables.iter().filter(|table| table.is_current_table());
        let mut rows = BTreeMap::new();
        for table in current {
            let stored = table.partitions.iter().filter(|partition| !self.gaps.contains_key(&partition.id));
            rows.insert(table.name.to_string(), stored.filter_map(PinnedPartition::rows).sum());
        }
        rows
    }

    /// Returns the number of rows whose keys are not yet in a partition.
    pub fn unflushed_rows(&self) -> u64 {
        self.tails.iter().flat_map(|(_, tail)| tail.runs.values()).map(|run| run.stats.rows).sum()
    }

    /// Returns the Unix time in milliseconds of the newest row in a table's tail, if it has one.
    pub fn newest_unflushed_ms(&self, table: &str) -> Option<f64> {
        let (table_id, tail) = self.tails.iter().find(|(table_id, _)| self.catalog.table_name(*table_id) == table)?;
        let schema = &self.tables[table_id.0 as usize].schema;
        let bounds = tail.runs.values().filter_map(|run| run.stats.time_bounds(schema));
        bounds.map(|bounds| bounds.max).max().map(|seconds| seconds as f64 * 1e3)
    }

    /// Returns whether one of `partitions` is a patch.
    pub fn has_patches(&self, partitions: &[PartitionId]) -> bool {
        !self.patches.is_empty() && partitions.iter().any(|id| self.patches.contains_key(id))
    }

    /// Returns the partition that must be available for reading `id`: the original of a patch that was not applied.
    pub fn source_of(&self, id: PartitionId) -> PartitionId {
        self.patches.get(&id).filter(|patch| patch.copy.is_none()).map_or(id, |patch| patch.original)
    }

    /// Returns the total rows of those partitions that have statistics. Runs count if they belong to `table_ids`.
    pub fn total_rows(&self, partitions: &[PartitionId], table_ids: &BTreeSet<TableId>) -> u64 {
        let tails = Vec::from_iter(self.tails.iter().filter(|(table_id, _)| table_ids.contains(table_id)));
        let runs = partitions.iter().filter_map(|id| find_run(tails.iter().copied(), id));
        let patches = partitions.iter().filter_map(|id| self.patches.get(id));
        let stats = runs.map(|(_, run)| &run.stats).chain(patches.map(|patch| &patch.stats));
        self.catalog.total_rows(partitions) + stats.map(|stats| stats.rows).sum::<u64>()
    }

    /// Returns the tables whose open logs are missing in `partitions`, and with `includes_runs` those with runs there.
    pub fn unflushed_tables(&self, partitions: &[PartitionId], includes_runs: bool) -> BTreeSet<&str> {
        let table_of = |id: &PartitionId| {
            let of_missing_log = self.missing_logs.get(id).map(|(table_id, _)| table_id);
            if !includes_runs {
                return of_missing_log;
            }
            let of_patch = self.patches.get(id).map(|patch| &patch.table_id);
            find_run(self.tails.iter(), id).map(|(table_id, _)| table_id).or(of_patch).or(of_missing_log)
        };
        let is_closed =
            |id: &PartitionId| self.catalog.gaps().iter().any(|(table_id, log)| log_partition(*table_id, log) == *id);
        let flushable = partitions.iter().filter(|id| !is_closed(id));
        let names = flushable.filter_map(table_of).map(|table_id| self.catalog.table_name(*table_id));
        names.map(|name| name.split_once('@').map_or(name, |(table, _side)| table)).collect()
    }

    /// Describes the first missing log among `partitions`.
    pub fn missing_log(&self, partitions: &[PartitionId]) -> Option<String> {
        if partitions.contains(&VERSION_GAP) {
            let table = self.tables.iter().find(|table| table.partitions.iter().any(|it| it.id == VERSION_GAP))?;
            let name = table.name.split('@').next()?;
            let number = table.version?;
            return Some(format!(
                "version {number} of table {name:?} may lack rows, because one of its logs could not be read at that time"
            ));
        }
        let (id, (table_id, log)) = partitions.iter().find_map(|id| self.missing_logs.get_key_value(id))?;
        let table = self.catalog.table_name(*table_id);
        if let Some(gap) = self.gaps.get(id) {
            return Some(gap.describe(table));
        }
        Some(format!("the latest rows of table {table:?} are in a log on {}", join_ids(&log.nodes, ", ")))
    }

    /// Describes a gap in a result as lost rows or as a missing log, if it is either.
    pub fn explain_gap(&self, gap: &mut MissingPartition) {
        let Ok(id) = gap.partition.parse() else { return };
        if self.tables.iter().any(|table| table.lost.contains(&id)) {
            gap.code = LOST_CODE.to_owned();
        }
        if let Some(message) = self.missing_log(&[id]) {
            gap.date = LOG_GAP_DATE.to_owned();
            gap.message = message;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinned_tail_is_reused_until_its_table_changes() {
        let tail = Tail { segments: vec![Segment::new(1)], pinned: Mutex::default() };
        let store = Store::default();
        let flushed = Arc::new(Vec::new());
        let pinned = tail.pin(&flushed, 1, &store);
        assert!(Arc::ptr_eq(&pinned, &tail.pin(&flushed, 1, &store)));
        assert_eq!(tail.pin(&flushed, 2, &store).first_segment, 2);
        let imported = Arc::new(vec![PinnedPartition { id: VERSION_GAP, stats: None }]);
        assert_eq!(tail.pin(&imported, 2, &store).partitions.len(), 1);
    }
}

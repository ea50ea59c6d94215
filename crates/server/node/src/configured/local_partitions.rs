//! Lists and loads the partitions of one dataset on this host.
//!
//! The source of the rows depends on which files exist for the node's dates:
//!
//! - With an up-to-date Parquet cache, the partition ids come from its manifest and the rows from its files.
//! - If the cache has none of the dates, the CSV files are hashed at startup, and each date is parsed when it is placed
//!   on this node. The ids and rows are the same as with a cache.
//! - A cache without CSV files is served without validation.
//! - A cache that is older than its CSV files would return stale rows, so the node fails to start and reports the
//!   changed file.
//!
//! While the node runs, only the commit of a cache's manifest signals a data change. CSV files have no commit point: a
//! file that is still being copied looks complete. A node without a cache therefore keeps the file list from its
//! startup until it restarts or a cache is committed at the configured location.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::{DateRange, PartitionId};
use overlay_ingest::{Dataset, encode_date, identify_date, parse_date};
use overlay_storage::manifest::FILE_NAME;
use overlay_storage::{Error, Layout, Partition, PartitionDir, PartitionReplica};
use parking_lot::{Mutex, RwLock};
use rayon::prelude::*;

pub use super::source::{DataSource, LocalDates, local_row_counts};
use overlay_cluster::routing::inventory::{KnownPartition, TableId};
use overlay_engine::storage::disk_partition::PartitionOnDisk;

use super::source::{RowSource, check_dataset_name};
use crate::partitions::{PartitionFiles, to_known_partition};
use overlay_config::DatasetConfig;

/// The partitions of one dataset on this host, for a date range. [`super::local_datasets`] has one of these for each
/// configured dataset.
pub struct LocalDataset {
    config: DatasetConfig,
    range: DateRange,
    /// The snapshot currently in use.
    snapshot: RwLock<Arc<LocalSnapshot>>,
    /// The stamp of the manifest that was last checked, whether or not its cache was adopted.
    checked_stamp: Mutex<Option<FileStamp>>,
}

/// A snapshot of the dataset's partitions.
pub(crate) struct LocalSnapshot {
    source: RowSource,
    in_range: Arc<Vec<KnownPartition>>,
    out_of_range: Vec<KnownPartition>,
    csv_file_counts: BTreeMap<PartitionId, u64>,
}

/// The modification time and size of a manifest. Every commit creates a new file, so this detects a commit without
/// reading it.
type FileStamp = (Option<SystemTime>, u64);

/// A cache that was committed after the one in use.
pub struct NewerSnapshot(LocalSnapshot);

impl NewerSnapshot {
    /// Returns the partitions in the range, with their statistics.
    pub fn partitions(&self) -> &[KnownPartition] {
        &self.0.in_range
    }

    pub(crate) fn snapshot(&self) -> &LocalSnapshot {
        &self.0
    }
}

impl LocalDataset {
    /// Finds the partitions of the range. Reads the cache's manifest, or the CSV files if it has none of the dates.
    pub fn open(config: &DatasetConfig, range: DateRange) -> Result<LocalDataset, Error> {
        let checked_stamp = manifest_stamp(&config.cache);
        let snapshot = match RowSource::find(config, range)? {
            RowSource::Cache { cache, is_verified } => LocalSnapshot::from_cache(cache, range, is_verified),
            RowSource::Csv { dataset, is_fallback } => LocalSnapshot::from_csv(dataset, range, is_fallback)?,
            RowSource::Absent => LocalSnapshot::absent(),
        };
        Ok(LocalDataset::new(config, range, snapshot, checked_stamp))
    }

    /// Creates an entry for a dataset that is absent from this host until a cache is committed here.
    pub fn absent(config: &DatasetConfig, range: DateRange) -> LocalDataset {
        LocalDataset::new(config, range, LocalSnapshot::absent(), None)
    }

    fn new(
        config: &DatasetConfig,
        range: DateRange,
        snapshot: LocalSnapshot,
        checked_stamp: Option<FileStamp>,
    ) -> LocalDataset {
        let snapshot = RwLock::new(Arc::new(snapshot));
        let checked_stamp = Mutex::new(checked_stamp);
        LocalDataset { config: config.clone(), range, snapshot, checked_stamp }
    }

    pub(crate) fn snapshot(&self) -> Arc<LocalSnapshot> {
        Arc::clone(&self.snapshot.read())
    }

    /// Returns the dataset's name.
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// Returns whether this host has neither the CSV files nor a cache.
    pub fn is_absent(&self) -> bool {
        self.source() == DataSource::Replicas
    }

    /// Returns the source of the rows.
    pub fn source(&self) -> DataSource {
        self.snapshot().source.kind()
    }

    /// Returns a note for the operator if the data source is unusual.
    pub fn source_warning(&self) -> Option<String> {
        self.source().warning(&self.config)
    }

    /// Returns the partitions in the range, ordered by date, with statistics if those are available before loading.
    pub fn partitions(&self) -> Arc<Vec<KnownPartition>> {
        Arc::clone(&self.snapshot().in_range)
    }

    /// Returns all of the dataset's partitions on this host, ordered by id. Those outside the range have only row and
    /// byte counts. The node reports them because some may be unassigned.
    pub fn all_partitions(&self) -> Vec<KnownPartition> {
        let snapshot = self.snapshot();
        let mut partitions: Vec<KnownPartition> =
            snapshot.in_range.iter().chain(&snapshot.out_of_range).cloned().collect();
        partitions.sort_by_key(|partition| partition.id);
        partitions
    }

    /// Returns the number of CSV files from which these partitions are built.
    pub fn csv_file_count(&self, ids: &[PartitionId]) -> u64 {
        let snapshot = self.snapshot();
        ids.iter().filter_map(|id| snapshot.csv_file_counts.get(id)).sum()
    }

    /// Loads a partition's rows. Returns `None` if this host does not have it.
    ///
    /// # Errors
    /// [`Error::FilesChanged`] if its CSV files have changed since they were listed.
    pub fn load(&self, id: &PartitionId) -> Result<Option<Partition>, Error> {
        self.snapshot().load(id)
    }

    /// Returns the cache if a new one has been committed since the last call. Each commit is returned once; if there is
    /// none, the call costs a single `stat`.
    ///
    /// The cache is not compared with its CSV files: even if those have changed again, the cache is newer than the data
    /// in use.
    ///
    /// # Errors
    /// Fails if the manifest is unusable. Later commits are still returned.
    pub fn poll_newer(&self) -> Result<Option<NewerSnapshot>, Error> {
        let stamp = manifest_stamp(&self.config.cache);
        {
            let mut checked_stamp = self.checked_stamp.lock();
            if stamp.is_none() || *checked_stamp == stamp {
                return Ok(None);
            }
            *checked_stamp = stamp;
        }
        let cache = match PartitionDir::open(&self.config.cache) {
            Ok(cache) => cache,
            Err(Error::NoCache { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        check_dataset_name(&cache, &self.config)?;
        // If only another team's dates were ingested, keep using the CSV files for this range.
        let uses_csv_files = self.source().is_csv() && !self.partitions().is_empty();
        if uses_csv_files && cache.manifest().partitions(self.range).next().is_none() {
            return Ok(None);
        }
        let is_verified = self.source() != DataSource::CacheOnly;
        Ok(Some(NewerSnapshot(LocalSnapshot::from_cache(Arc::new(cache), self.range, is_verified))))
    }

    /// Switches to the newer data.
    pub fn adopt(&self, newer: NewerSnapshot) {
        *self.snapshot.write() = Arc::new(newer.0);
    }
}

impl LocalSnapshot {
    fn from_cache(cache: Arc<PartitionDir>, range: DateRange, is_verified: bool) -> LocalSnapshot {
        let entries = || cache.manifest().partitions(range);
        let in_range = Arc::new(entries().map(to_known_partition).collect());
        let csv_file_counts = entries().map(|entry| (entry.id, entry.sources.len() as u64)).collect();
        let source = RowSource::Cache { cache, is_verified };
        LocalSnapshot { in_range, out_of_range: source.partitions_outside(range), csv_file_counts, source }
    }

    fn from_csv(dataset: Dataset, range: DateRange, is_fallback: bool) -> Result<LocalSnapshot, Error> {
        let dates: Vec<_> = dataset.dates(range).collect();
        let ids_and_sizes = dates.par_iter().map(|date| identify_date(&dataset, *date, Layout::default()));
        let ids_and_sizes = ids_and_sizes.collect::<Result<Vec<_>, Error>>()?;
        let csv_file_counts = ids_and_sizes.iter().map(|(id, _)| (*id, dataset.files(id.date).len() as u64)).collect();
        let partitions = ids_and_sizes.into_iter().map(|(id, csv_bytes)| KnownPartition {
            id,
            table_id: TableId::default(),
            // A partition too large to load must still be listed, and peers reject larger sizes.
            csv_bytes: csv_bytes.min(DAY_BYTES_MAX),
            stats: None,
        });
        let in_range = Arc::new(partitions.collect());
        let source = RowSource::Csv { dataset, is_fallback };
        Ok(LocalSnapshot { in_range, out_of_range: source.partitions_outside(range), csv_file_counts, source })
    }

    fn absent() -> LocalSnapshot {
        LocalSnapshot {
            source: RowSource::Absent,
            in_range: Arc::default(),
            out_of_range: Vec::new(),
            csv_file_counts: BTreeMap::new(),
        }
    }

    /// Reads a partition's file, even outside the range. Returns `None` if it is not on this host.
    pub(crate) fn read_replica(&self, id: &PartitionId) -> Result<Option<PartitionReplica>, Error> {
        match &self.source {
            RowSource::Cache { cache, .. } => {
                let entry = cache.manifest().entry(id);
                entry.map(|entry| PartitionReplica::from_dir(cache, entry)).transpose()
            }
            RowSource::Csv { dataset, .. } if self.csv_file_counts.contains_key(id) => {
                let replica = encode_date(dataset, id.date)?;
                if replica.id() == *id { Ok(Some(replica)) } else { Err(Error::FilesChanged { date: id.date }) }
            }
            RowSource::Csv { .. } | RowSource::Absent => Ok(None),
        }
    }
}

impl PartitionFiles for LocalSnapshot {
    fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk> {
        match &self.source {
            RowSource::Cache { cache, .. } => PartitionOnDisk::new(cache, *id),
            RowSource::Csv { .. } | RowSource::Absent => None,
        }
    }

    fn load(&self, id: &PartitionId) -> Result<Option<Partition>, Error> {
        match &self.source {
            RowSource::Cache { cache, .. } => {
                let entry = cache.manifest().entry(id);
                entry.map(|entry| cache.load(entry)).transpose()
            }
            RowSource::Csv { .. } if !self.csv_file_counts.contains_key(id) => Ok(None),
            RowSource::Csv { dataset, .. } => {
                let partition = parse_date(dataset, id.date, Layout::default())?.partition;
                if partition.id == *id { Ok(Some(partition)) } else { Err(Error::FilesChanged { date: id.date }) }
            }
            RowSource::Absent => Ok(None),
        }
    }
}

/// Returns the stamp of a cache's manifest, or `None` if there is no manifest.
fn manifest_stamp(cache: &Path) -> Option<FileStamp> {
    let metadata = std::fs::metadata(cache.join(FILE_NAME)).ok()?;
    Some((metadata.modified().ok(), metadata.len()))
}

#[cfg(test)]
#[path = "local_partitions_tests.rs"]
mod tests;

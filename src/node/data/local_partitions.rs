//! Which partitions of a data set this host knows, and getting them into memory.
//!
//! With a fresh Parquet cache the names come from its manifest and the rows from its files. Where the cache has none of
//! the dates, the CSV files are read instead: their digests give the same names at the start, and a date is parsed when
//! it is placed here, which gives the same rows. A host with a cache and no CSV files of the dates serves the cache as
//! it is. A cache that is older than its CSV is refused by name when a node starts: it would answer with yesterday's
//! rows.
//!
//! While the node runs, only the commit of a cache's manifest says that data changed. A tree of CSV files has no such
//! point: a file that is being copied looks like one that is done. So a node without a cache keeps to the files as they
//! were at its start, until it is started again or a cache is committed in the place it is configured for.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::{DateRange, PartitionId};
use overlay_ingest::manifest::FILE_NAME;
use overlay_ingest::schema::Layout;
use overlay_ingest::{Cache, Dataset, Error, Partition, PartitionCopy, identify_date, parse_date};
use parking_lot::{Mutex, RwLock};
use rayon::prelude::*;

pub use super::source::{DataSource, LocalDates, days_here};
use overlay_cluster::routing::inventory::{DatasetId, KnownPartition};
use overlay_engine::storage::disk_partition::PartitionOnDisk;

use super::read_partitions::RowFiles;
use super::source::{RowSource, check_name};
use crate::config::DatasetConfig;

/// A data set's days of some dates, as they lie on this host. Which data set of the configuration it is,
/// [`super::local_datasets`] knows.
pub struct LocalData {
    config: DatasetConfig,
    range: DateRange,
    /// What is in use.
    view: RwLock<Arc<View>>,
    /// The manifest that was looked at last, taken over or not.
    seen: Mutex<Option<FileStamp>>,
}

/// The partitions of one moment.
pub(crate) struct View {
    source: RowSource,
    known: Arc<Vec<KnownPartition>>,
    others: Vec<KnownPartition>,
    csv_files: BTreeMap<PartitionId, u64>,
}

/// What tells one committed manifest from another without reading it: every commit makes a new file.
type FileStamp = (Option<SystemTime>, u64);

/// A cache that was committed after the one in use.
pub struct NewerData(View);

impl NewerData {
    /// The partitions of the range, with their statistics.
    pub fn known(&self) -> &[KnownPartition] {
        &self.0.known
    }

    pub(crate) fn view(&self) -> &View {
        &self.0
    }
}

impl LocalData {
    /// Finds the partitions of the range. Reads the cache's manifest, or the CSV files if it has none of the dates.
    pub fn open(config: &DatasetConfig, range: DateRange) -> Result<LocalData, Error> {
        let seen = stamp(&config.cache);
        let view = match RowSource::find(config, range)? {
            RowSource::Cache { cache, checked } => View::cached(cache, range, checked),
            RowSource::Csv { dataset, is_fallback } => View::listed(dataset, range, is_fallback)?,
            RowSource::Absent => View::absent(),
        };
        Ok(LocalData::with(config, range, view, seen))
    }

    /// A data set that is not on this host, until a cache of it is committed here.
    pub fn absent(config: &DatasetConfig, range: DateRange) -> LocalData {
        LocalData::with(config, range, View::absent(), None)
    }

    fn with(config: &DatasetConfig, range: DateRange, view: View, seen: Option<FileStamp>) -> LocalData {
        let (view, seen) = (RwLock::new(Arc::new(view)), Mutex::new(seen));
        LocalData { config: config.clone(), range, view, seen }
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read())
    }

    /// The data set's name.
    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// Whether neither its files nor a cache are on this host.
    pub fn is_absent(&self) -> bool {
        self.source() == DataSource::Copies
    }

    /// Where the rows come from.
    pub fn source(&self) -> DataSource {
        self.view().source.kind()
    }

    /// What a person should know of where the rows come from; `None` if all is as usual.
    pub fn remark(&self) -> Option<String> {
        self.source().remark(&self.config)
    }

    /// The partitions of the range by date, with their statistics where they are known before the rows are read.
    pub fn known(&self) -> Arc<Vec<KnownPartition>> {
        Arc::clone(&self.view().known)
    }

    /// Every day of the data set on this host, by id: beside the partitions of the range all others, of which nothing
    /// is said but rows and bytes. A node tells of them although they are not its own, because some may be nobody's.
    pub fn all_days(&self) -> Vec<KnownPartition> {
        let view = self.view();
        let mut all: Vec<KnownPartition> = view.known.iter().chain(&view.others).cloned().collect();
        all.sort_by_key(|known| known.id);
        all
    }

    /// CSV files behind the partitions.
    pub fn csv_files(&self, ids: &[PartitionId]) -> u64 {
        let view = self.view();
        ids.iter().filter_map(|id| view.csv_files.get(id)).sum()
    }

    /// The rows of a known partition; `None` if this host does not know it. [`Error::FilesChanged`] if its CSV files
    /// are not those that were listed.
    pub fn load(&self, id: &PartitionId) -> Result<Option<Partition>, Error> {
        self.view().load(id)
    }

    /// The cache, if one was committed since the last look; each commit is given once. Cheap where there is none: one
    /// look at one file. That its CSV files may be newer still is no matter here: it is newer than what is in use.
    ///
    /// Errors: the manifest cannot be used. The next commit will be given again.
    pub fn newer(&self) -> Result<Option<NewerData>, Error> {
        let stamp = stamp(&self.config.cache);
        {
            let mut seen = self.seen.lock();
            if stamp.is_none() || *seen == stamp {
                return Ok(None);
            }
            *seen = stamp;
        }
        let cache = match Cache::open(&self.config.cache) {
            Ok(cache) => cache,
            Err(Error::NoCache { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        check_name(&cache, &self.config)?;
        // Another team's dates were ingested: nothing changes for those that were parsed here.
        let is_parsing = self.source().is_parsed() && !self.known().is_empty();
        if is_parsing && cache.manifest().partitions(self.range).next().is_none() {
            return Ok(None);
        }
        let checked = self.source() != DataSource::CacheAlone;
        Ok(Some(NewerData(View::cached(Arc::new(cache), self.range, checked))))
    }

    /// Uses this from now on.
    pub fn take_over(&self, newer: NewerData) {
        *self.view.write() = Arc::new(newer.0);
    }
}

impl View {
    fn cached(cache: Arc<Cache>, range: DateRange, checked: bool) -> View {
        let entries = || cache.manifest().partitions(range);
        let known = entries().map(|entry| KnownPartition {
            id: entry.id,
            dataset: DatasetId::default(),
            csv_bytes: entry.csv_bytes,
            stats: Some(entry.stats.clone()),
        });
        let known = Arc::new(known.collect());
        let csv_files = entries().map(|entry| (entry.id, entry.sources.len() as u64)).collect();
        let source = RowSource::Cache { cache, checked };
        View { known, others: source.days_outside(range), csv_files, source }
    }

    fn listed(dataset: Dataset, range: DateRange, is_fallback: bool) -> Result<View, Error> {
        let dates: Vec<_> = dataset.dates(range).collect();
        let listed = dates.par_iter().map(|date| identify_date(&dataset, *date, Layout::default()));
        let listed = listed.collect::<Result<Vec<_>, Error>>()?;
        let csv_files = listed.iter().map(|(id, _)| (*id, dataset.files(id.date).len() as u64)).collect();
        let known = listed.into_iter().map(|(id, csv_bytes)| KnownPartition {
            id,
            dataset: DatasetId::default(),
            // A day that is too large to be loaded is there all the same, and others take no larger number.
            csv_bytes: csv_bytes.min(DAY_BYTES_MAX),
            stats: None,
        });
        let (known, source) = (Arc::new(known.collect()), RowSource::Csv { dataset, is_fallback });
        Ok(View { known, others: source.days_outside(range), csv_files, source })
    }

    fn absent() -> View {
        View { source: RowSource::Absent, known: Arc::default(), others: Vec::new(), csv_files: BTreeMap::new() }
    }

    /// A copy of a partition, also of one outside of the range; `None` if it is not here.
    pub(crate) fn copy(&self, id: &PartitionId) -> Result<Option<PartitionCopy>, Error> {
        match &self.source {
            RowSource::Cache { cache, .. } => {
                let entry = cache.manifest().partition(id.date).filter(|entry| entry.id == *id);
                entry.map(|entry| PartitionCopy::of_cache(cache, entry)).transpose()
            }
            RowSource::Csv { dataset, .. } if self.csv_files.contains_key(id) => {
                let copy = PartitionCopy::of_csv(dataset, id.date)?;
                if copy.id() == *id { Ok(Some(copy)) } else { Err(Error::FilesChanged { date: id.date }) }
            }
            RowSource::Csv { .. } | RowSource::Absent => Ok(None),
        }
    }
}

impl RowFiles for View {
    fn on_disk(&self, id: &PartitionId) -> Option<PartitionOnDisk> {
        match &self.source {
            RowSource::Cache { cache, .. } => PartitionOnDisk::new(cache, *id),
            RowSource::Csv { .. } | RowSource::Absent => None,
        }
    }

    fn load(&self, id: &PartitionId) -> Result<Option<Partition>, Error> {
        match &self.source {
            RowSource::Cache { cache, .. } => {
                let entry = cache.manifest().partition(id.date).filter(|entry| entry.id == *id);
                entry.map(|entry| cache.load(entry)).transpose()
            }
            RowSource::Csv { .. } if !self.csv_files.contains_key(id) => Ok(None),
            RowSource::Csv { dataset, .. } => {
                let partition = parse_date(dataset, id.date, Layout::default())?.partition;
                if partition.id == *id { Ok(Some(partition)) } else { Err(Error::FilesChanged { date: id.date }) }
            }
            RowSource::Absent => Ok(None),
        }
    }
}

/// `None` if there is no manifest.
fn stamp(cache: &Path) -> Option<FileStamp> {
    let metadata = std::fs::metadata(cache.join(FILE_NAME)).ok()?;
    Some((metadata.modified().ok(), metadata.len()))
}

#[cfg(test)]
#[path = "local_partitions_tests.rs"]
mod tests;

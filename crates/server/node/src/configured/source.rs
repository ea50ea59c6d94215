//! Determines whether the rows of a date range come from a Parquet cache or from CSV files on this host, without
//! reading the rows.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use overlay_cluster::routing::inventory::{KnownPartition, TableId};
use overlay_config::DatasetConfig;
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::stats::PartitionStats;
use overlay_core::{Date, DateRange, PartitionId};
use overlay_ingest::Dataset;
use overlay_storage::manifest::FILE_NAME;
use overlay_storage::{Error, PartitionDir};

/// The maximum size of a row in memory: 5 columns of 8 bytes, 6 dictionary keys of 4 bytes, and 3 bytes of small
/// integers. If a site's rows are contiguous and have few distinct values, a row takes about an eighth of this; see
/// `overlay_columnar::zone_rows`.
pub(crate) const ROW_BYTES_MAX: u64 = 67;
/// The minimum ratio of CSV size to memory size; a CSV row has about 160 bytes. Used when the row count is unknown.
const CSV_TO_MEMORY_RATIO: u64 = 2;

/// Estimates the memory needed for partitions in bytes, excluding dictionaries.
pub fn estimate_memory_bytes(rows: Option<u64>, csv_bytes: u64) -> u64 {
    match rows {
        Some(rows) => rows.saturating_mul(ROW_BYTES_MAX),
        None => csv_bytes / CSV_TO_MEMORY_RATIO,
    }
}

/// An opened source of rows. [`DataSource`] describes it without the open files.
pub(crate) enum RowSource {
    /// A Parquet cache. `is_verified` is true if it was validated against the CSV files it was created from.
    Cache { cache: Arc<PartitionDir>, is_verified: bool },
    /// CSV files. `is_fallback` is true if a cache exists but its manifest is unusable.
    Csv { dataset: Dataset, is_fallback: bool },
    /// Neither a cache nor CSV files exist.
    Absent,
}

/// The source of a node's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataSource {
    /// The Parquet cache, validated against the local CSV files.
    Cache,
    /// The Parquet cache, without local CSV files for these dates to validate it against.
    CacheOnly,
    /// The CSV files, because there is no local cache for these dates.
    Csv,
    /// The CSV files, because the manifest of the local cache is corrupt.
    CsvFallback,
    /// Replicas that this node stores or fetches from other nodes, because the dataset is not on this host.
    Replicas,
}

impl DataSource {
    /// Returns whether loading requires parsing CSV.
    pub fn is_csv(self) -> bool {
        matches!(self, DataSource::Csv | DataSource::CsvFallback)
    }

    /// Returns a note for the operator, or `None` for the normal case of a validated cache.
    pub fn warning(self, config: &DatasetConfig) -> Option<String> {
        let cache = config.cache.display();
        match self {
            DataSource::Cache => None,
            DataSource::CacheOnly => Some(format!(
                "no CSV files in {}: serving the cache {cache} without validating it",
                config.root.display()
            )),
            DataSource::Csv => Some(format!("no cache in {cache}: parsing the CSV files")),
            DataSource::CsvFallback => Some(format!(
                "the cache in {cache} is unusable: parsing the CSV files; run `overlay doctor` for details"
            )),
            DataSource::Replicas => {
                Some(format!("no dataset in {}: serving replicas of its partitions", config.root.display()))
            }
        }
    }
}

impl fmt::Display for DataSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DataSource::Cache => "cache",
            DataSource::CacheOnly => "cache without CSV",
            DataSource::Csv => "CSV",
            DataSource::CsvFallback => "CSV instead of a corrupt cache",
            DataSource::Replicas => "replicas",
        })
    }
}

impl RowSource {
    /// Finds the source for a date range. Reads only the cache's manifest.
    pub fn find(config: &DatasetConfig, range: DateRange) -> Result<RowSource, Error> {
        let dataset = match Dataset::open(&config.root) {
            Ok(dataset) => Ok(dataset.with_name(&config.name)),
            Err(not_found @ (Error::NoSuchDirectory(_) | Error::NoDataDirectory(_) | Error::NoCsv { .. })) => {
                Err(not_found)
            }
            Err(error) => return Err(error),
        };
        let has_dates = |dataset: &Dataset| dataset.dates(range).next().is_some();
        let cache = match (PartitionDir::open(&config.cache), &dataset) {
            (Ok(cache), _) => Some(cache),
            (Err(Error::NoCache(_)), _) => None,
            // The CSV files contain the same rows as the cache.
            (Err(Error::BadManifest { .. }), Ok(dataset)) if has_dates(dataset) => {
                return Ok(RowSource::Csv { dataset: dataset.clone(), is_fallback: true });
            }
            (Err(error), _) => return Err(error),
        };
        if let Some(cache) = &cache {
            check_dataset_name(cache, config)?;
        }
        let cache_has_dates = |cache: &PartitionDir| cache.manifest().partitions(range).next().is_some();
        match (dataset, cache) {
            (Ok(dataset), Some(cache)) if has_dates(&dataset) && !cache_has_dates(&cache) => {
                Ok(RowSource::Csv { dataset, is_fallback: false })
            }
            (Ok(dataset), Some(cache)) if has_dates(&dataset) || !cache_has_dates(&cache) => {
                dataset.check_fresh(cache.manifest(), range)?;
                Ok(RowSource::Cache { cache: Arc::new(cache), is_verified: true })
            }
            (_, Some(cache)) => Ok(RowSource::Cache { cache: Arc::new(cache), is_verified: false }),
            (Ok(dataset), None) => Ok(RowSource::Csv { dataset, is_fallback: false }),
            (Err(not_found), None) => Err(not_found),
        }
    }

    /// Returns the partitions outside `range`, with the metadata that is available without reading them.
    pub fn partitions_outside(&self, range: DateRange) -> Vec<KnownPartition> {
        let is_outside = |date: &Date| !range.contains(*date);
        match self {
            RowSource::Cache { cache, .. } => {
                let entries = cache.manifest().partitions(DateRange::ALL).filter(|entry| is_outside(&entry.id.date));
                let stats_from_rows = |rows| Some(PartitionStats::from_row_count(rows));
                let partitions = entries.map(|entry| KnownPartition {
                    id: entry.id,
                    table_id: TableId::default(),
                    csv_bytes: entry.csv_bytes,
                    stats: stats_from_rows(entry.rows),
                });
                partitions.collect()
            }
            RowSource::Csv { dataset, .. } => {
                let unread_partition = |date: Date| KnownPartition {
                    id: PartitionId { date, digest: 0 },
                    table_id: TableId::default(),
                    // A partition that is too large to ingest still exists.
                    csv_bytes: dataset.csv_bytes(date).min(DAY_BYTES_MAX),
                    stats: None,
                };
                let partitions = dataset.dates(DateRange::ALL).filter(is_outside).map(unread_partition);
                partitions.filter(|partition| partition.csv_bytes > 0).collect()
            }
            RowSource::Absent => Vec::new(),
        }
    }

    pub fn kind(&self) -> DataSource {
        match self {
            RowSource::Cache { is_verified: true, .. } => DataSource::Cache,
            RowSource::Cache { is_verified: false, .. } => DataSource::CacheOnly,
            RowSource::Csv { is_fallback: false, .. } => DataSource::Csv,
            RowSource::Csv { is_fallback: true, .. } => DataSource::CsvFallback,
            RowSource::Absent => DataSource::Replicas,
        }
    }
}

/// Returns every date of the dataset on this host, with its row count if known, without reading any rows. The result is
/// empty if there is neither a usable cache nor CSV files.
pub fn local_row_counts(config: &DatasetConfig) -> BTreeMap<Date, Option<u64>> {
    let mut row_counts = BTreeMap::new();
    if let Ok(dataset) = Dataset::open(&config.root) {
        row_counts
            .extend(dataset.dates(DateRange::ALL).filter(|date| dataset.csv_bytes(*date) > 0).map(|date| (date, None)));
    }
    if let Ok(cache) = PartitionDir::open(&config.cache)
        && check_dataset_name(&cache, config).is_ok()
    {
        row_counts.extend(cache.manifest().partitions(DateRange::ALL).map(|entry| (entry.id.date, Some(entry.rows))));
    }
    row_counts
}

/// The dates of a range that are available on this host, determined without reading any rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalDates {
    pub source: DataSource,
    /// The dates, in ascending order.
    pub dates: Vec<Date>,
    /// The total row count, or `None` if it is unknown.
    pub rows: Option<u64>,
    pub csv_bytes: u64,
    /// The memory needed for all dates, excluding dictionaries. Estimated from the CSV size if the row count is
    /// unknown.
    pub memory_bytes: u64,
}

impl LocalDates {
    /// Inspects this host's files. Fails with any error that would prevent a node from starting.
    pub fn inspect(config: &DatasetConfig, range: DateRange) -> Result<LocalDates, Error> {
        let row_source = RowSource::find(config, range)?;
        let source = row_source.kind();
        let (dates, rows, csv_bytes) = match row_source {
            RowSource::Cache { cache, .. } => {
                let entries = || cache.manifest().partitions(range);
                let dates = entries().map(|entry| entry.id.date).collect();
                (dates, Some(entries().map(|entry| entry.rows).sum()), entries().map(|entry| entry.csv_bytes).sum())
            }
            RowSource::Csv { dataset, .. } => {
                let csv_bytes = dataset.dates(range).map(|date| dataset.csv_bytes(date)).sum();
                (dataset.dates(range).collect(), None, csv_bytes)
            }
            RowSource::Absent => (Vec::new(), None, 0),
        };
        Ok(LocalDates { source, dates, rows, csv_bytes, memory_bytes: estimate_memory_bytes(rows, csv_bytes) })
    }
}

/// Checks that the cache belongs to the configured dataset.
pub(crate) fn check_dataset_name(cache: &PartitionDir, config: &DatasetConfig) -> Result<(), Error> {
    if cache.manifest().dataset == config.name {
        return Ok(());
    }
    Err(Error::DatasetMismatch {
        path: config.cache.join(FILE_NAME),
        found: cache.manifest().dataset.clone(),
        required: config.name.clone(),
    })
}

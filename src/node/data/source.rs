//! Where the rows of some dates come from on this host, found without reading them: a Parquet cache or CSV files.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use overlay_cluster::routing::inventory::{DatasetId, KnownPartition};
use overlay_core::partition_id::DAY_BYTES_MAX;
use overlay_core::stats::PartitionStats;
use overlay_core::{Date, DateRange, PartitionId};
use overlay_ingest::manifest::FILE_NAME;
use overlay_ingest::{Cache, Dataset, Error};

use crate::config::DatasetConfig;

/// Bytes of a row in memory at most: 5 columns of 8 bytes, 6 dictionary keys of 4, and 3 bytes of small integers. Where
/// a site's rows stand together and its values are few it is about a quarter; see `columnar::zone_rows`.
pub(crate) const ROW_BYTES: u64 = 67;
/// Bytes of CSV for each byte in memory, at the least: a row has about 160. For what nobody has counted yet.
const CSV_BYTES_PER_BYTE: u64 = 2;

/// Bytes of memory for partitions, dictionaries apart.
pub fn memory_bytes(rows: Option<u64>, csv_bytes: u64) -> u64 {
    match rows {
        Some(rows) => rows.saturating_mul(ROW_BYTES),
        None => csv_bytes / CSV_BYTES_PER_BYTE,
    }
}

pub(crate) enum RowSource {
    /// `checked`: against the CSV files that it was made from.
    Cache { cache: Arc<Cache>, checked: bool },
    /// `is_fallback`: there is a cache, but its manifest cannot be used.
    Csv { dataset: Dataset, is_fallback: bool },
    /// There is neither.
    Absent,
}

/// Where the rows of a node come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataSource {
    /// The Parquet cache, made from the CSV files that are there.
    Cache,
    /// The Parquet cache; there are no CSV files of these dates here to compare it with.
    CacheAlone,
    /// The CSV files; there is no cache of these dates here.
    Csv,
    /// The CSV files; there is a cache here, but its manifest is damaged.
    CsvFallback,
    /// Copies that this node keeps, or gets from others; the data set is not on this host.
    Copies,
}

impl DataSource {
    /// Whether rows are parsed from text when they are loaded.
    pub fn is_parsed(self) -> bool {
        matches!(self, DataSource::Csv | DataSource::CsvFallback)
    }

    /// What a person should know of it; `None` if all is as usual.
    pub fn remark(self, config: &DatasetConfig) -> Option<String> {
        let cache = config.cache.display();
        match self {
            DataSource::Cache => None,
            DataSource::CacheAlone => {
                Some(format!("no CSV files in {}: the cache {cache} is served as it is", config.root.display()))
            }
            DataSource::Csv => Some(format!("no cache in {cache}: the CSV files are parsed")),
            DataSource::CsvFallback => {
                Some(format!("the cache in {cache} cannot be used: the CSV files are parsed; overlay doctor says more"))
            }
            DataSource::Copies => {
                Some(format!("no data set in {}: copies of its days are served", config.root.display()))
            }
        }
    }
}

impl fmt::Display for DataSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DataSource::Cache => "cache",
            DataSource::CacheAlone => "cache without CSV",
            DataSource::Csv => "CSV",
            DataSource::CsvFallback => "CSV instead of a damaged cache",
            DataSource::Copies => "copies",
        })
    }
}

impl RowSource {
    /// Where the rows of the range are to come from; nothing is read but the cache's manifest.
    pub fn find(config: &DatasetConfig, range: DateRange) -> Result<RowSource, Error> {
        let dataset = match Dataset::open(&config.root) {
            Ok(dataset) => Ok(dataset.named(&config.name)),
            Err(absent @ (Error::NoSuchFolder(_) | Error::NoDataFolder(_) | Error::NoCsv { .. })) => Err(absent),
            Err(error) => return Err(error),
        };
        let has_dates = |dataset: &Dataset| dataset.dates(range).next().is_some();
        let cache = match (Cache::open(&config.cache), &dataset) {
            (Ok(cache), _) => Some(cache),
            (Err(Error::NoCache(_)), _) => None,
            // The files that it was made from say the same.
            (Err(Error::BadManifest { .. }), Ok(dataset)) if has_dates(dataset) => {
                return Ok(RowSource::Csv { dataset: dataset.clone(), is_fallback: true });
            }
            (Err(error), _) => return Err(error),
        };
        if let Some(cache) = &cache {
            check_name(cache, config)?;
        }
        let caches_dates = |cache: &Cache| cache.manifest().partitions(range).next().is_some();
        match (dataset, cache) {
            (Ok(dataset), Some(cache)) if has_dates(&dataset) && !caches_dates(&cache) => {
                Ok(RowSource::Csv { dataset, is_fallback: false })
            }
            (Ok(dataset), Some(cache)) if has_dates(&dataset) || !caches_dates(&cache) => {
                cache.manifest().check_fresh(&dataset, range)?;
                Ok(RowSource::Cache { cache: Arc::new(cache), checked: true })
            }
            (_, Some(cache)) => Ok(RowSource::Cache { cache: Arc::new(cache), checked: false }),
            (Ok(dataset), None) => Ok(RowSource::Csv { dataset, is_fallback: false }),
            (Err(absent), None) => Err(absent),
        }
    }

    /// The days that are not in the range, as far as they are known without reading them.
    pub fn days_outside(&self, range: DateRange) -> Vec<KnownPartition> {
        let is_outside = |date: &Date| !range.contains(*date);
        match self {
            RowSource::Cache { cache, .. } => {
                let entries = cache.manifest().partitions(DateRange::ALL).filter(|entry| is_outside(&entry.id.date));
                let counted = |rows| Some(PartitionStats::of_rows(rows));
                let known = entries.map(|entry| KnownPartition {
                    id: entry.id,
                    dataset: DatasetId::default(),
                    csv_bytes: entry.csv_bytes,
                    stats: counted(entry.rows),
                });
                known.collect()
            }
            RowSource::Csv { dataset, .. } => {
                let unread = |date: Date| KnownPartition {
                    id: PartitionId { date, digest: 0 },
                    dataset: DatasetId::default(),
                    // A day that is too large to be ingested is there all the same.
                    csv_bytes: dataset.csv_bytes(date).min(DAY_BYTES_MAX),
                    stats: None,
                };
                let known = dataset.dates(DateRange::ALL).filter(is_outside).map(unread);
                known.filter(|known| known.csv_bytes > 0).collect()
            }
            RowSource::Absent => Vec::new(),
        }
    }

    pub fn kind(&self) -> DataSource {
        match self {
            RowSource::Cache { checked: true, .. } => DataSource::Cache,
            RowSource::Cache { checked: false, .. } => DataSource::CacheAlone,
            RowSource::Csv { is_fallback: false, .. } => DataSource::Csv,
            RowSource::Csv { is_fallback: true, .. } => DataSource::CsvFallback,
            RowSource::Absent => DataSource::Copies,
        }
    }
}

/// Every day of the data set on this host, found without reading it, with its rows where they are counted. None where
/// there is neither a cache nor CSV files that can be used.
pub fn days_here(config: &DatasetConfig) -> BTreeMap<Date, Option<u64>> {
    let mut days = BTreeMap::new();
    if let Ok(dataset) = Dataset::open(&config.root) {
        days.extend(dataset.dates(DateRange::ALL).filter(|date| dataset.csv_bytes(*date) > 0).map(|date| (date, None)));
    }
    if let Ok(cache) = Cache::open(&config.cache)
        && check_name(&cache, config).is_ok()
    {
        days.extend(cache.manifest().partitions(DateRange::ALL).map(|entry| (entry.id.date, Some(entry.rows))));
    }
    days
}

/// The dates of a range that are on this host, found without reading them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalDates {
    pub source: DataSource,
    /// Ascending.
    pub dates: Vec<Date>,
    /// `None` where nobody has counted.
    pub rows: Option<u64>,
    pub csv_bytes: u64,
    /// For all of them, dictionaries apart; an estimate where nobody has counted.
    pub memory_bytes: u64,
}

impl LocalDates {
    /// Looks; fails for what would keep a node from starting.
    pub fn look(config: &DatasetConfig, range: DateRange) -> Result<LocalDates, Error> {
        let found = RowSource::find(config, range)?;
        let source = found.kind();
        Ok(match found {
            RowSource::Cache { cache, .. } => {
                let entries: Vec<_> = cache.manifest().partitions(range).collect();
                let rows: u64 = entries.iter().map(|entry| entry.rows).sum();
                let csv_bytes: u64 = entries.iter().map(|entry| entry.csv_bytes).sum();
                let dates = entries.iter().map(|entry| entry.id.date).collect();
                LocalDates {
                    source,
                    dates,
                    rows: Some(rows),
                    csv_bytes,
                    memory_bytes: memory_bytes(Some(rows), csv_bytes),
                }
            }
            RowSource::Csv { dataset, .. } => {
                let dates: Vec<Date> = dataset.dates(range).collect();
                let csv_bytes: u64 = dates.iter().map(|date| dataset.csv_bytes(*date)).sum();
                LocalDates { source, dates, rows: None, csv_bytes, memory_bytes: memory_bytes(None, csv_bytes) }
            }
            RowSource::Absent => LocalDates { source, dates: Vec::new(), rows: None, csv_bytes: 0, memory_bytes: 0 },
        })
    }
}

/// Whether the cache is one of this data set.
pub(crate) fn check_name(cache: &Cache, config: &DatasetConfig) -> Result<(), Error> {
    if cache.manifest().dataset == config.name {
        return Ok(());
    }
    Err(Error::OtherDataset {
        path: config.cache.join(FILE_NAME),
        found: cache.manifest().dataset.clone(),
        wanted: config.name.clone(),
    })
}

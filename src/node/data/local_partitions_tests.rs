use std::fs;
use std::path::{Path, PathBuf};

use overlay_engine::storage::store::Store;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::progress::Silent;
use overlay_ingest::run::{RunOptions, run};

use super::super::read_partitions::fill;
use super::super::source::memory_bytes;
use super::*;

fn generated(dir: &Path, name: &str) -> PathBuf {
    let root = dir.join(name);
    generate(&root, &GenerateOptions { days: 4, sites: 5, ..GenerateOptions::default() }).unwrap();
    root
}

fn config(root: &Path, cache: &Path) -> DatasetConfig {
    DatasetConfig { name: "set".into(), root: root.to_owned(), cache: cache.to_owned(), table: "t".into() }
}

fn ingest(root: &Path, cache: &Path, range: DateRange) {
    let options = RunOptions { cache: cache.to_owned(), range, layout: Layout::default(), force: false };
    run(&Dataset::open(root).unwrap().with_name("set"), &options, &Silent).unwrap();
}

fn range(from: &str, to: &str) -> DateRange {
    DateRange { from: from.parse().unwrap(), to: to.parse().unwrap() }
}

#[test]
fn ids_and_rows_are_equal_for_all_sources() {
    let dir = tempfile::tempdir().unwrap();
    let (here, there) = (generated(dir.path(), "here"), generated(dir.path(), "there"));
    let (cache, none) = (dir.path().join("cache"), dir.path().join("none"));
    ingest(&here, &cache, DateRange::ALL);
    let rows = |root: &Path, cache: &Path, expected: DataSource| {
        let config = config(root, cache);
        let data = LocalData::open(&config, DateRange::ALL).unwrap();
        assert_eq!(data.source(), expected);
        let dates = LocalDates::inspect(&config, DateRange::ALL).unwrap();
        assert_eq!(dates.source, expected);
        assert_eq!(dates.dates, data.partitions().iter().map(|known| known.id.date).collect::<Vec<_>>());
        let load = |known: &KnownPartition| {
            let partition = data.load(&known.id).unwrap().unwrap();
            let stats = partition.stats;
            assert!(known.stats.as_ref().is_none_or(|known| *known == stats));
            (known.id, known.csv_bytes, data.csv_files(&[known.id]), partition.batch, stats)
        };
        let loaded: Vec<_> = data.partitions().iter().map(load).collect();
        let counted: u64 = loaded.iter().map(|(.., stats)| stats.rows).sum();
        assert!(dates.rows.is_none_or(|rows| rows == counted));
        // The estimate is conservative, by less than a factor of two.
        let exact = memory_bytes(Some(counted), 0);
        assert!((exact..2 * exact).contains(&dates.memory_bytes), "{} for {exact}", dates.memory_bytes);
        loaded
    };
    let cached = rows(&here, &cache, DataSource::Cache);
    assert_eq!(cached.len(), 4);
    assert_eq!(rows(&here, &none, DataSource::Csv), cached);
    assert_eq!(rows(&there, &none, DataSource::Csv), cached, "the directory name does not matter");
    assert_eq!(rows(&dir.path().join("nowhere"), &cache, DataSource::CacheOnly), cached);
    // Corrupt one bit of the manifest. The node falls back to the CSV files.
    let path = cache.join(FILE_NAME);
    let mut manifest = fs::read(&path).unwrap();
    let middle = manifest.len() / 2;
    manifest[middle] ^= 1;
    fs::write(&path, manifest).unwrap();
    assert_eq!(rows(&here, &cache, DataSource::CsvFallback), cached);
    let alone = LocalData::open(&config(&dir.path().join("nowhere"), &cache), DateRange::ALL);
    assert!(matches!(alone, Err(Error::BadManifest { .. })));
}

#[test]
fn parses_uncached_dates_and_rejects_stale_cache() {
    let dir = tempfile::tempdir().unwrap();
    let (root, cache) = (generated(dir.path(), "root"), dir.path().join("cache"));
    ingest(&root, &cache, range("20200810", "20200811"));
    let config = config(&root, &cache);
    let source = |range| LocalData::open(&config, range).map(|data| data.source()).map_err(|error| error.to_string());
    assert_eq!(source(range("20200810", "20200811")), Ok(DataSource::Cache));
    assert_eq!(source(range("20200812", "20200813")), Ok(DataSource::Csv));
    // If only part of the range is cached, the cache is stale.
    assert!(source(range("20200811", "20200812")).unwrap_err().contains("20200812-01.csv is new"));
    fs::remove_dir_all(root.join("data/20200810")).unwrap();
    assert!(source(range("20200810", "20200811")).unwrap_err().contains("20200810-01.csv was removed"));
    assert_eq!(source(range("20200810", "20200810")), Ok(DataSource::CacheOnly));
    assert_eq!(LocalData::open(&config, range("20210101", "20210102")).unwrap().partitions().as_slice(), []);
    assert!(source(range("20200812", "20200813")).is_ok());
    let none = DatasetConfig { root: dir.path().join("none"), cache: dir.path().join("none"), ..config };
    assert!(matches!(LocalData::open(&none, DateRange::ALL), Err(Error::NoSuchDirectory(_))));
    assert!(matches!(LocalDates::inspect(&none, DateRange::ALL), Err(Error::NoSuchDirectory(_))));
}

#[test]
fn lists_partitions_outside_own_range() {
    let dir = tempfile::tempdir().unwrap();
    let (root, cache) = (generated(dir.path(), "root"), dir.path().join("cache"));
    let check = |range: DateRange, source: DataSource, own: usize, counted: usize| {
        let data = LocalData::open(&config(&root, &cache), range).unwrap();
        let all = data.all_partitions();
        assert_eq!((data.source(), data.partitions().len(), all.len()), (source, own, 4), "{range:?}");
        assert!(all.is_sorted_by(|a, b| a.id.date < b.id.date));
        assert_eq!(
            all.iter().filter(|known| known.stats.as_ref().is_some_and(|stats| stats.rows > 0)).count(),
            counted
        );
    };
    let (two, none) = (range("20200810", "20200811"), range("20210101", "20210102"));
    check(two, DataSource::Csv, 2, 0);
    check(none, DataSource::Csv, 0, 0);
    let data = LocalData::open(&config(&root, &cache), none).unwrap();
    ingest(&root, &cache, DateRange::ALL);
    assert!(data.poll_newer().unwrap().is_some(), "the new cache has row counts");
    check(two, DataSource::Cache, 2, 4);
    check(none, DataSource::Cache, 0, 4);
}

#[test]
fn files_that_change_after_they_were_listed_are_not_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let root = generated(dir.path(), "root");
    let data = LocalData::open(&config(&root, &dir.path().join("none")), DateRange::ALL).unwrap();
    let ids: Vec<PartitionId> = data.partitions().iter().map(|known| known.id).collect();
    let file = root.join("data/20200811/20200811-03.csv");
    let text = fs::read(&file).unwrap();
    fs::write(&file, &text[..text.len() / 2]).unwrap();
    assert!(data.load(&ids[0]).unwrap().is_some());
    assert!(matches!(data.load(&ids[1]), Err(Error::FilesChanged { date }) if date == ids[1].date));
    let unknown = PartitionId { digest: 0, ..ids[0] };
    assert!(data.load(&unknown).unwrap().is_none());
}

#[test]
fn partitions_beyond_memory_limit_stay_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let root = generated(dir.path(), "set");
    let (cache, none) = (dir.path().join("cache"), dir.path().join("none"));
    ingest(&root, &cache, DateRange::ALL);
    let ids = |data: &LocalData| data.partitions().iter().map(|known| known.id).collect::<Vec<_>>();
    let cached = LocalData::open(&config(&root, &cache), DateRange::ALL).unwrap();
    let csv = LocalData::open(&config(&root, &none), DateRange::ALL).unwrap();
    let check = |data: &LocalData, bytes_max: u64, expected_on_disk: std::ops::RangeInclusive<usize>| -> u64 {
        let store = Store::default();
        fill(&store, &*data.view(), &ids(data), bytes_max).unwrap();
        assert!(
            expected_on_disk.contains(&store.ids_on_disk().len()),
            "{} for {bytes_max} bytes",
            store.ids_on_disk().len()
        );
        assert_eq!(store.ids(), ids(data));
        assert_eq!(
            store.rows(),
            cached.partitions().iter().map(|known| known.stats.as_ref().unwrap().rows).sum::<u64>()
        );
        assert!(store.memory_bytes() <= bytes_max || data.source() == DataSource::Csv);
        store.memory_bytes()
    };
    let all = check(&cached, u64::MAX, 0..=0);
    check(&cached, all, 0..=0);
    // Partitions load concurrently, so the number left on disk depends on timing.
    check(&cached, all - 1, 1..=3);
    check(&cached, all / 2, 2..=3);
    check(&cached, 0, 4..=4);
    // CSV partitions cannot stay on disk, so all are loaded. The node checks the limit beforehand.
    check(&csv, 0, 0..=0);
}

use std::fs;
use std::path::{Path, PathBuf};

use overlay_engine::storage::store::Store;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::progress::NoProgress;
use overlay_ingest::run::{RunOptions, run};

use super::*;
use crate::configured::source::estimate_memory_bytes;
use crate::partitions::{Urgency, load_partitions, serve_from_disk, serve_if_slow};

fn generate_dataset(dir: &Path, name: &str) -> PathBuf {
    let root = dir.join(name);
    generate(&root, &GenerateOptions { days: 4, sites: 5, ..GenerateOptions::default() }).unwrap();
    root
}

fn config(root: &Path, cache: &Path) -> DatasetConfig {
    DatasetConfig { name: "set".into(), root: root.to_owned(), cache: cache.to_owned(), table: "t".into() }
}

fn ingest(root: &Path, cache: &Path, range: DateRange) {
    let options = RunOptions { cache: cache.to_owned(), range, layout: Layout::default(), force: false };
    run(&Dataset::open(root).unwrap().with_name("set"), &options, &NoProgress).unwrap();
}

fn range(from: &str, to: &str) -> DateRange {
    DateRange { from: from.parse().unwrap(), to: to.parse().unwrap() }
}

#[test]
fn ids_and_rows_are_equal_for_all_sources() {
    let dir = tempfile::tempdir().unwrap();
    let root = generate_dataset(dir.path(), "here");
    let other_root = generate_dataset(dir.path(), "there");
    let cache = dir.path().join("cache");
    let no_cache = dir.path().join("none");
    ingest(&root, &cache, DateRange::ALL);
    let load_all = |root: &Path, cache: &Path, expected: DataSource| {
        let config = config(root, cache);
        let data = LocalDataset::open(&config, DateRange::ALL).unwrap();
        assert_eq!(data.source(), expected);
        let dates = LocalDates::inspect(&config, DateRange::ALL).unwrap();
        assert_eq!(dates.source, expected);
        assert_eq!(dates.dates, data.partitions().iter().map(|entry| entry.id.date).collect::<Vec<_>>());
        let load = |entry: &KnownPartition| {
            let partition = data.load(&entry.id).unwrap().unwrap();
            let stats = partition.stats;
            assert!(entry.stats.as_ref().is_none_or(|known| *known == stats));
            (entry.id, entry.csv_bytes, data.csv_file_count(&[entry.id]), partition.batch, stats)
        };
        let loaded: Vec<_> = data.partitions().iter().map(load).collect();
        let total_rows: u64 = loaded.iter().map(|(.., stats)| stats.rows).sum();
        assert!(dates.rows.is_none_or(|rows| rows == total_rows));
        // The estimate is conservative, by less than a factor of two.
        let exact_bytes = estimate_memory_bytes(Some(total_rows), 0);
        assert!(
            (exact_bytes..2 * exact_bytes).contains(&dates.memory_bytes),
            "{} for {exact_bytes}",
            dates.memory_bytes
        );
        loaded
    };
    let cached = load_all(&root, &cache, DataSource::Cache);
    assert_eq!(cached.len(), 4);
    assert_eq!(load_all(&root, &no_cache, DataSource::Csv), cached);
    assert_eq!(load_all(&other_root, &no_cache, DataSource::Csv), cached, "the directory name does not matter");
    assert_eq!(load_all(&dir.path().join("nowhere"), &cache, DataSource::CacheOnly), cached);
    // Corrupt one bit of the manifest. The node falls back to the CSV files.
    let path = cache.join(FILE_NAME);
    let mut manifest = fs::read(&path).unwrap();
    let middle = manifest.len() / 2;
    manifest[middle] ^= 1;
    fs::write(&path, manifest).unwrap();
    assert_eq!(load_all(&root, &cache, DataSource::CsvFallback), cached);
    let without_csv = LocalDataset::open(&config(&dir.path().join("nowhere"), &cache), DateRange::ALL);
    assert!(matches!(without_csv, Err(Error::BadManifest { .. })));
}

#[test]
fn parses_uncached_dates_and_rejects_stale_cache() {
    let dir = tempfile::tempdir().unwrap();
    let root = generate_dataset(dir.path(), "root");
    let cache = dir.path().join("cache");
    ingest(&root, &cache, range("20200810", "20200811"));
    let config = config(&root, &cache);
    let source =
        |range| LocalDataset::open(&config, range).map(|data| data.source()).map_err(|error| error.to_string());
    assert_eq!(source(range("20200810", "20200811")), Ok(DataSource::Cache));
    assert_eq!(source(range("20200812", "20200813")), Ok(DataSource::Csv));
    // If only part of the range is cached, the cache is stale.
    assert!(source(range("20200811", "20200812")).unwrap_err().contains("20200812-01.csv is new"));
    fs::remove_dir_all(root.join("data/20200810")).unwrap();
    assert!(source(range("20200810", "20200811")).unwrap_err().contains("20200810-01.csv was removed"));
    assert_eq!(source(range("20200810", "20200810")), Ok(DataSource::CacheOnly));
    assert_eq!(LocalDataset::open(&config, range("20210101", "20210102")).unwrap().partitions().as_slice(), []);
    assert!(source(range("20200812", "20200813")).is_ok());
    let missing_dataset = DatasetConfig { root: dir.path().join("none"), cache: dir.path().join("none"), ..config };
    assert!(matches!(LocalDataset::open(&missing_dataset, DateRange::ALL), Err(Error::NoSuchDirectory(_))));
    assert!(matches!(LocalDates::inspect(&missing_dataset, DateRange::ALL), Err(Error::NoSuchDirectory(_))));
}

#[test]
fn lists_partitions_outside_own_range() {
    let dir = tempfile::tempdir().unwrap();
    let root = generate_dataset(dir.path(), "root");
    let cache = dir.path().join("cache");
    let check = |range: DateRange, source: DataSource, in_range_count: usize, with_row_counts: usize| {
        let data = LocalDataset::open(&config(&root, &cache), range).unwrap();
        let partitions = data.all_partitions();
        assert_eq!(
            (data.source(), data.partitions().len(), partitions.len()),
            (source, in_range_count, 4),
            "{range:?}"
        );
        assert!(partitions.is_sorted_by(|a, b| a.id.date < b.id.date));
        assert_eq!(
            partitions.iter().filter(|entry| entry.stats.as_ref().is_some_and(|stats| stats.rows > 0)).count(),
            with_row_counts
        );
    };
    let two_days = range("20200810", "20200811");
    let empty_range = range("20210101", "20210102");
    check(two_days, DataSource::Csv, 2, 0);
    check(empty_range, DataSource::Csv, 0, 0);
    let data = LocalDataset::open(&config(&root, &cache), empty_range).unwrap();
    ingest(&root, &cache, DateRange::ALL);
    assert!(data.poll_newer().unwrap().is_some(), "the new cache has row counts");
    check(two_days, DataSource::Cache, 2, 4);
    check(empty_range, DataSource::Cache, 0, 4);
}

#[test]
fn files_that_change_after_they_were_listed_are_not_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let root = generate_dataset(dir.path(), "root");
    let data = LocalDataset::open(&config(&root, &dir.path().join("none")), DateRange::ALL).unwrap();
    let ids: Vec<PartitionId> = data.partitions().iter().map(|entry| entry.id).collect();
    let file = root.join("data/20200811/20200811-03.csv");
    let contents = fs::read(&file).unwrap();
    fs::write(&file, &contents[..contents.len() / 2]).unwrap();
    assert!(data.load(&ids[0]).unwrap().is_some());
    assert!(matches!(data.load(&ids[1]), Err(Error::FilesChanged { date }) if date == ids[1].date));
    let unknown_id = PartitionId { digest: 0, ..ids[0] };
    assert!(data.load(&unknown_id).unwrap().is_none());
}

#[test]
fn partitions_beyond_memory_limit_stay_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let root = generate_dataset(dir.path(), "set");
    let cache = dir.path().join("cache");
    let no_cache = dir.path().join("none");
    ingest(&root, &cache, DateRange::ALL);
    let ids = |data: &LocalDataset| data.partitions().iter().map(|entry| entry.id).collect::<Vec<_>>();
    let cached = LocalDataset::open(&config(&root, &cache), DateRange::ALL).unwrap();
    let csv = LocalDataset::open(&config(&root, &no_cache), DateRange::ALL).unwrap();
    let check = |data: &LocalDataset, bytes_max: u64, expected_on_disk: std::ops::RangeInclusive<usize>| -> u64 {
        let store = Store::default();
        load_partitions(&store, &*data.snapshot(), &ids(data), bytes_max, Urgency::Unserved).unwrap();
        assert!(
            expected_on_disk.contains(&store.ids_on_disk().len()),
            "{} for {bytes_max} bytes",
            store.ids_on_disk().len()
        );
        assert_eq!(store.ids(), ids(data));
        assert_eq!(
            store.rows(),
            cached.partitions().iter().map(|entry| entry.stats.as_ref().unwrap().rows).sum::<u64>()
        );
        assert!(store.memory_bytes() <= bytes_max || data.source() == DataSource::Csv);
        store.memory_bytes()
    };
    let total_bytes = check(&cached, u64::MAX, 0..=0);
    check(&cached, total_bytes, 0..=0);
    // Partitions load concurrently, so the number left on disk depends on timing.
    check(&cached, total_bytes - 1, 1..=3);
    check(&cached, total_bytes / 2, 2..=3);
    check(&cached, 0, 4..=4);
    // CSV partitions cannot stay on disk, so all are loaded. The node checks the limit beforehand.
    check(&csv, 0, 0..=0);
}

#[test]
fn corrupt_file_does_not_affect_the_partitions_loaded_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let root = generate_dataset(dir.path(), "set");
    let cache = dir.path().join("cache");
    ingest(&root, &cache, DateRange::ALL);
    let cached = LocalDataset::open(&config(&root, &cache), DateRange::ALL).unwrap();
    let ids: Vec<PartitionId> = cached.partitions().iter().map(|entry| entry.id).collect();
    let store = Store::default();
    serve_from_disk(&store, &*cached.snapshot(), &ids, 1);
    let file = cache.join(&PartitionDir::open(&cache).unwrap().manifest().partitions[0].file);
    let mut bytes = fs::read(&file).unwrap();
    bytes[100] ^= 1;
    fs::write(&file, bytes).unwrap();

    let outcome = load_partitions(&store, &*cached.snapshot(), &ids, u64::MAX, Urgency::Unserved).unwrap();
    assert!(outcome.failed.iter().map(|(id, error)| (*id, error.is_corruption())).eq([(ids[0], true)]));
    assert!(outcome.stats.keys().eq(&ids[1..]));
    assert_eq!(store.ids_on_disk(), [ids[0]]);
}

#[tokio::test(start_paused = true)]
async fn slow_load_serves_the_files_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let root = generate_dataset(dir.path(), "set");
    let cache = dir.path().join("cache");
    ingest(&root, &cache, DateRange::ALL);
    let cached = LocalDataset::open(&config(&root, &cache), DateRange::ALL).unwrap();
    let files = cached.snapshot();
    let ids: Vec<PartitionId> = cached.partitions().iter().map(|entry| entry.id).collect();
    // Returns the second of each announcement, and the number of partitions in it.
    let announcements = async |load_s: u64, unreadable_count: usize| {
        let store = Store::default();
        let (unreadable, intact) = ids.split_at(unreadable_count);
        let load = async {
            tokio::time::sleep(std::time::Duration::from_secs(load_s)).await;
            load_partitions(&store, &*files, intact, u64::MAX, Urgency::Unserved)?;
            Ok(unreadable.iter().map(|id| (*id, ())).collect())
        };
        let started = tokio::time::Instant::now();
        let announced = std::cell::RefCell::new(Vec::new());
        let announce = || announced.borrow_mut().push((started.elapsed().as_secs(), store.ids().len()));
        serve_if_slow(&store, &*files, &ids, load, announce).await.unwrap();
        assert_eq!((store.ids(), store.ids_on_disk()), (intact.to_vec(), Vec::new()));
        announced.into_inner()
    };
    assert!(announcements(4, 0).await.is_empty());
    assert_eq!(announcements(600, 0).await, [(5, 4)]);
    assert_eq!(announcements(600, 1).await, [(5, 4), (600, 3)]);
}

#[test]
fn only_large_sets_of_files_are_served_before_they_are_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let root = generate_dataset(dir.path(), "set");
    let cache = dir.path().join("cache");
    ingest(&root, &cache, DateRange::ALL);
    let cached = LocalDataset::open(&config(&root, &cache), DateRange::ALL).unwrap();
    let csv = LocalDataset::open(&config(&root, &dir.path().join("none")), DateRange::ALL).unwrap();
    let ids: Vec<PartitionId> = cached.partitions().iter().map(|entry| entry.id).collect();
    let rows: u64 = cached.partitions().iter().map(|entry| entry.stats.as_ref().unwrap().rows).sum();
    let store = Store::default();
    assert!(serve_from_disk(&store, &*cached.snapshot(), &ids, rows).is_empty());
    assert!(serve_from_disk(&store, &*csv.snapshot(), &ids, 1).is_empty());
    assert_eq!(store.rows(), 0);

    assert_eq!(serve_from_disk(&store, &*cached.snapshot(), &ids, rows - 1), [ids.as_slice()]);
    assert_eq!(serve_from_disk(&store, &*cached.snapshot(), &ids, 1), ids.chunks(1).collect::<Vec<_>>());
    assert_eq!((store.ids_on_disk(), store.rows()), (ids.clone(), rows));
    load_partitions(&store, &*cached.snapshot(), &ids, u64::MAX, Urgency::Unserved).unwrap();
    assert_eq!((store.ids_on_disk(), store.rows()), (Vec::new(), rows));
}

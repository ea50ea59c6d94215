//! Checks the real dataset against its published totals.

use std::path::Path;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{Float64Type, Int32Type};
use overlay_core::DateRange;
use overlay_ingest::Dataset;
use overlay_ingest::progress::NoProgress;
use overlay_ingest::run::{RunOptions, run};
use overlay_storage::{Layout, PartitionDir, PartitionEntry};

use crate::tree::range;

#[test]
#[ignore = "requires the real dataset in datasets/2020-fire"]
fn real_dataset_matches_published_totals() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../datasets/2020-fire");
    let dir = tempfile::tempdir().unwrap();
    let dataset = Dataset::open(root).unwrap();
    let options =
        RunOptions { cache: dir.path().to_owned(), range: DateRange::ALL, layout: Layout::default(), force: false };
    let manifest = run(&dataset, &options, &NoProgress).unwrap().manifest;
    assert_eq!(manifest.partitions.len(), 43);
    let file_counts = manifest.partitions.iter().map(|entry| entry.sources.len());
    assert_eq!(file_counts.sum::<usize>(), 516);
    assert!(!manifest.has_rejects());
    let rows = |days| manifest.partitions(days).map(|entry| entry.rows).sum::<u64>();
    assert_eq!(rows(DateRange::ALL), 1_167_525);
    assert_eq!(rows(range("20200810", "20200820")), 214_636);
    assert_eq!(rows(range("20200821", "20200924")), 952_889);

    // Read the partition files instead of the manifest: count PM2.5 values from 5 to 35, and average all PM2.5 values.
    let cache = PartitionDir::open(dir.path()).unwrap();
    let batches: Vec<RecordBatch> = manifest.partitions.iter().map(|entry| load(&cache, entry)).collect();
    let values: Vec<f64> = batches.iter().flat_map(pm25_values).collect();
    assert_eq!(values.iter().filter(|&&value| (5.0..=35.0).contains(&value)).count(), 225_521);
    let mean = values.iter().sum::<f64>() / values.len() as f64;
    assert!((mean - 20.149064).abs() < 1e-6, "{mean}");
}

fn load(cache: &PartitionDir, entry: &PartitionEntry) -> RecordBatch {
    cache.load(entry).unwrap().batch
}

fn pm25_values(batch: &RecordBatch) -> Vec<f64> {
    let parameter = batch.column_by_name("parameter").unwrap().as_dictionary::<Int32Type>();
    let names = parameter.values().as_string::<i32>();
    let concentration = batch.column_by_name("concentration").unwrap().as_primitive::<Float64Type>();
    let rows = parameter.keys().iter().zip(concentration);
    rows.filter(|(key, _)| names.value(key.unwrap() as usize) == "PM2.5").filter_map(|(_, value)| value).collect()
}

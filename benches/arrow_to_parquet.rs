//! Measures the conversion of a complete dataset to a durable Parquet cache, including parsing and syncing. Runs on all
//! cores, and reports CSV bytes per second.

use criterion::{BenchmarkId, Criterion, Throughput};
use overlay_core::DateRange;
use overlay_ingest::progress;
use overlay_ingest::run::{RunOptions, run};
use overlay_storage::Layout;

pub fn bench(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("csv to parquet");
    group.sample_size(10);
    for data in super::data::datasets() {
        let directory = tempfile::tempdir().expect("the temporary directory is writable");
        let options = RunOptions {
            cache: directory.path().join("cache"),
            range: DateRange::ALL,
            layout: Layout::default(),
            force: true,
        };
        let bytes = data.dataset.dates(DateRange::ALL).map(|date| data.dataset.csv_bytes(date)).sum();
        group.throughput(Throughput::Bytes(bytes));
        group.bench_function(BenchmarkId::new("durable", data.name), |bencher| {
            bencher.iter(|| run(&data.dataset, &options, &progress::NoProgress).expect("the cache is writable"));
        });
    }
    group.finish();
}

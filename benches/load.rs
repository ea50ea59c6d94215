//! Measures loading a partition from Parquet: verifying and decoding it, then building its zone maps and counts. Runs
//! on one thread over the largest day of each dataset, and reports rows per second.

use criterion::{BenchmarkId, Criterion, Throughput};
use overlay_engine::storage::store::MemoryPartition;
use overlay_storage::PartitionDir;

pub fn bench(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("load from parquet");
    for data in super::data::datasets() {
        let cache = PartitionDir::open(&data.cache).expect("the cache was built during setup");
        let entry = cache.manifest().partition(data.largest_day()).expect("the cache contains every day");
        group.throughput(Throughput::Elements(entry.rows));
        group.bench_function(BenchmarkId::new("decode", data.name), |bencher| {
            bencher.iter(|| cache.load(entry).expect("the partition file is intact"));
        });
        let partition = cache.load(entry).expect("the partition file is intact");
        group.bench_function(BenchmarkId::new("zone maps and counts", data.name), |bencher| {
            bencher.iter(|| MemoryPartition::new(&partition));
        });
    }
    group.finish();
}

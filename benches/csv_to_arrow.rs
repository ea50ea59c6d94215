//! Measures parsing the largest day of each dataset from CSV into a partition. Runs on one thread, and reports CSV
//! bytes and rows per second.

use criterion::{BenchmarkId, Criterion, Throughput};
use overlay_ingest::parse_date;
use overlay_storage::Layout;

pub fn bench(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("csv to arrow");
    for data in super::data::datasets() {
        let date = data.largest_day();
        let parse = || parse_date(&data.dataset, date, Layout::default()).expect("the CSV files are readable");
        let rows = parse().partition.stats.rows;
        for (unit, throughput) in
            [("bytes", Throughput::Bytes(data.dataset.csv_bytes(date))), ("rows", Throughput::Elements(rows))]
        {
            group.throughput(throughput);
            group.bench_function(BenchmarkId::new(data.name, unit), |bencher| bencher.iter(parse));
        }
    }
    group.finish();
}

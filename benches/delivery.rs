//! Measures chunking, and encoding and decoding in each wire encoding. Runs on one thread over the largest day of each
//! dataset, and reports rows and message bytes per second.

use std::sync::Arc;
use std::time::Duration;

use criterion::{BenchmarkId, Criterion, Throughput};
use overlay_columnar::Chunk;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::encoding::{self, ENCODINGS};
use overlay_core::moment::Moment;
use overlay_delivery::ChunkState;
use overlay_delivery::result::{ChunkingParams, ResultBuffer};
use overlay_scheduler::chunking;

pub fn bench(criterion: &mut Criterion) {
    for data in super::data::datasets() {
        let partition = data.partition();
        let rows = partition.stats.rows;
        let zones: Vec<_> = (0..partition.zone_count()).map(|zone| partition.zone(zone)).collect();
        let Some(zone) = zones.first() else { continue };

        let mut group = criterion.benchmark_group("chunking");
        group.throughput(Throughput::Elements(rows));
        for strategy in chunking::STRATEGIES {
            group.bench_function(BenchmarkId::new(strategy.name, data.name), |bencher| {
                bencher.iter(|| {
                    let params = ChunkingParams {
                        strategy: Arc::from((strategy.make)()),
                        rows_estimate: rows,
                        limit: None,
                        chunk_size: 200,
                        chunk_rows_max: 65_536,
                        encoding: encoding::by_name(overlay_core::api::request::DEFAULT_ENCODING)
                            .expect("the default encoding is registered")
                            .into(),
                    };
                    let mut result = ResultBuffer::new(partition.batch.schema(), params);
                    zones
                        .iter()
                        .for_each(|zone| result.append(zone.clone()).expect("the zone has the result's schema"));
                    result.finish();
                    let mut index = 0;
                    while let ChunkState::Ready(_) =
                        result.read_chunk(index, Moment::after(Duration::from_micros(index)))
                    {
                        index += 1;
                    }
                    index
                });
            });
        }
        group.finish();

        let mut group = criterion.benchmark_group("encoding");
        let chunk = Chunk { index: 0, slices: vec![zone.clone().into()], is_last: true };
        for entry in ENCODINGS {
            let encoding = (entry.make)();
            let (bytes, metas) = encoding
                .encode_message(std::slice::from_ref(&chunk), &zone.schema())
                .expect("the chunk can be encoded");
            let bytes = bytes.to_contiguous();
            group.throughput(Throughput::Bytes(bytes.len() as u64));
            group.bench_function(BenchmarkId::new(format!("{} write", entry.name), data.name), |bencher| {
                bencher.iter(|| {
                    encoding
                        .encode_message(std::slice::from_ref(&chunk), &zone.schema())
                        .expect("the chunk can be encoded")
                });
            });
            group.bench_function(BenchmarkId::new(format!("{} read", entry.name), data.name), |bencher| {
                bencher.iter(|| encoding.decode(&bytes, &metas, &zone.schema()).expect("the message can be decoded"));
            });
        }
        let bytes: bytes::Bytes = RowBlock::from_batch(zone).expect("the zone can be encoded").bytes().clone();
        group.throughput(Throughput::Bytes(bytes.len() as u64));
        group.bench_function(BenchmarkId::new("zone write", data.name), |bencher| {
            bencher.iter(|| RowBlock::from_batch(zone).expect("the zone can be encoded"));
        });
        group.bench_function(BenchmarkId::new("zone read", data.name), |bencher| {
            bencher.iter(|| {
                RowBlock::open(bytes.clone(), &zone.schema())
                    .and_then(|block| block.to_batch())
                    .expect("the block can be decoded")
            });
        });
        group.finish();
    }
}

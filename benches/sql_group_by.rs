//! Measures `GROUP BY` queries, including planning, on one in-process node with all cores. Reports dataset rows per
//! second.

use std::time::Duration;

use criterion::{BenchmarkId, Criterion, Throughput};
use overlay_core::api::request::QueryKind;
use overlay_node::query::local::LocalQueryEngine;

const STATEMENTS: [(&str, &str); 3] = [
    ("by parameter", "SELECT parameter, count(*), avg(concentration) FROM observations GROUP BY parameter"),
    (
        "by site",
        "SELECT full_aqs_id, max(concentration) FROM observations WHERE parameter = 'PM2.5' GROUP BY full_aqs_id",
    ),
    ("by hour", "SELECT date_trunc('hour', utc), avg(aqi) FROM observations GROUP BY 1 ORDER BY 1"),
];

pub fn bench(criterion: &mut Criterion) {
    let runtime = tokio::runtime::Runtime::new().expect("the runtime can be started");
    let mut group = criterion.benchmark_group("sql group by");
    group.sample_size(20);
    for data in super::data::datasets() {
        let directory = tempfile::tempdir().expect("the temporary directory is writable");
        let engine = LocalQueryEngine::open(&data.config(directory.path()), overlay_air_quality::extension())
            .expect("the cache can be loaded");
        group.throughput(Throughput::Elements(data.rows()));
        for (name, sql) in STATEMENTS {
            let query = QueryKind::Sql(sql.to_owned());
            group.bench_function(BenchmarkId::new(name, data.name), |bencher| {
                bencher.iter(|| {
                    let execution = engine.query(&query, None, Duration::from_secs(60), |_, _| Ok(()));
                    runtime.block_on(execution).expect("the query succeeds")
                });
            });
        }
    }
    group.finish();
}

//! Criterion microbenchmarks, one topic per module. Run them with `cargo bench --profile dist`.
//!
//! Compare timings only within one run. `benches/peers.py` compares Overlay with other engines. The benchmarks use:
//!
//! - a small generated dataset, created for each run;
//! - the real dataset, if `datasets/2020-fire` exists;
//! - with `OVERLAY_BENCH_LARGE=1`, a generated dataset of about 30 million rows, which is too large for the CPU caches.
//!   It is kept in `target/`, needs about 6 GB and takes a few minutes to create.

mod arrow_to_parquet;
mod csv_to_arrow;
mod data;
mod load;
mod range_scan;
mod sql_group_by;

use criterion::{criterion_group, criterion_main};

/// Uses the allocator of the `overlay` program, so that timings are representative.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

criterion_group!(
    benches,
    csv_to_arrow::bench,
    arrow_to_parquet::bench,
    load::bench,
    range_scan::bench,
    sql_group_by::bench
);
criterion_main!(benches);

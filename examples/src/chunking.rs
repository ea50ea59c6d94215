//! Scores chunking strategies by simulating clients that fetch a result one chunk at a time.
//!
//! # Cost model
//!
//! - The Leader produces rows at a constant rate, and sends a chunk when all its rows exist.
//! - Each chunk costs one round trip. The client then reads it at a constant rate before it requests the next.
//! - Until the last row exists, the Leader overestimates the size of the result by a random factor of up to 4.
//! - The strategy sees the read rate of the last eight chunks, including their round trips, as on a real Leader.
//!
//! The model omits what a real Leader does to soften a poor choice: it streams ahead, packs small chunks into one
//! message, and limits a chunk to 4 MiB. There are no batches, so `batch_aligned_rows_min` has no effect.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use fastrand::Rng;
use overlay_scheduler::chunking::{Chunking, ChunkingInput, STRATEGIES, contract};

use crate::table::Column;
use crate::{Make, Scores, Table};

const QUERIES: usize = 20;
const PRODUCED_ROWS_PER_MS: f64 = 2_000.0;
const ROUND_TRIP_MS: f64 = 0.5;
const SPEED_SAMPLES: usize = 8;

struct Workload {
    title: &'static str,
    rows: RangeInclusive<u64>,
    read_rows_per_ms: f64,
}

const WORKLOADS: [Workload; 3] = [
    Workload {
        title: "Small results: 10 to 2,000 rows, read at 1,000 rows/ms",
        rows: 10..=2_000,
        read_rows_per_ms: 1e3,
    },
    Workload {
        title: "Fast client: 50,000 to 200,000 rows, read at 1,000 rows/ms",
        rows: 50_000..=200_000,
        read_rows_per_ms: 1e3,
    },
    Workload {
        title: "Slow client: 50,000 to 200,000 rows, read at 50 rows/ms",
        rows: 50_000..=200_000,
        read_rows_per_ms: 50.0,
    },
];

/// Each value is a mean over the queries. The longest chunk bounds how long a client takes to notice a cancellation.
const COLUMNS: &[Column] =
    &[("first rows (ms)", 2), ("all rows (ms)", 1), ("longest chunk (ms)", 1), ("chunks/query", 1)];

/// Checks the contract of a strategy and compares it with the built-in ones.
pub fn score(make: Make<dyn Chunking>, seed: u64) -> Scores {
    contract::check(make)?;
    let table = |workload: &Workload| {
        let strategies = STRATEGIES.iter().map(|entry| entry.make).chain([make]);
        let rows = strategies.map(|make| Ok((make().name(), measure(&*make(), workload, seed)?)));
        Ok(Table { title: workload.title, columns: COLUMNS, rows: rows.collect::<Result<_, String>>()? })
    };
    WORKLOADS.iter().map(table).collect()
}

fn measure(strategy: &dyn Chunking, workload: &Workload, seed: u64) -> Result<Vec<f64>, String> {
    let mut random = Rng::with_seed(seed);
    let mut means = vec![0.0; COLUMNS.len()];
    for _ in 0..QUERIES {
        let rows = random.u64(workload.rows.clone());
        let values = deliver(strategy, rows, random.u64(rows..=4 * rows), workload.read_rows_per_ms)?;
        means.iter_mut().zip(values).for_each(|(mean, value)| *mean += value / QUERIES as f64);
    }
    Ok(means)
}

/// Delivers one result, and returns one value per column.
fn deliver(strategy: &dyn Chunking, total_rows: u64, estimate: u64, read_rows_per_ms: f64) -> Result<[f64; 4], String> {
    let mut now_ms = 0.0;
    let mut first_ms = None;
    let mut longest_ms = 0.0_f64;
    let mut delivered = 0;
    let mut chunks = 0;
    let mut samples: VecDeque<(usize, f64)> = VecDeque::new();
    while delivered < total_rows {
        let (sampled_rows, sampled_ms) = samples.iter().fold((0, 0.0), |sum, (rows, ms)| (sum.0 + rows, sum.1 + ms));
        let input = ChunkingInput {
            estimated_rows: if now_ms * PRODUCED_ROWS_PER_MS >= total_rows as f64 { total_rows } else { estimate },
            limit: None,
            chunk_size: 200,
            chunk_rows_max: 65_536,
            previous_rows: samples.back().map(|(rows, _)| *rows),
            reader_rows_per_s: (chunks > 0).then(|| 1e3 * sampled_rows as f64 / sampled_ms),
        };
        let rows = contract::checked_rows(strategy, &input)?.min((total_rows - delivered) as usize);
        delivered += rows as u64;
        chunks += 1;
        let received_ms = now_ms.max(delivered as f64 / PRODUCED_ROWS_PER_MS) + ROUND_TRIP_MS;
        let reading_ms = rows as f64 / read_rows_per_ms;
        first_ms.get_or_insert(received_ms);
        longest_ms = longest_ms.max(reading_ms);
        now_ms = received_ms + reading_ms;
        if samples.len() == SPEED_SAMPLES {
            samples.pop_front();
        }
        samples.push_back((rows, ROUND_TRIP_MS + reading_ms));
    }
    Ok([first_ms.unwrap_or(0.0), now_ms, longest_ms, f64::from(chunks)])
}

#[cfg(test)]
mod tests {
    use overlay_scheduler::chunking::by_name;

    use super::*;

    #[test]
    fn delivery_matches_a_calculation_by_hand() {
        // Chunks of 200, 200 and 100 rows: 0.1 ms to produce the first, three round trips, and 5 ms of reading.
        let values = deliver(&*by_name("fixed").unwrap(), 500, 500, 100.0).unwrap();
        assert_eq!(values.map(|value| format!("{value:.2}")), ["0.60", "6.60", "2.00", "3.00"]);
    }
}

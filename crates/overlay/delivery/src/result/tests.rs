use std::time::Duration;

use arrow::array::{AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use overlay_columnar::encoding;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_scheduler::chunking;

use super::*;
use crate::SpillReadCache;

const T0: Moment = Moment::START;

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]))
}

fn numbers(from: i64, to: i64) -> RecordBatch {
    RecordBatch::try_new(schema(), vec![Arc::new(Int64Array::from_iter_values(from..to))])
        .expect("the column matches the schema")
}

fn params(strategy: &str, chunk_size: usize, encoding: &str) -> ChunkingParams {
    let strategy = chunking::by_name(strategy).expect("the strategy exists").into();
    let encoding = encoding::by_name(encoding).expect("the encoding exists").into();
    ChunkingParams { strategy, rows_estimate: 0, limit: None, chunk_size, chunk_rows_max: 65_536, encoding }
}

fn new_result(strategy: &str, chunk_size: usize) -> ResultBuffer {
    ResultBuffer::new(schema(), params(strategy, chunk_size, "json"))
}

/// Reads an available chunk, treats its encoding as instantaneous, and returns its row count.
fn read_at(result: &mut ResultBuffer, index: u64, now: Moment) -> usize {
    let rows = match result.read_chunk(index, now) {
        ChunkState::Ready(chunk) => chunk.rows(),
        other => panic!("chunk {index}: {other:?}"),
    };
    result.mark_encoded(now);
    rows
}

/// Formats a state: `first..end` for a chunk (with `!` for the last), `-` for not yet available, `xN` for out of range
/// in a result of N chunks, `gone: REASON`, or the failure message.
fn describe(state: &ChunkState) -> String {
    match state {
        ChunkState::Ready(chunk) => {
            let values = |slice: &RowSlice| {
                slice
                    .to_batch()
                    .expect("the slice can be decoded")
                    .column(0)
                    .as_primitive::<Int64Type>()
                    .values()
                    .to_vec()
            };
            let loaded = chunk.clone().load(&mut SpillReadCache::default()).expect("all rows are in memory");
            let rows: Vec<i64> = loaded.slices.iter().flat_map(values).collect();
            let first = rows.first().copied().unwrap_or(0);
            assert_eq!(rows, (first..first + rows.len() as i64).collect::<Vec<_>>());
            format!("{first}..{}{}", first + rows.len() as i64, if chunk.is_last { "!" } else { "" })
        }
        ChunkState::NotYet => "-".to_owned(),
        ChunkState::OutOfRange { total_chunks } => format!("x{total_chunks}"),
        ChunkState::Failed(reason) => reason.to_string(),
        ChunkState::Gone(reason) => format!("gone: {reason}"),
    }
}

/// Runs a script on a result with three rows per chunk. `+n` appends rows, `end` finishes, `fail` fails, `all=n` fixes
/// all boundaries, `ack i` acknowledges, and `i=state` requests chunk `i` and checks its state.
fn check(script: &str) {
    let mut result = new_result("fixed", 3);
    for step in script.split(", ") {
        let rows = result.rows_so_far() as i64;
        if let Some(n) = step.strip_prefix('+') {
            let n: i64 = n.parse().expect("a number of rows");
            assert_eq!(result.append(numbers(rows, rows + n)), Ok(()));
        } else if let Some(index) = step.strip_prefix("ack ") {
            result.acknowledge_through(index.parse().expect("an index"));
        } else if let Some(total) = step.strip_prefix("all=") {
            assert_eq!(result.fix_all_boundaries().map_or("?".to_owned(), |n| n.to_string()), total, "{script}");
        } else if let Some((index, expected)) = step.split_once('=') {
            let state = result.read_chunk(index.parse().expect("an index"), T0);
            assert_eq!(describe(&state), expected, "{step} in {script}");
        } else {
            match step {
                "end" => result.finish(),
                "fail" => result.fail("broken"),
                _ => panic!("unknown step {step}"),
            }
        }
    }
}

#[test]
fn chunk_is_ready_once_is_last_is_known() {
    check("0=-, +2, 0=-, +1, 0=-, +1, 0=0..3, 1=-, end, 1=3..4!, 2=x2");
    check("+3, 0=-, end, 0=0..3!, 1=x1");
    check("+6, 0=0..3, 1=-, end, 1=3..6!, 2=x2");
    check("+7, 1=3..6, 0=0..3, 2=-, 99=-, end, 99=x3, 2=6..7!");
    check("+1, +1, +1, +1, 0=0..3, +0, 1=-");
}

#[test]
fn an_empty_result_has_one_chunk() {
    check("end, 0=0..0!, 1=x1, all=1");
    check("+0, end, all=1, 0=0..0!, ack 0, 0=gone: acknowledged, 1=x1");
}

#[test]
fn totals_are_reported_only_when_known() {
    check("all=?, +7, all=?, 0=0..3, all=?, end, all=3, 2=6..7!");
    check("+7, fail, all=?");
    let mut result = new_result("fixed", 3);
    result.append(numbers(0, 4)).expect("same schema");
    assert_eq!((result.total_records(), result.total_chunks(), result.rows_so_far()), (None, None, 4));
    result.finish();
    assert_eq!((result.total_records(), result.total_chunks()), (Some(4), None));
    result.read_chunk(1, T0);
    assert_eq!(result.total_chunks(), Some(2));
}

#[test]
fn chunk_is_readable_until_acknowledged() {
    check("+9, 0=0..3, 0=0..3, 1=3..6, ack 0, 0=gone: acknowledged, 1=3..6, end, 2=6..9!, ack 7, 2=gone: acknowledged");
    check("ack 0, +4, ack 5, 0=0..3, ack 0, 0=gone: acknowledged, ack 0, 1=-");
}

#[test]
fn failed_result_reports_error_and_frees_rows() {
    check("+9, 0=0..3, fail, 0=broken, 5=broken, end, 0=broken");
    let mut result = new_result("fixed", 3);
    result.append(numbers(0, 4)).expect("same schema");
    result.fail("broken");
    assert_eq!((result.bytes(), result.failure(), result.phase != Phase::Running), (0, Some("broken"), true));
    assert_eq!(result.append(numbers(4, 5)), Err(BatchError::Ended));
}

#[test]
fn rejects_batch_with_other_schema() {
    let mut result = new_result("fixed", 3);
    let other = RecordBatch::try_from_iter([("m", Arc::new(Int64Array::from(vec![1])) as _)]).expect("one column");
    let message = result.append(other).expect_err("the schema differs").to_string();
    assert_eq!(message, "columns are (m Int64), expected (n Int64)");
    assert_eq!((result.rows_so_far(), result.bytes()), (0, 0));
}

#[test]
fn acknowledged_batches_are_freed() {
    let mut result = new_result("fixed", 3);
    let batch_cost = result.append_cost(&numbers(0, 3).into());
    for i in 0..4 {
        result.append(numbers(i * 3, i * 3 + 3)).expect("same schema");
    }
    result.finish();
    assert_eq!((result.bytes(), result.fix_all_boundaries()), (4 * batch_cost, Some(4)));
    for acknowledged in 0..4 {
        result.acknowledge_through(acknowledged);
        assert_eq!(result.bytes(), (3 - acknowledged) * batch_cost);
    }
    assert!(result.is_fully_read());
}

#[test]
fn fast_reader_gets_larger_chunks() {
    let mut result = new_result("adaptive", 200);
    result.append(numbers(0, 20_000)).expect("same schema");
    result.finish();
    // The client takes one millisecond per chunk, regardless of size.
    let sizes: Vec<usize> = (0..5).map(|i| read_at(&mut result, i, Moment::after(Duration::from_millis(i)))).collect();
    assert_eq!(sizes, [1_000, 2_000, 4_000, 8_000, 5_000]);
}

/// Chunks end at batch boundaries and include as many small batches as the reading speed allows.
#[test]
fn chunks_grow_beyond_small_batches() {
    let mut result = new_result("adaptive", 200);
    for batch in 0..40 {
        result.append(numbers(batch * 1_024, (batch + 1) * 1_024)).expect("same schema");
    }
    result.finish();
    let sizes: Vec<usize> = (0..5).map(|i| read_at(&mut result, i, Moment::after(Duration::from_micros(i)))).collect();
    assert_eq!(sizes, [1_000, 1_048, 2_048, 4_096, 8_192]);
}

/// A client that starts with 1,000-row chunks receives 3,000-row blocks whole. Much larger blocks are split.
#[test]
fn chunks_align_to_blocks_within_overshoot_limit() {
    let check = |strategy: &str, block_rows: i64, expected: &[usize]| {
        let mut result = new_result(strategy, 200);
        result.chunking.rows_estimate = 100_000;
        for block in 0..4 {
            let rows = numbers(block * block_rows, (block + 1) * block_rows);
            let bytes = RowBlock::from_batch(&rows).expect("the rows can be packed").bytes().clone();
            result.append(RowBlock::open(bytes, &schema()).expect("the block is valid")).expect("the schema matches");
        }
        result.finish();
        let sizes = (0..).map_while(|index| match result.read_chunk(index, T0) {
            ChunkState::Ready(chunk) => Some(chunk.rows()),
            _ => None,
        });
        assert_eq!(sizes.take(expected.len()).collect::<Vec<_>>(), expected, "{strategy}, blocks of {block_rows} rows");
    };
    check("adaptive", 3_000, &[3_000; 4]);
    check("adaptive", 8_000, &[8_000; 4]);
    check("adaptive", 600, &[1_200, 1_200]);
    check("adaptive", 9_000, &[1_000, 8_000, 1_000, 8_000]);
    check("fixed", 3_000, &[200; 60]);
}

/// The client is fast, slow, then fast again. Chunks grow to the maximum, shrink to the minimum within four chunks, and
/// grow again.
#[test]
fn chunk_size_follows_reading_speed() {
    let mut result = new_result("adaptive", 200);
    result.append(numbers(0, 2_000_000)).expect("same schema");
    result.finish();
    let mut now = T0;
    let mut index = 0;
    let mut read = |chunks: usize, time_per_chunk: Duration| -> Vec<usize> {
        let sizes = (0..chunks).map(|_| {
            let rows = read_at(&mut result, index, now);
            index += 1;
            now += time_per_chunk;
            rows
        });
        sizes.collect()
    };
    let fast_sizes = read(12, Duration::from_micros(100));
    assert_eq!((fast_sizes[0], fast_sizes[11]), (1_000, 65_536), "{fast_sizes:?}");
    let slow_sizes = read(12, Duration::from_secs(1));
    assert!(slow_sizes.windows(2).skip(1).all(|pair| pair[1] <= pair[0]), "{slow_sizes:?}");
    assert!(slow_sizes[4..].iter().all(|rows| *rows == 1_000), "{slow_sizes:?}");
    // A slow sample leaves the window after eight more chunks.
    let recovered_sizes = read(20, Duration::from_micros(100));
    assert!(recovered_sizes[..7].iter().all(|rows| *rows == 1_000), "{recovered_sizes:?}");
    assert_eq!(recovered_sizes[19], 65_536, "{recovered_sizes:?}");
}

#[test]
fn random_reads_are_repeatable_and_cover_each_row_once() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let strategy = chunking::STRATEGIES[random.usize(..chunking::STRATEGIES.len())].name;
        let mut result = new_result(strategy, random.usize(1..300));
        let mut seen: Vec<Option<ChunkPlan>> = Vec::new();
        let total = random.i64(0..5_000);
        let mut rows = 0;
        for step in 0.. {
            if rows < total {
                let added_rows = random.i64(1..=(total - rows).min(700));
                result.append(numbers(rows, rows + added_rows)).expect("same schema");
                rows += added_rows;
            } else if random.bool() {
                result.finish();
            }
            let index = random.usize(0..=seen.len() + 1);
            if let ChunkState::Ready(chunk) =
                result.read_chunk(index as u64, Moment::after(Duration::from_micros(step)))
            {
                seen.resize(seen.len().max(index + 1), None);
                let first_read = seen[index].get_or_insert_with(|| chunk.clone());
                assert_eq!(first_read.rows(), chunk.rows(), "chunk {index} moved, seed {seed}, {strategy}");
                assert_eq!(first_read.is_last, chunk.is_last, "seed {seed}, {strategy}");
            }
            if result.phase != Phase::Running && random.u8(..10) == 0 {
                break;
            }
        }
        let chunks = result.fix_all_boundaries().expect("the result has finished");
        let mut next = 0;
        for index in 0..chunks {
            let state = result.read_chunk(index, T0);
            let text = describe(&state);
            assert!(text.starts_with(&format!("{next}..")), "{text} after {next}, seed {seed}, {strategy}");
            assert_eq!(text.ends_with('!'), index + 1 == chunks, "seed {seed}, {strategy}");
            if let (ChunkState::Ready(chunk), Some(Some(first_read))) = (&state, seen.get(index as usize)) {
                assert_eq!(describe(&ChunkState::Ready(first_read.clone())), text, "seed {seed}, {strategy}");
                next += chunk.rows() as i64;
            } else if let ChunkState::Ready(chunk) = &state {
                next += chunk.rows() as i64;
            }
        }
        assert_eq!(next, total, "seed {seed}, {strategy}");
    }
}

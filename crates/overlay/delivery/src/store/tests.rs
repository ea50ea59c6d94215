use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock};

use arrow::array::{Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use overlay_columnar::encoding;
use overlay_scheduler::chunking;

use super::*;
use crate::spill::{SpillFile, SpillRows};

const LARGE_LIMITS: StoreLimits =
    StoreLimits { bytes_max: 1 << 30, ttl: Duration::from_secs(300), idle: Duration::from_secs(30) };

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn at(seconds: u64) -> Moment {
    Moment::after(secs(seconds))
}

/// Builds rows that are about as large on disk as in memory. A large odd multiplier scatters the values, so that they
/// do not compress.
fn rows(count: i64) -> RecordBatch {
    let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]));
    let numbers = Int64Array::from_iter_values((0..count).map(|n| n.wrapping_mul(0x1e37_79b9_7f4a_7c15)));
    RecordBatch::try_new(schema, vec![Arc::new(numbers)]).expect("one column")
}

fn cost(count: i64) -> u64 {
    crate::rows::RowBuffer::default().append_cost(&rows(count).into())
}

fn params() -> ChunkingParams {
    let strategy = chunking::by_name("fixed").expect("the strategy exists").into();
    let encoding = encoding::by_name("json").expect("the encoding exists").into();
    ChunkingParams { strategy, rows_estimate: 0, limit: None, chunk_size: 10, chunk_rows_max: 10, encoding }
}

fn open(store: &mut ResultStore, id: u128, now: Moment) -> Result<(), StoreError> {
    store.open(QueryId(id), &Flow(None), rows(0).schema(), params(), now)
}

/// Creates a store that fits exactly `results` results of 100 rows each, plus the reserve.
fn store_for(results: u64) -> ResultStore {
    let bytes = results * (RESULT_OVERHEAD_BYTES + cost(100));
    ResultStore::new(StoreLimits { bytes_max: (bytes * RESERVE_DIVISOR).div_ceil(RESERVE_DIVISOR - 1), ..LARGE_LIMITS })
}

fn open_with_rows(store: &mut ResultStore, id: u128, now: Moment) -> Result<(), StoreError> {
    open(store, id, now)?;
    store.append(QueryId(id), rows(100))
}

fn removal_reason(store: &mut ResultStore, id: u128) -> Option<GoneReason> {
    store.get(QueryId(id)).err()
}

#[test]
fn evicts_read_then_unread_then_partly_read_results() {
    let mut store = store_for(4);
    for id in 0..4 {
        open_with_rows(&mut store, id, at(0)).expect("the store has enough space");
        if id < 2 {
            store.finish(QueryId(id), at(1));
        }
    }
    // Result 0 is partly read, 1 is fully acknowledged and was read later, 2 finished last and is unread, and 3 is
    // running.
    store.finish(QueryId(2), at(6));
    store.read_chunk(QueryId(0), 0, at(5));
    store.read_chunk(QueryId(1), 9, at(6));
    store.acknowledge_through(QueryId(1), 9, at(6));
    let bytes_after_ack = store.counters().bytes;
    assert_eq!(bytes_after_ack, 4 * RESULT_OVERHEAD_BYTES + 3 * cost(100));

    open_with_rows(&mut store, 4, at(7)).expect("evicting result 1 frees space");
    assert_eq!((removal_reason(&mut store, 1), removal_reason(&mut store, 2)), (Some(GoneReason::Evicted), None));
    open_with_rows(&mut store, 5, at(7)).expect("evicting result 2 frees space");
    assert_eq!((removal_reason(&mut store, 2), removal_reason(&mut store, 0)), (Some(GoneReason::Evicted), None));
    open_with_rows(&mut store, 6, at(7)).expect("evicting result 0 frees space");
    assert_eq!(store.read_chunk(QueryId(0), 0, at(8)), ChunkState::Gone(GoneReason::Evicted));

    let error = open(&mut store, 7, at(8)).expect_err("all results are running");
    std::assert_matches!(error, StoreError::OverBudget { needed_bytes: RESULT_OVERHEAD_BYTES, .. }, "{error}");
    assert_eq!(store.counters().evictions, 3);
    assert!(store.counters().bytes_peak <= store.limits.bytes_max);
}

#[test]
fn does_not_evict_if_eviction_cannot_free_enough() {
    let mut store = store_for(2);
    open_with_rows(&mut store, 0, at(0)).expect("the store has enough space");
    store.finish(QueryId(0), at(0));
    open(&mut store, 1, at(0)).expect("the store has enough space");
    assert_eq!(store.append(QueryId(1), rows(100)), Ok(()));
    let error = store.append(QueryId(1), rows(400)).expect_err("more than the store can hold");
    std::assert_matches!(error, StoreError::OverBudget { .. });
    assert_eq!(removal_reason(&mut store, 0), None);
    assert!(store.fail(QueryId(1), "result too large", at(1)));
    assert_eq!(store.read_chunk(QueryId(1), 0, at(1)), ChunkState::Failed("result too large".into()));
    assert_eq!(store.counters().bytes, 2 * RESULT_OVERHEAD_BYTES + cost(100));
}

/// A flow above its share must free the used part of the reserve as well as the space that it requests.
#[test]
fn evicts_enough_while_another_flow_uses_the_reserve() {
    let mut store = ResultStore::new(StoreLimits { bytes_max: 160 * RESULT_OVERHEAD_BYTES, ..LARGE_LIMITS });
    for id in 0..150 {
        open(&mut store, id, at(0)).expect("the store has enough space");
        store.finish(QueryId(id), at(0));
        store.read_chunk(QueryId(id), 0, at(0));
    }
    let small_flow = Flow(Some("small".into()));
    for id in 150..160 {
        store.open(QueryId(id), &small_flow, rows(0).schema(), params(), at(1)).expect("the reserve has space");
    }
    assert_eq!(store.counters().evictions, 0);
    assert_eq!(open(&mut store, 160, at(2)), Ok(()));
}

#[test]
fn rejected_request_evicts_nothing() {
    let flows = ["a", "a", "b", "c"].map(|team| Flow(Some(team.into())));
    let mut rejections = 0;
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut store = store_for(60);
        for id in (0..300).map(QueryId) {
            let mut evictions = store.counters().evictions;
            let mut outcome = store.open(id, &flows[random.usize(..flows.len())], rows(0).schema(), params(), at(0));
            if outcome.is_ok() {
                evictions = store.counters().evictions;
                outcome = store.append(id, rows(random.i64(1..200)));
            }
            if outcome.is_err() {
                rejections += 1;
                assert_eq!(store.counters().evictions, evictions, "result {id}, seed {seed}");
            }
            if random.u8(..4) > 0 {
                store.finish(id, at(0));
            }
        }
    }
    assert!(rejections > 0);
}

#[test]
fn a_read_result_lives_for_its_ttl_after_the_last_read() {
    let mut store = ResultStore::new(LARGE_LIMITS);
    open_with_rows(&mut store, 0, at(0)).expect("the store has enough space");
    store.finish(QueryId(0), at(10));
    store.read_chunk(QueryId(0), 0, at(20));
    store.read_chunk(QueryId(0), 99, at(100));
    assert_eq!(store.expire(at(319)), []);
    store.read_chunk(QueryId(0), 0, at(319));
    assert_eq!(store.expire(at(618)), []);
    assert_eq!(store.expire(at(619)), [(QueryId(0), ExpiryReason::Ttl)]);
    assert_eq!(store.read_chunk(QueryId(0), 0, at(620)), ChunkState::Gone(GoneReason::Expired));
    assert_eq!(store.counters().bytes, 0);
}

#[test]
fn idle_results_are_abandoned() {
    let mut store = ResultStore::new(LARGE_LIMITS);
    for id in 0..4 {
        open_with_rows(&mut store, id, at(0)).expect("the store has enough space");
    }
    store.finish(QueryId(1), at(10));
    assert!(store.touch(QueryId(2), at(20)));
    store.fail(QueryId(3), "broken", at(10));
    assert_eq!(store.expire(at(29)), []);
    assert_eq!(store.expire(at(30)), [(QueryId(0), ExpiryReason::Idle)]);
    assert_eq!(store.expire(at(40)), [(QueryId(1), ExpiryReason::Idle)]);
    assert_eq!(store.expire(at(60)), [(QueryId(2), ExpiryReason::Idle)]);
    assert_eq!(store.append(QueryId(2), rows(1)), Err(StoreError::Gone(GoneReason::Abandoned)));
    assert_eq!(store.read_chunk(QueryId(3), 0, at(60)), ChunkState::Failed("broken".into()));
    assert_eq!(store.expire(at(310)), [(QueryId(3), ExpiryReason::Ttl)]);
    assert!(!store.touch(QueryId(2), at(61)));
}

#[test]
fn cancelled_result_is_freed_immediately() {
    let mut store = ResultStore::new(LARGE_LIMITS);
    open_with_rows(&mut store, 0, at(0)).expect("the store has enough space");
    assert!(store.cancel(QueryId(0)));
    assert!(!store.cancel(QueryId(0)));
    assert_eq!(store.counters().bytes, 0);
    assert_eq!(store.read_chunk(QueryId(0), 0, at(0)), ChunkState::Gone(GoneReason::Cancelled));
    assert_eq!(store.append(QueryId(0), rows(1)), Err(StoreError::Gone(GoneReason::Cancelled)));
    assert_eq!(store.read_chunk(QueryId(1), 0, at(0)), ChunkState::Gone(GoneReason::Unknown));
}

#[test]
fn only_the_newest_reasons_are_remembered() {
    let mut store = ResultStore::new(LARGE_LIMITS);
    for id in 0..=TOMBSTONES_MAX as u128 {
        open(&mut store, id, at(0)).expect("the store has enough space");
        store.cancel(QueryId(id));
    }
    assert_eq!(removal_reason(&mut store, 0), Some(GoneReason::Unknown));
    assert_eq!(removal_reason(&mut store, 1), Some(GoneReason::Cancelled));
}

/// A fake file that only holds a reservation in the disk budget.
struct FakeSpillFile(Arc<SpillBudget>, u64);

impl SpillFile for FakeSpillFile {
    fn read(&self, _: u64, _: usize) -> std::io::Result<Vec<u8>> {
        Err(std::io::ErrorKind::Unsupported.into())
    }
}

impl Drop for FakeSpillFile {
    fn drop(&mut self) {
        self.0.release(self.1);
    }
}

/// Rows per spilled batch: enough to make the memory for tracking the batch negligible.
const BATCH_ROWS: i64 = 2_000;

/// Creates a store that fits `in_memory` batches in memory and `on_disk` batches on disk.
fn store_with_disk(in_memory: u64, on_disk: u64) -> ResultStore {
    // The store decides by a batch's size in memory, which is slightly larger than its block on disk.
    let disk = Arc::new(SpillBudget::new(on_disk * cost(BATCH_ROWS)));
    let bytes = in_memory * cost(BATCH_ROWS) + 20 * (RESULT_OVERHEAD_BYTES + SPILLED_ENTRY_BYTES);
    let bytes_max = (bytes * RESERVE_DIVISOR).div_ceil(RESERVE_DIVISOR - 1);
    ResultStore::with_disk(StoreLimits { bytes_max, ..LARGE_LIMITS }, disk)
}

/// A batch and its spilled form.
static SAMPLE_BATCH: LazyLock<(RecordBatch, SpillRows)> =
    LazyLock::new(|| (rows(BATCH_ROWS), SpillRows::new(&rows(BATCH_ROWS).into()).expect("the rows can be packed")));

/// Appends a batch where the store directs, as a node does.
fn append_batch(store: &mut ResultStore, id: u128) -> Result<RowPlacement, StoreError> {
    let (batch, payload) = SAMPLE_BATCH.clone();
    let placement = store.choose_placement(QueryId(id), &batch.clone().into())?;
    let length = payload.bytes().len() as u64;
    if placement == RowPlacement::Disk && store.disk.try_reserve(length) {
        let file = Arc::new(FakeSpillFile(Arc::clone(&store.disk), length));
        store.append_spilled(QueryId(id), payload.to_spilled_batch(file, 0))?;
        return Ok(RowPlacement::Disk);
    }
    store.append(QueryId(id), batch)?;
    Ok(RowPlacement::Memory)
}

/// Reads the chunks in reverse, because parts can be read in any order.
fn read_in_parts(store: &mut ResultStore, id: u128, from: u64, now: Moment) {
    let id = QueryId(id);
    store.finish(id, now);
    store.set_in_parts(id);
    store.peek_chunk(id, 0, now);
    for index in (from..store.fix_all_boundaries(id).expect("the result has finished")).rev() {
        std::assert_matches!(store.read_chunk(id, index, now), ChunkState::Ready(_));
    }
}

#[test]
fn result_is_not_billed_once_it_has_been_read() {
    let mut store = store_with_disk(8, 100);
    let id = QueryId(0);
    store.open(id, &Flow(None), rows(0).schema(), params(), at(0)).expect("the store has enough space");
    assert_eq!(append_batch(&mut store, 0), Ok(RowPlacement::Memory));
    store.finish(id, at(0));
    store.peek_chunk(id, 0, at(0));
    for index in 0..store.fix_all_boundaries(id).expect("the result has finished") {
        assert_eq!(store.billable_results().count(), 1);
        std::assert_matches!(store.read_chunk(id, index, at(0)), ChunkState::Ready(_));
    }
    assert_eq!(store.billable_results().count(), 0);
    assert_eq!(removal_reason(&mut store, 0), None);
}

#[test]
fn result_read_in_parts_counts_as_delivered() {
    let mut store = store_with_disk(8, 100);
    // The first chunk of result 0 stays unread, and result 1 has a connected reader.
    store.add_reader(QueryId(1));
    for id in 0..30 {
        store.open(QueryId(id), &Flow(None), rows(0).schema(), params(), at(0)).expect("the store has enough space");
        assert_eq!(append_batch(&mut store, id), Ok(RowPlacement::Memory), "{id}");
        read_in_parts(&mut store, id, u64::from(id == 0), at(id as u64));
    }
    assert_eq!([0, 1, 2, 29].map(|id| removal_reason(&mut store, id)), [None, None, Some(GoneReason::Evicted), None]);
    let mut billed: Vec<_> = store.billable_results().map(|(id, _)| id.0).collect();
    billed.sort_unstable();
    assert_eq!(billed, [0, 1]);
    // Evicting every delivered result would not free enough for this batch.
    let large_batch = rows(BATCH_ROWS * 20).into();
    store.open(QueryId(99), &Flow(None), rows(0).schema(), params(), at(29)).expect("the store has enough space");
    assert_eq!(store.choose_placement(QueryId(99), &large_batch), Ok(RowPlacement::Disk));
    assert_eq!(removal_reason(&mut store, 29), None);
    store.expire(at(29) + LARGE_LIMITS.idle);
    assert_eq!([0, 1, 29].map(|id| removal_reason(&mut store, id)), [None, None, Some(GoneReason::Expired)]);
}

#[test]
fn results_that_were_read_are_evicted_instead_of_spilled() {
    let mut store = store_with_disk(8, 100);
    for id in 0..30 {
        let now = at(id as u64);
        spill_as_needed(&mut store, &Flow(None));
        open(&mut store, id, now).expect("the store has enough space");
        assert_eq!(append_batch(&mut store, id), Ok(RowPlacement::Memory), "{id}");
        store.finish(QueryId(id), now);
        let mut read = |index: &u64| matches!(store.read_chunk(QueryId(id), *index, now), ChunkState::Ready(_));
        assert!((0..).take_while(|index| read(index)).count() > 0);
    }
    assert_eq!(store.counters().disk_bytes_peak, 0);
    assert_eq!([0, 28, 29].map(|id| removal_reason(&mut store, id)), [Some(GoneReason::Evicted), None, None]);
}

#[test]
fn large_results_spill_and_small_ones_stay_in_memory() {
    let mut store = store_with_disk(40, 1_000);
    let append_all = |store: &mut ResultStore, id: u128, batches: u32| {
        open(store, id, at(0)).expect("the store has enough space");
        (0..batches).filter(|_| append_batch(store, id).expect("there is space") == RowPlacement::Disk).count()
    };
    let large_spilled = append_all(&mut store, 0, 100);
    let small_spilled = append_all(&mut store, 1, 5);
    assert!((75..=85).contains(&large_spilled), "{large_spilled} of 100 batches on disk");
    assert_eq!(small_spilled, 0);
    let second_spilled = append_all(&mut store, 2, 100);
    assert!((85..=95).contains(&second_spilled), "{second_spilled} of 100 batches on disk");
    assert_eq!(append_all(&mut store, 3, 3), 0, "a small result still fits in memory");
    assert_eq!(store.counters().evictions, 0);
    assert!(store.counters().disk_bytes > 0);
    for (id, ending) in [(0, 0), (1, 1), (3, 0), (2, 2)] {
        match ending {
            0 => assert!(store.cancel(QueryId(id))),
            1 => assert!(store.fail(QueryId(id), "broken", at(1)) && store.cancel(QueryId(id))),
            _ => {
                assert!(store.finish(QueryId(id), at(1)));
                assert_eq!(store.expire(at(100)), [(QueryId(id), ExpiryReason::Idle)]);
            }
        }
    }
    assert_eq!((store.counters().bytes, store.counters().disk_bytes), (0, 0));
}

#[test]
fn full_disk_uses_memory_then_evicts_then_fails() {
    let mut store = store_with_disk(10, 10);
    open(&mut store, 0, at(0)).expect("the store has enough space");
    let mut placements = Vec::new();
    let error = loop {
        match append_batch(&mut store, 0) {
            Ok(placement) => placements.push(placement),
            Err(error) => break error,
        }
    };
    let on_disk = placements.iter().filter(|placement| **placement == RowPlacement::Disk).count();
    assert_eq!(on_disk, 10, "{placements:?}");
    assert!(placements.len() - on_disk >= 10, "{placements:?}");
    std::assert_matches!(error, StoreError::OverBudget { disk_bytes_max: 1.., .. }, "{error}");
    let text = error.to_string();
    assert!(text.contains("limits.result_bytes_max") && text.contains("limits.result_disk_bytes_max"), "{text}");
    assert_eq!(store.counters().evictions, 0);
    // Once finished, the result can be evicted for the next one.
    store.finish(QueryId(0), at(1));
    open(&mut store, 1, at(2)).expect("an empty result fits");
    for batch in 0..15 {
        append_batch(&mut store, 1).unwrap_or_else(|error| panic!("batch {batch}: {error}"));
    }
    assert_eq!((removal_reason(&mut store, 0), store.counters().evictions), (Some(GoneReason::Evicted), 1));
}

#[test]
fn random_operations_release_all_disk_space() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut store = store_with_disk(random.u64(1..10), random.u64(0..20));
        for step in 0..300 {
            let id = random.u128(0..8);
            let now = at(step);
            match random.u8(0..9) {
                0 | 1 if store.get(QueryId(id)).is_err() => drop(open(&mut store, id, now)),
                2..=4 => drop(append_batch(&mut store, id)),
                5 => drop(store.finish(QueryId(id), now)),
                6 => drop(store.fail(QueryId(id), "broken", now)),
                7 if random.bool() => drop(store.cancel(QueryId(id))),
                8 => {
                    store.read_chunk(QueryId(id), random.u64(0..30), now);
                    store.acknowledge_through(QueryId(id), random.u64(0..30), now);
                }
                _ => {}
            }
            let expected: u64 = store.results.values().map(|entry| entry.result.disk_bytes()).sum();
            assert_eq!(store.counters().disk_bytes, expected, "step {step}, seed {seed}");
            assert!(store.counters().bytes <= store.limits.bytes_max, "step {step}, seed {seed}");
        }
        for id in 0..8 {
            store.cancel(QueryId(id));
        }
        assert_eq!((store.counters().bytes, store.counters().disk_bytes), (0, 0), "seed {seed}");
    }
}

/// Spills the rows that the store selects, as a node does.
fn spill_as_needed(store: &mut ResultStore, flow: &Flow) {
    while let Some(SpillCandidate { id, end, portion }) = store.next_spill(flow) {
        let payload = SpillRows::new(&portion).expect("the rows can be packed");
        let length = payload.bytes().len() as u64;
        assert!(store.disk.try_reserve(length), "the store has checked the disk budget");
        let file = Arc::new(FakeSpillFile(Arc::clone(&store.disk), length));
        store.mark_spilled(id, end, payload.to_spilled_batch(file, 0));
    }
}

/// One team reads all or part of 32 large results at a time without acknowledging them, while another waits for small,
/// often empty results. The second team is below its share and loses no result, whether or not the disk fills up.
#[test]
fn team_below_its_share_loses_no_result() {
    let [large_flow, small_flow] = ["giant", "small"].map(|team| Flow(Some(team.into())));
    for (on_disk, chunks_max) in [0, 200, 100_000].into_iter().flat_map(|on_disk| [(on_disk, 2), (on_disk, u64::MAX)]) {
        let seed = fastrand::u64(..);
        let context = format!("{on_disk} batches on disk, at most {chunks_max} chunks read, seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let mut store = store_with_disk(300, on_disk);
        let schema = rows(0).schema();
        let begin = |store: &mut ResultStore, id: u128, flow: &Flow, now| {
            spill_as_needed(store, flow);
            store.add_reader(QueryId(id));
            let params =
                ChunkingParams { chunk_size: BATCH_ROWS as usize, chunk_rows_max: BATCH_ROWS as usize, ..params() };
            store.open(QueryId(id), flow, Arc::clone(&schema), params, now)
        };
        let mut large_results = VecDeque::new();
        let mut unread_ids = VecDeque::new();
        let mut lost_results = 0;
        for step in 0..3_400_u32 {
            let now = Moment::after(Duration::from_millis(step.into()));
            // Append one batch to a large result, or finish it.
            let id = u128::from(step) << 64;
            if large_results.len() < 32 && begin(&mut store, id, &large_flow, now).is_ok() {
                large_results.push_back((id, random.u8(3..12)));
            }
            if let Some((id, batches)) = large_results.pop_front() {
                spill_as_needed(&mut store, &large_flow);
                match batches {
                    0 => {
                        store.finish(QueryId(id), now);
                        let mut read =
                            |index: &u64| matches!(store.read_chunk(QueryId(id), *index, now), ChunkState::Ready(_));
                        let count = (0..chunks_max).take_while(|index| read(index)).count();
                        assert!(count as u64 >= chunks_max.min(3), "{context}");
                        store.remove_reader(QueryId(id));
                    }
                    // The flow is above its share, so its query fails when space runs out.
                    _ if append_batch(&mut store, id).is_err() => {
                        store.fail(QueryId(id), "out of space", now);
                        store.remove_reader(QueryId(id));
                    }
                    _ => large_results.push_back((id, batches - 1)),
                }
            }
            // Store a small result, which its client reads a few steps later.
            let id = u128::from(step) + 1;
            let opened = begin(&mut store, id, &small_flow, now);
            let count = [0, 0, 1, 50][random.usize(..4)];
            let stored = opened.and_then(|()| if count > 0 { store.append(QueryId(id), rows(count)) } else { Ok(()) });
            store.finish(QueryId(id), now);
            unread_ids.push_back(id);
            lost_results += u32::from(stored.is_err());
            while unread_ids.len() > random.usize(0..40) {
                let Some(id) = unread_ids.pop_front() else { break };
                lost_results += u32::from(!matches!(store.read_chunk(QueryId(id), 0, now), ChunkState::Ready(_)));
                store.remove_reader(QueryId(id));
            }
        }
        assert_eq!(lost_results, 0, "out of 3400 small results; {context}");
        assert!(store.counters().evictions > 0 || on_disk > 1_000, "{context}");
        // Only results with unread rows stay long enough to be spilled.
        assert!(on_disk == 0 || chunks_max == u64::MAX || store.counters().disk_bytes_peak > 0, "{context}");
    }
}

#[test]
fn spills_before_evicting() {
    let mut store = store_with_disk(10, 1_000);
    for id in 0..40 {
        spill_as_needed(&mut store, &Flow(None));
        open(&mut store, id, at(0)).expect("the store has enough space");
        append_batch(&mut store, id).expect("the store has enough space");
        store.finish(QueryId(id), at(1));
    }
    assert_eq!(store.counters().evictions, 0);
    assert!(store.counters().disk_bytes > 25 * cost(BATCH_ROWS) / 2, "{:?}", store.counters());
    assert!((0..40).all(|id| matches!(store.read_chunk(QueryId(id), 3, at(2)), ChunkState::Ready(_))));
}

/// Compares with a model that tracks only row counts. Batches have 100 rows and chunks 10.
#[test]
fn byte_counts_match_model_under_random_operations() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut store = store_for(random.u64(2..8));
        let mut model: BTreeMap<u128, (u64, bool)> = BTreeMap::new();
        let mut now = Moment::START;
        for step in 0..400 {
            now += Duration::from_millis(random.u64(0..4_000));
            let id = random.u128(0..10);
            match random.u8(0..8) {
                0 | 1 if !model.contains_key(&id) && open(&mut store, id, now).is_ok() => {
                    model.insert(id, (0, false));
                }
                2 | 3 if store.append(QueryId(id), rows(100)).is_ok() => {
                    let (batches, ended) = model.get_mut(&id).expect("only an open result accepts rows");
                    assert!(!*ended, "rows after the end, seed {seed}");
                    *batches += 1;
                }
                4 if store.finish(QueryId(id), now) => {
                    model.get_mut(&id).expect("the model contains the result").1 = true
                }
                5 => drop(store.read_chunk(QueryId(id), random.u64(0..30), now)),
                6 if random.bool() => drop(store.cancel(QueryId(id))),
                7 => drop(store.expire(now)),
                _ => {}
            }
            // The store may remove a result only if it has ended, was cancelled or has expired.
            model.retain(|id, (_, ended)| match store.get(QueryId(*id)) {
                Ok(_) => true,
                Err(GoneReason::Evicted) => {
                    assert!(*ended, "a running result was evicted, seed {seed}");
                    false
                }
                Err(_) => false,
            });
            let expected: u64 = model.values().map(|(batches, _)| RESULT_OVERHEAD_BYTES + batches * cost(100)).sum();
            let counters = store.counters();
            assert_eq!(counters.bytes, expected, "step {step}, seed {seed}");
            assert_eq!(counters.results, model.len(), "step {step}, seed {seed}");
            assert!(counters.bytes_peak <= store.limits.bytes_max, "seed {seed}");
        }
        for id in 0..10 {
            store.cancel(QueryId(id));
        }
        assert_eq!((store.counters().bytes, store.counters().results), (0, 0), "seed {seed}");
    }
}

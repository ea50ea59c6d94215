use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock};

use arrow::array::{Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use overlay_columnar::encoding;
use overlay_scheduler::chunking;

use super::*;
use crate::delivery::spill::{SpillRows, SpoolFile};

const ROOMY: StoreLimits =
    StoreLimits { bytes_max: 1 << 30, ttl: Duration::from_secs(300), idle: Duration::from_secs(30) };

fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn at(seconds: u64) -> Moment {
    Moment::after(s(seconds))
}

/// Rows that take about as much on disk as in memory: the numbers lie far apart.
fn rows(count: i64) -> RecordBatch {
    let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]));
    let numbers = Int64Array::from_iter_values((0..count).map(|n| n.wrapping_mul(0x1e37_79b9_7f4a_7c15)));
    RecordBatch::try_new(schema, vec![Arc::new(numbers)]).expect("one column")
}

fn cost(count: i64) -> u64 {
    crate::delivery::rows::RowBuffer::default().cost(&rows(count).into())
}

fn params() -> ChunkingParams {
    let strategy = chunking::by_name("fixed").expect("in the table").into();
    let encoding = encoding::by_name("json").expect("in the table").into();
    ChunkingParams { strategy, estimate: 0, limit: None, base: 10, chunk_rows_max: 10, encoding }
}

fn open(store: &mut ResultStore, id: u128, now: Moment) -> Result<(), StoreError> {
    store.open(QueryId(id), &Flow(None), rows(0).schema(), params(), now)
}

/// A store with room for `results` results of 100 rows each, and nothing more but what is kept for others.
fn store_for(results: u64) -> ResultStore {
    let bytes = results * (RESULT_BYTES + cost(100));
    ResultStore::new(StoreLimits { bytes_max: (bytes * KEPT_PART).div_ceil(KEPT_PART - 1), ..ROOMY })
}

fn fill(store: &mut ResultStore, id: u128, now: Moment) -> Result<(), StoreError> {
    open(store, id, now)?;
    store.append(QueryId(id), rows(100))
}

fn gone(store: &mut ResultStore, id: u128) -> Option<GoneReason> {
    store.get(QueryId(id)).err()
}

#[test]
fn finished_results_make_room_those_read_first_then_unread_then_half_read() {
    let mut store = store_for(4);
    for id in 0..4 {
        fill(&mut store, id, at(0)).expect("there is room");
        if id < 2 {
            store.finish(QueryId(id), at(1));
        }
    }
    // Of 0 a chunk was read, 1 is acknowledged to the end and was read later, 2 was finished last and never read, 3
    // runs.
    store.finish(QueryId(2), at(6));
    store.ask(QueryId(0), 0, at(5));
    store.ask(QueryId(1), 9, at(6));
    store.acknowledge_through(QueryId(1), 9, at(6));
    let acknowledged = store.counters().bytes;
    assert_eq!(acknowledged, 4 * RESULT_BYTES + 3 * cost(100));

    fill(&mut store, 4, at(7)).expect("1 makes room");
    assert_eq!((gone(&mut store, 1), gone(&mut store, 2)), (Some(GoneReason::Evicted), None));
    fill(&mut store, 5, at(7)).expect("2 makes room");
    assert_eq!((gone(&mut store, 2), gone(&mut store, 0)), (Some(GoneReason::Evicted), None));
    fill(&mut store, 6, at(7)).expect("0 makes room");
    assert_eq!(store.ask(QueryId(0), 0, at(8)), ChunkState::Gone(GoneReason::Evicted));

    let refused = open(&mut store, 7, at(8)).expect_err("all run");
    assert!(matches!(refused, StoreError::OverBudget { needed_bytes: RESULT_BYTES, .. }), "{refused}");
    assert_eq!(store.counters().evictions, 3);
    assert!(store.counters().bytes_peak <= store.limits.bytes_max);
}

#[test]
fn nobody_is_evicted_in_vain() {
    let mut store = store_for(2);
    fill(&mut store, 0, at(0)).expect("there is room");
    store.finish(QueryId(0), at(0));
    open(&mut store, 1, at(0)).expect("there is room");
    assert_eq!(store.append(QueryId(1), rows(100)), Ok(()));
    let refused = store.append(QueryId(1), rows(400)).expect_err("more than the store can hold");
    assert!(matches!(refused, StoreError::OverBudget { .. }));
    assert_eq!(gone(&mut store, 0), None);
    assert!(store.fail(QueryId(1), "result too large", at(1)));
    assert_eq!(store.ask(QueryId(1), 0, at(1)), ChunkState::Failed("result too large".into()));
    assert_eq!(store.counters().bytes, 2 * RESULT_BYTES + cost(100));
}

#[test]
fn a_read_result_lives_for_its_ttl_after_the_last_read() {
    let mut store = ResultStore::new(ROOMY);
    fill(&mut store, 0, at(0)).expect("there is room");
    store.finish(QueryId(0), at(10));
    store.ask(QueryId(0), 0, at(20));
    store.ask(QueryId(0), 99, at(100));
    assert_eq!(store.expire(at(319)), []);
    store.ask(QueryId(0), 0, at(319));
    assert_eq!(store.expire(at(618)), []);
    assert_eq!(store.expire(at(619)), [(QueryId(0), Why::Ttl)]);
    assert_eq!(store.ask(QueryId(0), 0, at(620)), ChunkState::Gone(GoneReason::Expired));
    assert_eq!(store.counters().bytes, 0);
}

#[test]
fn what_nobody_attends_is_abandoned() {
    let mut store = ResultStore::new(ROOMY);
    for id in 0..4 {
        fill(&mut store, id, at(0)).expect("there is room");
    }
    store.finish(QueryId(1), at(10));
    assert!(store.touch(QueryId(2), at(20)));
    store.fail(QueryId(3), "broken", at(10));
    assert_eq!(store.expire(at(29)), []);
    assert_eq!(store.expire(at(30)), [(QueryId(0), Why::Idle)]);
    assert_eq!(store.expire(at(40)), [(QueryId(1), Why::Idle)]);
    assert_eq!(store.expire(at(60)), [(QueryId(2), Why::Idle)]);
    assert_eq!(store.append(QueryId(2), rows(1)), Err(StoreError::Gone(GoneReason::Abandoned)));
    assert_eq!(store.ask(QueryId(3), 0, at(60)), ChunkState::Failed("broken".into()));
    assert_eq!(store.expire(at(310)), [(QueryId(3), Why::Ttl)]);
    assert!(!store.touch(QueryId(2), at(61)));
}

#[test]
fn a_cancelled_result_is_freed_at_once() {
    let mut store = ResultStore::new(ROOMY);
    fill(&mut store, 0, at(0)).expect("there is room");
    assert!(store.cancel(QueryId(0)));
    assert!(!store.cancel(QueryId(0)));
    assert_eq!(store.counters().bytes, 0);
    assert_eq!(store.ask(QueryId(0), 0, at(0)), ChunkState::Gone(GoneReason::Cancelled));
    assert_eq!(store.append(QueryId(0), rows(1)), Err(StoreError::Gone(GoneReason::Cancelled)));
    assert_eq!(store.ask(QueryId(1), 0, at(0)), ChunkState::Gone(GoneReason::Unknown));
}

#[test]
fn only_the_newest_reasons_are_remembered() {
    let mut store = ResultStore::new(ROOMY);
    for id in 0..=TOMBSTONES_MAX as u128 {
        open(&mut store, id, at(0)).expect("there is room");
        store.cancel(QueryId(id));
    }
    assert_eq!(gone(&mut store, 0), Some(GoneReason::Unknown));
    assert_eq!(gone(&mut store, 1), Some(GoneReason::Cancelled));
}

/// A file that is only counted.
struct Counted(Arc<SpoolSpace>, u64);

impl SpoolFile for Counted {
    fn read(&self, _: u64, _: usize) -> std::io::Result<Vec<u8>> {
        Err(std::io::ErrorKind::Unsupported.into())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.give_back(self.1);
    }
}

/// Rows of a batch for the disk: enough that what it costs to remember where they are does not count.
const BATCH: i64 = 2_000;

/// A store with room for so many batches in memory, and the space of so many on disk.
fn with_disk(in_memory: u64, on_disk: u64) -> ResultStore {
    // What a batch takes in memory, by which the store judges, is a little more than its block on disk.
    let disk = Arc::new(SpoolSpace::new(on_disk * cost(BATCH)));
    let bytes = in_memory * cost(BATCH) + 20 * (RESULT_BYTES + SPOOLED_BYTES);
    let bytes_max = (bytes * KEPT_PART).div_ceil(KEPT_PART - 1);
    ResultStore::with_disk(StoreLimits { bytes_max, ..ROOMY }, disk)
}

/// A batch, and what of it is written.
static KEPT: LazyLock<(RecordBatch, SpillRows)> =
    LazyLock::new(|| (rows(BATCH), SpillRows::of(&rows(BATCH).into()).expect("it is encoded")));

/// Keeps a batch where the store says, as a node does.
fn keep(store: &mut ResultStore, id: u128) -> Result<RowPlacement, StoreError> {
    let (batch, payload) = KEPT.clone();
    let place = store.place(QueryId(id), &batch.clone().into())?;
    let length = payload.bytes().len() as u64;
    if place == RowPlacement::Disk && store.disk.take(length) {
        let file = Arc::new(Counted(Arc::clone(&store.disk), length));
        store.append_spooled(QueryId(id), payload.written(file, 0))?;
        return Ok(RowPlacement::Disk);
    }
    store.append(QueryId(id), batch)?;
    Ok(RowPlacement::Memory)
}

/// Its chunks are asked for from the last to the first: readers of parts have no order.
fn read_in_parts(store: &mut ResultStore, id: u128, from: u64, now: Moment) {
    let id = QueryId(id);
    store.finish(id, now);
    store.set_in_parts(id);
    store.look(id, 0, now);
    for index in (from..store.fix_all(id).expect("it has ended")).rev() {
        assert!(matches!(store.ask(id, index, now), ChunkState::Ready(_)));
    }
}

#[test]
fn what_was_read_in_parts_is_spare() {
    let mut store = with_disk(8, 100);
    // 0 lacks its first chunk, and the reader of 1 is still there.
    store.reader_came(QueryId(1));
    for id in 0..30 {
        store.open(QueryId(id), &Flow(None), rows(0).schema(), params(), at(0)).expect("room");
        assert_eq!(keep(&mut store, id), Ok(RowPlacement::Memory), "{id}");
        read_in_parts(&mut store, id, u64::from(id == 0), at(id as u64));
    }
    assert_eq!([0, 1, 2, 29].map(|id| gone(&mut store, id)), [None, None, Some(GoneReason::Evicted), None]);
    let mut billed: Vec<_> = store.held().map(|(id, _)| id.0).collect();
    billed.sort_unstable();
    assert_eq!(billed, [0, 1]);
    // No room would be enough for the rows of a giant.
    let giant = rows(BATCH * 20).into();
    store.open(QueryId(99), &Flow(None), rows(0).schema(), params(), at(29)).expect("room");
    assert_eq!(store.place(QueryId(99), &giant), Ok(RowPlacement::Disk));
    assert_eq!(gone(&mut store, 29), None);
    store.expire(at(29) + ROOMY.idle);
    assert_eq!([0, 1, 29].map(|id| gone(&mut store, id)), [None, None, Some(GoneReason::Expired)]);
}

#[test]
fn a_giant_leaves_as_much_memory_as_it_takes_and_small_results_stay_out_of_the_disk() {
    let mut store = with_disk(40, 1_000);
    let keep_all = |store: &mut ResultStore, id: u128, batches: u32| {
        open(store, id, at(0)).expect("there is room");
        (0..batches).filter(|_| keep(store, id).expect("there is space") == RowPlacement::Disk).count()
    };
    let (giant, small) = (keep_all(&mut store, 0, 100), keep_all(&mut store, 1, 5));
    assert!((75..=85).contains(&giant), "{giant} of 100 batches on disk");
    assert_eq!(small, 0);
    let second = keep_all(&mut store, 2, 100);
    assert!((85..=95).contains(&second), "{second} of 100 batches on disk");
    assert_eq!(keep_all(&mut store, 3, 3), 0, "there is still room for a small one");
    assert_eq!(store.counters().evictions, 0);
    assert!(store.counters().disk_bytes > 0);
    for (id, end) in [(0, 0), (1, 1), (3, 0), (2, 2)] {
        match end {
            0 => assert!(store.cancel(QueryId(id))),
            1 => assert!(store.fail(QueryId(id), "broken", at(1)) && store.cancel(QueryId(id))),
            _ => {
                assert!(store.finish(QueryId(id), at(1)));
                assert_eq!(store.expire(at(100)), [(QueryId(id), Why::Idle)]);
            }
        }
    }
    assert_eq!((store.counters().bytes, store.counters().disk_bytes), (0, 0));
}

#[test]
fn with_the_disk_full_memory_is_used_up_then_finished_results_go_and_then_the_query_fails() {
    let mut store = with_disk(10, 10);
    open(&mut store, 0, at(0)).expect("there is room");
    let mut places = Vec::new();
    let refused = loop {
        match keep(&mut store, 0) {
            Ok(place) => places.push(place),
            Err(refused) => break refused,
        }
    };
    let on_disk = places.iter().filter(|place| **place == RowPlacement::Disk).count();
    assert_eq!(on_disk, 10, "{places:?}");
    assert!(places.len() - on_disk >= 10, "{places:?}");
    assert!(matches!(refused, StoreError::OverBudget { disk_bytes_max: 1.., .. }), "{refused}");
    let text = refused.to_string();
    assert!(text.contains("limits.result_bytes_max") && text.contains("limits.result_disk_bytes_max"), "{text}");
    assert_eq!(store.counters().evictions, 0);
    // Once it has ended it makes room for the next.
    store.finish(QueryId(0), at(1));
    open(&mut store, 1, at(2)).expect("there is room for its books");
    for batch in 0..15 {
        keep(&mut store, 1).unwrap_or_else(|error| panic!("batch {batch}: {error}"));
    }
    assert_eq!((gone(&mut store, 0), store.counters().evictions), (Some(GoneReason::Evicted), 1));
}

#[test]
fn random_operations_give_all_space_on_disk_back() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut store = with_disk(random.u64(1..10), random.u64(0..20));
        for step in 0..300 {
            let (id, now) = (random.u128(0..8), at(step));
            match random.u8(0..9) {
                0 | 1 if store.get(QueryId(id)).is_err() => drop(open(&mut store, id, now)),
                2..=4 => drop(keep(&mut store, id)),
                5 => drop(store.finish(QueryId(id), now)),
                6 => drop(store.fail(QueryId(id), "broken", now)),
                7 if random.bool() => drop(store.cancel(QueryId(id))),
                8 => {
                    store.ask(QueryId(id), random.u64(0..30), now);
                    store.acknowledge_through(QueryId(id), random.u64(0..30), now);
                }
                _ => {}
            }
            let of_results: u64 = store.results.values().map(|held| held.result.disk_bytes()).sum();
            assert_eq!(store.counters().disk_bytes, of_results, "step {step}, seed {seed}");
            assert!(store.counters().bytes <= store.limits.bytes_max, "step {step}, seed {seed}");
        }
        for id in 0..8 {
            store.cancel(QueryId(id));
        }
        assert_eq!((store.counters().bytes, store.counters().disk_bytes), (0, 0), "seed {seed}");
    }
}

/// Writes what is to be moved, as a node does.
fn make_way(store: &mut ResultStore, flow: &Flow) {
    while let Some(ToMove { id, end, portion }) = store.to_move(flow) {
        let payload = SpillRows::of(&portion).expect("it is encoded");
        let length = payload.bytes().len() as u64;
        assert!(store.disk.take(length), "the store has looked whether there is room");
        let file = Arc::new(Counted(Arc::clone(&store.disk), length));
        store.moved(id, end, payload.written(file, 0));
    }
}

/// One team reads 32 large answers at a time to their end and acknowledges none; clients of another wait for small
/// ones, many without rows. Those are below their share, and none is lost, with a disk that is never full and with one
/// that is.
#[test]
fn a_connected_reader_of_a_team_below_its_share_loses_nothing() {
    let [giant, small] = ["giant", "small"].map(|team| Flow(Some(team.into())));
    for on_disk in [0, 200, 100_000] {
        let seed = fastrand::u64(..);
        let context = format!("{on_disk} batches on disk, seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let mut store = with_disk(300, on_disk);
        let schema = rows(0).schema();
        let begin = |store: &mut ResultStore, id: u128, flow: &Flow, now| {
            make_way(store, flow);
            store.reader_came(QueryId(id));
            let params = ChunkingParams { base: BATCH as usize, chunk_rows_max: BATCH as usize, ..params() };
            store.open(QueryId(id), flow, Arc::clone(&schema), params, now)
        };
        let (mut giants, mut waiting, mut lost) = (VecDeque::new(), VecDeque::new(), 0);
        for step in 0..3_400_u32 {
            let now = Moment::after(Duration::from_millis(step.into()));
            // A batch of a giant, or its end.
            let id = u128::from(step) << 64;
            if giants.len() < 32 && begin(&mut store, id, &giant, now).is_ok() {
                giants.push_back((id, random.u8(3..12)));
            }
            if let Some((id, batches)) = giants.pop_front() {
                make_way(&mut store, &giant);
                match batches {
                    0 => {
                        store.finish(QueryId(id), now);
                        let mut ask = |index: &u64| matches!(store.ask(QueryId(id), *index, now), ChunkState::Ready(_));
                        assert!((0..).take_while(|index| ask(index)).count() >= 3, "{context}");
                        store.reader_went(QueryId(id));
                    }
                    // Where there is no room for it, its query fails: it is above its share.
                    _ if keep(&mut store, id).is_err() => {
                        store.fail(QueryId(id), "no room", now);
                        store.reader_went(QueryId(id));
                    }
                    _ => giants.push_back((id, batches - 1)),
                }
            }
            // A small answer, which its client comes for some steps later.
            let id = u128::from(step) + 1;
            let opened = begin(&mut store, id, &small, now);
            let count = [0, 0, 1, 50][random.usize(..4)];
            let stored = opened.and_then(|()| if count > 0 { store.append(QueryId(id), rows(count)) } else { Ok(()) });
            store.finish(QueryId(id), now);
            waiting.push_back(id);
            lost += u32::from(stored.is_err());
            while waiting.len() > random.usize(0..40) {
                let Some(id) = waiting.pop_front() else { break };
                lost += u32::from(!matches!(store.ask(QueryId(id), 0, now), ChunkState::Ready(_)));
                store.reader_went(QueryId(id));
            }
        }
        assert_eq!(lost, 0, "of 3400 small answers; {context}");
        assert!(store.counters().evictions > 0 || on_disk > 1_000, "{context}");
        assert!(on_disk == 0 || store.counters().disk_bytes_peak > 0, "{context}");
    }
}

#[test]
fn rows_go_to_disk_before_a_result_is_lost() {
    let mut store = with_disk(10, 1_000);
    for id in 0..40 {
        make_way(&mut store, &Flow(None));
        open(&mut store, id, at(0)).expect("there is room");
        keep(&mut store, id).expect("there is room");
        store.finish(QueryId(id), at(1));
    }
    assert_eq!(store.counters().evictions, 0);
    assert!(store.counters().disk_bytes > 25 * cost(BATCH) / 2, "{:?}", store.counters());
    assert!((0..40).all(|id| matches!(store.ask(QueryId(id), 3, at(2)), ChunkState::Ready(_))));
}

/// Against a model that knows only row counts: 100-row batches, chunks of 10, so ten chunks a batch.
#[test]
fn random_operations_keep_the_account() {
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
                    let (batches, ended) = model.get_mut(&id).expect("an id that was never opened took rows");
                    assert!(!*ended, "rows after the end, seed {seed}");
                    *batches += 1;
                }
                4 if store.finish(QueryId(id), now) => model.get_mut(&id).expect("held").1 = true,
                5 => drop(store.ask(QueryId(id), random.u64(0..30), now)),
                6 if random.bool() => drop(store.cancel(QueryId(id))),
                7 => drop(store.expire(now)),
                _ => {}
            }
            // What the store let go on its own must have ended, or been cancelled or overdue.
            model.retain(|id, (_, ended)| match store.get(QueryId(*id)) {
                Ok(_) => true,
                Err(GoneReason::Evicted) => {
                    assert!(*ended, "a running result was evicted, seed {seed}");
                    false
                }
                Err(_) => false,
            });
            let expected: u64 = model.values().map(|(batches, _)| RESULT_BYTES + batches * cost(100)).sum();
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

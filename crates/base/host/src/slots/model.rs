//! Model-checks the slot protocol with loom, which explores the schedules and reorderings that the memory model allows.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use loom::sync::atomic::AtomicU64;
use loom::thread::spawn;

use super::{SLOT_WORDS, Slot, Slots};

type Words = Arc<Vec<AtomicU64>>;

fn check(description: &str, slots: usize, scenario: fn(Words)) {
    let schedules = Arc::new(AtomicUsize::new(0));
    let mut model = loom::model::Builder::new();
    let counter = Arc::clone(&schedules);
    model.preemption_bound = Some(4);
    model.check(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        scenario(Arc::new((0..slots * SLOT_WORDS).map(|_| AtomicU64::new(0)).collect()));
    });
    println!("{description}: {schedules:?} schedules");
}

/// Inserts a record in which all five words and the size in bytes equal the writer's ID, so that a torn read is
/// detectable.
fn insert(words: &Words, writer: u32, bytes_max: u64) -> Option<Slot> {
    let slots = Slots(words);
    let number = u64::from(writer);
    slots.publish(slots.claim(writer, number, bytes_max)?, &[number; 5])
}

#[test]
fn reader_never_sees_torn_record() {
    check("one reader while the slot is freed and reused", 1, |words| {
        let first = insert(&words, 1, 9).expect("the table is empty");
        let reader_words = Arc::clone(&words);
        let writer_words = Arc::clone(&words);
        let reader = spawn(move || {
            let slot = Slots(&reader_words).at(0);
            let number = u64::from(slot.writer);
            assert!(Slots(&reader_words).read(slot).is_none_or(|read| read == (number, [number; 5])));
        });
        let writer = spawn(move || insert(&writer_words, 2, 9));
        assert!(Slots(&words).evict(first));
        Slots(&words).free(Slots(&words).at(0));
        reader.join().unwrap();
        writer.join().unwrap();
    });
}

#[test]
fn concurrent_writers_get_distinct_slots_within_budget() {
    check("three writers, budget for two", 3, |words| {
        let writers = [2, 3, 4].map(|writer| {
            let words = Arc::clone(&words);
            spawn(move || Slots(&words).claim(writer, writer.into(), 6))
        });
        let claimed: Vec<Slot> = writers.into_iter().filter_map(|writer| writer.join().unwrap()).collect();
        assert!(claimed.iter().map(|slot| slot.writer).sum::<u32>() <= 6, "{claimed:?}");
        assert!(claimed.iter().all(|slot| Slots(&words).at(slot.index) == *slot), "{claimed:?}");
    });
}

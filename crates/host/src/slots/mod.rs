//! A table of records in shared words, without a lock. Each record stands for some bytes of a budget.
//!
//! A slot goes free → claimed → ready → evicted → free. Phase, writer and a generation that counts the claims are one
//! word, which changes by compare-and-swap alone; so whenever a writer dies, all that it had bears its number.
//!
//! *Readers* copy a record out between two looks at that word (a sequence lock). It is written only while claimed, and
//! each claim is another generation: if both looks saw the same ready word, the copy is what was published.
//!
//! *The budget* has no counter that a death could leave wrong: it is the sum over the slots that are not free. A writer
//! notes its bytes, then adds up; of two that do so at once, at least one sees the other (Dekker). An evicted slot
//! counts until its writer has let go of the memory.

#[cfg(all(test, feature = "loom"))]
mod model;

use std::sync::atomic::Ordering::{self, AcqRel, Acquire, Relaxed, Release, SeqCst};

/// One line of a processor's cache: the state, whether it was read lately, the bytes, the record.
pub const SLOT_WORDS: usize = 8;
const STATE: usize = 0;
const REFERENCED: usize = 1;
const BYTES: usize = 2;
const RECORD: usize = 3;

/// What a writer publishes.
pub type Record = [u64; SLOT_WORDS - RECORD];
/// Numbers of writers are below this.
pub const WRITERS_END: u32 = 1 << 30;

/// An atomic word: the processor's, or that of a model.
pub trait Word {
    fn get(&self, order: Ordering) -> u64;
    fn set(&self, value: u64, order: Ordering);
    fn swap_if(&self, expected: u64, value: u64) -> bool;
    fn fence(order: Ordering);
}

macro_rules! word_of {
    ($library:ident) => {
        impl Word for $library::sync::atomic::AtomicU64 {
            fn get(&self, order: Ordering) -> u64 {
                self.load(order)
            }

            fn set(&self, value: u64, order: Ordering) {
                self.store(value, order);
            }

            fn swap_if(&self, expected: u64, value: u64) -> bool {
                self.compare_exchange(expected, value, AcqRel, Relaxed).is_ok()
            }

            fn fence(order: Ordering) {
                $library::sync::atomic::fence(order);
            }
        }
    };
}
word_of!(std);
#[cfg(feature = "loom")]
word_of!(loom);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Free,
    Claimed,
    Ready,
    Evicted,
}

/// A slot as it was seen. Whatever is done with it fails if it has changed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot {
    pub index: usize,
    pub phase: Phase,
    pub writer: u32,
    pub generation: u32,
}

impl Slot {
    fn of(index: usize, state: u64) -> Slot {
        let phase = [Phase::Free, Phase::Claimed, Phase::Ready, Phase::Evicted][state as usize & 3];
        Slot { index, phase, writer: state as u32 >> 2, generation: (state >> 32) as u32 }
    }

    fn state(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.writer << 2) | self.phase as u64
    }
}

/// [`SLOT_WORDS`] words for each slot; all 0 is all free.
pub struct Slots<'a, W>(pub &'a [W]);

impl<W: Word> Slots<'_, W> {
    fn word(&self, index: usize, word: usize) -> &W {
        &self.0[index * SLOT_WORDS + word]
    }

    pub fn at(&self, index: usize) -> Slot {
        Slot::of(index, self.word(index, STATE).get(Acquire))
    }

    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        (0..self.0.len() / SLOT_WORDS).map(|index| self.at(index))
    }

    fn change(&self, from: Slot, to: Slot) -> Option<Slot> {
        self.word(from.index, STATE).swap_if(from.state(), to.state()).then_some(to)
    }

    /// A slot, and so many bytes of the budget; `None` if there is no room for either.
    pub fn claim(&self, writer: u32, bytes: u64, bytes_max: u64) -> Option<Slot> {
        let take = |free: Slot| {
            self.change(
                free,
                Slot { phase: Phase::Claimed, writer, generation: free.generation.wrapping_add(1), ..free },
            )
        };
        let claimed = self.iter().filter(|slot| slot.phase == Phase::Free).find_map(take)?;
        // Who reads anything that is written from here on finds the claim at its second look.
        W::fence(Release);
        self.word(claimed.index, BYTES).set(bytes, Relaxed);
        W::fence(SeqCst);
        if self.usage(|slot| slot.phase != Phase::Free).1 > bytes_max {
            self.free(claimed);
            return None;
        }
        Some(claimed)
    }

    /// By who claimed it.
    pub fn publish(&self, claimed: Slot, record: &Record) -> Option<Slot> {
        for (place, value) in record.iter().enumerate() {
            self.word(claimed.index, RECORD + place).set(*value, Relaxed);
        }
        self.set_referenced(claimed, false);
        self.change(claimed, Slot { phase: Phase::Ready, ..claimed })
    }

    /// The bytes and the record of a slot that is ready, and still is.
    pub fn read(&self, slot: Slot) -> Option<(u64, Record)> {
        if slot.phase != Phase::Ready {
            return None;
        }
        let copy = |word| self.word(slot.index, word).get(Relaxed);
        let copied = (copy(BYTES), std::array::from_fn(|place| copy(RECORD + place)));
        W::fence(Acquire);
        (copy(STATE) == slot.state()).then_some(copied)
    }

    /// By anybody: nobody finds it any more.
    pub fn evict(&self, slot: Slot) -> bool {
        slot.phase == Phase::Ready && self.change(slot, Slot { phase: Phase::Evicted, ..slot }).is_some()
    }

    /// By its writer, once the memory is let go; by anybody, once the writer is dead.
    pub fn free(&self, slot: Slot) {
        self.change(slot, Slot { phase: Phase::Free, ..slot });
    }

    /// How many of the slots are meant, and their bytes.
    pub fn usage(&self, is_meant: impl Fn(&Slot) -> bool) -> (usize, u64) {
        let bytes = self.iter().filter(is_meant).map(|slot| self.word(slot.index, BYTES).get(Relaxed));
        bytes.fold((0, 0), |(count, sum), bytes| (count + 1, bytes.saturating_add(sum)))
    }

    /// A hint for eviction: nothing is wrong if it gets lost.
    pub fn set_referenced(&self, slot: Slot, is_referenced: bool) {
        self.word(slot.index, REFERENCED).set(is_referenced.into(), Relaxed);
    }

    pub fn is_referenced(&self, slot: Slot) -> bool {
        self.word(slot.index, REFERENCED).get(Relaxed) != 0
    }
}

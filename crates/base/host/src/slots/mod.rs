//! A lock-free table of records in shared memory. Each record accounts for part of a memory budget.
//!
//! A slot moves through the phases free → claimed → ready → evicted → free. The phase, the writer ID and a generation
//! (the number of claims) share one state word, which changes only by compare-and-swap. If a writer dies at any point,
//! every slot it owned therefore carries its ID.
//!
//! *Readers* use a sequence lock: they copy the record between two loads of the state word. A record is written only
//! while its slot is claimed, and each claim increments the generation. If both loads return the same ready state, the
//! copy equals the published record.
//!
//! *Budget usage* is the sum over all slots that are not free, so there is no counter that a crash could leave
//! inconsistent. A writer stores its size and then computes the sum. Of two concurrent writers, at least one sees the
//! other (as in Dekker's algorithm). An evicted slot counts until its writer has released the memory.
//!
//! The `model` submodule checks this protocol with loom.

#[cfg(all(test, feature = "loom"))]
mod model;

use std::sync::atomic::Ordering::{self, AcqRel, Acquire, Relaxed, Release, SeqCst};

/// Words per slot, filling one CPU cache line: the state, the reference bit, the size in bytes and the record.
pub const SLOT_WORDS: usize = 8;
const STATE_OFFSET: usize = 0;
const REFERENCED_OFFSET: usize = 1;
const BYTES_OFFSET: usize = 2;
const RECORD_OFFSET: usize = 3;

/// The payload that a writer publishes in a slot.
pub type Record = [u64; SLOT_WORDS - RECORD_OFFSET];
/// Exclusive upper bound on writer IDs.
pub const WRITER_ID_LIMIT: u32 = 1 << 30;

/// An atomic 64-bit word, implemented for both the standard library's and loom's `AtomicU64`.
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

/// A snapshot of a slot's state. Phase changes and reads based on it fail if the slot has changed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot {
    pub index: usize,
    pub phase: Phase,
    pub writer: u32,
    pub generation: u32,
}

impl Slot {
    /// Decodes a state word: the phase in bits 0 to 1, the writer ID in bits 2 to 31, and the generation above them.
    fn from_state(index: usize, state: u64) -> Slot {
        let phase = [Phase::Free, Phase::Claimed, Phase::Ready, Phase::Evicted][state as usize & 3];
        Slot { index, phase, writer: state as u32 >> 2, generation: (state >> 32) as u32 }
    }

    fn state(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.writer << 2) | self.phase as u64
    }
}

/// The slot table, with [`SLOT_WORDS`] words per slot. Zeroed memory is a table of free slots.
pub struct Slots<'a, W>(pub &'a [W]);

impl<W: Word> Slots<'_, W> {
    fn word(&self, index: usize, word: usize) -> &W {
        &self.0[index * SLOT_WORDS + word]
    }

    pub fn at(&self, index: usize) -> Slot {
        Slot::from_state(index, self.word(index, STATE_OFFSET).get(Acquire))
    }

    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        (0..self.0.len() / SLOT_WORDS).map(|index| self.at(index))
    }

    fn transition(&self, from: Slot, to: Slot) -> Option<Slot> {
        self.word(from.index, STATE_OFFSET).swap_if(from.state(), to.state()).then_some(to)
    }

    /// Claims a free slot and reserves `bytes` of the budget. Returns `None` if no slot is free or usage would exceed
    /// `bytes_max`.
    pub fn claim(&self, writer: u32, bytes: u64, bytes_max: u64) -> Option<Slot> {
        let try_claim = |free: Slot| {
            let generation = free.generation.wrapping_add(1);
            self.transition(free, Slot { phase: Phase::Claimed, writer, generation, ..free })
        };
        let claimed = self.iter().filter(|slot| slot.phase == Phase::Free).find_map(try_claim)?;
        // A reader that observes any later write also observes the claim when it reloads the state word.
        W::fence(Release);
        self.word(claimed.index, BYTES_OFFSET).set(bytes, Relaxed);
        W::fence(SeqCst);
        if self.usage(|slot| slot.phase != Phase::Free).1 > bytes_max {
            self.free(claimed);
            return None;
        }
        Some(claimed)
    }

    /// Writes the record and marks the slot ready. Only the writer that claimed the slot may call this.
    pub fn publish(&self, claimed: Slot, record: &Record) -> Option<Slot> {
        for (offset, value) in record.iter().enumerate() {
            self.word(claimed.index, RECORD_OFFSET + offset).set(*value, Relaxed);
        }
        self.set_referenced(claimed, false);
        self.transition(claimed, Slot { phase: Phase::Ready, ..claimed })
    }

    /// Returns the size in bytes and the record, or `None` if the slot is not ready or has changed since the snapshot.
    pub fn read(&self, slot: Slot) -> Option<(u64, Record)> {
        if slot.phase != Phase::Ready {
            return None;
        }
        let load = |word| self.word(slot.index, word).get(Relaxed);
        let size_and_record = (load(BYTES_OFFSET), std::array::from_fn(|offset| load(RECORD_OFFSET + offset)));
        W::fence(Acquire);
        (load(STATE_OFFSET) == slot.state()).then_some(size_and_record)
    }

    /// Hides a ready slot from readers and returns whether it succeeded. Any process may call this.
    pub fn evict(&self, slot: Slot) -> bool {
        slot.phase == Phase::Ready && self.transition(slot, Slot { phase: Phase::Evicted, ..slot }).is_some()
    }

    /// Frees the slot. Its writer calls this after releasing the memory; any process may call it if the writer is dead.
    pub fn free(&self, slot: Slot) {
        self.transition(slot, Slot { phase: Phase::Free, ..slot });
    }

    /// Returns the number and total bytes of the slots that match `predicate`.
    pub fn usage(&self, predicate: impl Fn(&Slot) -> bool) -> (usize, u64) {
        let bytes = self.iter().filter(predicate).map(|slot| self.word(slot.index, BYTES_OFFSET).get(Relaxed));
        bytes.fold((0, 0), |(count, sum), bytes| (count + 1, bytes.saturating_add(sum)))
    }

    /// Sets the reference bit. It is only a hint for eviction, so a lost update is harmless.
    pub fn set_referenced(&self, slot: Slot, is_referenced: bool) {
        self.word(slot.index, REFERENCED_OFFSET).set(is_referenced.into(), Relaxed);
    }

    pub fn is_referenced(&self, slot: Slot) -> bool {
        self.word(slot.index, REFERENCED_OFFSET).get(Relaxed) != 0
    }
}

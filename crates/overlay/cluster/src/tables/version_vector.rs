//! Tracks which changes a state includes.
//!
//! This is a dotted version vector (Preguiça et al., "Dotted Version Vectors: Logical Clocks for Optimistic
//! Replication", 2010) with Lamport counters. Each state is produced by one change, so state X precedes state Y exactly
//! if Y's vector includes X's [`Stamp`]. No wall clock is involved.

use std::collections::BTreeMap;
use std::sync::Arc;

use overlay_core::NodeId;
use serde::{Deserialize, Serialize};

/// The maximum number of writers recorded per table. Beyond it, the least recent writer is dropped. A state produced
/// by that writer then appears concurrent, which can cause a conflict but never loses a change.
const WRITERS_MAX: usize = 1000;

/// Identifies a writer: a sequence of changes in which each includes the previous one.
///
/// A state directory can be cloned or restored from a backup undetectably, and a node using it would reuse counters.
/// The id is therefore never reused: each process generates a new one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WriterId(Arc<str>);

impl WriterId {
    /// Creates the id of a writer on `node` from a random number.
    pub fn new(node: &NodeId, random: u64) -> WriterId {
        WriterId(format!("{node}/{random:x}").into())
    }

    /// Returns the id as it is stored and sent.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for WriterId {
    fn from(id: &str) -> WriterId {
        WriterId(id.into())
    }
}

/// Identifies one change. Its counter is greater than that of every change it includes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    pub counter: u64,
    pub writer: WriterId,
}

/// The counter of the latest included change of each writer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VersionVector(BTreeMap<WriterId, u64>);

impl VersionVector {
    /// Returns the latest included change of each writer.
    pub fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.0.iter().map(|(writer, counter)| Stamp { counter: *counter, writer: writer.clone() })
    }

    /// Returns whether the vector includes the change identified by `stamp`.
    pub fn includes(&self, stamp: &Stamp) -> bool {
        self.0.get(&stamp.writer).is_some_and(|counter| *counter >= stamp.counter)
    }
}

impl Extend<Stamp> for VersionVector {
    fn extend<I: IntoIterator<Item = Stamp>>(&mut self, stamps: I) {
        for Stamp { counter, writer } in stamps {
            let latest = self.0.entry(writer).or_default();
            *latest = counter.max(*latest);
        }
        if self.0.len() > WRITERS_MAX {
            let mut stamps: Vec<Stamp> = self.stamps().collect();
            stamps.sort_unstable();
            self.0 = stamps.into_iter().rev().take(WRITERS_MAX).map(|stamp| (stamp.writer, stamp.counter)).collect();
        }
    }
}

impl FromIterator<Stamp> for VersionVector {
    fn from_iter<I: IntoIterator<Item = Stamp>>(stamps: I) -> VersionVector {
        let mut vector = VersionVector::default();
        vector.extend(stamps);
        vector
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_the_least_recent_writer_at_the_limit() {
        let stamp = |counter| Stamp { counter, writer: WriterId::new(&"A".into(), counter) };
        let mut vector: VersionVector = (1..=WRITERS_MAX as u64).map(stamp).collect();
        assert!(vector.includes(&stamp(1)));
        vector.extend([stamp(5000)]);
        assert_eq!([1, 2, 5000].map(|counter| vector.includes(&stamp(counter))), [false, true, true]);
    }
}

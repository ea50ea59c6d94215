//! A map over the partitions of one leaf, for lookups that mostly follow the order of the partitions.

use std::sync::atomic::{AtomicUsize, Ordering};

use overlay_core::PartitionId;

/// A fixed set of partitions, each with a value. Looking up the same partition again, or the next one, takes constant
/// time. A leaf may have tens of thousands of zones, so a search for each would take longer than a selective scan.
#[derive(Debug)]
pub(super) struct PartitionMap<V> {
    /// Sorted by id.
    entries: Vec<(PartitionId, V)>,
    last_found: AtomicUsize,
}

impl<V> FromIterator<(PartitionId, V)> for PartitionMap<V> {
    fn from_iter<I: IntoIterator<Item = (PartitionId, V)>>(entries: I) -> PartitionMap<V> {
        let mut entries = Vec::from_iter(entries);
        entries.sort_by_key(|(id, _)| *id);
        entries.dedup_by_key(|(id, _)| *id);
        PartitionMap { entries, last_found: AtomicUsize::new(0) }
    }
}

impl<V> PartitionMap<V> {
    pub fn get(&self, id: &PartitionId) -> Option<&V> {
        Some(&self.entries[self.position(id)?].1)
    }

    pub fn get_mut(&mut self, id: &PartitionId) -> Option<&mut V> {
        let position = self.position(id)?;
        Some(&mut self.entries[position].1)
    }

    /// Returns the entries in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &(PartitionId, V)> {
        self.entries.iter()
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.entries.iter_mut().map(|(_, value)| value)
    }

    fn position(&self, id: &PartitionId) -> Option<usize> {
        let last = self.last_found.load(Ordering::Relaxed);
        let guess = (last..=last + 1).find(|guess| self.entries.get(*guess).is_some_and(|(other, _)| other == id));
        let position = guess.or_else(|| self.entries.binary_search_by_key(id, |(other, _)| *other).ok())?;
        self.last_found.store(position, Ordering::Relaxed);
        Some(position)
    }
}

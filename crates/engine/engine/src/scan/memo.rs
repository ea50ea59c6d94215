//! Remembers what a scan has computed from a dictionary or from the values of runs, which many zones share.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// The number of remembered values. Jobs visit the partitions in order, so only those in progress matter.
const ENTRIES_MAX: usize = 16;

/// The most recent values, each with the array from which it was computed. Holding the array keeps its address unique.
#[derive(Debug)]
pub(super) struct Memo<K, V>(Mutex<VecDeque<(K, V)>>);

impl<K, V> Default for Memo<K, V> {
    fn default() -> Memo<K, V> {
        Memo(Mutex::default())
    }
}

impl<K: Clone, V: Clone> Memo<K, V> {
    /// Returns the value of the entry whose key `is_same` as `key`. Otherwise computes and remembers the value.
    pub fn get<E>(&self, key: &K, is_same: fn(&K, &K) -> bool, compute: impl FnOnce() -> Result<V, E>) -> Result<V, E> {
        if let Some((_, value)) = self.0.lock().iter().find(|(other, _)| is_same(key, other)) {
            return Ok(value.clone());
        }
        let value = compute()?;
        let mut entries = self.0.lock();
        entries.truncate(ENTRIES_MAX - 1);
        entries.push_front((key.clone(), value.clone()));
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgets_the_oldest_value_at_its_limit() {
        let memo = Memo::default();
        let get = |key: usize, value: &'static str| memo.get(&key, usize::eq, || Ok::<_, ()>(value)).unwrap();
        (0..ENTRIES_MAX).for_each(|key| assert_eq!(get(key, "first"), "first"));
        assert_eq!([get(0, "second"), get(ENTRIES_MAX, "second")], ["first", "second"]);
        assert_eq!([get(1, "second"), get(0, "second")], ["first", "second"]);
    }
}

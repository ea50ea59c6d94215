//! The locks that order writes. Only a transaction takes them.
//!
//! A write that needs several takes them in this order: the pause of its table's queue, the lock of its table, and the
//! lock of the catalog. All are fair, so no write starves. While it holds its table, a write may begin another on the
//! site edits of a network, which waits for no further table.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard};

use super::batch::Batch;

#[derive(Default)]
pub struct Locks {
    /// Has an item for each table with a transaction.
    tables: parking_lot::Mutex<BTreeMap<String, Weak<Mutex<()>>>>,
    catalog: Mutex<Option<Batch>>,
}

impl Locks {
    /// Excludes other transactions on one table, so that each is planned against the result of the previous one.
    pub async fn lock_table(&self, name: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut tables = self.tables.lock();
            tables.retain(|_, lock| lock.strong_count() > 0);
            let lock = tables.get(name).and_then(Weak::upgrade).unwrap_or_default();
            tables.insert(name.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    /// Excludes all other commits, because the consensus decides one change at a time. The guard has the changes that
    /// wait to be proposed together.
    pub async fn lock_catalog(&self) -> MutexGuard<'_, Option<Batch>> {
        self.catalog.lock().await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn lock_of_a_table_excludes_only_that_table_and_is_forgotten() {
        let locks = Locks::default();
        let first = locks.lock_table("a").await;
        assert!(locks.lock_table("b").now_or_never().is_some());
        assert!(locks.lock_table("a").now_or_never().is_none());
        drop(first);
        let _other = locks.lock_table("c").await;
        assert_eq!(Vec::from_iter(locks.tables.lock().keys().cloned()), ["c"]);
    }
}

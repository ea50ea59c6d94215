//! What a running node does when a data set was ingested again.
//!
//! It loads the new partitions of the dates that it holds beside the old ones, and only then says, in one announcement,
//! that it knows the new list and holds both. So a query that was pinned to the old ids is answered from the old rows,
//! one that is pinned to the new ids from the new rows, and no date is without a holder in between. The dates of one
//! team change together, as they were committed; while its nodes disagree, the Leader lets queries of those dates wait.
//!
//! An old partition stays until the holders of the new one hold it, and then for [`REPLACED_KEPT`], in which queries
//! that were planned before send their scans; scans under way keep it until they end. Where memory does not hold both,
//! the old one goes first, and late scans are refused by its id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::DatasetId;
use overlay_cluster::routing::placement::Placement;
use overlay_core::{Date, NodeId, PartitionId};
use overlay_engine::storage::store::Store;
use tokio::time::Instant;

use super::local_datasets::HostData;
use super::local_partitions::{LocalData, NewerData};
use super::read_partitions::{LoadError, fill};
use super::source::ROW_BYTES;
use crate::node::membership::Membership;
use crate::node::runtime::environment::Threads;
use crate::node::runtime::os;

/// How long a replaced partition is kept for queries that were planned before. Longer serves queries that ask one hop
/// after the other; each second costs the memory of what was replaced.
const REPLACED_KEPT: Duration = Duration::from_secs(10);

/// Brings a node from the data it has of a data set to what was committed since.
pub struct ChangeOver {
    membership: Arc<Membership>,
    store: Arc<Store>,
    /// All data sets: what a node has is said of all at once.
    host: Arc<HostData>,
    dataset: DatasetId,
    data: Arc<LocalData>,
    threads: Threads,
    /// Partitions of the data set that the store may still have, and the files no more.
    old: BTreeSet<PartitionId>,
    /// Since when these may go.
    replaced: BTreeMap<PartitionId, Instant>,
}

impl ChangeOver {
    /// One for each data set. Nothing was replaced yet.
    pub fn of_each(
        membership: &Arc<Membership>,
        store: &Arc<Store>,
        host: &Arc<HostData>,
        threads: Threads,
    ) -> Vec<ChangeOver> {
        let new = |(dataset, data): (DatasetId, &Arc<LocalData>)| ChangeOver {
            membership: Arc::clone(membership),
            store: Arc::clone(store),
            host: Arc::clone(host),
            dataset,
            data: Arc::clone(data),
            threads,
            old: BTreeSet::new(),
            replaced: BTreeMap::new(),
        };
        DatasetId::each(host.sets()).map(new).collect()
    }

    /// What the store has of this data set.
    fn held(&self) -> BTreeSet<PartitionId> {
        let known: BTreeSet<PartitionId> = self.data.known().iter().map(|known| known.id).collect();
        // What came from another node is known by its copy only.
        let is_of_set = |id: &PartitionId| {
            known.contains(id) || self.old.contains(id) || self.host.dataset_of_copy(id) == Some(self.dataset)
        };
        self.store.ids().into_iter().filter(is_of_set).collect()
    }

    /// Takes over what was committed since the last look; true if there was something. What cannot be used is logged,
    /// and the node keeps to what it has: others then disagree with it, and queries of those dates are refused by name.
    pub async fn look(&mut self) -> bool {
        match self.take_newer().await {
            Ok(taken) => taken,
            Err(error) => {
                let error: &dyn std::error::Error = &error;
                tracing::error!(
                    error,
                    "the data set was ingested again, but cannot be loaded; keeping to the older data"
                );
                false
            }
        }
    }

    async fn take_newer(&mut self) -> Result<bool, LoadError> {
        let data = Arc::clone(&self.data);
        let looked = self.threads.blocking(move || data.newer()).await;
        let Some(newer) = looked.map_err(|error| LoadError::Interrupted(error.to_string()))?? else {
            return Ok(false);
        };
        let held = self.held();
        let dates: BTreeSet<Date> = held.iter().map(|id| id.date).collect();
        let replacing: Vec<PartitionId> = newer.known().iter().map(|known| known.id).collect();
        let replacing: Vec<PartitionId> =
            replacing.into_iter().filter(|id| dates.contains(&id.date) && !held.contains(id)).collect();
        self.make_room(&newer, &replacing);
        let store = Arc::clone(&self.store);
        let count = replacing.len();
        let max = self.membership.config().limits.data_bytes_max;
        let loaded = self.threads.blocking(move || {
            // A day that cannot be loaded is tried again, and told of, once this is in use.
            fill(&store, newer.view(), &replacing, max)?;
            Ok::<NewerData, LoadError>(newer)
        });
        let newer = loaded.await.map_err(|error| LoadError::Interrupted(error.to_string()))??;
        // Decoding needs several times the memory that stays.
        os::give_back_memory();
        self.old = held;
        self.data.take_over(newer);
        self.membership.set_known(|before| self.host.all_days(before), &self.store);
        tracing::info!(replaced = count, "the data set was ingested again");
        Ok(true)
    }

    /// Sees to it that old and new fit into memory together, or else the old ones go first.
    fn make_room(&self, newer: &NewerData, replacing: &[PartitionId]) {
        let max = self.membership.config().limits.data_bytes_max;
        let is_new = |id: &PartitionId| newer.known().binary_search_by_key(id, |known| known.id).is_ok();
        let added = newer.known().iter().filter(|known| replacing.binary_search(&known.id).is_ok());
        let added: u64 = added.filter_map(|known| known.stats.as_ref().map(|stats| stats.rows)).sum();
        if self.store.memory_bytes().saturating_add(added.saturating_mul(ROW_BYTES)) <= max {
            return;
        }
        let old: Vec<PartitionId> = self.held().into_iter().filter(|id| !is_new(id)).collect();
        tracing::warn!(partitions = old.len(), "old and new data do not fit into data_bytes_max: the old goes first");
        for id in old {
            self.store.remove(&id);
        }
    }

    /// Gives up what was replaced long enough ago.
    pub fn drop_replaced(&mut self, placement: &Placement) {
        let known: BTreeSet<PartitionId> = self.data.known().iter().map(|known| known.id).collect();
        let mut replaced = self.held();
        self.old.retain(|id| replaced.contains(id));
        // What a data set has that was added is none of this one's any more.
        let is_added = |id: &PartitionId| placement.added.contains(id);
        replaced.retain(|id| !known.contains(id) && !is_added(id) && self.is_replaced(id, placement));
        self.replaced.retain(|id, _| replaced.contains(id));
        let now = Instant::now();
        let mut gave_up = false;
        for id in replaced {
            let since = *self.replaced.entry(id).or_insert(now);
            if now.saturating_duration_since(since) >= REPLACED_KEPT {
                self.store.remove(&id);
                self.replaced.remove(&id);
                gave_up = true;
            }
        }
        if gave_up {
            os::give_back_memory();
            self.membership.set_known(|before| self.host.all_days(before), &self.store);
        }
    }

    /// Whether the overlay has gone on from this partition: its date is held under another id by all who should, or
    /// nobody has the date any more.
    fn is_replaced(&self, id: &PartitionId, placement: &Placement) -> bool {
        let catalog = self.membership.catalog();
        // One that was not heard of yet may be of this data set.
        let is_of_set =
            |other: &PartitionId| catalog.entry(other).is_none_or(|entry| entry.known.dataset == self.dataset);
        let is_of_day = |other: &PartitionId| other.date == id.date && is_of_set(other);
        if placement.homeless.iter().any(is_of_day) {
            return false;
        }
        let is_elsewhere = |(placed, holders): (&PartitionId, &Vec<NodeId>)| {
            placed != id && self.membership.is_held_by_all(placed, holders)
        };
        let of_date = PartitionId { digest: 0, ..*id }..=PartitionId { digest: u128::MAX, ..*id };
        placement.holders.range(of_date).filter(|(placed, _)| is_of_day(placed)).all(is_elsewhere)
    }
}

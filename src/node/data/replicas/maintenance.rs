//! Keeps a copy of everything that this node holds, and reads each again from time to time.
//!
//! A partition is held before it is copied: what was just loaded answers at once, and the disk has time. A copy that is
//! damaged is set aside and made again, from this host's files or from another node.
//!
//! Invariant: a replica is deleted only after enough other nodes have confirmed theirs, or after every member has stored a
//! catalog that does not refer to it.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::announcements::NodeState;
use overlay_core::PartitionId;
use overlay_engine::storage::store::{PartitionStorage, Store};
use tokio::time::{Instant, MissedTickBehavior};

use super::super::local_datasets::HostData;
use super::scrubber::Scrubber;
use super::transfer::CopyExchange;
use crate::node::membership::Membership;
use crate::node::runtime::os;

/// How often it is looked at whether something is to be done.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a partition is still served after its removal from the catalog, for queries that began earlier.
const SERVED_AFTER_REMOVAL: Duration = Duration::from_secs(60);
/// How long a partition is served that this process never saw in the catalog. Its write may yet be repeated.
const SERVED_WITHOUT_DATASET: Duration = Duration::from_secs(3600);
/// How much longer its file is retained. A Leader may have seen it served and be adding it to a dataset again.
const DELETION_DELAY: Duration = Duration::from_secs(10);

struct Keeper {
    exchange: Arc<CopyExchange>,
    membership: Arc<Membership>,
    store: Arc<Store>,
    data: Arc<HostData>,
    /// When to try again what could not be copied; at most all that is held.
    again: BTreeMap<PartitionId, Instant>,
    scrubber: Scrubber,
    /// Since when copies are of no data set any more that was added.
    removed: BTreeMap<PartitionId, Instant>,
    /// Partitions of data sets that were added, as far as this node has seen them in one.
    seen: BTreeSet<PartitionId>,
}

/// Does so until the node ends.
pub async fn keep_copies(exchange: Arc<CopyExchange>, store: Arc<Store>, data: Arc<HostData>) -> Infallible {
    let membership = Arc::clone(&exchange.node.membership);
    let scrubber = Scrubber::new(exchange.node.now());
    let mut keeper = Keeper {
        exchange,
        membership,
        store,
        data,
        again: BTreeMap::new(),
        scrubber,
        removed: BTreeMap::new(),
        seen: BTreeSet::new(),
    };
    let mut looks = tokio::time::interval(LOOK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        looks.tick().await;
        keeper.drop_damaged().await;
        keeper.membership.set_quarantined(keeper.quarantined());
        // What is to be loaded is needed sooner.
        if keeper.membership.node_state().0 == NodeState::Ready {
            keeper.copy_held().await;
            keeper.drop_unneeded().await;
            keeper.drop_removed();
            keeper.read_again().await;
        }
    }
}

impl Keeper {
    async fn copy_held(&mut self) {
        let (held, begun) = (self.store.ids(), Instant::now());
        self.again.retain(|id, _| held.binary_search(id).is_ok());
        for id in held {
            // The others after the next look: what a scan finds damaged does not wait for all of them.
            if begun.elapsed() >= LOOK_INTERVAL {
                return;
            }
            let is_late = self.again.get(&id).is_none_or(|at| *at <= Instant::now());
            if !is_late || self.data.copies().get(&id).is_some() {
                continue;
            }
            if let Err(error) = self.exchange.obtain(id).await {
                // A full disk or an absent node takes a while.
                let pause = Duration::from_secs(self.membership.config().repair_interval_s);
                if self.again.insert(id, Instant::now() + pause).is_none() {
                    let (date, hint) = (id.date, "queries are answered; it is tried again every repair_interval_s");
                    tracing::warn!(%date, %error, hint, "no copy of this day can be kept");
                }
                continue;
            }
            self.again.remove(&id);
            // From now on scans read this node's own file.
            if matches!(self.store.find(&id), Some(PartitionStorage::OnDisk(_)))
                && let Some(on_disk) = self.data.on_disk(&id)
            {
                self.store.insert_on_disk(on_disk);
            }
        }
    }

    /// A file that scans found to be another than it was is read no more; the partition is loaded again from wherever
    /// it is whole.
    async fn drop_damaged(&self) {
        let damaged = self.store.damaged();
        for id in &damaged {
            // The file may have been one of the data set's cache.
            self.exchange.verify(*id).await;
            self.store.remove(id);
        }
        if !damaged.is_empty() {
            self.membership.set_held(&self.store, NodeState::Loading);
        }
    }

    /// What this node should hold, and has only a damaged copy of.
    fn quarantined(&self) -> Vec<PartitionId> {
        let Some(placement) = self.membership.placement() else { return Vec::new() };
        let wanted = placement.holders.iter().filter(|(_, holders)| holders.contains(self.membership.me()));
        let copies = self.data.copies();
        wanted.map(|(id, _)| *id).filter(|id| copies.get(id).is_none() && copies.is_damaged(id)).collect()
    }

    /// Deletes replicas that were moved to other nodes or superseded by a new ingest.
    async fn drop_unneeded(&self) {
        let begun = Instant::now();
        for id in self.data.copies().ids().into_iter().take_while(|_| begun.elapsed() < LOOK_INTERVAL) {
            // The loader may take the partition up again while the holders are asked.
            let is_idle = || self.store.find(&id).is_none();
            if !(is_idle() && self.is_elsewhere(id).await && is_idle()) {
                continue;
            }
            match self.data.copies().remove(&id) {
                Ok(()) => tracing::debug!(partition = %id, "its copy here is not needed any more"),
                Err(error) => tracing::warn!(partition = %id, %error, "a copy that is not needed cannot be removed"),
            }
        }
    }

    /// Stops serving partitions that no added dataset refers to, and later deletes them. While any member is
    /// unreachable the files are retained, because its catalog may refer to them.
    fn drop_removed(&mut self) {
        let Some(placement) = self.membership.placement() else { return };
        let (added, referenced) = (self.data.copies().added(), self.membership.datasets().referenced_partitions());
        let is_placed = |id: &PartitionId| placement.added.contains(id) || placement.holders.contains_key(id);
        let removed: Vec<PartitionId> =
            added.iter().filter(|id| !referenced.contains(id) && !is_placed(id)).copied().collect();
        self.removed.retain(|id, _| removed.binary_search(id).is_ok());
        self.seen = added.into_iter().filter(|id| self.seen.contains(id) || referenced.contains(id)).collect();
        let is_acknowledged = self.membership.is_catalog_everywhere();
        let mut gave_up = false;
        for id in removed {
            let served_for = if self.seen.contains(&id) { SERVED_AFTER_REMOVAL } else { SERVED_WITHOUT_DATASET };
            let removed_for = self.removed.entry(id).or_insert_with(Instant::now).elapsed();
            if removed_for >= served_for && self.store.find(&id).is_some() {
                self.store.remove(&id);
                gave_up = true;
            } else if removed_for >= served_for + DELETION_DELAY
                && is_acknowledged
                && let Err(error) = self.data.copies().remove(&id)
            {
                tracing::warn!(partition = %id, %error, "a copy of a removed data set cannot be removed");
            }
        }
        if gave_up {
            os::give_back_memory();
            self.membership.set_held(&self.store, NodeState::Ready);
        }
    }

    /// Returns whether the holders of a partition, or of the one that superseded it, have confirmed their replicas.
    async fn is_elsewhere(&self, id: PartitionId) -> bool {
        let catalog = self.membership.catalog();
        if catalog.entry(&id).is_some() {
            return self.exchange.is_spare(id).await;
        }
        let manifest = self.data.dataset_of_copy(&id).and_then(|dataset| dataset.of(catalog.manifests()));
        match manifest.and_then(|manifest| manifest.partitions.get(&id.date)) {
            Some(newer) => self.exchange.is_confirmed_at_holders(newer.known.id).await,
            None => false,
        }
    }

    /// Reads the next copy again, if it is time.
    async fn read_again(&mut self) {
        let Some(id) = self.scrubber.next(&self.data.copies().ids(), self.exchange.node.now()) else { return };
        let bytes = self.exchange.verify(id).await;
        self.scrubber.read(bytes, self.exchange.node.now());
    }
}

//! Keeps a copy of everything that this node holds, and reads each again from time to time.
//!
//! A partition is held before it is copied: what was just loaded answers at once, and the disk has time. A copy that is
//! damaged is set aside and made again, from this host's files or from another node. One that this node does not hold
//! any more goes once all hold the partition that should.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_ingest::PartitionId;
use tokio::time::{Instant, MissedTickBehavior};

use super::super::host_data::HostData;
use super::super::membership::Membership;
use super::super::os;
use super::exchange::CopyExchange;
use super::scrubber::Scrubber;
use crate::engine::storage::store::{PartitionStorage, Store};
use crate::routing::announcements::NodeState;
use crate::routing::placement::Placement;

/// How often it is looked at whether something is to be done.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long copies are kept that are of no data set: queries that began before may read them, and a Leader that has only
/// just begun may not know of all data sets yet.
const REMOVED_KEPT: Duration = Duration::from_secs(60);
/// The same of those that this node never saw in a data set: the Leader that took it may be cut off, and the only one to
/// know.
const UNKNOWN_KEPT: Duration = Duration::from_secs(3600);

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
            keeper.drop_unneeded();
            keeper.drop_removed();
            keeper.read_again().await;
        }
    }
}

impl Keeper {
    async fn copy_held(&mut self) {
        let (held, begun) = (self.store.ids(), Instant::now());
        self.again.retain(|id, _| held.contains(id));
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

    fn drop_unneeded(&self) {
        for id in self.data.copies().ids() {
            // As it is now: the loader may just take it up again.
            let Some(placement) = self.membership.placement() else { return };
            if !self.is_elsewhere(&placement, &id) || self.store.find(&id).is_some() {
                continue;
            }
            match self.data.copies().remove(&id) {
                Ok(()) => tracing::debug!(partition = %id, "its copy here is not needed any more"),
                Err(error) => tracing::warn!(partition = %id, %error, "a copy that is not needed cannot be removed"),
            }
        }
    }

    /// Gives up what belongs to no data set any more that was added, nor is on its way into one.
    fn drop_removed(&mut self) {
        let Some(placement) = self.membership.placement() else { return };
        let catalog = self.membership.catalog();
        let is_known = |id: &PartitionId| placement.added.contains(id) || catalog.entry(id).is_some();
        let added = self.data.copies().added();
        let is_removed = |id: &&PartitionId| !is_known(id) && !placement.holders.contains_key(*id);
        let removed: Vec<PartitionId> = added.iter().filter(is_removed).copied().collect();
        self.removed.retain(|id, _| removed.contains(id));
        self.seen = added.into_iter().filter(|id| self.seen.contains(id) || catalog.entry(id).is_some()).collect();
        let mut gave_up = false;
        for id in removed {
            let patience = if self.seen.contains(&id) { REMOVED_KEPT } else { UNKNOWN_KEPT };
            if self.removed.entry(id).or_insert_with(Instant::now).elapsed() < patience {
                continue;
            }
            gave_up |= self.store.find(&id).is_some();
            self.store.remove(&id);
            if let Err(error) = self.data.copies().remove(&id) {
                tracing::warn!(partition = %id, %error, "a copy of a removed data set cannot be removed");
            }
        }
        if gave_up {
            os::give_back_memory();
            self.membership.set_held(&self.store, NodeState::Ready);
        }
    }

    /// Whether all hold it that should, and this node is none of them; of a day that was ingested again, its newer
    /// partition.
    fn is_elsewhere(&self, placement: &Placement, id: &PartitionId) -> bool {
        if placement.holders.contains_key(id) {
            return self.membership.is_held_elsewhere(id);
        }
        let (catalog, dataset) = (self.membership.catalog(), self.data.dataset_of_copy(id));
        let manifest = dataset.and_then(|dataset| dataset.of(catalog.manifests()));
        let newer = manifest.and_then(|manifest| manifest.partitions.get(&id.date)).map(|entry| entry.known.id);
        let holders = newer.and_then(|newer| Some((newer, placement.holders.get(&newer)?)));
        holders.is_some_and(|(newer, holders)| self.membership.is_held_by_all(&newer, holders))
    }

    /// Reads the next copy again, if it is time.
    async fn read_again(&mut self) {
        let Some(id) = self.scrubber.next(&self.data.copies().ids(), self.exchange.node.now()) else { return };
        let bytes = self.exchange.verify(id).await;
        self.scrubber.read(bytes, self.exchange.node.now());
    }
}

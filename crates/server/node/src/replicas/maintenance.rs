//! Maintains an on-disk replica of every partition that this node serves, and verifies the replicas periodically.
//!
//! A partition is served before its replica is written, so queries do not wait for the disk. A corrupt replica is
//! quarantined and recreated from this host's files or from another node.
//!
//! Invariant: a replica is deleted here only after enough other nodes have confirmed theirs. [`super::garbage`]
//! deletes those that no table needs.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::announcements::NodeState;
use overlay_core::PartitionId;
use overlay_engine::storage::store::{PartitionStorage, Store};
use overlay_membership::Membership;
use overlay_runtime::periodic;
use tokio::time::Instant;

use super::scrubber::Scrubber;
use super::transfer::ReplicaTransfers;
use super::uploads;
use crate::configured::local_datasets::HostData;
use crate::partitions::served_partitions;

/// The interval between maintenance passes.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
const UPLOAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct ReplicaMaintainer {
    transfers: Arc<ReplicaTransfers>,
    membership: Arc<Membership>,
    store: Arc<Store>,
    data: Arc<HostData>,
    /// When to retry each partition that could not be copied. At most one entry per served partition.
    retry_at: BTreeMap<PartitionId, Instant>,
    scrubber: Scrubber,
}

/// Runs replica maintenance until the node stops.
pub async fn maintain_replicas(transfers: Arc<ReplicaTransfers>, store: Arc<Store>, data: Arc<HostData>) -> Infallible {
    let membership = Arc::clone(&transfers.node.membership);
    let scrubber = Scrubber::new(transfers.node.now());
    let mut maintainer = ReplicaMaintainer { transfers, membership, store, data, retry_at: BTreeMap::new(), scrubber };
    let mut ticks = periodic(MAINTENANCE_INTERVAL);
    loop {
        ticks.tick().await;
        maintainer.evict_corrupt().await;
        maintainer.membership.set_quarantined(maintainer.quarantined_partitions());
        // Loading takes priority.
        if maintainer.membership.node_state().0 == NodeState::Ready {
            maintainer.create_missing_replicas().await;
            maintainer.drop_unneeded().await;
            maintainer.scrub_next().await;
        }
    }
}

impl ReplicaMaintainer {
    async fn create_missing_replicas(&mut self) {
        let served = self.store.ids();
        let started = Instant::now();
        self.retry_at.retain(|id, _| served.binary_search(id).is_ok());
        for id in served {
            // Leave the rest for the next pass, so that corruption found by a scan is handled promptly.
            if started.elapsed() >= MAINTENANCE_INTERVAL {
                return;
            }
            let is_due = self.retry_at.get(&id).is_none_or(|at| *at <= Instant::now());
            if !is_due || self.data.replicas().get(&id).is_some() {
                continue;
            }
            if let Err(error) = self.transfers.obtain(id).await {
                // A full disk or an unreachable node is unlikely to recover immediately.
                let delay = Duration::from_secs(self.membership.config().repair_interval_s);
                if self.retry_at.insert(id, Instant::now() + delay).is_none() {
                    let date = id.date;
                    let hint = "queries are not affected; the node retries every repair_interval_s";
                    tracing::warn!(%date, %error, hint, "cannot store a replica of the partition");
                }
                continue;
            }
            self.retry_at.remove(&id);
            // From now on scans read this node's own file.
            if matches!(self.store.find(&id), Some(PartitionStorage::OnDisk(_)))
                && let Some(on_disk) = self.data.on_disk(&id)
            {
                self.store.insert_on_disk(on_disk);
            }
        }
    }

    /// Evicts partitions whose files scans found to be corrupt, so that they are loaded again from an intact source.
    async fn evict_corrupt(&self) {
        let corrupt = self.store.corrupt_ids();
        for id in &corrupt {
            // The corrupt file may belong to the dataset's cache instead of the replica.
            self.transfers.verify(*id).await;
            self.store.remove(id);
        }
        if !corrupt.is_empty() {
            self.membership.set_served_partitions(|| served_partitions(&self.store), NodeState::Loading);
        }
    }

    /// Returns the partitions that are placed on this node and whose only local replica is corrupt.
    fn quarantined_partitions(&self) -> Vec<PartitionId> {
        let Some(placement) = self.membership.placement().current() else { return Vec::new() };
        let placed = placement.replica_nodes.iter().filter(|(_, nodes)| nodes.contains(self.membership.me()));
        let replicas = self.data.replicas();
        placed.map(|(id, _)| *id).filter(|id| replicas.get(id).is_none() && replicas.is_quarantined(id)).collect()
    }

    /// Deletes replicas that were moved to other nodes or superseded by a new ingest.
    async fn drop_unneeded(&self) {
        let started = Instant::now();
        for id in self.data.replicas().ids().into_iter().take_while(|_| started.elapsed() < MAINTENANCE_INTERVAL) {
            // The loader may load the partition again while the replica nodes are being queried.
            let is_unloaded = || self.store.find(&id).is_none();
            if !(is_unloaded() && self.is_confirmed_elsewhere(id).await && is_unloaded()) {
                continue;
            }
            let reason = "other nodes have verified their replicas of it, or of the day's newly ingested partition";
            if let Err(error) = self.data.replicas().remove(&id, reason) {
                tracing::warn!(partition = %id, %error, "cannot delete a replica that is no longer needed");
            }
        }
    }

    /// Returns whether the replica nodes of a partition, or of its successor, have confirmed their replicas.
    async fn is_confirmed_elsewhere(&self, id: PartitionId) -> bool {
        let catalog = self.membership.catalog().snapshot();
        if catalog.entry(&id).is_some() {
            return self.transfers.is_redundant(id).await;
        }
        let table_partitions =
            self.data.table_of_replica(&id).and_then(|table_id| table_id.get_in(catalog.partitions_by_table()));
        match table_partitions.and_then(|table_partitions| table_partitions.day(id.date)) {
            Some(successor) => self.transfers.is_confirmed_by_replica_nodes(successor.partition.id).await,
            None => false,
        }
    }

    /// Verifies the next replica if one is due.
    async fn scrub_next(&mut self) {
        let Some(id) = self.scrubber.next(&self.data.replicas().ids(), self.transfers.node.now()) else { return };
        let bytes = self.transfers.verify(id).await;
        self.scrubber.record_read(bytes, self.transfers.node.now());
    }
}

/// Deletes uploads that their replica nodes have confirmed and incomplete ones that were abandoned, until the node stops.
pub async fn expire_uploads(transfers: Arc<ReplicaTransfers>) -> Infallible {
    let uploads = &transfers.uploads;
    let membership = &transfers.node.membership;
    let mut checks = periodic(UPLOAD_CHECK_INTERVAL);
    loop {
        checks.tick().await;
        uploads.expire_partial();
        let ids = uploads.ids();
        let referenced =
            if ids.is_empty() { BTreeSet::new() } else { membership.catalog().current().referenced_partitions() };
        for id in ids.into_iter().filter(|id| referenced.contains(id)) {
            if transfers.is_confirmed_by_replica_nodes(id).await {
                uploads.remove(&id, "the replica nodes have verified their copies of the upload");
            }
        }
        uploads::announce_available(uploads, membership, transfers.data.as_deref());
    }
}

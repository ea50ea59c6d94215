//! Deletes the replicas and uploads that no table needs.
//!
//! That the catalog does not refer to a file proves nothing, because the catalog may have been lost or replaced by an
//! older one. A file is deleted only if all of these hold:
//!
//! 1. It is *marked* ([`Mark`]): this node saw a committed change drop it, or received
//!    it for a write that was not committed. Any other unreferenced file is an *orphan*, which is kept and reported.
//! 2. No member can bring back a catalog that refers to it.
//! 3. Its grace period has passed. If dropped files exceed their budget, the oldest that no query reads go earlier.
//!    After a purge, so do all that were dropped until then.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::routing::{Announcements, Placement};
use overlay_cluster::tables::TableCatalog;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::storage::store::Store;
use overlay_host::files::sync_dir;
use overlay_membership::Membership;
use overlay_runtime::environment::Threads;
use overlay_runtime::memory_account::release_freed_memory;
use overlay_runtime::periodic;
use overlay_storage::{Mark, ReplicaStore};
use tokio::time::Instant;

use super::placement_follower::wait_for_changes;
use super::uploads::Uploads;
use crate::configured::local_datasets::HostData;
use crate::partitions::served_partitions;

const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a partition is still served after the catalog has dropped it, for reads that began earlier.
const DROPPED_GRACE: Duration = Duration::from_secs(60);
/// How long a file is kept if this node never saw it in the catalog, so that an interrupted import can resume.
const UNCOMMITTED_GRACE: Duration = Duration::from_secs(3600);
/// Replaces [`UNCOMMITTED_GRACE`] on a full disk, which the interrupted import may have filled.
const FULL_DISK_GRACE: Duration = Duration::from_secs(10);
/// How long a file is kept after its partition is no longer served. The Leader may have just seen the partition being
/// served, and may be adding it to a table again.
const DELETION_DELAY: Duration = Duration::from_secs(10);
/// Replaces [`DELETION_DELAY`] above the budget. If it proves too short, the Leader still has its upload.
const EARLY_DELETION_DELAY: Duration = Duration::from_millis(500);
/// Dropped replicas may take as much space as the referenced ones, and at least this much.
const BUDGET_BYTES_MIN: u64 = 4 << 20;
/// The least that a file counts towards the budget. It covers the directory and manifests, and limits their number.
const FILE_BYTES_MIN: u64 = 64 << 10;
/// The number of marks that are made durable in one [`PASS_INTERVAL`], so that frequent writes cause few more syncs.
const SYNCED_MARKS_MAX: usize = 8;

/// The members that cannot learn of catalog changes, each with the number of its last announcement.
type AbsentMembers = Vec<(NodeId, Option<(u64, u64)>)>;

/// Collects the garbage of one node.
pub struct GarbageCollector {
    membership: Arc<Membership>,
    uploads: Arc<Uploads>,
    data: Option<Arc<HostData>>,
    /// The catalog of the last pass, and the partitions of its committed entries.
    catalog: Arc<TableCatalog>,
    committed: BTreeSet<PartitionId>,
    /// The partitions that an absent member may refer to, or that merging with it may need: all that existed
    /// when the catalog was last final, and whenever such a member was seen since.
    shared: BTreeSet<PartitionId>,
    absent: AbsentMembers,
    unreferenced: BTreeMap<(FileKind, PartitionId), Unreferenced>,
    /// The dropped replicas whose marks may not be durable, and the earliest time to sync some.
    unsynced: BTreeSet<PartitionId>,
    next_sync_at: Instant,
    /// The files of the last pass, if its catalog was final and stored, and referred to all of them.
    clean_files: Option<Vec<(FileKind, PartitionId, bool)>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FileKind {
    Replica,
    Upload,
}

/// A file that no committed entry refers to.
struct Unreferenced {
    /// When the file was last needed.
    since: Instant,
    mark: Mark,
    /// Whether this process saw the file in the catalog. A mark from before a restart permits no early deletion.
    was_committed: bool,
    /// Whether a history was purged since the file was last needed. The file may have some of the erased rows.
    is_purged: bool,
    /// Whether no member can bring back a catalog that refers to the file.
    is_settled: bool,
    /// When this node stopped serving it.
    expired_at: Option<Instant>,
}

impl GarbageCollector {
    /// Starts from the stored catalog. Call it before the node reconciles catalogs, so that it sees what they drop.
    pub fn new(membership: Arc<Membership>, uploads: Arc<Uploads>, data: Option<Arc<HostData>>) -> GarbageCollector {
        let catalog = membership.catalog().current();
        let mut shared = catalog.referenced_partitions();
        let is_catalog_lost = membership.state_dir().has_lost_state() || catalog.iter().next().is_none();
        for files in data.iter().map(|data| &**data.replicas()).chain([uploads.files()]) {
            shared.extend(files.ids());
            if is_catalog_lost {
                // A crash may have left the mark on a file whose write was committed.
                files.ids().iter().for_each(|id| files.clear_mark(id));
            }
        }
        let committed = committed_partitions(&catalog);
        GarbageCollector {
            membership,
            uploads,
            data,
            catalog,
            committed,
            shared,
            absent: Vec::new(),
            unreferenced: BTreeMap::new(),
            unsynced: BTreeSet::new(),
            next_sync_at: Instant::now(),
            clean_files: None,
        }
    }

    /// Collects garbage until the node stops.
    pub async fn run(mut self, store: Arc<Store>, threads: Threads) -> Infallible {
        let mut ticks = periodic(PASS_INTERVAL);
        let mut changes = self.membership.changes();
        let mut was_agreed = false;
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                // Frequent appends supersede a partition in less than one interval.
                () = wait_for_changes(&self.membership, &mut changes) => {
                    if Arc::ptr_eq(&self.catalog, &self.membership.catalog().current()) && was_agreed == self.is_agreed() {
                        continue;
                    }
                }
            }
            was_agreed = self.is_agreed();
            self.follow_catalog();
            for (kind, id, reason) in self.expire(&store) {
                self.delete(kind, id, reason, threads).await;
            }
            self.sync_marks(threads).await;
        }
    }

    /// Makes new marks durable. A power cut would otherwise turn their replicas into orphans, which are never deleted.
    async fn sync_marks(&mut self, threads: Threads) {
        self.unsynced.retain(|id| self.unreferenced.contains_key(&(FileKind::Replica, *id)));
        if self.unsynced.is_empty() || Instant::now() < self.next_sync_at {
            return;
        }
        let Some(data) = &self.data else { return };
        let mut dirs = Vec::new();
        while dirs.len() < SYNCED_MARKS_MAX
            && let Some(id) = self.unsynced.pop_first()
        {
            dirs.push(data.replicas().replica_dir(&id));
        }
        // A mark that loses its content only delays the deletion. Writes report a disk that fails.
        let _ = threads.run_blocking(move || dirs.iter().try_for_each(|dir| sync_dir(dir))).await;
        self.next_sync_at = Instant::now() + PASS_INTERVAL;
    }

    /// Returns whether all reachable members have stored this node's catalog.
    fn is_agreed(&self) -> bool {
        self.membership.catalog().lacking_members().is_empty() && self.membership.is_synchronized()
    }

    /// Updates the marks and the set of unreferenced files.
    fn follow_catalog(&mut self) {
        let catalog = self.membership.catalog().current();
        let is_final = self.membership.catalog().is_final();
        let is_agreed = self.is_agreed();
        // Both must describe `catalog`, and not a later one.
        let is_current = Arc::ptr_eq(&catalog, &self.membership.catalog().current());
        let absent = absent_members(&self.membership);
        let stored_files = self.stored_files();
        let is_unchanged = Arc::ptr_eq(&catalog, &self.catalog) && absent == self.absent;
        if is_final && is_unchanged && self.clean_files.as_ref() == Some(&stored_files) {
            return;
        }
        let referenced = catalog.referenced_partitions();
        let committed = committed_partitions(&catalog);

        if is_final {
            self.shared.clear();
        }
        if is_final || absent.is_empty() || absent != self.absent {
            let stored: Vec<_> = self.catalog_files(&catalog).into_iter().map(|(_, _, id)| id).collect();
            self.shared.extend(referenced.iter().chain(&stored));
        }

        let is_purge = catalog.has_purge_since(&self.catalog);
        let placement = self.membership.placement().current();
        let now = Instant::now();
        let mut previous = std::mem::take(&mut self.unreferenced);
        let mut unreferenced = BTreeMap::new();
        let mut orphans = Vec::new();
        let mut is_clean = stored_files.iter().all(|(_, _, is_marked)| !is_marked);
        for (kind, files, id) in self.catalog_files(&catalog) {
            if committed.contains(&id) {
                files.clear_mark(&id);
                continue;
            }
            is_clean = false;
            // The entry of an adopted table is itself the evidence that its other partitions were dropped.
            let is_adopted = self.data.as_ref().is_some_and(|data| data.table_of_replica(&id).is_some());
            let was_committed = self.committed.contains(&id) || (kind == FileKind::Replica && is_adopted);
            if was_committed {
                files.set_mark(&id, Mark::Dropped);
            }
            let is_held = kind == FileKind::Upload && self.uploads.is_held(&id);
            let is_needed = is_held || referenced.contains(&id) || is_placed(placement.as_deref(), &id);
            let Some(mark) = files.mark(&id) else {
                orphans.extend((!is_needed).then(|| files.replica_dir(&id)));
                continue;
            };
            let new =
                Unreferenced { since: now, mark, was_committed, is_purged: false, is_settled: false, expired_at: None };
            let mut file = previous.remove(&(kind, id)).unwrap_or(new);
            file.is_purged |= is_purge;
            if is_needed {
                file = Unreferenced { since: now, is_settled: false, expired_at: None, ..file };
            } else {
                let is_private = is_agreed && !self.shared.contains(&id);
                // The change that dropped a file stays final, but any later change may commit a new file.
                file.is_settled = (file.is_settled && file.was_committed) || (is_current && (is_final || is_private));
            }
            unreferenced.insert((kind, id), file);
        }
        if is_final && is_current && !self.membership.catalog().lacking_members().contains(self.membership.me()) {
            self.membership.state_dir().finish_recovery();
            // A file loses its mark when it is deleted.
            orphans.retain(|dir| dir.exists());
            self.membership.state_dir().set_orphans(orphans);
        } else {
            is_clean = false;
        }
        self.clean_files = (is_clean && !self.membership.state_dir().has_lost_state()).then_some(stored_files);
        self.unreferenced = unreferenced;
        self.catalog = catalog;
        self.unsynced.extend(self.committed.difference(&committed).copied());
        self.committed = committed;
        self.absent = absent;
    }

    /// Returns all uploads and replicas, each with whether it is marked.
    fn stored_files(&self) -> Vec<(FileKind, PartitionId, bool)> {
        let replicas = self.data.iter().map(|data| (FileKind::Replica, &**data.replicas()));
        let mut stored = Vec::new();
        for (kind, files) in replicas.chain([(FileKind::Upload, self.uploads.files())]) {
            stored.extend(files.ids().into_iter().map(|id| (kind, id, files.mark(&id).is_some())));
        }
        stored
    }

    /// Returns the uploads, and the replicas of imported and adopted tables. The catalog decides how long they are
    /// kept.
    fn catalog_files(&self, catalog: &TableCatalog) -> Vec<(FileKind, &ReplicaStore, PartitionId)> {
        let mut files: Vec<_> =
            self.uploads.ids().into_iter().map(|id| (FileKind::Upload, self.uploads.files(), id)).collect();
        if let Some(data) = &self.data {
            let is_adopted = |id: &PartitionId| {
                let dataset = data.table_of_replica(id).and_then(|id| id.get_in(&self.membership.config().datasets));
                dataset.is_some_and(|dataset| catalog.is_adopted(&dataset.table))
            };
            let ids = data.replicas().ids().into_iter().filter(is_adopted).chain(data.replicas().imported_ids());
            files.extend(ids.map(|id| (FileKind::Replica, &**data.replicas(), id)));
        }
        files
    }

    /// Stops serving the partitions whose time has come. Returns the files to delete, each with the reason.
    fn expire(&mut self, store: &Store) -> Vec<(FileKind, PartitionId, &'static str)> {
        let is_full = self.membership.state_dir().disk().is_full();
        let over_budget = self.replicas_over_budget(is_full);
        let mut deletions = Vec::new();
        let mut has_evicted = false;
        for (&(kind, id), file) in &mut self.unreferenced {
            let is_early = kind == FileKind::Replica && over_budget.contains(&id);
            let (grace, reason) = match file.mark {
                Mark::Dropped => (DROPPED_GRACE, "a committed change removed, replaced or expired it"),
                Mark::Uncommitted if is_full => (FULL_DISK_GRACE, "no table uses it, and the disk is full"),
                Mark::Uncommitted => (UNCOMMITTED_GRACE, "no table has used it for an hour"),
            };
            if !is_early && file.since.elapsed() < grace {
                continue;
            }
            if kind == FileKind::Replica && store.find(&id).is_some() {
                store.remove(&id);
                has_evicted = true;
                file.expired_at = None;
            }
            let delay = if is_early { EARLY_DELETION_DELAY } else { DELETION_DELAY };
            if file.expired_at.get_or_insert_with(Instant::now).elapsed() >= delay && file.is_settled {
                deletions.push((kind, id, reason));
            }
        }
        if has_evicted {
            release_freed_memory();
            self.membership.set_served_partitions(|| served_partitions(store), self.membership.node_state().0);
        }
        deletions
    }

    /// Returns the dropped replicas that no query reads, except for the most recent ones that fit in the budget and
    /// were not purged.
    fn replicas_over_budget(&self, is_full: bool) -> BTreeSet<PartitionId> {
        let Some(data) = self.data.as_ref().filter(|_| !self.unreferenced.is_empty()) else { return BTreeSet::new() };
        let pins: Vec<_> = self.membership.with_announcements(|announcements| {
            announcements.iter().map(|peer| Arc::clone(&peer.pinned_partitions)).collect()
        });
        let file_bytes = |id: &PartitionId| Some(data.replicas().get(id)?.manifest().entry(id)?.file_bytes);
        let referenced_bytes: u64 = self.committed.iter().filter_map(file_bytes).sum();
        let budget = if is_full { 0 } else { referenced_bytes.max(BUDGET_BYTES_MIN) };
        let unread = self.unreferenced.iter().filter(|((kind, id), file)| {
            let is_pinned = pins.iter().any(|pinned| pinned.binary_search(id).is_ok());
            *kind == FileKind::Replica && file.was_committed && file.is_settled && !is_pinned
        });
        let (purged, unread): (Vec<_>, Vec<_>) = unread.partition(|(_, file)| file.is_purged);
        let by_time: BTreeSet<(Instant, PartitionId)> =
            unread.iter().map(|((_, id), file)| (file.since, *id)).collect();
        let mut total_bytes = 0;
        let fits = |id: &PartitionId| {
            total_bytes += file_bytes(id).unwrap_or(0).max(FILE_BYTES_MIN);
            total_bytes <= budget
        };
        by_time
            .into_iter()
            .rev()
            .map(|(_, id)| id)
            .skip_while(fits)
            .chain(purged.iter().map(|((_, id), _)| *id))
            .collect()
    }

    async fn delete(&mut self, kind: FileKind, id: PartitionId, reason: &'static str, threads: Threads) {
        // A write may have begun during the previous deletion. The next pass takes it into account.
        if !Arc::ptr_eq(&self.catalog, &self.membership.catalog().current())
            || is_placed(self.membership.placement().current().as_deref(), &id)
        {
            return;
        }
        self.unreferenced.remove(&(kind, id));
        let uploads = Arc::clone(&self.uploads);
        let data = self.data.clone().filter(|_| kind == FileKind::Replica);
        let remove = move || match data {
            Some(data) => data.replicas().remove(&id, reason),
            None => {
                uploads.remove(&id, reason);
                Ok(())
            }
        };
        if let Ok(Err(error)) = threads.run_blocking(remove).await {
            tracing::warn!(partition = %id, %error, "cannot delete a partition that no table uses");
        }
    }
}

fn committed_partitions(catalog: &TableCatalog) -> BTreeSet<PartitionId> {
    let entries = catalog.iter().flat_map(|(_, entries)| entries);
    entries.flat_map(|entry| entry.partitions()).map(|partition| partition.metadata.id).collect()
}

/// Returns whether a partition is placed, or may be because there is no placement yet.
fn is_placed(placement: Option<&Placement>, id: &PartitionId) -> bool {
    placement.is_none_or(|placement| placement.added.contains(id) || placement.replica_nodes.contains_key(id))
}

fn absent_members(membership: &Membership) -> AbsentMembers {
    let topology = membership.topology();
    membership.with_announcements(|announcements: &Announcements| {
        // A link that only one end reports can still carry the catalog.
        let reachable = announcements.iter().filter(|peer| announcements.is_reachable(&peer.origin));
        let present: BTreeSet<&NodeId> = reachable.flat_map(|peer| peer.links.iter().chain([&peer.origin])).collect();
        let absent = topology.members.keys().filter(|member| !present.contains(member));
        absent.map(|member| (member.clone(), announcements.highest_number(member))).collect()
    })
}

//! Builds the catalog of all partitions and, on the Leader, computes their placement. Other nodes adopt the Leader's
//! placement. The algorithm is in [`overlay_cluster::routing::placement`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use overlay_cluster::routing::Topology;
use overlay_cluster::routing::announcements::Announcements;
use overlay_cluster::routing::inventory::KnownPartition;
use overlay_cluster::routing::placement::{PartitionToPlace, Placement, PlacementInput, place};
use overlay_cluster::tables::TableCatalog;
use overlay_core::lengths::to_u32;
use overlay_core::moment::Moment;
use overlay_core::{NodeId, PartitionId};
use overlay_runtime::journal::Journal;
use overlay_runtime::state_dir::{StateDir, StateError};

use super::liveness::LivenessTable;
use super::member_table::leaving_members;
use super::{Membership, MembershipState};
use crate::catalog_snapshot::CatalogSnapshot;
use crate::table_partitions::ExpectedData;
use crate::tables::StagedEntries;

const PLACEMENT_FILE: &str = "placement.json";

/// The extra time before re-replication for a member that is alive but unreachable over links. Such a member is usually
/// just busy, so new replicas would be wasted. The wait is limited because the member cannot serve queries.
const UNREACHABLE_GRACE: Duration = Duration::from_secs(30);

/// The time between two placements, for each full hundred of tables. Computing one takes time in proportion to the
/// catalog, so changes of many tables must share it.
const UPDATE_INTERVAL_PER_100_TABLES: Duration = Duration::from_millis(20);

/// The placement that this node follows, and the state from which a Leader computes the next one.
///
/// Invariants: every new version of the placement is passed to the journal, and `gone` is a subset of `absent_since`.
pub(crate) struct Placer {
    current: Option<Arc<Placement>>,
    journal: Journal,
    /// The most recently built catalog.
    catalog: Option<(CatalogKey, Arc<CatalogSnapshot>)>,
    last_inputs: Option<(PlacementKey, Availability)>,
    /// No placement is computed before this time. The first announcement after it catches up.
    next_update_at: Option<Moment>,
    /// When each absent data member disappeared. Every node tracks this, because any may become the Leader.
    absent_since: BTreeMap<NodeId, Moment>,
    /// The members that have been absent for long enough to have their replicas placed elsewhere.
    gone: BTreeSet<NodeId>,
}

impl Placer {
    /// Reads the last placement. Each journal entry is the symmetric difference between two consecutive placements.
    pub(crate) fn open(state_dir: &StateDir) -> Result<Placer, StateError> {
        let (journal, replay) =
            Journal::open::<Placement, Placement>(state_dir.data_file(PLACEMENT_FILE), state_dir.disk())?;
        let current = replay.map(|(mut placement, changes)| {
            changes.iter().for_each(|change| placement = change.symmetric_diff(&placement));
            Arc::new(placement)
        });
        Ok(Placer {
            current,
            journal,
            catalog: None,
            last_inputs: None,
            next_update_at: None,
            absent_since: Default::default(),
            gone: Default::default(),
        })
    }

    pub(crate) fn current(&self) -> Option<&Arc<Placement>> {
        self.current.as_ref()
    }

    /// Lets the next announcement compute a placement, however recent the last one is.
    pub(crate) fn allow_update(&mut self) {
        self.next_update_at = None;
    }

    /// Makes `placement` the current one. Returns whether its version differs from the previous one's.
    fn adopt(&mut self, placement: &Arc<Placement>) -> bool {
        let result = match self.current.replace(Arc::clone(placement)) {
            Some(previous) if previous.version == placement.version => return false,
            Some(previous) => self.journal.record(&placement.symmetric_diff(&previous), || placement),
            None => self.journal.rewrite(placement),
        };
        if let Err(error) = result {
            tracing::warn!(%error, "the placement could not be stored");
        }
        true
    }

    /// Updates which data members are absent, and which of them are gone.
    fn update_absent_members(
        &mut self,
        topology: &Topology,
        announcements: &Announcements,
        liveness: &LivenessTable,
        repair_after: Duration,
        now: Moment,
    ) {
        self.absent_since.retain(|member, _| announcements.get(member).is_none());
        for member in announcements.absent().filter(|member| topology.holds_data(member)) {
            // Just after the start, live members may not have announced themselves yet.
            self.absent_since.entry(member.clone()).or_insert(now.max(liveness.grace_end()));
        }
        let repair_delay = |member: &NodeId| {
            repair_after + if liveness.has_ended(member) == Some(false) { UNREACHABLE_GRACE } else { Duration::ZERO }
        };
        let is_gone =
            |member: &NodeId, since: Moment| self.gone.contains(member) || now >= since + repair_delay(member);
        let gone = self.absent_since.iter().filter(|(member, since)| is_gone(member, **since));
        self.gone = gone.map(|(member, _)| member.clone()).collect();
    }

    /// Returns the inputs for a new placement, or `None` if they are those of the last one.
    fn changed_inputs(
        &mut self,
        catalog: &Arc<CatalogSnapshot>,
        staged: Arc<StagedEntries>,
        absent: BTreeSet<NodeId>,
        incarnation: u64,
        announcements: &Announcements,
    ) -> Option<PlacementKey> {
        let previous = self.current().map(|current| (current.leader.clone(), current.incarnation, current.version));
        let catalog = Arc::downgrade(catalog);
        let gone = self.gone.clone();
        let full = announcements.full_nodes();
        let key = PlacementKey { catalog, staged, gone, absent, full, incarnation, previous };
        let Some((last_key, availability)) = &mut self.last_inputs else { return Some(key) };
        (!last_key.matches(&key) || !availability.is_unchanged(announcements)).then_some(key)
    }

    /// Remembers the inputs of the placement that is being computed.
    fn record_inputs(&mut self, key: PlacementKey, partitions: &[PartitionToPlace], announcements: &Announcements) {
        let partitions = partitions.iter().map(|partition| (partition.id, partition.is_fetchable)).collect();
        self.last_inputs = Some((key, Availability { files: announced_files(announcements), partitions }));
    }

    fn cached_catalog(&self, key: &CatalogKey) -> Option<Arc<CatalogSnapshot>> {
        self.catalog.as_ref().filter(|(cached, _)| cached == key).map(|(_, catalog)| Arc::clone(catalog))
    }

    fn cache_catalog(&mut self, key: CatalogKey, catalog: CatalogSnapshot) -> Arc<CatalogSnapshot> {
        Arc::clone(&self.catalog.insert((key, Arc::new(catalog))).1)
    }
}

/// Identifies the inputs of a catalog.
#[derive(PartialEq)]
struct CatalogKey {
    topology_version: u64,
    /// For each live member, the digest of its partition list and whether the list has arrived.
    lists: Vec<(NodeId, u64, bool)>,
    inventory_changes: u64,
    shared_digest: u64,
}

/// The inputs of the last placement. The Leader checks its placement every second under the membership lock, and
/// computing one for 10,000 partitions takes long enough to delay the heartbeats that keep links up.
struct PlacementKey {
    /// Also covers the topology, the joined nodes and the partition lists; see [`CatalogKey`].
    catalog: Weak<CatalogSnapshot>,
    staged: Arc<StagedEntries>,
    gone: BTreeSet<NodeId>,
    absent: BTreeSet<NodeId>,
    full: BTreeSet<NodeId>,
    incarnation: u64,
    /// The Leader, its incarnation and the version of the placement that was in force.
    previous: Option<(NodeId, u64, u64)>,
}

impl PlacementKey {
    fn matches(&self, other: &PlacementKey) -> bool {
        Weak::ptr_eq(&self.catalog, &other.catalog)
            && Arc::ptr_eq(&self.staged, &other.staged)
            && self.gone == other.gone
            && self.absent == other.absent
            && self.full == other.full
            && self.incarnation == other.incarnation
            && self.previous == other.previous
    }
}

/// Records which of the placed partitions are available from some live member.
///
/// The members' file lists change every second during uploads and copies, but the placement depends only on whether
/// each partition is available. Comparing availability therefore avoids needless recomputation.
struct Availability {
    /// The served and the fetchable partitions of each live member.
    files: Vec<[Arc<Vec<PartitionId>>; 2]>,
    /// Each placed partition, and whether it was available.
    partitions: Vec<(PartitionId, bool)>,
}

impl Availability {
    /// Returns whether the same partitions are available now.
    fn is_unchanged(&mut self, announcements: &Announcements) -> bool {
        let files = announced_files(announcements);
        let is_unchanged = self.files == files
            || self.partitions.iter().all(|(id, was_available)| is_available(announcements, id) == *was_available);
        self.files = files;
        is_unchanged
    }
}

/// Returns the least time between two placements: zero below 100 tables, and 200 ms at the limit of 1,000.
pub(crate) fn update_interval(catalog: &TableCatalog) -> Duration {
    let tables = catalog.iter().filter(|(_, entries)| entries.iter().any(|entry| entry.current().is_some()));
    UPDATE_INTERVAL_PER_100_TABLES * to_u32(tables.count() / 100)
}

fn announced_files(announcements: &Announcements) -> Vec<[Arc<Vec<PartitionId>>; 2]> {
    announcements.iter().map(|peer| [Arc::clone(&peer.loaded_partitions), Arc::clone(&peer.stored_replicas)]).collect()
}

/// Returns the replicas of each member whose disk is full.
fn stored_by_full_members(
    announcements: &Announcements,
    pending: &BTreeSet<PartitionId>,
) -> BTreeMap<NodeId, BTreeSet<PartitionId>> {
    let stored = announcements.iter().filter(|peer| peer.is_disk_full).map(|peer| {
        // The file of a pending partition may be an upload, which the member would have to copy.
        let files = peer.stored_replicas.iter().filter(|id| !pending.contains(id));
        (peer.origin.clone(), files.chain(peer.loaded_partitions.iter()).copied().collect())
    });
    stored.collect()
}

fn is_available(announcements: &Announcements, id: &PartitionId) -> bool {
    announcements.iter().any(|peer| {
        let is_listed = |partitions: &Arc<Vec<KnownPartition>>| {
            partitions.binary_search_by_key(id, |partition| partition.id).is_ok()
        };
        peer.loaded_partitions.binary_search(id).is_ok()
            || peer.stored_replicas.binary_search(id).is_ok()
            || peer.partition_list.iter().any(is_listed)
    })
}

impl Membership {
    pub(crate) fn update_placement(&self, state: &mut MembershipState, now: Moment) {
        // A late placement is safe: it keeps dropped partitions for longer, and a write waits until it has the new ones.
        if state.placer.next_update_at.is_some_and(|next| now < next) {
            return;
        }
        let catalog = self.catalog_snapshot(state);
        let topology = self.topology();
        let unreachable_members: BTreeSet<NodeId> =
            topology.members.keys().filter(|member| !state.announcements.is_reachable(member)).cloned().collect();
        let staged = Arc::clone(&state.tables.staged);
        let incarnation = state.own.incarnation();
        let key = state.placer.changed_inputs(
            &catalog,
            staged,
            unreachable_members.clone(),
            incarnation,
            &state.announcements,
        );
        let Some(key) = key else { return };
        let interval = update_interval(state.tables.catalog());
        state.placer.next_update_at = (!interval.is_zero()).then_some(now + interval);
        let lost_members = key.gone.iter().chain(leaving_members(state.members.nodes())).cloned().collect();
        let pending_catalog = (!key.staged.is_empty()).then(|| state.tables.catalog().with_replaced(&key.staged));
        let pending_snapshot = pending_catalog.as_ref().map(|next| self.build_catalog(state, &topology, next));
        let mut pending_partitions: BTreeSet<PartitionId> =
            pending_snapshot.iter().flat_map(|next| next.entries()).map(|entry| entry.partition.id).collect();
        for entry in catalog.entries() {
            pending_partitions.remove(&entry.partition.id);
        }
        let mut seen_ids = BTreeSet::new();
        // Versions of a table share most of their partitions.
        let entries = catalog.entries().chain(pending_snapshot.iter().flat_map(|next| next.entries()));
        let partitions = entries.filter(|entry| seen_ids.insert(entry.partition.id)).map(|entry| PartitionToPlace {
            id: entry.partition.id,
            csv_bytes: entry.partition.csv_bytes,
            team: entry.team.clone(),
            is_on_every_member: entry.is_on_every_node,
            nodes_with_files: entry.source_nodes.clone(),
            is_fetchable: is_available(&state.announcements, &entry.partition.id),
            is_imported: entry.partition.table_id.get_in(&self.config.datasets).is_none(),
        });
        let partitions: Vec<PartitionToPlace> = partitions.collect();
        state.placer.record_inputs(key, &partitions, &state.announcements);
        let placement = place(&PlacementInput {
            leader: self.me.clone(),
            incarnation,
            root: topology.succession.first().unwrap_or(&self.me).clone(),
            members: topology.data_members(),
            lost_members,
            hosts: self.failure_domains(state),
            partitions,
            graph: topology.links.clone(),
            replicas: self.config.effective_replicas(state.members.nodes()),
            previous_placement: state.placer.current().cloned(),
            full_members: stored_by_full_members(&state.announcements, &pending_partitions),
            pending_partitions,
            unreachable_members,
        });
        self.adopt_placement(state, Arc::new(placement));
    }

    /// Updates which data members are absent, and which have been absent for long enough to be replaced.
    pub(crate) fn update_absent_members(&self, state: &mut MembershipState, now: Moment) {
        let repair_after = Duration::from_secs(self.config.repair_after_s);
        state.placer.update_absent_members(&self.topology(), &state.announcements, &state.liveness, repair_after, now);
    }

    pub(crate) fn adopt_placement(&self, state: &mut MembershipState, placement: Arc<Placement>) {
        if state.placer.adopt(&placement) {
            self.placement.send_replace(Some(placement));
        }
    }

    /// Returns the catalog. Every query needs it, so it is cached and rebuilt only when the digest of one of its inputs
    /// changes.
    pub(crate) fn catalog_snapshot(&self, state: &mut MembershipState) -> Arc<CatalogSnapshot> {
        let topology = self.topology();
        let lists = state
            .announcements
            .iter()
            .map(|peer| (peer.origin.clone(), peer.partition_list_digest, peer.partition_list.is_some()));
        let key = CatalogKey {
            topology_version: topology.version,
            lists: lists.collect(),
            inventory_changes: state.inventories.stored().change_count(),
            shared_digest: state.shared_digest(),
        };
        state.placer.cached_catalog(&key).unwrap_or_else(|| {
            let catalog = self.build_catalog(state, &topology, state.tables.catalog());
            let catalog = state.placer.cache_catalog(key, catalog);
            state.readers.track(&catalog);
            catalog
        })
    }

    fn build_catalog(
        &self,
        state: &MembershipState,
        topology: &Topology,
        imported_tables: &TableCatalog,
    ) -> CatalogSnapshot {
        let expected = ExpectedData {
            members: topology.data_members(),
            ranges: self.config.team_ranges(),
            tables: self.config.tables(),
            has_only_placeholder_dataset: self.config.has_only_placeholder_dataset(),
            joined_members: state.members.nodes().members().map(|(id, _)| id.clone()).collect(),
        };
        CatalogSnapshot::build(&expected, state.announcements.iter(), state.inventories.stored(), imported_tables)
    }
}

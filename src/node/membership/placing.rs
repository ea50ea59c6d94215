//! Which partitions there are, and at the Leader who shall hold them; everybody else follows the Leader's placement.
//! Where a partition belongs is decided by [`crate::routing::placement`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use overlay_ingest::PartitionId;

use super::joined::leaving;
use super::{Membership, MembershipState, STARTUP_GRACE};
use crate::datasets::DatasetCatalog;
use crate::leader::catalog::CatalogSnapshot;
use crate::leader::manifest::ExpectedData;
use crate::moment::Moment;
use crate::node::journal::Journal;
use crate::node::state_dir::{StateDir, StateError};
use crate::routing::announcements::Announcements;
use crate::routing::known::KnownPartition;
use crate::routing::placement::{Placement, PlacementInput, ToPlace, place};
use crate::routing::{NodeId, Topology};

const PLACEMENT_FILE: &str = "placement.json";

/// How much longer a member is waited for that is alive, while no link leads to it: it is busy as a rule, and copies would
/// be made in vain. Not for ever, since nobody can ask it.
const UNREACHABLE_GRACE: Duration = Duration::from_secs(30);

/// Reads the last placement. Its journal records differences; see [`Placement::toggled`].
pub(super) fn open_placement(state_dir: &StateDir) -> Result<(Journal, Option<Arc<Placement>>), StateError> {
    let (journal, replay) =
        Journal::open::<Placement, Placement>(state_dir.data_file(PLACEMENT_FILE), state_dir.disk())?;
    let latest = replay.map(|(mut placement, changes)| {
        changes.iter().for_each(|change| placement = change.toggled(&placement));
        Arc::new(placement)
    });
    Ok((journal, latest))
}

/// A catalog, and what it was made of: who should speak, who lives and said which list, and what is stored of the
/// others.
pub(super) struct CatalogCache {
    topology: u64,
    said: Vec<(NodeId, u64, bool)>,
    changes: u64,
    datasets: u64,
    catalog: Arc<CatalogSnapshot>,
}

/// The inputs of the last placement. The Leader checks its placement every second under the membership lock, and
/// computing one for 10,000 partitions takes long enough to delay the exchanges that keep links up.
pub(super) struct PlacementKey {
    /// Stands for the topology, the joined nodes and the partition lists too; see [`CatalogCache`].
    catalog: Arc<CatalogSnapshot>,
    preparing: Option<Arc<DatasetCatalog>>,
    gone: BTreeSet<NodeId>,
    absent: BTreeSet<NodeId>,
    incarnation: u64,
    /// The Leader, its incarnation and the version of the placement that was in force.
    previous: Option<(NodeId, u64, u64)>,
}

impl PlacementKey {
    fn new(state: &MembershipState, catalog: &Arc<CatalogSnapshot>, absent: BTreeSet<NodeId>) -> PlacementKey {
        PlacementKey {
            catalog: Arc::clone(catalog),
            preparing: state.preparing.clone(),
            gone: state.gone.clone(),
            absent,
            incarnation: state.incarnation,
            previous: state.placement.as_ref().map(|held| (held.leader.clone(), held.incarnation, held.version)),
        }
    }

    fn matches(&self, other: &PlacementKey) -> bool {
        Arc::ptr_eq(&self.catalog, &other.catalog)
            && self.preparing.as_ref().map(Arc::as_ptr) == other.preparing.as_ref().map(Arc::as_ptr)
            && self.gone == other.gone
            && self.absent == other.absent
            && self.incarnation == other.incarnation
            && self.previous == other.previous
    }
}

/// Which of the placed partitions some live member has. That is all a placement takes from the members' files, which
/// change every second while partitions are uploaded or copied.
pub(super) struct Availability {
    /// The `holds` and `copies` of each live member.
    files: Vec<[Arc<Vec<PartitionId>>; 2]>,
    partitions: Vec<(PartitionId, bool)>,
}

impl Availability {
    /// Returns whether the same partitions are available now.
    fn is_unchanged(&mut self, announcements: &Announcements) -> bool {
        let files = files_of(announcements);
        let is_unchanged = self.files == files
            || self.partitions.iter().all(|(id, was_available)| is_available(announcements, id) == *was_available);
        self.files = files;
        is_unchanged
    }
}

fn files_of(announcements: &Announcements) -> Vec<[Arc<Vec<PartitionId>>; 2]> {
    announcements.iter().map(|said| [Arc::clone(&said.holds), Arc::clone(&said.copies)]).collect()
}

fn is_available(announcements: &Announcements, id: &PartitionId) -> bool {
    announcements.iter().any(|said| {
        let is_listed = |known: &Arc<Vec<KnownPartition>>| known.binary_search_by_key(id, |known| known.id).is_ok();
        said.holds.binary_search(id).is_ok()
            || said.copies.binary_search(id).is_ok()
            || said.known.iter().any(is_listed)
    })
}

impl Membership {
    pub(super) fn place(&self, state: &mut MembershipState, now: Moment) {
        let catalog = self.catalog_of(state);
        let topology = self.topology();
        self.note_absence(state, now);
        let absent: BTreeSet<NodeId> =
            topology.members.keys().filter(|member| !state.announcements.is_reachable(member)).cloned().collect();
        let key = PlacementKey::new(state, &catalog, absent.clone());
        if let Some((before, availability)) = &mut state.placed_from
            && before.matches(&key)
            && availability.is_unchanged(&state.announcements)
        {
            return;
        }
        let mut gone = state.gone.clone();
        gone.extend(leaving(&state.joined).cloned());
        let preparing = state.preparing.clone().map(|next| self.build_catalog(state, &topology, &next));
        let prepared = preparing.iter().flat_map(|next| next.entries()).map(|entry| entry.known.id);
        let pending = prepared.filter(|id| catalog.entry(id).is_none()).collect();
        let mut seen = BTreeSet::new();
        // Versions of a data set have most days in common.
        let entries = catalog.entries().chain(preparing.iter().flat_map(|next| next.entries()));
        let partitions = entries.filter(|entry| seen.insert(entry.known.id)).map(|entry| ToPlace {
            id: entry.known.id,
            csv_bytes: entry.known.csv_bytes,
            team: entry.team.clone(),
            knowers: entry.knowers.clone(),
            is_within_reach: is_available(&state.announcements, &entry.known.id),
            is_added: entry.known.dataset.of(&self.config.datasets).is_none(),
        });
        let partitions: Vec<ToPlace> = partitions.collect();
        let available = partitions.iter().map(|partition| (partition.id, partition.is_within_reach)).collect();
        state.placed_from = Some((key, Availability { files: files_of(&state.announcements), partitions: available }));
        let placement = place(&PlacementInput {
            leader: self.me.clone(),
            incarnation: state.incarnation,
            center: topology.succession().first().map_or_else(|| self.me.clone(), |first| (*first).clone()),
            members: topology.data_members(),
            gone,
            hosts: {
                let configured = self.config.processes.values().map(|process| (&process.id, &process.host));
                let joined = state.joined.members().map(|(id, node)| (id, &node.host));
                configured.chain(joined).map(|(id, host)| (id.clone(), host.clone())).collect()
            },
            partitions,
            graph: topology.links.clone(),
            replicas: self.config.replicas_with(&state.joined),
            previous: state.placement.clone(),
            pending,
            absent,
        });
        self.adopt_placement(state, Arc::new(placement));
    }

    /// Keeps since when members that hold data are away, and who is gone.
    pub(super) fn note_absence(&self, state: &mut MembershipState, now: Moment) {
        let MembershipState { announcements, away_since, started, .. } = state;
        // Those who live may not have spoken yet.
        let earliest = *started + STARTUP_GRACE;
        away_since.retain(|member, _| announcements.get(member).is_none());
        let members = self.topology().data_members().into_keys();
        for member in members.filter(|member| announcements.get(member).is_none()) {
            away_since.entry(member).or_insert(now.max(earliest));
        }
        let patience = |member: &NodeId| {
            let is_alive = state.liveness.get(member).is_some_and(|(liveness, _)| !liveness.state.has_ended());
            Duration::from_secs(self.config.repair_after_s) + if is_alive { UNREACHABLE_GRACE } else { Duration::ZERO }
        };
        let away = state
            .away_since
            .iter()
            .filter(|(member, since)| state.gone.contains(*member) || now >= **since + patience(member));
        state.gone = away.map(|(member, _)| member.clone()).collect();
    }

    pub(super) fn adopt_placement(&self, state: &mut MembershipState, placement: Arc<Placement>) {
        let stored = match state.placement.replace(Arc::clone(&placement)) {
            Some(before) if before.version == placement.version => return,
            Some(before) => state.placement_journal.record(&placement.toggled(&before), || &placement),
            None => state.placement_journal.rewrite(&placement),
        };
        if let Err(error) = stored {
            tracing::warn!(%error, "the placement could not be stored");
        }
        self.placement.send_replace(Some(placement));
    }

    /// Made anew only when one of the lists that it is made of is another: every query asks for it.
    /// A digest stands for the list it is of.
    pub(super) fn catalog_of(&self, state: &mut MembershipState) -> Arc<CatalogSnapshot> {
        let said =
            state.announcements.iter().map(|said| (said.origin.clone(), said.known_digest, said.known.is_some()));
        let (said, changes) = (said.collect::<Vec<_>>(), state.stored.changes());
        let datasets = state.shared_digest;
        let topology = self.topology();
        let is_of_now = |made: &&CatalogCache| {
            let is_of_words = made.said == said && made.changes == changes && made.datasets == datasets;
            is_of_words && made.topology == topology.version
        };
        if let Some(made) = state.made.as_ref().filter(is_of_now) {
            return Arc::clone(&made.catalog);
        }
        let catalog = Arc::new(self.build_catalog(state, &topology, &state.datasets));
        let (topology, made) = (topology.version, Arc::clone(&catalog));
        state.made = Some(CatalogCache { topology, said, changes, datasets, catalog: made });
        catalog
    }

    fn build_catalog(&self, state: &MembershipState, topology: &Topology, added: &DatasetCatalog) -> CatalogSnapshot {
        let expected = ExpectedData {
            members: topology.data_members(),
            ranges: self.config.team_ranges(),
            tables: self.config.tables(),
            has_placeholder: self.config.has_placeholder(),
            joined: state.joined.members().map(|(id, _)| id.clone()).collect(),
        };
        CatalogSnapshot::build(&expected, state.announcements.iter(), &state.stored, added)
    }

    /// The Leader's view of all partitions, as of now.
    pub fn catalog(&self) -> Arc<CatalogSnapshot> {
        self.catalog_of(&mut self.lock())
    }

    /// The placement as it stands.
    pub fn placement(&self) -> Option<Arc<Placement>> {
        self.lock().placement.clone()
    }
}

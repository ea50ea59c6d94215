//! What this node knows of the overlay and says of itself: announcements in and out, live links, placement.
//!
//! Plain synchronous state behind one lock; the tasks in [`super::links`] and [`super::loading`] act on it. It decides
//! what is news. What this node says of itself is in [`own`], what each neighbour is told in [`exchange`], what there
//! is and who shall hold it in [`placing`], the data sets that were added in [`datasets`], the nodes that joined in
//! [`joined`], who is alive in [`liveness`], what was heard in [`heard`], stored partition lists in [`inventories`],
//! the barrier before queries and writes in [`synchronization`],
//! what queries see in [`overview`]. Who scans what is decided by `routing`.

pub mod datasets;
mod exchange;
mod heard;
mod inventories;
pub mod joined;
mod liveness;
mod overview;
mod own;
mod placing;
mod synchronization;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use overlay_ingest::PartitionId;
use tokio::sync::{Notify, watch};

use super::journal::Journal;
use super::state_dir::{JOINED_FILE, StateDir};
use crate::api::failure::Failure;
use crate::api::reason::Reason;
use crate::cluster::{Liveness, ProbeVerdict};
use crate::config::Config;
use crate::datasets::DatasetCatalog;
use crate::engine::message::NodeInstance;
use crate::leader::manifest::StoredManifest;
use crate::moment::Moment;
use crate::routing::announcements::{Announcement, Announcements, NodeState, Novelty};
use crate::routing::known::{KnownPartition, UNLISTED, known_digest};
use crate::routing::placement::Placement;
use crate::routing::succession::UnlinkedNodes;
use crate::routing::{JoinedNodes, LiveLoads, MemberRole, NodeId, Topology, succession};
use crate::scheduling::executor::Clock;
use crate::scheduling::guarded_state::GuardedState;
use crate::transport::services::{News, NewsAnswer};

use datasets::Writer;
use exchange::Neighbor;
pub use inventories::had_data;
pub use liveness::ProbeTarget;
pub use overview::NodeOverview;
use placing::{Availability, CatalogCache, PlacementKey};
pub use synchronization::AGREEMENT_TIMEOUT;
use synchronization::Synchronization;

/// How long after its start a node has heard of all who are there.
pub const STARTUP_GRACE: Duration = Duration::from_secs(5);

/// Shared by all tasks of a node.
pub struct Membership {
    me: NodeId,
    config: Arc<Config>,
    nonce: u64,
    /// Where it listens.
    address: Arc<str>,
    gossip_port: Option<u16>,
    cores: u32,
    /// Who is in the overlay.
    topology: watch::Sender<Arc<Topology>>,
    /// Who leads, as this node sees it, in which of its lives; 0 until it was heard.
    leadership: watch::Sender<NodeInstance>,
    clock: Clock,
    state_dir: StateDir,
    state: GuardedState<MembershipState>,
    /// The placement this node acts on.
    placement: watch::Sender<Option<Arc<Placement>>>,
    /// Bumped whenever an announcement changed what is known, and every second.
    changed: watch::Sender<u64>,
    /// Told when a node replies that it has less to do than cores.
    room_told: Notify,
}

struct MembershipState {
    incarnation: u64,
    sequence: u64,
    started: Moment,
    announcements: Announcements,
    /// What the failure detector says.
    verdicts: BTreeMap<NodeId, ProbeVerdict>,
    /// How each member stands, and since when that is its state.
    liveness: BTreeMap<NodeId, (Liveness, Moment)>,
    unlinked: UnlinkedNodes,
    sync: Synchronization,
    stored: StoredManifest,
    manifest_journal: Journal,
    /// The last catalog that somebody asked for.
    made: Option<CatalogCache>,
    placed_from: Option<(PlacementKey, Availability)>,
    node_state: NodeState,
    known: Arc<Vec<KnownPartition>>,
    known_digest: u64,
    holds: Arc<Vec<PartitionId>>,
    on_disk: Arc<Vec<PartitionId>>,
    quarantined: Arc<Vec<PartitionId>>,
    /// Files of partitions of added data sets.
    copies: Arc<Vec<PartitionId>>,
    datasets: Arc<DatasetCatalog>,
    datasets_journal: Journal,
    writer: Writer,
    joined: JoinedNodes,
    /// Of both.
    shared_digest: u64,
    /// The partitions that other members held when this node learned of its removal.
    handed_over: BTreeSet<PartitionId>,
    /// A neighbour that refused this process because it is linked to another one with the same id.
    id_refused_by: Option<NodeId>,
    /// What the data sets will be once partitions on their way have arrived where they are placed.
    preparing: Option<Arc<DatasetCatalog>>,
    disk_bytes_free: u64,
    live: LiveLoads,
    neighbors: BTreeMap<NodeId, Neighbor>,
    placement: Option<Arc<Placement>>,
    placement_journal: Journal,
    /// Since when the members that hold data are away that are. Whoever leads next has to know it too.
    away_since: BTreeMap<NodeId, Moment>,
    /// Those of them that were waited for long enough: others shall take their place.
    gone: BTreeSet<NodeId>,
    /// The last refusal of a neighbour, in words; for `status`.
    refusal: Option<String>,
}

/// What stays the same while a process runs.
pub struct ProcessFacts {
    /// A random number.
    pub nonce: u64,
    /// Where it listens.
    pub address: Arc<str>,
    /// See [`Announcement::gossip_port`].
    pub gossip_port: Option<u16>,
    /// For scans.
    pub cores: u32,
}

impl Membership {
    /// The state at the start of a process: what the folder remembers, nobody heard. `list` gives the days that this
    /// node has, and is given those that it told of last.
    pub fn new(
        me: NodeId,
        config: Arc<Config>,
        clock: Clock,
        state_dir: StateDir,
        list: impl FnOnce(Option<&[KnownPartition]>) -> Option<Vec<KnownPartition>>,
        ProcessFacts { nonce, address, gossip_port, cores }: ProcessFacts,
    ) -> Result<Membership, super::state_dir::StateError> {
        let incarnation = state_dir.next_incarnation()?;
        let (manifest_journal, stored) = inventories::open_manifest(&state_dir)?;
        let (placement_journal, placement) = placing::open_placement(&state_dir)?;
        let (datasets_journal, datasets) = datasets::open_datasets(&state_dir)?;
        let mut joined: JoinedNodes = state_dir.load_own(JOINED_FILE)?.unwrap_or_default();
        joined.merge_all(&config.members);
        let topology = joined::topology_of(&config, &joined, &me, 0);
        let holds_data = topology.holds_data(&me);
        let neighbors: Vec<NodeId> = topology.links.neighbors(&me).cloned().collect();
        let known = list(stored.known_by(&me)).map(Arc::new);
        let members = topology.members.keys().cloned().collect();
        let now = clock();
        let state = MembershipState {
            incarnation,
            sequence: 0,
            started: now,
            announcements: Announcements::new(me.clone(), members, config.membership.probes().down_after),
            verdicts: BTreeMap::new(),
            liveness: BTreeMap::new(),
            unlinked: UnlinkedNodes::default(),
            sync: Synchronization::new(nonce, now),
            stored,
            manifest_journal,
            made: None,
            placed_from: None,
            node_state: if holds_data { NodeState::Waiting } else { NodeState::Ready },
            known_digest: known.as_ref().filter(|_| holds_data).map_or(UNLISTED, |known| known_digest(known)),
            known: known.unwrap_or_default(),
            holds: Arc::new(Vec::new()),
            on_disk: Arc::new(Vec::new()),
            quarantined: Arc::default(),
            copies: Arc::default(),
            shared_digest: digest_of(&datasets, &joined),
            datasets: Arc::new(datasets),
            datasets_journal,
            writer: Writer { number: nonce, last_proposal: None },
            joined,
            handed_over: BTreeSet::new(),
            id_refused_by: None,
            preparing: None,
            disk_bytes_free: 0,
            live: LiveLoads::default(),
            neighbors: neighbors.into_iter().map(|id| (id, Neighbor::default())).collect(),
            placement: placement.clone(),
            placement_journal,
            away_since: BTreeMap::new(),
            gone: BTreeSet::new(),
            refusal: None,
        };
        let membership = Membership {
            me,
            nonce,
            address,
            gossip_port,
            cores,
            topology: watch::Sender::new(Arc::new(topology)),
            leadership: watch::Sender::new(NodeInstance { id: config.leader().id.clone(), incarnation: 0 }),
            config,
            clock,
            state_dir,
            state: GuardedState::new(state),
            placement: watch::Sender::new(placement),
            changed: watch::Sender::new(0),
            room_told: Notify::new(),
        };
        membership.announce_self();
        Ok(membership)
    }

    fn lock(&self) -> MutexGuard<'_, MembershipState> {
        self.state.lock()
    }

    /// This node's id.
    pub fn me(&self) -> &NodeId {
        &self.me
    }

    /// The cluster's configuration.
    pub fn config(&self) -> &Arc<Config> {
        &self.config
    }

    /// Who is in the overlay now.
    pub fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.borrow())
    }

    /// This node as the others see it.
    pub fn member(&self) -> MemberRole {
        self.topology().members.get(&self.me).expect("a node is a member of its own overlay").clone()
    }

    /// The Leader as it was heard last.
    pub fn leader(&self) -> NodeInstance {
        self.leadership.borrow().clone()
    }

    /// The folder with this node's files.
    pub fn state_dir(&self) -> &StateDir {
        &self.state_dir
    }

    /// The random number of this process.
    pub fn nonce(&self) -> u64 {
        self.nonce
    }

    /// This start of this node.
    pub fn instance(&self) -> NodeInstance {
        NodeInstance { id: self.me.clone(), incarnation: self.lock().incarnation }
    }

    /// Notified whenever the neighbour may have something to be told.
    pub fn news(&self, neighbor: &NodeId) -> Arc<Notify> {
        self.lock().neighbors.get(neighbor).map(|entry| Arc::clone(&entry.news)).unwrap_or_default()
    }

    /// Follows the placement this node acts on.
    pub fn placements(&self) -> watch::Receiver<Option<Arc<Placement>>> {
        self.placement.subscribe()
    }

    /// Follows what is known of others.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Whether this node is the Leader.
    pub fn is_leader(&self) -> bool {
        self.leadership.borrow().id == self.me
    }

    /// Tells when somebody else leads, or the Leader was started again.
    pub fn leader_changes(&self) -> watch::Receiver<NodeInstance> {
        self.leadership.subscribe()
    }

    /// Finds out who leads, and follows its placement.
    fn follow_succession(&self, state: &mut MembershipState, now: Moment) {
        let is_young = now < state.started + STARTUP_GRACE;
        let topology = self.topology();
        state.unlinked.update(&topology, &self.me, &state.announcements, now);
        // At a start links come up one by one.
        let mut gone = if is_young { BTreeSet::new() } else { state.unlinked.gone(now) };
        // A leaving node accepts no more writes, and another node completes its removal.
        gone.extend(joined::leaving(&state.joined).cloned());
        let own = (state.node_state != NodeState::Draining && !gone.contains(&self.me)).then_some(state.incarnation);
        let found = succession::leader(&topology, &self.me, own, &state.announcements, &gone, is_young);
        // A node that ends leads to its end where there is nobody else.
        let (id, incarnation) = found.unwrap_or_else(|| (self.me.clone(), state.incarnation));
        let said = state.announcements.get(&id).filter(|_| id != self.me);
        if let Some(placement) = said.and_then(|said| said.placement.clone()) {
            self.adopt_placement(state, placement);
        }
        if id == self.me && !self.is_leader() {
            state.sync.begin_term();
        }
        let leader = NodeInstance { id, incarnation };
        self.leadership.send_if_modified(|before| {
            if before.id != leader.id {
                tracing::warn!(leader = %leader.id, before = %before.id, "another node leads");
            }
            let is_new = *before != leader;
            *before = leader;
            is_new
        });
    }

    fn bump(&self) {
        self.lock()
            .neighbors
            .values()
            .filter(|entry| !entry.unsent.is_empty())
            .for_each(|entry| entry.news.notify_one());
        self.changed.send_modify(|count| *count += 1);
    }

    /// Takes a neighbour's news in. Everything new is passed on to the other neighbours.
    pub fn receive(&self, news: News) -> Result<NewsAnswer, Failure> {
        let now = (self.clock)();
        let mut wanted = Vec::new();
        let (mut fresh, mut raised) = (false, false);
        let (incarnation, is_back) = {
            let mut state = self.lock();
            let Some(is_back) = state.neighbors.get_mut(&news.from).map(|entry| entry.calls(now)) else {
                let message = format!("{} has no link to {}", self.me, news.from);
                return Err(Failure::new(Reason::NotANeighbor, message).at(&self.me));
            };
            for announcement in news.announcements {
                let origin = announcement.origin.clone();
                let Some(announcement) = state.decode(&news.from, announcement, news.bases.get(&origin)) else {
                    wanted.push(origin);
                    continue;
                };
                let number = announcement.number();
                let received = state.announcements.receive(announcement, now);
                if state.announcements.get(&origin).is_some_and(Announcement::lacks_known) {
                    wanted.push(origin.clone());
                }
                match received {
                    Novelty::Fresh | Novelty::NeedsKnown => {
                        fresh = true;
                        state.tell_all_but(&origin, Some(&news.from));
                        state.remember(&origin);
                    }
                    Novelty::Impostor { incarnation } => {
                        state.incarnation = incarnation + 1;
                        raised = true;
                    }
                    Novelty::Stale if state.announcements.newest(&origin) > Some(number) => {
                        // The sender is behind. If the origin itself is, nothing that it says will be news until it
                        // hears what is remembered of it, and counts on from there.
                        if let Some(entry) = state.neighbors.get_mut(&news.from) {
                            entry.unsent.insert(origin);
                        }
                    }
                    Novelty::Stale | Novelty::Unconfigured => {}
                }
            }
            (state.incarnation, is_back)
        };
        if raised {
            self.raise_incarnation(incarnation);
        }
        if is_back || fresh {
            self.announce_self();
        }
        Ok(NewsAnswer { wanted, nonce: self.nonce, load: None, digest: self.lock().announcements.digest() })
    }

    fn raise_incarnation(&self, incarnation: u64) {
        tracing::warn!(incarnation, "the overlay remembers a later start of this node; counting on from there");
        if let Err(error) = self.state_dir.set_incarnation(incarnation) {
            tracing::warn!(%error, "the incarnation could not be stored");
        }
        self.announce_self();
    }

    /// Counts on from a higher incarnation that a neighbour remembers.
    pub fn at_least_incarnation(&self, newest: u64) {
        let raised = {
            let mut state = self.lock();
            let raised = state.incarnation < newest;
            if raised {
                state.incarnation = newest + 1;
            }
            raised.then_some(state.incarnation)
        };
        if let Some(incarnation) = raised {
            self.raise_incarnation(incarnation);
        }
    }
}

/// Of what all nodes should know alike.
fn digest_of(datasets: &DatasetCatalog, joined: &JoinedNodes) -> u64 {
    datasets.digest().rotate_left(1) ^ joined.digest()
}

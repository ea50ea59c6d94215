//! What this node knows of the overlay and says of itself: announcements in and out, live links, placement.
//!
//! The state is synchronous and behind one lock; the tasks in [`super::membership::link_tasks`] and [`super::data::placement_follower`] act on it. It
//! consists of the components listed in `MembershipState`. Each has its own module, which also holds the methods of
//! [`Membership`] that take the lock, combine that component with others, and announce the result. [`peer_state`] and
//! [`overview`] provide views for other tasks and for queries. Scans are assigned by `routing`.

pub(crate) mod adopted_links;
pub mod datasets;
mod exchange;
pub(crate) mod identity;
mod inventories;
pub(crate) mod join;
pub(crate) mod join_tokens;
pub mod key_file;
pub(crate) mod key_rotation;
pub(crate) mod known_hosts;
pub(crate) mod leave;
pub(crate) mod link_tasks;
mod liveness;
mod local_state;
pub mod member_table;
mod overview;
mod peer_state;
mod placement;
pub(crate) mod probing;
pub mod retirement;
mod synchronization;

use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use overlay_cluster::routing::announcements::{Announcement, Announcements, NodeState, Novelty};
use overlay_cluster::routing::inventory::KnownPartition;
use overlay_cluster::routing::placement::Placement;
use overlay_cluster::routing::{LiveLoads, MemberRole, Topology, succession};
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::moment::Moment;
use overlay_engine::message::NodeInstance;
use overlay_scheduler::executor::Clock;
use overlay_scheduler::guarded_state::GuardedState;
use overlay_transport::services::{News, NewsAnswer};
use tokio::sync::{Notify, watch};

use super::runtime::state_dir::StateDir;
use crate::config::Config;
use datasets::CatalogReplica;
use exchange::NeighborTable;
use inventories::InventoryStore;
pub use inventories::had_data;
use liveness::LivenessTable;
pub use liveness::ProbeTarget;
use local_state::LocalState;
use member_table::MemberTable;
pub use overview::NodeOverview;
use placement::Placer;
pub use synchronization::AGREEMENT_TIMEOUT;
use synchronization::Synchronization;

/// How long after its start a node has heard of all who are there.
pub const STARTUP_GRACE: Duration = Duration::from_secs(5);

/// Shared by all tasks of a node.
pub struct Membership {
    me: NodeId,
    config: Arc<Config>,
    nonce: u64,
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

/// The components behind the membership lock. They share one lock because an announcement is a snapshot of all of them.
struct MembershipState {
    own: LocalState,
    announcements: Announcements,
    neighbors: NeighborTable,
    liveness: LivenessTable,
    members: MemberTable,
    datasets: CatalogReplica,
    inventories: InventoryStore,
    placer: Placer,
    sync: Synchronization,
    loads: LiveLoads,
}

impl MembershipState {
    /// Returns the digest of the state that all nodes must agree on: the dataset catalog and the member table.
    fn shared_digest(&self) -> u64 {
        self.datasets.digest().rotate_left(1) ^ self.members.digest()
    }

    /// Queues the current announcement of `origin` for every neighbour but `sender`, and stores its partition list.
    fn propagate(&mut self, origin: &NodeId, sender: Option<&NodeId>) {
        self.neighbors.broadcast(origin, sender);
        self.inventories.record(self.announcements.get(origin));
    }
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
        process: ProcessFacts,
    ) -> Result<Membership, super::runtime::state_dir::StateError> {
        let (incarnation, nonce) = (state_dir.next_incarnation()?, process.nonce);
        let inventories = InventoryStore::open(&state_dir)?;
        let placer = Placer::open(&state_dir)?;
        let datasets = CatalogReplica::open(&state_dir, nonce)?;
        let members = MemberTable::open(&state_dir, &config)?;
        let topology = member_table::topology_of(&config, members.nodes(), &me, 0);
        let known = list(inventories.manifest().known_by(&me));
        let (ids, placement) = (topology.members.keys().cloned().collect(), placer.current().cloned());
        let now = clock();
        let state = MembershipState {
            own: LocalState::new(me.clone(), incarnation, process, topology.holds_data(&me), known),
            announcements: Announcements::new(me.clone(), ids, config.membership.probes().down_after),
            neighbors: NeighborTable::new(topology.links.neighbors(&me)),
            liveness: LivenessTable::new(now),
            members,
            datasets,
            inventories,
            placer,
            sync: Synchronization::new(nonce, now),
            loads: LiveLoads::default(),
        };
        let membership = Membership {
            me,
            nonce,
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
        NodeInstance { id: self.me.clone(), incarnation: self.lock().own.incarnation() }
    }

    /// Notified whenever the neighbour may have something to be told.
    pub fn news(&self, neighbor: &NodeId) -> Arc<Notify> {
        self.lock().neighbors.notifier(neighbor)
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
        let is_young = now < state.liveness.grace_end();
        let topology = self.topology();
        state.liveness.update_unlinked(&topology, &self.me, &state.announcements, now);
        // At a start links come up one by one.
        let mut gone = if is_young { BTreeSet::new() } else { state.liveness.unlinked(now) };
        // A leaving node accepts no more writes, and another node completes its removal.
        gone.extend(member_table::leaving(state.members.nodes()).cloned());
        let is_eligible = state.own.node_state() != NodeState::Draining && !gone.contains(&self.me);
        let own = is_eligible.then_some(state.own.incarnation());
        let found = succession::leader(&topology, &self.me, own, &state.announcements, &gone, is_young);
        // A node that ends leads to its end where there is nobody else.
        let (id, incarnation) = found.unwrap_or_else(|| (self.me.clone(), state.own.incarnation()));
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
        self.lock().neighbors.notify_pending();
        self.changed.send_modify(|count| *count += 1);
    }

    /// Takes a neighbour's news in. Everything new is passed on to the other neighbours.
    pub fn receive(&self, news: News) -> Result<NewsAnswer, Failure> {
        let now = (self.clock)();
        let mut wanted = Vec::new();
        let (mut fresh, mut raised) = (false, false);
        let (incarnation, is_back) = {
            let state = &mut *self.lock();
            let Some(is_back) = state.neighbors.record_call(&news.from, now) else {
                let message = format!("{} has no link to {}", self.me, news.from);
                return Err(Failure::new(Reason::NotANeighbor, message).at(&self.me));
            };
            for announcement in news.announcements {
                let origin = announcement.origin.clone();
                let base = news.bases.get(&origin);
                let Some(announcement) = state.neighbors.decode(&news.from, announcement, base, &state.announcements)
                else {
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
                        state.propagate(&origin, Some(&news.from));
                    }
                    Novelty::Impostor { incarnation } => {
                        state.own.supersede(incarnation);
                        raised = true;
                    }
                    Novelty::Stale if state.announcements.newest(&origin) > Some(number) => {
                        // The sender is behind. If the origin itself is, nothing that it says will be news until it
                        // hears what is remembered of it, and counts on from there.
                        state.neighbors.enqueue(&news.from, origin);
                    }
                    Novelty::Stale | Novelty::Unconfigured => {}
                }
            }
            (state.own.incarnation(), is_back)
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
            let own = &mut self.lock().own;
            (own.incarnation() < newest).then(|| own.supersede(newest))
        };
        if let Some(incarnation) = raised {
            self.raise_incarnation(incarnation);
        }
    }
}

//! This node's view of the cluster: members, announcements, links, the table catalog and placement.
//!
//! The state is synchronous and behind one lock; the node's link tasks and its placement follower act on it. Each
//! component of `MembershipState` has its own module. That module also defines the methods that use the component: they
//! take the lock, update the state and announce the result. The crate does not depend on DataFusion.
//!
//! [`Membership`] itself covers the members, their links and the Leader. Three handles cover the rest:
//! [`Membership::catalog`], [`Membership::tokens`] and [`Membership::placement`].
//!
//! State:
//!
//! - `cluster_id`: keeps other clusters out.
//! - `local_state`: this node's own announcement.
//! - `flooding`: link state and the announcements queued for each neighbour.
//! - `routes`: the links on which those are sent at once, later or never.
//! - `liveness`: which members are alive.
//! - `leadership`: which member leads.
//! - `member_table`: the members that joined at run time.
//! - `tables`: the replica of the table catalog.
//! - `access_tokens`: the replica of the access tokens.
//! - `inventories`: the stored partition list of every member.
//! - `pinned_partitions`: the dropped partitions that running queries still read.
//! - `placement`: the current placement, and its computation on the Leader.
//! - `synchronization`: agreement with the other members.
//! - `majority`: the votes that decide each change.
//! - `lease`: the proof that a Leader's state is current.
//! - `fence`: recognises the writes that their senders have abandoned.
//! - `peer_state`, `loads`: views for other tasks and for queries.
//!
//! Partition lists:
//!
//! - [`table_partitions`] lists the partitions of one table, and [`catalog_snapshot`] those of all tables. A query is
//!   pinned to one snapshot.
//! - [`unassigned_days`] tracks the days of a dataset that no node can serve.
//!
//! Tasks and services:
//!
//! - [`context`]: the state shared by all of a node's tasks.
//! - [`probing`]: runs the failure detector.
//! - [`join_tokens`]: the tokens that admit nodes.
//! - [`key_rotation`]: rotates the cluster key.
//! - [`token_authority`]: confirms access tokens with the Leader.
//! - [`known_hosts`]: identifies callers that do not have the cluster key.
//!
//! # Example
//!
//! ```
//! use overlay_core::NodeId;
//! use overlay_membership::Membership;
//!
//! /// Returns the members that this node believes to be alive.
//! fn live_members(membership: &Membership) -> Vec<NodeId> {
//!     membership.topology().members.keys().filter(|id| membership.is_alive(id)).cloned().collect()
//! }
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod access_tokens;
mod catalog;
pub mod catalog_snapshot;
mod cluster_id;
pub mod context;
mod fence;
mod flooding;
mod inventories;
pub mod join_tokens;
pub mod key_rotation;
pub mod known_hosts;
mod leadership;
mod lease;
mod liveness;
mod loads;
mod local_state;
mod majority;
mod member_table;
mod peer_state;
mod pinned_partitions;
mod placement;
pub mod probing;
mod replica_locations;
mod routes;
mod synchronization;
pub mod table_partitions;
mod tables;
pub mod token_authority;
pub mod unassigned_days;

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use access_tokens::TokenReplica;
use flooding::NeighborTable;
use inventories::InventoryStore;
use overlay_cluster::consensus::{Consensus, Ranking, Standing};
use overlay_cluster::routing::announcements::{Announcement, Announcements, ReceiveOutcome};
use overlay_cluster::routing::inventory::KnownPartition;
use overlay_cluster::routing::placement::Placement;
use overlay_cluster::routing::succession::Candidacy;
use overlay_cluster::routing::{LiveLoads, MemberRole, Topology};
use overlay_config::Config;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::{NodeId, NodeInstance};
use overlay_runtime::change_signal::ChangeSignal;
use overlay_runtime::environment::WallClock;
use overlay_runtime::state_dir::{StateDir, StateError};
use overlay_scheduler::executor::Clock;
use overlay_scheduler::guarded_state::GuardedState;
use overlay_transport::services::{AnnounceResponse, AnnouncementBatch, Offer};
use tables::CatalogReplica;
use tokio::sync::{Notify, watch};

pub use access_tokens::TokensHandle;
pub use catalog::CatalogHandle;
pub use cluster_id::stored_cluster_id;
pub use flooding::OutgoingBatch;
pub use inventories::has_stored_list;
use lease::Lease;
use liveness::LivenessTable;
pub use liveness::ProbeTarget;
use local_state::LocalState;
pub use local_state::ServedPartitions;
use member_table::MemberTable;
use pinned_partitions::SnapshotReaders;
use placement::Placer;
pub use replica_locations::PlacementHandle;
use routes::Routes;
pub use routes::{HEARTBEAT_INTERVAL, LinkPace};
pub use synchronization::AGREEMENT_TIMEOUT;
use synchronization::Synchronization;
pub use tables::stored_catalog;

/// The time after startup within which a node expects announcements from all live members.
pub const STARTUP_GRACE: Duration = Duration::from_secs(5);

/// A node's view of the cluster, shared by all of its tasks.
pub struct Membership {
    me: NodeId,
    config: Arc<Config>,
    nonce: u64,
    /// The current members and the links between them.
    topology: watch::Sender<Arc<Topology>>,
    /// The Leader as this node sees it. Its incarnation is 0 until it has announced itself.
    leadership: watch::Sender<NodeInstance>,
    clock: Clock,
    wall_clock: WallClock,
    state_dir: StateDir,
    state: GuardedState<MembershipState>,
    /// The placement this node acts on.
    placement: watch::Sender<Option<Arc<Placement>>>,
    /// Notified whenever an announcement changes the state, and every second.
    changed: ChangeSignal,
    /// Notified when another node reports idle cores.
    capacity_reported: Notify,
}

/// The components behind the membership lock. They share one lock because an announcement is a snapshot of all of them.
struct MembershipState {
    own: LocalState,
    announcements: Announcements,
    neighbors: NeighborTable,
    routes: Routes,
    liveness: LivenessTable,
    members: MemberTable,
    tables: CatalogReplica,
    tokens: TokenReplica,
    inventories: InventoryStore,
    placer: Placer,
    readers: SnapshotReaders,
    sync: Synchronization,
    consensus: Consensus,
    /// The members in the order in which they should vote. Empty unless this node leads.
    voter_ranking: Ranking,
    candidacy: Candidacy,
    /// The first available node in the succession, to which every node keeps a route. It is usually the Leader.
    root: NodeId,
    lease: Lease,
    loads: LiveLoads,
}

impl MembershipState {
    /// Returns the digest of the state that all nodes must agree on: the catalog, the member table and the tokens.
    fn shared_digest(&self) -> u64 {
        self.tables.digest().rotate_left(1) ^ self.members.digest() ^ self.tokens.digest()
    }

    /// Queues the current announcement of `origin` for every neighbour but `sender`, and stores its partition list.
    fn propagate(&mut self, origin: &NodeId, sender: Option<&NodeId>) {
        self.neighbors.enqueue_for_all(origin, sender);
        let announcement = self.announcements.get(origin);
        self.inventories.record(announcement);
        // The tree has failed this poll already.
        if announcement.is_some_and(|announcement| announcement.sync.poll.is_flooded) {
            self.neighbors.notify_all();
        }
    }
}

/// Properties that do not change while a process runs.
pub struct ProcessProperties {
    /// A random number that identifies the process.
    pub nonce: u64,
    /// The address that the process listens on.
    pub address: Arc<str>,
    /// See [`Announcement::gossip_port`].
    pub gossip_port: Option<u16>,
    /// The number of cores available for scans.
    pub cores: u32,
    pub wall_clock: WallClock,
}

impl Membership {
    /// Restores the state from the state directory, with no announcements from other nodes yet. `update_list` receives
    /// the partition list that this node last announced and returns the current one.
    pub fn new(
        me: NodeId,
        config: Arc<Config>,
        clock: Clock,
        state_dir: StateDir,
        update_list: impl FnOnce(Option<&[KnownPartition]>) -> Option<Vec<KnownPartition>>,
        process: ProcessProperties,
    ) -> Result<Membership, StateError> {
        let incarnation = state_dir.next_incarnation()?;
        let nonce = process.nonce;
        let inventories = InventoryStore::open(&state_dir)?;
        let placer = Placer::open(&state_dir)?;
        let tables = CatalogReplica::open(&state_dir, nonce)?;
        let members = MemberTable::open(&state_dir, &config)?;
        let tokens = TokenReplica::open(&state_dir)?;
        let mut ledger = tables.saved_ledger().clone();
        // A node that has just joined knows that the cluster is not new. One with tables but no ledger was upgraded.
        let has_tables = tables.catalog().iter().next().is_some();
        let is_joining = config.joined.is_some() && ledger.standing == Standing::Blank && !has_tables;
        if state_dir.has_lost_state() || is_joining {
            ledger.standing = Standing::Recovering;
        }
        // A lost id is learned from a neighbour, unless the admission has brought it.
        let initial_id = if state_dir.has_lost_state() {
            config.cluster_id
        } else {
            cluster_id::initial_cluster_id(&config, members.nodes())
        };
        ledger.cluster = ledger.cluster.or(initial_id);
        let topology = member_table::build_topology(&config, members.nodes(), &me, 0);
        let source_partitions = update_list(inventories.stored().reported_by(&me));
        let ids = topology.members.keys().cloned().collect();
        let placement = placer.current().cloned();
        let now = clock();
        let wall_clock = Arc::clone(&process.wall_clock);
        let state = MembershipState {
            own: LocalState::new(me.clone(), incarnation, process, topology.holds_data(&me), source_partitions),
            announcements: Announcements::new(me.clone(), ids, config.membership.probe_settings().down_after),
            neighbors: NeighborTable::new(topology.links.neighbors(&me)),
            routes: Routes::default(),
            liveness: LivenessTable::new(now),
            members,
            tables,
            tokens,
            inventories,
            placer,
            readers: SnapshotReaders::default(),
            sync: Synchronization::new(nonce, now, Arc::clone(&wall_clock)),
            consensus: Consensus::new(nonce, config.write_mode, config.membership.voters, ledger),
            voter_ranking: Ranking::default(),
            candidacy: Candidacy::default(),
            root: me.clone(),
            lease: Lease::new(now),
            loads: LiveLoads::default(),
        };
        let membership = Membership {
            me,
            nonce,
            topology: watch::Sender::new(Arc::new(topology)),
            leadership: watch::Sender::new(NodeInstance { id: config.leader().id.clone(), incarnation: 0 }),
            config,
            clock,
            wall_clock,
            state_dir,
            state: GuardedState::new(state),
            placement: watch::Sender::new(placement),
            changed: ChangeSignal::default(),
            capacity_reported: Notify::new(),
        };
        membership.announce_self();
        Ok(membership)
    }

    fn lock(&self) -> MutexGuard<'_, MembershipState> {
        self.state.lock()
    }

    /// Returns this node's id.
    pub fn me(&self) -> &NodeId {
        &self.me
    }

    /// Returns the cluster's configuration.
    pub fn config(&self) -> &Arc<Config> {
        &self.config
    }

    /// Returns the current topology.
    pub fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.borrow())
    }

    /// Returns whether this node is the only member.
    pub fn is_alone(&self) -> bool {
        self.topology.borrow().members.len() == 1
    }

    /// Returns this node's role in the topology.
    pub fn own_role(&self) -> MemberRole {
        self.topology().members.get(&self.me).expect("a node is always in its own topology").clone()
    }

    /// Returns the current Leader as this node sees it.
    pub fn leader(&self) -> NodeInstance {
        self.leadership.borrow().clone()
    }

    /// Returns the Unix time by this node's clock.
    pub fn unix_time(&self) -> Duration {
        (self.wall_clock)()
    }

    /// Returns [`Membership::unix_time`] in milliseconds.
    pub fn unix_ms(&self) -> u64 {
        u64::try_from(self.unix_time().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns this node's state directory.
    pub fn state_dir(&self) -> &StateDir {
        &self.state_dir
    }

    /// Returns the random number that identifies this process.
    pub fn nonce(&self) -> u64 {
        self.nonce
    }

    /// Returns this node's id and current incarnation.
    pub fn instance(&self) -> NodeInstance {
        NodeInstance { id: self.me.clone(), incarnation: self.lock().own.incarnation() }
    }

    /// Returns a handle that is notified whenever announcements may be queued for the neighbour.
    pub fn link_notifier(&self, neighbor: &NodeId) -> Arc<Notify> {
        self.lock().neighbors.notifier(neighbor)
    }

    /// Subscribes to changes of the membership state.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Returns whether this node is the Leader.
    pub fn is_leader(&self) -> bool {
        self.leadership.borrow().id == self.me
    }

    /// Subscribes to changes of Leader, including a restart of the same Leader.
    pub fn leader_changes(&self) -> watch::Receiver<NodeInstance> {
        self.leadership.subscribe()
    }

    /// Applies a neighbour's announcements, and forwards the new ones to the other neighbours.
    pub fn receive(&self, update: AnnouncementBatch) -> Result<AnnounceResponse, Failure> {
        let now = (self.clock)();
        let mut resend = Vec::new();
        let mut has_news = false;
        let mut is_incarnation_raised = false;
        let (incarnation, has_reconnected) = {
            let state = &mut *self.lock();
            self.enter_cluster(state, update.cluster)?;
            let Some(has_reconnected) = state.neighbors.record_call(&update.from, now) else {
                let message = format!("{} has no link to {}", self.me, update.from);
                return Err(Failure::new(Reason::NotANeighbor, message).with_node(&self.me));
            };
            has_news |= self.merge_members(state, &update.members);
            for announcement in update.announcements {
                let origin = announcement.origin.clone();
                let base = update.bases.get(&origin);
                let Some(announcement) = state.neighbors.decode(&update.from, announcement, base, &state.announcements)
                else {
                    resend.push(origin);
                    continue;
                };
                let number = announcement.number();
                let version = (number, announcement.sync.revision, announcement.nonce);
                let outcome = state.announcements.receive(announcement, now);
                let stored = state.announcements.get(&origin);
                if stored.is_some_and(|stored| (stored.number(), stored.sync.revision, stored.nonce) == version) {
                    state.neighbors.dequeue(&update.from, &origin);
                }
                if stored.is_some_and(Announcement::lacks_partition_list) {
                    resend.push(origin.clone());
                }
                match outcome {
                    ReceiveOutcome::Fresh | ReceiveOutcome::NeedsPartitionList => {
                        has_news = true;
                        state.propagate(&origin, Some(&update.from));
                    }
                    ReceiveOutcome::Revised => {
                        has_news = true;
                        state.route_revision(&origin);
                    }
                    ReceiveOutcome::Impostor { incarnation } => {
                        state.own.supersede(incarnation);
                        is_incarnation_raised = true;
                    }
                    ReceiveOutcome::Stale if state.announcements.highest_number(&origin) > Some(number) => {
                        // The sender is out of date. If it is the origin itself, its announcements are ignored until it
                        // receives the newer one and continues numbering from there.
                        state.neighbors.enqueue(&update.from, origin);
                    }
                    ReceiveOutcome::Stale | ReceiveOutcome::Unconfigured => {}
                }
            }
            for Offer { origin, incarnation, sequence } in update.offers {
                let stored = state.announcements.get_including_expired(&origin);
                let known = stored.filter(|stored| !stored.lacks_partition_list()).map(Announcement::number);
                if known == Some((incarnation, sequence)) {
                    // The sender may still need a revision, but only over the tree.
                    if !state.routes.pushes_to(&self.me, &update.from) {
                        state.neighbors.dequeue(&update.from, &origin);
                    }
                } else if known < Some((incarnation, sequence)) && state.announcements.accepts(&origin) {
                    resend.push(origin);
                }
            }
            (state.own.incarnation(), has_reconnected)
        };
        if is_incarnation_raised {
            self.raise_incarnation(incarnation);
        }
        // A proposal is accepted only after the announcement of its ledger.
        self.merge_tables(&update.entries, &update.proposal);
        if has_reconnected || has_news {
            self.announce_self();
        }
        let state = &mut *self.lock();
        let state_digest = self.state_digest(state);
        Ok(AnnounceResponse {
            resend,
            nonce: self.nonce,
            load: None,
            digest: state.announcements.digest(),
            state_digest,
        })
    }

    fn raise_incarnation(&self, incarnation: u64) {
        tracing::warn!(
            incarnation,
            "the cluster has seen a later incarnation of this node; continuing from that number"
        );
        if let Err(error) = self.state_dir.set_incarnation(incarnation) {
            tracing::warn!(%error, "the incarnation could not be stored");
        }
        self.announce_self();
    }

    /// Raises this node's incarnation above `newest` if a neighbour has seen a higher one than the current.
    pub fn catch_up_incarnation(&self, newest: u64) {
        let new_incarnation = {
            let own = &mut self.lock().own;
            (own.incarnation() < newest).then(|| own.supersede(newest))
        };
        if let Some(incarnation) = new_incarnation {
            self.raise_incarnation(incarnation);
        }
    }
}

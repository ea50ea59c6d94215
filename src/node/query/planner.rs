//! Plans a query, and lets it wait a moment where what it needs is just about to come: after a start of the Leader,
//! until those who live have spoken; while a data set is ingested again, until the nodes of a team agree; while a
//! partition is loaded where it was placed.
//!
//! It decides only when to plan. What is still missing when the moment is over is refused here if nobody can know what
//! the answer should be, and else is the reader's to name. A query is pinned to one manifest, the one it is planned
//! with last; nothing that comes later is in its answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use overlay_cluster::routing::forwarding::Forwarding;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{Ask, QuerySpec};
use overlay_core::moment::Moment;
use overlay_core::plural::agree;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::exchange::leaf_reader::{Overview, QueryContext};
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_engine::message::ScanPath;
use overlay_engine::planning::plan_cache::RowSelection;
use overlay_engine::planning::query_plan::QueryPlan;
use overlay_engine::planning::session::Engine;
use overlay_scheduler::cancellation::{Stop, StopReason};

use super::billing::Billing;
use super::failure::{expired, plan_failure};
use crate::leader::catalog_snapshot::CatalogSnapshot;
use crate::node::membership::{AGREEMENT_TIMEOUT, NodeOverview, STARTUP_GRACE};
use crate::node::runtime::context::NodeContext;

/// How long a query waits for things to settle, at most: nodes look for new data every second. Longer rides
/// out slower disks; a disagreement that only a person can end is told so much later.
const SETTLE_MAX: Duration = Duration::from_secs(5);
/// The least pause between two looks: whatever announcements come, a waiting query plans no more often.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// Before its deadline a query says what it waits for.
const DEADLINE_MARGIN: Duration = Duration::from_millis(100);
/// Longer SQL gets no turn beside the others to be planned in: it may hold it for long. People write up to some hundred
/// bytes.
const SHORT_SQL_BYTES: usize = 1024;

/// What a query would have to wait for.
enum WaitReason {
    /// Nobody can say yet what a right answer is.
    Unknown(Failure),
    /// A partition is on its way.
    NotHeld,
}

/// Plans queries on the Leader.
///
/// Invariant: a plan and its context are built from the same catalog, which is returned with them.
pub struct QueryPlanner {
    node: Arc<NodeContext>,
    relay: Arc<ScanRelay>,
    billing: Arc<Billing>,
    engine: Engine,
    forwarding: Arc<dyn Forwarding>,
    /// Numbers the query contexts; see [`QueryContext::turn`].
    turn: AtomicU64,
}

/// A query that can be executed.
pub struct ReadyPlan {
    /// The catalog that the query is pinned to.
    pub catalog: Arc<CatalogSnapshot>,
    pub context: Arc<QueryContext>,
    pub plan: QueryPlan,
    /// The time spent on this plan, including the wait for the CPU pool.
    pub took: Duration,
}

impl QueryPlanner {
    pub fn new(
        node: Arc<NodeContext>,
        relay: Arc<ScanRelay>,
        billing: Arc<Billing>,
        engine: Engine,
        forwarding: Arc<dyn Forwarding>,
    ) -> QueryPlanner {
        QueryPlanner { node, relay, billing, engine, forwarding, turn: AtomicU64::new(0) }
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Waits until this node's catalog is current, so that neither a plan nor a cached result is stale.
    pub(crate) async fn until_synchronized(&self, deadline: Moment) -> Result<(), Failure> {
        let time_left = deadline.before(DEADLINE_MARGIN).since(self.node.now());
        self.node.membership.until_synchronized(time_left.min(AGREEMENT_TIMEOUT)).await
    }

    /// Plans the query as soon as what it touches has settled, or there is no time left to wait.
    ///
    /// Errors: those of planning; `NEVER_ANNOUNCED` and `CONFLICT` if it is still not known what there is.
    pub(crate) async fn settled_plan(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        stop: &Stop,
        deadline: Moment,
    ) -> Result<ReadyPlan, Failure> {
        let until = (self.node.now() + SETTLE_MAX).min(deadline.before(DEADLINE_MARGIN));
        // From before the first look, so that no change is missed.
        let mut changes = self.node.membership.changes();
        loop {
            changes.mark_unchanged();
            let catalog = self.node.membership.catalog();
            let time_is_up = self.node.now() >= until;
            if let Some((failure, is_coming)) = self.unheard(catalog.unheard()) {
                if is_coming && !time_is_up {
                    self.pause(&mut changes, until).await;
                    continue;
                }
                if !spec.allow_partial {
                    return Err(failure);
                }
            }
            let context = self.context(id, spec, stop, deadline, &catalog);
            let planning_since = self.node.now();
            let plan = {
                let share = self.billing.turn_share(id);
                let turn = match &spec.ask {
                    Ask::Sql(sql) if sql.len() > SHORT_SQL_BYTES => self.billing.pool().long_turn(&share).await,
                    _ => self.billing.pool().turn(&share).await,
                };
                let wanted = RowSelection {
                    limit: spec.limit,
                    fixed_order: spec.fixed_order,
                    time_zone: spec.time_zone,
                    parameters_only: spec.parameters_only,
                };
                let (plan, cpu) = self.billing.computed(self.engine.plan(&context, &spec.ask, wanted)).await;
                drop(turn);
                self.billing.bill_planning(id, cpu);
                plan.map_err(|error| match stop.reason() {
                    Some(StopReason::Deadline) => expired(self.node.me()),
                    _ => plan_failure(error, self.node.me()),
                })?
            };
            let took = self.node.now().since(planning_since);
            match self.unsettled(&catalog, &plan.partitions) {
                None => return Ok(ReadyPlan { catalog, context, plan, took }),
                Some(WaitReason::NotHeld) if time_is_up => return Ok(ReadyPlan { catalog, context, plan, took }),
                Some(WaitReason::Unknown(failure)) if time_is_up => return Err(failure),
                Some(_) => self.pause(&mut changes, until).await,
            }
        }
    }

    fn context(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        stop: &Stop,
        deadline: Moment,
        catalog: &CatalogSnapshot,
    ) -> Arc<QueryContext> {
        let config = self.node.membership.config();
        let share = self.billing.turn_share(id);
        Arc::new(QueryContext {
            query: id,
            team: spec.team.clone(),
            client: share.client,
            weight: share.weight,
            leader: self.node.membership.instance(),
            relay: Arc::clone(&self.relay),
            overview: Arc::new(self.overview()),
            tables: Arc::clone(catalog.tables()),
            forwarding: Arc::clone(&self.forwarding),
            asynchronous: config.strategies.async_forwarding,
            turn: self.turn.fetch_add(1, Ordering::Relaxed),
            allow_partial: spec.allow_partial,
            stop: stop.clone(),
            deadline,
            sink: Arc::default(),
            scan_path: ScanPath::Any,
            meter: Arc::default(),
        })
    }

    fn overview(&self) -> NodeOverview {
        NodeOverview { membership: Arc::clone(&self.node.membership), relay: Arc::clone(&self.relay) }
    }

    /// Waits for news of the overlay, which come every second at least.
    async fn pause(&self, changes: &mut tokio::sync::watch::Receiver<u64>, until: Moment) {
        let left = until.since(self.node.now());
        tokio::time::sleep(LOOK_PAUSE.min(left)).await;
        // Either way it is time to look again; an end of the channel is the end of the node.
        let _ = tokio::time::timeout(left, changes.changed()).await;
    }

    /// Whether those who live may not have spoken yet, because this node has only just started.
    fn is_young(&self) -> bool {
        self.node.now().since_start() < STARTUP_GRACE
    }

    /// Members of which nobody knows what they have, as a failure; and whether their word may come in a moment.
    fn unheard(&self, members: &[NodeId]) -> Option<(Failure, bool)> {
        let first = members.first()?;
        let names = overlay_core::ids::names(members, ", ");
        let verb = agree(members.len(), "has", "have");
        let message = format!("{names} {verb} never announced, so nobody knows which dates are missing");
        let failure = self.node.fail(Reason::NeverAnnounced, message);
        // One that is heard lacks only its list, which was asked for already.
        let is_heard = |node: &NodeId| self.node.membership.is_there(node);
        let is_coming = self.is_young() || members.iter().any(is_heard);
        Some((Failure { node: Some(first.clone()), ..failure }, is_coming))
    }

    /// What the query has to wait for, if that may come in a moment.
    fn unsettled(&self, catalog: &CatalogSnapshot, touched: &[PartitionId]) -> Option<WaitReason> {
        let conflict = catalog.manifests().iter().find_map(|manifest| {
            let is_touched =
                |date| manifest.partitions.get(date).is_some_and(|entry| touched.contains(&entry.known.id));
            let (date, said) = manifest.conflicts.iter().find(|(date, _)| is_touched(*date))?;
            Some((manifest.left_out.table(), date, said))
        });
        if let Some((table, date, said)) = conflict {
            let of_table = table.as_ref().map(|table| format!(" of {table}")).unwrap_or_default();
            let said = said.iter().map(|(node, id)| format!("{node} says {id}")).collect::<Vec<_>>().join(", ");
            let message =
                format!("the nodes disagree about {date}{of_table}: {said}; run overlay-ingest on the same files");
            return Some(WaitReason::Unknown(self.node.fail(Reason::Conflict, message)));
        }
        let snapshot = self.overview().snapshot();
        let reachable = snapshot.graph.reachable(self.node.me());
        let is_up = |node: &NodeId| node == self.node.me() || reachable.contains(node);
        let placement = self.node.membership.placement();
        let is_coming = |id: &PartitionId| {
            let holders = || snapshot.nodes.iter().filter(|(_, view)| view.alive && view.holds.contains(id));
            if holders().any(|(node, _)| is_up(node)) {
                return false;
            }
            if self.node.membership.may_return(id, None) {
                return true;
            }
            let placed = placement.as_ref().and_then(|placement| placement.holders.get(id));
            let will_load = |node: &NodeId| {
                let view = snapshot.nodes.get(node);
                view.is_some_and(|view| view.alive && !view.holds.contains(id)) && is_up(node)
            };
            self.is_young() || placed.is_some_and(|placed| placed.iter().any(will_load))
        };
        touched.iter().any(is_coming).then_some(WaitReason::NotHeld)
    }
}

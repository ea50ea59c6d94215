//! Plans a query, waiting briefly for transient conditions to clear:
//!
//! - after the Leader starts, until the live members have announced their partitions;
//! - while a dataset is re-ingested, until the nodes of a team agree;
//! - while a partition is being loaded on the node where it was placed;
//! - while the log of an earlier Leader is recovered.
//!
//! This module decides only when to plan. When the wait expires, the query is rejected if the set of partitions is
//! unknown; otherwise the leaf reader reports the missing partitions. A query is pinned to the snapshot of its final
//! plan, and its result includes no later changes.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use overlay_cluster::routing::forwarding::{self, Forwarding};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::status::LOG_GAP_DATE;
use overlay_core::api::table_scope::TableScope;
use overlay_core::moment::Moment;
use overlay_core::pinned_table::PinnedTable;
use overlay_core::plural::agree;
use overlay_core::{Date, NodeId, PartitionId, observations, supporting};
use overlay_engine::exchange::leaf_reader::{ClusterStateSource, QueryContext};
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_engine::message::ScanPath;
use overlay_membership::catalog_snapshot::CatalogSnapshot;
use overlay_membership::context::NodeContext;
use overlay_membership::{AGREEMENT_TIMEOUT, STARTUP_GRACE};
use overlay_planner::extension::Extension;
use overlay_planner::plan_cache::RowSelection;
use overlay_planner::query_plan::QueryPlan;
use overlay_planner::session::{PlanError, Planner, catch_panic};
use overlay_results::billing::Billing;
use overlay_scheduler::cancellation::{CancelReason, CancelToken};
use overlay_scheduler::share::Share;
use parking_lot::Mutex;

use super::failure::{deadline_failure, plan_failure};
use super::membership_view::MembershipView;
use super::mesh::StagedPlan;
use super::operator_spill::OperatorSpill;
use super::time_travel::add_named_versions;
use crate::write::live::lookup::PartitionLoader;
use crate::write::live::tail::{QuerySnapshot, Tails};
use crate::write::queues::Queues;
use crate::write::writer::TableWriter;

/// The maximum time that a query waits for the cluster to settle. Nodes check for new data every second. A longer wait
/// tolerates slower disks, but delays the error for a merge that waits for a node.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum pause between two planning attempts, however many announcements arrive.
const REPLAN_DELAY: Duration = Duration::from_millis(50);
/// A query stops waiting this long before its deadline, so that its error can name the cause.
const DEADLINE_MARGIN: Duration = Duration::from_millis(100);
/// The maximum length of a statement that is planned in a normal time slice. Longer ones are planned as long jobs,
/// because they may occupy a pool slot for a long time. Handwritten SQL has at most a few hundred bytes.
const SHORT_SQL_BYTES_MAX: usize = 1024;

/// The reason why a query must wait.
enum WaitReason {
    /// The set of partitions that a correct result needs is not known yet.
    PartitionsUnknown(Failure),
    /// A partition is being loaded or is about to become reachable.
    PartitionUnavailable,
}

/// Returns whether `missing` names a table that exists only as the sides of a split, or a version or a built-in view of
/// one. The Leader is probably reconciling the sides.
fn names_unreconciled_table(missing: &str, catalog: &CatalogSnapshot) -> bool {
    let names: BTreeSet<&str> = catalog.tables().iter().map(|table| &*table.name).collect();
    let mut sides = names.iter().filter_map(|name| name.split_once('@'));
    sides.any(|(table, _)| {
        let Some(suffix) = missing.strip_prefix(table) else { return false };
        !names.contains(table) && (suffix.is_empty() || suffix.starts_with(['@', '_']))
    })
}

/// Plans queries on the Leader.
///
/// Invariant: a plan and its context are built from the same catalog, which is returned with them.
pub struct QueryPlanner {
    node: Arc<NodeContext>,
    relay: Arc<ScanRelay>,
    billing: Arc<Billing>,
    pub(crate) tails: Arc<Tails>,
    queues: Arc<Queues>,
    /// Set before the node serves requests.
    loader: OnceLock<Arc<PartitionLoader>>,
    /// The trait object hides DataFusion's recursive plan types. Otherwise, the compiler proves that they are `Send` for
    /// each async trait method that can reach this field, which takes up to 20 s per method.
    planner: Box<dyn Deref<Target = Planner> + Send + Sync>,
    /// The strategy for new queries.
    pub(super) forwarding: Mutex<Arc<dyn Forwarding>>,
    /// Numbers the query contexts; see [`QueryContext::rotation`].
    query_counter: AtomicU64,
}

/// A query that can be executed.
pub struct ReadyPlan {
    /// The data that the query is pinned to.
    pub snapshot: QuerySnapshot,
    pub context: Arc<QueryContext>,
    pub plan: QueryPlan,
    /// The time spent on this plan, including the wait for the CPU pool.
    pub planning_time: Duration,
}

impl QueryPlanner {
    pub fn new(
        node: Arc<NodeContext>,
        relay: Arc<ScanRelay>,
        billing: Arc<Billing>,
        queues: Arc<Queues>,
        planner: Planner,
        forwarding: Arc<dyn Forwarding>,
    ) -> QueryPlanner {
        QueryPlanner {
            tails: Arc::new(Tails::new(Arc::clone(&node.membership), Arc::clone(&relay.store))),
            queues,
            loader: OnceLock::new(),
            node,
            relay,
            billing,
            planner: Box::new(Box::new(planner)),
            forwarding: Mutex::new(forwarding),
            query_counter: AtomicU64::new(0),
        }
    }

    /// Creates the loader of the partitions whose rows are updated, which queries share with writes.
    pub(crate) fn create_loader(&self, writer: Arc<TableWriter>) -> Arc<PartitionLoader> {
        Arc::clone(self.loader.get_or_init(|| Arc::new(PartitionLoader::new(writer, Arc::clone(&self.relay.store)))))
    }

    /// Returns the process-wide planner, which plans without pinning a catalog or waiting for the CPU pool.
    pub(crate) fn inner(&self) -> &Planner {
        &self.planner
    }

    /// Waits until this node's catalog is current, so that neither a plan nor a cached result is stale.
    pub(crate) async fn wait_until_synchronized(&self, deadline: Moment) -> Result<(), Failure> {
        let time_left = deadline.before(DEADLINE_MARGIN).since(self.node.now());
        self.node.membership.wait_until_synchronized(time_left.min(AGREEMENT_TIMEOUT)).await
    }

    /// Plans the query as soon as the partitions that it reads have settled, or when no time is left to wait.
    ///
    /// # Errors
    ///
    /// Planning errors, and `NEVER_ANNOUNCED` or `CONFLICT` if the set of partitions is still unknown.
    pub(crate) async fn plan_when_settled(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        cancel: &CancelToken,
        deadline: Moment,
    ) -> Result<ReadyPlan, Failure> {
        let wait_deadline = (self.node.now() + SETTLE_TIMEOUT).min(deadline.before(DEADLINE_MARGIN));
        // Subscribe before the first check, so that no change is missed.
        let mut changes = self.node.membership.changes();
        // A ticket outlives the runs of a tail, so a direct read has them flushed instead.
        let is_direct = spec.ticket_rows.is_some();
        let mut flushed: Option<Result<(), Failure>> = None;
        loop {
            changes.mark_unchanged();
            let mut snapshot = self.tails.snapshot(!is_direct || flushed.is_none());
            snapshot.stale_reasons.extend(self.node.membership.withdrawn_confirmation());
            add_named_versions(&mut snapshot, spec, self.node.membership.unix_ms())
                .map_err(|error| plan_failure(PlanError::Invalid(error), self.node.me()))?;
            let catalog = Arc::clone(&snapshot.catalog);
            let is_wait_over = self.node.now() >= wait_deadline;
            if let Some((failure, is_transient)) = self.unannounced_failure(catalog.unreported_nodes()) {
                if is_transient && !is_wait_over {
                    self.wait_for_change(&mut changes, wait_deadline).await;
                    continue;
                }
                if !spec.allow_partial {
                    return Err(failure);
                }
            }
            let context = self.build_context(id, spec, cancel, deadline, &snapshot);
            let planning_started_at = self.node.now();
            let mut missing_table: Option<String> = None;
            let planning = Box::pin(async {
                let plan = match self.planner.resolve(&spec.kind, &context.tables, spec.time_zone) {
                    Ok(query) => self.planner.plan(&context, &query, row_selection(spec)).await,
                    Err(error) => Err(error),
                };
                if let Err(PlanError::Invalid(error)) = &plan {
                    missing_table.clone_from(&error.missing_table);
                }
                plan
            });
            let plan = self.run_planner(spec, &context, planning).await;
            if !is_wait_over && missing_table.is_some_and(|name| names_unreconciled_table(&name, &catalog)) {
                self.wait_for_change(&mut changes, wait_deadline).await;
                continue;
            }
            let plan = plan?;
            let planning_time = self.node.now().since(planning_started_at);
            let unflushed = snapshot.unflushed_tables(&plan.partitions, is_direct);
            if !unflushed.is_empty() && flushed.is_none() {
                let outcome = self.flush(unflushed, deadline).await;
                flushed = Some(if is_direct { Ok(outcome?) } else { outcome });
                continue;
            }
            if let Some(log) = snapshot.missing_log(&plan.partitions).filter(|_| !spec.allow_partial) {
                let message = flushed.and_then(Result::err).map_or(log, |failure| failure.message);
                let failure = self.node.fail(Reason::MissingPartitions, message);
                return Err(Failure { dates: vec![LOG_GAP_DATE.to_owned()], ..failure });
            }
            if let Some(loader) = self.loader.get().filter(|_| snapshot.has_patches(&plan.partitions)) {
                let time_left = deadline.before(DEADLINE_MARGIN).since(self.node.now());
                let patching = Box::pin(snapshot.apply_patches(&plan.partitions, loader, spec.team.as_ref()));
                let patched = tokio::time::timeout(time_left, patching).await;
                if let Err(table) = patched.map_err(|_| deadline_failure(self.node.me()))?
                    && flushed.is_none()
                {
                    flushed = Some(self.flush(BTreeSet::from([table.as_str()]), deadline).await);
                    continue;
                }
                self.tails.serve(&snapshot);
            }
            let mut sources = Vec::from_iter(plan.partitions.iter().map(|id| snapshot.source_of(*id)));
            if let Some(loader) = self.loader.get().filter(|_| !self.is_starting()) {
                sources.retain(|id| !loader.writer.is_lost(id));
            }
            match self.wait_reason(&catalog, &sources) {
                None => return Ok(ReadyPlan { snapshot, context, plan, planning_time }),
                Some(WaitReason::PartitionUnavailable) if is_wait_over => {
                    return Ok(ReadyPlan { snapshot, context, plan, planning_time });
                }
                Some(WaitReason::PartitionsUnknown(failure)) if is_wait_over => return Err(failure),
                Some(_) => self.wait_for_change(&mut changes, wait_deadline).await,
            }
        }
    }

    /// Flushes tables, which recovers their logs first if that is necessary.
    async fn flush(&self, tables: BTreeSet<&str>, deadline: Moment) -> Result<(), Failure> {
        for table in tables {
            let time_left = deadline.before(DEADLINE_MARGIN).since(self.node.now());
            let outcome = tokio::time::timeout(time_left, self.queues.flush(table)).await;
            outcome.map_err(|_| deadline_failure(self.node.me()))??;
        }
        Ok(())
    }

    /// Plans a query again for the members that are not `lost`. `context` must have an empty coverage.
    pub(crate) async fn plan_for_mesh(
        &self,
        spec: &QuerySpec,
        context: &Arc<QueryContext>,
        lost: &BTreeSet<NodeId>,
    ) -> Result<(QueryPlan, StagedPlan), Failure> {
        let planning = Box::pin(catch_panic(async {
            let query = self.planner.resolve(&spec.kind, &context.tables, spec.time_zone)?;
            let plan = self.planner.plan_for_mesh(context, &query, row_selection(spec)).await?;
            let stages = StagedPlan::new(&plan, context, lost).await?;
            Ok((plan, stages))
        }));
        self.run_planner(spec, context, planning).await
    }

    /// Plans a query again after it ran out of memory, for a result with `schema`. Waits until there is enough memory
    /// to spill with. `context` must have an empty coverage.
    pub(crate) async fn plan_spilling(
        &self,
        spec: &QuerySpec,
        context: &Arc<QueryContext>,
        schema: SchemaRef,
        files: OperatorSpill,
    ) -> Result<QueryPlan, Failure> {
        let grant = self.planner.memory_grant().await;
        let planning = Box::pin(async {
            let query = self.planner.resolve(&spec.kind, &context.tables, spec.time_zone)?;
            self.planner.plan_spilling(context, &query, row_selection(spec), schema, grant, Arc::new(files)).await
        });
        self.run_planner(spec, context, planning).await
    }

    /// Runs `planning` in a time slice, and bills it to the query.
    async fn run_planner<T>(
        &self,
        spec: &QuerySpec,
        context: &QueryContext,
        planning: impl Future<Output = Result<T, PlanError>>,
    ) -> Result<T, Failure> {
        let share = self.billing.scheduling_share(context.query);
        let slice = match &spec.kind {
            QueryKind::Sql(sql) if sql.len() > SHORT_SQL_BYTES_MAX => self.billing.pool().long_time_slice(&share).await,
            _ => self.billing.pool().time_slice(&share).await,
        };
        let (plan, cpu) = self.billing.measure_cpu(planning).await;
        drop(slice);
        self.billing.bill_planning(context.query, cpu);
        plan.map_err(|error| match context.cancel_token.reason() {
            Some(CancelReason::Deadline) => deadline_failure(self.node.me()),
            _ => plan_failure(error, self.node.me()),
        })
    }

    fn build_context(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        cancel: &CancelToken,
        deadline: Moment,
        snapshot: &QuerySnapshot,
    ) -> Arc<QueryContext> {
        Arc::new(QueryContext {
            team: spec.team.clone(),
            tables: restrict_tables(Arc::clone(&snapshot.tables), &spec.tables, self.planner.extension()),
            has_system_tables: spec.tables.is_unrestricted(),
            forwarding: Arc::clone(&self.forwarding.lock()),
            asynchronous: self.node.membership.config().strategies.async_forwarding,
            rotation: self.query_counter.fetch_add(1, Ordering::Relaxed),
            allow_partial: spec.allow_partial,
            cancel_token: cancel.clone(),
            ..scan_context(&self.node, &self.relay, &self.billing.scheduling_share(id), deadline)
        })
    }

    fn cluster_view(&self) -> MembershipView {
        MembershipView { membership: Arc::clone(&self.node.membership), relay: Arc::clone(&self.relay) }
    }

    /// Waits for a membership change, which is signalled at least once per second.
    async fn wait_for_change(&self, changes: &mut tokio::sync::watch::Receiver<()>, wait_deadline: Moment) {
        let time_left = wait_deadline.since(self.node.now());
        tokio::time::sleep(REPLAN_DELAY.min(time_left)).await;
        // Check again after either a change or the timeout. The channel closes only when the node stops.
        let _ = tokio::time::timeout(time_left, changes.changed()).await;
    }

    /// Returns whether this node started so recently that live members may not have announced themselves yet.
    fn is_starting(&self) -> bool {
        self.node.now().since_start() < STARTUP_GRACE
    }

    /// Returns the failure for members whose partitions are unknown, and whether their announcements are expected soon.
    /// Returns `None` if `members` is empty.
    fn unannounced_failure(&self, members: &[NodeId]) -> Option<(Failure, bool)> {
        let first = members.first()?;
        let names = overlay_core::ids::join_ids(members, ", ");
        let verb = agree(members.len(), "has", "have");
        let message =
            format!("cannot verify that the result is complete: {names} {verb} never announced a partition list");
        let failure = self.node.fail(Reason::NeverAnnounced, message);
        // For a live member only the list is missing, and it has already been requested.
        let is_alive = |node: &NodeId| self.node.membership.is_alive(node);
        let is_transient = self.is_starting() || members.iter().any(is_alive);
        Some((Failure { node: Some(first.clone()), ..failure }, is_transient))
    }

    /// Returns the reason for the query to wait, if there is one that may clear soon.
    fn wait_reason(&self, catalog: &CatalogSnapshot, read_partitions: &[PartitionId]) -> Option<WaitReason> {
        let conflict = catalog.partitions_by_table().iter().find_map(|table_partitions| {
            let is_read = |date: &Date| {
                table_partitions.day(*date).is_some_and(|entry| read_partitions.contains(&entry.partition.id))
            };
            let (date, reports) = table_partitions.conflicts.iter().find(|(date, _)| is_read(date))?;
            Some((table_partitions.unassigned_days.table(), date, reports))
        });
        if let Some((table, date, reports)) = conflict {
            let table_suffix = table.as_ref().map(|table| format!(" of {table}")).unwrap_or_default();
            let versions = reports.iter().map(|(node, id)| format!("{node} has {id}")).collect::<Vec<_>>().join(", ");
            let message = format!(
                "the nodes disagree about {date}{table_suffix}: {versions}; run overlay-ingest on the same files"
            );
            return Some(WaitReason::PartitionsUnknown(self.node.fail(Reason::Conflict, message)));
        }
        let snapshot = self.cluster_view().snapshot_for(read_partitions);
        let reachable = snapshot.graph.reachable(self.node.me());
        let is_up = |node: &NodeId| node == self.node.me() || reachable.contains(node);
        let placement = self.node.membership.placement().current();
        let is_available_soon = |id: &PartitionId| {
            let replica_nodes =
                || snapshot.nodes.iter().filter(|(_, view)| view.is_alive && view.loaded_partitions.contains(id));
            if replica_nodes().any(|(node, _)| is_up(node)) {
                return false;
            }
            if self.node.membership.placement().may_reconnect(id, None) {
                return true;
            }
            let placed = placement.as_ref().and_then(|placement| placement.replica_nodes.get(id));
            let will_load = |node: &NodeId| {
                let view = snapshot.nodes.get(node);
                view.is_some_and(|view| view.is_alive && !view.loaded_partitions.contains(id)) && is_up(node)
            };
            self.is_starting() || placed.is_some_and(|placed| placed.iter().any(will_load))
        };
        read_partitions.iter().any(is_available_soon).then_some(WaitReason::PartitionUnavailable)
    }
}

/// Returns a context without tables, whose leaves read each partition from its nearest replica or fail.
pub(crate) fn scan_context(
    node: &NodeContext,
    relay: &Arc<ScanRelay>,
    share: &Share,
    deadline: Moment,
) -> QueryContext {
    QueryContext {
        query: share.query,
        team: share.flow.0.clone(),
        client: share.client,
        weight: share.weight,
        leader: node.membership.instance(),
        relay: Arc::clone(relay),
        cluster: Arc::new(MembershipView { membership: Arc::clone(&node.membership), relay: Arc::clone(relay) }),
        tables: Arc::default(),
        forwarding: forwarding::by_name("parallel").expect("the strategy is built in").into(),
        asynchronous: true,
        rotation: 0,
        has_system_tables: false,
        allow_partial: false,
        cancel_token: CancelToken::default(),
        deadline,
        coverage: Arc::default(),
        scan_path: ScanPath::Any,
        meter: Arc::default(),
    }
}

/// Replaces the tables outside `scope` by empty, hidden ones. No plan can then read them, however it refers to them.
/// Only views still read them: those that `scope` names, and those of its tables, which need [`inputs_of_views`].
fn restrict_tables(tables: Arc<Vec<PinnedTable>>, scope: &TableScope, extension: &Extension) -> Arc<Vec<PinnedTable>> {
    if scope.is_unrestricted() {
        return tables;
    }
    let hidden = PinnedTable::new("", observations::table(), Vec::new(), []);
    let mut supporting = BTreeSet::new();
    for table in tables.iter().filter(|table| scope.includes(&table.name)) {
        supporting.extend(inputs_of_views(table, &tables));
    }
    let names = scope.names();
    let granted_views = |table: &PinnedTable| -> Vec<String> {
        names.iter().filter(|name| extension.is_table_or_view(name, &table.name)).cloned().collect()
    };
    let names_view = tables.iter().any(|table| match scope.includes(&table.name) {
        true => table.schema.is_view(),
        false => !granted_views(table).is_empty(),
    });
    let restrict = |table: &PinnedTable| match table.name.split_once('@').map_or(&*table.name, |(name, _)| name) {
        "" => hidden.clone(),
        name if scope.includes(name) => table.clone(),
        name if names_view || supporting.contains(name) => {
            let supporting_name = Some(Arc::clone(&table.name));
            let granted_views = granted_views(table);
            PinnedTable { name: "".into(), supporting_name, granted_views, is_default: false, ..table.clone() }
        }
        _ => hidden.clone(),
    };
    Arc::new(tables.iter().map(restrict).collect())
}

/// Returns the names of the tables that the built-in views of `table` need: its network's, and their supporting tables.
fn inputs_of_views(table: &PinnedTable, tables: &[PinnedTable]) -> Vec<String> {
    let network_name = table.network.as_ref().map_or(&*table.name, |network| &network.name);
    let mut names = Vec::from(supporting::KINDS.map(|kind| kind.table_name(network_name)));
    names.extend(table.schema.sites_table().map(str::to_owned));
    if let Some(network) = &table.network {
        names.extend(network.tables().map(str::to_owned));
        let members = tables.iter().filter(|other| network.contains(&other.name));
        names.extend(members.filter_map(|member| member.schema.sites_table()).map(str::to_owned));
    }
    names
}

fn row_selection(spec: &QuerySpec) -> RowSelection {
    let QuerySpec { limit, fixed_order, time_zone, parameters_only, dialect, .. } = *spec;
    RowSelection { limit, fixed_order, time_zone, parameters_only, dialect }
}

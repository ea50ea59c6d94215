//! Builds the [`ClusterSnapshot`], and serves the other requests of the console.
//!
//! Nothing here runs unless a client requests it. A snapshot is reused for a short time, so its cost does not grow with
//! the number of clients.
//!
//! - `team_shares` compares the CPU time that each team receives with its fair share.
//! - [`system_tables`] exposes the same data to SQL.
//! - [`operator`] fetches logs, injects faults and generates load.

pub mod operator;
pub(crate) mod system_tables;
mod team_shares;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use overlay_core::NodeId;
use overlay_core::api::failure::Failure;
use overlay_core::api::metrics::Metrics;
use overlay_core::api::reason::Reason;
use overlay_core::api::snapshot::{
    ClusterSnapshot, LinkSnapshot, LinkState, NodeMetrics, NodeSnapshot, QueryDetail, QuerySummary, TableSnapshot,
};
use overlay_core::api::status::{LinkStatus, MemberStatus};
use overlay_core::api::write_report::WriteReport;
use overlay_core::moment::Moment;
use overlay_core::supporting::is_supporting;
use overlay_host::os;
use overlay_membership::context::NodeContext;
use overlay_results::query_log::{Now, Record};
use overlay_runtime::injected_faults::InjectedFaults;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::node_connection::NodeConnection;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::services::status::StatusView;
use team_shares::TeamShares;

/// How long a snapshot is reused.
const SNAPSHOT_TTL: Duration = Duration::from_millis(250);
/// How long the metrics of the members are reused.
const METRICS_TTL: Duration = Duration::from_secs(1);
/// How long a member may take to report its metrics. A member that has failed delays snapshots by this time until the
/// failure is detected.
const METRICS_TIMEOUT: Duration = Duration::from_millis(400);
/// How long the Leader may take to respond before a node reports its own view instead.
const LEADER_TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout for a member's report of its refusals.
const WRITE_REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of active queries, and of ended ones, in a snapshot.
const QUERIES_MAX: usize = 30;
/// The maximum length of a statement or an error in a snapshot.
const TEXT_BYTES_MAX: usize = 200;

type MemberMetrics = BTreeMap<NodeId, Metrics>;

/// Observes the cluster from one node.
pub(crate) struct Monitor {
    view: StatusView,
    io_runtime: Handle,
    connector: SharedConnector,
    key: ClusterKey,
    /// A connection to each member that has been called, with its address. The links of the overlay are not used, so
    /// that a node is still visible when they are cut.
    connections: Mutex<BTreeMap<NodeId, (String, NodeConnection)>>,
    shares: Mutex<TeamShares>,
    metrics: Recent<MemberMetrics>,
    own_snapshot: Recent<ClusterSnapshot>,
    leader_snapshot: Recent<ClusterSnapshot>,
}

/// A value that concurrent callers compute once, and that expires.
struct Recent<T>(tokio::sync::Mutex<Option<(Moment, Arc<T>)>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Recent(tokio::sync::Mutex::new(None))
    }
}

impl<T> Recent<T> {
    async fn get(&self, node: &NodeContext, ttl: Duration, compute: impl Future<Output = T>) -> Arc<T> {
        let mut recent = self.0.lock().await;
        if let Some((_, value)) = recent.as_ref().filter(|(computed_at, _)| node.now().since(*computed_at) < ttl) {
            return Arc::clone(value);
        }
        let value = Arc::new(compute.await);
        *recent = Some((node.now(), Arc::clone(&value)));
        value
    }
}

impl Monitor {
    /// Creates the monitor. Call this, and all async methods, on the runtime that drives the node's connections.
    pub fn new(view: StatusView, connector: SharedConnector, key: ClusterKey) -> Monitor {
        Monitor {
            view,
            io_runtime: Handle::current(),
            connector,
            key,
            connections: Default::default(),
            shares: Default::default(),
            metrics: Default::default(),
            own_snapshot: Default::default(),
            leader_snapshot: Default::default(),
        }
    }

    /// Returns the Leader's snapshot, or this node's if the Leader does not respond.
    pub async fn leader_snapshot(&self) -> Arc<ClusterSnapshot> {
        let node = self.node();
        let Some(leader) = self.connection(&node.membership.leader().id) else { return self.own_snapshot().await };
        let fetch = async {
            match leader.snapshot(true, LEADER_TIMEOUT).await {
                Ok(snapshot) => {
                    let faults = node.membership.config().faults;
                    ClusterSnapshot { served_by: node.me().clone(), faults, ..snapshot }
                }
                Err(_) => ClusterSnapshot::clone(&*self.own_snapshot().await),
            }
        };
        self.leader_snapshot.get(node, SNAPSHOT_TTL, fetch).await
    }

    /// Returns this node's view of the cluster.
    pub async fn own_snapshot(&self) -> Arc<ClusterSnapshot> {
        let build = async { self.build_snapshot(&*self.member_metrics().await) };
        self.own_snapshot.get(self.node(), SNAPSHOT_TTL, build).await
    }

    /// Returns the refusals and the last writes on all members, or with `own_view` only those on this node.
    pub async fn write_report(&self, own_view: bool) -> WriteReport {
        let node = self.node();
        let tokens = node.membership.tokens().table();
        let mut report = self.view.refusals.report(&tokens.read(), os::unix_time());
        if own_view {
            return report;
        }
        let members = self.view.members().into_iter().map(|member| member.process_id);
        let requests = members.filter(|id| id != node.me()).map(|id| async move {
            let Some(connection) = self.connection(&id) else { return Err(id) };
            connection.write_report(true, WRITE_REPORT_TIMEOUT).await.map_err(|_| id)
        });
        for outcome in join_all(requests).await {
            match outcome {
                Ok(other) => report.merge(other),
                Err(id) => report.unreachable.push(id),
            }
        }
        report
    }

    /// Describes the query that this node runs or ran under the id `prefix`.
    pub fn describe_query(&self, prefix: &str) -> Result<QueryDetail, Failure> {
        Ok(self.find_query(prefix)?.detail(self.now()))
    }

    /// Returns the record of a query.
    pub fn find_query(&self, prefix: &str) -> Result<Arc<Record>, Failure> {
        let record = self.view.runner.registry().log.find(prefix);
        record.ok_or_else(|| {
            let message = format!("no recent query has the id {prefix:.32}; system.queries lists the recent ones");
            self.node().fail(Reason::UnknownQuery, message)
        })
    }

    /// Returns a connection to another member, or `None` for this node and for an unknown id or address.
    pub fn connection(&self, id: &NodeId) -> Option<NodeConnection> {
        let address = self.node().membership.member_address(id).filter(|_| id != self.node().me())?;
        let mut connections = self.connections.lock();
        if connections.get(id).is_none_or(|(known_address, _)| *known_address != address) {
            let topology = self.node().membership.topology();
            connections.retain(|member, _| topology.members.contains_key(member));
            let connection =
                NodeConnection::for_forwarding(Arc::clone(&self.connector), address.clone(), self.key.clone());
            connections.insert(id.clone(), (address, connection));
        }
        connections.get(id).map(|(_, connection)| connection.clone())
    }

    fn node(&self) -> &NodeContext {
        &self.view.runner.node
    }

    fn now(&self) -> Now {
        Now { moment: self.node().now(), unix_time: os::unix_time() }
    }

    fn recent_queries(&self, count: usize, text_bytes: usize) -> Vec<QuerySummary> {
        let now = self.now();
        let records = self.view.runner.registry().log.recent(count);
        records.iter().map(|record| record.summary(text_bytes, now)).collect()
    }

    async fn member_metrics(&self) -> Arc<MemberMetrics> {
        let poll = async {
            let members = self.view.members().into_iter().filter(|member| member.state != "dead");
            let requests = members.map(|MemberStatus { process_id: id, .. }| async move {
                let connection = self.connection(&id)?;
                let metrics =
                    tokio::time::timeout(METRICS_TIMEOUT, connection.metrics(METRICS_TIMEOUT)).await.ok()?.ok()?;
                Some((id, metrics))
            });
            let others = join_all(requests).await.into_iter().flatten();
            others.chain([(self.node().me().clone(), self.view.metrics())]).collect()
        };
        self.metrics.get(self.node(), METRICS_TTL, poll).await
    }

    fn build_snapshot(&self, metrics: &MemberMetrics) -> ClusterSnapshot {
        let node = self.node();
        let now = self.now();
        let members = self.view.members();
        let config = node.membership.config();
        let faults = config.faults.then(|| InjectedFaults::read(config).ok()).flatten().unwrap_or_default();
        let mut teams = Vec::new();
        let mut queries = Vec::new();
        if node.membership.is_leader() {
            let registry = self.view.runner.registry();
            let counters = registry.admission_counters();
            let latencies = registry.log.latencies(now.moment.before(team_shares::WINDOW));
            drop(registry);
            queries = self.recent_queries(QUERIES_MAX, TEXT_BYTES_MAX);
            let weights = config.teams.iter().map(|(name, team)| (name.clone(), team.weight));
            teams = self.shares.lock().update(weights, &counters.flows, &latencies, now.moment);
        }
        let tables = self.tables(&members);
        ClusterSnapshot {
            time_ms: now.unix_time.as_millis() as u64,
            served_by: node.me().clone(),
            reported_by: node.me().clone(),
            leader: node.membership.leader().id,
            no_majority: node.no_majority(),
            faults: config.faults,
            memory_bytes_max: config.limits.memory_bytes_max,
            strategies: self.view.runner.strategies(),
            links: links(&members, metrics, &faults),
            nodes: members.into_iter().map(|member| node_snapshot(member, metrics, &faults)).collect(),
            teams,
            tables,
            queries,
        }
    }

    /// Summarizes the current version of each table.
    fn tables(&self, members: &[MemberStatus]) -> Vec<TableSnapshot> {
        let membership = &self.node().membership;
        let snapshot = self.view.runner.planner.tails.snapshot(true);
        let placement = membership.placement().current();
        // The announcement of an unreachable node is retained for some seconds.
        let reachable: BTreeSet<&NodeId> =
            members.iter().filter(|member| member.is_reachable()).map(|member| &member.process_id).collect();
        let mut tables = Vec::new();
        let pairs = snapshot.catalog.tables().iter().zip(snapshot.tables.iter());
        for (pinned, with_tail) in pairs.filter(|(table, _)| table.is_current_table()) {
            // The tail has rows, but no replicas.
            let rows = with_tail.rows();
            let mut table = TableSnapshot {
                name: pinned.name.to_string(),
                is_supporting: is_supporting(&pinned.name, &pinned.schema),
                rows,
                ..TableSnapshot::default()
            };
            for partition in pinned.partitions.iter() {
                let mut replica_nodes = membership.placement().replica_nodes(&partition.id);
                replica_nodes.retain(|node| reachable.contains(node));
                let placed = placement.as_ref().and_then(|placement| placement.replica_nodes.get(&partition.id));
                table.partitions += 1;
                table.replicas += replica_nodes.len() as u64;
                table.missing += u64::from(replica_nodes.is_empty());
                table.repairing += u64::from(placed.into_iter().flatten().any(|node| !replica_nodes.contains(node)));
            }
            tables.push(table);
        }
        tables
    }
}

fn node_snapshot(member: MemberStatus, metrics: &MemberMetrics, faults: &InjectedFaults) -> NodeSnapshot {
    let MemberStatus { process_id: id, role, team, address, state, liveness, liveness_reason, .. } = member;
    let metrics = metrics.get(&id).map(|metrics| NodeMetrics {
        active: metrics.active_requests,
        queued: metrics.queue_size,
        average_ms: metrics.avg_processing_time_ms,
        cpu_ms: metrics.cpu_ms,
        memory_bytes: metrics.memory_bytes,
        data_bytes: metrics.data_bytes_held,
        rows_per_s: metrics.rows_per_s,
        bytes_per_s: metrics.bytes_per_s,
        uptime_ms: metrics.uptime_ms,
    });
    NodeSnapshot {
        paused: faults.is_paused(&id),
        delay_ms: faults.delay_ms(&id),
        id,
        role,
        team,
        address,
        state,
        liveness,
        liveness_reason,
        partitions: member.partitions,
        rows: member.rows,
        cores: member.cores,
        is_voter: member.is_voter,
        metrics,
    }
}

/// Lists the configured links, and the adopted links that are up.
fn links(members: &[MemberStatus], metrics: &MemberMetrics, faults: &InjectedFaults) -> Vec<LinkSnapshot> {
    let describe = |status: LinkStatus| {
        let (a, b) = status.link.ends();
        let state = match (faults.fault_between(a, b).is_cut, status.is_up()) {
            (true, _) => LinkState::Cut,
            (false, _) if !status.is_observed => LinkState::Unknown,
            (false, true) => LinkState::Up,
            (false, false) => LinkState::Down,
        };
        let peer = metrics.get(a).and_then(|metrics| metrics.peers.iter().find(|peer| peer.peer == b.as_str()));
        let round_trip_ms = peer.filter(|_| state == LinkState::Up).map(|peer| peer.round_trip_us as f64 / 1e3);
        LinkSnapshot { a: a.clone(), b: b.clone(), state, adopted: status.is_adopted, round_trip_ms }
    };
    LinkStatus::between(members)
        .into_iter()
        .filter(|status| status.is_up() || !status.is_adopted)
        .map(describe)
        .collect()
}

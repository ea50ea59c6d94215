//! Builds the status and metrics that a node reports about itself and the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use overlay_cluster::liveness::{Liveness, MemberState};
use overlay_cluster::routing::announcements::NodeState;
use overlay_cluster::routing::{KnownPartition, MemberRole, TableId, Topology};
use overlay_core::api::metrics::{FlowMetrics, Metrics, PeerMetrics};
use overlay_core::api::problem::Health;
use overlay_core::api::status::{LOG_GAP_DATE, MemberStatus, NodeStatus, PartitionStatus};
use overlay_core::lengths::to_u32;
use overlay_core::{NodeId, PartitionId};
use overlay_engine::storage::store::Store;
use overlay_host::{files, os};
use overlay_membership::catalog_snapshot::CatalogSnapshot;
use overlay_scheduler::admission::FlowCounters;
use overlay_scheduler::fairness::Flow;
use overlay_transport::grpc_status::micros;
use overlay_transport::refusals::Refusals;

use super::problems;
use super::table_health::TableHealth;
use crate::configured::local_datasets::HostData;
use crate::query::runner::QueryRunner;
use crate::write::live::LiveTables;
use crate::write::live::gaps::log_partition;
use crate::write::live::tail::QuerySnapshot;

/// The sources of a node's status and metrics.
#[derive(Clone)]
pub struct StatusView {
    pub runner: Arc<QueryRunner>,
    pub data: Option<Arc<HostData>>,
    pub tables: Arc<TableHealth>,
    pub live: Arc<LiveTables>,
    pub lines_rejected: Arc<AtomicU64>,
    pub refusals: Arc<Refusals>,
}

impl StatusView {
    /// Returns the node's view of the cluster.
    pub fn status(&self) -> NodeStatus {
        let node = &self.runner.node;
        let membership = &node.membership;
        let me = membership.me().clone();
        let snapshot = self.runner.planner.tails.snapshot(true);
        let catalog = &snapshot.catalog;
        let (state, waiting_for) = membership.node_state();
        let own_member = membership.own_role();

        let links: Vec<NodeId> = membership.with_announcements(|announcements| {
            announcements.get(&me).map(|own| own.links.clone()).unwrap_or_default()
        });
        NodeStatus {
            role: own_member.role,
            team: own_member.team,
            state: state.name().to_owned(),
            waiting_for,
            is_configuration_rejected: membership.is_configuration_rejected(),
            rows: CurrentData::count(&self.runner.relay.store, catalog).rows + snapshot.unflushed_rows(),
            table_rows: snapshot.table_rows(),
            pid: std::process::id(),
            incarnation: membership.instance().incarnation,
            fingerprint: node.fingerprint.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            fingerprint_keys: node.fingerprint.keys().clone(),
            unix_us: micros(membership.unix_time()),
            data_source: self.data_source(),
            disk: files::disk_identity(membership.state_dir().path()).unwrap_or_default(),
            storage_warnings: membership.state_dir().warnings(),
            links,
            leader: membership.leader().id,
            cluster_id: membership.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
            no_majority: node.no_majority(),
            unannounced_nodes: catalog.unreported_nodes().to_vec(),
            unassigned_days: catalog.unassigned_days(|_, _| true),
            members: self.members_in(&snapshot),
            partitions: self.partitions(),
            process_id: me,
        }
    }

    /// Returns the status of every member.
    pub fn members(&self) -> Vec<MemberStatus> {
        self.members_in(&self.runner.planner.tails.snapshot(true))
    }

    fn members_in(&self, snapshot: &QuerySnapshot) -> Vec<MemberStatus> {
        let topology = self.runner.node.membership.topology();
        let voters = self.runner.node.membership.voters();
        topology
            .members
            .iter()
            .map(|(id, member)| self.member_status(id, member, &topology, &voters, snapshot))
            .collect()
    }

    /// Returns the status of every partition. A gap in a log is listed as one that has no replica.
    pub fn partitions(&self) -> Vec<PartitionStatus> {
        let membership = &self.runner.node.membership;
        let catalog = membership.catalog().snapshot();
        let placement = membership.placement().current();
        let gaps = catalog.gaps().iter().map(|(table_id, log)| PartitionStatus {
            table: catalog.table_name(*table_id).to_owned(),
            date: LOG_GAP_DATE.to_owned(),
            partition: log_partition(*table_id, log).to_string(),
            team: None,
            rows: None,
            csv_bytes: 0,
            replica_nodes: Vec::new(),
            last_replica_nodes: log.nodes.clone(),
            target_nodes: Vec::new(),
            on_disk: Vec::new(),
            quarantined: Vec::new(),
        });
        // A partition that several versions or tables share is stored, and listed, once.
        let mut listed_ids = BTreeSet::new();
        catalog
            .entries()
            .filter(|entry| listed_ids.insert(entry.partition.id))
            .map(|entry| {
                let id = entry.partition.id;
                let replica_nodes = membership.placement().replica_nodes(&id);
                let placed = placement.as_ref().and_then(|placement| placement.replica_nodes.get(&id));
                let table = entry.partition.table_id.get_in(catalog.tables().as_slice()).filter(|it| !it.is_hidden());
                let stats = entry.partition.stats.as_ref();
                PartitionStatus {
                    table: listed_table_name(&catalog, &entry.partition).to_owned(),
                    date: table.map_or_else(|| id.date_label(), |table| id.span_label(stats, &table.schema)),
                    partition: id.to_string(),
                    team: entry.team.clone(),
                    rows: entry.partition.stats.as_ref().map(|stats| stats.rows),
                    csv_bytes: entry.partition.csv_bytes,
                    last_replica_nodes: if replica_nodes.is_empty() {
                        membership.placement().last_replica_nodes(&id)
                    } else {
                        Vec::new()
                    },
                    on_disk: membership.with_announcements(|announcements| {
                        let is_on_disk = |node: &NodeId| {
                            announcements.get(node).is_some_and(|peer| peer.on_disk.binary_search(&id).is_ok())
                        };
                        replica_nodes.iter().filter(|node| is_on_disk(node)).cloned().collect()
                    }),
                    quarantined: membership.with_announcements(|announcements| {
                        let peers = announcements.iter().filter(|peer| peer.quarantined.binary_search(&id).is_ok());
                        peers.map(|peer| peer.origin.clone()).collect()
                    }),
                    replica_nodes,
                    target_nodes: placed.cloned().unwrap_or_default(),
                }
            })
            .chain(gaps)
            .collect()
    }

    fn member_status(
        &self,
        id: &NodeId,
        member: &MemberRole,
        topology: &Topology,
        voters: &BTreeSet<NodeId>,
        snapshot: &QuerySnapshot,
    ) -> MemberStatus {
        let node = &self.runner.node;
        let membership = &self.runner.node.membership;
        let (current, is_reachable, newest) = membership.with_announcements(|announcements| {
            (announcements.get(id).cloned(), announcements.is_reachable(id), announcements.highest_number(id))
        });
        let current = current.as_ref();
        let (incarnation, announcements) = newest.unwrap_or_default();
        let (liveness, time_in_state) = membership.liveness(id).unwrap_or((Liveness::NO_CONTACT, Duration::ZERO));
        let state = match current {
            Some(current) if is_reachable => current.state.name(),
            None if liveness.state != MemberState::Alive => "dead",
            _ => "unreachable",
        };
        let stored_partitions = current.map_or(&[][..], |current| &current.loaded_partitions);
        let partitions: Vec<PartitionId> =
            stored_partitions.iter().copied().filter(|partition| snapshot.catalog.is_current(partition)).collect();
        let unflushed_rows = if id == node.me() { snapshot.unflushed_rows() } else { 0 };
        MemberStatus {
            process_id: id.clone(),
            role: member.role,
            team: member.team.clone(),
            address: if id == node.me() { node.address.clone() } else { node.address_of(id) },
            announced_address: current.map(|current| current.address.to_string()).unwrap_or_default(),
            state: state.to_owned(),
            rows: snapshot.catalog.total_rows(&partitions) + unflushed_rows,
            partitions: partitions.len() as u64,
            links: current.map(|current| current.links.clone()).unwrap_or_default(),
            socket_links: current.map(|current| current.socket_links.clone()).unwrap_or_default(),
            neighbors: topology.links.neighbors(id).cloned().collect(),
            liveness: liveness.state.name().to_owned(),
            liveness_reason: liveness.reason.to_owned(),
            liveness_ms: time_in_state.as_millis() as u64,
            incarnation,
            announcements,
            cores: current.map_or(0, |current| current.load.capacity),
            disk_bytes_free: current.map_or(0, |current| current.disk_bytes_free),
            is_disk_full: current.is_some_and(|current| current.is_disk_full),
            is_voter: voters.contains(id),
        }
    }

    /// Returns the node's metrics. `cpu_slots_busy` and `cpu_jobs_waiting` count the CPU pool's running and waiting
    /// time slices.
    pub fn metrics(&self) -> Metrics {
        let runner = &self.runner;
        let node = &self.runner.node;
        let (admission, results, (admitted, rejected), totals) = {
            let registry = runner.registry();
            (
                registry.admission_counters(),
                registry.result_counters(),
                registry.admission_totals(),
                registry.log.totals(),
            )
        };
        let membership = &node.membership;
        let config = membership.config();
        let strategies = runner.leader_strategies();
        let own_member = membership.own_role();
        let (state, _) = membership.node_state();
        let partitions = self.runner.relay.store.ids();
        let (cpu_slots_busy, cpu_jobs_waiting) = runner.pool().load();
        let (rows_per_s, bytes_per_s) = node.traffic.lock().per_second(node.now());
        let pid = std::process::id();
        let plan_cache = runner.planner.inner().plan_cache_metrics();
        let footer_cache = self.runner.relay.store.footers().metrics();
        let peer_metrics = |(peer, round_trip): (NodeId, Duration)| PeerMetrics {
            peer: peer.to_string(),
            round_trip_us: micros(round_trip),
        };
        let (host_cache_hits, host_cache_misses) =
            runner.cache.as_ref().map_or((0, 0), |cache| cache.hits_and_misses());
        let topology = membership.topology();
        let snapshot = runner.planner.tails.snapshot(true);
        let catalog = &snapshot.catalog;
        let held = CurrentData::count(&runner.relay.store, catalog);
        let table_rows = snapshot.table_rows();
        let mut table_metrics = self.tables.metrics(membership, catalog);
        for metrics in &mut table_metrics {
            metrics.rows = table_rows.get(&metrics.table).copied().unwrap_or(0);
            let newest = [metrics.newest_timestamp_ms, snapshot.newest_unflushed_ms(&metrics.table)];
            metrics.newest_timestamp_ms = newest.into_iter().flatten().reduce(f64::max);
        }
        let leader = membership.leader().id;
        let (members_dead, is_leader_serving) = membership.with_announcements(|announcements| {
            let dead = topology.members.keys().filter(|member| !announcements.is_reachable(member)).count();
            let is_serving = announcements.get(&leader).is_some_and(|leader| leader.state != NodeState::Draining);
            (dead, is_serving && announcements.is_reachable(&leader))
        });
        let tables = membership.catalog().current();
        let conflicting_writes = tables.iter().filter(|(name, _)| tables.is_in_conflict(name)).count();
        let conflicting_files = catalog
            .partitions_by_table()
            .iter()
            .filter(|table_partitions| !table_partitions.conflicts.is_empty())
            .count();
        let has_leader = is_leader_serving && membership.is_synchronized();
        let spill = runner.operator_spill.budget();
        let tail = self.live.metrics();
        let processing_time = match membership.is_leader() {
            true => admission.mean_service_time,
            false => node.scan_times.lock().average(),
        };
        let mut metrics = Metrics {
            process_id: membership.me().to_string(),
            role: own_member.role.to_string(),
            team: own_member.team.to_string(),
            state: state.name().to_owned(),
            is_healthy: true,
            problems: Vec::new(),
            active_requests: to_u32(admission.active + node.running_scans.load(Ordering::Relaxed)),
            max_capacity: config.limits.concurrent_max as u32,
            queue_size: to_u32(admission.queued),
            avg_processing_time_ms: processing_time.map_or(0.0, |average| average.as_secs_f64() * 1e3),
            data_files_loaded: self.data.as_ref().map_or(0, |data| data.csv_file_count(&partitions)),
            data_source: self.data_source(),
            forwarding_strategy: strategies.forwarding,
            async_forwarding: strategies.async_forwarding,
            chunking_strategy: strategies.chunking,
            fairness_strategy: strategies.fairness,
            rows_held: held.rows + snapshot.unflushed_rows(),
            partitions_held: held.partitions,
            results: to_u32(results.results),
            result_bytes: results.bytes,
            result_bytes_peak: results.bytes_peak,
            result_bytes_max: config.limits.result_bytes_max,
            result_disk_bytes: results.disk_bytes,
            result_disk_bytes_peak: results.disk_bytes_peak,
            result_disk_bytes_max: config.limits.result_disk_bytes_max,
            result_bytes_reserved: runner.results.reserved_bytes(),
            cpu_slots_busy: cpu_slots_busy as u64,
            cpu_jobs_waiting: cpu_jobs_waiting as u64,
            plan_cache_entries: plan_cache.entries,
            plan_cache_hits: plan_cache.hits,
            plan_cache_misses: plan_cache.misses,
            footer_cache_entries: footer_cache.entries,
            footer_cache_bytes: footer_cache.bytes,
            footer_cache_hits: footer_cache.hits,
            footer_cache_misses: footer_cache.misses,
            host_cache_hits,
            host_cache_misses,
            plan_tasks: runner.runtimes.plan_task_count() as u64,
            sql_threads_lost: runner.runtimes.sql().replacement_count(),
            cpu_ms: os::cpu_time(pid).map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            memory_bytes: os::resident_bytes(pid),
            rows_per_s,
            bytes_per_s,
            data_bytes_held: self.runner.relay.store.memory_bytes(),
            queue_peak: to_u32(admission.queued_peak),
            queue_capacity: config.limits.queue_capacity as u32,
            active_peak: to_u32(admission.active_peak),
            queries_admitted: admitted,
            queries_refused: rejected,
            scans_running: node.running_scans.load(Ordering::Relaxed) as u64,
            uptime_ms: node.now().since_start().as_millis() as u64,
            is_leader: has_leader && leader == *membership.me(),
            has_leader,
            has_majority: node.no_majority().is_none(),
            members: to_u32(topology.members.len()),
            members_dead: to_u32(members_dead),
            members_disk_full: to_u32(membership.placement().full_members().len()),
            tables_in_conflict: to_u32(conflicting_writes + conflicting_files),
            tables_retention_paused: to_u32(
                membership
                    .catalog()
                    .current()
                    .existing_tables()
                    .iter()
                    .filter_map(|(_, entry)| entry.paused_retention())
                    .count(),
            ),
            members_unreported: to_u32(catalog.unreported_nodes().len()),
            spill_bytes: spill.bytes(),
            spill_bytes_max: spill.bytes_max(),
            spill_written_bytes: spill.bytes_total(),
            query_log_dropped: totals.unlogged,
            tail_rows: tail.rows,
            tail_bytes: tail.bytes,
            tail_age_ms: tail.age.as_millis() as u64,
            lines_rejected: self.lines_rejected.load(Ordering::Relaxed),
            writes_refused: self.refusals.counts().total,
            writes_unauthenticated: self.refusals.counts().unauthenticated,
            tables: table_metrics,
            outcomes: totals.outcomes(),
            query_duration: totals.duration,
            query_wait: totals.queue_wait,
            peers: membership.round_trips().into_iter().map(peer_metrics).collect(),
            flows: admission.flows.iter().map(|(flow, counters)| flow_metrics(flow, counters)).collect(),
        };
        metrics.problems = problems::list(node, &metrics);
        metrics.is_healthy = Health::of(&metrics.problems).passes();
        metrics
    }

    fn data_source(&self) -> String {
        self.data.as_ref().map(|data| data.describe_sources()).unwrap_or_default()
    }
}

/// The part of a node's store that belongs to current tables. The rest is history, or is about to be deleted.
pub(super) struct CurrentData {
    pub partitions: u64,
    pub rows: u64,
}

impl CurrentData {
    pub fn count(store: &Store, catalog: &CatalogSnapshot) -> CurrentData {
        let mut ids = store.ids();
        ids.retain(|id| catalog.is_current(id));
        let rows = ids.iter().filter_map(|id| store.find(id)).map(|partition| partition.rows()).sum();
        CurrentData { partitions: ids.len() as u64, rows }
    }
}

/// Returns the name of the table under which a partition is listed.
fn listed_table_name<'a>(catalog: &'a CatalogSnapshot, partition: &KnownPartition) -> &'a str {
    let name = catalog.table_name(partition.table_id);
    if !name.is_empty() {
        return name;
    }
    // A configured table loses its name when it is adopted, and shares its partitions with the table that replaces it.
    for (table_id, table) in TableId::enumerate(catalog.partitions_by_table()) {
        let name = catalog.table_name(table_id);
        if !name.is_empty() && table.entry(&partition.id).is_some() {
            return name;
        }
    }
    ""
}

fn flow_metrics(flow: &Flow, counters: &FlowCounters) -> FlowMetrics {
    FlowMetrics {
        flow: flow.to_string(),
        active: to_u32(counters.active),
        queued: to_u32(counters.queued),
        admitted: counters.admitted,
        refused: counters.rejected,
        displaced: counters.displaced,
        wait_p50_us: counters.queue_times.p50.map(micros),
        wait_p99_us: counters.queue_times.p99.map(micros),
        charged_us: micros(counters.cpu_charged),
    }
}

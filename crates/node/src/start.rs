//! Starts a node: opens its state and ports, assembles its components, and spawns its background tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use axum::Router;
use futures::FutureExt;
use overlay_cluster::routing::forwarding;
use overlay_config::{Config, Exchange, HttpPort, ProcessConfig};
use overlay_core::lengths::to_u32;
use overlay_core::{DateRange, NodeId};
use overlay_delivery::spill::SpillBudget;
use overlay_delivery::store::{ResultStore, StoreLimits};
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_engine::storage::store::Store;
use overlay_frontend::HttpServices;
use overlay_host::os;
use overlay_membership::context::NodeContext;
use overlay_membership::join_tokens::JoinTokens;
use overlay_membership::key_rotation::KeyRotator;
use overlay_membership::known_hosts::KnownHosts;
use overlay_membership::probing::{BindError, GossipPort, Prober};
use overlay_membership::token_authority::LeaderAuthority;
use overlay_membership::{Membership, ProcessProperties, has_stored_list};
use overlay_planner::session::Planner;
use overlay_results::billing::Billing;
use overlay_results::query_registry::QueryRegistry;
use overlay_results::spill::ResultWriter;
use overlay_results::spill_files::{OPERATORS_DIR, RESULTS_DIR, SpillDirectory};
use overlay_rpc::adopted_links::{self, AdoptedLinks};
use overlay_rpc::link_tasks::{Dialer, maintain_link, run_membership_ticks};
use overlay_rpc::peer_link::PeerLinks;
use overlay_rpc::server;
use overlay_runtime::environment::{Environment, Threads};
use overlay_runtime::injected_faults::ActiveFaults;
use overlay_runtime::key_file;
use overlay_runtime::log_stream::LogStreams;
use overlay_runtime::periodic;
use overlay_runtime::sql_threads::SqlThreads;
use overlay_runtime::state_dir::StateDir;
use overlay_runtime::threads::{BackgroundRuntime, colocated_nodes, thread_budget};
use overlay_scheduler::admission::{Admission, AdmissionLimits};
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::{chunking, fairness};
use overlay_storage::log::LogStore;
use overlay_transport::access_control::{AccessControl, AllowedSites};
use overlay_transport::authentication::Authenticator;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connection_limiter::ConnectionLimiter;
use overlay_transport::services::{ClientServices, LinkKind};
use overlay_transport::tls::NodeTls;
use overlay_transport::unix_sockets::UnixSocketFirst;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::configured::local_datasets::HostData;
use super::monitor::Monitor;
use super::monitor::operator::Operator;
use super::monitor::system_tables::SystemTables;
use super::query::core_monitor::CoreMonitor;
use super::query::direct_read::DirectReads;
use super::query::forwarding::QueryForwarder;
use super::query::log_file;
use super::query::planner::QueryPlanner;
use super::query::runner::QueryRunner;
use super::query::runtimes::QueryRuntimes;
use super::query::service::QueryService;
use super::replicas::garbage::GarbageCollector;
use super::replicas::logs::LogReplicas;
use super::replicas::placement_follower;
use super::replicas::uploads::{self, Uploads};
use super::replicas::{ReplicaTransfers, expire_uploads, maintain_replicas, open_store, transfer_slots};
use super::services::client::ClientApi;
use super::services::objects::ObjectManager;
use super::services::objects::alerts::Alerts;
use super::services::objects::public::PublicCache;
use super::services::peer::PeerApi;
use super::services::status::StatusView;
use super::services::trace::Tracer;
use super::write::entry::importer::Importer;
use super::write::entry::lines::LineWriter;
use super::write::entry::tables::TableApi;
use super::write::live::LiveTables;
use super::write::maintenance::compaction::compact_tables;
use super::write::maintenance::history::expire_histories;
use super::write::maintenance::reconciler::Reconciler;
use super::write::maintenance::retention::apply_retention;
use super::write::queues::Queues;
use super::write::writer::TableWriter;
use super::{Node, NodeError, fingerprint, ports};
use crate::members::identity::maintain_identity;
use crate::members::join::{MemberManager, maintain_joined_links};
use crate::members::leave::DepartureManager;
use crate::query::host_cache::HostCache;
use crate::query::memory_pressure::MemoryMonitor;
use crate::query::mesh::{self, Mesh};

/// How often to check for overdue queries.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// Starts the configured node `id`. When this returns, the node is serving, though it may still be waiting for the
    /// Leader's placement.
    pub async fn start(config: Arc<Config>, id: &NodeId, mut environment: Environment) -> Result<Node, NodeError> {
        let Some(process) = config.process(id).cloned() else {
            let configured_ids = overlay_core::ids::join_ids(config.processes.keys(), ", ");
            return Err(NodeError::UnknownProcess { id: id.clone(), configured_ids });
        };
        let fingerprint = fingerprint(&config);
        let state_dir = StateDir::open(&config, fingerprint.clone(), id, &environment.disk)?;
        let key = key_file::read_or_create(&config, config.leader().host == process.host)?;
        let tls = config.uses_tls().then(|| NodeTls::open(&config.tls_dir(), &process.host)).transpose()?;
        let plain_listener = Arc::clone(&environment.listener);
        if let Some(tls) = &tls {
            environment.listener = Arc::new(tls.clone());
            environment.connector = Arc::new(tls.clone());
        }
        let (mut port, http_port) = ports::open_ports(&config, &process, &state_dir, &environment).await?;
        if environment.shares_host_resources && config.unix_sockets {
            port = port.with_unix_socket(&config);
            environment.connector = UnixSocketFirst::with_fallback(environment.connector, &config.state_dir);
        }
        let probe_runtime = environment.threads.probe_runtime().map_err(|error| startup_error(&error))?;
        let gossip = GossipPort::open(&process, port.number, &environment, probe_runtime.handle())
            .await
            .map_err(|BindError { address, source }| NodeError::Listen { id: id.clone(), address, source })?;
        let data = open_data(&config, &process, &state_dir, &environment).await?;

        let clock = environment.clock();
        let properties = ProcessProperties {
            nonce: environment.random_u64().map_err(|error| startup_error(&error))?,
            address: port.address.as_str().into(),
            gossip_port: gossip.advertised,
            cores: to_u32(thread_budget(&config)),
            wall_clock: Arc::clone(&environment.wall_clock),
        };
        let list_partitions = |previous: Option<&[_]>| data.as_ref().and_then(|data| data.all_partitions(previous));
        let shared_config = Arc::clone(&config);
        let shared_clock = Arc::clone(&clock);
        let membership =
            Membership::new(id.clone(), shared_config, shared_clock, state_dir, list_partitions, properties)?;
        let uploads = open_uploads(&membership, &environment).await?;
        uploads::announce_available(&uploads, &membership, data.as_deref());
        let (shutdown, shutdown_receiver) = watch::channel(None);
        let context = Arc::new(NodeContext {
            membership: Arc::new(membership),
            clock,
            entropy: Arc::clone(&environment.entropy),
            address: port.address,
            fingerprint,
            forwarded_calls: Arc::default(),
            running_scans: AtomicUsize::new(0),
            traffic: Mutex::default(),
            shutdown,
        });

        let garbage = GarbageCollector::new(Arc::clone(&context.membership), Arc::clone(&uploads), data.clone());
        if context.membership.topology().members.len() == 1 {
            context.membership.state_dir().check_not_lost()?;
        }

        let links = Arc::new(PeerLinks::default());
        let plan_runtime =
            environment.threads.plan_runtime(thread_budget(&config)).map_err(|error| startup_error(&error))?;
        let faults = config.faults.then(ActiveFaults::default);
        let dialer = Dialer::new(Arc::clone(&environment.connector), &context, key.clone(), faults.clone());
        let (queues, new_queues) = Queues::new();
        let queues = Arc::new(queues);
        let runner = Arc::new(query_runner(&context, &links, &queues, &dialer, &key, &environment, &plan_runtime)?);
        let adopted_links =
            Arc::new(AdoptedLinks::new(Arc::clone(&context.membership), Arc::clone(&links), dialer.clone()));
        let tracer =
            Tracer { node: Arc::clone(&context), links: Arc::clone(&links), store: Arc::clone(&runner.relay.store) };
        let transfers = Arc::new(ReplicaTransfers {
            node: Arc::clone(&context),
            links: Arc::clone(&links),
            data: data.clone(),
            uploads,
            pool: runner.pool().clone(),
            threads: environment.threads,
            peer_transfers: transfer_slots(),
            client_transfers: transfer_slots(),
        });
        let log_store = LogStore::open(context.membership.state_dir().wal_dir(), &environment.disk);
        let logs = Arc::new(LogReplicas {
            node: Arc::clone(&context),
            links: Arc::clone(&links),
            store: Arc::new(log_store.map_err(|error| startup_error(&error))?),
            threads: environment.threads,
        });
        let writer =
            Arc::new(TableWriter::new(Arc::clone(&transfers), Arc::clone(&logs), queues, Arc::clone(&runner.billing)));
        let reconciler = Arc::new(Reconciler::new(Arc::clone(&writer)));
        let tables = Arc::new(TableApi::new(Arc::clone(&writer), Arc::clone(&reconciler)));
        runner.tables.get_or_init(|| Arc::clone(&tables));
        let live =
            Arc::new(LiveTables::new(Arc::clone(&writer), Arc::clone(&reconciler), Arc::clone(&runner.planner.tails)));
        let peer_api = PeerApi {
            logs,
            live: Arc::clone(&live),
            transfers: Arc::clone(&transfers),
            node: Arc::clone(&context),
            relay: Arc::clone(&runner.relay),
            links: Arc::clone(&links),
            adopted_links: Arc::clone(&adopted_links),
            tracer: tracer.clone(),
            billing: Arc::clone(&runner.billing),
            load: {
                let runner = Arc::clone(&runner);
                Arc::new(move || runner.load())
            },
        };
        let (close_connections, closing) = watch::channel(false);
        let log = Arc::new(LogStreams::new(closing.clone()));
        let status_view = StatusView {
            runner: Arc::clone(&runner),
            data: data.clone(),
            tables: Arc::default(),
            live: Arc::clone(&live),
            lines_rejected: Arc::default(),
        };
        let monitor = Arc::new(Monitor::new(status_view.clone(), Arc::clone(&environment.connector), key.clone()));
        runner.planner.inner().set_system_schema(Arc::new(SystemTables(Arc::downgrade(&monitor))));
        let operator = Arc::new(Operator::new(Arc::clone(&monitor), Arc::clone(&log)));
        let client_api = |forwarder| ClientApi {
            queries: QueryService::new(Arc::clone(&runner)),
            node: Arc::clone(&context),
            status_view: status_view.clone(),
            monitor: Arc::clone(&monitor),
            tracer: tracer.clone(),
            log: Arc::clone(&log),
            forwarder,
        };
        let leader_only = Arc::new(client_api(None));
        let any_node = client_api(Some(QueryForwarder::new(
            Arc::clone(&context),
            Arc::clone(&environment.connector),
            key.clone(),
        )));
        let tokens = Arc::new(JoinTokens::new(Arc::clone(&context)));
        let key_rotator =
            KeyRotator { connector: Arc::clone(&environment.connector), key: key.clone(), tokens: Arc::clone(&tokens) };
        let members = MemberManager {
            node: Arc::clone(&context),
            key_rotator,
            departures: Arc::new(DepartureManager::new(Arc::clone(&context), dialer.clone(), data.clone())),
            dialer: dialer.clone(),
            admission_lock: Default::default(),
        };
        let members = Arc::new(members);
        let compaction = compact_tables(Arc::clone(&writer));
        let merges = reconciler.run();
        let retention = apply_retention(Arc::clone(&writer));
        let histories = expire_histories(Arc::clone(&writer));
        let importer: overlay_frontend::Imports = Arc::new(Importer::new(
            Arc::clone(&writer),
            Arc::clone(&live),
            Arc::clone(&environment.connector),
            key.clone(),
        ));
        let lines: overlay_frontend::Lines =
            Arc::new(LineWriter::new(Arc::clone(&writer), Arc::clone(&live), Arc::clone(&status_view.lines_rejected)));
        let departures = Arc::clone(&members.departures).resume_handovers();
        let alerts = Arc::new(Alerts::new(Arc::clone(&writer), Arc::clone(&leader_only) as _));
        let objects = Arc::new(ObjectManager {
            writer: Arc::clone(&writer),
            alerts: Arc::clone(&alerts),
            connector: Arc::clone(&environment.connector),
            key: key.clone(),
        });
        let any_node = Arc::new(any_node);
        let clients = ClientServices { leader_only, any_node, tables, objects: Arc::clone(&objects) as _, members };
        let http = match process.http_port {
            HttpPort::Off => Router::new(),
            HttpPort::Default | HttpPort::Fixed(_) => {
                let public = Arc::new(PublicCache::new(Arc::clone(&context), Arc::clone(&clients.any_node)));
                let others = HttpServices { operator: Arc::clone(&operator) as _, objects, public };
                let routes = overlay_frontend::http_routes(&clients.any_node, &importer, &lines, others, tls.is_some());
                overlay_frontend::http::basemap::add_to(routes, config.map.clone())
            }
        };
        let direct_reads = Arc::new(DirectReads::new(Arc::clone(&runner), dialer.clone()));
        let frontends = overlay_frontend::grpc_routes(&clients.any_node, &importer, direct_reads, tls.is_some())
            .merge(http.clone());
        let routes = frontends.merge(mesh::routes(&runner.mesh));
        let authenticator = Authenticator {
            tokens: context.membership.tokens().table(),
            authority: Arc::new(LeaderAuthority {
                node: Arc::clone(&context),
                connector: Arc::clone(&environment.connector),
                key: key.clone(),
            }),
            unix_time: os::unix_time,
        };
        let access = Arc::new(AccessControl {
            key: key.clone(),
            authenticator: tls.as_ref().map(|_| authenticator.clone()),
            line_authenticator: authenticator,
            is_for_devices: false,
            trust: Arc::new(KnownHosts::new(Arc::clone(&context), port.number)),
            sites: AllowedSites {
                host_names: config.http_hosts.iter().chain([&process.host]).cloned().collect(),
                origins: config.http_origins.clone(),
            },
            unix_time: Arc::clone(&environment.wall_clock),
            frontend_rejection: overlay_frontend::rejection,
        });
        let postgres = ports::open_postgres_port(&process, &context, &port.limiter).await?.map(|incoming| {
            let service = Arc::clone(&clients.any_node);
            let entropy = Arc::clone(&context.entropy);
            let closed = wait_until_closed(closing.clone());
            overlay_frontend::postgres::serve(
                incoming,
                service,
                Arc::clone(&importer),
                Arc::clone(&access),
                tls.clone(),
                entropy,
                closed,
            )
        });
        let devices = ports::open_device_port(&process, &context, &*plain_listener, &port.limiter).await?;
        let on_close = wait_until_closed(closing.clone());
        let (health, serving) =
            server::serve(port.incoming, Arc::new(peer_api), clients, routes, Arc::clone(&access), on_close);
        context.membership.state_dir().write_address(&context.address, std::process::id())?;

        let mut tasks = JoinSet::new();
        if let Some(serving) = postgres {
            tasks.spawn(serving.map(Ok));
        }
        if let Some(incoming) = devices {
            let access = Arc::new(AccessControl { is_for_devices: true, ..AccessControl::clone(&access) });
            let routes = overlay_frontend::line_routes(&lines);
            let serving = server::serve_http(incoming, routes, access, wait_until_closed(closing.clone()));
            tasks.spawn(async move { serving.await.map_err(NodeError::Serve) });
        }
        tasks.spawn(async move { serving.await.map_err(NodeError::Serve) });
        tasks.spawn(async move { match tokens.watch().await {} });
        if let Some(tls) = tls {
            tasks.spawn(tls.clone().warn_before_expiry().map(|never| match never {}));
            tasks.spawn(tls.reload_on_change().map(|never| match never {}));
        }
        let prober = Prober { node: Arc::clone(&context), port: gossip, key, faults: faults.clone() };
        prober.start(&mut tasks, probe_runtime.handle(), wait_until_closed(closing.clone()));
        let http_address = http_port.as_ref().map(|port| port.address.clone());
        if let Some(port) = http_port {
            context.membership.state_dir().write_http_address(&port.address)?;
            let serving = server::serve_http(port.incoming, http, access, wait_until_closed(closing));
            tasks.spawn(async move { serving.await.map_err(NodeError::Serve) });
        }
        spawn_link_tasks(&mut tasks, &process, &context, &links, &dialer, &adopted_links);
        tasks.spawn(maintain_joined_links(Arc::clone(&context), Arc::clone(&adopted_links)).map(Ok));
        tasks.spawn(async move { match departures.await {} });
        tasks.spawn(maintain_identity(Arc::clone(&context), dialer.clone()).map(Err));
        if let Some(faults) = faults {
            tasks.spawn(async move { match faults.poll_file(config).await {} });
        }
        spawn_query_tasks(&mut tasks, &runner, port.limiter);
        tasks.spawn(async move { match retention.await {} });
        tasks.spawn(async move { match histories.await {} });
        tasks.spawn(async move { match merges.await {} });
        tasks.spawn(async move { match compaction.await {} });
        tasks.spawn(alerts.run().map(|never| match never {}));
        tasks.spawn(live.run(new_queues).map(|never| match never {}));
        tasks.spawn(garbage.run(Arc::clone(&runner.relay.store), environment.threads).map(|never| match never {}));
        let expiry = expire_uploads(Arc::clone(&transfers));
        tasks.spawn(async move { match expiry.await {} });
        if let Some(data) = &data {
            let store = &runner.relay.store;
            let loader =
                placement_follower::follow_placement(Arc::clone(&transfers), Arc::clone(store), Arc::clone(data));
            tasks.spawn(async move { Ok(loader.await.map(|never| match never {})?) });
            let maintenance = maintain_replicas(transfers, Arc::clone(store), Arc::clone(data));
            tasks.spawn(async move { match maintenance.await {} });
        }
        health.set_serving(true).await;
        let data_warning = data.and_then(|data| data.source_warning());
        Ok(Node {
            context,
            runner,
            adopted_links,
            health,
            tasks,
            close_connections,
            shutdown: shutdown_receiver,
            log,
            operator,
            _threads: [plan_runtime, probe_runtime],
            http_address,
            data_warning,
        })
    }
}

pub(super) fn startup_error(error: &dyn std::fmt::Display) -> NodeError {
    NodeError::Engine(error.to_string())
}

/// Opens the data of the node's team, or returns `None` if the node stores no data.
async fn open_data(
    config: &Arc<Config>,
    process: &ProcessConfig,
    state_dir: &StateDir,
    environment: &Environment,
) -> Result<Option<Arc<HostData>>, NodeError> {
    if !process.holds_data {
        return Ok(None);
    }
    let range = config.teams.get(&process.team).and_then(|team| team.range).unwrap_or(DateRange::ALL);
    let config = Arc::clone(config);
    let dir = state_dir.replicas_dir();
    let has_stored_list = has_stored_list(state_dir, &process.id)?;
    let disk = environment.disk.clone();
    let state_disk = Arc::clone(state_dir.disk());
    let open_task = environment.threads.run_blocking(move || {
        let replicas = open_store(&dir, &disk, &state_disk).map_err(|error| (dir.clone(), error))?;
        HostData::open(&config, range, replicas, has_stored_list)
    });
    match open_task.await.map_err(|error| startup_error(&error))? {
        Ok(data) => Ok(Some(Arc::new(data))),
        Err((dataset_root, source)) => Err(NodeError::Data { team: process.team.to_string(), dataset_root, source }),
    }
}

/// Opens the uploads left by previous runs.
async fn open_uploads(membership: &Membership, environment: &Environment) -> Result<Arc<Uploads>, NodeError> {
    let dir = membership.state_dir().uploads_dir();
    let disk = environment.disk.clone();
    let state_disk = Arc::clone(membership.state_dir().disk());
    let opened = environment.threads.run_blocking(move || Uploads::open(&dir, &disk, state_disk)).await;
    let opened = opened.map_err(|error| startup_error(&error))?;
    opened.map(Arc::new).map_err(|error| startup_error(&error))
}

fn query_runner(
    node: &Arc<NodeContext>,
    links: &Arc<PeerLinks>,
    queues: &Arc<Queues>,
    dialer: &Dialer,
    key: &ClusterKey,
    environment: &Environment,
    plan_runtime: &BackgroundRuntime,
) -> Result<QueryRunner, NodeError> {
    let config = node.membership.config();
    let clock = &node.clock;
    let threads = thread_budget(config);
    let pool = environment.threads.scan_pool(threads, clock).map_err(|error| startup_error(&error))?;
    let sql = SqlThreads::start(environment.threads, threads, Arc::clone(clock));
    let memory = usize::try_from(config.limits.memory_bytes_max).unwrap_or(usize::MAX);
    // Use at least two DataFusion partitions: with one, parallel plans would have a different shape for no gain.
    let planner = Planner::new(memory, threads.max(2), overlay_air_quality::extension())
        .map_err(|error| startup_error(&error))?;
    let cache = environment.shares_host_resources.then(|| HostCache::join(config)).flatten();
    let relay = Arc::new(ScanRelay {
        node_id: node.me().clone(),
        store: Arc::new(Store::default()),
        remote: Arc::clone(links) as Arc<_>,
        pool: Arc::new(pool.clone()),
        clock: Arc::clone(clock),
        work_clock: environment.threads.work_clock(clock),

        functions: planner.functions(),
        cache: cache.clone().map(|cache| cache as Arc<_>),
    });
    let open_spill_dir = |name: &str, bytes_max: u64| {
        let dir = node.membership.state_dir().path().join(name);
        SpillDirectory::open(dir, bytes_max, plan_runtime.handle().clone(), &environment.disk)
    };
    let spill_dir = open_spill_dir(RESULTS_DIR, config.limits.result_disk_bytes_max)?;
    let unknown_strategy = |kind: &str| NodeError::Engine(format!("unknown {kind} strategy"));
    let registry = Arc::new(GuardedState::new(query_registry(config, Arc::clone(spill_dir.budget()))?));
    if config.query_log {
        let path = node.membership.state_dir().path().join(log_file::FILE_NAME);
        let file = log_file::start(node, &path).map_err(|source| NodeError::QueryLog { path, source })?;
        registry.lock().log.subscribe(file);
    }
    let forwarding =
        forwarding::by_name(&config.strategies.forwarding_strategy).ok_or_else(|| unknown_strategy("forwarding"))?;
    let chunking =
        chunking::by_name(&config.strategies.chunking_strategy).ok_or_else(|| unknown_strategy("chunking"))?;
    let sql = sql.map_err(|error| startup_error(&error))?;
    let holds_data = node.membership.own_role().holds_data;
    let colocated = if environment.shares_host_resources { colocated_nodes(config, node.me()) } else { [].into() };
    let cores = CoreMonitor::new(Arc::clone(node), pool.clone(), holds_data, !colocated.is_empty());
    let work_clock = Arc::clone(&relay.work_clock);
    let runtimes = Arc::new(QueryRuntimes::new(plan_runtime.handle().clone(), sql, holds_data));
    let mesh = Mesh::new(Arc::clone(node), Arc::clone(&relay), pool.clone(), Arc::clone(&runtimes), dialer.clone());
    let billing = Arc::new(Billing::new(Arc::clone(node), Arc::clone(&registry), pool, colocated, work_clock));
    let planner = QueryPlanner::new(
        Arc::clone(node),
        Arc::clone(&relay),
        Arc::clone(&billing),
        Arc::clone(queues),
        planner,
        forwarding.into(),
    );
    Ok(QueryRunner {
        node: Arc::clone(node),
        planner,
        // The mesh reads the real clock and draws its own random numbers, so a simulation could not repeat it.
        exchange: if environment.threads == Threads::Shared { Exchange::Tree } else { config.strategies.exchange },
        mesh: Arc::new(mesh),
        key: key.clone(),
        runtimes,
        results: ResultWriter::new(Arc::clone(node), Arc::clone(&registry), spill_dir, chunking.into()),
        operator_spill: Arc::new(open_spill_dir(OPERATORS_DIR, config.limits.spill_bytes_max)?),
        memory: MemoryMonitor::new(Arc::clone(node), Arc::clone(&registry), Arc::clone(&relay.store)),
        relay,
        registry,
        cores,
        billing,
        cache,
        tables: Default::default(),
    })
}

fn query_registry(config: &Config, disk: Arc<SpillBudget>) -> Result<QueryRegistry, NodeError> {
    let limits = &config.limits;
    let fairness = fairness::by_name(&config.strategies.fairness_strategy)
        .ok_or_else(|| NodeError::Engine("unknown fairness strategy".into()))?;
    let admission_limits = AdmissionLimits {
        queue_capacity: limits.queue_capacity,
        concurrent_max: limits.concurrent_max,
        team_concurrent_max: limits.team_concurrent_max,
        cores: thread_budget(config),
    };
    let store_limits = StoreLimits {
        bytes_max: limits.result_bytes_max,
        ttl: Duration::from_secs(limits.result_ttl_s),
        idle: Duration::from_secs(limits.idle_s),
    };
    Ok(QueryRegistry::new(Admission::new(admission_limits, fairness), ResultStore::with_disk(store_limits, disk)))
}

/// Completes when the node closes its connections or is dropped.
async fn wait_until_closed(mut closing: watch::Receiver<bool>) {
    // An error means that the node was dropped, which also counts as closing.
    let _ = closing.wait_for(|close| *close).await;
}

/// Spawns the tasks that maintain configured and adopted links and publish announcements.
fn spawn_link_tasks(
    tasks: &mut JoinSet<Result<(), NodeError>>,
    process: &ProcessConfig,
    node: &Arc<NodeContext>,
    links: &Arc<PeerLinks>,
    dialer: &Dialer,
    adopted: &Arc<AdoptedLinks>,
) {
    for neighbor in &process.neighbors {
        let link = dialer.link(neighbor);
        links.insert(neighbor.clone(), link.clone());
        let membership = Arc::clone(&node.membership);
        let hello = dialer.hello(LinkKind::Configured);
        tasks.spawn(maintain_link(membership, Arc::clone(links), neighbor.clone(), link, hello).map(|_| Ok(())));
    }
    tasks.spawn(run_membership_ticks(Arc::clone(&node.membership)).map(Ok));
    let membership = Arc::clone(&node.membership);
    let clock = Arc::clone(&node.clock);
    tasks.spawn(adopted_links::run_adoption(Arc::downgrade(adopted), membership, clock).map(Ok));
}

/// Spawns the tasks that start queued queries and perform periodic maintenance, such as expiring overdue queries.
fn spawn_query_tasks(
    tasks: &mut JoinSet<Result<(), NodeError>>,
    runner: &Arc<QueryRunner>,
    limiter: Arc<ConnectionLimiter>,
) {
    let maintainer = Arc::clone(runner);
    tasks.spawn(async move {
        let mut ticks = periodic(EXPIRE_INTERVAL);
        loop {
            ticks.tick().await;
            maintainer.pool().add_slots_for_long_jobs();
            maintainer.runtimes.sql().replace_blocked_threads();
            maintainer.memory.poll();
            limiter.close_stalled(maintainer.node.now());
            maintainer.expire();
            maintainer.maintain_cache();
        }
    });
    let starter = Arc::clone(runner);
    tasks.spawn(async move {
        loop {
            tokio::select! {
                biased;
                () = starter.pool().wait_idle() => {}
                () = starter.node.membership.wait_for_idle_cores() => {}
            }
            starter.start_queued();
        }
    });
}

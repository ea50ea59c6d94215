//! Puts a node together: what it is, what it computes with, whom it talks to, and the tasks that keep it going.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use axum::Router;
use overlay_cluster::routing::forwarding;
use overlay_core::lengths::in_32_bits;
use overlay_core::{DateRange, NodeId};
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_engine::planning::session::Engine;
use overlay_engine::storage::store::Store;
use overlay_host::HostFolder;
use overlay_ingest::Copies;
use overlay_ingest::schema::observations;
use overlay_scheduler::admission::{Admission, AdmissionLimits};
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::{chunking, fairness};
use overlay_transport::access_control::AccessControl;
use overlay_transport::connection_limiter::ConnectionLimiter;
use overlay_transport::connector::Incoming;
use overlay_transport::services::{ClientServices, LinkKind};
use overlay_transport::unix_sockets::{self, UnixSocketFirst};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::data::local_datasets::HostData;
use super::data::placement_follower;
use super::data::replicas::{CopyExchange, keep_copies};
use super::data::uploads::{self, Uploads};
use super::data::writes::{DatasetKeeper, expire_uploads};
use super::membership::adopted_links::{self, AdoptedLinks};
use super::membership::identity::keep_identity;
use super::membership::join::{MemberKeeper, keep_joined_links};
use super::membership::join_tokens::JoinTokens;
use super::membership::key_rotation::KeyKeeper;
use super::membership::known_hosts::KnownHosts;
use super::membership::leave::Departures;
use super::membership::link_tasks::{Dialer, keep_announcing, keep_link};
use super::membership::probing::{GossipPort, Prober};
use super::membership::{self, Membership, ProcessFacts, key_file};
use super::query::billing::Billing;
use super::query::core_monitor::CoreMonitor;
use super::query::forwarding::ForwardedQueries;
use super::query::planner::QueryPlanner;
use super::query::runner::QueryRunner;
use super::query::runtimes::QueryRuntimes;
use super::query::service::QueryService;
use super::query::spill::ResultSpool;
use super::query::spill_files::Spool;
use super::runtime::context::NodeContext;
use super::runtime::environment::Environment;
use super::runtime::host_cache::HostCache;
use super::runtime::injected_faults::LessonsInForce;
use super::runtime::log_stream::LogStreams;
use super::runtime::memory_pressure::MemoryMonitor;
use super::runtime::os;
use super::runtime::sql_threads::SqlThreads;
use super::runtime::state_dir::StateDir;
use super::runtime::threads::{SideRuntime, thread_budget};
use super::services::client::ClientApi;
use super::services::peer::Peers;
use super::services::status::StatusView;
use super::services::trace::Tracer;
use super::{Node, NodeError, fingerprint};
use crate::config::{Config, HttpPort, ProcessConfig, join_host_port};
use crate::delivery::spill::SpoolSpace;
use crate::delivery::store::{ResultStore, StoreLimits};
use crate::frontend;
use crate::leader::query_registry::QueryRegistry;
use crate::rpc::peer_link::PeerLinks;
use crate::rpc::server;

/// Connections that a node holds, and at most half of the descriptors that its process may have: the others are for its
/// files and its own connections to neighbours. More cost memory that nothing counts.
const CONNECTIONS_MAX: usize = 4096;
/// How often overdue queries are looked for.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// Starts the process `id` of the configuration. It serves when this returns, though it may still wait for the
    /// Leader's placement.
    pub async fn start(config: Arc<Config>, id: &NodeId, mut environment: Environment) -> Result<Node, NodeError> {
        let Some(process) = config.process(id).cloned() else {
            let known = overlay_core::ids::names(config.processes.keys(), ", ");
            return Err(NodeError::UnknownProcess { id: id.clone(), known });
        };
        let fingerprint = fingerprint(&config);
        let state_dir = StateDir::open(&config, id, &environment.disk)?;
        let key = key_file::of_host(&config, config.leader().host == process.host)?;
        let (mut port, http_port) = open_ports(&config, &process, &state_dir, &environment).await?;
        if environment.is_real_host && config.unix_sockets {
            port = port.with_unix_socket(&config);
            environment.connector = UnixSocketFirst::before(environment.connector, &config.state_dir);
        }
        let probes = environment.threads.probes().map_err(|error| cannot_start(&error))?;
        let gossip = GossipPort::open(&process, port.number, &environment, probes.handle()).await?;
        let data = open_data(&config, &process, &state_dir, &environment).await?;

        let clock = environment.clock();
        let facts = ProcessFacts {
            nonce: environment.number().map_err(|error| cannot_start(&error))?,
            address: port.address.as_str().into(),
            gossip_port: gossip.advertised,
            cores: in_32_bits(thread_budget(&config)),
        };
        let list = |before: Option<&[_]>| data.as_ref().and_then(|data| data.all_days(before));
        let (of, time) = (Arc::clone(&config), Arc::clone(&clock));
        let membership = Membership::new(id.clone(), of, time, state_dir, list, facts)?;
        let uploads = open_uploads(&membership, &environment).await?;
        uploads::tell(&uploads, &membership, data.as_deref());
        let (shutdown, shutdown_seen) = watch::channel(None);
        let node = Arc::new(NodeContext {
            membership: Arc::new(membership),
            clock,
            entropy: Arc::clone(&environment.entropy),
            address: port.address,
            fingerprint,
            scans: AtomicUsize::new(0),
            traffic: Mutex::default(),
            shutdown,
        });

        let links = Arc::new(PeerLinks::default());
        let plans = environment.threads.plans(thread_budget(&config)).map_err(|error| cannot_start(&error))?;
        let runner = Arc::new(query_runner(&node, &links, &environment, &plans)?);
        let lessons = config.lessons.then(LessonsInForce::default);
        let dialer = Dialer::new(Arc::clone(&environment.connector), &node, key.clone(), lessons.clone());
        let adopted = Arc::new(AdoptedLinks::new(Arc::clone(&node.membership), Arc::clone(&links), dialer.clone()));
        let tracer =
            Tracer { node: Arc::clone(&node), links: Arc::clone(&links), store: Arc::clone(&runner.relay.store) };
        let copies = Arc::new(CopyExchange {
            node: Arc::clone(&node),
            links: Arc::clone(&links),
            data: data.clone(),
            uploads,
            pool: runner.pool().clone(),
            threads: environment.threads,
            given: Arc::default(),
            downloaded: Arc::default(),
        });
        let peers = Peers {
            copies: Arc::clone(&copies),
            node: Arc::clone(&node),
            relay: Arc::clone(&runner.relay),
            links: Arc::clone(&links),
            adopted: Arc::clone(&adopted),
            tracer: tracer.clone(),
            pool: runner.pool().clone(),
            load: {
                let runner = Arc::clone(&runner);
                Arc::new(move || runner.load())
            },
        };
        let (close, closing) = watch::channel(false);
        let log = Arc::new(LogStreams::new(closing.clone()));
        let clients = |forwarded| ClientApi {
            queries: QueryService::new(Arc::clone(&runner)),
            node: Arc::clone(&node),
            view: StatusView { runner: Arc::clone(&runner), data: data.clone() },
            tracer: tracer.clone(),
            log: Arc::clone(&log),
            forwarded,
        };
        let direct = Arc::new(clients(None));
        let any_node =
            clients(Some(ForwardedQueries::new(Arc::clone(&node), Arc::clone(&environment.connector), key.clone())));
        let datasets = DatasetKeeper {
            node: Arc::clone(&node),
            copies: Arc::clone(&copies),
            billing: Arc::clone(&runner.billing),
            writing: Default::default(),
        };
        let tokens = Arc::new(JoinTokens::new(Arc::clone(&node)));
        let key_keeper =
            KeyKeeper { connector: Arc::clone(&environment.connector), key: key.clone(), tokens: Arc::clone(&tokens) };
        let members = MemberKeeper {
            node: Arc::clone(&node),
            key: key_keeper,
            departures: Arc::new(Departures::new(Arc::clone(&node), dialer.clone(), data.clone())),
            dialer: dialer.clone(),
            admission: Default::default(),
        };
        let (datasets, members) = (Arc::new(datasets), Arc::new(members));
        let departures = Arc::clone(&members.departures).resume();
        let clients = ClientServices { direct, any_node: Arc::new(any_node), datasets, members };
        let http = match process.http_port {
            HttpPort::Off => Router::new(),
            HttpPort::Default | HttpPort::Own(_) => frontend::http_routes(&clients.any_node),
        };
        let fronts = frontend::grpc_routes(&clients.any_node).merge(http.clone());
        let access = Arc::new(AccessControl {
            key: key.clone(),
            trust: Arc::new(KnownHosts::new(Arc::clone(&node), port.number)),
            host_name: process.host.clone(),
            front_rejection: frontend::rejection,
        });
        let end = closed(closing.clone());
        let (health, serving) =
            server::serve(port.incoming, Arc::new(peers), clients, fronts, Arc::clone(&access), end);
        node.membership.state_dir().write_address(&node.address, std::process::id())?;

        let mut tasks = JoinSet::new();
        tasks.spawn(async move { serving.await.map_err(NodeError::Serve) });
        tasks.spawn(async move { match tokens.watch().await {} });
        let prober = Prober { node: Arc::clone(&node), port: gossip, key, lessons: lessons.clone() };
        prober.start(&mut tasks, probes.handle(), closed(closing.clone()));
        let http_address = http_port.as_ref().map(|port| port.address.clone());
        if let Some(port) = http_port {
            node.membership.state_dir().write_http_address(&port.address)?;
            let serving = server::serve_http(port.incoming, http, access, closed(closing));
            tasks.spawn(async move { serving.await.map_err(NodeError::Serve) });
        }
        keep_links(&mut tasks, &process, &node, &links, &dialer, &adopted);
        let joined = keep_joined_links(Arc::clone(&node), Arc::clone(&adopted));
        tasks.spawn(async move {
            joined.await;
            Ok(())
        });
        tasks.spawn(async move { match departures.await {} });
        let identity = keep_identity(Arc::clone(&node), dialer.clone());
        tasks.spawn(async move { Err(identity.await) });
        if let Some(lessons) = lessons {
            tasks.spawn(async move { match lessons.follow(config).await {} });
        }
        keep_queries_going(&mut tasks, &runner, port.places);
        let keeper = expire_uploads(Arc::clone(&copies));
        tasks.spawn(async move { match keeper.await {} });
        if let Some(data) = &data {
            let store = &runner.relay.store;
            let loader = placement_follower::keep_loaded(Arc::clone(&copies), Arc::clone(store), Arc::clone(data));
            tasks.spawn(async move { Ok(loader.await.map(|never| match never {})?) });
            let keeper = keep_copies(copies, Arc::clone(store), Arc::clone(data));
            tasks.spawn(async move { match keeper.await {} });
        }
        health.set_serving(true).await;
        let data_remark = data.and_then(|data| data.remark());
        Ok(Node {
            node,
            runner,
            adopted,
            health,
            tasks,
            close,
            shutdown: shutdown_seen,
            log,
            _threads: [plans, probes],
            http_address,
            data_remark,
        })
    }
}

fn cannot_start(error: &dyn std::fmt::Display) -> NodeError {
    NodeError::Engine(error.to_string())
}

/// Where a node listens.
struct Port {
    /// As it is dialled.
    address: String,
    /// As it is bound.
    number: u16,
    incoming: Incoming,
    places: Arc<ConnectionLimiter>,
}

/// Opens the port for everything, and the one for HTTP alone if there is to be one. Without authentication that one is
/// for this machine, where something may stand before it that asks for a password. Only a port that was asked for keeps
/// the node from starting.
async fn open_ports(
    config: &Config,
    process: &ProcessConfig,
    state_dir: &StateDir,
    environment: &Environment,
) -> Result<(Port, Option<Port>), NodeError> {
    let places =
        ConnectionLimiter::new(os::descriptors_max().map_or(CONNECTIONS_MAX, |all| CONNECTIONS_MAX.min(all / 2)));
    let open = async |host: &str, port, before| {
        let opened = Port::open(host, port, before, &places, environment).await;
        opened.map_err(|(address, source)| NodeError::Listen { id: process.id.clone(), address, source })
    };
    let (host, port) = process.listening();
    let mut all = open(host, port, state_dir.port_before()).await?;
    // Who is dialled elsewhere says that, and not where it listens.
    if process.listens_at.is_some() {
        all.address = join_host_port(&process.host, process.port);
    }
    let host = if config.clients_insecure { host } else { "127.0.0.1" };
    let open_http = async |port| open(host, port, state_dir.http_port_before()).await;
    let http = match (process.http_port, cfg!(feature = "http")) {
        (HttpPort::Off, _) | (HttpPort::Default, false) => None,
        (HttpPort::Own(_), false) => {
            return Err(cannot_start(&format!("{} has an http_port, and this build knows no HTTP", process.id)));
        }
        (HttpPort::Own(port), true) => Some(open_http(port).await?),
        (HttpPort::Default, true) => match open_http(config.customary_http_port(process).unwrap_or(0)).await {
            Ok(port) => Some(port),
            Err(error) => {
                tracing::info!(%error, "HTTP takes any port that is free");
                open_http(0).await.ok()
            }
        },
    };
    Ok((all, http))
}

impl Port {
    /// The same for the processes of this host too, where a socket can be had.
    fn with_unix_socket(self, config: &Config) -> Port {
        match HostFolder::create(&config.state_dir).and_then(|folder| folder.listen(&self.address)) {
            Ok(listener) => {
                let beside = unix_sockets::incoming(listener, Arc::clone(&self.places));
                Port { incoming: Box::pin(futures::stream::select(self.incoming, beside)), ..self }
            }
            Err(error) => {
                tracing::info!(%error, "no Unix socket below state_dir: processes of this host come over TCP");
                self
            }
        }
    }

    /// With port 0 that of the start before, if it is free, so that others find the node where it was. Fails with the
    /// address.
    async fn open(
        host: &str,
        port: u16,
        before: Option<u16>,
        places: &Arc<ConnectionLimiter>,
        environment: &Environment,
    ) -> Result<Port, (String, io::Error)> {
        let listen = |address: String| environment.listener.listen(address, Arc::clone(places));
        let places = Arc::clone(places);
        if let Some(before) = before.filter(|_| port == 0) {
            let address = join_host_port(host, before);
            if let Ok((_, incoming)) = listen(address.clone()).await {
                return Ok(Port { address, number: before, incoming, places });
            }
        }
        let address = join_host_port(host, port);
        match listen(address.clone()).await {
            Ok((bound, incoming)) => {
                Ok(Port { address: join_host_port(host, bound.port()), number: bound.port(), incoming, places })
            }
            Err(source) => Err((address, source)),
        }
    }
}

/// The days of the process's team, if it holds any.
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
    let (copies, had_data) = (state_dir.copies(), membership::had_data(state_dir, &process.id)?);
    let disk = environment.disk.clone();
    let opened = environment.threads.blocking(move || {
        let (copies, unusable) = Copies::open(&copies, &disk).map_err(|error| (copies.clone(), error))?;
        for error in unusable {
            tracing::warn!(%error, "a copy that this node kept cannot be used");
        }
        HostData::open(&config, range, copies, had_data)
    });
    match opened.await.map_err(|error| cannot_start(&error))? {
        Ok(data) => Ok(Some(Arc::new(data))),
        Err((dataset_root, source)) => Err(NodeError::Data { team: process.team.to_string(), dataset_root, source }),
    }
}

/// What clients sent to this node before.
async fn open_uploads(membership: &Membership, environment: &Environment) -> Result<Arc<Uploads>, NodeError> {
    let (folder, disk) = (membership.state_dir().uploads(), environment.disk.clone());
    let opened = environment.threads.blocking(move || Uploads::open(&folder, &disk)).await;
    let opened = opened.map_err(|error| cannot_start(&error))?;
    opened.map(Arc::new).map_err(|error| cannot_start(&error))
}

fn query_runner(
    node: &Arc<NodeContext>,
    links: &Arc<PeerLinks>,
    environment: &Environment,
    plans: &SideRuntime,
) -> Result<QueryRunner, NodeError> {
    let (config, clock) = (node.membership.config(), &node.clock);
    let threads = thread_budget(config);
    let pool = environment.threads.scans(threads, clock).map_err(|error| cannot_start(&error))?;
    let sql = SqlThreads::start(environment.threads, threads, Arc::clone(clock));
    let memory = usize::try_from(config.limits.memory_bytes_max).unwrap_or(usize::MAX);
    // At least two: with one, plans that would run in parallel are shaped differently for no gain.
    let engine =
        Engine::new(memory, &config.tables(), &observations(), threads.max(2)).map_err(|error| cannot_start(&error))?;
    let cache = environment.is_real_host.then(|| HostCache::join(config)).flatten();
    let relay = Arc::new(ScanRelay {
        me: node.me().clone(),
        store: Arc::new(Store::default()),
        remote: Arc::clone(links) as Arc<_>,
        pool: Arc::new(pool.clone()),
        clock: Arc::clone(clock),
        work_clock: environment.threads.work_clock(clock),
        schema: observations(),
        functions: engine.functions(),
        cache: cache.clone().map(|cache| cache as Arc<_>),
    });
    let disk_bytes_max = config.limits.result_disk_bytes_max;
    let spool =
        Spool::open(node.membership.state_dir().path(), disk_bytes_max, plans.handle().clone(), &environment.disk)?;
    let unknown = |what: &str| NodeError::Engine(format!("the {what} strategy is not known"));
    let registry = Arc::new(GuardedState::new(query_registry(config, Arc::clone(spool.space()))?));
    let forwarding =
        forwarding::by_name(&config.strategies.forwarding_strategy).ok_or_else(|| unknown("forwarding"))?;
    let chunking = chunking::by_name(&config.strategies.chunking_strategy).ok_or_else(|| unknown("chunking"))?;
    let (sql, holds_data) = (sql.map_err(|error| cannot_start(&error))?, node.membership.member().holds_data);
    let rivals =
        if environment.is_real_host { super::runtime::threads::rivals_for_cores(config, node.me()) } else { [].into() };
    let cores = CoreMonitor::new(Arc::clone(node), pool.clone(), holds_data, !rivals.is_empty());
    let work_clock = Arc::clone(&relay.work_clock);
    let billing = Arc::new(Billing::new(Arc::clone(node), Arc::clone(&registry), pool, rivals, work_clock));
    Ok(QueryRunner {
        node: Arc::clone(node),
        planner: QueryPlanner::new(
            Arc::clone(node),
            Arc::clone(&relay),
            Arc::clone(&billing),
            engine,
            forwarding.into(),
        ),
        runtimes: QueryRuntimes::new(plans.handle().clone(), sql, holds_data),
        results: ResultSpool::new(Arc::clone(node), Arc::clone(&registry), spool, chunking.into()),
        memory: MemoryMonitor::new(Arc::clone(node), Arc::clone(&registry), Arc::clone(&relay.store)),
        relay,
        registry,
        cores,
        billing,
        cache,
    })
}

fn query_registry(config: &Config, disk: Arc<SpoolSpace>) -> Result<QueryRegistry, NodeError> {
    let limits = &config.limits;
    let fairness = fairness::by_name(&config.strategies.fairness_strategy)
        .ok_or_else(|| NodeError::Engine("the fairness strategy is not known".into()))?;
    let admission = Admission::new(
        AdmissionLimits {
            queue_capacity: limits.queue_capacity,
            concurrent_max: limits.concurrent_max,
            team_concurrent_max: limits.team_concurrent_max,
            cores: thread_budget(config),
        },
        fairness,
    );
    let kept = StoreLimits {
        bytes_max: limits.result_bytes_max,
        ttl: Duration::from_secs(limits.result_ttl_s),
        idle: Duration::from_secs(limits.idle_s),
    };
    Ok(QueryRegistry::new(admission, ResultStore::with_disk(kept, disk)))
}

/// Ends with the word to close, or with the node.
async fn closed(mut closing: watch::Receiver<bool>) {
    // An error means that the node was dropped, which closes as well.
    let _ = closing.wait_for(|close| *close).await;
}

/// Keeps the configured links and those that are adopted, and speaks to the others.
fn keep_links(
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
        let keeper = keep_link(
            Arc::clone(&node.membership),
            Arc::clone(links),
            neighbor.clone(),
            link,
            dialer.hello(LinkKind::Configured),
        );
        tasks.spawn(async move {
            keeper.await;
            Ok(())
        });
    }
    let announcing = keep_announcing(Arc::clone(&node.membership));
    tasks.spawn(async move {
        announcing.await;
        Ok(())
    });
    let (membership, clock) = (Arc::clone(&node.membership), Arc::clone(&node.clock));
    let adopting = adopted_links::keep_adopting(Arc::downgrade(adopted), membership, clock);
    tasks.spawn(async move {
        adopting.await;
        Ok(())
    });
}

/// Starts what may start, and ends what is overdue.
fn keep_queries_going(
    tasks: &mut JoinSet<Result<(), NodeError>>,
    runner: &Arc<QueryRunner>,
    places: Arc<ConnectionLimiter>,
) {
    let keeper = Arc::clone(runner);
    tasks.spawn(async move {
        let mut ticks = tokio::time::interval(EXPIRE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            keeper.pool().lend();
            keeper.runtimes.sql().look();
            keeper.memory.look_at_memory();
            places.close_unread(keeper.node.now());
            keeper.expire();
            keeper.tend_cache();
        }
    });
    let starter = Arc::clone(runner);
    tasks.spawn(async move {
        loop {
            tokio::select! {
                () = starter.pool().idled() => {}
                () = starter.node.membership.room_told() => {}
            }
            starter.pump();
        }
    });
}

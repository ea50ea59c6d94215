//! Opens a node's state directory, sockets, stored data and membership, on which all other components build.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use overlay_config::{Config, ProcessConfig};
use overlay_core::lengths::to_u32;
use overlay_core::{DateRange, NodeId};
use overlay_membership::context::NodeContext;
use overlay_membership::probing::{BindError, GossipPort};
use overlay_membership::{Membership, ProcessProperties, has_stored_list};
use overlay_runtime::environment::Environment;
use overlay_runtime::key_file;
use overlay_runtime::log_budget::LogBudget;
use overlay_runtime::state_dir::StateDir;
use overlay_runtime::threads::{BackgroundRuntime, thread_budget};
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::listener::Listener;
use overlay_transport::received_writes::ReceivedWrites;
use overlay_transport::refusals::Refusals;
use overlay_transport::tls::NodeTls;
use overlay_transport::unix_sockets::UnixSocketFirst;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::startup_error;
use crate::acme::Renewer;
use crate::certificates::Watcher;
use crate::configured::local_datasets::HostData;
use crate::ports::Port;
use crate::replicas::open_store;
use crate::replicas::uploads::{self, Uploads};
use crate::{NodeError, fingerprint, ports};

/// The state that the components of a starting node share.
pub struct Foundation {
    pub config: Arc<Config>,
    pub process: ProcessConfig,
    /// Its listener and connector use TLS if the cluster does.
    pub environment: Environment,
    /// The listener without TLS.
    pub plain_listener: Arc<dyn Listener>,
    pub key: ClusterKey,
    pub tls: Option<NodeTls>,
    /// Provides the certificate of `tls`.
    pub certificates: Option<Arc<Mutex<Watcher>>>,
    /// `None` unless the node obtains a certificate by ACME.
    pub renewer: Option<Renewer>,
    pub node: Arc<NodeContext>,
    /// `None` if the node stores no data.
    pub data: Option<Arc<HostData>>,
    pub uploads: Arc<Uploads>,
    pub received_writes: Arc<ReceivedWrites>,
    pub refusals: Arc<Refusals>,
    pub probe_runtime: BackgroundRuntime,
    /// Becomes true when the node closes its connections.
    pub closing: watch::Receiver<bool>,
}

/// The sockets that are bound but not yet served.
pub struct Sockets {
    pub main: Port,
    pub http: Option<Port>,
    pub gossip: GossipPort,
}

impl Foundation {
    /// Opens the configured node `id`. Its components request a shutdown through `shutdown`.
    pub async fn open(
        config: Arc<Config>,
        id: &NodeId,
        mut environment: Environment,
        shutdown: watch::Sender<Option<bool>>,
        closing: watch::Receiver<bool>,
    ) -> Result<(Foundation, Sockets), NodeError> {
        let Some(process) = config.process(id).cloned() else {
            let configured_ids = overlay_core::ids::join_ids(config.processes.keys(), ", ");
            return Err(NodeError::UnknownProcess { id: id.clone(), configured_ids });
        };
        let fingerprint = fingerprint(&config);
        let state_dir = StateDir::open(&config, fingerprint.clone(), id, &environment.disk)?;
        let key = key_file::read_or_create(&config, config.leader().host == process.host)?;
        let certificates = config.uses_tls().then(|| {
            let problems = Arc::clone(state_dir.disk().problems());
            let mut watcher = Watcher::new(&config.state_dir, &process.host, &config.http_hosts, problems);
            watcher.check((environment.wall_clock)());
            Arc::new(Mutex::new(watcher))
        });
        let tls = certificates.as_ref().map(|watcher| watcher.lock().tls.clone());
        let plain_listener = Arc::clone(&environment.listener);
        if let Some(tls) = &tls {
            environment.listener = Arc::new(tls.clone());
            environment.connector = Arc::new(tls.clone());
        }
        let renewer = process.acme.as_ref().map(|acme| Renewer::open(acme, &config.state_dir));
        let mut http_listener = Arc::clone(&environment.listener);
        if let (Some(tls), Some(renewer)) = (&tls, &renewer) {
            http_listener = Arc::new(tls.with_public_name(Arc::clone(&renewer.name)));
        }
        let (mut port, http_port) =
            ports::open_ports(&config, &process, &state_dir, &*environment.listener, &*http_listener).await?;
        if environment.shares_host_resources && config.unix_sockets {
            port = port.with_unix_socket(&config);
            environment.connector = UnixSocketFirst::with_fallback(environment.connector, &config.state_dir);
        }
        let probe_runtime = environment.threads.isolated_runtime("probe").map_err(|error| startup_error(&error))?;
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
        let node = Arc::new(NodeContext {
            membership: Arc::new(membership),
            clock,
            entropy: Arc::clone(&environment.entropy),
            address: port.address.clone(),
            fingerprint,
            forwarded_calls: Arc::default(),
            has_started: Default::default(),
            running_scans: AtomicUsize::new(0),
            scan_times: Mutex::default(),
            scan_log_budget: Mutex::new(LogBudget::for_scans()),
            query_log_budget: Mutex::new(LogBudget::for_queries()),
            traffic: Mutex::default(),
            shutdown,
        });
        let foundation = Foundation {
            config,
            process,
            environment,
            plain_listener,
            key,
            tls,
            certificates,
            renewer,
            node,
            data,
            uploads,
            received_writes: Arc::default(),
            refusals: Arc::new(Refusals::new(id.clone())),
            probe_runtime,
            closing,
        };
        Ok((foundation, Sockets { main: port, http: http_port, gossip }))
    }

    /// Returns a future that completes when the node closes its connections or is dropped.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut closing = self.closing.clone();
        async move {
            // An error means that the node was dropped, which also counts as closing.
            let _ = closing.wait_for(|close| *close).await;
        }
    }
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

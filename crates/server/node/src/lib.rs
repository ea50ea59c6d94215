//! The node: builds a server process from its configuration, then joins the cluster, loads data, runs queries and
//! drains.
//!
//! Tasks, timers and connections live here and in the runtime, membership, rpc, client and transport crates. The
//! policies that they apply are in the other library crates.
//!
//! The node builds on [`overlay_runtime`], [`overlay_membership`], [`overlay_rpc`] and [`overlay_results`]. Each of
//! its modules imports only those that precede it in this list, which `tests/it/architecture.rs` checks:
//!
//! 1. `partitions` loads partitions into memory, [`import_select`] plans the `select` of imports, and `http_client`
//!    calls other servers.
//! 2. `configured`: the files of configured tables.
//! 3. `replicas`: storing, copying and deleting partitions and logs.
//! 4. [`write`](mod@write): changing tables.
//! 5. `error`: fatal errors.
//! 6. [`members`]: joining and leaving.
//! 7. [`query`]: planning, execution and result delivery.
//! 8. `notify`: sending messages.
//! 9. [`services`] and [`monitor`]: the handlers for calls from clients, peers and the console.
//! 10. [`acme`] and [`certificates`]: the certificate that browsers trust, and the cluster's own.
//! 11. `ports`: the listening sockets.
//! 12. `start`: assembles these components and spawns their tasks.
//!
//! [`air`] has the air-quality application. It extends `write` and `services`, and the same test orders its modules
//! among theirs.

pub mod acme;
pub mod air;
pub mod certificates;
mod configured;
mod error;
mod http_client;
pub mod import_select;
pub mod members;
pub mod monitor;
mod notify;
mod partitions;
mod ports;
pub mod query;
mod replicas;
pub mod services;
mod start;
pub mod write;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use overlay_config::Config;
use overlay_config::fingerprint::Fingerprint;
use overlay_core::NodeId;
use overlay_engine::storage::store::Store;
use overlay_host::HostDirectory;
use overlay_membership::context::NodeContext;
use overlay_rpc::adopted_links::AdoptedLinks;
use overlay_rpc::dialer::Dialer;
use overlay_rpc::peer_link::PeerLink;
use overlay_rpc::server;
use overlay_runtime::key_file;
use overlay_runtime::log_stream::LogStreams;
use overlay_runtime::state_dir::dial_address;
use overlay_runtime::threads::BackgroundRuntime;
use overlay_scheduler::admission::AdmissionCounters;
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_transport::connector::{SharedConnector, Tcp};
use overlay_transport::received_writes::ReceivedWrites;
use overlay_transport::services::{Hello, LinkKind};
use overlay_transport::tls::DirectoryClient;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use configured::local_partitions::{DataSource, LocalDataset, LocalDates, local_row_counts};
pub use error::NodeError;

use crate::members::identity::is_id_in_use;
use crate::members::retirement::RetiredDirectory;
use crate::query::runner::QueryRunner;

/// How long a draining node waits for running queries to finish.
pub const DRAIN_MAX: Duration = Duration::from_secs(20);
/// How long connections may take to close after draining. Idle connections could otherwise keep the server open
/// forever.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the fingerprint of a configuration combined with this build.
pub fn fingerprint(config: &Config) -> Fingerprint {
    overlay_runtime::version::fingerprint(config, datafusion::DATAFUSION_VERSION)
}

/// Fails with `ID_IN_USE` if the node is already running at its configured address. Call this before starting it.
pub async fn check_not_running(config: &Config, id: &NodeId) -> Result<(), NodeError> {
    let Some(address) = dial_address(config, id) else { return Ok(()) };
    // The start reports or replaces an unusable key.
    let key = key_file::read(config).ok().flatten().unwrap_or_default();
    let link_address = address.clone();
    let connector: SharedConnector =
        if config.uses_tls() { Arc::new(DirectoryClient(config.tls_dir())) } else { Arc::new(Tcp) };
    let link = PeerLink::new(connector, Arc::new(move || Some(link_address.clone())), key);
    let fingerprint = fingerprint(config).keys().clone();
    let cluster = overlay_membership::stored_cluster_id(config, id);
    let hello =
        Hello { process_id: id.clone(), incarnation: 0, nonce: 0, fingerprint, kind: LinkKind::Configured, cluster };
    if is_id_in_use(&link, hello).await { Err(NodeError::already_running(id, &address)) } else { Ok(()) }
}

/// A running node. Dropping it stops it immediately; [`Node::drain`] shuts it down gracefully.
pub struct Node {
    context: Arc<NodeContext>,
    runner: Arc<QueryRunner>,
    adopted_links: Arc<AdoptedLinks>,
    dialer: Dialer,
    received_writes: Arc<ReceivedWrites>,
    health: server::Health,
    tasks: JoinSet<Result<(), NodeError>>,
    close_connections: watch::Sender<bool>,
    /// Becomes `Some(is_graceful)` when a shutdown is requested.
    shutdown: watch::Receiver<Option<bool>>,
    log: Arc<LogStreams>,
    operator: Arc<monitor::operator::Operator>,
    _threads: [BackgroundRuntime; 3],
    http_address: Option<String>,
    data_warning: Option<String>,
}

impl Node {
    /// Returns the node's address.
    pub fn address(&self) -> &str {
        &self.context.address
    }

    /// Returns the address of the HTTP-only port, if there is one.
    pub fn http_address(&self) -> Option<&str> {
        self.http_address.as_deref()
    }

    /// Tells the operator about damage that was repaired before the node started.
    pub fn report_recovery(&self, message: String) {
        self.context.membership.state_dir().disk().report_recovery(message);
    }

    /// Records the path of this process's log file, so that clients can read it.
    pub fn set_log_path(&self, path: PathBuf) {
        self.log.set_path(path);
    }

    /// Sets how this node runs the commands that the console requests. Only the first call has an effect.
    pub fn set_command_line(&self, command_line: monitor::operator::CommandLine) {
        let _ = self.operator.command_line.set(command_line);
    }

    /// Starts looking for moved members, and for a second cluster, at the addresses of `NAME:PORT`.
    pub fn watch_name(&mut self, name: &str) {
        let task = members::name_watch::watch_name(Arc::clone(&self.context), self.dialer.clone(), name.to_owned());
        self.tasks.spawn(async move { match task.await {} });
    }

    /// Counts all of the process's memory against this node's limits. Call this only if the process runs no other node.
    pub fn enable_memory_monitor(&self) {
        self.runner.memory.enable();
    }

    /// Returns the CPU pool. Tests occupy all of its slots to stall queries.
    pub fn pool(&self) -> &CpuPool {
        self.runner.pool()
    }

    /// Returns the admission counters of every flow.
    pub fn admission(&self) -> AdmissionCounters {
        self.runner.registry().admission_counters()
    }

    /// Returns the partition store. Tests corrupt it to check that corruption is detected.
    pub fn store(&self) -> &Arc<Store> {
        &self.runner.relay.store
    }

    /// Returns a note for the operator about the data source, or `None` if there is nothing unusual.
    pub fn data_warning(&self) -> Option<&str> {
        self.data_warning.as_deref()
    }

    /// Returns the state directory to dispose of after shutdown, if this node was removed from the cluster.
    pub fn retired_directory(&self) -> Option<RetiredDirectory> {
        let membership = &self.context.membership;
        let retired = || {
            RetiredDirectory::new(
                membership.config(),
                membership.state_dir(),
                membership.placement().handed_over_partitions(),
            )
        };
        membership.has_left().then(retired)
    }

    /// Waits for a shutdown request and returns whether it is graceful. Fails if the node cannot continue.
    pub async fn run(&mut self) -> Result<bool, NodeError> {
        loop {
            tokio::select! {
                biased;
                task_result = self.tasks.join_next() => match task_result {
                    Some(Ok(Err(error))) => return Err(error),
                    Some(Ok(Ok(()))) => {}
                    Some(Err(error)) => return Err(NodeError::Engine(format!("a node task terminated unexpectedly: {error}"))),
                    None => return Err(NodeError::Engine("all node tasks terminated unexpectedly".into())),
                },
                requested = self.shutdown.wait_for(Option::is_some) => {
                    return Ok(requested.map_or(true, |graceful| graceful.unwrap_or(true)));
                }
            }
        }
    }

    /// Shuts the node down: rejects new work, waits up to `timeout` for received writes, running queries and their
    /// readers, then closes its connections.
    pub async fn drain(mut self, timeout: Duration) {
        self.health.set_serving(false).await;
        let deadline = tokio::time::Instant::now() + timeout;
        // A draining Leader hands over its role, which would fail the writes in its queues.
        let _ = tokio::time::timeout(timeout / 2, self.received_writes.finish()).await;
        self.context.shutdown.send_replace(Some(true));
        self.context.membership.set_draining();
        let until_idle = async {
            let has_readers = || {
                Arc::strong_count(&self.context.forwarded_calls) > 1
                    || self.runner.registry().has_active_readers(self.context.now())
            };
            while !self.runner.is_idle()
                || has_readers()
                || self.context.running_scans.load(std::sync::atomic::Ordering::Relaxed) > 0
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            self.received_writes.finish().await;
        };
        if tokio::time::timeout_at(deadline, until_idle).await.is_err() {
            tracing::warn!("the drain timeout expired with queries still running");
        }
        self.runner.end_all(&format!("{} was shut down", self.context.membership.me()));
        self.context.report_omitted_lines(true);
        // The socket is named after the port, so it must be removed while this node still owns the port.
        if let Ok(dir) = HostDirectory::open(&self.context.membership.config().state_dir) {
            dir.remove_socket(self.address());
        }
        if let Some(cache) = &self.runner.cache {
            cache.writer.leave();
        }
        self.close_connections.send_replace(true);
        // The server stops when its last connection closes. The other tasks run until they are aborted.
        let until_closed = async { while let Some(Ok(Ok(()))) = self.tasks.join_next().await {} };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, until_closed).await;
        self.tasks.abort_all();
        let runner = Arc::clone(&self.runner);
        // The cleanup fails only by panicking. In that case, the next start of the node removes the files.
        let clean_up = move || {
            runner.results.clear();
            runner.operator_spill.clear();
            runner.compared.save(i64::MAX);
        };
        let _ = tokio::task::spawn_blocking(clean_up).await;
        self.context.membership.state_dir().remove_address();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.tasks.abort_all();
        self.adopted_links.close_all();
    }
}

#[cfg(test)]
mod tests {
    use overlay_cluster::routing::{JoinState, JoinedNode};
    use overlay_core::api::reason::Reason;
    use overlay_runtime::environment::Environment;

    use super::*;

    async fn start_node(config_json: &str, state_dir: &tempfile::TempDir) -> Node {
        let mut config = Config::parse(config_json, "config.json").expect("the configuration is valid");
        config.state_dir = state_dir.path().to_owned();
        config.processes.values_mut().for_each(|process| process.port = 0);
        let id = config.leader().id.clone();
        Node::start(Arc::new(config), &id, Environment::system()).await.expect("the node starts")
    }

    /// A removed node leads itself while it drains, and nothing that it writes would reach the cluster.
    #[tokio::test(flavor = "multi_thread")]
    async fn removed_node_accepts_no_write() {
        let state_dir = tempfile::tempdir().expect("a temporary directory can be created");
        let config = serde_json::json!({
            "state_dir": state_dir.path(),
            "teams": {"all": {"from": "20200801", "to": "20200831"}},
            "processes": {"A": {
                "id": "A", "role": "leader", "team": "all", "holds_data": true,
                "host": "127.0.0.1", "port": 0, "neighbors": [],
            }},
        });
        let node = start_node(&config.to_string(), &state_dir).await;
        let context = &node.context;
        context.ensure_writable("tables are changed").await.expect("a single node can write");
        let entry = JoinedNode {
            admitted_ms: 0,
            version: 0,
            state: JoinState::Left,
            team: context.membership.own_role().team,
            host: "127.0.0.1".into(),
            port: 0,
            neighbors: Vec::new(),
            router: None,
        };
        context.membership.update_member(context.me().clone(), entry).expect("the entry is stored");
        let failure = context.ensure_writable("tables are changed").await.expect_err("the node has left");
        assert_eq!(failure.reason, Some(Reason::NotSynchronized));
        assert!(failure.message.ends_with("is leaving the cluster"), "{failure:?}");
    }

    /// A registry whose invariant has failed may be inconsistent, so the node must stop serving.
    #[tokio::test(flavor = "multi_thread")]
    async fn node_stops_after_registry_invariant_fails() {
        let state_dir = tempfile::tempdir().expect("a temporary directory can be created");
        let mut node = start_node(include_str!("../../../../configs/one_host.json"), &state_dir).await;
        let runner = Arc::clone(&node.runner);
        let panicking_thread = std::thread::spawn(move || {
            let _registry = runner.registry();
            panic!("simulated invariant failure while holding the lock");
        });
        assert!(panicking_thread.join().is_err());
        let result = tokio::time::timeout(Duration::from_secs(30), node.run()).await.expect("the node stops by itself");
        assert!(
            matches!(&result, Err(NodeError::Engine(message)) if message.contains("a node task terminated")),
            "{result:?}"
        );
    }
}

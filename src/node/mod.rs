//! Builds a node from its configuration and carries decisions out: serves, announces, loads, runs queries, drains.
//!
//! Tasks, timers and connections live here and in `client` and `transport`; what they decide by lives in the parts.

pub mod data;
mod error;
pub mod membership;
pub mod query;
pub mod runtime;
pub mod services;
mod start;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use overlay_core::NodeId;
use overlay_engine::storage::store::Store;
use overlay_host::HostFolder;
use overlay_ingest::schema::{LAYOUT_VERSION, observations};
use overlay_scheduler::admission::AdmissionCounters;
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_transport::connector::Tcp;
use overlay_transport::services::{Hello, LinkKind};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::config::fingerprint::Fingerprint;
use crate::config::{Config, join_host_port};
use crate::rpc::peer_link::PeerLink;
use crate::rpc::server;

pub use data::local_partitions::{DataSource, LocalData, LocalDates, days_here};
pub use error::NodeError;
pub use runtime::threads::{THREADS_VARIABLE, begin_to_serve, io_threads};

use query::runner::QueryRunner;
use runtime::context::NodeContext;
use runtime::log_stream::LogStreams;
use runtime::threads::SideRuntime;

use membership::adopted_links::AdoptedLinks;
use membership::retirement::RetiredDirectory;

/// Changes with every change of the wire that old nodes do not understand.
pub const PROTOCOL_VERSION: u32 = 7;

/// How long a draining node lets running queries end.
pub const DRAIN_MAX: Duration = Duration::from_secs(20);
/// How long connections may take to close after that; idle ones can hold a server open for ever.
const CLOSE_MAX: Duration = Duration::from_millis(500);
/// The fingerprint of a configuration with this program.
pub fn fingerprint(config: &Config) -> Fingerprint {
    let release = format!("{} with DataFusion {}", env!("CARGO_PKG_VERSION"), datafusion::DATAFUSION_VERSION);
    Fingerprint::of(config, PROTOCOL_VERSION, LAYOUT_VERSION, &format!("{:?}", observations().fields()))
        .of_release(&release)
}

/// The address that a process of the configuration can be dialled at: that of the file, or with port 0 what the
/// process wrote to `state_dir` when it bound one.
pub fn dial_address(config: &Config, id: &NodeId) -> Option<String> {
    let process = config.process(id)?;
    match process.port {
        0 => runtime::state_dir::local_address(config, id),
        port => Some(join_host_port(&process.host, port)),
    }
}

/// Fails with `ID_IN_USE` if the node runs at its configured address. To be called before it starts here.
pub async fn check_not_running(config: &Config, id: &NodeId) -> Result<(), NodeError> {
    let Some(address) = dial_address(config, id) else { return Ok(()) };
    let (key, dialled) = (membership::key_file::read(config)?.unwrap_or_default(), address.clone());
    let link = PeerLink::new(Arc::new(Tcp), Arc::new(move || Some(dialled.clone())), key);
    let fingerprint = fingerprint(config).keys().clone();
    let hello = Hello { process_id: id.clone(), incarnation: 0, nonce: 0, fingerprint, kind: LinkKind::Configured };
    if membership::identity::is_in_use(&link, hello).await { Err(NodeError::runs_at(id, &address)) } else { Ok(()) }
}

/// A node that runs. Dropping it ends it at once; [`Node::drain`] ends it in order.
pub struct Node {
    node: Arc<NodeContext>,
    runner: Arc<QueryRunner>,
    adopted: Arc<AdoptedLinks>,
    health: server::Health,
    tasks: JoinSet<Result<(), NodeError>>,
    close: watch::Sender<bool>,
    shutdown: watch::Receiver<Option<bool>>,
    log: Arc<LogStreams>,
    _threads: [SideRuntime; 2],
    http_address: Option<String>,
    data_remark: Option<String>,
}

impl Node {
    /// Where it listens.
    pub fn address(&self) -> &str {
        &self.node.address
    }

    /// Where it answers HTTP and nothing else, if it has a port for that.
    pub fn http_address(&self) -> Option<&str> {
        self.http_address.as_deref()
    }

    /// This process writes its log to that file from now on, which others may ask for.
    pub fn has_log(&self, path: PathBuf) {
        self.log.found_at(path);
    }

    /// The process has no other node: from now on all of its memory is held against what this node's limits add up to.
    pub fn has_process(&self) {
        self.runner.memory.enable();
    }

    /// Who takes turns on it. Tests take all turns to keep queries where they are.
    pub fn pool(&self) -> &CpuPool {
        self.runner.pool()
    }

    /// What admission did and how it stands, for every flow.
    pub fn admission(&self) -> AdmissionCounters {
        self.runner.registry().admission()
    }

    /// What it holds. Tests damage it to see the damage found.
    pub fn store(&self) -> &Arc<Store> {
        &self.runner.relay.store
    }

    /// What a person should know of where the rows come from; `None` if all is as usual.
    pub fn data_remark(&self) -> Option<&str> {
        self.data_remark.as_deref()
    }

    /// Returns the node's directory if it was removed from the cluster, to be disposed of after it has stopped.
    pub fn has_left(&self) -> Option<RetiredDirectory> {
        let membership = &self.node.membership;
        let retired = || RetiredDirectory::new(membership.config(), membership.state_dir(), membership.handed_over());
        membership.has_left().then(retired)
    }

    /// Waits until somebody asks the node to end, by the Shutdown call; gives whether gracefully. Fails if the node
    /// cannot go on.
    pub async fn run(&mut self) -> Result<bool, NodeError> {
        loop {
            tokio::select! {
                ended = self.tasks.join_next() => match ended {
                    Some(Ok(Err(error))) => return Err(error),
                    Some(Ok(Ok(()))) => {}
                    Some(Err(error)) => return Err(NodeError::Engine(format!("a task of the node ended: {error}"))),
                    None => return Err(NodeError::Engine("all tasks of the node ended".into())),
                },
                asked = self.shutdown.wait_for(Option::is_some) => {
                    return Ok(asked.map_or(true, |graceful| graceful.unwrap_or(true)));
                }
            }
        }
    }

    /// Ends the node: takes no new work, lets running queries end for a while, then closes.
    pub async fn drain(mut self, patience: Duration) {
        self.health.set_serving(false).await;
        self.node.shutdown.send_replace(Some(true));
        self.node.membership.set_draining();
        let idle = async {
            while !self.runner.is_idle() || self.node.scans.load(std::sync::atomic::Ordering::Relaxed) > 0 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        if tokio::time::timeout(patience, idle).await.is_err() {
            tracing::warn!("queries were still running when the time to drain was over");
        }
        self.runner.end_all(&format!("{} was shut down", self.node.membership.me()));
        // While the port is this node's, so is the socket of that name.
        if let Ok(folder) = HostFolder::open(&self.node.membership.config().state_dir) {
            folder.remove_socket(self.address());
        }
        if let Some(cache) = &self.runner.cache {
            cache.writer.withdraw();
        }
        self.close.send_replace(true);
        // Serving ends when the last connection does; the other tasks never end by themselves.
        let closed = async { while let Some(Ok(Ok(()))) = self.tasks.join_next().await {} };
        let _ = tokio::time::timeout(CLOSE_MAX, closed).await;
        self.tasks.abort_all();
        let runner = Arc::clone(&self.runner);
        // It can only fail by a panic of its own, and then the next start does it.
        let _ = tokio::task::spawn_blocking(move || runner.results.clear()).await;
        self.node.membership.state_dir().remove_address();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.tasks.abort_all();
        self.adopted.end_all();
    }
}

#[cfg(test)]
mod tests {
    use super::runtime::environment::Environment;
    use super::*;

    /// What a registry says after an invariant failed may be wrong, so nobody is to hear it.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_ends_after_an_invariant_of_its_registry_failed() {
        let state = tempfile::tempdir().expect("a folder");
        let mut config = Config::parse(include_str!("../../configs/one_host.json"), "one_host.json").expect("shipped");
        config.state_dir = state.path().to_owned();
        config.processes.values_mut().for_each(|process| process.port = 0);
        let mut node = Node::start(Arc::new(config), &"A".into(), Environment::system()).await.expect("it starts");
        let runner = Arc::clone(&node.runner);
        let failing = std::thread::spawn(move || {
            let _registry = runner.registry();
            panic!("as an invariant would, under the lock");
        });
        assert!(failing.join().is_err());
        let ended = tokio::time::timeout(Duration::from_secs(30), node.run()).await.expect("it ends by itself");
        assert!(matches!(&ended, Err(NodeError::Engine(why)) if why.contains("a task of the node ended")), "{ended:?}");
    }
}
